//! Power loss: all nodes lose the writes that they haven't synced. Every acknowledged write must be there afterwards, executed once.
//!
//! `plsim.c`, loaded into the nodes, keeps a copy of each data directory that has only what was synced. After a `kill -9` of all
//! nodes, the copies replace the directories. A second test shows that this works: when disks ignore syncs, writes must be missing.

use std::any::Any;
use std::fs;
use std::io;
use std::panic::{self, AssertUnwindSafe};
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::cluster::kill_all::{ClientWrites, check, check_free, load_and_kill, pairs};
use test_support::elections::allow_elections;
use test_support::nodes::{Launch, NODES, Nodes};

const SOURCE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/cluster/plsim.c");
/// The percentage of unsynced writes that survive, for each round.
const ROUNDS: [u32; 3] = [0, 50, 0];

/// Nodes whose disks can lose what was not synced.
struct Machines {
    nodes: Nodes,
    library: PathBuf,
}

impl Machines {
    /// `None` if there is no C compiler, after a message that says so.
    fn new() -> Option<Machines> {
        // Small logs, so that the power also fails around snapshots and purged journal segments.
        let nodes = Nodes::prepare(|text| {
            let text = text.replace("# snapshot_log_bytes = 16777216", "snapshot_log_bytes = 262144");
            assert!(
                text.contains("\nsnapshot_log_bytes = 262144"),
                "the shipped config has another default"
            );
            text
        });
        let library = nodes.dir.path().join("plsim.so");
        let built = Command::new("cc")
            .args(["-shared", "-fPIC", "-O2", "-o"])
            .arg(&library)
            .args([SOURCE, "-ldl", "-lpthread"])
            .status();
        match built {
            Err(e) if e.kind() == io::ErrorKind::NotFound => {
                test_support::skip::skip("power loss needs a C compiler, and there is no `cc`");
                None
            }
            Err(e) => panic!("cc: {e}"),
            Ok(status) => {
                assert!(status.success(), "cc: {status}");
                Some(Machines { nodes, library })
            }
        }
    }

    fn copy_of(&self, node: u64) -> PathBuf {
        self.nodes.dir.path().join(format!("synced-{node}"))
    }

    /// Starts all nodes, with new copies of their directories. `keep` is a percentage as in [`ROUNDS`]; `lie` makes syncs do nothing.
    fn start(&mut self, keep: u32, lie: bool) {
        for node in NODES {
            let (dir, copy) = (self.nodes.node_dir(node), self.copy_of(node));
            fs::create_dir_all(&dir).expect("a directory can be made");
            copy_all(&dir, &copy).expect("a data directory can be copied");
            let text = |path: &Path| path.display().to_string();
            let env = [
                ("LD_PRELOAD", text(&self.library)),
                ("PLSIM_DIR", text(&dir)),
                ("PLSIM_SHADOW", text(&copy)),
                ("PLSIM_KEEP", keep.to_string()),
                ("PLSIM_SEED", node.to_string()),
                ("PLSIM_LIE", u8::from(lie).to_string()),
            ];
            let launch = Launch {
                env: env.map(|(name, value)| (name.to_string(), value)).to_vec(),
                ..Launch::default()
            };
            self.nodes.launches.insert(node, launch);
        }
        self.nodes.start_all();
    }

    /// Replaces the directories of the killed nodes by what was synced. The next start uses ordinary disks.
    fn lose_power(&mut self) {
        for node in NODES {
            let (dir, copy) = (self.nodes.node_dir(node), self.copy_of(node));
            fs::remove_dir_all(&dir).expect("a data directory can be removed");
            fs::rename(&copy, &dir).expect("a copy can be renamed");
        }
        self.nodes.launches.clear();
    }
}

fn copy_all(from: &Path, to: &Path) -> io::Result<()> {
    fs::create_dir(to)?;
    for entry in fs::read_dir(from)? {
        let entry = entry?;
        let target = to.join(entry.file_name());
        if entry.file_type()?.is_dir() {
            copy_all(&entry.path(), &target)?;
        } else {
            fs::copy(entry.path(), target)?;
        }
    }
    Ok(())
}

#[test]
fn acknowledged_writes_survive_a_power_loss_of_all_nodes() {
    allow_elections();
    let Some(mut machines) = Machines::new() else {
        return;
    };
    let pairs = pairs(&machines.nodes);
    let mut known = ClientWrites::default();
    for (round, keep) in ROUNDS.into_iter().enumerate() {
        machines.start(keep, false);
        known.merge(load_and_kill(&mut machines.nodes, round, &pairs));
        machines.lose_power();
        machines.nodes.start_all();
        for node in NODES {
            check(&machines.nodes, node, &known, &pairs);
        }
        check_free(&machines.nodes, &pairs, &mut known);
        println!("round {round}: {known}");
        machines.nodes.kill_all();
    }
}

/// The negative control: without syncs, the same check must miss acknowledged writes.
#[test]
#[ignore = "takes long: `bash tests/long` runs it"]
fn acknowledged_writes_are_missing_if_disks_ignore_syncs() {
    allow_elections();
    let Some(mut machines) = Machines::new() else {
        return;
    };
    let pairs = pairs(&machines.nodes);
    // The first round syncs, so that the nodes have valid data to start with after the second.
    machines.start(0, false);
    let mut known = load_and_kill(&mut machines.nodes, 0, &pairs);
    machines.lose_power();
    machines.start(0, true);
    check(&machines.nodes, 1, &known, &pairs);
    known.merge(load_and_kill(&mut machines.nodes, 1, &pairs));
    machines.lose_power();
    machines.nodes.start_all();
    println!("the next panic is expected");
    let found = panic::catch_unwind(AssertUnwindSafe(|| check(&machines.nodes, 1, &known, &pairs)));
    let said = found.expect_err("writes were never synced, but none is missing");
    let said = message(&*said);
    assert!(said.contains("acknowledged SETs lost"), "{said}");
}

fn message(panic: &(dyn Any + Send)) -> &str {
    let owned = panic.downcast_ref::<String>().map(String::as_str);
    owned
        .or_else(|| panic.downcast_ref::<&str>().copied())
        .unwrap_or("a panic without a message")
}
