//! Turns the changes of a backup into the pieces of one move for each shard. The source of these moves is
//! [`GroupId::NONE`].
//!
//! Every account goes to its birth shard. The pieces depend only on the changes, so a restore that was interrupted
//! makes the same ones again, and leaves out those that the cluster has. Each piece carries a hash of all rows up to
//! it, which the target repeats in its progress: the seal covers only the tables, and this covers the history.
//!
//! The *cut* is the timestamp up to which changes are restored. The *seal* is the summary in a shard's last piece,
//! against which the target checks its copy.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::history::balances::{AccountTotals, BalanceCause, BalanceChange, BalanceRow};
use super::history::outcomes::OutcomeRow;
use super::history::posted::{PostedRow, with_sides};
use super::history::row_owners::OwnershipPeriod;
use super::history::transitions::TransitionRow;
use super::moves::ShardRow;
use super::shards::Shards;
use super::shards::accounts::AccountRowStatus;
use super::shards::copy::{ShardCopy, TableRow};
use super::shards::key_changes::KeyChangeRow;
use super::shards::pending::PendingRow;
use super::users::{Stamp, UserNumber, Users};
use crate::format::FORMAT;
use crate::ids::{AccountId, GroupId, MoveId, ShardGeneration, ShardId, Slot, TransferId};
use crate::message::command::Capacity;
use crate::message::moves::{HistoryCursor, MoveEnd, MoveOffer, MovePiece, MoveSeal, StreamId};
use crate::model::{
    Account, BalancesAt, Change, ChangeContent, Flags, Key, OutcomeChange, PendingState, PendingTransfer, PeriodFence,
    PostedTransfer, Posting, PostingKind, Transfer, Transition, UserName, Value,
};
use crate::placement::layout::Layout;
use crate::placement::map::ShardMap;
use crate::planted::{Bug, planted};
use crate::stream::Replay;
use crate::time::{Date, Moment, Timestamp};
use crate::wire::codec::Encode;

/// Size of a piece in bytes. The rows of its last transaction may exceed that.
const PIECE_BYTES: usize = 32 * 1024;

/// Makes the pieces of all shards: first the history, transaction by transaction, then the tables, shard by shard.
pub struct Restore {
    /// A map in which no group owns a shard. It only locates accounts and keys.
    map: ShardMap,
    cut: Timestamp,
    /// The latest date so far.
    date: Date,
    users: Users,
    streams: Vec<ShardStream>,
    /// The shards whose next piece is full.
    full: BTreeSet<ShardId>,
    ready: Vec<MovePiece>,
}

/// The stream of one shard.
#[derive(Clone, Default)]
struct ShardStream {
    /// The number of finished pieces, and the hash of their rows.
    pieces: u64,
    hash: u64,
    /// The rows of the next piece, and the users that they have named.
    rows: Vec<u8>,
    users: BTreeSet<UserNumber>,
}

