//! How scripts have behaved in their last runs on this node. That decides where they run next, and beside which others. Correctness doesn't
//! depend on it.

use std::collections::BTreeMap;
use std::time::Duration;

use parking_lot::Mutex;

use quorate_base::bounds::SCRIPT_PROFILES_MAX;
use quorate_machine::Command;
use quorate_machine::commands::Eval;

/// Longer names of functions aren't remembered.
const NAME_BYTES_MAX: usize = 256;
/// How many runs of a script count as heavy after one that was, or as writing after one that has written.
const STICKY_RUNS: u32 = 200;
/// What a command other than a script takes, if its values are small.
const COMMAND: Duration = Duration::from_micros(10);

/// What a script is expected to take before its first run.
const FIRST_RUN: Duration = Duration::from_micros(300);

/// What a run of some commands was like, or is expected to be like.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct ScriptProfile {
    pub takes: Duration,
    /// It needs a thread of its own, for example because it waits for other nodes or uses large values.
    pub is_heavy: bool,
    /// It uses keys that it doesn't name.
    pub finds_keys: bool,
    pub writes: bool,
}

impl ScriptProfile {
    /// Of a script that hasn't run here yet.
    const UNKNOWN: ScriptProfile = ScriptProfile {
        takes: Duration::ZERO,
        is_heavy: true,
        finds_keys: true,
        writes: true,
    };

    /// The profile of both, one after the other.
    #[must_use]
    pub(crate) fn and(self, next: ScriptProfile) -> ScriptProfile {
        ScriptProfile {
            takes: self.takes + next.takes,
            is_heavy: self.is_heavy || next.is_heavy,
            finds_keys: self.finds_keys || next.finds_keys,
            writes: self.writes || next.writes,
        }
    }
}

#[derive(Debug, Default)]
pub(crate) struct ScriptProfiles {
    by_name: Mutex<BTreeMap<Vec<u8>, RecentRuns>>,
}

#[derive(Debug, Default)]
struct RecentRuns {
    /// `None` if it has only run at other nodes.
    last: Option<ScriptProfile>,
    /// What it has lately taken, here or at the node that it was forwarded to.
    takes: Duration,
    /// For how many runs it still counts as heavy, and as writing.
    heavy: u32,
    writing: u32,
}

impl RecentRuns {
    fn profile(&self) -> ScriptProfile {
        let here = self.last.map(|last| ScriptProfile {
            is_heavy: self.heavy > 0,
            ..last
        });
        ScriptProfile {
            writes: self.writing > 0,
            ..here.unwrap_or(ScriptProfile::UNKNOWN)
        }
    }
}

fn name(eval: &Eval) -> &[u8] {
    eval.function.as_deref().unwrap_or(eval.sha.as_bytes())
}

impl ScriptProfiles {
    /// What to expect of these commands.
    #[must_use]
    pub(crate) fn of(&self, commands: &[Command]) -> ScriptProfile {
        let by_name = self.by_name.lock();
        let each = commands.iter().map(|command| match command {
            Command::Eval(eval) => by_name
                .get(name(eval))
                .map_or(ScriptProfile::UNKNOWN, RecentRuns::profile),
            command => ScriptProfile {
                takes: COMMAND * u32::try_from(command.keys()).unwrap_or(u32::MAX),
                writes: command.is_write(),
                ..ScriptProfile::default()
            },
        });
        each.fold(ScriptProfile::default(), ScriptProfile::and)
    }

    /// Whether one of the scripts has used keys that it doesn't name, in its last run on this node.
    pub(crate) fn have_found_keys(&self, commands: &[Command]) -> bool {
        let by_name = self.by_name.lock();
        commands.iter().any(|command| {
            let Command::Eval(eval) = command else {
                return false;
            };
            let last = by_name.get(name(eval)).and_then(|runs| runs.last);
            last.is_some_and(|last| last.finds_keys)
        })
    }

    /// Records a run of these commands. A script that was slow or heavy once, or has written, counts as such for its next runs, too.
    pub(crate) fn note(&self, commands: &[Command], run: ScriptProfile) {
        let each = run.takes / u32::try_from(commands.len().max(1)).unwrap_or(u32::MAX);
        let after = |runs: u32, is_so: bool| {
            if is_so {
                STICKY_RUNS
            } else {
                runs.saturating_sub(1)
            }
        };
        self.change(commands, |known| {
            let takes = each.max(known.last.map_or(Duration::ZERO, |last| last.takes / 2));
            (known.last, known.takes) = (Some(ScriptProfile { takes, ..run }), takes);
            (known.heavy, known.writing) =
                (after(known.heavy, run.is_heavy), after(known.writing, run.writes));
        });
    }

    /// Records what the scripts among these commands have lately taken at another node, and whether they have only read there.
    pub(crate) fn note_forwarded(&self, commands: &[Command], takes: Duration, only_reads: bool) {
        let each = takes / u32::try_from(commands.len().max(1)).unwrap_or(u32::MAX);
        self.change(commands, |known| {
            known.takes = each;
            if only_reads {
                known.writing = 0;
            }
        });
    }

    /// What the script with this SHA-1, or the function with this name, is expected to take at whichever node runs it.
    pub(crate) fn time_of(&self, name: &[u8]) -> Duration {
        self.by_name.lock().get(name).map_or(FIRST_RUN, |runs| runs.takes)
    }

    fn change(&self, commands: &[Command], change: impl Fn(&mut RecentRuns)) {
        let mut by_name = self.by_name.lock();
        for command in commands {
            let Command::Eval(eval) = command else { continue };
            let name = name(eval);
            if !by_name.contains_key(name) && name.len() <= NAME_BYTES_MAX {
                if SCRIPT_PROFILES_MAX.is_reached(by_name.len()) {
                    by_name.clear();
                }
                // As for [`ScriptProfile::UNKNOWN`].
                let new = RecentRuns {
                    writing: 1,
                    ..RecentRuns::default()
                };
                by_name.insert(name.to_vec(), new);
            }
            by_name.get_mut(name).into_iter().for_each(&change);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_machine::commands::parsed;

    #[test]
    fn a_script_is_expected_to_be_quick_only_after_quick_runs() {
        let (profiles, script) = (ScriptProfiles::default(), [parsed("EVALSHA abc 1 k")]);
        let run = |micros| ScriptProfile {
            takes: Duration::from_micros(micros),
            ..ScriptProfile::default()
        };
        assert_eq!(profiles.of(&script), ScriptProfile::UNKNOWN);
        for (took, expected) in [(10, 10), (8000, 8000), (10, 4000), (10, 2000)] {
            profiles.note(&script, run(took));
            assert_eq!(profiles.of(&script), run(expected));
        }
        let both = [script[0].clone(), parsed("RENAME a b")];
        assert_eq!(profiles.of(&both).takes, run(2020).takes);
        profiles.note(&script, ScriptProfile::UNKNOWN);
        for _ in 0..STICKY_RUNS {
            assert!(profiles.of(&script).is_heavy);
            profiles.note(&script, run(10));
        }
        assert_eq!(profiles.of(&script), run(10));
    }
}
