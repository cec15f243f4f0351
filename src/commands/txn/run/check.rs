//! Checks all rows before the first one is recorded or sent.
//!
//! Afterwards a row can no longer be corrected, and a rejection would use up its name.

use std::borrow::Cow;
use std::collections::{HashMap, HashSet};

use drachma_client::Status;
use drachma_client::books::{self, AccountRef, Date, LedgerRef, PAGE_LIMIT, Payment, Read, ReadValue, TxnName};
use drachma_formats::date;
use drachma_payments::{DriverRequest, DriverResponse, Payer};
use drachma_protocol::ids::{AccountId, TxnId};

use crate::cli::Context;
use crate::cli::exit::Failure;
use crate::import::erasable::{self, ErasableRow, Identities, RequestDigest};
use crate::import::files::{FileRow, RowPosition, TransactionFiles};
use crate::import::manifest::ManifestEntry;
use crate::import::{EqualRows, content, explicit_fingerprint, row_id};

const NAME_THE_RUN: &str = "name the run, such as `--run-id salaries-november`";

pub(super) struct CheckedRows {
    /// Each row as an entry for the manifest, the cluster's list of the rows of this run.
    pub(super) rows: Vec<(ManifestEntry, TxnId)>,
    /// See [`Identities::predecessors`].
    pub(super) predecessors: HashMap<usize, usize>,
    /// See [`Identities::continues_series`].
    pub(super) continues_series: bool,
}

pub(super) async fn check(
    context: &Context,
    files: &TransactionFiles,
    run_id: Option<&str>,
) -> Result<CheckedRows, Failure> {
    let grant = context.client.grant(context.timeout).await?;
    let Identities { fingerprints, predecessors, continues_series } = match run_id {
        Some(run_id) => identify_erasable(context, files, run_id).await?,
        None => Identities::default(),
    };
    let mut rows = Vec::new();
    let mut equal_rows = EqualRows::default();
    let mut own_names = HashMap::new();
    let mut accounts = AccountCheck::default();
    for (index, row) in files.rows().enumerate() {
        let row = row?;
        let mut entry = identify(&row, run_id, &mut equal_rows)?;
        let whole_fingerprint = entry.fingerprint;
        entry.fingerprint = fingerprints.get(&index).copied().unwrap_or(whole_fingerprint);
        let name = entry.txn_name(run_id.unwrap_or_default())?;
        if !grant.may_use(&name) {
            let failure = Failure::failed(format!("denied: the user may not use the name {name}")).hint(
                "names and --run-id must begin with a prefix that `drachma access whoami` shows, and a colon. Do \
                 not rename a run that has been started, because that pays its rows again",
            );
            return Err(row.position.locate(failure));
        }
        // A name from the file may occur twice only with the same content, because the second row is then a retry.
        if row.name.is_some() {
            let (fingerprint, first) = *own_names.entry(name.id()).or_insert((whole_fingerprint, row.position));
            if fingerprint != whole_fingerprint {
                let RowPosition { file, line } = first;
                return Err(row.position.invalid(format_args!("{name} also names another payment, at {file}:{line}")));
            }
        }
        validate(context, &name, &row.payment).await.map_err(|error| row.position.locate(error))?;
        accounts.add(context, &row).await?;
        rows.push((entry, context.books.txn(&name)));
    }
    if rows.is_empty() {
        return Err(Failure::usage("expected a transaction, but the input has none"));
    }
    if run_id.is_none() && !files.is_one_request() {
        let failure = Failure::usage("an import needs --run-id, or a row whose id was edited would be paid again");
        return Err(failure.hint(NAME_THE_RUN));
    }
    accounts.finish(context).await?;
    Ok(CheckedRows { rows, predecessors, continues_series })
}

/// Finds the identities of the rows whose whole content must not be hashed.
async fn identify_erasable(context: &Context, files: &TransactionFiles, run_id: &str) -> Result<Identities, Failure> {
    let mut rows = Vec::new();
    let mut equal_rows = EqualRows::default();
    for (index, row) in files.rows().enumerate() {
        let row = row?;
        let permanent_content = content::permanent(&row.payment);
        if permanent_content == content::of_payment(&row.payment) {
            continue;
        }
        let old_entry = identify(&row, Some(run_id), &mut equal_rows)?;
        let digest = request_digest(context, &old_entry.txn_name(run_id)?, &row.payment).await;
        let digest = digest.map_err(|error| row.position.locate(error))?;
        rows.push(ErasableRow { index, old_entry, permanent_content, digest });
    }
    erasable::identify(&context.books, run_id, &rows, context.timeout).await
}

