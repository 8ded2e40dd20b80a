//! Clients of memcached's binary protocol on a real cluster.

use std::io::{Read, Write};
use std::net::Shutdown;

use crate::memcached::frames::Frames;
use crate::memcached::{SCRIPTS, Started};

/// Extras of `set` and `add`: no flags, no expiry.
const PLAIN: &str = "x=0000000000000000";

fn frames(started: &Started, node: usize) -> Frames {
    Frames::new(started.addresses(), node)
}

#[test]
fn binary_answers_are_those_recorded_from_memcached() {
    let started = Started::new();
    let script = std::fs::read_to_string(format!("{SCRIPTS}/binary.frames")).expect("it is there");
    let mut client = frames(&started, 0);
    let (mut request, mut wrong, mut steps) = (None, Vec::new(), 0);
    for line in script.lines() {
        if let Some(text) = line.strip_prefix("> ") {
            request = Some(text);
        } else if let Some(expected) = line.strip_prefix("< ") {
            let text = request.take().expect("a request before its answers");
            let seen = client.ask(text);
            steps += 1;
            if seen != expected {
                wrong.push(format!("> {text}\n  expected {expected}\n  but      {seen}"));
            }
        }
    }
    assert!(wrong.is_empty(), "{} differ:\n{}", wrong.len(), wrong.join("\n"));
    assert!(steps > 80, "{steps} steps");
}

#[test]
fn both_protocols_share_items_numbers_and_counters() {
    let started = Started::new();
    let (mut client, mut text) = (frames(&started, 0), started.client(0));
    text.call("stats reset\r\n");
    assert_eq!(client.ask("set x=0000000500000064 k=a v=old"), "set#1 c=c1");
    let told = format!("VALUE a 5 3 {}\r\nold\r\nEND\r\n", client.cas("c1"));
    assert_eq!(text.call("gets a\r\n"), told);
    assert_eq!(
        text.call(&format!("cas a 7 0 3 {}\r\nnew\r\n", client.cas("c1"))),
        "STORED\r\n"
    );
    assert_eq!(
        client.ask("delete k=a c=c1 | getk k=a | get k=none"),
        "delete#1 s=2 v=Data exists for key. | getk#2 c=c2 x=00000007 k=a v=new | get#3 s=1 v=Not found"
    );
    // Keys may have any bytes, as in Redis.
    assert_eq!(client.ask(&format!("setq {PLAIN} k=a\\x09b v=1")), "");
    assert_eq!(started.redis("GET \"a\\tb\""), "$1\r\n1\r\n");
    assert_eq!(started.redis("RPUSH l x"), ":1\r\n");
    let why = "s=84 v=WRONGTYPE the key holds a list, which memcached clients cannot use";
    assert_eq!(
        client.ask(&format!("getq k=l | setq {PLAIN} k=l v=1 | noop")),
        format!("getq#1 {why} | setq#2 {why} | noop#3")
    );
    let stats = client.ask("stat");
    for wanted in [
        "k=cmd_get v=4",
        "k=cmd_set v=3",
        "k=get_hits v=2",
        "k=get_misses v=1",
        "k=cas_hits v=1",
        "k=curr_items v=3",
        "k=curr_connections v=2",
    ] {
        assert!(
            stats.contains(&format!("stat#1 {wanted} | ")),
            "{wanted} is not in {stats}"
        );
    }
    assert!(stats.ends_with(" | stat#1"), "{stats}");
    // The same statistics in both protocols.
    for name in ["", " settings", " slabs", " sizes"] {
        let listed = text.call(&format!("stats{name}\r\n"));
        let listed = listed.lines().filter_map(|line| line.split(' ').nth(1));
        let key = name.trim_start();
        let framed = client.ask(&format!("stat k={key}"));
        let framed = framed.split(" | ").filter_map(|answer| answer.split("k=").nth(1));
        let framed: Vec<&str> = framed.filter_map(|stat| stat.split(' ').next()).collect();
        assert_eq!(framed, listed.collect::<Vec<_>>(), "stats{name}");
    }
}

