//! The state machines that close a period, keep its totals, and report on it.
//!
//! A closing first sets a *fence* in every group, which rejects new transfers dated in the period.
//! `docs/internals/payments.md#closing-a-period` says why each step is needed.

use std::collections::BTreeMap;
use std::ops::ControlFlow::{self, Break, Continue};

use drachma_types::ids::{AccountId, TransferId};
use drachma_types::message::cut::{CutAnswer, CutRequest, FenceRefusal, cut_after};
use drachma_types::model::{
    Account, Chart, ClosingTotals, GroupBy, Key, LEDGERS_LIMIT, LineKey, LineSums, Operation, PeriodFence, Put, Reason,
    Status, Transaction, Turnover, Value,
};
use drachma_types::planted::{Bug, is_planted, planted};
use drachma_types::stream::report::{ReportSums, SumsRequest};
use drachma_types::time::{Date, DateBasis, Moment, Timestamp};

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
    /// Ask the leader of every group that has shards.
    Leaders(CutRequest),
    /// Pause, and get a newer shard map.
    Remap,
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
    /// The answers of the leaders; none after `Moved`.
    Leaders(Vec<CutAnswer>),
    /// The driver has the newer map.
    Remapped,
    /// The sums.
    Sums(ReportSums),
    /// The result of the transaction.
    Transacted(Status),
}

/// The next question of a [`PeriodMachine`], or its result.
pub type PeriodStep<T> = ControlFlow<Result<T, Error>, PeriodQuestion>;

/// A [`PeriodCloser`], a [`TotalsWriter`] or a [`ReportMachine`].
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
/// [`Code::NoSuchChart`] if a manager has written something else there.
pub fn stored_chart(value: Option<&Value>) -> Result<Option<Chart>, Error> {
    let unreadable = || Error::refused(Code::NoSuchChart, "the ledger's chart is unreadable; set it again");
    value.map(|value| Chart::from_value(value).ok_or_else(unreadable)).transpose()
}

/// Closes a ledger's periods before a date. Its result says whether they were open when it began.
#[derive(Clone, Debug)]
pub struct PeriodCloser {
    shards: usize,
    fence: PeriodFence,
    today: Date,
    id: TransferId,
    stage: Stage,
}

/// A fence cannot be undone, so the stages before it look for everything that would make a later one fail.
#[derive(Clone, Copy, Debug)]
enum Stage {
    /// Checks that the ledger is defined, and that the user may send its transactions.
    Ledger,
    /// Asks all groups whether they would take a fence from this user.
    Probe,
    /// Reads the ledger's current closing date.
    Definition,
    /// Waits until the date has come in all groups.
    Ended,
    /// Sets the fence in all groups.
    Fence,
    /// Waits until every vote below this timestamp is decided, because a transaction that was prepared before the fence
    /// may still post into the period.
    Drain(Timestamp),
    /// Advances all groups to this timestamp, so that the closing follows those decisions in the stream.
    Advance(Timestamp),
    /// Commits the transaction that records the closing.
    Record,
}

impl PeriodCloser {
    /// A closing in a cluster with this many shards. `today` is the driver's date, and `id` must be new.
    pub fn new(shards: usize, ledger: u32, before: Date, today: Date, id: TransferId) -> PeriodCloser {
        PeriodCloser { shards, fence: PeriodFence { ledger, before }, today, id, stage: Stage::Ledger }
    }

    fn enter(&mut self, stage: Stage) -> PeriodStep<bool> {
        self.stage = stage;
        let PeriodFence { ledger, before } = self.fence;
        let reach = |moment| PeriodQuestion::Leaders(CutRequest::Reach(moment));
        Continue(match stage {
            Stage::Ledger => {
                // The id is inverted, so that `id` itself stays free for the record of the closing.
                PeriodQuestion::Transact(Transaction::of_ledger(TransferId(!self.id.0), ledger, Vec::new()))
            }
            Stage::Probe => PeriodQuestion::Leaders(CutRequest::Fence(PeriodFence { ledger, before: Date(0) })),
            Stage::Definition => return read_definition(ledger),
            Stage::Ended => reach(Moment { date: before, ..Moment::default() }),
            Stage::Fence => PeriodQuestion::Leaders(CutRequest::Fence(self.fence)),
            Stage::Drain(timestamp) | Stage::Advance(timestamp) => reach(Moment { timestamp, ..Moment::default() }),
            Stage::Record => PeriodQuestion::Transact(self.fence.record(self.id)),
        })
    }

    fn on_definition(&mut self, closed: Date) -> PeriodStep<bool> {
        let invalid = |detail| Break(Err(Error::refused(Code::Invalid, detail).at("/before")));
        match self.fence.before {
            Date(0) => invalid("a closing date must be after 1970-01-01T00:00:00Z"),
            before if before == closed => Break(Ok(false)),
            before if before < closed => already_closed(),
            before if before > self.today => {
                invalid("the period has not ended yet; close it once this date has passed")
            }
            _ => self.enter(Stage::Ended),
        }
    }

