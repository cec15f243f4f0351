//! The values that are written as strings: names, amounts, dates and cursors.

use std::fmt::{self, Display};
use std::str::FromStr;

use drachma_client::Span;
use drachma_client::books::{
    self, AccountRef, Date, GivenDate, LedgerRef, PAGE_LIMIT, Paging, REFERENCE_LIMIT, TxnName,
};
use drachma_formats::date;
use drachma_protocol::model::{self, TTL_RANGE};
use serde::de::{Error, Visitor};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

struct StringVisitor<T> {
    expected: &'static str,
    parse: fn(&str) -> Result<T, String>,
}

impl<T> Visitor<'_> for StringVisitor<T> {
    type Value = T;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.expected)
    }

    fn visit_str<E: Error>(self, text: &str) -> Result<T, E> {
        (self.parse)(text).map_err(E::custom)
    }
}

fn from_str<T: FromStr<Err: Display>>(text: &str) -> Result<T, String> {
    text.parse().map_err(|error: T::Err| error.to_string())
}

/// Implements `Deserialize` for newtypes, each from a description of the expected string and its parser.
macro_rules! parsed {
    ($($name:ident $expected:literal $parse:expr;)+) => {$(
        impl<'de> Deserialize<'de> for $name {
            fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<$name, D::Error> {
                deserializer.deserialize_str(StringVisitor { expected: $expected, parse: $parse }).map($name)
            }
        }
    )+};
}

parsed! {
    TransactionId "the name of a transaction, as a string" from_str;
    LedgerName "the name of a ledger, as a string" from_str;
    LedgerId "the name of a ledger, as a string" ledger_id;
    AccountName "the name of an account, as a string" from_str;
    Amount "a string" from_str;
    Quantity "a string" quantity;
    DateTime "a date and time, as a string" date_time;
    DateOrTime "a date, or a date and time, as a string" date_or_time;
    TimeZone "the name of a time zone, as a string" from_str;
    Reference "a string" reference;
    Revision "a revision, as a string" |text| text.parse().map_err(|expected| format!("expected {expected}"));
    Cursor "a cursor" from_str;
    Pattern "a pattern, as a string" from_str;
    Flag "true or false" |text| text.parse::<bool>().map_err(|_| "expected true or false".to_owned());
    Depth "a number" |text| number(text, 1, u8::MAX);
    Limit "a number" |text| number(text, 1, PAGE_LIMIT);
    ChangeLimit "a number" |text| number(text, 1, 10_000);
    EventLimit "a number" |text| number(text, 1, 1000);
    EventTypes "types of events" |text| text.split(',').map(str::parse).collect();
    CodeFilter "a number" |text| number(text, 0, u16::MAX);
    Seconds "a number" |text| number(text, 0, 600);
}

/// Implements `Serialize` through `Display`.
macro_rules! shown {
    ($($name:ident),+) => {$(
        impl Serialize for $name {
            fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
                serializer.collect_str(&self.0)
            }
        }
    )+};
}

shown!(Amount, Cursor, Pattern, Revision);

impl Serialize for TransactionId {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(self.0.as_str())
    }
}

/// Implements `Serialize` for references that are either a name or a number.
macro_rules! shown_by_name {
    ($($name:ident $kind:ident),+) => {$(
        impl Serialize for $name {
            fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
                match &self.0 {
                    $kind::Name(name) => serializer.serialize_str(name.as_str()),
                    number => serializer.collect_str(number),
                }
            }
        }
    )+};
}

shown_by_name!(LedgerId LedgerRef, AccountName AccountRef);

/// The name of a transaction. It is unique in the cluster, and never expires. In a URL, percent-encode it.
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[cfg_attr(test, schema(
    value_type = String,
    pattern = "^([A-Za-z0-9_+/~-]|[{][0-9A-Fa-f-]{36}[}]|[(][0-9A-Fa-f-]{36}[)])\
        ([A-Za-z0-9_.:=+/~-]|[{][0-9A-Fa-f-]{36}[}]|[(][0-9A-Fa-f-]{36}[)])*\
        (@((0|[1-9][0-9]*):[A-Za-z0-9_-][A-Za-z0-9_.:=@-]*|~[1-9][0-9]*))?$",
    max_length = 255,
    example = "order-4711"
))]
pub struct TransactionId(pub TxnName);

/// The name of a ledger. It is not all digits.
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[cfg_attr(test, schema(
    value_type = String,
    pattern = "^[A-Za-z0-9_-][A-Za-z0-9_.:=-]*$",
    max_length = 255,
    example = "EUR"
))]
pub(crate) struct LedgerName(pub(crate) books::LedgerName);

/// The name of a ledger, or its number. Responses have the number only for a ledger that was never defined.
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[cfg_attr(test, schema(
    value_type = String,
    pattern = "^[A-Za-z0-9_-][A-Za-z0-9_.:=-]*$",
    max_length = 255,
    example = "EUR"
))]
pub(crate) struct LedgerId(pub(crate) LedgerRef);

