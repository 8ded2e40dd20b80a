//! The audit log of a real process, for each way in which a command can arrive.

use std::fs;
use std::io::{Read, Write};
use std::net::{Ipv4Addr, TcpStream};

use serde_json::Value;
use test_support::nodes::{READY, free_base_port};
use test_support::resumable::{HELLO, Resumable, pipeline};
use test_support::shell::Shell;
use test_support::wait::eventually;

struct Logged {
    shell: Shell,
    port: u16,
    /// Lines that were checked.
    seen: usize,
}

impl Logged {
    fn start() -> Logged {
        let (mut shell, port) = (Shell::start(), free_base_port());
        shell.run(&format!(
            "'{}' dev --nodes=1 --base-port={port} --log=warning --log-format=json >out 2>log &",
            test_support::program().display()
        ));
        eventually("it is ready", READY, || {
            fs::read_to_string(shell.dir().join("out"))
                .ok()
                .filter(|said| said.starts_with("ready"))
        });
        Logged { shell, port, seen: 0 }
    }

    fn connect(&self, offset: u16, bytes: &[u8]) -> TcpStream {
        let mut stream = TcpStream::connect((Ipv4Addr::LOCALHOST, self.port + offset)).expect("it listens");
        stream.set_read_timeout(Some(READY)).expect("it is open");
        stream.write_all(bytes).expect("it reads");
        stream
    }

    /// Asserts that the next lines are these, and name this client.
    fn check(&mut self, stream: &TcpStream, expected: &[&str]) {
        let lines = eventually(&format!("{expected:?} is logged"), READY, || {
            let log = fs::read_to_string(self.shell.dir().join("log")).expect("it has a log");
            assert!(!log.contains("sesame"), "{log}");
            let all = log
                .lines()
                .filter_map(|line| serde_json::from_str::<Value>(line).ok());
            let new: Vec<Value> = all
                .filter(|line| line["target"] == "quorate::audit")
                .skip(self.seen)
                .collect();
            (new.len() >= expected.len()).then_some(new)
        });
        self.seen += lines.len();
        let address = stream.local_addr().expect("it is bound").to_string();
        let shown = |line: &Value| {
            let field = |name: &str| line["fields"][name].as_str().unwrap_or("-").replace('"', "");
            assert_eq!(field("client"), address);
            let outcome = field("outcome");
            let word = outcome.split(' ').next().unwrap_or_default();
            format!("{} {}: {word}", field("user"), field("message"))
        };
        assert_eq!(lines.iter().map(shown).collect::<Vec<_>>(), expected);
    }

    fn run(&mut self, commands: &str, expected: &[&str]) {
        let mut stream = self.connect(0, &pipeline(&format!("{commands}; QUIT")));
        stream.read_to_end(&mut Vec::new()).expect("it answers");
        self.check(&stream, expected);
    }
}

#[test]
fn administrative_commands_are_logged_once_with_user_address_and_outcome() {
    let mut node = Logged::start();
    for commands in [
        "CONFIG GET hz; QUORATE STATUS; QUORATE SETTINGS; SET a x; INCR a; FLUSHALL; GET a",
        "MULTI; SWAPDB 0 1; DISCARD; SET a x; MULTI; INCR a; FLUSHALL; EXEC",
        "QUORATE ONCE abc 1 1; FLUSHALL",
        "QUORATE CALL abc 2 2 FLUSHALL",
    ] {
        node.run(commands, &["default FLUSHALL: ok"]);
    }
    node.run(
        "MULTI; CONFIG SET hz x; SWAPDB 0 1; EXEC",
        &["default CONFIG SET hz x: ERR", "default SWAPDB 0 1: ok"],
    );
    node.run(
        "WATCH a; SET a 1; MULTI; FLUSHDB; EXEC",
        &["default FLUSHDB: not"],
    );
    node.run("EVAL redis.call('flushdb') 0", &["default flushdb: called"]);

    let memcached = node.connect(300, b"get a b\r\nflush_all noreply\r\n");
    node.check(&memcached, &["default flushdb: ok"]);

    let (mut stream, mut resumable) = (node.connect(0, HELLO), Resumable::new(7));
    stream
        .read_exact(&mut [0; 35])
        .expect("it tells the cluster's id");
    resumable.step(&pipeline("FLUSHALL"));
    // The first step never writes.
    let steps = [resumable.resume(), resumable.step(b"")].concat();
    stream.write_all(&steps).expect("it reads");
    node.check(&stream, &["default FLUSHALL: ok"]);

    node.run(
        "ACL SETUSER ann #sesame; ACL SETUSER ann on >sesame +flushdb; CONFIG SET requirepass sesame",
        &[
            "default ACL SETUSER ann #(redacted): ERR",
            "default ACL SETUSER ann on >(redacted) +flushdb: ok",
            "default CONFIG SET requirepass (redacted): ok",
        ],
    );
    node.run(&["FLUSHALL"; 100].join("; "), &["- FLUSHALL: NOAUTH"; 20]);
    node.run(
        "AUTH ann sesame; FLUSHDB; SHUTDOWN",
        &["ann FLUSHDB: ok", "ann SHUTDOWN: NOPERM"],
    );
    let last = node.connect(0, &pipeline("AUTH sesame; SHUTDOWN"));
    node.check(&last, &["default SHUTDOWN: ok"]);
}
