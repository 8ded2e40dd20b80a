//! The gateway's commands. `docs/commands.md` lists them in this order, with these summaries.

use super::{InScripts, clients, nodes, server};
use crate::commands::Category::{self, Admin, Dangerous, HyperLogLog, Keyspace, Slow, Write};

const THIS_RELEASE: &str = concat!("quorate ", env!("CARGO_PKG_VERSION"));

/// The commands of Redis 7.0 that Quorate lacks. Rules can name them, so that an ACL file of Redis can be used.
pub const LACKING: &[(&str, &[Category], InScripts)] = &[
    ("failover", &[Admin, Slow, Dangerous], InScripts::Forbidden),
    ("migrate", &[Keyspace, Write, Slow, Dangerous], InScripts::Unknown),
    (
        "pfdebug",
        &[Write, HyperLogLog, Admin, Slow, Dangerous],
        InScripts::Unknown,
    ),
    (
        "pfselftest",
        &[HyperLogLog, Admin, Slow, Dangerous],
        InScripts::Unknown,
    ),
    ("replicaof", &[Admin, Slow, Dangerous], InScripts::Forbidden),
    ("slaveof", &[Admin, Slow, Dangerous], InScripts::Forbidden),
];

/// Passes all declarations to the macro of this name. So the gateway finds each command's `handler` here, which this layer doesn't know.
#[macro_export]
#[rustfmt::skip]
macro_rules! with_gateway_commands { ($consumer:ident) => { $consumer! {
    "ping" "Returns the server's liveliness response." {
        handler: now(ping),
        group: "connection", in_multi: Queued, in_scripts: BuiltIn, monitored: true, subcommands: NoSubcommands,
        arity: -1, flags: [], acl: [Fast, Connection], keys: &[],
        effect: Ordinary, cut_off: AnswersWithoutUsers, listed: Since("1.0.0"),
        tags: &[Probe, WhileListening, Tip("request_policy:all_shards"), Tip("response_policy:all_succeeded")], docs: AS_REDIS,
    }
    "echo" "Returns the given string." {
        handler: now(echo),
        group: "connection", in_multi: Queued, in_scripts: BuiltIn, monitored: true, subcommands: NoSubcommands,
        arity: 2, flags: [Loading, Stale], acl: [Fast, Connection], keys: &[],
        effect: Ordinary, cut_off: AnswersWithoutUsers, listed: Since("1.0.0"), tags: &[Probe], docs: AS_REDIS,
    }
    "hello" "Handshakes with the server." {
        handler: awaited(hello),
        group: "connection", in_multi: Queued, in_scripts: Forbidden, monitored: false, subcommands: NoSubcommands,
        arity: -1, flags: [NoScript, Loading, Stale, NoAuth, AllowBusy], acl: [Fast, Connection], keys: &[],
        effect: Ordinary, cut_off: Answers, listed: Since("6.0.0"), tags: &[SecretAfter(&["auth"])], docs: AS_REDIS,
    }
    "auth" "Authenticates the connection." {
        handler: awaited(auth),
        group: "connection", in_multi: Queued, in_scripts: Forbidden, monitored: false, subcommands: NoSubcommands,
        arity: -2, flags: [NoScript, Loading, Stale, NoAuth, AllowBusy], acl: [Fast, Connection], keys: &[],
        effect: Ordinary, cut_off: Answers, listed: Since("1.0.0"), tags: &[SecretFrom(1)], docs: AS_REDIS,
    }
    "select" "Changes the selected database." {
        handler: now(select),
        group: "connection", in_multi: Queued, in_scripts: BuiltIn, monitored: true, subcommands: NoSubcommands,
        arity: 2, flags: [Loading, Stale], acl: [Fast, Connection], keys: &[],
        effect: Ordinary, cut_off: AnswersWithoutUsers, listed: Since("1.0.0"), tags: &[], docs: AS_REDIS,
    }
    "client" "A container for client connection commands." {
        handler: awaited(client),
        group: "connection", in_multi: Queued, in_scripts: Forbidden, monitored: true, subcommands: Checked(clients::CLIENT),
        arity: -2, flags: [], acl: [Slow], keys: &[],
        effect: Ordinary, cut_off: Refuses, listed: Since("2.4.0"), tags: &[], docs: AS_REDIS,
    }
    "command" "Returns detailed information about all commands." {
        handler: server_now(command),
        group: "server", in_multi: Queued, in_scripts: PassedOn, monitored: true, subcommands: Checked(clients::COMMAND),
        arity: -1, flags: [Loading, Stale], acl: [Slow, Connection], keys: &[],
        effect: Ordinary, cut_off: AnswersWithoutUsers, listed: Since("2.8.13"), tags: &[Tip("nondeterministic_output_order")],
        docs: AS_REDIS,
    }
    "info" "Returns information and statistics about the server." {
        handler: server(info),
        group: "server", in_multi: Queued, in_scripts: PassedOn, monitored: true, subcommands: NoSubcommands,
        arity: -1, flags: [Loading, Stale], acl: [Slow, Dangerous], keys: &[],
        effect: Ordinary, cut_off: Answers, listed: Since("1.0.0"),
        tags: &[Probe, Tip("nondeterministic_output"), Tip("request_policy:all_shards"), Tip("response_policy:special")], docs: AS_REDIS,
    }
    "script" "LOAD, EXISTS, FLUSH scripts by their SHA-1; KILL ends those of this node's clients." {
        handler: server(script),
        group: "scripting", in_multi: Queued, in_scripts: Forbidden, monitored: true, subcommands: Checked(clients::SCRIPT),
        arity: -2, flags: [], acl: [Slow], keys: &[],
        effect: Ordinary, cut_off: Refuses, listed: Since("2.6.0"), tags: &[], docs: AS_REDIS,
    }
    "function" "LOAD, DELETE, LIST, DUMP, RESTORE, FLUSH: libraries of functions, durable on all nodes. KILL, STATS: of those that \
            run on this node." {
        handler: server(function),
        group: "scripting", in_multi: Queued, in_scripts: Forbidden, monitored: true, subcommands: Unchecked(clients::FUNCTION),
        arity: -2, flags: [], acl: [Slow], keys: &[],
        effect: ChangesFunctions, cut_off: Refuses, listed: Since("7.0.0"), tags: &[], docs: AS_REDIS,
    }
    "time" "Returns the server's time." {
        handler: server_now(time),
        group: "server", in_multi: Queued, in_scripts: BuiltIn, monitored: true, subcommands: NoSubcommands,
        arity: 1, flags: [Loading, Stale], acl: [Fast], keys: &[],
        effect: Ordinary, cut_off: AnswersWithoutUsers, listed: Since("2.6.0"), tags: &[Probe, Tip("nondeterministic_output")],
        docs: AS_REDIS,
    }
    "publish" "Publishes a message to a channel's subscribers on all nodes; returns how many received it." {
        handler: server(publish),
        group: "pubsub", in_multi: Queued, in_scripts: BuiltIn, monitored: true, subcommands: NoSubcommands,
        arity: 3, flags: [Loading, Stale], acl: [PubSub, Fast], keys: &[],
        effect: Publishes, cut_off: Refuses, listed: Since("2.0.0"), tags: &[], docs: AS_REDIS,
    }
    "spublish" "Sends a message to a shard channel." {
        handler: server(publish),
        group: "pubsub", in_multi: Queued, in_scripts: BuiltIn, monitored: true, subcommands: NoSubcommands,
        arity: 3, flags: [Loading, Stale], acl: [PubSub, Fast], keys: &[key_at(1, "not_key")],
        effect: Publishes, cut_off: Refuses, listed: Since("7.0.0"), tags: &[], docs: AS_REDIS,
    }
    "pubsub" "CHANNELS, NUMSUB, NUMPAT, SHARDCHANNELS, SHARDNUMSUB: subscriptions in the whole cluster." {
        handler: server(pubsub),
        group: "pubsub", in_multi: Queued, in_scripts: PassedOn, monitored: true, subcommands: Checked(clients::PUBSUB),
        arity: -2, flags: [], acl: [Slow], keys: &[],
        effect: Ordinary, cut_off: Refuses, listed: Since("2.8.0"), tags: &[], docs: AS_REDIS,
    }
    "subscribe" "Listens to channels." {
        handler: awaited(listen),
        group: "pubsub", in_multi: AtOnce, in_scripts: Forbidden, monitored: true, subcommands: NoSubcommands,
        arity: -2, flags: [NoScript, Loading, Stale], acl: [PubSub, Slow], keys: &[],
        effect: Ordinary, cut_off: Refuses, listed: Since("2.0.0"), tags: &[WhileListening, Subscribes], docs: AS_REDIS,
    }
    "psubscribe" "Listens to channels whose names match patterns." {
        handler: awaited(listen),
        group: "pubsub", in_multi: AtOnce, in_scripts: Forbidden, monitored: true, subcommands: NoSubcommands,
        arity: -2, flags: [NoScript, Loading, Stale], acl: [PubSub, Slow], keys: &[],
        effect: Ordinary, cut_off: Refuses, listed: Since("2.0.0"), tags: &[WhileListening, SubscribesToPatterns], docs: AS_REDIS,
    }
    "ssubscribe" "Listens to shard channels." {
        handler: awaited(listen),
        group: "pubsub", in_multi: AtOnce, in_scripts: Forbidden, monitored: true, subcommands: NoSubcommands,
        arity: -2, flags: [NoScript, Loading, Stale], acl: [PubSub, Slow], keys: &[keys_from(1, -1, 1, "not_key")],
        effect: Ordinary, cut_off: Refuses, listed: Since("7.0.0"), tags: &[WhileListening, Subscribes], docs: AS_REDIS,
    }
    "unsubscribe" "Stops listening to channels." {
        handler: awaited(listen),
        group: "pubsub", in_multi: AtOnce, in_scripts: Forbidden, monitored: true, subcommands: NoSubcommands,
        arity: -1, flags: [NoScript, Loading, Stale], acl: [PubSub, Slow], keys: &[],
        effect: Ordinary, cut_off: AnswersWithoutUsers, listed: Since("2.0.0"), tags: &[WhileListening, Unsubscribes], docs: AS_REDIS,
    }
    "punsubscribe" "Stops listening to patterns." {
        handler: awaited(listen),
        group: "pubsub", in_multi: AtOnce, in_scripts: Forbidden, monitored: true, subcommands: NoSubcommands,
        arity: -1, flags: [NoScript, Loading, Stale], acl: [PubSub, Slow], keys: &[],
        effect: Ordinary, cut_off: AnswersWithoutUsers, listed: Since("2.0.0"), tags: &[WhileListening, Unsubscribes], docs: AS_REDIS,
    }
    "sunsubscribe" "Stops listening to shard channels." {
        handler: awaited(listen),
        group: "pubsub", in_multi: AtOnce, in_scripts: Forbidden, monitored: true, subcommands: NoSubcommands,
        arity: -1, flags: [NoScript, Loading, Stale], acl: [PubSub, Slow], keys: &[keys_from(1, -1, 1, "not_key")],
        effect: Ordinary, cut_off: AnswersWithoutUsers, listed: Since("7.0.0"), tags: &[WhileListening, Unsubscribes], docs: AS_REDIS,
    }
    "quit" "Closes the connection." {
        handler: now(quit),
        group: "connection", in_multi: AtOnce, in_scripts: Forbidden, monitored: true, subcommands: NoSubcommands,
        arity: -1, flags: [NoScript, Loading, Stale, NoAuth, AllowBusy], acl: [Fast, Connection], keys: &[],
        effect: Ordinary, cut_off: Answers, listed: Since("1.0.0"), tags: &[WhileListening], docs: AS_REDIS,
    }
    "reset" "Resets the connection." {
        handler: awaited(reset),
        group: "connection", in_multi: AtOnce, in_scripts: Forbidden, monitored: true, subcommands: NoSubcommands,
        arity: 1, flags: [NoScript, Loading, Stale, NoAuth, AllowBusy], acl: [Fast, Connection], keys: &[],
        effect: Ordinary, cut_off: Answers, listed: Since("6.2.0"), tags: &[WhileListening], docs: AS_REDIS,
    }
    "multi" "Starts a transaction. Quorate: MULTI STRICT, one that any error rolls back." {
        handler: now(multi),
        group: "transactions", in_multi: AtOnce, in_scripts: Forbidden, monitored: true, subcommands: NoSubcommands,
        arity: -1, flags: [NoScript, Loading, Stale, AllowBusy], acl: [Fast, Transaction], keys: &[],
        effect: Ordinary, cut_off: Refuses, listed: Since("1.2.0"), tags: &[Unlimited],
        docs: "complexity O(1)\n\
            arguments strict,pure-token,=STRICT,?",
    }
    "exec" "Executes all commands in a transaction, if its conditions hold: IFEQ, IFNE, NX, XX." {
        handler: awaited(exec),
        group: "transactions", in_multi: AtOnce, in_scripts: Forbidden, monitored: true, subcommands: NoSubcommands,
        arity: -1, flags: [NoScript, Loading, Stale, SkipSlowlog, NoMandatoryKeys], acl: [Slow, Transaction],
        keys: &[keys_anywhere("RO access")],
        effect: Ordinary, cut_off: Refuses, listed: Since("1.2.0"), tags: &[HasConditions],
        docs: "arguments condition,oneof,?,*(ifeq,block,=IFEQ(key,key,#0 value,string) ifne,block,=IFNE(key,key,#0 value,string) \
            nx,key,=NX,#0 xx,key,=XX,#0)",
    }
    "discard" "Discards a transaction." {
        handler: now(discard),
        group: "transactions", in_multi: AtOnce, in_scripts: Forbidden, monitored: true, subcommands: NoSubcommands,
        arity: 1, flags: [NoScript, Loading, Stale, AllowBusy], acl: [Fast, Transaction], keys: &[],
        effect: Ordinary, cut_off: AnswersWithoutUsers, listed: Since("2.0.0"), tags: &[], docs: AS_REDIS,
    }
    "watch" "Monitors changes to keys to determine the execution of a transaction." {
        handler: awaited(watch),
        group: "transactions", in_multi: AtOnce, in_scripts: Forbidden, monitored: true, subcommands: NoSubcommands,
        arity: -2, flags: [NoScript, Loading, Stale, AllowBusy], acl: [Fast, Transaction], keys: &[keys_from(1, -1, 1, "RO")],
        effect: Ordinary, cut_off: Refuses, listed: Since("2.2.0"), tags: &[UsesDatabase], docs: AS_REDIS,
    }
    "unwatch" "Forgets about watched keys of a transaction." {
        handler: now(unwatch),
        group: "transactions", in_multi: Queued, in_scripts: Forbidden, monitored: true, subcommands: NoSubcommands,
        arity: 1, flags: [NoScript, Loading, Stale, AllowBusy], acl: [Fast, Transaction], keys: &[],
        effect: Ordinary, cut_off: AnswersWithoutUsers, listed: Since("2.2.0"), tags: &[], docs: AS_REDIS,
    }
    "begin" "BEGIN PINNED starts a transaction whose commands are answered at once, and see its own writes." {
        handler: now(begin),
        group: "transactions", in_multi: Aborts, in_scripts: Forbidden, monitored: true, subcommands: NoSubcommands,
        arity: -1, flags: [NoScript, Loading, Stale, NoMulti], acl: [Fast, Transaction], keys: &[],
        effect: Ordinary, cut_off: Refuses, listed: Since("quorate-0.4.0"), tags: &[Unlimited], docs: "complexity O(1)",
    }
    "commit" "Commits the transaction that BEGIN has started, unless what it has read has changed." {
        handler: awaited(commit),
        group: "transactions", in_multi: Aborts, in_scripts: Forbidden, monitored: true, subcommands: NoSubcommands,
        arity: 1, flags: [NoScript, Loading, Stale, NoMulti], acl: [Slow, Transaction], keys: &[],
        effect: Ordinary, cut_off: Refuses, listed: Since("quorate-0.4.0"), tags: &[], docs: "complexity O(N) for N keys and writes",
    }
    "rollback" "Ends the transaction that BEGIN has started, without any effect." {
        handler: now(rollback),
        group: "transactions", in_multi: Aborts, in_scripts: Forbidden, monitored: true, subcommands: NoSubcommands,
        arity: 1, flags: [NoScript, Loading, Stale, NoMulti, AllowBusy], acl: [Fast, Transaction], keys: &[],
        effect: Ordinary, cut_off: AnswersWithoutUsers, listed: Since("quorate-0.4.0"), tags: &[Unlimited], docs: "complexity O(1)",
    }
    "config" "GET, SET, REWRITE, RESETSTAT: settings, which the cluster stores for all nodes." {
        handler: server(config),
        group: "server", in_multi: Queued, in_scripts: Forbidden, monitored: false, subcommands: Checked(server::CONFIG),
        arity: -2, flags: [], acl: [Slow], keys: &[],
        effect: Ordinary, cut_off: Refuses, listed: Since("2.0.0"), tags: &[], docs: AS_REDIS,
    }
    "slowlog" "GET, LEN, RESET: slow commands of this node's clients." {
        handler: server_now(slowlog),
        group: "server", in_multi: Queued, in_scripts: PassedOn, monitored: false, subcommands: Checked(server::SLOWLOG),
        arity: -2, flags: [], acl: [Slow], keys: &[],
        effect: Ordinary, cut_off: Refuses, listed: Since("2.2.12"), tags: &[], docs: AS_REDIS,
    }
    "latency" "LATEST, HISTORY, RESET, GRAPH, DOCTOR, HISTOGRAM: how long this node's commands take." {
        handler: server_now(latency),
        group: "server", in_multi: Queued, in_scripts: Forbidden, monitored: false, subcommands: Checked(server::LATENCY),
        arity: -2, flags: [], acl: [Slow], keys: &[],
        effect: Ordinary, cut_off: Refuses, listed: Since("2.8.13"), tags: &[], docs: AS_REDIS,
    }
    "module" "LIST: names ReJSON, whose commands are built in." {
        handler: server_now(module),
        group: "server", in_multi: Queued, in_scripts: Forbidden, monitored: true, subcommands: Checked(server::MODULE),
        arity: -2, flags: [], acl: [Slow], keys: &[],
        effect: Ordinary, cut_off: Refuses, listed: Since("4.0.0"), tags: &[], docs: AS_REDIS,
    }
    "memory" "USAGE key; STATS, DOCTOR, PURGE, MALLOC-STATS of the process." {
        handler: server(memory),
        group: "server", in_multi: Queued, in_scripts: PassedOn, monitored: true, subcommands: Checked(server::MEMORY),
        arity: -2, flags: [], acl: [Slow], keys: &[],
        effect: Ordinary, cut_off: Refuses, listed: Since("4.0.0"), tags: &[], docs: AS_REDIS,
    }
    "debug" "For tests of clients, with debug_commands = true in the config file." {
        handler: awaited(debug),
        group: "server", in_multi: Queued, in_scripts: Forbidden, monitored: false, subcommands: NoSubcommands,
        arity: -2, flags: [Admin, NoScript, Loading, Stale], acl: [Admin, Slow, Dangerous], keys: &[],
        effect: Ordinary, cut_off: Refuses, listed: Since("1.0.0"),
        tags: &[Audited, UsesDatabaseWith(&["object", "digest", "digest-value"])], docs: AS_REDIS,
    }
    "monitor" "Shows every request that comes to this node." {
        handler: now(monitor),
        group: "server", in_multi: Queued, in_scripts: Forbidden, monitored: false, subcommands: NoSubcommands,
        arity: 1, flags: [Admin, NoScript, Loading, Stale], acl: [Admin, Slow, Dangerous], keys: &[],
        effect: Ordinary, cut_off: Refuses, listed: Since("1.0.0"), tags: &[Audited], docs: AS_REDIS,
    }
    "sync" "Sends all data as an RDB file, for redis-cli --rdb." {
        handler: awaited(replicate),
        group: "server", in_multi: Aborts, in_scripts: Forbidden, monitored: true, subcommands: NoSubcommands,
        arity: 1, flags: [Admin, NoScript, NoAsyncLoading, NoMulti], acl: [Admin, Slow, Dangerous], keys: &[],
        effect: Ordinary, cut_off: Refuses, listed: Since("1.0.0"), tags: &[Audited], docs: AS_REDIS,
    }
    "psync" "As SYNC, for replicas of Redis. All later changes follow the data." {
        handler: awaited(replicate),
        group: "server", in_multi: Aborts, in_scripts: Forbidden, monitored: true, subcommands: NoSubcommands,
        arity: -3, flags: [Admin, NoScript, NoAsyncLoading, NoMulti], acl: [Admin, Slow, Dangerous], keys: &[],
        effect: Ordinary, cut_off: Refuses, listed: Since("2.8.0"), tags: &[Audited], docs: AS_REDIS,
    }
    "replconf" "Tells what the client wants from SYNC." {
        handler: awaited(replicate),
        group: "server", in_multi: Queued, in_scripts: Forbidden, monitored: true, subcommands: NoSubcommands,
        arity: -1, flags: [Admin, NoScript, Loading, Stale, AllowBusy], acl: [Admin, Slow, Dangerous], keys: &[],
        effect: Ordinary, cut_off: Refuses, listed: Since("3.0.0"), tags: &[], docs: AS_REDIS,
    }
    "role" "Returns the replication role: always master, except at the port for cluster mode." {
        handler: server(role),
        group: "server", in_multi: Queued, in_scripts: Forbidden, monitored: false, subcommands: NoSubcommands,
        arity: 1, flags: [NoScript, Loading, Stale], acl: [Admin, Fast, Dangerous], keys: &[],
        effect: Ordinary, cut_off: AnswersWithoutUsers, listed: Since("2.8.12"), tags: &[], docs: AS_REDIS,
    }
    "save" "Writes snapshots of this node's replicas, and waits for them." {
        handler: awaited(save),
        group: "server", in_multi: Aborts, in_scripts: Forbidden, monitored: false, subcommands: NoSubcommands,
        arity: 1, flags: [Admin, NoScript, NoAsyncLoading, NoMulti], acl: [Admin, Slow, Dangerous], keys: &[],
        effect: Ordinary, cut_off: Refuses, listed: Since("1.0.0"), tags: &[Audited], docs: AS_REDIS,
    }
    "bgsave" "Begins to write snapshots of this node's replicas." {
        handler: server_now(bgsave),
        group: "server", in_multi: Queued, in_scripts: Forbidden, monitored: false, subcommands: NoSubcommands,
        arity: -1, flags: [Admin, NoScript, NoAsyncLoading], acl: [Admin, Slow, Dangerous], keys: &[],
        effect: Ordinary, cut_off: Refuses, listed: Since("1.0.0"), tags: &[Audited], docs: AS_REDIS,
    }
    "lastsave" "Returns when this node has last written a snapshot." {
        handler: server_now(lastsave),
        group: "server", in_multi: Queued, in_scripts: PassedOn, monitored: false, subcommands: NoSubcommands,
        arity: 1, flags: [Loading, Stale], acl: [Admin, Fast, Dangerous], keys: &[],
        effect: Ordinary, cut_off: Refuses, listed: Since("1.0.0"), tags: &[Tip("nondeterministic_output")], docs: AS_REDIS,
    }
    "bgrewriteaof" "Refused: there is no append-only file." {
        handler: server_now(bgrewriteaof),
        group: "server", in_multi: Queued, in_scripts: Forbidden, monitored: true, subcommands: NoSubcommands,
        arity: 1, flags: [Admin, NoScript, NoAsyncLoading], acl: [Admin, Slow, Dangerous], keys: &[],
        effect: Ordinary, cut_off: Refuses, listed: Since("1.0.0"), tags: &[], docs: AS_REDIS,
    }
    "shutdown" "Shuts this node down gracefully." {
        handler: awaited(shutdown),
        group: "server", in_multi: Aborts, in_scripts: Forbidden, monitored: false, subcommands: NoSubcommands,
        arity: -1, flags: [Admin, NoScript, Loading, Stale, NoMulti, AllowBusy], acl: [Admin, Slow, Dangerous], keys: &[],
        effect: ChangesServer, cut_off: Refuses, listed: Since("1.0.0"), tags: &[],
        docs: "arguments nosave_save,oneof,?(nosave,pure-token,=NOSAVE save,pure-token,=SAVE) now,pure-token,=NOW,+7.0.0,? \
            force,pure-token,=FORCE,+7.0.0,? safe,pure-token,=SAFE,+9.0.0,? failover,pure-token,=FAILOVER,+9.0.0,? \
            abort,pure-token,=ABORT,+7.0.0,?",
    }
    "wait" "Waits until the given number of other replicas have the connection's writes; returns how many do." {
        handler: awaited(wait),
        group: "generic", in_multi: Queued, in_scripts: Forbidden, monitored: true, subcommands: NoSubcommands,
        arity: 3, flags: [NoScript], acl: [Slow, Connection], keys: &[],
        effect: Ordinary, cut_off: Refuses, listed: Since("3.0.0"),
        tags: &[Tip("request_policy:all_shards"), Tip("response_policy:agg_min")], docs: AS_REDIS,
    }
    "waitaof" "As WAIT, for writes that are on disk, as all acknowledged ones are." {
        handler: awaited(waitaof),
        group: "generic", in_multi: Queued, in_scripts: Forbidden, monitored: true, subcommands: NoSubcommands,
        arity: 4, flags: [], acl: [Slow, Blocking, Connection], keys: &[],
        effect: Ordinary, cut_off: Refuses, listed: Since("7.2.0"),
        tags: &[Tip("request_policy:all_shards"), Tip("response_policy:agg_min")],
        docs: "arguments numlocal,integer numreplicas,integer timeout,integer",
    }
    "lolwut" "Shows a drawing, and the version." {
        handler: server_now(lolwut),
        group: "server", in_multi: Queued, in_scripts: PassedOn, monitored: true, subcommands: NoSubcommands,
        arity: -1, flags: [ReadOnly], acl: [Read, Fast], keys: &[],
        effect: Ordinary, cut_off: Refuses, listed: Since("5.0.0"), tags: &[], docs: AS_REDIS,
    }
    "acl" "SETUSER, DELUSER, GETUSER, LIST, USERS, WHOAMI, CAT, GENPASS, DRYRUN, LOG, LOAD, SAVE: users and what they may do, on \
            all nodes." {
        handler: awaited(acl),
        group: "server", in_multi: Queued, in_scripts: Forbidden, monitored: false, subcommands: Checked(clients::ACL),
        arity: -2, flags: [], acl: [Slow], keys: &[],
        effect: Ordinary, cut_off: Refuses, listed: Since("6.0.0"), tags: &[], docs: AS_REDIS,
    }
    "sentinel" "MASTERS, MASTER, GET-MASTER-ADDR-BY-NAME, REPLICAS, SENTINELS, CKQUORUM, MYID: for clients of Redis Sentinel, \
            which get the address of a live node." {
        handler: awaited(sentinel),
        group: "sentinel", in_multi: Queued, in_scripts: Forbidden, monitored: true, subcommands: Checked(nodes::SENTINEL),
        arity: -2, flags: [Admin], acl: [Admin, Slow, Dangerous], keys: &[],
        effect: Ordinary, cut_off: Answers, listed: Since("2.8.4"), tags: &[], docs: AS_REDIS,
    }
    "cluster" "SLOTS, SHARDS, NODES, INFO and others at the port for cluster mode; refused at others, since clients need not know \
            where keys lie." {
        handler: server(cluster),
        group: "cluster", in_multi: Queued, in_scripts: Forbidden, monitored: true, subcommands: Checked(nodes::CLUSTER),
        arity: -2, flags: [], acl: [Slow], keys: &[],
        effect: Ordinary, cut_off: Refuses, listed: Since("3.0.0"), tags: &[], docs: AS_REDIS,
    }
    "readonly" "As CLUSTER. Without effect, since every node serves all keys." {
        handler: server_now(allow_in_cluster),
        group: "cluster", in_multi: Queued, in_scripts: Unknown, monitored: true, subcommands: NoSubcommands,
        arity: 1, flags: [Loading, Stale], acl: [Fast, Connection], keys: &[],
        effect: Ordinary, cut_off: AnswersWithoutUsers, listed: Since("3.0.0"), tags: &[], docs: AS_REDIS,
    }
    "readwrite" "As CLUSTER. Without effect, since every node serves all keys." {
        handler: server_now(allow_in_cluster),
        group: "cluster", in_multi: Queued, in_scripts: Unknown, monitored: true, subcommands: NoSubcommands,
        arity: 1, flags: [Loading, Stale], acl: [Fast, Connection], keys: &[],
        effect: Ordinary, cut_off: AnswersWithoutUsers, listed: Since("3.0.0"), tags: &[], docs: AS_REDIS,
    }
    "asking" "As CLUSTER. Without effect, since every node serves all keys." {
        handler: server_now(allow_in_cluster),
        group: "cluster", in_multi: Queued, in_scripts: Unknown, monitored: true, subcommands: NoSubcommands,
        arity: 1, flags: [], acl: [Fast, Connection], keys: &[],
        effect: Ordinary, cut_off: AnswersWithoutUsers, listed: Since("3.0.0"), tags: &[], docs: AS_REDIS,
    }
    "feed" "Quorate: CREATE, DROP, INFO, LIST: streams that get every committed change of matching keys." {
        handler: awaited(feed),
        group: "stream", in_multi: Aborts, in_scripts: Forbidden, monitored: true, subcommands: Checked(server::FEED),
        arity: -2, flags: [], acl: [Slow], keys: &[],
        effect: Ordinary, cut_off: Refuses, listed: Since("quorate-0.2.0"), tags: &[], docs: AS_REDIS,
    }
    "txn" "Quorate: LIST shows transactions under way; INFO id all that is known of one; STATUS id what became of one whose \
            outcome was UNKNOWN; WAIT id ms waits until that is known; RESOLVE id has it decided now. RECENT \
            after the last three says that the request is less than ten minutes old." {
        handler: awaited(txn),
        group: "server", in_multi: Queued, in_scripts: Forbidden, monitored: true, subcommands: Unchecked(nodes::TXN),
        arity: -2, flags: [NoScript, Loading, Stale], acl: [Slow], keys: &[],
        effect: Ordinary, cut_off: Refuses, listed: Since(THIS_RELEASE), tags: &[],
        docs: "arguments subcommand,oneof(list,pure-token,=LIST id,string,=INFO id,string,=STATUS wait,block,=WAIT(id,string ms,integer) \
            id,string,=RESOLVE)",
    }
    "quorate" "Quorate: STATUS; DIGEST; ONCE session seq below numbers the next write, so that it is executed once; CALL session \
            seq below command does so for one command; PIPELINE UNORDERED lets this connection's commands on different slots overtake each \
            other, which loads data faster, PIPELINE ORDERED ends that; ROUTES tells which node leads which slots; SLOWLOG [count] lists \
            this node's slow commands with where their time went; HOTKEYS the keys that its clients use most; BIGKEYS the cluster's \
            largest keys and its memory by prefix; CLIENTS its busiest clients; EVENTS [count] its recent events; NODES lists the cluster's \
            nodes; LEADERS tells which node leads each group, and why; \
            PLAN lists the groups that change their replicas or slots; REMOVE id … [FORCE] [DRYRUN] moves the replicas of nodes away and \
            removes them, KEEP id … calls that off; \
            CANCEL group calls off the group's change; REPLICAS tells how many replicas groups have and how many nodes \
            may fail, REPLICAS SET n changes that; SHARDS lists the shards, SHARDS OF key names the one that has a key, SHARDS SET n \
            changes how many there are, SHARDS SET AUTO leaves that to the cluster, \
            SHARDS MOVE from to [slots] moves slots of one to another, SHARDS STOP ends that; SETTINGS lists \
            what CONFIG SET has stored, SETTINGS RESET name … lets the config files count again; UPGRADE shows the nodes' releases, \
            UPGRADE FINALIZE makes an upgrade final; BACKUP BEGIN copies all shards at one moment for quorate backup, BACKUP KEEP says \
            that copies are still needed, BACKUP END frees copies, BACKUP DONE time records a complete backup, \
            BACKUP RAISE version gives later writes higher versions, \
            BACKUP REPLACES id YES|NO says whether clients of another cluster may go on here, \
            BACKUP STANDBY YES|NO whether this one refuses writes, BACKUP IMPORTER lets this connection write to a standby, \
            BACKUP USERS tells whether the cluster has ever had users; HALTED lists the \
            replicas that don't start because a log entry keeps ending their nodes, SKIP group index skips that entry on all replicas, \
            RETRY group index applies it again." {
        handler: awaited(quorate),
        group: "server", in_multi: Queued, in_scripts: Forbidden, monitored: true, subcommands: Unchecked(nodes::QUORATE),
        arity: -2, flags: [NoScript, Loading, Stale], acl: [Slow], keys: &[],
        effect: Ordinary, cut_off: Refuses, listed: Since(THIS_RELEASE), tags: &[],
        docs: "arguments subcommand,oneof(status,pure-token,=STATUS digest,pure-token,=DIGEST once,block,=ONCE(session,string seq,integer \
            below,integer) halted,pure-token,=HALTED skip,block,=SKIP(group,string index,integer) retry,block,=RETRY(group,string \
            index,integer))",
    }
} }; }

with_gateway_commands!(gateway_commands);
