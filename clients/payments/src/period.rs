//! The state machines that request the closing of a period, and report on a period.

use std::collections::BTreeMap;
use std::ops::ControlFlow::{self, Break, Continue};

use drachma_protocol::ids::{AccountId, TransferId};
use drachma_protocol::model::{
    Account, Chart, ClosingRequest, GroupBy, Key, LEDGERS_LIMIT, LineKey, LineSums, PeriodFence, Reason, Scan, Status,
    Transaction, UserName, Value,
};
use drachma_protocol::planted::planted;
use drachma_protocol::stream::closing::KeptClosing;
use drachma_protocol::stream::report::{ReportSums, SumsRequest};
use drachma_protocol::time::Date;

use crate::error::{Code, Error};
use crate::question::UNKNOWN;
use crate::report::{Report, ReportRequest};
use crate::view::Ledger;

/// What the driver does next. It routes and retries until it has the [`PeriodAnswer`]. If it gives up, the machine
/// ends, and a new one may begin again. Every read must be linearizable.
#[derive(Clone, Debug, Eq, PartialEq)]
pub enum PeriodQuestion {
    Account(AccountId),
    Keys(Vec<Key>),
    Scan(Scan),
    /// Pause briefly.
    Pause,
    /// Run a [`Reporter`](drachma_protocol::stream::report::Reporter).
    Sums(SumsRequest),
    Transact(Transaction),
}

/// The answer to a [`PeriodQuestion`].
#[derive(Clone, Debug)]
pub enum PeriodAnswer {
    /// The account, if it exists.
    Account(Option<Account>),
    /// The value of each key, in order.
    Keys(Vec<Option<Value>>),
    /// The rows of the scan.
    Scanned(Vec<(Key, Value)>),
    Paused,
    Sums(ReportSums),
    /// The result of the transaction.
    Transacted(Status),
}

/// The next question of a [`PeriodMachine`], or its result.
pub type PeriodStep<T> = ControlFlow<Result<T, Error>, PeriodQuestion>;

/// A [`ClosingRequester`] or a [`ReportMachine`].
pub trait PeriodMachine {
    type Output;

    fn begin(&mut self) -> PeriodStep<Self::Output>;

    /// Takes the answer to the last question.
    fn on_answer(&mut self, answer: PeriodAnswer) -> PeriodStep<Self::Output>;
}

fn refused<T>(code: Code, detail: impl Into<String>) -> PeriodStep<T> {
    Break(Err(Error::refused(code, detail)))
}

fn read_definition<T>(ledger: u32) -> PeriodStep<T> {
    Continue(PeriodQuestion::Account(AccountId::of_ledger(ledger)))
}

fn closed_before(definition: Option<Account>) -> Date {
    definition.map_or(Date(0), |account| account.controls.closed_before)
}

/// The chart in the value of a ledger's key.
///
/// # Errors
/// [`Code::NoSuchChart`] if this version cannot read it.
pub fn stored_chart(value: Option<&Value>) -> Result<Option<Chart>, Error> {
    let unreadable = || Error::refused(Code::NoSuchChart, "the ledger's chart is unreadable; set it again");
    value.map(|value| Chart::from_value(value).ok_or_else(unreadable)).transpose()
}

/// Checks the date of a closing, given the date before which its ledger is closed.
///
/// # Errors
/// [`Code::Invalid`] for a date in the future; [`Code::AlreadyClosed`] for one before the last closing.
pub fn check_closing_date(before: Date, closed: Date, today: Date) -> Result<(), Error> {
    let invalid = |detail| Err(Error::refused(Code::Invalid, detail).at("/before"));
    if before == Date(0) {
        invalid("a closing date must be after 1970-01-01T00:00:00Z")
    } else if before < closed {
        let detail = "the ledger is closed up to a later date already, and a period cannot be opened again";
        Err(Error::refused(Code::AlreadyClosed, detail))
    } else if before > today.max(closed) {
        invalid("the period has not ended yet; close it once this date has passed")
    } else {
        Ok(())
    }
}

