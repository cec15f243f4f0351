//! `drachma log`: the replicated log as transaction records.

mod committed;
mod offline;

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Subcommand};
use drachma_admin::names::AccountNames;
use drachma_admin::replay::{LogItem, LogRecord, RecordEvent, ReplicaLogReader};
use drachma_formats::json::ByteString;
use drachma_formats::literals::{InvalidLiteral, name_argument};
use drachma_protocol::ids::{AccountId, GroupId, NodeId, TransferId};
use drachma_protocol::model::Key;

use crate::cli::action::{Action, Requires};
use crate::cli::exit::{Exit, Failure, Outcome};
use crate::cli::names::ShownAccount;
use crate::cli::output::{self, Cell, Format};
use crate::cli::version::supported_format;
use crate::cli::{Context, target, text};

/// `drachma log`.
#[derive(Args, Clone, Debug)]
#[command(args_conflicts_with_subcommands = true)]
pub(crate) struct LogArgs {
    #[command(subcommand)]
    command: Option<LogCommand>,
    /// A node (n1), a group (g1), a list (n1,n2) or `all`
    #[arg(default_value = "all")]
    pub target: String,
    /// First log slot to print
    #[arg(long, value_name = "SLOT", default_value_t = 0)]
    pub from: u64,
    /// Maximum number of records per replica
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..))]
    pub limit: Option<u64>,
    /// Keep printing new records until interrupted
    #[arg(long)]
    pub follow: bool,
    /// Show only this transaction, by id or name (a name that looks like an id counts as an id)
    #[arg(long, value_name = "ID", value_parser = id_or_name, allow_hyphen_values = true)]
    pub txn: Option<WantedTxn>,
    /// Print the raw entries of a group, or `all`, from this data directory. The node need not be running
    #[arg(long, value_name = "DIR", conflicts_with_all = ["follow", "txn"])]
    pub offline: Option<PathBuf>,
}

/// The value of `--txn`.
#[derive(Clone, Debug)]
pub(crate) struct WantedTxn {
    id: TransferId,
    /// The id or name as it was typed.
    text: String,
}

#[derive(Clone, Debug, Subcommand)]
enum LogCommand {
    /// Show the transfers that replicas have applied
    Committed(target::TargetArgs),
}

impl LogArgs {
    pub(crate) fn action(self) -> Action {
        if let Some(LogCommand::Committed(args)) = self.command {
            return Action::connected(Requires::Operator, async move |context, _| {
                committed::committed(context, &args.target).await
            });
        }
        match self.offline.clone() {
            Some(directory) => Action::standalone(move |globals| offline::log(&directory, &self, globals.output)),
            None => Action::connected(Requires::Operator, async move |context, _| log(context, &self).await),
        }
    }
}

