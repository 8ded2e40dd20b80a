//! Tests of reading and checking config files.

use super::*;

fn text(edit: impl Fn(String) -> String) -> Result<Config, ConfigError> {
    let node = |i: u16| {
        format!(
            "[[node]]\nid = {i}\nclient = \"127.0.0.1:700{i}\"\npeer = \"127.0.0.1:710{i}\"\nadmin = \"127.0.0.1:720{i}\"\n"
        )
    };
    let text = format!(
        "[cluster]\nname = \"t\"\n[timeouts]\n[limits]\n{}{}{}",
        node(1),
        node(2),
        node(3)
    );
    Config::parse(&edit(text), "t.toml")
}

#[test]
fn a_minimal_file_is_valid() {
    let config = text(|t| t).expect("valid");
    assert_eq!(
        (
            config.cluster.shards,
            config.cluster.replication,
            config.nodes.len()
        ),
        (4, 3, 3)
    );
}

/// Text to replace in a valid file, its replacement, and the expected error.
const MISTAKES: &[(&str, &str, &str)] = &[
    ("name = \"t\"", "name = \"t\"\nshard = 4", "unknown field `shard`"),
    ("name = \"t\"", "name = \"\"", "line 2: cluster.name: must have"),
    (
        "name = \"t\"",
        "name = \"t\"\nreplication = 2",
        "cluster.replication: 2: must be odd",
    ),
    (
        "name = \"t\"",
        "name = \"t\"\nreplication = 5",
        "cluster.replication: 5 replicas do not fit",
    ),
    ("name = \"t\"", "name = \"t\"\nshards = 0", "cluster.shards"),
    (
        "name = \"t\"",
        "name = \"t\"\nsentinel_names = [\"mymaster\", \"my master\"]",
        "line 3: cluster.sentinel_names: \"my master\": must be",
    ),
    (
        "name = \"t\"",
        "name = \"t\"\ndata_dir = \"/no/such/dir/data\"",
        "cluster.data_dir",
    ),
    ("id = 2", "id = 1", "line 11: node.id: 1 is given twice"),
    (
        "7102",
        "7001",
        "line 13: node 2: peer: 127.0.0.1:7001 is also the address of node 1: client",
    ),
    (
        "id = 3",
        "id = 3\nmemcached = \"127.0.0.1:7202\"",
        "127.0.0.1:7202 is also the address of node 2: admin",
    ),
    (
        "127.0.0.1:7002",
        "nonsense",
        "line 12: node.client: \"nonsense\" is not an address",
    ),
    ("\"127.0.0.1:7002\"", "db2:7002", "line 12: node.client: "),
    ("127.0.0.1:7002", "db2", "\"db2\" is not an address"),
    ("127.0.0.1:7002", "db2:0", "db2:0: a port must be given"),
    (
        "client = \"127.0.0.1:7002\"\n",
        "",
        "line 10: node: missing field `client`",
    ),
    (
        "[timeouts]",
        "[timeouts]\nelection_min_ms = 100",
        "timeouts.election_min_ms",
    ),
    (
        "[limits]",
        "[settings]\ntimeout = -1",
        "line 5: settings.timeout: -1: argument must be between",
    ),
    (
        "[limits]",
        "[settings]\nslowlog-max-len = 1",
        "line 5: settings.slowlog-max-len: write it as `slowlog_max_len`",
    ),
    (
        "[limits]",
        "[settings]\nport = 1",
        "line 5: settings.port: not a setting",
    ),
    (
        "[limits]",
        "[archive]\ndays = 0",
        "line 5: archive.days: 0: must be",
    ),
    (
        "[limits]",
        "[archive]\ndir = \"s3://b/x\"",
        "archive.dir: s3: URLs are not supported",
    ),
    ("[limits]", "[limits]\nconnections = 0", "limits.connections"),
    (
        "[limits]",
        "[limits]\nmaxmemory = \"512zb\"",
        "line 5: limits.maxmemory: \"512zb\" is not a size",
    ),
    (
        "[limits]",
        "[limits]\nmaxmemory = -1",
        "line 5: limits.maxmemory: -1 is not a size",
    ),
    ("[limits]", "[limits]\nmaxmemory = true", "limits.maxmemory"),
    (
        "[limits]",
        "[limits]\nmaxmemory_policy = \"lru\"",
        "limits.maxmemory_policy: \"lru\"",
    ),
    (
        "[limits]",
        "[limits]\nmaxmemory_policy = 1",
        "limits.maxmemory_policy",
    ),
    (
        "[limits]",
        "[limits]\nmemcached_item_bytes = \"65mb\"",
        "limits.memcached_item_bytes",
    ),
    (
        "[limits]",
        "[limits]\nmemcached_item_bytes = -1",
        "limits.memcached_item_bytes: -1 is not a size",
    ),
    (
        "[limits]",
        "[limits]\nmemcached_item_bytes = 100",
        "limits.memcached_item_bytes",
    ),
    ("id = 3", "ident = 3", "unknown field `ident`"),
    (
        "id = 3",
        "id = 3\nthreads = 65",
        "node 3: threads: 65: must be 0 to 64",
    ),
    (
        "id = 3",
        "id = 3\nannounce_client = \"127.0.0.1:7001\"",
        "line 17: node 3: announce_client: 127.0.0.1:7001 is also the address of node 1: client",
    ),
    (
        "id = 3",
        "id = 3\nannounce_peer = \"db3\"",
        "line 17: node.announce_peer: \"db3\" is not an address",
    ),
    (
        "name = \"t\"",
        "name = \"t\"\nreads = \"any\"",
        "unknown variant `any`",
    ),
];

