//! The bodies of responses. A member without a value is left out; only `next` can be null.

use std::collections::BTreeMap;

use drachma_client::books::{self, Details, Line, OpenHold, Page, Receipt, ReceiptKind, Sums};
use drachma_client::{Grant, PendingState, ScanRows};
use serde::Serialize;

use super::keys::KeyValue;
use super::requests::{Freeze, Rule};
use super::text::{AccountName, Amount, Cursor, DateTime, LedgerId, TransactionId};
use crate::problem::{Problem, fragment, kinds};

/// Defines the pages of lists.
macro_rules! pages {
    ($($name:ident: $from:ty => $item:ident),+) => {$(
        /// A page of a list. It may be short or empty before the end.
        #[derive(Serialize)]
        #[cfg_attr(test, derive(utoipa::ToSchema))]
        pub(crate) struct $name {
            data: Vec<$item>,
            /// The `cursor` for the next page. Only null ends the list.
            #[cfg_attr(test, schema(value_type = Option<String>, required))]
            next: Option<Cursor>,
        }

        impl From<Page<$from>> for $name {
            fn from(page: Page<$from>) -> $name {
                $name { data: page.rows.into_iter().map($item::from).collect(), next: page.next.map(Cursor) }
            }
        }
    )+};
}

pages!(
    LedgerPage: (books::Ledger, String) => Ledger,
    LedgerUpdatePage: books::UpdateRecord => LedgerUpdate,
    AccountPage: books::Account => Account,
    HoldPage: OpenHold => Hold,
    UpdatePage: books::ControlsChange => TermsChange
);

/// A page of a list. It may be short or empty before the end.
#[derive(Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub(crate) struct TransactionPage {
    data: Vec<Transaction>,
    /// The `cursor` for the next page. Only null ends the list.
    #[cfg_attr(test, schema(value_type = Option<String>, required))]
    next: Option<Cursor>,
    /// With `next`: everything that was decided after this time has been searched. Not in a search by `reference`
    /// alone.
    #[serde(skip_serializing_if = "Option::is_none")]
    searched_to: Option<DateTime>,
    /// If the request has a period: the dates by which it selects, `posted` or `effective`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) dates: Option<&'static str>,
    /// If the request has a plain date: its time zone.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) time_zone: Option<String>,
}

impl From<books::Transactions> for TransactionPage {
    fn from(books::Transactions { page, searched_to }: books::Transactions) -> TransactionPage {
        let data = page.rows.into_iter().map(Transaction::from).collect();
        TransactionPage {
            data,
            next: page.next.map(Cursor),
            searched_to: searched_to.map(DateTime),
            dates: None,
            time_zone: None,
        }
    }
}

/// The final outcome of a transaction.
#[derive(Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
pub(crate) enum Outcome {
    Committed,
    Rejected,
}

/// The record of a transaction. Members marked *current* are only in `GET /v1/transactions/{id}`; all others never
/// change.
#[derive(Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub struct Transaction {
    id: TransactionId,
    outcome: Outcome,
    /// Always true: the outcome never changes.
    #[serde(rename = "final")]
    is_final: bool,
    /// When it was decided.
    at: DateTime,
    /// Why it was rejected.
    #[serde(skip_serializing_if = "Option::is_none")]
    code: Option<String>,
    /// The part of the request that caused the rejection, as a JSON pointer.
    #[serde(skip_serializing_if = "Option::is_none")]
    pointer: Option<String>,
    /// The account that caused the rejection.
    #[serde(skip_serializing_if = "Option::is_none")]
    account: Option<AccountName>,
    /// The hold that it captures.
    #[serde(skip_serializing_if = "Option::is_none")]
    captures: Option<TransactionId>,
    /// The hold that it releases.
    #[serde(skip_serializing_if = "Option::is_none")]
    releases: Option<TransactionId>,
    /// The transaction that it reverses.
    #[serde(skip_serializing_if = "Option::is_none")]
    reverses: Option<TransactionId>,
    /// The transfers that it captures, releases or reverses, then its own.
    transfers: Vec<Transfer>,
    /// The accounts in its `create`.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    created: Vec<CreatedAccount>,
    /// The accounts in its `update`.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    updated: Vec<UpdatedAccount>,
    #[serde(skip_serializing_if = "Option::is_none")]
    hold: Option<HoldTerms>,
    /// Your own text to search by.
    #[serde(skip_serializing_if = "Option::is_none")]
    reference: Option<String>,
    /// Your own data.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    metadata: BTreeMap<String, String>,
    /// The date for which it counts, if the request gave one.
    #[serde(skip_serializing_if = "Option::is_none")]
    effective_at: Option<DateTime>,
    /// *Current:* its committed reversals, oldest first.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    reversals: Vec<TransactionId>,
    /// *Current:* the groups that own its name and its accounts; that of the name first.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    groups: Vec<String>,
    /// *Current,* with the permission `authors`: the user who sent it.
    #[serde(skip_serializing_if = "Option::is_none")]
    by: Option<String>,
}

