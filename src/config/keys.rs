//! Lists the keys of config files and their types. It asks the sections' `Deserialize` implementations, so a new key needs no entry here.

use std::cell::Cell;
use std::iter::once;

use serde::de::value::{Error, MapDeserializer};
use serde::de::{DeserializeOwned, Deserializer, Error as _, IntoDeserializer, Visitor};
use serde::forward_to_deserialize_any;

use super::addresses::WrittenNode;
use super::settings::keys as setting_keys;
use super::{
    AccessSection, ArchiveSection, ClusterSection, LimitsSection, PeersSection, Timeouts, TlsSection,
};

/// The type of a value.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    Text,
    Number,
    Switch,
    List,
    /// The key takes several types, and parses text by itself.
    Any,
    Section(&'static [&'static str]),
}

/// A key of a config file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Key {
    pub section: &'static str,
    pub name: String,
    pub kind: Kind,
}

impl Key {
    /// Its name outside of a file. The section precedes only names that say too little by themselves, such as `key` and `dir`.
    pub(super) fn flat_name(&self) -> String {
        match self.section {
            "archive" | "tls" | "peers" => format!("{}_{}", self.section, self.name),
            _ => self.name.clone(),
        }
    }
}

/// All keys of a cluster's config file.
pub(super) fn all() -> Vec<Key> {
    let settings = setting_keys().map(|name| Key {
        section: "settings",
        name,
        kind: Kind::Any,
    });
    let sections = [
        of::<ClusterSection>("cluster"),
        of::<Timeouts>("timeouts"),
        of::<LimitsSection>("limits"),
        of::<ArchiveSection>("archive"),
        of::<AccessSection>("access"),
        of::<TlsSection>("tls"),
        of::<PeersSection>("peers"),
        of::<WrittenNode>("node"),
    ];
    sections.into_iter().flatten().chain(settings).collect()
}

fn of<T: DeserializeOwned>(section: &'static str) -> Vec<Key> {
    let asked = Cell::new(Kind::Text);
    // A probe always ends with an error.
    drop(T::deserialize(Probe(&asked)));
    let Kind::Section(names) = asked.get() else {
        return Vec::new();
    };
    let key = |name: &&str| {
        drop(T::deserialize(MapDeserializer::new(once((*name, Probe(&asked))))));
        Key {
            section,
            name: (*name).into(),
            kind: asked.get(),
        }
    };
    names.iter().map(key).collect()
}

/// A deserializer without data, which notes what it is asked for.
struct Probe<'a>(&'a Cell<Kind>);

impl Probe<'_> {
    fn note<T>(self, kind: Kind) -> Result<T, Error> {
        self.0.set(kind);
        Err(Error::custom("a probe has no data"))
    }
}

macro_rules! note {
    ($($kind:ident: $($method:ident)*;)*) => {$($(
        fn $method<V: Visitor<'de>>(self, _: V) -> Result<V::Value, Error> {
            self.note(Kind::$kind)
        }
    )*)*};
}

impl<'de> Deserializer<'de> for Probe<'_> {
    type Error = Error;

    note! {
        Text: deserialize_str deserialize_string;
        Number: deserialize_u8 deserialize_u16 deserialize_u32 deserialize_u64 deserialize_i64;
        Switch: deserialize_bool;
        List: deserialize_seq;
        Any: deserialize_any;
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_some(self)
    }

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        names: &'static [&'static str],
        _: V,
    ) -> Result<V::Value, Error> {
        self.note(Kind::Section(names))
    }

    forward_to_deserialize_any! {
        i8 i16 i32 f32 f64 char bytes byte_buf unit unit_struct newtype_struct tuple tuple_struct map enum identifier ignored_any
    }
}

impl IntoDeserializer<'_> for Probe<'_> {
    type Deserializer = Self;

    fn into_deserializer(self) -> Self {
        self
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Config;

    #[test]
    fn all_sections_are_listed_and_only_keys_of_one_meaning_share_a_name() {
        let keys = all();
        for section in of::<Config>("") {
            assert!(keys.iter().any(|key| key.section == section.name), "{section:?}");
        }
        let mut names: Vec<String> = keys.iter().map(Key::flat_name).collect();
        names.sort();
        let twice = names.windows(2).filter(|pair| pair[0] == pair[1]);
        assert_eq!(twice.map(|pair| &pair[0]).collect::<Vec<_>>(), ["archive_days"]);
    }
}
