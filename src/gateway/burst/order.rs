//! The order that a connection expects, and its commands after a failure.
//!
//! A client that sends `HSET job …; LPUSH queue …` relies on the first command to succeed, as it would in Redis. So after a command has
//! failed for a reason that Redis doesn't have, the writes behind it are refused. The error is held back until no more requests arrive, and
//! the refusals end with it. Reads go on.

use std::collections::BTreeSet;

use bytes::BytesMut;
use futures::FutureExt;
use tokio::io::{AsyncRead, AsyncReadExt};

use quorate_base::{Error, ErrorKind, Mutant, Reply, mutant};

#[derive(Debug, Default)]
pub(crate) struct Order {
    /// Only commands on the same shard have an order: at the port for cluster mode, and after `QUORATE PIPELINE UNORDERED`.
    pub is_by_shard: bool,
    /// The shards of the commands that have failed. `None` stands for all.
    failed: BTreeSet<Option<u16>>,
    /// Makes the next burst one request with this number (`session/steps/`).
    pub number: Option<quorate_cluster::ClientsNumber>,
    /// The first error of the cluster since this was last cleared. It can't be read from the replies, since a script can return any text.
    pub error: Option<Error>,
}

/// The reply to a write that is refused because of an earlier failure.
#[must_use]
pub(crate) fn after_failure() -> Reply {
    let why = "this command was not executed, because an earlier command in the same pipeline failed";
    Reply::err(Error::Retry(why.into()).to_string())
}

/// Whether a reply that doesn't come from a script is an error that Redis wouldn't have given.
#[must_use]
pub(crate) fn is_failure(reply: &Reply) -> bool {
    matches!(
        reply.error_kind(),
        Some(ErrorKind::Temporary | ErrorKind::DiskFull | ErrorKind::Unknown | ErrorKind::OverLimit)
    )
}

impl Order {
    #[must_use]
    pub(crate) fn by_shard() -> Order {
        Order {
            is_by_shard: true,
            ..Order::default()
        }
    }

    /// Whether commands on different shards have an order.
    pub(super) fn is_total(&self) -> bool {
        !self.is_by_shard && !mutant::is(Mutant::PipelinesUnordered)
    }

    /// Notes that a command has failed. `shard` is `None` unless it has used only one.
    pub(crate) fn fail(&mut self, shard: Option<u16>) {
        if !mutant::is(Mutant::WritesFollowFailure) {
            self.failed.insert(shard.filter(|_| !self.is_total()));
        }
    }

    /// Notes that a request has failed, and returns its reply.
    pub(crate) fn reply_to(&mut self, error: &Error, shard: Option<u16>) -> Reply {
        self.error.get_or_insert_with(|| error.clone());
        // Redis goes on with a pipeline when its memory is full, and the commands that free some must run.
        if *error != Error::OutOfMemory {
            self.fail(shard);
        }
        Reply::err(error.to_string())
    }

    /// Keeps a temporary error as [`Order::error`], since a retry at another node may succeed. The reply must not come from a script.
    pub(crate) fn note_temporary(&mut self, reply: &Reply) {
        if let (Reply::Error(why), Some(ErrorKind::Temporary)) = (reply, reply.error_kind()) {
            self.error.get_or_insert_with(|| Error::Unavailable(why.clone()));
        }
    }

    /// Accepts writes again.
    pub(crate) fn forget_failures(&mut self) {
        self.failed.clear();
    }

    /// Notes the reply to a command that has not run in a burst, and is no script.
    pub(crate) fn note(&mut self, reply: &Reply) {
        if is_failure(reply) {
            self.fail(None);
        }
    }

    #[must_use]
    pub(crate) fn has_failed(&self) -> bool {
        !self.failed.is_empty()
    }

    /// Whether a write has to be refused. `shard` is as for [`Order::fail`].
    pub(super) fn refuses(&self, shard: Option<u16>) -> bool {
        self.has_failed() && (shard.is_none() || self.failed.contains(&None) || self.failed.contains(&shard))
    }

    /// Whether further requests have arrived that must run before the replies are written. If there are none, accepts writes again: a
    /// client that sends a command once more after the error must succeed. To be called after a failure, when all known requests have run.
    pub(crate) async fn awaits_more(
        &mut self,
        stream: &mut (impl AsyncRead + Unpin),
        buffer: &mut BytesMut,
        rest: Rest,
    ) -> bool {
        if rest != Rest::Nothing {
            return rest == Rest::Unparsed;
        }
        // Lets the runtime poll its sockets, or the read below could miss requests that have already arrived.
        tokio::task::yield_now().await;
        // If the stream has ended or failed, the next read finds the end.
        let has_more = matches!(stream.read_buf(buffer).now_or_never(), Some(Ok(1..)));
        if !has_more {
            self.forget_failures();
        }
        has_more
    }
}

/// What a connection has read behind the requests that have run.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Rest {
    Nothing,
    /// The beginning of a request.
    Part,
    /// Bytes that may be complete requests.
    Unparsed,
}

impl Rest {
    /// `is_parsed`: the buffer is known to have no complete request. `unfinished` is the size of one that has begun.
    #[must_use]
    pub(crate) fn of(buffer: &BytesMut, is_parsed: bool, unfinished: usize) -> Rest {
        match (buffer.is_empty(), is_parsed, unfinished) {
            (true, _, 0) => Rest::Nothing,
            (false, false, _) => Rest::Unparsed,
            _ => Rest::Part,
        }
    }
}
