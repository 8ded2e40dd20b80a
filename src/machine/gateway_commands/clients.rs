//! The subcommands about connections, users, channels and scripts.

subcommands! {
    ACL:
    "acl|cat" {
        arity: -2, flags: [NoScript, Loading, Stale], acl: [Slow], keys: &[],
        effect: Ordinary, cut_off: Refuses, listed: Since("6.0.0"), tags: &[], docs: AS_REDIS,
    }
    "acl|deluser" {
        arity: -3, flags: [Admin, NoScript, Loading, Stale], acl: [Admin, Slow, Dangerous], keys: &[],
        effect: ChangesServer, cut_off: Refuses, listed: Since("6.0.0"), tags: &[], docs: AS_REDIS,
    }
    "acl|dryrun" {
        arity: -4, flags: [Admin, NoScript, Loading, Stale], acl: [Admin, Slow, Dangerous], keys: &[],
        effect: Ordinary, cut_off: Refuses, listed: Since("7.0.0"), tags: &[], docs: AS_REDIS,
    }
    "acl|genpass" {
        arity: -2, flags: [NoScript, Loading, Stale], acl: [Slow], keys: &[],
        effect: Ordinary, cut_off: Refuses, listed: Since("6.0.0"), tags: &[], docs: AS_REDIS,
    }
    "acl|getuser" {
        arity: 3, flags: [Admin, NoScript, Loading, Stale], acl: [Admin, Slow, Dangerous], keys: &[],
        effect: Ordinary, cut_off: Refuses, listed: Since("6.0.0"), tags: &[], docs: AS_REDIS,
    }
    "acl|help" {
        arity: 2, flags: [Loading, Stale], acl: [Slow], keys: &[],
        effect: Ordinary, cut_off: Refuses, listed: Since("6.0.0"), tags: &[], docs: AS_REDIS,
    }
    "acl|list" {
        arity: 2, flags: [Admin, NoScript, Loading, Stale], acl: [Admin, Slow, Dangerous], keys: &[],
        effect: Ordinary, cut_off: Refuses, listed: Since("6.0.0"), tags: &[], docs: AS_REDIS,
    }
    "acl|load" {
        arity: 2, flags: [Admin, NoScript, Loading, Stale], acl: [Admin, Slow, Dangerous], keys: &[],
        effect: ChangesServer, cut_off: Refuses, listed: Since("6.0.0"), tags: &[], docs: AS_REDIS,
    }
    "acl|log" {
        arity: -2, flags: [Admin, NoScript, Loading, Stale], acl: [Admin, Slow, Dangerous], keys: &[],
        effect: Ordinary, cut_off: Refuses, listed: Since("6.0.0"), tags: &[AuditedWith(&["reset"])], docs: AS_REDIS,
    }
    "acl|save" {
        arity: 2, flags: [Admin, NoScript, Loading, Stale], acl: [Admin, Slow, Dangerous], keys: &[],
        effect: ChangesServer, cut_off: Refuses, listed: Since("6.0.0"), tags: &[], docs: AS_REDIS,
    }
    "acl|setuser" {
        arity: -3, flags: [Admin, NoScript, Loading, Stale], acl: [Admin, Slow, Dangerous], keys: &[],
        effect: ChangesServer, cut_off: Refuses, listed: Since("6.0.0"), tags: &[SecretFrom(2)], docs: AS_REDIS,
    }
    "acl|users" {
        arity: 2, flags: [Admin, NoScript, Loading, Stale], acl: [Admin, Slow, Dangerous], keys: &[],
        effect: Ordinary, cut_off: Refuses, listed: Since("6.0.0"), tags: &[], docs: AS_REDIS,
    }
    "acl|whoami" {
        arity: 2, flags: [NoScript, Loading, Stale], acl: [Slow], keys: &[],
        effect: Ordinary, cut_off: Refuses, listed: Since("6.0.0"), tags: &[], docs: AS_REDIS,
    }
}

