//! Keeps a node's cluster map in sync with those of its peers, by gossip and anti-entropy (Demers and others, 1987).
//!
//! A *fact* is the map's entry for one node, group or shard. New facts go into the *draft*, the map in memory. Peers
//! and operators only see a map that is on disk, so no crash takes back what they have seen. Shard owners are the
//! exception: they are hints from a committed log, and requests wait for them, so they are passed on at once.
//!
//! | when | the node sends | to |
//! |---|---|---|
//! | its own log has a fact that its map lacked | an *announcement* of that fact, which is not passed on | all nodes |
//! | it starts, or executes an operator's order | *news* with the changed facts | its [neighbours] |
//! | it learns a fact in any other way | news with that fact | four neighbours |
//! | a link comes up | its map | that peer |
//! | every second | a *digest* of its map | one neighbour |
//! | a peer's digest differs from its own | its map | that peer |
//! | a peer's map lacks facts | news with them, and the *reports* of its replicas | that peer |
//! | it starts, or hears of a newer [access list](access) | a request for it | placement voters |
//! | a peer asks for the access list | the list if it is newer (once a round), or else its map | that peer |
//!
//! So a change costs a few small messages for each node, and an idle node sends one digest a second. For example, the
//! leader that commits a move announces the new owner to all nodes. If it dies first, the next digest of any replica
//! that has applied the move reveals it, and the news spreads from there.
//!
//! News and reports are never answered, so two maps that cannot be merged cost one exchange per digest. [`MapTrust`]
//! decides what is trusted.

pub mod access;

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;

use drachma_protocol::ids::{GroupId, NodeId};
use drachma_protocol::message::gossip::MapMessage;
use drachma_protocol::placement::access::AccessList;
use drachma_protocol::placement::cluster::{ClusterMap, ClusterOrder, ClusterResult, GroupFact, MergeResult};
use drachma_protocol::placement::map::Ownership;
use drachma_protocol::rng::Rng;
use drachma_protocol::time::{Date, Span};
use drachma_protocol::wire::codec::to_vec;

use access::AccessListSync;
use drachma_protocol::placement::trust::{HostedReplicas, MapTrust};

/// Interval between two [rounds](ClusterMapSync::next_round).
pub const ROUND: Span = Span::from_millis(1_000);
/// The number of neighbours that get a peer's news. With four it reaches 98 % of the nodes; digests find the rest.
const GOSSIP_FANOUT: usize = 4;
/// The distances of a node's neighbours, in both directions, when the nodes form a ring in the order of their ids.
const DISTANCES: [usize; 8] = [1, 2, 4, 8, 16, 32, 64, 128];
/// Percentage of the digests that go to any node, so that maps converge even if failures separate the neighbourhoods.
const RANDOM_PEER_PERCENT: u64 = 2;

/// The nodes with which a node gossips: at most 16, so all others in a cluster of up to 17.
pub fn neighbours(map: &ClusterMap, node: NodeId) -> BTreeSet<NodeId> {
    let others: Vec<NodeId> = map.present_nodes().map(|fact| fact.node).filter(|other| *other != node).collect();
    if others.len() <= 2 * DISTANCES.len() {
        return others.into_iter().collect();
    }
    let count = others.len();
    let next = others.partition_point(|other| *other < node);
    let distances = DISTANCES.into_iter().filter(|distance| *distance <= count);
    distances.flat_map(|distance| [next + distance - 1, next + count - distance]).map(|at| others[at % count]).collect()
}

/// The nodes to which a node stays connected even when it has nothing to send: its neighbours, and the members of its
/// groups.
pub fn persistent_peers(map: &ClusterMap, node: NodeId) -> BTreeSet<NodeId> {
    let members = map.open_groups().filter(|fact| fact.has(node)).flat_map(GroupFact::nodes);
    members.filter(|other| *other != node).chain(neighbours(map, node)).collect()
}

/// An effect that the node must execute for its `ClusterMapSync`.
#[derive(Clone, Debug, Eq, PartialEq)]
pub enum MapSyncOutput {
    /// Send a message to these nodes. It may be lost.
    Send(Vec<NodeId>, MapMessage),
    /// Give these new owners to the node's clients and coordinators.
    Owners(Vec<Ownership>),
    /// Write this map to disk, and then call [`ClusterMapSync::on_saved`]. At most one is being written.
    Save(Arc<ClusterMap>),
    /// Put this access list in force, write it to disk, and then call [`ClusterMapSync::on_access_saved`]. Lists must
    /// be written in order, but one may be skipped for the next.
    Access(Arc<AccessList>),
    /// Report a refused fact; see [`MergeResult::conflicts`].
    Conflict(String),
}

