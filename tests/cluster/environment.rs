//! Nodes without a config file: one that others join, and a fixed list.
//!
//! No variable sets the election timeouts. So these tests only assert what holds during an election too, whoever wins it.

use std::fs::{self, File};
use std::net::TcpListener;
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;

use quorate::config::NodeFile;

use crate::cluster::bank::StopAtEnd;
use crate::cluster::users::{call, ok};
use test_support::nodes::members::quorate;
use test_support::nodes::{READY, free_port};
use test_support::wait::eventually;
use test_support::wire::{Client, Reply, words};

/// A node that has only variables.
struct Node {
    dir: tempfile::TempDir,
    /// Its port for Redis clients.
    base: u16,
    variables: Vec<(String, String)>,
    child: Option<Child>,
}

impl Node {
    fn new() -> Node {
        // Other tests take the ports that follow a free one, so these are far from them.
        let is_free =
            |base: &u16| (0..4).all(|step| TcpListener::bind(("127.0.0.1", base + 100 * step)).is_ok());
        let base = std::iter::repeat_with(|| free_port() - 12_400).find(is_free);
        let mut node = Node {
            dir: tempfile::tempdir().expect("a directory can be made"),
            base: base.expect("there is no end of tries"),
            variables: Vec::new(),
            child: None,
        };
        node.set("BASE_PORT", &node.base.to_string());
        node
    }

    fn set(&mut self, name: &str, value: &str) {
        self.variables.push((format!("QUORATE_{name}"), value.into()));
    }

    fn set_secret(&mut self) {
        fs::write(self.dir.path().join("secret"), [b's'; 32]).expect("it can be written");
        self.set("PEERS_SECRET_FILE", "secret");
    }

    fn peer(&self) -> String {
        format!("127.0.0.1:{}", self.base + 100)
    }

    fn quorate(&self, args: &[&str]) -> Command {
        let mut command = Command::new(env!("CARGO_BIN_EXE_quorate"));
        command
            .args(args)
            .current_dir(&self.dir)
            .envs(self.variables.clone());
        command.stdout(Stdio::null());
        command
    }

    fn start(&mut self) {
        let log = File::create(self.dir.path().join("log")).expect("a log can be written");
        self.child = Some(
            self.quorate(&["server"])
                .stderr(log)
                .spawn()
                .expect("quorate can be run"),
        );
    }

    fn said(&self) -> String {
        fs::read_to_string(self.dir.path().join("log")).expect("it was started")
    }

    fn is(&self, check: &str) -> bool {
        let output = self.quorate(&["health", check]).output();
        output.expect("quorate can be run").status.success()
    }

    fn client(&self) -> Client {
        eventually("the node has caught up", READY, || {
            self.is("caught-up").then_some(())
        });
        Client::open(([127, 0, 0, 1], self.base).into()).expect("it is ready")
    }

    /// Unlike a kill, it interrupts no write.
    fn stop(&mut self) {
        self.client().send(b"SHUTDOWN\r\n").expect("the node is up");
        let mut child = self.child.take().expect("it runs");
        assert!(child.wait().expect("it ends").success());
    }

    /// Restarts a node that has begun alone, so that others can join it.
    fn open_to_others(&mut self) {
        self.kill();
        self.set("EXISTING", "true");
        self.start();
        self.client();
    }

    fn empty(&mut self) {
        self.kill();
        fs::remove_dir_all(self.dir.path().join("quorate-node")).expect("it has data");
    }

    fn ends_with(&mut self, advice: &str) {
        let child = self.child.as_mut().expect("it was started");
        let status = eventually("the node ends", READY, || {
            child.try_wait().expect("it is our child")
        });
        assert!(
            !status.success() && self.said().contains(advice),
            "{}",
            self.said()
        );
    }

    fn get(&self, key: &str) -> Option<String> {
        call(&mut self.client(), &format!("GET {key}")).text()
    }

