//! Addresses of nodes: a port behind an IP address or a host name.
//!
//! A name can get another IP address at any time, so no look-up happens here. A node looks up its own names when it starts
//! (`gateway/server/listening.rs`), and those of its peers whenever it connects to them (`raft/links/whereabouts.rs`).

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::PathBuf;

use serde::de::Error;
use serde::{Deserialize, Deserializer};

use super::{NodeSection, TlsPorts};
use quorate_base::NodeId;

/// Text for some of a node's addresses, with its port, by key: host names, or what the node announces.
pub(super) type Names = BTreeMap<&'static str, String>;

/// A node's section as the file has it.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct WrittenNode {
    pub id: NodeId,
    pub client: Address,
    pub peer: Address,
    pub admin: Address,
    pub memcached: Option<Address>,
    pub redis_cluster: Option<Address>,
    pub tls_client: Option<Address>,
    pub tls_memcached: Option<Address>,
    pub tls_admin: Option<Address>,
    pub announce_client: Option<Address>,
    pub announce_peer: Option<Address>,
    pub announce_admin: Option<Address>,
    pub announce_memcached: Option<Address>,
    pub announce_redis_cluster: Option<Address>,
    pub zone: Option<String>,
    #[serde(default)]
    pub threads: usize,
    #[serde(default, deserialize_with = "super::memory::bytes")]
    pub container_memory: u64,
    pub archive: Option<PathBuf>,
    #[serde(default = "default_archive_days")]
    pub archive_days: u32,
}

pub(super) fn default_archive_days() -> u32 {
    7
}

impl From<WrittenNode> for NodeSection {
    fn from(written: WrittenNode) -> NodeSection {
        let announced = [
            ("client", written.announce_client),
            ("peer", written.announce_peer),
            ("admin", written.announce_admin),
            ("memcached", written.announce_memcached),
            ("redis_cluster", written.announce_redis_cluster),
        ];
        let given = |(key, address): (_, Option<Address>)| Some((key, address?.into_text()));
        let mut names = Names::new();
        let mut ip = |key, address: Address| {
            names.extend(address.name.map(|name| (key, name)));
            address.ip
        };
        NodeSection {
            id: written.id,
            client: ip("client", written.client),
            peer: ip("peer", written.peer),
            admin: ip("admin", written.admin),
            memcached: written.memcached.map(|it| ip("memcached", it)),
            redis_cluster: written.redis_cluster.map(|it| ip("redis_cluster", it)),
            tls: TlsPorts {
                client: written.tls_client.map(|it| ip("tls_client", it)),
                memcached: written.tls_memcached.map(|it| ip("tls_memcached", it)),
                admin: written.tls_admin.map(|it| ip("tls_admin", it)),
            },
            zone: written.zone,
            threads: written.threads,
            container_memory: written.container_memory,
            archive: written.archive,
            archive_days: written.archive_days,
            names,
            announced: announced.into_iter().filter_map(given).collect(),
            announced_zone: None,
        }
    }
}

#[derive(Debug)]
pub(super) struct Address {
    /// `0.0.0.0` if there is a name.
    ip: SocketAddr,
    name: Option<String>,
}

impl Address {
    fn parse(text: &str) -> Result<Address, String> {
        if let Ok(ip) = text.parse() {
            return Ok(Address { ip, name: None });
        }
        let port = port_of_name(text).ok_or_else(|| {
            format!(
                "{text:?} is not an address such as \"db1:7001\", \"192.0.2.1:7001\" or \"[2001:db8::1]:7001\""
            )
        })?;
        Ok(Address {
            ip: (Ipv4Addr::UNSPECIFIED, port).into(),
            name: Some(text.into()),
        })
    }

    /// `host:port`.
    pub(crate) fn into_text(self) -> String {
        self.name.unwrap_or_else(|| self.ip.to_string())
    }
}

impl<'de> Deserialize<'de> for Address {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Address, D::Error> {
        let text = String::deserialize(deserializer)?;
        Address::parse(&text).map_err(D::Error::custom)
    }
}

