//! Servers to import from, and `quorate import` under way. Every wait has a deadline, and whatever was started ends with its owner.

use std::fs::{self, File};
use std::net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream};
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use quorate::resp::Protocol;
use quorate::testing::Cluster;
use tempfile::TempDir;

use crate::dump::machine::words;
use crate::in_process;
use test_support::redis::Connection;
use test_support::resp::{Reply, render};

const TIMEOUT: Duration = Duration::from_secs(120);
const PAUSE: Duration = Duration::from_millis(10);

pub fn call(connection: &mut Connection, line: &str) -> Reply {
    connection.call(&words(&line.split(' ').collect::<Vec<_>>()))
}

pub fn ask(connection: &mut Connection, line: &str) -> String {
    render(&call(connection, line))
}

pub fn until(what: &str, mut holds: impl FnMut() -> bool) {
    let begun = Instant::now();
    while !holds() {
        assert!(begun.elapsed() < TIMEOUT, "it never happens that {what}");
        thread::sleep(PAUSE);
    }
}

pub fn free_port() -> u16 {
    let free = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).expect("a free port");
    free.local_addr().expect("its address").port()
}

struct Process(Child);

impl Drop for Process {
    fn drop(&mut self) {
        drop(self.0.kill());
        drop(self.0.wait());
    }
}

/// A `redis-server` that saves nothing.
pub struct Redis {
    _process: Process,
    pub addr: SocketAddr,
    pub folder: TempDir,
    pub connection: Connection,
}

impl Redis {
    /// If it isn't, the test is reported as skipped.
    pub fn is_installed() -> bool {
        let is_there = Command::new("redis-server").arg("--version").output().is_ok();
        if !is_there {
            test_support::skip::skip("there is no redis-server on the PATH");
        }
        is_there
    }

    /// `config` are further lines of its config file.
    pub fn start(config: &str) -> Redis {
        Redis::launch(&format!("save \"\"\nrepl-diskless-sync-delay 0\n{config}"), &[])
    }

    pub fn sentinel(config: &str) -> Redis {
        Redis::launch(config, &["--sentinel"])
    }

    fn launch(config: &str, flags: &[&str]) -> Redis {
        let folder = TempDir::new().expect("a temporary folder");
        let addr = SocketAddr::from((Ipv4Addr::LOCALHOST, free_port()));
        let config = format!("port {}\nbind 127.0.0.1\n{config}\n", addr.port());
        fs::write(folder.path().join("redis.conf"), config).expect("there is room");
        let mut server = Command::new("redis-server");
        server.arg("redis.conf").args(flags).current_dir(folder.path());
        let process = server.stdout(Stdio::null()).spawn();
        let mut process = Process(process.expect("redis-server starts"));
        until("redis-server listens", || {
            assert!(
                process.0.try_wait().is_ok_and(|code| code.is_none()),
                "redis-server has ended"
            );
            TcpStream::connect(addr).is_ok()
        });
        Redis {
            _process: process,
            addr,
            folder,
            connection: Connection::open(addr, Protocol::Resp3),
        }
    }

    pub fn url(&self) -> String {
        format!("redis://{}", self.addr)
    }

    pub fn ask(&mut self, line: &str) -> String {
        ask(&mut self.connection, line)
    }

    /// Runs commands, none of which may fail.
    pub fn run(&mut self, lines: &[&str]) {
        for line in lines {
            let reply = self.ask(line);
            assert!(!reply.starts_with("(error)"), "{line}: {reply}");
        }
    }

    pub fn wait_for(&mut self, line: &str, text: &str) {
        until(&format!("{line} has {text}"), || self.ask(line).contains(text));
    }
}

/// The cluster that is imported into.
pub struct Target {
    pub cluster: Cluster,
    pub folder: TempDir,
    pub connection: Connection,
}

impl Target {
    pub fn start(nodes: u16, shards: u16) -> Target {
        test_support::deadline::arm();
        let cluster = in_process::start(nodes, shards);
        Target {
            connection: Connection::open(cluster.addrs()[0], Protocol::Resp3),
            cluster,
            folder: TempDir::new().expect("a temporary folder"),
        }
    }

    pub fn ask(&mut self, line: &str) -> String {
        ask(&mut self.connection, line)
    }

    /// Writes to a standby behind the back of its import.
    pub fn tamper(&mut self, lines: &[&str]) {
        let mut importer = Connection::open(self.cluster.addrs()[0], Protocol::Resp3);
        for line in ["QUORATE BACKUP IMPORTER"].iter().chain(lines) {
            let reply = ask(&mut importer, line);
            assert!(!reply.starts_with("(error)"), "{line}: {reply}");
        }
    }

    pub fn wait_for(&mut self, line: &str, reply: &str) {
        until(&format!("{line} replies {reply}"), || self.ask(line) == reply);
    }

    pub fn spool(&self) -> PathBuf {
        self.folder.path().join("import")
    }