/// Changed facts, grouped by the peers that get them once they are on disk.
#[derive(Clone, Debug, Default)]
struct UnsentFacts {
    for_all: ClusterMap,
    for_neighbours: ClusterMap,
    for_some: ClusterMap,
}

/// The source of a change, which determines the nodes to notify.
#[derive(Clone, Copy, Debug)]
enum Source {
    OwnLog,
    Operator,
    Gossip,
    Announcement,
}

/// The owner of a node's cluster map. After each call, execute its [outputs](ClusterMapSync::pop).
#[derive(Clone, Debug)]
pub struct ClusterMapSync {
    node: NodeId,
    draft: ClusterMap,
    saved: Arc<ClusterMap>,
    // The digest of `saved`.
    digest: u64,
    trust: MapTrust,
    access: AccessListSync,
    // The changes since the last write began; `None` if there are none.
    unsaved: Option<UnsentFacts>,
    saving: Option<(Arc<ClusterMap>, UnsentFacts)>,
    rng: Rng,
    outputs: VecDeque<MapSyncOutput>,
}

fn digest(map: &ClusterMap) -> u64 {
    xxhash_rust::xxh3::xxh3_64(&to_vec(map))
}

fn merged(is_new: bool) -> MergeResult {
    MergeResult { is_new, conflicts: Vec::new() }
}

impl ClusterMapSync {
    /// The state of a node that starts with this map on its disk.
    pub fn new(node: NodeId, saved: Arc<ClusterMap>, seed: u64) -> ClusterMapSync {
        ClusterMapSync {
            node,
            draft: ClusterMap::clone(&saved),
            digest: digest(&saved),
            saved,
            trust: MapTrust::new(node),
            access: AccessListSync::new(node),
            unsaved: None,
            saving: None,
            rng: Rng::new(seed),
            outputs: VecDeque::new(),
        }
    }

    /// The map with the facts that are not on disk yet. No replica may be created or deleted because of it.
    pub fn draft(&self) -> &ClusterMap {
        &self.draft
    }

    /// The number of writes after which the present draft is on disk: 0, 1 or 2.
    pub fn writes_left(&self) -> u64 {
        u64::from(self.saving.is_some()) + u64::from(self.unsaved.is_some())
    }

    pub fn unverified(&self) -> Vec<(GroupId, NodeId)> {
        self.trust.unverified().collect()
    }

    pub fn access(&self) -> &AccessListSync {
        &self.access
    }

    /// The node starts with this access list on its disk. Afterwards [`AccessListSync::held`] has the list to put in
    /// force.
    pub fn on_stored_access(&mut self, stored: Option<Arc<AccessList>>) {
        let voters = self.access.on_start(&self.draft, stored);
        self.ask_for_access(voters);
        self.record_access();
    }

    /// Handles the access list that a replica of this node has applied.
    pub fn on_own_access(&mut self, list: Arc<AccessList>) {
        self.offer_access(self.node, list);
    }

    /// The list of a [`MapSyncOutput::Access`] is on disk.
    pub fn on_access_saved(&mut self, list: Arc<AccessList>) {
        self.access.on_saved(list);
        self.record_access();
    }

    fn offer_access(&mut self, from: NodeId, list: Arc<AccessList>) {
        if self.access.accept(&self.draft, from, &list) {
            self.outputs.push_back(MapSyncOutput::Access(list));
        }
    }

    fn ask_for_access(&mut self, voters: Vec<NodeId>) {
        self.send(voters, MapMessage::AccessWanted(self.access.version()));
    }

    /// Puts the version of the stored list in the map. Voters announce it; other nodes only reveal it by their digests.
    fn record_access(&mut self) {
        let Some(version) = self.access.version() else { return };
        let source =
            if self.draft.access_sources().contains(&self.node) { Source::OwnLog } else { Source::Announcement };
        self.change(source, |_, draft| merged(draft.access.replace(version) != Some(version)));
    }

    pub fn take_confirmation(&mut self, group: GroupId) -> bool {
        self.trust.take_confirmation(group)
    }

