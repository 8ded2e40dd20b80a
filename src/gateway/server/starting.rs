//! Answers clients while the node starts, and reports what the start is waiting for: to clients, on the admin port and in the log.
//!
//! ```text
//!  read data ─▶ connect to peers (`joining`) ─▶ find leaders (`joined`) ─▶ serve sessions (`open`)
//!  └─ clients wait until HOLD_TIME after the start, then get -LOADING errors ─┘
//! ```

use std::fmt::Write;
use std::io;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::BytesMut;
use futures::FutureExt;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::sync::watch;
use tokio::time::Instant;

use super::peers;
use crate::catalogue::table;
use crate::memcached;
use quorate_base::REDIS_VERSION;
use quorate_base::limits::INLINE_BYTES_MAX;
use quorate_base::resp::RequestReader;
use quorate_cluster::{Node, listening_time, status};
use quorate_config::Config;
use quorate_host::Stream;
use quorate_machine::gateway_commands::{GatewayCommand, Tag};
use quorate_raft::{Links, Missing};

/// Clients that connect within this time after the start wait instead of getting errors. A restart in a healthy cluster takes less time,
/// so its clients see no error.
const HOLD_TIME: Duration = Duration::from_secs(2);
/// By then, a node is linked with all others that are up.
const SETTLED: Duration = Duration::from_secs(10);
/// Minimum time between two lines in the log.
const LOG_INTERVAL: Duration = Duration::from_secs(5);
/// How often the node's state is checked.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// The protocol of a port's clients.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ClientProtocol {
    Redis,
    /// Redis's, for clients in cluster mode.
    RedisCluster,
    Memcached,
}

/// The progress of a node's start. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Starting {
    inner: Arc<Inner>,
}

struct Inner {
    begun: Instant,
    /// For how long clients wait instead of getting errors.
    hold_time: Duration,
    links: Arc<OnceLock<Links>>,
    node: OnceLock<Node>,
    /// Whether clients are served.
    open: watch::Sender<bool>,
}

impl Starting {
    pub(crate) fn new(config: &Config) -> Starting {
        // A new node that is a cluster by itself first listens for an earlier one. Its first clients shall see no error either.
        let listens = (config.nodes.len() == 1).then(|| listening_time(config));
        let inner = Inner {
            begun: Instant::now(),
            hold_time: HOLD_TIME + listens.unwrap_or_default(),
            links: Arc::default(),
            node: OnceLock::new(),
            open: watch::Sender::new(false),
        };
        Starting {
            inner: Arc::new(inner),
        }
    }

    /// The node puts its links here while it joins, so that missing peers can be named.
    pub(crate) fn joining(&self) -> Arc<OnceLock<Links>> {
        Arc::clone(&self.inner.links)
    }

    /// Called when the node has joined its cluster.
    pub(crate) fn joined(&self, node: Node) {
        // Can't fail: this is called once.
        let _ = self.inner.node.set(node);
    }

    pub(crate) fn node(&self) -> Option<&Node> {
        self.inner.node.get()
    }

    /// Lets clients in. They stay served even if the cluster loses its quorum later.
    pub(crate) fn open(&self) {
        self.inner.open.send_replace(true);
    }

    pub(crate) fn is_open(&self) -> bool {
        *self.inner.open.borrow()
    }

    /// Waits until the node is able to serve clients, or needs an operator's command because replicas are halted.
    pub(crate) async fn ready(&self) {
        let opens = |node: &Node| status::readiness(node).can_serve || !status::halted(node).is_empty();
        while !self.node().is_some_and(opens) {
            tokio::time::sleep(CHECK_INTERVAL).await;
        }
    }

    /// Whether the node can't serve clients before others have started.
    pub(crate) fn needs_others(&self) -> bool {
        !self.is_open() && self.inner.begun.elapsed() >= SETTLED && self.lacks_nodes()
    }

