//! `SLOWLOG`: recent commands that took long. Commands that arrive together also run together and share one entry, which shows the first of
//! them and the number of the others.
//!
//! `QUORATE SLOWLOG` also tells where the time went. The nodes are asked for that a moment later (`commands/slow.rs`).

use std::borrow::Cow;
use std::collections::VecDeque;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::time::Instant;

use super::breakdown::{self, Part, SlowStepIndex};
use super::replies::{array, int, record};
use crate::catalogue::errors::{self, text};
use crate::catalogue::{facts, help, table};
use quorate_base::bounds::SLOWLOG_LEN_MAX;
use quorate_base::limits::{EXPLAINED_MAX, SLOWLOG_ARG_BYTES_MAX, SLOWLOG_ARGS_MAX};
use quorate_base::{Millis, NodeId, Reply};
use quorate_cluster::SlowRequests;
use quorate_cluster::sent::Sent;
use quorate_machine::commands::parse_i64;
use quorate_machine::gateway_commands::Tag;
use quorate_raft::SlowStep;

pub(super) const REDACTED: &[u8] = b"(redacted)";

#[derive(Debug)]
struct Entry {
    id: u64,
    at: Millis,
    took: Duration,
    args: Args,
    address: String,
    name: Bytes,
    ended: Instant,
    sent: Vec<Sent>,
    /// `None` until the nodes have told, and if too many commands were slow at the same time.
    parts: Option<Vec<Part>>,
}

/// Shortened arguments in one buffer. Under overload all commands are slow, so an entry must cost little.
#[derive(Debug, Default)]
struct Args {
    bytes: Vec<u8>,
    ends: Vec<usize>,
}

impl Args {
    fn push(&mut self, arg: &[u8], remark: &str) {
        self.bytes.extend_from_slice(arg);
        self.bytes.extend_from_slice(remark.as_bytes());
        self.ends.push(self.bytes.len());
    }

    /// Replaces them by those of a request that ran with `others` more.
    fn set(&mut self, request: &[Bytes], others: usize) {
        self.bytes.clear();
        self.ends.clear();
        let shown = if request.len() > SLOWLOG_ARGS_MAX {
            SLOWLOG_ARGS_MAX - 1
        } else {
            request.len()
        };
        for arg in &request[..shown] {
            match arg.len().saturating_sub(SLOWLOG_ARG_BYTES_MAX) {
                0 => self.push(arg, ""),
                more => self.push(&arg[..SLOWLOG_ARG_BYTES_MAX], &format!("... ({more} more bytes)")),
            }
        }
        if shown < request.len() {
            self.push(b"", &format!("... ({} more arguments)", request.len() - shown));
        }
        if others > 0 {
            self.push(b"", &format!("... ({others} more commands that ran with it)"));
        }
    }

    fn each(&self) -> impl Iterator<Item = Bytes> {
        let starts = std::iter::once(&0).chain(&self.ends);
        starts
            .zip(&self.ends)
            .map(|(&start, &end)| Bytes::copy_from_slice(&self.bytes[start..end]))
    }
}

/// A slow request that has ended now.
pub(crate) struct Slow<'a> {
    pub request: &'a [Bytes],
    /// How many others ran with it.
    pub others: usize,
    pub took: Duration,
    pub at: Millis,
    /// The client's address and name.
    pub who: (&'a str, &'a Bytes),
    /// What it has waited for.
    pub sent: Vec<Sent>,
}

#[derive(Debug, Default)]
pub(crate) struct Slowlog {
    inner: Mutex<Inner>,
}

#[derive(Debug, Default)]
struct Inner {
    next: u64,
    entries: VecDeque<Entry>,
}

/// Hides the arguments that are secrets: passwords, users and their rules.
pub(super) fn redacted(request: &[Bytes]) -> Cow<'_, [Bytes]> {
    let first_secret = |tag: &Tag| match *tag {
        Tag::SecretFrom(at) => Some(at),
        Tag::SecretAfter(words) => Some(request.iter().position(|arg| table::is_among(arg, words))? + 1),
        _ => None,
    };
    let Some(from) = facts::called(request).and_then(|fact| fact.own?.tags.iter().find_map(first_secret))
    else {
        return Cow::Borrowed(request);
    };
    let secret = |(at, arg): (usize, &Bytes)| match at {
        at if at >= from => Bytes::from_static(REDACTED),
        _ => arg.clone(),
    };
    request.iter().enumerate().map(secret).collect()
}

/// Limits the number and the length of the arguments.
pub(super) fn shortened(request: &[Bytes]) -> Vec<Bytes> {
    let mut args = Args::default();
    args.set(request, 0);
    args.each().collect()
}

