//! Parses paths. Spaces may stand between any two tokens.
//!
//! ```text
//!  steps    = ( "." member | ".." ( member | bracket ) | "."? bracket )*
//!  member   = name | "*"
//!  bracket  = "[" ( "*" | string,… | integer,… | integer? ":" integer? ( ":" step? )? | "?" any ) "]"
//!  any      = all ( "||" all )*
//!  all      = test ( "&&" test )*
//!  test     = "(" any ")" | term ( comparison term )?
//!  term     = ( "@" | "$" ) member? steps | number | string | "true" | "false" | "null"
//! ```

use super::{Comparison, Filter, Step, Term};
use crate::json::{Parsed, quoted};
use quorate_base::limits::{JSON_FILTER_DEPTH_MAX, JSON_PATH_BYTES_MAX};
use quorate_base::{JSON_LIMIT, Reply};

/// Longer ones come first, since the shorter ones are their prefixes.
const COMPARISONS: [(&str, Comparison); 7] = [
    ("==", Comparison::Equal),
    ("!=", Comparison::Unequal),
    ("<=", Comparison::LessOrEqual),
    (">=", Comparison::GreaterOrEqual),
    ("=~", Comparison::Matches),
    ("<", Comparison::Less),
    (">", Comparison::Greater),
];

/// The steps of a path other than the root.
pub(super) fn steps(text: &[u8], is_legacy: bool) -> Result<Vec<Step>, Reply> {
    if text.len() > JSON_PATH_BYTES_MAX {
        return Err(Reply::err(format!(
            "{JSON_LIMIT} a path may have {JSON_PATH_BYTES_MAX} bytes, and this one has {}",
            text.len()
        )));
    }
    let text = std::str::from_utf8(text).map_err(|e| Reply::err(format!("ERR the path has {e}")))?;
    let mut parser = Parser {
        len: text.len(),
        rest: &text[usize::from(!is_legacy)..],
        depth: 0,
    };
    let steps = parser.steps()?;
    if steps.is_empty() || !parser.rest.is_empty() {
        return Err(parser.expected("`.name`, `..name` or `[`; other keys need the form [\"key\"]"));
    }
    Ok(steps)
}

struct Parser<'a> {
    len: usize,
    rest: &'a str,
    /// The filters and parentheses that are open.
    depth: usize,
}

impl<'a> Parser<'a> {
    fn expected(&self, what: &str) -> Reply {
        let at = self.len - self.rest.len();
        Reply::err(format!(
            "ERR Error occurred at position {at} of the path: expected {what}"
        ))
    }

    /// Skips spaces, and takes the token if it is next.
    fn takes(&mut self, token: &str) -> bool {
        self.rest = self.rest.trim_start_matches(' ');
        self.rest
            .strip_prefix(token)
            .map(|rest| self.rest = rest)
            .is_some()
    }