impl From<Receipt> for Transaction {
    fn from(receipt: Receipt) -> Transaction {
        let (outcome, code) = match receipt.outcome {
            drachma_client::Outcome::Committed => (Outcome::Committed, None),
            drachma_client::Outcome::Rejected(reason) => (Outcome::Rejected, Some(reason.to_string())),
        };
        let (captures, releases, reverses) = match receipt.kind {
            ReceiptKind::Payment | ReceiptKind::Other => (None, None, None),
            ReceiptKind::Capture(of) => (Some(TransactionId(of)), None, None),
            ReceiptKind::Release(of) => (None, Some(TransactionId(of)), None),
            ReceiptKind::Reversal(of) => (None, None, Some(TransactionId(of))),
        };
        let created = |create: books::Create| CreatedAccount {
            ledger: LedgerId(create.ledger),
            name: AccountName(create.account),
        };
        Transaction {
            id: TransactionId(receipt.name),
            outcome,
            is_final: true,
            at: DateTime(receipt.at),
            code,
            pointer: receipt.culprit.field.as_deref().map(fragment),
            account: receipt.culprit.account.map(AccountName),
            captures,
            releases,
            reverses,
            transfers: receipt.transfers.into_iter().map(Transfer::from).collect(),
            created: receipt.created.into_iter().map(created).collect(),
            updated: receipt.updated.into_iter().map(UpdatedAccount::from).collect(),
            hold: receipt.hold.map(|hold| HoldTerms {
                seconds: hold.seconds(),
                state: None,
                expires_at: None,
                ended_by: None,
            }),
            reference: receipt.reference,
            metadata: receipt.metadata,
            effective_at: receipt.effective_at.map(DateTime),
            reversals: Vec::new(),
            groups: Vec::new(),
            by: None,
        }
    }
}

impl From<Details> for Transaction {
    fn from(details: Details) -> Transaction {
        let mut transaction = Transaction {
            reversals: details.reversals.into_iter().map(TransactionId).collect(),
            groups: details.groups.iter().map(ToString::to_string).collect(),
            by: details.by.map(|user| user.to_string()),
            ..details.receipt.into()
        };
        for (transfer, captured) in transaction.transfers.iter_mut().zip(details.captured) {
            transfer.captured = captured.map(Amount);
        }
        for (transfer, reversed) in transaction.transfers.iter_mut().zip(details.reversed) {
            transfer.reversed = reversed.map(Amount);
        }
        if let Some((terms, current)) = transaction.hold.as_mut().zip(details.hold) {
            terms.state = Some(match current.state {
                PendingState::Open => HoldState::Open,
                PendingState::Posted => HoldState::Captured,
                PendingState::Voided => HoldState::Released,
                PendingState::Expired => HoldState::Expired,
            });
            terms.expires_at = current.expires_at.map(DateTime);
            terms.ended_by = current.ended_by.map(TransactionId);
        }
        transaction
    }
}

