//! Where the settings of the node on this machine come from: a config file or defaults, then variables, then flags. `quorate server`,
//! `health` and `recover` share these options.

use std::fmt::Write;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, ToSocketAddrs};

use std::path::{Path, PathBuf};

use clap::Args;
use quorate::config::{Base, Config, ConfigFile, NO_FILE, NodeFile, Override, check_address};

use super::variables::Variables;

/// The config file that counts if it exists and none is named.
const DEFAULT_FILE: &str = "/etc/quorate/quorate.toml";
/// The data directory of a node without a config file.
const DEFAULT_DIR: &str = "./quorate-node";
/// The distance from the client port to the peer port, and from there to the admin port.
pub const PORT_STEP: u16 = 100;
/// The first port unless the user or the cluster has another.
pub const BASE_PORT: u16 = 7001;

#[derive(Debug, Clone, Default, Args)]
pub struct Source {
    /// The config file of the cluster, or of this node alone. `quorate init` writes one that explains every key.
    ///
    /// Default: /etc/quorate/quorate.toml if it exists. Without any file, the node is a cluster by itself, unless it has --bootstrap or
    /// --join.
    #[arg(long, env = "QUORATE_CONFIG")]
    config: Option<PathBuf>,
    /// Id of the node in the cluster's config file, or its position in --bootstrap, from 1. A node that joins gets an id from the cluster.
    #[arg(long, env = "QUORATE_NODE")]
    node: Option<u64>,
    /// Without a config file: peer addresses of the nodes that form a new cluster, separated by commas. The same on all nodes, for good.
    ///
    /// A node whose --node is beyond the list joins the cluster through these.
    #[arg(
        long,
        env = "QUORATE_BOOTSTRAP",
        value_delimiter = ',',
        value_name = "HOST:PEER_PORT"
    )]
    bootstrap: Vec<String>,
    /// Peer addresses of running nodes (seeds) to join through, separated by commas. One is enough.
    ///
    /// Overrides `join` in a node's own config file. A node that has such a file needs neither once it has joined. Beside
    /// --bootstrap, an empty node asks these for its cluster before it creates a new one.
    #[arg(
        long,
        env = "QUORATE_JOIN",
        value_delimiter = ',',
        value_name = "HOST:PEER_PORT"
    )]
    join: Vec<String>,
    /// The cluster exists: with an empty data directory, wait for it, and never create one.
    ///
    /// A node that began its cluster alone needs this before others can join it, and from then on.
    #[arg(long, env = "QUORATE_EXISTING", value_parser = clap::builder::BoolishValueParser::new())]
    existing: bool,
    /// Without a config file: the IP address to listen at.
    ///
    /// Default: 127.0.0.1, or 0.0.0.0 if --bootstrap, --join or `announce_peer` has an address of the network; ::1 or :: if that is IPv6.
    #[arg(long, env = "QUORATE_BIND", value_name = "IP")]
    bind: Option<IpAddr>,
    /// Without a config file: the port for Redis clients. The peer port is this + 100, the admin port + 200.
    ///
    /// Default: 7001, or what fits the node's address in --bootstrap.
    #[arg(long, env = "QUORATE_BASE_PORT", value_parser = clap::value_parser!(u16).range(1..=65_335))]
    base_port: Option<u16>,
    /// This node's data directory, instead of `<data_dir>/node-<id>` with data_dir from the cluster's config file, or the one in its own.
    ///
    /// Default without a config file: ./quorate-node.
    #[arg(long, env = "QUORATE_DATA_DIR")]
    data_dir: Option<PathBuf>,
    /// Set a key of the config file, such as maxmemory=2gb. Can be repeated.
    ///
    /// Each key also has a variable: `QUORATE_MAXMEMORY`, or `QUORATE_MAXMEMORY_FILE` for a file with the value. Keys of the sections tls,
    /// peers and archive begin with its name: `tls_key`. Give passwords by variable, because other users of the machine see flags.
    #[arg(long, value_name = "KEY=VALUE")]
    set: Vec<String>,
    /// Whether host names are looked up, to choose between IPv4 and IPv6.
    #[arg(skip)]
    resolves: bool,
    /// Whether the variables for passwords and secrets count as not set.
    #[arg(skip)]
    ignores_secrets: bool,
}

