//! Decodes the text of a status reply. Most are `OK`, which then needs no memory, nor does any of its copies.

use std::borrow::Cow;
use std::fmt;

use serde::de::{Deserializer, Error, Visitor};

struct Status;

impl Visitor<'_> for Status {
    type Value = Cow<'static, str>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a string")
    }

    fn visit_str<E: Error>(self, text: &str) -> Result<Self::Value, E> {
        Ok(if text == "OK" {
            Cow::Borrowed("OK")
        } else {
            Cow::Owned(text.into())
        })
    }
}

pub(super) fn read<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Cow<'static, str>, D::Error> {
    deserializer.deserialize_str(Status)
}
