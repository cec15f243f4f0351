//! A client that reads the books with the state machines of the client library: reports, sorted accounts, lists of
//! transactions and events. [`Cut`](crate::checkers::cut::Cut) compares each answer with a replay.
//!
//! It asks any replica, however stale, and pauses between pages, so that postings and moves fall between them.
//! Sometimes it has only a tenant's rights. After the healing, one question of each kind must get its answer, also in a
//! restored cluster. [`periods`] closes periods in the same way.

mod isolation;
mod periods;
mod questions;

use std::collections::BTreeMap;

use drachma_payments::{EventBatch, EventLookupResults, Ledgers, ListStep, Lister, Paging, TransactionFilter};
use drachma_protocol::ids::{ClusterId, GroupId, NodeId};
use drachma_protocol::message::changes::ChangesCall;
use drachma_protocol::message::client::{Call, RefusalReason, Request, Response};
use drachma_protocol::model::{ChangeFilter, UserRole};
use drachma_protocol::rng::Rng;
use drachma_protocol::stream::report::{self, ReportError, Reporter, SortedRequest, SumsRequest};
use drachma_protocol::stream::{self, ChangeCursor, ChangeWindow, StreamReader};
use drachma_protocol::time::{Date, Timestamp};

use super::follower::{leader_call, stream_calls};
use super::with_patience;
use crate::checkers::ViolationClass;
use crate::clock::EPOCH;
use crate::coverage::{CoverageKind, READINGS};
use crate::draw::{exponential, pick};
use crate::history::{BooksRead, BooksRecord, ListedPage};
use crate::users::Rights;
use crate::world::cluster::Cluster;
use crate::world::cluster::nodes::Nodes;
use crate::world::cluster::transport::Transport;
use crate::world::context::Context;
use crate::world::events::Event;
use isolation::PendingProbes;
use periods::{Agenda, Period};

/// The index of the job that reads at random. `periods.rs` has the others.
const READING_JOB: usize = 0;
/// Its numbers, counted from the first after the ordinary clients: with all rights, as [`Rights::tenant`], and as a
/// manager of another ledger.
const OWNER: u32 = 10;
const TENANT: u32 = 11;
const OTHER_TENANT: u32 = 12;
/// How long it waits for the answers of one step, and before the healing for a whole job, in microseconds.
const STEP_TIMEOUT: u64 = 1_500_000;
const JOB_TIMEOUT: u64 = 5_000_000;
/// The mean time between two turns after the healing, in microseconds.
const HEALED_TURN: u64 = 20_000;
/// The most pages that it reads of a list.
const MAX_PAGES: usize = 8;
/// The maximum number of steps after the healing that count as progress, so that a job that loops is detected.
const MAX_STEPS: usize = 5_000;

/// The client that reads the books and closes periods.
pub(crate) struct Bookkeeper {
    rng: Rng,
    last_correlation: u64,
    /// Its own job, and the two of [`periods`].
    jobs: [Option<Job>; 3],
    agenda: Agenda,
    /// The number of jobs that it has begun and finished since the healing.
    last_jobs: usize,
    /// The number of their steps, without those of attempts that have timed out.
    pub(crate) steps: usize,
    probes: PendingProbes,
}

/// One question, until its answer is complete.
struct Job {
    user: u32,
    invoked: u64,
    is_last: bool,
    machine: Machine,
    /// The calls of the current step, with their answers. Without any, the machine begins at the next turn.
    calls: Vec<(GroupId, Call, Option<Response>)>,
    /// The index of each call, by correlation id.
    asked: BTreeMap<u64, usize>,
    /// When the step began.
    begun: u64,
    /// What it has added to [`Bookkeeper::steps`] since its machine last began.
    steps: usize,
    /// The node that has last answered for each group.
    replicas: BTreeMap<GroupId, NodeId>,
}

enum Machine {
    Report(Box<Reporter>, SumsRequest),
    Accounts(Box<Reporter>, SortedRequest),
    List(Box<List>),
    Events(Box<StreamReader>),
    Period(Box<Period>),
}

