//! Applies move commands at the source: orders, handover attempts, and the decision.
//!
//! The data keeps serving while the move is `Copying`. A handover attempt then goes through `Draining`, which admits no
//! new prepares or waiters, and `Frozen`, which admits no writes, to `Committed`. A failed attempt returns to
//! `Copying`.
//!
//! A move's *seal* is a summary of the frozen data, with which the target compares its copy.
//!
//! # Invariants
//!
//! - A shard has at most one undecided move, and a move is decided once, in the source's log.
//! - Data is frozen only when nothing is in doubt there, so no open transaction is split between two owners.
//! - A move commits only if its data has stayed frozen since the attempt on which the target voted. So the copy lacks
//!   no write.

use drachma_protocol::ids::{MoveId, ShardGeneration, ShardId};
use drachma_protocol::message::command::Capacity;
use drachma_protocol::message::moves::{
    ACCOUNTS_PER_MOVE_LIMIT, AccountMove, AccountOrder, AccountSkipReason, CancelReason, Departure, DeparturePhase,
    Destination, Handover, HostRefusal, MOVED_HOLDS_LIMIT, MOVES_LIMIT, MoveAction, MoveOrder, MoveOutput, OrderResult,
    ShardSummary,
};
use drachma_protocol::planted::planted;
use drachma_protocol::wire::codec::Nothing;

use super::entry::ApplyJob;
use crate::admission::order::QueuePosition;
use crate::admission::queue::{QueuedKind, QueuedOperation};
use crate::moves::orders::AccountOrderRecord;
use crate::moves::restriction_in;
use crate::output::{ApplyOutput, TxnOutput};
use crate::shards::accounts::AccountLookup;
use crate::shards::moved_accounts;
use crate::shards::moves::{self, MovePayload};
use crate::state::LedgerState;

const COPYING: DeparturePhase = DeparturePhase::Copying(Nothing {});
const ALL_SKIPPED: DeparturePhase = DeparturePhase::Cancelled(CancelReason::AllSkipped);

pub(super) fn mover_output(output: MoveOutput) -> ApplyOutput {
    ApplyOutput::Txn(TxnOutput::Move(output))
}

fn phase_of(state: &LedgerState, id: MoveId) -> Option<DeparturePhase> {
    state.moves.departures.get(&id).map(|departure| departure.phase)
}

/// Changes the phase of an undecided move, and closes or opens its shard or accounts accordingly.
fn enter_phase(state: &mut LedgerState, id: MoveId, phase: DeparturePhase, outputs: &mut Vec<ApplyOutput>) {
    let departure = state.moves.departures.get_mut(&id).expect("only a move with a record has a phase");
    assert!(!departure.phase.is_decided(), "a move is decided once");
    departure.phase = phase;
    outputs.push(mover_output(MoveOutput::Changed(*departure)));
    if !matches!(phase, DeparturePhase::Committed(_)) {
        moves::restrict(&mut state.shards, state.moves.payload(id), restriction_in(phase));
    }
    if id.is_account_move() && phase.is_decided() {
        state.moves.orders.of(id).accounts = Vec::new();
    }
}

/// Carries out an operator's order.
pub(super) fn order(state: &mut LedgerState, order: MoveOrder, outputs: &mut Vec<ApplyOutput>) -> OrderResult {
    if moves::generation_of(&state.shards, order.shard) != Some(order.generation) {
        return OrderResult::Outdated;
    }
    let current = state.moves.undecided().find(|departure| departure.id.shard == order.shard).copied();
    match (order.action, current) {
        (MoveAction::Start(to), _) if to.target == state.shards.group() => OrderResult::SameGroup,
        (MoveAction::Start(to), None) => start(state, order, to, outputs),
        (action, current) => control_move(state, action, current, outputs),
    }
}

/// Carries out an operator's order for accounts.
pub(super) fn order_accounts(
    state: &mut LedgerState,
    order: AccountOrder,
    outputs: &mut Vec<ApplyOutput>,
) -> OrderResult {
    let known = state.moves.orders.get(order.number).map(|known| (known.id, known.target));
    let current = known.and_then(|(id, _)| state.moves.undecided().find(|departure| departure.id == id)).copied();
    match (order.action, known) {
        (MoveAction::Start(to), _) if to.target == state.shards.group() => OrderResult::SameGroup,
        (MoveAction::Start(to), None) => start_accounts(state, order, to, outputs),
        (MoveAction::Start(to), Some((_, target))) if to.target != target => OrderResult::OtherTarget,
        (MoveAction::Start(_), Some(_)) if current.is_none() => OrderResult::Accepted,
        (action, _) => control_move(state, action, current, outputs),
    }
}

