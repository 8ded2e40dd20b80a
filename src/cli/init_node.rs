//! `quorate init node`: writes the config file of a node that joins a running cluster.

use std::fmt::Write;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpListener, UdpSocket};
use std::path::{Path, PathBuf};
use std::time::Duration;

use quorate::config::{NodeFile, Port, check_address};
use quorate::host::look_up;
use toml::Value;

use super::init_model::Model;
use super::{certificate, template};

const FILE: &str = "node.toml";
/// Explains every key.
const TEMPLATE: &str = include_str!("../../cluster-configs/new-node.toml");
const LOOK_UP_TIMEOUT: Duration = Duration::from_secs(2);
/// How many ports to try before giving up.
const PORTS_TRIED: u16 = 99;

/// The file with the secret of the peers, beside the config file.
const SECRET: &str = "cluster.secret";

/// What the user has said about the new node.
pub struct Wishes<'a> {
    /// Peer addresses of running nodes.
    pub seeds: &'a [String],
    /// The config file of another node.
    pub like: Option<&'a Path>,
    /// The first port to try for Redis clients.
    pub base: Option<u16>,
    /// All of the cluster's ports take only TLS.
    pub by_tls: bool,
}

/// Writes the file into the directory in `arguments`.
pub fn init(arguments: &[String], wishes: &Wishes<'_>) -> Result<String, String> {
    let dir = match arguments {
        [] => PathBuf::from("."),
        [dir] => PathBuf::from(dir),
        _ => return Err("give one directory: quorate init node --join HOST:PEER_PORT DIR".into()),
    };
    for seed in wishes.seeds {
        check_address(seed).map_err(|why| format!("--join: {why}"))?;
    }
    let runtime = super::runtime().map_err(|e| e.to_string())?;
    let (ip, seed) = own_ip(&runtime, wishes.seeds)?;
    let path = dir.join(FILE);
    let mut said = format!("Wrote {}.\n\n", path.display());
    let model = match wishes.like {
        Some(file) => Model::of_file(file)?,
        None => runtime.block_on(Model::ask(seed)).unwrap_or_else(|why| {
            let _ = write!(
                said,
                "It has only the usual three ports, because the cluster didn't tell its own ({why}). If the nodes have further ports, TLS \
                 or a secret, remove the file and run this again with --like and the config file of one of them.\n\n"
            );
            Model::usual(seed)
        }),
    };
    let ports = free_ports(ip, &model, wishes.base, wishes.seeds)?;
    let mut text = text(&path, ip, &ports, wishes.seeds);
    // Of all nodes of the cluster, no other has this address and port.
    let name = format!("node-{ip}-{}", ports[0].1).replace(':', "-");
    text = with_security(text, &model)?;
    if !model.token.is_empty() {
        text = text.replace("\n# [cluster]\n", "\n[cluster]\n");
        text = template::set(&text, "cluster", "token", model.token.as_str());
    }
    if wishes.by_tls {
        text = template::with_tls(&text);
    }
    let text = text.replace("tls/node-4.", &format!("tls/{name}."));
    let node = NodeFile::parse(&text, FILE).map_err(|e| e.to_string())?;
    template::write(&path, &text, false)?;
    if node.tls.certificate.is_some() {
        let _ = write!(
            said,
            "Issue a certificate for the node on the machine that has the CA key (tls/authority.key):\n  quorate certificate {name} \
             --hosts {ip}\n\
             Copy authority.pem, {name}.pem and {name}.key from there to {}.\n\n",
            dir.join(certificate::DIR).display()
        );
    }
    if node.peers.secret_file.is_some() {
        let _ = write!(
            said,
            "Copy the `secret_file` of another node to {}.\n\n",
            dir.join(SECRET).display()
        );
    }
    let has_proofs = node.peers.secret_file.is_some() || node.tls.covers(Port::Peer);
    if !has_proofs && node.access.protects_from(ip) {
        said += "To join, the node needs the cluster's password: set `requirepass` in its file, or QUORATE_REQUIREPASS. If the cluster has \
                 none, set `protected_mode = false`.\n\n";
    }
    Ok(format!(
        "{said}Start the node:\n  quorate server --config {}\n",
        path.display()
    ))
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

/// The model's ports, all moved by the same distance: to `base` if there is one, and on until they are free on this machine. That of a
/// seed is not free, even while it is down.
fn free_ports(
    ip: IpAddr,
    model: &Model,
    base: Option<u16>,
    seeds: &[String],
) -> Result<Vec<(&'static str, u16)>, String> {
    let client = model.ports[0].1;
    let first = base.unwrap_or(client);
    let moved = |base: u16| {
        let free = |&(key, port): &(&'static str, u16)| {
            let port = u16::try_from(i32::from(port) - i32::from(client) + i32::from(base)).ok()?;
            let address = SocketAddr::new(ip, port);
            (port > 0 && !seeds.contains(&address.to_string()) && TcpListener::bind(address).is_ok())
                .then_some((key, port))
        };
        model.ports.iter().map(free).collect()
    };
    let found = (first..first.saturating_add(PORTS_TRIED)).find_map(moved);
    found.ok_or_else(|| {
        format!("there are no free ports for a node from {first} on; choose others with --base-port")
    })
}

fn text(path: &Path, ip: IpAddr, ports: &[(&str, u16)], seeds: &[String]) -> String {
    let base = ports[0].1;
    let mut text = TEMPLATE.replace("cluster-configs/new-node.toml", &path.display().to_string());
    // The examples for further ports, which follow 7004 in steps of 100.
    for offset in (300..=700).step_by(100) {
        if let Some(port) = base.checked_add(offset) {
            let example = format!("\"127.0.0.1:{}\"", 7004 + offset);
            text = text.replace(&example, &format!("\"{}\"", SocketAddr::new(ip, port)));
        }
    }
    for (key, port) in ports {
        text = template::set(&text, "node", key, SocketAddr::new(ip, *port).to_string());
    }
    text = template::set(&text, "node", "join", seeds.to_vec());
    template::set(&text, "node", "data_dir", format!("./quorate-node-{base}"))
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
            base: None,
            by_tls,
        };
        let said = init(&[dir.join("new").display().to_string()], &wishes)?;
        let text = std::fs::read_to_string(dir.join("new").join(FILE)).expect("it was written");
        Ok((said, NodeFile::parse(&text, FILE).expect("valid")))
    }

    #[test]
    fn a_written_file_is_valid_and_explains_its_keys() {
        let seeds = ["127.0.0.1:7101", "db2:7101"].map(String::from);
        let (path, model) = (Path::new("new/node.toml"), Model::usual("db2:6479"));
        for ip in [Ipv4Addr::LOCALHOST.into(), Ipv6Addr::LOCALHOST.into()] {
            let text = text(path, ip, &model.ports, &seeds);
            let node = NodeFile::parse(&text, FILE).expect("valid");
            assert_eq!(node.join, seeds);
            assert_eq!(node.section.client, SocketAddr::new(ip, 6379));
            assert!(text.contains("quorate server --config new/node.toml"), "{text}");
            assert!(
                text.contains("\n# zone = ") && text.contains(":6679\"\n"),
                "{text}"
            );
        }
        let beyond = free_ports(Ipv4Addr::LOCALHOST.into(), &model, Some(65_400), &[]);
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
            like: None,
            base: None,
            by_tls: false,
        };
        assert!(init(&[], &wishes).is_err_and(|why| why.contains("--join: \"db1\" is not an address")));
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
