//! `quorate init node`: writes the config files of nodes that join a running cluster.

use std::fmt::Write;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpListener, UdpSocket};
use std::path::{Path, PathBuf};
use std::time::Duration;

use quorate::config::{NodeFile, Port, TlsSection, check_address};
use quorate::host::look_up;
use toml::Value;

use super::init_model::Model;
use super::source::{address, bare, is_this_machine};
use super::{certificate, template};

const FILE: &str = "node.toml";
/// Explains every key.
const TEMPLATE: &str = include_str!("../../cluster-configs/new-node.toml");
const LOOK_UP_TIMEOUT: Duration = Duration::from_secs(2);
/// How many ports to try before giving up.
const PORTS_TRIED: u16 = 99;

/// The file with the secret of the peers, beside the config file.
const SECRET: &str = "cluster.secret";

/// What the user has said about the new nodes.
#[derive(Default)]
pub struct Wishes<'a> {
    /// Their machines. Without any, `count` nodes run on this one.
    pub hosts: &'a [String],
    pub count: usize,
    /// The nodes get these in turn.
    pub zones: &'a [String],
    /// Peer addresses of running nodes.
    pub seeds: &'a [String],
    /// The config file of another node.
    pub like: Option<&'a Path>,
    /// The first port to try for Redis clients.
    pub base: Option<u16>,
    /// All of the cluster's ports take only TLS.
    pub by_tls: bool,
}

