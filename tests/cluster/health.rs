//! What nodes report to operators: what a starting node waits for, that there is no quorum, that a clock is wrong. A wrong clock must
//! not harm data, and `quorate dev --fresh` must not delete data in use.

use std::fs;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use test_support::admin_port::{admin, get, metric};
use test_support::elections::allow_elections;
use test_support::nodes::{Launch, NODES, Nodes};
use test_support::wait::eventually;
use test_support::wire::{Client, Reply, words};

const SOON: Duration = Duration::from_secs(20);
const HOUR_S: &str = "3600";
const DAY_MS: i64 = 86_400_000;

fn error(reply: Reply) -> String {
    match reply {
        Reply::Error(why) => why,
        other => panic!("no error: {other:?}"),
    }
}

#[test]
fn no_health_check_passes_before_the_node_serves_clients() {
    let mut nodes = Nodes::prepare(|text| text);
    for node in NODES {
        nodes.launch(node, None);
    }
    let address = nodes.config.node(3).expect("the config has it").admin;
    eventually("the next node may be restarted", SOON, || {
        let next = get(address, "/health/next")?;
        let ready = get(address, "/health/ready")?;
        // Asked last: once it passes, it always does.
        let started = get(address, "/health/started")?;
        let is_ready = |(code, text): &(u16, String)| *code == 200 && text.starts_with("ready");
        assert!(
            started.0 == 200 || !is_ready(&next) && !is_ready(&ready),
            "{next:?} {ready:?} {started:?}"
        );
        is_ready(&next).then_some(())
    });
}

#[test]
fn a_starting_node_tells_everyone_which_peers_it_waits_for() {
    allow_elections();
    let free = TcpListener::bind("127.0.0.1:0").expect("a port is free");
    let memcached = free.local_addr().expect("it has an address");
    drop(free);
    let mut nodes = Nodes::prepare(|text| {
        text.replace("\nid = 1\n", &format!("\nid = 1\nmemcached = \"{memcached}\"\n"))
    });
    nodes.launch(1, None);
    let peer = nodes.config.node(2).expect("it is there").peer.to_string();
    let wait = format!("node 2 at {peer}: connection refused");
    eventually("the log names the missing peer", SOON, || {
        nodes.said(1).contains(&wait).then_some(())
    });
    let mut client = nodes.client(1);
    let why = error(client.call(&["PING"]).expect("it answers"));
    assert!(why.starts_with("LOADING ") && why.contains(&wait), "{why}");
    let info = client
        .call(&["INFO"])
        .expect("it answers")
        .text()
        .unwrap_or_default();
    assert!(info.contains("loading:1\r\n"), "{info}");
    let mut other = TcpStream::connect(memcached).expect("the port is open");
    other
        .write_all(b"set key 0 0 1\r\nx\r\n")
        .expect("it can be written");
    let mut line = String::new();
    BufReader::new(other).read_line(&mut line).expect("it answers");
    assert!(
        line.starts_with("SERVER_ERROR loading: ") && line.contains(&wait),
        "{line}"
    );
    let mut other = TcpStream::connect(memcached).expect("the port is open");
    let version = [&[0x80, 0x0b][..], &[0; 22]].concat();
    other.write_all(&version).expect("it can be written");
    let mut answer = Vec::new();
    other.read_to_end(&mut answer).expect("it answers and closes");
    // The binary protocol: an answer with the status of a temporary failure.
    assert_eq!((answer[0], answer[1], answer[7]), (0x81, 0x0b, 0x86));
    assert!(String::from_utf8_lossy(&answer[24..]).contains(&wait));
    assert_eq!(admin(&nodes, 1, "/health/live").0, 200);
    for route in [
        "/health",
        "/health/started",
        "/health/ready",
        "/status",
        "/metrics",
    ] {
        let (code, text) = admin(&nodes, 1, route);
        assert_eq!((code, text.contains(&wait)), (503, true), "{route}: {text}");
    }
    let said = nodes.said(1);
    assert_eq!(said.matches("not serving clients yet").count(), 1, "{said}");
    nodes.launch(2, None);
    nodes.launch(3, None);
    for node in NODES {
        nodes.wait_ready(node);
    }
    // The connection that was refused before is served.
    assert_eq!(
        client.call(&["PING"]).expect("it answers"),
        Reply::Simple("PONG".into())
    );
    assert_eq!(admin(&nodes, 1, "/health/started").0, 200);
}

