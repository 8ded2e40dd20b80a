//! Who a command is for the cluster: `--user`, and its password, which never comes from an argument, because other users of the machine see
//! those.

use std::io;
use std::path::{Path, PathBuf};

use clap::Args;
use quorate::client::Credentials;

/// The environment variable with the password.
pub const PASSWORD: &str = "QUORATE_PASSWORD";

#[derive(Debug, Clone, Default, Args)]
pub struct UserOptions {
    /// ACL user to authenticate as, if the cluster has passwords.
    ///
    /// The password is the first line of --password-file, or else the environment variable `QUORATE_PASSWORD`, or else you are asked for
    /// it. With a password and no --user, the user is `default`.
    #[arg(long, global = true, env = "QUORATE_USER", value_name = "NAME")]
    user: Option<String>,
    /// A file with the user's password in its first line.
    #[arg(long, global = true, env = "QUORATE_PASSWORD_FILE", value_name = "FILE")]
    password_file: Option<PathBuf>,
}

impl UserOptions {
    /// The user and the password. `None`: neither is given. `named` is the user in an address, for whom --user can stand in.
    ///
    /// # Errors
    /// Text for the user: the password can't be read.
    pub fn credentials(&self, named: Option<&str>) -> Result<Option<Credentials>, String> {
        let given = self.user.as_deref().or(named);
        let file = self
            .password_file
            .as_deref()
            .map(|file| ("--password-file", file));
        credentials(given, file, PASSWORD)
    }
}

/// A user, and the password from a file that an option names, from an environment variable, or from the terminal. `None`: neither is given.
///
/// # Errors
/// Text for the user: the password can't be read.
pub fn credentials(
    given: Option<&str>,
    file: Option<(&str, &Path)>,
    variable: &str,
) -> Result<Option<Credentials>, String> {
    let user = given.unwrap_or("default");
    let password = if let Some((option, file)) = file {
        first_line(file).map_err(|e| format!("{option} {}: {e}", file.display()))?
    } else if let Ok(password) = std::env::var(variable) {
        password
    } else if given.is_some() {
        let told = rpassword::prompt_password(format!("Password of {user}: "));
        told.map_err(|e| {
            format!("cannot prompt for the password ({e}): set {variable}, or pass a password file")
        })?
    } else {
        return Ok(None);
    };
    Ok(Some(Credentials::new(user, password)))
}

pub fn first_line(file: &Path) -> io::Result<String> {
    let text = std::fs::read_to_string(file)?;
    let text = text.strip_prefix('\u{feff}').unwrap_or(&text);
    Ok(text.lines().next().unwrap_or_default().into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_password_is_the_first_line_of_its_file() {
        let dir = tempfile::tempdir().expect("a directory can be made");
        let file = dir.path().join("password");
        std::fs::write(&file, "open sesame\n").expect("it can be written");
        let options = UserOptions {
            user: Some("ann".into()),
            password_file: Some(file),
        };
        let credentials = options.credentials(None).expect("it can be read");
        assert_eq!(credentials, Some(Credentials::new("ann", "open sesame")));
        assert!(!format!("{credentials:?}").contains("sesame"));
    }
}
