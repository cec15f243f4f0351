//! Lists: pages of rows, found by [`crate::lsm::attribute_index`]. This file implements the lists of postings, and
//! decides when a list must wait for a transaction in doubt.

use drachma_protocol::ids::TransferId;
use drachma_protocol::model::{
    Action, Grant, List, ListFilter, ListOf, ListPage, ListedRows, NewAccount, Operation, Permission, PostedTransfer,
    Sides, Transfer,
};
use drachma_protocol::planted::planted;
use drachma_protocol::time::{Date, DateBasis};

use super::cursor::{
    AccountRows, ForeignCursor, ListedAccount, PageWithUsers, Positioned, decode_cursor, encode_cursor, fingerprint,
    index_query, readable_ledgers,
};
use super::{directory, holds, statement, updates};
use crate::commit::Participation;
use crate::commit::bundles::LocalLeg;
use crate::history::attribute::Attribute;
use crate::history::posted::PostedRow;
use crate::lsm::attribute_index::{Indexed, RowQuery};
use crate::shards::accounts::AccountLookup;
use crate::shards::{moved_accounts, moves};
use crate::state::{LedgerState, LedgerView};
use crate::users::UserNumber;

/// The attribute by which the rows of a list without an account are found.
fn attribute(of: ListOf) -> Attribute {
    match of {
        ListOf::UserData128(data) | ListOf::PendingWith(data) => Attribute::Data128(data),
        ListOf::UserData64(data) => Attribute::Data64(data),
        ListOf::UserData32(data) => Attribute::Data32(data),
        ListOf::Code(code) => Attribute::Code(code),
        // By the condition that usually has the fewest rows.
        ListOf::Matching(filter) | ListOf::Effective(filter) => match filter {
            ListFilter { user_data_128: data @ 1.., .. } => Attribute::Data128(data),
            ListFilter { user_data_64: data @ 1.., .. } => Attribute::Data64(data),
            ListFilter { user_data_32: data @ 1.., .. } => Attribute::Data32(data),
            ListFilter { code, .. } => Attribute::Code(code.unwrap_or_default()),
        },
        _ => unreachable!("the other lists have an account, or their own search"),
    }
}

/// Whether a transfer that was found by the attribute of a list belongs to it.
fn belongs(list: &List, transfer: &Transfer) -> bool {
    if let ListOf::Matching(filter) | ListOf::Effective(filter) = &list.of { filter.matches(transfer) } else { true }
}

fn account_postings(
    state: &LedgerState,
    list: &List,
    owner: ListedAccount,
    row_budget: &mut usize,
) -> Result<PageWithUsers, ForeignCursor> {
    // The fingerprint leaves out the sides, because a move changes them.
    let fingerprint =
        |row: &PostedRow| fingerprint(&(row.posted.transfer, row.posted.posted_at, row.posted.transaction));
    let log = state.history.posted();
    let period = planted!(Bug::DepartedRowsCount => None, else Some(owner.period));
    let row = &|at| log.at(at).filter(|row| period.is_none_or(|period| period.has(row.origin(at))));
    let all = period.map_or(0, |period| period.since.posted)..log.len();
    let of = Attribute::Account(owner.account);
    let all = AccountRows { index: log.index(), all, row, attribute: of, generation: owner.generation, fingerprint };
    let (rows, next) = all.page(list, decode_cursor(list)?, |row| belongs(list, &row.posted.transfer), row_budget);
    let (rows, users) = rows.iter().map(|row| (row.posted, row.by)).unzip();
    Ok(PageWithUsers { rows: ListedRows::Posted(rows), next: next.as_ref().map(encode_cursor), users })
}