subcommands! {
    CLIENT:
    "client|caching" {
        arity: 3, flags: [NoScript, Loading, Stale], acl: [Slow, Connection], keys: &[],
        effect: Ordinary, cut_off: Refuses, listed: Since("6.0.0"), tags: &[SetsMode], docs: AS_REDIS,
    }
    "client|getname" {
        arity: 2, flags: [NoScript, Loading, Stale], acl: [Slow, Connection], keys: &[],
        effect: Ordinary, cut_off: AnswersWithoutUsers, listed: Since("2.6.9"), tags: &[], docs: AS_REDIS,
    }
    "client|getredir" {
        arity: 2, flags: [NoScript, Loading, Stale], acl: [Slow, Connection], keys: &[],
        effect: Ordinary, cut_off: Refuses, listed: Since("6.0.0"), tags: &[], docs: AS_REDIS,
    }
    "client|help" {
        arity: 2, flags: [Loading, Stale], acl: [Slow, Connection], keys: &[],
        effect: Ordinary, cut_off: Refuses, listed: Since("5.0.0"), tags: &[], docs: AS_REDIS,
    }
    "client|id" {
        arity: 2, flags: [NoScript, Loading, Stale], acl: [Slow, Connection], keys: &[],
        effect: Ordinary, cut_off: AnswersWithoutUsers, listed: Since("5.0.0"), tags: &[], docs: AS_REDIS,
    }
    "client|info" {
        arity: 2, flags: [NoScript, Loading, Stale], acl: [Slow, Connection], keys: &[],
        effect: Ordinary, cut_off: AnswersWithoutUsers, listed: Since("6.2.0"), tags: &[Tip("nondeterministic_output")], docs: AS_REDIS,
    }
    "client|kill" {
        arity: -3, flags: [Admin, NoScript, Loading, Stale], acl: [Admin, Slow, Dangerous, Connection], keys: &[],
        effect: ChangesServer, cut_off: Refuses, listed: Since("2.4.0"), tags: &[],
        docs: "arguments filter,oneof(ip:port,string,-2.8.12 filters,block(client-id,integer,=ID,?,* \
            type,oneof,=TYPE,?(normal,pure-token,=NORMAL master,pure-token,=MASTER primary,pure-token,=PRIMARY slave,pure-token,=SLAVE \
            replica,pure-token,=REPLICA pubsub,pure-token,=PUBSUB) username,string,=USER,? ip:port,string,=ADDR,? \
            ip:port,string,=LADDR,? ip,string,=IP,? name,string,=NAME,? flags,string,=FLAGS,? name,string,=LIB-NAME,? \
            version,string,=LIB-VER,? db,integer,=DB,? capabilities,string,=CAPA,? skipme,oneof,=SKIPME,?(yes,pure-token,=YES \
            no,pure-token,=NO) seconds,integer,=MAXAGE,? seconds,integer,=IDLE,? client-id,integer,=NOT-ID,?,* \
            type,oneof,=NOT-TYPE,?(normal,pure-token,=NORMAL master,pure-token,=MASTER primary,pure-token,=PRIMARY \
            slave,pure-token,=SLAVE replica,pure-token,=REPLICA pubsub,pure-token,=PUBSUB) username,string,=NOT-USER,? \
            ip:port,string,=NOT-ADDR,? ip:port,string,=NOT-LADDR,? ip,string,=NOT-IP,? name,string,=NOT-NAME,? \
            flags,string,=NOT-FLAGS,? name,string,=NOT-LIB-NAME,? version,string,=NOT-LIB-VER,? db,integer,=NOT-DB,? \
            capabilities,string,=NOT-CAPA,?))",
    }
    "client|list" {
        arity: -2, flags: [Admin, NoScript, Loading, Stale], acl: [Admin, Slow, Dangerous, Connection], keys: &[],
        effect: Ordinary, cut_off: Refuses, listed: Since("2.4.0"), tags: &[Tip("nondeterministic_output")],
        docs: "arguments client-id,integer,=ID,?,* type,oneof,=TYPE,?(normal,pure-token,=NORMAL master,pure-token,=MASTER \
            primary,pure-token,=PRIMARY slave,pure-token,=SLAVE replica,pure-token,=REPLICA pubsub,pure-token,=PUBSUB) \
            username,string,=USER,? ip:port,string,=ADDR,? ip:port,string,=LADDR,? ip,string,=IP,? name,string,=NAME,? \
            flags,string,=FLAGS,? name,string,=LIB-NAME,? version,string,=LIB-VER,? db,integer,=DB,? capabilities,string,=CAPA,? \
            skipme,oneof,=SKIPME,?(yes,pure-token,=YES no,pure-token,=NO) seconds,integer,=MAXAGE,? seconds,integer,=IDLE,? \
            client-id,integer,=NOT-ID,?,* type,oneof,=NOT-TYPE,?(normal,pure-token,=NORMAL master,pure-token,=MASTER \
            primary,pure-token,=PRIMARY slave,pure-token,=SLAVE replica,pure-token,=REPLICA pubsub,pure-token,=PUBSUB) \
            username,string,=NOT-USER,? ip:port,string,=NOT-ADDR,? ip:port,string,=NOT-LADDR,? ip,string,=NOT-IP,? \
            name,string,=NOT-NAME,? flags,string,=NOT-FLAGS,? name,string,=NOT-LIB-NAME,? version,string,=NOT-LIB-VER,? \
            db,integer,=NOT-DB,? capabilities,string,=NOT-CAPA,?",
    }
    "client|no-evict" {
        arity: 3, flags: [Admin, NoScript, Loading, Stale], acl: [Admin, Slow, Dangerous, Connection], keys: &[],
        effect: Ordinary, cut_off: Refuses, listed: Since("7.0.0"), tags: &[], docs: AS_REDIS,
    }
    "client|pause" {
        arity: -3, flags: [Admin, NoScript, Loading, Stale], acl: [Admin, Slow, Dangerous, Connection], keys: &[],
        effect: ChangesServer, cut_off: Refuses, listed: Since("2.9.50"), tags: &[ArityMax(4)], docs: AS_REDIS,
    }
    "client|reply" {
        arity: 3, flags: [NoScript, Loading, Stale], acl: [Slow, Connection], keys: &[],
        effect: Ordinary, cut_off: AnswersWithoutUsers, listed: Since("3.2.0"), tags: &[SetsMode], docs: AS_REDIS,
    }
    "client|setinfo" {
        arity: 4, flags: [], acl: [Slow, Connection], keys: &[],
        effect: Ordinary, cut_off: AnswersWithoutUsers, listed: Hidden, tags: &[], docs: AS_REDIS,
    }
    "client|setname" {
        arity: 3, flags: [NoScript, Loading, Stale], acl: [Slow, Connection], keys: &[],
        effect: Ordinary, cut_off: AnswersWithoutUsers, listed: Since("2.6.9"), tags: &[], docs: AS_REDIS,
    }
    "client|tracking" {
        arity: -3, flags: [NoScript, Loading, Stale], acl: [Slow, Connection], keys: &[],
        effect: Ordinary, cut_off: Refuses, listed: Since("6.0.0"), tags: &[SetsMode], docs: AS_REDIS,
    }
    "client|trackinginfo" {
        arity: 2, flags: [NoScript, Loading, Stale], acl: [Slow, Connection], keys: &[],
        effect: Ordinary, cut_off: Refuses, listed: Since("6.2.0"), tags: &[], docs: AS_REDIS,
    }
    "client|unblock" {
        arity: -3, flags: [Admin, NoScript, Loading, Stale], acl: [Admin, Slow, Dangerous, Connection], keys: &[],
        effect: ChangesServer, cut_off: Refuses, listed: Since("5.0.0"), tags: &[ArityMax(4)], docs: AS_REDIS,
    }
    "client|unpause" {
        arity: 2, flags: [Admin, NoScript, Loading, Stale], acl: [Admin, Slow, Dangerous, Connection], keys: &[],
        effect: ChangesServer, cut_off: Refuses, listed: Since("6.2.0"), tags: &[], docs: AS_REDIS,
    }
}

