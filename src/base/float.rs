//! Formats floating-point numbers as C's `printf` does.

/// Formats like `printf("%.17g")`, which Redis 7.0 uses.
#[must_use]
pub fn general(number: f64) -> String {
    general_with(number, 17)
}

/// Formats like `printf("%.{digits}g")`, with up to `digits` significant digits.
#[must_use]
pub fn general_with(number: f64, digits: i32) -> String {
    if number.is_infinite() {
        return if number > 0.0 { "inf" } else { "-inf" }.into();
    }
    if number == 0.0 {
        return if number.is_sign_negative() { "-0" } else { "0" }.into();
    }
    // Most scores are whole numbers, which are far quicker to format.
    if number.fract() == 0.0 && number.abs() < 10_f64.powi(digits.min(15)) {
        return (number as i64).to_string();
    }
    let places = usize::try_from(digits - 1).unwrap_or(0);
    let scientific = format!("{number:.places$e}");
    let (mantissa, exponent) = scientific.split_once('e').unwrap_or((&scientific, "0"));
    let exponent: i32 = exponent.parse().unwrap_or(0);
    let trimmed = |text: &str| {
        if text.contains('.') {
            text.trim_end_matches('0').trim_end_matches('.').to_owned()
        } else {
            text.to_owned()
        }
    };
    if (-4..digits).contains(&exponent) {
        let decimals = usize::try_from(digits - 1 - exponent).unwrap_or(0);
        return trimmed(&format!("{number:.decimals$}"));
    }
    let sign = if exponent < 0 { '-' } else { '+' };
    format!("{}e{sign}{:02}", trimmed(mantissa), exponent.abs())
}

#[cfg(test)]
mod tests {
    use super::{general, general_with};

    #[test]
    fn numbers_are_formatted_as_in_c() {
        // Expected values are from printf("%.17g").
        let cases = [
            (0.1, "0.10000000000000001"),
            (3.0, "3"),
            (-2.5, "-2.5"),
            (1e16, "10000000000000000"),
            (1e17, "1e+17"),
            (1.5e300, "1.5000000000000001e+300"),
            (1e-4, "0.0001"),
            (1e-5, "1.0000000000000001e-05"),
            (123_456_789.125, "123456789.125"),
            (-0.0, "-0"),
            (f64::INFINITY, "inf"),
            (f64::NEG_INFINITY, "-inf"),
        ];
        for (number, text) in cases {
            assert_eq!(general(number), text);
        }
        let shorter = [
            (1.0 / 3.0, "0.33333333333333"),
            (1e15, "1e+15"),
            (0.1, "0.1"),
            (99_999_999_999_999.0, "99999999999999"),
        ];
        for (number, text) in shorter {
            assert_eq!(general_with(number, 14), text);
        }
    }
}
