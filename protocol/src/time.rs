//! Times as plain values, because the roles never read a clock.

use std::ops::{Add, Sub};

use crate::wire::codec::{Decode, DecodeError, Encode, Reader, wire_newtype, wire_tags};
use crate::wire::tolerant::strict_field;

/// A time of the local monotonic clock, in microseconds since the process (or the simulation) began.
#[derive(Clone, Copy, Debug, Default, Eq, Hash, Ord, PartialEq, PartialOrd)]
pub struct Time(pub u64);

/// A duration in microseconds.
#[derive(Clone, Copy, Debug, Default, Eq, Hash, Ord, PartialEq, PartialOrd)]
pub struct Span(pub u64);

/// A point in a group's replicated log time, in microseconds. It advances only when entries are applied, and only while
/// a leader serves. It ends waits; users see a [`Date`].
#[derive(Clone, Copy, Debug, Default, Eq, Hash, Ord, PartialEq, PartialOrd)]
pub struct LogTime(pub u64);

/// A date and time in UTC, as agreed by a group: microseconds since 1970.
#[derive(Clone, Copy, Debug, Default, Eq, Hash, Ord, PartialEq, PartialOrd)]
pub struct Date(pub u64);

/// A date as a caller has written it. Unless it is an instant, its meaning depends on a ledger's time zone.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum GivenDate {
    /// The same moment in every zone, such as `2026-11-01T00:00:00+01:00`.
    Instant(Date),
    /// A plain date such as `2026-11-01`, or a time without an offset. It holds what that text means in UTC.
    Local(Date),
    /// The start of today or of an earlier day.
    DayStart {
        now: Date,
        /// 0 for today, 1 for yesterday.
        days_ago: u8,
    },
}

impl GivenDate {
    /// The length of a day in UTC.
    pub const DAY: Span = Span::from_millis(86_400_000);

    /// Its meaning, if that needs no time zone.
    pub fn instant(self) -> Option<Date> {
        if let GivenDate::Instant(date) = self { Some(date) } else { None }
    }

    /// Whether it stands for the start of a day, rather than for a time of day.
    pub fn is_day(self) -> bool {
        self.instant().is_none() && self.in_utc().0.is_multiple_of(GivenDate::DAY.0)
    }

    /// Its meaning if the time zone is UTC.
    pub fn in_utc(self) -> Date {
        match self {
            GivenDate::Instant(date) | GivenDate::Local(date) => date,
            GivenDate::DayStart { now, days_ago } => {
                Date((now.0 / GivenDate::DAY.0).saturating_sub(days_ago.into()) * GivenDate::DAY.0)
            }
        }
    }
}

impl From<Date> for GivenDate {
    fn from(date: Date) -> GivenDate {
        GivenDate::Instant(date)
    }
}

/// Selects which of a transfer's two dates a list or report uses.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub enum DateBasis {
    #[default]
    Posted,
    /// Its effective date; for a transfer without one, the date of its posting.
    Effective,
}
wire_tags!(DateBasis { 1 => Posted, 2 => Effective });

impl DateBasis {
    /// Its name in requests and answers.
    pub fn name(self) -> &'static str {
        match self {
            DateBasis::Posted => "posted",
            DateBasis::Effective => "effective",
        }
    }
}

/// The place of a change in the order of all changes of a cluster: a hybrid logical clock, in nanoseconds since 1970.
///
/// It follows the date of a group, but is raised by each change, and by decisions of groups whose clocks are ahead. So
/// a cause has a lower timestamp than its effect, whatever the clocks say. Changes with equal timestamps are
/// independent.
#[derive(Clone, Copy, Debug, Default, Eq, Hash, Ord, PartialEq, PartialOrd)]
pub struct Timestamp(pub u64);

/// The date and the timestamp of a change, a vote or a decision.
#[derive(Clone, Copy, Debug, Default, Eq, Hash, PartialEq)]
pub struct Moment {
    /// The date that users see.
    pub date: Date,
    /// The position in the order of all changes.
    pub timestamp: Timestamp,
}

