//! Numbers, ids, names, amounts and dates as users write them. They have the same form in commands, in files and in the
//! rows of a run.

use std::fmt;
use std::marker::PhantomData;

use drachma_protocol::ids::{AccountId, TransferId};
use drachma_protocol::model::{Freeze, TxnName};
use drachma_protocol::time::{Date, GivenDate};
use serde::de::{Deserialize, Deserializer, Error, Unexpected, Visitor};

use crate::date;

/// A value that users write.
pub trait Literal: Sized {
    /// What is allowed, for errors.
    const EXPECTED: &'static str;
    /// Whether a file may have it as a number. Otherwise it must be a string.
    const IS_NUMBER: bool = true;

    /// Parses the text; `None` if it is invalid.
    fn parse(text: &str) -> Option<Self>;
}

/// A parse error, with a description of the allowed values.
#[derive(Clone, Copy, Debug, Eq, PartialEq, thiserror::Error)]
#[error("expected {0}")]
pub struct InvalidLiteral(pub &'static str);

/// Reads a value.
///
/// # Errors
/// If the text is invalid. The error describes the allowed values.
pub fn read<T: Literal>(text: &str) -> Result<T, InvalidLiteral> {
    T::parse(text).ok_or(InvalidLiteral(T::EXPECTED))
}

/// Reads an argument that may begin with `-`, as a random key does. Its option needs `allow_hyphen_values`.
///
/// # Errors
/// If the word looks like an option. With an unset variable, `--name $UNSET --hold=7d` would otherwise pay at once.
pub fn not_an_option(text: &str) -> Result<String, InvalidLiteral> {
    let long = text.strip_prefix("--").map(|rest| rest.split('=').next().unwrap_or_default());
    let is_option = long.is_some_and(|name| name.bytes().all(|byte| byte.is_ascii_lowercase() || byte == b'-'));
    if is_option || text == "-h" {
        Err(InvalidLiteral("a name, but this looks like an option"))
    } else {
        Ok(text.to_owned())
    }
}

/// Reads the name of a transaction from an argument that [may begin with `-`](not_an_option).
///
/// # Errors
/// If the word is not a valid name, or looks like an option.
pub fn name_argument(text: &str) -> Result<TxnName, InvalidLiteral> {
    read(&not_an_option(text)?)
}

impl Literal for Freeze {
    const EXPECTED: &'static str = "no, debits or all";
    const IS_NUMBER: bool = false;

    fn parse(text: &str) -> Option<Freeze> {
        text.parse().ok()
    }
}

macro_rules! numbers {
    ($($number:ty => $expected:literal),+ $(,)?) => {$(
        impl Literal for $number {
            const EXPECTED: &'static str = $expected;

            fn parse(text: &str) -> Option<$number> {
                text.parse().ok()
            }
        }
    )+};
}

numbers! {
    u16 => "a whole number from 0 to 65535",
    u32 => "a whole number from 0 to 4294967295",
    u64 => "a whole number from 0 to 2^64-1",
    u128 => "a whole number from 0 to 2^128-1",
}

impl Literal for AccountId {
    const EXPECTED: &'static str = "an account id, a whole number from 0 to 2^128-1";

    fn parse(text: &str) -> Option<AccountId> {
        text.parse().ok().map(AccountId)
    }
}

/// The id of a new transfer or transaction, or of a hold. Never 0, which stands for "no id" within transactions: two
/// payments with id 0 would be taken for one.
impl Literal for TransferId {
    const EXPECTED: &'static str = "an id of 1 to 32 hexadecimal digits, or a UUID, but not 0";
    // In JSON, 10 would be taken for 0x10.
    const IS_NUMBER: bool = false;

    fn parse(text: &str) -> Option<TransferId> {
        text.parse().ok().filter(|id| *id != TransferId(0))
    }
}

/// An amount in the ledger's smallest unit.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct Amount(pub u128);

/// Points and commas are refused, because they may separate thousands or cents, depending on the reader.
impl Literal for Amount {
    const EXPECTED: &'static str = "an amount in the ledger's smallest unit, without a point or comma: a whole number below \
                                    2^128 (500 cents, not 5.00)";

    fn parse(text: &str) -> Option<Amount> {
        ungrouped(text).as_deref().unwrap_or(text).parse().ok().map(Amount)
    }
}

/// The digits of `1 000 000`, `1'000'000` or `1_000_000`, whose separators cannot be mistaken for a decimal point;
/// nothing for other texts.
fn ungrouped(text: &str) -> Option<String> {
    const SEPARATORS: [char; 6] = [' ', '\u{a0}', '\u{202f}', '\'', '\u{2019}', '_'];
    let separator = text.chars().find(|c| SEPARATORS.contains(c))?;
    let mut groups = text.split(separator);
    let has_valid_start = groups.next().is_some_and(|first| (1..=3).contains(&first.len()));
    (has_valid_start && groups.all(|group| group.len() == 3)).then(|| text.replace(separator, ""))
}

/// An effective date. Never relative to the present, so that a retry has the same one.
impl Literal for GivenDate {
    const EXPECTED: &'static str = "a date after 1970 in the form 2026-11-01 or 2026-11-01T10:00:00+01:00";
    const IS_NUMBER: bool = false;

    fn parse(text: &str) -> Option<GivenDate> {
        // 0 stands for no date.
        date::parse_fixed(text).filter(|given| given.in_utc() > Date(0))
    }
}

impl Literal for TxnName {
    const EXPECTED: &'static str =
        "a name of 1 to 255 letters, digits and `-_.:=+/~` that does not contain `/.`, or start with `.`, `:` or `=`";
    const IS_NUMBER: bool = false;

    fn parse(text: &str) -> Option<TxnName> {
        text.parse().ok()
    }
}

#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub struct SerdeLiteral<T>(pub T);

impl<'de, T: Literal> Deserialize<'de> for SerdeLiteral<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<SerdeLiteral<T>, D::Error> {
        deserializer.deserialize_any(LiteralVisitor(PhantomData)).map(SerdeLiteral)
    }
}

