//! A network whose links can be cut, slow or lossy. The clients and each node are in network namespaces of their own, which a router's namespace
//! connects.
//!
//! ```text
//! clients (this process) 10.77.0.2 ─┐
//! node 1                 10.77.1.2 ─┤
//! node 2                 10.77.2.2 ─┼─ router 10.77.*.1: `ip rule … iif v1 to 10.77.2.2 blackhole` cuts 1 → 2
//! node 3, and so on      10.77.3.2 ─┘
//! ```
//!
//! A `blackhole` rule in the router drops packets silently, in one direction between one pair; nftables, iptables and qdiscs aren't
//! needed for that. The process first moves into new network and mount namespaces with a /run of its own, so everything vanishes with its last
//! process, however that ends.

use std::env;
use std::io::{self, BufRead, BufReader};
use std::net::{IpAddr, Ipv4Addr, SocketAddr, TcpStream};
use std::os::unix::process::CommandExt as _;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use test_support::nodes::NODES;

/// Set in the process that is inside the namespaces.
const INSIDE: &str = "QUORATE_NEMESIS_INSIDE";
const MOVE: &str = "mount -t tmpfs nemesis /run && exec \"$0\" \"$@\"";
const UNSHARE: [&str; 5] = ["--net", "--mount", "--propagation", "private", "sh"];
/// The clients' number among the nodes' ids.
pub const CLIENTS: u64 = 0;
/// A connection attempt that takes longer counts as cut off.
const SILENCE: Duration = Duration::from_millis(400);
/// Of the rules that cut links. They come before the one for the main table.
const PREFERENCE: u32 = 100;

pub struct Network {
    names: Names,
    cut: Vec<(u64, u64)>,
    /// The router's commands that end delays and losses.
    cures: Vec<String>,
    /// `tests/support/delay.py`, once it was needed. It ends with this process.
    delayer: Option<Child>,
}

/// Names of namespaces. They contain the process's id, to tell runs apart in `ip netns` and `ps`.
struct Names(u32);

impl Names {
    fn router(&self) -> String {
        format!("nemesis-{}-router", self.0)
    }

    fn node(&self, node: u64) -> String {
        format!("nemesis-{}-{node}", self.0)
    }

    /// The commands that connect the clients or a new namespace for a node with the router.
    fn connect(&self, place: u64) -> String {
        let (name, router) = (self.node(place), self.router());
        let (mine, gateway) = (address(place), host(place, 1));
        let (create, inside) = if place == CLIENTS {
            (String::new(), String::new())
        } else {
            (format!("ip netns add {name}\n"), format!("-n {name}"))
        };
        format!(
            "{create}ip {inside} link set lo up\n\
             ip {inside} link add eth0 type veth peer name v{place} netns {router}\n\
             ip -n {router} addr add {gateway}/24 dev v{place}\n\
             ip -n {router} link set v{place} up\n\
             ip {inside} addr add {mine}/24 dev eth0\n\
             ip {inside} link set eth0 up\n\
             ip {inside} route add default via {gateway}\n"
        )
    }
}

/// The address of the clients or a node, or with `last` 1 that of the router on their side.
fn host(of: u64, last: u8) -> Ipv4Addr {
    let [high, low] = u16::try_from(of).expect("there are few").to_be_bytes();
    Ipv4Addr::new(10, 77 + high, low, last)
}

pub fn address(of: u64) -> Ipv4Addr {
    host(of, 2)
}

pub fn is_inside() -> bool {
    env::var_os(INSIDE).is_some()
}

/// Why network namespaces can't be used here; `None` if they can.
pub fn hindrance() -> Option<String> {
    let probe = "mount -t tmpfs nemesis /run && ip netns add probe && ip -n probe link set lo up \
                 && ip link add v1 type veth peer name v2 && ip rule add pref 100 iif v1 to 10.77.0.2 blackhole";
    let tried = Command::new("unshare").args(UNSHARE).args(["-c", probe]).output();
    match tried {
        Err(e) => Some(format!("unshare: {e}")),
        Ok(output) if output.status.success() => None,
        Ok(output) => Some(String::from_utf8_lossy(&output.stderr).trim().to_string()),
    }
}

/// Replaces this process by the same program inside new namespaces. Returns only if that fails.
pub fn move_inside() -> io::Error {
    let myself = match env::current_exe() {
        Ok(path) => path,
        Err(e) => return e,
    };
    Command::new("unshare")
        .args(UNSHARE)
        .args(["-c", MOVE])
        .arg(myself)
        .args(env::args_os().skip(1))
        .env(INSIDE, "1")
        .exec()
}

impl Network {
    /// Builds the network around this process, which must be inside the namespaces.
    ///
    /// # Panics
    /// If a command fails although [`hindrance`] found no problem.
    pub fn build() -> Network {
        assert!(is_inside(), "the machine's own network must not be changed");
        let names = Names(std::process::id());
        let router = names.router();
        let mut script = format!(
            "set -e\nip link set lo up\nip netns add {router}\nip -n {router} link set lo up\n\
             ip netns exec {router} sh -c 'echo 1 > /proc/sys/net/ipv4/ip_forward'\n"
        );
        for place in [CLIENTS].into_iter().chain(NODES) {
            script += &names.connect(place);
        }
        shell(&script);
        Network {
            names,
            cut: Vec::new(),
            cures: Vec::new(),
            delayer: None,
        }
    }

