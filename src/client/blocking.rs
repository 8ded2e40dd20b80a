//! The client for programs without an asynchronous runtime. Its calls return when they are done.
//!
//! ```
//! # fn main() -> Result<(), Box<dyn std::error::Error>> {
//! # let cluster = quorate::testing::Cluster::start(1, 4)?;
//! use quorate::client::blocking::Client;
//!
//! let client = Client::connect(&cluster.addrs())?;
//! client.set("stock", 10)?;
//! let left = client.transaction(|mut tx| {
//!     let stock: i64 = tx.get("stock")?.unwrap_or(0);
//!     tx.decr("stock");
//!     tx.commit(stock - 1)
//! })?;
//! assert_eq!(left, 9);
//! assert_eq!(client.get::<i64>("stock")?, 9);
//!
//! // What has no method here, by the asynchronous client.
//! let guard = client.block_on(client.as_async().lock("orders").acquire())?;
//! drop(guard);
//! # Ok(()) }
//! ```

use std::future::ready;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Wake, Waker};
use std::thread::{self, Thread};
use std::time::Duration;

use tokio::runtime::{Builder, Handle};
use tokio::sync::oneshot;

pub use super::Committed;
use super::{Credentials, FromReply, Options, Reads, Request, Tls, ToArgs};
use crate::error::{Error, Result};
use quorate_base::RequestId;

/// A thread that reads and writes the connections. It ends when this is dropped.
struct Background {
    handle: Handle,
    _stop: oneshot::Sender<()>,
}

/// Wakes the thread that waits for a call.
struct Caller {
    thread: Thread,
    /// Calls can be made inside others, which would take each other's wake-ups without this.
    is_woken: AtomicBool,
}

impl Wake for Caller {
    fn wake(self: Arc<Self>) {
        self.is_woken.store(true, Ordering::Release);
        self.thread.unpark();
    }
}

impl Background {
    fn start() -> Result<Background> {
        let failed =
            |e: std::io::Error| Error::Unavailable(format!("the client can't start its thread: {e}"));
        let runtime = Builder::new_current_thread()
            .enable_all()
            .build()
            .map_err(failed)?;
        let handle = runtime.handle().clone();
        let (stop, stopped) = oneshot::channel::<()>();
        let run = move || {
            // Fails when the other end is dropped, which is the signal.
            let _ = runtime.block_on(stopped);
        };
        let thread = thread::Builder::new().name("quorate-client".into());
        thread.spawn(run).map_err(failed)?;
        Ok(Background { handle, _stop: stop })
    }

    /// Runs a future in this thread. Its connections and timers belong to the background thread.
    fn wait<T>(&self, future: impl Future<Output = T>) -> T {
        let _inside = self.handle.enter();
        let caller = Arc::new(Caller {
            thread: thread::current(),
            is_woken: AtomicBool::new(false),
        });
        let waker = Waker::from(Arc::clone(&caller));
        let mut future = pin!(future);
        loop {
            if let Poll::Ready(done) = future.as_mut().poll(&mut Context::from_waker(&waker)) {
                return done;
            }
            while !caller.is_woken.swap(false, Ordering::Acquire) {
                thread::park();
            }
        }
    }
}

/// As [`client::Client`](super::Client). Threads can share it; clones are cheap.
#[derive(Clone)]
pub struct Client {
    client: super::Client,
    background: Arc<Background>,
}

impl Client {
    /// Connects to the first address that answers. See [`client::Client::connect`](super::Client::connect).
    ///
    /// # Errors
    /// [`Error::Unavailable`] if none of them answers within 15 s, [`Error::Invalid`] if `addresses` is empty.
    pub fn connect<A: ToString>(addresses: &[A]) -> Result<Client> {
        Client::begin(super::Client::connect(addresses))
    }

    /// As [`Client::connect`], with other [`Options`] than the default ones.
    ///
    /// # Errors
    /// As [`Client::connect`], with [`Options::timeout`] as the time limit.
    pub fn connect_with<A: ToString>(addresses: &[A], options: Options) -> Result<Client> {
        Client::begin(super::Client::connect_with(addresses, options))
    }

