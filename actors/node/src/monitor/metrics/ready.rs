//! Decides whether a node is ready, for load balancers and Kubernetes.
//!
//! Tools take the next machine away as soon as this one is ready. So a ready node not only serves clients, but also
//! votes wherever it should.

use std::collections::{BTreeMap, BTreeSet};

use drachma_actors::gossip::neighbours;
use drachma_protocol::ids::{GroupId, NodeId, Slot};
use drachma_protocol::message::health::{Impact, Problem};
use drachma_protocol::message::operator::{LeaderPhase, ReplicaStatus};
use drachma_protocol::placement::cluster::{ClusterMap, GroupFact};
use drachma_protocol::quorum::Quorum;

use crate::monitor::group_view::{GroupView, MAX_READY_LAG, has_leader};

const SILENT: &str = "does not respond";
const NOT_COUNTED: &str =
    "does not count this node's vote yet: it is catching up, or needs `drachma group member replace-disk`";

/// Whether all replicas that `map` gives the node are ready, and no problem takes one out of service. A node without
/// replicas is ready while it reaches another node: it serves the map, and must not hold up a rolling restart.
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
    // A group does not need a removed member.
    let is_member = |fact: &&GroupFact| fact.voters.contains(&node) || fact.read_only.contains(&node);
    let groups: Vec<&GroupFact> = map.data_groups().filter(is_member).collect();
    let view = |fact: &GroupFact| views.get(&fact.group).unwrap_or(&unknown);
    let mut of_groups = Vec::new();
    for fact in &groups {
        let group = fact.group;
        match data_reason(node, fact, view(fact)) {
            Some(reason) => of_groups.push(format!("{group} {reason}")),
            None => of_groups.extend(failure(Some(group)).map(|text| format!("{group}: {text}"))),
        }
    }
    if let Some(fact) = map.placement_group().filter(|fact| fact.voters.contains(&node)) {
        of_groups.extend(placement_reason(fact, view(fact)).map(|reason| format!("{} {reason}", fact.group)));
    }
    // A node that serves one group stays ready while it copies another, because that group still has its old voters.
    // Otherwise one rebalancing could take all nodes out of a load balancer for hours.
    if !groups.iter().any(|fact| fact.voters.contains(&node)) {
        let joined = map.open_groups().filter(|fact| fact.joining.contains(&node));
        of_groups.extend(joined.map(|fact| format!("{} has not made this node a voter yet", fact.group)));
    }

    let is_lost = |peer: NodeId| problems.iter().any(|problem| problem.peer == Some(peer));
    let is_isolated_spare = groups.is_empty() && neighbours(map, node).into_iter().all(is_lost);
    let of_node = failure(None).or_else(|| is_isolated_spare.then(|| "no other node is reachable".to_owned()));
    let reasons: String = of_node.into_iter().chain(of_groups).map(|reason| format!("not ready: {reason}\n")).collect();
    if reasons.is_empty() { Ok(()) } else { Err(reasons) }
}

/// Whether the node reaches no data group's majority, so that it can serve no request. `problems` must only contain
/// lasting ones. In a large cluster the node has links only to some `peers`, and decides by their groups.
pub(crate) fn is_cut_off(node: NodeId, map: &ClusterMap, peers: &[NodeId], problems: &[Problem]) -> bool {
    let is_lost =
        |peer: NodeId| problems.iter().any(|problem| problem.kind == "link_down" && problem.peer == Some(peer));
    let lacks_leader =
        |group: GroupId| problems.iter().any(|problem| problem.group == Some(group) && problem.kind == "no_leader");
    reaches_no_group(node, map, peers, is_lost, lacks_leader)
}

/// Whether requests to the node would wait in vain: it has `lost` its links to every group's majority, and none of its
/// replicas has a leader. Unlike a long election, which also [cuts it off](is_cut_off), that is no part of a failover.
pub(crate) fn is_isolated(
    node: NodeId,
    map: &ClusterMap,
    peers: &[NodeId],
    lost: &BTreeSet<NodeId>,
    views: &BTreeMap<GroupId, GroupView>,
) -> bool {
    let own_views: Vec<&GroupView> = map.data_groups().filter_map(|fact| views.get(&fact.group)).collect();
    // One link is enough to reach a leader.
    let may_reach_leader = if own_views.is_empty() {
        peers.iter().any(|peer| !lost.contains(peer))
    } else {
        own_views.iter().any(|view| view.leader.as_ref().is_none_or(has_leader))
    };
    !may_reach_leader && reaches_no_group(node, map, peers, |peer| lost.contains(&peer), |_| false)
}

