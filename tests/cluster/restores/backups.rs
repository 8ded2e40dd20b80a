//! After `restore --replace`, the cluster's data is what the backup has, and its users and settings are its own. Other users of the machine can read no data.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;

use super::{metric, ok, say, setting, succeeds, texts};
use test_support::elections::allow_elections;
use test_support::nodes::Nodes;
use test_support::wire::Reply;

const LIBRARY: &str = "#!lua name=later\nredis.register_function('f', function() return 1 end)";

#[test]
fn replace_leaves_no_data_from_after_the_backup_but_all_users_and_settings() {
    allow_elections();
    let mut nodes = Nodes::start(|text| text);
    let folder = nodes.dir.path().join("backups").display().to_string();
    let client = &mut nodes.client(1);
    for line in [
        "SET old 1",
        "CONFIG SET slowlog-max-len 7 timeout 900 maxmemory 1000000000",
        "ACL SETUSER ann on >old +@all ~*",
    ] {
        ok(client, line);
    }
    assert_eq!(metric(&nodes, 2, "quorate_backup_age_seconds"), None);
    succeeds(nodes.command(&["backup", &folder]));
    assert!(metric(&nodes, 2, "quorate_backup_age_seconds").is_some());

    client.call(&["FUNCTION", "LOAD", LIBRARY]).expect("it is up");
    for line in [
        "CONFIG SET slowlog-max-len 8 hz 20 maxmemory 2000000000",
        "QUORATE SETTINGS RESET timeout",
        "ACL SETUSER bob on >new +@all ~*",
        "SELECT 1",
        "SET later 1",
    ] {
        ok(client, line);
    }
    let refused = nodes.command(&["restore", &folder]);
    assert_eq!(
        (refused.code, setting(client, "slowlog-max-len").as_str()),
        (Some(1), "8"),
        "{refused:?}"
    );
    // As a user whom the backup lacks.
    let password = nodes.dir.path().join("password").display().to_string();
    fs::write(&password, "new").expect("a file");
    succeeds(nodes.command(&[
        "restore",
        &folder,
        "--replace",
        "--user",
        "bob",
        "--password-file",
        &password,
    ]));

    nodes.kill(1);
    nodes.start_node(1);
    assert!(metric(&nodes, 1, "quorate_backup_age_seconds").is_some());
    let client = &mut nodes.client(1);
    assert_eq!(texts(say(client, "KEYS *")), ["old"]);
    assert_eq!(texts(say(client, "ACL USERS")), ["ann", "bob", "default"]);
    let stored = texts(say(client, "QUORATE SETTINGS")).join(" ");
    assert_eq!(stored, "hz 20 maxmemory 2000000000 slowlog-max-len 8 timeout 900");
    assert_eq!(say(client, "FUNCTION LIST"), Reply::Array(Vec::new()));
    ok(client, "SELECT 1");
    assert_eq!(say(client, "DBSIZE"), Reply::Int(0));
}

/// Those of the logins that a node accepts.
fn accepted(nodes: &Nodes) -> Vec<&'static str> {
    let logins = ["default leaked", "default fresh", "ann hers"].into_iter();
    logins
        .filter(|login| say(&mut nodes.client(1), &format!("AUTH {login}")).is_ok())
        .collect()
}

