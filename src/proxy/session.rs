//! What a client keeps of one resumable connection, and the messages and frames of `docs/resumable.md`. Does no I/O.

use core::fmt::NumBuffer;

use crate::buffer::Buffer;
use crate::node_lane::NodeLane;
use crate::requests::{Requests, writes};
use quorate_host::random_u64;

pub(crate) const PIECE_BYTES: usize = 512 << 10;
/// A longer line is not from a node.
const LINE_BYTES: usize = 64 << 10;
const QUIT: &[u8] = b"*1\r\n$4\r\nQUIT\r\n";

pub(crate) struct Frame<'a> {
    pub kind: &'a [u8],
    pub consumed: usize,
    pub more: bool,
    pub state: &'a [u8],
    pub data: &'a [u8],
    /// Its size with the first line.
    pub bytes: usize,
}

impl Frame<'_> {
    /// The first frame, if all of it has arrived. The error is why the client has to go on at another node.
    pub(crate) fn first(input: &[u8]) -> Result<Option<Frame<'_>>, String> {
        let foreign = || "the reply is not from a Quorate node".to_owned();
        let Some(end) = input.iter().take(LINE_BYTES).position(|&byte| byte == b'\n') else {
            return if input.len() < LINE_BYTES {
                Ok(None)
            } else {
                Err(foreign())
            };
        };
        let line = match input[..end].trim_ascii_end() {
            [b'+', line @ ..] => line,
            [b'-', why @ ..] => return Err(String::from_utf8_lossy(why).into()),
            _ => return Err(foreign()),
        };
        let mut words = line.split(|&byte| byte == b' ');
        let kind = words.next().unwrap_or_default();
        let mut number = || std::str::from_utf8(words.next()?).ok()?.parse::<usize>().ok();
        let (Some(consumed), Some(more), Some(state), Some(data)) = (number(), number(), number(), number())
        else {
            return Err(foreign());
        };
        let body = input[end + 1..].get(..state.saturating_add(data));
        Ok(body.map(|body| Frame {
            kind,
            consumed,
            more: more == 1,
            state: &body[..state],
            data: &body[state..],
            bytes: end + 1 + body.len(),
        }))
    }

    /// Whether the step has answered or consumed anything.
    pub(crate) fn makes_progress(&self) -> bool {
        self.consumed > 0 || !self.data.is_empty()
    }
}

pub(crate) fn message(out: &mut Buffer, words: &[&[u8]]) {
    let line = |out: &mut Buffer, kind: &[u8], number: usize| {
        out.add(kind);
        out.add(number.format_into(&mut NumBuffer::new()).as_bytes());
        out.add(b"\r\n");
    };
    line(out, b"*", words.len());
    for word in words {
        line(out, b"$", word.len());
        out.add(word);
        out.add(b"\r\n");
    }
}

/// What the node at the end of a lane knows of the session.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Knows {
    Nothing,
    /// It has had the last step.
    All,
    /// Other lanes have had steps since. It has the state with this version.
    State(u64),
}

pub(crate) struct Session {
    name: u128,
    number: u64,
    state: Vec<u8>,
    /// Counts the changes of `state`.
    version: u64,
    pub sent: Buffer,
    /// The id of the cluster that has got its first step.
    pub cluster: Option<String>,
    /// Whether a node has got the step `number`, and hasn't ended it.
    pub is_open: bool,
    /// Whether `sent` has requests for another step.
    pub has_more: bool,
    /// Whether the step that has ended last has popped elements as loans, which return unless a node gets the next one.
    pub owes_receipt: bool,
    /// So many bytes at the front of `sent` have their replies, as far as they are whole requests. They are an open transaction.
    answered: usize,
    /// The bytes of `sent` that the step takes, if a node has told that it leaves writes behind.
    taken: Option<usize>,
}

/// What a node has said about the next step. It counts from the next `DONE` on the same lane.
#[derive(Default)]
pub(crate) struct Outlook {
    /// `TAKES`.
    pub taken: Option<usize>,
    /// `SKIP`.
    pub skipped: u64,
    /// `LENT`.
    pub has_loans: bool,
    /// `HOLD`.
    pub failed_state: Option<Vec<u8>>,
}

impl Session {
    pub(crate) fn new() -> Session {
        Session {
            name: u128::from(random_u64()) << 64 | u128::from(random_u64()),
            number: 1,
            state: Vec::new(),
            version: 0,
            sent: Buffer::default(),
            cluster: None,
            is_open: false,
            has_more: false,
            owes_receipt: false,
            answered: 0,
            taken: None,
        }
    }

    /// The argument for `TXN STATUS`.
    pub(crate) fn id(&self) -> String {
        format!("{:032x}-{}", self.name, self.number)
    }

    /// Whether a node may commit, or may have committed, a write whose reply hasn't come.
    pub(crate) fn is_in_doubt(&self) -> bool {
        self.is_open && Requests::of(&[self.step()]).any(|request| writes(&request))
    }

    /// The bytes whose writes have the outcome of the step's id. No write behind them has run.
    pub(crate) fn step(&self) -> &[u8] {
        self.taken
            .and_then(|bytes| self.sent.get(..bytes))
            .unwrap_or(&self.sent)
    }

    /// How many requests at the front of `sent` have their replies.
    pub(crate) fn answered(&self) -> usize {
        Requests::of(&[&self.sent[..self.answered]]).count()
    }

