//! Changes which nodes have replicas of which groups, while the cluster serves.
//!
//! Each constructor of [`MembershipPlan`] states a goal for some groups, and compares it with their present members. So
//! an interrupted change can be planned again: the new plan finds its order in the log, or nothing to do.

pub mod disk;
mod plan;

use std::collections::{BTreeMap, BTreeSet};

use drachma_actors::placer::check_members_zones;
use drachma_protocol::ids::{GroupId, NodeId};
use drachma_protocol::placement::cluster::{ClusterMap, GROUPS_PER_NODE_LIMIT};
use drachma_protocol::placement::event::MembersGoal;

pub(crate) use plan::refusal;
pub use plan::{CopyEstimate, MembershipPlan, MembershipStep, cancel};

use crate::event::ClusterEventKind;
use crate::replicas::LeaderView;
use crate::text::list;
use crate::{Admin, Error, MemberState, Role, checks, replicas};

impl MembershipPlan {
    /// Plans to give nodes a role in a group. `even` allows an even number of voters.
    ///
    /// # Errors
    /// If a node or the group does not exist, the group has no leader or could not work with these members, or a new
    /// member is down or too old.
    pub async fn add(
        admin: &Admin,
        group: GroupId,
        nodes: &[NodeId],
        role: Role,
        even: bool,
    ) -> Result<MembershipPlan, Error> {
        let map = admin.cluster_map().await?;
        checks::group(&map, group)?;
        checks::nodes(&map, nodes)?;
        let goal = MembersGoal { group, roles: nodes.iter().map(|node| (*node, Some(role))).collect(), even };
        let view = replicas::leader_view(admin, group).await?;
        MembershipPlan::new(
            admin,
            &map,
            ClusterEventKind::Relocate,
            format!("{group}: add {} ({role})", sorted_list(nodes)),
            vec![(view, goal)],
        )
        .await
    }

    /// Plans to take nodes out of a group. `even` allows an even number of voters.
    ///
    /// # Errors
    /// Those of [`MembershipPlan::add`]; also if only some of the nodes are members.
    pub async fn remove(admin: &Admin, group: GroupId, nodes: &[NodeId], even: bool) -> Result<MembershipPlan, Error> {
        let map = admin.cluster_map().await?;
        checks::group(&map, group)?;
        checks::nodes(&map, nodes)?;
        let view = replicas::leader_view(admin, group).await?;
        let non_members: Vec<_> =
            nodes.iter().filter(|node| MemberState::of(&view.members, **node).is_none()).collect();
        // If none of them is a member, the command is being repeated, which is not an error.
        if let Some(node) = non_members.first()
            && non_members.len() < nodes.len()
        {
            return Err(Error::NotMember { node: **node, group, members: view.members.nodes().collect() });
        }
        let goal = MembersGoal { even, ..removal_goal(group, nodes) };
        MembershipPlan::new(
            admin,
            &map,
            ClusterEventKind::Relocate,
            format!("{group}: remove {}", sorted_list(nodes)),
            vec![(view, goal)],
        )
        .await
    }

    /// Plans to replace a node, dead or alive, in all its groups.
    ///
    /// # Errors
    /// Those of [`MembershipPlan::add`]; also if `new` is in one of these data groups. If it is in the placement group,
    /// that gets another node.
    pub async fn replace(admin: &Admin, old: NodeId, new: NodeId) -> Result<MembershipPlan, Error> {
        let map = admin.cluster_map().await?;
        checks::nodes(&map, &[old, new])?;
        let (groups, omitted) = affected_groups(admin, &map, &[old]).await?;
        let mut changes = Vec::new();
        for view in groups {
            let mut goal = removal_goal(view.group, &[old]);
            match MemberState::of(&view.members, old) {
                Some(MemberState::Member(_))
                    if view.members.nodes().any(|node| node == new) && map.is_placement(view.group) =>
                {
                    let mut others = checks::present_nodes(&map);
                    others.remove(&old);
                    let up = checks::eligible_nodes(admin, &map, &others).await;
                    goal = leave_placement(&map, &view, &[old], &up)?;
                }
                Some(MemberState::Member(_)) if view.members.nodes().any(|node| node == new) => {
                    return Err(Error::SuccessorIsMember { old, new, group: view.group });
                }
                Some(MemberState::Member(role) | MemberState::Joining(role) | MemberState::Leaving(role)) => {
                    goal.roles.push((new, Some(role)));
                }
                Some(MemberState::Retired) | None => {}
            }
            changes.push((view, goal));
        }
        let mut plan =
            MembershipPlan::new(admin, &map, ClusterEventKind::Replace, format!("{old} with {new}"), changes).await?;
        plan.omitted = omitted;
        Ok(plan)
    }

