//! A command that is ready to be sent.

use super::ToArgs;
use super::args::{Args, header, string};
use super::numbers::Stamp;
use crate::error::{Error, Result};
use quorate_base::limits::{BULK_BYTES_MAX, COMMAND_ARGS_MAX, COMMAND_BYTES_MAX};
use quorate_base::slot::slot_of_name;

/// What a command does, which decides how it is sent and whether it may be sent again.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    /// Can be sent again at any time.
    Read,
    /// Gets a number, by which the cluster executes it once.
    Write,
    /// Waits on a connection of its own, and changes nothing.
    WaitingRead,
    /// Waits on a connection of its own, and changes something. It can't have a number.
    WaitingWrite,
    /// Renews or ends a lease. Can be sent again at any time, and must not wait behind other writes.
    Lease,
}

/// A command with its arguments, for [`Client::call`](super::Client::call) and the like. The clients' own methods make theirs.
///
/// ```
/// use quorate::client::Request;
///
/// let request = Request::write("SET").key("stock:apples").arg(10).arg("NX");
/// ```
#[derive(Debug, Clone)]
#[must_use]
pub struct Request {
    name: &'static str,
    kind: Kind,
    /// Encoded requests that are sent in front of this one.
    before: Vec<u8>,
    args: Args,
    /// The first of its keys and the place after the last one, among the arguments. Between them may be others.
    keys: Option<(usize, usize)>,
    /// Arguments from one key to the next.
    step: usize,
    /// The slot of the first key.
    slot: Option<u16>,
}

/// Memory that most requests need.
const USUAL_BYTES: usize = 96;
/// Words that [`Request::encode_numbered`] adds.
const STAMP_WORDS: usize = 5;
const BEGIN: &[u8] = b"$5\r\nBEGIN";

impl Request {
    fn new(name: &'static str, kind: Kind) -> Request {
        let mut args = Args {
            encoded: Vec::with_capacity(USUAL_BYTES),
            ..Args::default()
        };
        // `MEMORY USAGE` and the like are two words.
        for word in name.split(' ') {
            args.push(word.as_bytes());
        }
        Request::of_args(name, kind, args)
    }

    fn of_args(name: &'static str, kind: Kind, args: Args) -> Request {
        Request {
            name,
            kind,
            before: Vec::new(),
            args,
            keys: None,
            step: 1,
            slot: None,
        }
    }

    /// A command that changes nothing.
    pub fn read(name: &'static str) -> Request {
        Request::new(name, Kind::Read)
    }

    /// A command that can change something. It gets a number, so that it is executed only once, however often it has to be sent.
    pub fn write(name: &'static str) -> Request {
        Request::new(name, Kind::Write)
    }

    /// A command that may wait for data, such as `XREAD BLOCK`, and changes nothing.
    pub fn waiting_read(name: &'static str) -> Request {
        Request::new(name, Kind::WaitingRead)
    }

    /// A command that may wait for data and takes it, such as `BLPOP`. It has no number, so if the connection breaks, nobody knows whether
    /// it has taken something.
    pub fn waiting_write(name: &'static str) -> Request {
        Request::new(name, Kind::WaitingWrite)
    }

    pub(super) fn lease(name: &'static str) -> Request {
        Request::new(name, Kind::Lease)
    }

    /// A command whose words the caller chooses at runtime.
    pub(super) fn of_words<A: AsRef<[u8]>>(words: &[A], kind: Kind) -> Request {
        let mut args = Args::default();
        for word in words {
            args.push(word.as_ref());
        }
        Request::of_args("command", kind, args)
    }

    /// Adds arguments.
    pub fn arg(mut self, arg: impl ToArgs) -> Request {
        arg.to_args(&mut self.args);
        self
    }

    /// Adds a key, or several. The first key of a request decides to which node it goes.
    pub fn key(self, key: impl ToArgs) -> Request {
        self.keys_by(1, key)
    }

