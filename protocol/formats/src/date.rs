//! Dates and times in text form: RFC 3339 in UTC.

use std::time::{SystemTime, UNIX_EPOCH};

use drachma_protocol::time::{Date, GivenDate};
use jiff::civil::DateTime;
use jiff::tz::TimeZone;
use jiff::{SignedDuration, Timestamp};

use crate::units;

/// 9999-12-31T23:59:59Z, in microseconds since 1970.
const LAST_SECOND: u64 = 253_402_300_799_000_000;
/// The digits of microseconds since 1970, from 2001 to 2286. Any other number is more likely something else: a year, a
/// date without hyphens, seconds, milliseconds or nanoseconds.
const MICROSECONDS_DIGITS: usize = 16;

/// Formats a time given in microseconds since 1970: `2026-11-01T10:00:00.000000Z`, always with six digits of a second,
/// so that texts sort in the order of time. RFC 3339 ends with the year 9999, so any later time is its last second.
pub fn show(micros: u64) -> String {
    // This uses `DateTime`, because the range of jiff's `Timestamp` ends a day before the year 9999 does.
    let since = SignedDuration::from_micros(micros.min(LAST_SECOND) as i64);
    let at = DateTime::constant(1970, 1, 1, 0, 0, 0, 0).saturating_add(since);
    let [month, day, hour, minute, second] = [at.month(), at.day(), at.hour(), at.minute(), at.second()].map(i32::from);
    let numbers = [i32::from(at.year()), month, day, hour, minute, second, at.subsec_nanosecond() / 1000];
    // Every receipt has a date, and `format!` would cost several times as much.
    let mut text = b"0000-00-00T00:00:00.000000Z".to_vec();
    for (digits, mut number) in text.split_mut(|byte| *byte != b'0').zip(numbers) {
        for digit in digits.iter_mut().rev() {
            *digit = b'0' + (number % 10) as u8;
            number /= 10;
        }
    }
    String::from_utf8(text).expect("it is ASCII")
}

/// Reads a time from the command line: a date, a time with or without an offset, `today`, `yesterday`, an age (`3d`,
/// `2h`), or microseconds since 1970, in 16 digits.
///
/// # Errors
/// If the text has none of these forms, or is before 1970.
pub fn parse_given(text: &str) -> Result<GivenDate, String> {
    parse_at(text, now())
}

/// Reads a time that concerns no ledger, in microseconds since 1970. A plain date is in UTC.
///
/// # Errors
/// As [`parse_given`].
pub fn parse(text: &str) -> Result<u64, String> {
    Ok(parse_given(text)?.in_utc().0)
}

/// This machine's time, in microseconds since 1970.
pub fn now() -> u64 {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |since| since.as_micros());
    u64::try_from(now).unwrap_or(u64::MAX)
}

fn parse_at(text: &str, now: u64) -> Result<GivenDate, String> {
    let invalid = || {
        format!(
            "expected a date (2026-11-01, today, yesterday), a moment (2026-11-01T10:00:00Z), how long ago (3d, 2h), or \
             microseconds since 1970; got `{text}`"
        )
    };
    if !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit()) {
        if (text.len() == MICROSECONDS_DIGITS && !text.starts_with('0')) || text == "0" {
            return text.parse().map(|micros| Date(micros).into()).map_err(|_| invalid());
        }
        return Err(format!(
            "`{text}` is ambiguous: write a date with hyphens (2026-11-01), an age with its unit (3d), or microseconds \
             since 1970 (16 digits), not seconds or milliseconds"
        ));
    }
    match text {
        "today" => return Ok(GivenDate::DayStart { now: Date(now), days_ago: 0 }),
        "yesterday" => return Ok(GivenDate::DayStart { now: Date(now), days_ago: 1 }),
        _ => {}
    }
    if let Ok(ago) = units::parse(text) {
        return Ok(Date(now.saturating_sub(u64::try_from(ago.as_micros()).unwrap_or(u64::MAX))).into());
    }
    let since_1970 = |timestamp: Timestamp| {
        u64::try_from(timestamp.as_microsecond())
            .map(Date)
            .map_err(|_| format!("expected a date after 1970; got `{text}`"))
    };
    match text.parse() {
        Ok(timestamp) => since_1970(timestamp).map(GivenDate::Instant),
        Err(_) => since_1970(civil(text).ok_or_else(invalid)?).map(GivenDate::Local),
    }
}

