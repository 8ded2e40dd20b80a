//! `quorate init`: writes a config file with comments, and prints the commands that start its cluster.

use std::collections::BTreeSet;
use std::fmt::Write as _;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::Args;
use futures::future::join_all;
use quorate::base::limits::{COORDINATORS_MAX, THREADS_PER_COORDINATOR};
use quorate::config::Config;
use quorate::host::{look_up, random_u64};

use super::map::shards::number_or_auto;
use super::out::{self, Exit};
use super::redis_conf::RedisConf;
use super::source::{BASE_PORT, address, is_this_machine};
use super::{certificate, init_node, template};

const FILE: &str = "quorate.toml";
/// The users of a redis.conf.
const USERS: &str = "users.acl";
/// Explains every key.
const TEMPLATE: &str = include_str!("../../cluster-configs/three-nodes.toml");
const NODES_MAX: usize = 99;
/// How long to look for a machine whose name may be mistyped.
const LOOK_UP_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Debug, Args)]
pub struct InitOptions {
    /// Machines for the nodes, one each: names or IP addresses. Without any, all nodes run on this machine.
    ///
    /// Names are resolved on every connection, so a machine's IP address may change.
    ///
    /// The last argument is the directory for the file if it contains a slash or is an existing directory. Nodes on this machine then keep
    /// their data there, too.
    #[arg(value_name = "HOST")]
    arguments: Vec<String>,
    /// Number of nodes, if all run on this machine. Default: 3, or for `quorate init node` 1.
    #[arg(long)]
    nodes: Option<usize>,
    /// Racks or availability zones, separated by commas. The nodes get them in turn.
    #[arg(long, alias = "zone", value_delimiter = ',', value_name = "ZONE", value_parser = zone)]
    zones: Vec<String>,
    /// A fixed number of shards. Default: auto, with which the cluster splits and merges shards by itself.
    #[arg(long, conflicts_with = "join", value_parser = number_or_auto)]
    shards: Option<String>,
    /// Port of the first node for Redis clients. Ports for peers start at this + 100, admin ports at + 200.
    ///
    /// Default: 7001, or the port in --from. For `quorate init node`: that of the other nodes, or the next free one.
    #[arg(long)]
    base_port: Option<u16>,
    /// A config file of Redis or Valkey. What has a meaning here is converted, and the rest is listed.
    ///
    /// A file is refused if one of its restrictions would be lost, such as `rename-command`.
    #[arg(long, value_name = "REDIS_CONF", conflicts_with = "join")]
    from: Option<PathBuf>,
    /// For `quorate init node`: the config file of the cluster or of another node, whose ports and protection the new ones get.
    ///
    /// Default: ./quorate.toml. With --join alone, its first node is asked for its ports, with the password in `QUORATE_PASSWORD`.
    #[arg(long, alias = "config", value_name = "FILE", conflicts_with_all = ["from", "shards"])]
    like: Option<PathBuf>,
    /// For `quorate init node`: peer addresses of running nodes, separated by commas. Default: the nodes of --like.
    #[arg(long, value_delimiter = ',', value_name = "HOST:PEER_PORT")]
    join: Vec<String>,
    /// Also create a private CA and node certificates, and require TLS on all ports.
    ///
    /// They are written to the directory `tls` beside the config file. `quorate certificate` issues more. This is the default when hosts
    /// are given. For `quorate init node`: the cluster's ports require TLS.
    #[arg(long)]
    tls: bool,
    /// Set no password, don't require TLS, and turn protected mode off. Only for trusted networks.
    #[arg(long, conflicts_with = "tls")]
    plain: bool,
}

/// What keeps strangers out of the cluster.
#[derive(Clone, Copy)]
struct Protection {
    by_tls: bool,
    /// A password is made.
    by_password: bool,
    /// Other machines are to be served without a password.
    trusts_network: bool,
}

impl Protection {
    fn of(hosts: &[String], options: &InitOptions, redis: &RedisConf) -> Protection {
        let is_remote = !hosts.iter().all(|host| is_this_machine(host));
        let is_open = !options.plain && is_remote;
        Protection {
            by_tls: options.tls || is_open || redis.has_tls() && !options.plain,
            by_password: is_open && !redis.asks_for_login(),
            trusts_network: options.plain && is_remote && !redis.asks_for_login(),
        }
    }

    /// The text of a config file with its `protected_mode`.
    fn with_mode(self, text: String) -> String {
        if self.trusts_network {
            return template::set(&text, "access", "protected_mode", false);
        }
        text
    }
}

