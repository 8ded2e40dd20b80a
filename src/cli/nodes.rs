//! The options that say which nodes a command talks to, and errors for nodes that don't answer.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::BytesMut;
use clap::Args;
use futures::future::join_all;
use quorate::client::{Client, Credentials, Frame, Identity, Options};
use quorate::config::ConfigFile;
use quorate::host::tls::Connector;
use quorate::host::{Network, Stream, Tcp, look_up};
use redis_protocol::error::RedisProtocolError;
use redis_protocol::resp2::decode::decode_bytes_mut;
use redis_protocol::resp2::types::BytesFrame;
use redis_protocol::resp3::decode::complete;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use super::addresses::{AddressOptions, explain};
use super::out::{self, Failure, wrong};
use super::successors;
use super::user::UserOptions;

/// Time limit for a node's answer. A user learns within two seconds that there is none.
const TIMEOUT: Duration = Duration::from_millis(1800);

/// Which nodes to ask.
#[derive(Debug, Clone, Default, Args)]
pub struct NodeOptions {
    #[command(flatten)]
    addresses: AddressOptions,
    #[command(flatten)]
    user: UserOptions,
}

/// The nodes that a command talks to, and how it connects to them and logs in.
#[derive(Clone)]
pub struct Nodes {
    /// `host:port`, for each node.
    pub addresses: Vec<String>,
    /// The ids of the first of these, which a cluster's config file names. Empty: only addresses are known.
    pub ids: Vec<u64>,
    /// The name that the config file gives the cluster.
    pub name: Option<String>,
    tls: Option<Connector>,
    credentials: Option<Credentials>,
    /// Keeps all connections of the command to one cluster.
    identity: Arc<Identity>,
}

impl NodeOptions {
    /// Whether the user has named no nodes.
    pub fn is_default(&self) -> bool {
        self.addresses.addr.is_empty() && self.addresses.config.is_none()
    }

    /// Adds addresses that were given in another way. A config file has precedence.
    pub fn or(&self, addresses: &[String]) -> NodeOptions {
        let mut options = self.clone();
        if options.addresses.config.is_none() {
            options.addresses.addr.extend_from_slice(addresses);
        }
        options
    }

    /// The nodes, whether they answer or not. Asks for the user's password if there is no other way to learn it.
    ///
    /// # Errors
    /// The config file or an option is wrong.
    pub fn nodes(&self) -> Result<Nodes, Failure> {
        self.find().map_err(wrong)
    }

    fn find(&self) -> Result<Nodes, String> {
        let (way, user, tls) = self.addresses.way()?;
        let tls = tls
            .as_ref()
            .map(Connector::new)
            .transpose()
            .map_err(|e| explain(&e))?;
        // A certificate names the user already.
        let in_config = way
            .password
            .as_ref()
            .filter(|_| !self.addresses.has_certificate());
        let in_config = in_config.map(|password| Credentials::new("default", password.reveal()));
        Ok(Nodes {
            identity: Arc::new(Identity::of_operator(&way.addresses)),
            addresses: way.addresses,
            ids: way.ids,
            name: self.cluster_name()?,
            tls,
            credentials: self.user.credentials(user)?.or(in_config),
        })
    }

    fn cluster_name(&self) -> Result<Option<String>, String> {
        // A pipe can be read only once.
        let path = self.addresses.config.as_deref().filter(|path| path.is_file());
        let file = path.map(ConfigFile::load_for_client);
        Ok(match file.transpose().map_err(|e| e.to_string())? {
            Some(ConfigFile::Cluster(config)) => Some(config.cluster.name),
            Some(ConfigFile::Node(node)) => node.name,
            None => None,
        })
    }

    /// Keeps what `--config` needs to find the cluster of these `rows` of `QUORATE NODES` in future.
    pub fn note_successors(&self, nodes: &Nodes, rows: &serde_json::Value) {
        let config = self.addresses.config.as_deref().filter(|path| path.is_file());
        if let Some(Err(why)) = config.map(|config| successors::note(config, &nodes.ids, rows)) {
            out::error(format_args!("warning: {why}"));
        }
    }