subcommands! {
    COMMAND:
    "command|count" {
        arity: 2, flags: [Loading, Stale], acl: [Slow, Connection], keys: &[],
        effect: Ordinary, cut_off: AnswersWithoutUsers, listed: Since("2.8.13"), tags: &[], docs: AS_REDIS,
    }
    "command|docs" {
        arity: -2, flags: [Loading, Stale], acl: [Slow, Connection], keys: &[],
        effect: Ordinary, cut_off: AnswersWithoutUsers, listed: Since("7.0.0"), tags: &[Tip("nondeterministic_output_order")],
        docs: AS_REDIS,
    }
    "command|getkeys" {
        arity: -4, flags: [Loading, Stale], acl: [Slow, Connection], keys: &[],
        effect: Ordinary, cut_off: Refuses, listed: Since("2.8.13"), tags: &[], docs: AS_REDIS,
    }
    "command|getkeysandflags" {
        arity: -4, flags: [Loading, Stale], acl: [Slow, Connection], keys: &[],
        effect: Ordinary, cut_off: Refuses, listed: Since("7.0.0"), tags: &[], docs: AS_REDIS,
    }
    "command|help" {
        arity: 2, flags: [Loading, Stale], acl: [Slow, Connection], keys: &[],
        effect: Ordinary, cut_off: Refuses, listed: Since("5.0.0"), tags: &[], docs: AS_REDIS,
    }
    "command|info" {
        arity: -2, flags: [Loading, Stale], acl: [Slow, Connection], keys: &[],
        effect: Ordinary, cut_off: AnswersWithoutUsers, listed: Since("2.8.13"), tags: &[Tip("nondeterministic_output_order")],
        docs: AS_REDIS,
    }
    "command|list" {
        arity: -2, flags: [Loading, Stale], acl: [Slow, Connection], keys: &[],
        effect: Ordinary, cut_off: Refuses, listed: Since("7.0.0"), tags: &[Tip("nondeterministic_output_order")], docs: AS_REDIS,
    }
}

