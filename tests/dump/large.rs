//! Dumps of collections with a million elements, and values that are too large for a payload.

use std::time::{Duration, Instant};

use quorate::base::Reply;
use quorate::base::limits::BULK_BYTES_MAX;
use quorate::machine::rdb::{self, Refused};
use quorate::machine::values::list::{self, End};
use quorate::machine::values::zset::Score;
use quorate::machine::values::{Kind, Value, hash, set, zset};
use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};

use crate::dump::machine::{Machine, words};

fn of(kind: Kind, count: u32) -> Value {
    let mut value = Value::empty(kind);
    for n in 0..count {
        let name = format!("member:{n}");
        let name = name.as_bytes();
        match kind {
            Kind::List => list::push(&mut value, End::Right, name),
            Kind::Set => drop(set::insert(&mut value, name)),
            Kind::Hash => drop(hash::insert(
                &mut value,
                name,
                name,
                quorate::machine::Rules::NEWEST,
            )),
            _ => drop(zset::insert(
                &mut value,
                name,
                Score::new(f64::from(n)).expect("a number"),
            )),
        }
    }
    value
}

#[test]
#[ignore = "takes long: `bash tests/long` runs it"]
fn collections_with_a_million_elements_are_dumped_and_restored() {
    for kind in [Kind::List, Kind::Set, Kind::Hash, Kind::Zset] {
        let value = of(kind, 1_000_000);
        let begin = Instant::now();
        let payload = rdb::dump(value.view()).expect("it fits");
        let dumped = begin.elapsed();
        let again = rdb::load(&payload).expect("it is a payload");
        eprintln!(
            "{kind:?}: {} bytes, dumped in {dumped:?}, restored in {:?}",
            payload.len(),
            begin.elapsed().saturating_sub(dumped)
        );
        assert!(again.hash() == value.hash() && again.len() == 1_000_000);
        // A quadratic algorithm would take hours.
        assert!(begin.elapsed() < Duration::from_secs(60));
    }
}

#[test]
#[ignore = "takes long: `bash tests/long` runs it"]
fn dump_of_a_value_that_is_too_large_fails_and_names_the_limit() {
    let mut machine = Machine::default();
    let mut noise = vec![0; 1 << 20];
    StdRng::seed_from_u64(1).fill_bytes(&mut noise);
    for _ in 0..80 {
        machine.run(&[b"RPUSH".to_vec(), b"k".to_vec(), noise.clone()]);
    }
    let Reply::Error(text) = machine.run(&words(&["DUMP", "k"])) else {
        panic!("80 MiB were dumped");
    };
    assert!(
        text.contains("too large") && text.contains(&BULK_BYTES_MAX.to_string()),
        "{text}"
    );
    let many = of(Kind::List, 6_000_000);
    assert!(matches!(rdb::dump(many.view()), Err(Refused::TooLarge(_))));
}