    /// The answers count only if they cover every shard and account once.
    fn on_leaders(&mut self, answers: Vec<CutAnswer>) -> PeriodStep<bool> {
        let mut positions = Vec::new();
        for answer in answers {
            match answer {
                CutAnswer::Now(position) => positions.push(position),
                CutAnswer::Unfenced(FenceRefusal::Full) => {
                    return refused(Code::Invalid, format!("at most {LEDGERS_LIMIT} ledgers can have closed periods"));
                }
                _ => return Break(Err(UNKNOWN)),
            }
        }
        let Some(cut) = cut_after(positions.iter(), self.shards) else { return Continue(PeriodQuestion::Remap) };
        self.enter(match self.stage {
            Stage::Probe => Stage::Definition,
            Stage::Ended => Stage::Fence,
            Stage::Fence => planted!(Bug::RecordedUndrained => Stage::Record, else Stage::Drain(cut)),
            Stage::Drain(_) => Stage::Advance(cut),
            Stage::Advance(_) => Stage::Record,
            Stage::Ledger | Stage::Definition | Stage::Record => return Break(Err(UNKNOWN)),
        })
    }
}

fn already_closed() -> PeriodStep<bool> {
    refused(Code::AlreadyClosed, "the ledger is closed up to a later date already, and a period cannot be opened again")
}

impl PeriodMachine for PeriodCloser {
    type Output = bool;

    fn begin(&mut self) -> PeriodStep<bool> {
        self.enter(Stage::Ledger)
    }

    fn on_answer(&mut self, answer: PeriodAnswer) -> PeriodStep<bool> {
        match (self.stage, answer) {
            (stage, PeriodAnswer::Remapped) => self.enter(stage),
            (_, PeriodAnswer::Leaders(answers)) => self.on_leaders(answers),
            (Stage::Definition, PeriodAnswer::Account(definition)) => self.on_definition(closed_before(definition)),
            (Stage::Ledger, PeriodAnswer::Transacted(Status::Committed)) => self.enter(Stage::Probe),
            (Stage::Record, PeriodAnswer::Transacted(Status::Committed)) => Break(Ok(true)),
            (_, PeriodAnswer::Transacted(Status::Rejected(Reason::PeriodClosed))) => already_closed(),
            (_, PeriodAnswer::Transacted(Status::Rejected(Reason::NoSuchAccount))) => {
                refused(Code::NoSuchLedger, format!("ledger {} is not defined; define it first", self.fence.ledger))
            }
            (_, PeriodAnswer::Transacted(status)) => Break(Err(status.into())),
            _ => Break(Err(UNKNOWN)),
        }
    }
}

/// Computes and stores the totals of a ledger's chart at its closing date. The result is false if the ledger has no
/// chart or no closed period.
#[derive(Clone, Debug)]
pub struct TotalsWriter {
    closing: PeriodFence,
    id: TransferId,
    key: Option<Key>,
}

impl TotalsWriter {
    /// `id` must be new.
    pub fn new(ledger: u32, id: TransferId) -> TotalsWriter {
        TotalsWriter { closing: PeriodFence { ledger, before: Date(0) }, id, key: None }
    }

    fn on_chart(&mut self, value: Option<&Value>) -> Result<PeriodStep<bool>, Error> {
        let Some(chart) = stored_chart(value)? else { return Ok(Break(Ok(false))) };
        let until = Some(self.closing.before);
        let dates = DateBasis::Effective;
        let request = ReportRequest { until, dates, ..ReportRequest::new(GroupBy::Chart) };
        let sums = request.sums(self.closing.ledger, Some(&chart))?;
        self.key = Some(ClosingTotals::key(self.closing, &sums.grouping.chart));
        Ok(Continue(PeriodQuestion::Sums(sums)))
    }
}

impl PeriodMachine for TotalsWriter {
    type Output = bool;

    fn begin(&mut self) -> PeriodStep<bool> {
        read_definition(self.closing.ledger)
    }

    fn on_answer(&mut self, answer: PeriodAnswer) -> PeriodStep<bool> {
        match answer {
            PeriodAnswer::Account(definition) => match closed_before(definition) {
                Date(0) => Break(Ok(false)),
                before => {
                    self.closing.before = before;
                    Continue(PeriodQuestion::Keys(vec![Chart::key(self.closing.ledger)]))
                }
            },
            PeriodAnswer::Keys(values) => {
                self.on_chart(values.iter().flatten().next()).unwrap_or_else(|error| Break(Err(error)))
            }
            PeriodAnswer::Sums(summed) => {
                let totals = ClosingTotals(summed.lines.into_iter().map(|(key, sums)| (key, sums.during)).collect());
                let Some((key, value)) = self.key.take().zip(totals.to_value()) else { return Break(Err(UNKNOWN)) };
                let put = vec![Operation::Put(Put { key, value })];
                Continue(PeriodQuestion::Transact(Transaction::of_ledger(self.id, self.closing.ledger, put)))
            }
            PeriodAnswer::Transacted(Status::Committed) => Break(Ok(true)),
            PeriodAnswer::Transacted(Status::Rejected(Reason::KeyBytesLimit)) => {
                refused(Code::Invalid, "the group or your share is full: raise [limits] key_bytes")
            }
            PeriodAnswer::Transacted(status) => Break(Err(status.into())),
            _ => Break(Err(UNKNOWN)),
        }
    }
}

