//! Resumable connections (`docs/resumable.md`) on healthy nodes. `tests/sim/resuming.rs` adds faults. A cluster takes long to start, so
//! each test has several cases.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::sync::atomic::{AtomicU64, Ordering};

use quorate::base::slot::slot_of;
use test_support::elections::allow_elections;
use test_support::nodes::Nodes;
use test_support::resumable::{Frame, HELLO, Resumable, pipeline};
use test_support::wait::eventually;
use test_support::wire::{Reply, TIMEOUT};

struct Socket(TcpStream, Vec<u8>);

impl Socket {
    fn open(nodes: &Nodes, node: u64) -> Socket {
        eventually("the node offers steps", TIMEOUT, || {
            let stream = TcpStream::connect(nodes.address(node)).expect("the node runs");
            stream.set_read_timeout(Some(TIMEOUT)).expect("a valid timeout");
            let mut socket = Socket(stream, Vec::new());
            socket.send(HELLO);
            socket.receive().kind.starts_with('+').then_some(socket)
        })
    }

    fn send(&mut self, bytes: &[u8]) {
        self.0.write_all(bytes).expect("the node reads");
    }

    fn receive(&mut self) -> Frame {
        loop {
            if let Some(frame) = Frame::take(&mut self.1) {
                return frame;
            }
            let mut bytes = [0; 8192];
            let count = self.0.read(&mut bytes).expect("the node answers");
            assert!(count > 0, "the node has closed the connection");
            self.1.extend(&bytes[..count]);
        }
    }
}

struct Connection<'a> {
    nodes: &'a Nodes,
    node: u64,
    socket: Socket,
    kept: Resumable,
}

impl Connection<'_> {
    fn open(nodes: &Nodes) -> Connection<'_> {
        static SESSIONS: AtomicU64 = AtomicU64::new(1);
        let (mut socket, kept) = (
            Socket::open(nodes, 1),
            Resumable::new(SESSIONS.fetch_add(1, Ordering::Relaxed)),
        );
        socket.send(&kept.resume());
        let mut connection = Connection {
            nodes,
            node: 1,
            socket,
            kept,
        };
        assert_eq!(connection.finish(false), "");
        connection
    }

    fn reconnect(&mut self) {
        self.node = self.node % 3 + 1;
        self.socket = Socket::open(self.nodes, self.node);
        self.socket.send(&self.kept.resume());
    }

    fn send(&mut self, lines: &str) {
        self.socket.send(&self.kept.step(&pipeline(lines)));
    }

    /// The frame that ends the open step. It is lost unless the caller accepts it.
    fn ending(&mut self) -> Frame {
        eventually("the step ends", TIMEOUT, || {
            let frame = self.socket.receive();
            if frame.kind.starts_with('-') {
                self.reconnect();
            } else if frame.ends_step() {
                return Some(frame);
            } else {
                self.kept.accept(&frame);
            }
            None
        })
    }

    /// Runs steps until all is answered. `cuts`: each reply is lost once, and its step is repeated at the next node.
    fn finish(&mut self, cuts: bool) -> String {
        let mut is_copy = false;
        eventually("all is answered", TIMEOUT, || {
            let mut frame = self.ending();
            if cuts && !is_copy && !frame.data.is_empty() {
                self.reconnect();
                (frame, is_copy) = (self.ending(), true);
            }
            is_copy &= frame.data.is_empty();
            self.kept.accept(&frame);
            if !frame.is_done() {
                return Some(format!("{} {}", frame.kind, frame.data.escape_ascii()));
            }
            if frame.more {
                self.send("");
            }
            (!frame.more).then(|| self.kept.replies())
        })
    }

    fn run(&mut self, lines: &str) -> String {
        self.send(lines);
        self.finish(false)
    }

    fn run_twice(&mut self, lines: &str) -> String {
        self.send(lines);
        self.finish(true)
    }

    /// Runs steps until one has replies, and loses these.
    fn lose(&mut self, lines: &str) {
        self.send(lines);
        let frame = self.ending();
        if frame.data.is_empty() {
            self.kept.accept(&frame);
            self.lose("");
        }
    }

    fn fail_over(&mut self) -> String {
        self.reconnect();
        self.finish(false)
    }

    fn pushed(&mut self) -> String {
        self.kept.accept(&self.socket.receive());
        self.kept.replies()
    }
}

