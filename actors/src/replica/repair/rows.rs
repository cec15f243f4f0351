//! Repairs the history with the rows of other replicas, and lends them its own.
//!
//! One damaged file is repaired at a time, first the one that an entry waits for. An *attempt* reads what is left of
//! it, asks each full replica in turn for every chunk with a hole, and writes a [new
//! file](drachma_ledger::lsm::repair). That needs no leader, no progress in applying, and not the thread of long
//! merges. Holes that stay are tried again forever, with growing pauses.
//!
//! A chunk with gaps is only used once the entries that allow them are applied here. If a hole keeps this replica from
//! getting there, it installs another's snapshot over its own rows, and repairs then.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use bytes::Bytes;
use drachma_ledger::Ledger;
use drachma_ledger::lsm::repair::{CopyOutcome, FileRepair, PendingFileRepair};
use drachma_ledger::lsm::{FileContent, FileOrigin, ScanResult};
use drachma_ledger::snapshot::{HistoryLog, HistoryPosition};
use drachma_protocol::ids::{NodeId, Slot};
use drachma_protocol::message::PaxosMessage;
use drachma_protocol::message::damage::{DamageStatus, Hole};
use drachma_protocol::message::paxos::{FetchRows, HistoryRows};
use drachma_protocol::placement::cluster::GroupFact;
use drachma_protocol::time::{Span, Time};

use crate::replica::common::{Context, ReplicaConfig};
use crate::replica::flow::{self, Flow};
use crate::role::{Effect, Effects, Event};

/// The least silence after which an attempt continues without a replica.
const PATIENCE: Span = Span::from_millis(200);
/// The pause after a failed attempt. It doubles with each failure, [`DOUBLINGS`] times.
const PAUSE: Span = Span::from_millis(100);
const DOUBLINGS: u32 = 5;
/// After this time, a replica that has yet to get the rows counts as having no copy.
const LAG_TIMEOUT: Span = Span::from_millis(10_000);
/// How long further repairs may delay the snapshot that makes the earlier ones durable.
const SNAPSHOT_DELAY: Span = Span::from_millis(10_000);
/// Maximum number of chunks that are being read for other replicas.
const LENT_LIMIT: usize = 8;

/// The repairs of a replica's history, and its part in those of others.
#[derive(Clone, Default)]
pub(super) struct RowRepair {
    lent: Vec<LentChunk>,
    /// The damaged files, each named by its log and its content.
    open: BTreeMap<(HistoryLog, FileContent), FileAttempts>,
    attempt: Option<Attempt>,
    flow: Flow,
    /// The replicas that have not responded last time. They are asked last.
    silent: BTreeSet<NodeId>,
    /// The least slot of a snapshot that must replace the state.
    skip: Option<Slot>,
    /// When the first of the files that the last snapshot links was replaced.
    replaced: Option<Time>,
    counts: DamageStatus,
    wake: Option<Time>,
}

/// A chunk that is being read for another replica.
#[derive(Clone)]
struct LentChunk {
    node: NodeId,
    /// The response, still without its pages.
    rows: HistoryRows,
    pages: ScanResult<Vec<Bytes>>,
}

/// The other replicas that may have rows.
#[derive(Default)]
struct Peers {
    /// Those that must have all.
    members: Vec<NodeId>,
    others: BTreeSet<NodeId>,
}

/// The earlier attempts for a file.
#[derive(Clone, Default)]
struct FileAttempts {
    since: Time,
    failures: u32,
    next: Time,
    /// The chunks of which no replica had a copy in the last attempt, and those for which that has been confirmed by
    /// another.
    denied: BTreeSet<u64>,
    lost: BTreeSet<u64>,
}

impl FileAttempts {
    fn doubled(&self, span: Span) -> Span {
        Span(span.0 << self.failures.min(DOUBLINGS))
    }
}

#[derive(Clone)]
struct Attempt {
    file: (HistoryLog, FileContent),
    stage: Stage,
}

#[derive(Clone)]
enum Stage {
    Reading(ScanResult<FileRepair>),
    Fetching(Box<ChunkFetch>),
    Writing(PendingFileRepair),
}

#[derive(Clone)]
struct ChunkFetch {
    patch: FileRepair,
    /// The replicas that have not missed a response yet.
    peers: Vec<NodeId>,
    responses: BTreeMap<ChunkRequest, CopyOutcome>,
    /// The request in progress.
    request: Option<ChunkRequest>,
}

#[derive(Clone, Copy, Eq, Ord, PartialEq, PartialOrd)]
struct ChunkRequest {
    /// The first row of the chunk.
    first: u64,
    node: NodeId,
}

impl RowRepair {
    pub(super) fn deadline(&self) -> Option<Time> {
        self.wake
    }