/// What a transaction does with a transfer, or would have done.
#[derive(Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
enum Effect {
    Posted,
    Held,
    Captured,
    Released,
    Reversed,
}

/// A transfer of a transaction.
#[derive(Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub struct Transfer {
    ledger: LedgerId,
    /// The debit account. In a reversal, it is the account that pays back.
    from: AccountName,
    /// The credit account.
    to: AccountName,
    amount: Amount,
    /// Your own transfer type.
    code: u16,
    effect: Effect,
    /// `true` if the transaction forces the debits of `from`.
    #[serde(skip_serializing_if = "Option::is_none")]
    forced: Option<bool>,
    /// `true` if `from` is a later source of the request's transfer that began in an earlier item.
    #[serde(skip_serializing_if = "Option::is_none")]
    fallback: Option<bool>,
    /// *Current,* if it was held: how much of it was captured.
    #[serde(skip_serializing_if = "Option::is_none")]
    captured: Option<Amount>,
    /// *Current,* if it can be reversed: how much of it has been.
    #[serde(skip_serializing_if = "Option::is_none")]
    reversed: Option<Amount>,
}

impl From<Line> for Transfer {
    fn from(Line { ledger, from, to, amount, code, effect, forced, fallback }: Line) -> Transfer {
        let effect = match effect {
            books::Effect::Posted => Effect::Posted,
            books::Effect::Held => Effect::Held,
            books::Effect::Captured => Effect::Captured,
            books::Effect::Released => Effect::Released,
            books::Effect::Reversed => Effect::Reversed,
        };
        let from = AccountName(from);
        let to = AccountName(to);
        let amount = Amount(amount);
        let forced = forced.then_some(true);
        let fallback = fallback.then_some(true);
        Transfer {
            ledger: ledger.into(),
            from,
            to,
            amount,
            code,
            effect,
            forced,
            fallback,
            captured: None,
            reversed: None,
        }
    }
}

/// An account that a transaction has created, or found.
#[derive(Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
struct CreatedAccount {
    ledger: LedgerId,
    name: AccountName,
}

/// An account that a transaction has updated, with the controls that it has set. Metadata is not recorded.
#[derive(Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
struct UpdatedAccount {
    ledger: LedgerId,
    name: AccountName,
    #[serde(skip_serializing_if = "Option::is_none")]
    frozen: Option<Freeze>,
    #[serde(skip_serializing_if = "Option::is_none")]
    overdraft_limit: Option<Amount>,
}

impl From<books::AccountUpdate> for UpdatedAccount {
    fn from(update: books::AccountUpdate) -> UpdatedAccount {
        let frozen = update.frozen.map(Freeze::from);
        let overdraft_limit = update.overdraft_limit.map(Amount);
        UpdatedAccount { ledger: LedgerId(update.ledger), name: AccountName(update.account), frozen, overdraft_limit }
    }
}

/// The freeze and the overdraft limit of an account.
#[derive(Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub(crate) struct Terms {
    frozen: Freeze,
    overdraft_limit: Amount,
}

impl From<books::Controls> for Terms {
    fn from(controls: books::Controls) -> Terms {
        Terms { frozen: controls.frozen.into(), overdraft_limit: Amount(controls.overdraft_limit) }
    }
}

/// A committed update of an account.
#[derive(Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub struct TermsChange {
    /// When it took effect.
    at: DateTime,
    /// Its transaction, if that has a name that the user may see.
    #[serde(skip_serializing_if = "Option::is_none")]
    transaction: Option<TransactionId>,
    /// The user who sent it. Only the ledger's managers, and users who may read everything, get it.
    #[serde(skip_serializing_if = "Option::is_none")]
    by: Option<String>,
    before: Terms,
    after: Terms,
    /// `true` if it has set or deleted metadata. The pairs are not recorded.
    #[serde(skip_serializing_if = "Option::is_none")]
    metadata_changed: Option<bool>,
}

