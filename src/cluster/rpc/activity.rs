//! What nodes tell each other about their keys, clients and events (`control_plane/activity/`).

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use quorate_base::{Millis, NodeId};
use quorate_machine::glob::matches;

#[derive(Debug, Clone, Serialize, Deserialize)]
pub enum ActivityRequest {
    /// Any replica of a shard: its count of these keys.
    Keys(KeyScope),
    /// Any node: its busiest clients.
    Clients,
    /// Any node: the events that it remembers.
    Events,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub enum ActivityReply {
    Keys {
        count: Arc<KeyCount>,
        age_ms: u64,
    },
    /// The count is under way. A later request gets it.
    Counting,
    Clients(Vec<BusyClient>),
    Events(Vec<Event>),
}

/// The keys that a viewer may read, in every database.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum KeyScope {
    All,
    /// Those that one of these selectors allows.
    Matching(Vec<KeySelector>),
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct KeySelector {
    /// Glob patterns.
    pub patterns: Vec<Bytes>,
    /// Names that are not allowed although they may match.
    pub except: Vec<Bytes>,
}

impl KeyScope {
    #[must_use]
    pub fn has(&self, name: &[u8]) -> bool {
        let allows = |selector: &KeySelector| {
            selector.patterns.iter().any(|pattern| matches(pattern, name))
                && !selector.except.iter().any(|other| other == name)
        };
        match self {
            KeyScope::All => true,
            KeyScope::Matching(selectors) => selectors.iter().any(allows),
        }
    }
}

/// What the keys of a [`KeyScope`] take in one shard or in several. Bytes are those that count towards `maxmemory`, for one replica.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyCount {
    pub keys: u64,
    pub bytes: u64,
    /// Both lists begin with the most bytes.
    pub largest: Vec<LargeKey>,
    pub prefixes: Vec<Prefix>,
    /// Whether some prefixes are left out.
    pub lacks_prefixes: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LargeKey {
    pub database: u16,
    /// The beginning of its name, and the length of all of it.
    pub name: Bytes,
    pub name_bytes: usize,
    /// As `TYPE` replies.
    pub kind: String,
    /// `None` unless it is a collection.
    pub elements: Option<u64>,
    pub bytes: u64,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Prefix {
    pub database: u16,
    /// Ends with a colon. Empty for the keys that have no prefix.
    pub text: Bytes,
    pub keys: u64,
    pub bytes: u64,
    /// Otherwise both figures are lower bounds.
    pub is_exact: bool,
}

/// The connections that have their host, name and user in common.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct BusyClient {
    pub host: String,
    pub name: Bytes,
    pub user: Bytes,
    pub nodes: BTreeSet<NodeId>,
    pub connections: u64,
    /// These three are rates per second, once a node has measured them.
    pub commands: u64,
    pub bytes_in: u64,
    pub bytes_out: u64,
    /// The last command of the connection with the most commands.
    pub command: String,
}

/// A change that a node has noticed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Event {
    /// By that node's clock.
    pub at: Millis,
    pub kind: EventKind,
    /// What has changed, under the same name on all nodes.
    pub subject: String,
    /// Has no keys, values or passwords.
    pub text: String,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum EventKind {
    Node,
    Leader,
    Move,
    Setting,
    User,
    Backup,
    Warning,
    /// The end of a warning.
    Resolved,
}

impl EventKind {
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            EventKind::Node => "node",
            EventKind::Leader => "leader",
            EventKind::Move => "move",
            EventKind::Setting => "setting",
            EventKind::User => "user",
            EventKind::Backup => "backup",
            EventKind::Warning => "warning",
            EventKind::Resolved => "resolved",
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_base::codec;

    /// The bytes of wire version 20.
    #[test]
    fn requests_and_replies_are_encoded_as_in_the_version_that_they_came_with() {
        let selector = KeySelector {
            patterns: vec!["p".into()],
            except: vec!["e".into()],
        };
        let ask = ActivityRequest::Keys(KeyScope::Matching(vec![selector]));
        assert_eq!(codec::encode(&ask).unwrap(), [0, 1, 1, 1, 1, b'p', 1, 1, b'e']);
        let key = LargeKey {
            database: 3,
            name: "k".into(),
            name_bytes: 4,
            kind: "t".into(),
            elements: Some(5),
            bytes: 6,
        };
        let prefix = Prefix {
            database: 3,
            text: ":".into(),
            keys: 7,
            bytes: 8,
            is_exact: true,
        };
        let count = Arc::new(KeyCount {
            keys: 1,
            bytes: 2,
            largest: vec![key],
            prefixes: vec![prefix],
            lacks_prefixes: false,
        });
        let client = BusyClient {
            host: "h".into(),
            name: "n".into(),
            user: "u".into(),
            nodes: [2].into(),
            connections: 3,
            commands: 4,
            bytes_in: 5,
            bytes_out: 6,
            command: "c".into(),
        };
        let event = Event {
            at: 9,
            kind: EventKind::Resolved,
            subject: "s".into(),
            text: "t".into(),
        };
        let cases: [(ActivityReply, &[u8]); 4] = [
            (
                ActivityReply::Keys { count, age_ms: 9 },
                b"\0\x01\x02\x01\x03\x01k\x04\x01t\x01\x05\x06\x01\x03\x01:\x07\x08\x01\0\x09",
            ),
            (ActivityReply::Counting, &[1]),
            (
                ActivityReply::Clients(vec![client]),
                b"\x02\x01\x01h\x01n\x01u\x01\x02\x03\x04\x05\x06\x01c",
            ),
            (ActivityReply::Events(vec![event]), b"\x03\x01\x09\x07\x01s\x01t"),
        ];
        for (reply, bytes) in cases {
            assert_eq!(codec::encode(&reply).unwrap(), bytes);
        }
    }
}