/// A list of transactions, of which `lister` reads the next page.
struct List {
    lister: Lister,
    filter: TransactionFilter,
    limit: u32,
    /// The cut of the first page.
    cut: Option<Timestamp>,
    pages: Vec<ListedPage>,
}

/// What follows a step of a machine.
enum NextStep {
    Ask(Vec<(GroupId, Call)>),
    Begin,
    Done(BooksRead),
    /// The closing with this index in the history has succeeded.
    Closed(usize),
    /// It has ended without anything to record.
    End,
}

impl Bookkeeper {
    pub(crate) fn new(rng: Rng) -> Bookkeeper {
        // The checker tells its questions from those of the auditor and the follower by their correlation ids.
        Bookkeeper {
            rng,
            last_correlation: 2 << 32,
            jobs: Default::default(),
            agenda: Agenda::default(),
            last_jobs: 0,
            steps: 0,
            probes: PendingProbes::new(),
        }
    }

    /// The job that the healed cluster has not answered yet.
    pub(crate) fn pending_work(&self, ctx: &Context<'_>) -> Option<String> {
        self.pending_reading(ctx).or_else(|| self.pending_closing(ctx))
    }

    fn pending_reading(&self, ctx: &Context<'_>) -> Option<String> {
        let Bookkeeper { jobs: [job, ..], last_jobs, .. } = self;
        let kind = READINGS.get(*last_jobs).filter(|_| ctx.swarm.books.is_some())?;
        let open = job.iter().flat_map(|job| &job.calls).find(|(.., answer)| answer.is_none());
        Some(format!("the bookkeeper waits for its {kind}, at {open:?}"))
    }

    /// Continues the current reading, or may begin a new one.
    pub(crate) fn on_turn(&mut self, ctx: &mut Context<'_>, cluster: &mut Cluster) {
        let is_healed = ctx.healed;
        let Some(mean) = ctx.swarm.books.filter(|_| !is_healed || self.pending_reading(ctx).is_some()) else { return };
        let mut rng = self.rng.fork();
        let pause = exponential(&mut rng, if is_healed { HEALED_TURN } else { mean }).min(STEP_TIMEOUT);
        ctx.schedule_in(1 + pause + ctx.swarm.slowness.polling_pause(), Event::Books);
        if !is_healed && rng.chance(3) {
            isolation::send(ctx, cluster, self, &mut rng);
        }
        let known = self.jobs[READING_JOB].take().filter(|job| !job.is_overdue(ctx));
        self.jobs[READING_JOB] = known.or_else(|| self.draw_job(ctx, &cluster.nodes, &mut rng));
        self.resume(ctx, cluster, &mut rng, READING_JOB);
    }

    /// Repeats the open calls of the job with this index, or restarts it if they have timed out.
    fn resume(&mut self, ctx: &mut Context<'_>, cluster: &mut Cluster, rng: &mut Rng, job_index: usize) {
        let Some(job) = self.jobs[job_index].take() else { return };
        let is_stuck = job.calls.is_empty() || ctx.now > job.begun + STEP_TIMEOUT + ctx.swarm.slowness.patience();
        let job = if is_stuck { self.advance(ctx, cluster, rng, job, None) } else { Some(job) };
        self.jobs[job_index] = job.map(|job| self.ask(ctx, cluster, rng, job));
    }

    fn draw_job(&self, ctx: &mut Context<'_>, nodes: &Nodes, rng: &mut Rng) -> Option<Job> {
        let is_last = ctx.healed;
        let user = pick(rng, &[OWNER, OWNER, OWNER, TENANT]);
        let kind = if is_last {
            self.last_jobs
        } else if rng.chance(15) {
            pick(rng, &[0, 0, 0, 1, 2, 2, 2, 3])
        } else {
            return None;
        };
        let machine = Machine::draw(ctx, nodes, rng, kind, user)
            .map_err(|text| ctx.fail("cut", ViolationClass::Safety, text))
            .ok()?;
        Some(Job::new(ctx, user, machine))
    }

