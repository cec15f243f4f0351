//! `drachma txn list`: lists and searches named transactions.

use std::time::Instant;

use clap::{Args, ValueEnum};
use drachma_client::books::{
    AccountRef, Amount, DateBasis, GivenDate, LedgerRef, Outcomes, PAGE_LIMIT, Paging, TransactionFilter, Transactions,
};
use drachma_formats::date;
use drachma_http::json::responses::Transaction;
use drachma_protocol::time::Date;
use serde_json::{Value, json};

use crate::cli::action::{Action, Requires};
use crate::cli::dates::DatesArg;
use crate::cli::exit::{Failure, Outcome};
use crate::cli::output::{self, Format};
use crate::cli::tables::Column;
use crate::cli::{Context, paging, payment, text};

const COLUMNS: &[Column] = &[
    Column::text("at", "/at"),
    Column::text("name", "/id"),
    Column::text("outcome", "/outcome"),
    Column::text("code", "/code"),
    Column::text("from", "/transfer/from"),
    Column::text("to", "/transfer/to"),
    Column::number("amount", "/transfer/amount"),
    Column::text("ledger", "/transfer/ledger"),
    Column::text("effect", "/transfer/effect"),
    Column::text("forced", "/transfer/forced"),
    Column::text("captures", "/captures"),
    Column::text("releases", "/releases"),
    Column::text("reverses", "/reverses"),
    Column::text("updated", "/updated/*/name"),
    Column::text("effective_at", "/effective_at"),
    Column::text("reference", "/reference"),
    Column::text("metadata", "/metadata"),
];

/// `drachma txn list`. A transaction must satisfy all conditions.
#[derive(Args, Debug)]
pub(crate) struct ListArgs {
    /// Only transactions in this ledger
    #[arg(long)]
    ledger: Option<LedgerRef>,
    /// Only those that pay from or to this account, or create or update it
    #[arg(long, requires = "ledger")]
    account: Option<AccountRef>,
    /// Only those with this outcome [default: committed]
    #[arg(long)]
    outcome: Option<OutcomeArg>,
    /// Only those with this whole text as their name, that of the payment they follow, their reference or a metadata
    /// value; the case of letters is ignored
    #[arg(long, allow_hyphen_values = true)]
    text: Option<String>,
    /// Only those with this reference
    #[arg(long, value_name = "TEXT")]
    reference: Option<String>,
    /// Only those with this metadata; may be repeated
    #[arg(long, value_name = "KEY=VALUE")]
    metadata: Vec<String>,
    /// Only those with a transfer of this amount
    #[arg(long, requires = "ledger", conflicts_with_all = ["min_amount", "max_amount"])]
    amount: Option<Amount>,
    /// Only those with a transfer of at least this amount
    #[arg(long, value_name = "AMOUNT", requires = "ledger")]
    min_amount: Option<Amount>,
    /// Only those with a transfer of at most this amount
    #[arg(long, value_name = "AMOUNT", requires = "ledger")]
    max_amount: Option<Amount>,
    /// Start date: 2026-11-01, yesterday, 2026-11-01T10:00:00Z, 3d (ago), or microseconds since 1970
    #[arg(long, value_name = "DATE", value_parser = date::parse_given)]
    since: Option<GivenDate>,
    /// End date, exclusive
    #[arg(long, value_name = "DATE", value_parser = date::parse_given)]
    until: Option<GivenDate>,
    #[command(flatten)]
    dates: DatesArg,
    /// Continue from the cursor that the previous page printed; it contains the conditions
    #[arg(long, value_name = "CURSOR")]
    from: Option<String>,
    /// Maximum number of transactions
    #[arg(long, default_value_t = 100, value_parser = clap::value_parser!(u32).range(1..))]
    limit: u32,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum OutcomeArg {
    Committed,
    Rejected,
    Any,
}

impl ListArgs {
    pub(super) fn action(self) -> Result<Action, Failure> {
        let filter = self.filter()?;
        Ok(Action::connected(Requires::Nothing, async move |context, _| list(context, &self, &filter).await))
    }

