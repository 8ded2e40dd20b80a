//! What clients conclude from the server's version, its `run_id` and the ids of connections.

use test_support::elections::allow_elections;
use test_support::nodes::Nodes;
use test_support::wire::{Client, Reply};

fn call(client: &mut Client, request: &[&str]) -> Reply {
    client.call(request).expect("the node is up")
}

fn field(nodes: &Nodes, name: &str) -> String {
    let info = call(&mut nodes.client(1), &["INFO", "server"])
        .text()
        .expect("a text");
    info.lines()
        .find_map(|line| line.strip_prefix(name))
        .expect("INFO has it")
        .to_owned()
}

#[test]
fn the_version_is_7_4_and_ids_tell_nodes_and_processes_apart() {
    allow_elections();
    let mut nodes = Nodes::start(|text| text);
    let mut client = nodes.client(1);
    assert_eq!(field(&nodes, "redis_version:"), "7.4.0");
    assert_eq!(
        call(&mut client, &["EVAL", "return redis.REDIS_VERSION_NUM", "0"]),
        Reply::Int(0x0007_0400)
    );

    call(&mut client, &["AUTH", "nobody", "wrong"]);
    let log = format!("{:?}", call(&mut client, &["ACL", "LOG"]));
    for name in ["entry-id", "timestamp-created", "timestamp-last-updated"] {
        assert!(log.contains(&format!("{:?}", Reply::Bulk(name.into()))), "{name}");
    }

    let id = |node: u64| {
        call(&mut nodes.client(node), &["CLIENT", "ID"])
            .number()
            .expect("a number")
    };
    assert!(id(1).abs_diff(id(2)) > 1 << 32, "each node has its own range");

    let before = field(&nodes, "run_id:");
    nodes.kill(1);
    nodes.start_node(1);
    let after = field(&nodes, "run_id:");
    assert_ne!(before, after);
    assert_eq!(
        (&after[..32], after.len()),
        (&before[..32], 40),
        "it begins with the cluster's id"
    );
}
