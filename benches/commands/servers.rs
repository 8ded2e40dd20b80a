//! Starts the nodes under a memory cap, starts Redis, and probes the nodes.

use std::net::{Ipv4Addr, SocketAddr, TcpStream};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;
use std::{fs, io};

use test_support::admin_port;
use test_support::nodes::{Launch, NODES, Nodes, READY, free_port};
use test_support::wait::{eventually, now};
use test_support::wire::{Client, Reply};

/// For each node. `maxmemory` is half of it.
const CAP_BYTES: u64 = 2 << 30;
/// Kubernetes's default.
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);

/// A memory cgroup below that of this process, whose own limits therefore still hold.
struct Cgroup(PathBuf);

impl Cgroup {
    fn new(node: u64) -> io::Result<Cgroup> {
        let own = fs::read_to_string("/proc/self/cgroup")?;
        let path = |mark: &str| own.lines().find_map(|line| Some(line.split_once(mark)?.1));
        let (parent, limit) = match path(":memory:") {
            Some(path) => (format!("/memory{path}"), "memory.limit_in_bytes"),
            None => (path("0::").unwrap_or_default().to_owned(), "memory.max"),
        };
        let folder = format!(
            "/sys/fs/cgroup{parent}/quorate-bench-{}-{node}",
            std::process::id()
        );
        fs::create_dir(&folder)?;
        let group = Cgroup(folder.into());
        // Outside of a cgroup file system, the file doesn't exist.
        fs::metadata(group.0.join(limit))?;
        fs::write(group.0.join(limit), CAP_BYTES.to_string())?;
        Ok(group)
    }
}

impl Drop for Cgroup {
    fn drop(&mut self) {
        if let Err(e) = fs::remove_dir(&self.0) {
            eprintln!("cannot remove {}: {e}; remove it with rmdir", self.0.display());
        }
    }
}

pub struct Cluster {
    pub nodes: Nodes,
    /// Dropped after their processes.
    groups: Vec<Cgroup>,
}

fn one_shard_and_thread(line: &str) -> String {
    match line.split_once(" = ") {
        Some((key @ ("shards" | "coordinators" | "threads"), _)) => format!("{key} = 1\n"),
        Some(("# maxmemory", _)) => format!("maxmemory = {}\n", CAP_BYTES / 2),
        _ => format!("{line}\n"),
    }
}

impl Cluster {
    pub fn start(program: &Path, tries_cgroups: bool) -> Cluster {
        let groups: io::Result<_> = NODES
            .into_iter()
            .filter(|_| tries_cgroups)
            .map(Cgroup::new)
            .collect();
        let mut cluster = Cluster {
            // `prepare` would end the run after a test's time limit.
            nodes: Nodes::prepare_another(|text| text.lines().map(one_shard_and_thread).collect()),
            groups: groups
                .inspect_err(|e| eprintln!("cannot make cgroups: {e}"))
                .unwrap_or_default(),
        };
        for (at, node) in NODES.into_iter().enumerate() {
            let capped = match cluster.groups.get(at) {
                Some(group) => format!("echo $$ >'{}/cgroup.procs' && exec", group.0.display()),
                None => format!("exec prlimit --data={CAP_BYTES}"),
            };
            // The first argument is the program of the tests, which this one replaces.
            let line = format!(r#"shift && {capped} "$0" "$@""#);
            let inside = vec!["sh".into(), "-c".into(), line, program.display().to_string()];
            cluster.nodes.launches.insert(
                node,
                Launch {
                    inside,
                    ..Launch::default()
                },
            );
        }
        cluster.nodes.start_all();
        cluster
    }

    pub fn cap(&self) -> String {
        format!(
            "{} MiB by {}",
            CAP_BYTES >> 20,
            if self.groups.is_empty() {
                "RLIMIT_DATA"
            } else {
                "a cgroup"
            }
        )
    }

    /// The sum of the groups' terms, which each election raises.
    pub fn terms(&self) -> u64 {
        let of_node = |node| -> Option<u64> {
            let status = self.nodes.status(node)?;
            status["groups"]
                .as_array()?
                .iter()
                .map(|group| group["term"].as_u64())
                .sum()
        };
        let all = NODES.map(|node| eventually("a node tells its terms", READY, || of_node(node)));
        all.into_iter().fold(0, u64::max)
    }

    /// Probes each node once, and describes the failures.
    pub fn probe(&self) -> Vec<String> {
        let mut failures = Vec::new();
        for node in &self.nodes.config.nodes {
            for probe in ["/health/live", "/health/ready", "PING"] {
                let start = now();
                let is_fine = if probe == "PING" {
                    let reply =
                        Client::open_for(node.client, PROBE_TIMEOUT).and_then(|mut it| it.call(&[probe]));
                    matches!(reply, Ok(Reply::Simple(_)))
                } else {
                    matches!(admin_port::get(node.admin, probe), Some((200, _)))
                };
                if !is_fine || start.elapsed() > PROBE_TIMEOUT {
                    failures.push(format!(
                        "{probe} of node {} after {:.1?}",
                        node.id,
                        start.elapsed()
                    ));
                }
            }
        }
        failures
    }
}

pub struct Redis {
    pub child: Child,
    pub address: SocketAddr,
}

impl Redis {
    pub fn start(program: &Path, folder: &Path) -> Redis {
        let address = SocketAddr::from((Ipv4Addr::LOCALHOST, free_port()));
        let child = Command::new(program)
            .args([
                "--port",
                &address.port().to_string(),
                "--bind",
                "127.0.0.1",
                "--save",
                "",
                "--dir",
            ])
            .arg(folder)
            .stdout(Stdio::null())
            .spawn()
            .unwrap_or_else(|e| {
                panic!(
                    "cannot run {}: {e}; name a redis-server with --redis",
                    program.display()
                )
            });
        let redis = Redis { child, address };
        eventually("Redis listens", READY, || TcpStream::connect(address).ok());
        redis
    }
}

impl Drop for Redis {
    fn drop(&mut self) {
        if let Err(e) = self.child.kill().and_then(|()| self.child.wait()) {
            eprintln!("cannot stop Redis, process {}: {e}", self.child.id());
        }
    }
}
