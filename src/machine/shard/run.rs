//! Runs the commands of a request on a shard.

use super::Applying;
use super::Shard;
use super::replies;
use super::room::defers;
use super::strict::failed;
use super::yielding::Yield;
use crate::Room;
use crate::commands::Command;
use crate::overlay::{Done, Overlay};
use crate::request::{Condition, Mode, Refusal, Response, Terms};
use crate::rules::Rules;
use crate::segments::Segment;
use quorate_base::{Mutant, RetryReason, mutant};

impl Shard {
    /// Runs commands as part of the current log entry, if the conditions hold and its members are new.
    pub(crate) fn run(
        &mut self,
        commands: &[Command],
        terms: &Terms,
        mode: Mode,
        applying: &mut Applying,
    ) -> Response {
        let members = terms.options.members();
        if let Some(failed) = self.used_among(members) {
            return Response::Failed(failed);
        }
        let response = self.run_commands(commands, terms, mode, applying);
        if let Response::Replies(replies) = &response {
            self.record_members(members, commands, replies);
        }
        response
    }

    fn run_commands(
        &mut self,
        commands: &[Command],
        terms: &Terms,
        mode: Mode,
        applying: &mut Applying,
    ) -> Response {
        let Terms { conditions, options } = terms;
        let room = match self.admit(commands, terms, applying) {
            Ok(room) => room,
            Err(reason) => return Response::Refused(Refusal::Again(reason)),
        };
        self.drop_expired_fields_of(conditions, applying.version);
        if !self.may_run(conditions) {
            let again = self.doubt_about(terms).map(Refusal::Again);
            return again.map_or(Response::Conflict, Response::Refused);
        }
        applying.renew_seed(self.keyspace.rules);
        let (version, time, seed) = (applying.version, self.head.time, applying.seed);
        if let Some(failed) = applying
            .left_out(commands, options, self.keyspace.rules)
            .filter(|_| mode != Mode::Each)
            .or_else(|| Yield::failure(options))
        {
            return Response::Failed(failed);
        }
        self.note_script_time(options, applying.time);
        let publishes = self.keyspace.interest.notices.publishes();
        let is_bounded = self.keyspace.rules >= Rules::WHOLE_REPLIES;
        if !self.may_roll_back(commands, mode, room) && !self.tells_apart(options.segments()) {
            let mut view = Overlay::direct(&mut self.keyspace, version, time, seed);
            view.record(publishes);
            view.room = room;
            let replies = match mode {
                _ if !is_bounded => replies::truncated(commands, &mut view, applying.full),
                Mode::Each => replies::of_first(commands, &mut view, applying.full),
                Mode::Together | Mode::Strict => replies::of_all(commands, &mut view),
            };
            applying.spend(&view);
            let is_deferred = replies.is_empty() && defers(&view);
            let notices = view.take_published();
            let done = view.done();
            self.keyspace.interest.notices.tell(notices);
            self.note_done(done, version);
            if is_deferred {
                return Response::Refused(Refusal::Again(self.no_room()));
            }
            return Response::Replies(replies);
        }
        self.run_buffered(commands, terms, mode, room, applying)
    }

    /// The room for a request that is about to run or to be prepared.
    ///
    /// # Errors
    /// It has to be sent again.
    pub(super) fn admit(
        &self,
        commands: &[Command],
        terms: &Terms,
        applying: &mut Applying,
    ) -> Result<Room, RetryReason> {
        if self.is_moved(commands, &terms.conditions, false) {
            return Err(RetryReason::Moved);
        }
        if Yield::Later.is_in(&terms.options) {
            return Err(self.keyspace.rules.retry(RetryReason::Yielded));
        }
        self.room_for(commands, &terms.options, applying)
            .ok_or(self.no_room())
    }

    pub(super) fn no_room(&self) -> RetryReason {
        self.keyspace.rules.retry(RetryReason::NoRoom)
    }

    fn run_buffered(
        &mut self,
        commands: &[Command],
        terms: &Terms,
        mode: Mode,
        room: Room,
        applying: &mut Applying,
    ) -> Response {
        let version = applying.version;
        let mut view = Overlay::new(&self.keyspace, self.head.time, applying.seed);
        view.grants = self.keyspace.grants.within(version);
        view.record(self.keyspace.interest.notices.publishes());
        view.room = room;
        let ran = match replies::of_buffered(commands, &terms.options, &mut view) {
            Ok(ran) => ran,
            Err(_) if defers(&view) => return Response::Refused(Refusal::Again(self.no_room())),
            Err(failed) => return Response::Failed(failed),
        };
        applying.spend(&view);
        let (writes, grants) = (view.writes, view.grants);
        if let Some(failed) = failed(mode == Mode::Strict, commands, &ran.replies) {
            return Response::Failed(failed);
        }
        self.keyspace.grants = grants;
        self.keyspace
            .interest
            .notices
            .tell(ran.published.into_iter().flat_map(|(_, some)| some).collect());
        self.keyspace.open.is_captured = ran.changes.is_some();
        self.write_as(writes, version, version);
        match ran.changes {
            Some(changes) => self.keyspace.end_segments(changes),
            None => {
                self.keyspace.capture_messages(commands);
                self.keyspace.end_transaction(None, None);
            }
        }
        Response::Replies(ran.replies)
    }

    /// Whether it matters where these segments end.
    fn tells_apart(&self, segments: &[Segment]) -> bool {
        segments
            .iter()
            .any(|segment| segment.is_strict || !self.keyspace.queues.is_empty())
    }

    /// Whether the commands have to write to a buffer.
    fn may_roll_back(&self, commands: &[Command], mode: Mode, room: Room) -> bool {
        match mode {
            Mode::Each => false,
            Mode::Together => {
                room != Room::UNLIMITED
                    || self.keyspace.rules >= Rules::WHOLE_REPLIES
                        && replies::may_be_too_large(commands, &self.keyspace)
            }
            Mode::Strict => true,
        }
    }

    /// Records what direct writes have changed.
    pub(super) fn note_done(&mut self, done: Done, version: u64) {
        if done.changed {
            self.head.note_write(version);
            self.head
                .removals
                .note_buckets(done.flushed, done.removed, version);
        }
    }

    /// Whether a request with these conditions may be executed.
    fn may_run(&self, conditions: &[Condition]) -> bool {
        mutant::is(Mutant::ConditionsIgnoredAtRun) || self.hold(conditions)
    }
}
