//! Writes the files of an export.

use std::fs::{self, File, Permissions};
use std::io::{self, Write};
use std::os::unix::fs::{OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};

use drachma_client::books::Rule;
use drachma_formats::json::{Cell, Object, Table};
use drachma_protocol::model::{AppliedUpdate, ChangeFilter, Flags, LedgerSetting, PendingTransfer, Transfer};
use drachma_protocol::time::{Date, DateBasis};
use tempfile::TempDir;

use super::error::ExportError;
use super::source::ExportSource;
use super::table_writer::{FileFormat, TableWriter};
use super::tally::{Cutoff, ExportRow, ExportTally, TxnDescription};

const SUMMARY_COLUMNS: [&str; 8] = ["ledgers", "accounts", "transfers", "holds", "updates", "at", "cursor", "dates"];
const LEDGER_COLUMNS: [&str; 4] = ["ledger", "name", "scale", "time_zone"];
const ACCOUNT_COLUMNS: [&str; 18] = [
    "id",
    "name",
    "ledger",
    "code",
    "rule",
    "history",
    "closed",
    "reserved",
    "created_at",
    "balance",
    "debits_posted",
    "credits_posted",
    "debits_pending",
    "credits_pending",
    "available",
    "user_data_128",
    "user_data_64",
    "user_data_32",
];
/// The columns that transfers and holds share.
const MOVEMENT_COLUMNS: [&str; 16] = [
    "id",
    "transaction",
    "name",
    "reference",
    "author",
    "ledger",
    "debit",
    "debit_name",
    "credit",
    "credit_name",
    "amount",
    "code",
    "effective_at",
    "user_data_128",
    "user_data_64",
    "user_data_32",
];
const TRANSFER_COLUMNS: [&str; 1] = ["posted_at"];
const HOLD_COLUMNS: [&str; 6] = ["state", "made_at", "expires_at", "ended_at", "ended_by", "posted"];
const UPDATE_COLUMNS: [&str; 16] = [
    "transaction",
    "name",
    "reference",
    "author",
    "ledger",
    "account",
    "account_name",
    "previous_frozen",
    "frozen",
    "previous_overdraft_limit",
    "overdraft_limit",
    "metadata_changed",
    "forced",
    "closed_before",
    "updated_at",
    "setting",
];

/// The directory of an export. It appears only when the export is complete.
pub struct Destination(PathBuf);

impl Destination {
    /// Checks the path, and creates nothing yet. Call it before opening the source, which may take long.
    ///
    /// # Errors
    /// If the path exists.
    pub fn new(path: &Path) -> Result<Destination, ExportError> {
        match path.file_name() {
            Some(name) if path.symlink_metadata().is_err() => Ok(Destination(path.with_file_name(name))),
            _ => Err(ExportError::Exists(path.to_owned())),
        }
    }

    fn parent(&self) -> &Path {
        self.0.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."))
    }

    fn create_partial(&self) -> io::Result<TempDir> {
        let prefix = format!("{}.partial-", self.0.file_name().unwrap_or_default().display());
        tempfile::Builder::new().prefix(&prefix).permissions(Permissions::from_mode(0o700)).tempdir_in(self.parent())
    }

    /// Writes the summary, and atomically and durably renames the partial directory to the destination.
    fn publish(&self, mut partial: TempDir, summary: &[Cell]) -> io::Result<()> {
        let mut file = create_private(&partial.path().join("export.json"))?;
        writeln!(file, "{}", serde_json::to_string(&Object(SUMMARY_COLUMNS.iter().zip(summary).collect()))?)?;
        file.sync_all()?;
        File::open(partial.path())?.sync_all()?;
        // If the destination has appeared meanwhile, this fails unless it is an empty directory.
        fs::rename(partial.path(), &self.0)?;
        partial.disable_cleanup(true);
        File::open(self.parent())?.sync_all()
    }
}

