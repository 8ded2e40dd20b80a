//! A node that cannot use its data, directory or ports refuses to start and says what is wrong where. Meanwhile the other two
//! nodes serve clients, and with its own data the node can join them again.

use std::fs::{self, File};
use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use test_support::elections::allow_elections;
use test_support::nodes::members::quorate;
use test_support::nodes::{NODES, Nodes};
use test_support::wait::eventually;
use test_support::wire::{Client, words};

const KEYS: usize = 400;
/// The node that fails to start.
const VICTIM: u64 = 3;
const FULL: Duration = Duration::from_secs(60);

fn write_all(client: &mut Client, round: usize) {
    let sets: Vec<_> = (0..KEYS)
        .map(|i| words(&["SET", &format!("kept:{i}"), &format!("{i}/{round}")]))
        .collect();
    let replies = client.pipeline(&sets).expect("the cluster is up");
    let failed = replies.iter().find(|reply| !reply.is_ok());
    assert!(failed.is_none(), "{failed:?}");
}

fn read_all(client: &mut Client, round: usize) {
    let gets: Vec<_> = (0..KEYS).map(|i| words(&["GET", &format!("kept:{i}")])).collect();
    let replies = client.pipeline(&gets).expect("the cluster is up");
    for (i, reply) in replies.iter().enumerate() {
        assert_eq!(reply.text(), Some(format!("{i}/{round}")), "kept:{i}");
    }
}

fn copy(from: &Path, to: &Path) {
    fs::create_dir_all(to).expect("a directory can be made");
    for entry in fs::read_dir(from).expect("it can be listed") {
        let entry = entry.expect("it can be listed");
        let to = to.join(entry.file_name());
        if entry.path().is_dir() {
            copy(&entry.path(), &to);
        } else {
            fs::copy(entry.path(), to).expect("a file can be copied");
        }
    }
}

/// A cluster with data whose third node was killed.
struct TwoOfThree {
    nodes: Nodes,
    copies: usize,
}

impl TwoOfThree {
    fn new() -> TwoOfThree {
        TwoOfThree::with(|text| text)
    }

    fn with(edit: impl Fn(String) -> String) -> TwoOfThree {
        let mut nodes = Nodes::start(edit);
        let mut client = nodes.client(1);
        write_all(&mut client, 0);
        if nodes.config.limits.snapshot_log_bytes < 1 << 20 {
            eventually("the victim holds snapshots of all shards", FULL, || {
                write_all(&mut client, 0);
                let status = nodes.status(VICTIM)?;
                let is_shard = |group: &&serde_json::Value| {
                    group["group"]
                        .as_str()
                        .is_some_and(|name| name.starts_with("shard"))
                };
                let mut shards = status["groups"].as_array()?.iter().filter(is_shard);
                shards
                    .all(|group| group["snapshot"].as_u64().is_some_and(|at| at > 0))
                    .then_some(())
            });
        }
        nodes.kill(VICTIM);
        TwoOfThree { nodes, copies: 0 }
    }

    /// Copies a node's data, so that a test can damage the copy.
    fn copy_of(&mut self, node: u64) -> PathBuf {
        self.copies += 1;
        let to = self.nodes.dir.path().join(format!("copy-{}", self.copies));
        copy(&self.nodes.node_dir(node), &to);
        to
    }

    /// Asserts that the victim refuses to start on `dir`, with exit code 1 and a message that contains all of `named`.
    fn refuses(&self, dir: &Path, named: &[&str]) {
        self.refuses_with(self.nodes.config_file(), dir, named);
    }

    fn refuses_with(&self, config: &Path, dir: &Path, named: &[&str]) {
        let (code, said) = Nodes::refused(VICTIM, config, Some(dir));
        assert_eq!(code, Some(1), "{}: {said}", dir.display());
        for word in named {
            assert!(said.contains(word), "{word:?} is not in {said:?}");
        }
        // These are terms of openraft, which mean nothing to an operator.
        for word in ["Snapshot(", "Signature"] {
            assert!(!said.contains(word), "{said:?}");
        }
        read_all(&mut self.nodes.client(1), 0);
    }

    /// Asserts that the victim starts on its own data, and that all nodes then have all data.
    fn recovers(mut self) {
        write_all(&mut self.nodes.client(1), 1);
        self.nodes.start_node(VICTIM);
        for node in NODES {
            read_all(&mut self.nodes.client(node), 1);
        }
        self.nodes.kill(1);
        read_all(&mut self.nodes.client(VICTIM), 1);
    }
}

