//! Restores a cut of a backup into a second world, with other groups and nodes. [`RestorePoint`] checks the result.
//!
//! The operator takes the decisions of `drachma backup restore` with the same [`RestoreProgress`]. It is killed and
//! started again, while leaders crash. As soon as the first shard may serve, clients of the old cluster repeat some of
//! their requests, each twice.

use std::collections::{BTreeMap, BTreeSet};

use drachma_protocol::ids::{GroupId, ShardId, TxnId};
use drachma_protocol::ledger::{LedgerLimits, Restore, RestoreBlocker, RestoreProgress, ShardMessage};
use drachma_protocol::message::changes::{ChangesAnswer, ChangesCall, StreamOrigin};
use drachma_protocol::message::client::{Call, Request, Response};
use drachma_protocol::message::command::{ClientCommand, CommandKind};
use drachma_protocol::message::moves::CopyState;
use drachma_protocol::message::operator::{OperatorAnswer, OperatorCall, RestoreCall};
use drachma_protocol::model::{ChangeContent, Operation, Outcome as Decided, Reason, TransferResult, Transition};
use drachma_protocol::placement::map::ShardMap;
use drachma_protocol::rng::Rng;
use drachma_protocol::stream::chain::{BackupHeader, BackupPart, FIRST_TIMESTAMP};
use drachma_protocol::stream::{ChangeCursor, CursorError};
use drachma_protocol::time::{Span, Timestamp};
use drachma_protocol::wire::codec::{Nothing, to_vec};

use crate::backup;
use crate::checkers::cut::restored::RestorePoint;
use crate::checkers::{Checkers, Violation, ViolationClass, conservation, digests, liveness, prefix, rows};
use crate::clock::EPOCH;
use crate::coverage::CoverageKind;
use crate::disk::Crash;
use crate::draw::{between, exponential, pick, shuffle};
use crate::ending::RunVerdict;
use crate::faults::{FaultKind, Swarm};
use crate::history::{ClosingRecord, History};
use crate::roles::RealRoles;
use crate::shape::ClusterShape;
use crate::world::cluster::Cluster;
use crate::world::cluster::nodes::Nodes;
use crate::world::context::Context;
use crate::world::events::Event;
use crate::world::{RunOutcome, World};

/// Its client number, counted from the first after the ordinary clients.
pub(crate) const CLIENT: u32 = 8;
/// The mean time between two turns, in microseconds.
const TURN: u64 = 30_000;
/// When a request without an answer is repeated, and when a run that has ended is begun again, in microseconds.
const RETRY_AFTER: u64 = 300_000;
/// How long there are faults, and how long the cluster may take after them, in microseconds.
const SAFETY: u64 = 2_000_000;
const LIVENESS: u64 = 60_000_000;
/// The number of transfers that are repeated, and that of transactions.
const RETRIES: usize = 16;
/// The most lines of the second world's trace in a report.
const LINES: usize = 200;

/// The operator who restores the backup, and the old cluster's clients who retry.
pub(crate) struct Restorer {
    rng: Rng,
    backup: (BackupHeader, Vec<BackupPart>),
    cut: Timestamp,
    run: Invocation,
    /// How many more times the operator is killed.
    kills: u64,
    /// The requests without a final answer, by correlation id.
    open: BTreeMap<u64, PendingRequest>,
    last_correlation: u64,
    /// The shards whose copies the cluster has called complete, to any run.
    complete: BTreeSet<ShardId>,
    /// The requests that are held back until the first copies end.
    later: Vec<(Purpose, Request)>,
    answers: Vec<(TxnId, Decided)>,
}

/// The state of one run of the restore command, which is lost when that is killed.
struct Invocation {
    copies: RestoreProgress,
    next: Phase,
}

/// What a run does when all its messages are answered.
enum Phase {
    /// Not before this time.
    Offers(u64),
    Pieces,
    Seals(Box<Restore>),
    Ends(Box<Restore>),
    Exit,
    Nothing,
}

