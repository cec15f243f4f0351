//! Compares postings, transfer by transfer. Has no I/O.

use std::collections::hash_map::Entry;
use std::collections::{BTreeMap, BTreeSet, HashMap};

use drachma_protocol::ids::{AccountId, GroupId, TransferId, TxnId};
use drachma_protocol::model::{Account, PostedTransfer, Sides, Transfer};
use drachma_protocol::time::Date;

use super::findings::AuditFindings;
use super::report::name;

/// An id is unique only together with its debit account.
type Key = (TransferId, AccountId);

fn key(row: &PostedTransfer) -> Key {
    (row.transfer.id, row.transfer.debit)
}

fn is_same_posting(left: &PostedTransfer, right: &PostedTransfer) -> bool {
    (left.transfer, left.sides) == (right.transfer, right.sides)
}

/// The postings of two replicas as they arrive, in any order. Postings that both have are dropped at once, so that only
/// differences take memory.
#[derive(Debug, Default)]
pub(super) struct Comparison {
    unmatched: HashMap<Key, Pair>,
}

#[derive(Debug, Default)]
struct Pair {
    reference: Vec<PostedTransfer>,
    other: Vec<PostedTransfer>,
}

/// A difference between the postings of a replica and those of the reference.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(super) enum Difference {
    /// The reference has it once more than the replica.
    Missing(PostedTransfer),
    /// The replica has it once more than the reference.
    Extra(PostedTransfer),
    /// Both have it, with different content.
    Changed { reference: PostedTransfer, other: PostedTransfer },
}

impl Comparison {
    pub(super) fn add_reference(&mut self, row: PostedTransfer) {
        self.match_or_keep(row, |pair| (&mut pair.other, &mut pair.reference));
    }

    pub(super) fn add_other(&mut self, row: PostedTransfer) {
        self.match_or_keep(row, |pair| (&mut pair.reference, &mut pair.other));
    }

    fn match_or_keep(
        &mut self,
        row: PostedTransfer,
        sides: fn(&mut Pair) -> (&mut Vec<PostedTransfer>, &mut Vec<PostedTransfer>),
    ) {
        let mut entry = match self.unmatched.entry(key(&row)) {
            Entry::Occupied(entry) => entry,
            Entry::Vacant(entry) => entry.insert_entry(Pair::default()),
        };
        let (opposite, own) = sides(entry.get_mut());
        match opposite.iter().position(|there| is_same_posting(there, &row)) {
            Some(found) => {
                opposite.swap_remove(found);
            }
            None => own.push(row),
        }
        if entry.get().reference.is_empty() && entry.get().other.is_empty() {
            entry.remove();
        }
    }

    /// The number of ids whose postings have differed so far.
    pub(super) fn unmatched(&self) -> u64 {
        self.unmatched.len() as u64
    }

    /// The differences after all postings were added, in the order of ids.
    pub(super) fn differences(self) -> Vec<Difference> {
        let unmatched: BTreeMap<Key, Pair> = self.unmatched.into_iter().collect();
        let mut differences = Vec::new();
        for Pair { reference, other } in unmatched.into_values() {
            let common = reference.len().min(other.len());
            let changed = reference.iter().zip(&other);
            differences
                .extend(changed.map(|(reference, other)| Difference::Changed { reference: *reference, other: *other }));
            differences.extend(reference[common..].iter().copied().map(Difference::Missing));
            differences.extend(other[common..].iter().copied().map(Difference::Extra));
        }
        differences
    }
}

/// The initial balances of the accounts in the data set.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct OpeningBalances {
    /// Accounts 1 to this number exist from the start.
    pub accounts: u64,
    /// The balance of each of them.
    pub balance: u128,
}

/// Account totals recomputed from postings: debits and credits beyond the opening ones, modulo 2^128.
#[derive(Debug, Default)]
pub(super) struct RecomputedTotals {
    moved: BTreeMap<AccountId, Turnover>,
}

#[derive(Debug, Default)]
struct Turnover {
    debits: u128,
    credits: u128,
}

impl RecomputedTotals {
    pub(super) fn add(&mut self, row: &PostedTransfer) {
        let Transfer { debit, credit, amount, .. } = row.transfer;
        if row.sides != Sides::Credit {
            let debits = &mut self.moved.entry(debit).or_default().debits;
            *debits = debits.wrapping_add(amount);
        }
        if row.sides != Sides::Debit {
            let credits = &mut self.moved.entry(credit).or_default().credits;
            *credits = credits.wrapping_add(amount);
        }
    }

    /// The accounts whose totals do not match the opening balances plus the postings. `changed` are all accounts that
    /// the replica reports as changed.
    pub(super) fn contradictions(mut self, opening: OpeningBalances, changed: &[Account]) -> Vec<String> {
        let mut contradictions = Vec::new();
        for account in changed {
            let Turnover { debits, credits } = self.moved.remove(&account.id).unwrap_or_default();
            let opening_balance =
                if (1..=u128::from(opening.accounts)).contains(&account.id.0) { opening.balance } else { 0 };
            let credits = credits.wrapping_add(opening_balance);
            if (account.debits_posted, account.credits_posted) != (debits, credits) {
                contradictions.push(format!(
                    "account {}: debits {} and credits {}, but its postings add up to {debits} and {credits}",
                    account.id, account.debits_posted, account.credits_posted
                ));
            }
        }
        for (id, Turnover { debits, credits }) in self.moved {
            if debits != 0 || credits != 0 {
                contradictions.push(format!(
                    "account {id}: unchanged, but its postings add {debits} to the debits and {credits} to the credits"
                ));
            }
        }
        contradictions
    }
}

