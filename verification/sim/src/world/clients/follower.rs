//! A client that follows the change stream with the real [`StreamReader`], and writes a backup.
//! [`Cut`](crate::checkers::cut::Cut) checks both.
//!
//! It asks any replica, however stale, and often one group after the other. It scans the keys after a gap, and takes
//! checks. It crashes, and keeps only the stored objects. Sometimes it reads an earlier part again, mostly with a
//! filter or with few rights: moves have put those rows elsewhere by then. After the healing, its backup must reach the
//! end of the history.

use std::collections::BTreeMap;

use bytes::Bytes;
use drachma_ledger::backup::chain::{BackupCorruption, BackupHeader, BackupPart, BackupTip, KeyState, PackedParts};
use drachma_protocol::format::FORMAT;
use drachma_protocol::ids::{AccountId, GroupId};
use drachma_protocol::message::changes::{ChangesAnswer, ChangesCall, KeysRequest, StreamOrigin};
use drachma_protocol::message::client::{Call, RefusalReason, Request, Response};
use drachma_protocol::message::cut::{CheckRequest, CutAnswer, CutCall, CutRequest, StateCheck, cut_after};
use drachma_protocol::model::{Change, ChangeContent, ChangeFilter};
use drachma_protocol::rng::Rng;
use drachma_protocol::stream::{ChangeWindow, ReaderStep, StreamError, StreamReader, StreamRequest};
use drachma_protocol::time::{Span, Timestamp};
use drachma_protocol::wire::codec::Nothing;

use super::with_patience;
use crate::checkers::ViolationClass;
use crate::coverage::CoverageKind;
use crate::draw::{between, exponential, pick};
use crate::history::WindowRecord;
use crate::users::Rights;
use crate::world::cluster::Cluster;
use crate::world::cluster::nodes::Nodes;
use crate::world::cluster::shards::ShardTracker;
use crate::world::context::Context;
use crate::world::events::Event;

/// Its client number, counted from the first after the ordinary clients.
pub(crate) const CLIENT: u32 = 6;
/// Its number when it reads with the rights of [`Rights::tenant`].
pub(crate) const TENANT: u32 = 7;
const BACKUP: u128 = 1;
pub(crate) const DEADLINE: Span = Span::from_millis(500);
/// How long it tries to get the answers of one step, in microseconds.
const TIMEOUT: u64 = 1_500_000;
/// The mean time between two turns after the healing, in microseconds.
const HEALED_TURN: u64 = 20_000;
const LARGE_WINDOW: usize = 1 << 24;
const WINDOW_BYTES: [usize; 4] = [2_000, 50_000, LARGE_WINDOW, LARGE_WINDOW];

/// The client that follows the change stream.
pub(crate) struct Follower {
    rng: Rng,
    last_correlation: u64,
    /// The state after the last stored object.
    stored: BackupTip,
    /// The number of rows that it has added to the backup.
    pub(crate) rows: usize,
    process: Option<Process>,
}

/// The state that the follower loses when it crashes.
struct Process {
    reader: StreamReader,
    filter: ChangeFilter,
    /// Where its next window must begin.
    since: Timestamp,
    work: Mode,
    /// It has begun after the healing, and does not crash.
    is_last: bool,
    /// Empty if it needs a new map.
    groups: Vec<GroupId>,
    /// What the current step is for.
    purpose: Purpose,
    calls: Vec<(GroupId, Call)>,
    /// Their answers, by index.
    answers: BTreeMap<usize, Option<Response>>,
    /// The index of each question, by correlation id.
    asked: BTreeMap<u64, usize>,
    /// When the step began.
    begun: u64,
}

enum Mode {
    Backup(Box<Writer>),
    /// It reads an earlier part again, as this client.
    Again {
        end: Timestamp,
        client: u32,
    },
}

struct Writer {
    /// The state after the parts.
    tip: BackupTip,
    parts: PackedParts,
    /// A check whose cut the stream has not reached, with the time when it was begun.
    check: Option<(u64, StateCheck)>,
}

#[derive(Clone, Copy)]
enum Purpose {
    Stream,
    Scan,
    /// The first round of a check.
    Now,
    /// The second, with the time of the first.
    Check(u64, Timestamp),
}

impl Follower {
    pub(crate) fn new(rng: Rng) -> Follower {
        // The checker tells its questions from the auditor's by their correlation ids.
        Follower { rng, last_correlation: 1 << 32, stored: BackupTip::EMPTY, rows: 0, process: None }
    }

