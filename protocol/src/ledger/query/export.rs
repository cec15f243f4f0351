//! Exports a moving shard in rounds and pieces, while the ledger keeps applying entries.
//!
//! A round has the rows that the history has got since the last one, and the rows of the tables that have changed. So a
//! round that begins while the shard is frozen completes the copy.

use std::collections::BTreeSet;
use std::fmt;

use crate::collections::table::PARTS;
use crate::ids::{AccountId, GroupId, TxnId};
use crate::ledger::history::outcomes::OutcomeRow;
use crate::ledger::moves::ShardRow;
use crate::ledger::replies::Position;
use crate::ledger::shards::copy::{Changes, TableRow};
use crate::ledger::shards::moves::with_sides;
use crate::ledger::state::LedgerState;
use crate::ledger::users::UserNumber;
use crate::message::moves::{DeparturePhase, HistoryCursor, Piece, Pull, Pulled, Seal, StreamId};
use crate::model::OPERATIONS_LIMIT;
use crate::planted::{Bug, planted};
use crate::time::{Date, Span};
use crate::wire::codec::Encode;

/// Size of a piece in bytes: about two milliseconds of the target's time. Its last rows may exceed that.
const PIECE_BYTES: usize = 32 * 1024;

/// Ledgers with small tables, as in the simulator, have smaller pieces, but not below this size.
const SMALLEST_PIECE: usize = 1024;

/// Rows after which a piece is sent even if it is not full, so that the target's log shows the progress.
const EXAMINED_LIMIT: usize = 256 * 1024;

/// What has been in doubt for this long may wait for a group that is down, so an attempt would stop writes in vain.
const LONG_IN_DOUBT: Span = Span::from_millis(1_000);

/// Makes the pieces of one stream.
#[derive(Clone)]
pub struct Export {
    stream: StreamId,
    /// The number of the next piece.
    number: u64,
    piece_bytes: usize,
    history: HistoryCursor,
    /// The outcome at the cursor, once it is decoded.
    outcome: Option<(TxnId, OutcomeRow)>,
    replies: Position,
    changes: Changes,
    round: Option<Round>,
    /// The rows of the next piece, the users that they have named, and the rows examined for it.
    rows: Vec<u8>,
    users: BTreeSet<UserNumber>,
    examined: usize,
}

/// The state at which a round began.
#[derive(Clone, Copy)]
struct Round {
    history: HistoryCursor,
    replies: Position,
    /// The attempt in which the shard was frozen, if it was.
    frozen: Option<u64>,
    date: Date,
    waits_for: Option<GroupId>,
}

impl Export {
    /// An export for the first pull of a stream. `parts` is that of the ledger's tables.
    pub fn new(Pull { stream, history }: Pull, parts: usize) -> Export {
        Export {
            stream,
            number: 0,
            piece_bytes: (PIECE_BYTES * parts / PARTS).max(SMALLEST_PIECE),
            history,
            outcome: None,
            replies: Position::default(),
            changes: Changes::default(),
            round: None,
            rows: Vec::new(),
            users: BTreeSet::new(),
            examined: 0,
        }
    }

    /// Its stream.
    pub fn stream(&self) -> StreamId {
        self.stream
    }

    /// Whether a round has begun, and its last piece is not made yet.
    pub fn is_in_round(&self) -> bool {
        self.round.is_some()
    }

    /// Whether its move is undecided, so that the shard is here.
    pub fn is_wanted(&self, state: &LedgerState) -> bool {
        state.moves.departures.get(&self.stream.id).is_some_and(|departure| !departure.phase.is_decided())
    }

    pub(crate) fn begin_round(&mut self, state: &mut LedgerState) {
        assert!(self.round.is_none() && self.is_wanted(state), "a round follows the last one, while the shard is here");
        let shard = self.stream.id.shard;
        self.changes.begin(&mut state.shards, shard);
        // Older outcomes count, too: a group records an id only once, even if its shard comes twice.
        let since = state.shards.own().since(shard).expect("the shard is here");
        self.history.posted = self.history.posted.max(since.posted);
        self.history.balances = self.history.balances.max(since.balances);
        let frozen = match state.moves.departures[&self.stream.id].phase {
            DeparturePhase::Frozen(attempt) => Some(attempt),
            _ => None,
        };
        let date = state.clock.date;
        let oldest = state.commits.in_progress_at(&state.shards, shard).min();
        let waits_for = oldest.filter(|(since, _)| date.since(*since) > LONG_IN_DOUBT).map(|(_, group)| group);
        self.round =
            Some(Round { history: state.history.end(), replies: state.replies.end(), frozen, date, waits_for });
    }

