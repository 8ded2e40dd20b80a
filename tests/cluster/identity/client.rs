//! The Rust client behind a port forward.

use std::net::SocketAddr;
use std::time::Duration;

use quorate::client::{Client, Credentials, Error, Options, Value};
use tokio::runtime::Runtime;

use super::forward::{Forward, To, runtime};
use super::{SOON, announcing, another, assert_only_asked, redis, say};
use test_support::nodes::Nodes;
use test_support::wait::eventually;

const ALL_RIGHTS: &str = "ACL SETUSER ann on >secret ~* &* +@all";
const FEW_RIGHTS: &str = "ACL SETUSER ann on >secret ~* &* +@all -@dangerous";

/// A client that was given a tunnel to a node, which announces another address.
struct Tunnelled {
    client: Client,
    runtime: Runtime,
    tunnel: Forward,
    announced: Forward,
    nodes: Nodes,
}

impl Tunnelled {
    fn new(user: &str, announced: To) -> Tunnelled {
        let (announced, runtime) = (Forward::new(announced), runtime());
        let nodes = announcing(&[announced.address]);
        assert!(say(nodes.address(1), user).is_ok());
        assert!(say(nodes.address(1), "ACL SETUSER default >closed").is_ok());
        let tunnel = Forward::new(To::Node(nodes.address(1)));
        let client = eventually("the client connects", SOON, || {
            // Short, because the tests wait for calls to fail. Those that must succeed are repeated.
            let options = Options {
                timeout: Duration::from_secs(1),
                ..Options::default()
            };
            let ann = Credentials::new("ann", "secret");
            runtime
                .block_on(Client::connect_as(&[tunnel.address], ann, options))
                .ok()
        });
        Tunnelled {
            client,
            runtime,
            tunnel,
            announced,
            nodes,
        }
    }

    fn until_the_address_is_tried(&self) {
        eventually("the announced address is tried", SOON, || {
            self.runtime.block_on(self.client.set("k", "v")).ok()?;
            (!self.announced.heard().is_empty()).then_some(())
        });
    }

    /// Makes a call on each kind of connection, and returns the errors.
    fn calls(&self) -> [Option<Error>; 7] {
        let client = &self.client;
        let write = |mut tx: quorate::client::Transaction| async move {
            tx.get("t").await?;
            tx.set("t", "v");
            tx.commit(())
        };
        let all = async {
            tokio::join!(
                async { client.set("k", "v").await.err() },
                async { client.get("k").await.err() },
                async { client.command(&["INCR", "n"], true).await.err() },
                async { client.transaction(write).await.err() },
                async { client.blpop::<Value>("list", 0.01).await.err() },
                async { client.subscribe("news").await.err() },
                async { client.lock("lock").acquire().await.err() },
            )
        };
        self.runtime.block_on(Box::pin(all)).into()
    }

    #[track_caller]
    fn assert_works(&self) {
        eventually("all calls succeed", SOON, || {
            self.calls().iter().all(Option::is_none).then_some(())
        });
    }

    #[track_caller]
    fn assert_unavailable(&self) {
        for error in self.calls() {
            assert!(!matches!(error, None | Some(Error::Invalid(_))), "{error:?}");
        }
    }
}

#[test]
fn foreign_servers_at_a_learned_address_get_no_command_and_no_password() {
    let (_cluster, other) = another();
    assert!(say(other, ALL_RIGHTS).is_ok());
    let ours = Tunnelled::new(FEW_RIGHTS, To::Node(other));
    ours.until_the_address_is_tried();
    ours.assert_works();
    ours.tunnel.point(To::Nothing);
    for foreign in [To::Node(other), redis()] {
        ours.announced.point(foreign);
        ours.assert_unavailable();
    }
    assert_only_asked(&ours.announced);
    ours.announced.point(To::Node(ours.nodes.address(1)));
    ours.assert_works();
}

