//! Tests where a group's leader goes. The nodes n1 to n3 are in the zones a to c.

use std::sync::Arc;

use drachma_protocol::ids::NodeId;
use drachma_protocol::message::address::RoleKind;
use drachma_protocol::placement::cluster::{ClusterMap, ClusterOrder};
use drachma_protocol::time::Span;

use super::testing::TestGroup;
use crate::role::Input;

const NODES: [NodeId; 3] = [NodeId(1), NodeId(2), NodeId(3)];
/// The round trips n1-n2, n1-n3 and n2-n3, in milliseconds.
const ZONES: [u64; 3] = [0, 0, 0];
const N1_SLOW: [u64; 3] = [200, 200, 0];
const N1_FAR: [u64; 3] = [120, 150, 30];

struct Cluster {
    group: TestGroup,
    map: ClusterMap,
    transfers: u64,
}

impl Cluster {
    /// A group that n1 has just begun to lead.
    fn new(round_trips: [u64; 3], preferred: &str) -> Cluster {
        let mut map = ClusterMap::bootstrap(NODES.map(|node| (node, node.to_string())), []);
        for (fact, zone) in map.nodes.iter_mut().zip('a'..) {
            fact.zone = Some(zone.to_string());
        }
        let mut cluster = Cluster { group: TestGroup::new(3), map, transfers: 0 };
        cluster.run(&["quiet", "run 1000"]);
        cluster.set_round_trips(round_trips);
        cluster.prefer(preferred);
        assert_eq!(cluster.leaders(2), [1]);
        cluster
    }

    fn run(&mut self, commands: &[&str]) {
        for command in commands {
            self.group.command(command);
        }
    }

    fn set_round_trips(&mut self, millis: [u64; 3]) {
        for ((one, other), millis) in [(1, 2), (1, 3), (2, 3)].into_iter().zip(millis) {
            self.group.set_round_trip(NodeId(one), NodeId(other), Span::from_millis(millis));
        }
    }

    /// Prefers one zone for each letter.
    fn prefer(&mut self, zones: &str) {
        self.map
            .order(ClusterOrder::PreferZones(self.map.next_leader_zones(zones.chars().map(String::from).collect())));
        self.send_map();
    }

    fn send_map(&mut self) {
        for node in NODES {
            self.group.step(node, RoleKind::Leader, Input::Map(Arc::new(self.map.clone())));
        }
    }

    fn leader(&self) -> Option<NodeId> {
        let serving = NODES.into_iter().filter(|node| self.group.leads(*node));
        serving.max_by_key(|node| self.group.leader_status(*node).ballot)
    }

    /// The nodes that lead during these seconds, one after the other.
    fn leaders(&mut self, seconds: u64) -> Vec<u16> {
        let mut leaders = Vec::new();
        for _ in 0..seconds * 10 {
            self.group.command("run 100");
            leaders.extend(self.leader().map(|node| node.0));
        }
        leaders.dedup();
        leaders
    }

    /// Runs for 100 ms, with enough requests to make the leader busy.
    fn run_busy(&mut self) {
        for _ in 0..12 {
            self.transfers += 1;
            self.group.command(&format!("transfer n1 {}", self.transfers));
        }
        self.group.command("run 100");
    }

    fn slow_links(&self, node: u16) -> Vec<u16> {
        let links = self.group.leader_status(NodeId(node)).latency.links;
        links.iter().filter(|link| link.is_slow).map(|link| link.node.0).collect()
    }
}

#[test]
fn the_leader_goes_to_the_preferred_zone_and_returns_after_a_restart() {
    let mut cluster = Cluster::new(ZONES, "c");
    assert_eq!(cluster.leaders(10), [1, 3]);
    assert_eq!(cluster.group.leader_status(NodeId(3)).latency.avoided, NODES[..2]);
    cluster.run(&["crash n3", "link n3 down", "start n3", "link n3 up"]);
    cluster.send_map();
    assert_eq!(cluster.leaders(10), [1, 3]);
}

#[test]
fn the_succession_holds_over_long_links() {
    for failure in [&["crash n1", "link n1 down"][..], &["crash n1"]] {
        let mut cluster = Cluster::new([150; 3], "ab");
        cluster.run(failure);
        cluster.run(&["run 2000"]);
        assert_eq!(cluster.leader(), Some(NodeId(2)));
    }
}

#[test]
fn a_preferred_voter_is_the_first_in_the_succession() {
    for handover in [&["crash n1", "link n1 down"][..], &["move n1"]] {
        let mut cluster = Cluster::new(ZONES, "ac");
        cluster.run(handover);
        assert_eq!(cluster.leaders(1), [3]);
    }
}

#[test]
fn a_leader_with_slow_links_leaves_the_preferred_zone_until_they_recover() {
    let mut cluster = Cluster::new(ZONES, "a");
    cluster.set_round_trips(N1_SLOW);
    assert_eq!(cluster.leaders(5), [1, 2]);
    assert_eq!(cluster.leaders(60), [2]);
    assert_eq!([2, 3].map(|node| cluster.slow_links(node)), [[1], [1]]);
    cluster.set_round_trips(ZONES);
    assert_eq!(cluster.leaders(10), [2, 1]);
    assert!(cluster.slow_links(2).is_empty());
}