pub fn run(options: &InitOptions) -> Exit {
    Ok(out::finish(&init(options)?, 0))
}

fn init(options: &InitOptions) -> Result<String, String> {
    match options.arguments.split_first() {
        Some((what, rest)) if what == "node" => init_nodes(options, rest),
        _ if options.join.is_empty() && options.like.is_none() => init_cluster(options),
        _ => Err("--join and --like are for new nodes: quorate init node HOST --like quorate.toml".into()),
    }
}

fn zone(name: &str) -> Result<String, &'static str> {
    let name = Some(name.trim()).filter(|name| !name.is_empty() && !name.contains(char::is_control));
    name.map(String::from)
        .ok_or("a zone needs a name, as in --zones a,b,c")
}

/// The number of nodes, which is `usual` unless hosts or --nodes tell it.
fn count(options: &InitOptions, hosts: &[String], usual: usize) -> Result<usize, String> {
    let count = Some(hosts.len())
        .filter(|count| *count > 0)
        .or(options.nodes)
        .unwrap_or(usual);
    if count == 0 || count > NODES_MAX {
        return Err(format!("{count} nodes: must be 1 to {NODES_MAX}"));
    }
    if options.zones.len() > count {
        return Err(format!(
            "--zones names {} zones for {count} node(s): give each zone a node",
            options.zones.len()
        ));
    }
    Ok(count)
}

fn init_nodes(options: &InitOptions, arguments: &[String]) -> Result<String, String> {
    if options.from.is_some() || options.shards.is_some() {
        return Err(
            "--from and --shards are for a new cluster. A new node gets its settings from the running one"
                .into(),
        );
    }
    let (hosts, dir) = split(arguments);
    let wishes = init_node::Wishes {
        hosts,
        count: count(options, hosts, 1)?,
        zones: &options.zones,
        seeds: &options.join,
        like: (options.like.as_deref()).or(options.join.is_empty().then_some(Path::new(FILE))),
        base: options.base_port,
        by_tls: options.tls,
    };
    let said = init_node::init(&dir, &wishes)?;
    warn_of_unknown(hosts);
    Ok(said)
}

fn init_cluster(options: &InitOptions) -> Result<String, String> {
    let (hosts, dir) = split(&options.arguments);
    let count = count(options, hosts, 3)?;
    let from = options.from.as_deref().map(RedisConf::read).transpose()?;
    let is_converted = from.is_some();
    let redis = from.unwrap_or_default();
    let protection = Protection::of(hosts, options, &redis);
    let base = match options.base_port {
        None if is_converted => redis.port(protection.by_tls)?,
        given => given.unwrap_or(BASE_PORT),
    };
    let text = with_zones(&config(hosts, count, base, redis.is_cluster())?, &options.zones);
    let mut why = String::new();
    let mut text = with_groups(
        &text,
        count,
        processors_of_a_node(&text)?,
        options.shards.as_deref(),
    );
    text = protection.with_mode(template::set(&text, "cluster", "token", random_text()));
    let mut certificates = Vec::new();
    if protection.by_tls {
        certificates = certificate::for_cluster(hosts, count)?;
        text = template::with_tls(&text);
    }
    if is_converted {
        let report;
        (text, report) = redis.convert(text, protection.by_tls)?;
        let _ = write!(why, "\n{report}{}", without_password(&redis, protection));
    }
    if protection.by_password {
        text = with_password(&text);
    }
    redis.check_restrictions(&Config::parse(&text, FILE).map_err(|e| e.to_string())?)?;
    if protection.by_tls {
        certificate::check_new(&dir.join(certificate::DIR), &certificates)?;
    }
    if hosts.iter().all(|host| is_this_machine(host)) && !is_working_directory(&dir) {
        text = with_data_in(&text, &dir);
    }
    let path = dir.join(FILE);
    if let Some(users) = redis.users()?.filter(|_| !path.exists()) {
        let file = std::path::absolute(dir.join(USERS)).map_err(|e| e.to_string())?;
        template::write(&file, &users, true)?;
        text = template::set(&text, "access", "acl_file", file.display().to_string());
        let _ = writeln!(
            why,
            "The users are in {}. Each node needs this file.",
            file.display()
        );
    }
    template::write(&path, &text, protection.by_password || redis.asks_for_login())?;
    certificate::write(&dir.join(certificate::DIR), &certificates)?;
    warn_of_unknown(hosts);
    let next = next_steps(&path, hosts, count, base, protection);
    let survives = if count < 3 {
        "With one replica of each key, the cluster can survive no node failure. It goes to three replicas when a third node joins."
    } else {
        "With three replicas of each key, the cluster can survive the failure of one node."
    };
    let zones = few_zones(&options.zones);
    Ok(format!(
        "Wrote {}.\n{why}{survives}{zones}\n\n{next}",
        path.display()
    ))
}