fn create_private(path: &Path) -> io::Result<File> {
    File::options().write(true).create_new(true).mode(0o600).open(path)
}

impl ExportSource<'_> {
    /// Writes the books to files, and returns the row of `export.json`: the cutoff, and the size of each file in rows.
    /// An error, or dropping the call, removes the unfinished files.
    ///
    /// # Errors
    /// If the changes cannot be read, or the files cannot be written.
    pub async fn export(&mut self, destination: &Destination, format: FileFormat) -> Result<Table, ExportError> {
        let cannot_write = |error| ExportError::Write(destination.0.clone(), error);
        let partial = destination.create_partial().map_err(cannot_write)?;
        let mut files = Files::create(partial.path(), format).map_err(cannot_write)?;
        let tally = self.read(ChangeFilter::LEDGER, |tally, row| files.add(tally, row).map_err(cannot_write)).await?;
        let zones = self.time_zones(&tally.ledgers().collect::<Vec<_>>()).await?;
        let mut summary = Vec::from(files.finish(&tally, zones).map_err(cannot_write)?.map(Cell::number));
        summary.extend(match self.cutoff {
            Cutoff::Date(date) => [Cell::moment(date), Cell::None, Cell::text(DateBasis::Posted.name())],
            Cutoff::Cursor(cursor) => [Cell::None, Cell::text(cursor), Cell::None],
            Cutoff::Effective(date, cursor) => {
                [Cell::moment(date), Cell::text(cursor), Cell::text(DateBasis::Effective.name())]
            }
        });
        destination.publish(partial, &summary).map_err(cannot_write)?;
        Ok(Table { headers: SUMMARY_COLUMNS.to_vec(), rows: vec![summary] })
    }
}

struct Files {
    ledgers: TableWriter<File>,
    accounts: TableWriter<File>,
    transfers: TableWriter<File>,
    holds: TableWriter<File>,
    updates: TableWriter<File>,
}