    pub(super) fn on_timer(&mut self, cx: &mut Context<'_>) {
        cx.wake_if_due(&mut self.wake);
    }

    /// Ends all pauses, because another attempt may succeed now.
    pub(super) fn retry_now(&mut self) {
        for progress in self.open.values_mut() {
            progress.next = Time(0);
        }
    }

    /// Another state has replaced this one.
    pub(super) fn on_installed(&mut self) {
        self.attempt = None;
        self.flow.cancel();
        self.skip = None;
        self.retry_now();
    }

    pub(super) fn is_reading_for(&self, node: NodeId) -> bool {
        self.lent.iter().any(|lent| lent.node == node)
    }

    pub(super) fn flow(&mut self) -> &mut Flow {
        &mut self.flow
    }

    /// Handles another replica's copy of a chunk.
    pub(super) fn on_rows(&mut self, node: NodeId, rows: &HistoryRows, ledger: &Ledger, cx: &mut Context<'_>) {
        self.silent.remove(&node);
        let Some(Attempt { file: (log, _), stage: Stage::Fetching(fetch) }) = &mut self.attempt else { return };
        let is_asked = *log as u8 == rows.log && fetch.peers.contains(&node);
        let offered =
            is_asked.then(|| fetch.patch.offer(rows.first, &rows.pages, rows.collected_at <= ledger.applied()));
        let Some(outcome) = offered.flatten() else { return };
        let request = ChunkRequest { first: rows.first, node };
        fetch.responses.insert(request, outcome);
        if fetch.request == Some(request) {
            self.flow.on_response(node, rows.pages.iter().map(Bytes::len).sum(), cx.common.now);
        }
        if outcome == CopyOutcome::TooEarly && ledger.files().awaited_file().is_some() {
            self.skip = Some(self.skip.map_or(rows.collected_at, |slot| slot.min(rows.collected_at)));
        } else if outcome == CopyOutcome::Invalid {
            cx.effects
                .notice(Event::IgnoreMalformed, format!("{node}: other rows of {} at {}", log.name(), rows.first));
        }
    }

    pub(super) fn status(&self, ledger: &Ledger) -> DamageStatus {
        let mut status = self.counts.clone();
        for (log, found) in ledger.files().holes() {
            let hole = Hole::range(describe(log, found.part), found.rows).lost_if(found.is_lost);
            status.add(Hole { is_covered: !found.is_unreadable, ..hole });
        }
        status
    }

    /// Whether a file was damaged at the last turn.
    pub(super) fn has_damage(&self) -> bool {
        !self.open.is_empty()
    }

    /// Sends the chunks that have been read for others.
    fn send_lent(&mut self, cx: &mut Context<'_>) {
        for LentChunk { node, rows, pages } in self.lent.extract_if(.., |lent| lent.pages.get().is_some()) {
            let pages = pages.get().and_then(|pages| pages.clone().ok()).unwrap_or_default();
            let bytes = pages.iter().map(Bytes::len).sum();
            flow::send_response(node, PaxosMessage::HistoryRows(HistoryRows { pages, ..rows }), bytes, cx);
        }
    }

    /// Counts and reports the files that have been found damaged, or replaced.
    fn update_damaged(&mut self, damaged: &[(HistoryLog, FileContent)], ledger: &Ledger, cx: &mut Context<'_>) {
        let now = cx.common.now;
        for ((log, part), _) in self.open.extract_if(.., |file, _| damaged.binary_search(file).is_err()) {
            self.counts.repaired += 1;
            self.replaced.get_or_insert(now);
            cx.effects.notice(Event::HistoryRepaired, format!("repaired {}", describe(log, part)));
        }
        for (log, part) in damaged.iter().copied() {
            if self.open.contains_key(&(log, part)) {
                continue;
            }
            self.open.insert((log, part), FileAttempts { since: now, ..FileAttempts::default() });
            let FileOrigin { number, is_repair } = ledger.files().origin_of(log, part).unwrap_or_default();
            self.counts.found += 1;
            self.counts.relapses += u64::from(is_repair);
            cx.effects.notice(Event::HistoryDamaged, format!("{number:016x}, with {}", describe(log, part)));
            cx.effects.push(Effect::Continue); // The next turn hands out the tasks for indexes.
        }
    }