fn ledger_id(text: &str) -> Result<LedgerRef, String> {
    match text.parse()? {
        LedgerRef::Number(number) if number.to_string() != text => Err("a number has no leading zeros".to_owned()),
        ledger => Ok(ledger),
    }
}

impl From<books::Ledger> for LedgerId {
    fn from(ledger: books::Ledger) -> LedgerId {
        LedgerId(ledger.name.map_or(LedgerRef::Number(ledger.number), LedgerRef::Name))
    }
}

/// The name of an account within its ledger. `42` is a name; the account with the number 42 is `~42`.
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[cfg_attr(test, schema(
    value_type = String,
    pattern = "^([A-Za-z0-9_-][A-Za-z0-9_.:=@-]*|~[0-9]+)$",
    max_length = 255,
    example = "customer:alice"
))]
pub(crate) struct AccountName(pub(crate) AccountRef);

/// Selects accounts by their names. One `*` may stand for any text, also for none, or for several segments.
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[cfg_attr(test, schema(
    value_type = String,
    pattern = "^[A-Za-z0-9_.:=@*-]+$",
    max_length = 256,
    example = "customer:*"
))]
pub(crate) struct Pattern(pub(crate) books::Pattern);

/// Cuts names after this many segments, so with 1, `customer:alice` counts as `customer`. By default they are whole.
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[cfg_attr(test, schema(minimum = 1, maximum = 255))]
pub(crate) struct Depth(pub(crate) u8);

/// Yes or no.
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub(crate) struct Flag(pub(crate) bool);

/// A decimal number. It has a point if its ledger has a scale, and is never rounded: `50.00` or `50.0` in EUR, but not
/// `50` or `0.001`. Responses have exactly the ledger's scale.
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[cfg_attr(test, schema(value_type = String, pattern = "^-?[0-9]+(\\.[0-9]+)?$", example = "20.00"))]
pub(crate) struct Amount(pub(crate) books::Amount);

/// An amount that is not negative.
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[cfg_attr(test, schema(value_type = String, pattern = "^[0-9]+(\\.[0-9]+)?$", example = "20.00"))]
pub(crate) struct Quantity(pub(crate) books::Amount);

fn quantity(text: &str) -> Result<books::Amount, String> {
    match text {
        "all" => Err("`all` is not an amount; to pay everything that is available, write `\"sweep\": true`".to_owned()),
        _ if text.starts_with('-') => Err("a transfer's amount cannot be negative".to_owned()),
        _ => text.parse(),
    }
}

/// A date and time by RFC 3339, from 1970 on. Responses are in UTC, with microseconds.
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[cfg_attr(test, schema(value_type = String, format = DateTime, example = "2026-11-01T00:00:00Z"))]
pub struct DateTime(pub Date);

impl Serialize for DateTime {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(&date::show(self.0.0))
    }
}

/// A date such as `2026-11-01`, for the start of that day in the ledger's time zone; or a date and time with an offset,
/// by RFC 3339. From 1970 on.
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[cfg_attr(test, schema(value_type = String, example = "2026-11-01"))]
pub struct DateOrTime(pub GivenDate);

fn date_or_time(text: &str) -> Result<GivenDate, String> {
    let is_plain = matches!(text.as_bytes(), [_, _, _, _, b'-', _, _, b'-', _, _]);
    let given = if is_plain { date::parse_given(text) } else { date_time(text).map(GivenDate::Instant) };
    let expected =
        "expected a date or a time with an offset, from 1970 to 9998, such as 2026-11-01 or 2026-11-01T00:00:00Z";
    given.map_err(|_| expected.to_owned())
}

/// The name of a time zone in a request.
pub(crate) struct TimeZone(pub(crate) books::Calendar);

/// Takes a date and time with an offset, by RFC 3339 or as common libraries write it. The command line's `today` would
/// mean another day in a retry, and a time without an offset another moment on another machine.
fn date_time(text: &str) -> Result<Date, String> {
    const NANOSECONDS: usize = "10:00:00.000000000".len();
    let expected = "expected a time from 1970 to 9998 with an offset, such as 2026-11-01T00:00:00Z";
    let (day, rest) = text.split_at_checked("2026-11-01T".len()).ok_or(expected)?;
    let (time, zone) = rest.split_at(rest.find(['Z', 'z', '+', '-', ' ']).ok_or(expected)?);
    // With every digit replaced by 0, each part can be compared with its pattern.
    let shape = |part: &str| part.replace(|character: char| character.is_ascii_digit(), "0");
    let is_well_formed = matches!(&*shape(day), "0000-00-00T" | "0000-00-00t" | "0000-00-00 ")
        && shape(time).starts_with("00:00")
        && (matches!(zone, "Z" | "z") || matches!(&*shape(&zone[1..]), "00" | "0000" | "00:00") && zone[1..] < *"24");
    if !is_well_formed {
        return Err(expected.to_owned());
    }

    // Digits after the nanoseconds cannot be parsed, so they are dropped.
    let is_too_precise = time.len() > NANOSECONDS && time.as_bytes()[NANOSECONDS..].iter().all(u8::is_ascii_digit);
    let time = if is_too_precise { time.get(..NANOSECONDS).unwrap_or(time) } else { time };
    // A query's `+` arrives as a space, unless it was escaped.
    let text = &[day, time, &zone.replace(' ', "+")].concat();
    date::parse(text).map(Date).map_err(|_| expected.to_owned())
}

