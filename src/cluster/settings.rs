//! The values that settings have on this node. For each, the first of these counts:
//!
//! 1. what the cluster has stored, by `CONFIG SET` (`machine/settings.rs`; `metadata/settings.rs` keeps this node up to date)
//! 2. what was set only in memory: by `DEBUG`
//! 3. the config file, or what the node inherits in its place
//! 4. Redis's default

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use serde::Serialize;

use quorate_base::events::Events;
use quorate_base::memory::Policy;
use quorate_config::Reads;
pub use quorate_config::{Setting, SettingValue};
use quorate_machine::Eviction;
use quorate_machine::settings::StoredSettings;
use quorate_raft::LeaseScope;

/// A node's settings. Cheap to clone. A read is a single atomic load.
#[derive(Debug, Clone)]
pub struct Settings {
    values: Arc<[AtomicU64; Setting::ALL.len()]>,
    sources: Arc<Mutex<Sources>>,
    /// Locked while the node's replicas are told what the settings are.
    pub(super) applying: Arc<Mutex<()>>,
    /// Locked while a change that isn't stored is sent to all nodes.
    pub(super) changing: Arc<tokio::sync::Mutex<()>>,
}

#[derive(Debug, Default)]
struct Sources {
    stored: Arc<StoredSettings>,
    /// The stored values that this program understands.
    understood: BTreeMap<Setting, SettingValue>,
    unstored: BTreeMap<Setting, SettingValue>,
    file: BTreeMap<Setting, SettingValue>,
}

/// A setting that doesn't simply have its default, for operators.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct SettingStatus {
    pub name: &'static str,
    pub value: String,
    /// `"cluster"`, `"memory"` or `"file"`; see the module.
    pub source: &'static str,
    /// The value in this node's config file, if that has one.
    pub file: Option<String>,
}

impl Sources {
    /// The value of a setting and where it is from, unless that is the default.
    fn find(&self, setting: Setting) -> Option<(&SettingValue, &'static str)> {
        let all = [
            (&self.understood, "cluster"),
            (&self.unstored, "memory"),
            (&self.file, "file"),
        ];
        all.into_iter()
            .find_map(|(values, source)| Some((values.get(&setting)?, source)))
    }
}

impl Settings {
    /// `file`: the values in the config file.
    #[must_use]
    pub fn new(file: BTreeMap<Setting, SettingValue>) -> Settings {
        let settings = Settings {
            values: Arc::new([const { AtomicU64::new(0) }; Setting::ALL.len()]),
            sources: Arc::default(),
            applying: Arc::default(),
            changing: Arc::default(),
        };
        settings.set_file(file);
        settings
    }

    fn change<T>(&self, change: impl FnOnce(&mut Sources) -> T) -> T {
        let mut sources = self.sources.lock();
        let result = change(&mut sources);
        for &setting in Setting::ALL {
            let value = sources
                .find(setting)
                .map_or(setting.default_value(), |(value, _)| value.number);
            self.values[setting as usize].store(value, Ordering::Relaxed);
        }
        result
    }

    pub(crate) fn set_file(&self, file: BTreeMap<Setting, SettingValue>) {
        self.change(|sources| sources.file = file);
    }

    /// Changes settings in this node's memory only.
    pub fn set(&self, changes: &[(Setting, u64)]) {
        self.change(|sources| {
            sources
                .unstored
                .extend(changes.iter().map(|&(setting, value)| (setting, value.into())));
        });
    }

    /// The newest stored settings that this node knows.
    #[must_use]
    pub fn stored(&self) -> Arc<StoredSettings> {
        Arc::clone(&self.sources.lock().stored)
    }

