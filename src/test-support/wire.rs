//! A small Redis client whose results distinguish a lost connection from an error reply.

use std::io::{self, BufRead, BufReader, Error, ErrorKind, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

/// How long a client waits for a reply. Longer than a gateway's `request_ms`, so that its final error arrives.
pub const TIMEOUT: Duration = Duration::from_secs(25);

#[derive(Debug, Clone, PartialEq)]
pub enum Reply {
    Simple(String),
    Error(String),
    Int(i64),
    Bulk(Vec<u8>),
    Nil,
    NilArray,
    Array(Vec<Reply>),
    /// A RESP3 message that answers no request, such as an invalidation.
    Push(Vec<Reply>),
}

impl Reply {
    pub fn is_ok(&self) -> bool {
        matches!(self, Reply::Simple(text) if text == "OK")
    }

    /// The text of a bulk string; `None` for any other reply.
    pub fn text(&self) -> Option<String> {
        match self {
            Reply::Bulk(data) => Some(String::from_utf8_lossy(data).into_owned()),
            _ => None,
        }
    }

    /// The number in an integer or a string reply; 0 for an absent key.
    pub fn number(&self) -> Option<i64> {
        match self {
            Reply::Int(number) => Some(*number),
            Reply::Nil => Some(0),
            _ => self.text()?.parse().ok(),
        }
    }
}

/// The outcome of a request.
#[derive(Debug, Clone, PartialEq)]
pub enum Fate {
    Done(Reply),
    /// A key had changed: EXEC replied null, or a command after BEGIN replied CONFLICT.
    Conflict,
    /// An error that guarantees that nothing was executed.
    Refused(String),
    /// `UNKNOWN <id> …`: the outcome is unknown. Holds the id.
    Open(String),
    /// The connection broke before the reply, so the outcome is unknown.
    Lost(String),
}

impl Fate {
    /// # Panics
    /// If the reply is an error that a correct request must never get, whatever has failed in the cluster.
    pub fn of(reply: io::Result<Reply>) -> Fate {
        match reply {
            Ok(Reply::NilArray) => Fate::Conflict,
            Ok(Reply::Error(text)) => {
                let mut words = text.split(' ');
                match words.next() {
                    Some("CONFLICT") => Fate::Conflict,
                    Some("UNKNOWN") => Fate::Open(words.next().unwrap_or_default().to_string()),
                    Some("TRYAGAIN" | "ABORTED" | "CLUSTERDOWN" | "MISCONF" | "LOADING") => {
                        Fate::Refused(text)
                    }
                    _ => panic!("neither a refusal nor UNKNOWN: {text:?}"),
                }
            }
            Ok(reply) => Fate::Done(reply),
            Err(e) => Fate::Lost(e.to_string()),
        }
    }

    /// Whether the request may have been executed without a confirmation.
    pub fn is_unknown(&self) -> bool {
        matches!(self, Fate::Open(_) | Fate::Lost(_))
    }
}

pub struct Client {
    reader: BufReader<TcpStream>,
}

impl Client {
    pub fn open(address: SocketAddr) -> io::Result<Client> {
        Client::open_for(address, TIMEOUT)
    }

    /// Opens a connection that waits up to `timeout` for each reply.
    pub fn open_for(address: SocketAddr, timeout: Duration) -> io::Result<Client> {
        let stream = TcpStream::connect_timeout(&address, timeout)?;
        stream.set_read_timeout(Some(timeout))?;
        stream.set_write_timeout(Some(timeout))?;
        stream.set_nodelay(true)?;
        Ok(Client {
            reader: BufReader::new(stream),
        })
    }

    /// Changes how long the client waits for each reply.
    pub fn wait_for(&mut self, timeout: Duration) -> io::Result<()> {
        self.reader.get_ref().set_read_timeout(Some(timeout))
    }

    pub fn call(&mut self, request: &[&str]) -> io::Result<Reply> {
        self.send(&encode(request))?;
        self.receive()
    }

    /// Sends several requests at once, and returns their replies in order.
    pub fn pipeline(&mut self, requests: &[Vec<String>]) -> io::Result<Vec<Reply>> {
        let bytes: Vec<u8> = requests.iter().flat_map(|request| encode(request)).collect();
        self.send(&bytes)?;
        self.receive_items(requests.len())
    }

    /// Runs the commands in MULTI and EXEC, and returns EXEC's reply.
    pub fn multi(&mut self, commands: &[Vec<String>]) -> io::Result<Reply> {
        let mut requests = vec![vec!["MULTI".to_string()]];
        requests.extend_from_slice(commands);
        requests.push(vec!["EXEC".to_string()]);
        self.transact(&requests)
    }

    /// Sends requests from MULTI to EXEC, and returns EXEC's reply.
    pub fn transact(&mut self, requests: &[Vec<String>]) -> io::Result<Reply> {
        let mut replies = self.pipeline(requests)?;
        replies
            .pop()
            .ok_or_else(|| Error::new(ErrorKind::InvalidData, "no reply to EXEC"))
    }

    pub fn send(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.reader.get_mut().write_all(bytes)
    }

    pub fn receive(&mut self) -> io::Result<Reply> {
        let mut line = Vec::new();
        self.reader.read_until(b'\n', &mut line)?;
        // An error may quote binary arguments.
        let line = String::from_utf8_lossy(&line);
        let Some(line) = line.strip_suffix("\r\n") else {
            return Err(Error::new(ErrorKind::UnexpectedEof, "the connection was closed"));
        };
        let wrong = || Error::new(ErrorKind::InvalidData, format!("not a reply: {line:?}"));
        let (kind, rest) = line.split_at_checked(1).ok_or_else(wrong)?;
        let number = || rest.parse::<i64>().map_err(|_| wrong());
        let size = || usize::try_from(number()?).map_err(|_| wrong());
        match kind {
            "+" => Ok(Reply::Simple(rest.into())),
            "-" => Ok(Reply::Error(rest.into())),
            ":" => Ok(Reply::Int(number()?)),
            "$" => match usize::try_from(number()?) {
                Err(_) => Ok(Reply::Nil),
                Ok(size) => {
                    let mut data = vec![0; size + 2];
                    self.reader.read_exact(&mut data)?;
                    data.truncate(size);
                    Ok(Reply::Bulk(data))
                }
            },
            "*" => match usize::try_from(number()?) {
                Err(_) => Ok(Reply::NilArray),
                Ok(size) => self.receive_items(size).map(Reply::Array),
            },
            "_" => Ok(Reply::Nil),
            ">" => self.receive_items(size()?).map(Reply::Push),
            "~" => self.receive_items(size()?).map(Reply::Array),
            "%" => self.receive_items(2 * size()?).map(Reply::Array),
            _ => Err(wrong()),
        }
    }

    fn receive_items(&mut self, count: usize) -> io::Result<Vec<Reply>> {
        (0..count).map(|_| self.receive()).collect()
    }

    /// A second handle to the connection, for sending while another thread waits for replies.
    pub fn sender(&self) -> io::Result<TcpStream> {
        self.reader.get_ref().try_clone()
    }
}

pub fn encode<S: AsRef<str>>(request: &[S]) -> Vec<u8> {
    let words: Vec<&[u8]> = request.iter().map(|word| word.as_ref().as_bytes()).collect();
    encode_bytes(&words)
}

pub fn encode_bytes(words: &[&[u8]]) -> Vec<u8> {
    let mut out = format!("*{}\r\n", words.len()).into_bytes();
    for word in words {
        out.extend([format!("${}\r\n", word.len()).as_bytes(), word, b"\r\n"].concat());
    }
    out
}

/// The request with owned words.
pub fn words(request: &[&str]) -> Vec<String> {
    request.iter().map(ToString::to_string).collect()
}

/// Whether the bytes that have followed `PSYNC` end with a whole RDB file, which stands between two copies of a mark.
#[must_use]
pub fn ends_with_dump(received: &[u8]) -> bool {
    const START: &[u8] = b"$EOF:";
    const MARK_BYTES: usize = 40;
    let start = received.windows(START.len()).position(|bytes| bytes == START);
    let parts = start.and_then(|at| received[at + START.len()..].split_at_checked(MARK_BYTES));
    parts.is_some_and(|(mark, rest)| rest.ends_with(mark))
}
