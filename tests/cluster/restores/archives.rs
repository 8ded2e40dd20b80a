//! Each replay gives the keys as they were at its moment, or fails and says why, whatever has happened to nodes, shards and archives.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use quorate::base::{Millis, date};
use quorate::host::system_clock;
use quorate::import::rdb::{Dump, Item};
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};

use super::{SOON, join, metric, ok, succeeds, wait_for_rest};
use test_support::elections::allow_elections;
use test_support::nodes::Nodes;
use test_support::nodes::members::{Addresses, quorate};
use test_support::seeds::number_from;
use test_support::wait::eventually;
use test_support::wire::Client;

/// The keys in the backup that a replay of this moment makes, or why it fails.
fn replay(archives: &[PathBuf], until: Millis) -> Result<BTreeSet<String>, String> {
    let out = tempfile::tempdir().expect("a directory");
    let text = |path: &Path| path.display().to_string();
    let mut args = vec!["backup".into(), "replay".into(), text(out.path())];
    args.extend(
        archives
            .iter()
            .filter(|dir| dir.exists())
            .map(|dir| format!("--archive={}", text(dir))),
    );
    args.push(format!("--until={}", date::text(until)));
    let ran = quorate(&args.iter().map(String::as_str).collect::<Vec<_>>());
    if ran.code != Some(0) {
        return Err(ran.err);
    }
    let mut keys = BTreeSet::new();
    for path in files(out.path(), "rdb") {
        let mut dump = Dump::open(File::open(path).expect("a file")).expect("an RDB file");
        while let Item::Key(key) = dump.item(|_| false).expect("it is whole") {
            assert!(
                keys.insert(String::from_utf8_lossy(key.name).into_owned()),
                "a key is on two shards"
            );
        }
    }
    Ok(keys)
}

/// All files below a folder with this extension.
fn files(folder: &Path, extension: &str) -> Vec<PathBuf> {
    let paths = fs::read_dir(folder)
        .expect("a folder")
        .map(|entry| entry.expect("an entry").path());
    let below = |path: PathBuf| {
        if path.is_dir() {
            files(&path, extension)
        } else {
            vec![path]
        }
    };
    let all = paths.flat_map(below);
    all.filter(|path| path.extension().is_some_and(|found| found == extension))
        .collect()
}

/// A moment after all that was answered, and before all that is sent later.
fn moment() -> Millis {
    let clock = system_clock();
    let moment = clock();
    eventually("the clock goes on", SOON, || (clock() > moment).then_some(moment))
}

fn write_to_all_shards(nodes: &Nodes, name: &str) -> BTreeSet<String> {
    let keys = nodes.key_per_shard(name);
    for key in &keys {
        ok(&mut nodes.client(1), &format!("SET {key} 1"));
    }
    keys.into_iter().collect()
}

fn all_hibernate(nodes: &Nodes) -> impl FnMut() -> Option<()> {
    let asleep = |node| {
        Some(
            nodes.status(node)?["groups"]
                .as_array()?
                .iter()
                .all(|group| group["asleep"] == true),
        )
    };
    move || {
        nodes
            .members()
            .into_iter()
            .all(|node| asleep(node) == Some(true))
            .then_some(())
    }
}