/// Resumes, pauses or cancels an undecided move.
fn control_move(
    state: &mut LedgerState,
    action: MoveAction,
    current: Option<Departure>,
    outputs: &mut Vec<ApplyOutput>,
) -> OrderResult {
    let (id, phase) = match (action, current) {
        (MoveAction::Start(to), Some(current)) if to.target != current.to.target => return OrderResult::OtherTarget,
        (MoveAction::Start(to), Some(current @ Departure { id, phase, .. })) => {
            state.moves.departures.insert(id, Departure { to, ..current });
            (id, if matches!(phase, DeparturePhase::Paused(_)) { COPYING } else { phase })
        }
        (MoveAction::Pause(_), Some(current)) => (current.id, DeparturePhase::Paused(Nothing {})),
        (MoveAction::Cancel(_), Some(current)) => (current.id, DeparturePhase::Cancelled(CancelReason::Ordered)),
        (_, None) => return OrderResult::NotMoving,
    };
    enter_phase(state, id, phase, outputs);
    OrderResult::Accepted
}

fn start(state: &mut LedgerState, order: MoveOrder, to: Destination, outputs: &mut Vec<ApplyOutput>) -> OrderResult {
    let id = MoveId {
        shard: order.shard,
        generation: order.generation,
        source: state.shards.group(),
        slot: state.clock.applied,
        order: 0,
    };
    // A record with the same id was cancelled in this very entry.
    if state.moves.undecided().count() >= MOVES_LIMIT
        || state.moves.departures.contains_key(&id)
        || state.moves.has_account_moves(id.shard)
    {
        return OrderResult::TooMany;
    }
    // The new move also supersedes a cancelled one at the target. So repeated orders for an unreachable target leave
    // only one record.
    let is_replaced = |other: &MoveId, old: &mut Departure| {
        other.shard == id.shard && old.to.target == to.target && matches!(old.phase, DeparturePhase::Cancelled(_))
    };
    let replaced = state.moves.departures.extract_if(.., is_replaced);
    outputs.extend(replaced.map(|(id, _)| mover_output(MoveOutput::Forgotten(id))));
    let size = state.shards.own().size(id.shard).expect("the shard has its generation here").0;
    state.moves.departures.insert(id, Departure { id, to, size, phase: COPYING, generation: ShardGeneration(0) });
    enter_phase(state, id, COPYING, outputs);
    OrderResult::Accepted
}

fn start_accounts(
    state: &mut LedgerState,
    order: AccountOrder,
    to: Destination,
    outputs: &mut Vec<ApplyOutput>,
) -> OrderResult {
    let AccountOrder { number, mut accounts, .. } = order;
    accounts.sort_unstable_by_key(|moving| moving.account);
    if !(1..=ACCOUNTS_PER_MOVE_LIMIT).contains(&accounts.len())
        || !accounts.is_sorted_by(|one, next| one.account < next.account)
    {
        return OrderResult::Invalid;
    }

    // No later move replaces a cancelled one, so the records that wait for a target that is down have a limit, too.
    let records = state.moves.departures.keys().filter(|id| id.is_account_move()).count();
    if state.moves.undecided().count() >= MOVES_LIMIT || records >= 2 * MOVES_LIMIT {
        return OrderResult::TooMany;
    }

    // Skip the accounts that cannot move, and start the move if any remain.
    let source = state.shards.group();
    let slot = state.clock.applied;
    let id = MoveId { shard: ShardId::NONE, generation: ShardGeneration(0), source, slot, order: number };
    let mut order = AccountOrderRecord { id, target: to.target, accounts, count: 0, skipped: Vec::new(), end: None };
    let mut hold_budget = MOVED_HOLDS_LIMIT;
    order.skip(|moving| {
        let is_elsewhere =
            matches!(state.shards.lookup(moving.account), AccountLookup::Local(place) if place.shard != moving.from);
        let obstacle = if is_elsewhere {
            Some(AccountSkipReason::NotHere)
        } else {
            state.moves.skip_reason(&state.shards, moving.account)
        };
        let no_host = || state.shards.map().ownership(moving.host).is_none().then_some(AccountSkipReason::NoHost);
        obstacle.or_else(no_host).or_else(|| charge_holds(state, moving, &mut hold_budget))
    });
    let size = Capacity { accounts: order.count, ..Capacity::ZERO };
    state.moves.orders.push(AccountOrderRecord { end: order.accounts.is_empty().then_some(ALL_SKIPPED), ..order });
    if size.accounts > 0 {
        state.moves.departures.insert(id, Departure { id, to, size, phase: COPYING, generation: ShardGeneration(0) });
        enter_phase(state, id, COPYING, outputs);
    }
    OrderResult::Accepted
}

