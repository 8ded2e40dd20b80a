//! The network between the nodes of a cluster, on which they prove that they belong to it: by certificates, a secret, or both. Nodes that
//! have neither use the keys of their [`Membership`], unless they meet on loopback.
//!
//! Whoever uses it gets only connections on which that has happened. So a stranger at the port for nodes reaches nothing behind it.

use std::io::{self, Cursor, ErrorKind};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use futures::FutureExt;
use futures::future::BoxFuture;
use parking_lot::Mutex;
use ring::hmac;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::door::{Check, Door};
use super::files::Caller;
use super::net::{Listener, Network, Stream};
use super::secret::{BY_PASSWORD, PASSWORD_MARK, PROOF_MARK, Prover, Secrets, key};
use super::tls::Credentials;
use quorate_base::NodeId;

/// A stranger's message is read up to this size before the connection is closed, or the answer might not arrive.
const STRANGER_BYTES: usize = 1024;

const NO_KEYS: &str = "protected mode: a node links beyond loopback only with the cluster's credentials, and this one has none. Set \
                       `requirepass` (QUORATE_REQUIREPASS) to the cluster's password, or see docs/security.md";

/// What nodes without certificates or a secret can prove to each other.
pub struct MemberKeys {
    /// Each of them is accepted. Only the first few are offered.
    pub keys: Vec<Vec<u8>>,
    /// Whether a node beyond loopback has to know one.
    pub are_required: bool,
}

impl MemberKeys {
    fn for_proofs(&self) -> Vec<hmac::Key> {
        self.keys.iter().map(|secret| key(secret)).collect()
    }
}

/// Gives a node's current [`MemberKeys`].
pub trait Membership: Send + Sync {
    /// May wait, until the node has read its data directory.
    fn keys(&self) -> BoxFuture<'_, MemberKeys>;
    /// Waits until a proof from this address may be checked, to slow down guessing.
    fn pass(&self, from: SocketAddr) -> BoxFuture<'_, ()>;
    /// Notes a wrong proof.
    fn note_failure(&self, from: SocketAddr);
}

/// What nodes have to show each other. Nothing, by default.
#[derive(Clone, Default)]
pub struct Proofs {
    /// Their certificates. Connections are encrypted, too.
    pub credentials: Option<Arc<Credentials>>,
    pub secrets: Option<Arc<Secrets>>,
    /// Counts in the place of both, and while they are optional.
    pub membership: Option<Arc<dyn Membership>>,
    /// Also accepts nodes that show nothing, for the time in which a running cluster gets certificates or a secret.
    pub optional: bool,
}

impl Proofs {
    fn are_configured(&self) -> bool {
        self.credentials.is_some() || self.secrets.is_some()
    }

    fn membership(&self) -> Option<&dyn Membership> {
        let counts = self.optional || !self.are_configured();
        self.membership.as_deref().filter(|_| counts)
    }
}

/// Waits for the first byte of a connection, and leaves it unread.
async fn peek(mut stream: Stream) -> io::Result<(Stream, u8)> {
    if let Stream::Tcp(tcp) = &stream {
        let mut first = [0];
        if tcp.peek(&mut first).await? == 0 {
            return Err(ErrorKind::UnexpectedEof.into());
        }
        return Ok((stream, first[0]));
    }
    let first = stream.read_u8().await?;
    let (read, write) = tokio::io::split(stream);
    let whole = tokio::io::join(Cursor::new([first]).chain(read), write);
    Ok((Stream::Boxed(Box::new(whole)), first))
}

/// Tells a node that has proved nothing what it needs.
async fn turn_away(mut stream: Stream, mark: [u8; 4], what: &str) -> io::Result<Stream> {
    // A message follows its length in another packet.
    stream.read_u32().await?;
    stream
        .read_buf(&mut Vec::<u8>::with_capacity(STRANGER_BYTES))
        .await?;
    stream.write_all(&mark).await?;
    stream.shutdown().await?;
    let why = format!("peer authentication failed: it did not prove that it knows the cluster's {what}");
    Err(io::Error::new(ErrorKind::PermissionDenied, why))
}

/// A [`Network`] for the connections between nodes.
#[derive(Clone)]
pub struct NodeNetwork {
    below: Arc<dyn Network>,
    proofs: Proofs,
    node: NodeId,
    /// 0 until it is known.
    cluster: Arc<Mutex<u128>>,
}

impl NodeNetwork {
    /// Adds proofs to a network. `node` is this node's id, or 0 if the cluster has yet to choose one.
    #[must_use]
    pub fn new(below: Arc<dyn Network>, proofs: Proofs, node: NodeId) -> NodeNetwork {
        NodeNetwork {
            below,
            proofs,
            node,
            cluster: Arc::default(),
        }
    }

