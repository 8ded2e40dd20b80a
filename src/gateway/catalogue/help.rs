//! Redis's replies to `HELP` subcommands.

use quorate_base::Reply;

const ACL: &str = "\
CAT [<category>]
    List the commands in <category>, or all categories.
DELUSER <username> [<username> ...]
    Delete users, and close their connections.
DRYRUN <username> <command> [<arg> ...]
    Return whether the user may run a command, without running it.
GENPASS [<bits>]
    Return a random password of so many bits (default: 256).
GETUSER <username>
    Return a user's permissions.
LIST
    List all users with their permissions.
LOAD
    Replace all users by those in this node's ACL file.
LOG [<count> | RESET]
    List the refusals for want of permission.
SAVE
    Write all users to this node's ACL file.
SETUSER <username> <attribute> [<attribute> ...]
    Create or change a user, on all nodes.
USERS
    List the names of all users.
WHOAMI
    Return the name of the connection's user.";

const CLUSTER: &str = "\
COUNT-FAILURE-REPORTS <node-id>
    Return whether this node misses another one (1) or not (0).
COUNTKEYSINSLOT <slot>
    Return the number of keys in <slot>.
GETKEYSINSLOT <slot> <count>
    Return up to <count> names of keys in <slot>.
INFO
    Return the state of the cluster.
KEYSLOT <key>
    Return the hash slot of <key>.
LINKS
    List the nodes that are linked with this one.
MYID
    Return this node's id.
MYSHARDID
    Return the id of this node's shard: a master with its replicas.
NODES
    Return a line for each node. Output format:
    <id> <host:port@peer-port> <flags> <master> <ping> <pong> <epoch> <link> <slot> ...
REPLICAS <node-id>
    Return the lines of a master's replicas.
SHARDS
    List the shards, each with its ranges of slots and its nodes.
SLOTS
    List the ranges of slots, each with its master and replicas.";

const CONFIG: &str = "\
GET <pattern>
    Return parameters matching the glob-like <pattern> and their values.
SET <directive> <value>
    Set the configuration <directive> to <value>.
RESETSTAT
    Reset statistics reported by the INFO command.
REWRITE
    Rewrite the configuration file.";

const SLOWLOG: &str = "\
GET [<count>]
    Return top <count> entries from the slowlog (default: 10, -1 mean all).
    Entries are made of:
    id, timestamp, time in microseconds, arguments array, client IP and port,
    client name
LEN
    Return the length of the slowlog.
RESET
    Reset the slowlog.";

const LATENCY: &str = "\
DOCTOR
    Return a human readable latency analysis report.
GRAPH <event>
    Return an ASCII latency graph for the <event> class.
HISTORY <event>
    Return time-latency samples for the <event> class.
LATEST
    Return the latest latency samples for all events.
RESET [<event> ...]
    Reset latency data of one or more <event> classes.
    (default: reset all data for all event classes)
HISTOGRAM [COMMAND ...]
    Return a cumulative distribution of latencies in the format of a histogram for the specified command names.
    If no commands are specified then all histograms are replied.";

const MEMORY: &str = "\
DOCTOR
    Return memory problems reports.
MALLOC-STATS
    Return internal statistics report from the memory allocator.
PURGE
    Attempt to purge dirty pages for reclamation by the allocator.
STATS
    Return information about the memory usage of the server.
USAGE <key> [SAMPLES <count>]
    Return memory in bytes used by <key> and its value. Nested values are
    sampled up to <count> times (default: 5, 0 means sample all).";

const FEED: &str = "\
CREATE <key> [PREFIX <prefix> ...] [DB <n>] [MAXAGE <milliseconds>] [MAXBYTES <bytes>]
    Make <key> a stream that gets every committed change of matching keys.
DROP <key>
    Remove a feed with its entries.
INFO <key>
    Return the options, the state and the size of a feed.
LIST
    Return the same for all feeds.";

const MODULE: &str = "\
LIST
    Return a list of loaded modules.";

const SENTINEL: &str = "\
CKQUORUM <master-name>
    Check whether a majority of the nodes is up.
GET-MASTER-ADDR-BY-NAME <master-name>
    Return the host and port of the node that this client should use.
MASTER <master-name>
    Return the state of that node.
MASTERS
    Return the same for each known name.
MYID
    Return the id of the node that answers.
REPLICAS <master-name>
    Return the states of the other live nodes, which answer reads as well.
SENTINELS <master-name>
    Return the states of the other nodes.";

const DEBUG: &str = "\
DIGEST
    Output a hex signature representing the current DB content.
DIGEST-VALUE <key> [<key> ...]
    Output a hex signature of the values of all the specified keys.
ERROR <string>
    Return a Redis protocol error with <string> as message. Useful for clients
    unit tests to simulate Redis errors.
LOG <message>
    Write <message> to the server log.
OBJECT <key>
    Show low level info about `key` and associated value.
PROTOCOL <type>
    Reply with a test value of the specified type. <type> can be: string,
    integer, double, bignum, null, array, set, map, attrib, push, verbatim,
    true, false.
RELOAD
    Write snapshots of this node's groups.
SET-ACTIVE-EXPIRE <0|1>
    Setting it to 0 disables expiring keys in background when they are not
    accessed (otherwise the Redis behavior). Setting it to 1 reenables back the
    default.
SLEEP <seconds>
    Stop the server for <seconds>. Decimals allowed.
STRINGMATCH-LEN <length> <pattern>
    Match <pattern> against a string of <length> bytes.";

/// The reply to a command's `HELP`.
#[must_use]
pub fn reply(name: &str) -> Reply {
    let lines = match name {
        "acl" => ACL,
        "cluster" => CLUSTER,
        "config" => CONFIG,
        "feed" => FEED,
        "slowlog" => SLOWLOG,
        "latency" => LATENCY,
        "memory" => MEMORY,
        "module" => MODULE,
        "sentinel" => SENTINEL,
        _ => DEBUG,
    };
    let own = ["HELP", "    Prints this help."];
    titled(name, lines.lines().chain(own).map(String::from))
}

/// The reply to a command's `HELP`, with these lines below its title.
pub(super) fn titled(name: &str, lines: impl Iterator<Item = String>) -> Reply {
    let name = name.to_ascii_uppercase();
    let title = format!("{name} <subcommand> [<arg> [value] [opt] ...]. Subcommands are:");
    let lines = std::iter::once(title).chain(lines);
    Reply::Array(lines.map(|line| Reply::Simple(line.into())).collect())
}
