//! `drachma txn`, and the common part of all commands that write keys.

pub(crate) mod fields;
pub mod file;
pub(crate) mod line;
#[cfg(test)]
mod tests;

use std::path::PathBuf;

use clap::Args;
use drachma_client::{Status, TransactionAnswer, WithLevel};
use drachma_formats::literals::read;
use drachma_protocol::ids::TransferId;
use drachma_protocol::model::{Key, Operation, Reply, Subject, Transaction, Value};

use super::level::{LevelArgs, Requests};
use super::transfer::{add_other, explain_conflict, words};
use super::{Context, text};
use crate::exit::{Exit, Failure, Outcome};
use crate::output::{self, Cell, Format};

/// What a transaction consists of. `docs/reference/file-formats.md` has the same text.
pub(crate) const HELP: &str = include_str!("help.txt");

/// `drachma txn`.
#[derive(Args, Clone, Debug, Default)]
pub struct TxnArgs {
    /// A transaction in TOML (.txn, .toml), or any number of them in JSON (.jsonl, .json)
    #[arg(required = true)]
    pub file: Option<PathBuf>,
    /// The transaction's id, instead of the one in the file [default: a new id, if the file has none]
    #[arg(long, value_parser = read::<TransferId>)]
    pub id: Option<TransferId>,
    /// How consistent
    #[command(flatten)]
    pub at: LevelArgs,
}

const REPLIES: [&str; 8] = ["id", "operation", "does", "key", "account", "value", "balance", "next"];

/// Runs the transactions of a file, one after the other.
///
/// # Errors
/// Exit status 2 if the file cannot be read or is invalid; then nothing is executed. The exit status is 3 if the
/// outcome of some transaction is unknown, else 6 if the id of one belongs to another, else 1 if one was rejected.
pub async fn txn(context: &Context, args: &TxnArgs) -> Outcome {
    // Without a file, a shell reads the transaction from the following lines.
    let file = args.file.as_deref().ok_or_else(|| Failure::usage("`txn` needs a file"))?;
    let mut transactions = file::read(file).map_err(Failure::usage)?;
    match (args.id, &mut transactions[..]) {
        (None, _) => {}
        (Some(id), [one]) => one.id = id,
        (Some(_), several) => {
            let message =
                format!("--id works only with a single transaction; {} has {}", file.display(), several.len());
            return Err(Failure::usage(message));
        }
    }
    self::transactions(context, transactions, &args.at).await
}

/// Runs transactions, one after the other. One with id 0 gets a new id.
///
/// # Errors
/// Exit status 2 if the level does not allow them. The exit status is 3 if the outcome of some transaction is unknown,
/// else 6 if the id of one belongs to another, else 1 if one was rejected.
pub async fn transactions(context: &Context, transactions: Vec<Transaction>, at: &LevelArgs) -> Outcome {
    let requests = Requests::open(context, at)?;
    let mut exit = Exit::Done;
    for mut transaction in transactions {
        if transaction.id == TransferId(0) {
            transaction.id = drachma_client::new_id();
        }
        let done = requests.transact(&transaction).await?;
        super::rights::explain(context, done.answer.status, &transaction.operations).await;
        let one = outcome(context, &requests, (&transaction, &done), &[])?;
        replies(context, &transaction, done.answer.replies.as_deref().unwrap_or_default())?;
        let worst_first = [Exit::Unavailable, Exit::IdConflict, Exit::Failed];
        exit = worst_first.into_iter().find(|worst| [exit, one].contains(worst)).unwrap_or(one);
    }
    Ok(exit)
}

/// The given id, or a new one.
pub(super) fn id(given: Option<TransferId>) -> TransferId {
    given.unwrap_or_else(drachma_client::new_id)
}

/// Runs a transaction created by a command; the error says what is wrong with it.
pub(super) async fn carry_out(
    requests: &Requests<'_>,
    transaction: &Transaction,
) -> Result<WithLevel<TransactionAnswer>, Failure> {
    if let Some(fault) = fault(transaction) {
        return Err(Failure::usage(fault));
    }
    let done = requests.transact(transaction).await?;
    super::rights::explain(requests.context, done.answer.status, &transaction.operations).await;
    Ok(done)
}

/// A problem of a transaction that can be found without the cluster.
pub(crate) fn fault(transaction: &Transaction) -> Option<String> {
    use drachma_protocol::model::OPERATIONS_LIMIT;
    let count = transaction.conditions.len() + transaction.operations.len();
    if count > OPERATIONS_LIMIT {
        return Some(format!("{count} conditions and operations; a transaction can have at most {OPERATIONS_LIMIT}"));
    }
    transaction.fault().map(|fault| format!("expected {fault}"))
}

