//! `redis.call` and `redis.pcall`: run a script's commands on its overlay.

use std::collections::BTreeSet;

use bytes::Bytes;
use mlua::MultiValue;

use super::convert::arguments;
use super::rollback::{Rollback, is_refusal};
use super::{Left, Ran, RunContext};
use quorate_base::limits::TXN_BYTES_MAX;
use quorate_base::{ErrorKind, Reply};
use quorate_machine::commands::{
    self, Auditor, Copies, Eval, Guard, Spec, Tag, Where, has_block_option, with_keys,
};
use quorate_machine::gateway_commands::{InScripts, in_scripts};
use quorate_machine::overlay::Overlay;
use quorate_machine::{ChannelMessage, FunctionFlag};

const WRITES_TOO_MUCH: &str = "a script may write and publish 75497472 bytes at the most";
const _: () = assert!(TXN_BYTES_MAX == 75_497_472);

/// True if a command has this name, whether scripts may use it or not.
pub(crate) fn knows(name: &[u8]) -> bool {
    commands::find(name).is_some() || in_scripts(name) != InScripts::Unknown
}

/// Which writes of a script Redis refuses when memory is full.
#[derive(Clone, Copy, PartialEq, Eq)]
enum WhenFull {
    /// Only the first one, so that a script never stops halfway. This holds for scripts without a shebang line.
    FirstWrite,
    AllWrites,
    None,
}

/// The state of one run of a script that its commands share.
pub(crate) struct Calls<'a, 'b> {
    view: &'a mut Overlay<'b>,
    pub around: &'a RunContext<'a>,
    read_only: bool,
    /// Whether the current command replies as in RESP3.
    resp3: bool,
    /// Set when the script can't go on. The interpreter ends it soon, and its result doesn't count.
    pub left: Option<Left>,
    when_full: WhenFull,
    /// Bytes of all writes and messages so far. The interpreter's memory limit doesn't cover them.
    written: usize,
    /// The selected database.
    at: Where,
    /// True after a refused `SELECT`: data commands fail until one succeeds.
    no_database: bool,
    guard: Option<Guard>,
    auditor: Option<Auditor>,
    copies: Copies,
    rollback: Rollback,
}

impl<'a, 'b> Calls<'a, 'b> {
    /// `flags` are those of the function, or of the script's shebang line if it has one.
    ///
    /// # Errors
    /// It was called by a command such as `EVAL_RO`, and its flags lack `no-writes`.
    pub(crate) fn new(
        view: &'a mut Overlay<'b>,
        around: &'a RunContext<'a>,
        eval: &Eval,
        flags: Option<&BTreeSet<FunctionFlag>>,
    ) -> Result<Calls<'a, 'b>, Reply> {
        let has = |flag| flags.map(|flags| flags.contains(&flag));
        let read_only = has(FunctionFlag::NoWrites).unwrap_or(eval.read_only);
        if eval.read_only && !read_only {
            return Err(Reply::err(
                "ERR Can not execute a script with write flag using *_ro command.",
            ));
        }
        Ok(Calls {
            rollback: Rollback::new(view, around),
            view,
            around,
            read_only,
            resp3: false,
            left: None,
            at: Where {
                database: eval.database,
                databases: around.databases,
            },
            no_database: false,
            guard: eval.guard.clone(),
            auditor: eval.auditor.clone(),
            when_full: match has(FunctionFlag::AllowOom) {
                None => WhenFull::FirstWrite,
                Some(false) => WhenFull::AllWrites,
                Some(true) => WhenFull::None,
            },
            written: 0,
            copies: Copies::default(),
        })
    }

    /// Runs a command. Errors are returned as a [`Reply::Error`].
    pub(crate) fn call(&mut self, args: &MultiValue, resp3: bool) -> Reply {
        self.resp3 = resp3;
        match arguments(args, &mut self.copies) {
            Some(args) => {
                let had_written = self.written > 0;
                let reply = self.run(&args).unwrap_or_else(|error| error);
                if had_written && reply.is_over_limit() {
                    self.undo("a script has used a key or a value that is too large");
                }
                if is_refusal(&reply) {
                    self.rollback.note(&reply);
                }
                reply
            }
            None => Reply::err("ERR Lua redis lib command arguments must be strings or integers"),
        }
    }

