//! Scripts on the same keys see times that rise.

use std::{fs, thread};

use super::say;
use test_support::nodes::{Launch, NODES, Nodes};
use test_support::wire::Reply;

const SCRIPT: &str =
    "local t = redis.call('TIME') return redis.call('RPUSH', ARGV[1], t[1] .. string.format('%06d', t[2]))";

#[test]
fn scripts_see_rising_microseconds_although_the_clocks_differ() {
    let mut nodes = Nodes::prepare(|config| config);
    for (node, offset) in NODES.into_iter().zip([0, 3000, -2000]) {
        let file = nodes.dir.path().join(format!("clock-{node}"));
        fs::write(&file, offset.to_string()).expect("it can be written");
        let args = vec!["--clock-offset-file".into(), file.display().to_string()];
        nodes.launches.insert(
            node,
            Launch {
                args,
                ..Launch::default()
            },
        );
    }
    nodes.start_all();
    // The second kind of script finds its key only after it has looked at the time.
    for (key, declared) in [("named", "1"), ("found", "0")] {
        let script = if declared == "1" {
            SCRIPT.replace("ARGV", "KEYS")
        } else {
            SCRIPT.into()
        };
        thread::scope(|scope| {
            for node in NODES.into_iter().cycle().take(9) {
                let (mut client, script) = (nodes.client(node), &script);
                scope.spawn(move || {
                    for _ in 0..30 {
                        let reply = client.call(&["EVAL", script, declared, key]).expect("it answers");
                        assert!(matches!(reply, Reply::Int(_)), "{reply:?}");
                    }
                });
            }
        });
        let Reply::Array(times) = say(&mut nodes.client(1), &format!("LRANGE {key} 0 -1")) else {
            panic!("a list");
        };
        let times: Vec<i64> = times.iter().filter_map(Reply::number).collect();
        assert_eq!(times.len(), 270);
        assert!(times.is_sorted_by(|a, b| a < b), "{key}: {times:?}");
    }
}