fn run(nodes: &Nodes, lines: &str) -> String {
    Connection::open(nodes).run(lines)
}

/// `…` in the pattern stands for any text.
#[track_caller]
pub fn check(replies: &str, pattern: &str) {
    let mut parts = pattern.split('…');
    let rest = parts.next().and_then(|first| replies.strip_prefix(first));
    let rest = parts.fold(rest, |rest, part| match part {
        "" => rest.map(|_| ""),
        _ => Some(rest?.split_once(part)?.1),
    });
    assert!(rest == Some(""), "{replies:?} instead of {pattern:?}");
}

#[test]
#[ignore = "extended suite"]
fn a_step_that_is_repeated_at_another_node_runs_once() {
    allow_elections();
    let nodes = Nodes::start(|text| text);
    each_kind_of_step(&nodes);
    open_transactions_and_watches(&nodes);
    conditions_and_interactive_transactions(&nodes);
    scripts_that_the_next_node_lacks(&nodes);
    locks_of_a_session(&nodes);
    a_timeout_goes_on_at_the_next_node(&nodes);
    abandoned_steps(&nodes);
    large_requests_and_replies(&nodes);
    a_silent_client_leaves_the_wait_queue(&nodes);
    a_blocked_reader_misses_no_entry(&nodes);
    slots_move_between_copies(&nodes);
    no_write_follows_a_failure(&nodes);
    quitting_frees_the_replies(&nodes);
    abandoned_sessions_take_only_their_share(&nodes);
    full_memory_refuses_only_what_needs_more(&nodes);
}

#[test]
fn a_connection_keeps_its_state_and_gains_no_rights() {
    allow_elections();
    let nodes = Nodes::start(|text| text);
    restored_state(&nodes);
    tracking_and_subscribers(&nodes);
    malformed_messages(&nodes);
    a_cluster_says_which_others_it_has_replaced(&nodes);
    rights_and_rates(&nodes);
    a_session_belongs_to_its_user(&nodes);
    shutdown_is_not_repeated(&nodes);
    strangers(&nodes);
}

fn each_kind_of_step(nodes: &Nodes) {
    let mut client = Connection::open(nodes);
    for (lines, expected) in [
        ("GET a; PING; INCR a", "(nil); PONG; 1"),
        (
            "INCR a; GET a; INCR b; PUBLISH c m; INCR c; GET c",
            "2; 2; 1; 0; 1; 1",
        ),
        (
            "INCR a; LPOP a; INCR; INCR b",
            "3; (error) WRONGTYPE…; (error) ERR wrong…; 2",
        ),
        ("INCR a; MULTI; INCR b; EXEC", "4; OK; QUEUED; [3]"),
        ("MULTI; INCR a; PING; EXEC", "OK; QUEUED; QUEUED; [5, PONG]"),
        ("MULTI STRICT; INCR a; LPOP b; EXEC; GET a", "…EXECABORT…; 5"),
        ("EVAL return(redis.call('incr','a')) 0; RENAME a d", "6; OK"),
        ("RPUSH q x y z; BLPOP q 0; BLPOP a b:q q 0", "3; [q, x]; [q, y]"),
        (
            "BLMOVE q r LEFT LEFT 0; BLPOP q 0.01; LLEN r",
            "z; (nil-array); 1",
        ),
        ("XADD s 1-1 f v; XGROUP CREATE s g 0", "1-1; OK"),
        (
            "XREADGROUP GROUP g me BLOCK 0 STREAMS s >",
            "[[s, [[1-1, [f, v]]]]]",
        ),
        ("INCR d; FLUSHDB; INCR d; DBSIZE", "7; OK; 1; 1"),
    ] {
        check(&client.run_twice(lines), expected);
    }
    check(&client.run("QUIT"), "+END +OK…");
}