/// The settings of the node on this machine.
#[derive(Debug)]
pub struct LocalNodeSettings {
    pub role: Role,
    /// The name of the config file, for messages.
    pub file: String,
    /// Its data directory, if an option sets it or there is no file.
    pub data_dir: Option<PathBuf>,
    /// Where a node of --bootstrap looks for its cluster.
    pub seeds: Vec<String>,
    /// How a node of --bootstrap joins if the id of its position was removed. `None` if it knows no other node.
    pub if_removed: Option<Box<NodeFile>>,
    /// What was given, and has no effect.
    pub warnings: Vec<String>,
}

#[derive(Debug)]
pub enum Role {
    /// One of the nodes that have formed the cluster, with its id.
    Bootstrap(Box<Config>, u64),
    Joins(Box<NodeFile>),
}

impl LocalNodeSettings {
    /// The node's data directory.
    pub fn directory(&self) -> PathBuf {
        self.data_dir.clone().unwrap_or_else(|| match &self.role {
            Role::Bootstrap(config, id) => config.cluster.data_dir.join(format!("node-{id}")),
            Role::Joins(node) => node.data_dir.clone(),
        })
    }
}

impl Source {
    /// Whether the config file or the file of a variable is no regular one, so that it may not be readable a second time.
    pub fn reads_a_pipe(&self) -> bool {
        let variables = Variables::new(std::env::vars_os());
        let mut files = self.config.as_deref().into_iter().chain(variables.files());
        files.any(|file| file.exists() && !file.is_file())
    }

    /// Reads and validates the settings.
    ///
    /// # Errors
    /// Text for the user.
    pub fn find(&self) -> Result<LocalNodeSettings, String> {
        let default = Some(Path::new(DEFAULT_FILE)).filter(|file| file.exists());
        let mut variables = Variables::new(std::env::vars_os());
        if self.ignores_secrets {
            variables.forget_secrets();
        }
        self.find_in(self.config.as_deref().or(default), &variables)
    }

    /// For a command that needs no password or secret, and must work although their files are wrong.
    pub fn without_secrets(&self) -> Source {
        Source {
            ignores_secrets: true,
            ..self.clone()
        }
    }

    /// As [`Source::find`], for `quorate server`. `listens`: it doesn't just check.
    pub fn find_for_server(&self, listens: bool) -> Result<LocalNodeSettings, String> {
        Source {
            resolves: listens,
            ..self.clone()
        }
        .find()
    }

    /// As [`Source::find`], for commands that start no node. They take `--node` for a node that has joined, too.
    pub fn find_existing(&self) -> Result<LocalNodeSettings, String> {
        self.find().or_else(|why| {
            let joined = Source {
                node: None,
                ..self.clone()
            }
            .find()
            .ok();
            joined
                .filter(|found| matches!(found.role, Role::Joins(_)))
                .ok_or(why)
        })
    }

    /// The data directory of a node that has run before.
    pub fn directory(&self) -> Result<PathBuf, String> {
        if let Some(dir) = &self.data_dir {
            return Ok(dir.clone());
        }
        Ok(self.find_existing()?.directory())
    }

