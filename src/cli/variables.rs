//! Reads the settings of a node from `QUORATE_…` variables and `--set`, and finds variables that mean nothing.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::path::Path;

use clap::CommandFactory;
use quorate::config::{AccessSection, Override};

use super::{Cli, import, user};

const PREFIX: &str = "QUORATE_";
/// A variable with this ending names a file that has the value.
const FILE: &str = "_FILE";
/// How the variables of the examples and tests begin, which servers inherit from them.
const OF_OTHERS: [&str; 8] = [
    "ADDR",
    "BIN",
    "DIFF_",
    "NEMESIS_",
    "RESULTS",
    "SCREENSHOTS",
    "TEST_",
    "URL",
];
/// How similar a known name must be to be suggested, from 0 to 1.
const SIMILAR: f64 = 0.6;

/// The `QUORATE_…` variables, without that prefix. Empty ones count as not set, since templates often leave them so.
pub struct Variables {
    set: BTreeMap<String, OsString>,
    empty: Vec<String>,
}

fn is_secret(name: &str) -> bool {
    ["REQUIREPASS", "PEERS_SECRET"].contains(&name.trim_end_matches(FILE))
}

impl Variables {
    pub fn new(all: impl IntoIterator<Item = (OsString, OsString)>) -> Variables {
        let named = |(name, value): (OsString, _)| {
            Some((name.to_string_lossy().strip_prefix(PREFIX)?.to_owned(), value))
        };
        let (empty, set): (BTreeMap<_, OsString>, _) = all
            .into_iter()
            .filter_map(named)
            .partition(|(_, value): &(_, OsString)| value.is_empty());
        Variables {
            set,
            empty: empty.into_keys().collect(),
        }
    }

    /// A warning for each password or secret that is empty, since a template has probably failed to fill it in.
    pub fn empty_secrets(&self) -> impl Iterator<Item = String> {
        let secrets = self.empty.iter().filter(|name| is_secret(name));
        secrets.map(|name| format!("{PREFIX}{name} is empty, so it counts as not set and protects nothing"))
    }

    pub fn forget_secrets(&mut self) {
        self.set.retain(|name, _| !is_secret(name));
    }

    /// The files that variables name.
    pub fn files(&self) -> impl Iterator<Item = &Path> {
        let named = self.set.iter().filter(|(name, _)| name.ends_with(FILE));
        named.map(|(_, file)| Path::new(file))
    }

    /// Whether there is a password for tools, which is easily mistaken for that of the node.
    pub fn has_password_of_tools(&self) -> bool {
        self.set
            .keys()
            .any(|name| name.trim_end_matches(FILE) == "PASSWORD")
    }

    /// The settings in variables, and behind them those in `flags`, which are written `name=value`.
    pub fn overrides(&self, flags: &[String]) -> Result<Vec<Override>, String> {
        let names = Override::names();
        let mut found = Vec::new();
        for name in &names {
            found.extend(self.setting(name)?);
        }
        for flag in flags {
            let (name, value) = flag
                .split_once('=')
                .ok_or("--set: write it as KEY=VALUE, such as maxmemory=2gb")?;
            let (origin, name) = (format!("--set {name}"), name.replace('-', "_"));
            if !names.contains(&name) {
                let hint = closest(&name, &names).map(|known| format!("Did you mean {known}?"));
                let hint = hint.unwrap_or_else(|| "See docs/containers.md".into());
                return Err(format!("{origin}: there is no such key. {hint}"));
            }
            let value = value.to_owned().into();
            found.push(Override { name, value, origin });
        }
        Ok(found)
    }

    /// The section `[access]`, for `quorate dev`.
    pub fn access(&self) -> Result<AccessSection, String> {
        let value = |name| {
            self.setting(name)
                .map(|given| given.map(|given| given.value).unwrap_or_default())
        };
        Ok(AccessSection {
            requirepass: value("requirepass")?,
            acl_file: value("acl_file")?.reveal().into(),
            ..AccessSection::default()
        })
    }

