//! Files that aren't what they seem, and what newer servers save and send. The values are as Redis 8.8 and Valkey 9.1 have written them.

use std::fs;
use std::io::{self, BufReader, Write};
use std::net::{Ipv4Addr, Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;

use quorate::machine::rdb::trailer;

use super::rig::{Import, Target};
use test_support::resp::{Reply, read_reply};

const STRING: &[u8] = b"\x00\x01k\x01v";
/// The key `a`, with elements of all kinds; and `b`, with a place for the next insertion.
const ARRAYS: &[u8] =
    b"\x1c\x01a\x04\x00\x00\x03\x01x\x05\x0190\0\0\0\0\0\0\x06\x02\0\0\0\0\0\0\xf8?\x07\x00\x09aaaaaaaaa\
    \x1c\x01b\x02\x01\x01\x00\x03\x01q\x01\x03\x01w";
/// The field `a` is `b` and expires at 2^42; `c` is `d`.
const VALKEY_HASH: &[u8] = b"\x02\x01a\x01b\0\0\0\0\0\x04\0\0\x01c\x01d\xff\xff\xff\xff\xff\xff\xff\xff";
const EXPIRIES: &str = "[(integer) 4398046511104, (integer) -1]";

/// A file without a checksum.
fn file(header: &str, parts: &[&[u8]]) -> Vec<u8> {
    [header.as_bytes(), &parts.concat(), &[0xff], &[0; 8]].concat()
}

fn import(target: &Target, bytes: &[u8], flags: &[&str]) -> Import {
    let path = target.folder.path().join("dump.rdb");
    fs::write(&path, bytes).expect("there is room");
    target.import(&path.display().to_string(), flags)
}

#[test]
fn a_file_that_has_only_a_part_of_the_data_is_refused() {
    let mut target = Target::start(1, 1);
    let whole = file("REDIS0009", &[STRING]);
    let commands = b"*2\r\n$3\r\nDEL\r\n$1\r\nk\r\n";
    let of_cluster = file("REDIS0012", &[b"\xf4\x05\x01\x00", STRING]);
    for (bytes, why) in [
        ([&whole[..], commands].concat(), "this is an append-only file"),
        (commands.to_vec(), "this is an append-only file"),
        (
            file("REDIS0010", &[b"\xfa\x08aof-base\xc0\x01", STRING]),
            "the base of append-only files",
        ),
        (whole.repeat(2), "more bytes follow"),
        (of_cluster.clone(), "one master of a Redis Cluster"),
        (
            file("REDIS0011", &[b"\xfa\x09slot-info\x055,1,0", STRING]),
            "one master of a Redis Cluster",
        ),
        (file("VALKEY080", &[b"\xf3", STRING]), "taking over slots"),
        (b"\x1f\x8b\x08".to_vec(), "gunzip"),
        (Vec::new(), "is empty"),
    ] {
        import(&target, &bytes, &[]).ends(1, why);
        assert_eq!(target.ask("DBSIZE"), "(integer) 0");
    }
    // As `redis-cli --rdb -` writes it.
    import(&target, &[&whole[..], &[b'7'; 40]].concat(), &[]).ends(0, "all are equal");
    import(&target, &of_cluster, &["--merge"]).ends(0, "all are equal");
}

#[test]
fn arrays_are_left_out_and_the_keys_behind_them_taken() {
    let mut target = Target::start(1, 1);
    let attached = b"\xf3\x01meta\x02\x05\x00";
    let bytes = file("REDIS0014", &[ARRAYS, attached, STRING]);
    import(&target, &bytes, &[]).ends(1, "key \"b\": it is an array");
    import(&target, &bytes, &["--skip"]).ends(3, "key \"a\": it is an array");
    assert_eq!(target.ask("KEYS *"), r#"["k"]"#);
}

#[test]
fn an_import_says_that_it_leaves_out_what_modules_store_beside_keys() {
    let target = Target::start(1, 1);
    let index = b"\xf7\x81\x01\x02\x03\x04\x05\x06\x07\x08\x02\x02\x05\x01x\x00";
    import(&target, &file("REDIS0011", &[index, STRING]), &[]).ends(0, "such as search indexes");
}

#[test]
fn fields_keep_their_expiry_in_the_forms_of_valkey_and_of_release_candidates() {
    let mut target = Target::start(1, 1);
    let single = b"\x16\x01h\x02\x81\0\0\x04\0\0\0\0\0\x01a\x01b\x00\x01c\x01d";
    let packed = b"\x17\x01h\x1f\x1f\0\0\0\x06\0\x81a\x02\x81b\x02\xf4\0\0\0\0\0\x04\0\0\x09\x81c\x02\x81d\x02\0\x01\xff";
    for bytes in [
        file("VALKEY080", &[b"\x16\x01h", VALKEY_HASH]),
        file("REDIS0012", &[single]),
        file("REDIS0012", &[packed]),
    ] {
        import(&target, &bytes, &["--replace"]).ends(0, "compared 1 of 1 keys");
        assert_eq!(target.ask("HMGET h a c"), r#"["b", "d"]"#);
        assert_eq!(target.ask("HPEXPIRETIME h FIELDS 2 a c"), EXPIRIES);
    }
}

/// A server that sends a dump and changes to a replica, and has the hash `h` for those who ask.
struct Recorded {
    addr: SocketAddr,
    stop: Arc<AtomicBool>,
}

impl Recorded {
    fn start(dump: Vec<u8>, changes: &[&[&[u8]]]) -> Recorded {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).expect("a free port");
        let (addr, stop) = (listener.local_addr().expect("its address"), Arc::default());
        let changes: Vec<u8> = changes.iter().flat_map(|words| array(words)).collect();
        let stopped: Arc<AtomicBool> = Arc::clone(&stop);
        thread::spawn(move || {
            let streams = listener.incoming().flatten();
            for stream in streams.take_while(|_| !stopped.load(Ordering::Relaxed)) {
                let (dump, changes) = (dump.clone(), changes.clone());
                thread::spawn(move || serve(stream, &dump, &changes));
            }
        });
        Recorded { addr, stop }
    }

    fn url(&self) -> String {
        format!("redis://{}", self.addr)
    }
}

impl Drop for Recorded {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::Relaxed);
        drop(TcpStream::connect(self.addr));
    }
}