fn reaches_no_group(
    node: NodeId,
    map: &ClusterMap,
    peers: &[NodeId],
    is_lost: impl Fn(NodeId) -> bool,
    lacks_leader: impl Fn(GroupId) -> bool,
) -> bool {
    let is_reached = |peer: NodeId| peer == node || (!is_lost(peer) && peers.contains(&peer));
    let has_majority = |fact: &GroupFact, counts: &dyn Fn(NodeId) -> bool| {
        Quorum::new(fact.voters.len()).is_quorum(fact.voters.iter().filter(|voter| counts(**voter)).count())
    };
    let is_unavailable = |fact: &GroupFact| lacks_leader(fact.group) || !has_majority(fact, &|voter| !is_lost(voter));
    let is_alone = !peers.is_empty() && peers.iter().all(|peer| is_lost(*peer));
    (is_alone || map.data_groups().any(is_unavailable))
        && !map.data_groups().any(|fact| !is_unavailable(fact) && has_majority(fact, &is_reached))
}

/// The reason why this node's part of a data group is not ready; `None` if it is.
fn data_reason(node: NodeId, fact: &GroupFact, view: &GroupView) -> Option<String> {
    let (Some(leader), Some(replica)) = (&view.leader, &view.replica) else {
        return Some(SILENT.to_owned());
    };
    if let Some(reason) = disk_reason(replica) {
        return Some(reason.to_owned());
    }
    match (leader.phase, leader.leader, replica.announced) {
        (LeaderPhase::Serving, ..) => None,
        (LeaderPhase::Following, Some(_), Some(Slot(announced))) => {
            let reached = if replica.witness { replica.length } else { replica.applied };
            let behind = announced.saturating_sub(reached.0);
            if behind > MAX_READY_LAG {
                return Some(format!("is {behind} entries behind its leader"));
            }
            (fact.voters.contains(&node) && !replica.is_voting()).then(|| NOT_COUNTED.to_owned())
        }
        _ => Some("has no leader".to_owned()),
    }
}

/// The reason why this node does not vote in the placement group; `None` if it does, or could.
///
/// No request needs that group, so its outage must not take its nodes away from clients. Without a leader, only the
/// node's own defects count.
fn placement_reason(fact: &GroupFact, view: &GroupView) -> Option<&'static str> {
    let (Some(leader), Some(replica)) = (&view.leader, &view.replica) else { return Some(SILENT) };
    if let Some(reason) = disk_reason(replica) {
        Some(reason)
    } else if fact.format_version > replica.supported_format {
        Some("has a format version that this build does not support")
    } else if leader.phase == LeaderPhase::Following && leader.leader.is_some() {
        (!replica.is_voting()).then_some(NOT_COUNTED)
    } else {
        (replica.length == Slot(0)).then_some("has no leader, and no data on this node")
    }
}

/// The reason why a replica distrusts its own data directory, if any.
fn disk_reason(replica: &ReplicaStatus) -> Option<&'static str> {
    if replica.foreign && !replica.read_only {
        return Some("has not admitted this data directory; see `drachma group member replace-disk`");
    }
    replica.maybe_truncated.then_some("may have lost its log tail on this node, and is catching up")
}

#[cfg(test)]
mod tests {
    use drachma_protocol::message::operator::LeaderStatus;

    use super::*;
    use crate::testing::follower;

    fn map() -> ClusterMap {
        crate::testing::map(&[1, 2].map(|node| (node, format!("a:{node}"))), &[1])
    }

    #[test]
    fn witnesses_read_only_members_and_nodes_without_groups_are_ready() {
        assert_eq!(readiness_after(|_, replica| (replica.witness, replica.applied) = (true, Slot(0))), Ok(()));
        assert!(readiness_after(|_, replica| (replica.witness, replica.length) = (true, Slot(0))).is_err());
        let mut map = map();
        map.groups[0].read_only.push(NodeId(3));
        let reader = view(|_, replica| (replica.foreign, replica.read_only, replica.is_counted) = (true, true, false));
        assert_eq!(check(NodeId(3), &map, &BTreeMap::from([(GroupId(1), reader)]), &[]), Ok(()));
        assert_eq!(check(NodeId(4), &map, &BTreeMap::new(), &[]), Ok(()));
    }