/// Your own text to search by, such as an invoice number: 1 to 255 bytes of UTF-8. It need not be unique.
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[cfg_attr(test, schema(value_type = String, min_length = 1, max_length = 255, example = "inv-88"))]
pub(crate) struct Reference(pub(crate) String);

fn reference(text: &str) -> Result<String, String> {
    if (1..=REFERENCE_LIMIT).contains(&text.len()) {
        return Ok(text.to_owned());
    }
    Err(format!("a reference has 1 to {REFERENCE_LIMIT} bytes, not {}", text.len()))
}

/// The revision of the key's last write or deletion: a decimal number of 64 bits. Every later one is greater.
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[cfg_attr(test, schema(value_type = String, pattern = "^[1-9][0-9]*$", max_length = 20, example = "1799415847123456000"))]
pub(crate) struct Revision(pub(crate) model::Revision);

/// For a put: the seconds after which the key expires. Without them it never does, even if it had an expiry before.
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[cfg_attr(test, schema(value_type = f64, minimum = 0.001, maximum = 315360000, example = 10))]
pub(crate) struct Ttl(pub(crate) Span);

impl<'de> Deserialize<'de> for Ttl {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Ttl, D::Error> {
        Ttl::from_seconds(f64::deserialize(deserializer)?).map_err(Error::custom)
    }
}

impl Ttl {
    const EXPECTED: &str = "expected a lifetime in seconds, from 0.001 to 315360000, such as 10 or 0.5";

    fn from_seconds(seconds: f64) -> Result<Ttl, &'static str> {
        // The cast saturates, so negative numbers, infinity and NaN are out of range.
        let span = Span((seconds * 1e6).round() as u64);
        if TTL_RANGE.contains(&span) { Ok(Ttl(span)) } else { Err(Ttl::EXPECTED) }
    }

    /// Parses a parameter, which is text.
    pub(crate) fn in_query<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<Ttl>, D::Error> {
        let seconds = String::deserialize(deserializer)?.parse().map_err(|_| Ttl::EXPECTED);
        seconds.and_then(Ttl::from_seconds).map(Some).map_err(Error::custom)
    }
}

/// `next` of the previous page. It contains the list's filter, which need not be repeated, and must not change.
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[cfg_attr(test, schema(value_type = String))]
pub(crate) struct Cursor(pub(crate) books::Cursor);

/// Maximum number of rows; 100 by default.
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[cfg_attr(test, schema(minimum = 1, maximum = 1000))]
pub(crate) struct Limit(pub(crate) u32);

/// Maximum number of transactions; 1,000 by default.
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[cfg_attr(test, schema(minimum = 1, maximum = 10000))]
pub(crate) struct ChangeLimit(pub(crate) u32);

/// Maximum number of events; 1,000 by default. A page has whole transactions, so its last one may exceed it.
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[cfg_attr(test, schema(minimum = 1, maximum = 1000))]
pub(crate) struct EventLimit(pub(crate) u32);

/// Only events of these types, separated by commas.
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[cfg_attr(test, schema(value_type = String, example = "transaction.rejected,hold.expired"))]
pub(crate) struct EventTypes(pub(crate) Vec<books::EventKind>);

/// Only those with this code.
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[cfg_attr(test, schema(maximum = 65535))]
pub(crate) struct CodeFilter(pub(crate) u16);

/// A number of seconds.
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[cfg_attr(test, schema(maximum = 600))]
pub(crate) struct Seconds(pub(crate) u32);

fn number<T: FromStr + PartialOrd + Display>(text: &str, least: T, most: T) -> Result<T, String> {
    let number = text.parse().ok().filter(|number| least <= *number && *number <= most && !text.starts_with('+'));
    number.ok_or_else(|| format!("expected a whole number from {least} to {most}"))
}

pub(crate) fn paging(cursor: Option<Cursor>, limit: Option<Limit>) -> Paging {
    Paging { cursor: cursor.map(|cursor| cursor.0), limit: limit.map_or(Paging::default().limit, |limit| limit.0) }
}
