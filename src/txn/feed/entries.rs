//! The fields and ids of a feed's entries. `docs/messaging.md` describes them for users.

use std::fmt::Write as _;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;

use quorate_base::Millis;
use quorate_base::limits::FEED_ENTRY_BYTES;
use quorate_machine::feed::{Cause, Change, Format};
use quorate_machine::values::Packed;
use quorate_machine::values::stream::Id;

/// The entries of one append.
pub(super) struct Entries {
    format: Format,
    pub all: Vec<(Id, Packed)>,
    pub last: Id,
    pub bytes: usize,
}

impl Entries {
    pub(super) fn after(last: Id, format: Format) -> Entries {
        let (all, bytes) = (Vec::new(), 0);
        Entries {
            format,
            all,
            last,
            bytes,
        }
    }

    pub(super) fn add(&mut self, time: Millis, fields: Packed) {
        match self.format {
            Format::Json => (self.last.ms, self.last.seq) = (self.last.ms.max(time), self.last.seq + 1),
            Format::Replication => self.last.seq += fields.items().last().map_or(0, <[u8]>::len) as u64,
        }
        self.bytes += fields.bytes();
        self.all.push((self.last, fields));
    }

    pub(super) fn add_mark(&mut self, time: Millis) {
        let fields = match self.format {
            Format::Json => Packed::of(&["changes", "[]", "mark", "1"]),
            Format::Replication => Packed::of(&["resp", "*1\r\n$4\r\nPING\r\n"]),
        };
        self.add(time, fields);
    }
}

/// The entries of a transaction: none without changes, several if it is oversized.
pub(super) fn encode(changes: &[&Change], format: Format) -> Vec<Packed> {
    if changes.is_empty() {
        return Vec::new();
    }
    if format == Format::Replication {
        let entry = |piece: &[u8]| Packed::of(&[&b"resp"[..], piece]);
        return resp(changes).chunks(FEED_ENTRY_BYTES).map(entry).collect();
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

/// The changes as a Redis sends them to its replicas. Each transaction selects its database, so a replica can go on at any of them.
fn resp(changes: &[&Change]) -> Vec<u8> {
    let mut bytes = Vec::new();
    let mut push = |words: &[&[u8]]| {
        bytes.extend_from_slice(format!("*{}\r\n", words.len()).as_bytes());
        for word in words {
            bytes.extend_from_slice(format!("${}\r\n", word.len()).as_bytes());
            bytes.extend_from_slice(word);
            bytes.extend_from_slice(b"\r\n");
        }
    };
    let mut selected = None;
    push(&[b"MULTI"]);
    for change in changes {
        if selected.replace(change.database) != Some(change.database) {
            push(&[b"SELECT", change.database.to_string().as_bytes()]);
        }
        let args = change.name.iter().chain(&change.args).map(|arg| &arg[..]);
        push(
            &change
                .command
                .split(' ')
                .map(str::as_bytes)
                .chain(args)
                .collect::<Vec<_>>(),
        );
    }
    push(&[b"EXEC"]);
    bytes
}
