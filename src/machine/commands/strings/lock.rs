//! Locks: `LOCK`, `LOCKRENEW`, `UNLOCK`, `LOCKINFO` and `LOCKCHECK`. A lock is a string, its owner, that expires. So locks that other
//! clients take by `SET key owner NX PX ms` and release by scripts are locks here, too; such a one gets its fencing token when its owner
//! sends `LOCK` or `LOCKRENEW`.
//!
//! A gateway releases a lock with `SESSION` when it notices the end of the connection, which may be long after the owner has taken the lock
//! again elsewhere. So it adds the option `HOLDER id` to both commands. Each `LOCK` replaces the stored holder, and such an `UNLOCK` compares it.

use bytes::Bytes;

use super::write_events::{WriteEvent, tell, write};
use crate::Rules;
use crate::commands::args::{Args, parse_i64, shown};
use crate::commands::blocking::{Need, Owner, Waits};
use crate::commands::expiry::ExpireWhen;
use crate::commands::{Command, Done, find, parse_plain};
use crate::overlay::Overlay;
use crate::request::Condition;
use crate::values::{Blob, Locked, SessionLock, Text, Value};
use quorate_base::database::name_of;
use quorate_base::limits::LISTED_KEY_BYTES_MAX;
use quorate_base::{Events, Millis, Mutant, Reply, RequestId, mutant};

commands! {
    "lock" "Takes a lock for an owner and some milliseconds, waiting for it if wished, and returns its fencing token." {
        run: Waits(lock, waiting), arity: -4, keys: At(&[key_at(1, "RW access update")]), across: OneKey,
        access: Writes(Grows, Recorded, Verbatim), misses: NoKey, reply: Short, work: Arguments,
        examples: "flat: new:# me 900000",
        since: Rules::FIRST, version: "quorate-0.1.0", group: "lock", acl: &[Strings, Slow], tags: &[NoScript, Shares(Sharing::AtShard)],
        docs: "complexity O(1)\n\
            arguments key,key,#0 owner,string milliseconds,integer wait-milliseconds,integer,=WAIT,? session,pure-token,=SESSION,?",
    }
    "lockrenew" "Extends the lease of a lock that the owner still holds." {
        run: Called(renew), arity: 4, keys: At(&[key_at(1, "RW access update")]), across: OneKey,
        access: Writes(Shrinks, Recorded, Verbatim), misses: NoKey, reply: AnySize, work: Arguments,
        examples: "flat: lock me 90000000",
        since: Rules::FIRST, version: "quorate-0.1.0", group: "lock", acl: &[Strings, Fast], tags: &[Shares(Sharing::Unnumbered)],
        docs: "complexity O(1)\n\
            arguments key,key,#0 owner,string milliseconds,integer",
    }
    "unlock" "Releases a lock that the owner holds." {
        run: Called(unlock), arity: 3, keys: At(&[key_at(1, "RW access delete")]), across: OneKey,
        access: Writes(Shrinks, Recorded, Verbatim), misses: NoKey, reply: Short, work: Arguments,
        examples: "flat: lock me",
        since: Rules::FIRST, version: "quorate-0.1.0", group: "lock", acl: &[Strings, Fast], tags: &[Shares(Sharing::Unnumbered)],
        docs: "complexity O(1)\n\
            arguments key,key,#0 owner,string",
    }
    "lockinfo" "Returns the owner of a lock, its fencing token and the rest of its lease." {
        run: Called(info), arity: 2, keys: At(&[key_at(1, "RO access")]), across: OneKey,
        access: Reads, misses: EachKey, reply: AnySize, work: Arguments,
        examples: "flat: lock",
        since: Rules::FIRST, version: "quorate-0.1.0", group: "lock", acl: &[Strings, Fast], tags: &[Shares(Sharing::Unnumbered)],
        docs: "complexity O(1)\n\
            arguments key,key,#0",
    }
    "lockcheck" "Fails its whole transaction unless the lock is held with this fencing token." {
        run: Check(check, |args| Some(required(args.first()?, args.get(1)?))), arity: 3, keys: At(&[key_at(1, "RO access")]),
        across: OneKey,
        access: Reads, misses: EachKey, reply: Short, work: Arguments,
        examples: "flat: lock <lock,lock,me,1>",
        since: Rules::FIRST, version: "quorate-0.1.0", group: "lock", acl: &[Strings, Fast], tags: &[],
        docs: "complexity O(1)\n\
            arguments key,key,#0 token,integer",
    }
}