    /// What to do if no node can be used, for these reasons.
    pub fn advice<'a>(&self, whys: impl IntoIterator<Item = &'a String>) -> String {
        let all: Vec<_> = whys.into_iter().map(|why| advice_on(why)).collect();
        match all.iter().flatten().next() {
            // Those that run may be waiting for the others.
            Some(advice) if all.contains(&None) => {
                format!("{advice}. Some are down. {}", self.how_to_start())
            }
            Some(advice) => (*advice).into(),
            None => self.how_to_start(),
        }
    }

    fn how_to_start(&self) -> String {
        match &self.addresses.config {
            Some(file) => format!(
                "Start the nodes: quorate server --config {} --node 1, and so on. If they have been replaced, name a later node with \
                 --addr HOST:PORT, or pass its config file",
                file.display()
            ),
            None if self.addresses.addr.is_empty() => {
                "Start a cluster with `quorate dev`, or name running nodes with --addr HOST:PORT or --config FILE".into()
            }
            None => "Start the nodes, or name others with --addr HOST:PORT".into(),
        }
    }

    /// The addresses of the nodes that take requests.
    ///
    /// # Errors
    /// Text for the user, if there are none or they belong to several clusters: what was tried, and what to do.
    pub async fn reach(&self, nodes: &Nodes) -> Result<Vec<String>, String> {
        let asked = nodes.addresses.iter().map(|address| nodes.ask(address, "PING"));
        let (mut there, mut tried) = (Vec::new(), Vec::new());
        for (address, answer) in nodes.addresses.iter().zip(join_all(asked).await) {
            match answer {
                Ok(_) => there.push(address.clone()),
                Err(why) if why.starts_with(Identity::FOREIGN) => {
                    return Err(format!(
                        "{address}: {why}. Name the nodes of only one cluster with --addr HOST:PORT"
                    ));
                }
                Err(why) => tried.push(format!("{address} ({why})")),
            }
        }
        if there.is_empty() {
            let advice = self.advice(&tried);
            return Err(format!("no usable node: {}\n{advice}", tried.join(", ")));
        }
        Ok(there)
    }
}

const LOG_IN: &str = "Log in: pass --user, and the password in QUORATE_PASSWORD or --password-file";
const CHECK_TLS: &str =
    "Check --tls, --cacert, --cert and --key, and that the node's certificate names this host";

/// Whether nodes can't be used because of a password or a certificate, so that waiting doesn't help.
pub fn is_refused_login(why: &str) -> bool {
    matches!(advice_on(why), Some(LOG_IN | CHECK_TLS))
}

/// What to do about a node that runs, but can't be used for this reason. `None`: it may not run at all.
fn advice_on(why: &str) -> Option<&'static str> {
    let says = |words: &[&str]| words.iter().any(|word| why.contains(word));
    Some(if says(&["NOAUTH", "WRONGPASS", "NOPERM"]) {
        LOG_IN
    } else if says(&["the config file names"]) {
        "Pass that cluster's config file, or name its nodes with --addr HOST:PORT"
    } else if says(&["loading: ", "may be starting"]) {
        "Wait until the nodes have started. Their logs say what they wait for"
    } else if says(&["TLS", "certificate"]) {
        CHECK_TLS
    } else if says(&["max number of clients"]) {
        "Close some connections, or raise limits.connections"
    } else if says(&[
        "not a Quorate node",
        "not a Redis protocol",
        "closed the connection",
    ]) {
        "Name the client port of a Quorate node with --addr HOST:PORT"
    } else {
        return None;
    })
}

/// Why a node refuses a connection, in terms of the command line.
fn reworded(refusal: String) -> String {
    match refusal.strip_prefix("LOADING ") {
        Some(why) => format!("loading: {why}"),
        None if refusal.contains("takes only TLS") => "the port requires TLS: add --tls and --cacert".into(),
        None => refusal,
    }
}

/// A request with words of any content.
fn encoded(words: &[&str]) -> String {
    let each = words.iter().map(|word| format!("${}\r\n{word}\r\n", word.len()));
    format!("*{}\r\n{}", words.len(), each.collect::<String>())
}

/// Reads from a connection until `decode` finds a reply.
async fn read<T>(
    stream: &mut Stream,
    mut decode: impl FnMut(&mut BytesMut) -> Result<Option<T>, RedisProtocolError>,
) -> io::Result<T> {
    let mut input = BytesMut::new();
    loop {
        let foreign = |_| io::Error::other("not a Redis protocol (RESP) server; is this the client port?");
        if let Some(reply) = decode(&mut input).map_err(foreign)? {
            return Ok(reply);
        }
        if stream.read_buf(&mut input).await? == 0 {
            return Err(io::Error::other("the server closed the connection"));
        }
    }
}

impl Nodes {
    /// The same nodes, in the cluster of whichever answers next.
    pub fn anew(&self) -> Nodes {
        Nodes {
            identity: Arc::new(self.identity.anew(&self.addresses)),
            ..self.clone()
        }
    }

    /// For a command with many or lasting connections, which must leave alone those that nodes reserve for operators.
    pub fn for_application(self) -> Nodes {
        Nodes {
            identity: Arc::new(Identity::new(&self.addresses)),
            ..self
        }
    }

    /// A client of those nodes that have these addresses.
    ///
    /// # Errors
    /// Text for the user.
    pub async fn client(&self, addresses: &[String], options: Options) -> Result<Client, String> {
        let network: Arc<dyn Network> = match &self.tls {
            Some(tls) => Arc::new(tls.clone()),
            None => Arc::new(Tcp),
        };
        let (identity, user) = (Arc::clone(&self.identity), self.credentials.clone());
        let client = Client::connect_within(Some(identity), network, addresses, user, options).await;
        client.map_err(|e| e.to_string())
    }

    /// As [`Nodes::client`], with the default options except for the timeout.
    pub async fn client_with_timeout(
        &self,
        addresses: &[String],
        timeout: Duration,
    ) -> Result<Client, String> {
        let options = Options {
            timeout,
            ..Options::default()
        };
        self.client(addresses, options).await
    }

