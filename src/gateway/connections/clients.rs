//! The list of a node's client connections, for `CLIENT LIST`, `CLIENT KILL`, `CLIENT UNBLOCK` and idle timeouts. Each connection has a
//! [`Client`] here, through which other tasks see its state and send it signals.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep, timeout};

use super::buffers::Buffers;
use super::filters::{About, Asks, Filters};
use super::following::Following;
use super::measuring::Ended;
use super::pause::Runs;
use super::signal::Signal;
use super::totals::Totals;
use crate::access::accounts::{Account, Accounts, Login};
use crate::catalogue::errors::text;
use quorate_base::Reply;
use quorate_base::limits::LISTED_ROWS_MAX;
use quorate_base::resp::Protocol;
use quorate_cluster::{Inbox, OpenTransaction, OpenTransactions};
use quorate_host::lanes::Purpose;
use quorate_machine::commands::parse_i64;

/// The part of a connection that other tasks can access.
#[derive(Debug)]
pub(crate) struct Client {
    pub(super) id: u64,
    address: String,
    /// The node's address that the client has connected to.
    local_address: String,
    /// The common name of the certificate with which the client has connected.
    pub(super) certified: OnceLock<String>,
    /// If the client is behind a proxy: the address at which it has reached that. Empty for a Unix socket.
    pub(super) proxy: OnceLock<String>,
    /// Set if it is a lane of a link.
    pub(super) lane: OnceLock<Purpose>,
    /// Whether protected mode applies to it.
    pub is_exposed: AtomicBool,
    pub since: Instant,
    pub buffers: Buffers,
    pub totals: Totals,
    pub(super) seen: Mutex<ClientInfo>,
    pub(super) signal: Mutex<Option<Signal>>,
    /// False if `signal` is `None`. Every request reads it, so it needs no lock. Changed only while `signal` is locked.
    pub(super) has_signal: AtomicBool,
    /// Tells the last `CLIENT UNBLOCK` that it has ended the blocked command.
    pub(super) unblocker: Mutex<Option<oneshot::Sender<()>>>,
    /// Whether the connection is waiting for requests.
    listens: AtomicBool,
    /// Invalidation messages for the client's cached copies (`CLIENT TRACKING`). Signals wake its owner too.
    pub inbox: Arc<Inbox>,
    /// Tells `CLIENT PAUSE` and `CLIENT KILL` whether requests are running.
    pub runs: Arc<Runs>,
}

/// The state that `CLIENT LIST` shows, updated by the connection.
#[derive(Debug, Clone)]
pub(crate) struct ClientInfo {
    pub name: Bytes,
    pub library: (Bytes, Bytes),
    pub protocol: Protocol,
    pub database: u16,
    /// The user, with the rights that it had when it logged in.
    pub account: Arc<Account>,
    pub command: &'static str,
    /// Last activity of the client.
    pub at: Instant,
    /// Number of commands queued by `MULTI`, or `None` outside of `MULTI`.
    pub queued: Option<usize>,
    /// Its transaction, after `BEGIN`.
    pub begun: Option<SeenTransaction>,
    /// Whether it is blocked in a command such as `BLPOP`.
    pub waits: bool,
    /// Numbers of subscribed channels, patterns and shard channels.
    pub listens: [usize; 3],
    /// With `CLIENT TRACKING`: the connection that gets the messages instead (0: none), and whether it tracks prefixes (`BCAST`).
    pub tracks: Option<(u64, bool)>,
    pub monitors: bool,
    /// `CLIENT NO-EVICT`.
    pub spared: bool,
    pub replica: Option<Following>,
}

#[derive(Debug, Clone, Copy)]
pub(crate) struct SeenTransaction {
    pub since: Instant,
    /// Its time limit. `None`: it has failed.
    pub until: Option<Instant>,
    pub keys: usize,
}

impl SeenTransaction {
    fn of(self, client: u64) -> OpenTransaction {
        let (now, millis) = (Instant::now(), |time: Duration| time.as_millis() as u64);
        let left = self.until.and_then(|until| until.checked_duration_since(now));
        OpenTransaction {
            client,
            age_ms: millis(now - self.since),
            left_ms: left.map(millis),
            keys: left.map_or(0, |_| self.keys),
        }
    }
}

impl ClientInfo {
    fn is_subscribed(&self) -> bool {
        self.listens.iter().any(|count| *count > 0)
    }

