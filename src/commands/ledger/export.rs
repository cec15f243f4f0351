//! `drachma ledger export`: writes the books as of a date or a cursor to files, from a cluster or a backup.

use std::io;
use std::path::PathBuf;

use clap::Args;
use clap::builder::{PossibleValuesParser, TypedValueParser};
use drachma_backup::export::{Destination, FileFormat};
use drachma_formats::json::Table;
use drachma_protocol::time::DateBasis;

use super::source::SourceArgs;
use crate::cli::Context;
use crate::cli::exit::{Exit, Outcome};
use crate::cli::output::{self, Format};

/// An export shows the state that the books had, which no late booking changes.
pub(super) const DEFAULT_DATES: DateBasis = DateBasis::Posted;

/// `drachma ledger export`.
#[derive(Args, Clone, Debug)]
pub(crate) struct ExportArgs {
    /// The directory to create; it appears only when the export is complete
    #[arg(value_name = "DIR", value_parser = crate::cli::files::local())]
    directory: PathBuf,
    /// The format of the files: CSV with a header, or JSON lines
    #[arg(long = "as", value_name = "FORMAT", value_parser = file_format(), default_value = "csv")]
    format: FileFormat,
    #[command(flatten)]
    pub(crate) source: SourceArgs,
}

/// Exports the books. With `--backup` it needs no `context`.
///
/// # Errors
/// Exit status 2 if the directory exists or cannot be written, or the source does not have that moment; 1 if the backup
/// is damaged or a right is missing; 3 if a group does not respond in time; 130 if it is interrupted.
pub(crate) async fn export(context: Option<&Context>, args: &ExportArgs, format: Format) -> Outcome {
    let destination = Destination::new(&args.directory)?;
    let as_of = args.source.as_of(context, None, DEFAULT_DATES).await?;
    let summary =
        args.source.input.read(context, as_of, async |source| source.export(&destination, args.format).await).await?;
    output::print(format, &summary.headers, &summary.rows)?;
    Ok(Exit::Done)
}

pub(super) fn file_format() -> impl TypedValueParser<Value = FileFormat> {
    PossibleValuesParser::new(["csv", "jsonl"])
        .map(|word| if word == "csv" { FileFormat::Csv } else { FileFormat::Jsonl })
}

pub(super) fn print_as(format: FileFormat, table: Table) -> io::Result<()> {
    // Only a terminal gets the escapes for invisible characters, which are not JSON.
    format.render(table)?.strip_suffix(b"\n").map_or(Ok(()), output::value)
}