    /// As [`Client::connect_with`], as a user of the cluster.
    ///
    /// # Errors
    /// As [`Client::connect_with`]; [`Error::Invalid`] also if the user or the password is wrong.
    pub fn connect_as<A: ToString>(
        addresses: &[A],
        credentials: Credentials,
        options: Options,
    ) -> Result<Client> {
        Client::begin(super::Client::connect_as(addresses, credentials, options))
    }

    /// As [`Client::connect_with`], by TLS, with certificates from files.
    ///
    /// # Errors
    /// As [`Client::connect_with`]; also [`Error::Invalid`] if a file can't be used.
    pub fn connect_tls<A: ToString>(addresses: &[A], options: Options, tls: &Tls) -> Result<Client> {
        Client::begin(super::Client::connect_tls(addresses, options, tls))
    }

    fn begin(connecting: impl Future<Output = Result<super::Client>>) -> Result<Client> {
        let background = Background::start()?;
        let client = background.wait(connecting)?;
        Ok(Client {
            client,
            background: Arc::new(background),
        })
    }

    /// A client of another database. The one that clients begin with is 0.
    ///
    /// # Errors
    /// As [`Client::connect_with`]; also if there is no such database.
    pub fn select(&self, database: u16) -> Result<Client> {
        Ok(Client {
            client: self.background.wait(self.client.select(database))?,
            background: Arc::clone(&self.background),
        })
    }

    /// A client that keeps copies of what it reads. See [`client::Client::with_cache`](super::Client::with_cache).
    #[must_use]
    pub fn with_cache(&self, bytes: usize) -> Client {
        Client {
            client: self.client.with_cache(bytes),
            background: Arc::clone(&self.background),
        }
    }

    /// Sends a request that has no method of its own. See [`client::Client::call`](super::Client::call).
    ///
    /// # Errors
    /// As all methods of [`client::Client`](super::Client); [`Error::Invalid`] also if the reply is of another type.
    pub fn call<R: FromReply>(&self, request: Request) -> Result<R> {
        self.background.wait(self.client.call(request))
    }

    /// Reads any keys as they are at one moment. See [`client::Client::snapshot`](super::Client::snapshot).
    ///
    /// # Errors
    /// As there.
    pub fn snapshot<R: FromReply>(&self, reads: Reads) -> Result<R> {
        self.background.wait(self.client.snapshot(reads))
    }

    /// Runs `body` as a strictly serializable transaction. See [`client::Client::transaction`](super::Client::transaction).
    ///
    /// # Errors
    /// As there.
    pub fn transaction<T>(&self, mut body: impl FnMut(Transaction) -> Result<Committed<T>>) -> Result<T> {
        let transaction = self.client.transaction(|inner| ready(self.run(inner, &mut body)));
        self.background.wait(transaction)
    }

    /// As [`Client::transaction`], but happens once for each `marker`. See
    /// [`client::Client::transaction_once`](super::Client::transaction_once).
    ///
    /// # Errors
    /// As there.
    pub fn transaction_once<T>(
        &self,
        marker: impl AsRef<[u8]>,
        keep: Duration,
        mut body: impl FnMut(Transaction) -> Result<Committed<T>>,
    ) -> Result<Option<T>> {
        let run = |inner| ready(self.run(inner, &mut body));
        self.background
            .wait(self.client.transaction_once(marker, keep, run))
    }

    /// Runs `body` between `BEGIN` and `COMMIT`. See [`client::Client::interactive`](super::Client::interactive).
    ///
    /// # Errors
    /// As there.
    pub fn interactive<T>(&self, mut body: impl FnMut(&Interactive) -> Result<T>) -> Result<T> {
        let run = |inner| {
            let background = Arc::clone(&self.background);
            ready(body(&Interactive { inner, background }))
        };
        self.background.wait(self.client.interactive(run))
    }

    fn run<T>(
        &self,
        inner: super::Transaction,
        body: &mut impl FnMut(Transaction) -> Result<Committed<T>>,
    ) -> Result<Committed<T>> {
        body(Transaction {
            inner,
            background: Arc::clone(&self.background),
        })
    }

