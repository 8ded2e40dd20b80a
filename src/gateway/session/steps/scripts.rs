//! Keeps a connection's scripts. A library that has sent a script may use `EVALSHA` for as long as its socket is open, also inside `MULTI`,
//! where `NOSCRIPT` comes too late: the other commands run.
//!
//! So each script goes to all nodes. But nodes keep scripts only in memory, and only so many. The state therefore notes which scripts the
//! library has sent. If it needs one that is gone after a failover, its connection ends, as it would have after a restart of Redis.

use std::io;

use bytes::Bytes;

use super::cut::is;
use super::run::gone;
use super::state::State;
use super::{StepOutcome, Steps};
use crate::catalogue::errors::text;
use crate::session::requests::Session;
use crate::session::socket::Requests;
use quorate_script::sha1_hex;

/// The state has so many first digits of each script's SHA-1.
const DIGITS: usize = 8;
/// Further scripts aren't noted. A program with so many puts values into their text, and doesn't use them again.
const NOTED_MAX: usize = 256;

/// What this node knows of scripts that the library can't find.
#[derive(Default)]
pub(super) struct Missed {
    /// The number of bytes of [`State::scripts`] that are from before the failover. Other scripts can have gone only by `SCRIPT FLUSH`.
    inherited: usize,
    /// The first digits of the script for which the library has last got `NOSCRIPT`.
    last: Option<Bytes>,
    /// Whether the connection has to end as soon as it watches no keys.
    pub ends_after_watch: bool,
}

impl Missed {
    pub(super) fn after_failover(state: &State) -> Missed {
        Missed {
            inherited: state.scripts.len(),
            ..Missed::default()
        }
    }

    pub(super) fn may_have_lost_any(&self) -> bool {
        self.inherited > 0
    }
}

fn is_noted(scripts: &[u8], sha: &[u8]) -> bool {
    scripts.chunks(DIGITS).any(|digits| sha.starts_with(digits))
}

/// The script that a request calls by its SHA-1.
pub(super) fn called(request: &[Bytes]) -> Option<String> {
    let sha = request
        .get(1)
        .filter(|_| is(request, "evalsha") || is(request, "evalsha_ro"))?;
    Some(text(sha).to_ascii_lowercase())
}

/// The script that a request brings along.
fn brought(request: &[Bytes]) -> Option<&Bytes> {
    match request {
        [_, body, _, ..] if is(request, "eval") || is(request, "eval_ro") => Some(body),
        [_, sub, body] if is(request, "script") && sub.eq_ignore_ascii_case(b"load") => Some(body),
        _ => None,
    }
}

impl Session {
    /// Gives the scripts of a step to all nodes, and notes them.
    pub(super) async fn spread_scripts(&mut self, steps: &mut Steps, requests: &Requests) -> io::Result<()> {
        let node = &self.node;
        for request in requests {
            if let Some(sha) = called(request).filter(|sha| node.scripts().find(sha).is_none()) {
                steps.missed.last = sha.get(..DIGITS).map(|digits| digits.to_owned().into());
            }
            let Some(body) = brought(request) else { continue };
            if !is(request, "script")
                && node.scripts().is_worth_loading(body)
                && self
                    .shared
                    .doors
                    .check(node.users(), &mut self.state.login, request)
                    .is_ok()
            {
                steps.attend(node, node.load_script(body)).await?;
            }
            let (sha, noted) = (sha1_hex(body), &steps.state.scripts);
            let digits = &sha.as_bytes()[..DIGITS];
            // A library that sends a script only after `NOSCRIPT` relies on nothing.
            let is_answer = steps.missed.last.as_deref() == Some(digits);
            if !is_answer && !is_noted(noted, digits) && noted.len() < NOTED_MAX * DIGITS {
                steps.state.scripts = [noted, digits].concat().into();
            }
        }
        Ok(())
    }

    /// Whether a step of `count` requests, with its open transaction, calls a script that was sent before the failover and that no node has.
    pub(super) async fn needs_lost_script(
        &self,
        steps: &mut Steps,
        count: usize,
    ) -> Result<bool, StepOutcome> {
        let (node, inherited) = (&self.node, &steps.state.scripts[..steps.missed.inherited]);
        // The queued requests were looked at when they came, unless that was at another node.
        let first = if steps.may_be_copy { 0 } else { steps.state.queued };
        let (mut lacking, mut sent) = (Vec::new(), Vec::new());
        for request in &steps.unconsumed.requests()[first..steps.state.queued + count] {
            sent.extend(brought(request).map(|body| sha1_hex(body)));
            let is_lacking =
                |sha: &String| is_noted(inherited, sha.as_bytes()) && node.scripts().find(sha).is_none();
            lacking.extend(called(request).filter(|sha| is_lacking(sha) && !sent.contains(sha)));
        }
        for sha in lacking {
            if steps
                .attend(node, node.find_script(&sha))
                .await
                .map_err(|_| gone())?
                .is_none()
            {
                return Ok(true);
            }
        }
        Ok(false)
    }
}
