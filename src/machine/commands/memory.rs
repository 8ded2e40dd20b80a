//! Classifies commands for the memory limit: which are refused when memory is full, and which count as a use of their keys for eviction.

use super::Command;

/// Write commands that run even when memory is full, since they need hardly any. They lack the flag `denyoom`, as in Redis.
const SHRINK: &[&str] = &[
    "blmpop",
    "blpop",
    "brpop",
    "bzmpop",
    "bzpopmax",
    "bzpopmin",
    "delex",
    "delifeq",
    "hdel",
    "hgetdel",
    "hgetex",
    "hpersist",
    "json.arrpop",
    "json.arrtrim",
    "json.clear",
    "json.del",
    "json.forget",
    "json.numincrby",
    "json.nummultby",
    "json.numpowby",
    "json.toggle",
    "lmpop",
    "lockrenew",
    "lpop",
    "lrem",
    "ltrim",
    "rpop",
    "smove",
    "spop",
    "srem",
    "unlock",
    "xack",
    "xackcheck",
    "xackdel",
    "xautoclaim",
    "xcfgset",
    "xclaim",
    "xdeadletter",
    "xdel",
    "xdelex",
    "xnack",
    "xpromote",
    "xreadgroup",
    "xtrim",
    "zmpop",
    "zpopmax",
    "zpopmin",
    "zrem",
    "zremrangebylex",
    "zremrangebyrank",
    "zremrangebyscore",
];

/// Commands whose lookups don't count as uses of their keys.
const LOOK: &[&str] = &["expiretime", "memory|usage", "object", "pexpiretime"];

impl Command {
    /// Whether the command may need more memory. If so, it is refused when memory is full.
    #[must_use]
    pub fn grows(&self) -> bool {
        use Command as C;
        match self {
            C::Set(_)
            | C::MSet { .. }
            | C::MSetNx { .. }
            | C::Append { .. }
            | C::IncrBy { .. }
            | C::IncrByFloat { .. }
            | C::SetRange { .. }
            | C::Copy(_)
            | C::Put { value: Some(_), .. } => true,
            C::Memcached(memcached) => memcached.grows(),
            C::Redo(redo) => redo.commands.iter().any(Command::grows),
            C::Call(call) => call.is_write() && !SHRINK.contains(&call.parts().0),
            _ => false,
        }
    }

    /// Whether the command's lookups count as uses of its keys.
    #[must_use]
    pub fn is_access(&self) -> bool {
        use Command as C;
        match self {
            C::Exists { .. }
            | C::Type { .. }
            | C::Ttl { .. }
            | C::Scan(_)
            | C::Keys { .. }
            | C::RandomKey => false,
            C::Within { command, .. } => command.is_access(),
            C::Call(call) => !LOOK.contains(&call.parts().0),
            _ => true,
        }
    }
}