/// Errors are created here, inside the visitor, where the format knows the position.
struct LiteralVisitor<T>(PhantomData<T>);

impl<T: Literal> LiteralVisitor<T> {
    fn number<E: Error>(self, text: &str, found: Unexpected<'_>) -> Result<T, E> {
        if !T::IS_NUMBER {
            return Err(E::invalid_type(found, &self));
        }
        T::parse(text).ok_or_else(|| E::invalid_value(found, &self))
    }
}

impl<T: Literal> Visitor<'_> for LiteralVisitor<T> {
    type Value = T;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(T::EXPECTED)
    }

    fn visit_i64<E: Error>(self, number: i64) -> Result<T, E> {
        self.number(&number.to_string(), Unexpected::Signed(number))
    }

    fn visit_u64<E: Error>(self, number: u64) -> Result<T, E> {
        self.number(&number.to_string(), Unexpected::Unsigned(number))
    }

    fn visit_str<E: Error>(self, text: &str) -> Result<T, E> {
        T::parse(text).ok_or_else(|| E::invalid_value(Unexpected::Str(text), &self))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_amount_has_one_meaning_or_is_refused() {
        for text in ["1000000", "1 000 000", "1'000'000", "1_000_000", "1\u{a0}000\u{a0}000"] {
            assert_eq!(read(text), Ok(Amount(1_000_000)), "{text}");
        }
        for text in ["", "5.00", "5,00", "1,000", "1.000", "1e3", "-5", "5 EUR", "10 00", "1 000'000", "1 000_0"] {
            assert_eq!(read::<Amount>(text).unwrap_err(), InvalidLiteral(Amount::EXPECTED), "{text}");
        }
    }

    #[test]
    fn numbers_have_their_limits() {
        assert_eq!(read(&u128::MAX.to_string()), Ok(AccountId(u128::MAX)));
        assert_eq!(read::<u16>("65536").unwrap_err().to_string(), "expected a whole number from 0 to 65535");
        assert!(read::<u32>("x").is_err() && read::<u64>("-1").is_err() && read::<AccountId>("").is_err());
    }

    #[test]
    fn an_effective_date_never_depends_on_the_present() {
        assert_eq!(read("1970-01-02"), Ok(GivenDate::Local(Date(86_400_000_000))));
        assert_eq!(read("1970-01-01T02:00:00+01:00"), Ok(GivenDate::Instant(Date(3_600_000_000))));
        for text in
            ["today", "yesterday", "3d", "20261101", "1793491200000000", "01.11.2026", "1970-01-01", "1969-12-31"]
        {
            assert!(read::<GivenDate>(text).is_err(), "{text}");
        }
    }

    #[test]
    fn an_id_in_a_file_is_a_string() {
        let read = serde_json::from_str::<SerdeLiteral<TransferId>>;
        assert_eq!(read("\"10\"").unwrap(), SerdeLiteral(TransferId(0x10)));
        assert!(read("10").unwrap_err().to_string().contains("invalid type: integer `10`, expected an id of"));
        assert!(read("\"0\"").unwrap_err().to_string().contains("but not 0"));
    }
}
