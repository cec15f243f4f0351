//! `drachma backup restore`: fills a new cluster from a backup, up to a timestamp (the *cut*). It reuses the protocol
//! for shard moves, and acts as the source of one move for each shard.

use std::collections::BTreeMap;
use std::io::Write;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use clap::Args;
use drachma_admin::Admin;
use drachma_backup::{Backup, KnownUsers, moment};
use drachma_client::ClientError;
use drachma_config::{Settings, TlsMode};
use drachma_formats::date;
use drachma_formats::literals::not_an_option;
use drachma_protocol::ids::{AccountId, GroupId, NodeId, TransferId};
use drachma_protocol::ledger::{Restore, RestoreBlocker, RestoreProgress, ShardMessage};
use drachma_protocol::message::client::{Call, RefusalReason, Request, Response};
use drachma_protocol::message::moves::CopyState;
use drachma_protocol::message::operator::{OperatorAnswer, OperatorCall, RestoreCall};
use drachma_protocol::model::{Change, Key, TxnName};
use drachma_protocol::stream::{ChangeCursor, CursorError, Replay};
use drachma_protocol::time::{Date, Timestamp};
use tokio::task::JoinSet;

use super::users;
use crate::cli::exit::{Exit, Failure, Outcome};
use crate::cli::globals::Globals;
use crate::cli::output::{self, Cell};
use crate::cli::progress::Progress;
use crate::cli::{Context, block_on, data_dir, settings, settings_without_warnings};
use crate::local::tls;

/// The number of messages that are sent at once. Up to two batches are in flight.
const BATCH_SIZE: usize = 64;
/// The minimum timeout of a message. A batch has 2 MiB, which every replica writes and applies.
const MIN_TIMEOUT: Duration = Duration::from_secs(5);
/// How long the restore may make no progress before the command gives up.
const STALL_TIMEOUT: Duration = Duration::from_secs(30);
/// A replay that is shorter than this shows no progress.
const PROGRESS_DELAY: Duration = Duration::from_secs(1);
/// A replay updates its progress and yields to other tasks once per this many transactions.
const YIELD_EVERY: u64 = 256;

const START_OVER_HINT: &str =
    "repeat the first run's options, or delete the new cluster's data directories and start again";

/// The arguments of `drachma backup restore`.
#[derive(Args, Debug, Default)]
pub(crate) struct RestoreArgs {
    /// The backup: a directory, file://PATH or s3://BUCKET/PREFIX
    #[arg(value_parser = crate::cli::files::location)]
    url: String,
    /// Check the backup, and write the new cluster's configuration to this file, with the nodes and groups of --config
    #[arg(long, value_name = "FILE", value_parser = crate::cli::files::local())]
    prepare: Option<PathBuf>,
    /// Stop before the first change with this date or a later one, in UTC unless it has an offset
    /// [default: the end of the backup]
    #[arg(long, value_name = "DATE", value_parser = date::parse, group = "cut")]
    at: Option<u64>,
    /// Stop before this transaction: a name, an id, or ID@ACCOUNT
    #[arg(long, value_name = "NAME", group = "cut", value_parser = not_an_option, allow_hyphen_values = true)]
    before: Option<String>,
    /// Stop at this cursor of the change stream
    #[arg(long, value_name = "CURSOR", group = "cut")]
    cursor: Option<ChangeCursor>,
    /// File with the key of an encrypted backup
    #[arg(long, value_name = "FILE")]
    key: Option<PathBuf>,
    /// The new cluster's users, in the format of access.toml [default: the backup's newest access list]
    #[arg(long, value_name = "FILE", requires = "prepare", value_parser = crate::cli::files::local())]
    access: Option<PathBuf>,
    /// Restore the ledgers with their settings, but no keys and no account metadata
    #[arg(long)]
    without_keys: bool,
    /// If the backup has missed changes of some keys at that moment, restore only the other keys
    #[arg(long, conflicts_with = "without_keys")]
    without_lost_keys: bool,
}

