//! Sums of amounts. One account's totals fit 128 bits, but those of several accounts together need not.

use std::fmt;
use std::ops::{AddAssign, SubAssign};

use crate::wire::codec::wire_struct;

/// A sum of fewer than 2^64 amounts, in smallest units: `carries * 2^128 + low`. It wraps around, so the order of
/// additions and subtractions does not matter.
#[derive(Clone, Copy, Debug, Default, Eq, Ord, PartialEq, PartialOrd)]
pub struct Total {
    /// How often the sum has passed 2^128.
    pub carries: u64,
    /// Its lowest 128 bits.
    pub low: u128,
}
wire_struct!(Total { low; carries });

impl Total {
    pub const ZERO: Total = Total { carries: 0, low: 0 };

    /// The sum, if it fits 128 bits.
    pub fn to_u128(self) -> Option<u128> {
        (self.carries == 0).then_some(self.low)
    }

    /// The distance between two sums.
    #[must_use]
    pub fn abs_diff(self, other: Total) -> Total {
        let mut difference = self.max(other);
        difference -= self.min(other);
        difference
    }
}

impl From<u128> for Total {
    fn from(low: u128) -> Total {
        Total { carries: 0, low }
    }
}

impl<T: Into<Total>> AddAssign<T> for Total {
    #[inline]
    fn add_assign(&mut self, other: T) {
        let other = other.into();
        let (low, carry) = self.low.overflowing_add(other.low);
        *self = Total { carries: self.carries.wrapping_add(other.carries).wrapping_add(carry.into()), low };
    }
}

impl<T: Into<Total>> SubAssign<T> for Total {
    fn sub_assign(&mut self, other: T) {
        let other = other.into();
        let (low, borrow) = self.low.overflowing_sub(other.low);
        *self = Total { carries: self.carries.wrapping_sub(other.carries).wrapping_sub(borrow.into()), low };
    }
}

/// In decimal.
impl fmt::Display for Total {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        const BASE: u128 = 10u128.pow(19);
        if let Some(small) = self.to_u128() {
            return write!(f, "{small}");
        }
        // Long division, in digits of 64 bits.
        let upper = u128::from(self.carries) << 64 | self.low >> 64;
        let lower = (upper % BASE) << 64 | self.low & u128::from(u64::MAX);
        let upper = upper / BASE;
        let rest = lower % BASE;
        let quotient = Total { carries: (upper >> 64) as u64, low: (upper << 64) | (lower / BASE) };
        write!(f, "{quotient}{rest:019}")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sums_pass_128_bits_in_both_directions() {
        let mut total = Total::ZERO;
        total -= 1u128;
        assert_eq!(total.to_string(), "6277101735386680763835789423207666416102355444464034512895");
        for _ in 0..3 {
            total += u128::MAX;
        }
        assert_eq!((total.to_u128(), &*total.to_string()), (None, "1020847100762815390390123822295304634364"));
        let ten_to_the_39 = Total { carries: 2, low: 319_435_266_158_123_073_073_250_785_136_463_577_088 };
        assert_eq!(ten_to_the_39.to_string(), format!("1{:039}", 0));
        assert_eq!(ten_to_the_39.abs_diff(total).to_u128(), Some(20_847_100_762_815_390_390_123_822_295_304_634_364));
    }
}
