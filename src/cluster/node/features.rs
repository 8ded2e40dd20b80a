//! A node's features as the gateway uses them: settings, subscriptions, scripts, tracked keys and wait queues.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use tokio::time::Instant;

use super::Node;
use super::state::{Pauser, ServerCommands};
use crate::control_plane::activity::Activity;
use crate::control_plane::chores::IsPaused;
use crate::control_plane::sentinel::HostMasters;
use crate::data_plane::blocking::deliveries::{Deliveries, OpenLoan};
use crate::data_plane::executor::guests::Guards;
use crate::data_plane::memory::nodes_here;
use crate::data_plane::pubsub::PubSub;
use crate::data_plane::scripts::Scripts;
use crate::data_plane::tracking::{Placed, Tracking};
use crate::rpc::messages::PeerRequest;
use crate::rpc::payloads::{ClientPause, Kind, Source};
use crate::settings::Settings;
use quorate_base::{GroupId, NodeId, Reply};
use quorate_host::tls::Credentials;
use quorate_machine::{ChannelMessage, Rules, Shard};
use quorate_raft::Group;

impl Node {
    /// Lets other nodes pause the clients of this one.
    pub fn pause_clients_by(&self, pauser: Pauser, is_paused: IsPaused) {
        // Can't fail: this is called once.
        let _ = self.node_state().pauser.set(pauser);
        let _ = self.parts().services.chores.is_paused.set(is_paused);
    }

    /// Begins or ends a pause of the clients of all other linked nodes. Returns when the requests that were running there have ended.
    pub async fn pause_others(&self, pause: Option<ClientPause>) {
        let (request, limit) = (
            PeerRequest::Pause(pause),
            Instant::now() + 2 * self.request_timeout(),
        );
        let linked = self.router().linked();
        let missed = linked.len() - self.router().ask_nodes(linked, &request, limit).await.len();
        if missed > 0 {
            tracing::warn!("{missed} node(s) have not confirmed a CLIENT PAUSE or UNPAUSE");
        }
    }

    #[must_use]
    pub fn host_masters(&self) -> &HostMasters {
        &self.node_state().host_masters
    }

    /// As `HostMasters::agree`.
    pub async fn master_for(&self, host: &str, usable: &BTreeSet<NodeId>) -> Option<NodeId> {
        self.host_masters().agree(host, usable, self.router()).await
    }

    /// Lets this node and the others tell when its certificate expires.
    pub fn show_certificate(&self, certificate: Arc<Credentials>) {
        // Can't fail: this is called once.
        let _ = self.node_state().certificate.set(certificate);
    }

