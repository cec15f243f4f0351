//! Exports a moving shard, or moving accounts, in rounds and pieces, while the ledger keeps applying entries.
//!
//! A round has the history rows added since the previous round, and the table rows that have changed. So a round that
//! begins while the shard is frozen completes the copy. A [shared scan](super::shared_scan) reads the history for all
//! exports.

use std::collections::BTreeSet;
use std::fmt;

use drachma_protocol::ids::{AccountId, GroupId};
use drachma_protocol::message::moves::{
    DeparturePhase, HistoryCursor, MovePiece, MoveSeal, PieceRequest, PieceResponse, StreamId,
};
use drachma_protocol::planted::planted;
use drachma_protocol::time::{Date, Span};
use drachma_protocol::wire::codec::Encode;

use super::shared_scan::{ExportBacklog, RowSelection};
use crate::collections::table::PARTS;
use crate::moves::ShardRow;
use crate::shards::copy::ShardDiff;
use crate::shards::moved_accounts;
use crate::shards::moves::MovePayload;
use crate::state::LedgerState;
use crate::users::UserNumber;

/// Size of a piece in bytes: about two milliseconds of the target's time. Its last rows may exceed that.
const PIECE_BYTES: usize = 32 * 1024;

/// Ledgers with small tables, as in the simulator, have smaller pieces, but not below this size.
const SMALLEST_PIECE: usize = 1024;

/// Rows after which a piece is sent even if it is not full, so that the target's log shows the progress.
const EXAMINED_LIMIT: u64 = 256 * 1024;

/// A transaction that is in doubt for this long may be waiting for a group that is down. A handover would then disturb
/// clients without being able to finish.
const LONG_IN_DOUBT: Span = Span::from_millis(1_000);

/// Makes the pieces of one stream.
#[derive(Clone)]
pub struct MoveExport {
    stream: StreamId,
    number: u64,
    piece_bytes: usize,
    /// The position up to which the history has been put into pieces.
    history: HistoryCursor,
    backlog: ExportBacklog,
    replies: u64,
    changes: ShardDiff,
    round: Option<Round>,
    /// The rows of the next piece, the users that they have named, and the rows examined for it.
    rows: Vec<u8>,
    users: BTreeSet<UserNumber>,
    examined: u64,
}

/// Why a piece is not complete yet.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum PieceNotReady {
    /// It needs more steps.
    Steps,
    /// It waits for rows from the shared scan.
    Rows,
}

/// The state at which a round began.
#[derive(Clone, Copy)]
struct Round {
    history: HistoryCursor,
    replies: u64,
    /// The attempt in which the shard was frozen, if it was.
    frozen: Option<u64>,
    date: Date,
    waits_for: Option<GroupId>,
}

impl MoveExport {
    /// An export for the first request of a stream. `parts` is the number of parts of the ledger's tables.
    pub fn new(PieceRequest { stream, history }: PieceRequest, parts: usize) -> MoveExport {
        let piece_bytes = (PIECE_BYTES * parts / PARTS).max(SMALLEST_PIECE);
        MoveExport {
            stream,
            number: 0,
            piece_bytes,
            history,
            backlog: ExportBacklog::new(stream, RowSelection::Shard(stream.id.shard), piece_bytes, parts),
            replies: 0,
            changes: ShardDiff::default(),
            round: None,
            rows: Vec::new(),
            users: BTreeSet::new(),
            examined: 0,
        }
    }

    pub fn stream(&self) -> StreamId {
        self.stream
    }

    /// Its unsent history rows, which the shared scan fills.
    pub fn backlog(&mut self) -> &mut ExportBacklog {
        &mut self.backlog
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
        let payload = state.moves.payload(self.stream.id);
        if let MovePayload::Accounts(all) = payload {
            self.backlog.select(all.iter().map(|moving| moving.account));
        }
        self.history = self.history.latest(moved_accounts::history_start(&state.shards, payload));

        let frozen = match state.moves.departures[&self.stream.id].phase {
            DeparturePhase::Frozen(attempt) => Some(attempt),
            _ => None,
        };
        if let Some(manifest) = self.changes.begin(&mut state.shards, payload, frozen.is_some()) {
            ShardRow::Table(manifest).encode(&mut self.rows);
        }
        self.backlog.begin_round(self.history, state.history.end(), frozen.is_some());

        let date = state.clock.date;
        let oldest = state.commits.in_progress_at(&state.shards, payload).min();
        let waits_for = oldest.filter(|(since, _)| date.since(*since) > LONG_IN_DOUBT).map(|(_, group)| group);
        self.round =
            Some(Round { history: state.history.end(), replies: state.replies.end(), frozen, date, waits_for });
    }

