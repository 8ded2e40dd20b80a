//! The options `INDENT`, `NEWLINE` and `SPACE` of `JSON.GET`.

use super::Work;
use super::scan::{Mark, marks};
use quorate_base::Reply;

#[derive(Debug, Default)]
pub(crate) struct Indentation<'a> {
    pub(crate) indent: &'a [u8],
    pub(crate) newline: &'a [u8],
    /// Follows each colon.
    pub(crate) space: &'a [u8],
}

impl Indentation<'_> {
    /// Adds the whitespace to a canonical text. Empty objects and arrays stay on one line.
    pub(crate) fn of(&self, text: Vec<u8>, work: &mut Work) -> Result<Vec<u8>, Reply> {
        if self.indent.is_empty() && self.newline.is_empty() && self.space.is_empty() {
            return Ok(text);
        }
        let (mut out, mut copied, mut depth) = (Vec::with_capacity(text.len() * 2), 0, 0);
        for (at, mark) in marks(&text) {
            depth = depth + usize::from(mark == Mark::Open) - usize::from(mark == Mark::Close);
            let (place, first, levels) = match mark {
                Mark::Open if matches!(text[at + 1], b']' | b'}') => continue,
                Mark::Close if matches!(text[at - 1], b'[' | b'{') => continue,
                Mark::Open | Mark::Comma => (at + 1, self.newline, depth),
                Mark::Close => (at, self.newline, depth),
                Mark::Key(key) => (at + key.len() + 1, self.space, 0),
            };
            work.reply(first.len() + levels * self.indent.len())?;
            out.extend_from_slice(&text[copied..place]);
            out.extend_from_slice(first);
            if !self.indent.is_empty() {
                (0..levels).for_each(|_| out.extend_from_slice(self.indent));
            }
            copied = place;
        }
        out.extend_from_slice(&text[copied..]);
        Ok(out)
    }
}