/// A page of the transfers with an attribute that are posted in the shards of this group, and that the user may see.
fn group_postings(
    state: &LedgerState,
    list: &List,
    by: &Grant,
    row_budget: &mut usize,
) -> Result<PageWithUsers, ForeignCursor> {
    let log = state.history.posted();
    let ledgers = match list.of {
        ListOf::Matching(ListFilter { ledger: Some(ledger), .. })
        | ListOf::Effective(ListFilter { ledger: Some(ledger), .. }) => {
            Some(by.has_in_ledger(Permission::Read, ledger).then_some(ledger).into_iter().collect::<Vec<_>>())
        }
        _ => readable_ledgers(by),
    };
    let search = RowQuery { ledgers, ..index_query(list, attribute(list.of), 0..log.len(), decode_cursor(list)?) };
    let row = |position| Some(Positioned { position, row: log.at(position)? });
    let found = log.index().find_where(search, row_budget, row, |at| belongs(list, &at.row.posted.transfer));
    let counted =
        |at: &Positioned<PostedRow>| Some((at.row.counted(at.position, state.history.row_owners())?, at.row.by));
    let (rows, users) = found.rows.iter().filter_map(counted).unzip();
    Ok(PageWithUsers { rows: ListedRows::Posted(rows), next: found.next.as_ref().map(encode_cursor), users })
}

/// A page of any list but that of an id.
fn page(state: &LedgerState, list: &List, by: &Grant, row_budget: &mut usize) -> Result<PageWithUsers, ForeignCursor> {
    let Some(account) = list.of.account() else {
        return match list.of {
            ListOf::PendingWith(data) => holds::with_data(state, list, data, by, row_budget),
            ListOf::Accounts(of) => directory::accounts(state, list, of, row_budget),
            ListOf::Ledgers(_) => directory::ledgers(state, list, by, row_budget),
            _ => group_postings(state, list, by, row_budget),
        };
    };
    let here = |(shard, period)| {
        Some(ListedAccount { account, generation: moves::generation_of(&state.shards, shard)?, period })
    };
    let Some(owner) = moved_accounts::period_of(&state.shards, account).and_then(here) else {
        return Ok(PageWithUsers::anonymous(list.of.no_rows(), None));
    };
    match list.of {
        ListOf::Pending(_) => holds::all(state, list, owner, row_budget),
        ListOf::Open(_) => holds::open(state, list, account),
        ListOf::Updates(_) => updates::page(state, list, owner, by, row_budget),
        ListOf::Balances(_) | ListOf::Entries(_) | ListOf::BalanceAt(_) => {
            statement::page(state, list, owner, row_budget)
        }
        _ => account_postings(state, list, owner, row_budget),
    }
}

/// Whether a transaction that was prepared by `requested_at` may still add a record of an id that the user may see.
fn awaits_id(state: &LedgerState, id: TransferId, sees: impl Fn(u32) -> bool, requested_at: Date) -> bool {
    // Bundles do not count: their home has the whole record of each id that is decided.
    let commits = &state.commits;
    let here = state.shards.group();
    let is_seen = |held: &Participation| {
        let effects = held.needs.effects.as_slice();
        effects.is_empty() || effects.iter().any(|effect| sees(state.shards.row(effect.place).ledger))
    };
    commits.is_any_held(None, requested_at, |held| held.withholds(id, here) && is_seen(held))
}

/// Whether a transaction that was prepared by `requested_at` may still change or create an account in a ledger.
fn awaits_ledger(state: &LedgerState, ledger: u32, requested_at: Date) -> bool {
    let changes = |held: &Participation| {
        let mut created = held.action.transaction().into_iter().flat_map(|transaction| transaction.creations());
        held.needs.effects.as_slice().iter().any(|effect| state.shards.row(effect.place).ledger == ledger)
            || created.any(|new| new.ledger == ledger)
    };
    state.commits.is_any_held(None, requested_at, changes)
        || state.commits.bundles.is_any_held(None, requested_at, |leg| leg.transfer.ledger == ledger)
}

/// Whether an operation of a transaction in doubt may change the rows of a list without an account.
fn may_change_list(
    state: &LedgerState,
    list: &List,
    operation: &Operation,
    is_listed: impl Fn(&Transfer) -> bool,
) -> bool {
    let reserved = |named| state.shards.scope(None).pending(named).map(|row| row.pending.transfer);
    let transfer = match (list.of, operation) {
        (ListOf::PendingWith(_), Operation::Hold(hold)) => Some(hold.transfer),
        (ListOf::PendingWith(_), Operation::Capture(capture)) => reserved(capture.named()),
        (ListOf::PendingWith(_), Operation::Release(release)) => reserved(release.named()),
        (ListOf::PendingWith(_), _) => None,
        (_, Operation::Transfer(transfer)) => Some(*transfer),
        (_, Operation::Capture(capture)) => reserved(capture.named()).map(|reserved| capture.posted(&reserved)),
        _ => None,
    };
    transfer.is_some_and(|transfer| is_listed(&transfer))
}

