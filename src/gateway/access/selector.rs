//! A selector: commands, and the keys and channels that may be used with them. A user has one for the rules outside of parentheses, and one for
//! each pair of parentheses. A request must fit a single one of them.

use bytes::Bytes;

use super::allowed::Allowed;
use super::ordered::Ordered;
use crate::catalogue::facts::{self, CATEGORIES};
use quorate_base::database::name_of;
use quorate_cluster::KeySelector;
use quorate_machine::glob::matches;

/// Why a rule is refused. The texts are Redis's.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub(crate) enum RuleError {
    #[error("Unknown command or category name in ACL")]
    Unknown,
    #[error("Syntax error")]
    Syntax,
    #[error(
        "Adding a pattern after the * pattern (or the 'allkeys' flag) is not valid and does not have any effect. Try 'resetkeys' to start with \
         an empty list of patterns"
    )]
    KeysAfterAll,
    #[error(
        "Adding a pattern after the * pattern (or the 'allchannels' flag) is not valid and does not have any effect. Try 'resetchannels' to \
         start with an empty list of channels"
    )]
    ChannelsAfterAll,
    #[error("The password you are trying to remove from the user does not exist")]
    NoSuchPassword,
    #[error(
        "The password hash must be exactly 64 characters and contain only lowercase hexadecimal characters"
    )]
    WrongHash,
    #[error("Allowing first-arg of a subcommand is not supported")]
    ArgOfSubcommand,
    /// Redis has no limits.
    #[error(
        "Limits are limit:connections=N, limit:requests=N (a second) and limit:replies=BYTES. 0 removes one"
    )]
    WrongLimit,
    /// Valkey has such rules. Without them the user would get more rights.
    #[error(
        "A user can't be limited to some databases. Remove db= and resetdbs, and limit the user by key patterns"
    )]
    SomeDatabases,
}

/// Keys that may be read, written or both.
#[derive(Debug, Clone, PartialEq, Eq)]
struct KeyPattern {
    pattern: Bytes,
    access: Access,
}

/// What a command does with a key, or a pattern allows.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Access {
    pub reads: bool,
    pub writes: bool,
}

impl Access {
    pub(crate) const BOTH: Access = Access {
        reads: true,
        writes: true,
    };

