//! Closes periods of the shop's ledger, keeps their totals and reports on them, with the state machines of the client library.
//!
//! The shop books around the end of a period while it is being closed, and now and then afterwards. A second job reports on the same
//! period meanwhile. Any job may be killed halfway. After the healing, one more closing must succeed; a restored cluster only reports.

use std::collections::VecDeque;
use std::ops::ControlFlow::{Break, Continue};

use drachma_payments::{
    Closer, Code, Error, PeriodAnswer, PeriodMachine, PeriodQuestion, PeriodStep, ReportRequest, Reporting,
    TotalsKeeper,
};
use drachma_protocol::ids::{GroupId, TransferId};
use drachma_protocol::message::client::{Call, QueryCall, ReadCall, Response};
use drachma_protocol::message::command::{ClientCommand, CommandKind};
use drachma_protocol::model::{
    AccountType, By, Chart, ChartLine, LedgerDefinition, Operation, Reply, Selector, Transaction, TransferResult,
};
use drachma_protocol::rng::Rng;
use drachma_protocol::stream::report::{self, ReportError, Reporter};
use drachma_protocol::time::{Date, Dated};
use drachma_protocol::wire::codec::to_vec;

use super::{DEADLINE, Job, Machine, Next, OWNER, of_leader, of_report, resume};
use crate::clock::EPOCH;
use crate::draw::{exponential, pick};
use crate::history::{ClosingRecord, Reading};
use crate::shop::{self, LEDGER, ShopAlarm};
use crate::world::events::Event;
use crate::world::{World, paying};

/// The places of its jobs among the bookkeeper's: the tasks of the agenda, and the report beside a closing.
const OWN: usize = 1;
const BESIDE: usize = 2;
/// The mean time between two turns, in microseconds.
const TURN: u64 = 30_000;

/// What is left to do.
#[derive(Default)]
pub(super) struct Agenda {
    tasks: VecDeque<Task>,
    /// When the next tasks are drawn.
    due: Option<u64>,
    /// Whether those after the healing were drawn.
    is_last: bool,
}

#[derive(Clone, Copy, Debug)]
enum Task {
    Define,
    Chart,
    Close(Date),
    Keep,
    Report(Date),
}

/// A task in progress.
pub(super) struct Period {
    work: Work,
    question: PeriodQuestion,
    /// Answers [`PeriodQuestion::Sums`].
    reporter: Option<Reporter>,
    /// The last chart that it has read.
    chart: Option<Chart>,
    /// Whether its sums take until the closing beside it has ended (hazard R35).
    is_slow: bool,
    withheld: Option<PeriodAnswer>,
}

enum Work {
    Send,
    /// With its index in the history.
    Close(Closer, usize),
    Keep(TotalsKeeper),
    Report(Box<Reporting>, ReportRequest),
}

fn today(world: &World<'_>) -> Date {
    Date(EPOCH + world.now)
}

/// One of few charts, so that the totals which are kept for one are found again.
fn chart(rng: &mut Rng) -> Chart {
    let line = |pattern: &&str| {
        let selector = Selector { pattern: Some(pattern.parse().expect("a valid pattern")), code: None };
        ChartLine { label: (*pattern).to_owned(), kind: AccountType::Asset, selector }
    };
    let patterns = pick::<&[&str]>(rng, &[&["till:bank", "till:*"], &["till:fees", "customer:*", "*"]]);
    Chart::new(patterns.iter().map(line).collect()).expect("each line can get accounts")
}

/// A report that ends at a closing, and may begin at another one.
fn request(world: &World<'_>, rng: &mut Rng, until: Date) -> ReportRequest {
    let closings = &world.history.closings;
    let since = closings.iter().rev().map(|it| it.before).find(|before| *before <= until && rng.chance(40));
    let all = ReportRequest::new(pick(rng, &[By::Chart, By::Chart, By::Code, By::Name(2)]));
    let balances = rng.chance(70);
    let recompute = rng.chance(20);
    ReportRequest { since, until: Some(until), dates: Dated::Effective, balances, recompute, ..all }
}

