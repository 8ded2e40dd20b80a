//! Locks under the worst conditions: leaders die, and programs that hold locks are stopped for longer than their leases. Only writes of the
//! present holder may count.
//!
//! Two programs take and renew locks, and write under them by transactions that append the token and the holder to two lists. They are
//! processes, so that `SIGSTOP` can stop them at any point. `QUORATE_TEST_LOCKS` says how many locks are to be taken; with 10,000, 200
//! tasks take them.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{BufRead, BufReader};
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::thread::{self, JoinHandle};
use std::time::Duration;

use parking_lot::Mutex;

use holders::{LEASE, Plan, places};
use test_support::elections::allow_elections;
use test_support::nodes::{NODES, Nodes};
use test_support::wait::{eventually, now};
use test_support::wire::Reply;

mod holders;

/// The test of this binary that the programs run.
const TEST: &str =
    "cluster::fencing::only_writes_of_the_present_holder_count_while_leaders_die_and_holders_are_stopped";
const PROGRAMS: u64 = 2;
const LOCKS_TAKEN: u64 = 200;
/// Locks that must be taken while a leader is dead, or while a program is stopped.
const STEP: u64 = 5;
const STEP_LIMIT: Duration = Duration::from_secs(60);
/// How long a program may take to finish its last writes.
const END_LIMIT: Duration = Duration::from_secs(90);

/// What the programs have reported.
#[derive(Default)]
struct HolderReports {
    taken: u64,
    /// What was written, by lock.
    written: BTreeMap<String, BTreeSet<String>>,
    /// Writes after more than a lease, which take a renewal.
    renewed: u64,
    /// Writes that were refused because the lock was lost.
    late: u64,
}

impl HolderReports {
    /// Notes a line such as `written lock:3 139264/0:7:12/first`.
    fn note(&mut self, line: &str) {
        let mut words = line.split(' ');
        match (words.next(), words.next(), words.next()) {
            (Some("taken"), Some(_), None) => self.taken += 1,
            (Some("late"), Some(_), Some(_)) => self.late += 1,
            (Some("written"), Some(lock), Some(entry)) => {
                self.renewed += u64::from(entry.ends_with("/renewed"));
                let is_new = self.written.entry(lock.into()).or_default().insert(entry.into());
                assert!(is_new, "{entry} was written twice");
            }
            // What the test harness prints around the program's lines, and writes that failed for other reasons.
            _ => {}
        }
    }
}

/// A process that takes locks until its standard input ends.
struct Program {
    child: Child,
    reading: Option<JoinHandle<()>>,
}

impl Program {
    fn start(plan: &Plan, told: &Arc<Mutex<HolderReports>>) -> Program {
        let program = std::env::current_exe().expect("this program has a path");
        let mut child = Command::new(program)
            .args(["--exact", TEST, "--nocapture", "--include-ignored"])
            .env(holders::PLAN, plan.to_string())
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .expect("this program can be run again");
        let (stdout, told) = (child.stdout.take().expect("it is piped"), Arc::clone(told));
        let reading = thread::spawn(move || {
            for line in BufReader::new(stdout).lines().map_while(Result::ok) {
                told.lock().note(&line);
            }
        });
        Program {
            child,
            reading: Some(reading),
        }
    }

    fn signal(&self, signal: &str) {
        let pid = self.child.id();
        let sent = Command::new("sh")
            .args(["-c", &format!("kill -{signal} {pid}")])
            .status()
            .expect("sh can be run");
        assert!(sent.success(), "kill -{signal} {pid}: {sent}");
    }

    /// Has the program finish its writes, and waits until all that it says is noted.
    fn end(mut self) {
        drop(self.child.stdin.take());
        let status = eventually("a program ends", END_LIMIT, || {
            self.child.try_wait().expect("a child can be waited for")
        });
        assert!(
            status.success(),
            "a program that takes locks has failed: {status}"
        );
        let reading = self.reading.take().expect("it ends once");
        reading.join().expect("no write is told twice");
    }
}

