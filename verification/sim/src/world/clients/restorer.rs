//! Restores a cut of a backup into a second world, with other groups and nodes. [`RestorePoint`] checks the result.
//!
//! Every founder [builds its own groups](crate::restore), and `init` creates the cluster from them. Some founders start
//! late or lose their disks. From the start, clients of the old cluster repeat some of their requests, each twice.
//! One writes a key, whose revision must exceed all of the old cluster, although the new clocks begin at the cut or
//! before it.

use std::collections::BTreeMap;

use drachma_actors::bootstrap::restored_groups;
use drachma_ledger::LedgerLimits;
use drachma_ledger::backup::chain::{BackupHeader, BackupPart, FIRST_TIMESTAMP};
use drachma_protocol::format::FORMAT;
use drachma_protocol::ids::{ClusterId, GroupId, TransferId, TxnId};
use drachma_protocol::message::changes::{ChangesAnswer, ChangesCall, StreamOrigin};
use drachma_protocol::message::client::{Call, Request, Response};
use drachma_protocol::message::command::{ClientCommand, CommandKind, Entry, EntryContent};
use drachma_protocol::model::{
    ChangeContent, Key, Operation, Outcome as Decided, Put, Reason, Revision, Transaction, TransferResult, Transition,
    Value,
};
use drachma_protocol::placement::map::ShardMap;
use drachma_protocol::rng::Rng;
use drachma_protocol::stream::{ChangeCursor, CursorError};
use drachma_protocol::time::{Date, LogTime, Span, Timestamp};
use drachma_protocol::wire::codec::{Nothing, to_vec};

use crate::checkers::cut::restored::RestorePoint;
use crate::checkers::{Checkers, Violation, ViolationClass, conservation, digests, liveness, prefix, rows};
use crate::clock::EPOCH;
use crate::coverage::CoverageKind;
use crate::disk::Crash;
use crate::draw::{between, exponential, pick, shuffle};
use crate::ending::RunVerdict;
use crate::faults::{FaultKind, Swarm};
use crate::history::{ClosingRecord, History};
use crate::restore::RestoreJob;
use crate::roles::RealRoles;
use crate::shape::ClusterShape;
use crate::world::cluster::Cluster;
use crate::world::cluster::nodes::Nodes;
use crate::world::context::Context;
use crate::world::events::Event;
use crate::world::operators::creation::Restores;
use crate::world::{RunOutcome, World};
use crate::{backup, panics};

/// Its client number, counted from the first after the ordinary clients.
pub(crate) const CLIENT: u32 = 8;
/// The mean time between two turns, in microseconds.
const TURN: u64 = 30_000;
/// When a request without an answer is repeated, in microseconds.
const RETRY_AFTER: u64 = 300_000;
/// How long there are faults, and how long the cluster may take after them, in microseconds.
const SAFETY: u64 = 2_000_000;
const LIVENESS: u64 = 60_000_000;
/// The number of transfers that are repeated, and that of transactions.
const RETRIES: usize = 16;
/// The most lines of the second world's trace in a report.
const LINES: usize = 200;

/// The old cluster's clients, who retry.
pub(crate) struct Restorer {
    rng: Rng,
    old_cluster: ClusterId,
    cut: Timestamp,
    /// The requests without a final answer, by correlation id.
    open: BTreeMap<u64, PendingRequest>,
    answers: Vec<(TxnId, Decided)>,
}

struct PendingRequest {
    purpose: Purpose,
    request: Request,
    due: u64,
}

