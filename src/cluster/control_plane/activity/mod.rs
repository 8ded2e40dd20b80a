//! Tells operators who causes a cluster's load, and what has happened: the largest keys, memory by prefix, the busiest clients, and events.
//!
//! Any node asks the others and merges their answers. That needs no leader, and the result names the nodes and shards that it lacks. Keys
//! and clients are examined only on request, and viewers share the work.
//!
//! | module | what it does |
//! |---|---|
//! | `walk`, `counts`, `keys` | counts the keys of one shard; schedules and keeps such counts; adds up those of all shards |
//! | `clients` | groups and ranks connections |
//! | `changes`, `conditions`, `events` | turns states into events, for `control_plane/event_recorder.rs`; keeps events, and merges those of all nodes |
//! | `asking`, `recent` | asks all nodes; shares a result between viewers |

mod asking;
pub(crate) mod changes;
mod clients;
pub(crate) mod conditions;
mod counts;
pub(crate) mod events;
mod keys;
mod recent;
mod walk;

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use self::asking::ask_all;
pub use self::asking::{Gathered, Unanswered};
use self::clients::MeasureClients;
use self::counts::Counts;
pub use self::events::ClusterEvent;
use self::events::EventLog;
pub use self::keys::ClusterKeys;
use self::recent::Recent;
use crate::rpc::activity::{ActivityReply, ActivityRequest, BusyClient, KeyScope};
use crate::rpc::messages::{Failure, PeerReply};
use crate::rpc::router::Router;
use quorate_base::GroupId;
use quorate_host::elsewhere;

/// A node's own part.
#[derive(Default)]
pub(crate) struct OwnActivity {
    counts: Arc<Counts>,
    measure_clients: OnceLock<MeasureClients>,
    clients: Recent<Vec<BusyClient>>,
    pub events: EventLog,
    merged_events: Recent<Arc<Gathered<ClusterEvent>>>,
}

impl OwnActivity {
    pub(crate) async fn answer(&self, router: &Router, id: GroupId, request: ActivityRequest) -> PeerReply {
        let reply = match request {
            ActivityRequest::Keys(scope) => match router.group(id).filter(|_| !router.is_refilling()) {
                Some(group) => {
                    let slots = match id {
                        GroupId::Shard(shard) => router.map().ring().slots_of(shard),
                        GroupId::Coordinator(_) => 0,
                    };
                    self.counts
                        .get((id, slots), scope.clone(), walk::replica(group, scope))
                        .await
                }
                None => Err(format!("this node has no complete replica of {id}")),
            },
            ActivityRequest::Clients => Ok(ActivityReply::Clients(match self.measure_clients.get() {
                Some(measure) => self.clients.get(clients::measure(measure, router.me())).await,
                // The node serves no clients yet.
                None => Vec::new(),
            })),
            ActivityRequest::Events => Ok(ActivityReply::Events(self.events.all())),
        };
        reply.map_or_else(
            |why| PeerReply::Failed(Failure::Stopped(why)),
            PeerReply::Activity,
        )
    }
}

/// The activity of the whole cluster.
pub struct Activity<'a> {
    pub(crate) own: &'a OwnActivity,
    pub(crate) router: &'a Router,
}

impl Activity<'_> {
    /// Lets this node tell about its clients.
    pub fn measure_clients_by(&self, measure: MeasureClients) {
        // Can't fail: this is called once.
        let _ = self.own.measure_clients.set(measure);
    }

    /// The largest keys and prefixes within a scope.
    pub async fn keys(&self, scope: KeyScope) -> ClusterKeys {
        keys::of_cluster(self.router, scope).await
    }

    /// The busiest clients, the busiest first. Takes about a second.
    pub async fn clients(&self) -> Gathered<BusyClient> {
        let (answers, unanswered) = ask_all(self.router, ActivityRequest::Clients, clients::WINDOW).await;
        let each = answers.into_iter().flat_map(|(_, reply)| match reply {
            ActivityReply::Clients(clients) => clients,
            _ => Vec::new(),
        });
        let rows = clients::busiest(each.collect());
        Gathered { rows, unanswered }
    }

    /// The events that the nodes remember, the oldest first.
    pub async fn events(&self) -> Arc<Gathered<ClusterEvent>> {
        let gather = async {
            let (answers, unanswered) = ask_all(self.router, ActivityRequest::Events, Duration::ZERO).await;
            let each = answers.into_iter().map(|(node, reply)| match reply {
                ActivityReply::Events(events) => (node, events),
                _ => (node, Vec::new()),
            });
            let rows = elsewhere(async move { events::merged(each.collect()) }).await;
            Arc::new(Gathered { rows, unanswered })
        };
        self.own.merged_events.get(gather).await
    }
}
