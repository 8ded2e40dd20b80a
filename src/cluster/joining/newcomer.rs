//! Asks the nodes of a cluster to let this one join, or back in.

use std::io;
use std::time::Duration;

use tokio::time::Instant;

use super::remembered::{Joined, known_nonce, member_of, nonce, remembered};
use super::{Answer, Request, UNKNOWN};
use crate::rpc::payloads::NotAdmitted;
use quorate_base::{Millis, NodeId, codec};
use quorate_config::{Config, NodeFile, NodeSection};
use quorate_host::Network;
use quorate_machine::map::{ClusterMap, Member};
use quorate_raft::{Unanswered, ask_as_newcomer};
use quorate_storage::{Identity, IdentityError, Store};

/// How long a new node looks for one that answers. The cluster may be starting, too.
const TIMEOUT: Duration = Duration::from_secs(15);
const PAUSE: Duration = Duration::from_millis(500);
/// The pause of a node that has joined later. Nodes that have lost their data know of it only by its calls (`host::Callers`).
pub(crate) const CALL_EVERY: Duration = Duration::from_millis(100);
/// How long a node that comes back waits for an answer before it starts without one.
const RETURN_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a node with an empty data directory waits for links before it asks whether there will be any.
const UNLINKED: Duration = Duration::from_secs(3);

/// Why a node can't join, and what to do about it.
#[derive(Debug, thiserror::Error)]
pub enum JoinError {
    #[error(
        "this node belongs to no cluster yet. Name the peer address of one that does: --join HOST:PEER_PORT, or `join` in \
         its config file"
    )]
    NoSeed,
    #[error(
        "no node of the cluster answers: {}. Start one of them, or name others with --join HOST:PEER_PORT. If the cluster does not \
         exist yet, start its first nodes with --bootstrap or QUORATE_BOOTSTRAP instead",
        .0.join("; ")
    )]
    Nobody(Vec<String>),
    #[error(
        "{address} is a port for {whom}, not a peer port. Use the `peer` address in that node's config file; it is usually the Redis port \
         + 100"
    )]
    WrongPort { address: String, whom: &'static str },
    #[error(
        "{address} runs another version of Quorate: {why}. Install the same version here as on the cluster's nodes"
    )]
    Version { address: String, why: String },
    #[error(
        "{address} belongs to the cluster {name:?}, which doesn't match `name` in this node's config file. Correct `name`, or join a node \
         of that cluster"
    )]
    Name { address: String, name: String },
    #[error(
        "the data directory belongs to another cluster than {address}. To join that one, keep the directory elsewhere, and start \
         with an empty data directory; to go back to the old one, name its nodes with --join or `join`"
    )]
    Foreign { address: String },
    #[error(
        "node {node} was removed from this cluster{}. To use the machine again, move the data directory away, and add it as a new node: \
         `quorate init node`",
        .at.map_or(String::new(), |at| format!(" on {}", date(at)))
    )]
    Removed { node: NodeId, at: Option<Millis> },
    #[error(
        "this node announces the address {address}, but node {node} runs there. Give it an address of its own: `peer`, or `announce_peer`"
    )]
    Address { address: String, node: NodeId },
    #[error(
        "node {node} of this cluster has joined with another data directory. Start it with that one, or add this machine as a new \
         node: `quorate init node`"
    )]
    Taken { node: NodeId },
    #[error("{address} refuses this node: {why}")]
    Refused { address: String, why: String },
    #[error("cannot use the data directory: {0}")]
    Storage(#[from] io::Error),
    #[error("cannot use the data directory: {0}")]
    Identity(#[from] IdentityError),
    #[error(
        "the data directory has a journal but no identity: store/db is truncated or missing. Keep it: it may have the last copy \
         of some keys. To join as a new node, move it away, and start with an empty one"
    )]
    NoIdentity,
}

impl JoinError {
    /// Whether the cluster itself has decided, so that no other node would answer otherwise.
    fn is_final(&self) -> bool {
        matches!(self, JoinError::Removed { .. } | JoinError::Taken { .. })
    }

    /// Whether a node that has joined before must not start. In other cases, its peers are only away.
    fn keeps_out(&self) -> bool {
        let is_misled = matches!(
            self,
            JoinError::Foreign { .. } | JoinError::Name { .. } | JoinError::Address { .. }
        );
        is_misled || self.is_final()
    }
}

