//! Work that can be stopped: a count of its steps, and the search for plain text.

/// Steps between two checks whether to stop.
const LOOK_EVERY: usize = 10_000;
/// Bytes that are searched, compared or copied in one step.
pub(crate) const BYTES_A_STEP: usize = 64;

/// Why there is no result.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Fault {
    /// The function passed to [`Steps::new`] returned true.
    Stopped,
    /// The result would be too long.
    TooLong,
    /// The pattern or the replacement is wrong, for this reason.
    Wrong(&'static str),
}

/// Counts steps, and asks at times whether to stop.
pub(crate) struct Steps<'a> {
    left: usize,
    stop: &'a dyn Fn() -> bool,
}

impl<'a> Steps<'a> {
    pub(crate) fn new(stop: &'a dyn Fn() -> bool) -> Steps<'a> {
        Steps {
            left: LOOK_EVERY,
            stop,
        }
    }

    #[inline]
    pub(crate) fn take(&mut self, steps: usize) -> Result<(), Fault> {
        if steps < self.left {
            self.left -= steps;
            return Ok(());
        }
        self.look()
    }

    #[cold]
    fn look(&mut self) -> Result<(), Fault> {
        self.left = LOOK_EVERY;
        if (self.stop)() {
            Err(Fault::Stopped)
        } else {
            Ok(())
        }
    }

    /// Finds the first occurrence of `wanted` that begins at `from` or later.
    pub(crate) fn search(&mut self, text: &[u8], wanted: &[u8], from: usize) -> Result<Option<usize>, Fault> {
        let (Some(first), Some(last)) = (wanted.first(), wanted.last()) else {
            return Ok(Some(from));
        };
        // The last byte for each place where `wanted` may begin.
        let Some(lasts) = text.get(from + wanted.len() - 1..) else {
            return Ok(None);
        };
        let fits = |(a, b): (&u8, &u8)| u8::from(a == first) & u8::from(b == last);
        let chunks = text[from..].chunks(BYTES_A_STEP).zip(lasts.chunks(BYTES_A_STEP));
        for (chunk, (firsts, lasts)) in chunks.enumerate() {
            self.take(1)?;
            // Without a branch for each byte, the compiler compares many at once.
            if firsts.iter().zip(lasts).map(fits).fold(0, |any, fits| any | fits) == 0 {
                continue;
            }
            for (at, pair) in firsts.iter().zip(lasts).enumerate() {
                if fits(pair) == 1 {
                    self.take(1 + wanted.len() / BYTES_A_STEP)?;
                    let at = from + chunk * BYTES_A_STEP + at;
                    if text[at..].starts_with(wanted) {
                        return Ok(Some(at));
                    }
                }
            }
        }
        Ok(None)
    }
}

#[cfg(test)]
mod tests {
    use super::{Fault, Steps};

    #[test]
    fn plain_text_is_found_wherever_it_is() {
        let found = |text: &str, wanted: &str, from| {
            let mut steps = Steps::new(&|| false);
            steps.search(text.as_bytes(), wanted.as_bytes(), from)
        };
        for at in 0..200 {
            let text = "x-".repeat(at) + "x--x" + &"-x".repeat(at);
            assert_eq!(found(&text, "x--x", 0), Ok(Some(2 * at)));
            assert_eq!(found(&text, "x--x", 2 * at), Ok(Some(2 * at)));
            assert_eq!(found(&text, "x--x", 2 * at + 1), Ok(None));
            assert_eq!(found(&text, "", at), Ok(Some(at)));
        }
        assert_eq!(found("ab", "abc", 0), Ok(None));
        assert_eq!(found("ab", "b", 2), Ok(None));
    }

    #[test]
    fn a_search_for_plain_text_can_be_stopped() {
        let text = "a".repeat(1_000_000);
        let wanted = "a".repeat(100_000) + "ba";
        let mut steps = Steps::new(&|| true);
        let found = steps.search(text.as_bytes(), wanted.as_bytes(), 0);
        assert_eq!(found, Err(Fault::Stopped));
    }
}
