//! Reads the changes before a date or a cursor, from a cluster or a backup.

use std::path::PathBuf;
use std::time::{Duration, Instant};

use clap::Args;
use drachma_backup::Backup;
use drachma_client::books::LedgerRef;
use drachma_client::{ChangesError, Status};
use drachma_formats::date;
use drachma_protocol::message::changes::StreamOrigin;
use drachma_protocol::model::{Change, ChangeFilter, Changed, Chart};
use drachma_protocol::stream::{ChangeCursor, CursorError, Opening, Window};
use drachma_protocol::time::{Date, Dated, Timestamp};

use super::tally::{Event, Tally};
use crate::cli::advice::IMPORTED_LATER;
use crate::cli::backups::{shown, warn_of_late};
use crate::cli::exit::{Exit, Failure};
use crate::cli::progress::Progress;
use crate::cli::{Context, output, rights};

/// A report that takes less shows no progress.
const QUIET: Duration = Duration::from_secs(1);
/// If a date finds nothing, this many later postings are searched for an import. An import usually comes first.
const LOOK_AHEAD: usize = 100_000;

/// The moment and the source of a report.
#[derive(Args, Clone, Debug)]
pub(crate) struct SourceArgs {
    /// Count only changes dated before this: 2026-11-01, today, 2h (ago) [default: now, or the end of the backup]
    #[arg(long, value_name = "DATE", value_parser = date::parse)]
    at: Option<u64>,
    /// Compare --at with each transfer's effective date, if it has one, whenever it was posted
    #[arg(long, requires = "at")]
    effective: bool,
    /// Count only changes before this cursor of the change stream; with --at, it needs --effective
    #[arg(long)]
    cursor: Option<ChangeCursor>,
    #[command(flatten)]
    pub(crate) place: PlaceArgs,
}

/// Where a report reads.
#[derive(Args, Clone, Debug)]
pub(crate) struct PlaceArgs {
    /// Read this backup instead of a cluster: a directory, or s3://BUCKET/PREFIX
    #[arg(long, value_name = "URL", value_parser = crate::cli::files::location)]
    pub(crate) backup: Option<String>,
    /// The key file of an encrypted backup
    #[arg(long, value_name = "FILE", requires = "backup")]
    key: Option<PathBuf>,
}

impl SourceArgs {
    /// Whether it asks for the present state of a cluster.
    pub(crate) fn is_live(&self) -> bool {
        self.at.is_none() && self.cursor.is_none() && self.place.backup.is_none()
    }

    /// All changes in a place, or those before a date.
    pub(super) fn of(place: PlaceArgs, at: Option<Date>, dates: Dated) -> SourceArgs {
        SourceArgs { at: at.map(|at| at.0), effective: dates == Dated::Effective, cursor: None, place }
    }

    /// Checks the combination of the options.
    ///
    /// # Errors
    /// What is wrong.
    pub(crate) fn check(&self) -> Result<(), String> {
        if self.at.is_some() && self.cursor.is_some() && !self.effective {
            return Err("--at cannot be used with --cursor, except with --effective".to_owned());
        }
        Ok(())
    }
}

/// The moment of a report.
#[derive(Clone, Copy, Debug)]
pub(super) enum End {
    /// It has the rows with an earlier date, as statements do.
    Date(Date),
    /// It has the rows before this place: a state that the cluster really had.
    Cursor(ChangeCursor),
    /// Of the rows before this place, it has the postings with an earlier effective date, and the other rows with an earlier date.
    Effective(Date, ChangeCursor),
}

impl End {
    /// Whether the report has a row. The opening accounts are older than any date.
    pub(super) fn has(&self, row: &Change) -> bool {
        let is_before = |date: Date, end: &Date| date < *end || row.at.timestamp == Timestamp(0);
        match (self, &row.what) {
            (End::Date(end), _) => is_before(row.at.date, end),
            (End::Cursor(cursor), _) => cursor.has_passed(row),
            (End::Effective(end, cursor), Changed::Posted(it)) => {
                cursor.has_passed(row) && is_before(it.transfer.effective_date(row.at.date), end)
            }
            (End::Effective(end, cursor), _) => cursor.has_passed(row) && is_before(row.at.date, end),
        }
    }
}

/// Finds out whether a date of posting finds nothing only because the history was imported later.
#[derive(Default)]
struct Imports {
    has_postings: bool,
    is_imported: bool,
    later: usize,
}