/// Reads a date or a time that means the same whenever it is read.
pub(crate) fn parse_fixed(text: &str) -> Option<GivenDate> {
    // Without hyphens, the digits may be in another order. No form that depends on the present has one.
    if text.get(4..5) != Some("-") {
        return None;
    }
    parse_at(text, 0).ok()
}

/// A date, or a time without an offset, in UTC. A time zone's name would be ignored, so it is refused.
fn civil(text: &str) -> Option<Timestamp> {
    if text.contains('[') {
        return None;
    }
    let moment: DateTime = text.parse().ok()?;
    TimeZone::UTC.to_timestamp(moment).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    const DAY: u64 = GivenDate::DAY.0;
    /// 2026-11-01T00:00:00Z
    const NOVEMBER: u64 = 1_793_491_200_000_000;

    #[test]
    fn a_moment_is_written_with_a_fixed_number_of_digits() {
        for (micros, text) in [
            (0, "1970-01-01T00:00:00.000000Z"),
            (NOVEMBER, "2026-11-01T00:00:00.000000Z"),
            (1_709_211_296_789_012, "2024-02-29T12:54:56.789012Z"),
            (NOVEMBER + 1, "2026-11-01T00:00:00.000001Z"),
            (NOVEMBER - 500_000, "2026-10-31T23:59:59.500000Z"),
        ] {
            assert_eq!(show(micros), text);
            assert_eq!(parse(text), Ok(micros), "{text}");
        }
        assert_eq!(show(Date::LAST.0), "9998-12-31T23:59:59.999999Z");
        assert_eq!(show(LAST_SECOND - 1), "9999-12-31T23:59:58.999999Z");
        for late in [LAST_SECOND, LAST_SECOND + 1_000_000, 1 << 63, u64::MAX] {
            assert_eq!(show(late), "9999-12-31T23:59:59.000000Z");
        }
    }

    #[test]
    fn days_moments_durations_and_microseconds_are_read() {
        let now = NOVEMBER + 5;
        for (text, micros) in [
            ("2026-11-01", NOVEMBER),
            ("2026-11-01T10:00:00Z", NOVEMBER + 36_000_000_000),
            ("2026-11-01T10:00:00+01:00", NOVEMBER + 32_400_000_000),
            ("2026-11-01 10:00", NOVEMBER + 36_000_000_000),
            ("2026-11-01T00:00:00.25Z", NOVEMBER + 250_000),
            ("today", NOVEMBER),
            ("yesterday", NOVEMBER - DAY),
            ("1d", now - 86_400_000_000),
            ("2h", now - 7_200_000_000),
            ("0s", now),
            ("99999d", 0),
            ("0", 0),
            ("1793491200000000", NOVEMBER),
        ] {
            assert_eq!(parse_at(text, now).map(|given| given.in_utc().0), Ok(micros), "{text}");
        }
    }

    #[test]
    fn malformed_dates_are_refused() {
        for wrong in ["", "x", "-5", "2026-13-01", "2026-02-29", "01.11.2026", "3 d", "1.5h"] {
            assert!(parse(wrong).unwrap_err().contains("expected a date (2026-11-01,"), "{wrong}");
        }
        assert!(parse("2026-11-01T10:00:00[Europe/Paris]").is_err(), "it has no offset");
        assert!(parse("1969-12-31").unwrap_err().contains("after 1970"));
    }

    #[test]
    fn numbers_that_may_mean_something_else_are_refused() {
        let dates = ["2028", "202803", "280301", "20280301", "202803011200", "20280301120000", "20280301120000123"];
        for wrong in dates.into_iter().chain(["7", "1793491200", "1793491200000", "1793491200000000000"]) {
            assert!(parse(wrong).unwrap_err().contains("is ambiguous"), "{wrong}");
        }
    }
}
