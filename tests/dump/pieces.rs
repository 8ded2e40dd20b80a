//! Values that are too large for `RESTORE` are restored in pieces.

use quorate::base::Reply;
use quorate::import::pieces::Pieces;
use quorate::machine::rdb::file::FileWriter;
use quorate::machine::values::list::{self, End};
use quorate::machine::values::{Kind, Value};
use quorate::resp::Protocol;
use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};

use crate::dump::backup::{ask, succeed};
use crate::dump::machine::{Machine, words};
use crate::dump::values::{KINDS, assert_same, make, whole};
use crate::in_process;
use test_support::redis::Connection;
use test_support::resp::render;

/// Writes the key `k` of a machine into a new one, over an older value. Returns that machine and the number of transactions.
fn copy(from: &mut Machine) -> (Machine, usize) {
    let mut to = Machine::default();
    to.run(&words(&["SADD", "k", "older"]));
    let pieces = Pieces::of(&from.dump("k")).expect("it is a payload");
    let transactions: Vec<_> = pieces.transactions(b"k", 9000).collect();
    for command in transactions.iter().flatten() {
        let command: Vec<Vec<u8>> = command.iter().map(|word| word.to_vec()).collect();
        let reply = to.run(&command);
        assert!(!matches!(reply, Reply::Error(_)), "{reply:?}");
    }
    assert_eq!(render(&to.call(&words(&["PEXPIRETIME", "k"]))), "(integer) 9000");
    (to, transactions.len())
}

#[test]
fn pieces_make_the_same_value_of_each_type() {
    let mut rng = StdRng::seed_from_u64(7);
    for kind in KINDS.iter().cycle().take(20 * KINDS.len()) {
        let mut from = Machine::default();
        for command in make(&mut rng, kind, "k") {
            from.run(&command);
        }
        let (to, _) = copy(&mut from);
        let [to, from] = [to, from].map(|mut machine| whole(kind, "k", &mut |args| machine.call(args)));
        assert_same(&to, &from, kind);
    }
}

#[test]
fn a_stream_keeps_its_delayed_entries() {
    let mut from = Machine::default();
    for value in ["first", "second"] {
        from.run(&words(&["XDELAY", "k", "AT", "7000", "f", value]));
    }
    let (mut to, _) = copy(&mut from);
    assert_eq!(to.dump("k"), from.dump("k"));
}

#[test]
fn fields_of_a_hash_keep_their_expiry() {
    let mut from = Machine::default();
    let mut set = words(&["HSET", "k"]);
    set.extend((0..5000).map(|n: u32| n.to_string().into_bytes()));
    from.run(&set);
    from.run(&words(&["HPEXPIREAT", "k", "7000", "FIELDS", "2", "0", "4998"]));
    let (mut to, transactions) = copy(&mut from);
    assert!(transactions >= 3);
    assert!(to.dump("k") == from.dump("k"));
}

#[test]
#[ignore = "takes long: `bash tests/long` runs it"]
fn a_list_above_the_limit_of_restore_is_imported_backed_up_and_restored() {
    const EXPIRES: u64 = 1 << 42;
    let (mut value, mut noise) = (Value::empty(Kind::List), vec![0; 64 << 10]);
    StdRng::seed_from_u64(1).fill_bytes(&mut noise);
    for n in 0..1030 {
        list::push(&mut value, End::Right, n.to_string().as_bytes());
        list::push(&mut value, End::Right, &noise);
    }
    let mut written = FileWriter::begin(0);
    written.database(0);
    written
        .key(b"large", value.view(), Some(EXPIRES))
        .expect("a value");
    let folder = tempfile::TempDir::new().expect("a temporary folder");
    let (file, backups) = (folder.path().join("dump.rdb"), folder.path().join("backups"));
    std::fs::write(&file, written.end()).expect("there is room");

    let cluster = in_process::start(1, 2);
    let node = cluster.addrs()[0];
    succeed(&["import"], &file, Some(node));
    succeed(&["backup"], &backups, Some(node));
    let mut client = Connection::open(node, Protocol::Resp3);
    assert_eq!(ask(&mut client, &["DEL", "large"]), "(integer) 1");
    succeed(&["restore"], &backups, Some(node));
    assert_eq!(ask(&mut client, &["LLEN", "large"]), "(integer) 2060");
    assert_eq!(ask(&mut client, &["LINDEX", "large", "-2"]), "\"1029\"");
    assert_eq!(
        ask(&mut client, &["PEXPIRETIME", "large"]),
        format!("(integer) {EXPIRES}")
    );
}
