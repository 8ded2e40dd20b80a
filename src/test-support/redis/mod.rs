//! Starts a Redis on a free port, in a temporary folder, with a clock that the test sets, and stops it.

use std::fs::File;
use std::io::{BufReader, Write};
use std::net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream};
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use quorate_base::resp::Protocol;
use tempfile::TempDir;

use crate::resp::{Reply, read_reply};
use crate::wire::encode_bytes;

const TIMEOUT: Duration = Duration::from_secs(20);
const CLOCK: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/redis/clock.c");

pub struct Server {
    child: Child,
    pub addr: SocketAddr,
    /// The file from which it reads the time (see `clock.c`).
    clock: File,
    _folder: TempDir,
}

/// A connection to Redis or to Quorate.
pub struct Connection {
    stream: BufReader<TcpStream>,
}

impl Server {
    /// `None` if there is no Redis 7.0 on this machine. The test is then reported as skipped.
    pub fn start() -> Option<Server> {
        Server::start_with(None)
    }

    /// As [`Server::start`], with the data in an RDB file.
    pub fn start_with(data: Option<&Path>) -> Option<Server> {
        crate::deadline::arm();
        let version = Command::new("redis-server").arg("--version").output();
        if !version.is_ok_and(|version| String::from_utf8_lossy(&version.stdout).contains("v=7.0.")) {
            crate::skip::skip("there is no redis-server 7.0 on the PATH");
            return None;
        }
        let folder = TempDir::new().expect("a temporary folder");
        if let Some(data) = data {
            std::fs::copy(data, folder.path().join("dump.rdb")).expect("the data is copied");
        }
        let (library, path) = (folder.path().join("clock.so"), folder.path().join("clock"));
        let built = Command::new("cc")
            .args(["-shared", "-fPIC", "-O2", "-o"])
            .args([library.as_os_str(), CLOCK.as_ref()])
            .status()
            .expect("rustc links with cc, so it is there");
        assert!(built.success(), "cc: {built}");
        let clock = File::create_new(&path).expect("a file for the clock");
        set(&clock, 0, 0);
        let free = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).expect("a free port");
        let addr = free.local_addr().expect("its address");
        drop(free);
        let child = Command::new("redis-server")
            .args(["--port", &addr.port().to_string(), "--bind", "127.0.0.1"])
            .args(["--save", "", "--appendonly", "no", "--dir"])
            .arg(folder.path())
            .env("LD_PRELOAD", library)
            .env("OWNED_CLOCK", path)
            .stdout(Stdio::null())
            .spawn()
            .expect("redis-server starts");
        let begin = crate::wait::now();
        while let Err(e) = TcpStream::connect(addr) {
            assert!(begin.elapsed() < TIMEOUT, "redis-server does not listen: {e}");
            std::thread::yield_now();
        }
        Some(Server {
            child,
            addr,
            clock,
            _folder: folder,
        })
    }

    /// Stops the server's clock at `now`, in milliseconds since the epoch.
    pub fn stand_at(&self, now: u64) {
        set(&self.clock, now, 0);
    }

    /// Lets the server's clock run, `by` milliseconds ahead of the machine's.
    pub fn be_ahead(&self, by: u64) {
        set(&self.clock, 0, by);
    }
}

fn set(clock: &File, now: u64, ahead: u64) {
    let both = [now, ahead].map(|ms| (ms * 1000).to_ne_bytes());
    clock
        .write_all_at(both.as_flattened(), 0)
        .expect("the clock is set");
}

impl Drop for Server {
    fn drop(&mut self) {
        drop(self.child.kill());
        drop(self.child.wait());
    }
}

impl Connection {
    /// Connects and selects the protocol's version.
    pub fn open(addr: SocketAddr, protocol: Protocol) -> Connection {
        let stream = TcpStream::connect(addr).expect("the server listens");
        stream.set_nodelay(true).expect("an option of the socket");
        stream
            .set_read_timeout(Some(TIMEOUT))
            .expect("an option of the socket");
        let mut connection = Connection {
            stream: BufReader::new(stream),
        };
        let version = if protocol == Protocol::Resp3 { "3" } else { "2" };
        connection.call(&[b"HELLO".to_vec(), version.into()]);
        connection
    }

    pub fn call(&mut self, args: &[Vec<u8>]) -> Reply {
        let words: Vec<&[u8]> = args.iter().map(Vec::as_slice).collect();
        let sent = self.stream.get_mut().write_all(&encode_bytes(&words));
        sent.expect("the server takes the command");
        read_reply(&mut self.stream).expect("the server replies")
    }

    /// Executes a command inside MULTI, where it doesn't block.
    pub fn call_without_waiting(&mut self, args: &[Vec<u8>]) -> Reply {
        self.call(&[b"MULTI".to_vec()]);
        let queued = self.call(args);
        match self.call(&[b"EXEC".to_vec()]) {
            Reply::List(_, replies) => replies.into_iter().next().expect("one was queued"),
            // It was refused when it was queued.
            _ => queued,
        }
    }
}
