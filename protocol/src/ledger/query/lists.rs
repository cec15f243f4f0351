//! Lists: pages of postings, pending transfers and balances, found by [`crate::lsm::attribute_index`].

use super::cursor::{AccountRows, At, ForeignCursor, content, cursor, fingerprint, wanted};
use super::statement;
use crate::ids::{AccountId, TransferId, TxnId};
use crate::ledger::commit::Participation;
use crate::ledger::commit::bundles::BundledTransfer;
use crate::ledger::history::attribute::Attribute;
use crate::ledger::history::balances::BalanceRow;
use crate::ledger::history::posted::PostedRow;
use crate::ledger::shards::accounts::Lookup;
use crate::ledger::shards::pending::{PendingRow, Side};
use crate::ledger::shards::{moves, reserve, tenants};
use crate::ledger::state::{LedgerState, View};
use crate::ledger::users::UserNumber;
use crate::lsm::attribute_index::{Indexed, Wanted};
use crate::model::{
    Action, Cursor, Filter, Grant, List, ListOf, Listed, ListedRows, Operation, PendingTransfer, Posted, Sides,
    Transfer, UserRole,
};
use crate::planted::{Bug, planted};
use crate::time::Date;

/// Determines how the rows of a list are found: by an attribute, or by an id.
fn of(of: ListOf) -> Result<Attribute, TransferId> {
    Ok(match of {
        ListOf::Account(account) | ListOf::Pending(account) | ListOf::Balances(account) => Attribute::Account(account),
        ListOf::Code(code) => Attribute::Code(code),
        ListOf::UserData128(data) => Attribute::Data128(data),
        ListOf::UserData64(data) => Attribute::Data64(data),
        ListOf::UserData32(data) => Attribute::Data32(data),
        ListOf::Id(id) => return Err(id),
        // By the condition that usually has the fewest rows; but only an account's cursor survives a move.
        ListOf::Matching(filter) => match filter {
            Filter { account: Some(account), .. } => Attribute::Account(account),
            Filter { user_data_128: data @ 1.., .. } => Attribute::Data128(data),
            Filter { user_data_64: data @ 1.., .. } => Attribute::Data64(data),
            Filter { user_data_32: data @ 1.., .. } => Attribute::Data32(data),
            Filter { code, .. } => Attribute::Code(code.unwrap_or_default()),
        },
    })
}

/// Whether a transfer that was found by the attribute of a list belongs to it.
fn belongs(list: &List, transfer: &Transfer) -> bool {
    if let ListOf::Matching(filter) = &list.of { filter.matches(transfer) } else { true }
}

/// The rows of a page, the cursor of the next one, and the user of each row.
type Page = (ListedRows, Option<Cursor>, Vec<UserNumber>);