    fn run(&mut self, request: &[Bytes]) -> Result<Reply, Reply> {
        let Some((name, args)) = request.split_first() else {
            return Err(Reply::err(
                "ERR Please specify at least one argument for this redis lib call",
            ));
        };
        let is_usage = name.eq_ignore_ascii_case(b"memory")
            && args.first().is_some_and(|sub| sub.eq_ignore_ascii_case(b"usage"));
        let (spec, args) = if is_usage {
            (commands::find(b"memory|usage"), &args[1..])
        } else {
            (commands::find(name), args)
        };
        let Some(spec) = spec else {
            return self.own(request);
        };
        let result = self.run_data(spec, request, args);
        let (Ok(reply) | Err(reply)) = &result;
        if spec.is_only_in_quorate() || self.no_database || self.view.rules() < spec.since {
            self.rollback.note(reply);
        }
        if spec.is_audited() {
            self.audit(request, reply);
        }
        result
    }

    /// Reports a command, unless this run doesn't count.
    fn audit(&self, request: &[Bytes], reply: &Reply) {
        if let (Some(Auditor(tell)), None) = (&self.auditor, self.left) {
            tell(self.at.database, request, reply);
        }
    }

    fn run_data(&mut self, spec: &'static Spec, request: &[Bytes], args: &[Bytes]) -> Result<Reply, Reply> {
        if self.no_database {
            return Err(Reply::err(
                "ERR the script has no database, since its last SELECT was refused",
            ));
        }
        commands::check_arity(spec, args).map_err(|refused| match refused.error_kind() {
            Some(ErrorKind::UnknownSubcommand) => unknown_command(),
            _ => wrong_arity(),
        })?;
        if spec.tags.contains(&Tag::NoScript) {
            return Err(not_allowed());
        }
        self.permit(request)?;
        // Even if it wouldn't write anything with these arguments.
        if self.read_only && spec.may_write() {
            return Err(read_only());
        }
        if has_block_option(spec, args) {
            let name = commands::shown(&request[0]);
            return Err(Reply::err(format!(
                "ERR {name} command is not allowed with BLOCK option from scripts"
            )));
        }
        if spec.name == "object" && commands::asks_for_access(args) {
            return self.access(spec, args);
        }
        self.perform(spec, args)
    }

    fn perform(&mut self, spec: &'static Spec, args: &[Bytes]) -> Result<Reply, Reply> {
        if self.view.rules() < spec.since {
            return Err(Reply::err(format!("ERR {}", quorate_machine::NOT_FINAL)));
        }
        let mut command = commands::parse_plain_in(spec, args, self.at)?;
        if self.resp3 {
            command.use_resp3();
        }
        if command.is_write() {
            self.count(command.weight())?;
            let is_refused = self.when_full != WhenFull::None && command.grows();
            self.around.needs_memory.update(|needs| needs || is_refused);
            if self.when_full == WhenFull::FirstWrite {
                self.when_full = WhenFull::None;
            }
        }
        self.view.in_script = true;
        let ran = super::perform(&command, self.view, self.around);
        self.view.in_script = false;
        match ran {
            Ran::Replied(reply) => Ok(reply),
            Ran::Left(why) => Err(self.leave(why)),
        }
    }

    /// `OBJECT IDLETIME` and `OBJECT FREQ`. Only the key's replicas know when it was used.
    fn access(&mut self, spec: &'static Spec, args: &[Bytes]) -> Result<Reply, Reply> {
        let encoding = self.perform(spec, &["encoding".into(), args[1].clone()])?;
        if encoding == Reply::Nil {
            return Ok(encoding);
        }
        let args = with_keys(spec, args, self.at.database);
        let is_written = self.view.writes.keys.contains_key(&args[1]);
        let request = [&[spec.name.into()], &args[..]].concat();
        Ok(match self.around.outside.ask_server(request) {
            Reply::Int(_) if is_written && args[0].eq_ignore_ascii_case(b"idletime") => Reply::Int(0),
            reply => reply,
        })
    }

