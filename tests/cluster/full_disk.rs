//! Full disks end no node: reads continue, writes are refused with a clear error, and succeed again once there is room.
//!
//! Each node has a small tmpfs as its disk. To mount them, a test runs itself again in a mount namespace of its own. Without the
//! permission for that, it says so and passes.

use std::fs::{self, File};
use std::io::{ErrorKind, Write};
use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use test_support::elections::allow_elections;
use test_support::nodes::{NODES, Nodes};
use test_support::wait::{eventually, within};
use test_support::wire::{Client, Reply, words};

const INSIDE: &str = "QUORATE_TEST_OWN_MOUNTS";
const DISK_MIB: u64 = 300;
/// How long the cluster may take to notice that a disk is full, or has room.
const NOTICED: Duration = Duration::from_secs(30);

/// True in a process that may mount file systems. Otherwise runs `test` in such a process, if that is possible, and returns false.
fn may_mount(test: &str) -> bool {
    if std::env::var_os(INSIDE).is_some() {
        return true;
    }
    let mounts = |inside: &[&str]| {
        let mut command = Command::new("unshare");
        command.arg("-m").args(inside);
        command
    };
    let tried = mounts(&["mount", "-t", "tmpfs", "quorate", "/mnt"]).output();
    if !tried.is_ok_and(|output| output.status.success()) {
        test_support::skip::skip("mounting file systems takes root and `unshare -m`");
        return false;
    }
    let program = std::env::current_exe().expect("this program has a path");
    let program = program.to_str().expect("a path in UTF-8");
    let status = mounts(&[program, "--exact", test, "--nocapture", "--include-ignored"])
        .env(INSIDE, "1")
        .status()
        .expect("unshare can be run");
    assert!(status.success(), "{test} in its own mounts: {status}");
    false
}

fn run(program: &str, args: &[&str]) {
    let output = Command::new(program).args(args).output().expect("it can be run");
    assert!(output.status.success(), "{program} {args:?}: {output:?}");
}

/// A cluster whose nodes have disks of [`DISK_MIB`].
struct SmallDisks {
    nodes: Option<Nodes>,
    mounts: Vec<PathBuf>,
}

impl SmallDisks {
    fn start() -> SmallDisks {
        let mut nodes = Nodes::prepare(|text| text);
        let mounts = NODES.map(|node| nodes.node_dir(node)).to_vec();
        for dir in &mounts {
            fs::create_dir_all(dir).expect("a directory can be made");
            let dir = dir.to_str().expect("a path in UTF-8");
            run(
                "mount",
                &["-t", "tmpfs", "-o", &format!("size={DISK_MIB}m"), "quorate", dir],
            );
        }
        nodes.start_all();
        SmallDisks {
            nodes: Some(nodes),
            mounts,
        }
    }

    fn nodes(&mut self) -> &mut Nodes {
        self.nodes.as_mut().expect("it is there until the end")
    }

    fn filler(&mut self, node: u64) -> PathBuf {
        self.nodes().node_dir(node).join("of-others")
    }

    /// Fills the rest of a node's disk with a file that doesn't belong to Quorate.
    fn fill(&mut self, node: u64) {
        let mut file = File::create(self.filler(node)).expect("a file can be made");
        let mut bytes = vec![1; 1 << 20];
        while !bytes.is_empty() {
            match file.write(&bytes) {
                Ok(_) => {}
                Err(e) if e.kind() == ErrorKind::StorageFull => bytes.truncate(bytes.len() / 2),
                Err(e) => panic!("{e}"),
            }
        }
    }

    fn free(&mut self, node: u64) {
        fs::remove_file(self.filler(node)).expect("the file can be removed");
    }

    fn all_run(&mut self) {
        for node in NODES {
            let ended = self.nodes().try_end(node);
            assert!(ended.is_none(), "node {node} has ended: {ended:?}");
        }
    }

    /// Whether a node refuses writes for lack of room, by `INFO persistence`.
    fn refuses(&mut self, node: u64) -> bool {
        let info = self
            .nodes()
            .client(node)
            .call(&["INFO", "persistence"])
            .expect("it answers");
        let info = info.text().expect("text");
        assert!(info.contains("disk_free_bytes:"), "{info}");
        info.contains("disk_refuses_writes:1")
    }

    fn wait_for(&mut self, refuses: bool, nodes: &[u64]) {
        eventually(
            &format!("nodes {nodes:?} refuse writes: {refuses}"),
            NOTICED,
            || {
                self.all_run();
                nodes
                    .iter()
                    .all(|&node| self.refuses(node) == refuses)
                    .then_some(())
            },
        );
    }
}

