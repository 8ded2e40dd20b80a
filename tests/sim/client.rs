//! A RESP client for the simulated network. It tells whether a command was executed, refused, or has an unknown outcome.

use std::net::SocketAddr;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use quorate::base::bounds::{LISTENED_BYTES_MAX, SESSIONS_BYTES_MAX, TRACKED_PREFIXES_MAX};
use redis_protocol::resp2::decode::decode_bytes_mut;
use redis_protocol::resp2::encode::extend_encode;
use redis_protocol::resp2::types::BytesFrame as Frame;
use test_support::bounds::is_tiny;
use test_support::wire::{encode, ends_with_dump};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use turmoil::net::TcpStream;

/// Longer than any time limit of the nodes, so a node that has not replied by then is gone.
pub const TIMEOUT: Duration = Duration::from_secs(6);

/// The outcome of sending commands.
#[derive(Debug, Clone)]
pub enum Sent {
    /// One reply for each command.
    Replied(Vec<Frame>),
    /// Nothing was executed, because the connection could not be made.
    Never,
    /// The connection broke or timed out, so the outcome is unknown.
    Lost,
}

pub struct Client {
    pub node: SocketAddr,
    /// How long to wait for replies.
    pub timeout: Duration,
    /// If set, each connection begins with `CLIENT TRACKING ON` and these options.
    pub tracking: Option<&'static [&'static str]>,
    stream: Option<TcpStream>,
    buffer: BytesMut,
}

/// Encodes a command from its words.
pub fn command(words: &[&str]) -> Frame {
    let words = words
        .iter()
        .map(|word| Frame::BulkString(Bytes::copy_from_slice(word.as_bytes())));
    Frame::Array(words.collect())
}

impl Client {
    pub fn new(node: SocketAddr) -> Client {
        Client {
            node,
            timeout: TIMEOUT,
            tracking: None,
            stream: None,
            buffer: BytesMut::new(),
        }
    }

    /// Connects to another node from now on.
    pub fn switch_to(&mut self, node: SocketAddr) {
        self.node = node;
        self.hang_up();
    }

    fn hang_up(&mut self) {
        self.stream = None;
        self.buffer.clear();
    }

    /// Sends all commands at once and waits for all replies.
    pub async fn send(&mut self, commands: &[Frame]) -> Sent {
        if self.stream.is_none() {
            let connecting = tokio::time::timeout(TIMEOUT, TcpStream::connect(self.node));
            match connecting.await {
                Ok(Ok(stream)) => self.stream = Some(stream),
                _ => return Sent::Never,
            }
            if let Some(options) = self.tracking
                && !self.track(options).await
            {
                self.hang_up();
                return Sent::Never;
            }
        }
        match tokio::time::timeout(self.timeout, self.exchange(commands)).await {
            Ok(Ok(replies)) => Sent::Replied(replies),
            _ => {
                self.hang_up();
                Sent::Lost
            }
        }
    }

    async fn track(&mut self, options: &[&str]) -> bool {
        let on = [command(&[&["CLIENT", "TRACKING", "ON"], options].concat())];
        let replied = tokio::time::timeout(TIMEOUT, self.exchange(&on)).await;
        matches!(replied, Ok(Ok(replies)) if verdict(&replies[0]) != Verdict::Refused)
    }

    /// Connects as a Redis replica does, and skips the data. After that, [`Client::receive`] gives the changes.
    pub async fn become_replica(&mut self) -> Option<()> {
        self.hang_up();
        let greeting = [
            command(&["REPLCONF", "capa", "eof"]),
            command(&["PSYNC", "?", "-1"]),
        ];
        if !matches!(self.send(&greeting).await, Sent::Replied(replies) if matches!(replies[1], Frame::SimpleString(_)))
        {
            return None;
        }
        let stream = self.stream.as_mut()?;
        while !ends_with_dump(&self.buffer) {
            stream
                .read_buf(&mut self.buffer)
                .await
                .ok()
                .filter(|&count| count > 0)?;
        }
        self.buffer.clear();
        stream.write_all(&encode(&["REPLCONF", "ACK", "0"])).await.ok()
    }