subcommands! {
    FUNCTION:
    "function|delete" {
        arity: 3, flags: [Write, NoScript], acl: [Write, Slow, Scripting], keys: &[],
        effect: ChangesFunctions, cut_off: Refuses, listed: Since("7.0.0"),
        tags: &[Tip("request_policy:all_shards"), Tip("response_policy:all_succeeded")], docs: AS_REDIS,
    }
    "function|dump" {
        arity: 2, flags: [NoScript], acl: [Slow, Scripting], keys: &[],
        effect: Ordinary, cut_off: Refuses, listed: Since("7.0.0"), tags: &[], docs: AS_REDIS,
    }
    "function|flush" {
        arity: -2, flags: [Write, NoScript], acl: [Write, Slow, Scripting], keys: &[],
        effect: ChangesFunctions, cut_off: Refuses, listed: Since("7.0.0"),
        tags: &[Tip("request_policy:all_shards"), Tip("response_policy:all_succeeded")], docs: AS_REDIS,
    }
    "function|help" {
        arity: 2, flags: [Loading, Stale], acl: [Slow, Scripting], keys: &[],
        effect: Ordinary, cut_off: Refuses, listed: Since("7.0.0"), tags: &[], docs: AS_REDIS,
    }
    "function|kill" {
        arity: 2, flags: [NoScript, AllowBusy], acl: [Slow, Scripting], keys: &[],
        effect: ChangesFunctions, cut_off: Refuses, listed: Since("7.0.0"),
        tags: &[Tip("request_policy:all_shards"), Tip("response_policy:one_succeeded")], docs: AS_REDIS,
    }
    "function|list" {
        arity: -2, flags: [NoScript], acl: [Slow, Scripting], keys: &[],
        effect: Ordinary, cut_off: Refuses, listed: Since("7.0.0"), tags: &[Tip("nondeterministic_output_order")], docs: AS_REDIS,
    }
    "function|load" {
        arity: -3, flags: [Write, DenyOom, NoScript], acl: [Write, Slow, Scripting], keys: &[],
        effect: ChangesFunctions, cut_off: Refuses, listed: Since("7.0.0"),
        tags: &[Tip("request_policy:all_shards"), Tip("response_policy:all_succeeded")], docs: AS_REDIS,
    }
    "function|restore" {
        arity: -3, flags: [Write, DenyOom, NoScript], acl: [Write, Slow, Scripting], keys: &[],
        effect: ChangesFunctions, cut_off: Refuses, listed: Since("7.0.0"),
        tags: &[Tip("request_policy:all_shards"), Tip("response_policy:all_succeeded")], docs: AS_REDIS,
    }
    "function|stats" {
        arity: 2, flags: [NoScript, AllowBusy], acl: [Slow, Scripting], keys: &[],
        effect: Ordinary, cut_off: Refuses, listed: Since("7.0.0"),
        tags: &[Tip("nondeterministic_output"), Tip("request_policy:all_shards"), Tip("response_policy:special")], docs: AS_REDIS,
    }
}