struct PendingRequest {
    purpose: Purpose,
    request: Request,
    due: u64,
}

#[derive(Clone, Copy, Debug)]
enum Purpose {
    Copy(ShardId),
    Retry(TxnId),
    Origin,
}

/// Restores a random cut of the backup of a run that has passed, or else the end of what a recovery has made, and adds
/// the result to the run's outcome. With `has_text`, a failure continues its trace.
pub(crate) fn after_run(
    outcome: &mut RunOutcome,
    recovered: Option<(BackupHeader, Vec<BackupPart>)>,
    rng: &mut Rng,
    has_text: bool,
) {
    let lines = if has_text { outcome.lines.len().min(LINES) } else { 0 };
    let recovered = recovered.filter(|_| outcome.history.backup.is_empty());
    let is_recovered = recovered.is_some();
    let restored = recovered
        .map_or_else(|| outcome.history.backup.read(), Ok)
        .map_err(|corruption| corruption.to_string())
        .and_then(|(header, parts)| {
            let end = backup::tips(&header.origin, &parts)?.last().map_or(FIRST_TIMESTAMP, |tip| tip.end);
            let cuts: Vec<_> = backup::rows(&parts).map(|row| row.at.timestamp).chain([FIRST_TIMESTAMP]).collect();
            let cut = Timestamp(pick(rng, &cuts).0 + rng.below(2));
            let cut = if is_recovered || rng.chance(20) { end } else { cut.min(end) };
            restore((header, parts), cut, &outcome.history, rng, lines)
        });
    match restored {
        Ok(second) => {
            outcome.coverage.merge(&second.coverage);
            outcome.hash ^= second.hash;
            outcome.events += second.events;
            outcome.verdict = second.verdict;
            if let RunVerdict::Failed(violation) = &mut outcome.verdict {
                violation.text = format!("in the restored cluster: {}", violation.text);
                outcome.lines.extend(second.lines);
            }
        }
        Err(text) => {
            outcome.verdict = RunVerdict::Failed(Violation { checker: "restore", class: ViolationClass::Safety, text })
        }
    }
}

/// Restores a cut of a backup into a new cluster, and checks it. `old` has the requests that clients may repeat. The
/// outcome keeps `lines` of the trace.
///
/// # Errors
/// If the backup cannot be replayed up to the cut.
fn restore(
    backup: (BackupHeader, Vec<BackupPart>),
    cut: Timestamp,
    old: &History,
    rng: &mut Rng,
    lines: usize,
) -> Result<RunOutcome, String> {
    let (header, parts) = &backup;
    let (mut books, has_keys) = backup::replay(&header.origin, parts, cut, |_, _| {})?;
    books.remove_unfinished_closings();
    let expected = RestorePoint::new(backup::rows(parts), books.keys, cut)?;
    let latest = backup::rows(parts).filter(|row| row.at.timestamp < cut).map(|row| row.at.date.0).max();
    let [books_turn, controls] = [old.books.len(), old.closings.len()].map(|count| (count > 0).then_some(TURN));
    let swarm = Swarm { books: books_turn, controls, ..draw_swarm(header, cut, rng) };
    let roles = RealRoles::new(swarm.shape.clone());
    let mut world = World::new(&swarm, &roles, checkers(parts), rng, lines);
    // Each may be beyond the cut.
    world.ctx.history.closings =
        old.closings.iter().map(|closing| ClosingRecord { closed: None, ..*closing }).collect();
    // Sometimes the backup has dates in the new cluster's future.
    world.ctx.now = latest.unwrap_or(0).saturating_sub(EPOCH + pick(rng, &[0, 0, 0, 2_000_000]));
    let mut later = retries(&swarm.shape.map, old, &expected, rng);
    later.push((Purpose::Origin, Request { group: GroupId(1), call: Call::Changes(ChangesCall::Origin(Nothing {})) }));
    let run = Invocation { copies: RestoreProgress::default(), next: Phase::Offers(0) };
    let kills = rng.below(3);
    let restorer = Restorer {
        rng: rng.fork(),
        backup,
        cut,
        run,
        kills,
        open: BTreeMap::new(),
        last_correlation: 0,
        complete: BTreeSet::new(),
        later,
        answers: Vec::new(),
    };
    world.ctx.is_restored = true;
    world.clients.restorer = Some(Box::new(restorer));
    world.ctx.schedule_in(TURN, Event::Restore);
    world.run_catching_panics();
    if let Some(restorer) = world.clients.restorer.take().filter(|_| world.ctx.verdict.has_passed()) {
        let ledgers = world.cluster.healthy_replicas().map(|(_, ledger, group)| (group, ledger)).collect();
        if let Err(text) = expected.check(&swarm.shape, &ledgers, &restorer.answers, &world.ctx.history) {
            world.ctx.fail("restore", ViolationClass::Safety, format!("at {cut:?}: {text}"));
        }
        world.ctx.count(CoverageKind::Backup, if has_keys { "restored" } else { "restored without keys" });
    }
    Ok(world.outcome())
}

