//! Arguments of commands: what Rust's types are as strings.

use core::fmt::NumBuffer;
use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::io::Write;

use bytes::Bytes;

/// The arguments of a command, as [`ToArgs`] adds them.
#[derive(Debug, Clone, Default)]
pub struct Args {
    /// Encoded as the protocol wants them.
    pub(super) encoded: Vec<u8>,
    pub(super) count: usize,
    /// Why an argument could not be encoded. The request is not sent then.
    pub(super) error: Option<Box<str>>,
}

/// Appends a header such as `$3\r\n`. Each request has several, so this avoids the machinery of `write!`.
pub(super) fn header(out: &mut Vec<u8>, kind: u8, number: usize) {
    out.push(kind);
    out.extend_from_slice(number.format_into(&mut NumBuffer::new()).as_bytes());
    out.extend_from_slice(b"\r\n");
}

/// Appends a string.
pub(super) fn string(out: &mut Vec<u8>, text: &[u8]) {
    header(out, b'$', text.len());
    out.extend_from_slice(text);
    out.extend_from_slice(b"\r\n");
}

impl Args {
    /// Adds one argument of any bytes.
    pub fn push(&mut self, arg: &[u8]) {
        string(&mut self.encoded, arg);
        self.count += 1;
    }

    /// Adds one argument as [`Display`](std::fmt::Display) shows it.
    pub fn push_text(&mut self, arg: &impl std::fmt::Display) {
        let mut text = [0; 64];
        let mut rest = &mut text[..];
        // Numbers fit, and need no memory of their own.
        if write!(rest, "{arg}").is_ok() {
            let length = 64 - rest.len();
            self.push(&text[..length]);
        } else {
            self.push(arg.to_string().as_bytes());
        }
    }
}

/// What can be an argument of a command: text, bytes, numbers, and several of them in tuples, slices and maps. `None` adds nothing.
///
/// Implement it for types of your own:
///
/// ```
/// use quorate::client::{Args, ToArgs};
///
/// struct OrderId(u64);
///
/// impl ToArgs for OrderId {
///     fn to_args(&self, args: &mut Args) {
///         args.push_text(&format_args!("order:{}", self.0));
///     }
/// }
/// ```
pub trait ToArgs {
    /// Adds the arguments.
    fn to_args(&self, args: &mut Args);

    /// Adds several values. Only bytes differ: together they are one string.
    #[doc(hidden)]
    fn all_to_args(all: &[Self], args: &mut Args)
    where
        Self: Sized,
    {
        for one in all {
            one.to_args(args);
        }
    }
}

impl<T: ToArgs + ?Sized> ToArgs for &T {
    fn to_args(&self, args: &mut Args) {
        (**self).to_args(args);
    }
}

impl ToArgs for str {
    fn to_args(&self, args: &mut Args) {
        args.push(self.as_bytes());
    }
}

impl ToArgs for String {
    fn to_args(&self, args: &mut Args) {
        args.push(self.as_bytes());
    }
}

impl ToArgs for Cow<'_, str> {
    fn to_args(&self, args: &mut Args) {
        args.push(self.as_bytes());
    }
}

impl ToArgs for Bytes {
    fn to_args(&self, args: &mut Args) {
        args.push(self);
    }
}

/// A single byte is a number, and a slice of them a string.
impl ToArgs for u8 {
    fn to_args(&self, args: &mut Args) {
        args.push_text(self);
    }

    fn all_to_args(all: &[u8], args: &mut Args) {
        args.push(all);
    }
}

/// `1` or `0`.
impl ToArgs for bool {
    fn to_args(&self, args: &mut Args) {
        args.push(if *self { b"1" } else { b"0" });
    }
}

macro_rules! numbers {
    ($($number:ty)*) => {
        $(impl ToArgs for $number {
            fn to_args(&self, args: &mut Args) {
                args.push_text(self);
            }
        })*
    };
}

numbers! { i8 i16 i32 i64 i128 isize u16 u32 u64 u128 usize f32 f64 }

impl<T: ToArgs> ToArgs for Option<T> {
    fn to_args(&self, args: &mut Args) {
        if let Some(value) = self {
            value.to_args(args);
        }
    }
}

impl<T: ToArgs> ToArgs for [T] {
    fn to_args(&self, args: &mut Args) {
        T::all_to_args(self, args);
    }
}

impl<T: ToArgs, const N: usize> ToArgs for [T; N] {
    fn to_args(&self, args: &mut Args) {
        T::all_to_args(self, args);
    }
}

impl<T: ToArgs> ToArgs for Vec<T> {
    fn to_args(&self, args: &mut Args) {
        T::all_to_args(self, args);
    }
}

macro_rules! sets {
    ($($set:ident<T $(, $state:ident)?>)*) => {
        $(impl<T: ToArgs $(, $state)?> ToArgs for $set<T $(, $state)?> {
            fn to_args(&self, args: &mut Args) {
                for value in self {
                    value.to_args(args);
                }
            }
        })*
    };
}

sets! { BTreeSet<T> HashSet<T, S> }

macro_rules! maps {
    ($($map:ident<K, V $(, $state:ident)?>)*) => {
        $(impl<K: ToArgs, V: ToArgs $(, $state)?> ToArgs for $map<K, V $(, $state)?> {
            fn to_args(&self, args: &mut Args) {
                for (key, value) in self {
                    key.to_args(args);
                    value.to_args(args);
                }
            }
        })*
    };
}

maps! { BTreeMap<K, V> HashMap<K, V, S> }

macro_rules! tuples {
    ($(($($name:ident)*))*) => {
        $(#[allow(non_snake_case, clippy::many_single_char_names, reason = "the names are those of the types")]
        impl<$($name: ToArgs),*> ToArgs for ($($name,)*) {
            fn to_args(&self, args: &mut Args) {
                let ($($name,)*) = self;
                $($name.to_args(args);)*
            }
        })*
    };
}

tuples! { (A) (A B) (A B C) (A B C D) (A B C D E) (A B C D E F) (A B C D E F G) (A B C D E F G H) }

/// No argument.
impl ToArgs for () {
    fn to_args(&self, _args: &mut Args) {}
}

#[cfg(test)]
mod tests {
    use super::*;

    fn encoded(value: impl ToArgs) -> String {
        let mut args = Args::default();
        value.to_args(&mut args);
        let text = String::from_utf8_lossy(&args.encoded).into_owned();
        let words = text.split("\r\n").filter(|word| !word.is_empty());
        words.collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn values_are_strings_and_collections_are_several() {
        assert_eq!(encoded("a"), "$1 a");
        assert_eq!(encoded(b"abc"), "$3 abc");
        assert_eq!(encoded(vec![97_u8, 98]), "$2 ab");
        assert_eq!(encoded(["a", "bc"]), "$1 a $2 bc");
        assert_eq!(
            encoded((i64::MIN, 1.5, None::<u8>, true)),
            "$20 -9223372036854775808 $3 1.5 $1 1"
        );
        assert_eq!(encoded(&[("x", 1), ("y", 2)][..]), "$1 x $1 1 $1 y $1 2");
        assert_eq!(encoded(BTreeMap::from([("k", String::from("v"))])), "$1 k $1 v");
        assert_eq!(encoded(f64::INFINITY), "$3 inf");
        assert_eq!(
            encoded(f64::MAX).len(),
            "$309 ".len() + 309,
            "longer than the buffer"
        );
    }
}