    fn find_in(&self, path: Option<&Path>, variables: &Variables) -> Result<LocalNodeSettings, String> {
        let overrides = variables.overrides(&self.set)?;
        let (bootstrap, seeds) = (
            addresses("bootstrap", &self.bootstrap)?,
            addresses("join", &self.join)?,
        );
        let (mut node, mut data_dir, mut warnings) = (self.node, self.data_dir.clone(), variables.unknown());
        let file = path.map_or(NO_FILE.into(), |path| path.display().to_string());
        let loaded = if let Some(path) = path {
            if !bootstrap.is_empty() || self.base_port.is_some() {
                return Err(format!(
                    "--bootstrap and --base-port are for nodes without a config file: leave them out, since {file} has the addresses"
                ));
            }
            ConfigFile::load_with(Base::File(path), node, &overrides)
        } else {
            let text;
            (text, node) = self.in_place_of_file(&bootstrap, &seeds, &overrides, false)?;
            data_dir.get_or_insert(DEFAULT_DIR.into());
            ConfigFile::load_with(Base::Text(&text), node, &overrides)
        };
        let joins = if bootstrap.is_empty() {
            seeds.clone()
        } else {
            Vec::new()
        };
        let mut role = role(loaded.map_err(|e| e.to_string())?, &file, node, joins)?;
        match (&mut role, &bootstrap[..]) {
            (Role::Bootstrap(config, _), _) => config.is_existing = self.existing,
            (Role::Joins(own), [_, ..]) => own.changes.complete(),
            (Role::Joins(_), []) => {}
        }
        let mut if_removed = None;
        if !bootstrap.is_empty() {
            let (text, _) = self.in_place_of_file(&bootstrap, &seeds, &overrides, true)?;
            if let Ok(ConfigFile::Node(own)) = ConfigFile::load_with(Base::Text(&text), None, &overrides) {
                if_removed.insert(own).changes.complete();
            }
        }
        warnings.extend(variables.empty_secrets());
        warnings.extend(role.in_vain(&overrides, variables));
        Ok(LocalNodeSettings {
            role,
            file,
            data_dir,
            seeds,
            if_removed,
            warnings,
        })
    }

    /// The text of a config file for these options, and the node's id in it.
    fn in_place_of_file(
        &self,
        bootstrap: &[String],
        seeds: &[String],
        overrides: &[Override],
        is_removed: bool,
    ) -> Result<(String, Option<u64>), String> {
        let (count, only_joins) = (bootstrap.len().max(1), bootstrap.is_empty() && !seeds.is_empty());
        let position = match self.node {
            Some(_) if only_joins => {
                return Err("--node: leave it out. The cluster gives an id to a node that joins".into());
            }
            None if count == 1 => 1,
            Some(node) if node == 1 || node > 1 && !bootstrap.is_empty() => node,
            _ if bootstrap.is_empty() => {
                return Err(
                    "--node needs a list of nodes: give --config FILE, or --bootstrap HOST:PEER_PORT,…"
                        .into(),
                );
            }
            _ => {
                return Err(format!(
                    "--node (QUORATE_NODE) must be this node's position in --bootstrap: 1 to {count}"
                ));
            }
        };
        let own = bootstrap.get(position as usize - 1);
        let peers = [bootstrap, seeds].concat();
        let section = self.own_section(own, &peers, overrides)?;
        let cluster = if only_joins {
            ""
        } else {
            "[cluster]\nreads = \"local\"\n"
        };
        if only_joins || is_removed || position > count as u64 {
            return Ok((
                format!("{cluster}[node]\njoin = {peers:?}\ndata_dir = {DEFAULT_DIR:?}\n{section}"),
                None,
            ));
        }
        let mut text = format!("{cluster}name = \"quorate\"\nshards = \"auto\"\n");
        if count < 3 {
            text += "replication = 1\n";
        }
        for id in 1..=count {
            let _ = writeln!(text, "[[node]]\nid = {id}");
            text += &if id as u64 == position {
                section.clone()
            } else {
                // Each node tells the cluster its real addresses when it starts.
                let (host, base) = host_and_base(&bootstrap[id - 1])?;
                ports(host, base)
            };
        }
        Ok((text, Some(position)))
    }

