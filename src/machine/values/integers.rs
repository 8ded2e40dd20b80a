//! Integers of variable length, and the sets of small keys whose members are all such integers. A seven-digit id takes four bytes, not eight.

use super::packed::{Item, Items, push};

/// The digits of the largest `u64`.
pub(super) const DIGITS_MAX: usize = 20;

/// Appends a number, seven bits to a byte.
pub(super) fn put_number(bytes: &mut Vec<u8>, mut number: u64) {
    while number >= 0x80 {
        bytes.push(number.to_le_bytes()[0] | 0x80);
        number >>= 7;
    }
    bytes.push(number.to_le_bytes()[0]);
}

/// Reads the number at a position, and advances the position.
pub(super) fn take_number(bytes: &[u8], at: &mut usize) -> Option<u64> {
    let mut number = 0;
    for shift in (0..u64::BITS).step_by(7) {
        let byte = *bytes.get(*at)?;
        *at += 1;
        number |= u64::from(byte & 0x7f) << shift;
        if byte < 0x80 {
            break;
        }
    }
    Some(number)
}

/// The number that is written in exactly this way: without a sign or leading zeros.
fn parse(text: &[u8]) -> Option<u64> {
    if text.is_empty() || text[0] == b'0' && text.len() > 1 {
        return None;
    }
    text.iter().try_fold(0_u64, |number, digit| {
        let digit = char::from(*digit).to_digit(10)?;
        number.checked_mul(10)?.checked_add(digit.into())
    })
}

/// The members of a set, in the order in which they were added.
#[derive(Debug, Clone, Copy)]
pub(super) struct Integers<'a>(pub &'a [u8]);

impl<'a> Integers<'a> {
    /// Encodes the items of a packed set. `None` unless all are integers.
    pub(super) fn encode(items: Items<'_>) -> Option<Vec<u8>> {
        let (mut bytes, most) = (Vec::new(), items.rest().len());
        for item in items {
            let number = parse(item)?;
            bytes.reserve(most - bytes.len());
            put_number(&mut bytes, number);
        }
        (!bytes.is_empty()).then_some(bytes)
    }

    fn numbers(self) -> impl Iterator<Item = u64> + 'a {
        let mut at = 0;
        std::iter::from_fn(move || take_number(self.0, &mut at))
    }

    pub(super) fn len(self) -> usize {
        self.0.iter().filter(|byte| **byte < 0x80).count()
    }

    pub(super) fn contains(self, member: &[u8]) -> bool {
        parse(member).is_some_and(|wanted| self.numbers().any(|number| number == wanted))
    }

    pub(super) fn iter(self) -> impl Iterator<Item = Item<'a>> {
        self.numbers().map(|mut number| {
            let mut digits = [0; DIGITS_MAX];
            let mut start = DIGITS_MAX;
            loop {
                start -= 1;
                (digits[start], number) = (b'0' + (number % 10) as u8, number / 10);
                if number == 0 {
                    return Item::Digits(digits, start as u8);
                }
            }
        })
    }

    /// The length of [`Integers::packed`].
    pub(super) fn weight(self) -> usize {
        let digits = |number: u64| number.checked_ilog10().unwrap_or(0) as usize + 1;
        self.numbers().map(|number| digits(number) + 1).sum()
    }

    /// The bytes of the packed set, on which snapshots and digests are based.
    pub(super) fn packed(self) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(self.0.len() * 4);
        self.iter().for_each(|item| push(&mut bytes, &item));
        bytes
    }
}