/// One shard's part of the state at the cut.
pub struct ShardTables<'a> {
    shard: ShardId,
    accounts: Vec<(&'a Account, AccountRowStatus)>,
    holds: Vec<(PendingTransfer, Option<&'a UserName>)>,
    keys: Vec<(&'a Key, &'a Value)>,
    outcome_sum: u128,
    /// The closing dates of all ledgers. A closing that was not recorded leaves no fence.
    fences: Arc<[PeriodFence]>,
}

/// The backup contains a row that a shard cannot accept.
#[derive(Clone, Copy, Debug, Eq, PartialEq, thiserror::Error)]
#[error("the backup cannot be restored: shard {0} would have {1}")]
pub struct RestoreError(ShardId, &'static str);

impl Restore {
    /// A restore of all changes below `cut`.
    ///
    /// # Panics
    /// If the layout is invalid.
    pub fn new(layout: &Layout, cut: Timestamp) -> Restore {
        Restore {
            map: ShardMap::new(layout.clone(), vec![GroupId::NONE; layout.shards()]),
            cut,
            date: Date(0),
            users: Users::default(),
            streams: vec![ShardStream::default(); layout.shards()],
            full: BTreeSet::new(),
            ready: Vec::new(),
        }
    }

    /// The offer that begins the copy of a shard, or asks for its progress. The target checks the size when it gets the
    /// seal. The pieces have the format version of a new cluster, whatever the backup's version.
    pub fn offer(shard: ShardId) -> MoveOffer {
        let id = MoveId { shard, generation: ShardGeneration(1), source: GroupId::NONE, ..MoveId::default() };
        MoveOffer { stream: StreamId { id, format_version: FORMAT, ..StreamId::default() }, size: Capacity::ZERO }
    }

    /// The decision that puts a shard's complete copy into service. Send none before all copies are complete.
    pub fn end(&self, shard: ShardId) -> MoveEnd {
        let committed = Some(Moment { date: self.date, timestamp: self.cut });
        MoveEnd { id: Restore::offer(shard).stream.id, committed, generation: ShardGeneration(0) }
    }

    /// The pieces that were finished since the last call, in order for each shard.
    pub fn pieces(&mut self) -> Vec<MovePiece> {
        std::mem::take(&mut self.ready)
    }

    /// Adds the history of a transaction. `books` are those right after it.
    pub fn add(&mut self, transaction: &[Change], books: &Replay) {
        self.add_history(transaction, |id| books.account(id));
    }

    /// Divides the books at the cut among the shards. Pass each part to [`seal`](Restore::seal).
    pub fn tables<'a>(&self, books: &'a Replay) -> Vec<ShardTables<'a>> {
        let accounts = books.accounts().map(|account| (account, books.has_posted(account.id)));
        self.divide(accounts, books.holds(), &books.keys, books.outcome_sum())
    }

    /// Adds the history of a transaction. `after` returns an account as it is right after it.
    pub(crate) fn add_history<'a>(&mut self, transaction: &[Change], after: impl Fn(AccountId) -> Option<&'a Account>) {
        let Some(first) = transaction.first() else { return };
        let stamp = Stamp::new(first.at, self.users.number(first.by.as_ref()), first.txn);
        self.date = self.date.max(stamp.date);
        for change in transaction {
            match &change.what {
                ChangeContent::Posted(posting) => self.add_posting(posting, stamp),
                ChangeContent::Outcome(decided) => self.add_outcome(decided, stamp),
                ChangeContent::Transition(transition) => {
                    for shard in self.shards_of(transition.accounts()) {
                        let Some(transition) = transition.restricted_to(self.is_in(shard)) else { continue };
                        self.push(
                            shard,
                            stamp.by,
                            &ShardRow::Transition(TransitionRow { transition, stamp, period: 0 }),
                        );
                    }
                }
                ChangeContent::Key(_) => {}
            }
        }
        for row in balance_rows(transaction, after, stamp) {
            let Some(shard) = self.map.shard_of(row.after.account) else { continue };
            self.push(shard, UserNumber::NONE, &ShardRow::Balances(row));
        }
        // Cut pieces only between transactions. Lookups expect a transaction's postings right before its outcome, so no
        // other shard's piece may come between them.
        self.finish_full();
    }

    fn add_posting(&mut self, &Posting { transfer, sides, kind }: &Posting, stamp: Stamp) {
        let transaction = (kind == PostingKind::Within).then_some(stamp.txn);
        let whole = PostedTransfer { transfer, sides, posted_at: stamp.date, transaction };
        let is_outcome = kind == PostingKind::Alone;
        let lead = stamp.moment().lead();
        for shard in self.shards_of([transfer.debit, transfer.credit]) {
            let Some(posted) = with_sides(whole, self.is_in(shard)) else { continue };
            self.push(
                shard,
                stamp.by,
                &ShardRow::Posted(PostedRow { posted, is_outcome, by: stamp.by, period: 0, lead }),
            );
        }
    }

    fn add_outcome(&mut self, decided: &OutcomeChange, stamp: Stamp) {
        let Some(shard) = self.map.shard_of(decided.id.first) else { return };
        let row = OutcomeRow {
            digest: decided.digest.unwrap_or_default(),
            matches_any: decided.digest.is_none(),
            outcome: decided.outcome,
            at: stamp.moment(),
            within: Some(stamp.txn).filter(|whole| *whole != decided.id),
            posted: 0,
            records: 0,
            by: stamp.by,
            is_pinned: false,
            period: 0,
            blame: decided.blame,
            footprint: None,
        };
        self.push(shard, stamp.by, &ShardRow::Outcome((decided.id, row, decided.record.clone())));
    }

    /// Divides the state at the cut among the shards. Each account comes with whether it has a posting.
    pub(crate) fn divide<'a>(
        &self,
        accounts: impl Iterator<Item = (&'a Account, bool)>,
        holds: impl Iterator<Item = (&'a PendingTransfer, Option<&'a UserName>)>,
        keys: &'a BTreeMap<Key, Value>,
        outcome_sum: u128,
    ) -> Vec<ShardTables<'a>> {
        let empty = |shard| {
            let outcome_sum = if shard == 0 { outcome_sum } else { 0 };
            ShardTables {
                shard: ShardId(shard),
                accounts: vec![],
                holds: vec![],
                keys: vec![],
                outcome_sum,
                fences: Arc::default(),
            }
        };
        let mut all: Vec<_> = (0..self.streams.len() as u16).map(empty).collect();

        let mut fences = Vec::new();
        for (account, has_posted) in accounts {
            let before = account.controls.closed_before;
            if before > Date(0) {
                fences.push(PeriodFence { ledger: account.ledger, before });
            }
            let Some(shard) = self.map.shard_of(account.id) else { continue };
            let status = if has_posted { AccountRowStatus::Posted } else { AccountRowStatus::Unused };
            all[usize::from(shard.0)].accounts.push((account, status));
        }

        for (hold, by) in holds {
            for shard in self.shards_of([hold.transfer.debit, hold.transfer.credit]) {
                let sides = hold.sides.restricted_to(&hold.transfer, self.is_in(shard));
                all[usize::from(shard.0)].holds.extend(sides.map(|sides| (hold.with_sides(sides), by)));
            }
        }
        for (key, value) in keys {
            all[usize::from(self.map.shard_of_key(key).0)].keys.push((key, value));
        }

        let fences = Arc::<[PeriodFence]>::from(fences);
        for tables in &mut all {
            tables.fences = Arc::clone(&fences);
        }
        all
    }

    /// Adds the tables of a shard, and makes its last piece, which has the seal.
    ///
    /// # Errors
    /// If a group would not take them.
    pub fn seal(&mut self, tables: ShardTables<'_>) -> Result<(), RestoreError> {
        let ShardTables { shard, accounts, holds, keys, outcome_sum, fences } = tables;
        let accounts = (0..).zip(accounts).map(|(at, (account, status))| TableRow::Account((at, *account, status)));
        let holds: Vec<_> = (0..)
            .zip(holds)
            .map(|(at, (pending, by))| {
                let row = PendingRow { pending, due_at: pending.expires_at, by: self.users.number(by) };
                TableRow::Pending((at, Some(row)))
            })
            .collect();
        let keys = keys.into_iter().map(|(key, value)| TableRow::key(key, Some(value), UserNumber::NONE));
        // Key changes are not restored. Mark them as dropped, so that readers of the stream notice the gap.
        let dropped = TableRow::KeyChange(KeyChangeRow::Dropped((1, Timestamp(self.cut.0.saturating_sub(1)))));

        // The seal is the summary of a copy that is made here from the same rows.
        let mut shards = Shards::empty(0, GroupId(0), self.map.clone(), &[], Slot(0), 16);
        let mut copy = ShardCopy::new(&shards, shard, OwnershipPeriod::default());
        for mut row in accounts.chain(holds).chain(keys).chain([dropped, TableRow::Outcomes(outcome_sum)]) {
            copy.import(&mut shards, row.clone(), Slot(0)).map_err(|fault| RestoreError(shard, fault))?;
            let by = row.user_mut().map_or(UserNumber::NONE, |by| *by);
            self.push(shard, by, &ShardRow::Table(row));
            self.finish_full();
        }
        self.finish(
            shard,
            Some(MoveSeal { attempt: 0, date: self.date, summary: copy.summary(), fences: fences.to_vec() }),
        );
        Ok(())
    }

    /// The shards of two accounts, each once.
    fn shards_of(&self, accounts: [AccountId; 2]) -> impl Iterator<Item = ShardId> + use<> {
        let [one, other] = accounts.map(|account| self.map.shard_of(account));
        one.into_iter().chain(other.filter(|_| other != one))
    }

    fn is_in(&self, shard: ShardId) -> impl Fn(AccountId) -> bool {
        move |account| self.map.shard_of(account) == Some(shard)
    }

    fn push(&mut self, shard: ShardId, by: UserNumber, row: &ShardRow) {
        let stream = &mut self.streams[usize::from(shard.0)];
        if let Some(name) = self.users.name(by)
            && stream.users.insert(by)
        {
            ShardRow::User((by, name.clone())).encode(&mut stream.rows);
        }
        row.encode(&mut stream.rows);
        if stream.rows.len() >= PIECE_BYTES {
            self.full.insert(shard);
        }
    }

    fn finish_full(&mut self) {
        while let Some(shard) = self.full.pop_first() {
            self.finish(shard, None);
        }
    }

    fn finish(&mut self, shard: ShardId, seal: Option<MoveSeal>) {
        let stream = &mut self.streams[usize::from(shard.0)];
        let ShardStream { pieces: number, hash, rows, users: _ } = std::mem::take(stream);
        stream.pieces = number + 1;
        stream.hash = xxh3_64_with_seed(&rows, hash);
        let history = HistoryCursor { posted: stream.hash, ..HistoryCursor::default() };
        self.ready.push(MovePiece {
            stream: Restore::offer(shard).stream,
            number,
            rows: rows.into(),
            history,
            seal: seal.map(Box::new),
        });
    }
}

