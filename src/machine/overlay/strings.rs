//! Changes parts of the strings of an [`Overlay`].

use std::sync::Arc;

use bytes::Bytes;

use super::{Base, Overlay};
use crate::values::{Chunks, Text, Value};

impl Overlay<'_> {
    /// Extends a string with zeros to at least `len` bytes, and overwrites the parts at these offsets, which must lie within it. The caller
    /// has looked up the key, and found a string or nothing.
    pub(crate) fn patch_str(&mut self, key: &Bytes, len: usize, parts: &[(usize, impl AsRef<[u8]>)]) {
        let found = match self.writes.keys.get(&key[..]) {
            Some(write) => write.as_ref().map(|(value, expires)| (value.view(), *expires)),
            None => self
                .kept(key)
                .filter(|it| self.finds(*it))
                .map(|it| (it.value(), it.expires())),
        };
        let text = found.and_then(|(value, _)| value.as_str()).unwrap_or_default();
        let (len, expires) = (len.max(text.len()), found.and_then(|(_, expires)| expires));
        if !Chunks::suit(len, self.rules()) {
            let mut bytes = Vec::with_capacity(len);
            bytes.extend_from_slice(&text.whole());
            bytes.resize(len, 0);
            for (at, part) in parts {
                bytes[*at..][..part.as_ref().len()].copy_from_slice(part.as_ref());
            }
            return self.put_str(key, &bytes, expires);
        }
        let patch = |chunks: &mut Chunks| {
            chunks.extend(len);
            for (at, part) in parts {
                chunks.write(*at, part.as_ref());
            }
        };
        if matches!((text, &self.base), (Text::Chunks(_), Base::Direct { .. })) {
            // A change of a copy would touch the reference counts of dozens of chunks.
            return self.edit_in_place(key, &mut |value| {
                let Value::Chunked(chunks) = value else {
                    unreachable!("expected chunks, found {value:?}")
                };
                patch(Arc::make_mut(chunks));
                true
            });
        }
        let mut chunks = text.to_chunks();
        patch(&mut chunks);
        self.put(key, Value::Chunked(chunks.into()), expires);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Rules;
    use crate::commands::parsed;
    use crate::keyspace::Keyspace;
    use crate::writes::write_key;

    #[test]
    fn a_long_string_is_changed_in_place_with_the_same_result_as_a_copy() {
        let address = |keyspace: &Keyspace| match keyspace.get(b"k").and_then(|it| it.value().as_str()) {
            Some(Text::Chunks(chunks)) => std::ptr::from_ref(chunks),
            other => panic!("{other:?} is not in chunks"),
        };
        let [mut direct, mut buffered] = [(); 2].map(|()| {
            let mut keyspace = Keyspace::default();
            keyspace.rules = Rules::NEWEST;
            for line in ["SET k v PX 900", "SETRANGE k 50000 x"] {
                parsed(line).run(&mut Overlay::direct(&mut keyspace, 1, 0, 0));
            }
            keyspace
        });
        let first = address(&direct);
        let lines = [
            "APPEND k y",
            "SETBIT k 900000 1",
            "BITFIELD k SET u16 32570 999 INCRBY u8 32575 1 SET u8 0 1",
        ];
        for (version, line) in (2..).zip(lines) {
            let reply = parsed(line).run(&mut Overlay::direct(&mut direct, version, 0, 0));
            let mut view = Overlay::new(&buffered, 0, 0);
            assert_eq!(parsed(line).run(&mut view), reply);
            let write = view.get(b"k").map(|(value, expires)| (value.to_value(), expires));
            write_key(&mut buffered, b"k", write, version);
            assert_eq!(
                (direct.digest(), direct.bytes()),
                (buffered.digest(), buffered.bytes())
            );
            assert_eq!(address(&direct), first, "{line}");
        }
    }
}
