//! Notices nodes that hang. A process that is stopped, or a machine without power, closes no connections, and a reply may rightly take
//! long. So whoever has waited for a while asks the node by another connection whether it still answers.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::{Instant, sleep, timeout};

use super::Reach;

/// Time for a node to say anything at all.
const PROOF_OF_LIFE: Duration = Duration::from_secs(2);
/// Time without a reply after which a node is asked, and between two questions to it.
const QUIET: Duration = Duration::from_secs(2);
/// How often those who wait look at what others have found out.
const LOOK_EVERY: Duration = Duration::from_millis(500);

/// Whether a node answers anything at all.
pub(crate) async fn answers(reach: Arc<Reach>, address: Arc<str>) -> bool {
    let asking = async {
        let mut stream = reach.network.connect(&address).await?;
        stream.write_all(b"PING\r\n").await?;
        stream.read(&mut [0; 1]).await
    };
    matches!(timeout(PROOF_OF_LIFE, asking).await, Ok(Ok(1)))
}

#[derive(Default)]
struct Check {
    asked: Option<Instant>,
    /// When it last gave no answer.
    failed: Option<Instant>,
}

/// The checks of each address. All who wait for a node share them, so it is asked no more often for thousands than for one.
#[derive(Default)]
pub(crate) struct Checks(Mutex<BTreeMap<Arc<str>, Check>>);

impl Checks {
    fn with<T>(&self, address: &Arc<str>, change: impl FnOnce(&mut Check) -> T) -> T {
        change(self.0.lock().entry(Arc::clone(address)).or_default())
    }
}

/// Returns when the node doesn't answer any more.
pub(crate) async fn hangs(reach: &Arc<Reach>, address: &Arc<str>) {
    let since = Instant::now();
    sleep(QUIET).await;
    while reach.checks.with(address, |check| check.failed < Some(since)) {
        let is_turn = reach.checks.with(address, |check| {
            let is_due = check.asked.is_none_or(|asked| asked.elapsed() >= QUIET);
            if is_due {
                check.asked = Some(Instant::now());
            }
            is_due
        });
        if is_turn && !Box::pin(answers(Arc::clone(reach), Arc::clone(address))).await {
            reach
                .checks
                .with(address, |check| check.failed = Some(Instant::now()));
            return;
        }
        sleep(LOOK_EVERY).await;
    }
}
