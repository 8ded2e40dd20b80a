//! Copies of shards that this node keeps for backups and exports, until they are read. `backups/cluster_copy.rs` asks for them.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::time::{Instant, sleep_until, timeout_at};

use crate::rpc::messages::{Failure, PeerReply};
use crate::rpc::payloads::{CopyFacts, CopyReply, CopyRequest};
use crate::rpc::router::Router;
use quorate_base::GroupId;
use quorate_base::limits::COPY_MESSAGE_BYTES;
use quorate_host::{Urgency, background};
use quorate_machine::rdb::file::Dialect;
use quorate_machine::{Part, PartStart, ShardCopy};
use quorate_raft::{Copying, Group, GroupError};

/// A copy that nobody reads for this long is dropped: whoever wanted it has gone.
const IDLE: Duration = Duration::from_secs(5 * 60);

/// The id of a copy, and its shard.
type Name = (u64, GroupId);

/// Cheap to clone.
#[derive(Clone, Default)]
pub(crate) struct Copies {
    kept: Arc<Mutex<BTreeMap<Name, RetainedCopy>>>,
}

struct RetainedCopy {
    copy: Arc<ShardCopy>,
    /// When this copy, or another one with the same id, was last read.
    read: Instant,
    /// The last part, if it takes several messages, and where it begins.
    large: Option<(PartStart, Encoded)>,
}

/// A part: keys as in an RDB file, and where the next part begins.
#[derive(Clone)]
struct Encoded {
    bytes: Bytes,
    next: Option<PartStart>,
}

impl Encoded {
    /// The bytes that fit into one message, after those that the reader has already.
    fn message(&self, from: PartStart) -> CopyReply {
        let begin = usize::try_from(from.skip).map_or(self.bytes.len(), |skip| skip.min(self.bytes.len()));
        let end = self.bytes.len().min(begin + COPY_MESSAGE_BYTES);
        let rest = (end < self.bytes.len()).then_some(PartStart {
            skip: end as u64,
            ..from
        });
        CopyReply::Part {
            bytes: self.bytes.slice(begin..end),
            next: rest.or(self.next),
        }
    }
}

impl Copies {
    /// Answers a request about a shard.
    pub(crate) async fn answer(&self, router: &Router, shard: GroupId, request: CopyRequest) -> PeerReply {
        match request {
            CopyRequest::Keep { closed: false, .. } => PeerReply::Failed(Failure::NoRoom(
                "a disk is full, and an export must be of one moment".into(),
            )),
            CopyRequest::Keep { id, timeout_ms, .. } => {
                let Some(group) = router.group(shard) else {
                    return router.not_here(shard);
                };
                let limit = Instant::now() + Duration::from_millis(timeout_ms);
                match take(&group, id, limit).await {
                    Ok(Some(copy)) => {
                        let facts = CopyFacts {
                            node: router.me(),
                            program: env!("CARGO_PKG_VERSION").into(),
                            time: copy.time(),
                            version: copy.version(),
                            keys: copy.sizes(),
                        };
                        self.keep((id, shard), copy);
                        PeerReply::Copy(CopyReply::Kept(facts))
                    }
                    Ok(None) => PeerReply::Copy(CopyReply::NotNow),
                    Err(error) => PeerReply::Failed(error.into()),
                }
            }
            CopyRequest::Part { id, from }
            | CopyRequest::ValkeyPart { id, from }
            | CopyRequest::BackupPart { id, from }
            | CopyRequest::NativePart { id, from } => {
                let dialect = match request {
                    CopyRequest::ValkeyPart { .. } => Dialect::Valkey,
                    CopyRequest::NativePart { .. } => Dialect::Quorate,
                    CopyRequest::BackupPart { .. } => Dialect::Backup,
                    _ => Dialect::Redis,
                };
                let part = self.part((id, shard), from, dialect);
                PeerReply::Copy(match router.group(shard) {
                    Some(group) => group.paced(Copying::Backup, part).await,
                    // The replica has moved away, and the copy is still here.
                    None => part.await,
                })
            }
            CopyRequest::Touch(id) => {
                self.touch(id);
                PeerReply::Copy(CopyReply::Done)
            }
            CopyRequest::Drop(id) => {
                self.forget((id, shard)).await;
                PeerReply::Copy(CopyReply::Done)
            }
        }
    }