fn open_transactions_and_watches(nodes: &Nodes) {
    let mut client = Connection::open(nodes);
    check(&client.run("MULTI; INCR t"), "OK; QUEUED");
    check(&client.fail_over(), "");
    check(&client.run_twice("INCR t; EXEC"), "QUEUED; [1, 2]");
    check(&client.run("WATCH w"), "OK");
    check(&client.run_twice("MULTI; INCR t; EXEC"), "OK; QUEUED; [3]");
    check(&client.run("WATCH w"), "OK");
    check(&client.fail_over(), "");
    check(&run(nodes, "SET w 1; DEL w"), "OK; 1");
    check(
        &client.run_twice("MULTI; INCR t; EXEC"),
        "OK; QUEUED; (nil-array)",
    );
    // An absent key, a string, a stream with a group, and a key of another database.
    check(
        &client.run("WATCH w t; XGROUP CREATE ws g 0 MKSTREAM; WATCH ws; SELECT 1; WATCH t; SELECT 0"),
        "OK…",
    );
    check(&client.fail_over(), "");
    check(&client.run_twice("MULTI; INCR t; EXEC"), "OK; QUEUED; [4]");
    check(&client.run(&format!("WATCH {}", "w".repeat(70_000))), "OK");
    check(&client.fail_over(), "");
    check(&client.run("MULTI; INCR t; EXEC"), "OK; QUEUED; (nil-array)");
}

fn scripts_that_the_next_node_lacks(nodes: &Nodes) {
    let mut client = Connection::open(nodes);
    let sha = client.run("SCRIPT LOAD return(redis.call('incr','e'))");
    let lines = format!("EVALSHA {sha} 0; INCR e");
    client.lose(&lines);
    check(&run(nodes, "SCRIPT FLUSH"), "OK");
    check(&client.fail_over(), "1; 2");
    // The library has sent the script, and may take it for granted.
    check(&client.run(&format!("MULTI; {lines}; EXEC")), "+END ");
    let mut asking = Connection::open(nodes);
    check(&asking.run_twice(&lines), "(error) NOSCRIPT…; 3");
    check(&asking.run("EVAL return(redis.call('incr','e')) 0"), "4");
    check(&run(nodes, "SCRIPT FLUSH"), "OK");
    check(&asking.fail_over(), "");
    check(&asking.run(&format!("EVALSHA {sha} 0")), "(error) NOSCRIPT…");
    let mut watching = Connection::open(nodes);
    check(
        &watching.run("SCRIPT LOAD return(redis.call('incr','e')); WATCH e; SCRIPT FLUSH"),
        "…; OK; OK",
    );
    check(&watching.fail_over(), "");
    check(&watching.run(&format!("MULTI; {lines}")), "OK; QUEUED; QUEUED");
    check(&watching.run("EXEC"), "+END *-1…");
}

fn locks_of_a_session(nodes: &Nodes) {
    let mut client = Connection::open(nodes);
    check(&client.run("LOCK door me 60000 SESSION; UNLOCK door me"), "…; 1");
    check(&client.fail_over(), "");
    assert!(client.run("LOCK door me 60000 SESSION").parse::<u64>().is_ok());
    client.lose("INCR behind:door");
    check(&client.fail_over(), "+END :1…");
    // The node that has taken the lock releases it.
    let mut client = Connection::open(nodes);
    client.lose("LOCK gate me 600000 SESSION");
    check(&client.fail_over(), "+END :…");
    eventually("the lock is released", TIMEOUT, || {
        (run(nodes, "EXISTS gate") == "0").then_some(())
    });
    let mut client = Connection::open(nodes);
    check(
        &client.run("LOCK gate me 600000 SESSION; MULTI; UNLOCK gate me; DISCARD"),
        "…; OK; QUEUED; OK",
    );
    check(&client.fail_over(), "+END ");
    // A connection that hasn't got a lock, or has unlocked it in a transaction, goes on.
    let mut client = Connection::open(nodes);
    check(
        &client.run("LOCK hatch me 600000 SESSION; LOCK hatch you 1 SESSION; MULTI; UNLOCK hatch me; EXEC"),
        "…; (nil); OK; QUEUED; [1]",
    );
    check(&client.fail_over(), "");
    check(
        &client.run(&format!("LOCK hatch me 1 HOLDER {:032x}-1", 1)),
        "(error) ERR syntax…",
    );
}

