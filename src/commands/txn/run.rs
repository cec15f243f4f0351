//! `drachma txn`, and the common part of all commands that write keys.

use std::path::PathBuf;

use clap::Args;
use drachma_client::books::Rule;
use drachma_client::{Status, TransactionAnswer, WithLevel};
use drachma_formats::json;
use drachma_formats::literals::{LedgerWord, read};
use drachma_formats::transaction::{Draft, NameFields, file};
use drachma_protocol::ids::TransferId;
use drachma_protocol::model::{Condition, Reply, Transaction};

use crate::cli::exit::{Exit, Failure, Outcome};
use crate::cli::level::{LevelArgs, Requests};
use crate::cli::raw::{at, outcome};
use crate::cli::{Context, output, payment};
use crate::named::request::Request;

/// What a transaction consists of. `docs/reference/file-formats.md` has the same text.
pub(crate) const HELP: &str = include_str!("help.txt");

/// `drachma txn`.
#[derive(Args, Clone, Debug, Default)]
pub struct TxnArgs {
    /// A transaction in TOML (.txn, .toml), or any number of them in JSON (.jsonl, .json)
    #[arg(required = true)]
    pub file: Option<PathBuf>,
    /// The name of a named transaction, and what is stored with it
    #[command(flatten)]
    pub naming: NameFields,
    /// In a shell: the ledger of the following lines. A file names its own
    #[arg(long, conflicts_with = "file", value_parser = read::<LedgerWord>)]
    pub ledger: Option<LedgerWord>,
    /// The id of a raw transaction, instead of the one in the file. It belongs to the first account or key: with another one,
    /// it is another transaction [default: a new id, if the file has none]
    #[arg(long, value_parser = read::<TransferId>)]
    pub id: Option<TransferId>,
    /// How consistent
    #[command(flatten)]
    pub at: LevelArgs,
}

impl TxnArgs {
    /// Gives a transaction the fields that the options have.
    pub(crate) fn apply(&self, draft: &mut Draft) {
        draft.id = self.id.or(draft.id);
        draft.naming.replace(&self.naming);
        self.ledger.iter().for_each(|ledger| draft.ledger = ledger.clone());
    }
}

/// Runs the transactions of a file, one after the other.
///
/// # Errors
/// Exit status 2 if the file cannot be read or is invalid; then nothing is executed. The exit status is 3 if the
/// outcome of some transaction is unknown, else 6 if the id of one belongs to another, else 1 if one was rejected.
pub async fn txn(context: &Context, args: &TxnArgs) -> Outcome {
    // Without a file, a shell reads the transaction from the following lines.
    let file = args.file.as_deref().ok_or_else(|| Failure::usage("`txn` needs a file"))?;
    let mut drafts = file::read(file).map_err(Failure::usage)?;
    let (origin, count) = (file.display(), drafts.len());
    match &mut drafts[..] {
        [one] => args.apply(one),
        _ if args.id.is_none() && args.naming.is_empty() => {}
        _ => {
            let option = if args.id.is_some() {
                "--id works"
            } else {
                "--name, --reference, --metadata and --effective-at work"
            };
            return Err(Failure::usage(format!("{option} only with a single transaction; {origin} has {count}")));
        }
    }
    let request = |(draft, number): (Draft, usize)| {
        let which = if count > 1 { format!(" transaction {number}:") } else { String::new() };
        Request::of(&draft).map_err(|error| Failure::usage(format!("{origin}:{which} {error}")))
    };
    transactions(context, drafts.into_iter().zip(1..).map(request).collect::<Result<_, _>>()?, &args.at).await
}

