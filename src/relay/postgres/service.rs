//! Service files, whose sections give names to sets of parameters.

use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

/// libpq has this directory compiled in. This is Debian's.
const SYSTEM_DIRECTORY: &str = "/etc/postgresql-common";

/// The parameters of a service, from the user's file or else from the system's.
pub(super) fn pairs(
    service: &str,
    home: Option<&Path>,
    variable: &impl Fn(&str) -> Option<String>,
) -> Result<Vec<(String, String)>, String> {
    let named = variable("PGSERVICEFILE").map(PathBuf::from);
    let own = named.clone().or_else(|| Some(home?.join(".pg_service.conf")));
    let system =
        Path::new(variable("PGSYSCONFDIR").as_deref().unwrap_or(SYSTEM_DIRECTORY)).join("pg_service.conf");
    for file in own.into_iter().chain([system]) {
        let text = match fs::read(&file) {
            Err(e) if e.kind() == ErrorKind::NotFound && named.as_ref() != Some(&file) => continue,
            read => read.map_err(|e| format!("cannot read the service file {}: {e}", file.display()))?,
        };
        let found = section(&String::from_utf8_lossy(&text), service);
        if let Some(pairs) = found.map_err(|why| format!("in the service file {}, {why}", file.display()))? {
            return Ok(pairs);
        }
    }
    Err("the service is not defined. Add it to ~/.pg_service.conf, or name its file in PGSERVICEFILE".into())
}

fn section(text: &str, service: &str) -> Result<Option<Vec<(String, String)>>, String> {
    let heading = format!("[{service}]");
    let mut lines = text.lines().map(str::trim_ascii).zip(1..);
    if !lines.any(|(line, _)| line.starts_with(&heading)) {
        return Ok(None);
    }
    let pair = |(line, number): (&str, usize)| match line.split_once('=') {
        _ if line.starts_with("ldap") => Err(format!("line {number} needs LDAP, which is not supported")),
        Some(("service", _)) => Err(format!("line {number} names another service")),
        Some((name, value)) if !name.contains(char::is_whitespace) => Ok((name.into(), value.into())),
        _ => Err(format!("line {number} must be NAME=VALUE, without spaces")),
    };
    let lines = lines.take_while(|(line, _)| !line.starts_with('['));
    lines
        .filter(|(line, _)| !line.is_empty() && !line.starts_with('#'))
        .map(pair)
        .collect::<Result<_, _>>()
        .map(Some)
}
