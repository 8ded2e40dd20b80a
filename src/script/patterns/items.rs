//! The items of a pattern that stand for one byte: characters, classes such as `%d`, and sets such as `[^a-z]`.

use super::steps::Fault;

/// Returns where the item that begins at `item` ends. `repeated` characters after it are not part of it.
pub(crate) fn end_of_item(pattern: &[u8], item: usize) -> Result<usize, Fault> {
    let mut end = item + 1;
    match pattern[item] {
        b'%' if end == pattern.len() => return Err(Fault::Wrong("malformed pattern (ends with '%')")),
        b'%' => return Ok(end + 1),
        b'[' => end += usize::from(pattern.get(end) == Some(&b'^')),
        _ => return Ok(end),
    }
    // A `]` at the beginning belongs to the set.
    loop {
        match pattern.get(end) {
            None => return Err(Fault::Wrong("malformed pattern (missing ']')")),
            Some(b'%') => end += 2,
            Some(_) => end += 1,
        }
        if pattern.get(end) == Some(&b']') {
            return Ok(end + 1);
        }
    }
}

/// Whether the item stands for the byte.
#[inline]
pub(crate) fn stands_for(item: &[u8], byte: u8) -> bool {
    match item[0] {
        b'.' => true,
        b'%' => is_in_class(byte, item[1]),
        b'[' => is_in_set(byte, item),
        other => byte == other,
    }
}

/// Whether `%` with this letter stands for the byte. A capital letter is the opposite of a small one; other characters stand for themselves.
fn is_in_class(byte: u8, letter: u8) -> bool {
    let is = match letter.to_ascii_lowercase() {
        b'a' => byte.is_ascii_alphabetic(),
        b'c' => byte.is_ascii_control(),
        b'd' => byte.is_ascii_digit(),
        b'l' => byte.is_ascii_lowercase(),
        b'p' => byte.is_ascii_punctuation(),
        b's' => matches!(byte, b'\t'..=b'\r' | b' '),
        b'u' => byte.is_ascii_uppercase(),
        b'w' => byte.is_ascii_alphanumeric(),
        b'x' => byte.is_ascii_hexdigit(),
        b'z' => byte == 0,
        _ => return byte == letter,
    };
    is == letter.is_ascii_lowercase()
}

/// Whether a set, given with its brackets, has the byte.
pub(crate) fn is_in_set(byte: u8, set: &[u8]) -> bool {
    let last = set.len() - 1;
    let negated = set[1] == b'^';
    let mut at = 1 + usize::from(negated);
    while at < last {
        let found = if set[at] == b'%' {
            at += 1;
            is_in_class(byte, set[at])
        } else if set[at + 1] == b'-' && at + 2 < last {
            at += 2;
            (set[at - 2]..=set[at]).contains(&byte)
        } else {
            byte == set[at]
        };
        if found {
            return !negated;
        }
        at += 1;
    }
    negated
}