/// The checkers that work without the clients' requests to the old cluster.
fn checkers(backup: &[BackupPart]) -> Checkers {
    let nameless = backup::rows(backup).filter_map(|row| match &row.what {
        ChangeContent::Transition(transition) => match **transition {
            Transition::Created((new, None)) => Some(new.id),
            _ => None,
        },
        _ => None,
    });
    let mut checkers = Checkers::none();
    checkers.add(Box::new(prefix::Prefix::default()));
    checkers.add(Box::new(digests::Digests::default()));
    checkers.add(Box::new(liveness::Liveness));
    checkers.add(Box::new(conservation::Conservation));
    checkers.add(Box::new(rows::Rows { nameless: nameless.collect() }));
    checkers
}

/// A cluster with the backup's layout, and faults that lose no disk.
fn draw_swarm(BackupHeader { cluster, origin, .. }: &BackupHeader, cut: Timestamp, rng: &mut Rng) -> Swarm {
    let shards = origin.layout.shards() as u16;
    let groups = between(rng, 1, shards.min(4).into()) as u16;
    let mut owners: Vec<_> = (0..shards).map(|shard| GroupId(shard % groups + 1)).collect();
    shuffle(rng, &mut owners);
    let shape = ClusterShape {
        map: ShardMap::new(origin.layout.clone(), owners),
        accounts: origin.accounts,
        initial_balance: origin.initial_balance,
        ancestors: origin.ancestors.iter().copied().chain([(*cluster, cut)]).collect(),
        limits: LedgerLimits::default(),
        ..ClusterShape::draw(rng, groups)
    };
    let mut swarm = Swarm::draw(rng).without_faults(shape, pick(rng, &[100, 2_000]));
    let kinds = [FaultKind::Kill, FaultKind::PowerLoss, FaultKind::CrashPoint, FaultKind::Pause, FaultKind::Partition];
    swarm.kinds = kinds.into_iter().filter(|_| rng.chance(50)).collect();
    swarm.mean_gap = 400_000;
    swarm.mean_length = 200_000;
    swarm.network.loss = pick(rng, &[0, 10]);
    swarm.network.duplicate = pick(rng, &[0, 50]);
    swarm.client_count = 0;
    swarm.quorum_only = false;
    swarm.broken_links = None;
    swarm.safety = SAFETY;
    swarm.liveness = Some(LIVENESS);
    swarm
}

