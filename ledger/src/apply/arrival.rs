//! Applies move commands at the target: starts the copy, imports its pieces, and executes the source's decision.
//!
//! A move is a two-phase commit that the source coordinates. Reporting a copy as `Complete` is the target's yes vote.
//!
//! # Invariants
//!
//! - Each piece is imported once, in order, and only from the current stream.
//! - A copy is complete only if it matches its *seal*, the source's summary of the frozen data.
//! - A copy serves no request until the source's commit is applied here.
//! - A delayed message never restarts a move that has ended.

use std::collections::BTreeMap;

use drachma_protocol::ids::{MoveId, ShardGeneration, ShardId};
use drachma_protocol::message::command::Capacity;
use drachma_protocol::message::moves::{
    AccountSkipReason, CopyProgress, CopyState, HistoryCursor, HostRefusal, MOVES_LIMIT, MoveEnd, MoveOffer,
    MoveOutput, MovePiece, MoveSeal, StreamId,
};
use drachma_protocol::model::{Outcome, PeriodFence, Reason};
use drachma_protocol::placement::account_locations::MOVED_PER_SHARD_LIMIT;
use drachma_protocol::planted::planted;
use drachma_protocol::time::{Moment, Span};
use drachma_protocol::wire::codec::{Decode, Reader};

use super::departure::mover_output;
use crate::history::balances::BalanceRow;
use crate::history::posted::{PostedRow, with_sides};
use crate::history::row_owners::OwnershipPeriod;
use crate::history::transitions::TransitionRow;
use crate::history::{balances, outcomes, posted, transitions};
use crate::moves::{Arrival, Moves, ShardRow, arrival_key, may_arrive};
use crate::output::ApplyOutput;
use crate::section::InvalidRow;
use crate::shards::copy::ShardCopy;
use crate::shards::{moved_accounts, moves};
use crate::state::LedgerState;
use crate::users::{Stamp, UserNumber};

/// How far the source's date may be ahead of this group's. The target adopts that date, so that a shard's dates never
/// go backwards. A larger jump would expire the holds of other shards early.
const MAX_DATE_SKEW: Span = Span::from_millis(1_000);

/// Handles an offer: begins a copy, continues it with a new stream, or reports its progress again.
pub(super) fn accept_offer(
    state: &mut LedgerState,
    MoveOffer { stream, size, sent_at }: MoveOffer,
    outputs: &mut Vec<ApplyOutput>,
) {
    if state.moves.is_closed {
        return; // The source cancels the move once it knows.
    }

    // Ignore delayed offers: those of a move that has ended, and those of a superseded stream.
    let id = stream.id;
    let Moves { arrivals, cancelled, ended, .. } = &state.moves;
    let is_cancelled = cancelled.get(&id.shard).is_some_and(|cancelled| id <= *cancelled);
    let has_ended = planted!(Bug::EndedMoveForgotten => false, else ended.contains(&id));
    let before = arrivals.get(&arrival_key(id)).map(|arrival| (arrival.progress, arrival.copy.period()));
    // Only a faulty source exceeds this number of account moves.
    let is_flood = before.is_none()
        && arrivals.keys().filter(|other| other.is_account_move() && other.source == id.source).count()
            > 2 * MOVES_LIMIT;
    if !may_arrive(&state.shards, id)
        || is_cancelled
        || has_ended
        || is_flood
        || before.is_some_and(|(before, _)| stream < before.stream)
    {
        return;
    }

    let target = state.shards.group();
    let history = HistoryCursor::default();
    let fresh =
        CopyProgress { stream, target, pieces: 0, history, state: CopyState::Partial, refusal: None, offered_at: None };
    let mut respond = |progress: CopyProgress| {
        outputs.push(mover_output(MoveOutput::Progress(CopyProgress { offered_at: Some(sent_at), ..progress })));
    };
    if !has_same_format(state, stream) {
        return respond(CopyProgress { state: CopyState::LevelsDiffer, ..fresh });
    }

    let (progress, period) = match before {
        Some((before, _))
            if before.stream == stream || (before.stream.id == id && before.state == CopyState::Differs) =>
        {
            return respond(CopyProgress { stream, ..before });
        }
        // The new leader has no image of what was sent, so the tables are copied again. The history is the same.
        Some((before, period)) if before.stream.id == id => (CopyProgress { history: before.history, ..fresh }, period),
        // A later move shows that the one before was cancelled.
        _ => (fresh, OwnershipPeriod { number: state.moves.last_period + 1, since: state.history.end() }),
    };

    let is_new = before.is_none_or(|(before, _)| before.stream.id != id);
    state.moves.drop_copy(id);
    if is_new && !has_capacity(state, size) {
        return respond(CopyProgress { state: CopyState::NoRoom, ..fresh });
    }
    state.moves.last_period = state.moves.last_period.max(period.number);
    let copy = ShardCopy::new(&state.shards, id.shard, period);
    state.moves.arrivals.insert(arrival_key(id), Arrival { progress, size, copy, begun: state.clock.date });
    respond(progress);
}

