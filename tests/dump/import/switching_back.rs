//! A standby shows its role and lag, and the steps of docs/standby.md lead back to the first cluster.

use serde_json::Value;

use super::rig::{Target, until};
use test_support::admin_port::get;
use test_support::nodes::members::quorate;
use test_support::wire::Client;

fn url(target: &Target) -> String {
    format!("redis://{}", target.cluster.addrs()[0])
}

fn ask_each(target: &Target, request: &[&str]) -> Vec<String> {
    let ask = |address| Client::open(address).ok()?.call(request).ok()?.text();
    let all = target.cluster.addrs().into_iter();
    all.map(|address| ask(address).expect("it is up")).collect()
}

/// What each node shows.
fn shown(target: &Target) -> Vec<Value> {
    let standby = |text: &String| serde_json::from_str::<Value>(text).expect("it is JSON")["standby"].take();
    ask_each(target, &["QUORATE", "STATUS"])
        .iter()
        .map(standby)
        .collect()
}

fn wait_for_lag(target: &Target, what: &str, holds: impl Fn(u64) -> bool) {
    until(what, || {
        shown(target)
            .iter()
            .all(|one| one["lag_s"].as_u64().is_some_and(&holds))
    });
}

fn wait_until_no_standby(target: &Target) {
    until("no node is a standby", || {
        shown(target).iter().all(Value::is_null)
    });
}

fn run(target: &mut Target, lines: &[&str]) {
    for line in lines {
        let reply = target.ask(line);
        assert!(!reply.starts_with("(error)"), "{line}: {reply}");
    }
}

#[test]
fn every_node_of_a_standby_shows_its_source_and_a_lag_that_grows_without_it() {
    // One of its nodes has no replica of the mark.
    let (mut source, standby) = (Target::start(1, 1), Target::start(4, 1));
    run(
        &mut source,
        &["SET key 1", "ACL SETUSER mover on >sesame ~* &* +@all"],
    );
    let address = source.cluster.addrs()[0].to_string();
    let from = format!("redis://mover:sesame@{address}");
    let import = standby.follow(&from, &[]);
    wait_for_lag(&standby, "all nodes show a lag", |_| true);
    assert!(shown(&standby).iter().all(|one| one["source"] == *address));
    for info in ask_each(&standby, &["INFO"]) {
        let lines = format!("standby:1\r\nstandby_source:{address}\r\nstandby_lag_seconds:");
        assert!(info.contains(&lines) && info.contains("role:master"), "{info}");
    }
    let said = quorate(&["status", "--addr", &standby.cluster.addrs()[0].to_string()]).out;
    assert!(
        said.contains(&format!("is a standby of {address}. Its data is at most")),
        "{said}"
    );
    let (_, metrics) = get(standby.cluster.config().nodes[0].admin, "/metrics").expect("it is up");
    assert!(
        metrics.contains(&format!("quorate_standby_lag_seconds{{source=\"{address}\"}} ")),
        "{metrics}"
    );
    assert_eq!(shown(&source), [Value::Null]);
    drop(import);
    wait_for_lag(&standby, "the lag grows without the import", |lag| lag >= 5);
    let _import = standby.follow(&from, &[]);
    let complete_at = |target: &Target| {
        let mark: Value =
            serde_json::from_str(&ask_each(target, &["GET", "quorate:import"])[0]).expect("it is JSON");
        mark["followed"]["complete_at"]
            .as_u64()
            .expect("it has caught up")
    };
    let caught_up = complete_at(&standby);
    until("an idle source is followed", || {
        complete_at(&standby) > caught_up + 1000
    });
    wait_for_lag(&standby, "the lag is small again", |lag| lag < 5);
    drop(source);
    wait_for_lag(&standby, "the lag grows without the source", |lag| lag >= 6);
}

/// Follows `from` into `to`, and switches. `app` is the user of the applications.
fn switch(from: &mut Target, to: &mut Target) {
    let mut import = to.follow(&url(from), &["--replace"]);
    wait_for_lag(to, "it is a standby", |_| true);
    run(from, &["INCR switches"]);
    import.prepare();
    run(from, &["ACL SETUSER app -@write"]);
    import.switch().ends(0, "all are equal");
    run(to, &["ACL SETUSER app +@write"]);
    wait_until_no_standby(to);
}

fn switch_back(second: &mut Target, first: &mut Target) {
    run(first, &["ACL SETUSER app -@write", "FLUSHALL", "FUNCTION FLUSH"]);
    switch(second, first);
    let mut app = Client::open(first.cluster.addrs()[0]).expect("it is up");
    for request in [&["AUTH", "app", "word"], &["SET", "back", "1"]] {
        assert!(app.call(request).is_ok_and(|reply| reply.is_ok()), "{request:?}");
    }
}

fn two_clusters() -> [Target; 2] {
    let mut both = [Target::start(1, 2), Target::start(1, 3)];
    for one in &mut both {
        run(one, &["ACL SETUSER app on >word ~* +@all"]);
    }
    run(
        &mut both[0],
        &[
            "SET kept 1 EXAT 4000000500",
            "SET deleted 1",
            "SELECT 1",
            "SET emptied 1",
            "SELECT 0",
        ],
    );
    both
}

const AT_SECOND: [&str; 5] = ["SET new 1", "DEL deleted", "SELECT 1", "DEL emptied", "SELECT 0"];

fn assert_back(first: &mut Target) {
    assert_eq!(first.ask("EXISTS kept new back switches"), "(integer) 4");
    assert_eq!(first.ask("DBSIZE"), "(integer) 4");
    // An import takes over the time that is left, so expiries differ by some moments.
    let expires = first.ask("EXPIRETIME kept");
    assert_eq!(expires[..expires.len() - 3], *"(integer) 4000000");
    run(first, &["SELECT 1"]);
    assert_eq!(first.ask("DBSIZE"), "(integer) 0");
}

#[test]
fn the_manual_leads_back_after_a_planned_switch() {
    let [mut first, mut second] = two_clusters();
    switch(&mut first, &mut second);
    run(&mut second, &AT_SECOND);
    switch_back(&mut second, &mut first);
    assert_back(&mut first);
    // The second cluster becomes the standby again.
    run(&mut second, &["FLUSHALL", "FUNCTION FLUSH"]);
    let _import = second.follow(&url(&first), &["--replace"]);
    second.wait_for("GET back", "\"1\"");
}

#[test]
fn the_manual_leads_back_after_a_promotion() {
    let [mut first, mut second] = two_clusters();
    drop(second.follow(&url(&first), &[]));
    run(&mut first, &["SET lost 1"]);
    first.cluster.kill_node(1);
    second.import("--promote", &[]).ends(0, "promoted");
    wait_until_no_standby(&second);
    run(&mut second, &AT_SECOND);
    first.cluster.start_node(1).expect("it starts");
    first.cluster.wait_ready().expect("it gets ready");
    first.connection =
        test_support::redis::Connection::open(first.cluster.addrs()[0], quorate::resp::Protocol::Resp3);
    first.with_backups("backup", first.folder.path().join("before"), 0);
    switch_back(&mut second, &mut first);
    assert_back(&mut first);
}
