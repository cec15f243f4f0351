//! `drachma log`: the replicated log as transaction records.

pub(crate) mod offline;
mod page;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use drachma_formats::json::Data;
use drachma_protocol::ids::{GroupId, NodeId, Slot, TransferId, TxnId};
use drachma_protocol::message::operator::{LogPage, OperatorAnswer, OperatorCall, OutcomesCall, PageCall};
use drachma_protocol::model::Outcome as TransferOutcome;
use drachma_protocol::model::UserName;

use super::replay::{Event, LogRecord, Replay, Rest};
use super::{Context, context::unexpected, text};
use crate::audit::ASKED;
use crate::exit::{Exit, Failure, Outcome};
use crate::output::{self, Cell, Format};
use crate::target;

/// `drachma log`.
#[derive(Args, Clone, Debug)]
pub struct LogArgs {
    /// A node (n1), a group (g1), a list (n1,n2) or `all`
    pub target: String,
    /// First slot of the log to print
    #[arg(long, value_name = "SLOT", default_value_t = 0)]
    pub from: u64,
    /// Maximum number of records per replica
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..))]
    pub limit: Option<u64>,
    /// Keep printing new records until interrupted
    #[arg(long)]
    pub follow: bool,
    /// Only this transaction
    #[arg(long, value_name = "ID")]
    pub txn: Option<TransferId>,
    /// Write the transaction's path through the logs of its groups to this file, as a web page
    #[arg(long, value_name = "FILE", requires = "txn", conflicts_with_all = ["from", "limit", "follow"])]
    pub html: Option<PathBuf>,
    /// Read the entries of a group, or `all`, from a node's data directory instead; needs no running node, and applies nothing
    #[arg(long, value_name = "DIR", conflicts_with_all = ["follow", "txn"])]
    pub offline: Option<PathBuf>,
}

const HEADERS: [&str; 13] =
    ["node", "group", "slot", "date", "id", "first", "record", "account", "balance", "key", "value", "reason", "by"];
/// Entries per request.
const PAGE: u32 = 256;
/// Polling interval of `--follow`.
const PAUSE: Duration = Duration::from_millis(200);

/// The part of a replica's log read so far.
struct Reader {
    node: NodeId,
    replay: Replay,
    /// Replaces `replay` if the beginning of the log has been deleted.
    rest: Option<Rest>,
    printed: u64,
}

impl Reader {
    fn next(&self) -> Slot {
        self.rest.as_ref().map_or_else(|| self.replay.next(), Rest::next)
    }

    /// The entries before `start` are in a snapshot.
    fn skip_to(&mut self, start: Slot, context: &Context) {
        let (node, group) = (self.node, self.replay.group());
        output::remark(format!(
            "{node} has the log of {group} only from slot {start}; older entries are in a snapshot, so balances and \
             values are not shown. `drachma committed {node}` lists all transfers"
        ));
        self.rest = Some(Rest::new(context.settings.shard_map(), start));
    }

    /// The records of the next entry.
    async fn tell(&mut self, context: &Context, entry: &[u8]) -> Result<Vec<LogRecord>, Failure> {
        let Some(rest) = &mut self.rest else { return self.replay.apply(entry).map_err(Failure::failed) };
        let page = rest.read(entry).map_err(Failure::failed)?;
        let outcomes = outcomes(context, self.node, self.replay.group(), &page.alone).await?;
        Ok(rest.tell(&page, &outcomes))
    }
}

/// Prints the records of a target's logs. With `--follow` it continues until it is interrupted or the reader of its
/// output has gone away.
///
/// # Errors
/// Exit status 2 if the target does not exist, or the configuration is not that of the cluster. The exit status is 3 if
/// a node does not respond.
pub async fn log(context: &Context, args: &LogArgs) -> Outcome {
    if let Some(directory) = &args.offline {
        return offline::log(directory, args, context.format);
    }
    if !context.verified {
        let message =
            "`drachma log` replays the log from the opening balances: pass the cluster's configuration with --config";
        return Err(Failure::usage(message));
    }
    let replicas = target::replicas(&args.target, &context.topology()).map_err(Failure::usage)?;
    let several = replicas.len() > 1;
    let reader = |(group, node): (GroupId, NodeId)| {
        let replay = Replay::new(context.settings.genesis(group));
        Reader { node, replay, rest: None, printed: 0 }
    };
    let mut readers: Vec<Reader> = replicas.into_iter().map(reader).collect();
    if let (Some(path), Some(txn)) = (&args.html, args.txn) {
        return page::write(context, txn, path, readers).await;
    }
    let mut exit = Exit::Done;
    loop {
        for reader in &mut readers {
            if let Err(failure) = print_on(context, args, reader, several).await {
                exit = failure.report(context.format);
            }
        }
        if output::is_closed() {
            return Ok(exit);
        }
        if !args.follow {
            let is_empty = exit == Exit::Done && readers.iter().all(|reader| reader.printed == 0);
            return match args.txn {
                Some(txn) if is_empty => Err(unknown(txn)),
                None if is_empty && args.from > 0 => {
                    Err(Failure::failed(format!("no log has entries from slot {} on", args.from)))
                }
                _ => Ok(exit),
            };
        }
        tokio::time::sleep(PAUSE).await;
    }
}