    fn me(&self) -> Prover {
        Prover {
            node: self.node,
            cluster: *self.cluster.lock(),
        }
    }

    async fn accept(&self, stream: Stream, from: SocketAddr) -> io::Result<Stream> {
        let (optional, secrets) = (self.proofs.optional, &self.proofs.secrets);
        let stream = match &self.proofs.credentials {
            Some(credentials) => credentials.accept_node(stream, optional).await?,
            None => stream,
        };
        let membership = self.proofs.membership();
        if secrets.is_none() && membership.is_none() {
            return Ok(stream);
        }
        // No other greeting begins like one of the marks.
        let (mut stream, first) = peek(stream).await?;
        if let Some(secrets) = secrets.as_ref().filter(|_| first == PROOF_MARK[0]) {
            stream.read_u32().await?;
            return secrets.accept(&mut stream, self.me()).await.map(|()| stream);
        }
        if let Some(membership) = membership.filter(|_| first == PASSWORD_MARK[0]) {
            stream.read_u32().await?;
            membership.pass(from).await;
            let keys = membership.keys().await.for_proofs();
            let accepted = BY_PASSWORD.accept(&mut stream, &keys, self.me()).await;
            if matches!(&accepted, Err(e) if e.kind() == ErrorKind::PermissionDenied) {
                membership.note_failure(from);
            }
            return accepted.map(|()| stream);
        }
        match membership {
            _ if optional => Ok(stream),
            None => turn_away(stream, PROOF_MARK, "secret").await,
            Some(membership) if !self.is_loopback(from.ip()) && membership.keys().await.are_required => {
                turn_away(stream, PASSWORD_MARK, "password").await
            }
            Some(_) => Ok(stream),
        }
    }

    /// The member keys that count towards a node at this address.
    async fn keys_for(&self, address: &str) -> Option<MemberKeys> {
        let is_here = address
            .parse()
            .is_ok_and(|to: SocketAddr| self.is_loopback(to.ip()));
        Some(self.proofs.membership().filter(|_| !is_here)?.keys().await)
    }

    /// Connects, and shows what the other side wants. If proofs are optional, leaves out what it doesn't understand.
    async fn prove(&self, address: &str, me: Prover) -> io::Result<Stream> {
        let optional = self.proofs.optional;
        let mut credentials = self.proofs.credentials.as_ref();
        let mut secrets = self.proofs.secrets.as_ref();
        let member = self.keys_for(address).await;
        let needs_key = !optional && member.as_ref().is_some_and(|member| member.are_required);
        let mut keys = member.map(|member| member.for_proofs()).unwrap_or_default();
        loop {
            let mut stream = self.below.connect(address).await?;
            if let Some(shown) = credentials {
                match shown.connect_to_node(stream).await {
                    Ok(encrypted) => stream = encrypted,
                    Err(_) if optional => {
                        credentials = None;
                        continue;
                    }
                    Err(e) => return Err(e),
                }
            }
            if let Some(known) = secrets {
                match known.connect(&mut stream, me).await {
                    Err(_) if optional => secrets = None,
                    proved => return proved.map(|()| stream),
                }
            } else if credentials.is_none() && !keys.is_empty() {
                match BY_PASSWORD.connect(&mut stream, &keys, me).await {
                    Err(_) if !needs_key => keys.clear(),
                    proved => return proved.map(|()| stream),
                }
            } else if needs_key {
                return Err(io::Error::other(NO_KEYS));
            } else {
                return Ok(stream);
            }
        }
    }
}

