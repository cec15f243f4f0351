//! Reads the changes before a date or a cursor, from a cluster or a backup.
//!
//! The *cutoff* decides which changes count: those before a date, a cursor, or both. The *cut* is the timestamp at
//! which reading stops at the latest. The two differ because the stream is ordered by timestamps, which dates only
//! roughly follow: every change that counts is below the cut, but not every change below the cut counts.

use std::time::{Duration, Instant};

use drachma_client::books::{Books, Calendar, Ledger, LedgerRef};
use drachma_client::{ChangesError, Status};
use drachma_formats::date;
use drachma_ledger::backup::LatePostings;
use drachma_protocol::message::changes::StreamOrigin;
use drachma_protocol::model::{Change, ChangeContent, ChangeFilter};
use drachma_protocol::stream::{ChangeCursor, ChangeWindow, CursorError, OpeningWindows};
use drachma_protocol::time::{Date, Timestamp};
use tokio::sync::watch;

use super::error::ExportError;
use super::tally::{Cutoff, ExportRow, ExportTally};
use crate::ledger_settings::{LedgerSettings, PeriodChart};
use crate::read::Backup;
use crate::store::BackupActivity;

/// If a date finds nothing, this many later postings are searched for an import. An import usually comes first.
const LOOK_AHEAD: usize = 100_000;

/// Which changes count. A missing cursor stands for the present, or for the end of a backup.
#[derive(Clone, Copy, Debug)]
pub enum AsOf {
    /// Those that were posted before the date.
    Date(Date),
    Cursor(Option<ChangeCursor>),
    /// Those before the cursor whose effective date is before the date.
    Effective(Date, Option<ChangeCursor>),
}

impl AsOf {
    fn checked_date(self) -> Result<Option<Date>, ExportError> {
        let (AsOf::Date(at) | AsOf::Effective(at, _)) = self else { return Ok(None) };
        if at.0 > date::now() { Err(ExportError::FutureDate(at)) } else { Ok(Some(at)) }
    }
}

/// Detects that an export by posting date is empty only because the history was imported after that date.
#[derive(Default)]
struct ImportDetector {
    has_postings: bool,
    is_imported: bool,
    later_postings: usize,
}

impl ImportDetector {
    fn add(&mut self, cutoff: Cutoff, filter: &ChangeFilter, rows: &[Change]) {
        let Cutoff::Date(date) = cutoff else { return };
        // The opening balances of a generated data set do not count as history.
        for row in rows.iter().filter(|row| row.at.timestamp > Timestamp(0) && filter.selects(&row.what)) {
            match &row.what {
                ChangeContent::Posted(_) if cutoff.includes(row) => self.has_postings = true,
                ChangeContent::Posted(posting) => {
                    self.later_postings += 1;
                    self.is_imported |= posting.transfer.effective_date(row.at.date) < date;
                }
                _ => {}
            }
        }
    }

    fn is_settled(&self) -> bool {
        self.has_postings || self.is_imported || self.later_postings >= LOOK_AHEAD
    }
}

enum Backend<'a> {
    Cluster { books: &'a Books, timeout: Duration },
    Backup(Box<Backup>),
}

impl Backend<'_> {
    fn start(&self) -> ChangeCursor {
        ChangeCursor::start(match self {
            Backend::Cluster { books, .. } => books.client().cluster(),
            Backend::Backup(backup) => backup.cluster(),
        })
    }

    /// Checks that a cursor belongs to this history, whose changes are all below `latest_cut`. Without a cursor, it
    /// finds the last one. Also returns the cut for that cursor.
    async fn resolve(
        &self,
        cursor: Option<ChangeCursor>,
        origin: &StreamOrigin,
        latest_cut: Timestamp,
    ) -> Result<(ChangeCursor, Timestamp), ExportError> {
        let Some(cursor) = cursor else {
            let last = match self {
                Backend::Cluster { books, timeout } => books.client().cursor_at(latest_cut, Some(*timeout)).await?,
                Backend::Backup(backup) => backup.cursor(),
            };
            return Ok((last, latest_cut));
        };
        let cursor = cursor.in_stream(self.start().cluster, origin).map_err(ChangesError::Cursor)?;
        // A cursor that names a transaction has passed some changes at its own timestamp.
        let cut = Timestamp(cursor.timestamp.0.saturating_add(cursor.txn.is_some().into()));
        match self {
            Backend::Cluster { books, timeout } => books.client().prove(cursor, Some(*timeout)).await?,
            Backend::Backup(backup) => {
                if cut > latest_cut {
                    return Err(ExportError::CursorAfterBackup(ChangeCursor::before(backup.cluster(), latest_cut)));
                }
                if !backup.proves(&cursor).await? {
                    return Err(ChangesError::Cursor(CursorError::Lost).into());
                }
            }
        }
        Ok((cursor, cut))
    }
}

