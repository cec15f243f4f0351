//! Prefetches the data that commands need: history pages from disk, and rows into the CPU cache.
//!
//! An operation cannot pause for the disk, so every id that a command looks up must be registered here first. Warming
//! the CPU cache is only an optimisation, which overlaps the cache misses of many transactions.

use std::hint::black_box;

use drachma_protocol::ids::{AccountId, Attempt, TxnId};
use drachma_protocol::message::command::{Begin, Command, Prepare};
use drachma_protocol::model::{Action, Condition, Operation, PendingRef, Subject, Transaction};

use crate::admission::order::QueuePosition;
use crate::admission::queue::QueuedKind;
use crate::commit::{CommitRecords, CoordinatorRecord};
use crate::history::{History, prefetch};
use crate::shards::Shards;
use crate::shards::scope::ShardScope;
use crate::state::LedgerState;

/// Requests the pages for a command, and for the `action` that it prepares. Clients' commands and bundles do that
/// themselves.
pub(super) fn command(history: &mut History, shards: &Shards, command: &Command, action: Option<&Action>) {
    let txn = match command {
        Command::Begin(begin) => begin.txn,
        Command::Prepare(prepare) => prepare.txn,
        Command::Decide(decide) => decide.txn,
        Command::Resolve(resolve) => resolve.txn,
        Command::Cancel(cancel) => cancel.txn,
        Command::Client(_)
        | Command::Read(_)
        | Command::Forget(_)
        | Command::Bundle(_)
        | Command::BundleDecide(_)
        | Command::BundleEnd(_)
        | Command::StepBatch(_)
        | Command::Move(_)
        | Command::Catalog(_)
        | Command::Fence(_)
        | Command::Advance(_) => return,
    };
    history.prefetch(txn);
    if let Some(action) = action {
        of_action(history, shards, action);
    }
}

/// Requests the pages for a waiting operation that is about to be reconsidered.
pub(super) fn waiter(state: &mut LedgerState, position: QueuePosition) {
    let LedgerState { history, shards, admission, commits, .. } = state;
    match admission.queue().get(position).map(|waiter| &waiter.kind) {
        Some(QueuedKind::Transaction(waiting)) => referenced_ids(history, shards, &waiting.transaction),
        Some(QueuedKind::Prepare(txn, _)) => {
            if let Some(held) = commits.held(*txn) {
                of_action(history, shards, &held.action);
            }
        }
        Some(QueuedKind::Transfer(_) | QueuedKind::Read(..)) | None => {}
    }
}

fn of_action(history: &mut History, shards: &Shards, action: &Action) {
    match action {
        Action::Transaction(transaction) => referenced_ids(history, shards, transaction),
        Action::Expire(expire) => hold_end(history, shards, expire.named()),
        Action::Transfer(_) => {}
    }
}

/// Requests the pages for a single-group transaction.
pub(super) fn transaction(history: &mut History, shards: &Shards, transaction: &Transaction) {
    history.prefetch(transaction.txn(shards.map()));
    referenced_ids(history, shards, transaction);
}

/// Requests the pages for the ids that a transaction's conditions and operations refer to.
fn referenced_ids(history: &mut History, shards: &Shards, transaction: &Transaction) {
    for condition in &transaction.conditions {
        let Condition::Committed(name) = condition else { continue };
        let txn = name.txn(shards.map());
        if shards.lookup(txn.first).is_own() {
            history.prefetch(txn);
            prefetch::ledgers(history, txn);
        }
    }
    if let Some(proof) = transaction.refund_proof() {
        prefetch::refunded(history, proof.of.txn(shards.map()));
        for (leg, refund) in proof.transfers(transaction) {
            for slot in leg.taken_slots(&proof.of, refund).chain(leg.skipped_slot(&proof.of, refund)) {
                history.prefetch(slot);
            }
        }
    }
    for txn in transaction.operations.iter().filter_map(Operation::own_id) {
        if shards.lookup(txn.first).is_own() {
            history.prefetch(txn);
        }
    }
    for operation in &transaction.operations {
        match operation {
            Operation::Capture(capture) => hold_end(history, shards, capture.named()),
            Operation::Release(release) => hold_end(history, shards, release.named()),
            _ => {}
        }
    }
}

/// Requests the pages for ending a hold. The history is needed only if the hold has already ended.
fn hold_end(history: &mut History, shards: &Shards, named: PendingRef) {
    let is_here = [named.txn.first, named.credit].into_iter().any(|account| shards.lookup(account).is_own());
    if is_here {
        let is_open = shards.scope(None).pending(named).is_some_and(|row| row.pending.transfer.credit == named.credit);
        prefetch::hold_end(history, named.txn, is_open);
    }
}

/// The operations of one transaction whose accounts are fetched in advance.
const OPERATIONS_AHEAD: usize = 4;

/// The data that the next transactions use.
///
/// Each pass over it follows one pointer of every transaction, so that no load depends on the one before.
pub(super) struct CacheWarmer<'a> {
    state: &'a LedgerState,
    ids: Vec<TxnId>,
    /// The transactions that are about to be checked.
    new: Vec<(&'a Transaction, ShardScope<'a>)>,
    /// The attempts that are about to be decided or resolved.
    ending: Vec<TxnId>,
    /// Those of them that this group decides.
    deciding: Vec<TxnId>,
}

