//! The CAS numbers of memcached ("cas unique"), which identify a key's value. Two different values of a key never have
//! the same number, if a client has received it.
//!
//! ```text
//!  log index of the last change (43 bits) · counter within that log entry (20 bits; 0: not returned to a client there)
//! ```
//!
//! Between two log entries the index alone would be enough. But an entry has commands of many clients, so a key may
//! change again after a client has received its number. A command that replies the number within the entry therefore
//! stores it with the value, with a counter that makes it unique.

use bytes::Bytes;

use super::super::View;
use super::Item;
use crate::overlay::Overlay;
use quorate_base::Reply;

const STAMP_BITS: u32 = 20;
const STAMP_MAX: u32 = (1 << STAMP_BITS) - 1;

/// The number of the value that the key currently holds.
pub(crate) fn current(view: &Overlay<'_>, key: &[u8], item: &Item) -> u64 {
    let version = view.version(key);
    if item.issued_cas >> STAMP_BITS == version {
        item.issued_cas
    } else {
        version << STAMP_BITS
    }
}

/// Writes the item, and returns its new number, which a client receives.
///
/// # Errors
/// Too many numbers were returned within this log entry. Nothing is written.
pub(crate) fn store_and_issue_cas(view: View<'_, '_>, key: &Bytes, mut item: Item) -> Result<u64, Reply> {
    item.issued_cas = 0;
    if let (Some(entry), Some(stamp)) = (view.entry(), view.stamp()) {
        if stamp > STAMP_MAX {
            return Err(Reply::err(
                "TRYAGAIN too many unique numbers are asked for at once",
            ));
        }
        item.issued_cas = entry << STAMP_BITS | u64::from(stamp);
    }
    let issued_cas = item.issued_cas;
    item.put_with_issued_cas(view, key);
    Ok(issued_cas)
}

/// Writes the item. Returns its new number if the client `asks` for it, and otherwise 0.
pub(crate) fn store(view: View<'_, '_>, key: &Bytes, item: Item, asks: bool) -> Result<u64, Reply> {
    if asks {
        return store_and_issue_cas(view, key, item);
    }
    item.put(view, key);
    Ok(0)
}

/// The number of an item that the command doesn't change. If the current log entry has changed the item, the number is
/// stored with it.
///
/// # Errors
/// Those of [`store_and_issue_cas`].
pub(crate) fn tell(view: View<'_, '_>, key: &Bytes, item: &Item) -> Result<u64, Reply> {
    let known = current(view, key, item);
    let here = view.entry().is_some_and(|entry| entry == view.version(key));
    if here && known & u64::from(STAMP_MAX) == 0 {
        return store_and_issue_cas(view, key, item.clone());
    }
    Ok(known)
}

pub(crate) fn reply(cas: u64) -> Reply {
    Reply::Int(i64::try_from(cas).unwrap_or(i64::MAX))
}
