//! Spreads the groups over several connections to a peer, because one task does all system calls, TLS and decoding of a connection.
//!
//! Raft calls, reads, writes and transactions take their group's connection. All other calls take the first one.
//!
//! Only the first connection decides whether the peer is linked. While a further one is missing, its groups use the first. Their calls can
//! overtake each other at that change, so calls that depend on their order name no group, and always use the first.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::{sleep, timeout};

use super::connection::{Conn, Served};
use super::{Link, Links};
use crate::links::greeting::{self, Greeting, greet};
use crate::links::wire::Pool;
use quorate_base::limits::LINK_CONNECTIONS_MAX;
use quorate_base::{GroupId, NodeId};
use quorate_host::Stream;

/// Connections take about a fifth of a node's processor time, so each of them has less than half a thread's work. With more, fewer groups
/// would share a message.
const THREADS_PER_CONNECTION: usize = 2;
/// The byte that ends the handshake of a further connection.
const ACCEPTED: u8 = 0;
/// Pause before a further connection is made again.
const REDIAL: Duration = Duration::from_secs(1);

/// How many connections a link has besides the first, if its nodes want so many in all.
pub(super) fn further(mine: u8, theirs: u8) -> u8 {
    mine.max(theirs).clamp(1, LINK_CONNECTIONS_MAX) - 1
}

impl Link {
    /// The connection for the calls of a group.
    pub(super) fn connection(&self, group: Option<GroupId>) -> &Conn {
        let further = |group: GroupId| {
            // The placement deals groups out in turns. By their plain numbers, all that one node leads could get the same connection.
            let hash = u64::from(group.number().wrapping_mul(0x9E37_79B9));
            let index = (hash * (self.further.len() as u64 + 1)) >> 32;
            self.further.get(index as usize)?.as_ref()
        };
        group
            .and_then(further)
            .filter(|conn| !conn.queue.is_closed())
            .unwrap_or(&self.first)
    }
}

impl Links {
    /// How many connections this node wants to each peer.
    pub(super) fn connections_wanted(&self) -> u8 {
        let options = &self.inner.options;
        let peers = self
            .inner
            .peers
            .lock()
            .all()
            .filter(|(node, _)| *node != options.node)
            .count();
        let wanted = options.threads.div_ceil(THREADS_PER_CONNECTION * peers.max(1));
        wanted.try_into().unwrap_or(u8::MAX)
    }

    /// Keeps a further connection to a peer, for as long as the first one has the number `first`.
    pub(super) async fn keep_further(self, peer: NodeId, first: u64, index: u8, address: SocketAddr) {
        let is_current = |link: &Link| link.first.number == first;
        while self.inner.conns.read().get(&peer).is_some_and(is_current) {
            let dialled = async {
                let mut stream = self.connect_to(address).await?;
                let mine = self.greeting();
                let (theirs, _) = greet(&mut stream, &mine, Pool::Further { index }).await?;
                // Calls on a connection that the peer refuses would have an unknown outcome.
                timeout(greeting::TIMEOUT, stream.read_u8()).await??;
                let served =
                    self.add_further(peer, index, |link| is_current(link) && link.theirs == theirs)?;
                io::Result::Ok((stream, served))
            };
            match dialled.await {
                Ok((stream, served)) => self.serve(peer, stream, served).await,
                Err(e) => tracing::debug!(peer, %address, index, "cannot make a further connection: {e}"),
            }
            sleep(REDIAL).await;
        }
    }

    /// Adds a connection to the link whose first one had the same greeting, and serves it until it breaks or that link ends.
    pub(super) async fn accept_further(
        &self,
        mut stream: Stream,
        theirs: &Greeting,
        index: u8,
    ) -> io::Result<()> {
        let peer = theirs.hello.node;
        let served = self.add_further(peer, index, |link| link.theirs == *theirs)?;
        stream.write_u8(ACCEPTED).await?;
        stream.flush().await?;
        self.serve(peer, stream, served).await;
        Ok(())
    }

    fn add_further(&self, peer: NodeId, index: u8, fits: impl Fn(&Link) -> bool) -> io::Result<Served> {
        let mut links = self.inner.conns.write();
        let link = links.get_mut(&peer).filter(|link| fits(link));
        let Some(slot) = link.and_then(|link| link.further.get_mut(usize::from(index))) else {
            return Err(io::Error::other(format!(
                "connection {index} belongs to no link with node {peer}"
            )));
        };
        let (conn, served) = self.new_connection();
        *slot = Some(conn);
        Ok(served)
    }
}

#[cfg(test)]
mod tests;
