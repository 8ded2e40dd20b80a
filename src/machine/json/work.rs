//! Limits what one command may do with documents. It counts steps instead of time, so that all replicas stop at the same point.

use super::{Element, Type};
use quorate_base::limits::{JSON_BYTES_MAX, JSON_DEPTH_MAX, JSON_STEPS_MAX, REPLIES_BYTES_MAX};
use quorate_base::{JSON_LIMIT, Reply};

/// Bytes that are scanned in one step.
const STEP_BYTES: usize = 16;
/// A search in an object or array scans about this much at most, however large that is.
const SCANNED_BYTES_MAX: usize = 2 << 10;

#[derive(Debug, Default)]
pub(crate) struct Work {
    pub(super) steps: usize,
    replied: usize,
}

impl Work {
    pub(crate) fn take(&mut self, steps: usize) -> Result<(), Reply> {
        self.steps = self.steps.saturating_add(steps);
        if self.steps > JSON_STEPS_MAX {
            return Err(Reply::err(format!(
                "{JSON_LIMIT} the command needs more than {JSON_STEPS_MAX} steps, so nothing was changed. Use a narrower path, or \
                 divide the document"
            )));
        }
        Ok(())
    }

    /// Counts that an element is found, or searched in.
    pub(crate) fn visit(&mut self, element: &Element<'_>) -> Result<(), Reply> {
        let scanned = match element.kind() {
            Type::String => element.bytes() / 4,
            _ => element.bytes().min(SCANNED_BYTES_MAX),
        };
        self.take(2 + (element.key().len() + scanned) / STEP_BYTES)
    }

    /// Counts bytes of the reply, before they are written.
    pub(crate) fn reply(&mut self, bytes: usize) -> Result<(), Reply> {
        self.replied = self.replied.saturating_add(bytes);
        if self.replied > REPLIES_BYTES_MAX {
            return Err(Reply::too_large(REPLIES_BYTES_MAX));
        }
        Ok(())
    }
}

pub(super) fn check_size(bytes: usize) -> Result<(), Reply> {
    if bytes > JSON_BYTES_MAX {
        return Err(Reply::err(format!(
            "{JSON_LIMIT} the document would have more than {JSON_BYTES_MAX} bytes, so nothing was changed. Divide it among several keys"
        )));
    }
    Ok(())
}

/// Redis has the same limit, so a transaction goes on after this error.
pub(crate) fn too_deep() -> Reply {
    Reply::err(format!(
        "ERR recursion limit exceeded: objects and arrays may be nested {JSON_DEPTH_MAX} deep"
    ))
}