impl From<books::ControlsChange> for TermsChange {
    fn from(change: books::ControlsChange) -> TermsChange {
        TermsChange {
            at: DateTime(change.at),
            transaction: change.transaction.map(TransactionId),
            by: change.by.map(|user| user.to_string()),
            before: change.before.into(),
            after: change.after.into(),
            metadata_changed: change.metadata_changed.then_some(true),
        }
    }
}

/// The state of a hold.
#[derive(Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
enum HoldState {
    Open,
    Captured,
    Released,
    Expired,
}

/// The hold of a transaction.
#[derive(Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
struct HoldTerms {
    /// After how many seconds it expires.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[cfg_attr(test, schema(format = Int64))]
    seconds: Option<u32>,
    /// *Current.*
    #[serde(skip_serializing_if = "Option::is_none")]
    state: Option<HoldState>,
    /// *Current:* when it expires.
    #[serde(skip_serializing_if = "Option::is_none")]
    expires_at: Option<DateTime>,
    /// *Current:* its capture or release.
    #[serde(skip_serializing_if = "Option::is_none")]
    ended_by: Option<TransactionId>,
}

/// The promise that a name will never commit.
#[derive(Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub struct Cancellation {
    id: TransactionId,
    /// Always `rejected`.
    outcome: Outcome,
    /// Always true.
    #[serde(rename = "final")]
    is_final: bool,
    /// `cancelled`, or the reason for which it was rejected before.
    code: String,
}

impl Cancellation {
    /// The response to a request to cancel this name.
    ///
    /// # Errors
    /// If the transaction has committed.
    pub fn new(name: &books::TxnName, result: books::Cancellation) -> Result<Cancellation, Problem> {
        match result {
            books::Cancellation::Never(reason) => Ok(Cancellation {
                id: TransactionId(name.clone()),
                outcome: Outcome::Rejected,
                is_final: true,
                code: reason.to_string(),
            }),
            books::Cancellation::AlreadyCommitted => Err(kinds::ALREADY_COMMITTED.problem().about(name)),
        }
    }
}

/// The results of a batch, and their number by outcome.
#[derive(Default, Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub(crate) struct BatchResponse {
    /// Status 201.
    committed: u32,
    /// Status 402.
    rejected: u32,
    /// Status 422.
    conflict: u32,
    /// Status 400, 403 or 404.
    refused: u32,
    /// Status 503: repeat these.
    unknown: u32,
    /// One for each transaction, in the order of the request.
    results: Vec<BatchResult>,
}

impl BatchResponse {
    pub(crate) fn with_capacity(count: usize) -> BatchResponse {
        BatchResponse { results: Vec::with_capacity(count), ..BatchResponse::default() }
    }

    pub(crate) fn push(&mut self, id: TransactionId, result: Result<Transaction, Problem>, replayed: bool) {
        let status = result.as_ref().map_or_else(|problem| problem.status().as_u16(), |_| 201);
        match status {
            201 => self.committed += 1,
            402 => self.rejected += 1,
            422 => self.conflict += 1,
            500.. => self.unknown += 1,
            _ => self.refused += 1,
        }
        let (transaction, problem) = match result {
            Ok(transaction) => (Some(transaction), None),
            Err(problem) => (None, Some(problem)),
        };
        self.results.push(BatchResult { id, status, replayed, transaction, problem });
    }
}

/// What `POST /v1/transactions` would have answered.
#[derive(Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
struct BatchResult {
    id: TransactionId,
    /// The HTTP status.
    status: u16,
    /// Whether the outcome existed before.
    replayed: bool,
    /// With status 201.
    #[serde(skip_serializing_if = "Option::is_none")]
    transaction: Option<Transaction>,
    /// With every other status. Its pointer starts at this transaction.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[cfg_attr(test, schema(value_type = Option<crate::problem::Members>))]
    problem: Option<Problem>,
}

