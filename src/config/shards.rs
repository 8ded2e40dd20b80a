//! `shards = "auto"`. Like a number, it describes how a cluster is created. A node of a cluster that exists takes that one's number.
//!
//! It finds that number in the layout in its data directory or, if that is empty, in the layout of the first peer that has a cluster.

use std::fmt;

use serde::Deserializer;
use serde::de::{Error, Unexpected, Visitor};

use super::Config;
use quorate_base::limits::SHARDS_MAX;
use quorate_ring::sharding::fair_number;

/// Stands for `"auto"` until the nodes have been read.
const AUTO: u16 = u16::MAX;

struct Shards;

impl Visitor<'_> for Shards {
    type Value = u16;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "\"auto\", or a number from 1 to {SHARDS_MAX}")
    }

    fn visit_u64<E: Error>(self, number: u64) -> Result<u16, E> {
        self.visit_i64(i64::try_from(number).unwrap_or(i64::MAX))
    }

    fn visit_i64<E: Error>(self, number: i64) -> Result<u16, E> {
        let shards = u16::try_from(number).ok().filter(|shards| *shards != AUTO);
        shards.ok_or_else(|| E::invalid_value(Unexpected::Signed(number), &self))
    }

    fn visit_str<E: Error>(self, text: &str) -> Result<u16, E> {
        if text.eq_ignore_ascii_case("auto") {
            return Ok(AUTO);
        }
        Err(E::invalid_value(Unexpected::Str(text), &self))
    }
}

pub(super) fn number_or_auto<'de, D: Deserializer<'de>>(deserializer: D) -> Result<u16, D::Error> {
    // TOML takes the type only as a hint, and passes text on, too.
    deserializer.deserialize_u16(Shards)
}

impl Config {
    pub(super) fn resolve_auto_shards(&mut self) {
        if self.cluster.shards == AUTO {
            let nodes = self.nodes.len();
            self.auto_shards = true;
            self.cluster.shards = fair_number(1, nodes, self.cluster.replication.min(nodes));
        }
    }

    /// Whether the file has `shards = "auto"`. Then `cluster.shards` is the number with which a new cluster begins.
    #[must_use]
    pub fn has_auto_shards(&self) -> bool {
        self.auto_shards
    }

    /// This configuration for the existing cluster with this [layout](Config::layout). `None` if it names a number of shards itself, or
    /// differs in anything else.
    #[doc(hidden)]
    #[must_use]
    pub fn adapted_to(&self, layout: &str) -> Option<Config> {
        let rest = layout
            .strip_prefix(self.cluster.name.as_str())?
            .strip_prefix(": ")?;
        let (number, rest) = rest.split_once(' ')?;
        let mut config = self.clone();
        config.cluster.shards = number
            .parse::<u16>()
            .ok()
            .filter(|shards| (1..=SHARDS_MAX).contains(shards))?;
        config.auto_shards = rest.starts_with("shards (auto)");
        (self.auto_shards && config.layout() == layout).then_some(config)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{ConfigError, SharedSettings};

    fn with(shards: &str) -> Result<Config, ConfigError> {
        let shipped = include_str!("../../cluster-configs/five-nodes.toml");
        Config::parse(
            &shipped.replace("shards = 8", &format!("shards = {shards}")),
            "t.toml",
        )
    }

    #[test]
    fn auto_gives_each_node_a_replica_and_reaches_nodes_that_join() {
        let config = with("\"auto\"").expect("valid");
        assert_eq!(config.cluster.shards, 3);
        let told = SharedSettings::try_from(String::from(config.shared())).expect("read");
        let joined =
            told.only_permanent()
                .expect("valid")
                .config(Vec::new(), config.placement(), "data".into());
        assert!(joined.has_auto_shards());
        assert_eq!(joined.layout(), config.layout());
        for wrong in ["\"many\"", "65535", "-1", "true"] {
            let error = with(wrong).expect_err(wrong).to_string();
            assert!(
                error.contains("cluster.shards") && error.contains("\"auto\", or"),
                "{error}"
            );
        }
    }

    #[test]
    fn only_auto_adapts_and_only_to_another_number_of_shards() {
        let [auto, three, eight] = ["\"auto\"", "3", "8"].map(|shards| with(shards).expect("valid"));
        for created in [&auto, &three, &eight] {
            assert_eq!(auto.adapted_to(&created.layout()).as_ref(), Some(created));
        }
        assert_eq!(three.adapted_to(&eight.layout()), None);
        assert_eq!(auto.adapted_to(&(eight.layout() + ",6")), None);
        assert_eq!(
            auto.adapted_to(&eight.layout().replace("8 shards", "0 shards")),
            None
        );
    }
}