/// Some answered requests of the old cluster, each twice. Those beyond the cut only pay, so that the keys stay as
/// restored.
fn retries(map: &ShardMap, old: &History, expected: &RestorePoint, rng: &mut Rng) -> Vec<(Purpose, Request)> {
    // Otherwise the outcome of the id may be that of other content.
    let is_own = |id: TxnId, answered: Decided| {
        answered != Decided::Rejected(Reason::IdConflict)
            && expected.outcome(id).is_none_or(|outcome| outcome == answered)
    };
    let mut transfers: Vec<_> = old
        .transfers
        .iter()
        .filter_map(|(id, record)| {
            let transfer = &record.transfer;
            let answered = record.outcome()?;
            let is_across = map.owner_of(transfer.debit)? != map.owner_of(transfer.credit)?;
            let kind = if is_across { CommandKind::TransfersAcross } else { CommandKind::Transfers };
            is_own(*id, answered).then(|| (*id, kind, to_vec(&vec![*transfer])))
        })
        .collect();
    let mut transactions: Vec<_> = old
        .all_transactions()
        .filter_map(|(id, record)| {
            let transaction = &record.transaction;
            let answered = record.answers.first()?.outcome;
            let only_pays = transaction.operations.iter().all(|operation| matches!(operation, Operation::Transfer(_)));
            let kind = if transaction.participants(map).is_cross_group() {
                CommandKind::TransactionAcross
            } else {
                CommandKind::Transaction
            };
            let is_wanted = transaction.writes() && (only_pays || expected.outcome(*id).is_some());
            (is_wanted && is_own(*id, answered)).then(|| (*id, kind, to_vec(transaction)))
        })
        .collect();
    shuffle(rng, &mut transfers);
    shuffle(rng, &mut transactions);
    let chosen = transfers.into_iter().take(RETRIES).chain(transactions.into_iter().take(RETRIES));
    let requests = chosen.filter_map(|(id, kind, body)| {
        let deadline = Span(RETRY_AFTER);
        let epoch = map.epoch;
        let body = body.into();
        let command = ClientCommand { kind, session: None, sequence: 1, deadline, epoch, count: 1, body };
        Some((Purpose::Retry(id), Request { group: map.owner_of(id.first)?, call: Call::Command(command) }))
    });
    let mut requests: Vec<_> = requests.flat_map(|request| [request.clone(), request]).collect();
    shuffle(rng, &mut requests);
    requests
}

impl Restorer {
    fn queue(&mut self, purpose: Purpose, request: Request) {
        self.last_correlation += 1;
        self.open.insert(self.last_correlation, PendingRequest { purpose, request, due: 0 });
    }

    fn is_copying(&self) -> bool {
        self.open.values().any(|open| matches!(open.purpose, Purpose::Copy(_)))
    }

    /// The run ends, and another begins. What it has sent may still arrive.
    fn begin_again(&mut self, now: u64) {
        self.open.retain(|_, open| !matches!(open.purpose, Purpose::Copy(_)));
        self.run =
            Invocation { copies: RestoreProgress::default(), next: Phase::Offers(now + self.rng.below(RETRY_AFTER)) };
    }

    fn on_blocker(&mut self, ctx: &mut Context<'_>, blocker: &RestoreBlocker) {
        match blocker {
            RestoreBlocker::Copy(copy) if matches!(copy.state, CopyState::DatesDiffer | CopyState::DiskFull) => {
                ctx.count(CoverageKind::Backup, "restore hindered");
                self.begin_again(ctx.now + RETRY_AFTER);
            }
            _ => ctx.fail("restore", ViolationClass::Safety, format!("the restore stops: {blocker:?}")),
        }
    }

    /// Makes all pieces, as every run does.
    fn pieces(&self) -> Result<Restore, String> {
        let (BackupHeader { origin, .. }, parts) = &self.backup;
        let mut restore = Restore::new(&origin.layout, self.cut);
        let (mut books, _) = backup::replay(origin, parts, self.cut, |rows, books| restore.add(rows, books))?;
        books.remove_unfinished_closings();
        restore
            .tables(&books)
            .into_iter()
            .try_for_each(|tables| restore.seal(tables))
            .map_err(|error| error.to_string())?;
        Ok(restore)
    }

