//! Runs the requests that have arrived together: consecutive data commands, transactions and messages in a [`Burst`], all others one by one.

use std::collections::VecDeque;

use bytes::Bytes;
use tokio::task::yield_now;
use tokio::time::Instant;

use super::blocking::Blocking;
use super::numbered::{self, WORDS};
use super::pipelined_transactions::Joining;
use super::requests::{SELECT, Session};
use super::socket::Stop;
use crate::burst::{self, Burst, Item, is_failure};
use crate::catalogue::table::{self, GatewayCommand};
use crate::commands::{cluster, object, scripts};
use crate::connections::tracking_options::ToRemember;
use crate::observe::stats::StatsSlot;
use quorate_base::Reply;
use quorate_base::limits::LARGE_BYTES;
use quorate_machine::Command;
use quorate_machine::commands::{self, Spec, with_keys};

/// What a request is to a burst.
#[derive(Clone, Copy)]
enum Kind {
    /// `QUORATE CALL`.
    Call,
    Data(&'static Spec),
    /// `OBJECT IDLETIME` or `FREQ`, which the gateway answers when the commands before it have run.
    Access(&'static Spec),
    Select(&'static GatewayCommand),
    Joins(Joining),
    /// It can't join a burst.
    Other,
}

impl Session {
    /// Runs requests in order. Stops at a blocking command, at one that `CLIENT PAUSE` holds up, or when large replies have to be sent
    /// first; see [`Session::unfinished`]. `now` is the current time.
    pub(super) async fn run(&mut self, requests: &mut VecDeque<Vec<Bytes>>, now: Instant) -> Option<Stop> {
        self.client.runs.begin();
        let stop = self.run_until(requests, now).await;
        self.client.runs.end(&self.shared.pause);
        stop
    }

    /// Goes on with the unfinished burst.
    pub(super) async fn resume(&mut self) {
        let Some(mut burst) = self.unfinished.take() else {
            return;
        };
        self.client.runs.begin();
        if !self.is_over() {
            self.flush(Instant::now(), &mut burst).await;
        }
        self.client.runs.end(&self.shared.pause);
    }

    /// Whether no further request may run. `CLIENT KILL` waits only for those that have begun.
    fn is_over(&mut self) -> bool {
        if self.client.is_killed() {
            self.replies.close();
        }
        self.replies.is_closing()
    }

    async fn run_until(&mut self, requests: &mut VecDeque<Vec<Bytes>>, began: Instant) -> Option<Stop> {
        let mut burst = Burst::for_requests(requests.len());
        // `now` saves reading the clock for each request. It is cleared by anything that may have waited.
        let (mut command, mut count, mut stop, mut now) = (None, 0, None, Some(began));
        while stop.is_none()
            && !self.is_over()
            && let Some(request) = requests.pop_front()
        {
            if request.is_empty() {
                continue;
            }
            let kind = self.kind_of(&request, &burst, requests.is_empty());
            let is_observed = self.shared.is_paused_or_monitored();
            // A numbered burst is one request with one idempotency key, so `CLIENT PAUSE` can stop it only before its first command.
            let may_pause = is_observed && (self.order.number.is_none() || count == 0);
            // A request that runs outside the burst would overtake the commands gathered in it, so those run first.
            if (may_pause || matches!(kind, Kind::Access(_) | Kind::Other)) && !burst.items.is_empty() {
                self.flush(now.take().unwrap_or_else(Instant::now), &mut burst)
                    .await;
            }
            stop = may_pause.then(|| self.is_held_up(&request)).flatten();
            // Nor may it overtake the rest of a burst that has stopped to send large replies.
            if stop.is_some() || self.unfinished.is_some() {
                requests.push_front(request);
                break;
            }
            if is_observed {
                self.books.show_to_monitors(self.at().database, &request);
            }
            count += 1;
            now.take_if(|_| !matches!(kind, Kind::Data(_) | Kind::Other));
            self.transaction.give_way_to(&request);
            match kind {
                Kind::Call => command = Box::pin(self.take_call(request, &mut burst)).await.or(command),
                Kind::Data(spec) | Kind::Access(spec) => {
                    command = Some(table::data_name(spec, &request[1..]));
                    stop = self.take(spec, kind, request, &mut burst).await;
                }
                Kind::Select(own) => {
                    command = Some(SELECT);
                    self.take_select(own, request, &mut burst);
                }
                Kind::Joins(joining) => {
                    command = table::full_name(&request).or(command);
                    self.join(joining, request, &mut burst).await;
                    if self.transaction.is_open() {
                        continue;
                    }
                }
                Kind::Other => {
                    let request = table::renamed(request);
                    command = table::full_name(&request).or(command);
                    if self.run_other(&request, command, &mut now).await {
                        continue;
                    }
                }
            }
            if stop.is_none() {
                self.tracker.forget_caching();
            }
        }
        self.shared.stats.commands.add(count);
        let now = now.unwrap_or_else(Instant::now);
        self.show(command, now);
        self.flush(now, &mut burst).await;
        stop
    }

    /// Runs a request that can't join a burst. Returns whether it only prepares a later one, to which `CLIENT CACHING` must still apply.
    async fn run_other(
        &mut self,
        request: &[Bytes],
        command: Option<&'static str>,
        now: &mut Option<Instant>,
    ) -> bool {
        let begun = now.unwrap_or_else(Instant::now);
        self.show(command, begun);
        let reply = self.reply_to(request, begun).await;
        self.reply(&reply);
        self.tell_stale();
        if self.transaction.has_begun() && self.replies.out.unwritten() > LARGE_BYTES {
            // As after a burst, large replies are sent before further commands run.
            self.unfinished = Some(Box::default());
        }
        *now = self.transaction.is_open().then_some(begun);
        self.transaction.is_open()
            || self.transaction.number().is_some() && !self.transaction.has_begun()
            || request[0].eq_ignore_ascii_case(b"client")
    }

    /// Whether data commands can join a burst. In the other states they need the checks of `requests.rs`, or the number of `QUORATE ONCE`.
    pub(super) fn gathers(&self) -> bool {
        self.transaction.number().is_none()
            && !self.only_listens()
            && !self.subscriptions.monitors()
            && !self.state.no_database
            && !self.refused_state.holds_up_data()
    }

    fn kind_of(&self, request: &[Bytes], burst: &Burst, is_last: bool) -> Kind {
        if self.order.number.is_some()
            && let Some(joining) = self.joining_numbered(request)
        {
            return Kind::Joins(joining);
        }
        if !self.gathers() || self.transaction.has_begun() {
            return Kind::Other;
        }
        let other = || {
            self.joining(request, burst, is_last)
                .map_or(Kind::Other, Kind::Joins)
        };
        if self.transaction.is_open() {
            return other();
        }
        if numbered::called(request).is_some() {
            return Kind::Call;
        }
        match commands::find(&request[0]) {
            Some(spec) if spec.name == "object" && commands::asks_for_access(&request[1..]) => {
                Kind::Access(spec)
            }
            Some(spec) => Kind::Data(spec),
            None => table::find(&request[0])
                .filter(|own| own.name == SELECT)
                .map_or_else(other, Kind::Select),
        }
    }

    /// Returns a stop if a request has to wait for the end of `CLIENT PAUSE`. `CLIENT` never waits, since `CLIENT UNPAUSE` must work.
    fn is_held_up(&self, request: &[Bytes]) -> Option<Stop> {
        let lets_go = |name: &Bytes| name.eq_ignore_ascii_case(b"client");
        if !self.shared.pause.is_on() || request.first().is_none_or(lets_go) {
            return None;
        }
        let may_write = self.transaction.may_write(request) && !self.writes_nothing(request)
            || self.order.number.is_some();
        self.shared
            .pause
            .holds(may_write)
            .then_some(Stop::Paused { may_write })
    }

    /// Checks a request for a burst. Returns false if it is refused, and then adds the error to the burst.
    pub(super) fn admits(
        &mut self,
        arity: Result<(), Reply>,
        place: StatsSlot,
        request: &[Bytes],
        burst: &mut Burst,
    ) -> bool {
        let refusal = arity.err().map(Item::Ready);
        let Some(item) = refusal.or_else(|| self.refusal_in_burst(request)) else {
            return true;
        };
        self.shared.stats.rejected(place);
        burst.push(item, None, request.to_vec());
        false
    }

    /// Adds the reply to `SELECT` to the burst. The commands before it needn't run first, since their keys name their database.
    fn take_select(&mut self, own: &'static GatewayCommand, request: Vec<Bytes>, burst: &mut Burst) {
        let (place, args) = (StatsSlot::of_own(own.name, &request[1..]), &request[1..]);
        if self.admits(table::check(own, args), place, &request, burst) {
            let reply = self.select(&args[0]);
            burst.push(Item::Ready(reply), Some(place), request);
        } else {
            self.state.refuse_database(args);
        }
    }

    /// Adds the command inside `QUORATE CALL` to the burst. Returns its name for `CLIENT LIST`.
    async fn take_call(&mut self, mut request: Vec<Bytes>, burst: &mut Burst) -> Option<&'static str> {
        let number = match self.check_rights(&request) {
            Ok(()) => numbered::users_number(&self.node, &self.state.login, "CALL", &request[2..WORDS]).await,
            Err(refused) => Err(refused.reply()),
        };
        let request = request.split_off(WORDS);
        let Some(spec) = commands::find(&request[0]) else {
            let why = "ERR CALL takes only commands that read or write keys";
            burst.push(Item::Ready(Reply::err(why)), None, request);
            return None;
        };
        let (place, args) = (StatsSlot::of(spec), &request[1..]);
        self.audit_next(spec, &request, burst);
        let name = table::data_name(spec, args);
        let allowed = number.and_then(|number| {
            commands::check_arity(spec, args)?;
            self.check_rights(&request).map_err(|refused| refused.reply())?;
            Ok(number)
        });
        let number = match allowed {
            Ok(number) => number,
            Err(reply) => {
                self.shared.stats.rejected(place);
                burst.push(Item::Ready(reply), None, request);
                return Some(name);
            }
        };
        scripts::look_up(&self.node, spec, args).await;
        let item = match self.parse(spec, args) {
            Ok(command) => {
                burst.remember.add(self.tracker.on(), spec.name, &command);
                Item::Numbered(command, number)
            }
            Err(reply) => Item::Ready(reply),
        };
        burst.push(item, Some(place), request);
        Some(name)
    }

    /// Adds a data command to the burst, or returns it if it is a blocking one.
    async fn take(
        &mut self,
        spec: &'static Spec,
        kind: Kind,
        request: Vec<Bytes>,
        burst: &mut Burst,
    ) -> Option<Stop> {
        let (place, args) = (StatsSlot::of(spec), &request[1..]);
        self.audit_next(spec, &request, burst);
        if !self.admits(commands::check_arity(spec, args), place, &request, burst) {
            return None;
        }
        scripts::look_up(&self.node, spec, args).await;
        if let Kind::Access(_) = kind {
            let args = with_keys(spec, args, self.state.database);
            let reply = Box::pin(object::access(&self.node, &args)).await;
            let has_failed = is_failure(&reply);
            burst.push(Item::known(reply, has_failed), Some(place), request);
            return None;
        }
        let parsed = self.parse(spec, args);
        if let Ok(command) = &parsed {
            if let Some(blocking) = Blocking::of(spec, command) {
                self.keep_blocked(&request);
                return Some(Stop::Waits(Box::new(blocking)));
            }
            burst.remember.add(self.tracker.on(), spec.name, command);
        }
        let item = match parsed {
            Ok(command) => self.item(command),
            // Redis has no such limit, so the writes behind it may rely on this command. Other parse errors happen in Redis too.
            Err(reply) if reply.is_over_limit() => Item::Refused(reply),
            Err(reply) => Item::Ready(reply),
        };
        burst.push(item, Some(place), request);
        None
    }

    /// A data command outside `MULTI`, as it has to run for this client.
    fn item(&self, command: Command) -> Item {
        if self.state.in_cluster_mode {
            cluster::confined(&self.node, &self.shared, command)
        } else {
            Item::Run(command)
        }
    }

    /// Runs the commands of the burst, and leaves it empty. `begun` is the current time.
    async fn flush(&mut self, begun: Instant, burst: &mut Burst) {
        // A numbered burst that a closing connection has cut short must not run: a retry of the whole would get the record of this part.
        if burst.items.is_empty() || self.order.number.is_some() && self.replies.is_closing() {
            return;
        }
        self.books.note_keys(&burst.items);
        let replies = self.run_items(&mut burst.items, &burst.remember).await;
        let took = begun.elapsed();
        self.shared.history.took(took, replies.len());
        self.books.count(&burst.places[..replies.len()], &replies, took);
        self.books.note_if_slow(
            &self.context,
            &self.state.name,
            &burst.first,
            replies.len() - 1,
            took,
        );
        burst.audited.answer(&replies);
        self.count_joined(burst, &replies, took);
        burst.places.drain(..replies.len());
        if burst.items.is_empty() {
            burst.remember = ToRemember::default();
        } else {
            self.unfinished = Some(Box::new(std::mem::take(burst)));
        }
        for reply in replies {
            self.reply(&reply);
            // A client that reads very much must not hold up others.
            if self.replies.out.set_aside() {
                yield_now().await;
            }
        }
        self.tell_stale();
    }

    /// Runs a burst for this client, and tracks what it reads.
    pub(super) async fn run_items(&mut self, items: &mut Vec<Item>, remember: &ToRemember) -> Vec<Reply> {
        if self.tracker.on().is_some() {
            self.context.tracking = Box::pin(self.tracker.asker(remember)).await;
        }
        let lends = self.lend(items);
        let mut replies =
            burst::run(&self.node, &self.context, items, &mut self.order, &mut self.wrote).await;
        self.context.end_tracking().await;
        self.note_loans(lends, &mut replies, items);
        replies
    }
}
