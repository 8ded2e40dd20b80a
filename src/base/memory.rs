//! Memory settings in Redis's notation: eviction policies (`maxmemory-policy`) and sizes.

use std::fmt;
use std::str::FromStr;

use serde::{Serialize, Serializer};

/// Which keys to evict when memory is full (`maxmemory-policy`).
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Policy {
    #[default]
    NoEviction,
    AllKeysLru,
    AllKeysLfu,
    AllKeysRandom,
    VolatileLru,
    VolatileLfu,
    VolatileRandom,
    VolatileTtl,
    AllKeysLrm,
    VolatileLrm,
    AllKeysS3Fifo,
    VolatileS3Fifo,
}

impl Policy {
    /// In the order in which Redis lists those that it has.
    pub const ALL: [Policy; 12] = [
        Policy::VolatileLru,
        Policy::VolatileLfu,
        Policy::VolatileRandom,
        Policy::VolatileTtl,
        Policy::VolatileLrm,
        Policy::VolatileS3Fifo,
        Policy::AllKeysLru,
        Policy::AllKeysLfu,
        Policy::AllKeysRandom,
        Policy::AllKeysLrm,
        Policy::AllKeysS3Fifo,
        Policy::NoEviction,
    ];

    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Policy::NoEviction => "noeviction",
            Policy::AllKeysLru => "allkeys-lru",
            Policy::AllKeysLfu => "allkeys-lfu",
            Policy::AllKeysRandom => "allkeys-random",
            Policy::VolatileLru => "volatile-lru",
            Policy::VolatileLfu => "volatile-lfu",
            Policy::VolatileRandom => "volatile-random",
            Policy::VolatileTtl => "volatile-ttl",
            Policy::AllKeysLrm => "allkeys-lrm",
            Policy::VolatileLrm => "volatile-lrm",
            Policy::AllKeysS3Fifo => "allkeys-s3fifo",
            Policy::VolatileS3Fifo => "volatile-s3fifo",
        }
    }

    /// True if the policy evicts only keys that have an expiry.
    #[must_use]
    pub const fn only_volatile(self) -> bool {
        matches!(
            self,
            Policy::VolatileLru
                | Policy::VolatileLfu
                | Policy::VolatileRandom
                | Policy::VolatileTtl
                | Policy::VolatileLrm
                | Policy::VolatileS3Fifo
        )
    }

    /// True if the policy depends on how often a key is used.
    #[must_use]
    pub const fn is_lfu(self) -> bool {
        matches!(self, Policy::AllKeysLfu | Policy::VolatileLfu)
    }

    /// True if the policy depends on when a key was last used.
    #[must_use]
    pub const fn is_lru(self) -> bool {
        matches!(self, Policy::AllKeysLru | Policy::VolatileLru)
    }

    /// True if the policy depends on when a key was last modified.
    #[must_use]
    pub const fn is_lrm(self) -> bool {
        matches!(self, Policy::AllKeysLrm | Policy::VolatileLrm)
    }

    /// True if the policy first evicts keys that were not used again after they were added.
    #[must_use]
    pub const fn is_s3fifo(self) -> bool {
        matches!(self, Policy::AllKeysS3Fifo | Policy::VolatileS3Fifo)
    }

    /// Inverse of `as u64`; unknown codes yield the default.
    #[must_use]
    pub fn from_code(code: u64) -> Policy {
        let found = Policy::ALL.into_iter().find(|policy| *policy as u64 == code);
        found.unwrap_or_default()
    }
}

impl fmt::Display for Policy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

impl Serialize for Policy {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(self.name())
    }
}

impl FromStr for Policy {
    type Err = String;

    fn from_str(text: &str) -> Result<Policy, String> {
        let found = Policy::ALL
            .into_iter()
            .find(|policy| policy.name().eq_ignore_ascii_case(text));
        found.ok_or_else(|| {
            let names: Vec<&str> = Policy::ALL.into_iter().map(Policy::name).collect();
            format!("argument(s) must be one of the following: {}", names.join(", "))
        })
    }
}

/// Parses a size as Redis does: `512mb`, `1k` (1000), `1kb` (1024), or bytes without a unit. Also takes
/// `2Gi`, `2GiB` and fractions of a unit, which are rounded up to whole bytes. `None` for invalid text and for
/// sizes that don't fit.
#[must_use]
pub fn parse_bytes(text: &str) -> Option<u64> {
    let end = text.find(|c: char| !c.is_ascii_digit() && c != '.');
    let (number, unit) = text.split_at(end.unwrap_or(text.len()));
    let factor: u128 = match unit.to_ascii_lowercase().as_str() {
        "" | "b" => 1,
        "k" => 1000,
        "kb" | "ki" | "kib" => 1 << 10,
        "m" => 1_000_000,
        "mb" | "mi" | "mib" => 1 << 20,
        "g" => 1_000_000_000,
        "gb" | "gi" | "gib" => 1 << 30,
        "t" => 1_000_000_000_000,
        "tb" | "ti" | "tib" => 1 << 40,
        _ => return None,
    };
    let (whole, fraction) = number
        .split_once('.')
        .filter(|_| factor > 1)
        .unwrap_or((number, "0"));
    let scaled = |digits: &str| digits.parse::<u64>().ok().map(|n| u128::from(n) * factor);
    let divisor = 10_u128.checked_pow(u32::try_from(fraction.len()).ok()?)?;
    u64::try_from(scaled(whole)? + scaled(fraction)?.div_ceil(divisor)).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_are_parsed_as_in_redis_and_kubernetes() {
        let cases = [
            ("0", Some(0)),
            ("512mb", Some(512 << 20)),
            ("1K", Some(1000)),
            ("1kB", Some(1024)),
            ("2g", Some(2_000_000_000)),
            ("3b", Some(3)),
            ("18446744073709551615", Some(u64::MAX)),
            ("18446744073709551615k", None),
            ("", None),
            ("mb", None),
            ("-1", None),
            ("5zz", None),
            ("2Gi", Some(2 << 30)),
            ("2GiB", Some(2 << 30)),
            ("512Mi", Some(512 << 20)),
            ("1Ti", Some(1 << 40)),
            ("1.5Gi", Some(3 << 29)),
            ("1.05k", Some(1050)),
            ("0.0001k", Some(1)),
            ("1.5", None),
            ("1.Gi", None),
            ("1.2.3Gi", None),
            ("16777216Ti", None),
        ];
        for (text, bytes) in cases {
            assert_eq!(parse_bytes(text), bytes, "{text}");
        }
    }

    #[test]
    fn policies_keep_their_names_and_codes() {
        for policy in Policy::ALL {
            assert_eq!(policy.name().to_uppercase().parse(), Ok(policy));
            assert_eq!(Policy::from_code(policy as u64), policy);
        }
        assert!("lru".parse::<Policy>().is_err());
    }
}
