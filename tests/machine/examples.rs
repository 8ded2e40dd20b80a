//! Checks the declaration of each command against what its examples do (promise P20). `test_support::examples` explains their words.

mod growth;
mod standby;
mod world;

use quorate_base::Reply;
use quorate_machine::commands::{Across, COMMANDS, Find};
use quorate_machine::keyspace::Keyspace;
use quorate_machine::{Body, Command, Request, Response, Room};
use test_support::examples::{self, Growth, UNPACKED};

use world::{Case, Context, World, alone};

/// Fails with all complaints that `check` has about any example.
fn check_each(check: impl Fn(&mut World, &Case) -> Option<String>) {
    let mut world = World::new(examples::all(), UNPACKED);
    let complaint = |example| {
        let case = world.case(example);
        Some(format!("{example}: {}", check(&mut world, &case)?))
    };
    let complaints: Vec<String> = examples::all().filter_map(complaint).collect();
    assert!(complaints.is_empty(), "{}", complaints.join("\n"));
}

#[test]
fn every_example_succeeds_in_every_context() {
    check_each(|world, case| {
        case.contexts().into_iter().find_map(|context| {
            let reply = world.within(context, case, |world| world.run(case));
            let is_idle = matches!(reply, Reply::Nil | Reply::NilArray);
            (reply.is_error() || is_idle).then(|| format!("replies {reply:?} in the context {context:?}"))
        })
    });
}

#[test]
fn a_command_for_any_number_of_keys_has_an_example_with_many() {
    let world = World::new(examples::all(), UNPACKED);
    for spec in COMMANDS {
        let mut finds = spec.keys.specs().iter().map(|keys| keys.find);
        if finds.any(|find| matches!(find, Find::Range { last: ..0, .. } | Find::Counted { .. })) {
            let mut keys = examples::of(spec).filter_map(|example| world.case(example).keys());
            assert!(
                keys.any(|keys| keys.len() >= UNPACKED / 10),
                "add an example with a group of keys to {}",
                spec.name
            );
        }
    }
}

#[test]
fn the_planner_splits_commands_as_they_declare() {
    check_each(|_, case| {
        let (is_planned, is_split) = (case.plan().is_some(), case.command.split().is_some());
        let across = case.example.spec.across;
        let holds = match across {
            Across::AllKeys => case.keys().is_none() && is_planned,
            _ if case.keys().is_none() => false,
            _ if !case.spans_slots() => is_planned || case.is_script(),
            Across::OneKey => false,
            Across::ByShard | Across::ByKey(..) => is_planned,
            Across::Elements(_) => !is_planned && is_split,
            Across::WholeValues => !is_planned && !is_split,
        };
        (!holds).then(|| format!("declares {across:?}, but planned is {is_planned} and split is {is_split}"))
    });
}

#[test]
fn a_write_stays_within_its_arguments_and_the_room_or_has_no_effect() {
    const ROOM: u64 = 256;
    /// What a shard may need for a key or an element, beside its bytes.
    const WORD_BYTES: u64 = 160;
    check_each(|world, case| {
        // As in Redis, consumers go on when memory is full, though each delivery adds a pending entry.
        if !case.command.is_write() || case.is_script() || case.example.spec.name == "xreadgroup" {
            return None;
        }
        let (mut talk, before) = (world.copy().talk, world.talk.state());
        let (room, from) = (
            Room {
                soft: ROOM,
                hard: ROOM,
                later: ROOM,
            },
            before.bytes(),
        );
        let requests = vec![
            Request::anonymous(Body::Room { room, from }),
            alone(&case.command),
        ];
        let (_, Response::Replies(replies)) = talk.entry(requests).remove(1) else {
            return Some("gets no reply".into());
        };
        if let Reply::Error(why) = &replies[0] {
            let is_unchanged = talk.state().keyspace().digest() == before.keyspace().digest();
            return (!why.starts_with("OOM") || !is_unchanged)
                .then(|| format!("replies {why:?}; unchanged: {is_unchanged}"));
        }
        let arguments: u64 = case
            .words
            .iter()
            .map(|word| 2 * word.len() as u64 + WORD_BYTES)
            .sum();
        let grown = talk.state().bytes().saturating_sub(from);
        (grown > arguments + ROOM).then(|| format!("adds {grown} bytes; declare `Amplifies`, and claim them"))
    });
}

#[test]
fn a_script_commits_what_it_has_written_and_a_small_edit_without_the_value() {
    const EDIT_BYTES_MAX: usize = 600;
    check_each(|world, case| {
        if !case.command.is_write() || case.is_script() {
            return None;
        }
        let (reply, mut scratch) = world.at_gateway(&case.command, case);
        // Only a shard can grant a lock.
        if reply.is_error() && !case.contexts().contains(&Context::Script) {
            return None;
        }
        let (commands, mut shard) = (scratch.commit().0, world.copy());
        if commands.is_empty() {
            return Some("changes nothing".into());
        }
        shard.talk.now += 77;
        shard.commit(&commands);
        for key in case.keys().unwrap_or_default() {
            let held = |all: &Keyspace| all.get(&key).map(|it| (it.value().hash(), it.expires()));
            if held(scratch.values()) != held(shard.talk.state().keyspace()) {
                return Some(format!("the shard gets another value for {key:?}"));
            }
        }
        let bytes: usize = commands.iter().map(Command::weight).sum();
        let is_edit = growth::allowed(world, case, Context::Script) == Growth::Flat;
        (is_edit && bytes > EDIT_BYTES_MAX).then(|| format!("commits {bytes} bytes"))
    });
}