fn few_zones(zones: &[String]) -> &'static str {
    match BTreeSet::from_iter(zones).len() {
        1 | 2 => " To survive the loss of a zone, it needs three different ones, as in --zones a,b,c.",
        _ => "",
    }
}

/// The line that names the converted users who need no password. `bind` or `protected-mode` may have been all that guarded them.
fn without_password(redis: &RedisConf, protection: Protection) -> String {
    let mut open = redis.open_users();
    if !protection.by_password && !redis.asks_for_login() {
        open.insert(0, "default".into());
    }
    if open.is_empty() {
        return String::new();
    }
    format!(
        "No password is set for: {}. Whoever reaches a node can log in as such a user (docs/security.md).\n",
        open.join(", ")
    )
}

/// How many processors the first node of a config file would use on this machine.
fn processors_of_a_node(text: &str) -> Result<usize, String> {
    let mut config = Config::parse(text, FILE).map_err(|e| e.to_string())?;
    config.choose_threads(1);
    Ok(config.threads_of(1))
}

/// Sets the numbers of shards and coordinators for `nodes` with so many processors each.
fn with_groups(text: &str, nodes: usize, processors: usize, shards: Option<&str>) -> String {
    let shards = shards.filter(|shards| *shards != "auto").unwrap_or("\"auto\"");
    let coordinators =
        (nodes * processors.div_ceil(THREADS_PER_COORDINATOR)).clamp(3, COORDINATORS_MAX.into());
    text.replace("\nshards = 4\n", &format!("\nshards = {shards}\n"))
        .replace(
            "\ncoordinators = 3\n",
            &format!("\ncoordinators = {coordinators}\n"),
        )
}

/// The text of a config file whose nodes have these zones in turn.
fn with_zones(text: &str, zones: &[String]) -> String {
    let mut zones = zones.iter().cycle();
    let mut sections = text.split_inclusive("[[node]]");
    let mut all = sections.next().unwrap_or_default().to_owned();
    for section in sections {
        let Some(zone) = zones.next() else {
            return text.into();
        };
        let line = format!("\nzone = {}\n", toml::Value::from(zone.as_str()));
        let example = "\n# zone = \"a\"\n";
        all += &section.replacen(if section.contains(example) { example } else { "\n" }, &line, 1);
    }
    all
}

fn is_working_directory(dir: &Path) -> bool {
    let here = fs::canonicalize(".");
    here.is_ok_and(|here| fs::canonicalize(dir).is_ok_and(|dir| dir == here))
}

/// The text of a config file whose nodes keep their data in `dir`, wherever they are started. Otherwise, two clusters that are started in
/// the same directory would use the same data.
fn with_data_in(text: &str, dir: &Path) -> String {
    let dir = std::path::absolute(dir).unwrap_or_else(|_| dir.into());
    let data = toml::Value::String(dir.join("quorate-data").display().to_string());
    text.replace(
        "\ndata_dir = \"./quorate-data\"\n",
        &format!("\ndata_dir = {data}\n"),
    )
}

/// The text of a config file with a random password of 128 bits.
fn with_password(text: &str) -> String {
    template::set(text, "access", "requirepass", random_text())
}

fn random_text() -> String {
    format!("{:016x}{:016x}", random_u64(), random_u64())
}

/// Hosts, and the directory for the file.
fn split(arguments: &[String]) -> (&[String], PathBuf) {
    match arguments.split_last() {
        Some((last, hosts)) if last.contains('/') || Path::new(last).is_dir() => (hosts, last.into()),
        _ => (arguments, PathBuf::from(".")),
    }
}

/// Warns of names that this machine can't find. They may be mistyped, or known only to the machines of the cluster.
fn warn_of_unknown(hosts: &[String]) {
    let Ok(runtime) = super::runtime() else {
        return;
    };
    let look_ups = hosts.iter().map(|host| async {
        let address = address(host, 1).ok()?;
        let found = tokio::time::timeout(LOOK_UP_TIMEOUT, look_up(&address)).await;
        found.ok()?.err()
    });
    for error in runtime.block_on(join_all(look_ups)).into_iter().flatten() {
        out::error(format_args!(
            "warning: {error}. Is it the name of a machine? A directory is written with a slash"
        ));
    }
}

