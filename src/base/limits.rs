//! The limits of the system, except for the [bounds](crate::bounds) of tables, queues and counters. The assertions at the end check how
//! they depend on each other.
//!
//! Names with `BYTES` are sizes in bytes, names with `MS` times in milliseconds. `docs/limits.md` lists the
//! limits that clients can run into.

/// One value. Redis allows 512 MiB, but an entry of that size would block the log.
pub const BULK_BYTES_MAX: usize = 64 << 20;
/// A value that `DUMP` packs or `RESTORE` unpacks, with [`DUMPED_ELEMENT_BYTES`] added for each element.
pub const DUMPED_BYTES_MAX: usize = 256 << 20;
/// A value that `quorate import` or `quorate restore` unpacks to write it in pieces, counted in the same way.
pub const IMPORTED_BYTES_MAX: usize = 16 << 30;
/// Approximate overhead of an element.
pub const DUMPED_ELEMENT_BYTES: usize = 32;
/// The text of a JSON document without whitespace. One argument can carry any document.
pub const JSON_BYTES_MAX: usize = BULK_BYTES_MAX;
/// How deep the objects and arrays of a document are nested, as in Redis.
pub const JSON_DEPTH_MAX: usize = 127;
/// The work of one command on one document. A step scans about 16 bytes.
pub const JSON_STEPS_MAX: usize = 16 << 20;
/// A path into a document.
pub const JSON_PATH_BYTES_MAX: usize = 256 << 10;
/// How deep the filters and parentheses of a path are nested.
pub const JSON_FILTER_DEPTH_MAX: usize = 32;
/// A regular expression in a filter.
pub const JSON_PATTERN_BYTES_MAX: usize = 4 << 10;
/// One key.
pub const KEY_BYTES_MAX: usize = 1 << 20;
/// Arguments of one command.
pub const COMMAND_ARGS_MAX: usize = 1 << 21;
/// Commands that one `COMMAND INFO` or `COMMAND DOCS` may name. Limited because the reply is far longer than
/// the names.
pub const COMMAND_NAMES_MAX: usize = 1024;
/// One command in the protocol.
pub const COMMAND_BYTES_MAX: usize = 72 << 20;
/// A command or `MULTI` queue above this size counts as large.
pub const LARGE_BYTES: usize = 1 << 20;
/// The rest of a command above this size is read only when the node has memory for it.
pub const TICKETED_BYTES: usize = 64 << 10;
/// An inline command.
pub const INLINE_BYTES_MAX: usize = 64 << 10;
/// A memcached command line that asks for many keys.
pub const MEMCACHED_GETS_BYTES_MAX: usize = 1 << 20;
/// Any other memcached command line.
pub const MEMCACHED_LINE_BYTES_MAX: usize = 16 << 10;
/// A memcached key.
pub const MEMCACHED_KEY_BYTES_MAX: usize = 250;
/// Arguments of all commands in one `MULTI`.
pub const TXN_BYTES_MAX: usize = 72 << 20;
/// One `MULTI` queue with [`TXN_COMMAND_BYTES`] added for each command. Allows 150,000 small commands. The same for the values and
/// writes of a transaction after `BEGIN`.
pub const TXN_MEMORY_BYTES_MAX: usize = 80 << 20;
/// Memory that a small command takes besides its arguments: in the queue, in its log entry, for its lock and
/// its reply. A node that applies many more commands at once than [`TXN_MEMORY_BYTES_MAX`] allows would be
/// busy for longer than its peers wait for it.
pub const TXN_COMMAND_BYTES: usize = 512;
/// Keys watched by one connection.
pub const WATCHED_KEYS_MAX: usize = 64 << 10;
/// Keys watched by one connection, in bytes.
pub const WATCHED_BYTES_MAX: usize = 8 << 20;
/// Keys that a transaction uses between `BEGIN` and `COMMIT`. A further one may take a check of all others.
pub const DRAFT_KEYS_MAX: usize = 10_000;
/// The commands and conditions of one transaction; also what a command that reads first has to write.
pub const WORK_BYTES_MAX: usize = 84 << 20;
/// The reply to one command, or all replies to one transaction. Beyond it, the command or transaction is refused and has no effect.
pub const REPLIES_BYTES_MAX: usize = 132 << 20;
/// Once the replies to a pipeline reach this size, they are sent before its further commands run.
pub const PIPELINE_REPLIES_BYTES: usize = 16 << 20;
/// A page of `SCAN`, `HSCAN`, `SSCAN` or `ZSCAN` ends at this size, whatever `COUNT` says. It contains at
/// least one key or element.
pub const SCAN_PAGE_BYTES_MAX: usize = 16 << 20;
/// Size of the parts in which a backup or an export is read. A single larger value is a part of its own.
pub const COPY_PART_BYTES: usize = 512 << 10;
/// How much of such a part one message between nodes carries.
pub const COPY_MESSAGE_BYTES: usize = 8 << 20;
/// Bytes that a session reads from its socket at once, unless a single command is larger.
pub const BURST_BYTES_MAX: usize = 1 << 20;

