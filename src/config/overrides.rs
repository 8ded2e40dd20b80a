//! Values from environment variables and flags, which count as if the config file had them.

use std::path::Path;

use serde::de::DeserializeOwned;
use toml::Spanned;
use toml::de::{DeTable, DeValue, Deserializer};

use super::changes::OF_CLUSTER;
use super::check::Wrong;
use super::keys::{self, Key, Kind};
use super::node_file::{Written, is_of_one_node};
use super::{Config, ConfigError, ConfigFile, NodeFile, Secret, read, unparsable};
use quorate_base::NodeId;

/// Stands for the name of the file in errors, if there is none.
pub const NO_FILE: &str = "the configuration";
/// `quorate server` has options of its own for these keys.
const OPTIONS: [&str; 3] = ["id", "zone", "data_dir"];

/// A value for a key.
#[derive(Debug, Clone)]
pub struct Override {
    /// One of [`Override::names`].
    pub name: String,
    pub value: Secret,
    /// The variable or flag, for errors.
    pub origin: String,
}

/// The settings that overrides apply to.
#[derive(Debug, Clone, Copy)]
pub enum Base<'a> {
    File(&'a Path),
    /// Text that the program has made in place of a file.
    Text(&'a str),
}

impl Override {
    /// The names of all keys that can be overridden, such as `maxmemory` and `tls_key`.
    #[must_use]
    pub fn names() -> Vec<String> {
        let names = keys::all().into_iter().map(|key| key.flat_name());
        names.filter(|name| !OPTIONS.contains(&name.as_str())).collect()
    }

    /// Whether a node that joins a cluster can have its own value.
    #[must_use]
    pub fn is_for_joined_nodes(&self) -> bool {
        self.keys(true).next().is_some()
    }

    /// The keys that it sets in the file of a cluster, or of one node.
    fn keys(&self, of_one_node: bool) -> impl Iterator<Item = Key> {
        let named = keys::all().into_iter().filter(|key| key.flat_name() == self.name);
        named.filter_map(move |key| match (key.section, key.name.as_str()) {
            _ if !of_one_node => Some(key),
            ("cluster", "name") => Some(Key {
                section: "node",
                ..key
            }),
            ("cluster", name) => OF_CLUSTER.contains(&name).then_some(key),
            _ => Some(key),
        })
    }

    fn error(&self, key: String, reason: String) -> ConfigError {
        let file = self.origin.clone();
        ConfigError { file, key, reason }
    }

    /// The value as TOML. Errors about it will point to the byte `at`.
    fn parse(&self, key: &Key, at: usize) -> Result<Spanned<DeValue<'_>>, ConfigError> {
        let text = self.value.reveal();
        let wrong = |expected: &str| {
            let reason = format!("{text:?}: must be {expected}");
            self.error(format!("{}.{}", key.section, key.name), reason)
        };
        let value = match (key.kind, text.to_ascii_lowercase().as_str()) {
            (Kind::Switch, "yes" | "1") | (Kind::Switch | Kind::Any, "true") => DeValue::Boolean(true),
            (Kind::Switch, "no" | "0") | (Kind::Switch | Kind::Any, "false") => DeValue::Boolean(false),
            (Kind::Switch, _) => return Err(wrong("true or false")),
            (Kind::Number, _) => {
                let number = DeValue::parse(text).ok().map(Spanned::into_inner);
                let number = number.filter(DeValue::is_integer);
                // Its own parser takes "auto", and explains anything else.
                let number = number.or_else(|| (key.name == "shards").then(|| DeValue::String(text.into())));
                number.ok_or_else(|| wrong("a whole number"))?
            }
            (Kind::List, _) => {
                let words = text.split(',').map(str::trim).filter(|word| !word.is_empty());
                let items = words.map(|word| Spanned::new(at..at, DeValue::String(word.into())));
                DeValue::Array(items.collect())
            }
            _ => DeValue::String(text.into()),
        };
        Ok(Spanned::new(at..at, value))
    }
}

/// The text of a config file with overrides.
struct Layers<'a> {
    text: &'a str,
    /// `None`: the user has not written the text.
    file: Option<String>,
    overrides: &'a [Override],
    of_one_node: bool,
    /// The node of a cluster's file whose section is overridden.
    node: Option<NodeId>,
}