/// A time as text: `2026-02-28 09:05 UTC`.
fn date(at: Millis) -> String {
    format!("{:.16} UTC", quorate_base::date::text(at).replace('T', " "))
}

/// Makes this node a member of a cluster, or finds that it is one. `own` is its config file, `seeds` are peer addresses of nodes to ask.
/// Returns what the node needs to start. The store has to be closed before that.
///
/// A node that comes back tells its addresses, but starts without an answer if it gets none soon: see [`announce`].
///
/// # Errors
/// [`JoinError`].
pub fn join<'a>(
    store: &'a Store,
    network: &'a dyn Network,
    own: &'a NodeFile,
    seeds: &'a [String],
) -> quorate_host::BoxFuture<'a, Result<Joined, JoinError>> {
    Box::pin(join_within(store, network, own, seeds, TIMEOUT))
}

async fn join_within(
    store: &Store,
    network: &dyn Network,
    own: &NodeFile,
    seeds: &[String],
    timeout: Duration,
) -> Result<Joined, JoinError> {
    let identity = Identity::find(store)?;
    if identity.is_none() && store.has_journal()? {
        return Err(JoinError::NoIdentity);
    }
    let home = identity.map(|identity| (identity.cluster_id, identity.node_id));
    let nonce = if home.is_some() {
        known_nonce(store)?
    } else {
        nonce(store)?
    };
    let request = Request {
        name: own.name.clone(),
        home,
        member: Member {
            nonce,
            ..member_of(&own.section)
        },
    };
    if let Some(known) = remembered(store) {
        let mut joined = return_to(network, &known, &request, seeds).await?;
        // After `quorate recover`, the first coordinator may have lost maps that this node has seen.
        if joined.map.epoch < known.map.epoch {
            joined.map.clone_from(&known.map);
        }
        // A full disk must not keep it from starting.
        if joined != known
            && let Err(e) = joined.save(store, own)
        {
            tracing::warn!("cannot persist the latest cluster map: {e}");
        }
        return Ok(joined);
    }
    if seeds.is_empty() {
        return Err(JoinError::NoSeed);
    }
    let joined = ask_until(network, seeds, &request, Instant::now() + timeout).await?;
    joined.save(store, own)?;
    Ok(joined)
}

/// Asks the seeds until one of them has an answer.
async fn ask_until(
    network: &dyn Network,
    seeds: &[String],
    request: &Request,
    limit: Instant,
) -> Result<Joined, JoinError> {
    let mut told = false;
    loop {
        match ask_all(network, seeds, request).await {
            Err(error @ JoinError::Nobody(_)) if Instant::now() < limit => {
                if !std::mem::replace(&mut told, true) {
                    tracing::warn!("{error}. Trying again");
                }
                tokio::time::sleep(PAUSE).await;
            }
            Ok(joined) => {
                tracing::info!(
                    "joined the cluster {:?} as node {}",
                    joined.settings.name(),
                    joined.node
                );
                return Ok(joined);
            }
            Err(error) => return Err(error),
        }
    }
}

/// Tells the cluster that the node comes back. Returns the newest map, or `known` if nobody answers soon.
async fn return_to(
    network: &dyn Network,
    known: &Joined,
    request: &Request,
    seeds: &[String],
) -> Result<Joined, JoinError> {
    let asking = async {
        let by_seeds = ask_all(network, seeds, request).await;
        if by_seeds.as_ref().err().is_none_or(JoinError::is_final) {
            return by_seeds;
        }
        // Seeds may be gone, and their addresses may belong to others now.
        let others = known.map.nodes.iter().filter(|(id, _)| **id != known.node);
        let others: Vec<String> = others.map(|(_, member)| member.peer.clone()).collect();
        match ask_all(network, &others, request).await {
            Err(error) if !error.is_final() => by_seeds,
            by_others => by_others,
        }
    };
    match tokio::time::timeout(RETURN_TIMEOUT, asking).await {
        Ok(Ok(joined)) => Ok(joined),
        Ok(Err(error)) if error.keeps_out() => Err(error),
        _ => Ok(known.clone()),
    }
}