    /// Describes how far the backup lags behind the healed cluster, if it does.
    pub(crate) fn pending_work(&self, ctx: &Context<'_>, cluster: &Cluster) -> Option<String> {
        ctx.swarm.stream?;
        let owners =
            cluster.healthy_replicas().filter(|(_, ledger, group)| !ledger.view().map().shards_of(*group).is_empty());
        let last = owners.map(|(_, ledger, _)| ledger.timeline().last()).max().unwrap_or_default();
        let tip = &self.stored;
        (tip.checked <= last || !tip.has_keys_at(tip.end))
            .then(|| format!("the cluster is at {last:?}, its backup at {tip:?}"))
    }

    /// May crash and restart the follower, then begins its next step or repeats the open questions.
    pub(crate) fn on_turn(&mut self, ctx: &mut Context<'_>, cluster: &mut Cluster) {
        let Some(mean) = ctx.swarm.stream.filter(|_| !ctx.is_state_corrupted) else { return };
        let mut rng = self.rng.fork();
        let now = ctx.now;
        let is_healed = ctx.healed;
        let pause = exponential(&mut rng, if is_healed { HEALED_TURN } else { mean }).min(TIMEOUT);
        ctx.schedule_in(1 + pause + ctx.swarm.slowness.polling_pause(), Event::Stream);
        if is_healed && self.pending_work(ctx, cluster).is_none() {
            return;
        }
        let survives = |process: &Process| {
            process.is_last || !is_healed && !rng.chance(if process.end().is_some() { 15 } else { 4 })
        };
        let alive = self.process.take().filter(survives);
        let mut process = match alive.map_or_else(|| start(ctx, &cluster.nodes, &mut rng), Ok) {
            Ok(process) => process,
            Err(corruption) => return report_corruption(ctx, &corruption),
        };
        if process.calls.is_empty() {
            self.next_step(ctx, cluster, &mut rng, &mut process);
        } else if now > process.begun + TIMEOUT + ctx.swarm.slowness.patience() {
            self.finish_step(ctx, &cluster.shards, &mut rng, &mut process);
        }
        let only_one = !is_healed && rng.chance(25);
        self.ask(ctx, cluster, &mut rng, &mut process, only_one);
        self.keep_if_unfinished(process);
    }

    /// Begins a scan, a check or a window.
    fn next_step(&mut self, ctx: &mut Context<'_>, cluster: &Cluster, rng: &mut Rng, process: &mut Process) {
        if process.groups.is_empty() {
            let groups = cluster.memberships.data_groups().map(|group| group.id());
            process.groups = groups.filter(|group| !cluster.shards.map.shards_of(*group).is_empty()).collect();
        }
        if let Mode::Backup(writer) = &process.work
            && writer.check.is_none()
        {
            let is_rare = matches!(writer.tip.keys, KeyState::Missing(_)) && !process.is_last;
            if let Some(question) = writer.tip.next_scan().filter(|_| rng.chance(if is_rare { 15 } else { 60 })) {
                return scan(ctx, &cluster.shards, process, question);
            }
            if rng.chance(if process.is_last { 30 } else { 3 }) {
                let calls =
                    process.groups.iter().map(|group| (*group, leader_call(CutRequest::Now(Nothing {})))).collect();
                return process.begin_step(ctx.now, Purpose::Now, calls);
            }
        }
        let step = process.reader.begin(&process.groups);
        self.take_step(ctx, &cluster.shards, rng, process, step);
    }

    fn keep_if_unfinished(&mut self, process: Process) {
        self.process = Some(process).filter(|process| process.end() != Some(process.since));
    }

    /// Sends the questions that have no answer yet, or one of them.
    fn ask(
        &mut self,
        ctx: &mut Context<'_>,
        cluster: &mut Cluster,
        rng: &mut Rng,
        process: &mut Process,
        only_one: bool,
    ) {
        let mut open: Vec<_> = (0..process.calls.len()).filter(|index| !process.answers.contains_key(index)).collect();
        if open.len() > 1 && only_one {
            open = vec![pick(rng, &open)];
        }
        let client = if let Mode::Again { client, .. } = process.work { client } else { CLIENT };
        for index in open {
            let (group, call) = process.calls[index].clone();
            let call = with_patience(ctx, call);
            let leader = cluster.leaders.get(&group).filter(|_| matches!(call, Call::Cut(_)) && rng.chance(90));
            let nodes = leader.map_or_else(|| cluster.memberships.voters(group), |node| vec![*node]);
            if !nodes.is_empty() {
                self.last_correlation += 1;
                let correlation = self.last_correlation;
                process.asked.insert(correlation, index);
                cluster.transport.send_request(
                    ctx,
                    ctx.swarm.client_count + client,
                    pick(rng, &nodes),
                    correlation,
                    &Request { group, call },
                );
            }
        }
    }

