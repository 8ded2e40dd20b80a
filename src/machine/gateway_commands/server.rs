//! The subcommands about settings, measurements, modules and feeds.

/// Settings whose values are passwords. Quorate has only the first one, but gets the others from tools for Redis.
const SECRET_SETTINGS: &[&str] = &[
    "requirepass",
    "masterauth",
    "tls-key-file-pass",
    "tls-client-key-file-pass",
];

subcommands! {
    CONFIG:
    "config|get" {
        arity: -3, flags: [Admin, NoScript, Loading, Stale], acl: [Admin, Slow, Dangerous], keys: &[],
        effect: Ordinary, cut_off: AnswersWithoutUsers, listed: Since("2.0.0"), tags: &[], docs: AS_REDIS,
    }
    "config|help" {
        arity: 2, flags: [Loading, Stale], acl: [Slow], keys: &[],
        effect: Ordinary, cut_off: Refuses, listed: Since("5.0.0"), tags: &[], docs: AS_REDIS,
    }
    "config|resetstat" {
        arity: 2, flags: [Admin, NoScript, Loading, Stale], acl: [Admin, Slow, Dangerous], keys: &[],
        effect: ChangesServer, cut_off: Refuses, listed: Since("2.0.0"), tags: &[], docs: AS_REDIS,
    }
    "config|rewrite" {
        arity: 2, flags: [Admin, NoScript, Loading, Stale], acl: [Admin, Slow, Dangerous], keys: &[],
        effect: ChangesServer, cut_off: Refuses, listed: Unlisted, tags: &[], docs: AS_REDIS,
    }
    "config|set" {
        arity: -4, flags: [Admin, NoScript, Loading, Stale], acl: [Admin, Slow, Dangerous], keys: &[],
        effect: ChangesServer, cut_off: Refuses, listed: Since("2.0.0"),
        tags: &[SecretAfter(SECRET_SETTINGS), Tip("request_policy:all_nodes"), Tip("response_policy:all_succeeded")], docs: AS_REDIS,
    }
}

subcommands! {
    FEED:
    "feed|create" {
        arity: -3, flags: [Write, DenyOom, Admin, NoScript], acl: [Admin, Slow, Dangerous], keys: &[key_at(2, "OW insert")],
        effect: ChangesFeeds, cut_off: Refuses, listed: Since("quorate-0.2.0"), tags: &[CreatesFeed],
        docs: "summary Makes a key a stream that gets every committed change of matching keys.\n\
            arguments key,key,#0 prefix,string,=PREFIX,?,* db,integer,=DB,? milliseconds,integer,=MAXAGE,? bytes,integer,=MAXBYTES,?",
    }
    "feed|drop" {
        arity: 3, flags: [Write, Admin, NoScript], acl: [Admin, Slow, Dangerous], keys: &[key_at(2, "RM delete")],
        effect: ChangesFeeds, cut_off: Refuses, listed: Since("quorate-0.2.0"), tags: &[],
        docs: "summary Removes a feed with its entries.\n\
            arguments key,key,#0",
    }
    "feed|help" {
        arity: 2, flags: [Loading, Stale], acl: [Streams, Slow], keys: &[],
        effect: Ordinary, cut_off: Refuses, listed: Since("quorate-0.2.0"), tags: &[], docs: "summary What the subcommands do.",
    }
    "feed|info" {
        arity: 3, flags: [ReadOnly, NoScript], acl: [Read, Streams, Slow], keys: &[key_at(2, "RO access")],
        effect: Ordinary, cut_off: Refuses, listed: Since("quorate-0.2.0"), tags: &[],
        docs: "summary The options, the state and the size of a feed.\n\
            arguments key,key,#0",
    }
    "feed|list" {
        arity: 2, flags: [Admin, NoScript], acl: [Admin, Slow, Dangerous], keys: &[],
        effect: Ordinary, cut_off: Refuses, listed: Since("quorate-0.2.0"), tags: &[], docs: "summary The same for all feeds.",
    }
}

subcommands! {
    LATENCY:
    "latency|doctor" {
        arity: 2, flags: [Admin, NoScript, Loading, Stale], acl: [Admin, Slow, Dangerous], keys: &[],
        effect: Ordinary, cut_off: Refuses, listed: Since("2.8.13"),
        tags: &[Tip("nondeterministic_output"), Tip("request_policy:all_nodes"), Tip("response_policy:special")], docs: AS_REDIS,
    }
    "latency|graph" {
        arity: 3, flags: [Admin, NoScript, Loading, Stale], acl: [Admin, Slow, Dangerous], keys: &[],
        effect: Ordinary, cut_off: Refuses, listed: Since("2.8.13"),
        tags: &[Tip("nondeterministic_output"), Tip("request_policy:all_nodes"), Tip("response_policy:special")], docs: AS_REDIS,
    }
    "latency|help" {
        arity: 2, flags: [Loading, Stale], acl: [Slow], keys: &[],
        effect: Ordinary, cut_off: Refuses, listed: Since("2.8.13"), tags: &[], docs: AS_REDIS,
    }
    "latency|histogram" {
        arity: -2, flags: [Admin, NoScript, Loading, Stale], acl: [Admin, Slow, Dangerous], keys: &[],
        effect: Ordinary, cut_off: Refuses, listed: Since("7.0.0"),
        tags: &[Tip("nondeterministic_output"), Tip("request_policy:all_nodes"), Tip("response_policy:special")], docs: AS_REDIS,
    }
    "latency|history" {
        arity: 3, flags: [Admin, NoScript, Loading, Stale], acl: [Admin, Slow, Dangerous], keys: &[],
        effect: Ordinary, cut_off: Refuses, listed: Since("2.8.13"),
        tags: &[Tip("nondeterministic_output"), Tip("request_policy:all_nodes"), Tip("response_policy:special")], docs: AS_REDIS,
    }
    "latency|latest" {
        arity: 2, flags: [Admin, NoScript, Loading, Stale], acl: [Admin, Slow, Dangerous], keys: &[],
        effect: Ordinary, cut_off: Refuses, listed: Since("2.8.13"),
        tags: &[Tip("nondeterministic_output"), Tip("request_policy:all_nodes"), Tip("response_policy:special")], docs: AS_REDIS,
    }
    "latency|reset" {
        arity: -2, flags: [Admin, NoScript, Loading, Stale], acl: [Admin, Slow, Dangerous], keys: &[],
        effect: Ordinary, cut_off: Refuses, listed: Since("2.8.13"),
        tags: &[Audited, Tip("request_policy:all_nodes"), Tip("response_policy:all_succeeded")], docs: AS_REDIS,
    }
}

