//! Keeps asking whether this node would start again with all its data, so that an operator learns of it before the restart.
//!
//! Each check has a loop of its own, which waits for one look to end before it begins the next. So a hung disk holds one thread, and
//! doesn't hide what the other check finds. Files may be half written, so an obstacle counts once a second look has confirmed it.

use std::collections::BTreeMap;
use std::io;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::{sleep, timeout};

use quorate_host::until_beat;

/// The subject whose obstacles mean that the node stores nothing which a restart would find.
pub(crate) const DATA: &str = "the data directory";
const LOOK_EVERY: Duration = Duration::from_secs(5);
const CONFIRM_AFTER: Duration = Duration::from_secs(1);
/// A look that takes longer is an obstacle itself: a start would wait for the same thing.
const HUNG: Duration = Duration::from_secs(60);

/// The confirmed obstacles to the next start, by what was checked. Clones share them.
#[derive(Clone, Default)]
pub(crate) struct Obstacles(Arc<Mutex<BTreeMap<&'static str, Vec<String>>>>);

impl Obstacles {
    pub(crate) fn all(&self) -> Vec<String> {
        self.0.lock().values().flatten().cloned().collect()
    }

    /// The first obstacle in the data directory.
    pub(crate) fn of_data(&self) -> Option<String> {
        self.of(DATA).into_iter().next()
    }

    fn of(&self, subject: &str) -> Vec<String> {
        self.0.lock().get(subject).cloned().unwrap_or_default()
    }

    fn set(&self, subject: &'static str, now: &[String]) {
        let before = self.0.lock().insert(subject, now.to_vec()).unwrap_or_default();
        for new in now.iter().filter(|one| !before.contains(one)) {
            tracing::error!("this node would not start again with all its data: {new}");
        }
        for gone in before.iter().filter(|one| !now.contains(one)) {
            tracing::info!("no longer an obstacle to the next start: {gone}");
        }
    }

    /// Runs until the runtime ends. `look` returns the obstacles in `subject`, each in the same words while it lasts, or fails if it can't
    /// tell.
    pub(crate) async fn watch<F>(self, subject: &'static str, look: impl Fn() -> F)
    where
        F: Future<Output = io::Result<Vec<String>>>,
    {
        let mut unconfirmed = Vec::new();
        loop {
            sleep(if unconfirmed.is_empty() {
                until_beat(LOOK_EVERY)
            } else {
                CONFIRM_AFTER
            })
            .await;
            let (known, mut looking) = (self.of(subject), pin!(look()));
            let found = match timeout(HUNG, &mut looking).await {
                Ok(found) => found,
                Err(_) => {
                    let hung = format!(
                        "reading {subject} has not ended after {HUNG:?}: a disk or a name server may hang"
                    );
                    self.set(subject, &[known.clone(), vec![hung]].concat());
                    looking.await
                }
            };
            let found = found.unwrap_or_else(|e| {
                tracing::debug!("cannot check {subject} now: {e}");
                known.clone()
            });
            let confirmed: Vec<String>;
            let is_confirmed = |one: &String| known.contains(one) || unconfirmed.contains(one);
            (confirmed, unconfirmed) = found.into_iter().partition(is_confirmed);
            self.set(subject, &confirmed);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn an_obstacle_needs_a_second_look_and_a_hung_look_is_not_repeated() {
        let (obstacles, seen) = (Obstacles::default(), Mutex::new(Vec::new()));
        let looks = ["passing", "", "lasting", "lasting", "unknown", "", "hangs"];
        let look = || async {
            let number = seen.lock().len();
            seen.lock().push(obstacles.all().concat());
            match looks[number] {
                "" => Ok(Vec::new()),
                "unknown" => Err(io::ErrorKind::OutOfMemory.into()),
                "hangs" => std::future::pending().await,
                found => Ok(vec![found.to_owned()]),
            }
        };
        assert!(
            timeout(HUNG * 10, obstacles.clone().watch("it", look))
                .await
                .is_err()
        );
        assert_eq!(*seen.lock(), ["", "", "", "", "lasting", "lasting", ""]);
        assert!(obstacles.all().concat().starts_with("reading it has not ended"));
    }
}