/// Tells the cluster at which addresses a running node is reached now, as soon as one of `peers` answers. Returns the newest map.
///
/// # Errors
/// [`JoinError::Removed`], [`JoinError::Taken`]: the node has to end.
pub async fn announce(
    network: &dyn Network,
    home: (u128, NodeId),
    member: &Member,
    peers: &[String],
) -> Result<ClusterMap, JoinError> {
    let request = Request {
        name: None,
        home: Some(home),
        member: member.clone(),
    };
    loop {
        match ask_all(network, peers, &request).await {
            Ok(joined) => return Ok(joined.map),
            Err(error) if error.is_final() => return Err(error),
            Err(error) => tracing::debug!("cannot announce this node's addresses yet: {error}"),
        }
        tokio::time::sleep(if member.nonce == 0 { PAUSE } else { CALL_EVERY }).await;
    }
}

/// Finds out why a node of the cluster's config file, whose data directory is empty, gets no links: the cluster has removed it, or its id
/// belongs to a node that has joined. In other cases this never ends.
pub(crate) async fn barred(network: &dyn Network, config: &Config, me: &NodeSection) -> JoinError {
    let others = config.nodes.iter().filter(|node| node.id != me.id);
    let peers: Vec<String> = others.map(NodeSection::peer_address).collect();
    let request = Request {
        name: Some(config.cluster.name.clone()),
        home: Some((UNKNOWN, me.id)),
        member: member_of(me),
    };
    until_barred(network, &peers, &request, UNLINKED).await
}

async fn until_barred(
    network: &dyn Network,
    peers: &[String],
    request: &Request,
    pause: Duration,
) -> JoinError {
    loop {
        tokio::time::sleep(pause).await;
        if let Err(error) = ask_all(network, peers, request).await
            && error.is_final()
        {
            return error;
        }
    }
}

/// Asks nodes one after another, until one admits this node. If none does, returns the error that tells most.
async fn ask_all(network: &dyn Network, nodes: &[String], request: &Request) -> Result<Joined, JoinError> {
    let (mut away, mut refused) = (Vec::new(), None);
    for address in nodes {
        match ask(network, address, request).await {
            Ok(joined) => return Ok(joined),
            Err(error) if error.is_final() => return Err(error),
            Err(JoinError::Nobody(why)) => away.extend(why),
            Err(error) => refused = refused.or(Some(error)),
        }
    }
    Err(refused.unwrap_or(JoinError::Nobody(away)))
}

