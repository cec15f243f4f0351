//! The commands of `drachma kv` that write. Each is one transaction.

use std::io::{self, IsTerminal, Read};

use clap::{Args, Subcommand};
use drachma_client::{Status, TransactionAnswer};
use drachma_formats::json::{self, Blame, Optional, Verdict};
use drachma_formats::{bytes, units};
use drachma_protocol::model::{
    Add, Condition, Key, KeyCondition, KeyEntry, Operation, Put, Reason, Reply, Revision, RevisionCondition, Subject,
    Swap, TTL_RANGE, Transaction, VALUE_LIMIT, Value,
};
use drachma_protocol::time::Span;

use super::print::{pattern_hint, revision_and_expiry};
use super::read::entry_of;
use crate::cli::exit::{Exit, Failure, Outcome};
use crate::cli::level::{RequestSender, WriteArgs};
use crate::cli::{Context, output, raw, text};

/// The value that stands for standard input.
const STDIN: &str = "-";

#[derive(Clone, Debug, Subcommand)]
pub(crate) enum WriteCommand {
    /// Set a key
    Put {
        #[command(flatten)]
        put: KeyValue,
        #[command(flatten)]
        lifetime: Lifetime,
        /// Only if the key does not exist
        #[arg(long, conflicts_with = "if_revision")]
        if_absent: bool,
        #[command(flatten)]
        revision: IfRevision,
        #[command(flatten)]
        request: WriteArgs,
    },
    /// Delete a key, and print whether it existed
    Del {
        /// The key
        #[arg(value_parser = bytes::key)]
        key: Key,
        #[command(flatten)]
        revision: IfRevision,
        #[command(flatten)]
        request: WriteArgs,
    },
    /// Append to a key's value, and print the new length
    Append {
        #[command(flatten)]
        put: KeyValue,
        #[command(flatten)]
        request: WriteArgs,
    },
    /// Set a key if it has the expected value
    Cas {
        #[command(flatten)]
        cas: CasArgs,
        #[command(flatten)]
        request: WriteArgs,
    },
    /// Add to a counter, and print the new value
    #[command(after_help = "A key that does not exist counts as 0.")]
    Add {
        /// The key
        #[arg(value_parser = bytes::key)]
        key: Key,
        /// The number to add; may be negative
        #[arg(allow_negative_numbers = true)]
        number: i64,
        #[command(flatten)]
        request: WriteArgs,
    },
    /// Set several keys atomically, if all conditions hold
    Mput {
        #[command(flatten)]
        puts: MputArgs,
        #[command(flatten)]
        request: WriteArgs,
    },
    /// Swap the values of two keys
    Swap {
        /// A key
        #[arg(value_name = "KEY", value_parser = bytes::key)]
        left: Key,
        /// Another key
        #[arg(value_name = "KEY", value_parser = bytes::key)]
        right: Key,
        #[command(flatten)]
        request: WriteArgs,
    },
}

/// The arguments of `put` and `append`.
#[derive(Args, Clone, Debug)]
pub(crate) struct KeyValue {
    /// The key
    #[arg(value_parser = bytes::key)]
    key: Key,
    /// The value, or `-` to read it from standard input; put `--` before other text that begins with `-`
    #[arg(allow_negative_numbers = true)]
    value: String,
    /// The value is given as hexadecimal digits
    #[arg(long)]
    hex: bool,
}

#[derive(Args, Clone, Copy, Debug)]
pub(crate) struct Lifetime {
    /// Delete the key after this time, such as `30s` [default: never, even if it had a lifetime before]
    #[arg(long, value_name = "DURATION", value_parser = ttl)]
    ttl: Option<Span>,
}

fn ttl(text: &str) -> Result<Span, String> {
    let span = units::span(units::parse(text)?);
    if TTL_RANGE.contains(&span) { Ok(span) } else { Err("expected a lifetime from `1ms` to `3650d`".to_owned()) }
}

