//! Lets a proxy run single steps of a session at other nodes than its *home*, where it counts as a client. There it is a *guest*.
//!
//! ```text
//!  home:   STEP 1 … STEP 40 ─ ROAM ─┐                      ┌─▶ AT 43, STEP 43 …
//!  guest:               RESUME ─────┴─▶ AT 41, STEP 41, 42 ┘
//! ```
//!
//! A step begins when the one before it has ended, wherever that was, and the client brings the number and the state along. So a visit is a
//! failover without the failure, and needs no further rule for "once and in order". Only what the state lacks needs care: `ROAM` keeps a
//! session at home while it has anything that lives in the node's memory, and a guest runs nothing that could create such a thing.

use std::fmt::Write;

use bytes::Bytes;
use xxhash_rust::xxh3::xxh3_64;

use super::cut::{Kind, is};
use super::scripts::{Missed, called};
use super::state::State;
use super::unconsumed::Unconsumed;
use super::{StepOutcome, Steps, add_line};
use crate::catalogue::errors::text;
use crate::session::requests::Session;
use quorate_base::{Mutant, mutant};
use quorate_cluster::{Node, map};
use quorate_machine::commands;

/// What the client of a lane has been told and has asked for.
#[derive(Default)]
pub(super) struct Visits {
    may_roam: Option<bool>,
    /// Whether this guest has just left a step to the home.
    has_declined: bool,
    /// After `ROUTES`: the digest of those that the client has.
    pub known_routes: Option<Bytes>,
}

/// The data of a `ROUTES` frame.
fn routes(node: &Node) -> String {
    let mut lines = String::new();
    // Writing to a string does not fail.
    for (id, member) in &node.known_map().nodes {
        let address = map::client_address(member).unwrap_or_else(|| "-".into());
        let zone = member.zone.as_deref().unwrap_or_default().replace('\n', " ");
        let _ = writeln!(lines, "node {id} {address} {zone}");
    }
    for (first, last, nodes) in map::routes(node).ranges {
        let _ = write!(lines, "slots {first} {last}");
        for node in nodes {
            let _ = write!(lines, " {node}");
        }
        lines.push('\n');
    }
    lines
}

impl Session {
    /// `AT number repeated state`: the steps before this one have ended at other nodes.
    pub(super) fn catch_up(&mut self, steps: &mut Steps, words: [&Bytes; 3]) -> Result<(), StepOutcome> {
        let [number, repeated, state] = words;
        let malformed =
            || StepOutcome::Fail("AT needs a later number, 0 or 1, and a state that may be empty".into());
        let number = std::str::from_utf8(number)
            .ok()
            .and_then(|digits| digits.parse().ok());
        let number = number
            .filter(|number| *number >= steps.id.seq)
            .ok_or_else(malformed)?;
        if !state.is_empty() {
            let state = State::decode(state).ok_or_else(malformed)?;
            // Only `RESUME` logs in, since nothing here could take a setter back.
            if state.setters != steps.state.setters && !mutant::is(Mutant::GuestKeepsLogin) {
                let why = "TRYAGAIN the connection has another login or database now";
                return Err(StepOutcome::Elsewhere(why.into()));
            }
            (steps.told, steps.state) = (state.clone(), state);
            self.roll_back(&steps.state);
        }
        if !mutant::is(Mutant::VisitKeepsNumber) {
            steps.id.seq = number;
        }
        (steps.may_be_copy, steps.has_all_writes) = (repeated != "0", false);
        // The client sends what is unconsumed again, and the state names the loans that its next step confirms.
        if steps.unconsumed.bytes() > 0 {
            steps.unconsumed = Unconsumed::default();
        }
        self.replies.step = None;
        if self.client.is_guest() {
            // A guest leaves a script that it lacks to the home, which knows whether a failover has lost it.
            steps.missed = Missed::default();
        } else {
            // For `WAIT`.
            let shards = self.node.ring().shards();
            if self.wrote.len() < shards.into() {
                self.wrote.extend(0..shards);
            }
        }
        Ok(())
    }

    /// Whether another node would treat the connection's user as this one does. Limits are counted at the home.
    fn has_mobile_login(&self) -> bool {
        let login = &self.state.login;
        !login.is_stranger && !login.is_importer && !login.has_limits()
    }

    /// Ends a step without running it, if this is a guest and the step needs the home.
    pub(super) fn check_visit(&self, steps: &mut Steps, kind: Kind, count: usize) -> Result<(), StepOutcome> {
        // An abandoned step only gets its recorded replies.
        if !self.client.is_guest() || self.replies.unwanted.is_some() {
            return Ok(());
        }
        // Apart from data commands, a burst has only `PUBLISH` and whole transactions.
        let leaves_nothing = |request: &Vec<Bytes>| match commands::find(&request[0]) {
            Some(spec) if spec.group == "scripting" => {
                called(request).is_none_or(|sha| self.node.scripts().find(&sha).is_some())
            }
            Some(spec) => spec.waiting().is_none() && spec.group != "lock",
            None => kind == Kind::Burst || is(request, "quit"),
        };
        let is_plain = kind != Kind::Once && steps.state.queued == 0 && !steps.state.has_begun;
        let is_same_user = self.has_mobile_login() && steps.state.user == self.state.login.account.name;
        if is_plain
            && (is_same_user || count == 0)
            && steps.unconsumed.requests()[..count].iter().all(leaves_nothing)
        {
            return Ok(());
        }
        if steps.may_be_copy {
            // An earlier copy may have committed, so the number must not be passed over.
            return Err(StepOutcome::Elsewhere(
                "TRYAGAIN a guest can't run this step".into(),
            ));
        }
        steps.visits.has_declined = true;
        Err(StepOutcome::Done(0))
    }

    fn may_roam(&self, steps: &Steps) -> bool {
        let state = &steps.state;
        let is_inside = state.queued > 0 || state.watches || state.has_begun || state.has_failed;
        let holds_any = state.holds_locks || !state.loans.is_empty() || steps.waiter.is_some();
        let hears = state.is_bound || state.muted != 0 || self.tracker.on().is_some();
        // A monitor here expects the commands of this node's clients.
        !is_inside && !holds_any && !hears && self.has_mobile_login() && !self.shared.monitors.is_on()
    }

    /// Adds the `ROAM` and `ROUTES` frames that are due before a `DONE`.
    pub(super) fn tell_ways(&self, steps: &mut Steps, frames: &mut String) {
        if !self.client.is_lane() {
            return;
        }
        let may_roam = !std::mem::take(&mut steps.visits.has_declined) && self.may_roam(steps);
        if steps.visits.may_roam.replace(may_roam) != Some(may_roam) {
            add_line(frames, "ROAM", [self.node.id() as usize, may_roam.into(), 0, 0]);
        }
        if let Some(known) = steps.visits.known_routes.take()
            && !self.state.login.is_stranger
        {
            let routes = routes(&self.node);
            let digest = format!("{:016x}", xxh3_64(routes.as_bytes()));
            if text(&known) != digest {
                add_line(frames, "ROUTES", [0, 0, digest.len(), routes.len()]);
                frames.extend([digest, routes]);
            }
        }
    }
}
