//! `XACKCHECK`: an acknowledgement that is a condition of its transaction, so that a consumer's writes take effect once for each entry.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::{View, edit_group, ids, needs_queues, read};
use crate::commands::Done;
use crate::commands::args::{Args, shown};
use crate::request::Condition;
use crate::values::stream::{Id, Stream};
use quorate_base::Reply;
use quorate_base::database::split;
use quorate_base::limits::LISTED_KEY_BYTES_MAX;

commands! {
    "xackcheck" "Acknowledges an entry, and fails its whole transaction unless the entry is pending for this consumer." {
        run: Check(xackcheck, |args| Some(required_by_ack(args.first()?, args.get(1..)?))), arity: -5, keys: At(&[key_at(1, "RW update")]),
        across: OneKey,
        access: Writes(Shrinks, NoEvent, Verbatim), misses: EachKey, reply: Short, work: Arguments,
        examples: "flat: stream busy c #-1",
        since: Rules::QUEUES, version: "quorate-0.2.0", group: "stream", acl: &[Streams, Fast], tags: &[],
        docs: "complexity O(log N) for N pending entries.\n\
            arguments key,key,#0 group,string consumer,string id,string count,integer,=DELIVERIES,?",
    }
}

/// An entry as it was delivered to a consumer.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Delivery {
    group: Bytes,
    consumer: Bytes,
    id: Id,
    /// How often the entry has been delivered. It tells the deliveries to one consumer apart.
    times: Option<u64>,
}

impl Delivery {
    /// Parses `group consumer id [DELIVERIES count]`.
    fn parse(a: &mut Args<'_>) -> Result<Delivery, Reply> {
        let (group, consumer, id) = (a.key()?, a.key()?, ids::exact(a.next()?, 0)?);
        let times = match a.word().as_deref() {
            None => None,
            Some("DELIVERIES") => {
                let times = str::from_utf8(a.value()?).ok().and_then(|text| text.parse().ok());
                Some(times.ok_or_else(Reply::not_an_integer)?)
            }
            Some(_) => return Err(Reply::syntax()),
        };
        a.end()?;
        Ok(Delivery {
            group,
            consumer,
            id,
            times,
        })
    }

    pub(crate) fn weight(&self) -> usize {
        32 + self.group.len() + self.consumer.len()
    }

    /// Whether the entry is still pending as it was delivered. The entry itself may have been deleted.
    pub(crate) fn is_pending_in(&self, stream: &Stream) -> bool {
        let group = stream
            .group(&self.group)
            .filter(|group| !group.is_released(self.id));
        group
            .and_then(|group| group.pending_of(self.id))
            .is_some_and(|pending| {
                pending.consumer[..] == self.consumer[..]
                    && self.times.is_none_or(|times| times == pending.times)
            })
    }

    fn lost(&self, key: &[u8]) -> Reply {
        let short = |name: &[u8]| shown(&name[..name.len().min(LISTED_KEY_BYTES_MAX)]).into_owned();
        let (key, group, consumer) = (short(split(key).1), short(&self.group), short(&self.consumer));
        let times = self
            .times
            .map_or_else(String::new, |times| format!(" as delivery {times}"));
        Reply::err(format!(
            "NOTPENDING entry {} of '{key}' is not pending for consumer '{consumer}' of group '{group}'{times}",
            self.id
        ))
    }
}

/// `XACKCHECK key group consumer id [DELIVERIES count]`. In a transaction, [`required_by_ack`] keeps all other commands from running if
/// this one would fail.
fn xackcheck(view: View<'_, '_>, a: &mut Args<'_>) -> Done {
    needs_queues(view)?;
    let (key, delivery) = (a.key()?, Delivery::parse(a)?);
    if !read(view, &key)?.is_some_and(|stream| delivery.is_pending_in(stream)) {
        return Err(delivery.lost(&key));
    }
    edit_group(view, &key, &delivery.group, |_, group| {
        group.acknowledge(delivery.id)
    })?;
    Ok(Reply::ok())
}

/// The condition of `XACKCHECK` with this key and these further arguments. If they are wrong, it never holds.
pub(crate) fn required_by_ack(key: &Bytes, args: &[Bytes]) -> Condition {
    let delivery = Delivery::parse(&mut Args::new("xackcheck", args));
    Condition::Pending {
        key: key.clone(),
        delivery: delivery.ok().map(Box::new),
    }
}