/// What a transaction has done to balances: each transfer with the amounts that it has reserved, released and posted.
fn movements(transaction: &[Change]) -> Vec<(&Transfer, [u128; 3])> {
    let mut all = Vec::new();
    // The capture of a hold and its posting are one change of the balances.
    let mut released = BTreeMap::<_, Vec<u128>>::new();
    for change in transaction {
        match &change.what {
            ChangeContent::Transition(transition) => {
                let Transition::Hold(PendingTransfer { transfer, state, posted, .. }) = &**transition else {
                    continue;
                };
                match state {
                    PendingState::Open => all.push((transfer, [transfer.amount, 0, 0])),
                    PendingState::Posted => {
                        released.entry((transfer.debit, transfer.credit, *posted)).or_default().push(transfer.amount)
                    }
                    PendingState::Voided | PendingState::Expired => all.push((transfer, [0, transfer.amount, 0])),
                }
            }
            ChangeContent::Posted(Posting { transfer, .. }) => {
                let released = released.get_mut(&(transfer.debit, transfer.credit, transfer.amount)).and_then(Vec::pop);
                all.push((transfer, [0, released.unwrap_or(0), transfer.amount]));
            }
            ChangeContent::Outcome(_) | ChangeContent::Key(_) => {}
        }
    }
    all
}

