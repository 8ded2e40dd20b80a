//! A gateway's requests about values that are pinned at other nodes. It turns their ids into references, and back.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use tokio::time::{Instant, sleep, timeout_at};

use super::copies::{Copies, Origin};
use crate::rpc::errors::{not_read, unexpected};
use crate::rpc::messages::{PeerReply, PeerRequest};
use crate::rpc::remote::{Content, Operand, RemoteReply, RemoteRequest};
use crate::rpc::router::Router;
use quorate_base::limits::{REPLIES_BYTES_MAX, WORK_BYTES_MAX};
use quorate_base::{Error, GroupId, NodeId, Reply, Result};
use quorate_machine::overlay::Aftermath;
use quorate_machine::values::{Remote, Value};
use quorate_machine::{Command, Condition, KeyContent, Seen};

/// Time for a node to hear that a value isn't needed any more.
const UNPIN: Duration = Duration::from_secs(1);

/// A node that takes longer is asked whether it is alive, and has as long for that answer.
const PROBE_AFTER: Duration = Duration::from_secs(1);

pub(crate) const TOO_LARGE: &str = "a command needs more than 132 MiB from another node: \
    give its keys the same hash tag, or send it to a node with a replica of their shards";
const _: () = assert!(REPLIES_BYTES_MAX == 132 << 20);

/// The answer to a [`RemoteRequest::Run`] or a [`RemoteRequest::Copy`].
#[derive(Clone)]
pub(crate) enum Answer {
    Ran(Reply, Aftermath, Vec<(Bytes, KeyContent)>),
    Copied(Value),
    TooLarge,
    /// The node hasn't answered, or no longer has a value.
    Lost,
}

/// Unpins a value when it is dropped.
struct Guard {
    router: Router,
    node: NodeId,
    id: u64,
    /// Not set for a value that a run has changed.
    origin: OnceLock<Origin>,
}

impl Drop for Guard {
    fn drop(&mut self) {
        let (router, node, request) = (
            self.router.clone(),
            self.node,
            request(RemoteRequest::Unpin(self.id)),
        );
        quorate_host::spawn_unless_ending(async move {
            // Without this message, the value is dropped when its time is over.
            router.ask_node(node, &request, Instant::now() + UNPIN).await;
        });
    }
}

fn request(request: RemoteRequest) -> PeerRequest {
    PeerRequest::Remote(Box::new(request))
}

/// What to send for a value, to the node that has it if it is remote.
pub(crate) fn operand(value: Value) -> Operand {
    match value {
        Value::Remote(remote) => Operand::Pinned(remote.id, remote.outline.clone()),
        value => Operand::Whole(value),
    }
}

/// `read` has the shard and the condition of a value that was read there.
fn referring(
    router: &Router,
    node: NodeId,
    content: Content,
    read: Option<(GroupId, &Condition)>,
) -> KeyContent {
    let (operand, expires) = content?;
    let value = match operand {
        Operand::Whole(value) => value,
        Operand::Pinned(id, outline) => {
            let router = router.clone();
            let origin = match read {
                Some((shard, Condition::Key { key, version })) => OnceLock::from(Origin {
                    shard,
                    key: key.clone(),
                    version: *version,
                    next_expiry: outline.next_expiry,
                    is_moved: false,
                }),
                _ => OnceLock::new(),
            };
            let guard = Arc::new(Guard {
                router,
                node,
                id,
                origin,
            });
            Value::Remote(Arc::new(Remote {
                node,
                id,
                outline,
                guard,
            }))
        }
    };
    Some((value, expires))
}

/// Reads values at their shard's leader. Large ones are references, which are valid for as long as the transaction `lasts`.
///
/// # Errors
/// As for a read.
pub(crate) async fn pin(
    router: &Router,
    shard: GroupId,
    keys: &[Bytes],
    lasts: Duration,
    deadline: Instant,
) -> Result<Seen> {
    let (keys, lasts_ms) = (keys.to_vec(), lasts.as_millis() as u64);
    let request = request(RemoteRequest::Pin {
        gateway: router.me(),
        keys,
        lasts_ms,
    });
    match router.ask(shard, &request, deadline).await.map_err(not_read)? {
        PeerReply::Remote(reply) => match *reply {
            RemoteReply::Pinned {
                node,
                values,
                touched,
            } => {
                let held = values.into_iter().zip(&touched.conditions);
                let held = held
                    .map(|(one, condition)| referring(router, node, one, Some((shard, condition))))
                    .collect();
                Ok(Seen::Values { held, touched })
            }
            _ => Err(Error::Invalid(TOO_LARGE.into())),
        },
        PeerReply::Seen(seen) => Ok(seen),
        other => Err(unexpected(&other)),
    }
}

