//! Pagination for lists: `--limit`, `--from` and the next cursor.

use std::fmt::{self, Display};
use std::str::FromStr;

use clap::Args;
use drachma_client::books::{self, Cursor, PAGE_LIMIT, Page, Paging};
use drachma_protocol::ids::{AccountId, TransferId};
use drachma_protocol::time::Date;
use serde::Serialize;

use super::Context;
use super::exit::{Exit, Failure, Outcome};
use super::output;
use super::tables::{self, Column};

/// A page of a list that is complete by default.
#[derive(Args, Clone, Debug)]
pub(crate) struct PageArgs {
    /// Continue from the cursor that the previous page printed
    #[arg(long, value_name = "CURSOR")]
    pub from: Option<String>,
    /// Maximum number of rows [default: all]
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..))]
    pub limit: Option<u32>,
}

impl PageArgs {
    /// Prints the requested page of these rows, in the order of their keys.
    pub(crate) fn print<K: Display + FromStr + Ord>(
        &self,
        context: &Context,
        columns: &[Column],
        rows: impl Iterator<Item = (K, impl Serialize)>,
    ) -> Outcome {
        let after: Option<K> = cursor(&self.from)?;
        let mut rows: Vec<_> = rows.filter(|(key, _)| after.as_ref().is_none_or(|after| key > after)).collect();
        rows.sort_by(|one, other| one.0.cmp(&other.0));
        let (rows, next) = first_page(rows, self.limit.unwrap_or(u32::MAX));
        print(context, columns, rows, next)
    }
}

/// The order of transfers in a list of all groups. As a cursor it names no group, so it stays valid when shards move.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub(crate) struct TransferKey {
    date: Date,
    id: u128,
    debit: AccountId,
}

impl TransferKey {
    pub(crate) fn new(date: Date, id: TransferId, debit: AccountId) -> TransferKey {
        TransferKey { date, id: id.0, debit }
    }
}

impl Display for TransferKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{:x}-{}", self.date.0, self.id, self.debit.0)
    }
}

impl FromStr for TransferKey {
    type Err = std::num::ParseIntError;

    fn from_str(text: &str) -> Result<TransferKey, Self::Err> {
        let mut parts = text.splitn(3, '-');
        let mut next = || parts.next().unwrap_or_default();
        let date = Date(next().parse()?);
        let id = u128::from_str_radix(next(), 16)?;
        Ok(TransferKey { date, id, debit: AccountId(next().parse()?) })
    }
}

/// Reads the value of `--from`.
pub(crate) fn cursor<C: FromStr>(from: &Option<String>) -> Result<Option<C>, Failure> {
    from.as_deref().map(|from| from.parse().map_err(|_| invalid_cursor())).transpose()
}

pub(crate) fn invalid_cursor() -> Failure {
    Failure::usage("--from is not a cursor of this list")
        .hint("pass the cursor that was printed with the previous page, and keep the other options")
}

/// The first rows. If there are more, the key of the last one is the cursor.
fn first_page<K, T>(rows: Vec<(K, T)>, limit: u32) -> (Vec<T>, Option<K>) {
    let has_more = rows.len() > limit as usize;
    let (mut keys, rows): (Vec<K>, Vec<T>) = rows.into_iter().take(limit as usize).unzip();
    (rows, if has_more { keys.pop() } else { None })
}

/// Up to `limit` rows of a list of the named API, after a cursor, and the cursor after them.
pub(crate) async fn collect<T>(
    mut cursor: Option<Cursor>,
    limit: u32,
    mut page: impl AsyncFnMut(&Paging) -> Result<Page<T>, books::Error>,
) -> Result<(Vec<T>, Option<Cursor>), Failure> {
    let mut rows = Vec::new();
    let mut left = limit;
    loop {
        let found = page(&Paging { cursor, limit: left.min(PAGE_LIMIT) }).await?;
        left = left.saturating_sub(u32::try_from(found.rows.len()).unwrap_or(u32::MAX));
        rows.extend(found.rows);
        cursor = found.next;
        if cursor.is_none() || left == 0 {
            return Ok((rows, cursor));
        }
    }
}

/// All rows of a list of the named API.
pub(crate) async fn all<T>(page: impl AsyncFnMut(&Paging) -> Result<Page<T>, books::Error>) -> Result<Vec<T>, Failure> {
    Ok(collect(None, u32::MAX, page).await?.0)
}

/// A row of a page. The last one has the cursor, if more rows exist.
#[derive(Serialize)]
struct PageRow<T> {
    #[serde(flatten)]
    row: T,
    #[serde(skip_serializing_if = "Option::is_none")]
    next: Option<String>,
}

/// Prints a page, and how to get the next one.
pub(crate) fn print(
    context: &Context,
    columns: &[Column],
    rows: Vec<impl Serialize>,
    next: Option<impl Display>,
) -> Outcome {
    let mut rows: Vec<_> = rows.into_iter().map(|row| PageRow { row, next: None }).collect();
    if let Some(last) = rows.last_mut() {
        last.next = next.as_ref().map(ToString::to_string);
    }
    tables::print(context.format, columns, rows)?;
    if let Some(next) = next {
        output::remark(format!("More rows exist; continue with --from {next}"));
    }
    Ok(Exit::Done)
}