/// The running balances of the accounts that store them, in the order of `apply::balances`.
fn balance_rows<'a>(
    transaction: &[Change],
    after: impl Fn(AccountId) -> Option<&'a Account>,
    stamp: Stamp,
) -> Vec<BalanceRow> {
    let is_separate =
        |change: &Change| matches!(&change.what, ChangeContent::Posted(posting) if posting.kind != PostingKind::Within);
    let mut legs = Vec::new();
    let within = if transaction.iter().any(is_separate) { None } else { Some(stamp.txn) };
    for (transfer, [reserved, released, posted]) in movements(transaction) {
        for (account, is_debit) in [(transfer.debit, true), (transfer.credit, false)] {
            let Some(account) = after(account).filter(|account| account.flags.has(Flags::HISTORY)) else { continue };
            legs.push((account, transfer, BalanceChange { is_debit, reserved, released, posted }));
        }
    }
    legs.sort_by_key(|(account, _, change)| {
        let is_limited = change.is_debit != account.flags.has(Flags::CREDITS_MUST_NOT_EXCEED_DEBITS);
        (account.id, is_limited, change.released == 0)
    });

    // For each account, undo all legs to get the totals from before, then redo them one row at a time.
    let mut rows = Vec::new();
    let at = stamp.date;
    let lead = stamp.moment().lead();
    for legs in legs.chunk_by(|one, other| one.0.id == other.0.id) {
        let Account { id: account, debits_pending, debits_posted, credits_pending, credits_posted, .. } = *legs[0].0;
        let transfer = TransferId(0);
        let last = BalancesAt { account, transfer, at, debits_pending, debits_posted, credits_pending, credits_posted };
        let before = legs.iter().rfold(AccountTotals::of(&last), |totals, leg| totals.without(&leg.2));
        let mut totals = planted!(Bug::BalancesCopied => AccountTotals::of(&last), else before);
        for (_, transfer, change) in legs {
            totals = totals.with(change);
            let after = totals.in_row(BalancesAt { transfer: transfer.id, ..last });
            let cause = BalanceCause::of(transfer, change.is_debit, within);
            rows.push(BalanceRow { after, change: *change, cause, period: 0, lead });
        }
    }
    rows
}
