//! Matches patterns as `lstrlib.c` of Lua 5.1 does. But a match can be stopped while it backtracks, and it takes no stack, however many
//! items the pattern has.

use std::ops::Range;

use super::items::{end_of_item, is_in_set, stands_for};
use super::steps::{BYTES_A_STEP, Fault, Steps};

const CAPTURES_MAX: usize = 32;
/// Maximum number of items that a match can return to, to try them another way.
const CHOICES_MAX: usize = 1 << 18;
/// Steps in which an item is repeated before they are counted.
const RUN_STEPS: usize = 1_000;
/// `string.find` searches for a pattern without these characters as plain text.
const SPECIALS: &[u8] = b"^$*+?.([%-";

#[derive(Debug, Clone, Copy)]
enum Capture {
    /// The match hasn't come to the end of the capture yet.
    Open(usize),
    Position(usize),
    Text(usize, usize),
}

/// What a match has captured.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Captured<'a> {
    /// A position in the text. The first byte is at 1.
    Position(usize),
    Text(&'a [u8]),
}

/// A place in the text, and the item of the pattern to match there.
type MatchState = (usize, usize);

/// What to do if the rest of the pattern doesn't match.
#[derive(Debug, Clone, Copy)]
enum Choice {
    /// Repeat an item once less, so that the rest begins a byte earlier.
    Fewer { at: usize, least: usize, rest: usize },
    /// Repeat an item once more. It stands for the byte at `at`.
    More { at: usize, item: usize, end: usize },
    /// Forget the last capture.
    Uncapture,
    /// Open this capture again.
    Reopen(usize),
}

/// A text and a pattern to find in it.
pub(crate) struct Matcher<'a> {
    pub text: &'a [u8],
    pattern: &'a [u8],
    /// Matches begin only where the search begins.
    pub anchored: bool,
    /// Plain text with which all matches begin.
    beginning: &'a [u8],
    /// The captures of the last match are the first `captured` ones.
    captures: [Capture; CAPTURES_MAX],
    pub captured: usize,
    choices: Vec<Choice>,
    pub steps: Steps<'a>,
}

impl<'a> Matcher<'a> {
    /// With `anchors`, a `^` at the beginning of the pattern is an anchor.
    pub(crate) fn new(text: &'a [u8], pattern: &'a [u8], anchors: bool, steps: Steps<'a>) -> Matcher<'a> {
        let pattern = terminated(pattern);
        let anchored = pattern.strip_prefix(b"^").filter(|_| anchors);
        let pattern = anchored.unwrap_or(pattern);
        Matcher {
            text,
            pattern,
            anchored: anchored.is_some(),
            beginning: beginning(pattern),
            captures: [Capture::Open(0); CAPTURES_MAX],
            captured: 0,
            choices: Vec::new(),
            steps,
        }
    }

    /// Finds the first match that begins at `from` or later.
    pub(crate) fn find(&mut self, mut from: usize) -> Result<Option<Range<usize>>, Fault> {
        while from <= self.text.len() {
            if !self.text[from..].starts_with(self.beginning) {
                if self.anchored {
                    break;
                }
                let next = self.steps.search(self.text, self.beginning, from)?;
                let Some(next) = next else {
                    break;
                };
                from = next;
            }
            if let Some(to) = self.end_of_match(from)? {
                return Ok(Some(from..to));
            }
            if self.anchored {
                break;
            }
            from += 1;
        }
        Ok(None)
    }

    /// A capture of the last match, `found`. In a pattern without captures, the first one is the whole match.
    pub(crate) fn capture(&self, index: usize, found: &Range<usize>) -> Result<Captured<'a>, Fault> {
        match self.captures[..self.captured].get(index) {
            None if index == 0 => Ok(Captured::Text(&self.text[found.clone()])),
            None => Err(Fault::Wrong("invalid capture index")),
            Some(Capture::Open(_)) => Err(Fault::Wrong("unfinished capture")),
            Some(Capture::Position(at)) => Ok(Captured::Position(at + 1)),
            Some(Capture::Text(from, to)) => Ok(Captured::Text(&self.text[*from..*to])),
        }
    }

    /// Matches the pattern at `from`, where its beginning has been found. Returns where the match ends.
    fn end_of_match(&mut self, from: usize) -> Result<Option<usize>, Fault> {
        self.captured = 0;
        self.choices.clear();
        let mut place = (from + self.beginning.len(), self.beginning.len());
        while place.1 < self.pattern.len() {
            let next = match self.item(place)? {
                None => self.other_way()?,
                next => next,
            };
            let Some(next) = next else {
                return Ok(None);
            };
            place = next;
        }
        Ok(Some(place.0))
    }