/// Each step of a blocked command takes a second, apart from the first at a node. So a timeout that began again would need four.
fn a_timeout_goes_on_at_the_next_node(nodes: &Nodes) {
    let mut client = Connection::open(nodes);
    client.send("BLPOP nothing 3");
    for _ in 0..2 {
        let heartbeat = client.ending();
        client.kept.accept(&heartbeat);
        if !heartbeat.more {
            return check(&client.kept.replies(), "(nil-array)");
        }
        client.send("");
    }
    client.reconnect();
    let is_answered = (0..3).any(|_| {
        let frame = client.ending();
        client.kept.accept(&frame);
        client.send("");
        !frame.more
    });
    assert!(is_answered, "the timeout has begun again");
}

fn abandoned_steps(nodes: &Nodes) {
    for (fill, pops, look, expected) in [
        (
            "RPUSH given a b c d",
            "LPOP given 2; GET k; RPOP given",
            "LRANGE given 0 -1",
            "[a, b, c, d]",
        ),
        (
            "ZADD given 1 a; EXPIRE given 9000",
            "BZPOPMIN none given 0",
            "ZSCORE given a; PERSIST given",
            "1; 1",
        ),
        (
            "RPUSH given a b c",
            "MULTI; LPOP given; EXEC; RPOP given",
            "LRANGE given 0 -1",
            "[b, c]",
        ),
        (
            "RPUSH given a b",
            "CLIENT REPLY OFF; LPOP given",
            "LRANGE given 0 -1",
            "[b]",
        ),
    ] {
        let mut client = Connection::open(nodes);
        client.run(&format!("DEL given; {fill}"));
        if let Some(pop) = pops.strip_prefix("CLIENT REPLY OFF; ") {
            client.run("INCR k; CLIENT REPLY OFF");
            client.send(pop);
            client.ending();
        } else {
            client.lose(pops);
        }
        for node in 1..=3 {
            let mut socket = Socket::open(nodes, node);
            socket.send(&client.kept.abandon());
            let last = std::iter::repeat_with(|| socket.receive()).find(Frame::ends_step);
            assert!(
                last.is_some_and(|frame| frame.kind == "+END" && frame.data.is_empty()),
                "{pops}"
            );
        }
        check(&run(nodes, look), expected);
    }
}

fn a_cluster_says_which_others_it_has_replaced(nodes: &Nodes) {
    let id = "ab".repeat(16);
    for (answer, expected) in [("NO", "-ERR…"), ("YES", "+OK"), ("NO", "-ERR…")] {
        check(
            &run(nodes, &format!("QUORATE BACKUP REPLACES {id} {answer}")),
            "OK",
        );
        let mut socket = Socket::open(nodes, 1);
        socket.send(&pipeline(&format!("REPLACES {id}")));
        check(&socket.receive().kind, expected);
    }
    check(
        &run(nodes, "QUORATE BACKUP REPLACES ab YES"),
        "(error) ERR…32 hex digits…",
    );
}

fn large_requests_and_replies(nodes: &Nodes) {
    let mut client = Connection::open(nodes);
    let request = pipeline(&format!("APPEND large {}", "x".repeat(600_000)));
    for (piece, expected) in request.chunks(400_000).zip(["", "600000"]) {
        client.socket.send(&client.kept.step(piece));
        check(&client.finish(true), expected);
    }
    // A shared commit would write the replies to the logs.
    client.send("INCR l; GET large; GET large; GET large; GET large; INCR l");
    assert!(
        client.ending().data.is_empty(),
        "the commands have shared a commit"
    );
    check(&client.fail_over(), "1; x…; x…; 2");
}

