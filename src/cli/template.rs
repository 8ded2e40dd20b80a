//! Sets keys in the text of a config file, and keeps its comments.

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