#[test]
fn info_shows_lost_peers_and_a_lost_quorum_but_no_loss_of_keys() {
    allow_elections();
    let mut nodes = Nodes::start(|text| text);
    let mut client = nodes.client(1);
    assert!(client.call(&["SET", "k", "v"]).expect("it answers").is_ok());
    eventually("node 1 has the key", SOON, || {
        let status = nodes.status(1)?;
        status["ring"]
            .as_array()?
            .iter()
            .any(|shard| shard["keys"] == 1)
            .then_some(())
    });
    let mut shows = |lines: &[&str]| {
        eventually(&format!("INFO has {lines:?}"), SOON, || {
            let info = client.call(&["INFO", "all"]).ok()?.text()?;
            lines.iter().all(|line| info.contains(line)).then_some(info)
        })
    };
    let healthy = shows(&["connected_slaves:2", "aof_last_write_status:ok"]);
    assert!(!healthy.contains("master_link_status"), "{healthy}");
    nodes.kill(2);
    let left = format!(",port={},state=online", nodes.address(3).port());
    shows(&["connected_slaves:1", &left]);
    nodes.kill(3);
    shows(&[
        "connected_slaves:0",
        "master_link_status:down",
        "aof_last_write_status:err",
        "db0:keys=1,",
    ]);
}

#[test]
fn a_node_without_a_quorum_is_not_ready_and_names_no_leader() {
    allow_elections();
    let mut nodes = Nodes::start(|text| text);
    let (code, text) = admin(&nodes, 2, "/health");
    assert_eq!((code, text.as_str()), (200, "ready\n"));
    nodes.kill(1);
    eventually("the other two nodes lead all groups", SOON, || {
        let (code, text) = admin(&nodes, 2, "/health/ready");
        (code == 200 && text.contains("No answer from node 1") && !text.contains("No leader")).then_some(())
    });
    nodes.kill(3);
    let lost = test_support::wait::now();
    eventually("the last node is not ready and names no leader", SOON, || {
        let status = nodes.status(2)?;
        let mut groups = status["groups"].as_array()?.iter();
        let is_true = admin(&nodes, 2, "/health").0 == 503 && groups.all(|group| group["leader"].is_null());
        is_true.then_some(())
    });
    let took = lost.elapsed();
    assert!(took < Duration::from_secs(6), "it took {took:?} to notice");
    // A slow start logs a line about missing leaders too.
    let outage = "their keys are unavailable";
    eventually("the log says so", SOON, || {
        nodes.said(2).contains(outage).then_some(())
    });
    nodes.start_node(3);
    eventually("the node is ready again", SOON, || {
        (admin(&nodes, 2, "/health").0 == 200).then_some(())
    });
    eventually("the log says that there are leaders again", SOON, || {
        nodes.said(2).contains("leaders again for").then_some(())
    });
    let said = nodes.said(2);
    assert_eq!(
        said.matches(outage).count(),
        1,
        "one line for all groups:\n{said}"
    );
}

/// A cluster in which the test can set each node's clock.
struct Clocks {
    nodes: Nodes,
}

impl Clocks {
    fn start() -> Clocks {
        Clocks::of(Nodes::prepare(|text| text))
    }

    fn of(mut nodes: Nodes) -> Clocks {
        for node in NODES {
            let file = nodes.dir.path().join(format!("clock-{node}"));
            let launch = Launch {
                args: vec!["--clock-offset-file".into(), file.display().to_string()],
                ..Launch::default()
            };
            nodes.launches.insert(node, launch);
        }
        let mut clocks = Clocks { nodes };
        for node in NODES {
            clocks.set(node, 0);
        }
        clocks.nodes.start_all();
        clocks
    }

