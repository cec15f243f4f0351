//! Compares postings, transfer by transfer. Has no I/O.

use std::collections::hash_map::Entry;
use std::collections::{BTreeMap, HashMap};

use drachma_protocol::ids::{AccountId, GroupId, TransferId};
use drachma_protocol::model::{Account, Posted, Sides, Transfer};

use super::judgement::Judgement;
use super::report::name;

type Key = (TransferId, AccountId);

fn key(row: &Posted) -> Key {
    (row.transfer.id, row.transfer.debit)
}

fn same(left: &Posted, right: &Posted) -> bool {
    (left.transfer, left.sides) == (right.transfer, right.sides)
}

/// The postings of two replicas as they arrive, in any order. Postings that both have are dropped at once, so that only
/// differences take memory.
#[derive(Debug, Default)]
pub(super) struct Comparison {
    open: HashMap<Key, Pair>,
}

#[derive(Debug, Default)]
struct Pair {
    reference: Vec<Posted>,
    other: Vec<Posted>,
}

/// A difference between the postings of a replica and those of the reference.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(super) enum Difference {
    /// The reference has it once more than the replica.
    Missing(Posted),
    /// The replica has it once more than the reference.
    Extra(Posted),
    /// Both have it, with different content.
    Changed {
        /// The reference's.
        reference: Posted,
        /// The replica's.
        other: Posted,
    },
}

impl Comparison {
    /// Adds a posting of the reference.
    pub(super) fn reference(&mut self, row: Posted) {
        self.take(row, |pair| (&mut pair.other, &mut pair.reference));
    }

    /// Adds a posting of the other replica.
    pub(super) fn other(&mut self, row: Posted) {
        self.take(row, |pair| (&mut pair.reference, &mut pair.other));
    }

    fn take(&mut self, row: Posted, sides: fn(&mut Pair) -> (&mut Vec<Posted>, &mut Vec<Posted>)) {
        let mut entry = match self.open.entry(key(&row)) {
            Entry::Occupied(entry) => entry,
            Entry::Vacant(entry) => entry.insert_entry(Pair::default()),
        };
        let (opposite, own) = sides(entry.get_mut());
        match opposite.iter().position(|there| same(there, &row)) {
            Some(found) => drop(opposite.swap_remove(found)),
            None => own.push(row),
        }
        if entry.get().reference.is_empty() && entry.get().other.is_empty() {
            entry.remove();
        }
    }

    /// The differences after all postings were added, in the order of ids.
    pub(super) fn differences(self) -> Vec<Difference> {
        let open: BTreeMap<Key, Pair> = self.open.into_iter().collect();
        let mut found = Vec::new();
        for Pair { reference, other } in open.into_values() {
            let common = reference.len().min(other.len());
            let changed = reference.iter().zip(&other);
            found
                .extend(changed.map(|(reference, other)| Difference::Changed { reference: *reference, other: *other }));
            found.extend(reference[common..].iter().copied().map(Difference::Missing));
            found.extend(other[common..].iter().copied().map(Difference::Extra));
        }
        found
    }
}

/// The initial balances of the accounts in the data set.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct Opening {
    /// Accounts 1 to this number exist from the start.
    pub accounts: u64,
    /// The balance of each of them.
    pub balance: u128,
}

/// Account totals recomputed from postings: debits and credits beyond the opening ones, modulo 2^128.
#[derive(Debug, Default)]
pub(super) struct Recomputed {
    moved: BTreeMap<AccountId, (u128, u128)>,
}

impl Recomputed {
    /// Adds a posting of the replica.
    pub(super) fn posted(&mut self, row: &Posted) {
        let Transfer { debit, credit, amount, .. } = row.transfer;
        if row.sides != Sides::Credit {
            let debits = &mut self.moved.entry(debit).or_default().0;
            *debits = debits.wrapping_add(amount);
        }
        if row.sides != Sides::Debit {
            let credits = &mut self.moved.entry(credit).or_default().1;
            *credits = credits.wrapping_add(amount);
        }
    }

    /// The accounts whose totals do not match the opening balances plus the postings. `changed` are all accounts that
    /// the replica reports as changed.
    pub(super) fn contradictions(mut self, opening: Opening, changed: &[Account]) -> Vec<String> {
        let mut found = Vec::new();
        for account in changed {
            let (debits, credits) = self.moved.remove(&account.id).unwrap_or_default();
            let held = if (1..=u128::from(opening.accounts)).contains(&account.id.0) { opening.balance } else { 0 };
            let credits = credits.wrapping_add(held);
            if (account.debits_posted, account.credits_posted) != (debits, credits) {
                found.push(format!(
                    "account {}: debits {} and credits {}, but its postings add up to {debits} and {credits}",
                    account.id, account.debits_posted, account.credits_posted
                ));
            }
        }
        found.extend(self.moved.into_iter().filter(|(_, moved)| *moved != (0, 0)).map(|(id, (debits, credits))| {
            format!("account {id}: unchanged, but its postings add {debits} to the debits and {credits} to the credits")
        }));
        found
    }
}

/// Matches the postings of all groups, one replica each: nothing twice, and both sides of every transfer. After a
/// move, one group may have the two sides as two rows (hazard G27).
#[derive(Debug, Default)]
pub(super) struct Matching {
    // Whether the debit side, and whether the credit side of a transfer was seen.
    seen: HashMap<Key, (bool, bool)>,
    // Transfers of which one side was seen: the group and the posting.
    half: HashMap<Key, (GroupId, Posted)>,
    doubled: Vec<(GroupId, Posted)>,
    unequal: Vec<((GroupId, Posted), (GroupId, Posted))>,
}

impl Matching {
    /// Adds a posting of a group.
    pub(super) fn posted(&mut self, group: GroupId, row: Posted) {
        let (debit, credit) = (row.sides != Sides::Credit, row.sides != Sides::Debit);
        let seen = self.seen.entry(key(&row)).or_default();
        if debit && seen.0 || credit && seen.1 {
            self.doubled.push((group, row));
            return;
        }
        *seen = (seen.0 || debit, seen.1 || credit);
        if row.sides == Sides::Both {
            return;
        }
        match self.half.entry(key(&row)) {
            Entry::Vacant(entry) => drop(entry.insert((group, row))),
            Entry::Occupied(entry) => {
                let half = entry.remove();
                if half.1.transfer != row.transfer {
                    self.unequal.push((half, (group, row)));
                }
            }
        }
    }

    /// Reports what is wrong after all postings were added.
    pub(super) fn judge(self, judgement: &mut Judgement) {
        for (group, row) in self.doubled {
            let finding = format!("{group} has posted {} twice", name(&row.transfer));
            judgement.posted_twice(&row.transfer, finding);
        }
        let side = |row: &Posted| format!("the {} side of {}", side(row), name(&row.transfer));
        for ((first, half), (group, row)) in self.unequal {
            let finding = format!("{first} has posted {}, but {group} {}", side(&half), side(&row));
            judgement.report.violated(finding);
        }
        let half: BTreeMap<Key, (GroupId, Posted)> = self.half.into_iter().collect();
        for (group, row) in half.into_values() {
            let finding = format!("{group} has posted {}, no group the other", side(&row));
            judgement.lost(&row.transfer, finding);
        }
    }
}

fn side(row: &Posted) -> &'static str {
    if row.sides == Sides::Credit { "credit" } else { "debit" }
}
