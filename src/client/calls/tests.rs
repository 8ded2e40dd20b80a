//! The client against nodes that are only played, with time that passes as soon as all wait.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::{Instant, sleep};

use crate::connection::Connection;
use crate::error::{Error, Result};
use crate::{Client, FromReply, LockGuard, Options, Request, Value};
use quorate_host::{BoxFuture, Listener, Network, Stream};

/// The reply of the node with this address to a request; `None` if it gives none.
type Play = fn(&str, &str) -> Option<&'static str>;

/// Nodes that reply to `HELLO` by themselves, and note all requests. The one at `far:1` takes 5 ms for each.
#[derive(Clone)]
struct Played {
    play: Play,
    /// Each with the address in front.
    heard: Arc<Mutex<Vec<String>>>,
}

impl Played {
    async fn connect(addresses: &[&str], play: Play) -> (Client, Played) {
        let heard = Arc::default();
        let nodes = Played { play, heard };
        let client = Client::connect_over(Arc::new(nodes.clone()), addresses, Options::default());
        (client.await.expect("connects"), nodes)
    }

    fn count(&self, part: &str) -> usize {
        self.heard
            .lock()
            .iter()
            .filter(|line| line.contains(part))
            .count()
    }

    async fn serve(self, address: String, mut connection: Connection) -> io::Result<()> {
        connection.stream.read_buf(&mut connection.input).await?;
        // The check whether a node answers is the only request that is no array.
        if connection.input.starts_with(b"PING") {
            connection.input = "*1\r\n$4\r\nPING\r\n".into();
        }
        loop {
            let words = Vec::<String>::from_reply(connection.read().await?);
            let request = words.expect("requests are words").join(" ");
            self.heard.lock().push(format!("{address} {request}"));
            if address == "far:1" {
                sleep(Duration::from_millis(5)).await;
            }
            let reply = match &*request {
                "HELLO CLUSTER-ID" => Some("+00000000000000000000000000000007 all\r\n"),
                "HELLO 3" => Some("%0\r\n"),
                request => (self.play)(&address, request),
            };
            if let Some(reply) = reply {
                connection.stream.write_all(reply.as_bytes()).await?;
            }
        }
    }
}

impl Network for Played {
    fn bind(&self, _address: SocketAddr) -> BoxFuture<'_, io::Result<Listener>> {
        Box::pin(async { Err(io::ErrorKind::Unsupported.into()) })
    }

    fn connect<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<Stream>> {
        Box::pin(async move {
            let (ours, theirs) = tokio::io::duplex(64 << 10);
            let theirs = Connection::over(Stream::Boxed(Box::new(theirs)));
            tokio::spawn(self.clone().serve(address.into(), theirs));
            Ok(Stream::Boxed(Box::new(ours)))
        })
    }
}

const ONE: Option<&str> = Some(":1\r\n");

fn first_hangs(address: &str, _request: &str) -> Option<&'static str> {
    ONE.filter(|_| address != "a:1")
}

async fn read_in_transaction(client: &Client) -> Result<i64> {
    let read = client.transaction(|mut tx| async move {
        let length = tx.llen("k").await?;
        tx.commit(length)
    });
    read.await
}

#[tokio::test(start_paused = true)]
async fn calls_with_connections_of_their_own_leave_a_node_that_hangs() {
    let connect = async || Played::connect(&["a:1", "b:1"], first_hangs).await.0;
    assert!(connect().await.command(&["INCR", "k"], true).await.is_ok());
    assert_eq!(read_in_transaction(&connect().await).await, Ok(1));
    let guard = connect().await.lock("k").acquire().await;
    assert_eq!(guard.map(|guard| guard.token()), Ok(1));
    let popped = connect().await.blpop::<Value>("k", 1).await;
    assert!(matches!(popped, Err(Error::Stopped(_))), "{popped:?}");
}

