//! Carries out one move. The leader of the shard that gives the slots does that:
//!
//! ```text
//!  copy ─▶ changes since the copy, until they are few ─▶ close ─▶ last changes ─▶ seal ─▶ release ─▶ adopt ─▶ report to the map
//!              ▲                                           │ transactions are in the way
//!              └───────────────────── reopen ◀─────────────┘
//! ```
//!
//! Clients can't write the slots between `close` and the map's next epoch, which is some ten milliseconds. The next leader goes on after
//! `release`. Before that it calls the move off, since it doesn't know what has been sent.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep, timeout_at};

use super::contents::{SentReplies, changes, chunks};
use crate::control_plane::placement::replica_mover::Progress;
use crate::rpc::agreed::HOME;
use crate::rpc::messages::{PeerReply, PeerRequest};
use crate::rpc::router::Router;
use quorate_base::GroupId;
use quorate_host::elsewhere;
use quorate_machine::feed::FeedStep;
use quorate_machine::map::{MapChange, SlotMove};
use quorate_machine::{Arrival, Body, Request, Response, Shard, SlotStep, SlotsCopy};
use quorate_raft::{Copying, Group, GroupError};

/// Time for one step. Then it is sent again.
const STEP: Duration = Duration::from_secs(2);
/// Pause before a step is sent again.
const AGAIN: Duration = Duration::from_millis(20);
/// Slots are closed once a copy has so few changes, or after this many copies: keys may be written as fast as they are sent.
const FEW: usize = 1000;
const COPIES_MAX: usize = 10;
/// The first 2 copies pause for clients. Later ones don't, so that they catch up with the writes.
const GENTLE_COPIES: usize = 2;
/// Time for transactions on closed slots to end. Clients can't write the slots meanwhile, so it is short at first. It doubles with each
/// try, since every transaction may take longer on slow disks and links.
const DRAIN_MIN: Duration = Duration::from_millis(50);
const DRAIN_MAX: Duration = Duration::from_millis(800);
/// Pause before slots are closed again. It doubles each time.
const REOPENED_MIN: Duration = Duration::from_millis(100);
const REOPENED_MAX: Duration = Duration::from_secs(5);

pub(crate) struct Mover {
    pub router: Router,
    pub progress: Progress,
    /// The shard that gives the slots.
    pub group: Group,
    /// The term in which it is led here.
    pub term: u64,
    pub from: u16,
    pub step: SlotMove,
}

/// Why this mover ends early.
enum Halt {
    /// Another leader goes on, or has ended the move.
    Deposed,
    /// The move has to be called off, for this reason.
    Impossible(String),
}

/// What the other shard has got.
#[derive(Default)]
struct Sent {
    copy: Arc<SlotsCopy>,
    digest: u64,
    replies: SentReplies,
    /// The number of the next import.
    next: u64,
}

impl Mover {
    pub(crate) async fn run(self) {
        let (from, id, to) = (self.from, self.step.id, self.step.to);
        let ended = match self.carry_out().await {
            Err(Halt::Impossible(why)) => {
                tracing::info!(
                    "slots stay at shard-{from} instead of moving to shard-{to} (move {id}): {why}"
                );
                self.call_off().await
            }
            ended => ended,
        };
        if ended.is_err() {
            tracing::debug!("another leader of shard-{from} goes on with move {id}, or has ended it");
        }
        self.progress.note(self.group.id(), None);
    }

    async fn carry_out(&self) -> Result<(), Halt> {
        // After this, all steps of earlier leaders are applied.
        self.group.confirmed_index().await.map_err(|_| Halt::Deposed)?;
        let id = self.step.id;
        let has_released = |shard: &Shard| {
            let released = &shard.slots().released;
            released.as_ref().is_some_and(|released| released.id == id)
        };
        if !self.look(has_released)? {
            self.begin().await?;
            let mut sent = Sent::default();
            let given = self.give(&mut sent).await;
            // The copies may be the last ones of many keys.
            elsewhere(async move { drop(sent) }).await;
            given?;
        }
        self.adopt().await
    }

    /// Gets the other shard ready.
    async fn begin(&self) -> Result<(), Halt> {
        let (id, to) = (self.step.id, GroupId::Shard(self.step.to));
        loop {
            match self
                .router
                .ask(to, &PeerRequest::Slots, Instant::now() + STEP)
                .await
            {
                Ok(PeerReply::Slots(there, _)) if there.arriving.is_some() => {
                    return Err(Halt::Impossible(format!(
                        "an earlier leader has sent {to} a part"
                    )));
                }
                Ok(_) => break,
                Err(e) => self.wait(&format!("waits for {to}: {e}")).await?,
            }
        }
        let (slots, term) = (self.step.slots.clone(), self.term);
        if self.there(SlotStep::Arrive { id, slots, term }).await? {
            return Ok(());
        }
        Err(Halt::Impossible(format!("{to} refuses the slots")))
    }