    /// Whether the start may need an operator. Otherwise it waits for elections or its disk, as every start does.
    fn is_held_up(&self) -> bool {
        self.inner.begun.elapsed() >= SETTLED || self.lacks_nodes()
    }

    fn lacks_nodes(&self) -> bool {
        let is_missing_some = |links: &Links| !links.missing().is_empty();
        match self.node() {
            Some(node) => status::lacks_nodes(node),
            None => self.inner.links.get().is_some_and(is_missing_some),
        }
    }

    /// What the start waits for, in one line.
    pub(crate) fn waits_for(&self) -> String {
        if let Some(what) = self.node().and_then(Node::repair_waits_for) {
            return format!("after `quorate recover`, the node waits for {what}");
        }
        if let Some(node) = self.node() {
            return if status::readiness(node).can_serve {
                "the node is fetching the cluster's rules, settings and users".into()
            } else {
                status::verdict(node).in_words()
            };
        }
        match self.inner.links.get() {
            None => "the node is reading its data".into(),
            Some(links) if links.awaits_refill() => {
                "the data directory is outdated, and the node waits for a quorum of other nodes to refill it. Start those that are down. If \
                 too many are outdated or lost, see docs/repair.md"
                    .into()
            }
            Some(links) if links.missing().is_empty() && !links.has_cluster() => {
                "the data directory is empty, and the node is waiting for a call from its cluster. With --existing, it creates no new one".into()
            }
            Some(links) if links.missing().is_empty() => "the node is loading its data".into(),
            Some(links) => format!(
                "the node is waiting for peers to bootstrap or join a cluster: {}. A new cluster begins only when all of its nodes \
                 run, and never with --existing. If the cluster exists and all of these were removed, join this machine as a new node (`quorate init node`)",
                list(&links.missing())
            ),
        }
    }

    /// Logs what the start waits for whenever that changes, until clients are served. From then on, logs lost peers.
    pub(crate) async fn log_progress(self) {
        let (mut told, mut open) = (None, self.inner.open.subscribe());
        let mut next = self.inner.hold_time;
        loop {
            // An error is impossible, since `self` holds the sender.
            if tokio::time::timeout(next, open.wait_for(|&open| open))
                .await
                .is_ok()
            {
                if told.is_some() {
                    tracing::info!("serving clients");
                }
                break;
            }
            next = CHECK_INTERVAL;
            let now = (self.waits_for(), self.is_held_up());
            if told.as_ref() != Some(&now) {
                match &now {
                    (what, true) => tracing::warn!("not serving clients yet: {what}"),
                    (what, false) => tracing::info!("not serving clients yet: {what}"),
                }
                told = Some(now);
                next = LOG_INTERVAL;
            }
        }
        if let Some(node) = self.node() {
            peers::watch(node.clone()).await;
        }
    }

    /// Waits until the node serves clients. After [`HOLD_TIME`], this client's requests get errors that say what the start waits for.
    /// `None` if the connection has ended.
    ///
    /// # Errors
    /// Those of the socket.
    pub(crate) async fn admit(
        &self,
        stream: &mut Stream,
        protocol: ClientProtocol,
    ) -> io::Result<Option<Node>> {
        let mut open = self.inner.open.subscribe();
        // Requests stay in the socket's buffer meanwhile.
        let held = open.wait_for(|&open| open);
        let until = self.inner.begun + self.inner.hold_time;
        if tokio::time::timeout_at(until, held).await.is_err() && !self.refuse(stream, protocol).await? {
            return Ok(None);
        }
        Ok(self.node().cloned())
    }