fn a_silent_client_leaves_the_wait_queue(nodes: &Nodes) {
    let mut silent = Connection::open(nodes);
    silent.send("BLPOP jobs 0");
    let heartbeat = silent.ending();
    silent.kept.accept(&heartbeat);
    // The leader itself gives up on a called client only after ten heartbeats.
    let mut next = Connection::open(nodes);
    check(&next.run("RPUSH jobs x"), "1");
    let is_served = ["BLPOP jobs 0", "", "", "", "", "", "", ""]
        .into_iter()
        .any(|lines| {
            next.send(lines);
            let frame = next.ending();
            next.kept.accept(&frame);
            !frame.more
        });
    assert!(is_served, "a silent client holds up the next one");
    check(&next.run("RPUSH jobs y"), "[jobs, x]; 1");
    check(&silent.run(""), "[jobs, y]");
}

fn a_blocked_reader_misses_no_entry(nodes: &Nodes) {
    let mut client = Connection::open(nodes);
    client.send("XREAD BLOCK 0 STREAMS events $");
    let first = client.ending();
    client.kept.accept(&first);
    check(&run(nodes, "XADD events 1-1 f v"), "1-1");
    check(&client.fail_over(), "[[events, [[1-1, [f, v]]]]]");
}

fn slots_move_between_copies(nodes: &Nodes) {
    let mut client = Connection::open(nodes);
    let [stays, moves] = ["stays", "moves"].map(|name| nodes.key_per_shard(name).remove(0));
    check(&client.run(&format!("RPUSH {stays} x y")), "2");
    client.lose(&format!("BLPOP {moves} {stays} 0"));
    let mut strict = Connection::open(nodes);
    check(&strict.run(&format!("RPUSH {{{stays}}} z")), "1");
    check(
        &strict.run(&format!(
            "MULTI STRICT; RPOPLPUSH {{{stays}}} {{{moves}}}; LLEN {{{moves}}}"
        )),
        "OK; QUEUED; QUEUED",
    );
    strict.lose("EXEC");
    let slot = slot_of(moves.as_bytes());
    check(
        &run(nodes, &format!("QUORATE SHARDS MOVE 0 1 {slot}-{slot}")),
        "1",
    );
    let mut other = Connection::open(nodes);
    other.fail_over();
    eventually("the next node knows of the move", TIMEOUT, || {
        other
            .run(&format!("QUORATE SHARDS OF {moves}"))
            .ends_with("shard-1")
            .then_some(())
    });
    check(&client.fail_over(), &format!("[{stays}, x]"));
    check(&strict.fail_over(), "[z, 1]");
}

fn no_write_follows_a_failure(nodes: &Nodes) {
    let mut client = Connection::open(nodes);
    check(&client.run("CONFIG SET lua-time-limit 100"), "OK");
    check(
        &client.run_twice("INCR f; EVAL while(true)do\tend 0; INCR f"),
        "1; (error) ERR…; (error) TRYAGAIN…",
    );
    check(&client.run("INCR f"), "2");
    // This write was queued at the client during the failure, and its step gets to the next node.
    check(&client.run("SETRANGE f 600000000 x"), "(error) ERR…");
    assert!(!client.kept.behind().is_empty(), "the node has sent no HOLD");
    client.kept.step(&pipeline("INCR f"));
    check(&client.fail_over(), "(error) TRYAGAIN…");
}

/// The memory that each node's replicas keep for sessions.
fn kept_for_sessions(nodes: &Nodes) -> [u64; 3] {
    [1, 2, 3].map(|node| {
        let info = match nodes.client(node).call(&["INFO", "memory"]) {
            Ok(Reply::Bulk(info)) => Some(info),
            _ => None,
        };
        let info = info.expect("INFO answers a text");
        let info = String::from_utf8_lossy(&info).into_owned();
        let line = info
            .lines()
            .find_map(|line| line.strip_prefix("used_memory_sessions:"));
        line.and_then(|bytes| bytes.parse().ok())
            .expect("INFO has the figure")
    })
}

