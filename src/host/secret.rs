//! Nodes prove to each other that they know their cluster's secret, without sending it.
//!
//! ```text
//!  connecting node ─ greeting ─▶ accepting node
//!                  ◀─ greeting ─
//!                  ─── proof ──▶  checked: a stranger gets no proof with which it could try out secrets
//!  checked         ◀── proof ───
//! ```
//!
//! A greeting has a random number, the node's id and its cluster's id. A proof is an HMAC-SHA256 of both greetings and the side that proves,
//! with the secret as the key. All messages have a fixed size, so a stranger can make a node keep no more than these.
//!
//! The connection itself isn't protected: whoever can change packets between the nodes can take it over afterwards. TLS prevents that.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use parking_lot::RwLock;
use ring::hmac;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::net::Stream;
use super::random_u64;
use super::renewal::Renewable;
use super::tls::{FileError, read};
use quorate_base::NodeId;

/// The first four bytes of a greeting. Nodes without a secret take them for the length of a message, and refuse that.
pub const PROOF_MARK: [u8; 4] = *b"KNOW";
/// Version of the messages here.
const VERSION: u8 = 1;
const GREETING_BYTES: usize = PROOF_MARK.len() + 1 + 32 + 8 + 16;
const PROOF_BYTES: usize = 32;
/// Secrets that are accepted at the same time, so that nodes can get a new one in turn.
const SECRETS_MAX: usize = 2;
const SECRET_BYTES_MIN: usize = 32;

/// A cluster's secrets, from a file with one or two lines.
pub struct Secrets {
    file: PathBuf,
    now: RwLock<Arc<Known>>,
}

struct Known {
    text: Vec<u8>,
    /// One or two.
    keys: Vec<hmac::Key>,
}

/// Who proves something: the node, and its cluster, which is 0 until it has one.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Me {
    pub node: NodeId,
    pub cluster: u128,
}

/// A side of a connection. It is part of the proof, so that nobody can answer a node with its own.
#[derive(Debug, Clone, Copy)]
enum Side {
    Connecting,
    Accepting,
}

fn parse(text: Vec<u8>) -> Result<Known, String> {
    let lines = text.split(|byte| *byte == b'\n').map(<[u8]>::trim_ascii);
    let secrets: Vec<&[u8]> = lines.filter(|line| !line.is_empty()).collect();
    if secrets.is_empty() || secrets.len() > SECRETS_MAX {
        let lines = secrets.len();
        return Err(format!(
            "has {lines} lines. It must have one secret, or two while the old one is replaced"
        ));
    }
    if secrets.iter().any(|secret| secret.len() < SECRET_BYTES_MIN) {
        return Err(format!(
            "has a secret of less than {SECRET_BYTES_MIN} characters. Generate one with: openssl rand -hex 32"
        ));
    }
    let key = |secret: &&[u8]| hmac::Key::new(hmac::HMAC_SHA256, secret);
    let keys = secrets.iter().map(key).collect();
    Ok(Known { text, keys })
}

fn refused(why: &str) -> io::Error {
    io::Error::new(io::ErrorKind::PermissionDenied, why)
}

/// The error for a side that has closed the connection instead of saying what was expected.
fn closed(why: &'static str) -> impl Fn(io::Error) -> io::Error {
    move |error| match error.kind() {
        io::ErrorKind::UnexpectedEof | io::ErrorKind::ConnectionReset | io::ErrorKind::BrokenPipe => {
            refused(why)
        }
        _ => error,
    }
}

impl Me {
    fn greeting(self) -> Vec<u8> {
        let mut greeting = Vec::with_capacity(GREETING_BYTES);
        greeting.extend(PROOF_MARK);
        greeting.push(VERSION);
        for _ in 0..4 {
            greeting.extend(random_u64().to_be_bytes());
        }
        greeting.extend(self.node.to_be_bytes());
        greeting.extend(self.cluster.to_be_bytes());
        greeting
    }

    /// Checks another node's greeting.
    fn check(self, theirs: &[u8; GREETING_BYTES]) -> io::Result<()> {
        if theirs[PROOF_MARK.len()] != VERSION {
            return Err(refused(
                "it runs another version of Quorate, with an incompatible authentication handshake",
            ));
        }
        let cluster = theirs.last_chunk().map_or(0, |id| u128::from_be_bytes(*id));
        if cluster != 0 && self.cluster != 0 && cluster != self.cluster {
            return Err(refused("it belongs to another cluster"));
        }
        Ok(())
    }
}