#[test]
fn a_group_that_nobody_archives_is_reported_and_fails_the_replay() {
    allow_elections();
    let folder = tempfile::tempdir().expect("a directory");
    let archive = [folder.path().join("archive")];
    let mut nodes = Nodes::start(|text| {
        let text = text
            .replace("# digest_ms = 5000", "digest_ms = 200")
            .replace("# hibernate_ms = 5000", "hibernate_ms = 500");
        text.replace("\nid = 1\n", &format!("\nid = 1\narchive = {:?}\n", archive[0]))
    });
    let old = write_to_all_shards(&nodes, "old");
    eventually("all groups are idle", SOON, all_hibernate(&nodes));
    let idle = moment();
    assert_eq!(
        eventually("an idle moment is restored", SOON, || replay(&archive, idle).ok()),
        old
    );

    join(&mut nodes, "");
    wait_for_rest(&nodes);
    eventually("all groups are idle", SOON, all_hibernate(&nodes));
    write_to_all_shards(&nodes, "new");
    let late = moment();
    let unarchived = |node| metric(&nodes, node, "quorate_unarchived_groups");
    eventually("all nodes know", SOON, || {
        (1..=4).all(|node| unarchived(node) > Some(0)).then_some(())
    });
    // Replicas may move again once the planner knows the sizes of all shards. The nodes then disagree for a second.
    eventually("the status tells", SOON, || {
        succeeds(nodes.command(&["status"]))
            .starts_with("No node archives ")
            .then_some(())
    });
    eventually("the log tells", SOON, || {
        nodes.said(2).contains("no node archives ").then_some(())
    });
    write_to_all_shards(&nodes, "later");
    nodes.kill_all();

    let assert_only_the_idle_moment = || {
        let refused = replay(&archive, late).expect_err("a group has moved away");
        assert!(refused.contains("may lack what came next"), "{refused}");
        assert_eq!(replay(&archive, idle).as_ref(), Ok(&old));
    };
    assert_only_the_idle_moment();
    // What is left is an archive as release 0.1.0 wrote them.
    for file in files(&archive[0], "ends") {
        fs::remove_file(file).expect("it is ours");
    }
    assert_only_the_idle_moment();
}

/// One `MSET` of new keys. It took effect between the two times.
struct Write {
    keys: Vec<String>,
    sent: Millis,
    answered: Millis,
}

/// Writes one after another, each until it has succeeded. In some seconds all keys have one slot, so that the other shards are idle.
fn write(addresses: &Addresses, ends: &AtomicBool) -> Vec<Write> {
    let (clock, mut writes, mut turn) = (system_clock(), Vec::new(), 0);
    let mut client = None;
    while !ends.load(Ordering::SeqCst) {
        let (n, sent) = (writes.len(), clock());
        let tag = if sent / 3000 % 2 == 0 { "" } else { "{one}" };
        let keys: Vec<String> = (0..=n % 3).map(|part| format!("{tag}{n}:{part}")).collect();
        let request: Vec<&str> = ["MSET"]
            .into_iter()
            .chain(keys.iter().flat_map(|key| [key, "1"]))
            .collect();
        eventually("a write succeeds", SOON, || {
            turn += 1;
            let mut open = client.take().or_else(|| Client::open(addresses.at(turn)).ok())?;
            open.call(&request).ok()?.is_ok().then(|| client = Some(open))
        });
        let answered = clock();
        writes.push(Write { keys, sent, answered });
        // Limits the load, since other tests run beside this one.
        thread::sleep(Duration::from_millis(5));
    }
    writes
}

/// Asserts that the keys are those of the first writes: of all that were answered by the moment, and of none that was sent later.
fn assert_as_at(moment: Millis, keys: &BTreeSet<String>, writes: &[Write], told: &str) {
    let count = writes
        .iter()
        .take_while(|write| keys.contains(&write.keys[0]))
        .count();
    let (made, rest) = writes.split_at(count);
    let expected: BTreeSet<String> = made.iter().flat_map(|write| write.keys.clone()).collect();
    let wrong: Vec<&String> = keys.symmetric_difference(&expected).take(10).collect();
    assert!(
        wrong.is_empty(),
        "{told}: at {moment}, after {count} writes: {wrong:?}"
    );
    assert!(
        made.last().is_none_or(|last| last.sent <= moment),
        "{told}: too new for {moment}"
    );
    assert!(
        rest.first().is_none_or(|next| next.answered > moment),
        "{told}: too old for {moment}"
    );
}