/// Whether a stream has this group's format version. Otherwise the group might be unable to read its rows, or compute a
/// different seal.
fn has_same_format(state: &LedgerState, stream: StreamId) -> bool {
    let is_equal = stream.format_version == state.clock.format_version();
    planted!(Bug::MoveAcrossLevels => true, else is_equal)
}

/// Whether the group's capacity allows another shard besides those that are arriving.
fn has_capacity(state: &LedgerState, size: Capacity) -> bool {
    let all = || state.moves.arrivals.values().map(|arrival| arrival.size).chain([size, state.view().used()]);
    all().map(|size| size.accounts).fold(0, u64::saturating_add) <= state.capacity.accounts
        && all().map(|size| size.key_bytes).fold(0, u64::saturating_add) <= state.capacity.key_bytes
        && (size.holds == 0
            || state.capacity.holds == 0
            || all().map(|size| size.holds).fold(0, u64::saturating_add) <= state.capacity.holds)
}

/// The first host shard that cannot take its accounts from `copy`. The copy must not be in `arrivals`, or it would
/// count twice.
fn find_host_refusal(state: &LedgerState, copy: &ShardCopy) -> Option<HostRefusal> {
    let map = state.shards.map();
    let mut incoming = BTreeMap::<ShardId, usize>::new();
    for (account, host) in copy.hosts() {
        *incoming.entry(*host).or_default() += usize::from(map.shard_of(*account) != Some(*host));
    }
    // A yes vote cannot be withdrawn, so the accounts of complete copies count as present.
    let complete = || state.moves.arrivals.values().filter(|arrival| arrival.progress.state == CopyState::Complete);
    incoming.into_iter().find_map(|(host, new)| {
        let Some(list) = moved_accounts::moved_into(&state.shards, host) else {
            return Some(HostRefusal { host, reason: AccountSkipReason::NoHost, capacity: 0 });
        };
        let promised = complete().flat_map(|arrival| arrival.copy.hosts()).filter(|(_, other)| *other == host);
        let space = MOVED_PER_SHARD_LIMIT.saturating_sub(list.accounts.len() + promised.count());
        if state.moves.is_leaving(host) {
            Some(HostRefusal { host, reason: AccountSkipReason::HostMoving, capacity: 0 })
        } else {
            (new > space).then_some(HostRefusal { host, reason: AccountSkipReason::HostFull, capacity: space as u32 })
        }
    })
}

/// A piece that is being imported.
#[derive(Clone)]
pub(super) struct PieceImport {
    piece: MovePiece,
    /// The offset of the first row that is not decoded.
    offset: usize,
    /// Maps the source's user numbers to this group's.
    users: BTreeMap<UserNumber, UserNumber>,
}

impl PieceImport {
    /// Begins to import a piece if it is the next one; otherwise repeats the progress.
    pub(super) fn open(
        state: &LedgerState,
        piece: MovePiece,
        outputs: &mut Vec<ApplyOutput>,
    ) -> Option<Box<PieceImport>> {
        let progress = state.moves.arrivals.get(&arrival_key(piece.stream.id))?.progress;
        let is_next = planted!(
            Bug::ImportWithoutCursor => true,
            else (piece.stream, piece.number) == (progress.stream, progress.pieces)
        );
        if !is_next || progress.state == CopyState::Differs {
            outputs.push(mover_output(MoveOutput::Progress(progress)));
            return None;
        }
        if !has_same_format(state, piece.stream) {
            outputs
                .push(mover_output(MoveOutput::Progress(CopyProgress { state: CopyState::LevelsDiffer, ..progress })));
            return None;
        }
        Some(Box::new(PieceImport { piece, offset: 0, users: BTreeMap::new() }))
    }