    /// Begins the next attempt that is due.
    fn begin(&mut self, ledger: &Ledger, cx: &mut Context<'_>) {
        let now = cx.common.now;
        let files = ledger.files();
        let is_awaited = |(log, part)| files.origin_of(log, part).map(|file| file.number) == files.awaited_file();
        let rows = self.open.iter().filter(|((_, part), _)| matches!(part, FileContent::Rows(_)));
        let next = rows.min_by_key(|(file, progress)| (progress.next.max(now), !is_awaited(**file), progress.next));
        let Some((&(log, FileContent::Rows(batch)), progress)) = next else { return };
        if now < progress.next {
            self.wake = Some(progress.next);
            return;
        }
        let (task, read) = files.begin_repair(log, batch);
        cx.effects.push(Effect::RunTask(task));
        self.attempt = Some(Attempt { file: (log, FileContent::Rows(batch)), stage: Stage::Reading(read) });
    }

    /// Continues an attempt; returns its next stage, or `None` at its end.
    fn step(
        &mut self,
        Attempt { file, stage }: Attempt,
        mapped: Option<&GroupFact>,
        ledger: &mut Ledger,
        cx: &mut Context<'_>,
    ) -> Option<Stage> {
        let (log, _) = file;
        let mut fetch = match stage {
            Stage::Reading(read) => {
                let Some(patch) = read.get() else { return Some(Stage::Reading(read)) };
                let Peers { members: mut peers, others } = Peers::of(mapped, ledger, cx);
                peers.extend(others);
                peers.sort_by_key(|node| self.silent.contains(node));
                Box::new(ChunkFetch { patch: patch.clone().ok()?, peers, responses: BTreeMap::new(), request: None })
            }
            Stage::Fetching(fetch) => fetch,
            Stage::Writing(patching) if patching.is_done() => {
                ledger.repairs().end_repair(log, patching);
                self.replaced.get_or_insert(cx.common.now);
                cx.effects.push(Effect::Continue);
                return None;
            }
            writing @ Stage::Writing(_) => return Some(writing),
        };
        if self.ask(file, &mut fetch, cx) {
            return Some(Stage::Fetching(fetch));
        }
        let members = Peers::of(mapped, ledger, cx).members;
        let lost = self.find_lost_chunks(file, &fetch, &members, cx);
        let (task, patching) = fetch.patch.finish(&lost)?;
        cx.effects.push(Effect::RunTask(task));
        Some(Stage::Writing(patching))
    }

    /// Requests the next chunk, unless a request is in progress. Returns false if nothing is left to ask.
    fn ask(&mut self, file: (HistoryLog, FileContent), fetch: &mut ChunkFetch, cx: &mut Context<'_>) -> bool {
        let now = cx.common.now;
        let open = fetch.patch.chunks_with_holes();
        let is_open = |request: &ChunkRequest| open.contains(&request.first) && !fetch.responses.contains_key(request);
        match fetch.request.filter(is_open) {
            Some(_) if self.flow.is_waiting() && !self.flow.is_silent(PATIENCE, now) => {
                self.flow.probe(cx);
                self.wake = self.flow.next_probe();
                return true;
            }
            Some(ChunkRequest { node, .. }) => {
                self.flow.give_up();
                self.silent.insert(node);
                fetch.peers.retain(|peer| *peer != node);
            }
            None => self.flow.cancel(),
        }
        let mut requests =
            open.iter().flat_map(|first| fetch.peers.iter().map(|node| ChunkRequest { first: *first, node: *node }));
        let Some(request @ ChunkRequest { first, node }) = requests.find(is_open) else { return false };
        let (log, _) = file;
        let mark = cx.common.mark;
        let snapshot = self.skip;
        cx.send(node, PaxosMessage::FetchRows(FetchRows { log: log as u8, first, mark, snapshot }));
        fetch.request = Some(request);
        self.flow.on_request(node, now);
        self.wake = self.flow.next_probe();
        true
    }

    /// Ends the requests of an attempt, and returns the chunks that are lost. That takes two attempts in which none of
    /// the `members` had a copy, because one may be repaired while another is damaged.
    fn find_lost_chunks(
        &mut self,
        file: (HistoryLog, FileContent),
        fetch: &ChunkFetch,
        members: &[NodeId],
        cx: &mut Context<'_>,
    ) -> BTreeSet<u64> {
        let now = cx.common.now;
        let open = fetch.patch.chunks_with_holes();
        if open.is_empty() {
            return BTreeSet::new();
        }
        let Some(progress) = self.open.get_mut(&file) else { return BTreeSet::new() };

        // A chunk is not lost if a peer has a copy that this replica merely cannot use yet.
        let is_early = |first: &u64| {
            fetch
                .responses
                .iter()
                .any(|(request, outcome)| request.first == *first && *outcome == CopyOutcome::TooEarly)
        };
        let has_none = |first: u64, node: NodeId| match fetch.responses.get(&ChunkRequest { first, node }) {
            Some(CopyOutcome::Short) => now.since(progress.since) >= LAG_TIMEOUT,
            heard => heard == Some(&CopyOutcome::Damaged),
        };
        let hopeless = || open.iter().copied().filter(|first| !is_early(first));
        let denied: BTreeSet<u64> = hopeless().filter(|at| members.iter().all(|node| has_none(*at, *node))).collect();
        let is_lost = |at: &u64| progress.lost.contains(at) || (denied.contains(at) && progress.denied.contains(at));
        let lost: BTreeSet<u64> = hopeless().filter(is_lost).collect();

        if let Some(first) = lost.difference(&progress.lost).next() {
            let (log, _) = file;
            cx.effects.notice(Event::RowsLost, format!("{}, in the chunk at {first}", log.name()));
        }
        // If a copy only came too early, retry soon: this replica can use it once it has caught up.
        progress.failures = if open.iter().any(is_early) { 1 } else { progress.failures.saturating_add(1) };
        progress.next = now + progress.doubled(PAUSE);
        progress.denied = denied;
        progress.lost = lost.clone();
        lost
    }

