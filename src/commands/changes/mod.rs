//! `drachma changes`: prints the change stream of a cluster or a backup.

mod webhook;

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Subcommand};
use drachma_backup::Backup;
use drachma_client::books::{Events, GivenDate, LedgerName, LedgerRef};
use drachma_client::{
    ChangeContent, ChangeCursor, ChangeFilter, ChangeWindow, Changes, ChangesError, ClusterId, CursorError, Date,
    Status, StreamOrigin, Timestamp,
};
use drachma_formats::date;
use drachma_http::{ChangeTransaction, Event};
use drachma_protocol::model::{Label, Transition};
use drachma_protocol::stream::OpeningWindows;
use serde::Serialize;

use crate::cli::accounts::{AccountTarget, LedgerArg, not_in_backup};
use crate::cli::action::{Action, Requires};
use crate::cli::backups::warn_if_stale;
use crate::cli::exit::{Exit, Failure, Outcome};
use crate::cli::output::{self, Format};
use crate::cli::{Context, block_on, waiting};

/// The arguments of `drachma changes`.
#[derive(Args, Debug)]
#[command(
    args_conflicts_with_subcommands = true,
    after_help = "It prints one transaction per line of JSON. Without --follow, it ends after everything that was \
                  acknowledged before it began. While a group is down, it waits."
)]
pub(crate) struct ChangesArgs {
    #[command(subcommand)]
    command: Option<ChangesCommand>,
    /// Where to begin: after the `cursor` of a line, at a date, at the `start`, or `now`
    #[arg(long, value_name = "CURSOR|DATE|start|now", default_value = "start", value_parser = parse_start)]
    from: StartPosition,
    /// Keep printing new changes
    #[arg(long, conflicts_with = "backup")]
    follow: bool,
    /// Print events instead, with names and decimal amounts: one on each line
    #[arg(long, conflicts_with_all = ["backup", "keys"])]
    named: bool,
    #[command(flatten)]
    selection: Selection,
    /// Add the changes of the keys that begin with this text; '' for all keys
    #[arg(long, value_name = "PREFIX")]
    keys: Option<String>,
    /// Read this backup instead of a cluster: a directory, or s3://BUCKET/PREFIX
    #[arg(long, value_name = "URL", value_parser = crate::cli::files::location)]
    pub backup: Option<String>,
    /// The file with the backup's encryption key
    #[arg(long, value_name = "FILE", requires = "backup")]
    key: Option<PathBuf>,
}

#[derive(Debug, Subcommand)]
enum ChangesCommand {
    /// Deliver events to a URL, signed, at least once, and in order for each account
    Webhook(Box<webhook::WebhookArgs>),
}

/// The options that select changes of the ledger.
#[derive(Args, Debug)]
pub(super) struct Selection {
    #[command(flatten)]
    ledger: LedgerArg,
    /// Only this account, on either side of a transfer
    #[arg(long)]
    account: Option<String>,
    /// Only transfers, holds and new accounts with this code
    #[arg(long)]
    code: Option<u16>,
}

#[derive(Clone, Copy, Debug)]
pub(super) enum StartPosition {
    Cursor(ChangeCursor),
    Before(GivenDate),
    Now,
}

pub(super) fn parse_start(text: &str) -> Result<StartPosition, String> {
    match (text, text.parse()) {
        ("start", _) => Ok(StartPosition::Before(Date(0).into())),
        ("now", _) => Ok(StartPosition::Now),
        (_, Ok(cursor)) => Ok(StartPosition::Cursor(cursor)),
        _ => {
            let given = date::parse_given(text)
                .map_err(|error| format!("not a whole cursor, `start` or `now`; as a date: {error}"))?;
            // This needs no cluster, because no time zone is a day ahead of UTC.
            past(Date(given.in_utc().0.saturating_sub(GivenDate::DAY.0)))?;
            Ok(StartPosition::Before(given))
        }
    }
}

/// The timestamp of a date that has come.
fn past(date: Date) -> Result<Timestamp, &'static str> {
    if date.0 > date::now() {
        return Err("this date is in the future; `--from now --follow` prints what comes");
    }
    Ok(date.into())
}

