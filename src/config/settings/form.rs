//! Converts the value of a setting between text and the number that a node keeps.

use quorate_base::memory::parse_bytes;
use quorate_base::protection::Protection;
use quorate_base::{Events, Policy};

/// Each pop is compared with all patterns.
const PATTERNS_BYTES_MAX: usize = 4096;

/// How a setting's value is parsed and shown.
#[derive(Debug, Clone, Copy)]
pub(super) enum Form {
    /// An integer between these bounds.
    Int(i64, i64),
    /// An integer that is moved between these bounds.
    Clamped(i64, i64),
    /// One of these words.
    Choice(&'static [&'static str]),
    Bytes,
    /// At least so many bytes.
    BytesFrom(u64),
    Policy,
    Events,
    Switch,
    /// Patterns with spaces between them. Its number says how many there are.
    Patterns,
    /// Databases and prefixes, kept like patterns.
    Protection,
}

impl Form {
    /// A text from which [`Form::read`] gives the same value.
    pub(crate) fn show(self, kept: u64) -> String {
        let text = self.show_as_redis(kept);
        match self {
            // Redis leaves out `n` beside `A`, although `A` doesn't include it.
            Form::Events if self.read(&text) != Ok(kept) => text + "n",
            _ => text,
        }
    }

    pub(crate) fn show_as_redis(self, kept: u64) -> String {
        match self {
            Form::Int(..) | Form::Clamped(..) => kept.cast_signed().to_string(),
            Form::Choice(words) => {
                let word = usize::try_from(kept).ok().and_then(|at| words.get(at));
                word.copied().unwrap_or_default().into()
            }
            Form::Patterns | Form::Protection => String::new(),
            Form::Bytes | Form::BytesFrom(_) => kept.to_string(),
            Form::Policy => Policy::from_code(kept).to_string(),
            Form::Events => Events::from_code(kept).to_string(),
            Form::Switch => if kept == 0 { "no" } else { "yes" }.into(),
        }
    }

    /// The errors are Redis's.
    pub(crate) fn read(self, text: &str) -> Result<u64, String> {
        match self {
            Form::Int(least, most) => {
                // Redis takes no plus sign and no leading zeros.
                let number = text
                    .parse::<i64>()
                    .ok()
                    .filter(|number| number.to_string() == text);
                let number = number.ok_or("argument couldn't be parsed into an integer")?;
                if (least..=most).contains(&number) {
                    Ok(number.cast_unsigned())
                } else {
                    Err(format!("argument must be between {least} and {most} inclusive"))
                }
            }
            Form::Clamped(least, most) => {
                let number = Form::Int(0, i32::MAX.into()).read(text)?.cast_signed();
                Ok(number.clamp(least, most).cast_unsigned())
            }
            Form::Choice(words) => {
                let place = words.iter().position(|word| word.eq_ignore_ascii_case(text));
                place.map(|at| at as u64).ok_or_else(|| {
                    let words = words.join(", ");
                    format!("argument(s) must be one of the following: {words}")
                })
            }
            Form::Patterns if text.len() > PATTERNS_BYTES_MAX => Err(format!(
                "argument must have at most {PATTERNS_BYTES_MAX} bytes: use fewer patterns, with wildcards"
            )),
            Form::Patterns => Ok(text.split_ascii_whitespace().count() as u64),
            Form::Protection => text.parse::<Protection>().and_then(|_| Form::Patterns.read(text)),
            Form::Bytes => parse_bytes(text).ok_or_else(|| "argument must be a memory value".into()),
            Form::BytesFrom(least) => Some(Form::Bytes.read(text)?)
                .filter(|bytes| *bytes >= least)
                .ok_or_else(|| format!("argument must be at least {least} bytes")),
            Form::Policy => text.parse::<Policy>().map(|policy| policy as u64),
            Form::Events => text.parse::<Events>().map(Events::code),
            Form::Switch => match text.to_ascii_lowercase().as_str() {
                "yes" => Ok(1),
                "no" => Ok(0),
                _ => Err("argument must be 'yes' or 'no'".into()),
            },
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shown_values_can_be_parsed() {
        let cases = [
            (Form::Int(-1, 9), "-1"),
            (Form::Bytes, "1024"),
            (Form::Policy, "volatile-ttl"),
            (Form::Events, "AKE"),
            (Form::Events, "AKEmn"),
            (Form::Switch, "yes"),
            (Form::Clamped(1, 500), "20"),
            (Form::Choice(&["everysec", "always", "no"]), "always"),
        ];
        for (form, text) in cases {
            let kept = form.read(text).expect(text);
            assert_eq!(form.show(kept), text);
        }
        assert_eq!(Form::Bytes.read("2kb"), Ok(2048));
        assert_eq!(Form::Clamped(1, 500).read("1000"), Ok(500));
        for (form, bad) in [
            (Form::Int(0, 9), "10"),
            (Form::Int(0, 9), "x"),
            (Form::Int(0, 9), "+1"),
            (Form::Bytes, "-1"),
            (Form::Policy, "lru"),
            (Form::Events, "?"),
            (Form::Switch, "maybe"),
            (Form::Clamped(1, 500), "-1"),
            (Form::Choice(&["always", "no"]), "never"),
        ] {
            assert!(form.read(bad).is_err(), "{bad}");
        }
    }
}
