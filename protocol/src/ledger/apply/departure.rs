//! Applies move commands at the source: orders, handover attempts, and the decision.

use super::entry::Job;
use crate::ids::{MoveId, ShardId};
use crate::ledger::admission::order::QueuePosition;
use crate::ledger::admission::queue::{QueuedKind, QueuedOperation};
use crate::ledger::moves::closing;
use crate::ledger::shards::moves;
use crate::ledger::state::LedgerState;
use crate::message::command::Capacity;
use crate::message::moves::{
    CancelReason, Departure, DeparturePhase, Destination, Handover, MOVES_LIMIT, MoveAction, MoveOrder, MoveOutput,
    OrderResult, ShardSummary,
};
use crate::message::output::{Output, TxnOutput};
use crate::planted::{Bug, planted};
use crate::wire::codec::Nothing;

const COPYING: DeparturePhase = DeparturePhase::Copying(Nothing {});

/// An output for the mover.
pub(super) fn output(output: MoveOutput) -> Output {
    Output::Txn(TxnOutput::Move(output))
}

fn phase_of(state: &LedgerState, id: MoveId) -> Option<DeparturePhase> {
    state.moves.departures.get(&id).map(|departure| departure.phase)
}

/// Changes the phase of an undecided move, and closes or opens its shard accordingly.
fn enter(state: &mut LedgerState, id: MoveId, phase: DeparturePhase, outputs: &mut Vec<Output>) {
    let departure = state.moves.departures.get_mut(&id).expect("only a move with a record has a phase");
    assert!(!departure.phase.is_decided(), "a move is decided once");
    departure.phase = phase;
    if !matches!(phase, DeparturePhase::Committed(_)) {
        moves::close(&mut state.shards, id.shard, closing(phase));
    }
    outputs.push(output(MoveOutput::Changed(*departure)));
}

/// Carries out an operator's order.
pub(super) fn order(state: &mut LedgerState, order: MoveOrder, outputs: &mut Vec<Output>) -> OrderResult {
    if moves::term(&state.shards, order.shard) != Some(order.term) {
        return OrderResult::Outdated;
    }
    let current = state.moves.undecided().find(|departure| departure.id.shard == order.shard).copied();
    let (id, phase) = match (order.action, current) {
        (MoveAction::Start(to), _) if to.target == state.shards.group() => return OrderResult::SameGroup,
        (MoveAction::Start(to), None) => return start(state, order, to, outputs),
        (MoveAction::Start(to), Some(current)) if to.target != current.to.target => return OrderResult::OtherTarget,
        (MoveAction::Start(to), Some(current @ Departure { id, phase, .. })) => {
            state.moves.departures.insert(id, Departure { to, ..current });
            (id, if matches!(phase, DeparturePhase::Paused(_)) { COPYING } else { phase })
        }
        (MoveAction::Pause(_), Some(current)) => (current.id, DeparturePhase::Paused(Nothing {})),
        (MoveAction::Cancel(_), Some(current)) => (current.id, DeparturePhase::Cancelled(CancelReason::Ordered)),
        (MoveAction::Pause(_) | MoveAction::Cancel(_), None) => return OrderResult::NotMoving,
    };
    enter(state, id, phase, outputs);
    OrderResult::Accepted
}

fn start(state: &mut LedgerState, order: MoveOrder, to: Destination, outputs: &mut Vec<Output>) -> OrderResult {
    let id = MoveId { shard: order.shard, term: order.term, source: state.shards.group(), slot: state.clock.applied };
    // A record with the same id was cancelled in this very entry.
    if state.moves.undecided().count() >= MOVES_LIMIT || state.moves.departures.contains_key(&id) {
        return OrderResult::TooMany;
    }
    // The new move replaces a cancelled one at the target, too. So a target that is down costs one record.
    let is_replaced = |other: &MoveId, old: &mut Departure| {
        other.shard == id.shard && old.to.target == to.target && matches!(old.phase, DeparturePhase::Cancelled(_))
    };
    let replaced = state.moves.departures.extract_if(.., is_replaced);
    outputs.extend(replaced.map(|(id, _)| output(MoveOutput::Forgotten(id))));
    let (accounts, keys) = state.shards.own().size(id.shard).expect("the shard has its term here");
    let size = Capacity { accounts, key_bytes: keys.bytes };
    state.moves.departures.insert(id, Departure { id, to, size, phase: COPYING });
    enter(state, id, COPYING, outputs);
    OrderResult::Accepted
}

/// Begins an attempt. Returns the job of sending away the prepares and reads that wait in the shard.
pub(super) fn drain(
    state: &mut LedgerState,
    Handover { id, number }: Handover,
    outputs: &mut Vec<Output>,
) -> Option<Job> {
    if phase_of(state, id) != Some(COPYING) {
        return None;
    }
    enter(state, id, DeparturePhase::Draining(number), outputs);
    let waiting: Vec<QueuePosition> = state.admission.queue().iter().map(|(turn, _)| *turn).collect();
    Some(Job::Drain(waiting.into_iter()))
}