/// Fails if each call that notices the failure moves on by one address, so that they end at the failed one.
#[tokio::test(start_paused = true)]
async fn calls_that_notice_the_same_failure_move_on_once() {
    let (client, nodes) = Played::connect(&["a:1", "b:1"], first_hangs).await;
    let deadline = Instant::now() + client.inner.options.timeout;
    for connection in [client.open(deadline).await, client.open(deadline).await] {
        client.fail_over(&connection.expect("connects"));
    }
    assert!(client.command(&["GET", "k"], false).await.is_ok());
    assert_eq!(nodes.count("a:1 GET"), 0);
}

/// The program has named only the node that is cut off.
#[tokio::test(start_paused = true)]
async fn transactions_go_on_at_nodes_that_the_cluster_has_told_of() {
    let (client, _) = Played::connect(&["a:1"], |address, request| match (address, request) {
        (_, "QUORATE ROUTES") => Some("*3\r\n:1\r\n*1\r\n*3\r\n:2\r\n$1\r\nb\r\n:1\r\n*0\r\n"),
        ("a:1", _) => Some("-CLUSTERDOWN no quorum\r\n"),
        _ => ONE,
    })
    .await;
    assert_eq!(read_in_transaction(&client).await, Ok(1));
}

/// The node at `far:1` leads all slots, and those at `a:1` and `b:1` answer reads by themselves.
const LOCAL_ROUTES: &str = "*3\r\n:1\r\n*3\r\n*3\r\n:1\r\n+far\r\n:1\r\n*3\r\n:2\r\n+a\r\n:1\r\n*3\r\n:3\r\n+b\r\n:1\r\n\
                            *1\r\n*5\r\n:0\r\n:16383\r\n:1\r\n:2\r\n:3\r\n";

/// Reads 50 keys in 5 s, and returns how many of them `far:1`, `a:1` and `b:1` were asked for.
async fn read_for_a_while(client: &Client, nodes: &Played) -> [usize; 3] {
    nodes.heard.lock().clear();
    for key in 0..50 {
        assert_eq!(client.llen(format!("k{key}")).await, Ok(1));
        sleep(Duration::from_millis(100)).await;
    }
    ["far:1 LLEN", "a:1 LLEN", "b:1 LLEN"].map(|part| nodes.count(part))
}

#[tokio::test(start_paused = true)]
async fn reads_go_to_the_near_replicas_and_writes_to_the_leader() {
    let play: Play = |_, request| (request == "QUORATE ROUTES").then_some(LOCAL_ROUTES).or(ONE);
    let (client, nodes) = Played::connect(&["far:1"], play).await;
    read_for_a_while(&client, &nodes).await;
    let [far, a, b] = read_for_a_while(&client, &nodes).await;
    assert!(far == 0 && a > 0 && b > 0, "{far} {a} {b}");
    assert_eq!(client.incr("k").await, Ok(1));
    assert_eq!(nodes.count("far:1 QUORATE CALL"), 1);
}

#[tokio::test(start_paused = true)]
async fn reads_leave_a_near_replica_that_is_cut_off_or_hangs() {
    static HANGS: AtomicBool = AtomicBool::new(false);
    let play: Play = |address, request| match (address, request) {
        ("b:1", _) if HANGS.load(Ordering::Relaxed) => None,
        (_, "QUORATE ROUTES") => Some(LOCAL_ROUTES),
        ("a:1", read) if read.starts_with("LLEN") => Some("-CLUSTERDOWN no quorum\r\n"),
        _ => ONE,
    };
    let (client, nodes) = Played::connect(&["far:1"], play).await;
    assert_eq!(read_for_a_while(&client, &nodes).await[1], 1);
    assert_eq!(read_for_a_while(&client, &nodes).await, [0, 0, 50]);
    HANGS.store(true, Ordering::Relaxed);
    let [far, _, b] = read_for_a_while(&client, &nodes).await;
    assert_eq!((far, b), (50, 1));
}