impl Known {
    /// A proof with each secret. If there is only one, it is given twice.
    fn prove(&self, side: Side, greetings: &[u8]) -> Vec<u8> {
        let said = side.of(greetings);
        let keys = self.keys.first().into_iter().chain(self.keys.last());
        keys.flat_map(|key| hmac::sign(key, &said).as_ref().to_vec())
            .collect()
    }

    fn accepts(&self, side: Side, greetings: &[u8], proofs: &[u8]) -> bool {
        let said = side.of(greetings);
        let is_right = |proof: &[u8]| {
            self.keys
                .iter()
                .any(|key| hmac::verify(key, &said, proof).is_ok())
        };
        proofs.chunks(PROOF_BYTES).any(is_right)
    }
}

impl Side {
    /// What this side has to prove.
    fn of(self, greetings: &[u8]) -> Vec<u8> {
        let side: &[u8] = match self {
            Side::Connecting => b"quorate: connecting node",
            Side::Accepting => b"quorate: accepting node",
        };
        [side, greetings].concat()
    }
}

impl Secrets {
    /// Reads the file.
    ///
    /// # Errors
    /// It can't be read, or has no usable secret.
    pub fn load(file: PathBuf) -> Result<Secrets, FileError> {
        let known = parse(read(&file)?).map_err(|why| FileError::new(&file, why))?;
        Ok(Secrets {
            file,
            now: RwLock::new(Arc::new(known)),
        })
    }

    fn known(&self) -> Arc<Known> {
        Arc::clone(&self.now.read())
    }

    /// Proves to a node that this one knows the secret, and has it do the same.
    ///
    /// # Errors
    /// The other side has no secret, or another one; or the connection broke.
    pub(super) async fn connect(&self, stream: &mut Stream, me: Me) -> io::Result<()> {
        let (known, mine) = (self.known(), me.greeting());
        stream.write_all(&mine).await?;
        let mut theirs = [0; GREETING_BYTES];
        let (mark, rest) = theirs.split_at_mut(PROOF_MARK.len());
        let no_secret = "it doesn't ask for the cluster's secret: set `secret_file` there, too";
        stream.read_exact(mark).await.map_err(closed(no_secret))?;
        if *mark != PROOF_MARK {
            return Err(refused(no_secret));
        }
        stream.read_exact(rest).await?;
        me.check(&theirs)?;
        let greetings = [&mine[..], &theirs].concat();
        stream
            .write_all(&known.prove(Side::Connecting, &greetings))
            .await?;
        let mut proofs = [0; SECRETS_MAX * PROOF_BYTES];
        let other_secret = "its secret differs from this node's: compare the files that `secret_file` names";
        stream
            .read_exact(&mut proofs)
            .await
            .map_err(closed(other_secret))?;
        if known.accepts(Side::Accepting, &greetings, &proofs) {
            Ok(())
        } else {
            Err(refused(other_secret))
        }
    }

    /// The other side of [`Secrets::connect`]. The first bytes, which must be [`PROOF_MARK`], have been read.
    ///
    /// # Errors
    /// The other side doesn't know the secret; or the connection broke.
    pub(super) async fn accept(&self, stream: &mut Stream, me: Me) -> io::Result<()> {
        let (known, mine) = (self.known(), me.greeting());
        let mut theirs = [0; GREETING_BYTES];
        theirs[..PROOF_MARK.len()].copy_from_slice(&PROOF_MARK);
        stream.read_exact(&mut theirs[PROOF_MARK.len()..]).await?;
        // Before the check, so that the other side can say what is wrong, too.
        stream.write_all(&mine).await?;
        me.check(&theirs)?;
        let greetings = [&theirs[..], &mine].concat();
        let mut proofs = [0; SECRETS_MAX * PROOF_BYTES];
        stream.read_exact(&mut proofs).await?;
        if !known.accepts(Side::Connecting, &greetings, &proofs) {
            return Err(refused("it doesn't know the cluster's secret"));
        }
        stream
            .write_all(&known.prove(Side::Accepting, &greetings))
            .await?;
        stream.flush().await
    }
}

