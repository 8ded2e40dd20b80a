//! Asks the nodes of a cluster to let this one join, or back in.

use std::time::Duration;

use tokio::time::Instant;

use super::CALL_EVERY;
use super::claims::Claimants;
use super::error::JoinError;
use super::remembered::{Joined, keep_seeds, known_nonce, last_seeds, member_of, nonce, remembered};
use super::{Answer, Request, UNKNOWN};
use crate::rpc::payloads::NotAdmitted;
use quorate_base::{NodeId, codec};
use quorate_config::{Config, NodeFile, NodeSection, SharedSettings};
use quorate_host::{Network, look_up};
use quorate_machine::map::{ClusterMap, Member};
use quorate_raft::{Links, Unanswered, ask_as_newcomer};
use quorate_storage::{Identity, Store};

/// How long a new node looks for one that answers. The cluster may be starting, too.
const TIMEOUT: Duration = Duration::from_secs(15);
const PAUSE: Duration = Duration::from_millis(500);
/// How long a node that comes back waits for an answer before it starts without one.
const RETURN_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a node with an empty data directory waits for links before it asks whether there will be any.
const UNLINKED: Duration = Duration::from_secs(3);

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
    store.refuse_copy()?;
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
        token: if home.is_none() {
            own.changes.token().into()
        } else {
            String::new()
        },
    };
    if let Some(known) = remembered(store) {
        return come_back(store, network, known, &request, own, seeds).await;
    }
    if seeds.is_empty() {
        return Err(JoinError::NoSeed);
    }
    let claimants = Claimants::new(&own.section, &request.token, seeds);
    let asking = ask_until(network, &claimants, &request, Instant::now() + timeout);
    let (joined, was_emptied) = claimants.listen_during(network, asking).await?;
    let (name, node) = (joined.settings.name(), joined.node);
    tracing::info!(
        refilling = was_emptied,
        "joined the cluster {name:?} as node {node}"
    );
    keep_seeds(store, seeds)?;
    match home {
        Some(_) => joined.save(store)?,
        None => joined.settle_in(store, was_emptied)?,
    }
    Ok(joined)
}

/// Brings what a member knows up to date, as far as others answer soon.
async fn come_back(
    store: &Store,
    network: &dyn Network,
    known: Joined,
    request: &Request,
    own: &NodeFile,
    seeds: &[String],
) -> Result<Joined, JoinError> {
    let earlier_seeds = last_seeds(store)?;
    let (answer, inherited) = tokio::join!(biased;
        return_to(network, &known, request, seeds),
        inherit(network, &known, request, own),
    );
    let has_new_seeds = answer.is_ok() && seeds != earlier_seeds;
    let mut joined = known.clone();
    joined.settings = inherited.unwrap_or(joined.settings);
    match answer {
        // After `quorate recover`, the first coordinator may have lost maps that this node has seen.
        Ok(map) if map.epoch >= known.map.epoch => joined.map = map,
        Err(JoinError::Foreign { address }) if may_have_begun_anew(&known, &earlier_seeds, &address) => {
            tracing::warn!(
                "{address} is in another cluster now, perhaps because it has lost its data. Starting without it"
            );
        }
        Err(error) if error.keeps_out() => return Err(error),
        _ => {}
    }
    // A full disk must not keep it from starting.
    if joined != known
        && let Err(e) = joined.save(store)
    {
        tracing::warn!("cannot persist the latest cluster map: {e}");
    }
    if has_new_seeds && let Err(e) = keep_seeds(store, seeds) {
        tracing::warn!("cannot persist the seeds: {e}");
    }
    Ok(joined)
}

/// Whether this may be the address of a node that creates a cluster whenever it starts alone with an empty directory.
fn may_have_begun_anew(known: &Joined, earlier_seeds: &[String], address: &String) -> bool {
    let founder = known
        .settings
        .only_founder()
        .and_then(|id| known.map.nodes.get(&id));
    founder.is_some_and(|founder| founder.peer == *address || earlier_seeds.contains(address))
}

/// Asks `seeds` whether the cluster in `config` exists already, if this node's data directory is empty. If so, the node will be refilled
/// when it starts, and creates no cluster. Waits as long as a seed is silent. The store has to be closed before the start.
///
/// # Errors
/// A seed has refused the node, or the directory is unusable. After [`JoinError::Removed`], the directory is fit for [`join`].
pub async fn look_for_cluster(
    store: &Store,
    network: &dyn Network,
    config: &Config,
    me: &NodeSection,
    seeds: &[String],
) -> Result<(), JoinError> {
    if remembered(store).is_some_and(|known| known.node != me.id && known.map.removed.contains(&me.id)) {
        return Err(JoinError::Removed {
            node: me.id,
            at: None,
        });
    }
    // A journal without an identity is damage, which the start deals with.
    if !matches!(Identity::find(store), Ok(None)) || store.has_journal()? {
        return Ok(());
    }
    let (request, others) = (as_configured(config, me), configured_peers(config, me));
    if let Ok(Err(error @ JoinError::Removed { .. })) =
        tokio::time::timeout(RETURN_TIMEOUT, ask_all(network, &others, &request)).await
    {
        return Err(error);
    }
    if seeds.is_empty() {
        return Ok(());
    }
    let claimants = Claimants::of_founder(config, me, seeds);
    let finding = find_cluster(network, &claimants, &request, config.is_existing);
    let found = claimants.listen_during(network, finding);
    found
        .await?
        .map_or(Ok(()), |joined| Ok(joined.settle_in(store, true)?))
}

