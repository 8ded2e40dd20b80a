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
use crate::request::{Condition, Mode, Refusal, Response};
use crate::rules::Rules;
use quorate_base::{Mutant, mutant};

impl Shard {
    /// Runs commands as part of the current log entry, if the conditions hold.
    pub(crate) fn run(
        &mut self,
        commands: &[Command],
        conditions: &[Condition],
        mode: Mode,
        applying: &mut Applying,
    ) -> Response {
        if self.is_moved(commands, conditions, false) || Yield::Later.is_in(conditions) {
            return Response::Refused(Refusal::Moved);
        }
        let Some(room) = self.room_for(commands, conditions, applying) else {
            return Response::Refused(Refusal::Moved);
        };
        self.drop_expired_fields_of(conditions, applying.version);
        if !self.may_run(conditions) {
            return Response::Conflict;
        }
        let (version, time, seed) = (applying.version, self.head.time, applying.seed);
        if let Some(failed) = applying
            .left_out(commands, conditions, self.keyspace.rules)
            .filter(|_| mode != Mode::Each)
            .or_else(|| Yield::failure(conditions))
        {
            return Response::Failed(failed);
        }
        self.note_script_time(conditions, applying.time);
        let publishes = self.keyspace.interest.notices.publishes();
        let is_bounded = self.keyspace.rules >= Rules::WHOLE_REPLIES;
        if !self.may_roll_back(commands, mode, room) {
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
                return Response::Refused(Refusal::Moved);
            }
            return Response::Replies(replies);
        }
        let mut view = Overlay::new(&self.keyspace, time, seed);
        view.grants = self.keyspace.grants.within(version);
        view.record(publishes);
        view.room = room;
        let replies = match replies::of_buffered(commands, conditions, &mut view) {
            Ok(replies) => replies,
            Err(_) if defers(&view) => return Response::Refused(Refusal::Moved),
            Err(failed) => return Response::Failed(failed),
        };
        applying.spend(&view);
        let notices = view.take_published();
        let (writes, grants) = (view.writes, view.grants);
        if let Some(failed) = failed(mode == Mode::Strict, commands, &replies) {
            return Response::Failed(failed);
        }
        self.keyspace.grants = grants;
        self.keyspace.interest.notices.tell(notices);
        self.write(writes, version);
        Response::Replies(replies)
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