#[derive(Args, Clone, Copy, Debug)]
pub(crate) struct IfRevision {
    /// Only if the key has this revision
    #[arg(long, value_name = "REVISION", value_parser = revision)]
    if_revision: Option<Revision>,
}

fn revision(text: &str) -> Result<Revision, String> {
    text.parse().map_err(|expected| match text {
        "0" => "no key has the revision 0; to create a key, use `kv put --if-absent`".to_owned(),
        _ => format!("expected {expected}"),
    })
}

impl IfRevision {
    fn condition(self, key: &Key) -> Option<Condition> {
        self.if_revision.map(|revision| Condition::Revision(RevisionCondition { key: key.clone(), revision }))
    }
}

/// `drachma kv cas`.
#[derive(Args, Clone, Debug)]
pub(crate) struct CasArgs {
    /// The key
    #[arg(value_parser = bytes::key)]
    key: Key,
    /// The expected value and the new one; with --absent only the new one
    #[arg(required = true, num_args = 1..=2, value_names = ["EXPECTED", "VALUE"], allow_negative_numbers = true)]
    values: Vec<String>,
    /// The key must not exist
    #[arg(long)]
    absent: bool,
    /// The values are given as hexadecimal digits
    #[arg(long)]
    hex: bool,
    #[command(flatten)]
    lifetime: Lifetime,
}

/// `drachma kv mput`.
#[derive(Args, Clone, Debug)]
pub(crate) struct MputArgs {
    /// A key and its value, any number of times
    #[arg(required = true, num_args = 2.., value_name = "KEY VALUE", allow_negative_numbers = true)]
    pairs: Vec<String>,
    /// Only if this key has this value; may be repeated
    #[arg(long = "if", num_args = 2, value_names = ["KEY", "VALUE"], allow_negative_numbers = true)]
    expected: Vec<String>,
    /// Only if this key does not exist; may be repeated
    #[arg(long, value_name = "KEY", value_parser = bytes::key)]
    if_absent: Vec<Key>,
    /// The values are given as hexadecimal digits
    #[arg(long)]
    hex: bool,
}

/// Reads the values of one command, one of which may come from standard input.
struct ValueReader {
    /// Why standard input cannot be read, if so.
    obstacle: Option<&'static str>,
}

impl ValueReader {
    fn new(context: &Context) -> ValueReader {
        ValueReader { obstacle: context.is_in_shell.then_some("the shell cannot read a value from standard input") }
    }

    fn read(&mut self, text: &str, is_hex: bool) -> Result<Value, String> {
        if text != STDIN {
            return if is_hex { bytes::value_of(bytes::from_hex(text)?) } else { bytes::value_of(text) };
        }
        if let Some(obstacle) = self.obstacle.replace("only one value can come from standard input") {
            return Err(format!("{obstacle}; for a dash itself, give `2d` with --hex"));
        }
        if io::stdin().is_terminal() {
            output::remark("Reading the value from standard input; end it with Ctrl-D");
        }
        // Digits may be followed by a line break.
        let limit = if is_hex { 2 * VALUE_LIMIT + "\r\n".len() } else { VALUE_LIMIT };
        let mut input = Vec::new();
        io::stdin()
            .take(limit as u64 + 1)
            .read_to_end(&mut input)
            .map_err(|error| format!("standard input: {error}"))?;
        if input.len() > limit {
            return Err(format!("a value can have at most {VALUE_LIMIT} bytes; standard input has more"));
        }
        bytes::value_of(if is_hex { bytes::from_hex(String::from_utf8_lossy(&input).trim())? } else { input })
    }
}

fn is(key: &Key, value: Option<Value>) -> Condition {
    Condition::Is(KeyCondition { key: key.clone(), value })
}

impl WriteCommand {
    fn request(&self) -> &WriteArgs {
        match self {
            WriteCommand::Put { request, .. }
            | WriteCommand::Del { request, .. }
            | WriteCommand::Append { request, .. }
            | WriteCommand::Cas { request, .. }
            | WriteCommand::Add { request, .. }
            | WriteCommand::Mput { request, .. }
            | WriteCommand::Swap { request, .. } => request,
        }
    }

