//! Grows and shrinks clusters as an operator does (P31). Each "machine" is an address on loopback.

use std::net::SocketAddr;

use serde_json::Value;
use test_support::admin_port::get;
use test_support::nodes::{READY, free_base_port};
use test_support::shell::Shell;
use test_support::wait::eventually;
use test_support::wire::{Client, Reply, words};

const PAGE: &str = include_str!("../../docs/nodes.md");
const KEYS: usize = 2000;
const SETTLE: &str = "until quorate plan --config quorate.toml; do sleep 0.3; done";

struct Machines {
    shell: Shell,
    port: u16,
    /// The later nodes that have been started.
    started: Vec<usize>,
}

impl Machines {
    fn new() -> Machines {
        let mut shell = Shell::start();
        let program = test_support::program();
        shell.run(&format!(
            "PATH='{}':$PATH",
            program.parent().expect("it is in a folder").display()
        ));
        Machines {
            shell,
            port: free_base_port(),
            started: Vec::new(),
        }
    }

    /// The port is the test's own, so the addresses are too.
    fn host(&self, machine: usize) -> String {
        format!("127.{}.{}.{machine}", self.port >> 8, self.port & 255)
    }

    fn address(&self, machine: usize, offset: u16) -> SocketAddr {
        format!("{}:{}", self.host(machine), self.port + offset)
            .parse()
            .expect("an address")
    }

    fn client(&self, machine: usize) -> Client {
        eventually("the node serves", READY, || {
            let mut client = Client::open(self.address(machine, 0)).ok()?;
            client.call(&["DBSIZE"]).ok()?.number().map(|_| client)
        })
    }

    /// Runs a command of the manual, in which the machines are `db1` and so on. One that starts a node starts all that have a file.
    fn try_run(&mut self, command: &str) -> (u8, String) {
        if command.starts_with("quorate server") {
            self.start_all(command.contains("--node"));
            return (0, String::new());
        }
        let mut command = (1..=12).rev().fold(command.to_owned(), |text, n| {
            text.replace(&format!("db{n}"), &self.host(n))
        });
        if command.starts_with("quorate init") && !command.starts_with("quorate init node") {
            // The test's own client speaks no TLS.
            command = command
                .replace("init", &format!("init --base-port {}", self.port))
                .replace(" --tls", "");
        }
        let (code, said) = self.shell.try_run(&command);
        println!("$ {command}\n{said}");
        (code, said)
    }

    fn run(&mut self, command: &str) -> String {
        let (code, said) = self.try_run(command);
        assert_eq!(code, 0, "{command}: {said}");
        said
    }

    fn refused(&mut self, command: &str) -> String {
        let (code, said) = self.try_run(command);
        assert_eq!(code, 1, "{command}: {said}");
        said
    }

    fn start_all(&mut self, are_first: bool) {
        if are_first {
            let ids = "$(sed -n 's/^id = //p' quorate.toml)";
            self.shell.run(&format!(
                "for id in {ids}; do quorate server --config quorate.toml --node $id >$id.log 2>&1 & echo $! >$id.pid; done"
            ));
            self.client(1);
        }
        for machine in 4..=12 {
            let file = format!("{}.toml", self.host(machine));
            if self.shell.dir().join(&file).exists() && !self.started.contains(&machine) {
                self.started.push(machine);
                self.shell
                    .run(&format!("quorate server --config {file} >{machine}.log 2>&1 &"));
                // So its id is the number of its machine.
                self.client(machine);
            }
        }
    }

    /// Kills one of the first nodes.
    fn kill(&mut self, id: usize) {
        self.shell.run(&format!("kill -9 $(cat {id}.pid)"));
    }

    fn write_keys(&self, bytes: usize) {
        let sets: Vec<_> = (0..KEYS)
            .map(|n| words(&["SET", &format!("k{n}"), &format!("{n:bytes$}")]))
            .collect();
        assert!(
            self.client(1)
                .pipeline(&sets)
                .expect("it is up")
                .iter()
                .all(Reply::is_ok)
        );
    }

    fn check_keys(&self, machine: usize) {
        let gets: Vec<_> = (0..KEYS).map(|n| words(&["GET", &format!("k{n}")])).collect();
        for (n, reply) in self
            .client(machine)
            .pipeline(&gets)
            .expect("it is up")
            .iter()
            .enumerate()
        {
            assert_eq!(
                reply.text().map(|text| text.trim().to_owned()),
                Some(n.to_string())
            );
        }
    }

