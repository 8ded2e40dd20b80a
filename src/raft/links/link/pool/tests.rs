use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use futures::future::BoxFuture;
use tokio::net::TcpListener;

use super::*;
use crate::links::link::{Dispatch, Responder};
use crate::links::wire::{Call, Return};
use quorate_host::Listener;

const DEADLINE: Duration = Duration::from_secs(20);

/// Answers with the id of the task that has read the call.
struct TaskIds;

impl Dispatch for TaskIds {
    fn call(&self, _: NodeId, _: Call) -> BoxFuture<'static, Return> {
        Box::pin(std::future::ready(Return::Service(
            tokio::task::id().to_string().into(),
        )))
    }

    fn service(&self, _: NodeId, _: Bytes, answer: Responder) {
        answer.send(tokio::task::id().to_string().into());
    }
}

/// Nodes 1 and 2, with so many threads.
async fn pair(threads: [usize; 2]) -> [Links; 2] {
    let bind = async || TcpListener::bind("127.0.0.1:0").await.expect("a free port");
    let nodes = [(1, bind().await), (2, bind().await)];
    let address = |listener: &TcpListener| listener.local_addr().expect("an address").to_string();
    let peers: BTreeMap<_, _> = nodes
        .iter()
        .map(|(node, listener)| (*node, address(listener)))
        .collect();
    nodes.map(|(node, listener)| {
        let links = Links::for_test(node, &peers, threads[node as usize - 1]);
        links.set_dispatch(Arc::new(TaskIds));
        links.start(Listener::Tcp(listener));
        links
    })
}

/// Waits until the calls of every third shard are answered, by exactly `count` tasks of the other node. Returns those.
async fn until_answered_by(links: &Links, count: usize) -> BTreeSet<Bytes> {
    let peer = 3 - links.inner.options.node;
    let tasks = async || {
        let mut tasks = BTreeSet::new();
        for group in (0..96).step_by(3).map(GroupId::Shard) {
            let task = links.service(peer, 16, Some(group), Bytes::new()).await.ok()?;
            let of_raft = links
                .call(peer, Call::Lease(group, Bytes::new()))
                .ok()?
                .await
                .ok()?;
            tasks.insert(matches!(of_raft, Return::Service(same) if same == task).then_some(task)?);
        }
        Some(tasks).filter(|tasks| tasks.len() == count)
    };
    let found = async {
        loop {
            match tasks().await {
                Some(tasks) => return tasks,
                None => sleep(Duration::from_millis(5)).await,
            }
        }
    };
    timeout(DEADLINE, found)
        .await
        .expect("so many connections are used")
}

#[tokio::test]
async fn the_node_with_more_threads_decides_how_many_connections_both_use() {
    for (threads, count) in [([2, 2], 1), ([6, 1], 3), ([1, 8], 4), ([64, 64], 8)] {
        for links in &pair(threads).await {
            until_answered_by(links, count).await;
            assert!(
                links
                    .inner
                    .conns
                    .read()
                    .values()
                    .all(|link| link.further.len() == count - 1)
            );
        }
    }
}

#[tokio::test]
async fn the_first_connection_stands_in_for_others_and_takes_them_with_it() {
    let [one, two] = pair([8, 8]).await;
    let (before, losses) = (until_answered_by(&one, 4).await, one.losses());
    let further = |count| two.inner.conns.write().get_mut(&1).expect("linked").further = vec![None; count];
    further(0);
    let first = until_answered_by(&one, 1).await;
    further(3);
    let after = until_answered_by(&one, 4).await;
    assert_eq!(&before & &after, first);
    assert_eq!(
        one.service(2, 16, None, Bytes::new()).await.ok().as_ref(),
        first.first()
    );
    assert!(
        !losses.has_changed().expect("it lives"),
        "that would start elections"
    );
    two.inner.conns.write().get_mut(&1).expect("linked").first = two.new_connection().0;
    assert!(until_answered_by(&one, 4).await.is_disjoint(&after));
}

#[tokio::test]
async fn a_further_connection_of_another_cluster_or_beyond_the_agreed_number_is_closed() {
    let [one, two] = pair([4, 4]).await;
    let before = until_answered_by(&two, 2).await;
    let address = one.inner.options.peers[&2].parse().expect("an address");
    for (cluster_id, index) in [(Some(9), 0), (None, 1)] {
        let mut greeting = one.inner.greeting.lock().clone();
        greeting.hello.cluster_id = cluster_id;
        let mut stream = one.connect_to(address).await.expect("it listens");
        greet(&mut stream, &greeting, Pool::Further { index })
            .await
            .expect("it greets");
        assert!(
            timeout(DEADLINE, stream.read_u8())
                .await
                .expect("it is closed")
                .is_err()
        );
    }
    assert_eq!(until_answered_by(&two, 2).await, before);
}
