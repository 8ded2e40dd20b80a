//! Connects to the other nodes, and records why a peer isn't linked.
//!
//! Of two nodes, the one with the lower id makes the link. The other one only tests whether it can connect, so that its log and status
//! can name a reason as well.

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use super::detours::Detour;
use super::greeting::NoCommonVersion;
use super::link::Links;
use super::peers::Peer;
use super::whereabouts::Whereabouts;
use quorate_base::NodeId;
use quorate_host::{Stream, random_u64};

/// Longest time to connect. TCP alone would repeat its first packet at growing intervals, and notice late that the network is back.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
/// Pauses between attempts, doubled after each failure.
const DIAL_MIN_MS: u64 = 20;
const DIAL_MAX_MS: u64 = 1000;
const KNOCK_EVERY: Duration = Duration::from_secs(1);

/// A peer that isn't linked.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Missing {
    pub node: NodeId,
    pub address: String,
    /// The last known reason, for people.
    pub why: String,
    /// Whether it runs a release that has no wire version in common with this one.
    pub is_incompatible: bool,
}

impl std::fmt::Display for Missing {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "node {} at {}: {}", self.node, self.address, self.why)
    }
}

/// Why there is no link to a peer.
#[derive(Debug, Clone)]
pub(crate) struct Trouble {
    why: String,
    /// True if the peer answered, but its hello doesn't match ours.
    refused: bool,
    is_incompatible: bool,
}

impl Trouble {
    fn new(why: String) -> Trouble {
        Trouble {
            why,
            refused: false,
            is_incompatible: false,
        }
    }
}

impl Links {
    /// Peers without a link, with the reasons.
    #[must_use]
    pub fn missing(&self) -> Vec<Missing> {
        let linked = self.connected();
        let troubles = self.inner.troubles.lock();
        let peers = self.inner.peers.lock();
        let others = peers.all().filter(|(node, _)| *node != self.inner.options.node);
        let missing = others.filter(|(node, _)| !linked.contains(node));
        let shown = missing.map(|(node, address)| Missing {
            node,
            address: address.to_owned(),
            why: troubles
                .get(&node)
                .map_or_else(|| "not connected yet".into(), |trouble| trouble.why.clone()),
            is_incompatible: troubles.get(&node).is_some_and(|trouble| trouble.is_incompatible),
        });
        shown.collect()
    }

    /// Records that a peer's hello doesn't match ours.
    pub(crate) fn note_refusal(&self, node: NodeId, why: &io::Error) {
        let is_incompatible = matches!(why.get_ref(), Some(cause) if cause.is::<NoCommonVersion>());
        let why = why.to_string();
        let trouble = Trouble {
            why: why.clone(),
            refused: true,
            is_incompatible,
        };
        let before = self.inner.troubles.lock().insert(node, trouble);
        // The link is tried again every second, and the same reason isn't logged again.
        if before.is_none_or(|before| before.why != why) {
            tracing::warn!(peer = node, "not connected: {why}");
        }
    }

    fn note_unreachable(&self, node: NodeId, error: &io::Error) {
        let why = match error.kind() {
            io::ErrorKind::ConnectionRefused => "connection refused".into(),
            io::ErrorKind::TimedOut if error.get_ref().is_none() => {
                format!("connection timed out after {CONNECT_TIMEOUT:?}")
            }
            _ => error.to_string(),
        };
        self.inner.troubles.lock().insert(node, Trouble::new(why));
    }

    async fn connect(&self, peer: NodeId, place: &mut Whereabouts) -> io::Result<(Stream, SocketAddr)> {
        let connected = self.try_all(place).await;
        connected.inspect_err(|e| self.note_unreachable(peer, e))
    }

    /// Connects to the first of a peer's IP addresses that answers. If none does, returns the first error.
    pub(super) async fn try_all(&self, place: &mut Whereabouts) -> io::Result<(Stream, SocketAddr)> {
        let mut failed = None;
        for &ip in place.find().await? {
            match self.connect_to(ip).await {
                Ok(stream) => return Ok((stream, ip)),
                Err(e) => failed = failed.or(Some(e)),
            }
        }
        Err(failed.unwrap_or_else(|| io::ErrorKind::NotFound.into()))
    }

    pub(super) async fn connect_to(&self, address: SocketAddr) -> io::Result<Stream> {
        let address = address.to_string();
        let connecting = self.inner.options.network.connect(&address);
        tokio::time::timeout(CONNECT_TIMEOUT, connecting).await?
    }

    /// Links to a peer with a higher id, again whenever the link breaks. Ends when the peer is removed or gets another address.
    pub(super) async fn dial(&self, peer: NodeId, to: Peer) {
        let mut delay = DIAL_MIN_MS;
        let addr = &to.address;
        let mut place = Whereabouts::new(addr.clone());
        // If all nodes have moved, only their config files know where to: the map can't change before they are linked.
        let configured = self.inner.options.peers.get(&peer).filter(|first| *first != addr);
        let mut configured = configured.cloned().map(Whereabouts::new);
        let mut detours = self.inner.detours.taken.subscribe();
        let relay_in = |all: &BTreeMap<NodeId, Detour>| all.get(&peer).map(|detour| detour.relay);
        while self.is_current(peer, &to) {
            let relay = relay_in(&detours.borrow());
            let linked = async {
                if relay.is_some() {
                    return self.run(self.open(peer, relay).await?, Some((peer, None))).await;
                }
                let (stream, ip) = match (self.connect(peer, &mut place).await, &mut configured) {
                    (Err(error), Some(configured)) => self.try_all(configured).await.or(Err(error)),
                    (connected, _) => connected,
                }?;
                self.run(stream, Some((peer, Some(ip)))).await
            };
            tokio::select! {
                biased;
                ended = linked => match ended {
                    Ok(()) => delay = DIAL_MIN_MS,
                    Err(e) => tracing::debug!(peer, %addr, relay, "no link: {e}"),
                },
                _ = detours.wait_for(|all| relay_in(all) != relay) => {
                    delay = DIAL_MIN_MS;
                    continue;
                }
            }
            // Random, so that two nodes don't dial a restarted peer at the same moments.
            let jitter = random_u64() % delay;
            tokio::time::sleep(Duration::from_millis(delay / 2 + jitter)).await;
            delay = (delay * 2).min(DIAL_MAX_MS);
        }
    }

    /// Tests whether a peer with a lower id can be reached while it isn't linked. Ends like [`Links::dial`].
    pub(super) async fn knock(&self, peer: NodeId, to: Peer) {
        let mut place = Whereabouts::new(to.address.clone());
        while self.is_current(peer, &to) {
            tokio::time::sleep(KNOCK_EVERY).await;
            if self.connected().contains(&peer) || self.connect(peer, &mut place).await.is_err() {
                continue;
            }
            let mut troubles = self.inner.troubles.lock();
            if !troubles.get(&peer).is_some_and(|trouble| trouble.refused) {
                let why = "it can be reached, but has not connected to this node yet".into();
                troubles.insert(peer, Trouble::new(why));
            }
        }
    }
}