fn first<M: PeriodMachine>(mut machine: M) -> (M, PeriodQuestion) {
    let Continue(question) = machine.begin() else { unreachable!("these machines begin with a question") };
    (machine, question)
}

fn begin(world: &mut World<'_>, rng: &mut Rng, task: Task, is_slow: bool) -> Job {
    let id = TransferId(rng.next_u128());
    let ledger = shop::ledger();
    let (work, question) = match task {
        Task::Define => {
            let name = ledger.name.expect("the shop's ledger has a name");
            let definition = LedgerDefinition { name, number: LEDGER, scale: ledger.scale };
            (Work::Send, PeriodQuestion::Transact(Transaction::define(id, definition)))
        }
        Task::Chart => (Work::Send, PeriodQuestion::Transact(chart(rng).put(id, LEDGER))),
        Task::Close(before) => {
            let shards = world.swarm.shape.map.layout.shards();
            let (closer, question) = first(Closer::new(shards, LEDGER, before, today(world), id));
            world.history.closings.push(ClosingRecord { before, invoked: world.now, closed: None });
            (Work::Close(closer, world.history.closings.len() - 1), question)
        }
        Task::Keep => {
            let (keeper, question) = first(TotalsKeeper::new(LEDGER, id));
            (Work::Keep(keeper), question)
        }
        Task::Report(until) => {
            let request = request(world, rng, until);
            let (reporting, question) = first(Reporting::new(ledger, request.clone()));
            (Work::Report(Box::new(reporting), request), question)
        }
    };
    let period = Period { work, question, reporter: None, chart: None, is_slow, withheld: None };
    Job::new(world, OWNER, Machine::Period(Box::new(period)))
}

/// The tasks of one month-end.
fn draw_tasks(world: &World<'_>, rng: &mut Rng) -> VecDeque<Task> {
    let closings = &world.history.closings;
    let earlier = (!closings.is_empty()).then(|| pick(rng, closings).before);
    if world.newest.restorer.is_some() {
        return earlier.into_iter().map(Task::Report).collect();
    }
    let recent = Date(today(world).0 - pick(rng, &[0, 1_000, 200_000, 2_000_000]));
    let before = if world.healed { today(world) } else { earlier.filter(|_| rng.chance(15)).unwrap_or(recent) };
    let is_new = closings.iter().all(|it| it.closed.is_none());
    let tasks = [
        is_new.then_some(Task::Define),
        (is_new || rng.chance(30)).then_some(Task::Chart),
        Some(Task::Close(before)),
        rng.chance(70).then_some(Task::Keep),
        Some(Task::Report(before)),
    ];
    tasks.into_iter().flatten().collect()
}

/// The task that the healed cluster has not answered yet.
pub(super) fn unrest(world: &World<'_>) -> Option<String> {
    let agenda = &world.newest.bookkeeper.agenda;
    let job = &world.newest.bookkeeper.jobs[OWN];
    let is_busy = !agenda.is_last || !agenda.tasks.is_empty() || job.is_some();
    let open = job.iter().flat_map(|job| &job.calls).find(|(.., answer)| answer.is_none());
    (is_busy && world.swarm.controls.is_some())
        .then(|| format!("the month-end waits at {open:?}, before {:?}", agenda.tasks))
}