    /// Reads about `rows` more rows on this thread, without the shared scan. Returns the next piece once it is
    /// complete.
    ///
    /// # Panics
    /// If no round has begun.
    pub fn advance(&mut self, state: &LedgerState, rows: usize) -> Option<PieceResponse> {
        self.backlog.read_alone(&state.history, rows as u64);
        self.next_piece(state, rows).ok()
    }

    /// Takes at most `steps` steps towards the next piece, and returns it once it is complete. May be called within an
    /// entry.
    pub fn next_piece(&mut self, state: &LedgerState, mut steps: usize) -> Result<PieceResponse, PieceNotReady> {
        let round = self.round.expect("pieces belong to a round");
        let mut is_done = false;
        while !is_done && self.rows.len() < self.piece_bytes && self.examined < EXAMINED_LIMIT {
            steps = steps.checked_sub(1).ok_or(PieceNotReady::Steps)?;
            if self.history.rows_until(round.history) > 0 {
                self.next_segment(state)?;
            } else {
                is_done = !self.step(state, &round);
            }
        }

        // Only the last piece of a round that began frozen has a seal, because only then is the copy final.
        let seal = if is_done { round.frozen } else { None };
        let fences = || state.admission.fences.all();
        let seal = seal.map(|attempt| MoveSeal {
            attempt,
            date: round.date,
            summary: self.changes.summary(),
            fences: fences(),
        });
        let rows = std::mem::take(&mut self.rows).into();
        let piece = MovePiece {
            stream: self.stream,
            number: self.number,
            rows,
            history: self.history,
            seal: seal.map(Box::new),
        };

        self.number += 1;
        self.examined = 0;
        self.round = if is_done { None } else { Some(round) };
        self.users.clear();
        let rows_left = (self.history.rows_until(round.history) + self.changes.rows_left()).max(u64::from(!is_done));
        Ok(PieceResponse { piece, rows_left, waits_for: round.waits_for })
    }

    /// Adds the next rows of the history. They may be newer than the round, which does no harm: a frozen shard has
    /// none.
    fn next_segment(&mut self, state: &LedgerState) -> Result<(), PieceNotReady> {
        let segment = self.backlog.pop().ok_or(PieceNotReady::Rows)?;
        for user in segment.users {
            self.add_user(state, user);
        }
        self.rows.extend_from_slice(&segment.rows);
        self.examined += self.history.rows_until(segment.end);
        self.history = segment.end;
        Ok(())
    }

    /// Examines the next stored reply, or row of the tables. Returns false at the end of the round.
    fn step(&mut self, state: &LedgerState, round: &Round) -> bool {
        self.examined += 1;
        if let Some((row, next)) = state.replies.next(self.replies).filter(|(_, next)| *next <= round.replies) {
            self.replies = next;
            if planted!(Bug::RepliesStay => false, else !row.replies.is_empty() && self.is_moving(state, row.txn.first))
            {
                ShardRow::Replies(row.clone()).encode(&mut self.rows);
            }
        } else if self.changes.rows_left() == 0 {
            return false;
        } else if let Some(mut row) = self.changes.step() {
            if let Some(by) = row.user_mut() {
                self.add_user(state, *by);
            }
            ShardRow::Table(row).encode(&mut self.rows);
        }
        true
    }

    fn is_moving(&self, state: &LedgerState, account: AccountId) -> bool {
        planted!(Bug::AccountRepliesStay => if self.stream.id.is_account_move() { return false }, else {});
        state.moves.payload(self.stream.id).has(&state.shards, account)
    }

    /// Adds the name of a user to the piece, unless the piece already contains it.
    fn add_user(&mut self, state: &LedgerState, user: UserNumber) {
        if let Some(name) = state.users.name(user)
            && self.users.insert(user)
        {
            ShardRow::User((user, name.clone())).encode(&mut self.rows);
        }
    }
}

/// Shows what distinguishes two exports of the same ledger.
impl fmt::Debug for MoveExport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut text = f.debug_struct("Export");
        text.field("stream", &self.stream).field("number", &self.number).field("history", &self.history);
        text.field("round", &self.round.map(|round| (round.history, round.frozen)));
        text.field("backlog", &self.backlog).field("examined", &self.examined).field("changes", &self.changes).finish()
    }
}
