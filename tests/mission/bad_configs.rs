//! A node refuses an invalid config with exit code 2 and a message that names file, key and reason, before it writes any data.

use std::fs;

use test_support::nodes::Nodes;

/// Text in the shipped config, its replacement, and what the error message must contain.
const MISTAKES: &[(&str, &str, &[&str])] = &[
    ("[limits]", "[limits]\nconections = 5", &["conections"]),
    ("shards = 4", "shards = 4\nshard = 4", &["`shard`"]),
    ("id = 2", "id = 1", &["node.id", "given twice"]),
    (
        "replication = 3",
        "replication = 2",
        &["cluster.replication", "odd"],
    ),
    (
        "replication = 3",
        "replication = 5",
        &["cluster.replication", "3 nodes"],
    ),
    ("shards = 4", "shards = 0", &["cluster.shards"]),
];

#[test]
fn a_bad_config_is_refused_with_file_key_and_reason() {
    let nodes = Nodes::prepare(|text| text);
    let good = fs::read_to_string(nodes.config_file()).expect("it was just written");
    let bad_file = nodes.dir.path().join("bad.toml");
    for (from, to, named) in MISTAKES {
        let bad = good.replacen(from, to, 1);
        assert_ne!(bad, good, "{from:?} is not in the shipped config");
        fs::write(&bad_file, bad).expect("a file can be written");
        let (code, said) = Nodes::refused(1, &bad_file, None);
        assert_eq!(code, Some(2), "{to:?}: {said}");
        for word in named.iter().chain(&["bad.toml"]) {
            assert!(said.contains(word), "{to:?}: {word:?} is not in {said:?}");
        }
    }
    let (code, said) = Nodes::refused(9, nodes.config_file(), None);
    assert_eq!(code, Some(2), "{said}");
    assert!(
        said.contains("cluster.toml") && said.contains("no node 9"),
        "{said}"
    );
    let missing = nodes.dir.path().join("missing.toml");
    let (code, said) = Nodes::refused(1, &missing, None);
    assert_eq!(code, Some(2), "{said}");
    assert!(said.contains("missing.toml"), "{said}");
    let data = nodes.dir.path().join("data");
    let left = fs::read_dir(data).expect("it was made").count();
    assert_eq!(left, 0, "a refused node has written data");
}

/// `init --from` converted a config that disabled `FLUSHALL`, and the application could then delete everything.
#[test]
fn a_redis_config_is_not_converted_without_its_restrictions() {
    let mut shell = test_support::shell::Shell::start();
    shell.run("printf 'requirepass sesame\\nrename-command FLUSHALL \"\"\\n' >redis.conf");
    let program = test_support::program();
    let (code, said) = shell.try_run(&format!("'{}' init --from redis.conf", program.display()));
    assert!(code == 1 && said.contains("line 2: rename-command"), "{said}");
    assert_eq!(shell.run("ls").trim(), "redis.conf");
}