    /// Adds keys, each followed by a value.
    pub fn pairs(self, pairs: impl ToArgs) -> Request {
        self.keys_by(2, pairs)
    }

    /// Adds keys, each followed by two arguments.
    pub fn triples(self, triples: impl ToArgs) -> Request {
        self.keys_by(3, triples)
    }

    /// Adds the number of keys, and the keys.
    pub fn counted(mut self, keys: impl ToArgs) -> Request {
        let mut counted = Args::default();
        keys.to_args(&mut counted);
        self.args.push_text(&counted.count);
        self.key(Encoded(counted))
    }

    /// Adds the number of arguments, and these.
    pub fn counted_args(mut self, args: impl ToArgs) -> Request {
        let mut counted = Args::default();
        args.to_args(&mut counted);
        self.args.push_text(&counted.count);
        self.arg(Encoded(counted))
    }

    fn keys_by(mut self, step: usize, keys: impl ToArgs) -> Request {
        let (first, begin) = (self.args.count, self.args.encoded.len());
        keys.to_args(&mut self.args);
        if self.args.count > first {
            let start = self.keys.map_or(first, |(start, _)| start);
            self.keys = Some((start, self.args.count));
            self.step = step;
            if self.slot.is_none() {
                let key = Words(&self.args.encoded[begin..]).next();
                self.slot = key.map(slot_of_name);
            }
        }
        self
    }

    /// Sends other requests in front of this one, and takes the slot of the first that has one.
    pub(super) fn after<'a>(mut self, others: impl IntoIterator<Item = &'a Request>) -> Request {
        for other in others {
            other.encode(&mut self.before);
            self.slot = self.slot.or(other.slot);
        }
        self
    }

    /// The command's name, for logs.
    pub(super) fn name(&self) -> &'static str {
        self.name
    }

    pub(super) fn kind(&self) -> Kind {
        self.kind
    }

    /// Whether it changes nothing and never waits.
    pub(super) fn is_plain_read(&self) -> bool {
        self.kind == Kind::Read
    }

    pub(super) fn slot(&self) -> Option<u16> {
        self.slot
    }

    /// The keys that the request names.
    pub(super) fn keys(&self) -> impl Iterator<Item = &[u8]> {
        let (first, end) = self.keys.unwrap_or_default();
        let words = Words(&self.args.encoded).skip(first).take(end - first);
        words.step_by(self.step)
    }

    /// Whether it runs a script or a function, which may reply with any error.
    pub(super) fn runs_script(&self) -> bool {
        let name = Words(&self.args.encoded).next().unwrap_or_default();
        [&b"EVAL"[..], b"EVALSHA", b"FCALL"]
            .iter()
            .any(|known| name.eq_ignore_ascii_case(known))
    }

    /// The command with its arguments, which no other command has.
    pub(super) fn encoded(&self) -> &[u8] {
        &self.args.encoded
    }

    /// Checks that nodes accept the request. Otherwise they would close the connection, which others may share.
    ///
    /// # Errors
    /// [`Error::Invalid`] if it is too large, an argument could not be encoded, or it is `BEGIN`.
    pub(super) fn check(&self) -> Result<()> {
        if let Some(why) = &self.args.error {
            return Err(Error::Invalid(why.to_string()));
        }
        // Later calls may share its connection, or get another one.
        let start = self.args.encoded.get(..BEGIN.len());
        if start.is_some_and(|start| start.eq_ignore_ascii_case(BEGIN)) {
            let why = "BEGIN needs a pinned connection: use Client::interactive";
            return Err(Error::Invalid(why.into()));
        }
        if self.args.count + STAMP_WORDS > COMMAND_ARGS_MAX {
            let why = format!("a command may have {COMMAND_ARGS_MAX} arguments at the most");
            return Err(Error::Invalid(why));
        }
        // Almost all requests are so small that their words needn't be looked at.
        if self.args.encoded.len() <= BULK_BYTES_MAX {
            return Ok(());
        }
        let lengths = || Words(&self.args.encoded).map(<[u8]>::len);
        if lengths().any(|length| length > BULK_BYTES_MAX) {
            let why = format!("an argument may have {BULK_BYTES_MAX} bytes at the most");
            return Err(Error::Invalid(why));
        }
        if lengths().sum::<usize>() + USUAL_BYTES > COMMAND_BYTES_MAX {
            let why = format!("a command may have {COMMAND_BYTES_MAX} bytes at the most");
            return Err(Error::Invalid(why));
        }
        Ok(())
    }

    /// About as many bytes as [`Request::encode`] adds.
    pub(super) fn size(&self) -> usize {
        self.before.len() + self.args.encoded.len() + USUAL_BYTES
    }

    /// Appends the request as it is sent.
    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.before);
        header(out, b'*', self.args.count);
        out.extend_from_slice(&self.args.encoded);
    }

    /// As [`Request::encode`], with a number.
    pub(super) fn encode_numbered(&self, stamp: Stamp, out: &mut Vec<u8>) {
        header(out, b'*', self.args.count + STAMP_WORDS);
        string(out, b"QUORATE");
        string(out, b"CALL");
        stamp.encode(out);
        out.extend_from_slice(&self.args.encoded);
    }
}

