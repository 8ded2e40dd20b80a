//! The commands that the gateway answers itself, since they are about the connection or the server. `docs/commands.md` is generated from
//! the summaries here.

use std::sync::LazyLock;

use bytes::Bytes;

use super::errors::{self, arity};
use super::facts;
use quorate_base::{Names, Reply};
use quorate_machine::commands;

/// A command that the gateway answers itself.
#[derive(Debug)]
pub struct GatewayCommand {
    pub name: &'static str,
    pub arity: i64,
    pub summary: &'static str,
    /// Runs at once inside `MULTI` instead of being queued.
    pub immediate: bool,
}

macro_rules! own {
    ($($name:literal $arity:literal $immediate:literal $summary:literal;)*) => {
        pub const GATEWAY_COMMANDS: &[GatewayCommand] = &[$(GatewayCommand {
            name: $name, arity: $arity, summary: $summary, immediate: $immediate,
        },)*];
    };
}

own! {
    "ping" -1 false "Returns the server's liveliness response.";
    "echo" 2 false "Returns the given string.";
    "hello" -1 false "Handshakes with the server.";
    "auth" -2 false "Authenticates the connection.";
    "select" 2 false "Changes the selected database.";
    "client" -2 false "A container for client connection commands.";
    "command" -1 false "Returns detailed information about all commands.";
    "info" -1 false "Returns information and statistics about the server.";
    "script" -2 false "LOAD, EXISTS, FLUSH scripts by their SHA-1; KILL ends those that run on this node.";
    "function" -2 false "LOAD, DELETE, LIST, DUMP, RESTORE, FLUSH: libraries of functions, durable on all nodes. KILL, STATS: of those that run on this node.";
    "time" 1 false "Returns the server's time.";
    "publish" 3 false "Publishes a message to a channel's subscribers on all nodes; returns how many received it.";
    "spublish" 3 false "Sends a message to a shard channel.";
    "pubsub" -2 false "CHANNELS, NUMSUB, NUMPAT, SHARDCHANNELS, SHARDNUMSUB: subscriptions in the whole cluster.";
    "subscribe" -2 true "Listens to channels.";
    "psubscribe" -2 true "Listens to channels whose names match patterns.";
    "ssubscribe" -2 true "Listens to shard channels.";
    "unsubscribe" -1 true "Stops listening to channels.";
    "punsubscribe" -1 true "Stops listening to patterns.";
    "sunsubscribe" -1 true "Stops listening to shard channels.";
    "quit" -1 true "Closes the connection.";
    "reset" 1 true "Resets the connection.";
    "multi" -1 true "Starts a transaction. Quorate: MULTI STRICT, one that any error rolls back.";
    "exec" 1 true "Executes all commands in a transaction.";
    "discard" 1 true "Discards a transaction.";
    "watch" -2 true "Monitors changes to keys to determine the execution of a transaction.";
    "unwatch" 1 false "Forgets about watched keys of a transaction.";
    "config" -2 false "GET, SET, REWRITE, RESETSTAT: settings, which the cluster stores for all nodes.";
    "slowlog" -2 false "GET, LEN, RESET: slow commands of this node's clients.";
    "latency" -2 false "LATEST, HISTORY, RESET, GRAPH, DOCTOR, HISTOGRAM: how long this node's commands take.";
    "module" -2 false "LIST: names ReJSON, whose commands are built in.";
    "memory" -2 false "USAGE key; STATS, DOCTOR, PURGE, MALLOC-STATS of the process.";
    "debug" -2 false "For tests of clients, with debug_commands = true in the config file.";
    "monitor" 1 false "Shows every request that comes to this node.";
    "sync" 1 true "Sends all data as an RDB file, for redis-cli --rdb.";
    "psync" -3 true "As SYNC, for replicas of Redis. All later changes follow the data.";
    "replconf" -1 false "Tells what the client wants from SYNC.";
    "role" 1 false "Returns the replication role: always master, except at the port for cluster mode.";
    "save" 1 true "Writes snapshots of this node's replicas, and waits for them.";
    "bgsave" -1 false "Begins to write snapshots of this node's replicas.";
    "lastsave" 1 false "Returns when this node has last written a snapshot.";
    "bgrewriteaof" 1 false "Refused: there is no append-only file.";
    "shutdown" -1 true "Shuts this node down gracefully.";
    "wait" 3 false "Waits until the given number of other replicas have the connection's writes; returns how many do.";
    "waitaof" 4 false "As WAIT, for writes that are on disk, as all acknowledged ones are.";
    "lolwut" -1 false "Shows a drawing, and the version.";
    "acl" -2 false "SETUSER, DELUSER, GETUSER, LIST, USERS, WHOAMI, CAT, GENPASS, DRYRUN, LOG, LOAD, SAVE: users and what they may do, on all nodes.";
    "sentinel" -2 false "MASTERS, MASTER, GET-MASTER-ADDR-BY-NAME, REPLICAS, SENTINELS, CKQUORUM, MYID: for clients of Redis Sentinel, which get the address of a live node.";
    "cluster" -2 false "SLOTS, SHARDS, NODES, INFO and others at the port for cluster mode; refused at others, since clients need not know where keys lie.";
    "readonly" 1 false "As CLUSTER. Without effect, since every node serves all keys.";
    "readwrite" 1 false "As CLUSTER. Without effect, since every node serves all keys.";
    "asking" 1 false "As CLUSTER. Without effect, since every node serves all keys.";
    "feed" -2 false "Quorate: CREATE, DROP, INFO, LIST: streams that get every committed change of matching keys.";
    "txn" -2 false "Quorate: LIST shows transactions under way; INFO id all that is known of one; STATUS id what became of one whose outcome was UNKNOWN; WAIT id ms waits until that is known; RESOLVE id has it decided now.";
    "quorate" -2 false "Quorate: STATUS; DIGEST; ONCE session seq below numbers the next write, so that it is executed once; CALL session seq below command does so for one command; PIPELINE UNORDERED lets this connection's commands on different slots overtake each other, which loads data faster, PIPELINE ORDERED ends that; ROUTES tells which node leads which slots; SLOWLOG [count] lists this node's slow commands with where their time went; HOTKEYS the keys that its clients use most; NODES lists the cluster's nodes; PLAN lists the groups that change their replicas or slots; REMOVE id moves a node's replicas away and removes it, KEEP id calls that off; CANCEL group calls off the group's change; REPLICAS tells how many replicas groups have and how many nodes may fail, REPLICAS SET n changes that; SHARDS lists the shards, SHARDS OF key names the one that has a key, SHARDS SET n changes how many there are, SHARDS MOVE from to [slots] moves slots of one to another, SHARDS STOP ends that; SETTINGS lists what CONFIG SET has stored, SETTINGS RESET name … lets the config files count again; UPGRADE shows the nodes' releases, UPGRADE FINALIZE makes an upgrade final; BACKUP BEGIN copies all shards at one moment for quorate backup, BACKUP END frees copies, BACKUP DONE time records a complete backup, BACKUP RAISE version gives later writes higher versions.";
}