/// A ledger: a currency, or another unit.
#[derive(Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub struct Ledger {
    name: LedgerId,
    /// The number by which rights and raw transfers name it.
    #[cfg_attr(test, schema(format = Int64))]
    number: u32,
    /// The number of digits after the point.
    scale: u8,
    /// The IANA time zone of its plain dates.
    time_zone: String,
}

impl From<(books::Ledger, String)> for Ledger {
    fn from((ledger, time_zone): (books::Ledger, String)) -> Ledger {
        Ledger { number: ledger.number, scale: ledger.scale, name: ledger.into(), time_zone }
    }
}

/// The sums of a ledger's accounts at one moment. They may exceed 128 bits.
#[derive(Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub struct TrialBalance {
    ledger: LedgerId,
    /// The number of accounts.
    accounts: u64,
    /// The sum of posted debits.
    #[cfg_attr(test, schema(value_type = Amount))]
    debits: String,
    /// The sum of posted credits.
    #[cfg_attr(test, schema(value_type = Amount))]
    credits: String,
    /// Credits less debits: always zero.
    #[cfg_attr(test, schema(value_type = Amount))]
    balance: String,
    /// The sums for each account code, in ascending order.
    codes: Vec<CodeSums>,
}

/// The sums of the accounts with one code.
#[derive(Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
struct CodeSums {
    /// Your own account type.
    code: u16,
    /// The number of accounts.
    accounts: u64,
    /// The sum of posted debits.
    #[cfg_attr(test, schema(value_type = Amount))]
    debits: String,
    /// The sum of posted credits.
    #[cfg_attr(test, schema(value_type = Amount))]
    credits: String,
    /// Credits less debits.
    #[cfg_attr(test, schema(value_type = Amount))]
    balance: String,
}

impl From<(u16, Sums)> for CodeSums {
    fn from((code, Sums { accounts, debits, credits, balance }): (u16, Sums)) -> CodeSums {
        CodeSums {
            code,
            accounts,
            debits: debits.to_string(),
            credits: credits.to_string(),
            balance: balance.to_string(),
        }
    }
}

impl From<books::TrialBalance> for TrialBalance {
    fn from(books::TrialBalance { ledger, codes, total }: books::TrialBalance) -> TrialBalance {
        // The total is formatted like the sums of one code. The code 0 is a placeholder.
        let CodeSums { accounts, debits, credits, balance, .. } = (0, total).into();
        let codes = codes.into_iter().map(CodeSums::from).collect();
        TrialBalance { ledger: ledger.into(), accounts, debits, credits, balance, codes }
    }
}

/// An account. With `at`, it has only the `balance` of that date, and neither the other amounts nor the controls.
#[derive(Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub struct Account {
    ledger: LedgerId,
    name: AccountName,
    /// Its number, as the command line and the wire protocol know it.
    number: String,
    rule: Rule,
    /// Your own account type.
    code: u16,
    /// Whether it stores its past balances.
    history: bool,
    /// Whether it refuses transfers.
    closed: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    frozen: Option<Freeze>,
    /// With the rule `no_overdraft`: how far `available` may fall below zero.
    #[serde(skip_serializing_if = "Option::is_none")]
    overdraft_limit: Option<Amount>,
    /// Credits less debits.
    balance: Amount,
    /// The balance less `held`. With the rule `no_credit_balance`, the balance plus `incoming`.
    #[serde(skip_serializing_if = "Option::is_none")]
    available: Option<Amount>,
    /// With the rule `no_overdraft`: `available` plus `overdraft_limit`, but at most zero while it is frozen or
    /// closed. It may be negative.
    #[serde(skip_serializing_if = "Option::is_none")]
    spendable: Option<Amount>,
    /// Reserved by holds from this account.
    #[serde(skip_serializing_if = "Option::is_none")]
    held: Option<Amount>,
    /// Reserved by holds for this account.
    #[serde(skip_serializing_if = "Option::is_none")]
    incoming: Option<Amount>,
    /// The sum of its posted debits.
    #[serde(skip_serializing_if = "Option::is_none")]
    debits: Option<Amount>,
    /// The sum of its posted credits.
    #[serde(skip_serializing_if = "Option::is_none")]
    credits: Option<Amount>,
    /// The date that was asked for.
    #[serde(skip_serializing_if = "Option::is_none")]
    at: Option<DateTime>,
    /// With `at`: the dates by which transfers count, `posted` or `effective`.
    #[serde(skip_serializing_if = "Option::is_none")]
    dates: Option<&'static str>,
    /// With `at`: the ledger's time zone, in which a plain date was read.
    #[serde(skip_serializing_if = "Option::is_none")]
    time_zone: Option<String>,
    /// With `include=metadata`: your own data, as it is now.
    #[serde(skip_serializing_if = "Option::is_none")]
    metadata: Option<BTreeMap<String, String>>,
    /// `true` if the account has more than 1,024 pairs. `metadata` has the first by key.
    #[serde(skip_serializing_if = "Option::is_none")]
    metadata_truncated: Option<bool>,
}

