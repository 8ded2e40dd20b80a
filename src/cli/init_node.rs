//! `quorate init node`: writes the config file of a node that joins a running cluster.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpListener, UdpSocket};
use std::path::{Path, PathBuf};
use std::time::Duration;

use quorate::config::{NodeFile, check_address};
use quorate::host::look_up;

use super::{certificate, init};

const FILE: &str = "node.toml";
/// Explains every key.
const TEMPLATE: &str = include_str!("../../cluster-configs/new-node.toml");
const LOOK_UP_TIMEOUT: Duration = Duration::from_secs(2);
/// How many ports to try before giving up.
const PORTS_TRIED: u16 = 99;

/// Writes the file into the directory in `arguments`. `seeds` are peer addresses of running nodes, `base` is the first port to use. `by_tls`:
/// the cluster's ports take only TLS.
pub fn init(arguments: &[String], seeds: &[String], base: u16, by_tls: bool) -> Result<String, String> {
    let dir = match arguments {
        [] => PathBuf::from("."),
        [dir] => PathBuf::from(dir),
        _ => return Err("give one directory: quorate init node --join HOST:PEER_PORT DIR".into()),
    };
    for seed in seeds {
        check_address(seed).map_err(|why| format!("--join: {why}"))?;
    }
    let ip = own_ip(seeds)?;
    let free = (base..base.saturating_add(PORTS_TRIED)).find(|base| are_free(ip, *base));
    let base = free.ok_or_else(|| format!("--base-port {base}: no free ports for a node from here on"))?;
    let path = dir.join(FILE);
    let mut text = text(&path, ip, base, seeds)?;
    // Of all nodes of the cluster, no other has this address and port.
    let name = format!("node-{ip}-{base}").replace(':', "-");
    if by_tls {
        text = init::with_tls(&text).replace("tls/node-4.", &format!("tls/{name}."));
        NodeFile::parse(&text, FILE).map_err(|e| e.to_string())?;
    }
    init::write(&path, &text, false)?;
    let file = path.display();
    let start = format!("Start the node:\n  quorate server --config {file}\n");
    Ok(if by_tls {
        let dir = path.with_file_name(certificate::DIR);
        let dir = dir.display();
        format!(
            "Wrote {file}.\n\n\
             Issue a certificate for the node on the machine that has the CA key (tls/authority.key):\n  quorate certificate {name} \
             --hosts {ip}\n\
             Copy authority.pem, {name}.pem and {name}.key from there to {dir}.\n\n{start}"
        )
    } else if ip.is_loopback() {
        format!("Wrote {file}.\n\n{start}")
    } else {
        format!(
            "Wrote {file}.\n\n\
             {start}\n\
             If the cluster uses TLS between nodes (the default of `quorate init HOST…`), remove the file and run this again with --tls.\n"
        )
    })
}