/// Identifies a row by its whole content.
fn identify(row: &FileRow<'_>, run_id: Option<&str>, equal_rows: &mut EqualRows) -> Result<ManifestEntry, Failure> {
    let content = content::of_payment(&row.payment);
    let fingerprint = match (&row.name, run_id) {
        (Some(name), _) => explicit_fingerprint(name.as_str(), &content),
        (None, Some(run_id)) => row_id(run_id, &content, equal_rows.add(&content)),
        (None, None) => {
            let failure = row.position.invalid("this payment has no name, so repeating the run would pay it again");
            return Err(failure.hint(NAME_THE_RUN));
        }
    };
    let explicit_id = row.name.as_ref().map(|name| name.as_str().into());
    Ok(ManifestEntry { fingerprint, line: row.position.line, is_named: true, explicit_id })
}

async fn request_digest(context: &Context, name: &TxnName, payment: &Payment) -> Result<RequestDigest, books::Error> {
    const UNKNOWN: books::Error = books::Error::Unknown(Status::Unknown);
    let mut payer = Payer::new(name, Cow::Borrowed(payment), Date(date::now()))?;
    loop {
        if let Some(digest) = payer.request_digest() {
            return Ok(digest);
        }
        let answer = look_up(context, payer.question()).await.ok_or(UNKNOWN)?;
        if let Some(result) = payer.on_answer(answer) {
            return Err(result.err().unwrap_or(UNKNOWN));
        }
    }
}

/// Takes a payment through the client's own checks of limits, ledgers, amounts and dates, and stops before it is sent.
async fn validate(context: &Context, name: &TxnName, payment: &Payment) -> Result<(), books::Error> {
    let mut payer = Payer::new(name, Cow::Borrowed(payment), Date(date::now()))?;
    while let Some(answer) = look_up(context, payer.question()).await {
        match payer.on_answer(answer) {
            Some(Err(error)) if !error.is_final() => return Err(error),
            Some(_) => break,
            None => {}
        }
    }
    Ok(())
}

/// Answers the questions that a payer asks to check its request; `None` for any other.
async fn look_up(context: &Context, question: DriverRequest<'_>) -> Option<Result<DriverResponse, books::Error>> {
    let timeout = Some(context.timeout);
    Some(match question {
        DriverRequest::Ledger(ledger) => context.books.ledger(&ledger, timeout).await.map(DriverResponse::Ledger),
        DriverRequest::TimeZones(ledgers) => {
            context.books.time_zones(ledgers, timeout).await.map(DriverResponse::TimeZones)
        }
        // The payer is about to refuse the date, unless the name has an outcome already.
        DriverRequest::ExistingRecord(name) => {
            let records = context.client.records(&[context.books.txn(name)], timeout).await;
            records.map(|mut records| DriverResponse::Record(records.remove(0))).map_err(books::Error::from)
        }
        _ => return None,
    })
}

/// Checks that the accounts of transfers exist, or that the files create them in time.
#[derive(Default)]
struct AccountCheck<'a> {
    seen: HashSet<AccountId>,
    /// The accounts that have yet to be looked up, each with the first row that uses it.
    unread: Vec<AccountUse<'a>>,
    first_missing: Option<AccountUse<'a>>,
    missing: usize,
}

struct AccountUse<'a> {
    ledger: LedgerRef,
    account: AccountRef,
    position: RowPosition<'a>,
}

impl<'a> AccountCheck<'a> {
    async fn add(&mut self, context: &Context, row: &FileRow<'a>) -> Result<(), Failure> {
        for new in &row.payment.create {
            let ledger = context.books.ledger(&new.ledger, Some(context.timeout)).await?;
            self.seen.insert(new.account.id(ledger.number));
        }
        for transfer in &row.payment.transfers {
            let ledger = context.books.ledger(&transfer.ledger, Some(context.timeout)).await?;
            for account in transfer.sources().chain([&transfer.to]) {
                if !self.seen.insert(account.id(ledger.number)) {
                    continue;
                }
                if self.unread.len() == PAGE_LIMIT as usize {
                    self.read(context).await?;
                }
                let ledger = transfer.ledger.clone();
                self.unread.push(AccountUse { ledger, account: account.clone(), position: row.position });
            }
        }
        Ok(())
    }

    async fn read(&mut self, context: &Context) -> Result<(), Failure> {
        let reads: Vec<Read> =
            self.unread.iter().map(|used| Read::Account(used.ledger.clone(), used.account.clone())).collect();
        let results = context.books.read(&reads, Some(context.timeout)).await?;
        for (account, found) in self.unread.drain(..).zip(results) {
            if found == ReadValue::Account(None) {
                self.missing += 1;
                self.first_missing.get_or_insert(account);
            }
        }
        Ok(())
    }

    async fn finish(mut self, context: &Context) -> Result<(), Failure> {
        if !self.unread.is_empty() {
            self.read(context).await?;
        }
        let Some(AccountUse { ledger, account, position }) = self.first_missing else { return Ok(()) };
        let more =
            if self.missing > 1 { format!(", and {} more are missing", self.missing - 1) } else { String::new() };
        let failure =
            position.invalid(format_args!("ledger {ledger} has no account {account}{more}; nothing was paid"));
        Err(failure.hint(format!("create them with `drachma account create ACCOUNT... --ledger {ledger}`")))
    }
}
