//! `EVAL`, `FCALL` and their variants as commands. They run outside the log (`script/`); only what they write is logged.

use std::fmt;
use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::Command;
use super::args::{Args, parse_i64};
use quorate_base::Reply;
use quorate_base::database::name_of;

commands! {
    "eval" "Runs a script in Lua over any keys, as one transaction." {
        run: Own(parse_eval), arity: -3, keys: At(&[numkeys_at(2, 1, "RW access update")]), across: WholeValues,
        access: Writes(Shrinks, Recorded, OnlyValue), misses: NoKey, reply: AnySize, work: Arguments,
        examples: "linear: SCRIPT 1 jobs; linear: SCRIPT N (list:#); linear: SCRIPT 0 (job#)",
        since: Rules::FIRST, version: "2.6.0", group: "scripting", acl: &[Slow, Scripting], tags: &[NoScript], docs: AS_REDIS,
    }
    "evalsha" "Runs a script that is known by its SHA-1." {
        run: Own(parse_eval), arity: -3, keys: At(&[numkeys_at(2, 1, "RW access update")]), across: WholeValues,
        access: Writes(Shrinks, Recorded, OnlyValue), misses: NoKey, reply: AnySize, work: Arguments,
        examples: "linear: SHA 1 list; linear: SHA N (list:#) (m#)",
        since: Rules::FIRST, version: "2.6.0", group: "scripting", acl: &[Slow, Scripting], tags: &[NoScript], docs: AS_REDIS,
    }
    "eval_ro" "Runs a script that only reads." {
        run: Own(parse_eval), arity: -3, keys: At(&[numkeys_at(2, 1, "RO access")]), across: WholeValues,
        access: Reads, misses: EachKey, reply: AnySize, work: Arguments,
        examples: "linear: SCRIPT 1 jobs; linear: SCRIPT N (list:#); linear: SCRIPT 0 (job#)",
        since: Rules::FIRST, version: "7.0.0", group: "scripting", acl: &[Slow, Scripting], tags: &[NoScript], docs: AS_REDIS,
    }
    "evalsha_ro" "Runs a script that only reads and is known by its SHA-1." {
        run: Own(parse_eval), arity: -3, keys: At(&[numkeys_at(2, 1, "RO access")]), across: WholeValues,
        access: Reads, misses: EachKey, reply: AnySize, work: Arguments,
        examples: "linear: SHA 1 list; linear: SHA N (list:#) (m#)",
        since: Rules::FIRST, version: "7.0.0", group: "scripting", acl: &[Slow, Scripting], tags: &[NoScript], docs: AS_REDIS,
    }
    "fcall" "Calls a function of a library that was loaded, over any keys, as one transaction." {
        run: Own(parse_fcall), arity: -3, keys: At(&[numkeys_at(2, 1, "RW access update")]), across: WholeValues,
        access: Writes(Shrinks, Recorded, OnlyValue), misses: NoKey, reply: AnySize, work: Arguments,
        examples: "linear: read 1 jobs; linear: read N (list:#) (m#)",
        since: Rules::FIRST, version: "7.0.0", group: "scripting", acl: &[Slow, Scripting], tags: &[NoScript], docs: AS_REDIS,
    }
    "fcall_ro" "Calls a function that only reads." {
        run: Own(parse_fcall), arity: -3, keys: At(&[numkeys_at(2, 1, "RO access")]), across: WholeValues,
        access: Reads, misses: EachKey, reply: AnySize, work: Arguments,
        examples: "linear: read 1 jobs; linear: read N (list:#) (m#)",
        since: Rules::FIRST, version: "7.0.0", group: "scripting", acl: &[Slow, Scripting], tags: &[NoScript], docs: AS_REDIS,
    }
}

type Check = dyn Fn(&[Bytes], bool) -> Result<(), Reply> + Send + Sync;

/// Decides which commands a script may call. The gateway makes it of the rights of the client that calls the script.
#[derive(Clone)]
pub struct Guard {
    user: Bytes,
    check: Arc<Check>,
}

impl Guard {
    /// `check` gets a command, and whether the script calls it or only asks.
    pub fn new(
        user: Bytes,
        check: impl Fn(&[Bytes], bool) -> Result<(), Reply> + Send + Sync + 'static,
    ) -> Guard {
        let check = Arc::new(check);
        Guard { user, check }
    }

    /// The name of the user whose rights it checks.
    #[must_use]
    pub fn user(&self) -> &Bytes {
        &self.user
    }

    /// Checks a command, which begins with its name.
    ///
    /// # Errors
    /// The reply to the script if it may not call it.
    pub fn check(&self, command: &[Bytes]) -> Result<(), Reply> {
        (self.check)(command, true)
    }

