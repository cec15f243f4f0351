//! Tests how a node obtains the cluster's access list, and which peers it trusts about the list's version.

use super::*;
use drachma_protocol::message::gossip::MapMessage;
use drachma_protocol::placement::access::ACCESS_LIMIT;
use drachma_protocol::placement::cluster::ClusterOrder;
use drachma_protocol::wire::codec::to_vec;
use drachma_protocol::wire::frame;

use crate::gossip::{ClusterMapSync, MapSyncOutput};
use drachma_protocol::placement::trust::HostedReplicas;

const G0: GroupId = GroupId(0);
const SUCCESSOR: GroupId = GroupId(9);

fn list(group: GroupId, number: u64) -> Arc<AccessList> {
    Arc::new(AccessList { version: AccessVersion { group, number }, text: format!("{group} {number}") })
}

/// n1 to n3 vote in the placement group g0, and n4 is its read-only replica. n5 and n6 host g1, and n7 hosts no group.
fn map() -> ClusterMap {
    let nodes = |ids: &[u16]| ids.iter().copied().map(NodeId).collect::<Vec<_>>();
    let g0 = GroupFact { read_only: nodes(&[4]), ..GroupFact::bootstrap_placement(G0, nodes(&[1, 2, 3])) };
    let g1 = GroupFact::bootstrap(GroupId(1), nodes(&[5, 6]), Vec::new());
    ClusterMap::bootstrap((1..=7).map(|n| (NodeId(n), format!("host:{n}"))), [g0, g1])
}

/// The cluster map sync of n5, with an instant disk.
struct Node(ClusterMapSync);

impl Node {
    /// Starts with a cluster map that names the version of `last`, and with `stored` on disk.
    fn start(last: Option<Arc<AccessList>>, stored: Option<Arc<AccessList>>) -> Node {
        let map = ClusterMap { access: last.map(|list| list.version), ..map() };
        let mut node = Node(ClusterMapSync::new(NodeId(5), map.into(), 1));
        node.0.on_stored_access(stored);
        assert_eq!(node.settle(), [1, 2, 3], "a start asks the voters");
        node
    }

    /// Handles all pending outputs. Returns the nodes that were asked for the list.
    fn settle(&mut self) -> Vec<u16> {
        let mut asked = Vec::new();
        while let Some(output) = self.0.pop() {
            match output {
                MapSyncOutput::Access(list) => self.0.on_access_saved(list),
                MapSyncOutput::Save(_) => self.0.on_saved(|_| true),
                MapSyncOutput::Send(to, MapMessage::AccessWanted(_)) => asked.extend(to.iter().map(|node| node.0)),
                _ => {}
            }
        }
        asked
    }

    fn hear(&mut self, from: u16, message: &MapMessage) -> Vec<u16> {
        self.0.on_message(&HostedReplicas::new(), NodeId(from), message);
        self.settle()
    }

    /// Receives a peer's map, which names this list.
    fn hear_of(&mut self, from: u16, list: &AccessList) -> Vec<u16> {
        self.hear(from, &MapMessage::Map(ClusterMap { access: Some(list.version), ..map() }.into()))
    }

    /// Receives a list from a peer, and returns whether that list is in force afterwards.
    fn takes(&mut self, from: u16, list: &Arc<AccessList>) -> bool {
        self.hear(from, &MapMessage::AccessList(list.clone()));
        self.0.access().held() == Some(list) && self.0.draft().access == Some(list.version)
    }

    /// Runs one round of the periodic sync. Returns the nodes that were asked for the list.
    fn round(&mut self) -> Vec<u16> {
        self.0.next_round(|_| true);
        self.settle()
    }

    /// Runs rounds in which two voters name this list, until the node has forgotten all unverified claims.
    fn confirm(&mut self, list: &AccessList) {
        for _ in 0..=FORGET_ROUNDS {
            self.hear_of(1, list);
            self.hear_of(2, list);
            self.round();
            assert!(!self.is_outdated());
        }
    }

    fn is_outdated(&self) -> bool {
        self.0.access().is_outdated(self.0.draft())
    }

    fn lag(&self) -> Option<AccessLag> {
        self.0.access().lag(self.0.draft())
    }

    fn is_settled(&self, is_up: bool) -> bool {
        self.0.access().is_settled(self.0.draft(), |_| is_up)
    }
}