impl Renewable for Secrets {
    fn renew(&self) -> Result<Option<String>, FileError> {
        let text = read(&self.file)?;
        if text == self.known().text {
            return Ok(None);
        }
        let known = parse(text).map_err(|why| FileError::new(&self.file, why))?;
        let count = known.keys.len();
        *self.now.write() = Arc::new(known);
        let accepted = if count == 1 { "it is" } else { "both secrets are" };
        Ok(Some(format!(
            "{}: has changed, and {accepted} accepted",
            self.file.display()
        )))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const OLD: &str = "0123456789abcdef0123456789abcdef";
    const NEW: &str = "fedcba9876543210fedcba9876543210";

    fn secrets(text: &str) -> Secrets {
        let known = parse(text.into()).expect("usable secrets");
        Secrets {
            file: PathBuf::new(),
            now: RwLock::new(Arc::new(known)),
        }
    }

    fn node(node: NodeId, cluster: u128) -> Me {
        Me { node, cluster }
    }

    /// What both sides say of each other.
    async fn meet(connecting: (&str, Me), accepting: (&str, Me)) -> [Result<(), String>; 2] {
        let (one, two) = tokio::io::duplex(1024);
        let [mut one, mut two] = [one, two].map(|side| Stream::Simulated(Box::new(side)));
        let connected = async move { secrets(connecting.0).connect(&mut one, connecting.1).await };
        let accepted = async move {
            let mut mark = [0; PROOF_MARK.len()];
            two.read_exact(&mut mark).await?;
            assert_eq!(mark, PROOF_MARK);
            secrets(accepting.0).accept(&mut two, accepting.1).await
        };
        let (connected, accepted) = tokio::join!(connected, accepted);
        [connected, accepted].map(|met| met.map_err(|e| e.to_string()))
    }

    #[tokio::test]
    async fn nodes_with_a_common_secret_meet_while_it_is_replaced() {
        let both = format!("{OLD}\n{NEW}\n");
        let (one, two) = (node(1, 7), node(2, 7));
        for (mine, theirs) in [(OLD, OLD), (&both, OLD), (OLD, &both), (&both, NEW), (NEW, &both)] {
            assert_eq!(
                meet((mine, one), (theirs, two)).await,
                [Ok(()), Ok(())],
                "{mine} {theirs}"
            );
        }
        let [connected, accepted] = meet((OLD, one), (NEW, two)).await;
        assert!(connected.is_err_and(|why| why.contains("secret differs")));
        assert!(accepted.is_err_and(|why| why.contains("doesn't know")));
    }

    #[tokio::test]
    async fn clusters_with_the_same_secret_stay_apart_and_newcomers_have_none() {
        let apart = Err(String::from("it belongs to another cluster"));
        let met = meet((OLD, node(1, 7)), (OLD, node(2, 8))).await;
        assert_eq!(met, [apart.clone(), apart]);
        let newcomer = meet((OLD, node(0, 0)), (OLD, node(2, 8))).await;
        assert_eq!(newcomer, [Ok(()), Ok(())]);
    }

    #[tokio::test]
    async fn a_node_cannot_be_answered_with_its_own_messages() {
        let (node_side, mut mirror) = tokio::io::duplex(1024);
        let reflecting = async move {
            let mut buffer = [0; 256];
            while let Ok(read @ 1..) = mirror.read(&mut buffer).await {
                if mirror.write_all(&buffer[..read]).await.is_err() {
                    break;
                }
            }
        };
        let asking = async move {
            let mut stream = Stream::Simulated(Box::new(node_side));
            secrets(OLD).connect(&mut stream, node(1, 7)).await
        };
        let (asked, ()) = tokio::join!(asking, reflecting);
        assert!(asked.is_err());
    }

    #[test]
    fn a_file_has_one_or_two_long_secrets() {
        for (text, expected) in [
            ("\n \n", "has 0 lines"),
            ("short", "less than 32"),
            (&format!("{OLD}\n{NEW}\n{OLD}"), "has 3 lines"),
        ] {
            let error = parse(text.into()).err().expect(expected);
            assert!(error.contains(expected), "{error}");
        }
        assert_eq!(
            parse(format!(" {OLD}\r\n").into()).map(|known| known.keys.len()),
            Ok(1)
        );
    }
}