    pub fn pop(&mut self) -> Option<MapSyncOutput> {
        self.outputs.pop_front().or_else(|| {
            if self.saving.is_some() {
                return None;
            }
            let unsent = self.unsaved.take()?;
            let map = Arc::new(self.draft.clone());
            self.saving = Some((map.clone(), unsent));
            Some(MapSyncOutput::Save(map))
        })
    }

    /// The map of the last [`MapSyncOutput::Save`] is on disk. `is_up` says whether a peer may be reachable.
    pub fn on_saved(&mut self, is_up: impl Fn(NodeId) -> bool) {
        let (map, UnsentFacts { for_all, for_neighbours, for_some }) =
            self.saving.take().expect("a map is being written");
        self.digest = digest(&map);
        self.saved = map;
        self.send_facts(self.others(), MapMessage::Announcement, for_all);
        let mut peers: Vec<_> = neighbours(&self.saved, self.node).into_iter().collect();
        self.send_facts(peers.clone(), MapMessage::News, for_neighbours);
        peers.retain(|peer| is_up(*peer));
        let some = self.choose(peers, GOSSIP_FANOUT);
        self.send_facts(some, MapMessage::News, for_some);
    }

    /// Begins a round, every [`ROUND`].
    pub fn next_round(&mut self, is_up: impl Fn(NodeId) -> bool) {
        let verifiers: Vec<_> = self.trust.next_round(&self.draft).into_iter().collect();
        self.send_map(verifiers);
        let voters = self.access.next_round(&self.draft);
        self.ask_for_access(voters);
        let mut peers: Vec<_> = neighbours(&self.saved, self.node).into_iter().filter(|peer| is_up(*peer)).collect();
        if peers.is_empty() || self.rng.chance(RANDOM_PEER_PERCENT) {
            peers = self.others().into_iter().filter(|peer| is_up(*peer)).collect();
        }
        let one = self.choose(peers, 1);
        self.send(one, MapMessage::Digest(self.digest));
    }

    /// The link to a peer has come up. A digest would not do: the peer may lack the address to which it must respond.
    pub fn on_link_up(&mut self, peer: NodeId) {
        self.access.on_link_up(peer);
        self.send_map(vec![peer]);
    }

    /// Handles a peer's message. `hosted` are the replicas in the node's log.
    pub fn on_message(&mut self, hosted: &HostedReplicas, from: NodeId, message: &MapMessage) {
        let mut merge_facts = |source, facts: &ClusterMap| {
            self.change(source, |trust, draft| trust.on_map(draft, hosted, from, facts));
            let voters = self.access.on_facts(&self.draft, from, facts, matches!(message, MapMessage::Map(_)));
            self.ask_for_access(voters);
        };
        match message {
            MapMessage::News(facts) => merge_facts(Source::Gossip, facts),
            MapMessage::Announcement(facts) => {
                merge_facts(Source::Announcement, facts);
                // A fact that takes a replica from this node needs a report, which the response to a map has.
                if facts.groups.iter().any(|fact| self.draft.lacks(fact)) {
                    self.send_map(vec![from]);
                }
            }
            MapMessage::Map(theirs) => {
                merge_facts(Source::Gossip, theirs);
                let groups = self.trust.reports_for(&self.saved, theirs);
                self.send_facts(vec![from], MapMessage::News, self.saved.newer_than(theirs));
                self.send_facts(vec![from], MapMessage::Report, ClusterMap { groups, ..ClusterMap::default() });
            }
            MapMessage::Report(facts) => {
                self.change(Source::Gossip, |trust, draft| trust.on_reports(draft, hosted, from, &facts.groups));
            }
            MapMessage::AccessWanted(theirs) => match self.access.newer_than(&self.draft, *theirs) {
                Some(list) if self.access.should_send(from, list.version) => {
                    self.send(vec![from], MapMessage::AccessList(list))
                }
                // The peer has already been sent the list in this round. Sending the map would make it ask again at
                // once.
                Some(_) => {}
                None => self.send_map(vec![from]),
            },
            // Only its replica speaks for this node.
            MapMessage::AccessList(_) if from == self.node => {}
            MapMessage::AccessList(list) => self.offer_access(from, list.clone()),
            MapMessage::Digest(theirs) => {
                if *theirs != self.digest && (self.writes_left() == 0 || *theirs != digest(&self.draft)) {
                    self.send_map(vec![from]);
                }
            }
        }
    }

