//! `drachma kv list`: prints the keys with a prefix or in a range, page by page.

use clap::Args;
use drachma_client::Level;
use drachma_formats::bytes::{self, to_hex};
use drachma_formats::json::Freshness;
use drachma_protocol::model::{KEY_LIMIT, Key, KeyList, Operation, Reply, SCAN_LIMIT, Scan, ScanRows};

use super::print::{Printer, Row, pattern_hint};
use super::{ReadArgs, read};
use crate::cli::exit::{Exit, Failure, Outcome};
use crate::cli::level::RequestSender;
use crate::cli::{Context, output, paging, raw};

/// Begins a cursor, which continues with the hexadecimal digits of a key.
const CURSOR_START: &str = "0x";

/// `drachma kv list`.
#[derive(Args, Clone, Debug)]
#[command(
    after_help = "The prefix is plain text, not a pattern. A prefix without a `/` needs all groups, and is always \
                        read at the level linearizable."
)]
pub(crate) struct ListArgs {
    /// The text that the keys begin with; with --to, the start of the range [default: all keys]
    prefix: Option<String>,
    /// List a range instead, which ends before this key
    #[arg(long, value_name = "END")]
    to: Option<String>,
    /// Keys are hexadecimal digits, both given and shown: for keys that are not text
    #[arg(long)]
    hex_keys: bool,
    #[command(flatten)]
    page: paging::PageArgs,
    #[command(flatten)]
    request: ReadArgs,
}

impl ListArgs {
    fn bytes(&self, text: &str) -> Result<Vec<u8>, Failure> {
        if self.hex_keys { bytes::from_hex(text).map_err(Failure::usage) } else { Ok(text.into()) }
    }

    /// The whole range, without the cursor.
    fn range(&self, start: &[u8]) -> Result<KeyList, Failure> {
        let too_long = || Failure::usage(format!("a prefix can have at most {KEY_LIMIT} bytes, got {}", start.len()));
        let list = KeyList::with_prefix(start, SCAN_LIMIT).ok_or_else(too_long)?;
        let Some(end) = &self.to else { return Ok(list) };
        let end = bytes::key_of(self.bytes(end)?).map_err(|error| Failure::usage(format!("--to: {error}")))?;
        if end.as_bytes() <= start {
            return Err(Failure::usage("the range is empty: --to must be after its first key"));
        }
        Ok(KeyList { to: Some(end), ..list })
    }

    /// The rest of the range after the cursor.
    fn rest(&self, range: KeyList) -> Result<KeyList, Failure> {
        let Some(cursor) = &self.page.from else { return Ok(range) };
        let key = cursor.strip_prefix(CURSOR_START).and_then(|digits| Key::new(bytes::from_hex(digits).ok()?));
        let from = key.filter(|key| range.covers(key)).ok_or_else(paging::invalid_cursor)?;
        Ok(KeyList { from: Some(from), ..range })
    }

    fn explain_empty(&self, start: &[u8]) {
        output::remark(match (&self.to, &self.page.from) {
            (_, Some(_)) => "No more keys".to_owned(),
            (Some(_), None) => "No keys in this range".to_owned(),
            (None, None) if start.is_empty() => "No keys".to_owned(),
            (None, None) => format!("No keys begin with {}", output::printable_bytes(start)),
        });
    }
}

fn cursor(next: &Key) -> String {
    format!("{CURSOR_START}{}", to_hex(next.as_bytes()))
}

#[derive(Default)]
struct Page {
    found: ScanRows,
    freshness: Freshness,
}

impl Page {
    fn print(&self, printer: &mut Printer, next: Option<&Key>) -> std::io::Result<()> {
        let mut rows: Vec<_> = self.found.rows.iter().map(|(key, entry)| Row::new(key, Some(entry))).collect();
        if let Some(last) = rows.last_mut() {
            last.next = next.map(cursor);
        }
        printer.print(&rows, &self.freshness)
    }
}

/// Reads the pages of one list.
struct Pages<'a> {
    requests: RequestSender<'a>,
    /// Whether they are read as scans, which have levels and sessions, but stay within a part.
    are_scans: bool,
    is_level_met: bool,
}

impl Pages<'_> {
    async fn read(&mut self, list: &KeyList) -> Result<Page, Failure> {
        let context = self.requests.context;
        let Some(from) = list.from.clone().filter(|_| self.are_scans) else {
            let found = context.client.list_keys(list, Some(context.timeout)).await.map_err(raw::read_failure)?;
            return Ok(Page { found, freshness: Freshness::default() });
        };
        let to = list.to.clone().filter(|to| to.part() == from.part());
        let mut read = read::query(&self.requests, vec![Operation::Scan(Scan { from, to, limit: list.limit })]).await?;
        self.is_level_met &= read.level_met;
        let Some(Reply::Rows(mut found)) = read.replies.pop() else { return Err(read::unexpected_response()) };
        found.rows.retain(|(key, _)| !key.is_reserved());
        Ok(Page { found, freshness: self.requests.freshness(&read) })
    }
}

/// Exit status 2 for a pattern that matches nothing, or a level that the range does not allow.
pub(super) async fn list(context: &Context, args: &ListArgs) -> Outcome {
    let start = args.bytes(args.prefix.as_deref().unwrap_or_default())?;
    let range = args.range(&start)?;
    let requests = RequestSender::open(context, &args.request.consistency)?;
    let is_within_part = range.within_part().is_some();
    if !is_within_part && requests.level() != Level::Linearizable {
        return Err(Failure::usage("this list needs all groups, which only the level linearizable can read")
            .hint("add `--level linearizable`, or list a prefix with a `/`, whose keys are in one group"));
    }
    let mut pages = Pages { are_scans: is_within_part && requests.has_session(), requests, is_level_met: true };
    let mut list = args.rest(range)?;
    let mut printer = Printer::new(context.format, args.hex_keys, args.request.hex);
    let mut left = args.page.limit.map_or(usize::MAX, |limit| limit as usize);

    // A page is printed only after the next one was read, so that its last row can say whether the list ends early.
    let mut held = Page::default();
    let mut failure = None;
    let next = loop {
        list.limit = left.min(SCAN_LIMIT as usize) as u32;
        let page = match pages.read(&list).await {
            Ok(page) => page,
            Err(error) if held.found.rows.is_empty() => return Err(error),
            Err(error) => {
                failure = Some(error);
                break list.from;
            }
        };
        left = left.saturating_sub(page.found.rows.len());
        list.from = page.found.next.clone();
        if !page.found.rows.is_empty() {
            std::mem::replace(&mut held, page).print(&mut printer, None)?;
        }
        if output::is_closed() {
            return Ok(Exit::Done);
        }
        if list.from.is_none() || left == 0 {
            break list.from;
        }
    };
    held.print(&mut printer, next.as_ref())?;

    if let Some(next) = &next {
        output::remark(format!("The list is incomplete; continue with --from {}", cursor(next)));
    } else if held.found.rows.is_empty() {
        let is_prefix = !args.hex_keys && args.to.is_none() && args.page.from.is_none();
        if let Some(hint) = pattern_hint(&start, "list").filter(|_| is_prefix) {
            return Err(Failure::usage(format!("no keys begin with {}", output::printable_bytes(&start))).hint(hint));
        }
        args.explain_empty(&start);
    }
    failure.map_or_else(|| Ok(pages.requests.exit(Exit::Done, pages.is_level_met)), Err)
}