#[derive(Clone, Copy, Debug)]
enum Purpose {
    Retry(TxnId),
    /// A write of a key, with the greatest revision of the old cluster.
    Write(Revision),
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
            restore(&header, &parts, cut, &outcome.history, rng, lines)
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
/// If the backup cannot be restored up to the cut.
fn restore(
    header: &BackupHeader,
    parts: &[BackupPart],
    cut: Timestamp,
    old: &History,
    rng: &mut Rng,
    lines: usize,
) -> Result<RunOutcome, String> {
    let (mut books, has_keys) = backup::replay(&header.origin, parts, cut, |_, _| {})?;
    books.remove_unfinished_closings();
    let expected = RestorePoint::new(backup::rows(parts), books.keys.into_map(), cut)?;
    let [books_turn, controls] = [old.books.len(), old.closings.len()].map(|count| (count > 0).then_some(TURN));
    let swarm = Swarm { books: books_turn, controls, ..draw_swarm(header, cut, rng) };
    let roles = RealRoles::new(swarm.shape.clone());
    let latest = backup::rows(parts).filter(|row| row.at.timestamp < cut).map(|row| row.at.date).max();
    let genesis = swarm.shape.genesis(GroupId::NONE);
    let table_parts = swarm.shape.parts;
    let job = RestoreJob { origin: &header.origin, parts, genesis, table_parts, drops_closings: true };
    let restores = panics::catch(|| build(&job, &swarm.shape, latest.unwrap_or_default(), rng))??;
    let events: Vec<_> = restores.machines.values().flat_map(|machine| machine.events.clone()).collect();
    let mut world = World::with_restores(&swarm, &roles, checkers(parts), restores, rng, lines);
    // Each may be beyond the cut.
    world.ctx.history.closings =
        old.closings.iter().map(|closing| ClosingRecord { closed: None, ..*closing }).collect();
    for event in events {
        world.ctx.count(CoverageKind::Backup, event);
    }
    let mut requests = retries(&swarm.shape.map, old, &expected, rng);
    requests.extend(greatest_revision(old, parts).map(|old| (Purpose::Write(old), write(&swarm.shape.map, rng))));
    requests
        .push((Purpose::Origin, Request { group: GroupId(1), call: Call::Changes(ChangesCall::Origin(Nothing {})) }));
    let open = (1..).zip(requests.into_iter().map(|(purpose, request)| PendingRequest { purpose, request, due: 0 }));
    let restorer =
        Restorer { rng: rng.fork(), old_cluster: header.cluster, cut, open: open.collect(), answers: Vec::new() };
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

/// Restores each founder on its own machine. `latest` is the last date below the cut.
fn build(job: &RestoreJob<'_>, shape: &ClusterShape, latest: Date, rng: &mut Rng) -> Result<Restores, String> {
    // Sometimes the backup has dates in the new cluster's future.
    let now = latest.0.saturating_sub(EPOCH + pick(rng, &[0, 0, 0, 2_000_000]));
    let mut restores = Restores { now, ..Restores::default() };
    let map = shape.cluster();
    let mut digests = BTreeMap::new();
    for node in shape.nodes() {
        let groups = restored_groups(&map, node);
        if groups.is_empty() {
            continue;
        }
        let interruptions = pick(rng, &[0, 0, 1, 3]);
        let machine = job.build(groups, interruptions, rng)?;
        for &(group, digest) in &machine.digests {
            if *digests.entry(group).or_insert(digest) != digest {
                return Err(format!("{node} has restored another state of {group} than its peers"));
            }
        }
        restores.machines.insert(node, machine);
    }
    // The checker of digests compares each replica's date with this one.
    let entry = Entry { format: FORMAT, time: LogTime(0), date: latest, content: EntryContent::Commands(Vec::new()) };
    restores.logs = digests.into_keys().map(|group| (group, vec![to_vec(&entry).into()])).collect();
    Ok(restores)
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

/// A cluster with the backup's layout, and faults that damage no file.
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
        witnesses: rng.chance(25).into(),
        ..ClusterShape::draw(rng, groups)
    };
    let mut swarm = Swarm::draw(rng).without_faults(shape, pick(rng, &[100, 2_000]));
    let kinds = [FaultKind::Kill, FaultKind::PowerLoss, FaultKind::CrashPoint, FaultKind::Pause, FaultKind::Partition];
    swarm.kinds = kinds.into_iter().filter(|_| rng.chance(50)).collect();
    swarm.kinds.extend(rng.chance(30).then_some(FaultKind::Wipe));
    swarm.late_founders = pick(rng, &[None, Some(3_000), Some(20_000)]);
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

/// The greatest revision that a client or the backup has got from the old cluster, before the cut or after it.
fn greatest_revision(old: &History, parts: &[BackupPart]) -> Option<Revision> {
    let answers = old.all_transactions().flat_map(|(_, record)| &record.answers);
    let saved = backup::rows(parts).filter_map(|row| match &row.what {
        ChangeContent::Key((_, Some(entry))) => Some(entry.revision),
        _ => None,
    });
    answers.filter_map(|answer| answer.revision).chain(saved).max()
}

/// A put of a new key, which expires during the run, so that only restored keys are left.
fn write(map: &ShardMap, rng: &mut Rng) -> Request {
    let key = Key::new(format!("restored{}", rng.below(100))).expect("a short name is a key");
    let group = map.owner_of_key(&key);
    let put = Put { key, value: Value::from(1), ttl: Some(Span(RETRY_AFTER)) };
    let body = to_vec(&Transaction::new(TransferId(rng.next_u128()), Vec::new(), vec![Operation::Put(put)])).into();
    let kind = CommandKind::Transaction;
    let command = ClientCommand { kind, deadline: Span(RETRY_AFTER), epoch: map.epoch, count: 1, body };
    Request { group, call: Call::Command(command) }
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
        let command = ClientCommand { kind, deadline, epoch, count: 1, body };
        Some((Purpose::Retry(id), Request { group: map.owner_of(id.first)?, call: Call::Command(command) }))
    });
    let mut requests: Vec<_> = requests.flat_map(|request| [request.clone(), request]).collect();
    shuffle(rng, &mut requests);
    requests
}

