//! All settings that `CONFIG SET` changes, with their names, forms and defaults, which are Redis's.

use serde::{Deserialize, Serialize};

use super::form::Form;
use quorate_base::Policy;
use quorate_base::limits::SCRIPT_MS_MAX;

const POSITIVE: Form = Form::Int(0, i64::MAX);
const SMALL: Form = Form::Int(0, 2_147_483_647);
const ANY: Form = Form::Int(-2_147_483_648, 2_147_483_647);

macro_rules! settings {
    ($($(#[doc = $what:literal])* $variant:ident [$($name:literal)*] $form:expr, $default:expr;)*) => {
        /// A setting. The order of the variants is their encoding in messages between nodes.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
        pub enum Setting {
            $($(#[doc = $what])* $variant,)*
        }

        impl Setting {
            pub const ALL: &[Setting] = &[$(Setting::$variant,)*];
        }

        /// By variant: the names, the current one first; the form; the default.
        pub(super) const TABLE: &[(&[&str], Form, i64)] = &[$((&[$($name),*], $form, $default),)*];
    };
}

settings! {
    MaxMemory ["maxmemory"] Form::Bytes, 0;
    MaxMemoryPolicy ["maxmemory-policy"] Form::Policy, Policy::NoEviction as i64;
    MaxMemorySamples ["maxmemory-samples"] Form::Int(1, 2_147_483_647), 5;
    LfuLogFactor ["lfu-log-factor"] SMALL, 10;
    LfuDecayTime ["lfu-decay-time"] SMALL, 1;
    NotifyKeyspaceEvents ["notify-keyspace-events"] Form::Events, 0;
    SlowlogLogSlowerThan ["slowlog-log-slower-than"] Form::Int(-1, i64::MAX), 10_000;
    SlowlogMaxLen ["slowlog-max-len"] POSITIVE, 128;
    LatencyMonitorThreshold ["latency-monitor-threshold"] POSITIVE, 0;
    Timeout ["timeout"] SMALL, 0;
    TrackingTableMaxKeys ["tracking-table-max-keys"] POSITIVE, 1_000_000;
    /// Changed by `DEBUG SET-ACTIVE-EXPIRE`, not by `CONFIG`, and never stored.
    ActiveExpire [] Form::Switch, 1;
    /// Histograms for `INFO latencystats`.
    LatencyTracking ["latency-tracking"] Form::Switch, 1;
    /// In seconds. Linux allows no more than this form does.
    TcpKeepalive ["tcp-keepalive"] Form::Int(0, 32_767), 300;

    // These have no effect. They tune what only Redis has: its encodings, background work, append-only file and replication. They are
    // kept, so that a tool reads what it has set.
    ActiveDefragCycleMax ["active-defrag-cycle-max"] Form::Int(1, 99), 25;
    ActiveDefragCycleMin ["active-defrag-cycle-min"] Form::Int(1, 99), 1;
    ActiveDefragIgnoreBytes ["active-defrag-ignore-bytes"] Form::Bytes, 100 << 20;
    ActiveDefragMaxScanFields ["active-defrag-max-scan-fields"] Form::Int(1, i64::MAX), 1000;
    ActiveDefragThresholdLower ["active-defrag-threshold-lower"] Form::Int(0, 1000), 10;
    ActiveDefragThresholdUpper ["active-defrag-threshold-upper"] Form::Int(0, 1000), 100;
    ActiveExpireEffort ["active-expire-effort"] Form::Int(1, 10), 1;
    ActiveDefrag ["activedefrag"] Form::Switch, 0;
    ActiveRehashing ["activerehashing"] Form::Switch, 1;
    AppendFsync ["appendfsync"] Form::Choice(&["everysec", "always", "no"]), 0;
    AutoAofRewriteMinSize ["auto-aof-rewrite-min-size"] Form::Bytes, 64 << 20;
    AutoAofRewritePercentage ["auto-aof-rewrite-percentage"] SMALL, 100;
    DynamicHz ["dynamic-hz"] Form::Switch, 1;
    HashMaxListpackEntries ["hash-max-listpack-entries" "hash-max-ziplist-entries"] POSITIVE, 512;
    HashMaxListpackValue ["hash-max-listpack-value" "hash-max-ziplist-value"] Form::Bytes, 64;
    HllSparseMaxBytes ["hll-sparse-max-bytes"] Form::Bytes, 3000;
    Hz ["hz"] Form::Clamped(1, 500), 10;
    JemallocBgThread ["jemalloc-bg-thread"] Form::Switch, 1;
    LazyfreeLazyEviction ["lazyfree-lazy-eviction"] Form::Switch, 0;
    LazyfreeLazyExpire ["lazyfree-lazy-expire"] Form::Switch, 0;
    LazyfreeLazyServerDel ["lazyfree-lazy-server-del"] Form::Switch, 0;
    LazyfreeLazyUserDel ["lazyfree-lazy-user-del"] Form::Switch, 0;
    LazyfreeLazyUserFlush ["lazyfree-lazy-user-flush"] Form::Switch, 0;
    ListCompressDepth ["list-compress-depth"] SMALL, 0;
    ListMaxListpackSize ["list-max-listpack-size" "list-max-ziplist-size"] ANY, -2;
    MaxMemoryEvictionTenacity ["maxmemory-eviction-tenacity"] Form::Int(0, 100), 10;
    NoAppendFsyncOnRewrite ["no-appendfsync-on-rewrite"] Form::Switch, 0;
    RdbSaveIncrementalFsync ["rdb-save-incremental-fsync"] Form::Switch, 1;
    RdbCompression ["rdbcompression"] Form::Switch, 1;
    ReplBacklogSize ["repl-backlog-size"] Form::Bytes, 1 << 20;
    ReplBacklogTtl ["repl-backlog-ttl"] POSITIVE, 3600;
    ReplTimeout ["repl-timeout"] Form::Int(1, 2_147_483_647), 60;
    ReplicaLazyFlush ["replica-lazy-flush" "slave-lazy-flush"] Form::Switch, 0;
    ReplicaReadOnly ["replica-read-only" "slave-read-only"] Form::Switch, 1;
    ReplicaServeStaleData ["replica-serve-stale-data" "slave-serve-stale-data"] Form::Switch, 1;
    SetMaxIntsetEntries ["set-max-intset-entries"] POSITIVE, 512;
    StreamNodeMaxBytes ["stream-node-max-bytes"] Form::Bytes, 4096;
    StreamNodeMaxEntries ["stream-node-max-entries"] POSITIVE, 100;
    ZsetMaxListpackEntries ["zset-max-listpack-entries" "zset-max-ziplist-entries"] POSITIVE, 128;
    ZsetMaxListpackValue ["zset-max-listpack-value" "zset-max-ziplist-value"] Form::Bytes, 64;

    // Later ones, which have an effect.
    /// In milliseconds. Redis only begins to reply `BUSY` then, while Quorate stops the script.
    ScriptTimeLimit ["busy-reply-threshold" "lua-time-limit"] POSITIVE, SCRIPT_MS_MAX.cast_signed();
    /// Quorate's own: see [`Reads`](crate::Reads).
    Reads ["reads"] Form::Choice(&["index", "lease", "local"]), 0;
    /// Quorate's own: the keys whose popped elements return unless their reply was sent.
    RedeliverPops ["redeliver-pops"] Form::Patterns, 0;
    /// Quorate's own: a larger shard splits, if the cluster chooses their number.
    ShardMaxSize ["shard-max-size"] Form::BytesFrom(64 << 10), 2 << 30;
    /// Quorate's own: the quiet time before shards merge, in seconds. It outlasts a weekly cycle.
    ShardMergeAfter ["shard-merge-after"] SMALL, 8 * 86_400;
    /// Quorate's own: the databases and prefixes that eviction spares.
    NeverEvict ["never-evict"] Form::Protection, 0;
    /// Quorate's own: the milliseconds for which a connection may keep its turn between `WATCH` and `EXEC`. 0: nobody takes turns.
    WatchTurnLimit ["watch-turn-limit"] Form::Int(0, 1000), 100;
    /// Quorate's own: the milliseconds from `BEGIN` after which a transaction fails.
    TransactionTimeLimit ["transaction-time-limit"] Form::Int(1, 600_000), 30_000;
    /// Quorate's own: the zones in which leaders should be, the best first.
    LeaderZones ["leader-zones"] Form::Patterns, 0;
}
