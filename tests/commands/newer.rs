//! Each command and option that Redis 8.8 and Valkey 9.1 have added is in `COMMAND DOCS`, or is listed as missing. `newer.py` records them.

use quorate::base::Reply;
use quorate::gateway::catalogue::errors::MISSING;
use quorate::gateway::catalogue::{docs, facts};

/// Options that supported commands lack, as (command, options, reason).
pub const MISSING_OPTIONS: &[(&str, &str, &str)] = &[
    ("bgsave", "CANCEL", "a snapshot that has begun is completed"),
    ("cluster|replicate", "NO ONE", "Quorate places replicas itself"),
    ("cluster|setslot", "TIMEOUT", "Quorate places keys itself"),
];

/// It works, but `COMMAND` lists only the subcommands of `CLIENT` that Redis 7.0 has.
const UNDESCRIBED: &str = "client|setinfo";

fn has_token(about: &Reply, token: &str) -> bool {
    match about {
        Reply::Array(arguments) => arguments.iter().any(|argument| has_token(argument, token)),
        Reply::Map(fields) => fields.iter().any(|(field, value)| {
            *field == Reply::bulk("token") && *value == Reply::bulk(token.to_owned())
                || has_token(value, token)
        }),
        _ => false,
    }
}

#[test]
fn newer_commands_and_options_are_described_or_listed_as_missing() {
    let missing: Vec<&str> = MISSING.iter().flat_map(|(_, _, names)| *names).copied().collect();
    let mut gaps = Vec::new();
    for line in include_str!("newer.txt").lines() {
        let mut words = line.split(' ');
        let name = words.next().expect("a name");
        let spaced = name.replace('|', " ");
        let container = name.split('|').next().expect("a name");
        if missing.contains(&&*spaced) || missing.contains(&container) || name == UNDESCRIBED {
            continue;
        }
        let Some(fact) = facts::find(name.as_bytes()) else {
            gaps.push(spaced);
            continue;
        };
        let fields = docs::fields(fact);
        let is_described = |option: &str| fields.iter().any(|(_, value)| has_token(value, option));
        let is_listed = |option: &str| {
            let mut listed = MISSING_OPTIONS.iter().filter(|(command, ..)| *command == name);
            listed.any(|(_, options, _)| options.split(' ').any(|other| other == option))
        };
        let lacking = words.filter(|option| is_described(option) == is_listed(option));
        gaps.extend(lacking.map(|option| format!("{name} {option}")));
    }
    assert!(
        gaps.is_empty(),
        "neither described nor listed, or both: {gaps:#?}"
    );
}