/// Checks an address at which others are to connect: an IP address or a host name, and a port.
///
/// # Errors
/// What is wrong with it.
pub fn check_address(text: &str) -> Result<(), String> {
    let address = Address::parse(text)?;
    if address.ip.port() == 0 {
        return Err(format!("{text}: a port must be given"));
    }
    if address.name.is_none() && address.ip.ip().is_unspecified() {
        return Err(format!("{text}: not an address that others can connect to"));
    }
    Ok(())
}

/// The port behind a host name. `None` if this isn't one.
fn port_of_name(address: &str) -> Option<u16> {
    let (host, port) = address.rsplit_once(':')?;
    let fits = |c: char| c.is_alphanumeric() || matches!(c, '-' | '_' | '.');
    // Else it would be a mistyped IP address.
    let is_name = host.chars().all(fits) && host.contains(char::is_alphabetic);
    port.parse().ok().filter(|_| is_name)
}

/// The host in `host:port`.
fn host_of(address: &str) -> Option<&str> {
    address.rsplit_once(':').map(|(host, _)| host)
}

/// Whether a name from the file counts. A program may have put an IP address in its place.
fn counts(name: &str, ip: SocketAddr) -> bool {
    ip.ip().is_unspecified() && port_of_name(name) == Some(ip.port())
}

impl NodeSection {
    /// A node of the cluster of which only the addresses are known at which others reach it. It may lack the last two, those for
    /// memcached's clients and for cluster clients.
    ///
    /// # Errors
    /// Text that is no address.
    pub fn elsewhere(
        id: NodeId,
        [client, peer, admin]: [&str; 3],
        [memcached, redis_cluster]: [Option<&str>; 2],
        zone: Option<&str>,
    ) -> Result<NodeSection, String> {
        let written = WrittenNode {
            id,
            client: Address::parse(client)?,
            peer: Address::parse(peer)?,
            admin: Address::parse(admin)?,
            memcached: memcached.map(Address::parse).transpose()?,
            redis_cluster: redis_cluster.map(Address::parse).transpose()?,
            tls_client: None,
            tls_memcached: None,
            tls_admin: None,
            announce_client: None,
            announce_peer: None,
            announce_admin: None,
            announce_memcached: None,
            announce_redis_cluster: None,
            zone: zone.map(String::from),
            threads: 0,
            container_memory: 0,
            archive: None,
            archive_days: default_archive_days(),
        };
        Ok(written.into())
    }

    /// The addresses at which the node listens, as `host:port`, where the host is an IP address or a name, each with its key.
    #[must_use]
    pub fn addresses(&self) -> Vec<(&'static str, String)> {
        let written = |(key, ip): (&'static str, SocketAddr)| match self.names.get(key) {
            Some(name) if counts(name, ip) => (key, name.clone()),
            _ => (key, ip.to_string()),
        };
        self.listens_at().map(written).collect()
    }

    /// The addresses at which others reach the node, in the order of [`NodeSection::addresses`]: those that it announces, or else those at
    /// which it listens. A node that listens at all IP addresses of its machine is reached at the host that it announces for its peers.
    #[must_use]
    pub fn reached_at(&self) -> Vec<(&'static str, String)> {
        let host = self.announced.get("peer").and_then(|peer| host_of(peer));
        let reached = |(key, address): (&'static str, String)| {
            if let Some(announced) = self.announced.get(key) {
                return (key, announced.clone());
            }
            let ip = address.parse::<SocketAddr>().ok();
            let everywhere = ip.filter(|ip| ip.ip().is_unspecified());
            match (everywhere, host) {
                (Some(ip), Some(host)) => (key, format!("{host}:{}", ip.port())),
                _ => (key, address),
            }
        };
        self.addresses().into_iter().map(reached).collect()
    }

