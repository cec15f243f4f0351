//! The manifest of a run: the cluster's list of all rows that may have been sent under a run id.
//!
//! Invariant: a row is listed before it is sent, so the list is complete whenever a run is killed. A run may start only
//! if its file has every row that is listed already; otherwise an edited row would get a new id, and be paid a second
//! time. The pages that one run adds are a *revision*.
//!
//! In a few cases, rows may have been sent that are not listed; see [`Gap`]. Each case is recognised without looking at
//! the rows, which may all have changed. Such a run pays nothing new until the user adopts it.
//!
//! The pages of the list are the notes of transactions without operations, named `RUN:manifest:1`, `RUN:manifest:2` and
//! so on. A name gets one record for good, so of two concurrent runs only one writes a page, and the other must check
//! it before it continues. Unlike keys, records cannot be deleted, and need no right that the payments do not need.
//! They cannot be erased either, so a page has only line numbers, names, and hashes of content that is permanent
//! anyway.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use drachma_admin::count;
use drachma_client::books::{Books, Code, Date, TxnName};
use drachma_client::{ChangesError, Status};
use drachma_protocol::ids::{TransferId, TxnId};
use drachma_protocol::model::{Condition, Naming, Outcome, Reason, RecordReply, Transaction};

use super::markers::Markers;
use super::{GENERATED_SUFFIX, LOOKUP_ROWS};
use crate::cli::exit::Failure;

const PAGE_HEADER: &str = "drachma manifest 1\n";
/// The last line of a page after which its run has more rows to add.
const CONTINUED: &str = "continued";
/// A page ends with the row that takes it to this size. That is far below the limit of a record.
const PAGE_BYTES: usize = 64 * 1024;
/// The number of rows that a refusal names.
const ROWS_SHOWN: usize = 20;
/// A run may give its rows a very short deadline, but cannot start without its manifest.
pub(super) const MIN_TIMEOUT: Duration = Duration::from_secs(5);
const NEEDED_RIGHTS: &str = "the user needs the permission pay and a prefix of names; see `drachma access whoami`";
/// The delay after a concurrent run has taken the name of a page.
const CONFLICT_BACKOFF: Duration = Duration::from_millis(20);

#[derive(Clone, Debug, Eq, PartialEq)]
pub(crate) struct ManifestEntry {
    /// Its [`row_id`](super::row_id), or its [`explicit_fingerprint`](super::explicit_fingerprint).
    pub(crate) fingerprint: u128,
    /// Its line when it was added. Only messages use it.
    pub(crate) line: usize,
    /// False for the transfers of a scenario, which have ids.
    pub(crate) is_named: bool,
    /// Its name or id, if that is from the file.
    pub(crate) explicit_id: Option<Box<str>>,
}

impl ManifestEntry {
    /// The name or id under which it is sent.
    pub(crate) fn name(&self, run_id: &str) -> String {
        match &self.explicit_id {
            Some(explicit_id) => explicit_id.to_string(),
            None if self.is_named => format!("{run_id}:{:032x}", self.fingerprint),
            None => TransferId(self.fingerprint).to_string(),
        }
    }

    /// The name of a named row.
    pub(crate) fn txn_name(&self, run_id: &str) -> Result<TxnName, Failure> {
        self.name(run_id).parse().map_err(|_| {
            Failure::usage("--run-id begins the name of each payment, so it must not begin with `.` or `:`")
        })
    }

    pub(super) fn encode(&self) -> String {
        let kind = if self.is_named { "name" } else { "id" };
        format!("{:032x} {} {kind} {}\n", self.fingerprint, self.line, self.explicit_id.as_deref().unwrap_or_default())
    }

    fn decode(text: &str) -> Option<ManifestEntry> {
        let words: Vec<&str> = text.splitn(4, ' ').collect();
        let [fingerprint, line, kind @ ("name" | "id"), explicit_id] = words[..] else { return None };
        Some(ManifestEntry {
            fingerprint: u128::from_str_radix(fingerprint, 16).ok()?,
            line: line.parse().ok()?,
            is_named: kind == "name",
            explicit_id: (!explicit_id.is_empty()).then(|| explicit_id.into()),
        })
    }
}

