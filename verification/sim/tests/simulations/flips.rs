//! One byte of one replica's disk is changed, at more than a thousand positions, and the node is restarted: with all
//! others up, and with one of them lagging behind and the third one down. Nothing acknowledged may be lost, no response
//! may be wrong, and the node must not serve data that it does not have. It may refuse to start.
#![allow(clippy::unwrap_used)]

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use bytes::Bytes;
use drachma_ledger::wal::segment::{RECORD_HEAD_BYTES, SEGMENT_HEADER_BYTES, claimed_length};
use drachma_protocol::ids::{GroupId, NodeId};
use drachma_protocol::rng::Rng;
use drachma_sim::checkers::{
    AppliedEntries, Checker, Checkers, Verdict, conservation, digests, exactly_once, limits, prefix, reads,
    serializable,
};
use drachma_sim::clock::Drift;
use drachma_sim::disk::device::File;
use drachma_sim::ending::RunVerdict;
use drachma_sim::faults::Swarm;
use drachma_sim::network::NetworkOptions;
use drachma_sim::roles::RealRoles;
use drachma_sim::shape::ClusterShape;
use drachma_sim::world::World;
use drachma_sim::world::saved::SavedWorld;

/// Entries chosen before the change stay chosen.
pub(super) struct ChosenEntriesKept(pub(super) Rc<BTreeMap<GroupId, Vec<Bytes>>>);

impl Checker for ChosenEntriesKept {
    fn name(&self) -> &'static str {
        "kept"
    }

    fn on_applied(&mut self, applied: &AppliedEntries<'_>) -> Verdict {
        let Some(before) = self.0.get(&applied.group) else { return Ok(()) };
        let from = (applied.from.0 as usize).min(before.len());
        match before[from..].iter().zip(applied.entries).position(|(was, is)| was != is) {
            None => Ok(()),
            Some(at) => Err(format!("{} applies another entry at {} than was chosen", applied.node, from + at)),
        }
    }
}

/// The checkers that work on a world continued from disks. Those that follow all events from the beginning do not: one
/// group's log is replayed before another's, and the data on the disks has no history.
fn checkers(kept: &Rc<BTreeMap<GroupId, Vec<Bytes>>>) -> Checkers {
    let mut checkers = Checkers::none();
    checkers.add(Box::new(ChosenEntriesKept(Rc::clone(kept))));
    checkers.add(Box::new(prefix::Prefix::default()));
    checkers.add(Box::new(digests::Digests::default()));
    checkers.add(Box::new(conservation::Conservation));
    checkers.add(Box::new(limits::Limits::default()));
    checkers.add(Box::new(exactly_once::ExactlyOnce::default()));
    checkers.add(Box::new(reads::Reads));
    checkers.add(Box::new(serializable::Serializable));
    checkers
}

/// Positions tried in each variant. A debug build takes ten times as long for each.
const TRIES: usize = if cfg!(debug_assertions) { 20 } else { 505 };

const VICTIM: NodeId = NodeId(1);
const LAGGING: NodeId = NodeId(2);
const ABSENT: NodeId = NodeId(3);

/// Three nodes with a replica of every group on each, no faults, and clients that are busy for a moment.
pub(super) fn swarm(groups: u16, operations: u64) -> Swarm {
    let mut rng = Rng::new(u64::from(groups));
    let mut swarm = Swarm::draw(&mut rng);
    let members = [VICTIM, LAGGING, ABSENT].to_vec();
    swarm.shape = loop {
        let shape = ClusterShape::draw(&mut rng, groups);
        if shape.groups.iter().all(|(_, nodes)| nodes.len() == 3) {
            break shape;
        }
    };
    for (_, nodes) in &mut swarm.shape.groups {
        nodes.clone_from(&members);
    }
    swarm.kinds.clear();
    swarm.disasters = 0;
    swarm.move_shards(None);
    swarm.change_members(None);
    swarm.network = NetworkOptions::without_faults(300);
    swarm.disk.mean_sync = 300;
    swarm.disk.slow = 0;
    swarm.drift = Drift::None;
    swarm.malformed_client = false;
    swarm.duplicate_proposals = 0;
    swarm.delayed_begins = 0;
    swarm.quorum_only = false;
    swarm.broadcast_inquiries = 0;
    swarm.repairs = None;
    swarm.stream = None;
    swarm.clients.bank = 0;
    swarm.clients.ledger = 0;
    swarm.clients.adversarial = 0;
    swarm.clients.bursts = 0;
    swarm.clients.restarts = 0;
    swarm.clients.doubles = 0;
    swarm.clients.hurried = 0;
    swarm.clients.pending_accounts = 0;
    swarm.clients.levels = 0;
    swarm.clients.keys = 20;
    swarm.clients.pace = 50;
    swarm.clients.beat = 1;
    swarm.shape.snapshot_every = u64::MAX;
    swarm.clients.operations = operations;
    swarm.clients.mean_pause = 20_000;
    swarm.clients.largest_batch = 3;
    swarm.clients.reads = 20;
    swarm.clients.across = 50;
    swarm.clients.give_up = 0;
    swarm.clients.timeout = 200_000;
    swarm.clients.deadline = 1_000_000;
    swarm.clients.shared_ids = 0;
    swarm.client_count = 3;
    swarm.safety = operations * 30_000 + 500_000;
    swarm.liveness = Some(5_000_000);
    swarm
}

