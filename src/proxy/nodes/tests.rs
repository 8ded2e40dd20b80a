use std::net::SocketAddr;
use std::sync::atomic::AtomicUsize;

use tokio::io::{AsyncReadExt, AsyncWriteExt, duplex};

use super::*;
use quorate_host::lanes::{Lane, Link};
use quorate_host::{BoxFuture, Listener, Network, Stream};

fn nodes() -> Nodes {
    let dialler = Dialler::new(Arc::new(quorate_host::Tcp), 1);
    let nodes = Nodes::new(dialler, &["a:1".into(), "a:1".into()], Some("west".into()));
    nodes.follow(Some("old".into()));
    nodes.learn_addresses("old", b"a:1 b:1 c:1");
    nodes
}

fn seats(nodes: &Nodes, start: &Start, count: usize) -> Vec<Seat> {
    (0..count)
        .map(|_| Seat::at(&nodes.table.lock().order(start)[0], Purpose::Client))
        .collect()
}

fn counts(nodes: &Nodes) -> Vec<usize> {
    nodes.homes().into_iter().map(|(_, homes)| homes).collect()
}

#[test]
fn a_few_connections_stay_together_and_many_spread() {
    let nodes = nodes();
    let few = seats(&nodes, &Start::Spread(None), RUN);
    assert_eq!(counts(&nodes), [RUN, 0, 0]);
    let _many = seats(&nodes, &Start::Spread(None), 300);
    assert!(counts(&nodes).iter().all(|links| links.abs_diff(101) <= RUN));
    few[0].place.avoid(&"it is dead");
    let _moved = seats(&nodes, &Start::Spread(Some("a:1".into())), 100);
    assert!(counts(&nodes)[1..].iter().all(|links| links.abs_diff(151) <= RUN));
}

#[test]
fn another_cluster_ends_the_learned_addresses() {
    let nodes = nodes();
    nodes.follow(Some("new".into()));
    nodes.learn_addresses("old", b"b:1");
    assert_eq!(nodes.homes(), [("a:1".into(), 0)]);
}

#[test]
fn connections_are_at_home_in_the_zone_while_a_node_there_serves() {
    let nodes = nodes();
    nodes.learn_routes(Routes::read(
        b"",
        b"node 1 a:1 east\nnode 2 b:1 west\nnode 3 c:1 east",
        Some("west"),
    ));
    let near = seats(&nodes, &Start::Spread(None), 20);
    assert!(counts(&nodes) == [0, 20, 0] && !nodes.table.lock().is_uneven());
    near[0].place.avoid(&"it is dead");
    let _far = seats(&nodes, &Start::Spread(None), 20);
    assert!(matches!(counts(&nodes)[..], [8..=12, 20, 8..=12]));
}

/// Leads its first connection to a node that refuses all lanes, or that has fallen silent, and later ones to a node that serves.
struct Balancer {
    links: AtomicUsize,
    is_first_silent: bool,
}

async fn answer_greeting(mut lane: Lane, serves: bool) -> io::Result<usize> {
    let reply = if serves {
        format!("+{:032x}\r\n", 7)
    } else {
        "-CLUSTERDOWN\r\n".into()
    };
    lane.read_u8().await?;
    lane.write_all(reply.as_bytes()).await?;
    lane.read_to_end(&mut Vec::new()).await
}

impl Network for Balancer {
    fn bind(&self, _: SocketAddr) -> BoxFuture<'_, io::Result<Listener>> {
        Box::pin(async { Err(io::ErrorKind::Unsupported.into()) })
    }

    fn connect<'a>(&'a self, _: &'a str) -> BoxFuture<'a, io::Result<Stream>> {
        let (here, mut there) = duplex(1000);
        let serves = self.links.fetch_add(1, Ordering::Relaxed) > 0;
        let is_silent = !serves && self.is_first_silent;
        tokio::spawn(async move {
            there.read_buf(&mut Vec::with_capacity(100)).await?;
            there.write_all(b"+OK\r\n").await?;
            if is_silent {
                return there.read_to_end(&mut Vec::new()).await.map(drop);
            }
            let accept = |lane, _| drop(tokio::spawn(answer_greeting(lane, serves)));
            Link::answer(Stream::Boxed(Box::new(there)), accept).await
        });
        Box::pin(async { Ok(Stream::Boxed(Box::new(here))) })
    }
}

#[tokio::test(start_paused = true)]
async fn a_link_that_is_silent_or_leads_to_a_sick_node_is_replaced() {
    for is_first_silent in [false, true] {
        let links = AtomicUsize::new(0);
        let network = Arc::new(Balancer {
            links,
            is_first_silent,
        });
        let nodes = Nodes::new(Dialler::new(network.clone(), 1), &["balancer:1".into()], None);
        let began = Instant::now();
        while nodes.probe().await.is_err() && began.elapsed() < SILENCE {
            tokio::time::sleep(crate::node_lane::PAUSE).await;
        }
        assert!(began.elapsed() < SILENCE && nodes.probe().await.is_ok());
        assert_eq!(network.links.load(Ordering::Relaxed), 2);
    }
}