    /// Examines about `rows` more rows. Returns the next piece once it is complete. May be called within an entry.
    ///
    /// # Panics
    /// If no round has begun.
    pub fn go_on(&mut self, state: &LedgerState, rows: usize) -> Option<Pulled> {
        let round = self.round.expect("pieces belong to a round");
        let until = self.examined + rows;
        let mut is_done = false;
        while !is_done && self.rows.len() < self.piece_bytes && self.examined < EXAMINED_LIMIT {
            if self.examined >= until {
                return None;
            }
            is_done = !self.step(state, &round);
        }
        let seal = round.frozen.filter(|_| is_done);
        let seal = seal.map(|attempt| Seal { attempt, date: round.date, summary: self.changes.summary() });
        let rows = std::mem::take(&mut self.rows).into();
        let piece = Piece { stream: self.stream, number: self.number, rows, history: self.history, seal };
        (self.number, self.examined, self.round) = (self.number + 1, 0, Some(round).filter(|_| !is_done));
        self.users.clear();
        let (at, end) = (self.history, round.history);
        let history = [(at.posted, end.posted), (at.outcomes, end.outcomes), (at.balances, end.balances)];
        let left: u64 = history.into_iter().map(|(at, end)| end.saturating_sub(at)).sum();
        let rows_left = (left + self.changes.rows_left()).max(u64::from(!is_done));
        Some(Pulled { piece, rows_left, waits_for: round.waits_for })
    }

    /// Examines the next row, or those of the next transaction. Returns false at the end of the round.
    fn step(&mut self, state: &LedgerState, round: &Round) -> bool {
        self.examined += 1;
        if self.next_outcome(state, round) {
            return true;
        }
        if self.history.posted < round.history.posted {
            self.next_postings(state, round);
        } else if self.history.balances < round.history.balances {
            let row = state.history.balances().at(self.history.balances);
            self.history.balances += 1;
            if self.has(state, row.after.account) {
                ShardRow::Balances(row).encode(&mut self.rows);
            }
        } else if let Some((row, next)) = state.replies.next(self.replies).filter(|(_, next)| *next <= round.replies) {
            self.replies = next;
            if planted!(Bug::RepliesStay => false, else self.has(state, row.0.first)) {
                ShardRow::Replies(row.clone()).encode(&mut self.rows);
            }
        } else if self.changes.rows_left() == 0 {
            return false;
        } else if let Some(row) = self.changes.step() {
            if let TableRow::Pending((_, row)) = &row {
                self.name(state, row.by);
            }
            ShardRow::Table(row).encode(&mut self.rows);
        }
        true
    }

    /// Examines the next outcome, if it was recorded before the next posted transfer. Returns whether there was one.
    fn next_outcome(&mut self, state: &LedgerState, round: &Round) -> bool {
        if self.history.outcomes >= round.history.outcomes {
            return false;
        }
        let (txn, row) = *self.outcome.get_or_insert_with(|| state.history.outcomes().at(self.history.outcomes));
        if row.posted > self.history.posted {
            return false;
        }
        (self.outcome, self.history.outcomes) = (None, self.history.outcomes + 1);
        if planted!(Bug::OutcomesStay => false, else self.has(state, txn.first)) {
            self.name(state, row.by);
            ShardRow::Outcome((txn, row)).encode(&mut self.rows);
        }
        true
    }

    /// Examines the next posted transfer. Those of a transaction and their outcomes stay in one piece, because a search
    /// for an id expects them side by side.
    fn next_postings(&mut self, state: &LedgerState, round: &Round) {
        let log = state.history.posted();
        let mut row = log.at(self.history.posted);
        let transaction = row.posted.transaction;
        loop {
            self.history.posted += 1;
            if let Some(posted) = with_sides(row.posted, |account| self.has(state, account)) {
                self.name(state, row.by);
                ShardRow::Posted((posted, row.by)).encode(&mut self.rows);
            }
            if transaction.is_none() {
                return;
            }
            let next = (self.history.posted < round.history.posted).then(|| log.at(self.history.posted));
            let Some(next) = next.filter(|next| next.posted.transaction == transaction) else { break };
            (row, self.examined) = (next, self.examined + 1);
        }
        self.examined += (0..=OPERATIONS_LIMIT).take_while(|_| self.next_outcome(state, round)).count();
    }

    fn has(&self, state: &LedgerState, account: AccountId) -> bool {
        state.shards.map().shard_of(account) == Some(self.stream.id.shard)
    }

    /// Adds the name of a user to the piece, unless it has it.
    fn name(&mut self, state: &LedgerState, user: UserNumber) {
        if let Some(name) = state.users.name(user).filter(|_| self.users.insert(user)) {
            ShardRow::User((user, name.clone())).encode(&mut self.rows);
        }
    }
}

/// Shows what distinguishes two exports of the same ledger.
impl fmt::Debug for Export {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut text = f.debug_struct("Export");
        text.field("stream", &self.stream).field("number", &self.number).field("history", &self.history);
        text.field("round", &self.round.map(|round| (round.history, round.frozen)));
        text.field("examined", &self.examined).field("changes", &self.changes).finish()
    }
}
