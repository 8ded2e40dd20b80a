//! Finds out what runs at an address, and which masters have its keys. A plain server is a source with one master that has all slots.

mod cluster;
mod nodes;
mod old;
mod position;
mod walk;

use std::collections::BTreeMap;
use std::io;

use bytes::Bytes;
use redis_protocol::resp2::types::BytesFrame as Reply;

use super::job::Failed;
use super::lineage::Lineage;
use super::target::command;
use crate::base::host_port;
use crate::client::Identity;
use crate::machine::rdb::file::Dialect;
use nodes::Node;
pub(crate) use nodes::Slots;
use old::Info;
pub use old::Server;
pub(crate) use old::{Link, Old, SILENCE, Size};
pub(crate) use position::Position;
pub(crate) use walk::Walk;

/// A key that moves is deleted at one master and made at another, and their changes don't tell which came first.
pub(crate) const SLOTS_MOVE: &str = "slots of the Redis Cluster move, or have moved";

/// Keys whose values are read together.
const READ_KEYS: usize = 100;

enum Kind {
    Single,
    /// A node of Quorate, and its cluster if that is followed.
    Quorate(Option<cluster::Cluster>),
    /// A Sentinel, and its name for the master.
    Watched(Old, String),
    /// All nodes, as the named one has listed them.
    Cluster(Vec<Node>),
}

pub(crate) struct Master {
    /// Its address changes with a failover.
    pub server: Server,
    pub old: Old,
    pub slots: Slots,
}

pub(crate) struct Source {
    kind: Kind,
    /// In the order of their first slots.
    pub masters: Vec<Master>,
    pub lineage: Option<Lineage>,
}

/// Keys that are read from one master together.
pub(crate) struct Batch {
    pub master: usize,
    pub database: u16,
    pub keys: Vec<Bytes>,
}

impl Master {
    fn new(server: Server, slots: Slots) -> Master {
        let old = Old::new(&server);
        Master { server, old, slots }
    }
}

impl Source {
    /// Asks the server that the user has named. `master` chooses among those of a Sentinel.
    pub(crate) async fn find(named: &Server, master: Option<&str>) -> Result<Source, Failed> {
        let (mut old, info) = greet(named).await?;
        let is_quorate = info.get("quorate_version").is_some();
        let (kind, masters) = match mode(&info) {
            "sentinel" => {
                let name = watched(&mut old, master).await?;
                let server = named.at(&master_of(&mut old, &name).await?);
                check_watched(&mut old, &name, &server).await?;
                (Kind::Watched(old, name), vec![Master::new(server, Slots::all())])
            }
            _ if master.is_some() => {
                let why = format!("{} is no Sentinel: leave out --from-master", named.address());
                return Err(Failed::Told(why));
            }
            "cluster" if is_quorate => {
                return Err(Failed::told(
                    "this is Quorate's port for clients in cluster mode: name its ordinary port",
                ));
            }
            "cluster" => of_cluster(named, nodes_at(&mut old).await?)?,
            _ if is_quorate => {
                named.identity.get_or_init(|| Identity::new(&[named.address()]));
                (
                    Kind::Quorate(None),
                    vec![Master::new(named.clone(), Slots::all())],
                )
            }
            _ => (Kind::Single, vec![Master::new(named.clone(), Slots::all())]),
        };
        let mut source = Source {
            kind,
            masters,
            lineage: None,
        };
        source.look_again().await.map_err(|failed| match failed {
            Failed::Again(why) => Failed::told(format!(
                "{why}. Try again when `redis-cli --cluster check` finds no open slots"
            )),
            failed => failed,
        })?;
        for master in &mut source.masters {
            master.old.position().await?;
        }
        Ok(source)
    }

    /// What the user is told about it, unless it is just the server that was named.
    pub(crate) fn description(&self) -> Option<String> {
        let addresses: Vec<String> = self
            .masters
            .iter()
            .map(|master| master.server.address())
            .collect();
        let addresses = addresses.join(", ");
        match &self.kind {
            Kind::Single | Kind::Quorate(_) => None,
            Kind::Watched(_, name) => Some(format!("importing the Sentinel's master {name}: {addresses}")),
            Kind::Cluster(_) => Some(format!("importing all masters of the Redis Cluster: {addresses}")),
        }
    }