    /// Merges the nodes in the map of a caller without a certificate. Without TLS, any caller could let them join.
    pub fn on_introduction(&mut self, map: &ClusterMap) {
        let nodes = ClusterMap { nodes: map.present_nodes().cloned().collect(), ..ClusterMap::default() };
        self.change(Source::Gossip, |_, draft| draft.merge(&nodes));
    }

    /// Handles a peer that says that this node was removed, in place of sending its map.
    pub fn on_removal(&mut self, from: NodeId) {
        self.change(Source::Announcement, |trust, draft| trust.on_removal(draft, from));
    }

    pub fn on_own_report(&mut self, hosted: &HostedReplicas, fact: &GroupFact) {
        self.change(Source::OwnLog, |trust, draft| trust.on_own_report(draft, hosted, fact));
    }

    /// Merges owners from the log of one of this node's groups.
    pub fn on_own_owners(&mut self, mut owners: Vec<Ownership>) {
        owners.retain(|owner| self.draft.learn_owners([*owner]));
        if !owners.is_empty() {
            owners.sort_by_key(|owner| owner.shard);
            self.unsaved.get_or_insert_default();
            self.outputs.push_back(MapSyncOutput::Owners(owners.clone()));
            self.send_facts(self.others(), MapMessage::Announcement, ClusterMap { owners, ..ClusterMap::default() });
        }
    }

    /// Records the address and zone with which the node starts; see [`ClusterMap::record_own_address`].
    pub fn on_start(&mut self, address: &str, zone: Option<&str>, now: Date) {
        let node = self.node;
        self.change(Source::Operator, |_, draft| merged(draft.record_own_address(node, address, zone, now)));
    }

    /// Records the preferred zones with which the node starts; see [`ClusterMap::record_configured_zones`].
    pub fn on_configured_zones(&mut self, zones: &[String]) {
        self.change(Source::Operator, |_, draft| merged(draft.record_configured_zones(zones)));
    }

    /// Executes an operator's order. Respond only after [`Self::writes_left`] writes, also if it repeats an earlier
    /// one.
    pub fn order(&mut self, order: ClusterOrder) -> ClusterResult {
        let mut changed = self.draft.clone();
        let result = changed.order(order);
        if changed != self.draft {
            self.change(Source::Operator, |_, draft| {
                *draft = changed;
                merged(true)
            });
        }
        result
    }

    /// Applies a change to the draft, and queues the new facts for the disk and for the peers that `source` implies.
    fn change(&mut self, source: Source, change: impl FnOnce(&mut MapTrust, &mut ClusterMap) -> MergeResult) {
        let before = self.draft.clone();
        let MergeResult { is_new, conflicts } = change(&mut self.trust, &mut self.draft);
        self.outputs.extend(conflicts.into_iter().map(MapSyncOutput::Conflict));
        if !is_new {
            return;
        }
        let facts = self.draft.newer_than(&before);
        let unsent = self.unsaved.get_or_insert_default();
        match source {
            Source::OwnLog => {
                unsent.for_all.merge(&facts);
                unsent.for_all.access = facts.access.or(unsent.for_all.access);
            }
            Source::Operator => {
                unsent.for_neighbours.merge(&facts);
            }
            Source::Gossip => {
                unsent.for_some.merge(&facts);
            }
            Source::Announcement => {}
        }
        if !facts.owners.is_empty() {
            self.outputs.push_back(MapSyncOutput::Owners(facts.owners));
        }
    }

    fn others(&self) -> Vec<NodeId> {
        self.saved.present_nodes().map(|fact| fact.node).filter(|node| *node != self.node).collect()
    }

    /// At most `count` of these peers, at random.
    fn choose(&mut self, mut peers: Vec<NodeId>, count: usize) -> Vec<NodeId> {
        let draw = |_| (!peers.is_empty()).then(|| peers.swap_remove(self.rng.below(peers.len() as u64) as usize));
        (0..count).map_while(draw).collect()
    }

    fn send_map(&mut self, to: Vec<NodeId>) {
        self.send(to, MapMessage::Map(self.saved.clone()));
    }

    fn send_facts(&mut self, to: Vec<NodeId>, wrap: fn(Arc<ClusterMap>) -> MapMessage, facts: ClusterMap) {
        if facts != ClusterMap::default() {
            self.send(to, wrap(Arc::new(facts)));
        }
    }

    fn send(&mut self, to: Vec<NodeId>, message: MapMessage) {
        if !to.is_empty() {
            self.outputs.push_back(MapSyncOutput::Send(to, message));
        }
    }
}