/// Submits a closing, after any other of its ledger, and waits until the cluster has finished it. Its result says
/// whether the period was open when it began.
#[derive(Clone, Debug)]
pub struct ClosingRequester {
    request: ClosingRequest,
    today: Date,
    id: TransferId,
    /// The date of the ledger's unfinished closing, as last read.
    unfinished: Option<Date>,
    was_open: bool,
}

impl ClosingRequester {
    /// `by` is the driver's user, `today` its date, and `id` must be random.
    pub fn new(fence: PeriodFence, by: Option<UserName>, today: Date, id: TransferId) -> ClosingRequester {
        let request = ClosingRequest { fence, by, chart: None };
        ClosingRequester { request, today, id, unfinished: None, was_open: false }
    }

    fn on_definition(&mut self, closed: Date) -> PeriodStep<bool> {
        let before = self.request.fence.before;
        if self.was_open && before <= closed {
            return Break(Ok(true));
        }
        if let Err(error) = check_closing_date(before, closed, self.today) {
            return Break(Err(error));
        }
        if before == closed {
            return Break(Ok(false));
        }
        self.was_open = true;
        match self.unfinished {
            Some(other) if other > before => {
                refused(Code::AlreadyClosed, "the ledger is being closed up to a later date")
            }
            Some(_) => Continue(PeriodQuestion::Pause),
            None => {
                self.id = TransferId(self.id.0.wrapping_add(1));
                Continue(PeriodQuestion::Transact(self.request.transaction(self.id)))
            }
        }
    }
}

impl PeriodMachine for ClosingRequester {
    type Output = bool;

    // The keys come before the definition, so that a closing that finishes in between is not missed.
    fn begin(&mut self) -> PeriodStep<bool> {
        let ledger = self.request.fence.ledger;
        Continue(PeriodQuestion::Keys(vec![ClosingRequest::key(ledger), Chart::key(ledger)]))
    }

    fn on_answer(&mut self, answer: PeriodAnswer) -> PeriodStep<bool> {
        let ledger = self.request.fence.ledger;
        match answer {
            PeriodAnswer::Paused => self.begin(),
            PeriodAnswer::Keys(values) => {
                let [stored, chart] = &values[..] else { return Break(Err(UNKNOWN)) };
                let key = ClosingRequest::key(ledger);
                let stored = stored.as_ref().and_then(|value| ClosingRequest::from_entry(&key, value));
                self.unfinished = stored.map(|request| request.fence.before);
                self.request.chart.clone_from(chart);
                read_definition(ledger)
            }
            PeriodAnswer::Account(None) => {
                refused(Code::NoSuchLedger, format!("ledger {ledger} is not defined; define it first"))
            }
            PeriodAnswer::Account(definition) => self.on_definition(closed_before(definition)),
            // After a rejection, the reads were outdated, or the group's clock is behind the driver's.
            PeriodAnswer::Transacted(
                Status::Committed | Status::Rejected(Reason::Condition | Reason::PeriodClosed | Reason::Overflow),
            ) => Continue(PeriodQuestion::Pause),
            PeriodAnswer::Transacted(Status::Rejected(Reason::KeyBytesLimit)) => {
                refused(Code::Invalid, "the group or your share is full: raise [limits] key_bytes")
            }
            PeriodAnswer::Transacted(Status::Rejected(Reason::AccountsLimit)) => {
                let limit = format!("at most {LEDGERS_LIMIT} ledgers can have closed periods");
                refused(Code::Invalid, format!("{limit}; the last eighth is for users with a list of `ledgers`"))
            }
            PeriodAnswer::Transacted(status) => Break(Err(status.into())),
            PeriodAnswer::Scanned(_) | PeriodAnswer::Sums(_) => Break(Err(UNKNOWN)),
        }
    }
}