/// The code of the error for a lock that isn't held with the given token.
pub(crate) const LOST: &str = "LOCKLOST";

/// The option that only gateways give.
const HOLDER: &str = "HOLDER";

const TAKEN: &[WriteEvent] = &[(Events::STRING, "set"), (Events::GENERIC, "expire")];
const RENEWED: &[WriteEvent] = &[(Events::GENERIC, "expire")];

/// The options of `LOCK`.
#[derive(Debug, Default, PartialEq, Eq)]
struct Options {
    /// How long to wait for the lock; 0: without a limit.
    wait_ms: Option<Millis>,
    /// Whether to release it when the connection ends.
    session: bool,
    holder: Option<RequestId>,
}

fn options(a: &mut Args<'_>, rules: Rules) -> Result<Options, Reply> {
    let mut options = Options::default();
    while let Some(word) = a.word() {
        match word.as_str() {
            "WAIT" => {
                let ms = parse_i64(a.value()?).ok_or_else(Reply::not_an_integer)?;
                let ms = Millis::try_from(ms).map_err(|_| Reply::err("ERR timeout is negative"))?;
                options.wait_ms = Some(ms);
            }
            "SESSION" => options.session = true,
            HOLDER if rules >= Rules::LOCK_HOLDERS => {
                let holder = String::from_utf8_lossy(a.value()?).parse();
                options.holder = Some(holder.map_err(|_| Reply::syntax())?);
            }
            _ => return Err(Reply::syntax()),
        }
    }
    Ok(options)
}

/// The options among the arguments of `LOCK`. Those of wrong arguments don't matter: the command will fail.
fn options_of(args: &[Bytes]) -> Options {
    let options = args
        .get(3..)
        .map(|args| options(&mut Args::new("lock", args), Rules::NEWEST));
    options.and_then(Result::ok).unwrap_or_default()
}

/// Who holds a lock, as seen by an owner.
enum Hold {
    Nobody,
    Other,
    /// The owner itself: with this token, if the lock has one, and until this time.
    Own(Option<u64>, Option<Millis>),
}

fn hold(view: &Overlay<'_>, key: &Bytes, owner: &[u8]) -> Result<Hold, Reply> {
    let Some((value, expires)) = view.get(key) else {
        return Ok(Hold::Nobody);
    };
    let holder = value.as_str().ok_or_else(Reply::wrong_type)?;
    Ok(if holder.is(owner) {
        Hold::Own(value.token(), expires)
    } else {
        Hold::Other
    })
}

fn holder_of(view: &Overlay<'_>, key: &Bytes) -> Option<RequestId> {
    view.get(key)?.0.holder()
}

/// Stores the lock with its token, or with a new one if it has none. Returns the token.
fn store(
    view: &mut Overlay<'_>,
    key: &Bytes,
    owner: &[u8],
    known: Option<u64>,
    until: Option<Millis>,
    holder: Option<RequestId>,
) -> Done {
    let token = match known {
        Some(token) => token,
        None => view.grants.token()?,
    };
    let lock = Locked {
        owner: Blob::from(owner),
        token,
    };
    let value = match holder {
        Some(holder) => Value::SessionLock(Box::new(SessionLock { lock, holder })),
        None => Value::Locked(Box::new(lock)),
    };
    let events = if known.is_some() { RENEWED } else { TAKEN };
    tell(view, key, events, |view| {
        view.put(key, value, until);
    });
    Ok(Reply::Int(i64::try_from(token).unwrap_or(i64::MAX)))
}

/// `LOCK key owner milliseconds [WAIT milliseconds] [SESSION]`. Replies the fencing token; nil if somebody else holds the lock. Doesn't
/// wait here, see `blocking.rs`.
fn lock(view: &mut Overlay<'_>, a: &mut Args<'_>) -> Done {
    let (key, owner) = (a.key()?, a.key()?);
    let lease = ExpireWhen::parse_positive(a.next()?, false, false, a.name())?;
    let holder = options(a, view.rules())?.holder;
    let until = lease.absolute(view.now());
    match hold(view, &key, &owner)? {
        Hold::Nobody => store(view, &key, &owner, None, Some(until), holder),
        // Never earlier than before, so that an inner call doesn't shorten the lease of an outer one.
        Hold::Own(token, before) => store(view, &key, &owner, token, before.map(|at| at.max(until)), holder),
        Hold::Other => Ok(Reply::Nil),
    }
}

