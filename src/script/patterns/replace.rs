//! Replaces matches by a text that may contain captures, as `string.gsub` does.

use std::ops::Range;

use super::matcher::{Captured, Matcher};
use super::steps::{BYTES_A_STEP, Fault, Steps};

/// Replaces the first `most` matches. In `by`, `%0` stands for the match, and `%1` to `%9` for its captures. Returns the new text and the
/// number of matches.
///
/// # Errors
/// [`Fault::TooLong`] if the new text has more than `len_max` bytes.
pub(crate) fn replace(
    matcher: &mut Matcher<'_>,
    by: &[u8],
    most: usize,
    len_max: usize,
) -> Result<(Vec<u8>, usize), Fault> {
    let mut new = New {
        text: Vec::new(),
        len_max,
    };
    let (mut count, mut copied, mut from) = (0, 0, 0);
    while count < most
        && let Some(found) = matcher.find(from)?
    {
        count += 1;
        new.add(&mut matcher.steps, &matcher.text[copied..found.start])?;
        new.add_replacement(matcher, by, &found)?;
        copied = found.end;
        from = found.end + usize::from(found.is_empty());
        if matcher.anchored {
            break;
        }
    }
    new.add(&mut matcher.steps, &matcher.text[copied..])?;
    Ok((new.text, count))
}

struct New {
    text: Vec<u8>,
    len_max: usize,
}

impl New {
    fn add(&mut self, steps: &mut Steps<'_>, bytes: &[u8]) -> Result<(), Fault> {
        steps.take(1 + bytes.len() / BYTES_A_STEP)?;
        if self.text.len() + bytes.len() > self.len_max {
            return Err(Fault::TooLong);
        }
        self.text.extend_from_slice(bytes);
        Ok(())
    }

    fn add_replacement(
        &mut self,
        matcher: &mut Matcher<'_>,
        mut by: &[u8],
        found: &Range<usize>,
    ) -> Result<(), Fault> {
        while let Some(at) = by.iter().position(|byte| *byte == b'%') {
            self.add(&mut matcher.steps, &by[..at])?;
            // C finds a zero byte after the end.
            let letter = by.get(at + 1).copied().unwrap_or(0);
            let captured = match letter {
                b'0' => Captured::Text(&matcher.text[found.clone()]),
                b'1'..=b'9' => matcher.capture(usize::from(letter - b'1'), found)?,
                _ => Captured::Text(&[letter]),
            };
            match captured {
                Captured::Text(text) => self.add(&mut matcher.steps, text)?,
                Captured::Position(at) => self.add(&mut matcher.steps, at.to_string().as_bytes())?,
            }
            by = by.get(at + 2..).unwrap_or_default();
        }
        self.add(&mut matcher.steps, by)
    }
}

#[cfg(test)]
mod tests {
    use super::{Fault, Matcher, Steps, replace};

    #[test]
    fn matches_are_replaced_as_in_lua() {
        // The results are those of Lua 5.1.5.
        for (text, pattern, by, most, wanted) in [
            ("hello world", "o", "0", 9, "hell0 w0rld 2"),
            ("hello world", "%w+", "%0 %0", 1, "hello hello world 1"),
            ("hello world", "(%w+) (%w+)", "%2 %1", 9, "world hello 1"),
            ("abc", "%w", "%1%%", 9, "a%b%c% 3"),
            ("abc", "", "-", 9, "-a-b-c- 4"),
            ("abc", "%w*", "x", 9, "xx 2"),
            ("abc", "b*", "x", 9, "xaxxcx 4"),
            ("aaa", "^a", "b", 9, "baa 1"),
            ("aaa", "a", "b", 0, "aaa 0"),
            ("ab", "()b", "%1", 9, "a2 1"),
            ("a", "a", "%", 9, "\0 1"),
        ] {
            let mut matcher = Matcher::new(text.as_bytes(), pattern.as_bytes(), true, Steps::new(&|| false));
            let (new, count) = replace(&mut matcher, by.as_bytes(), most, 100).unwrap();
            let new = String::from_utf8(new).unwrap();
            assert_eq!(format!("{new} {count}"), wanted, "{pattern}");
        }
    }

    #[test]
    fn a_replacement_has_limits() {
        let text = "a".repeat(100_000);
        let replaced = |by: &str, stop: bool| {
            let stop = || stop;
            let mut matcher = Matcher::new(text.as_bytes(), b"(b*)", true, Steps::new(&stop));
            replace(&mut matcher, by.as_bytes(), usize::MAX, 1_000_000).map(|(_, count)| count)
        };
        assert_eq!(replaced("%2", false), Err(Fault::Wrong("invalid capture index")));
        assert_eq!(replaced(&"b".repeat(100_000), false), Err(Fault::TooLong));
        // Adds nothing to the text, but takes time.
        assert_eq!(replaced(&"%1".repeat(100_000), true), Err(Fault::Stopped));
    }
}