/// By their keys. `client` is the first.
type Ports = Vec<(&'static str, u16)>;

/// A new node.
struct Planned {
    /// A name, or an IP address without brackets.
    host: String,
    ports: Ports,
    path: PathBuf,
}

impl Planned {
    /// The name of its certificate. Of all nodes of the cluster, no other has this host and port.
    fn name(&self) -> String {
        format!("node-{}-{}", self.host, self.ports[0].1).replace(':', "-")
    }
}

/// Writes the files into `dir`, and returns what to do next.
pub fn init(dir: &Path, wishes: &Wishes<'_>) -> Result<String, String> {
    for seed in wishes.seeds {
        check_address(seed).map_err(|why| format!("--join: {why}"))?;
    }
    let (runtime, mut notes) = (super::runtime().map_err(|e| e.to_string())?, String::new());
    let mut model = match wishes.like {
        Some(file) => Model::of_file(file)?,
        None => ask(&runtime, own_ip(&runtime, wishes.seeds)?.1, &mut notes),
    };
    if !wishes.seeds.is_empty() {
        model.seeds = wishes.seeds.to_vec();
    }
    let (planned, mut texts) = (plan(&runtime, dir, wishes, &model)?, Vec::new());
    for (at, node) in planned.iter().enumerate() {
        let zone = wishes.zones.iter().cycle().nth(at);
        texts.push(file_of(node, zone, &model, wishes.by_tls)?);
        if planned[..at].iter().any(|other| other.path == node.path) {
            return Err(format!("{} is named twice; give each host once", node.host));
        }
        if node.path.exists() {
            return Err(format!(
                "{} exists already. For a further node, name another directory, as in `quorate init node ./next`",
                node.path.display()
            ));
        }
    }
    let (mut wrote, mut starts) = (String::new(), String::new());
    for (node, (text, file)) in planned.iter().zip(&texts) {
        template::write(
            &node.path,
            text,
            needs_password(node, file) && model.access.password().is_some(),
        )?;
        let (path, place) = (
            node.path.display(),
            wishes.hosts.first().map(|_| format!("{}: ", node.host)),
        );
        let _ = writeln!(wrote, "Wrote {path}.");
        let _ = writeln!(
            starts,
            "  {}quorate server --config {path}",
            place.unwrap_or_default()
        );
        if file.tls.certificate.is_some() {
            notes += &certify(node, &model)?;
        }
    }
    notes += &advice(&planned[0], &texts[0].1, &model, wishes);
    let start = match (wishes.hosts.is_empty(), planned.len()) {
        (true, 1) => "Start the node",
        (true, _) => "Start the nodes",
        (false, _) => "Copy each file to its machine, and start the node there",
    };
    Ok(format!("{wrote}\n{notes}{start}:\n{starts}"))
}

fn ask(runtime: &tokio::runtime::Runtime, seed: &str, notes: &mut String) -> Model {
    runtime.block_on(Model::ask(seed)).unwrap_or_else(|why| {
        let _ = write!(
            notes,
            "It has only the usual three ports, because the cluster didn't tell its own ({why}). If the nodes have further ports, TLS or \
             a secret, remove the file and run this again with --like and the config file of one of them.\n\n"
        );
        Model::usual(seed)
    })
}

fn plan(
    runtime: &tokio::runtime::Runtime,
    dir: &Path,
    wishes: &Wishes<'_>,
    model: &Model,
) -> Result<Vec<Planned>, String> {
    let (mut planned, mut base) = (Vec::new(), wishes.base);
    for host in wishes.hosts {
        address(host, 1)?;
        let ports = if is_this_machine(host) {
            free_ports(
                bare(host).parse().unwrap_or(Ipv4Addr::LOCALHOST.into()),
                model,
                base,
            )?
        } else {
            let base = base.unwrap_or(model.ports[0].1);
            moved(model, base)
                .ok_or_else(|| format!("--base-port {base}: the nodes' ports must be 1 to 65535"))?
        };
        let (path, host) = (dir.join(format!("{}.toml", bare(host))), bare(host).to_owned());
        planned.push(Planned { host, ports, path });
    }
    while planned.len() < wishes.count {
        let ip = own_ip(runtime, &model.seeds)?.0;
        let ports = free_ports(ip, model, base)?;
        let client = ports[0].1;
        let path = dir.join(if wishes.count == 1 {
            FILE.into()
        } else {
            format!("node-{client}.toml")
        });
        let host = ip.to_string();
        planned.push(Planned { host, ports, path });
        base = Some(client.saturating_add(1));
    }
    Ok(planned)
}

/// The text of a node's file, and what it means.
fn file_of(
    node: &Planned,
    zone: Option<&String>,
    model: &Model,
    by_tls: bool,
) -> Result<(String, NodeFile), String> {
    let mut text = with_security(text(node, &model.seeds)?, model)?;
    if !model.token.is_empty() {
        text = text.replace("\n# [cluster]\n", "\n[cluster]\n");
        text = template::set(&text, "cluster", "token", model.token.as_str());
    }
    if by_tls {
        text = template::with_tls(&text);
    }
    if let Some(zone) = zone {
        text = template::set(&text, "node", "zone", zone.as_str());
    }
    text = text.replace("tls/node-4.", &format!("tls/{}.", node.name()));
    let file = NodeFile::parse(&text, FILE).map_err(|e| e.to_string())?;
    if let Some(password) = model.access.password().filter(|_| needs_password(node, &file)) {
        text = template::set(&text, "access", "requirepass", password.reveal());
    }
    Ok((text, file))
}

/// Whether the password is all that the node can prove itself with.
fn needs_password(node: &Planned, file: &NodeFile) -> bool {
    let has_proofs = file.peers.secret_file.is_some() || file.tls.covers(Port::Peer);
    !has_proofs && !is_this_machine(&node.host)
}

/// Issues a node's certificate if the CA's key is here, and says what is left to do.
fn certify(node: &Planned, model: &Model) -> Result<String, String> {
    let (name, host, own) = (
        node.name(),
        &node.host,
        node.path.with_file_name(certificate::DIR),
    );
    let files = format!("authority.pem, {name}.pem and {name}.key");
    let dir = model.tls.authority.as_deref().and_then(Path::parent);
    if let Some(dir) = dir.filter(|_| model.tls.node_name == TlsSection::default().node_name)
        && certificate::for_new_node(dir, &name, host)?
    {
        let (path, dir) = (node.path.display(), dir.display());
        return Ok(format!(
            "{path} needs a directory tls beside it, with {files} from {dir}.\n\n"
        ));
    }
    Ok(format!(
        "Issue a certificate for the node on the machine that has the CA key (tls/authority.key):\n  quorate certificate {name} --hosts \
         {host}\nCopy {files} from there to {}.\n\n",
        own.display()
    ))
}

/// What is left to do for each of the new nodes, of which this is one.
fn advice(node: &Planned, file: &NodeFile, model: &Model, wishes: &Wishes<'_>) -> String {
    let mut said = String::new();
    if file.peers.secret_file.is_some() {
        let secret = node.path.with_file_name(SECRET);
        let _ = write!(
            said,
            "Copy the `secret_file` of another node to {}.\n\n",
            secret.display()
        );
    }
    if needs_password(node, file) && file.access.protected_mode && model.access.password().is_none() {
        said += "To join, a node needs the cluster's password: set `requirepass` in its file, or QUORATE_REQUIREPASS. If the cluster has \
                 none, set `protected_mode = false`.\n\n";
    }
    if model.has_zones && wishes.zones.is_empty() {
        said += "The other nodes have zones, and a node without one may be lost with any of them. Set `zone` in the file, or remove it and \
                 run this again with --zones.\n\n";
    }
    said
}

/// The text with the model's settings for TLS and the secret. The files are the node's own.
fn with_security(
    mut text: String,
    Model {
        tls, peers, access, ..
    }: &Model,
) -> Result<String, String> {
    if tls.certificate.is_some() {
        text = template::with_tls(&text);
        text = template::set(&text, "tls", "node_name", tls.node_name.as_str());
        for (key, value) in [
            ("ports", Value::try_from(&tls.ports)),
            ("client_certificates", Value::try_from(tls.client_certificates)),
        ] {
            text = template::set(&text, "tls", key, value.map_err(|e| e.to_string())?);
        }
    }
    if peers.secret_file.is_some() {
        text = template::set(&text, "peers", "secret_file", SECRET);
    }
    if peers.allow_unproven {
        text = template::set(&text, "peers", "allow_unproven", true);
    }
    if !access.protected_mode {
        text = template::set(&text, "access", "protected_mode", false);
    }
    Ok(text)
}

/// The IP address at which the cluster's nodes can reach this machine, and the seed that it was found by.
fn own_ip<'a>(runtime: &tokio::runtime::Runtime, seeds: &'a [String]) -> Result<(IpAddr, &'a str), String> {
    let mut failed = String::from("--join needs at least one address");
    for seed in seeds {
        let found = runtime.block_on(async { tokio::time::timeout(LOOK_UP_TIMEOUT, look_up(seed)).await });
        let found = found.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()));
        match found.and_then(|found| ip_towards(found[0])) {
            Ok(ip) => return Ok((ip, seed)),
            Err(e) => failed = format!("--join: no route to {seed}: {e}"),
        }
    }
    Err(failed)
}