/// A cluster or a backup that has all changes up to a moment.
pub struct ExportSource<'a> {
    backend: Backend<'a>,
    origin: StreamOrigin,
    pub(super) cutoff: Cutoff,
    cut: Timestamp,
    activity: watch::Sender<BackupActivity>,
    late_postings: Option<LatePostings>,
    /// Empty for a cluster.
    settings: LedgerSettings,
    is_imported_later: bool,
}

impl<'a> ExportSource<'a> {
    /// Reads from a running cluster. The timeout applies to each request.
    ///
    /// # Errors
    /// If the cluster does not have that moment, a right is missing, or a group does not respond.
    pub async fn of_cluster(books: &'a Books, timeout: Duration, as_of: AsOf) -> Result<ExportSource<'a>, ExportError> {
        let at = as_of.checked_date()?;
        let origin = books.client().origin(Some(timeout)).await?;
        let latest_cut = books.client().cut(at, Some(timeout)).await.map_err(|status| match status {
            Status::Denied => ExportError::Changes(ChangesError::Denied),
            _ => ExportError::NoCut,
        })?;
        ExportSource::open(Backend::Cluster { books, timeout }, origin, latest_cut.max(Timestamp(1)), as_of).await
    }

    /// Reads from a backup, after verifying all of it.
    ///
    /// # Errors
    /// If the backup does not have that moment, or is damaged.
    pub async fn of_backup(backup: Backup, as_of: AsOf) -> Result<ExportSource<'a>, ExportError> {
        if let Some(at) = as_of.checked_date()?.filter(|at| *at > backup.complete_before()) {
            return Err(ExportError::DateAfterBackup { at, complete: backup.complete_before() });
        }
        let origin = backup.origin().clone();
        let latest_cut = backup.end();
        ExportSource::open(Backend::Backup(Box::new(backup)), origin, latest_cut, as_of).await
    }