    /// The cluster's largest keys, busiest clients and recent events.
    #[must_use]
    pub fn activity(&self) -> Activity<'_> {
        Activity {
            own: &self.node_state().activity,
            router: self.router(),
        }
    }

    /// Lets `TXN LIST` show the transactions that this node's clients have begun.
    pub fn list_open_by(&self, list: super::state::ListOpen) {
        // Can't fail: this is called once.
        let _ = self.node_state().list_open.set(list);
    }

    /// Lets the consoles of other nodes show how busy this one is.
    pub fn tell_traffic_by(&self, traffic: super::state::Traffic) {
        // Can't fail: this is called once.
        let _ = self.node_state().traffic.set(traffic);
    }

    /// Lets scripts call commands about the server.
    pub fn answer_scripts_by(&self, commands: ServerCommands) {
        // Weak, because the node owns the component that keeps this function.
        let node = Arc::downgrade(&self.inner);
        let ask = move |request| match node.upgrade() {
            Some(inner) => commands(Node { inner }, request),
            None => Box::pin(std::future::ready(Reply::err("TRYAGAIN this node has stopped"))),
        };
        let surroundings = &self.parts().computing.surroundings;
        // Can't fail: this is called once.
        let _ = surroundings.server_commands.set(Box::new(ask));
    }

    /// Lets scripts that other gateways forward run with the rights of their users.
    pub fn guard_scripts_by(&self, guards: Guards) {
        // Can't fail: this is called once.
        let _ = self.parts().batching.guests.guards.set(guards);
    }

    /// Delivers a message that belongs to no transaction. Returns the number of subscribers that got it.
    pub async fn publish(&self, message: ChannelMessage) -> u64 {
        self.pubsub()
            .deliver(vec![message], Source::Gateway, self.router())
            .await
    }

    /// Whether all groups follow these rules. What a new release has brought has to wait until the upgrade is final.
    #[must_use]
    pub fn follows(&self, rules: Rules) -> bool {
        self.agreed_rules() >= rules
    }

    /// Whether all messages have to be committed, because Redis replicas get only what is in the shards' logs.
    #[must_use]
    pub fn replicates_messages(&self) -> bool {
        self.users().has_redis_replicas()
    }

    #[must_use]
    pub fn deliveries(&self) -> &Deliveries {
        &self.node_state().deliveries
    }

    /// Notes that a client has got what it has popped from this key, and tells the key's replicas.
    pub fn note_delivery(&self, loan: &OpenLoan, key: &Bytes) {
        loan.deliver(key, self.router());
    }

    /// As [`PubSub::is_unheard`].
    #[must_use]
    pub fn is_unheard(&self, message: &ChannelMessage) -> bool {
        !self.replicates_messages() && self.pubsub().is_unheard(message, self.router())
    }

    /// As [`PubSub::subscribers`].
    pub async fn subscribers(&self, message: &ChannelMessage) -> u64 {
        self.pubsub().subscribers(message, self.router()).await
    }

    /// As [`PubSub::announce`].
    pub async fn announce_subscriptions(&self) {
        self.pubsub().announce(self.router()).await;
    }

    /// As [`Scripts::copy_loaded`].
    pub async fn copy_loaded_scripts(&self) {
        self.scripts().copy_loaded(self.router()).await;
    }

    /// As [`PubSub::listening`].
    pub async fn listening(&self, kind: Kind) -> BTreeMap<Bytes, u64> {
        self.pubsub().listening(kind, self.router()).await
    }

    /// As [`Scripts::load`].
    pub async fn load_script(&self, body: &Bytes) -> Option<String> {
        self.scripts().load(body, self.router()).await
    }

    /// As [`Scripts::kill_everywhere`].
    pub async fn kill_scripts(&self, functions: bool) -> usize {
        self.scripts().kill_everywhere(functions, self.router()).await
    }

    /// As [`Scripts::find_anywhere`].
    pub async fn find_script(&self, name: &str) -> Option<Bytes> {
        self.scripts().find_anywhere(name, self.router()).await
    }

    /// As [`Scripts::forget_everywhere`].
    pub async fn forget_scripts(&self) {
        self.scripts().forget_everywhere(self.router()).await;
    }

    /// As [`Tracking::remember`].
    pub async fn remember(&self, id: u64, keys: &[Bytes]) {
        self.tracking()
            .remember(id, keys, &self.ring(), self.router())
            .await;
    }

    /// Where keys are now, for [`TrackingClient`](crate::TrackingClient).
    #[must_use]
    pub fn placed_now(&self) -> Placed {
        Placed::now(self.router().map())
    }

    /// Number of clients, of all nodes, that wait for keys of shards led here.
    #[must_use]
    pub fn in_line(&self) -> usize {
        self.node_state().blocked_clients.len()
    }

    #[must_use]
    pub fn pubsub(&self) -> &PubSub {
        &self.node_state().pubsub
    }

    #[must_use]
    pub fn scripts(&self) -> &Scripts {
        &self.node_state().scripts
    }

    /// Bytes that this node's keys and values take.
    #[must_use]
    pub fn memory_used(&self) -> u64 {
        self.node_state().memory.used().get()
    }

    /// The largest [`Node::memory_used`] so far.
    #[must_use]
    pub fn memory_peak(&self) -> u64 {
        self.node_state().memory.used().peak()
    }

    /// The number of nodes that share this process and its memory. More than one only in `quorate dev` and in tests.
    #[must_use]
    pub fn count_in_process() -> u64 {
        nodes_here()
    }

    /// Memory of the machine, or the container's limit if that is lower. `None`: unknown.
    #[must_use]
    pub fn memory_limit(&self) -> Option<u64> {
        self.node_state().memory.limit()
    }

    /// A more precise text for an out-of-memory error from the log, if the machine's memory is short rather than
    /// `maxmemory`.
    #[must_use]
    pub fn explain(&self, error: &str) -> Option<String> {
        self.node_state().memory.explain(error)
    }

    /// The bytes of this node's keys that may be evicted.
    #[must_use]
    pub fn memory_evictable(&self) -> u64 {
        self.node_state().memory.evictable(&self.local_groups())
    }

    /// Numbers of evicted and of expired keys in this node's replicas since the node started.
    #[must_use]
    pub fn gone(&self) -> (u64, u64) {
        let of = |group: &Group| group.peek(|machine| machine.as_shard().map(Shard::gone));
        let all = self.local_groups();
        let all = all.iter().filter_map(of);
        all.fold((0, 0), |sum, one| (sum.0 + one.0, sum.1 + one.1))
    }

    /// The key's idle time in seconds, and its counter for LFU eviction. Every node counts its own clients' reads, so
    /// this asks all replicas: the idle time is the shortest and the counter the largest.
    pub async fn access_of(&self, key: &Bytes) -> (u32, u8) {
        let group = GroupId::Shard(self.ring().shard_of(key));
        self.node_state()
            .memory
            .access_of(group, key, self.router(), self.id())
            .await
    }

    /// The settings that `CONFIG SET` changes.
    #[must_use]
    pub fn settings(&self) -> &Settings {
        &self.node_state().settings
    }

    #[must_use]
    pub fn tracking(&self) -> &Tracking {
        &self.node_state().tracking
    }
}