/// The address of this machine that others see when it connects to them. Nothing is sent.
fn ip_towards(other: SocketAddr) -> io::Result<IpAddr> {
    let any: IpAddr = if other.is_ipv4() {
        Ipv4Addr::UNSPECIFIED.into()
    } else {
        Ipv6Addr::UNSPECIFIED.into()
    };
    let socket = UdpSocket::bind((any, 0))?;
    socket.connect(other)?;
    Ok(socket.local_addr()?.ip())
}

/// The model's ports, all moved by the same distance, so that clients use `base`.
fn moved(model: &Model, base: u16) -> Option<Ports> {
    let distance = i32::from(base) - i32::from(model.ports[0].1);
    let port = |&(key, port): &(&'static str, u16)| {
        let port = u16::try_from(i32::from(port) + distance).ok()?;
        (port > 0).then_some((key, port))
    };
    model.ports.iter().map(port).collect()
}

/// The model's ports: moved to `base` if there is one, and on until they are free on this machine. That of a seed is not free, even while
/// it is down.
fn free_ports(ip: IpAddr, model: &Model, base: Option<u16>) -> Result<Ports, String> {
    let first = base.unwrap_or(model.ports[0].1);
    let is_free = |&(_, port): &(&str, u16)| {
        let address = SocketAddr::new(ip, port);
        !model.seeds.contains(&address.to_string()) && TcpListener::bind(address).is_ok()
    };
    let mut all = (first..first.saturating_add(PORTS_TRIED)).filter_map(|base| moved(model, base));
    all.find(|ports| ports.iter().all(is_free)).ok_or_else(|| {
        format!("there are no free ports for a node from {first} on; choose others with --base-port")
    })
}