/// Makes a report: from closing totals if it begins and ends at closings, and otherwise from the accounts and postings.
#[derive(Clone, Debug)]
pub struct ReportMachine {
    ledger: Ledger,
    request: ReportRequest,
    /// Whether its period was closed before anything else was read. A closing during the report does not count, because
    /// the cut may lack an import that came before it.
    is_closed: bool,
    chart: Option<Chart>,
    /// What to ask for if the closing totals, which are being read, are missing.
    fallback: Option<SumsRequest>,
    /// Its sums, while [`Bug::ClosingReadLast`] reads the closing date.
    early: Option<ReportSums>,
}

impl ReportMachine {
    /// A report on a ledger.
    pub fn new(ledger: Ledger, request: ReportRequest) -> ReportMachine {
        ReportMachine { ledger, request, is_closed: false, chart: None, fallback: None, early: None }
    }

    fn request_chart(&mut self) -> PeriodStep<Report> {
        if self.request.needs_chart() {
            Continue(PeriodQuestion::Keys(vec![Chart::key(self.ledger.number)]))
        } else {
            self.request_sums()
        }
    }

    fn request_sums(&mut self) -> PeriodStep<Report> {
        let sums = match self.request.sums(self.ledger.number, self.chart.as_ref()) {
            Ok(sums) => sums,
            Err(error) => return Break(Err(error)),
        };
        let may_be_kept = self.is_closed && self.request.by == GroupBy::Chart && sums.grouping.selects_all();
        if !may_be_kept || self.request.recompute {
            return Continue(PeriodQuestion::Sums(sums));
        }
        let dates = sums.until.into_iter().chain(sums.since.filter(|since| *since > Date(0)));
        let key = |before| ClosingTotals::key(PeriodFence { ledger: sums.ledger, before }, &sums.grouping.chart);
        let keys = dates.map(key).collect();
        self.fallback = Some(sums);
        Continue(PeriodQuestion::Keys(keys))
    }

    fn finish(&self, lines: BTreeMap<LineKey, LineSums>, has_ended: bool) -> PeriodStep<Report> {
        let complete = has_ended || self.is_closed;
        Break(Ok(Report::of(self.ledger.clone(), &self.request, self.chart.as_ref(), lines, complete)))
    }
}

/// The sums of a period, from the totals at its end and perhaps at its start; `None` if they are missing or contradict
/// each other.
fn sums_between(values: &[Option<Value>], lines: usize) -> Option<BTreeMap<LineKey, LineSums>> {
    let mut totals = values.iter().map(|value| ClosingTotals::from_value(value.as_ref()?, lines));
    let ClosingTotals(end) = totals.next()??;
    let ClosingTotals(start) = totals.next().unwrap_or(Some(ClosingTotals::default()))?;
    let of_line = |(key, during)| (key, LineSums { before: Turnover::default(), during });
    let mut sums: BTreeMap<_, _> = end.into_iter().map(of_line).collect();
    for (key, before) in start {
        let line = sums
            .get_mut(&key)
            .filter(|line| line.during.debits >= before.debits && line.during.credits >= before.credits)?;
        line.during -= before;
        line.before = before;
    }
    Some(sums)
}

impl PeriodMachine for ReportMachine {
    type Output = Report;

    fn begin(&mut self) -> PeriodStep<Report> {
        let ReportRequest { dates, until, .. } = self.request;
        let may_be_closed = dates == DateBasis::Effective && until.is_some() && self.ledger.name.is_some();
        if may_be_closed { read_definition(self.ledger.number) } else { self.request_chart() }
    }

    fn on_answer(&mut self, answer: PeriodAnswer) -> PeriodStep<Report> {
        match (answer, self.fallback.take()) {
            (PeriodAnswer::Account(definition), _) => {
                let closed = closed_before(definition);
                self.is_closed = closed > Date(0) && self.request.until.is_some_and(|until| until <= closed);
                match self.early.take() {
                    Some(summed) => self.finish(summed.lines, summed.is_complete),
                    None => self.request_chart(),
                }
            }
            (PeriodAnswer::Keys(values), Some(sums)) => match sums_between(&values, sums.grouping.chart.len()) {
                Some(lines) => self.finish(lines, false),
                None => Continue(PeriodQuestion::Sums(sums)),
            },
            (PeriodAnswer::Keys(values), None) => match stored_chart(values.iter().flatten().next()) {
                Ok(chart) => {
                    self.chart = chart;
                    self.request_sums()
                }
                Err(error) => Break(Err(error)),
            },
            (PeriodAnswer::Sums(summed), _) if is_planted(Bug::ClosingReadLast) => {
                self.early = Some(summed);
                read_definition(self.ledger.number)
            }
            (PeriodAnswer::Sums(summed), _) => self.finish(summed.lines, summed.is_complete),
            _ => Break(Err(UNKNOWN)),
        }
    }
}