    /// The number of shards, and whether the cluster chooses it.
    fn shards(&self) -> (usize, bool) {
        self.client();
        let ran = quorate(&["shards", "--json", "--addr", &format!("127.0.0.1:{}", self.base)]);
        let rows: Vec<serde_json::Value> = serde_json::from_str(&ran.out).expect("a list");
        (rows.len(), rows[0]["mode"] == "auto")
    }

    fn kill(&mut self) {
        if let Some(mut child) = self.child.take() {
            // Both fail if the process has already ended.
            let _ = child.kill();
            let _ = child.wait();
            eprintln!("{}", self.said());
        }
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        self.kill();
    }
}

#[test]
fn a_node_with_only_variables_has_its_password_and_lets_another_join() {
    let mut first = Node::new();
    fs::write(first.dir.path().join("password"), "sesame\n").expect("it can be written");
    first.set("REQUIREPASS_FILE", "password");
    first.set("MEMCACHED", &format!("127.0.0.1:{}", first.base + 300));
    first.set("MAXMEMORY", "64mb");
    first.set("MAX_MEMORY_POLICY", "allkeys-lru");
    first.start();
    let mut client = first.client();
    assert!(format!("{:?}", call(&mut client, "GET k")).contains("NOAUTH"));
    ok(&mut client, "AUTH sesame");
    ok(&mut client, "SET k v");
    assert!(first.said().contains("Did you mean QUORATE_MAXMEMORY_POLICY?"));

    let mut init = first.quorate(&["init", "node", "--join", &first.peer()]);
    let written = init.env("QUORATE_PASSWORD_FILE", "password").status();
    assert!(written.expect("quorate can be run").success());
    let text = fs::read_to_string(first.dir.path().join("node.toml")).expect("it was written");
    let new = NodeFile::parse(&text, "node.toml").expect("valid").section;
    assert_eq!(
        new.memcached.map(|address| address.port()),
        Some(new.client.port() + 300)
    );

    let mut second = Node::new();
    second.set("JOIN", &first.peer());
    second.start();
    second.ends_with("Restart it with --existing");
    first.open_to_others();
    second.start();
    let mut client = second.client();
    ok(&mut client, "AUTH sesame");
    assert_eq!(call(&mut client, "GET k").text().as_deref(), Some("v"));
    let info = call(&mut client, "INFO memory").text().expect("text");
    assert!(info.contains("maxmemory:67108864"), "{info}");

    // Without its seed, it must not begin a cluster of its own.
    let mut running = second.child.take().expect("it was started");
    running
        .kill()
        .and_then(|()| running.wait())
        .expect("it can be killed");
    let refused = second.quorate(&["server"]).env("QUORATE_JOIN", "").output();
    let said = String::from_utf8(refused.expect("quorate can be run").stderr).expect("text");
    assert!(said.contains("start a node with the --join"), "{said}");
}

#[test]
fn nodes_form_a_cluster_from_a_list_and_tell_each_other_their_real_addresses() {
    let mut nodes = [(); 3].map(|()| Node::new());
    let list = nodes.each_ref().map(Node::peer).join(",");
    for (id, node) in (1..).zip(&mut nodes) {
        node.set("BOOTSTRAP", &list);
        node.set("NODE", &u8::to_string(&id));
    }
    let admin = format!("127.0.0.1:{}", nodes[2].base + 300);
    nodes[2].set("ADMIN", &admin);
    nodes[0].start();
    eventually("the first node runs", READY, || nodes[0].is("live").then_some(()));
    assert!(!nodes[0].is("caught-up"));
    nodes[1..].iter_mut().for_each(Node::start);
    let mut client = nodes[0].client();
    ok(&mut client, "SET k v");
    assert_eq!(call(&mut nodes[2].client(), "GET k").text().as_deref(), Some("v"));
    assert_eq!(nodes[0].shards(), (1, true));
    assert!(!call(&mut client, "QUORATE SHARDS SET 0").is_ok());
    assert_eq!(nodes[0].shards(), (1, true));
    ok(&mut client, "QUORATE SHARDS SET 1");
    assert_eq!(nodes[0].shards(), (1, false));
    eventually("the cluster knows the admin port", READY, || {
        let listed = nodes[0]
            .quorate(&[
                "nodes",
                "--json",
                "--addr",
                &format!("127.0.0.1:{}", nodes[0].base),
            ])
            .stdout(Stdio::piped())
            .output();
        String::from_utf8_lossy(&listed.ok()?.stdout)
            .contains(&admin)
            .then_some(())
    });
}

