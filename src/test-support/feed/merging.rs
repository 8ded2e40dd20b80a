//! A process that drives a [`Merger`]. Its pages and appends may be under way for any time.

use std::collections::BTreeMap;

use quorate_base::{Millis, Reply};
use quorate_machine::commands::{Append, FeedCommand};
use quorate_machine::feed::{Description, FeedStep, Page};
use quorate_txn::feed::{Merger, Survey};

use super::ID;

/// What the process can reach.
pub trait Shards {
    /// For each shard in the cluster map, how many moves have taken slots from it.
    fn given(&self) -> Vec<u64>;
    fn page(&self, shard: u16, from: u64) -> Page;
    fn step(&mut self, shard: u16, step: FeedStep);
    /// Runs a command on the feed's key. `None`: that isn't possible now.
    fn command(&mut self, command: FeedCommand) -> Option<Reply>;
    fn now(&self) -> Millis;
}

/// A survey that is under way.
struct Round {
    survey: Survey,
    /// The cluster map at its beginning.
    given: Vec<u64>,
    /// The end of each shard's first page.
    ends: BTreeMap<u16, u64>,
}

#[derive(Default)]
pub struct Merging {
    merger: Option<Merger>,
    /// The pages under way, and whether each was asked for after the survey began.
    pages: BTreeMap<u16, (Page, bool)>,
    round: Option<Round>,
    append: Option<Append>,
    /// How many of its appends came after those of another process.
    pub overtaken: u64,
}

impl Merging {
    /// Takes one of its possible steps, which a random number chooses.
    pub fn act(&mut self, shards: &mut impl Shards, choice: u64) {
        if self.merger.is_none() {
            return self.load(shards);
        }
        let shard = (choice / 16 % shards.given().len() as u64) as u16;
        match choice % 16 {
            0..10 if self.pages.contains_key(&shard) => self.receive(shard),
            0..10 => self.ask(shards, shard),
            10..13 if self.round.is_none() => self.begin_survey(shards),
            _ if self.append.is_some() => self.send(shards),
            _ => self.merge(shards),
        }
    }

    /// Ends the process and starts another. An append that is under way may still arrive.
    pub fn crash(&mut self, shards: &mut impl Shards, arrives: bool) {
        if let Some(append) = self.append.take().filter(|_| arrives) {
            shards.command(FeedCommand::Append(append));
        }
        self.forget();
    }

    fn forget(&mut self) {
        *self = Merging {
            overtaken: self.overtaken,
            ..Merging::default()
        };
    }

    fn load(&mut self, shards: &mut impl Shards) {
        let reply = shards.command(FeedCommand::Describe);
        let description = reply.as_ref().and_then(Description::from_reply);
        self.merger = description.as_ref().map(Merger::new);
    }

    pub fn merger(&mut self) -> &mut Merger {
        self.merger.as_mut().expect("the feed is described")
    }

    fn ask(&mut self, shards: &impl Shards, shard: u16) {
        let page = shards.page(shard, self.merger().next_of(shard));
        self.pages.insert(shard, (page, true));
    }

    fn begin_survey(&mut self, shards: &impl Shards) {
        self.pages.values_mut().for_each(|(_, is_new)| *is_new = false);
        self.round = Some(Round {
            survey: self.merger().begin_survey(),
            given: shards.given(),
            ends: BTreeMap::new(),
        });
    }

    fn receive(&mut self, shard: u16) {
        let (page, is_new) = self.pages.remove(&shard).expect("a page is under way");
        if let Some(round) = self
            .round
            .as_mut()
            .filter(|it| is_new && !it.ends.contains_key(&shard))
        {
            round.survey.note(&page);
            round.ends.insert(shard, page.end.unwrap_or(0));
            if round.given.get(usize::from(shard)) != Some(&page.given) {
                self.round = None;
            }
        }
        let merger = self.merger.as_mut().expect("the feed is described");
        let (before, has_records) = (merger.next_of(shard), !page.records.is_empty());
        let is_behind = before < page.first;
        merger.add(shard, page);
        // The merger of an ended feed takes no more records.
        if let Some(round) = &mut self.round
            && (has_records || is_behind)
            && merger.next_of(shard) == before
        {
            round.ends.entry(shard).and_modify(|end| *end = 0);
        }
        let is_over = |round: &mut Round| {
            let mut ends = round.ends.iter();
            ends.len() == round.given.len() && ends.all(|(&shard, &end)| merger.next_of(shard) >= end)
        };
        if let Some(round) = self.round.take_if(is_over) {
            merger.end_survey(&round.survey);
        }
    }

    fn merge(&mut self, shards: &impl Shards) {
        self.append = self.merger().append(shards.now(), true);
    }

    fn send(&mut self, shards: &mut impl Shards) {
        let append = self.append.clone().expect("an append is under way");
        let Some(reply) = shards.command(FeedCommand::Append(append)) else {
            return;
        };
        self.append = None;
        let Some(description) = Description::from_reply(&reply) else {
            assert_eq!(reply, Reply::Nil, "feed: the reply to an append");
            self.overtaken += 1;
            return self.forget();
        };
        for (shard, merged) in description.feed.progress.shards {
            let below = merged.below;
            shards.step(shard, FeedStep::Trim { feed: ID, below });
        }
    }

    /// Reads all shards without delays.
    pub fn survey(&mut self, shards: &mut impl Shards) {
        if self.merger.is_none() {
            self.load(shards);
        }
        self.begin_survey(shards);
        while self.round.is_some() {
            for shard in 0..shards.given().len() as u16 {
                self.ask(shards, shard);
                self.receive(shard);
            }
        }
    }

    /// Appends once. Returns whether there was anything to append.
    pub fn append(&mut self, shards: &mut impl Shards) -> bool {
        if self.append.is_none() {
            self.merge(shards);
        }
        let has_append = self.append.is_some();
        if has_append {
            self.send(shards);
        }
        has_append
    }

    /// Appends all that can be merged.
    pub fn catch_up(&mut self, shards: &mut impl Shards) {
        let has_appended = |_| {
            // The second survey completes what the first one has found.
            self.survey(shards);
            self.survey(shards);
            self.append(shards)
        };
        assert!(!(0..100).all(has_appended), "feed: the merger never catches up");
    }
}
