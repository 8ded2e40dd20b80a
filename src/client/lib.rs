//! An asynchronous client for a Quorate cluster: every command, typed; transactions; failover.
//!
//! A [`Client`] needs the address of at least one node. The calls of all tasks share a few connections, and go straight to the node that
//! leads the shard of their key; in a cluster with `reads = "local"`, reads go to its nearest replica. It retries over broken connections and
//! leader changes, and each write carries an id, so a retry never executes it twice. A published message is no write, and may arrive twice
//! after a retry.
//!
//! ```
//! # fn main() -> Result<(), Box<dyn std::error::Error>> {
//! # let cluster = quorate::testing::Cluster::start(3, 4)?;
//! # tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(async {
//! use std::collections::BTreeMap;
//!
//! use quorate::client::Client;
//!
//! let client = Client::connect(&cluster.addrs()).await?;
//! client.set("stock:apples", "10").await?;
//! assert_eq!(client.incr_by("stock:apples", -3).await?, 7);
//! assert_eq!(client.get("stock:apples").await?.as_deref(), Some(&b"7"[..]));
//!
//! client.hset("user:1", [("name", "Ann"), ("city", "Oslo")]).await?;
//! let user: BTreeMap<String, String> = client.hgetall("user:1").await?;
//! assert_eq!(user["name"], "Ann");
//! # Ok::<(), Box<dyn std::error::Error>>(()) })
//! # }
//! ```
//!
//! Arguments are whatever is [`ToArgs`]: text, bytes, numbers, and tuples, slices and maps of them. Replies become whatever is
//! [`FromReply`]. Your own types can be both. With the feature `json`, [`Json`] stores any type that serde knows, and [`Fields`] a struct
//! as a hash.
//!
//! A transaction reads keys, buffers its writes, and commits only if no key that it read has changed since. On a conflict
//! the closure runs again, up to [`Options::conflict_tries`] times:
//!
//! ```
//! # fn main() -> Result<(), Box<dyn std::error::Error>> {
//! # let cluster = quorate::testing::Cluster::start(3, 4)?;
//! # tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(async {
//! # use quorate::client::Client;
//! let client = Client::connect(&cluster.addrs()).await?;
//! client.set("alice", "100").await?;
//! client.set("bob", "0").await?;
//! let left = client
//!     .transaction(|mut tx| async move {
//!         let alice = tx.get_int("alice").await?.unwrap_or(0);
//!         let bob = tx.get_int("bob").await?.unwrap_or(0);
//!         if alice < 30 {
//!             return tx.abort("not enough money");
//!         }
//!         tx.set("alice", (alice - 30).to_string());
//!         tx.set("bob", (bob + 30).to_string());
//!         tx.commit(alice - 30)
//!     })
//!     .await?;
//! assert_eq!(left, 70);
//! assert_eq!(client.mget(&["alice", "bob"]).await?, [Some("70".into()), Some("30".into())]);
//! # Ok::<(), Box<dyn std::error::Error>>(()) })
//! # }
//! ```
//!
//! | for | there is |
//! |---|---|
//! | several reads at one moment | [`Client::snapshot`] |
//! | a transaction that sees its own writes and their replies | [`Client::interactive`] |
//! | a transaction that happens once, even if the program restarts | [`Client::transaction_once`] |
//! | messages of channels, and events of keys | [`Client::subscribe`] |
//! | elements of lists as they come | [`Client::pops`] |
//! | entries of streams, each for one consumer of a group | [`Client::consumer`] |
//! | every committed change, transaction by transaction | [`Client::feed_create`], and `Client::feed` with the feature `json` |
//! | a command without a method | [`Client::call`], [`Client::command`] |
//! | a cached value that one reader loads if it is missing | [`Client::get_or_load`], [`Client::get_or_load_tagged`] |
//! | reads from the program's own memory | [`Client::with_cache`] |
//! | programs without tokio | [`blocking`] |
//!
//! Each call is a `tracing` span of level debug with the command's name; for those without one it is `transaction`, `snapshot` or
//! `command`. Keys and values are never logged.