    /// Sends the contents of the slots, and gives them away.
    async fn give(&self, sent: &mut Sent) -> Result<(), Halt> {
        let (mut pause, mut drain) = (REOPENED_MIN, DRAIN_MIN);
        loop {
            for copy in 0..COPIES_MAX {
                if self.send(sent, copy < GENTLE_COPIES).await? <= FEW {
                    break;
                }
            }
            if self.hand_over(sent, drain).await? {
                return Ok(());
            }
            self.note("waits for transactions on its slots, or for a backup");
            sleep(pause).await;
            pause = (pause * 2).min(REOPENED_MAX);
            drain = (drain * 2).min(DRAIN_MAX);
            self.check()?;
        }
    }

    /// Closes the slots, sends the last changes, and releases the slots. Returns false if they are open again, because transactions on them
    /// take longer than `drain`.
    async fn hand_over(&self, sent: &mut Sent, drain: Duration) -> Result<bool, Halt> {
        let (id, slots) = (self.step.id, self.step.slots.clone());
        if !self.here(SlotStep::Close { id, slots }).await? {
            return if self.look(|shard| shard.slots().withdrawn == id)? {
                Err(Halt::Impossible("its slots were closed for too long".into()))
            } else {
                // The shard has closed slots for another purpose meanwhile.
                Ok(false)
            };
        }
        if !self.is_drained(drain).await? {
            self.here(SlotStep::Reopen { id }).await?;
            return Ok(false);
        }
        self.send(sent, false).await?;
        self.seal(sent.digest).await?;
        let to = self.step.to;
        if !self.here(SlotStep::Release { id, to }).await? {
            return Err(Halt::Impossible("its slots were closed for too long".into()));
        }
        Ok(true)
    }

    /// Has the other shard seal its copy. It doesn't while a transaction on all of its keys is prepared, so this is tried for
    /// [`DRAIN_MAX`]: giving up discards the copy.
    async fn seal(&self, digest: u64) -> Result<(), Halt> {
        let (id, limit) = (self.step.id, Instant::now() + DRAIN_MAX);
        while !self.there(SlotStep::Seal { id, digest }).await? {
            if Instant::now() >= limit {
                return Err(Halt::Impossible(format!(
                    "the copy isn't complete, or a transaction on all keys of shard-{} doesn't end",
                    self.step.to
                )));
            }
            sleep(AGAIN).await;
        }
        Ok(())
    }

    /// Waits until no transaction touches the closed slots, but not longer than `drain`.
    async fn is_drained(&self, drain: Duration) -> Result<bool, Halt> {
        let (mut applied, limit) = (self.group.watch_applied(), Instant::now() + drain);
        loop {
            if self.look(Shard::is_drained)? {
                return Ok(true);
            }
            if !matches!(timeout_at(limit, applied.changed()).await, Ok(Ok(()))) {
                return Ok(false);
            }
        }
    }

    /// Sends what has changed since the last copy. Returns the number of items.
    async fn send(&self, sent: &mut Sent, gently: bool) -> Result<usize, Halt> {
        let look = |shard: &Shard| {
            (
                Arc::new(shard.copy_slots(&self.step.slots)),
                shard.copy_sessions(&self.step.slots),
            )
        };
        let (now, sessions) = self.look(look)?;
        let mut replies = std::mem::take(&mut sent.replies);
        // There may be millions of sessions.
        let find_news = async move {
            let news: Vec<Arrival> = sessions.arrivals().filter(|item| replies.is_news(item)).collect();
            (news, replies)
        };
        let news;
        (news, sent.replies) = elsewhere(find_news).await;
        let mut count = 0;
        for chunk in chunks(news.into_iter()) {
            count += chunk.len();
            self.import(sent, chunk, gently).await?;
        }
        let before = std::mem::replace(&mut sent.copy, Arc::clone(&now));
        let mut changes = changes(Arc::clone(&before), Arc::clone(&now));
        while let Some(chunk) = changes.recv().await {
            count += chunk.len();
            self.import(sent, chunk, gently).await?;
            self.note(&format!(
                "has sent {} pieces to shard-{}",
                sent.next, self.step.to
            ));
        }
        let known = sent.digest;
        sent.digest = elsewhere(async move { now.digest_since(&before, known) }).await;
        Ok(count)
    }

    async fn import(&self, sent: &mut Sent, items: Vec<Arrival>, gently: bool) -> Result<(), Halt> {
        let (id, seq) = (self.step.id, sent.next);
        let import = self.there(SlotStep::Import { id, seq, items });
        let taken = if gently {
            self.group.paced(Copying::Move, import).await
        } else {
            import.await
        };
        if !taken? {
            return Err(Halt::Impossible(format!(
                "shard-{} refuses a piece",
                self.step.to
            )));
        }
        sent.next += 1;
        Ok(())
    }

