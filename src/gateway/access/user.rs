//! A user: its passwords and selectors, and the rules that change them (`ACL SETUSER`).

use std::hint::black_box;

use bytes::Bytes;
use sha2::{Digest, Sha256};

use super::limits::{self, Limits};
use super::ordered::Ordered;
use super::selector::{RuleError, Selector};
use quorate_cluster::KeyScope;
use quorate_machine::users::UserRules;

/// The length of a password's hash in hexadecimal digits.
const HASH_DIGITS: usize = 64;

/// As in Redis, a flag that `RESTORE` might look at. Quorate checks all payloads.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Sanitize {
    Unsaid,
    Skip,
    Always,
}

#[derive(Clone, PartialEq, Eq)]
pub(crate) struct User {
    pub on: bool,
    /// Whether every password is right.
    pub nopass: bool,
    sanitize: Sanitize,
    /// SHA-256 in hexadecimal digits.
    passwords: Ordered<Bytes>,
    pub limits: Limits,
    /// The first has the rules outside of parentheses.
    pub selectors: Vec<Selector>,
}

impl std::fmt::Debug for User {
    /// Without the passwords' hashes.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "User({} passwords)", self.passwords.iter().count())
    }
}

/// The hash of a password, as Redis stores it.
#[must_use]
pub(crate) fn hashed(password: &[u8]) -> Bytes {
    hex::encode(Sha256::digest(password)).into()
}

fn hash_of(digits: &[u8]) -> Result<Bytes, RuleError> {
    let is_digit = |byte: &u8| matches!(byte, b'0'..=b'9' | b'a'..=b'f');
    if digits.len() == HASH_DIGITS && digits.iter().all(is_digit) {
        Ok(Bytes::copy_from_slice(digits))
    } else {
        Err(RuleError::WrongHash)
    }
}

/// Compares two hashes in a time that doesn't depend on where they differ.
fn are_equal(one: &[u8], other: &[u8]) -> bool {
    let differences = one
        .iter()
        .zip(other)
        .fold(0, |all, (a, b)| black_box(all | (a ^ b)));
    one.len() == other.len() && differences == 0
}

impl User {
    /// A new user, who may not log in and may do nothing.
    #[must_use]
    pub(crate) fn created() -> User {
        User {
            on: false,
            nopass: false,
            sanitize: Sanitize::Unsaid,
            passwords: Ordered::default(),
            limits: Limits::default(),
            selectors: vec![Selector::of_nothing()],
        }
    }

    /// The `default` user of a server without passwords.
    #[must_use]
    pub(crate) fn unrestricted() -> User {
        let mut user = User::created();
        for rule in ["on", "nopass", "~*", "&*", "+@all"] {
            // None of these rules can fail.
            let _ = user.set(rule.as_bytes());
        }
        user
    }

    /// The user with these rules, which a node of another release may have written.
    #[must_use]
    pub(crate) fn of(rules: &UserRules) -> User {
        let mut user = User::created();
        for rule in &rules.0 {
            match user.apply(rule, true) {
                Ok(()) => {}
                Err(RuleError::Unknown) => user.selectors[0].skip(rule),
                Err(error) => tracing::warn!("a rule of a stored user has no effect: {error}"),
            }
        }
        user
    }

    /// Rules that give this user, in the order of `ACL LIST`.
    #[must_use]
    pub(crate) fn rules(&self) -> UserRules {
        let mut rules: Vec<Bytes> = self.flags().into_iter().map(Bytes::from).collect();
        let hash = |hash: &Bytes| Bytes::from([&b"#"[..], &hash[..]].concat());
        rules.extend(self.passwords.iter().map(hash));
        rules.extend(self.limits.rules());
        let mut selectors = self.selectors.iter().map(Selector::rules);
        rules.extend(selectors.next().into_iter().flatten());
        rules.extend(selectors.map(|inner| {
            let inner = inner.join(&b' ');
            Bytes::from([&b"("[..], &inner, b")"].concat())
        }));
        UserRules(rules)
    }

