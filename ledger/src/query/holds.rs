//! Reads and lists pending transfers. The open ones are in memory; the history has the beginning and the end of each.

use drachma_protocol::ids::{AccountId, TxnId};
use drachma_protocol::model::{
    Grant, LIST_LIMIT, List, ListCursor, ListedRows, PendingState, PendingTransfer, Sides, Transition,
};
use drachma_protocol::time::Date;

use super::cursor::{
    AccountRows, ForeignCursor, ListedAccount, PageWithUsers, Positioned, decode_cursor, encode_cursor, fingerprint,
    index_query, readable_ledgers,
};
use crate::history::attribute::Attribute;
use crate::history::transitions::{self, TransitionRow};
use crate::lsm::attribute_index::{Indexed, RowQuery};
use crate::shards::pending::{ALL_RANKS, HoldRank};
use crate::shards::reserve::at_account;
use crate::state::{LedgerState, LedgerView};
use crate::users::UserNumber;

/// A pending transfer as clients see it: with all its sides in this group, and its expiry if the debit account is here.
fn with_local_sides(state: &LedgerState, own: PendingTransfer) -> PendingTransfer {
    let other = match own.sides {
        Sides::Debit => own.transfer.credit,
        Sides::Credit => own.transfer.debit,
        Sides::Both => return own,
    };
    match at_account(state.shards.scope(None), &state.history, TxnId::from(&own.transfer), other) {
        // They differ after one has arrived, while the other still awaits a decision.
        Some(other) if other.state == own.state => {
            PendingTransfer { sides: Sides::Both, ..if own.sides == Sides::Debit { own } else { other } }
        }
        _ => own,
    }
}

/// The present state of a pending transfer at one of its accounts.
pub(super) fn current(state: &LedgerState, txn: TxnId, account: AccountId) -> Option<PendingTransfer> {
    at_account(state.shards.scope(None), &state.history, txn, account).map(|own| with_local_sides(state, own))
}

/// The present state of a pending transfer, and the user who began it.
struct ListedHold(PendingTransfer, UserNumber);

impl Indexed for ListedHold {
    type Attribute = Attribute;

    fn attributes(&self) -> impl Iterator<Item = Attribute> {
        self.0.attributes()
    }

    fn date(&self) -> Date {
        self.0.made_at
    }

    fn ledger(&self) -> u32 {
        self.0.transfer.ledger
    }
}

/// The hold that the row at a position creates, if it involves a local account that satisfies `is_wanted`.
fn hold_created_at(state: &LedgerState, position: u64, is_wanted: impl Fn(AccountId) -> bool) -> Option<ListedHold> {
    let row: TransitionRow = state.history.transitions().at(position)?;
    let Transition::Hold(hold) = row.counted(position, state.history.row_owners())?.restricted_to(&is_wanted)? else {
        return None;
    };
    let account = if hold.sides == Sides::Credit { hold.transfer.credit } else { hold.transfer.debit };
    let now = (hold.state == PendingState::Open).then(|| current(state, TxnId::from(&hold.transfer), account))??;
    // After a move, each side has a row of its own. If both are here and wanted, the debit's stands for both.
    let is_second = hold.sides == Sides::Credit && now.sides == Sides::Both && is_wanted(hold.transfer.debit);
    (!is_second).then_some(ListedHold(now, row.stamp.by))
}

fn page(rows: impl Iterator<Item = ListedHold>, next: Option<ListCursor>) -> PageWithUsers {
    let (rows, users) = rows.map(|ListedHold(hold, by)| (hold, by)).unzip();
    PageWithUsers { rows: ListedRows::Pending(rows), next, users }
}

/// A page of all pending transfers of an account, in the order of their beginnings.
pub(super) fn all(
    state: &LedgerState,
    list: &List,
    owner: ListedAccount,
    row_budget: &mut usize,
) -> Result<PageWithUsers, ForeignCursor> {
    let log = state.history.transitions();
    let all = AccountRows {
        index: log.index(),
        all: owner.period.since.transitions..log.len(),
        row: &|position| hold_created_at(state, position, |account| account == owner.account),
        attribute: Attribute::Account(owner.account),
        generation: owner.generation,
        fingerprint: |row: &ListedHold| fingerprint(&TxnId::from(&row.0.transfer)),
    };
    let (rows, next) = all.page(list, decode_cursor(list)?, |_| true, row_budget);
    Ok(page(rows.into_iter(), next.as_ref().map(encode_cursor)))
}

