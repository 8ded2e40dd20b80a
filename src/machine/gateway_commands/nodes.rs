//! The subcommands about the cluster and its nodes.

subcommands! {
    CLUSTER:
    "cluster|addslots" {
        arity: -3, flags: [Admin, Stale, NoAsyncLoading], acl: [Admin, Slow, Dangerous], keys: &[],
        effect: Ordinary, cut_off: Refuses, listed: Since("3.0.0"), tags: &[], docs: AS_REDIS,
    }
    "cluster|addslotsrange" {
        arity: -4, flags: [Admin, Stale, NoAsyncLoading], acl: [Admin, Slow, Dangerous], keys: &[],
        effect: Ordinary, cut_off: Refuses, listed: Since("7.0.0"), tags: &[], docs: AS_REDIS,
    }
    "cluster|bumpepoch" {
        arity: 2, flags: [Admin, Stale, NoAsyncLoading], acl: [Admin, Slow, Dangerous], keys: &[],
        effect: Ordinary, cut_off: Refuses, listed: Since("3.0.0"), tags: &[Tip("nondeterministic_output")], docs: AS_REDIS,
    }
    "cluster|count-failure-reports" {
        arity: 3, flags: [Admin, Stale], acl: [Admin, Slow, Dangerous], keys: &[],
        effect: Ordinary, cut_off: Refuses, listed: Since("3.0.0"), tags: &[Tip("nondeterministic_output")], docs: AS_REDIS,
    }
    "cluster|countkeysinslot" {
        arity: 3, flags: [Stale], acl: [Slow], keys: &[],
        effect: Ordinary, cut_off: Refuses, listed: Since("3.0.0"), tags: &[], docs: AS_REDIS,
    }
    "cluster|delslots" {
        arity: -3, flags: [Admin, Stale, NoAsyncLoading], acl: [Admin, Slow, Dangerous], keys: &[],
        effect: Ordinary, cut_off: Refuses, listed: Since("3.0.0"), tags: &[], docs: AS_REDIS,
    }
    "cluster|delslotsrange" {
        arity: -4, flags: [Admin, Stale, NoAsyncLoading], acl: [Admin, Slow, Dangerous], keys: &[],
        effect: Ordinary, cut_off: Refuses, listed: Since("7.0.0"), tags: &[], docs: AS_REDIS,
    }
    "cluster|failover" {
        arity: -2, flags: [Admin, Stale, NoAsyncLoading], acl: [Admin, Slow, Dangerous], keys: &[],
        effect: Ordinary, cut_off: Refuses, listed: Since("3.0.0"), tags: &[], docs: AS_REDIS,
    }
    "cluster|flushslots" {
        arity: 2, flags: [Admin, Stale, NoAsyncLoading], acl: [Admin, Slow, Dangerous], keys: &[],
        effect: Ordinary, cut_off: Refuses, listed: Since("3.0.0"), tags: &[], docs: AS_REDIS,
    }
    "cluster|forget" {
        arity: 3, flags: [Admin, Stale, NoAsyncLoading], acl: [Admin, Slow, Dangerous], keys: &[],
        effect: Ordinary, cut_off: Refuses, listed: Since("3.0.0"), tags: &[], docs: AS_REDIS,
    }
    "cluster|getkeysinslot" {
        arity: 4, flags: [Stale], acl: [Slow], keys: &[],
        effect: Ordinary, cut_off: Refuses, listed: Since("3.0.0"), tags: &[Tip("nondeterministic_output")], docs: AS_REDIS,
    }
    "cluster|help" {
        arity: 2, flags: [Loading, Stale], acl: [Slow], keys: &[],
        effect: Ordinary, cut_off: Refuses, listed: Since("5.0.0"), tags: &[], docs: AS_REDIS,
    }
    "cluster|info" {
        arity: 2, flags: [Stale], acl: [Slow], keys: &[],
        effect: Ordinary, cut_off: AnswersWithoutUsers, listed: Since("3.0.0"), tags: &[Tip("nondeterministic_output")], docs: AS_REDIS,
    }
    "cluster|keyslot" {
        arity: 3, flags: [Stale], acl: [Slow], keys: &[],
        effect: Ordinary, cut_off: AnswersWithoutUsers, listed: Since("3.0.0"), tags: &[], docs: AS_REDIS,
    }
    "cluster|links" {
        arity: 2, flags: [Stale], acl: [Slow], keys: &[],
        effect: Ordinary, cut_off: Refuses, listed: Since("7.0.0"), tags: &[Tip("nondeterministic_output")], docs: AS_REDIS,
    }
    "cluster|meet" {
        arity: -4, flags: [Admin, Stale, NoAsyncLoading], acl: [Admin, Slow, Dangerous], keys: &[],
        effect: Ordinary, cut_off: Refuses, listed: Since("3.0.0"), tags: &[], docs: AS_REDIS,
    }
    "cluster|myid" {
        arity: 2, flags: [Stale], acl: [Slow], keys: &[],
        effect: Ordinary, cut_off: AnswersWithoutUsers, listed: Since("3.0.0"), tags: &[], docs: AS_REDIS,
    }
    "cluster|nodes" {
        arity: 2, flags: [Stale], acl: [Slow], keys: &[],
        effect: Ordinary, cut_off: AnswersWithoutUsers, listed: Since("3.0.0"), tags: &[Tip("nondeterministic_output")], docs: AS_REDIS,
    }
    "cluster|replicas" {
        arity: 3, flags: [Admin, Stale], acl: [Admin, Slow, Dangerous], keys: &[],
        effect: Ordinary, cut_off: Refuses, listed: Since("5.0.0"), tags: &[Tip("nondeterministic_output")], docs: AS_REDIS,
    }
    "cluster|replicate" {
        arity: 3, flags: [Admin, Stale, NoAsyncLoading], acl: [Admin, Slow, Dangerous], keys: &[],
        effect: Ordinary, cut_off: Refuses, listed: Since("3.0.0"), tags: &[], docs: AS_REDIS,
    }
    "cluster|reset" {
        arity: -2, flags: [Admin, NoScript, Stale], acl: [Admin, Slow, Dangerous], keys: &[],
        effect: Ordinary, cut_off: Refuses, listed: Since("3.0.0"), tags: &[], docs: AS_REDIS,
    }
    "cluster|saveconfig" {
        arity: 2, flags: [Admin, Stale, NoAsyncLoading], acl: [Admin, Slow, Dangerous], keys: &[],
        effect: Ordinary, cut_off: Refuses, listed: Since("3.0.0"), tags: &[], docs: AS_REDIS,
    }
    "cluster|set-config-epoch" {
        arity: 3, flags: [Admin, Stale, NoAsyncLoading], acl: [Admin, Slow, Dangerous], keys: &[],
        effect: Ordinary, cut_off: Refuses, listed: Since("3.0.0"), tags: &[], docs: AS_REDIS,
    }
    "cluster|setslot" {
        arity: -4, flags: [Admin, Stale, NoAsyncLoading], acl: [Admin, Slow, Dangerous], keys: &[],
        effect: Ordinary, cut_off: Refuses, listed: Since("3.0.0"), tags: &[], docs: AS_REDIS,
    }
    "cluster|shards" {
        arity: 2, flags: [Stale], acl: [Slow], keys: &[],
        effect: Ordinary, cut_off: AnswersWithoutUsers, listed: Since("7.0.0"), tags: &[Tip("nondeterministic_output")], docs: AS_REDIS,
    }
    "cluster|slaves" {
        arity: 3, flags: [Admin, Stale], acl: [Admin, Slow, Dangerous], keys: &[],
        effect: Ordinary, cut_off: Refuses, listed: Since("3.0.0"), tags: &[Tip("nondeterministic_output")], docs: AS_REDIS,
    }
    "cluster|slots" {
        arity: 2, flags: [Stale], acl: [Slow], keys: &[],
        effect: Ordinary, cut_off: AnswersWithoutUsers, listed: Since("3.0.0"), tags: &[Tip("nondeterministic_output")], docs: AS_REDIS,
    }
}

