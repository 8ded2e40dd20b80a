//! Quorate: a Raft-replicated, transactional key-value cache that any Redis client can use. From Rust, use [`client`]:
//!
//! ```toml
//! [dependencies]
//! quorate = { git = "URL", default-features = false, features = ["client"] }    # of the repository; or path = "…", with a clone
//! tokio = { version = "1", features = ["macros", "rt-multi-thread"] }
//! ```
//!
//! ```no_run
//! use quorate::client::{Client, Error};
//!
//! #[tokio::main]
//! async fn main() -> Result<(), Error> {
//!     // The addresses of some nodes. `quorate dev` starts these.
//!     let client = Client::connect(&["127.0.0.1:7001", "127.0.0.1:7002"]).await?;
//!     client.set("stock", "10").await?;
//!     client.hset("user:1", [("name", "Ann"), ("city", "Oslo")]).await?;
//!     let name: String = client.hget("user:1", "name").await?;
//!
//!     // Runs again if somebody else changes the stock before the commit.
//!     let left = client
//!         .transaction(|mut tx| async move {
//!             let stock = tx.get_int("stock").await?.unwrap_or(0);
//!             if stock == 0 {
//!                 return tx.abort("sold out");
//!             }
//!             tx.decr("stock");
//!             tx.rpush("orders", "order 17");
//!             tx.commit(stock - 1)
//!         })
//!         .await?;
//!     println!("{name} has ordered, {left} left");
//!     Ok(())
//! }
//! ```
//!
//! | feature | what it adds |
//! |---|---|
//! | `client` | nothing: [`client`] is always there |
//! | `json` | values that serde knows, as JSON or as the fields of a hash; readers of change feeds |
//! | `server` (default) | the server, its program, and `testing`, which runs a cluster inside a program's tests |
//! | `otel` | the server's program exports traces by OpenTelemetry's protocol |
//!
//! `examples/` has a bank, a shop, an order service, workers that share jobs, a rate limiter and a leader election. `src/ARCHITECTURE.md` describes the server.

#![warn(unreachable_pub)]
#![forbid(unsafe_code)]
// A session's future contains all futures down to the Raft core. Proving that it is `Send` exceeds the default limit of 128.
#![recursion_limit = "256"]

#[doc(inline)]
pub use quorate_client as client;
#[cfg(feature = "server")]
pub mod testing;

#[cfg(feature = "server")]
#[doc(inline)]
pub use quorate_config as config;

// The rest is for the program `quorate` and its tests.
#[cfg(feature = "server")]
#[doc(hidden)]
pub mod import;
#[cfg(feature = "server")]
#[doc(hidden)]
pub mod replay;

#[doc(hidden)]
pub use {quorate_base as base, quorate_host as host};
#[cfg(feature = "server")]
#[doc(hidden)]
pub use {
    quorate_base::resp, quorate_cluster as cluster, quorate_gateway as gateway, quorate_machine as machine,
    quorate_raft as raft, quorate_ring as ring, quorate_script as script, quorate_storage as storage,
    quorate_txn as txn,
};
