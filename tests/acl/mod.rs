//! Gives Redis 7.0 and a Quorate cluster the same users, and compares what `ACL LIST`, `ACL GETUSER` and `ACL DRYRUN` tell of them, and
//! the replies to their requests: first examples as in Redis's documentation, then random rules and requests. The users are at any node,
//! not only at that of the client that makes them. Without `redis-server` 7.0 the test says so and passes; CI installs it.
//!
//! To run it for longer: `QUORATE_ACL_SECONDS=600 QUORATE_ACL_SEED=7 bash tests/extended system acl:: --nocapture`
//!
//! `docs/security.md` has the deliberate differences. The test passes over some more:
//!
//! | difference | reason |
//! |---|---|
//! | other rules with the same meaning (`meaning.rs`) | Quorate has more commands, so other categories may describe a user best |
//! | `%R~* %W~*` is shown as `%RW~*`, and not as `~*` | an ACL file with `~*` and other keys can't be loaded |
//! | `%R` and `%~key` are errors in Quorate | Redis 7.0 takes them, but can't describe a user with `%~key`: it panics |
//! | in `MULTI`, `SORT` with a forbidden `BY` or `GET` is refused at once | in Redis it fails at `EXEC`, and the others take effect |
//! | `redis.acl_check_cmd` denies such a `SORT` | Redis allows it, and then refuses the call |

#![allow(clippy::disallowed_methods)] // Clocks: this is no simulation.

mod both;
mod drawn;
mod examples;
mod meaning;
mod trial;

use std::time::{Duration, Instant};

use drawn::Draw;
use examples::EXAMPLES;
use meaning::Meaning;
use test_support::redis::Server;
use test_support::seeds::{count_from, number_from};
use trial::{Trial, words};

use crate::in_process;

/// The test stops after so many differences.
const DIFFERENCES_MAX: usize = 10;

#[test]
fn users_may_do_the_same_as_in_redis() {
    let Some(server) = Server::start() else {
        return;
    };
    let cluster = in_process::start(3, 2);
    let meaning = Meaning::of(server.addr);
    let mut trial = Trial::new(server.addr, cluster.addrs(), &meaning);
    let mut differences = Vec::new();
    for (rules, requests) in EXAMPLES {
        let requests: Vec<_> = requests.iter().map(|request| words(request)).collect();
        let tried = trial.run(&words(rules), &requests, &requests);
        differences.extend(tried.err());
    }
    let limit = Duration::from_secs(count_from("QUORATE_ACL_SECONDS").unwrap_or(5));
    let first = number_from("QUORATE_ACL_SEED").unwrap_or(1);
    let (begin, mut seed) = (Instant::now(), first);
    while begin.elapsed() < limit && differences.len() < DIFFERENCES_MAX {
        let mut draw = Draw::new(seed, &meaning);
        let (rules, asked, run) = (draw.rules(), draw.asked(), draw.run());
        let tried = trial.run(&rules, &asked, &run);
        differences.extend(tried.err().map(|why| format!("seed {seed}, {why}")));
        seed += 1;
    }
    eprintln!("{} random users from seed {first} on", seed - first);
    assert!(differences.is_empty(), "{}", differences.join("\n\n"));
}
