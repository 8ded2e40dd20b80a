//! Changes the settings that the first coordinator's group stores, and keeps this node's copy up to date.
//!
//! ```text
//!  CONFIG SET ─▶ the first coordinator's log ─▶ the gateway tells all nodes, and then answers
//!  a node that has missed that ─▶ asks the nodes with the group's replicas, once a second and with each new link
//! ```
//!
//! A node also keeps its copy on disk (`start/following.rs`), so its replicas start with the settings that it had. Otherwise it
//! could evict keys by the limits of its config file before it reaches a leader.

use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use tokio::time::{Instant, timeout};

use super::config_edits::{ConfigEdits, ConfigRecord, ConfigValues, RecordKind};
use crate::data_plane::executor::context::Context;
use crate::data_plane::executor::planner::Planner;
use crate::data_plane::executor::shards::writer::Writer;
use crate::data_plane::executor::time::ClusterTime;
use crate::data_plane::memory::Memory;
use crate::rpc::agreed::HOME;
use crate::rpc::errors::{not_read, unexpected};
use crate::rpc::messages::{PeerReply, PeerRequest};
use crate::rpc::router::Router;
use crate::settings::{Setting, SettingValue, Settings};
use quorate_base::{Millis, Result};
use quorate_machine::settings::{SettingsChange, StoredSettings};
use quorate_machine::{Body, Coordinator, Machine, Read, Response, Seen};

/// Time for a change to reach another node. Nodes that are not linked are retried for so long, because a starting node gets its links one
/// after another.
const SPREAD_TIMEOUT: Duration = Duration::from_secs(1);
/// How often a node asks for newer settings.
const POLL_EVERY: Duration = Duration::from_secs(1);
/// How long a start waits for the newest settings. The first coordinator may have no leader.
const START_TIMEOUT: Duration = Duration::from_secs(5);

/// Puts settings into effect on this node. It holds no router, because the router's service holds it. Cheap to clone.
#[derive(Clone)]
pub(crate) struct LocalSettings {
    pub settings: Settings,
    pub memory: Memory,
}

impl LocalSettings {
    /// Changes settings in this node's memory only.
    pub(crate) fn set_settings(&self, changes: &[(Setting, u64)], router: &Router) {
        self.settings.set(changes);
        self.apply_settings(router);
    }

    /// Takes stored settings if they are newer.
    pub(crate) fn learn_settings(&self, stored: &Arc<StoredSettings>, router: &Router) {
        if self.settings.learn(stored) {
            self.apply_settings(router);
        }
    }

    /// Tells the parts of the node that don't read the settings themselves.
    pub(crate) fn apply_settings(&self, router: &Router) {
        // Otherwise, after two changes at the same time, events might be recorded as the earlier one wants.
        let _one_at_a_time = self.settings.applying.lock();
        // A slow command may have several steps, so shorter ones matter, too.
        let slow = self.settings.slowlog_log_slower_than();
        router.slow_steps().remember_from(slow.map(|micros| micros / 4));
        let wanted = self.settings.selected_events();
        for group in router.groups() {
            group.interest(|interest, _| interest.notices.select(wanted));
        }
    }

    /// Waits until no node uses the old settings for evictions and memory reports any more.
    pub(crate) async fn settle(&self, router: &Router) {
        self.memory.settle(&router.linked(), router.me(), router).await;
    }

    /// Looks for newer stored settings until the runtime ends. Wakes no group.
    pub(crate) async fn follow_settings(self, router: Router) {
        let mut links = router.watch_links();
        loop {
            let stored = |machine: &Machine| machine.as_coordinator().map(Coordinator::settings).cloned();
            let home = router.group(HOME);
            if let Some(stored) = home.and_then(|home| home.peek(stored)) {
                self.learn_settings(&stored, &router);
            }
            let (replicas, limit) = (router.map().replicas(HOME), Instant::now() + POLL_EVERY);
            let request = PeerRequest::StoredSettings(self.settings.stored().version());
            let asked = router.linked().into_iter().filter(|node| replicas.contains(node));
            for (_, reply) in router.ask_nodes(asked, &request, limit).await {
                if let PeerReply::StoredSettings(Some(stored)) = reply {
                    self.learn_settings(&stored, &router);
                }
            }
            // Either way it is time to ask again.
            let _ = timeout(POLL_EVERY, links.changed()).await;
        }
    }
}

pub struct ClusterSettings {
    pub(crate) router: Router,
    pub(crate) settings: Settings,
    pub(crate) local_settings: LocalSettings,
    pub(crate) planner: Arc<Planner>,
    pub(crate) time: Arc<ClusterTime>,
    pub(crate) writer: Arc<Writer>,
}

impl ClusterSettings {
    /// `CONFIG SET`. Returns when the change is in effect on all linked nodes.
    ///
    /// # Errors
    /// All but [`Error::Unknown`] mean that nothing was changed.
    pub async fn change_settings(
        &self,
        context: &Context,
        changes: Vec<(Setting, SettingValue)>,
    ) -> Result<()> {
        if changes.is_empty() {
            return Ok(());
        }
        let values = changes
            .iter()
            .map(|(setting, value)| (setting.name().into(), Some(setting.show(value))));
        self.store(context, SettingsChange::Values(values.collect()))
            .await
    }

