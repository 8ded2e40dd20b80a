//! Sends requests until they are answered, and says what became of those that aren't.

pub(super) mod backoff;
#[cfg(test)]
mod tests;

use std::borrow::Borrow;
use std::sync::Arc;
use std::time::Duration;

use tokio::runtime::Handle;
use tokio::time::{Instant, sleep, timeout_at};
use tracing::Instrument;

use self::backoff::Backoff;
use super::cache::{Writes, key_of};
use super::link::{Answer, Lost};
use super::nodes::Nodes;
use super::numbers::Numbered;
use super::reply::error_of;
use super::request::Kind;
use super::{Client, FromReply, PAUSE, Request, Value};
use crate::error::{Error, Result};
use quorate_base::RequestId;
use quorate_host::BoxFuture;

/// The state of one call, which may take several tries.
struct Tries<'a> {
    client: &'a Client,
    deadline: Instant,
    /// The number of a write. `None` for reads.
    number: Option<Numbered<'a>>,
    /// Whether a copy was sent whose outcome isn't known. It may still be executed.
    sent: bool,
    conflicts: u32,
    /// How often a node has answered `TRYAGAIN`.
    refusals: u32,
    backoff: Backoff<'a>,
}

/// True if the request had no effect and may succeed soon. A full disk doesn't count: it may stay full for long.
pub(super) fn may_retry(error: &Error) -> bool {
    matches!(error, Error::Retry(_) | Error::Unavailable(_)) && !error.is_disk_full()
}

/// A node that keeps refusing may have too much to do, so the pauses double, up to eight times the first.
fn pause_after(refusals: u32) -> Duration {
    PAUSE * (1 << refusals.min(3))
}

impl<'a> Tries<'a> {
    fn new(client: &'a Client, now: Instant, is_write: bool) -> Tries<'a> {
        Tries {
            client,
            deadline: now + client.inner.options.timeout,
            number: is_write.then(|| client.number()),
            sent: false,
            conflicts: 0,
            refusals: 0,
            backoff: Backoff::new(&client.inner.turn),
        }
    }

    fn is_last(&self) -> bool {
        Instant::now() + PAUSE >= self.deadline
    }

    /// Waits for another try after a conflict, and gives the write a new number. Returns the error if there is no such try.
    async fn renumber(&mut self, error: Error) -> Result<()> {
        self.conflicts += 1;
        if self.conflicts >= self.client.inner.options.conflict_tries {
            return Err(error);
        }
        self.backoff.wait(self.conflicts, self.deadline).await;
        if self.is_last() {
            return Err(error);
        }
        // No copy can happen under the old number any more.
        (self.number, self.sent) = (Some(self.client.number()), false);
        Ok(())
    }

    /// Takes the outcome of a try, and its last request. Returns the result, or `None` if there is to be another try.
    async fn judge(&mut self, last: Option<&Request>, answer: Answer) -> Option<Result<Value>> {
        let lost = match answer {
            Ok(Value::Error(text)) if last.is_some_and(Request::runs_script) => {
                return self.judge_script(&text).await;
            }
            Ok(Value::Error(text)) => return self.judge_error(error_of(&text), true).await,
            Ok(reply) => return Some(Ok(reply)),
            Err(lost) => lost,
        };
        let (error, is_last) = match lost {
            Lost::Nobody(error) => (error, true),
            Lost::Full => {
                let error = Error::Retry("too many requests are queued for this node".into());
                sleep(PAUSE).await;
                (error, self.is_last())
            }
            Lost::Unsent(why) => (broken(&why), self.is_last()),
            Lost::Sent(why) => {
                // The first one is sent again at once. If it keeps ending connections, others need a moment in between.
                if std::mem::replace(&mut self.sent, true) {
                    sleep(PAUSE).await;
                }
                (broken(&why), self.is_last())
            }
            Lost::Late => {
                self.sent = true;
                (Error::Unavailable("timed out".into()), true)
            }
        };
        is_last.then(|| Err(self.last_error(error)))
    }

    /// A script that has written may end with an error of its own that asks for a retry. Under a new number it would run again.
    async fn judge_script(&mut self, text: &[u8]) -> Option<Result<Value>> {
        let error = error_of(text);
        let Some(number) = self.number.as_ref().filter(|_| may_retry(&error) && !self.sent) else {
            return self.judge_error(error, true).await;
        };
        let status = timeout_at(self.deadline, status_of(self.client, number.stamp.id)).await;
        match status.ok().and_then(Result::ok).as_deref() {
            Some("committed") => Some(Err(Error::Invalid(String::from_utf8_lossy(text).into_owned()))),
            status => self.judge_error(error, status == Some("aborted")).await,
        }
    }

    /// `is_refusal`: the error is known to come from the node, and not from a script.
    async fn judge_error(&mut self, error: Error, is_refusal: bool) -> Option<Result<Value>> {
        let is_unknown = matches!(error, Error::Unknown { .. }) && self.number.is_some();
        if !is_unknown && !may_retry(&error) {
            // Such a refusal says nothing about an earlier copy, which another node may have executed.
            let is_unchecked =
                matches!(&error, Error::Invalid(why) if UNCHECKED.iter().any(|code| why.starts_with(code)));
            return Some(Err(if is_unchecked {
                self.last_error(error)
            } else {
                error
            }));
        }
        if self.is_last() {
            return Some(Err(self.last_error(error)));
        }
        if is_unknown {
            // The node doesn't know the outcome. Sent again under the same id, the write returns its first reply.
            self.sent = true;
        } else if is_refusal && !self.sent && self.number.is_some() {
            // This try had no effect. If the reply to an earlier one was lost, that one may still execute, so the retry keeps the id; else
            // it takes a new one.
            self.number = Some(self.client.number());
        }
        let pause = pause_after(self.refusals);
        self.refusals += u32::from(matches!(error, Error::Retry(_)));
        // The last try gets as much time as after the shortest pause.
        let left = self.deadline.saturating_duration_since(Instant::now() + PAUSE);
        sleep(pause.min(left).max(PAUSE)).await;
        None
    }

    /// Turns the last error into [`Error::Unknown`] if the request is a write that may have been executed.
    fn last_error(&mut self, error: Error) -> Error {
        let is_unknown = matches!(error, Error::Unknown { .. });
        match &mut self.number {
            Some(number) if self.sent || is_unknown => {
                number.note_unknown();
                // A node names the session as the cluster records it, which includes the user. This client knows it by its own name.
                let why = match error {
                    Error::Unknown { why, .. } => why,
                    other => other.to_string(),
                };
                Error::Unknown {
                    id: number.stamp.id,
                    why,
                }
            }
            _ => error,
        }
    }
}

/// The codes of errors that a node gives before it looks at a request's number.
const UNCHECKED: [&str; 3] = ["NOAUTH ", "NOPERM ", "NOSCRIPT "];

/// Boxed, because asking is a call itself.
fn status_of(client: &Client, id: RequestId) -> BoxFuture<'_, Result<String>> {
    Box::pin(client.transaction_status(id))
}

