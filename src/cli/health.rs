//! `quorate health`: asks the node on this machine for its health, at its admin port. Container images have no other program that could.
//!
//! A running node keeps its old password and certificate when their files go wrong, and couldn't start again then. A probe that failed
//! for that reason would have all pods of a cluster killed. So this reads no secret and verifies no certificate; it reveals nothing either.

use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::process::ExitCode;
use std::time::Duration;

use clap::{Args, ValueEnum};
use quorate::config::{NodeSection, Port};
use quorate::host::tls::Connector;
use quorate::host::{Network, Stream, Tcp};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::out::{self, Exit, wrong};
use super::source::{Role, Source};

/// Time for the node's answer.
const TIMEOUT: Duration = Duration::from_secs(3);

#[derive(Debug, Args)]
pub struct HealthOptions {
    /// Which check to run.
    #[arg(value_enum, default_value_t = Check::Ready)]
    check: Check,
    /// The options with which the node runs.
    #[command(flatten)]
    source: Source,
}

#[derive(Debug, Clone, Copy, ValueEnum)]
enum Check {
    /// Liveness: the process responds.
    Live,
    /// Startup: the node has joined its cluster, and has found leaders at least once.
    Started,
    /// Readiness: clients can use at least half of the shards through the node.
    Ready,
    /// This node may be stopped now: all groups keep their quorums, and it would start again.
    Stop,
    /// Rolling restart: it is safe to start or stop the next node. This one has caught up and any other may be stopped, or others have
    /// yet to start.
    Next,
    /// Readiness for Kubernetes: the node is ready, and has caught up with its groups since it started.
    CaughtUp,
}

impl Check {
    fn route(self) -> &'static str {
        match self {
            Check::Live => "/health/live",
            Check::Started => "/health/started",
            Check::Ready => "/health/ready",
            Check::Stop => "/health/stop",
            Check::Next => "/health/next",
            Check::CaughtUp => "/health/caught-up",
        }
    }
}

/// The admin port of a node on this machine.
struct Door {
    address: String,
    tls: Option<Connector>,
}

pub fn run(options: &HealthOptions) -> Exit {
    let door = Door::find(options).map_err(wrong)?;
    let runtime = crate::cli::runtime()?;
    let asking = async { tokio::time::timeout(TIMEOUT, door.ask(options.check.route())).await };
    let answer = runtime
        .block_on(asking)
        .unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()));
    // Dropping it would wait for a DNS lookup that hangs, and a probe would be killed before it has told why it fails.
    runtime.shutdown_background();
    match answer {
        Ok((is_healthy, text)) => Ok(out::finish(&text, u8::from(!is_healthy))),
        // TLS gives this kind when the node refuses the certificate of this side, which only a living one can do.
        Err(e) if matches!(options.check, Check::Live) && e.kind() == io::ErrorKind::InvalidData => {
            out::error(format_args!("warning: {} responds, but {e}", door.address));
            Ok(ExitCode::SUCCESS)
        }
        Err(e) => Err(format!("{}: {e}", door.address).into()),
    }
}

impl Door {
    fn find(options: &HealthOptions) -> Result<Door, String> {
        let (id, section, tls) = match options.source.without_secrets().find_existing()?.role {
            Role::Bootstrap(config, id) => (
                id,
                config.node(id).map_err(|e| e.to_string())?.clone(),
                config.tls,
            ),
            Role::Joins(node) => (0, node.section, node.tls),
        };
        let certificate = tls.certificate_of(id);
        let connector = (tls.covers(Port::Admin)).then(|| Connector::unverified(certificate.as_ref()));
        Ok(Door {
            address: address(&section),
            tls: connector.transpose().map_err(|e| e.to_string())?,
        })
    }

    /// Asks for a route. Returns whether the answer is 200, and its text.
    async fn ask(&self, route: &str) -> io::Result<(bool, String)> {
        let mut stream = self.connect().await?;
        let request = format!("GET {route} HTTP/1.0\r\n\r\n");
        stream.write_all(request.as_bytes()).await?;
        let mut answer = String::new();
        stream.read_to_string(&mut answer).await?;
        parse(&answer).ok_or_else(|| io::Error::other("this is not the admin port of a node"))
    }

    async fn connect(&self) -> io::Result<Stream> {
        match &self.tls {
            Some(connector) => connector.connect(&self.address).await,
            None => Tcp.connect(&self.address).await,
        }
    }
}

/// Where the node's admin port is reached from its own machine.
fn address(section: &NodeSection) -> String {
    let mut addresses = section.addresses().into_iter();
    let written = addresses.find(|(key, _)| *key == "admin");
    let written = written.map_or_else(|| section.admin.to_string(), |(_, address)| address);
    match written.parse::<SocketAddr>() {
        Ok(ip) if ip.ip().is_unspecified() => {
            let local = if ip.is_ipv4() {
                Ipv4Addr::LOCALHOST.into()
            } else {
                Ipv6Addr::LOCALHOST.into()
            };
            SocketAddr::new(local, ip.port()).to_string()
        }
        _ => written,
    }
}

/// Whether an HTTP answer has the code 200, and its text.
fn parse(answer: &str) -> Option<(bool, String)> {
    let (head, text) = answer.split_once("\r\n\r\n")?;
    let code = head.strip_prefix("HTTP/1.")?.split(' ').nth(1)?;
    Some((code == "200", text.into()))
}

#[cfg(test)]
mod tests {
    use quorate::config::Config;

    use super::*;

    #[test]
    fn a_node_that_listens_everywhere_is_asked_on_its_own_machine() {
        let shipped = include_str!("../../cluster-configs/three-nodes.toml");
        let admin_of = |written: &str| {
            let text = shipped.replace("admin = \"127.0.0.1:7201\"", &format!("admin = \"{written}\""));
            let config = Config::parse(&text, "t.toml").expect("valid");
            address(&config.nodes[0])
        };
        assert_eq!(admin_of("0.0.0.0:7201"), "127.0.0.1:7201");
        assert_eq!(admin_of("[::]:7201"), "[::1]:7201");
        assert_eq!(admin_of("db1:7201"), "db1:7201");
        assert_eq!(admin_of("192.0.2.1:7201"), "192.0.2.1:7201");
    }

    #[test]
    fn only_the_code_200_is_healthy() {
        let answer = |head: &str| parse(&format!("{head}\r\ncontent-length: 6\r\n\r\nready\n"));
        assert_eq!(answer("HTTP/1.0 200 OK"), Some((true, "ready\n".into())));
        assert_eq!(
            answer("HTTP/1.1 503 Service Unavailable"),
            Some((false, "ready\n".into()))
        );
        assert_eq!(answer("-ERR unknown command"), None);
    }
}
