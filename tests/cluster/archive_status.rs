//! What a node's status shows of its archive.

use std::fs;

use serde_json::Value;

use super::lone::PATIENCE;
use crate::in_process;
use test_support::wait::eventually;
use test_support::wire::Client;

#[test]
fn an_archive_shows_its_space_and_why_it_cannot_be_written() {
    let dir = tempfile::tempdir().expect("a directory can be made");
    let (mount, away) = (dir.path().join("mount"), dir.path().join("away"));
    fs::create_dir(&mount).expect("a directory can be made");
    let cluster = in_process::start_with(1, 1, |config| config.archive.dir = mount.join("archive"));
    let mut client = Client::open_for(cluster.addrs()[0], PATIENCE).expect("it is up");
    let mut wait_until = |what, holds: &dyn Fn(&Value) -> bool| {
        eventually(what, PATIENCE, || {
            let text = client.call(&["QUORATE", "STATUS"]).ok()?.text()?;
            let status: Value = serde_json::from_str(&text).ok()?;
            holds(&status["archive"]).then_some(())
        });
    };
    let works = |archive: &Value| {
        let sizes = ["free", "growth_per_day", "growth_left"].map(|name| archive[name].as_u64());
        sizes.iter().all(|size| *size > Some(0)) && archive["failure"].is_null()
    };
    wait_until("the archive is measured", &works);
    fs::rename(&mount, &away).expect("it is there");
    wait_until("it fails", &|archive| {
        archive["failure"]
            .as_str()
            .is_some_and(|why| why.contains("mount/archive: "))
    });
    fs::rename(&away, &mount).expect("it is there");
    // Past its pauses after a failure.
    cluster.skew_clocks(61_000);
    wait_until("it works again", &works);
}
