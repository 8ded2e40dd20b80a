//! The gateway's own commands that need no session. They are functions of the node, the state that sessions share, and their arguments. May
//! import `catalogue`, `observe`, `connections`, `shared` and `burst`.

pub mod acl;
pub mod backup;
pub mod cluster;
pub mod config;
pub mod export;
pub mod functions;
pub mod hot_keys;
pub mod info;
pub mod memory;
pub mod nodes;
pub mod object;
pub mod pubsub;
pub mod scripts;
pub mod sentinel;
pub mod server;
pub mod shards;
pub mod slow;
pub mod status;
pub mod txn;
pub mod unsupported;
pub mod upgrade;
