//! What a connection has prepared for its next `EXEC` or write: the queue of `MULTI`, the versions of watched keys, the client's
//! number, and the transaction after `BEGIN`.

use std::collections::BTreeSet;

use bytes::Bytes;
use tokio::time::Instant;

use super::begun::Begun;
use super::multi::Multi;
use super::numbered;
use crate::catalogue::table;
use quorate_base::Reply;
use quorate_base::database::key_in;
use quorate_base::limits::{KEY_BYTES_MAX, WATCHED_BYTES_MAX, WATCHED_KEYS_MAX};
use quorate_cluster::{ClientsNumber, Context, Node, Turn, Watching};
use quorate_machine::{Condition, commands};

/// The versions of the watched keys.
#[derive(Default)]
struct Watched {
    conditions: Vec<Condition>,
    /// The key of each condition.
    keys: BTreeSet<Option<Bytes>>,
    /// The size of the conditions' keys.
    bytes: usize,
}

impl Watched {
    /// Keys that are watched already keep their older versions, so that changes since then are noticed.
    fn add(&mut self, mut conditions: Vec<Condition>) {
        conditions.retain(|new| !self.keys.contains(&new.key().cloned()));
        for condition in conditions {
            self.bytes += condition.key().map_or(0, Bytes::len);
            self.keys.insert(condition.key().cloned());
            self.conditions.push(condition);
        }
    }
}

#[derive(Default)]
pub(super) struct Transaction {
    multi: Option<Multi>,
    /// Never together with `multi`, since each refuses the other.
    begun: Option<Box<Begun>>,
    watched: Watched,
    watching: Watching,
    /// The reply to the next `EXEC`, since a `WATCH` has failed.
    refused_watch: Option<Reply>,
    /// The client's number for its next write.
    number: Option<ClientsNumber>,
}

impl Transaction {
    /// Whether the connection is between `MULTI` and `EXEC`.
    pub(super) fn is_open(&self) -> bool {
        self.multi.is_some()
    }

    pub(super) fn multi(&self) -> Option<&Multi> {
        self.multi.as_ref()
    }

    pub(super) fn multi_mut(&mut self) -> Option<&mut Multi> {
        self.multi.as_mut()
    }

    pub(super) fn begin(&mut self, multi: Multi) {
        self.multi = Some(multi);
    }

    pub(super) fn begun(&self) -> Option<&Begun> {
        self.begun.as_deref()
    }

    pub(super) fn begun_mut(&mut self) -> Option<&mut Begun> {
        self.begun.as_deref_mut()
    }

    /// Whether the connection is between `BEGIN` and `COMMIT`.
    pub(super) fn has_begun(&self) -> bool {
        self.begun.is_some()
    }

    /// Whether the connection is in neither kind of transaction.
    pub(super) fn is_outside(&self) -> bool {
        !self.is_open() && !self.has_begun()
    }

    pub(super) fn set_begun(&mut self, begun: Begun) {
        self.begun = Some(Box::new(begun));
    }

    pub(super) fn take_begun(&mut self) -> Option<Box<Begun>> {
        self.begun.take()
    }

    /// Makes the transaction after `BEGIN` fail with this error, if there is one.
    pub(super) fn fail_begun(&mut self, error: &Reply) {
        if let (Some(begun), Reply::Error(why)) = (&mut self.begun, error) {
            begun.fail(why);
            self.watching.abandon();
        }
    }

    /// `ROLLBACK`.
    pub(super) fn roll_back(&mut self) {
        if self.begun.take().is_some() {
            self.watching.abandon();
            self.number = None;
        }
    }

    pub(super) fn watching(&mut self) -> &mut Watching {
        &mut self.watching
    }

    pub(super) fn has_turn(&self) -> bool {
        self.watching.has_turn()
    }

    /// Makes `EXEC` fail, if the transaction is open.
    pub(super) fn spoil(&mut self) {
        if let Some(multi) = &mut self.multi {
            multi.spoil();
        }
    }

    /// `DISCARD`.
    pub(super) fn discard(&mut self) {
        self.unwatch();
        self.multi = None;
    }

    /// The turn for the `EXEC` of an open transaction: on the watched keys, or else on those that it `compares`. The connection was `opened` then.
    pub(super) async fn take_turn(
        &mut self,
        context: &Context,
        node: &Node,
        compares: &[Bytes],
        opened: Instant,
    ) -> Option<Turn> {
        self.multi.as_ref()?;
        if compares.is_empty() || self.has_watched() {
            return self.watching.end(node.key_turns(), context).await;
        }
        Box::pin(
            self.watching
                .wait_to_compare(node.key_turns(), context, compares, opened),
        )
        .await
    }

