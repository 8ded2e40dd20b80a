//! A process of `quorate proxy`, on free ports.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::process::{Child, Command, ExitStatus, Stdio};

use tempfile::NamedTempFile;

use crate::wait::eventually;
use crate::wire::{Client, TIMEOUT};

pub struct Proxy {
    child: Child,
    pub address: SocketAddr,
    metrics: SocketAddr,
    log: NamedTempFile,
}

impl Proxy {
    pub fn start(nodes: &[SocketAddr], more: &[&str]) -> Proxy {
        let nodes: Vec<String> = nodes.iter().map(SocketAddr::to_string).collect();
        let mut command = Command::new(crate::program());
        command.args([
            "proxy",
            "--listen",
            "0",
            "--metrics",
            "127.0.0.1:0",
            "--addr",
            &nodes.join(","),
        ]);
        let log = NamedTempFile::new().expect("a temporary file can be made");
        let mut child = command
            .args(more)
            .stderr(log.reopen().expect("it is there"))
            .stdout(Stdio::piped())
            .spawn()
            .expect("quorate can be run");
        let mut line = String::new();
        let stdout = child.stdout.take().expect("it is piped");
        BufReader::new(stdout)
            .read_line(&mut line)
            .expect("it prints text");
        let mut addresses = line
            .split([' ', ',', ';', '/'])
            .filter_map(|word| word.parse().ok());
        Proxy {
            address: addresses.next().expect("it says where it listens"),
            metrics: addresses.next().expect("it says where its metrics are"),
            child,
            log,
        }
    }

    pub fn client(&self) -> Client {
        Client::open(self.address).expect("the proxy listens")
    }

    /// The whole answer, with its status line.
    pub fn get(&self, path: &str) -> String {
        let (mut stream, mut page) = (
            TcpStream::connect(self.metrics).expect("the proxy listens"),
            String::new(),
        );
        write!(stream, "GET {path} HTTP/1.0\r\n\r\n").expect("the proxy reads");
        stream.read_to_string(&mut page).expect("the proxy answers");
        page
    }

    /// The value of a metric, without the prefix of its name.
    pub fn metric(&self, name: &str) -> u64 {
        let (page, start) = (self.get("/metrics"), format!("quorate_proxy_{name} "));
        let value = page
            .lines()
            .find_map(|line| line.strip_prefix(&start)?.parse().ok());
        value.expect("the proxy has this metric")
    }

    /// Its log so far.
    pub fn said(&self) -> String {
        std::fs::read_to_string(self.log.path()).expect("the log is text")
    }

    pub fn pid(&self) -> u32 {
        self.child.id()
    }

    pub fn terminate(&self) {
        self.signal("TERM");
    }

    pub fn signal(&self, name: &str) {
        let sent = Command::new("kill")
            .args(["-s", name, &self.child.id().to_string()])
            .status();
        assert!(
            sent.is_ok_and(|status| status.success()),
            "the proxy gets no signal"
        );
    }

    pub fn wait_end(&mut self) -> ExitStatus {
        eventually("the proxy ends", TIMEOUT, || {
            self.child.try_wait().expect("it is our child")
        })
    }
}

impl Drop for Proxy {
    fn drop(&mut self) {
        // Both fail if the process has already ended.
        let _ = self.child.kill();
        let _ = self.child.wait();
        if std::thread::panicking() {
            eprintln!("the proxy's log:\n{}", self.said());
        }
    }
}
