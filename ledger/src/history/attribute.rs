//! The indexed attributes of history rows.

use drachma_protocol::ids::AccountId;
use drachma_protocol::model::{PendingTransfer, PostedTransfer, Sides, Tag, Transfer};
use drachma_protocol::time::Date;

use crate::lsm::attribute_index::{IndexKey, Indexed};

#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum Attribute {
    /// Selects the postings, pending transfers or balances of an account.
    Account(AccountId),
    /// Selects postings, or the creations of accounts, by code.
    Code(u16),
    /// Selects postings or pending transfers by user data; 0 means none and has no list.
    Data128(u128),
    /// As `Data128`.
    Data64(u64),
    /// As `Data128`.
    Data32(u32),
    /// Selects the creations of accounts.
    Creation,
    /// Selects the definitions of ledgers.
    Definition,
    /// Selects the first row of each record that has tags.
    Record,
    /// Selects records by a tag.
    Tag(Tag),
    /// Selects the rows of records whose tags take several rows.
    Spread,
    /// Selects the updates of an account.
    Updates(AccountId),
}

impl IndexKey for Attribute {
    #[inline]
    fn kind_and_value(&self) -> (u8, u128) {
        match *self {
            Attribute::Account(account) => (0, account.0),
            Attribute::Code(code) => (1, code.into()),
            Attribute::Data128(data) => (2, data),
            Attribute::Data64(data) => (3, data.into()),
            Attribute::Data32(data) => (4, data.into()),
            Attribute::Creation => (5, 0),
            Attribute::Definition => (6, 0),
            Attribute::Record => (7, 0),
            Attribute::Tag(tag) => (8, tag.0.into()),
            Attribute::Spread => (9, 0),
            Attribute::Updates(account) => (10, account.0),
        }
    }
}

impl Indexed for PostedTransfer {
    type Attribute = Attribute;

    fn attributes(&self) -> impl Iterator<Item = Attribute> {
        let Transfer { code, user_data_128, user_data_64, user_data_32, .. } = self.transfer;
        let data = [
            (user_data_128 > 0).then_some(Attribute::Data128(user_data_128)),
            (user_data_64 > 0).then_some(Attribute::Data64(user_data_64)),
            (user_data_32 > 0).then_some(Attribute::Data32(user_data_32)),
        ];
        accounts_here(&self.transfer, self.sides).chain([Attribute::Code(code)]).chain(data.into_iter().flatten())
    }

    fn date(&self) -> Date {
        self.posted_at
    }

    fn effective(&self) -> Date {
        effective(self.transfer.effective_at, self.posted_at)
    }
}

impl Indexed for PendingTransfer {
    type Attribute = Attribute;

    fn attributes(&self) -> impl Iterator<Item = Attribute> {
        let data = self.transfer.user_data_128;
        accounts_here(&self.transfer, self.sides).chain((data > 0).then_some(Attribute::Data128(data)))
    }

    fn date(&self) -> Date {
        self.made_at
    }
}

/// The effective date of a change, which defaults to the date of its posting.
pub(super) fn effective(effective_at: Date, at: Date) -> Date {
    if effective_at == Date(0) { at } else { effective_at }
}

/// The accounts of a transfer that this group owns.
fn accounts_here(transfer: &Transfer, sides: Sides) -> impl Iterator<Item = Attribute> + use<> {
    let debit = (sides != Sides::Credit).then_some(Attribute::Account(transfer.debit));
    let credit = (sides != Sides::Debit).then_some(Attribute::Account(transfer.credit));
    debit.into_iter().chain(credit)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_numbers_of_attributes_never_change() {
        let by_kind = [
            (Attribute::Account(AccountId(u128::MAX)), u128::MAX),
            (Attribute::Code(7), 7),
            (Attribute::Data128(7), 7),
            (Attribute::Data64(7), 7),
            (Attribute::Data32(7), 7),
            (Attribute::Creation, 0),
            (Attribute::Definition, 0),
            (Attribute::Record, 0),
            (Attribute::Tag(Tag(7)), 7),
            (Attribute::Spread, 0),
            (Attribute::Updates(AccountId(7)), 7),
        ];
        for (kind, (attribute, value)) in (0..).zip(by_kind) {
            assert_eq!(attribute.kind_and_value(), (kind, value));
        }
    }
}
