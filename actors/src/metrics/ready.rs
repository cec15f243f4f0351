//! Decides whether a node is ready to serve clients, for load balancers and Kubernetes.

use std::collections::BTreeMap;

use drachma_protocol::ids::{GroupId, NodeId, Slot};
use drachma_protocol::message::operator::LeaderPhase;
use drachma_protocol::placement::cluster::ClusterMap;

use super::GroupView;

/// Maximum number of entries by which a ready replica may lag behind its leader. Under load, some entries are always in
/// transit.
const LAG: u64 = 1_000;

/// Whether all replicas that `map` gives the node are ready. So is a node without any: it serves the map, and must not hold
/// up a rolling restart.
///
/// # Errors
/// The reasons, one per line.
pub(crate) fn judge(node: NodeId, map: &ClusterMap, views: &BTreeMap<GroupId, GroupView>) -> Result<(), String> {
    let unknown = GroupView::default();
    // A group does not need a removed member, and one that is learning does not keep the node from serving other groups.
    let groups = map.open_groups().filter(|fact| fact.voters.contains(&node) || fact.read_only.contains(&node));
    let reasons = groups.filter_map(|fact| Some((fact.group, reason(views.get(&fact.group).unwrap_or(&unknown))?)));
    let reasons: String = reasons.map(|(group, reason)| format!("not ready: {group} {reason}\n")).collect();
    if reasons.is_empty() { Ok(()) } else { Err(reasons) }
}

/// The reason why this node's part of a group is not ready; `None` if it is.
fn reason(view: &GroupView) -> Option<String> {
    let (Some(leader), Some(replica)) = (&view.leader, &view.replica) else {
        return Some("does not respond".to_owned());
    };
    if replica.foreign && !replica.read_only {
        return Some("has not admitted this data directory; see `drachma member replace-disk`".to_owned());
    }
    if replica.maybe_truncated {
        return Some("may have lost its log tail on this node, and is catching up".to_owned());
    }
    match (leader.phase, leader.leader, replica.announced) {
        (LeaderPhase::Serving, ..) => None,
        (LeaderPhase::Following, Some(_), Some(Slot(announced))) => {
            let reached = if replica.witness { replica.length } else { replica.applied };
            let behind = announced.saturating_sub(reached.0);
            (behind > LAG).then(|| format!("is {behind} entries behind its leader"))
        }
        _ => Some("has no leader".to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use drachma_protocol::ids::{Ballot, ReplicaId};
    use drachma_protocol::message::command::Capacity;
    use drachma_protocol::message::operator::{LeaderStatus, ReplicaStatus};

    use super::*;

    /// A follower that has applied 5,000 entries.
    fn follower() -> (LeaderStatus, ReplicaStatus) {
        let ballot = Ballot { round: 3, replica: ReplicaId(1) };
        let leader = LeaderStatus {
            phase: LeaderPhase::Following,
            ballot,
            leader: Some(NodeId(2)),
            no_quorum: false,
            waiting: 0,
            in_flight: 0,
            elections: 0,
            clocks: None,
            differ: Vec::new(),
            followers: Vec::new(),
            members: None,
        };
        let nothing = Capacity { accounts: 0, key_bytes: 0 };
        let replica = ReplicaStatus {
            promise: ballot,
            accepted: ballot,
            length: Slot(5_000),
            chosen: Slot(5_000),
            applied: Slot(5_000),
            maybe_truncated: false,
            foreign: false,
            capacity: nothing,
            used: nothing,
            announced: Some(Slot(5_010)),
            read_only: false,
            start: Slot(0),
            witness: false,
        };
        (leader, replica)
    }

    fn map() -> ClusterMap {
        crate::testing::map(&[1, 2].map(|node| (node, format!("a:{node}"))), &[1])
    }

    #[test]
    fn witnesses_read_only_members_learners_and_nodes_without_groups_are_ready() {
        assert_eq!(judged(|_, replica| (replica.witness, replica.applied) = (true, Slot(0))), Ok(()));
        assert!(judged(|_, replica| (replica.witness, replica.length) = (true, Slot(0))).is_err());
        assert_eq!(judged(|_, replica| (replica.foreign, replica.read_only) = (true, true)), Ok(()));
        let mut map = map();
        map.groups[0].joining.push(NodeId(3));
        assert_eq!([3, 4].map(|node| judge(NodeId(node), &map, &BTreeMap::new())), [Ok(()), Ok(())]);
    }

    fn judged(change: impl Fn(&mut LeaderStatus, &mut ReplicaStatus)) -> Result<(), String> {
        let (mut leader, mut replica) = follower();
        change(&mut leader, &mut replica);
        let view = GroupView { leader: Some(leader), replica: Some(replica), ..GroupView::default() };
        judge(NodeId(1), &map(), &BTreeMap::from([(GroupId(1), view)]))
    }

    #[test]
    fn a_replica_that_follows_closely_or_leads_is_ready() {
        assert_eq!(judged(|_, _| {}), Ok(()));
        assert_eq!(
            judged(|leader, replica| {
                (leader.phase, replica.announced) = (LeaderPhase::Serving, None);
            }),
            Ok(())
        );
    }

    #[test]
    fn what_is_missing_is_named_with_the_group() {
        let unready = |what: &str| Err(format!("not ready: g1 {what}\n"));
        assert_eq!(judged(|leader, _| leader.leader = None), unready("has no leader"));
        assert_eq!(judged(|leader, _| leader.phase = LeaderPhase::Leading), unready("has no leader"));
        assert_eq!(
            judged(|_, replica| replica.announced = None),
            unready("has no leader"),
            "not heard since the start"
        );
        let behind = judged(|_, replica| replica.announced = Some(Slot(9_000)));
        assert_eq!(behind, unready("is 4000 entries behind its leader"));
        assert!(
            judged(|_, replica| replica.foreign = true).is_err()
                && judged(|_, replica| replica.maybe_truncated = true).is_err()
        );
        assert_eq!(judge(NodeId(1), &map(), &BTreeMap::new()), unready("does not respond"));
    }
}