    fn rows(&mut self, list: &str) -> Vec<Value> {
        let said = self
            .try_run(&format!("quorate {list} --json --config quorate.toml"))
            .1;
        serde_json::from_str(&said).expect("a list")
    }

    fn says(&mut self, command: &str, text: &str) -> String {
        eventually(text, READY, || {
            Some(self.try_run(command).1).filter(|said| said.contains(text))
        })
    }
}

#[test]
#[ignore = "takes long: `bash tests/long` runs it"]
fn the_manual_takes_a_cluster_from_three_nodes_to_twelve_and_back() {
    let (mut machines, mut has_keys) = (Machines::new(), false);
    for command in PAGE.lines().filter_map(|line| line.strip_prefix("$ ")) {
        if command.starts_with("quorate init node") && !std::mem::replace(&mut has_keys, true) {
            machines.write_keys(200);
        }
        if command.contains("--dry-run") {
            let nodes = machines.rows("nodes");
            let used: Vec<u64> = nodes
                .iter()
                .filter_map(|row| row["memory"]["used"].as_u64())
                .collect();
            let all: u64 = used.iter().sum();
            assert!(
                used.len() == 12 && used.iter().all(|used| (all / 24..all / 8).contains(used)),
                "{used:?}"
            );
            machines.check_keys(12);
        }
        machines.run(command);
    }
    assert_eq!(machines.rows("nodes").len(), 3);
    machines.check_keys(3);
}

#[test]
fn the_tools_explain_zones_and_find_a_cluster_whose_first_nodes_are_replaced() {
    let mut machines = Machines::new();
    machines.run("quorate init db1 db2 db3 --zones a,b,c");
    machines.start_all(true);
    machines.write_keys(10);
    for request in [&["HELLO"][..], &["CONFIG", "GET", "availability-zone"]] {
        let reply = machines.client(2).call(request).expect("it is up");
        assert!(
            matches!(&reply, Reply::Array(all) if all.last().and_then(Reply::text).as_deref() == Some("b")),
            "{reply:?}"
        );
    }
    let info = machines
        .client(2)
        .call(&["INFO", "server"])
        .expect("it is up")
        .text();
    assert!(info.is_some_and(|info| info.contains("availability_zone:b\r\n")));

    machines.run("quorate init node db4 --zone a");
    machines.start_all(false);
    let said = machines.says("quorate status --config quorate.toml", "Node 4 adds no capacity");
    assert!(said.contains("Add nodes in zone b and zone c"), "{said}");
    let said = machines.refused("quorate nodes remove 3 --config quorate.toml");
    assert!(
        said.contains("zone c would have no running node left") && said.contains("--force"),
        "{said}"
    );

    machines.run("quorate init node db5 db6 --zones b,c");
    machines.start_all(false);
    // `plan` must not say that nothing is planned before the new nodes have keys.
    machines.run(SETTLE);
    assert_eq!(machines.rows("shards").len(), 2);
    machines.refused("quorate nodes remove 1 2 9 --config quorate.toml");
    let said = machines.run("quorate nodes remove 1 2 3 --dry-run --config quorate.toml");
    assert!(said.contains("Nothing is changed"), "{said}");
    assert!(machines.rows("nodes").iter().all(|row| row["leaves"] == false));

    machines.run("quorate nodes remove 1 2 3 --config quorate.toml");
    machines.run("until grep -l 'was removed' 1.log 2.log 3.log | wc -l | grep -q 3; do sleep 0.3; done");
    machines.run("until quorate nodes --config quorate.toml; do sleep 0.3; done");
    machines.run("until quorate status --config quorate.toml; do sleep 0.3; done");
    machines.run("quorate init node db7 --zone a");
    machines.start_all(false);
    machines.check_keys(7);
}

#[test]
fn commands_that_could_not_finish_are_refused_with_the_figures() {
    let mut machines = Machines::new();
    machines.run("quorate init db1 db2 db3 db4 db5 db6 --zones a,b,c --shards 2");
    machines.start_all(true);
    machines.write_keys(2000);
    let status = "quorate status --config quorate.toml";
    machines.says(status, "After the loss of any one node, it could rebuild");
    let limit = machines.client(1).call(&["CONFIG", "SET", "maxmemory", "3500kb"]);
    assert!(limit.is_ok_and(|reply| reply.is_ok()));
    let said = machines.says(status, "After the loss of a node, it could not rebuild");
    assert!(said.contains("MiB more fit"), "{said}");
    for command in [
        "nodes remove 4 5 6",
        "nodes remove 6 --dry-run",
        "replicas set 5",
        "shards set 1",
        "shards move 0 1 7000",
    ] {
        let said = machines.refused(&format!("quorate {command} --config quorate.toml"));
        assert!(
            said.contains("MiB are needed") && said.contains("Add a node in zone"),
            "{said}"
        );
    }
    let said = machines.run("quorate nodes remove 6 6 --force --dry-run --config quorate.toml");
    assert!(
        said.contains("Removing node 6 ") && said.contains("has to wait"),
        "{said}"
    );
    machines.run(SETTLE);
    machines.check_keys(6);
}