    /// # Errors
    /// If a value is invalid or missing.
    fn transaction(&self, values: &mut ValueReader) -> Result<Transaction, String> {
        let given_id = self.request().id;
        let mut conditions = Vec::new();
        let mut operations = Vec::new();
        match self.clone() {
            WriteCommand::Put { put: KeyValue { key, value, hex }, lifetime, if_absent, revision, .. } => {
                conditions.extend(if_absent.then(|| is(&key, None)).or(revision.condition(&key)));
                operations.push(Operation::Put(Put { key, value: values.read(&value, hex)?, ttl: lifetime.ttl }));
            }
            WriteCommand::Del { key, revision, .. } => {
                // Unlike a reply, the outcome of this condition is still known to a late retry.
                let exists = Condition::IsNot(KeyCondition { key: key.clone(), value: None });
                conditions.push(revision.condition(&key).unwrap_or(exists));
                operations.push(Operation::Delete(key));
            }
            WriteCommand::Append { put: KeyValue { key, value, hex }, .. } => {
                operations.push(Operation::Append(Put::new(key, values.read(&value, hex)?)));
            }
            WriteCommand::Cas { cas: CasArgs { key, values: texts, absent, hex, lifetime }, .. } => {
                let (expected, new) = match (&texts[..], absent) {
                    ([new], true) => (None, new),
                    ([expected, new], false) => (Some(values.read(expected, hex)?), new),
                    (_, true) => return Err("with --absent, `kv cas` takes KEY VALUE".to_owned()),
                    (_, false) => {
                        return Err("`kv cas` takes KEY EXPECTED VALUE, or KEY VALUE with --absent".to_owned());
                    }
                };
                conditions.push(is(&key, expected));
                operations.push(Operation::Put(Put { key, value: values.read(new, hex)?, ttl: lifetime.ttl }));
            }
            WriteCommand::Add { key, number, .. } => operations.push(Operation::Add(Add { key, delta: number })),
            WriteCommand::Mput { puts: MputArgs { pairs, expected, if_absent, hex }, .. } => {
                let (pairs, []) = pairs.as_chunks() else {
                    return Err("`kv mput` takes KEY VALUE, any number of times; the last key has no value".to_owned());
                };
                for [key, text] in expected.as_chunks().0 {
                    conditions.push(is(&bytes::key(key)?, Some(values.read(text, hex)?)));
                }
                conditions.extend(if_absent.iter().map(|key| is(key, None)));
                for [key, text] in pairs {
                    operations.push(Operation::Put(Put::new(bytes::key(key)?, values.read(text, hex)?)));
                }
            }
            WriteCommand::Swap { left, right, .. } if left == right => {
                return Err("`kv swap` takes two different keys".to_owned());
            }
            WriteCommand::Swap { left, right, .. } => operations.push(Operation::Swap(Swap { left, right })),
        }
        let transaction = Transaction::new(raw::id_or_new(given_id), conditions, operations);
        // An id is given in order to get the same outcome again, so that must be stored.
        Ok(Transaction { is_unrecorded: given_id.is_none() && transaction.may_be_unrecorded(), ..transaction })
    }
}

