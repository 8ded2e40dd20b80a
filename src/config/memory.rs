//! Deserializes settings in Redis's notation: sizes like `512mb`, and eviction policies.

use std::fmt;

use serde::Deserializer;
use serde::de::{Error, Visitor};
use toml::de::DeValue;

use quorate_base::Policy;
use quorate_base::memory::parse_bytes;

struct Bytes;

impl Visitor<'_> for Bytes {
    type Value = u64;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("bytes as a number, or text like \"512mb\"")
    }

    fn visit_u64<E: Error>(self, bytes: u64) -> Result<u64, E> {
        Ok(bytes)
    }

    fn visit_i64<E: Error>(self, bytes: i64) -> Result<u64, E> {
        let given = u64::try_from(bytes);
        given.map_err(|_| E::custom(format!("{bytes} is not a size")))
    }

    fn visit_str<E: Error>(self, text: &str) -> Result<u64, E> {
        // Variables and flags may have a number as the file would, such as `16_777_216`.
        let given = parse_bytes(text).or_else(|| {
            let value = DeValue::parse(text).ok()?;
            let number = value.get_ref().as_integer()?;
            u64::from_str_radix(number.as_str(), number.radix()).ok()
        });
        given.ok_or_else(|| E::custom(format!("{text:?} is not a size such as \"512mb\" or \"2Gi\"")))
    }
}

struct Name;

impl Visitor<'_> for Name {
    type Value = Policy;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("text like \"allkeys-lru\"")
    }

    fn visit_str<E: Error>(self, text: &str) -> Result<Policy, E> {
        text.parse().map_err(|why| E::custom(format!("{text:?}: {why}")))
    }
}

/// Reads a size, given as a number of bytes or as text.
///
/// # Errors
/// Another type, a negative number, or text that is not a size.
pub(super) fn bytes<'de, D: Deserializer<'de>>(deserializer: D) -> Result<u64, D::Error> {
    deserializer.deserialize_any(Bytes)
}

/// Reads an eviction policy's name.
///
/// # Errors
/// Another type, or an unknown name.
pub(super) fn policy<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Policy, D::Error> {
    deserializer.deserialize_str(Name)
}
