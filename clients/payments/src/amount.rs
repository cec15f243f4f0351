//! Decimal amounts. Nothing is ever rounded.

use std::fmt;
use std::str::FromStr;

use drachma_protocol::model::{Balance, Total};

/// Maximum number of digits after the point: 10^38 still fits 128 bits.
const PLACES_LIMIT: u8 = 38;

/// A decimal number, as it was written: `50.0` and `50.00` are not equal, although they pay the same.
///
/// In a ledger with a scale, an amount needs a decimal point, and the scale limits the digits after it. In one without,
/// it has no point. So `5000` is refused in EUR, instead of paying either 50 or 5,000 euros. Results have exactly the
/// ledger's scale.
///
/// ```
/// # use drachma_payments::Amount;
/// let price: Amount = "12.5".parse()?;
/// assert_eq!(price.units(2), Ok(1250));
/// assert!(price.units(0).is_err());
/// assert_eq!(Amount::of(1250, 2).to_string(), "12.50");
/// # Ok::<(), String>(())
/// ```
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub struct Amount {
    digits: u128,
    places: u8,
    // Always false for zero.
    is_negative: bool,
}

impl Amount {
    /// An amount given in the smallest units of a ledger with this scale.
    pub fn of(units: u128, scale: u8) -> Amount {
        Amount { digits: units, places: scale, is_negative: false }
    }

    /// A signed amount, given in smallest units.
    pub fn signed(units: Balance, scale: u8) -> Amount {
        Amount { digits: units.magnitude, places: scale, is_negative: units.negative && units.magnitude > 0 }
    }

    /// The number without its sign and point. In a result, these are smallest units.
    pub fn digits(self) -> u128 {
        self.digits
    }

    /// Whether it is below zero.
    pub fn is_negative(self) -> bool {
        self.is_negative
    }

    /// The smallest units of a ledger with this scale.
    ///
    /// # Errors
    /// If the amount is negative, does not fit the scale, or exceeds 128 bits.
    pub fn units(self, scale: u8) -> Result<u128, String> {
        if self.is_negative {
            Err(format!("{self} is negative; to pay the other way, swap the accounts"))
        } else {
            Ok(self.signed_units(scale)?.magnitude)
        }
    }

    /// The amount in smallest units, which may be negative.
    ///
    /// # Errors
    /// If the amount does not fit the scale, or exceeds 128 bits.
    pub fn signed_units(self, scale: u8) -> Result<Balance, String> {
        if scale == 0 && self.places > 0 {
            return Err(format!("{self} has a point, but amounts in this ledger are whole numbers"));
        }
        if scale > 0 && self.places == 0 {
            let zeros = "0".repeat(scale.into());
            let units = Amount { places: scale, ..self };
            return Err(format!(
                "{self} needs a point in this ledger: write {self}.{zeros}, or {units} if it is in smallest units"
            ));
        }
        let Some(missing) = scale.checked_sub(self.places) else {
            return Err(format!("{self} has more than {scale} digits after the point; amounts are never rounded"));
        };
        let units = 10u128.checked_pow(missing.into()).and_then(|factor| self.digits.checked_mul(factor));
        let magnitude = units.ok_or_else(|| format!("{self} is too large: at most 2^128-1 smallest units"))?;
        Ok(Balance { negative: self.is_negative, magnitude })
    }

    /// The digits and places without zeros at the end: the same for all spellings of a number.
    pub(crate) fn normalized(self) -> (u128, u8) {
        let mut digits = self.digits;
        let mut places = self.places;
        while places > 0 && digits.is_multiple_of(10) {
            digits /= 10;
            places -= 1;
        }
        (digits, places)
    }
}

impl FromStr for Amount {
    type Err = String;

    fn from_str(text: &str) -> Result<Amount, String> {
        let unsigned = text.strip_prefix('-').unwrap_or(text);
        let (whole, fraction) = unsigned.split_once('.').map_or((unsigned, None), |(whole, rest)| (whole, Some(rest)));
        let are_digits = |part: &str| !part.is_empty() && part.bytes().all(|byte| byte.is_ascii_digit());
        if !are_digits(whole) || !fraction.is_none_or(are_digits) {
            return Err("an amount is a decimal number such as 12.50, without an exponent or separators".to_owned());
        }
        let fraction = fraction.unwrap_or_default();
        let append = |digits: u128, byte: u8| digits.checked_mul(10)?.checked_add((byte - b'0').into());
        let digits = whole.bytes().chain(fraction.bytes()).try_fold(0, append);
        let places = u8::try_from(fraction.len()).ok().filter(|places| *places <= PLACES_LIMIT);
        let (digits, places) = digits.zip(places).ok_or("the amount has too many digits for 128 bits")?;
        Ok(Amount { digits, places, is_negative: unsigned.len() < text.len() && digits > 0 })
    }
}

impl fmt::Display for Amount {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // Every receipt formats amounts, so the text is built on the stack, from the last digit backwards. The buffer
        // fits the largest scale with `-0.` before it.
        let mut text = [0; u8::MAX as usize + 3];
        let mut start = text.len();
        let mut rest = self.digits;
        let places = usize::from(self.places);
        let mut prepend = |byte: u8| {
            start -= 1;
            text[start] = byte;
        };
        for written in 1usize.. {
            prepend(b'0' + (rest % 10) as u8);
            rest /= 10;
            if written == places {
                prepend(b'.');
            } else if written > places && rest == 0 {
                break;
            }
        }
        if self.is_negative {
            prepend(b'-');
        }
        f.write_str(str::from_utf8(&text[start..]).map_err(|_| fmt::Error)?)
    }
}

/// A sum over accounts, as a decimal number. Unlike an [`Amount`], it may exceed 128 bits.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub struct Sum {
    /// The number without its sign, in smallest units.
    pub units: Total,
    /// The number of digits after the point.
    pub scale: u8,
    /// Whether it is below zero.
    pub is_negative: bool,
}

impl fmt::Display for Sum {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let sign = if self.is_negative { "-" } else { "" };
        let places = usize::from(self.scale);
        let digits = format!("{:0>1$}", self.units.to_string(), places + 1);
        let (whole, fraction) = digits.split_at(digits.len() - places);
        write!(f, "{sign}{whole}{}{fraction}", if places > 0 { "." } else { "" })
    }
}