pub(super) async fn write(context: &Context, command: &WriteCommand) -> Outcome {
    let mut transaction = command.transaction(&mut ValueReader::new(context)).map_err(Failure::usage)?;
    let requests = RequestSender::open(context, &command.request().consistency)?;
    let mut done = raw::execute(&requests, &transaction).await?;
    let is_plain_deletion = matches!(command, WriteCommand::Del { revision: IfRevision { if_revision: None }, .. });
    if is_plain_deletion && matches!(done.answer.status, Status::IdConflict(_)) {
        // Version 0.4.0 sent no condition, and its retries must get their outcomes. The id is taken, so nothing can run.
        transaction.conditions.clear();
        done = raw::execute(&requests, &transaction).await?;
    }
    let status = done.answer.status;
    let has_failed_condition = status == Status::Rejected(Reason::Condition);
    let mut row = raw::transaction_row(&requests, &transaction, &done).await;
    if let WriteCommand::Del { key, revision, .. } = command {
        if has_failed_condition && revision.if_revision.is_none() {
            let verdict = Verdict { outcome: "not_found", code: None };
            let row = json::Outcome { verdict, blame: Blame::default(), deleted: Optional(Some(false)), ..row };
            output::print_outcome(context.format, [row])?;
            if let Some(hint) = pattern_hint(key.as_bytes(), "list") {
                output::remark(format!("warning: {hint}"));
            }
            return Ok(requests.exit(Exit::Done, done.level_met));
        }
        row.deleted.0 = (status == Status::Committed && !transaction.conditions.is_empty()).then_some(true);
    }
    if status == Status::Committed {
        match reply(context, &transaction, &done.answer).await {
            Some(reply) => row.add_reply(&reply),
            None => output::remark("It has committed earlier, and its result is no longer known"),
        }
    }
    let exit = raw::report_transaction(&requests, &transaction, &done, row)?;
    if has_failed_condition {
        explain_conditions(context, &transaction.conditions).await;
    } else if let Status::Rejected(reason) = status
        && let Some(cause) = cause_of(reason)
    {
        output::remark(format!("Nothing was changed, because {cause}."));
    }
    Ok(exit)
}

fn cause_of(reason: Reason) -> Option<String> {
    match reason {
        Reason::NotANumber => Some("the key's value is not a whole number in decimal digits".to_owned()),
        Reason::Overflow => Some("the sum would not fit in 64 bits".to_owned()),
        Reason::TooLarge => Some(format!("the value would have more than {VALUE_LIMIT} bytes")),
        _ => None,
    }
}

/// The reply to a commit's first operation. A late retry gets none, but the key may still be as the commit left it.
async fn reply(context: &Context, transaction: &Transaction, commit: &TransactionAnswer) -> Option<Reply> {
    if let Some(replies) = &commit.replies {
        return replies.first().cloned();
    }
    let operation = transaction.operations.first()?;
    let (Operation::Add(Add { key, .. }) | Operation::Append(Put { key, .. })) = operation else { return None };
    let replies = context.client.query(&[Operation::Get(key.clone())], Some(context.timeout)).await.ok()?;
    let entry = entry_of(replies.first()?).filter(|entry| Some(entry.revision) == commit.revision)?;
    match operation {
        Operation::Add(_) => entry.value.number().map(Reply::Number),
        _ => Some(Reply::Length(entry.value.as_bytes().len() as u64)),
    }
}

/// Says what the keys of the conditions that do not hold have now. It says nothing if they cannot be read.
async fn explain_conditions(context: &Context, conditions: &[Condition]) {
    let keys = conditions.iter().filter_map(|condition| match condition.subject() {
        Some(Subject::Key(key)) => Some(key),
        _ => None,
    });
    let reads: Vec<_> = keys.clone().map(|key| Operation::Get(key.clone())).collect();
    let Ok(replies) = context.client.query(&reads, Some(context.timeout)).await else { return };
    output::remark("Nothing was changed, because a condition did not hold.");
    for ((condition, key), reply) in conditions.iter().zip(keys).zip(&replies) {
        let entry = entry_of(reply);
        if conditions.len() > 1 && holds(condition, entry) {
            continue;
        }
        let key = text::brief(key.as_bytes());
        output::remark(match entry {
            Some(entry) => {
                let value = text::brief(entry.value.as_bytes());
                format!("Key {key} now has the value `{value}` ({}).", revision_and_expiry(entry))
            }
            None => format!("Key {key} does not exist now."),
        });
    }
}

/// Whether a condition of `mput` holds.
fn holds(condition: &Condition, entry: Option<&KeyEntry>) -> bool {
    matches!(condition, Condition::Is(expected) if expected.value.as_ref() == entry.map(|entry| &entry.value))
}