    fn set(&mut self, node: u64, ms: i64) {
        let file = self.nodes.dir.path().join(format!("clock-{node}"));
        let new = file.with_extension("new");
        fs::write(&new, ms.to_string()).expect("a file can be written");
        fs::rename(new, file).expect("a file can be renamed");
    }

    fn leads(&self, node: u64) -> Option<usize> {
        let status = self.nodes.status(node)?;
        let groups = status["groups"].as_array()?;
        Some(groups.iter().filter(|group| group["leader"] == node).count())
    }
}

#[test]
fn after_all_clocks_were_a_year_ahead_status_names_the_way_out_and_it_keeps_all_ttls() {
    allow_elections();
    let say = |client: &mut Client, line: &str| {
        let reply = client.call(&line.split(' ').collect::<Vec<_>>());
        reply.expect("the node answers")
    };
    let mut clocks = Clocks::start();
    let client = &mut clocks.nodes.client(1);
    for line in ["SET lasts 1", "SET lost 1 EX 3600"] {
        assert!(say(client, line).is_ok());
    }
    assert!(
        clocks
            .nodes
            .status(1)
            .is_some_and(|status| status["log_time_ahead_s"].is_null())
    );
    for node in NODES {
        clocks.set(node, 365 * DAY_MS);
    }
    eventually("the key expires", SOON, || {
        (say(client, "EXISTS lost") == Reply::Int(0)).then_some(())
    });
    for node in NODES {
        clocks.set(node, 0);
    }
    for node in NODES {
        eventually("the node tells", SOON, || {
            clocks.nodes.status(node)?["log_time_ahead_s"].as_u64()
        });
    }
    let status = clocks.nodes.command(&["status"]);
    let is_told = status.out.contains("Log time is 365 days ahead") && status.out.contains("quorate backup");
    assert!(is_told, "{status:?}");
    assert!(
        metric(&clocks.nodes, 2, "quorate_log_time_ahead_seconds").is_some_and(|ahead| ahead > 30_000_000)
    );

    // Some of these shards may have had no log entry while the clocks were wrong, and so are not ahead.
    let keys = clocks.nodes.key_per_shard("k");
    for key in &keys {
        assert!(say(client, &format!("SET {key} 1 EX 3600")).is_ok());
    }
    for line in [
        "HSET h f 1",
        "HEXPIRE h 3600 FIELDS 1 f",
        "XDELAY q AFTER 3600000 f 1",
    ] {
        assert!(!matches!(say(client, line), Reply::Error(_)), "{line}");
    }
    let token = say(client, "LOCK lock ann 3600000").number();
    let folder = clocks.nodes.dir.path().join("backups").display().to_string();
    let taken = clocks.nodes.command(&["backup", &folder]);
    assert_eq!(taken.code, Some(0), "{taken:?}");
    clocks.nodes.kill_all();

    let mut new = Nodes::prepare_another(|text| text);
    new.start_all();
    let restored = new.command(&["restore", &folder]);
    assert_eq!(restored.code, Some(0), "{restored:?}");
    let client = &mut new.client(1);
    let is_about_an_hour = |reply: &Reply| reply.number().is_some_and(|left| (3400..=3600).contains(&left));
    for key in keys.iter().map(String::as_str).chain(["lock"]) {
        let left = say(client, &format!("TTL {key}"));
        assert!(is_about_an_hour(&left), "{key}: {left:?}");
    }
    let left = say(client, "HTTL h FIELDS 1 f");
    assert!(
        matches!(&left, Reply::Array(all) if is_about_an_hour(&all[0])),
        "{left:?}"
    );
    assert_eq!(say(client, "TTL lasts"), Reply::Int(-1));
    assert_eq!(
        say(client, "EXISTS lost"),
        Reply::Int(0),
        "it was seen as expired"
    );
    assert_eq!(say(client, "LOCKRENEW lock ann 1000").number(), token);
    assert_eq!(say(client, "UNLOCK lock ann"), Reply::Int(1));
    assert!(say(client, "LOCK lock ann 1000").number() > token);
    let now = quorate::host::system_clock()();
    assert!(say(client, &format!("SET session 1 PXAT {}", now + 3_600_000)).is_ok());
    assert!(is_about_an_hour(&say(client, "TTL session")));
    // The next backup has to count as the newer one.
    assert_eq!(new.command(&["backup", &folder]).code, Some(0));
    assert_eq!(new.command(&["restore", &folder, "--replace"]).code, Some(0));
    assert_eq!(say(client, "EXISTS session"), Reply::Int(1));
    assert!(!new.command(&["status"]).out.contains("Log time"));
}

