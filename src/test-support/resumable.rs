//! The client's side of a resumable connection (`docs/resumable.md`), without I/O.

use crate::resp::{read_reply, render};
use crate::wire::encode;

pub const HELLO: &[u8] = b"HELLO RESUMABLE\r\n";
const PIECE_BYTES: usize = 512 << 10;

/// Encodes commands such as `SET a 1; GET a`.
pub fn pipeline(lines: &str) -> Vec<u8> {
    let encoded = |line: &str| encode(&line.split(' ').collect::<Vec<_>>());
    lines.split_terminator("; ").flat_map(encoded).collect()
}

fn message(words: &[&[u8]]) -> Vec<u8> {
    let mut out = format!("*{}\r\n", words.len()).into_bytes();
    for word in words {
        out.extend([format!("${}\r\n", word.len()).as_bytes(), word, b"\r\n"].concat());
    }
    out
}

/// A frame, or another line, such as an error: that has only a `kind`.
#[derive(Debug, Default)]
pub struct Frame {
    /// With the first character, as in `+DONE`.
    pub kind: String,
    consumed: usize,
    pub more: bool,
    state: Vec<u8>,
    pub data: Vec<u8>,
}

impl Frame {
    /// Removes the first frame, if all of it has arrived.
    pub fn take(input: &mut Vec<u8>) -> Option<Frame> {
        let mut end = input.iter().position(|&byte| byte == b'\n')? + 1;
        let line = String::from_utf8_lossy(&input[..end - 2]).into_owned();
        let mut frame = Frame::default();
        if let Some((kind, numbers)) = line.split_once(' ').filter(|_| line.starts_with('+')) {
            let numbers: Vec<usize> = numbers.split(' ').map(|n| n.parse().expect("a number")).collect();
            let (state, data) = input
                .get(end..end + numbers[2] + numbers[3])?
                .split_at(numbers[2]);
            end += state.len() + data.len();
            (frame.kind, frame.consumed, frame.more) = (kind.into(), numbers[0], numbers[1] == 1);
            (frame.state, frame.data) = (state.into(), data.into());
        } else {
            frame.kind = line;
        }
        input.drain(..end);
        Some(frame)
    }

    pub fn is_done(&self) -> bool {
        self.kind == "+DONE"
    }

    pub fn ends_step(&self) -> bool {
        matches!(&self.kind[..], "+DONE" | "+END" | "+FAIL") || self.kind.starts_with('-')
    }
}

/// What a client keeps of one connection.
#[derive(Default)]
pub struct Resumable {
    session: u64,
    steps_done: u64,
    state: Vec<u8>,
    sent: Vec<u8>,
    received: Vec<u8>,
}

impl Resumable {
    pub fn new(session: u64) -> Resumable {
        Resumable {
            session,
            ..Resumable::default()
        }
    }

    /// The messages that follow the reply to [`HELLO`]. They open a step.
    pub fn resume(&self) -> Vec<u8> {
        self.resume_with(b"STEP")
    }

    /// The same messages, which abandon the step.
    pub fn abandon(&self) -> Vec<u8> {
        self.resume_with(b"ABANDON")
    }

    fn resume_with(&self, kind: &[u8]) -> Vec<u8> {
        let (session, number) = (
            format!("{:032x}", self.session),
            (self.steps_done + 1).to_string(),
        );
        let mut out = message(&[b"RESUME", session.as_bytes(), number.as_bytes(), &self.state]);
        let mut pieces = self.sent.chunks(PIECE_BYTES);
        let last = pieces.next_back().unwrap_or_default();
        out.extend(pieces.flat_map(|piece| message(&[b"PART", piece])));
        out.extend(message(&[kind, last]));
        out
    }

    /// The message that opens a step with these further bytes.
    pub fn step(&mut self, bytes: &[u8]) -> Vec<u8> {
        assert!(bytes.len() <= PIECE_BYTES, "too much for one step");
        self.sent.extend(bytes);
        message(&[b"STEP", bytes])
    }

    pub fn accept(&mut self, frame: &Frame) {
        self.steps_done += u64::from(frame.is_done());
        self.sent.drain(..frame.consumed);
        if !frame.state.is_empty() {
            self.state.clone_from(&frame.state);
        }
        if matches!(&frame.kind[..], "+DONE" | "+PUSH" | "+END") {
            self.received.extend(&frame.data);
        }
    }

    /// Removes what the library has got, and renders it as in `OK; 1; [a, (nil)]`.
    pub fn replies(&mut self) -> String {
        let received = std::mem::take(&mut self.received);
        let (mut rest, mut all) = (&received[..], Vec::new());
        while !rest.is_empty() {
            all.push(render(&read_reply(&mut rest).expect("frames have whole replies")));
        }
        all.join("; ").replace("(integer) ", "").replace('"', "")
    }
}