    /// Takes the next step of a job; returns it unless it has ended.
    fn advance(
        &mut self,
        ctx: &mut Context<'_>,
        cluster: &Cluster,
        rng: &mut Rng,
        mut job: Job,
        answers: Option<Vec<Response>>,
    ) -> Option<Job> {
        if answers.is_none() {
            let steps = std::mem::take(&mut job.steps);
            // Open calls have timed out. If such retries were progress, a stuck cluster would get hours to recover.
            if !job.calls.is_empty() {
                self.steps -= steps;
            }
        }
        let calls = match job.step(ctx, cluster, self, rng, answers) {
            Ok(NextStep::Ask(calls)) => calls,
            Ok(NextStep::Begin) => Vec::new(),
            Ok(NextStep::Closed(index)) => {
                periods::on_closed(ctx, rng, index);
                return None;
            }
            Ok(NextStep::End) => return None,
            Ok(NextStep::Done(reading)) => {
                count(ctx, &reading);
                self.last_jobs += usize::from(job.is_last && !matches!(job.machine, Machine::Period(_)));
                ctx.history.books.push(BooksRecord { invoked: job.invoked, rights: rights(job.user), reading });
                return None;
            }
            Err(text) => {
                ctx.fail("cut", ViolationClass::Safety, text);
                return None;
            }
        };
        if job.is_last && self.steps < MAX_STEPS {
            self.steps += 1;
            job.steps += 1;
        }
        job.calls = calls.into_iter().map(|(group, call)| (group, call, None)).collect();
        job.asked = BTreeMap::new();
        job.begun = ctx.now;
        Some(job)
    }

    /// Sends a request as one of its users; returns the correlation id.
    fn send(
        &mut self,
        ctx: &mut Context<'_>,
        transport: &mut Transport,
        user: u32,
        node: NodeId,
        request: &Request,
    ) -> u64 {
        self.last_correlation += 1;
        let client = ctx.swarm.client_count + user;
        let correlation = self.last_correlation;
        if matches!(request.call, Call::Command(_)) {
            ctx.notify_checkers(|checker| checker.on_request(client, request));
        }
        transport.send_request(ctx, client, node, correlation, request);
        correlation
    }

    /// Sends the calls that have no answer yet. Mostly it keeps to a replica for as long as that answers.
    fn ask(&mut self, ctx: &mut Context<'_>, cluster: &mut Cluster, rng: &mut Rng, mut job: Job) -> Job {
        for (index, (group, call, _)) in job.calls.iter().enumerate().filter(|(_, (.., answer))| answer.is_none()) {
            let known = match call {
                Call::Cut(_) | Call::Command(_) | Call::Read(_) | Call::Query(_) => cluster.leaders.get(group).copied(),
                _ => job.replicas.remove(group),
            };
            let mut nodes = cluster.memberships.voters(*group);
            nodes.extend(
                cluster.memberships.members(*group).iter().flat_map(|members| members.read_only.iter().copied()),
            );
            let known = known.filter(|_| rng.chance(90));
            if let Some(node) = known.or_else(|| (!nodes.is_empty()).then(|| pick(rng, &nodes))) {
                let request = Request { group: *group, call: with_patience(ctx, call.clone()) };
                job.asked.insert(self.send(ctx, &mut cluster.transport, job.user, node, &request), index);
            }
        }
        job
    }