impl Restorer {
    /// The old cluster's cursors are valid up to the cut, and no further.
    fn check_cursors(&self, ctx: &mut Context<'_>, nodes: &Nodes, origin: &StreamOrigin) {
        let old = self.old_cluster;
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
    fn on_answer(&mut self, ctx: &mut Context<'_>, cluster: &Cluster, purpose: Purpose, response: &Response) -> bool {
        let result = match (purpose, response) {
            (Purpose::Origin, Response::Changes(ChangesAnswer::Origin(origin))) => {
                self.check_cursors(ctx, &cluster.nodes, origin);
                return true;
            }
            (Purpose::Write(old), Response::Transaction(done)) if done.result.is_outcome() => {
                if done.revision <= Some(old) {
                    let text = format!("a new write gets {done:?}, but the old cluster had the revision {old}");
                    ctx.fail("restore", ViolationClass::Safety, text);
                }
                ctx.count(CoverageKind::Backup, "revision after a restore");
                return true;
            }
            // The retries that write keys are from below the cut, and the cluster no longer knows their revisions.
            (Purpose::Retry(id), Response::Transaction(done)) if done.revision.is_some() => {
                ctx.fail("restore", ViolationClass::Safety, format!("a retry of {id} gets a revision: {done:?}"));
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

    /// May kill a leader. The first leaderships are so short that random faults would mostly miss them.
    fn disturb(&mut self, ctx: &mut Context<'_>, cluster: &mut Cluster) {
        if ctx.healed || self.open.is_empty() || !self.rng.chance(10) {
            return;
        }
        let group = pick(&mut self.rng, &ctx.swarm.shape.map.owners);
        if let Some(node) = cluster.leaders.get(&group).and_then(|node| cluster.nodes.index_of(*node)) {
            ctx.count(CoverageKind::Backup, "leader crashed after a restore");
            cluster.crash(ctx, node, Crash::Kill, self.rng.below(RETRY_AFTER));
        }
    }

    /// Sends the requests that are due.
    pub(crate) fn on_turn(&mut self, ctx: &mut Context<'_>, cluster: &mut Cluster) {
        let now = ctx.now;
        ctx.schedule_in(1 + exponential(&mut self.rng, TURN), Event::Restore);
        self.disturb(ctx, cluster);
        let Restorer { rng, open, .. } = self;
        for (correlation, open) in open.iter_mut().take(RETRIES).filter(|(_, open)| open.due <= now) {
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
        if let Some(open) = self.open.remove(&correlation)
            && !self.on_answer(ctx, cluster, open.purpose, response)
        {
            self.open.insert(correlation, PendingRequest { due: ctx.now, ..open });
        }
    }

    /// Describes what the restore still waits for.
    pub(crate) fn pending_work(&self) -> Option<String> {
        self.open.values().next().map(|open| format!("the restore waits for {:?}", open.purpose))
    }
}
