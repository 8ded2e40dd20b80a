//! Requests with a client's number. `QUORATE ONCE` numbers the next request; `QUORATE CALL` numbers the command that it contains, so that a
//! client can send many of them on one connection without waiting.

use bytes::Bytes;

use crate::access::accounts::Login;
use quorate_base::{Reply, RequestId, gateway_of};
use quorate_cluster::{ClientsNumber, Node, Sending};

/// Words of `QUORATE CALL session seq below` before the command.
pub(super) const WORDS: usize = 5;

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

/// Parses `session seq below`. A `+` before the session says that all copies of a request have the same commands, and that the first one has
/// a `+` before its number. Nodes of 0.4.0 take both for signs.
///
/// # Errors
/// The reply, if the numbers are wrong or the session isn't a client's.
pub(super) fn clients_number(node: &Node, subcommand: &str, args: &[Bytes]) -> Result<ClientsNumber, Reply> {
    let text = |at: usize| args.get(at).and_then(|arg| std::str::from_utf8(arg).ok());
    let number = |at: usize| text(at)?.parse::<u64>().ok();
    let session = text(0).and_then(|session| u128::from_str_radix(session, 16).ok());
    let is_marked = |at: usize| args.get(at).is_some_and(|arg| arg.starts_with(b"+"));
    let sending = match (is_marked(0), is_marked(1)) {
        (false, _) => Sending::Unmarked,
        (true, true) => Sending::First,
        (true, false) => Sending::Repeat,
    };
    match (session, number(1), number(2)) {
        // The id of a gateway's request names the only group that can have executed it, which isn't true of clients' requests.
        (Some(session), ..) if gateway_of(session).is_some_and(|(id, _)| node.planner().has_had(id)) => {
            Err(Reply::err(format!(
                "ERR {subcommand} needs another session: this one belongs to a gateway"
            )))
        }
        (Some(session), Some(seq), Some(below)) if below <= seq => {
            let id = RequestId { session, seq };
            Ok(ClientsNumber { id, below, sending })
        }
        _ => Err(Reply::err(format!("ERR {subcommand} {WRONG_NUMBER}"))),
    }
}

/// Parses `session seq below`, and returns the number under which the cluster records the request of this user.
///
/// # Errors
/// The reply, if the numbers are wrong or the session is refused.
pub(super) async fn users_number(
    node: &Node,
    login: &Login,
    subcommand: &str,
    args: &[Bytes],
) -> Result<ClientsNumber, Reply> {
    let named = clients_number(node, subcommand, args)?;
    let id = node.sessions().admit(named.id, login.session_owner()).await;
    let id = id.map_err(|error| Reply::err(error.to_string()))?;
    Ok(ClientsNumber { id, ..named })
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
