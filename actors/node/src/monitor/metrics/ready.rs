//! Decides whether a node is ready to serve clients, for load balancers and Kubernetes.

use std::collections::BTreeMap;

use drachma_actors::gossip::neighbours;
use drachma_protocol::ids::{GroupId, NodeId, Slot};
use drachma_protocol::message::health::{Impact, Problem};
use drachma_protocol::message::operator::LeaderPhase;
use drachma_protocol::placement::cluster::{ClusterMap, GroupFact};
use drachma_protocol::quorum::Quorum;

use crate::monitor::group_view::{GroupView, MAX_READY_LAG};

/// Whether the node can serve clients: all data replicas that `map` gives it are ready, and no problem takes one out of
/// service. A node without replicas is ready while it reaches another node: it serves the map, and must not hold up a
/// rolling restart.
///
/// # Errors
/// The reasons, one per line.
pub(crate) fn check(
    node: NodeId,
    map: &ClusterMap,
    views: &BTreeMap<GroupId, GroupView>,
    problems: &[Problem],
) -> Result<(), String> {
    let unknown = GroupView::default();
    let failure = |group: Option<GroupId>| {
        problems
            .iter()
            .find(|problem| problem.group == group && problem.impact > Impact::Warning)
            .map(|problem| problem.text.clone())
    };
    // A group does not need a removed member, and one that is learning does not keep the node from serving other
    // groups.
    let groups = map.data_groups().filter(|fact| fact.voters.contains(&node) || fact.read_only.contains(&node));
    let groups: Vec<GroupId> = groups.map(|fact| fact.group).collect();
    let is_lost = |peer: NodeId| problems.iter().any(|problem| problem.peer == Some(peer));
    let is_isolated_spare = groups.is_empty() && neighbours(map, node).into_iter().all(is_lost);
    let of_groups = groups.iter().filter_map(|group| match reason(views.get(group).unwrap_or(&unknown)) {
        Some(reason) => Some(format!("{group} {reason}")),
        None => failure(Some(*group)).map(|text| format!("{group}: {text}")),
    });
    let of_node = failure(None).or_else(|| is_isolated_spare.then(|| "no other node is reachable".to_owned()));
    let reasons: String = of_node.into_iter().chain(of_groups).map(|reason| format!("not ready: {reason}\n")).collect();
    if reasons.is_empty() { Ok(()) } else { Err(reasons) }
}

/// Whether the node reaches no data group's majority, so that it can serve no request. `problems` must only contain
/// lasting ones. In a large cluster the node has links only to some `peers`, and decides by their groups.
pub(crate) fn is_cut_off(node: NodeId, map: &ClusterMap, peers: &[NodeId], problems: &[Problem]) -> bool {
    let is_lost =
        |peer: NodeId| problems.iter().any(|problem| problem.kind == "link_down" && problem.peer == Some(peer));
    let is_reached = |peer: NodeId| peer == node || (!is_lost(peer) && peers.contains(&peer));
    let has_majority = |fact: &GroupFact, counts: &dyn Fn(NodeId) -> bool| {
        Quorum::new(fact.voters.len()).is_quorum(fact.voters.iter().filter(|voter| counts(**voter)).count())
    };
    let is_unavailable = |fact: &GroupFact| {
        let lacks_leader = |problem: &Problem| {
            problem.group == Some(fact.group) && matches!(&*problem.kind, "no_leader" | "no_quorum")
        };
        problems.iter().any(lacks_leader) || !has_majority(fact, &|voter| !is_lost(voter))
    };
    let is_alone = !peers.is_empty() && peers.iter().all(|peer| is_lost(*peer));
    (is_alone || map.data_groups().any(is_unavailable))
        && !map.data_groups().any(|fact| !is_unavailable(fact) && has_majority(fact, &is_reached))
}

