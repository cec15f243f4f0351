//! Lists: pages of postings, pending transfers and balances, found by [`crate::lsm::attribute_index`].

use super::cursor::{At, fingerprint, page, wanted};
use crate::ids::{AccountId, TransferId, TxnId};
use crate::ledger::commit::Participation;
use crate::ledger::commit::bundles::BundledTransfer;
use crate::ledger::history::attribute::Attribute;
use crate::ledger::history::posted::PostedRow;
use crate::ledger::shards::accounts::Lookup;
use crate::ledger::shards::{moves, reserve};
use crate::ledger::state::{LedgerState, View};
use crate::ledger::users::UserNumber;
use crate::lsm::attribute_index::Indexed;
use crate::model::{
    Action, Grant, List, ListOf, Listed, ListedRows, Operation, PendingTransfer, Posted, Sides, Transfer, UserRole,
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
    })
}

/// The rows of a page, the cursor of the next one, and the user of each row.
type Page = (ListedRows, Option<u128>, Vec<UserNumber>);

/// The position in a cursor that has nothing else.
pub(super) fn position(list: &List) -> Option<u64> {
    list.from.map(|from| u64::try_from(from).unwrap_or(u64::MAX))
}

/// A page of the list of an account; `None` if its shard is not here.
fn of_account(state: &LedgerState, list: &List, account: AccountId, looks: &mut usize) -> Option<Page> {
    let (shards, of) = (&state.shards, Attribute::Account(account));
    let shard = shards.map().shard_of(account)?;
    let (term, since) = (moves::term(shards, shard)?, shards.own().since(shard)?);
    Some(match list.of {
        // They keep their positions when they move.
        ListOf::Pending(_) => {
            let all = shards.scope(None).pending_at(account)?;
            let found =
                all.index().find(wanted(list, of, 0..all.len(), position(list)), looks, |position| all.at(position));
            let (rows, users) = found.rows.iter().map(|row| (reserve::shown(shards, row), row.by)).unzip();
            (ListedRows::Pending(rows), found.next.map(u128::from), users)
        }
        ListOf::Balances(_) => {
            let (rows, next) = page(state.history.balances(), (list, of), (term, since.balances), fingerprint, looks);
            (ListedRows::Balances(rows), next, Vec::new())
        }
        _ => {
            // Not the sides, which a move changes.
            let content =
                |row: &PostedRow| fingerprint(&(row.posted.transfer, row.posted.posted_at, row.posted.transaction));
            let since = planted!(Bug::DepartedRowsCount => 0, else since.posted);
            let (rows, next) = page(state.history.posted(), (list, of), (term, since), content, looks);
            let (rows, users) = rows.iter().map(|row| (row.posted, row.by)).unzip();
            (ListedRows::Posted(rows), next, users)
        }
    })
}

/// A page of the transfers with an attribute that are posted in the shards of this group, and that the user may see.
fn of_group(state: &LedgerState, list: &List, of: Attribute, by: &Grant, looks: &mut usize) -> Page {
    let log = state.history.posted();
    let row = |position| At { position, row: log.at(position) };
    let found = log.index().find(wanted(list, of, 0..log.len(), position(list)), looks, row);
    let visible = found.rows.iter().filter(|at| by.has_in_ledger(UserRole::Reader, at.row.posted.transfer.ledger));
    let counted = |at: &At<PostedRow>| Some((moves::counted(&state.shards, at.position, at.row.posted)?, at.row.by));
    let (rows, users) = visible.filter_map(counted).unzip();
    (ListedRows::Posted(rows), found.next.map(u128::from), users)
}

impl View<'_> {
    /// A pending transfer by its identity.
    pub fn pending(self, txn: TxnId) -> Option<PendingTransfer> {
        let shards = &self.state.shards;
        let row = match shards.scope(None).pending_at(txn.first) {
            Some(rows) => rows.get(txn),
            None => shards.own().pending().find_map(|rows| rows.get(txn)),
        };
        row.map(|row| reserve::shown(shards, row))
    }

    /// All pending transfers, shard by shard, in the order of their creation. For tests and checkers.
    pub fn pending_transfers(self) -> Vec<PendingTransfer> {
        let shards = &self.state.shards;
        let rows = shards.own().pending().flat_map(|rows| rows.from(0)).map(|row| (row, reserve::shown(shards, row)));
        rows.filter(|(row, shown)| row.pending.sides != Sides::Credit || shown.sides == Sides::Credit)
            .map(|(_, it)| it)
            .collect()
    }

    /// A page of a list. Transactions in doubt are not included. `looks` is the budget for examining rows, shared with
    /// subsequent lists. Transfers of other ledgers than the user's are left out, so a page may be short.
    pub(crate) fn list(self, list: &List, by: &Grant, looks: &mut usize) -> Listed {
        let (rows, next, users) = match of(list.of) {
            Ok(Attribute::Account(account)) => of_account(self.state, list, account, looks).unwrap_or((
                ListedRows::Posted(Vec::new()),
                None,
                Vec::new(),
            )),
            Ok(of) => of_group(self.state, list, of, by, looks),
            Err(id) => return self.recorded(id, list, by, looks),
        };
        let is_shown = by.has(UserRole::Operator) && users.iter().any(|user| *user != UserNumber::NONE);
        let names = users.into_iter().map(|user| self.state.users.name(user).cloned());
        Listed { rows, next, by: if is_shown { names.collect() } else { Vec::new() } }
    }

    /// Whether one of these lists has to wait: see [`Ledger::query_as_of`](crate::ledger::Ledger::query_as_of).
    pub fn lacks(self, operations: &[Operation], asked: Date) -> bool {
        operations.iter().any(|operation| matches!(operation, Operation::List(list) if self.awaits(list, asked)))
    }

    /// Whether a transaction in doubt that had voted by `asked` may still add rows to a list. Later votes are ignored,
    /// so waiting terminates under any load. No transaction is dated before its vote, so a list up to a past date is
    /// complete.
    pub(crate) fn awaits(self, list: &List, asked: Date) -> bool {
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
        let of = match of(list.of) {
            Ok(of) => of,
            Err(id) => {
                // Clients know the result of a bundle before it ends, at its home, too.
                let (commits, here) = (&self.state.commits, self.state.shards.group());
                return commits.is_any_held(None, asked, |held| held.withholds(id, here))
                    || commits.bundles.is_any_held(None, asked, |it| it.transfer.id == id);
            }
        };
        let posts = |transfer: &Transfer| {
            let posted = Posted { transfer: *transfer, sides: Sides::Both, posted_at: asked, transaction: None };
            posted.attributes().any(|mark| mark == of)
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
