//! Bookkeeping around a session's commands: counts them, records slow ones, and shows them to `MONITOR`.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::time::Instant;

use super::auditing::auditor;
use crate::burst::Item;
use crate::connections::clients::Client;
use crate::observe::latency;
use crate::observe::slowlog::Slow;
use crate::observe::stats::StatsSlot;
use crate::shared::Shared;
use quorate_base::Reply;
use quorate_cluster::{Context, Node, traces};
use quorate_machine::commands::Auditor;

/// After a command that took longer, the client's idle time starts when the command ends instead of when it was sent.
const LONG: Duration = Duration::from_millis(100);

pub(super) struct Bookkeeper {
    node: Node,
    shared: Arc<Shared>,
    client: Arc<Client>,
    pub auditor: Auditor,
}

impl Bookkeeper {
    pub(super) fn new(node: Node, shared: Arc<Shared>, client: Arc<Client>) -> Bookkeeper {
        let auditor = auditor(Arc::clone(&shared), Arc::clone(&client));
        Bookkeeper {
            node,
            shared,
            client,
            auditor,
        }
    }

    /// Shows a request to monitoring clients.
    pub(super) fn show_to_monitors(&self, database: u16, request: &[Bytes]) {
        let monitors = &self.shared.monitors;
        if monitors.is_on() {
            monitors.tell(self.node.now(), database, self.client.address(), request);
        }
    }

    /// Counts commands that ran together.
    pub(super) fn count(&self, places: &[Option<StatsSlot>], replies: &[Reply], took: Duration) {
        let spread = self.node.settings().latency_tracking();
        self.client.totals.note_commands(places.iter().flatten().count());
        self.shared.stats.ran(places, replies, took, spread);
    }

    /// Counts commands that `EXEC` has run, and their errors.
    pub(super) fn count_queued(&self, places: &[Option<StatsSlot>], replies: &[Reply], took: Duration) {
        self.count(places, replies, took);
        for reply in replies {
            if let Reply::Error(why) = reply {
                self.shared.stats.error(why);
            }
        }
    }

    /// Looks at the keys of data commands that are about to run.
    pub(super) fn note_keys(&self, items: &[Item]) {
        let command = |at: usize| match items.get(at) {
            Some(Item::Run(command)) => Some(command),
            _ => None,
        };
        self.shared.hot_keys.look(items.len(), command);
    }

    /// Records a request that has ended and ran with `others` more, in the slow log and the latency monitor if it was slow.
    pub(super) fn note_if_slow(
        &self,
        context: &Context,
        client_name: &Bytes,
        request: &[Bytes],
        others: usize,
        took: Duration,
    ) {
        if took >= LONG {
            // The client wasn't idle while it waited for this command.
            self.client.note(|seen| seen.at = Instant::now());
        }
        traces::command(
            request.first().map(|name| &name[..]).unwrap_or_default(),
            took,
            &context.sent,
        );
        let settings = self.node.settings();
        if let Some(micros) = settings.slowlog_log_slower_than()
            && took.as_micros() >= u128::from(micros)
        {
            let slow = Slow {
                request,
                others,
                took,
                at: self.node.now(),
                who: (self.client.address(), client_name),
                sent: context.sent.all(),
            };
            self.shared.slowlog.note(slow, settings.slowlog_max_len());
        }
        context.sent.forget();
        if let Some(millis) = settings.latency_monitor_threshold()
            && took.as_millis() >= u128::from(millis)
        {
            self.shared.latency.note(latency::COMMAND, took, self.node.now());
        }
    }
}
