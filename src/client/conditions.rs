//! The conditions of `EXEC`.

use bytes::Bytes;

use super::{Client, Request, Value};
use crate::error::{Error, Result};

/// What must be true of a key when a transaction commits. See [`Transaction::require`](super::Transaction::require).
#[derive(Debug, Clone, PartialEq, Eq)]
#[must_use]
pub struct Condition {
    word: &'static str,
    key: Bytes,
    value: Option<Bytes>,
}

impl Condition {
    fn new(word: &'static str, key: &[u8], value: Option<&[u8]>) -> Condition {
        Condition {
            word,
            key: Bytes::copy_from_slice(key),
            value: value.map(Bytes::copy_from_slice),
        }
    }

    /// `NX`: the key doesn't exist.
    pub fn absent(key: impl AsRef<[u8]>) -> Condition {
        Condition::new("NX", key.as_ref(), None)
    }

    /// `XX`: the key exists, with any type.
    pub fn exists(key: impl AsRef<[u8]>) -> Condition {
        Condition::new("XX", key.as_ref(), None)
    }

    /// `IFEQ`: the key is a string with this value.
    pub fn equals(key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> Condition {
        Condition::new("IFEQ", key.as_ref(), Some(value.as_ref()))
    }

    /// `IFNE`: the key doesn't exist, or is a string with another value.
    pub fn differs(key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> Condition {
        Condition::new("IFNE", key.as_ref(), Some(value.as_ref()))
    }
}

pub(super) fn exec_if(conditions: &[Condition]) -> Request {
    conditions.iter().fold(Request::read("EXEC"), |exec, one| {
        exec.arg((one.word, &one.key[..], one.value.as_deref()))
    })
}

impl Client {
    /// Whether all conditions hold now.
    pub(super) async fn hold(&self, conditions: &[Condition]) -> Result<bool> {
        let (multi, exec) = (Request::read("MULTI"), exec_if(conditions));
        Ok(self.send(&[&multi, &exec], false).await? != Value::Nil)
    }
}

const UNMET: &str = "a condition of the transaction doesn't hold";

impl Error {
    pub(super) fn unmet_condition() -> Error {
        Error::Aborted(UNMET.into())
    }

    /// True if a transaction had no effect because one of its [conditions](super::Transaction::require) didn't hold.
    #[must_use]
    pub fn is_unmet_condition(&self) -> bool {
        matches!(self, Error::Aborted(why) if why == UNMET)
    }
}
