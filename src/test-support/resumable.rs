//! The client's side of a resumable connection (`docs/resumable.md`), without I/O.

use crate::resp::{read_reply, render};
use crate::wire::{encode, encode_bytes};

pub const HELLO: &[u8] = b"HELLO RESUMABLE\r\n";
const PIECE_BYTES: usize = 512 << 10;

/// Encodes commands such as `SET a 1; GET a`.
pub fn pipeline(lines: &str) -> Vec<u8> {
    let encoded = |line: &str| encode(&line.split(' ').collect::<Vec<_>>());
    lines.split_terminator("; ").flat_map(encoded).collect()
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
    /// What the last `TAKES` and `HOLD` have said, until the next `DONE`.
    outlook: (Option<usize>, Option<Vec<u8>>),
    taken: Option<usize>,
    failed_state: Option<Vec<u8>>,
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
        let mut out = encode_bytes(&[b"RESUME", session.as_bytes(), number.as_bytes(), &self.state]);
        let mut pieces = self.sent.chunks(PIECE_BYTES);
        let last = pieces.next_back().unwrap_or_default();
        out.extend(pieces.flat_map(|piece| encode_bytes(&[b"PART", piece])));
        out.extend(encode_bytes(&[kind, last]));
        out
    }

    /// The message that opens a step with these further bytes.
    pub fn step(&mut self, bytes: &[u8]) -> Vec<u8> {
        assert!(bytes.len() <= PIECE_BYTES, "too much for one step");
        self.sent.extend(bytes);
        encode_bytes(&[b"STEP", bytes])
    }

    pub fn accept(&mut self, frame: &Frame) {
        match &frame.kind[..] {
            "+TAKES" => return self.outlook.0 = Some(frame.consumed),
            "+HOLD" => return self.outlook.1 = Some(frame.state.clone()),
            "+DONE" => (self.taken, self.failed_state) = std::mem::take(&mut self.outlook),
            _ => {}
        }
        self.steps_done += u64::from(frame.is_done());
        self.sent.drain(..frame.consumed);
        if !frame.state.is_empty() {
            self.state.clone_from(&frame.state);
        }
        if matches!(&frame.kind[..], "+DONE" | "+PUSH" | "+END") {
            self.received.extend(&frame.data);
        }
    }

    /// Forgets what a link has said about a step that it hasn't ended.
    pub fn leave_link(&mut self) {
        self.outlook = (None, None);
    }

    /// For requests that were written before the last `DONE`: the message that has to precede their step, if any.
    pub fn behind(&mut self) -> Vec<u8> {
        let Some(state) = self.failed_state.take() else {
            return Vec::new();
        };
        self.state = state;
        encode_bytes(&[b"BEHIND", b""])
    }

    /// The argument for `TXN STATUS`, and the requests whose outcome that tells.
    pub fn in_doubt(&self) -> (String, &[u8]) {
        let id = format!("{:032x}-{}", self.session, self.steps_done + 1);
        (id, &self.sent[..self.taken.unwrap_or(self.sent.len())])
    }

    /// Removes what the library has got, and renders it as in `OK; 1; [a, (nil)]`.
    pub fn replies(&mut self) -> String {
        rendered(&std::mem::take(&mut self.received))
    }
}

/// Whole replies, as in `OK; 1; [a, (nil)]`.
pub fn rendered(mut replies: &[u8]) -> String {
    let mut all = Vec::new();
    while !replies.is_empty() {
        all.push(render(&read_reply(&mut replies).expect("the replies are whole")));
    }
    all.join("; ").replace("(integer) ", "").replace('"', "")
}