fn text(Planned { host, ports, path }: &Planned, seeds: &[String]) -> Result<String, String> {
    let base = ports[0].1;
    let mut text = TEMPLATE.replace("cluster-configs/new-node.toml", &path.display().to_string());
    // The examples for further ports, which follow 7004 in steps of 100.
    for offset in (300..=700).step_by(100) {
        if let Some(port) = base.checked_add(offset) {
            let example = format!("\"127.0.0.1:{}\"", 7004 + offset);
            text = text.replace(&example, &Value::from(address(host, port)?).to_string());
        }
    }
    for (key, port) in ports {
        text = template::set(&text, "node", key, address(host, *port)?);
    }
    text = template::set(&text, "node", "join", seeds.to_vec());
    // Several nodes may be started in one directory, so theirs is named after the file.
    let name = path.file_stem().filter(|_| !path.ends_with(FILE));
    let name = name.map_or_else(|| format!("node-{base}"), |name| name.display().to_string());
    Ok(template::set(
        &text,
        "node",
        "data_dir",
        format!("./quorate-{name}"),
    ))
}

#[cfg(test)]
mod tests {
    use quorate::config::ClientCertificates;

    use super::*;

    const SHIPPED: &str = include_str!("../../cluster-configs/three-nodes.toml");

    /// Writes the file of a node like those of a cluster. Returns what was said, and the file.
    fn like(cluster: &str, dir: &Path, by_tls: bool) -> Result<(String, NodeFile), String> {
        let file = dir.join("quorate.toml");
        std::fs::write(&file, cluster).expect("it can be written");
        let wishes = Wishes {
            seeds: &["127.0.0.1:7101".into()],
            like: Some(&file),
            count: 1,
            by_tls,
            ..Wishes::default()
        };
        let said = init(&dir.join("new"), &wishes)?;
        let text = std::fs::read_to_string(dir.join("new").join(FILE)).expect("it was written");
        Ok((said, NodeFile::parse(&text, FILE).expect("valid")))
    }

    #[test]
    fn a_written_file_is_valid_and_explains_its_keys() {
        let seeds = ["127.0.0.1:7101", "db2:7101"].map(String::from);
        let (path, model) = (Path::new("new/node.toml"), Model::usual("db2:6479"));
        for ip in [IpAddr::from(Ipv4Addr::LOCALHOST), Ipv6Addr::LOCALHOST.into()] {
            let (host, ports, path) = (ip.to_string(), model.ports.clone(), path.into());
            let text = text(&Planned { host, ports, path }, &seeds).expect("a host");
            let node = NodeFile::parse(&text, FILE).expect("valid");
            assert_eq!(node.join, seeds);
            assert_eq!(node.section.client, SocketAddr::new(ip, 6379));
            assert!(text.contains("quorate server --config new/node.toml"), "{text}");
            assert!(
                text.contains("\n# zone = ") && text.contains(":6679\"\n"),
                "{text}"
            );
        }
        let beyond = free_ports(Ipv4Addr::LOCALHOST.into(), &model, Some(65_400));
        assert!(beyond.is_err_and(|why| why.contains("--base-port")));
    }

