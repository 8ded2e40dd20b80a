//! A parsed request: the commands to run, and how to answer them. Both protocols make the same requests, and word the answers differently.

use std::borrow::Cow;

use bytes::Bytes;

use quorate_machine::Command;
pub use quorate_machine::commands::memcached::TOO_LARGE;
use quorate_machine::commands::memcached::{Delete, Delta, Look, Memcached};

/// The version of memcached that clients see.
pub const VERSION: &str = "1.6.18";

/// Errors as the text protocol words them. `binary/encode.rs` knows their statuses.
pub const UNKNOWN_COMMAND: &str = "ERROR";
pub const AUTH_FAILURE: &str = "CLIENT_ERROR authentication failure";
pub const UNAUTHENTICATED: &str = "CLIENT_ERROR unauthenticated";
pub const BAD_FORMAT: &str = "CLIENT_ERROR bad command line format";
pub const OUT_OF_MEMORY: &str = "SERVER_ERROR out of memory storing object";
pub const DELAYED_FLUSH: &str = "SERVER_ERROR flush_all with a delay is not supported: nothing was flushed";

/// A parsed request: the commands to run, and how to format their replies.
#[derive(Debug)]
pub struct Request {
    pub commands: Vec<Command>,
    pub form: Form,
    /// `noreply`, `q` in a meta command, or a quiet command of the binary protocol.
    pub quiet: bool,
    /// The frame to answer, in the binary protocol.
    pub frame: Option<Frame>,
}

/// The parts of a request's frame that its answer repeats.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Frame {
    pub opcode: u8,
    /// Chosen by the client, to recognise the answer.
    pub opaque: u32,
}

/// Statistics: names and values.
pub type Listed = Vec<(&'static str, String)>;

/// How to answer a request.
#[derive(Debug)]
pub enum Form {
    /// This line. In the binary protocol it is always an error.
    Text(Cow<'static, str>),
    /// This error, if any. Then the connection is closed.
    Close(Option<&'static str>),
    /// This text, which is no error.
    Said(&'static str),
    /// The request was understood, and there was nothing to do.
    Done,
    Version,
    /// `get`, `gets`: one reply has all items. The binary protocol asks for one at a time.
    Values {
        keys: Vec<Bytes>,
        cas: bool,
    },
    /// `gat`, `gats`, and `touch` of the binary protocol: each reply has one item.
    Touched {
        keys: Vec<Bytes>,
        cas: bool,
    },
    /// The reply's word, such as `STORED`, or the new CAS number instead.
    Word(Counted),
    /// `incr`, `decr`.
    Number {
        decr: bool,
    },
    /// The data was too large, and the command has deleted the old item.
    TooLarge,
    Flushed,
    /// `stats`. The reply is the number of all keys.
    Stats,
    ResetStats,
    Settings,
    Listed(Listed),
    Debug {
        key: Bytes,
        base64: bool,
    },
    Meta(Box<Meta>),
}

/// How to answer a meta command.
#[derive(Debug)]
pub struct Meta {
    pub kind: Kind,
    pub key: Bytes,
    /// Whether the key is in base64, both in the request and in the reply.
    pub base64: bool,
    /// Whether to reply the value.
    pub value: bool,
    pub echoes: Vec<Echo>,
}

#[derive(Debug)]
pub enum Kind {
    Get(Look),
    Set,
    Delete,
    Arithmetic { decr: bool },
}

/// A flag that the reply contains after its code.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Echo {
    Opaque(Bytes),
    Key,
    Cas,
    Flags,
    Size,
    /// Time to live. With `new`, the one after the command instead of the one before.
    Ttl {
        new: bool,
    },
    /// Whether the item was read before, and (`Accessed`) how long ago. Reads aren't recorded, so both are always 0.
    Hit,
    Accessed,
}

/// The statistics that a word counts for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Counted {
    Set,
    Cas,
    Delete,
    Touch,
}

impl Request {
    pub fn new(commands: Vec<Command>, form: Form) -> Request {
        Request {
            commands,
            form,
            quiet: false,
            frame: None,
        }
    }

    pub fn one(command: Memcached, form: Form) -> Request {
        Request::new(vec![run(command)], form)
    }

    pub fn text(text: impl Into<Cow<'static, str>>) -> Request {
        Request::new(Vec::new(), Form::Text(text.into()))
    }

    /// The last request of a connection, with an error if `why` is given.
    pub fn close(why: Option<&'static str>) -> Request {
        Request::new(Vec::new(), Form::Close(why))
    }

    pub fn quiet(self, quiet: bool) -> Request {
        Request { quiet, ..self }
    }

    pub fn framed(self, frame: Option<Frame>) -> Request {
        Request { frame, ..self }
    }

    pub fn get(keys: Vec<Bytes>, cas: bool) -> Request {
        let form = Form::Values {
            keys: keys.clone(),
            cas,
        };
        Request::one(Memcached::Get { keys, cas }, form)
    }

    /// Reads items and gives them a new expiry, one after another.
    pub fn get_and_touch(keys: Vec<Bytes>, exptime: i64, cas: bool) -> Request {
        let look = |key: &Bytes| Look {
            key: key.clone(),
            touch: Some(exptime),
            vivify: None,
            recache: None,
            wins: false,
            cas,
            writes: true,
        };
        let looks = keys.iter().map(|key| run(Memcached::Look(look(key))));
        Request::new(looks.collect(), Form::Touched { keys, cas })
    }

    pub fn delete(key: Bytes, cas: Option<u64>) -> Request {
        let delete = Delete {
            key,
            cas,
            invalidate: false,
            exptime: None,
        };
        Request::one(Memcached::Delete(delete), Form::Word(Counted::Delete))
    }

    pub fn count(delta: Delta) -> Request {
        let decr = delta.decr;
        Request::one(Memcached::Delta(delta), Form::Number { decr })
    }

    /// `delay`: in seconds.
    pub fn flush(delay: i64) -> Request {
        if delay > 0 {
            return Request::text(DELAYED_FLUSH);
        }
        Request::new(vec![Command::Flush], Form::Flushed)
    }
}

/// Parses a number, or returns `None` if it is invalid.
pub fn number<T: std::str::FromStr>(word: &[u8]) -> Option<T> {
    std::str::from_utf8(word).ok()?.parse().ok()
}

pub fn run(command: Memcached) -> Command {
    Command::Memcached(Box::new(command))
}

/// The command for a `mg` that has to write, as its read has shown.
pub fn writing(look: &Look) -> Command {
    run(Memcached::Look(Look {
        writes: true,
        ..look.clone()
    }))
}