#[cfg(test)]
mod tests {
    use drachma_protocol::wire::frame::FrameKind;
    use std::collections::BTreeMap;

    use drachma_protocol::ids::{Incarnation, ReplicaId, ShardGeneration, ShardId};
    use drachma_protocol::placement::cluster::ReconcileAction;
    use drachma_protocol::placement::map::MovedAccountTally;

    use super::*;

    const G1: GroupId = GroupId(1);
    const MOVED: Ownership = Ownership {
        shard: ShardId(0),
        generation: ShardGeneration(2),
        owner: GroupId(2),
        moved_accounts: MovedAccountTally { count: 0, crossings: 0 },
    };

    /// Groups of three.
    fn map(nodes: u16) -> ClusterMap {
        let group = |n| GroupFact::bootstrap(GroupId(n), (3 * n - 2..=3 * n).map(NodeId).collect(), Vec::new());
        ClusterMap::bootstrap((1..=nodes).map(|n| (NodeId(n), format!("host:{n}"))), (1..=nodes / 3).map(group))
    }

    /// Nodes with instant disks and links.
    struct Cluster {
        nodes: Vec<ClusterMapSync>,
        sent: BTreeMap<FrameKind, usize>,
        is_lost: fn(NodeId, NodeId, FrameKind) -> bool,
    }

    impl Cluster {
        fn new(nodes: u16) -> Cluster {
            let map = Arc::new(map(nodes));
            let syncs = (1..=nodes).map(|n| ClusterMapSync::new(NodeId(n), map.clone(), n.into())).collect();
            Cluster { nodes: syncs, sent: BTreeMap::new(), is_lost: |_, _, _| false }
        }

        fn hosted(node: NodeId) -> HostedReplicas {
            HostedReplicas::from([(GroupId(node.0.div_ceil(3)), Incarnation(2))])
        }

        /// Executes all outputs; returns the number of messages of each kind.
        fn settle(&mut self) -> Vec<(FrameKind, usize)> {
            while let Some((at, output)) =
                self.nodes.iter_mut().enumerate().find_map(|(at, node)| Some((at, node.pop()?)))
            {
                let from = self.nodes[at].node;
                match output {
                    MapSyncOutput::Save(_) => self.nodes[at].on_saved(|_| true),
                    MapSyncOutput::Send(to, message) => {
                        for to in to {
                            self.deliver(from, to, &message);
                        }
                    }
                    MapSyncOutput::Owners(_) | MapSyncOutput::Access(_) | MapSyncOutput::Conflict(_) => {}
                }
            }
            std::mem::take(&mut self.sent).into_iter().collect()
        }

        fn deliver(&mut self, from: NodeId, to: NodeId, message: &MapMessage) {
            *self.sent.entry(message.kind()).or_default() += 1;
            let read = MapMessage::decode(message.kind(), &to_vec(message)).unwrap();
            if !(self.is_lost)(from, to, message.kind()) {
                self.nodes[usize::from(to.0) - 1].on_message(&Cluster::hosted(to), from, &read);
            }
        }

        fn round(&mut self) -> Vec<(FrameKind, usize)> {
            for node in &mut self.nodes {
                node.next_round(|_| true);
            }
            self.settle()
        }

        fn agrees(&self) -> bool {
            self.nodes.iter().all(|node| node.saved == self.nodes[0].saved)
        }
    }

    #[test]
    fn a_move_is_announced_once_and_idle_nodes_send_one_digest_each() {
        let mut cluster = Cluster::new(60);
        cluster.nodes[0].on_own_owners(vec![MOVED]);
        assert_eq!(cluster.settle(), [(FrameKind::Announcement, 59)]);
        cluster.nodes[1].on_own_owners(vec![MOVED]);
        assert_eq!(cluster.round(), [(FrameKind::Digest, 60)]);
        assert!(cluster.agrees() && cluster.nodes[59].saved.owners == [MOVED]);
    }

    #[test]
    fn owners_do_not_wait_for_the_disk_but_members_do() {
        let mut sync = ClusterMapSync::new(NodeId(1), Arc::new(map(6)), 1);
        sync.on_own_owners(vec![MOVED]);
        sync.on_own_report(&HostedReplicas::new(), &GroupFact { version: ReplicaId(3), ..map(6).groups.remove(0) });
        let outputs: Vec<MapSyncOutput> = std::iter::from_fn(|| sync.pop()).collect();
        use MapSyncOutput::{Owners, Save, Send};
        let [Owners(_), Send(_, MapMessage::Announcement(first)), Save(_)] = &outputs[..] else {
            panic!("{outputs:?}")
        };
        sync.on_saved(|_| true);
        let Some(Send(_, MapMessage::Announcement(second))) = sync.pop() else { panic!() };
        assert_eq!([first, &second].map(|facts| (facts.owners.len(), facts.groups.len())), [(1, 0), (0, 1)]);
    }