    async fn open(
        backend: Backend<'a>,
        origin: StreamOrigin,
        latest_cut: Timestamp,
        as_of: AsOf,
    ) -> Result<ExportSource<'a>, ExportError> {
        let (cutoff, cut) = match as_of {
            AsOf::Date(date) => (Cutoff::Date(date), latest_cut),
            AsOf::Cursor(cursor) => {
                let (cursor, cut) = backend.resolve(cursor, &origin, latest_cut).await?;
                (Cutoff::Cursor(cursor), cut)
            }
            AsOf::Effective(date, cursor) => {
                let (cursor, cut) = backend.resolve(cursor, &origin, latest_cut).await?;
                (Cutoff::Effective(date, cursor), cut)
            }
        };
        let (activity, verified) = match &backend {
            Backend::Cluster { .. } => (watch::Sender::default(), None),
            // Verify the whole backup: only its later state checks prove that no row before the cutoff is missing.
            Backend::Backup(backup) => (backup.store.activity.clone(), Some(backup.verify().await?)),
        };
        let late_postings = verified.as_ref().and_then(|verified| verified.late);
        let settings = verified.map(|verified| verified.settings).unwrap_or_default();
        Ok(ExportSource { backend, origin, cutoff, cut, activity, late_postings, settings, is_imported_later: false })
    }

    pub fn activity(&self) -> watch::Receiver<BackupActivity> {
        self.activity.subscribe()
    }

    /// The postings in closed periods that the verification of a backup has found.
    pub fn late_postings(&self) -> Option<LatePostings> {
        self.late_postings
    }

    /// Whether the last read found no posting before the date, but later postings with earlier effective dates.
    pub fn is_imported_later(&self) -> bool {
        self.is_imported_later
    }

    /// A ledger of a cluster. Those of a backup are known only after reading its changes.
    pub(super) async fn known_ledger(&self, ledger: &LedgerRef) -> Result<Option<Ledger>, ExportError> {
        let Backend::Cluster { books, timeout } = self.backend else { return Ok(None) };
        Ok(Some(books.ledger(ledger, Some(timeout)).await?))
    }

    /// The chart of the first closing that covers a period and has kept one, or else the latest chart.
    pub(super) async fn chart(&self, ledger: u32, period_end: Option<Date>) -> Result<PeriodChart, ExportError> {
        let mut since = period_end.unwrap_or(Date(u64::MAX));
        match &self.backend {
            Backend::Cluster { books, timeout } => {
                while let Some(closing) = books.kept_closing(ledger, since, Some(*timeout)).await? {
                    if let Some(chart) = closing.chart {
                        return Ok(PeriodChart::Kept(chart));
                    }
                    since = closing.next_date();
                }
                Ok(PeriodChart::Latest(books.chart(&LedgerRef::Number(ledger), Some(*timeout)).await?))
            }
            Backend::Backup(_) => self.settings.chart(ledger, since),
        }
    }

    /// The time zone of each ledger, unless a backup has lost it.
    pub(super) async fn time_zones(&self, ledgers: &[Ledger]) -> Result<Vec<Option<String>>, ExportError> {
        let zones = match &self.backend {
            Backend::Cluster { books, timeout } => {
                return Ok(books.time_zones(ledgers, Some(*timeout)).await?.into_iter().map(Some).collect());
            }
            Backend::Backup(_) => &self.settings.zones,
        };
        let zone = |ledger: &Ledger| match &ledger.name {
            Some(name) => zones.get(&name.account())?.clone(),
            None => Some(Calendar::DEFAULT_ZONE.to_owned()),
        };
        Ok(ledgers.iter().map(zone).collect())
    }

    /// Adds up the rows that count, and passes postings, updates and ended holds to `each`. The filter only saves a
    /// cluster work: a backup delivers all ledgers.
    pub(super) async fn read(
        &mut self,
        filter: ChangeFilter,
        mut each: impl FnMut(&ExportTally, ExportRow<'_>) -> Result<(), ExportError>,
    ) -> Result<ExportTally, ExportError> {
        self.activity.send_replace(BackupActivity::default());
        let mut tally = ExportTally::new(self.origin.layout.clone(), self.cutoff);
        let mut imports = ImportDetector::default();
        let take = |window: &ChangeWindow| {
            for rows in window.transactions() {
                tally.add(rows, &mut each)?;
            }
            imports.add(self.cutoff, &filter, &window.rows);
            // By dates, the reading may end before the cut, once the stream has delivered every earlier date.
            let has_all = matches!(self.cutoff, Cutoff::Date(date) if date.0 > 0 && window.complete >= date);
            Ok(window.until >= self.cut || (has_all && imports.is_settled()))
        };
        match &self.backend {
            Backend::Cluster { books, timeout } => self.read_cluster(books, *timeout, filter.clone(), take).await?,
            Backend::Backup(backup) => self.read_backup(backup, take).await?,
        }
        self.is_imported_later = imports.is_imported && !imports.has_postings;
        tally.finish()
    }

    /// Passes windows to `take`, until it returns that it needs no more.
    async fn read_backup(
        &self,
        backup: &Backup,
        mut take: impl FnMut(&ChangeWindow) -> Result<bool, ExportError>,
    ) -> Result<(), ExportError> {
        for window in OpeningWindows::new(&self.origin, &self.backend.start()) {
            take(&window)?;
        }
        let mut windows = backup.windows(Timestamp(1));
        windows.parts.expect_cut(if let Cutoff::Date(date) = self.cutoff { date.into() } else { self.cut }).await?;
        while let Some(window) = windows.next().await? {
            if take(&window)? {
                break;
            }
        }
        Ok(())
    }

    /// Passes windows to `take`, until it returns that it needs no more.
    async fn read_cluster(
        &self,
        books: &Books,
        timeout: Duration,
        filter: ChangeFilter,
        mut take: impl FnMut(&ChangeWindow) -> Result<bool, ExportError>,
    ) -> Result<(), ExportError> {
        let mut changes = books.client().changes(self.backend.start(), filter, Some(timeout)).await?.read_ahead();
        changes.stop_at(Some(self.cut));
        let mut first = None;
        let mut current_since = None;
        while let Some(window) = changes.next(Some(timeout)).await? {
            if take(&window)? && window.until > Timestamp(0) {
                break;
            }
            // Replicas may lag for a while, but the stream may never reach a cursor that the cluster did not give out.
            if window.is_current && current_since.get_or_insert_with(Instant::now).elapsed() > timeout {
                return Err(ExportError::NotReached);
            }
            // The number of changes is unknown, so progress is the share of the time that they span.
            first = first.or(window.rows.first().map(|row| row.at.timestamp.0).filter(|timestamp| *timestamp > 0));
            let since_first = |timestamp: Timestamp| first.map_or(0, |first| timestamp.0.saturating_sub(first));
            self.activity.send_modify(|activity| {
                activity.changes += window.rows.len() as u64;
                activity.position = window.until;
                activity.done = since_first(window.until) as f64 / since_first(self.cut).max(1) as f64;
            });
        }
        Ok(())
    }
}