fn name(path: &Path) -> &str {
    path.to_str().expect("temporary directories have plain names")
}

/// Damages a file of each kind in turn, and asserts that the victim sets it aside and gets the data from its peers.
fn repairs(damage: &dyn Fn(&Path)) {
    let mut nodes = TwoOfThree::with(|text| small_snapshots(&text)).nodes;
    for (round, kind) in ["snapshots", "journal", "store"].into_iter().enumerate() {
        let file = nodes
            .data_files(VICTIM, kind)
            .pop()
            .expect("there is such a file");
        damage(&file);
        if kind == "store" {
            fs::remove_dir_all(nodes.node_dir(VICTIM).join("store-copy")).expect("it is there");
        }
        write_all(&mut nodes.client(1), round);
        nodes.start_node(VICTIM);
        nodes.wait_member(VICTIM);
        assert_eq!(
            nodes.said(VICTIM).matches("is refilled from them").count(),
            round + 1,
            "{kind}"
        );
        assert!(
            nodes.node_dir(VICTIM).join("damaged").join(kind).is_dir(),
            "{kind}"
        );
        read_all(&mut nodes.client(VICTIM), round);
        nodes.kill(VICTIM);
    }
    TwoOfThree { nodes, copies: 0 }.recovers();
}

fn small_snapshots(text: &str) -> String {
    let small = text.replace("# snapshot_log_bytes = 16777216", "snapshot_log_bytes = 65536");
    assert_ne!(small, text, "the shipped config has another default");
    small
}

/// Cuts a file to so many eighths of its size.
fn cut_to(file: &Path, share: u64) {
    let size = fs::metadata(file).expect("it is there").len();
    // The store begins with the node's identity. What follows can be lost without harm: other nodes tell the newest cluster map.
    let size = if file.ends_with("store/db") { 256 } else { size };
    let file = File::options().write(true).open(file);
    file.and_then(|file| file.set_len(size * share / 8))
        .expect("a file can be cut");
}

/// Damages only the front: later bytes may hold records that the journal has since written again elsewhere, whose loss is harmless (see
/// `src/storage/journal_tests.rs`).
fn write_over(path: &Path) {
    let mut bytes = fs::read(path).expect("it is there");
    for (at, byte) in bytes.iter_mut().take(16 << 10).enumerate() {
        *byte ^= u8::try_from(at % 251).expect("it is small") | 1;
    }
    fs::write(path, bytes).expect("a file can be written");
}

#[test]
fn truncated_files_are_repaired() {
    allow_elections();
    repairs(&|file| cut_to(file, 0));
}

#[test]
fn overwritten_files_are_repaired() {
    allow_elections();
    repairs(&write_over);
}

#[test]
fn damaged_files_stay_while_no_quorum_of_peers_has_the_data() {
    allow_elections();
    let mut nodes = TwoOfThree::with(|text| small_snapshots(&text)).nodes;
    nodes.kill(2);
    let file = nodes
        .data_files(VICTIM, "journal")
        .pop()
        .expect("there is a journal");
    cut_to(&file, 0);
    let (code, said) = Nodes::refused(VICTIM, nodes.config_file(), None);
    assert!(
        code == Some(1) && said.contains("damaged data") && said.contains("Start those nodes"),
        "{said}"
    );
    assert!(file.exists() && !nodes.node_dir(VICTIM).join("damaged").exists());
    nodes.start_node(2);
    TwoOfThree { nodes, copies: 0 }.recovers();
}

