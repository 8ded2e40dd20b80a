//! The stream commands: `XADD`, `XREADGROUP`, `XCLAIM` and so on.

pub(super) mod acknowledging;
pub(super) mod claims;
pub(super) mod deleting;
mod delivering;
pub(super) mod entries;
#[cfg(test)]
mod examples;
mod feeds;
pub(super) mod groups;
mod ids;
pub(super) mod info;
mod needs;
pub(super) mod producing;
mod progress;
#[cfg(test)]
mod queue_tests;
pub(super) mod queues;
pub(super) mod reading;
pub(super) mod releasing;
mod work;

use bytes::Bytes;

use super::View;
use crate::Rules;
use crate::commands::args::shown;
use crate::overlay::Overlay;
use crate::rules::NOT_FINAL;
use crate::values::Kind;
use crate::values::stream::{self, Fields, Group, Id, Stream};
use quorate_base::Reply;
use quorate_base::database::split;

pub use acknowledging::Delivery;
pub use feeds::{Append, FeedCommand};
pub(crate) use needs::CALLED_MAX;
pub use producing::message_id;
pub(crate) use progress::added_up_to;
pub use reading::has_block_option;

/// Refuses a command for queues under older rules. Leaders refuse to log it then, but scripts run their commands outside the log.
fn needs_queues(view: &Overlay<'_>) -> Result<(), Reply> {
    if view.rules() < Rules::QUEUES {
        return Err(Reply::err(format!("ERR {NOT_FINAL}")));
    }
    Ok(())
}

fn read<'a>(view: &'a Overlay<'_>, key: &Bytes) -> Result<Option<&'a Stream>, Reply> {
    Ok(view.collection(key, Kind::Stream)?.and_then(stream::of))
}

fn has_group(view: &Overlay<'_>, key: &Bytes, group: &[u8]) -> Result<bool, Reply> {
    Ok(read(view, key)?.is_some_and(|stream| stream.group(group).is_some()))
}

/// Changes the stream at a key. `edit` also returns whether it has changed anything. `None` if there is no stream.
fn edit<R>(
    view: View<'_, '_>,
    key: &Bytes,
    edit: impl FnOnce(&mut Stream) -> (R, bool),
) -> Result<Option<R>, Reply> {
    view.edit(key, Kind::Stream, |value| edit(stream::of_mut(value)))
}

/// Changes a consumer group. `None` if the stream or the group doesn't exist.
fn edit_group<R>(
    view: View<'_, '_>,
    key: &Bytes,
    group: &[u8],
    change: impl FnOnce(&Stream, &mut Group) -> R,
) -> Result<Option<R>, Reply> {
    if !has_group(view, key, group)? {
        return Ok(None);
    }
    let changed = edit(view, key, |stream| (stream.edit_group(group, change), true))?;
    Ok(changed.flatten())
}

/// A number of deliveries or milliseconds. One that can't be replied becomes the largest that can.
fn times(number: u64) -> Reply {
    Reply::Int(i64::try_from(number).unwrap_or(i64::MAX))
}

fn id_reply(id: Id) -> Reply {
    let (mut ms, mut seq) = (itoa::Buffer::new(), itoa::Buffer::new());
    Reply::bulk([ms.format(id.ms), "-", seq.format(id.seq)].concat())
}

/// An entry as all commands reply it: its id, and an array of its fields and values.
fn entry(id: Id, fields: Fields<'_>) -> Reply {
    let fields = fields
        .items()
        .map(|item| Reply::Bulk(Bytes::copy_from_slice(item)))
        .collect();
    Reply::Array(vec![id_reply(id), Reply::Array(fields)])
}

fn no_group(key: &[u8], group: &[u8]) -> Reply {
    let (key, group) = (shown(split(key).1), shown(group));
    Reply::err(format!("NOGROUP No such key '{key}' or consumer group '{group}'"))
}