/// The sessions get idle, so the cluster no longer knows what became of their requests.
#[test]
fn a_retry_after_its_reply_was_dropped_is_unknown_and_not_aborted() {
    let mut clocks = Clocks::start();
    let keys = clocks.nodes.key_per_shard("k");
    let (one, other) = (keys[0].as_str(), keys[1].as_str());
    let writes = [
        vec![words(&["INCR", one])],
        vec![words(&["EVAL", "return redis.call('INCR', KEYS[1])", "1", one])],
        vec![
            words(&["MULTI"]),
            words(&["INCR", one]),
            words(&["INCR", other]),
            words(&["EXEC"]),
        ],
    ];
    let send_all = |nodes: &Nodes, node| {
        let send = |(session, write): (u32, &Vec<Vec<String>>)| {
            let once = [words(&["QUORATE", "ONCE", &session.to_string(), "1", "1"])];
            let replies = nodes.client(node).pipeline(&[&once, &write[..]].concat());
            replies.expect("the node answers").pop().expect("a reply")
        };
        (1..).zip(&writes).map(send).collect::<Vec<Reply>>()
    };
    let first = send_all(&clocks.nodes, 1);
    assert_eq!(first[..2], [1, 2].map(Reply::Int));
    eventually("all commits are recorded", SOON, || {
        (clocks.nodes.client(1).call(&["TXN", "LIST"]).ok()? == Reply::Array(Vec::new())).then_some(())
    });
    for node in NODES {
        clocks.set(node, 3_600_000);
    }
    for node in NODES {
        eventually("the sessions are idle", SOON, || {
            (metric(&clocks.nodes, node, "quorate_sessions_bytes")? == 0).then_some(())
        });
    }
    for reply in send_all(&clocks.nodes, 2) {
        assert!(
            matches!(&reply, Reply::Error(why) if why.starts_with("UNKNOWN")),
            "{reply:?}"
        );
    }
    assert_eq!(
        clocks.nodes.client(3).call(&["INCRBY", one, "0"]).ok(),
        Some(Reply::Int(3))
    );
}

#[test]
fn no_key_expires_early_when_a_leaders_clock_jumps_a_day_ahead() {
    let mut clocks = Clocks::start();
    eventually("node 1 leads something", SOON, || {
        (clocks.leads(1)? > 0).then_some(())
    });
    let mut client = clocks.nodes.client(2);
    let keys: Vec<String> = (0..100).map(|i| format!("hour:{i}")).collect();
    let sets: Vec<_> = keys
        .iter()
        .map(|key| words(&["SET", key, "there", "EX", HOUR_S]))
        .collect();
    assert!(client.pipeline(&sets).expect("it is up").iter().all(Reply::is_ok));
    clocks.set(1, DAY_MS);
    eventually("node 1 logs its wrong clock and leads nothing", SOON, || {
        // Writes to all shards, so that node 1 stamps entries while its clock is wrong.
        assert!(
            client
                .pipeline(&sets[..1])
                .expect("it is up")
                .iter()
                .all(Reply::is_ok)
        );
        for i in 0..20 {
            let written = client.call(&["INCR", &format!("count:{i}")]).expect("it is up");
            assert!(written.number().is_some(), "{written:?}");
        }
        let has_noticed = clocks
            .nodes
            .said(1)
            .contains("s ahead of the other nodes' clocks");
        (has_noticed && clocks.leads(1)? == 0).then_some(())
    });
    let gets: Vec<_> = keys.iter().map(|key| words(&["GET", key])).collect();
    for reply in client.pipeline(&gets).expect("it is up") {
        assert_eq!(reply.text().as_deref(), Some("there"));
    }
    let (code, text) = admin(&clocks.nodes, 1, "/health/ready");
    assert_eq!(code, 200, "the node still serves clients: {text}");
    assert!(
        text.contains("The clock of node 1 is 86") && text.contains("s ahead"),
        "{text}"
    );
    clocks.set(1, 0);
    eventually("node 1 leads again", SOON, || {
        (clocks.leads(1)? > 0).then_some(())
    });
}