fn bulk(bytes: &[u8]) -> Vec<u8> {
    [format!("${}\r\n", bytes.len()).as_bytes(), bytes, b"\r\n"].concat()
}

fn array(words: &[&[u8]]) -> Vec<u8> {
    let begin = format!("*{}\r\n", words.len()).into_bytes();
    begin
        .into_iter()
        .chain(words.iter().flat_map(|word| bulk(word)))
        .collect()
}

/// What Valkey replies to `DUMP h`.
fn valkey_payload() -> Vec<u8> {
    let summed = [&[0x16], VALKEY_HASH, &[80, 0]].concat();
    [&summed[..], &trailer::checksum(0, &summed).to_le_bytes()].concat()
}

fn serve(stream: TcpStream, dump: &[u8], changes: &[u8]) -> io::Result<()> {
    let (mut stream, mut knows_version) = (BufReader::new(stream), false);
    while let Reply::List(_, words) = read_reply(&mut stream)? {
        let word = |at: usize| match words.get(at) {
            Some(Reply::Bulk(word)) => &word[..],
            _ => b"",
        };
        knows_version |= word(1) == b"version";
        let reply = match (word(0), word(1)) {
            (b"INFO", b"keyspace") => bulk(b"db0:keys=1,expires=0,keys_with_volatile_items=1"),
            (b"INFO", _) => {
                bulk(format!("master_replid:id\r\nmaster_repl_offset:{}", changes.len()).as_bytes())
            }
            // As Valkey does if it can't write its data in the format that the replica knows.
            (b"PSYNC", _) if dump.starts_with(b"VALKEY") && !knows_version => break,
            (b"PSYNC", _) => [
                format!("+FULLRESYNC id 0\r\n${}\r\n", dump.len()).as_bytes(),
                dump,
                changes,
            ]
            .concat(),
            (b"REPLCONF", b"ACK") => Vec::new(),
            (b"SCAN", _) => [&b"*2\r\n"[..], &bulk(b"0"), &array(&[b"h"])].concat(),
            (b"PTTL", _) => b":-1\r\n".to_vec(),
            (b"DUMP", _) => bulk(&valkey_payload()),
            _ => b"+OK\r\n".to_vec(),
        };
        stream.get_mut().write_all(&reply)?;
    }
    stream.get_ref().shutdown(Shutdown::Both)
}

#[test]
fn expiring_fields_come_from_a_running_valkey_in_every_way() {
    let mut target = Target::start(1, 1);
    let (empty, payload) = (file("VALKEY080", &[]), valkey_payload());
    let with_hash = file("VALKEY080", &[b"\x16\x01h", VALKEY_HASH]);
    // The field had expired in the cluster before the change came that prolongs it.
    let expired = file(
        "VALKEY080",
        &[
            b"\x16\x01h",
            &[&VALKEY_HASH[..5], &[9, 0, 0, 0, 0, 0], &VALKEY_HASH[11..]].concat(),
        ],
    );
    let prolong: &[&[u8]] = &[b"HPEXPIREAT", b"h", b"4398046511104", b"FIELDS", b"1", b"a"];
    let other: &[&[u8]] = &[b"HSET", b"h", b"c", b"d"];
    for (server, flag) in [
        (Recorded::start(with_hash.clone(), &[]), "--skip"),
        (Recorded::start(with_hash, &[]), "--scan"),
        (
            Recorded::start(empty, &[&[b"RESTORE", b"h", b"0", &payload]]),
            "--until-caught-up",
        ),
        (Recorded::start(expired.clone(), &[prolong]), "--until-caught-up"),
        (
            Recorded::start(expired, &[other]),
            "--until-caught-up --compare none",
        ),
    ] {
        target.ask("FLUSHALL");
        let flags: Vec<&str> = flag.split(' ').collect();
        target.import(&server.url(), &flags).ends(0, "all are equal");
        assert_eq!(target.ask("HPEXPIRETIME h FIELDS 2 a c"), EXPIRIES);
    }
}

#[test]
fn idempotent_producers_are_followed() {
    let mut target = Target::start(1, 1);
    let changes = [
        "XADD s IDMP p first 4398046511104-0 a b",
        "XADD s IDMP p first * a b",
        "XADD s NOMKSTREAM MAXLEN = 3 IDMPAUTO p 4398046511104-1 a c",
        "XADD trimmed IDMP p gone KEEPREF MAXLEN 0 4398046511104-2 a d",
    ];
    let changes = changes.map(|line| line.split(' ').map(str::as_bytes).collect::<Vec<_>>());
    let server = Recorded::start(file("REDIS0014", &[]), &changes.each_ref().map(Vec::as_slice));
    let import = target.import(&server.url(), &["--until-caught-up", "--compare", "none"]);
    import.ends(0, "database 0: 2 keys in the cluster");
    assert_eq!(target.ask("XADD s IDMP p first * a b"), "\"4398046511104-0\"");
    assert_eq!(target.ask("XADD s IDMPAUTO p * a c"), "\"4398046511104-1\"");
    assert_eq!(
        [target.ask("XLEN s"), target.ask("XLEN trimmed")],
        ["(integer) 2", "(integer) 0"]
    );
}
