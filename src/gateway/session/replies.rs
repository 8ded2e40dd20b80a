//! Encodes replies and messages for the client, unless `CLIENT REPLY` suppresses them. A client that reads very much must not hold up
//! others, so large values aren't copied.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use tokio::time::Instant;

use crate::connections::loans::Lent;
use crate::connections::output::{Output, VALUE_BYTES_MIN};
use quorate_base::resp::{Protocol, encode, header};
use quorate_base::{Millis, Reply};
use quorate_machine::commands::Loan;

/// All replies are suppressed (`CLIENT REPLY OFF`).
const ALWAYS: u8 = u8::MAX;

/// The loans of the step that is open, or has ended last.
pub(super) struct StepLoans {
    pub id: u64,
    pub began: Instant,
    /// Whether an earlier connection may have sent this step, too.
    pub is_copy: bool,
    /// The keys whose ledgers may have them.
    pub keys: BTreeSet<Bytes>,
}

pub(super) struct Replies {
    pub out: Output,
    /// The loans of pops that have run ahead of their turn in an unfinished burst.
    pub later_loans: Vec<Lent>,
    /// The expiry that the key of the last lent pop had.
    pub popped_expiry: Option<Millis>,
    /// While an abandoned step runs: what it has popped from each key.
    pub unwanted: Option<BTreeMap<Bytes, Vec<Loan>>>,
    /// Only on a resumable connection.
    pub step: Option<StepLoans>,
    /// Number of replies to suppress (`CLIENT REPLY`), or [`ALWAYS`].
    muted: u8,
    /// No further requests are run, and the connection ends when the replies are sent.
    closing: bool,
}

impl Replies {
    pub(super) fn new(out: Output) -> Replies {
        Replies {
            out,
            later_loans: Vec::new(),
            popped_expiry: None,
            unwanted: None,
            step: None,
            muted: 0,
            closing: false,
        }
    }

    pub(super) fn is_closing(&self) -> bool {
        self.closing
    }

    pub(super) fn close(&mut self) {
        self.closing = true;
    }

    /// Suppresses so many of the next replies, whatever `CLIENT REPLY` has set.
    pub(super) fn skip(&mut self, replies: u8) {
        self.muted = replies;
    }

    pub(super) fn muted(&self) -> u8 {
        self.muted
    }

    /// `CLIENT REPLY ON | OFF | SKIP`.
    pub(super) fn switch(&mut self, how: &Bytes) -> Reply {
        match how.to_ascii_lowercase().as_slice() {
            b"on" => self.muted = 0,
            b"off" => self.muted = ALWAYS,
            // Skips this reply and the next one.
            b"skip" if self.muted == ALWAYS => {}
            b"skip" => self.muted = 2,
            _ => return Reply::syntax(),
        }
        Reply::ok()
    }

    pub(super) fn is_off(&self) -> bool {
        self.muted == ALWAYS
    }

    /// Replies to a request, unless `CLIENT REPLY` suppresses that.
    pub(super) fn reply(&mut self, reply: &Reply, protocol: Protocol) {
        match self.muted {
            // Confirmations of subscriptions are always sent.
            _ if matches!(reply, Reply::Push(_)) => {
                self.send(reply, protocol);
                self.muted -= u8::from((1..ALWAYS).contains(&self.muted));
            }
            0 => self.send(reply, protocol),
            ALWAYS => {}
            _ => self.muted -= 1,
        }
    }

    /// Adds the first `items` of an array of this length to the output buffer.
    pub(super) fn send_array(&mut self, len: usize, items: &[Reply], protocol: Protocol) {
        header(&mut self.out.fresh, '*', len);
        for item in items {
            self.send(item, protocol);
            self.out.set_aside();
        }
    }

    /// Adds a reply or a push message to the output buffer.
    pub(super) fn send(&mut self, reply: &Reply, protocol: Protocol) {
        match reply {
            Reply::Bulk(value) if value.len() >= VALUE_BYTES_MIN => {
                header(&mut self.out.fresh, '$', value.len());
                self.out.add_value(value);
                self.out.fresh.extend_from_slice(b"\r\n");
            }
            // This includes large values inside the replies to `MGET` and `EXEC`.
            Reply::Array(items) => self.send_array(items.len(), items, protocol),
            _ => {
                if let Err(e) = encode(reply, protocol, &mut self.out.fresh) {
                    tracing::error!("a reply cannot be encoded: {e}");
                    self.closing = true;
                }
            }
        }
    }
}
