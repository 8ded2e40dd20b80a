//! The cluster map, which coordinator 0's group stores (`machine/map/`), on a running node.

mod planned;
pub(crate) mod shards;
pub(crate) mod topology;
pub(crate) mod view;