/// A page of the list of an account; `None` if it belongs to another group.
fn of_account(
    state: &LedgerState,
    list: &List,
    account: AccountId,
    looks: &mut usize,
) -> Result<Option<Page>, ForeignCursor> {
    let (shards, of) = (&state.shards, Attribute::Account(account));
    let here = |(shard, stay)| Some((moves::term(shards, shard)?, stay));
    let Some((term, stay)) = tenants::stay_of(shards, account).and_then(here) else { return Ok(None) };
    Ok(Some(match list.of {
        ListOf::Pending(_) => {
            let Some(rows) = shards.scope(None).pending_at(account) else { return Ok(None) };
            let fingerprint = |row: &&PendingRow| fingerprint(&TxnId::from(&row.pending.transfer));
            let all = AccountRows {
                index: rows.index(),
                all: 0..rows.len(),
                row: &|at| Some(rows.at(at)),
                of,
                term,
                fingerprint,
            };
            let (rows, next) = all.page(list, content(list)?, |_| true, looks);
            let (rows, users) = rows.iter().map(|row| (reserve::shown(shards, row), row.by)).unzip();
            (ListedRows::Pending(rows), next.as_ref().map(cursor), users)
        }
        ListOf::Balances(_) => {
            let fingerprint = |row: &BalanceRow| fingerprint(&(row.after, row.change));
            let log = state.history.balances();
            let row = &|at| log.at(at).filter(|row| stay.has(row.origin(at)));
            let all =
                AccountRows { index: log.index(), all: stay.since.balances..log.len(), row, of, term, fingerprint };
            let (rows, next) = if list.since.is_some() || list.until.is_some() {
                let (rows, next) = statement::page(&all, list, content(list)?, looks);
                (rows, next.as_ref().map(cursor))
            } else {
                let (rows, next) = all.page(list, content(list)?, |_| true, looks);
                (rows.iter().map(|row| row.after).collect(), next.as_ref().map(cursor))
            };
            (ListedRows::Balances(rows), next, Vec::new())
        }
        _ => {
            // Not the sides, which a move changes.
            let fingerprint =
                |row: &PostedRow| fingerprint(&(row.posted.transfer, row.posted.posted_at, row.posted.transaction));
            let (log, stay) = (state.history.posted(), planted!(Bug::DepartedRowsCount => None, else Some(stay)));
            let row = &|at| log.at(at).filter(|row| stay.is_none_or(|stay| stay.has(row.origin(at))));
            let all = stay.map_or(0, |stay| stay.since.posted)..log.len();
            let all = AccountRows { index: log.index(), all, row, of, term, fingerprint };
            let (rows, next) = all.page(list, content(list)?, |row| belongs(list, &row.posted.transfer), looks);
            let (rows, users) = rows.iter().map(|row| (row.posted, row.by)).unzip();
            (ListedRows::Posted(rows), next.as_ref().map(cursor), users)
        }
    }))
}

/// A page of the transfers with an attribute that are posted in the shards of this group, and that the user may see.
fn of_group(
    state: &LedgerState,
    list: &List,
    of: Attribute,
    by: &Grant,
    looks: &mut usize,
) -> Result<Page, ForeignCursor> {
    let log = state.history.posted();
    let ledgers = match list.of {
        ListOf::Matching(Filter { ledger: Some(ledger), .. }) => {
            Some(Vec::from_iter(by.has_in_ledger(UserRole::Reader, ledger).then_some(ledger)))
        }
        _ if by.has_in_all_ledgers(UserRole::Reader) => None,
        _ => Some(by.ledgers().filter(|_| by.has(UserRole::Reader)).unwrap_or_default().to_vec()),
    };
    let search = Wanted { ledgers, ..wanted(list, of, 0..log.len(), content(list)?) };
    let row = |position| Some(At { position, row: log.at(position)? });
    let found = log.index().find_where(search, looks, row, |at| belongs(list, &at.row.posted.transfer));
    let counted = |at: &At<PostedRow>| Some((at.row.counted(at.position, state.history.residents())?, at.row.by));
    let (rows, users) = found.rows.iter().filter_map(counted).unzip();
    Ok((ListedRows::Posted(rows), found.next.as_ref().map(cursor), users))
}