#![warn(unreachable_pub)]

mod args;
mod atomic;
pub mod blocking;
mod cache;
mod calls;
mod commands;
mod conditions;
mod connection;
mod consumer;
mod credentials;
mod decode;
mod each;
mod error;
mod feed;
mod identity;
mod interactive;
#[cfg(feature = "json")]
mod json;
mod link;
mod load;
mod lock;
mod messages;
mod nodes;
mod numbers;
mod pops;
mod reply;
mod request;
mod secured;
mod snapshot;
mod transaction;
mod value;

use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::time::Duration;

use parking_lot::{Mutex, RwLock};
use tokio::time::Instant;

pub use args::{Args, ToArgs};
use calls::backoff::Turn;
#[doc(hidden)]
pub use commands::COMMANDS;
pub use conditions::Condition;
use connection::{Connection, Reach};
pub use consumer::{Consumer, Delivered, Entry};
pub use credentials::Credentials;
pub use error::Error;
use error::Result;
pub use feed::{FeedInfo, FeedOptions, FeedState};
#[cfg(feature = "json")]
pub use feed::{
    changes::{Cause, Change, FeedItem, FeedParser},
    reader::{Feed, FeedStart},
};
#[doc(hidden)]
pub use identity::Identity;
pub use interactive::Interactive;
#[cfg(feature = "json")]
pub use json::{Fields, Json};
pub use lock::{Lock, LockGuard};
pub use messages::{Heard, Messages};
use nodes::Nodes;
#[doc(hidden)]
pub use nodes::search::first_to_open;
use numbers::{Numbered, Numbers};
pub use pops::{Popped, Pops};
use quorate_base::RequestId;
use quorate_host::Network;
pub use reply::FromReply;
use request::Kind;
pub use request::Request;
pub use secured::Tls;
#[doc(hidden)]
pub use secured::{ParsedAddress, parse as parse_address};
pub use snapshot::Reads;
pub use transaction::{Committed, Transaction};
pub use value::Value;

/// A decoded RESP3 reply, as [`Client::command`] returns it.
pub use redis_protocol::resp3::types::BytesFrame as Frame;

/// Timeout and retry settings of a [`Client`].
#[derive(Debug, Clone)]
pub struct Options {
    /// Time limit for one command, for one read inside a transaction, or for one commit, including all retries; 15 s by default.
    pub timeout: Duration,
    /// How often a transaction or a script runs at most before a conflict becomes an [`Error::Aborted`]; 64 by default.
    pub conflict_tries: u32,
}

impl Default for Options {
    fn default() -> Self {
        Options {
            timeout: Duration::from_secs(15),
            conflict_tries: 64,
        }
    }
}

/// Programs know this crate as a module of `quorate`, and filter their logs by that name.
const LOG_TARGET: &str = "quorate::client";

/// Delay before a retry.
const PAUSE: Duration = Duration::from_millis(50);

/// A client of one cluster. Clones are cheap and share their connections.
///
/// The calls of all tasks share a few connections: up to three to each node that leads a shard. A call that is dropped disturbs no others; if it is
/// a write, it may still happen. [`Client::command`], transactions and commands that wait have connections of their own, from a pool. Use
/// `command` for what takes a node long, too, such as `KEYS` in a large database: on a shared connection, others would wait behind it. For
/// another database, see [`Client::select`].
///
/// It keeps to the cluster that answers first, and uses no address that leads elsewhere. So a cluster that was created anew, or recovered by
/// `quorate recover`, needs a new client.
///
/// Must be used inside a tokio runtime with time and I/O enabled. Each runtime gets connections of its own.
///
/// # Errors
/// Every method returns an [`Error`], whose variant says whether anything was written. [`Error::Retry`] and
/// [`Error::Unavailable`] are retried until [`Options::timeout`]; only a full disk (`MISCONF`) is reported at once. A write returns
/// [`Error::Unknown`] if its outcome is still unknown by then. It may even happen after later writes, until
/// [`Client::transaction_status`] settles it.
#[derive(Clone)]
pub struct Client {
    inner: Arc<Inner>,
}

