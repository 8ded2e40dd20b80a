//! The Rust client knows every command.

use quorate::client::COMMANDS as METHODS;
use quorate::machine::commands::{COMMANDS, Tag, find};

/// Commands without a method of their own: `Client::lock` sends those of locks, and only servers and imports send the others.
const OTHERS: &[&str] = &[
    "LOCK",
    "LOCKRENEW",
    "UNLOCK",
    "LOCKINFO",
    "LOCKCHECK",
    "RESTORE-ASKING",
    "STANDBYDUMP",
    "STANDBYEDIT",
];

/// A command is missing: add a line to its family in `src/client/commands/`.
#[test]
fn the_rust_client_has_a_method_for_each_data_command() {
    let mut missing = Vec::new();
    for spec in COMMANDS {
        let name = spec.name.replace('|', " ").to_uppercase();
        let mut methods = METHODS
            .iter()
            .copied()
            .flatten()
            .filter(|(_, command, _)| *command == name);
        match methods.next() {
            Some((kind, ..)) => {
                let is_write = spec.may_write();
                assert_eq!(
                    kind.ends_with("write"),
                    is_write,
                    "{name} is a {kind} in the client"
                );
            }
            None if OTHERS.contains(&&*name) => {}
            None => missing.push(name),
        }
    }
    assert!(missing.is_empty(), "the client lacks {missing:?}");
}

#[test]
fn the_rust_client_caches_only_reads_whose_replies_depend_on_nothing_but_their_keys() {
    for (_, name, _) in METHODS
        .iter()
        .copied()
        .flatten()
        .filter(|(.., is_cached)| *is_cached)
    {
        let spec = find(name.as_bytes()).expect("a data command");
        assert!(
            !spec.may_write() && spec.waiting().is_none(),
            "{name} writes or blocks"
        );
        assert!(
            !spec.has_patterns() && spec.group != "scripting",
            "{name} may read other keys"
        );
        assert!(
            !spec.tags.contains(&Tag::Tip("nondeterministic_output")),
            "{name} has varying replies"
        );
    }
}
