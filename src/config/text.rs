//! Reads the text of a config file however it was saved, and finds keys in it for error messages.

/// The text of a file in UTF-8, or in UTF-16 with a byte-order mark, as Windows PowerShell saves it.
///
/// # Errors
/// The number of the first line that isn't text. A NUL, which TOML forbids, is the usual sign of UTF-16 without a mark.
pub(super) fn decode(bytes: &[u8]) -> Result<String, usize> {
    let (text, _, is_malformed) = encoding_rs::UTF_8.decode(bytes);
    match text.find(|c| c == '\0' || (is_malformed && c == char::REPLACEMENT_CHARACTER)) {
        Some(at) => Err(line_at(&text.as_bytes()[..at])),
        None => Ok(text.into_owned()),
    }
}

/// The number of the line that follows `before`.
fn line_at(before: &[u8]) -> usize {
    before.split(|byte| *byte == b'\n').count()
}

/// What a line of a config file is about.
struct Line<'a> {
    section: &'a str,
    /// Number of `[[node]]` sections up to here.
    nodes: usize,
    /// `None` for headers, comments and empty lines.
    key: Option<&'a str>,
}

fn lines(text: &str) -> impl Iterator<Item = Line<'_>> {
    let (mut section, mut nodes) = ("", 0);
    text.lines().map(move |line| {
        let line = line.trim();
        let mut key = None;
        if line.starts_with('[') {
            let name = line.trim_start_matches('[').split(']').next();
            section = name.unwrap_or_default().trim();
            nodes += usize::from(section == "node");
        } else if !line.starts_with('#') {
            key = line.split_once('=').map(|(key, _)| key.trim());
        }
        Line { section, nodes, key }
    })
}

/// Names the line at a byte of the text, and the key that it sets: `line 12: limits.connections`.
pub(super) fn place(text: &str, at: usize) -> String {
    let number = line_at(&text.as_bytes()[..at]);
    let line = lines(text).nth(number - 1);
    let words = line.map(|line| [Some(line.section), line.key]);
    let words: Vec<&str> = words.into_iter().flatten().flatten().collect();
    let name = words.join(".");
    let name = name.trim_matches('.');
    if name.is_empty() {
        format!("line {number}")
    } else {
        format!("line {number}: {name}")
    }
}

/// The number of the line that sets `key`, such as `limits.connections`. In a node's section only the last word of `key` counts, and
/// `node` is the section's index.
pub(super) fn line_of(text: &str, key: &str, node: Option<usize>) -> Option<usize> {
    let (section, name) = key.rsplit_once(['.', ' '])?;
    let is_it = |line: Line<'_>| {
        let right = match node {
            Some(index) => line.section == "node" && line.nodes == index + 1,
            None => line.section == section,
        };
        right && line.key == Some(name)
    };
    lines(text).position(is_it).map(|index| index + 1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_is_read_in_every_encoding_that_editors_and_shells_save() {
        let text = "name = \"Zürich\"\r\n";
        let units: Vec<u16> = text.encode_utf16().collect();
        let little: Vec<u8> = units.iter().flat_map(|unit| unit.to_le_bytes()).collect();
        let big: Vec<u8> = units.iter().flat_map(|unit| unit.to_be_bytes()).collect();
        let marked = |mark: &[u8], text: &[u8]| [mark, text].concat();
        for saved in [
            text.as_bytes().to_vec(),
            marked(b"\xef\xbb\xbf", text.as_bytes()),
            marked(b"\xff\xfe", &little),
            marked(b"\xfe\xff", &big),
        ] {
            assert_eq!(decode(&saved).as_deref(), Ok(text), "{saved:?}");
        }
        assert_eq!(decode(b""), Ok(String::new()));
    }

    #[test]
    fn the_first_line_that_is_no_text_is_named() {
        assert_eq!(decode(b"a = 1\n# Z\xfcrich\n"), Err(2));
        assert_eq!(decode(b"\xff\xfea\0\n\0\x00\xd8"), Err(2), "half a character");
        assert_eq!(decode(b"a\0\n\0"), Err(1), "UTF-16 without a mark");
        assert_eq!(decode(b"\xff\xfea\0b"), Err(1), "half a unit");
    }

    #[test]
    fn places_are_found_by_byte_and_by_key() {
        let text = "# [x]\na = 1\n[limits]\nb = 2\n\n[[node]]\nid = 1\n[[node]] # second\n  id = 2\n";
        let at = |word: &str| place(text, text.find(word).expect("it is there"));
        assert_eq!(at("1\n"), "line 2: a");
        assert_eq!(at("b ="), "line 4: limits.b");
        assert_eq!(at("[[node]] #"), "line 8: node");
        assert_eq!(place(text, 0), "line 1");
        assert_eq!(place(text, text.len()), "line 10");
        assert_eq!(line_of(text, "limits.b", None), Some(4));
        assert_eq!(line_of(text, "node 2: id", Some(1)), Some(9));
        assert_eq!(line_of(text, "limits.c", None), None);
    }
}