/// Shards of a cluster.
pub const SHARDS_MAX: u16 = 1024;
/// Coordinators of a cluster.
pub const COORDINATORS_MAX: u16 = 64;
/// How many of a node's threads share a coordinator. Coordinating takes up to 6 % of their time.
pub const THREADS_PER_COORDINATOR: usize = 8;

/// Keys, arguments or commands beyond which work counts as long. It takes milliseconds, so another thread does it.
pub const LONG_WORK_ITEMS: usize = 2048;

/// Once its requests reach this size, a log entry is complete. A larger request gets an entry of its own.
pub const BATCH_BYTES_MAX: usize = 1 << 20;
/// One encoded log entry. A request that needs a larger one is refused.
pub const ENTRY_BYTES_MAX: usize = 176 << 20;
/// One message between nodes.
pub const FRAME_BYTES_MAX: usize = 192 << 20;
/// Longer messages between nodes are sent in fragments of this size with other messages in between, so that a
/// heartbeat doesn't wait for a value of 64 MiB.
pub const FRAGMENT_BYTES: usize = 640 << 10;
/// TCP connections between two nodes.
pub const LINK_CONNECTIONS_MAX: u8 = 8;
/// Log entries in one append to a follower, in bytes. At least one entry is always sent.
pub const APPEND_BYTES_MAX: usize = 4 << 20;
/// Part of a snapshot in one message between nodes.
pub const SNAPSHOT_FRAME_BYTES: usize = 512 << 10;
/// Keys and values in one section of a snapshot. A section contains at least one key.
pub const SNAPSHOT_SECTION_BYTES: usize = 1 << 20;
/// One value in a snapshot's sled database. sled would store larger ones as separate files.
pub const SNAPSHOT_CHUNK_BYTES: usize = 6 << 10;
/// One journal segment. A larger frame gets a segment of its own.
pub const JOURNAL_SEGMENT_BYTES: u64 = 4 << 20;
/// A node's log entries in memory. Older ones are read back from the journal, for example for a follower that
/// is behind.
pub const JOURNAL_MEMORY_BYTES: usize = 8 << 20;

/// Free disk space below which a node refuses clients' writes: this fraction of the disk, at least `MIN` and
/// at most `MAX`, plus what the largest of its next snapshots may take, and what the other groups have grown by.
pub const DISK_RESERVE_SHARE: u64 = 16;
pub const DISK_RESERVE_BYTES_MIN: u64 = 16 << 20;
pub const DISK_RESERVE_BYTES_MAX: u64 = 256 << 20;

