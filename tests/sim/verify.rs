//! The checks after a run, when all faults are repaired: nothing is lost, duplicated, half done or still undecided.

use std::net::SocketAddr;
use std::time::Duration;

use quorate::base::bounds::SESSION_IDLE_MS;
use quorate::base::{GroupId, RequestId, gateway_session};
use redis_protocol::resp2::types::BytesFrame as Frame;
use serde_json::Value;
use test_support::bounds::is_tiny;
use test_support::checker::list_append::{Op, Outcome, Txn};

use crate::client::{Client, Sent, Verdict, command, number, text, verdict};
use crate::history::Shared;
use crate::lists::parse_list;
use crate::once;
use crate::tokens::{PLACES, TOKENS, tokens};
use crate::workload::{ACCOUNTS, OPENING};
use crate::world::gateways;

/// How long a transaction may stay undecided while all nodes are up.
pub const RESOLVED: Duration = Duration::from_secs(5);
const LOOK_EVERY: Duration = Duration::from_millis(50);

/// Repeats `look` every `every` of simulated time until it returns something. There is no timeout here: `look` can
/// panic, and the run itself is limited.
pub async fn until<T>(every: Duration, mut look: impl AsyncFnMut() -> Option<T>) -> T {
    loop {
        if let Some(found) = look().await {
            return found;
        }
        tokio::time::sleep(every).await;
    }
}

/// Repeats a command until it is executed.
pub async fn ask(client: &mut Client, words: &[&str]) -> Frame {
    until(LOOK_EVERY, async || match client.send(&[command(words)]).await {
        Sent::Replied(replies) => match verdict(&replies[0]) {
            Verdict::Done(reply) => Some(reply),
            _ => None,
        },
        _ => None,
    })
    .await
}

/// Creates the accounts and the tokens, as soon as the cluster answers.
pub async fn open_accounts(seed: u64, history: &Shared) {
    let nodes = gateways();
    let at = usize::try_from(seed % nodes.len() as u64).expect("few nodes");
    let mut client = Client::new(nodes[at]);
    for account in 0..ACCOUNTS {
        ask(
            &mut client,
            &["SET", &format!("a:{account}"), &OPENING.to_string(), "NX"],
        )
        .await;
    }
    // The script may be sent several times; `q:laid` makes sure that it adds the tokens only once.
    let once = "if redis.call('setnx', 'q:laid', 1) == 1 then redis.call('rpush', KEYS[1], unpack(ARGV)) end return 1";
    let mut words = vec!["EVAL", once, "1", "q:0"];
    words.extend(TOKENS);
    ask(&mut client, &words).await;
    history.tell(|| "accounts are open".into());
}

/// How long [`check_all`] may take. It reads each pair of keys at each node, one after another, and a read of two shards can take several
/// round trips on slow links.
pub fn time_allowed(history: &Shared, nodes: usize) -> Duration {
    Duration::from_secs(60) + Duration::from_millis(250) * (pairs(history) * nodes) as u32
}

fn pairs(history: &Shared) -> usize {
    history.acked.borrow().len() + history.open.borrow().len() + history.rolled_back.borrow().len()
}

/// `nodes`: where clients reach them.
pub async fn check_all(history: &Shared, nodes: &[SocketAddr]) {
    check_locks(nodes).await;
    check_unknown_ids(nodes).await;
    for &node in nodes {
        let mut client = Client::new(node);
        check_lists(&mut client, history).await;
        check_total(&mut client).await;
        check_tokens(&mut client).await;
        check_pairs(&mut client, history).await;
        check_rolled_back(&mut client, history).await;
        check_counters(&mut client, history).await;
        once::check(&mut client, history).await;
        check_outcomes(&mut client, history).await;
        history.tell(|| format!("{node} is audited, with {} pairs", pairs(history)));
    }
}

/// Checks that each token is in exactly one list.
async fn check_tokens(client: &mut Client) {
    let mut lists = Vec::new();
    for place in 0..PLACES {
        lists.push(ask(client, &["LRANGE", &format!("q:{place}"), "0", "-1"]).await);
    }
    assert_eq!(tokens(&lists), TOKENS, "a token is lost or duplicated");
}

/// Checks that nothing remains of strict transactions that failed.
async fn check_rolled_back(client: &mut Client, history: &Shared) {
    let elements = history.rolled_back.borrow().clone();
    for element in elements {
        let words = ["EXISTS", &format!("u:{element}"), &format!("m:{element}")];
        let there = number(&ask(client, &words).await);
        assert_eq!(
            there,
            Some(0),
            "element {element} of a strict transaction that failed"
        );
    }
}

/// Checks that no shard has a prepared transaction any more.
async fn check_locks(nodes: &[SocketAddr]) {
    let start = tokio::time::Instant::now();
    for &node in nodes {
        let mut client = Client::new(node);
        until(LOOK_EVERY, async || {
            let status = text(&ask(&mut client, &["QUORATE", "STATUS"]).await).expect("a text");
            let status: Value = serde_json::from_str(&status).expect("JSON");
            let shards = status["ring"].as_array().expect("shards");
            // It is null if the shard has no replica on this node.
            let free = shards
                .iter()
                .all(|shard| shard["prepared"].as_u64().unwrap_or(0) == 0);
            assert!(free || start.elapsed() < RESOLVED, "keys stay locked: {status}");
            free.then_some(())
        })
        .await;
    }
}