/// A page of the open pending transfers of an account. Its cursor is the rank of the next one, which a move does not
/// change.
pub(super) fn open(state: &LedgerState, list: &List, account: AccountId) -> Result<PageWithUsers, ForeignCursor> {
    let (mut first, mut last) = ALL_RANKS.into_inner();
    first.0 = list.since.unwrap_or_default();
    match list.until {
        Some(Date(0)) => return Ok(page(std::iter::empty(), None)),
        Some(Date(until)) => last.0 = Date(until - 1),
        None => {}
    }
    match decode_cursor::<HoldRank>(list)? {
        Some(from) if list.newest => last = last.min(from),
        Some(from) => first = first.max(from),
        None => {}
    }
    let all = state.shards.scope(None).pending_at(account);
    let mut all = all.into_iter().flat_map(|rows| rows.of_account(account, first..=last));
    let mut rows = std::iter::from_fn(|| if list.newest { all.next_back() } else { all.next() });
    let listed = rows.by_ref().take(list.limit.min(LIST_LIMIT) as usize);
    let listed: Vec<ListedHold> = listed.map(|row| ListedHold(with_local_sides(state, row.pending), row.by)).collect();
    Ok(page(listed.into_iter(), rows.next().map(|row| encode_cursor(&row.rank()))))
}

/// A page of the group's pending transfers with some user data that the user may see.
pub(super) fn with_data(
    state: &LedgerState,
    list: &List,
    data: u128,
    by: &Grant,
    row_budget: &mut usize,
) -> Result<PageWithUsers, ForeignCursor> {
    let log = state.history.transitions();
    let search = RowQuery {
        ledgers: readable_ledgers(by),
        ..index_query(list, Attribute::Data128(data), 0..log.len(), decode_cursor(list)?)
    };
    let found = log.index().find(search, row_budget, |position| {
        Some(Positioned { position, row: hold_created_at(state, position, |_| true)? })
    });
    Ok(page(found.rows.into_iter().map(|at| at.row), found.next.as_ref().map(encode_cursor)))
}

impl LedgerView<'_> {
    /// A pending transfer by its identity, open or ended.
    pub fn pending(self, txn: TxnId) -> Option<PendingTransfer> {
        let LedgerState { shards, history, .. } = self.state;
        if shards.locate(txn.first).is_some() {
            return current(self.state, txn, txn.first);
        }
        let open = shards.own().pending().find_map(|rows| rows.any(txn));
        open.map(|row| row.pending).or_else(|| transitions::ended_hold(history, txn, |_| true))
    }

    /// All pending transfers, open or ended, by date and id. For tests and checkers.
    pub fn pending_transfers(self) -> Vec<PendingTransfer> {
        let open = self.state.shards.own().pending().flat_map(|rows| rows.iter().map(|row| row.pending));
        let ended = self.transitions().filter_map(|transition| match transition {
            Transition::Hold(hold) if hold.state != PendingState::Open => Some(hold),
            _ => None,
        });
        let once = |own: PendingTransfer| {
            Some(with_local_sides(self.state, own))
                .filter(|shown| own.sides != Sides::Credit || shown.sides == Sides::Credit)
        };
        let mut all: Vec<PendingTransfer> = open.chain(ended).filter_map(once).collect();
        all.sort_by_key(|hold| (hold.made_at, TxnId::from(&hold.transfer)));
        all
    }

    /// All transitions that count, with their sides that do, in the order of writing or copying. For tests and
    /// checkers.
    pub fn transitions(self) -> impl Iterator<Item = Transition> {
        let history = &self.state.history;
        history
            .transitions()
            .rows(0..u64::MAX)
            .filter_map(|(position, row)| row.counted(position, history.row_owners()))
    }
}