/// `LOCKRENEW key owner milliseconds`. Replies the fencing token; nil if the owner doesn't hold the lock any more.
fn renew(view: &mut Overlay<'_>, a: &mut Args<'_>) -> Done {
    let (key, owner) = (a.key()?, a.key()?);
    let lease = ExpireWhen::parse_positive(a.next()?, false, false, a.name())?;
    let until = lease.absolute(view.now());
    let (owner, holder) = (renewing(view, &key, owner), holder_of(view, &key));
    match hold(view, &key, &owner)? {
        Hold::Own(token, before) => store(view, &key, &owner, token, before.map(|at| at.max(until)), holder),
        Hold::Nobody | Hold::Other => Ok(Reply::Nil),
    }
}

/// The owner whose lease may be renewed.
fn renewing(view: &Overlay<'_>, key: &Bytes, owner: Bytes) -> Bytes {
    if mutant::is(Mutant::LostLocksRenewed) {
        let holder = view.get_str(key).ok().flatten();
        return holder.map_or(owner, Text::to_bytes);
    }
    owner
}

/// `UNLOCK key owner`. Replies whether the owner held the lock.
fn unlock(view: &mut Overlay<'_>, a: &mut Args<'_>) -> Done {
    let (key, owner) = (a.key()?, a.key()?);
    let has_taken = |ended: RequestId| {
        holder_of(view, &key).is_some_and(|last| last.session == ended.session && last.seq <= ended.seq)
            || mutant::is(Mutant::ReleaseIgnoresHolder)
    };
    let is_own = options(a, view.rules())?.holder.is_none_or(has_taken)
        && matches!(hold(view, &key, &owner)?, Hold::Own(..));
    if is_own {
        write(view, &key, None, &[]);
    }
    Ok(Reply::Int(i64::from(is_own)))
}

/// `LOCKINFO key`. Replies nil if nobody holds the lock.
fn info(view: &mut Overlay<'_>, a: &mut Args<'_>) -> Done {
    let key = a.key()?;
    let Some((value, expires)) = view.get(&key) else {
        return Ok(Reply::Nil);
    };
    let owner = value.as_str().ok_or_else(Reply::wrong_type)?;
    let int = |number: u64| Reply::Int(i64::try_from(number).unwrap_or(i64::MAX));
    let left = expires.map(|at| at.saturating_sub(view.now()));
    let fields = [
        ("owner", Reply::Bulk(owner.to_bytes())),
        ("token", value.token().map_or(Reply::Nil, int)),
        ("lease-ms", left.map_or(Reply::Int(-1), int)),
    ];
    let fields = fields.map(|(name, value)| (Reply::bulk(name), value));
    Ok(Reply::Map(fields.into()))
}

/// `LOCKCHECK key token`. In a transaction, [`Command::requires`] keeps all other commands from running if this one would fail.
fn check(view: &mut Overlay<'_>, a: &mut Args<'_>) -> Done {
    let (key, token) = (a.key()?, a.int()?);
    let held = view.get(&key).and_then(|(value, _)| value.token());
    if held.is_some() && held == u64::try_from(token).ok() {
        return Ok(Reply::ok());
    }
    let name = name_of(&key);
    let name = shown(&name[..name.len().min(LISTED_KEY_BYTES_MAX)]).into_owned();
    Ok(Reply::err(format!(
        "{LOST} lock '{name}' is not held with token {token}"
    )))
}

/// The condition of `LOCKCHECK`.
pub(crate) fn required(key: &Bytes, token: &[u8]) -> Condition {
    // No lock has the token 0. So the condition of an invalid number never holds.
    let token = parse_i64(token).and_then(|token| u64::try_from(token).ok());
    Condition::Held {
        key: key.clone(),
        token: token.unwrap_or(0),
    }
}

