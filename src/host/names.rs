//! Looks up the IP addresses of host names.

use std::io;
use std::net::{SocketAddr, ToSocketAddrs};

use super::{Urgency, background};

/// The IP addresses behind `host:port`, IPv4 first: of a name that has both, nodes use the first address to listen.
///
/// # Errors
/// [`io::ErrorKind::NotFound`] if no address is known. The message names the host and the reason.
pub async fn look_up(address: &str) -> io::Result<Vec<SocketAddr>> {
    if let Ok(ip) = address.parse() {
        return Ok(vec![ip]);
    }
    let name = address.to_owned();
    // It can take half a minute. tokio's blocking threads would delay scripts for that time, and the end of the node.
    background("quorate-names", Urgency::Lower, move || {
        let found = name.to_socket_addrs();
        let mut found: Vec<_> = found.map_err(|e| unknown(&name, &e.to_string()))?.collect();
        found.sort_by_key(SocketAddr::is_ipv6);
        if found.is_empty() {
            return Err(unknown(&name, "no DNS records"));
        }
        Ok(found)
    })
    .await
}

fn unknown(name: &str, why: &str) -> io::Error {
    let host = name.rsplit_once(':').map_or(name, |(host, _)| host);
    // The standard library's prefix would only repeat what was tried.
    let why = why.trim_start_matches("failed to lookup address information: ");
    let text = format!("cannot find the IP address of {host}: {why}");
    io::Error::new(io::ErrorKind::NotFound, text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn names_and_ip_addresses_are_looked_up() {
        let ip = look_up("[::1]:7001")
            .await
            .expect("an IP address needs no look-up");
        assert_eq!(ip, ["[::1]:7001".parse().expect("an address")]);
        let local = look_up("localhost:7001").await.expect("every machine knows it");
        assert!(
            local.iter().all(|ip| ip.ip().is_loopback() && ip.port() == 7001),
            "{local:?}"
        );
        assert!(local.is_sorted_by_key(SocketAddr::is_ipv6), "{local:?}");
        // Two dots in a row: refused without asking any server.
        let error = look_up("no..name:7001").await.expect_err("it is no name");
        assert_eq!(error.kind(), io::ErrorKind::NotFound);
        assert!(
            error
                .to_string()
                .starts_with("cannot find the IP address of no..name: "),
            "{error}"
        );
    }
}
