//! Applies the commands that PostgreSQL transactions emit to a cluster: once, atomically and in commit order.
//!
//! ```text
//!                ┌─▶ slot: the order ─▶ postgres::stream ─┐
//!  install.sql ──┤                                        ├─▶ queue ─▶ batch ─▶ cluster
//!                └─▶ outbox: the rows ─▶ postgres::outbox ─┘                       │
//!                       ▲                                                          │
//!                       └──────────── deletes what the ledger has ─────────────────┘
//! ```
//!
//! A command is a row of the outbox. The cluster stores a ledger of the SQL transactions that it has applied, and changes it in the same
//! transaction as the data. Rows are deleted only afterwards. So a crash, a failover or a restore leads to rows that are read again, which
//! the ledger tells from new ones. The slot only says which transaction is next: without it, a search of the outbox does.
//!
//! `ledger`, `commit`, `queue` and `batch` decide without I/O, and `simulation` tests them. `worker` drives them. `session` feeds it from
//! the slot, `recovery` without one, and `run` starts again after failures. `setup` and `repair` have the one-off commands.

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
mod ledger;
mod letter;
mod metrics;
mod postgres;
mod queue;
mod recovery;
mod repair;
mod requirements;
mod run;
mod session;
mod setup;
#[cfg(test)]
mod simulation;
mod wal;
mod worker;

use std::fmt;
use std::str::FromStr;

pub use cluster::client_options;
pub use error::Error;
pub use postgres::url::Url;
pub use repair::Retry;
pub use setup::migration;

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
    fn ledger_key(&self) -> String {
        format!("{KEYS}{self}")
    }

    fn dead_letters_key(&self) -> String {
        format!("{KEYS}{self}:dead")
    }
}