    #[test]
    fn the_file_goes_into_the_directory_and_replaces_none() {
        let dir = tempfile::tempdir().expect("a directory can be made");
        let (said, node) = like(SHIPPED, dir.path(), false).expect("it is written");
        assert!(
            said.ends_with("/new/node.toml\n") && node.tls.ports.is_empty(),
            "{said}"
        );
        assert!(like(SHIPPED, dir.path(), false).is_err_and(|why| why.contains("exists already")));
        let wishes = Wishes {
            seeds: &["db1".into()],
            ..Wishes::default()
        };
        assert!(
            init(dir.path(), &wishes).is_err_and(|why| why.contains("--join: \"db1\" is not an address"))
        );
    }

    #[test]
    fn nodes_for_other_machines_need_no_edit() {
        let dir = tempfile::tempdir().expect("a directory can be made");
        let (secured, open) = (dir.path().join("secured.toml"), dir.path().join("open.toml"));
        template::write(&secured, &template::with_tls(SHIPPED), false).expect("it is written");
        template::write(
            &open,
            &template::set(SHIPPED, "access", "requirepass", "sesame"),
            true,
        )
        .expect("it is written");
        let files = certificate::for_cluster(&[], 3).expect("they can be made");
        certificate::write(&dir.path().join("tls"), &files).expect("they are written");
        for (like, hosts) in [(&secured, ["db4", "db5"]), (&open, ["db6", "db7"])] {
            let wishes = Wishes {
                hosts: &hosts.map(String::from),
                count: 2,
                zones: &["a".into(), "b".into()],
                like: Some(like),
                ..Wishes::default()
            };
            let said = init(dir.path(), &wishes).expect("they are written");
            let (host, path) = (hosts[1], dir.path().join(format!("{}.toml", hosts[1])));
            assert!(
                said.contains(&format!("  {host}: quorate server --config {}", path.display())),
                "{said}"
            );
            let text = std::fs::read_to_string(&path).expect("it was written");
            let node = NodeFile::parse(&text, &path.display().to_string()).expect("valid");
            assert_eq!(node.section.client_address(), format!("{host}:7001"));
            assert_eq!((node.section.zone.as_deref(), node.join.len()), (Some("b"), 3));
            assert_eq!(text.contains("sesame"), like == &open);
            assert_eq!(
                node.tls.certificate_of(0).is_some_and(|(file, _)| file.exists()),
                like == &secured
            );
        }
    }

    #[test]
    fn the_node_of_a_cluster_with_tls_gets_a_certificate_of_its_own() {
        let dir = tempfile::tempdir().expect("a directory can be made");
        let (said, node) = like(SHIPPED, dir.path(), true).expect("it is written");
        let name = format!("node-127.0.0.1-{}", node.section.client.port());
        let (certificate, _) = node.tls.certificate_of(1).expect("it has one");
        assert_eq!(certificate, Path::new("tls").join(format!("{name}.pem")));
        let command = format!("quorate certificate {name} --hosts 127.0.0.1\n");
        assert!(said.contains(&command) && said.contains("/new/tls"), "{said}");
    }

    #[test]
    fn a_node_gets_the_ports_and_the_protection_of_the_others() {
        let mut cluster = template::set(&template::with_tls(SHIPPED), "tls", "ports", vec!["peer"]);
        cluster = template::set(&cluster, "tls", "client_certificates", "optional");
        for key in ["secret_file", "memcached", "tls_client"] {
            cluster = cluster.replace(&format!("\n# {key} = "), &format!("\n{key} = "));
        }
        let dir = tempfile::tempdir().expect("a directory can be made");
        let (said, node) = like(&cluster, dir.path(), false).expect("it is written");
        let section = &node.section;
        let further = [section.memcached, section.tls.client, section.redis_cluster];
        let offsets = further.map(|address| address.map(|address| address.port() - section.client.port()));
        assert_eq!(offsets, [Some(300), Some(500), None]);
        assert_eq!(node.tls.ports, [Port::Peer]);
        assert_eq!(node.tls.client_certificates, ClientCertificates::Optional);
        assert!(
            node.peers.secret_file.is_some() && said.contains("/new/cluster.secret"),
            "{said}"
        );
    }
}