#[test]
fn a_full_cache_replaces_a_lost_node() {
    let mut machines = Machines::new();
    machines.run("quorate init db1 db2 db3 --zones a,b,c");
    machines.start_all(true);
    let limit = [
        "CONFIG",
        "SET",
        "maxmemory",
        "8mb",
        "maxmemory-policy",
        "allkeys-lru",
    ];
    assert!(machines.client(1).call(&limit).is_ok_and(|reply| reply.is_ok()));
    machines.write_keys(4500);
    machines.kill(2);
    machines.run("quorate init node db4 --zone b");
    machines.start_all(false);
    machines.says("quorate nodes remove 2 --config quorate.toml", "removing node 2");
    machines.run("until quorate nodes --config quorate.toml; do sleep 0.3; done");
    assert_eq!(machines.rows("nodes").len(), 3);
}

#[test]
fn a_node_that_is_down_neither_keeps_its_zone_nor_limits_the_data() {
    let mut machines = Machines::new();
    machines.run("quorate init db1 db2 db3 db4 db5 db6 --zones a,b,c --shards 2");
    machines.start_all(true);
    machines.write_keys(10);
    machines.kill(5);
    machines.says(
        "quorate nodes remove 2 --dry-run --config quorate.toml",
        "zone b would have no running node left",
    );
    machines.run("quorate init node db7 --zone b");
    machines.start_all(false);
    let room = eventually("the outlook has the new node", READY, || {
        let (_, status) = get(machines.address(1, 200), "/status")?;
        let room = serde_json::from_str::<Value>(&status).ok()?["verdict"]["room"].take();
        room["without_node"].get("7").is_some().then_some(room)
    });
    assert!(
        room["more_bytes"].as_u64() > Some(0) && room["why_unused"].is_null(),
        "{room}"
    );
}

#[test]
fn a_new_node_without_a_zone_gets_no_replicas() {
    let mut machines = Machines::new();
    machines.run("quorate init db1 db2 db3 --zones a,b,c");
    machines.start_all(true);
    machines.run("quorate init node db4");
    machines.start_all(false);
    machines.says("quorate status --config quorate.toml", "Node 4 adds no capacity");
    machines.run(SETTLE);
    assert_eq!(machines.rows("nodes")[3]["replicas"], 0);
}

#[test]
fn nodes_without_a_replica_spread_their_reads_over_all_replicas() {
    let mut machines = Machines::new();
    machines.run("quorate init db1 db2 db3 db4 db5 db6 --shards 1");
    machines.start_all(true);
    machines.write_keys(10);
    let answered = |machine: &usize| {
        let (_, page) = get(machines.address(*machine, 200), "/metrics").expect("it is up");
        let counts = page
            .lines()
            .filter(|line| line.starts_with("quorate_lease_reads_total"));
        counts
            .filter_map(|line| line.rsplit(' ').next()?.parse::<u64>().ok())
            .sum::<u64>()
    };
    let holds = |machine: &usize| {
        let status = machines
            .client(*machine)
            .call(&["QUORATE", "DIGEST"])
            .expect("it is up");
        matches!(status, Reply::Array(rows) if rows.iter().any(|row| matches!(row, Reply::Array(row) if row[0].text().as_deref() == Some("shard-0"))))
    };
    let (replicas, others): (Vec<usize>, Vec<usize>) = (1..=6).partition(holds);
    let mut clients: Vec<Client> = others.iter().map(|&machine| machines.client(machine)).collect();
    eventually("each replica answers reads", READY, || {
        for client in &mut clients {
            (0..200).for_each(|_| assert_eq!(client.call(&["GET", "absent"]).expect("it is up"), Reply::Nil));
        }
        replicas
            .iter()
            .all(|machine| answered(machine) >= 200)
            .then_some(())
    });
}
