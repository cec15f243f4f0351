//! Windows of the change stream.

use std::cmp::Ordering;
use std::ops::RangeInclusive;

use super::ChangeCursor;
use crate::ids::{AccountId, ShardId, TransferId, TxnId};
use crate::message::changes::StreamOrigin;
use crate::model::{
    Change, ChangeContent, ChangeFilter, KeyParts, NewAccount, OPENING, Outcome, PendingState, Posting, PostingKind,
    Sides, Transfer, Transition,
};
use crate::placement::map::ShardMap;
use crate::planted::planted;
use crate::time::{Date, Moment, Timestamp};

/// The maximum number of opening accounts in a window.
const OPENING_ACCOUNTS: usize = 4096;
/// The memory that the rows of one opening account take.
const OPENING_BYTES: usize = 2 * size_of::<Change>() + size_of::<Transition>();

/// All selected changes with `since <= timestamp < until`.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub struct ChangeWindow {
    /// The lowest timestamp that it includes.
    pub since: Timestamp,
    /// The first timestamp of the next window.
    pub until: Timestamp,
    /// Whole transactions, sorted by timestamp and id. Within one: new accounts, holds that begin, holds that end,
    /// closings and reopenings, postings, keys, outcomes. Each transfer has both sides.
    pub rows: Vec<Change>,
    /// Every change that is dated before this is below `until`.
    pub complete: Date,
    /// If changes of keys are missing: the greatest timestamp that they may have.
    pub trimmed: Option<Timestamp>,
    /// With `trimmed`: the keys that they may have changed.
    pub lost: KeyParts,
    /// The timestamp of its last transaction with a permanent row, selected or not; 0 if it has none. After a window
    /// was shortened, it may be that of an earlier one. Only changes of keys can be beyond it.
    pub newest: Timestamp,
    /// Whether it reaches everything that the replicas had applied when they were asked. The client library only says
    /// so if the leaders have confirmed that within the last second.
    pub is_current: bool,
    /// Whether the reader ended it early, at its limit of pages.
    pub is_long: bool,
}

fn is_one_transaction(one: &Change, other: &Change) -> bool {
    (one.at.timestamp, one.txn) == (other.at.timestamp, other.txn)
}

impl ChangeWindow {
    /// The rows of each transaction.
    pub fn transactions(&self) -> impl Iterator<Item = &[Change]> {
        self.rows.chunk_by(is_one_transaction)
    }

    /// Notes that changes of these keys are missing, up to a timestamp.
    pub(super) fn record_key_gap(&mut self, trimmed: Timestamp, lost: KeyParts) {
        match self.trimmed {
            Some(_) => self.lost.add(&lost, KeyParts::LIMIT),
            None => self.lost = lost,
        }
        self.trimmed = self.trimmed.max(Some(trimmed));
    }

    /// Keeps the rows that a filter selects, and the commits of their transactions.
    pub fn retain(&mut self, filter: &ChangeFilter) {
        if filter.has_whole_ledger() {
            return self.rows.retain(|row| filter.selects(&row.what));
        }
        // Outcomes are last in their transactions.
        let mut selected = None;
        self.rows.retain(|row| {
            let own = Some((row.at.timestamp, row.txn));
            if filter.selects(&row.what) {
                selected = own;
                return true;
            }
            selected == own
                && matches!(&row.what, ChangeContent::Outcome(decided) if decided.outcome == Outcome::Committed)
        });
    }
}

/// The kinds of rows, in their order within a transaction.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub enum RowKind {
    Created,
    HoldBegun,
    HoldEnded,
    Switched,
    Posted,
    /// After the postings, because those are checked against the previous controls.
    Updated,
    Key,
    Outcome,
}

/// The sort key of a row within its transaction, apart from its key and sides. It does not depend on where the accounts
/// are. In format version 1, several postings may have the same one.
pub fn rank(row: &ChangeContent) -> (RowKind, TxnId) {
    let of = |first| TxnId { id: TransferId(0), first };
    match row {
        ChangeContent::Transition(transition) => match &**transition {
            Transition::Created((new, _)) => (RowKind::Created, of(new.id)),
            Transition::Hold(hold) if hold.state == PendingState::Open => {
                (RowKind::HoldBegun, TxnId::from(&hold.transfer))
            }
            Transition::Hold(hold) => (RowKind::HoldEnded, TxnId::from(&hold.transfer)),
            Transition::Switched(switch) => (RowKind::Switched, of(switch.account)),
            Transition::Updated(updated) => (RowKind::Updated, of(updated.account)),
        },
        ChangeContent::Posted(posting) => (RowKind::Posted, TxnId::from(&posting.transfer)),
        ChangeContent::Key(_) => (RowKind::Key, TxnId::default()),
        ChangeContent::Outcome(decided) => (RowKind::Outcome, decided.id),
    }
}

/// The order within a transaction. The sides of a transfer are equal in it.
fn order(one: &Change, other: &Change) -> Ordering {
    match (&one.what, &other.what) {
        (ChangeContent::Key((one, _)), ChangeContent::Key((other, _))) => one.cmp(other),
        (one, other) => {
            let by_content = || {
                let [one, other] = [one, other].map(|row| row.transfer_and_sides().map(|(transfer, _)| transfer));
                planted!(Bug::SidesPairedById => Ordering::Equal, else one.cmp(&other))
            };
            rank(one).cmp(&rank(other)).then_with(by_content)
        }
    }
}

fn sides(row: &Change) -> Option<Sides> {
    row.what.transfer_and_sides().map(|(_, sides)| sides)
}