    /// Takes stored settings if they are newer. Returns whether they are.
    pub fn learn(&self, stored: &Arc<StoredSettings>) -> bool {
        self.change(|sources| {
            if stored.version() <= sources.stored.version() {
                return false;
            }
            let (known, actions) = (sources.stored.shard_actions(), stored.shard_actions());
            for action in actions.iter().rev().filter(|action| !known.contains(action)) {
                tracing::info!("shards, at {}: {}", quorate_base::date::text(action.at), action.text);
            }
            let understood = understand(stored);
            for (setting, value) in &understood {
                sources.unstored.remove(setting);
                let in_file = sources.file.get(setting).filter(|in_file| *in_file != value);
                if let Some(in_file) = in_file.filter(|_| sources.understood.get(setting) != Some(value)) {
                    let (name, value, in_file) = (setting.name(), setting.show(value), setting.show(in_file));
                    tracing::warn!(
                        "{name} is {value:?} from CONFIG SET, which overrides {in_file:?} in the config file. `QUORATE SETTINGS RESET \
                         {name}` reverts to the file's value"
                    );
                }
            }
            (sources.stored, sources.understood) = (Arc::clone(stored), understood);
            true
        })
    }

    /// The settings of `CONFIG` that were given a value anywhere.
    #[must_use]
    pub fn status(&self) -> Vec<SettingStatus> {
        let sources = self.sources.lock();
        let named = Setting::ALL.iter().filter(|setting| !setting.names().is_empty());
        let status = |&setting: &Setting| {
            let (value, source) = sources.find(setting)?;
            Some(SettingStatus {
                name: setting.name(),
                value: setting.show(value),
                source,
                file: sources.file.get(&setting).map(|value| setting.show(value)),
            })
        };
        named.filter_map(status).collect()
    }

    /// The value of a setting. Policies and events are numbers here.
    #[must_use]
    pub fn get(&self, setting: Setting) -> u64 {
        self.values[setting as usize].load(Ordering::Relaxed)
    }

    /// As [`Settings::get`], with the text of patterns. This takes a lock.
    #[must_use]
    pub fn value(&self, setting: Setting) -> SettingValue {
        let sources = self.sources.lock();
        sources
            .find(setting)
            .map_or(setting.default_value().into(), |(value, _)| value.clone())
    }

    /// Bytes that the node's keys may take. 0: no limit.
    #[must_use]
    pub fn maxmemory(&self) -> u64 {
        self.get(Setting::MaxMemory)
    }

    #[must_use]
    pub fn maxmemory_policy(&self) -> Policy {
        Policy::from_code(self.get(Setting::MaxMemoryPolicy))
    }

    /// The policy, with the keys that it spares.
    #[must_use]
    pub fn eviction(&self) -> Eviction {
        // Under one lock, since a single `CONFIG SET` may both start eviction and protect keys from it.
        let sources = self.sources.lock();
        let text = sources
            .find(Setting::NeverEvict)
            .and_then(|(value, _)| value.text.as_deref());
        let protection = text
            .unwrap_or_default()
            .parse()
            .expect("values are checked when they are read");
        Eviction::new(self.maxmemory_policy(), protection)
    }

    /// Which replicas of this node ask for read leases.
    pub(crate) fn lease_scope(&self) -> LeaseScope {
        match self.get(Setting::Reads) {
            reads if reads == Reads::Local as u64 => LeaseScope::Voters,
            reads if reads == Reads::Lease as u64 => LeaseScope::Leader,
            _ => LeaseScope::Nobody,
        }
    }

    /// Keys that eviction looks at before it picks one.
    #[must_use]
    pub(crate) fn maxmemory_samples(&self) -> u64 {
        self.get(Setting::MaxMemorySamples)
    }

    #[must_use]
    pub(crate) fn lfu_log_factor(&self) -> u64 {
        self.get(Setting::LfuLogFactor)
    }

    /// In minutes.
    #[must_use]
    pub(crate) fn lfu_decay_time(&self) -> u64 {
        self.get(Setting::LfuDecayTime)
    }

    #[must_use]
    pub fn notify_keyspace_events(&self) -> Events {
        Events::from_code(self.get(Setting::NotifyKeyspaceEvents))
    }

    /// The keyspace events to record. `None` if there is no channel for them.
    #[must_use]
    pub(crate) fn selected_events(&self) -> Option<Events> {
        let wanted = self.notify_keyspace_events();
        (wanted.has(Events::KEYSPACE) || wanted.has(Events::KEYEVENT)).then_some(wanted)
    }

    /// A script is stopped after this time. The value 0 stands for the longest one, a day.
    #[must_use]
    pub(crate) fn script_time_limit(&self) -> Duration {
        const DAY_MS: u64 = 86_400_000;
        let ms = Some(self.get(Setting::ScriptTimeLimit)).filter(|ms| *ms > 0);
        Duration::from_millis(ms.unwrap_or(DAY_MS).min(DAY_MS))
    }