    /// Removes stored values, so that the config files count again.
    ///
    /// # Errors
    /// As [`ClusterSettings::change_settings`].
    pub async fn reset_settings(&self, context: &Context, settings: &[Setting]) -> Result<()> {
        let values = settings.iter().map(|setting| (setting.name().into(), None));
        self.store(context, SettingsChange::Values(values.collect()))
            .await
    }

    /// Lets the values that were edited in this node's config replace the stored ones. Tries until that has succeeded.
    pub async fn apply_config(&self, now: ConfigValues, record: &ConfigRecord) {
        let before = record.last(RecordKind::Settings).await;
        if before.as_ref() == Some(&now) {
            return;
        }
        while let Some(before) = &before
            && let Err(error) = self.store_edits(before, &now).await
        {
            tracing::warn!("the edited settings of the config are not in effect yet: {error}");
            tokio::time::sleep(POLL_EVERY).await;
        }
        record.keep(RecordKind::Settings, now).await;
    }

    async fn store_edits(&self, before: &ConfigValues, now: &ConfigValues) -> Result<()> {
        let stored = self.newest_settings().await?;
        let mut edits = ConfigEdits::of(stored.config_edits().as_bytes());
        let (edited, mut values) = (edits.add(before, now), stored.values());
        if edited.is_empty() {
            return Ok(());
        }
        // A stored value is replaced and not removed. Otherwise nodes whose files are still old would go back to those, and might evict
        // keys by a limit that nobody wants any more.
        values.retain(|name, _| edited.contains(name) && now.contains_key(name));
        let new = values.keys().map(|name| (name.clone(), now.get(name).cloned()));
        let change = SettingsChange::of_config(new.collect(), edits.note());
        self.store(&Context::default(), change).await?;
        for name in values.keys() {
            tracing::info!("{name} was edited in the config, which replaces the value of CONFIG SET");
        }
        Ok(())
    }

    /// Records that a backup of this moment is complete.
    ///
    /// # Errors
    /// As [`ClusterSettings::change_settings`].
    pub async fn note_backup(&self, time: Millis) -> Result<()> {
        self.store(
            &Context::default(),
            SettingsChange::BackedUp(time.min(self.time.now())),
        )
        .await
    }

    /// Records whether this cluster has taken the place of another, so that clients of that one may go on here.
    ///
    /// # Errors
    /// As [`ClusterSettings::change_settings`].
    pub async fn note_replaced(&self, cluster: u128, is_replaced: bool) -> Result<()> {
        let stored = self.newest_settings().await?;
        if stored.replaced_clusters().any(|id| id == cluster) == is_replaced {
            return Ok(());
        }
        self.store(&Context::default(), stored.replacing(cluster, is_replaced))
            .await
    }

    pub(crate) async fn store(&self, context: &Context, change: SettingsChange) -> Result<()> {
        match self
            .writer
            .change(context, Body::Settings(Box::new(change)))
            .await?
        {
            Response::Done => {}
            other => return Err(unexpected(&PeerReply::Response(other))),
        }
        match self.newest_settings().await {
            Ok(stored) => self.spread_settings(&PeerRequest::NewSettings(stored)).await,
            Err(error) => tracing::warn!(
                "the settings were changed, but the other nodes could not be notified and will pick up the change later: {error}"
            ),
        }
        Ok(())
    }

    /// Changes settings in the memory of all nodes.
    pub async fn change_until_restart(&self, changes: Vec<(Setting, u64)>) {
        // All nodes must get two changes in the same order, or their settings would differ.
        let _one_at_a_time = self.settings.changing.lock().await;
        self.local_settings.set_settings(&changes, &self.router);
        self.spread_settings(&PeerRequest::Settings(changes)).await;
    }

    /// Tells the other nodes of a change that this one has taken.
    async fn spread_settings(&self, request: &PeerRequest) {
        let (map, limit) = (self.router.map().get(), Instant::now() + SPREAD_TIMEOUT);
        let peers = map.nodes.keys().copied().filter(|node| *node != self.router.me());
        let told = join_all(peers.map(|node| super::tell(&self.router, node, request, limit)));
        let (told, ()) = tokio::join!(told, self.local_settings.settle(&self.router));
        let missed = told.iter().filter(|told| !**told).count();
        if missed > 0 {
            tracing::warn!("{missed} node(s) have not acknowledged a settings change");
        }
    }

    /// The newest stored settings. They are in effect on this node when this returns.
    ///
    /// # Errors
    /// No leader has answered in time.
    pub async fn newest_settings(&self) -> Result<Arc<StoredSettings>> {
        let deadline = Instant::now() + self.planner.request_timeout();
        let reply = self
            .router
            .ask(HOME, &PeerRequest::Read(Read::Settings), deadline)
            .await;
        match reply.map_err(not_read)? {
            PeerReply::Seen(Seen::Settings(stored)) => {
                self.local_settings.learn_settings(&stored, &self.router);
                Ok(stored)
            }
            other => Err(unexpected(&other)),
        }
    }

    /// Waits until the newest stored settings are in effect here, but no longer than [`START_TIMEOUT`].
    pub async fn settings_settled(&self) {
        if !matches!(timeout(START_TIMEOUT, self.newest_settings()).await, Ok(Ok(_))) {
            tracing::warn!("this node has not yet confirmed that its settings are up to date");
        }
    }
}
