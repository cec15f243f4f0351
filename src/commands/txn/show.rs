//! `drachma txn show` and `drachma txn cancel`.

use clap::{ArgGroup, Args};
use drachma_client::Status;
use drachma_client::books::{Code, LedgerRef};
use drachma_formats::bytes;
use drachma_formats::literals::{name_argument, read};
use drachma_http::Problem;
use drachma_http::json::responses::{Cancellation, Transaction};
use drachma_protocol::ids::{AccountId, TransferId};
use drachma_protocol::model::{Key, TxnName};
use serde_json::json;

use super::by_id::{self, IdOwner};
use super::list::transfer_rows;
use crate::cli::action::{Action, Requires};
use crate::cli::exit::{Exit, Failure, Outcome};
use crate::cli::output::{self, Format};
use crate::cli::tables::{self, Column};
use crate::cli::{Context, text, verdict};

const RECORD_COLUMNS: &[Column] = &[
    Column::text("name", "/id"),
    Column::text("outcome", "/outcome"),
    Column::text("code", "/code"),
    Column::text("at", "/at"),
    Column::text("account", "/account"),
    tables::CAUSE,
    Column::text("captures", "/captures"),
    Column::text("releases", "/releases"),
    Column::text("reverses", "/reverses"),
    Column::text("hold", "/hold/state"),
    Column::text("expires_at", "/hold/expires_at"),
    Column::text("ended_by", "/hold/ended_by"),
    Column::text("reversals", "/reversals"),
    Column::text("reference", "/reference"),
    Column::text("metadata", "/metadata"),
    Column::text("effective_at", "/effective_at"),
    Column::text("created", "/created/*/name"),
    Column::text("updated", "/updated/*/name"),
    Column::text("by", "/by"),
];

const TRANSFER_COLUMNS: &[Column] = &[
    Column::text("from", "/transfer/from"),
    Column::text("to", "/transfer/to"),
    Column::number("amount", "/transfer/amount"),
    Column::text("ledger", "/transfer/ledger"),
    Column::number("code", "/transfer/code"),
    Column::text("effect", "/transfer/effect"),
    Column::text("forced", "/transfer/forced"),
    Column::number("captured", "/transfer/captured"),
    Column::number("reversed", "/transfer/reversed"),
];

/// A problem's `outcome` is left out: it is that of the request, and could be misread as that of the transaction.
const PROBLEM_COLUMNS: &[Column] = &[Column::text("name", "/id"), Column::text("code", "/code")];

/// The transaction to show or cancel.
#[derive(Args, Debug)]
#[command(group = ArgGroup::new("transaction").required(true))]
pub(crate) struct TxnSelectorArgs {
    /// The name of the transaction
    #[arg(value_name = "NAME", value_parser = name_argument, allow_hyphen_values = true, group = "transaction")]
    word: Option<TxnName>,
    /// The name, if it could be mistaken for an id, as a UUID could
    #[arg(long, value_parser = name_argument, allow_hyphen_values = true, group = "transaction")]
    name: Option<TxnName>,
    /// Instead of a name, the id of a request of `drachma transfer` or `drachma kv`
    #[arg(long, value_parser = given_id, group = "transaction")]
    id: Option<GivenId>,
    /// The account that the id belongs to, which is the debit account of a transfer
    #[arg(long, value_parser = read::<AccountId>, conflicts_with_all = ["word", "name", "key"])]
    account: Option<AccountId>,
    /// The key that the id belongs to, which is the first key of its request
    #[arg(long, value_parser = bytes::key, allow_hyphen_values = true, conflicts_with_all = ["word", "name"])]
    key: Option<Key>,
}

/// The argument of `--id`.
#[derive(Clone, Debug)]
struct GivenId {
    id: TransferId,
    /// The same text as a name, if it is as long as a UUID. HTTP returns a name as `id`, so users confuse the two.
    name: Option<TxnName>,
}

fn given_id(text: &str) -> Result<GivenId, String> {
    const UUID_DIGITS: usize = 32;
    Ok(GivenId {
        id: read(text).map_err(|error| error.to_string())?,
        name: name_argument(text).ok().filter(|_| text.len() >= UUID_DIGITS),
    })
}

impl GivenId {
    /// Whether a transaction with this text as its name has committed. If so, it prints a warning.
    async fn warn_of_name(&self, context: &Context) -> bool {
        let Some(name) = &self.name else { return false };
        let found = context.books.get(name, Some(context.timeout)).await;
        let has_committed = found.is_ok_and(|details| Status::from(details.receipt.outcome) == Status::Committed);
        if has_committed {
            output::remark(format!(
                "warning: --id does not take names, and a transaction with the name {name} has committed. \
                 `drachma txn show --name {name}` shows it"
            ));
        }
        has_committed
    }
}

