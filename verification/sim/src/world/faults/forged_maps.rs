//! Simulates a malicious node that forges cluster maps and log entries.
//!
//! No forgery may have any effect. The checkers of members and of agreement notice if one deletes a replica or enters a
//! log.

use drachma_actors::role::{Input, Message};
use drachma_protocol::format::FORMAT;
use drachma_protocol::ids::{NodeId, ReplicaId, Slot};
use drachma_protocol::message::PaxosMessage;
use drachma_protocol::message::address::{Address, RoleKind};
use drachma_protocol::message::command::{Entry, EntryContent};
use drachma_protocol::message::gossip::MapMessage;
use drachma_protocol::message::paxos::ChosenEntries;
use drachma_protocol::placement::cluster::{GroupFact, GroupStage, ReconcileAction};
use drachma_protocol::time::{Date, LogTime};
use drachma_protocol::wire::codec::to_vec;

use crate::coverage::CoverageKind;
use crate::draw::pick;
use crate::trace_event::TraceEvent;
use crate::world::cluster::Cluster;
use crate::world::context::Context;
use crate::world::runtime::{Runtime, maps};

/// A node that is in no group.
pub(crate) const FORGER: NodeId = NodeId(9_999);

/// Sends a random node a forged map or entry about a random group.
pub(crate) fn send_forgery(ctx: &mut Context<'_>, cluster: &mut Cluster, runtime: &mut Runtime) {
    let rng = &mut runtime.maps.rng;
    let node = rng.below(cluster.nodes.len() as u64) as usize;
    let host = &cluster.nodes[node];
    if !host.is_up() || host.map_sync.draft().groups.is_empty() {
        return;
    }
    let id = host.id;
    let mut map = host.map_sync.draft().clone();
    let index = rng.below(map.groups.len() as u64) as usize;
    let group = map.groups[index].group;
    let member = pick(rng, &map.groups[index].voters);
    let is_hosted = host.disk.hosted().contains_key(&group)
        && !map.reconcile_actions(id, host.disk.hosted().clone()).contains(&ReconcileAction::DeleteReplica(group));
    let fact = &mut map.groups[index];
    let choice = rng.below(5);
    ctx.record(b"lie", || TraceEvent::Node(id, "receives a forged map", format!("{choice} about {group}")));
    // The forgery says: the group is closed (0, 1), the forger is its only member (2), all nodes are removed (3), or an
    // entry is chosen (4).
    match choice {
        0 | 1 => fact.stage = GroupStage::Closed,
        2 => {
            let alone = GroupFact::bootstrap(group, vec![FORGER], Vec::new());
            *fact =
                GroupFact { version: ReplicaId(1_000_000), founders: fact.founders.clone(), kind: fact.kind, ..alone };
        }
        3 => {
            for fact in &mut map.nodes {
                fact.is_removed = true;
            }
        }
        _ => return forge_entry(ctx, cluster, runtime, node, Address { node: FORGER, group, role: RoleKind::Replica }),
    }
    // Other nodes trust a member even if its map is damaged, but only a group's log can make them delete a replica.
    let from = if choice == 0 && is_hosted { member } else { FORGER };
    ctx.count(CoverageKind::Growth, "map forged");
    let wrap =
        pick(&mut runtime.maps.rng, &[MapMessage::Map as fn(_) -> _, MapMessage::News, MapMessage::Announcement]);
    maps::on_map(ctx, cluster, runtime, node, from, &wrap(map.into()));
}

fn forge_entry(ctx: &mut Context<'_>, cluster: &mut Cluster, runtime: &mut Runtime, node: usize, from: Address) {
    let start = Slot(cluster.chosen.get(&from.group).map_or(0, Vec::len) as u64);
    let entry = Entry { format: FORMAT, time: LogTime(0), date: Date(0), content: EntryContent::Commands(Vec::new()) };
    let entries = ChosenEntries { start, entries: vec![to_vec(&entry).into()], chosen: start.next() };
    let to = Address { node: cluster.nodes[node].id, ..from };
    let message = PaxosMessage::ChosenEntries(entries);
    ctx.count(CoverageKind::Growth, "entry forged");
    cluster.nodes[node].receive(to, Input::Message { from, message: Message::Paxos(message) });
    runtime.run_node(ctx, cluster, node);
}