    /// Performs the next step; returns `None` after the last.
    pub(super) fn step(
        mut self: Box<Self>,
        state: &mut LedgerState,
        outputs: &mut Vec<ApplyOutput>,
    ) -> Option<Box<PieceImport>> {
        if self.offset == self.piece.rows.len() {
            return self.finish(state, true, outputs);
        }
        let mut reader = Reader::new(&self.piece.rows[self.offset..]);
        let row = ShardRow::decode(&mut reader).map_err(|_| "a malformed row");
        self.offset = self.piece.rows.len() - reader.remaining();
        if row.and_then(|row| self.import(state, row)).is_ok() {
            Some(self)
        } else {
            self.finish(state, false, outputs)
        }
    }

    /// Appends a row without checking for an existing one, which would cost a page read per row. An id may therefore
    /// have several rows.
    fn import(&mut self, state: &mut LedgerState, row: ShardRow) -> Result<(), InvalidRow> {
        let id = self.piece.stream.id;
        // Rows of an account may have been read before it was skipped.
        let foreign = if id.is_account_move() { Ok(()) } else { Err("a row of another shard") };
        let copy = &mut state.moves.arrivals.get_mut(&arrival_key(id)).expect("a piece is imported into a copy").copy;
        let period = copy.period().number;
        let is_in = |account| copy.covers(state.shards.map(), account);
        let user = |number| self.users.get(&number).copied().unwrap_or(UserNumber::NONE);
        match row {
            ShardRow::User((number, name)) => {
                self.users.insert(number, state.users.number(Some(&name)));
            }
            ShardRow::Posted(row) => {
                let Some(posted) = with_sides(row.posted, is_in) else { return foreign };
                posted::import(&mut state.history, PostedRow { posted, by: user(row.by), period, ..row });
            }
            ShardRow::Outcome((txn, mut row, record))
                if is_in(txn.first) && row.outcome != Outcome::Rejected(Reason::IdConflict) =>
            {
                planted!(Bug::AccountOutcomesStay => if id.is_account_move() { return Ok(()) }, else {});
                row.by = user(row.by);
                row.period = period;
                outcomes::import(&mut state.history, txn, row, record.as_ref());
            }
            ShardRow::Transition(row) => {
                let Some(transition) = row.transition.restricted_to(is_in) else { return foreign };
                let stamp = Stamp { by: user(row.stamp.by), ..row.stamp };
                transitions::import(&mut state.history, &TransitionRow { transition, stamp, period });
            }
            ShardRow::Balances(row) if is_in(row.after.account) => {
                balances::import(&mut state.history, BalanceRow { period, ..row })
            }
            ShardRow::Replies(row) if is_in(row.txn.first) => state.replies.import(&row),
            ShardRow::Outcome(_) | ShardRow::Balances(_) | ShardRow::Replies(_) => return foreign,
            ShardRow::Table(mut row) => {
                if let Some(by) = row.user_mut() {
                    *by = user(*by);
                }
                copy.import(&mut state.shards, row, state.clock.applied)?;
            }
        }
        Ok(())
    }

    /// Counts the piece, and compares the copy with its seal, if it has one.
    fn finish(
        &self,
        state: &mut LedgerState,
        rows_are_valid: bool,
        outputs: &mut Vec<ApplyOutput>,
    ) -> Option<Box<PieceImport>> {
        let MovePiece { stream, history, seal, .. } = &self.piece;
        let id = stream.id;
        let is_account_move = stream.id.is_account_move();
        let mut arrival = state.moves.arrivals.remove(&arrival_key(id)).expect("a piece is imported into a copy");
        let Arrival { progress, copy, .. } = &mut arrival;
        let differs =
            |seal: &MoveSeal| planted!(Bug::UnequalCopyAccepted => false, else copy.summary() != seal.summary);
        progress.refusal = if is_account_move { find_host_refusal(state, copy) } else { None };
        // If an account is here already, the move was cancelled long ago.
        let is_possible = |copy: &ShardCopy| {
            if is_account_move {
                moved_accounts::may_attach(&state.shards, copy)
            } else {
                copy.hosts().iter().all(|(moved_account, _)| state.shards.locate(*moved_account).is_none())
            }
        };

        progress.state = match seal {
            _ if !rows_are_valid => CopyState::Differs,
            None => CopyState::Partial,
            Some(seal) if differs(seal) => CopyState::Differs,
            Some(_) if progress.refusal.is_some() || !is_possible(copy) => CopyState::Partial,
            // The shard and this group may both have grown since the offer.
            Some(_) if !has_capacity(state, copy.size()) || !state.shards.has_capacity_for(copy.ledgers()) => {
                CopyState::NoRoom
            }
            Some(seal) if seal.date > state.clock.date + MAX_DATE_SKEW => CopyState::DatesDiffer,
            Some(_) => CopyState::Complete,
        };

        // A yes vote cannot be withdrawn, so reserve everything that the commit will need.
        if progress.state == CopyState::Complete {
            for ledger in copy.ledgers() {
                state.shards.add_ledger(ledger);
            }
            if let Some(seal) = seal {
                adopt_fences(state, seal);
            }
        }

        progress.pieces += 1;
        progress.history = *history;
        let progress = *progress;
        state.moves.arrivals.insert(arrival_key(id), arrival);
        outputs.push(mover_output(MoveOutput::Progress(progress)));
        planted!(
            Bug::ServesUndecided => if progress.state == CopyState::Complete {
                activate_copy(state, id, Moment::default(), ShardGeneration(0))
            },
            else {}
        );
        None
    }
}