/// Ends a replay: a fault of the backup, or any other failure.
struct ReplayFailure(Failure);

impl From<drachma_backup::Error> for ReplayFailure {
    fn from(error: drachma_backup::Error) -> ReplayFailure {
        ReplayFailure(Failure::from(error))
    }
}

/// Restores a backup into the configured cluster, or writes the configuration for that.
///
/// # Errors
/// Exit status 1 if the backup is damaged or the cluster cannot take it, 2 if the cluster or the cut does not fit the
/// backup, 3 if the cluster does not respond.
pub(crate) fn restore(args: &RestoreArgs, globals: &Globals) -> Outcome {
    block_on(async {
        let (backup, is_whole) = open(args).await?;
        let chosen = chosen_cut(args, &backup).await?;
        match &args.prepare {
            Some(file) => {
                // The part that this version cannot read may have revocations.
                let saved = if is_whole { backup.users().await? } else { KnownUsers::default() };
                prepare(args, &backup, &saved, chosen.unwrap_or(backup.end()), file, globals).await
            }
            None => {
                let context = Context::connect(globals)
                    .await
                    .map_err(|failure| with_prepare_hint(failure, &args.url, globals))?;
                let cut = bootstrap_cut(&args.url, &backup, chosen, &context).await?;
                load(args, &backup, cut, &settings_without_warnings(globals)?, &context).await
            }
        }
    })
}

/// Opens the backup, and returns whether all of it is readable. Any part in a newer format is left out, which allows a
/// downgrade by restoring.
async fn open(args: &RestoreArgs) -> Result<(Backup, bool), Failure> {
    let (backup, newer) = Backup::open_readable(&args.url, args.key.as_deref()).await?;
    let Some(newer) = newer else { return Ok((backup, true)) };
    let end = moment(backup.end());
    let cursor = ChangeCursor::before(backup.cluster(), backup.end());
    // Without --prepare, the cut is that of the new cluster.
    if args.prepare.is_some() && args.at.is_none() && args.before.is_none() && args.cursor.is_none() {
        let hint = format!("or restore only the changes up to {end}, and lose all later ones, with --cursor {cursor}");
        return Err(Failure::from(newer).hint(hint));
    }
    output::remark(format!(
        "warning: this version reads the backup only up to {end}; all later changes have a newer format version, and are ignored"
    ));
    Ok((backup, false))
}

fn how_to_prepare(url: &str) -> String {
    format!(
        "`drachma backup restore {url} --prepare new.toml` writes the configuration of a new cluster for this backup"
    )
}

/// A cluster that does not respond has probably not been prepared, if its configuration lacks `[restore]`.
fn with_prepare_hint(failure: Failure, url: &str, globals: &Globals) -> Failure {
    let is_plain = globals.endpoints.is_empty() && settings(globals).is_ok_and(|loaded| !loaded.is_restored());
    if is_plain { failure.hint(how_to_prepare(url)) } else { failure }
}