/// The gateway's own commands whose effects can't be undone.
pub(crate) const PUBLISHES: &[&str] = &["publish", "spublish"];

/// The commands that a RESP2 connection with subscriptions may send.
pub(crate) const LISTENERS_MAY: &[&str] = &[
    "subscribe",
    "psubscribe",
    "ssubscribe",
    "unsubscribe",
    "punsubscribe",
    "sunsubscribe",
    "ping",
    "quit",
    "reset",
];

/// A subcommand. Its arity includes both names.
#[derive(Debug)]
pub struct Sub {
    pub of: &'static str,
    pub name: &'static str,
    pub arity: i64,
}

macro_rules! subcommands {
    ($($of:literal { $($name:literal $arity:literal)* })*) => {
        /// Subcommands that [`check`] knows, so that wrong ones are refused before they run or are queued.
        pub(crate) const SUBCOMMANDS: &[Sub] = &[$($(Sub { of: $of, name: $name, arity: $arity },)*)*];
    };
}

subcommands! {
    "command" { "count" 2 "docs" -2 "getkeys" -4 "getkeysandflags" -4 "help" 2 "info" -2 "list" -2 }
    "pubsub" { "channels" -2 "help" 2 "numpat" 2 "numsub" -2 "shardchannels" -2 "shardnumsub" -2 }
    "script" { "debug" 3 "exists" -3 "flush" -2 "help" 2 "kill" 2 "load" 3 }
    "config" { "get" -3 "set" -4 "resetstat" 2 "rewrite" 2 "help" 2 }
    "feed" { "create" -3 "drop" 3 "info" 3 "list" 2 "help" 2 }
    "slowlog" { "get" -2 "len" 2 "reset" 2 "help" 2 }
    "latency" { "doctor" 2 "graph" 3 "history" 3 "latest" 2 "reset" -2 "histogram" -2 "help" 2 }
    "module" { "list" 2 "load" -3 "loadex" -3 "unload" 3 "help" 2 }
    "memory" { "doctor" 2 "malloc-stats" 2 "purge" 2 "stats" 2 "help" 2 }
    "acl" {
        "whoami" 2 "users" 2 "list" 2 "cat" -2 "getuser" 3 "dryrun" -4 "log" -2 "genpass" -2 "help" 2
        "deluser" -3 "load" 2 "save" 2 "setuser" -3
    }
    "sentinel" {
        "masters" 2 "master" 3 "get-master-addr-by-name" 3 "replicas" 3 "slaves" 3 "sentinels" 3 "ckquorum" 3 "myid" 2 "help" 2
        "primaries" 2 "primary" 3 "get-primary-addr-by-name" 3
    }
    "cluster" {
        "info" 2 "myid" 2 "slots" 2 "shards" 2 "nodes" 2 "links" 2 "keyslot" 3 "countkeysinslot" 3 "getkeysinslot" 4 "help" 2
        "addslots" -3 "addslotsrange" -4 "bumpepoch" 2 "count-failure-reports" 3 "delslots" -3 "delslotsrange" -4 "failover" -2
        "flushslots" 2 "forget" 3 "meet" -4 "replicas" 3 "replicate" 3 "reset" -2 "saveconfig" 2 "set-config-epoch" 3
        "setslot" -4 "slaves" 3
    }
    "client" {
        "id" 2 "getname" 2 "info" 2 "getredir" 2 "trackinginfo" 2 "setname" 3 "setinfo" 4 "no-evict" 3 "reply" 3
        "unblock" -3 "list" -2 "kill" -3 "pause" -3 "unpause" 2 "tracking" -3 "caching" 3
        "help" 2
    }
}