    /// Whether the script may call a command. It doesn't call it now, so a refusal isn't logged.
    #[must_use]
    pub fn allows(&self, command: &[Bytes]) -> bool {
        (self.check)(command, false).is_ok()
    }
}

impl fmt::Debug for Guard {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Guard")
    }
}

/// Two calls are equal whoever makes them.
impl PartialEq for Guard {
    fn eq(&self, _: &Guard) -> bool {
        true
    }
}

type Tell = dyn Fn(u16, &[Bytes], &Reply) + Send + Sync;

/// Gets the database, the request and the reply of each command of a script that may belong in the audit log. Forwarded scripts have none,
/// but those that need all keys return to their gateway.
#[derive(Clone)]
pub struct Auditor(pub Arc<Tell>);

impl fmt::Debug for Auditor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Auditor")
    }
}

impl PartialEq for Auditor {
    fn eq(&self, _: &Auditor) -> bool {
        true
    }
}

/// A call of a script or of a function.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Eval {
    /// The script; `None` if only its SHA-1 is known, and for functions.
    pub body: Option<Bytes>,
    /// The script's SHA-1 in hex; empty until it is computed.
    pub sha: String,
    pub keys: Vec<Bytes>,
    pub args: Vec<Bytes>,
    pub read_only: bool,
    /// The function to call; its name is unique among all libraries.
    pub function: Option<Bytes>,
    /// The error to reply if the function exists, because the number of keys is wrong.
    #[serde(skip)]
    pub refuse: Option<&'static str>,
    /// The database that the client has selected.
    #[serde(skip)]
    pub database: u16,
    /// `None`: the script may call every command that scripts can.
    #[serde(skip)]
    pub guard: Option<Guard>,
    #[serde(skip)]
    pub auditor: Option<Auditor>,
}

impl Command {
    /// The call of a script or function, if the command is one. Copies of the command keep theirs.
    pub fn eval_mut(&mut self) -> Option<&mut Eval> {
        match self {
            Command::Eval(eval) => Some(Arc::make_mut(eval)),
            _ => None,
        }
    }
}

impl Eval {
    /// The keys as the script gets them: without their database.
    #[must_use]
    pub fn names(&self) -> Vec<Bytes> {
        self.keys.iter().map(name_of).collect()
    }

    #[must_use]
    pub fn weight(&self) -> usize {
        let parts = self
            .keys
            .iter()
            .chain(&self.args)
            .chain(&self.body)
            .chain(&self.function);
        parts.map(|part| part.len() + 8).sum::<usize>() + self.sha.len()
    }
}

/// `EVAL body numkeys [key …] [arg …]`, `EVALSHA`, and their read-only variants.
pub(crate) fn parse_eval(a: &mut Args<'_>) -> Result<Command, Reply> {
    let named = a.name().starts_with("evalsha");
    let (script, count) = (a.key()?, a.next()?);
    let count = parse_i64(count).ok_or_else(Reply::not_an_integer)?;
    if count < 0 {
        return Err(Reply::err("ERR Number of keys can't be negative"));
    }
    let count = usize::try_from(count).unwrap_or(usize::MAX);
    if count > a.remaining() {
        return Err(Reply::err(
            "ERR Number of keys can't be greater than number of args",
        ));
    }
    let keys = (0..count).map(|_| a.key()).collect::<Result<_, _>>()?;
    let name = |script: &Bytes| String::from_utf8_lossy(script).to_ascii_lowercase();
    Ok(Command::Eval(Arc::new(Eval {
        sha: if named { name(&script) } else { String::new() },
        body: (!named).then_some(script),
        keys,
        read_only: a.name().ends_with("_ro"),
        args: a.all().to_vec(),
        function: None,
        refuse: None,
        database: 0,
        guard: None,
        auditor: None,
    })))
}

/// `FCALL function numkeys [key …] [arg …]` and its read-only variant. As in Redis, a wrong `numkeys` is reported only
/// if the function exists.
pub(crate) fn parse_fcall(a: &mut Args<'_>) -> Result<Command, Reply> {
    let (function, count) = (a.key()?, a.next()?);
    let counted = match parse_i64(count) {
        None => Err("ERR Bad number of keys provided"),
        Some(count) if count < 0 => Err("ERR Number of keys can't be negative"),
        Some(count) => match usize::try_from(count) {
            Ok(count) if count <= a.remaining() => Ok(count),
            _ => Err("ERR Number of keys can't be greater than number of args"),
        },
    };
    let keys = (0..counted.unwrap_or(0))
        .map(|_| a.key())
        .collect::<Result<_, _>>()?;
    Ok(Command::Eval(Arc::new(Eval {
        body: None,
        sha: String::new(),
        keys,
        read_only: a.name().ends_with("_ro"),
        args: a.all().to_vec(),
        function: Some(function),
        refuse: counted.err(),
        database: 0,
        guard: None,
        auditor: None,
    })))
}