/// Its turn.
pub(in crate::world) fn on_turn(world: &mut World<'_>) {
    let now = world.now;
    let is_healed = world.healed;
    let Some(mean) = world.swarm.controls.filter(|_| !is_healed || unrest(world).is_some()) else { return };
    let mut rng = world.newest.bookkeeper.rng.fork();
    world.at(now + 1 + exponential(&mut rng, TURN), Event::Periods);
    let super::Bookkeeper { agenda, jobs, .. } = &mut world.newest.bookkeeper;
    // Until the first closing, every effective date is open, so other bugs of imports can show.
    let due = *agenda.due.get_or_insert_with(|| now + rng.below(8 * mean));
    let is_killed =
        jobs[OWN].take_if(|job| !job.is_last && (job.is_overdue(now, is_healed) || rng.chance(1))).is_some();
    if is_killed {
        agenda.tasks.clear();
    }
    jobs[BESIDE].take_if(|job| job.is_overdue(now, is_healed));
    let is_idle = jobs[OWN].is_none() && agenda.tasks.is_empty();
    let is_due = if is_healed { !agenda.is_last } else { is_idle && now >= due };
    if is_due {
        let tasks = draw_tasks(world, &mut rng);
        let due = Some(now + exponential(&mut rng, mean));
        world.newest.bookkeeper.agenda = Agenda { tasks, due, is_last: is_healed };
    }
    if world.newest.bookkeeper.jobs[OWN].is_none()
        && let Some(task) = world.newest.bookkeeper.agenda.tasks.pop_front()
    {
        world.newest.bookkeeper.jobs[OWN] = Some(begin(world, &mut rng, task, false));
        if let Task::Close(before) = task
            && !is_healed
        {
            let is_slow = rng.chance(60);
            world.newest.bookkeeper.jobs[BESIDE] = Some(begin(world, &mut rng, Task::Report(before), is_slow));
            for _ in 0..3 {
                import(world, &mut rng);
            }
        }
    }
    if rng.chance(if is_closing(world) { 25 } else { 1 }) {
        import(world, &mut rng);
    }
    resume(world, &mut rng, BESIDE);
    resume(world, &mut rng, OWN);
}

fn is_closing(world: &World<'_>) -> bool {
    let job = world.newest.bookkeeper.jobs[OWN].as_ref();
    job.is_some_and(|job| matches!(&job.machine, Machine::Period(period) if matches!(period.work, Work::Close(..))))
}

/// Lets the shop book at the end of the latest period.
fn import(world: &mut World<'_>, rng: &mut Rng) {
    if let Some(before) = world.history.closings.last().map(|closing| closing.before) {
        let mean = pick(rng, &[0, 2_000, TURN]);
        world.at(world.now + exponential(rng, mean), Event::Shop(ShopAlarm::Import(before)));
    }
}

/// Records that a closing was acknowledged.
pub(super) fn on_closed(world: &mut World<'_>, rng: &mut Rng, index: usize) {
    world.history.closings[index].closed = Some(world.now);
    paying::count(world, "closing");
    import(world, rng);
}

impl Period {
    /// Takes the responses to its calls; without any, it asks its question again.
    pub(super) fn step(
        &mut self,
        world: &World<'_>,
        groups: &[GroupId],
        responses: Option<Vec<Option<Response>>>,
    ) -> Result<Next, String> {
        let answer = match (responses, &mut self.reporter) {
            (None, _) => match self.withheld.take() {
                Some(answer) => answer,
                None if self.question == PeriodQuestion::Remap => PeriodAnswer::Remapped,
                None => return Ok(self.ask(world, groups)),
            },
            (Some(responses), Some(reporter)) => match reporter.on_answers(responses) {
                Ok(report::Step::Ask(questions)) => return Ok(of_report(questions)),
                Ok(report::Step::Summed(sums)) => PeriodAnswer::Sums(sums),
                Ok(report::Step::Remap) => return Ok(Next::Begin),
                Err(ReportError::NoMemory(_)) if world.swarm.shape.lacks_memory > 0 => return Ok(Next::Begin),
                other => return Err(format!("{:?} ends with {other:?}", self.question)),
            },
            (Some(responses), None) => match self.read(responses.into_iter().flatten().collect()) {
                Some(answer) => answer,
                None => return Ok(Next::Begin),
            },
        };
        if self.is_slow && matches!(answer, PeriodAnswer::Sums(_)) && is_closing(world) {
            self.withheld = Some(answer);
            return Ok(Next::Begin);
        }
        match self.pass_on(world, answer) {
            Continue(question) => {
                self.question = question;
                self.reporter = None;
                Ok(self.ask(world, groups))
            }
            Break(result) => result.map_err(|error| format!("after {:?}, a month-end fails: {error:?}", self.question)),
        }
    }