    pub(crate) fn is_quorate(&self) -> bool {
        matches!(self.kind, Kind::Quorate(_))
    }

    pub(crate) fn is_native(&self) -> bool {
        self.lineage.is_some_and(|lineage| lineage.is_native)
    }

    /// To be called before anything is copied from a Quorate. Valkey's dialect would lack idempotent producers and released entries.
    pub(crate) fn set_lineage(&mut self, lineage: Lineage) {
        let mut server = self.masters[0].server.clone();
        server.dialect = if lineage.is_native {
            Dialect::Quorate
        } else {
            Dialect::Redis
        };
        self.masters[0] = Master::new(server, Slots::all());
        self.lineage = Some(lineage);
    }

    /// To be called before the changes are followed.
    ///
    /// # Errors
    /// The source sends none.
    pub(crate) async fn begin_to_follow(&mut self) -> Result<(), Failed> {
        if let Kind::Quorate(followed) = &mut self.kind {
            *followed = Some(cluster::Cluster::find(&mut self.masters[0].old).await?);
        }
        Ok(())
    }

    /// The end of a master's history, with all writes that it has acknowledged.
    pub(crate) async fn end_of(&mut self, master: usize) -> io::Result<Position> {
        let is_native = self.is_native();
        let old = &mut self.masters[master].old;
        match self.kind {
            Kind::Quorate(Some(_)) if is_native => cluster::position(old, "quorate-standby-offset").await,
            Kind::Quorate(Some(_)) => cluster::position(old, "quorate-offset").await,
            _ => old.position().await,
        }
    }

    /// As [`Source::end_of`], but it stops no writes, and may lack the last ones.
    pub(crate) async fn near_end_of(&mut self, master: usize) -> io::Result<Position> {
        if self.is_native() {
            return cluster::position(&mut self.masters[master].old, "quorate-standby-merged").await;
        }
        self.masters[master].old.position().await
    }

    /// The streams of a followed Quorate that have delayed entries, or settings for dead letters.
    pub(crate) async fn queues(&mut self) -> Result<Vec<(u16, Bytes)>, Failed> {
        let mut all = Vec::new();
        if let Kind::Quorate(Some(_)) = self.kind {
            let old = &mut self.masters[0].old;
            for (database, _) in old.sizes().await? {
                let keys = cluster::queues(old, database).await?;
                all.extend(keys.into_iter().map(|key| (database, key)));
            }
        }
        Ok(all)
    }

    /// The keys of a followed Quorate that are change feeds. They are not imported.
    fn feeds(&self) -> impl Iterator<Item = &(u16, Bytes)> {
        let followed = match &self.kind {
            Kind::Quorate(followed) => followed.as_ref(),
            _ => None,
        };
        followed.into_iter().flat_map(|cluster| &cluster.feeds)
    }

    async fn learn_feeds(&mut self) -> Result<(), Failed> {
        match &mut self.kind {
            Kind::Quorate(Some(cluster)) => cluster.learn_feeds(&mut self.masters[0].old).await,
            _ => Ok(()),
        }
    }

    /// Whether another server may take the place of a master that has ended.
    pub(crate) fn fails_over(&self) -> bool {
        matches!(
            self.kind,
            Kind::Watched(..) | Kind::Cluster(_) | Kind::Quorate(Some(_))
        )
    }

    /// Checks that the masters still have their slots, and turns to those that have taken the place of others.
    ///
    /// # Errors
    /// [`Failed::Again`] if slots move. Other errors may pass: not all masters have confirmed their slots.
    pub(crate) async fn look_again(&mut self) -> Result<(), Failed> {
        match &mut self.kind {
            Kind::Single | Kind::Quorate(None) => Ok(()),
            Kind::Quorate(Some(cluster)) => cluster.look_again(&mut self.masters[0]).await,
            Kind::Watched(sentinel, name) => {
                self.masters[0].server.move_to(&master_of(sentinel, name).await?);
                Ok(())
            }
            Kind::Cluster(known) => look_at_cluster(&mut self.masters, known).await,
        }
    }

