//! Runs an example in each way that a node can, without the node.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::slice::from_ref;
use std::sync::{Arc, LazyLock};

use bytes::Bytes;
use quorate_base::slot::{SLOTS, slot_of};
use quorate_base::{Events, Micros, Reply, codec};
use quorate_machine::commands::{Estimate, Tag, check_arity, find, parse};
use quorate_machine::feed::FeedStep;
use quorate_machine::key_table::KeySet;
use quorate_machine::keyspace::Keyspace;
use quorate_machine::{
    Body, ChannelMessage, Command, FunctionChange, KeyContent, Mode, Read, ReadOutcome, Request, Response,
    Room, Seen, Terms, Vote,
};
use quorate_script::{Budget, Outside, Ran, Random, RunContext, sha1_hex};
use quorate_txn::{Optimistic, Plan, Scratch};
use test_support::examples::{self, Example, SCRIPT, Words};
use test_support::feed::{of_all_keys, running};
use test_support::talk::{Talk, attempt, finish, first_phase, prepare_of};

thread_local! {
    /// As in a gateway, a script uses the emptied keyspace of the one before.
    static SPARE: Cell<Option<Keyspace>> = const { Cell::new(None) };
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Context {
    Alone,
    /// Prepared and finished, with keyspace events.
    Multi,
    Script,
    Across,
    Feed,
}

/// An example for one N.
pub struct Case {
    pub example: Example,
    pub words: Words,
    pub command: Command,
}

/// Parses a request, and completes it as a gateway does.
pub fn parsed(words: &[Bytes]) -> Command {
    let (spec, args) = match find(&words[0]) {
        Some(spec) => (spec, &words[1..]),
        None => (
            find(&words[..2].join(&b'|')).expect("a data command"),
            &words[2..],
        ),
    };
    let command = check_arity(spec, args).and_then(|()| parse(spec, args));
    let mut command =
        command.unwrap_or_else(|error| panic!("an example of {} is wrong: {error:?}", spec.name));
    if let Some(eval) = command.eval_mut().filter(|eval| eval.function.is_none()) {
        assert!(
            eval.body.is_some() || eval.sha == sha1_hex(SCRIPT.as_bytes()),
            "SHA isn't that of SCRIPT"
        );
        eval.sha = sha1_hex(eval.body.get_or_insert(SCRIPT.into()));
    }
    if let Command::Scan(scan) = &mut command {
        scan.find_shard(1, |_| 0);
    }
    command
}

pub fn script(body: &'static str, args: &[Bytes]) -> Command {
    parsed(&[&["EVAL".into(), body.into(), "0".into()], args].concat())
}

pub fn alone(command: &Command) -> Request {
    Request::anonymous(Body::Run {
        commands: vec![command.clone()],
        terms: Terms::default(),
        mode: Mode::Each,
    })
}

impl Case {
    /// `None` if it uses all keys.
    pub fn keys(&self) -> Option<Vec<Bytes>> {
        Optimistic::keys(from_ref(&self.command))
    }

    pub fn is_script(&self) -> bool {
        matches!(self.command, Command::Eval(_))
    }

    pub fn spans_slots(&self) -> bool {
        self.keys()
            .is_some_and(|keys| keys.iter().any(|key| slot_of(key) != slot_of(&keys[0])))
    }

    /// Transactions and feeds add nothing to a read.
    pub fn contexts(&self) -> Vec<Context> {
        let writes = self.command.is_write() && !self.is_script();
        let all = [
            (Context::Alone, true),
            (Context::Multi, writes),
            (
                Context::Script,
                !self.is_script() && !self.example.spec.tags.contains(&Tag::NoScript),
            ),
            (Context::Across, self.spans_slots()),
            (Context::Feed, writes),
        ];
        all.into_iter()
            .filter_map(|(context, applies)| applies.then_some(context))
            .collect()
    }

    /// The plan for three shards, of which one has only the slot of the first key.
    pub fn plan(&self) -> Option<Plan> {
        let first = self.keys().and_then(|keys| keys.first().map(|key| slot_of(key)));
        let shard_of = |key: &[u8]| match slot_of(key) {
            slot if Some(slot) == first => 0,
            slot => 1 + slot % 2,
        };
        Plan::new(from_ref(&self.command), &[], 3, &shard_of)
    }
}

/// A state machine with fixtures. It stands in for every shard.
pub struct World {
    pub talk: Talk,
    n: usize,
    context: Context,
}

impl World {
    pub fn new(examples: impl Iterator<Item = Example>, n: usize) -> World {
        let (mut talk, names) = (Talk::shard(), examples.flat_map(|it| it.fixtures()).collect());
        let library = quorate_script::load(&examples::library().into(), &Arc::default()).expect("valid code");
        let load = FunctionChange::Load {
            library,
            replace: false,
        };
        talk.ask(Request::anonymous(Body::Functions(Box::new(load))));
        let commands = examples::setup(&names, n)
            .iter()
            .map(|words| parsed(words))
            .collect();
        let replies = replies(talk.ask(running(commands)));
        assert_eq!(Optimistic::failed(&replies), None, "a fixture is wrong");
        World {
            talk,
            n,
            context: Context::Alone,
        }
    }

    pub fn case(&self, example: Example) -> Case {
        let words = example.request(self.n, 1, |words| match self.copy().one(&parsed(&words)) {
            Reply::Bulk(text) => text,
            Reply::Int(number) => number.to_string().into(),
            other => panic!("{example}: {other:?} can't be an argument"),
        });
        Case {
            example,
            command: parsed(&words),
            words,
        }
    }

    pub fn copy(&self) -> World {
        World {
            talk: Talk {
                machine: self.talk.machine.clone(),
                ..self.talk
            },
            ..*self
        }
    }

    /// Calls `work` in a context, and then restores the case's keys. A copy of all slots would cost more than most examples.
    pub fn within<T>(&mut self, context: Context, case: &Case, work: impl FnOnce(&mut World) -> T) -> T {
        let keys = if case.command.is_write() {
            case.keys()
        } else {
            Some(Vec::new())
        };
        let whole = keys.is_none().then(|| self.copy());
        let put = |key: Bytes| {
            let stored = self.talk.state().keyspace().get(&key);
            Command::Put {
                value: stored.map(|it| (it.value().to_value(), it.expires())),
                key,
            }
        };
        let puts = keys.into_iter().flatten().map(put).collect();
        self.enter(context);
        let result = work(self);
        self.enter(Context::Alone);
        match whole {
            Some(whole) => *self = whole,
            None => assert_eq!(Optimistic::failed(&replies(self.talk.ask(running(puts)))), None),
        }
        drop(self.talk.machine.take_garbage());
        result
    }

    fn enter(&mut self, context: Context) {
        let filter = of_all_keys().filter;
        let step = if context == Context::Feed {
            FeedStep::Start(filter)
        } else {
            FeedStep::Stop(filter.id)
        };
        self.talk.ask(Request::anonymous(Body::Feeds(Box::new(step))));
        let notices = &mut self.talk.machine.interest().expect("a shard").notices;
        drop(notices.take());
        notices.select((context == Context::Multi).then(|| "KEA".parse::<Events>().expect("valid classes")));
        notices.begin_entry(true, self.talk.now);
        self.context = context;
    }

    /// The items by which a node chooses the thread.
    pub fn estimate(&self, case: &Case) -> usize {
        let of_values = Estimate::new(self.talk.state().keyspace()).of(from_ref(&case.command));
        of_values.saturating_add(case.command.items())
    }

    /// Whether the command declares that a feed makes it go through the whole value, as `RENAME` does.
    pub fn costs_more_with_feed(&mut self, case: &Case) -> bool {
        self.within(Context::Feed, case, |world| world.estimate(case)) > self.estimate(case)
    }

    pub fn run(&mut self, case: &Case) -> Reply {
        match self.context {
            Context::Across => self.across(case),
            Context::Script => {
                self.optimistic(&script("return redis.pcall(unpack(ARGV))", &case.words), case)
            }
            _ if case.is_script() => self.optimistic(&case.command, case),
            Context::Multi => self.two_phases(vec![case.command.clone()]).remove(0),
            Context::Alone | Context::Feed => self.one(&case.command),
        }
    }

    fn one(&mut self, command: &Command) -> Reply {
        if command.is_write() {
            return replies(self.talk.ask(alone(command))).remove(0);
        }
        self.read(vec![command.clone()]).remove(0)
    }

    fn read(&self, commands: Vec<Command>) -> Vec<Reply> {
        let versions = self.context == Context::Across;
        let read = Read::Run {
            commands,
            terms: Terms::default(),
            seed: 0,
            versions,
            misses: false,
        };
        match self.talk.machine.read(&read, self.talk.now, u64::MAX) {
            ReadOutcome::Ready(Seen::Run { replies, .. }) => replies,
            other => panic!("no replies: {other:?}"),
        }
    }

    fn two_phases(&mut self, commands: Vec<Command>) -> Vec<Reply> {
        let attempt = attempt(self.talk.index, 1);
        let vote = self.talk.ask(first_phase(prepare_of(attempt, commands, &[])));
        assert_eq!(self.talk.ask(finish(attempt, true)), Response::Done);
        replies(vote)
    }

    fn across(&mut self, case: &Case) -> Reply {
        if let Some(mut plan) = case.plan() {
            let mut all = BTreeMap::new();
            for (shard, work) in std::mem::take(&mut plan.work) {
                let replies = if case.command.is_write() {
                    self.two_phases(work.commands)
                } else {
                    self.read(work.commands)
                };
                all.insert(shard, replies);
            }
            return plan.merge(&all).remove(0);
        }
        let Some(split) = case.command.split() else {
            return self.optimistic(&case.command, case);
        };
        let (reply, moves) = split
            .moves(&self.read(split.looks.clone()))
            .expect("the replies fit");
        self.commit(&moves);
        reply
    }

    pub fn optimistic(&mut self, command: &Command, case: &Case) -> Reply {
        let (reply, mut scratch) = self.at_gateway(command, case);
        self.commit(&scratch.commit().0);
        if let Some(keys) = case.keys() {
            SPARE.set(scratch.into_values().emptied(keys.iter()));
        }
        reply
    }

    /// Runs the case's command, or a script that calls it, on values that are read for it.
    pub fn at_gateway(&self, command: &Command, case: &Case) -> (Reply, Scratch) {
        let (shard, now) = (self.talk.state(), self.talk.now);
        let (mut scratch, known) = match case.keys() {
            Some(_) => (
                Scratch::of(SPARE.take().unwrap_or_default(), now, false),
                Some(KeySet::default()),
            ),
            None => (Scratch::of(shard.keyspace().clone(), now, false), None),
        };
        let around = RunContext {
            outside: self,
            known: &RefCell::new(known),
            stop: Arc::default(),
            budget: Budget::unlimited(),
            databases: 16,
            libraries: Arc::new(shard.libraries().clone()),
            random: Cell::new(Random::at(0)),
            effects: RefCell::default(),
            needs_memory: Cell::default(),
            room: Room::UNLIMITED,
        };
        let ran = scratch.run([command], false, 1, &around.effects, |command, view| {
            let ran = match command {
                Command::Eval(eval) => quorate_script::run(eval, view, &around),
                _ => quorate_script::run_command(command, view, &around),
            };
            match ran {
                Ran::Replied(reply) => Some(reply),
                Ran::Left(why) => panic!("{} has left its run: {why:?}", case.example),
            }
        });
        (ran.expect("it has replied").replies.remove(0), scratch)
    }

    /// Applies commands as a follower does, which decodes them.
    pub fn commit(&mut self, commands: &[Command]) {
        if !commands.is_empty() {
            let logged = codec::decode(&codec::encode(&commands).expect("they are encoded"));
            let response = self.talk.ask(running(logged.expect("they are decoded")));
            assert_eq!(Optimistic::failed(&replies(response)), None);
        }
    }
}

fn replies(response: Response) -> Vec<Reply> {
    match response {
        Response::Replies(replies) | Response::Vote(Vote::Yes(replies)) => replies,
        other => panic!("no replies: {other:?}"),
    }
}

impl Outside for World {
    /// A script shares the values of its node's replica. Those of other shards arrive in a message.
    fn values(&self, _: &Command, keys: &[Bytes]) -> Option<Vec<KeyContent>> {
        let read = Read::Values {
            keys: keys.to_vec(),
            most: u64::MAX,
        };
        let ReadOutcome::Ready(Seen::Values { held, .. }) =
            self.talk.machine.read(&read, self.talk.now, u64::MAX)
        else {
            return None;
        };
        if self.context != Context::Across {
            return Some(held);
        }
        Some(codec::decode(&codec::encode(&held).expect("they are encoded")).expect("they are decoded"))
    }

    fn time(&self) -> Micros {
        self.talk.now * 1000
    }

    fn first_shards(&self) -> Arc<[u16]> {
        static ONE: LazyLock<Arc<[u16]>> = LazyLock::new(|| vec![0; SLOTS.into()].into());
        Arc::clone(&ONE)
    }

    fn subscribers(&self, _: &ChannelMessage) -> u64 {
        0
    }

    fn ask_server(&self, _: Vec<Bytes>) -> Reply {
        Reply::err("ERR examples run without a server")
    }
}
