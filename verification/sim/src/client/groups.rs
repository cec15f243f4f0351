//! Follows groups that change. A client that has to retry also asks some node for its map, and keeps the newest facts.

use std::collections::{BTreeMap, BTreeSet};

use drachma_protocol::ids::{GroupId, NodeId};
use drachma_protocol::message::client::{Call, GroupNodes, MapCall, MapDone, Request};
use drachma_protocol::placement::routes::Routes;

use super::owners::MAP_CORRELATION;
use super::{Client, ClientAction};
use crate::draw::pick;
use crate::history::History;
use crate::shape::ClusterShape;

/// Minimum time between two requests for a map, in microseconds.
const ASK_EVERY: u64 = 50_000;

pub(crate) struct KnownGroups {
    groups: BTreeMap<GroupId, GroupNodes>,
    closed: BTreeSet<GroupId>,
    // The earliest time for the next request.
    next: u64,
}

impl KnownGroups {
    pub(crate) fn new(shape: &ClusterShape) -> KnownGroups {
        let groups = shape.cluster().data_groups().map(|fact| (fact.group, GroupNodes::from(fact))).collect();
        KnownGroups { groups, closed: BTreeSet::new(), next: 0 }
    }

    /// Routes to the nodes that may lead.
    pub(crate) fn routes(&self) -> Routes {
        let mut routes = Routes::new([]);
        for members in self.groups.values() {
            routes.set(members.group, &members.nodes, &members.witnesses);
        }
        routes
    }

    /// Merges the groups of a node's map.
    pub(crate) fn learn(&mut self, map: &MapDone, routes: &mut Routes) {
        let KnownGroups { groups, closed, .. } = self;
        for members in map.groups.iter().filter(|members| !closed.contains(&members.group)) {
            if groups.get(&members.group).is_none_or(|known| known.version < members.version) {
                routes.set(members.group, &members.nodes, &members.witnesses);
                groups.insert(members.group, members.clone());
            }
        }
        for group in &map.closed {
            routes.remove(*group);
            groups.remove(group);
            closed.insert(*group);
        }
    }

    /// Whether it is time to ask for a map. If so, the next time is a while from now.
    pub(crate) fn is_due(&mut self, now: u64) -> bool {
        let is_due = now >= self.next;
        if is_due {
            self.next = now + ASK_EVERY;
        }
        is_due
    }

    pub(super) fn read_only(&self, group: GroupId) -> &[NodeId] {
        self.groups.get(&group).map_or(&[], |members| &members.read_only)
    }
}

impl Client {
    /// Asks a random node for its map, unless the client has just done so.
    pub(super) fn ask_for_groups(&mut self, now: u64) {
        if self.options.members_change && self.known_groups.is_due(now) {
            self.ask_for_map();
        }
    }

    pub(super) fn ask_for_map(&mut self) {
        let call = Call::Map(MapCall { epoch: self.map.epoch, accounts: Vec::new() });
        let request = Request { group: GroupId::NONE, call };
        let node = pick(&mut self.rng, &self.shape.nodes());
        self.actions.push(ClientAction::Send { node, correlation: MAP_CORRELATION, request });
    }

    /// Gives up a request that only a closed group could answer. Returns whether it did.
    pub(super) fn abandon_if_closed(&mut self, now: u64, number: usize, history: &mut History) -> bool {
        let group = self.exchanges[number].group;
        if !self.known_groups.closed.contains(&group) || self.map.owners.contains(&group) {
            return false;
        }
        self.give_up(now, number, history);
        true
    }
}
