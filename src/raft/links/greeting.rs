//! The handshake of a link: both nodes send a hello, agree on a wire version, and check that their configurations match.
//!
//! ```text
//!  hello: the newest version ⇄ hello ─▶ offer: the oldest version ⇄ offer ─▶ both speak the highest version that both know
//!                                   └─ older than this node's oldest: refused
//! ```

use std::io;
use std::ops::RangeInclusive;
use std::time::Duration;

use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::io::AsyncReadExt;

use super::newcomers;
use super::wire::{self, Hello, Offer, Pool};
use quorate_base::{NodeId, codec};
use quorate_host::{PASSWORD_MARK, PROOF_MARK, Stream};

pub(super) const TIMEOUT: Duration = Duration::from_secs(3);
pub(super) const HELLO_BYTES_MAX: usize = 4096;

/// What a node tells about itself at the start of a link.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Greeting {
    pub hello: Hello,
    pub offer: Offer,
}

impl Greeting {
    /// The wire versions that the node speaks.
    pub(crate) fn speaks(&self) -> RangeInclusive<u32> {
        self.offer.oldest..=self.hello.version
    }
}

/// Sends this node's greeting, and returns the peer's. Instead of a peer it may be a newcomer: see [`newcomers::is_newcomer`].
pub(crate) async fn greet(stream: &mut Stream, mine: &Greeting, pool: Pool) -> io::Result<(Greeting, Pool)> {
    let greeted = tokio::time::timeout(TIMEOUT, exchange(stream, mine, pool)).await;
    greeted.map_err(|_| io::Error::new(io::ErrorKind::TimedOut, "handshake timed out"))?
}

/// Ignores bytes after the known fields of a message, since later versions may append some.
async fn exchange(stream: &mut Stream, mine: &Greeting, pool: Pool) -> io::Result<(Greeting, Pool)> {
    send(stream, &mine.hello).await?;
    let hello: Hello = codec::decode_first(&receive(stream).await?).map_err(io::Error::other)?;
    send(stream, &(mine.offer, pool)).await?;
    if hello.version < mine.offer.oldest {
        // Its offer may have another form. The caller needs only the hello to refuse it by name.
        let offer = Offer {
            oldest: hello.version,
            has_data: false,
        };
        return Ok((Greeting { hello, offer }, Pool::First { wanted: 1 }));
    }
    let (offer, pool) = codec::decode_first(&receive(stream).await?).map_err(io::Error::other)?;
    Ok((Greeting { hello, offer }, pool))
}

/// Sends a further message of the handshake, and returns the peer's.
pub(super) async fn swap<T: Serialize + DeserializeOwned>(stream: &mut Stream, mine: &T) -> io::Result<T> {
    let swapped = async {
        send(stream, mine).await?;
        codec::decode_first(&receive(stream).await?).map_err(io::Error::other)
    };
    tokio::time::timeout(TIMEOUT, swapped).await?
}

async fn send<T: Serialize>(stream: &mut Stream, message: &T) -> io::Result<()> {
    let bytes = codec::encode(message).map_err(io::Error::other)?;
    newcomers::write_message(stream, &bytes).await
}

async fn receive(stream: &mut Stream) -> io::Result<Vec<u8>> {
    let length = stream.read_u32().await? as usize;
    if length == newcomers::MARK {
        return Err(newcomers::greeted());
    }
    if length > HELLO_BYTES_MAX {
        let why = wants(length).unwrap_or("not a quorate peer: its hello is too long");
        return Err(io::Error::new(io::ErrorKind::InvalidData, why));
    }
    let mut bytes = vec![0; length];
    stream.read_exact(&mut bytes).await?;
    Ok(bytes)
}

/// What a node wants that doesn't answer with a hello. `first` are its first four bytes, read as a length.
pub(super) fn wants(first: usize) -> Option<&'static str> {
    let first = u32::try_from(first).unwrap_or_default().to_be_bytes();
    match first {
        PROOF_MARK => Some("it requires the cluster's secret: set `secret_file` under [peers]"),
        PASSWORD_MARK => Some(
            "it links beyond loopback only with the cluster's credentials: set `requirepass` (QUORATE_REQUIREPASS) to the cluster's \
             password, or see docs/security.md",
        ),
        // An alert of TLS.
        [21, 3, ..] => Some("it requires TLS: add the port \"peer\" under [tls]"),
        _ => None,
    }
}

#[derive(Debug, thiserror::Error)]
#[error(
    "node {node} speaks wire version {theirs}, we {mine}: upgrade all nodes through each release in turn (docs/upgrades.md)"
)]
pub(super) struct NoCommonVersion {
    node: NodeId,
    theirs: String,
    mine: String,
}