    /// The letters of `flags` in `CLIENT LIST`.
    fn flags(&self) -> String {
        let of = [
            (self.replica.is_some(), 'S'),
            (self.monitors, 'O'),
            (self.is_subscribed(), 'P'),
            (self.queued.is_some() || self.begun.is_some(), 'x'),
            (self.waits, 'b'),
            (self.tracks.is_some(), 't'),
            (self.tracks.is_some_and(|(_, broadcast)| broadcast), 'B'),
            (self.spared, 'e'),
        ];
        let flags: String = of.iter().filter(|(is, _)| *is).map(|(_, flag)| *flag).collect();
        if flags.is_empty() { "N".into() } else { flags }
    }
}

impl Client {
    /// Updates what `CLIENT LIST` shows.
    pub(crate) fn note(&self, change: impl FnOnce(&mut ClientInfo)) {
        change(&mut self.seen.lock());
    }

    #[must_use]
    pub(crate) fn address(&self) -> &str {
        &self.address
    }

    #[must_use]
    pub(crate) fn account(&self) -> Arc<Account> {
        Arc::clone(&self.seen.lock().account)
    }

    /// Records the common name of the client's certificate.
    pub(crate) fn certify(&self, name: String) {
        // It is set once, before the first request.
        let _ = self.certified.set(name);
    }

    #[must_use]
    pub(crate) fn is_spared(&self) -> bool {
        self.seen.lock().spared
    }

    /// The most memory that waiting replies may take, by the user's rule `limit:replies`.
    #[must_use]
    pub(crate) fn replies_max(&self) -> usize {
        match self.seen.lock().account.user.limits.replies {
            0 => usize::MAX,
            most => usize::try_from(most).unwrap_or(usize::MAX),
        }
    }

    /// Records whether the connection is waiting for requests.
    pub(crate) fn note_listening(&self, listens: bool) {
        self.listens.store(listens, Ordering::Release);
    }

    /// Whether the client has sent nothing for longer than `timeout`, and isn't blocked, subscribed or monitoring.
    fn is_idle(&self, timeout: Duration) -> bool {
        if !self.listens.load(Ordering::Acquire) {
            return false;
        }
        let seen = self.seen.lock();
        let listens = seen.monitors || seen.is_subscribed();
        !seen.waits && !listens && seen.at.elapsed() > timeout
    }

    #[must_use]
    pub(crate) fn is_killed(&self) -> bool {
        self.has_signal.load(Ordering::SeqCst) && *self.signal.lock() == Some(Signal::Kill)
    }

    /// Whether no more of the connection's requests may run: it is killed, or the node stops.
    #[must_use]
    pub(crate) fn has_to_end(&self) -> bool {
        self.has_signal.load(Ordering::Acquire) && self.signal.lock().is_some_and(Signal::is_last)
    }

    /// Whether the filters select the connection. `me` is the one that asks.
    fn is_selected(&self, filters: &Filters, me: u64) -> bool {
        let seen = self.seen.lock();
        let flags = seen.flags();
        let about = About {
            id: self.id,
            address: &self.address,
            local_address: &self.local_address,
            age: self.since.elapsed().as_secs(),
            idle: seen.at.elapsed().as_secs(),
            flags: &flags,
            name: &seen.name,
            library: &seen.library.0,
            library_version: &seen.library.1,
            database: seen.database,
            user: &seen.account.name,
            listens: seen.is_subscribed(),
        };
        !self.is_guest() && filters.select(&about, me)
    }

    /// The line of `CLIENT LIST`.
    #[must_use]
    pub(crate) fn describe(&self) -> String {
        let seen = self.seen.lock().clone();
        let resp = if seen.protocol == Protocol::Resp3 { 3 } else { 2 };
        let (age, idle) = (self.since.elapsed().as_secs(), seen.at.elapsed().as_secs());
        let flags = seen.flags();
        let redirect = seen
            .tracks
            .map_or(-1, |(to, _)| i64::try_from(to).unwrap_or(i64::MAX));
        let [sub, psub, ssub] = seen.listens;
        let multi = seen
            .queued
            .map_or(-1, |queued| i64::try_from(queued).unwrap_or(i64::MAX));
        let Client {
            id,
            address,
            local_address,
            totals,
            ..
        } = self;
        let descriptor = self.buffers.descriptor.load(Ordering::Relaxed);
        let buffers = self.buffers.shown(size_of::<Client>());
        let (name, command) = (text(&seen.name), seen.command);
        let (lib, version) = (text(&seen.library.0), text(&seen.library.1));
        let (database, user) = (seen.database, text(&seen.account.name));
        let begun = seen.begun.map_or_else(String::new, |begun| {
            let open = begun.of(*id);
            format!(
                " txn={} txn-age-ms={} txn-keys={}",
                open.state(),
                open.age_ms,
                open.keys
            )
        });
        format!(
            "id={id} addr={address} laddr={local_address} fd={descriptor} name={name} age={age} idle={idle} flags={flags} db={database} sub={sub} \
             psub={psub} ssub={ssub} multi={multi} {buffers} cmd={command} user={user} redir={redirect} resp={resp} \
             lib-name={lib} lib-ver={version} {totals}{begun}"
        )
    }
}