    /// The calls for its question.
    fn ask(&mut self, world: &World<'_>, groups: &[GroupId]) -> Next {
        let map = &world.newest.map;
        let deadline = DEADLINE;
        let epoch = map.epoch;
        let owner = |account| map.owner_of(account).expect("a definition has an owner");
        Next::Ask(match &self.question {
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
            PeriodQuestion::Leaders(question) => {
                groups.iter().map(|group| (*group, of_leader(question.clone()))).collect()
            }
            PeriodQuestion::Remap => Vec::new(),
            PeriodQuestion::Sums(request) => {
                let reporter = self.reporter.insert(Reporter::sums(map.layout.shards(), request.clone(), today(world)));
                let report::Step::Ask(questions) = reporter.begin(groups) else {
                    unreachable!("a report begins with questions")
                };
                return of_report(questions);
            }
            PeriodQuestion::Transact(transaction) => {
                let is_across = transaction.participants(map).are_several();
                let kind = if is_across { CommandKind::TransactionAcross } else { CommandKind::Transaction };
                let body = to_vec(transaction).into();
                let command = ClientCommand { kind, session: None, sequence: 0, deadline, epoch, count: 1, body };
                vec![(owner(transaction.txn(map).first), Call::Command(command))]
            }
        })
    }

    /// The answer in the responses; `None` if they are not final.
    fn read(&mut self, responses: Vec<Response>) -> Option<PeriodAnswer> {
        Some(match (&self.question, responses.first()?) {
            (PeriodQuestion::Leaders(_), _) => {
                let answer = |response| if let Response::Cut(answer) = response { Some(answer) } else { None };
                PeriodAnswer::Leaders(responses.into_iter().map(answer).collect::<Option<_>>()?)
            }
            (_, Response::Read(done)) => PeriodAnswer::Account(done.account),
            (PeriodQuestion::Keys(keys), Response::Queried(done)) => {
                let value = |reply: &Reply| if let Reply::Value(value) = reply { Some(value.clone()) } else { None };
                let values: Vec<_> =
                    done.found.as_ref()?.iter().map(|found| value(&found.reply)).collect::<Option<_>>()?;
                if keys[0] == Chart::key(LEDGER) {
                    self.chart = values[0].as_ref().and_then(Chart::from_value);
                }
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
    fn pass_on(&mut self, world: &World<'_>, answer: PeriodAnswer) -> PeriodStep<Next> {
        let closings = &world.history.closings;
        // Tenants overwrite the chart with other values.
        let lacks_chart = |error: &Error| self.chart.is_none() && error.code() == Some(Code::NoSuchChart);
        let result = match &mut self.work {
            Work::Send => Ok(Next::End),
            Work::Close(closer, index) => match closer.on_answer(answer) {
                Continue(question) => return Continue(question),
                Break(Ok(_)) => Ok(Next::Closed(*index)),
                Break(Err(error)) => match error.code() {
                    Some(Code::AlreadyClosed) if closings.iter().any(|it| it.before > closings[*index].before) => {
                        Ok(Next::End)
                    }
                    _ => Err(error),
                },
            },
            Work::Keep(keeper) => match keeper.on_answer(answer) {
                Continue(question) => return Continue(question),
                // A greedy client fills the group with keys.
                Break(Err(error)) if !lacks_chart(&error) && !world.swarm.is_greedy() => Err(error),
                Break(_) => Ok(Next::End),
            },
            Work::Report(reporting, request) => match reporting.on_answer(answer) {
                Continue(question) => return Continue(question),
                Break(Err(error)) if lacks_chart(&error) => Ok(Next::End),
                Break(result) => result.map(|report| {
                    let request = request.clone();
                    let chart = self.chart.clone();
                    Next::Done(Reading::Period { request, chart, report: Box::new(report) })
                }),
            },
        };
        Break(result)
    }
}
