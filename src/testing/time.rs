//! Waits for a node's clock after [`Cluster::skew_clocks`](super::Cluster::skew_clocks) has changed it.

use std::io::{BufRead, BufReader, Write};
use std::net::{SocketAddr, TcpStream};
use std::thread::sleep;
use std::time::{Duration, Instant};

/// Time limit. Nodes usually accept a new time within milliseconds; one that is cut off, or whose replicated time is ahead, may show
/// another time for long.
const TIMEOUT: Duration = Duration::from_secs(1);
/// Delay between two `TIME` commands.
const LOOK_EVERY: Duration = Duration::from_millis(5);

/// Waits until a node's time is within a second of `wanted` (seconds since the Unix epoch), for [`TIMEOUT`] at most.
#[expect(clippy::disallowed_methods, reason = "the nodes run in real time")]
pub(crate) fn wait_until_shown(node: SocketAddr, wanted: u64) {
    let begun = Instant::now();
    while begun.elapsed() < TIMEOUT && shown(node).is_none_or(|shown| shown.abs_diff(wanted) > 1) {
        sleep(LOOK_EVERY);
    }
}

/// The seconds that `TIME` returns.
fn shown(node: SocketAddr) -> Option<u64> {
    let mut stream = TcpStream::connect_timeout(&node, TIMEOUT).ok()?;
    stream.set_read_timeout(Some(TIMEOUT)).ok()?;
    stream.write_all(b"TIME\r\n").ok()?;
    // The reply is an array of two bulk strings; the third line has the seconds.
    let lines = BufReader::new(stream).lines().map_while(Result::ok);
    lines.take(3).last()?.parse().ok()
}
