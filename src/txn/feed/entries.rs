//! The fields and ids of a feed's entries. `docs/messaging.md` describes them for users.

use std::fmt::Write as _;
use std::io::Write as _;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;

use quorate_base::Millis;
use quorate_base::limits::FEED_ENTRY_BYTES;
use quorate_machine::feed::{Cause, Change, Format};
use quorate_machine::values::Packed;
use quorate_machine::values::stream::Id;

/// The entries of one append.
pub(super) struct Entries {
    format: Format,
    all: Vec<(Id, Packed)>,
    /// The replication stream, whose entries may end anywhere, and the database that every replica has selected at its end.
    stream: Vec<u8>,
    selected: Option<u16>,
    pub last: Id,
    pub bytes: usize,
}

impl Entries {
    pub(super) fn after(last: Id, format: Format) -> Entries {
        let (all, bytes) = (Vec::new(), 0);
        Entries {
            format,
            all,
            stream: Vec::new(),
            selected: None,
            last,
            bytes,
        }
    }

    pub(super) fn add(&mut self, time: Millis, fields: Packed) {
        self.bytes += fields.bytes();
        match self.format {
            Format::Json => {
                (self.last.ms, self.last.seq) = (self.last.ms.max(time), self.last.seq + 1);
                self.all.push((self.last, fields));
            }
            Format::Replication => {
                let bytes = fields.items().last().unwrap_or_default();
                self.stream.extend_from_slice(bytes);
                self.last.seq += bytes.len() as u64;
                // The bytes may select a database, or be the mark at which a new replica begins.
                self.selected = None;
            }
        }
    }

    pub(super) fn add_transaction(&mut self, time: Millis, changes: &[&Change]) {
        if self.format == Format::Json {
            for fields in encode(changes, self.format) {
                self.add(time, fields);
            }
            return;
        }
        let before = self.stream.len();
        push_resp(&mut self.stream, changes, &mut self.selected);
        self.bytes += self.stream.len() - before;
        self.last.seq += (self.stream.len() - before) as u64;
    }

    pub(super) fn finish(mut self) -> Vec<(Id, Packed)> {
        let mut end = self.last;
        end.seq -= self.stream.len() as u64;
        for piece in self.stream.chunks(FEED_ENTRY_BYTES) {
            end.seq += piece.len() as u64;
            self.all.push((end, resp_entry(piece)));
        }
        self.all
    }

    pub(super) fn add_mark(&mut self, time: Millis) {
        let fields = match self.format {
            Format::Json => Packed::of(&["changes", "[]", "mark", "1"]),
            Format::Replication => Packed::of(&["resp", "*1\r\n$4\r\nPING\r\n"]),
        };
        self.add(time, fields);
    }
}

fn resp_entry(piece: &[u8]) -> Packed {
    Packed::of(&[&b"resp"[..], piece])
}

/// The entries of a transaction: none without changes, several if it is oversized.
pub(super) fn encode(changes: &[&Change], format: Format) -> Vec<Packed> {
    if changes.is_empty() {
        return Vec::new();
    }
    if format == Format::Replication {
        let mut bytes = Vec::new();
        push_resp(&mut bytes, changes, &mut None);
        return bytes.chunks(FEED_ENTRY_BYTES).map(resp_entry).collect();
    }
    let text = json(changes);
    if text.len() <= FEED_ENTRY_BYTES {
        return vec![Packed::of(&["changes", &text])];
    }
    let (mut pieces, mut rest) = (Vec::new(), text.as_str());
    while !rest.is_empty() {
        let mut ends = (0..=FEED_ENTRY_BYTES.min(rest.len())).rev();
        let (piece, after) = ends
            .find_map(|end| rest.split_at_checked(end))
            .unwrap_or((rest, ""));
        pieces.push(piece);
        rest = after;
    }
    let parts = pieces.len().to_string();
    let entry = |(part, piece): (usize, _)| {
        Packed::of(&["changes", piece, "part", &part.to_string(), "parts", &parts])
    };
    (1..).zip(pieces).map(entry).collect()
}

fn json(changes: &[&Change]) -> String {
    let mut text = String::with_capacity(256);
    for change in changes {
        let (database, command) = (change.database, &change.command);
        let before = if text.is_empty() { '[' } else { ',' };
        // Writing to a string can't fail.
        let _ = write!(text, r#"{before}{{"db":{database},"op":"{command}""#);
        if let Some(name) = &change.name {
            text.push_str(r#","key":"#);
            push_json(&mut text, name);
        }
        text.push_str(r#","args":["#);
        for (at, arg) in change.args.iter().enumerate() {
            text.push_str(if at > 0 { "," } else { "" });
            push_json(&mut text, arg);
        }
        text.push_str(match change.cause {
            None => "]}",
            Some(Cause::Expired) => r#"],"cause":"expired"}"#,
            Some(Cause::Evicted) => r#"],"cause":"evicted"}"#,
        });
    }
    text + "]"
}

fn push_json(text: &mut String, bytes: &[u8]) {
    let is_plain = |byte: &u8| *byte >= b' ' && *byte != b'"' && *byte != b'\\';
    if bytes.iter().all(is_plain)
        && let Ok(plain) = std::str::from_utf8(bytes)
    {
        return text.extend(["\"", plain, "\""]);
    }
    if let Ok(Ok(string)) = std::str::from_utf8(bytes).map(serde_json::to_string)
        // Control characters take six bytes each, and a bitmap has little else.
        && string.len() <= 2 * bytes.len() + 64
    {
        return text.push_str(&string);
    }
    text.push_str(r#"{"base64":""#);
    STANDARD.encode_string(bytes, text);
    text.push_str(r#""}"#);
}

/// Adds a transaction as a Redis sends it to its replicas, which have selected this database.
fn push_resp(bytes: &mut Vec<u8>, changes: &[&Change], selected: &mut Option<u16>) {
    // A merger of any release may have to go on with an oversized transaction, so all must encode that alike.
    let is_bare = matches!(changes, [only] if only.weight() <= FEED_ENTRY_BYTES);
    if !is_bare {
        push_command(bytes, "MULTI", None, &[]);
    }
    for change in changes {
        if selected.replace(change.database) != Some(change.database) {
            push_command(bytes, "SELECT", None, &[change.database.to_string().into()]);
        }
        push_command(bytes, &change.command, change.name.as_ref(), &change.args);
    }
    if !is_bare {
        push_command(bytes, "EXEC", None, &[]);
    }
}

fn push_command(bytes: &mut Vec<u8>, command: &str, name: Option<&Bytes>, args: &[Bytes]) {
    let args = name.into_iter().chain(args).map(|arg| &arg[..]);
    let words = command.split(' ').map(str::as_bytes).chain(args);
    push_length(bytes, b'*', words.clone().count());
    for word in words {
        push_length(bytes, b'$', word.len());
        bytes.extend_from_slice(word);
        bytes.extend_from_slice(b"\r\n");
    }
}

fn push_length(bytes: &mut Vec<u8>, kind: u8, length: usize) {
    // Writing to a vector can't fail.
    let _ = write!(bytes, "{}{length}\r\n", char::from(kind));
}
