//! Writes that keep changing each other's keys.
//!
//! Scripts, and commands such as `LMOVE` over two shards, run at a node on what it has read, and are committed if that hasn't changed. Of
//! numbered ones that run at the same time on the same key, only one is. So after a conflict, the calls of that script wait in a line, and
//! all that wait are sent as one transaction under one number.
//!
//! ```text
//!  call ─▶ is there a line? ─no─▶ shared link ─▶ reply
//!                │ yes                │ conflict
//!                ▼                    ▼
//!               line ─▶ MULTI, all that wait, EXEC ─▶ each its reply
//! ```

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, timeout};

use crate::base::{Error, Result};
use crate::client::{Client, FromReply, Request, Value};

/// Most calls in one transaction, and the bytes from which it takes no more.
const TOGETHER_MAX: usize = 100;
const TOGETHER_BYTES: usize = 1 << 20;
/// Calls that may wait in one line.
const WAITING_MAX: usize = 64 << 10;
/// For how long an empty line waits for calls. Those who were just answered often call again.
const LINGER: Duration = Duration::from_millis(20);

/// Whether a node has rolled a numbered write back because of other writes. It may then succeed under a new number. The texts are compared
/// because a script that has written may end with any error of its own.
pub(in crate::client) fn is_conflict(error: &Error) -> bool {
    matches!(error, Error::Aborted(why) if why == "its keys changed while it ran"
        || why == "its keys kept changing while it ran"
        || why.starts_with("the request was aborted under this number before"))
}

struct Call {
    request: Request,
    deadline: Instant,
    caller: oneshot::Sender<Result<Value>>,
}

/// The lines of one runtime, by [`Request::subject`].
#[derive(Default)]
pub(in crate::client) struct Lines {
    /// Spares other writes the lock.
    has_any: AtomicBool,
    lines: Mutex<BTreeMap<Vec<u8>, mpsc::Sender<Call>>>,
}

impl Lines {
    /// Whether requests like this one have had conflicts a moment ago.
    pub(crate) fn has_one_for(&self, request: &Request) -> bool {
        self.has_any.load(Ordering::Relaxed) && self.lines.lock().contains_key(request.subject())
    }

    /// Runs a write together with the others in its line.
    pub(crate) async fn run(
        self: &Arc<Self>,
        client: &Client,
        request: &Request,
        deadline: Instant,
    ) -> Result<Value> {
        let (caller, answer) = oneshot::channel();
        let call = Call {
            request: request.clone(),
            deadline,
            caller,
        };
        self.enter(client, call)?;
        let ended = |_| Err(Error::Stopped("the async runtime has shut down".into()));
        answer.await.unwrap_or_else(ended)
    }

    fn enter(self: &Arc<Self>, client: &Client, call: Call) -> Result<()> {
        let mut lines = self.lines.lock();
        self.has_any.store(true, Ordering::Relaxed);
        let line = lines.entry(call.request.subject().to_vec());
        let line = line.or_insert_with_key(|subject| {
            let (line, calls) = mpsc::channel(WAITING_MAX);
            quorate_host::spawn(Arc::clone(self).serve(client.clone(), subject.clone(), calls));
            line
        });
        let full = |_| Error::Retry("too many calls wait for the same keys".into());
        line.try_send(call).map_err(full)
    }

    /// Sends the calls of a line until there are none.
    async fn serve(self: Arc<Self>, client: Client, subject: Vec<u8>, mut calls: mpsc::Receiver<Call>) {
        loop {
            let Ok(Some(first)) = timeout(LINGER, calls.recv()).await else {
                let mut lines = self.lines.lock();
                if !calls.is_empty() {
                    continue;
                }
                lines.remove(&subject);
                self.has_any.store(!lines.is_empty(), Ordering::Relaxed);
                return;
            };
            // Lets tasks that are ready to run add their calls.
            tokio::task::yield_now().await;
            let mut bytes = first.request.size();
            let mut together = vec![first];
            while together.len() < TOGETHER_MAX
                && bytes < TOGETHER_BYTES
                && let Ok(next) = calls.try_recv()
            {
                bytes += next.request.size();
                together.push(next);
            }
            send_together(&client, together).await;
        }
    }
}

impl Call {
    fn answer(self, result: Result<Value>) {
        // Fails if the caller has stopped waiting.
        let _ = self.caller.send(result);
    }

    /// `None` if the call was dropped, or its time is over.
    fn if_wanted(self) -> Option<Call> {
        if Instant::now() >= self.deadline {
            self.answer(Err(Error::Retry(
                "timed out behind other calls on the same keys".into(),
            )));
            return None;
        }
        Some(self).filter(|call| !call.caller.is_closed())
    }
}

/// If the transaction fails, the calls are sent one by one, so that an error concerns only its own call.
async fn send_together(client: &Client, calls: Vec<Call>) {
    let calls: Vec<Call> = calls.into_iter().filter_map(Call::if_wanted).collect();
    if calls.len() > 1
        && let Some(deadline) = calls.iter().map(|call| call.deadline).min()
    {
        let (multi, exec) = (Request::read("MULTI"), Request::read("EXEC"));
        let queued = calls.iter().map(|call| &call.request);
        let requests: Vec<&Request> = [&multi].into_iter().chain(queued).chain([&exec]).collect();
        let failed = match client.write_until(&requests, deadline).await {
            Ok(Value::Array(replies)) if replies.len() == calls.len() => {
                for (call, reply) in calls.into_iter().zip(replies) {
                    call.answer(Value::from_reply(reply));
                }
                return;
            }
            Ok(other) => Error::Stopped(format!("EXEC answered {other:?}")),
            Err(error) => error,
        };
        if !failed.is_definite() {
            for call in calls {
                call.answer(Err(failed.clone()));
            }
            return;
        }
    }
    for call in calls.into_iter().filter_map(Call::if_wanted) {
        let result = client.write_until(&[&call.request], call.deadline).await;
        call.answer(result);
    }
}
