//! The times inside values, as a restore sets them back.

use quorate_base::Millis;
use quorate_machine::rdb;
use test_support::talk::Talk;

const NOW: Millis = 1_800_000_000_000;
const YEAR: Millis = 365 * 86_400_000;

/// The payload of the key `k`, after these commands have run a second apart from this time on.
fn payload(commands: &[&str], from: Millis) -> Vec<u8> {
    let mut talk = Talk::shard();
    for (second, command) in (0..).zip(commands) {
        talk.now = from + second * 1000;
        let response = format!("{:?}", talk.run(command));
        assert!(!response.contains("Error"), "{command}: {response}");
    }
    let key = talk.state().keyspace().get(b"k").expect("the key exists");
    rdb::dump(key.value()).expect("it is small")
}

#[test]
fn a_rewound_value_is_as_if_the_clocks_had_been_right() {
    let large = format!("HSET k a 1 b 2 long {}", "x".repeat(100));
    let queue = [
        "XADD k 1-1 f 1; XADD k 2-1 f 2; XADD k 3-1 f 3; XGROUP CREATE k g 0; XGROUP CREATE k other 0",
        "XREADGROUP GROUP g ann COUNT 1 STREAMS k >",
        "XREADGROUP GROUP g bob COUNT 2 STREAMS k >",
        "XREADGROUP GROUP other ann STREAMS k >",
        "XDELAY k AFTER 60000 f first; XDELAY k AFTER 60000 f second; XDELAY k AFTER 30000 f sooner",
        "XGROUP CREATECONSUMER k g idle; XREADGROUP GROUP g ann STREAMS k >",
        "XNACK k g FAIL IDS 1 3-1",
    ];
    for commands in [
        &[
            "HSET k a 1 b 2 c 3",
            "HEXPIRE k 60 FIELDS 1 a",
            "HEXPIRE k 90 FIELDS 1 b",
        ][..],
        &[&large, "HEXPIRE k 60 FIELDS 2 a long"],
        &queue[..6],
        &queue,
    ] {
        let (ahead, right) = (payload(commands, NOW + YEAR), payload(commands, NOW));
        assert_ne!(ahead, right);
        let rewound = rdb::rewound(&ahead, YEAR)
            .expect("it is valid")
            .expect("it has times");
        assert_eq!(rdb::load(&rewound), rdb::load(&right), "{commands:?}");
    }
    for commands in ["SET k 1 EX 60", "HSET k a 1", "RPUSH k a"] {
        assert_eq!(rdb::rewound(&payload(&[commands], NOW), YEAR), Ok(None));
    }
}