/// The closing that a scan of [`KeptClosing::first_since`] has found.
///
/// # Errors
/// [`Code::ReportFailed`] if it is unreadable.
pub fn stored_closing(rows: &[(Key, Value)]) -> Result<Option<KeptClosing>, Error> {
    let unreadable = || Error::refused(Code::ReportFailed, "a stored closing is unreadable; a restore recomputes it");
    rows.first().map(|(key, value)| KeptClosing::from_entry(key, value).ok_or_else(unreadable)).transpose()
}

/// Makes a report. A closed period has the chart of the first closing that covers it, and any other the current chart.
///
/// It finds the totals at the period's start and end, each from the nearest totals that are kept with its grouping, and
/// reads only the postings in between. Without such totals, it works backward from the accounts. At most one of its
/// sums reaches beyond the last closing, so the report still shows one cut.
#[derive(Clone, Debug)]
pub struct ReportMachine {
    ledger: Ledger,
    request: ReportRequest,
    /// The ledger's closing date, before anything else was read. A closing during the report does not count, because
    /// the cut may lack an import that came before it.
    closed: Date,
    /// Whether its period is closed, and its chart is a kept one.
    is_final: bool,
    chart: Option<Chart>,
    /// The totals of all postings before each of these dates.
    totals: BTreeMap<Date, Lines>,
    /// The dates for which it has not looked for the nearest closings yet.
    unsearched: Vec<Date>,
    stage: ReportStage,
}

type Lines = BTreeMap<LineKey, LineSums>;

/// The end of a period that has none.
const NO_END: Date = Date(u64::MAX);

/// The answer that a [`ReportMachine`] waits for.
#[derive(Clone, Debug)]
enum ReportStage {
    /// The closing date, the closing with its chart, the current chart, or the sums of the whole report.
    WithoutTotals,
    /// The first closing with this date or a later one.
    ClosingAfter(Date),
    /// The next of the closings that lead up to this date.
    ClosingBefore(Date),
    /// The postings between a date with totals and one without.
    Between { known: Date, wanted: Date },
    /// The closing date, which `Bug::ClosingReadLast` reads after these sums.
    Summed { lines: Lines, has_ended: bool },
}

impl ReportMachine {
    pub fn new(ledger: Ledger, request: ReportRequest) -> ReportMachine {
        ReportMachine {
            ledger,
            request,
            closed: Date(0),
            is_final: false,
            chart: None,
            totals: BTreeMap::new(),
            unsearched: Vec::new(),
            stage: ReportStage::WithoutTotals,
        }
    }

    /// The chart by which it groups, once it has read one.
    pub fn chart(&self) -> Option<&Chart> {
        self.chart.as_ref()
    }

    fn sums(&self) -> Result<SumsRequest, Error> {
        self.request.sums(self.ledger.number, self.chart.as_ref())
    }

    /// The start of the period, unless nothing lies before it.
    fn start(&self) -> Option<Date> {
        self.request.since.filter(|since| *since > Date(0))
    }

    fn end(&self) -> Date {
        self.request.until.unwrap_or(NO_END)
    }

    /// The dates at which it needs totals, in order.
    fn boundaries(&self) -> impl Iterator<Item = Date> + use<> {
        self.start().into_iter().chain([self.end()])
    }

    fn request_closing(&self, since: Date) -> PeriodStep<Report> {
        Continue(PeriodQuestion::Scan(KeptClosing::first_since(self.ledger.number, since)))
    }

    fn without_closing(&mut self) -> Result<PeriodStep<Report>, Error> {
        if !self.request.needs_chart() {
            return self.begin_search(None);
        }
        self.is_final = false;
        Ok(Continue(PeriodQuestion::Keys(vec![Chart::key(self.ledger.number)])))
    }

    fn on_covering_closing(&mut self, closing: &KeptClosing) -> Result<PeriodStep<Report>, Error> {
        if self.request.needs_chart() && closing.chart.is_none() {
            return Ok(self.request_closing(closing.next_date()));
        }
        if planted!(Bug::KeptChartIgnored) {
            return Ok(Continue(PeriodQuestion::Keys(vec![Chart::key(self.ledger.number)])));
        }
        self.chart.clone_from(&closing.chart);
        self.begin_search(Some(closing))
    }

