//! The faults of shards, reply tables, the scheduler and two-phase commit.

/// Declares these faults together with those that it is given, since an enum has only one declaration.
macro_rules! with_faults_of_transactions {
    ($($others:tt)*) => {
        mutants! {
            $($others)*

            // ── Reads and runs on one shard
            /// A read does not wait for the decision of the transaction that holds its key.
            ReadsIgnoreLocks "reads-ignore-locks" "P1" Logs;
            /// A read ignores transactions that were prepared after it began, although it sees later writes.
            ReadsPassLaterLocks "reads-pass-later-locks" "P1" Nodes;
            /// A replica answers reads while it has dropped its keys to load a snapshot.
            ReadsSeeUnloaded "reads-see-unloaded" "P1" Snapshots;
            /// Transactions keep locking the keys for which a read waits.
            ReadsClaimNothing "reads-claim-nothing" "P7" Nodes;
            /// A write on one shard does not wait for the decision of the transaction that holds its key.
            RunsIgnoreLocks "runs-ignore-locks" "P1" Logs;
            /// A read treats a key as expired by the leader's clock, before the log has expired it.
            ExpiryByLocalClock "expiry-by-local-clock" "P6" Logs;
            /// Replicated time goes back when a new leader's clock is behind.
            ReplicatedTimeGoesBack "replicated-time-goes-back" "P6" Logs;
            /// A command finds keys that have expired.
            ExpiredKeysAreFound "expired-keys-are-found" "P6" Logs;
            /// A condition does not notice that its key has expired.
            WatchBlindToExpiry "watch-blind-to-expiry" "P6" Logs;
            /// WATCH on one shard: a request's conditions are not checked.
            ConditionsIgnoredAtRun "conditions-ignored-at-run" "P1" Logs;
            /// A write doesn't change the key's version.
            WritesKeepOldVersion "writes-keep-old-version" "P1" Logs;
            /// Transactions that are committed together don't see each other's writes.
            BatchForgetsWrites "batch-forgets-writes" "P1" Logs;
            /// A commit gives a key the version of its prepare, although an earlier write in that log entry has it.
            VersionUsedTwice "version-used-twice" "P1" Logs;
            /// A gateway remembers the version that its batch has given a key, but not the value.
            StampedValueLost "stamped-value-lost" "P1" Nodes;
            /// A gateway runs its transactions again if their home doesn't tell the outcome.
            SilentHomeTakenForAbort "silent-home-taken-for-abort" "P4" Nodes;
            /// A strict transaction is applied although one of its commands has failed.
            StrictErrorsApplied "strict-errors-applied" "P3" Logs;
            /// The fencing tokens of a lock don't rise from log entry to log entry.
            TokensRepeat "tokens-repeat" "P1" Logs;
            /// A lock is renewed for somebody who has lost it.
            LostLocksRenewed "lost-locks-renewed" "P1" Logs;
            /// A transaction is executed although the entry that it acknowledges is no longer pending for its consumer.
            AcknowledgementUnchecked "acknowledgement-unchecked" "P4" Queues;

            // ── The scheduler and its batches
            /// A batch is staged although one of its numbers is staged already.
            StagedMembersJoin "staged-members-join" "P4" Batches;
            /// A batch is staged although one of its numbers has an outcome.
            RecordedMembersJoin "recorded-members-join" "P4" Batches;
            /// A number is staged or aborted while a staged batch has it.
            ClaimsIgnored "claims-ignored" "P5" Batches;
            /// The commit of a batch records nothing under the numbers of its jobs.
            MembersUnrecorded "members-unrecorded" "P4" Batches;
            /// A snapshot lacks the numbers of staged batches.
            ClaimsLostInSnapshot "claims-lost-in-snapshot" "P4" Batches;
            /// A batch leaves out the numbers that gateways have given to forwarded jobs.
            ForwardedUnnumbered "forwarded-unnumbered" "P4" Batches;
            /// A shard commits the members of a batch although it knows their numbers.
            ShardMembersUnchecked "shard-members-unchecked" "P4" Batches;
            /// A later copy of a request goes to its coordinator without asking the shard at which the first copy may commit.
            ShortcutStaysOpen "shortcut-stays-open" "P4" Batches;
            /// A batch has numbers of several coordinators.
            CoordinatorsMixed "coordinators-mixed" "P4" Batches;
            /// A job joins a batch in which an earlier one names a key that it watches.
            WatchersJoinWriters "watchers-join-writers" "P1" Batches;
            /// A job runs in a batch in which an earlier script has found and written a key that it watches.
            WatchedWritesUnseen "watched-writes-unseen" "P1" Batches;
            /// The transactions of a batch become one entry of a feed.
            FeedJoinsTransactions "feed-joins-transactions" "P22" Batches;
            /// A strict job in a batch is committed although one of its commands has failed.
            SegmentsNeverStrict "segments-never-strict" "P22" Batches;
            /// A read whose replies were lost is answered with their placeholders.
            LostRepliesAnswered "lost-replies-answered" "P1" Batches;
            /// The messages of a batch are published shard by shard, and not job by job.
            MergedMessagesUnordered "merged-messages-unordered" "P15" Batches;
            /// The commit of a batch lacks the conditions of its jobs.
            WatchesLeftOut "watches-left-out" "P1" Batches;
            /// A batch starts on keys that another one of the same gateway has.
            BatchesShareKeys "batches-share-keys" "P7" Batches;
            /// A job that waits for several keys is overtaken on those that are free.
            WaitingJobsOvertaken "waiting-jobs-overtaken" "P7" Batches;
            /// A batch keeps its keys after it has ended.
            BatchKeepsKeys "batch-keeps-keys" "P7" Batches;
            /// A batch keeps its keys if the clients for which it lingers don't come back.
            BatchLingersForEver "batch-lingers-for-ever" "P7" Batches;
            /// The client of a numbered job is told that it had no effect before that is logged.
            FailureUnsettled "failure-unsettled" "P5" Batches;
            /// The jobs of a batch with an unknown outcome run again.
            UnknownJobsRunAgain "unknown-jobs-run-again" "P4" Batches;

            // ── The reply table
            /// A retried request is executed again.
            ReplyTableNeverConsulted "reply-table-never-consulted" "P4" Logs;
            /// A refusal or conflict is not recorded, so a retry may be executed after all.
            RefusalsNotRemembered "refusals-not-remembered" "P5" Logs;
            /// A late duplicate of a request that its session has finished is treated as new.
            FinishedNumbersRunAgain "finished-numbers-run-again" "P4" Logs;
            /// A session's replies are forgotten after a few milliseconds instead of minutes.
            SessionsForgottenEarly "sessions-forgotten-early" "P4" Logs;
            /// The watermark of an idle session is dropped, so a late duplicate is executed again.
            StraysExecuted "strays-executed" "P4" Logs;
            /// A full reply table drops live sessions, as under the rules of 0.3.0.
            LiveSessionsDropped "live-sessions-dropped" "P26" Sessions;
            /// A copy that arrives after its session was forgotten is executed again.
            HorizonIgnored "horizon-ignored" "P26" Sessions;
            /// A reply table doesn't tell that it may have forgotten a session.
            ForgottenTakenForNew "forgotten-taken-for-new" "P26" Sessions;
            /// A closed session loses its watermark although a copy of a request may still arrive.
            UndrainedSessionsEnd "undrained-sessions-end" "P26" Sessions;
            /// A session that moves with its slots counts as just used.
            MovedSessionsRenewed "moved-sessions-renewed" "P26" Sessions;
            /// All users that name the same session share it.
            SessionsShared "sessions-shared" "P4" Sessions;
            /// The first step of a resumable connection writes, so its session may end while another node has a copy of it.
            FirstStepWrites "first-step-writes" "P26" Nodes;
            /// A lane sends more than the other end has room for.
            WindowIgnored "window-ignored" "P29" Nodes;
            /// A node goes on counting the steps of a session as if none had run elsewhere.
            VisitKeepsNumber "visit-keeps-number" "P4" Nodes;
            /// A guest runs a step with the login and the database that its connection had earlier.
            GuestKeepsLogin "guest-keeps-login" "P29" Nodes;
            /// The proxy takes a step that a guest hasn't answered for one that hasn't run.
            LostVisitRenumbered "lost-visit-renumbered" "P4" Nodes;
            /// The proxy lets a write pass an abandoned one with the same key.
            AbandonedKeysUnheld "abandoned-keys-unheld" "P29" Nodes;
            /// A session ends although a write of its gateway has got no answer, and may still be executed.
            UnansweredWritesIgnored "unanswered-writes-ignored" "P26" Nodes;
            /// After the numbers of attempts have wrapped around, a refusal counts for later attempts too.
            WrapIgnored "wrap-ignored" "P26" Attempts;

            // ── First phase at a participant
            /// WATCH over several shards: a prepare doesn't check its conditions.
            ConditionsIgnoredAtPrepare "conditions-ignored-at-prepare" "P1" Logs;
            /// A prepare applies its writes at once instead of at the commit.
            IntentsAppliedAtPrepare "intents-applied-at-prepare" "P3" Logs;
            /// A participant votes yes after the transaction's deadline in replicated time.
            LatePrepareAccepted "late-prepare-accepted" "P3" Logs;
            /// A duplicate prepare is executed again instead of getting the same vote.
            PrepareExecutedTwice "prepare-executed-twice" "P4" Logs;
            /// A participant accepts a prepare for an attempt that it has already committed or aborted.
            FinishedAttemptPreparesAgain "finished-attempt-prepares-again" "P3" Logs;
            /// A refused attempt is not recorded, so a duplicate prepare may get a yes.
            YesAfterNo "yes-after-no" "P3" Logs;
            /// Wait-die lets a younger transaction wait for an older one: a deadlock until the deadline.
            YoungerWaitsForOlder "younger-waits-for-older" "P7" Logs;
            /// A read over several shards misses that an absent key was created and deleted meanwhile.
            AbsentIsUnchanged "absent-is-unchanged" "P1" Logs;
            /// The leader renews the condition of a watched key that was created and deleted meanwhile.
            WrittenWatchRenewed "written-watch-renewed" "P1" Logs;
            /// Requests that wait for a lock are not woken when it is released.
            FreedLocksWakeNobody "freed-locks-wake-nobody" "P7" Logs;
            /// A lock on a whole shard ignores existing locks on its keys.
            WholeLockSeesNoKeys "whole-lock-sees-no-keys" "P1" Logs;

            // ── Second phase at a participant
            /// An abort applies the intent.
            AbortAppliesIntent "abort-applies-intent" "P3" Logs;
            /// A late abort overwrites the record that an attempt was committed.
            AbortAfterCommit "abort-after-commit" "P3" Logs;
            /// An aborted transaction keeps its locks.
            AbortKeepsLocks "abort-keeps-locks" "P7" Logs;

            /// A participant drops its vote at the commit, so later inquiries find none.
            VoteForgottenAtCommit "vote-forgotten-at-commit" "P3" Logs;
            /// A participant drops its vote at the deadline.
            VoteForgottenAtDeadline "vote-forgotten-at-deadline" "P3" Logs;
            /// A participant drops its vote without checking whether the attempt is still staged.
            VoteForgottenWhileStaged "vote-forgotten-while-staged" "P3" Logs;

            // ── Snapshots
            /// Locks are missing from snapshots.
            LocksLostInSnapshot "locks-lost-in-snapshot" "P1" Logs;
            /// Prepared transactions are missing from snapshots.
            IntentsLostInSnapshot "intents-lost-in-snapshot" "P3" Logs;
            /// The reply table is missing from snapshots.
            RepliesLostInSnapshot "replies-lost-in-snapshot" "P4" Logs;
            /// Requests that wait for locks are missing from snapshots.
            ParkedLostInSnapshot "parked-lost-in-snapshot" "P7" Logs;
            /// Finished attempts are missing from snapshots.
            FinishedLostInSnapshot "finished-lost-in-snapshot" "P3" Logs;
            /// Votes for committed attempts are missing from snapshots.
            VotesLostInSnapshot "votes-lost-in-snapshot" "P3" Logs;
            /// Expiry times are missing from snapshots.
            ExpiriesLostInSnapshot "expiries-lost-in-snapshot" "P6" Logs;
            /// Replicated time is missing from snapshots and restarts at zero.
            TimeLostInSnapshot "time-lost-in-snapshot" "P6" Logs;
            /// Commits that participants have not acknowledged are missing from a coordinator's snapshots.
            CommitsLostInSnapshot "commits-lost-in-snapshot" "P3" Logs;
            /// Decisions are missing from a coordinator's snapshots.
            OutcomesLostInSnapshot "outcomes-lost-in-snapshot" "P5" Logs;

            /// A participant answers an inquiry with no, but still accepts the prepare afterwards.
            InquiryRefusesNothing "inquiry-refuses-nothing" "P3" Logs;

            // ── The coordinator's log
            /// A second decision replaces the first.
            DecidedTwice "decided-twice" "P3" Logs;
            /// The commit of a staged attempt is refused because its session has already finished the request.
            FinishedSessionsUnstage "finished-sessions-unstage" "P3" Logs;
            /// A staged attempt is aborted or replaced although no participant has refused it.
            StagedAbortedUnasked "staged-aborted-unasked" "P3" Logs;
            /// A commit is accepted although it reaches the log after its deadline.
            CommitPastDeadline "commit-past-deadline" "P3" Logs;
            /// A retired commit is forgotten while its gateway may still ask.
            OutcomeForgottenWhenRetired "outcome-forgotten-when-retired" "P5" Logs;

            // ── The coordinator's leader
            /// An attempt that all participants have prepared is committed without being staged in the log.
            CommitWithoutRecord "commit-without-record" "P3" Logs;
            /// The commit is answered before the attempt is staged in the log.
            AnswerBeforeRecord "answer-before-record" "P2" Logs;
            /// The first yes decides, without the other participants' votes.
            FirstYesDecides "first-yes-decides" "P3" Logs;
            /// A leader treats "too late" as a refusal, although its successor may have committed the attempt.
            LateTakenForRefusal "late-taken-for-refusal" "P5" Logs;
            /// Votes for an aborted attempt count for the next one.
            StaleVotesCount "stale-votes-count" "P3" Logs;
            /// Attempt numbers restart with each submission, so the id of an aborted attempt is reused.
            AttemptNamesReused "attempt-names-reused" "P3" Logs;
            /// A record is retired when the first participant has acknowledged it.
            RetiredAfterFirstAck "retired-after-first-ack" "P3" Logs;
            /// A new leader does not take over the commits that its predecessor has recorded.
            NewLeaderForgetsCommits "new-leader-forgets-commits" "P7" Logs;
            /// A query about an unknown attempt is answered with abort, but no abort is logged.
            RecoveryAbortsUnlogged "recovery-aborts-unlogged" "P3" Logs;
            /// The next transaction in line for a key is not started.
            LaneNeverFreed "lane-never-freed" "P7" Logs;

            // ── The gateway's part
            /// Commands that ran outside the log are committed even if the data they read has changed.
            OptimisticWithoutConditions "optimistic-without-conditions" "P1" Logs;
            /// A watched key is not checked on a shard where the transaction has no commands.
            PlanDropsLoneConditions "plan-drops-lone-conditions" "P1" Logs;
            /// A transaction over several shards is committed although the lock that it requires is lost.
            LocksBindOneShard "locks-bind-one-shard" "P1" Logs;
            /// `IFEQ` and the other conditions of `EXEC` hold for any key that exists.
            ValuesUncompared "values-uncompared" "P1" Nodes;
            /// After `BEGIN`, a further key is read without a check that the earlier ones are unchanged.
            DraftsUnvalidated "drafts-unvalidated" "P1" Nodes;
            /// After `BEGIN`, a key counts as unchanged if the gateway's own replica knows of no change.
            MomentByReplica "moment-by-replica" "P1" Nodes;
            /// After a write to a value at another node, a transaction goes on with the value from before.
            RemoteWritesUnseen "remote-writes-unseen" "P1" Nodes;
            /// A batch takes the copy of a remote value that an earlier one has left, although the key has a newer version.
            KeptCopyUnchecked "kept-copy-unchecked" "P1" Nodes;
            /// `COMMIT` checks only the keys that the transaction writes, which allows write skew.
            OnlyWritesChecked "only-writes-checked" "P1" Nodes;
            /// After `BEGIN`, a transaction has a turn only on the first disputed keys that it reads.
            TurnsNeverWiden "turns-never-widen" "P28" Nodes;
            /// A resumable connection goes on outside its transaction after a failover.
            LostBeginForgotten "lost-begin-forgotten" "P14" Nodes;
            /// After a failover, `COMMIT` reports an abort without asking whether an earlier copy has committed.
            LostCommitUnasked "lost-commit-unasked" "P4" Nodes;
        }
    };
}

pub(super) use with_faults_of_transactions;
