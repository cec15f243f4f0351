//! The bytes that a disk fault can hit, and what a node loses with them.

use std::ops::Range;

use drachma_ledger::HistoryFile;
use drachma_ledger::Ledger;
use drachma_ledger::lsm::{FileContent, FileLayout};
use drachma_ledger::snapshot::{HistoryLog, file};
use drachma_ledger::wal::index::RecordPosition;
use drachma_ledger::wal::promise;
use drachma_ledger::wal::segment::SEGMENT_HEADER_BYTES;
use drachma_protocol::ids::GroupId;
use drachma_protocol::rng::Rng;

use super::BitRot;
use crate::disk::device::File;
use crate::disk::faults::{DiskFault, FaultEffect, FaultTarget, FileFaults, PossibleLoss, VoteRisk};
use crate::disk::rows::{FileDescription, PAGE};
use crate::draw::{between, pick, shuffle};
use crate::faults::{DamageKind, DamageSite};
use crate::node::Node;
use crate::world::cluster::nodes::Nodes;
use crate::world::faults::damage::record_extents;

/// The bytes of a segment's header that store its version, in big-endian order.
const SEGMENT_VERSION_BYTES: Range<usize> = 12..14;
/// The number of chunks into which a repair divides a history file.
const CHUNKS_PER_FILE: usize = 16;

/// A file, or the part of it that belongs to a [`DamageSite`].
#[derive(Clone, Debug)]
pub(crate) struct Target {
    pub(crate) location: FaultTarget,
    /// Its pages, chunks, records or slots, in order. There is at least one.
    pub(crate) parts: Vec<Range<usize>>,
    /// A description of the contents, if this is a history file.
    pub(crate) label: Option<FileDescription>,
}

/// Which targets a round of damage prefers.
#[derive(Clone, Copy, Debug)]
pub(crate) enum TargetBias {
    Anywhere,
    /// Files that a repair or garbage collection has written, and the newest ones.
    Fresh,
    /// Rows at or beside those that this round has damaged on the previous node: their log, and the position
    /// of the damaged file's first row.
    Near(HistoryLog, u64),
}

impl TargetBias {
    pub(crate) fn draw(rng: &mut Rng) -> TargetBias {
        pick(rng, &[TargetBias::Anywhere, TargetBias::Fresh])
    }

    /// The bias for the next node, after `hit` was damaged on this one.
    pub(crate) fn after(self, hit: &Target) -> TargetBias {
        hit.label.as_ref().and_then(|label| Some(TargetBias::Near(label.log, label.first?))).unwrap_or(self)
    }

    /// Puts the preferred targets first.
    pub(crate) fn order(self, targets: &mut [Target], rng: &mut Rng) {
        shuffle(rng, targets);
        match self {
            TargetBias::Anywhere => {}
            TargetBias::Fresh => targets.sort_by_key(|target| {
                let label = target.label.as_ref();
                std::cmp::Reverse((label.map(|label| (label.is_rewritten, label.slot)), target.location))
            }),
            TargetBias::Near(log, position) => targets.sort_by_key(|target| {
                let first = target.label.as_ref().filter(|label| label.log == log).and_then(|label| label.first);
                first.map_or(u64::MAX, |first| first.abs_diff(position))
            }),
        }
    }
}

impl Target {
    /// Draws a change of its bytes, unless it would change nothing. Misdirected bytes come from one of the `others`.
    pub(crate) fn draw_change(
        &self,
        host: &Node,
        kind: DamageKind,
        others: &[Target],
        rng: &mut Rng,
    ) -> Option<FaultEffect> {
        let written = host.disk.written(self.location);
        let part = self.parts[rng.below(self.parts.len() as u64) as usize].clone();
        let at = between(rng, part.start as u64, part.end as u64 - 1) as usize;
        // The files are tiny, so some blocks are, too.
        let size = pick(rng, &[16, 512, 4096]);
        let within = match self.location {
            FaultTarget::File(File::Promise(_)) => part.clone(), // Nothing reads the bytes between its slots.
            _ => self.parts[0].start..self.parts.last()?.end,
        };
        let block = (at / size * size).max(within.start)..((at / size + 1) * size).min(within.end);
        // A process continues writing to a segment that has lost its name or its end, which would be a lost disk.
        let is_open = match self.location {
            FaultTarget::File(File::Segment(segment)) => host.is_up() && host.disk.is_last(segment),
            _ => false,
        };
        let effect = match kind {
            DamageKind::Flip => FaultEffect::Bytes(at, vec![written[at] ^ (1 << rng.below(8))]),
            DamageKind::Zeros => FaultEffect::Bytes(block.start, vec![0; block.len()]),
            DamageKind::Misdirected => {
                let other = &others[rng.below(others.len() as u64) as usize];
                // Intact bytes at the beginning of a part are the most likely to pass.
                let (source_offset, overwritten) = match rng.below(3) {
                    0 => (other.parts[rng.below(other.parts.len() as u64) as usize].start, part),
                    1 => (part.start, part.start..within.end.min(part.start + 4096)),
                    _ => (block.start, block),
                };
                let source = host.disk.written(other.location).into_iter().skip(source_offset);
                FaultEffect::Bytes(overwritten.start, source.take(overwritten.len()).collect())
            }
            DamageKind::LostWrite => match host.disk.previous(self.location) {
                Some(previous) => FaultEffect::Stale(previous.to_vec()),
                None => FaultEffect::Bytes(part.start, vec![0; part.len()]),
            },
            DamageKind::Truncated | DamageKind::Missing if is_open => return None,
            DamageKind::Truncated => FaultEffect::Cut(if rng.chance(30) { part.start } else { at }),
            DamageKind::Missing => FaultEffect::Missing,
            DamageKind::ReadError => FaultEffect::Unreadable(block),
        };
        effect.narrowed(&written)
    }

