//! Transactions of the client library. Each key is watched before it is read, writes are buffered, and one `EXEC` with a request id
//! commits them.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use tokio::time::{Instant, sleep, timeout, timeout_at};
use tracing::Instrument;

use super::calls::backoff::Backoff;
use super::calls::may_retry;
use super::conditions::{Condition, exec_if};
use super::connection::Connection;
use super::numbers::Numbered;
use super::reply::error_of;
use super::request::Kind;
use super::{Client, FromReply, PAUSE, Request, Value};
use crate::error::{Error, Result};

/// Reads keys and buffers writes during one run of a [`Client::transaction`].
///
/// It has the methods of [`Client`] for all commands that work on keys. Those that read are asynchronous; if another client changes what
/// they have read before the commit, the transaction runs again. Those that write only note what to do.
pub struct Transaction {
    client: Client,
    connection: Connection,
    watched: BTreeSet<Bytes>,
    /// Buffered values of strings, so that `get` sees them. `None`: the key is deleted.
    written: BTreeMap<Bytes, Option<Bytes>>,
    /// Keys that other buffered writes change.
    changed: BTreeSet<Bytes>,
    queue: Vec<Request>,
    conditions: Vec<Condition>,
    strict: bool,
}

/// What the closure of [`Client::transaction`] returns: the buffered writes and the result. Made by [`Transaction::commit`].
pub struct Committed<T> {
    transaction: Transaction,
    value: T,
}

impl Transaction {
    fn new(client: Client, connection: Connection) -> Transaction {
        Transaction {
            client,
            connection,
            watched: BTreeSet::new(),
            written: BTreeMap::new(),
            changed: BTreeSet::new(),
            queue: Vec::new(),
            conditions: Vec::new(),
            strict: false,
        }
    }

    async fn ask(&mut self, requests: &[&Request]) -> Result<Value> {
        let time = self.client.inner.options.timeout;
        // Only reads go through here, so nothing has been written if one fails.
        let reply = match timeout(time, self.connection.ask(requests)).await {
            Ok(reply) => reply.map_err(|e| Error::Unavailable(format!("the connection broke: {e}"))),
            Err(_) => Err(Error::Retry("timed out".into())),
        };
        if reply.as_ref().map_or(true, Value::is_cut_off) {
            self.client.fail_over(&self.connection);
        }
        Value::from_reply(reply?)
    }

    /// Sends a request that reads keys, and turns the reply into the type that the caller wants. As with `WATCH`, the commit doesn't
    /// notice changes of a stream's consumer groups.
    ///
    /// # Errors
    /// [`Error::Unavailable`] if the connection broke; [`Error::Retry`] after [`Options::timeout`](super::Options::timeout);
    /// [`Error::Invalid`] if the request writes, names no key, or reads one that a buffered write changes: read it before that.
    pub async fn read<R: FromReply>(&mut self, request: Request) -> Result<R> {
        let name = request.name();
        if request.kind() != Kind::Read || request.keys().next().is_none() {
            let why = format!("{name} doesn't read named keys, so it can't be a read of a transaction");
            return Err(Error::Invalid(why));
        }
        let mut watch = Request::read("WATCH");
        for key in request.keys() {
            if self.changed.contains(key) || self.written.contains_key(key) {
                let key = String::from_utf8_lossy(key);
                let why =
                    format!("{name} reads {key}, which this transaction has changed: read it before that");
                return Err(Error::Invalid(why));
            }
            if self.watched.insert(Bytes::copy_from_slice(key)) {
                watch = watch.key(key);
            }
        }
        let is_new = watch.keys().next().is_some();
        let reply = if is_new {
            self.ask(&[&watch, &request]).await
        } else {
            self.ask(&[&request]).await
        };
        R::from_reply(reply?)
    }

    /// Queues a request for the commit. Its reply is dropped.
    pub fn write(&mut self, request: Request) {
        for key in request.keys() {
            self.written.remove(key);
            self.changed.insert(Bytes::copy_from_slice(key));
        }
        self.queue.push(request);
    }

    /// The string that a key holds, or `None` if the key doesn't exist. Sees this transaction's own [`set`](Transaction::set) and
    /// [`del`](Transaction::del). If another client changes the key before the commit, the transaction runs again.
    ///
    /// # Errors
    /// As [`Transaction::read`]; [`Error::Invalid`] if the key holds no string.
    pub async fn get(&mut self, key: impl AsRef<[u8]>) -> Result<Option<Bytes>> {
        if let Some(written) = self.written.get(key.as_ref()) {
            return Ok(written.clone());
        }
        self.read(Request::read("GET").key(key.as_ref())).await
    }