impl ChangesArgs {
    pub(crate) fn action(self) -> Result<Action, Failure> {
        if let Some(ChangesCommand::Webhook(args)) = self.command {
            return Ok(Action::standalone(move |globals| webhook::webhook(&args, globals)));
        }
        self.selection.check().map_err(Failure::usage)?;
        let follows = self.follow;
        Ok(match self.backup.clone() {
            Some(url) => Action::standalone(move |globals| block_on(of_backup(&url, &self, globals.output))),
            None => Action::connected(Requires::Nothing, async move |context, _| changes(context, &self).await)
                .waiting_for_cluster(follows),
        })
    }

    fn with_keys(&self, filter: ChangeFilter) -> ChangeFilter {
        ChangeFilter { keys: self.keys.clone().map(Into::into), ..filter }
    }
}

impl Selection {
    pub(super) fn check(&self) -> Result<(), String> {
        self.ledger.check(&self.account)
    }

    pub(super) async fn resolve(&self, context: &Context) -> Result<ChangeFilter, Failure> {
        match &self.ledger.ledger {
            Some(LedgerRef::Number(number)) => self.filter(Some(*number)),
            Some(name) => {
                let look_up = async || context.books.ledger(name, Some(context.timeout)).await;
                self.filter(Some(waiting::read(context, look_up).await?.number))
            }
            None => self.filter(None),
        }
    }

    /// `ledger` is the number of `--ledger`. The account need not exist yet.
    fn filter(&self, ledger: Option<u32>) -> Result<ChangeFilter, Failure> {
        let target = self.account.as_ref().map(|word| self.ledger.target(word)).transpose().map_err(Failure::usage)?;
        let account = target.and_then(|target| match target {
            AccountTarget::Numbered(id) => Some(id),
            AccountTarget::Named(_, account) => ledger.map(|ledger| account.id(ledger)),
        });
        Ok(ChangeFilter { of_ledger: true, ledger, account, code: self.code, keys: None })
    }
}

/// Prints one line of JSON for each transaction, or each event. Without `--follow`, it ends after all that was
/// acknowledged before it began. While a group is down it waits.
///
/// # Errors
/// Exit status 2 for a cursor of another cluster or of lost changes; 1 if changes of keys are missing, a row is
/// unreadable, or the user may not read.
pub(crate) async fn changes(context: &Context, args: &ChangesArgs) -> Outcome {
    if let Some(url) = &args.backup {
        return of_backup(url, args, context.format).await;
    }
    let deadline = Some(context.timeout);
    let mut waits = WaitReporter::default();
    let filter = args.with_keys(args.selection.resolve(context).await?);
    let from = waits.cursor(context, args.from, &args.selection, args.keys.is_some()).await?;
    let origin = loop {
        match context.client.origin(deadline).await {
            Ok(origin) => break origin,
            Err(error) => waits.check_retryable(context, error)?,
        }
    };
    let mut stream = loop {
        let opened = if args.named {
            context.books.events(from, filter.clone(), deadline).await.map(|events| Stream::Events(Box::new(events)))
        } else {
            let changes = context.client.changes(from, filter.clone(), deadline).await;
            changes.map(|changes| Stream::Rows(Box::new(changes.read_ahead())))
        };
        match opened {
            Ok(stream) => break stream,
            Err(error) => waits.check_retryable(context, error)?,
        }
    };
    let mut needs_end = !args.follow;
    let mut should_find_end = true;
    while !output::is_closed() {
        // The end is a cut, which needs a leader in every group. Until there is one, keep reading: that prints what the
        // followers have, and shows which group is down. Try again whenever the stream has caught up.
        if needs_end && should_find_end {
            let end = waits.cut(context).await?;
            stream.stop_at(end);
            needs_end = end.is_none();
        }
        should_find_end = match stream.print_next(&origin, deadline).await {
            Ok(Some(printed)) => {
                if !needs_end {
                    waits.0 = None;
                }
                printed?
            }
            Ok(None) => return Ok(print_end_cursor(stream.cursor(), context.format)),
            Err(error) => waits.check_retryable(context, error).map(|()| false)?,
        };
    }
    Ok(Exit::Done)
}

enum Stream {
    Rows(Box<Changes>),
    Events(Box<Events>),
}

impl Stream {
    fn stop_at(&mut self, end: Option<Timestamp>) {
        match self {
            Stream::Rows(changes) => changes.stop_at(end),
            Stream::Events(events) => events.stop_at(end),
        }
    }

