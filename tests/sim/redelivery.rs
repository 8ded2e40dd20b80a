//! The scenario in which a node crashes while workers at all nodes pop elements. All are redelivered but the tokens, whose pops don't
//! block and whose key is not in `redeliver-pops` (P24).

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use rand::RngExt;
use redis_protocol::resp2::types::BytesFrame as Frame;

use crate::blocked::send;
use crate::client::{Client, Sent, command, text};
use crate::world::{World, client_address};

const ELEMENTS: usize = 300;
/// Each is one worker's pipeline.
const POPS: [&str; 6] = [
    "BRPOP jobs 1",
    "BRPOP a b c jobs 1",
    "RPOP jobs 2",
    "LPOP jobs; ZPOPMIN ranked; LPOP tokens; LPOP a; LPOP b",
    "BZPOPMAX ranked 1",
    "BLPOP signals 1",
];

/// For each element, the nodes that have delivered it.
type Deliveries = Rc<RefCell<BTreeMap<String, Vec<usize>>>>;

/// Returns the number of elements in the reply.
fn note(deliveries: &Deliveries, host: usize, reply: &Frame) -> usize {
    if let Frame::Array(parts) = reply {
        return parts.iter().map(|part| note(deliveries, host, part)).sum();
    }
    let Some(element) = text(reply).filter(|text| text.starts_with('#')) else {
        return 0;
    };
    deliveries.borrow_mut().entry(element).or_default().push(host);
    1
}

/// Pops until there is nothing, or the node is gone.
async fn work(deliveries: Deliveries, host: usize, pops: &str) {
    let lines = ["SELECT 1"].into_iter().chain(pops.split("; "));
    let commands: Vec<Frame> = lines
        .map(|line| command(&line.split(' ').collect::<Vec<_>>()))
        .collect();
    let mut client = Client::new(client_address(host));
    while let Sent::Replied(replies) = client.send(&commands).await {
        if note(&deliveries, host, &Frame::Array(replies)) == 0 {
            return;
        }
    }
}

async fn fill() {
    let set = ["CONFIG", "SET", "redeliver-pops", "job* ranked"];
    Client::new(client_address(0))
        .done(&set)
        .await
        .expect("the cluster is healthy");
    for (push, prefix) in [
        ("RPUSH jobs", "#job"),
        ("ZADD ranked", "1 #ranked"),
        ("RPUSH signals", "#signal"),
        ("RPUSH tokens", "#token"),
    ] {
        let elements: Vec<String> = (0..ELEMENTS).map(|n| format!("{prefix}{n}")).collect();
        send(0, &format!("{push} {}", elements.join(" "))).await;
    }
}

fn check(deliveries: &BTreeMap<String, Vec<usize>>, crashed: usize) {
    for job in (0..ELEMENTS).flat_map(|n| ["job", "ranked", "signal"].map(|kind| format!("#{kind}{n}"))) {
        assert!(deliveries.contains_key(&job), "a popped job is lost: {job}");
    }
    for (element, hosts) in deliveries {
        let may_return = hosts[0] == crashed && !element.starts_with("#token");
        assert!(
            hosts.len() <= 1 + usize::from(may_return),
            "a popped element comes twice: {element} at {hosts:?}"
        );
    }
}

impl World<'_> {
    pub fn have_a_node_of_workers_crash(&mut self) {
        self.run_for(Duration::from_secs(5));
        self.sim.client("producer", async {
            fill().await;
            Ok(())
        });
        self.run_for(Duration::from_secs(2));
        let deliveries = Deliveries::default();
        for host in 0..self.hosts.len() {
            let workers = POPS.map(|pops| work(Rc::clone(&deliveries), host, pops));
            self.sim.client(format!("workers-{host}"), async {
                futures::future::join_all(workers).await;
                Ok(())
            });
        }
        let (crashed, after) = (
            self.rng.random_range(0..self.hosts.len()),
            self.rng.random_range(50..200),
        );
        while deliveries.borrow().len() < after && !self.step() {}
        self.crash(crashed);
        self.run_for(Duration::from_secs(15));
        let (history, other) = (self.history.clone(), (crashed + 1) % self.hosts.len());
        self.sim.client("checker", async move {
            for rest in [
                "LRANGE jobs 0 -1",
                "ZRANGE ranked 0 -1",
                "LRANGE signals 0 -1",
                "LRANGE tokens 0 -1",
            ] {
                note(&deliveries, other, &send(other, rest).await);
            }
            check(&deliveries.borrow(), crashed);
            history.count("all jobs delivered");
            Ok(())
        });
        self.run_for(Duration::from_secs(2));
    }
}
