//! `QUORATE HOTKEYS`: the keys that this node's clients use most, as the console shows them.

use crate::observe::hot_keys::{HotKey, HotKeys};
use quorate_base::Reply;

/// A map for each key, the hottest first.
pub(crate) fn hot_keys(keys: &HotKeys) -> Reply {
    let percent = |percent: u64| Reply::Int(percent.cast_signed());
    let row = |hot: HotKey| {
        Reply::Map(vec![
            (Reply::bulk("key"), Reply::bulk(hot.key)),
            (Reply::bulk("share"), percent(hot.share)),
            (Reply::bulk("writes"), percent(hot.writes)),
        ])
    };
    Reply::Array(keys.hottest().into_iter().map(row).collect())
}
