//! Executes a transaction that has passed all checks. Nothing here can fail, which makes the transaction atomic.

use std::cell::LazyCell;
use std::collections::BTreeSet;

use drachma_protocol::ids::{AccountId, TransferId, TxnId};
use drachma_protocol::model::{
    Flags, Key, Label, NewAccount, Operation, OperationReply, PendingRef, PendingState, Put, Swap, Transaction,
    Transfer, Transition,
};
use drachma_protocol::placement::ParticipantShare;
use drachma_protocol::planted::planted;
use smallvec::SmallVec;

use super::balances::BalanceLegs;
use super::controls::PendingUpdates;
use crate::admission::lock_set::AccountEffects;
use crate::history::footprint::{Footprint, LocalEffects, part_hash};
use crate::meter::LoadSample;
use crate::shards::AccountRef;
use crate::shards::accounts::AccountLookup;
use crate::shards::evaluate::{KeyWrites, keeping_expiry, nested_operations, swapped};
use crate::shards::own;
use crate::shards::post::LocalPosting;
use crate::shards::scope::ShardScope;
use crate::state::LedgerState;
use crate::users::Stamp;

impl LedgerState {
    /// Executes a transaction's operations on the `listed` shards, which are this group's share of a cross-group
    /// transaction, or with `None` on all shards of this group. `effects` are those that were granted to it. `values`
    /// contains the previous values of its swaps' keys.
    pub(crate) fn execute(
        &mut self,
        transaction: &Transaction,
        listed: Option<ParticipantShare<'_>>,
        effects: &AccountEffects,
        writes: KeyWrites,
        values: &[OperationReply],
        stamp: Stamp,
    ) -> Footprint {
        let txn = stamp.txn;
        let mut local = LocalEffects::default();
        if !transaction.operations.iter().all(|operation| matches!(operation, Operation::Transfer(_))) {
            local = self.create_and_write(transaction, listed, writes, values, stamp);
            self.move_money(transaction, listed, None, stamp);
        } else if !effects.as_slice().is_empty() {
            // Without effects, this group only has a name or a condition of the payment.
            self.move_money(transaction, listed, Some(effects), stamp);
        }

        // Record the operations that have their own ids, so that they cannot run again outside this transaction.
        for (named, operation) in nested_operations(self.shards.scope(listed), txn, transaction) {
            let checksum = self.history.record_nested(named, operation, stamp);
            own::count_outcome(&mut self.shards, named, checksum);
        }
        Footprint::of(txn, transaction, local)
    }

    /// Creates a transaction's accounts, and writes its keys.
    fn create_and_write(
        &mut self,
        transaction: &Transaction,
        listed: Option<ParticipantShare<'_>>,
        mut writes: KeyWrites,
        values: &[OperationReply],
        stamp: Stamp,
    ) -> LocalEffects {
        let unchanged = unchanged_accounts(self.shards.scope(listed), transaction);
        let mut local = LocalEffects { group: self.shards.group(), unchanged, ..LocalEffects::default() };

        // Create accounts first, because the other operations may use them.
        let labels = LazyCell::new(|| transaction.labels_by_account());
        for new in transaction.creations() {
            if self.shards.scope(listed).lookup(new.id) == AccountLookup::NotFound {
                create(self, *new, (*labels).get(&new.id).copied(), stamp);
            }
        }

        // Write the keys. The values of a swap may come from another group.
        for (index, operation) in transaction.operations.iter().enumerate() {
            let Operation::Swap(Swap { left, right }) = operation else { continue };
            let Some(swapped) = swapped(values, index) else { continue };
            for (key, value) in [(left, &swapped.right), (right, &swapped.left)] {
                writes.insert(
                    key.clone(),
                    value.clone().map(|value| keeping_expiry(self.shards.scope(listed), key, value)),
                );
            }
        }
        let key_bytes_before = self.shards.key_sums().bytes;
        let empty_appends = keys_with_empty_appends(transaction);
        let revision = self.clock.ancestry.revision(stamp.timestamp);
        for (key, new) in writes.into_entries() {
            if !self.shards.scope(listed).owns(&key) {
                continue;
            }
            local.keys += 1;
            local.parts.insert(part_hash(&key));
            if !empty_appends.contains(&key) || self.shards.value(&key) != new.as_ref().map(|new| &new.value) {
                self.history.meter.count(|| LoadSample::Key(self.shards.map().shard_of_key(&key)));
                let entry = new.map(|new| new.into_entry(revision, self.clock.date));
                self.shards.set_key(&key, entry, self.clock.applied, stamp);
            }
        }
        // The values that are replaced are hashed once more.
        self.admission
            .budget
            .charge_bytes(stamp.by, key_bytes_before.saturating_sub(self.shards.key_sums().bytes) as usize);
        local
    }

    /// Executes a transaction's operations on existing accounts. `effects` must cover all its accounts in the scope.
    fn move_money(
        &mut self,
        transaction: &Transaction,
        listed: Option<ParticipantShare<'_>>,
        effects: Option<&AccountEffects>,
        stamp: Stamp,
    ) {
        // The postings are computed first, because a capture needs the row of the hold that it ends. Controls change
        // last, so the transaction itself is subject to the old ones.
        let txn = stamp.txn;
        let mut legs = BalanceLegs::for_transaction(txn);
        let posts = postings(self.shards.scope(listed), txn, transaction, effects, &mut legs);
        let updates = PendingUpdates::of(&mut self.shards, listed, &transaction.operations, &posts);
        for operation in &transaction.operations {
            self.execute_transition(operation, listed, stamp);
        }
        self.post_all(&posts, stamp, Some(txn));
        legs.write(self, stamp);
        updates.finish(self, stamp);
    }