#[derive(Debug, Eq, PartialEq)]
pub(super) struct Page {
    pub(super) entries: Vec<ManifestEntry>,
    /// Whether all rows of the run that wrote it are listed now.
    pub(super) is_last: bool,
}

pub(super) fn decode_page(note: &[u8]) -> Option<Page> {
    let text = str::from_utf8(note).ok()?.strip_prefix(PAGE_HEADER)?;
    let mut lines: Vec<&str> = text.lines().collect();
    let is_last = lines.pop_if(|line| *line == CONTINUED).is_none();
    Some(Page { entries: lines.into_iter().map(ManifestEntry::decode).collect::<Option<_>>()?, is_last })
}

/// A run that is about to send its rows.
pub(crate) struct PlannedRun<'a> {
    pub(crate) id: &'a str,
    /// The rows that write, each with the identity of its transaction.
    pub(crate) rows: &'a [(ManifestEntry, TxnId)],
    /// Whether its id was generated just now, so that nothing can have been sent under it.
    pub(crate) is_new: bool,
    /// Whether the user confirms that it has every row that was sent without a manifest.
    pub(crate) adopt: bool,
    /// Whether it would send a row of a [series](super::erasable). A lost revision may have paid that row under another
    /// name, so that being listed is not enough.
    pub(crate) continues_series: bool,
}

/// Why rows may have been sent that the manifest does not list.
#[derive(Clone, Copy)]
enum Gap {
    /// The run began in an outage, or a restore or recovery has lost pages.
    MissingPages,
    /// The history goes back to version 0.3.0, which wrote no manifests, and could have used this run id.
    OldVersion,
}

/// Checks a run against its manifest, and adds its new rows. After success, and only then, the rows may be sent.
///
/// # Errors
/// Exit status 2 if a row has changed or is missing, 1 if the user lacks a right, 3 if a request takes longer than
/// `timeout`.
pub(crate) async fn register(books: &Books, run: &PlannedRun<'_>, timeout: Duration) -> Result<(), Failure> {
    let mut manifest = Manifest::open(books, run, timeout).await?;
    manifest.check_new_pages().await?;

    // Before adding rows to an existing run, make sure that it has sent none that the manifest lacks.
    while !run.is_new
        && !run.adopt
        && (manifest.needs_revision() || run.continues_series)
        && let Some(gap) = manifest.find_gap().await.map_err(|status| manifest.not_started(status))?
    {
        // The gap may only seem to exist, because a concurrent run has written its markers since we read the pages. It
        // wrote its revision before them, so read again.
        let known = manifest.revisions;
        manifest.check_new_pages().await?;
        if manifest.revisions == known {
            let unsent = manifest.unsent_rows().await.map_err(|status| manifest.not_started(status))?;
            // If every row has an outcome, repeating them pays nothing. Write no manifest then, because this file may
            // lack some of the rows that were sent.
            return if unsent.is_empty() { Ok(()) } else { Err(manifest.cannot_compare(gap, &unsent).await) };
        }
    }

    manifest.append().await?;
    // A generated id needs no markers: its suffix already shows that there was a first revision.
    if run.is_new || run.rows.is_empty() {
        return Ok(());
    }
    manifest.markers().write(manifest.revisions).await.map_err(|status| manifest.not_started(status))
}

/// Where and when the manifest has listed a row.
pub(super) struct Listing {
    pub(super) line: usize,
    pub(super) at: Date,
}

/// The rows that a run's manifest has so far, by their fingerprints.
pub(super) async fn listed(books: &Books, run_id: &str, timeout: Duration) -> Result<HashMap<u128, Listing>, Failure> {
    let run = PlannedRun { id: run_id, rows: &[], is_new: false, adopt: false, continues_series: false };
    let mut manifest = Manifest::open(books, &run, timeout).await?;
    let mut listed = HashMap::new();
    while let Some(page) = manifest.read_page().await? {
        for entry in page.entries {
            listed.entry(entry.fingerprint).or_insert(Listing { line: entry.line, at: manifest.last_read_at });
        }
    }
    Ok(listed)
}

