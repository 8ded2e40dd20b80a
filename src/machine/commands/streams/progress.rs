//! How many entries a group has read, and how many it has still to read: `entries-read` and `lag` in `XINFO`. Under [`Rules::QUEUES`] they
//! are those of Redis 8. Under older rules they are those of Redis 7.0, which miscounts if unread entries were removed.

use crate::Rules;
use crate::values::stream::{Group, Id, Stream};

/// The number of entries ever added up to `id`; `None` if deleted entries make it unknown.
///
/// Equals Redis 7.0's `streamEstimateDistanceFromFirstEverEntry`.
pub(crate) fn added_up_to(stream: &Stream, id: Id) -> Option<u64> {
    if stream.added == 0 {
        return Some(0);
    }
    let Some((first, _)) = stream.first() else {
        return (id <= stream.last).then_some(stream.added);
    };
    match id.cmp(&stream.last) {
        std::cmp::Ordering::Equal => return Some(stream.added),
        std::cmp::Ordering::Greater => return None,
        std::cmp::Ordering::Less => {}
    }
    if stream.max_deleted == Id::ZERO || stream.max_deleted < first {
        let before = stream.added.saturating_sub(stream.len() as u64);
        match id.cmp(&first) {
            std::cmp::Ordering::Less => return Some(before),
            std::cmp::Ordering::Equal => return Some(before + 1),
            std::cmp::Ordering::Greater => {}
        }
    }
    None
}

/// Whether an entry at or after `from` was deleted explicitly, not by trimming.
fn has_gaps(stream: &Stream, from: Id, rules: Rules) -> bool {
    let Some((first, _)) = stream.first() else {
        return false;
    };
    let is_within = rules >= Rules::QUEUES || first <= stream.max_deleted;
    stream.max_deleted != Id::ZERO && is_within && from <= stream.max_deleted
}

/// As [`added_up_to`], which overlooks deleted entries between `id` and the first one.
fn estimate(stream: &Stream, id: Id, rules: Rules) -> Option<u64> {
    let is_before_gap = !stream.is_empty() && id != Id::ZERO && id < stream.max_deleted;
    added_up_to(stream, id).filter(|_| rules < Rules::QUEUES || !is_before_gap)
}

/// Whether the group has read none of the stream's entries. Then unread ones may have been trimmed.
fn is_before_first(stream: &Stream, group: &Group) -> bool {
    stream.first().is_some_and(|(first, _)| group.delivered < first)
}

/// How many entries the group has read when it gets the next one, which has this id.
pub(super) fn read_with(stream: &Stream, group: &Group, id: Id, rules: Rules) -> Option<u64> {
    let has_skipped = if rules < Rules::QUEUES {
        has_gaps(stream, id, rules)
    } else {
        is_before_first(stream, group) || has_gaps(stream, group.delivered, rules)
    };
    match group.read {
        Some(read) if !has_skipped => Some(read.wrapping_add(1)),
        _ => estimate(stream, id, rules),
    }
}

/// The number of entries that the group has not read yet; `None` if deleted entries make it unknown.
pub(super) fn lag(stream: &Stream, group: &Group, rules: Rules) -> Option<u64> {
    let has_no_gaps = stream
        .first()
        .is_some_and(|(first, _)| stream.max_deleted < first);
    if rules >= Rules::QUEUES && (stream.is_empty() || has_no_gaps && is_before_first(stream, group)) {
        return Some(stream.len() as u64);
    }
    let read = match group.read {
        _ if stream.added == 0 => 0,
        Some(read) if !has_gaps(stream, group.delivered, rules) => read,
        _ => estimate(stream, group.delivered, rules)?,
    };
    Some(stream.added.wrapping_sub(read))
}

/// What `ENTRIESREAD` sets: no more than were ever added.
pub(super) fn given(stream: &Stream, read: Option<u64>, rules: Rules) -> Option<u64> {
    let most = if rules < Rules::QUEUES {
        u64::MAX
    } else {
        stream.added
    };
    read.map(|read| read.min(most))
}

#[cfg(test)]
mod tests {
    use super::super::examples::Talk;
    use crate::Rules;

    /// A stream of five entries, of which the group has read two.
    fn begun(rules: Rules) -> Talk {
        let mut talk = Talk::at(1000);
        talk.nothing.rules = rules;
        for id in 1..=5 {
            talk.say(&format!("XADD x {id} a b"));
        }
        talk.say("XGROUP CREATE x g 0");
        talk.say("XREADGROUP GROUP g c COUNT 2 STREAMS x >");
        talk
    }

    #[test]
    fn a_group_that_has_read_everything_has_no_lag() {
        for (rules, change, end) in [
            (Rules::QUEUES, "XTRIM x MAXLEN 1", "entries-read: 5, lag: 0}]"),
            (Rules::QUEUES, "XDEL x 3", "entries-read: 5, lag: 0}]"),
            (Rules::STAMPS, "XTRIM x MAXLEN 1", "entries-read: 3, lag: 2}]"),
            (Rules::STAMPS, "XDEL x 3", "entries-read: 4, lag: 1}]"),
        ] {
            let mut talk = begun(rules);
            talk.say(change);
            talk.say("XREADGROUP GROUP g c STREAMS x >");
            let groups = talk.say("XINFO GROUPS x");
            assert!(groups.ends_with(end), "{change} under rules {rules}: {groups}");
        }
    }

    /// The replies are those of Redis 8.8.
    #[test]
    fn the_lag_counts_only_entries_that_are_left() {
        let mut talk = begun(Rules::QUEUES);
        for (change, end) in [
            ("XTRIM x MAXLEN 2", "entries-read: 2, lag: 2}]"),
            ("XDEL x 5", "entries-read: 2, lag: nil}]"),
            ("XTRIM x MAXLEN 0", "entries-read: 2, lag: 0}]"),
            ("XADD x 9 a b", "entries-read: 2, lag: 1}]"),
            ("XGROUP SETID x g $ ENTRIESREAD 99", "entries-read: 6, lag: 0}]"),
        ] {
            talk.say(change);
            let groups = talk.say("XINFO GROUPS x");
            assert!(groups.ends_with(end), "{change}: {groups}");
        }
    }

    #[test]
    fn a_consumer_is_idle_since_its_last_attempt_and_inactive_since_its_last_success() {
        let new = "[{name: c, pending: 5, idle: 50, inactive: 150} {name: d, pending: 0, idle: 50, inactive: -1} \
                   {name: e, pending: 0, idle: 50, inactive: -1} {name: f, pending: 0, idle: 50, inactive: -1}]";
        for (rules, consumers) in [
            (Rules::QUEUES, new),
            (Rules::STAMPS, "[{name: c, pending: 5, idle: 150}]"),
        ] {
            let mut talk = begun(rules);
            talk.say("XREADGROUP GROUP g c STREAMS x >");
            talk.now += 100;
            talk.check(&[
                ("XREADGROUP GROUP g c STREAMS x >", "nil"),
                ("XREADGROUP GROUP g d STREAMS x >", "nil"),
                ("XCLAIM x g e 5000 1", "[]"),
                ("XAUTOCLAIM x g f 5000 0", "[0-0 [] []]"),
            ]);
            talk.now += 50;
            talk.check(&[("XINFO CONSUMERS x g", consumers)]);
            let has_time = talk
                .say("XINFO STREAM x FULL")
                .contains("seen-time: 1100, active-time: 1000");
            assert_eq!(has_time, rules == Rules::QUEUES);
        }
    }
}
