//! The queue of `MULTI`: its commands, its limits, and whether an error has invalidated it.

use bytes::Bytes;

use super::client_state::ClientState;
use crate::catalogue::table;
use crate::commands::scripts::QueuedScripts;
use crate::connections::large::{Large, Room};
use crate::observe::audit::Entry;
use crate::observe::stats::StatsSlot;
use quorate_base::Reply;
use quorate_base::limits::{TXN_BYTES_MAX, TXN_COMMAND_BYTES, TXN_MEMORY_BYTES_MAX};
use quorate_machine::Command;
use quorate_machine::commands::{Spec, Where};
use quorate_machine::gateway_commands::Effect;

/// A queued command.
#[derive(Debug)]
pub(crate) enum Queued {
    Data(Command),
    /// Couldn't be parsed. `EXEC` runs the other commands and replies this error, as in Redis.
    Failed(Reply),
    /// A command that the gateway answers itself, during `EXEC`.
    Own(Vec<Bytes>),
}

impl Queued {
    /// Its effect, if the gateway answers it.
    pub(super) fn effect(&self) -> Effect {
        match self {
            Queued::Own(request) => table::effect(request),
            Queued::Data(_) | Queued::Failed(_) => Effect::Ordinary,
        }
    }
}

/// The commands between `MULTI` and `EXEC`.
#[derive(Debug)]
#[expect(clippy::struct_excessive_bools, reason = "they are independent")]
pub(crate) struct Multi {
    /// With the commands' names.
    pub queue: Vec<(&'static str, Queued)>,
    /// `MULTI STRICT`: any error rolls everything back.
    pub strict: bool,
    /// The database that the next queued command will use.
    database: u16,
    /// Whether the last `SELECT` is refused. Then no command on data may follow.
    pub no_database: bool,
    bytes: usize,
    large: Large,
    room: Option<Room>,
    spoilt: bool,
    /// Whether Redis would have queued the command that has invalidated the transaction.
    pub is_over_limit: bool,
    /// Whether a change of the function libraries is queued.
    changes_functions: bool,
    pub scripts: QueuedScripts,
    /// Its administrative commands, for the audit log.
    pub audited: Vec<Entry>,
    /// The queued requests, for a check at `EXEC`. `None`: everybody may do everything.
    pub requests: Option<Vec<Vec<Bytes>>>,
    /// The version of the users at `MULTI`.
    pub users_version: u64,
}

impl Multi {
    #[must_use]
    pub(crate) fn new(strict: bool, state: &ClientState, large: Large) -> Multi {
        Multi {
            strict,
            database: state.database,
            no_database: state.no_database,
            large,
            requests: (state.login.version() > 0).then(Vec::new),
            users_version: state.login.version(),
            queue: Vec::new(),
            bytes: 0,
            room: None,
            spoilt: false,
            is_over_limit: false,
            changes_functions: false,
            scripts: QueuedScripts::default(),
            audited: Vec::new(),
        }
    }

    /// Queues a command, which `request` has called.
    ///
    /// # Errors
    /// The queue is too large. This invalidates the transaction.
    pub(crate) fn push(
        &mut self,
        name: &'static str,
        queued: Queued,
        request: &[Bytes],
    ) -> Result<(), Reply> {
        self.bytes += match &queued {
            Queued::Data(command) => command.weight(),
            Queued::Failed(_) => 64,
            Queued::Own(args) => args.iter().map(|arg| arg.len() + 16).sum(),
        };
        if self.bytes > TXN_BYTES_MAX || self.memory() > TXN_MEMORY_BYTES_MAX {
            self.exceed();
            return Err(Reply::err(format!(
                "ERR a transaction may have {TXN_BYTES_MAX} bytes of arguments, and {TXN_MEMORY_BYTES_MAX} bytes with {TXN_COMMAND_BYTES} \
                 for each of its commands"
            )));
        }
        let memory = self.memory();
        if let Err(full) = self.large.fit(&mut self.room, memory) {
            self.exceed();
            return Err(full);
        }
        self.changes_functions |= queued.effect() == Effect::ChangesFunctions;
        if name == "script" {
            self.scripts.note(&request[1..]);
        }
        self.queue.push((name, queued));
        if let Some(requests) = &mut self.requests {
            requests.push(request.to_vec());
        }
        Ok(())
    }