#[test]
fn a_handover_over_long_links_takes_one_ballot() {
    let mut cluster = Cluster::new(ZONES, "");
    for millis in (100..=1_000).step_by(50) {
        cluster.set_round_trips([millis; 3]);
        cluster.run(&["transfer n1 1", "run 2000"]);
    }
    let leader = cluster.leader().unwrap();
    let round = cluster.group.leader_status(leader).ballot.round;
    cluster.run(&[&format!("move {leader}"), "run 10000"]);
    let successor = cluster.leader().unwrap();
    assert_ne!(successor, leader);
    assert_eq!(cluster.group.leader_status(successor).ballot.round, round + 1);
}

#[test]
fn a_leader_with_a_close_quorum_waits_for_a_distant_successor() {
    for millis in [400, 1_000] {
        let mut cluster = Cluster::new([millis, 0, millis], "");
        cluster.run(&["run 10000"]);
        let round = cluster.group.leader_status(NodeId(1)).ballot.round;
        // The successor needs a round trip for the first transfer. If the leader resumed, it would write the second.
        cluster.run(&["transfer n1 1", "move n1 n2", "transfer n1 2", "run 10000"]);
        assert_eq!(cluster.leader(), Some(NodeId(2)), "{millis} ms");
        assert_eq!(cluster.group.leader_status(NodeId(2)).ballot.round, round + 1, "{millis} ms");
    }
}

#[test]
fn a_leader_that_seldom_runs_hands_over() {
    let mut cluster = Cluster::new(ZONES, "");
    for _ in 0..25 {
        cluster.run(&["pause 180", "run 20"]);
    }
    assert_eq!(cluster.leader(), Some(NodeId(2)));
}

#[test]
fn a_distant_leader_stays_only_if_it_is_preferred() {
    assert_eq!(Cluster::new(N1_FAR, "").leaders(30), [1, 2]);
    let mut cluster = Cluster::new(N1_FAR, "a");
    assert_eq!(cluster.leaders(30), [1]);
    assert!([1, 2, 3].iter().all(|node| cluster.slow_links(*node).is_empty()));
}

#[test]
fn a_small_gain_a_short_fault_or_a_slow_network_moves_no_leader() {
    let mut cluster = Cluster::new(ZONES, "");
    for (round_trips, seconds) in [([50, 50, 0], 10), (ZONES, 2), (N1_SLOW, 1), (ZONES, 5), ([200; 3], 10)] {
        cluster.set_round_trips(round_trips);
        assert_eq!(cluster.leaders(seconds), [1], "{round_trips:?}");
    }
}

#[test]
fn a_requested_leader_stays_until_the_setting_changes_or_a_voter_restarts() {
    let mut cluster = Cluster::new(ZONES, "a");
    cluster.run(&["move n1 n2"]);
    assert_eq!(cluster.leaders(30), [2]);
    cluster.prefer("c");
    assert_eq!(cluster.leaders(5), [2, 3]);
    cluster.run(&["move n3 n2"]);
    assert_eq!(cluster.leaders(30), [2]);
    cluster.run(&["link n3 down", "link n3 up"]);
    assert_eq!(cluster.leaders(5), [2, 3]);
}

#[test]
fn a_preferred_voter_whose_disk_is_full_or_hangs_does_not_get_the_leadership() {
    for fault in ["space n3 0 1000", "disk n3 hold"] {
        let mut cluster = Cluster::new(ZONES, "");
        cluster.run(&[fault, "transfer n1 1"]);
        cluster.prefer("c");
        assert_eq!(cluster.leaders(10), [1], "{fault}");
    }
}

#[test]
fn a_preferred_voter_with_a_slow_disk_gets_the_leadership_only_when_that_is_quick_again() {
    let mut cluster = Cluster::new(ZONES, "");
    cluster.run(&["disk n2 hold", "transfer n1 1", "run 300", "disk n2 go"]);
    cluster.prefer("b");
    assert_eq!(cluster.leaders(10), [1]);
    cluster.run(&["transfer n1 2"]);
    assert_eq!(cluster.leaders(5), [1, 2]);
}

#[test]
fn a_change_of_the_preferred_zones_does_not_wait_for_the_rest() {
    let mut cluster = Cluster::new(ZONES, "");
    for (zone, leader) in [("b", 2), ("c", 3), ("a", 1), ("b", 2), ("c", 3)] {
        cluster.prefer(zone);
        assert_eq!(cluster.leaders(5).last(), Some(&leader));
    }
}

#[test]
fn slowness_that_follows_the_leader_moves_it_ever_more_seldom() {
    let mut cluster = Cluster::new(ZONES, "");
    let mut leaders = Vec::new();
    for _ in 0..150 {
        leaders.extend(cluster.leader());
        let leader = leaders.last().unwrap().0;
        cluster.set_round_trips([3, 2, 1].map(|uninvolved| if uninvolved == leader { 0 } else { 100 }));
        cluster.run(&["run 1000"]);
    }
    leaders.dedup();
    assert_eq!(leaders.len(), 6, "the rests are 5, 10, 20, 40 and 80 s");
}

#[test]
fn a_busy_leader_hands_over_only_if_it_is_also_slow_without_its_load() {
    for (is_caused_by_load, leader) in [(true, 1), (false, 2)] {
        let mut cluster = Cluster::new(ZONES, "");
        for _ in 0..60 {
            // Requests that wait while nothing is in flight are being held back.
            let status = cluster.group.leader_status(NodeId(1));
            let is_unloaded = status.waiting > 0 && status.in_flight == 0;
            cluster.set_round_trips(if is_caused_by_load && is_unloaded { ZONES } else { N1_SLOW });
            cluster.run_busy();
        }
        assert_eq!(cluster.leader(), Some(NodeId(leader)));
    }
}