impl Account {
    #[must_use]
    pub fn with_metadata(self, metadata: books::Metadata) -> Account {
        Account { metadata: Some(metadata.pairs), metadata_truncated: metadata.is_truncated.then_some(true), ..self }
    }

    /// Marks it as the account at a past date, of which only the balance is known.
    #[must_use]
    pub fn at(self, at: books::Date, dates: books::DateBasis, calendar: &books::Calendar) -> Account {
        let time_zone = Some(calendar.to_string());
        let dated = Account { at: Some(DateTime(at)), dates: Some(dates.name()), time_zone, ..self };
        let bare = Account { frozen: None, overdraft_limit: None, spendable: None, ..dated };
        Account { available: None, held: None, incoming: None, debits: None, credits: None, ..bare }
    }
}

impl From<books::Account> for Account {
    fn from(account: books::Account) -> Account {
        Account {
            number: account.raw.id.0.to_string(),
            rule: account.rule.into(),
            code: account.raw.code,
            history: account.has_history(),
            closed: account.is_closed(),
            frozen: Some(account.frozen.into()),
            overdraft_limit: account.overdraft_limit.map(Amount),
            balance: Amount(account.balance),
            available: Some(Amount(account.available)),
            spendable: account.spendable.map(Amount),
            held: Some(Amount(account.held)),
            incoming: Some(Amount(account.incoming)),
            debits: Some(Amount(account.ledger.amount(account.raw.debits_posted))),
            credits: Some(Amount(account.ledger.amount(account.raw.credits_posted))),
            at: None,
            dates: None,
            time_zone: None,
            metadata: None,
            metadata_truncated: None,
            ledger: account.ledger.into(),
            name: AccountName(account.name),
        }
    }
}

/// A transfer that is reserved.
#[derive(Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub struct Hold {
    /// The transaction to capture or release, if it has a name that the user may see.
    #[serde(skip_serializing_if = "Option::is_none")]
    transaction: Option<TransactionId>,
    /// The debit account.
    from: AccountName,
    /// The credit account.
    to: AccountName,
    amount: Amount,
    /// Your own transfer type.
    code: u16,
    /// When it was reserved.
    at: DateTime,
    /// When it expires.
    #[serde(skip_serializing_if = "Option::is_none")]
    expires_at: Option<DateTime>,
    /// Your own text to search by.
    #[serde(skip_serializing_if = "Option::is_none")]
    reference: Option<String>,
}

impl From<OpenHold> for Hold {
    fn from(hold: OpenHold) -> Hold {
        Hold {
            transaction: hold.transaction.map(TransactionId),
            from: AccountName(hold.transfer.from),
            to: AccountName(hold.transfer.to),
            amount: Amount(hold.transfer.amount),
            code: hold.transfer.code,
            at: DateTime(hold.at),
            expires_at: hold.expires_at.map(DateTime),
            reference: hold.reference,
        }
    }
}