/// All connections of a node.
#[derive(Debug, Default)]
pub(crate) struct Clients {
    all: Mutex<BTreeMap<u64, Arc<Client>>>,
    pub(super) ended: Ended,
}

impl Clients {
    pub(crate) fn enter(&self, id: u64, address: String, local_address: String) -> Arc<Client> {
        let now = Instant::now();
        let client = Arc::new(Client {
            id,
            address,
            local_address,
            certified: OnceLock::new(),
            proxy: OnceLock::new(),
            lane: OnceLock::new(),
            is_exposed: AtomicBool::new(false),
            since: now,
            buffers: Buffers::new(now),
            totals: Totals::default(),
            seen: Mutex::new(ClientInfo {
                name: Bytes::new(),
                library: (Bytes::new(), Bytes::new()),
                protocol: Protocol::Resp2,
                database: 0,
                account: Login::default().account,
                command: "NULL",
                at: now,
                queued: None,
                begun: None,
                waits: false,
                listens: [0; 3],
                tracks: None,
                monitors: false,
                spared: false,
                replica: None,
            }),
            signal: Mutex::new(None),
            has_signal: AtomicBool::new(false),
            unblocker: Mutex::default(),
            listens: AtomicBool::new(true),
            inbox: Arc::default(),
            runs: Arc::default(),
        });
        self.all.lock().insert(id, Arc::clone(&client));
        client
    }

    pub(crate) fn leave(&self, id: u64) {
        if let Some(client) = self.all.lock().remove(&id) {
            client.inbox.close();
            self.ended.note(client);
        }
    }

    pub(super) fn each(&self) -> Vec<Arc<Client>> {
        self.all.lock().values().cloned().collect()
    }

    /// The inbox of a connection, or `None` if there is no such connection.
    pub(crate) fn inbox(&self, id: u64) -> Option<Arc<Inbox>> {
        self.all.lock().get(&id).map(|client| Arc::clone(&client.inbox))
    }

    /// The addresses of the clients that choose their node themselves, by the ids of their connections.
    #[must_use]
    pub(crate) fn addresses(&self) -> BTreeMap<u64, String> {
        let all = self.all.lock();
        all.iter()
            .filter(|(_, client)| client.proxy().is_none())
            .map(|(&id, client)| (id, client.address.clone()))
            .collect()
    }

    /// The replicas among the clients.
    #[must_use]
    pub(crate) fn replicas(&self) -> Vec<Following> {
        let all = self.all.lock();
        let each = all.values().map(|client| client.seen.lock().replica.clone());
        each.flatten().collect()
    }

    #[must_use]
    pub(crate) fn open_transactions(&self) -> OpenTransactions {
        let of = |client: &Arc<Client>| Some(client.seen.lock().begun?.of(client.id));
        let mut oldest: Vec<OpenTransaction> = self.all.lock().values().filter_map(of).collect();
        oldest.sort_by_key(|open| std::cmp::Reverse(open.age_ms));
        let left_out = oldest.len().saturating_sub(LISTED_ROWS_MAX);
        oldest.truncate(LISTED_ROWS_MAX);
        OpenTransactions { oldest, left_out }
    }

    /// Disconnects clients that have been idle for longer than `timeout`.
    pub(crate) fn kill_idle(&self, timeout: Duration) {
        self.kill_where(|client| client.is_idle(timeout));
    }

    /// The users of all connections, by the connections' ids.
    #[must_use]
    pub(crate) fn accounts(&self) -> BTreeMap<u64, Arc<Account>> {
        let all = self.all.lock();
        all.iter().map(|(id, client)| (*id, client.account())).collect()
    }

    /// Disconnects these clients.
    pub(crate) fn kill_all(&self, ids: &BTreeSet<u64>) {
        self.kill_where(|client| ids.contains(&client.id));
    }