impl Imports {
    fn add(&mut self, end: End, filter: &ChangeFilter, rows: &[Change]) {
        let End::Date(date) = end else { return };
        // The opening balances of a data set are no history.
        for row in rows.iter().filter(|row| row.at.timestamp > Timestamp(0) && filter.selects(&row.what)) {
            match &row.what {
                Changed::Posted(_) if end.has(row) => self.has_postings = true,
                Changed::Posted(it) => {
                    self.later += 1;
                    self.is_imported |= it.transfer.effective_date(row.at.date) < date;
                }
                _ => {}
            }
        }
    }

    fn is_settled(&self) -> bool {
        self.has_postings || self.is_imported || self.later >= LOOK_AHEAD
    }
}

enum Place<'a> {
    Cluster(&'a Context),
    Backup(Box<Backup>),
}

impl Place<'_> {
    /// The cursor after all its changes, which are below `cut`.
    async fn cursor_at(&self, cut: Timestamp) -> Result<ChangeCursor, Failure> {
        match self {
            Place::Cluster(context) => context.client.cursor_at(cut, Some(context.timeout)).await.map_err(failure),
            Place::Backup(backup) => Ok(backup.cursor()),
        }
    }

    async fn prove(&self, cursor: ChangeCursor) -> Result<(), Failure> {
        match self {
            Place::Cluster(context) => context.client.prove(cursor, Some(context.timeout)).await.map_err(failure),
            Place::Backup(backup) if backup.proves(&cursor).await? => Ok(()),
            Place::Backup(_) => Err(Failure::usage(CursorError::Lost)),
        }
    }
}

/// A cluster or a backup that has all changes of a report.
pub(super) struct Source<'a> {
    place: Place<'a>,
    origin: StreamOrigin,
    start: ChangeCursor,
    pub(super) end: End,
    /// All rows of the report are below it.
    limit: Timestamp,
}