/// Asks the seeds until one is a member of the cluster, or none can be. A seed that is silent may have all the data. If the cluster
/// `exists`, so may one that is down.
async fn find_cluster(
    network: &dyn Network,
    claimants: &Claimants<'_>,
    request: &Request,
    exists: bool,
) -> Result<Option<Joined>, JoinError> {
    let mut told = false;
    loop {
        let (mut silent, mut refused) = (Vec::new(), None);
        for seed in claimants.and_seeds() {
            let answer = send(network, &seed, request).await;
            let is_away = matches!(answer, Err(Unanswered::Away(_)));
            match understand(answer, &seed, request) {
                Ok(joined) => return Ok(Some(joined)),
                // A resolver may need longer than a call to find that a name doesn't exist.
                Err(JoinError::Nobody(_)) if !exists && (is_away || look_up(&seed).await.is_err()) => {}
                Err(JoinError::Nobody(why)) => silent.extend(why),
                Err(error) if error.is_final() => return Err(error),
                Err(error) => refused = refused.or(Some(error)),
            }
        }
        if silent.is_empty() {
            return refused.map_or(Ok(None), Err);
        }
        if !std::mem::replace(&mut told, true) {
            tracing::warn!(
                "the data directory is empty, and a node that may have this cluster's data doesn't answer: {}. Waiting for it. To create a \
                 new cluster instead, leave out --join and --existing",
                silent.join("; ")
            );
        }
        tokio::time::sleep(PAUSE).await;
    }
}

/// Asks the seeds until one of them has an answer. Also returns whether the node has got the id of a member that had its address.
async fn ask_until(
    network: &dyn Network,
    claimants: &Claimants<'_>,
    request: &Request,
    limit: Instant,
) -> Result<(Joined, bool), JoinError> {
    let mut told = false;
    loop {
        let seeds = &claimants.and_seeds();
        let error = match ask_all(network, seeds, request).await {
            Ok(joined) => return Ok((joined, false)),
            // Another cluster may have the address of a seed by now.
            Err(error @ (JoinError::Nobody(_) | JoinError::Token { .. })) => error,
            Err(error @ JoinError::Address { node, .. }) if request.home.is_none() => {
                let home = Some((UNKNOWN, node));
                let request = Request {
                    home,
                    ..request.clone()
                };
                // Seeds refuse this while the leader still has a link to the earlier process.
                for seed in seeds {
                    if let Ok(joined) = ask(network, seed, &request).await {
                        return Ok((joined, true));
                    }
                }
                error
            }
            Err(error) => return Err(error),
        };
        if Instant::now() >= limit {
            return Err(error);
        }
        if !std::mem::replace(&mut told, true) {
            tracing::warn!("{error}. Trying again");
        }
        tokio::time::sleep(PAUSE).await;
    }
}

/// The peer addresses of some of the other nodes.
fn peers_of(known: &Joined, is_wanted: impl Fn(&Member) -> bool) -> Vec<String> {
    let others = known
        .map
        .nodes
        .iter()
        .filter(|(id, member)| **id != known.node && is_wanted(member));
    others.map(|(_, member)| member.peer.clone()).collect()
}

/// Tells the cluster that the node comes back, and returns the newest map.
async fn return_to(
    network: &dyn Network,
    known: &Joined,
    request: &Request,
    seeds: &[String],
) -> Result<ClusterMap, JoinError> {
    let asking = async {
        let by_seeds = ask_all(network, seeds, request).await;
        if by_seeds.as_ref().err().is_none_or(JoinError::is_final) {
            return by_seeds;
        }
        // Seeds may be gone, and their addresses may belong to others now.
        match ask_all(network, &peers_of(known, |_| true), request).await {
            Err(error) if !error.is_final() => by_seeds,
            by_others => by_others,
        }
    };
    let answer = tokio::time::timeout(RETURN_TIMEOUT, asking).await;
    Ok(answer.map_err(|_| JoinError::Nobody(Vec::new()))??.map)
}

