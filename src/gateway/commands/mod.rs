//! The gateway's own commands that need no session. They are functions of the node, the state that sessions share, and their arguments. May
//! import `catalogue`, `observe`, `connections`, `shared` and `burst`.

pub(crate) mod acl;
pub(crate) mod activity;
pub(crate) mod backup;
pub(crate) mod cluster;
pub(crate) mod config;
pub(crate) mod export;
pub(crate) mod feeds;
pub(crate) mod functions;
pub(crate) mod halted;
pub(crate) mod hot_keys;
pub(crate) mod info;
pub(crate) mod memory;
pub(crate) mod nodes;
pub(crate) mod object;
pub(crate) mod pubsub;
pub(crate) mod scripts;
pub(crate) mod sentinel;
pub(crate) mod server;
pub(crate) mod shards;
pub(crate) mod slow;
pub(crate) mod status;
pub(crate) mod txn;
pub(crate) mod unsupported;
pub(crate) mod upgrade;
