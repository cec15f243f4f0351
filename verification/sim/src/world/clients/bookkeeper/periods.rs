//! Closes periods of the shop's ledger and reports on them, with the state machines of the client library.
//!
//! The shop books around the end of a period while it is being closed, and now and then afterwards. A second job
//! reports on the same period meanwhile. Any job may be killed halfway. No client helps an accepted closing along, and
//! the next one waits for it. So the closing after the healing only succeeds if the cluster has finished all others. A
//! restored cluster only reports.

use std::collections::VecDeque;
use std::ops::ControlFlow::{Break, Continue};

use drachma_payments::{
    ClosingRequester, Code, PeriodAnswer, PeriodMachine, PeriodQuestion, PeriodStep, ReportMachine, ReportRequest,
};
use drachma_protocol::ids::{GroupId, TransferId};
use drachma_protocol::message::client::{Call, QueryCall, ReadCall, Response};
use drachma_protocol::message::command::{ClientCommand, CommandKind};
use drachma_protocol::model::{
    AccountSelector, AccountType, Chart, ChartLine, GroupBy, LedgerDefinition, Operation, PeriodFence, Reply,
    Transaction, TransferResult,
};
use drachma_protocol::rng::Rng;
use drachma_protocol::stream::report::{self, ReportError, Reporter};
use drachma_protocol::time::{Date, DateBasis};
use drachma_protocol::wire::codec::to_vec;

use super::{Bookkeeper, Job, Machine, NextStep, OWNER, report_calls, rights};
use crate::clock::EPOCH;
use crate::draw::{exponential, pick};
use crate::history::{BooksRead, ClosingRecord};
use crate::shop::{self, LEDGER, ShopAlarm};
use crate::world::clients;
use crate::world::clients::follower::DEADLINE;
use crate::world::cluster::Cluster;
use crate::world::cluster::shards::ShardTracker;
use crate::world::context::Context;
use crate::world::events::Event;

/// Indexes into the bookkeeper's jobs: the current task of the agenda, and the report that runs during a closing.
const MAIN_JOB: usize = 1;
const CONCURRENT_JOB: usize = 2;
/// The mean time between two turns, in microseconds.
const TURN: u64 = 30_000;

/// What is left to do.
#[derive(Default)]
pub(crate) struct Agenda {
    tasks: VecDeque<Task>,
    /// When the next tasks are drawn.
    due: Option<u64>,
    /// Whether the last tasks, those after the healing, have been drawn.
    is_last: bool,
}

#[derive(Clone, Copy, Debug)]
enum Task {
    Define,
    Chart,
    Close(Date),
    Report(Date),
}

pub(crate) struct Period {
    work: TaskState,
    question: PeriodQuestion,
    /// Answers [`PeriodQuestion::Sums`].
    reporter: Option<Reporter>,
    /// Whether its sums are held back until the concurrent closing has ended, so that the report straddles the closing.
    is_slow: bool,
    withheld: Option<PeriodAnswer>,
}

enum TaskState {
    Send,
    /// With its index in the history.
    Close(Box<ClosingRequester>, usize),
    Report(Box<ReportMachine>, ReportRequest),
}

impl Bookkeeper {
    /// The task that the healed cluster has not answered yet.
    pub(crate) fn pending_closing(&self, ctx: &Context<'_>) -> Option<String> {
        let agenda = &self.agenda;
        let job = &self.jobs[MAIN_JOB];
        let is_busy = !agenda.is_last || !agenda.tasks.is_empty() || job.is_some();
        let open = job.iter().flat_map(|job| &job.calls).find(|(.., answer)| answer.is_none());
        (is_busy && ctx.swarm.controls.is_some())
            .then(|| format!("the month-end waits at {open:?}, before {:?}", agenda.tasks))
    }

