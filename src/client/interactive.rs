//! Interactive transactions: `BEGIN`, commands that are answered at once, and a `COMMIT` with a request id, on one connection.

use std::sync::Arc;

use tokio::sync::Mutex;
use tokio::time::{Instant, timeout_at};
use tracing::Instrument;

use super::calls::backoff::Backoff;
use super::calls::may_retry;
use super::connection::Connection;
use super::reply::error_of;
use super::transaction::span;
use super::{Client, FromReply, Request, Value};
use crate::error::{Error, Result};

/// Sends the commands of one run of a [`Client::interactive`].
///
/// It has the methods of [`Client`] for all commands that work on keys and don't wait. Each returns its reply, and sees the writes before
/// it. After the run has ended, all of them fail.
#[derive(Clone)]
pub struct Interactive {
    client: Client,
    run: Arc<Mutex<Run>>,
}

#[derive(Default)]
struct Run {
    /// `None` once it has broken, or the run has ended. There is never another, so no command gets outside the transaction.
    connection: Option<Connection>,
    /// Why the run can't commit, if another may.
    setback: Option<Error>,
    /// For the client's cache, if it has one.
    sent: Vec<Request>,
}

impl Run {
    /// The last reply, or the first that is an error. `None` if the connection has broken.
    async fn exchange(&mut self, client: &Client, requests: &[&Request], deadline: Instant) -> Option<Value> {
        // If this future is dropped, so is the connection, whose next reply would be for this request.
        let mut connection = self.connection.take()?;
        let Ok(Ok(reply)) = timeout_at(deadline, connection.ask(requests)).await else {
            client.fail_over(&connection);
            return None;
        };
        if reply.is_cut_off() {
            client.fail_over(&connection);
        } else {
            self.connection = Some(connection);
        }
        if let Value::Error(text) = &reply
            && let error = error_of(text)
            && (matches!(error, Error::Aborted(_)) || may_retry(&error))
        {
            self.setback.get_or_insert(error);
        }
        Some(reply)
    }

    /// For requests before the commit.
    async fn ask(&mut self, client: &Client, request: &Request) -> Result<Value> {
        let deadline = Instant::now() + client.inner.options.timeout;
        match self.exchange(client, &[request], deadline).await {
            Some(reply) => Value::from_reply(reply),
            None => Err(self.note_broken()),
        }
    }

    /// Not in a pipeline with the first command, which a server without `BEGIN` would execute.
    async fn begin(&mut self, client: &Client) -> Result<()> {
        match self.ask(client, &Request::read("BEGIN PINNED")).await {
            // A node of 0.4.0, to which this is a transaction that has failed.
            Err(Error::Invalid(why)) if why.contains("wrong number of arguments") => {
                self.roll_back(client).await;
                self.ask(client, &Request::read("BEGIN")).await.map(drop)
            }
            reply => reply.map(drop),
        }
    }

    fn note_broken(&mut self) -> Error {
        let why = "the transaction has ended: its connection broke, a call was dropped, or its closure has returned";
        self.setback.get_or_insert(Error::Unavailable(why.into())).clone()
    }

    /// Closes the connection if that fails, which has the same effect.
    async fn roll_back(&mut self, client: &Client) {
        let deadline = Instant::now() + client.inner.options.timeout;
        let reply = self
            .exchange(client, &[&Request::read("ROLLBACK")], deadline)
            .await;
        self.connection
            .take_if(|_| matches!(reply, Some(Value::Error(_))));
    }

    async fn commit(&mut self, client: &Client) -> Result<()> {
        if self.connection.is_none() {
            return Err(self.note_broken());
        }
        let (mut number, _writes) = (client.number(), client.note_writes(&self.sent));
        let deadline = Instant::now() + client.inner.options.timeout;
        let requests = [&number.stamp.once(), &Request::read("COMMIT")];
        match self
            .exchange(client, &requests, deadline)
            .await
            .map(Value::from_reply)
        {
            Some(Ok(_)) => return Ok(()),
            Some(Err(error)) if error.is_definite() => return Err(error),
            // An earlier error, such as one of a script, must not lead to another run now.
            _ => self.setback = None,
        }
        if client.settle_unknown(&mut number, deadline).await? {
            return Ok(());
        }
        let aborted = Error::Aborted("its commit has not arrived".into());
        Err(self.setback.insert(aborted).clone())
    }
}