    fn covers(self, other: Access) -> bool {
        (self.reads || !other.reads) && (self.writes || !other.writes)
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Selector {
    pub commands: Allowed,
    /// `None`: all keys.
    keys: Option<Ordered<KeyPattern>>,
    /// `None`: all channels.
    channels: Option<Ordered<Bytes>>,
    /// The names of feeds with changes of keys that may not be read.
    hidden: Vec<Bytes>,
}

/// Whether a rule has a character by which rules are separated.
#[must_use]
pub(crate) fn has_space(text: &[u8]) -> bool {
    text.iter()
        .any(|byte| byte.is_ascii_whitespace() || matches!(byte, 0 | 0x0b))
}

/// Whether a pattern that matches a name also matches all longer ones: it ends with a `*` that is neither escaped nor in an open class.
fn ends_open(pattern: &[u8]) -> bool {
    let last = |wanted| pattern.iter().rposition(|&byte| byte == wanted);
    let is_in_class = last(b'[').is_some() && (last(b'[') > last(b']') || pattern.contains(&b'\\'));
    pattern.ends_with(b"*") && !pattern.ends_with(b"\\*") && !is_in_class
}

impl Selector {
    /// One that allows nothing.
    #[must_use]
    pub(crate) fn of_nothing() -> Selector {
        Selector {
            commands: Allowed::all(false),
            keys: Some(Ordered::default()),
            channels: Some(Ordered::default()),
            hidden: Vec::new(),
        }
    }

    /// The selector that these rules give. `are_stored`: another release may have written them, and a command that this one doesn't know is no
    /// error.
    ///
    /// # Errors
    /// The first rule that is wrong.
    pub(crate) fn of<'a>(
        rules: impl Iterator<Item = &'a [u8]>,
        are_stored: bool,
    ) -> Result<Selector, RuleError> {
        let mut selector = Selector::of_nothing();
        for rule in rules.filter(|rule| !rule.is_empty()) {
            match selector.set(rule) {
                Err(RuleError::Unknown) if are_stored => selector.skip(rule),
                set => set?,
            }
        }
        Ok(selector)
    }

    /// Passes over a rule about commands that this release doesn't know. If it forbids a category, nothing is known of what it forbids.
    pub(crate) fn skip(&mut self, rule: &[u8]) {
        if rule.starts_with(b"-@") {
            self.commands = Allowed::all(false);
        }
    }

    /// Applies one rule.
    ///
    /// # Errors
    /// The rule is wrong, and has no effect.
    pub(crate) fn set(&mut self, rule: &[u8]) -> Result<(), RuleError> {
        let is = |names: &[&str]| {
            names
                .iter()
                .any(|name| rule.eq_ignore_ascii_case(name.as_bytes()))
        };
        if is(&["allkeys", "~*"]) {
            self.keys = None;
        } else if is(&["resetkeys"]) {
            self.keys = Some(Ordered::default());
        } else if is(&["allchannels", "&*"]) {
            self.channels = None;
        } else if is(&["resetchannels"]) {
            self.channels = Some(Ordered::default());
        } else if is(&["allcommands", "+@all"]) {
            self.commands = Allowed::all(true);
        } else if is(&["nocommands", "-@all"]) {
            self.commands = Allowed::all(false);
        } else if is(&["resetdbs"]) || rule.to_ascii_lowercase().starts_with(b"db=") {
            return Err(RuleError::SomeDatabases);
        } else if is(&["alldbs"]) {
            // Valkey's rule for what always holds here.
        } else {
            return match rule {
                [b'~', pattern @ ..] => self.add_keys(pattern, Access::BOTH),
                [b'%', rest @ ..] => self.add_keys_for(rest),
                [b'&', pattern @ ..] => self.add_channels(pattern),
                [sign @ (b'+' | b'-'), b'@', name @ ..] => self.set_category(name, *sign == b'+'),
                [b'+', name @ ..] => self.allow(name),
                [b'-', name @ ..] => {
                    let entry = facts::find(name).ok_or(RuleError::Unknown)?;
                    self.commands.set(entry, false);
                    Ok(())
                }
                _ => Err(RuleError::Syntax),
            };
        }
        Ok(())
    }

    /// `%R~pattern`, `%W~pattern`, `%RW~pattern`.
    fn add_keys_for(&mut self, rest: &[u8]) -> Result<(), RuleError> {
        if self.has_all_keys() {
            return Err(RuleError::KeysAfterAll);
        }
        let mark = rest.iter().position(|&byte| byte == b'~');
        let (letters, pattern) = rest.split_at(mark.ok_or(RuleError::Syntax)?);
        let access = match letters.to_ascii_uppercase().as_slice() {
            b"R" => Access {
                reads: true,
                writes: false,
            },
            b"W" => Access {
                reads: false,
                writes: true,
            },
            b"RW" | b"WR" => Access::BOTH,
            _ => return Err(RuleError::Syntax),
        };
        self.add_keys(&pattern[1..], access)
    }

    fn add_keys(&mut self, pattern: &[u8], access: Access) -> Result<(), RuleError> {
        let patterns = self.keys.as_mut().ok_or(RuleError::KeysAfterAll)?;
        if has_space(pattern) {
            return Err(RuleError::Syntax);
        }
        let new = KeyPattern {
            pattern: Bytes::copy_from_slice(pattern),
            access,
        };
        let known = patterns.add(pattern, new);
        known.access.reads |= access.reads;
        known.access.writes |= access.writes;
        Ok(())
    }

    fn add_channels(&mut self, pattern: &[u8]) -> Result<(), RuleError> {
        let patterns = self.channels.as_mut().ok_or(RuleError::ChannelsAfterAll)?;
        if has_space(pattern) {
            return Err(RuleError::Syntax);
        }
        patterns.add(pattern, Bytes::copy_from_slice(pattern));
        Ok(())
    }

    fn set_category(&mut self, name: &[u8], allow: bool) -> Result<(), RuleError> {
        let is = |category: &&str| category.as_bytes().eq_ignore_ascii_case(name);
        let category = CATEGORIES.iter().position(is).ok_or(RuleError::Unknown)?;
        self.commands.set_category(category, allow);
        Ok(())
    }

    /// `+command`, `+command|subcommand`, `+command|argument`.
    fn allow(&mut self, name: &[u8]) -> Result<(), RuleError> {
        let Some(bar) = name.iter().rposition(|&byte| byte == b'|') else {
            let entry = facts::find(name).ok_or(RuleError::Unknown)?;
            self.commands.set(entry, true);
            return Ok(());
        };
        let (command, arg) = (&name[..bar], &name[bar + 1..]);
        let command = facts::find(command).ok_or(RuleError::Unknown)?;
        if command.is_subcommand() {
            return Err(RuleError::ArgOfSubcommand);
        }
        if arg.is_empty() || has_space(arg) {
            return Err(RuleError::Syntax);
        }
        if command.subcommands.is_empty() {
            self.commands.add_first_arg(command, arg);
        } else {
            let entry = facts::find(name).ok_or(RuleError::Unknown)?;
            self.commands.set(entry, true);
        }
        Ok(())
    }

    /// Whether everything is allowed.
    #[must_use]
    pub(crate) fn is_unrestricted(&self) -> bool {
        self.commands.is_all() && self.has_all_keys() && self.has_all_channels()
    }

    #[must_use]
    pub(crate) fn has_all_keys(&self) -> bool {
        self.keys.is_none()
    }

    #[must_use]
    pub(crate) fn has_all_channels(&self) -> bool {
        self.channels.is_none()
    }

    #[must_use]
    pub(crate) fn allows_key(&self, key: &[u8], access: Access) -> bool {
        let fits = |known: &KeyPattern| known.access.covers(access) && matches(&known.pattern, key);
        self.keys
            .as_ref()
            .is_none_or(|patterns| patterns.iter().any(fits) && !self.hidden.iter().any(|name| name == key))
    }

    /// The keys that may be read, for other nodes to apply. `None`: all.
    #[must_use]
    pub(crate) fn readable_keys(&self) -> Option<KeySelector> {
        let readable = self
            .keys
            .as_ref()
            .filter(|_| !self.reads_every_key())?
            .iter()
            .filter(|known| known.access.reads);
        Some(KeySelector {
            patterns: readable.map(|known| known.pattern.clone()).collect(),
            except: self.hidden.clone(),
        })
    }

    /// Whether all keys that begin with one of these prefixes may be read. Only patterns that end with `*` can say so.
    #[must_use]
    pub(crate) fn reads_prefixes(&self, prefixes: &[Bytes]) -> bool {
        let reads = |prefix: &Bytes| {
            let fits = |known: &KeyPattern| {
                known.access.reads
                    && ends_open(&known.pattern)
                    && (known.pattern == "*" || matches(&known.pattern, prefix))
            };
            self.keys
                .as_ref()
                .is_none_or(|patterns| patterns.iter().any(fits))
        };
        prefixes.iter().all(reads)
    }

    /// Forbids the keys of those feeds whose prefixes may not be read. Like all rules about keys, this holds in every database.
    pub(crate) fn hide_feeds(&mut self, feeds: &[(Bytes, Vec<Bytes>)]) {
        let hidden = feeds
            .iter()
            .filter(|(_, prefixes)| !self.reads_prefixes(prefixes));
        self.hidden = hidden.map(|(key, _)| name_of(key)).collect();
    }

    /// Whether every key may be read, also those that a command doesn't name.
    #[must_use]
    pub(crate) fn reads_every_key(&self) -> bool {
        let is_all = |known: &KeyPattern| known.access.reads && known.pattern == "*";
        self.keys
            .as_ref()
            .is_none_or(|patterns| patterns.iter().any(is_all))
    }

    /// Whether a channel may be used. A client's pattern must itself be in the list.
    #[must_use]
    pub(crate) fn allows_channel(&self, name: &[u8], is_pattern: bool) -> bool {
        let fits = |known: &Bytes| {
            if is_pattern {
                known == name
            } else {
                matches(known, name)
            }
        };
        self.channels
            .as_ref()
            .is_none_or(|patterns| patterns.iter().any(fits))
    }

    /// The rules about keys, as `ACL GETUSER` shows them.
    #[must_use]
    pub(crate) fn key_rules(&self) -> Vec<Bytes> {
        let Some(patterns) = &self.keys else {
            return vec![Bytes::from_static(b"~*")];
        };
        let rule = |known: &KeyPattern| {
            let mark: &[u8] = match known.access {
                // `~*` would say that no other patterns are there.
                Access::BOTH if known.pattern == "*" => b"%RW~",
                Access::BOTH => b"~",
                Access { reads: true, .. } => b"%R~",
                Access { .. } => b"%W~",
            };
            Bytes::from([mark, &known.pattern[..]].concat())
        };
        patterns.iter().map(rule).collect()
    }

    /// The rules about channels, as `ACL GETUSER` shows them.
    #[must_use]
    pub(crate) fn channel_rules(&self) -> Vec<Bytes> {
        let Some(patterns) = &self.channels else {
            return vec![Bytes::from_static(b"&*")];
        };
        let rule = |pattern: &Bytes| Bytes::from([&b"&"[..], &pattern[..]].concat());
        patterns.iter().map(rule).collect()
    }

    /// Rules that give this selector.
    #[must_use]
    pub(crate) fn rules(&self) -> Vec<Bytes> {
        let mut rules = self.key_rules();
        if !self.has_all_channels() {
            rules.push(Bytes::from_static(b"resetchannels"));
        }
        rules.extend(self.channel_rules());
        rules.extend(self.commands.rules());
        rules
    }
}