/// The beginning of the names of pages and markers. It depends only on the run id, so that every user finds the same.
async fn name_prefix(books: &Books, run_id: &str, timeout: Duration) -> Result<String, Failure> {
    // A scenario's run id may begin with a character that a name must not begin with. The fallback cannot collide with
    // another run's pages, because no run id contains `=`.
    let plain = format!("{run_id}:");
    let prefix = if plain.parse::<TxnName>().is_ok() { plain } else { format!("run:={plain}") };
    let grant = books.client().grant(timeout).await?;
    if grant.may_use(&format!("{prefix}manifest:").parse().map_err(Failure::usage)?) {
        return Ok(prefix);
    }
    let failure = Failure::failed(format!("denied: the user may not use the run id {run_id}; nothing was paid"));
    Err(match grant.names().and_then(<[String]>::first) {
        Some(allowed) => failure.hint(format!(
            "for new payments, pass `--run-id {allowed}:NAME`. If this run has been started before, repeat it as a \
             user who may use its id, because another id pays its rows again"
        )),
        None => failure.hint(NEEDED_RIGHTS),
    })
}

/// The progress of reading and extending the manifest of one run.
struct Manifest<'a> {
    books: &'a Books,
    run: &'a PlannedRun<'a>,
    timeout: Duration,
    prefix: String,
    /// The first page that has not been checked.
    next_page: u64,
    last_page: Option<TxnName>,
    /// The date of the last page that was read.
    last_read_at: Date,
    /// The number of revisions whose last page has been read or written.
    revisions: u64,
    /// Whether the last page ends a revision.
    is_complete: bool,
    /// For the fingerprint of each row of the run, whether a page that was read has it.
    is_listed: HashMap<u128, bool>,
}

impl<'a> Manifest<'a> {
    async fn open(books: &'a Books, run: &'a PlannedRun<'a>, timeout: Duration) -> Result<Manifest<'a>, Failure> {
        let timeout = timeout.max(MIN_TIMEOUT);
        Ok(Manifest {
            books,
            run,
            timeout,
            prefix: name_prefix(books, run.id, timeout).await?,
            next_page: 1,
            last_page: None,
            last_read_at: Date(0),
            revisions: 0,
            is_complete: false,
            is_listed: run.rows.iter().map(|(entry, _)| (entry.fingerprint, false)).collect(),
        })
    }

    fn next_name(&self) -> Result<TxnName, Failure> {
        format!("{}manifest:{}", self.prefix, self.next_page).parse().map_err(Failure::usage)
    }

    fn count_page(&mut self, is_last: bool) {
        self.revisions += u64::from(is_last);
        self.is_complete = is_last;
    }

    /// Whether the run has rows, and either one of them is not listed or the last revision is unfinished.
    fn needs_revision(&self) -> bool {
        self.is_listed.values().any(|is_listed| !is_listed || !self.is_complete)
    }

    fn markers(&self) -> Markers<'_> {
        Markers { books: self.books, prefix: &self.prefix, timeout: self.timeout }
    }

    /// Reads to the end of the manifest, and refuses the run unless it has all of those rows.
    async fn check_new_pages(&mut self) -> Result<(), Failure> {
        let mut missing = Vec::new();
        let mut missing_count = 0;
        while let Some(page) = self.read_page().await? {
            self.count_page(page.is_last);
            for entry in page.entries {
                if let Some(is_listed) = self.is_listed.get_mut(&entry.fingerprint) {
                    *is_listed = true;
                    continue;
                }
                missing_count += 1;
                if missing.len() < ROWS_SHOWN {
                    missing.push(entry);
                }
            }
        }
        if missing.is_empty() {
            return Ok(());
        }
        Err(changed_rows(self.books, self.run.id, &missing, missing_count).await)
    }

    async fn read_page(&mut self) -> Result<Option<Page>, Failure> {
        let name = self.next_name()?;
        let replies = self.books.client().records(&[self.books.txn(&name)], Some(self.timeout)).await;
        let page = match replies.map_err(|status| self.not_started(status))?.pop() {
            Some(RecordReply::Absent) => return Ok(None),
            Some(RecordReply::Found(record, _)) if record.decision.outcome == Outcome::Committed => {
                self.last_page = Some(name.clone());
                self.last_read_at = record.decision.at;
                decode_page(&record.note)
            }
            // No run has relied on a page that was cancelled.
            Some(RecordReply::Found(..)) => Some(Page { entries: Vec::new(), is_last: false }),
            Some(RecordReply::Hidden) | None => None,
        };
        self.next_page += 1;
        page.map(Some).ok_or_else(|| {
            Failure::usage(format!("nothing was paid, because the transaction {name} is not a readable manifest"))
                .hint("find out which rows have been paid, and run only the others under a new run id")
        })
    }

