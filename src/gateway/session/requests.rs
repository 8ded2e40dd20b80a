//! The state of a client connection, and how it runs the requests that can't join a burst (`bursts.rs`). `socket.rs` has the loop that
//! reads and writes the socket.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use tokio::time::Instant;

use super::begun::Begun;
use super::bookkeeping::Bookkeeper;
use super::client_state::ClientState;
use super::interactive::Role;
use super::leases::Leases;
use super::multi::{Multi, Queued};
use super::own_commands::Call;
use super::refused_state::RefusedState;
use super::replies::Replies;
use super::steps::Setters;
use super::subscriptions::Subscriptions;
use super::tracking::Tracker;
use super::transaction::Transaction;
use crate::burst::{self, Burst, Order};
use crate::catalogue::errors;
use crate::catalogue::table::{self, GatewayCommand};
use crate::commands::{cluster, scripts};
use crate::connections::admission::{Applicant, Ended, Pass};
use crate::connections::clients::Client;
use crate::connections::output::Output;
use crate::connections::reserve::Place;
use crate::connections::tracking_options::ToRemember;
use crate::observe::stats::StatsSlot;
use crate::shared::Shared;
use quorate_base::Reply;
use quorate_base::resp::Protocol;
use quorate_cluster::{Context, Execution, Node};
use quorate_machine::Command;
use quorate_machine::commands::{self, Where};
use quorate_machine::gateway_commands::{InMulti, Tag};

#[expect(clippy::struct_excessive_bools, reason = "they are independent")]
pub(crate) struct Session {
    pub(super) node: Node,
    pub(super) shared: Arc<Shared>,
    /// The part of the state that other tasks see.
    pub(super) client: Arc<Client>,
    pub(super) state: ClientState,
    pub(super) context: Context,
    pub(super) transaction: Transaction,
    pub(super) subscriptions: Subscriptions,
    pub(super) tracker: Tracker,
    pub(super) replies: Replies,
    pub(super) applicant: Applicant,
    pub(super) books: Bookkeeper,
    /// Shards that this connection has written to, for `WAIT`.
    pub(super) wrote: BTreeSet<u16>,
    pub(super) order: Order,
    pub(super) refused_state: RefusedState,
    /// The rest of a burst, which runs when the replies to its beginning are sent.
    pub(super) unfinished: Option<Box<Burst>>,
    /// The last request was refused before it could run.
    refused: bool,
    /// The request that is blocked, kept so that its client's ACL permissions can be checked again.
    pub(super) blocked: Option<Vec<Bytes>>,
    pub(super) leases: Leases,
    /// Set by `HELLO RESUMABLE`. After its reply, the output is framed.
    pub(super) setters: Option<Box<Setters>>,
    pub(super) is_framed: bool,
    /// Set by `HELLO RESUMABLE LANES`. After its reply, the connection is a link.
    pub(super) becomes_link: bool,
    /// Whether its greeting is that of the Rust client or a package of 0.4.0; see `pinning.rs`.
    pub(super) may_be_client_of_0_4: bool,
    /// Set only if the connection was accepted beyond the connection limit, for operators (`screening.rs`).
    pub(super) place: Option<Box<Place>>,
}

pub(super) const SELECT: &str = "select";

impl Session {
    #[must_use]
    pub(crate) fn new(node: Node, shared: Arc<Shared>, id: u64, client: Arc<Client>) -> Session {
        let state = ClientState {
            id,
            login: Session::first_login(&node, &shared, &client),
            ..ClientState::default()
        };
        let out = Output::new(Arc::clone(&shared.outputs), Arc::clone(&client));
        Session {
            leases: Leases::new(&node),
            books: Bookkeeper::new(node.clone(), Arc::clone(&shared), Arc::clone(&client)),
            subscriptions: Subscriptions::new(Arc::clone(&shared), Arc::clone(&client), id),
            tracker: Tracker::new(node.clone(), Arc::clone(&client), id),
            node,
            shared,
            client,
            state,
            context: Context::default(),
            transaction: Transaction::default(),
            replies: Replies::new(out),
            applicant: Applicant::default(),
            wrote: BTreeSet::new(),
            order: Order::default(),
            refused_state: RefusedState::default(),
            unfinished: None,
            refused: false,
            blocked: None,
            setters: None,
            is_framed: false,
            becomes_link: false,
            may_be_client_of_0_4: false,
            place: None,
        }
    }

