//! Commands that repeat the changes of a script's commands on the same values, whatever the time and the random seed: what was random or
//! generated is replaced by the result, and a command on keys that may be on different shards by one for each key.

use bytes::Bytes;

use super::transfer::Transfer;
use super::{Call, Command, ExpireWhen, Expiry, find, hashes, parse_plain};
use quorate_base::Reply;

/// How a shard can repeat what a write has done outside the log.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Effect {
    /// The same command has the same effect.
    Verbatim,
    /// It has the same effect only at the same time.
    Timed,
    TimedIf(fn(&Command) -> bool),
    /// The function appends other commands, given the reply. If it returns `None`, the effect is [`Effect::Timed`].
    Rewritten(fn(&Call, &Reply, &mut Vec<Command>) -> Option<()>),
    /// It may read keys that are not among its arguments, so only the new value tells.
    OnlyValue,
}

impl Command {
    /// Appends commands that repeat the change which this command made when it replied `reply`, if they run on the same
    /// values. `None` if there are no such commands.
    #[must_use]
    pub fn again(&self, reply: &Reply, all: &mut Vec<Command>) -> Option<()> {
        if reply.is_error() || !self.is_write() {
            return Some(());
        }
        match (self.effect(), self) {
            (Some(Effect::Timed | Effect::OnlyValue), _) => return None,
            (Some(Effect::TimedIf(is_timed)), _) if is_timed(self) => return None,
            (Some(Effect::Rewritten(rewrite)), Command::Call(call)) => return rewrite(call, reply, all),
            _ => all.push(self.clone()),
        }
        Some(())
    }

    fn effect(&self) -> Option<Effect> {
        Some(*self.spec()?.write()?.2)
    }

    /// See [`Effect::OnlyValue`].
    pub(crate) fn is_unrepeatable(&self) -> bool {
        matches!(self.effect(), Some(Effect::OnlyValue))
    }
}

/// Whether the effect depends on how an expiry compares to the time at which the command runs.
pub(super) fn compares_with_now(command: &Command) -> bool {
    let at = |expiry: &Expiry| matches!(expiry, Expiry::When(ExpireWhen::At(_)));
    match command {
        Command::Expire(expire) => expire.compares_with_now(),
        Command::Set(set) => at(&set.expiry),
        Command::GetEx { expiry, .. } => at(expiry),
        _ => false,
    }
}

/// Whether one of these words is among the arguments.
pub(super) fn has(command: &Command, words: &[&str]) -> bool {
    let is_one = |arg: &Bytes| words.iter().any(|word| arg.eq_ignore_ascii_case(word.as_bytes()));
    command.args().iter().any(is_one)
}

fn command(name: &str, args: &[Bytes]) -> Option<Command> {
    parse_plain(find(name.as_bytes())?, args).ok()
}

/// Removes the members that were drawn.
pub(super) fn spop(call: &Call, reply: &Reply, all: &mut Vec<Command>) -> Option<()> {
    let (_, args) = call.parts();
    let drawn: Vec<&Reply> = match reply {
        Reply::Nil => Vec::new(),
        Reply::Array(members) | Reply::Set(members) => members.iter().collect(),
        one => vec![one],
    };
    if drawn.is_empty() {
        return Some(());
    }
    let mut srem = vec![args.first()?.clone()];
    for member in drawn {
        let Reply::Bulk(member) = member else { return None };
        srem.push(member.clone());
    }
    all.push(command("srem", &srem)?);
    Some(())
}

