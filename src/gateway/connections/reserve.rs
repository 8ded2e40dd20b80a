//! Lets operators in while a node has all the clients that it may have.
//!
//! ```text
//!  beyond the limit ─▶ screened: may log in ─┬─ an operator's command ─▶ reserved: may send more of those
//!                                            ├─ HELLO OPERATOR ────────▶ reserved: may send anything
//!                                            └─ any other command, or none in time ─▶ refused
//! ```
//!
//! Only its requests tell `redis-cli` from an application. So a connection is screened for a moment, in the order of arrival, and takes a
//! reserved place only by a request that no pool sends by itself. Permissions are checked as on any connection.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::{Instant, sleep};

use quorate_base::limits::{CONNECTIONS_RESERVED, CONNECTIONS_SCREENED};
use quorate_host::files;

pub(crate) const TOO_MANY: &str = "ERR max number of clients reached";

/// How long a screened connection may be silent while others wait for its place, while descriptors are short, and otherwise. The first
/// lets a full queue of the kernel pass before a tool behind it times out.
const SILENCE_IF_CROWDED: Duration = Duration::from_millis(50);
const SILENCE_IF_SHORT: Duration = Duration::from_millis(250);
const SILENCE: Duration = Duration::from_secs(1);
/// How long a connection is screened, whatever it sends.
const SCREENING: Duration = Duration::from_secs(3);
/// How long an operator may be silent while the reserve is used up.
const OPERATORS_SILENCE: Duration = Duration::from_secs(2);

/// Commands, some with their subcommand, that take a reserved place. Interactive `redis-cli` begins with `COMMAND DOCS`.
const OF_OPERATORS: &str = "acl bgsave client|kill client|list client|pause client|unblock client|unpause command|docs config function|kill \
    lastsave latency memory save script|kill shutdown slowlog quorate|backup quorate|cancel quorate|digest quorate|halted quorate|hotkeys \
    quorate|keep quorate|nodes quorate|plan quorate|remove quorate|replicas quorate|retry quorate|settings quorate|shards quorate|skip \
    quorate|slowlog quorate|status quorate|upgrade quorate|bigkeys quorate|clients quorate|events quorate|leaders txn|list";
/// Commands that operators need, and applications send, too. They are answered, but take no reserved place.
const OF_BOTH: &str = "auth cluster|keyslot feed|info hello info quit xinfo xtrim";

fn is_among(commands: &str, request: &[Bytes]) -> bool {
    commands.split_whitespace().any(|command| {
        let mut words = command.split('|').enumerate();
        words.all(|(at, word)| {
            request
                .get(at)
                .is_some_and(|sent| sent.eq_ignore_ascii_case(word.as_bytes()))
        })
    })
}

/// The places of a node beyond its limit of connections.
pub(crate) struct Reserve {
    screened: Arc<Semaphore>,
    reserved: Arc<Semaphore>,
    /// When the last free place for screening was taken.
    filled_at: Mutex<Option<Instant>>,
}

impl Default for Reserve {
    fn default() -> Reserve {
        Reserve {
            screened: Arc::new(Semaphore::new(CONNECTIONS_SCREENED)),
            reserved: Arc::new(Semaphore::new(CONNECTIONS_RESERVED)),
            filled_at: Mutex::default(),
        }
    }
}

impl Reserve {
    /// Waits until a further connection can be screened, which takes no longer than [`SCREENING`].
    pub(crate) async fn enter(self: &Arc<Self>) -> Option<Place> {
        // Can't fail: nothing closes it.
        let permit = Arc::clone(&self.screened).acquire_owned().await.ok()?;
        if self.screened.available_permits() == 0 {
            *self.filled_at.lock() = Some(Instant::now());
        }
        Some(Place {
            permit,
            reserve: Arc::clone(self),
            holder: Holder::Unknown(Instant::now()),
        })
    }

    /// Places that have just been given up don't count as free, since the kernel's queue may have connections for them.
    fn is_crowded(&self) -> bool {
        let is_recent = |at: Instant| at.elapsed() <= 2 * SILENCE_IF_CROWDED;
        self.screened.available_permits() == 0 || self.filled_at.lock().is_some_and(is_recent)
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Holder {
    /// Screened since this time.
    Unknown(Instant),
    Operator,
    /// One of Quorate's own tools.
    Tool,
}

/// The place of a connection beyond the limit.
pub(crate) struct Place {
    reserve: Arc<Reserve>,
    permit: OwnedSemaphorePermit,
    holder: Holder,
}

/// What follows from screening some requests.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Screened {
    Passed,
    /// The only one is answered with [`TOO_MANY`], and the connection stays. Rust clients then try another node; tools say who they are.
    Warned,
    /// After those that are left, the connection gets [`TOO_MANY`] and ends.
    Refused,
}

impl Place {
    pub(crate) fn is_reserved(&self) -> bool {
        !matches!(self.holder, Holder::Unknown(_))
    }

