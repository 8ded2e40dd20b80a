//! The one place that reads the text of a [`Reply::Error`]. Logs, snapshots and messages have such an error only as text, so the
//! beginnings here are part of the released encodings.
//!
//! Only the beginning of a text counts, since the rest may quote a client's keys and arguments. A script can reply with any text, so
//! the kind of its reply is no proof of what has happened.

use super::Reply;

pub(super) const TOO_LARGE: &str = "ERR the reply would have more than";
/// The start of the error for a key that is too long.
pub const LONG_KEY: &str = "ERR key exceeds the limit of";
/// The start of the error for a value that is too large to be packed or unpacked.
pub const LARGE_DUMP: &str = "ERR the value is too large for DUMP and RESTORE:";
/// The start of the errors for the limits of JSON documents and paths.
pub const JSON_LIMIT: &str = "ERR JSON limit exceeded:";
/// The starts of errors for limits. The following three constants tell the others.
const OVER_LIMIT: [&str; 7] = [
    TOO_LARGE,
    LONG_KEY,
    LARGE_DUMP,
    JSON_LIMIT,
    "ERR this read was not run",
    "ERR string exceeds maximum allowed size",
    "ERR Insufficient memory, transient memory for LCS",
];
/// Stands before a number.
pub(super) const LEFT_OUT: &str = "ERR a reply of ";
/// Stands behind `ERR` and a number.
const MANY_MEMBERS: &str = "members are more than fit into a reply";
/// Stands alone, or before the place in the script.
const SCRIPT_MEMORY: &str = "ERR not enough memory";

/// What an error reply means, as far as the server acts on it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ErrorKind {
    /// No effect; the same request may succeed soon.
    Temporary,
    /// No effect, because a disk is full.
    DiskFull,
    /// No effect, because memory is full.
    OutOfMemory,
    /// The request may have been executed.
    Unknown,
    /// Refused by a limit that Redis doesn't have, or that is higher there.
    OverLimit,
    /// `EXEC` had no effect. The text may quote the error that has caused that.
    Discarded,
    /// A key has changed since a transaction after `BEGIN` has read it. The whole transaction may succeed in another try.
    Conflict,
    /// `XACKCHECK` didn't find its entry pending.
    NotPending,
    /// A stream or its consumer group doesn't exist.
    NoGroup,
    UnknownSubcommand,
    WrongArity,
    /// Already a line of memcached's protocol.
    Memcached,
    Other,
}

impl ErrorKind {
    /// The kind of a whole error line.
    #[must_use]
    pub fn of(line: &str) -> ErrorKind {
        let Some((code, rest)) = line.split_once(' ') else {
            return ErrorKind::Other;
        };
        match code {
            "TRYAGAIN" | "ABORTED" | "CLUSTERDOWN" => ErrorKind::Temporary,
            "MISCONF" => ErrorKind::DiskFull,
            "OOM" => ErrorKind::OutOfMemory,
            "UNKNOWN" => ErrorKind::Unknown,
            "EXECABORT" => ErrorKind::Discarded,
            "CONFLICT" => ErrorKind::Conflict,
            "NOTPENDING" => ErrorKind::NotPending,
            "NOGROUP" => ErrorKind::NoGroup,
            "CLIENT_ERROR" | "SERVER_ERROR" => ErrorKind::Memcached,
            "ERR" if is_over_limit(line) => ErrorKind::OverLimit,
            "ERR" if rest.starts_with("unknown subcommand") => ErrorKind::UnknownSubcommand,
            "ERR" if rest.starts_with("wrong number") => ErrorKind::WrongArity,
            _ => ErrorKind::Other,
        }
    }
}

fn is_over_limit(line: &str) -> bool {
    let has_number_between = |start: &str, end: &str| {
        let parts = line.strip_prefix(start).and_then(|rest| rest.split_once(' '));
        parts.is_some_and(|(number, rest)| number.parse::<u64>().is_ok() && rest.starts_with(end))
    };
    OVER_LIMIT.iter().any(|start| line.starts_with(start))
        || has_number_between(LEFT_OUT, "bytes was left out")
        || has_number_between("ERR ", MANY_MEMBERS)
        || line
            .strip_prefix(SCRIPT_MEMORY)
            .is_some_and(|rest| rest.is_empty() || rest.starts_with(" script: "))
}