    /// Matches one item of the pattern. Returns where to go on, or `None` if the item doesn't match.
    fn item(&mut self, (at, item): MatchState) -> Result<Option<MatchState>, Fault> {
        self.steps.take(1)?;
        let next = self.pattern.get(item + 1).copied().unwrap_or(0);
        match (self.pattern[item], next) {
            (b'(', b')') => self.open(Capture::Position(at), (at, item + 2)),
            (b'(', _) => self.open(Capture::Open(at), (at, item + 1)),
            (b')', _) => self.close((at, item + 1)),
            (b'%', b'b') => self.balanced((at, item + 2)),
            (b'%', b'f') => self.frontier((at, item + 2)),
            (b'%', digit @ b'0'..=b'9') => self.same_again(digit, (at, item + 2)),
            (b'$', 0) => Ok((at == self.text.len()).then_some((at, item + 1))),
            _ => self.repeated((at, item)),
        }
    }

    /// Returns to the last choice and decides otherwise. `None` if none is left: there is no match.
    fn other_way(&mut self) -> Result<Option<MatchState>, Fault> {
        while let Some(choice) = self.choices.last_mut() {
            match choice {
                Choice::Fewer { at, least, rest } => {
                    *at -= 1;
                    let next = (*at, *rest);
                    if at == least {
                        self.choices.pop();
                    }
                    return Ok(Some(next));
                }
                Choice::More { at, item, end } => {
                    *at += 1;
                    let next = (*at, *end + 1);
                    let item = &self.pattern[*item..*end];
                    self.steps.take(item.len())?;
                    if !self.text.get(*at).is_some_and(|byte| stands_for(item, *byte)) {
                        self.choices.pop();
                    }
                    return Ok(Some(next));
                }
                Choice::Uncapture => self.captured -= 1,
                Choice::Reopen(index) => {
                    let capture = &mut self.captures[*index];
                    if let Capture::Text(from, _) = *capture {
                        *capture = Capture::Open(from);
                    }
                }
            }
            self.choices.pop();
        }
        Ok(None)
    }

    fn choose(&mut self, choice: Choice) -> Result<(), Fault> {
        if self.choices.len() == CHOICES_MAX {
            return Err(Fault::Wrong("pattern too complex"));
        }
        self.choices.push(choice);
        Ok(())
    }

    fn open(&mut self, capture: Capture, next: MatchState) -> Result<Option<MatchState>, Fault> {
        let free = self.captures.get_mut(self.captured);
        *free.ok_or(Fault::Wrong("too many captures"))? = capture;
        self.captured += 1;
        self.choose(Choice::Uncapture)?;
        Ok(Some(next))
    }

    fn close(&mut self, next: MatchState) -> Result<Option<MatchState>, Fault> {
        let captures = self.captures[..self.captured].iter_mut().enumerate().rev();
        for (index, capture) in captures {
            if let Capture::Open(from) = *capture {
                *capture = Capture::Text(from, next.0);
                self.choose(Choice::Reopen(index))?;
                return Ok(Some(next));
            }
        }
        Err(Fault::Wrong("invalid pattern capture"))
    }

    /// `%1` to `%9`: the text of a capture once more.
    fn same_again(&mut self, digit: u8, (at, item): MatchState) -> Result<Option<MatchState>, Fault> {
        let index = usize::from(digit).checked_sub(usize::from(b'1'));
        let capture = index.and_then(|index| self.captures[..self.captured].get(index));
        match capture {
            None | Some(Capture::Open(_)) => Err(Fault::Wrong("invalid capture index")),
            Some(Capture::Position(_)) => Ok(None),
            Some(Capture::Text(from, to)) => {
                let text = &self.text[*from..*to];
                self.steps.take(text.len() / BYTES_A_STEP)?;
                let same = self.text[at..].starts_with(text);
                Ok(same.then_some((at + text.len(), item)))
            }
        }
    }

    /// `%bxy`: from an `x` to the `y` that closes it.
    fn balanced(&mut self, (at, item): MatchState) -> Result<Option<MatchState>, Fault> {
        let Some([opening, closing]) = self.pattern.get(item..item + 2) else {
            return Err(Fault::Wrong("unbalanced pattern"));
        };
        if self.text.get(at) != Some(opening) {
            return Ok(None);
        }
        let mut depth = 1_usize;
        for (at, byte) in self.text.iter().enumerate().skip(at + 1) {
            self.steps.take(1)?;
            if byte == closing {
                depth -= 1;
                if depth == 0 {
                    return Ok(Some((at + 1, item + 2)));
                }
            } else if byte == opening {
                depth += 1;
            }
        }
        Ok(None)
    }