/// Runs transactions, one after the other. A raw one with id 0 gets a new id.
///
/// # Errors
/// Exit status 2 if the level does not allow them, or a named one is refused; then the rest is not sent. The exit status is 3 if
/// the outcome of some transaction is unknown, else 6 if the id or name of one belongs to another, else 1 if one was rejected.
pub async fn transactions(context: &Context, transactions: Vec<Request>, at: &LevelArgs) -> Outcome {
    if transactions.iter().any(|request| matches!(request, Request::Named(..))) {
        at.require_linearizable(context)?;
    }
    let requests = Requests::open(context, at)?;
    let mut exit = Exit::Done;
    for request in transactions {
        let one = match request {
            Request::Raw(transaction) => raw(context, &requests, transaction).await?,
            Request::Named(name, payment) => payment::pay(context, at, &name, &payment).await?,
        };
        let worst_first = [Exit::Unavailable, Exit::IdConflict, Exit::Failed];
        exit = worst_first.into_iter().find(|worst| [exit, one].contains(worst)).unwrap_or(one);
    }
    Ok(exit)
}

async fn raw(context: &Context, requests: &Requests<'_>, mut transaction: Transaction) -> Outcome {
    if transaction.id == TransferId(0) {
        transaction.id = drachma_client::new_id();
    }
    let done = match with_pending_debits(context, &transaction).await? {
        Some(exact) => send_exact(requests, &exact, &transaction).await?,
        None => requests.transact(&transaction).await?,
    };
    crate::cli::rights::explain(context, done.answer.status, &transaction.operations).await;
    let exit = outcome(context, requests, (&transaction, &done), None).await?;
    replies(context, &transaction, done.answer.replies.as_deref().unwrap_or_default())?;
    Ok(exit)
}

/// `held` means the holds from an account. For an account without a credit balance, the wire's condition means those for it.
/// Returns the transaction with conditions on the pending debits of such accounts, if it has any.
async fn with_pending_debits(context: &Context, transaction: &Transaction) -> Result<Option<Transaction>, Failure> {
    let mut exact = None;
    for (index, found) in transaction.conditions.iter().map(Condition::on_pending_debits).enumerate() {
        let Some((id, condition)) = found else { continue };
        match context.client.read(id, Some(context.timeout)).await.account {
            Ok(Some(account)) if Rule::of(account.flags) == Rule::NeverPositive => {
                exact.get_or_insert_with(|| transaction.clone()).conditions[index] = condition;
            }
            // The transaction itself gets the same answer.
            Ok(_) | Err(Status::Denied) => {}
            Err(_) => return Err(Failure::unavailable(format!("cannot read account {id}; nothing was sent"))),
        }
    }
    Ok(exact)
}

/// Sends `exact`. If an older version has sent the transaction as it is `written`, its outcome is replayed.
async fn send_exact(
    requests: &Requests<'_>,
    exact: &Transaction,
    written: &Transaction,
) -> Result<WithLevel<TransactionAnswer>, Failure> {
    let (done, Context { client, timeout, .. }) = (requests.transact(exact).await?, requests.context);
    if done.answer.is_too_early {
        let outcomes = client.outcomes(&[written.txn(&client.map().map)], Some(*timeout)).await;
        if !matches!(outcomes.as_deref(), Ok([Some(_)])) {
            let message = "a condition on the held amount of an account without a credit balance needs format level 2";
            return Err(Failure::usage(message).hint("an operator enables it with `drachma upgrade finish`"));
        }
    } else if !matches!(done.answer.status, Status::IdConflict(Some(_))) {
        return Ok(done);
    }
    // The id has an outcome, so this takes no effect.
    requests.transact(written).await
}

/// Prints the replies of the operations, except for those without any content.
fn replies(context: &Context, transaction: &Transaction, replies: &[Reply]) -> Result<(), Failure> {
    let replies = transaction.operations.iter().zip(replies).enumerate();
    let lines = |(index, (operation, reply))| json::Reply::lines(transaction.id, index, operation, reply);
    let rows: Vec<json::Reply> = replies.flat_map(lines).collect();
    if !rows.is_empty() {
        output::print_rows(context.format, rows)?;
    }
    Ok(())
}