    /// The session of a client at the port for cluster mode.
    #[must_use]
    pub(crate) fn in_cluster_mode(mut self) -> Session {
        self.state.in_cluster_mode = true;
        self.order.is_by_shard = true;
        self.subscriptions.confine_to(self.node.clone());
        self
    }

    /// The database for the next command.
    pub(super) fn at(&self) -> Where {
        let queued = self.transaction.multi().map(Multi::database);
        Where {
            database: queued.unwrap_or(self.state.database),
            databases: self.state.databases(self.node.databases()),
        }
    }

    /// Updates the name, library and protocol that `CLIENT LIST` shows.
    pub(super) fn show_state(&self) {
        self.client.note(|seen| {
            seen.name = self.state.name.clone();
            seen.library = self.state.library.clone();
            seen.protocol = self.state.protocol;
            seen.database = self.state.database;
            seen.account = Arc::clone(&self.state.login.account);
        });
    }

    /// As [`Admission::end`](crate::connections::admission::Admission::end).
    pub(super) fn end_pass(&mut self, pass: Option<Pass>) -> Option<Pass> {
        let ended = Ended {
            reply_bytes: self.replies.out.unwritten(),
            is_abandoned: self.context.is_abandoned(),
            is_in_transaction: self.transaction.has_begun() || self.transaction.has_watched(),
        };
        self.shared.admission.end(pass, &mut self.applicant, ended)
    }

    pub(super) fn only_listens(&self) -> bool {
        self.subscriptions.only_listens(self.state.protocol)
    }

    /// Replies to a request, and counts the reply if it is an error.
    pub(super) fn reply(&mut self, reply: &Reply) {
        let mut explained = None;
        if let Reply::Error(why) = reply {
            self.shared.stats.error(why);
            explained = self.node.explain(why).map(Reply::Error);
        }
        self.replies
            .reply(explained.as_ref().unwrap_or(reply), self.state.protocol);
    }

    /// Sends the pending invalidations of client-side caching. Must not be called between a request and its reply: the client would get the
    /// invalidation first, and then cache a stale value.
    #[inline]
    pub(super) fn tell_stale(&mut self) {
        if self.client.inbox.has_some() {
            let (protocol, only_listens) = (self.state.protocol, self.only_listens());
            self.tracker
                .empty_inbox(&mut self.replies, protocol, only_listens);
        }
    }

    pub(super) fn select(&mut self, index: &Bytes) -> Reply {
        let reply = self.state.select(index, self.node.databases());
        self.show_state();
        if let Some(setters) = &mut self.setters {
            setters.note(SELECT, &[]);
        }
        reply
    }

    /// Runs one request and returns its reply. Counts it, unless `MULTI` has only queued it. `begun` is the current time.
    pub(super) async fn reply_to(&mut self, request: &[Bytes], begun: Instant) -> Reply {
        let queues = self.transaction.is_open();
        let (data, args) = (commands::find(&request[0]), &request[1..]);
        let own = if data.is_none() {
            table::find(&request[0])
        } else {
            None
        };
        let reply = self.dispatch(data, own, request).await;
        if data.is_none_or(commands::Spec::is_audited) {
            self.audit(request, &reply);
        }
        if data.is_some() && self.transaction.is_outside() {
            // The number of `QUORATE ONCE` was meant for this command. Even after a refusal, the next one must not inherit it.
            self.transaction.set_number(None);
        }
        if let Some(own) = own.filter(|own| !queues || own.in_multi != InMulti::Queued || reply.is_error()) {
            self.note_outcome(own.name, request, &reply);
        }
        // A data command that has run may be a script, which can imitate any error, so its reply is not classified here.
        if (data.is_none() || queues) && !self.order.has_failed() {
            self.order.note_temporary(&reply);
        }
        // A failed `WATCH` needn't stop later writes: its `EXEC` replies nil, as it may in Redis, and the client retries.
        if own.is_some_and(|own| own.name != "watch") || reply.is_over_limit() {
            self.order.note(&reply);
        }
        let place = match (data, own) {
            (Some(spec), _) => Some(StatsSlot::of(spec)),
            (None, own) => own.map(|own| StatsSlot::of_own(own.name, args)),
        };
        if std::mem::take(&mut self.refused) {
            if let Some(place) = place {
                self.shared.stats.rejected(place);
            }
        } else if !(queues && self.transaction.is_open()) {
            let took = begun.elapsed();
            self.books.count(&[place], std::slice::from_ref(&reply), took);
            self.books
                .note_if_slow(&self.context, &self.state.name, request, 0, took);
        }
        reply
    }