    #[test]
    fn a_lost_announcement_is_made_up_for_in_three_rounds() {
        let mut cluster = Cluster::new(90);
        cluster.is_lost = |_, _, kind| kind == FrameKind::Announcement;
        cluster.nodes[0].on_own_owners(vec![MOVED]);
        cluster.settle();
        let messages: usize = (0..3).flat_map(|_| cluster.round()).map(|(_, count)| count).sum();
        assert!(cluster.agrees() && messages < 90 * (3 + GOSSIP_FANOUT + 1), "{messages}");
    }

    #[test]
    fn a_node_without_a_link_to_the_announcer_verifies_new_members_with_the_others() {
        let mut cluster = Cluster::new(30);
        cluster.is_lost = |from, to, _| [(1, 20), (20, 1)].contains(&(from.0, to.0));
        cluster.nodes[0]
            .on_own_report(&HostedReplicas::new(), &GroupFact { version: ReplicaId(3), ..map(3).groups.remove(0) });
        cluster.settle();
        assert!(!cluster.agrees());
        for _ in 0..3 {
            drop(cluster.round());
        }
        assert!(cluster.agrees());
    }

    #[test]
    fn a_removed_member_gets_its_report_without_waiting_for_a_round() {
        let mut cluster = Cluster::new(6);
        let begun = GroupFact { version: ReplicaId(3), ..map(3).groups.remove(0) };
        let without = GroupFact { version: ReplicaId(5), voters: vec![NodeId(1), NodeId(2)], ..begun.clone() };
        for fact in [begun, without] {
            cluster.nodes[0].on_own_report(&Cluster::hosted(NodeId(1)), &fact);
            cluster.settle();
        }
        let third = &mut cluster.nodes[2];
        assert_eq!(
            third.saved.reconcile_actions(NodeId(3), Cluster::hosted(NodeId(3))),
            [ReconcileAction::DeleteReplica(G1)]
        );
        assert!(third.take_confirmation(G1));
    }

    #[test]
    fn a_node_without_a_group_announces_nothing_that_is_believed() {
        let mut cluster = Cluster::new(7);
        cluster.nodes[6].on_own_owners(vec![MOVED]);
        for _ in 0..5 {
            let messages: usize = cluster.round().into_iter().map(|(_, count)| count).sum();
            // Six announcements, and for each of the seven digests at most a map and news in return.
            assert!(messages <= 6 + 3 * 7, "maps that stay different cause no endless exchange");
        }
        assert!(cluster.nodes[..6].iter().all(|node| node.draft.owners.is_empty()));
    }

    #[test]
    fn a_new_address_spreads_without_a_message_to_every_node() {
        let mut cluster = Cluster::new(90);
        cluster.nodes[0].on_start("new:1", Some("a"), Date(5));
        let sent = cluster.settle();
        assert!(matches!(sent[..], [(FrameKind::News, count)] if count <= 16 + 90 * GOSSIP_FANOUT), "{sent:?}");
        for _ in 0..2 {
            drop(cluster.round());
        }
        assert!(cluster.agrees());
    }

    #[test]
    fn neighbours_are_few_and_mutual() {
        for nodes in [1, 2, 17, 18, 100, 300] {
            let map = map(nodes);
            for node in (1..=nodes).step_by(7).map(NodeId) {
                let own = neighbours(&map, node);
                assert!(own.len() <= 16 && own.len() >= usize::from(nodes - 1).min(8) && !own.contains(&node));
                assert!(own.iter().all(|other| neighbours(&map, *other).contains(&node)), "{node} of {nodes}");
            }
        }
    }

    #[test]
    fn invalid_facts_are_refused() {
        let twice = ClusterMap { owners: vec![MOVED; 2], ..ClusterMap::default() };
        assert!(MapMessage::decode(FrameKind::News, &to_vec(&twice)).is_err());
        assert!(MapMessage::decode(FrameKind::Digest, &to_vec(&twice)).is_err());
    }
}