struct Inner {
    reach: Arc<Reach>,
    addresses: Vec<String>,
    /// Links that all tasks of a runtime share, for each runtime.
    nodes: RwLock<Vec<Arc<Nodes>>>,
    /// Index (modulo their number) among [`Nodes::addresses`] of the one that the pool connects to first.
    current: AtomicUsize,
    idle: Mutex<Vec<Connection>>,
    numbers: Mutex<Numbers>,
    /// Held by transactions that conflicts have stopped several times.
    turn: Turn,
    flights: load::Flights,
    options: Options,
}

impl Client {
    /// Connects to the first address that answers. Later calls may use any of the addresses, and any other node of the cluster:
    /// `host:port`, `redis://user:password@host:port`, or with `rediss://` for TLS with certificates that the system trusts. For others,
    /// see [`Client::connect_tls`].
    ///
    /// # Errors
    /// [`Error::Unavailable`] if none of them answers within 15 s, [`Error::Invalid`] if `addresses` is empty.
    pub async fn connect<A: ToString>(addresses: &[A]) -> Result<Client> {
        Client::connect_with(addresses, Options::default()).await
    }

    /// As [`Client::connect_with`], over another transport than TCP, such as a simulated network.
    ///
    /// # Errors
    /// As [`Client::connect_with`].
    pub async fn connect_over<A: ToString>(
        network: Arc<dyn Network>,
        addresses: &[A],
        options: Options,
    ) -> Result<Client> {
        Client::connect_within(None, network, addresses, None, options).await
    }

    /// Connects to the cluster that a tool's other connections lead to. Without an `identity`, the addresses decide.
    #[doc(hidden)]
    pub async fn connect_within<A: ToString>(
        identity: Option<Arc<Identity>>,
        network: Arc<dyn Network>,
        addresses: &[A],
        credentials: Option<Credentials>,
        options: Options,
    ) -> Result<Client> {
        let addresses: Vec<String> = addresses.iter().map(ToString::to_string).collect();
        let identity =
            identity.unwrap_or_else(|| Arc::new(Identity::replaceable(&addresses, options.timeout)));
        Client::begin(Reach::new(network, credentials, identity), addresses, options).await
    }

    /// A client of another database. The one that clients begin with is 0.
    ///
    /// # Errors
    /// As [`Client::connect_with`]; also if there is no such database.
    pub async fn select(&self, database: u16) -> Result<Client> {
        let reach = self.inner.reach.again(database, self.inner.reach.cache_bytes());
        Client::begin(reach, self.inner.addresses.clone(), self.inner.options.clone()).await
    }

    /// A client that keeps copies of what it reads, in up to `bytes` of memory, and answers from them until a node tells that the key was
    /// written.
    ///
    /// ```
    /// # fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let cluster = quorate::testing::Cluster::start(1, 1)?;
    /// # tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(async {
    /// # use quorate::client::Client;
    /// let client = Client::connect(&cluster.addrs()).await?.with_cache(64 << 20);
    /// client.set("price", "3").await?;
    /// assert_eq!(client.get("price").await?.as_deref(), Some(&b"3"[..]));
    /// assert_eq!(client.get("price").await?.as_deref(), Some(&b"3"[..]), "from memory");
    /// # Ok::<(), Box<dyn std::error::Error>>(()) })
    /// # }
    /// ```
    ///
    /// After a write of another client, a copy can be outdated for some 20 ms; if a connection is dead and nobody has noticed, for up to 5
    /// s. After a write of this client or its clones it never is, unless that was sent by [`Client::command`] without `write`. Reads of
    /// several keys, transactions and snapshots always ask the nodes.
    #[must_use]
    pub fn with_cache(&self, bytes: usize) -> Client {
        let reach = self.inner.reach.again(self.inner.reach.database, bytes);
        Client::new(reach, self.inner.addresses.clone(), self.inner.options.clone())
    }