#[test]
fn only_a_full_voter_of_the_placement_group_is_believed_about_the_list() {
    let mut node = Node::start(None, None);
    let forged = list(G0, 99);
    assert!((4..=7).all(|from| !node.takes(from, &forged)));
    assert_eq!((node.hear_of(7, &forged), node.lag()), (Vec::new(), None), "a node without a group is not even heard");
    assert_eq!([node.hear_of(6, &forged), node.hear_of(6, &forged)], [vec![1, 2, 3], vec![]], "once a round");
    assert_eq!((node.lag(), node.0.draft().access), (Some(AccessLag::Behind(NodeId(6), forged.version)), None));
    assert!(node.takes(2, &list(G0, 1)), "a false number blocks no true list");

    node.hear_of(6, &forged);
    node.confirm(&list(G0, 1));
    assert_eq!((node.lag(), node.round()), (None, Vec::new()));
    node.0.order(ClusterOrder::AdoptMap(ClusterMap { access: Some(forged.version), ..map() }));
    assert_eq!(node.0.draft().access, Some(list(G0, 1).version), "nor is an operator believed");
}

#[test]
fn an_unverified_claim_proves_no_list() {
    let mut node = Node::start(None, None);
    let forged = list(G0, 99);
    for (from, is_known) in [(4, false), (6, false), (2, true)] {
        node.hear_of(from, &forged);
        assert_eq!(node.0.access().knows_of_list(node.0.draft()), is_known, "n{from}");
    }
}

#[test]
fn a_node_asks_until_it_has_the_list_that_a_voter_has_named() {
    let mut node = Node::start(None, Some(list(G0, 1)));
    assert_eq!(node.hear_of(3, &list(G0, 3)), [3]);
    assert!(node.takes(1, &list(G0, 2)) && !node.takes(1, &list(G0, 1)));
    assert!((0..3 * FORGET_ROUNDS).all(|_| node.round() == [1, 2, 3]));
    assert_eq!(node.lag(), Some(AccessLag::Outdated(NodeId(3), list(G0, 3).version)));
    assert!(node.takes(2, &list(G0, 3)));
    assert_eq!((node.lag(), node.round()), (None, Vec::new()));
}

#[test]
fn a_node_that_has_lost_its_list_takes_no_older_one() {
    for stored in [None, Some(list(G0, 4))] {
        let mut node = Node::start(Some(list(G0, 5)), stored);
        assert_eq!((node.0.access().held(), node.lag()), (None, Some(AccessLag::Missing)));
        assert!(!node.takes(1, &list(G0, 4)));
        assert_eq!(node.round(), [1, 2, 3]);
        assert!(node.takes(2, &list(G0, 5)) && node.lag().is_none());
    }
}

#[test]
fn the_list_of_a_new_placement_group_replaces_any_older_one() {
    let mut node = Node::start(None, Some(list(G0, 5)));
    assert!(!node.takes(1, &list(SUCCESSOR, 1)));
    assert_eq!(node.hear_of(6, &list(SUCCESSOR, 1)), [], "it has missed the reset, so it can only report this");
    assert_eq!(node.lag(), Some(AccessLag::Behind(NodeId(6), list(SUCCESSOR, 1).version)));
    node.confirm(&list(G0, 5));

    // The placement group is replaced. The old list stays in force until the new group has one.
    node.0.order(ClusterOrder::AbandonGroup(G0));
    node.0.order(ClusterOrder::BootstrapGroup(GroupFact::bootstrap_placement(SUCCESSOR, vec![NodeId(1), NodeId(6)])));
    assert_eq!((node.0.access().held(), node.lag()), (Some(&list(G0, 5)), Some(AccessLag::Orphaned(SUCCESSOR))));
    assert!(!node.takes(6, &list(G0, 6)), "a new voter's own list");
    assert!(!node.takes(2, &list(SUCCESSOR, 1)), "a voter of the old group");
    assert_eq!(node.hear_of(6, &list(SUCCESSOR, 1)), [6]);
    assert!(node.takes(6, &list(SUCCESSOR, 1)) && !node.takes(1, &list(G0, 7)) && node.lag().is_none());
}