subcommands! {
    QUORATE:
    "quorate|backup" {
        arity: -3, flags: [], acl: [Admin, Slow, Dangerous], keys: &[],
        effect: ChangesServer, cut_off: Refuses, listed: Hidden, tags: &[], docs: AS_REDIS,
    }
    "quorate|bigkeys" {
        arity: 2, flags: [], acl: [Admin, Slow, Dangerous], keys: &[],
        effect: Ordinary, cut_off: Refuses, listed: Hidden, tags: &[], docs: AS_REDIS,
    }
    "quorate|call" {
        arity: -6, flags: [], acl: [Fast, Connection], keys: &[],
        effect: Ordinary, cut_off: Refuses, listed: Hidden, tags: &[Unlimited], docs: AS_REDIS,
    }
    "quorate|cancel" {
        arity: 3, flags: [], acl: [Admin, Slow, Dangerous], keys: &[],
        effect: ChangesServer, cut_off: Refuses, listed: Hidden, tags: &[], docs: AS_REDIS,
    }
    "quorate|clients" {
        arity: 2, flags: [], acl: [Admin, Slow, Dangerous], keys: &[],
        effect: Ordinary, cut_off: Refuses, listed: Hidden, tags: &[], docs: AS_REDIS,
    }
    "quorate|digest" {
        arity: 2, flags: [], acl: [Slow, Dangerous], keys: &[],
        effect: Ordinary, cut_off: Refuses, listed: Hidden, tags: &[], docs: AS_REDIS,
    }
    // Without a right to `CONFIG GET` and `ACL USERS`, as on a node that is cut off, it tells nothing about settings and users.
    "quorate|events" {
        arity: -2, flags: [], acl: [Slow, Dangerous], keys: &[],
        effect: Ordinary, cut_off: Answers, listed: Hidden, tags: &[], docs: AS_REDIS,
    }
    "quorate|halted" {
        arity: 2, flags: [], acl: [Slow, Dangerous], keys: &[],
        effect: Ordinary, cut_off: Answers, listed: Hidden, tags: &[], docs: AS_REDIS,
    }
    "quorate|hotkeys" {
        arity: 2, flags: [], acl: [Admin, Slow, Dangerous], keys: &[],
        effect: Ordinary, cut_off: Refuses, listed: Hidden, tags: &[], docs: AS_REDIS,
    }
    "quorate|keep" {
        arity: -3, flags: [], acl: [Admin, Slow, Dangerous], keys: &[],
        effect: ChangesServer, cut_off: Refuses, listed: Hidden, tags: &[], docs: AS_REDIS,
    }
    "quorate|leaders" {
        arity: 2, flags: [], acl: [Slow, Dangerous], keys: &[],
        effect: Ordinary, cut_off: Answers, listed: Hidden, tags: &[], docs: AS_REDIS,
    }
    "quorate|nodes" {
        arity: 2, flags: [], acl: [Slow, Dangerous], keys: &[],
        effect: Ordinary, cut_off: Answers, listed: Hidden, tags: &[], docs: AS_REDIS,
    }
    "quorate|once" {
        arity: 5, flags: [], acl: [Fast, Connection], keys: &[],
        effect: Ordinary, cut_off: Refuses, listed: Hidden, tags: &[Unlimited], docs: AS_REDIS,
    }
    "quorate|pipeline" {
        arity: 3, flags: [], acl: [Fast, Connection], keys: &[],
        effect: Ordinary, cut_off: AnswersWithoutUsers, listed: Hidden, tags: &[], docs: AS_REDIS,
    }
    "quorate|plan" {
        arity: 2, flags: [], acl: [Slow, Dangerous], keys: &[],
        effect: Ordinary, cut_off: Answers, listed: Hidden, tags: &[], docs: AS_REDIS,
    }
    "quorate|remove" {
        arity: -3, flags: [], acl: [Admin, Slow, Dangerous], keys: &[],
        effect: ChangesServer, cut_off: Refuses, listed: Hidden, tags: &[], docs: AS_REDIS,
    }
    "quorate|replicas" {
        arity: -2, flags: [], acl: [Admin, Slow, Dangerous], keys: &[],
        effect: ArgumentsChangeServer { except: &[] }, cut_off: AnswersWithoutArguments,
        listed: Hidden, tags: &[], docs: AS_REDIS,
    }
    "quorate|retry" {
        arity: 4, flags: [], acl: [Admin, Slow, Dangerous], keys: &[],
        effect: ChangesServer, cut_off: Answers, listed: Hidden, tags: &[], docs: AS_REDIS,
    }
    "quorate|routes" {
        arity: 2, flags: [], acl: [Fast, Connection], keys: &[],
        effect: Ordinary, cut_off: AnswersWithoutUsers, listed: Hidden, tags: &[], docs: AS_REDIS,
    }
    "quorate|settings" {
        arity: -2, flags: [], acl: [Admin, Slow, Dangerous], keys: &[],
        effect: ArgumentsChangeServer { except: &[] }, cut_off: Refuses, listed: Hidden, tags: &[], docs: AS_REDIS,
    }
    "quorate|shards" {
        arity: -2, flags: [], acl: [Admin, Slow, Dangerous], keys: &[],
        effect: ArgumentsChangeServer { except: &["of"] }, cut_off: AnswersWithoutArguments, listed: Hidden, tags: &[], docs: AS_REDIS,
    }
    // The halted group may be the one that confirms the users.
    "quorate|skip" {
        arity: 4, flags: [], acl: [Admin, Slow, Dangerous], keys: &[],
        effect: ChangesServer, cut_off: Answers, listed: Hidden, tags: &[], docs: AS_REDIS,
    }
    "quorate|slowlog" {
        arity: -2, flags: [], acl: [Admin, Slow, Dangerous], keys: &[],
        effect: Ordinary, cut_off: Answers, listed: Hidden, tags: &[], docs: AS_REDIS,
    }
    "quorate|status" {
        arity: 2, flags: [], acl: [Slow, Dangerous], keys: &[],
        effect: Ordinary, cut_off: Answers, listed: Hidden, tags: &[], docs: AS_REDIS,
    }
    "quorate|upgrade" {
        arity: -2, flags: [], acl: [Admin, Slow, Dangerous], keys: &[],
        effect: ArgumentsChangeServer { except: &[] }, cut_off: Refuses, listed: Hidden, tags: &[], docs: AS_REDIS,
    }
}

