//! Reads and their answers, as they travel between nodes.

use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::feed::Page;
use crate::map::ClusterMap;
use crate::settings::StoredSettings;
use crate::users::Users;
use crate::{Command, Condition, Decision, Fate, KeyContent, Libraries, Read, Seen, SessionReport, Terms};
use quorate_base::{AttemptId, Reply, RequestId, encoded_as};

#[derive(Serialize, Deserialize)]
#[serde(remote = "Read")]
enum ReadFormat {
    Run {
        commands: Vec<Command>,
        terms: Terms,
        seed: u64,
        versions: bool,
        misses: bool,
    },
    Status(RequestId),
    Staged(Vec<AttemptId>),
    Values {
        keys: Vec<Bytes>,
        most: u64,
    },
    Functions(u64),
    Map(u64),
    Users(u64),
    Pipeline {
        commands: Vec<Command>,
        seed: u64,
        misses: bool,
        since: Option<u64>,
    },
    Settings,
    Captured {
        feed: u64,
        from: u64,
    },
    Session(RequestId),
}

#[derive(Serialize, Deserialize)]
#[serde(remote = "Seen")]
enum SeenFormat {
    Run {
        replies: Vec<Reply>,
        touched: Vec<Condition>,
        missed: Vec<Bytes>,
    },
    Conflict,
    Decision(Decision),
    Request(Fate),
    Staged(Vec<AttemptId>),
    Nothing,
    Values {
        held: Vec<KeyContent>,
        touched: Terms,
    },
    TooMuch(u64),
    Functions(Option<Libraries>),
    Map(Option<Box<ClusterMap>>),
    Users(Option<Arc<Users>>),
    Moved,
    Pipeline {
        replies: Vec<Reply>,
        missed: Vec<Bytes>,
        unchanged: usize,
        settled: u64,
    },
    Settings(Arc<StoredSettings>),
    Captured(Box<Page>),
    Session(SessionReport),
    WatchInDoubt,
}

encoded_as! {
    Read: ReadFormat,
    Seen: SeenFormat,
}