    /// Draws the next month-end when it is due, and continues its tasks.
    pub(crate) fn on_period_turn(&mut self, ctx: &mut Context<'_>, cluster: &mut Cluster) {
        let now = ctx.now;
        let is_healed = ctx.healed;
        let Some(mean) = ctx.swarm.controls.filter(|_| !is_healed || self.pending_closing(ctx).is_some()) else {
            return;
        };
        let mut rng = self.rng.fork();
        ctx.schedule_in(1 + ctx.swarm.slowness.polling_pause() + exponential(&mut rng, TURN), Event::Periods);
        let Self { agenda, jobs, .. } = self;
        // Until the first closing, every effective date is open, so other bugs of imports can show.
        let due = *agenda.due.get_or_insert_with(|| now + rng.below(8 * mean));
        let is_killed = jobs[MAIN_JOB].take_if(|job| !job.is_last && (job.is_overdue(ctx) || rng.chance(1))).is_some();
        if is_killed {
            agenda.tasks.clear();
        }
        jobs[CONCURRENT_JOB].take_if(|job| job.is_overdue(ctx));
        let is_idle = jobs[MAIN_JOB].is_none() && agenda.tasks.is_empty();
        let is_due = if is_healed { !agenda.is_last } else { is_idle && now >= due };
        if is_due {
            let tasks = draw_tasks(ctx, &mut rng);
            let due = Some(now + exponential(&mut rng, mean));
            self.agenda = Agenda { tasks, due, is_last: is_healed };
        }
        if self.jobs[MAIN_JOB].is_none()
            && let Some(task) = self.agenda.tasks.pop_front()
        {
            self.jobs[MAIN_JOB] = Some(begin(ctx, &mut rng, task, false));
            if let Task::Close(before) = task
                && !is_healed
            {
                let is_slow = rng.chance(60);
                self.jobs[CONCURRENT_JOB] = Some(begin(ctx, &mut rng, Task::Report(before), is_slow));
                for _ in 0..3 {
                    import(ctx, &mut rng);
                }
            }
        }
        if rng.chance(if self.is_closing() { 25 } else { 1 }) {
            import(ctx, &mut rng);
        }
        self.resume(ctx, cluster, &mut rng, CONCURRENT_JOB);
        self.resume(ctx, cluster, &mut rng, MAIN_JOB);
    }

    fn is_closing(&self) -> bool {
        let job = self.jobs[MAIN_JOB].as_ref();
        job.is_some_and(
            |job| matches!(&job.machine, Machine::Period(period) if matches!(period.work, TaskState::Close(..))),
        )
    }
}

impl Period {
    /// Takes the responses to its calls; without any, it asks its question again.
    pub(crate) fn step(
        &mut self,
        ctx: &Context<'_>,
        shards: &ShardTracker,
        bookkeeper: &Bookkeeper,
        groups: &[GroupId],
        responses: Option<Vec<Option<Response>>>,
    ) -> Result<NextStep, String> {
        let answer = match (responses, &mut self.reporter) {
            (None, _) => match self.withheld.take() {
                Some(answer) => answer,
                None if self.question == PeriodQuestion::Pause => PeriodAnswer::Paused,
                None => return Ok(self.ask(ctx, shards, groups)),
            },
            (Some(responses), Some(reporter)) => match reporter.on_answers(responses) {
                Ok(report::ReporterStep::Ask(questions)) => return Ok(report_calls(questions)),
                Ok(report::ReporterStep::Summed(sums)) => PeriodAnswer::Sums(sums),
                Ok(report::ReporterStep::Remap) => return Ok(NextStep::Begin),
                Err(ReportError::NoMemory(_)) if ctx.swarm.shape.lacks_memory > 0 => return Ok(NextStep::Begin),
                other => return Err(format!("{:?} ends with {other:?}", self.question)),
            },
            (Some(responses), None) => match self.read(&responses.into_iter().flatten().collect::<Vec<_>>()) {
                Some(answer) => answer,
                None => return Ok(NextStep::Begin),
            },
        };
        if self.is_slow && matches!(answer, PeriodAnswer::Sums(_)) && bookkeeper.is_closing() {
            self.withheld = Some(answer);
            return Ok(NextStep::Begin);
        }
        match self.pass_on(ctx, answer) {
            Continue(question) => {
                self.question = question;
                self.reporter = None;
                Ok(self.ask(ctx, shards, groups))
            }
            Break(result) => result.map_err(|error| format!("after {:?}, a month-end fails: {error:?}", self.question)),
        }
    }

