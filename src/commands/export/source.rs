//! Reads the changes before a date or a cursor, from a cluster or a backup.

use std::path::PathBuf;
use std::time::{Duration, Instant};

use clap::Args;
use drachma_backup::Backup;
use drachma_client::{ChangesError, Status};
use drachma_formats::date;
use drachma_protocol::message::changes::StreamOrigin;
use drachma_protocol::model::{Change, ChangeFilter};
use drachma_protocol::stream::{ChangeCursor, CursorError, Opening, Window};
use drachma_protocol::time::{Date, Timestamp};

use super::tally::{Event, Tally};
use crate::commands::backup::shown;
use crate::commands::{Context, rights};
use crate::exit::{Exit, Failure};
use crate::progress::Progress;

/// A report that takes less shows no progress.
const QUIET: Duration = Duration::from_secs(1);

/// The moment and the source of a report.
#[derive(Args, Clone, Debug)]
pub(crate) struct SourceArgs {
    /// Count only changes dated before this: 2026-11-01, today, 2h (ago) [default: now, or the end of the backup]
    #[arg(long, value_name = "DATE", value_parser = date::parse)]
    at: Option<u64>,
    /// Count only changes before this cursor of the change stream
    #[arg(long, conflicts_with = "at")]
    cursor: Option<ChangeCursor>,
    /// Read this backup instead of a cluster: a directory, or s3://BUCKET/PREFIX
    #[arg(long, value_name = "URL", value_parser = crate::files::location)]
    pub(crate) backup: Option<String>,
    /// The key file of an encrypted backup
    #[arg(long, value_name = "FILE", requires = "backup")]
    key: Option<PathBuf>,
}

impl SourceArgs {
    /// Whether it asks for the present state of a cluster.
    pub(crate) fn is_live(&self) -> bool {
        self.at.is_none() && self.cursor.is_none() && self.backup.is_none()
    }
}

/// The moment of a report.
#[derive(Clone, Copy, Debug)]
pub(super) enum End {
    /// It has the rows with an earlier date, as statements do.
    Date(Date),
    /// It has the rows before this place: a state that the cluster really had.
    Cursor(ChangeCursor),
}

impl End {
    /// Whether the report has a row. The opening accounts are older than any date.
    pub(super) fn has(&self, row: &Change) -> bool {
        match self {
            End::Date(date) => row.at.date < *date || row.at.timestamp == Timestamp(0),
            End::Cursor(cursor) => cursor.has_passed(row),
        }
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
        let at = args.at.map(Date);
        if let Some(at) = args.at.filter(|at| *at > date::now()) {
            return Err(Failure::usage(format!("{} is in the future", date::show(at)))
                .hint("--at excludes the date itself, and is in UTC; leave it out to include everything"));
        }
        let (place, cluster, origin, cut) = match (&args.backup, context) {
            (Some(url), _) => {
                let backup = Backup::open(url, args.key.as_deref()).await?;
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
        let (end, limit) = match (at, args.cursor) {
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
            shown(backup.activity(), "verified", backup.verify()).await?;
        }
        Ok(Source { place, origin, start: ChangeCursor::start(cluster), end, limit })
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
        let take = |window: &Window| {
            window.transactions().try_for_each(|rows| tally.add(rows, &mut each))?;
            count += window.rows.len();
            first = first.or(window.rows.first().map(|row| row.at.timestamp.0).filter(|it| *it > 0));
            if begun.elapsed() >= QUIET {
                // The number of changes is unknown, so the bar shows the share of the time that they span.
                let since_first = |it: Timestamp| first.map_or(0, |first| it.0.saturating_sub(first));
                progress.reach(since_first(window.until) as f64 / since_first(self.limit).max(1) as f64);
                progress.draw(begun.elapsed(), |_| format!("read {count} changes"));
            }
            Ok(())
        };
        let read = tokio::select! {
            biased;
            _ = tokio::signal::ctrl_c() => Err(Failure::silent(Exit::Interrupted)),
            read = self.windows(filter, take) => read,
        };
        progress.end();
        read.and_then(|()| tally.finish())
    }

    async fn windows(
        &self,
        filter: ChangeFilter,
        mut take: impl FnMut(&Window) -> Result<(), Failure>,
    ) -> Result<(), Failure> {
        let is_last = |window: &Window| {
            window.until >= self.limit || matches!(self.end, End::Date(date) if date.0 > 0 && window.complete >= date)
        };
        match &self.place {
            Place::Backup(backup) => {
                Opening::new(&self.origin, &self.start).try_for_each(|window| take(&window))?;
                let mut windows = backup.windows(Timestamp(1));
                while let Some(window) = windows.next().await? {
                    take(&window)?;
                    if is_last(&window) {
                        break;
                    }
                }
            }
            Place::Cluster(context) => {
                let (timeout, mut current_since) = (Some(context.timeout), None);
                let mut changes = context.client.changes(self.start, filter, timeout).await.map_err(failure)?;
                changes.stop_at(Some(self.limit));
                while let Some(window) = changes.next(timeout).await.map_err(failure)? {
                    take(&window)?;
                    if window.until > Timestamp(0) && is_last(&window) {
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
