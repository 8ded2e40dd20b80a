//! What the proxy has to know about requests: where a step should go, and what a connection has written when it ends.

use std::collections::BTreeSet;

use bytes::{Bytes, BytesMut};

use quorate_base::limits::TICKETED_BYTES;
use quorate_base::resp::RequestReader;
use quorate_base::slot::slot_of_name;
use quorate_machine::commands::{self, Begin, Find, Spec};
use quorate_machine::key_table::key_hash;

/// The first requests are within so many bytes.
const LOOKED_AT_BYTES: usize = 64 << 10;

/// See [`begins_large`].
const OPENING_WORDS: usize = 8;

/// See [`Hint::is_light`].
const LIGHT_BYTES: usize = 1 << 10;

/// Hashes of the keys that requests may write. Two keys with the same hash, or the same name in two databases, only cost a wait.
pub(crate) type Keys = BTreeSet<u64>;
/// Stands for all keys.
pub(crate) const ANY_KEY: u64 = 0;

/// Commands without keys that write no data. The libraries' handshakes consist of these.
const HARMLESS: &str = "auth begin client command discard echo exec hello info multi ping psubscribe punsubscribe quit readonly reset role \
                        rollback select sentinel ssubscribe subscribe sunsubscribe time unsubscribe unwatch watch";

/// The complete requests at the start of these bytes.
pub(crate) struct Requests {
    reader: RequestReader,
    rest: BytesMut,
}

impl Requests {
    pub(crate) fn of(parts: &[&[u8]]) -> Requests {
        let mut rest = BytesMut::new();
        for part in parts {
            rest.extend_from_slice(part);
        }
        Requests {
            reader: RequestReader::default(),
            rest,
        }
    }
}

impl Iterator for Requests {
    type Item = Vec<Bytes>;

    /// A node runs nothing behind a malformed request either.
    fn next(&mut self) -> Option<Vec<Bytes>> {
        self.reader.next(&mut self.rest).ok()?
    }
}

/// `EXEC` needn't count: a client keeps the commands of an open transaction, so they are among the same bytes.
pub(crate) fn writes(request: &[Bytes]) -> bool {
    let is_harmless = || {
        HARMLESS
            .split(' ')
            .any(|name| request[0].eq_ignore_ascii_case(name.as_bytes()))
    };
    commands::find(&request[0]).map_or_else(|| !is_harmless(), Spec::may_write)
}

pub(crate) fn written_keys(parts: &[&[u8]]) -> Keys {
    let mut keys = Keys::new();
    for request in Requests::of(parts).filter(|request| writes(request)) {
        let (name, args) = (request[0].to_ascii_lowercase(), &request[1..]);
        match (commands::find(&name), &name[..], args) {
            (Some(spec), ..) => {
                let places = commands::key_places(spec, args);
                // As for `FLUSHALL`, or a script that names no keys.
                keys.extend(places.is_empty().then_some(ANY_KEY));
                keys.extend(places.into_iter().map(|at| key_hash(&args[at])));
            }
            (None, b"commit" | b"quorate", _) => drop(keys.insert(ANY_KEY)),
            (None, b"publish" | b"spublish", [channel, ..]) => drop(keys.insert(key_hash(channel))),
            // A command that changes the server can undo only one of its kind.
            (None, ..) => drop(keys.insert(key_hash(&name))),
        }
    }
    keys
}

/// Where the first command of a step is best run.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Hint {
    pub slot: u16,
    pub may_write: bool,
    /// Whether it is one small command, which a follower passes on to the leader at little cost.
    pub is_light: bool,
    /// In a transaction, the slot of the second command.
    pub second: Option<u16>,
}

/// Removes the next argument, of whichever request. Unlike a [`RequestReader`], this copies nothing and needs only the start of a request.
fn next_word<'a>(rest: &mut &'a [u8]) -> Option<&'a [u8]> {
    loop {
        let (line, after) = rest.split_at(rest.iter().take(16).position(|&byte| byte == b'\n')? + 1);
        *rest = after;
        match line {
            [b'*', ..] => {}
            [b'$', digits @ .., b'\r', b'\n'] => {
                let (word, after) =
                    after.split_at_checked(std::str::from_utf8(digits).ok()?.parse().ok()?)?;
                *rest = after.get(2..)?;
                return Some(word);
            }
            _ => return None,
        }
    }
}

