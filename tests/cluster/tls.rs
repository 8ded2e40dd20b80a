//! TLS for clients and between nodes, and the secret of a cluster: with real certificates, which are replaced while the cluster runs.

use std::fs;
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::path::Path;
use std::time::Duration;

use quorate::host::files::Share;
use quorate::host::system_clock;
use quorate::host::tls::Authority;
use redis::{ClientTlsConfig, Commands, Connection, RedisResult, TlsCertificates};

use super::lone::Lone;
use super::proxy::{call, connected};
use test_support::elections::allow_elections;
use test_support::nodes::{NODES, Nodes, free_port};
use test_support::proxy::Proxy;
use test_support::wait::{eventually, now};
use test_support::wire::{Client, Reply};

/// Longer than nodes need to notice that files have changed, and to be sure of an error.
const RENEWED: Duration = Duration::from_secs(30);
const HALF_OPEN: usize = 1000;
const DAY: u64 = 86_400_000;
const SECRET: &str = "0123456789abcdef0123456789abcdef\n";

/// Lets nodes link by TLS, and gives each a further port for clients.
fn secured(text: &str) -> String {
    let mut text = text.replace("# ports = []", "ports = [\"peer\"]");
    for key in ["certificate", "key", "authority"] {
        text = text.replace(&format!("\n# {key} = "), &format!("\n{key} = "));
    }
    for node in NODES {
        let id = format!("\nid = {node}\n");
        text = text.replace(&id, &format!("{id}tls_client = \"127.0.0.1:{}\"\n", free_port()));
    }
    text
}

/// Writes the files of all nodes. The certificates are as old as `age` says, in milliseconds.
fn certify(dir: &Path, authority: &Authority, trusted: &[&Authority], age: u64) {
    let dir = dir.join("tls");
    fs::create_dir_all(&dir).expect("a directory can be made");
    let write = |name: String, text: &str| fs::write(dir.join(name), text).expect("a file can be written");
    let all: String = trusted.iter().map(|authority| authority.certificate()).collect();
    write("authority.pem".into(), &all);
    let then = system_clock()() - age;
    for node in NODES {
        let name = format!("node-{node}");
        let issued = authority.for_node(&name, &["127.0.0.1"], "quorate-node", then);
        let issued = issued.expect("it is issued");
        write(format!("{name}.key"), &issued.key);
        write(format!("{name}.pem"), &issued.certificate);
    }
}

fn authority() -> Authority {
    Authority::new("test", system_clock()()).expect("it is made")
}

fn tls_address(nodes: &Nodes, node: u64) -> SocketAddr {
    let section = nodes.config.node(node).expect("the config has it");
    section.tls.client.expect("it has a port for TLS")
}

/// Connects as an ordinary client that trusts only this authority.
fn connect(nodes: &Nodes, node: u64, authority: &Authority) -> RedisResult<Connection> {
    let certificates = TlsCertificates {
        client_tls: None,
        root_cert: Some(authority.certificate().into()),
    };
    let url = format!("rediss://{}", tls_address(nodes, node));
    redis::Client::build_with_tls(url, certificates)?.get_connection()
}

fn start(authority: &Authority) -> Nodes {
    let mut nodes = Nodes::prepare(|text| secured(&text));
    certify(nodes.dir.path(), authority, &[authority], 0);
    nodes.start_all();
    nodes
}

#[test]
fn certificates_are_replaced_while_clients_stay_connected() {
    allow_elections();
    let (old, new) = (authority(), authority());
    let mut nodes = start(&old);
    let mut client = connect(&nodes, 1, &old).expect("it is trusted");
    let () = client.set("k", "v").expect("it is served");
    assert!(
        connect(&nodes, 1, &new).is_err(),
        "the client doesn't know this certificate"
    );
    let mut plain = Client::open(tls_address(&nodes, 1)).expect("the port takes connections");
    let reply = plain.call(&["PING"]).expect("an answer");
    assert!(
        matches!(&reply, Reply::Error(why) if why.contains("takes only TLS")),
        "{reply:?}"
    );

    let file = nodes.dir.path().join("tls/authority.pem");
    let proxy = Proxy::start(
        &[tls_address(&nodes, 1)],
        &["--cacert", file.to_str().expect("a plain name")],
    );
    let is_ready = || proxy.get("/health/ready").ends_with("ready\n").then_some(());
    eventually("the proxy trusts the old authority", RENEWED, is_ready);

    certify(nodes.dir.path(), &new, &[&old, &new], 0);
    for node in NODES {
        eventually("the new certificate is in use", RENEWED, || {
            connect(&nodes, node, &new).ok()
        });
    }
    eventually("the proxy trusts the new one", RENEWED, is_ready);
    let kept: String = client.get("k").expect("the connection is still there");
    assert_eq!(kept, "v");
    // It links with the new certificates.
    nodes.kill(3);
    nodes.start_node(3);
    let kept: String = connect(&nodes, 3, &new)
        .expect("it is back")
        .get("k")
        .expect("it is served");
    assert_eq!(kept, "v");
}

