use tokio::io::{AsyncWriteExt, DuplexStream};

use super::*;
use crate::Request;
use crate::connection::tests::reach;

/// A link, and the other end of its connection.
fn linked() -> (Link, DuplexStream) {
    linked_to(reach(false))
}

fn linked_to(reach: Arc<Reach>) -> (Link, DuplexStream) {
    let (ours, node) = tokio::io::duplex(1 << 10);
    let connection = Connection::over(Stream::Boxed(Box::new(ours)));
    (Link::begin(connection, reach, "nowhere:1"), node)
}

fn send(link: &Link, word: &str) -> Awaited {
    let request = Request::read("ECHO").arg(word);
    let sent = link.send(Duration::from_secs(60), 0, |out| request.encode(out));
    sent.expect("the link is open")
}

async fn expect(node: &mut DuplexStream, words: &[&str]) {
    let mut expected = Vec::new();
    for word in words {
        Request::read("ECHO").arg(*word).encode(&mut expected);
    }
    let mut got = vec![0; expected.len()];
    node.read_exact(&mut got).await.expect("requests come");
    assert_eq!(got, expected);
}

/// Fails if a call gets the reply to an earlier one that was dropped.
#[tokio::test]
async fn a_dropped_call_leaves_the_replies_in_order() {
    let (link, mut node) = linked();
    let first = send(&link, "a");
    drop(send(&link, "b"));
    let third = send(&link, "c");
    expect(&mut node, &["a", "b", "c"]).await;
    node.write_all(b"$1\r\na\r\n$1\r\nb\r\n$1\r\nc\r\n")
        .await
        .expect("replies");
    assert_eq!(first.await, Ok(Value::Text("a".into())));
    assert_eq!(third.await, Ok(Value::Text("c".into())));
}

#[tokio::test]
async fn a_request_that_is_larger_than_the_connection_takes_is_sent_in_parts() {
    let (link, mut node) = linked();
    let large = "x".repeat(100_000);
    let answer = send(&link, &large);
    expect(&mut node, &[&large]).await;
    node.write_all(b"+OK\r\n").await.expect("replies");
    assert_eq!(answer.await, Ok(Value::Status("OK".into())));
}

#[tokio::test]
async fn those_who_wait_hear_that_the_connection_has_ended() {
    let (link, mut node) = linked();
    let answer = send(&link, "a");
    expect(&mut node, &["a"]).await;
    drop(node);
    assert!(matches!(answer.await, Err(Lost::Sent(_))));
    let later = link.send(TICK, 0, |_| {});
    assert!(matches!(later, Err(Lost::Unsent(_))) && !link.is_open());
}

#[tokio::test]
async fn nobody_waits_for_longer_than_the_time_limit() {
    let (link, _node) = linked();
    let answer = link.send(TICK, 0, |out| out.extend_from_slice(b"x"));
    assert_eq!(answer.expect("the link is open").await, Err(Lost::Late));
    assert!(link.is_open(), "others may still get their replies");
}

/// A firewall may forget a connection. Requests on it must not fail until TCP notices.
#[tokio::test(start_paused = true)]
async fn a_link_on_which_nothing_comes_is_given_up_though_the_node_lives() {
    let (link, _node) = linked_to(reach(true));
    let wait = |seconds| link.send(Duration::from_secs(seconds), 0, |out| out.push(b'x'));
    let (first, second) = (wait(6).expect("it is open"), wait(60).expect("it is open"));
    assert_eq!(first.await, Err(Lost::Late));
    assert!(matches!(second.await, Err(Lost::Sent(_))));
}

#[tokio::test]
async fn the_last_of_several_replies_counts_unless_one_before_is_an_error() {
    let (link, mut node) = linked();
    for (replies, expected) in [
        (
            "+OK\r\n+QUEUED\r\n*1\r\n:1\r\n",
            Value::Array(vec![Value::Int(1)]),
        ),
        ("+OK\r\n-ERR no\r\n-EXECABORT\r\n", Value::Error("ERR no".into())),
    ] {
        let answer = link.send(Duration::from_secs(60), 2, |out| out.push(b'x'));
        node.read_exact(&mut [0; 1]).await.expect("a request comes");
        node.write_all(replies.as_bytes()).await.expect("replies");
        assert_eq!(answer.expect("the link is open").await, Ok(expected));
    }
}

/// Fails if two groups of tasks take turns, each with a round to the disks of its own.
#[tokio::test(start_paused = true)]
async fn writes_wait_for_the_callers_that_are_answered_next() {
    let (link, mut node) = linked();
    link.gather();
    let first = send(&link, "a");
    expect(&mut node, &["a"]).await;
    let _second = send(&link, "b");
    let early = tokio::time::timeout(HOLD / 2, node.read(&mut [0; 1]))
        .await
        .is_ok();
    assert!(!early, "the node wouldn't read it yet");
    let again = tokio::spawn(async move { (first.await, send(&link, "c"), link) });
    node.write_all(b"+OK\r\n").await.expect("replies");
    let mut both = Vec::new();
    node.read_buf(&mut both).await.expect("requests come");
    assert!(both.ends_with(b"c\r\n") && both.contains(&b'b'), "in one write");
    drop(again);
}

/// Fails if each write to a distant node waits for the way there and back of the one before.
#[tokio::test(start_paused = true)]
async fn writes_wait_for_a_moment_only() {
    let (link, mut node) = linked();
    link.gather();
    let begun = Instant::now();
    let mut answers = Vec::new();
    for word in ["a", "b"] {
        answers.push(send(&link, word));
        expect(&mut node, &[word]).await;
    }
    assert!(begun.elapsed() <= 2 * HOLD);
}