impl<'a> Source<'a> {
    /// Opens the source, and checks that it has the moment. A backup is verified.
    pub(super) async fn open(context: Option<&'a Context>, args: &SourceArgs) -> Result<Source<'a>, Failure> {
        args.check().map_err(Failure::usage)?;
        let at = args.at.map(Date);
        if let Some(at) = args.at.filter(|at| *at > date::now()) {
            return Err(Failure::usage(format!("{} is in the future", date::show(at)))
                .hint("--at excludes the date itself, and is in UTC; leave it out to include everything"));
        }
        let (place, cluster, origin, cut) = match (&args.place.backup, context) {
            (Some(url), _) => {
                let backup = Backup::open(url, args.place.key.as_deref()).await?;
                if let Some(at) = at.filter(|at| *at > backup.complete()) {
                    let (at, complete) = (date::show(at.0), date::show(backup.complete().0));
                    return Err(Failure::usage(format!(
                        "{at} is outside the backup, which is complete up to {complete}"
                    ))
                    .hint("name an earlier date, or continue the backup with `drachma backup`"));
                }
                let (cluster, origin, cut) = (backup.cluster(), backup.origin().clone(), backup.end());
                (Place::Backup(Box::new(backup)), cluster, origin, cut)
            }
            (None, Some(context)) => {
                let (client, timeout) = (&context.client, Some(context.timeout));
                let origin = client.origin(timeout).await.map_err(failure)?;
                let cut = client.cut(at, timeout).await.map_err(|status| match status {
                    Status::Denied => failure(ChangesError::Denied),
                    _ => Failure::unavailable("a group does not respond, or its clock has not reached the date")
                        .hint("`drachma status` shows why"),
                })?;
                (Place::Cluster(context), client.cluster(), origin, cut.max(Timestamp(1)))
            }
            (None, None) => return Err(Failure::usage("there is no cluster to read; name a backup with --backup")),
        };
        let (end, limit) = match (at.filter(|_| !args.effective), args.cursor) {
            (Some(date), _) => (End::Date(date), cut),
            (None, None) => (End::Cursor(place.cursor_at(cut).await?), cut),
            (None, Some(cursor)) => {
                let cursor = cursor.in_stream(cluster, &origin).map_err(Failure::usage)?;
                (End::Cursor(cursor), Timestamp(cursor.timestamp.0.saturating_add(cursor.txn.is_some().into())))
            }
        };
        if matches!(place, Place::Backup(_)) && limit > cut {
            let end = ChangeCursor::before(cluster, cut);
            return Err(Failure::usage(format!("the cursor is outside the backup, which ends at {end}"))
                .hint("name an earlier cursor, or continue the backup with `drachma backup`"));
        }
        if let (End::Cursor(cursor), Some(_)) = (end, args.cursor) {
            place.prove(cursor).await?;
        }
        if let Place::Backup(backup) = &place {
            // Only the checks after the moment prove that nothing before it is missing.
            warn_of_late(shown(backup.activity(), "verified", backup.verify()).await?.late);
        }
        let end = match (end, at) {
            (End::Cursor(cursor), Some(date)) => End::Effective(date, cursor),
            _ => end,
        };
        Ok(Source { place, origin, start: ChangeCursor::start(cluster), end, limit })
    }

    /// The latest chart of a ledger.
    pub(super) async fn chart(&self, ledger: u32) -> Result<Option<Chart>, Failure> {
        let backup = match &self.place {
            Place::Cluster(context) => {
                return Ok(context.books.chart(&LedgerRef::Number(ledger), Some(context.timeout)).await?);
            }
            Place::Backup(backup) => backup,
        };
        let replay = backup.replay_without_lost_keys::<drachma_backup::Error>(backup.end(), async |_, _| Ok(()));
        let ((mut books, lost), key) = (shown(backup.activity(), "searched", replay).await?, Chart::key(ledger));
        if lost.is_some_and(|lost| lost.has(&key)) {
            return Err(Failure::failed("the backup ends in a gap of its keys, so it lacks the chart")
                .hint("give the chart with --chart FILE"));
        }
        books.remove_planted_keys();
        Ok(books.keys.get(&key).and_then(Chart::from_value))
    }

    /// Adds up the rows of the report, and passes its postings and ended holds to `each`. `filter` only saves a cluster work: a
    /// backup has all ledgers.
    pub(super) async fn read(
        &self,
        filter: ChangeFilter,
        mut each: impl FnMut(&Tally, Event<'_>) -> Result<(), Failure>,
    ) -> Result<Tally, Failure> {
        let mut tally = Tally::new(self.origin.layout.clone(), self.end);
        let (mut progress, begun, mut first, mut count) = (Progress::in_parts(), Instant::now(), None, 0);
        let (mut imports, wanted) = (Imports::default(), filter.clone());
        let take = |window: &Window| {
            window.transactions().try_for_each(|rows| tally.add(rows, &mut each))?;
            imports.add(self.end, &wanted, &window.rows);
            count += window.rows.len();
            first = first.or(window.rows.first().map(|row| row.at.timestamp.0).filter(|it| *it > 0));
            if begun.elapsed() >= QUIET {
                // The number of changes is unknown, so the bar shows the share of the time that they span.
                let since_first = |it: Timestamp| first.map_or(0, |first| it.0.saturating_sub(first));
                progress.reach(since_first(window.until) as f64 / since_first(self.limit).max(1) as f64);
                progress.draw(begun.elapsed(), |_| format!("read {count} changes"));
            }
            let has_all = matches!(self.end, End::Date(date) if date.0 > 0 && window.complete >= date);
            Ok(window.until >= self.limit || (has_all && imports.is_settled()))
        };
        let read = tokio::select! {
            biased;
            _ = tokio::signal::ctrl_c() => Err(Failure::silent(Exit::Interrupted)),
            read = self.windows(filter, take) => read,
        };
        progress.end();
        read?;
        if imports.is_imported && !imports.has_postings {
            output::remark(IMPORTED_LATER);
        }
        tally.finish()
    }

    /// Passes windows to `take`, until that returns that it has had the last one.
    async fn windows(
        &self,
        filter: ChangeFilter,
        mut take: impl FnMut(&Window) -> Result<bool, Failure>,
    ) -> Result<(), Failure> {
        match &self.place {
            Place::Backup(backup) => {
                Opening::new(&self.origin, &self.start).try_for_each(|window| take(&window).map(drop))?;
                let mut windows = backup.windows(Timestamp(1));
                while let Some(window) = windows.next().await? {
                    if take(&window)? {
                        break;
                    }
                }
            }
            Place::Cluster(context) => {
                let (timeout, mut current_since) = (Some(context.timeout), None);
                let mut changes =
                    context.client.changes(self.start, filter, timeout).await.map_err(failure)?.read_ahead();
                changes.stop_at(Some(self.limit));
                while let Some(window) = changes.next(timeout).await.map_err(failure)? {
                    if take(&window)? && window.until > Timestamp(0) {
                        break;
                    }
                    // Replicas may lag for a while, but the stream may never reach a cursor that the cluster did not give out.
                    if window.is_current && current_since.get_or_insert_with(Instant::now).elapsed() > context.timeout {
                        return Err(Failure::unavailable("the change stream has not reached that date or cursor")
                            .hint("check the cursor; `drachma status` shows whether a group is behind"));
                    }
                }
            }
        }
        Ok(())
    }
}

fn failure(error: ChangesError) -> Failure {
    match error {
        ChangesError::Denied => rights::denied("read these changes"),
        ChangesError::Waiting(_) => Failure::unavailable(error).hint("`drachma status` shows why"),
        ChangesError::Cursor(_) => Failure::usage(error),
        _ => Failure::failed(error),
    }
}
