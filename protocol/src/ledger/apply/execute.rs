//! Executes a transaction that has passed all checks. Nothing here can fail, which makes the transaction atomic.

use std::cell::LazyCell;
use std::collections::BTreeSet;

use super::balances::Legs;
use super::terms::Aftermath;
use crate::collections::small_map::SmallMap;
use crate::ids::{TransferId, TxnId};
use crate::ledger::history::footprint::{Footprint, LocalEffects, part_hash};
use crate::ledger::meter::Sample;
use crate::ledger::shards::accounts::Lookup;
use crate::ledger::shards::evaluate::{nested, swapped};
use crate::ledger::shards::post::Posting;
use crate::ledger::shards::scope::Scope;
use crate::ledger::state::LedgerState;
use crate::ledger::users::Stamp;
use crate::model::{
    Flags, Key, Label, NewAccount, Operation, OperationReply, PendingRef, PendingState, Swap, Transaction, Transfer,
    Transition, Value,
};
use crate::placement::Share;
use crate::planted::{Bug, planted};

impl LedgerState {
    /// Executes a transaction's operations on the `listed` shards, or on all of this group. `values` contains the
    /// previous values of its swaps' keys.
    pub(crate) fn execute(
        &mut self,
        txn: TxnId,
        transaction: &Transaction,
        listed: Option<Share<'_>>,
        mut writes: SmallMap<Key, Option<Value>>,
        values: &[OperationReply],
        stamp: Stamp,
    ) -> Footprint {
        let unchanged = unchanged_accounts(self.shards.scope(listed), transaction);
        let mut local = LocalEffects { group: self.shards.group(), unchanged, ..LocalEffects::default() };

        // Create accounts first, because the other operations may use them.
        let labels = LazyCell::new(|| transaction.labels_by_account());
        for new in transaction.creations() {
            if self.shards.scope(listed).lookup(new.id) == Lookup::NotFound {
                create(self, *new, (*labels).get(&new.id).copied(), stamp);
            }
        }

        // Write the keys. The values of a swap may come from another group.
        for (index, operation) in transaction.operations.iter().enumerate() {
            let Operation::Swap(Swap { left, right }) = operation else { continue };
            let Some(swapped) = swapped(values, index) else { continue };
            writes.insert(left.clone(), swapped.right.clone());
            writes.insert(right.clone(), swapped.left.clone());
        }
        let key_bytes_before = self.shards.key_sums().bytes;
        let empty_appends = appended_nothing(transaction);
        for (key, value) in writes.into_entries() {
            if !self.shards.scope(listed).owns(&key) {
                continue;
            }
            local.keys += 1;
            local.parts.insert(part_hash(&key));
            if !empty_appends.contains(&key) || self.shards.value(&key) != value.as_ref() {
                self.history.meter.count(|| Sample::Key(self.shards.map().shard_of_key(&key)));
                self.shards.set_key(&key, value, self.clock.applied, stamp);
            }
        }
        // The values that are replaced are hashed once more.
        self.admission
            .budget
            .charge_bytes(stamp.by, key_bytes_before.saturating_sub(self.shards.key_sums().bytes) as usize);

        // Move the money. The postings are computed first, because a capture needs the row of the hold that it ends.
        // Controls change last, so the transaction itself is subject to the old ones.
        let (posts, legs) = postings(self.shards.scope(listed), txn, transaction);
        let updates = Aftermath::of(&mut self.shards, listed, transaction, &posts);
        for operation in &transaction.operations {
            self.carry_out_on_pending(operation, listed, stamp);
        }
        self.post_all(&posts, stamp, Some(txn));
        legs.write(self, stamp);
        updates.finish(self, stamp);

        // Record the operations that have their own ids, so that they cannot run again outside this transaction.
        for (named, operation) in nested(self.shards.scope(listed), txn, transaction) {
            self.record(named, Some(operation.digest()), None, stamp);
        }
        Footprint::of(txn, transaction, local)
    }

    /// Executes an operation on a hold, or one that closes or opens an account.
    fn carry_out_on_pending(&mut self, operation: &Operation, listed: Option<Share<'_>>, stamp: Stamp) {
        let scope = self.shards.scope(listed);
        let is_here = |named: PendingRef| scope.places(named.txn.first, named.credit) != (None, None);
        match operation {
            Operation::Pend(hold) => self.begin_pending(hold, listed, stamp),
            Operation::Post(post) if is_here(post.named()) => {
                let row = scope.pending(post.named()).expect("a pending transfer ends only once");
                let posted = post.amount.unwrap_or(row.pending.transfer.amount);
                self.end_pending(post.named(), listed, (PendingState::Posted, posted), stamp);
            }
            Operation::Void(release) if is_here(release.named()) => {
                self.end_pending(release.named(), listed, (PendingState::Voided, 0), stamp);
            }
            Operation::Close(account) | Operation::Open(account) => {
                if let Lookup::Local(place) = self.shards.scope(listed).lookup(*account) {
                    self.switch_account(place, matches!(operation, Operation::Close(_)), stamp);
                }
            }
            _ => {}
        }
    }
}

/// The number of creations, closings and openings in a scope that find the account in that state already.
fn unchanged_accounts(scope: Scope<'_>, transaction: &Transaction) -> u32 {
    let is_closed = |account| match scope.lookup(account) {
        Lookup::Local(place) => Some(scope.account(place).flags.has(Flags::CLOSED)),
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

/// The keys to which a transaction appends nothing. If that leaves a key as it is, its whole value need not go into the
/// stream again.
fn appended_nothing(transaction: &Transaction) -> BTreeSet<&Key> {
    let appends = transaction
        .operations
        .iter()
        .filter_map(|operation| if let Operation::Append(put) = operation { Some(put) } else { None });
    appends.filter(|put| put.value.as_bytes().is_empty()).map(|put| &put.key).collect()
}

/// Creates an account whose id is [`NotFound`](AccountLookup::NotFound).
pub(super) fn create(state: &mut LedgerState, new: NewAccount, label: Option<&Label>, stamp: Stamp) {
    state.shards.create(new.into(), state.clock.applied);
    state.history.add_transition(Transition::Created((new, label.cloned())), stamp);
}

/// What a transaction posts in a scope, and all its changes to the accounts there that store their balances.
fn postings(scope: Scope<'_>, txn: TxnId, transaction: &Transaction) -> (Vec<Posting>, Legs) {
    let mut posts = Vec::new();
    let mut legs = Legs::within(txn);
    for (index, operation) in transaction.operations.iter().enumerate() {
        let transfer = match operation {
            Operation::Transfer(transfer) => Some(*transfer),
            Operation::Post(post) => scope.pending(post.named()).map(|row| post.posted(&row.pending.transfer)),
            Operation::Pend(hold) => {
                legs.reserve(scope, &hold.transfer);
                None
            }
            Operation::Void(release) => {
                legs.end(scope, release.named(), None);
                None
            }
            _ => None,
        };
        let Some(transfer) = transfer else { continue };
        let id = if transfer.id == TransferId(0) { txn.posting(index) } else { transfer.id };
        let transfer = Transfer { id, ..transfer };
        let places = scope.places(transfer.debit, transfer.credit);
        let Some(posting) = Posting::new(transfer, transfer.checksum(), places) else { continue };
        planted!(Bug::ChainInPart => if !posts.is_empty() { continue }, else {});
        match operation {
            Operation::Post(post) => legs.end(scope, post.named(), Some(&transfer)),
            _ => legs.posting(scope.shards, &posting),
        }
        posts.push(posting);
    }
    (posts, legs)
}