fn unknown(txn: TransferId) -> Failure {
    Failure::failed(format!("transaction {txn} is not in these logs"))
        .hint("`all` searches every group; old transactions may be only in snapshots")
}

/// Prints the further entries that a replica knows to be chosen, up to its limit.
async fn print_on(context: &Context, args: &LogArgs, reader: &mut Reader, several: bool) -> Result<(), Failure> {
    let mut heading = several && context.format == Format::Table;
    read_on(context, reader, |reader, _, records| {
        for record in records.iter().filter(|record| wanted(args, record)) {
            if args.limit.is_some_and(|limit| reader.printed >= limit) {
                return Ok(false);
            }
            if std::mem::take(&mut heading) {
                output::line(format!("# {} on {}", reader.replay.group(), reader.node))?;
            }
            reader.printed += 1;
            print(context.format, reader, record)?;
        }
        Ok(true)
    })
    .await
}

/// Passes on the further entries that a replica knows to be chosen, with their records, while more are wanted.
async fn read_on(
    context: &Context,
    reader: &mut Reader,
    mut take: impl FnMut(&mut Reader, &[u8], Vec<LogRecord>) -> Result<bool, Failure>,
) -> Result<(), Failure> {
    let group = reader.replay.group();
    loop {
        let from = reader.next();
        let page = fetch(context, reader.node, group, from).await?;
        if page.from != from {
            reader.skip_to(page.from, context);
        }
        for entry in &page.entries {
            let records = reader.tell(context, entry).await?;
            if !take(reader, entry, records)? {
                return Ok(());
            }
        }
        if page.entries.is_empty() || reader.next() >= page.chosen {
            return Ok(());
        }
    }
}

async fn fetch(context: &Context, node: NodeId, group: GroupId, from: Slot) -> Result<LogPage, Failure> {
    let call = OperatorCall::Log(PageCall { from: from.0, limit: PAGE });
    match context.ask(node, group, call).await {
        Ok(OperatorAnswer::Log(page)) => Ok(page),
        Ok(other) => Err(unexpected(&other)),
        Err(error) => Err(Failure::unavailable(format!("{node} does not respond: {error}"))),
    }
}

/// The outcomes of transactions and their users, as known by a replica.
async fn outcomes(
    context: &Context,
    node: NodeId,
    group: GroupId,
    ids: &[TxnId],
) -> Result<BTreeMap<TxnId, (TransferOutcome, Option<UserName>)>, Failure> {
    let mut known = BTreeMap::new();
    for ids in ids.chunks(ASKED) {
        let call = OperatorCall::Outcomes(OutcomesCall { ids: ids.to_vec() });
        match context.ask(node, group, call).await {
            Ok(OperatorAnswer::Outcomes(page)) => {
                let pairs = ids.iter().zip(page.outcomes).zip(page.by);
                known.extend(pairs.filter_map(|((txn, outcome), by)| Some((*txn, (outcome?, by)))));
            }
            Ok(other) => return Err(unexpected(&other)),
            Err(error) => return Err(Failure::unavailable(format!("{node} does not respond: {error}"))),
        }
    }
    Ok(known)
}

fn wanted(args: &LogArgs, record: &LogRecord) -> bool {
    record.slot.0 >= args.from && args.txn.is_none_or(|id| id == record.txn.id)
}

fn print(format: Format, reader: &Reader, record: &LogRecord) -> Result<(), Failure> {
    if format == Format::Table {
        output::line(record)?;
        return Ok(());
    }
    let (mut account, mut balance) = (Cell::None, Cell::None);
    let (mut key, mut value, mut reason) = (Cell::None, Cell::None, Cell::None);
    let word = match &record.event {
        Event::Start => "start",
        Event::Update(id, new) => {
            (account, balance) = (Cell::number(id), Cell::number(new));
            "update"
        }
        Event::Set(name, new) => {
            key = Data::key(name).into();
            value = Data::value(new.as_ref()).into();
            "update"
        }
        Event::Commit => "commit",
        Event::Abort(why) => {
            reason = Cell::maybe(*why);
            "abort"
        }
    };
    let row = vec![
        Cell::text(reader.node),
        Cell::text(reader.replay.group()),
        Cell::number(record.slot),
        Cell::moment(record.date),
        Cell::text(record.txn.id),
        Cell::number(record.txn.first),
        Cell::text(word),
        account,
        balance,
        key,
        value,
        reason,
        Cell::maybe(record.by.as_ref()),
    ];
    output::print(format, &HEADERS, &[row])?;
    Ok(())
}
