//! Sends requests to a node's admin port.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

use crate::nodes::Nodes;

/// Requests a route of the admin port. Returns the status code and the text.
pub fn get(address: SocketAddr, route: &str) -> Option<(u16, String)> {
    let mut stream = TcpStream::connect(address).ok()?;
    stream.set_read_timeout(Some(Duration::from_secs(5))).ok()?;
    write!(stream, "GET {route} HTTP/1.0\r\n\r\n").ok()?;
    let mut answer = String::new();
    stream.read_to_string(&mut answer).ok()?;
    let (head, text) = answer.split_once("\r\n\r\n")?;
    Some((head.split(' ').nth(1)?.parse().ok()?, text.to_owned()))
}

pub fn admin(nodes: &Nodes, node: u64, route: &str) -> (u16, String) {
    let address = nodes.config.node(node).expect("the config has it").admin;
    get(address, route).expect("the admin port answers")
}

/// The value of a metric. `None` if the node doesn't answer, or has no such metric.
pub fn metric(nodes: &Nodes, node: u64, name: &str) -> Option<u64> {
    let (_, page) = get(nodes.config.node(node).ok()?.admin, "/metrics")?;
    page.lines()
        .find_map(|line| line.strip_prefix(name)?.strip_prefix(' ')?.parse().ok())
}
