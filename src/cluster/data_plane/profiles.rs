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
/// How many runs of a script count as heavy after one that was.
const HEAVY_RUNS: u32 = 200;
/// What a command other than a script takes, if its values are small.
const COMMAND: Duration = Duration::from_micros(10);

/// What a run of some commands was like, or is expected to be like.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct ScriptProfile {
    pub takes: Duration,
    /// It needs a thread of its own, for example because it waits for other nodes or uses large values.
    pub is_heavy: bool,
    /// It uses keys that it doesn't name.
    pub finds_keys: bool,
}

impl ScriptProfile {
    /// Of a script that hasn't run here yet.
    const UNKNOWN: ScriptProfile = ScriptProfile {
        takes: Duration::ZERO,
        is_heavy: true,
        finds_keys: true,
    };

    /// The profile of both, one after the other.
    #[must_use]
    pub(crate) fn and(self, next: ScriptProfile) -> ScriptProfile {
        ScriptProfile {
            takes: self.takes + next.takes,
            is_heavy: self.is_heavy || next.is_heavy,
            finds_keys: self.finds_keys || next.finds_keys,
        }
    }
}

#[derive(Debug, Default)]
pub(crate) struct ScriptProfiles {
    /// With the number of runs for which the script still counts as heavy.
    by_name: Mutex<BTreeMap<Vec<u8>, (ScriptProfile, u32)>>,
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
                .map_or(ScriptProfile::UNKNOWN, |(profile, _)| *profile),
            command => ScriptProfile {
                takes: COMMAND * u32::try_from(command.keys()).unwrap_or(u32::MAX),
                ..ScriptProfile::default()
            },
        });
        each.fold(ScriptProfile::default(), ScriptProfile::and)
    }

    /// Records a run of these commands. A script that was slow or heavy once counts as such for its next runs, too.
    pub(crate) fn note(&self, commands: &[Command], run: ScriptProfile) {
        let each = run.takes / u32::try_from(commands.len().max(1)).unwrap_or(u32::MAX);
        let mut by_name = self.by_name.lock();
        for command in commands {
            let Command::Eval(eval) = command else { continue };
            let name = name(eval);
            if !by_name.contains_key(name) && name.len() <= NAME_BYTES_MAX {
                if SCRIPT_PROFILES_MAX.is_reached(by_name.len()) {
                    by_name.clear();
                }
                by_name.insert(name.to_vec(), (ScriptProfile::default(), 0));
            }
            if let Some((known, heavy)) = by_name.get_mut(name) {
                *heavy = if run.is_heavy {
                    HEAVY_RUNS
                } else {
                    heavy.saturating_sub(1)
                };
                *known = ScriptProfile {
                    takes: each.max(known.takes / 2),
                    is_heavy: *heavy > 0,
                    finds_keys: run.finds_keys,
                };
            }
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
        assert_eq!(profiles.of(&both), run(2020));
        profiles.note(&script, ScriptProfile::UNKNOWN);
        for _ in 0..HEAVY_RUNS {
            assert!(profiles.of(&script).is_heavy);
            profiles.note(&script, run(10));
        }
        assert_eq!(profiles.of(&script), run(10));
    }
}