    /// The messages of the run's next step.
    fn step(&mut self, ctx: &mut Context<'_>) -> Result<Vec<ShardMessage>, RestoreBlocker> {
        let (messages, next) = match std::mem::replace(&mut self.run.next, Phase::Nothing) {
            Phase::Offers(at) if ctx.now < at => (Vec::new(), Phase::Offers(at)),
            Phase::Offers(_) => (RestoreProgress::offers(ctx.swarm.shape.map.owners.len()), Phase::Pieces),
            // An earlier run was killed after its last end.
            Phase::Pieces if self.run.copies.is_empty() => (Vec::new(), Phase::Exit),
            Phase::Pieces => match self.pieces() {
                Ok(mut restore) => (self.run.copies.missing_pieces(&mut restore)?, Phase::Seals(Box::new(restore))),
                Err(text) => {
                    ctx.fail("restore", ViolationClass::Safety, text);
                    (Vec::new(), Phase::Nothing)
                }
            },
            Phase::Seals(restore) => (self.run.copies.repeat_seals()?, Phase::Ends(restore)),
            Phase::Ends(restore) => (self.run.copies.ends(&restore)?, Phase::Exit),
            Phase::Exit | Phase::Nothing => (Vec::new(), Phase::Nothing),
        };
        self.run.next = next;
        Ok(messages)
    }

    /// No shard serves before the cluster has called every copy complete.
    fn check_serving(&self, ctx: &mut Context<'_>, cluster: &Cluster) {
        let complete = self.complete.len();
        let shards = ctx.swarm.shape.map.owners.len();
        if complete == shards {
            return;
        }
        let serving = cluster.replicas().find_map(|(_, ledger, group)| ledger.view().map().shards_of(group).pop());
        if let Some(shard) = serving {
            ctx.fail(
                "restore",
                ViolationClass::Safety,
                format!("{shard} serves, and {complete} of {shards} copies are complete"),
            );
        }
    }

    /// The old cluster's cursors are valid up to the cut, and no further.
    fn check_cursors(&self, ctx: &mut Context<'_>, nodes: &Nodes, origin: &StreamOrigin) {
        let old = self.backup.0.cluster;
        let cut = self.cut;
        let new = nodes.cluster_id();
        let last = ChangeCursor::before(old, cut);
        let same = ChangeCursor::before(new, cut);
        let beyond = [ChangeCursor { txn: Some(TxnId::default()), ..last }, ChangeCursor::before(old, cut.next())];
        let is_refused = |cursor: ChangeCursor| cursor.in_stream(new, origin) == Err(CursorError::Diverged(same));
        if last.in_stream(new, origin) != Ok(same) || !beyond.into_iter().all(is_refused) {
            ctx.fail(
                "restore",
                ViolationClass::Safety,
                format!("the old cursors do not end at {cut:?} with {origin:?}"),
            );
        }
    }

    /// Returns whether the answer is final.
    fn on_answer(
        &mut self,
        ctx: &mut Context<'_>,
        cluster: &mut Cluster,
        purpose: Purpose,
        response: &Response,
    ) -> bool {
        let result = match (purpose, response) {
            (Purpose::Copy(shard), Response::Operator(OperatorAnswer::Restore(done))) => {
                let Ok(progress) = done.decoded() else { return false };
                self.complete.extend(progress.filter(|progress| progress.state == CopyState::Complete).map(|_| shard));
                if let Err(blocker) = self.run.copies.on_progress(shard, progress) {
                    self.on_blocker(ctx, &blocker);
                }
                self.disturb(ctx, cluster, shard);
                return true;
            }
            (Purpose::Origin, Response::Changes(ChangesAnswer::Origin(origin))) => {
                self.check_cursors(ctx, &cluster.nodes, origin);
                return true;
            }
            (_, Response::Transfers(done)) => {
                done.items.first().map_or(TransferResult::Done(Decided::Committed), |item| item.result)
            }
            (_, Response::Transaction(done)) => done.result,
            _ => return false,
        };
        let (Purpose::Retry(id), TransferResult::Done(outcome)) = (purpose, result) else { return false };
        ctx.count(CoverageKind::Backup, "retry after a restore");
        self.answers.push((id, outcome));
        true
    }

