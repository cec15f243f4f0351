//! Describes the transactions in doubt, with names and decimal amounts as far as these can be read while a group is
//! down.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use drachma_admin::Admin;
use drachma_admin::health::Health;
use drachma_admin::in_doubt::{InDoubt, InDoubtSurvey};
use drachma_client::books::{AccountRef, Books, Effect, Ledger, LedgerRef, Line};
use drachma_formats::date;
use drachma_protocol::ids::GroupId;
use drachma_protocol::model::{Action, Operation, Transfer};
use futures_util::future::join_all;

use super::report::{InDoubtList, InDoubtTransaction};

/// The number of transactions in a report.
const MAX_LISTED: usize = 100;
/// The number of ledgers whose definitions are read for one report.
const MAX_LEDGERS: usize = 16;
/// A definition may be in the very group that is down.
const DEFINITION_TIMEOUT: Duration = Duration::from_millis(300);

/// The oldest transactions in doubt, as `GET /v1/cluster` has them. It needs the permission `operate`, but no quorum.
pub async fn list(admin: &Admin, books: &Books, health: &Health) -> InDoubtList {
    let InDoubtSurvey { mut transactions, omitted, silent, .. } = InDoubtSurvey::take(admin, health).await;
    let total = omitted.saturating_add(transactions.len() as u64);
    transactions.truncate(MAX_LISTED);
    let lines = |txn: &InDoubt, ledgers: &_| {
        txn.action.as_ref().map(|action| lines_of(action, books, ledgers)).unwrap_or_default()
    };
    // A first pass without definitions finds the ledgers whose definitions are needed.
    let none = BTreeMap::new();
    let numbers: BTreeSet<u32> =
        transactions.iter().flat_map(|txn| lines(txn, &none)).map(|line| line.ledger.number).collect();
    let timeout = DEFINITION_TIMEOUT + books.client().network_allowance();
    let read = |number| async move { books.ledger(&LedgerRef::Number(number), Some(timeout)).await };
    let found = join_all(numbers.into_iter().take(MAX_LEDGERS).map(read)).await;
    let ledgers = found.into_iter().flatten().map(|ledger| (ledger.number, ledger)).collect();
    let describe = |in_doubt: &InDoubt| {
        let name = in_doubt.action.as_ref().and_then(|action| action.transaction()?.name());
        InDoubtTransaction {
            id: name.map_or_else(|| in_doubt.txn.id.to_string(), |name| name.to_string()),
            named: name.is_some(),
            since: date::show(in_doubt.since.0),
            home: in_doubt.home.to_string(),
            held_by: ids(&in_doubt.held_by),
            waits_for: ids(&in_doubt.waits_for),
            transfers: lines(in_doubt, &ledgers).into_iter().map(Into::into).collect(),
        }
    };
    InDoubtList { total, silent: ids(&silent), data: transactions.iter().map(describe).collect() }
}

fn ids(groups: &[GroupId]) -> Vec<String> {
    groups.iter().map(GroupId::to_string).collect()
}

/// A named transaction has the names of its accounts. Others are shown with numbers.
fn lines_of(action: &Action, books: &Books, ledgers: &BTreeMap<u32, Ledger>) -> Vec<Line> {
    let line = |transfer: &Transfer, effect| {
        let ledger =
            ledgers.get(&transfer.ledger).cloned().unwrap_or(Ledger { name: None, number: transfer.ledger, scale: 0 });
        let from = AccountRef::Raw(transfer.debit);
        let to = AccountRef::Raw(transfer.credit);
        Line {
            amount: ledger.amount(transfer.amount),
            ledger,
            from,
            to,
            code: transfer.code,
            effect,
            forced: false,
            fallback: false,
        }
    };
    let of_operation = |operation: &Operation| match operation {
        Operation::Transfer(transfer) => Some(line(transfer, Effect::Posted)),
        Operation::Hold(hold) => Some(line(&hold.transfer, Effect::Held)),
        _ => None,
    };
    match action {
        Action::Transfer(transfer) => vec![line(transfer, Effect::Posted)],
        Action::Transaction(transaction) if transaction.name().is_some() => books.preview(transaction),
        Action::Transaction(transaction) => transaction.operations.iter().filter_map(of_operation).collect(),
        Action::Expire(_) => Vec::new(),
    }
}