    /// Completes the current step with the answers that have arrived.
    fn finish_step(&mut self, ctx: &mut Context<'_>, shards: &ShardTracker, rng: &mut Rng, process: &mut Process) {
        let calls = std::mem::take(&mut process.calls);
        let answers: Vec<_> = (0..calls.len()).map(|index| process.answers.remove(&index).flatten()).collect();
        process.asked.clear();
        match process.purpose {
            Purpose::Stream => {
                if rng.chance(2) {
                    check_newer_format(ctx, &process.reader, &answers);
                }
                match process.reader.on_answers(answers) {
                    Ok(step) => self.take_step(ctx, shards, rng, process, step),
                    Err(error) => ctx.fail(
                        "cut",
                        ViolationClass::Safety,
                        format!("the stream fails at {:?}: {error:?}", process.since),
                    ),
                }
            }
            _ if answers.contains(&None) => process.groups.clear(),
            Purpose::Scan => {
                let Some(Some(Response::Changes(ChangesAnswer::Keys(page)))) = answers.into_iter().next() else {
                    return;
                };
                self.add_part(ctx, shards, rng, process, BackupPart::Keys(page));
                ctx.count(CoverageKind::Backup, "page of keys");
                let Mode::Backup(writer) = &process.work else { return };
                match writer.tip.next_scan() {
                    Some(question) if rng.chance(95) => scan(ctx, shards, process, question),
                    Some(_) => {}
                    None => ctx.count(CoverageKind::Backup, "scan finished"),
                }
            }
            Purpose::Now => {
                let now = |answer| if let Some(Response::Cut(CutAnswer::Now(now))) = answer { Some(now) } else { None };
                let nows: Vec<_> = answers.into_iter().filter_map(now).collect();
                let Some(cut) = cut_after(nows.iter(), shards.map.owners.len()) else { return process.groups.clear() };
                let check = |bookmark| leader_call(CutRequest::Check(CheckRequest { cut, bookmark }));
                let calls = calls.into_iter().zip(nows).map(|((group, _), now)| (group, check(now.bookmark))).collect();
                process.begin_step(ctx.now, Purpose::Check(process.begun, cut), calls);
            }
            Purpose::Check(begun, cut) => {
                let part =
                    |answer| if let Some(Response::Cut(CutAnswer::Check(check))) = answer { Some(check) } else { None };
                if let Mode::Backup(writer) = &mut process.work {
                    writer.check = Some((begun, StateCheck::of_groups(cut, answers.into_iter().filter_map(part))));
                }
                process.reader.stop_at(Some(cut));
                self.add_check(ctx, shards, rng, process);
            }
        }
    }

    fn take_step(
        &mut self,
        ctx: &mut Context<'_>,
        shards: &ShardTracker,
        rng: &mut Rng,
        process: &mut Process,
        step: ReaderStep,
    ) {
        match step {
            ReaderStep::Ask(questions) => process.begin_step(ctx.now, Purpose::Stream, stream_calls(questions)),
            ReaderStep::Deliver(window) => self.on_window(ctx, shards, rng, process, window),
            ReaderStep::Wait => {}
            ReaderStep::Remap => process.groups.clear(),
        }
    }

    fn on_window(
        &mut self,
        ctx: &mut Context<'_>,
        shards: &ShardTracker,
        rng: &mut Rng,
        process: &mut Process,
        window: ChangeWindow,
    ) {
        let since = window.since;
        let until = window.until;
        let end = process.end();
        if since != process.since || until < since || end.is_some_and(|end| until > end) {
            let text =
                format!("a window from {since:?} to {until:?} follows {:?}, and the end is {end:?}", process.since);
            ctx.fail("cut", ViolationClass::Safety, text);
        }
        process.since = until;
        match process.work {
            Mode::Again { client: TENANT, .. } => {
                let rights = Rights::tenant(TENANT);
                if let Some(row) = window.rows.iter().find(|row| !may_see(&rights, row)) {
                    ctx.fail("grants", ViolationClass::Safety, format!("the stream shows {row:?} to {rights:?}"));
                }
                return;
            }
            Mode::Again { .. } => {}
            Mode::Backup(_) => {
                if window.trimmed.is_some() {
                    ctx.count(CoverageKind::Backup, "keys trimmed");
                }
                self.rows += window.rows.len();
                self.add_part(ctx, shards, rng, process, window.clone().into());
                self.add_check(ctx, shards, rng, process);
            }
        }
        ctx.history.windows.push(WindowRecord { filter: process.filter.clone(), window });
    }