    /// The node's addresses, as keys of its section. `own` is its entry in --bootstrap, and `peers` are all nodes that the options name.
    fn own_section(
        &self,
        own: Option<&String>,
        peers: &[String],
        overrides: &[Override],
    ) -> Result<String, String> {
        let given = |name: &str| {
            overrides
                .iter()
                .rfind(|one| one.name == name)
                .map(|one| one.value.reveal())
        };
        let listed = own.map(|own| host_and_base(own)).transpose()?;
        let base = self
            .base_port
            .or(listed.map(|(_, base)| base))
            .unwrap_or(BASE_PORT);
        let mut named = peers.iter().map(String::as_str).chain(given("announce_peer"));
        let is_local = named.all(|address| is_this_machine(address.rsplit_once(':').unwrap_or_default().0));
        let local = own
            .and_then(|own| own.parse().ok())
            .map(|own: SocketAddr| own.ip());
        let ip = self.bind.unwrap_or_else(|| {
            let mine = given("announce_peer").into_iter().chain(own.map(String::as_str));
            let all = mine.chain(peers.iter().map(String::as_str));
            let mut known = all.filter(|one| self.resolves && !is_local || one.parse::<SocketAddr>().is_ok());
            let first = known.find_map(|one| one.to_socket_addrs().ok());
            match (is_local, first.is_some_and(|mut ips| ips.all(|ip| ip.is_ipv6()))) {
                (true, false) => local.unwrap_or(Ipv4Addr::LOCALHOST.into()),
                (true, true) => Ipv6Addr::LOCALHOST.into(),
                (false, false) => Ipv4Addr::UNSPECIFIED.into(),
                (false, true) => Ipv6Addr::UNSPECIFIED.into(),
            }
        });
        let host = if ip.is_ipv6() {
            format!("[{ip}]")
        } else {
            ip.to_string()
        };
        let peer = given("peer").map_or_else(|| format!("{host}:{}", base + PORT_STEP), String::from);
        let announced = match (own, peer.parse::<SocketAddr>()) {
            (Some(own), _) => own.clone(),
            (None, Ok(peer)) if peer.ip().is_unspecified() => {
                format!(
                    "{}:{}",
                    rustix::system::uname().nodename().to_string_lossy(),
                    peer.port()
                )
            }
            (None, _) => peer,
        };
        let mut section = ports(&host, base);
        // A wrong `peer` is reported as such later.
        if check_address(&announced).is_ok() {
            let _ = writeln!(section, "announce_peer = {announced:?}");
        }
        Ok(section)
    }
}

/// The addresses of an option. An empty variable has none.
fn addresses(option: &str, given: &[String]) -> Result<Vec<String>, String> {
    let given = given
        .iter()
        .map(|address| address.trim())
        .filter(|address| !address.is_empty());
    let checked = given.map(|address| check_address(address).map(|()| address.to_owned()));
    let all: Result<_, String> = checked.collect();
    all.map_err(|why| format!("--{option}: {why}"))
}

/// Whether only programs on this machine can reach a host.
pub fn is_this_machine(host: &str) -> bool {
    let ip = bare(host).parse::<IpAddr>();
    ip.map_or(host.eq_ignore_ascii_case("localhost"), |ip| ip.is_loopback())
}

/// A host without the brackets of an IPv6 address.
pub fn bare(host: &str) -> &str {
    host.trim_start_matches('[').trim_end_matches(']')
}

/// `host:port`, for an IP address or a name.
pub fn address(host: &str, port: u16) -> Result<String, String> {
    let host = bare(host);
    if host.contains(':') && host.parse::<IpAddr>().is_err() {
        return Err(format!("{host}: leave out the port; --base-port sets it"));
    }
    if host.contains(',') {
        return Err(format!("{host}: separate hosts by spaces"));
    }
    Ok(quorate::base::host_port(host, port))
}

/// The host in a peer address, and the client port that usually goes with it.
pub fn host_and_base(peer: &str) -> Result<(&str, u16), String> {
    let found = peer.rsplit_once(':').and_then(|(host, port)| {
        let port: u16 = port.parse().ok()?;
        (port > PORT_STEP && port <= u16::MAX - PORT_STEP).then(|| (host, port - PORT_STEP))
    });
    found.ok_or_else(|| format!("{peer}: the peer port must be 101 to 65435"))
}

fn ports(host: &str, base: u16) -> String {
    let (peer, admin) = (base + PORT_STEP, base + 2 * PORT_STEP);
    format!("client = \"{host}:{base}\"\npeer = \"{host}:{peer}\"\nadmin = \"{host}:{admin}\"\n")
}

