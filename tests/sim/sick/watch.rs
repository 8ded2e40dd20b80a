//! Watches all nodes from outside: what their probes and `status` say, and how long requests take. Nodes are given by their hosts' indexes.

use std::cell::{Ref, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::rc::{Rc, Weak};
use std::time::Duration;

use futures::future::try_join_all;
use serde_json::Value;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::task::spawn_local;
use tokio::time::{sleep, timeout};
use turmoil::net::TcpStream;

use crate::client::{Client, text};
use crate::history::Shared;
use crate::world::{ADMIN_PORT, World, address, client_address};

const LOOK_EVERY: Duration = Duration::from_millis(330);
/// As in Kubernetes.
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Subject {
    Node(usize),
    Link(usize, usize),
}

impl Subject {
    pub fn link(one: usize, other: usize) -> Subject {
        Subject::Link(one.min(other), one.max(other))
    }

    /// What a line of `/health/ready` calls sick.
    fn of(line: &str) -> Option<Subject> {
        let host = |id: &str| id.parse::<usize>().expect("a node's id") - 1;
        match line.split(' ').collect::<Vec<_>>()[..] {
            ["Node", id, "is", "sick" | "recovering", ..] => Some(Subject::Node(host(id))),
            ["The", "link", "between", _, one, _, _, other, ..] => {
                Some(Subject::link(host(one), host(other)))
            }
            _ => None,
        }
    }
}

/// What a node has said.
#[derive(Debug)]
pub struct Look {
    pub at: Duration,
    pub node: usize,
    pub is_ready: bool,
    /// Each with its sentence.
    pub named: BTreeMap<Subject, String>,
    pub leaders: BTreeSet<usize>,
    /// The sum of its groups' terms.
    pub terms: u64,
    pub survives: Option<u64>,
    /// Each node that may be stopped, and the nodes of each zone that may be lost.
    pub spared: Vec<Vec<usize>>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Kind {
    Read,
    Write,
    /// Over all shards.
    Transaction,
}

#[derive(Debug)]
pub struct Request {
    pub at: Duration,
    pub node: usize,
    pub kind: Kind,
    pub shard: usize,
    /// `None` while it runs.
    pub took: Option<Duration>,
    pub has_failed: bool,
}

/// Watches until it is dropped.
#[derive(Default)]
pub struct Watch {
    looks: Rc<RefCell<Vec<Look>>>,
    requests: Rc<RefCell<Vec<Request>>>,
}

impl Watch {
    pub fn start(world: &mut World) -> Watch {
        let watch = Watch::default();
        let look = |node| keep_looking(node, Rc::downgrade(&watch.looks), world.history.clone());
        let tasks = (0..world.hosts.len()).map(look).collect();
        run_on_one_host(world, "looks", tasks);
        watch
    }

    /// Sends these kinds of requests to each node, whether that is ready or not.
    pub fn measure(&self, world: &mut World, kinds: &[Kind]) {
        let (tags, mut tasks) = (world.tags(), Vec::new());
        for node in 0..world.hosts.len() {
            let ask = |kind| keep_asking(node, kind, tags.clone(), Rc::downgrade(&self.requests));
            tasks.extend(kinds.iter().copied().map(ask));
        }
        run_on_one_host(world, "requests", tasks);
    }

    pub fn looks(&self) -> Ref<'_, Vec<Look>> {
        self.looks.borrow()
    }

    pub fn spared_since(&self, time: Duration) -> BTreeSet<Vec<usize>> {
        let looks = self.looks();
        let recent = looks.iter().rev().take_while(|look| look.at >= time);
        recent.flat_map(|look| look.spared.clone()).collect()
    }

    /// Whether a request has begun and succeeded since then.
    pub fn has_served_since(&self, time: Duration) -> bool {
        let requests = self.requests.borrow();
        let mut recent = requests.iter().rev().take_while(|request| request.at > time);
        recent.any(|request| request.took.is_some() && !request.has_failed)
    }

    pub fn end_requests(&mut self) -> Vec<Request> {
        std::mem::take(&mut self.requests).take()
    }
}

fn run_on_one_host(world: &mut World, name: &str, tasks: Vec<impl Future<Output = ()> + 'static>) {
    world.sim.client(name, async move {
        try_join_all(tasks.into_iter().map(spawn_local)).await?;
        Ok(())
    });
}

fn now() -> Duration {
    turmoil::sim_elapsed().expect("this runs in the simulation")
}

/// Whether the node is ready, and the body of its answer.
async fn probe(node: usize) -> io::Result<(bool, String)> {
    let mut stream = TcpStream::connect(address(node as u64 + 1, ADMIN_PORT)).await?;
    stream.write_all(b"GET /health/ready HTTP/1.0\r\n\r\n").await?;
    let mut answer = String::new();
    stream.read_to_string(&mut answer).await?;
    let (head, body) = answer
        .split_once("\r\n\r\n")
        .ok_or(io::ErrorKind::UnexpectedEof)?;
    Ok((head.split(' ').nth(1) == Some("200"), body.to_owned()))
}

/// See [`Look::spared`].
fn spared(status: &Value) -> Vec<Vec<usize>> {
    let entries = |pointer| {
        status
            .pointer(pointer)
            .and_then(Value::as_object)
            .into_iter()
            .flatten()
    };
    let host = |id: &String| id.parse::<usize>().expect("a node's id") - 1;
    let nodes = entries("/verdict/nodes").filter(|(_, node)| node["why_keep"].is_null());
    let zones = entries("/verdict/zones").filter(|(_, why)| why.is_null());
    let of_zone = |zone: &String| {
        entries("/zones")
            .filter(|(_, own)| *own == zone)
            .map(|(id, _)| host(id))
            .collect()
    };
    nodes
        .map(|(id, _)| vec![host(id)])
        .chain(zones.map(|(zone, _)| of_zone(zone)))
        .collect()
}

async fn keep_looking(node: usize, looks: Weak<RefCell<Vec<Look>>>, history: Shared) {
    let (mut client, mut told) = (Client::new(client_address(node)), String::new());
    client.timeout = PROBE_TIMEOUT;
    while looks.strong_count() > 0 {
        let answer = timeout(PROBE_TIMEOUT, probe(node))
            .await
            .unwrap_or_else(|late| Err(late.into()));
        let (is_ready, body) = answer.unwrap_or_else(|error| (false, error.to_string()));
        let status = client.done(&["QUORATE", "STATUS"]).await.as_ref().and_then(text);
        let status: Value = status.map_or(Value::Null, |json| {
            serde_json::from_str(&json).expect("a status is JSON")
        });
        let groups = status["groups"].as_array().into_iter().flatten();
        let terms = groups.clone().filter_map(|group| group["term"].as_u64()).sum();
        let leaders: Vec<u64> = groups.filter_map(|group| group["leader"].as_u64()).collect();
        let says = format!("node {} says {body:?}, leaders {leaders:?}", node + 1);
        if says != told {
            history.tell(|| says.clone());
            told = says;
        }
        let named = body
            .lines()
            .filter_map(|line| Some((Subject::of(line)?, line.to_owned())));
        let look = Look {
            at: now(),
            node,
            is_ready,
            named: named.collect(),
            leaders: leaders.iter().map(|&id| id as usize - 1).collect(),
            terms,
            survives: status["survives"].as_u64(),
            spared: spared(&status),
        };
        if let Some(looks) = looks.upgrade() {
            looks.borrow_mut().push(look);
        }
        sleep(LOOK_EVERY).await;
    }
}

/// Its keys are its own, so that it never waits for a lock.
async fn keep_asking(node: usize, kind: Kind, tags: Vec<String>, requests: Weak<RefCell<Vec<Request>>>) {
    let keys: Vec<String> = tags.iter().map(|tag| format!("{tag}{kind:?}{node}")).collect();
    let mut client = Client::new(client_address(node));
    for (shard, key) in keys.iter().enumerate().cycle() {
        let (words, pause_ms) = match kind {
            Kind::Read => (vec!["GET", key], 70),
            Kind::Write => (vec!["INCR", key], 170),
            Kind::Transaction => {
                let pairs = keys.iter().flat_map(|key| [key.as_str(), "1"]);
                (["MSET"].into_iter().chain(pairs).collect(), 470)
            }
        };
        let Some(all) = requests.upgrade() else { return };
        let (at, place) = (now(), all.borrow().len());
        all.borrow_mut().push(Request {
            at,
            node,
            kind,
            shard,
            took: None,
            has_failed: false,
        });
        drop(all);
        let has_failed = client.done(&words).await.is_none();
        if let Some(all) = requests.upgrade() {
            let request = &mut all.borrow_mut()[place];
            (request.took, request.has_failed) = (now().checked_sub(at), has_failed);
        }
        sleep(Duration::from_millis(pause_ms)).await;
    }
}
