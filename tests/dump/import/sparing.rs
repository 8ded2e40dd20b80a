//! Imports, exports and backups destroy no file or function that they didn't make.

use std::fs;

use super::rig::Target;
use crate::dump::backup::{ask, succeed};

#[test]
fn an_import_leaves_the_dump_in_a_directory_of_redis() {
    let (source, target) = (Target::start(1, 1), Target::start(1, 1));
    let dump = target.spool().join("dump.rdb");
    fs::create_dir(target.spool())
        .and_then(|()| fs::write(&dump, "REDIS"))
        .expect("room");
    let from = format!("redis://{}", source.cluster.addrs()[0]);
    target.import(&from, &[]).ends(1, "Choose another --dir");
    assert_eq!(fs::read_to_string(&dump).expect("it is there"), "REDIS");
}

#[test]
fn an_import_overwrites_a_library_only_if_it_is_told_to() {
    let [mut source, mut target] = [1, 2].map(|answer| {
        let mut one = Target::start(1, 1);
        for (name, reply) in [("same", 0), ("other", answer)] {
            let code = format!(
                "#!lua name={name}\nredis.register_function('{name}', function() return {reply} end)"
            );
            ask(&mut one.connection, &["FUNCTION", "LOAD", &code]);
        }
        one
    });
    source.ask("SET k v");
    let file = source.folder.path().join("dump.rdb");
    source.with_backups("export", &file, 0);
    let file = file.to_string_lossy();
    target.import(&file, &[]).ends(1, "other already exists");
    assert_eq!(target.ask("FCALL other 0"), "(integer) 2");
    target.import(&file, &["--merge"]).ends(0, "all are equal");
    assert_eq!(target.ask("FCALL other 0"), "(integer) 1");
}

#[test]
fn an_export_replaces_only_exports_and_keep_deletes_only_backups() {
    let target = Target::start(1, 1);
    let (folder, address) = (target.folder.path(), Some(target.cluster.addrs()[0]));
    let (export, backups) = (folder.join("export"), folder.join("backups"));
    target.with_backups("export", &export, 0);
    target.with_backups("export", &export, 0);
    target.with_backups("backup", &backups, 0);
    let all = fs::read_dir(&backups).expect("it is there").flatten();
    let backup = all
        .map(|entry| entry.path())
        .find(|path| path.is_dir())
        .expect("a backup");
    // As Redis begins its files.
    let (dump, of_redis) = (backup.join("dump.rdb"), b"REDIS0010\xfa\x0aredis-bits\xc0\x40");
    fs::write(&dump, of_redis).expect("room");
    for file in ["dump.rdb", "shard-0.rdb", "manifest.json"] {
        target.with_backups("export", backup.join(file), 2);
    }
    succeed(&["backup", "verify"], &backup, None);

    succeed(&["backup", "--keep", "1"], &backups, address);
    assert_eq!(fs::read_dir(&backup).expect("it is there").count(), 1);
    assert_eq!(fs::read(&dump).expect("it is there"), of_redis);
    succeed(&["backup", "verify"], &backups, None);
}
