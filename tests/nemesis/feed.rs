//! With `--feed`, a consumer follows the bank. It begins with an export that is taken under load, reads the epoch's feed through all
//! faults and from any node, and must end up with the state of a second export.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::sync::atomic::Ordering;
use std::time::Duration;

use super::bank::Bank;
use super::report::Report;
use super::world::{Session, World};
use test_support::consumer::{Backup, Consumer, create_request, sync_request};
use test_support::wait::within;
use test_support::wire::{Client, Fate, Reply, words};

/// How long each step may take that happens without a fault. Longer than a node tries to begin a feed.
const STEP: Duration = Duration::from_secs(60);
const CLIENT: u64 = 999;
/// The most entries in one reply.
const COUNT: u64 = 200;
/// 100 transactions of the load come before the feed, and as many between that and the export.
const HEAD_START: u64 = 100;

pub struct Follower<'a> {
    session: Session<'a>,
    consumer: Consumer,
}

impl<'a> Follower<'a> {
    /// Creates the feed and loads an export. To be called under load.
    pub fn begin(world: &'a World) -> Result<Follower<'a>, String> {
        let (feed, rules) = (world.key("feed"), Bank::rules(world));
        wait_for_load(world);
        let created = Client::open_for(world.addresses.at(0), STEP)
            .and_then(|mut client| client.call(&create_request(&feed, &rules)));
        if !created.as_ref().is_ok_and(Reply::is_ok) {
            return Err(format!("the feed is not created: {created:?}"));
        }
        wait_for_load(world);
        Ok(Follower {
            consumer: Consumer::new(rules, export(world)?)?,
            session: Session::new(world, CLIENT),
        })
    }

    /// Reads the feed until the load ends. Unlike the load, it is never held back.
    pub fn follow(mut self) -> Follower<'a> {
        let world = self.session.world;
        while !world.gate.is_stopped() {
            self.read(COUNT).unwrap_or_else(|why| world.found(why));
        }
        self
    }

    /// Compares the consumer's state with the cluster's, and drops the feed. To be called when the load has ended.
    pub fn end(mut self, report: &mut Report) -> Result<(), String> {
        let world = self.session.world;
        report.count(
            "transactions read from feeds under load",
            self.consumer.transactions,
        );
        let last = export(world)?;
        let mut catch_up = || match self.consumer.entries_until(&last)? {
            0 => Ok(Some(())),
            left => self.read(left.min(COUNT)).map(|()| None),
        };
        within(STEP, || catch_up().transpose())
            .unwrap_or_else(|| Err(format!("the feed lacks the position of an export after {STEP:?}")))?;
        self.consumer.compare(&last)?;
        report.count("transactions read from feeds", self.consumer.transactions);
        report.count("states rebuilt from an export and a feed", 1);
        let drop = ["FEED", "DROP", &world.key("feed")];
        let dropped = within(STEP, || {
            matches!(self.session.call(&drop), Fate::Done(_)).then_some(())
        });
        dropped.ok_or_else(|| "the feed cannot be dropped".into())
    }

    /// Applies up to `count` entries, if a node answers.
    fn read(&mut self, count: u64) -> Result<(), String> {
        let (feed, count) = (self.session.world.key("feed"), count.to_string());
        let after = self.consumer.position();
        let request = ["XREAD", "COUNT", &count, "BLOCK", "500", "STREAMS", &feed, after];
        let replies = self.session.look(&[words(&request)]);
        if replies.is_none() || self.session.chance(1) {
            self.session.move_on();
        }
        let streams = replies.iter().flatten().flat_map(items);
        for entry in streams.flat_map(|stream| items(&items(stream)[1])) {
            let id = items(entry)[0].text().expect("an id");
            let fields: Vec<String> = items(&items(entry)[1]).iter().filter_map(Reply::text).collect();
            self.consumer.apply(&id, &fields)?;
        }
        Ok(())
    }
}

fn items(reply: &Reply) -> &[Reply] {
    match reply {
        Reply::Array(items) => items,
        Reply::NilArray => &[],
        other => panic!("XREAD has replied {other:?} instead of a list"),
    }
}

fn wait_for_load(world: &World) {
    let done = || world.counts.transactions.load(Ordering::Relaxed);
    let goal = done() + HEAD_START;
    within(STEP, || (done() >= goal || world.gate.is_stopped()).then_some(()));
}

/// Takes an export at any node.
fn export(world: &World) -> Result<Backup, String> {
    let (feed, rules) = (world.key("feed"), Bank::rules(world));
    let (mut turn, mut replies) = (0, Vec::new());
    let taken = within(STEP, || {
        turn += 1;
        replies.clear();
        let mut stream = TcpStream::connect_timeout(&world.addresses.at(turn), STEP).ok()?;
        stream.set_read_timeout(Some(STEP)).ok()?;
        stream.write_all(sync_request(None).as_bytes()).ok()?;
        stream.read_to_end(&mut replies).ok()?;
        Backup::of_export(&replies, &feed, &rules)
    });
    taken.ok_or_else(|| {
        let last = replies[..replies.len().min(300)].escape_ascii();
        format!("no export has a position in the feed within {STEP:?}; the last one began with {last}")
    })
}