    /// As [`Transaction::get`], parsed as an integer.
    ///
    /// # Errors
    /// As [`Transaction::get`]; [`Error::Invalid`] if the value is no `i64`.
    pub async fn get_int(&mut self, key: impl AsRef<[u8]>) -> Result<Option<i64>> {
        self.get_as(key).await
    }

    /// As [`Transaction::get`], in the type that the caller wants.
    ///
    /// # Errors
    /// As [`Transaction::get`]; [`Error::Invalid`] if the value is of another type.
    pub async fn get_as<R: FromReply>(&mut self, key: impl AsRef<[u8]>) -> Result<Option<R>> {
        let value = self.get(key).await?;
        value.map(|value| R::from_reply(Value::Text(value))).transpose()
    }

    /// Sets a key to a string when the transaction commits.
    pub fn set(&mut self, key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) {
        let (key, value) = (key.as_ref(), value.as_ref());
        self.queue.push(Request::write("SET").key(key).arg(value));
        self.note(key, Some(Bytes::copy_from_slice(value)));
    }

    /// Sets a key that expires `after` this time, counted from the commit.
    pub fn set_for(&mut self, key: impl AsRef<[u8]>, value: impl AsRef<[u8]>, after: Duration) {
        let (key, value) = (key.as_ref(), value.as_ref());
        let set = Request::write("SET").key(key).arg(value);
        self.queue.push(set.arg(("PX", after.as_millis().max(1))));
        self.note(key, Some(Bytes::copy_from_slice(value)));
    }

    /// Deletes a key when the transaction commits.
    pub fn del(&mut self, key: impl AsRef<[u8]>) {
        self.queue.push(Request::write("DEL").key(key.as_ref()));
        self.note(key.as_ref(), None);
    }

    fn note(&mut self, key: &[u8], value: Option<Bytes>) {
        self.changed.remove(key);
        self.written.insert(Bytes::copy_from_slice(key), value);
    }

    /// Queues any command for the commit, such as `["INCR", "key"]`. Its reply is dropped, and this transaction's reads don't see what
    /// it writes.
    pub fn command<A: AsRef<[u8]>>(&mut self, args: impl IntoIterator<Item = A>) {
        let args: Vec<A> = args.into_iter().collect();
        self.queue.push(Request::of_words(&args, Kind::Write));
    }

    /// Makes the transaction all-or-nothing: if a queued command fails, all are rolled back, and [`Client::transaction`] returns an
    /// [`Error::Aborted`] that names the command and the reason. Without this, the other commands take effect, as in Redis.
    pub fn strict(&mut self) {
        self.strict = true;
    }

    /// Commits only if the condition holds, before any of the transaction's writes. Otherwise [`Client::transaction`] returns an error for
    /// which [`Error::is_unmet_condition`] is true. Unlike a read, this takes no round trip.
    ///
    /// ```
    /// # use quorate::client::{Client, Condition, Error};
    /// # async fn register(client: &Client) -> Result<bool, Error> {
    /// let registered = client.transaction(|mut tx| async move {
    ///     tx.require(Condition::absent("email:ann@example.com"));
    ///     tx.set("email:ann@example.com", "17");
    ///     tx.set("account:17", "ann@example.com");
    ///     tx.commit(true)
    /// });
    /// match registered.await {
    ///     Err(error) if error.is_unmet_condition() => Ok(false),
    ///     other => other,
    /// }
    /// # }
    /// ```
    pub fn require(&mut self, condition: Condition) {
        self.conditions.push(condition);
    }

    /// Ends the closure: [`Client::transaction`] commits the buffered writes and then returns `value`.
    ///
    /// # Errors
    /// Never fails; it returns a `Result` because the closure must.
    pub fn commit<T>(self, value: T) -> Result<Committed<T>> {
        Ok(Committed {
            transaction: self,
            value,
        })
    }

    /// Ends the closure without writing anything: [`Client::transaction`] returns [`Error::Aborted`] with `why`.
    ///
    /// # Errors
    /// Always [`Error::Aborted`].
    pub fn abort<T>(self, why: impl Into<String>) -> Result<Committed<T>> {
        // Closes the connection instead of returning it to the pool, since it still watches keys.
        Err(Error::Aborted(why.into()))
    }
}