    /// Begins to look for totals, now that the chart is known.
    fn begin_search(&mut self, covering: Option<&KeptClosing>) -> Result<PeriodStep<Report>, Error> {
        let ReportRequest { by, pattern, line, recompute, .. } = &self.request;
        let may_be_kept = matches!(by, GroupBy::Chart | GroupBy::Code) && pattern.is_none() && line.is_none();
        // Otherwise, working backward from the accounts reads no closed period either.
        let reaches_closed_period = self.boundaries().any(|date| date <= self.closed);
        if may_be_kept && reaches_closed_period && !recompute {
            self.unsearched = self.boundaries().map(|date| date.min(self.closed)).collect();
            if let Some(closing) = covering {
                self.take_totals(closing)?;
            }
        }
        self.search()
    }

    fn take_totals(&mut self, closing: &KeptClosing) -> Result<(), Error> {
        if let Some(totals) = closing.totals(&self.sums()?) {
            self.totals.insert(closing.fence.before, totals);
        }
        Ok(())
    }

    /// Looks for the closings around the next date, or else begins to read postings.
    fn search(&mut self) -> Result<PeriodStep<Report>, Error> {
        while let Some(date) = self.unsearched.pop() {
            if !self.totals.contains_key(&date) {
                self.stage = ReportStage::ClosingAfter(date);
                return Ok(self.request_closing(date));
            }
        }
        if self.totals.is_empty() || self.is_period_alone_cheaper() {
            return Ok(Continue(PeriodQuestion::Sums(self.sums()?)));
        }
        self.request_missing_totals(false)
    }

    /// Takes a closing that was found for a date. `has_looked_back` says whether the scan began before that date.
    fn on_nearby_closing(
        &mut self,
        rows: &[(Key, Value)],
        date: Date,
        has_looked_back: bool,
    ) -> Result<PeriodStep<Report>, Error> {
        let Some(closing) = stored_closing(rows)? else { return self.search() };
        self.take_totals(&closing)?;
        let found = closing.fence.before;
        let scan = if found < date {
            KeptClosing::first_since(self.ledger.number, closing.next_date())
        } else if found > date && !has_looked_back {
            KeptClosing::first_nearer(self.ledger.number, date, found)
        } else {
            return self.search();
        };
        self.stage = ReportStage::ClosingBefore(date);
        Ok(Continue(PeriodQuestion::Scan(scan)))
    }

    /// The nearest date with totals.
    fn nearest(&self, date: Date) -> Date {
        self.totals.keys().copied().min_by_key(|known| known.0.abs_diff(date.0)).unwrap_or_default()
    }

    /// Whether it needs no balances, and its period is shorter than the distances from the nearest totals.
    fn is_period_alone_cheaper(&self) -> bool {
        let Some(start) = self.start() else { return false };
        let distances =
            self.boundaries().map(|date| self.nearest(date).0.abs_diff(date.0)).fold(0, u64::saturating_add);
        !self.request.balances && self.end().0.abs_diff(start.0) < distances
    }

    /// Requests the postings that lead to the next missing totals, or else finishes.
    fn request_missing_totals(&mut self, has_ended: bool) -> Result<PeriodStep<Report>, Error> {
        if let Some(wanted) = self.boundaries().find(|date| !self.totals.contains_key(date)) {
            let known = self.nearest(wanted);
            self.stage = ReportStage::Between { known, wanted };
            let since = Some(known.min(wanted));
            let until = Some(known.max(wanted)).filter(|until| *until != NO_END);
            return Ok(Continue(PeriodQuestion::Sums(SumsRequest { since, until, balances: false, ..self.sums()? })));
        }
        let opening = self.start().map(|start| self.totals[&start].clone()).unwrap_or_default();
        let mut lines = subtract(self.totals[&self.end()].clone(), &opening)?;
        for (key, sums) in opening {
            lines.entry(key).or_default().before = sums.during;
        }
        Ok(self.on_lines(lines, has_ended))
    }