/// Slots that are about to move to another shard, or to be backed up, refuse writes for at most this long, in replicated time.
pub const CLOSED_MS_MAX: u64 = 5000;
/// Rows of one group in `TXN LIST`. The rest is only counted.
pub const LISTED_ROWS_MAX: usize = 256;
/// Entries under `waits-for` in one row of `TXN LIST`. The rest is only counted.
pub const LISTED_WAITS_MAX: usize = 8;
/// Part of a key that `TXN LIST` shows.
pub const LISTED_KEY_BYTES_MAX: usize = 64;
/// Longest `TXN WAIT`.
pub const TXN_WAIT_MS_MAX: u64 = 60_000;
/// Largest difference between a node's clock and the median of all nodes' clocks. A node beyond it leads no
/// group, and no log entry gets a time further from the median.
pub const CLOCK_OFF_MS: i64 = 10_000;
/// How far the time of a script may be ahead of a node's or a shard's time: as far as two clocks may differ.
pub const SCRIPT_TIME_AHEAD_MS: u64 = 2 * CLOCK_OFF_MS.unsigned_abs();
/// Delayed entries that one `XPROMOTE` adds, or dead letters that one transaction moves, and about their bytes. Logged commands depend on
/// these.
pub const CHORE_ENTRIES_MAX: usize = 512;
pub const CHORE_BYTES: usize = 1 << 20;
/// Keys that a node samples for one round of eviction.
pub const EVICT_SAMPLE_KEYS_MAX: usize = 16 << 10;
/// Part of the machine's or container's memory that keys leave free: a 32nd, but at least and at most this much. On
/// machines with less than 384 MiB it is a third.
pub const MEMORY_RESERVE_BYTES_MIN: u64 = 128 << 20;
pub const MEMORY_RESERVE_BYTES_MAX: u64 = 512 << 20;
/// How long writes wait at most for a transaction that has lost against them again and again.
pub const RESERVED_MS_MAX: u64 = 5_000;
/// How long a transaction waits for its turn on disputed keys, and how long further turns may begin ahead of a write.
pub const TURN_WAIT_MS: u64 = 1_000;
/// How long before its time a gateway sends a commit that needs a log entry with that time.
pub const TIMED_EARLY_MS: u64 = 500;
/// How long a leader holds such a commit back at the most.
pub const TIMED_WAIT_MS: u64 = 2 * TIMED_EARLY_MS;
/// Values up to this size may be read from a shard's leader on another node although there is a replica here. For larger ones, the gateway
/// waits until its own replica has caught up.
pub const SMALL_VALUES_BYTES: u64 = 32 << 10;
/// Memory of one script's interpreter.
pub const SCRIPT_MEMORY_BYTES_MAX: usize = 128 << 20;
/// Longest run of a script, unless `lua-time-limit` is set.
pub const SCRIPT_MS_MAX: u64 = 5_000;
/// Approximate memory of a known script besides its text.
pub const SCRIPT_COST: usize = 256;
/// The prefixes of a change feed, and the length of a prefix or a feed's key.
pub const FEED_PREFIXES_MAX: usize = 64;
pub const FEED_PREFIX_BYTES_MAX: usize = 1024;
/// The replication stream that is kept for Redis replicas which are behind or disconnected.
pub const BACKLOG_BYTES: u64 = 256 << 20;
/// The changes that are read from a shard at once.
pub const FEED_PAGE_BYTES: usize = 1 << 20;
/// A larger transaction is split into several entries of a feed.
pub const FEED_ENTRY_BYTES: usize = 1 << 20;
/// Longest time for a library's code to register its functions.
pub const FUNCTION_LOAD_MS_MAX: u64 = 2_000;
/// Longest time to load all libraries of one `FUNCTION RESTORE`.
pub const FUNCTIONS_RESTORE_MS_MAX: u64 = 20_000;
/// Approximate memory of a subscription besides the name.
pub const LISTENED_COST: usize = 192;
/// A channel in a note of messages that may have been lost. With a longer name, all channels count.
pub const NOTED_CHANNEL_BYTES_MAX: usize = 1024;
/// Longest name of a client, and longest name and version of its library.
pub const CLIENT_NAME_BYTES_MAX: usize = 4 << 10;
/// Longest `WAIT`. A timeout of 0 means this long.
pub const WAIT_MS_MAX: u64 = 60_000;
/// Longest wait in one request to a leader during `WAIT`. After it, the leader may have changed and is looked
/// up again.
pub const WAIT_STEP_MS: u64 = 1_000;
/// Arguments of a command that the slow log keeps, and the length of each.
pub const SLOWLOG_ARGS_MAX: usize = 32;
pub const SLOWLOG_ARG_BYTES_MAX: usize = 128;
/// Requests to groups that are remembered for one command, so that the slow log can tell where its time went.
pub const SENT_MAX: usize = 16;
/// Slow commands whose steps a gateway asks for at once.
pub const EXPLAINED_MAX: usize = 128;
/// Longest error code that is counted separately. Longer ones count as `ERR`.
pub const ERROR_KIND_BYTES_MAX: usize = 32;
/// Longest `DEBUG SLEEP`.
pub const DEBUG_SLEEP_MS_MAX: u64 = 60_000;
/// Keys that `DEBUG DIGEST` reads.
pub const DEBUG_DIGEST_KEYS_MAX: usize = 1 << 20;
/// Client connections of one node, if the limit of open files allows as many.
pub const CONNECTIONS_MAX: usize = 10_000;
/// Connections that wait to be accepted. The kernel's limit `net.core.somaxconn` may be lower.
pub const LISTEN_BACKLOG: u32 = 4096;
/// The lowest value of [`CHECKS_MAX`](crate::bounds::CHECKS_MAX), however few files the process may open.
pub const CHECKS_MIN: usize = 16;
/// Connections beyond a node's limit that operators can use.
pub const CONNECTIONS_RESERVED: usize = 8;
/// Connections beyond a node's limit whose first requests it reads at a time, to tell operators from applications.
pub const CONNECTIONS_SCREENED: usize = 128;
/// File descriptors of a node that are reserved for its journal, snapshots, peers, admin port and operators.
pub const FILES_RESERVED: usize = 160;
/// File descriptors that must stay free after a new client connects.
pub const FILES_LEFT_BY_CLIENTS: usize = 96;
/// File descriptors that must stay free after a new connection to a client port that may be an operator's.
pub const FILES_LEFT_BY_OPERATORS: usize = 56;
/// File descriptors that must stay free after a new connection to the admin port.
pub const FILES_LEFT_BY_ADMIN: usize = 48;
/// File descriptors that must stay free after a new connection to the peer port. Storage needs about ten.
pub const FILES_LEFT_BY_PEERS: usize = 32;