    /// The client behind this one, for what has no method here: locks, messages, and elements and entries as they come.
    #[must_use]
    pub fn as_async(&self) -> &super::Client {
        &self.client
    }

    /// Runs a call of [`Client::as_async`] until it is done.
    pub fn block_on<T>(&self, call: impl Future<Output = T>) -> T {
        self.background.wait(call)
    }

    /// The outcome of a write that returned [`Error::Unknown`]. See
    /// [`client::Client::transaction_status`](super::Client::transaction_status).
    ///
    /// # Errors
    /// As there.
    pub fn transaction_status(&self, id: RequestId) -> Result<String> {
        self.background.wait(self.client.transaction_status(id))
    }
}

/// Sends the commands of one run of a [`Client::interactive`]. See [`client::Interactive`](super::Interactive).
pub struct Interactive {
    inner: super::Interactive,
    background: Arc<Background>,
}

impl Interactive {
    /// Sends a request that works on keys, runs a script or publishes.
    ///
    /// # Errors
    /// As [`client::Interactive::call`](super::Interactive::call).
    pub fn call<R: FromReply>(&self, request: Request) -> Result<R> {
        self.background.wait(self.inner.call(request))
    }
}

/// Reads keys and buffers writes during one run of a [`Client::transaction`]. See [`client::Transaction`](super::Transaction).
pub struct Transaction {
    inner: super::Transaction,
    background: Arc<Background>,
}

impl Transaction {
    /// Sends a request that reads keys.
    ///
    /// # Errors
    /// As [`client::Transaction::read`](super::Transaction::read).
    pub fn read<R: FromReply>(&mut self, request: Request) -> Result<R> {
        self.background.wait(self.inner.read(request))
    }

    /// Queues a request for the commit. Its reply is dropped.
    pub fn write(&mut self, request: Request) {
        self.inner.write(request);
    }

    /// The value of a key, or `None` if the key doesn't exist. Sees this transaction's own [`set`](Transaction::set) and
    /// [`del`](Transaction::del).
    ///
    /// # Errors
    /// As [`Transaction::read`]; [`Error::Invalid`] if the value is of another type.
    pub fn get<R: FromReply>(&mut self, key: impl AsRef<[u8]>) -> Result<Option<R>> {
        self.background.wait(self.inner.get_as(key))
    }

    /// Sets a key to a string when the transaction commits.
    pub fn set(&mut self, key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) {
        self.inner.set(key, value);
    }

    /// Deletes a key when the transaction commits.
    pub fn del(&mut self, key: impl AsRef<[u8]>) {
        self.inner.del(key);
    }

    /// The number of keys that exist.
    ///
    /// # Errors
    /// As [`Transaction::read`].
    pub fn exists(&mut self, keys: impl ToArgs) -> Result<i64> {
        self.background.wait(self.inner.exists(keys))
    }

    /// Makes a key expire `after` this time, counted from the commit.
    pub fn expire(&mut self, key: impl ToArgs, after: Duration) {
        self.inner.expire(key, after);
    }

    /// Makes the transaction all-or-nothing. See [`client::Transaction::strict`](super::Transaction::strict).
    pub fn strict(&mut self) {
        self.inner.strict();
    }

    /// Commits only if the condition holds. See [`client::Transaction::require`](super::Transaction::require).
    pub fn require(&mut self, condition: super::Condition) {
        self.inner.require(condition);
    }

    /// Ends the closure: [`Client::transaction`] commits the buffered writes and then returns `value`.
    ///
    /// # Errors
    /// Never fails; it returns a `Result` because the closure must.
    pub fn commit<T>(self, value: T) -> Result<Committed<T>> {
        self.inner.commit(value)
    }

    /// Ends the closure without writing anything: [`Client::transaction`] returns [`Error::Aborted`] with `why`.
    ///
    /// # Errors
    /// Always [`Error::Aborted`].
    pub fn abort<T>(self, why: impl Into<String>) -> Result<Committed<T>> {
        self.inner.abort(why)
    }
}