/// Covers all runs of a transaction.
pub(super) fn span() -> tracing::Span {
    tracing::debug_span!(target: crate::LOG_TARGET, "quorate", command = "transaction")
}

/// The outcome of a commit.
enum Settled<T> {
    Done(T),
    /// A key that the transaction had read has changed, or a condition doesn't hold. Running it again may succeed.
    Conflict,
    /// The server rejected a command, or one failed in a strict transaction. Nothing was written, and a retry would fail as well.
    Failed(Error),
}

impl<T> Committed<T> {
    /// Sends the buffered commands and `EXEC`. If the reply is lost, asks the cluster for the outcome.
    async fn settle(self) -> Result<Settled<T>> {
        let Committed { transaction, value } = self;
        let Transaction {
            client,
            mut connection,
            queue,
            conditions,
            strict,
            ..
        } = transaction;
        let exec = exec_if(&conditions);
        queue.iter().chain([&exec]).try_for_each(Request::check)?;
        let mut number = client.number();
        // In front of MULTI, which would queue it. The id applies to EXEC.
        let once = number.stamp.once();
        let multi = Request::read("MULTI").arg(strict.then_some("STRICT"));
        let requests: Vec<&Request> = [&once, &multi].into_iter().chain(&queue).chain([&exec]).collect();
        let deadline = Instant::now() + client.inner.options.timeout;
        match timeout_at(deadline, connection.ask(&requests)).await {
            Ok(Ok(reply)) => {
                client.give_back_after(connection, &reply);
                match reply {
                    Value::Nil => return Ok(Settled::Conflict),
                    Value::Error(text) => {
                        if let Some(why) = text.strip_prefix(b"EXECABORT ") {
                            let why = String::from_utf8_lossy(why).into_owned();
                            return Ok(Settled::Failed(Error::Aborted(why)));
                        }
                        let error = error_of(&text);
                        // The cluster may know more in a moment.
                        if !matches!(error, Error::Unknown { .. }) {
                            return Err(error);
                        }
                    }
                    _ => return Ok(Settled::Done(value)),
                }
            }
            Ok(Err(_)) | Err(_) => client.fail_over(&connection),
        }
        let committed = client.settle_unknown(&mut number, deadline).await?;
        Ok(if committed {
            Settled::Done(value)
        } else {
            Settled::Conflict
        })
    }
}

impl Client {
    /// Runs `body` as a strictly serializable transaction over any keys and returns the value that it commits with.
    ///
    /// `body` reads and writes through its [`Transaction`] and ends with `tx.commit(value)` or `tx.abort(why)`. After a conflict it runs
    /// again with a new [`Transaction`], so it must not have other side effects.
    ///
    /// Each run has time limits of its own, so without a quorum the call can take
    /// [`conflict_tries`](super::Options::conflict_tries) times [`timeout`](super::Options::timeout). A call that is dropped may still
    /// commit: use [`Client::transaction_once`] with a time limit of your own.
    ///
    /// # Errors
    /// - [`Error::Aborted`]: `tx.abort` was called, none of [`Options::conflict_tries`](super::Options::conflict_tries) runs could commit,
    ///   a [condition](Transaction::require) doesn't hold, the server rejected a queued command, or one failed in a
    ///   [strict](Transaction::strict) transaction. Nothing was written.
    /// - [`Error::Unknown`]: the transaction may have been committed; ask [`Client::transaction_status`].
    /// - Any other error that `body` returns. Only [`Error::Unavailable`] runs it again.
    pub async fn transaction<T, F, R>(&self, body: F) -> Result<T>
    where
        F: FnMut(Transaction) -> R,
        R: Future<Output = Result<Committed<T>>>,
    {
        let value = self.repeat(None, body).instrument(span()).await?;
        // Without a marker, a transaction never ends without a value.
        value.ok_or_else(|| Error::Aborted("it was done before".into()))
    }

