//! Passes commands and their steps on all nodes to an exporter, if the program has one (`cli/otel.rs`). Without one, a step costs one
//! atomic load.

use std::sync::OnceLock;
use std::time::Duration;

use super::sent::{Sent, SentLog};
use quorate_base::{GroupId, Spent, TxnId};

/// Something that has ended now.
#[derive(Debug, Clone, Copy)]
pub struct Traced<'a> {
    /// The id that all nodes know the write or transaction by.
    pub txn: TxnId,
    pub what: SpanSubject,
    /// The command, or what the step was for.
    pub name: &'a str,
    pub took: Duration,
    /// How it has ended.
    pub outcome: &'static str,
}

#[derive(Debug, Clone, Copy)]
pub enum SpanSubject {
    /// A client's command, at its gateway. All else that has its id is a part of it.
    Command,
    /// An attempt to commit over several shards, at the gateway.
    Transaction(GroupId),
    /// The waits of one kind of a command, at its gateway.
    Wait,
    /// A request to a group, at its leader.
    Step(GroupId, Spent),
}

/// Exports what has ended.
pub trait Exporter: Send + Sync {
    /// Whether it exports what has this id. All nodes should say the same.
    fn wants(&self, txn: TxnId) -> bool;

    /// Must not block.
    fn export(&self, traced: &Traced<'_>);
}

static EXPORTER: OnceLock<Box<dyn Exporter>> = OnceLock::new();

/// Sets the exporter of all nodes in this process. Returns false if there is one already.
pub fn export_to(exporter: Box<dyn Exporter>) -> bool {
    EXPORTER.set(exporter).is_ok()
}

/// The exporter, if it wants what has this id.
pub(crate) fn exporter_of(txn: TxnId) -> Option<&'static dyn Exporter> {
    EXPORTER
        .get()
        .map(|exporter| &**exporter)
        .filter(|exporter| exporter.wants(txn))
}

/// Exports a command that has ended, once for each id that it had.
pub fn command(name: &[u8], took: Duration, sent: &SentLog) {
    if EXPORTER.get().is_none() {
        return;
    }
    let all = sent.all();
    for &sent in &all {
        if let Sent::Write(txn) = sent
            && let Some(exporter) = exporter_of(txn)
        {
            exporter.export(&Traced {
                txn,
                what: SpanSubject::Command,
                name: &String::from_utf8_lossy(name).to_uppercase(),
                took,
                outcome: "",
            });
            for &sent in &all {
                if let Sent::Waited(wait, took) = sent {
                    let (what, name, outcome) = (SpanSubject::Wait, wait.name(), "");
                    exporter.export(&Traced {
                        txn,
                        what,
                        name,
                        took,
                        outcome,
                    });
                }
            }
        }
    }
}