    #[test]
    fn a_voter_is_not_ready_until_it_votes_however_short_the_log_is() {
        let unready = Err(format!("not ready: g1 {NOT_COUNTED}\n"));
        assert_eq!(readiness_after(|_, replica| replica.is_counted = false), unready);
        assert_eq!(readiness_after(|_, replica| replica.is_accepting = false), unready);
        assert_eq!(readiness_after(|_, replica| (replica.witness, replica.is_counted) = (true, false)), unready);
    }

    #[test]
    fn a_learner_is_not_ready_unless_it_serves_another_group() {
        let mut map = map();
        let joining = vec![NodeId(1), NodeId(3)];
        map.groups.push(GroupFact { group: GroupId(2), voters: vec![NodeId(2)], joining, ..map.groups[0].clone() });
        let views = BTreeMap::from([(GroupId(1), view(|_, _| {}))]);
        let unready = Err("not ready: g2 has not made this node a voter yet\n".to_owned());
        assert_eq!([1, 3].map(|node| check(NodeId(node), &map, &views, &[])), [Ok(()), unready]);
    }

    #[test]
    fn a_node_must_vote_in_the_placement_group_but_stays_ready_in_its_outage() {
        let map = map().with_placement_group();
        let placement = map.placement_group().unwrap();
        let is_ready = |change: fn(&mut LeaderStatus, &mut ReplicaStatus)| {
            let views = BTreeMap::from([(GroupId(1), view(|_, _| {})), (placement.group, view(change))]);
            check(placement.voters[0], &map, &views, &[]).is_ok()
        };
        assert!(is_ready(|_, _| {}));
        assert!(!is_ready(|_, replica| replica.is_counted = false));
        assert!(is_ready(|leader, replica| (leader.leader, replica.is_counted) = (None, false)));
        assert!(!is_ready(|leader, replica| (leader.leader, replica.foreign) = (None, true)));
        assert!(!is_ready(|leader, replica| (leader.leader, replica.length) = (None, Slot(0))));
    }

    /// The view of a healthy follower, after a change.
    fn view(change: impl Fn(&mut LeaderStatus, &mut ReplicaStatus)) -> GroupView {
        let (mut leader, mut replica) = follower();
        change(&mut leader, &mut replica);
        GroupView { leader: Some(leader), replica: Some(replica), ..GroupView::default() }
    }

    fn readiness_after(change: impl Fn(&mut LeaderStatus, &mut ReplicaStatus)) -> Result<(), String> {
        check(NodeId(1), &map(), &BTreeMap::from([(GroupId(1), view(change))]), &[])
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
        assert!(cut_off(&map, 1, &[problem("no_leader", Some(GroupId(1)), None)]), "the links may look intact");
        assert!(cut_off(&map, 5, &[lost(2), lost(3)]), "a node without groups, in a minority");
        assert!(is_cut_off(NodeId(5), &map, &peers[3..4], &[lost(4)]) && !is_cut_off(NodeId(5), &map, &[], &[]));
        map.groups.push(GroupFact { group: GroupId(2), voters: vec![NodeId(4)], ..map.groups[0].clone() });
        assert!(!cut_off(&map, 1, &[lost(2), lost(3)]), "it can still serve g2");
    }

    #[test]
    fn a_node_is_isolated_only_without_a_majority_and_without_a_leader() {
        let mut map = map();
        map.groups[0].voters = [1, 2, 3].map(NodeId).to_vec();
        let peers = [2, 3].map(NodeId);
        let isolated = |node, lost: &[u16], view: Option<GroupView>| {
            let lost = lost.iter().copied().map(NodeId).collect();
            is_isolated(NodeId(node), &map, &peers, &lost, &view.map(|view| (GroupId(1), view)).into_iter().collect())
        };
        let leaderless = || Some(view(|leader, _| leader.leader = None));
        assert!(isolated(1, &[2, 3], leaderless()));
        assert!(!isolated(1, &[2], leaderless()), "a failover");
        assert!(!isolated(1, &[2, 3], Some(view(|_, _| {}))), "it hears a leader");
        assert!(isolated(4, &[2, 3], None) && !isolated(4, &[2], None), "a node without groups");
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
