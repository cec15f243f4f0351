//! Reads at a *cut*: the state after exactly those changes of all groups whose timestamps are below one number.
//!
//! A trial balance takes two rounds. The client first asks each group for its [`GroupPosition`], and
//! [derives](cut_after) a cut above everything that they have applied. Each group then waits until its watermark has
//! reached the cut, and returns its sums without the changes from the cut on. No writer waits for any of this.

use std::collections::BTreeMap;

use crate::ids::AccountId;
use crate::model::{Checksums, Key, ListCursor, PeriodFence, Total};
use crate::placement::map::Ownership;
use crate::planted::planted;
use crate::time::{Date, Moment, Span, Timestamp};
use crate::wire::codec::{Decode, DecodeError, Encode, Nothing, Reader, wire_enum, wire_struct};

/// A request to a group's leader, which responds once a quorum has confirmed its leadership.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct CutCall {
    pub question: CutRequest,
    /// The client's remaining time.
    pub deadline: Span,
}
wire_struct!(CutCall { question, deadline });

/// The requests that a `CutCall` can make.
#[derive(Clone, Debug, Eq, PartialEq)]
pub enum CutRequest {
    /// The group's current position.
    Now(Nothing),
    /// The group's part of a trial balance. `Moved` if it has got or lost a shard or an account since the bookmark, or
    /// has written more than a million rows.
    Sums(TrialBalanceRequest),
    /// Whether an account has all its rows of a period.
    Complete(CompletenessRequest),
    /// As `Now`, once the group's watermark has reached this timestamp and this date.
    Reach(Moment),
    /// The group's part of a check, for a reader of everything. `Moved` as for `Sums`.
    Check(CheckRequest),
    /// As `Now`, once the group has this fence, and will pass it on with all its shards. It waits for the date. Only
    /// a closer may ask.
    Fence(PeriodFence),
}
wire_enum!(CutRequest { 1 => Now, 2 => Sums, 3 => Complete, 4 => Reach, 5 => Check, 7 => Fence });

/// Asks for the digests of the state at a cut.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct CheckRequest {
    /// The cut. It must be above the `last` that came with the bookmark.
    pub cut: Timestamp,
    /// From this group's [`GroupPosition`].
    pub bookmark: ListCursor,
}
wire_struct!(CheckRequest { cut, bookmark });

/// The maximum size of the keys that a group's [`KeysCheck`] leaves out, in bytes.
pub const CHANGED_KEYS_BYTES: usize = 1024 * 1024;

/// The digests of the live state at a cut. They do not come from the change stream, so they prove that a replay of it
/// is whole.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub struct StateCheck {
    /// The state has all changes with a lower timestamp, and no others.
    pub cut: Timestamp,
    /// The digests of accounts, holds and outcomes.
    pub sums: Checksums,
    /// The digest of the keys; `None` if too many have changed since the cut.
    pub keys: Option<KeysCheck>,
}
wire_struct!(StateCheck { cut, sums, keys });

/// The digest of the keys that have not changed since a cut.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub struct KeysCheck {
    pub digest: u128,
    /// The other keys.
    pub changed: Vec<Key>,
}
wire_struct!(KeysCheck { digest, changed });

impl StateCheck {
    /// Adds up the parts of all groups.
    pub fn of_groups(cut: Timestamp, parts: impl IntoIterator<Item = StateCheck>) -> StateCheck {
        let mut whole = StateCheck { cut, sums: Checksums::default(), keys: Some(KeysCheck::default()) };
        for part in parts {
            whole.sums.add(part.sums);
            whole.keys = whole.keys.zip(part.keys).map(|(mut all, more)| {
                all.changed.extend(more.changed);
                KeysCheck { digest: all.digest.wrapping_add(more.digest), ..all }
            });
        }
        whole
    }
}

/// Asks for the sums of a ledger's accounts at a cut.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct TrialBalanceRequest {
    pub ledger: u32,
    /// The cut. It must be above the `last` that came with the bookmark.
    pub cut: Timestamp,
    /// From this group's [`GroupPosition`].
    pub bookmark: ListCursor,
}
wire_struct!(TrialBalanceRequest { ledger, cut, bookmark });

/// Asks whether an account can still get a row that is dated before `until`.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct CompletenessRequest {
    pub account: AccountId,
    /// The end of the period.
    pub until: Date,
}
wire_struct!(CompletenessRequest { account, until });

/// The answer to the [`CutRequest`] of the same name.
#[derive(Clone, Debug, Eq, PartialEq)]
pub enum CutAnswer {
    /// The group's current position.
    Now(GroupPosition),
    /// The sums over the group's accounts.
    Sums(TrialBalance),
    /// True if no such row will ever come. False if the period has not ended, or a transaction of it stays in doubt.
    Complete(bool),
    /// The digests of the group's state.
    Check(StateCheck),
}
wire_enum!(CutAnswer { 1 => Now, 2 => Sums, 3 => Complete, 5 => Check });

/// The current position of a group's history.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct GroupPosition {
    /// The greatest timestamp that it has given or applied.
    pub last: Timestamp,
    pub shards: Vec<Ownership>,
    /// The end of its history. Valid on all its replicas.
    pub bookmark: ListCursor,
}
wire_struct!(GroupPosition { last, shards, bookmark });