    fn keep(&self, name: Name, copy: ShardCopy) {
        let kept = RetainedCopy {
            copy: Arc::new(copy),
            read: Instant::now(),
            large: None,
        };
        // A request that was sent twice leaves the later copy, which is the same if the shard is closed.
        let before = self.kept.lock().insert(name, kept);
        if before.is_none() {
            quorate_host::spawn(self.clone().forget_idle(name));
        }
    }

    /// Notes that copies are needed. Those with the same id are read one after another.
    fn touch(&self, id: u64) {
        let now = Instant::now();
        let mut all = self.kept.lock();
        for (_, kept) in all.iter_mut().filter(|((other, _), _)| *other == id) {
            kept.read = now;
        }
    }

    async fn forget_idle(self, name: Name) {
        loop {
            let Some(read) = self.kept.lock().get(&name).map(|kept| kept.read) else {
                return;
            };
            if read.elapsed() >= IDLE {
                tracing::warn!(
                    "a backup or export of {} was abandoned: its client stopped reading",
                    name.1
                );
                return self.forget(name).await;
            }
            sleep_until(read + IDLE).await;
        }
    }

    /// Drops a copy. What has changed since it was taken is only there, so freeing it takes long.
    async fn forget(&self, name: Name) {
        let Some(kept) = self.kept.lock().remove(&name) else {
            return;
        };
        let freeing = background("copy", Urgency::Lowest, move || {
            drop(kept);
            Ok(())
        });
        if let Err(e) = freeing.await {
            tracing::debug!("a copy of {} was freed in a thread of the node: {e}", name.1);
        }
    }

    async fn part(&self, name: Name, from: PartStart, dialect: Dialect) -> CopyReply {
        self.touch(name.0);
        let start = PartStart { skip: 0, ..from };
        let copy = {
            let all = self.kept.lock();
            let Some(kept) = all.get(&name) else {
                return CopyReply::Gone;
            };
            if let Some((_, encoded)) = kept.large.as_ref().filter(|(at, _)| *at == start) {
                return encoded.message(from);
            }
            Arc::clone(&kept.copy)
        };
        // Compressing values takes long.
        let encoding = background("copy", Urgency::Lower, move || Ok(copy.part_for(start, dialect)));
        let encoded = match encoding.await {
            Ok(Ok(Part { bytes, next })) => Encoded {
                bytes: bytes.into(),
                next,
            },
            Ok(Err(why)) => return CopyReply::Failed(why.to_string()),
            Err(e) => return CopyReply::Failed(e.to_string()),
        };
        if let Some(kept) = self.kept.lock().get_mut(&name) {
            let is_large = encoded.bytes.len() > COPY_MESSAGE_BYTES;
            kept.large = is_large.then(|| (start, encoded.clone()));
        }
        encoded.message(from)
    }
}

/// Copies a shard that is led here as soon as all its slots are closed under this id. `None`: not in time.
async fn take(group: &Group, id: u64, limit: Instant) -> Result<Option<ShardCopy>, GroupError> {
    let mut applied = group.watch_applied();
    loop {
        if !group.is_leader() {
            return Err(GroupError::NotLeader(group.leader().0));
        }
        applied.mark_unchanged();
        let copy = group.peek(|machine| machine.as_shard().and_then(|shard| shard.copy(id)));
        if copy.is_some() {
            return Ok(copy);
        }
        match timeout_at(limit, applied.changed()).await {
            Ok(Ok(())) => {}
            Ok(Err(_)) | Err(_) => return Ok(None),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_large_part_takes_several_messages() {
        let (start, next) = (
            PartStart::default(),
            PartStart {
                slot: 7,
                ..PartStart::default()
            },
        );
        let bytes: Bytes = (0..COPY_MESSAGE_BYTES * 2 + 5).map(|at| at as u8).collect();
        let encoded = Encoded {
            bytes: bytes.clone(),
            next: Some(next),
        };
        let (mut from, mut all, mut messages) = (start, Vec::new(), 0);
        while from != next {
            let CopyReply::Part { bytes, next } = encoded.message(from) else {
                unreachable!("a part is asked for");
            };
            all.extend_from_slice(&bytes);
            from = next.expect("more follows");
            messages += 1;
        }
        assert_eq!((messages, all.len()), (3, bytes.len()));
        assert!(all == bytes);
    }
}