/// The reason why this node's part of a group is not ready; `None` if it is.
fn reason(view: &GroupView) -> Option<String> {
    let (Some(leader), Some(replica)) = (&view.leader, &view.replica) else {
        return Some("does not respond".to_owned());
    };
    if replica.foreign && !replica.read_only {
        return Some("has not admitted this data directory; see `drachma group member replace-disk`".to_owned());
    }
    if replica.maybe_truncated {
        return Some("may have lost its log tail on this node, and is catching up".to_owned());
    }
    match (leader.phase, leader.leader, replica.announced) {
        (LeaderPhase::Serving, ..) => None,
        (LeaderPhase::Following, Some(_), Some(Slot(announced))) => {
            let reached = if replica.witness { replica.length } else { replica.applied };
            let behind = announced.saturating_sub(reached.0);
            (behind > MAX_READY_LAG).then(|| format!("is {behind} entries behind its leader"))
        }
        _ => Some("has no leader".to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use drachma_protocol::message::operator::{LeaderStatus, ReplicaStatus};

    use super::*;
    use crate::testing::follower;

    fn map() -> ClusterMap {
        crate::testing::map(&[1, 2].map(|node| (node, format!("a:{node}"))), &[1])
    }

    #[test]
    fn witnesses_read_only_members_learners_and_nodes_without_groups_are_ready() {
        assert_eq!(readiness_after(|_, replica| (replica.witness, replica.applied) = (true, Slot(0))), Ok(()));
        assert!(readiness_after(|_, replica| (replica.witness, replica.length) = (true, Slot(0))).is_err());
        assert_eq!(readiness_after(|_, replica| (replica.foreign, replica.read_only) = (true, true)), Ok(()));
        let mut map = map();
        map.groups[0].joining.push(NodeId(3));
        assert_eq!([3, 4].map(|node| check(NodeId(node), &map, &BTreeMap::new(), &[])), [Ok(()), Ok(())]);
    }

    #[test]
    fn readiness_does_not_depend_on_the_placement_group() {
        let (leader, replica) = follower();
        let view = GroupView { leader: Some(leader), replica: Some(replica), ..GroupView::default() };
        let map = map().with_placement_group();
        let node = map.placement_group().unwrap().voters[0];
        assert_eq!(check(node, &map, &BTreeMap::from([(GroupId(1), view)]), &[]), Ok(()));
    }

    fn readiness_after(change: impl Fn(&mut LeaderStatus, &mut ReplicaStatus)) -> Result<(), String> {
        let (mut leader, mut replica) = follower();
        change(&mut leader, &mut replica);
        let view = GroupView { leader: Some(leader), replica: Some(replica), ..GroupView::default() };
        check(NodeId(1), &map(), &BTreeMap::from([(GroupId(1), view)]), &[])
    }

    #[test]
    fn a_replica_that_follows_closely_or_leads_is_ready() {
        assert_eq!(readiness_after(|_, _| {}), Ok(()));
        assert_eq!(
            readiness_after(|leader, replica| {
                leader.phase = LeaderPhase::Serving;
                replica.announced = None;
            }),
            Ok(())
        );
    }

    #[test]
    fn a_node_that_can_serve_no_client_is_not_ready() {
        let problem = |impact, group, peer| Problem {
            kind: String::new(),
            impact,
            group,
            peer,
            text: "broken".to_owned(),
            advice: String::new(),
            is_past: false,
        };
        let (leader, replica) = follower();
        let view = GroupView { leader: Some(leader), replica: Some(replica), ..GroupView::default() };
        let views = BTreeMap::from([(GroupId(1), view)]);
        let readiness = |node, problems: &[Problem]| check(NodeId(node), &map(), &views, problems);
        assert_eq!(readiness(1, &[problem(Impact::Warning, None, None)]), Ok(()));
        assert_eq!(readiness(1, &[problem(Impact::Replica, None, None)]), Err("not ready: broken\n".to_owned()));
        assert_eq!(
            readiness(1, &[problem(Impact::Group, Some(GroupId(1)), None)]),
            Err("not ready: g1: broken\n".to_owned())
        );
        let links = [1, 2].map(|peer| problem(Impact::Warning, None, Some(NodeId(peer))));
        assert_eq!(readiness(3, &links[..1]), Ok(()));
        assert_eq!(readiness(3, &links), Err("not ready: no other node is reachable\n".to_owned()));
    }

    #[test]
    fn a_node_is_cut_off_once_it_reaches_no_group() {
        let problem = |kind: &str, group, peer| {
            let kind = kind.to_owned();
            let text = String::new();
            let advice = String::new();
            Problem { kind, impact: Impact::Warning, group, peer, text, advice, is_past: false }
        };
        let lost = |peer| problem("link_down", None, Some(NodeId(peer)));
        let mut map = map();
        map.groups[0].voters = [1, 2, 3].map(NodeId).to_vec();
        let peers = [1, 2, 3, 4, 5].map(NodeId);
        let cut_off = |map: &ClusterMap, node, problems: &[Problem]| is_cut_off(NodeId(node), map, &peers, problems);
        assert!(!cut_off(&map, 1, &[lost(2), lost(4)]) && cut_off(&map, 1, &[lost(2), lost(3)]));
        assert!(cut_off(&map, 1, &[problem("no_quorum", Some(GroupId(1)), None)]), "the links may look intact");
        assert!(cut_off(&map, 5, &[lost(2), lost(3)]), "a node without groups, in a minority");
        assert!(is_cut_off(NodeId(5), &map, &peers[3..4], &[lost(4)]) && !is_cut_off(NodeId(5), &map, &[], &[]));
        map.groups.push(GroupFact { group: GroupId(2), voters: vec![NodeId(4)], ..map.groups[0].clone() });
        assert!(!cut_off(&map, 1, &[lost(2), lost(3)]), "it can still serve g2");
    }

    #[test]
    fn an_unready_replica_is_reported_with_its_group_and_the_reason() {
        let unready = |what: &str| Err(format!("not ready: g1 {what}\n"));
        assert_eq!(readiness_after(|leader, _| leader.leader = None), unready("has no leader"));
        assert_eq!(readiness_after(|leader, _| leader.phase = LeaderPhase::Leading), unready("has no leader"));
        assert_eq!(
            readiness_after(|_, replica| replica.announced = None),
            unready("has no leader"),
            "not heard since the start"
        );
        let behind = readiness_after(|_, replica| replica.announced = Some(Slot(9_000)));
        assert_eq!(behind, unready("is 4000 entries behind its leader"));
        assert!(
            readiness_after(|_, replica| replica.foreign = true).is_err()
                && readiness_after(|_, replica| replica.maybe_truncated = true).is_err()
        );
        assert_eq!(check(NodeId(1), &map(), &BTreeMap::new(), &[]), unready("does not respond"));
    }
}