/// Pairs the sides among rows of equal rank and content, and marks each debit side as the whole transfer. There may be
/// several pairs, if a transaction has posted the same transfer under its derived id and as an operation with that id.
/// Returns whether every side has its partner.
fn join(rows: &mut [Change]) -> bool {
    let of = |wanted| rows.iter().filter(move |row| sides(row) == Some(wanted));
    let mut debits = of(Sides::Debit);
    let mut credits = of(Sides::Credit);
    let is_single = planted!(Bug::SidesPairedById => rows.len() <= 2, else true);
    loop {
        match (debits.next(), credits.next()) {
            (None, None) => break,
            (Some(debit), Some(credit)) if debit.at == credit.at && is_single => {}
            _ => return false,
        }
    }
    for row in rows.iter_mut().filter(|row| sides(row) == Some(Sides::Debit)) {
        match &mut row.what {
            ChangeContent::Posted(posting) => posting.sides = Sides::Both,
            ChangeContent::Transition(transition) => {
                if let Transition::Hold(hold) = &mut **transition {
                    hold.sides = Sides::Both;
                }
            }
            ChangeContent::Outcome(_) | ChangeContent::Key(_) => {}
        }
    }
    true
}

/// Puts the rows of all groups into the order of the stream, and joins their sides. Returns whether every side has its
/// partner; a transaction in which one has none keeps all its rows.
pub(super) fn merge(rows: &mut Vec<Change>) -> bool {
    let position = |row: &Change| (row.at.timestamp, row.txn);
    let mut broken = Vec::new();
    // Rows are large, and this sort moves each only once. Both are stable, because a transaction may close an account
    // and open it again.
    rows.sort_by_cached_key(position);
    for rows in rows.chunk_by_mut(is_one_transaction) {
        if rows.len() > 1 {
            rows.sort_by(order);
            // Only the debit side knows the user of a hold that expires.
            let by = rows.iter().map(|row| &row.by).max().cloned().flatten();
            for row in rows.iter_mut().filter(|row| row.by != by) {
                row.by.clone_from(&by);
            }
        }
        if !rows.chunk_by_mut(|one, other| order(one, other).is_eq()).all(join) {
            broken.push(position(&rows[0]));
        }
    }
    rows.retain(|row| sides(row) != Some(Sides::Credit) || broken.binary_search(&position(row)).is_ok());
    broken.is_empty()
}

/// The opening accounts as transactions at timestamp 0, in windows. No group has rows for them, but a consumer needs
/// them to get the balances right: the reserved accounts are created, and then each account, with a transfer from the
/// reserved one of its shard.
#[derive(Clone, Debug)]
pub struct OpeningWindows {
    origin: StreamOrigin,
    /// The transaction with the id 0 creates the reserved accounts, and each other one the account with its id.
    ids: RangeInclusive<u128>,
    per_window: usize,
}

impl OpeningWindows {
    /// The opening transactions after a cursor.
    pub fn new(origin: &StreamOrigin, from: &ChangeCursor) -> OpeningWindows {
        let is_wanted = from.timestamp == Timestamp(0) && origin.accounts > 0;
        let first = if is_wanted { from.txn.map_or(0, |txn| txn.id.0.saturating_add(1)) } else { u128::MAX };
        OpeningWindows { origin: origin.clone(), ids: first..=origin.accounts.into(), per_window: OPENING_ACCOUNTS }
    }

    /// All of them. A cluster without opening accounts has reserved ones, too, although no consumer needs them.
    pub fn with_reserved(origin: &StreamOrigin) -> OpeningWindows {
        OpeningWindows { origin: origin.clone(), ids: 0..=origin.accounts.into(), per_window: OPENING_ACCOUNTS }
    }

    /// Limits the memory that a window takes, unless it has only one transaction.
    pub fn set_window_bytes(&mut self, bytes: usize) {
        self.per_window = (bytes / OPENING_BYTES).clamp(1, OPENING_ACCOUNTS);
    }

    fn transaction(&self, id: u128, rows: &mut Vec<Change>) {
        let StreamOrigin { layout, initial_balance, .. } = &self.origin;
        let (ledger, code) = OPENING;
        let txn = TxnId { id: TransferId(id), first: AccountId(id) };
        let mut push = |what| rows.push(Change { at: Moment::default(), txn, by: None, what });
        let created = |new| ChangeContent::Transition(Box::new(Transition::Created((new, None))));
        if id == 0 {
            let reserved = (0..layout.shards() as u16).rev().map(|shard| ShardMap::reserved(ShardId(shard)));
            for id in reserved {
                push(created(NewAccount { id, ledger, code, ..NewAccount::default() }));
            }
            return;
        }
        let Some(shard) = layout.shard_of(txn.first) else { return };
        push(created(NewAccount { code, ..NewAccount::new(txn.first, ledger) }));
        let debit = ShardMap::reserved(shard);
        let credit = txn.first;
        let amount = *initial_balance;
        if amount > 0 {
            let transfer = Transfer { id: txn.id, debit, credit, amount, ledger, code, ..Transfer::default() };
            push(ChangeContent::Posted(Posting { transfer, sides: Sides::Both, kind: PostingKind::Within }));
        }
    }
}

impl Iterator for OpeningWindows {
    type Item = ChangeWindow;

    fn next(&mut self) -> Option<ChangeWindow> {
        // The first transaction has a row for each shard.
        let count = if *self.ids.start() == 0 { 1 } else { self.per_window };
        let ids: Vec<_> = self.ids.by_ref().take(count).collect();
        let mut rows = Vec::new();
        for id in &ids {
            self.transaction(*id, &mut rows);
        }
        (!ids.is_empty()).then(|| ChangeWindow { rows, ..ChangeWindow::default() })
    }
}