    /// The calls for its question.
    fn ask(&mut self, ctx: &Context<'_>, shards: &ShardTracker, groups: &[GroupId]) -> NextStep {
        let map = &shards.map;
        let deadline = DEADLINE;
        let epoch = map.epoch;
        let owner = |account| map.owner_of(account).expect("a definition has an owner");
        NextStep::Ask(match &self.question {
            PeriodQuestion::Account(account) => {
                vec![(owner(*account), Call::Read(ReadCall { account: *account, deadline, epoch }))]
            }
            // All keys of a ledger are in one shard.
            PeriodQuestion::Keys(keys) => {
                let operations = keys.iter().cloned().map(Operation::Get).collect();
                vec![(
                    map.owner_of_key(&keys[0]),
                    Call::Query(QueryCall { operations, confirmed: true, deadline, epoch }),
                )]
            }
            PeriodQuestion::Scan(scan) => {
                let operations = vec![Operation::Scan(scan.clone())];
                vec![(
                    map.owner_of_key(&scan.from),
                    Call::Query(QueryCall { operations, confirmed: true, deadline, epoch }),
                )]
            }
            PeriodQuestion::Pause => Vec::new(),
            PeriodQuestion::Sums(request) => {
                let reporter = self.reporter.insert(Reporter::sums(map.layout.shards(), request.clone(), today(ctx)));
                let report::ReporterStep::Ask(questions) = reporter.begin(groups) else {
                    unreachable!("a report begins with questions")
                };
                return report_calls(questions);
            }
            PeriodQuestion::Transact(transaction) => {
                let is_across = transaction.participants(map).is_cross_group();
                let kind = if is_across { CommandKind::TransactionAcross } else { CommandKind::Transaction };
                let body = to_vec(transaction).into();
                let command = ClientCommand { kind, deadline, epoch, count: 1, body };
                vec![(owner(transaction.txn(map).first), Call::Command(command))]
            }
        })
    }

    /// The answer in the responses; `None` if they are not final.
    fn read(&self, responses: &[Response]) -> Option<PeriodAnswer> {
        Some(match (&self.question, responses.first()?) {
            (_, Response::Read(done)) => PeriodAnswer::Account(done.account),
            (PeriodQuestion::Scan(_), Response::Queried(done)) => match &done.found.as_ref()?.first()?.reply {
                Reply::Rows(found) => PeriodAnswer::Scanned(
                    found.rows.iter().map(|(key, entry)| (key.clone(), entry.value.clone())).collect(),
                ),
                _ => return None,
            },
            (PeriodQuestion::Keys(_), Response::Queried(done)) => {
                let value = |reply: &Reply| match reply {
                    Reply::Value(entry) => Some(entry.clone().map(|entry| entry.value)),
                    _ => None,
                };
                let values: Vec<_> =
                    done.found.as_ref()?.iter().map(|found| value(&found.reply)).collect::<Option<_>>()?;
                PeriodAnswer::Keys(values)
            }
            (_, Response::Transaction(done)) => match done.result {
                TransferResult::Done(outcome) => PeriodAnswer::Transacted(outcome.into()),
                _ => return None,
            },
            _ => return None,
        })
    }

    /// Passes an answer to its machine. An error is left only if nothing explains it.
    fn pass_on(&mut self, ctx: &Context<'_>, answer: PeriodAnswer) -> PeriodStep<NextStep> {
        let closings = &ctx.history.closings;
        let result = match &mut self.work {
            TaskState::Send => Ok(NextStep::End),
            TaskState::Close(closer, index) => match closer.on_answer(answer) {
                Continue(question) => return Continue(question),
                Break(Ok(_)) => Ok(NextStep::Closed(*index)),
                Break(Err(error)) => match error.code() {
                    Some(Code::AlreadyClosed)
                        if closings.iter().any(|closing| closing.before > closings[*index].before) =>
                    {
                        Ok(NextStep::End)
                    }
                    // A greedy client fills the group with keys.
                    Some(Code::Invalid) if ctx.swarm.is_greedy() => Ok(NextStep::End),
                    _ => Err(error),
                },
            },
            TaskState::Report(reporting, request) => match reporting.on_answer(answer) {
                Continue(question) => return Continue(question),
                // The first chart may not be set yet.
                Break(Err(error)) if reporting.chart().is_none() && error.code() == Some(Code::NoSuchChart) => {
                    Ok(NextStep::End)
                }
                Break(result) => result.map(|report| {
                    let request = request.clone();
                    let chart = reporting.chart().cloned();
                    NextStep::Done(BooksRead::Period { request, chart, report: Box::new(report) })
                }),
            },
        };
        Break(result)
    }
}

fn today(ctx: &Context<'_>) -> Date {
    Date(EPOCH + ctx.now)
}