/// What follows the first request, if that is whole.
fn after_request(mut bytes: &[u8]) -> Option<&[u8]> {
    let digits = bytes.strip_prefix(b"*")?.split(|&byte| byte == b'\r').next()?;
    for _ in 0..std::str::from_utf8(digits).ok()?.parse::<u32>().ok()? {
        next_word(&mut bytes)?;
    }
    Some(bytes)
}

/// Whether an argument of more than [`TICKETED_BYTES`] comes after a few small ones.
pub(crate) fn begins_large(mut bytes: &[u8]) -> bool {
    for _ in 0..OPENING_WORDS {
        let length = bytes.strip_prefix(b"$").and_then(|line| {
            let digits = line[..line.len().min(16)].split(|&byte| byte == b'\r').next()?;
            std::str::from_utf8(digits).ok()?.parse::<usize>().ok()
        });
        if length.is_some_and(|length| length > TICKETED_BYTES) {
            return true;
        }
        if next_word(&mut bytes).is_none() {
            break;
        }
    }
    false
}

impl Hint {
    /// `None`: the step belongs at the connection's home, or its first key is hard to find.
    pub(crate) fn of(step: &[u8]) -> Option<Hint> {
        if !next_word(&mut { step })?.eq_ignore_ascii_case(b"multi") {
            return Hint::of_request(step);
        }
        let queued = after_request(step)?;
        Some(Hint {
            may_write: true,
            is_light: false,
            second: after_request(queued).and_then(Hint::of_request).map(|it| it.slot),
            ..Hint::of_request(queued)?
        })
    }

    fn of_request(mut bytes: &[u8]) -> Option<Hint> {
        let is_small = bytes.len() <= LIGHT_BYTES && after_request(bytes).is_some_and(<[u8]>::is_empty);
        let mut words = std::iter::from_fn(|| next_word(&mut bytes));
        let spec = commands::find(words.next()?)?;
        let keys = spec
            .keys
            .specs()
            .first()
            .filter(|_| spec.waiting().is_none() && spec.group != "lock")?;
        let Begin::Index(index) = keys.begin else {
            return None;
        };
        let mut key = words.nth(usize::try_from(index - 1).ok()?)?;
        if matches!(keys.find, Find::Counted { .. }) {
            key = words.next().filter(|_| key != b"0")?;
        }
        Some(Hint {
            slot: slot_of_name(key),
            may_write: spec.may_write(),
            is_light: is_small && spec.group != "scripting",
            second: None,
        })
    }
}

fn first_ones(sent: &[u8], queued: &[u8]) -> Requests {
    let sent = &sent[..sent.len().min(LOOKED_AT_BYTES)];
    Requests::of(&[sent, &queued[..queued.len().min(LOOKED_AT_BYTES - sent.len())]])
}

/// Whether `CLIENT REPLY OFF` is among the first requests.
pub(crate) fn mutes(sent: &[u8], queued: &[u8]) -> bool {
    first_ones(sent, queued)
        .any(|request| request.len() == 3 && request.join(&b' ').eq_ignore_ascii_case(b"client reply off"))
}

/// Whether these requests may block, or pop elements that have to be put back if nobody gets them.
pub(crate) fn takes_elements(parts: &[&[u8]]) -> bool {
    let mut specs = Requests::of(parts).filter_map(|request| commands::find(&request[0]));
    specs.any(|spec| spec.waiting().is_some() || spec.name.contains("pop"))
}