#[test]
fn a_cluster_with_a_number_of_shards_keeps_it_when_its_nodes_start_with_auto() {
    let mut nodes = [(); 3].map(|()| Node::new());
    let list = nodes.each_ref().map(Node::peer).join(",");
    for (id, node) in ["1", "2", "3"].into_iter().zip(&mut nodes) {
        node.set("BOOTSTRAP", &list);
        node.set("NODE", id);
        node.set("SHARDS", "4");
        node.start();
    }
    for node in &mut nodes {
        ok(&mut node.client(), "MSET a 1 b 1 c 1 d 1 e 1");
        node.set("SHARDS", "auto");
    }
    nodes.iter_mut().for_each(Node::kill);
    // It has nobody to ask when it starts.
    nodes[0].empty();
    nodes[0].start();
    eventually("the first node runs", READY, || nodes[0].is("live").then_some(()));
    nodes[1..].iter_mut().for_each(Node::start);
    for node in &nodes {
        assert_eq!(call(&mut node.client(), "EXISTS a b c d e"), Reply::Int(5));
        assert_eq!(node.shards(), (4, false));
    }
    ok(&mut nodes[0].client(), "QUORATE SHARDS SET AUTO");
    eventually("the others know the mode", READY, || {
        nodes[2].shards().1.then_some(())
    });
}

/// Moves money between accounts until told to stop, and returns how often. Every transfer must succeed.
fn transfer(mut client: Client, stop: &AtomicBool) -> i64 {
    let mut done = 0;
    while !stop.load(Ordering::Relaxed) {
        let [from, to] = [done % 7, done % 11].map(|account| format!("account:{account}"));
        let commands = [
            ["DECRBY", &from, "3"],
            ["INCRBY", &to, "3"],
            ["INCRBY", "transfers", "1"],
        ];
        let reply = client.multi(&commands.map(|command| words(&command)));
        assert!(matches!(reply, Ok(Reply::Array(_))), "{reply:?}");
        done += 1;
    }
    done
}

/// Waits until the groups have so many replicas, and kills as many nodes as the cluster says that it survives. Then starts them again.
fn survive_at(nodes: &mut [Node], replicas: usize) {
    let address = format!("127.0.0.1:{}", nodes[0].base);
    let says = |command: &str, survives: &str| {
        eventually(&format!("{command}: {survives}"), 2 * READY, || {
            let ran = quorate(&[command, "--addr", &address]);
            let is_over = command == "status" || ran.code == Some(0);
            let wanted = [
                format!(" {replicas} replicas"),
                format!("the cluster can survive {survives}"),
            ];
            (is_over && wanted.iter().all(|part| ran.out.contains(part))).then_some(ran.out)
        })
    };
    let spare = replicas / 2;
    says("replicas", &format!("{spare} node failure"));
    let status = says("status", &format!("{spare} node failure"));
    for node in nodes.iter() {
        assert!(status.contains(&format!(":{} ", node.base)), "{status}");
    }
    nodes[1..=spare].iter_mut().for_each(Node::kill);
    says("status", "no node failure");
    ok(&mut nodes[0].client(), "MSET a 1 b 1 c 1 d 1 e 1 f 1 g 1 h 1");
    for node in &mut nodes[1..=spare] {
        node.start();
        node.client();
    }
}

