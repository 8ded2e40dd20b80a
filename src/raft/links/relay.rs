//! Connections through a third node, and probes that measure a path.
//!
//! A relay only passes bytes on. So a link through it has its own greeting, keeps its order and breaks like any other. Each of the two hops
//! has TLS and the proof of the secret, and a relay connects only to the peer addresses of its own cluster.

use std::io;
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::time::{Instant, sleep, timeout};

use super::greeting::{self, Greeting, greet};
use super::link::Links;
use super::whereabouts::Whereabouts;
use super::wire::Pool;
use quorate_base::NodeId;
use quorate_host::Stream;

/// A path that loses a fifth of its packets delays one of so many pings 97 times in 100.
const PINGS: u32 = 8;
/// The first ping is larger than a jumbo frame, so that a path which drops only large packets counts as cut.
const FIRST_PING_BYTES: usize = 10 << 10;
const PING_PAUSE: Duration = Duration::from_millis(20);
/// The round trips of a greeting.
const GREETING_TRIPS: u32 = 2;
const BUFFER_BYTES: usize = 64 << 10;

/// Copies until either side ends, or stays silent for longer than a link or a greeting may.
async fn pass_on(mut from: impl AsyncRead + Unpin, mut to: impl AsyncWrite + Unpin) -> io::Result<()> {
    let mut buffer = vec![0; BUFFER_BYTES];
    while let read @ 1.. = timeout(greeting::TIMEOUT, from.read(&mut buffer)).await?? {
        timeout(greeting::TIMEOUT, to.write_all(&buffer[..read])).await??;
        timeout(greeting::TIMEOUT, to.flush()).await??;
    }
    Ok(())
}

impl Links {
    /// Connects to a peer, directly or through a relay.
    pub(super) async fn open(&self, peer: NodeId, relay: Option<NodeId>) -> io::Result<Stream> {
        let first = relay.unwrap_or(peer);
        let address = self
            .address_of(first)
            .ok_or_else(|| io::Error::other(format!("there is no node {first}")))?;
        let (mut stream, _) = self.try_all(&mut Whereabouts::new(address)).await?;
        if relay.is_some() {
            greet(&mut stream, &self.greeting(), Pool::Relay { to: peer }).await?;
        }
        Ok(stream)
    }

    /// Fails unless this is another node of this cluster. A node without data doesn't know its cluster yet.
    fn check_member(&self, theirs: &Greeting) -> io::Result<()> {
        let (mine, theirs) = (self.greeting().hello, &theirs.hello);
        if mine.is_foreign_to(theirs) || theirs.node == mine.node || !self.knows(theirs.node) {
            return Err(io::Error::other(format!("node {} is no peer", theirs.node)));
        }
        greeting::compare(&mine, theirs).map_err(io::Error::other)
    }

    /// Serves [`Pool::Relay`].
    pub(super) async fn relay(&self, stream: Stream, theirs: &Greeting, to: NodeId) -> io::Result<()> {
        self.check_member(theirs)?;
        if self.version(to).is_none() {
            return Err(io::Error::other(format!("node {to} is not connected")));
        }
        let (near, far) = (stream.into_split(), self.open(to, None).await?.into_split());
        tokio::select! {
            biased;
            ended = pass_on(near.0, far.1) => ended,
            ended = pass_on(far.0, near.1) => ended,
        }
    }

    /// Serves [`Pool::Probe`].
    pub(super) async fn echo(&self, stream: Stream, theirs: &Greeting) -> io::Result<()> {
        self.check_member(theirs)?;
        let (from, to) = stream.into_split();
        pass_on(from, to).await
    }

    /// The average round trip on a path. It has a connection of its own, so the link's traffic doesn't delay it. `None`: no answer in time.
    pub(super) async fn probe(
        &self,
        peer: NodeId,
        relay: Option<NodeId>,
        limit: Duration,
    ) -> Option<Duration> {
        let (began, mut answers, mut paused) = (Instant::now(), 0, Duration::ZERO);
        let pings = async {
            let mut stream = self.open(peer, relay).await?;
            let (theirs, _) = greet(&mut stream, &self.greeting(), Pool::Probe).await?;
            while theirs.hello.node == peer && answers < PINGS {
                let mut ping = vec![0; if answers == 0 { FIRST_PING_BYTES } else { 1 }];
                stream.write_all(&ping).await?;
                stream.flush().await?;
                stream.read_exact(&mut ping).await?;
                answers += 1;
                let answered = Instant::now();
                sleep(PING_PAUSE).await;
                paused += answered.elapsed();
            }
            io::Result::Ok(())
        };
        if let Ok(Err(e)) = timeout(limit, pings).await {
            tracing::debug!(peer, relay, "a probe has failed: {e}");
            return None;
        }
        (answers > 0).then(|| began.elapsed().saturating_sub(paused) / (answers + GREETING_TRIPS))
    }
}