    /// The data and the votes that the node may lose through a change of this target.
    pub(crate) fn possible_loss(&self, host: &Node, effect: &FaultEffect) -> (PossibleLoss, VoteRisk) {
        let size = host.disk.written(self.location).len();
        let range = effect.range(size);
        let file = match (self.location, &self.label) {
            (FaultTarget::File(file), _) => file,
            (_, Some(label)) => return (self.lost_rows(label, &range), VoteRisk::None),
            (_, None) => return (PossibleLoss::Nothing, VoteRisk::None),
        };
        match file {
            File::Segment(segment) => {
                let written = host.disk.written(self.location);
                let used = record_extents(&written).last().map_or(0, |(at, length)| at + length);
                // Checksums of the first version have no seed, so no record after a damaged one is trusted.
                let is_first_version = written[SEGMENT_VERSION_BYTES] == 1u16.to_be_bytes();
                let end = if is_first_version { used } else { range.end.min(used) };
                let [from, until] = [range.start, end].map(|at| RecordPosition { segment, offset: at as u32 });
                let is_summarised = host.disk.summarised().is_some_and(|summary| until <= summary);
                let (entries, is_at_end) = host.disk.entries_between(from, until);
                let is_at_end = is_at_end || (from.offset < SEGMENT_HEADER_BYTES && host.disk.is_last(segment));
                let doubt = if is_at_end { VoteRisk::Doubt } else { VoteRisk::None };
                (PossibleLoss::Entries(entries), if is_summarised { doubt } else { VoteRisk::Loss })
            }
            File::Snapshot(group, slot) | File::Mirror(group, slot) => {
                let other = if matches!(file, File::Mirror(..)) {
                    File::Snapshot(group, slot)
                } else {
                    File::Mirror(group, slot)
                };
                // Nothing is lost as long as every chunk is intact in one of the two files.
                let hit = |range: &Range<usize>| self.parts_in(range).collect::<Vec<_>>();
                let is_spared =
                    |effect: &FaultEffect| !self.parts_in(&effect.range(size)).any(|part| hit(&range).contains(&part));
                let is_covered = host.disk.is_copy(other, file, is_spared);
                (if is_covered { PossibleLoss::Nothing } else { PossibleLoss::State(group, slot) }, VoteRisk::None)
            }
            File::Map(copy) | File::Identity(copy) => {
                let other = if matches!(file, File::Map(_)) { File::Map(1 - copy) } else { File::Identity(1 - copy) };
                (
                    if host.disk.is_copy(other, file, |_| false) { PossibleLoss::Nothing } else { PossibleLoss::Node },
                    VoteRisk::None,
                )
            }
            File::Promise(_) => (PossibleLoss::Promise, VoteRisk::None),
            _ => (PossibleLoss::Nothing, VoteRisk::Loss),
        }
    }

    /// The numbers of the parts in a range of bytes.
    fn parts_in(&self, range: &Range<usize>) -> impl Iterator<Item = usize> {
        (0..self.parts.len()).filter(|part| self.parts[*part].start < range.end && range.start < self.parts[*part].end)
    }

    /// The rows in these bytes of a history file. Its last part is its index, which all pages need.
    fn lost_rows(&self, label: &FileDescription, range: &Range<usize>) -> PossibleLoss {
        let Some(first) = label.first else { return PossibleLoss::Nothing };
        let hit: Vec<_> = self.parts_in(range).collect();
        let pages = label.ends.len();
        let chunk = pages.div_ceil(CHUNKS_PER_FILE);
        let (from, until) = match hit.first().zip(hit.last()) {
            // After garbage collection, a chunk must come whole from one replica.
            Some((from, last)) if *last < pages => (from / chunk * chunk, (last / chunk + 1) * chunk),
            _ => (0, pages),
        };
        PossibleLoss::Rows(label.group, label.log, first + from as u64 * PAGE..first + until as u64 * PAGE, label.slot)
    }
}

/// Labels the new history files of all running replicas with their contents. Each hole that a repair has left in such a
/// file is registered as a disk fault that changes no bytes, so that the budget counts it.
pub(crate) fn register_new_files(nodes: &mut Nodes, bit_rot: &mut BitRot) {
    for host in nodes.iter_mut() {
        let holes: Vec<_> = host.ledgers().flat_map(|(group, ledger)| label_files(host, group, ledger)).collect();
        for (number, loss) in holes {
            bit_rot.fault_count += 1;
            let id = bit_rot.fault_count;
            let effect = FaultEffect::Bytes(0, Vec::new());
            host.disk.inject_fault(
                FaultTarget::History(number),
                DiskFault { id, effect, loss, risk: VoteRisk::None, is_read: true },
            );
        }
    }
}

