//! The cluster map, which coordinator 0's group stores (`machine/map/`), on a running node.

pub(crate) mod checked;
pub(crate) mod leaders;
pub(crate) mod plan;
pub(crate) mod shards;
pub(crate) mod topology;
pub(crate) mod view;

pub use self::checked::{Removal, check_removal, set_leaving, set_replicas};
pub use self::leaders::leaders;
pub use self::plan::{known_plan, plan};
pub use self::shards::{give_slots, set_auto_shards, set_shards, shards, stop_slots};
pub use self::topology::{client_address, client_addresses, routes, topology};
pub use self::view::{change_map, known_nodes, nodes, read_map};
