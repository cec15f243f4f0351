//! Where exports and reports read their changes: the options, the progress line, and the advice after errors.

use std::path::PathBuf;

use clap::Args;
use drachma_backup::Backup;
use drachma_backup::export::{AsOf, ExportError, ExportSource};
use drachma_client::ChangesError;
use drachma_client::books::{Calendar, DateBasis, GivenDate, LedgerRef};
use drachma_formats::date;
use drachma_protocol::stream::ChangeCursor;

use crate::cli::accounts::not_in_backup;
use crate::cli::advice::IMPORTED_LATER;
use crate::cli::backups::{warn_if_stale, warn_of_late_postings, with_interruptible_progress};
use crate::cli::dates::DatesArg;
use crate::cli::exit::Failure;
use crate::cli::{Context, output, rights};

const NO_SOURCE: &str = "there is no cluster to read; name a backup with --backup";

/// The moment and the source of a report.
#[derive(Args, Clone, Debug)]
#[command(mut_group("DatesArg", |group| group.requires("at")))]
pub(crate) struct SourceArgs {
    /// Count only changes dated before this: 2026-11-01, today, 2h (ago) [default: now, or the end of the backup]
    #[arg(long, value_name = "DATE", value_parser = date::parse_given)]
    at: Option<GivenDate>,
    #[command(flatten)]
    dates: DatesArg,
    /// Count only changes before this cursor of the change stream; with --at, it needs effective dates
    #[arg(long)]
    cursor: Option<ChangeCursor>,
    #[command(flatten)]
    pub(crate) input: BackupSourceArgs,
}

/// The backup that a report reads instead of a cluster.
#[derive(Args, Clone, Debug)]
pub(crate) struct BackupSourceArgs {
    /// Read this backup instead of a cluster: a directory, or s3://BUCKET/PREFIX
    #[arg(long, value_name = "URL", value_parser = crate::cli::files::location)]
    pub(crate) backup: Option<String>,
    /// The key file of an encrypted backup
    #[arg(long, value_name = "FILE", requires = "backup")]
    key: Option<PathBuf>,
}

impl SourceArgs {
    fn is_effective(&self, default: DateBasis) -> bool {
        self.dates.given().unwrap_or(default) == DateBasis::Effective
    }

    /// Fails if the options contradict each other. `default` is the command's kind of date.
    pub(super) fn check(&self, default: DateBasis) -> Result<(), Failure> {
        if self.at.is_some() && self.cursor.is_some() && !self.is_effective(default) {
            return Err(Failure::usage("--at cannot be used with --cursor, except with --dates effective"));
        }
        Ok(())
    }

    /// The moment that the options select in one ledger, or in all.
    pub(super) async fn as_of(
        &self,
        context: Option<&Context>,
        ledger: Option<&LedgerRef>,
        default: DateBasis,
    ) -> Result<AsOf, Failure> {
        let Some(given) = self.at else { return Ok(AsOf::Cursor(self.cursor)) };
        let at = match (given.instant(), context) {
            (Some(at), _) => at,
            (None, Some(context)) => context.books.instant(ledger, given, Some(context.timeout)).await?,
            (None, None) => self.input.calendar(ledger, true).await?.resolve(given),
        };
        Ok(if self.is_effective(default) { AsOf::Effective(at, self.cursor) } else { AsOf::Date(at) })
    }
}

impl BackupSourceArgs {
    /// The backup's calendar for one ledger, or for all. Only a plain date needs a zone that is lost or unknown.
    pub(super) async fn calendar(&self, ledger: Option<&LedgerRef>, has_plain_date: bool) -> Result<Calendar, Failure> {
        let url = self.backup.as_ref().ok_or_else(|| Failure::usage(NO_SOURCE))?;
        let backup = Backup::open(url, self.key.as_deref()).await?;
        let reading = async {
            match backup.calendar(ledger).await {
                Err(ExportError::LostTimeZone | ExportError::Books(_)) if !has_plain_date => Ok(Calendar::default()),
                result => result,
            }
        };
        with_interruptible_progress(backup.activity(), "read", reading).await
    }

    /// Opens the backup or else the cluster, and runs `work` on it until it ends or the user interrupts it.
    pub(super) async fn read<T>(
        &self,
        context: Option<&Context>,
        as_of: AsOf,
        work: impl AsyncFnOnce(&mut ExportSource<'_>) -> Result<T, ExportError>,
    ) -> Result<T, Failure> {
        let mut source = match (&self.backup, context) {
            (Some(url), _) => {
                let backup = Backup::open(url, self.key.as_deref()).await?;
                if matches!(as_of, AsOf::Cursor(None)) {
                    warn_if_stale(backup.age());
                }
                with_interruptible_progress(backup.activity(), "verified", ExportSource::of_backup(backup, as_of))
                    .await?
            }
            (None, Some(context)) => ExportSource::of_cluster(&context.books, context.timeout, as_of).await?,
            (None, None) => return Err(Failure::usage(NO_SOURCE)),
        };
        warn_of_late_postings(source.late_postings());
        let result = with_interruptible_progress(source.activity(), "read", work(&mut source)).await;
        if source.is_imported_later() {
            output::remark(IMPORTED_LATER);
        }
        result
    }
}

impl From<ExportError> for Failure {
    fn from(error: ExportError) -> Failure {
        match error {
            ExportError::FutureDate(_) => {
                Failure::usage(error).hint("--at excludes the date itself; leave it out to include everything")
            }
            ExportError::DateAfterBackup { .. } | ExportError::CursorAfterBackup(_) => {
                Failure::usage(error).hint("name an earlier moment, or continue the backup with `drachma backup`")
            }
            ExportError::NoCut | ExportError::Changes(ChangesError::Waiting(_)) => {
                Failure::unavailable(error).hint("`drachma status` shows why")
            }
            ExportError::NotReached => {
                Failure::unavailable(error).hint("check the cursor; `drachma status` shows whether a group is behind")
            }
            ExportError::UnknownLedger { name, defined } => Failure::usage(not_in_backup(&name, defined)),
            ExportError::LostChart => Failure::failed(error).hint("give the chart with --chart FILE"),
            ExportError::LostTimeZone => {
                Failure::failed(error).hint("give times with an offset instead of plain dates")
            }
            ExportError::Exists(_) => Failure::usage(error).hint("name a new directory"),
            ExportError::Write(..) | ExportError::Changes(ChangesError::Cursor(_)) => Failure::usage(error),
            ExportError::Changes(ChangesError::Denied) => rights::denied("read these changes"),
            ExportError::UnknownAccount(_) | ExportError::Overflow(_) | ExportError::Changes(_) => {
                Failure::failed(error)
            }
            ExportError::Books(error) => error.into(),
            ExportError::Backup(error) => error.into(),
        }
    }
}