#[test]
fn a_client_is_the_user_that_its_certificate_names() {
    let authority = authority();
    let wants_certificates = |text: String| {
        let off = "# client_certificates = \"off\"";
        secured(&text).replace(off, "client_certificates = \"optional\"")
    };
    let mut nodes = Nodes::prepare(wants_certificates);
    certify(nodes.dir.path(), &authority, &[&authority], 0);
    nodes.start_all();
    let mut plain = nodes.client(1);
    let made = plain.call(&["ACL", "SETUSER", "ann", "on", "~a:*", "+@all"]);
    assert!(made.expect("an answer").is_ok());
    let user_of = |name: &str| -> RedisResult<String> {
        let issued = authority.for_client(name, system_clock()());
        let issued = issued.expect("it is issued");
        let certificates = TlsCertificates {
            client_tls: Some(ClientTlsConfig {
                client_cert: issued.certificate.into(),
                client_key: issued.key.into(),
            }),
            root_cert: Some(authority.certificate().into()),
        };
        let url = format!("rediss://{}", tls_address(&nodes, 2));
        let mut client = redis::Client::build_with_tls(url, certificates)?.get_connection()?;
        redis::cmd("ACL").arg("WHOAMI").query(&mut client)
    };
    assert_eq!(user_of("ann").expect("it is served"), "ann");
    assert_eq!(user_of("bob").expect("it is served"), "default");
    a_connection_of_a_proxy_is_one_user_at_all_nodes(&nodes, &authority);
}

/// New connections with the certificate of a disabled user are `default`, and so would be this connection's guests.
fn a_connection_of_a_proxy_is_one_user_at_all_nodes(nodes: &Nodes, authority: &Authority) {
    let issued = authority
        .for_client("ann", system_clock()())
        .expect("it is issued");
    let [ca, cert, key] = ["authority.pem", "ann.pem", "ann.key"]
        .map(|name| format!("{}/tls/{name}", nodes.dir.path().display()));
    fs::write(&cert, issued.certificate)
        .and_then(|()| fs::write(&key, issued.key))
        .expect("files can be written");
    let proxy = Proxy::start(
        &NODES.map(|node| tls_address(nodes, node)),
        &["--cacert", &ca, "--cert", &cert, "--key", &key],
    );
    let mut clients = connected(&proxy, 12);
    assert!(call(&mut nodes.client(1), "ACL SETUSER ann off").is_ok());
    eventually("many steps have gone to other nodes", RENEWED, || {
        for n in 0..100 {
            let reply = call(&mut clients[0], &format!("SET b:{n} 1"));
            assert!(
                matches!(&reply, Reply::Error(why) if why.starts_with("NOPERM")),
                "{reply:?}"
            );
        }
        (proxy.metric("routed_steps_total") >= 20).then_some(())
    });
}

#[test]
#[ignore = "takes long: `bash tests/long` runs it"]
fn unusable_files_are_named_in_the_log_and_leave_the_old_ones_in_use() {
    let authority = authority();
    let nodes = start(&authority);
    let refused = |text: &str| {
        let says_so = |line: &str| line.contains(text) && line.ends_with("stays in use");
        eventually(text, RENEWED, || nodes.said(1).lines().any(says_so).then_some(()));
    };
    let key = nodes.dir.path().join("tls/node-1.key");
    let other = fs::read(nodes.dir.path().join("tls/node-2.key")).expect("it was written");
    fs::write(&key, other).expect("it can be written");
    refused("node-1.key: is not the key of the certificate in ");
    assert!(connect(&nodes, 1, &authority).is_ok());
    certify(nodes.dir.path(), &authority, &[&authority], 740 * DAY);
    refused("node-1.pem: has expired on ");
    assert!(connect(&nodes, 1, &authority).is_ok());
}

