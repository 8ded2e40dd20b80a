//! Mutation testing: deliberate faults that the simulations have to find (`docs/testing.md`). `mutant/declaring.rs` tells how to plant one.
//!
//! In release builds without the feature `mutants`, [`is`] is always `false` and the compiler removes the faults. In others, [`activate`]
//! selects one fault for the whole process.
//!
//! Each fault names the promise of `src/ARCHITECTURE.md` that it breaks first.

#[cfg(any(feature = "mutants", debug_assertions))]
mod active;
mod declaring;
mod hunt;
#[cfg(not(any(feature = "mutants", debug_assertions)))]
mod inactive;
mod of_transactions;

#[cfg(any(feature = "mutants", debug_assertions))]
pub use active::{activate, deactivate, is};
use declaring::mutants;
pub use hunt::Hunt;
#[cfg(not(any(feature = "mutants", debug_assertions)))]
pub use inactive::is;
use of_transactions::with_faults_of_transactions;

with_faults_of_transactions! {
    /// No effect: not planted anywhere. Shows that the hunt can fail.
    Inert "inert" "none" Nobody;

    // ── Whole nodes
    /// The journal is written and never synced.
    SyncSkipped "sync-skipped" "P2" Nodes;
    /// A replica acknowledges entries before they are written.
    AcknowledgedBeforeWrite "acknowledged-before-write" "P2" Nodes;
    /// A vote is acknowledged before it is on disk.
    VoteNotWaitedFor "vote-not-waited-for" "P2" Nodes;
    /// A leader answers reads without confirming its leadership with a quorum.
    ReadWithoutQuorum "read-without-quorum" "P1" Nodes;
    /// A leader without a quorum goes on with its heartbeats, so the followers that hear them elect no other.
    HeartbeatsWithoutQuorum "heartbeats-without-quorum" "P9" Nodes;
    /// Followers replace a leader without a grace period if its link breaks a second time.
    GraceOnlyOnce "grace-only-once" "P9" Nodes;
    /// A lease holder reads the writes of a transaction that may still be aborted.
    ReadsSeeUndecided "reads-see-undecided" "P1" Nodes;
    /// A voter votes after a restart without waiting for a lease that it may have granted.
    LeaseForgottenAtRestart "lease-forgotten-at-restart" "P1" Nodes;
    /// A voter changes its vote without waiting for its promises, so a follower's lease outlives its leader.
    LeaseOutlivesLeader "lease-outlives-leader" "P1" Nodes;
    /// A leader commits an entry that a lease holder has not received.
    CommitIgnoresHolders "commit-ignores-holders" "P1" Nodes;
    /// A lease holder answers a read although it has received an entry that changes the key.
    ReceivedEntryIgnored "received-entry-ignored" "P1" Nodes;
    /// A follower that has restarted, or had no lease, takes its own log for all that is committed.
    LeaseKeptOverRestart "lease-kept-over-restart" "P1" Nodes;
    /// A lease holder answers reads of slots that have left its shard.
    LeaseKeptAfterSlotsLeft "lease-kept-after-slots-left" "P1" Nodes;
    /// A holder uses its lease for as long as it was promised, although its clock may be slow.
    LeaseWithoutMargin "lease-without-margin" "P1" Nodes;
    /// A holder counts its lease from when it reads the answer, although it may have been paused since its request.
    LeaseCountedFromAnswer "lease-counted-from-answer" "P1" Nodes;
    /// The voters change without a joint configuration, so a leader commits alone while its last follower holds a lease.
    JointConfigurationSkipped "joint-configuration-skipped" "P1" Nodes;
    /// A lease holder answers a read of a key that a received entry locks.
    HolderIgnoresPrepares "holder-ignores-prepares" "P1" Logs;
    /// A lease holder answers a read of a key that a parked request may have written.
    HolderIgnoresParked "holder-ignores-parked" "P1" Logs;
    /// Any node answers reads from its own state.
    ReadAnywhere "read-anywhere" "P1" Nodes;
    /// A follower answers reads without asking the leader for the read index.
    FollowerReadsUnasked "follower-reads-unasked" "P1" Nodes;
    /// A leader that restarts answers reads as if it were still the leader.
    FoundVoteLeads "found-vote-leads" "P1" Nodes;
    /// After a change of a group's members, reads are still confirmed by a majority of the old ones.
    OldQuorumCounted "old-quorum-counted" "P1" Nodes;
    /// A learner answers reads, and its vote counts for the leader that confirms them.
    LearnerConfirmsReads "learner-confirms-reads" "P1" Nodes;
    /// A replica that was removed from a node and comes back may vote a second time in a term.
    VoteForgottenOnRemoval "vote-forgotten-on-removal" "P2" Nodes;
    /// A change of the users is acknowledged although nodes that are cut off with a shard's quorum go on with the older ones.
    UsersIgnoreShards "users-ignore-shards" "P18" Nodes;
    /// A node that restarts with an edit of its config applies it, although another node has done so before a later command.
    ConfigEditRepeated "config-edit-repeated" "P18" Nodes;
    /// Nodes recognise each other only by the password, so one that has missed its change is cut off.
    MemberKeyUnused "member-key-unused" "P9" Nodes;
    /// A new node serves before it has stored the member key, so a restart with another password cuts it off.
    ServesWithoutMemberKey "serves-without-member-key" "P9" Nodes;
    /// A start takes a password for a new edit of the config, although the cluster has had and replaced it since the last start.
    ReplacedLoginsForgotten "replaced-logins-forgotten" "P18" Nodes;
    /// A node serves in a cluster that the release before has never finalized, under rules that its code doesn't expect.
    ServesUnderOldRules "serves-under-old-rules" "P11" Nodes;
    /// A node that knows of no users serves its clients without a confirmation that there are none.
    OpenNodesNeverDoubt "open-nodes-never-doubt" "P18" Nodes;
    /// A node sets its damaged files aside although too few of its peers are there to refill it.
    RepairWithoutPeers "repair-without-peers" "P2" Nodes;
    /// The second node of a cluster takes the only replicas of half of the groups.
    SecondNodeTakesHalf "second-node-takes-half" "P23" Nodes;
    /// An empty node that takes the id of a member counts as having that member's data.
    TakenPlaceNotRefilled "taken-place-not-refilled" "P23" Nodes;
    /// A new node is caught up although the node that it replaces still has replicas.
    NewNodeReadyAtOnce "new-node-ready-at-once" "P23" Nodes;
    /// An emptied first node keeps its new cluster when the nodes with the data return.
    ClaimIgnored "claim-ignored" "P23" Nodes;
    /// A node is linked although its data directory is from before its last refill.
    OldVolumeAccepted "old-volume-accepted" "P23" Nodes;
    /// A node is linked although its journal ends before a position that it has told a peer.
    ShortJournalAccepted "short-journal-accepted" "P2" Nodes;
    /// The survivors of a recovery don't tell the lost nodes that their cluster has been replaced.
    ReplacedClusterUntold "replaced-cluster-untold" "P27" Nodes;
    /// A node forgets the journal positions of its peers when it restarts.
    PositionsForgotten "positions-forgotten" "P2" Nodes;
    /// A node that is alone in its cluster map doesn't ask the nodes that claim it whether the cluster has grown since.
    ClaimantsUnasked "claimants-unasked" "P2" Nodes;
    /// A cluster grows from a node that would create another one on an empty disk.
    CreatorAdmitsNodes "creator-admits-nodes" "P27" Nodes;
    /// An empty node joins any cluster that dials its address.
    EmptyNodeTrustsAnyPeer "empty-node-trusts-any-peer" "P27" Nodes;
    /// Empty nodes create a cluster although a node of their config has not answered.
    SilenceTakenForEmpty "silence-taken-for-empty" "P27" Nodes;
    /// An empty node whose config names no other creates a cluster before an unanswered call to it can be repeated.
    FirstNodeListensBriefly "first-node-listens-briefly" "P27" Nodes;
    /// An empty node whose seeds don't answer joins any cluster that claims it.
    AnyClaimFollowed "any-claim-followed" "P27" Nodes;
    /// A second process of a node replaces the links of the first.
    CopyLinked "copy-linked" "P27" Nodes;
    /// A second process of a node gets its address into the cluster map.
    CopyAnnounced "copy-announced" "P27" Nodes;
    /// A node that has lost its disk follows a leader of any term.
    EmptiedNodeTakesAnyTerm "emptied-node-takes-any-term" "P2" Nodes;
    /// A node that has lost its disk takes the highest term of a majority, although a candidate may still count on its vote.
    TermWithoutEntry "term-without-entry" "P2" Nodes;
    /// A replica that comes back to a node that has lost its disk meanwhile follows a leader of any term.
    NewReplicaTakesAnyTerm "new-replica-takes-any-term" "P2" Nodes;
    /// A node that joins gets the id of one that was removed.
    IdUsedAgain "id-used-again" "P2" Nodes;
    /// One replica loses the writes of some entries.
    OneReplicaDiffers "one-replica-differs" "P8" Nodes;
    /// One node uses another ring than the others to find a key's shard.
    StaleRing "stale-ring" "P1" Nodes;
    /// A gateway's requests have no ids, so a retry is executed again.
    RequestsUnnumbered "requests-unnumbered" "P4" Nodes;
    /// The writes of a bundle all get its first number, so only one of them is executed.
    BundleSharesNumber "bundle-shares-number" "P4" Nodes;
    /// Joined writes whose outcome is unknown are sent again one by one.
    UnknownJoinedWriteSplit "unknown-joined-write-split" "P4" Nodes;
    /// A numbered script or EXEC is recorded on the shard that it writes to instead of the group chosen by its number.
    RecordsFollowKeys "records-follow-keys" "P4" Both;
    /// An unknown outcome is reported to the client as a refusal.
    UnknownToldAsRefused "unknown-told-as-refused" "P5" Nodes;

    // ── Pipelines
    /// The commands of a pipeline go to all their shards at once.
    PipelinesUnordered "pipelines-unordered" "P12" Nodes;
    /// The reads of a pipeline count although their keys have changed while the shards were asked.
    PipelineReadsUnchecked "pipeline-reads-unchecked" "P12" Nodes;
    /// The writes of a pipeline run although an earlier command has failed.
    WritesFollowFailure "writes-follow-failure" "P12" Nodes;
    /// A gateway keeps sending the write of a client that has given up.
    AbandonedWritesResent "abandoned-writes-resent" "P12" Nodes;
    /// All parts of a joined write fail when one of their clients gives up.
    JoinedWriteAbandonedByOne "joined-write-abandoned-by-one" "P12" Nodes;
    /// A coordinator keeps preparing the transaction of a client that has given up.
    AbandonedTransactionsGoOn "abandoned-transactions-go-on" "P12" Nodes;
    /// A leader without a quorum queues writes behind its entries in flight.
    QueuedWithoutQuorum "queued-without-quorum" "P12" Nodes;
    /// A node runs the writes that have arrived while it stood still.
    StallsUnnoticed "stalls-unnoticed" "P12" Nodes;

    /// A blocking command replies nil at its timeout without asking its shards.
    NilUnasked "nil-unasked" "P1" Nodes;
    /// EXEC runs although its WATCH was refused.
    RefusedWatchForgotten "refused-watch-forgotten" "P14" Nodes;

    // ── Blocked clients
    /// A plain write takes the element of a client that was woken for it.
    WritesOvertakeBlocked "writes-overtake-blocked" "P19" Nodes;
    /// A script or a transaction takes the element of a client that was woken for it.
    TransactionsOvertakeBlocked "transactions-overtake-blocked" "P19" Nodes;
    /// A pipeline over shards pushes and pops in one step, although a client waits for the key.
    PipelinesHidePushes "pipelines-hide-pushes" "P19" Nodes;
    /// Scripts that push and pop share a commit, although a client waits for the key.
    BatchesHidePushes "batches-hide-pushes" "P19" Nodes;
    /// A batch doesn't tell that one of its jobs has taken the stream entry that another has added.
    BatchesHideEntries "batches-hide-entries" "P19" Nodes;
    /// The leader doesn't expect the elements that a prepared `SWAPDB` brings.
    SwapsHideElements "swaps-hide-elements" "P19" Nodes;
    /// A push doesn't wait although it only replaces the element of a woken client.
    PushesReplaceElements "pushes-replace-elements" "P19" Nodes;

    // ── Loans
    /// Elements whose gateway has died never return.
    LoansNeverReclaimed "loans-never-reclaimed" "P24" Nodes;
    /// Elements return although their reply was sent.
    LoansNeverConfirmed "loans-never-confirmed" "P24" Nodes;
    /// A gateway tells no other node of a delivery before it is logged.
    DeliveriesUntold "deliveries-untold" "P24" Nodes;
    /// A reply that comes late, or is the record of an earlier copy, is sent although its elements may have returned.
    LateRepliesUnclaimed "late-replies-unclaimed" "P24" Nodes;
    /// A proxy's loan is confirmed when the node's socket has taken the reply.
    ProxyLoansConfirmedUnseen "proxy-loans-confirmed-unseen" "P24" Nodes;
    /// The next node of a resumable connection confirms none of its earlier loans.
    ResumedLoansUnconfirmed "resumed-loans-unconfirmed" "P24" Nodes;

    // ── Eviction
    /// A held lock is evicted like any other key.
    LocksEvicted "locks-evicted" "P25" Evictions;
    /// Eviction ignores a new prefix until its keys are counted.
    ProtectedOnlyOnceCounted "protected-only-once-counted" "P25" Evictions;
    /// A key that is written during a count is counted twice, so that evictable keys seem to be gone.
    WritesCountedTwice "writes-counted-twice" "P25" Evictions;
    /// A leader logs the evictions of a node with outdated settings.
    EvictionsUnchecked "evictions-unchecked" "P25" Evictions;
    /// `FLUSHDB` removes reserved keys.
    ReservedKeysFlushed "reserved-keys-flushed" "P25" Evictions;

    // ── Large replies
    /// A write runs although its reply is too large to be sent.
    LargeReplyUnchecked "large-reply-unchecked" "P13" Replies;
    /// A transaction commits although the replies of its shards are too large together.
    LargeVotesCommit "large-votes-commit" "P13" Replies;
    /// The replies of a read that takes locks are stored like those of a write.
    ReadsRecorded "reads-recorded" "P22" Replies;

    // ── Time in scripts
    /// A script's time ignores that of the script whose writes it reads.
    ScriptTimeUnseen "script-time-unseen" "P1" Nodes;
    /// A script after `BEGIN` gets the time of the node's last script.
    DraftTimeStandsStill "draft-time-stands-still" "P1" Nodes;
    /// The TTLs of a script count from its gateway's clock.
    TtlsByGatewayClock "ttls-by-gateway-clock" "P6" Nodes;
    /// The time that a script has seen makes keys expire.
    ScriptTimeExpiresKeys "script-time-expires-keys" "P6" Nodes;

    // ── Commits at a given time
    /// A commit that has run as of some time is accepted at any.
    CommitTimeUnchecked "commit-time-unchecked" "P6" Expiries;
    /// A leader doesn't wait for the time of such a commit, so it hardly ever succeeds.
    CommitTimeIgnored "commit-time-ignored" "P7" Nodes;
    /// A sweep hides the writes before it from a commit that has read the whole shard.
    SweepsHideWrites "sweeps-hide-writes" "P1" Expiries;
    /// A commit that has read a hash with expiring fields is accepted whatever has happened to the hash.
    DigestUnchecked "digest-unchecked" "P1" Expiries;

    // ── One time on all shards
    /// Each shard counts the TTLs of a transaction from its own time.
    ShardsCountOwnTime "shards-count-own-time" "P1" Nodes;
    /// A transaction commits although a key has expired between the prepares of its shards.
    ValidityIgnored "validity-ignored" "P1" Nodes;
    /// After that, the next attempt doesn't ask the leaders to wait for its time.
    SharedTimeUnawaited "shared-time-unawaited" "P28" Expiries;

    // ── Reservations
    /// Coordinators hold no transactions back for a script on all keys, so it hardly ever succeeds beside them.
    CoordinatorsUnreserved "coordinators-unreserved" "P7" Nodes;

    // ── The order of messages
    /// A shard answers, or votes, before the messages of its earlier writes are delivered.
    AnswersOvertakeMessages "answers-overtake-messages" "P15" Nodes;
    /// A coordinator lets a transaction's keys be unlocked before its messages are delivered.
    UnlockedBeforeMessages "unlocked-before-messages" "P15" Nodes;
    /// `SUBSCRIBE` is confirmed before the other nodes know of it.
    SubscriptionUnannounced "subscription-unannounced" "P15" Nodes;
    /// A new leader takes it that the one before has delivered the messages of all its entries.
    FailedLeaderTrusted "failed-leader-trusted" "P15" Nodes;
    /// A coordinator logs a commit before its messages are delivered.
    RecordedBeforeMessages "recorded-before-messages" "P15" Nodes;
    /// A leader hands over before its messages are delivered.
    TransferredBeforeMessages "transferred-before-messages" "P15" Nodes;

    // ── The gateway's part, again
    /// A gateway that has asked two leaders trusts the second one's "no".
    NoBelievedAfterAskingTwice "no-believed-after-asking-twice" "P5" Logs;

    // ── Slots that move from one shard to another
    /// A shard goes on to serve slots that it has released.
    SlotServedByTwo "slot-served-by-two" "P1" Moves;
    /// A shard releases slots while a prepared transaction touches them.
    ReleasedWhilePrepared "released-while-prepared" "P3" SlotsAndLogs;
    /// The copy of a slot is accepted although it differs from the original.
    SealedUnchecked "sealed-unchecked" "P2" SlotsAndLogs;
    /// Versions in the new shard may be lower than in the old one.
    VersionsDontRise "versions-dont-rise" "P1" Moves;
    /// The new shard doesn't know when keys were last removed.
    RemovalsLeftBehind "removals-left-behind" "P1" Slots;
    /// Replicated time in the new shard may be behind that of the old one.
    TimeLeftBehind "time-left-behind" "P6" SlotsAndLogs;
    /// The new shard doesn't get the recorded replies to clients' numbered requests.
    ReplyLeftBehind "reply-left-behind" "P4" Moves;
    /// A key's former shard tells a client that its numbered request will never run.
    FormerShardGivesUp "former-shard-gives-up" "P5" Logs;
    /// Requests on all keys are accepted from a gateway that doesn't know of a move.
    MovesUnnoticed "moves-unnoticed" "P1" Slots;
    /// Slots whose mover has died stay closed for ever.
    BarrierStays "barrier-stays" "P7" Moves;

    // ── Resumable connections
    /// The writes of a step run without its number.
    StepsUnnumbered "steps-unnumbered" "P4" Nodes;
    /// After a failover, `EXEC` runs as if no key had been watched.
    LostWatchForgotten "lost-watch-forgotten" "P14" Nodes;
    /// After a failover, `EXEC` fails although no watched key has changed.
    WatchNotCarried "watch-not-carried" "P29" Nodes;
    /// A node confirms that a step is abandoned, although a copy of it may still commit.
    AbandonedStepUnsettled "abandoned-step-unsettled" "P29" Nodes;
    /// The elements that an abandoned step has popped are lost.
    AbandonedPopKept "abandoned-pop-kept" "P29" Nodes;
    /// They are put back again each time that the client asks.
    ReturnUnnumbered "return-unnumbered" "P29" Nodes;
    /// The copy of a blocking step waits for an element, although an earlier copy may have taken one.
    BlockingCopyWaits "blocking-copy-waits" "P4" Nodes;
    /// The end of a connection releases its owner's lock, although another connection has taken that since.
    ReleaseIgnoresHolder "release-ignores-holder" "P29" Nodes;
    /// A connection goes on after a failover with a lock that its earlier node has taken, and will release.
    CopyKeepsLock "copy-keeps-lock" "P29" Nodes;
    /// An `UNLOCK` counts as done when it is queued, so a connection outlives its node with the lock.
    QueuedUnlockTrusted "queued-unlock-trusted" "P29" Nodes;
    /// The writes that a client has queued during a step run although the step has failed.
    QueuedWritesFollowFailure "queued-writes-follow-failure" "P12" Nodes;
    /// A step commits a part of the client's writes without having told which.
    PartUnannounced "part-unannounced" "P5" Nodes;

    // ── Restores
    /// A replay takes a group whose archive has ended for an idle one.
    EndedArchiveTrusted "ended-archive-trusted" "P16" Restores;
    /// A replay takes any entry after its moment as proof that a shard lacks no prepare.
    LaterEntriesTrusted "later-entries-trusted" "P16" Restores;
    /// A replay misses the part of a commit that a shard has had, and has forgotten after its deadline.
    ForgottenPartMissed "forgotten-part-missed" "P16" Restores;
    /// After `quorate recover`, slots go where the cluster map has them, and not where their keys are.
    RepairTrustsMap "repair-trusts-map" "P2" Repairs;
    /// The repair after `quorate recover` goes on with the survivors' versions, so it grants fencing tokens again.
    RepairForgetsLostGrants "repair-forgets-lost-grants" "P1" Repairs;

    // ── Change feeds
    /// The removal of an expired key is not captured.
    FeedLosesChange "feed-loses-change" "P17" Feeds;
    /// A feed takes an append of a merger that another one has overtaken.
    FeedRepeatsChange "feed-repeats-change" "P17" Feeds;
    /// A transaction is merged while one of its shards has only prepared it.
    FeedSplitsTransaction "feed-splits-transaction" "P17" Feeds;
    /// A transaction over shards is merged as soon as it is the first on one of them.
    FeedOutOfOrder "feed-out-of-order" "P17" Feeds;
    /// Changes of slots that have arrived may overtake those at the shard that gave them.
    FeedIgnoresMoves "feed-ignores-moves" "P17" Feeds;
    /// The merger adds a mark after any survey.
    FeedMarksAnyState "feed-marks-any-state" "P17" Feeds;
    /// A message for Redis replicas is merged without waiting for earlier writes on other shards.
    MessagesOvertakeWrites "messages-overtake-writes" "P17" Feeds;
    /// The messages of a commit are delivered again if a node has forgotten that commit.
    ForgottenCommitsDelivered "forgotten-commits-delivered" "P26" Nodes;
    /// Those who wait for a key or cache it don't hear of the writes of a long entry.
    ForkHidesWrites "fork-hides-writes" "P20" Costs;
    /// A command may add any amount of memory.
    ClaimsAlwaysGranted "claims-always-granted" "P20" Costs;
    /// Each request of a log entry may take the room of the whole entry.
    EachRequestGetsAllRoom "each-request-gets-all-room" "P20" Costs;
    /// An entry is skipped although a replica has applied it.
    SkipIgnoresApplied "skip-ignores-applied" "P20" Skips;
    /// An entry is run although a node has skipped it.
    RetryIgnoresSkipped "retry-ignores-skipped" "P20" Skips;
    /// A node holds an entry for two drivers with the same ballot.
    BallotTakenTwice "ballot-taken-twice" "P20" Skips;
    /// A node takes the ruling of a driver that another one has overtaken.
    OvertakenRulingTaken "overtaken-ruling-taken" "P20" Skips;
    /// A shard splits although its writes go to one slot.
    HotKeySplits "hot-key-splits" "P7" Sharding;
    /// A shard splits although all nodes are busy.
    SplitWithoutCapacity "split-without-capacity" "P7" Sharding;
    /// Shards merge as soon as their data would just fit.
    MergeWithoutMargin "merge-without-margin" "P7" Sharding;
    /// Nights and weekends add up to the quiet time before a merge.
    QuietTimesAddUp "quiet-times-add-up" "P7" Sharding;
    /// A transaction is refused because its gateway's replica doubts a condition, without a linearizable read.
    DoubtTakenForLoss "doubt-taken-for-loss" "P28" Nodes;
    /// No key is ever disputed, so `WATCH` loops keep aborting each other.
    NobodyTakesTurns "nobody-takes-turns" "P28" Nodes;
    /// Plain writes don't wait for the turns ahead of them.
    WritesOvertakeTurns "writes-overtake-turns" "P28" Nodes;
    /// Scripts and transactions without `WATCH` take no turns on disputed keys.
    BatchesOvertakeTurns "batches-overtake-turns" "P28" Nodes;
    /// A connection that reads before its `WATCH`, and gives up when it finds another value, queues again for its retry.
    RetriesQueueAgain "retries-queue-again" "P28" Nodes;
    /// A connection that has waited for a turn in vain commits at once, and so makes the holder fail.
    WaitersSpoilTurns "waiters-spoil-turns" "P28" Nodes;
    /// An owner whose transaction is releasing a lock takes it again ahead of those who wait.
    OwnerOvertakesWaiters "owner-overtakes-waiters" "P28" Nodes;
    /// A connection whose `EXEC IFEQ` has failed in its turn queues again for its retry.
    ComparersQueueAgain "comparers-queue-again" "P28" Nodes;
    /// Losses in a row are counted only for a connection, so a client that reconnects for each try has none.
    NewConnectionsForgotten "new-connections-forgotten" "P28" Nodes;
    /// The retry of an `EXEC IFEQ` queues again if it comes on a new connection.
    TurnsEndWithConnections "turns-end-with-connections" "P28" Nodes;
    /// A link that is cut or slow never takes a detour.
    NoDetours "no-detours" "P21" Nodes;
    /// A sick node keeps its leaderships.
    SickNodesLead "sick-nodes-lead" "P21" Nodes;
    /// A sick node keeps its read leases.
    SickNodesHoldLeases "sick-nodes-hold-leases" "P21" Nodes;
    /// A sick node stays ready.
    SickNodesStayReady "sick-nodes-stay-ready" "P21" Nodes;
    /// A node counts as sick although its peers are just as slow.
    SickWithoutComparison "sick-without-comparison" "P21" Nodes;
    /// A node that keeps dropping out isn't sick.
    FlappingNodesLead "flapping-nodes-lead" "P21" Nodes;
    /// A node leads however far it is from a quorum.
    FarNodesLead "far-nodes-lead" "P21" Nodes;
    /// A node holds read leases however far it is from the leader.
    FarNodesHoldLeases "far-nodes-hold-leases" "P21" Nodes;
    /// A group keeps its replicas although most of them are on sick nodes.
    SickNodesKeepReplicas "sick-nodes-keep-replicas" "P21" Nodes;
    /// Replicas and slots move to nodes that have no room for them.
    MovesIgnoreRoom "moves-ignore-room" "P31" Nodes;
    /// The planner forgets the data that is on its way to a node.
    ArrivalsUncounted "arrivals-uncounted" "P31" Growth;
    /// A node without a zone counts as outside of every zone.
    UnplacedNodesSurvive "unplaced-nodes-survive" "P30" Growth;
    /// A node admits all work at once.
    AllWorkAdmitted "all-work-admitted" "P32" Nodes;
    /// The oldest request is admitted first, although its client is about to give up.
    OldestAdmittedFirst "oldest-admitted-first" "P32" Nodes;
    /// While clients give up, only the newest requests are admitted.
    OldestNeverAdmitted "oldest-never-admitted" "P32" Nodes;
    /// A node may be stopped although its groups then need one that isn't fit.
    UnfitNodesCount "unfit-nodes-count" "P30" Nodes;
    /// A node may be stopped although it relays a link that a quorum needs.
    RelaysMayStop "relays-may-stop" "P30" Nodes;
}
