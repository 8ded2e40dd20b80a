//! The state of a connection after `BEGIN`.
//!
//! ```text
//!  BEGIN ─▶ open ─── a conflict, a refusal, a limit, a failover ──▶ failed
//!             └──── COMMIT, ROLLBACK, RESET ──▶ none ◀─────────────────┘
//! ```
//!
//! Only the client ends a transaction. If a failure did, the commands behind it would run outside of it.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep_until};

use crate::access::accounts::Account;
use crate::connections::clients::SeenTransaction;
use crate::connections::large::Room;
use quorate_base::{ErrorKind, Reply};
use quorate_cluster::Draft;

/// What an open transaction holds.
pub(super) struct Work {
    pub draft: Draft,
    /// Its share of the node's memory for large transactions.
    pub room: Option<Room>,
}

struct Open {
    /// Empty while a command runs, and after the time limit.
    work: Arc<Mutex<Option<Work>>>,
    /// Frees the memory at the time limit, even if the client sends nothing more.
    timer: JoinHandle<()>,
    limit: Duration,
    /// The user, with the rights that it had at `BEGIN`.
    account: Arc<Account>,
    keys: usize,
    has_effects: bool,
}

impl Drop for Open {
    fn drop(&mut self) {
        self.timer.abort();
    }
}

enum State {
    Open(Open),
    /// With the error that has caused this.
    Failed(String),
    /// It was open at another node, or in a step whose replies the client didn't get. An earlier copy of its `COMMIT` may have succeeded.
    Lost,
}

pub(super) struct Begun {
    since: Instant,
    state: State,
}

fn too_long(limit: Duration) -> String {
    format!(
        "ERR a transaction may be open for {} ms (transaction-time-limit)",
        limit.as_millis()
    )
}

impl Begun {
    pub(super) fn open(limit: Duration, account: Arc<Account>) -> Begun {
        let since = Instant::now();
        let work = Arc::new(Mutex::new(Some(Work {
            draft: Draft::until(since + limit),
            room: None,
        })));
        let late = Arc::downgrade(&work);
        let timer = quorate_host::spawn(async move {
            sleep_until(since + limit).await;
            drop(late.upgrade().and_then(|work| work.lock().take()));
        });
        let state = State::Open(Open {
            work,
            timer,
            limit,
            account,
            keys: 0,
            has_effects: false,
        });
        Begun { since, state }
    }

    pub(super) fn lost() -> Begun {
        Begun {
            since: Instant::now(),
            state: State::Lost,
        }
    }

    /// After a `BEGIN` that has got this error.
    pub(super) fn refused(why: &str) -> Begun {
        Begun {
            since: Instant::now(),
            state: State::Failed(why.into()),
        }
    }

    fn as_open(&self) -> Option<&Open> {
        match &self.state {
            State::Open(open) => Some(open),
            State::Failed(_) | State::Lost => None,
        }
    }

    pub(super) fn has_failed(&self) -> bool {
        self.as_open().is_none()
    }

    pub(super) fn is_lost(&self) -> bool {
        matches!(self.state, State::Lost)
    }

    /// Whether its `COMMIT` would write or publish.
    pub(super) fn has_effects(&self) -> bool {
        self.as_open().is_some_and(|open| open.has_effects)
    }

    /// Whether its commands were checked against other rights than those of this account.
    pub(super) fn has_other_rights(&self, now: &Arc<Account>) -> bool {
        self.as_open()
            .is_some_and(|open| !now.is_unrestricted && open.account.user.selectors != now.user.selectors)
    }

    /// Makes it fail, unless it has failed for an earlier reason.
    pub(super) fn fail(&mut self, why: &str) {
        if !self.has_failed() {
            self.state = State::Failed(why.into());
        }
    }

    /// Takes what it holds, for a command or the commit. `None` if it has failed.
    pub(super) fn take(&mut self) -> Option<Work> {
        let open = self.as_open()?;
        let (work, limit) = (open.work.lock().take(), open.limit);
        let work = work.filter(|_| self.since.elapsed() < limit);
        if work.is_none() {
            self.fail(&too_long(limit));
        }
        work
    }

    /// Takes the work back after a command.
    pub(super) fn keep(&mut self, work: Work) {
        if let State::Open(open) = &mut self.state {
            (open.keys, open.has_effects) = (work.draft.keys().len(), work.draft.has_effects());
            let mut kept = open.work.lock();
            // Otherwise the timer may have run already.
            *kept = (self.since.elapsed() < open.limit).then_some(work);
        }
    }

    /// The error for a command that the time limit has cut short.
    pub(super) fn late(&self) -> Reply {
        Reply::Error(too_long(self.as_open().map_or(Duration::ZERO, |open| open.limit)))
    }

    /// The reply to each command after the failure. Its code tells whether another try may succeed: `CONFLICT` and `ABORTED` say so.
    pub(super) fn refusal(&self, is_commit: bool) -> Reply {
        let cause = match &self.state {
            State::Failed(cause) => cause,
            State::Open(_) | State::Lost => {
                "ABORTED its connection has moved to another node, or its commit was aborted. Retry it"
            }
        };
        let text = cause.split_once(' ').map_or(cause, |(_, text)| text);
        let (code, text) = match ErrorKind::of(cause) {
            ErrorKind::Conflict => ("CONFLICT", text),
            ErrorKind::Temporary => ("ABORTED", text),
            _ => ("EXECABORT", cause),
        };
        let state = if is_commit {
            "nothing was committed"
        } else {
            "commands are refused until ROLLBACK"
        };
        Reply::err(format!("{code} the transaction has failed, so {state}: {text}"))
    }

    pub(super) fn seen(&self) -> SeenTransaction {
        SeenTransaction {
            since: self.since,
            until: self.as_open().map(|open| self.since + open.limit),
            keys: self.as_open().map_or(0, |open| open.keys),
        }
    }
}