    /// As `ACL GETUSER` shows them.
    #[must_use]
    pub(crate) fn flags(&self) -> Vec<&'static str> {
        let flags = [
            (self.on, "on"),
            (!self.on, "off"),
            (self.nopass, "nopass"),
            (self.sanitize == Sanitize::Skip, "skip-sanitize-payload"),
            (self.sanitize == Sanitize::Always, "sanitize-payload"),
        ];
        let set = flags.into_iter().filter(|(set, _)| *set);
        set.map(|(_, flag)| flag).collect()
    }

    #[must_use]
    pub(crate) fn hashes(&self) -> &Ordered<Bytes> {
        &self.passwords
    }

    /// The keys that one of its selectors may read.
    #[must_use]
    pub(crate) fn readable_keys(&self) -> KeyScope {
        let each: Option<Vec<_>> = self.selectors.iter().map(Selector::readable_keys).collect();
        each.map_or(KeyScope::All, KeyScope::Matching)
    }

    /// Whether anybody can log in as this user.
    #[must_use]
    pub(crate) fn is_open(&self) -> bool {
        self.on && self.nopass
    }

    /// Whether every password that logs in as `other` does so as this user.
    #[must_use]
    pub(crate) fn accepts_all_of(&self, other: &User) -> bool {
        let has_all = !other.nopass && other.passwords.iter().all(|hash| self.passwords.contains(hash));
        !other.on || self.on && (self.nopass || has_all)
    }

    /// A user with the same rights, who logs in like `other`.
    #[must_use]
    pub(crate) fn with_login_of(&self, other: &User) -> User {
        User {
            on: other.on,
            nopass: other.nopass,
            passwords: other.passwords.clone(),
            ..self.clone()
        }
    }

    /// Whether the user can log in with this password. Takes as long for a wrong one as for a right one.
    #[must_use]
    pub(crate) fn accepts(&self, password: &[u8]) -> bool {
        let hash = hashed(password);
        let fits = self
            .passwords
            .iter()
            .filter(|known| are_equal(known, &hash))
            .count();
        self.on && (self.nopass || fits > 0)
    }

    /// Applies a rule of `ACL SETUSER`.
    ///
    /// # Errors
    /// The rule is wrong, and has no effect.
    pub(crate) fn set(&mut self, rule: &[u8]) -> Result<(), RuleError> {
        self.apply(rule, false)
    }

    fn apply(&mut self, rule: &[u8], is_stored: bool) -> Result<(), RuleError> {
        match rule.to_ascii_lowercase().as_slice() {
            b"" => {}
            b"on" => self.on = true,
            b"off" => self.on = false,
            b"skip-sanitize-payload" => self.sanitize = Sanitize::Skip,
            b"sanitize-payload" => self.sanitize = Sanitize::Always,
            b"nopass" => {
                self.nopass = true;
                self.passwords = Ordered::default();
            }
            b"resetpass" => {
                self.nopass = false;
                self.passwords = Ordered::default();
            }
            b"clearselectors" => self.selectors.truncate(1),
            b"reset" => {
                *self = User {
                    sanitize: Sanitize::Always,
                    ..User::created()
                };
            }
            _ => return self.apply_longer(rule, is_stored),
        }
        Ok(())
    }

    fn apply_longer(&mut self, rule: &[u8], is_stored: bool) -> Result<(), RuleError> {
        match rule {
            [b'>', password @ ..] => self.add_password(&hashed(password)),
            [b'#', digits @ ..] => self.add_password(&hash_of(digits)?),
            [b'<', password @ ..] => self.remove_password(&hashed(password))?,
            [b'!', digits @ ..] => self.remove_password(&hash_of(digits)?)?,
            [b'(', inner @ .., b')'] => {
                let rules = inner.split(u8::is_ascii_whitespace);
                self.selectors.push(Selector::of(rules, is_stored)?);
            }
            _ => match rule.strip_prefix(limits::PREFIX) {
                Some(limit) => self.limits.set(limit)?,
                None => self.selectors[0].set(rule)?,
            },
        }
        Ok(())
    }

    fn add_password(&mut self, hash: &Bytes) {
        self.passwords.add(hash, hash.clone());
        self.nopass = false;
    }

    fn remove_password(&mut self, hash: &Bytes) -> Result<(), RuleError> {
        self.passwords.remove(hash).ok_or(RuleError::NoSuchPassword)?;
        Ok(())
    }

    /// Applies rules in order, all or none.
    ///
    /// # Errors
    /// Redis's text about the first wrong rule.
    pub(crate) fn set_all(&mut self, rules: &[Bytes]) -> Result<(), String> {
        let mut changed = self.clone();
        for rule in merged(rules)? {
            changed.set(&rule).map_err(|why| {
                let rule = match rule.first().copied() {
                    // Clients may log errors.
                    Some(sign @ (b'>' | b'<')) => format!("{}(redacted)", char::from(sign)),
                    _ => String::from_utf8_lossy(&rule).into_owned(),
                };
                format!("Error in ACL SETUSER modifier '{rule}': {why}")
            })?;
        }
        *self = changed;
        Ok(())
    }
}

/// Joins the rules of selectors that were given as several arguments: `(~a`, `+get)`.
///
/// # Errors
/// Redis's text about a parenthesis that isn't closed.
pub(crate) fn merged(rules: &[Bytes]) -> Result<Vec<Bytes>, String> {
    let mut all = Vec::with_capacity(rules.len());
    let mut open: Option<(&Bytes, Vec<u8>)> = None;
    for rule in rules {
        open = match open.take() {
            None if rule.starts_with(b"(") && !rule.ends_with(b")") => Some((rule, rule.to_vec())),
            None => {
                all.push(rule.clone());
                None
            }
            Some((first, mut selector)) => {
                selector.push(b' ');
                selector.extend_from_slice(rule);
                if rule.ends_with(b")") {
                    all.push(selector.into());
                    None
                } else {
                    Some((first, selector))
                }
            }
        };
    }
    match open {
        None => Ok(all),
        Some((first, _)) => {
            let first = String::from_utf8_lossy(first);
            Err(format!(
                "Unmatched parenthesis in acl selector starting at '{first}'."
            ))
        }
    }
}
