//! Requests wait for their admission through each protocol, and are dropped if their clients give up meanwhile (P32). `tests/sim/overload.rs`
//! checks the rates.

use std::time::Duration;

use test_support::admin_port::metric;
use test_support::nodes::{Nodes, READY};
use test_support::proxy::Proxy;
use test_support::wait::{eventually, now};
use test_support::wire::{Client, Reply, encode};

/// Enough to need the same memory as [`Hogs`], and little enough for a socket's buffers.
const VALUE_BYTES: usize = 1025 << 10;
/// A plain client's hang-up is hidden behind its request, and counts as giving up only after such a wait.
const HIDDEN: Duration = Duration::from_millis(100);

/// Clients whose unfinished commands have all the memory for large requests. They send a byte now and then, or they would be disconnected.
struct Hogs(Vec<Client>);

impl Hogs {
    fn at(nodes: &Nodes) -> Hogs {
        let hog = |_| {
            let mut client = nodes.client(1);
            client
                .send(b"*5\r\n$3\r\nSET\r\n$1\r\nk\r\n$2000000\r\n")
                .expect("it is sent");
            client
        };
        let mut hogs = Hogs((0..2).map(hog).collect());
        hogs.until("they have the memory", || {
            metric(nodes, 1, "quorate_memory_used_bytes{by=\"requests\"}") == Some(144 << 20)
        });
        hogs
    }

    fn until(&mut self, what: &str, holds: impl Fn() -> bool) {
        eventually(what, READY, || {
            self.0
                .iter_mut()
                .for_each(|hog| hog.send(b"x").expect("it is sent"));
            holds().then_some(())
        });
    }
}

/// Two clients send a large write. One gives up while they wait, and the other gets its reply.
fn wait_or_give_up(nodes: &Nodes, connect: impl Fn() -> Client, write: impl Fn(&str) -> Vec<u8>) {
    let uploads = |name: &str| metric(nodes, 1, &format!("quorate_admission_{name}{{kind=\"uploads\"}}"));
    let (mut hogs, mut other) = (Hogs::at(nodes), nodes.client(1));
    let [quitter, _patient] = ["quitter", "patient"].map(|key| {
        let mut client = connect();
        client.send(&write(key)).expect("it is sent");
        client
    });
    hogs.until("both wait", || uploads("waiting") == Some(2));
    let began = now();
    assert!(
        other
            .call(&["SET", "small", "1"])
            .expect("it is answered")
            .is_ok()
    );
    hogs.until("all nodes name the cause", || {
        let verdict = nodes
            .status(2)
            .map(|status| status["verdict"]["findings"].to_string());
        let is_named =
            verdict.is_some_and(|it| it.contains("Node 1 is overloaded by large requests: 2 requests wait"));
        is_named && now() >= began + HIDDEN
    });
    drop((quitter, hogs));
    eventually("one is dropped, and the other runs", READY, || {
        let length = other.call(&["STRLEN", "patient"]).ok()?.number()?;
        (uploads("dropped_total") == Some(1) && length > 0).then_some(())
    });
    assert_eq!(
        other.call(&["EXISTS", "quitter"]).expect("it is answered"),
        Reply::Int(0)
    );
}

fn set(key: &str) -> Vec<u8> {
    encode(&["SET", key, &"x".repeat(VALUE_BYTES)])
}

#[test]
fn a_large_write_waits_in_its_socket_and_is_dropped_if_its_client_gives_up() {
    let nodes = Nodes::start(|text| text);
    wait_or_give_up(&nodes, || nodes.client(1), set);
}

#[test]
fn so_does_a_pipeline_of_large_writes() {
    let nodes = Nodes::start(|text| text);
    let pipeline = |key: &str| [set(key), encode(&["SET", "more", &"x".repeat(200 << 10)])].concat();
    wait_or_give_up(&nodes, || nodes.client(1), pipeline);
}

#[test]
fn so_does_that_of_a_memcached_client() {
    let (nodes, memcached) = super::abandoned::start();
    let write =
        |key: &str| format!("set {key} 0 0 {VALUE_BYTES}\r\n{}\r\n", "x".repeat(VALUE_BYTES)).into_bytes();
    wait_or_give_up(&nodes, || Client::open(memcached).expect("it connects"), write);
}

fn at_node_1(proxy: &Proxy) -> Client {
    eventually("a connection has its home at node 1", READY, || {
        let mut client = proxy.client();
        let id = client.call(&["CLIENT", "ID"]).ok()?.number()?;
        (id < 1_000_000).then_some(client)
    })
}

