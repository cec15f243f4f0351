//! Prefetches the data that commands need: history pages from disk, and rows into the CPU cache.
//!
//! An operation cannot pause for the disk, so every id that a command looks up must be registered here first. Warming
//! the CPU cache is only an optimisation, which overlaps the cache misses of many transactions.

use std::hint::black_box;

use crate::ids::{AccountId, TxnId};
use crate::ledger::admission::order::QueuePosition;
use crate::ledger::admission::queue::QueuedKind;
use crate::ledger::commit::bundles::transfers_of;
use crate::ledger::history::{History, prefetch};
use crate::ledger::shards::Shards;
use crate::ledger::state::LedgerState;
use crate::message::command::{Bundle, BundleEnd, Command};
use crate::model::{Action, Condition, Operation, PendingRef, Subject, Transaction};

/// Requests the pages for a command, and for the `action` that it prepares. Clients' commands are handled when they are
/// opened.
pub(super) fn command(history: &mut History, shards: &Shards, command: &Command, action: Option<&Action>) {
    let txn = match command {
        Command::Begin(begin) => begin.txn,
        Command::Prepare(prepare) => prepare.txn,
        Command::Decide(decide) => decide.txn,
        Command::Resolve(resolve) => resolve.txn,
        Command::Cancel(cancel) => cancel.txn,
        Command::BundleEnd(BundleEnd { id, count, body, .. }) => {
            let bundle = Bundle { id: *id, count: *count, body: body.clone(), ..Bundle::default() };
            let transfers = transfers_of(&bundle).unwrap_or_default();
            for bundled in &transfers {
                history.prefetch(TxnId::from(&bundled.transfer));
            }
            return;
        }
        Command::Client(_)
        | Command::Read(_)
        | Command::Forget(_)
        | Command::Bundle(_)
        | Command::TxnBundle(_)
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
        Some(QueuedKind::Prepare(txn)) => {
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
            for slot in leg.taken_slots(&proof.of, refund) {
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
#[derive(Default)]
pub(super) struct CacheWarmer {
    ids: Vec<TxnId>,
    accounts: Vec<[AccountId; 2]>,
    /// The transactions that are prepared here and about to be decided.
    held: Vec<TxnId>,
}

impl CacheWarmer {
    /// Adds a transaction that is about to be checked or executed.
    pub(super) fn add(&mut self, txn: TxnId, transaction: Option<&Transaction>) {
        self.ids.push(txn);
        for operation in
            transaction.map_or(&[][..], |transaction| &transaction.operations).iter().take(OPERATIONS_AHEAD)
        {
            if let [Some(Subject::Account(one)), Some(Subject::Account(other))] = operation.subjects() {
                self.accounts.push([one, other]);
            }
        }
    }

    /// Adds a command, if it is a step of a transaction across groups.
    pub(super) fn add_command(&mut self, command: &Command, action: Option<&Action>) {
        match (command.transaction(), action) {
            (Some(txn), Some(action)) => self.add(txn, action.transaction()),
            (Some(txn), None) => self.held.push(txn),
            (None, _) => {}
        }
    }

    /// Reads all the collected data, which loads it into the CPU cache.
    pub(super) fn warm(mut self, state: &LedgerState) {
        let held: Vec<_> = self.held.iter().filter_map(|txn| state.commits.held(*txn)).collect();
        let records = self.held.iter().filter_map(|txn| state.commits.record(*txn));
        black_box(records.fold(0, |all, record| all | record.deadline.0));

        let effects = held.iter().flat_map(|attempt| attempt.needs.effects.as_slice().iter().take(OPERATIONS_AHEAD));
        let places: Vec<_> = effects.map(|effect| effect.place).collect();
        state.admission.prefetch(&state.shards, &places);

        for attempt in held {
            self.add(attempt.txn, attempt.action.transaction());
        }
        state.history.posted().warm_for_lookup(&self.ids);
        state.history.outcomes().warm_for_lookup(&self.ids);
        state.shards.lookup_all(&self.accounts, &mut Vec::new());
    }
}