    /// A response has arrived. After `Moved` the job begins again; after any other refusal, the next turn repeats the
    /// call.
    pub(crate) fn on_response(
        &mut self,
        ctx: &mut Context<'_>,
        cluster: &mut Cluster,
        from: NodeId,
        correlation: u64,
        response: &Response,
    ) {
        isolation::on_response(ctx, self, correlation, response);
        let Bookkeeper { jobs, rng, .. } = self;
        let has_asked = |job: &Option<Job>| job.as_ref().is_some_and(|job| job.asked.contains_key(&correlation));
        let Some(job_index) = jobs.iter().position(has_asked) else { return };
        let current = &mut jobs[job_index];
        let Some(job) = current else { return };
        let Some(index) = job.asked.remove(&correlation) else { return };
        let (group, call, answer) = &mut job.calls[index];
        match response {
            Response::Refused(refused) if matches!(refused.why, RefusalReason::Denied | RefusalReason::Malformed) => {
                let text = format!("{call:?} of {:?} is refused: {:?}", rights(job.user), refused.why);
                return ctx.fail("grants", ViolationClass::Safety, text);
            }
            Response::Refused(refused) if refused.why == RefusalReason::Moved => {
                job.asked.clear();
                return job.calls.clear();
            }
            Response::Refused(_) => return,
            _ => *answer = Some(response.clone()),
        }
        if matches!(call, Call::Changes(_) | Call::Report(_)) {
            job.replicas.insert(*group, from);
        }
        let Some(mut job) = current.take_if(|job| job.calls.iter().all(|(.., answer)| answer.is_some())) else {
            return;
        };
        let mut rng = rng.fork();
        let answers = job.calls.drain(..).filter_map(|(.., answer)| answer).collect();
        let Some(job) = self.advance(ctx, cluster, &mut rng, job, Some(answers)) else { return };
        // Watermarks are polled until they have advanced, so these calls wait for the next turn.
        let is_mark = matches!(job.calls.first(), Some((_, Call::Changes(ChangesCall::Watermark(_)), _)));
        let is_due = !is_mark && (job.is_last || rng.chance(90));
        self.jobs[job_index] = Some(if is_due { self.ask(ctx, cluster, &mut rng, job) } else { job });
    }
}

impl List {
    fn take(&mut self, ctx: &Context<'_>, nodes: &Nodes, rng: &mut Rng, step: ListStep) -> Result<NextStep, String> {
        let listing = match step {
            ListStep::Ask(questions) => return Ok(NextStep::Ask(stream_calls(questions))),
            ListStep::Remap => return Ok(NextStep::Begin),
            ListStep::Done(listing) => listing,
        };
        let cut = *self.cut.get_or_insert(listing.below);
        let ledgers = Ledgers::default();
        let rows = listing.rows.into_iter().map(|(place, stored)| (place, stored.receipt(&ledgers, false))).collect();
        self.pages.push(ListedPage { rows, searched_to: listing.searched_to, has_next: listing.next.is_some() });
        if listing.next.is_none() || self.pages.len() == MAX_PAGES {
            let filter = self.filter.clone();
            let limit = self.limit;
            let pages = std::mem::take(&mut self.pages);
            return Ok(NextStep::Done(BooksRead::Transactions { filter: Box::new(filter), limit, cut, pages }));
        }
        // The cursor contains the filter.
        let filter = if rng.chance(50) { self.filter.clone() } else { TransactionFilter::default() };
        self.lister = lister(ctx, nodes, rng, &filter, &Paging { cursor: listing.next, limit: self.limit })?;
        Ok(NextStep::Begin)
    }
}

impl Machine {
    /// Draws a question of one of the [`READINGS`].
    fn draw(ctx: &Context<'_>, nodes: &Nodes, rng: &mut Rng, kind: usize, user: u32) -> Result<Machine, String> {
        let layout = &ctx.swarm.shape.map.layout;
        let is_tenant = user == TENANT;
        Ok(match kind {
            0 => {
                // Its clock may be ahead of the cluster's.
                let today = Date(EPOCH + ctx.now + pick(rng, &[0, 0, 2_000, 50_000]));
                let request = questions::report(ctx, rng, is_tenant, today);
                Machine::Report(Box::new(Reporter::sums(layout.shards(), request.clone(), today)), request)
            }
            1 => {
                let request = questions::accounts(ctx, rng, is_tenant);
                Machine::Accounts(Box::new(Reporter::sorted(layout.shards(), request.clone())), request)
            }
            2 => {
                let filter = questions::filter(ctx, rng, is_tenant);
                let limit = pick(rng, &[1, 3, 10, 50]);
                let lister = lister(ctx, nodes, rng, &filter, &Paging { cursor: None, limit })?;
                Machine::List(Box::new(List { lister, filter, limit, cut: None, pages: Vec::new() }))
            }
            _ => {
                let since = Timestamp::from(questions::past_date(ctx, rng));
                let mut reader = StreamReader::new(layout, since, ChangeFilter::LEDGER, 50_000);
                reader.stop_at(Some(Timestamp(since.0 + Timestamp::from(Date(2_000_000)).0)));
                Machine::Events(Box::new(reader))
            }
        })
    }
}