#[test]
#[ignore = "extended suite"]
fn a_binary_pipeline_over_all_shards_is_answered_in_order() {
    const KEYS: usize = 3000;
    let started = Started::new();
    let mut client = frames(&started, 1);
    let sets: Vec<String> = (0..KEYS)
        .map(|n| format!("setq {PLAIN} k=many{n} v={n}"))
        .collect();
    assert_eq!(client.ask(&sets.join(" | ")), "");
    // As clients read many keys: quietly, so that only hits are answered, and `noop` marks their end.
    let mut gets: Vec<String> = (0..KEYS)
        .map(|n| format!("getkq k=many{n} | getkq k=none{n}"))
        .collect();
    gets.push("noop".to_string());
    let answered = client.ask(&gets.join(" | "));
    let mut answers = answered.split(" | ");
    for n in 0..KEYS {
        let answer = answers.next().expect("an answer for each key");
        let start = format!("getkq#{} c=c", 2 * n + 1);
        let end = format!(" x=00000000 k=many{n} v={n}");
        assert!(answer.starts_with(&start) && answer.ends_with(&end), "{answer}");
    }
    assert_eq!(answers.collect::<Vec<_>>(), [format!("noop#{}", 2 * KEYS + 1)]);
    // Commands on one key keep their order, also when only some are quiet.
    let counts: Vec<String> = (0..100)
        .map(|n| {
            let name = if n % 2 == 0 { "incrementq" } else { "increment" };
            format!("{name} x=0000000000000001000000000000000000000000 k=sum")
        })
        .collect();
    let answered = client.ask(&counts.join(" | "));
    let numbers: Vec<&str> = answered
        .split(" | ")
        .filter_map(|answer| answer.split("v=").nth(1))
        .collect();
    assert_eq!(numbers.len(), 50);
    assert_eq!(
        numbers[49], "\\x00\\x00\\x00\\x00\\x00\\x00\\x00c",
        "99: it began with 0"
    );
}

#[test]
#[ignore = "extended suite"]
fn too_large_values_of_frames_are_skipped() {
    let started = Started::new();
    let mut client = frames(&started, 2);
    let (largest, longer) = ("{1048576*v}", "{1048577*v}");
    let value = "v".repeat(1 << 20);
    let too_large = "s=3 v=Too large.";
    assert_eq!(client.ask(&format!("set {PLAIN} k=a v={largest}")), "set#1 c=c1");
    assert_eq!(
        client.ask("getk k=a"),
        format!("getk#1 c=c1 x=00000000 k=a v={value}")
    );
    // Whatever may keep the old value, does.
    assert_eq!(
        client.ask(&format!(
            "add {PLAIN} k=a v={longer} | set {PLAIN} k=a c=c1 v={longer} | appendq k=a v={longer} | touch x=00000000 k=a"
        )),
        format!("add#1 {too_large} | set#2 {too_large} | appendq#3 {too_large} | touch#4 c=c2 x=00000000")
    );
    assert_eq!(
        client.ask(&format!("setq {PLAIN} k=a v={longer} | get k=a")),
        format!("setq#1 {too_large} | get#2 s=1 v=Not found")
    );
}

/// Sends frames whose bytes are changed at random, from a fixed seed. Every connection must end after the client has sent all.
#[test]
#[ignore = "extended suite"]
fn damaged_frames_harm_nothing() {
    const REQUESTS: [&str; 8] = [
        "get k=key",
        "getkq k=key",
        "setq x=0000000000000000 k=key v=value",
        "append k=key v=value",
        "increment x=00000000000000010000000000000001ffffffff k=key",
        "gat x=00000000 k=key",
        "stat k=settings",
        "noop",
    ];
    let started = Started::new();
    let mut state = 11_u64;
    let mut random = |below: usize| {
        state = state
            .wrapping_mul(6_364_136_223_846_793_005)
            .wrapping_add(1_442_695_040_888_963_407);
        usize::try_from(state >> 33).expect("it fits") % below
    };
    let mut answered = 0;
    for round in 0..300 {
        let mut client = frames(&started, round % 3);
        let mut sent = Vec::new();
        for position in 1..=5 {
            sent.extend_from_slice(&client.request(REQUESTS[random(REQUESTS.len())], position).0);
        }
        for _ in 0..random(4) {
            // The first byte stays, since it chooses the protocol.
            let at = 1 + random(sent.len() - 1);
            sent[at] = u8::try_from(random(256)).expect("a byte");
        }
        let stream = client.stream();
        // The node may close the connection before it has read all.
        let _ = stream.write_all(&sent);
        let _ = stream.shutdown(Shutdown::Write);
        let mut said = Vec::new();
        let _ = stream.read_to_end(&mut said);
        assert!(
            matches!(said.first(), None | Some(0x81)),
            "{}",
            said.escape_ascii()
        );
        let text = String::from_utf8_lossy(&said);
        assert!(!text.contains("unexpected"), "{}: {text}", sent.escape_ascii());
        answered += usize::from(!said.is_empty());
    }
    assert!(answered > 100, "only {answered} of 300 connections were answered");
    let mut client = frames(&started, 0);
    assert_eq!(client.ask("noop"), "noop#1", "the node still works");
}