    /// Does what is due, at the end of a turn. Returns whether a snapshot should now make the repairs durable.
    pub(super) fn advance(&mut self, mapped: Option<&GroupFact>, ledger: &mut Ledger, cx: &mut Context<'_>) -> bool {
        self.send_lent(cx);
        let damaged = ledger.repairs().damaged_files();
        if damaged.is_empty() && self.open.is_empty() && self.replaced.is_none() {
            return false;
        }

        self.wake = None;
        self.skip.take_if(|slot| *slot <= ledger.applied() || damaged.is_empty());
        self.update_damaged(&damaged, ledger, cx);
        if let Some(attempt) = self.attempt.take().filter(|attempt| self.open.contains_key(&attempt.file)) {
            let file = attempt.file;
            let was_writing = matches!(attempt.stage, Stage::Writing(_));
            self.attempt = self.step(attempt, mapped, ledger, cx).map(|stage| Attempt { file, stage });
            if was_writing {
                return false; // The next turn takes stock of the new file.
            }
        }
        if self.attempt.is_none() {
            self.begin(ledger, cx);
        }

        let is_idle = self.attempt.is_none();
        self.replaced.take_if(|since| is_idle || cx.common.now.since(*since) >= SNAPSHOT_DELAY).is_some()
    }

    /// Reads a chunk for another replica, which gets one at a time.
    pub(super) fn lend(&mut self, node: NodeId, log: HistoryLog, first: u64, ledger: &Ledger, effects: &mut Effects) {
        if self.lent.len() < LENT_LIMIT && self.lent.iter().all(|lent| lent.node != node) {
            let (task, pages) = ledger.files().read_for_peer(HistoryPosition { log, position: first });
            let collected_at = ledger.files().gc_horizon(ledger.applied());
            let rows = HistoryRows { log: log as u8, first, pages: Vec::new(), collected_at };
            self.lent.push(LentChunk { node, rows, pages });
            effects.push(Effect::RunTask(task));
        }
    }

    /// Whether the snapshot of `slot` would get this replica past a hole.
    pub(super) fn wants_snapshot(&self, slot: Slot) -> bool {
        self.skip.is_some_and(|least| least <= slot)
    }
}

impl Peers {
    fn of(mapped: Option<&GroupFact>, ledger: &Ledger, cx: &Context<'_>) -> Peers {
        let config = &cx.common.config;
        let Some(group) = newest_members(mapped, ledger, config) else { return Peers::default() };
        let is_full = |node: &NodeId| *node != config.node && !group.witnesses.contains(node);
        let members: Vec<NodeId> = group.voters.iter().chain(&group.read_only).copied().filter(is_full).collect();
        let others = group.joining.iter().chain(&group.retired).copied().chain(cx.common.leader_node());
        let others = others.filter(|node| is_full(node) && !members.contains(node)).collect();
        Peers { members, others }
    }
}

/// The members by the applied entries or by the node's cluster map, whichever are newer.
pub(super) fn newest_members(mapped: Option<&GroupFact>, ledger: &Ledger, config: &ReplicaConfig) -> Option<GroupFact> {
    let applied = ledger.view().members().map(|members| GroupFact::of(config.group, config.founders.clone(), members));
    applied.into_iter().chain(mapped.cloned()).max_by_key(|fact| fact.version)
}

/// Shows the damaged files.
impl fmt::Debug for RowRepair {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.open.keys()).finish()
    }
}

fn describe(log: HistoryLog, part: FileContent) -> String {
    match part {
        FileContent::Rows(_) => format!("rows of {}", log.name()),
        FileContent::Attributes(_) => format!("an index of attributes of {}", log.name()),
        FileContent::Run(_) => format!("the index of ids of {}", log.name()),
    }
}