    /// The [`Runs`] of all connections.
    #[must_use]
    pub(crate) fn runs(&self) -> Vec<Arc<Runs>> {
        let all = self.all.lock();
        all.values().map(|client| Arc::clone(&client.runs)).collect()
    }

    /// How many connections are blocked in a command.
    #[must_use]
    pub(crate) fn waiting(&self) -> usize {
        let all = self.all.lock();
        all.values().filter(|client| client.seen.lock().waits).count()
    }

    /// `CLIENT LIST [filter …]`. `me` is the connection that asks.
    pub(crate) fn list(&self, args: &[Bytes], me: u64, databases: u16, accounts: &Accounts) -> Reply {
        let asks = Asks {
            lists: true,
            databases,
            accounts,
        };
        let filters = match Filters::parse(args, asks) {
            Ok(filters) => filters,
            Err(reply) => return reply,
        };
        let mut lines = String::new();
        for client in self.all.lock().values() {
            if client.is_selected(&filters, me) {
                // Writing to a string does not fail.
                let _ = writeln!(lines, "{}", client.describe());
            }
        }
        Reply::Verbatim(lines.into())
    }

    /// `CLIENT INFO`.
    pub(crate) fn info(&self, id: u64) -> Reply {
        let client = self.all.lock().get(&id).cloned();
        let line = client.map_or_else(String::new, |client| format!("{}\n", client.describe()));
        Reply::Verbatim(line.into())
    }

    /// `CLIENT UNBLOCK id [TIMEOUT | ERROR]`. Waits up to `limit` for the other connection, whose client may not be reading.
    pub(crate) async fn unblock(&self, args: &[Bytes], limit: Duration) -> Reply {
        let Some(id) = args.first().and_then(|id| parse_i64(id)) else {
            return Reply::not_an_integer();
        };
        let signal = match args.get(1).map(|reason| reason.to_ascii_lowercase()).as_deref() {
            None | Some(b"timeout") => Signal::TimeOut,
            Some(b"error") => Signal::Unblock,
            Some(_) => return Reply::err("ERR CLIENT UNBLOCK reason should be TIMEOUT or ERROR"),
        };
        let client = u64::try_from(id)
            .ok()
            .and_then(|id| self.all.lock().get(&id).cloned());
        let Some(client) = client else {
            return Reply::Int(0);
        };
        let has_ended_by_itself = matches!(timeout(limit, client.unblock(signal)).await, Ok(Err(_)));
        Reply::Int(i64::from(!has_ended_by_itself))
    }

    /// `CLIENT KILL address` or `CLIENT KILL filter …`. `me` is the connection that has sent it. Also returns those that are killed.
    pub(crate) fn kill(
        &self,
        args: &[Bytes],
        me: u64,
        databases: u16,
        accounts: &Accounts,
    ) -> (Reply, Vec<u64>) {
        if let [address] = args {
            let found = self.kill_where(|client| client.address.as_bytes() == address.as_ref());
            return match found.as_slice() {
                [] => (Reply::err("ERR No such client"), found),
                _ => (Reply::ok(), found),
            };
        }
        let asks = Asks {
            lists: false,
            databases,
            accounts,
        };
        let filters = match Filters::parse(args, asks) {
            Ok(filters) => filters,
            Err(reply) => return (reply, Vec::new()),
        };
        let killed = self.kill_where(|client| client.is_selected(&filters, me));
        (Reply::count(killed.len()), killed)
    }

    /// Waits until these killed connections run no more commands. They begin none, as during a [pause](super::pause).
    pub(crate) async fn until_stopped(&self, killed: &[u64]) {
        let is_busy = |client: &Arc<Client>| client.runs.under_way().is_some() || client.seen.lock().waits;
        for id in killed {
            while self.all.lock().get(id).is_some_and(is_busy) {
                sleep(Duration::from_millis(1)).await;
            }
        }
    }

    /// Ends each connection as soon as its running commands are answered.
    pub(crate) fn dismiss(&self) {
        for client in self.all.lock().values() {
            client.send(Signal::Leave);
        }
    }

    fn kill_where(&self, which: impl Fn(&Client) -> bool) -> Vec<u64> {
        let all = self.all.lock();
        let killed = all.values().filter(|client| which(client));
        killed
            .map(|client| {
                client.send(Signal::Kill);
                client.id
            })
            .collect()
    }
}
