//! `drachma export`: writes the books as of a date or a cursor to files, from a cluster or a backup.

mod sheet;
mod source;
mod tally;

use std::fs::{self, File, Permissions};
use std::io::{self, Write};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use clap::Args;
use drachma_client::books::Rule;
use drachma_protocol::model::{ChangeFilter, Flags, PendingTransfer, Transfer, Updated};
use drachma_protocol::time::Date;

pub(crate) use self::sheet::FileFormat;
use self::sheet::Sheet;
use self::source::{End, Source};
pub(crate) use self::source::{PlaceArgs, SourceArgs};
use self::tally::{Event, Naming, Tally};
use crate::cli::Context;
use crate::cli::exit::{Exit, Failure, Outcome};
use crate::cli::files::create_private;
use crate::cli::output::{self, Cell, Format};
use crate::named::rows;

pub(crate) use self::tally::{report, trial_balance};

const LEDGER: [&str; 3] = ["ledger", "name", "scale"];
const ACCOUNT: [&str; 18] = [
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
const MOVEMENT: [&str; 16] = [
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
const TRANSFER: [&str; 1] = ["posted_at"];
const HOLD: [&str; 6] = ["state", "made_at", "expires_at", "ended_at", "ended_by", "posted"];
const UPDATE: [&str; 15] = [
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
];

/// `drachma export`.
#[derive(Args, Clone, Debug)]
pub(crate) struct ExportArgs {
    /// The directory to create; it appears only when the export is complete
    #[arg(value_name = "DIR", value_parser = crate::cli::files::local())]
    directory: PathBuf,
    /// The format of the files
    #[arg(long = "as", value_name = "FORMAT", value_enum, default_value = "csv")]
    format: FileFormat,
    #[command(flatten)]
    pub(crate) source: SourceArgs,
}

/// Exports the books. With `--backup` it needs no `context`.
///
/// # Errors
/// Exit status 2 if the directory exists or cannot be written, or the source does not have that moment; 1 if the backup is damaged or
/// a right is missing; 3 if a group does not respond in time; 130 if it is interrupted.
pub(crate) async fn export(context: Option<&Context>, args: &ExportArgs, format: Format) -> Outcome {
    let target = &args.directory;
    let cannot_write = |error: io::Error| Failure::usage(format!("cannot write {}: {error}", target.display()));
    let Some(name) = target.file_name().filter(|_| target.symlink_metadata().is_err()) else {
        return Err(Failure::usage(format!("{} exists", target.display())).hint("name a new directory"));
    };
    let source = Source::open(context, &args.source).await?;
    let parent = target.parent().filter(|it| !it.as_os_str().is_empty()).unwrap_or(Path::new("."));
    let prefix = format!("{}.partial-", name.to_string_lossy());
    let partial =
        tempfile::Builder::new().prefix(&prefix).permissions(Permissions::from_mode(0o700)).tempdir_in(parent);
    let mut partial = partial.map_err(cannot_write)?;

    let mut files = Files::create(partial.path(), args.format).map_err(cannot_write)?;
    let tally = source.read(ChangeFilter::LEDGER, |tally, event| files.add(tally, event).map_err(cannot_write)).await?;
    let counts = files.finish(&tally).map_err(cannot_write)?;

    let (at, cursor) = match source.end {
        End::Date(date) => (Cell::moment(date), Cell::None),
        End::Cursor(cursor) => (Cell::None, Cell::text(cursor)),
        End::Effective(date, cursor) => (Cell::moment(date), Cell::text(cursor)),
    };
    let headers = ["ledgers", "accounts", "transfers", "holds", "updates", "at", "cursor"];
    let summary = Vec::from_iter(counts.map(Cell::number).into_iter().chain([at, cursor]));
    let publish = || {
        let mut file = create_private(&partial.path().join("export.json"))?;
        writeln!(file, "{}", output::object(&headers, &summary))?;
        file.sync_all()?;
        File::open(partial.path())?.sync_all()?;
        // If the target has appeared meanwhile, this fails unless it is an empty directory.
        fs::rename(partial.path(), parent.join(name))?;
        File::open(parent)?.sync_all()
    };
    publish().map_err(cannot_write)?;
    partial.disable_cleanup(true);
    output::print(format, &headers, &[summary])?;
    Ok(Exit::Done)
}

/// The files of an export.
struct Files {
    ledgers: Sheet<File>,
    accounts: Sheet<File>,
    transfers: Sheet<File>,
    holds: Sheet<File>,
    updates: Sheet<File>,
}

impl Files {
    fn create(directory: &Path, format: FileFormat) -> io::Result<Files> {
        let sheet = |name: &str, headers: &[&[&'static str]]| {
            let file = create_private(&directory.join(name).with_extension(format.extension()))?;
            Sheet::new(file, format, headers.concat())
        };
        Ok(Files {
            ledgers: sheet("ledgers", &[&LEDGER])?,
            accounts: sheet("accounts", &[&ACCOUNT])?,
            transfers: sheet("transfers", &[&MOVEMENT, &TRANSFER])?,
            holds: sheet("holds", &[&MOVEMENT, &HOLD])?,
            updates: sheet("updates", &[&UPDATE])?,
        })
    }

    fn add(&mut self, tally: &Tally, event: Event<'_>) -> io::Result<()> {
        match event {
            Event::Posted(transfer, at, naming) => {
                self.transfers.add(movement(tally, transfer, naming).into_iter().chain([Cell::moment(at)]))
            }
            Event::Updated(updated, at, naming) => self.updates.add(update(tally, updated, at, naming)),
            Event::Hold(hold, naming) => {
                let PendingTransfer { transfer, state, made_at, expires_at, ended_at, ended_by, posted, .. } = *hold;
                let own: [Cell; HOLD.len()] = [
                    Cell::text(state),
                    Cell::moment(made_at),
                    moment(expires_at),
                    moment(ended_at),
                    Cell::maybe(ended_by),
                    Cell::number(posted),
                ];
                self.holds.add(movement(tally, &transfer, naming).into_iter().chain(own))
            }
        }
    }

    /// Writes the rows that are known only at the end, and returns the number of rows in each file.
    fn finish(mut self, tally: &Tally) -> io::Result<[u64; 5]> {
        for (hold, naming) in tally.open_holds() {
            self.add(tally, Event::Hold(hold, naming))?;
        }
        for ledger in tally.ledgers() {
            self.ledgers.add([Cell::number(ledger.number), Cell::maybe(ledger.name), Cell::number(ledger.scale)])?;
        }
        for entry in tally.accounts() {
            let it = &entry.account;
            let cells: [Cell; ACCOUNT.len()] = [
                Cell::number(it.id),
                Cell::maybe(entry.name.as_ref()),
                Cell::number(it.ledger),
                Cell::number(it.code),
                Cell::text(rows::rule(Rule::of(it.flags))),
                Cell::Bool(it.flags.has(Flags::HISTORY)),
                Cell::Bool(it.flags.has(Flags::CLOSED)),
                Cell::Bool(entry.is_reserved),
                Cell::moment(entry.created_at),
                Cell::number(it.balance()),
                Cell::number(it.debits_posted),
                Cell::number(it.credits_posted),
                Cell::number(it.debits_pending),
                Cell::number(it.credits_pending),
                Cell::number(it.available()),
                Cell::number(it.user_data_128),
                Cell::wide(it.user_data_64),
                Cell::number(it.user_data_32),
            ];
            self.accounts.add(cells)?;
        }
        let close = |sheet: Sheet<File>| sheet.finish().and_then(|(file, rows)| file.sync_all().map(|()| rows));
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

fn update(tally: &Tally, it: &Updated, at: Date, naming: &Naming) -> [Cell; UPDATE.len()] {
    let is_closing = it.account.is_definition();
    [
        Cell::text(naming.txn),
        Cell::maybe(naming.name.as_ref()),
        Cell::maybe(naming.reference.as_ref()),
        Cell::maybe(naming.author.as_ref()),
        Cell::number(it.ledger),
        if is_closing { Cell::None } else { Cell::number(it.account) },
        Cell::maybe(tally.name(it.account)),
        Cell::text(it.before.frozen),
        Cell::text(it.after.frozen),
        Cell::number(it.before.overdraft_limit),
        Cell::number(it.after.overdraft_limit),
        Cell::Bool(it.metadata),
        Cell::Bool(it.forced),
        moment(is_closing.then_some(it.after.closed_before)),
        Cell::moment(at),
    ]
}

fn movement(tally: &Tally, it: &Transfer, naming: &Naming) -> [Cell; MOVEMENT.len()] {
    [
        Cell::text(it.id),
        Cell::text(naming.txn),
        Cell::maybe(naming.name.as_ref()),
        Cell::maybe(naming.reference.as_ref()),
        Cell::maybe(naming.author.as_ref()),
        Cell::number(it.ledger),
        Cell::number(it.debit),
        Cell::maybe(tally.name(it.debit)),
        Cell::number(it.credit),
        Cell::maybe(tally.name(it.credit)),
        Cell::number(it.amount),
        Cell::number(it.code),
        moment(Some(it.effective_at).filter(|date| *date != Date(0))),
        Cell::number(it.user_data_128),
        Cell::wide(it.user_data_64),
        Cell::number(it.user_data_32),
    ]
}
