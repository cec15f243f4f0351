//! A majority of one group is rolled back to old copies of its disks, while the other group has seen its later
//! progress. The first group must stop before it chooses an entry, stay stopped while the second is down, and lose
//! nothing once newer disks return. The second must never stop.

use std::collections::BTreeSet;
use std::rc::Rc;

use drachma_protocol::ids::{GroupId, NodeId};
use drachma_protocol::rng::Rng;
use drachma_sim::checkers::Checkers;
use drachma_sim::roles::RealRoles;
use drachma_sim::world::World;
use drachma_sim::world::saved::SavedWorld;

use crate::flips::{ChosenEntriesKept, swarm};

const HEALTHY: [NodeId; 3] = [NodeId(1), NodeId(2), NodeId(3)];
const ROLLED_BACK: [NodeId; 3] = [NodeId(4), NodeId(5), NodeId(6)];
const SEEDS: u64 = if cfg!(debug_assertions) { 4 } else { 24 };

/// Continues from `saved`, and demands that no entry of `truth` is replaced.
fn run(saved: SavedWorld, truth: &SavedWorld, absent: &[NodeId], operations: u64, seed: u64) -> SavedWorld {
    let mut swarm = swarm(2, operations);
    swarm.shape.groups = vec![(GroupId(1), HEALTHY.to_vec()), (GroupId(2), ROLLED_BACK.to_vec())];
    swarm.shape.has_placement = false;
    let mut checkers = Checkers::none();
    checkers.add(Box::new(ChosenEntriesKept(Rc::new(truth.applied.clone()))));
    let roles = RealRoles::new(swarm.shape.clone());
    let absent = absent.iter().copied().collect();
    // The clients draw their ids, so no two runs of one history may have the same seed.
    let mut rng = Rng::new((saved.now << 8) + seed);
    let (outcome, saved) = World::from_saved(&swarm, saved, &roles, checkers, &mut rng, &absent, None).run_and_keep();
    assert!(!outcome.verdict.has_failed(), "seed {seed}: {}", outcome.verdict);
    saved
}

fn with_disks(mut saved: SavedWorld, nodes: &[NodeId], from: &SavedWorld) -> SavedWorld {
    saved.disks.extend(nodes.iter().map(|node| (*node, from.disks[node].copy())));
    saved
}

/// The nodes whose disks record that a replica has stopped because of a rollback.
fn stopped(saved: &SavedWorld) -> BTreeSet<NodeId> {
    let is_stopped = |node: &&NodeId| {
        let mut replicas =
            [GroupId(1), GroupId(2)].into_iter().filter_map(|group| saved.disks[*node].acknowledged(group));
        replicas.any(|replica| !replica.claims.stopped_by().is_empty())
    };
    saved.disks.keys().filter(is_stopped).copied().collect()
}

#[test]
fn a_group_that_went_back_stops_until_newer_disks_return() {
    let old = run(SavedWorld::default(), &SavedWorld::default(), &[], 10, 1);
    let newest = run(old.copy(), &old, &[], 80, 2);
    for seed in 0..SEEDS {
        // Two or three nodes get their old disks. If there are two, the third node is down.
        let mut nodes = ROLLED_BACK;
        nodes.rotate_left(seed as usize % 3);
        let (copies, down) = nodes.split_at(2 + seed as usize % 2);
        let mut saved = with_disks(newest.copy(), copies, &old);
        // They stop, and remain stopped after a restart without the healthy group.
        for absent in [down.to_vec(), [down, &HEALTHY].concat()] {
            saved = run(saved, &newest, &absent, 80, seed);
            assert_eq!(stopped(&saved), copies.iter().copied().collect(), "seed {seed}");
        }
        // One or all of the newest disks return.
        let returned = if seed % 4 < 2 { &nodes[2..] } else { &nodes[..] };
        let saved = run(with_disks(saved, returned, &newest), &newest, &[], 10, seed);
        assert!(saved.has_recovered && stopped(&saved).is_empty(), "seed {seed}");
    }
}