#[test]
#[ignore = "takes long: `bash tests/long` runs it"]
fn one_node_grows_to_five_replicas_and_back_while_a_client_sees_no_error() {
    let mut nodes = vec![Node::new()];
    nodes[0].start();
    nodes[0].client();
    nodes[0].open_to_others();
    let (mut admin, client, stop) = (nodes[0].client(), nodes[0].client(), AtomicBool::new(false));
    let done = thread::scope(|scope| {
        let transferring = scope.spawn(|| transfer(client, &stop));
        let end = StopAtEnd(&stop);
        for (count, replicas) in [(3, 3), (5, 5), (5, 3)] {
            while nodes.len() < count {
                let mut new = Node::new();
                new.set("JOIN", &nodes[0].peer());
                new.start();
                new.client();
                nodes.push(new);
            }
            if count == 5 {
                ok(&mut admin, &format!("QUORATE REPLICAS SET {replicas}"));
            }
            survive_at(&mut nodes, replicas);
        }
        drop(end);
        transferring.join().expect("no transfer has failed")
    });
    for (wrong, why) in [
        ("2", "must be odd"),
        ("7", "do not fit on 5"),
        ("x", "must be odd"),
    ] {
        let refused = call(&mut admin, &format!("QUORATE REPLICAS SET {wrong}"));
        assert!(format!("{refused:?}").contains(why), "{refused:?}");
    }
    // The first node's variables name no other, but it must not begin a new cluster on an empty disk.
    nodes[0].empty();
    nodes[0].start();
    let mut client = nodes[0].client();
    let balances =
        (0..11).filter_map(|account| call(&mut client, &format!("GET account:{account}")).number());
    assert_eq!(balances.sum::<i64>(), 0);
    assert_eq!(call(&mut client, "GET transfers").number(), Some(done));
}

#[test]
fn empty_variables_count_as_not_set_and_warnings_show_at_redis_level_warning() {
    let mut node = Node::new();
    for name in ["NODE", "BIND", "CONFIG", "DATA_DIR", "LOG_FORMAT", "REQUIREPASS"] {
        node.set(name, "");
    }
    node.set("LOG", "warning");
    let checked = node.quorate(&["server", "--check"]).output();
    let checked = checked.expect("quorate can be run");
    let said = String::from_utf8_lossy(&checked.stderr);
    assert!(
        checked.status.success() && said.contains("QUORATE_REQUIREPASS is empty"),
        "{said}"
    );
}

/// Neither the first node's variables nor those of a joined node tell its id and its peers.
#[test]
fn the_nodes_of_a_cluster_that_has_grown_survive_damage_to_their_stores() {
    let mut nodes = [(); 2].map(|()| Node::new());
    // All nodes that join may have the same list.
    let seeds = format!("{},{}", nodes[1].peer(), nodes[0].peer());
    nodes[1].set("JOIN", &seeds);
    nodes[0].start();
    ok(&mut nodes[0].client(), "MSET a 1 b 1 c 1 d 1 e 1");
    nodes[0].open_to_others();
    nodes[1].start();
    nodes[1].client();
    for (node, rest) in nodes.iter_mut().zip([&[][..], &[0x55; 4096]]) {
        let data = node.dir.path().join("quorate-node");
        node.stop();
        fs::write(data.join("store/db"), rest).expect("it can be written");
        node.start();
        assert_eq!(call(&mut node.client(), "EXISTS a b c d e"), Reply::Int(5));
        assert!(node.said().contains("rebuilt from its copy") && data.join("damaged/store").is_dir());
    }
}

/// A node with keys on all shards, and others that have joined it.
fn grown<const N: usize>() -> [Node; N] {
    let mut nodes = [(); N].map(|()| Node::new());
    nodes.iter_mut().for_each(Node::set_secret);
    nodes[0].set("MAXMEMORY", "64mb");
    // The default of earlier releases.
    nodes[0].set("SHARDS", "4");
    nodes[0].start();
    ok(&mut nodes[0].client(), "MSET a 1 b 1 c 1 d 1 e 1 f 1 g 1 h 1");
    // Its later starts have today's default.
    nodes[0].set("SHARDS", "");
    if N > 1 {
        nodes[0].open_to_others();
    }
    let seed = nodes[0].peer();
    for node in &mut nodes[1..] {
        node.set("JOIN", &seed);
        node.start();
        node.client();
    }
    nodes
}