    fn setting(&self, name: &str) -> Result<Option<Override>, String> {
        let plain = name.to_uppercase();
        let by_file = format!("{plain}{FILE}");
        let (variable, value) = match (self.set.get(&plain), self.set.get(&by_file)) {
            (None, None) => return Ok(None),
            (Some(_), Some(_)) => {
                return Err(format!("set only one of {PREFIX}{plain} and {PREFIX}{by_file}"));
            }
            (Some(value), None) => (
                plain,
                value.to_str().map(String::from).ok_or("is not UTF-8 text".into()),
            ),
            (None, Some(file)) => {
                let line = match user::first_line(file.as_ref()) {
                    Ok(line) if line.is_empty() => {
                        Err(format!("the first line of {} is empty", file.display()))
                    }
                    read => read.map_err(|e| format!("cannot read {}: {e}", file.display())),
                };
                (by_file, line)
            }
        };
        let origin = format!("{PREFIX}{variable}");
        Ok(Some(Override {
            name: name.into(),
            value: value.map_err(|why| format!("{origin}: {why}"))?.into(),
            origin,
        }))
    }

    /// A warning for each variable that neither Quorate nor Kubernetes uses.
    pub fn unknown(&self) -> Vec<String> {
        let settings: Vec<String> = Override::names().iter().map(|name| name.to_uppercase()).collect();
        let mut known = of_options(&Cli::command());
        known.extend([user::PASSWORD, import::PASSWORD].map(|name| name.replace(PREFIX, "")));
        known.extend(settings.iter().cloned());
        known.extend(settings.iter().map(|name| format!("{name}{FILE}")));
        let is_of_others = |name: &str| {
            let fits = |other: &&str| name == *other || other.ends_with('_') && name.starts_with(other);
            OF_OTHERS.iter().any(fits) || self.is_of_kubernetes(name)
        };
        let unknown = self
            .set
            .keys()
            .filter(|name| !known.contains(name) && !is_of_others(name));
        let warning = |name: &String| match closest(&name.to_uppercase(), &known) {
            Some(known) => {
                format!("{PREFIX}{name} is unknown and has no effect. Did you mean {PREFIX}{known}?")
            }
            None => format!("{PREFIX}{name} is unknown and has no effect. See docs/containers.md"),
        };
        unknown.map(warning).collect()
    }

    /// For each service `x`, Kubernetes sets `X_SERVICE_HOST`, and others that begin with `X_SERVICE_` or `X_PORT`.
    fn is_of_kubernetes(&self, name: &str) -> bool {
        let services = self
            .set
            .keys()
            .filter_map(|host| host.strip_suffix("SERVICE_HOST"));
        let mut rests = services.filter_map(|service| name.strip_prefix(service));
        rests.any(|rest| rest.starts_with("SERVICE_") || rest.starts_with("PORT"))
    }
}

/// Lets the options of a command and its subcommands ignore variables that are empty.
pub fn without_empty(command: clap::Command) -> clap::Command {
    let is_empty = |name: &std::ffi::OsStr| std::env::var_os(name).is_some_and(|value| value.is_empty());
    let ignore = |arg: clap::Arg| match arg.get_env() {
        Some(name) if is_empty(name) => arg.env(None),
        _ => arg,
    };
    command.mut_args(ignore).mut_subcommands(without_empty)
}

/// The variables that stand for options of a command or its subcommands.
fn of_options(command: &clap::Command) -> Vec<String> {
    let own = command.get_arguments().filter_map(clap::Arg::get_env);
    let own = own.map(|name| name.to_string_lossy().replace(PREFIX, ""));
    own.chain(command.get_subcommands().flat_map(of_options))
        .collect()
}