    /// Answers requests with what the start waits for. Returns `true` when the node serves clients and no request is half read, `false`
    /// when the connection has ended. It ends then if a request was refused that may have set its state, such as `SELECT`: the client
    /// connects anew and repeats that request, whereas its next commands here would run as if it had not been sent.
    async fn refuse(&self, stream: &mut Stream, protocol: ClientProtocol) -> io::Result<bool> {
        let mut open = self.inner.open.subscribe();
        let (mut reader, mut buffer) = (RequestReader::default(), BytesMut::new());
        let mut lacks_state = false;
        loop {
            let idle = buffer.is_empty() && reader.unfinished() == 0;
            tokio::select! {
                biased;
                () = open.wait_for(|&open| open).map(drop), if idle => {
                    if lacks_state {
                        stream.shutdown().await?;
                    }
                    return Ok(!lacks_state);
                }
                read = stream.read_buf(&mut buffer) => if read? == 0 {
                    return Ok(false);
                },
            }
            let why = self.waits_for();
            if protocol == ClientProtocol::Memcached {
                // The next bytes may be a value, which must not be read as a command.
                let refusal = memcached::refusal(&buffer, &format!("SERVER_ERROR loading: {why}"));
                stream.write_all(&refusal).await?;
                stream.shutdown().await?;
                return Ok(false);
            }
            let mode = if protocol == ClientProtocol::RedisCluster {
                "cluster"
            } else {
                "standalone"
            };
            let mut out = String::new();
            let mut ends = false;
            while !ends {
                match reader.next(&mut buffer) {
                    Ok(Some(request)) => {
                        let own = request.first().and_then(|name| table::find(name));
                        if own.is_some_and(GatewayCommand::subscribes) {
                            stream.write_all(out.as_bytes()).await?;
                            return self.hold(stream).await.map(|()| false);
                        }
                        lacks_state |= own.is_some_and(|own| !own.has(Tag::Probe));
                        ends = answer(&request, mode, &why, &mut out);
                    }
                    Ok(None) => break,
                    Err(error) => {
                        let _ = write!(out, "-{error}\r\n");
                        ends = true;
                    }
                }
            }
            if reader.unfinished().max(buffer.len()) > INLINE_BYTES_MAX {
                // A large request would take memory only to be refused.
                let _ = write!(out, "-LOADING {why}\r\n");
                ends = true;
            }
            stream.write_all(out.as_bytes()).await?;
            if ends {
                stream.shutdown().await?;
                return Ok(false);
            }
        }
    }

    /// Answers nothing more, and closes the connection when the node serves clients. Clients send a subscription again if its connection
    /// ends before the reply, but after an error some stay unsubscribed.
    async fn hold(&self, stream: &mut Stream) -> io::Result<()> {
        let (mut open, mut dropped) = (self.inner.open.subscribe(), tokio::io::sink());
        tokio::select! {
            biased;
            () = open.wait_for(|&open| open).map(drop) => {}
            ended = tokio::io::copy(stream, &mut dropped) => return ended.map(drop),
        }
        stream.shutdown().await
    }
}

/// Answers a request as Redis does while it loads its data. Returns `true` after `QUIT`.
fn answer(request: &[bytes::Bytes], mode: &str, why: &str, out: &mut String) -> bool {
    let name = request
        .first()
        .map(|name| name.to_ascii_lowercase())
        .unwrap_or_default();
    // Writing to a string does not fail.
    match name.as_slice() {
        b"" => {}
        b"quit" => {
            out.push_str("+OK\r\n");
            return true;
        }
        b"info" => {
            let info = format!(
                "# Server\r\nredis_version:{REDIS_VERSION}\r\nredis_mode:{mode}\r\n\
                 # Persistence\r\nloading:1\r\n# Quorate\r\nwaits_for:{why}\r\n"
            );
            let _ = write!(out, "${}\r\n{info}\r\n", info.len());
        }
        _ => {
            let _ = write!(out, "-LOADING {why}\r\n");
        }
    }
    false
}

fn list(missing: &[Missing]) -> String {
    let missing: Vec<String> = missing.iter().map(ToString::to_string).collect();
    if missing.is_empty() {
        return "all nodes are connected".into();
    }
    missing.join("; ")
}