/// The lowest cut that includes every change that was acknowledged before these groups were asked. Returns `None`
/// unless together they own each of the cluster's `shards`, and each account, exactly once. Otherwise data was moving
/// between them, and a read would miss it or count it twice.
pub fn cut_after<'a>(groups: impl Iterator<Item = &'a GroupPosition> + Clone, shards: usize) -> Option<Timestamp> {
    let owned = groups.clone().flat_map(|group| &group.shards);
    let mut ids: Vec<usize> = owned.clone().map(|ownership| ownership.shard.0.into()).collect();
    ids.sort_unstable();
    let crossings = owned.fold(0, |sum: u64, ownership| sum.wrapping_add(ownership.moved_accounts.crossings));
    let is_whole = planted!(Bug::CutByGroups => true, else ids.into_iter().eq(0..shards) && crossings == 0);
    groups.map(|group| group.last.next()).max().filter(|_| is_whole)
}

/// The posted amounts of a ledger at one cut, by account code. Over all groups, debits equal credits.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub struct TrialBalance {
    /// It has all changes with a lower timestamp, and no others.
    pub cut: Timestamp,
    /// The codes that have accounts, in ascending order.
    pub codes: Vec<CodeTotals>,
}
wire_struct!(TrialBalance { cut, codes });

/// The sums over the accounts with one code.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub struct CodeTotals {
    pub code: u16,
    /// The number of accounts, including closed ones. Reserved accounts do not count, although their amounts do.
    pub accounts: u64,
    /// Their posted debits, in the ledger's smallest unit.
    pub debits: Total,
    /// Their posted credits.
    pub credits: Total,
}

/// [`CodeTotals`] on the wire. The carries come last, so sums that have none omit them.
struct CodeRow {
    code: u16,
    accounts: u64,
    debits: u128,
    credits: u128,
    debit_carries: u64,
    credit_carries: u64,
}
wire_struct!(CodeRow { code, accounts, debits, credits; debit_carries, credit_carries });

impl Encode for CodeTotals {
    fn encode(&self, out: &mut Vec<u8>) {
        self.row().encode(out);
    }

    fn encoded_len(&self) -> usize {
        self.row().encoded_len()
    }
}

impl Decode for CodeTotals {
    fn decode(reader: &mut Reader<'_>) -> Result<CodeTotals, DecodeError> {
        let row = CodeRow::decode(reader)?;
        let debits = Total { carries: row.debit_carries, low: row.debits };
        let credits = Total { carries: row.credit_carries, low: row.credits };
        Ok(CodeTotals { code: row.code, accounts: row.accounts, debits, credits })
    }
}

impl CodeTotals {
    /// The names of the fields, in the order of their encoding.
    pub const FIELDS: &'static [&'static str] = CodeRow::FIELDS;

    fn row(&self) -> CodeRow {
        let CodeTotals { code, accounts, debits, credits } = *self;
        let debit_carries = debits.carries;
        let credit_carries = credits.carries;
        CodeRow { code, accounts, debits: debits.low, credits: credits.low, debit_carries, credit_carries }
    }

    fn add(&mut self, other: &CodeTotals) {
        self.accounts = self.accounts.saturating_add(other.accounts);
        self.debits += other.debits;
        self.credits += other.credits;
    }
}

impl TrialBalance {
    /// Adds up the parts of all groups.
    pub fn of_groups(cut: Timestamp, parts: impl IntoIterator<Item = TrialBalance>) -> TrialBalance {
        let mut codes = BTreeMap::new();
        for part in parts {
            for row in &part.codes {
                codes.entry(row.code).or_insert(CodeTotals { code: row.code, ..CodeTotals::default() }).add(row);
            }
        }
        TrialBalance { cut, codes: codes.into_values().collect() }
    }

    /// The sums over all codes, under the code 0.
    pub fn total(&self) -> CodeTotals {
        let mut total = CodeTotals::default();
        for row in &self.codes {
            total.add(row);
        }
        total
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ids::{GroupId, ShardGeneration, ShardId};
    use crate::placement::map::MovedAccountTally;

    /// A group with these shards and crossings.
    fn group(last: u64, shards: &[(u16, u64)]) -> GroupPosition {
        let owned = |&(shard, crossings): &(u16, u64)| Ownership {
            shard: ShardId(shard),
            generation: ShardGeneration(1),
            owner: GroupId(1),
            moved_accounts: MovedAccountTally { count: 0, crossings },
        };
        GroupPosition {
            last: Timestamp(last),
            shards: shards.iter().map(owned).collect(),
            bookmark: ListCursor::new(&[0]).unwrap(),
        }
    }

    #[test]
    fn a_cut_needs_each_shard_and_each_account_once() {
        let cut = |other: &[(u16, u64)]| cut_after([group(9, &[(0, 5), (2, 0)]), group(4, other)].iter(), 3);
        assert_eq!(cut(&[(1, 5u64.wrapping_neg())]), Some(Timestamp(10)));
        assert_eq!(cut(&[(1, 0)]), None, "an account is on its way");
        assert_eq!(cut(&[(2, 5u64.wrapping_neg())]), None, "one shard twice, and one not at all");
        assert_eq!(cut_after([group(9, &[(0, 0)])].iter(), 2), None);
    }

    #[test]
    fn parts_are_added_by_code_beyond_128_bits() {
        let row = |code, debits: u128| CodeTotals { code, accounts: 1, debits: debits.into(), credits: 1.into() };
        let sum = |parts: [Vec<CodeTotals>; 2]| {
            TrialBalance::of_groups(Timestamp(1), parts.map(|codes| TrialBalance { codes, ..TrialBalance::default() }))
        };
        let small = sum([vec![row(7, 2)], vec![row(1, 0), row(7, 3)]]);
        assert_eq!(small.codes, [row(1, 0), CodeTotals { accounts: 2, credits: 2.into(), ..row(7, 5) }]);
        assert_eq!(small.total(), CodeTotals { accounts: 3, credits: 3.into(), ..row(0, 5) });
        let large = sum([vec![row(1, u128::MAX)], vec![row(1, 3)]]);
        assert_eq!(large.total().debits, Total { carries: 1, low: 2 });
    }
}