/// How `LOCK` with these arguments waits; `None` without `WAIT`.
pub(crate) fn waiting(args: &[Bytes]) -> Option<Waits> {
    let [key, owner, ..] = args else { return None };
    let wait_ms = options_of(args).wait_ms?;
    // Copied: a slice would keep the request's whole buffer in memory during the wait.
    let need = Need::Lock(Owner(Bytes::copy_from_slice(owner)));
    Some(Waits {
        keys: vec![(key.clone(), need)],
        timeout_ms: (wait_ms > 0).then_some(wait_ms),
    })
}

impl Command {
    /// The name and the arguments of `LOCK` or `UNLOCK`.
    fn lock_parts(&self) -> Option<(&'static str, &[Bytes])> {
        let Command::Call(call) = self else { return None };
        Some(call.parts()).filter(|(name, args)| matches!(*name, "lock" | "unlock") && args.len() >= 2)
    }

    /// For `LOCK` and `UNLOCK`: the key and the owner.
    #[must_use]
    pub fn lock_and_owner(&self) -> Option<[&Bytes; 2]> {
        self.lock_parts().map(|(_, args)| [&args[0], &args[1]])
    }

    /// Whether this is `LOCK … SESSION`.
    #[must_use]
    pub fn locks_for_session(&self) -> bool {
        matches!(self.lock_parts(), Some(("lock", args)) if options_of(args).session)
    }

    /// Whether this is a command from [`Command::name_holder`].
    #[must_use]
    pub fn names_holder(&self) -> bool {
        match self.lock_parts() {
            Some(("lock", args)) => options_of(args).holder.is_some(),
            other => other.is_some_and(|(_, args)| args.len() > 2),
        }
    }

    /// Makes a `LOCK` store its connection, and an `UNLOCK` release only what that has taken up to this step.
    pub fn name_holder(&mut self, holder: RequestId) {
        if let Command::Call(call) = self {
            call.append([HOLDER.into(), holder.to_string().into()]);
        }
    }