enum TxnSelector {
    Name(TxnName),
    Id(GivenId, Option<IdOwner>),
}

impl TxnSelectorArgs {
    fn selected(self) -> Result<TxnSelector, Failure> {
        let owner = self.account.map(IdOwner::Account).or(self.key.map(IdOwner::Key));
        let selected = self.word.or(self.name).map(TxnSelector::Name).or(self.id.map(|id| TxnSelector::Id(id, owner)));
        selected.ok_or_else(|| Failure::usage("give the name of a transaction, or --id"))
    }

    pub(super) fn show(self) -> Result<Action, Failure> {
        let selected = self.selected()?;
        Ok(Action::connected(Requires::Nothing, async move |context, _| match selected {
            TxnSelector::Name(name) => show(context, &name).await,
            TxnSelector::Id(given, owner) => {
                given.warn_of_name(context).await;
                match owner {
                    Some(owner) => by_id::show(context, given.id, &owner).await,
                    None => by_id::search(context, given.id).await,
                }
            }
        }))
    }

    pub(super) fn cancel(self) -> Result<Action, Failure> {
        // Refuse to guess: cancelling the wrong transaction would look like a final answer for the right one.
        if let Some(word) = self.word.as_ref().filter(|word| looks_like_id(word)) {
            return Err(Failure::usage(format!("`{word}` may be an id or a name"))
                .hint(format!("write `--name {word}`, or `--id {word}` with --account or --key")));
        }
        match self.selected()? {
            TxnSelector::Name(name) => {
                Ok(Action::connected(Requires::Nothing, async move |context, _| cancel(context, &name).await))
            }
            TxnSelector::Id(given, Some(owner)) => Ok(Action::connected(Requires::Nothing, async move |context, _| {
                let exit = by_id::cancel(context, given.id, &owner).await?;
                // After a status of 0, a user who meant the name would pay again.
                Ok(if given.warn_of_name(context).await { Exit::Failed } else { exit })
            })),
            TxnSelector::Id(_, None) => Err(Failure::usage("an id belongs to an account or a key").hint(
                "add --account with the debit account, or --key with the first key; for an idempotency key, use --name",
            )),
        }
    }
}

fn looks_like_id(name: &TxnName) -> bool {
    name.as_str().parse::<TransferId>().is_ok()
}

/// Shows the record of a name. The exit status is 0 if it has committed, and 1 if it was rejected or is not found.
async fn show(context: &Context, name: &TxnName) -> Outcome {
    let details = match context.books.get(name, Some(context.timeout)).await {
        Err(error) if error.code() == Some(Code::NoSuchTransaction) => {
            tables::print(context.format, PROBLEM_COLUMNS, [Problem::from(error).about(name)])?;
            output::remark("Not found yet; it may still arrive. `drachma txn cancel` blocks it permanently");
            if looks_like_id(name) {
                output::remark(format!("If this is the id of a transfer, use `drachma txn show --id {name}`"));
            }
            return Ok(Exit::Failed);
        }
        found => found?,
    };
    let status = Status::from(details.receipt.outcome);
    let has_transfers = !details.receipt.transfers.is_empty();
    let ledger = details.receipt.transfers.first().map(|line| LedgerRef::from(&line.ledger));
    let transaction = Transaction::from(details);
    if let Some(ledger) = &ledger
        && context.format == Format::Table
    {
        // Times show their offset, so the outcome is worth printing even if the zone cannot be read.
        let calendar = context.books.calendar(ledger, Some(context.timeout)).await.unwrap_or_default();
        let row = text::in_local_time(json!(transaction), &calendar);
        tables::print(context.format, RECORD_COLUMNS, [row])?;
    } else {
        tables::print(context.format, RECORD_COLUMNS, [&transaction])?;
    }
    if context.format == Format::Table && has_transfers {
        output::line("")?;
        tables::print(context.format, TRANSFER_COLUMNS, transfer_rows(&transaction))?;
    }
    Ok(verdict::exit(status))
}

/// Forces a final outcome. The exit status is 0 only if the name will never commit.
async fn cancel(context: &Context, name: &TxnName) -> Outcome {
    match Cancellation::new(name, context.books.cancel(name, Some(context.timeout)).await?) {
        Ok(cancellation) => {
            tables::print_outcome(context.format, tables::PAYMENT, [cancellation])?;
            output::remark(format!("No transaction will ever commit under the name {name}"));
            Ok(Exit::Done)
        }
        Err(problem) => {
            tables::print_outcome(context.format, PROBLEM_COLUMNS, [problem])?;
            let word = text::quoted(name.as_str());
            output::remark(format!("Nothing was undone. `drachma txn show {word}` shows what it did"));
            output::remark("To undo it, use `drachma txn reverse` or `drachma txn release`");
            Ok(Exit::Failed)
        }
    }
}
