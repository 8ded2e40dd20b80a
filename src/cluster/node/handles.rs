//! Hands out a node's components, with shortcuts to what most requests need of them.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::time::Instant;

use super::Node;
use crate::control_plane::backups::cluster_copy::Copier;
use crate::control_plane::feeds::Feeds;
use crate::control_plane::metadata::config_edits::ConfigRecord;
use crate::control_plane::metadata::settings::ClusterSettings;
use crate::control_plane::metadata::users::ClusterUsers;
use crate::control_plane::placement::handover::Leaving;
use crate::data_plane::blocking::queued_client::QueuedClient;
use crate::data_plane::executor::Answered;
use crate::data_plane::executor::computed::functions::Functions;
use crate::data_plane::executor::context::Context;
use crate::data_plane::executor::interactive::Drafts;
use crate::data_plane::executor::planner::Planner;
use crate::data_plane::executor::shards::versions::versions;
use crate::data_plane::executor::turns::KeyTurns;
use crate::data_plane::numbered::outcome::OutcomeLookup;
use crate::data_plane::numbered::questions::Questions;
use crate::data_plane::numbered::sessions::ClientSessions;
use crate::rpc::known_users::KnownUsers;
use quorate_base::{Millis, Result};
use quorate_host::BoxFuture;
use quorate_machine::commands::Waits;
use quorate_machine::{Command, Condition, Rules};
use quorate_ring::Ring;
use quorate_txn::{Execution, Outcome};

impl Node {
    #[must_use]
    pub fn planner(&self) -> &Planner {
        &self.parts().basics.planner
    }

    #[must_use]
    pub fn drafts(&self) -> &Drafts {
        &self.parts().batching.drafts
    }

    #[must_use]
    pub fn key_turns(&self) -> &KeyTurns {
        &self.parts().basics.key_turns
    }

    #[must_use]
    pub fn functions(&self) -> &Functions {
        &self.parts().computing.functions
    }

    #[must_use]
    pub fn lookup(&self) -> &OutcomeLookup {
        &self.parts().services.lookup
    }

    #[must_use]
    pub fn sessions(&self) -> &ClientSessions {
        &self.parts().services.sessions
    }

    #[must_use]
    pub fn questions(&self) -> &Questions {
        &self.parts().services.questions
    }

    #[must_use]
    pub fn copier(&self) -> &Arc<Copier> {
        &self.parts().services.copier
    }

    #[must_use]
    pub fn cluster_users(&self) -> &Arc<ClusterUsers> {
        &self.parts().services.cluster_users
    }

    #[must_use]
    pub fn cluster_settings(&self) -> &ClusterSettings {
        &self.parts().services.cluster_settings
    }

    #[must_use]
    pub fn leaving(&self) -> &Leaving {
        &self.parts().services.leaving
    }

    #[must_use]
    pub fn feeds(&self) -> &Feeds {
        &self.parts().feeding.feeds
    }

    /// The users as this node knows them.
    #[must_use]
    pub fn users(&self) -> &KnownUsers {
        &self.node_state().users
    }

    #[must_use]
    pub fn config_record(&self) -> &ConfigRecord {
        &self.node_state().config_record
    }

    /// As `Executor::execute`.
    pub fn execute<'a>(&'a self, context: &'a Context, request: Execution) -> BoxFuture<'a, Result<Outcome>> {
        self.parts().batching.executor.execute(context, request)
    }

    /// As `Executor::execute_each`.
    pub fn execute_each<'a>(
        &'a self,
        context: &'a Context,
        shard: u16,
        commands: Vec<Command>,
        since: Option<u64>,
    ) -> impl Future<Output = Result<Answered>> + Send {
        self.parts()
            .batching
            .executor
            .execute_each(context, shard, commands, since)
    }

    /// As `Independent::settled`.
    #[must_use]
    pub fn settled(&self, shard: u16) -> u64 {
        self.parts().basics.independent.settled(shard)
    }

    /// The versions of keys, as conditions for a later request. With `is_watch`, leaders remember the keys that are absent.
    pub fn versions<'a>(
        &'a self,
        context: &'a Context,
        keys: &'a [Bytes],
        is_watch: bool,
    ) -> BoxFuture<'a, Result<Vec<Condition>>> {
        let reader = &self.parts().basics.reader;
        Box::pin(versions(self.planner(), reader, context, keys, is_watch))
    }

    /// As `Waiters::join_wait_queues`.
    #[must_use]
    pub fn join_wait_queues(&self, waits: &Waits, since: Instant) -> QueuedClient {
        self.parts().basics.waiters.join_wait_queues(waits, since)
    }

    /// As `ClusterTime::now`.
    #[must_use]
    pub fn now(&self) -> Millis {
        self.parts().basics.time.now()
    }

    /// As `ClusterTime::precise_now`.
    #[must_use]
    pub fn precise_now(&self) -> quorate_base::Micros {
        self.parts().basics.time.precise_now()
    }

    /// As `Planner::ring`.
    #[must_use]
    pub fn ring(&self) -> Arc<Ring> {
        self.parts().basics.planner.ring()
    }

    /// As `Planner::databases`.
    #[must_use]
    pub fn databases(&self) -> u16 {
        self.parts().basics.planner.databases()
    }

    /// As `Planner::request_timeout`.
    #[must_use]
    pub fn request_timeout(&self) -> Duration {
        self.parts().basics.planner.request_timeout()
    }

    /// As `Planner::agreed_rules`.
    pub(crate) fn agreed_rules(&self) -> Rules {
        self.parts().basics.planner.agreed_rules()
    }
}