    /// `%f[set]`: between a byte that isn't in the set and one that is. Before and after the text is a zero byte.
    fn frontier(&mut self, (at, item): MatchState) -> Result<Option<MatchState>, Fault> {
        if self.pattern.get(item) != Some(&b'[') {
            return Err(Fault::Wrong("missing '[' after '%f' in pattern"));
        }
        let end = end_of_item(self.pattern, item)?;
        self.steps.take(end - item)?;
        let before = at.checked_sub(1).map_or(0, |before| self.text[before]);
        let after = self.text.get(at).copied().unwrap_or(0);
        let set = &self.pattern[item..end];
        Ok((!is_in_set(before, set) && is_in_set(after, set)).then_some((at, end)))
    }

    /// An item that stands for one byte, with the `?`, `*`, `+` or `-` that may follow.
    fn repeated(&mut self, (at, item): MatchState) -> Result<Option<MatchState>, Fault> {
        let end = end_of_item(self.pattern, item)?;
        let one = &self.pattern[item..end];
        self.steps.take(one.len())?;
        let fits = self.text.get(at).is_some_and(|byte| stands_for(one, *byte));
        let most = at + usize::from(fits);
        let (least, most) = match self.pattern.get(end) {
            Some(b'+') if !fits => return Ok(None),
            Some(b'+') => (most, self.end_of_run(most, one)?),
            Some(b'*') if fits => (at, self.end_of_run(most, one)?),
            Some(b'*' | b'?') => (at, most),
            Some(b'-') => {
                if fits {
                    self.choose(Choice::More { at, item, end })?;
                }
                (at, at)
            }
            _ => return Ok(fits.then_some((most, end))),
        };
        let rest = end + 1;
        if most > least {
            let at = most;
            self.choose(Choice::Fewer { at, least, rest })?;
        }
        Ok(Some((most, rest)))
    }

    /// Returns where the bytes end that begin at `at` and that this item stands for.
    fn end_of_run(&mut self, mut at: usize, item: &[u8]) -> Result<usize, Fault> {
        loop {
            let rest = &self.text[at..];
            let some = &rest[..rest.len().min(1 + RUN_STEPS / item.len())];
            let run = some.iter().take_while(|byte| stands_for(item, **byte)).count();
            self.steps.take(run * item.len())?;
            at += run;
            if run < some.len() || run == rest.len() {
                return Ok(at);
            }
        }
    }
}

/// The pattern as C sees it: up to its first zero byte.
fn terminated(pattern: &[u8]) -> &[u8] {
    let end = pattern.iter().position(|byte| *byte == 0);
    &pattern[..end.unwrap_or(pattern.len())]
}

/// True if `string.find` searches for the pattern as plain text.
pub(crate) fn is_plain(pattern: &[u8]) -> bool {
    !terminated(pattern).iter().any(|byte| SPECIALS.contains(byte))
}

