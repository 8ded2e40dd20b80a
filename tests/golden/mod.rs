//! Replays the conversations that `golden/record.py` recorded with Redis 7.0, and reports every reply of Quorate that differs. `record.py`
//! describes the scripts' format. Connections `c1`, `c2` … use different nodes, and every script starts with another node, so that most
//! commands are forwarded.
//!
//! With `QUORATE_GOLDEN_ADDR=host:port` the scripts run against that server instead of a new cluster. They delete all of its keys.

use std::{
    collections::{BTreeSet, HashMap},
    env,
    io::{self, BufReader, Read, Write},
    net::{SocketAddr, TcpListener, TcpStream, ToSocketAddrs},
    path::Path,
    sync::{Mutex, PoisonError},
    thread,
    time::{Duration, Instant},
};

use test_support::resp::{Reply, in_order, malformed, masked, read_reply, render};
use test_support::script::{Reading, Script, Step, load, parse_script};

use crate::in_process;

const SCRIPTS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/golden");
/// Fewer replies than this mean that scripts are missing.
const LEAST_REPLIES: usize = 2000;
const TIMEOUT: Duration = Duration::from_secs(120);
const MOST_PAGES: usize = 100_000;

/// The scripts delete all keys, so only one test at a time may use the server at `QUORATE_GOLDEN_ADDR`.
static TURN: Mutex<()> = Mutex::new(());

#[derive(Clone, Copy, PartialEq)]
enum Protocol {
    Resp2,
    Resp3,
}

struct Connection {
    reader: BufReader<TcpStream>,
}

impl Connection {
    fn open(addr: SocketAddr, (protocol, database): (Protocol, &str)) -> io::Result<Connection> {
        let stream = TcpStream::connect_timeout(&addr, TIMEOUT)?;
        stream.set_read_timeout(Some(TIMEOUT))?;
        stream.set_write_timeout(Some(TIMEOUT))?;
        stream.set_nodelay(true)?;
        let mut connection = Connection {
            reader: BufReader::new(stream),
        };
        if protocol == Protocol::Resp3 {
            let reply = connection.call(&[b"HELLO".to_vec(), b"3".to_vec()])?;
            if !matches!(reply, Reply::Map(_)) {
                return Err(malformed("HELLO 3 was refused", render(&reply).as_bytes()));
            }
        }
        if database != "0" {
            let reply = connection.call(&[b"SELECT".to_vec(), database.into()])?;
            if render(&reply) != "OK" {
                return Err(malformed("SELECT was refused", render(&reply).as_bytes()));
            }
        }
        Ok(connection)
    }

    fn call(&mut self, args: &[Vec<u8>]) -> io::Result<Reply> {
        let mut request = format!("*{}\r\n", args.len()).into_bytes();
        for arg in args {
            request.extend_from_slice(format!("${}\r\n", arg.len()).as_bytes());
            request.extend_from_slice(arg);
            request.extend_from_slice(b"\r\n");
        }
        self.reader.get_mut().write_all(&request)?;
        loop {
            let reply = read_reply(&mut self.reader)?;
            // On a busy machine, a node may be unable to confirm its clients' copies in time, and tells them to drop all. That is no reply.
            if render(&reply) != ">[\"invalidate\", (null)]" {
                return Ok(reply);
            }
        }
    }

    /// The reply to a step, as the scripts record it.
    fn answer(&mut self, step: &Step) -> io::Result<String> {
        match &step.reading {
            Reading::Scan => return self.scan(&step.args),
            Reading::Until(wanted) => return self.until(&step.args, wanted),
            _ => {}
        }
        let reply = self.call(&step.args)?;
        Ok(match (&step.reading, reply) {
            (Reading::Any, _) => "*".to_owned(),
            (Reading::Between(low, high), Reply::Integer(n)) if (*low..=*high).contains(&n) => {
                format!("(integer) {low}..{high}")
            }
            (Reading::Sorted, reply) => render(&in_order(reply)),
            (Reading::Mask(keys), reply) => render(&masked(reply, keys)),
            (_, reply) => render(&reply),
        })
    }

