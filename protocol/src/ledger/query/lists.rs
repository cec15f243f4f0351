//! Lists: pages of postings, pending transfers and balances, found by [`crate::lsm::attribute_index`].

use crate::ids::{TransferId, TxnId};
use crate::ledger::commit::Participation;
use crate::ledger::commit::bundles::BundledTransfer;
use crate::ledger::history::attribute::Attribute;
use crate::ledger::shards::AccountRef;
use crate::ledger::shards::accounts::Lookup;
use crate::ledger::state::View;
use crate::ledger::users::UserNumber;
use crate::lsm::attribute_index::{Indexed, Wanted};
use crate::model::{
    Action, BATCH_LIMIT, Flags, Grant, LIST_LIMIT, List, ListOf, Listed, ListedRows, Operation, PendingTransfer,
    Posted, Sides, Transfer, UserRole,
};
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

/// The search for a page in a log of `len` rows.
fn wanted(list: &List, of: Attribute, len: u64) -> Wanted<Attribute> {
    let positions = match list.from {
        Some(from) if list.newest => 0..len.min(from.saturating_add(1)),
        Some(from) => from..len,
        None => 0..len,
    };
    let until = list.until.map_or(Some(Date(u64::MAX)), |until| until.0.checked_sub(1).map(Date));
    let positions = if until.is_some() { positions } else { 0..0 };
    let dates = list.since.unwrap_or_default()..=until.unwrap_or_default();
    Wanted { of, positions, dates, newest: list.newest, limit: list.limit.min(LIST_LIMIT) as usize }
}

impl View<'_> {
    /// A pending transfer by its identity.
    pub fn pending(self, txn: TxnId) -> Option<PendingTransfer> {
        self.state.shards.pending().get(txn).map(|row| row.pending)
    }

    /// Up to `limit` pending transfers from a position on, in the order of their creation.
    pub fn pending_transfers(self, from: u64, limit: usize) -> Vec<PendingTransfer> {
        self.state.shards.pending().from(from).take(limit.min(BATCH_LIMIT)).map(|row| row.pending).collect()
    }

    /// A page of a list. Transactions in doubt are not included. `looks` is the budget for examining rows, shared with
    /// subsequent lists. Transfers of other ledgers than the user's are left out, so a page may be short.
    pub(crate) fn list(self, list: &List, by: &Grant, looks: &mut usize) -> Listed {
        let of = match of(list.of) {
            Ok(of) => of,
            Err(id) => return self.recorded(id, list, by, looks),
        };
        let (rows, next, users): (_, _, Vec<UserNumber>) = match list.of {
            ListOf::Pending(_) => {
                let row = |position| self.state.shards.pending().at(position);
                let found = self.state.shards.pending().index().find(
                    wanted(list, of, self.state.shards.pending().len()),
                    looks,
                    row,
                );
                let (rows, users) = found.rows.iter().map(|row| (row.pending, row.by)).unzip();
                (ListedRows::Pending(rows), found.next, users)
            }
            ListOf::Balances(_) => {
                let log = &self.state.history.balances();
                let found = log.index().find(wanted(list, of, log.len()), looks, |position| log.at(position));
                (ListedRows::Balances(found.rows), found.next, Vec::new())
            }
            _ => {
                let log = &self.state.history.posted();
                let found = log.index().find(wanted(list, of, log.len()), looks, |position| log.at(position));
                let visible =
                    found.rows.iter().filter(|row| by.has_in_ledger(UserRole::Reader, row.posted.transfer.ledger));
                let (rows, users) = visible.map(|row| (row.posted, row.by)).unzip();
                (ListedRows::Posted(rows), found.next, users)
            }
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
                    .pending()
                    .get(post.named().txn)
                    .is_some_and(|row| posts(&post.posted(&row.pending.transfer))),
                _ => false,
            }),
        })
    }

    /// Whether balances are requested of an account that does not store them.
    pub(crate) fn lacks_history(self, list: &List, place: AccountRef) -> bool {
        matches!(list.of, ListOf::Balances(_)) && !self.state.shards.row(place).flags.has(Flags::HISTORY)
    }
}
