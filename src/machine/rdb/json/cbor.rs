//! Converts the CBOR (RFC 8949) in which Redis 8.8 stores a document to JSON text. Arrays of numbers are the little-endian typed arrays of
//! RFC 8746, or have Redis's own tag for `bfloat16`. Narrow floats get the digits that Redis shows for them.

use ciborium_ll::{Decoder, Header, simple};
use half::{bf16, f16};

use super::{Refused, check_limits, write_string};
use crate::json::{Number, Precision};

pub(super) fn text(mut cbor: &[u8]) -> Result<Vec<u8>, Refused> {
    let mut text = Vec::with_capacity(cbor.len());
    value(&mut cbor, 0, &mut text)?;
    cbor.is_empty().then_some(text).ok_or(Refused::Format)
}

fn header(rest: &mut &[u8]) -> Result<Header, Refused> {
    let mut decoder = Decoder::from(*rest);
    let header = decoder.pull().map_err(|_| Refused::Format)?;
    take(rest, decoder.offset())?;
    Ok(header)
}

fn take<'a>(rest: &mut &'a [u8], len: usize) -> Result<&'a [u8], Refused> {
    rest.split_off(..len).ok_or(Refused::Format)
}

/// What isn't JSON, such as a key that is no string, is found when the text is parsed.
fn value(rest: &mut &[u8], depth: usize, out: &mut Vec<u8>) -> Result<(), Refused> {
    check_limits(out, depth)?;
    match header(rest)? {
        Header::Simple(simple::NULL) => out.extend_from_slice(b"null"),
        Header::Simple(simple::TRUE) => out.extend_from_slice(b"true"),
        Header::Simple(simple::FALSE) => out.extend_from_slice(b"false"),
        Header::Positive(number) => Number::Unsigned(number).write(out),
        Header::Negative(number) => {
            Number::Integer(!i64::try_from(number).map_err(|_| Refused::Format)?).write(out);
        }
        Header::Float(number) => Number::Float(number).write(out),
        Header::Text(Some(len)) => write_string(take(rest, len)?, out)?,
        header @ (Header::Array(Some(len)) | Header::Map(Some(len))) => {
            let is_object = matches!(header, Header::Map(_));
            out.push(if is_object { b'{' } else { b'[' });
            for at in 0..len {
                out.extend((at > 0).then_some(b','));
                if is_object {
                    value(rest, depth + 1, out)?;
                    out.push(b':');
                }
                value(rest, depth + 1, out)?;
            }
            out.push(if is_object { b'}' } else { b']' });
        }
        Header::Tag(tag) => match header(rest)? {
            Header::Bytes(Some(len)) => typed_array(tag, take(rest, len)?, out)?,
            _ => return Err(Refused::Format),
        },
        _ => return Err(Refused::Format),
    }
    Ok(())
}

fn typed_array(tag: u64, bytes: &[u8], out: &mut Vec<u8>) -> Result<(), Refused> {
    let signed = |number: i64| Number::Integer(number);
    let float = |precision: Precision, number| Number::Float(precision.round(number));
    match tag {
        64 => numbers(bytes, out, |it| signed(u8::from_le_bytes(it).into())),
        69 => numbers(bytes, out, |it| signed(u16::from_le_bytes(it).into())),
        70 => numbers(bytes, out, |it| signed(u32::from_le_bytes(it).into())),
        71 => numbers(bytes, out, |it| Number::Unsigned(u64::from_le_bytes(it))),
        72 => numbers(bytes, out, |it| signed(i8::from_le_bytes(it).into())),
        77 => numbers(bytes, out, |it| signed(i16::from_le_bytes(it).into())),
        78 => numbers(bytes, out, |it| signed(i32::from_le_bytes(it).into())),
        79 => numbers(bytes, out, |it| signed(i64::from_le_bytes(it))),
        84 => numbers(bytes, out, |it| {
            float(Precision::F16, f16::from_le_bytes(it).into())
        }),
        85 => numbers(bytes, out, |it| {
            float(Precision::F32, f32::from_le_bytes(it).into())
        }),
        86 => numbers(bytes, out, |it| Number::Float(f64::from_le_bytes(it))),
        0x1_0000 => numbers(bytes, out, |it| {
            float(Precision::BF16, bf16::from_le_bytes(it).into())
        }),
        _ => Err(Refused::Format),
    }
}

fn numbers<const N: usize>(
    bytes: &[u8],
    out: &mut Vec<u8>,
    number: impl Fn([u8; N]) -> Number,
) -> Result<(), Refused> {
    let (items, []) = bytes.as_chunks::<N>() else {
        return Err(Refused::Format);
    };
    out.push(b'[');
    for (at, item) in items.iter().enumerate() {
        check_limits(out, 0)?;
        out.extend((at > 0).then_some(b','));
        number(*item).write(out);
    }
    out.push(b']');
    Ok(())
}

#[cfg(test)]
mod tests {
    #[test]
    fn typed_arrays_get_the_digits_that_redis_shows() {
        let cbor = b"\xa2\x61a\xd8\x54\x44\xcd\x34\x00\x70\x61b\x83\xf6\x21\xd8\x48\x42\x01\xff";
        assert_eq!(
            super::text(cbor).unwrap(),
            br#"{"a":[0.3,8192.0],"b":[null,-2,[1,-1]]}"#
        );
        assert!((0..cbor.len()).all(|len| super::text(&cbor[..len]).is_err()));
    }
}
