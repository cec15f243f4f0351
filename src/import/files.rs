//! Reads named transactions from CSV files, and from files with bodies of the HTTP API.

use std::fmt::Display;
use std::path::Path;

use drachma_client::books::{Action, Leg, Payment, Quantity, TxnName};
use drachma_formats::run_file::{PaymentFile, PaymentOptions, PaymentRow};
use drachma_formats::text_file;
use drachma_http::json::requests::FileItem;
use drachma_http::parse_body;
use serde::de::IgnoredAny;

use crate::cli::exit::Failure;

/// Where a row begins.
#[derive(Clone, Copy, Debug)]
pub(crate) struct RowPosition<'a> {
    pub(crate) file: &'a str,
    pub(crate) line: usize,
}

impl RowPosition<'_> {
    pub(crate) fn locate(self, failure: impl Into<Failure>) -> Failure {
        Failure { location: Some(format!("{}:{}", self.file, self.line)), ..failure.into() }
    }

    pub(crate) fn invalid(self, message: impl Display) -> Failure {
        self.locate(Failure::usage(message))
    }
}

#[derive(Debug)]
pub(crate) struct FileRow<'a> {
    pub(crate) position: RowPosition<'a>,
    /// Its name, if the file has one for it.
    pub(crate) name: Option<TxnName>,
    pub(crate) payment: Payment,
}

enum Content {
    Csv(Box<PaymentFile>),
    Json(String),
}

/// Files of named transactions. Each is read once, so the rows that are sent are those that were checked. They are kept
/// as text, which is far smaller than the parsed rows.
#[derive(Default)]
pub(crate) struct TransactionFiles(Vec<(String, Content)>);

impl TransactionFiles {
    /// Reads one file; `-` is standard input.
    pub(crate) fn read(path: &Path, options: &PaymentOptions) -> Result<TransactionFiles, Failure> {
        let mut files = TransactionFiles::default();
        if path.as_os_str() == "-" {
            files.add("stdin", text_file::read_input("stdin")?, options)?;
        } else if path.extension().is_some_and(|extension| extension == "txn" || extension == "toml") {
            let failure = Failure::usage(format!("{}: transactions cannot be written in TOML", path.display()));
            return Err(failure.hint("write the JSON body of the HTTP API; `drachma txn run --help` has an example"));
        } else {
            files.add(&path.display().to_string(), text_file::read_large(path)?, options)?;
        }
        Ok(files)
    }

    /// Whether the input is a single request of the HTTP API, and not a list of rows.
    pub(crate) fn is_one_request(&self) -> bool {
        matches!(self.0[..], [(_, Content::Json(_))]) && self.rows().nth(1).is_none()
    }

    /// Adds a file, whose first character tells its format.
    pub(crate) fn add(&mut self, name: &str, text: String, options: &PaymentOptions) -> Result<(), Failure> {
        let content = if text.trim_start().trim_start_matches('[').trim_start().starts_with('{') {
            if options.ledger.is_some() || options.code.is_some() || !options.mappings.is_empty() {
                return Err(Failure::usage(format!("{name} is JSON, but --ledger, --code and --column are for CSV")));
            }
            Content::Json(text)
        } else {
            Content::Csv(PaymentFile::new(name, text, options).map_err(Failure::usage)?.into())
        };
        self.0.push((name.to_owned(), content));
        Ok(())
    }

    pub(crate) fn rows(&self) -> impl Iterator<Item = Result<FileRow<'_>, Failure>> {
        self.0.iter().flat_map(|(file, content)| -> Box<dyn Iterator<Item = _>> {
            match content {
                Content::Csv(csv) => Box::new(csv.rows().map(move |row| csv_row(file, row.map_err(Failure::usage)?))),
                Content::Json(text) => Box::new(json_rows(file, text)),
            }
        })
    }
}

fn csv_row(file: &str, row: PaymentRow) -> Result<FileRow<'_>, Failure> {
    let PaymentRow { line, name, ledger, from, to, amount, code, reference, metadata, effective_at } = row;
    let position = RowPosition { file, line };
    let invalid = |cell: &str, error: String| position.invalid(format_args!("invalid value '{cell:.80}': {error}"));
    let transfer = Leg {
        ledger: ledger.into(),
        from: from.parse().map_err(|error| invalid(&from, error))?,
        fallbacks: Vec::new(),
        to: to.parse().map_err(|error| invalid(&to, error))?,
        amount: Quantity::Exactly(amount.parse().map_err(|error| invalid(&amount, error))?),
        code,
        force: false,
    };
    Ok(FileRow { position, name, payment: Payment { reference, metadata, effective_at, ..Payment::of([transfer]) } })
}

/// One object after another. Each may take several lines.
fn json_rows<'a>(file: &'a str, text: &'a str) -> impl Iterator<Item = Result<FileRow<'a>, Failure>> {
    let mut objects = serde_json::Deserializer::from_str(text).into_iter::<IgnoredAny>();
    let mut position = RowPosition { file, line: 1 };
    let mut previous_start = 0;
    std::iter::from_fn(move || {
        let start = text.len() - text[objects.byte_offset()..].trim_ascii_start().len();
        position.line += text[previous_start..start].matches('\n').count();
        previous_start = start;
        Some(match objects.next()? {
            Ok(_) => json_row(position, &text[start..objects.byte_offset()]),
            Err(error) => Err(position.invalid(error)),
        })
    })
}

fn json_row<'a>(position: RowPosition<'a>, text: &str) -> Result<FileRow<'a>, Failure> {
    if text.starts_with('[') {
        let failure = position.invalid("expected one object after another, found an array");
        return Err(failure.hint("`jq -c '.[]'` converts it"));
    }
    let mut item: FileItem = parse_body(text.as_bytes()).map_err(|problem| position.invalid(problem.into_text()))?;
    let name = item.id.take().map(|name| name.0);
    let payment = item.payment(Action::Pay).map_err(|problem| position.invalid(problem.into_text()))?;
    Ok(FileRow { position, name, payment })
}