    /// All elements that a complete SCAN returns, sorted and without duplicates.
    fn scan(&mut self, args: &[Vec<u8>]) -> io::Result<String> {
        let mut args = args.to_vec();
        let mut found = BTreeSet::new();
        for _ in 0..MOST_PAGES {
            let reply = self.call(&args)?;
            let Reply::List("", parts) = &reply else {
                return Ok(render(&reply));
            };
            let [Reply::Bulk(cursor), Reply::List("", page)] = parts.as_slice() else {
                return Ok(render(&reply));
            };
            found.extend(page.iter().map(render));
            if cursor == b"0" {
                return Ok(format!("[{}]", found.into_iter().collect::<Vec<_>>().join(", ")));
            }
            args[1].clone_from(cursor);
        }
        Ok(format!("no end of SCAN after {MOST_PAGES} pages"))
    }

    #[expect(
        clippy::disallowed_methods,
        reason = "these servers expire keys by a real clock"
    )]
    fn until(&mut self, args: &[Vec<u8>], wanted: &str) -> io::Result<String> {
        let deadline = Instant::now() + TIMEOUT;
        loop {
            let reply = render(&self.call(args)?);
            if reply == wanted || Instant::now() > deadline {
                return Ok(reply);
            }
        }
    }
}

/// Runs a script and returns the differences. Stops when a connection fails, since the remaining replies would mean nothing.
fn replay(script: &Script, addrs: &[SocketAddr], first: usize, in_way: (Protocol, &str)) -> Vec<String> {
    let mut connections = HashMap::new();
    let mut differences = Vec::new();
    for step in &script.steps {
        let place = format!("tests/golden/{}:{}: {}", script.name, step.line, step.text);
        let addr = addrs[(first + step.connection) % addrs.len()];
        let opened = match connections.remove(&step.connection) {
            Some(connection) => Ok(connection),
            None => Connection::open(addr, in_way),
        };
        let answered = opened.and_then(|mut connection| {
            let answer = connection.answer(step)?;
            connections.insert(step.connection, connection);
            Ok(answer)
        });
        let expected = step.expected[in_way.0 as usize].as_deref().unwrap_or_default();
        match answered {
            Ok(actual) if actual == expected => {}
            Ok(actual) => {
                differences.push(format!(
                    "{place}\n    expected: {expected}\n    actual:   {actual}"
                ));
            }
            Err(error) => {
                differences.push(format!(
                    "{place}\n    {addr}: {error}; rest of the script skipped"
                ));
                break;
            }
        }
    }
    differences
}

/// Intended differences from Redis 7.0. An entry that no longer differs is a failure, too.
const KNOWN: &[(&str, &str)] = &[
    (
        "acl.script:27:",
        "there are newer commands than those of Redis 7.0",
    ),
    (
        "errors.script:30:",
        "errors are text: invalid UTF-8 becomes U+FFFD",
    ),
    (
        "streams.script:371:",
        "XREAD returns the last entry for the id `+`, as Redis does from version 7.4 on",
    ),
    (
        "transactions.script:293:",
        "SCAN goes through one shard after another, so a page may be empty before the end",
    ),
    (
        "watch_holds.script:371:",
        "a shard doesn't know which keys FLUSHALL has removed, so a missing key may have come and gone",
    ),
    ("watch_holds.script:373:", "a consequence of the line before"),
    ("zsets.script:323:", "ZRANK has WITHSCORE, as since Redis 7.2"),
];

/// Removes the known differences, and adds an error for each known one that did not occur.
fn unknown(differences: Vec<String>, scripts: &[Script]) -> Vec<String> {
    let is =
        |difference: &String, place: &str| difference.lines().next().is_some_and(|line| line.contains(place));
    let ran = |place: &str| scripts.iter().any(|script| place.starts_with(&script.name));
    let stale = KNOWN
        .iter()
        .filter(|(place, _)| ran(place))
        .filter(|(place, _)| !differences.iter().any(|difference| is(difference, place)))
        .map(|(place, why)| format!("{place} no longer differs ({why}): remove it from KNOWN"));
    let stale: Vec<String> = stale.collect();
    let new = differences
        .into_iter()
        .filter(|difference| !KNOWN.iter().any(|(place, _)| is(difference, place)));
    new.chain(stale).collect()
}