impl Drop for SmallDisks {
    fn drop(&mut self) {
        // First the processes end, then their disks go, then the directory.
        if let Some(nodes) = &mut self.nodes {
            nodes.kill_all();
        }
        for dir in &self.mounts {
            let _ = Command::new("umount").arg("-l").arg(dir).status();
        }
    }
}

/// Writes a key, again and again until that is acknowledged. Any error must say that nothing happened, or name an id.
fn write(small: &mut SmallDisks, node: u64, key: &str) {
    eventually(&format!("{key} is written at node {node}"), NOTICED, || {
        small.all_run();
        match small.nodes().client(node).call(&["SET", key, key]) {
            Ok(reply) if reply.is_ok() => Some(()),
            Ok(Reply::Error(why))
                if ["MISCONF ", "UNKNOWN ", "CLUSTERDOWN ", "TRYAGAIN "]
                    .iter()
                    .any(|word| why.starts_with(word)) =>
            {
                None
            }
            other => panic!("{key}: {other:?}"),
        }
    });
}

fn check(small: &mut SmallDisks, keys: &[String]) {
    for node in NODES {
        let mut client = small.nodes().client(node);
        for key in keys {
            let reply = client.call(&["GET", key]).expect("it answers");
            assert_eq!(reply.text().as_ref(), Some(key), "at node {node}: {reply:?}");
        }
    }
}

fn error(reply: &Reply) -> &str {
    match reply {
        Reply::Error(why) => why,
        other => panic!("no error: {other:?}"),
    }
}

/// Asserts that all kinds of writes are refused with an error that names the node whose disk is full.
fn check_refusals(client: &mut Client, keys: &[String]) {
    let refused = |reply: &Reply| {
        let why = error(reply);
        assert!(
            why.starts_with("MISCONF the disk of node ") && why.contains(" MiB free"),
            "{why}"
        );
    };
    for key in keys {
        refused(&client.call(&["SET", key, "other"]).expect("it answers"));
    }
    let mset: Vec<&str> = ["MSET"]
        .into_iter()
        .chain(keys.iter().flat_map(|key| [key.as_str(), "other"]))
        .collect();
    refused(&client.call(&mset).expect("it answers"));
    let script = "return redis.call('SET', KEYS[1], 'other')";
    let eval = client.call(&["EVAL", script, "1", &keys[0]]).expect("it answers");
    refused(&eval);
    let sets: Vec<_> = keys.iter().map(|key| words(&["SET", key, "other"])).collect();
    let exec = client.multi(&sets).expect("it answers");
    let why = error(&exec);
    assert!(
        why.starts_with("EXECABORT ") && why.contains("MISCONF the disk of node "),
        "{why}"
    );
}

/// `quorate::client` numbers its writes, so an earlier copy could have been executed. The error must still say that nothing happened.
fn check_own_numbers(addresses: &[SocketAddr], keys: &[String]) {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    runtime.expect("a runtime").block_on(async {
        let addresses: Vec<String> = addresses.iter().map(ToString::to_string).collect();
        let client = quorate::client::Client::connect(&addresses)
            .await
            .expect("it connects");
        let error = client.set(&keys[0], "other").await.expect_err("no room");
        assert!(error.is_disk_full() && error.is_definite(), "{error}");
        let both = client.transaction(|mut tx| async move {
            for key in keys {
                tx.set(key, "other");
            }
            tx.commit(())
        });
        let error = both.await.expect_err("no room");
        assert!(
            error.is_definite() && error.to_string().contains("MISCONF"),
            "{error}"
        );
    });
}