    /// Executes an operation on a hold, or one that closes or opens an account.
    fn execute_transition(&mut self, operation: &Operation, listed: Option<ParticipantShare<'_>>, stamp: Stamp) {
        let scope = self.shards.scope(listed);
        let is_here = |named: PendingRef| scope.account_refs(named.txn.first, named.credit) != (None, None);
        match operation {
            Operation::Hold(hold) => self.begin_pending(hold, listed, stamp),
            Operation::Capture(capture) if is_here(capture.named()) => {
                let row = scope.pending(capture.named()).expect("a pending transfer ends only once");
                let posted = capture.amount.unwrap_or(row.pending.transfer.amount);
                self.end_pending(capture.named(), listed, (PendingState::Posted, posted), stamp);
            }
            Operation::Release(release) if is_here(release.named()) => {
                self.end_pending(release.named(), listed, (PendingState::Voided, 0), stamp);
            }
            Operation::Close(account) | Operation::Open(account) => {
                if let AccountLookup::Local(place) = self.shards.scope(listed).lookup(*account) {
                    self.set_account_closed(place, matches!(operation, Operation::Close(_)), stamp);
                }
            }
            _ => {}
        }
    }
}

/// The number of creations, closings and openings in a scope that find the account in that state already.
fn unchanged_accounts(scope: ShardScope<'_>, transaction: &Transaction) -> u32 {
    let is_closed = |account| match scope.lookup(account) {
        AccountLookup::Local(place) => Some(scope.account(place).flags.has(Flags::CLOSED)),
        _ => None,
    };
    let is_unchanged = |operation: &&Operation| match operation {
        Operation::Create(new) => is_closed(new.id).is_some(),
        Operation::Close(account) => is_closed(*account) == Some(true),
        Operation::Open(account) => is_closed(*account) == Some(false),
        _ => false,
    };
    transaction.operations.iter().filter(is_unchanged).count() as u32
}

/// The keys to which a transaction appends nothing, and which it does not put or delete. If that leaves a key as it is,
/// its whole value need not go into the stream again.
fn keys_with_empty_appends(transaction: &Transaction) -> BTreeSet<&Key> {
    let appends = transaction
        .operations
        .iter()
        .filter_map(|operation| if let Operation::Append(put) = operation { Some(put) } else { None });
    let mut keys: BTreeSet<&Key> = appends.filter(|put| put.value.as_bytes().is_empty()).map(|put| &put.key).collect();
    for operation in &transaction.operations {
        if let Operation::Put(Put { key, .. }) | Operation::Delete(key) = operation {
            keys.remove(key);
        }
    }
    keys
}

/// Creates an account whose id is [`NotFound`](AccountLookup::NotFound).
pub(super) fn create(state: &mut LedgerState, new: NewAccount, label: Option<&Label>, stamp: Stamp) {
    state.shards.add_ledger_of(new.ledger, stamp.by);
    state.shards.create(new.into(), state.clock.applied);
    state.history.add_transition(Transition::Created((new, label.cloned())), stamp);
}

/// The accounts of a transfer in a scope. The checks have found them already, and left them in `effects`.
fn places(
    scope: ShardScope<'_>,
    transfer: &Transfer,
    effects: Option<&AccountEffects>,
) -> (Option<AccountRef>, Option<AccountRef>) {
    let effects = match effects.map(AccountEffects::as_slice) {
        Some(effects) if effects.len() <= AccountEffects::FEW => effects,
        _ => return scope.account_refs(transfer.debit, transfer.credit),
    };
    let find = |id: AccountId| effects.iter().map(|effect| effect.place).find(|place| scope.row(*place).id == id);
    let found = (find(transfer.debit), find(transfer.credit));
    debug_assert_eq!(found, scope.account_refs(transfer.debit, transfer.credit), "granted accounts stay in place");
    found
}

/// A transaction's postings in a scope. Adds all its changes to the accounts there to `legs`.
fn postings(
    scope: ShardScope<'_>,
    txn: TxnId,
    transaction: &Transaction,
    effects: Option<&AccountEffects>,
    legs: &mut BalanceLegs,
) -> SmallVec<LocalPosting, 1> {
    let mut posts: SmallVec<LocalPosting, 1> = SmallVec::new();
    for (index, operation) in transaction.operations.iter().enumerate() {
        let transfer = match operation {
            Operation::Transfer(transfer) => Some(*transfer),
            Operation::Capture(capture) => {
                scope.pending(capture.named()).map(|row| capture.posted(&row.pending.transfer))
            }
            Operation::Hold(hold) => {
                legs.reserve(scope, &hold.transfer);
                None
            }
            Operation::Release(release) => {
                legs.end(scope, release.named(), None);
                None
            }
            _ => None,
        };
        let Some(transfer) = transfer else { continue };
        let id = if transfer.id == TransferId(0) { txn.posting_id(index) } else { transfer.id };
        let transfer = Transfer { id, ..transfer };
        let places = places(scope, &transfer, effects);
        let Some(posting) = LocalPosting::new(transfer, transfer.checksum(), places) else { continue };
        planted!(Bug::ChainInPart => if !posts.is_empty() { continue }, else {});
        match operation {
            Operation::Capture(capture) => legs.end(scope, capture.named(), Some(&transfer)),
            _ => legs.posting(scope.shards, &posting),
        }
        posts.push(posting);
    }
    posts
}
