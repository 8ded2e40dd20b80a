//! Nodes prove to each other that they know a key of their cluster, without sending it: the secret in a file, or else one of the keys
//! that [`Membership`](super::Membership) gives.
//!
//! ```text
//!  connecting node ─ greeting ─▶ accepting node
//!                  ◀─ greeting ─
//!                  ─── proof ──▶  checked: a stranger gets no proof with which it could try out secrets
//!  checked         ◀── proof ───
//! ```
//!
//! A greeting has a random number, the node's id and its cluster's id. A proof is an HMAC-SHA256 of both greetings and the side that proves,
//! with the key. All messages have a fixed size, so a stranger can make a node keep no more than these.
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
/// The same for the keys of a cluster that has no secret.
pub const PASSWORD_MARK: [u8; 4] = *b"PASS";
/// Version of the messages here.
const VERSION: u8 = 1;
const GREETING_BYTES: usize = PROOF_MARK.len() + 1 + 32 + 8 + 16;
const PROOF_BYTES: usize = 32;
/// Secrets that are accepted at the same time, so that nodes can get a new one in turn.
const SECRETS_MAX: usize = 2;
const SECRET_BYTES_MIN: usize = 32;

/// What differs between the handshakes for the two kinds of keys.
pub(super) struct Handshake {
    mark: [u8; 4],
    /// How many proofs each side sends.
    proofs: usize,
    /// The kind of the errors below. After `PermissionDenied`, callers conclude that no node of their cluster is there.
    kind: io::ErrorKind,
    /// The errors if the other side doesn't speak this handshake, refuses this node's proofs, and has wrong ones.
    unasked: &'static str,
    refused: &'static str,
    wrong: &'static str,
}

const BY_SECRET: Handshake = Handshake {
    mark: PROOF_MARK,
    proofs: SECRETS_MAX,
    kind: io::ErrorKind::PermissionDenied,
    unasked: "it doesn't ask for the cluster's secret: set `secret_file` there, too",
    refused: "its secret differs from this node's: compare the files that `secret_file` names",
    wrong: "it doesn't know the cluster's secret",
};

/// A node with another password may well be a member: this node's config may be outdated.
pub(super) const BY_PASSWORD: Handshake = Handshake {
    mark: PASSWORD_MARK,
    proofs: 4,
    kind: io::ErrorKind::Other,
    unasked: "it takes no password from nodes. If it has TLS or a `secret_file` for its peers, give this node the same. If it runs 0.4.0 or \
              listens on loopback, set `allow_unproven = true` under [peers] here (docs/security.md)",
    refused: "it doesn't accept this node's password: set `requirepass` (QUORATE_REQUIREPASS) to the cluster's current one",
    wrong: "it doesn't know the cluster's password",
};

/// A cluster's secrets, from a file with one or two lines.
pub struct Secrets {
    file: PathBuf,
    now: RwLock<Arc<LoadedSecrets>>,
}

struct LoadedSecrets {
    text: Vec<u8>,
    /// One or two.
    keys: Vec<hmac::Key>,
}

/// Who proves something: the node, and its cluster, which is 0 until it has one.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Prover {
    pub node: NodeId,
    pub cluster: u128,
}

/// A side of a connection. It is part of the proof, so that nobody can answer a node with its own.
#[derive(Debug, Clone, Copy)]
enum Side {
    Connecting,
    Accepting,
}

fn parse(text: Vec<u8>) -> Result<LoadedSecrets, String> {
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
    let keys = secrets.iter().copied().map(key).collect();
    Ok(LoadedSecrets { text, keys })
}

pub(super) fn key(secret: &[u8]) -> hmac::Key {
    hmac::Key::new(hmac::HMAC_SHA256, secret)
}

fn refused(why: &str) -> io::Error {
    io::Error::new(io::ErrorKind::PermissionDenied, why)
}

impl Prover {
    fn greeting(self, mark: [u8; 4]) -> Vec<u8> {
        let mut greeting = Vec::with_capacity(GREETING_BYTES);
        greeting.extend(mark);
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

impl Handshake {
    /// A proof with each of the first keys. If there are too few, they are repeated.
    fn prove(&self, keys: &[hmac::Key], said: &[u8]) -> Vec<u8> {
        let keys = keys.iter().cycle().take(self.proofs);
        keys.flat_map(|key| hmac::sign(key, said).as_ref().to_vec())
            .collect()
    }

    /// Reads the other side's proofs, and returns the key of a right one.
    async fn verify<'k>(
        &self,
        stream: &mut Stream,
        keys: &'k [hmac::Key],
        said: &[u8],
    ) -> io::Result<Option<&'k hmac::Key>> {
        let mut proofs = vec![0; self.proofs * PROOF_BYTES];
        stream.read_exact(&mut proofs).await?;
        let is_proved = |key: &&hmac::Key| {
            let mut each = proofs.chunks(PROOF_BYTES);
            each.any(|proof| hmac::verify(key, said, proof).is_ok())
        };
        Ok(keys.iter().find(is_proved))
    }