impl Files {
    fn create(directory: &Path, format: FileFormat) -> io::Result<Files> {
        let create_table = |name: &str, headers: &[&[&'static str]]| {
            let file = create_private(&directory.join(name).with_extension(format.extension()))?;
            TableWriter::new(file, format, headers.concat())
        };
        Ok(Files {
            ledgers: create_table("ledgers", &[&LEDGER_COLUMNS])?,
            accounts: create_table("accounts", &[&ACCOUNT_COLUMNS])?,
            transfers: create_table("transfers", &[&MOVEMENT_COLUMNS, &TRANSFER_COLUMNS])?,
            holds: create_table("holds", &[&MOVEMENT_COLUMNS, &HOLD_COLUMNS])?,
            updates: create_table("updates", &[&UPDATE_COLUMNS])?,
        })
    }

    fn add(&mut self, tally: &ExportTally, row: ExportRow<'_>) -> io::Result<()> {
        match row {
            ExportRow::Posted(transfer, at, description) => {
                self.transfers.add(movement_cells(tally, transfer, description).into_iter().chain([Cell::moment(at)]))
            }
            ExportRow::Updated(updated, at, description) => {
                self.updates.add(update_cells(tally, updated, at, description))
            }
            ExportRow::Hold(hold, description) => {
                let PendingTransfer { transfer, state, made_at, expires_at, ended_at, ended_by, posted, .. } = *hold;
                let own: [Cell; HOLD_COLUMNS.len()] = [
                    Cell::text(state),
                    Cell::moment(made_at),
                    moment(expires_at),
                    moment(ended_at),
                    Cell::maybe(ended_by),
                    Cell::number(posted),
                ];
                self.holds.add(movement_cells(tally, &transfer, description).into_iter().chain(own))
            }
        }
    }

    /// Writes the rows that are known only at the end, and returns the number of rows in each file.
    fn finish(mut self, tally: &ExportTally, zones: Vec<Option<String>>) -> io::Result<[u64; 5]> {
        for (hold, description) in tally.open_holds() {
            self.add(tally, ExportRow::Hold(hold, description))?;
        }
        for (ledger, zone) in tally.ledgers().zip(zones) {
            self.ledgers.add([
                Cell::number(ledger.number),
                Cell::maybe(ledger.name),
                Cell::number(ledger.scale),
                Cell::maybe(zone),
            ])?;
        }
        for entry in tally.accounts() {
            let account = &entry.account;
            let cells: [Cell; ACCOUNT_COLUMNS.len()] = [
                Cell::number(account.id),
                Cell::maybe(entry.name.as_ref()),
                Cell::number(account.ledger),
                Cell::number(account.code),
                Cell::text(Rule::of(account.flags).name()),
                Cell::Bool(account.flags.has(Flags::HISTORY)),
                Cell::Bool(account.flags.has(Flags::CLOSED)),
                Cell::Bool(entry.is_reserved),
                Cell::moment(entry.created_at),
                Cell::number(account.balance()),
                Cell::number(account.debits_posted),
                Cell::number(account.credits_posted),
                Cell::number(account.debits_pending),
                Cell::number(account.credits_pending),
                Cell::number(account.available()),
                Cell::number(account.user_data_128),
                Cell::wide(account.user_data_64),
                Cell::number(account.user_data_32),
            ];
            self.accounts.add(cells)?;
        }
        let close = |writer: TableWriter<File>| writer.finish().and_then(|(file, rows)| file.sync_all().map(|()| rows));
        Ok([
            close(self.ledgers)?,
            close(self.accounts)?,
            close(self.transfers)?,
            close(self.holds)?,
            close(self.updates)?,
        ])
    }
}

fn moment(date: Option<Date>) -> Cell {
    date.map_or(Cell::None, Cell::moment)
}

fn update_cells(
    tally: &ExportTally,
    updated: &AppliedUpdate,
    at: Date,
    description: &TxnDescription,
) -> [Cell; UPDATE_COLUMNS.len()] {
    let is_of_ledger = updated.account.is_definition();
    let is_closing = is_of_ledger && updated.setting.is_none();
    [
        Cell::text(description.txn),
        Cell::maybe(description.name.as_ref()),
        Cell::maybe(description.reference.as_ref()),
        Cell::maybe(description.author.as_ref()),
        Cell::number(updated.ledger),
        if is_of_ledger { Cell::None } else { Cell::number(updated.account) },
        Cell::maybe(tally.name(updated.account)),
        Cell::text(updated.before.frozen),
        Cell::text(updated.after.frozen),
        Cell::number(updated.before.overdraft_limit),
        Cell::number(updated.after.overdraft_limit),
        Cell::Bool(updated.metadata),
        Cell::Bool(updated.forced),
        moment(is_closing.then_some(updated.after.closed_before)),
        Cell::moment(at),
        Cell::maybe(updated.setting.map(LedgerSetting::as_str)),
    ]
}

fn movement_cells(
    tally: &ExportTally,
    transfer: &Transfer,
    description: &TxnDescription,
) -> [Cell; MOVEMENT_COLUMNS.len()] {
    [
        Cell::text(transfer.id),
        Cell::text(description.txn),
        Cell::maybe(description.name.as_ref()),
        Cell::maybe(description.reference.as_ref()),
        Cell::maybe(description.author.as_ref()),
        Cell::number(transfer.ledger),
        Cell::number(transfer.debit),
        Cell::maybe(tally.name(transfer.debit)),
        Cell::number(transfer.credit),
        Cell::maybe(tally.name(transfer.credit)),
        Cell::number(transfer.amount),
        Cell::number(transfer.code),
        moment(Some(transfer.effective_at).filter(|date| *date != Date(0))),
        Cell::number(transfer.user_data_128),
        Cell::wide(transfer.user_data_64),
        Cell::number(transfer.user_data_32),
    ]
}
