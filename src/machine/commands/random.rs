//! `HRANDFIELD`, `SRANDMEMBER`, `ZRANDMEMBER`: reply random members, which are the same on every replica.

use super::Done;
use super::args::{Args, parse_i64};
use crate::key_table::KeySet;
use crate::overlay::Overlay;
use crate::values::members::{Buckets, MemberValue};
use crate::values::{Blob, Members};
use quorate_base::Reply;
use quorate_base::limits::REPLIES_BYTES_MAX;

/// Random numbers, generated from the log entry's seed.
#[derive(Debug)]
pub(crate) struct Numbers {
    state: u64,
    buckets: Buckets,
}

impl Numbers {
    pub(crate) fn of(view: &mut Overlay<'_>) -> Numbers {
        Numbers {
            state: view.random(),
            buckets: Buckets::default(),
        }
    }

    /// A random member. All calls must be for the same collection, which may only lose members meanwhile.
    pub(crate) fn member<'a, V: MemberValue>(
        &mut self,
        members: &'a Members<V>,
    ) -> Option<(&'a Blob, &'a V)> {
        let mut buckets = std::mem::take(&mut self.buckets);
        let drawn = members.random(&mut buckets, &mut || self.next());
        self.buckets = buckets;
        drawn
    }

    pub(crate) fn next(&mut self) -> u64 {
        quorate_base::splitmix::next(&mut self.state)
    }

    /// A number in `0..len`.
    pub(crate) fn below(&mut self, len: usize) -> usize {
        // The high half of a product: Lemire, "Fast random integer generation in an interval", 2019. His rejection step
        // is left out, which changes no probability by more than len / 2^64.
        usize::try_from((u128::from(self.next()) * len as u128) >> 64).unwrap_or(0)
    }
}

/// How many members are drawn, and how they are replied.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Draw {
    /// `None`: one member, not in an array. Negative: this many members, among which there may be duplicates.
    count: Option<i64>,
    with: bool,
}

type Pair = (Reply, Reply);

impl Draw {
    /// Parses `[count [with]]`, where `with` is the option that also asks for values or scores.
    ///
    /// # Errors
    /// The count is invalid, or there are other arguments.
    pub(crate) fn parse(args: &mut Args<'_>, with: &str) -> Result<Draw, Reply> {
        let count = match args.remaining() {
            0 => None,
            _ => Some(parse_i64(args.next()?).ok_or_else(Reply::not_an_integer)?),
        };
        let word = args.word();
        if args.remaining() > 0 || word.as_ref().is_some_and(|word| word != with) {
            return Err(Reply::syntax());
        }
        let draw = Draw {
            count,
            with: word.is_some(),
        };
        let most = if draw.with { i64::MAX / 2 } else { i64::MAX };
        if count.is_some_and(|count| count < -most || count > most) {
            return Err(Reply::err(if draw.with {
                "ERR value is out of range".to_owned()
            } else {
                format!("ERR value is out of range, value must between -{most} and {most}")
            }));
        }
        Ok(draw)
    }

    /// The reply for a key that doesn't exist.
    #[must_use]
    pub(crate) fn nothing(&self) -> Reply {
        match self.count {
            None => Reply::Nil,
            Some(_) => self.reply(Vec::new()),
        }
    }

    fn reply(self, drawn: Vec<Pair>) -> Reply {
        if self.with {
            return Reply::Pairs(drawn);
        }
        let mut names = drawn.into_iter().map(|(name, _)| name);
        match self.count {
            None => names.next().unwrap_or(Reply::Nil),
            Some(_) => Reply::Array(names.collect()),
        }
    }

    /// Draws from a collection whose members are all given.
    fn of_few(self, mut all: Vec<Pair>, numbers: &mut Numbers) -> Done {
        let Some(count) = self.count.filter(|count| *count >= 0) else {
            let len = all.len();
            return self.with_duplicates(|numbers| Some(all[numbers.below(len)].clone()), numbers);
        };
        let count = usize::try_from(count).unwrap_or(usize::MAX).min(all.len());
        // A Fisher-Yates shuffle that stops after `count` members.
        for at in 0..count {
            let other = at + numbers.below(all.len() - at);
            all.swap(at, other);
        }
        all.truncate(count);
        Ok(self.reply(all))
    }

    /// Draws from a collection, over which `all` iterates. `large` has its members unless it is packed, and `pair` replies one of those.
    pub(crate) fn of<V: MemberValue, I: Iterator<Item = Pair>>(
        self,
        all: impl FnOnce() -> I,
        large: Option<&Members<V>>,
        pair: impl Fn(&Blob, &V) -> Pair,
        numbers: &mut Numbers,
    ) -> Done {
        let Some(members) = large else {
            return self.of_few(all().collect(), numbers);
        };
        let len = members.len();
        let one = |numbers: &mut Numbers| numbers.member(members).map(|(name, value)| pair(name, value));
        let Some(count) = self.count.filter(|count| *count >= 0) else {
            return self.with_duplicates(one, numbers);
        };
        let count = usize::try_from(count).unwrap_or(usize::MAX).min(len);
        if count * 3 > len {
            return self.of_few(all().collect(), numbers);
        }
        let (mut drawn, mut seen) = (Vec::new(), KeySet::default());
        while drawn.len() < count
            && let Some(pair) = one(numbers)
        {
            if let Reply::Bulk(name) = &pair.0
                && seen.insert(name.clone())
            {
                drawn.push(pair);
            }
        }
        Ok(self.reply(drawn))
    }

    /// Draws members that may be duplicates.
    fn with_duplicates(self, one: impl Fn(&mut Numbers) -> Option<Pair>, numbers: &mut Numbers) -> Done {
        let count = self.count.map_or(1, i64::unsigned_abs);
        let (mut drawn, mut bytes) = (Vec::new(), 0);
        for _ in 0..count {
            let Some(pair) = one(numbers) else { break };
            bytes += pair.0.weight() + if self.with { pair.1.weight() } else { 0 };
            if bytes > REPLIES_BYTES_MAX || count > (REPLIES_BYTES_MAX / Reply::Nil.weight()) as u64 {
                return Err(Reply::err(format!(
                    "ERR {count} members are more than fit into a reply: {REPLIES_BYTES_MAX} bytes"
                )));
            }
            drawn.push(pair);
        }
        Ok(self.reply(drawn))
    }
}