impl Interactive {
    /// Sends a request that works on keys, runs a script or publishes, and turns the reply into the type that the caller wants.
    ///
    /// # Errors
    /// - [`Error::Aborted`], [`Error::Retry`], [`Error::Unavailable`]: the transaction has failed, for example by a conflict. Return the
    ///   error from the closure, which then runs again.
    /// - [`Error::Invalid`]: the request can't be a part of a transaction, or Redis would refuse it, too.
    pub async fn call<R: FromReply>(&self, request: Request) -> Result<R> {
        request.check()?;
        let name = request.name();
        // Others could end the transaction, or change a connection that later calls use.
        if request.keys().next().is_none()
            && !request.runs_script()
            && !matches!(name, "PUBLISH" | "SPUBLISH")
        {
            return Err(Error::Invalid(format!(
                "{name} names no key, so it can't be a part of a transaction"
            )));
        }
        let mut run = self.run.lock().await;
        let reply = run.ask(&self.client, &request).await;
        if self.client.inner.reach.cache.is_some() {
            run.sent.push(request);
        }
        R::from_reply(reply?)
    }
}

impl Client {
    /// Runs `body` between `BEGIN` and `COMMIT`, as a strictly serializable transaction over any keys, and returns its value.
    ///
    /// Unlike in [`Client::transaction`], writes return their replies, and reads see them. That takes a round trip for each command. If
    /// `body` returns an error, the transaction is rolled back. After a conflict or a failover it runs again, so it must not have other
    /// side effects.
    ///
    /// ```
    /// # fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let cluster = quorate::testing::Cluster::start(1, 4)?;
    /// # tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(async {
    /// # let client = quorate::client::Client::connect(&cluster.addrs()).await?;
    /// let id = client
    ///     .interactive(|tx| async move {
    ///         let id = tx.incr("orders").await?;
    ///         tx.set(format!("order:{id}"), "new").await?;
    ///         Ok(id)
    ///     })
    ///     .await?;
    /// assert_eq!(id, 1);
    /// # Ok::<(), Box<dyn std::error::Error>>(()) })
    /// # }
    /// ```
    ///
    /// # Errors
    /// - [`Error::Unknown`]: the transaction may have been committed; ask [`Client::transaction_status`].
    /// - The error of `body` or of the commit, at the latest after [`Options::conflict_tries`](super::Options::conflict_tries) runs.
    ///   Nothing was written.
    pub async fn interactive<T, F, R>(&self, body: F) -> Result<T>
    where
        F: FnMut(Interactive) -> R,
        R: Future<Output = Result<T>>,
    {
        self.repeat_interactive(body).instrument(span()).await
    }

    async fn repeat_interactive<T, F, R>(&self, mut body: F) -> Result<T>
    where
        F: FnMut(Interactive) -> R,
        R: Future<Output = Result<T>>,
    {
        let (mut backoff, mut kept, mut tries) = (Backoff::new(&self.inner.turn), None, 0);
        loop {
            let deadline = Instant::now() + self.inner.options.timeout;
            // The same connection again, since the server gives turns to one that keeps losing.
            let connection = match kept.take() {
                Some(connection) => connection,
                None => self.open_any(deadline).await?,
            };
            let (result, run) = self.run_interactive(connection, &mut body).await;
            (kept, tries) = (run.connection, tries + 1);
            if result.is_ok() || run.setback.is_none() || tries >= self.inner.options.conflict_tries {
                if let Some(connection) = kept {
                    self.give_back(connection);
                }
                return result;
            }
            backoff
                .wait(tries, Instant::now() + self.inner.options.timeout)
                .await;
        }
    }

    /// Afterwards the connection is in no transaction, or closed.
    async fn run_interactive<T, R>(
        &self,
        connection: Connection,
        body: impl FnOnce(Interactive) -> R,
    ) -> (Result<T>, Run)
    where
        R: Future<Output = Result<T>>,
    {
        let mut run = Run {
            connection: Some(connection),
            ..Run::default()
        };
        let result = match run.begin(self).await {
            Ok(()) => {
                let shared = Arc::new(Mutex::new(run));
                let (client, own) = (self.clone(), Arc::clone(&shared));
                let result = body(Interactive { client, run: own }).await;
                run = std::mem::take(&mut *shared.lock().await);
                result
            }
            Err(error) => Err(error),
        };
        let result = match result {
            Ok(value) => run.commit(self).await.map(|()| value),
            Err(error) => {
                run.roll_back(self).await;
                Err(error)
            }
        };
        (result, run)
    }
}