/// The cut that the options name, if they name one.
async fn chosen_cut(args: &RestoreArgs, backup: &Backup) -> Result<Option<Timestamp>, Failure> {
    let beyond = |noun: &str| {
        let complete = date::show(backup.complete_before().0);
        Failure::usage(format!("the backup ends before this {noun}; it is complete up to {complete}"))
            .hint(format!("`drachma backup verify {}` shows what it has", args.url))
    };
    if let Some(cursor) = args.cursor {
        let cursor = cursor.in_stream(backup.cluster(), backup.origin()).map_err(Failure::usage)?;
        let cut = Timestamp(cursor.timestamp.0.saturating_add(cursor.txn.is_some().into()).max(1));
        if cut > backup.end() {
            return Err(beyond("cursor"));
        }
        return if backup.proves(&cursor).await? { Ok(Some(cut)) } else { Err(Failure::usage(CursorError::Lost)) };
    }
    if let Some(date) = args.at.map(Date) {
        return match find_first(backup, |row| row.at.date >= date).await? {
            Some((_, true)) => Err(Failure::usage("the backup has no change before this date")),
            Some((cut, false)) => Ok(Some(cut)),
            None if date <= backup.complete_before() => Ok(Some(backup.end())),
            None => Err(beyond("date")),
        };
    }
    let Some(text) = &args.before else { return Ok(None) };
    let (id, account) = match text.split_once('@') {
        Some((id, account)) => {
            account.parse::<AccountId>().map_or((None, None), |account| (id.parse().ok(), Some(account)))
        }
        None => (text.parse::<TransferId>().ok(), None),
    };
    let name = text.parse::<TxnName>().ok().map(|name| name.id());
    let is_wanted = |row: &Change| {
        (Some(row.txn.id) == id && account.is_none_or(|account| account == row.txn.first)) || Some(row.txn.id) == name
    };
    let missing = || {
        Failure::usage(format!("the backup has no transaction `{}`", output::printable(text)))
            .hint(format!("`drachma changes --backup {}` lists its transactions", args.url))
    };
    Ok(Some(find_first(backup, is_wanted).await?.ok_or_else(missing)?.0))
}

/// The timestamp of the first row that satisfies `predicate`, and whether it is the very first of the backup.
async fn find_first(
    backup: &Backup,
    predicate: impl Fn(&Change) -> bool,
) -> Result<Option<(Timestamp, bool)>, Failure> {
    let mut windows = backup.windows(Timestamp(1));
    let mut is_first = true;
    while let Some(window) = windows.next().await? {
        if let Some(index) = window.rows.iter().position(&predicate) {
            return Ok(Some((window.rows[index].at.timestamp, is_first && index == 0)));
        }
        is_first &= window.rows.is_empty();
    }
    Ok(None)
}

/// Replays the backup up to the cut, with a progress bar. Returns the books, and the number of transactions.
async fn replay(
    args: &RestoreArgs,
    backup: &Backup,
    cut: Timestamp,
    mut each: impl AsyncFnMut(&[Change], &Replay) -> Result<(), Failure>,
) -> Result<(Replay, u64), Failure> {
    // The number of transactions is not known beforehand, so the bar shows the share of the time that the backup
    // covers.
    let mut progress = None;
    let began = Instant::now();
    let mut count = 0_u64;
    let verb = if args.prepare.is_some() { "checked" } else { "restored" };
    let each = async |transaction: &[Change], books: &Replay| {
        count += 1;
        if count % YIELD_EVERY == 1
            && let Some(row) = transaction.first()
        {
            let now = row.at.timestamp.0;
            let (bar, start) = progress.get_or_insert_with(|| (Progress::new(Duration::from_secs(1)), now));
            let share = now.saturating_sub(*start) as f64 / cut.0.saturating_sub(*start).max(1) as f64;
            if began.elapsed() >= PROGRESS_DELAY {
                bar.draw_fraction(began.elapsed(), share, || format!("{verb} {count} transactions"));
            }
            // Replaying never waits, and the batch in flight needs this thread in order to be sent.
            tokio::task::yield_now().await;
        }
        each(transaction, books).await.map_err(ReplayFailure)
    };
    let replayed = if args.without_lost_keys {
        backup.replay_without_lost_keys(cut, each).await
    } else {
        backup.replay(cut, args.without_keys, each).await.map(|books| (books, None))
    };
    if let Some((bar, _)) = &progress {
        bar.finish();
    }
    let (mut books, lost) = replayed.map_err(|ReplayFailure(failure)| failure)?;
    warn_of_forged_keys(&books.remove_forged_keys());
    for closing in books.remove_unfinished_closings() {
        output::remark(format!(
            "warning: the closing of ledger {} before {} had not finished, so that period is open. Check its figures, and \
             close it again",
            closing.ledger,
            date::show(closing.before.0)
        ));
    }
    warn_of_substitute_charts(&books);
    crate::cli::backups::warn_of_wrong_closings(&backup.recompute_closings(&mut books, cut).await?);
    crate::cli::backups::warn_of_late_postings(books.late);
    if let Some(lost) = lost {
        output::remark(format!(
            "warning: the keys of {lost} are left out, because the backup lacks changes of them. Ledgers keep those \
             settings whose values are certain"
        ));
    }
    Ok((books, count))
}