    /// Adds the rows that are not listed yet.
    async fn append(&mut self) -> Result<(), Failure> {
        let mut rest = self.run.rows;
        let mut last_progress = Instant::now();
        loop {
            // Fill a page with the next rows that are not listed.
            let mut note = PAGE_HEADER.to_owned();
            let mut rows = rest.iter();
            while note.len() < PAGE_BYTES
                && let Some((entry, _)) = rows.next()
            {
                if !self.is_listed[&entry.fingerprint] {
                    note += &entry.encode();
                }
            }
            if note == PAGE_HEADER && (self.is_complete || self.run.rows.is_empty()) {
                return Ok(());
            }
            let is_last = rows.as_slice().is_empty();
            if !is_last {
                note += CONTINUED;
            }

            // If a concurrent run has taken the page's name, check its rows, and try the next name.
            let page = self.next_page;
            if self.write_page(note).await? {
                self.count_page(is_last);
                rest = rows.as_slice();
            } else {
                tokio::time::sleep(CONFLICT_BACKOFF).await;
                self.check_new_pages().await?;
            }
            if self.next_page > page {
                last_progress = Instant::now();
            } else if last_progress.elapsed() > self.timeout {
                return Err(self.not_started(Status::Unknown));
            }
        }
    }

    /// Returns false if the page's name is taken.
    async fn write_page(&mut self, note: String) -> Result<bool, Failure> {
        let name = self.next_name()?;
        // With this condition, no restore has a page without those before it.
        let conditions = self.last_page.iter().cloned().map(Condition::Committed).collect();
        let naming = Naming { name: name.clone(), ledgers: Vec::new(), note: note.into(), refund: None, guards: 0 };
        let page = Transaction { conditions, ..Transaction::default() }.named(naming);
        match self.books.client().transact(&page, Some(self.timeout)).await.status {
            Status::Committed => {
                self.next_page += 1;
                self.last_page = Some(name);
                Ok(true)
            }
            Status::IdConflict(_) | Status::Rejected(Reason::Cancelled) => Ok(false),
            status => Err(self.not_started(status)),
        }
    }

    /// Looks for evidence that rows were sent which the manifest does not list.
    async fn find_gap(&self) -> Result<Option<Gap>, Status> {
        if self.revisions == 0 && self.run.id.ends_with(GENERATED_SUFFIX) {
            return Ok(Some(Gap::MissingPages));
        }
        let origin = self.books.client().origin(Some(self.timeout)).await.map_err(|error| match error {
            ChangesError::Denied => Status::Denied,
            _ => Status::Unavailable,
        })?;
        // A cluster that was never restored or recovered cannot have lost pages.
        let Some(&(first_cluster, _)) = origin.ancestors.first() else { return Ok(None) };
        if self.markers().exist(self.revisions + 1).await? {
            return Ok(Some(Gap::MissingPages));
        }
        // Version 0.3.0 refused a run id with a slash.
        let may_be_old = self.revisions == 0 && !first_cluster.is_tagged() && !self.run.id.contains('/');
        Ok(may_be_old.then_some(Gap::OldVersion))
    }

