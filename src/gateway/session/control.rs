//! Commands that manage the node and need the session: `CLIENT`, `MONITOR`, `SAVE`, `SHUTDOWN`, `WAIT` and `WAITAOF`. `commands/server.rs`
//! has those that don't.

use std::time::Duration;

use bytes::Bytes;
use futures::future::{OptionFuture, join};

use super::client_state::switch;
use super::requests::Session;
use crate::catalogue::errors::text;
use quorate_base::limits::WAIT_MS_MAX;
use quorate_base::{GroupId, Reply};
use quorate_cluster::{ClientPause, Node, status};
use quorate_machine::commands::parse_i64;

impl Session {
    /// `CLIENT`. The number of arguments must have been checked.
    pub(super) async fn client_command(&mut self, args: &[Bytes]) -> Reply {
        let rest = args.get(1..).unwrap_or_default();
        let clients = &self.shared.clients;
        let accounts = self.shared.doors.accounts(self.node.users());
        let databases = self.node.databases();
        match args[0].to_ascii_lowercase().as_slice() {
            b"list" => clients.list(rest, self.state.id, databases, &accounts),
            b"info" => clients.info(self.state.id),
            b"unblock" => clients.unblock(rest, self.node.request_timeout()).await,
            b"tracking" => self.tracker.track(clients, rest).await,
            b"caching" => self.tracker.caching(&rest[0]),
            b"getredir" => self.tracker.redirect(),
            b"trackinginfo" => self.tracker.tracking_info(),
            b"pause" => self.pause(rest).await,
            b"unpause" => {
                self.pause_all(None).await;
                Reply::ok()
            }
            b"reply" => self.replies.switch(&args[1]),
            b"no-evict" => self.set_no_evict(&args[1]),
            b"kill" => {
                let (reply, killed) = clients.kill(rest, self.state.id, databases, &accounts);
                self.aside(clients.until_stopped(&killed)).await;
                if killed.contains(&self.state.id) {
                    self.replies.close();
                }
                reply
            }
            _ => {
                let reply = self.state.client(args);
                self.show_state();
                reply
            }
        }
    }

    /// `CLIENT PAUSE timeout [WRITE | ALL]`.
    pub(super) async fn pause(&self, args: &[Bytes]) -> Reply {
        let writes_only = match args.get(1).map(|mode| mode.to_ascii_lowercase()).as_deref() {
            None | Some(b"all") => false,
            Some(b"write") => true,
            Some(_) => return Reply::err("ERR CLIENT PAUSE mode must be WRITE or ALL"),
        };
        let millis = match args.first().and_then(|timeout| parse_i64(timeout)) {
            None => return Reply::err("ERR timeout is not an integer or out of range"),
            Some(timeout) if timeout < 0 => return Reply::err("ERR timeout is negative"),
            Some(timeout) => timeout.cast_unsigned(),
        };
        self.pause_all(Some(ClientPause { millis, writes_only })).await;
        Reply::ok()
    }

    /// Begins or ends a pause at all nodes. Clients in cluster mode send the command to each node that they mean.
    async fn pause_all(&self, pause: Option<ClientPause>) {
        let here = self.shared.pause_clients(pause);
        let others = (!self.state.in_cluster_mode).then(|| self.node.pause_others(pause));
        self.aside(Box::pin(join(here, OptionFuture::from(others)))).await;
    }

    /// Awaits something that writes no data and may take long. `CLIENT PAUSE` of another client doesn't wait for it.
    pub(super) async fn aside<T>(&self, waiting: impl Future<Output = T>) -> T {
        self.client.runs.end(&self.shared.pause);
        let done = waiting.await;
        self.client.runs.begin();
        done
    }

    /// `CLIENT NO-EVICT ON | OFF`. Only `CLIENT LIST` shows it: connections are never evicted.
    pub(super) fn set_no_evict(&mut self, word: &Bytes) -> Reply {
        let Some(on) = switch(word) else {
            return Reply::syntax();
        };
        self.client.note(|seen| seen.spared = on);
        Reply::ok()
    }

    /// `MONITOR`.
    pub(super) fn monitor(&mut self) -> Reply {
        if self.subscriptions.monitors() {
            return Reply::ok();
        }
        if self.subscriptions.has_any() {
            return Reply::err("ERR MONITOR is not allowed on a subscribed connection: UNSUBSCRIBE first");
        }
        self.subscriptions.start_monitoring();
        // The right may have been withdrawn after it was checked, and before the connection was there to be found.
        if let Err(reply) = self.permit(&[Bytes::from_static(b"monitor")]) {
            self.subscriptions.stop_monitoring();
            return reply;
        }
        Reply::ok()
    }