/// Continues a saved world without the `absent` nodes. Returns the violation (empty if none) and the resulting world.
fn run_from_saved(
    swarm: &Swarm,
    saved: SavedWorld,
    absent: &[NodeId],
    damaged: Option<NodeId>,
    seed: u64,
) -> (String, SavedWorld) {
    let kept = Rc::new(saved.applied.clone());
    let roles = RealRoles::new(swarm.shape.clone());
    let absent: BTreeSet<NodeId> = absent.iter().copied().collect();
    let world = World::from_saved(swarm, saved, &roles, checkers(&kept), &mut Rng::new(seed), &absent, damaged);
    let (outcome, saved) = world.run_and_keep();
    assert!(!saved.has_recovered || !matches!(outcome.verdict, RunVerdict::NotJudged(_)), "{}", outcome.verdict);
    (outcome.verdict.violation().map_or(String::new(), |found| format!("{}: {}", found.checker, found.text)), saved)
}

/// The worlds in which bytes are changed: one completely recovered, and one in which `LAGGING` has missed the end.
fn prepare(groups: u16) -> (SavedWorld, SavedWorld) {
    let long = swarm(groups, 120);
    let roles = RealRoles::new(long.shape.clone());
    let world = World::from_saved(
        &long,
        SavedWorld::default(),
        &roles,
        Checkers::none(),
        &mut Rng::new(7),
        &BTreeSet::new(),
        None,
    );
    let (_, in_sync) = world.run_and_keep();
    assert!(in_sync.has_recovered, "the clients finish");
    assert!(in_sync.history.settled() > 100, "there is data to lose");
    let (found, behind) = run_from_saved(&long, in_sync.copy(), &[LAGGING], None, 8);
    assert_eq!(found, "");
    assert!(
        behind.has_recovered && behind.applied.values().zip(in_sync.applied.values()).all(|(b, a)| b.len() > a.len())
    );
    (in_sync, behind)
}

/// Positions on the disk of a node: every field of the headers, records and promise slots, and bytes in between.
fn flip_positions(saved: &SavedWorld) -> Vec<(File, usize)> {
    let device = saved.disks[&VICTIM].device();
    let mut places = Vec::new();
    for (file, size) in device.files() {
        let offsets = match file {
            File::Segment(_) => segment_offsets(device.bytes(file)),
            File::Promise(_) => (0..52).step_by(3).chain([511, 2000]).chain((4096..4148).step_by(3)).collect(),
            File::Summary => (0..size).step_by(2).collect(),
            _ => vec![0, size / 2, size - 1],
        };
        // Checked here, because a debug build tries only a few of them.
        assert!(offsets.iter().all(|at| *at < size), "{file:?} has only {size} bytes");
        places.extend(offsets.into_iter().map(|at| (file, at)));
    }
    places
}

/// Positions in a log segment: in its header, just after its last record, and in each record.
fn segment_offsets(bytes: &[u8]) -> Vec<usize> {
    let size = bytes.len();
    let mut offsets: Vec<_> = (0..72).chain([100, 4095, size - 1, size / 2]).collect();
    let mut records = Vec::new();
    let mut at = SEGMENT_HEADER_BYTES as usize;
    while let Some(length) = bytes.get(at..).and_then(claimed_length) {
        records.push((at, length as usize));
        at += length as usize;
    }
    offsets.extend([at, at + 12, at + 600].map(|at| at.min(size - 1)));
    let last = records.len().saturating_sub(6);
    for (number, (start, length)) in records.iter().enumerate() {
        // The whole header of the last records; of the others one byte of the header, a different one each time,
        // and one of the body.
        let head =
            if number >= last { (0..40).step_by(2).collect() } else { vec![number * 7 % RECORD_HEAD_BYTES as usize] };
        let body = RECORD_HEAD_BYTES as usize + number * 13 % (length - RECORD_HEAD_BYTES as usize).max(1);
        offsets.extend(head.into_iter().chain([body.min(length - 1)]).map(|offset| start + offset));
    }
    offsets
}

fn flip(saved: &SavedWorld, (file, at): (File, usize), mask: u8) -> SavedWorld {
    let mut saved = saved.copy();
    let device = saved.disks.get_mut(&VICTIM).unwrap().device_mut();
    let byte = device.bytes(file)[at] ^ mask;
    device.damage(file, at, &[byte]);
    saved
}

fn flip_everywhere(groups: u16) {
    let (in_sync, behind) = prepare(groups);
    let short = swarm(groups, 4);
    let mut tried = 0;
    let mut recoveries = [0, 0];
    for (variant, (saved, absent)) in [(&in_sync, &[][..]), (&behind, &[ABSENT][..])].into_iter().enumerate() {
        let all = flip_positions(saved);
        let count = all.len().min(TRIES);
        for (number, place) in (0..count).map(|number| (number, all[number * all.len() / count])) {
            let mask = 1 << (number % 8);
            let (found, after) =
                run_from_saved(&short, flip(saved, place, mask), absent, Some(VICTIM), 1000 + number as u64);
            assert_eq!(found, "", "{groups} groups, variant {variant}, {place:?} ^ {mask}");
            tried += 1;
            recoveries[variant] += u64::from(after.has_recovered);
            assert!(variant == 1 || after.has_recovered, "the two others continue: {place:?} ^ {mask}");
        }
    }
    println!("{groups} groups: {tried} flips; came to rest: {recoveries:?}");
    assert!(tried > 3 * TRIES / 2, "{tried}");
    assert!(recoveries[1] > 0 || cfg!(debug_assertions), "with enough attempts some replica in doubt is restored");
}

#[test]
fn one_flipped_byte_in_a_cluster_of_one_group_loses_nothing() {
    flip_everywhere(1);
}

#[test]
#[ignore = "slow: ./check.sh slow-tests"]
fn one_flipped_byte_in_a_cluster_of_three_groups_loses_nothing() {
    flip_everywhere(3);
}