    /// Adds a namespace for a new node.
    pub fn add(&self, node: u64) {
        shell(&format!("set -e\n{}", self.names.connect(node)));
    }

    /// The start of a command that runs in a node's namespace.
    pub fn inside(&self, node: u64) -> Vec<String> {
        let name = self.names.node(node);
        ["ip", "netns", "exec", &name].map(String::from).to_vec()
    }

    /// Changes the config so that nodes listen at the addresses of their namespaces.
    pub fn move_config(text: &str) -> String {
        let mut node = 0;
        let mut line = |line: &str| {
            if let Some(id) = line.strip_prefix("id = ") {
                node = id.trim().parse().expect("a node's id is a number");
            }
            line.replace("127.0.0.1", &address(node).to_string())
        };
        text.lines().map(|text| line(text) + "\n").collect()
    }

    /// Drops all packets that `from` sends to `to`.
    pub fn cut(&mut self, from: u64, to: u64) {
        if !self.cut.contains(&(from, to)) {
            self.rule("add", from, to);
            self.cut.push((from, to));
        }
    }

    pub fn cut_both(&mut self, one: u64, other: u64) {
        self.cut(one, other);
        self.cut(other, one);
    }

    /// Adds 80 ms to each round trip between two nodes.
    pub fn delay(&mut self, one: u64, other: u64) {
        if self.delayer.is_none() {
            let started = Command::new("ip")
                .args(["netns", "exec", &self.names.router()])
                .args(["python3", "-c", include_str!("../support/delay.py"), "40"])
                .stdin(Stdio::piped())
                .stdout(Stdio::piped())
                .spawn();
            let delayer = self.delayer.insert(started.expect("ip can be run"));
            let said = BufReader::new(delayer.stdout.take().expect("it is piped"))
                .lines()
                .next();
            assert!(said.is_some(), "delays need python3 and /dev/net/tun");
        }
        for (from, to) in [(one, other), (other, one)] {
            let rule = format!("pref {PREFERENCE} iif v{from} to {} lookup 80", address(to));
            self.in_router(&format!("ip rule add {rule}"));
            self.cures.push(format!("ip rule del {rule}"));
        }
    }

    /// Drops a fifth of the packets between two nodes.
    pub fn lose(&mut self, one: u64, other: u64) {
        for (from, to) in [(one, other), (other, one)] {
            let rule =
                format!("FORWARD -i v{from} -o v{to} -m statistic --mode random --probability 0.2 -j DROP");
            self.in_router(&format!("iptables -A {rule}"));
            self.cures.push(format!("iptables -D {rule}"));
        }
    }

    fn in_router(&self, command: &str) {
        shell(&format!("ip netns exec {} {command}", self.names.router()));
    }

    pub fn heal(&mut self) {
        for cure in std::mem::take(&mut self.cures) {
            self.in_router(&cure);
        }
        for (from, to) in std::mem::take(&mut self.cut) {
            self.rule("del", from, to);
        }
    }

    fn rule(&self, verb: &str, from: u64, to: u64) {
        let (router, target) = (self.names.router(), address(to));
        shell(&format!(
            "ip -n {router} rule {verb} pref {PREFERENCE} iif v{from} to {target} blackhole"
        ));
    }

    /// Tests the network: for every pair, a cut must separate this pair alone, and healing must reconnect it. `listening` has a port of
    /// each node.
    ///
    /// # Panics
    /// If a link behaves differently.
    pub fn check(&mut self, listening: &[(u64, SocketAddr)]) {
        let places: Vec<u64> = [CLIENTS].into_iter().chain(NODES).collect();
        for &(node, at) in listening {
            assert_eq!(
                at.ip(),
                IpAddr::V4(address(node)),
                "node {node} listens elsewhere"
            );
            for &from in places.iter().filter(|&&from| from != node) {
                assert!(self.connects(from, at), "{from} does not reach {node}");
                self.cut(from, node);
                assert!(!self.connects(from, at), "{from} reaches {node} over a cut link");
                let other = places.iter().find(|&&place| place != from && place != node);
                let other = *other.expect("there are four places");
                assert!(self.connects(other, at), "{other} is cut off from {node} too");
                self.heal();
                assert!(self.connects(from, at), "{from} does not reach {node} again");
            }
        }
    }

    fn connects(&self, from: u64, to: SocketAddr) -> bool {
        if from == CLIENTS {
            return TcpStream::connect_timeout(&to, SILENCE).is_ok();
        }
        let mut inside = self.inside(from).into_iter();
        let (program, seconds) = (inside.next().expect("a program"), SILENCE.as_secs_f64());
        let connect = format!("exec 3<>/dev/tcp/{}/{}", to.ip(), to.port());
        let status = Command::new(program)
            .args(inside)
            .args(["timeout", &seconds.to_string(), "bash", "-c", &connect])
            .status();
        status.expect("ip can be run").success()
    }
}

fn shell(script: &str) {
    let output = Command::new("sh")
        .args(["-c", script])
        .output()
        .expect("sh can be run");
    assert!(
        output.status.success(),
        "{script}\n{}",
        String::from_utf8_lossy(&output.stderr)
    );
}
