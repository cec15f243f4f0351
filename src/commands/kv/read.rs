//! `drachma kv get` and `drachma kv mget`.

use std::io::{self, IsTerminal};

use drachma_client::ReadAtLevel;
use drachma_formats::bytes::to_hex;
use drachma_protocol::model::{Key, KeyEntry, Operation, Reply, Transaction};

use super::ReadArgs;
use super::print::{Printer, Row, pattern_hint, revision_and_expiry};
use crate::cli::exit::{Exit, Failure, Outcome};
use crate::cli::level::{ReadFailure, RequestSender};
use crate::cli::output::{self, Format};
use crate::cli::{Context, raw};

/// Exit status 1 if the key does not exist.
pub(super) async fn get(context: &Context, key: &Key, is_raw: bool, request: &ReadArgs) -> Outcome {
    if is_raw && context.format == Format::Json {
        return Err(Failure::usage("--raw prints only the value's bytes; leave it out with `--output json`"));
    }
    let requests = RequestSender::open(context, &request.consistency)?;
    let read = query(&requests, vec![Operation::Get(key.clone())]).await?;
    let Some(entry) = read.replies.first().and_then(entry_of) else {
        let failure = Failure::failed(format!("key {} does not exist", output::printable_bytes(key.as_bytes())));
        return Err(Failure { hint: pattern_hint(key.as_bytes(), "list"), ..failure });
    };
    // For a table, this prints the age of a read at the level `any`.
    let freshness = requests.freshness(&read);
    match context.format {
        Format::Json => {
            Printer::new(Format::Json, false, request.hex).print(&[Row::new(key, Some(entry))], &freshness)?
        }
        Format::Table => print_value(entry, is_raw, request.hex)?,
    }
    Ok(requests.exit(Exit::Done, read.level_met))
}

fn print_value(entry: &KeyEntry, is_raw: bool, is_hex: bool) -> io::Result<()> {
    let bytes = entry.value.as_bytes();
    if is_hex {
        output::line(to_hex(bytes))?;
    } else if is_raw {
        output::exact_value(bytes)?;
    } else {
        output::value(bytes)?;
    }
    if io::stdout().is_terminal() {
        output::remark(format!("({})", revision_and_expiry(entry)));
    } else if !is_raw && !is_hex && str::from_utf8(bytes).is_err() {
        output::remark("warning: a line break was added to this binary value; --raw leaves it out");
    }
    Ok(())
}

/// Exit status 1 if the values are too large together, but not if a key is missing.
pub(super) async fn mget(context: &Context, keys: &[Key], request: &ReadArgs) -> Outcome {
    let requests = RequestSender::open(context, &request.consistency)?;
    let read = query(&requests, keys.iter().map(|key| Operation::Get(key.clone())).collect()).await?;
    let rows: Vec<_> = keys.iter().zip(&read.replies).map(|(key, reply)| Row::new(key, entry_of(reply))).collect();
    Printer::new(context.format, false, request.hex).print(&rows, &requests.freshness(&read))?;
    Ok(requests.exit(Exit::Done, read.level_met))
}

pub(super) fn entry_of(reply: &Reply) -> Option<&KeyEntry> {
    if let Reply::Value(entry) = reply { entry.as_ref() } else { None }
}

/// Reads at the command's level. There is one reply for each operation.
pub(super) async fn query(requests: &RequestSender<'_>, operations: Vec<Operation>) -> Result<ReadAtLevel, Failure> {
    let transaction = Transaction { operations, ..Transaction::default() };
    if let Some(fault) = raw::validation_error(&transaction) {
        return Err(Failure::usage(fault));
    }
    let read = requests.query(&transaction.operations).await.map_err(|error| match error {
        ReadFailure::Status(status) => raw::read_failure(status),
        ReadFailure::Failure(failure) => failure,
    })?;
    if read.replies.len() == transaction.operations.len() { Ok(read) } else { Err(unexpected_response()) }
}

pub(super) fn unexpected_response() -> Failure {
    Failure::unavailable("unexpected response from a node; does it run another version?")
}
