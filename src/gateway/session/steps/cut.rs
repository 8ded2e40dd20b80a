//! Chooses the requests of a step. Nodes of neighbouring releases may get copies of one step, so a change of this choice needs new rules.

use bytes::Bytes;

use super::state::State;
use crate::catalogue::table;
use quorate_machine::commands::{self, Sharing, Spec};
use quorate_machine::gateway_commands::Effect;

/// A step takes no further requests once it has so many, or so many bytes or scripts.
const REQUESTS_MAX: usize = 1024;
const BYTES_MAX: usize = 512 << 10;
const SCRIPTS_MAX: usize = 100;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    /// Requests that may simply run again.
    Repeatable,
    /// A command that may block, or a burst of writes with the reads between them, as one transaction.
    Burst,
    /// Requests whose last one takes the number, as after `QUORATE ONCE`.
    Once,
}

pub(super) fn is(request: &[Bytes], name: &str) -> bool {
    request[0].eq_ignore_ascii_case(name.as_bytes())
}

fn writes(request: &[Bytes]) -> bool {
    commands::find(&request[0]).map_or_else(|| table::effect(request) == Effect::Publishes, Spec::may_write)
}

/// Whether the request may share a step with others.
fn joins(request: &[Bytes]) -> bool {
    commands::find(&request[0]).map_or_else(|| writes(request), |spec| spec.sharing() == Sharing::Always)
}

/// A client that kills itself leaves the requests behind unanswered, and would repeat the step at each node.
fn kills(request: &[Bytes]) -> bool {
    is(request, "client") && request.len() > 1 && is(&request[1..], "kill")
}

/// The next step after `BEGIN`. Nothing but `COMMIT` has an effect there.
fn after_begin(requests: &[Vec<Bytes>]) -> (Kind, usize) {
    let needs_step = |request: &&Vec<Bytes>| {
        kills(request)
            || ["commit", "rollback", "reset"]
                .iter()
                .any(|name| is(request, name))
    };
    match requests
        .iter()
        .take(REQUESTS_MAX)
        .take_while(|request| !needs_step(request))
        .count()
    {
        0 if is(&requests[0], "commit") => (Kind::Once, 1),
        count => (Kind::Repeatable, count.max(1)),
    }
}

/// The kind of the step that a request needs for itself, if it needs one.
fn alone(request: &[Bytes]) -> Option<Kind> {
    match commands::find(&request[0]) {
        Some(spec) => (spec.may_write() || spec.waiting().is_some()).then_some(Kind::Burst),
        None if writes(request) => Some(Kind::Burst),
        None if table::effect(request) == Effect::ChangesFeeds => Some(Kind::Once),
        None if kills(request) => Some(Kind::Repeatable),
        // The first three change the session before earlier reads have run, which may be left to the next step.
        None => ["select", "multi", "begin", "quorate"]
            .iter()
            .any(|name| is(request, name))
            .then_some(Kind::Repeatable),
    }
}

/// The first command, or the first whole `MULTI` block, if it can share a transaction.
fn first_unit<'a>(requests: &'a [Vec<Bytes>], state: &State) -> Option<&'a [Vec<Bytes>]> {
    let (first, rest) = requests.split_first()?;
    if !is(first, "multi") {
        return joins(first).then(|| &requests[..1]);
    }
    let inner = rest
        .iter()
        .take(REQUESTS_MAX)
        .position(|request| !joins(request))?;
    let is_plain = first.len() == 1 && !state.watches && is(&rest[inner], "exec") && rest[inner].len() == 1;
    is_plain.then(|| &requests[..inner + 2])
}

/// How many requests share a transaction. It begins and ends with a write.
fn shared(requests: &[Vec<Bytes>], state: &State) -> usize {
    let (mut end, mut written, mut bytes, mut scripts) = (0, 0, 0, 0);
    while let Some(unit) = first_unit(&requests[end..], state) {
        end += unit.len();
        bytes += unit.iter().flatten().map(Bytes::len).sum::<usize>();
        scripts += usize::from(commands::find(&unit[0][0]).is_some_and(|spec| spec.group == "scripting"));
        if bytes > BYTES_MAX {
            break;
        }
        if unit.iter().any(|request| writes(request)) {
            written = end;
        }
        if written == 0 || end >= REQUESTS_MAX || scripts >= SCRIPTS_MAX {
            break;
        }
    }
    written
}

/// The kind of the next step, and how many of the unanswered requests it takes.
pub(super) fn cut(requests: &[Vec<Bytes>], state: &State) -> (Kind, usize) {
    let Some(first) = requests.first() else {
        return (Kind::Repeatable, 0);
    };
    if state.has_begun {
        return after_begin(requests);
    }
    if state.queued == 0
        && state.apart == 0
        && let count @ 1.. = shared(requests, state)
    {
        return (Kind::Burst, count);
    }
    if state.queued > 0 || is(first, "multi") {
        let ends = |request: &Vec<Bytes>| ["exec", "discard", "reset"].iter().any(|name| is(request, name));
        return match requests.iter().position(ends) {
            Some(last) if is(&requests[last], "exec") => (Kind::Once, last + 1),
            last => (Kind::Repeatable, last.map_or(requests.len(), |last| last + 1)),
        };
    }
    let repeatable = requests
        .iter()
        .take(REQUESTS_MAX)
        .take_while(|request| alone(request).is_none());
    alone(first).map_or_else(|| (Kind::Repeatable, repeatable.count()), |kind| (kind, 1))
}

#[cfg(test)]
mod tests {
    use super::Kind::{Burst, Once, Repeatable};
    use super::*;

    fn cut_of(text: &'static str, state: &State) -> (Kind, usize) {
        let requests: Vec<Vec<Bytes>> = text
            .split("; ")
            .map(|line| line.split(' ').map(Bytes::from).collect())
            .collect();
        cut(&requests, state)
    }

    #[test]
    fn a_step_has_at_most_one_commit_and_nothing_unrecorded_before_it() {
        for (text, expected) in [
            ("GET a; PING; WATCH a; SET a 1", (Repeatable, 3)),
            ("SET a 1; GET a; PUBLISH c m; GET a", (Burst, 3)),
            ("INCR a; MULTI; INCR b; EXEC; MULTI; INCR c", (Burst, 4)),
            ("INCR a; KEYS *; INCR b", (Burst, 1)),
            ("CLIENT KILL TYPE normal SKIPME no; PING", (Repeatable, 1)),
            ("INCR a; BLPOP q 0", (Burst, 1)),
            ("BLPOP q 0; INCR a", (Burst, 1)),
            ("GET a; SELECT 1; GET a", (Repeatable, 1)),
            ("MULTI STRICT; INCR a; EXEC; INCR a", (Once, 3)),
            ("MULTI; INCR a; DISCARD; INCR a", (Repeatable, 3)),
            ("MULTI; INCR a", (Repeatable, 2)),
            ("BEGIN; INCR a; COMMIT", (Repeatable, 1)),
        ] {
            assert_eq!(cut_of(text, &State::default()), expected, "{text}");
        }
        let watching = State {
            watches: true,
            ..State::default()
        };
        assert_eq!(cut_of("MULTI; INCR a; EXEC; INCR a", &watching), (Once, 3));
        let begun = State {
            has_begun: true,
            ..State::default()
        };
        assert_eq!(cut_of("INCR a; GET b; COMMIT", &begun), (Repeatable, 2));
        assert_eq!(cut_of("COMMIT; INCR a", &begun), (Once, 1));
        assert_eq!(cut_of("ROLLBACK; INCR a", &begun), (Repeatable, 1));
    }
}