impl Job {
    fn new(ctx: &Context<'_>, user: u32, machine: Machine) -> Job {
        Job {
            user,
            invoked: ctx.now,
            is_last: ctx.healed,
            machine,
            calls: Vec::new(),
            asked: BTreeMap::new(),
            begun: ctx.now,
            steps: 0,
            replicas: BTreeMap::new(),
        }
    }

    /// Whether it is given up. That never happens to a job that has begun after the healing.
    fn is_overdue(&self, ctx: &Context<'_>) -> bool {
        !self.is_last && (ctx.healed || ctx.now >= self.invoked + JOB_TIMEOUT + 2 * ctx.swarm.slowness.patience())
    }

    /// Passes the answers to its machine, or lets that begin.
    fn step(
        &mut self,
        ctx: &Context<'_>,
        cluster: &Cluster,
        bookkeeper: &Bookkeeper,
        rng: &mut Rng,
        answers: Option<Vec<Response>>,
    ) -> Result<NextStep, String> {
        let groups = cluster.memberships.data_groups().map(|group| group.id());
        let groups: Vec<_> = groups.filter(|group| !cluster.shards.map.shards_of(*group).is_empty()).collect();
        let answers = answers.map(|answers| answers.into_iter().map(Some).collect::<Vec<_>>());
        let step = match &mut self.machine {
            Machine::Report(reporter, _) | Machine::Accounts(reporter, _) => match answers {
                Some(answers) => reporter.on_answers(answers),
                None => Ok(reporter.begin(&groups)),
            },
            Machine::Period(period) => return period.step(ctx, &cluster.shards, bookkeeper, &groups, answers),
            Machine::List(list) => {
                let step = match answers {
                    Some(answers) => {
                        list.lister.on_answers(answers).map_err(|error| format!("a list fails: {error}"))?
                    }
                    None => list.lister.begin(&groups),
                };
                return list.take(ctx, &cluster.nodes, rng, step);
            }
            Machine::Events(reader) => {
                let step = match answers {
                    Some(answers) => reader.on_answers(answers).map_err(|error| format!("the events fail: {error}"))?,
                    None => reader.begin(&groups),
                };
                return Ok(match step {
                    stream::ReaderStep::Ask(questions) => NextStep::Ask(stream_calls(questions)),
                    stream::ReaderStep::Deliver(window) => {
                        NextStep::Done(events(cluster.nodes.cluster_id(), &window, self.user))
                    }
                    stream::ReaderStep::Wait => {
                        NextStep::Done(events(cluster.nodes.cluster_id(), &reader.empty_window(), self.user))
                    }
                    stream::ReaderStep::Remap => NextStep::Begin,
                });
            }
        };
        Ok(match (step, &self.machine) {
            (Ok(report::ReporterStep::Ask(questions)), _) => report_calls(questions),
            (Ok(report::ReporterStep::Remap), _) => NextStep::Begin,
            (Ok(report::ReporterStep::Summed(sums)), Machine::Report(_, request)) => {
                NextStep::Done(BooksRead::Report(request.clone(), sums))
            }
            (Ok(report::ReporterStep::Sorted(page)), Machine::Accounts(_, request)) => {
                NextStep::Done(BooksRead::Accounts(request.clone(), page))
            }
            (Err(ReportError::NoMemory(_)), _) if ctx.swarm.shape.lacks_memory > 0 => NextStep::Begin,
            (step, Machine::Report(_, request)) => return Err(format!("{request:?} ends with {step:?}")),
            (step, _) => return Err(format!("a page of accounts ends with {step:?}")),
        })
    }
}

