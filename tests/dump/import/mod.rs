//! `quorate import` with a Redis that clients write to, and a cluster.

use std::io::{BufRead, BufReader};
use std::net::SocketAddr;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use quorate::resp::Protocol;
use quorate::testing::Cluster;
use rand::SeedableRng;
use rand::rngs::StdRng;

use crate::machine::words;
use crate::redis::{Connection, Server};
use crate::resp::{Reply, render};
use crate::values::{KINDS, assert_same, make, whole};

const DATABASES: u64 = 3;
/// Keys of each kind in each database.
const KEYS: u64 = 8;

fn call(connection: &mut Connection, line: &str) -> Reply {
    connection.call(&words(&line.split(' ').collect::<Vec<_>>()))
}

/// `quorate import` under way.
struct Import {
    child: Child,
    said: BufReader<std::process::ChildStdout>,
}

impl Import {
    fn start(from: &str, cluster: &Cluster, folder: &Path, flags: &[&str]) -> Import {
        let addresses: Vec<String> = cluster.addrs().iter().map(SocketAddr::to_string).collect();
        let mut child = Command::new(env!("CARGO_BIN_EXE_quorate"))
            .args([
                "import",
                from,
                "--addr",
                &addresses.join(","),
                "--compare",
                "all",
                "--dir",
            ])
            .arg(folder)
            .args(flags)
            .stdout(Stdio::piped())
            .spawn()
            .expect("quorate can be run");
        let said = BufReader::new(child.stdout.take().expect("it is a pipe"));
        Import { child, said }
    }

    /// Reads what it says up to a line with this text.
    fn wait_for(&mut self, text: &str) {
        let mut all = String::new();
        while !all.contains(text) {
            let read = self.said.read_line(&mut all).expect("it says something");
            assert!(read > 0, "it has ended without {text:?}: {all}");
        }
    }

    fn interrupt(&self) {
        let pid = self.child.id().to_string();
        let sent = Command::new("kill").args(["-INT", &pid]).status();
        assert!(sent.expect("kill can be run").success());
    }

    fn kill(mut self) {
        self.child.kill().expect("it runs");
        self.child.wait().expect("it was started");
    }

    fn end(mut self) {
        self.wait_for("compared");
        assert!(self.child.wait().expect("it was started").success());
    }
}

/// Fills all databases with values of all types.
fn fill(redis: &mut Connection) {
    let rng = &mut StdRng::seed_from_u64(3);
    for database in 0..DATABASES {
        call(redis, &format!("SELECT {database}"));
        for kind in KINDS {
            for n in 0..KEYS {
                for command in make(rng, kind, &format!("{kind}:{n}")) {
                    redis.call(&command);
                }
            }
        }
    }
    call(redis, "SELECT 0");
    call(redis, "HSET session user ann");
}

/// Changes that would show if one were lost or applied twice, some of them in transactions over databases.
fn keep_writing(addr: SocketAddr, stop: &AtomicBool) {
    let redis = &mut Connection::open(addr, Protocol::Resp3);
    let mut n = 0;
    while !stop.load(Ordering::Relaxed) {
        n += 1;
        for line in [
            "SELECT 0",
            "INCR count",
            "PEXPIRE session 1500",
            "MULTI",
            "INCRBY balance -3",
            "SELECT 1",
            "INCRBY balance 3",
            "EXEC",
        ] {
            call(redis, line);
        }
        call(redis, &format!("RPUSH log {n}"));
        // Leaves time for the import, which may be a debug build.
        thread::sleep(Duration::from_millis(2));
    }
    call(redis, "SELECT 0");
    call(redis, "PERSIST session");
}

fn assert_equal(redis: &mut Connection, quorate: &mut Connection) {
    for database in 0..DATABASES {
        for side in [&mut *redis, &mut *quorate] {
            assert_eq!(render(&call(side, &format!("SELECT {database}"))), "OK");
        }
        let Reply::List(_, keys) = call(redis, "KEYS *") else {
            panic!("KEYS replies a list");
        };
        let sizes = [&mut *redis, &mut *quorate].map(|side| render(&call(side, "DBSIZE")));
        assert_eq!(sizes[0], sizes[1], "database {database}");
        for key in keys {
            let Reply::Bulk(key) = key else {
                panic!("a name is a string")
            };
            let key = String::from_utf8(key).expect("the test has made it");
            let kind = render(&call(redis, &format!("TYPE {key}")));
            let (here, there) = (
                whole(&kind, &key, &mut |args| quorate.call(args)),
                whole(&kind, &key, &mut |args| redis.call(args)),
            );
            assert_same(&here, &there, &format!("{key} in database {database}"));
        }
    }
}