#[test]
fn a_node_with_a_wrong_clock_leads_if_only_it_has_the_log_of_a_dead_leader() {
    allow_elections();
    let mut clocks = Clocks::start();
    clocks.set(3, DAY_MS);
    let nodes = &mut clocks.nodes;
    let keys = nodes.key_per_shard("kept");
    nodes.kill(2);
    let all = |nodes: &Nodes, node, command: &str| {
        let replies = keys
            .iter()
            .map(|key| nodes.client(node).call(&[command, key]).ok()?.number());
        replies.collect::<Option<Vec<_>>>()
    };
    eventually("node 1 leads all shards", SOON, || {
        let leads = |shard| nodes.leader(3, &format!("shard-{shard}")) == Some(1);
        (0..keys.len()).all(leads).then_some(())
    });
    let written = eventually("nodes 1 and 3 take writes", SOON, || all(nodes, 1, "INCR"));
    nodes.kill(1);
    nodes.start_node(2);
    let next = eventually("nodes 2 and 3 take writes", SOON, || all(nodes, 2, "INCR"));
    assert!(
        next.iter().zip(&written).all(|(next, written)| next > written),
        "{next:?} after {written:?}"
    );
}

#[test]
fn transactions_and_expiry_work_after_all_clocks_were_a_day_ahead() {
    let mut clocks = Clocks::start();
    let mut client = clocks.nodes.client(1);
    let mset = |client: &mut Client, round: &str| {
        let keys: Vec<String> = (0..20).map(|i| format!("day:{i}")).collect();
        let mut request = vec!["MSET"];
        request.extend(keys.iter().flat_map(|key| [key.as_str(), round]));
        let reply = client.call(&request).expect("it is up");
        assert!(reply.is_ok(), "{reply:?}");
    };
    let seconds = |client: &mut Client| -> Option<u64> {
        let Reply::Array(time) = client.call(&["TIME"]).ok()? else {
            return None;
        };
        time[0].text()?.parse().ok()
    };
    let begun = seconds(&mut client).expect("it tells the time");
    for node in NODES {
        clocks.set(node, DAY_MS);
    }
    // All clocks agree, so replicated time follows them.
    eventually("replicated time is a day ahead", SOON, || {
        mset(&mut client, "ahead");
        (seconds(&mut client)? > begun + 80_000).then_some(())
    });
    for node in NODES {
        clocks.set(node, 0);
    }
    let set = client
        .call(&["SET", "brief", "1", "PX", "500"])
        .expect("it is up");
    assert!(set.is_ok(), "{set:?}");
    eventually("a key expires", SOON, || {
        mset(&mut client, "back");
        client
            .call(&["GET", "brief"])
            .ok()?
            .text()
            .is_none()
            .then_some(())
    });
}

/// A `quorate dev` process.
struct Dev(Child);

impl Dev {
    fn start(port: u16, dir: &Path, fresh: bool) -> Dev {
        let mut command = Command::new(env!("CARGO_BIN_EXE_quorate"));
        command
            .args(["dev", "--base-port", &port.to_string(), "--data-dir"])
            .arg(dir);
        command
            .args(fresh.then_some("--fresh"))
            .stdout(Stdio::null())
            .stderr(Stdio::piped());
        Dev(command.spawn().expect("quorate can be run"))
    }

    /// Sends SIGTERM, and returns the exit code.
    fn terminate(mut self) -> Option<i32> {
        let sent = Command::new("sh")
            .args(["-c", &format!("kill {}", self.0.id())])
            .status();
        assert!(sent.expect("sh can be run").success());
        eventually("quorate dev exits", SOON, || {
            self.0.try_wait().expect("it can be waited for")
        })
        .code()
    }