    /// A client that may write to a standby, for `quorate import` and `quorate restore`.
    #[doc(hidden)]
    #[must_use]
    pub fn for_import(&self) -> Client {
        let mut reach = self.inner.reach.again(self.inner.reach.database, 0);
        reach.is_importer = true;
        Client::new(reach, self.inner.addresses.clone(), self.inner.options.clone())
    }

    fn new(reach: Reach, addresses: Vec<String>, options: Options) -> Client {
        let inner = Inner {
            reach: Arc::new(reach),
            addresses,
            nodes: RwLock::new(Vec::new()),
            current: AtomicUsize::new(0),
            idle: Mutex::new(Vec::new()),
            numbers: Mutex::new(Numbers::default()),
            turn: Turn::default(),
            flights: load::Flights::default(),
            options,
        };
        Client {
            inner: Arc::new(inner),
        }
    }

    async fn begin(reach: Reach, addresses: Vec<String>, options: Options) -> Result<Client> {
        if addresses.is_empty() {
            return Err(Error::Invalid("a client needs at least one address".into()));
        }
        let client = Client::new(reach, addresses, options);
        let connection = client.open(Instant::now() + client.inner.options.timeout).await?;
        client.give_back(connection);
        Ok(client)
    }

    fn number(&self) -> Numbered<'_> {
        Numbered::new(&self.inner.numbers)
    }

    /// Runs any command that the server supports, such as `["HSET", "user:1", "name", "Ann"]`, on a connection of its own.
    ///
    /// Set `write` if the command can change data: it then gets an id, and a retry can't execute it twice. Blocking commands such as
    /// `BLPOP` don't wait with `write`; they return at once, as in `MULTI`. Commands that change the state of a connection (`MULTI`,
    /// `WATCH`, `SUBSCRIBE`, `SELECT`) don't work reliably, since later calls may use another one.
    ///
    /// # Errors
    /// Error replies without a variant of their own, such as `WRONGTYPE`, are [`Error::Invalid`].
    pub async fn command<A: AsRef<[u8]>>(&self, args: &[A], write: bool) -> Result<Frame> {
        let kind = if write { Kind::Write } else { Kind::Read };
        let request = Request::of_words(args, kind);
        self.send(&[&request], write).await.map(Frame::from)
    }

    /// The outcome of a write or transaction that returned [`Error::Unknown`]: `committed`, `aborted` or `unknown-yet`. The first two
    /// are final. An id that no shard or coordinator knows is aborted by asking for it. Ask within a minute: later on, the cluster may have
    /// forgotten the outcome, which then stays `unknown-yet`.
    ///
    /// # Errors
    /// [`Error::Unavailable`] if a group that may know the outcome can't be reached.
    pub async fn transaction_status(&self, id: RequestId) -> Result<String> {
        let request = Request::read("TXN").arg(("STATUS", id.to_string()));
        let status = String::from_reply(self.send(&[&request], false).await?)?;
        if status != "unknown-yet" || !self.inner.numbers.lock().is_recent(id) {
            return Ok(status);
        }
        // An old cluster may not be sure that it hasn't forgotten the id, unless it hears that the id is too young for that.
        String::from_reply(self.send(&[&request.arg("RECENT")], false).await?)
    }

    /// The status of the node that answers, as JSON: its version, peers, Raft groups and the ring.
    pub async fn status(&self) -> Result<String> {
        let request = Request::read("QUORATE").arg("STATUS");
        String::from_reply(self.send(&[&request], false).await?)
    }
}