fn broken(why: &str) -> Error {
    Error::Unavailable(format!("the connection broke: {why}"))
}

/// Whether an error says that the node, or the user's rights, don't know `QUORATE CALL`.
fn refuses_call(answer: &Answer) -> bool {
    let Ok(Value::Error(text)) = answer else {
        return false;
    };
    let text = String::from_utf8_lossy(text);
    text.contains("for 'quorate'") || text.contains("quorate|call")
}

impl Client {
    /// Sends a request that has no method of its own, and turns the reply into the type that the caller wants.
    ///
    /// ```no_run
    /// # async fn example(client: quorate::client::Client) -> Result<(), quorate::client::Error> {
    /// use quorate::client::Request;
    ///
    /// let kind: String = client.call(Request::read("OBJECT").arg("ENCODING").key("stock")).await?;
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// As all methods of [`Client`]; [`Error::Invalid`] also if the reply is of another type.
    pub async fn call<R: FromReply>(&self, request: Request) -> Result<R> {
        R::from_reply(self.run(&request).await?)
    }

    /// Runs a request on a shared connection, or on one of its own if it may wait.
    pub(super) async fn run(&self, request: &Request) -> Result<Value> {
        let span = tracing::debug_span!(target: crate::LOG_TARGET, "quorate", command = request.name());
        let _writes = self.note_writes([request]);
        match request.kind() {
            Kind::Read => self.read(request).instrument(span).await,
            Kind::Write => self.ask(request, 0, true).instrument(span).await,
            Kind::Lease => self.ask(request, 0, false).instrument(span).await,
            Kind::WaitingRead | Kind::WaitingWrite => {
                request.check()?;
                Box::pin(self.wait_with(|| request)).instrument(span).await
            }
        }
    }

    /// Reads from the cache, or else from a node.
    async fn read(&self, request: &Request) -> Result<Value> {
        let mut free = None;
        if let Some(cache) = &self.inner.reach.cache
            && let Some(key) = key_of(request)
        {
            match cache.find(key, request) {
                Ok(copy) => return Ok(copy),
                Err(place) => free = Some((cache, place)),
            }
        }
        let reply = self.ask(request, 0, false).await?;
        if let Some((cache, place)) = free {
            cache.keep(&place, request, &reply);
        }
        Ok(reply)
    }