    fn cursor(&self) -> ChangeCursor {
        match self {
            Stream::Rows(changes) => changes.cursor(),
            Stream::Events(events) => events.cursor(),
        }
    }

    /// Prints the next window, and returns whether it is current; `None` at the end.
    async fn print_next(
        &mut self,
        origin: &StreamOrigin,
        deadline: Option<Duration>,
    ) -> Result<Option<std::io::Result<bool>>, ChangesError> {
        let cluster = self.cursor().cluster;
        Ok(match self {
            Stream::Rows(changes) => {
                changes.next(deadline).await?.map(|window| print(cluster, origin, &window).map(|()| window.is_current))
            }
            Stream::Events(events) => {
                let page = events.next(deadline).await?;
                page.map(|page| print_lines(page.events.into_iter().map(Event::from)).map(|()| page.is_current))
            }
        })
    }
}

/// Reports what the command is waiting for. It remembers the last message, to avoid repeating it.
#[derive(Default)]
pub(super) struct WaitReporter(Option<String>);

impl WaitReporter {
    /// The cursor of a start position. For `now`, it waits for all groups.
    pub(super) async fn cursor(
        &mut self,
        context: &Context,
        start: StartPosition,
        selection: &Selection,
        has_keys: bool,
    ) -> Result<ChangeCursor, Failure> {
        match start {
            StartPosition::Cursor(cursor) => loop {
                match context.client.require_past(cursor, Some(context.timeout)).await {
                    Ok(()) => break Ok(cursor),
                    Err(error) => self.check_retryable(context, error)?,
                }
            },
            StartPosition::Before(given) => {
                let ledger = selection.ledger.ledger.as_ref();
                let look_up = async || context.books.instant(ledger, given, Some(context.timeout)).await;
                let date = waiting::read(context, look_up).await?;
                Ok(ChangeCursor::before(context.client.cluster(), past(date).map_err(Failure::usage)?))
            }
            StartPosition::Now => loop {
                if let Some(cut) = self.cut(context).await? {
                    match context.client.cursor_at(cut, Some(context.timeout)).await {
                        Ok(cursor) => break Ok(if has_keys { cursor.advanced_to(cut) } else { cursor }),
                        Err(error) => self.check_retryable(context, error)?,
                    }
                }
            },
        }
    }

    fn report(&mut self, awaited: String) {
        if self.0.as_ref() != Some(&awaited) {
            output::remark(format!("Waiting for {awaited}; `drachma status` shows why"));
            self.0 = Some(awaited);
        }
    }

    async fn cut(&mut self, context: &Context) -> Result<Option<Timestamp>, Failure> {
        match context.client.cut(None, Some(context.timeout)).await {
            Ok(cut) => Ok(Some(cut)),
            Err(Status::Denied) => Err(Failure::failed(ChangesError::Denied)),
            Err(_) => {
                context.require_accepted()?;
                self.report("a group that does not respond".to_owned());
                Ok(None)
            }
        }
    }

    /// Reports a transient error and returns `Ok`, so that the caller retries. Any other error becomes a failure.
    pub(super) fn check_retryable(&mut self, context: &Context, error: ChangesError) -> Result<(), Failure> {
        match error {
            ChangesError::Waiting(groups) => {
                context.require_accepted()?;
                self.report(if groups.is_empty() { "a move to end".to_owned() } else { output::list(groups) });
                Ok(())
            }
            ChangesError::Cursor(error) => Err(refused(error)),
            ChangesError::KeysTrimmed(_) => Err(Failure::failed(
                "keys_trimmed: changes of keys from this place on are no longer kept",
            )
            .hint(
                "continue without --keys, or read them with --backup. `drachma kv watch` lists the keys, and follows them from there",
            )),
            ChangesError::Denied | ChangesError::Unreadable { .. } | ChangesError::Stream(_) => {
                Err(Failure::failed(error))
            }
        }
    }
}

fn refused(error: CursorError) -> Failure {
    // A cursor can also diverge while the command runs, so that message does not blame `--from`.
    Failure::usage(if error == CursorError::Lost {
        format!("cursor_diverged: {error}")
    } else {
        format!("--from: {error}")
    })
}