    /// The slow log has commands that took at least this many microseconds. `None`: it has none.
    #[must_use]
    pub fn slowlog_log_slower_than(&self) -> Option<u64> {
        let value = self.get(Setting::SlowlogLogSlowerThan);
        (value.cast_signed() >= 0).then_some(value)
    }

    #[must_use]
    pub fn slowlog_max_len(&self) -> usize {
        usize::try_from(self.get(Setting::SlowlogMaxLen)).unwrap_or(usize::MAX)
    }

    /// The latency monitor records events of at least this many milliseconds. `None`: it records none.
    #[must_use]
    pub fn latency_monitor_threshold(&self) -> Option<u64> {
        Some(self.get(Setting::LatencyMonitorThreshold)).filter(|ms| *ms > 0)
    }

    /// A client is disconnected after this time without a request. `None`: never.
    #[must_use]
    pub fn timeout(&self) -> Option<Duration> {
        Some(self.get(Setting::Timeout))
            .filter(|seconds| *seconds > 0)
            .map(Duration::from_secs)
    }

    /// A new connection is probed after this time without traffic. Zero: never.
    #[must_use]
    pub fn tcp_keepalive(&self) -> Duration {
        Duration::from_secs(self.get(Setting::TcpKeepalive))
    }

    /// Maximum number of keys that a node tracks for clients with caches. 0: no limit.
    #[must_use]
    pub(crate) fn tracking_table_max_keys(&self) -> u64 {
        self.get(Setting::TrackingTableMaxKeys)
    }

    /// Whether expired keys are removed even if nobody reads them.
    #[must_use]
    pub(crate) fn active_expire(&self) -> bool {
        self.get(Setting::ActiveExpire) != 0
    }

    #[must_use]
    pub fn latency_tracking(&self) -> bool {
        self.get(Setting::LatencyTracking) != 0
    }
}

/// Parses the stored values. A node of a later release may have stored some that this one doesn't know.
fn understand(stored: &StoredSettings) -> BTreeMap<Setting, SettingValue> {
    let parse = |(name, value): (&String, &String)| {
        let setting = Setting::named(name.as_bytes());
        let parsed = setting.and_then(|setting| Some((setting, setting.read(value).ok()?)));
        if parsed.is_none() {
            tracing::warn!("this release doesn't know the stored setting {name} = {value:?}, and ignores it");
        }
        parsed
    };
    stored.values().iter().filter_map(parse).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_machine::settings::SettingsChange;

    #[test]
    fn stored_values_count_before_those_in_memory_in_the_file_and_the_defaults() {
        let settings = Settings::new([(Setting::MaxMemory, 7.into())].into());
        assert_eq!(
            (settings.maxmemory(), settings.maxmemory_policy()),
            (7, Policy::NoEviction)
        );
        assert_eq!(
            (settings.slowlog_log_slower_than(), settings.timeout()),
            (Some(10_000), None)
        );
        settings
            .clone()
            .set(&[(Setting::MaxMemory, 8), (Setting::Timeout, 3)]);
        assert_eq!(settings.maxmemory(), 8);

        let mut stored = StoredSettings::default();
        let mut store = |values: &[(&str, Option<&str>)]| {
            let values = values
                .iter()
                .map(|&(name, value)| (name.into(), value.map(String::from)));
            stored.change(SettingsChange::Values(values.collect()));
            Arc::new(stored.clone())
        };
        let first = store(&[
            ("maxmemory", Some("9")),
            ("of-a-later-release", Some("1")),
            ("slowlog-log-slower-than", Some("-1")),
        ]);
        assert!(settings.learn(&first));
        assert_eq!(
            (settings.maxmemory(), settings.slowlog_log_slower_than()),
            (9, None)
        );
        let status = &settings.status()[0];
        assert_eq!((status.source, status.file.as_deref()), ("cluster", Some("7")));

        assert!(settings.learn(&store(&[("maxmemory", None)])) && !settings.learn(&first));
        assert_eq!(settings.maxmemory(), 7);
    }
}