#[test]
fn a_node_without_usable_certificates_does_not_start() {
    let nodes = Nodes::prepare(|text| secured(&text));
    let (code, said) = Nodes::refused(1, nodes.config_file(), None);
    assert_eq!(code, Some(1), "{said}");
    assert!(said.contains("tls/node-1.pem: cannot be read"), "{said}");
}

/// The memory of a node's process, in KiB.
fn memory(nodes: &Nodes, node: u64) -> u64 {
    let status = fs::read_to_string(format!("/proc/{}/status", nodes.pid(node))).expect("it runs");
    let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:"));
    let size = line.and_then(|line| line.split_whitespace().next());
    size.and_then(|size| size.parse().ok()).expect("a size")
}

#[test]
fn half_open_handshakes_delay_nobody_and_end_soon() {
    let _files = Share::take();
    let authority = authority();
    let nodes = start(&authority);
    drop(connect(&nodes, 1, &authority).expect("it is served"));
    let before = memory(&nodes, 1);
    let address = tls_address(&nodes, 1);
    let mut open = Vec::new();
    for n in 0..HALF_OPEN {
        let mut stream = TcpStream::connect(address).expect("the port takes connections");
        if n % 2 == 0 {
            // The beginning of a handshake.
            stream.write_all(&[22, 3, 1, 1, 0, 1]).expect("it is sent");
        }
        open.push(stream);
    }
    let begun = now();
    let mut client = connect(&nodes, 1, &authority).expect("it is served");
    let () = client.set("k", "v").expect("it is served");
    assert!(begun.elapsed() < Duration::from_secs(2), "{:?}", begun.elapsed());
    let taken = memory(&nodes, 1).saturating_sub(before);
    assert!(taken < 64 << 10, "{taken} KiB");
    for mut stream in open {
        stream.set_read_timeout(Some(RENEWED)).expect("a time limit");
        // An alert may come first.
        let mut rest = Vec::new();
        let ended = stream.read_to_end(&mut rest);
        assert!(
            !ended.is_err_and(|e| e.kind() == std::io::ErrorKind::WouldBlock),
            "it is still open"
        );
    }
}

/// What a node answers to somebody who wants to join.
fn join(address: SocketAddr) -> Vec<u8> {
    let mut stream = TcpStream::connect(address).expect("the port takes connections");
    stream.set_read_timeout(Some(RENEWED)).expect("a time limit");
    stream.write_all(b"JOIN\r\n").expect("it is sent");
    let mut answer = [0; 4];
    stream.read_exact(&mut answer).expect("an answer");
    answer.into()
}

#[test]
fn a_running_cluster_gets_a_secret_that_keeps_strangers_out() {
    allow_elections();
    let mut nodes = Nodes::start(|text| text);
    let shipped = fs::read_to_string(nodes.config_file()).expect("it was written");
    fs::write(nodes.dir.path().join("cluster.secret"), SECRET).expect("it can be written");
    let with_secret = shipped.replace("# secret_file = ", "secret_file = ");
    let introducing = with_secret.replace("# allow_unproven = false", "allow_unproven = true");
    assert_ne!(join(nodes.config.nodes[0].peer), b"KNOW");
    for text in [introducing, with_secret] {
        fs::write(nodes.config_file(), text).expect("it can be written");
        for node in NODES {
            nodes.kill(node);
            nodes.start_node(node);
            let mut other = nodes.client(node % 3 + 1);
            eventually("writes are served", RENEWED, || {
                other.call(&["SET", "k", "v"]).ok().filter(Reply::is_ok)
            });
        }
    }
    for node in &nodes.config.nodes {
        assert_eq!(
            join(node.peer),
            b"KNOW",
            "a stranger learns only that there is a secret"
        );
    }
}

#[test]
fn an_authority_that_expires_before_the_certificate_is_named() {
    let mut node = Lone::prepare();
    // It has ten of its days left.
    node.certify(&Authority::new("old", system_clock()() - 3640 * DAY).expect("it is made"));
    node.start().expect("it starts");
    let status = node.status();
    assert_eq!(
        status["certificate_expires_s"]
            .as_u64()
            .map(|left| left.div_ceil(86_400)),
        Some(10)
    );
    let named = "the authority \"old\" in authority.pem";
    assert_eq!(status["expiring_certificate"], named);
    let warns = || {
        node.said()
            .contains(&format!("{named}, which expires on"))
            .then_some(())
    };
    eventually("the log warns", RENEWED, warns);
}
