//! A consumer rebuilds the workload's keys from a backup and a change feed, while faults hit. Now and then it takes another backup or an
//! export, reads the feed up to its position, and compares the states.

use std::cell::Cell;
use std::net::SocketAddr;
use std::rc::Rc;
use std::time::Duration;

use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use redis_protocol::resp2::types::BytesFrame as Frame;
use serde_json::Value;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::{Instant, timeout};
use turmoil::net::TcpStream;

use crate::client::{Client, Sent, TIMEOUT, command, text};
use crate::history::Shared;
use crate::verify::until;
use crate::workload::{ACCOUNTS, OPENING};
use crate::world::{World, client_address};
use test_support::consumer::{Backup, Consumer, Rule, Rules, create_request, sync_request};

const FEED: &str = "feed";
/// The pause after a failed request.
const PAUSE: Duration = Duration::from_millis(50);
/// The longest time between two backups.
const BACKUP_MS: u64 = 4000;
/// The most entries in one reply.
const COUNT: u64 = 50;
/// How long a feed and its first backup may take without faults.
const BEGINS: Duration = Duration::from_secs(20);

fn rules() -> Rules {
    let rules = [
        ("a:", Rule::Total(OPENING * ACCOUNTS.cast_signed())),
        ("c:", Rule::Counts),
        ("n:", Rule::Counts),
        ("l:", Rule::Grows),
        ("u:", Rule::Equals("m:")),
        ("m:", Rule::Equals("u:")),
        ("f:", Rule::Equals("g:")),
        ("g:", Rule::Equals("f:")),
        ("r:", Rule::Any),
        ("b:", Rule::Any),
    ];
    rules.map(|(prefix, rule)| (prefix.into(), rule)).into()
}

impl World<'_> {
    /// Starts the consumer, which ends after `stop`. In most runs it has its first backup before the first fault.
    pub fn start_consumer(&mut self, stop: Rc<Cell<bool>>) {
        self.run_for(Duration::from_millis(300));
        let follower = Follower {
            nodes: (0..self.hosts.len()).map(client_address).collect(),
            client: Client::new(client_address(0)),
            history: Rc::clone(&self.history),
            rng: SmallRng::seed_from_u64(self.rng.random()),
        };
        let has_begun = Rc::new(Cell::new(false));
        let beginning = Rc::clone(&has_begun);
        self.sim.client("consumer", async move {
            let ended = follower.run(&beginning, &stop).await;
            ended.unwrap_or_else(|why| panic!("{why}"));
            Ok(())
        });
        let (waits, limit) = (self.rng.random_bool(0.7), self.sim.elapsed() + BEGINS);
        while waits && !has_begun.get() {
            assert!(
                self.sim.elapsed() < limit,
                "the feed has not begun after {BEGINS:?}"
            );
            self.step();
        }
    }
}

struct Follower {
    nodes: Vec<SocketAddr>,
    client: Client,
    history: Shared,
    rng: SmallRng,
}

impl Follower {
    async fn run(mut self, has_begun: &Cell<bool>, stop: &Cell<bool>) -> Result<(), String> {
        until(PAUSE, async || self.create().await).await;
        let first = until(PAUSE, async || self.take_backup().await).await;
        let mut consumer = Consumer::new(rules(), first)?;
        has_begun.set(true);
        while !stop.get() {
            let next = Instant::now() + Duration::from_millis(self.rng.random_range(0..BACKUP_MS));
            while Instant::now() < next && !stop.get() {
                self.read(&mut consumer, COUNT).await?;
            }
            if let Some(backup) = self.take_backup().await {
                self.compare(&mut consumer, &backup).await?;
            }
        }
        let last = until(PAUSE, async || self.take_backup().await).await;
        self.compare(&mut consumer, &last).await?;
        for _ in 0..consumer.transactions {
            self.history.count("transactions read from a feed");
        }
        Ok(())
    }