#[test]
fn errors_name_the_invalid_key() {
    for (from, to, expected) in MISTAKES {
        let error = text(|t| t.replacen(from, to, 1)).expect_err(expected).to_string();
        assert!(
            error.starts_with("t.toml: ") && error.contains(expected),
            "{expected:?} not in {error:?}"
        );
    }
}

#[test]
fn a_host_name_stands_in_for_an_ip_address_until_one_is_put_in_its_place() {
    let mut config = text(|t| {
        t.replace("127.0.0.1:7102", "db2:7102")
            .replace("127.0.0.1:7002", "[::1]:7002")
    });
    let node = &mut config.as_mut().expect("a valid file").nodes[1];
    assert_eq!(node.peer, "0.0.0.0:7102".parse().expect("an address"));
    assert_eq!(node.client_address(), "[::1]:7002");
    assert_eq!(node.peer_address(), "db2:7102");
    let address: SocketAddr = "192.0.2.2:7102".parse().expect("an address");
    for (key, name, ip) in node.names() {
        assert_eq!((key, name), ("peer", "db2:7102"));
        *ip = address;
    }
    assert_eq!((node.peer, node.peer_address()), (address, address.to_string()));
    assert_eq!(node.names().count(), 0);
    let twice = text(|t| {
        t.replace("127.0.0.1:7102", "db:1")
            .replace("127.0.0.1:7103", "DB:1")
    });
    let error = twice.expect_err("the same name").to_string();
    assert!(
        error.contains("DB:1 is also the address of node 2: peer"),
        "{error}"
    );
}

#[test]
fn nodes_in_containers_listen_at_the_same_addresses_and_announce_others() {
    let config = text(|t| {
        t.replace("id = 1", "id = 1\nannounce_peer = \"db1:7101\"")
            .replace("id = 2", "id = 2\nannounce_peer = \"db2:7101\"")
            .replace("127.0.0.1:7002", "0.0.0.0:7001")
            .replace("127.0.0.1:7001", "0.0.0.0:7001")
    });
    let config = config.expect("valid");
    let clients: Vec<String> = config.nodes.iter().map(NodeSection::client_address).collect();
    assert_eq!(clients, ["db1:7001", "db2:7001", "127.0.0.1:7003"]);
    assert_eq!(config.nodes[0].addresses()[0].1, "0.0.0.0:7001");
}

#[test]
fn a_client_needs_no_data_directory() {
    let dir = tempfile::tempdir().expect("a directory can be made");
    let file = dir.path().join("far.toml");
    let shipped = include_str!("../../cluster-configs/three-nodes.toml");
    std::fs::write(&file, shipped.replace("./quorate-data", "/no/such/dir/data")).expect("it can be written");
    assert!(Config::load(&file).is_err_and(|e| e.key.ends_with("cluster.data_dir")));
    assert!(Config::load_for_client(&file).is_ok());
}

#[test]
fn maxmemory_is_a_number_or_text() {
    let given = |edit: &str| {
        let edited = text(|file| file.replace("[limits]", &format!("[limits]\n{edit}")));
        let limits = edited.expect("a valid file").limits;
        (limits.maxmemory, limits.maxmemory_policy)
    };
    assert_eq!(given(""), (0, Policy::NoEviction));
    assert_eq!(given("maxmemory = 1000"), (1000, Policy::NoEviction));
    let both = "maxmemory = \"512mb\"\nmaxmemory_policy = \"allkeys-lru\"";
    assert_eq!(given(both), (512 << 20, Policy::AllKeysLru));
}

#[test]
fn groups_do_not_hibernate_with_short_election_timeouts() {
    let after = |edit: &str| {
        let edited = text(|file| file.replace("[timeouts]", &format!("[timeouts]\n{edit}")));
        edited.expect("a valid file").hibernate_ms()
    };
    assert_eq!(after(""), Some(5000));
    assert_eq!(after("hibernate_ms = 0"), None);
    assert_eq!(after("election_min_ms = 300\nelection_max_ms = 499"), None);
    assert_eq!(after("election_min_ms = 300\nelection_max_ms = 500"), Some(5000));
}

#[test]
fn shipped_files_are_valid_and_dev_toml_equals_the_dev_config() {
    let dir = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../cluster-configs");
    for (file, nodes) in [("dev.toml", 3), ("three-nodes.toml", 3), ("five-nodes.toml", 5)] {
        let config = Config::load(&dir.join(file)).expect(file);
        assert_eq!(config.nodes.len(), nodes, "{file}");
    }
    let file = ConfigFile::load(&dir.join("new-node.toml"));
    assert!(matches!(file, Ok(ConfigFile::Node(_))), "{file:?}");
    let dev = Config::dev(3, 4, 7001, "./quorate-data".into()).expect("valid");
    let shipped = Config::load(&dir.join("dev.toml")).expect("valid");
    assert_eq!(
        Config {
            is_dev: true,
            ..shipped
        },
        dev
    );
}