impl ConfigFile {
    /// As [`ConfigFile::load`], with overrides. Of two for the same key, the later one counts. Keys of `[[node]]` are set for `node`.
    ///
    /// # Errors
    /// As [`Config::load`]. An error about an override names its origin.
    pub fn load_with(
        base: Base<'_>,
        node: Option<NodeId>,
        overrides: &[Override],
    ) -> Result<ConfigFile, ConfigError> {
        let (text, file) = match base {
            Base::File(path) => (read(path)?, Some(path.display().to_string())),
            Base::Text(text) => (text.into(), None),
        };
        let layers = Layers {
            text: &text,
            file,
            overrides,
            of_one_node: is_of_one_node(&text),
            node,
        };
        let loaded = if layers.of_one_node {
            let node = NodeFile::from(layers.deserialize::<Written>()?);
            let node = node.checked(layers.file(), true);
            node.map(|node| ConfigFile::Node(Box::new(node)))
        } else {
            let config = layers.deserialize::<Config>()?.checked(layers.file(), true);
            config.map(|config| ConfigFile::Cluster(Box::new(config)))
        };
        loaded.map_err(|wrong| layers.blame(wrong))
    }
}

impl Layers<'_> {
    fn file(&self) -> &str {
        self.file.as_deref().unwrap_or(NO_FILE)
    }

    fn deserialize<T: DeserializeOwned>(&self) -> Result<T, ConfigError> {
        let in_file = |error| unparsable(self.text, self.file(), &error);
        let mut root = DeTable::parse(self.text).map_err(in_file)?;
        // Overrides get positions behind the text, by which errors are traced back to them.
        let first = self.text.len() + 1;
        let mut placed = Vec::new();
        for given in self.overrides {
            for key in given.keys(self.of_one_node) {
                let at = first + placed.len();
                let value = given.parse(&key, at)?;
                placed.push((given, format!("{}.{}", key.section, key.name)));
                if let Some(section) = self.section(root.get_mut(), key.section) {
                    section.insert(Spanned::new(at..at, key.name.into()), value);
                }
            }
        }
        T::deserialize(Deserializer::from(root)).map_err(|error| {
            let index = error.span().and_then(|span| span.start.checked_sub(first));
            match index.and_then(|index| placed.get(index)) {
                Some((given, key)) => given.error(key.clone(), error.message().into()),
                None => in_file(error),
            }
        })
    }

    /// A section of the file, which is added if it is missing. `None`: it is malformed, or the node isn't there. Later checks report both.
    fn section<'t, 'i>(&self, root: &'t mut DeTable<'i>, name: &'static str) -> Option<&'t mut DeTable<'i>> {
        let empty = Spanned::new(0..0, DeValue::Table(DeTable::new()));
        let section = root.entry(Spanned::new(0..0, name.into())).or_insert(empty);
        let is_own = |section: &&mut DeValue<'_>| {
            let id = section.get("id").and_then(|id| id.get_ref().as_integer());
            id.and_then(|id| NodeId::from_str_radix(id.as_str(), id.radix()).ok()) == self.node
        };
        let section = match section.get_mut() {
            DeValue::Array(nodes) => nodes.iter_mut().map(Spanned::get_mut).find(is_own)?,
            section => section,
        };
        match section {
            DeValue::Table(keys) => Some(keys),
            _ => None,
        }
    }

    /// The error, with the override or the line that sets the key.
    fn blame(&self, wrong: Wrong) -> ConfigError {
        let own = format!("node {}: ", self.node.unwrap_or_default());
        let path = wrong.key.replace(&own, "node.");
        let sets_it = |given: &&Override| {
            let mut keys = given.keys(self.of_one_node);
            keys.any(|key| path == format!("{}.{}", key.section, key.name))
        };
        match (self.overrides.iter().rfind(sets_it), &self.file) {
            (Some(given), _) => given.error(path, wrong.reason),
            (None, Some(file)) => wrong.in_file(self.text, file),
            (None, None) => wrong.in_file("", NO_FILE),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Port, Reads, Setting};

    const CLUSTER: &str = include_str!("../../cluster-configs/three-nodes.toml");
    const NODE: &str = include_str!("../../cluster-configs/new-node.toml");

    fn overrides(given: &str) -> Vec<Override> {
        let one = |(name, value): (&str, &str)| Override {
            name: name.into(),
            value: value.to_owned().into(),
            origin: name.to_uppercase(),
        };
        let pairs = given.split(' ').filter_map(|pair| pair.split_once('='));
        pairs.map(one).collect()
    }

    fn load(text: &str, given: &str) -> Result<ConfigFile, String> {
        ConfigFile::load_with(Base::Text(text), Some(2), &overrides(given)).map_err(|e| e.to_string())
    }

    #[test]
    fn all_sizes_take_units() {
        for size in ["1.5Mi", "1536KiB", "1_572_864"] {
            let given = format!("maxmemory=2Gi snapshot_log_bytes={size} memcached_item_bytes={size}");
            let ConfigFile::Cluster(config) = load(CLUSTER, &given).unwrap() else {
                panic!("not the file of a cluster");
            };
            let limits = &config.limits;
            assert_eq!(
                [
                    limits.maxmemory,
                    limits.snapshot_log_bytes,
                    limits.memcached_item_bytes
                ],
                [2 << 30, 3 << 19, 3 << 19]
            );
        }
    }

    #[test]
    fn values_of_all_types_replace_those_of_the_file() {
        let given = "shards=7 shards=9 reads=lease debug_commands=yes maxmemory=2gb requirepass=007 client=db2:6379 \
                     tls_ports=client,admin tls_key=/k tls_certificate=/c latency_tracking=false timeout=30";
        let Ok(ConfigFile::Cluster(config)) = load(CLUSTER, given) else {
            panic!("{:?}", load(CLUSTER, given));
        };
        let cluster = &config.cluster;
        assert_eq!((cluster.shards, cluster.reads), (9, Reads::Lease));
        assert!(cluster.debug_commands && config.limits.maxmemory == 2 << 30);
        assert_eq!(config.access.requirepass.reveal(), "007");
        assert_eq!(config.tls.ports, [Port::Client, Port::Admin]);
        let clients: Vec<_> = config
            .nodes
            .iter()
            .map(|node| node.addresses().remove(0).1)
            .collect();
        assert_eq!(clients, ["127.0.0.1:7001", "db2:6379", "127.0.0.1:7003"]);
        let values = config.setting_values();
        assert_eq!(
            (
                values[&Setting::LatencyTracking].number,
                values[&Setting::Timeout].number
            ),
            (0, 30)
        );
    }

    #[test]
    fn a_node_that_joins_takes_what_its_own_file_could_have() {
        let given = "name=shop threads=2 txn_ms=4000 databases=4 shards=9 requirepass=x";
        let Ok(ConfigFile::Node(node)) = load(NODE, given) else {
            panic!("{:?}", load(NODE, given));
        };
        assert_eq!((node.name.as_deref(), node.section.threads), (Some("shop"), 2));
        let cluster = Config::parse(CLUSTER, "t.toml").expect("valid");
        let settings = node.changes.apply(&cluster.shared());
        let config = settings.config(Vec::new(), cluster.placement(), "data".into());
        assert_eq!((config.timeouts.txn_ms, config.cluster.databases), (4000, 4));
        let taken: Vec<bool> = overrides(given)
            .iter()
            .map(Override::is_for_joined_nodes)
            .collect();
        assert_eq!(taken, [true, true, true, true, false, true]);
    }

    #[test]
    fn errors_name_the_override() {
        for (given, expected) in [
            (
                "txn_ms=5s",
                "TXN_MS: timeouts.txn_ms: \"5s\": must be a whole number",
            ),
            ("databases=70000", "DATABASES: cluster.databases: invalid value"),
            (
                "debug_commands=maybe",
                "DEBUG_COMMANDS: cluster.debug_commands: \"maybe\": must be true",
            ),
            (
                "maxmemory=much",
                "MAXMEMORY: limits.maxmemory: \"much\" is not a size",
            ),
            (
                "tls_ports=client,redis",
                "TLS_PORTS: tls.ports: unknown variant `redis`",
            ),
            ("client=6379", "CLIENT: node.client: \"6379\" is not an address"),
            ("threads=65", "THREADS: node.threads: 65: must be"),
            ("timeout=soon", "TIMEOUT: settings.timeout: \"soon\": argument"),
            (
                "tls_ports=client",
                "the configuration: tls.certificate: must be set",
            ),
        ] {
            for text in [CLUSTER, NODE] {
                let error = load(text, &format!("archive_days=3 {given} hz=20")).expect_err(given);
                assert!(error.starts_with(expected), "{expected:?} is not {error:?}");
            }
        }
    }

    #[test]
    fn errors_of_the_file_keep_their_lines() {
        let dir = tempfile::tempdir().expect("a directory can be made");
        let file = dir.path().join("q.toml");
        for wrong in ["shards = \"4\"", "shards = 0", "shards = "] {
            std::fs::write(&file, CLUSTER.replace("shards = 4", wrong)).expect("it can be written");
            let with = ConfigFile::load_with(Base::File(&file), Some(1), &overrides("timeout=1"));
            assert_eq!(with, Err(ConfigFile::load(&file).expect_err(wrong)));
        }
    }
}