/// Deducts an account's holds from the budget of its move, or returns why they do not fit.
fn charge_holds(state: &LedgerState, moving: &AccountMove, hold_budget: &mut usize) -> Option<AccountSkipReason> {
    let holds = moved_accounts::holds(&state.shards, moving.account, MOVED_HOLDS_LIMIT + 1).len();
    match hold_budget.checked_sub(holds) {
        Some(rest) => *hold_budget = rest,
        None => {
            return Some(if holds > MOVED_HOLDS_LIMIT {
                AccountSkipReason::TooManyHolds
            } else {
                AccountSkipReason::OrderFull
            });
        }
    }
    None
}

/// Removes from an undecided move the accounts for which `skip_reason` has a reason, and returns whether there were
/// any. If so, the move enters `phase`, or is cancelled if no account is left.
fn skip_accounts(
    state: &mut LedgerState,
    id: MoveId,
    phase: DeparturePhase,
    mut skip_reason: impl FnMut(&LedgerState, &AccountMove) -> Option<AccountSkipReason>,
    outputs: &mut Vec<ApplyOutput>,
) -> bool {
    let mut order = state.moves.orders.of(id).clone();
    if !order.skip(|moving| skip_reason(state, moving)) {
        return false;
    }
    moves::restrict(&mut state.shards, state.moves.payload(id), None);
    let count = order.count;
    *state.moves.orders.of(id) = order;
    state.moves.departures.entry(id).and_modify(|departure| departure.size.accounts = count);
    enter_phase(state, id, if count == 0 { ALL_SKIPPED } else { phase }, outputs);
    true
}

/// Skips the accounts that the target refuses. That ends an attempt, whose seal would name them.
pub(super) fn skip_refused(state: &mut LedgerState, id: MoveId, refusal: HostRefusal, outputs: &mut Vec<ApplyOutput>) {
    let Some(phase) = phase_of(state, id).filter(|phase| id.is_account_move() && !phase.is_decided()) else { return };
    let HostRefusal { host, reason, capacity: mut space } = refusal;
    let skip_reason = |state: &LedgerState, moving: &AccountMove| {
        // An account that returns to its birth shard does not count against the limit on moved accounts.
        let returns =
            reason == AccountSkipReason::HostFull && state.shards.map().shard_of(moving.account) == Some(host);
        if moving.host != host || returns {
            return None;
        }
        if space == 0 {
            return Some(reason);
        }
        space -= 1;
        None
    };
    let next_phase = if phase.attempt().is_some() { COPYING } else { phase };
    skip_accounts(state, id, next_phase, skip_reason, outputs);
}

/// Begins a handover attempt. Returns the job that evicts the prepares and reads waiting on the moving data.
pub(super) fn drain(
    state: &mut LedgerState,
    Handover { id, number }: Handover,
    outputs: &mut Vec<ApplyOutput>,
) -> Option<ApplyJob> {
    if phase_of(state, id) != Some(COPYING) {
        return None;
    }
    enter_phase(state, id, DeparturePhase::Draining(number), outputs);
    let waiting: Vec<QueuePosition> = state.admission.queue().iter().map(|(position, _)| *position).collect();
    Some(ApplyJob::Drain(waiting.into_iter()))
}

/// Evicts a waiting prepare or read if it uses a shard or an account that is about to leave. Single-group writes stay
/// in the queue, because they may already have been acknowledged at consistency level `any`.
pub(super) fn evict_waiter(state: &mut LedgerState, position: QueuePosition, outputs: &mut Vec<ApplyOutput>) {
    let Some(waiter) = state.admission.queue().get(position) else { return };
    let shards = &state.shards;
    let restriction = match &waiter.kind {
        QueuedKind::Transfer(_) | QueuedKind::Transaction(_) => None,
        QueuedKind::Read(account, _) => shards.account_restriction([*account]),
        QueuedKind::Prepare(txn, _) => {
            let held = state.commits.held(*txn).expect("a waiting prepare is held");
            moves::attempt_restriction(shards, held.listed(shards), &held.action)
        }
    };
    if restriction.is_some() {
        super::transfer::stop_waiting(state, position, outputs);
    }
}

