//! A change feed of all keys, with two mergers that are slow and get killed, and a consumer that is checked after every entry.
//!
//! The feed has its own random numbers, and its stream is on a shard of its own, so a seed runs the same with and without it.
//! `tests/machine/feeds.rs` has streams that move, and checks the marks.

use quorate_base::{GroupId, Millis, Reply};
use quorate_machine::commands::FeedCommand;
use quorate_machine::feed::{FeedStep, Page};
use quorate_machine::{Body, Command, Response, SlotSet, SlotStep};

use super::checks::check;
use super::log::Log;
use super::workload::{accounts, first_commands};
use super::world::World;
use test_support::feed::{Consumer, Content, ID, Merging, Shards, Taken};
use test_support::feed::{content_at, content_of, entries_of, of_all_keys, request_for};
use test_support::rng::Rng;

/// The id of the cut that begins the feed. No move or backup has it.
const FIRST_CUT: u64 = u64::MAX;

pub struct Feed {
    rng: Rng,
    /// The shard that has the stream.
    home: Log,
    mergers: [Merging; 2],
    /// The keys at the first cut.
    backup: Content,
}

/// The cluster as mergers see it.
struct Reach<'a> {
    world: &'a mut World,
    home: &'a mut Log,
}

/// The steps with which one of so many shards begins the feed.
pub fn first_steps(shards: u16) -> Vec<Body> {
    let (id, slots) = (FIRST_CUT, SlotSet::all());
    vec![
        body_of(FeedStep::Start(of_all_keys().filter)),
        Body::Slots(Box::new(SlotStep::Close { id, slots })),
        body_of(FeedStep::Cut { id, shards }),
        Body::Slots(Box::new(SlotStep::Reopen { id })),
    ]
}

/// A further shard beside so many, which has the feed's stream.
pub fn new_home(shards: u16) -> Log {
    let mut home = Log::new(GroupId::Shard(shards), false, false);
    run_at(&mut home, FeedCommand::Create(of_all_keys(), None));
    home
}

pub fn run_at(home: &mut Log, command: FeedCommand) -> Option<Reply> {
    match home.slip_in(vec![request_for(command).body]).pop()? {
        Response::Replies(mut replies) => replies.pop(),
        _ => None,
    }
}

pub fn body_of(step: FeedStep) -> Body {
    Body::Feeds(Box::new(step))
}

impl Shards for Reach<'_> {
    fn given(&self) -> Vec<u64> {
        let shards = 0..self.world.keys.shards();
        shards.map(|it| self.world.moves.placing.given(it)).collect()
    }

    fn page(&self, shard: u16, from: u64) -> Page {
        self.world.shards[usize::from(shard)].shard().captured(ID, from)
    }

    fn step(&mut self, shard: u16, step: FeedStep) {
        self.world.shards[usize::from(shard)].slip_in(vec![body_of(step)]);
    }

    fn command(&mut self, command: FeedCommand) -> Option<Reply> {
        run_at(self.home, command)
    }

    fn now(&self) -> Millis {
        self.world.now
    }
}

impl World {
    /// Creates the feed and begins it with a cut. To be called when the shards have only their first keys.
    pub fn begin_feed(&mut self, seed: u64) {
        let shards = self.keys.shards();
        let keys = first_commands(self.keys)
            .into_iter()
            .filter_map(|command| match command {
                Command::MSet { mut pairs } => Some(pairs.pop()?.0),
                _ => None,
            });
        let (keys, mut backup): (Vec<_>, _) = (keys.collect(), Content::new());
        for log in &mut self.shards {
            log.slip_in(first_steps(shards));
            backup.extend(content_at(log.shard(), &keys));
        }
        self.feed = Some(Box::new(Feed {
            rng: Rng::new(!seed),
            home: new_home(shards),
            mergers: Default::default(),
            backup,
        }));
    }

    /// Lets one of the mergers take some steps, or kills it.
    pub fn merge_feed(&mut self) {
        let Some(mut feed) = self.feed.take() else { return };
        let Feed {
            rng, home, mergers, ..
        } = &mut *feed;
        let merging = &mut mergers[usize::from(rng.per_mille(250))];
        if rng.per_mille(5) {
            self.stats.add("mergers killed");
            merging.crash(&mut Reach { world: self, home }, rng.per_mille(500));
        }
        for _ in 0..rng.below(3) {
            merging.act(&mut Reach { world: self, home }, rng.next());
        }
        self.feed = Some(feed);
    }

    /// Tells the shard that is about to adopt slots which of the giver's records come first.
    pub fn inherit_feeds(&mut self, id: u64, from: u16, to: u16) {
        let feeds = self.shards[usize::from(from)].shard().keyspace().queues.feeds();
        let feeds: Vec<_> = feeds.map(|(filter, end)| (filter.clone(), end)).collect();
        if !feeds.is_empty() {
            self.shards[usize::from(to)].slip_in(vec![body_of(FeedStep::Inherit { id, from, feeds })]);
        }
    }

    /// Makes a cut for the backup that has closed all shards. Those that are not drained refuse it, which leaves it incomplete.
    pub fn cut_feed(&mut self, id: u64) {
        let shards = self.keys.shards();
        for log in self.shards.iter_mut().filter(|_| self.feed.is_some()) {
            log.slip_in(vec![body_of(FeedStep::Cut { id, shards })]);
        }
    }

    /// After everything has finished: merges the rest, and applies all entries to the backup.
    pub fn check_feed(&mut self) {
        let Some(mut feed) = self.feed.take() else { return };
        let Feed { home, mergers, .. } = &mut *feed;
        let (world, merging) = (&mut *self, &mut mergers[0]);
        merging.catch_up(&mut Reach { world, home });
        let overtaken = mergers.iter().map(|it| it.overtaken).sum();
        self.stats.add_many("mergers overtaken", overtaken);
        let (mut consumer, accounts) = (Consumer::new(&feed.backup), accounts(self.keys));
        for entry in entries_of(feed.home.shard()) {
            let is_mark = consumer.take(&entry) == Taken::Mark;
            self.stats.add(if is_mark {
                "marks in feeds"
            } else {
                "transactions in feeds"
            });
            let total = consumer.total(&accounts);
            check(total == self.money(), "feed", || {
                format!("the accounts hold {total} after {entry:?}")
            });
        }
        let (found, expected) = (consumer.content(), content_of(self.shards.iter().map(Log::shard)));
        check(found == expected, "feed", || {
            format!("the consumer has {found:?} instead of {expected:?}")
        });
    }
}