    /// The error for a side that has closed the connection instead of saying what was expected.
    fn closed(&self, error: io::Error, why: &'static str) -> io::Error {
        match error.kind() {
            io::ErrorKind::UnexpectedEof | io::ErrorKind::ConnectionReset | io::ErrorKind::BrokenPipe => {
                io::Error::new(self.kind, why)
            }
            _ => error,
        }
    }

    /// Proves to a node that this one knows one of its keys, and has it do the same. `keys` must not be empty.
    ///
    /// # Errors
    /// The other side has none of these keys; or the connection broke.
    pub(super) async fn connect(
        &self,
        stream: &mut Stream,
        keys: &[hmac::Key],
        me: Prover,
    ) -> io::Result<()> {
        let mine = me.greeting(self.mark);
        stream.write_all(&mine).await?;
        let mut theirs = [0; GREETING_BYTES];
        let (mark, rest) = theirs.split_at_mut(self.mark.len());
        let read = stream.read_exact(mark).await;
        read.map_err(|e| self.closed(e, self.unasked))?;
        if *mark != self.mark {
            return Err(io::Error::new(self.kind, self.unasked));
        }
        stream.read_exact(rest).await?;
        me.check(&theirs)?;
        let greetings = [&mine[..], &theirs].concat();
        let proofs = self.prove(keys, &Side::Connecting.of(&greetings));
        stream.write_all(&proofs).await?;
        let proved = self.verify(stream, keys, &Side::Accepting.of(&greetings)).await;
        match proved.map_err(|e| self.closed(e, self.refused))? {
            Some(_) => Ok(()),
            None => Err(io::Error::new(self.kind, self.refused)),
        }
    }

    /// The other side of [`Handshake::connect`]. The mark has been read.
    ///
    /// # Errors
    /// `PermissionDenied`: the other side knows none of these keys, or is of another cluster. Or the connection broke.
    pub(super) async fn accept(&self, stream: &mut Stream, keys: &[hmac::Key], me: Prover) -> io::Result<()> {
        let mine = me.greeting(self.mark);
        let mut theirs = [0; GREETING_BYTES];
        theirs[..self.mark.len()].copy_from_slice(&self.mark);
        stream.read_exact(&mut theirs[self.mark.len()..]).await?;
        // Before the check, so that the other side can say what is wrong, too.
        stream.write_all(&mine).await?;
        me.check(&theirs)?;
        let greetings = [&theirs[..], &mine].concat();
        let proved = self
            .verify(stream, keys, &Side::Connecting.of(&greetings))
            .await?;
        // Only with the key that the other side has proved, so that it can't try out the others.
        let key = std::slice::from_ref(proved.ok_or_else(|| refused(self.wrong))?);
        let proofs = self.prove(key, &Side::Accepting.of(&greetings));
        stream.write_all(&proofs).await?;
        stream.flush().await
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

    fn known(&self) -> Arc<LoadedSecrets> {
        Arc::clone(&self.now.read())
    }

    /// [`Handshake::connect`] with these secrets.
    pub(super) async fn connect(&self, stream: &mut Stream, me: Prover) -> io::Result<()> {
        BY_SECRET.connect(stream, &self.known().keys, me).await
    }

    /// [`Handshake::accept`] with these secrets.
    pub(super) async fn accept(&self, stream: &mut Stream, me: Prover) -> io::Result<()> {
        BY_SECRET.accept(stream, &self.known().keys, me).await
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

    fn node(node: NodeId, cluster: u128) -> Prover {
        Prover { node, cluster }
    }

    /// What both sides say of each other.
    async fn meet(connecting: (&str, Prover), accepting: (&str, Prover)) -> [Result<(), String>; 2] {
        let (one, two) = tokio::io::duplex(1024);
        let [mut one, mut two] = [one, two].map(|side| Stream::Boxed(Box::new(side)));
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
            let mut stream = Stream::Boxed(Box::new(node_side));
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