/// A shard records the reply to a lone pop, and a coordinator that to a transaction.
fn quitting_frees_the_replies(nodes: &Nodes) {
    const JOB: u64 = 300_000;
    let before = kept_for_sessions(nodes)[0];
    for (pop, reconnects) in [
        ("LPOP large:jobs", false),
        ("MULTI; LPOP large:jobs; EXEC", false),
        ("LPOP large:jobs", true),
    ] {
        let mut worker = Connection::open(nodes);
        check(
            &worker.run(&format!("RPUSH large:jobs {}", "x".repeat(JOB as usize))),
            "1",
        );
        check(&worker.run(pop), "…xxx…");
        eventually("the reply counts as memory", TIMEOUT, || {
            kept_for_sessions(nodes)
                .iter()
                .all(|&bytes| bytes > before + JOB / 2)
                .then_some(())
        });
        if reconnects {
            worker.reconnect();
            assert_eq!(worker.finish(false), "");
        }
        check(&worker.run("QUIT"), "+END +OK…");
        eventually("the reply is dropped", TIMEOUT, || {
            kept_for_sessions(nodes)
                .iter()
                .all(|&bytes| bytes < before + JOB / 2)
                .then_some(())
        });
    }
}

/// Workers read a large job and vanish.
fn abandoned_sessions_take_only_their_share(nodes: &Nodes) {
    let (mut earlier, limit) = (Connection::open(nodes), 16_000_000);
    check(
        &earlier.run(&format!("SET large:job {}", "x".repeat(400_000))),
        "OK",
    );
    check(&run(nodes, &format!("CONFIG SET maxmemory {limit}")), "OK");
    let mut refused = eventually("new sessions are refused", TIMEOUT, || {
        let mut worker = Connection::open(nodes);
        let reply = worker.run("GETEX large:job PERSIST");
        assert!(!reply.contains("OOM"), "sessions have taken all memory");
        reply.contains("takes no new session").then_some(worker)
    });
    check(
        &refused.run("WATCH a; MULTI; INCR large:n; EXEC"),
        "OK; (error) TRYAGAIN…; (error) TRYAGAIN…; (error) TRYAGAIN…",
    );
    check(&refused.run("EXISTS large:n"), "0");
    check(&earlier.run("DEL large:job"), "1");
    let plain = nodes.client(1).call(&["INCR", "large:n"]);
    assert_eq!(plain.ok(), Some(Reply::Int(1)));
    check(&run(nodes, "CONFIG SET maxmemory 0"), "OK");
    eventually("the session is admitted", TIMEOUT, || {
        (refused.run("INCR large:n") == "2").then_some(())
    });
}

fn a_session_belongs_to_its_user(nodes: &Nodes) {
    let logged_in = |user: &str| {
        let mut client = Connection::open(nodes);
        let lines = format!("ACL SETUSER {user} on >secret ~{user}:* +@all -@admin; AUTH {user} secret");
        check(&client.run(&lines), "OK; OK");
        client
    };
    let (mut shop, mut guest) = (logged_in("shop"), logged_in("guest"));
    let status = |number: u64| format!("TXN STATUS {:032x}-{number}", 0x7f3a);
    let once =
        |number: u64, lines: &str| format!("QUORATE ONCE 7f3a {number} {number}; MULTI; {lines}; EXEC");
    check(&shop.run("SET shop:card 4111"), "OK");
    check(
        &shop.run(&once(1, "GET shop:card; INCR shop:orders")),
        "…[4111, 1]",
    );
    check(
        &guest.run(&format!("{}; {}", status(1), status(2))),
        "committed; unknown-yet",
    );
    check(&guest.run(&once(1, "GET guest:a; INCR guest:b")), "…[(nil), 1]");
    for number in 1000..1004 {
        check(&guest.run(&once(number, "INCR guest:c")), "…]");
    }
    check(&guest.run(&status(2000)), "aborted");
    check(
        &shop.run(&once(1, "GET shop:card; INCR shop:orders")),
        "…[4111, 1]",
    );
    check(&shop.run(&once(2, "INCR shop:orders")), "…[2]");
    check(
        &shop.run(&format!("{}; {} RECENT", status(2), status(3))),
        "committed; aborted",
    );
    check(
        &shop.run("QUORATE CALL 7f3a 3 3 INCR shop:orders"),
        "(error) TRYAGAIN…given up",
    );
    check(&shop.run(&once(2000, "INCR shop:orders")), "…[3]");
    // An administrator asks for the ids of all users.
    check(&run(nodes, &status(2000)), "committed");
}