/// The settings of a node of the cluster's config file, if one answers soon. Nodes that inherited from each other would pass a value
/// around for ever, after it was removed from all configs.
async fn inherit(
    network: &dyn Network,
    known: &Joined,
    request: &Request,
    own: &NodeFile,
) -> Option<SharedSettings> {
    let founders = peers_of(known, |member| member.nonce == 0 && own.changes.inherits());
    let answer = tokio::time::timeout(RETURN_TIMEOUT, ask_all(network, &founders, request)).await;
    Some(answer.ok()?.ok()?.settings)
}

/// Tells the cluster at which addresses a running node is reached now, as soon as one of `peers` answers. Returns the newest map.
///
/// # Errors
/// [`JoinError::Removed`], [`JoinError::Taken`]: the node has to end.
pub(crate) async fn announce(
    network: &dyn Network,
    links: &Links,
    home: (u128, NodeId),
    member: &Member,
    peers: &[String],
) -> Result<ClusterMap, JoinError> {
    let request = Request {
        name: None,
        home: Some(home),
        member: member.clone(),
        token: String::new(),
    };
    loop {
        match ask_all(network, peers, &request).await {
            Ok(joined) => return Ok(joined.map),
            Err(error) if error.is_final() => return Err(error),
            Err(JoinError::Running { .. }) => links.note_other_process(),
            Err(error) => tracing::debug!("cannot announce this node's addresses yet: {error}"),
        }
        tokio::time::sleep(if member.nonce == 0 { PAUSE } else { CALL_EVERY }).await;
    }
}

/// Finds out why a node of the cluster's config file, whose data directory is empty, gets no links: the cluster has removed it, or its id
/// belongs to a node that has joined. In other cases this never ends.
pub(crate) async fn barred(network: &dyn Network, config: &Config, me: &NodeSection) -> JoinError {
    until_barred(
        network,
        &configured_peers(config, me),
        &as_configured(config, me),
        UNLINKED,
    )
    .await
}

fn configured_peers(config: &Config, me: &NodeSection) -> Vec<String> {
    let others = config.nodes.iter().filter(|node| node.id != me.id);
    others.map(NodeSection::peer_address).collect()
}

/// The request of an empty node whose config gives it an id.
fn as_configured(config: &Config, me: &NodeSection) -> Request {
    Request {
        name: Some(config.cluster.name.clone()),
        home: Some((UNKNOWN, me.id)),
        member: member_of(me),
        token: config.cluster.token.clone(),
    }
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
            Err(error) if error.is_final() || matches!(error, JoinError::Running { .. }) => {
                return Err(error);
            }
            Err(JoinError::Nobody(why)) => away.extend(why),
            Err(error) => refused = refused.or(Some(error)),
        }
    }
    Err(refused.unwrap_or(JoinError::Nobody(away)))
}

async fn ask(network: &dyn Network, address: &str, request: &Request) -> Result<Joined, JoinError> {
    understand(send(network, address, request).await, address, request)
}

async fn send(network: &dyn Network, address: &str, request: &Request) -> Result<bytes::Bytes, Unanswered> {
    let request = request.encode().map_err(std::io::Error::other)?;
    ask_as_newcomer(network, address, &request).await
}

fn understand(
    answer: Result<bytes::Bytes, Unanswered>,
    address: &str,
    request: &Request,
) -> Result<Joined, JoinError> {
    let at = || address.to_owned();
    let away = |why: &str| JoinError::Nobody(vec![format!("{address}: {why}")]);
    let refused = |why: String| JoinError::Refused { address: at(), why };
    let is_me = |node| {
        request
            .home
            .is_some_and(|home| home.0 != UNKNOWN && home.1 == node)
    };
    let answer = answer.map_err(|error| match error {
        Unanswered::Away(why) | Unanswered::Silent(why) => away(&why),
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
            NotAdmitted::Address(node, address) if is_me(node) => JoinError::Running { node, address },
            NotAdmitted::Address(node, address) => JoinError::Address { address, node },
            NotAdmitted::Taken(node) => JoinError::Taken { node },
            NotAdmitted::Token => JoinError::Token { address: at() },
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
    use crate::control_plane::membership::remembered::tests::{joined, own};
    use quorate_host::{Listener, Tcp};
    use quorate_raft::LinkOptions;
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
            threads: 1,
            election_min: Duration::ZERO,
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
        let mut own = own();
        // It listens there while it asks.
        own.section.peer.set_port(0);
        join_within(store, &Tcp, &own, seeds, Duration::ZERO).await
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
        told.map.nodes.entry(4).or_default().nonce = nonce(&store).expect("writes");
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
            token: String::new(),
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
            let (seed, _) = node(vec![Answer::Refused(why); 2]).await;
            let error = try_to_join(&store, &[seed])
                .await
                .expect_err("refused")
                .to_string();
            assert!(error.contains(advice), "{advice:?} not in {error:?}");
        }
    }
}