/// Checks that --node and --join fit the kind of the file.
fn role(loaded: ConfigFile, file: &str, node: Option<u64>, seeds: Vec<String>) -> Result<Role, String> {
    match (loaded, node) {
        (ConfigFile::Cluster(_), _) if !seeds.is_empty() => Err(format!(
            "--join: {file} describes a whole cluster. `quorate init node` writes a file for a node that joins one"
        )),
        (ConfigFile::Cluster(config), None) => {
            let ids: Vec<String> = config.nodes.iter().map(|node| node.id.to_string()).collect();
            Err(format!(
                "--node is missing: {file} describes the nodes {}",
                ids.join(", ")
            ))
        }
        (ConfigFile::Cluster(config), Some(node)) => {
            config
                .node(node)
                .map_err(|e| format!("{file}: {}: {}", e.key, e.reason))?;
            Ok(Role::Bootstrap(config, node))
        }
        (ConfigFile::Node(_), Some(_)) => Err(format!(
            "--node: leave it out. {file} describes a single node, and the cluster gives it an id"
        )),
        (ConfigFile::Node(mut own), None) => {
            if !seeds.is_empty() {
                own.join = seeds;
            }
            Ok(Role::Joins(own))
        }
    }
}

impl Role {
    /// Warnings about known variables that don't do here what their user expects.
    fn in_vain(&self, overrides: &[Override], variables: &Variables) -> Vec<String> {
        let (access, joins) = match self {
            Role::Bootstrap(config, _) => (&config.access, false),
            Role::Joins(own) => (&own.access, true),
        };
        let warning = |one: &Override| {
            let why = if joins && !one.is_for_joined_nodes() {
                "has no effect on a node that joins: the cluster's value counts"
            } else if one.name == "requirepass" && one.value.reveal().is_empty() {
                "is empty, so it overrides any configured password and protects nothing"
            } else {
                return None;
            };
            Some(format!("{} {why}", one.origin))
        };
        let is_mistaken = !joins && !access.is_set() && variables.has_password_of_tools();
        let mistake = "QUORATE_PASSWORD is what tools log in with, and doesn't protect the node. QUORATE_REQUIREPASS does";
        let warnings = overrides.iter().filter_map(warning);
        warnings.chain(is_mistaken.then(|| mistake.into())).collect()
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser;
    use quorate::config::NodeSection;

    use super::super::variables::tests::variables;
    use super::*;

    #[derive(Parser)]
    struct Line {
        #[command(flatten)]
        source: Source,
    }

    fn find(flags: &str, given: &str) -> Result<LocalNodeSettings, String> {
        let line = Line::try_parse_from(format!("server {flags}").split_whitespace());
        let source = line.map_err(|e| e.to_string())?.source;
        source.find_in(source.config.as_deref(), &variables(given))
    }

    /// Where the node listens for clients, where its peers reach it, and its id.
    fn place(flags: &str, given: &str) -> String {
        let show = |node: &NodeSection| format!("{} {} {}", node.client, node.peer_address(), node.id);
        match find(flags, given).expect(flags).role {
            Role::Bootstrap(config, id) => show(config.node(id).expect("it is there")),
            Role::Joins(own) => format!("{} {:?}", show(&own.section), own.join),
        }
    }

    #[test]
    fn a_node_without_a_file_listens_on_the_network_only_if_it_is_told_of_one() {
        let host = rustix::system::uname().nodename().to_string_lossy().into_owned();
        let three = "--bootstrap a:7101,b:6479,c:7101";
        for (flags, given, expected) in [
            ("", "", "127.0.0.1:7001 127.0.0.1:7101 1"),
            ("--base-port 6379 --bind ::1", "", "[::1]:6379 [::1]:6479 1"),
            ("", "PEER=127.0.0.1:9 CLIENT=0.0.0.0:8", "0.0.0.0:8 127.0.0.1:9 1"),
            ("--bootstrap [fd00::1]:7101", "", "[::]:7001 [fd00::1]:7101 1"),
            (
                "--join [::1]:7102",
                "",
                "[::1]:7001 [::1]:7101 0 [\"[::1]:7102\"]",
            ),
            ("--bootstrap a:7101 --join b:7101", "", "0.0.0.0:7001 a:7101 1"),
            ("", "ANNOUNCE_PEER=a:1", "0.0.0.0:7001 a:1 1"),
            ("--bind 0.0.0.0", "", &format!("0.0.0.0:7001 {host}:7101 1")),
            (&format!("{three} --node 2"), "", "0.0.0.0:6379 b:6479 2"),
            (
                "--bootstrap 127.0.0.2:7101",
                "",
                "127.0.0.2:7001 127.0.0.2:7101 1",
            ),
            (
                "--join localhost:7102",
                "",
                "127.0.0.1:7001 127.0.0.1:7101 0 [\"localhost:7102\"]",
            ),
            (
                "--bootstrap a:7101 --node 2",
                "ANNOUNCE_PEER=d:1",
                "0.0.0.0:7001 d:1 0 [\"a:7101\"]",
            ),
        ] {
            assert_eq!(place(flags, given), expected, "{flags} {given}");
        }
    }

    #[test]
    fn all_bootstrap_nodes_agree_on_the_cluster() {
        let layout = |node: u64| match find(
            &format!("--bootstrap a:7101,b:7101,c:7101 --node {node}"),
            "SHARDS=8",
        ) {
            Ok(LocalNodeSettings {
                role: Role::Bootstrap(config, _),
                ..
            }) => (config.layout(), config.placement()),
            other => panic!("{other:?}"),
        };
        assert_eq!(layout(1), layout(3));
        assert!(layout(1).0.contains("8 shards"));
    }

    #[test]
    fn a_node_beyond_the_list_has_the_settings_that_its_variables_would_give_to_the_first() {
        let role = |node: u64, given| {
            find(&format!("--bootstrap 127.0.0.1:8101 --node {node}"), given)
                .expect("valid")
                .role
        };
        let (old, new) = (
            "SHARDS=2 MAXMEMORY=20mb DATABASES=3 READS=index TXN_MS=2222",
            "SHARDS=2 LEADERS=spread",
        );
        let (Role::Bootstrap(old, _), Role::Bootstrap(first, _), Role::Joins(second)) =
            (role(1, old), role(1, new), role(2, new))
        else {
            panic!("the roles are wrong");
        };
        assert_eq!(second.changes.apply(&old.shared()), first.shared());
    }

    #[test]
    fn the_directory_is_found_with_the_options_that_release_0_1_took() {
        let dir = tempfile::tempdir().expect("a directory can be made");
        let own = dir.path().join("node.toml");
        let text = format!("[node]\n{}data_dir = \"/data\"\n", ports("127.0.0.1", BASE_PORT));
        std::fs::write(&own, text).expect("it can be written");
        let of_cluster = "cluster-configs/three-nodes.toml".into();
        for (config, node, data_dir) in [(own, Some(4), None), (of_cluster, None, Some("/data".into()))] {
            let source = Source {
                config: Some(config),
                node,
                data_dir,
                ..Source::default()
            };
            assert_eq!(source.directory(), Ok("/data".into()));
        }
    }

    #[test]
    fn options_that_do_not_fit_together_are_refused() {
        for (flags, expected) in [
            ("--bootstrap a:7101,b:7101", "position in --bootstrap: 1 to 2"),
            (
                "--bootstrap a:7101,b:7101 --node 0",
                "position in --bootstrap: 1 to 2",
            ),
            (
                "--bootstrap a:7101,a:7101 --node 1",
                "is also the address of node 1",
            ),
            ("--bootstrap a", "--bootstrap: \"a\" is not an address"),
            ("--bootstrap a:1", "a:1: the peer port must be"),
            ("--join a:7101 --node 2", "--node: leave it out"),
            ("--node 2", "--node needs a list"),
            (
                "--set peer=7101",
                "--set peer: node.peer: \"7101\" is not an address",
            ),
            (
                "--config q.toml --bootstrap a:7101",
                "since q.toml has the addresses",
            ),
        ] {
            let error = find(flags, "").expect_err(flags);
            assert!(error.contains(expected), "{flags}: {error}");
        }
    }

    #[test]
    fn a_password_that_protects_nothing_gets_a_warning() {
        let warnings = |flags, given| find(flags, given).expect("valid").warnings.concat();
        assert!(warnings("", "PASSWORD=x").contains("QUORATE_REQUIREPASS does"));
        assert_eq!(warnings("", "PASSWORD=x REQUIREPASS=x"), "");
        assert!(
            warnings("--join a:7101", "REQUIREPASS=x SHARDS=2").starts_with("QUORATE_SHARDS has no effect")
        );
    }
}