    /// A number that stays the same.
    pub(crate) fn pick(&self) -> usize {
        self.name as usize
    }

    /// For a mutant.
    pub(crate) fn skip_number(&mut self) {
        self.number += 1;
    }

    /// Sends `RESUME`.
    pub(crate) fn introduce(&self, lane: &mut NodeLane) {
        let (name, number) = (format!("{:032x}", self.name), self.number.to_string());
        message(
            &mut lane.output,
            &[b"RESUME", name.as_bytes(), number.as_bytes(), &self.state],
        );
        lane.knows = Knows::All;
    }

    /// The messages for a new lane after a failure. `last` is `STEP` or `ABANDON`.
    pub(crate) fn resume(&mut self, last: &str, lane: &mut NodeLane) {
        self.introduce(lane);
        let mut pieces = self.sent.chunks(PIECE_BYTES);
        let end = pieces.next_back().unwrap_or_default();
        for piece in pieces {
            message(&mut lane.output, &[b"PART", piece]);
        }
        message(&mut lane.output, &[last.as_bytes(), end]);
        self.is_open = true;
    }

    /// Notes that the next step goes to another lane.
    pub(crate) fn park(&self, lane: &mut NodeLane) {
        if lane.knows == Knows::All {
            lane.knows = Knows::State(self.version);
        }
    }

    /// Tells a lane what it has missed. If a step is open, another node has had it.
    fn catch_up(&self, lane: &mut NodeLane) {
        let state = match lane.knows {
            Knows::All => return,
            Knows::State(version) if version != self.version => &self.state[..],
            Knows::State(_) => &[],
            Knows::Nothing => {
                self.introduce(lane);
                &[]
            }
        };
        let (mut digits, repeated) = (NumBuffer::new(), if self.is_open { b"1" } else { b"0" });
        message(
            &mut lane.output,
            &[
                b"AT",
                self.number.format_into(&mut digits).as_bytes(),
                repeated,
                state,
            ],
        );
        for piece in self.sent.chunks(PIECE_BYTES) {
            message(&mut lane.output, &[b"PART", piece]);
        }
        lane.knows = Knows::All;
    }

    /// Opens the next step, or repeats the open one at another lane.
    pub(crate) fn open_step(&mut self, piece: &[u8], lane: &mut NodeLane) {
        self.catch_up(lane);
        self.sent.add(piece);
        message(&mut lane.output, &[b"STEP", piece]);
        self.is_open = true;
    }

    /// Takes a `DONE`.
    pub(crate) fn end_step(&mut self, frame: &Frame<'_>, outlook: &Outlook) -> Result<(), String> {
        if !self.is_open || frame.consumed > self.sent.len() {
            return Err("the node has ended a step that it wasn't given".into());
        }
        (self.number, self.owes_receipt) = (self.number + 1 + outlook.skipped, outlook.has_loans);
        self.sent.remove(frame.consumed);
        if !frame.state.is_empty() {
            (self.state, self.version) = (frame.state.to_vec(), self.version + 1);
        }
        (self.is_open, self.has_more) = (false, frame.more);
        // A step that leaves a transaction open takes all requests.
        self.answered = if frame.more {
            self.answered.saturating_sub(frame.consumed)
        } else {
            self.sent.len()
        };
        self.taken = outlook.taken;
        Ok(())
    }

    /// Makes the next step refuse its writes, at any node. `state` is that of `HOLD`.
    pub(crate) fn stay_behind_failure(&mut self, state: Vec<u8>, out: &mut Buffer) {
        (self.state, self.version) = (state, self.version + 1);
        message(out, &[b"BEHIND", b""]);
    }

    /// Lets the cluster drop the session's replies, if that is possible now. Returns whether it is. Each node knows only the groups to
    /// which it has sent writes itself, so all that have had a step are told.
    pub(crate) fn quit<'a>(&mut self, lanes: impl Iterator<Item = &'a mut NodeLane>) -> bool {
        if self.is_open || !self.sent.is_empty() {
            return false;
        }
        for lane in lanes.filter(|lane| lane.knows != Knows::Nothing) {
            self.catch_up(lane);
            message(&mut lane.output, &[b"STEP", QUIT]);
        }
        self.sent.add(QUIT);
        self.is_open = true;
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_frame_counts_only_when_it_is_whole() {
        let input = b"+DONE 3 1 2 4\r\nss:1\r\n+PUSH";
        let whole = Frame::first(input).expect("no error").expect("a frame");
        assert_eq!(
            (whole.state, whole.data, whole.bytes),
            (&b"ss"[..], &b":1\r\n"[..], 21)
        );
        assert!((0..whole.bytes).all(|end| matches!(Frame::first(&input[..end]), Ok(None))));
        let huge = format!("+DONE 0 0 {0} {0}\r\n", usize::MAX);
        assert!(matches!(Frame::first(huge.as_bytes()), Ok(None)));
        for wrong in [
            &b"-TRYAGAIN\r\n"[..],
            b"+OK\r\n",
            b"HTTP/1.1 400\r\n",
            &vec![b'+'; LINE_BYTES],
        ] {
            assert!(Frame::first(wrong).is_err());
        }
        assert!(Session::new().end_step(&whole, &Outlook::default()).is_err());
    }
}