/// Arguments that are encoded already.
struct Encoded(Args);

impl ToArgs for Encoded {
    fn to_args(&self, args: &mut Args) {
        args.encoded.extend_from_slice(&self.0.encoded);
        args.count += self.0.count;
        args.error = args.error.take().or_else(|| self.0.error.clone());
    }
}

/// The words of encoded arguments.
struct Words<'a>(&'a [u8]);

impl<'a> Iterator for Words<'a> {
    type Item = &'a [u8];

    fn next(&mut self) -> Option<&'a [u8]> {
        let end = self.0.iter().position(|byte| *byte == b'\r')?;
        let length: usize = std::str::from_utf8(self.0.get(1..end)?).ok()?.parse().ok()?;
        let word = self.0.get(end + 2..end + 2 + length)?;
        self.0 = self.0.get(end + 4 + length..)?;
        Some(word)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn keys(request: &Request) -> Vec<&[u8]> {
        request.keys().collect()
    }

    #[test]
    fn requests_know_their_keys() {
        let one = Request::read("GETRANGE").key("foo").arg((0, -1));
        assert_eq!((keys(&one), one.slot()), (vec![&b"foo"[..]], Some(12182)));
        let pairs = Request::write("MSET").pairs([("foo", "1"), ("b", "\r\n")]);
        assert_eq!(
            (keys(&pairs), pairs.slot()),
            (vec![&b"foo"[..], b"b"], Some(12182))
        );
        let counted = Request::read("SINTERCARD")
            .counted(["b", "foo"])
            .arg(("LIMIT", 1));
        assert_eq!(
            (keys(&counted), counted.slot()),
            (vec![&b"b"[..], b"foo"], Some(3300))
        );
        let none = Request::read("DBSIZE");
        assert_eq!((keys(&none), none.slot()), (vec![], None));
    }

    /// Fails if a node closes the connection of all tasks because of one that sends too much, and does so again at each retry.
    #[test]
    fn requests_that_no_node_accepts_are_refused() {
        let set = |bytes: usize| Request::write("SET").key("k").arg(vec![0_u8; bytes]);
        assert_eq!(set(BULK_BYTES_MAX).check(), Ok(()));
        assert!(set(BULK_BYTES_MAX + 1).check().is_err());
        let many = Request::write("DEL").key(vec!["k"; COMMAND_ARGS_MAX]);
        assert!(many.check().is_err());
    }

    #[test]
    fn requests_are_encoded_with_all_their_words() {
        let mut out = Vec::new();
        Request::read("MEMORY USAGE").key("k").encode(&mut out);
        assert_eq!(out, b"*3\r\n$6\r\nMEMORY\r\n$5\r\nUSAGE\r\n$1\r\nk\r\n");
    }
}