    /// The rows that have no outcome.
    async fn unsent_rows(&self) -> Result<Vec<&'a ManifestEntry>, Status> {
        let mut unsent = Vec::new();
        for rows in self.run.rows.chunks(LOOKUP_ROWS) {
            for ((entry, _), has_outcome) in rows.iter().zip(self.have_outcomes(rows).await?) {
                if !has_outcome {
                    unsent.push(entry);
                }
            }
        }
        Ok(unsent)
    }

    async fn have_outcomes(&self, rows: &[(ManifestEntry, TxnId)]) -> Result<Vec<bool>, Status> {
        let client = self.books.client();
        let txns: Vec<TxnId> = rows.iter().map(|(_, txn)| *txn).collect();
        let found = if rows[0].0.is_named {
            let records = client.records(&txns, Some(self.timeout)).await;
            records.map(|records| records.iter().map(|record| *record != RecordReply::Absent).collect())
        } else {
            let outcomes = client.outcomes(&txns, Some(self.timeout)).await;
            outcomes.map(|outcomes| outcomes.iter().map(Option::is_some).collect())
        };
        match found {
            // A row that the user may not read will be denied, too, and must not hide the others.
            Err(Status::Denied) if rows.len() == 1 => Ok(vec![false]),
            Err(Status::Denied) => {
                let mut each = Vec::new();
                for row in rows.chunks(1) {
                    each.extend(Box::pin(self.have_outcomes(row)).await?);
                }
                Ok(each)
            }
            found => found,
        }
    }

    async fn cannot_compare(&self, gap: Gap, unsent: &[&ManifestEntry]) -> Failure {
        let rows = describe(self.books, self.run.id, unsent.iter().copied(), unsent.len()).await;
        let mut hint =
            "if no row and no option has changed since the run began, repeat the command with --adopt".to_owned();
        let cause = match gap {
            Gap::MissingPages => "it began in an outage, or before a restore or recovery",
            Gap::OldVersion => {
                hint += ". If this file has never been run, choose a run id with a slash, such as salaries/november, \
                         which 0.3.0 cannot have used";
                "this cluster's history goes back to Drachma 0.3.0, which wrote none"
            }
        };
        let failure = Failure::usage(format!(
            "nothing was paid, because the run {} may have sent rows without a manifest: {cause}. These rows may be \
             new, or edited versions of rows that were paid:{rows}",
            self.run.id
        ));
        failure.hint(hint)
    }

    fn not_started(&self, status: Status) -> Failure {
        not_started(self.run.id, status)
    }
}

/// The refusal of a file that lacks `total` earlier rows. `entries` are the first of them.
pub(super) async fn changed_rows(books: &Books, run_id: &str, entries: &[ManifestEntry], total: usize) -> Failure {
    let rows = describe(books, run_id, entries.iter(), total).await;
    let failure = Failure::usage(format!(
        "nothing was paid, because {} of the run {run_id} changed or went missing. The earlier file had:{rows}",
        count(total, "row")
    ));
    failure.hint(
        "restore these rows and the earlier options. An added row is another payment, so before you add a \
         corrected one, block the wrong one with `drachma txn cancel`, or if it has committed, undo it with \
         `drachma txn reverse` (in a scenario, with the opposite transfer). Keep the wrong row in the file, even \
         after reversing it. Another --run-id pays the unchanged rows again",
    )
}

/// A line for each of the first rows.
async fn describe(books: &Books, run_id: &str, entries: impl Iterator<Item = &ManifestEntry>, total: usize) -> String {
    let mut text = String::new();
    for entry in entries.take(ROWS_SHOWN) {
        let name = entry.name(run_id);
        let details = if entry.is_named { details(books, &name).await } else { None };
        text += &format!("\n  line {}: {name}{}", entry.line, details.unwrap_or_default());
    }
    if total > ROWS_SHOWN {
        text += &format!("\n  and {} more", total - ROWS_SHOWN);
    }
    text
}

/// Describes the outcome and the first transfer of a named row, if they can be read.
async fn details(books: &Books, name: &str) -> Option<String> {
    let receipt = match books.get(&name.parse().ok()?, Some(MIN_TIMEOUT)).await {
        Ok(details) => details.receipt,
        Err(error) => {
            return (error.code() == Some(Code::NoSuchTransaction)).then(|| ", no outcome yet".to_owned());
        }
    };
    let mut text = format!(", {}", Status::from(receipt.outcome).name());
    if let Some(transfer) = receipt.transfers.first() {
        text += &format!(", {} {} from {} to {}", transfer.amount, transfer.ledger, transfer.from, transfer.to);
    }
    if let Some(reference) = &receipt.reference {
        text += &format!(", reference {reference:?}");
    }
    Some(text)
}

pub(super) fn not_started(run_id: &str, status: Status) -> Failure {
    let message = format!("cannot record the rows of the run {run_id}");
    match status {
        Status::Denied => Failure::failed(format!("{message}: denied")).hint(NEEDED_RIGHTS),
        Status::Rejected(reason) => Failure::failed(format!("{message}: {reason}")),
        _ => Failure::unavailable(format!("{message}: a group does not respond"))
            .hint(format!("nothing was sent; repeat the run with --run-id {run_id}")),
    }
}
