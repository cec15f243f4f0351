//! Registers the history pages that a command needs, so that they are read before it is applied. Also makes memory fetch the
//! data of many transactions side by side, instead of waiting for one after the other.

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

/// For a command with an id, which may prepare `action`. Those of clients are handled when they are opened.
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
            return {
                for it in transfers.iter() {
                    history.prefetch(TxnId::from(&it.transfer));
                }
            };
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
    for action in action {
        of_action(history, shards, action);
    }
}

/// For an operation in the queue that is about to be reconsidered.
pub(super) fn waiter(state: &mut LedgerState, turn: QueuePosition) {
    let LedgerState { history, shards, admission, commits, .. } = state;
    match admission.queue().get(turn).map(|waiter| &waiter.what) {
        Some(QueuedKind::Transaction(waiting)) => referenced(history, shards, &waiting.transaction),
        Some(QueuedKind::Prepare(txn)) => {
            for it in commits.held(*txn) {
                of_action(history, shards, &it.action);
            }
        }
        Some(QueuedKind::Transfer(_) | QueuedKind::Read(..)) | None => {}
    }
}

fn of_action(history: &mut History, shards: &Shards, action: &Action) {
    match action {
        Action::Transaction(transaction) => referenced(history, shards, transaction),
        Action::Expire(expire) => ended(history, shards, expire.named()),
        Action::Transfer(_) => {}
    }
}

/// For a transaction within this group.
pub(super) fn transaction(history: &mut History, shards: &Shards, transaction: &Transaction) {
    history.prefetch(transaction.txn(shards.map()));
    referenced(history, shards, transaction);
}

/// For the ids that the conditions and operations of a transaction refer to.
fn referenced(history: &mut History, shards: &Shards, transaction: &Transaction) {
    for condition in &transaction.conditions {
        let Condition::Committed(name) = condition else { continue };
        let txn = name.txn(shards.map());
        if shards.lookup(txn.first).is_own() {
            history.prefetch(txn);
            prefetch::ledgers(history, txn);
        }
    }
    for txn in transaction.operations.iter().filter_map(Operation::named) {
        if shards.lookup(txn.first).is_own() {
            history.prefetch(txn);
        }
    }
    for operation in &transaction.operations {
        match operation {
            Operation::Post(post) => ended(history, shards, post.named()),
            Operation::Void(void) => ended(history, shards, void.named()),
            _ => {}
        }
    }
}

/// For an attempt to end a pending transfer, which only needs the history if it comes too late.
fn ended(history: &mut History, shards: &Shards, named: PendingRef) {
    let is_here = [named.txn.first, named.credit].into_iter().any(|account| shards.lookup(account).is_own());
    if is_here {
        let is_open = shards.scope(None).pending(named).is_some_and(|row| row.pending.transfer.credit == named.credit);
        prefetch::end(history, named.txn, is_open);
    }
}

/// The operations of one transaction whose accounts are fetched in advance.
const OPERATIONS_AHEAD: usize = 4;

/// The data that the next transactions use.
#[derive(Default)]
pub(super) struct Ahead {
    ids: Vec<TxnId>,
    accounts: Vec<[AccountId; 2]>,
    /// Those that are prepared here, and about to end.
    held: Vec<TxnId>,
}

impl Ahead {
    /// Adds a transaction that is about to be judged or executed.
    pub(super) fn add(&mut self, txn: TxnId, transaction: Option<&Transaction>) {
        self.ids.push(txn);
        for operation in transaction.map_or(&[][..], |it| &it.operations).iter().take(OPERATIONS_AHEAD) {
            if let [Some(Subject::Account(one)), Some(Subject::Account(other))] = operation.subjects() {
                self.accounts.push([one, other]);
            }
        }
    }

    /// Adds a command, if it is a step of a transaction across groups.
    pub(super) fn step(&mut self, command: &Command, action: Option<&Action>) {
        match (command.transaction(), action) {
            (Some(txn), Some(action)) => self.add(txn, action.transaction()),
            (Some(txn), None) => self.held.push(txn),
            (None, _) => {}
        }
    }

    /// Makes memory fetch all of it.
    pub(super) fn fetch(mut self, state: &LedgerState) {
        let held: Vec<_> = self.held.iter().filter_map(|txn| state.commits.held(*txn)).collect();
        black_box(self.held.iter().filter_map(|txn| state.commits.record(*txn)).fold(0, |all, it| all | it.deadline.0));
        let effects = held.iter().flat_map(|it| it.needs.effects.as_slice().iter().take(OPERATIONS_AHEAD));
        state.admission.fetch(&state.shards, &effects.map(|effect| effect.place).into_iter().collect::<Vec<_>>());
        for it in held {
            self.add(it.txn, it.action.transaction());
        }
        state.history.posted().fetch(&self.ids);
        state.history.outcomes().fetch(&self.ids);
        state.shards.lookup_all(&self.accounts, &mut Vec::new());
    }
}
