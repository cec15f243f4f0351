//! Turns the results of the named API into the rows of tables and JSON.

use std::time::Duration;

use drachma_client::books::{
    self, Amount, Books, Details, Effect, Error, Freeze, Kind, Ledger, Line, OpenHold, Receipt, Rule,
};
use drachma_formats::json::{Blame, Decimal, Optional, Verdict, named};
use drachma_protocol::ids::{AccountId, TxnId};
use drachma_protocol::model::{Outcome, PendingState, PendingTransfer, Posted, Transfer};
use drachma_protocol::time::Date;

/// An amount.
pub fn decimal(amount: Amount) -> Decimal {
    Decimal(amount.to_string())
}

/// A defined ledger.
pub fn ledger(ledger: &Ledger) -> named::Ledger {
    named::Ledger {
        ledger: ledger.to_string(),
        number: ledger.number,
        scale: ledger.scale.into(),
        result: Optional(None),
    }
}

/// The word for a rule, as in the HTTP API.
pub fn rule(rule: Rule) -> &'static str {
    match rule {
        Rule::NoOverdraft => "no_overdraft",
        Rule::NeverPositive => "no_credit_balance",
        Rule::AlwaysZero => "always_zero",
        Rule::None => "none",
    }
}

/// An account.
pub fn account(account: &books::Account) -> named::Account {
    let has_limit = account.raw.terms.overdraft_limit > 0;
    let with_limit = |amount: Option<Amount>| Optional(amount.filter(|_| has_limit).map(decimal));
    named::Account {
        account: account.name.to_string(),
        ledger: account.ledger.to_string(),
        code: account.raw.code,
        rule: rule(account.rule),
        history: account.has_history(),
        closed: account.is_closed(),
        frozen: Optional((account.frozen != Freeze::No).then(|| account.frozen.word())),
        balance: decimal(account.balance),
        available: decimal(account.available),
        overdraft_limit: with_limit(account.overdraft_limit),
        spendable: with_limit(account.spendable),
        held: decimal(account.held),
        incoming: decimal(account.incoming),
        number: Optional(Some(account.raw.id)),
        metadata: Optional(None),
    }
}

/// A change to an account.
pub fn update(change: books::TermsChange) -> named::Update {
    named::Update {
        at: change.at,
        transaction: change.transaction,
        by: Optional(change.by),
        previous_frozen: change.before.frozen.word(),
        frozen: change.after.frozen.word(),
        previous_overdraft_limit: decimal(change.before.overdraft_limit),
        overdraft_limit: decimal(change.after.overdraft_limit),
        metadata_changed: flag(change.metadata_changed),
    }
}

/// The cause of a rejection.
pub fn blame(receipt: &Receipt) -> Blame {
    let account = receipt.culprit.account.as_ref().map(ToString::to_string);
    Blame { account: Optional(account), cause: Optional(receipt.culprit.field.as_deref().and_then(part)) }
}

/// The part of a payment that a JSON pointer leads into, counted from 1: `transfer 2` for `/transfers/1/amount`.
pub fn part(pointer: &str) -> Option<String> {
    let mut segments = pointer.split('/').skip(1);
    let (list, index) = (segments.next()?, segments.next()?.parse::<u64>().ok()?);
    Some(format!("{} {}", list.trim_end_matches('s'), index.saturating_add(1))).filter(|_| list != "metadata")
}

fn some<T>(items: Vec<T>) -> Optional<Vec<T>> {
    Optional((!items.is_empty()).then_some(items))
}

fn flag(is_set: bool) -> Optional<bool> {
    Optional(is_set.then_some(true))
}

fn updated(receipt: &Receipt) -> Optional<Vec<String>> {
    some(receipt.updated.iter().map(|update| update.account.to_string()).collect())
}

