//! A client of memcached's binary protocol. It writes requests and answers as text, in the notation that `frames.py` describes.

use std::io::{self, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

use crate::memcached::wire::bytes;

const TIMEOUT: Duration = Duration::from_secs(30);
/// The commands, in the order of their numbers.
const NAMES: &str = "get set add replace delete increment decrement quit flush getq noop version getk getkq append prepend stat \
                     setq addq replaceq deleteq incrementq decrementq quitq flushq appendq prependq verbosity touch gat gatq \
                     1f mechs auth step gatk gatkq";
/// The opaque of the `noop` that marks the end of the answers to a line.
const LAST: u32 = u32::MAX;

pub struct Frames {
    addresses: Vec<SocketAddr>,
    /// Where to connect next.
    next: usize,
    stream: Option<TcpStream>,
    /// The cas numbers that were seen, each with its key: `c1`, `c2`, …
    numbers: Vec<(Vec<u8>, u64)>,
}

/// A frame that was received.
struct Answer {
    header: [u8; 24],
    body: Vec<u8>,
}

impl Answer {
    fn read(stream: &mut TcpStream) -> io::Result<Answer> {
        let mut header = [0; 24];
        stream.read_exact(&mut header)?;
        assert_eq!(header[0], 0x81, "{header:?} is no answer");
        let size = u32::from_be_bytes([header[8], header[9], header[10], header[11]]);
        let mut body = vec![0; usize::try_from(size).expect("it fits")];
        stream.read_exact(&mut body)?;
        Ok(Answer { header, body })
    }

    fn number(&self, from: usize) -> u32 {
        let field = self.header[from..from + 4].try_into().expect("four bytes");
        u32::from_be_bytes(field)
    }
}

/// The fields of a request. Each has a value, which may be empty.
fn field<'a>(fields: &[(&str, &'a str)], name: &str) -> Option<&'a str> {
    let found = fields.iter().find(|(other, _)| *other == name);
    found.map(|(_, value)| *value)
}

fn hex(text: &str) -> Vec<u8> {
    let digits = |at| u8::from_str_radix(&text[at..at + 2], 16).expect("two digits");
    (0..text.len()).step_by(2).map(digits).collect()
}

fn escape(raw: &[u8], besides: &str) -> String {
    let one = |&byte: &u8| match char::from(byte) {
        c if (' '..='~').contains(&c) && c != '\\' && !besides.contains(c) => c.to_string(),
        _ => format!("\\x{byte:02x}"),
    };
    raw.iter().map(one).collect()
}

impl Frames {
    pub fn new(addresses: Vec<SocketAddr>, first: usize) -> Frames {
        Frames {
            addresses,
            next: first,
            stream: None,
            numbers: Vec::new(),
        }
    }

    /// The connection. After the last one was closed, it is one to the next node.
    pub fn stream(&mut self) -> &mut TcpStream {
        let address = self.addresses[self.next % self.addresses.len()];
        self.stream.get_or_insert_with(|| {
            self.next += 1;
            let stream = TcpStream::connect_timeout(&address, TIMEOUT).expect("the node listens");
            stream.set_read_timeout(Some(TIMEOUT)).expect("a time-out");
            stream.set_write_timeout(Some(TIMEOUT)).expect("a time-out");
            stream.set_nodelay(true).expect("it is connected");
            stream
        })
    }

    /// The cas number with this name, or the number itself.
    pub fn cas(&self, name: &str) -> u64 {
        match name.strip_prefix('c') {
            Some(place) => self.numbers[place.parse::<usize>().expect("a place") - 1].1,
            None => name.parse().expect("a number"),
        }
    }