/// The text of the file. Fails if a cluster can't be made of it.
fn config(hosts: &[String], count: usize, base: u16, for_cluster_clients: bool) -> Result<String, String> {
    let mut sections = TEMPLATE.split("[[node]]");
    let general = sections.next().unwrap_or_default();
    // Explains the keys of a node. The written file does so once.
    let mut section = sections.next().unwrap_or_default().to_owned();
    if for_cluster_clients {
        section = section.replace("\n# redis_cluster = ", "\nredis_cluster = ");
    }
    let general = general.split_once("#\n").map_or(general, |(_, rest)| rest);
    let mut text = format!("# A Quorate cluster. All nodes need the same file.\n#\n{general}")
        .replace("name = \"three-nodes\"", "name = \"quorate\"");
    if count < 3 {
        text = text.replace("\nreplication = 3\n", "\nreplication = 1\n");
    }
    for node in 0..count {
        let (host, port) = match hosts.get(node) {
            Some(host) => (host.as_str(), Some(base)),
            None => (
                "127.0.0.1",
                u16::try_from(node).ok().and_then(|node| base.checked_add(node)),
            ),
        };
        let at = |offset: u16| {
            let port = port
                .and_then(|port| port.checked_add(offset))
                .filter(|port| *port > 0);
            let port =
                port.ok_or_else(|| format!("--base-port {base}: the nodes' ports must be 1 to 65535"))?;
            address(host, port)
        };
        text += "[[node]]";
        text += &node_section(&section, node, at)?;
    }
    let text = format!("{}\n", text.trim_end());
    Config::parse(&text, FILE).map_err(|e| e.to_string())?;
    Ok(text)
}

/// The section of a node. Only the first one has the template's comments.
fn node_section(
    template: &str,
    node: usize,
    at: impl Fn(u16) -> Result<String, String>,
) -> Result<String, String> {
    let mut text = String::new();
    for line in template.lines() {
        let key = line.split_once(" = ").map_or(line, |(key, _)| key);
        let line = match key {
            "id" => format!("id = {}", node + 1),
            "client" => format!("client = \"{}\"", at(0)?),
            "peer" => format!("peer = \"{}\"", at(100)?),
            "admin" => format!("admin = \"{}\"", at(200)?),
            "redis_cluster" => format!("redis_cluster = \"{}\"", at(400)?),
            "# memcached" | "# redis_cluster" | "# tls_client" | "# tls_admin" | "# tls_memcached" => {
                let offset = match key {
                    "# memcached" => 300,
                    "# redis_cluster" => 400,
                    "# tls_client" => 500,
                    "# tls_admin" => 600,
                    _ => 700,
                };
                at(offset).map_or_else(|_| line.into(), |address| format!("{key} = \"{address}\""))
            }
            _ => line.into(),
        };
        if node == 0 || !line.starts_with('#') {
            text += &line;
            text.push('\n');
        }
    }
    Ok(text)
}

fn next_steps(path: &Path, hosts: &[String], count: usize, base: u16, protection: Protection) -> String {
    let Protection {
        by_tls, by_password, ..
    } = protection;
    let file = path.display();
    let dir = path.with_file_name(certificate::DIR);
    let dir = dir.display();
    let mut text = String::new();
    text += if hosts.is_empty() {
        "Start the nodes, each in a terminal of its own:\n"
    } else if by_tls {
        "Copy the file to each machine, and start the nodes. Each also needs the directory tls beside it, with authority.pem and the node's \
         own two files, such as node-1.pem and node-1.key.\n"
    } else {
        "Copy the file to each machine, and start the nodes. Nothing is encrypted, so allow only trusted machines to reach their ports.\n"
    };
    for node in 0..count {
        let place = hosts.get(node).map_or(String::new(), |host| format!("{host}: "));
        let _ = writeln!(
            text,
            "  {place}quorate server --config {file} --node {}",
            node + 1
        );
    }
    if count > 1 {
        text += "The cluster begins when all of them run.\n";
    }
    let host = hosts.first().map_or(String::new(), |host| format!("-h {host} "));
    let _ = write!(
        text,
        "\nThen connect any Redis client:\n  redis-cli {host}-p {base}"
    );
    if by_tls {
        let _ = write!(text, " --tls --cacert {dir}/authority.pem");
    }
    text += if by_password { " --askpass\n" } else { "\n" };
    if by_password {
        let _ = write!(
            text,
            "The password is `requirepass` in {file}, which only you can read. Quorate's own commands find it there:\n  quorate status \
             --config {file}\n"
        );
    }
    if by_tls {
        let _ = write!(
            text,
            "\nKeep {dir}/authority.key secret: it is the CA key, and anyone who has it can issue certificates.\n"
        );
    }
    if by_password {
        text += "On a trusted network, --plain turns off the password and TLS.\n";
    }
    text
}