#[test]
fn an_emptied_first_node_waits_for_its_cluster_and_needs_the_option_that_says_so() {
    let [mut first, mut second, mut third] = grown();
    second.kill();
    third.kill();
    first.empty();
    first.start();
    // The log says this only after the time in which a new node creates its cluster.
    eventually("it waits", READY, || {
        first
            .said()
            .contains("waiting for a call from its cluster")
            .then_some(())
    });
    assert!(!first.is("started"));
    second.start();
    third.start();
    assert_eq!(first.get("a").as_deref(), Some("1"));

    first.kill();
    first.set("EXISTING", "false");
    first.start();
    first.ends_with("Start it with --existing");
}

/// As when its machine is set up again by the commands of its first start.
#[test]
fn a_first_node_that_has_taken_writes_in_a_new_cluster_keeps_them_and_gives_way() {
    let [mut first, mut second, mut third] = grown();
    second.kill();
    third.kill();
    first.empty();
    first.set("EXISTING", "");
    first.start();
    ok(&mut first.client(), "SET stray 1");
    second.start();
    third.start();
    assert_eq!(second.get("a").as_deref(), Some("1"));
    first.ends_with("move the data directory away");
    first.start();
    first.ends_with("move the data directory away");

    let mut elsewhere = Node::new();
    fs::rename(
        first.dir.path().join("quorate-node"),
        elsewhere.dir.path().join("quorate-node"),
    )
    .expect("it has data");
    elsewhere.start();
    assert_eq!(elsewhere.get("stray").as_deref(), Some("1"));

    // At a new address nobody calls it, so it depends on its seed.
    let mut moved = Node::new();
    moved.set("BOOTSTRAP", &moved.peer());
    moved.set("JOIN", &third.peer());
    moved.set("EXISTING", "true");
    moved.set_secret();
    moved.start();
    assert_eq!(moved.get("a").as_deref(), Some("1"));
}

/// As when its machine is set up again, and `quorate init` draws a token.
#[test]
fn an_empty_first_node_with_another_token_creates_no_second_cluster() {
    let [mut first, _second, _third] = grown();
    first.empty();
    first.set("TOKEN", "new");
    first.start();
    first.ends_with("set `token = \"\"`");
    first.set("TOKEN", "");
    first.start();
    assert_eq!(first.get("a").as_deref(), Some("1"));
}

#[test]
fn a_copy_of_a_running_node_does_not_serve() {
    let [first] = grown();
    let mut copy = Node::new();
    copy.set_secret();
    let pid = first.child.as_ref().expect("it runs").id().to_string();
    let signal = |name: &str| {
        let sent = Command::new("sh")
            .args(["-c", &format!("kill {name} {pid}")])
            .status();
        assert!(sent.expect("kill can be run").success());
    };
    // As a snapshot of the volume: a copy of files that change meanwhile is refused as damaged.
    signal("-STOP");
    let copied = Command::new("cp")
        .arg("-a")
        .arg(first.dir.path().join("quorate-node"))
        .arg(copy.dir.path())
        .status();
    signal("-CONT");
    assert!(copied.expect("cp can be run").success());
    copy.start();
    copy.ends_with(&format!("node 1 already runs at {}", first.peer()));
    assert_eq!(first.get("a").as_deref(), Some("1"));
}

#[test]
fn an_empty_first_node_creates_no_cluster_while_a_seed_is_silent() {
    let silent = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let mut node = Node::new();
    node.set("BOOTSTRAP", &node.peer());
    node.set("JOIN", &silent.local_addr().expect("an address").to_string());
    node.start();
    eventually("it waits", READY, || {
        node.said().contains("Waiting for it").then_some(())
    });
    assert!(!node.is("started"));
    drop(silent);
    ok(&mut node.client(), "SET k v");
}

