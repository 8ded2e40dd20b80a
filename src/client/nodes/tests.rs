use super::*;
use crate::Value;
use crate::connection::tests::reach;
use quorate_host::Stream;

fn nodes(addresses: &[&str]) -> Nodes {
    let addresses: Vec<String> = addresses.iter().map(|address| (*address).to_owned()).collect();
    Nodes::new(runtime::Handle::current().id(), reach(false), &addresses)
}

/// Fails if a client whose node is cut off keeps to it, because it has no link to the next one.
#[tokio::test]
async fn a_home_is_left_for_a_node_that_is_linked() {
    let nodes = Arc::new(nodes(&["db1:7001", "db2:7001", "db3:7001"]));
    let (ours, _node) = tokio::io::duplex(1 << 10);
    let connection = Connection::over(Stream::Boxed(Box::new(ours)));
    let link = Link::begin(connection, reach(false), "db3:7001");
    nodes.table.write().places[2].links[Lane::Writes as usize] = Some(link);
    for _ in 0..2 {
        nodes.leave_home();
        assert_eq!(
            nodes.table.read().home,
            [0, 2, 0],
            "the second error is of the same trouble"
        );
    }
}

#[tokio::test]
async fn leaders_are_found_by_slot() {
    let nodes = nodes(&["db1:7001"]);
    let node = |id: i64, host: &'static str| {
        Value::Array(vec![Value::Int(id), Value::Text(host.into()), Value::Int(7001)])
    };
    let range = |first, last, leader| Value::Array([first, last, leader].map(Value::Int).into());
    let told = vec![
        Value::Int(3),
        Value::Array(vec![node(1, ""), node(2, "2001:db8::2")]),
        Value::Array(vec![range(0, 99, 2), range(200, 16383, 1), range(100, 120, 9)]),
    ];
    nodes.adopt(Value::Array(told));
    let table = nodes.table.read();
    let places: Vec<&str> = table.places.iter().map(|place| &*place.address).collect();
    assert_eq!(places, ["db1:7001", "[2001:db8::2]:7001"]);
    let leaders = [0, 99, 100, 199, 200, 16383].map(|slot| table.leaders[slot]);
    assert_eq!(leaders, [1, 1, NOWHERE, NOWHERE, 0, 0]);
}

#[tokio::test]
async fn wrong_routes_change_nothing() {
    let nodes = nodes(&["db1:7001"]);
    nodes.adopt(Value::Error("ERR unknown subcommand".into()));
    nodes.adopt(Value::Array(vec![Value::Int(1)]));
    assert!(nodes.table.read().leaders.is_empty());
}
