//! A parsed request: the commands to run, and how to answer them. Both protocols make the same requests, and word the answers differently.

use std::borrow::Cow;

use bytes::Bytes;

use quorate_machine::Command;
pub(crate) use quorate_machine::commands::memcached::TOO_LARGE;
use quorate_machine::commands::memcached::{Delete, Delta, Look, Memcached};

/// The version of memcached that clients see.
pub(crate) const VERSION: &str = "1.6.18";

/// Errors as the text protocol words them. `binary/encode.rs` knows their statuses.
pub(crate) const UNKNOWN_COMMAND: &str = "ERROR";
pub(crate) const AUTH_FAILURE: &str = "CLIENT_ERROR authentication failure";
pub(crate) const UNAUTHENTICATED: &str = "CLIENT_ERROR unauthenticated";
pub(crate) const BAD_FORMAT: &str = "CLIENT_ERROR bad command line format";
pub(crate) const OUT_OF_MEMORY: &str = "SERVER_ERROR out of memory storing object";
pub(crate) const DELAYED_FLUSH: &str =
    "SERVER_ERROR flush_all with a delay is not supported: nothing was flushed";

/// A parsed request: the commands to run, and how to format their replies.
#[derive(Debug)]
pub(crate) struct Request {
    pub commands: Vec<Command>,
    pub form: Form,
    /// `noreply`, `q` in a meta command, or a quiet command of the binary protocol.
    pub quiet: bool,
    /// The frame to answer, in the binary protocol.
    pub frame: Option<Frame>,
}

/// The parts of a request's frame that its answer repeats.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Frame {
    pub opcode: u8,
    /// Chosen by the client, to recognise the answer.
    pub opaque: u32,
}

/// Statistics: names and values.
pub(crate) type Listed = Vec<(&'static str, String)>;

/// How to answer a request.
#[derive(Debug)]
pub(crate) enum Form {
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
pub(crate) struct Meta {
    pub kind: Kind,
    pub key: Bytes,
    /// Whether the key is in base64, both in the request and in the reply.
    pub base64: bool,
    /// Whether to reply the value.
    pub value: bool,
    pub echoes: Vec<Echo>,
}

#[derive(Debug)]
pub(crate) enum Kind {
    Get(Look),
    Set,
    Delete,
    Arithmetic { decr: bool },
}

/// A flag that the reply contains after its code.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Echo {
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
pub(crate) enum Counted {
    Set,
    Cas,
    Delete,
    Touch,
}

impl Request {
    pub(crate) fn new(commands: Vec<Command>, form: Form) -> Request {
        Request {
            commands,
            form,
            quiet: false,
            frame: None,
        }
    }

    pub(crate) fn one(command: Memcached, form: Form) -> Request {
        Request::new(vec![run(command)], form)
    }

    pub(crate) fn text(text: impl Into<Cow<'static, str>>) -> Request {
        Request::new(Vec::new(), Form::Text(text.into()))
    }

    /// The last request of a connection, with an error if `why` is given.
    pub(crate) fn close(why: Option<&'static str>) -> Request {
        Request::new(Vec::new(), Form::Close(why))
    }

    pub(crate) fn quiet(self, quiet: bool) -> Request {
        Request { quiet, ..self }
    }

    pub(crate) fn framed(self, frame: Option<Frame>) -> Request {
        Request { frame, ..self }
    }

    pub(crate) fn get(keys: Vec<Bytes>, cas: bool) -> Request {
        let form = Form::Values {
            keys: keys.clone(),
            cas,
        };
        Request::one(Memcached::Get { keys, cas }, form)
    }

    /// Reads items and gives them a new expiry, one after another.
    pub(crate) fn get_and_touch(keys: Vec<Bytes>, exptime: i64, cas: bool) -> Request {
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

    pub(crate) fn delete(key: Bytes, cas: Option<u64>) -> Request {
        let delete = Delete {
            key,
            cas,
            invalidate: false,
            exptime: None,
        };
        Request::one(Memcached::Delete(delete), Form::Word(Counted::Delete))
    }

    pub(crate) fn count(delta: Delta) -> Request {
        let decr = delta.decr;
        Request::one(Memcached::Delta(delta), Form::Number { decr })
    }

    /// `delay`: in seconds.
    pub(crate) fn flush(delay: i64) -> Request {
        if delay > 0 {
            return Request::text(DELAYED_FLUSH);
        }
        Request::new(vec![Command::Flush], Form::Flushed)
    }
}

/// Parses a number, or returns `None` if it is invalid.
pub(crate) fn number<T: std::str::FromStr>(word: &[u8]) -> Option<T> {
    std::str::from_utf8(word).ok()?.parse().ok()
}

pub(crate) fn run(command: Memcached) -> Command {
    Command::Memcached(Box::new(command))
}

/// The command for a `mg` that has to write, as its read has shown.
pub(crate) fn writing(look: &Look) -> Command {
    run(Memcached::Look(Look {
        writes: true,
        ..look.clone()
    }))
}