fn warn_of_substitute_charts(books: &Replay) {
    let mut dates = BTreeMap::<u32, Vec<String>>::new();
    for closing in books.closings() {
        if closing.chart.is_some() && !books.keys.contains_key(&closing.fence.key()) {
            dates.entry(closing.fence.ledger).or_default().push(date::show(closing.fence.before.0));
        }
    }
    for (ledger, dates) in dates {
        output::remark(format!(
            "warning: the backup has no charts for the closings of ledger {ledger} before {}, so they keep its latest \
             chart. Compare their reports with those that you signed off",
            dates.join(", ")
        ));
    }
}

fn warn_of_forged_keys(forged: &[Key]) {
    const SHOWN: usize = 5;
    if forged.is_empty() {
        return;
    }
    let names: Vec<_> = forged.iter().take(SHOWN).map(|key| key.as_bytes().escape_ascii().to_string()).collect();
    output::remark(format!(
        "warning: {} of the reserved keys are left out, because they were not set as valid charts or account metadata. \
         Set those again that you need. The first are: {}",
        forged.len(),
        names.join(", ")
    ));
}

fn report(format: output::Format, cut: ChangeCursor, (books, transactions): &(Replay, u64)) -> Outcome {
    let counts = [*transactions, books.holds().count() as u64, books.keys.len() as u64];
    let row = [Cell::text(cut.to_string())].into_iter().chain(counts.map(Cell::number)).collect();
    output::print(format, &["cut", "transactions", "open_holds", "keys"], &[row])?;
    Ok(Exit::Done)
}

async fn prepare(
    args: &RestoreArgs,
    backup: &Backup,
    saved: &KnownUsers,
    cut: Timestamp,
    file: &Path,
    globals: &Globals,
) -> Outcome {
    let unwritable = |error: &dyn std::fmt::Display| Failure::usage(format!("{}: {error}", file.display()));
    if file.exists() {
        return Err(unwritable(&"the file exists; name another one"));
    }
    let template = settings(globals)?;
    let mut text = template.for_restore(backup.cluster(), cut, backup.origin(), crate::id::random()?);
    if let Some(users) = users::choose(saved, args.access.as_deref(), &template)? {
        if !users.is_override {
            users::warn_of_later_revocations(&users, &tls::directory(&template, &data_dir(globals, &template)))?;
        }
        text = users.add_to(&text);
    }
    // The cut cannot be changed once the cluster is bootstrapped, so check now that it is restorable. Verify the whole
    // backup: a replay only meets the checks up to the cut, and the later ones prove that nothing before it is missing.
    backup.verify().await?;
    let replayed = replay(args, backup, cut, async |_, _| Ok(())).await?;
    // It may contain the access list, which only some users may read.
    let created = std::fs::File::options().write(true).create_new(true).mode(0o600).open(file);
    let written = created.and_then(|mut out| out.write_all(text.as_bytes()));
    written.map_err(|error| unwritable(&error))?;
    let file = file.display();
    let url = &args.url;
    let key = args.key.as_ref().map_or(String::new(), |key| format!(" --key {}", key.display()));
    let keys = [(args.without_keys, " --without-keys"), (args.without_lost_keys, " --without-lost-keys")];
    let keys = keys.into_iter().find(|(is_set, _)| *is_set).map_or("", |(_, flag)| flag);
    output::remark(format!(
        "Wrote {file}. Stop the old cluster. On the same machine, set another data_dir under [cluster] in {file}.\n\
         Then start the new cluster on empty data directories, and fill it:\n  \
         drachma --config {file} up --detach\n  drachma --config {file} backup restore {url}{key}{keys}"
    ));
    if template.tls_mode() != TlsMode::Off {
        output::remark(
            "That needs a user with the roles admin, operator and manager, such as owner. If the list has none, first add a \
             rescue user to the nodes' access.toml; see docs/operations/backup.md#restore-a-backup",
        );
    }
    report(globals.output, ChangeCursor::before(backup.cluster(), cut), &replayed)
}

