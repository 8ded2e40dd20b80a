//! A change feed of all keys, with the real merger. `history.rs` compares its entries with the clients' transactions.

use std::rc::Rc;

use quorate_base::{GroupId, Millis, Reply};
use quorate_machine::Request;
use quorate_machine::commands::FeedCommand;
use quorate_machine::feed::{FeedStep, Page};

use super::super::feed::{body_of, first_steps, new_home, run_at};
use super::super::log::Log;
use super::groups::value_at;
use super::ops::Values;
use super::{SHARDS, World};
use test_support::feed::{Consumer, Content, ID, Merging, Shards, Taken, entries_of};

/// The keys that a transaction or an entry has changed: the number of each, its old length and its new value.
pub type Written = Vec<(usize, usize, Vec<u8>)>;

pub fn written(before: &Values, after: &Values) -> Written {
    let changed = (0..before.len()).filter(|&n| before[n] != after[n]);
    changed.map(|n| (n, before[n].len(), after[n].clone())).collect()
}

pub struct Feed {
    /// The shard that has the stream.
    home: Log,
    merging: Merging,
}

/// The cluster as the merger sees it.
struct Reach<'a> {
    world: &'a Rc<World>,
    home: &'a mut Log,
}

impl Shards for Reach<'_> {
    fn given(&self) -> Vec<u64> {
        vec![0; SHARDS.into()]
    }

    fn page(&self, shard: u16, from: u64) -> Page {
        let group = self.world.group(GroupId::Shard(shard));
        group
            .machine
            .as_shard()
            .expect("a shard's log")
            .captured(ID, from)
    }

    fn step(&mut self, shard: u16, step: FeedStep) {
        self.world.tell(GroupId::Shard(shard), body_of(step));
    }

    fn command(&mut self, command: FeedCommand) -> Option<Reply> {
        run_at(self.home, command)
    }

    fn now(&self) -> Millis {
        self.world.now()
    }
}

impl World {
    /// To be called while the shards are empty.
    pub fn begin_feed(self: &Rc<Self>) -> Feed {
        for shard in (0..SHARDS).map(GroupId::Shard) {
            for step in first_steps(SHARDS) {
                self.apply(shard, Request::anonymous(step), self.tasks.slot());
            }
        }
        Feed {
            home: new_home(SHARDS),
            merging: Merging::default(),
        }
    }

    /// While there are clients, lets the merger take some steps. It may die before them.
    pub fn merge_feed(self: &Rc<Self>) {
        let mut feed = self.feed.borrow_mut();
        let Some(Feed { home, merging }) = feed.as_mut().filter(|_| self.clients.get() > 0) else {
            return;
        };
        let mut reach = Reach { world: self, home };
        if self.fault(self.profile.crash / 2) {
            merging.crash(&mut reach, self.chance(500));
        }
        for _ in 0..self.below(12) {
            merging.act(&mut reach, self.below(1 << 16));
        }
    }

    /// After everything has finished: merges the rest, and returns what each entry changes at a consumer.
    pub fn read_feed(self: &Rc<Self>, mut feed: Feed) -> Vec<Written> {
        let (world, home) = (self, &mut feed.home);
        feed.merging.catch_up(&mut Reach { world, home });
        let (mut consumer, mut all) = (Consumer::new(&Content::new()), Vec::new());
        let mut before = vec![Vec::new(); self.profile.keys as usize];
        for entry in entries_of(feed.home.shard()) {
            if consumer.take(&entry) != Taken::Mark {
                self.count("transactions in feeds");
                let after: Values = (0..before.len()).map(|n| value_at(consumer.shard(), n)).collect();
                all.push(written(&before, &after));
                before = after;
            }
        }
        all
    }
}