impl Network for NodeNetwork {
    fn bind(&self, address: SocketAddr) -> BoxFuture<'_, io::Result<Listener>> {
        Box::pin(async move {
            let listener = self.below.bind(address).await?;
            if self.is_loopback(address.ip()) && !self.proofs.are_configured() {
                return Ok(listener);
            }
            let network = self.clone();
            let check: Check = Arc::new(move |stream: Stream, from| {
                let network = network.clone();
                async move { network.accept(stream, from).await }.boxed()
            });
            Ok(Listener::Guarded(Door::open(listener, Caller::Peer, check)))
        })
    }

    fn connect<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<Stream>> {
        Box::pin(self.prove(address, self.me()))
    }

    fn connect_to_any_cluster<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<Stream>> {
        Box::pin(self.prove(
            address,
            Prover {
                cluster: 0,
                ..self.me()
            },
        ))
    }

    fn belong_to(&self, cluster: u128) {
        *self.cluster.lock() = cluster;
    }

    fn fragment_bytes(&self) -> usize {
        self.below.fragment_bytes()
    }

    fn is_loopback(&self, ip: IpAddr) -> bool {
        self.below.is_loopback(ip)
    }

    fn has_detours(&self) -> bool {
        self.below.has_detours()
    }
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;
    use std::path::Path;

    use super::*;
    use crate::Tcp;
    use crate::tls::{Authority, ClientCertificates, Connector, Issued, NodeFiles, TlsFiles};
    use quorate_base::Millis;

    /// The real time, by which rustls checks certificates.
    fn now() -> Millis {
        crate::system_clock()()
    }

    fn free_address() -> SocketAddr {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
        listener.local_addr().expect("an address")
    }

    fn with_secret(optional: bool) -> Proofs {
        let file = tempfile::NamedTempFile::new().expect("a file can be made");
        std::fs::write(&file, "0123456789abcdef0123456789abcdef\n").expect("it can be written");
        let secrets = Secrets::load(file.path().into()).expect("it can be read");
        Proofs {
            secrets: Some(Arc::new(secrets)),
            optional,
            ..Proofs::default()
        }
    }

    fn write(dir: &Path, name: &str, issued: &Issued) {
        std::fs::write(dir.join(format!("{name}.pem")), &issued.certificate).expect("it can be written");
        std::fs::write(dir.join(format!("{name}.key")), &issued.key).expect("it can be written");
    }

    fn with_certificate(dir: &Path, name: &str) -> Proofs {
        let files = NodeFiles {
            certificate: dir.join(format!("{name}.pem")),
            key: dir.join(format!("{name}.key")),
            authority: Some(dir.join("authority.pem")),
            clients: ClientCertificates::Off,
            node_name: Some("quorate-node".into()),
        };
        Proofs {
            credentials: Some(Arc::new(Credentials::load(files).expect("they can be used"))),
            ..Proofs::default()
        }
    }

    /// Sends a number from one node to another. Returns what the connecting one gets back.
    async fn ask(from: &dyn Network, to: &NodeNetwork) -> io::Result<u32> {
        let address = free_address();
        let listener = to.bind(address).await?;
        tokio::spawn(async move {
            while let Ok((mut stream, _)) = listener.accept().await {
                let number = stream.read_u32().await.expect("a node that got in speaks");
                stream
                    .write_u32(number + 1)
                    .await
                    .expect("it waits for the answer");
                stream.flush().await.expect("it waits for the answer");
            }
        });
        let mut stream = from.connect(&address.to_string()).await?;
        stream.write_u32(7).await?;
        stream.read_u32().await
    }

    fn network(proofs: Proofs) -> NodeNetwork {
        NodeNetwork::new(Arc::new(Tcp), proofs, 1)
    }

    #[tokio::test]
    async fn a_secret_keeps_strangers_out_unless_it_is_being_introduced() {
        let required = network(with_secret(false));
        let optional = network(with_secret(true));
        let none = network(Proofs::default());
        for (from, to) in [
            (&required, &required),
            (&optional, &required),
            (&required, &optional),
        ] {
            assert_eq!(ask(from, to).await.expect("both know the secret"), 8);
        }
        assert!(ask(&Tcp, &required).await.is_err());
        assert_eq!(ask(&Tcp, &optional).await.expect("it lets strangers in"), 8);
        assert!(ask(&required, &none).await.is_err());
    }

    #[tokio::test]
    async fn only_certificates_of_nodes_let_in() {
        let dir = tempfile::tempdir().expect("a directory can be made");
        let authority = Authority::new("test", now()).expect("it is made");
        std::fs::write(dir.path().join("authority.pem"), authority.certificate()).expect("it can be written");
        for name in ["one", "two"] {
            let issued = authority.for_node(name, &["127.0.0.1"], "quorate-node", now());
            write(dir.path(), name, &issued.expect("it is issued"));
        }
        write(
            dir.path(),
            "ann",
            &authority.for_client("ann", now()).expect("it is issued"),
        );
        let [one, two] = ["one", "two"].map(|name| network(with_certificate(dir.path(), name)));
        assert_eq!(ask(&one, &two).await.expect("both are nodes"), 8);
        // A stranger may get the alert that ends a failed handshake, but no answer.
        assert!(!matches!(ask(&Tcp, &two).await, Ok(8)));
        for certificate in [
            None,
            Some((dir.path().join("ann.pem"), dir.path().join("ann.key"))),
        ] {
            let authority = Some(dir.path().join("authority.pem"));
            let client = Connector::new(&TlsFiles {
                authority,
                certificate,
            })
            .expect("the files can be used");
            assert!(ask(&client, &two).await.is_err(), "a client is no node");
        }
    }
}
