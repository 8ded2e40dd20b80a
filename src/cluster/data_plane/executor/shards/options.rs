//! How a request is sent, apart from its commands.

use std::time::Duration;

use tokio::time::Instant;

use crate::data_plane::executor::context::Context;
use crate::data_plane::executor::time_limit::{Span, TimeLimit};
use crate::data_plane::tracking::Authors;
use crate::rpc::sent::Sent;
use crate::rpc::work_time::time_for_commands;
use quorate_base::{GroupId, RequestId};
use quorate_machine::{Command, Mode};
use quorate_txn::Execution;

#[derive(Clone, Copy)]
pub(crate) struct WriteOptions<'a> {
    pub context: &'a Context,
    /// The tracking clients among the jobs of a batch, if there are any.
    pub authors: Option<&'a Authors>,
    /// The client's number (idempotency key), and the watermark below which its numbers are finished.
    pub id: Option<(RequestId, u64)>,
    pub mode: Mode,
    /// Time that the commands need in addition to the usual timeout.
    pub more: Duration,
    pub began: Instant,
    pub deadline: Instant,
}

impl<'a> WriteOptions<'a> {
    /// For commands without a client's number.
    pub(crate) fn new<'c>(
        commands: impl IntoIterator<Item = &'c Command, IntoIter: Clone>,
        mode: Mode,
        limit: &mut TimeLimit<'a>,
    ) -> WriteOptions<'a> {
        let more = time_for_commands(commands);
        let Span { began, deadline } = limit.span(more);
        WriteOptions {
            context: limit.context,
            authors: None,
            id: None,
            mode,
            more,
            began,
            deadline,
        }
    }

    pub(crate) fn of(request: &Execution, limit: &mut TimeLimit<'a>) -> WriteOptions<'a> {
        // A leader recognizes a woken client's blocking command only in `Mode::Each`, and would otherwise hold it back like any write.
        let mode = if request.id.is_some() && request.is_blocking() && !request.spans_slots() {
            Mode::Each
        } else if request.is_all_or_nothing() {
            Mode::Strict
        } else {
            Mode::Together
        };
        WriteOptions {
            id: request.id,
            ..WriteOptions::new(&request.commands, mode, limit)
        }
    }

    /// Whether the number can't be left to a bundle: the client has chosen it, or tracking needs it first ([`WriteOptions::note_number`]).
    pub(super) fn needs_number_first(&self) -> bool {
        self.id.is_some() || self.authors.is_some() || self.context.tracking.is_some()
    }

    /// To be called with a request's number. Tracking clients have to know it before a source can report the writes.
    pub(super) fn note_number(&self, id: RequestId) {
        self.authors.inspect(|authors| authors.numbered(id));
        self.context
            .tracking
            .as_ref()
            .inspect(|client| client.numbered(id));
        self.context.sent.note(Sent::Write(id));
    }

    /// To be called when the request is committed, before its clients are answered.
    pub(super) fn note_written<'c>(
        &self,
        id: RequestId,
        parts: impl Iterator<Item = (GroupId, &'c [Command])>,
    ) {
        self.authors.inspect(|authors| authors.wrote());
        if let Some(client) = &self.context.tracking {
            client.wrote(id, parts);
        }
    }
}
