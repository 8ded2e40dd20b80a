//! `QUORATE HOTKEYS`: the keys that this node's clients use most or conflict on, as the console shows them.

use crate::observe::hot_keys::{HotKey, HotKeys};
use crate::observe::replies::{array, int, record};
use quorate_base::Reply;
use quorate_cluster::{Node, status};

/// A map for each key, the hottest first.
pub(crate) fn hot_keys(keys: &HotKeys, node: &Node) -> Reply {
    let row = |hot: HotKey| {
        record([
            ("key", Reply::bulk(hot.key)),
            ("share", int(hot.share)),
            ("writes", int(hot.writes)),
            ("conflicts", int(hot.conflicts)),
        ])
    };
    array(keys.hottest(status::conflicts(node).keys()), row)
}