    /// A connection to a node, for a command that reads and writes by itself.
    ///
    /// # Errors
    /// Those of the socket; or the node belongs to another cluster, or refuses the user.
    pub async fn open(&self, address: &str) -> io::Result<Stream> {
        let mut stream = self.identity.connect(address, self.connect(address)).await?;
        if let Some(login) = self.login() {
            stream.write_all(login.as_bytes()).await?;
            let decode = |input: &mut BytesMut| {
                let decoded = decode_bytes_mut(input);
                decoded.map(|found| found.map(|(reply, ..)| reply))
            };
            if let BytesFrame::Error(why) = read(&mut stream, decode).await? {
                return Err(io::Error::other(why.to_string()));
            }
        }
        Ok(stream)
    }

    /// The request that logs in, if there is a user.
    fn login(&self) -> Option<String> {
        let user = self.credentials.as_ref()?;
        Some(encoded(&["AUTH", user.user(), user.password()]))
    }

    /// Sends a request of plain words to a node, and returns its reply, which may be an error.
    ///
    /// # Errors
    /// Why the node can't be used, in a few words.
    pub async fn ask(&self, address: &str, request: &str) -> Result<BytesFrame, String> {
        let login = self.login();
        let mut logs_in = login.is_some();
        let decode = |input: &mut BytesMut| -> Result<Option<BytesFrame>, RedisProtocolError> {
            while let Some((reply, ..)) = decode_bytes_mut(input)? {
                if !std::mem::take(&mut logs_in) || matches!(reply, BytesFrame::Error(_)) {
                    return Ok(Some(reply));
                }
            }
            Ok(None)
        };
        let text = format!("{}{request}\r\n", login.unwrap_or_default());
        self.converse(address, &text, TIMEOUT, decode).await
    }

    /// As [`Nodes::ask`], for requests whose replies have maps, and with another time limit.
    ///
    /// # Errors
    /// As [`Nodes::ask`].
    pub async fn ask_for_maps(
        &self,
        address: &str,
        request: &[&str],
        timeout: Duration,
    ) -> Result<Frame, String> {
        let hello = match &self.credentials {
            Some(user) => encoded(&["HELLO", "3", "AUTH", user.user(), user.password()]),
            None => encoded(&["HELLO", "3"]),
        };
        let request = hello + &encoded(request);
        let mut greeted = false;
        let decode = |input: &mut BytesMut| -> Result<Option<Frame>, RedisProtocolError> {
            while let Some((reply, ..)) = complete::decode_bytes_mut(input)? {
                if greeted || matches!(reply, Frame::SimpleError { .. }) {
                    return Ok(Some(reply));
                }
                greeted = true;
            }
            Ok(None)
        };
        self.converse(address, &request, timeout, decode).await
    }

    /// Sends text to a node, and reads until `decode` finds the reply.
    async fn converse<T>(
        &self,
        address: &str,
        text: &str,
        timeout: Duration,
        decode: impl FnMut(&mut BytesMut) -> Result<Option<T>, RedisProtocolError>,
    ) -> Result<T, String> {
        let mut connected = false;
        let asking = async {
            let connecting = async { self.connect(address).await.inspect(|_| connected = true) };
            let mut stream = self.identity.connect(address, connecting).await?;
            stream.write_all(text.as_bytes()).await?;
            read(&mut stream, decode).await
        };
        let answer = tokio::time::timeout(timeout, asking).await;
        match answer {
            Ok(Ok(reply)) => Ok(reply),
            Ok(Err(e)) if e.kind() == io::ErrorKind::ConnectionRefused => Err("connection refused".into()),
            Ok(Err(e)) => Err(reworded(e.to_string())),
            Err(_) if connected => {
                Err("connected, but timed out waiting for a reply: the node may be starting".into())
            }
            Err(_) => Err("timed out".into()),
        }
    }

    /// Connects to the first IP address of a host that answers.
    async fn connect(&self, address: &str) -> io::Result<Stream> {
        let mut failed = None;
        for ip in look_up(address).await? {
            match TcpStream::connect(ip).await {
                Ok(stream) => {
                    stream.set_nodelay(true)?;
                    let stream = Stream::Tcp(stream);
                    return match &self.tls {
                        Some(tls) => tls.secure(stream, address).await,
                        None => Ok(stream),
                    };
                }
                Err(e) => failed = failed.or(Some(e)),
            }
        }
        Err(failed.unwrap_or_else(|| io::ErrorKind::NotFound.into()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_nodes_that_may_be_down_are_to_be_started() {
        let advice = |why: &str| NodeOptions::default().advice(&["connection refused".into(), why.into()]);
        assert!(advice("timed out").starts_with("Start"));
        assert!(advice("NOAUTH Authentication required").starts_with("Log in"));
        assert!(advice("the port requires TLS: add --tls and --cacert").starts_with("Check --tls"));
        assert!(advice("loading: the node is loading its data").starts_with("Wait"));
    }
}