/// The known name that was probably meant: one that is spelled alike, or has a word more or less at its start.
fn closest<'a>(name: &str, known: &'a [String]) -> Option<&'a String> {
    let ends = |long: &str, short: &str| long.strip_suffix(short).is_some_and(|rest| rest.ends_with('_'));
    let similarity = |known: &str| {
        let spelling = strsim::normalized_damerau_levenshtein(name, known);
        let is_part = ends(name, known) || ends(known, name);
        if is_part {
            SIMILAR + spelling * (1.0 - SIMILAR)
        } else {
            spelling
        }
    };
    let rated = known.iter().map(|known| (similarity(known), known));
    let best = rated.max_by(|a, b| a.0.total_cmp(&b.0));
    best.filter(|(similarity, _)| *similarity >= SIMILAR)
        .map(|(_, known)| known)
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;

    /// Variables from text such as `SHARDS=8 NAME=shop`.
    pub fn variables(given: &str) -> Variables {
        let pairs = given.split(' ').filter_map(|pair| pair.split_once('='));
        Variables::new(pairs.map(|(name, value)| (format!("{PREFIX}{name}").into(), value.into())))
    }

    #[test]
    fn a_value_comes_from_a_variable_a_file_or_a_flag() {
        let dir = tempfile::tempdir().expect("a directory can be made");
        let file = dir.path().join("password");
        let given = format!("REQUIREPASS_FILE={} SHARDS=8 NAME=", file.display());
        let refusal = |given: &str, flags: &[String]| variables(given).overrides(flags).expect_err("wrong");
        assert!(refusal(&given, &[]).starts_with("QUORATE_REQUIREPASS_FILE: cannot read /"));
        std::fs::write(&file, "\n").expect("it can be written");
        assert!(refusal(&given, &[]).ends_with("password is empty"));
        std::fs::write(&file, "open sesame\r\n").expect("it can be written");
        let found = variables(&given)
            .overrides(&["maxmemory-policy=a=b".into()])
            .expect("valid");
        let found: Vec<_> = found
            .iter()
            .map(|one| (one.name.as_str(), one.value.reveal()))
            .collect();
        assert_eq!(
            found,
            [
                ("shards", "8"),
                ("requirepass", "open sesame"),
                ("maxmemory_policy", "a=b")
            ]
        );
        assert!(refusal(&format!("{given} REQUIREPASS=x"), &[]).starts_with("set only one of"));
        assert!(refusal("", &["shard=1".into()]).ends_with("Did you mean shards?"));
        assert!(refusal("", &["shards".into()]).contains("KEY=VALUE"));
    }

    #[test]
    fn unknown_variables_get_a_suggestion_and_their_values_stay_hidden() {
        for (given, meant) in [
            ("REQUIRE_PASS", "REQUIREPASS"),
            ("requirepass", "REQUIREPASS"),
            ("ACCESS_REQUIREPASS", "REQUIREPASS"),
            ("MAX_MEMORY", "MAXMEMORY"),
            ("SECRET_FILE", "PEERS_SECRET_FILE"),
            ("PORT", "BASE_PORT"),
            ("BINDS", "BIND"),
        ] {
            let expected =
                format!("QUORATE_{given} is unknown and has no effect. Did you mean QUORATE_{meant}?");
            assert_eq!(variables(&format!("{given}=secret")).unknown(), [expected]);
        }
        assert!(variables("XYZZY=1").unknown()[0].ends_with("docs/containers.md"));
    }

    #[test]
    fn variables_of_tools_tests_and_kubernetes_are_known() {
        let given = "CONFIG=a LOG=a USER=a PASSWORD=a PASSWORD_FILE=a FROM_PASSWORD=a ZONE=a ACL_FILE=a BIN=a TEST_SEED=1 \
                     SERVICE_HOST=a SERVICE_PORT_CLIENT=1 PORT=tcp://a:1 PORT_6379_TCP_ADDR=a NODES_SERVICE_HOST=a NODES_PORT=a";
        assert_eq!(variables(given).unknown(), [""; 0]);
    }
}
