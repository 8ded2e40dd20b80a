//! Applies the commands that PostgreSQL transactions emit to a cluster: once, atomically and in commit order.
//!
//! ```text
//!  install.sql ─▶ WAL ─▶ postgres::stream ─▶ commit ─▶ queue ─▶ batch ─▶ cluster
//!                              ▲                         │
//!                              └─────── confirms ────────┘
//! ```
//!
//! The cluster stores how far the WAL has been applied, and changes that position in the same transaction as the data. The slot is
//! confirmed only afterwards. So a crash leads to redeliveries, which the position tells from new commits.
//!
//! `position`, `commit`, `queue` and `batch` decide without I/O, and `simulation` tests them. `session` drives them while this relay has
//! the slot, `run` gets it again after failures, and `setup` has the one-off commands.

#![warn(unreachable_pub)]

/// Whether the simulation has switched this rule off, to see that its checker notices.
macro_rules! mutant {
    ($name:ident) => {{
        #[cfg(test)]
        let is_on = crate::simulation::MUTANT.get() == Some(crate::simulation::Mutant::$name);
        #[cfg(not(test))]
        let is_on = false;
        is_on
    }};
}

mod batch;
mod cluster;
mod commit;
mod error;
mod metrics;
mod position;
mod postgres;
mod queue;
mod requirements;
mod run;
mod session;
mod setup;
#[cfg(test)]
mod simulation;

use std::fmt;
use std::str::FromStr;

pub use cluster::client_options;
pub use error::Error;
pub use postgres::url::Url;

/// The relay between one PostgreSQL database and one cluster.
pub struct Relay {
    pub url: Url,
    pub name: Name,
}

/// The name of a replication slot. Its characters need no quoting in replication commands, which have no parameters.
#[derive(Debug, Clone)]
pub struct Name(String);

impl FromStr for Name {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Name, Self::Err> {
        let is_plain = text
            .bytes()
            .all(|byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'_'));
        if is_plain && (1..64).contains(&text.len()) {
            Ok(Name(text.into()))
        } else {
            Err("use 1 to 63 lower-case letters, digits and underscores")
        }
    }
}

impl fmt::Display for Name {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// How the keys of all relays begin.
const KEYS: &str = "{quorate}:relay:";

impl Name {
    fn position_key(&self) -> String {
        format!("{KEYS}{self}")
    }

    fn dead_letters_key(&self) -> String {
        format!("{KEYS}{self}:dead")
    }
}
