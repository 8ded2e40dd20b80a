//! Keeps what the proxy knows of the nodes fresh, also while no application asks for anything.

use std::sync::Arc;
use std::time::Duration;

use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use crate::Shared;
use crate::nodes::Start;
use crate::session::{Frame, Session};
use quorate_host::lanes::Purpose;

const ROUND: Duration = Duration::from_secs(2);
/// The warning waits for three rounds without an answer at a given address, so that a restart causes none.
const MISSED_ROUNDS: u32 = 3;
const WARN_EVERY: Duration = Duration::from_secs(600);

pub(crate) async fn watch(shared: Arc<Shared>) {
    let (mut missed, mut warned_at) = (0, None::<Instant>);
    loop {
        // Otherwise the steps of connections bring the news. At the start, this puts a wrong address into the log.
        if shared.tasks.is_empty()
            && let Err(why) = learn(&shared).await
        {
            tracing::debug!("no node has told the addresses of the others: {why}");
        }
        sleep(ROUND).await;
        shared.visitors.decay(ROUND);
        let answering = greet_given_and_avoided(&shared).await;
        shared.metrics.given_nodes.set(answering);
        let is_stranded = answering == 0 && !shared.nodes.usable_addresses().is_empty();
        missed = if is_stranded { missed + 1 } else { 0 };
        if missed >= MISSED_ROUNDS && warned_at.is_none_or(|at| at.elapsed() >= WARN_EVERY) {
            warned_at = Some(Instant::now());
            tracing::warn!(
                "no node of --addr or --config answers. The proxy runs on with nodes that it has learned, but would not find them \
                 after a restart: name some of {}",
                shared.nodes.usable_addresses().join(",")
            );
        }
    }
}

/// Returns how many given addresses answer.
async fn greet_given_and_avoided(shared: &Arc<Shared>) -> usize {
    let mut greetings = JoinSet::new();
    for place in shared.nodes.to_watch() {
        let shared = Arc::clone(shared);
        greetings.spawn(async move { shared.nodes.visit(&place, "").await.is_some() && place.is_given });
    }
    greetings
        .join_all()
        .await
        .into_iter()
        .filter(|counts| *counts)
        .count()
}

/// Runs an empty step, which brings the addresses and the routes unless the cluster needs a login.
async fn learn(shared: &Shared) -> Result<(), String> {
    let mut lane = shared
        .nodes
        .connect(&Start::Spread(None), "", Purpose::Guest)
        .await?;
    let mut session = Session::new();
    session.introduce(&mut lane);
    shared.nodes.ask_for_routes(&mut lane, Instant::now());
    session.open_step(b"", &mut lane);
    loop {
        lane.exchange().await?;
        while let Some(frame) = Frame::first(&lane.input)? {
            if frame.kind == b"DONE" {
                return Ok(());
            }
            shared.nodes.learn(&lane, &frame);
            lane.input.remove(frame.bytes);
        }
    }
}