    fn on_lines(&mut self, lines: Lines, has_ended: bool) -> PeriodStep<Report> {
        if planted!(Bug::ClosingReadLast) {
            self.stage = ReportStage::Summed { lines, has_ended };
            return read_definition(self.ledger.number);
        }
        self.finish(lines, has_ended)
    }

    fn finish(&self, lines: Lines, has_ended: bool) -> PeriodStep<Report> {
        // The current chart can still change, and with it the figures of a period that has ended.
        let complete = self.is_final || (has_ended && !self.request.needs_chart());
        Break(Ok(Report::of(self.ledger.clone(), &self.request, self.chart.as_ref(), lines, complete)))
    }

    fn advance(&mut self, answer: PeriodAnswer) -> Result<PeriodStep<Report>, Error> {
        match (std::mem::replace(&mut self.stage, ReportStage::WithoutTotals), answer) {
            (stage, PeriodAnswer::Account(definition)) => {
                self.closed = closed_before(definition);
                self.is_final = self.closed > Date(0) && self.end() <= self.closed;
                match stage {
                    ReportStage::Summed { lines, has_ended } => Ok(self.finish(lines, has_ended)),
                    _ if self.is_final => Ok(self.request_closing(self.end())),
                    _ => self.without_closing(),
                }
            }
            (ReportStage::WithoutTotals, PeriodAnswer::Scanned(rows)) => match stored_closing(&rows)? {
                Some(closing) => self.on_covering_closing(&closing),
                None => self.without_closing(),
            },
            (ReportStage::WithoutTotals, PeriodAnswer::Keys(values)) => {
                self.chart = stored_chart(values.iter().flatten().next())?;
                self.begin_search(None)
            }
            (ReportStage::WithoutTotals, PeriodAnswer::Sums(summed)) => {
                Ok(self.on_lines(summed.lines, summed.is_complete))
            }
            (ReportStage::ClosingAfter(date), PeriodAnswer::Scanned(rows)) => {
                self.on_nearby_closing(&rows, date, false)
            }
            (ReportStage::ClosingBefore(date), PeriodAnswer::Scanned(rows)) => {
                self.on_nearby_closing(&rows, date, true)
            }
            (ReportStage::Between { known, wanted }, PeriodAnswer::Sums(between)) => {
                let mut totals = self.totals[&known].clone();
                if known < wanted {
                    for (key, sums) in between.lines {
                        *totals.entry(key).or_default() += sums;
                    }
                } else {
                    totals = subtract(totals, &between.lines)?;
                }
                self.totals.insert(wanted, totals);
                self.request_missing_totals(between.is_complete)
            }
            _ => Err(UNKNOWN),
        }
    }
}

/// Kept totals without some of their postings.
fn subtract(mut totals: Lines, part: &Lines) -> Result<Lines, Error> {
    let contradiction =
        || Error::refused(Code::ReportFailed, "the totals of a closing lack postings; run `drachma cluster audit`");
    for (key, sums) in part {
        let line = totals.entry(key.clone()).or_default();
        line.during = line.during.checked_sub(sums.during).ok_or_else(contradiction)?;
        line.closing_entries = line.closing_entries.checked_sub(sums.closing_entries).ok_or_else(contradiction)?;
    }
    Ok(totals)
}

impl PeriodMachine for ReportMachine {
    type Output = Report;

    fn begin(&mut self) -> PeriodStep<Report> {
        let has_dates = self.start().is_some() || self.request.until.is_some();
        if has_dates && self.ledger.name.is_some() {
            return read_definition(self.ledger.number);
        }
        self.without_closing().unwrap_or_else(|error| Break(Err(error)))
    }

    fn on_answer(&mut self, answer: PeriodAnswer) -> PeriodStep<Report> {
        self.advance(answer).unwrap_or_else(|error| Break(Err(error)))
    }
}
