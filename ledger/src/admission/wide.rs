//! Signed sums of amounts, which need more than 128 bits.

use std::ops::{Add, Neg, Sub};

/// A signed number of 192 bits. It holds any sum of amounts that fit into memory, so its arithmetic cannot fail.
#[derive(Clone, Copy, Debug, Default, Eq, Ord, PartialEq, PartialOrd)]
pub(super) struct Wide {
    high: i64,
    low: u128,
}

impl From<u128> for Wide {
    fn from(low: u128) -> Wide {
        Wide { high: 0, low }
    }
}

impl Add for Wide {
    type Output = Wide;

    fn add(self, other: Wide) -> Wide {
        let (low, carry) = self.low.overflowing_add(other.low);
        Wide { high: self.high + other.high + i64::from(carry), low }
    }
}

impl Sub for Wide {
    type Output = Wide;

    fn sub(self, other: Wide) -> Wide {
        let (low, borrow) = self.low.overflowing_sub(other.low);
        Wide { high: self.high - other.high - i64::from(borrow), low }
    }
}

impl Neg for Wide {
    type Output = Wide;

    fn neg(self) -> Wide {
        Wide::default() - self
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sums_keep_their_order_beyond_128_bits() {
        let most = Wide::from(u128::MAX);
        let one = Wide::from(1);
        let ascending = [-most - most, -most - one, -most, -one, Wide::default(), one, most, most + one, most + most];
        assert!(ascending.windows(2).all(|pair| pair[0] < pair[1]));
        assert_eq!(most + most - most - most + one, one);
    }
}