#[test]
fn a_node_knows_that_it_has_missed_a_list_of_the_replaced_group() {
    for stored in [None, Some(list(G0, 6))] {
        let mut node = Node::start(None, stored);
        let missed = |node: &Node| node.0.access().missed(node.0.draft());
        for other in [GroupId(1), SUCCESSOR] {
            node.hear_of(6, &list(other, 1));
            assert_eq!(missed(&node), None, "{other} was never the placement group");
        }
        let later = list(G0, 7);
        node.hear_of(6, &later);
        assert_eq!(missed(&node), None, "it can still fetch that list");

        // Once g0 is replaced, its later list can no longer be fetched.
        node.0.order(ClusterOrder::AbandonGroup(G0));
        node.0
            .order(ClusterOrder::BootstrapGroup(GroupFact::bootstrap_placement(SUCCESSOR, vec![NodeId(1), NodeId(6)])));
        assert_eq!(missed(&node), Some((NodeId(6), later.version)));
        for _ in 0..=FORGET_ROUNDS {
            drop(node.round());
        }
        node.hear_of(7, &later);
        assert_eq!(missed(&node), None, "neither a stopped peer nor one without a group blocks the first list");
        node.hear_of(6, &later);
        assert_eq!(missed(&node), Some((NodeId(6), later.version)));
        assert!(node.takes(6, &list(SUCCESSOR, 1)) && missed(&node).is_none());
    }
}

#[test]
fn a_peer_gets_each_list_once_a_round() {
    let mut node = Node::start(None, Some(list(G0, 1)));
    let is_sent = |node: &mut Node, from: u16| {
        node.0.on_message(&HostedReplicas::new(), NodeId(from), &MapMessage::AccessWanted(None));
        matches!(node.0.pop(), Some(MapSyncOutput::Send(_, MapMessage::AccessList(_))))
    };
    assert_eq!([7, 7, 6].map(|from| is_sent(&mut node, from)), [true, false, true]);
    assert!(node.takes(1, &list(G0, 2)) && is_sent(&mut node, 7), "a new list does not wait");
    node.round();
    assert_eq!([7, 7].map(|from| is_sent(&mut node, from)), [true, false]);
    node.0.on_link_up(NodeId(7));
    node.settle();
    assert!(is_sent(&mut node, 7));
}

#[test]
fn a_start_waits_for_a_majority_of_the_voters_and_for_their_list() {
    let new = Node::start(None, None);
    assert_eq!([true, false].map(|is_up| new.is_settled(is_up)), [false, true], "no list, and no one to ask");
    let mut node = Node::start(None, Some(list(G0, 1)));
    for from in [1, 4, 6] {
        node.hear_of(from, &list(G0, 1));
        assert!(!node.is_settled(false));
    }
    node.hear_of(2, &list(G0, 2));
    assert!(!node.is_settled(true));
    assert!(node.takes(2, &list(G0, 2)) && node.is_settled(true));
}

#[test]
fn no_peer_takes_a_list_beyond_the_limit() {
    let is_read = |bytes| {
        let list = AccessList { version: list(G0, 1).version, text: "#".repeat(bytes) };
        MapMessage::decode(frame::FrameKind::AccessList, &to_vec(&list)).is_ok()
    };
    assert_eq!([ACCESS_LIMIT, ACCESS_LIMIT + 1].map(is_read), [true, false]);
}

#[test]
fn a_node_serves_no_users_while_it_cannot_get_a_list_that_it_has_heard_of() {
    for (from, newer) in [(3, list(G0, 2)), (6, list(G0, 2)), (6, list(SUCCESSOR, 1))] {
        let mut node = Node::start(None, Some(list(G0, 1)));
        for _ in 0..3 * FORGET_ROUNDS {
            node.round();
            assert!(!node.is_outdated(), "the silence of the placement group stops nothing");
        }
        node.hear_of(from, &newer);
        for round in 1..3 * FORGET_ROUNDS {
            // One voter may have missed the list, too.
            node.hear_of(1, &list(G0, 1));
            assert_eq!(node.round(), [1, 2, 3]);
            assert_eq!(node.is_outdated(), round >= FETCH_ROUNDS);
        }
        // n6 is no voter, so its claim is dropped once the voters contradict it.
        if from == 6 {
            node.confirm(&list(G0, 1));
        }
        assert!(node.takes(2, &list(G0, 2)) && !node.is_outdated());
    }
}

#[test]
fn a_false_claim_by_one_voter_is_dropped_when_the_others_contradict_it() {
    for (theirs, is_outdated) in [(list(G0, 1), false), (list(G0, 99), true)] {
        let mut node = Node::start(None, Some(list(G0, 1)));
        node.hear_of(3, &list(G0, 99));
        for _ in 0..=FORGET_ROUNDS {
            node.hear_of(1, &theirs);
            node.hear_of(2, &theirs);
            node.round();
        }
        assert_eq!(node.is_outdated(), is_outdated);
    }
}
