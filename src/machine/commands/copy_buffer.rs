//! Copies keys and arguments with few allocations, which would otherwise cost more than most commands.

use std::fmt;

use bytes::{Bytes, BytesMut};
use serde::de::{DeserializeSeed, Error, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer};

/// Enough for all arguments of most commands.
const BUFFER_BYTES: usize = 128;
/// Most arguments for which memory is reserved before they are decoded. The length of damaged input may be anything.
const RESERVED_MAX: usize = 1 << 10;

/// Makes copies of which the short ones share a buffer. A copy that is kept therefore holds little more memory than its own.
#[derive(Debug, Default)]
pub struct Copies(BytesMut);

impl Copies {
    pub fn of(&mut self, bytes: &[u8]) -> Bytes {
        if bytes.len() > BUFFER_BYTES / 2 {
            return Bytes::copy_from_slice(bytes);
        }
        if bytes.len() > self.0.capacity() {
            self.0 = BytesMut::with_capacity(BUFFER_BYTES);
        }
        self.0.extend_from_slice(bytes);
        self.0.split().freeze()
    }
}

/// Decodes like `Vec<Bytes>`, into [`Copies`].
pub(super) struct Arguments(pub Vec<Bytes>);

impl<'de> Deserialize<'de> for Arguments {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Arguments, D::Error> {
        deserializer.deserialize_seq(Arguments(Vec::new()))
    }
}

impl<'de> Visitor<'de> for Arguments {
    type Value = Arguments;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a list of bytes")
    }

    fn visit_seq<A: SeqAccess<'de>>(mut self, mut list: A) -> Result<Arguments, A::Error> {
        let mut copies = Copies::default();
        self.0
            .reserve_exact(list.size_hint().unwrap_or(0).min(RESERVED_MAX));
        while let Some(argument) = list.next_element_seed(&mut copies)? {
            self.0.push(argument);
        }
        Ok(self)
    }
}

impl<'de> DeserializeSeed<'de> for &mut Copies {
    type Value = Bytes;

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<Bytes, D::Error> {
        deserializer.deserialize_bytes(self)
    }
}

impl Visitor<'_> for &mut Copies {
    type Value = Bytes;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("bytes")
    }

    fn visit_bytes<E: Error>(self, bytes: &[u8]) -> Result<Bytes, E> {
        Ok(self.of(bytes))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_base::codec;

    #[test]
    fn arguments_of_all_lengths_decode_as_they_were_encoded() {
        let all: Vec<Bytes> = (0..=200_u8).map(|len| vec![len; len.into()].into()).collect();
        let encoded = codec::encode(&all).expect("encodes");
        assert_eq!(codec::decode::<Arguments>(&encoded).expect("decodes").0, all);
        assert!(codec::decode::<Arguments>(&encoded[..encoded.len() - 1]).is_err());
    }
}
