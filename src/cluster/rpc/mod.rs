//! Requests between nodes: their types, the router that finds a group's leader, and the answers of this node.
//! Imports nothing else of `cluster` but the settings.

pub mod disks;
pub mod errors;
pub mod failpoints;
pub mod home;
pub mod incoming;
pub mod known_map;
pub mod known_users;
pub mod messages;
mod nearest;
mod newer_map;
pub mod payloads;
pub mod router;
pub mod sent;
pub mod steps;
pub mod traces;
pub mod work_time;
pub mod writers;