/// The IP address at which the cluster's nodes can reach this machine.
fn own_ip(seeds: &[String]) -> Result<IpAddr, String> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime = runtime.map_err(|e| e.to_string())?;
    let mut failed = String::from("--join needs at least one address");
    for seed in seeds {
        let found = runtime.block_on(async { tokio::time::timeout(LOOK_UP_TIMEOUT, look_up(seed)).await });
        let found = found.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()));
        match found.and_then(|found| ip_towards(found[0])) {
            Ok(ip) => return Ok(ip),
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

/// The node's ports: for Redis clients, peers, monitoring, memcached clients, and Redis clients in cluster mode.
fn ports(base: u16) -> Option<[u16; 5]> {
    let last = base.checked_add(400)?;
    (base > 0).then_some([base, base + 100, base + 200, base + 300, last])
}

fn are_free(ip: IpAddr, base: u16) -> bool {
    let is_free = |port: u16| TcpListener::bind((ip, port)).is_ok();
    ports(base).is_some_and(|ports| ports.into_iter().all(is_free))
}

fn text(path: &Path, ip: IpAddr, base: u16, seeds: &[String]) -> Result<String, String> {
    let ports = ports(base).ok_or_else(|| format!("--base-port {base}: ports must be 1 to 65535"))?;
    let [client, peer, admin, memcached, redis_cluster] = ports.map(|port| SocketAddr::new(ip, port));
    let further = |line: &str, key: &str, offset: u16| match base.checked_add(offset) {
        Some(port) => format!("{key} = \"{}\"", SocketAddr::new(ip, port)),
        None => line.into(),
    };
    let mut text = String::new();
    for line in TEMPLATE.lines() {
        let key = line.split_once(" = ").map_or(line, |(key, _)| key);
        let line = match key {
            "join" => format!("join = {seeds:?}"),
            "client" => format!("client = \"{client}\""),
            "peer" => format!("peer = \"{peer}\""),
            "admin" => format!("admin = \"{admin}\""),
            "# memcached" => format!("# memcached = \"{memcached}\""),
            "# redis_cluster" => format!("# redis_cluster = \"{redis_cluster}\""),
            "# tls_client" => further(line, key, 500),
            "# tls_admin" => further(line, key, 600),
            "# tls_memcached" => further(line, key, 700),
            "data_dir" => format!("data_dir = \"./quorate-node-{base}\""),
            _ => line.replace("cluster-configs/new-node.toml", &path.display().to_string()),
        };
        text += &line;
        text.push('\n');
    }
    NodeFile::parse(&text, FILE).map_err(|e| e.to_string())?;
    Ok(text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_written_file_is_valid_and_explains_its_keys() {
        let seeds = ["127.0.0.1:7101", "db2:7101"].map(String::from);
        let ip = own_ip(&seeds[..1]).expect("this machine");
        assert!(ip.is_loopback(), "{ip}");
        let path = Path::new("new/node.toml");
        for ip in [ip, Ipv6Addr::LOCALHOST.into()] {
            let text = text(path, ip, 7004, &seeds).expect("valid");
            let node = NodeFile::parse(&text, FILE).expect("valid");
            assert_eq!(node.join, seeds);
            assert_eq!(node.section.peer, SocketAddr::new(ip, 7104));
            assert!(text.contains("quorate server --config new/node.toml"), "{text}");
            assert!(text.contains("\n# zone = "), "{text}");
        }
        assert!(text(path, ip, 65_400, &seeds).is_err_and(|why| why.contains("--base-port")));
    }

    #[test]
    fn the_file_goes_into_the_directory_and_replaces_none() {
        let dir = tempfile::tempdir().expect("a directory can be made");
        let new = dir.path().join("new").display().to_string();
        let seeds = ["127.0.0.1:7101".to_string()];
        let said = init(std::slice::from_ref(&new), &seeds, 7004, false).expect("it is written");
        assert!(said.contains(&format!("--config {new}/node.toml")), "{said}");
        let again = init(&[new], &seeds, 7004, false);
        assert!(again.is_err_and(|why| why.contains("exists already")));
        let wrong = init(&[], &["db1".into()], 7001, false);
        assert!(wrong.is_err_and(|why| why.contains("--join: \"db1\" is not an address")));
    }

    #[test]
    fn the_node_of_a_cluster_with_tls_gets_a_certificate_of_its_own() {
        let dir = tempfile::tempdir().expect("a directory can be made");
        let new = dir.path().join("new").display().to_string();
        let seeds = ["127.0.0.1:7101".to_string()];
        let said = init(std::slice::from_ref(&new), &seeds, 7004, true).expect("it is written");
        let text = std::fs::read_to_string(dir.path().join("new").join(FILE)).expect("it was written");
        let node = NodeFile::parse(&text, FILE).expect("valid");
        let name = format!("node-127.0.0.1-{}", node.section.client.port());
        let (certificate, _) = node.tls.certificate_of(1).expect("it has one");
        assert_eq!(certificate, Path::new("tls").join(format!("{name}.pem")));
        let command = format!("quorate certificate {name} --hosts 127.0.0.1\n");
        assert!(
            said.contains(&command) && said.contains(&format!("{new}/tls")),
            "{said}"
        );
    }
}
