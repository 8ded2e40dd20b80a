//! Runs the jobs that other gateways have forwarded to this node, the leader of their keys (`batches/forward.rs`).

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use tokio::time::{Instant, timeout_at};

use super::Executor;
use super::batches::forward::home_timeout;
use super::context::Context;
use super::time_limit::{Span, TimeLimit};
use crate::data_plane::jobs::Scheduled;
use crate::data_plane::scripts::Scripts;
use crate::rpc::known_users::KnownUsers;
use crate::rpc::visits::{Visit, Visited};
use quorate_base::{Error, GroupId, Micros, fail_point};
use quorate_machine::Command;
use quorate_machine::commands::Guard;
use quorate_txn::{Execution, Forwarded, Job, Outcome, Transaction};

/// The request that a home runs, still without its commands.
fn request_of(visit: &Visit, transactions: Vec<Transaction>) -> Execution {
    Execution {
        transactions,
        conditions: visit.conditions.clone(),
        // A visit has no `id`, so `exec` also stands for a client's number: either keeps a command from blocking.
        exec: visit.never_waits,
        strict: visit.strict,
        is_pipeline: visit.is_pipeline,
        ..Execution::default()
    }
}

/// Makes the guard for scripts of the user with this name. `None`: there is no such user.
pub(crate) type Guards = Box<dyn Fn(&KnownUsers, &Bytes) -> Option<Guard> + Send + Sync>;

pub(crate) struct Guests {
    pub users: KnownUsers,
    pub scripts: Scripts,
    pub executor: Arc<Executor>,
    /// Set when the node begins to serve clients.
    pub guards: OnceLock<Guards>,
}

impl Guests {
    /// Runs a job that was forwarded to the leader of `shard`. The answer has its outcome, and what was sent to groups for it, for the
    /// gateway's slow log.
    pub(crate) async fn host(
        self: Arc<Self>,
        shard: GroupId,
        visit: Visit,
        transactions: Vec<Transaction>,
        time: Micros,
    ) -> Visited {
        let Executor { planner, batches, .. } = &*self.executor;
        // The gateway then runs it, and so learns who leads.
        if !planner.router.group(shard).is_some_and(|group| group.is_leader()) {
            return Visited::RETURNED;
        }
        let clock = &batches.attempts.time.hybrid;
        clock.follow(time);
        let (context, deadline) = (Context::default(), Instant::now() + home_timeout(planner));
        let mut limit = TimeLimit::until(planner, &context, deadline);
        let (request, is_denied) = (request_of(&visit, transactions), Arc::default());
        let one = match self.admit(&context, (visit, request), limit.span(Duration::ZERO), &is_denied) {
            Ok(one) => one,
            Err(refused) => return refused,
        };
        fail_point!("home-visited", |_| std::process::abort());
        let (reading, takes) = (
            (!one.profile.writes).then(|| one.job.request.commands.clone()),
            one.profile.takes,
        );
        // By then the gateway has stopped waiting.
        let end = deadline + batches.settings.script_time_limit();
        let forwarded = match timeout_at(end, self.executor.execute_guest(one, limit)).await {
            // A denied call and the end of this node stop a script too, but then it may run again.
            Ok(Err(Error::Invalid(why)))
                if Error::Invalid(why.clone()) == batches.attempts.runner.killed()
                    && !is_denied.load(Ordering::Relaxed)
                    && !self.scripts.is_stopped() =>
            {
                Forwarded::Killed(why)
            }
            ended => ended.map_or(Forwarded::Unknown, Forwarded::of),
        };
        if matches!(forwarded, Forwarded::Ended(Outcome::Replies(_))) {
            fail_point!("home-committed", |_| std::process::abort());
        }
        Visited::Ran {
            forwarded,
            sent: context.sent.shared().to_vec(),
            only_reads: reading.is_some_and(|commands| !batches.profiles.of(&commands).writes),
            takes,
            time: clock.latest(),
        }
    }