/// The wire version for the link to a node that speaks these.
///
/// # Errors
/// This node speaks none of them.
pub(crate) fn agree(node: NodeId, theirs: &RangeInclusive<u32>) -> io::Result<u32> {
    let mine = wire::versions();
    highest_common(&mine, theirs).ok_or_else(|| {
        let why = NoCommonVersion {
            node,
            theirs: shown(theirs),
            mine: shown(&mine),
        };
        io::Error::new(io::ErrorKind::InvalidData, why)
    })
}

fn highest_common(mine: &RangeInclusive<u32>, theirs: &RangeInclusive<u32>) -> Option<u32> {
    let highest = *mine.end().min(theirs.end());
    (mine.contains(&highest) && theirs.contains(&highest)).then_some(highest)
}

fn shown(versions: &RangeInclusive<u32>) -> String {
    if versions.start() == versions.end() {
        return versions.end().to_string();
    }
    format!("{} to {}", versions.start(), versions.end())
}

/// Checks that two nodes have the same layout.
///
/// # Errors
/// The difference, in words.
pub(crate) fn compare(mine: &Hello, theirs: &Hello) -> Result<(), String> {
    let node = theirs.node;
    if theirs.layout != mine.layout {
        return Err(format!(
            "node {node} is configured with '{}', we with '{}'",
            theirs.layout, mine.layout
        ));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use tokio::io::AsyncWriteExt;
    use tokio::net::TcpListener;

    use super::*;
    use crate::{ClusterData, Links, PeerHello};
    use quorate_host::{Listener, Network, Tcp};

    /// Otherwise a node that has lost its disk as well, and is linked only with that one, would take the cluster for a new one.
    #[tokio::test]
    async fn a_node_that_is_being_refilled_tells_that_the_cluster_has_data() {
        let listeners = [
            TcpListener::bind("127.0.0.1:0").await.expect("a free port"),
            TcpListener::bind("127.0.0.1:0").await.expect("a free port"),
        ];
        let address = |listener: &TcpListener| listener.local_addr().expect("an address").to_string();
        let peers = BTreeMap::from([(1, address(&listeners[0])), (2, address(&listeners[1]))]);
        let links = listeners.into_iter().zip(1..).map(|(listener, node)| {
            let links = Links::for_test(node, &peers, 1);
            links.start(Listener::Tcp(listener));
            links
        });
        let links: Vec<Links> = links.collect();
        let mut hellos = links[0].hellos();
        for (data, formed, has_data) in [
            (ClusterData::Unknown, false, false),
            (ClusterData::Elsewhere, false, true),
            (ClusterData::Here, true, true),
        ] {
            links[1].introduce(7, data);
            let expected = PeerHello {
                cluster_id: Some(7),
                formed,
                has_data,
                foreign: false,
            };
            let told = hellos.wait_for(|peers| peers.get(&2) == Some(&expected));
            let told = tokio::time::timeout(Duration::from_secs(20), told).await;
            assert!(told.expect("nodes on this machine link").is_ok());
        }
    }

    #[tokio::test]
    async fn a_node_of_an_unsupported_release_is_refused_with_the_versions_and_what_to_do() {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
        let address = listener.local_addr().expect("an address").to_string();
        let mut stream = Tcp.connect(&address).await.expect("it listens");
        let (mut peer, _) = listener.accept().await.expect("a connection");
        peer.write_all(&[0, 0, 0, 6, 19, 3, 0, 1, 0, 0])
            .await
            .expect("it is open");
        let mine = Greeting {
            hello: codec::decode(&[21, 2, 0, 1, 0, 0]).expect("a hello"),
            offer: codec::decode(&[20, 1]).expect("an offer"),
        };
        let greeted = greet(&mut stream, &mine, Pool::First { wanted: 4 }).await;
        let (theirs, _) = greeted.expect("its hello is understood");
        let refused = agree(3, &theirs.speaks()).expect_err("it is too old").to_string();
        assert!(
            refused.starts_with("node 3 speaks wire version 19, we 20 to 21: upgrade all nodes"),
            "{refused}"
        );
    }

    #[test]
    fn neighbouring_versions_speak_the_older_one_and_others_are_refused() {
        let common = |mine, theirs| highest_common(&mine, &theirs);
        assert_eq!(common(16..=17, 16..=17), Some(17));
        assert_eq!(common(16..=17, 16..=16), Some(16));
        assert_eq!(common(16..=16, 16..=17), Some(16));
        assert_eq!(common(17..=18, 16..=16), None);
        assert_eq!(common(16..=16, 17..=18), None);
        assert_eq!(common(16..=16, 15..=15), None);
    }

    #[test]
    fn nodes_that_want_proofs_are_recognised() {
        let wanted = |first| wants(u32::from_be_bytes(first) as usize);
        assert!(wanted(PROOF_MARK).is_some_and(|why| why.contains("secret")));
        assert!(wanted([21, 3, 3, 0]).is_some_and(|why| why.contains("TLS")));
        assert_eq!(wanted(*b"HTTP"), None);
    }
}