impl<'a> CacheWarmer<'a> {
    pub(super) fn new(state: &'a LedgerState, count: usize) -> CacheWarmer<'a> {
        let ids = Vec::with_capacity(count);
        CacheWarmer { state, ids, new: Vec::with_capacity(count), ending: Vec::new(), deciding: Vec::new() }
    }

    /// Adds a single-group transaction.
    pub(super) fn add(&mut self, transaction: &'a Transaction) {
        self.ids.push(transaction.txn(self.state.shards.map()));
        self.new.push((transaction, self.state.shards.scope(None)));
    }

    /// Adds a command, if it is a step of a transaction across groups.
    pub(super) fn add_command(&mut self, command: &'a Command, action: Option<&'a Action>) {
        let Some(txn) = command.transaction() else { return };
        self.ids.push(txn);
        match command {
            Command::Begin(Begin { participants, .. }) | Command::Prepare(Prepare { participants, .. }) => {
                let shards = &self.state.shards;
                if let Some(transaction) = action.and_then(Action::transaction) {
                    self.new.push((transaction, shards.scope(Some(participants.share(shards.group())))));
                }
            }
            Command::Decide(_) => {
                self.ending.push(txn);
                self.deciding.push(txn);
            }
            _ => self.ending.push(txn),
        }
    }

    /// Reads all the collected data, which loads it into the CPU cache.
    pub(super) fn warm(self) {
        let LedgerState { history, shards, admission, commits, .. } = self.state;
        history.posted().warm_for_lookup(&self.ids);
        history.outcomes().warm_for_lookup(&self.ids);

        let records = warm_records(commits, self.deciding.iter().copied());
        for encoded in records.iter().filter_map(|record| record.cached.as_deref()) {
            encoded.warm();
        }
        let mut held = Vec::with_capacity(self.ending.len());
        held.extend(self.ending.iter().filter_map(|txn| commits.held(*txn)));
        for attempt in &held {
            black_box((attempt.txn, attempt.attempt, attempt.digest, attempt.waiting, attempt.claim.key_bytes));
            black_box((attempt.participants.groups().next(), attempt.needs.effects.as_slice().first().copied()));
        }

        let mut transactions = Vec::with_capacity(self.ids.len());
        transactions.extend(self.new.iter().map(|(transaction, _)| *transaction));
        transactions.extend(held.iter().filter_map(|attempt| attempt.action.transaction()));
        warm_transactions(&transactions);

        // A held attempt knows the rows of its accounts.
        let mut places = Vec::with_capacity(2 * self.ids.len());
        places.extend(shards.likely_rows(&self.new_accounts()).flatten());
        for attempt in held {
            places.extend(attempt.needs.effects.as_slice().iter().take(OPERATIONS_AHEAD).map(|effect| effect.place));
        }
        admission.prefetch(shards, &places);
    }

    /// The first accounts of the new transactions, except those that are left to other groups.
    fn new_accounts(&self) -> Vec<AccountId> {
        let mut accounts = Vec::with_capacity(2 * self.new.len());
        for (transaction, scope) in &self.new {
            for operation in transaction.operations.iter().take(OPERATIONS_AHEAD) {
                if let [Some(Subject::Account(one)), Some(Subject::Account(other))] = operation.subjects() {
                    accounts.extend([one, other].into_iter().filter(|account| !scope.excludes(*account)));
                }
            }
        }
        accounts
    }
}

/// Loads the records that are about to be forgotten into the CPU cache, with everything that is freed with them.
pub(super) fn warm_ended(commits: &CommitRecords, ended: &[(TxnId, Attempt)]) {
    let records = warm_records(commits, ended.iter().map(|(txn, _)| *txn));
    let mut transactions = Vec::with_capacity(records.len());
    transactions.extend(records.iter().filter_map(|found| found.record.action.transaction()));
    warm_transactions(&transactions);
}

fn warm_records(commits: &CommitRecords, ids: impl ExactSizeIterator<Item = TxnId>) -> Vec<&CoordinatorRecord> {
    let mut records = Vec::with_capacity(ids.len());
    records.extend(ids.filter_map(|txn| commits.coordination(txn)));
    for CoordinatorRecord { record, digest, requesters, .. } in records.iter().copied() {
        black_box((record.attempt, record.verdict, record.swapped.len(), *digest, requesters.len()));
        black_box(record.participants.groups().next());
    }
    records
}

fn warm_transactions(transactions: &[&Transaction]) {
    for transaction in transactions {
        black_box((transaction.id, transaction.naming.is_some()));
    }
    for transaction in transactions {
        black_box(transaction.naming.as_ref().map(|naming| (naming.name.id(), naming.note.len())));
        if let Some(Operation::Transfer(transfer)) = transaction.operations.first() {
            black_box(*transfer);
        }
    }
    for naming in transactions.iter().filter_map(|transaction| transaction.naming.as_deref()) {
        black_box((naming.name.as_str().bytes().next(), naming.ledgers.first().copied()));
    }
}