    /// `UNLOCK key owner`.
    #[must_use]
    pub fn unlock(lock_and_owner: &[Bytes; 2]) -> Option<Command> {
        parse_plain(find(b"unlock")?, lock_and_owner).ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::commands::parsed;
    use crate::keyspace::Keyspace;

    fn ask(keyspace: &mut Keyspace, entry: u64, now: Millis, text: &str) -> Reply {
        let mut view = Overlay::direct(keyspace, entry, now, 1);
        let reply = parsed(text).run(&mut view);
        drop(view.done());
        reply
    }

    fn token(reply: &Reply) -> i64 {
        match reply {
            Reply::Int(token) => *token,
            other => panic!("no token: {other:?}"),
        }
    }

    #[test]
    fn only_a_new_grant_has_a_new_token() {
        let keyspace = &mut Keyspace::default();
        let first = token(&ask(keyspace, 1, 1000, "LOCK l ann 100"));
        for text in ["LOCK l ann 50", "LOCKRENEW l ann 300"] {
            assert_eq!(token(&ask(keyspace, 2, 1050, text)), first, "{text}");
        }
        assert_eq!(ask(keyspace, 3, 1100, "PEXPIRE l 200"), Reply::Int(1));
        assert_eq!(
            ask(keyspace, 3, 1100, &format!("LOCKCHECK l {first}")),
            Reply::ok()
        );
        for text in ["LOCK l bob 100", "LOCKRENEW l bob 100"] {
            assert_eq!(ask(keyspace, 4, 1299, text), Reply::Nil, "{text}");
        }
        assert_eq!(
            ask(keyspace, 5, 1300, "LOCKRENEW l ann 100"),
            Reply::Nil,
            "it has expired"
        );
        let second = token(&ask(keyspace, 5, 1300, "LOCK l bob 100"));
        assert_eq!(ask(keyspace, 5, 1300, "UNLOCK l ann"), Reply::Int(0));
        assert_eq!(ask(keyspace, 5, 1300, "UNLOCK l bob"), Reply::Int(1));
        let third = token(&ask(keyspace, 5, 1300, "LOCK l ann 100"));
        assert!(first < second && second < third, "also within one log entry");
    }

    #[test]
    fn a_lock_of_a_plain_client_gets_its_token_when_the_owner_asks() {
        let keyspace = &mut Keyspace::default();
        ask(keyspace, 1, 1000, "SET l ann NX PX 100");
        assert_eq!(ask(keyspace, 2, 1000, "LOCK l bob 100"), Reply::Nil);
        let first = token(&ask(keyspace, 3, 1000, "LOCK l ann 100"));
        assert_eq!(ask(keyspace, 4, 1000, "GET l"), Reply::bulk("ann"));
        assert_eq!(ask(keyspace, 5, 1000, "DELIFEQ l ann"), Reply::Int(1));
        assert!(token(&ask(keyspace, 6, 1000, "LOCK l ann 100")) > first);
        // A copy has no token, since tokens of different keys can't be compared.
        ask(keyspace, 7, 1000, "COPY l other");
        let Reply::Map(fields) = ask(keyspace, 8, 1000, "LOCKINFO other") else {
            panic!("the copy is a lock");
        };
        assert_eq!(fields[1], (Reply::bulk("token"), Reply::Nil));
    }

    #[test]
    fn the_end_of_a_connection_releases_only_what_it_has_taken_last() {
        let keyspace = &mut Keyspace::default();
        let holder = |session, seq| RequestId { session, seq };
        let first = token(&ask(
            keyspace,
            1,
            1000,
            &format!("LOCK l ann 100 SESSION HOLDER {}", holder(1, 5)),
        ));
        let again = ask(
            keyspace,
            2,
            1000,
            &format!("LOCK l ann 100 SESSION HOLDER {}", holder(2, 7)),
        );
        assert_eq!(token(&again), first);
        ask(keyspace, 3, 1000, "LOCKRENEW l ann 200");
        for (ended, released) in [(holder(1, 9), 0), (holder(2, 6), 0), (holder(2, 8), 1)] {
            let mut unlock = parsed("UNLOCK l ann");
            unlock.name_holder(ended);
            let mut view = Overlay::direct(keyspace, 4, 1000, 1);
            assert_eq!(unlock.run(&mut view), Reply::Int(released), "{ended}");
            drop(view.done());
        }
        keyspace.rules = Rules::RELEASE_0_4;
        let early = ask(
            keyspace,
            5,
            1000,
            &format!("LOCK l ann 100 HOLDER {}", holder(1, 5)),
        );
        assert_eq!(early, Reply::syntax());
    }

    #[test]
    fn only_the_right_token_passes_the_check() {
        let keyspace = &mut Keyspace::default();
        let right = token(&ask(keyspace, 1, 1000, "LOCK l ann 100"));
        ask(keyspace, 2, 1000, "SET plain ann PX 100");
        let lost = |reply: &Reply| matches!(reply, Reply::Error(why) if why.starts_with(LOST));
        for (now, text) in [
            (1000, format!("LOCKCHECK l {}", right + 1)),
            (1000, "LOCKCHECK plain 0".into()),
            (1000, "LOCKCHECK absent 0".into()),
            (1100, format!("LOCKCHECK l {right}")),
        ] {
            assert!(lost(&ask(keyspace, 3, now, &text)), "{text} at {now}");
        }
        let required = |text: &str| match parsed(text).requires() {
            Some(Condition::Held { token, .. }) => Some(token),
            _ => None,
        };
        assert_eq!(required("LOCKCHECK l 17"), Some(17));
        assert_eq!(required("LOCKCHECK l x"), Some(0));
        assert_eq!(required("LOCKINFO l"), None);
    }

    #[test]
    fn options_say_whether_to_wait_and_what_to_do_at_the_end() {
        assert_eq!(parsed("LOCK l ann 100").waits(), None);
        assert_eq!(parsed("LOCK l ann 100 WAIT x").waits(), None, "it fails at once");
        let waits = |text: &str| parsed(text).waits().map(|waits| waits.timeout_ms);
        assert_eq!(waits("LOCK l ann 100 SESSION wait 50"), Some(Some(50)));
        assert_eq!(waits("LOCK l ann 100 WAIT 0"), Some(None));
        assert!(!parsed("LOCK l ann 100").locks_for_session());
        assert!(parsed("LOCK l ann 100 session").locks_for_session());
    }
}
