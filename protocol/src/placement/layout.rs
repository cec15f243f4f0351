//! How accounts and keys are divided into shards. Fixed when a cluster is bootstrapped.

use xxhash_rust::xxh3::xxh3_64;

use crate::ids::{AccountId, ShardId};
use crate::model::{Key, TxnName};
use crate::wire::codec::{wire_enum, wire_struct};

/// The maximum number of shards in a cluster.
pub const SHARDS_LIMIT: usize = 4096;

/// The maximum of [`HashLayout::locality_bits`].
pub const LOCALITY_LIMIT: u8 = 127;

/// How accounts and keys are divided into shards.
#[derive(Clone, Debug, Eq, PartialEq)]
pub enum Layout {
    /// By ranges of account ids, one per shard, in ascending order. Accounts outside all ranges cannot exist, except
    /// for named ones, which are spread over the shards in both layouts.
    Range(Vec<AccountRange>),
    /// By a hash of the account id.
    Hash(HashLayout),
}
wire_enum!(Layout { 1 => Range, 2 => Hash });

/// An inclusive range of account ids.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct AccountRange {
    /// The lowest id in the range.
    pub first: AccountId,
    /// The highest id in the range, which includes it.
    pub last: AccountId,
}
wire_struct!(AccountRange { first, last });

#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct HashLayout {
    pub shards: u16,
    /// Accounts whose ids differ only in this many of the lowest bits are in the same shard.
    pub locality_bits: u8,
}
wire_struct!(HashLayout { shards, locality_bits });

impl Layout {
    /// `shards` shards by hash, without locality.
    pub fn hash(shards: u16) -> Layout {
        Layout::Hash(HashLayout { shards, locality_bits: 0 })
    }

    pub fn shards(&self) -> usize {
        match self {
            Layout::Range(ranges) => ranges.len(),
            Layout::Hash(hash) => usize::from(hash.shards),
        }
    }