    /// Sends one command. Returns its reply if it was executed.
    pub async fn done(&mut self, words: &[&str]) -> Option<Frame> {
        let Sent::Replied(replies) = self.send(&[command(words)]).await else {
            return None;
        };
        match verdict(&replies[0]) {
            Verdict::Done(reply) => Some(reply),
            Verdict::Refused | Verdict::Unknown(_) => None,
        }
    }

    /// Reads a number that only grows. Panics if it is smaller than `acknowledged`, which had been acknowledged before the read.
    pub async fn get_at_least(&mut self, key: &str, acknowledged: i64) -> Option<i64> {
        let reply = self.done(&["GET", key]).await?;
        let value = number(&reply).unwrap_or(0);
        assert!(
            value >= acknowledged,
            "a stale read or a lost write: {value} was read after {acknowledged} had been acknowledged"
        );
        Some(value)
    }

    async fn exchange(&mut self, commands: &[Frame]) -> std::io::Result<Vec<Frame>> {
        let stream = self.stream.as_mut().ok_or(std::io::ErrorKind::NotConnected)?;
        let mut out = BytesMut::new();
        for command in commands {
            extend_encode(&mut out, command, false).map_err(std::io::Error::other)?;
        }
        stream.write_all(&out).await?;
        let mut replies = Vec::new();
        while replies.len() < commands.len() {
            replies.push(self.receive().await?);
        }
        Ok(replies)
    }

    /// Waits for the next reply or message.
    pub async fn receive(&mut self) -> std::io::Result<Frame> {
        let stream = self.stream.as_mut().ok_or(std::io::ErrorKind::NotConnected)?;
        loop {
            if let Some((reply, _, _)) = decode_bytes_mut(&mut self.buffer).map_err(std::io::Error::other)? {
                return Ok(reply);
            }
            if stream.read_buf(&mut self.buffer).await? == 0 {
                return Err(std::io::ErrorKind::UnexpectedEof.into());
            }
        }
    }
}

/// How a command ended, according to its reply.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Verdict {
    /// It was executed, with this reply.
    Done(Frame),
    /// It was not executed.
    Refused,
    /// The outcome is unknown; `TXN STATUS` with this id tells it.
    Unknown(String),
}

/// Classifies a reply by its error code. Panics at an error that this simulation should never cause.
pub fn verdict(reply: &Frame) -> Verdict {
    let Frame::Error(error) = reply else {
        return Verdict::Done(reply.clone());
    };
    let (code, rest) = error.split_once(' ').unwrap_or((error, ""));
    match code {
        // A node that restarts while it is cut off from the others says LOADING.
        "TRYAGAIN" | "ABORTED" | "CLUSTERDOWN" | "MISCONF" | "LOADING" | "CONFLICT" => Verdict::Refused,
        "EXECABORT" if rest.contains("MISCONF") || rest.contains("because of: TRYAGAIN") => Verdict::Refused,
        "ERR" if is_tiny(&LISTENED_BYTES_MAX) && rest.contains("may listen to") => Verdict::Refused,
        "ERR" if is_tiny(&TRACKED_PREFIXES_MAX) && rest.contains("may track") => Verdict::Refused,
        "UNKNOWN" => Verdict::Unknown(rest.split(' ').next().unwrap_or("").to_owned()),
        // A node that has no room for a new session refuses its number.
        _ if is_tiny(&SESSIONS_BYTES_MAX) && rest.contains("QUORATE ONCE before") => Verdict::Refused,
        _ => panic!("an unexpected error: {error}"),
    }
}

pub fn text(frame: &Frame) -> Option<String> {
    match frame {
        Frame::BulkString(bytes) | Frame::SimpleString(bytes) => {
            Some(String::from_utf8_lossy(bytes).into_owned())
        }
        Frame::Integer(n) => Some(n.to_string()),
        _ => None,
    }
}

pub fn number(frame: &Frame) -> Option<i64> {
    text(frame)?.parse().ok()
}
