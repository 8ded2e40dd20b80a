//! The numbers of documents, and arithmetic with them as in RedisJSON.

use std::cmp::Ordering;

use quorate_base::Reply;

#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) enum Number {
    Integer(i64),
    /// An integer that is too large for `i64`. Arithmetic treats it as a float.
    Unsigned(u64),
    Float(f64),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Operation {
    Add,
    Multiply,
    Power,
}

impl Number {
    pub(super) fn of(text: &[u8]) -> Option<Number> {
        let text = std::str::from_utf8(text).ok()?;
        let integer = text.parse().map(Number::Integer);
        let integer = integer.or_else(|_| text.parse().map(Number::Unsigned)).ok();
        integer.or_else(|| text.parse().ok().map(Number::Float))
    }

    pub(crate) fn float(self) -> f64 {
        match self {
            Number::Integer(number) => number as f64,
            Number::Unsigned(number) => number as f64,
            Number::Float(number) => number,
        }
    }

    /// Compares values, so that 1 equals 1.0.
    pub(super) fn compare(self, other: Number) -> Option<Ordering> {
        match (self, other) {
            (Number::Integer(one), Number::Integer(other)) => Some(one.cmp(&other)),
            (Number::Unsigned(one), Number::Unsigned(other)) => Some(one.cmp(&other)),
            _ => self.float().partial_cmp(&other.float()),
        }
    }

    /// Appends the canonical text, which has a point or an exponent if and only if the number is a float.
    pub(crate) fn write(self, out: &mut Vec<u8>) {
        match self {
            Number::Integer(number) => out.extend_from_slice(itoa::Buffer::new().format(number).as_bytes()),
            Number::Unsigned(number) => out.extend_from_slice(itoa::Buffer::new().format(number).as_bytes()),
            Number::Float(number) => out.extend_from_slice(ryu::Buffer::new().format(number).as_bytes()),
        }
    }

    pub(crate) fn text(self) -> Vec<u8> {
        let mut text = Vec::new();
        self.write(&mut text);
        text
    }

    /// The result is an integer if both numbers are.
    pub(crate) fn with(self, operation: Operation, other: Number) -> Result<Number, Reply> {
        if let (Number::Integer(one), Number::Integer(other)) = (self, other) {
            let result = match operation {
                Operation::Add => one.checked_add(other),
                Operation::Multiply => one.checked_mul(other),
                Operation::Power => u32::try_from(other).ok().and_then(|other| one.checked_pow(other)),
            };
            return result
                .map(Number::Integer)
                .ok_or_else(|| Reply::err("ERR numeric overflow"));
        }
        let result = match operation {
            Operation::Add => self.float() + other.float(),
            Operation::Multiply => self.float() * other.float(),
            // The system's function differs between platforms.
            Operation::Power => libm::pow(self.float(), other.float()),
        };
        let finite = result.is_finite().then_some(Number::Float(result));
        finite.ok_or_else(|| Reply::err("ERR result is not a number"))
    }
}
