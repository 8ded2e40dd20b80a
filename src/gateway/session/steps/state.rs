//! What a client keeps so that another node can continue its connection. It is encoded as requests: one with the numbers, to which a
//! later release may append, and then the commands that restore the session.
//!
//! This state is at the client because the client outlives the gateway, and because reads need no log entry that way.

use std::sync::Arc;

use bytes::{Bytes, BytesMut};

use crate::session::begun::Begun;
use crate::session::requests::Session;
use quorate_base::resp::{Protocol, RequestReader, header};
use quorate_base::{Millis, Mutant, mutant};

#[derive(Clone, Default)]
#[expect(clippy::struct_excessive_bools, reason = "they are independent")]
pub(super) struct State {
    /// The number of unconsumed requests that are answered already. They are an open transaction.
    pub queued: usize,
    /// The number of upcoming requests that share no transaction, since they were refused together.
    pub apart: usize,
    /// Steps that were aborted since the last reply.
    pub aborts: usize,
    /// See [`Replies::skip`](crate::session::replies::Replies::skip).
    pub muted: u8,
    pub watches: bool,
    /// Whether the library has to notice a failover, as a subscriber must, which may have missed messages.
    pub is_bound: bool,
    /// Whether the writes in the rest of a pipeline are refused; see [`Order`](crate::burst::Order).
    pub has_failed: bool,
    /// The ids that replace those of a blocked `XREAD`, with spaces between them. At the next node, `$` would mean a later entry.
    pub read_ids: Bytes,
    /// Whether the connection is between `BEGIN` and `COMMIT`.
    pub has_begun: bool,
    /// Whether it may hold a lock that ends with its node's connection.
    pub holds_locks: bool,
    /// When the first request began to block, or 0.
    pub blocked_since: Millis,
    /// See `scripts.rs`.
    pub scripts: Bytes,
    /// See `watched.rs`.
    pub watched: Bytes,
    /// See `receipts.rs`.
    pub loans: Bytes,
    /// The last step of which the client was told that it takes only a part of the writes; see `outlook.rs`.
    pub announced: u64,
    /// Only on a lane: the user that has run the last request. Without `AUTH`, a certificate and the users of that time decide it, so a guest
    /// may find another one.
    pub user: Bytes,
    pub setters: Arc<Vec<Vec<Bytes>>>,
}

impl State {
    /// Gives the first unanswered request its [`State::read_ids`].
    pub(super) fn restore_ids(&self, request: &mut [Bytes]) {
        let ids = self
            .read_ids
            .rsplit(|&byte| byte == b' ')
            .filter(|id| !id.is_empty());
        for (word, id) in request
            .iter_mut()
            .rev()
            .zip(ids)
            .filter(|(word, _)| **word == "$")
        {
            *word = self.read_ids.slice_ref(id);
        }
    }

    /// The numbers and the other parts of the first request, in the order of the encoding.
    fn parts(&self) -> ([u64; 7], &Bytes, [u64; 3], [&Bytes; 3], u64) {
        let State {
            queued,
            apart,
            aborts,
            muted,
            watches,
            is_bound,
            has_failed,
            ref read_ids,
            has_begun,
            holds_locks,
            blocked_since,
            ref scripts,
            ref watched,
            ref loans,
            announced,
            user: _,
            setters: _,
        } = *self;
        let first = [
            queued as u64,
            apart as u64,
            aborts as u64,
            muted.into(),
            watches.into(),
            is_bound.into(),
            has_failed.into(),
        ];
        let later = [has_begun.into(), holds_locks.into(), blocked_since];
        (first, read_ids, later, [scripts, watched, loans], announced)
    }

    /// Each step asks this. `memcmp` is slow on empty slices, whose pointers dangle, and most parts are empty.
    pub(super) fn is_same_as(&self, other: &State) -> bool {
        let (a, b) = (self.parts(), other.parts());
        let is_same = |(a, b): (&Bytes, &Bytes)| a.len() == b.len() && (a.is_empty() || a == b);
        (a.0, a.2, a.4) == (b.0, b.2, b.4)
            && is_same((a.1, b.1))
            && a.3.into_iter().zip(b.3).all(is_same)
            && is_same((&self.user, &other.user))
            && self.setters == other.setters
    }

    pub(super) fn encode(&self) -> Vec<u8> {
        let (first, read_ids, later, blobs, announced) = self.parts();
        let digits = |number: u64| Bytes::from(number.to_string());
        let mut numbers = first.map(digits).to_vec();
        numbers.push(read_ids.clone());
        numbers.extend(later.map(digits).into_iter().chain(blobs.map(Bytes::clone)));
        numbers.extend([digits(announced), self.user.clone()]);
        let mut out = BytesMut::new();
        for request in std::iter::once(&numbers).chain(self.setters.iter()) {
            header(&mut out, '*', request.len());
            for word in request {
                header(&mut out, '$', word.len());
                out.extend_from_slice(word);
                out.extend_from_slice(b"\r\n");
            }
        }
        out.into()
    }

