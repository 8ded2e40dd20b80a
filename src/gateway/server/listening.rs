//! Finds the IP addresses at which a node listens, where its config has host names.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use super::node::ServerError;
use quorate_base::NodeId;
use quorate_config::{Config, NodeSection};
use quorate_host::look_up;

/// The config with IP addresses in place of the host names in this node's own addresses.
///
/// # Errors
/// A name has no IP address.
pub(crate) async fn with_ip_addresses(config: Arc<Config>, id: NodeId) -> Result<Arc<Config>, ServerError> {
    let mut changed = Config::clone(&config);
    let Some(section) = changed.nodes.iter_mut().find(|node| node.id == id) else {
        return Ok(config);
    };
    section.announce_names();
    look_up_names(section).await?;
    for (what, name, address) in section.names() {
        if what == "peer" && config.nodes.len() > 1 && is_hidden(name, *address) {
            tracing::warn!(
                "other machines can't reach this node: here, {name} is {address}. Remove that from /etc/hosts, or give the IP address in \
                 the config file"
            );
        }
    }
    Ok(Arc::new(changed))
}

/// Gives the host names in a node's addresses their IP addresses.
pub(super) async fn look_up_names(section: &mut NodeSection) -> Result<(), ServerError> {
    for (what, name, address) in section.names() {
        let found = look_up(name).await;
        let found = found.map_err(|source| ServerError::Bind {
            what,
            address: *address,
            source,
        })?;
        *address = found[0];
    }
    Ok(())
}

/// Whether a name that other machines know means only this machine here. Debian's installer sets up `/etc/hosts` like that.
fn is_hidden(name: &str, address: SocketAddr) -> bool {
    address.ip().is_loopback() && !name.contains("localhost")
}

/// The address in an error about listening, with a space before it. Empty if no IP address was found.
pub(crate) fn shown(address: &SocketAddr, source: &io::Error) -> String {
    if source.kind() == io::ErrorKind::NotFound {
        return String::new();
    }
    format!(" {address}")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn named(host: &str) -> Arc<Config> {
        let shipped = include_str!("../../../cluster-configs/three-nodes.toml");
        let text = shipped.replace("127.0.0.1:7002", &format!("{host}:7002"));
        Arc::new(Config::parse(&text, "t.toml").expect("a valid file"))
    }

    #[tokio::test]
    async fn a_node_looks_up_its_own_names_only() {
        let config = with_ip_addresses(named("localhost"), 2)
            .await
            .expect("it is known");
        let node = config.node(2).expect("it is there");
        assert!(node.client.ip().is_loopback(), "{node:?}");
        let other = with_ip_addresses(named("no..name"), 1).await;
        assert!(other.is_ok(), "node 2 may not be there yet");
        let error = with_ip_addresses(named("no..name"), 2)
            .await
            .expect_err("no such name");
        let error = error.to_string();
        let start = "cannot listen on client address: cannot find the IP address of no..name: ";
        assert!(error.starts_with(start), "{error}");
    }

    #[test]
    fn a_name_for_other_machines_must_not_mean_this_one() {
        let debian = SocketAddr::from(([127, 0, 1, 1], 7101));
        assert!(is_hidden("db1:7101", debian));
        assert!(!is_hidden("localhost:7101", debian));
        assert!(!is_hidden("db1:7101", SocketAddr::from(([192, 0, 2, 1], 7101))));
    }
}