/// Node 3 returns with a snapshot of its volume, and meets only node 2, which has missed the last writes and has restarted itself.
/// Returns the cluster, in which node 1 is down, and the snapshot.
fn with_outdated_victim() -> (Nodes, PathBuf) {
    allow_elections();
    let mut cluster = TwoOfThree::new();
    let old = cluster.copy_of(VICTIM);
    let mut nodes = cluster.nodes;
    nodes.start_node(VICTIM);
    // The first changes of the file may have positions from before the restart.
    let noted = |nodes: &Nodes| fs::read(nodes.node_dir(2).join("peer-positions")).unwrap_or_default();
    for _ in 0..3 {
        let before = noted(&nodes);
        eventually("node 2 notes further positions", FULL, || {
            write_all(&mut nodes.client(VICTIM), 1);
            (noted(&nodes) != before).then_some(())
        });
    }
    nodes.kill(2);
    write_all(&mut nodes.client(1), 2);
    nodes.kill_all();
    let dir = nodes.node_dir(VICTIM);
    fs::remove_dir_all(&dir).expect("it is there");
    copy(&old, &dir);
    let started = nodes.said(VICTIM).matches("not serving clients yet").count();
    nodes.launch(VICTIM, None);
    eventually("it has started without its peers", FULL, || {
        (nodes.said(VICTIM).matches("not serving clients yet").count() > started).then_some(())
    });
    nodes.launch(2, None);
    eventually("it waits for a quorum without itself", FULL, || {
        nodes
            .said(VICTIM)
            .contains("that it lacks. The node refills itself once")
            .then_some(())
    });
    assert!(!dir.join("damaged").exists(), "they may be the last copy");
    let said = nodes.command(&["status"]).out;
    assert!(said.contains("the data directory is outdated"), "{said}");
    (nodes, old)
}

#[test]
fn an_outdated_node_ends_when_its_cluster_was_recovered_without_it() {
    let (mut nodes, _) = with_outdated_victim();
    nodes.kill_all();
    let config = nodes.config_file().display().to_string();
    let ran = quorate(&["recover", "--config", &config, "--node", "1", "--lost", "2,3"]);
    assert_eq!(ran.code, Some(0), "{ran:?}");
    nodes.start_node(1);
    nodes.launch(VICTIM, None);
    assert!(!nodes.wait_end(VICTIM, FULL).success());
    assert!(nodes.said(VICTIM).contains("recovered without it"));
}

#[test]
fn an_old_copy_of_a_volume_joins_no_quorum_and_is_refilled() {
    let (mut nodes, old) = with_outdated_victim();
    let dir = nodes.node_dir(VICTIM);
    nodes.start_node(1);
    nodes.wait_ready(VICTIM);
    nodes.wait_member(VICTIM);
    read_all(&mut nodes.client(VICTIM), 2);

    // Beside running peers, it finds that out before it starts a replica.
    nodes.kill(VICTIM);
    fs::remove_dir_all(&dir).expect("it is there");
    copy(&old, &dir);
    nodes.start_node(VICTIM);
    nodes.wait_member(VICTIM);
    assert_eq!(nodes.said(VICTIM).matches("is refilled from them").count(), 2);
    nodes.kill(1);
    read_all(&mut nodes.client(VICTIM), 2);
}

#[test]
fn the_only_copy_is_never_set_aside() {
    allow_elections();
    let mut nodes = Nodes::start(|text| text.replace("replication = 3", "replication = 1"));
    // A node keeps the map a moment after it has learned of it.
    eventually("the victim has kept the map", FULL, || {
        let store = fs::read(nodes.node_dir(VICTIM).join("store/db")).ok()?;
        store.windows(4).any(|name| name == b"map/").then_some(())
    });
    nodes.kill(VICTIM);
    nodes
        .data_files(VICTIM, "journal")
        .iter()
        .for_each(|file| cut_to(file, 0));
    let (code, said) = Nodes::refused(VICTIM, nodes.config_file(), None);
    assert!(code == Some(1) && said.contains("restore a backup"), "{said}");
    let dir = nodes.node_dir(VICTIM);
    fs::remove_dir_all(dir.join("journal")).expect("it is there");
    fs::remove_file(dir.join("watermark")).expect("it is there");
    let (code, said) = Nodes::refused(VICTIM, nodes.config_file(), None);
    assert!(code == Some(1) && said.contains("watermark is missing"), "{said}");
}

#[test]
fn a_snapshot_that_is_damaged_at_rest_is_replaced() {
    allow_elections();
    let mut nodes = Nodes::start(|text| text.replace("# scrub_ms = 21600000", "scrub_ms = 200"));
    let mut client = nodes.client(VICTIM);
    write_all(&mut client, 0);
    assert!(client.call(&["SAVE"]).is_ok_and(|reply| reply.is_ok()));
    let files = nodes.data_files(VICTIM, "snapshots");
    assert!(!files.is_empty());
    for file in &files {
        write_over(file);
    }
    eventually("the damaged snapshots are gone", FULL, || {
        files.iter().all(|file| !file.exists()).then_some(())
    });
    assert!(nodes.said(VICTIM).contains("cannot read the snapshot"));
    nodes.kill_all();
    nodes.start_all();
    assert!(!nodes.said(VICTIM).contains("damaged data"));
    read_all(&mut nodes.client(VICTIM), 0);
}