/// The cut for which the cluster was bootstrapped. Fails unless the cluster fits the backup and the options.
async fn bootstrap_cut(
    url: &str,
    backup: &Backup,
    chosen: Option<Timestamp>,
    context: &Context,
) -> Result<Timestamp, Failure> {
    let origin = context.client.origin(Some(context.timeout.max(MIN_TIMEOUT))).await.map_err(Failure::unavailable)?;
    let own = backup.origin();
    let mismatch = |reason: String| Err(Failure::usage(reason).hint(how_to_prepare(url)));
    let Some(&(cluster, cut)) = origin.ancestors.last() else {
        return mismatch("this cluster was not created for a restore, and a restore never replaces data".to_owned());
    };
    if cluster != backup.cluster() {
        return mismatch(format!("this cluster restores cluster {cluster}, but the backup is of {}", backup.cluster()));
    }
    if (&origin.layout, origin.accounts, origin.initial_balance) != (&own.layout, own.accounts, own.initial_balance) {
        return mismatch("this cluster has another [placement] or [data_set] than the backup".to_owned());
    }
    let cursor = ChangeCursor::before(cluster, cut);
    match chosen {
        Some(chosen) if chosen != cut => mismatch(format!("this cluster was created for another cut, {cursor}")),
        _ if cut > backup.end() => mismatch(format!("the backup ends before this cluster's cut, {cursor}")),
        _ => Ok(cut),
    }
}

async fn load(args: &RestoreArgs, backup: &Backup, cut: Timestamp, prepared: &Settings, context: &Context) -> Outcome {
    // Open the sender first, so that the check of the users never advises deleting a cluster that already serves.
    let sender = RestoreSender::open(&args.url, context).await?;
    users::check_unchanged(backup, prepared).await?;
    let replayed = copy(args, backup, cut, sender).await?;
    if context.format == output::Format::Table {
        output::remark(
            "The cluster is restored, and serves now. Audit it, and start a new backup in another location.",
        );
    }
    report(context.format, ChangeCursor::before(backup.cluster(), cut), &replayed)
}

/// Restores a whole backup into a cluster that was bootstrapped for it.
pub(super) async fn restore_all(url: &str, backup: &Backup, context: &Context) -> Result<(), Failure> {
    let args = RestoreArgs { url: url.to_owned(), ..RestoreArgs::default() };
    copy(&args, backup, backup.end(), RestoreSender::open(url, context).await?).await.map(drop)
}

/// Moves every shard from the backup into the cluster. Returns what [`replay`] does.
async fn copy(
    args: &RestoreArgs,
    backup: &Backup,
    cut: Timestamp,
    mut sender: RestoreSender,
) -> Result<(Replay, u64), Failure> {
    let mut restore = Restore::new(&backup.origin().layout, cut);
    let replayed = replay(args, backup, cut, async |transaction, books| {
        restore.add(transaction, books);
        sender.push(&mut restore).await
    })
    .await?;
    for tables in restore.tables(&replayed.0) {
        restore.seal(tables).map_err(Failure::failed)?;
        sender.push(&mut restore).await?;
    }
    sender.finish(&restore).await?;
    Ok(replayed)
}