subcommands! {
    PUBSUB:
    "pubsub|channels" {
        arity: -2, flags: [Loading, Stale], acl: [PubSub, Slow], keys: &[],
        effect: Ordinary, cut_off: Refuses, listed: Since("2.8.0"), tags: &[], docs: AS_REDIS,
    }
    "pubsub|help" {
        arity: 2, flags: [Loading, Stale], acl: [Slow], keys: &[],
        effect: Ordinary, cut_off: Refuses, listed: Since("6.2.0"), tags: &[], docs: AS_REDIS,
    }
    "pubsub|numpat" {
        arity: 2, flags: [Loading, Stale], acl: [PubSub, Slow], keys: &[],
        effect: Ordinary, cut_off: Refuses, listed: Since("2.8.0"), tags: &[], docs: AS_REDIS,
    }
    "pubsub|numsub" {
        arity: -2, flags: [Loading, Stale], acl: [PubSub, Slow], keys: &[],
        effect: Ordinary, cut_off: Refuses, listed: Since("2.8.0"), tags: &[], docs: AS_REDIS,
    }
    "pubsub|shardchannels" {
        arity: -2, flags: [Loading, Stale], acl: [PubSub, Slow], keys: &[],
        effect: Ordinary, cut_off: Refuses, listed: Since("7.0.0"), tags: &[], docs: AS_REDIS,
    }
    "pubsub|shardnumsub" {
        arity: -2, flags: [Loading, Stale], acl: [PubSub, Slow], keys: &[],
        effect: Ordinary, cut_off: Refuses, listed: Since("7.0.0"), tags: &[], docs: AS_REDIS,
    }
}

subcommands! {
    SCRIPT:
    "script|debug" {
        arity: 3, flags: [NoScript], acl: [Slow, Scripting], keys: &[],
        effect: Ordinary, cut_off: Refuses, listed: Since("3.2.0"), tags: &[], docs: AS_REDIS,
    }
    "script|exists" {
        arity: -3, flags: [NoScript], acl: [Slow, Scripting], keys: &[],
        effect: Ordinary, cut_off: Refuses, listed: Since("2.6.0"),
        tags: &[Tip("request_policy:all_shards"), Tip("response_policy:agg_logical_and")], docs: AS_REDIS,
    }
    "script|flush" {
        arity: -2, flags: [NoScript], acl: [Slow, Scripting], keys: &[],
        effect: ChangesServer, cut_off: Refuses, listed: Since("2.6.0"),
        tags: &[Tip("request_policy:all_nodes"), Tip("response_policy:all_succeeded")], docs: AS_REDIS,
    }
    "script|help" {
        arity: 2, flags: [Loading, Stale], acl: [Slow, Scripting], keys: &[],
        effect: Ordinary, cut_off: Refuses, listed: Since("5.0.0"), tags: &[], docs: AS_REDIS,
    }
    "script|kill" {
        arity: 2, flags: [NoScript, AllowBusy], acl: [Slow, Scripting], keys: &[],
        effect: ChangesServer, cut_off: Refuses, listed: Since("2.6.0"),
        tags: &[Tip("request_policy:all_shards"), Tip("response_policy:one_succeeded")], docs: AS_REDIS,
    }
    "script|load" {
        arity: 3, flags: [NoScript, Stale], acl: [Slow, Scripting], keys: &[],
        effect: Ordinary, cut_off: Refuses, listed: Since("2.6.0"),
        tags: &[Tip("request_policy:all_nodes"), Tip("response_policy:all_succeeded")], docs: AS_REDIS,
    }
}