    pub(super) fn note_outcome(&mut self, name: &str, request: &[Bytes], reply: &Reply) {
        if let Some(setters) = self.setters.as_mut().filter(|_| !reply.is_error()) {
            setters.note(name, &request[1..]);
        }
        self.refused_state
            .note_outcome(&mut self.state, &mut self.transaction, name, request, reply);
    }

    /// Updates what `CLIENT LIST` shows of the last command.
    pub(super) fn show(&self, command: Option<&'static str>, now: Instant) {
        let queued = self.transaction.multi().map_or(0, Multi::memory);
        let replies = self.replies.out.unwritten();
        self.client.buffers.note_run(now, queued, replies);
        self.client.note(|seen| {
            seen.command = command.unwrap_or(seen.command);
            seen.at = now;
            seen.queued = self.transaction.multi().map(Multi::len);
            seen.begun = self.transaction.begun().map(Begun::seen);
        });
    }

    pub(super) fn parse(&mut self, spec: &'static commands::Spec, args: &[Bytes]) -> Result<Command, Reply> {
        // Until an upgrade is finalized, a new command must stay out of the logs, which nodes of the older release have to apply.
        if !self.node.follows(spec.since) {
            return Err(Reply::err(format!("ERR {}", quorate_machine::NOT_FINAL)));
        }
        let mut command = commands::parse_in(spec, args, self.at())?;
        if self.state.protocol == Protocol::Resp3 {
            command.use_resp3();
        }
        if let Command::Scan(scan) = command.plain_mut() {
            let ring = self.node.planner().first_ring();
            scan.find_shard(ring.shards(), |slot| ring.shard_of_slot(slot));
        }
        if let Some(eval) = command.eval_mut() {
            if let Some(multi) = self.transaction.multi_mut() {
                multi.scripts.resolve(eval)?;
            }
            // A resent step may have run at a node that had the script. It needs its recorded reply then, not `NOSCRIPT`.
            if self.is_framed {
                scripts::replace_unknown(&self.node, eval);
            }
            scripts::resolve(&self.node, eval)?;
            // The ACL checks each command that a script calls. `SORT` may run as a script too, but was checked as a whole.
            eval.guard = self.guard().filter(|_| spec.group == "scripting");
            eval.auditor = Some(self.books.auditor.clone());
        }
        self.leases.note(spec, &mut command)?;
        Ok(command)
    }

    /// Returns the reply to a request that can't join a burst: a data command in `MULTI` or with the client's number, or one of the
    /// gateway's own commands.
    async fn dispatch(
        &mut self,
        data: Option<&'static commands::Spec>,
        own: Option<&'static GatewayCommand>,
        request: &[Bytes],
    ) -> Reply {
        let (name, args) = (&request[0], &request[1..]);
        let arity = match (data, own) {
            (Some(spec), _) => commands::check_arity(spec, args),
            (None, Some(own)) if own.name == "multi" => Multi::check(args),
            (None, Some(own)) if own.name == "cluster" && self.state.in_cluster_mode => {
                cluster::check(own, args)
            }
            (None, Some(own)) => table::check(own, args),
            (None, None) => Err(errors::unknown_command(name, args)),
        };
        if let Err(reply) = arity {
            // A malformed `COMMIT` or `ROLLBACK`, as `ROLLBACK TO SAVEPOINT`, fails the transaction but doesn't end it. The program goes on
            // as if inside it, and its writes would otherwise take effect one by one.
            return self.refuse(own.filter(|own| !ends_begun(own)), reply);
        }
        if let Err(reply) = self.permit(request) {
            return self.refuse(own, reply);
        }
        if self.subscriptions.monitors()
            && (data.is_some() || own.is_some_and(|own| own.subscribes() || own.has(Tag::Unsubscribes)))
        {
            return Reply::err("ERR Replica can't interact with the keyspace");
        }
        if self.only_listens() && !own.is_some_and(|own| own.has(Tag::WhileListening)) {
            let name = data
                .map(|spec| spec.name)
                .or(own.map(|own| own.name))
                .unwrap_or_default();
            return Reply::err(format!(
                "ERR Can't execute '{name}': only (P|S)SUBSCRIBE / (P|S)UNSUBSCRIBE / PING / QUIT / RESET are allowed in this \
                 context"
            ));
        }
        if let Err(reply) = self.refused_state.check(&self.state, &self.transaction, request) {
            return self.refuse(own, reply);
        }
        let is_queued = self.transaction.is_open() && own.is_none_or(|own| own.in_multi == InMulti::Queued);
        let has_own_cause = self.transaction.begun().is_some_and(Begun::has_failed);
        // A write behind a failed command may rely on it (`burst/order.rs`). A queued one is refused at its `EXEC`, and a failed `BEGIN`
        // transaction gives its own error.
        if self.order.has_failed() && !is_queued && !has_own_cause && self.transaction.may_write(request) {
            return self.refuse(own, burst::after_failure());
        }
        if self.transaction.has_begun() {
            match (data, own.map(|own| (own.name, Role::of(own, request)))) {
                (Some(spec), _) => return Box::pin(self.run_begun(spec, args)).await,
                (None, Some((name, Role::Publishes))) => {
                    return Box::pin(self.publish_begun(name, args)).await;
                }
                (None, Some((_, Role::Refused))) => return self.refuse_begun(request),
                (None, Some((_, Role::Unrelated)) | None) => {}
            }
        }
        self.run_or_queue(data, own, request).await
    }

