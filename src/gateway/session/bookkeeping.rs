//! Bookkeeping around a session's commands: counts them, records slow ones, shows them to `MONITOR`, and holds those that `CLIENT PAUSE`
//! delays.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::time::Instant;

use super::multi::Multi;
use super::numbered;
use super::requests::Session;
use super::socket::Stop;
use crate::burst::Item;
use crate::catalogue::table::{self, PUBLISHES};
use crate::commands::{cluster, functions};
use crate::observe::latency;
use crate::observe::slowlog::Slow;
use crate::observe::stats::StatsSlot;
use quorate_base::Reply;
use quorate_cluster::{sent, traces};
use quorate_machine::Command;
use quorate_machine::commands::{self, Flag, Where};

/// After a command that took longer, the client's idle time starts when the command ends instead of when it was sent.
const LONG: Duration = Duration::from_millis(100);

impl Session {
    /// The session of a client at the port for cluster mode.
    #[must_use]
    pub(crate) fn in_cluster_mode(mut self) -> Session {
        self.state.in_cluster_mode = true;
        self.order.is_by_shard = true;
        self
    }

    /// A data command outside `MULTI`, as it has to run for this client.
    pub(super) fn item(&self, command: Command) -> Item {
        if self.state.in_cluster_mode {
            cluster::confined(&self.node, &self.shared, command)
        } else {
            Item::Run(command)
        }
    }

    /// Whether a request may write data, change functions or publish messages.
    pub(super) fn may_write(&self, request: &[Bytes]) -> bool {
        let request = numbered::called(request).unwrap_or(request);
        let Some((name, args)) = request.split_first() else {
            return false;
        };
        match (commands::find(name), table::find(name).map(|own| own.name)) {
            (Some(spec), _) => spec.flag == Flag::Write,
            (None, Some("exec")) => self.multi.as_ref().is_some_and(Multi::may_write),
            (None, Some("function")) => !functions::only_looks(args),
            (None, Some(name)) => PUBLISHES.contains(&name),
            (None, None) => false,
        }
    }

    /// Returns a stop if a request has to wait for the end of `CLIENT PAUSE`. `CLIENT` never waits, since `CLIENT UNPAUSE` must work.
    pub(super) fn is_held_up(&self, request: &[Bytes]) -> Option<Stop> {
        let lets_go = |name: &Bytes| name.eq_ignore_ascii_case(b"client");
        if !self.shared.pause.is_on() || request.first().is_none_or(lets_go) {
            return None;
        }
        let may_write = self.may_write(request);
        self.shared
            .pause
            .holds(may_write)
            .then_some(Stop::Paused { may_write })
    }

    /// Shows a request to monitoring clients.
    pub(super) fn show_to_monitors(&self, request: &[Bytes]) {
        let monitors = &self.shared.monitors;
        if monitors.is_on() {
            monitors.tell(
                self.node.now(),
                self.at().database,
                self.client.address(),
                request,
            );
        }
    }

    /// Counts commands that ran together.
    pub(super) fn count(&self, places: &[Option<StatsSlot>], replies: &[Reply], took: Duration) {
        let spread = self.node.settings().latency_tracking();
        self.shared.stats.ran(places, replies, took, spread);
    }

    /// Looks at the keys of data commands that are about to run.
    pub(super) fn note_keys(&self, items: &[Item]) {
        let command = |at: usize| match items.get(at) {
            Some(Item::Run(command)) => Some(command),
            _ => None,
        };
        self.shared.hot_keys.look(items.len(), command);
    }

    /// Records a request that has ended and ran with `others` more, in the slow log and the latency monitor if it was slow.
    pub(super) fn note_if_slow(&self, request: &[Bytes], others: usize, took: Duration) {
        if took >= LONG {
            // The client wasn't idle while it waited for this command.
            self.client.note(|seen| seen.at = Instant::now());
        }
        traces::command(request.first().map(|name| &name[..]).unwrap_or_default(), took);
        let settings = self.node.settings();
        if let Some(micros) = settings.slowlog_log_slower_than()
            && took.as_micros() >= u128::from(micros)
        {
            let slow = Slow {
                request,
                others,
                took,
                at: self.node.now(),
                who: (self.client.address(), &self.state.name),
                sent: sent::all(),
            };
            self.shared.slowlog.note(slow, settings.slowlog_max_len());
        }
        sent::forget();
        if let Some(millis) = settings.latency_monitor_threshold()
            && took.as_millis() >= u128::from(millis)
        {
            self.shared.latency.note(latency::COMMAND, took, self.node.now());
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

    /// The database for the next command.
    pub(super) fn at(&self) -> Where {
        let queued = self.multi.as_ref().map(Multi::database);
        Where {
            database: queued.unwrap_or(self.state.database),
            databases: self.state.databases(self.node.databases()),
        }
    }
}