subcommands! {
    MEMORY:
    "memory|doctor" {
        arity: 2, flags: [], acl: [Slow], keys: &[],
        effect: Ordinary, cut_off: Refuses, listed: Since("4.0.0"),
        tags: &[Tip("nondeterministic_output"), Tip("request_policy:all_shards"), Tip("response_policy:special")], docs: AS_REDIS,
    }
    "memory|help" {
        arity: 2, flags: [Loading, Stale], acl: [Slow], keys: &[],
        effect: Ordinary, cut_off: Refuses, listed: Since("4.0.0"), tags: &[], docs: AS_REDIS,
    }
    "memory|malloc-stats" {
        arity: 2, flags: [], acl: [Slow], keys: &[],
        effect: Ordinary, cut_off: Refuses, listed: Since("4.0.0"),
        tags: &[Tip("nondeterministic_output"), Tip("request_policy:all_shards"), Tip("response_policy:special")], docs: AS_REDIS,
    }
    "memory|purge" {
        arity: 2, flags: [], acl: [Slow], keys: &[],
        effect: Ordinary, cut_off: Refuses, listed: Since("4.0.0"),
        tags: &[Tip("request_policy:all_shards"), Tip("response_policy:all_succeeded")], docs: AS_REDIS,
    }
    "memory|stats" {
        arity: 2, flags: [], acl: [Slow], keys: &[],
        effect: Ordinary, cut_off: Refuses, listed: Since("4.0.0"),
        tags: &[Tip("nondeterministic_output"), Tip("request_policy:all_shards"), Tip("response_policy:special")], docs: AS_REDIS,
    }
}

subcommands! {
    MODULE:
    "module|help" {
        arity: 2, flags: [Loading, Stale], acl: [Slow], keys: &[],
        effect: Ordinary, cut_off: Refuses, listed: Since("5.0.0"), tags: &[], docs: AS_REDIS,
    }
    "module|list" {
        arity: 2, flags: [Admin, NoScript], acl: [Admin, Slow, Dangerous], keys: &[],
        effect: Ordinary, cut_off: Refuses, listed: Since("4.0.0"), tags: &[Tip("nondeterministic_output_order")], docs: AS_REDIS,
    }
    "module|load" {
        arity: -3, flags: [Admin, NoScript, NoAsyncLoading], acl: [Admin, Slow, Dangerous], keys: &[],
        effect: Ordinary, cut_off: Refuses, listed: Since("4.0.0"), tags: &[], docs: AS_REDIS,
    }
    "module|loadex" {
        arity: -3, flags: [Admin, NoScript, NoAsyncLoading], acl: [Admin, Slow, Dangerous], keys: &[],
        effect: Ordinary, cut_off: Refuses, listed: Since("7.0.0"), tags: &[], docs: AS_REDIS,
    }
    "module|unload" {
        arity: 3, flags: [Admin, NoScript, NoAsyncLoading], acl: [Admin, Slow, Dangerous], keys: &[],
        effect: Ordinary, cut_off: Refuses, listed: Since("4.0.0"), tags: &[], docs: AS_REDIS,
    }
}

subcommands! {
    SLOWLOG:
    "slowlog|get" {
        arity: -2, flags: [Admin, Loading, Stale], acl: [Admin, Slow, Dangerous], keys: &[],
        effect: Ordinary, cut_off: Refuses, listed: Since("2.2.12"),
        tags: &[Tip("request_policy:all_nodes"), Tip("nondeterministic_output")], docs: AS_REDIS,
    }
    "slowlog|help" {
        arity: 2, flags: [Loading, Stale], acl: [Slow], keys: &[],
        effect: Ordinary, cut_off: Refuses, listed: Since("6.2.0"), tags: &[], docs: AS_REDIS,
    }
    "slowlog|len" {
        arity: 2, flags: [Admin, Loading, Stale], acl: [Admin, Slow, Dangerous], keys: &[],
        effect: Ordinary, cut_off: Refuses, listed: Since("2.2.12"),
        tags: &[Tip("request_policy:all_nodes"), Tip("response_policy:agg_sum"), Tip("nondeterministic_output")], docs: AS_REDIS,
    }
    "slowlog|reset" {
        arity: 2, flags: [Admin, Loading, Stale], acl: [Admin, Slow, Dangerous], keys: &[],
        effect: Ordinary, cut_off: Refuses, listed: Since("2.2.12"),
        tags: &[Audited, Tip("request_policy:all_nodes"), Tip("response_policy:all_succeeded")], docs: AS_REDIS,
    }
}
