//! Applies move commands at the target: starts the copy, imports its pieces, and executes the decision.

use std::collections::BTreeMap;

use super::departure::output;
use crate::ids::{MoveId, Term};
use crate::ledger::history::posted::PostedRow;
use crate::ledger::moves::{Arrival, ShardRow, may_arrive};
use crate::ledger::section::Fault;
use crate::ledger::shards::copy::{ShardCopy, TableRow};
use crate::ledger::shards::moves::{self, with_sides};
use crate::ledger::state::LedgerState;
use crate::ledger::users::UserNumber;
use crate::message::command::Capacity;
use crate::message::moves::{CopyProgress, CopyState, HistoryCursor, MoveEnd, MoveOutput, Offer, Piece, Seal};
use crate::message::output::Output;
use crate::model::{Outcome, Reason};
use crate::planted::{Bug, planted};
use crate::time::{Date, Span};
use crate::wire::codec::{Decode, Reader};

/// How far the source's date may be ahead of this group's. The target takes it over, so that the dates of a shard never go
/// back (hazard G23); if it were further ahead, pending transfers of other shards would expire early.
const DATES_WITHIN: Span = Span::from_millis(1_000);

/// Begins a copy, continues one with another stream, or repeats its progress.
pub(super) fn expect(state: &mut LedgerState, Offer { stream, size }: Offer, outputs: &mut Vec<Output>) {
    if state.moves.is_closed {
        return; // The source cancels the move once it knows.
    }
    let (id, shard) = (stream.id, stream.id.shard);
    let is_cancelled = state.moves.cancelled.get(&shard).is_some_and(|cancelled| id <= *cancelled);
    let before = state.moves.arrivals.get(&shard).map(|arrival| (arrival.progress, arrival.copy.since()));
    if !may_arrive(&state.shards, id) || is_cancelled || before.is_some_and(|(before, _)| stream < before.stream) {
        return;
    }
    let (target, history) = (state.shards.group(), HistoryCursor::default());
    let fresh = CopyProgress { stream, target, pieces: 0, history, state: CopyState::Partial };
    let (progress, since) = match before {
        Some((before, _))
            if before.stream == stream || (before.stream.id == id && before.state == CopyState::Differs) =>
        {
            return outputs.push(output(MoveOutput::Progress(CopyProgress { stream, ..before })));
        }
        // The new leader has no image of what was sent, so the tables are copied again. The history is the same.
        Some((before, since)) if before.stream.id == id => (CopyProgress { history: before.history, ..fresh }, since),
        // A later move shows that the one before was cancelled.
        _ => (fresh, state.history.end()),
    };
    let is_new = before.is_none_or(|(before, _)| before.stream.id != id);
    state.moves.drop_copy(shard);
    if is_new && !has_room(state, size) {
        return outputs.push(output(MoveOutput::Progress(CopyProgress { state: CopyState::NoRoom, ..fresh })));
    }
    let copy = ShardCopy::new(&state.shards, shard, since);
    state.moves.arrivals.insert(shard, Arrival { progress, size, copy });
    outputs.push(output(MoveOutput::Progress(progress)));
}

/// Whether the group's capacity allows another shard besides those that are arriving.
fn has_room(state: &LedgerState, size: Capacity) -> bool {
    let all = || state.moves.arrivals.values().map(|arrival| arrival.size).chain([size, state.view().used()]);
    all().map(|size| size.accounts).fold(0, u64::saturating_add) <= state.capacity.accounts
        && all().map(|size| size.key_bytes).fold(0, u64::saturating_add) <= state.capacity.key_bytes
}

/// A piece that is being imported.
#[derive(Clone)]
pub(super) struct Importing {
    piece: Piece,
    /// The offset of the first row that is not decoded.
    at: usize,
    /// This group's number for each of the source's.
    users: BTreeMap<UserNumber, UserNumber>,
}

impl Importing {
    /// Begins to import a piece if it is the next one; otherwise repeats the progress.
    pub(super) fn open(state: &LedgerState, piece: Piece, outputs: &mut Vec<Output>) -> Option<Box<Importing>> {
        let progress = state.moves.arrivals.get(&piece.stream.id.shard)?.progress;
        let is_next = planted!(Bug::ImportWithoutCursor => true, else (piece.stream, piece.number) == (progress.stream, progress.pieces));
        if !is_next || progress.state == CopyState::Differs {
            outputs.push(output(MoveOutput::Progress(progress)));
            return None;
        }
        Some(Box::new(Importing { piece, at: 0, users: BTreeMap::new() }))
    }

    /// Performs the next step; returns `None` after the last.
    pub(super) fn go_on(
        mut self: Box<Self>,
        state: &mut LedgerState,
        outputs: &mut Vec<Output>,
    ) -> Option<Box<Importing>> {
        if self.at == self.piece.rows.len() {
            return self.finish(state, true, outputs);
        }
        let mut reader = Reader::new(&self.piece.rows[self.at..]);
        let row = ShardRow::decode(&mut reader).map_err(|_| "a malformed row");
        self.at = self.piece.rows.len() - reader.remaining();
        if row.and_then(|row| self.import(state, row)).is_ok() {
            Some(self)
        } else {
            self.finish(state, false, outputs)
        }
    }