    /// The key of a port that the node announces, but doesn't open.
    pub(super) fn announces_in_vain(&self) -> Option<&'static str> {
        let optional = [
            ("memcached", self.memcached),
            ("redis_cluster", self.redis_cluster),
        ];
        let in_vain = |(key, port): (&'static str, Option<SocketAddr>)| {
            (port.is_none() && self.announced.contains_key(key)).then_some(key)
        };
        optional.into_iter().find_map(in_vain)
    }

    /// Whether the node has ports for TLS beside its plain ones.
    pub(super) fn has_tls_ports(&self) -> bool {
        self.tls != TlsPorts::default()
    }

    /// The address for Redis clients, see [`NodeSection::reached_at`].
    #[must_use]
    pub fn client_address(&self) -> String {
        self.reached_at().swap_remove(0).1
    }

    /// The address for other nodes, see [`NodeSection::reached_at`].
    #[must_use]
    pub fn peer_address(&self) -> String {
        self.reached_at().swap_remove(1).1
    }

    /// The IP addresses at which the node listens, each with its key. Those of host names are right only after [`NodeSection::names`].
    pub fn listens_at(&self) -> impl Iterator<Item = (&'static str, SocketAddr)> + use<> {
        let all = [
            ("client", Some(self.client)),
            ("peer", Some(self.peer)),
            ("admin", Some(self.admin)),
            ("memcached", self.memcached),
            ("redis_cluster", self.redis_cluster),
            ("tls_client", self.tls.client),
            ("tls_memcached", self.tls.memcached),
            ("tls_admin", self.tls.admin),
        ];
        all.into_iter().filter_map(|(key, ip)| Some((key, ip?)))
    }

    /// Announces the host names in the node's addresses. To be called before IP addresses take their place, which may be others tomorrow.
    pub fn announce_names(&mut self) {
        let names = self.names().map(|(key, name, _)| (key, name.to_owned()));
        for (key, name) in names.collect::<Vec<_>>() {
            self.announced.entry(key).or_insert(name);
        }
    }

    /// Announces another zone than the one in the config file, which stays: the placement of a new cluster depends on it, and must be the
    /// same on all nodes.
    pub fn announce_zone(&mut self, zone: String) {
        self.announced_zone = Some(zone);
    }

    /// The zone that the others learn.
    #[must_use]
    pub fn announced_zone(&self) -> Option<&str> {
        self.announced_zone.as_deref().or(self.zone.as_deref())
    }

    /// The host names in the node's addresses, with their keys and the fields for the IP addresses that they stand for.
    pub fn names(&mut self) -> impl Iterator<Item = (&'static str, &str, &mut SocketAddr)> {
        let names = &self.names;
        let all = [
            ("client", Some(&mut self.client)),
            ("peer", Some(&mut self.peer)),
            ("admin", Some(&mut self.admin)),
            ("memcached", self.memcached.as_mut()),
            ("redis_cluster", self.redis_cluster.as_mut()),
            ("tls_client", self.tls.client.as_mut()),
            ("tls_memcached", self.tls.memcached.as_mut()),
            ("tls_admin", self.tls.admin.as_mut()),
        ];
        let named = all
            .into_iter()
            .filter_map(|(key, ip)| Some((key, names.get(key)?.as_str(), ip?)));
        named.filter(|(_, name, ip)| counts(name, **ip))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_host_name_is_announced_for_its_own_port() {
        let text = "id = 1\nclient = 'db:1'\npeer = 'db:2'\nadmin = 'db:3'\nredis_cluster = 'db:4'\ntls_client = 'db:5'";
        let mut node = NodeSection::from(toml::from_str::<WrittenNode>(text).expect("it is valid"));
        let written = node.reached_at();
        node.announce_names();
        for (_, _, ip) in node.names() {
            ip.set_ip(Ipv4Addr::LOCALHOST.into());
        }
        assert_eq!(node.reached_at(), written);
    }

    #[test]
    fn names_have_a_port_and_are_no_mistyped_ip_addresses() {
        for name in [
            "db1:7001",
            "db-1.example.com.:7001",
            "my_db:7001",
            "localhost:7001",
            "1a:7001",
        ] {
            assert_eq!(port_of_name(name), Some(7001), "{name}");
        }
        for other in [
            "db1",
            "db1:",
            "db1:70010",
            ":7001",
            "10.0.0.256:7001",
            "::1:7001",
            "fe80::1:7001",
            "a b:7001",
        ] {
            assert_eq!(port_of_name(other), None, "{other}");
        }
    }
}
