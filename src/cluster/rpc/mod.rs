//! Requests between nodes: their types, the router that finds a group's leader, and the answers of this node.
//! Imports nothing else of `cluster` but `settings` and `health`.

pub(crate) mod absences;
pub(crate) mod activity;
pub(crate) mod agreed;
pub(crate) mod bundles;
pub mod caller;
pub(crate) mod disks;
pub(crate) mod errors;
pub(crate) mod failpoints;
mod halted_groups;
pub(crate) mod incoming;
pub(crate) mod known_map;
pub(crate) mod known_users;
mod lazy_timeout;
pub(crate) mod leader_calls;
pub(crate) mod messages;
mod nearest;
mod newer_map;
pub(crate) mod numbering;
pub(crate) mod payloads;
mod reach;
pub(crate) mod readers;
pub(crate) mod remote;
pub(crate) mod router;
pub(crate) mod search;
pub(crate) mod seats;
pub mod sent;
mod stalls;
pub(crate) mod steps;
pub mod traces;
pub(crate) mod visits;
pub(crate) mod work_time;
pub(crate) mod writers;