impl View<'_> {
    /// A pending transfer by its identity.
    pub fn pending(self, txn: TxnId) -> Option<PendingTransfer> {
        let shards = &self.state.shards;
        let row = match shards.scope(None).pending_at(txn.first) {
            Some(rows) => rows.get(txn, Side::Debit),
            None => shards.own().pending().find_map(|rows| rows.any(txn)),
        };
        row.map(|row| reserve::shown(shards, row))
    }

    /// All pending transfers, shard by shard, in the order of their creation. For tests and checkers.
    pub fn pending_transfers(self) -> Vec<PendingTransfer> {
        let shards = &self.state.shards;
        let rows = shards
            .own()
            .pending()
            .flat_map(|rows| rows.from(0))
            .filter(|row| !row.is_gone)
            .map(|row| (row, reserve::shown(shards, row)));
        rows.filter(|(row, shown)| row.pending.sides != Sides::Credit || shown.sides == Sides::Credit)
            .map(|(_, it)| it)
            .collect()
    }

    /// A page of a list. Transactions in doubt are not included. `looks` is the budget for examining rows, shared with
    /// subsequent lists. The transfers of ledgers that the user may not read affect neither the rows nor the cursor.
    /// Returns `None` if the cursor is not one of this kind of list.
    pub(crate) fn list(self, list: &List, by: &Grant, looks: &mut usize) -> Option<Listed> {
        let (rows, next, users) = match of(list.of) {
            Ok(Attribute::Account(account)) => of_account(self.state, list, account, looks).ok()?.unwrap_or((
                ListedRows::Posted(Vec::new()),
                None,
                Vec::new(),
            )),
            Ok(of) => of_group(self.state, list, of, by, looks).ok()?,
            Err(id) => return Some(self.recorded(id, list.limit, content(list).ok()?, by, looks)),
        };
        let is_shown = by.has(UserRole::Operator) && users.iter().any(|user| *user != UserNumber::NONE);
        let names = users.into_iter().map(|user| self.state.users.name(user).cloned());
        Some(Listed { rows, next, by: if is_shown { names.collect() } else { Vec::new() } })
    }

    /// Whether one of these lists has to wait: see [`Ledger::query_as_of`](crate::ledger::Ledger::query_as_of).
    pub fn lacks(self, operations: &[Operation], by: &Grant, asked: Date) -> bool {
        operations.iter().any(|operation| matches!(operation, Operation::List(list) if self.awaits(list, by, asked)))
    }

    /// Whether a transaction in doubt that had voted by `asked` may still add rows to a list. Later votes are ignored,
    /// so waiting terminates under any load. No transaction is dated before its vote, so a list up to a past date is
    /// complete. Waiting for another ledger's transfer would reveal it.
    pub(crate) fn awaits(self, list: &List, by: &Grant, asked: Date) -> bool {
        if let Some(account) = list.of.account() {
            return match self.state.shards.lookup(account) {
                Lookup::Local(place) => {
                    let touches = |held: &Participation| held.needs.effects.as_slice().iter().any(|e| e.place == place);
                    let bundled = |it: &BundledTransfer| it.place == Some(place);
                    let commits = &self.state.commits;
                    self.state.is_in_doubt(place)
                        && (commits.is_any_held(list.until, asked, touches)
                            || commits.bundles.is_any_held(list.until, asked, bundled))
                }
                Lookup::NotFound => self.state.is_being_created(account),
                _ => false,
            };
        }
        let sees = |ledger| by.has_in_ledger(UserRole::Reader, ledger);
        let of = match of(list.of) {
            Ok(of) => of,
            Err(id) => {
                // Clients know the result of a bundle before it ends, at its home, too.
                let (commits, here) = (&self.state.commits, self.state.shards.group());
                let is_seen = |held: &Participation| {
                    let effects = held.needs.effects.as_slice();
                    effects.is_empty() || effects.iter().any(|effect| sees(self.state.shards.row(effect.place).ledger))
                };
                return commits.is_any_held(None, asked, |held| held.withholds(id, here) && is_seen(held))
                    || commits.bundles.is_any_held(None, asked, |it| it.transfer.id == id && sees(it.transfer.ledger));
            }
        };
        let posts = |transfer: &Transfer| {
            let posted = Posted { transfer: *transfer, sides: Sides::Both, posted_at: asked, transaction: None };
            sees(transfer.ledger) && belongs(list, transfer) && posted.attributes().any(|mark| mark == of)
        };
        let bundled = |it: &BundledTransfer| posts(&it.transfer);
        if self.state.commits.bundles.is_any_held(list.until, asked, bundled) {
            return true;
        }
        self.state.commits.is_any_held(list.until, asked, |held| match &held.action {
            Action::Transfer(transfer) => posts(transfer),
            Action::Expire(_) => false,
            Action::Transaction(transaction) => transaction.operations.iter().any(|operation| match operation {
                Operation::Transfer(transfer) => posts(transfer),
                Operation::Post(post) => self
                    .state
                    .shards
                    .scope(None)
                    .pending(post.named())
                    .is_some_and(|row| posts(&post.posted(&row.pending.transfer))),
                _ => false,
            }),
        })
    }
}
