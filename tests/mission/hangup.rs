//! SIGHUP ends no node.

use test_support::elections::allow_elections;
use test_support::nodes::{Nodes, READY};
use test_support::wait::eventually;

#[test]
fn a_node_survives_sighup_while_it_starts_and_while_it_serves() {
    allow_elections();
    let mut nodes = Nodes::prepare(|text| text);
    nodes.launch(1, None);
    eventually("it has begun to start", READY, || {
        nodes.node_dir(1).exists().then_some(())
    });
    nodes.signal(1, "HUP");
    nodes.launch(2, None);
    nodes.launch(3, None);
    nodes.wait_ready(1);
    nodes.signal(1, "HUP");
    eventually("it still takes writes", READY, || {
        let reply = nodes.client(1).call(&["SET", "k", "v"]).expect("it answers");
        reply.is_ok().then_some(())
    });
    assert_eq!(nodes.try_end(1), None);
}