    /// As [`Client::transaction`], but happens once for each `marker`, also if the program ends before it hears of the commit, starts again
    /// and repeats it.
    ///
    /// `marker` is a key that the transaction sets together with its writes, such as `done:order:17`. It expires after `keep`, so that must
    /// be longer than any time after which the program may try again. `None`: the transaction was committed before, by this program or
    /// another.
    ///
    /// ```
    /// # fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let cluster = quorate::testing::Cluster::start(1, 1)?;
    /// # tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(async {
    /// # let client = quorate::client::Client::connect(&cluster.addrs()).await?;
    /// let week = std::time::Duration::from_secs(7 * 86_400);
    /// for expected in [Some("paid"), None] {
    ///     let paid = client
    ///         .transaction_once("done:order:17", week, |mut tx| async move {
    ///             tx.incrby("income", 30);
    ///             tx.commit("paid")
    ///         })
    ///         .await?;
    ///     assert_eq!(paid, expected);
    /// }
    /// assert_eq!(client.get("income").await?.as_deref(), Some(&b"30"[..]));
    /// # Ok::<(), Box<dyn std::error::Error>>(()) })
    /// # }
    /// ```
    ///
    /// # Errors
    /// As [`Client::transaction`]. After [`Error::Unknown`], call it again with the same marker.
    pub async fn transaction_once<T, F, R>(
        &self,
        marker: impl AsRef<[u8]>,
        keep: Duration,
        body: F,
    ) -> Result<Option<T>>
    where
        F: FnMut(Transaction) -> R,
        R: Future<Output = Result<Committed<T>>>,
    {
        self.repeat(Some((marker.as_ref(), keep)), body)
            .instrument(span())
            .await
    }

    async fn repeat<T, F, R>(&self, marker: Option<(&[u8], Duration)>, mut body: F) -> Result<Option<T>>
    where
        F: FnMut(Transaction) -> R,
        R: Future<Output = Result<Committed<T>>>,
    {
        let conflict = || Error::Aborted("its keys kept changing".into());
        let (mut backoff, mut last) = (Backoff::new(&self.inner.turn), conflict());
        let mut earlier_conditions = Vec::new();
        for tries in 0..self.inner.options.conflict_tries.max(1) {
            if tries > 0 {
                backoff
                    .wait(tries, Instant::now() + self.inner.options.timeout)
                    .await;
            }
            let connection = self.open_any(Instant::now() + self.inner.options.timeout).await?;
            let mut transaction = Transaction::new(self.clone(), connection);
            if let Some((key, keep)) = marker {
                match transaction.get(key).await {
                    Ok(None) => transaction.set_for(key, "1", keep),
                    Ok(Some(_)) => return Ok(None),
                    Err(error @ Error::Unavailable(_)) => {
                        last = error;
                        continue;
                    }
                    Err(error) => return Err(error),
                }
            }
            let committed = match body(transaction).await {
                Ok(committed) => committed,
                // A read failed; nothing has been written.
                Err(error @ Error::Unavailable(_)) => {
                    last = error;
                    continue;
                }
                Err(error) => return Err(error),
            };
            let writes = self.note_writes(&committed.transaction.queue);
            let conditions = committed.transaction.conditions.clone();
            // Conditions may stem from reads that are outdated, so they count only when a second run has set them again.
            let is_final = committed.transaction.watched.is_empty() || conditions == earlier_conditions;
            let settled = committed.settle().await;
            drop(writes);
            // A conflict doesn't tell its cause.
            let is_suspect = is_final && !conditions.is_empty() && matches!(settled, Ok(Settled::Conflict));
            if is_suspect && !self.hold(&conditions).await? {
                return Err(Error::unmet_condition());
            }
            earlier_conditions = conditions;
            match settled {
                Ok(Settled::Done(value)) => return Ok(Some(value)),
                Ok(Settled::Conflict) | Err(Error::Aborted(_)) => last = conflict(),
                Err(error) if may_retry(&error) => last = error,
                Ok(Settled::Failed(error)) | Err(error) => return Err(error),
            }
        }
        Err(last)
    }

    /// Asks for the outcome of a commit whose reply was lost, until it is known or the deadline passes. `Ok(true)`: it was committed.
    pub(super) async fn settle_unknown(&self, number: &mut Numbered<'_>, deadline: Instant) -> Result<bool> {
        let id = number.stamp.id;
        loop {
            match self.transaction_status(id).await.as_deref() {
                Ok("committed") => return Ok(true),
                Ok("aborted") => return Ok(false),
                _ if Instant::now() + PAUSE >= deadline => {
                    number.note_unknown();
                    return Err(Error::Unknown {
                        id,
                        why: "the connection broke during the commit".into(),
                    });
                }
                _ => sleep(PAUSE).await,
            }
        }
    }
}