/// Prints the outcome of a transaction, with optional further columns; returns the exit status.
pub(super) fn outcome(
    context: &Context,
    requests: &Requests<'_>,
    (transaction, leveled): (&Transaction, &WithLevel<TransactionAnswer>),
    more: &[(&'static str, Cell)],
) -> Result<Exit, Failure> {
    let done = &leveled.answer;
    let (word, reason, exit) = words(done.status);
    let replayed = if done.replayed { Cell::Bool(true) } else { Cell::None };
    let (id, attempts) = (transaction.id, Cell::number(done.attempts));
    let mut headers = vec!["id", "outcome", "reason", "replayed", "attempts"];
    let mut row = vec![Cell::text(id), Cell::text(word), reason, replayed, attempts];
    add_other(done.status, &mut headers, &mut row);
    requests.add_met(leveled.level_met, &mut headers, &mut row);
    for (header, cell) in more {
        headers.push(header);
        row.push(cell.clone());
    }
    output::outcome(context.format, &headers, &[row])?;
    explain_conflict(id, done.status);
    if exit == Exit::Unavailable {
        output::remark("Outcome unknown. To get a final answer (cancels the transaction if it has not committed):");
        output::remark(format!("  drachma lookup {id} {} --cancel", at(context, transaction)));
    }
    if exit == Exit::Done && done.status == Status::Accepted {
        output::remark("Accepted, not final yet. To see the outcome:");
        output::remark(format!("  drachma lookup {id} {}", at(context, transaction)));
    }
    Ok(requests.exit(exit, leveled.level_met || leveled.answer.status == Status::Denied))
}

/// The account or key that the id of a transaction belongs to, as an option for `lookup`.
fn at(context: &Context, transaction: &Transaction) -> String {
    let key = match transaction.subjects().next() {
        Some(Subject::Key(key)) => text::word(key.as_bytes()),
        _ => None,
    };
    match key {
        Some(key) => format!("--key={key}"),
        None => format!("--at {}", transaction.txn(&context.client.map().map).first),
    }
}

/// Prints the replies of the operations, except for those without any content.
fn replies(context: &Context, transaction: &Transaction, replies: &[Reply]) -> Result<(), Failure> {
    let mut rows = Vec::new();
    for (index, (operation, reply)) in transaction.operations.iter().zip(replies).enumerate() {
        for yielded in yields(context.format, operation, reply) {
            let mut row = vec![Cell::text(transaction.id), Cell::number(index + 1), Cell::text(verb(operation))];
            row.extend(yielded);
            rows.push(row);
        }
    }
    if !rows.is_empty() {
        output::print(context.format, &REPLIES, &rows)?;
    }
    Ok(())
}

/// The last five cells of the rows of a reply.
fn yields(format: Format, operation: &Operation, reply: &Reply) -> Vec<[Cell; 5]> {
    let none = || Cell::None;
    let of = |key: &Key, value: Cell| [name(key), none(), value, none(), none()];
    match (operation, reply) {
        (Operation::Get(key), Reply::Value(value)) => vec![of(key, held(format, value.as_ref(), false))],
        (Operation::Add(add), Reply::Number(number)) => vec![of(&add.key, Cell::number(number))],
        // Everything in this column is a string.
        (Operation::Append(put), Reply::Length(length)) => vec![of(&put.key, Cell::wide(length))],
        (Operation::Swap(swap), Reply::Swapped(swapped)) => vec![
            of(&swap.left, held(format, swapped.right.as_ref(), false)),
            of(&swap.right, held(format, swapped.left.as_ref(), false)),
        ],
        (Operation::Scan(_), Reply::Rows(found)) => {
            let row = |(key, value): &(Key, Value)| of(key, held(format, Some(value), false));
            let next = found.next.as_ref().map(|next| [none(), none(), none(), none(), name(next)]);
            found.rows.iter().map(row).chain(next).collect()
        }
        (Operation::Read(id), Reply::Account(account)) => {
            vec![[none(), Cell::number(id), none(), Cell::number(account.balance()), none()]]
        }
        _ => Vec::new(),
    }
}

/// A key as text.
pub(super) fn name(key: &Key) -> Cell {
    Cell::Bytes(key.as_bytes().to_vec())
}

/// The value of a key: as text, or in hexadecimal digits.
pub(super) fn held(format: Format, value: Option<&Value>, hex: bool) -> Cell {
    match value {
        Some(value) if hex => Cell::Text(output::to_hex(value.as_bytes())),
        Some(value) => Cell::Bytes(value.as_bytes().to_vec()),
        None if format == Format::Table => Cell::text(text::ABSENT),
        None => Cell::None,
    }
}

fn verb(operation: &Operation) -> &'static str {
    match operation {
        Operation::Transfer(_) => "transfer",
        Operation::Put(_) => "put",
        Operation::Delete(_) => "delete",
        Operation::Append(_) => "append",
        Operation::Add(_) => "add",
        Operation::Swap(_) => "swap",
        Operation::Get(_) => "get",
        Operation::Scan(_) => "scan",
        Operation::Read(_) => "read",
        Operation::Pend(_) => "pend",
        Operation::Post(_) => "post",
        Operation::Void(_) => "void",
        Operation::Close(_) => "close",
        Operation::Open(_) => "open",
        Operation::List(_) => "list",
        Operation::Create(_) => "create",
    }
}

/// The failure for keys that could not be read.
pub(super) fn not_read(status: Status) -> Failure {
    match status {
        Status::Rejected(reason) => Failure::failed(format!("rejected: {reason}")),
        Status::Denied => super::rights::denied("read these keys"),
        Status::Unavailable => Failure::unavailable(
            "unavailable: a group of these keys has no majority of running nodes; `drachma status` shows which",
        ),
        _ => Failure::unavailable("timed out reading the keys; a longer --timeout may help"),
    }
}