    /// May kill the operator or the shard's leader. A restore is so short that random faults would mostly miss it.
    fn disturb(&mut self, ctx: &mut Context<'_>, cluster: &mut Cluster, shard: ShardId) {
        let map = &ctx.swarm.shape.map;
        let shards = map.owners.len() as u64;
        let leader = cluster.leaders.get(&map.owner(shard)).copied();
        if self.kills > 0 && self.rng.below(2 * shards) == 0 {
            self.kills -= 1;
            ctx.count(CoverageKind::Backup, "restore killed");
            self.begin_again(ctx.now);
        }
        let leader = leader.and_then(|node| cluster.nodes.index_of(node)).filter(|_| !ctx.healed);
        if let Some(node) = leader.filter(|_| self.rng.below(3 * shards) == 0) {
            ctx.count(CoverageKind::Backup, "leader crashed in a restore");
            cluster.crash(ctx, node, Crash::Kill, self.rng.below(RETRY_AFTER));
        }
    }

    /// Takes the next step of the restore, and sends the requests that are due.
    pub(crate) fn on_turn(&mut self, ctx: &mut Context<'_>, cluster: &mut Cluster) {
        let now = ctx.now;
        let swarm = ctx.swarm;
        let map = &swarm.shape.map;
        ctx.schedule_in(1 + exponential(&mut self.rng, TURN), Event::Restore);
        self.check_serving(ctx, cluster);

        if !self.is_copying() {
            match self.step(ctx) {
                Ok(messages) => {
                    for (shard, message) in messages {
                        let call = Call::Operator(OperatorCall::Restore(RestoreCall::new(&message)));
                        self.queue(Purpose::Copy(shard), Request { group: map.owner(shard), call });
                    }
                }
                Err(blocker) => self.on_blocker(ctx, &blocker),
            }
        }
        if matches!(self.run.next, Phase::Exit) {
            for (purpose, request) in std::mem::take(&mut self.later) {
                self.queue(purpose, request);
            }
        }

        let Restorer { rng, open, .. } = self;
        let wave = 4 + map.owners.len() / 3;
        // Retries wait for the ends, so they must not take the places of a later run's messages.
        let (copies, others): (Vec<_>, Vec<_>) =
            open.iter_mut().partition(|(_, open)| matches!(open.purpose, Purpose::Copy(_)));
        let waves = copies.into_iter().take(wave).chain(others.into_iter().take(RETRIES));
        for (correlation, open) in waves.filter(|(_, open)| open.due <= now) {
            let group = open.request.group;
            let client = ctx.swarm.client_count + CLIENT;
            let leader = cluster.leaders.get(&group).copied().filter(|_| rng.chance(95));
            let node = leader.unwrap_or_else(|| pick(rng, &cluster.memberships.voters(group)));
            open.due = now + RETRY_AFTER;
            cluster.transport.send_request(ctx, client, node, *correlation, &open.request);
        }
    }

    /// Handles a response. Unless it is final, the next turn repeats the request.
    pub(crate) fn on_response(
        &mut self,
        ctx: &mut Context<'_>,
        cluster: &mut Cluster,
        correlation: u64,
        response: &Response,
    ) {
        self.check_serving(ctx, cluster);
        if let Some(open) = self.open.remove(&correlation)
            && !self.on_answer(ctx, cluster, open.purpose, response)
        {
            self.open.insert(correlation, PendingRequest { due: ctx.now, ..open });
        }
    }

    /// Describes what the restore still waits for.
    pub(crate) fn pending_work(&self) -> Option<String> {
        let open = self.open.values().next().map(|open| open.purpose);
        (open.is_some() || !matches!(self.run.next, Phase::Nothing)).then(|| format!("the restore waits for {open:?}"))
    }
}
