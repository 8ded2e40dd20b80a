//! Requests whose outcome the gateway didn't know. Each has an id, and every node must tell the outcome by `TXN STATUS <id>`.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Mutex;
use std::time::Duration;

use super::world::{World, lock};
use test_support::wait::within;
use test_support::wire::{Client, Reply};

/// The pause between two rounds of questions.
const ROUND: Duration = Duration::from_millis(20);
/// How long to wait for one reply. A gateway that has lost its peers may take long.
const ANSWER: Duration = Duration::from_secs(1);

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum KnownOutcome {
    Committed,
    Aborted,
    /// Unknown since this time, with the last reply.
    NotYet(u64, String),
}

#[derive(Debug, Default)]
pub struct Unknowns {
    told: Mutex<BTreeMap<String, KnownOutcome>>,
}

impl Unknowns {
    pub fn ask(&self, id: String, time: u64) {
        lock(&self.told)
            .entry(id)
            .or_insert(KnownOutcome::NotYet(time, "not asked yet".into()));
    }

    pub fn told(&self, id: &str) -> Option<KnownOutcome> {
        lock(&self.told).get(id).cloned()
    }

    /// The ids whose outcome is still unknown, with the last reply.
    pub fn open(&self) -> Vec<(String, String)> {
        let told = lock(&self.told);
        let open = told.iter().filter_map(|(id, told)| match told {
            KnownOutcome::NotYet(_, last) => Some((id.clone(), last.clone())),
            _ => None,
        });
        open.collect()
    }

    /// How many requests turned out to be committed, and how many aborted.
    pub fn count(&self) -> (usize, usize) {
        let told = lock(&self.told);
        let count = |what: &KnownOutcome| told.values().filter(|told| *told == what).count();
        (count(&KnownOutcome::Committed), count(&KnownOutcome::Aborted))
    }
}

/// Asks all nodes in turn for the unknown outcomes, until the load ends.
pub fn keep_asking(world: &World) {
    let mut turn = 0;
    while !world.gate.is_stopped() {
        let open = world.unknowns.open();
        if !open.is_empty() {
            turn += 1;
            ask_once(world, world.addresses.at(turn), &open);
        }
        let _ = within(ROUND, || world.gate.is_stopped().then_some(()));
    }
}

/// What `TXN INFO` says about the unknown outcomes, for the report.
pub fn inform(world: &World) -> Vec<String> {
    let ask = |id: &String| {
        let mut client = Client::open_for(world.addresses.at(0), ANSWER).ok()?;
        client.call(&["TXN", "INFO", id]).ok().map(|reply| show(&reply))
    };
    let open = world.unknowns.open();
    open.iter()
        .map(|(id, _)| ask(id).unwrap_or_else(|| format!("nothing on {id}")))
        .collect()
}

fn show(reply: &Reply) -> String {
    match reply {
        Reply::Array(items) => format!("[{}]", items.iter().map(show).collect::<Vec<_>>().join(" ")),
        other => other.text().unwrap_or_else(|| format!("{other:?}")),
    }
}

/// Asks one node for the outcomes. If it doesn't answer, the next node gets the remaining questions.
fn ask_once(world: &World, address: SocketAddr, open: &[(String, String)]) {
    let Ok(mut client) = Client::open_for(address, ANSWER) else {
        return;
    };
    for (id, _) in open {
        let Ok(reply) = client.call(&["TXN", "STATUS", id]) else {
            return;
        };
        let said = match reply {
            Reply::Error(text) => text,
            other => other.text().unwrap_or_else(|| format!("{other:?}")),
        };
        let mut told = lock(&world.unknowns.told);
        let entry = told.get_mut(id).expect("nothing is ever removed");
        match said.as_str() {
            "committed" => *entry = KnownOutcome::Committed,
            "aborted" => *entry = KnownOutcome::Aborted,
            _ => {
                if let KnownOutcome::NotYet(_, last) = entry {
                    *last = said;
                }
            }
        }
    }
}