    /// Plans to replace nodes in all their groups, with those nodes in `to` that are up and upgraded, give no zone a
    /// majority if possible, and have the fewest replicas. An empty `to` stands for all nodes.
    ///
    /// # Errors
    /// Those of [`MembershipPlan::add`]; also if no node can take over a replica.
    pub async fn drain(admin: &Admin, nodes: &[NodeId], to: &[NodeId]) -> Result<MembershipPlan, Error> {
        let map = admin.cluster_map().await?;
        checks::nodes(&map, &[nodes, to].concat())?;
        let mut allowed = checks::present_nodes(&map);
        allowed.retain(|node| !nodes.contains(node) && (to.is_empty() || to.contains(node)));
        checks::require_format_version(admin, to, checks::highest_format_version(&map)).await?;
        let up = checks::eligible_nodes(admin, &map, &allowed).await;
        let mut loads: BTreeMap<NodeId, usize> =
            up.iter().map(|node| (*node, checks::hosted_groups(&map, *node).count())).collect();
        let (groups, omitted) = affected_groups(admin, &map, nodes).await?;
        let mut changes = Vec::new();
        for view in groups {
            if map.is_placement(view.group) {
                let goal = leave_placement(&map, &view, nodes, &up)?;
                changes.push((view, goal));
                continue;
            }
            let mut goal = removal_goal(view.group, nodes);
            for old in nodes {
                // A node that is leaving has its successor already.
                let Some(role) = MemberState::of(&view.members, *old).and_then(MemberState::future_role) else {
                    continue;
                };
                let is_free = |node| {
                    MemberState::of(&view.members, node).is_none() && goal.roles.iter().all(|(named, _)| *named != node)
                };
                let keeps_zones = |node| {
                    let roles = [&goal.roles[..], &[(node, Some(role))]].concat();
                    check_members_zones(&MembersGoal { roles, ..goal.clone() }, &view.members, &map).is_ok()
                };
                let new = assign_least_loaded(&mut loads, |node| is_free(node) && keeps_zones(node))
                    .or_else(|| assign_least_loaded(&mut loads, is_free));
                let new = new.ok_or(Error::NoSuccessor { node: *old, group: view.group })?;
                goal.roles.push((new, Some(role)));
            }
            changes.push((view, goal));
        }
        let mut plan = MembershipPlan::new(admin, &map, ClusterEventKind::Drain, sorted_list(nodes), changes).await?;
        plan.omitted = omitted;
        Ok(plan)
    }
}

/// The groups that have a replica on one of these nodes. If the placement group is among them but has no leader, it is
/// returned separately.
async fn affected_groups(
    admin: &Admin,
    map: &ClusterMap,
    nodes: &[NodeId],
) -> Result<(Vec<LeaderView>, Option<GroupId>), Error> {
    match replicas::groups_of(admin, map, nodes).await {
        Err(Error::NoLeader(group)) if map.is_placement(group) => {
            let mut others = map.clone();
            others.groups.retain(|fact| fact.group != group);
            Ok((replicas::groups_of(admin, &others, nodes).await?, Some(group)))
        }
        found => Ok((found?, None)),
    }
}

/// The goal that takes nodes out of a group.
fn removal_goal(group: GroupId, nodes: &[NodeId]) -> MembersGoal {
    MembersGoal { group, roles: nodes.iter().map(|node| (*node, None)).collect(), even: false }
}

/// Nodes in an event's subject, which must be the same when a command is repeated.
pub(crate) fn sorted_list(nodes: &[NodeId]) -> String {
    list(nodes.iter().collect::<BTreeSet<_>>())
}

/// The goal that takes nodes out of the placement group, with successors among the nodes that are `up`. If the cluster
/// has too few other nodes, the group shrinks.
fn leave_placement(
    map: &ClusterMap,
    view: &LeaderView,
    old: &[NodeId],
    up: &BTreeSet<NodeId>,
) -> Result<MembersGoal, Error> {
    let future = |node: &NodeId| MemberState::of(&view.members, *node).and_then(MemberState::future_role);
    let is_free = |node: &NodeId| MemberState::of(&view.members, *node).is_none() && !old.contains(node);
    let staying: Vec<_> = view.members.nodes().filter(|node| future(node).is_some() && !old.contains(node)).collect();
    let roles: Vec<Role> = old.iter().filter_map(future).collect();
    let new = map.complete_placement(&staying, &up.iter().copied().filter(is_free).collect::<Vec<_>>(), roles.len());
    if new.len() < roles.len().min(checks::present_nodes(map).into_iter().filter(is_free).count()) {
        return Err(Error::NoSuccessor { node: old[0], group: view.group });
    }
    let even = new.len() < roles.len();
    let successors = new.into_iter().zip(roles.into_iter().map(Some));
    Ok(MembersGoal { group: view.group, roles: old.iter().map(|node| (*node, None)).chain(successors).collect(), even })
}

/// The free node with the fewest replicas, which gets one more.
fn assign_least_loaded(loads: &mut BTreeMap<NodeId, usize>, is_free: impl Fn(NodeId) -> bool) -> Option<NodeId> {
    let suitable = loads.iter_mut().filter(|(node, load)| is_free(**node) && **load < GROUPS_PER_NODE_LIMIT);
    let (node, load) = suitable.min_by_key(|(_, load)| **load)?;
    *load += 1;
    Some(*node)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replicas_go_to_the_free_nodes_with_the_fewest() {
        let mut loads = [(1, 0), (2, 1), (3, 0), (4, GROUPS_PER_NODE_LIMIT)].map(|(n, load)| (NodeId(n), load)).into();
        let chosen = [(); 3].map(|()| assign_least_loaded(&mut loads, |node| node != NodeId(1)).unwrap().0);
        assert_eq!(chosen, [3, 2, 3]);
        assert_eq!(assign_least_loaded(&mut loads, |node| node == NodeId(4)), None);
    }
}
