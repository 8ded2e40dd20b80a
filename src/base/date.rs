//! Converts timestamps to dates and back, in UTC.

use time::UtcDateTime;
use time::format_description::well_known::Rfc3339;

use super::Millis;

const NANOS_PER_MS: i128 = 1_000_000;

/// A time as text, such as `2026-02-28T12:34:56.789Z`. Times after the year 9999 count as its end.
#[must_use]
pub fn text(at: Millis) -> String {
    let at =
        UtcDateTime::from_unix_timestamp_nanos(i128::from(at) * NANOS_PER_MS).unwrap_or(UtcDateTime::MAX);
    let (hour, minute, second, millis) = at.as_hms_milli();
    format!("{}T{hour:02}:{minute:02}:{second:02}.{millis:03}Z", at.date())
}

/// Reads a time as RFC 3339 writes it, such as [`text`] does. It may be no more precise than milliseconds.
#[must_use]
pub fn parse(text: &str) -> Option<Millis> {
    let nanos = UtcDateTime::parse(text, &Rfc3339).ok()?.unix_timestamp_nanos();
    (nanos / NANOS_PER_MS)
        .try_into()
        .ok()
        .filter(|_| nanos % NANOS_PER_MS == 0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_are_read_as_they_are_written() {
        for at in [
            0,
            951_782_400_000,
            1_772_281_296_789,
            1_772_323_200_000,
            4_102_444_799_999,
        ] {
            assert_eq!(parse(&text(at)), Some(at), "{}", text(at));
        }
        assert_eq!(parse("2026-02-28T12:34:56Z"), Some(1_772_282_096_000));
        assert_eq!(parse("2026-02-28T12:34:56.5Z"), Some(1_772_282_096_500));
        assert_eq!(parse("2026-02-28T13:34:56+01:00"), Some(1_772_282_096_000));
        assert_eq!(text(951_868_799_999), "2000-02-29T23:59:59.999Z");
        for wrong in [
            "",
            "2026-02-28",
            "2026-02-29T00:00:00Z",
            "2026-02-28T24:00:00Z",
            "2026-02-28T12:34:56",
            "2026-02-28T12:34:56.1234Z",
            "1969-12-31T23:59:59Z",
            "2026-00-00T00:00:00Z",
        ] {
            assert_eq!(parse(wrong), None, "{wrong}");
        }
    }
}