/// Delivers messages to the leaders of the new cluster, through failovers.
struct RestoreSender {
    admin: Admin,
    timeout: Duration,
    owners: Vec<GroupId>,
    leaders: BTreeMap<GroupId, NodeId>,
    progress: RestoreProgress,
    queue: Vec<ShardMessage>,
    /// The last batch that was sent, whose responses have not been awaited yet.
    in_flight: Option<SentBatch>,
}

/// Messages that were sent once. Calls and failures are identified by their index in `messages`.
struct SentBatch {
    messages: Vec<ShardMessage>,
    calls: JoinSet<(usize, NodeId, Result<Response, ClientError>)>,
    failed: BTreeMap<usize, String>,
}

impl RestoreSender {
    /// Offers every shard, and so learns what an earlier run has copied.
    async fn open(url: &str, context: &Context) -> Result<RestoreSender, Failure> {
        let timeout = context.timeout.max(MIN_TIMEOUT);
        let owners = context.client.map().map.owners;
        let offers = RestoreProgress::offers(owners.len());
        let mut sender = RestoreSender {
            admin: context.admin(),
            timeout,
            owners,
            leaders: BTreeMap::new(),
            progress: RestoreProgress::default(),
            queue: Vec::new(),
            in_flight: None,
        };
        sender.send(offers).await?;
        if sender.progress.is_empty() {
            return Err(Failure::usage("this cluster is already restored, and a restore never replaces data")
                .hint(how_to_prepare(url)));
        }
        Ok(sender)
    }

    /// Queues the pieces that the cluster lacks, and sends them once they fill a batch.
    async fn push(&mut self, restore: &mut Restore) -> Result<(), Failure> {
        self.queue.extend(self.progress.missing_pieces(restore).map_err(copy_failure)?);
        while self.queue.len() >= BATCH_SIZE {
            let batch: Vec<_> = self.queue.drain(..BATCH_SIZE).collect();
            let next = self.send_once(batch).await;
            self.complete_before(Some(next)).await?;
        }
        Ok(())
    }

    /// Waits until the batch before `next` has taken effect. The cluster then works on `next` while the command
    /// prepares another.
    async fn complete_before(&mut self, next: Option<SentBatch>) -> Result<(), Failure> {
        let Some(earlier) = std::mem::replace(&mut self.in_flight, next) else { return Ok(()) };
        let mut again: Vec<_> = self.await_failures(earlier).await?.into_iter().map(|(message, _)| message).collect();
        if !again.is_empty() {
            // A piece has no effect before its predecessor, and would only time out.
            again.extend(self.in_flight.take().into_iter().flat_map(|next| next.messages));
            self.leaders.clear();
        }
        self.send(again).await
    }

    /// Sends the rest, and makes the shards serve.
    async fn finish(&mut self, restore: &Restore) -> Result<(), Failure> {
        self.complete_before(None).await?;
        let queue = std::mem::take(&mut self.queue);
        self.send(queue).await?;
        let again = self.progress.repeat_seals().map_err(copy_failure)?;
        self.send(again).await?;
        let ends = self.progress.ends(restore).map_err(copy_failure)?;
        self.send(ends).await
    }

    /// Repeats the messages until each has taken effect. Those of a shard are in order.
    async fn send(&mut self, messages: Vec<ShardMessage>) -> Result<(), Failure> {
        for batch in messages.chunks(BATCH_SIZE) {
            let mut pending = batch.to_vec();
            let mut last_progress = Instant::now();
            while !pending.is_empty() {
                let count = pending.len();
                let attempt = self.send_once(pending).await;
                let failed = self.await_failures(attempt).await?;
                if failed.len() < count {
                    last_progress = Instant::now();
                }
                if let Some((_, reason)) = failed.first() {
                    if last_progress.elapsed() > STALL_TIMEOUT {
                        let hint = "`drachma status` shows why. Run the command again to continue the restore";
                        return Err(Failure::unavailable(reason).hint(hint));
                    }
                    self.leaders.clear();
                    tokio::time::sleep(Duration::from_millis(50)).await;
                }
                pending = failed.into_iter().map(|(message, _)| message).collect();
            }
        }
        Ok(())
    }