const HEADERS: [&str; 16] = [
    "node",
    "group",
    "slot",
    "date",
    "id",
    "name",
    "first",
    "record",
    "account",
    "account_name",
    "ledger",
    "balance",
    "key",
    "value",
    "reason",
    "by",
];
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Prints the records of a target's logs. With `--follow` it continues until it is interrupted or the reader of its
/// output has gone away.
///
/// # Errors
/// Exit status 2 if the target does not exist, or the configuration is not that of the cluster. The exit status is 3 if
/// a node does not respond, and 1 if a replica is quarantined.
pub(crate) async fn log(context: &Context, args: &LogArgs) -> Outcome {
    if !context.verified {
        let message =
            "`drachma log` replays the log from the opening balances: pass the cluster's configuration with --config";
        return Err(Failure::usage(message));
    }
    let replicas = target::replicas(&args.target, &context.topology()).map_err(Failure::usage)?;
    let has_several_replicas = replicas.len() > 1;
    let reader = |(group, node): (GroupId, NodeId)| {
        ReplicaLogReader::new(node, context.settings.genesis(group), supported_format())
    };
    let mut readers: Vec<ReplicaLogReader> = replicas.into_iter().map(reader).collect();
    let mut names = AccountNames::default();
    let mut exit = Exit::Done;
    let mut counts = vec![0; readers.len()];
    // With `--follow`, a replica's failure is reported once for as long as it lasts.
    let mut failures = vec![None; readers.len()];
    loop {
        for ((reader, printed), last_failure) in readers.iter_mut().zip(&mut counts).zip(&mut failures) {
            let failure =
                print_new_records(context, args, reader, &mut names, printed, has_several_replicas).await.err();
            let before = std::mem::replace(last_failure, failure.as_ref().map(|failure| failure.message.clone()));
            if before != *last_failure
                && let Some(failure) = failure
            {
                exit = failure.report(context.format);
            }
        }
        if output::is_closed() {
            return Ok(exit);
        }
        if !args.follow {
            let is_empty = exit == Exit::Done && counts.iter().all(|printed| *printed == 0);
            return match &args.txn {
                Some(txn) if is_empty => Err(unknown(txn, &args.target)),
                None if is_empty && args.from > 0 => {
                    Err(Failure::failed(format!("no log has entries from slot {} on", args.from)))
                }
                _ => Ok(exit),
            };
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

fn id_or_name(text: &str) -> Result<WantedTxn, InvalidLiteral> {
    let id = text.parse().or_else(|_| name_argument(text).map(|name| name.id()))?;
    Ok(WantedTxn { id, text: text.to_owned() })
}

fn unknown(txn: &WantedTxn, target: &str) -> Failure {
    let other_groups = if target == "all" { "" } else { "`all` searches every group; " };
    Failure::failed(format!("transaction `{}` is not in these logs", txn.text))
        .hint(format!("{other_groups}old transactions may be only in snapshots"))
}

/// Prints the further entries that a replica has applied, up to its limit.
async fn print_new_records(
    context: &Context,
    args: &LogArgs,
    reader: &mut ReplicaLogReader,
    names: &mut AccountNames,
    printed: &mut u64,
    has_several_replicas: bool,
) -> Result<(), Failure> {
    let mut needs_heading = has_several_replicas && context.format == Format::Table;
    let admin = context.admin();
    let node = reader.node();
    let group = reader.group();
    while let Some(item) = reader.next(&admin).await? {
        match item {
            LogItem::Gap(start) => output::remark(format!(
                "{node} has the log of {group} only from slot {start}; older entries are in a snapshot, so balances and \
                 values are not shown. `drachma log committed {node}` lists all transfers"
            )),
            LogItem::Entry(mut records) => {
                records.retain(|record| wanted(args, record));
                names.load(&admin, records.iter().filter_map(updated_account)).await;
                for record in &records {
                    if args.limit.is_some_and(|limit| *printed >= limit) {
                        return Ok(());
                    }
                    if std::mem::take(&mut needs_heading) {
                        output::line(format!("# {group} on {node}"))?;
                    }
                    *printed += 1;
                    print(context.format, reader, record, names)?;
                }
            }
        }
    }
    Ok(())
}

fn wanted(args: &LogArgs, record: &LogRecord) -> bool {
    record.slot.0 >= args.from && args.txn.as_ref().is_none_or(|txn| txn.id == record.txn.id)
}

fn updated_account(record: &LogRecord) -> Option<AccountId> {
    if let RecordEvent::Update(account, _) = record.event { Some(account) } else { None }
}

/// A record for people, such as `<1f, Update, 7, 250>` or `<order-1, Update, EUR/alice, 2.50>`.
fn line(LogRecord { txn, name, event, by, .. }: &LogRecord, names: &AccountNames) -> String {
    let event = match event {
        RecordEvent::Start => "Start".to_owned(),
        RecordEvent::Update(account, balance) => {
            let account = ShownAccount::new(*account, names);
            format!("Update, {account}, {}", account.amount(Format::Table, *balance))
        }
        RecordEvent::Set(key, value) => {
            let value = value.as_ref().map_or_else(|| text::ABSENT.to_owned(), |value| text::brief(value.as_bytes()));
            format!("Update, {}, {value}", key_in_words(key))
        }
        RecordEvent::Commit => "Commit".to_owned(),
        RecordEvent::Abort(_) => "Abort".to_owned(),
    };
    let txn = name.as_ref().map_or_else(|| txn.id.to_string(), ToString::to_string);
    format!("<{txn}, {event}>{}", by.as_ref().map_or_else(String::new, |user| format!(" by {user}")))
}

/// An application's key as it is, and an internal one in words, such as `time_zone of ledger 978`.
fn key_in_words(key: &Key) -> String {
    let internal = key.as_bytes().strip_prefix(Key::RESERVED).map(output::printable_bytes);
    let Some((owner, name)) = internal.as_ref().and_then(|rest| rest.split_once('/')) else {
        return output::printable_bytes(key.as_bytes());
    };
    match owner.split_once(':') {
        Some((_, account)) => format!("metadata {name} of account {account}"),
        None => format!("{name} of ledger {owner}"),
    }
}

fn print(format: Format, reader: &ReplicaLogReader, record: &LogRecord, names: &AccountNames) -> Result<(), Failure> {
    if format == Format::Table {
        output::line(line(record, names))?;
        return Ok(());
    }
    let account = updated_account(record).map(|account| ShownAccount::new(account, names));
    let mut balance = Cell::None;
    let mut key = Cell::None;
    let mut value = Cell::None;
    let mut reason = Cell::None;
    let word = match &record.event {
        RecordEvent::Start => "start",
        RecordEvent::Update(_, new) => {
            balance = Cell::number(new);
            "update"
        }
        RecordEvent::Set(name, new) => {
            key = ByteString::key(name).into();
            value = ByteString::value(new.as_ref()).into();
            "update"
        }
        RecordEvent::Commit => "commit",
        RecordEvent::Abort(cause) => {
            reason = Cell::maybe(*cause);
            "abort"
        }
    };
    let row = vec![
        Cell::text(reader.node()),
        Cell::text(reader.group()),
        Cell::number(record.slot),
        Cell::moment(record.date),
        Cell::text(record.txn.id),
        Cell::maybe(record.name.as_ref()),
        Cell::number(record.txn.first),
        Cell::text(word),
        account.as_ref().map_or(Cell::None, |account| account.cell(format)),
        account.as_ref().map_or(Cell::None, ShownAccount::name),
        account.as_ref().map_or(Cell::None, ShownAccount::ledger),
        balance,
        key,
        value,
        reason,
        Cell::maybe(record.by.as_ref()),
    ];
    output::print(format, &HEADERS, &[row])?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn internal_keys_are_shown_in_words() {
        assert_eq!(key_in_words(&Key::of_ledger(978, "time_zone")), "time_zone of ledger 978");
        assert_eq!(key_in_words(&Key::of_account(978, AccountId(7), "a/b").unwrap()), "metadata a/b of account 7");
        assert_eq!(key_in_words(&Key::new("978/time_zone").unwrap()), "978/time_zone");
    }
}