/// Refuses a waiting prepare or read if it uses a shard that is about to leave. Writes within the group keep their
/// place, because they may have been acknowledged at level `any` (hazard G29).
pub(super) fn send_away(state: &mut LedgerState, turn: QueuePosition, outputs: &mut Vec<Output>) {
    let (Some(waiter), shards) = (state.admission.queue().get(turn), &state.shards) else { return };
    let closing = match &waiter.what {
        QueuedKind::Transfer(_) | QueuedKind::Transaction(_) => None,
        QueuedKind::Read(account, _) => shards.closing_at([*account]),
        QueuedKind::Prepare(txn) => {
            let held = state.commits.held(*txn).expect("a waiting prepare is held");
            shards.closing(held.listed(shards).iter().copied())
        }
    };
    if closing.is_some() {
        super::transfer::stop_waiting(state, turn, outputs);
    }
}

/// Whether nothing is in doubt in a shard, and no write waits for it.
fn is_drained(state: &LedgerState, shard: ShardId) -> bool {
    planted!(Bug::FrozenInDoubt => return true, else {});
    let map = state.shards.map();
    let is_in = |account| map.shard_of(account) == Some(shard);
    let waits = |(_, waiter): (_, &QueuedOperation)| match &waiter.what {
        QueuedKind::Transfer(it) => is_in(it.transfer.debit) || is_in(it.transfer.credit),
        QueuedKind::Transaction(it) => it.transaction.shards(map).any(|other| other == shard),
        QueuedKind::Prepare(_) | QueuedKind::Read(..) => false,
    };
    state.commits.in_progress_at(&state.shards, shard).next().is_none() && !state.admission.queue().iter().any(waits)
}

/// Freezes the shards that have drained. Called at the end of each entry.
pub(super) fn freeze_drained(state: &mut LedgerState, outputs: &mut Vec<Output>) {
    if state.moves.departures.is_empty() {
        return;
    }
    let drained = state.moves.departures.values().filter_map(|departure| match departure.phase {
        DeparturePhase::Draining(number) if is_drained(state, departure.id.shard) => Some((departure.id, number)),
        _ => None,
    });
    for (id, number) in drained.collect::<Vec<_>>() {
        enter(state, id, DeparturePhase::Frozen(number), outputs);
    }
}

/// Ends an attempt without success.
pub(super) fn reopen(state: &mut LedgerState, Handover { id, number }: Handover, outputs: &mut Vec<Output>) {
    if phase_of(state, id).and_then(DeparturePhase::attempt) == Some(number) {
        enter(state, id, COPYING, outputs);
    }
}

/// Ends all attempts, because a new leader has started, which lacks their images (hazard G10).
pub(super) fn reopen_all(state: &mut LedgerState) {
    planted!(Bug::FrozenForGood => return, else {});
    let attempts = state.moves.departures.values().filter(|departure| departure.phase.attempt().is_some());
    for id in attempts.map(|departure| departure.id).collect::<Vec<_>>() {
        enter(state, id, COPYING, &mut Vec::new());
    }
}

/// Gives a shard away if it is still frozen in this attempt (hazard G11).
pub(super) fn commit(state: &mut LedgerState, handover: Handover, summary: &ShardSummary, outputs: &mut Vec<Output>) {
    let Handover { id, number } = handover;
    if phase_of(state, id) != Some(DeparturePhase::Frozen(number)) {
        return;
    }
    let target = state.moves.departures[&id].to.target;
    let Some(garbage) = moves::take(&mut state.shards, id.shard, target, summary) else {
        return enter(state, id, DeparturePhase::Cancelled(CancelReason::CopyDiffers), outputs);
    };
    state.moves.garbage.push(garbage);
    enter(state, id, DeparturePhase::Committed(state.clock.date), outputs);
}

/// Cancels a move that the target cannot take.
pub(super) fn give_up(state: &mut LedgerState, id: MoveId, reason: CancelReason, outputs: &mut Vec<Output>) {
    if phase_of(state, id).is_some_and(|phase| !phase.is_decided()) {
        enter(state, id, DeparturePhase::Cancelled(reason), outputs);
    }
}

/// Deletes the record of a decided move.
pub(super) fn forget(state: &mut LedgerState, id: MoveId, outputs: &mut Vec<Output>) {
    if phase_of(state, id).is_some_and(DeparturePhase::is_decided) {
        state.moves.departures.remove(&id);
        outputs.push(output(MoveOutput::Forgotten(id)));
    }
}
