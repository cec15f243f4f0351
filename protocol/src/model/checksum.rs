//! The digests that compare a replayed change stream with a cluster's live state.
//!
//! They are sums modulo 2^128, and linear in the totals of accounts. So a replica can subtract the effect of a row
//! without knowing the state before it, and the digests of all groups add up, wherever the data is. Backups store them,
//! so their definition can never change.

use xxhash_rust::xxh3::{Xxh3, xxh3_128};

use super::{
    Account, AccountControls, Change, ChangeContent, Flags, Key, KeyEntry, OutcomeChange, PendingState,
    PendingTransfer, Sides, Transition,
};
use crate::ids::{AccountId, TxnId};
use crate::time::Moment;
use crate::wire::codec::{Encode, to_vec, wire_struct};

/// The digests of everything but keys.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub struct Checksums {
    /// The digest of all accounts, with their rules and totals.
    pub accounts: u128,
    /// The digest of the open holds.
    pub holds: u128,
    /// The digest of all outcomes and records so far.
    pub outcomes: u128,
}
wire_struct!(Checksums { accounts, holds, outcomes });

#[derive(Clone, Copy)]
enum AccountField {
    DebitsPosted,
    CreditsPosted,
    DebitsPending,
    CreditsPending,
    Closed,
    OverdraftLimit,
    Frozen,
    ClosedBefore,
}

fn hash(value: &impl Encode) -> u128 {
    xxh3_128(&to_vec(value))
}

/// The weight is odd, so no amount vanishes.
fn weighted(account: AccountId, part: AccountField, amount: u128) -> u128 {
    let weight = || xxhash_rust::xxh3::xxh3_128_with_seed(&account.0.to_be_bytes(), part as u64) | 1;
    if amount == 0 { 0 } else { weight().wrapping_mul(amount) }
}

/// Zero for the default, so that the checks in earlier backups stay right.
fn of_controls(
    account: AccountId,
    AccountControls { overdraft_limit, frozen, closed_before }: AccountControls,
) -> u128 {
    weighted(account, AccountField::OverdraftLimit, overdraft_limit)
        .wrapping_add(weighted(account, AccountField::Frozen, frozen as u128))
        .wrapping_add(weighted(account, AccountField::ClosedBefore, closed_before.0.into()))
}

impl Checksums {
    pub(crate) fn add(&mut self, other: Checksums) {
        self.accounts = self.accounts.wrapping_add(other.accounts);
        self.holds = self.holds.wrapping_add(other.holds);
        self.outcomes = self.outcomes.wrapping_add(other.outcomes);
    }

    pub fn add_account(&mut self, account: &Account) {
        let Account { id, ledger, code, flags, user_data_128, user_data_64, user_data_32, .. } = *account;
        let fixed = ((id, ledger, code), flags.without(Flags::CLOSED), (user_data_128, user_data_64, user_data_32));
        let parts = [
            (AccountField::DebitsPosted, account.debits_posted),
            (AccountField::CreditsPosted, account.credits_posted),
            (AccountField::DebitsPending, account.debits_pending),
            (AccountField::CreditsPending, account.credits_pending),
            (AccountField::Closed, flags.has(Flags::CLOSED).into()),
        ];
        let sum = self.accounts.wrapping_add(hash(&fixed)).wrapping_add(of_controls(id, account.controls));
        self.accounts = parts.into_iter().fold(sum, |sum, (part, amount)| sum.wrapping_add(weighted(id, part, amount)));
    }

    /// Adds the sides of a hold, as it was while it was open.
    pub fn add_hold(&mut self, hold: &PendingTransfer) {
        let open = PendingTransfer { state: PendingState::Open, ended_at: None, ended_by: None, posted: 0, ..*hold };
        for side in [Sides::Debit, Sides::Credit].into_iter().filter(|side| [*side, Sides::Both].contains(&hold.sides))
        {
            self.holds = self.holds.wrapping_add(hash(&open.with_sides(side)));
        }
    }

    /// Subtracts the effect of a row, which gives the digests of the state without it.
    pub fn undo(&mut self, row: &Change) {
        let mut effect = Checksums::default();
        let mut is_undone = false;
        let mut fields = [AccountField::DebitsPosted, AccountField::CreditsPosted];
        match &row.what {
            ChangeContent::Posted(_) | ChangeContent::Key(_) => {}
            ChangeContent::Outcome(decided) => effect.outcomes = of_outcome(row.at, row.txn, decided),
            ChangeContent::Transition(transition) => match &**transition {
                Transition::Created((new, _)) => effect.add_account(&(*new).into()),
                Transition::Switched(switch) => {
                    effect.accounts = weighted(switch.account, AccountField::Closed, 1);
                    is_undone = !switch.is_closed;
                }
                Transition::Updated(update) => {
                    let before = of_controls(update.account, update.before);
                    effect.accounts = of_controls(update.account, update.after).wrapping_sub(before);
                }
                Transition::Hold(hold) => {
                    effect.add_hold(hold);
                    fields = [AccountField::DebitsPending, AccountField::CreditsPending];
                    is_undone = hold.state != PendingState::Open;
                }
            },
        }
        if let Some((transfer, sides)) = row.what.transfer_and_sides() {
            // A row with only one side has not changed the other account.
            let [debit_field, credit_field] = fields;
            let debited = if sides == Sides::Credit { 0 } else { transfer.amount };
            let credited = if sides == Sides::Debit { 0 } else { transfer.amount };
            let debit = weighted(transfer.debit, debit_field, debited);
            effect.accounts = debit.wrapping_add(weighted(transfer.credit, credit_field, credited));
        }

        // Reopening an account or ending a hold has subtracted from the digests, so undoing it adds.
        let [accounts, holds, outcomes] = [effect.accounts, effect.holds, effect.outcomes]
            .map(|digest| if is_undone { digest } else { digest.wrapping_neg() });
        self.add(Checksums { accounts, holds, outcomes });
    }
}

/// The digest of an outcome in the transaction `txn`, with its record.
pub fn of_outcome(
    at: Moment,
    txn: TxnId,
    OutcomeChange { id, outcome, digest, blame, record }: &OutcomeChange,
) -> u128 {
    let record = record.as_ref().map_or(0, |record| of_record(record));
    hash(&((at, txn, id), (outcome, digest, blame))).wrapping_add(record)
}

/// The digest of an encoded record.
pub fn of_record(record: &[u8]) -> u128 {
    xxh3_128(record)
}

/// The digest of a key. Without a revision of its own and an expiry, it is that of older backups.
pub fn of_key(key: &Key, entry: &KeyEntry) -> u128 {
    let mut hash = Xxh3::new();
    if entry.is_bare() {
        hash.update(b"k");
    } else {
        hash.update(b"r");
        hash.update(&entry.revision.0.to_be_bytes());
        hash.update(&entry.expires_at.map_or(u64::MAX, |date| date.0).to_be_bytes());
    }
    hash.update(&(key.as_bytes().len() as u64).to_be_bytes());
    hash.update(key.as_bytes());
    hash.update(entry.value.as_bytes());
    hash.digest128()
}
