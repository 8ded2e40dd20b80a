//! Expiries: relative or absolute in a client's command, absolute from the moment when the command runs.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::args::{Args, parse_i64};
use quorate_base::{Millis, Reply};

/// Takes the place of the current time, which a parser doesn't know, where Redis checks that a relative expiry doesn't
/// overflow. It is in the year 2100.
const LATEST_CLOCK_MS: i64 = 4_102_444_800_000;

/// A time as a command gives it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum ExpireWhen {
    /// Milliseconds after the log entry's time; may be negative.
    In(i64),
    /// Milliseconds since the Unix epoch; may be negative.
    At(i64),
}

/// What a command does to a key's expiry.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Expiry {
    Keep,
    Never,
    When(ExpireWhen),
}

impl ExpireWhen {
    /// The absolute time, where `now` is that of the log entry. A time before the epoch becomes the epoch: both are in the past.
    #[must_use]
    pub fn absolute(self, now: Millis) -> Millis {
        match self {
            ExpireWhen::In(delta) => now.saturating_add_signed(delta),
            ExpireWhen::At(at) => u64::try_from(at).unwrap_or(0),
        }
    }

    /// Parses a time in seconds or milliseconds.
    ///
    /// # Errors
    /// The time is not an integer, or doesn't fit into 63 bits as milliseconds.
    pub fn parse(text: &[u8], seconds: bool, absolute: bool, command: &str) -> Result<ExpireWhen, Reply> {
        let value = parse_i64(text).ok_or_else(Reply::not_an_integer)?;
        let invalid = || invalid(command);
        let value = if seconds {
            value.checked_mul(1000).ok_or_else(invalid)?
        } else {
            value
        };
        if absolute {
            return Ok(ExpireWhen::At(value));
        }
        value.checked_add(LATEST_CLOCK_MS).ok_or_else(invalid)?;
        Ok(ExpireWhen::In(value))
    }

    /// Like [`ExpireWhen::parse`], but the time must be positive (`SET`, `GETEX`, `SETEX`).
    ///
    /// # Errors
    /// Those of `parse`, and for zero and negative times.
    pub(crate) fn parse_positive(
        text: &[u8],
        seconds: bool,
        absolute: bool,
        command: &str,
    ) -> Result<Self, Reply> {
        if parse_i64(text).is_some_and(|value| value <= 0) {
            return Err(invalid(command));
        }
        Self::parse(text, seconds, absolute, command)
    }
}

/// An expiry option and its argument, which is parsed later: Redis checks all options before it parses any time.
#[derive(Debug, Clone, Copy)]
pub(crate) enum ExpiryOption<'a> {
    Keep,
    Persist,
    Time { unit: &'static str, text: &'a Bytes },
}

impl<'a> ExpiryOption<'a> {
    /// The option named `word`, with its argument from `args`. `flag` is the one without a time that the command has: `KEEPTTL` or
    /// `PERSIST`.
    ///
    /// # Errors
    /// The command has no such option, its argument is missing, or another one came `before`.
    pub(crate) fn take(
        word: &str,
        flag: &str,
        before: Option<Self>,
        args: &mut Args<'a>,
    ) -> Result<Self, Reply> {
        let mut time = |unit| args.value().map(|text| ExpiryOption::Time { unit, text });
        let option = match word {
            "EX" => time("EX")?,
            "PX" => time("PX")?,
            "EXAT" => time("EXAT")?,
            "PXAT" => time("PXAT")?,
            "KEEPTTL" if word == flag => ExpiryOption::Keep,
            "PERSIST" if word == flag => ExpiryOption::Persist,
            _ => return Err(Reply::syntax()),
        };
        if before.is_some_and(|before| !before.same(&option)) {
            return Err(Reply::syntax());
        }
        Ok(option)
    }

    /// Whether both are the same option. If so, the later one counts; different ones are a syntax error.
    fn same(&self, other: &Self) -> bool {
        use ExpiryOption as O;
        match (self, other) {
            (O::Keep, O::Keep) | (O::Persist, O::Persist) => true,
            (O::Time { unit: a, .. }, O::Time { unit: b, .. }) => a == b,
            _ => false,
        }
    }

    /// Parses the time.
    ///
    /// # Errors
    /// The time is not an integer, not positive, or too large.
    pub(crate) fn expiry(&self, command: &str) -> Result<Expiry, Reply> {
        match self {
            ExpiryOption::Keep => Ok(Expiry::Keep),
            ExpiryOption::Persist => Ok(Expiry::Never),
            ExpiryOption::Time { unit, text } => {
                let (seconds, absolute) = (unit.starts_with("EX"), unit.ends_with("AT"));
                Ok(Expiry::When(ExpireWhen::parse_positive(
                    text, seconds, absolute, command,
                )?))
            }
        }
    }
}

pub(super) fn invalid(command: &str) -> Reply {
    Reply::err(format!("ERR invalid expire time in '{command}' command"))
}