/// A script with one of these words is about certain databases.
const NAMES_DATABASES: &[&str] = &["SELECT", "select", "RESET", "@0__", "db=", "db0", "MONITOR"];

/// Replays the scripts on connections that have selected this database.
fn replay_all(nodes: u16, protocol: Protocol, database: &str) {
    let mut scripts = load(Path::new(SCRIPTS)).expect("the golden scripts can be read");
    let names_one = |step: &Step| {
        let parts = [&step.text].into_iter().chain(step.expected.iter().flatten());
        parts
            .into_iter()
            .any(|text| NAMES_DATABASES.iter().any(|word| text.contains(word)))
    };
    scripts.retain(|script| database == "0" || !script.steps.iter().any(names_one));
    for step in scripts.iter_mut().flat_map(|script| &mut script.steps) {
        let named = step.args.iter().position(|arg| arg == b"DB");
        let number = named.and_then(|at| step.args.get_mut(at + 1));
        if let Some(number) = number.filter(|number| *number == b"0") {
            *number = database.into();
        }
    }
    let replies: usize = scripts.iter().map(|script| script.steps.len()).sum();
    assert!(replies >= LEAST_REPLIES, "only {replies} replies in {SCRIPTS}");
    let (cluster, _turn);
    let addrs: Vec<SocketAddr> = if let Ok(addr) = env::var("QUORATE_GOLDEN_ADDR") {
        _turn = TURN.lock().unwrap_or_else(PoisonError::into_inner);
        addr.to_socket_addrs()
            .expect("QUORATE_GOLDEN_ADDR is host:port")
            .collect()
    } else {
        cluster = in_process::start(nodes, 4);
        allow_slow_scripts(cluster.addrs()[0]);
        cluster.addrs()
    };
    assert!(!addrs.is_empty(), "no server to talk to");
    let mut differences = Vec::new();
    for (index, script) in scripts.iter().enumerate() {
        differences.extend(replay(script, &addrs, index, (protocol, database)));
    }
    if env::var("QUORATE_GOLDEN_ADDR").is_err() {
        differences = unknown(differences, &scripts);
    }
    let count = differences.len();
    assert!(
        count == 0,
        "{}\n\n{count} differences, {replies} replies",
        differences.join("\n")
    );
}

/// Without optimisation and on a busy machine, a script with thousands of commands exceeds the usual time limit.
fn allow_slow_scripts(addr: SocketAddr) {
    let mut client = test_support::wire::Client::open(addr).expect("the node listens");
    let set = client.call(&["CONFIG", "SET", "lua-time-limit", "120000"]);
    assert!(set.expect("it answers").is_ok());
}

/// One node does a fraction of the work of three, and its commands still span four shards.
#[test]
fn resp2_replies_of_a_single_node_are_those_of_redis() {
    replay_all(1, Protocol::Resp2, "0");
}

#[test]
#[ignore = "extended suite"]
fn resp3_replies_of_a_single_node_are_those_of_redis() {
    replay_all(1, Protocol::Resp3, "0");
}

#[test]
#[ignore = "extended suite"]
fn resp2_replies_are_those_of_redis() {
    replay_all(3, Protocol::Resp2, "0");
}

#[test]
#[ignore = "extended suite"]
fn resp3_replies_are_those_of_redis() {
    replay_all(3, Protocol::Resp3, "0");
}

#[test]
#[ignore = "extended suite"]
fn replies_in_another_database_are_the_same() {
    replay_all(3, Protocol::Resp2, "11");
}