#[cfg(test)]
mod tests {
    use quorate::gateway::Security;

    use super::*;

    fn options(arguments: Vec<String>, tls: bool) -> InitOptions {
        InitOptions {
            arguments,
            nodes: Some(3),
            zones: Vec::new(),
            shards: None,
            base_port: None,
            from: None,
            like: None,
            join: Vec::new(),
            tls,
            plain: false,
        }
    }

    #[test]
    fn certificates_fit_the_written_config_and_only_the_owner_can_read_keys() {
        use std::os::unix::fs::PermissionsExt;

        let dir = tempfile::tempdir().expect("a directory can be made");
        let arguments = vec!["127.0.0.1".into(), dir.path().display().to_string()];
        let said = init(&options(arguments, true)).expect("it is written");
        assert!(
            said.contains("redis-cli -h 127.0.0.1 -p 7001 --tls --cacert "),
            "{said}"
        );
        let config = Config::load(&dir.path().join(FILE)).expect("a valid config");
        assert!(Security::load(&config.tls, &config.peers, 1).is_ok());
        let entries = fs::read_dir(dir.path().join(certificate::DIR)).expect("it was made");
        for entry in entries {
            let entry = entry.expect("it can be read");
            let mode = entry.metadata().expect("it is there").permissions().mode();
            assert_eq!(mode & 0o777, 0o600, "{entry:?}");
        }
    }

    #[test]
    fn a_converted_cluster_keeps_the_port_the_users_and_the_mode_of_its_clients() {
        let dir = tempfile::tempdir().expect("a directory can be made");
        let from = dir.path().join("redis.conf");
        let users = "user default on >old ~* +@all\nuser ann on nopass (+get ~a)\n";
        fs::write(&from, format!("cluster-enabled yes\n{users}")).expect("it can be written");
        let options = InitOptions {
            from: Some(from),
            ..options(vec!["192.0.2.1".into(), dir.path().display().to_string()], false)
        };
        let said = init(&options).expect("it is written");
        assert!(
            said.contains("Converted: cluster-enabled, user.\n") && said.contains(" -p 6379 "),
            "{said}"
        );
        let config = Config::load(&dir.path().join(FILE)).expect("a valid config");
        assert_eq!(config.nodes[0].redis_cluster, "192.0.2.1:6779".parse().ok());
        assert_eq!(
            fs::read_to_string(&config.access.acl_file).ok().as_deref(),
            Some(users)
        );
        assert_eq!(
            config.access.requirepass.reveal(),
            "",
            "it would replace the old password"
        );
    }

    #[test]
    fn a_written_config_is_valid_for_any_number_of_nodes() {
        for count in [1, 2, 3, 5, 99] {
            let text = config(&[], count, 7001, false).expect("a valid config");
            assert_eq!(
                text.matches("# zone = \"a\"").count(),
                1,
                "each key is explained once"
            );
            let config = Config::parse(&text, FILE).expect("a valid config");
            assert_eq!(config.nodes.len(), count);
            assert_eq!(config.cluster.replication, if count < 3 { 1 } else { 3 });
        }
        assert!(config(&[], 3, 65_400, false).is_err_and(|why| why.contains("--base-port 65400")));
    }

    #[test]
    fn the_cluster_chooses_its_number_of_shards_unless_it_is_given() {
        let written = |shards| {
            let dir = tempfile::tempdir().expect("a directory can be made");
            let options = InitOptions {
                shards,
                ..options(vec![dir.path().display().to_string()], false)
            };
            init(&options).expect("it is written");
            let config = Config::load(&dir.path().join(FILE)).expect("a valid config");
            (config.cluster.shards, config.has_auto_shards())
        };
        assert_eq!(written(None), (1, true));
        assert_eq!(written(Some("auto".into())), (1, true));
        assert_eq!(written(Some("7".into())), (7, false));
    }

