//! Some shards with one feed, and the map that says where slots are.

use std::collections::BTreeMap;

use quorate_base::slot::slot_of;
use quorate_base::{Millis, Reply};
use quorate_machine::commands::FeedCommand;
use quorate_machine::feed::{Description, Feed, FeedStep, Page};
use quorate_machine::values::stream::Id;
use quorate_machine::{Body, Request, Response, SlotSet, SlotStep};

use test_support::feed::{Content, Entry, ID, KEY, Merging, Shards, content_of, entries_of, request_for};
use test_support::talk::*;

/// The shards at the beginning. One more joins the map when it gets its first slots.
pub const FIRST_SHARDS: u16 = 3;

pub struct Cluster {
    pub shards: Vec<Talk>,
    /// The map: the slots that have moved, and how many moves have left each shard.
    pub owners: BTreeMap<u16, u16>,
    pub given: Vec<u64>,
    /// The mark of each cut that a description has named.
    pub positions: BTreeMap<u64, Id>,
}

impl Cluster {
    pub fn new() -> Cluster {
        Cluster {
            shards: (0..=FIRST_SHARDS).map(|_| Talk::shard()).collect(),
            owners: BTreeMap::new(),
            given: vec![0; usize::from(FIRST_SHARDS)],
            positions: BTreeMap::new(),
        }
    }

    /// A cluster in which this feed has begun, and its merger.
    pub fn with(feed: Feed) -> (Cluster, Merging) {
        Cluster::new().begin(feed)
    }

    pub fn begin(self, feed: Feed) -> (Cluster, Merging) {
        let (mut cluster, mut merging) = (self, Merging::default());
        let start = FeedStep::Start(feed.filter.clone());
        assert_eq!(
            cluster.command(FeedCommand::Create(feed, None)),
            Some(Reply::ok())
        );
        let (id, shards) = (1, FIRST_SHARDS);
        for shard in 0..shards {
            cluster.step(shard, start.clone());
            let slots = SlotSet::all();
            assert!(cluster.slot_step(shard, SlotStep::Close { id, slots }));
        }
        for shard in 0..shards {
            cluster.step(shard, FeedStep::Cut { id, shards });
            assert!(cluster.slot_step(shard, SlotStep::Reopen { id }));
        }
        merging.catch_up(&mut cluster);
        (cluster, merging)
    }

    pub fn at(&mut self, shard: u16) -> &mut Talk {
        &mut self.shards[usize::from(shard)]
    }

    pub fn owner(&self, key: &[u8]) -> u16 {
        let slot = slot_of(key);
        self.owners.get(&slot).copied().unwrap_or(slot % FIRST_SHARDS)
    }

    /// The shard that has the feed's key.
    pub fn home(&mut self) -> &mut Talk {
        self.at(self.owner(&KEY))
    }

    pub fn pass(&mut self, ms: Millis) {
        self.shards.iter_mut().for_each(|talk| talk.now += ms);
    }

    /// Logs a request that doesn't wait. Returns whether it is done.
    pub fn is_done(&mut self, shard: u16, body: Body) -> bool {
        self.at(shard).ask(Request::anonymous(body)) == Response::Done
    }

    pub fn slot_step(&mut self, shard: u16, step: SlotStep) -> bool {
        self.is_done(shard, Body::Slots(Box::new(step)))
    }

    pub fn content(&self) -> Content {
        content_of(self.shards.iter().map(Talk::state))
    }

    pub fn entries(&mut self) -> Vec<Entry> {
        entries_of(self.home().state())
    }

    pub fn description(&mut self) -> Description {
        let reply = self.command(FeedCommand::Describe).expect("the key is free");
        Description::from_reply(&reply).expect("the key is a feed")
    }
}

impl Shards for Cluster {
    fn given(&self) -> Vec<u64> {
        self.given.clone()
    }

    fn page(&self, shard: u16, from: u64) -> Page {
        self.shards[usize::from(shard)].state().captured(ID, from)
    }

    fn step(&mut self, shard: u16, step: FeedStep) {
        assert!(self.is_done(shard, Body::Feeds(Box::new(step))));
    }

    fn command(&mut self, command: FeedCommand) -> Option<Reply> {
        if self.home().state().locks().owner(&KEY).is_some() {
            return None;
        }
        let Response::Replies(mut replies) = self.home().ask(request_for(command)) else {
            return None;
        };
        let description = Description::from_reply(&replies[0]);
        self.positions
            .extend(description.into_iter().flat_map(|it| it.feed.progress.cuts));
        replies.pop()
    }

    fn now(&self) -> Millis {
        self.shards[0].now
    }
}
