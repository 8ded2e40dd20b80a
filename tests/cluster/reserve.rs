//! Operators get in while a node has all the clients that it may have, and further applications keep trying.

use std::io;
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use quorate::host::tls::{Connector, TlsFiles};
use quorate::host::{Network, Stream, Tcp};
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};

use super::lone::{Lone, PASSWORD, PATIENCE};
use test_support::wait::eventually;

const TOO_MANY: &str = "-ERR max number of clients reached\r\n";
/// What applications send after they have logged in. Without a request for data, they wait as the connections of a pool do.
const HABITS: [&str; 6] = [
    "GET key\r\n",
    "PING\r\n",
    "CLIENT SETINFO lib-name app\r\n",
    "",
    "HELLO 3\r\n",
    "INFO server\r\n",
];
const OF_EACH_HABIT: usize = 16;

#[derive(Clone)]
struct Applications {
    network: Arc<dyn Network>,
    address: String,
}

impl Applications {
    /// Logs in, sends a request, and reads until a line is `last` or the refusal, which it returns.
    async fn talk(&self, request: &str, last: &str) -> io::Result<(BufReader<Stream>, String)> {
        let mut stream = BufReader::new(self.network.connect(&self.address).await?);
        stream
            .write_all(format!("AUTH {PASSWORD}\r\n{request}").as_bytes())
            .await?;
        let mut line = String::new();
        while line != last && line != TOO_MANY {
            line.clear();
            if stream.read_line(&mut line).await? == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
        }
        Ok((stream, line))
    }

    /// Connects until the node refuses, and returns the connections.
    async fn fill(&self) -> Vec<BufReader<Stream>> {
        let mut all = Vec::new();
        while let Ok((stream, line)) = self.talk("PING\r\n", "+PONG\r\n").await
            && line != TOO_MANY
        {
            all.push(stream);
        }
        all
    }

    async fn keep_trying(self, habit: &str, refusals: Arc<AtomicUsize>) {
        loop {
            // A refused client may lose its connection before it reads the error.
            if self.talk(habit, TOO_MANY).await.is_ok() {
                refusals.fetch_add(1, Ordering::Relaxed);
            }
        }
    }
}

/// Returns the output. A tool's time limit says more about this machine than about the node, so only that is a reason to try again.
fn run(command: &mut Command) -> String {
    eventually("the command ends in time", PATIENCE, || {
        let ran = command.output().expect("it can be run");
        let said = String::from_utf8_lossy(&[&ran.stdout[..], &ran.stderr].concat()).into_owned();
        assert!(
            ran.status.success() || said.contains("timed out"),
            "{command:?}: {said}"
        );
        // On a busy machine, redis-cli may report that its first connection has ended, and succeed with a second one.
        let printed = String::from_utf8_lossy(&ran.stdout).into_owned();
        ran.status.success().then_some(printed)
    })
}

fn operate(node: &Lone, address: &str, flags: &[&str]) {
    let tool = |words: &[&str]| {
        let mut command = node.command(node.path("quorate"));
        command
            .args(words)
            .args(["--addr", address, "--user", "default"])
            .args(flags);
        run(command.env("QUORATE_PASSWORD", PASSWORD))
    };
    let cli = |line: &str| {
        let (host, port) = address.split_once(':').expect("it has a port");
        let mut command = node.command("redis-cli");
        command
            .args(["-e", "-h", host, "-p", port])
            .args(flags)
            .args(line.split(' '));
        run(command.env("REDISCLI_AUTH", PASSWORD))
    };
    let status = tool(&["status"]);
    assert!(status.contains(address), "{status}");
    tool(&["backup", "backups"]);
    assert!(cli("INFO clients").contains("connected_clients:"));
    assert!(cli("CLIENT LIST").contains("cmd=client"));
    assert_eq!(cli("CONFIG SET timeout 300"), "OK\n");
    assert_eq!(cli("CLIENT KILL USER ann"), "0\n");
}

fn operate_at_limit(mut node: Lone, by_tls: bool, clients: usize) {
    drop(node.start().expect("it starts"));
    let files = TlsFiles {
        authority: Some(node.path("authority.pem")),
        ..TlsFiles::default()
    };
    let (network, address, flags): (Arc<dyn Network>, _, &[&str]) = if by_tls {
        let connector = Connector::new(&files).expect("the files are usable");
        (
            Arc::new(connector),
            node.tls_client,
            &["--tls", "--cacert", "authority.pem"],
        )
    } else {
        (Arc::new(Tcp), node.client, &[])
    };
    let applications = Applications {
        network,
        address: address.to_string(),
    };
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(1)
        .enable_all()
        .build();
    let (runtime, mut held) = (runtime.expect("a runtime can be made"), Vec::new());
    eventually("all places are taken", PATIENCE, || {
        held.extend(runtime.block_on(applications.fill()));
        (held.len() >= clients).then_some(())
    });
    let refusals = HABITS.map(|habit| {
        let refusals = Arc::new(AtomicUsize::new(0));
        for _ in 0..OF_EACH_HABIT {
            runtime.spawn(applications.clone().keep_trying(habit, Arc::clone(&refusals)));
        }
        refusals
    });
    eventually("applications of all habits are refused", PATIENCE, || {
        refusals
            .iter()
            .all(|count| count.load(Ordering::Relaxed) >= OF_EACH_HABIT)
            .then_some(())
    });
    operate(&node, &applications.address, flags);
    assert_eq!(
        (held.len(), runtime.block_on(applications.fill()).len()),
        (clients, 0)
    );
}

#[test]
fn operators_get_in_at_the_limit_of_connections() {
    let node = Lone::prepare();
    node.edit("[limits]", "[limits]\nconnections = 10");
    operate_at_limit(node, false, 10);
}

#[test]
fn operators_get_in_at_the_limit_of_open_files_with_and_without_tls() {
    for by_tls in [false, true] {
        let mut node = Lone::prepare();
        node.files = Some(quorate::base::limits::FILES_RESERVED + 40);
        operate_at_limit(node, by_tls, 40);
    }
}