    pub(super) fn note_exec(&mut self, has_lost: bool) {
        self.watching.note_exec(has_lost);
    }

    /// Ends the connection's turn before a write outside its transaction, which might wait for that very turn.
    pub(super) fn give_way_to(&mut self, request: &[Bytes]) {
        if self.watching.has_turn() && self.is_outside() && self.may_write(request) {
            self.watching.give_way();
        }
    }

    /// Ends an open transaction for `EXEC`. Returns its queue, the watched keys, and the reply if a `WATCH` has failed.
    pub(super) fn end(&mut self) -> Option<(Multi, Vec<Condition>, Option<Reply>)> {
        let multi = self.multi.take()?;
        Some((
            multi,
            std::mem::take(&mut self.watched).conditions,
            self.refused_watch.take(),
        ))
    }

    pub(super) fn number(&self) -> Option<ClientsNumber> {
        self.number
    }

    pub(super) fn set_number(&mut self, number: Option<ClientsNumber>) {
        self.number = number;
    }

    pub(super) fn take_number(&mut self) -> Option<ClientsNumber> {
        self.number.take()
    }

    /// Whether a request may write data, change functions or publish messages.
    pub(super) fn may_write(&self, request: &[Bytes]) -> bool {
        let request = numbered::called(request).unwrap_or(request);
        let Some(name) = request.first() else {
            return false;
        };
        match (commands::find(name), table::find(name).map(|own| own.name)) {
            (Some(spec), _) => spec.may_write(),
            (None, Some("exec")) => self.multi.as_ref().is_some_and(Multi::may_write),
            (None, Some("commit")) => self.begun().is_some_and(Begun::has_effects),
            (None, Some(_)) => table::effect(request).is_write(),
            (None, None) => false,
        }
    }

    /// Makes the next `EXEC` run nothing and give this reply, unless an earlier `WATCH` has failed.
    pub(super) fn refuse_watch(&mut self, reply: Reply) {
        self.refused_watch.get_or_insert(reply);
    }

    /// `WATCH`: remembers the versions of keys. `EXEC` runs only if they are still the same.
    pub(super) async fn watch(
        &mut self,
        context: &Context,
        node: &Node,
        database: u16,
        names: &[Bytes],
    ) -> Reply {
        let keys: Vec<Bytes> = names.iter().map(|name| key_in(database, name)).collect();
        if self.watched.conditions.len() + keys.len() > WATCHED_KEYS_MAX {
            return Reply::err(format!(
                "ERR a connection may watch {WATCHED_KEYS_MAX} keys at the most"
            ));
        }
        let bytes = self.watched.bytes + keys.iter().map(Bytes::len).sum::<usize>();
        if bytes > WATCHED_BYTES_MAX || keys.iter().any(|key| key.len() > KEY_BYTES_MAX) {
            return Reply::err(format!(
                "ERR a key may have {KEY_BYTES_MAX} bytes at the most, and all that a connection watches {WATCHED_BYTES_MAX}"
            ));
        }
        let turn = self.watching.wait(node.key_turns(), context, &keys).await;
        match node.versions(context, &keys, true).await {
            Ok(conditions) => {
                self.watching.keep(node.key_turns(), turn);
                self.watched.add(conditions);
                Reply::ok()
            }
            Err(error) => {
                // The keys may have changed. Programs run their transaction again after nil, and that may succeed.
                self.refuse_watch(Reply::NilArray);
                Reply::err(error.to_string())
            }
        }
    }

    /// The versions of the watched keys. `None`: a `WATCH` was refused, or the keys have more than so many bytes.
    pub(super) fn watched(&self, bytes_max: usize) -> Option<&[Condition]> {
        let is_known = self.refused_watch.is_none() && self.watched.bytes <= bytes_max;
        is_known.then_some(&self.watched.conditions)
    }

    /// Goes on with versions from [`Transaction::watched`].
    pub(super) fn watch_again(&mut self, conditions: Vec<Condition>) {
        self.watched.add(conditions);
    }

    /// Replaces the versions of watched keys, which are lost, by a condition that never holds. Unlike after a refused `WATCH`, the next
    /// `EXEC` still goes to its coordinator, which knows whether an earlier copy has committed.
    pub(super) fn lose_watch(&mut self) {
        self.watched.add(vec![Condition::Pending {
            key: Bytes::new(),
            delivery: None,
        }]);
    }

    /// Whether the next `EXEC` depends on a `WATCH`, even a refused one.
    pub(super) fn has_watched(&self) -> bool {
        !self.watched.conditions.is_empty() || self.refused_watch.is_some()
    }

    pub(super) fn unwatch(&mut self) {
        self.watched = Watched::default();
        if !self.has_begun() {
            self.watching.abandon();
        }
        self.refused_watch = None;
    }
}
