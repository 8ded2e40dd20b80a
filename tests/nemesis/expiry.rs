//! Keys that expire: after a client has seen one as expired, no client may see it again, whatever the clocks do.

use std::collections::VecDeque;
use std::sync::Mutex;

use rand::RngExt;

use super::world::{Session, World, lock};
use test_support::wire::{Fate, Reply};

/// How many keys are read at a time.
const WATCHED: usize = 24;
/// Lifetimes in milliseconds: short ones end while the key is read, long ones only if a clock jumps.
const SHORT: std::ops::Range<u64> = 20..1500;
const LONG: std::ops::Range<u64> = 1500..30_000;
/// By how many milliseconds the clocks may differ although no fault changes them.
const DRIFT: u64 = 20;

#[derive(Debug, Clone)]
struct Key {
    number: u64,
    life: u64,
    set_at: u64,
    /// The end of the earliest read that didn't find the key.
    gone: Option<u64>,
}

#[derive(Default)]
pub struct Expiry {
    keys: Mutex<Keys>,
}

#[derive(Default)]
struct Keys {
    next: u64,
    watched: VecDeque<Key>,
    seen_gone: u64,
    looked_after: u64,
}

fn name(world: &World, number: u64) -> String {
    world.key(&format!("expiring:{number}"))
}

impl Expiry {
    /// `honest`: no fault changes clocks, so no key may expire early.
    pub fn step(&self, session: &mut Session, honest: bool) {
        let picked = {
            let keys = lock(&self.keys);
            let count = keys.watched.len();
            let at = session.rng.random_range(0..WATCHED.max(1));
            (at < count).then(|| keys.watched[at].clone())
        };
        match picked {
            Some(key) if !session.chance(4) => self.look(session, &key, honest),
            _ => self.set(session),
        }
    }

    /// Sets a new key. If that isn't acknowledged, the key isn't used.
    fn set(&self, session: &mut Session) {
        let number = {
            let mut keys = lock(&self.keys);
            keys.next += 1;
            keys.next
        };
        let life = if session.chance(70) { SHORT } else { LONG };
        let life = session.rng.random_range(life);
        let set_at = session.world.time();
        let fate = session.call(&[
            "SET",
            &name(session.world, number),
            &number.to_string(),
            "PX",
            &life.to_string(),
        ]);
        if let Fate::Done(_) = fate {
            let mut keys = lock(&self.keys);
            keys.watched.push_back(Key {
                number,
                life,
                set_at,
                gone: None,
            });
            if keys.watched.len() > WATCHED {
                keys.watched.pop_front();
            }
        }
    }

    fn look(&self, session: &mut Session, key: &Key, honest: bool) {
        let world = session.world;
        let name = name(world, key.number);
        let invoked = world.time();
        // Reads use all nodes.
        if session.chance(20) {
            session.move_on();
        }
        let Fate::Done(reply) = session.call(&["GET", &name]) else {
            return;
        };
        let returned = world.time();
        let mut keys = lock(&self.keys);
        match reply {
            Reply::Nil => {
                if honest && returned < key.set_at + (key.life - DRIFT.min(key.life)) * 1_000_000 {
                    world.found(format!(
                        "{name} was gone early: {key:?}, read from {invoked} to {returned}"
                    ));
                }
                if key.gone.is_none() {
                    keys.seen_gone += 1;
                } else {
                    keys.looked_after += 1;
                }
                let found = keys.watched.iter_mut().find(|other| other.number == key.number);
                if let Some(known) = found {
                    known.gone = Some(known.gone.map_or(returned, |gone| gone.min(returned)));
                }
            }
            reply if reply.text() == Some(key.number.to_string()) => {
                // `key` has what was known before this read began.
                if let Some(gone) = key.gone.filter(|&gone| gone < invoked) {
                    world.found(format!(
                        "{name} came back: missing in a read that ended at {gone}, found by one that began at {invoked}: {key:?}"
                    ));
                }
            }
            reply => world.found(format!("{name} holds {reply:?}")),
        }
    }

    /// How many keys were seen to expire, and how many reads followed that.
    pub fn counts(&self) -> (u64, u64) {
        let keys = lock(&self.keys);
        (keys.seen_gone, keys.looked_after)
    }
}