#[test]
fn so_does_that_of_the_proxy_which_has_no_step_to_abandon() {
    let nodes = Nodes::start(|text| text);
    let proxy = Proxy::start(&[nodes.address(1)], &[]);
    wait_or_give_up(&nodes, || at_node_1(&proxy), set);
    assert_eq!(proxy.metric("abandoned_steps_total"), 0);
}

#[test]
fn a_client_that_wants_no_replies_has_not_given_up() {
    let nodes = Nodes::start(|text| text);
    let (mut hogs, mut client) = (Hogs::at(&nodes), nodes.client(1));
    let requests = [encode(&["CLIENT", "REPLY", "OFF"]), set("k")].concat();
    client.send(&requests).expect("it is sent");
    let waiting = || metric(&nodes, 1, "quorate_admission_waiting{kind=\"uploads\"}");
    hogs.until("it waits", || waiting() == Some(1));
    let began = now();
    hogs.until("it has waited for long", || now() >= began + HIDDEN);
    drop((client, hogs));
    let mut other = nodes.client(1);
    eventually("it runs", READY, || {
        (other.call(&["EXISTS", "k"]).ok()? == Reply::Int(1)).then_some(())
    });
}

/// Otherwise closed connections pile up, until their sockets have all of the kernel's memory for TCP.
#[test]
fn the_proxy_finds_a_hang_up_behind_a_large_write_before_its_turn() {
    let nodes = Nodes::start(|text| text);
    let proxy = Proxy::start(&[nodes.address(1)], &[]);
    let uploads = |name: &str| {
        metric(
            &nodes,
            1,
            &format!("quorate_admission_{name}{{kind=\"uploads\"}}"),
        )
    };
    let (mut hogs, mut quitter) = (Hogs::at(&nodes), at_node_1(&proxy));
    quitter.send(&set("k")).expect("it is sent");
    hogs.until("it waits", || uploads("waiting") == Some(1));
    drop(quitter);
    hogs.until("it is dropped", || uploads("dropped_total") == Some(1));
    assert_eq!(proxy.metric("abandoned_steps_total"), 0);
}

/// A proxy that lags reads a request and its client's hang-up together. That may not be so in each try, but is in most.
#[test]
fn an_overloaded_proxy_pops_nothing_for_a_client_that_has_gone() {
    let nodes = Nodes::start(|text| text);
    let proxy = Proxy::start(&[nodes.address(1)], &[]);
    let (mut hogs, mut other, mut uploads) = (Hogs::at(&nodes), proxy.client(), Vec::new());
    eventually("a pop is dropped", READY, || {
        other.call(&["DEL", "jobs"]).expect("it is answered");
        other.call(&["RPUSH", "jobs", "job"]).expect("it is answered");
        let mut upload = at_node_1(&proxy);
        upload.send(&set("k")[..32 << 10]).expect("it is sent");
        uploads.push(upload);
        let waiting = || metric(&nodes, 1, "quorate_admission_waiting{kind=\"uploads\"}");
        hogs.until("it waits", || waiting() == uploads.len().try_into().ok());
        let mut worker = proxy.client();
        worker.send(&encode(&["LPOP", "jobs"])).expect("it is sent");
        super::abandoned::close_sending_side(&worker);
        worker.receive().is_err().then_some(())
    });
    eventually("the job is there", READY, || {
        (other.call(&["LLEN", "jobs"]).ok()? == Reply::Int(1)).then_some(())
    });
}

/// The proxy may hold an upload back behind the write of a closed connection. If that waited for its ticket, both would wait for a minute.
#[test]
fn an_upload_that_pauses_at_the_proxy_leaves_its_memory_to_others() {
    let nodes = Nodes::start(|text| text);
    let proxy = Proxy::start(&[nodes.address(1)], &[]);
    let (mut client, request) = (at_node_1(&proxy), set("k"));
    let is_reserved = || metric(&nodes, 1, "quorate_memory_used_bytes{by=\"requests\"}") >= Some(1 << 20);
    let mut sent = 16 << 10;
    client.send(&request[..sent]).expect("it is sent");
    eventually("it has a ticket", READY, || {
        client.send(&request[sent..=sent]).expect("it is sent");
        sent += 1;
        is_reserved().then_some(())
    });
    eventually("it has lost it", READY, || (!is_reserved()).then_some(()));
    client.send(&request[sent..]).expect("it is sent");
    assert!(client.receive().expect("it is answered").is_ok());
}