    /// Queues a data command, or the error of one that can't be parsed.
    ///
    /// # Errors
    /// As for [`Multi::push`]; also if the transaction would do something else here than in Redis.
    pub(crate) fn push_data(
        &mut self,
        spec: &'static Spec,
        command: Result<Command, Reply>,
        request: &[Bytes],
    ) -> Result<(), Reply> {
        let refusal = match command {
            // Functions change after the commit, so it would run the old code.
            Ok(Command::Eval(eval)) if eval.function.is_some() && self.changes_functions => Reply::err(
                "ERR a transaction can't call a function after it has changed the libraries: change them before MULTI",
            ),
            // A read of a key that is too long loses nothing, since there is no such key.
            Err(reply) if reply.is_over_limit() && spec.may_write() => reply,
            command => {
                return self.push(
                    spec.name,
                    command.map_or_else(Queued::Failed, Queued::Data),
                    request,
                );
            }
        };
        self.exceed();
        Err(refusal)
    }

    /// The database that the next queued command will use.
    #[must_use]
    pub(crate) fn database(&self) -> u16 {
        self.database
    }

    /// Notes a queued `SELECT`.
    pub(crate) fn selects(&mut self, index: &[u8], databases: u16) {
        let at = Where {
            database: self.database,
            databases,
        };
        let selected = at.select(index);
        self.no_database = selected.is_err();
        self.database = selected.unwrap_or(self.database);
    }

    /// Whether a queued command may write data, change functions or publish messages.
    #[must_use]
    pub(crate) fn may_write(&self) -> bool {
        self.queue.iter().any(|(_, queued)| match queued {
            Queued::Data(command) => command.is_write(),
            Queued::Own(request) => table::effect(request).is_write(),
            Queued::Failed(_) => false,
        })
    }

    /// The estimated memory of the queue, in bytes.
    #[must_use]
    pub(crate) fn memory(&self) -> usize {
        self.bytes + self.queue.len() * TXN_COMMAND_BYTES
    }

    /// The size of the queued commands.
    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Where the queued commands are counted.
    pub(super) fn places(&self) -> Vec<Option<StatsSlot>> {
        self.queue
            .iter()
            .map(|(name, _)| Some(StatsSlot::named(name)))
            .collect()
    }

    /// The number of queued commands.
    #[must_use]
    pub(crate) fn len(&self) -> usize {
        self.queue.len()
    }

    /// Checks the arguments of `MULTI`.
    ///
    /// # Errors
    /// There are arguments other than `STRICT`.
    pub(crate) fn check(args: &[Bytes]) -> Result<(), Reply> {
        match args {
            [] => Ok(()),
            [word] if word.eq_ignore_ascii_case(b"strict") => Ok(()),
            _ => Err(Reply::err("ERR wrong number of arguments for 'multi' command")),
        }
    }

    /// Invalidates the transaction, since a command was refused: `EXEC` will run nothing.
    pub(crate) fn spoil(&mut self) {
        self.spoilt = true;
        self.queue.clear();
        self.audited.clear();
        self.room = None;
    }

    fn exceed(&mut self) {
        self.is_over_limit = true;
        self.spoil();
    }

    /// The node's memory that is reserved for the queue. The caller keeps it until the commands have run.
    pub(crate) fn take_room(&mut self) -> Option<Room> {
        self.room.take()
    }

    #[must_use]
    pub(crate) fn is_spoilt(&self) -> bool {
        self.spoilt
    }
}