impl LedgerView<'_> {
    /// A page of a list. Transactions in doubt are not included. `row_budget` limits the rows examined, and is shared
    /// with subsequent lists. The transfers of ledgers that the user may not read affect neither the rows nor the
    /// cursor. Returns `None` if the cursor is not one of this kind of list.
    pub(crate) fn list(self, list: &List, by: &Grant, row_budget: &mut usize) -> Option<ListPage> {
        if let ListOf::Id(id) = list.of {
            return Some(super::recorded::all(self, id, list.limit, decode_cursor(list).ok()?, by, row_budget));
        }
        let PageWithUsers { rows, next, users } = page(self.state, list, by, row_budget).ok()?;
        let is_shown = by.has(Permission::Authors) && users.iter().any(|user| *user != UserNumber::NONE);
        let names = users.into_iter().map(|user| self.state.users.name(user).cloned());
        Some(ListPage { rows, next, by: if is_shown { names.collect() } else { Vec::new() } })
    }

    /// Whether one of these lists has to wait: see [`Ledger::query_as_of`](crate::Ledger::query_as_of).
    pub fn must_wait(self, operations: &[Operation], by: &Grant, requested_at: Date) -> bool {
        operations.iter().any(|operation| match operation {
            Operation::List(list) => awaits_decision(self.state, list, by, requested_at),
            Operation::Keys(list) => super::key_list::awaits_decision(self.state, list, by, requested_at),
            _ => false,
        })
    }
}

/// Whether a transaction that was prepared by `requested_at` may still add rows to a list.
///
/// Later votes are ignored, so the wait ends under any load. No transaction is dated before its vote, so a list up to a
/// past date is complete. Transfers that the user may not read are ignored, because waiting would reveal them.
pub(super) fn awaits_decision(state: &LedgerState, list: &List, by: &Grant, requested_at: Date) -> bool {
    let commits = &state.commits;
    // An effective date may be long before the vote.
    let until = list.until.filter(|_| list.of.date_basis() == DateBasis::Posted);
    if let Some(account) = list.of.account() {
        return match super::read::lookup(state, by, account) {
            AccountLookup::Local(place) => {
                let touches =
                    |held: &Participation| held.needs.effects.as_slice().iter().any(|effect| effect.place == place);
                let bundled = |leg: &LocalLeg| leg.touches(place);
                state.is_in_doubt(place)
                    && (commits.is_any_held(until, requested_at, touches)
                        || commits.bundles.is_any_held(until, requested_at, bundled))
            }
            AccountLookup::NotFound => state.is_being_created(account),
            _ => false,
        };
    }

    let sees = |ledger| by.has_in_ledger(Permission::Read, ledger);
    let of = match list.of {
        ListOf::Id(id) => return awaits_id(state, id, sees, requested_at),
        ListOf::Accounts((ledger, _)) => return awaits_ledger(state, ledger, requested_at),
        ListOf::Ledgers(_) => {
            let defines = |new: &NewAccount| new.id.is_definition() && sees(new.ledger);
            let defines_ledger = |held: &Participation| {
                held.action.transaction().is_some_and(|transaction| transaction.creations().any(defines))
            };
            return commits.is_any_held(None, requested_at, defines_ledger);
        }
        of => attribute(of),
    };

    let has = |transfer: &Transfer| {
        let posted =
            PostedTransfer { transfer: *transfer, sides: Sides::Both, posted_at: requested_at, transaction: None };
        sees(transfer.ledger) && belongs(list, transfer) && posted.attributes().any(|indexed| indexed == of)
    };
    let changes = |operation: &Operation| may_change_list(state, list, operation, has);
    commits.bundles.is_any_held(until, requested_at, |leg| changes(&Operation::Transfer(leg.transfer)))
        || commits.is_any_held(until, requested_at, |held| match &held.action {
            Action::Transfer(transfer) => changes(&Operation::Transfer(**transfer)),
            Action::Expire(_) => false,
            Action::Transaction(transaction) => transaction.operations.iter().any(changes),
        })
}