#[test]
fn a_redis_that_is_written_to_moves_without_a_lost_or_doubled_change() {
    let Some(server) = Server::start() else {
        eprintln!("skipped: there is no redis-server 7.0 here");
        return;
    };
    let cluster = Cluster::start(3, 2).expect("a cluster");
    let folder = tempfile::tempdir().expect("a folder");
    let folder = folder.path().join("import");
    let from = format!("redis://{}", server.addr);
    let redis = &mut Connection::open(server.addr, Protocol::Resp3);
    let quorate = &mut Connection::open(cluster.addrs()[0], Protocol::Resp3);
    fill(redis);

    let stop = AtomicBool::new(false);
    thread::scope(|scope| {
        let writer = scope.spawn(|| keep_writing(server.addr, &stop));
        let mut import = Import::start(&from, &cluster, &folder, &["--follow"]);
        import.wait_for("caught up");
        import.kill();
        // Longer than the session would live without its client.
        thread::sleep(Duration::from_millis(1600));
        let mut import = Import::start(&from, &cluster, &folder, &["--follow"]);
        import.wait_for("going on with it");
        import.wait_for("caught up");
        import.interrupt();
        import.wait_for("true expiry");
        import.wait_for("ready for the switch");
        stop.store(true, Ordering::Relaxed);
        writer.join().expect("the writer's calls succeed");
        import.interrupt();
        import.wait_for("database 0");
        assert!(import.child.wait().expect("it was started").success());
    });
    assert!(!folder.exists(), "nothing is left behind");
    assert_equal(redis, quorate);

    // Once more, from the file. The cluster isn't empty, and says so.
    call(redis, "SAVE");
    let Reply::Map(found) = call(redis, "CONFIG GET dir") else {
        panic!("CONFIG GET replies a map");
    };
    let Some((_, Reply::Bulk(saved))) = found.into_iter().next() else {
        panic!("the folder has a name");
    };
    let file = format!("{}/dump.rdb", String::from_utf8(saved).expect("a plain name"));
    let mut refused = Import::start(&file, &cluster, &folder, &[]);
    assert_eq!(refused.child.wait().expect("it was started").code(), Some(1));
    call(quorate, "SELECT 2");
    call(quorate, "SET other 1");
    Import::start(&file, &cluster, &folder, &["--replace"]).end();
    assert_equal(redis, quorate);
}

/// Redis caches the estimate in the string, and the cluster doesn't. The comparison took that for a difference, and ended the import.
#[test]
fn hyperloglogs_that_are_used_meanwhile_compare_as_equal() {
    let Some(server) = Server::start() else {
        eprintln!("skipped: there is no redis-server 7.0 here");
        return;
    };
    let cluster = Cluster::start(1, 1).expect("a cluster");
    let folder = tempfile::tempdir().expect("a folder");
    let from = format!("redis://{}", server.addr);
    let redis = &mut Connection::open(server.addr, Protocol::Resp3);
    call(redis, "PFADD counted a b c");
    call(redis, "PFADD growing a b c");

    let mut import = Import::start(&from, &cluster, &folder.path().join("import"), &["--follow"]);
    import.wait_for("caught up");
    for line in ["PFCOUNT counted", "PFCOUNT growing", "PFADD growing d"] {
        call(redis, line);
    }
    import.interrupt();
    import.wait_for("compared 2 of 2 keys");
    import.wait_for("ready for the switch");
    import.interrupt();
    import.wait_for("database 0");
    assert!(import.child.wait().expect("it was started").success());
    let quorate = &mut Connection::open(cluster.addrs()[0], Protocol::Resp3);
    assert_eq!(render(&call(quorate, "PFCOUNT growing")), "(integer) 4");
}
