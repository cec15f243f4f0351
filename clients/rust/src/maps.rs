//! Checks and merges the maps that nodes send.
//!
//! No map replaces another as a whole, not even one with a higher epoch, because each may have a fact that the other
//! lacks. Shard owners are merged by generation, and members by version. A group stays closed, and a node stays
//! removed.

use std::collections::{BTreeMap, BTreeSet};

use drachma_protocol::ids::{GroupId, NodeId};
use drachma_protocol::message::client::{GroupNodes, MapDone, NodeAddress};

/// Checks the invariants on which the client relies. A map may name owners and members that it does not describe,
/// because its node learns each fact separately.
pub(crate) fn check(map: &MapDone) -> Result<(), &'static str> {
    map.map.check()?;
    if map.nodes.is_empty() {
        return Err("it has no nodes");
    }
    if map.all_groups().any(|group| group.nodes.iter().all(|node| group.witnesses.contains(node))) {
        return Err("a group has no node that could lead it");
    }
    Ok(())
}

/// The union of two valid maps with the same layout. Either may have the older address of a node, so an address is
/// only replaced if it `has_failed`.
pub(crate) fn merged(known: &MapDone, other: MapDone, has_failed: impl Fn(NodeId) -> bool) -> MapDone {
    let mut map = known.map.clone();
    map.learn(other.map.moved());
    let closed: BTreeSet<GroupId> = known.closed.iter().copied().chain(other.closed).collect();
    let removed: BTreeSet<NodeId> = known.removed.iter().copied().chain(other.removed).collect();
    let mut groups: BTreeMap<GroupId, GroupNodes> =
        known.groups.iter().map(|members| (members.group, members.clone())).collect();
    for new in other.groups {
        if groups.get(&new.group).is_none_or(|old| old.version < new.version) {
            groups.insert(new.group, new);
        }
    }
    let mut nodes: BTreeMap<NodeId, NodeAddress> =
        known.nodes.iter().map(|address| (address.node, address.clone())).collect();
    for new in other.nodes {
        if !nodes.contains_key(&new.node) || has_failed(new.node) {
            nodes.insert(new.node, new);
        }
    }
    let placements = other.placement.into_iter().chain(known.placement.clone());
    MapDone {
        map,
        placement: placements
            .filter(|members| !closed.contains(&members.group))
            .max_by_key(|members| (members.group, members.version)),
        groups: groups.into_values().filter(|members| !closed.contains(&members.group)).collect(),
        nodes: nodes.into_values().filter(|address| !removed.contains(&address.node)).collect(),
        name: other.name,
        closed: closed.into_iter().collect(),
        removed: removed.into_iter().collect(),
        located: Vec::new(),
    }
}

/// The groups that may have data: the open ones, and all owners of shards.
pub(crate) fn groups(map: &MapDone) -> BTreeSet<GroupId> {
    map.groups.iter().map(|members| members.group).chain(map.map.owners.iter().copied()).collect()
}

/// Whether a group is closed, and the map knows where its shards have gone.
pub(crate) fn is_gone(map: &MapDone, group: GroupId) -> bool {
    map.closed.contains(&group) && !map.map.owners.contains(&group)
}

#[cfg(test)]
pub(crate) mod tests {
    use drachma_protocol::ids::ReplicaId;
    use drachma_protocol::placement::layout::Layout;
    use drachma_protocol::placement::map::ShardMap;

    use super::*;

    /// Two groups on n1, with one shard each.
    pub(crate) fn map() -> MapDone {
        let group = |group| GroupNodes { group: GroupId(group), nodes: vec![NodeId(1)], ..GroupNodes::default() };
        MapDone {
            map: ShardMap::new(Layout::hash(2), vec![GroupId(1), GroupId(2)]),
            groups: vec![group(1), group(2)],
            nodes: vec![NodeAddress { node: NodeId(1), address: "127.0.0.1:1".to_owned() }],
            name: "test".to_owned(),
            closed: Vec::new(),
            removed: Vec::new(),
            placement: None,
            located: Vec::new(),
        }
    }

    #[test]
    fn an_older_map_brings_back_no_member_group_or_node() {
        let nodes = vec![NodeId(2)];
        let newer = MapDone {
            groups: vec![GroupNodes { group: GroupId(1), nodes, version: ReplicaId(4), ..GroupNodes::default() }],
            nodes: vec![NodeAddress { node: NodeId(2), address: "127.0.0.1:2".to_owned() }],
            closed: vec![GroupId(2)],
            removed: vec![NodeId(1)],
            ..map()
        };
        assert_eq!(merged(&map(), newer.clone(), |_| true), newer);
        assert_eq!(merged(&newer, map(), |_| true), newer);
    }

    #[test]
    fn the_placement_group_is_followed_to_new_members_and_to_its_successor() {
        let with = |group, version, closed: &[GroupId]| {
            let group = GroupId(group);
            let version = ReplicaId(version);
            let placement = Some(GroupNodes { group, nodes: vec![NodeId(1)], version, ..GroupNodes::default() });
            MapDone { placement, closed: closed.to_vec(), ..map() }
        };
        for (old, new) in [(with(0, 3, &[]), with(0, 4, &[])), (with(9, 4, &[]), with(5, 0, &[GroupId(9)]))] {
            assert_eq!(merged(&old, new.clone(), |_| true), new);
            assert_eq!(merged(&new, old, |_| true), new);
        }
    }

    #[test]
    fn only_an_address_that_has_failed_is_replaced() {
        let other = MapDone { nodes: vec![NodeAddress { node: NodeId(1), address: "n1:1".to_owned() }], ..map() };
        assert_eq!(merged(&map(), other.clone(), |_| false), map());
        assert_eq!(merged(&map(), other.clone(), |_| true), other);
    }

    #[test]
    fn a_map_that_would_make_routing_fail_is_rejected() {
        assert_eq!(check(&map()), Ok(()));
        let change = |change: fn(&mut MapDone)| {
            let mut map = map();
            change(&mut map);
            check(&map)
        };
        assert!(change(|map| map.map.owners.clear()).is_err());
        assert!(change(|map| map.map.owners.push(GroupId(1))).is_err());
        assert!(change(|map| map.groups[0].nodes.clear()).is_err());
        assert!(change(|map| map.groups[0].witnesses.push(NodeId(1))).is_err());
        assert!(change(|map| map.nodes.clear()).is_err());
        assert!(change(|map| map.map.layout = Layout::Range(Vec::new())).is_err());
    }
}