/// The plain text at the beginning of a pattern.
fn beginning(pattern: &[u8]) -> &[u8] {
    let end = pattern
        .iter()
        .position(|byte| *byte == b')' || SPECIALS.contains(byte));
    let end = end.unwrap_or(pattern.len());
    match pattern.get(end) {
        // The character before it may be absent.
        Some(b'*' | b'+' | b'?' | b'-') => &pattern[..end.saturating_sub(1)],
        _ => &pattern[..end],
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::{CHOICES_MAX, Captured, Fault, Matcher, Steps};

    /// The first match as `first last|capture|…` with its positions, `-` if there is none, or the error.
    fn found(text: &[u8], pattern: &[u8]) -> String {
        let mut matcher = Matcher::new(text, pattern, true, Steps::new(&|| false));
        let found = match matcher.find(0) {
            Ok(Some(found)) => found,
            Ok(None) => return "-".to_owned(),
            Err(fault) => return format!("{fault:?}"),
        };
        let mut shown = vec![format!("{} {}", found.start + 1, found.end)];
        for index in 0..matcher.captured {
            shown.push(match matcher.capture(index, &found) {
                Ok(Captured::Position(at)) => at.to_string(),
                Ok(Captured::Text(text)) => text.escape_ascii().to_string(),
                Err(fault) => return format!("{fault:?}"),
            });
        }
        shown.join("|")
    }

    #[test]
    fn patterns_match_as_in_lua() {
        // The results are those of Lua 5.1.5.
        let cases: &[(&[u8], &[u8], &str)] = &[
            (b"hello world", b"o w", "5 7"),
            (b"hello world", b"l+", "3 4"),
            (b"hello", b"l-o", "3 5"),
            (b"hello", b"(h)(.)(%a+)", "1 5|h|e|llo"),
            (b"key = value", b"^(%w+)%s*=%s*(%w+)$", "1 11|key|value"),
            (b"hello", b"()ll()", "3 4|3|5"),
            (b"hello", b"xl*", "-"),
            (b"hello", b"^ello", "-"),
            (b"a^b$c", b"^a^b$c", "1 5"),
            (b"f(a(b)c)d", b"%b()", "2 8"),
            (b"((", b"%b()", "-"),
            (b"THE (quick) fox", b"%f[%a]%a+%f[%A]", "1 3"),
            (b"THE (quick) fox", b"%((%a+)%)", "5 11|quick"),
            (b"end", b"%f[%z]", "4 3"),
            (b"\"it's\" 'x'", b"([\"'])(.-)%1", "1 6|\\\"|it\\'s"),
            (b"2024-05-17", b"(%d+)-(%d+)-(%d+)", "1 10|2024|05|17"),
            (b"a]b-c", b"[]-]+", "2 2"),
            (b"a-c", b"[a%-]+", "1 2"),
            (b"x^y", b"[x^]+", "1 2"),
            (b"abc123", b"[^%a]+", "4 6"),
            (b"tab\there", b"%c", "4 4"),
            (b"a\0b", b"%z", "2 2"),
            (b"caf\xc3\xa9", b"%a+", "1 3"),
            (b"caf\xc3\xa9", b"[\x80-\xff]+", "4 5"),
            (b"aaa", b"a-", "1 0"),
            (b"aaa", b"a-$", "1 3"),
            (b"aaab", b"a*ab", "1 4"),
            (b"aaab", b"a?a?a?a?b", "1 4"),
            (b"", b".*", "1 0"),
            (b"abab", b"(ab)%1", "1 4|ab"),
            (b"a", b"()%1", "-"),
            (b"ab", b"(a(b))", "1 2|ab|b"),
            (b"*a", b"*a", "1 2"),
            // The pattern ends at the zero byte.
            (b"a\0b", b"a\0c", "1 1"),
        ];
        for (text, pattern, wanted) in cases {
            let shown = pattern.escape_ascii();
            assert_eq!(found(text, pattern), *wanted, "{shown}");
        }
    }

    #[test]
    fn wrong_patterns_give_luas_errors() {
        let many = "()".repeat(33);
        for (pattern, wanted) in [
            ("%", "malformed pattern (ends with '%')"),
            ("[a", "malformed pattern (missing ']')"),
            ("[]", "malformed pattern (missing ']')"),
            ("[%", "malformed pattern (missing ']')"),
            ("(a", "unfinished capture"),
            ("a)", "invalid pattern capture"),
            ("%1", "invalid capture index"),
            ("(a%1)", "invalid capture index"),
            ("%0", "invalid capture index"),
            ("%bx", "unbalanced pattern"),
            ("%fa", "missing '[' after '%f' in pattern"),
            (&many, "too many captures"),
        ] {
            assert_eq!(found(b"a", pattern.as_bytes()), format!("Wrong({wanted:?})"));
        }
        // An error that the match doesn't reach is none.
        assert_eq!(found(b"a", b"b%"), "-");
    }

    #[test]
    fn a_match_without_end_can_be_stopped() {
        let long = "a".repeat(100_000);
        let optional = format!("{}{}b", "a?".repeat(30), "a".repeat(30));
        let set = format!("[{}]-b", "x".repeat(100_000));
        for (text, pattern) in [
            (&long[..30], optional.as_str()),
            (&long, ".-.-.-b"),
            (&long, ".*.*.*b"),
            (&long, "(a*)(a*)%1%2b"),
            (&long, &set),
            (&long, "%f[^a]a*%f[^a]b"),
            (&"(".repeat(1_000_000), "%b()"),
        ] {
            let looks = Cell::new(0);
            let stop = || {
                looks.set(looks.get() + 1);
                looks.get() == 3
            };
            let mut matcher = Matcher::new(text.as_bytes(), pattern.as_bytes(), true, Steps::new(&stop));
            assert_eq!(matcher.find(0), Err(Fault::Stopped));
            assert_eq!(looks.get(), 3);
        }
    }

    #[test]
    fn long_patterns_take_no_stack() {
        let run = || {
            let text = "a".repeat(100_000);
            for item in ["a?", "a*", "a-", "(a", "[a]?"] {
                let pattern = item.repeat(100_000) + "$";
                let wanted = match item {
                    "(a" => "Wrong(\"too many captures\")",
                    _ => "1 100000",
                };
                assert_eq!(found(text.as_bytes(), pattern.as_bytes()), wanted, "{item}");
            }
            let pattern = "a-".repeat(CHOICES_MAX + 1);
            let wanted = "Wrong(\"pattern too complex\")";
            assert_eq!(found(b"a", pattern.as_bytes()), wanted);
        };
        let thread = std::thread::Builder::new().stack_size(2 << 20);
        let ended = thread.spawn(run).map(std::thread::JoinHandle::join);
        assert!(ended.is_ok_and(|ended| ended.is_ok()));
    }
}