    /// Has the other shard serve the slots that this one has released, and tells the map.
    async fn adopt(&self) -> Result<(), Halt> {
        let id = self.step.id;
        let released = self.look(|shard| shard.slots().released.clone())?;
        let Some(released) = released.filter(|released| released.id == id) else {
            return Err(Halt::Deposed);
        };
        let feeds = |shard: &Shard| {
            shard
                .keyspace()
                .queues
                .feeds()
                .map(|(filter, end)| (filter.clone(), end))
                .collect()
        };
        let (from, feeds): (_, Vec<_>) = (self.from, self.look(feeds)?);
        if !feeds.is_empty() {
            // Refused only if the slots are adopted already, which an earlier leader did after the same step.
            self.send_there(Body::Feeds(Box::new(FeedStep::Inherit { id, from, feeds })))
                .await?;
        }
        let (time, version) = (released.time, released.version);
        while !self.there(SlotStep::Adopt { id, time, version }).await? {
            // Can't happen: the copy was sealed before the release.
            tracing::error!(
                "shard-{} doesn't have the sealed slots of move {id}",
                self.step.to
            );
            self.wait("waits: the other shard doesn't have the slots").await?;
        }
        self.report(MapChange::SlotsMoved { from: self.from, id }).await
    }

    /// Ends the move, and lets this shard keep the slots.
    async fn call_off(&self) -> Result<(), Halt> {
        let id = self.step.id;
        while !self.here(SlotStep::Reopen { id }).await? {
            self.wait("waits for a backup").await?;
        }
        while !self.there(SlotStep::CallOff { id }).await? {
            self.wait("waits: the other shard keeps its copy").await?;
        }
        self.report(MapChange::SlotsCalledOff { from: self.from, id })
            .await
    }

    /// Reports the end of the move until the map has it.
    async fn report(&self, change: MapChange) -> Result<(), Halt> {
        let request = PeerRequest::Propose(Request::anonymous(Body::Map(Box::new(change))));
        loop {
            let limit = Instant::now() + STEP;
            if let Err(e) = self.router.ask(HOME, &request, limit).await {
                self.wait(&format!("waits for the cluster map: {e}")).await?;
                continue;
            }
            self.router.look_for_map(limit).await;
            if !self.is_under_way() {
                return Ok(());
            }
            self.check()?;
            sleep(AGAIN).await;
        }
    }

    /// Logs a step of the shard that gives the slots. Returns whether it is done. Goes to the replica here alone: then all steps that an
    /// earlier leader has begun come before.
    async fn here(&self, step: SlotStep) -> Result<bool, Halt> {
        loop {
            self.check()?;
            let request = Request::anonymous(Body::Slots(Box::new(step.clone())));
            match self.group.propose(request).await {
                Ok(Response::Done) => return Ok(true),
                Ok(Response::Conflict) => return Ok(false),
                Ok(other) => self.wait(&format!("waits: unexpected answer {other:?}")).await?,
                Err(GroupError::NotLeader(_) | GroupError::Stopped(_)) => return Err(Halt::Deposed),
                Err(GroupError::Busy) => self.wait("waits: overloaded").await?,
                Err(error @ GroupError::NotFinal) => self.wait(&format!("waits: {error}")).await?,
                Err(GroupError::NoRoom(why) | GroupError::Unknown(why)) => {
                    self.wait(&format!("waits: {why}")).await?;
                }
            }
        }
    }

    /// Logs a step of the shard that gets the slots. Returns whether it is done.
    async fn there(&self, step: SlotStep) -> Result<bool, Halt> {
        self.send_there(Body::Slots(Box::new(step))).await
    }

    async fn send_there(&self, body: Body) -> Result<bool, Halt> {
        let to = GroupId::Shard(self.step.to);
        let request = PeerRequest::Propose(Request::anonymous(body));
        loop {
            self.check()?;
            match self.router.ask(to, &request, Instant::now() + STEP).await {
                Ok(PeerReply::Response(Response::Done)) => return Ok(true),
                Ok(PeerReply::Response(Response::Conflict)) => return Ok(false),
                Ok(other) => self.wait(&format!("waits: unexpected answer {other:?}")).await?,
                Err(e) => self.wait(&format!("waits for {to}: {e}")).await?,
            }
        }
    }

    /// Looks at the shard that gives the slots.
    fn look<T>(&self, look: impl FnOnce(&Shard) -> T) -> Result<T, Halt> {
        // Only a follower loads a snapshot.
        let seen = self
            .group
            .peek(|machine| machine.as_shard().filter(|_| !machine.is_unloaded()).map(look));
        seen.ok_or(Halt::Deposed)
    }

    /// Whether this mover may go on: the shard is still led here, and the move hasn't ended. A new leader may begin with an old map, whose
    /// move an earlier leader has ended. The shards refuse its steps then, and the next move waits for this mover.
    fn check(&self) -> Result<(), Halt> {
        if self.group.leads_in() == Some(self.term) && self.is_under_way() {
            return Ok(());
        }
        Err(Halt::Deposed)
    }

    /// Whether the newest map that this node knows still has the move.
    fn is_under_way(&self) -> bool {
        self.router.map().get().slots.is_moving(self.from, self.step.id)
    }

    /// Tells operators why the move doesn't go on, and pauses.
    async fn wait(&self, why: &str) -> Result<(), Halt> {
        self.note(why);
        sleep(AGAIN).await;
        self.check()
    }

    fn note(&self, text: &str) {
        self.progress.note(self.group.id(), Some(text.into()));
    }
}