#[test]
fn only_a_cluster_that_never_had_users_gets_those_of_a_backup() {
    let old = Nodes::start(|text| text);
    let path = |name: &str| old.dir.path().join(name).display().to_string();
    for password in ["leaked", "fresh"] {
        fs::write(path(password), password).expect("a file");
    }
    let run = |nodes: &Nodes, tool: &str, password: &str, flags: &[&str]| {
        let (folder, file) = (path("backups"), path(password));
        let login = if password.is_empty() {
            vec![]
        } else {
            vec!["--password-file", &file]
        };
        let ran = nodes.command(&[&[tool, &folder], &login[..], flags].concat());
        assert_eq!(ran.code, Some(0), "{ran:?}");
        ran.err
    };
    let admin = &mut old.client(1);
    ok(admin, "ACL SETUSER ann on >hers ~* +@all");
    ok(admin, "CONFIG SET requirepass leaked");
    run(&old, "backup", "leaked", &[]);
    ok(admin, "CONFIG SET requirepass fresh");
    say(admin, "ACL DELUSER ann");
    assert!(run(&old, "restore", "fresh", &["--replace"]).contains("backup: ann."));
    assert_eq!(accepted(&old), ["default fresh"]);
    run(&old, "restore", "fresh", &["--users"]);
    assert_eq!(accepted(&old), ["default fresh", "ann hers"]);

    let mut new = Nodes::prepare_another(|text| text);
    new.start_all();
    let admin = &mut new.client(1);
    run(&new, "restore", "", &[]);
    assert_eq!(accepted(&new), ["default leaked", "ann hers"]);
    // Now `ACL LIST` shows the same as in a new cluster.
    ok(admin, "ACL SETUSER default nopass");
    say(admin, "ACL DELUSER ann");
    run(&new, "restore", "", &[]);
    assert_eq!(texts(say(admin, "ACL USERS")), ["default"]);
}

#[test]
#[ignore = "takes long: `bash tests/long` runs it"]
fn a_restore_fails_if_the_cluster_evicts_its_keys() {
    let nodes = Nodes::start(|text| text);
    let folder = nodes.dir.path().join("backups").display().to_string();
    let client = &mut nodes.client(1);
    // The count at the end of a restore can't tell that keys with an expiry are missing.
    for n in 0..1500 {
        ok(client, &format!("SET k{n} {} EX 3600", "x".repeat(10_000)));
    }
    succeeds(nodes.command(&["backup", &folder]));
    ok(client, "FLUSHALL");
    ok(client, "CONFIG SET maxmemory 12mb maxmemory-policy allkeys-lru");
    let ran = nodes.command(&["restore", &folder]);
    assert!(
        ran.code == Some(1) && ran.err.contains("has evicted keys"),
        "{ran:?}"
    );

    // `--replace` doesn't go on with that restore, since clients may have written meanwhile.
    ok(client, "CONFIG SET maxmemory-policy noeviction maxmemory 0");
    ok(client, "SET later 1");
    succeeds(nodes.command(&["restore", &folder, "--replace", "--no-settings"]));
    assert_eq!(say(client, "DBSIZE"), Reply::Int(1500));
    // Backups of a cluster that is above its memory limit, the first one with the mark of an import.
    ok(
        client,
        r#"SET quorate:import {"from":"x","held":0,"releasing":false,"place":{"Files":[]}}"#,
    );
    for (limit, backup_code, code, then) in [("16000000", 3, 0, "16000000"), ("1000000", 0, 3, "0")] {
        ok(client, &format!("CONFIG SET maxmemory {limit}"));
        let taken = nodes.command(&["backup", &folder]);
        assert_eq!(taken.code, Some(backup_code), "{taken:?}");
        let (backup, _) = taken.out.split_once(": ").expect("it names the backup");
        ok(client, "QUORATE SETTINGS RESET maxmemory");
        let ran = nodes.command(&["restore", backup, "--replace"]);
        assert_eq!(
            (ran.code, setting(client, "maxmemory").as_str()),
            (Some(code), then),
            "{ran:?}"
        );
        assert_eq!(say(client, "DBSIZE"), Reply::Int(1500));
    }
}

#[test]
fn only_the_owner_can_read_a_data_directory() {
    allow_elections();
    let mut nodes = Nodes::start(|text| text);
    let dir = nodes.node_dir(1);
    let folders = ["store", "journal", "snapshots"].map(|folder| dir.join(folder));
    let others = |path| fs::metadata(path).expect("it exists").permissions().mode() & 0o77;
    assert_eq!((others(&dir), folders.each_ref().map(others)), (0, [0; 3]));
    // As an earlier release has left them.
    nodes.kill(1);
    for folder in &folders {
        fs::set_permissions(folder, Permissions::from_mode(0o755)).expect("it is ours");
    }
    nodes.start_node(1);
    assert_eq!(folders.each_ref().map(others), [0; 3]);
}