    /// Sends each message once.
    async fn send_once(&mut self, messages: Vec<ShardMessage>) -> SentBatch {
        let mut calls = JoinSet::new();
        let mut failed = BTreeMap::new();
        let mut looked_up = Vec::new();
        for (index, (shard, message)) in messages.iter().enumerate() {
            let group = self.owners[usize::from(shard.0)];
            if !self.leaders.contains_key(&group) && !looked_up.contains(&group) {
                looked_up.push(group);
                self.leaders.extend(self.admin.await_leader(group).await.map(|(node, _)| (group, node)));
            }
            let Some(&node) = self.leaders.get(&group) else {
                failed.insert(index, format!("{group} has no leader"));
                continue;
            };
            let request = Request { group, call: Call::Operator(OperatorCall::Restore(RestoreCall::new(message))) };
            let client = self.admin.client().clone();
            let timeout = self.timeout;
            calls.spawn(async move { (index, node, client.request(node, &request, timeout).await) });
        }
        SentBatch { messages, calls, failed }
    }

    /// Takes the responses. Returns the messages that must be repeated, in order and with the reasons.
    async fn await_failures(&mut self, attempt: SentBatch) -> Result<Vec<(ShardMessage, String)>, Failure> {
        let SentBatch { messages, calls, mut failed } = attempt;
        for (index, node, response) in calls.join_all().await {
            match response {
                Ok(Response::Operator(OperatorAnswer::Restore(done))) => {
                    let unknown =
                        |_| Failure::failed(format!("unexpected response from {node}. Does it run another version?"));
                    self.progress
                        .on_progress(messages[index].0, done.decoded().map_err(unknown)?)
                        .map_err(copy_failure)?;
                }
                Ok(Response::Refused(refused)) if refused.why == RefusalReason::Denied => {
                    return Err(Failure::failed(
                        "denied: a restore needs the roles operator and manager, without bounds",
                    ));
                }
                Ok(Response::Refused(refused)) => {
                    failed.insert(index, format!("{node} refuses: {:?}", refused.why));
                }
                Ok(_) => {
                    failed.insert(index, format!("unexpected response from {node}"));
                }
                Err(error) => {
                    failed.insert(index, error.to_string());
                }
            }
        }
        Ok(failed.into_iter().map(|(index, reason)| (messages[index].clone(), reason)).collect())
    }
}

/// Why the copies cannot be completed.
fn copy_failure(blocker: RestoreBlocker) -> Failure {
    let copy = match blocker {
        RestoreBlocker::Copy(copy) => copy,
        RestoreBlocker::OtherRows(shard) => {
            return Failure::failed(format!("an earlier run has copied other rows into shard {shard}"))
                .hint(START_OVER_HINT);
        }
    };
    let shard = copy.stream.id.shard;
    let group = copy.target;
    let (reason, hint) = match copy.state {
        CopyState::DiskFull => ("one of its disks is too full", "free some space, and run the command again"),
        CopyState::NoRoom => (
            "it would have too many accounts, keys or ledgers",
            "raise [limits] accounts or key_bytes, restart the nodes and run the command again; or restore into more groups",
        ),
        CopyState::DatesDiffer => {
            ("the backup has dates in its future", "correct its nodes' clocks or wait, and run the command again")
        }
        CopyState::LevelsDiffer => (
            "its format version differs from that of a new cluster of this build",
            "restore with the version that created this cluster, or create the cluster again with this version",
        ),
        _ => ("its copy differs from the backup", START_OVER_HINT),
    };
    Failure::failed(format!("{group} cannot take shard {shard}: {reason}")).hint(hint)
}
