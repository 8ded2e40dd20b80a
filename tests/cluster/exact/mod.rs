//! Programs that are correct on Redis get correct results: the order of a connection (P12), no hidden writes (P13), failing closed (P14),
//! and the time that scripts see.

mod across_nodes;
mod hidden_writes;
mod joined;
mod json;
mod messages;
mod order;
mod refused_scripts;
mod refused_state;
mod scripts;
mod time;

use test_support::nodes::Nodes;
use test_support::wire::{Client, Reply, words};

/// Sends a line of words.
fn say(client: &mut Client, line: &str) -> Reply {
    let request: Vec<&str> = line.split(' ').collect();
    client.call(&request).expect("the node answers")
}

fn request(line: &str) -> Vec<String> {
    words(&line.split(' ').collect::<Vec<_>>())
}

/// Sends lines, which semicolons separate, all at once.
fn pipe(client: &mut Client, lines: &str) -> Vec<Reply> {
    let requests: Vec<_> = lines.split("; ").map(request).collect();
    client.pipeline(&requests).expect("the node answers")
}

#[track_caller]
fn assert_error(reply: &Reply, part: &str) {
    // Not shown whole: it may be a large one.
    let shown: String = match reply {
        Reply::Array(items) => format!("an array of {}", items.len()),
        other => format!("{other:?}").chars().take(300).collect(),
    };
    assert!(
        matches!(reply, Reply::Error(why) if why.contains(part)),
        "{shown} is no error with '{part}'"
    );
}

/// A cluster whose requests fail soon when it has no quorum.
fn with_short_timeouts() -> Nodes {
    Nodes::start(|config| {
        config
            .replace("# request_ms = 10000", "request_ms = 2000")
            .replace("# txn_ms = 5000", "txn_ms = 2000")
    })
}