    /// Decides which commands the script may call. `None`: all that scripts can.
    pub(crate) fn guard(&self) -> Option<Guard> {
        self.guard.clone()
    }

    /// Checks that the script's client may run a command.
    fn permit(&mut self, request: &[Bytes]) -> Result<(), Reply> {
        match &self.guard {
            Some(guard) if !self.around.budget.is_brief() => guard.check(request),
            // A brief run may be repeated, and the refusal would be logged twice.
            Some(guard) if !guard.allows(request) => Err(self.leave(Left::Slow)),
            _ => Ok(()),
        }
    }

    /// Ends the run. Returns an error for the script, which no client will see. If the script catches it, its next commands fail for want of
    /// a budget, so only the first reason counts.
    fn leave(&mut self, why: Left) -> Reply {
        self.left.get_or_insert(why);
        self.around.budget.spend(u64::MAX);
        Reply::err("ERR the script can't go on in this run")
    }

    /// Adds to the bytes written. A script may write as much as a transaction.
    fn count(&mut self, bytes: usize) -> Result<(), Reply> {
        self.written += bytes;
        if self.written <= TXN_BYTES_MAX {
            return Ok(());
        }
        Err(self.leave(Left::Limit(WRITES_TOO_MUCH)))
    }

    /// Ends a run that has met a limit, if it has written something. Otherwise the script's error tells all.
    pub(crate) fn undo(&mut self, limit: &'static str) {
        if self.written > 0 && self.left.is_none() {
            self.leave(Left::Limit(limit));
        }
    }

    /// The result of a run that has come to this reply.
    pub(crate) fn end(self, reply: Reply) -> Ran {
        match self.left {
            Some(left) => Ran::Left(left),
            None if self.written == 0 => Ran::Replied(reply),
            None => self.rollback.end(reply, self.view, self.around),
        }
    }

    /// Runs a command of the gateway: one that doesn't access keys.
    fn own(&mut self, request: &[Bytes]) -> Result<Reply, Reply> {
        let (name, args) = (request[0].to_ascii_lowercase(), &request[1..]);
        let declared = in_scripts(&name);
        match declared {
            InScripts::BuiltIn | InScripts::PassedOn => self.permit(request)?,
            InScripts::Forbidden => return Err(not_allowed()),
            InScripts::Unknown => return Err(unknown_command()),
        }
        match (name.as_slice(), args) {
            (b"ping", []) => Ok(Reply::Simple("PONG".into())),
            (b"ping" | b"echo", [message]) => Ok(Reply::Bulk(message.clone())),
            (b"publish" | b"spublish", _) if self.read_only => Err(read_only()),
            // The message is sent with the commit. Those who subscribe now will get it, as far as anybody can know.
            (b"publish" | b"spublish", [channel, text]) => {
                let message = ChannelMessage::of_command(&name, channel, text);
                self.count(message.weight())?;
                let reached = self.around.outside.subscribers(&message);
                self.view.publish(message);
                Ok(Reply::Int(i64::try_from(reached).unwrap_or(i64::MAX)))
            }
            (b"time", []) => Ok(Reply::precise_time(self.around.outside.time())),
            (b"select", [index]) => {
                self.no_database = true;
                self.at.database = self.at.select(index)?;
                self.no_database = false;
                Ok(Reply::ok())
            }
            _ if declared == InScripts::BuiltIn => Err(wrong_arity()),
            _ => {
                let asked = [&[name.clone().into()], args].concat();
                let reply = self.around.outside.ask_server(asked);
                self.audit(request, &reply);
                match reply.error_kind() {
                    Some(ErrorKind::UnknownSubcommand) => Err(unknown_command()),
                    Some(ErrorKind::WrongArity) => Err(wrong_arity()),
                    _ => Ok(reply),
                }
            }
        }
    }
}

fn not_allowed() -> Reply {
    Reply::err("ERR This Redis command is not allowed from script")
}

fn wrong_arity() -> Reply {
    Reply::err("ERR Wrong number of args calling Redis command from script")
}

fn unknown_command() -> Reply {
    Reply::err("ERR Unknown Redis command called from script")
}

fn read_only() -> Reply {
    Reply::err("ERR Write commands are not allowed from read-only scripts.")
}