/// Fails if a waiter asks anew, which puts it at the end of the line, or if each one checks the node for itself.
#[tokio::test(start_paused = true)]
async fn those_who_wait_for_a_lock_ask_once() {
    let held = |_: &str, request: &str| ONE.filter(|_| !request.starts_with("LOCK "));
    let (client, nodes) = Played::connect(&["a:1"], held).await;
    for _ in 0..20 {
        tokio::spawn(client.lock("k").acquire());
    }
    sleep(Duration::from_secs(60)).await;
    assert_eq!(nodes.count(" LOCK k "), 20);
    assert!(nodes.count("PING") <= 30);
}

#[tokio::test(start_paused = true)]
async fn renewals_share_a_connection_and_wait_for_no_write() {
    let slow_writes = |_: &str, request: &str| ONE.filter(|_| !request.starts_with("QUORATE CALL"));
    let (client, nodes) = Played::connect(&["a:1"], slow_writes).await;
    let mut guards = Vec::new();
    for name in 0..100 {
        let guard = client.lock(name.to_string()).acquire().await;
        guards.push(guard.expect("it is free"));
    }
    assert!(client.incr("k").await.is_err(), "it takes longer than a lease");
    assert!(!guards.iter().any(LockGuard::is_lost));
    assert!(nodes.count("HELLO 3") < 10);
}

#[tokio::test(start_paused = true)]
async fn a_script_that_always_conflicts_is_given_up() {
    let (client, nodes) = Played::connect(&["a:1"], |_, request| {
        if request.contains("EVAL") {
            return Some("-ABORTED its keys changed while it ran\r\n");
        }
        ONE
    })
    .await;
    let ended = client.eval::<()>("return 1", "k", ()).await;
    assert!(matches!(ended, Err(Error::Aborted(_))), "{ended:?}");
    let heard = nodes.heard.lock();
    let numbers = heard.iter().filter(|line| line.contains("QUORATE CALL"));
    let numbers: std::collections::BTreeSet<_> = numbers.collect();
    assert_eq!(numbers.len(), 64, "each try has a number of its own");
}

/// Fails if a transaction that may have been committed counts as refused.
#[tokio::test(start_paused = true)]
async fn a_refused_copy_leaves_the_outcome_of_the_first_one_unknown() {
    static WAS_SENT: AtomicBool = AtomicBool::new(false);
    let (client, _) = Played::connect(&["a:1"], |_, request| match request {
        "EXEC" if WAS_SENT.swap(true, Ordering::Relaxed) => Some("-NOPERM not any more\r\n"),
        "EXEC" => Some("-UNKNOWN 000000000000000000000000000000aa-7 no leader\r\n"),
        _ => ONE,
    })
    .await;
    let (multi, exec) = (Request::read("MULTI"), Request::read("EXEC"));
    let ended = client.send(&[&multi, &exec], true).await;
    assert!(matches!(ended, Err(Error::Unknown { .. })), "{ended:?}");
}

/// Fails if a program may send the script again with `EVAL`, although the first node may have run it.
#[tokio::test(start_paused = true)]
async fn a_refused_copy_of_a_write_leaves_its_outcome_unknown() {
    let play: Play = |address, _| (address != "a:1").then_some("-NOSCRIPT No matching script\r\n");
    let (client, _) = Played::connect(&["a:1", "b:1"], play).await;
    let answer = client
        .call::<Value>(Request::write("EVALSHA").arg("abc").arg("0"))
        .await;
    assert!(matches!(answer, Err(Error::Unknown { .. })), "{answer:?}");
}

/// Fails if the pauses stay at their first length, which adds to an overload.
#[tokio::test(start_paused = true)]
async fn a_call_that_is_refused_again_and_again_backs_off() {
    let busy: Play = |_, request| request.contains("GET k").then_some("-TRYAGAIN busy\r\n").or(ONE);
    let (client, nodes) = Played::connect(&["a:1"], busy).await;
    let began = Instant::now();
    let result = client.command(&["GET", "k"], false).await;
    assert!(matches!(result, Err(Error::Retry(_))), "{result:?}");
    let tries = u32::try_from(nodes.count("GET k")).expect("they are few");
    let mean_pause = began.elapsed() / tries;
    assert!(
        tries > 4 && mean_pause > 4 * crate::PAUSE,
        "{tries}, {mean_pause:?}"
    );
}