    fn refused(mut self) -> String {
        let status = eventually("quorate dev exits", SOON, || {
            self.0.try_wait().expect("it can be waited for")
        });
        assert_eq!(status.code(), Some(1));
        let mut said = String::new();
        let stderr = self.0.stderr.as_mut().expect("it is piped");
        stderr.read_to_string(&mut said).expect("it is text");
        said
    }
}

impl Drop for Dev {
    fn drop(&mut self) {
        // Both fail if the process has already ended.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// All directories below `dir`. Files are left out, since they come and go with every write.
fn folders(dir: &Path) -> Vec<String> {
    let mut all = Vec::new();
    for entry in fs::read_dir(dir).expect("it can be listed") {
        let path = entry.expect("it can be listed").path();
        if path.is_dir() {
            all.push(path.display().to_string());
            all.extend(folders(&path));
        }
    }
    all.sort();
    all
}

#[test]
fn dev_fresh_deletes_no_data_of_a_running_cluster() {
    let dir = tempfile::tempdir().expect("a directory can be made");
    // A development cluster spans 300 ports. All lie above those of other tests, and below those of outgoing connections.
    let port = 31_000 + u16::try_from(std::process::id() % 150).expect("it is small") * 8;
    let running = Dev::start(port, dir.path(), false);
    let address = SocketAddr::from(([127, 0, 0, 1], port));
    let mut client = eventually("the cluster takes a write", SOON, || {
        let mut client = Client::open(address).ok()?;
        client
            .call(&["SET", "kept", "there"])
            .ok()?
            .is_ok()
            .then_some(client)
    });
    let before = folders(dir.path());
    assert!(before.len() >= 9, "{before:?}");
    let same_ports = Dev::start(port, dir.path(), true).refused();
    assert!(
        same_ports.contains(&format!("cannot listen on 127.0.0.1:{port}"))
            && same_ports.contains("--base-port"),
        "{same_ports}"
    );
    let other_ports = Dev::start(port + 4, dir.path(), true).refused();
    assert!(other_ports.contains("a running node uses"), "{other_ports}");
    // Without --fresh, the nodes themselves find out.
    for (port, flag) in [(port, "--base-port"), (port + 4, "--data-dir")] {
        let why = Dev::start(port, dir.path(), false).refused();
        assert!(why.contains("another ") && why.contains(flag), "{why}");
        assert!(!why.contains("Os {"), "{why}");
    }
    assert_eq!(folders(dir.path()), before);
    assert!(client.call(&["SET", "more", "1"]).expect("it is up").is_ok());
    assert_eq!(running.terminate(), Some(0));
    let _again = Dev::start(port, dir.path(), false);
    let kept = eventually("the cluster is back", SOON, || {
        let reply = Client::open(address).ok()?.call(&["GET", "kept"]).ok()?;
        reply.text()
    });
    assert_eq!(kept, "there");
}

/// The gateway set deadlines by the groups that have a replica on its node. Another group, whose leader's clock was some seconds ahead,
/// refused all its transactions as late.
#[test]
fn transactions_reach_a_shard_on_another_node_whose_clock_is_ahead() {
    let apart = |text: String| text.replace("replication = 3", "replication = 1");
    let mut clocks = Clocks::of(Nodes::prepare(apart));
    let keys = clocks.nodes.key_per_shard("far");
    clocks.set(3, 8000);
    eventually("the clock of node 3 is ahead", SOON, || {
        let has_changed = clocks.nodes.said(3).contains("to 8000 ms");
        has_changed.then_some(())
    });
    let mut client = clocks.nodes.client(1);
    let mut all = vec!["MSET"];
    for key in &keys {
        assert!(client.call(&["SET", key, "0"]).expect("an answer").is_ok());
        all.extend([key.as_str(), "1"]);
    }
    let reply = client.call(&all).expect("an answer");
    assert!(reply.is_ok(), "{reply:?}");
}