/// How often each side of a transfer was seen, indexed by [`DEBIT`] and [`CREDIT`].
type Counts = [u16; 2];
const DEBIT: usize = 0;
const CREDIT: usize = 1;

/// The postings with one id that a transaction has made at one date.
#[derive(Debug)]
struct TxnPostings {
    txn: TxnId,
    posted_at: Date,
    counts: Counts,
}

/// Matches the postings of all groups, one replica each: nothing twice, and both sides of every transfer. After a
/// move, one group may have the two sides as two rows. An id that a transaction derives may also be used once by a
/// client.
#[derive(Debug, Default)]
pub(super) struct PostingMatcher {
    standalone: HashMap<Key, Counts>,
    in_transactions: HashMap<Key, Vec<TxnPostings>>,
    // The sides whose partners were not seen: the group and the posting.
    unpaired: HashMap<Key, Vec<(GroupId, PostedTransfer)>>,
    doubled: Vec<(GroupId, PostedTransfer)>,
}

impl PostingMatcher {
    fn counts(&mut self, row: &PostedTransfer) -> &mut Counts {
        let Some(txn) = row.transaction else { return self.standalone.entry(key(row)).or_default() };
        let all = self.in_transactions.entry(key(row)).or_insert_with(|| Vec::with_capacity(1));
        let known = all.iter().position(|other| other.txn == txn && other.posted_at == row.posted_at);
        let index = known.unwrap_or_else(|| {
            all.push(TxnPostings { txn, posted_at: row.posted_at, counts: Counts::default() });
            all.len() - 1
        });
        &mut all[index].counts
    }

    /// Whether a side, given as an index of [`Counts`], was seen more often than its id allows.
    fn is_doubled(&self, key: Key, side: usize) -> bool {
        let alone = self.standalone.get(&key).map_or(0, |counts| usize::from(counts[side]));
        let within = self
            .in_transactions
            .get(&key)
            .into_iter()
            .flatten()
            .map(|postings| (postings.txn, usize::from(postings.counts[side])));
        let within = within.filter(|(_, count)| *count > 0);
        if alone + within.clone().map(|(_, count)| count).sum::<usize>() <= 1 {
            return false;
        }
        // All postings of a transaction have one date.
        let mut seen = BTreeSet::new();
        let has_two_dates = !within.clone().all(|(txn, _)| seen.insert(txn));
        // A transaction may use an id as often as it derives it. All other uses together may be one.
        let (id, _) = key;
        has_two_dates || alone + within.map(|(txn, count)| count.saturating_sub(txn.derivations(id))).sum::<usize>() > 1
    }

    pub(super) fn add(&mut self, group: GroupId, row: PostedTransfer) {
        let has = [row.sides != Sides::Credit, row.sides != Sides::Debit];
        let counts = self.counts(&row);
        let key = key(&row);
        let before = *counts;
        *counts = [DEBIT, CREDIT].map(|side| before[side].saturating_add(has[side].into()));
        if [DEBIT, CREDIT].into_iter().any(|side| has[side] && self.is_doubled(key, side)) {
            // Do not count a duplicate, so that it is reported once, and not also as a side without a partner.
            *self.counts(&row) = before;
            return self.doubled.push((group, row));
        }
        if row.sides == Sides::Both {
            return;
        }

        // Pair this side with the opposite side of the same transfer, or keep it until that is added.
        let halves = self.unpaired.entry(key).or_default();
        match halves.iter().position(|(_, half)| half.sides != row.sides && half.transfer == row.transfer) {
            Some(_) if halves.len() == 1 => {
                self.unpaired.remove(&key);
            }
            Some(index) => {
                halves.remove(index);
            }
            None => {
                halves.reserve_exact(1);
                halves.push((group, row));
            }
        }
    }

    /// Reports what is wrong after all postings were added.
    pub(super) fn report(self, findings: &mut AuditFindings) {
        for (group, row) in self.doubled {
            let finding = format!("{group} has posted {} twice", name(&row.transfer));
            findings.report_posted_twice(&row.transfer, finding);
        }
        let side = |row: &PostedTransfer| format!("the {} side of {}", side(row), name(&row.transfer));
        for halves in self.unpaired.into_iter().collect::<BTreeMap<_, _>>().into_values() {
            match &halves[..] {
                [(first, half), (group, row)] if half.sides != row.sides => {
                    findings.report.violated(format!("{first} has posted {}, but {group} {}", side(half), side(row)));
                }
                _ => {
                    for (group, row) in &halves {
                        findings.report_missing(
                            &row.transfer,
                            format!("{group} has posted {}, no group the other", side(row)),
                        );
                    }
                }
            }
        }
    }
}

fn side(row: &PostedTransfer) -> &'static str {
    if row.sides == Sides::Credit { "credit" } else { "debit" }
}
