//! A cluster gets back what it had before a `FLUSHALL`, from the archives of its nodes.

use std::thread;
use std::time::{Duration, Instant};

use quorate::base::date;
use quorate::host::system_clock;
use quorate::resp::Protocol;

use crate::dump::backup::{ask, quorate, succeed};
use crate::in_process;
use test_support::redis::Connection;

const KEYS: usize = 50;
const TIMEOUT: Duration = Duration::from_secs(20);

#[test]
fn a_cluster_is_restored_to_the_moment_before_a_flushall() {
    let folder = tempfile::TempDir::new().expect("a temporary folder");
    let (archive, backups) = (folder.path().join("archive"), folder.path().join("backups"));
    let cluster = in_process::start_with(3, 2, |config| {
        // Idle groups have all their entries in the archive once a digest is there.
        config.timeouts.digest_ms = 1000;
        for node in &mut config.nodes {
            node.archive = Some(archive.clone());
        }
    });
    let node = cluster.addrs()[0];
    let mut client = Connection::open(node, Protocol::Resp3);
    for n in 0..KEYS {
        assert_eq!(ask(&mut client, &["SET", &format!("key:{n}"), "old"]), "OK");
    }
    ask(&mut client, &["MULTI"]);
    for n in 0..KEYS {
        ask(&mut client, &["APPEND", &format!("key:{n}"), "er"]);
    }
    assert!(!ask(&mut client, &["EXEC"]).contains("(error)"));
    let clock = system_clock();
    let moment = clock();
    while clock() <= moment {
        thread::yield_now();
    }
    assert_eq!(ask(&mut client, &["FLUSHALL"]), "OK");

    let (archive, until) = (archive.display().to_string(), date::text(moment));
    let args = ["backup", "replay", "--archive", &archive, "--until", &until];
    let begun = Instant::now();
    // The nodes write to their archives a little later.
    loop {
        let ran = quorate(&args, &backups, None);
        if ran.status.success() {
            break;
        }
        let said = String::from_utf8_lossy(&ran.stderr);
        assert!(begun.elapsed() < TIMEOUT, "{said}");
        thread::sleep(Duration::from_millis(100));
    }
    succeed(&["restore"], &backups, Some(node));
    assert_eq!(ask(&mut client, &["DBSIZE"]), format!("(integer) {KEYS}"));
    for n in 0..KEYS {
        assert_eq!(ask(&mut client, &["GET", &format!("key:{n}")]), "\"older\"");
    }
}