    /// Makes a job of a visit, with the texts of its scripts and the rights of its user.
    fn admit(
        &self,
        context: &Context,
        (visit, mut request): (Visit, Execution),
        span: Span,
        is_denied: &Arc<AtomicBool>,
    ) -> std::result::Result<Box<Scheduled>, Visited> {
        let complete = |(mut command, database): (Command, u16)| {
            if let Some(eval) = command.eval_mut() {
                eval.database = database;
                match (&eval.function, &eval.body) {
                    (Some(_), _) => {}
                    (None, Some(body)) => self.scripts.learn_passing(&eval.sha, body),
                    (None, None) => eval.body = Some(self.scripts.find(&eval.sha)?),
                }
            }
            Some(command)
        };
        let commands: Option<_> = visit.commands.into_iter().map(complete).collect();
        request.commands = commands.ok_or(Visited::NeedsScripts)?;
        let job = Job::forwarded(request, visit.number, visit.keys);
        let mut one = self
            .executor
            .batches
            .scheduled(context, &job, span, Some(visit.gateway));
        // `scheduled` leaves the job empty.
        one.job = job;
        one.seed = visit.seed;
        if let (Some(user), Some(running)) = (visit.user, &one.running) {
            let guard = self.guest_guard(user, [&running.stop, is_denied].map(Arc::clone));
            let guard = guard.ok_or(Visited::RETURNED)?;
            for command in &mut one.job.request.commands {
                if let Some(eval) = command.eval_mut() {
                    eval.guard = Some(guard.clone());
                }
            }
        }
        Ok(one)
    }

    /// A guard that stops a script at the first call that its user may not make, by setting the `flags`. The script then runs at its
    /// gateway, which logs the refusal with the client. `None` if the user isn't known here.
    fn guest_guard(&self, user: Bytes, flags: [Arc<AtomicBool>; 2]) -> Option<Guard> {
        let rights = self.guards.get()?(&self.users, &user)?;
        Some(Guard::new(user, move |command, calls| {
            let checked = rights.check(command);
            // `calls` is false if the script only asks whether it may call the command.
            if calls && checked.is_err() {
                for flag in &flags {
                    flag.store(true, Ordering::Relaxed);
                }
            }
            checked
        }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::data_plane::executor::batches::forward::visit_of;
    use crate::data_plane::profiles::ScriptProfile;
    use crate::rpc::messages::PeerRequest;
    use quorate_base::RequestId;
    use quorate_machine::commands;
    use quorate_txn::Number;

    #[test]
    fn a_move_that_never_waits_yields_to_blocked_clients_at_its_home_too() {
        let id = RequestId { session: 1, seq: 1 };
        let number = Number {
            id,
            below: 1,
            coordinator: GroupId::Coordinator(0),
            may_have_copies: false,
        };
        let spec = commands::find(b"brpoplpush").expect("a command");
        let command = commands::parse(spec, &["a", "b", "0"].map(Bytes::from)).expect("valid");
        for (exec, id, yields) in [
            (false, None, false),
            (true, None, true),
            (false, Some((id, 1)), true),
        ] {
            let request = Execution {
                commands: vec![command.clone()],
                id,
                exec,
                ..Execution::default()
            };
            let one = Scheduled {
                job: Job::new(request, None),
                client: None,
                order: 0,
                running: None,
                seed: 0,
                profile: ScriptProfile::default(),
                deadline: Instant::now(),
                arrived: Instant::now(),
                started: None,
                lead: None,
                lost_on: None,
                gateway: 1,
            };
            let PeerRequest::Job(visit, ..) = visit_of(&one, number, 0, 0) else {
                unreachable!("it makes a visit")
            };
            let at_home = Execution {
                commands: one.job.request.commands,
                ..request_of(&visit, Vec::new())
            };
            assert_eq!(at_home.yields_after(0), yields, "{exec} {id:?}");
        }
    }
}