/// Pops or moves the same elements by commands on single keys, since the keys may be on different shards.
pub(super) fn transfer(call: &Call, reply: &Reply, all: &mut Vec<Command>) -> Option<()> {
    match (call.transfer()?, reply) {
        (_, Reply::Nil | Reply::NilArray | Reply::Int(0)) => {}
        // On a single key, two commands could remove it between them, and with it its expiry.
        (Transfer::Move { from, to, .. }, _) if from == to => all.push(Command::Call(call.clone())),
        (Transfer::MoveMember { from, to, .. }, _) if from == to => {}
        (Transfer::Move { from, to, out, into }, Reply::Bulk(element)) => {
            all.push(command(out.pop(), std::slice::from_ref(from))?);
            all.push(command(into.push(), &[to.clone(), element.clone()])?);
        }
        (Transfer::MoveMember { from, to, member }, _) => {
            all.push(command("srem", &[from.clone(), member.clone()])?);
            all.push(command("sadd", &[to.clone(), member.clone()])?);
        }
        (Transfer::Pop { side, .. }, Reply::Array(parts)) => {
            let (key, count) = match parts.as_slice() {
                [Reply::Bulk(key), Reply::Array(popped)] => (key, popped.len()),
                [Reply::Bulk(key), ..] => (key, 1),
                _ => return None,
            };
            let args = [call.key_named(key)?.clone(), count.to_string().into()];
            all.push(command(side.pop(), &args)?);
        }
        _ => return None,
    }
    Some(())
}

/// Sets the time of the fields that have got it, without the condition, and deletes those that were deleted because it had come.
pub(super) fn hexpire(call: &Call, reply: &Reply, all: &mut Vec<Command>) -> Option<()> {
    let (_, args) = call.parts();
    let ([key, time, ..], Reply::Array(done)) = (args, reply) else {
        return None;
    };
    // The fields are the last arguments.
    let fields = args.get(args.len().checked_sub(done.len())?..)?;
    let with = |wanted: i64| {
        let those = fields
            .iter()
            .zip(done)
            .filter(|(_, done)| **done == Reply::Int(wanted));
        those.map(|(field, _)| field.clone()).collect::<Vec<Bytes>>()
    };
    let (set, deleted) = (with(hashes::expiring::DONE), with(hashes::expiring::DELETED));
    if !set.is_empty() {
        let options = [
            key.clone(),
            time.clone(),
            "FIELDS".into(),
            set.len().to_string().into(),
        ];
        all.push(command(call.parts().0, &[&options[..], &set].concat())?);
    }
    if !deleted.is_empty() {
        all.push(command("hdel", &[std::slice::from_ref(key), &deleted].concat())?);
    }
    Some(())
}