/// A transaction in a list: a row for each of its transfers, or one if it has none.
pub fn transaction(receipt: &Receipt, verdict: &Verdict) -> Vec<named::ListedTransaction> {
    let row = |line: Option<&Line>| named::ListedTransaction {
        at: receipt.at,
        name: receipt.name.clone(),
        verdict: verdict.clone(),
        from: line.map(|line| line.from.to_string()),
        to: line.map(|line| line.to.to_string()),
        amount: line.map(|line| decimal(line.amount)),
        ledger: line.map(|line| line.ledger.to_string()),
        code: line.map(|line| line.code),
        effect: line.and_then(|line| effect(receipt, line).0),
        forced: flag(line.is_some_and(|line| line.forced)),
        updated: updated(receipt),
        of: Optional(match &receipt.kind {
            Kind::Capture(of) | Kind::Release(of) | Kind::Reversal(of) => Some(of.clone()),
            Kind::Payment | Kind::Other => None,
        }),
        effective_at: Optional(receipt.effective_at),
        reference: Optional(receipt.reference.clone()),
        metadata: some(receipt.metadata.clone().into_iter().collect()),
    };
    receipt.transfers.iter().map(Some).chain(receipt.transfers.is_empty().then_some(None)).map(row).collect()
}

/// The record of a name, and its transfers.
pub fn details(details: &Details, verdict: Verdict) -> (named::Transaction, Vec<named::Transfer>) {
    let Details { receipt, hold, .. } = details;
    let mut links = named::Links {
        hold: Optional(hold.as_ref().map(|hold| state(hold.state))),
        expires_at: Optional(
            hold.as_ref().filter(|hold| hold.state == PendingState::Open).and_then(|it| it.expires_at),
        ),
        ended_by: Optional(hold.as_ref().and_then(|hold| hold.ended_by.clone())),
        reversals: some(details.reversals.iter().map(ToString::to_string).collect()),
        ..named::Links::default()
    };
    match receipt.kind.clone() {
        Kind::Capture(of) => links.captures.0 = Some(of),
        Kind::Release(of) => links.releases.0 = Some(of),
        Kind::Reversal(of) => links.reverses.0 = Some(of),
        Kind::Payment | Kind::Other => {}
    }
    let transaction = named::Transaction {
        name: receipt.name.clone(),
        verdict,
        at: Optional(Some(receipt.at)),
        blame: blame(receipt),
        links,
        reference: Optional(receipt.reference.clone()),
        metadata: some(receipt.metadata.clone().into_iter().collect()),
        effective_at: Optional(receipt.effective_at),
        created: some(receipt.created.iter().map(|create| create.account.to_string()).collect()),
        updated: updated(receipt),
        by: Optional(details.by.clone()),
    };
    let later = |amounts: &[Option<Amount>], index: usize| Optional(amounts.get(index).copied().flatten().map(decimal));
    let transfer = |(index, transfer)| named::Transfer {
        captured: later(&details.captured, index),
        reversed: later(&details.reversed, index),
        effect: effect(receipt, transfer),
        ..line(transfer)
    };
    (transaction, receipt.transfers.iter().enumerate().map(transfer).collect())
}

/// A transfer of a transaction, in a list of several transactions.
pub fn transfer(receipt: &Receipt, transfer: &Line) -> named::Transfer {
    named::Transfer {
        transaction: Optional(Some(receipt.name.clone())),
        effect: effect(receipt, transfer),
        at: Optional(Some(receipt.at)),
        effective_at: Optional(receipt.effective_at),
        reference: Optional(receipt.reference.clone()),
        ..line(transfer)
    }
}

/// An open hold.
pub fn hold(hold: &OpenHold) -> named::Transfer {
    named::Transfer {
        transaction: Optional(hold.transaction.clone()),
        id: Optional(hold.transaction.is_none().then_some(hold.id)),
        at: Optional(Some(hold.at)),
        expires_at: Optional(hold.expires_at),
        reference: Optional(hold.reference.clone()),
        ..line(&hold.transfer)
    }
}

/// An entry of a statement.
pub fn entry(entry: books::Entry) -> named::Entry {
    named::Entry {
        at: entry.at,
        effective_at: Optional(entry.effective_at),
        id: Optional(entry.transaction.is_none().then_some(entry.id)),
        transaction: entry.transaction,
        other: entry.other.to_string(),
        amount: decimal(entry.amount),
        balance: decimal(entry.balance),
        code: entry.code,
        forced: flag(entry.forced),
        reference: Optional(entry.reference),
        metadata: some(entry.metadata.into_iter().collect()),
    }
}