/// Whether nothing is in doubt in a shard or at some accounts, and no write waits for them.
fn is_drained(state: &LedgerState, payload: MovePayload<'_>) -> bool {
    planted!(Bug::FrozenInDoubt => return true, else {});
    let is_in = |account| payload.has(&state.shards, account);
    let waits = |(_, waiter): (_, &QueuedOperation)| match &waiter.kind {
        QueuedKind::Transfer(queued) => is_in(queued.transfer.debit) || is_in(queued.transfer.credit),
        QueuedKind::Transaction(queued) => {
            queued.transaction.subjects().any(|subject| payload.has_subject(&state.shards, subject))
        }
        QueuedKind::Prepare(..) | QueuedKind::Read(..) => false,
    };
    state.commits.in_progress_at(&state.shards, payload).next().is_none() && !state.admission.queue().iter().any(waits)
}

/// Freezes the shards and accounts that have drained. Called at the end of each entry.
pub(super) fn freeze_drained(state: &mut LedgerState, outputs: &mut Vec<ApplyOutput>) {
    if state.moves.departures.is_empty() {
        return;
    }
    let drained = state.moves.departures.values().filter_map(|departure| match departure.phase {
        DeparturePhase::Draining(number) if is_drained(state, state.moves.payload(departure.id)) => {
            Some((departure.id, number))
        }
        _ => None,
    });
    for (id, number) in drained.collect::<Vec<_>>() {
        // The accounts may have gained holds since the order, so check the limit again.
        let frozen = DeparturePhase::Frozen(number);
        let mut hold_budget = MOVED_HOLDS_LIMIT;
        let has_skipped = id.is_account_move()
            && skip_accounts(state, id, frozen, |state, moving| charge_holds(state, moving, &mut hold_budget), outputs);
        if !has_skipped {
            enter_phase(state, id, frozen, outputs);
        }
    }
}

/// Ends an attempt without success.
pub(super) fn reopen(state: &mut LedgerState, Handover { id, number }: Handover, outputs: &mut Vec<ApplyOutput>) {
    if phase_of(state, id).and_then(DeparturePhase::attempt) == Some(number) {
        enter_phase(state, id, COPYING, outputs);
    }
}

/// Aborts all handover attempts, after a change of leader or format version. A new leader lacks the images of what was
/// copied and cannot finish them, so the data would stay frozen forever.
pub(super) fn reopen_all(state: &mut LedgerState, outputs: &mut Vec<ApplyOutput>) {
    planted!(Bug::FrozenForGood => return, else {});
    let attempts = state.moves.departures.values().filter(|departure| departure.phase.attempt().is_some());
    for id in attempts.map(|departure| departure.id).collect::<Vec<_>>() {
        enter_phase(state, id, COPYING, outputs);
    }
}

/// Hands a shard or accounts over to the target, if they are still frozen in this attempt. A vote on an earlier attempt
/// does not count, because its copy lacks the writes since then.
pub(super) fn commit(
    state: &mut LedgerState,
    handover: Handover,
    summary: &ShardSummary,
    outputs: &mut Vec<ApplyOutput>,
) {
    let Handover { id, number } = handover;
    if phase_of(state, id) != Some(DeparturePhase::Frozen(number)) {
        return;
    }
    let target = state.moves.departures[&id].to.target;
    let generation = match state.moves.payload(id) {
        MovePayload::Accounts(accounts) => moved_accounts::detach(&mut state.shards, id, accounts, summary),
        MovePayload::Shard(shard) => moves::detach(&mut state.shards, shard, target, summary).map(|garbage| {
            state.moves.garbage.push(garbage);
            ShardGeneration(0)
        }),
    };
    let Some(generation) = generation else {
        return enter_phase(state, id, DeparturePhase::Cancelled(CancelReason::CopyDiffers), outputs);
    };
    state.moves.departures.entry(id).and_modify(|departure| departure.generation = generation);

    // The new timestamp is above every watermark that this group has reported for the data, and the target
    // continues from it.
    let at = state.clock.tick();
    state.clock.moved = at.timestamp;
    enter_phase(state, id, DeparturePhase::Committed(at), outputs);
}

/// Cancels a move that the target cannot take.
pub(super) fn give_up(state: &mut LedgerState, id: MoveId, reason: CancelReason, outputs: &mut Vec<ApplyOutput>) {
    if phase_of(state, id).is_some_and(|phase| !phase.is_decided()) {
        enter_phase(state, id, DeparturePhase::Cancelled(reason), outputs);
    }
}

/// Deletes the record of a decided move.
pub(super) fn forget(state: &mut LedgerState, id: MoveId, outputs: &mut Vec<ApplyOutput>) {
    if let Some(end) = phase_of(state, id).filter(|phase| phase.is_decided()) {
        state.moves.departures.remove(&id);
        if id.is_account_move() {
            state.moves.orders.end(id, end);
        }
        outputs.push(mover_output(MoveOutput::Forgotten(id)));
    }
}