/// The optional number of entries to show.
///
/// # Errors
/// The reply to anything else.
pub(crate) fn count(args: &[Bytes]) -> Result<usize, Reply> {
    let Some(count) = args.first() else {
        return Ok(10);
    };
    match parse_i64(count) {
        Some(-1) => Ok(usize::MAX),
        Some(count) if count >= 0 => Ok(usize::try_from(count).unwrap_or(usize::MAX)),
        _ => Err(Reply::err("ERR count should be greater than or equal to -1")),
    }
}

impl Slowlog {
    /// Adds an entry for a slow request, and keeps the newest `most` entries.
    pub(crate) fn note(&self, slow: Slow<'_>, most: usize) {
        let most = most.min(SLOWLOG_LEN_MAX.get());
        let mut inner = self.inner.lock();
        SLOWLOG_LEN_MAX.note_if(inner.entries.len() >= SLOWLOG_LEN_MAX.get());
        let oldest = (inner.entries.len() >= most)
            .then(|| inner.entries.pop_back())
            .flatten();
        let (mut args, mut address) = oldest
            .map(|oldest| (oldest.args, oldest.address))
            .unwrap_or_default();
        args.set(&redacted(slow.request), slow.others);
        slow.who.0.clone_into(&mut address);
        let entry = Entry {
            id: inner.next,
            at: slow.at,
            took: slow.took,
            args,
            address,
            name: slow.who.1.clone(),
            ended: Instant::now(),
            sent: slow.sent,
            parts: None,
        };
        inner.next += 1;
        inner.entries.push_front(entry);
        inner.entries.truncate(most);
    }

    /// `SLOWLOG GET count`.
    pub(crate) fn get(&self, count: usize) -> Reply {
        let shown = |entry: &Entry| {
            Reply::Array(vec![
                int(entry.id),
                int(entry.at / 1000),
                int(entry.took.as_micros() as u64),
                Reply::Array(entry.args.each().map(Reply::Bulk).collect()),
                Reply::bulk(entry.address.clone()),
                Reply::Bulk(entry.name.clone()),
            ])
        };
        let inner = self.inner.lock();
        Reply::Array(inner.entries.iter().take(count).map(shown).collect())
    }

    /// `QUORATE SLOWLOG count`: a map for each entry, with at most so many `words` of its command.
    pub(crate) fn explained(&self, count: usize, words: usize) -> Reply {
        let shown = |entry: &Entry| {
            let summary = entry.parts.as_deref().map(breakdown::summary);
            record([
                ("id", int(entry.id)),
                ("at_ms", int(entry.at)),
                ("took_us", int(entry.took.as_micros() as u64)),
                ("command", array(entry.args.each().take(words), Reply::Bulk)),
                ("client", Reply::bulk(entry.address.clone())),
                ("name", Reply::Bulk(entry.name.clone())),
                ("where", summary.map_or(Reply::Nil, Reply::bulk)),
                (
                    "steps",
                    breakdown::listed(entry.parts.as_deref().unwrap_or_default()),
                ),
            ])
        };
        let inner = self.inner.lock();
        Reply::Array(inner.entries.iter().take(count).map(shown).collect())
    }

    /// What to ask the nodes for, and the id of the newest entry that it is for. `None` if there are no new entries.
    pub(crate) fn unexplained(&self) -> Option<(u64, SlowRequests)> {
        let inner = self.inner.lock();
        let newest = inner.entries.front().filter(|entry| entry.parts.is_none())?.id;
        let mut requests = SlowRequests::default();
        let open = inner.entries.iter().take_while(|entry| entry.parts.is_none());
        for entry in open.take(EXPLAINED_MAX) {
            requests.within = requests.within.max(entry.ended.elapsed() + entry.took);
            for sent in &entry.sent {
                match sent {
                    Sent::Write(txn) | Sent::Shared(txn) => drop(requests.txns.insert(*txn)),
                    Sent::Read(group) => drop(requests.reads.insert(*group)),
                    Sent::Ran(_) | Sent::Waited(..) => {}
                }
            }
        }
        Some((newest, requests))
    }

    /// Stores what the nodes have told about the entries up to `newest`, and logs it. `me` is this node.
    pub(crate) fn explain(&self, me: NodeId, newest: u64, steps: &[(NodeId, SlowStep)]) {
        let told = SlowStepIndex::new(me, steps);
        let mut inner = self.inner.lock();
        let asked = inner.entries.iter_mut().skip_while(|entry| entry.id > newest);
        let open = asked.take_while(|entry| entry.parts.is_none());
        for entry in open.take(EXPLAINED_MAX) {
            let parts = told.parts(&entry.sent, entry.took, entry.ended.elapsed());
            let command = entry.args.each().next().unwrap_or_default();
            let command = text(&command);
            let (id, took, client) = (entry.id, entry.took, &entry.address);
            let spent = breakdown::summary(&parts);
            tracing::debug!(target: "slow", id, command, ?took, client, "a command was slow: {spent}");
            entry.parts = Some(parts);
        }
    }

