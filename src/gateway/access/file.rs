//! ACL files, as Redis has them: a line for each user, as `ACL LIST` shows it.

use std::collections::BTreeMap;
use std::fmt::Write;
use std::io;
use std::path::Path;

use bytes::Bytes;

use super::accounts::Accounts;
use super::selector::{RuleError, has_space};
use super::user::{User, merged};

/// Some editors begin a file with this.
const BYTE_ORDER_MARK: &[u8] = "\u{feff}".as_bytes();

/// The users of an ACL file. `file` is its name for errors.
///
/// # Errors
/// Redis's text about all wrong lines.
pub(crate) fn parse(text: &[u8], file: &str) -> Result<BTreeMap<Bytes, User>, String> {
    let (mut users, mut errors) = (BTreeMap::new(), String::new());
    let text = text.strip_prefix(BYTE_ORDER_MARK).unwrap_or(text);
    for (number, line) in (1..).zip(text.split(|&byte| byte == b'\n')) {
        let words: Vec<Bytes> = line
            .split(u8::is_ascii_whitespace)
            .filter(|word| !word.is_empty())
            .map(Bytes::copy_from_slice)
            .collect();
        // Writing to a string does not fail.
        let _ = match words.as_slice() {
            [] => Ok(()),
            [comment, ..] if comment.starts_with(b"#") => Ok(()),
            [user, name, rules @ ..] if user == "user" => {
                if users.contains_key(name) {
                    let name = String::from_utf8_lossy(name);
                    write!(
                        errors,
                        "WARNING: Duplicate user '{name}' found on line {number}. "
                    )
                } else {
                    match with_rules(rules) {
                        Ok(user) => {
                            users.insert(name.clone(), user);
                            Ok(())
                        }
                        Err(why) => write!(errors, "{file}:{number}: {why}. "),
                    }
                }
            }
            _ => write!(
                errors,
                "{file}:{number} should start with user keyword followed by the username. "
            ),
        };
    }
    if !errors.is_empty() {
        errors += "WARNING: ACL errors detected, no change to the previously active ACL rules was performed";
        return Err(errors);
    }
    Ok(users)
}

/// The error names only rules about commands, since others may have passwords.
fn with_rules(rules: &[Bytes]) -> Result<User, String> {
    let mut user = User::created();
    for rule in merged(rules).map_err(|_| "Unmatched parenthesis in selector definition")? {
        user.set(&rule).map_err(|why| match why {
            RuleError::Unknown => {
                let rule = String::from_utf8_lossy(&rule);
                format!("Error in applying operation '{rule}': {why}")
            }
            why => why.to_string(),
        })?;
    }
    Ok(user)
}

/// Whether a user can have this name.
#[must_use]
pub(crate) fn is_name(name: &[u8]) -> bool {
    !has_space(name)
}

/// The text of an ACL file with these users.
#[must_use]
pub(crate) fn text_of(accounts: &Accounts) -> Vec<u8> {
    let lines = accounts.iter().map(|account| account.line());
    lines
        .flat_map(|line| [line, Bytes::from_static(b"\n")])
        .flatten()
        .collect()
}

/// Reads an ACL file.
///
/// # Errors
/// It can't be read, or has wrong lines.
pub(crate) fn load(path: &Path) -> Result<BTreeMap<Bytes, User>, String> {
    let file = path.display().to_string();
    let text = std::fs::read(path).map_err(|e| format!("Error loading ACLs, opening file '{file}': {e}"))?;
    parse(&text, &file)
}

/// Replaces an ACL file at once. Only its owner may read it, because of the passwords' hashes.
///
/// # Errors
/// I/O errors. The old file stays.
pub(crate) fn save(path: &Path, text: &[u8]) -> io::Result<()> {
    let folder = path.parent().filter(|folder| !folder.as_os_str().is_empty());
    let mut file = tempfile::NamedTempFile::new_in(folder.unwrap_or(Path::new(".")))?;
    io::Write::write_all(&mut file, text)?;
    file.as_file().sync_all()?;
    file.persist(path).map_err(|e| e.error)?;
    Ok(())
}

/// `CONFIG SET requirepass`: this is the only password of `default` from now on. Empty: none is needed.
pub(crate) fn require(default: &mut User, password: &[u8]) {
    let rule = [&b">"[..], password].concat();
    let rules = if password.is_empty() {
        [&b"resetpass"[..], b"nopass"]
    } else {
        [&b"resetpass"[..], &rule]
    };
    for rule in rules {
        // None of these rules can fail.
        let _ = default.set(rule);
    }
}