/// Lets a cluster say that it has replaced the one of `old`.
fn succeed(old: SocketAddr, new: SocketAddr) {
    let told = say(old, "HELLO CLUSTER-ID").text().expect("it answers");
    let id = told.split(' ').next().expect("it has an id");
    assert!(say(new, &format!("QUORATE BACKUP REPLACES {id} YES")).is_ok());
}

#[test]
fn a_foreign_cluster_at_a_given_address_gets_no_command_and_no_password() {
    let (_cluster, other) = another();
    assert!(say(other, ALL_RIGHTS).is_ok());
    let ours = Tunnelled::new(ALL_RIGHTS, To::Nothing);
    ours.assert_works();
    let foreign = Forward::new(To::Node(other));
    ours.tunnel.point(To::Node(foreign.address));
    for _ in 0..3 {
        ours.assert_unavailable();
    }
    eventually("the error says what to do", SOON, || {
        let error = ours
            .runtime
            .block_on(ours.client.get("k"))
            .expect_err("no cluster");
        error
            .to_string()
            .contains("QUORATE BACKUP REPLACES")
            .then_some(())
    });
    assert!(!foreign.heard().contains("secret"), "{}", foreign.heard());
    assert_eq!(say(other, "DBSIZE").number(), Some(0));
    ours.tunnel.point(To::Node(ours.nodes.address(1)));
    ours.assert_works();
}

#[test]
fn a_client_follows_a_given_address_to_a_successor_only_when_its_own_cluster_is_gone() {
    let (_cluster, other) = another();
    assert!(say(other, ALL_RIGHTS).is_ok());
    let ours = Tunnelled::new(ALL_RIGHTS, To::Nothing);
    succeed(ours.nodes.address(1), other);
    ours.announced.point(To::Node(ours.nodes.address(1)));
    ours.until_the_address_is_tried();
    ours.tunnel.point(To::Node(other));
    ours.assert_works();
    assert_eq!(say(other, "DBSIZE").number(), Some(0));
    ours.announced.point(To::Nothing);
    eventually("the other cluster is written", SOON, || {
        ours.runtime.block_on(ours.client.set("k", "v")).ok()?;
        (say(other, "DBSIZE").number() == Some(1)).then_some(())
    });
}

/// A standby may have the write, but never has its number.
#[test]
fn a_write_that_may_have_reached_the_old_cluster_is_not_repeated_at_its_successor() {
    let (_cluster, other) = another();
    let id = format!("{:032x}", 7);
    assert!(say(other, &format!("QUORATE BACKUP REPLACES {id} YES")).is_ok());
    let old = vec![
        ("CLUSTER-ID", format!("+{id} all\r\n")),
        ("HELLO", "%0\r\n".into()),
        ("INCR", String::new()),
    ];
    let (tunnel, runtime) = (Forward::new(To::Played(old)), runtime());
    let options = Options {
        timeout: Duration::from_secs(5),
        ..Options::default()
    };
    let client = runtime.block_on(Client::connect_with(&[tunnel.address], options));
    let client = client.expect("it connects");
    let writer = client.clone();
    let write = runtime.spawn(async move { writer.incr("n").await });
    eventually("the write has arrived", SOON, || {
        tunnel.heard().contains("INCR").then_some(())
    });
    tunnel.point(To::Node(other));
    let outcome = runtime.block_on(write).expect("it doesn't panic");
    assert!(matches!(outcome, Err(Error::Unknown { .. })), "{outcome:?}");
    eventually("the successor is used", SOON, || {
        runtime.block_on(client.set("k", "v")).ok()
    });
    assert_eq!(say(other, "EXISTS n").number(), Some(0));
}

/// Fails if each call spends all its time on the silent address.
#[test]
fn a_silent_learned_address_does_not_keep_the_client_from_reconnecting() {
    let ours = Tunnelled::new(ALL_RIGHTS, To::Silence);
    ours.until_the_address_is_tried();
    ours.tunnel.point(To::Node(ours.nodes.address(1)));
    ours.assert_works();
}
