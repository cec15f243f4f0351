//! The arguments of `drachma run`.

use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use drachma_formats::literals::{LedgerWord, not_an_option, read};
use drachma_formats::run_file::Mapping;
use drachma_formats::units;

/// The meaning of the exit status.
pub const EXIT: &str = "Exit status: 0 all payments committed; 1 one was rejected; 3 the outcome of one is unknown; 6 the id of \
                        one belongs to another payment. With --embedded or --expect, rejections are part of the scenario: 1 \
                        only if the audit or the comparison failed.";

/// `drachma run`.
#[derive(Args, Clone, Debug)]
pub struct RunArgs {
    /// Files of transactions, run one after another
    #[arg(required = true, value_name = "FILE")]
    pub files: Vec<PathBuf>,
    /// Start a temporary cluster on free ports, and stop it after the run
    #[arg(long)]
    pub embedded: bool,
    /// Delete all data before each set (needs --embedded)
    #[arg(long)]
    pub isolate_sets: bool,
    /// Number of rows in flight
    #[arg(long, value_name = "N", default_value_t = 1)]
    pub clients: usize,
    /// Timeout per row; `none` retries until every row has a final outcome [default: 2s; with --embedded 60s, or 5s
    /// while too few nodes are running]
    #[arg(long, value_name = "DURATION")]
    pub deadline: Option<Deadline>,
    /// Run id. Repeating a run with the same id pays nothing twice, even if rows were reordered. Needed for payments
    /// in a ledger with a name, unless the file has a column of ids [default: a new id]
    #[arg(long, value_name = "ID", value_parser = not_an_option, allow_hyphen_values = true)]
    pub run_id: Option<String>,
    /// Ledger of payments whose file has no ledger column. With a name, such as EUR, accounts are names and amounts are
    /// decimal; with a number, both are whole numbers
    #[arg(long, default_value = "1", value_parser = read::<LedgerWord>)]
    pub ledger: LedgerWord,
    /// Say which column is which, by header or number: `from=Payer`, `amount=3`, `metadata.memo=Memo`, `ignore=Notes`; may be
    /// repeated
    #[arg(long, value_name = "FIELD=HEADER")]
    pub column: Vec<Mapping>,
    /// Transfer type of payments whose file has no code column
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = read::<u16>)]
    pub code: u16,
    /// Compare the results with the rows of this JSON file
    #[arg(long, value_name = "FILE")]
    pub expect: Option<PathBuf>,
    /// Open the shell after each set; Enter continues
    #[arg(long)]
    pub step: bool,
    /// Record all requests and responses in this file, for `drachma verify`
    #[arg(long, value_name = "FILE", value_parser = crate::cli::files::local())]
    pub history: Option<PathBuf>,
}

/// A duration, or none.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct Deadline(pub Option<Duration>);

impl std::str::FromStr for Deadline {
    type Err = String;
    fn from_str(text: &str) -> Result<Deadline, String> {
        if text == "none" { Ok(Deadline(None)) } else { units::parse(text).map(|duration| Deadline(Some(duration))) }
    }
}