    pub(super) fn decode(bytes: &[u8]) -> Option<State> {
        let (mut reader, mut rest) = (RequestReader::default(), BytesMut::from(bytes));
        let mut requests = Vec::new();
        while !rest.is_empty() {
            requests.push(reader.next(&mut rest).ok()??);
        }
        let Some((numbers, setters)) = requests.split_first() else {
            return Some(State::default());
        };
        let number = |at: usize| std::str::from_utf8(numbers.get(at)?).ok()?.parse::<usize>().ok();
        let sets =
            |request: &Vec<Bytes>| matches!(&request[0][..], b"AUTH" | b"HELLO" | b"SELECT" | b"CLIENT");
        Some(State {
            queued: number(0)?,
            apart: number(1)?,
            aborts: number(2)?,
            muted: number(3)?.try_into().ok()?,
            watches: number(4)? == 1,
            is_bound: number(5)? == 1,
            has_failed: number(6)? == 1,
            read_ids: numbers.get(7)?.clone(),
            has_begun: number(8) == Some(1),
            holds_locks: number(9) == Some(1),
            blocked_since: number(10).unwrap_or(0) as Millis,
            scripts: numbers.get(11).cloned().unwrap_or_default(),
            watched: numbers.get(12).cloned().unwrap_or_default(),
            loans: numbers.get(13).cloned().unwrap_or_default(),
            announced: number(14).unwrap_or(0) as u64,
            user: numbers.get(15).cloned().unwrap_or_default(),
            setters: setters.iter().all(sets).then(|| Arc::new(setters.to_vec()))?,
        })
    }
}

/// What only a resumable connection has to remember of its commands.
#[derive(Default)]
pub(crate) struct Setters {
    /// The arguments of the last successful `AUTH`.
    login: Vec<Bytes>,
    /// Whether one of the gateway's own commands has run since the state was last described.
    may_have_changed: bool,
    pub(super) has_quit: bool,
}

impl Setters {
    /// Notes one of the gateway's own commands that has succeeded.
    pub(crate) fn note(&mut self, name: &str, args: &[Bytes]) {
        self.may_have_changed |= matches!(name, "auth" | "hello" | "reset" | "select" | "client");
        self.has_quit |= name == "quit";
        let login = match name {
            "auth" | "reset" => Some(args),
            "hello" => args
                .windows(3)
                .find(|words| words[0].eq_ignore_ascii_case(b"auth"))
                .map(|words| &words[1..]),
            _ => None,
        };
        if let Some(login) = login {
            self.login = login.iter().map(|word| Bytes::copy_from_slice(word)).collect();
        }
    }
}

impl Session {
    pub(super) fn note_answered(&mut self, state: &mut State, count: usize) {
        state.queued += count;
        state.apart = state.apart.saturating_sub(count);
        state.aborts = 0;
        let user = &self.state.login.account.name;
        if self.client.is_lane() && state.user != user {
            state.user = user.clone();
        }
        state.read_ids = Bytes::new();
        state.muted = self.replies.muted();
        state.has_begun = self.transaction.has_begun();
        state.holds_locks = self.leases.may_hold_any();
        state.blocked_since = 0;
        state.watches = self.transaction.has_watched();
        state.watched = self.watched_for_client();
        state.is_bound = !self.gathers()
            || self.subscriptions.has_any()
            || self.tracker.on().is_some_and(|on| on.redirect != 0);
        let is_tracking = self.tracker.on().is_some();
        if let Some(setters) = &mut self.setters
            && (std::mem::take(&mut setters.may_have_changed) || is_tracking)
        {
            let login = setters.login.clone();
            let now = self.setters_with(&login);
            // Setters that are shared are compared at once.
            if now != *state.setters {
                state.setters = Arc::new(now);
            }
        }
    }

    fn setters_with(&self, login: &[Bytes]) -> Vec<Vec<Bytes>> {
        let (state, mut all) = (&self.state, Vec::new());
        let mut add = |is_needed: bool, words: &'static str, args: &[Bytes]| {
            if is_needed {
                all.push(
                    words
                        .split(' ')
                        .map(Bytes::from)
                        .chain(args.iter().cloned())
                        .collect(),
                );
            }
        };
        add(!login.is_empty(), "AUTH", login);
        // Unlike `CLIENT SETNAME`, this needs no permission.
        let hello = if state.protocol == Protocol::Resp3 {
            "HELLO 3 SETNAME"
        } else {
            "HELLO 2 SETNAME"
        };
        add(!state.login.is_stranger, hello, std::slice::from_ref(&state.name));
        add(
            state.database != 0,
            "SELECT",
            &[state.database.to_string().into()],
        );
        for (words, value) in [
            ("CLIENT SETINFO LIB-NAME", &state.library.0),
            ("CLIENT SETINFO LIB-VER", &state.library.1),
        ] {
            add(!value.is_empty(), words, std::slice::from_ref(value));
        }
        add(self.client.is_spared(), "CLIENT NO-EVICT ON", &[]);
        all.extend(
            self.tracker
                .on()
                .into_iter()
                .flat_map(crate::connections::tracking_options::On::as_requests),
        );
        all
    }

    /// Returns to the state before a step whose replies the client doesn't get.
    pub(super) fn roll_back(&mut self, state: &State) {
        self.replies.out.forget();
        self.replies.skip(state.muted);
        self.order.forget_failures();
        if state.has_failed {
            self.order.fail(None);
        }
        self.state.no_database = false;
        if state.watches && !self.transaction.has_watched() && !mutant::is(Mutant::LostWatchForgotten) {
            self.watch_again(&state.watched);
        }
        self.transaction.roll_back();
        if state.has_begun && !mutant::is(Mutant::LostBeginForgotten) {
            self.transaction.set_begun(Begun::lost());
        }
        if self.tracker.on().is_some() {
            self.node.tracking().distrust(self.state.id);
        }
    }
}
