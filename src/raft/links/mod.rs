//! Connections between nodes. Each pair of nodes has a link for Raft, forwarded requests and transactions.
//!
//! ```text
//!  network: openraft's calls ─┬─▶ link: matches calls and answers ─▶ framing: frames on a TCP connection
//!  `cluster/`: its messages ──┘
//! ```
//!
//! `wire` defines the messages, and the versions that this program speaks. `dial` and `greeting` make the connections to the nodes in `peers`.
//! `detours` and `relay` lead a link through a third node if its direct path is cut or slow. `volumes` refuses outdated data directories,
//! `affiliation` the empty nodes of other clusters, and `process_ids` a second process of a node.
//! `newcomers` serves nodes that want to join the cluster. `incoming` receives snapshots. `commit_index` delays commit indexes, so that they
//! travel with log entries.

mod affiliation;
pub(crate) mod commit_index;
mod detours;
mod dial;
pub(crate) mod framing;
mod greeting;
pub(crate) mod incoming;
pub(crate) mod link;
pub(crate) mod network;
pub(crate) mod newcomers;
mod peers;
mod process_ids;
mod relay;
mod volumes;
mod whereabouts;
pub(crate) mod wire;

pub use affiliation::{Affiliation, address_hash};
pub use detours::Detour;
pub use dial::Missing;
pub use volumes::{FormerClusters, Refills};