/// The rights of a client, if it is one of the bookkeeper's.
pub(crate) fn rights_of(ctx: &Context<'_>, client: u32) -> Option<Rights> {
    client.checked_sub(ctx.swarm.client_count).filter(|user| (OWNER..=OTHER_TENANT).contains(user)).map(rights)
}

fn rights(user: u32) -> Rights {
    match user {
        TENANT => Rights::tenant(user),
        OTHER_TENANT => Rights { roles: &[UserRole::Manager], ledger: Some(2), ..Rights::all(user) },
        _ => Rights::all(user),
    }
}

fn report_calls(questions: Vec<(GroupId, report::ReporterRequest)>) -> NextStep {
    let call = |question| match question {
        report::ReporterRequest::Replica(call) => Call::Report(call),
        report::ReporterRequest::Leader(question) => leader_call(question),
    };
    NextStep::Ask(questions.into_iter().map(|(group, question)| (group, call(question))).collect())
}

/// A reader of one page. Few rounds give short and empty pages, as a huge history would.
fn lister(
    ctx: &Context<'_>,
    nodes: &Nodes,
    rng: &mut Rng,
    filter: &TransactionFilter,
    paging: &Paging,
) -> Result<Lister, String> {
    let ledger = filter.ledger.as_ref().map(questions::ledger);
    let lister = Lister::new(nodes.cluster_id(), &ctx.swarm.shape.map.layout, filter, ledger.as_ref(), paging);
    let mut lister = lister.map_err(|error| format!("{filter:?} is refused: {error}"))?;
    lister.set_rounds(pick(rng, &[1, 2, 64]));
    Ok(lister)
}

/// The events of a window. The lookups of names are left out, so accounts without a record appear as numbers.
fn events(cluster: ClusterId, window: &ChangeWindow, user: u32) -> BooksRead {
    let mut batch = EventBatch::new(rights(user).grant());
    let mut before = ChangeCursor::before(cluster, window.since);
    for rows in window.transactions() {
        batch.push(before, rows);
        before = ChangeCursor::after(cluster, &rows[0]);
    }
    BooksRead::Events(window.since..window.until, batch.finish(&EventLookupResults::default()))
}

/// Counts an answer, unless it is empty, and what is special about it.
fn count(ctx: &mut Context<'_>, reading: &BooksRead) {
    let (kind, is_empty, special) = match reading {
        BooksRead::Report(_, sums) => (0, sums.lines.is_empty(), sums.is_complete.then_some("complete report")),
        BooksRead::Accounts(_, page) => (1, page.accounts.is_empty(), None),
        BooksRead::Transactions { pages, .. } => {
            let is_short = pages.iter().any(|page| page.rows.is_empty() && page.has_next);
            (2, pages.iter().all(|page| page.rows.is_empty()), is_short.then_some("empty page before the end"))
        }
        BooksRead::Events(_, events) => (3, events.is_empty(), None),
        BooksRead::Period { report, .. } => {
            (0, report.lines.is_empty(), report.complete.then_some("report of a closed period"))
        }
    };
    if is_empty {
        return;
    }
    let is_restored = ctx.is_restored;
    if !is_restored && ctx.coverage.count(CoverageKind::Books, READINGS[kind]) == 0 {
        ctx.count(CoverageKind::BooksSeeds, READINGS[kind]);
    }
    let names = [Some(READINGS[kind]), special, is_restored.then_some("read after a restore")];
    for name in names.into_iter().flatten() {
        ctx.count(CoverageKind::Books, name);
    }
}