/// Labels a replica's new history files. Returns, by file number, the holes that repairs have left in them because no
/// peer had these pages.
fn label_files(host: &Node, group: GroupId, ledger: &Ledger) -> Vec<(u64, PossibleLoss)> {
    let files = host.disk.history();
    let slot = ledger.applied();
    let mut unrepaired = Vec::new();
    // The files are visited last to first. A new file that precedes a labelled file of the same log must be a rewrite.
    let mut labelled = Vec::new();
    for HistoryFile { log, layout } in ledger.files().layout().into_iter().rev() {
        let FileLayout { part: content_kind, number, rows, ends, .. } = layout;
        let Some(file) = files.get(number) else { continue };
        let first = matches!(content_kind, FileContent::Rows(_)).then_some(rows.start);
        if file.content().label.is_some() {
            if first.is_some() {
                labelled.push(log);
            }
        } else if !ends.is_empty() {
            let is_rewritten = first.is_some() && labelled.contains(&log);
            file.content().label = Some(FileDescription { group, log, first, ends, slot, is_rewritten });
            let holes =
                ledger.files().holes().into_iter().filter(|(owner, hole)| (*owner, hole.part) == (log, content_kind));
            let holes = holes.filter(|(_, hole)| !hole.rows.is_empty());
            unrepaired.extend(holes.map(|(_, hole)| (number, PossibleLoss::Rows(group, log, hole.rows, slot))));
        }
    }
    unrepaired
}

/// The targets at a damage site on a node. Until the node has mirrors and a log summary, it can only repair its history
/// and snapshots.
pub(crate) fn at_site(host: &Node, group: GroupId, site: DamageSite) -> Vec<Target> {
    if matches!(site, DamageSite::Rows | DamageSite::Indexes) {
        return history_targets(host, group, site == DamageSite::Rows);
    }
    let device = host.disk.device();
    let summary = host.disk.summarised();
    let start = host.disk.acknowledged(group).map(|state| state.start);
    let target = |(file, _): (File, usize)| {
        let bytes = device.durable(file).filter(|_| !device.faults_of(file).is_some_and(FileFaults::is_missing))?;
        let parts = match (site, file) {
            (DamageSite::Snapshots, File::Snapshot(owner, slot) | File::Mirror(owner, slot))
                if (owner, Some(slot)) == (group, start) =>
            {
                chunks(bytes)
            }
            (DamageSite::Log | DamageSite::Tail, File::Segment(segment)) => {
                let summary = summary?;
                let mut parts: Vec<_> = record_extents(bytes).into_iter().map(|(at, n)| at..at + n).collect();
                if !parts.is_empty() {
                    parts.insert(0, 0..SEGMENT_HEADER_BYTES as usize);
                }
                parts.retain(|part| {
                    (RecordPosition { segment, offset: part.end as u32 } > summary) == (site == DamageSite::Tail)
                });
                parts
            }
            (DamageSite::Promises, File::Promise(owner)) if owner == group && summary.is_some() => {
                [0, promise::SECOND_SLOT_OFFSET].map(|at| at..at + promise::SLOT_BYTES).to_vec()
            }
            (DamageSite::Summary, File::Summary)
            | (DamageSite::Map, File::Map(_))
            | (DamageSite::Identity, File::Identity(_)) => Some(0..bytes.len()).into_iter().collect::<Vec<_>>(),
            _ => return None,
        };
        (!parts.is_empty()).then_some(Target { location: FaultTarget::File(file), parts, label: None })
    };
    device.files().into_iter().filter_map(target).collect()
}

fn history_targets(host: &Node, group: GroupId, has_rows: bool) -> Vec<Target> {
    let targets = host.history_files(group).into_iter().filter_map(|(number, file)| {
        let content = file.content();
        let label = content.label.clone().filter(|label| label.first.is_some() == has_rows)?;
        let ends: Vec<_> = [0].into_iter().chain(label.ends.iter().map(|end| *end as usize)).collect();
        let mut parts: Vec<_> = ends.windows(2).map(|pair| pair[0]..pair[1]).collect();
        parts.push(*ends.last()?..content.bytes.len());
        Some(Target { location: FaultTarget::History(number), parts, label: Some(label) })
    });
    targets.collect()
}

/// The header and the chunks of a snapshot.
fn chunks(bytes: &[u8]) -> Vec<Range<usize>> {
    let next = |before: &Range<usize>| {
        let length = u32::from_be_bytes(*bytes.get(before.end + 4..)?.first_chunk()?);
        Some(before.end..before.end + file::CHUNK_HEAD_BYTES + length as usize)
    };
    std::iter::successors(Some(0..file::HEADER_BYTES as usize), next).collect()
}
