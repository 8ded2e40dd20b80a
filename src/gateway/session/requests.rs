//! The state of a client connection, and how it runs the requests that can't join a burst (`bursts.rs`). `socket.rs` has the loop that
//! reads and writes the socket.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use tokio::time::Instant;

use super::client_state::ClientState;
use super::leases::Leases;
use super::multi::{Multi, Queued};
use super::refused_state::RefusedState;
use crate::burst::{self, Burst, Order};
use crate::catalogue::table::{self, GatewayCommand};
use crate::catalogue::{command, errors};
use crate::commands::{acl, cluster, functions, pubsub, scripts, txn};
use crate::connections::clients::{self, Client};
use crate::connections::output::Output;
use crate::connections::tracking_options::On;
use crate::observe::stats::StatsSlot;
use crate::shared::Shared;
use quorate_base::{Reply, RequestId};
use quorate_cluster::{Listener, Node};
use quorate_machine::{Command, Condition, commands};

pub(crate) struct Session {
    pub(super) node: Node,
    pub(super) shared: Arc<Shared>,
    /// The part of the state that other tasks see.
    pub(super) client: Arc<Client>,
    pub(super) state: ClientState,
    pub(super) multi: Option<Multi>,
    pub(super) listener: Option<Listener>,
    pub(super) watched: Vec<Condition>,
    /// Set by `CLIENT TRACKING ON`.
    pub(super) tracking: Option<On>,
    /// The client's number for its next write.
    pub(super) next_number: Option<(RequestId, u64)>,
    pub(super) out: Output,
    pub(super) closing: bool,
    /// Set by `MONITOR`. Then `listener` gets the requests of all clients.
    pub(super) monitors: bool,
    /// Number of replies to suppress (`CLIENT REPLY`), or [`ALWAYS`](super::replies::ALWAYS).
    pub(super) muted: u8,
    /// Shards that this connection has written to, for `WAIT`.
    pub(super) wrote: BTreeSet<u16>,
    pub(super) order: Order,
    pub(super) refused_state: RefusedState,
    /// The rest of a burst, which runs when the replies to its beginning are sent.
    pub(super) unfinished: Option<Box<Burst>>,
    /// The last request was refused before it could run.
    refused: bool,
    /// The request that blocks, for another check of its client's rights.
    pub(super) blocked: Option<Vec<Bytes>>,
    leases: Leases,
}

pub(super) const SELECT: &str = "select";