    /// The sizes of the databases that have keys, over all masters.
    pub(crate) async fn sizes(&mut self) -> Result<BTreeMap<u16, Size>, Failed> {
        let mut all: BTreeMap<u16, Size> = BTreeMap::new();
        for master in &mut self.masters {
            for (database, size) in master.old.sizes().await? {
                let sum = all.entry(database).or_default();
                sum.keys += size.keys;
                sum.lasting += size.lasting;
            }
        }
        self.learn_feeds().await?;
        for (database, _) in self.feeds() {
            let size = all.entry(*database).or_default();
            (size.keys, size.lasting) = (size.keys.saturating_sub(1), size.lasting.saturating_sub(1));
        }
        all.retain(|_, size| size.keys > 0);
        Ok(all)
    }

    /// Sorts keys by their masters and databases, and leaves out feeds.
    pub(crate) fn batches(&self, keys: impl IntoIterator<Item = (u16, Bytes)>) -> Vec<Batch> {
        let mut sorted: BTreeMap<(usize, u16), Vec<Bytes>> = BTreeMap::new();
        let is_data = |name: &(u16, Bytes)| self.feeds().all(|feed| feed != name);
        for (database, key) in keys.into_iter().filter(is_data) {
            let master = self.masters.iter().position(|master| master.slots.has_key(&key));
            sorted
                .entry((master.unwrap_or(0), database))
                .or_default()
                .push(key);
        }
        let batches = sorted.iter().flat_map(|(&(master, database), keys)| {
            keys.chunks(READ_KEYS).map(move |keys| Batch {
                master,
                database,
                keys: keys.to_vec(),
            })
        });
        batches.collect()
    }
}

fn mode(info: &Info) -> &str {
    let mode = info.get("redis_mode").or(info.get("server_mode"));
    mode.unwrap_or_default()
}

/// Asks a server what it is. The user's password is that of the master, and a Sentinel often has none.
async fn greet(named: &Server) -> io::Result<(Old, Info)> {
    let mut old = Old::new(named);
    let refused = match old.info("server").await {
        Ok(info) => return Ok((old, info)),
        Err(e) if e.kind() == io::ErrorKind::PermissionDenied => e,
        Err(e) => return Err(e),
    };
    let mut old = Old::new(&named.without_login());
    match old.info("server").await {
        Ok(info) if mode(&info) == "sentinel" => Ok((old, info)),
        _ => Err(refused),
    }
}

/// The strings in a reply that is a list.
fn strings(reply: &Reply) -> Vec<String> {
    let string = |item: &Reply| match item {
        Reply::BulkString(text) => Some(String::from_utf8_lossy(text).into_owned()),
        _ => None,
    };
    match reply {
        Reply::Array(items) => items.iter().filter_map(string).collect(),
        _ => Vec::new(),
    }
}

/// The name of the Sentinel's master that is meant.
async fn watched(sentinel: &mut Old, wanted: Option<&str>) -> Result<String, Failed> {
    let replies = sentinel.ask(&[command(&["SENTINEL", "MASTERS"])]).await?;
    let [Reply::Array(masters)] = &replies[..] else {
        return Err(Failed::told(format!(
            "the Sentinel's reply to SENTINEL MASTERS is {replies:?}"
        )));
    };
    // Each begins with the word `name`, and the name.
    let names = masters
        .iter()
        .filter_map(|master| strings(master).into_iter().nth(1));
    let mut names: Vec<String> = names.collect();
    names.sort_unstable();
    match (wanted, &names[..]) {
        (_, []) => Err(Failed::told("this Sentinel watches no master")),
        (None, [only]) => Ok(only.clone()),
        (Some(wanted), _) if names.iter().any(|name| name == wanted) => Ok(wanted.into()),
        _ => Err(Failed::told(format!(
            "this Sentinel watches {}: choose one of them with --from-master",
            names.join(", ")
        ))),
    }
}