    fn switch_node(&mut self) {
        let node = self.nodes[self.rng.random_range(0..self.nodes.len())];
        self.client.switch_to(node);
    }

    /// The reply, whether it is an error or not.
    async fn send(&mut self, words: &[&str]) -> Option<Frame> {
        match self.client.send(&[command(words)]).await {
            Sent::Replied(mut replies) => replies.pop(),
            Sent::Never | Sent::Lost => None,
        }
    }

    async fn create(&mut self) -> Option<()> {
        self.switch_node();
        let reply = self.send(&create_request(FEED, &rules())).await?;
        self.history.tell(|| format!("FEED CREATE: {reply:?}"));
        match reply {
            Frame::Error(why) if !why.starts_with("BUSYKEY") => None,
            _ => Some(()),
        }
    }

    /// Tries once to take a backup or an export with a position in the feed.
    async fn take_backup(&mut self) -> Option<Backup> {
        self.switch_node();
        if self.rng.random_bool(0.5) {
            let export = Backup::of_export(&self.sync(None).await?, FEED, &rules())?;
            self.history.count("exports with a position");
            return Some(export);
        }
        let reply = self.send(&["QUORATE", "BACKUP", "BEGIN"]).await?;
        self.history.tell(|| format!("BACKUP BEGIN: {reply:?}"));
        let begun: Value = serde_json::from_str(&text(&reply)?).expect("JSON");
        let shards = begun["shards"].as_array().expect("shards").iter();
        let copies: Vec<&str> = shards.filter_map(|shard| shard["copy"].as_str()).collect();
        let mut files = Vec::new();
        for copy in &copies {
            files.push(self.sync(Some(copy)).await?);
        }
        self.send(&[&["QUORATE", "BACKUP", "END"], &copies[..]].concat())
            .await;
        let backup = Backup::of_shards(&files, begun["feeds"][0]["id"].as_str()?, &rules())?;
        self.history.count("backups with a position");
        Some(backup)
    }

    async fn sync(&self, copy: Option<&str>) -> Option<Vec<u8>> {
        let mut replies = Vec::new();
        let receiving = async {
            let mut stream = TcpStream::connect(self.client.node).await?;
            stream.write_all(sync_request(copy).as_bytes()).await?;
            stream.read_to_end(&mut replies).await
        };
        timeout(TIMEOUT, receiving).await.ok()?.ok()?;
        Some(replies)
    }

    async fn compare(&mut self, consumer: &mut Consumer, backup: &Backup) -> Result<(), String> {
        while let left @ 1.. = consumer.entries_until(backup)? {
            self.read(consumer, left.min(COUNT)).await?;
        }
        self.history.count("states rebuilt from a feed");
        consumer.compare(backup)
    }

    /// Applies up to `count` entries, if a node answers.
    async fn read(&mut self, consumer: &mut Consumer, count: u64) -> Result<(), String> {
        let (count, after) = (count.to_string(), consumer.position());
        let request = ["XREAD", "COUNT", &count, "BLOCK", "300", "STREAMS", FEED, after];
        let Some(reply) = self.client.done(&request).await else {
            self.switch_node();
            tokio::time::sleep(PAUSE).await;
            return Ok(());
        };
        for entry in items(&reply).iter().flat_map(|stream| items(&items(stream)[1])) {
            let id = text(&items(entry)[0]).expect("an id");
            let fields: Vec<String> = items(&items(entry)[1]).iter().filter_map(text).collect();
            self.history
                .tell(|| format!("the consumer reads {id}: {:.200}", fields.join(" ")));
            consumer.apply(&id, &fields)?;
        }
        if self.rng.random_bool(0.05) {
            self.switch_node();
        }
        Ok(())
    }
}

fn items(frame: &Frame) -> &[Frame] {
    match frame {
        Frame::Array(items) => items,
        Frame::Null => &[],
        other => panic!("XREAD has replied {other:?} instead of a list"),
    }
}