#[test]
fn full_disks_refuse_writes_but_end_no_node_and_lose_no_data() {
    allow_elections();
    if !may_mount("cluster::full_disk::full_disks_refuse_writes_but_end_no_node_and_lose_no_data") {
        return;
    }
    let mut small = SmallDisks::start();
    let mut keys = small.nodes().key_per_shard("before");
    for key in &keys {
        write(&mut small, 1, key);
    }
    // One disk is full: clients of all nodes can still write.
    small.fill(1);
    small.wait_for(true, &[1]);
    for node in NODES {
        let more = small.nodes().key_per_shard(&format!("one-full-{node}"));
        for key in &more {
            write(&mut small, node, key);
        }
        keys.extend(more);
    }
    check(&mut small, &keys);
    // All disks are full: no write succeeds, all reads do.
    let mut client = small.nodes().client(2);
    let expiring = client
        .call(&["SET", "expires", "soon", "PX", "4000"])
        .expect("it answers");
    small.fill(2);
    small.fill(3);
    small.wait_for(true, &NODES);
    let shards = small.nodes().key_per_shard("before");
    check_refusals(&mut client, &shards);
    check_own_numbers(&small.nodes().addresses(), &shards);
    check(&mut small, &keys);
    if expiring.is_ok() {
        eventually("a key expires", NOTICED, || {
            let reply = client.call(&["GET", "expires"]).expect("it answers");
            (reply == Reply::Nil).then_some(())
        });
    }
    // A node starts with a full disk and serves reads.
    small.nodes().kill(3);
    small.nodes().start_node(3);
    check(&mut small, &keys);
    small.all_run();
    // There is room again.
    for node in NODES {
        small.free(node);
    }
    small.wait_for(false, &NODES);
    for node in NODES {
        let more = small.nodes().key_per_shard(&format!("after-{node}"));
        for key in &more {
            write(&mut small, node, key);
        }
        keys.extend(more);
    }
    small.nodes().kill_all();
    small.nodes().start_all();
    check(&mut small, &keys);
    let said = small.nodes().said(1);
    assert!(
        said.contains("writes are refused: the disk has ") && said.contains("writes are accepted again"),
        "{said}"
    );
}

#[test]
#[ignore = "takes long: `bash tests/long` runs it"]
fn clients_can_delete_keys_after_the_data_has_filled_the_disks() {
    allow_elections();
    if may_mount("cluster::full_disk::clients_can_delete_keys_after_the_data_has_filled_the_disks") {
        fill_and_delete(true);
    }
}

#[test]
#[ignore = "takes long: `bash tests/long` runs it"]
fn clients_can_delete_keys_after_writes_have_outrun_the_snapshots() {
    allow_elections();
    if may_mount("cluster::full_disk::clients_can_delete_keys_after_writes_have_outrun_the_snapshots") {
        fill_and_delete(false);
    }
}

/// With `saves`, the snapshots keep up with the writes, so that the log stays short.
fn fill_and_delete(saves: bool) {
    let mut small = SmallDisks::start();
    let mut client = small.nodes().client(1);
    let value = "x".repeat(256 << 10);
    let most = DISK_MIB as usize * 4;
    let mut written = 0;
    // Snapshots shorten the log, so a refused write may succeed a moment later. After 100 refusals in a row, the data itself is too much.
    let mut refused = 0;
    while refused < 100 {
        assert!(written < most, "more than the disk holds was written");
        match client
            .call(&["SET", &format!("large:{written}"), &value])
            .expect("it answers")
        {
            reply if reply.is_ok() => (written, refused) = (written + 1, 0),
            Reply::Error(why) if why.starts_with("MISCONF ") => {
                refused += 1;
                std::thread::sleep(Duration::from_millis(50));
            }
            other => panic!("{other:?}"),
        }
        if saves && refused == 0 && written % 48 == 0 {
            for node in NODES {
                // It may fail when the disk is nearly full.
                small.nodes().client(node).call(&["SAVE"]).expect("it answers");
            }
        }
        small.all_run();
    }
    println!("{written} values of 256 KiB on disks of {DISK_MIB} MiB");
    assert!(
        written * 4 > DISK_MIB as usize / 5,
        "too little of the disk can be used"
    );
    for at in 0..written {
        let reply = client
            .call(&["STRLEN", &format!("large:{at}")])
            .expect("it answers");
        assert_eq!(reply, Reply::Int(256 << 10), "large:{at}");
    }
    for at in 0..written {
        let mut said = Reply::Nil;
        let removed = within(NOTICED, || {
            said = client.call(&["DEL", &format!("large:{at}")]).expect("it answers");
            matches!(said, Reply::Int(_)).then_some(())
        });
        let logs = removed
            .is_none()
            .then(|| NODES.map(|node| small.nodes().said(node)));
        assert!(
            removed.is_some(),
            "large:{at} of {written} stays: {said:?} {logs:#?}"
        );
    }
    write(&mut small, 1, "small");
    small.all_run();
}

#[test]
fn full_disks_stop_no_export_or_backup() {
    allow_elections();
    if !may_mount("cluster::full_disk::full_disks_stop_no_export_or_backup") {
        return;
    }
    let mut small = SmallDisks::start();
    write(&mut small, 1, "k");
    for node in NODES {
        small.fill(node);
    }
    small.wait_for(true, &NODES);
    for tool in ["export", "backup"] {
        let to = small.nodes().dir.path().join(tool);
        let ran = small.nodes().command(&[tool, &to.display().to_string()]);
        assert!(ran.code == Some(0) && to.exists(), "{ran:?}");
    }
}