/// Checks that the address of a Sentinel's master leads to the same process from here.
async fn check_watched(sentinel: &mut Old, name: &str, master: &Server) -> Result<(), Failed> {
    let Reply::Array(masters) = sentinel.reply(&["SENTINEL", "MASTERS"]).await? else {
        return Ok(());
    };
    let run = Old::new(master).run().await?;
    let fields = masters
        .iter()
        .map(strings)
        .find(|fields| fields.get(1).is_some_and(|it| it == name));
    let differs = |pair: &[String]| pair[0] == "runid" && !pair[1].is_empty() && pair[1] != run;
    if fields.unwrap_or_default().chunks_exact(2).any(differs) {
        return Err(Failed::told(format!(
            "{} leads to another server from here than the Sentinel's master {name}. Name the master itself, or try again if it has \
             just restarted",
            master.address()
        )));
    }
    Ok(())
}

/// The address of a Sentinel's master.
async fn master_of(sentinel: &mut Old, name: &str) -> Result<String, Failed> {
    let asked = [command(&["SENTINEL", "GET-MASTER-ADDR-BY-NAME", name])];
    match &strings(&sentinel.ask(&asked).await?[0])[..] {
        [host, port] => Ok(host_port(host, port)),
        _ => Err(Failed::told(format!("the Sentinel has no address for {name}"))),
    }
}

async fn nodes_at(old: &mut Old) -> Result<Vec<Node>, Failed> {
    let text = old.text(&["CLUSTER", "NODES"]).await?;
    let (server, address) = (old.server(), old.server().address());
    nodes::parse(&text, &address, server.is_by_tls).ok_or_else(|| {
        Failed::told(format!(
            "the old server {address} replies {text:?} to CLUSTER NODES"
        ))
    })
}

fn of_cluster(named: &Server, mut nodes: Vec<Node>) -> Result<(Kind, Vec<Master>), Failed> {
    if !Slots::are_complete(nodes.iter().map(|node| &node.slots)) {
        return Err(Failed::told(format!(
            "{} is a node of a Redis Cluster in which not every slot has a master. `redis-cli --cluster check` tells more",
            named.address()
        )));
    }
    nodes.sort_by(|a, b| a.slots.cmp(&b.slots));
    let masters = nodes.iter().filter(|node| node.slots.first().is_some());
    let masters = masters.map(|node| Master::new(named.at(&node.address), node.slots.clone()));
    let masters = masters.collect();
    Ok((Kind::Cluster(nodes), masters))
}

/// As [`nodes_at`], at a learned address. A node of the same cluster lists some of the `known` ones.
async fn nodes_within(old: &mut Old, known: &[Node]) -> Result<Vec<Node>, Failed> {
    let nodes = nodes_at(old).await?;
    if nodes
        .iter()
        .any(|node| known.iter().any(|ours| ours.id == node.id))
    {
        return Ok(nodes);
    }
    Err(Failed::told(format!(
        "{} leads to another Redis Cluster from here. Run the import where the nodes are reached at the addresses that they announce",
        old.server().address()
    )))
}

async fn look_at_cluster(masters: &mut [Master], known: &[Node]) -> Result<(), Failed> {
    let (mut seen, mut own) = (Vec::new(), Vec::new());
    for master in &mut *masters {
        own.push(nodes_within(&mut master.old, known).await.map(|nodes| {
            seen.extend_from_slice(&nodes);
            nodes.into_iter().find(|node| node.is_myself)
        }));
    }
    if seen.is_empty() {
        for node in known {
            let mut other = Old::new(&masters[0].server.at(&node.address));
            seen.extend(nodes_within(&mut other, known).await.unwrap_or_default());
        }
    }
    let mut confirmed = Ok(());
    for (master, own) in masters.iter().zip(own) {
        let first = master.slots.first().unwrap_or_default();
        let claims = seen.iter().filter(|node| node.slots.has(first));
        let owner = claims.max_by_key(|node| (node.epoch, node.is_myself));
        if owner.is_some_and(|owner| owner.slots != master.slots || owner.moves_slots) {
            return Err(Failed::Again(SLOTS_MOVE));
        }
        if matches!((&own, owner), (Ok(Some(own)), Some(owner)) if own.id == owner.id && owner.is_myself) {
            continue;
        }
        let replaced = format!(
            "{} is no longer a master of the Redis Cluster",
            master.server.address()
        );
        confirmed = Err(own.err().unwrap_or(Failed::Told(replaced)));
        if let Some(owner) = owner {
            master.server.move_to(&owner.address);
        }
    }
    confirmed
}