/// Checks that `TXN STATUS` settles ids that no group knows, such as those that a gateway assigned just before it died.
async fn check_unknown_ids(nodes: &[SocketAddr]) {
    let start = tokio::time::Instant::now();
    let groups = [GroupId::Coordinator(0), GroupId::Shard(0)];
    // Gateways draw their boot numbers at random, so no gateway has used these sessions.
    let sessions = groups.map(|group| gateway_session(1, group, 0));
    for (seq, session) in (1..).zip(sessions.into_iter().chain([1])) {
        let id = RequestId { session, seq }.to_string();
        for &node in nodes {
            let mut client = Client::new(node);
            until(LOOK_EVERY, async || {
                let status =
                    text(&ask(&mut client, &["TXN", "STATUS", &id, "RECENT"]).await).expect("a word");
                let aborted = status == "aborted";
                assert!(
                    aborted || start.elapsed() < RESOLVED,
                    "{id}, which no group knows, is {status}"
                );
                aborted.then_some(())
            })
            .await;
        }
    }
}

/// Reads all lists in one transaction and adds it to the history, for the checker.
async fn check_lists(client: &mut Client, history: &Shared) {
    let lists = history.lists;
    let keys: Vec<u64> = (0..lists.first(history.txns.borrow().len()) + lists.count).collect();
    let names: Vec<String> = keys.iter().map(|&key| lists.name(key)).collect();
    let mut words = vec!["MGET"];
    words.extend(names.iter().map(String::as_str));
    let invoked = history.now();
    let Frame::Array(replies) = ask(client, &words).await else {
        panic!("MGET answers an array");
    };
    let ops = keys.iter().zip(&replies).map(|(&key, reply)| Op::Read {
        key,
        list: Some(parse_list(reply)),
    });
    let ops = ops.collect();
    let at = history.now();
    let outcome = Outcome::Committed { at };
    history.txns.borrow_mut().push(Txn {
        client: 0,
        invoked,
        outcome,
        ops,
        follows: None,
    });
}

async fn check_total(client: &mut Client) {
    let mut total = 0;
    for account in 0..ACCOUNTS {
        let balance = ask(client, &["GET", &format!("a:{account}")]).await;
        total += number(&balance).expect("an account");
    }
    assert_eq!(total, OPENING * ACCOUNTS.cast_signed(), "the total has changed");
}

/// Checks pairs of keys: acknowledged ones exist, and none is half there.
async fn check_pairs(client: &mut Client, history: &Shared) {
    let (acked, open) = (history.acked.borrow().clone(), history.open.borrow().clone());
    for element in acked.iter().chain(&open) {
        let words = ["MGET", &format!("u:{element}"), &format!("m:{element}")];
        let Frame::Array(pair) = ask(client, &words).await else {
            panic!("MGET answers an array");
        };
        assert_eq!(pair[0], pair[1], "only half of transaction {element} is there");
        let there = pair[0] != Frame::Null;
        assert!(
            there || open.contains(element),
            "acknowledged element {element} is lost"
        );
    }
}

async fn check_counters(client: &mut Client, history: &Shared) {
    let counts = history.counts.borrow().clone();
    for (key, (acked, unknown)) in counts {
        let count = number(&ask(client, &["GET", &key]).await).unwrap_or(0);
        let count = u64::try_from(count).expect("it only grows");
        assert!(
            (acked..=acked + unknown).contains(&count),
            "{key} is {count}, with {acked} increments acknowledged and {unknown} unknown"
        );
    }
}

/// Asks for each transaction that had an unknown outcome, which must be decided, and passes the outcome on to the checker.
async fn check_outcomes(client: &mut Client, history: &Shared) {
    let unknown = history.unknown.borrow().clone();
    for (id, at) in unknown {
        let start = tokio::time::Instant::now();
        // The gateway that reported the id may have died before it could settle the outcome.
        let gateway = u64::from_str_radix(&id[..16], 16).expect("a session id begins with the node's id");
        if history.crashed.borrow().contains(&gateway) {
            history.count("unknown outcomes told by a gateway that has died");
        }
        let committed = until(LOOK_EVERY, async || {
            let status = text(&ask(client, &["TXN", "STATUS", &id]).await).expect("a word");
            let open = status != "committed" && status != "aborted";
            // By now, the session may have been idle for too long. `visits.rs` asks in time.
            if open && is_tiny(&SESSION_IDLE_MS) {
                return Some(None);
            }
            assert!(!open || start.elapsed() < RESOLVED * 2, "{id} is still {status}");
            (!open).then_some(Some(status == "committed"))
        });
        let Some(committed) = committed.await else {
            continue;
        };
        history.count("unknown outcomes resolved");
        // A committed transaction that also read something stays unknown to the checker, since its replies were lost.
        let at_now = history.now();
        let txn = &mut history.txns.borrow_mut()[at];
        let reads = txn.ops.iter().any(|op| matches!(op, Op::Read { .. }));
        if !committed {
            txn.outcome = Outcome::Aborted { at: at_now };
        } else if !reads {
            txn.outcome = Outcome::Committed { at: at_now };
        }
    }
}