/// Adds the entry with the id that was generated for it.
pub(super) fn xadd(call: &Call, reply: &Reply, all: &mut Vec<Command>) -> Option<()> {
    let (_, args) = call.parts();
    let id = match reply {
        Reply::Nil => return Some(()),
        Reply::Bulk(id) => id,
        _ => return None,
    };
    let is = |at: usize, word: &str| {
        args.get(at)
            .is_some_and(|arg| arg.eq_ignore_ascii_case(word.as_bytes()))
    };
    let mut at = 1;
    loop {
        at += match () {
            () if is(at, "nomkstream") || is(at, "keepref") || is(at, "delref") || is(at, "acked") => 1,
            // These need a generated id.
            () if is(at, "idmp") || is(at, "idmpauto") => return None,
            () if is(at, "maxlen") || is(at, "minid") => 2 + usize::from(is(at + 1, "=") || is(at + 1, "~")),
            () if is(at, "limit") => 2,
            () => break,
        };
    }
    let mut args = args.to_vec();
    *args.get_mut(at)? = id.clone();
    all.push(command("xadd", &args)?);
    Some(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::commands::parsed;
    use crate::keyspace::Keyspace;
    use crate::overlay::Overlay;

    /// Runs commands, and on the same state their repetitions with another time and seed. Returns the writes of both.
    fn twice(before: &[&str], commands: &[&str]) -> (String, String) {
        let keyspace = Keyspace::default();
        let mut first = Overlay::new(&keyspace, 1_000_000, 1);
        let mut second = Overlay::new(&keyspace, 1_000_000, 1);
        for command in before.iter().map(|text| parsed(text)) {
            command.run(&mut first);
            command.run(&mut second);
        }
        let mut again = Vec::new();
        for command in commands.iter().map(|text| parsed(text)) {
            let reply = command.run(&mut first);
            command.again(&reply, &mut again).expect("it can be repeated");
        }
        let writes = std::mem::take(&mut second.writes);
        let mut second = Overlay::new(&keyspace, 1_000_077, 99);
        second.writes = writes;
        for command in &again {
            assert!(!command.run(&mut second).is_error());
        }
        (format!("{:?}", first.writes), format!("{:?}", second.writes))
    }

    #[test]
    fn repetitions_do_not_depend_on_time_and_seed() {
        let (first, second) = twice(
            &[
                "SADD s 1 2 3 4 5 6 7 8 9 10 11 12",
                "RPUSH l a b c",
                "XADD x 5-1 f v",
            ],
            &[
                "SPOP s 3",
                "SPOP s",
                "SPOP none",
                "SPOP none 4",
                "LPOP l",
                "RPUSH l d",
                "INCR l",
                "XADD x MAXLEN ~ 100 * f *",
                "XADD x NOMKSTREAM MINID = 1 LIMIT 9 * maxlen 3",
                "XADD none NOMKSTREAM * f v",
                "XADD x 2000000-* f v",
                "XADD x ACKED MAXLEN 3 * idmp v",
                "SET k v",
                "SETRANGE k 5 tail",
                "SET k w IFNE v",
                "DELEX l IFEQ x",
                "MSETEX 2 m 1 n 2 NX",
                "INCREX m BYINT 5 UBOUND 4",
                "INCREX n BYFLOAT 0.5",
                "DELIFEQ m 1",
            ],
        );
        assert_eq!(first, second);
    }

    #[test]
    fn only_fields_that_have_got_a_time_get_it_again() {
        let reply = Reply::Array([1, 0, 2, -2].map(Reply::Int).into());
        let mut again = Vec::new();
        let command = parsed("HEXPIRE h 10 LT FIELDS 4 a b c d");
        assert_eq!(command.again(&reply, &mut again), Some(()));
        assert_eq!(again, [parsed("HEXPIRE h 10 FIELDS 1 a"), parsed("HDEL h c")]);
    }

    #[test]
    fn commands_that_depend_on_time_or_other_keys_are_not_repeated() {
        let not = [
            "EXPIRE k 10 GT",
            "PEXPIREAT k 1000010",
            "SET k v PXAT 1000010",
            "GETEX k EXAT 1001",
            "RESTORE k 1000010 x ABSTTL",
            "MSETEX 1 k v PXAT 1000010",
            "INCREX k EXAT 1001",
            "XAUTOCLAIM x g c 10 0",
            "XCLAIM x g c 10 1-1",
            "XREADGROUP GROUP g c COUNT 1 CLAIM 10 STREAMS x >",
            "SORT l BY w_* STORE d",
            "HEXPIRE h 10 FIELDS 1 f",
            "HSETEX h FNX pxat 10 FIELDS 1 f v",
            "HGETEX h EXAT 10 FIELDS 1 f",
        ];
        for text in not {
            assert_eq!(
                parsed(text).again(&Reply::Int(1), &mut Vec::new()),
                None,
                "{text}"
            );
        }
        let added = Reply::bulk("5-0");
        for text in ["XADD x IDMP p m * f v", "XADD x DELREF IDMPAUTO p * f v"] {
            assert_eq!(parsed(text).again(&added, &mut Vec::new()), None, "{text}");
        }
        let mut again = Vec::new();
        for text in [
            "EXPIRE k 10",
            "SET k v EX 5",
            "GET k",
            "SORT l",
            "HGETEX h FIELDS 1 px",
            "HSETEX h KEEPTTL FIELDS 1 ex v",
        ] {
            assert!(parsed(text).again(&Reply::Int(1), &mut again).is_some());
        }
        assert_eq!(again.len(), 3);
    }
}