fn full_memory_refuses_only_what_needs_more(nodes: &Nodes) {
    let mut client = Connection::open(nodes);
    check(&client.run("SET old 1; CONFIG SET maxmemory 1"), "OK; OK");
    eventually("memory is full", TIMEOUT, || {
        matches!(nodes.client(1).call(&["SET", "new", "1"]), Ok(Reply::Error(why)) if why.starts_with("OOM"))
            .then_some(())
    });
    check(
        &client.run_twice("SET new 1; DEL old; SET new 2"),
        "(error) OOM…; 1; (error) OOM…",
    );
}

fn restored_state(nodes: &Nodes) {
    let mut client = Connection::open(nodes);
    check(&client.run("ACL SETUSER ann on >secret ~* +@all"), "OK");
    check(
        &client.run("HELLO 3 AUTH ann secret SETNAME shop; SELECT 2; SET k 2"),
        "…; OK; OK",
    );
    check(
        &client.run_twice("ACL WHOAMI; CLIENT GETNAME; GET k; GET none"),
        "ann; shop; 2; (null)",
    );
    check(&client.run("CLIENT REPLY SKIP"), "");
    check(&client.fail_over(), "");
    check(&client.run_twice("INCR k; INCR k"), "4");
    check(&client.run("RESET"), "RESET");
    check(&client.run_twice("ACL WHOAMI; GET k"), "default; (nil)");
    check(&client.run("AUTH ann secret"), "OK");
    check(&run(nodes, "ACL SETUSER ann resetpass >other"), "OK");
    check(&client.fail_over(), "+FAIL …WRONGPASS…");
}

fn tracking_and_subscribers(nodes: &Nodes) {
    let mut client = Connection::open(nodes);
    client.run("HELLO 3; CLIENT TRACKING ON; GET cached");
    check(&client.fail_over(), ">[invalidate, (null)]…");
    client.run("GET cached");
    check(&run(nodes, "SET cached 1"), "OK");
    check(&client.pushed(), ">[invalidate, …");
    let mut subscriber = Connection::open(nodes);
    check(&subscriber.run("SUBSCRIBE news"), "[subscribe, news, 1]");
    for message in ["first", "second"] {
        check(
            &Connection::open(nodes).run_twice(&format!("PUBLISH news {message}")),
            "1",
        );
        check(&subscriber.pushed(), &format!("[message, news, {message}]"));
    }
    check(&subscriber.fail_over(), "+END ");
}

fn malformed_messages(nodes: &Nodes) {
    for messages in [
        "STEP x",
        "RESUME xyz 1 ",
        "RESUME abc 1 nonsense",
        "RESUME abc 1 ; GET k",
        "RESUME abc 1 ; RESUME abc 1 ",
        // A state with a command that sets nothing, and one with an open transaction whose bytes are missing.
        "RESUME abc 1 0\t0\t0\t0\t0\t0\t0\t0\nFLUSHALL\n",
        "RESUME abc 1 9\t0\t0\t0\t0\t0\t0\t0\n; STEP ",
    ] {
        let mut socket = Socket::open(nodes, 1);
        socket.send(&pipeline(messages));
        assert_eq!(socket.receive().kind, "+FAIL", "{messages}");
    }
    let mut client = Connection::open(nodes);
    client
        .socket
        .send(&client.kept.step(b"\r\n*0\r\nINCR m\r\n*x\r\nINCR m\r\n"));
    check(&client.finish(true), "+END -ERR Protocol error…");
    check(&run(nodes, "GET m"), "1");
}