    /// `SAVE`: returns when the snapshots are on disk.
    pub(super) async fn save(&self) -> Reply {
        let Some(turn) = self.shared.saving() else {
            return Reply::err("ERR Background save already in progress");
        };
        let saved = self.aside(status::save(&self.node)).await;
        turn.ended(&saved);
        match saved {
            Ok(()) => Reply::ok(),
            Err(why) => Reply::err(format!("ERR {why}")),
        }
    }

    /// `WAIT numreplicas timeout`: waits until so many other replicas have all writes of this connection, and replies how many have. Of
    /// several shards, the one with the fewest such replicas counts. Acknowledged writes are on a majority already. With `at_once` it only
    /// counts.
    pub(super) async fn wait_for_replicas(&self, args: &[Bytes], at_once: bool) -> Reply {
        let Some(wanted) = parse_i64(&args[0]) else {
            return Reply::not_an_integer();
        };
        let timeout = match parse_i64(&args[1]) {
            None => return Reply::err("ERR timeout is not an integer or out of range"),
            Some(timeout) if timeout < 0 => return Reply::err("ERR timeout is negative"),
            Some(0) => WAIT_MS_MAX,
            Some(timeout) => timeout.cast_unsigned().min(WAIT_MS_MAX),
        };
        let time_limit = Duration::from_millis(if at_once { 0 } else { timeout });
        let least = usize::try_from(wanted).unwrap_or(0);
        // Counting them visits every client, and matters only for more than the peers.
        let redis_replicas = if least < self.node.known_map().nodes.len() {
            0
        } else {
            self.shared.clients.replicas().len()
        };
        let ring = self.node.ring();
        // A shard in `wrote` may have given keys away before it could write them.
        let shards = if self.wrote.is_empty() || self.node.planner().have_slots_moved(&ring) {
            (0..ring.shards()).collect()
        } else {
            self.wrote.clone()
        };
        let counting = async {
            tokio::select! {
                biased;
                () = self.client.killed() => Reply::Int(0),
                have = status::replicated(&self.node, &shards, least, redis_replicas, time_limit) => Reply::count(have),
            }
        };
        self.aside(counting).await
    }

    /// `WAITAOF numlocal numreplicas timeout`: replies that the writes are on disk here, and what `WAIT` replies. A replica has a write
    /// once it is on its disk.
    pub(super) async fn wait_for_disks(&self, args: &[Bytes], at_once: bool) -> Reply {
        match parse_i64(&args[0]) {
            None => return Reply::not_an_integer(),
            Some(0 | 1) => {}
            Some(_) => return Reply::err("ERR value is out of range, value must between 0 and 1"),
        }
        match self.wait_for_replicas(&args[1..], at_once).await {
            Reply::Int(have) => Reply::Array(vec![Reply::Int(1), Reply::Int(have)]),
            error => error,
        }
    }

    /// `SHUTDOWN [NOSAVE | SAVE] [NOW] [FORCE] [ABORT] [SAFE] [FAILOVER]`: stops this node gracefully. There is no reply; the connection is
    /// closed. A node always hands over its groups first, which is what `FAILOVER` asks for.
    pub(super) async fn shut_down(&mut self, args: &[Bytes]) -> Reply {
        let mut words: Vec<String> = args.iter().map(|arg| text(&arg.to_ascii_lowercase())).collect();
        words.sort_unstable();
        let known = |word: &String| {
            ["abort", "failover", "force", "nosave", "now", "safe", "save"].contains(&word.as_str())
        };
        let has = |word: &str| words.iter().any(|other| other == word);
        if !words.iter().all(known) || (has("save") && has("nosave")) || (has("abort") && words.len() > 1) {
            return Reply::syntax();
        }
        if has("abort") {
            return Reply::err("ERR No shutdown in progress.");
        }
        if has("safe")
            && !has("force")
            && let Some(group) = needing(&self.node)
        {
            return Reply::err(format!(
                "ERR Errors trying to SHUTDOWN: {group} would have no quorum without this node. Add FORCE to stop it anyway"
            ));
        }
        // Acknowledged writes are on disk even without new snapshots.
        if has("save") {
            let saved = self.save().await;
            if saved.is_error() && !has("force") {
                return Reply::err("ERR Errors trying to SHUTDOWN. Check logs.");
            }
        }
        tracing::info!(client = self.state.id, "SHUTDOWN: stopping");
        self.replies.skip(1);
        self.replies.close();
        self.shared.shutdown.notify_one();
        Reply::Nil
    }
}

/// A group of this node whose other replicas on linked nodes are no majority.
fn needing(node: &Node) -> Option<GroupId> {
    let (map, linked) = (node.known_map(), node.connected());
    node.all_groups().into_iter().find(|group| {
        let replicas = map.replicas(*group);
        let others = replicas.iter().filter(|id| linked.contains(id)).count();
        replicas.contains(&node.id()) && others <= replicas.len() / 2
    })
}