impl Drop for Program {
    fn drop(&mut self) {
        // Both fail if the process has already ended.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// Waits until more locks were taken, and returns how many there are.
fn progress(told: &Mutex<HolderReports>, when: &str) -> u64 {
    let before = told.lock().taken;
    eventually(&format!("locks are taken {when}"), STEP_LIMIT, || {
        let taken = told.lock().taken;
        (taken >= before + STEP).then_some(taken)
    })
}

/// Stops a program for longer than its leases, while the other one goes on.
fn pause(program: &Program, told: &Mutex<HolderReports>) {
    program.signal("STOP");
    thread::sleep(LEASE * 2);
    progress(told, "while a program is stopped");
    program.signal("CONT");
}

/// Kills a leader and stops the programs in turn, until enough locks were taken. Returns the number of kills.
fn disturb(nodes: &mut Nodes, programs: &[Program], told: &Mutex<HolderReports>, wanted: u64) -> u64 {
    let mut kills = 0;
    for shard in (0..nodes.config.ring().shards()).cycle() {
        progress(told, "with all nodes");
        for program in programs {
            pause(program, told);
        }
        let leader = nodes.confirmed_leader(NODES[0], &format!("shard-{shard}"));
        nodes.kill(leader);
        kills += 1;
        let taken = progress(told, &format!("without node {leader}"));
        nodes.start_node(leader);
        if taken >= wanted {
            break;
        }
    }
    kills
}

/// The entries of a list, as node 1 shows them.
fn entries(nodes: &Nodes, key: &str) -> Vec<String> {
    let reply = nodes.client(NODES[0]).call(&["LRANGE", key, "0", "-1"]);
    let Ok(Reply::Array(items)) = reply else {
        panic!("{key}: {reply:?}")
    };
    items.iter().filter_map(Reply::text).collect()
}

/// Tokens must only rise, each must have one holder, and what is there must be what the holders were told.
fn judge(lock: &str, there: &[String], told: &BTreeSet<String>) {
    let (mut last, mut last_holder) = (0, "");
    for entry in there {
        let mut parts = entry.split('/');
        let token = parts.next().and_then(|token| token.parse::<u64>().ok());
        let (token, holder) = (
            token.expect("it begins with a token"),
            parts.next().unwrap_or_default(),
        );
        assert!(
            token > last || token == last && holder == last_holder,
            "{lock}: {holder} wrote with {token} after {last_holder} with {last}"
        );
        (last, last_holder) = (token, holder);
    }
    let once: BTreeSet<String> = there.iter().cloned().collect();
    assert_eq!(once.len(), there.len(), "{lock}: an entry is there twice");
    assert_eq!(
        &once, told,
        "{lock}: what is there, and what the holders were told"
    );
}

#[test]
#[ignore = "takes long: `bash tests/long` runs it"]
fn only_writes_of_the_present_holder_count_while_leaders_die_and_holders_are_stopped() {
    allow_elections();
    if let Ok(plan) = std::env::var(holders::PLAN) {
        holders::run(&plan);
        return;
    }
    let wanted = std::env::var("QUORATE_TEST_LOCKS").map_or(LOCKS_TAKEN, |text| {
        text.parse().expect("QUORATE_TEST_LOCKS is a number")
    });
    let mut nodes = Nodes::start(|text| text);
    let tasks = (wanted / 50).clamp(40, 200) / PROGRAMS;
    let (told, begun) = (Arc::new(Mutex::new(HolderReports::default())), now());
    let programs: Vec<Program> = (0..PROGRAMS)
        .map(|number| {
            let nodes = nodes.addresses();
            Program::start(&Plan { number, tasks, nodes }, &told)
        })
        .collect();
    let kills = disturb(&mut nodes, &programs, &told, wanted);
    programs.into_iter().for_each(Program::end);

    let told = told.lock();
    println!(
        "{} locks taken in {:?}, {kills} leaders killed; {} writes after a renewal, {} refused as late",
        told.taken,
        begun.elapsed(),
        told.renewed,
        told.late
    );
    // Without these writes and refusals, the test would prove nothing.
    assert!(told.renewed > 0 && told.late > 0);
    for lock in holders::locks(tasks) {
        let [there, other] = places(&lock).map(|key| entries(&nodes, &key));
        assert_eq!(there, other, "{lock}: half of a transaction");
        judge(&lock, &there, told.written.get(&lock).unwrap_or(&BTreeSet::new()));
    }
}