    /// Adds a part to the next object, and may store that. A check is stored at once.
    fn add_part(
        &mut self,
        ctx: &mut Context<'_>,
        shards: &ShardTracker,
        rng: &mut Rng,
        process: &mut Process,
        part: BackupPart,
    ) {
        let Mode::Backup(writer) = &mut process.work else { return };
        let is_due = process.is_last || matches!(part, BackupPart::Check(_)) || rng.chance(40);
        let mut added = writer.parts.add(part, &mut writer.tip, shards.map.owners.len());
        if added.is_ok() && is_due && !writer.parts.is_empty() {
            added = ctx.history.backup.append(BACKUP, std::mem::take(&mut writer.parts), &writer.tip);
            self.stored = writer.tip.clone();
            ctx.count(CoverageKind::Backup, "object stored");
        }
        if let Err(corruption) = added {
            report_corruption(ctx, &corruption);
        }
    }

    /// Stores the check if the stream has reached its cut.
    fn add_check(&mut self, ctx: &mut Context<'_>, shards: &ShardTracker, rng: &mut Rng, process: &mut Process) {
        let Mode::Backup(writer) = &mut process.work else { return };
        let end = writer.tip.end;
        let Some((begun, check)) = writer.check.take_if(|(_, check)| check.cut <= end) else { return };
        self.add_part(ctx, shards, rng, process, BackupPart::Check(check));
        process.reader.stop_at(None);
        ctx.history.backup.checked.push((begun, end));
        ctx.count(CoverageKind::Backup, "check stored");
    }

    /// A response has arrived. After a refusal other than `Moved`, the next turn asks again.
    pub(crate) fn on_response(
        &mut self,
        ctx: &mut Context<'_>,
        cluster: &mut Cluster,
        correlation: u64,
        response: &Response,
    ) {
        let Some(mut process) = self.process.take().filter(|_| !ctx.is_state_corrupted) else { return };
        let refusal = if let Response::Refused(refused) = response { Some(refused.why) } else { None };
        if let Some(index) =
            process.asked.remove(&correlation).filter(|_| refusal.is_none_or(|why| why == RefusalReason::Moved))
        {
            process.answers.insert(index, refusal.is_none().then(|| response.clone()));
            if process.answers.len() == process.calls.len() {
                let mut rng = self.rng.fork();
                self.finish_step(ctx, &cluster.shards, &mut rng, &mut process);
                // Only pages are sure to end, so all else waits for a turn.
                let is_page = matches!(
                    process.calls.first(),
                    Some((_, Call::Changes(ChangesCall::Rows(_) | ChangesCall::Keys(_))))
                );
                if is_page && (process.is_last || rng.chance(80)) {
                    self.ask(ctx, cluster, &mut rng, &mut process, false);
                }
            }
        }
        self.keep_if_unfinished(process);
    }
}

impl Process {
    fn end(&self) -> Option<Timestamp> {
        if let Mode::Again { end, .. } = self.work { Some(end) } else { None }
    }

    fn begin_step(&mut self, now: u64, purpose: Purpose, calls: Vec<(GroupId, Call)>) {
        self.begun = now;
        self.purpose = purpose;
        self.calls = calls;
    }
}

pub(crate) fn leader_call(question: CutRequest) -> Call {
    Call::Cut(CutCall { question, deadline: DEADLINE })
}

pub(crate) fn stream_calls(questions: Vec<(GroupId, StreamRequest)>) -> Vec<(GroupId, Call)> {
    let call = |question| match question {
        StreamRequest::Replica(call) => Call::Changes(call),
        StreamRequest::Leader(question) => leader_call(question),
    };
    questions.into_iter().map(|(group, question)| (group, call(question))).collect()
}