/// To be called before a run asks for the copy of a value, once it has the memory for that.
pub(crate) fn share_copy(copies: &Copies, remote: &Remote) {
    if let Some(origin) = origin_of(remote).and_then(OnceLock::get) {
        copies.share(remote.id, origin);
    }
}

/// Notes that the value `to` is the result of `RENAME`, `MOVE` or `COPY` on the value `from`.
pub(crate) fn note_moved(from: &Remote, to: &Remote) {
    if let Some((origin, moved)) = origin_of(from).and_then(OnceLock::get).zip(origin_of(to)) {
        moved.get_or_init(|| Origin {
            next_expiry: to.outline.next_expiry,
            is_moved: true,
            ..origin.clone()
        });
    }
}

fn origin_of(remote: &Remote) -> Option<&OnceLock<Origin>> {
    remote.guard.downcast_ref::<Guard>().map(|guard| &guard.origin)
}

/// Answers the request of a run that has these `copies`.
pub(crate) async fn ask(
    router: &Router,
    copies: &Copies,
    (node, question): (NodeId, RemoteRequest),
    deadline: Instant,
) -> Answer {
    let RemoteRequest::Copy(id) = question else {
        return send(router, node, question, deadline).await;
    };
    let fetch = async {
        match send(router, node, question, deadline).await {
            Answer::Copied(value) => Ok(value),
            other => Err(other),
        }
    };
    match timeout_at(deadline, copies.get(id, fetch)).await {
        Ok(copied) => copied.map_or_else(|other| other, Answer::Copied),
        Err(_) => Answer::Lost,
    }
}

/// Sends a request once. Only this node has its values, so no other one could answer.
async fn send(router: &Router, node: NodeId, question: RemoteRequest, deadline: Instant) -> Answer {
    if question.weight() > REPLIES_BYTES_MAX {
        return Answer::TooLarge;
    }
    let request = request(question);
    let reply = tokio::select! {
        biased;
        reply = router.ask_node(node, &request, deadline) => reply,
        () = until_silent(router, node) => None,
    };
    let Some(PeerReply::Remote(reply)) = reply else {
        return Answer::Lost;
    };
    match *reply {
        RemoteReply::Ran {
            reply,
            aftermath,
            written,
        } => {
            let refer = |(key, content)| (key, referring(router, node, content, None));
            Answer::Ran(reply, aftermath, written.into_iter().map(refer).collect())
        }
        RemoteReply::Copied(value) => Answer::Copied(value),
        RemoteReply::TooLarge => Answer::TooLarge,
        RemoteReply::Gone | RemoteReply::Pinned { .. } => Answer::Lost,
    }
}

/// Tells a node that hangs from a command that takes long. The job then has time left to run again, at the shard's next leader.
async fn until_silent(router: &Router, node: NodeId) {
    loop {
        sleep(PROBE_AFTER).await;
        if router
            .ask_node(node, &PeerRequest::Release, Instant::now() + PROBE_AFTER)
            .await
            .is_none()
        {
            return;
        }
    }
}

/// Fetches the values that a commit has to contain whole, because no commands can repeat what was done to them.
///
/// # Errors
/// One of them is lost or too large.
pub(crate) async fn complete(
    router: &Router,
    commands: &mut [Command],
    copies: &Copies,
    deadline: Instant,
) -> Result<()> {
    // Before any is fetched: many copies of one value take no memory until then.
    let remote_bytes = |command: &Command| match command {
        Command::Put {
            value: Some((Value::Remote(remote), _)),
            ..
        } => remote.outline.weight,
        _ => 0,
    };
    let bytes: usize = commands.iter().map(remote_bytes).sum();
    if bytes > WORK_BYTES_MAX {
        let why =
            format!("a transaction may have {WORK_BYTES_MAX} bytes at the most; this one stores {bytes}");
        return Err(Error::Invalid(why));
    }
    if bytes > 0 && !copies.add(bytes, deadline).await {
        return Err(Error::Retry(
            "this node is copying too many large values from others".into(),
        ));
    }
    for command in commands {
        let Command::Put {
            value: Some((value, _)),
            ..
        } = command
        else {
            continue;
        };
        let Some(remote @ &Remote { node, id, .. }) = value.view().remote() else {
            continue;
        };
        share_copy(copies, remote);
        *value = match Box::pin(ask(router, copies, (node, RemoteRequest::Copy(id)), deadline)).await {
            Answer::Copied(whole) => whole,
            _ => {
                return Err(Error::Unavailable(format!(
                    "node {node} has not sent a large value"
                )));
            }
        };
    }
    Ok(())
}