    pub fn import(&self, from: &str, flags: &[&str]) -> Import {
        let addresses: Vec<String> = self.cluster.addrs().iter().map(SocketAddr::to_string).collect();
        let output = self.folder.path().join("output");
        let file = File::create(&output).expect("there is room");
        let child = Command::new(env!("CARGO_BIN_EXE_quorate"))
            .args(["import", from, "--addr", &addresses.join(","), "--dir"])
            .arg(self.spool())
            .args(flags)
            .stdin(Stdio::null())
            .stderr(file.try_clone().expect("a descriptor"))
            .stdout(file)
            .spawn();
        let process = Process(child.expect("quorate can be run"));
        Import { process, output }
    }

    /// Runs `quorate backup`, `export` or `restore`, which must end with this code.
    pub fn with_backups(&self, tool: &str, path: impl AsRef<std::path::Path>, code: i32) {
        let (path, address) = (
            path.as_ref().to_string_lossy(),
            self.cluster.addrs()[0].to_string(),
        );
        let ran = Command::new(env!("CARGO_BIN_EXE_quorate"))
            .args([tool, &path, "--addr", &address])
            .output();
        let ran = ran.expect("quorate can be run");
        assert_eq!(ran.status.code(), Some(code), "{ran:?}");
    }

    /// Starts an import that follows, and waits until it has caught up.
    pub fn follow(&self, from: &str, flags: &[&str]) -> Import {
        let mut import = self.import(from, &[&["--follow"], flags].concat());
        import.wait_for("caught up");
        import
    }
}

/// `quorate import` under way. Dropping it kills it.
pub struct Import {
    process: Process,
    output: PathBuf,
}

impl Import {
    pub fn said(&self) -> String {
        fs::read_to_string(&self.output).expect("it is text")
    }

    fn has_ended(&mut self) -> bool {
        self.process.0.try_wait().expect("it was started").is_some()
    }

    fn wait(&mut self, what: &str, holds: impl Fn(&mut Import) -> bool) {
        let begun = Instant::now();
        loop {
            let is_over = self.has_ended() || begun.elapsed() > TIMEOUT;
            if holds(self) {
                return;
            }
            assert!(!is_over, "waited in vain for {what:?}: {}", self.said());
            thread::sleep(PAUSE);
        }
    }

    pub fn wait_for(&mut self, text: &str) {
        self.wait(text, |import| import.said().contains(text));
    }

    pub fn wait_for_second(&mut self, text: &str) {
        self.wait(text, |import| import.said().matches(text).count() >= 2);
    }

    pub fn signal(&self, name: &str) {
        let pid = self.process.0.id().to_string();
        let sent = Command::new("kill").args([name, &pid]).status();
        assert!(sent.expect("kill can be run").success());
    }

    /// The first Ctrl-C.
    pub fn prepare(&mut self) {
        self.signal("-INT");
        self.wait_for("ready for the switch");
    }

    /// The second Ctrl-C.
    pub fn switch(self) -> Import {
        self.signal("-INT");
        self
    }

    /// Waits until it ends with this code, and has said this.
    pub fn ends(mut self, code: i32, text: &str) {
        self.wait("its end", Import::has_ended);
        let (found, said) = (self.process.0.wait().expect("it was started").code(), self.said());
        assert!(
            found == Some(code) && said.contains(text),
            "exit code {found:?}: {said}"
        );
    }
}

/// A client that writes until it is dropped, also by a test that fails.
pub struct Writer {
    stop: Arc<AtomicBool>,
    rounds: Arc<AtomicU64>,
    thread: Option<JoinHandle<()>>,
}

impl Writer {
    /// `round` gets a number that counts up.
    pub fn start(mut round: impl FnMut(u64) + Send + 'static) -> Writer {
        let (stop, rounds) = (Arc::new(AtomicBool::new(false)), Arc::new(AtomicU64::new(0)));
        let (stopped, done) = (Arc::clone(&stop), Arc::clone(&rounds));
        let thread = thread::spawn(move || {
            while !stopped.load(Ordering::Relaxed) {
                round(done.load(Ordering::Relaxed));
                done.fetch_add(1, Ordering::Relaxed);
                // Leaves time for the import, which may be a debug build.
                thread::sleep(PAUSE);
            }
        });
        Writer {
            stop,
            rounds,
            thread: Some(thread),
        }
    }

    /// Waits until it has made further changes.
    pub fn go_on(&self) {
        let goal = self.rounds.load(Ordering::Relaxed) + 10;
        until("the client writes", || {
            self.rounds.load(Ordering::Relaxed) >= goal
        });
    }
}

impl Drop for Writer {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::Relaxed);
        let ended = self.thread.take().map(JoinHandle::join);
        assert!(
            thread::panicking() || matches!(ended, Some(Ok(()))),
            "the writer has failed"
        );
    }
}
