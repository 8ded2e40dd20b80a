//! Users, passwords and protected mode: section `[access]`.

use std::fmt;
use std::net::IpAddr;
use std::path::{Path, PathBuf};

use serde::de::Error;
use serde::{Deserialize, Deserializer};

/// A password. Neither logs nor errors show it.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct Secret(String);

impl Secret {
    #[must_use]
    pub fn reveal(&self) -> &str {
        &self.0
    }
}

impl<'de> Deserialize<'de> for Secret {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Secret, D::Error> {
        // serde's own error would have the value.
        let text = String::deserialize(deserializer);
        text.map(Secret)
            .map_err(|_| D::Error::custom("must be text in quotes"))
    }
}

impl From<String> for Secret {
    fn from(text: String) -> Secret {
        Secret(text)
    }
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(if self.0.is_empty() { "(none)" } else { "(secret)" })
    }
}

/// The users that a node supplies to its cluster, and whom it serves while there is no password.
#[derive(Debug, Clone, PartialEq, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct AccessSection {
    /// The password of the user `default`; empty: none.
    pub requirepass: Secret,
    /// The file of `ACL LOAD` and `ACL SAVE`; empty: none.
    pub acl_file: PathBuf,
    /// Whether only loopback is served while the user `default` needs no password.
    pub protected_mode: bool,
}

impl Default for AccessSection {
    fn default() -> AccessSection {
        AccessSection {
            requirepass: Secret::default(),
            acl_file: PathBuf::new(),
            protected_mode: true,
        }
    }
}

impl AccessSection {
    /// Whether there is a password or an ACL file.
    #[must_use]
    pub fn is_set(&self) -> bool {
        !self.requirepass.reveal().is_empty() || self.file().is_some()
    }

    /// `requirepass`, if it is set.
    #[must_use]
    pub fn password(&self) -> Option<&Secret> {
        Some(&self.requirepass).filter(|password| !password.reveal().is_empty())
    }

    /// Whether protected mode applies to a client at this address.
    #[must_use]
    pub fn protects_from(&self, client: IpAddr) -> bool {
        self.protected_mode && !client.to_canonical().is_loopback()
    }

    /// The ACL file, if there is one.
    #[must_use]
    pub fn file(&self) -> Option<&Path> {
        Some(self.acl_file.as_path()).filter(|path| !path.as_os_str().is_empty())
    }
}

#[cfg(test)]
mod tests {
    use crate::Config;

    #[test]
    fn the_password_is_read_and_never_shown() {
        let shipped = include_str!("../../cluster-configs/three-nodes.toml");
        let edited = shipped.replace("# requirepass = \"\"", "requirepass = \"open sesame\"");
        let config = Config::parse(&edited, "t.toml").expect("a valid file");
        assert_eq!(config.access.requirepass.reveal(), "open sesame");
        assert!(!format!("{config:?}").contains("sesame"));
        assert_eq!(config.access.file(), None);
        let number = shipped.replace("# requirepass = \"\"", "requirepass = 271828");
        let error = Config::parse(&number, "t.toml").expect_err("no text").to_string();
        assert!(
            error.contains("text in quotes") && !error.contains("271828"),
            "{error}"
        );
    }
}