    #[test]
    fn each_node_gets_a_coordinator_for_every_eight_processors() {
        let chosen = |(nodes, processors)| {
            let text = with_groups(TEMPLATE, nodes, processors, None);
            Config::parse(&text, FILE)
                .expect("a valid config")
                .cluster
                .coordinators
        };
        assert_eq!([(1, 2), (5, 8), (3, 16), (9, 64)].map(chosen), [3, 5, 6, 64]);
    }

    #[test]
    fn nodes_on_machines_of_their_own_have_the_same_ports() {
        let hosts = ["a", "192.0.2.2", "2001:db8::3"].map(String::from);
        let text = config(&hosts, 3, 7001, false).expect("a valid config");
        for node in [
            "\nclient = \"a:7001\"\n",
            "id = 2\nclient = \"192.0.2.2:7001\"\npeer = \"192.0.2.2:7101\"",
            "id = 3\nclient = \"[2001:db8::3]:7001\"",
        ] {
            assert!(text.contains(node), "{text}");
        }
        let next = next_steps(
            Path::new("./quorate.toml"),
            &hosts,
            3,
            7001,
            Protection {
                by_tls: true,
                by_password: true,
                trusts_network: false,
            },
        );
        assert!(
            next.contains("  2001:db8::3: quorate server --config ./quorate.toml --node 3\n"),
            "{next}"
        );
        assert!(next.contains("redis-cli -h a -p 7001"), "{next}");
        assert!(config(&["a:7001".into()], 1, 7001, false).is_err_and(|why| why.contains("--base-port")));
    }

    #[test]
    fn the_last_argument_may_be_a_directory_and_no_file_is_replaced() {
        let dir = tempfile::tempdir().expect("a directory can be made");
        let arguments = vec!["127.0.0.1".to_string(), dir.path().display().to_string()];
        assert_eq!(split(&arguments), (&arguments[..1], dir.path().to_path_buf()));
        assert_eq!(split(&arguments[..1]), (&arguments[..1], PathBuf::from(".")));
        let options = options(arguments, false);
        assert!(
            init(&options)
                .expect("it is written")
                .contains("127.0.0.1: quorate server")
        );
        assert!(init(&options).is_err_and(|why| why.contains("exists already")));
    }

    #[test]
    fn nodes_on_this_machine_keep_their_data_beside_the_file() {
        let dir = tempfile::tempdir().expect("a directory can be made");
        for (name, host, data) in [
            ("here", "localhost", dir.path().join("here/quorate-data")),
            ("there", "192.0.2.1", "./quorate-data".into()),
        ] {
            let folder = dir.path().join(name);
            let options = InitOptions {
                plain: true,
                ..options(vec![host.into(), format!("{}/", folder.display())], false)
            };
            init(&options).expect("it is written");
            let config = Config::load(&folder.join(FILE)).expect("a valid config");
            assert_eq!(config.cluster.data_dir, data);
        }
        assert!(is_working_directory(Path::new("./")) && !is_working_directory(dir.path()));
    }

    #[test]
    fn a_cluster_on_other_machines_gets_a_password_and_tls_unless_the_network_is_trusted() {
        use std::os::unix::fs::PermissionsExt;

        let dir = tempfile::tempdir().expect("a directory can be made");
        let written = |name: &str, plain: bool| {
            let dir = dir.path().join(name);
            let arguments = vec!["192.0.2.1".into(), format!("{}/", dir.display())];
            let options = InitOptions {
                plain,
                ..options(arguments, false)
            };
            let said = init(&options).expect("it is written");
            let file = dir.join(FILE);
            let mode = fs::metadata(&file).expect("it is there").permissions().mode();
            (said, Config::load(&file).expect("a valid config"), mode & 0o077)
        };
        let (said, safe, others) = written("safe", false);
        let password = safe.access.requirepass.reveal();
        assert_eq!((password.len(), others), (32, 0));
        assert!(Security::load(&safe.tls, &safe.peers, 1).is_ok());
        assert!(
            said.contains("authority.pem --askpass\n") && !said.contains(password),
            "{said}"
        );
        let (said, plain, _) = written("plain", true);
        assert!(plain.access.requirepass.reveal().is_empty() && plain.tls.ports.is_empty());
        assert!(said.ends_with("redis-cli -h 192.0.2.1 -p 7001\n"), "{said}");
        let here = ["localhost", "127.0.0.2", "[::1]"].map(String::from);
        let protection = Protection::of(&here, &options(Vec::new(), false), &RedisConf::default());
        assert!(!protection.by_tls && !protection.by_password);
    }
}