#[test]
fn another_clusters_data_is_refused() {
    allow_elections();
    let cluster = TwoOfThree::new();
    let mut stranger = Nodes::prepare_another(|text| text);
    stranger.start_all();
    let kept = stranger
        .client(1)
        .call(&["SET", "kept", "there"])
        .expect("it is up");
    assert!(kept.is_ok(), "{kept:?}");
    stranger.kill(VICTIM);
    cluster.refuses(&stranger.node_dir(VICTIM), &["another cluster"]);
    // Both clusters still work.
    stranger.start_node(VICTIM);
    let kept = stranger.client(VICTIM).call(&["GET", "kept"]).expect("it is up");
    assert_eq!(kept.text().as_deref(), Some("there"));
    drop(stranger);
    cluster.recovers();
}

#[test]
fn data_of_another_node_or_another_layout_is_refused() {
    allow_elections();
    let mut cluster = TwoOfThree::new();
    let taken = cluster.nodes.node_dir(2);
    cluster.refuses(&taken, &[name(&taken), "another quorate uses it"]);
    let dir = cluster.copy_of(2);
    cluster.refuses(&dir, &[name(&dir), "node 2, not to node 3"]);

    let config = cluster.nodes.dir.path().join("five-shards.toml");
    let text = fs::read_to_string(cluster.nodes.config_file()).expect("it was written");
    fs::write(&config, text.replace("\nshards = 4", "\nshards = 5")).expect("a file can be written");
    let dir = cluster.copy_of(VICTIM);
    cluster.refuses_with(&config, &dir, &[name(&dir), "4 shards", "5 shards"]);
    cluster.recovers();
}

#[test]
fn a_node_whose_port_is_in_use_refuses_to_start() {
    allow_elections();
    let cluster = TwoOfThree::new();
    let node = cluster.nodes.config.node(VICTIM).expect("it is there");
    for (what, address) in [
        ("client", node.client),
        ("peer", node.peer),
        ("admin", node.admin),
    ] {
        let taken = TcpListener::bind(address).expect("a dead node's port is free");
        cluster.refuses(
            &cluster.nodes.node_dir(VICTIM),
            &[what, &address.to_string(), "in use"],
        );
        drop(taken);
    }
    cluster.recovers();
}

#[test]
fn a_data_directory_that_cannot_be_written_is_refused() {
    allow_elections();
    let mut cluster = TwoOfThree::new();
    let file = cluster.nodes.dir.path().join("file");
    fs::write(&file, "").expect("a file can be written");
    let below = file.join("data");
    for dir in [file.as_path(), below.as_path(), Path::new("/proc/quorate")] {
        cluster.refuses(dir, &["data directory", name(dir)]);
    }
    let own = cluster.copy_of(VICTIM);
    if let Some(mount) = Mount::new(&cluster.nodes.dir.path().join("read-only"), "64m") {
        copy(&own, &mount.0.join("used"));
        assert!(mount.again("ro"), "a tmpfs can be made read-only");
        for dir in [mount.0.join("used"), mount.0.join("fresh")] {
            cluster.refuses(&dir, &[name(&dir), "Read-only"]);
        }
    }
    cluster.recovers();
}

/// A small tmpfs. Needs root.
struct Mount(PathBuf);

impl Mount {
    fn new(at: &Path, size: &str) -> Option<Mount> {
        fs::create_dir_all(at).expect("a directory can be made");
        let mut mount = Command::new("mount");
        mount
            .args(["-t", "tmpfs", "-o", &format!("size={size}"), "none"])
            .arg(at);
        if mount.status().is_ok_and(|status| status.success()) {
            return Some(Mount(at.into()));
        }
        test_support::skip::skip("mounting a tmpfs needs root, so no read-only disk was tried");
        None
    }

    fn again(&self, options: &str) -> bool {
        let options = format!("remount,{options}");
        let status = Command::new("mount").args(["-o", &options]).arg(&self.0).status();
        status.is_ok_and(|status| status.success())
    }
}

impl Drop for Mount {
    fn drop(&mut self) {
        // A lazy unmount works even while a process has files open there.
        let _ = Command::new("umount").arg("-l").arg(&self.0).status();
    }
}
