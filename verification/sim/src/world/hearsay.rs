//! Simulates a malicious node, and the operator who syncs a node that cannot verify its map.
//!
//! No lie may have any effect. The checkers of members and of agreement notice if one deletes a replica or enters a log.

use drachma_protocol::format::FORMAT;
use drachma_protocol::ids::{NodeId, ReplicaId, Slot};
use drachma_protocol::message::address::{Address, RoleKind};
use drachma_protocol::message::command::{Content, Entry};
use drachma_protocol::message::paxos::ChosenEntries;
use drachma_protocol::message::{Message, PaxosMessage};
use drachma_protocol::placement::cluster::{ClusterOrder, Duty, GroupFact, GroupStage};
use drachma_protocol::placement::keeper::MapMessage;
use drachma_protocol::role::Input;
use drachma_protocol::time::{Date, LogTime};
use drachma_protocol::wire::codec::to_vec;

use super::World;
use crate::coverage::Kind;
use crate::draw::pick;
use crate::node::Node;
use crate::trace_event::TraceEvent;

/// A node that is in no group.
pub(super) const LIAR: NodeId = NodeId(9_999);

impl World<'_> {
    /// Tells a random node a lie about a random group.
    pub(super) fn lie(&mut self) {
        let rng = &mut self.maps.rng;
        let node = rng.below(self.nodes.len() as u64) as usize;
        let host = &self.nodes[node];
        if !host.is_up() || host.keeper.draft().groups.is_empty() {
            return;
        }
        let id = host.id;
        let mut map = host.keeper.draft().clone();
        let place = rng.below(map.groups.len() as u64) as usize;
        let group = map.groups[place].group;
        let member = pick(rng, &map.groups[place].voters);
        let is_hosted = host.disk.hosted().contains_key(&group)
            && !map.duties(id, host.disk.hosted().clone()).contains(&Duty::Leave(group));
        let fact = &mut map.groups[place];
        let choice = rng.below(5);
        self.trace.event(self.now, b"lie", || TraceEvent::Node(id, "hears a lie", format!("{choice} about {group}")));
        match choice {
            0 | 1 => fact.stage = GroupStage::Closed,
            2 => {
                let alone = GroupFact::founding(group, vec![LIAR], Vec::new());
                *fact = GroupFact {
                    version: ReplicaId(1_000_000),
                    founders: fact.founders.clone(),
                    kind: fact.kind,
                    ..alone
                };
            }
            3 => {
                for fact in map.nodes.iter_mut() {
                    fact.is_removed = true;
                }
            }
            _ => return self.forge_entry(node, Address { node: LIAR, group, role: RoleKind::Replica }),
        }
        // A member with a damaged map is believed by others, but no replica goes without the word of a log.
        let from = if choice == 0 && is_hosted { member } else { LIAR };
        self.count(Kind::Growth, "map forged");
        let wrap =
            pick(&mut self.maps.rng, &[MapMessage::Map as fn(_) -> _, MapMessage::News, MapMessage::Announcement]);
        self.on_map(node, from, &wrap(map.into()));
    }

    fn forge_entry(&mut self, node: usize, from: Address) {
        let start = Slot(self.chosen.get(&from.group).map_or(0, Vec::len) as u64);
        let entry = Entry { format: FORMAT, time: LogTime(0), date: Date(0), content: Content::Commands(Vec::new()) };
        let entries = ChosenEntries { start, entries: vec![to_vec(&entry).into()], chosen: start.next() };
        let to = Address { node: self.nodes[node].id, ..from };
        let message = PaxosMessage::ChosenEntries(entries);
        self.count(Kind::Growth, "entry forged");
        self.nodes[node].receive(to, Input::Message { from, message: Message::Paxos(message) });
        self.run_node(node);
    }

    /// Gives a node another one's map if that has news of a group, and none of the nodes that it reaches and believes has.
    pub(super) fn vouch(&mut self, node: usize) {
        let runs = |it: &&Node| it.is_up() && !it.paused && (!self.healed || self.healthy.contains(&it.id));
        let running = || self.nodes.iter().filter(runs).filter(|it| self.is_inside(it.id));
        let Some(own) = running().find(|it| it.id == self.nodes[node].id).map(|it| it.keeper.draft()) else { return };
        let can_verify = |fact: &GroupFact| {
            let has_news = |it: &Node| it.keeper.draft().group(fact.group).is_some_and(|known| own.lacks(known));
            let id = self.nodes[node].id;
            // A replica of a closed group needs the report of one of its last voters. An empty one cannot make that itself.
            let needs_report = fact.stage == GroupStage::Closed
                && self.nodes[node].disk.hosted().contains_key(&fact.group)
                && self.nodes[node].keeper.unverified().iter().any(|(group, _)| *group == fact.group);
            let can_report = |it: &Node| !needs_report || fact.has(it.id) && !fact.read_only.contains(&it.id);
            running().any(|it| own.believes(it.id, fact) && has_news(it) && can_report(it) && self.reaches(id, it.id))
        };
        let is_stuck = |fact: &GroupFact| fact.stage > GroupStage::Reserved && own.lacks(fact) && !can_verify(fact);
        if let Some(map) = running().map(|it| &it.disk.map).find(|map| map.groups.iter().any(is_stuck)).cloned() {
            self.count(Kind::Growth, "map adopted");
            self.order_cluster(node, ClusterOrder::AdoptMap(map));
        }
    }
}
