//! Requests with a client's number. `QUORATE ONCE` numbers the next request; `QUORATE CALL` numbers the command that it contains, so that a
//! client can send many of them on one connection without waiting.

use bytes::Bytes;

use super::requests::Session;
use crate::burst::{self, Burst, Item};
use crate::catalogue::facts;
use crate::commands::scripts;
use crate::connections::tracking_options::ToRemember;
use crate::observe::stats::StatsSlot;
use quorate_base::{Reply, RequestId, gateway_of};
use quorate_cluster::{Execution, run_for_client};
use quorate_machine::{Command, commands};

/// Words of `QUORATE CALL session seq below` before the command.
const WORDS: usize = 5;

const WRONG_NUMBER: &str = "needs a session in hex, a number, and a number not above that";

fn is(request: &[Bytes], at: usize, word: &[u8]) -> bool {
    request.get(at).is_some_and(|arg| arg.eq_ignore_ascii_case(word))
}

/// The command inside `QUORATE CALL`. `None` for other requests.
pub(super) fn called(request: &[Bytes]) -> Option<&[Bytes]> {
    if !is(request, 0, b"quorate") || !is(request, 1, b"call") {
        return None;
    }
    request.get(WORDS..).filter(|command| !command.is_empty())
}

/// Whether a request numbers the next one.
pub(super) fn is_once(request: &[Bytes]) -> bool {
    is(request, 0, b"quorate") && is(request, 1, b"once")
}

impl Session {
    /// Parses `session seq below`.
    ///
    /// # Errors
    /// The reply, if the numbers are wrong or the session isn't a client's.
    pub(super) fn clients_number(&self, subcommand: &str, args: &[Bytes]) -> Result<(RequestId, u64), Reply> {
        let text = |at: usize| args.get(at).and_then(|arg| std::str::from_utf8(arg).ok());
        let number = |at: usize| text(at)?.parse::<u64>().ok();
        let session = text(0).and_then(|session| u128::from_str_radix(session, 16).ok());
        match (session, number(1), number(2)) {
            // The id of a gateway's request names the only group that can have executed it, which isn't true of clients' requests.
            (Some(session), ..) if gateway_of(session).is_some_and(|(node, _)| self.node.has_had(node)) => {
                Err(Reply::err(format!(
                    "ERR {subcommand} needs another session: this one belongs to a gateway"
                )))
            }
            (Some(session), Some(seq), Some(below)) if below <= seq => {
                Ok((RequestId { session, seq }, below))
            }
            _ => Err(Reply::err(format!("ERR {subcommand} {WRONG_NUMBER}"))),
        }
    }

    /// Adds the command inside `QUORATE CALL` to the burst. Returns its name for `CLIENT LIST`.
    pub(super) async fn take_call(
        &mut self,
        mut request: Vec<Bytes>,
        burst: &mut Burst,
    ) -> Option<&'static str> {
        let number = self
            .check_rights(&request)
            .map_err(|refused| refused.reply())
            .and_then(|()| self.clients_number("CALL", &request[2..WORDS]));
        let request = request.split_off(WORDS);
        let Some(spec) = commands::find(&request[0]) else {
            let why = "ERR CALL takes only commands that read or write keys";
            burst.push(Item::Ready(Reply::err(why)), None, request);
            return None;
        };
        let (place, args) = (StatsSlot::of(spec), &request[1..]);
        let name = facts::full_name(spec.name, args);
        let allowed = number.and_then(|number| {
            commands::check_arity(spec, args)?;
            self.check_rights(&request).map_err(|refused| refused.reply())?;
            Ok(number)
        });
        let number = match allowed {
            Ok(number) => number,
            Err(reply) => {
                self.shared.stats.rejected(place);
                burst.push(Item::Ready(reply), None, request);
                return Some(name);
            }
        };
        scripts::look_up(&self.node, spec, args).await;
        let item = match self.parse(spec, args) {
            Ok(command) => {
                burst.remember.add(self.tracking.as_ref(), spec.name, &command);
                Item::Numbered(command, number)
            }
            Err(reply) => Item::Ready(reply),
        };
        burst.push(item, Some(place), request);
        Some(name)
    }

    /// Runs a command that can't join a burst, under the number that `QUORATE ONCE` has set, if there is one.
    pub(super) async fn run_numbered(&mut self, name: &str, command: Command) -> Reply {
        let mut remember = ToRemember::default();
        remember.add(self.tracking.as_ref(), name, &command);
        let asker = self.asker(&remember).await;
        burst::note_writes(&self.node, std::slice::from_ref(&command), &mut self.wrote);
        let execution = Execution {
            commands: vec![command],
            id: self.next_number.take(),
            ..Execution::default()
        };
        match run_for_client(asker, self.node.execute(execution)).await {
            Err(error) => self.order.reply_to(&error, None),
            outcome => burst::only(outcome),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_call_contains_a_command() {
        let inside = |request: &str| {
            let request: Vec<Bytes> = request.split(' ').map(|word| word.to_owned().into()).collect();
            called(&request).map(<[Bytes]>::len)
        };
        assert_eq!(inside("QUORATE CALL a 1 1 SET k v"), Some(3));
        assert_eq!(inside("quorate call a 1 1 DBSIZE"), Some(1));
        assert_eq!(inside("QUORATE CALL a 1 1"), None);
        assert_eq!(inside("QUORATE ONCE a 1 1"), None);
        assert_eq!(inside("SET call 1"), None);
    }
}
