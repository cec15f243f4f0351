//! A ledger's time zone, which gives plain dates their meaning.
//!
//! The zone database is part of the program. Only clients use it: nodes store the zone's name and instants, so replicas
//! agree even if their databases differ.

use std::collections::BTreeSet;
use std::fmt;
use std::str::FromStr;

use drachma_protocol::time::{Date, GivenDate};
use jiff::Timestamp;
use jiff::civil::DateTime;
use jiff::tz::{Offset, TimeZone, TimeZoneDatabase};

use crate::error::{Code, Error};

/// The days of a ledger. As text, it is the IANA name of its time zone, such as `America/Chicago`.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct Calendar(TimeZone);

impl Default for Calendar {
    fn default() -> Calendar {
        Calendar(TimeZone::UTC)
    }
}

impl FromStr for Calendar {
    type Err = String;

    fn from_str(name: &str) -> Result<Calendar, String> {
        if name.eq_ignore_ascii_case(Calendar::DEFAULT_ZONE) {
            return Ok(Calendar::default());
        }
        // A zone is permanent, and abbreviations mislead: `EST` has no summer time.
        match TimeZoneDatabase::bundled().get(name) {
            Ok(zone) if name.contains('/') && !zone.is_unknown() => Ok(Calendar(zone)),
            _ => Err("expected UTC, or an IANA time zone such as America/Chicago".to_owned()),
        }
    }
}

impl fmt::Display for Calendar {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

impl Calendar {
    /// The zone of a ledger that was given none.
    pub const DEFAULT_ZONE: &str = "UTC";

    /// The calendar that ledgers with these zones share; UTC if there are none.
    ///
    /// # Errors
    /// [`Code::Invalid`] if they differ, or if this program does not know the zone.
    pub fn shared<'a>(zones: impl IntoIterator<Item = &'a str>) -> Result<Calendar, Error> {
        let mut zones: BTreeSet<_> = zones.into_iter().collect();
        let zone = zones.pop_first().unwrap_or(Calendar::DEFAULT_ZONE);
        if let Some(other) = zones.first() {
            let detail = format!(
                "a plain date is ambiguous, because the ledgers are in {zone} and in {other} (see `drachma \
                 ledger list`); give a time with an offset, such as 2026-11-01T00:00:00-05:00"
            );
            return Err(Error::refused(Code::Invalid, detail));
        }
        zone.parse().map_err(|_| {
            Error::refused(
                Code::Invalid,
                format!("this program does not know the time zone {zone}; give times with an offset"),
            )
        })
    }

    /// The IANA name of its zone.
    pub fn name(&self) -> &str {
        self.0.iana_name().unwrap_or(Calendar::DEFAULT_ZONE)
    }

    /// The instant that a date stands for. A time that occurs twice means the first, and a skipped one moves forward
    /// with the clocks, so a day always begins at its first instant. Nothing is before 1970 in UTC.
    pub fn resolve(&self, given: GivenDate) -> Date {
        let wall_clock = match given {
            GivenDate::Instant(date) => return date,
            GivenDate::Local(date) => date,
            GivenDate::DayStart { now, days_ago } => {
                let offset = i64::from(self.0.to_offset(timestamp(now)).seconds()) * 1_000_000;
                GivenDate::DayStart { now: Date(now.0.saturating_add_signed(offset)), days_ago }.in_utc()
            }
        };
        let instant = self.0.to_timestamp(civil(wall_clock)).unwrap_or(Timestamp::MAX);
        Date(u64::try_from(instant.as_microsecond()).unwrap_or(0))
    }

    /// Whether it is a time of day that the zone's clocks skip or repeat.
    pub fn is_ambiguous(&self, given: GivenDate) -> bool {
        let GivenDate::Local(wall_clock) = given else { return false };
        !given.is_day() && self.0.to_ambiguous_timestamp(civil(wall_clock)).is_ambiguous()
    }