/// Commands that are refused in `MULTI` and make its `EXEC` fail.
const NOT_IN_MULTI: &[&str] = &["psync", "save", "shutdown", "sync"];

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
            node,
            shared,
            client,
            state,
            multi: None,
            listener: None,
            watched: Vec::new(),
            tracking: None,
            next_number: None,
            out,
            closing: false,
            monitors: false,
            muted: 0,
            wrote: BTreeSet::new(),
            order: Order::default(),
            refused_state: RefusedState::default(),
            unfinished: None,
            refused: false,
            blocked: None,
        }
    }

    pub(super) fn select(&mut self, index: &Bytes) -> Reply {
        let reply = self.state.select(index, self.node.databases());
        self.show_state();
        reply
    }

    /// Runs one request and replies. Counts it, unless `MULTI` has only queued it.
    pub(super) async fn answer(&mut self, request: &[Bytes]) {
        let (begun, queues) = (Instant::now(), self.multi.is_some());
        let reply = self.dispatch(request).await;
        let took = begun.elapsed();
        let args = &request[1..];
        let data = commands::find(&request[0]);
        if data.is_some() && self.multi.is_none() {
            // The number belonged to this command, even if the command was refused.
            self.next_number = None;
        }
        let own = table::find(&request[0]).filter(|_| data.is_none());
        if let Some(own) = own.filter(|own| !queues || own.immediate || reply.is_error()) {
            self.note_outcome(own.name, request, &reply);
        }
        // After a refused `WATCH`, `EXEC` replies nil, as it may in Redis.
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
        } else if !(queues && self.multi.is_some()) {
            self.count(&[place], std::slice::from_ref(&reply), took);
            self.note_if_slow(request, 0, took);
        }
        self.reply(&reply);
        self.tell_stale();
    }

    /// Updates what `CLIENT LIST` shows of the last command. Returns the current time.
    pub(super) fn show(&self, command: Option<&'static str>) -> Instant {
        let now = Instant::now();
        let queued = self.multi.as_ref().map_or(0, Multi::memory);
        let replies = self.out.unwritten();
        self.client.buffers.note_run(now, queued, replies);
        self.client.note(|seen| {
            seen.command = command.unwrap_or(seen.command);
            seen.at = now;
            seen.queued = self.multi.as_ref().map(Multi::len);
        });
        now
    }

    pub(super) fn parse(&mut self, spec: &'static commands::Spec, args: &[Bytes]) -> Result<Command, Reply> {
        let mut command = commands::parse_in(spec, args, self.at())?;
        if let Command::Scan(scan) = command.plain_mut() {
            let ring = self.node.first_ring();
            scan.find_shard(ring.shards(), |slot| ring.shard_of_slot(slot));
        }
        if let Command::Eval(eval) = &mut command {
            if let Some(multi) = &mut self.multi {
                multi.scripts.resolve(eval)?;
            }
            scripts::resolve(&self.node, eval)?;
            // `SORT` may run as a script, too. It was checked as a whole.
            eval.guard = self.guard().filter(|_| spec.group == "scripting");
        }
        self.leases.note(spec, &command);
        Ok(command)
    }

    /// Returns the reply to a request that can't join a burst: a data command in `MULTI` or with the client's number, or one of the
    /// gateway's own commands.
    async fn dispatch(&mut self, request: &[Bytes]) -> Reply {
        let (name, args) = (&request[0], &request[1..]);
        let data = commands::find(name);
        let own = table::find(name);
        let arity = match (data, own) {
            (Some(spec), _) => commands::check_arity(spec, args),
            (None, Some(own)) if own.name == "client" => {
                table::check(own, args).and_then(|()| clients::check(args))
            }
            (None, Some(own)) if own.name == "multi" => Multi::check(args),
            (None, Some(own)) if own.name == "cluster" && self.state.in_cluster_mode => {
                cluster::check(own, args)
            }
            (None, Some(own)) => table::check(own, args),
            (None, None) => Err(errors::unknown_command(name, args)),
        };
        if let Err(reply) = arity.and_then(|()| self.permit(request)) {
            return self.refuse(own, reply);
        }
        if self.monitors && (data.is_some() || own.is_some_and(|own| own.name.ends_with("subscribe"))) {
            return Reply::err("ERR Replica can't interact with the keyspace");
        }
        if self.only_listens() && !own.is_some_and(|own| table::LISTENERS_MAY.contains(&own.name)) {
            let name = data
                .map(|spec| spec.name)
                .or(own.map(|own| own.name))
                .unwrap_or_default();
            return Reply::err(format!(
                "ERR Can't execute '{name}': only (P|S)SUBSCRIBE / (P|S)UNSUBSCRIBE / PING / QUIT / RESET are allowed in this \
                 context"
            ));
        }
        if let Err(reply) = self.check_refused_state(request) {
            return self.refuse(own, reply);
        }
        let is_queued = self.multi.is_some() && !own.is_some_and(|own| own.immediate);
        if self.order.has_failed() && !is_queued && self.may_write(request) {
            return self.refuse(own, burst::after_failure());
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
                match &mut self.multi {
                    Some(multi) => {
                        let queued = multi.push_data(spec, command, request);
                        queued.map_or_else(|reply| reply, |()| Reply::Simple("QUEUED".into()))
                    }
                    None => match command {
                        Ok(command) => self.run_numbered(spec.name, command).await,
                        Err(reply) => reply,
                    },
                }
            }
            (None, Some(own)) if self.multi.is_some() && NOT_IN_MULTI.contains(&own.name) => {
                self.spoil();
                Reply::err("ERR Command not allowed inside a transaction")
            }
            (None, Some(own)) if self.multi.is_some() && !own.immediate => match &mut self.multi {
                Some(multi) => {
                    if own.name == SELECT {
                        multi.selects(&args[0], self.state.databases(self.node.databases()));
                    }
                    let queued = multi.push(own.name, Queued::Own(request.to_vec()), request);
                    queued.map_or_else(|reply| reply, |()| Reply::Simple("QUEUED".into()))
                }
                None => Reply::ok(),
            },
            (None, Some(own)) => self.own(own.name, args).await,
            (None, None) => errors::unknown_command(name, args),
        }
    }

    /// Refuses a request. In `MULTI`, that makes `EXEC` fail.
    fn refuse(&mut self, own: Option<&GatewayCommand>, reply: Reply) -> Reply {
        self.refused = true;
        if own.is_some_and(|own| own.name == "exec") {
            self.end_multi();
            self.next_number = None;
            let why = if let Reply::Error(text) = &reply {
                text.trim_start_matches("ERR ")
            } else {
                ""
            };
            return Reply::err(format!("EXECABORT Transaction discarded because of: {why}"));
        }
        self.spoil();
        reply
    }

    fn spoil(&mut self) {
        if let Some(multi) = &mut self.multi {
            multi.spoil();
        }
    }

    pub(super) fn end_multi(&mut self) -> Option<Multi> {
        self.unwatch();
        self.multi.take()
    }

    async fn own(&mut self, name: &'static str, args: &[Bytes]) -> Reply {
        match name {
            "multi" if self.multi.is_some() => Reply::err("ERR MULTI calls can not be nested"),
            "multi" => {
                let large = self.shared.large.clone();
                self.multi = Some(Multi::new(!args.is_empty(), &self.state, large));
                Reply::ok()
            }
            "exec" => self.exec().await,
            "discard" if self.multi.is_none() => Reply::err("ERR DISCARD without MULTI"),
            "discard" => {
                self.end_multi();
                Reply::ok()
            }
            "watch" if self.multi.is_some() => Reply::err("ERR WATCH inside MULTI is not allowed"),
            "watch" => self.watch(args).await,
            "subscribe" | "psubscribe" | "ssubscribe" | "unsubscribe" | "punsubscribe" | "sunsubscribe" => {
                let reply = self.listen(name, args);
                Box::pin(self.node.announce_subscriptions()).await;
                reply
            }
            "quit" => {
                self.closing = true;
                Reply::ok()
            }
            "reset" => {
                self.end_multi();
                self.next_number = None;
                self.stop_monitoring();
                self.stop_listening();
                Box::pin(self.node.announce_subscriptions()).await;
                self.track_no_more();
                self.muted = 0;
                self.order.is_by_shard = self.state.in_cluster_mode;
                self.state.reset();
                self.state.login = Session::first_login(&self.node, &self.shared, &self.client);
                self.show_state();
                Reply::Simple("RESET".into())
            }
            "monitor" => self.monitor(),
            "save" => self.save().await,
            "shutdown" => self.shut_down(args).await,
            "wait" => self.wait_for_replicas(args, false).await,
            "waitaof" => self.wait_for_disks(args, false).await,
            _ => self.simple(name, args).await,
        }
    }

    /// Runs the gateway's commands that `MULTI` can queue. `EXEC` calls this, too.
    pub(super) async fn simple(&mut self, name: &str, args: &[Bytes]) -> Reply {
        match name {
            "ping" if self.only_listens() => {
                let message = args.first().cloned().unwrap_or_default();
                Reply::Array(vec![Reply::bulk("pong"), Reply::Bulk(message)])
            }
            "ping" => match args {
                [] => Reply::Simple("PONG".into()),
                [message] => Reply::Bulk(message.clone()),
                _ => Reply::err("ERR wrong number of arguments for 'ping' command"),
            },
            "echo" => Reply::Bulk(args[0].clone()),
            "hello" | "auth" => Box::pin(self.log_in(name, args)).await,
            "acl" => Box::pin(acl::acl(&self.node, &self.shared, &self.state.login, args)).await,
            SELECT => self.select(&args[0]),
            "client" | "pubsub" | "script" if command::is_help(args) => command::help_on(name),
            "client" => self.client_command(args).await,
            "command" => command::command(args),
            "script" => scripts::script(&self.node, args).await,
            "function" => functions::function(&self.node, args).await,
            "publish" | "spublish" => pubsub::publish(&self.node, name, args).await,
            "pubsub" => pubsub::pubsub(&self.node, args, self.state.in_cluster_mode).await,
            "time" => scripts::time(&self.node),
            "unwatch" => {
                self.unwatch();
                Reply::ok()
            }
            "txn" => txn::txn(&self.node, args).await,
            "quorate" => Box::pin(self.quorate(args)).await,
            _ => Box::pin(self.server_command(name, args)).await,
        }
    }
}