/// The differences that are reported for `script` if the server always replies `answer`.
fn replay_against(answer: &'static [u8], script: &str) -> Vec<String> {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port is free");
    let addr = listener.local_addr().expect("a bound socket has an address");
    let server = thread::spawn(move || -> io::Result<()> {
        let (mut client, _) = listener.accept()?;
        let mut request = [0; 1024];
        while client.read(&mut request)? > 0 {
            client.write_all(answer)?;
        }
        Ok(())
    });
    let steps = parse_script(script).expect("the script parses");
    let script = Script {
        name: "fake.script".to_owned(),
        steps,
    };
    let differences = replay(&script, &[addr], 0, (Protocol::Resp2, "0"));
    server
        .join()
        .expect("the fake server does not panic")
        .expect("the client stays connected");
    differences
}

#[test]
fn differences_are_reported() {
    let differences = replay_against(b"+OK\r\n", "c1> FLUSHALL\nOK\nc1> PING\nPONG\nc1> GET k\nOK\n");
    let place = "tests/golden/fake.script:3: c1> PING";
    assert_eq!(
        differences,
        [format!("{place}\n    expected: PONG\n    actual:   OK")]
    );
    let differences = replay_against(b":7\r\n", "c1> FLUSHALL\n2: (integer) 7\n3: OK\n");
    assert_eq!(differences, Vec::<String>::new());
    let limits = "c1> FLUSHALL\n(integer) 7\n# between 8 9\nc1> TTL k\n(integer) 8..9\n";
    assert_eq!(replay_against(b":7\r\n", limits).len(), 1);
    for garbage in [
        "OK\r\n",
        "+OK\n",
        "$2\r\nOK--",
        "*1\r\n?\r\n",
        ":x\r\n",
        "$-2\r\n",
    ] {
        let differences = replay_against(garbage.as_bytes(), "c1> FLUSHALL\nOK\nc1> PING\nPONG\n");
        assert_eq!(differences.len(), 1, "{garbage}: {differences:?}");
        assert!(
            differences[0].contains("rest of the script skipped"),
            "{differences:?}"
        );
    }
}

#[test]
fn invalid_scripts_are_refused() {
    let broken = [
        ("", "does not begin with"),
        ("c1> PING\nPONG\n", "does not begin with"),
        ("c1> FLUSHALL\n", "1: a command without its reply"),
        (
            "c1> FLUSHALL\nOK\nc1> PING\nc1> PING\nPONG\n",
            "3: a command without its reply",
        ),
        ("c1> FLUSHALL\n2: OK\n", "1: a command without its reply"),
        ("c1> FLUSHALL\nOK\nOK\n", "3: a second reply"),
        ("c1> FLUSHALL\nOK\n3: OK\n", "3: a second reply"),
        ("OK\n", "1: a reply without a command"),
        ("# frobnicate\nc1> FLUSHALL\nOK\n", "1: unknown directive"),
        ("# between 1\nc1> FLUSHALL\nOK\n", "1: unknown directive"),
        ("# between 1 x\nc1> FLUSHALL\nOK\n", "1: x: invalid digit"),
        ("# any\n# any\nc1> FLUSHALL\nOK\n", "2: two directives"),
        ("c1> FLUSHALL\nOK\n# any\n", "3: a directive without a command"),
        ("#no blank\nc1> FLUSHALL\nOK\n", "1: a reply without a command"),
        ("# scan\nc1> FLUSHALL\nOK\n", "2: scan without a cursor"),
        ("c1> GET \"a\n(nil)\n", "1: unbalanced quotes"),
        ("c1> GET \"a\"b\n(nil)\n", "1: text right after"),
        ("c1> GET a\"b\"\n(nil)\n", "1: a quote inside"),
        ("c1> \nOK\n", "1: an empty command"),
        ("c1> GET \"\\x0g\"\nOK\n", "1: \\x without two"),
    ];
    for (text, reason) in broken {
        let error = parse_script(text).expect_err(text);
        assert!(error.contains(reason), "{text:?}: {error}");
    }
    let nothing = load(&Path::new(SCRIPTS).join("..")).expect_err("no scripts in tests/");
    assert!(nothing.contains("no scripts"), "{nothing}");
    load(&Path::new(SCRIPTS).join("missing")).expect_err("no such directory");
}
