//! Settings belong to the cluster.

use super::{SOON, join, ok, say, setting, succeeds, texts};
use test_support::elections::allow_elections;
use test_support::nodes::{NODES, Nodes};
use test_support::wait::eventually;

/// Asserts that a write to each shard is told to a subscriber of keyspace events.
fn assert_events(nodes: &Nodes) {
    let (mut listener, mut writer) = (nodes.client(1), nodes.client(2));
    say(&mut listener, "SUBSCRIBE __keyevent@0__:set");
    for key in nodes.key_per_shard("k") {
        ok(&mut writer, &format!("SET {key} 1"));
        assert_eq!(texts(listener.receive().expect("an event comes"))[2], key);
    }
}

#[test]
fn nodes_that_restart_were_away_or_join_later_have_the_settings() {
    allow_elections();
    let mut nodes = Nodes::start(|text| text);
    ok(
        &mut nodes.client(1),
        "CONFIG SET notify-keyspace-events EA maxmemory-policy allkeys-lru",
    );
    nodes.kill(3);
    ok(&mut nodes.client(2), "CONFIG SET slowlog-max-len 7");
    let expected = ["AE", "allkeys-lru", "7"];
    let settings = |nodes: &Nodes, node| {
        let client = &mut nodes.client(node);
        ["notify-keyspace-events", "maxmemory-policy", "slowlog-max-len"].map(|name| setting(client, name))
    };
    nodes.start_node(3);
    assert_eq!(settings(&nodes, 3), expected);

    // From a snapshot, this time.
    for node in NODES {
        ok(&mut nodes.client(node), "SAVE");
    }
    nodes.kill_all();
    nodes.start_all();
    assert_eq!(NODES.map(|node| settings(&nodes, node)), [expected; 3]);
    assert_events(&nodes);
    let newcomer = join(&mut nodes, "");
    assert_eq!(settings(&nodes, newcomer), expected);
}

#[test]
fn a_stored_setting_wins_over_the_file_until_it_is_reset() {
    let mut nodes = Nodes::start(|text| {
        let text = text.replace("# maxmemory = 0", "maxmemory = 50000000");
        text.replace(
            "# notify_keyspace_events = \"\"",
            "notify_keyspace_events = \"EA\"\nlatency_tracking = false",
        )
    });
    assert_events(&nodes);
    let newcomer = join(&mut nodes, "[settings]\ntimeout = 500\n");
    assert_eq!(setting(&mut nodes.client(newcomer), "latency-tracking"), "no");
    let mut client = nodes.client(1);
    ok(&mut client, "CONFIG SET maxmemory 70000000");
    assert_eq!(
        texts(say(&mut client, "QUORATE SETTINGS")),
        ["maxmemory", "70000000"]
    );
    let status = eventually("all groups have leaders", SOON, || {
        Some(nodes.command(&["status"])).filter(|ran| ran.code == Some(0))
    });
    let words = succeeds(status).split_whitespace().collect::<Vec<_>>().join(" ");
    for told in [
        "maxmemory 70000000 CONFIG SET 50000000",
        "500 on node 4",
        "CONFIG SET overrides",
    ] {
        assert!(words.contains(told), "{words}");
    }
    ok(&mut client, "QUORATE SETTINGS RESET maxmemory");
    for node in nodes.members() {
        assert_eq!(setting(&mut nodes.client(node), "maxmemory"), "50000000");
    }
}
