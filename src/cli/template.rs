//! Sets keys in the text of a config file, keeping its comments, and writes the file.

use std::fs::{self, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

use toml::Value;

/// The text with a key of the first such section set: in place of its line, which may be commented out, or else at the section's end.
pub fn set(text: &str, section: &str, key: &str, value: impl Into<Value>) -> String {
    let mut lines: Vec<&str> = text.lines().collect();
    let (header, start, new) = (
        format!("[{section}]"),
        format!("{key} = "),
        format!("{key} = {}", value.into()),
    );
    let first = lines.iter().position(|line| *line == header).unwrap_or_else(|| {
        lines.push(&header);
        lines.len() - 1
    });
    let length = lines[first..].iter().take_while(|line| !line.is_empty()).count();
    let is_it = |at: &usize| lines[*at].trim_start_matches("# ").starts_with(&start);
    match (first..first + length).find(is_it) {
        Some(at) => lines[at] = &new,
        None => lines.insert(first + length, &new),
    }
    lines.join("\n") + "\n"
}

/// The text of a config file whose ports all take only TLS.
pub fn with_tls(text: &str) -> String {
    let ports = "ports = [\"client\", \"redis_cluster\", \"memcached\", \"admin\", \"peer\"]";
    let mut text = text.replace("# ports = []", ports);
    for key in ["certificate", "key", "authority"] {
        text = text.replace(&format!("\n# {key} = "), &format!("\n{key} = "));
    }
    text
}

/// Writes a file that doesn't exist yet, in a directory that may not exist either. Only the owner can read it if it `is_secret`.
pub fn write(path: &Path, text: &str, is_secret: bool) -> Result<(), String> {
    let dir = path.parent().unwrap_or(Path::new("."));
    let written = fs::create_dir_all(dir).and_then(|()| write_new(path, text, is_secret));
    written.map_err(|e| match e.kind() {
        io::ErrorKind::AlreadyExists => format!("{} exists already; remove it first", path.display()),
        _ => format!("cannot write {}: {e}", path.display()),
    })
}

fn write_new(path: &Path, text: &str, is_secret: bool) -> io::Result<()> {
    let mode = if is_secret { 0o600 } else { 0o666 };
    let mut options = OpenOptions::new();
    let mut file = options.write(true).create_new(true).mode(mode).open(path)?;
    file.write_all(text.as_bytes())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_replaces_its_example_in_its_own_section_only() {
        let text = "[a]\n# Why.\n# x = 1\n\n[b]\ny = 2\n";
        assert_eq!(set(text, "a", "x", "q"), "[a]\n# Why.\nx = \"q\"\n\n[b]\ny = 2\n");
        assert_eq!(
            set(text, "a", "y", 3),
            "[a]\n# Why.\n# x = 1\ny = 3\n\n[b]\ny = 2\n"
        );
        assert_eq!(set("", "c", "z", true), "[c]\nz = true\n");
    }
}
