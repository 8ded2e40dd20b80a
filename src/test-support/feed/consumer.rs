//! A consumer that knows only the format of the entries. It runs their changes as Redis commands on a shard of its own.

use std::collections::BTreeMap;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use quorate_base::database::key_in;
use quorate_base::{GroupId, Millis, Reply};
use quorate_machine::commands::{self, Where};
use quorate_machine::values::stream::{self, Id};
use quorate_machine::values::{Blob, Value};
use quorate_machine::{Batch, Command, Machine, Origin, Response, Shard};
use serde_json::Value as Json;

use super::{KEY, running};

const DATABASES: u16 = 16;

/// Keys with their values and expiries.
pub type Content = BTreeMap<Bytes, (Value, Option<Millis>)>;

/// The stored keys of these shards, expired ones included, without feeds.
pub fn content_of<'a>(shards: impl IntoIterator<Item = &'a Shard>) -> Content {
    let mut content = Content::new();
    for shard in shards {
        let keys = shard.keyspace().databases().flat_map(|(number, database)| {
            let key = move |name| key_in(number, &Bytes::copy_from_slice(name));
            database.iter().map(move |it| key(it.name()))
        });
        let keys: Vec<Bytes> = keys.filter(|key| !shard.keyspace().is_feed(key)).collect();
        for (key, held) in content_at(shard, &keys) {
            assert!(content.insert(key, held).is_none(), "feed: two shards have a key");
        }
    }
    content
}

/// Those of the keys that the shard has, which is much faster than a walk over all slots. A lock counts as the string that `GET` returns.
pub fn content_at(shard: &Shard, keys: &[Bytes]) -> Content {
    let held = |key: &Bytes| {
        let stored = shard.keyspace().get(key)?;
        let value = match stored.value().as_str() {
            Some(text) => Value::Str(Blob::from(&text.to_bytes()[..])),
            None => stored.value().to_value(),
        };
        Some((key.clone(), (value, stored.expires())))
    };
    keys.iter().filter_map(held).collect()
}

#[derive(Debug, Clone, PartialEq)]
pub struct Entry {
    pub id: Id,
    pub fields: BTreeMap<String, String>,
}

/// All entries of the feed, which is on this shard.
pub fn entries_of(shard: &Shard) -> Vec<Entry> {
    let stored = shard.keyspace().get(&KEY).expect("the feed exists");
    let stream = stream::of(stored.value()).expect("a feed is a stream");
    let text = |bytes: &[u8]| String::from_utf8(bytes.to_vec()).expect("a field is UTF-8");
    let entries = stream.range(..).map(|(id, fields)| {
        let words: Vec<&[u8]> = fields.items().collect();
        let fields = words.chunks(2).map(|it| (text(it[0]), text(it[1]))).collect();
        Entry { id, fields }
    });
    entries.collect()
}

/// Parses a command of a client that has selected this database.
pub fn command_in(database: u16, words: &[Bytes]) -> Command {
    let spec = commands::find(&words[0]).expect("a known command");
    let at = Where {
        database,
        databases: DATABASES,
    };
    commands::parse_plain_in(spec, &words[1..], at).expect("valid arguments")
}

fn bytes_of(word: &Json) -> Bytes {
    match word.as_str() {
        Some(text) => Bytes::from(text.to_string()),
        None => {
            let encoded = word["base64"].as_str().expect("a string or base64");
            STANDARD.decode(encoded).expect("valid base64").into()
        }
    }
}

fn command_of(change: &Json) -> Command {
    let name = change["op"].as_str().expect("a command").split(' ');
    let args = change["args"].as_array().expect("arguments");
    let args = change.get("key").into_iter().chain(args).map(bytes_of);
    let words: Vec<Bytes> = name.map(|it| Bytes::from(it.to_string())).chain(args).collect();
    let database = change["db"].as_u64().and_then(|it| u16::try_from(it).ok());
    command_in(database.expect("a database"), &words)
}

/// What an entry was.
#[derive(Debug, PartialEq)]
pub enum Taken {
    Mark,
    /// A part of a transaction, but not the last one.
    Part,
    Transaction(Vec<Json>),
}

/// Its clock stands at 0, so keys expire only when the feed says so.
pub struct Consumer {
    machine: Machine,
    index: u64,
    /// The parts of an oversized transaction so far.
    parts: Vec<String>,
}

impl Consumer {
    /// A consumer that has loaded a backup.
    pub fn new(backup: &Content) -> Consumer {
        let mut consumer = Consumer {
            machine: Machine::new(GroupId::Shard(0)),
            index: 0,
            parts: Vec::new(),
        };
        let puts = backup.iter().map(|(key, held)| Command::Put {
            key: key.clone(),
            value: Some(held.clone()),
        });
        consumer.run(puts.collect());
        consumer
    }

    fn run(&mut self, commands: Vec<Command>) {
        self.index += 1;
        let batch = Batch {
            origin: Origin { node: 1, nonce: 0 },
            time: 0,
            seed: 0,
            requests: vec![running(commands)],
        };
        let answers = self.machine.apply(self.index, batch);
        let is_done =
            matches!(&answers[..], [(_, Response::Replies(all))] if !all.iter().any(Reply::is_error));
        assert!(is_done, "feed: the changes are answered with {answers:?}");
    }

    pub fn take(&mut self, Entry { id, fields }: &Entry) -> Taken {
        let number = |name| fields.get(name).map_or(Ok(1), |it| it.parse::<usize>());
        self.parts.push(fields["changes"].clone());
        assert_eq!(number("part"), Ok(self.parts.len()), "feed: the part in {id}");
        if number("part") != number("parts") {
            return Taken::Part;
        }
        let text = std::mem::take(&mut self.parts).concat();
        let changes: Vec<Json> = serde_json::from_str(&text).expect("a JSON array");
        let is_mark = fields.contains_key("mark");
        assert_eq!(changes.is_empty(), is_mark, "feed: only marks have no changes");
        if is_mark {
            return Taken::Mark;
        }
        self.run(changes.iter().map(command_of).collect());
        Taken::Transaction(changes)
    }

    pub fn shard(&self) -> &Shard {
        self.machine.as_shard().expect("a shard")
    }

    pub fn content(&self) -> Content {
        content_of([self.shard()])
    }

    /// The sum of the numbers at these keys.
    pub fn total(&self, accounts: &[Bytes]) -> i64 {
        let keyspace = self.shard().keyspace();
        let balances = accounts
            .iter()
            .filter_map(|key| keyspace.get(key)?.value().as_str());
        let number = |text: Bytes| String::from_utf8_lossy(&text).parse::<i64>().expect("a balance");
        balances.map(|text| number(text.to_bytes())).sum()
    }
}