subcommands! {
    SENTINEL:
    "sentinel|ckquorum" {
        arity: 3, flags: [Admin], acl: [Admin, Slow, Dangerous], keys: &[],
        effect: Ordinary, cut_off: Answers, listed: Since("2.8.4"), tags: &[],
        docs: "summary Whether a majority of the nodes is up.\n\
            arguments master-name,string",
    }
    "sentinel|get-master-addr-by-name" {
        arity: 3, flags: [Admin], acl: [Admin, Slow, Dangerous], keys: &[],
        effect: Ordinary, cut_off: Answers, listed: Since("2.8.4"), tags: &[],
        docs: "summary The host and port of the node that this client should use.\n\
            arguments master-name,string",
    }
    "sentinel|get-primary-addr-by-name" {
        arity: 3, flags: [Admin], acl: [Admin, Slow, Dangerous], keys: &[],
        effect: Ordinary, cut_off: Answers, listed: Since("8.0.0"), tags: &[],
        docs: "summary Valkey's name of GET-MASTER-ADDR-BY-NAME.\n\
            arguments master-name,string",
    }
    "sentinel|help" {
        arity: 2, flags: [Loading, Stale], acl: [Slow], keys: &[],
        effect: Ordinary, cut_off: Answers, listed: Since("6.2.0"), tags: &[], docs: "summary What the subcommands do.",
    }
    "sentinel|master" {
        arity: 3, flags: [Admin], acl: [Admin, Slow, Dangerous], keys: &[],
        effect: Ordinary, cut_off: Answers, listed: Since("2.8.4"), tags: &[],
        docs: "summary The state of the node that this client should use.\n\
            arguments master-name,string",
    }
    "sentinel|masters" {
        arity: 2, flags: [Admin], acl: [Admin, Slow, Dangerous], keys: &[],
        effect: Ordinary, cut_off: Answers, listed: Since("2.8.4"), tags: &[], docs: "summary The same for each known name.",
    }
    "sentinel|myid" {
        arity: 2, flags: [Admin], acl: [Admin, Slow, Dangerous], keys: &[],
        effect: Ordinary, cut_off: Answers, listed: Since("6.2.0"), tags: &[], docs: "summary The id of the node that answers.",
    }
    "sentinel|primaries" {
        arity: 2, flags: [Admin], acl: [Admin, Slow, Dangerous], keys: &[],
        effect: Ordinary, cut_off: Answers, listed: Since("8.0.0"), tags: &[], docs: "summary Valkey's name of MASTERS.",
    }
    "sentinel|primary" {
        arity: 3, flags: [Admin], acl: [Admin, Slow, Dangerous], keys: &[],
        effect: Ordinary, cut_off: Answers, listed: Since("8.0.0"), tags: &[],
        docs: "summary Valkey's name of MASTER.\n\
            arguments master-name,string",
    }
    "sentinel|replicas" {
        arity: 3, flags: [Admin], acl: [Admin, Slow, Dangerous], keys: &[],
        effect: Ordinary, cut_off: Answers, listed: Since("5.0.0"), tags: &[],
        docs: "summary An empty list, since every node is a master.\n\
            arguments master-name,string",
    }
    "sentinel|sentinels" {
        arity: 3, flags: [Admin], acl: [Admin, Slow, Dangerous], keys: &[],
        effect: Ordinary, cut_off: Answers, listed: Since("2.8.4"), tags: &[],
        docs: "summary The states of the other nodes.\n\
            arguments master-name,string",
    }
    "sentinel|slaves" {
        arity: 3, flags: [Admin], acl: [Admin, Slow, Dangerous], keys: &[],
        effect: Ordinary, cut_off: Answers, listed: Since("2.8.0"), tags: &[],
        docs: "summary The older name of REPLICAS.\n\
            doc_flags deprecated\n\
            deprecated_since 5.0.0\n\
            replaced_by `SENTINEL REPLICAS`\n\
            arguments master-name,string",
    }
}

subcommands! {
    TXN:
    "txn|info" {
        arity: 3, flags: [], acl: [Slow, Dangerous], keys: &[],
        effect: Ordinary, cut_off: Refuses, listed: Hidden, tags: &[], docs: AS_REDIS,
    }
    "txn|list" {
        arity: 2, flags: [], acl: [Slow, Dangerous], keys: &[],
        effect: Ordinary, cut_off: Answers, listed: Hidden, tags: &[], docs: AS_REDIS,
    }
    "txn|resolve" {
        arity: -3, flags: [], acl: [Admin, Slow, Dangerous], keys: &[],
        effect: ChangesServer, cut_off: Refuses, listed: Hidden, tags: &[], docs: AS_REDIS,
    }
    "txn|status" {
        arity: -3, flags: [], acl: [Slow, Transaction], keys: &[],
        effect: Ordinary, cut_off: Refuses, listed: Hidden, tags: &[], docs: AS_REDIS,
    }
    "txn|wait" {
        arity: -4, flags: [], acl: [Slow, Transaction], keys: &[],
        effect: Ordinary, cut_off: Refuses, listed: Hidden, tags: &[], docs: AS_REDIS,
    }
}
