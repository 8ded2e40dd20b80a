//! Password files, with lines of `host:port:database:user:password`. Read for each login, so a password can change while the relay runs.

use std::fs;
use std::io::{self, ErrorKind};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use super::socket::Host;

/// Lines for `localhost` also count for a socket in libpq's default directory, which is one of these on common systems.
const DEFAULT_SOCKETS: [&str; 2] = ["/var/run/postgresql", "/run/postgresql"];

pub(super) fn password(file: &Path, host: &Host, database: &str, user: &str) -> io::Result<Option<Vec<u8>>> {
    let metadata = match fs::metadata(file) {
        Err(e) if e.kind() == ErrorKind::NotFound => return Ok(None),
        metadata => metadata?,
    };
    if !metadata.is_file() {
        return Err(io::Error::other("it is not a plain file"));
    }
    if metadata.permissions().mode() & 0o077 != 0 {
        return Err(io::Error::other(
            "other users have access to it. Run chmod 600 on it",
        ));
    }
    let (text, port) = (fs::read(file)?, host.port.to_string());
    let alias = if DEFAULT_SOCKETS.contains(&host.name.as_str()) {
        "localhost"
    } else {
        &host.name
    };
    let lines = text
        .split(|byte| *byte == b'\n')
        .filter(|line| !line.starts_with(b"#"));
    let mut passwords = lines.filter_map(|line| {
        let line = line.strip_suffix(b"\r").unwrap_or(line);
        let line = after(line, &host.name).or_else(|| after(line, alias))?;
        Some(field([&port, database, user].into_iter().try_fold(line, after)?).0)
    });
    Ok(passwords.next().filter(|password| !password.is_empty()))
}

/// The rest of the line, if its first field matches.
fn after<'a>(line: &'a [u8], wanted: &str) -> Option<&'a [u8]> {
    let (value, rest) = field(line);
    rest.filter(|_| line.starts_with(b"*:") || value == wanted.as_bytes())
}

/// The first field without its escapes, and what follows its colon.
fn field(line: &[u8]) -> (Vec<u8>, Option<&[u8]>) {
    let (mut value, mut bytes) = (Vec::new(), line.iter());
    while let Some(byte) = bytes.next() {
        match byte {
            b':' => return (value, Some(bytes.as_slice())),
            b'\\' => value.push(*bytes.next().unwrap_or(byte)),
            _ => value.push(*byte),
        }
    }
    (value, None)
}
