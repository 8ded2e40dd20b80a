//! What a gateway and the home of contended keys say to each other. `cluster/execute/home/` has the protocol.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use quorate_base::{Reply, TxnId};
use quorate_machine::Command;

/// From a gateway to the home. Each is sent only once.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub enum HomeRequest {
    /// Run these transactions with the others on this group of keys, and make an offer.
    Run { group: Bytes, guests: Vec<Guest> },
    /// Commit the offer with this ticket.
    Accept(u64),
    /// The gateway needs nothing more of this offer: it knows the outcome, or doesn't accept it.
    Leave(u64),
}

/// A transaction of a gateway's client.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Guest {
    /// Each with its database, which a script doesn't encode. Scripts may lack their text.
    pub commands: Vec<(Command, u16)>,
    pub strict: bool,
    /// The keys to read before the run.
    pub keys: Vec<Bytes>,
    pub seed: u64,
    /// Whether the gateway has to check the commands that its scripts call.
    pub is_guarded: bool,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub enum HomeReply {
    /// As the answer to `Accept` it also says that the accepted offer is never committed.
    Offer(Offer),
    Committed,
    /// The transactions are never committed by the home.
    Dropped,
    /// As `Dropped`, because the home lacks the text of a script.
    NeedsScripts,
    /// The outcome has to be looked up by the offer's id.
    Unknown,
}

/// What a gateway's transactions reply if their batch is committed.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Offer {
    pub ticket: u64,
    /// The only id under which the batch may be committed. `None` if it writes nothing.
    pub txn: Option<TxnId>,
    /// For each guest. `None`: it is no part of the batch.
    pub results: Vec<Option<Offered>>,
    /// How long the batch ran, in microseconds.
    pub ran_us: u64,
}

/// The result of one transaction.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Offered {
    pub replies: Vec<Reply>,
    /// For a strict transaction: index and reply of the command that failed.
    pub failed: Option<(usize, Reply)>,
    /// The channels and messages that the gateway publishes after the commit. Only a home of release 0.1.0 leaves that to it.
    pub messages: Vec<(Bytes, Bytes)>,
    /// The commands that its scripts have called, if it is guarded.
    pub calls: Vec<Vec<Bytes>>,
}

impl Offered {
    /// Approximate size of the replies and messages in bytes, for limits.
    #[must_use]
    pub fn weight(&self) -> usize {
        let replies = self.replies.iter().map(Reply::weight);
        let messages = self
            .messages
            .iter()
            .map(|(channel, message)| channel.len() + message.len());
        replies.chain(messages).sum()
    }
}
