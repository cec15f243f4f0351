//! Vectors of statements, lists of accounts and ledgers, and reads of single rows.

use drachma_protocol::model::{AccountName, Label, LedgerDefinition, StatementEntry};
use drachma_protocol::time::DateBasis;

use super::*;

pub(super) fn values() -> Vec<Value> {
    let sample = transfer();
    let txn = TxnId { id: TransferId(42), first: transfer().debit };
    let entry = StatementEntry {
        at: Date(1_800_000_005_000_000),
        effective_at: Date(1_700_000_000_000_000),
        transfer: sample.id,
        transaction: Some(txn),
        other: sample.credit,
        is_debit: true,
        amount: sample.amount,
        code: sample.code,
        debits_posted: sample.amount,
        credits_posted: 1000,
    };
    let name: AccountName = "customer:alice".parse().unwrap();
    let account = Account::from(NewAccount::new(name.account(978), 978));
    let definition = LedgerDefinition { name: "EUR".parse().unwrap(), number: 978, scale: 2 };
    let page = |rows| Reply::Listed(ListPage { rows, next: None, by: Vec::new() });
    let accounts = ListedRows::Accounts(vec![(account, Some(Label::Account { ledger: 978, name }))]);
    let within = IdRecord { transaction: Some(txn), ..recorded() };
    vec![
        value("ListOf", "a statement by effective dates", &ListOf::Entries((sample.debit, DateBasis::Effective))),
        value("ListOf", "a balance at a date", &ListOf::BalanceAt((sample.debit, DateBasis::Posted))),
        value("ListOf", "the accounts of a ledger with a code", &ListOf::Accounts((978, Some(7)))),
        value("Reply", "a page of a statement", &page(ListedRows::Entries(vec![entry]))),
        value("Reply", "a page of accounts", &page(accounts)),
        value("Reply", "a page of ledgers", &page(ListedRows::Ledgers(vec![definition]))),
        value("Reply", "the outcome of an id within a transaction", &Reply::Recorded(Some(Box::new(within)))),
        value("Reply", "a read that is left for later", &Reply::Later(Nothing {})),
    ]
}