/// Makes one random change. `archives[0]` is the cluster's.
fn change(nodes: &mut Nodes, rng: &mut StdRng, archives: &[PathBuf]) -> String {
    let node = *nodes.members().choose(rng).expect("there are nodes");
    let dir = archives
        .choose(rng)
        .filter(|_| rng.random_bool(0.5))
        .cloned()
        .unwrap_or_default();
    let line = format!("archive = \"{}\"\n", dir.display());
    match rng.random_range(0..5) {
        0 if nodes.members().len() < 5 => format!("node {} joins", join(nodes, "")),
        1 if nodes.members().len() < 5 => format!("node {} joins with {line}", join(nodes, &line)),
        0..=2 if nodes.members().len() > 3 => {
            succeeds(nodes.command(&["nodes", "remove", &node.to_string()]));
            nodes.wait_end(node, SOON);
            nodes.forget(node);
            format!("node {node} leaves")
        }
        3 => {
            let shards = rng.random_range(3..7);
            succeeds(nodes.command(&["shards", "set", &shards.to_string()]));
            format!("{shards} shards")
        }
        _ => {
            let own = nodes.dir.path().join(format!("node-{node}.toml"));
            let (file, section) = if own.exists() {
                (own, "[node]\n".to_string())
            } else {
                (nodes.config_file().into(), format!("\nid = {node}\n"))
            };
            let text = fs::read_to_string(&file).expect("a file");
            let others = text.lines().filter(|line| !line.starts_with("archive = "));
            let text: String = others.flat_map(|line| [line, "\n"]).collect();
            fs::write(file, text.replace(&section, &format!("{section}{line}"))).expect("a file");
            nodes.kill(node);
            nodes.start_node(node);
            format!("node {node} restarts with {line}")
        }
    }
}

/// `QUORATE_TEST_CHANGES` makes it longer, `QUORATE_TEST_SEED` repeats the changes of a run.
#[test]
fn random_moments_are_replayed_exactly_or_refused_while_nodes_shards_and_archives_change() {
    allow_elections();
    let seed = number_from("QUORATE_TEST_SEED").unwrap_or(1);
    println!("seed {seed}");
    let (mut rng, folder) = (
        StdRng::seed_from_u64(seed),
        tempfile::tempdir().expect("a directory"),
    );
    let archives = ["a", "b", "c"].map(|name| folder.path().join(name));
    let mut nodes = Nodes::start(|text| {
        let text = text.replace("# digest_ms = 5000", "digest_ms = 200");
        text.replace("# dir = \"/mnt/archive\"", &format!("dir = {:?}", archives[0]))
    });
    let (addresses, ends, begun) = (
        Addresses::new(nodes.addresses()),
        AtomicBool::new(false),
        moment(),
    );
    let (mut told, changes) = (
        format!("seed {seed}"),
        number_from("QUORATE_TEST_CHANGES").unwrap_or(4),
    );
    let (writes, calm) = thread::scope(|scope| {
        let writer = scope.spawn(|| write(&addresses, &ends));
        let _ends = StopWriterOnDrop(&ends);
        let inherits = join(&mut nodes, "");
        eventually("the new node archives", SOON, || {
            metric(&nodes, inherits, "quorate_archive_gaps")
        });
        let calm = moment();
        eventually("a moment before the changes is restored", SOON, || {
            replay(&archives, calm).ok()
        });
        for _ in 0..changes {
            told = format!("{told}; {}", change(&mut nodes, &mut rng, &archives).trim());
            addresses.set(nodes.addresses());
        }
        ends.store(true, Ordering::SeqCst);
        (writer.join().expect("all writes succeed"), calm)
    });
    let (ended, mut refusals) = (moment(), 0);
    nodes.kill_all();
    for round in 0..5 * changes {
        // Sometimes an archive is lost.
        let lost = rng.random_range(0..3 * archives.len());
        let named = archives
            .iter()
            .enumerate()
            .filter(|(at, _)| *at != lost || round == 0);
        let named: Vec<PathBuf> = named.map(|(_, dir)| dir.clone()).collect();
        let until = if round == 0 {
            calm
        } else {
            rng.random_range(begun..ended)
        };
        match replay(&named, until) {
            Ok(keys) => assert_as_at(until, &keys, &writes, &told),
            Err(why) => {
                assert!(round > 0 && why.contains("archive"), "{told}: {why}");
                refusals += 1;
            }
        }
    }
    println!(
        "{told}: {} writes; {refusals} of {} replays were refused",
        writes.len(),
        5 * changes
    );
}

/// Ends the writer, also if the test fails.
struct StopWriterOnDrop<'a>(&'a AtomicBool);

impl Drop for StopWriterOnDrop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::SeqCst);
    }
}