async fn ask(network: &dyn Network, address: &str, request: &Request) -> Result<Joined, JoinError> {
    let at = || address.to_owned();
    let away = |why: &str| JoinError::Nobody(vec![format!("{address}: {why}")]);
    let refused = |why: String| JoinError::Refused { address: at(), why };
    let request = codec::encode(request).map_err(|e| refused(e.to_string()))?;
    let answer = ask_as_newcomer(network, address, &request).await;
    let answer = answer.map_err(|error| match error {
        Unanswered::Away(why) => away(&why),
        Unanswered::WrongPort(whom) => JoinError::WrongPort { address: at(), whom },
        Unanswered::Unproven(wanted) => refused(wanted.into()),
        Unanswered::Version(_) => JoinError::Version {
            address: at(),
            why: error.to_string(),
        },
    })?;
    match codec::decode::<Answer>(&answer).map_err(|e| refused(e.to_string()))? {
        Answer::Admitted(joined) => Ok(*joined),
        Answer::Refused(why) => Err(match why {
            NotAdmitted::Name(name) => JoinError::Name { address: at(), name },
            NotAdmitted::Foreign => JoinError::Foreign { address: at() },
            NotAdmitted::Removed(node, at) => JoinError::Removed { node, at },
            NotAdmitted::Address(node, address) => JoinError::Address { address, node },
            NotAdmitted::Taken(node) => JoinError::Taken { node },
            NotAdmitted::Unusable(why) => refused(why),
            NotAdmitted::Later(why) => away(&why),
        }),
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::sync::Arc;

    use bytes::Bytes;
    use futures::FutureExt;
    use parking_lot::Mutex;
    use tokio::net::TcpListener;

    use super::*;
    use crate::joining::remembered::tests::{joined, own};
    use quorate_host::{Listener, Tcp};
    use quorate_raft::{LinkOptions, Links};
    use quorate_storage::open_store;

    /// A node that answers newcomers with the next of these answers, and its address.
    async fn node(answers: Vec<Answer>) -> (String, Arc<Mutex<Vec<Request>>>) {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
        let address = listener.local_addr().expect("an address").to_string();
        let links = Links::new(LinkOptions {
            node: 1,
            network: Arc::new(Tcp),
            peers: BTreeMap::new(),
            layout: String::new(),
            reads: String::new(),
            threads: 1,
        });
        let asked: Arc<Mutex<Vec<Request>>> = Arc::default();
        let (answers, noted) = (Mutex::new(answers.into_iter()), Arc::clone(&asked));
        links.admit_newcomers(Arc::new(move |request: Bytes| {
            noted.lock().push(codec::decode(&request).expect("a request"));
            let answer = answers.lock().next().expect("nobody asks again");
            let answer = codec::encode(&answer).expect("encodes");
            std::future::ready(Bytes::from(answer)).boxed()
        }));
        links.start(Listener::Tcp(listener));
        (address, asked)
    }

    async fn try_to_join(store: &Store, seeds: &[String]) -> Result<Joined, JoinError> {
        join_within(store, &Tcp, &own(), seeds, Duration::ZERO).await
    }

    #[tokio::test]
    async fn a_node_joins_with_one_number_and_comes_back_without_its_seeds() {
        let dir = tempfile::tempdir().expect("temp dir");
        let store = open_store(dir.path()).expect("opens");
        let no_seed = try_to_join(&store, &[]).await;
        assert!(matches!(no_seed, Err(JoinError::NoSeed)), "{no_seed:?}");
        let later = Answer::Refused(NotAdmitted::Later("no leader".into()));
        // The cluster's other nodes must not be asked at the ports of the shipped config.
        let mut told = joined();
        told.map.nodes.retain(|id, _| *id == 4);
        let admitted = Answer::Admitted(Box::new(told.clone()));
        let removed = Answer::Refused(NotAdmitted::Removed(4, Some(0)));
        let (seed, asked) = node(vec![later, admitted, removed]).await;
        let seeds = [seed];
        let error = try_to_join(&store, &seeds)
            .await
            .expect_err("not yet")
            .to_string();
        assert!(
            error.contains("no leader") && error.contains(&seeds[0]),
            "{error}"
        );
        assert_eq!(try_to_join(&store, &seeds).await.expect("it joins"), told);
        {
            let asked = asked.lock();
            assert_eq!(asked[0], asked[1], "a retry is recognised");
            assert!(asked[0].member.nonce != 0 && asked[0].home.is_none());
        }
        assert_eq!(try_to_join(&store, &[]).await.expect("it remembers"), told);
        let error = try_to_join(&store, &seeds)
            .await
            .expect_err("removed")
            .to_string();
        assert!(
            error.starts_with("node 4 was removed from this cluster on 1970-01-01 00:00 UTC. "),
            "{error}"
        );
        let asked = asked.lock();
        assert_eq!(asked[2].home, Some((9, 4)));
        assert_eq!(
            asked[2].member.nonce, asked[0].member.nonce,
            "it proves who it is"
        );
    }

    #[tokio::test]
    async fn a_node_without_data_hears_that_its_id_is_taken() {
        let later = Answer::Refused(NotAdmitted::Later("no link yet".into()));
        let taken = Answer::Refused(NotAdmitted::Taken(4));
        let (peer, _) = node(vec![later, taken]).await;
        let request = Request {
            name: None,
            home: Some((UNKNOWN, 4)),
            member: Member::default(),
        };
        let barred = until_barred(&Tcp, &[peer], &request, Duration::ZERO).await;
        assert!(matches!(barred, JoinError::Taken { node: 4 }), "{barred}");
    }

    #[tokio::test]
    async fn refusals_say_what_to_do() {
        let dir = tempfile::tempdir().expect("temp dir");
        let store = open_store(dir.path()).expect("opens");
        for (why, advice) in [
            (NotAdmitted::Name("shop".into()), "cluster \"shop\""),
            (NotAdmitted::Foreign, "empty data directory"),
            (NotAdmitted::Address(2, "db2:7101".into()), "`announce_peer`"),
        ] {
            let (seed, _) = node(vec![Answer::Refused(why)]).await;
            let error = try_to_join(&store, &[seed])
                .await
                .expect_err("refused")
                .to_string();
            assert!(error.contains(advice), "{advice:?} not in {error:?}");
        }
    }

    #[test]
    fn a_date_is_readable() {
        assert_eq!(date(20_512 * 86_400_000 + 60_000), "2026-02-28 00:01 UTC");
    }
}