/// One of few charts, so that the totals which are kept for one are found again.
pub(super) fn chart(rng: &mut Rng) -> Chart {
    let line = |pattern: &&str| {
        let selector = AccountSelector { pattern: Some(pattern.parse().expect("a valid pattern")), code: None };
        ChartLine { label: (*pattern).to_owned(), kind: AccountType::Asset, selector }
    };
    let patterns = pick::<&[&str]>(rng, &[&["till:bank", "till:*"], &["till:fees", "customer:*", "*"]]);
    Chart::new(patterns.iter().map(line).collect())
        .and_then(|chart| chart.with_closing_code(rng.chance(30).then_some(shop::CODE)))
        .expect("the chart is valid")
}

/// A report that ends at a closing, and may begin at another one.
fn request(ctx: &Context<'_>, rng: &mut Rng, until: Date) -> ReportRequest {
    let closings = &ctx.history.closings;
    let since = closings.iter().rev().map(|closing| closing.before).find(|before| *before <= until && rng.chance(40));
    let all = ReportRequest::new(pick(rng, &[GroupBy::Chart, GroupBy::Chart, GroupBy::Code, GroupBy::Name(2)]));
    let balances = rng.chance(70);
    let recompute = rng.chance(20);
    ReportRequest { since, until: Some(until), dates: DateBasis::Effective, balances, recompute, ..all }
}

fn first<M: PeriodMachine>(mut machine: M) -> (M, PeriodQuestion) {
    let Continue(question) = machine.begin() else { unreachable!("these machines begin with a question") };
    (machine, question)
}

fn begin(ctx: &mut Context<'_>, rng: &mut Rng, task: Task, is_slow: bool) -> Job {
    let id = TransferId(rng.next_u128());
    let ledger = shop::ledger();
    let (work, question) = match task {
        Task::Define => {
            let name = ledger.name.expect("the shop's ledger has a name");
            let definition = LedgerDefinition { name, number: LEDGER, scale: ledger.scale };
            (TaskState::Send, PeriodQuestion::Transact(Transaction::define(id, definition)))
        }
        Task::Chart => (TaskState::Send, PeriodQuestion::Transact(chart(rng).put(id, LEDGER))),
        Task::Close(before) => {
            let by = rights(OWNER).grant().user().cloned();
            let (closer, question) =
                first(ClosingRequester::new(PeriodFence { ledger: LEDGER, before }, by, today(ctx), id));
            ctx.history.closings.push(ClosingRecord { before, invoked: ctx.now, closed: None });
            (TaskState::Close(Box::new(closer), ctx.history.closings.len() - 1), question)
        }
        Task::Report(until) => {
            let request = request(ctx, rng, until);
            let (reporting, question) = first(ReportMachine::new(ledger, request.clone()));
            (TaskState::Report(Box::new(reporting), request), question)
        }
    };
    let period = Period { work, question, reporter: None, is_slow, withheld: None };
    Job::new(ctx, OWNER, Machine::Period(Box::new(period)))
}

/// The tasks of one month-end.
fn draw_tasks(ctx: &Context<'_>, rng: &mut Rng) -> VecDeque<Task> {
    let closings = &ctx.history.closings;
    let earlier = (!closings.is_empty()).then(|| pick(rng, closings).before);
    if ctx.is_restored {
        return earlier.into_iter().map(Task::Report).collect();
    }
    let recent = Date(today(ctx).0 - pick(rng, &[0, 1_000, 200_000, 2_000_000]));
    let before = if ctx.healed { today(ctx) } else { earlier.filter(|_| rng.chance(15)).unwrap_or(recent) };
    let is_new = closings.iter().all(|closing| closing.closed.is_none());
    let tasks = [
        is_new.then_some(Task::Define),
        (is_new || rng.chance(30)).then_some(Task::Chart),
        Some(Task::Close(before)),
        rng.chance(20).then_some(Task::Chart),
        Some(Task::Report(before)),
    ];
    tasks.into_iter().flatten().collect()
}

/// Lets the shop book at the end of the latest period.
fn import(ctx: &mut Context<'_>, rng: &mut Rng) {
    if let Some(before) = ctx.history.closings.last().map(|closing| closing.before) {
        let mean = pick(rng, &[0, 2_000, TURN]);
        ctx.schedule_in(exponential(rng, mean), Event::Shop(ShopAlarm::Import(before)));
    }
}

/// Records that a closing was acknowledged.
pub(crate) fn on_closed(ctx: &mut Context<'_>, rng: &mut Rng, index: usize) {
    ctx.history.closings[index].closed = Some(ctx.now);
    clients::count_payment(ctx, "closing");
    import(ctx, rng);
}