    /// Has the cache forget what requests change, when the returned value is dropped: after they have ended.
    pub(super) fn note_writes<'a>(
        &self,
        requests: impl IntoIterator<Item = &'a Request>,
    ) -> Option<Writes<'_>> {
        let cache = self.inner.reach.cache.as_ref()?;
        Some(cache.writes(requests))
    }

    /// Sends a request on a shared connection until it is answered. Of its replies, the one after `skips` others counts.
    pub(super) async fn ask(&self, request: &Request, skips: usize, is_write: bool) -> Result<Value> {
        request.check()?;
        let mut now = Instant::now();
        let nodes = self.nodes();
        let mut tries = Tries::new(self, now, is_write);
        loop {
            if is_write && nodes.lacks_call(now) {
                // Under the same number, since a copy may have been sent before.
                return Box::pin(self.send_alone(&[request], tries)).await;
            }
            let stamp = tries.number.as_mut().map(Numbered::next_stamp);
            let answer = nodes.ask(request, skips, stamp, now, tries.deadline).await;
            if is_write && refuses_call(&answer) {
                nodes.note_refused_call();
                continue;
            }
            match tries.judge(Some(request), answer).await {
                Some(Err(error)) if error.rollback().is_some() && tries.number.is_some() => {
                    Box::pin(tries.renumber(error)).await?;
                    now = Instant::now();
                }
                Some(result) => return result,
                None => now = Instant::now(),
            }
        }
    }

    /// The links of the present runtime.
    pub(super) fn nodes(&self) -> Arc<Nodes> {
        let runtime = Handle::current().id();
        let is_mine = |nodes: &&Arc<Nodes>| nodes.runtime == runtime;
        if let Some(nodes) = self.inner.nodes.read().iter().find(is_mine) {
            return Arc::clone(nodes);
        }
        let mut all = self.inner.nodes.write();
        if let Some(nodes) = all.iter().find(is_mine) {
            return Arc::clone(nodes);
        }
        // Those of runtimes that have ended.
        all.retain(|nodes| nodes.is_in_use());
        let nodes = Nodes::new(runtime, Arc::clone(&self.inner.reach), &self.inner.addresses);
        all.push(Arc::new(nodes));
        Arc::clone(&all[all.len() - 1])
    }

    /// Sends the requests on one connection of their own and returns the reply to the last one; retries until
    /// [`Options::timeout`](super::Options). With `is_write`, the last request carries an id, so that a retry on another node doesn't
    /// execute it again.
    pub(super) async fn send(&self, requests: &[&Request], is_write: bool) -> Result<Value> {
        let _writes = self.note_writes(requests.iter().copied().filter(|_| is_write));
        requests.iter().try_for_each(|request| request.check())?;
        let span = tracing::debug_span!(target: crate::LOG_TARGET, "quorate", command = requests.last().map(|last| last.name()));
        let tries = Tries::new(self, Instant::now(), is_write);
        self.send_alone(requests, tries).instrument(span).await
    }

    async fn send_alone(&self, requests: &[&Request], mut tries: Tries<'_>) -> Result<Value> {
        let is_multi = requests.first().is_some_and(|first| first.name() == "MULTI");
        loop {
            let answer = match self.open(tries.deadline).await {
                Ok(mut connection) => {
                    let once = tries.number.as_mut().map(|number| number.next_stamp().once());
                    let mut all = requests.to_vec();
                    if let Some(once) = &once {
                        // Before MULTI, which would queue it, it numbers the EXEC.
                        let last = requests.len().saturating_sub(1);
                        all.insert(if is_multi { 0 } else { last }, once);
                    }
                    match timeout_at(tries.deadline, connection.ask(&all)).await {
                        Ok(Ok(reply)) => {
                            self.give_back_after(connection, &reply);
                            Ok(reply)
                        }
                        Ok(Err(e)) => {
                            self.fail_over(&connection);
                            Err(Lost::Sent(e.to_string().into()))
                        }
                        Err(_) => {
                            self.fail_over(&connection);
                            Err(Lost::Late)
                        }
                    }
                }
                Err(error) => Err(Lost::Nobody(error)),
            };
            match tries.judge(requests.last().copied(), answer).await {
                Some(Err(error)) if error.rollback().is_some() && tries.number.is_some() => {
                    Box::pin(tries.renumber(error)).await?;
                }
                // That this copy was refused says nothing of an earlier one, unless the number is aborted.
                Some(Err(error)) if is_multi && !matches!(error, Error::Aborted(_)) => {
                    return Err(tries.last_error(error));
                }
                Some(result) => return result,
                None => {}
            }
        }
    }

    /// Runs a command that may wait for as long as it says itself. `request` makes it for each try.
    pub(super) async fn wait_with<R: Borrow<Request>>(&self, request: impl Fn() -> R) -> Result<Value> {
        let time = self.inner.options.timeout;
        let mut end = None;
        // The time for retries begins with the first error, since the wait may have taken longer than all of it.
        let mut has_time = || Instant::now() + PAUSE < *end.get_or_insert_with(|| Instant::now() + time);
        loop {
            let mut connection = self.open_any(Instant::now() + time).await?;
            let request = request();
            let request = request.borrow();
            match connection.ask(&[request]).await {
                Ok(reply) => {
                    self.give_back_after(connection, &reply);
                    match Value::from_reply(reply) {
                        Err(error) if may_retry(&error) && has_time() => {}
                        result => return result,
                    }
                }
                Err(e) => {
                    self.fail_over(&connection);
                    if request.kind() == Kind::WaitingWrite {
                        let name = request.name();
                        return Err(Error::Stopped(format!(
                            "the connection broke while {name} waited, and it may have taken something: {e}"
                        )));
                    }
                }
            }
            sleep(PAUSE).await;
        }
    }
}
