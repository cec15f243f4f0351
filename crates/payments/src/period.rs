//! The state machines that request the closing of a period, and report on a period.

use std::collections::BTreeMap;
use std::ops::ControlFlow::{self, Break, Continue};

use drachma_types::ids::{AccountId, TransferId};
use drachma_types::model::{
    Account, Chart, ClosingRequest, Key, LEDGERS_LIMIT, LineKey, LineSums, PeriodFence, Reason, Scan, Status,
    Transaction, UserName, Value,
};
use drachma_types::planted::{Bug, is_planted};
use drachma_types::stream::closing::KeptClosing;
use drachma_types::stream::report::{ReportSums, SumsRequest};
use drachma_types::time::Date;

use crate::error::{Code, Error};
use crate::question::UNKNOWN;
use crate::report::{Report, ReportRequest};
use crate::view::Ledger;

/// What the driver does next. It routes and retries until it has the [`PeriodAnswer`]. If it gives up, the machine
/// ends, and a new one may begin again. Every read must be linearizable.
#[derive(Clone, Debug, Eq, PartialEq)]
pub enum PeriodQuestion {
    /// Read an account.
    Account(AccountId),
    /// Read keys.
    Keys(Vec<Key>),
    /// Scan keys.
    Scan(Scan),
    /// Pause briefly.
    Pause,
    /// Run a [`Reporter`](drachma_types::stream::report::Reporter).
    Sums(SumsRequest),
    /// Send a transaction.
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
    /// The pause is over.
    Paused,
    /// The sums.
    Sums(ReportSums),
    /// The result of the transaction.
    Transacted(Status),
}

/// The next question of a [`PeriodMachine`], or its result.
pub type PeriodStep<T> = ControlFlow<Result<T, Error>, PeriodQuestion>;

/// A [`ClosingRequester`] or a [`ReportMachine`].
pub trait PeriodMachine {
    /// Its result.
    type Output;

