//! `drachma transactions`: lists and searches named transactions.

use std::collections::BTreeMap;
use std::time::Instant;

use clap::{Args, ValueEnum};
use drachma_client::books::{Amount, Outcomes, PAGE_LIMIT, Paging, TransactionFilter, Transactions};
use drachma_formats::date;
use drachma_formats::literals::Word;
use drachma_protocol::time::Date;

use crate::cli::exit::{Failure, Outcome};
use crate::cli::verdict::verdict;
use crate::cli::{Context, output, paging};
use crate::named::{LedgerArg, request, rows};

/// `drachma transactions`. A transaction must satisfy all conditions.
#[derive(Args, Clone, Debug)]
pub struct TransactionsArgs {
    /// Only transactions in this ledger
    #[command(flatten)]
    ledger: LedgerArg,
    /// Only those that pay from or to this account, or create or update it
    #[arg(long, requires = "ledger")]
    account: Option<Word>,
    /// Only those with this outcome [default: committed]
    #[arg(long)]
    outcome: Option<OutcomeArg>,
    /// Only those with this whole text as their name, that of the payment they follow, their reference or a metadata value; the case of ASCII letters is ignored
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
    #[arg(long, value_name = "DATE", value_parser = date::parse)]
    since: Option<u64>,
    /// End date, exclusive
    #[arg(long, value_name = "DATE", value_parser = date::parse)]
    until: Option<u64>,
    /// Select the period by effective dates
    #[arg(long)]
    effective: bool,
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

impl TransactionsArgs {
    /// Its conditions.
    ///
    /// # Errors
    /// If a word is not valid.
    pub fn filter(&self) -> Result<TransactionFilter, String> {
        let mut metadata = BTreeMap::new();
        for pair in &self.metadata {
            let (key, value) =
                pair.split_once('=').ok_or_else(|| format!("--metadata takes KEY=VALUE, not `{pair}`"))?;
            if metadata.insert(key.to_owned(), value.to_owned()).is_some() {
                return Err(format!("--metadata has the key `{key}` twice"));
            }
        }
        let ledger = self.ledger.ledger.as_ref();
        Ok(TransactionFilter {
            ledger: ledger.map(request::ledger),
            account: ledger.zip(self.account.as_ref()).map(|(it, word)| request::account(it, word)).transpose()?,
            outcome: self.outcome.map(|outcome| match outcome {
                OutcomeArg::Committed => Outcomes::Committed,
                OutcomeArg::Rejected => Outcomes::Rejected,
                OutcomeArg::Any => Outcomes::Any,
            }),
            text: self.text.clone(),
            reference: self.reference.clone(),
            metadata,
            since: self.since.map(Date),
            until: self.until.map(Date),
            effective: self.effective,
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
            (is_exact, "--reference and --metadata match exactly; --text ignores the case of ASCII letters"),
            (self.until.is_some() && !self.effective, "if the history was imported later, add --effective"),
        ];
        hints.into_iter().filter_map(|(applies, hint)| applies.then_some(hint))
    }
}

/// Lists transactions up to the limit. A search that finds too few ends after the timeout, and says how far it has got.
///
/// # Errors
/// Exit status 2 if the conditions or the cursor are invalid, 3 if a group does not respond in time.
pub async fn transactions(context: &Context, args: &TransactionsArgs) -> Outcome {
    let (filter, begun) = (args.filter().map_err(Failure::usage)?, Instant::now());
    let (mut found, mut cursor, mut left) = (Vec::new(), paging::cursor(&args.from)?, args.limit);
    let stopped_at = loop {
        let asked = Paging { cursor, limit: left.min(PAGE_LIMIT) };
        let Transactions { page, searched_to } =
            context.books.transactions(&filter, &asked, Some(context.timeout)).await?;
        (left, cursor) = (left.saturating_sub(page.rows.len() as u32), page.next);
        found.extend(page.rows.iter().flat_map(|it| rows::transaction(it, &verdict(it.outcome.into()))));
        let is_late = page.rows.is_empty() && begun.elapsed() >= context.timeout;
        if cursor.is_none() || left == 0 || is_late {
            break searched_to.filter(|_| is_late);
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
    paging::print(context, found, cursor)
}