/// The command of the first request, if it is one that may block.
pub(crate) fn first_blocking(sent: &[u8], queued: &[u8]) -> Option<&'static Spec> {
    let first = first_ones(sent, queued).next();
    let spec = first.and_then(|request| commands::find(&request[0]));
    spec.filter(|spec| spec.waiting().is_some())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_is_known_to_change_no_data_is_no_write() {
        for (text, expected) in [
            (
                "HELLO 3\r\nselect 1\r\nGET a\r\nXREAD BLOCK 0 STREAMS s $\r\n",
                false,
            ),
            ("MULTI\r\nGET a\r\nEXEC\r\n\r\n", false),
            ("BEGIN PINNED\r\nGET a\r\nROLLBACK\r\n", false),
            ("GET a\r\n*2\r\n$4\r\nINCR\r\n", false),
            ("MULTI\r\nINCR a\r\nEXEC\r\n", true),
            ("EVAL return 0\r\n", true),
            ("PUBLISH c m\r\n", true),
            ("COMMIT\r\n", true),
            ("OF-A-LATER-RELEASE\r\n", true),
        ] {
            assert_eq!(!written_keys(&[text.as_bytes()]).is_empty(), expected, "{text}");
        }
        assert!(first_blocking(b"BRP", b"OP q 0\r\n").is_some());
        assert!(first_blocking(b"SET a 1\r\n", b"BRPOP q 0\r\n").is_none());
    }

    #[test]
    fn writes_concern_their_own_keys_as_far_as_they_name_them() {
        for (text, names) in [
            ("GET a\r\nMSET b 1 c 1\r\nBRPOP q r 0\r\n", "b c q r"),
            ("EVAL return 1 k arg\r\nPUBLISH news text\r\n", "k news"),
            (
                "XREADGROUP GROUP g c BLOCK 0 STREAMS s >\r\nWAIT 5 0\r\n",
                "s wait",
            ),
        ] {
            let expected = names.split(' ').map(|name| key_hash(name.as_bytes()));
            assert_eq!(written_keys(&[text.as_bytes()]), expected.collect(), "{text}");
        }
        for text in ["FLUSHALL\r\n", "EVAL return 0 arg\r\n", "COMMIT\r\n"] {
            assert_eq!(written_keys(&[text.as_bytes()]), [ANY_KEY].into(), "{text}");
        }
    }

    #[test]
    fn the_hint_is_the_first_key_and_needs_nothing_behind_it() {
        for (text, may_write) in [
            ("GET k", Some(false)),
            ("SET k value", Some(true)),
            ("EVALSHA abc 1 k", Some(true)),
            ("MULTI; GET k; EXEC", Some(true)),
            ("EVAL return 0 k", None),
            ("BLPOP k 0", None),
            ("LOCK k me 1000", None),
            ("WATCH k", None),
            ("DBSIZE; GET k", None),
        ] {
            let mut bytes = crate::buffer::Buffer::default();
            for line in text.split("; ") {
                crate::session::message(
                    &mut bytes,
                    &line.split(' ').map(str::as_bytes).collect::<Vec<_>>(),
                );
            }
            let expected = may_write.map(|may_write| (slot_of_name(b"k"), may_write));
            let end = bytes
                .windows(3)
                .position(|part| part == b"k\r\n")
                .expect("it has the key")
                + 3;
            assert_eq!(
                [&bytes, &bytes[..end]].map(|bytes| Hint::of(bytes).map(|it| (it.slot, it.may_write))),
                [expected; 2],
                "{text}"
            );
            assert!((0..end).all(|end| Hint::of(&bytes[..end]).is_none()), "{text}");
        }
    }

    #[test]
    fn a_large_request_is_recognised_by_its_first_bytes() {
        let set = |bytes: usize| format!("*1\r\n$5\r\nMULTI\r\n*3\r\n$3\r\nSET\r\n$1\r\nk\r\n${bytes}\r\nxx");
        let begins = |bytes| begins_large(set(bytes).as_bytes());
        assert_eq!([TICKETED_BYTES, TICKETED_BYTES + 1].map(begins), [false, true]);
        assert!(!begins_large(b"SET k $100000\r\n"));
    }

    #[test]
    fn a_hint_tells_the_second_key_of_a_transaction_and_whether_a_step_is_light() {
        let of = |lines: &[&[&[u8]]]| {
            let mut bytes = crate::buffer::Buffer::default();
            for words in lines {
                crate::session::message(&mut bytes, words);
            }
            Hint::of(&bytes).map(|hint| (hint.second, hint.is_light))
        };
        let both = of(&[&[b"MULTI"], &[b"SET", b"a", b"1"], &[b"INCR", b"b"], &[b"EXEC"]]);
        assert_eq!(both, Some((Some(slot_of_name(b"b")), false)));
        assert_eq!(of(&[&[b"INCR", b"a"]]), Some((None, true)));
        assert_eq!(of(&[&[b"SET", b"a", &[0; LIGHT_BYTES]]]), Some((None, false)));
        assert_eq!(of(&[&[b"EVALSHA", b"abc", b"1", b"a"]]), Some((None, false)));
    }
}