impl Reply {
    /// `None` if this is no error.
    #[must_use]
    #[inline]
    pub fn error_kind(&self) -> Option<ErrorKind> {
        match self {
            Reply::Error(line) => Some(ErrorKind::of(line)),
            _ => None,
        }
    }

    /// Whether a command was refused by a limit that Redis doesn't have. The commands that rely on it must not run.
    #[must_use]
    #[inline]
    pub fn is_over_limit(&self) -> bool {
        self.error_kind() == Some(ErrorKind::OverLimit)
    }

    /// Whether a script has ended with the error of `LOCKCHECK` or `XACKCHECK`. That may stand behind a position in the script.
    #[must_use]
    pub fn passes_on_failed_check(&self) -> bool {
        matches!(self, Reply::Error(line) if line.split(' ').any(|word| matches!(word, "LOCKLOST" | "NOTPENDING")))
    }

    /// As [`Reply::is_over_limit`], for shards under rules up to 4. They also count an error that quotes a name with the words of a limit.
    #[must_use]
    pub fn resembles_limit(&self) -> bool {
        let mut starts = OVER_LIMIT.iter().chain(&[LEFT_OUT, SCRIPT_MEMORY]);
        matches!(self, Reply::Error(line) if starts.any(|start| line.starts_with(start)) || line.contains(MANY_MEMBERS))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn released_texts_of_limits_are_recognized() {
        let mut left_out = Reply::Nil;
        left_out.fit(&mut 0, 9);
        let texts = [
            "ERR a reply of 16 bytes was left out: those to one request may have 9 in all",
            "ERR the reply would have more than 9 bytes, so nothing was executed. Ask for less at once, for example with COUNT",
            "ERR key exceeds the limit of 9 bytes",
            "ERR the value is too large for DUMP and RESTORE: x",
            "ERR JSON limit exceeded: x",
            "ERR this read was not run: x",
            "ERR string exceeds maximum allowed size (proto-max-bulk-len)",
            "ERR Insufficient memory, transient memory for LCS exceeds proto-max-bulk-len",
            "ERR 99 members are more than fit into a reply: 9 bytes",
            "ERR not enough memory",
            "ERR not enough memory script: f, on @user_function:1.",
        ];
        let replies = texts.map(Reply::err);
        assert_eq!(replies[..2], [left_out, Reply::too_large(9)]);
        for reply in replies {
            assert!(reply.is_over_limit() && reply.resembles_limit(), "{reply:?}");
        }
    }

    #[test]
    fn a_users_words_are_not_taken_for_a_limit() {
        for text in [
            "NOGROUP No such key '9 members are more than fit into a reply' or consumer group 'g'",
            "ERR a reply of the warehouse is missing",
            "ERR not enough memory cards in stock",
        ] {
            let reply = Reply::err(text);
            assert!(!reply.is_over_limit() && reply.resembles_limit(), "{text}");
        }
    }

    #[test]
    fn only_the_beginning_tells_the_kind() {
        for (line, kind) in [
            (
                "EXECABORT Transaction discarded because of: OOM x",
                ErrorKind::Discarded,
            ),
            ("NOTPENDING entry 1-0", ErrorKind::NotPending),
            ("NOGROUP No such key", ErrorKind::NoGroup),
            ("CLIENT_ERROR bad data chunk", ErrorKind::Memcached),
            ("ERR unknown subcommand 'x'", ErrorKind::UnknownSubcommand),
            ("ERR wrong number of arguments", ErrorKind::WrongArity),
            ("ERR unknown command 'OOM x'", ErrorKind::Other),
            ("OOMPH x", ErrorKind::Other),
        ] {
            assert_eq!(ErrorKind::of(line), kind, "{line}");
        }
    }
}