/// A page of an account's statement.
#[derive(Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub struct Statement {
    /// The dates by which entries are selected and ordered: `posted` or `effective`.
    dates: &'static str,
    /// The ledger's time zone, in which plain dates were read.
    time_zone: String,
    /// The balance at the start of the period.
    opening: Amount,
    /// The balance at its end. Unless the statement is complete, later pages may show another one.
    closing: Amount,
    /// Whether the period has ended and nothing in it is in doubt, so that it never changes. By effective dates, it
    /// must be closed.
    complete: bool,
    data: Vec<Entry>,
    /// The `cursor` for the next page. Only null ends the list.
    #[cfg_attr(test, schema(value_type = Option<String>, required))]
    next: Option<Cursor>,
    /// In the first page: the account's updates in the period.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    updates: Vec<TermsChange>,
    /// If the period may have more updates: the `cursor` with which the list of updates continues.
    #[serde(skip_serializing_if = "Option::is_none")]
    updates_next: Option<Cursor>,
}

impl Statement {
    pub fn new(statement: books::Statement, calendar: &books::Calendar) -> Statement {
        let books::Statement { dates, opening, closing, complete, page, updates, .. } = statement;
        let data = page.rows.into_iter().map(Entry::from).collect();
        let next = page.next.map(Cursor);
        let UpdatePage { data: updates, next: updates_next } = updates.into();
        Statement {
            dates: dates.name(),
            time_zone: calendar.to_string(),
            opening: Amount(opening),
            closing: Amount(closing),
            complete,
            data,
            next,
            updates,
            updates_next,
        }
    }
}

/// A posted transfer in a statement.
#[derive(Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub struct Entry {
    /// When it was posted.
    at: DateTime,
    /// The date for which it counts, if the request gave one.
    #[serde(skip_serializing_if = "Option::is_none")]
    effective_at: Option<DateTime>,
    /// Its transaction, if that has a name that the user may see.
    #[serde(skip_serializing_if = "Option::is_none")]
    transaction: Option<TransactionId>,
    /// The other account.
    other: AccountName,
    /// Negative for a debit.
    amount: Amount,
    /// The opening balance plus the entries up to this one.
    balance: Amount,
    /// Your own transfer type.
    code: u16,
    /// `true` if it was forced.
    #[serde(skip_serializing_if = "Option::is_none")]
    forced: Option<bool>,
    /// Your own text to search by.
    #[serde(skip_serializing_if = "Option::is_none")]
    reference: Option<String>,
    /// The metadata of its transaction.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    metadata: BTreeMap<String, String>,
}

impl From<books::Entry> for Entry {
    fn from(entry: books::Entry) -> Entry {
        Entry {
            at: DateTime(entry.at),
            effective_at: entry.effective_at.map(DateTime),
            transaction: entry.transaction.map(TransactionId),
            other: AccountName(entry.other),
            amount: Amount(entry.amount),
            balance: Amount(entry.balance),
            code: entry.code,
            forced: entry.forced.then_some(true),
            reference: entry.reference,
            metadata: entry.metadata,
        }
    }
}

/// One consistent snapshot, in the order of the request.
#[derive(Default, Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub(crate) struct ReadsResponse {
    pub(crate) accounts: Vec<Account>,
    pub(crate) keys: Vec<KeyValue>,
    pub(crate) scans: Vec<ScanPage>,
}

/// A change of a ledger's setting, or the closing of a period.
#[derive(Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub(crate) struct LedgerUpdate {
    /// When it took effect.
    at: DateTime,
    /// The user who asked for it, if you may see authors.
    #[serde(skip_serializing_if = "Option::is_none")]
    by: Option<String>,
    /// `chart`, `time_zone`, or `closing` if a closing was accepted.
    #[serde(skip_serializing_if = "Option::is_none")]
    setting: Option<&'static str>,
    /// Instead of `setting`, for a finished closing: the first moment that stays open.
    #[serde(skip_serializing_if = "Option::is_none")]
    closed_before: Option<DateTime>,
}