#[test]
fn a_node_is_not_started_without_its_data_in_another_working_directory() {
    let (mut node, etc) = (Node::new(), tempfile::tempdir().expect("a directory can be made"));
    let base = node.base.to_string();
    let mut init = node.quorate(&["init", "--nodes", "1", "--base-port", &base]);
    assert!(
        init.current_dir(&etc)
            .status()
            .expect("quorate can be run")
            .success()
    );
    node.variables.clear();
    node.set("CONFIG", &etc.path().join("quorate.toml").display().to_string());
    node.set("NODE", "1");
    node.start();
    ok(&mut node.client(), "SET k v");
    node.stop();
    let refused = node
        .quorate(&["server"])
        .current_dir(&etc)
        .output()
        .expect("quorate can be run");
    let (said, first) = (
        String::from_utf8_lossy(&refused.stderr),
        node.dir.path().display().to_string(),
    );
    assert!(
        refused.status.code() == Some(2) && said.contains(&first),
        "{said}"
    );

    // A node with another token doesn't get into the cluster, not even into its map.
    node.start();
    let mut stranger = Node::new();
    stranger.set("JOIN", &node.peer());
    stranger.set("TOKEN", "another");
    assert_eq!(node.get("k").as_deref(), Some("v"));
    stranger.start();
    eventually("it is refused", READY, || {
        stranger.said().contains("another `token`").then_some(())
    });
    assert!(matches!(call(&mut node.client(), "QUORATE NODES"), Reply::Array(nodes) if nodes.len() == 1));
}

#[test]
fn each_of_two_nodes_has_all_keys() {
    let [mut first, mut second] = grown();
    let has_all = |node: &Node| assert_eq!(call(&mut node.client(), "EXISTS a b c d e f g h"), Reply::Int(8));
    let lose = |lost: &mut Node, id: &str, left: &mut Node| {
        lost.empty();
        left.kill();
        let recovered = left
            .quorate(&["recover", "--lost", id])
            .stdout(Stdio::piped())
            .output();
        let recovered = recovered.expect("quorate can be run");
        let said = String::from_utf8_lossy(&recovered.stdout);
        assert!(
            recovered.status.success() && !said.contains("may be lost"),
            "{said}"
        );
        left.start();
        has_all(left);
        lost.start();
        has_all(lost);
    };
    lose(&mut second, "2", &mut first);
    lose(&mut first, "1", &mut second);
    ok(&mut second.client(), "QUORATE REMOVE 1");
    first.ends_with("was removed");
    has_all(&second);
}

#[test]
fn a_joined_node_drops_a_setting_that_is_removed_after_its_start() {
    let [mut first, second] = grown();
    let has = |limit: &str| {
        call(&mut second.client(), "INFO memory")
            .text()
            .is_some_and(|info| info.contains(limit))
    };
    assert!(has("maxmemory:67108864"));
    first.kill();
    first.set("MAXMEMORY", "");
    first.start();
    eventually("the limit is gone", READY, || has("maxmemory:0").then_some(()));
}

#[test]
fn an_emptied_node_whose_position_was_removed_joins_as_a_new_one() {
    let mut nodes = [(); 2].map(|()| Node::new());
    let list = nodes.each_ref().map(Node::peer).join(",");
    for (id, node) in ["1", "2"].into_iter().zip(&mut nodes) {
        node.set("BOOTSTRAP", &list);
        node.set("NODE", id);
        node.start();
    }
    let [first, second] = &mut nodes;
    ok(&mut second.client(), "SET k v");
    ok(&mut first.client(), "QUORATE REMOVE 2");
    second.ends_with("was removed");
    second.empty();
    for _ in 0..2 {
        second.start();
        assert_eq!(second.get("k").as_deref(), Some("v"));
        second.kill();
    }
}