/// Prints the changes of a backup, up to its end. It needs no cluster.
///
/// # Errors
/// Exit status 2 for a wrong location or key, or a cursor of another cluster; 1 if the backup is damaged, or lacks
/// changes of keys that are asked for; 3 if its store does not respond.
pub(crate) async fn of_backup(url: &str, args: &ChangesArgs, format: Format) -> Outcome {
    let backup = Backup::open(url, args.key.as_deref()).await?;
    warn_if_stale(backup.age());
    let cluster = backup.cluster();
    let end = ChangeCursor::before(cluster, backup.end());
    let from = match args.from {
        StartPosition::Cursor(cursor) => cursor.in_stream(cluster, backup.origin()).map_err(refused)?,
        StartPosition::Before(given) => {
            let date = match given.instant() {
                Some(date) => date,
                None => backup.calendar(args.selection.ledger.ledger.as_ref()).await?.resolve(given),
            };
            ChangeCursor::before(cluster, past(date).map_err(Failure::usage)?)
        }
        StartPosition::Now => end,
    };
    if (from.timestamp, from.txn) > (end.timestamp, end.txn) {
        return Err(Failure::usage(format!("--from is beyond the end of the backup, {end}")));
    }
    if !backup.proves(&from).await? {
        return Err(refused(CursorError::Lost));
    }
    let ledger = match &args.selection.ledger.ledger {
        Some(LedgerRef::Name(name)) => Some(find_ledger_number(&backup, name).await?),
        Some(LedgerRef::Number(number)) => Some(*number),
        None => None,
    };
    let filter = args.with_keys(args.selection.filter(ledger)?);
    let mut opening = OpeningWindows::new(backup.origin(), &from);
    let mut windows = backup.windows(from.timestamp);
    let mut reached = if filter.keys.is_some() { backup.cursor().advanced_to(from.timestamp) } else { backup.cursor() };
    while !output::is_closed() {
        let window = match opening.next() {
            Some(window) => Some(window),
            None => windows.next().await?,
        };
        let Some(mut window) = window else { return Ok(print_end_cursor(reached, format)) };
        // A gap matters only if it affects the requested keys, at or after the starting position.
        let is_concerned = filter.keys.as_ref().is_some_and(|prefix| window.lost.has_prefix(prefix));
        if is_concerned && window.trimmed.is_some_and(|trimmed| trimmed >= from.timestamp) {
            let after = ChangeCursor::before(cluster, window.until);
            return Err(Failure::failed(format!("keys_trimmed: the backup lacks changes of keys before {after}"))
                .hint("continue without --keys, or from that cursor"));
        }
        window.rows.retain(|row| !from.has_passed(row));
        window.retain(&filter);
        print(cluster, backup.origin(), &window)?;
        // Expiries and unrecorded writes may follow the backup's last permanent row.
        if let Some(last) = window.rows.last().filter(|row| matches!(row.what, ChangeContent::Key(_))) {
            reached = reached.advanced_to(last.at.timestamp.next());
        }
    }
    Ok(Exit::Done)
}

async fn find_ledger_number(backup: &Backup, name: &LedgerName) -> Result<u32, Failure> {
    let mut windows = backup.windows(Timestamp(0));
    let mut others = Vec::new();
    while let Some(window) = windows.next().await? {
        for row in window.rows {
            if let ChangeContent::Transition(transition) = row.what
                && let Transition::Created((_, Some(Label::Ledger(ledger)))) = *transition
            {
                if ledger.name == *name {
                    return Ok(ledger.number);
                }
                others.push(ledger.name);
            }
        }
    }
    Err(Failure::failed(not_in_backup(name, others)))
}

fn print(cluster: ClusterId, origin: &StreamOrigin, window: &ChangeWindow) -> std::io::Result<()> {
    print_lines(window.transactions().filter_map(|rows| ChangeTransaction::new(cluster, origin, rows)))
}

fn print_lines(lines: impl Iterator<Item = impl Serialize>) -> std::io::Result<()> {
    let mut lines = lines.peekable();
    // Print many lines at once, because standard output would be flushed after each.
    while lines.peek().is_some() && !output::is_closed() {
        let batch: Result<Vec<String>, _> = lines.by_ref().take(256).map(|line| output::json(&line)).collect();
        output::line(batch?.join("\n"))?;
    }
    Ok(())
}

/// Prints the cursor from which to continue. Each line has one, too, but a filter may have selected no line.
fn print_end_cursor(cursor: ChangeCursor, format: Format) -> Exit {
    if format == Format::Table {
        output::remark(format!("Continue with --from {cursor}"));
    }
    Exit::Done
}