    /// An instant by RFC 3339, in local time: `2026-11-01T00:00:00.000000-05:00`.
    pub fn show(&self, date: Date) -> String {
        let instant = timestamp(date);
        let offset = self.0.to_offset(instant);
        // RFC 3339 cannot express an offset with seconds.
        if offset == Offset::UTC || offset.seconds() % 60 != 0 {
            return format!("{instant:.6}");
        }
        format!("{:.6}", instant.display_with_offset(offset))
    }

    /// The day of an instant: `2026-11-01`.
    pub fn day(&self, date: Date) -> String {
        self.0.to_datetime(timestamp(date)).date().to_string()
    }
}

fn timestamp(date: Date) -> Timestamp {
    Timestamp::from_microsecond(i64::try_from(date.0).unwrap_or(i64::MAX)).unwrap_or(Timestamp::MAX)
}

fn civil(wall_clock: Date) -> DateTime {
    TimeZone::UTC.to_datetime(timestamp(wall_clock))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn zone(name: &str) -> Calendar {
        name.parse().unwrap()
    }

    fn utc(text: &str) -> Date {
        Date(format!("{text}Z").parse::<Timestamp>().unwrap().as_microsecond().try_into().unwrap())
    }

    #[test]
    fn a_day_begins_at_its_first_instant() {
        for (name, day, start) in [
            ("UTC", "2025-08-01", "2025-08-01T00:00:00.000000Z"),
            ("America/Chicago", "2025-03-09", "2025-03-09T00:00:00.000000-06:00"),
            ("America/Chicago", "2025-03-10", "2025-03-10T00:00:00.000000-05:00"),
            ("Asia/Kolkata", "2025-08-01", "2025-08-01T00:00:00.000000+05:30"),
            // A month without its first midnight, a month with two, and a day that was left out.
            ("America/Asuncion", "2023-10-01", "2023-10-01T01:00:00.000000-03:00"),
            ("America/Havana", "2020-11-01", "2020-11-01T00:00:00.000000-04:00"),
            ("Pacific/Apia", "2011-12-30", "2011-12-31T00:00:00.000000+14:00"),
        ] {
            let calendar = zone(name);
            let given = GivenDate::Local(utc(&format!("{day}T00:00")));
            let first = calendar.resolve(given);
            assert_eq!(calendar.show(first), start);
            assert!(calendar.day(Date(first.0 - 1)).as_str() < day && !calendar.is_ambiguous(given), "{name}");
        }
    }

    #[test]
    fn today_and_yesterday_are_those_of_the_zone() {
        let now = utc("2025-03-10T20:00");
        let start = |name, days_ago| zone(name).resolve(GivenDate::DayStart { now, days_ago });
        assert_eq!(start("Australia/Sydney", 0), utc("2025-03-10T13:00"));
        assert_eq!(start("America/Chicago", 0), utc("2025-03-10T05:00"));
        assert_eq!(start("America/Chicago", 1), utc("2025-03-09T06:00"));
    }

    #[test]
    fn skipped_and_repeated_times_are_ambiguous() {
        let is_ambiguous = |text| zone("America/Chicago").is_ambiguous(GivenDate::Local(utc(text)));
        assert_eq!(["2025-03-09T02:30", "2025-11-02T01:30", "2025-11-02T02:30"].map(is_ambiguous), [true, true, false]);
    }

    #[test]
    fn extreme_dates_saturate() {
        assert_eq!(zone("Australia/Sydney").resolve(GivenDate::Local(Date(0))), Date(0));
        assert!(zone("America/Chicago").resolve(GivenDate::Local(Date(u64::MAX))) > Date::LAST);
        assert!(zone("Australia/Sydney").show(Date(u64::MAX)).starts_with("9999-"));
    }

    #[test]
    fn a_zone_has_one_spelling_and_is_no_abbreviation() {
        assert_eq!(zone("america/chicago").name(), "America/Chicago");
        for wrong in ["", "EST", "Chicago", "+01:00", "Etc/Unknown", "../etc/passwd"] {
            assert!(wrong.parse::<Calendar>().is_err(), "{wrong}");
        }
    }
}