/// Adopts the source's fences. This group may have had no shard when they were set, and would otherwise admit transfers
/// into a closed period. They remain if the move is cancelled, which is harmless because their closings are accepted.
fn adopt_fences(state: &mut LedgerState, seal: &MoveSeal) {
    if planted!(Bug::FencesStay => false, else true) {
        let fences = seal.fences.iter().map(|fence| PeriodFence { before: fence.before.min(seal.date), ..*fence });
        for fence in fences {
            state.admission.fences.raise(fence);
        }
    }
}

/// Executes the source's decision, and acknowledges it. A commit without a complete copy is never acknowledged, or the
/// source would forget a move whose data is missing.
pub(super) fn end(
    state: &mut LedgerState,
    MoveEnd { id, committed, generation }: MoveEnd,
    outputs: &mut Vec<ApplyOutput>,
) {
    let known = state.shards.map().ownership(id.shard);
    if known.is_none() && !id.is_account_move() {
        return;
    }
    let arrival = state.moves.arrivals.get(&arrival_key(id));
    let copy = arrival.map(|arrival| (arrival.progress.stream.id, arrival.progress.state));
    let is_possible = || {
        !id.is_account_move()
            || arrival.is_some_and(|incoming| moved_accounts::may_attach(&state.shards, &incoming.copy))
    };
    match committed {
        Some(at) if copy == Some((id, CopyState::Complete)) && is_possible() => {
            activate_copy(state, id, at, generation)
        }
        // A repeated commit. Only this group's own moves advance a generation in its map, so the shard has arrived
        // before.
        Some(_) if known.is_some_and(|known| known.generation > id.generation) || state.moves.ended.contains(&id) => {}
        Some(_) => return,
        None if id.is_account_move() => {
            state.moves.drop_copy(id);
            state.moves.ended.insert(id);
        }
        None => {
            if copy.is_some_and(|(copied, _)| copied <= id) {
                state.moves.drop_copy(id);
            }
            let last = state.moves.cancelled.entry(id.shard).or_insert(id);
            *last = id.max(*last);
        }
    }
    outputs.push(mover_output(MoveOutput::Ended(id)));
}

/// Makes a complete copy serve. For a move of accounts, `source_generation` is the greatest generation of the shards
/// that they have left.
fn activate_copy(state: &mut LedgerState, id: MoveId, at: Moment, source_generation: ShardGeneration) {
    let arrival = state.moves.arrivals.remove(&arrival_key(id)).expect("only a copy becomes a shard");
    assert_eq!(arrival.progress.state, CopyState::Complete, "only a complete copy becomes a shard");
    if id.is_account_move() {
        moved_accounts::attach(&mut state.shards, id, &arrival.copy, source_generation, state.clock.applied);
        state.moves.ended.insert(id);
    } else {
        moves::attach(&mut state.shards, arrival.copy, ShardGeneration(id.generation.0 + 1));
        state.moves.cancelled.remove(&id.shard);
    }

    state.clock.date = state.clock.date.max(at.date);
    let timestamp = planted!(
        Bug::ArrivalNotRaised => state.clock.last,
        Bug::RaisedToFreeze => super::planted::newest_posting(state),
        else at.timestamp
    );
    // Changes after the arrival must sort after the move, and so after all changes at the source.
    state.clock.observe(timestamp);
    state.clock.moved = state.clock.last;
}