fn draw_filter(rng: &mut Rng, accounts: u64) -> ChangeFilter {
    let account = Some(AccountId(between(rng, 1, accounts.max(1)).into()));
    match rng.below(6) {
        0 => ChangeFilter::ALL,
        1 => ChangeFilter::LEDGER,
        2 => ChangeFilter { ledger: Some(pick(rng, &[1, 2])), ..ChangeFilter::ALL },
        3 => ChangeFilter { code: Some(1), ..ChangeFilter::LEDGER },
        4 => ChangeFilter { of_ledger: false, keys: Some(Bytes::new()), ..ChangeFilter::ALL },
        _ => ChangeFilter { account, ..ChangeFilter::LEDGER },
    }
}

fn start(ctx: &mut Context<'_>, nodes: &Nodes, rng: &mut Rng) -> Result<Process, BackupCorruption> {
    let swarm = ctx.swarm;
    let is_last = ctx.healed;
    let layout = swarm.shape.map.layout.clone();
    let accounts = swarm.shape.accounts;
    let initial_balance = swarm.shape.initial_balance;
    let origin = StreamOrigin { layout, accounts, initial_balance, ancestors: Vec::new() };
    let cluster_id = nodes.cluster_id();
    let tip = ctx.history.backup.resume(&BackupHeader { id: BACKUP, cluster: cluster_id, origin })?;
    let windows = &ctx.history.windows;
    // Two of three indexes are out of range, so at most a third of the processes read old windows again.
    let earlier = windows.get(rng.below(3 * windows.len() as u64 + 1) as usize).map(|record| record.window.since);
    let (since, filter, work) = match earlier.filter(|since| *since < tip.end && !is_last) {
        Some(since) if rng.chance(25) => (since, ChangeFilter::ALL, Mode::Again { end: tip.end, client: TENANT }),
        Some(since) => (since, draw_filter(rng, accounts), Mode::Again { end: tip.end, client: CLIENT }),
        None => {
            if tip != BackupTip::EMPTY {
                ctx.count(CoverageKind::Backup, "writer resumed");
            }
            (
                tip.end,
                ChangeFilter::ALL,
                Mode::Backup(Box::new(Writer { tip, parts: PackedParts::default(), check: None })),
            )
        }
    };
    let bytes = if is_last { LARGE_WINDOW } else { pick(rng, &WINDOW_BYTES) };
    let reader = StreamReader::new(&swarm.shape.map.layout, since, filter.clone(), bytes);
    let mut process = Process {
        reader,
        filter,
        since,
        work,
        is_last,
        groups: Vec::new(),
        purpose: Purpose::Stream,
        calls: Vec::new(),
        answers: BTreeMap::new(),
        asked: BTreeMap::new(),
        begun: 0,
    };
    process.reader.stop_at(process.end());
    Ok(process)
}

fn report_corruption(ctx: &mut Context<'_>, corruption: &BackupCorruption) {
    ctx.fail("cut", ViolationClass::Safety, format!("an object of the backup {corruption}"));
}

fn scan(ctx: &Context<'_>, shards: &ShardTracker, process: &mut Process, question: KeysRequest) {
    let group = shards.map.owner(question.shard);
    process.begin_step(ctx.now, Purpose::Scan, vec![(group, Call::Changes(ChangesCall::Keys(question)))]);
}

/// Checks that the reader would stop if a replica reported a format version that it does not know.
fn check_newer_format(ctx: &mut Context<'_>, reader: &StreamReader, answers: &[Option<Response>]) {
    let mut answers = answers.to_vec();
    let Some(Some(Response::Changes(ChangesAnswer::Watermark(mark)))) = answers.last_mut() else { return };
    mark.format_version = FORMAT + 1;
    if !matches!(reader.clone().on_answers(answers), Err(StreamError::FormatVersion(_))) {
        ctx.fail("cut", ViolationClass::Safety, "the reader continues at a newer format version".to_owned());
    }
}

/// Whether a tenant may get this row. The stream must not show other tenants' names, or any digest.
fn may_see(rights: &Rights, row: &Change) -> bool {
    let is_own = |ledger| rights.ledger == Some(ledger);
    row.by.is_none()
        && match &row.what {
            ChangeContent::Posted(posting) => is_own(posting.transfer.ledger),
            ChangeContent::Transition(transition) => is_own(transition.ledger()),
            ChangeContent::Key((key, _)) => key.ledger().is_none_or(is_own),
            ChangeContent::Outcome(decided) if decided.digest.is_some() => false,
            ChangeContent::Outcome(decided) => decided.decode_record().is_none_or(|record| {
                record == record.clone().without_digest()
                    && record.name.as_str().split(':').next() == rights.names
                    && record.ledgers.into_iter().all(is_own)
            }),
        }
}
