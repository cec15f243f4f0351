//! The model `waiting`: transactions that lock the same two accounts, one in each group.
//!
//! The first two have their home in the lower group, which logs the `Begin` of an ordered attempt first. The others have
//! it in the higher group, which logs it last.

use stateright::Property;

use drachma_ledger::Wait;
use drachma_protocol::ids::{AccountId, TransferId};
use drachma_protocol::message::TxnMessage;
use drachma_protocol::model::{Operation, Outcome, Transaction, Transfer};

use super::node::transfer;
use super::{CommitModel, State};
use crate::checkers::cut::waits::deadlocked;
use crate::model::Options;
use crate::model::explore::Sometimes;

/// The groups of each transaction, its home first.
pub(super) const PARTICIPANTS: [&[usize]; 4] = [&[0, 1], &[0, 1], &[1, 0], &[1, 0]];

/// A payment that also reads both its accounts, and so excludes all others.
pub(super) fn transaction(number: u8) -> Transaction {
    let [debit, credit] = if number < 2 { [1, 3] } else { [3, 1] }.map(AccountId);
    let payment = Transfer { id: TransferId(0), debit, credit, amount: 1, ..transfer(0) };
    let operations = vec![Operation::Transfer(payment), Operation::Read(debit), Operation::Read(credit)];
    Transaction::new(TransferId(u128::from(number) + 1), Vec::new(), operations)
}

/// What must always hold, besides the properties of `commit`.
pub(super) fn always() -> Vec<Property<CommitModel>> {
    vec![
        Property::always("no cycle of waits forms", |_, state: &State| deadlocked(waits(state).iter()).is_empty()),
        Property::always("without faults, all commit without a timer", |_, state: &State| commits_at_once(state)),
    ]
}

fn waits(state: &State) -> Vec<Wait> {
    state.groups.iter().flat_map(|group| group.applied.ledger.view().waits()).collect()
}

/// Only the step from the first attempt to the ordered one has no pause, so this also bounds the attempts. A message
/// that is overtaken, which a real link does not allow, takes a timer to repair.
fn commits_at_once(state: &State) -> bool {
    let usage = &state.usage;
    let is_undisturbed = (usage.drops, usage.failures, usage.timers, usage.cancels) == (0, 0, 0, 0) && !usage.overtaken;
    let has_committed = |number: usize| {
        state.groups.iter().all(|group| group.applied.sides[number].outcome == Some(Outcome::Committed))
    };
    let mut sent = (0..state.clients.len()).filter(|number| state.clients[*number].sends > 0);
    !(is_undisturbed && state.is_quiet()) || sent.all(has_committed)
}

/// Whether delivering a prepare or a decision overtakes an earlier one of the same transaction.
pub(super) fn overtakes(state: &State, message: &TxnMessage) -> bool {
    let step = |message: &TxnMessage| match message {
        TxnMessage::Prepare(prepare) => Some((prepare.txn, (prepare.attempt, false))),
        TxnMessage::Resolve(resolve) => Some((resolve.txn, (resolve.attempt, true))),
        _ => None,
    };
    let Some((txn, order)) = step(message) else { return false };
    let mut in_flight = state.network.iter().filter_map(|packet| step(&packet.message));
    in_flight.any(|(other, earlier)| other == txn && earlier < order)
}

fn waits_in(state: &State, group: usize) -> bool {
    !state.groups[group].applied.ledger.view().waits().is_empty()
}

/// What should happen, and the bounds that it needs.
pub(super) fn sometimes(bounds: &Options) -> Vec<Sometimes<CommitModel>> {
    let two = |one: Sometimes<CommitModel>| one.needs("--commands 2", bounds.commands > 1);
    let election = |one: Sometimes<CommitModel>| two(one).needs("--elections 1", bounds.elections > 0);
    vec![
        two(Sometimes::new("an attempt waits in the higher group", |_, state: &State| waits_in(state, 1))),
        two(Sometimes::new("an ordered attempt waits in the lower group", |_, state: &State| waits_in(state, 0))),
        election(Sometimes::new("a waiting attempt outlives its leader", |_, state: &State| {
            let ledger = state.groups[0].applied.ledger.view();
            let is_inherited = |ballot| ballot < ledger.leader();
            ledger.coordinated().iter().any(|record| record.is_ordered && is_inherited(record.attempt.ballot))
        })),
    ]
}