    async fn run_or_queue(
        &mut self,
        data: Option<&'static commands::Spec>,
        own: Option<&'static GatewayCommand>,
        request: &[Bytes],
    ) -> Reply {
        let (name, args) = (&request[0], &request[1..]);
        match (data, own) {
            (Some(spec), _) => {
                scripts::look_up(&self.node, spec, args).await;
                let command = self.parse(spec, args);
                match self.transaction.multi_mut() {
                    Some(multi) => {
                        let queued = multi.push_data(spec, command, request);
                        queued.map_or_else(|reply| reply, |()| Reply::Simple("QUEUED".into()))
                    }
                    None => match command {
                        Ok(command) => Box::pin(self.run_numbered(spec.name, command)).await,
                        Err(reply) => reply,
                    },
                }
            }
            (None, Some(own)) if self.transaction.is_open() && own.in_multi == InMulti::Aborts => {
                self.transaction.spoil();
                Reply::err("ERR Command not allowed inside a transaction")
            }
            (None, Some(own))
                if own.in_multi == InMulti::Queued
                    && let Some(multi) = self.transaction.multi_mut() =>
            {
                if own.name == SELECT {
                    multi.selects(&args[0], self.state.databases(self.node.databases()));
                }
                let queued = multi.push(own.name, Queued::Own(request.to_vec()), request);
                queued.map_or_else(|reply| reply, |()| Reply::Simple("QUEUED".into()))
            }
            (None, Some(own)) => {
                let (name, is_queued) = (own.name, false);
                self.handle(Call {
                    name,
                    args,
                    is_queued,
                })
                .await
            }
            (None, None) => errors::unknown_command(name, args),
        }
    }

    /// Runs a command that can't join a burst, under the number that `QUORATE ONCE` has set, if there is one.
    async fn run_numbered(&mut self, name: &str, command: Command) -> Reply {
        let mut remember = ToRemember::default();
        remember.add(self.tracker.on(), name, &command);
        self.context.tracking = self.tracker.asker(&remember).await;
        burst::note_writes(&self.node, std::slice::from_ref(&command), &mut self.wrote);
        let execution = Execution {
            commands: vec![command],
            ..Execution::under(self.transaction.take_number())
        };
        let outcome = self.node.execute(&self.context, execution).await;
        self.context.end_tracking().await;
        match outcome {
            Err(error) => self.order.reply_to(&error, None),
            outcome => burst::only(outcome),
        }
    }

    /// Refuses a request. In `MULTI`, that makes `EXEC` fail, and after `BEGIN` the transaction.
    fn refuse(&mut self, own: Option<&GatewayCommand>, reply: Reply) -> Reply {
        self.refused = true;
        match (own, &reply) {
            (Some(own), _) if own.name == "exec" && !self.transaction.has_begun() => {
                self.transaction.discard();
                self.transaction.set_number(None);
                return burst::discarded(&reply);
            }
            (Some(own), Reply::Error(why)) if own.name == "begin" && self.transaction.is_outside() => {
                self.transaction.set_begun(Begun::refused(why));
            }
            // A refused `COMMIT` or `ROLLBACK` still ends the transaction: the client expects that, and may lack the permission to end it.
            (Some(own), _) if ends_begun(own) => self.transaction.roll_back(),
            _ => self.transaction.fail_begun(&reply),
        }
        self.transaction.spoil();
        reply
    }
}

fn ends_begun(own: &GatewayCommand) -> bool {
    matches!(own.name, "commit" | "rollback")
}