    /// The first step.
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
                refused(Code::Invalid, format!("at most {LEDGERS_LIMIT} ledgers can have closed periods"))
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

/// Makes a report. For a closed period, it takes the chart of the first closing that covers the period, and works
/// backward from that closing's totals. Otherwise it takes the current chart, and works backward from the accounts.
#[derive(Clone, Debug)]
pub struct ReportMachine {
    ledger: Ledger,
    request: ReportRequest,
    /// Whether its period was closed before anything else was read, and its chart is a kept one. A closing during the
    /// report does not count, because the cut may lack an import that came before it.
    is_final: bool,
    chart: Option<Chart>,
    stage: ReportStage,
}

type Lines = BTreeMap<LineKey, LineSums>;

/// What a [`ReportMachine`] waits for.
#[derive(Clone, Debug)]
enum ReportStage {
    /// The closing date, a closing, the current chart, or the sums of the whole report.
    WithoutTotals,
    /// The postings between the period's end and the closing with these totals.
    AfterPeriod(Lines),
    /// The closing at the period's start, or else the period's postings. It has the totals at the period's end.
    InPeriod(Lines),
    /// The closing date, which [`Bug::ClosingReadLast`] reads after these sums.
    Summed(ReportSums),
}

impl ReportMachine {
    /// A report on a ledger.
    pub fn new(ledger: Ledger, request: ReportRequest) -> ReportMachine {
        ReportMachine { ledger, request, is_final: false, chart: None, stage: ReportStage::WithoutTotals }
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

    fn request_closing(&self, since: Date) -> PeriodStep<Report> {
        Continue(PeriodQuestion::Scan(KeptClosing::first_since(self.ledger.number, since)))
    }

    fn without_closing(&mut self) -> Result<PeriodStep<Report>, Error> {
        if !self.request.needs_chart() {
            return Ok(Continue(PeriodQuestion::Sums(self.sums()?)));
        }
        self.is_final = false;
        Ok(Continue(PeriodQuestion::Keys(vec![Chart::key(self.ledger.number)])))
    }

    fn on_closing(&mut self, closing: &KeptClosing) -> Result<PeriodStep<Report>, Error> {
        if self.request.needs_chart() && closing.chart.is_none() {
            return Ok(self.request_closing(closing.next_date()));
        }
        if is_planted(Bug::KeptChartIgnored) {
            return Ok(Continue(PeriodQuestion::Keys(vec![Chart::key(self.ledger.number)])));
        }
        self.chart.clone_from(&closing.chart);
        let sums = self.sums()?;
        let closed = Some(closing.fence.before);
        let needs_earlier_postings = sums.balances || self.start().is_none();
        let totals = if self.request.recompute { None } else { closing.totals(&sums) };
        Ok(match totals {
            Some(totals) if sums.until == closed => self.on_totals_at_end(totals),
            Some(totals) if needs_earlier_postings => {
                self.stage = ReportStage::AfterPeriod(totals);
                Continue(PeriodQuestion::Sums(SumsRequest {
                    since: sums.until,
                    until: closed,
                    balances: false,
                    ..sums
                }))
            }
            _ => Continue(PeriodQuestion::Sums(sums)),
        })
    }

    fn on_totals_at_end(&mut self, end: Lines) -> PeriodStep<Report> {
        let Some(start) = self.start() else { return self.finish(end, false) };
        self.stage = ReportStage::InPeriod(end);
        self.request_closing(start)
    }

    /// Finishes with the sums of the period, and the totals at its start.
    fn finish_with_opening(&self, mut period: Lines, start: Lines) -> PeriodStep<Report> {
        for (key, sums) in start {
            period.entry(key).or_default().before = sums.during;
        }
        self.finish(period, false)
    }

    fn finish(&self, lines: Lines, has_ended: bool) -> PeriodStep<Report> {
        // The current chart can still change, and with it the figures of a period that has ended.
        let complete = self.is_final || (has_ended && !self.request.needs_chart());
        Break(Ok(Report::of(self.ledger.clone(), &self.request, self.chart.as_ref(), lines, complete)))
    }

    fn advance(&mut self, answer: PeriodAnswer) -> Result<PeriodStep<Report>, Error> {
        Ok(match (std::mem::replace(&mut self.stage, ReportStage::WithoutTotals), answer) {
            (stage, PeriodAnswer::Account(definition)) => {
                let closed = closed_before(definition);
                let until = self.request.until.unwrap_or(Date(u64::MAX));
                self.is_final = closed > Date(0) && until <= closed;
                match stage {
                    ReportStage::Summed(summed) => self.finish(summed.lines, summed.is_complete),
                    _ if self.is_final => self.request_closing(until),
                    _ => self.without_closing()?,
                }
            }
            (ReportStage::AfterPeriod(totals), PeriodAnswer::Sums(later)) => {
                self.on_totals_at_end(subtract(totals, &later.lines)?)
            }
            (ReportStage::InPeriod(end), PeriodAnswer::Scanned(rows)) => {
                let sums = self.sums()?;
                if let Some(closing) = stored_closing(&rows)?
                    && sums.since == Some(closing.fence.before)
                    && let Some(start) = closing.totals(&sums)
                {
                    return Ok(self.finish_with_opening(subtract(end, &start)?, start));
                }
                self.stage = ReportStage::InPeriod(end);
                Continue(PeriodQuestion::Sums(SumsRequest { balances: false, ..sums }))
            }
            (ReportStage::InPeriod(end), PeriodAnswer::Sums(period)) => {
                let start = subtract(end, &period.lines)?;
                self.finish_with_opening(period.lines, start)
            }
            (_, PeriodAnswer::Scanned(rows)) => match stored_closing(&rows)? {
                Some(closing) => self.on_closing(&closing)?,
                None => self.without_closing()?,
            },
            (ReportStage::WithoutTotals, PeriodAnswer::Keys(values)) => {
                self.chart = stored_chart(values.iter().flatten().next())?;
                Continue(PeriodQuestion::Sums(self.sums()?))
            }
            (_, PeriodAnswer::Sums(summed)) if is_planted(Bug::ClosingReadLast) => {
                self.stage = ReportStage::Summed(summed);
                read_definition(self.ledger.number)
            }
            (_, PeriodAnswer::Sums(summed)) => self.finish(summed.lines, summed.is_complete),
            _ => return Err(UNKNOWN),
        })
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
        let may_be_closed = self.request.until.is_some() && self.ledger.name.is_some();
        if may_be_closed {
            return read_definition(self.ledger.number);
        }
        self.without_closing().unwrap_or_else(|error| Break(Err(error)))
    }

    fn on_answer(&mut self, answer: PeriodAnswer) -> PeriodStep<Report> {
        self.advance(answer).unwrap_or_else(|error| Break(Err(error)))
    }
}
