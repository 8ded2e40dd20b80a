//! Parses floating-point numbers and scores, and adds numbers that are given as text.

use rust_decimal::Decimal;

use super::args::parse_f64;
use crate::values::zset::Score;
use quorate_base::Reply;

pub(crate) fn not_a_float() -> Reply {
    Reply::err("ERR value is not a valid float")
}

pub(crate) fn not_finite() -> Reply {
    Reply::err("ERR increment would produce NaN or Infinity")
}

/// Parses a number as a double. Like in Redis, one that overflows to infinity or underflows to zero is invalid.
pub(crate) fn double(text: &[u8]) -> Option<f64> {
    let number = parse_f64(text)?;
    let is_word = text.iter().any(|byte| matches!(byte, b'i' | b'I' | b'x' | b'X'));
    let mut mantissa = text.iter().take_while(|byte| !matches!(byte, b'e' | b'E'));
    let lost = number.is_infinite() || number == 0.0 && mantissa.any(|digit| matches!(digit, b'1'..=b'9'));
    (is_word || !lost).then_some(number)
}

/// # Errors
/// The text is not a valid score.
pub(crate) fn score(text: &[u8]) -> Result<Score, Reply> {
    let number = double(text).ok_or_else(not_a_float)?;
    Score::new(number).map_err(|_| not_a_float())
}

/// Adds two numbers that are given as text. Uses decimal arithmetic where that is exact, which prints the same as
/// Redis's 80-bit floats, and doubles otherwise. Returns an empty string if the sum is not finite, and `None` if one of
/// the texts is not a number.
pub(crate) fn add(a: &[u8], b: &[u8]) -> Option<String> {
    let (x, y) = (parse_f64(a)?, parse_f64(b)?);
    let decimal = |text: &[u8]| {
        let text = std::str::from_utf8(text).ok()?;
        Decimal::from_str_exact(text)
            .or_else(|_| Decimal::from_scientific(text))
            .ok()
    };
    if let (Some(x), Some(y)) = (decimal(a), decimal(b))
        && let Some(sum) = x.checked_add(y)
    {
        let sum = sum.round_dp(17).normalize();
        return Some(if sum.is_zero() {
            "0".into()
        } else {
            sum.to_string()
        });
    }
    let sum = x + y;
    Some(if sum.is_finite() {
        sum.to_string()
    } else {
        String::new()
    })
}
