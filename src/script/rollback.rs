//! A script that ends with an error that Redis would not give has no effect (promise P13).
//!
//! Any other error keeps the script's earlier writes, as in Redis. So does an error that the script catches and doesn't pass on, and one
//! that it makes up without having got it from a command.

use std::collections::BTreeSet;

use super::{Left, Ran, RunContext};
use quorate_base::{ErrorKind, Reply};
use quorate_machine::Effects;
use quorate_machine::overlay::{Overlay, Savepoint};

/// Whether this is an error of the cluster or of one of its limits.
pub(crate) fn is_refusal(reply: &Reply) -> bool {
    matches!(
        reply.error_kind(),
        Some(ErrorKind::Temporary | ErrorKind::DiskFull | ErrorKind::OutOfMemory | ErrorKind::OverLimit)
    )
}

/// What it takes to undo one run of a script.
pub(crate) struct Rollback {
    /// The buffer, [`RunContext::effects`] and [`RunContext::needs_memory`] before the script.
    before: Option<(Savepoint, Effects, bool)>,
    /// The code of each Quorate-only error that the script has got, or its whole text if the code is just `ERR`.
    refusals: BTreeSet<String>,
}

impl Rollback {
    pub(crate) fn new(view: &Overlay<'_>, around: &RunContext<'_>) -> Rollback {
        let with_context = |savepoint| {
            (
                savepoint,
                around.effects.borrow().clone(),
                around.needs_memory.get(),
            )
        };
        Rollback {
            before: view.savepoint().map(with_context),
            refusals: BTreeSet::new(),
        }
    }

    /// Notes a command's reply that, if it is an error, Redis would not give.
    pub(crate) fn note(&mut self, reply: &Reply) {
        if let Reply::Error(line) = reply {
            let mark = match line.split_once(' ') {
                Some(("ERR", text)) => text,
                Some((code, _)) => code,
                None => line,
            };
            self.refusals.insert(mark.to_owned());
        }
    }

    /// Ends a script that has written or published something. Undoes that if its reply passes on one of the noted errors, which may stand
    /// behind a position in the script.
    pub(crate) fn end(self, reply: Reply, view: &mut Overlay<'_>, around: &RunContext<'_>) -> Ran {
        let is_refused =
            matches!(&reply, Reply::Error(line) if self.refusals.iter().any(|mark| line.contains(mark)));
        if is_refused {
            let Some((savepoint, effects, needs_memory)) = self.before else {
                return Ran::Left(Left::NeedsSavepoint);
            };
            view.roll_back(savepoint);
            around.effects.replace(effects);
            around.needs_memory.set(needs_memory);
        }
        Ran::Replied(reply)
    }
}