fn rights_and_rates(nodes: &Nodes) {
    let mut client = Connection::open(nodes);
    check(
        &client.run("ACL SETUSER bob on >secret ~a* +@all; AUTH bob secret"),
        "OK; OK",
    );
    check(
        &client.run_twice("INCR a; INCR b; INCR a"),
        "1; (error) NOPERM…; 2",
    );
    check(
        &client.run_twice("INCR a; MULTI; INCR b; EXEC"),
        "3; OK; (error) NOPERM…EXECABORT…",
    );
    // The copy may run more commands than the first try.
    client.lose("INCRBY b{x} 5; INCRBY a{x} 7");
    check(&run(nodes, "ACL SETUSER bob ~*"), "OK");
    check(&client.fail_over(), "5; 7");
    // A state gives no right to keys that were watched.
    check(&client.run("WATCH b"), "OK");
    check(&run(nodes, "ACL SETUSER bob resetkeys ~a*"), "OK");
    check(&client.fail_over(), "");
    check(&client.run("MULTI; INCR a; EXEC"), "OK; QUEUED; (nil-array)");
    // No node allows all of this step at once.
    check(&run(nodes, "ACL SETUSER bob limit:requests=5"), "OK");
    check(&client.run(&"GET a; ".repeat(500)), "3; …TRYAGAIN…");
}

fn shutdown_is_not_repeated(nodes: &Nodes) {
    let mut client = Connection::open(nodes);
    client.lose("SHUTDOWN ABORT");
    check(&client.fail_over(), "+FAIL SHUTDOWN…");
}

fn strangers(nodes: &Nodes) {
    let mut known = Connection::open(nodes);
    check(&known.run("ACL SETUSER default >secret"), "OK");
    let mut socket = Socket::open(nodes, 1);
    socket.send(&pipeline("RESUME abc 1 ; STEP "));
    assert!(socket.receive().is_done(), "a stranger gets no addresses");
    socket.send(&pipeline(&format!("PART {}; PART x", "x".repeat(20_000))));
    assert_eq!(socket.receive().kind, "+FAIL");
    check(&run(nodes, "INCR k; GET k"), "(error) NOAUTH…; (error) NOAUTH…");
    let lines = format!("AUTH secret; APPEND long {}", "x".repeat(400_000));
    check(&Connection::open(nodes).run_twice(&lines), "OK; 400000");
}

/// The helper of such a package pins its connection, and can't say so.
#[test]
fn only_a_package_of_0_4_may_begin_without_a_declaration() {
    let nodes = Nodes::start(|text| text);
    let mut connection = Connection::open(&nodes);
    check(&connection.run("BEGIN; INCR old; COMMIT"), "OK; 1; OK");
    connection.socket.send(&pipeline("PART "));
    check(
        &connection.run("BEGIN; INCR old; COMMIT"),
        "(error) ERR BEGIN needs a pinned…; (error) EXECABORT…; (error) EXECABORT…",
    );
    check(&connection.run("BEGIN PINNED; INCR old; COMMIT"), "OK; 2; OK");
}

fn conditions_and_interactive_transactions(nodes: &Nodes) {
    let mut connection = Connection::open(nodes);
    let unique = "MULTI; SET mail:ann 1; INCR accounts; EXEC NX mail:ann";
    check(&connection.run_twice(unique), "OK; QUEUED; QUEUED; [OK, 1]");
    check(
        &connection.run("BEGIN PINNED; INCR accounts; INCR begun"),
        "OK; 2; 1",
    );
    check(&connection.run_twice("COMMIT"), "OK");
    // The next node knows only that there was a transaction.
    check(&connection.run("BEGIN PINNED; INCR accounts"), "OK; 3");
    check(&connection.fail_over(), "");
    check(&connection.run("INCR begun"), "(error) ABORTED …until ROLLBACK…");
    check(
        &connection.run_twice("COMMIT"),
        "(error) ABORTED …nothing was committed…",
    );
    check(&connection.run("MGET accounts begun"), "[2, 1]");
    check(
        &connection.run("BEGIN PINNED; INCR begun; ROLLBACK; INCR begun"),
        "OK; 2; OK; 2",
    );
}