    /// The filter without its period, which may need a time zone.
    fn filter(&self) -> Result<TransactionFilter, Failure> {
        Ok(TransactionFilter {
            ledger: self.ledger.clone(),
            account: self.account.clone(),
            outcome: self.outcome.map(|outcome| match outcome {
                OutcomeArg::Committed => Outcomes::Committed,
                OutcomeArg::Rejected => Outcomes::Rejected,
                OutcomeArg::Any => Outcomes::Any,
            }),
            text: self.text.clone(),
            reference: self.reference.clone(),
            metadata: payment::metadata(&self.metadata)?,
            since: None,
            until: None,
            effective: self.dates.is_effective(),
            min_amount: self.amount.or(self.min_amount),
            max_amount: self.amount.or(self.max_amount),
        })
    }

    /// Why these conditions may have missed a transaction that the user has in mind.
    fn hints(&self) -> impl Iterator<Item = &'static str> + use<> {
        let is_exact = self.reference.is_some() || !self.metadata.is_empty();
        let hints = [
            (self.outcome.is_none(), "--outcome any includes rejected transactions"),
            (self.text.is_some(), "--text matches a whole name, reference or metadata value, not a part of one"),
            (self.text.is_some() && self.account.is_none(), "to search by an account, use --ledger and --account"),
            (is_exact, "--reference and --metadata match exactly; --text ignores the case of letters"),
            (
                self.until.is_some() && !self.dates.is_effective(),
                "if the history was imported later, add --dates effective",
            ),
        ];
        hints.into_iter().filter_map(|(applies, hint)| applies.then_some(hint))
    }
}

/// Lists transactions up to the limit. A search that finds too few ends after the timeout, and says how far it has got.
///
/// # Errors
/// Exit status 2 if the conditions or the cursor are invalid, 3 if a group does not respond in time.
async fn list(context: &Context, args: &ListArgs, filter: &TransactionFilter) -> Outcome {
    let begun = Instant::now();
    let period = [args.since, args.until];
    let calendar = match &args.ledger {
        Some(ledger) => context.books.calendar_of_request(ledger, &period, Some(context.timeout)).await?,
        None => context.books.calendar_for(None, &period, Some(context.timeout)).await?.unwrap_or_default(),
    };
    let [since, until] = period.map(|date| date.map(|date| calendar.resolve(date)));
    let filter = &TransactionFilter { since, until, ..filter.clone() };
    if period != [None, None] && context.format == Format::Table {
        let dates = args.dates.given().unwrap_or(DateBasis::Posted);
        output::remark(text::period(dates, &calendar, since, until));
    }
    let mut found = Vec::new();
    let mut cursor = paging::cursor(&args.from)?;
    let mut remaining = args.limit;
    let stopped_at = loop {
        let request = Paging { cursor, limit: remaining.min(PAGE_LIMIT) };
        let Transactions { page, searched_to } =
            context.books.transactions(filter, &request, Some(context.timeout)).await?;
        remaining = remaining.saturating_sub(page.rows.len() as u32);
        cursor = page.next;
        let is_late = page.rows.is_empty() && begun.elapsed() >= context.timeout;
        found.extend(page.rows.into_iter().map(Transaction::from));
        if cursor.is_none() || remaining == 0 || is_late {
            break if is_late { searched_to } else { None };
        }
    };
    if let Some(Date(at)) = stopped_at {
        output::remark(format!("Searched back to {}; a longer --timeout searches further", date::show(at)));
    }
    if found.is_empty() && args.from.is_none() {
        output::remark("No transaction was found");
        for hint in args.hints() {
            output::remark(format!("hint: {hint}"));
        }
    }
    match context.format {
        Format::Json => paging::print(context, COLUMNS, found, cursor),
        Format::Table => {
            let rows = found.iter().flat_map(transfer_rows).map(|row| text::in_local_time(row, &calendar));
            paging::print(context, COLUMNS, rows.collect(), cursor)
        }
    }
}

/// The rows of a transaction in a table: a copy for each transfer, which is under `transfer`; one if it has none.
pub(super) fn transfer_rows(transaction: &Transaction) -> Vec<Value> {
    let mut row = json!(transaction);
    let transfers = match row["transfers"].take() {
        Value::Array(transfers) if !transfers.is_empty() => transfers,
        _ => return vec![row],
    };
    let mut rows = Vec::new();
    for mut transfer in transfers {
        // The API has the effect that a rejected transfer would have had, which a reader could take for a fact.
        if row["outcome"] != "committed" {
            transfer["effect"] = json!("none");
        }
        row["transfer"] = transfer;
        rows.push(row.clone());
    }
    rows
}