const _: () = assert!(COMMAND_BYTES_MAX > BULK_BYTES_MAX + MEMCACHED_LINE_BYTES_MAX);
const _: () =
    assert!(MEMCACHED_GETS_BYTES_MAX <= LARGE_BYTES && MEMCACHED_LINE_BYTES_MAX < MEMCACHED_GETS_BYTES_MAX);
const _: () = assert!(DUMPED_BYTES_MAX >= BULK_BYTES_MAX + DUMPED_ELEMENT_BYTES);
const _: () = assert!(TXN_MEMORY_BYTES_MAX >= TXN_BYTES_MAX + (16 << 10) * TXN_COMMAND_BYTES);
const _: () = assert!(TXN_BYTES_MAX >= COMMAND_BYTES_MAX && REPLIES_BYTES_MAX > 2 * BULK_BYTES_MAX);
const _: () = assert!(TXN_BYTES_MAX + WATCHED_BYTES_MAX + WATCHED_KEYS_MAX * 32 < WORK_BYTES_MAX);
// An entry contains a transaction's commands and conditions and the keys of both a second time, or all of its
// replies.
const _: () = assert!(2 * WORK_BYTES_MAX + BATCH_BYTES_MAX < ENTRY_BYTES_MAX);
const _: () = assert!(REPLIES_BYTES_MAX + BATCH_BYTES_MAX < ENTRY_BYTES_MAX);
const _: () = assert!(REPLIES_BYTES_MAX + PIPELINE_REPLIES_BYTES < FRAME_BYTES_MAX);
const _: () =
    assert!(FILES_RESERVED > FILES_LEFT_BY_CLIENTS && FILES_LEFT_BY_CLIENTS > FILES_LEFT_BY_OPERATORS);
const _: () = assert!(FILES_LEFT_BY_OPERATORS > FILES_LEFT_BY_ADMIN);
const _: () = assert!(FILES_LEFT_BY_ADMIN > FILES_LEFT_BY_PEERS);
// A nearly full page may get one more key and value.
const _: () = assert!(SCAN_PAGE_BYTES_MAX + BULK_BYTES_MAX + KEY_BYTES_MAX < REPLIES_BYTES_MAX);
const _: () = assert!(COPY_PART_BYTES < COPY_MESSAGE_BYTES && COPY_MESSAGE_BYTES < FRAME_BYTES_MAX);
const _: () = assert!(SNAPSHOT_FRAME_BYTES < FRAGMENT_BYTES);
const _: () = assert!(ENTRY_BYTES_MAX + APPEND_BYTES_MAX < FRAME_BYTES_MAX);
const _: () = assert!(SNAPSHOT_FRAME_BYTES > SNAPSHOT_CHUNK_BYTES && SNAPSHOT_FRAME_BYTES < FRAME_BYTES_MAX);
const _: () = assert!(JOURNAL_MEMORY_BYTES >= 2 * APPEND_BYTES_MAX);