wire_newtype!(Span, LogTime, Date, Timestamp);
strict_field!(Span, Date);

impl Span {
    pub const fn from_millis(millis: u64) -> Span {
        Span(millis * 1000)
    }

    /// The duration in milliseconds, rounded down.
    pub const fn as_millis(self) -> u64 {
        self.0 / 1000
    }
}

impl Time {
    /// The duration from `earlier` to this time; zero if `earlier` is later.
    #[inline]
    pub fn since(self, earlier: Time) -> Span {
        Span(self.0.saturating_sub(earlier.0))
    }
}

impl Add<Span> for Time {
    type Output = Time;
    #[inline]
    fn add(self, span: Span) -> Time {
        Time(self.0.saturating_add(span.0))
    }
}

impl Sub<Span> for Time {
    type Output = Time;
    #[inline]
    fn sub(self, span: Span) -> Time {
        Time(self.0.saturating_sub(span.0))
    }
}

impl Date {
    /// The latest effective date or expiry that a client may ask for: the end of 9998. The year that is left keeps it
    /// within RFC 3339 in every time zone.
    pub const LAST: Date = Date(253_370_764_799_999_999);

    /// The duration from `earlier` to this date; zero if `earlier` is later.
    #[inline]
    pub fn since(self, earlier: Date) -> Span {
        Span(self.0.saturating_sub(earlier.0))
    }
}

/// The first timestamp of a date.
impl From<Date> for Timestamp {
    fn from(date: Date) -> Timestamp {
        Timestamp(date.0.saturating_mul(1000))
    }
}

impl Timestamp {
    #[must_use]
    pub fn next(self) -> Timestamp {
        Timestamp(self.0.saturating_add(1))
    }
}

/// The first moment of a date.
impl From<Date> for Moment {
    fn from(date: Date) -> Moment {
        Moment { date, timestamp: date.into() }
    }
}

impl Moment {
    /// The moment whose timestamp is `lead` nanoseconds ahead of `date`.
    pub fn with_lead(date: Date, lead: u64) -> Moment {
        Moment { date, timestamp: Timestamp(Timestamp::from(date).0.wrapping_add(lead)) }
    }

    /// How far the timestamp is ahead of the date, in nanoseconds. This is what is stored: it usually takes 1 to 3
    /// bytes, not 9.
    pub fn lead(self) -> u64 {
        self.timestamp.0.wrapping_sub(Timestamp::from(self.date).0)
    }

    /// The later date, and the greater timestamp.
    #[must_use]
    pub fn latest(self, other: Moment) -> Moment {
        Moment { date: self.date.max(other.date), timestamp: self.timestamp.max(other.timestamp) }
    }

    /// The earlier date, and the lower timestamp.
    #[must_use]
    pub fn earliest(self, other: Moment) -> Moment {
        Moment { date: self.date.min(other.date), timestamp: self.timestamp.min(other.timestamp) }
    }
}

impl Encode for Moment {
    fn encode(&self, out: &mut Vec<u8>) {
        (self.date, self.lead()).encode(out);
    }

    fn encoded_len(&self) -> usize {
        (self.date, self.lead()).encoded_len()
    }
}

impl Decode for Moment {
    fn decode(reader: &mut Reader<'_>) -> Result<Moment, DecodeError> {
        Decode::decode(reader).map(|(date, lead)| Moment::with_lead(date, lead))
    }
}

impl Add<Span> for Date {
    type Output = Date;
    #[inline]
    fn add(self, span: Span) -> Date {
        Date(self.0.saturating_add(span.0))
    }
}

impl Add<Span> for LogTime {
    type Output = LogTime;
    #[inline]
    fn add(self, span: Span) -> LogTime {
        LogTime(self.0.saturating_add(span.0))
    }
}
