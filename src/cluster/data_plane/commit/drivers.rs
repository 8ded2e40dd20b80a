//! Hands requests to the drivers of the coordinators that this node leads.

use std::collections::BTreeMap;
use std::future::ready;
use std::sync::Arc;

use futures::FutureExt;
use futures::future::BoxFuture;
use parking_lot::Mutex;
use tokio::sync::{mpsc, oneshot};

use crate::rpc::messages::{Failure, PeerReply};
use quorate_base::bounds::TXNS_ACTIVE_MAX;
use quorate_base::{AttemptId, GroupId, Millis, TxnId};
use quorate_raft::Group;
use quorate_txn::Txn;

/// A request to the driver. It is dropped without an answer if leadership is lost meanwhile.
pub(crate) enum DriverCall {
    Begin {
        txn: Box<Txn>,
        answer: oneshot::Sender<PeerReply>,
    },
    /// Answered when the earlier transactions have ended.
    Reserve {
        ms: Millis,
        answer: oneshot::Sender<PeerReply>,
    },
    Query {
        attempt: AttemptId,
        deadline: Millis,
        answer: oneshot::Sender<PeerReply>,
    },
    Inspect {
        only: Option<TxnId>,
        answer: oneshot::Sender<PeerReply>,
    },
    Settle {
        txn: TxnId,
        now: bool,
        answer: oneshot::Sender<PeerReply>,
    },
}

impl DriverCall {
    /// The transaction to begin, if it has so many keys that each step with it may take long.
    pub(crate) fn takes_long(&self) -> Option<TxnId> {
        match self {
            DriverCall::Begin { txn, .. } if txn.is_long() => Some(txn.id),
            _ => None,
        }
    }
}

/// The drivers of the coordinator groups with a replica here. Cheap to clone.
#[derive(Clone, Default)]
pub(crate) struct Drivers {
    calls: Arc<Mutex<BTreeMap<GroupId, mpsc::Sender<DriverCall>>>>,
}

impl Drivers {
    pub(crate) fn add(&self, group: GroupId, calls: mpsc::Sender<DriverCall>) {
        self.calls.lock().insert(group, calls);
    }

    /// Sends a request to the group's driver, and returns its answer.
    pub(crate) fn ask(
        &self,
        group: &Group,
        call: impl FnOnce(oneshot::Sender<PeerReply>) -> DriverCall,
    ) -> BoxFuture<'static, PeerReply> {
        let Some(driver) = self.calls.lock().get(&group.id()).cloned() else {
            return Box::pin(ready(PeerReply::Failed(Failure::NotLeader(group.leader().0))));
        };
        let (answer, rx) = oneshot::channel();
        // A call that was never queued had no effect. One that is dropped later may have begun, so its outcome is unknown.
        if driver.try_send(call(answer)).is_err() {
            TXNS_ACTIVE_MAX.note_if(!driver.is_closed());
            return Box::pin(ready(PeerReply::Failed(Failure::Busy)));
        }
        Box::pin(rx.map(|reply| {
            reply.unwrap_or_else(|_| {
                PeerReply::Failed(Failure::Unknown("the coordinator has lost its leadership".into()))
            })
        }))
    }
}