    /// The bytes of a request, and its key.
    pub fn request(&self, text: &str, position: u32) -> (Vec<u8>, Vec<u8>) {
        let (words, value) = text.split_once(" v=").unwrap_or((text, ""));
        let (name, fields) = words.split_once(' ').unwrap_or((words, ""));
        let fields: Vec<(&str, &str)> = fields
            .split(' ')
            .filter_map(|field| field.split_once('='))
            .collect();
        let opcode = NAMES.split(' ').position(|other| other == name);
        let opcode = opcode.map_or_else(|| hex(name)[0], |at| u8::try_from(at).expect("a byte"));
        let extras = hex(field(&fields, "x").unwrap_or_default());
        let key = bytes(field(&fields, "k").unwrap_or_default());
        let body = [&extras[..], &key, &bytes(value)].concat();
        let length = |name, real: usize| -> u32 {
            let wanted = field(&fields, name).map(|length| length.parse().expect("a length"));
            wanted.unwrap_or_else(|| u32::try_from(real).expect("it fits"))
        };
        let mut out = vec![
            field(&fields, "magic").map_or(0x80, |magic| hex(magic)[0]),
            opcode,
        ];
        out.extend_from_slice(&length("klen", key.len()).to_be_bytes()[2..]);
        out.extend_from_slice(&length("xlen", extras.len()).to_be_bytes()[3..]);
        out.extend_from_slice(&[0; 3]);
        out.extend_from_slice(&length("blen", body.len()).to_be_bytes());
        out.extend_from_slice(&position.to_be_bytes());
        let cas = field(&fields, "c").map_or(0, |name| self.cas(name));
        out.extend_from_slice(&cas.to_be_bytes());
        out.extend_from_slice(&body);
        (out, key)
    }

    /// Sends the requests in a line. Returns all answers.
    pub fn ask(&mut self, line: &str) -> String {
        let (mut sent, mut keys) = (Vec::new(), Vec::new());
        for (text, position) in line.split(" | ").zip(1..) {
            let (request, key) = self.request(text, position);
            sent.extend_from_slice(&request);
            keys.push(key);
        }
        sent.extend_from_slice(&self.request("noop", LAST).0);
        // If the node closes the connection early, a part can't be sent.
        let _ = self.stream().write_all(&sent);
        let mut seen = Vec::new();
        loop {
            match Answer::read(self.stream()) {
                Ok(answer) if answer.number(12) == LAST => return seen.join(" | "),
                Ok(answer) => {
                    let position = answer.number(12);
                    let key = &keys[usize::try_from(position).expect("it fits") - 1];
                    seen.push(self.answer(&answer, position, key));
                }
                Err(e) => {
                    let closed = [io::ErrorKind::UnexpectedEof, io::ErrorKind::ConnectionReset];
                    assert!(closed.contains(&e.kind()), "{line}: {e}");
                    self.stream = None;
                    seen.push("(closed)".to_string());
                    return seen.join(" | ");
                }
            }
        }
    }

    /// An answer as text. `asked` is the key of its request.
    fn answer(&mut self, answer: &Answer, position: u32, asked: &[u8]) -> String {
        let Answer { header, body } = answer;
        let name = NAMES.split(' ').nth(usize::from(header[1]));
        let name = name.map_or_else(|| format!("{:02x}", header[1]), ToString::to_string);
        let mut text = format!("{name}#{position}");
        let (extras, rest) = body.split_at(usize::from(header[4]));
        let (key, value) = rest.split_at(usize::from(u16::from_be_bytes([header[2], header[3]])));
        let status = u16::from_be_bytes([header[6], header[7]]);
        let cas = u64::from_be_bytes(header[16..].try_into().expect("eight bytes"));
        let extras: String = extras.iter().map(|byte| format!("{byte:02x}")).collect();
        for (name, shown) in [
            (
                "s",
                if status == 0 {
                    String::new()
                } else {
                    format!("{status:x}")
                },
            ),
            (
                "c",
                if cas == 0 {
                    String::new()
                } else {
                    self.name(asked, cas)
                },
            ),
            ("x", extras),
            ("k", escape(key, " ")),
            ("v", escape(value, "")),
        ] {
            if !shown.is_empty() {
                text += &format!(" {name}={shown}");
            }
        }
        text
    }

    fn name(&mut self, key: &[u8], cas: u64) -> String {
        let seen = (key.to_vec(), cas);
        let place = self.numbers.iter().position(|other| *other == seen);
        let place = place.unwrap_or_else(|| {
            self.numbers.push(seen);
            self.numbers.len() - 1
        });
        format!("c{}", place + 1)
    }
}