    /// `SLOWLOG GET [count] | LEN | RESET | HELP`.
    pub(crate) fn command(&self, args: &[Bytes]) -> Reply {
        match (args[0].to_ascii_lowercase().as_slice(), &args[1..]) {
            (b"help", []) => help::reply("slowlog"),
            (b"reset", []) => {
                self.inner.lock().entries.clear();
                Reply::ok()
            }
            (b"len", []) => Reply::count(self.inner.lock().entries.len()),
            (b"get", [] | [_]) => count(&args[1..]).map_or_else(|refused| refused, |count| self.get(count)),
            _ => errors::unknown_or_arity("SLOWLOG", &text(&args[0])),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_base::{GroupId, Spent, TxnId};

    fn slow(request: &[Bytes], others: usize, sent: Vec<Sent>) -> Slow<'_> {
        static NAME: Bytes = Bytes::new();
        Slow {
            request,
            others,
            took: Duration::from_micros(7),
            at: 1000,
            who: ("a:1", &NAME),
            sent,
        }
    }

    #[test]
    fn entries_that_come_while_the_nodes_are_asked_are_asked_for_later() {
        let (log, request) = (Slowlog::default(), [Bytes::from_static(b"SET")]);
        assert_eq!(log.unexplained(), None);
        let txn = |seq| TxnId { session: 1, seq };
        log.note(slow(&request, 0, vec![Sent::Write(txn(1))]), 9);
        let (newest, asked) = log.unexplained().expect("one entry is new");
        assert_eq!(asked.txns.into_iter().collect::<Vec<_>>(), [txn(1)]);
        log.note(slow(&request, 0, vec![Sent::Write(txn(2))]), 9);
        let step = SlowStep {
            txn: Some(txn(1)),
            group: GroupId::Shard(0),
            name: "run".into(),
            spent: Spent {
                disk: 5000,
                ..Spent::default()
            },
            ago_ms: 0,
        };
        log.explain(1, newest, &[(2, step)]);
        let (_, asked) = log.unexplained().expect("the other entry is still new");
        assert_eq!(asked.txns.into_iter().collect::<Vec<_>>(), [txn(2)]);
        let shown = format!("{:?}", log.explained(9, 1));
        assert!(shown.contains("disk 5.0 ms (run, shard-0 on node 2)"), "{shown}");
    }

    #[test]
    fn passwords_are_hidden() {
        for (request, shown) in [
            ("AUTH secret", "AUTH *"),
            ("auth ann secret", "auth * *"),
            ("HELLO 3 AUTH ann secret SETNAME x", "HELLO 3 AUTH * * * *"),
            ("HELLO 3 SETNAME x", "HELLO 3 SETNAME x"),
            ("ACL SETUSER ann on >secret", "ACL SETUSER * * *"),
            ("ACL GETUSER ann", "ACL GETUSER ann"),
            (
                "CONFIG SET timeout 0 RequirePass secret",
                "CONFIG SET timeout 0 RequirePass *",
            ),
            ("CONFIG SET masterauth secret", "CONFIG SET masterauth *"),
        ] {
            let words: Vec<Bytes> = request.split(' ').map(Bytes::from).collect();
            let shown = shown.replace('*', "(redacted)");
            let log = Slowlog::default();
            log.note(slow(&words, 0, Vec::new()), 1);
            let kept: Vec<Bytes> = log.inner.lock().entries[0].args.each().collect();
            assert_eq!(kept.join(&b' '), shown.as_bytes(), "{request}");
        }
    }

    #[test]
    fn long_requests_are_cut_and_old_entries_go() {
        let log = Slowlog::default();
        let mut request = vec![Bytes::from_static(b"SET"), Bytes::from(vec![b'x'; 200])];
        request.resize(40, Bytes::from_static(b"y"));
        for n in 0..5 {
            log.note(slow(&request, n, Vec::new()), 3);
        }
        let Reply::Array(entries) = log.command(&[Bytes::from_static(b"get")]) else {
            unreachable!("an array");
        };
        assert_eq!(entries.len(), 3);
        let Reply::Array(newest) = &entries[0] else {
            unreachable!("an array");
        };
        assert_eq!(newest[..3], [Reply::Int(4), Reply::Int(1), Reply::Int(7)]);
        let Reply::Array(args) = &newest[3] else {
            unreachable!("an array");
        };
        assert_eq!(args.len(), SLOWLOG_ARGS_MAX + 1);
        let cut = format!("{}... (72 more bytes)", "x".repeat(128));
        assert_eq!(args[1], Reply::bulk(cut));
        assert_eq!(args[31], Reply::bulk("... (9 more arguments)"));
        assert_eq!(args[32], Reply::bulk("... (4 more commands that ran with it)"));
    }
}