fn line(line: &Line) -> named::Transfer {
    let (from, to, ledger) = (line.from.to_string(), line.to.to_string(), line.ledger.to_string());
    let (amount, forced) = (decimal(line.amount), flag(line.forced));
    named::Transfer { from, to, amount, ledger, code: line.code, forced, ..named::Transfer::default() }
}

fn effect(receipt: &Receipt, line: &Line) -> Optional<&'static str> {
    Optional(Some(match line.effect {
        _ if receipt.outcome != Outcome::Committed => "none",
        Effect::Posted => "posted",
        Effect::Held => "held",
        Effect::Captured => "captured",
        Effect::Released => "released",
        Effect::Reversed => "reversed",
    }))
}

fn state(state: PendingState) -> &'static str {
    match state {
        PendingState::Open => "open",
        PendingState::Posted => "captured",
        PendingState::Voided => "released",
        PendingState::Expired => "expired",
    }
}

/// A row of a raw list, before its names are looked up.
pub struct Listed {
    transfer: Transfer,
    transaction: Option<TxnId>,
    at: Date,
    // Its state, and the posted amount.
    hold: Option<(PendingState, u128)>,
}

impl From<&Posted> for Listed {
    fn from(row: &Posted) -> Listed {
        Listed { transfer: row.transfer, transaction: row.transaction, at: row.posted_at, hold: None }
    }
}

impl From<&PendingTransfer> for Listed {
    fn from(row: &PendingTransfer) -> Listed {
        let hold = Some((row.state, row.posted));
        Listed { transfer: row.transfer, transaction: Some(row.begun_by), at: row.made_at, hold }
    }
}

/// Transfers of one ledger, with the names of their accounts and transactions.
///
/// # Errors
/// If a group does not respond in time.
pub async fn listed(
    books: &Books,
    ledger: &Ledger,
    rows: &[Listed],
    timeout: Duration,
) -> Result<Vec<named::Transfer>, Error> {
    let accounts: Vec<AccountId> = rows.iter().flat_map(|row| [row.transfer.debit, row.transfer.credit]).collect();
    let transactions: Vec<TxnId> = rows.iter().filter_map(|row| row.transaction).collect();
    let (names, titles) =
        tokio::try_join!(books.names(&accounts, Some(timeout)), books.titles(&transactions, Some(timeout)))?;
    let row = |(row, names): (&Listed, &[books::AccountRef])| {
        let (transfer, title) = (&row.transfer, row.transaction.and_then(|txn| titles.get(&txn)));
        named::Transfer {
            transaction: Optional(title.map(|title| title.name.clone())),
            id: Optional(title.is_none().then_some(transfer.id)),
            from: names[0].to_string(),
            to: names[1].to_string(),
            amount: decimal(ledger.amount(transfer.amount)),
            ledger: ledger.to_string(),
            code: transfer.code,
            hold: Optional(row.hold.map(|(hold, _)| state(hold))),
            captured: Optional(row.hold.map(|(_, posted)| decimal(ledger.amount(posted)))),
            at: Optional(Some(row.at)),
            effective_at: Optional((transfer.effective_at != Date(0)).then_some(transfer.effective_at)),
            reference: Optional(title.and_then(|title| title.reference.clone())),
            ..named::Transfer::default()
        }
    };
    Ok(rows.iter().zip(names.chunks_exact(2)).map(row).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pointer_is_a_part_counted_from_one() {
        for (pointer, expected) in [
            ("/transfers/0", Some("transfer 1")),
            ("/transfers/1/amount", Some("transfer 2")),
            ("/conditions/2", Some("condition 3")),
            ("/create/0", Some("create 1")),
            ("/metadata/7", None),
            ("/reference", None),
            ("/0", None),
        ] {
            assert_eq!(part(pointer).as_deref(), expected, "{pointer}");
        }
    }
}