impl From<books::UpdateRecord> for LedgerUpdate {
    fn from(books::UpdateRecord { updated, at, by, .. }: books::UpdateRecord) -> LedgerUpdate {
        LedgerUpdate {
            at: DateTime(at),
            by: by.map(|user| user.to_string()),
            setting: updated.setting.map(books::LedgerSetting::as_str),
            closed_before: updated.setting.is_none().then_some(DateTime(updated.after.closed_before)),
        }
    }
}

/// The keys of a range, in order.
#[derive(Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub(crate) struct ScanPage {
    /// The keys and their values.
    data: Vec<KeyValue>,
    /// The `from` of a scan that continues this one; null at the end of the range.
    #[cfg_attr(test, schema(required))]
    next: Option<String>,
    /// `true` if `next` is in hexadecimal digits.
    #[serde(skip_serializing_if = "Option::is_none")]
    hex: Option<bool>,
}

impl ScanPage {
    pub(crate) fn new(ScanRows { rows, next }: &ScanRows, wants_hex: bool) -> ScanPage {
        let data = rows.iter().map(|(key, entry)| KeyValue::new(key, Some(entry), wants_hex)).collect();
        let next = next.as_ref().map(|key| KeyValue::new(key, None, wants_hex));
        ScanPage { data, hex: next.as_ref().and_then(|next| next.hex), next: next.map(|next| next.key) }
    }
}

/// The user of a token, and its rights. A missing list means all.
#[derive(Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub struct Whoami {
    /// Missing in a cluster without users.
    #[serde(skip_serializing_if = "Option::is_none")]
    user: Option<String>,
    /// `reader`, `poster`, `importer`, `forcer`, `manager`, `operator`, `backup` or `admin`, without those that another
    /// one includes; and the permissions that were given singly.
    roles: Vec<String>,
    /// All that its roles allow: `read`, `write`, `pay`, `refund`, `issue`, `backdate`, `force`, `open`, `control`,
    /// `books`, `authors`, `operate`, `backup` or `admin`.
    permissions: Vec<String>,
    /// The numbers of its ledgers.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[cfg_attr(test, schema(value_type = Option<Vec<u64>>))]
    ledgers: Option<Vec<u32>>,
    /// The parts before the first `/` of its keys.
    #[serde(skip_serializing_if = "Option::is_none")]
    keys: Option<Vec<String>>,
    /// The prefixes of its transactions' names, without the `:` that follows.
    #[serde(skip_serializing_if = "Option::is_none")]
    names: Option<Vec<String>>,
    /// The most that one transfer, hold or capture may move, in smallest units.
    #[serde(skip_serializing_if = "Option::is_none")]
    max_amount: Option<String>,
    /// The cluster's id.
    cluster: String,
    /// Whether this server refuses all changes, as `drachma console` does.
    read_only: bool,
}

impl Whoami {
    /// Describes a user of the cluster with this id.
    pub fn new(grant: &Grant, cluster: String, read_only: bool) -> Whoami {
        Whoami {
            user: grant.user().map(ToString::to_string),
            roles: grant.roles().iter().map(ToString::to_string).collect(),
            permissions: grant.permissions().iter().map(|permission| permission.to_string()).collect(),
            ledgers: grant.ledgers().map(Vec::from),
            keys: grant.keys().map(Vec::from),
            names: grant.names().map(Vec::from),
            max_amount: grant.max_amount().map(|most| most.to_string()),
            cluster,
            read_only,
        }
    }
}

/// The state of this server.
#[derive(Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub(crate) struct Health {
    /// Always `ok`.
    pub(crate) status: &'static str,
}

/// A session of `drachma console`.
#[derive(Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub(crate) struct Session {
    /// A bearer token, valid until the command ends.
    pub(crate) token: String,
}