    /// Appends a row. Nothing is looked up, because an id may have several rows (hazard G30).
    fn import(&mut self, state: &mut LedgerState, row: ShardRow) -> Result<(), Fault> {
        const FOREIGN: Fault = "a row of another shard";
        let shard = self.piece.stream.id.shard;
        let is_in = |account| state.shards.map().shard_of(account) == Some(shard);
        let user = |number| self.users.get(&number).copied().unwrap_or(UserNumber::NONE);
        match row {
            ShardRow::User((number, name)) => drop(self.users.insert(number, state.users.number(Some(&name)))),
            ShardRow::Posted(row) => {
                let posted = with_sides(row.posted, is_in).ok_or(FOREIGN)?;
                state.history.import_posted(PostedRow { posted, by: user(row.by), ..row });
            }
            ShardRow::Outcome((txn, mut row))
                if is_in(txn.first) && row.outcome != Outcome::Rejected(Reason::IdConflict) =>
            {
                row.by = user(row.by);
                state.history.import_outcome(txn, row);
            }
            ShardRow::Balances(row) if is_in(row.after.account) => state.history.import_balances(row),
            ShardRow::Replies((txn, replies)) if is_in(txn.first) => state.replies.import(txn, &replies),
            ShardRow::Outcome(_) | ShardRow::Balances(_) | ShardRow::Replies(_) => return Err(FOREIGN),
            ShardRow::Table(mut row) => {
                if let TableRow::Pending((_, row)) = &mut row {
                    row.by = user(row.by);
                }
                let arrival = state.moves.arrivals.get_mut(&shard).expect("a piece is imported into a copy");
                arrival.copy.import(&mut state.shards, row, state.clock.applied)?;
            }
        }
        Ok(())
    }

    /// Counts the piece, and compares the copy with its seal, if it has one.
    fn finish(&self, state: &mut LedgerState, is_sound: bool, outputs: &mut Vec<Output>) -> Option<Box<Importing>> {
        let Piece { stream, history, seal, .. } = &self.piece;
        let shard = stream.id.shard;
        let mut arrival = state.moves.arrivals.remove(&shard).expect("a piece is imported into a copy");
        let Arrival { progress, copy, .. } = &mut arrival;
        let differs = |seal: &Seal| planted!(Bug::UnequalCopyAccepted => false, else copy.summary() != seal.summary);
        progress.state = match seal {
            _ if !is_sound => CopyState::Differs,
            None => CopyState::Partial,
            Some(seal) if differs(seal) => CopyState::Differs,
            // The shard and this group may both have grown since the offer.
            Some(_) if !has_room(state, copy.size()) || !state.shards.has_room_for(copy.ledgers()) => CopyState::NoRoom,
            Some(seal) if seal.date > state.clock.date + DATES_WITHIN => CopyState::DatesDiffer,
            Some(_) => CopyState::Complete,
        };
        if progress.state == CopyState::Complete {
            copy.ledgers().for_each(|ledger| state.shards.add_ledger(ledger)); // The yes cannot be taken back.
        }
        (progress.pieces, progress.history) = (progress.pieces + 1, *history);
        let progress = *progress;
        state.moves.arrivals.insert(shard, arrival);
        outputs.push(output(MoveOutput::Progress(progress)));
        planted!(
            Bug::ServesUndecided => if progress.state == CopyState::Complete { arrive(state, stream.id, Date(0)) },
            else {}
        );
        None
    }
}

/// Carries out the source's decision, and acknowledges it. A commit without a complete copy is never acknowledged (hazard
/// S11).
pub(super) fn end(state: &mut LedgerState, MoveEnd { id, committed }: MoveEnd, outputs: &mut Vec<Output>) {
    let Some(known) = state.shards.map().ownership(id.shard) else { return };
    let copy = state.moves.arrivals.get(&id.shard).map(|arrival| (arrival.progress.stream.id, arrival.progress.state));
    match committed {
        Some(date) if copy == Some((id, CopyState::Complete)) => arrive(state, id, date),
        // Only this group's own moves raise a term in its map, so it has had the shard since.
        Some(_) if known.term > id.term => {}
        Some(_) => return,
        None => {
            if copy.is_some_and(|(copied, _)| copied <= id) {
                state.moves.drop_copy(id.shard);
            }
            let last = state.moves.cancelled.entry(id.shard).or_insert(id);
            *last = id.max(*last);
        }
    }
    outputs.push(output(MoveOutput::Ended(id)));
}

fn arrive(state: &mut LedgerState, id: MoveId, date: Date) {
    let arrival = state.moves.arrivals.remove(&id.shard).expect("only a copy becomes a shard");
    assert_eq!(arrival.progress.state, CopyState::Complete, "only a complete copy becomes a shard");
    moves::put(&mut state.shards, arrival.copy, Term(id.term.0 + 1));
    state.moves.cancelled.remove(&id.shard);
    state.clock.date = state.clock.date.max(date);
}