    fn take_while(&mut self, belongs: impl Fn(char) -> bool) -> &'a str {
        let len = self.rest.find(|c| !belongs(c)).unwrap_or(self.rest.len());
        let taken;
        (taken, self.rest) = self.rest.split_at(len);
        taken
    }

    fn need(&mut self, token: &str) -> Result<(), Reply> {
        if self.takes(token) {
            Ok(())
        } else {
            Err(self.expected(&format!("`{token}`")))
        }
    }

    fn steps(&mut self) -> Result<Vec<Step>, Reply> {
        let mut steps: Vec<Step> = self.member().into_iter().collect();
        loop {
            let descends = self.takes("..");
            steps.extend(descends.then_some(Step::Descendants));
            let has_dot = descends || self.takes(".");
            if self.takes("[") {
                steps.push(self.bracket()?);
                self.need("]")?;
            } else if has_dot {
                steps.push(self.member().ok_or_else(|| self.expected("a name, `*` or `[`"))?);
            } else {
                return Ok(steps);
            }
        }
    }

    fn member(&mut self) -> Option<Step> {
        if self.takes("*") {
            return Some(Step::All);
        }
        let name =
            self.take_while(|c| c.is_ascii_alphanumeric() || !c.is_ascii() || "-_`~+#%$^/:".contains(c));
        (!name.is_empty()).then(|| Step::Keys(vec![quoted(name)]))
    }

    fn bracket(&mut self) -> Result<Step, Reply> {
        if self.takes("*") {
            return Ok(Step::All);
        }
        if self.takes("?") {
            return self.any().map(Step::Filter);
        }
        if let Some(first) = self.string()? {
            let mut keys = vec![first];
            while self.takes(",") {
                keys.push(self.string()?.ok_or_else(|| self.expected("a key in quotes"))?);
            }
            return Ok(Step::Keys(keys));
        }
        let first = self.integer();
        if self.takes(":") {
            let end = self.integer();
            let step = self.takes(":").then(|| self.integer()).flatten().unwrap_or(1);
            let step = usize::try_from(step).ok().filter(|step| *step > 0);
            let step = step.ok_or_else(|| self.expected("a step above 0 before this"))?;
            return Ok(Step::Slice(first.unwrap_or(0), end.unwrap_or(i64::MAX), step));
        }
        let mut indexes =
            vec![first.ok_or_else(|| self.expected("an index, a slice, a key in quotes, `*` or `?`"))?];
        while self.takes(",") {
            indexes.push(self.integer().ok_or_else(|| self.expected("an index"))?);
        }
        Ok(Step::Indexes(indexes))
    }

    /// Saturates, since no array is that long.
    fn integer(&mut self) -> Option<i64> {
        let before = self.rest;
        let sign = if self.takes("-") { -1 } else { 1 };
        let digits = self.take_while(|c| c.is_ascii_digit());
        if digits.is_empty() || digits.len() > 1 && digits.starts_with('0') {
            self.rest = before;
            return None;
        }
        Some(sign * digits.parse().unwrap_or(i64::MAX))
    }

    /// Returns its canonical text. A backslash escapes only itself and the quote.
    fn string(&mut self) -> Result<Option<Vec<u8>>, Reply> {
        let Some(quote) = ["\"", "'"].into_iter().find(|quote| self.takes(quote)) else {
            return Ok(None);
        };
        let mut string = String::new();
        loop {
            string.push_str(self.take_while(|c| c != '\\' && !quote.starts_with(c)));
            let Some(rest) = self.rest.strip_prefix('\\') else {
                return self.need(quote).map(|()| Some(quoted(&string)));
            };
            self.rest = rest;
            let escaped = ["\\", quote]
                .into_iter()
                .find(|escaped| rest.starts_with(escaped));
            string.push_str(
                escaped.ok_or_else(|| self.expected("a backslash or the quote after a backslash"))?,
            );
            self.rest = &rest[1..];
        }
    }

    fn any(&mut self) -> Result<Filter, Reply> {
        self.depth += 1;
        if self.depth > JSON_FILTER_DEPTH_MAX {
            return Err(Reply::err(format!(
                "{JSON_LIMIT} the filters and parentheses of a path may be nested {JSON_FILTER_DEPTH_MAX} deep"
            )));
        }
        let (mut any, mut all) = (Vec::new(), vec![self.test()?]);
        loop {
            if self.takes("||") {
                any.push(Filter::All(std::mem::take(&mut all)));
            } else if !self.takes("&&") {
                break;
            }
            all.push(self.test()?);
        }
        any.push(Filter::All(all));
        self.depth -= 1;
        Ok(Filter::Any(any))
    }

    fn test(&mut self) -> Result<Filter, Reply> {
        if self.takes("(") {
            let inner = self.any()?;
            return self.need(")").map(|()| inner);
        }
        let left = self.term()?;
        Ok(
            match COMPARISONS.into_iter().find(|(token, _)| self.takes(token)) {
                Some((_, comparison)) => Filter::Compare(left, comparison, self.term()?),
                None => Filter::Exists(left),
            },
        )
    }

    fn term(&mut self) -> Result<Term, Reply> {
        if self.takes("@") {
            return self.steps().map(Term::Current);
        }
        if self.takes("$") {
            return self.steps().map(Term::Root);
        }
        if let Some(string) = self.string()? {
            return Parsed::of(&string).map(Term::Literal);
        }
        let before = self.rest;
        let word = self.take_while(|c| c.is_ascii_alphanumeric() || "+-.".contains(c));
        Parsed::of(word.as_bytes()).map(Term::Literal).map_err(|_| {
            self.rest = before;
            self.expected("`@`, `$`, a number, a string, true, false or null")
        })
    }
}