    /// Checks a layout received from elsewhere.
    ///
    /// # Errors
    /// If the layout is invalid. Its other methods then panic, or find no shard.
    pub fn check(&self) -> Result<(), &'static str> {
        if !(1..=SHARDS_LIMIT).contains(&self.shards()) {
            return Err("no shards, or too many");
        }
        match self {
            Layout::Range(ranges) => {
                let ordered = ranges.iter().all(|range| range.first <= range.last)
                    && ranges.is_sorted_by(|left, right| left.last < right.first);
                if ordered { Ok(()) } else { Err("the ranges are not in ascending order") }
            }
            Layout::Hash(hash) if hash.locality_bits > LOCALITY_LIMIT => Err("too many locality bits"),
            Layout::Hash(_) => Ok(()),
        }
    }

    /// Whether an account is reserved: that of a shard's opening balances and keys, or a home of names.
    pub fn is_reserved(&self, account: AccountId) -> bool {
        u128::MAX - account.0 < self.shards() as u128 || account.is_name_home()
    }

    /// The shard of an account; `None` if the id is outside all ranges.
    pub fn shard_of(&self, account: AccountId) -> Option<ShardId> {
        if account.is_name_home() {
            return self.shard_of_home(account);
        }
        if self.is_reserved(account) {
            return Some(ShardId((u128::MAX - account.0) as u16));
        }
        if account.needs_label() {
            return Some(self.spread(account.0));
        }
        match self {
            Layout::Range(ranges) => {
                let index = ranges.partition_point(|range| range.last < account);
                ranges.get(index).filter(|range| range.first <= account).map(|_| ShardId(index as u16))
            }
            Layout::Hash(hash) => {
                let prefix = account.0 >> hash.locality_bits;
                Some(ShardId((xxh3_64(&prefix.to_be_bytes()) % u64::from(hash.shards)) as u16))
            }
        }
    }

    /// The birth shard of a home of names. Even the home of an account outside all ranges has one, so that exactly one
    /// group is responsible for each name. Otherwise no group would check a condition on it, and each could cancel it.
    fn shard_of_home(&self, home: AccountId) -> Option<ShardId> {
        if home.anchor() != home {
            return self.shard_of(home.anchor()).or_else(|| Some(self.spread(home.anchor().0)));
        }
        let shard = ShardId(home.0 as u16);
        (usize::from(shard.0) < self.shards() && home == AccountId::name_home(shard)).then_some(shard)
    }

    /// The `first` account of a name's `TxnId`. It is derived from the name's explicit home, or else from the shard of
    /// its id.
    pub fn home_of(&self, name: &TxnName) -> AccountId {
        name.first_at_home().unwrap_or_else(|| AccountId::name_home(self.spread(name.id().0)))
    }

    /// The birth shard of a name. It records the outcome, unless the name's home is an account that has left it.
    pub fn shard_of_name(&self, name: &TxnName) -> ShardId {
        self.shard_of_home(self.home_of(name)).expect("the home of a name has a shard")
    }

    /// The shard for a number that is derived from a name.
    fn spread(&self, number: u128) -> ShardId {
        let shards = self.shards() as u128;
        // Dividing 128 bits is a call of 40 instructions, and a transaction needs dozens of them.
        ShardId(if shards.is_power_of_two() { number & (shards - 1) } else { number % shards } as u16)
    }

    /// The shard of a key, determined by a hash of its part, so that keys with the same part are together.
    pub fn shard_of_key(&self, key: &Key) -> ShardId {
        ShardId((key.part_hash() % self.shards() as u64) as u16)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn range(first: u128, last: u128) -> AccountRange {
        AccountRange { first: AccountId(first), last: AccountId(last) }
    }

    #[test]
    fn an_account_is_in_the_range_that_contains_it() {
        let ranges = [range(1, 10), range(11, 11), range(20, 29)];
        let layout = Layout::Range(ranges.to_vec());
        assert_eq!(layout.check(), Ok(()));
        for id in 0..40 {
            let shard = ranges.iter().position(|range| (range.first.0..=range.last.0).contains(&id));
            assert_eq!(layout.shard_of(AccountId(id)), shard.map(|shard| ShardId(shard as u16)), "{id}");
        }
    }

    #[test]
    fn a_name_is_born_with_its_home_and_has_a_shard_even_outside_all_ranges() {
        let layout = Layout::Range(vec![range(1, 10), range(11, 20), range(21, 30)]);
        let shard = |text: &str| layout.shard_of_name(&text.parse().unwrap()).0;
        assert_eq!(["a@~1", "b@~10", "a@~11", "a@~30", "a@~31", "a@~32"].map(shard), [0, 0, 1, 2, 1, 2]);
        let name: TxnName = "a@978:alice".parse().unwrap();
        assert_eq!(Some(layout.shard_of_name(&name)), layout.shard_of(name.home().unwrap()));
    }

    #[test]
    fn ids_that_differ_only_in_their_locality_bits_are_together() {
        let layout = |locality_bits| Layout::Hash(HashLayout { shards: 64, locality_bits });
        let shards = |layout: &Layout, ids: std::ops::Range<u128>| -> Vec<ShardId> {
            ids.map(|id| layout.shard_of(AccountId(id)).unwrap()).collect()
        };
        let together = shards(&layout(4), 16..32);
        assert!(together.iter().all(|shard| *shard == together[0]));
        assert_ne!(shards(&layout(4), 32..33)[0], together[0]);
        assert_eq!(shards(&layout(4), 16..17), shards(&layout(0), 1..2));
        assert_eq!(shards(&layout(LOCALITY_LIMIT), 0..1), shards(&layout(0), 0..1));
    }

    #[test]
    fn layouts_that_would_make_routing_fail_are_refused() {
        let hash = |shards, locality_bits| Layout::Hash(HashLayout { shards, locality_bits });
        for layout in [
            Layout::Range(Vec::new()),
            Layout::Range(vec![range(2, 1)]),
            Layout::Range(vec![range(11, 20), range(1, 10)]),
            Layout::Range(vec![range(1, 10), range(10, 20)]),
            hash(0, 0),
            hash(SHARDS_LIMIT as u16 + 1, 0),
            hash(1, LOCALITY_LIMIT + 1),
        ] {
            assert!(layout.check().is_err(), "{layout:?}");
        }
        assert_eq!(hash(SHARDS_LIMIT as u16, LOCALITY_LIMIT).check(), Ok(()));
    }
}
