//! Formats replies as lines.

use std::fmt::Write;

use bytes::{BufMut, Bytes, BytesMut};

use crate::memcached::replies::{FetchedItem, GET, TOUCH, failed_touch, item, number, tally, word, wrong};
use crate::memcached::request::{Counted, Echo, Form, Kind, Meta, Request, TOO_LARGE, VERSION};
use crate::memcached::stats::{Counter, Stats};
use quorate_base::Reply;
use quorate_machine::commands::memcached::{STALE, WINS, WON_BEFORE, Word};

/// Appends replies to a client's output buffer.
pub(crate) struct Encoder<'a> {
    pub out: &'a mut BytesMut,
    pub stats: &'a Stats,
}

impl Encoder<'_> {
    /// Answers a request. There must be one reply for each of its commands.
    pub(crate) fn answer(&mut self, request: &Request, replies: &[Reply]) {
        let start = self.out.len();
        if let Err(line) = self.say(request, replies) {
            self.out.truncate(start);
            self.line(&line);
        }
        if request.quiet && !matches!(request.form, Form::Meta(_)) {
            self.out.truncate(start);
        }
    }

    fn line(&mut self, line: &str) {
        self.out.put_slice(line.as_bytes());
        self.out.put_slice(b"\r\n");
    }

    /// # Errors
    /// The line to send instead.
    fn say(&mut self, request: &Request, replies: &[Reply]) -> Result<(), String> {
        let first = replies.first().unwrap_or(&Reply::Nil);
        match &request.form {
            Form::Text(text) => self.line(text),
            Form::Close(why) => why.iter().for_each(|why| self.line(why)),
            Form::Said(text) => self.line(text),
            Form::Done => self.line("OK"),
            Form::Version => {
                let own = env!("CARGO_PKG_VERSION");
                self.line(&format!("VERSION {VERSION} (quorate {own})"));
            }
            Form::Values { keys, cas } => {
                let Reply::Array(items) = first else {
                    return Err(wrong(first));
                };
                for (key, reply) in keys.iter().zip(items) {
                    self.value(key, item(self.stats, reply, GET)?, *cas);
                }
                self.line("END");
            }
            Form::Touched { keys, cas } => {
                failed_touch(replies)?;
                for (key, reply) in keys.iter().zip(replies) {
                    self.value(key, item(self.stats, reply, TOUCH)?, *cas);
                }
                self.line("END");
            }
            Form::Word(counted) => {
                let word = word(first)?;
                tally(self.stats, *counted, word);
                self.line(word.text());
            }
            Form::Number { decr } => match number(self.stats, first, *decr)? {
                Ok(number) => {
                    self.out.put_slice(number.text);
                    self.line("");
                }
                Err(word) => self.line(word.text()),
            },
            Form::TooLarge => {
                self.stats.count(Counter::StoreTooLarge);
                word(first)?;
                self.line(TOO_LARGE);
            }
            Form::Flushed if *first == Reply::ok() => {
                self.stats.count(Counter::CmdFlush);
                self.line("OK");
            }
            Form::ResetStats => {
                self.stats.reset();
                self.line("RESET");
            }
            Form::Listed(stats) => {
                for (name, value) in stats {
                    self.line(&format!("STAT {name} {value}"));
                }
                self.line("END");
            }
            Form::Debug { key, base64 } => self.debug(&Meta::key_text(key, *base64), first)?,
            Form::Meta(meta) => self.meta(meta, first, request.quiet)?,
            Form::Flushed | Form::Stats | Form::Settings => return Err(wrong(first)),
        }
        Ok(())
    }

    fn value(&mut self, key: &Bytes, found: Option<FetchedItem<'_>>, cas: bool) {
        let Some(found) = found else { return };
        self.out.put_slice(b"VALUE ");
        self.out.put_slice(key);
        self.put(format_args!(" {} {}", found.flags, found.data.len()));
        if cas {
            self.put(format_args!(" {}", found.cas));
        }
        self.line("");
        self.out.put_slice(found.data);
        self.line("");
    }

    fn put(&mut self, text: std::fmt::Arguments<'_>) {
        // Writing to a buffer does not fail.
        let _ = self.out.write_fmt(text);
    }

    fn debug(&mut self, key: &Bytes, reply: &Reply) -> Result<(), String> {
        self.stats.count(Counter::CmdMeta);
        match FetchedItem::of(reply)? {
            None => self.line("EN"),
            Some(found) => {
                self.out.put_slice(b"ME ");
                self.out.put_slice(key);
                let (exp, cas, size) = (found.ttl.1, found.cas, found.data.len());
                self.put(format_args!(
                    " exp={exp} la=0 cas={cas} fetch=no cls=0 size={size}"
                ));
                self.line("");
            }
        }
        Ok(())
    }

    /// Answers a meta command. `quiet` suppresses only the usual result: a miss of `mg`, and the success of the others.
    fn meta(&mut self, meta: &Meta, reply: &Reply, quiet: bool) -> Result<(), String> {
        let start = self.out.len();
        let nominal = match &meta.kind {
            Kind::Get(_) => {
                let found = FetchedItem::of(reply)?;
                self.stats.count(Counter::CmdGet);
                self.stats
                    .found(found.is_some(), Counter::GetHits, Counter::GetMisses);
                match &found {
                    Some(found) => self.hit(meta, found),
                    None => self.code(meta, "EN", None),
                }
                found.is_none()
            }
            Kind::Set => {
                let (word, cas) = match reply {
                    Reply::Int(cas) => (Word::Stored, *cas),
                    other => (word(other)?, 0),
                };
                self.stats.count(Counter::CmdSet);
                self.code(meta, code(word), Some(cas));
                word == Word::Stored
            }
            Kind::Delete => {
                let word = word(reply)?;
                tally(self.stats, Counted::Delete, word);
                self.code(meta, code(word), None);
                word == Word::Deleted
            }
            Kind::Arithmetic { decr } => match number(self.stats, reply, *decr)? {
                Ok(number) => {
                    let found = FetchedItem {
                        data: number.text,
                        flags: 0,
                        cas: number.cas,
                        ttl: number.ttl,
                        marks: 0,
                    };
                    self.hit(meta, &found);
                    true
                }
                Err(word) => {
                    self.code(meta, code(word), None);
                    false
                }
            },
        };
        if quiet && nominal {
            self.out.truncate(start);
        }
        Ok(())
    }

    /// Writes a code with the flags that don't need an item, and the CAS number if there is one.
    fn code(&mut self, meta: &Meta, code: &str, cas: Option<i64>) {
        self.out.put_slice(code.as_bytes());
        for echo in &meta.echoes {
            match (echo, cas) {
                (Echo::Opaque(_) | Echo::Key, _) => self.echo_always(meta, echo),
                (Echo::Cas, Some(cas)) => self.put(format_args!(" c{cas}")),
                _ => {}
            }
        }
        self.line("");
    }

    fn echo_always(&mut self, meta: &Meta, echo: &Echo) {
        match echo {
            Echo::Opaque(opaque) => {
                self.out.put_u8(b' ');
                self.out.put_slice(opaque);
            }
            _ => {
                self.out.put_slice(b" k");
                self.out.put_slice(&Meta::key_text(&meta.key, meta.base64));
                if meta.base64 {
                    self.out.put_slice(b" b");
                }
            }
        }
    }

    /// Writes an item with all flags that the client has asked for.
    fn hit(&mut self, meta: &Meta, found: &FetchedItem<'_>) {
        if meta.value {
            self.put(format_args!("VA {}", found.data.len()));
        } else {
            self.out.put_slice(b"HD");
        }
        for echo in &meta.echoes {
            match echo {
                Echo::Opaque(_) | Echo::Key => self.echo_always(meta, echo),
                Echo::Cas => self.put(format_args!(" c{}", found.cas)),
                Echo::Flags => self.put(format_args!(" f{}", found.flags)),
                Echo::Size => self.put(format_args!(" s{}", found.data.len())),
                Echo::Ttl { new: false } => self.put(format_args!(" t{}", found.ttl.0)),
                Echo::Ttl { new: true } => self.put(format_args!(" t{}", found.ttl.1)),
                Echo::Hit => self.out.put_slice(b" h0"),
                Echo::Accessed => self.out.put_slice(b" l0"),
            }
        }
        for (mark, text) in [(WON_BEFORE, " Z"), (STALE, " X"), (WINS, " W")] {
            if found.marks & mark != 0 {
                self.out.put_slice(text.as_bytes());
            }
        }
        self.line("");
        if meta.value {
            self.out.put_slice(found.data);
            self.line("");
        }
    }
}

fn code(word: Word) -> &'static str {
    match word {
        Word::Stored | Word::Deleted | Word::Touched => "HD",
        Word::NotStored => "NS",
        Word::Exists => "EX",
        Word::NotFound | Word::Writes => "NF",
    }
}