/// The index of a command's subcommand in [`SUBCOMMANDS`].
#[must_use]
pub fn subcommand(of: &str, name: Option<&Bytes>) -> Option<usize> {
    let name = name.filter(|_| facts::is_container(of))?;
    let is = |sub: &Sub| sub.of == of && name.eq_ignore_ascii_case(sub.name.as_bytes());
    SUBCOMMANDS.iter().position(is)
}

/// Checks the subcommand and its number of arguments, if the command has subcommands.
///
/// # Errors
/// Redis's error if one of them is wrong.
fn check_sub(of: &'static str, args: &[Bytes]) -> Result<(), Reply> {
    if !(facts::is_container(of) && SUBCOMMANDS.iter().any(|sub| sub.of == of)) {
        return Ok(());
    }
    let given = args.first().map(|sub| commands::shown(sub).into_owned());
    let Some(sub) = subcommand(of, args.first()).map(|at| &SUBCOMMANDS[at]) else {
        return Err(errors::unknown_subcommand(
            &of.to_uppercase(),
            &given.unwrap_or_default(),
        ));
    };
    if fits(sub.arity, args.len()) {
        Ok(())
    } else {
        let name = sub.name;
        Err(Reply::err(format!(
            "ERR wrong number of arguments for '{of}|{name}' command"
        )))
    }
}

/// The gateway's own command of this name.
#[must_use]
pub fn find(name: &[u8]) -> Option<&'static GatewayCommand> {
    static BY_NAME: LazyLock<Names<GatewayCommand>> =
        LazyLock::new(|| Names::of(GATEWAY_COMMANDS, |own| own.name));
    BY_NAME.find(name)
}

/// The name of a request's command in `CLIENT LIST`, or `None` if the command is unknown.
#[must_use]
pub(crate) fn full_name(request: &[Bytes]) -> Option<&'static str> {
    let (name, args) = request.split_first()?;
    let known = commands::find(name).map(|spec| spec.name);
    let name = known.or_else(|| find(name).map(|own| own.name))?;
    Some(facts::full_name(name, args))
}

/// Whether a request reads or writes keys of the selected database.
#[must_use]
pub(crate) fn is_about_data(request: &[Bytes]) -> bool {
    let is = |at: usize, words: &[&str]| {
        let arg = request.get(at);
        arg.is_some_and(|arg| words.iter().any(|word| arg.eq_ignore_ascii_case(word.as_bytes())))
    };
    let debugs_keys = || is(0, &["debug"]) && is(1, &["object", "digest", "digest-value"]);
    is(0, &["watch"]) || debugs_keys() || request.first().is_some_and(|name| commands::find(name).is_some())
}

/// Checks the number of arguments after the name, and the subcommand. Inside `MULTI`, an error here invalidates the transaction, while
/// wrong values of arguments don't.
///
/// # Errors
/// The number of arguments is wrong, or the subcommand is unknown.
pub fn check(own: &'static GatewayCommand, args: &[Bytes]) -> Result<(), Reply> {
    if !fits(own.arity, args.len()) {
        return Err(arity(own.name));
    }
    if args.is_empty() {
        return Ok(());
    }
    check_sub(own.name, args)
}

/// Renames `MEMORY USAGE`, which is a data command, to its name in the command table.
#[must_use]
pub fn renamed(mut request: Vec<Bytes>) -> Vec<Bytes> {
    let is = |at: usize, word: &[u8]| request.get(at).is_some_and(|arg| arg.eq_ignore_ascii_case(word));
    if is(0, b"memory") && is(1, b"usage") {
        request.remove(0);
        request[0] = Bytes::from_static(b"memory|usage");
    }
    request
}

/// Whether the number of arguments without the name, `args`, agrees with `arity`.
#[must_use]
pub fn fits(arity: i64, args: usize) -> bool {
    commands::fits(arity, args + 1)
}
