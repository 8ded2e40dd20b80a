//! Failpoints for tests: steps of a transaction at which a participant's leader or a gateway can be killed.
//! Those of the coordinator are in `commit/`.

use std::time::Duration;

use quorate_base::fail_point;

use quorate_machine::{Body, Request};

/// A request to a shard's leader, as far as the failpoints distinguish them.
#[derive(Clone, Copy)]
pub(crate) enum Step {
    Prepare,
    Commit,
    Other,
}

impl Step {
    pub(crate) fn of(request: &Request) -> Step {
        match &request.body {
            Body::Prepare(_) => Step::Prepare,
            Body::Finish(finish) if finish.commit => Step::Commit,
            _ => Step::Other,
        }
    }

    /// The leader has received the request but not logged it.
    pub(crate) fn asked(self) {
        match self {
            Step::Prepare => fail_point!("shard-prepare-asked", |_| std::process::abort()),
            Step::Commit => fail_point!("shard-commit-asked", |_| std::process::abort()),
            Step::Other => {}
        }
    }

    /// The leader has applied the request but not answered it.
    pub(crate) fn applied(self) {
        match self {
            Step::Prepare => fail_point!("shard-prepared", |_| std::process::abort()),
            Step::Commit => fail_point!("shard-committed", |_| std::process::abort()),
            Step::Other => {}
        }
    }
}

/// The gateway has received a transaction from its client and told no other node.
pub(crate) fn taken() {
    fail_point!("gateway-taken", |_| std::process::abort());
}

/// The transaction is on its way to the coordinator.
pub(crate) fn handed_over() {
    fail_point!("gateway-handed-over", |_| die_after_delivery(
        "gateway-handed-over"
    ));
}

/// A job is on its way to the home of its keys.
pub(crate) fn forwarded() {
    fail_point!("gateway-forwarded", |_| die_after_delivery("gateway-forwarded"));
}

/// The gateway knows the outcome but has not answered its client.
pub(crate) async fn answered() {
    fail_point!("gateway-answered", |_| std::process::abort());
    if dies_before_the_answer() {
        std::future::pending::<()>().await;
    }
}

fn dies_before_the_answer() -> bool {
    fail_point!("gateway-handed-over", |_| true);
    false
}

/// A starting node's replicas take part in their groups, and it answers no requests yet.
pub(crate) async fn loading() {
    if never_ends_loading() {
        std::future::pending::<()>().await;
    }
}

fn never_ends_loading() -> bool {
    fail_point!("node-loading", |_| true);
    false
}

/// The moment in which a group's leader has yet to log the cluster's rules doesn't end.
pub(crate) fn delays_rules() -> bool {
    fail_point!("rules-unlogged", |_| true);
    false
}

/// Test builds only: ends the process when the messages sent so far have had time to arrive.
#[allow(dead_code, reason = "called from failpoints, which most builds leave out")]
pub(crate) fn die_after_delivery(point: &'static str) {
    quorate_host::spawn(async move {
        tokio::time::sleep(Duration::from_millis(20)).await;
        tracing::error!("failpoint {point}: dying");
        std::process::abort();
    });
}