    /// Removes the first request that may not run here, and all behind it.
    pub(crate) fn screen(&mut self, requests: &mut VecDeque<Vec<Bytes>>) -> Screened {
        if !self.is_reserved() && requests.len() == 1 && is_among("hello|cluster-id", &requests[0]) {
            requests.clear();
            return Screened::Warned;
        }
        let Some(refused) = requests.iter().position(|request| !self.allows(request)) else {
            return Screened::Passed;
        };
        requests.truncate(refused);
        Screened::Refused
    }

    fn allows(&mut self, request: &[Bytes]) -> bool {
        match self.holder {
            _ if is_among("hello|resumable", request) => false,
            Holder::Tool => true,
            _ if is_among("hello|operator", request) => self.reserve_for(Holder::Tool),
            _ if is_among(OF_OPERATORS, request) => self.reserve_for(Holder::Operator),
            Holder::Operator => is_among(OF_BOTH, request) || is_among("ping", request),
            Holder::Unknown(since) => since.elapsed() < SCREENING && is_among(OF_BOTH, request),
        }
    }

    fn reserve_for(&mut self, holder: Holder) -> bool {
        if !self.is_reserved() {
            let Ok(permit) = Arc::clone(&self.reserve.reserved).try_acquire_owned() else {
                return false;
            };
            self.permit = permit;
        }
        self.holder = holder;
        true
    }

    /// Returns when a connection that is silent from now on has to give up its place.
    pub(crate) async fn expire(&self) {
        let began = Instant::now();
        loop {
            let is_over = if let Holder::Unknown(since) = self.holder {
                sleep(SILENCE_IF_CROWDED).await;
                let is_crowded = self.reserve.is_crowded()
                    || began.elapsed() >= SILENCE_IF_SHORT && !files::has_room_for_operators();
                is_crowded || began.elapsed() >= SILENCE || since.elapsed() >= SCREENING
            } else {
                sleep(OPERATORS_SILENCE).await;
                self.reserve.reserved.available_permits() == 0
            };
            if is_over {
                return;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::timeout;

    use super::*;

    /// Returns how many of the requests may run, and what follows.
    fn screen(place: &mut Place, lines: &[&str]) -> (usize, Screened) {
        let words = |line: &&str| line.split(' ').map(|word| word.to_owned().into()).collect();
        let mut requests = lines.iter().map(words).collect();
        let screened = place.screen(&mut requests);
        (requests.len(), screened)
    }

    #[tokio::test(start_paused = true)]
    async fn only_the_commands_of_operators_take_a_reserved_place() {
        let reserve = Arc::new(Reserve::default());
        for (lines, expected, is_reserved) in [
            (
                &["HELLO 3", "AUTH word", "INFO"][..],
                (3, Screened::Passed),
                false,
            ),
            (
                &["AUTH word", "CLIENT SETINFO lib-name x", "CLIENT LIST"],
                (1, Screened::Refused),
                false,
            ),
            (&["PING"], (0, Screened::Refused), false),
            (&["QUORATE ROUTES"], (0, Screened::Refused), false),
            (
                &[
                    "QUORATE CLIENTS",
                    "QUORATE BIGKEYS",
                    "QUORATE EVENTS",
                    "QUORATE LEADERS",
                ],
                (4, Screened::Passed),
                true,
            ),
            (&["HELLO RESUMABLE"], (0, Screened::Refused), false),
            (&["HELLO CLUSTER-ID"], (0, Screened::Warned), false),
            (&["client list", "PING", "GET key"], (2, Screened::Refused), true),
            (
                &["HELLO OPERATOR", "HELLO CLUSTER-ID", "SYNC"],
                (3, Screened::Passed),
                true,
            ),
        ] {
            let mut place = reserve.enter().await.expect("there is room");
            assert_eq!(
                (screen(&mut place, lines), place.is_reserved()),
                (expected, is_reserved),
                "{lines:?}"
            );
        }
        let mut polling = reserve.enter().await.expect("there is room");
        sleep(SCREENING).await;
        assert_eq!(screen(&mut polling, &["INFO"]), (0, Screened::Refused));
    }

    #[tokio::test(start_paused = true)]
    async fn a_full_queue_of_silent_connections_passes_within_two_seconds() {
        let (reserve, began) = (Arc::new(Reserve::default()), Instant::now());
        for _ in 0..quorate_base::limits::LISTEN_BACKLOG {
            let place = reserve.enter().await.expect("it gets a place");
            tokio::spawn(async move { place.expire().await });
        }
        assert!(began.elapsed() < Duration::from_secs(2), "{:?}", began.elapsed());
    }

    #[tokio::test(start_paused = true)]
    async fn a_silent_operator_stays_until_the_reserve_is_used_up() {
        let (reserve, mut places) = (Arc::new(Reserve::default()), Vec::new());
        for number in 1..=CONNECTIONS_RESERVED {
            let mut place = reserve.enter().await.expect("there is room");
            assert_eq!(screen(&mut place, &["CONFIG GET timeout"]), (1, Screened::Passed));
            let expires = timeout(OPERATORS_SILENCE * 10, place.expire()).await.is_ok();
            assert_eq!(expires, number == CONNECTIONS_RESERVED);
            places.push(place);
        }
        let mut last = reserve.enter().await.expect("there is room");
        assert_eq!(screen(&mut last, &["CLIENT LIST"]), (0, Screened::Refused));
    }
}
