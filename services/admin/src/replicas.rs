//! The replicas of groups, as they report themselves. A group's log knows its members sooner and better than any map.

use std::fmt;
use std::time::Duration;

use drachma_protocol::ids::{GroupId, NodeId};
use drachma_protocol::message::client::GroupNodes;
use drachma_protocol::message::members::{CopyProgress, FollowerStatus};
use drachma_protocol::message::operator::{
    LeaderPhase, LeaderStatus, NoArguments, OperatorAnswer, OperatorCall, ReplicaStatus,
};
use drachma_protocol::model::Members;
use drachma_protocol::placement::cluster::ClusterMap;
use drachma_protocol::time::Span;

use crate::{Admin, Error, MemberState, Role};

/// The state of a node that does not respond.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum Absence {
    /// No other node hears it either.
    Down,
    /// It works for the other nodes.
    Unreachable,
    /// It runs, but it and this client do not accept each other's certificates.
    Refused,
}

impl fmt::Display for Absence {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Absence::Down => "down",
            Absence::Unreachable => "unreachable from here",
            Absence::Refused => "certificate refused",
        })
    }
}

#[derive(Clone, Debug)]
pub struct SurveyedGroup {
    pub id: GroupId,
    pub is_placement: bool,
    /// The newest members that a replica has reported.
    pub members: Option<Members>,
    /// The voters first.
    pub replicas: Vec<SurveyedReplica>,
}

/// A replica, with the reports of its roles if they respond.
#[derive(Clone, Debug)]
pub struct SurveyedReplica {
    pub node: NodeId,
    pub state: MemberState,
    /// Its log positions; `None` if it does not respond.
    pub status: Option<ReplicaStatus>,
    /// The state of its leader role, which a follower has too.
    pub leader: Option<LeaderStatus>,
}

impl SurveyedGroup {
    fn from_map(known: &GroupNodes) -> SurveyedGroup {
        let role = |node| if known.witnesses.contains(node) { Role::Witness } else { Role::Voter };
        let voters = known.nodes.iter().map(|node| (*node, role(node)));
        let roles = voters.chain(known.read_only.iter().map(|node| (*node, Role::ReadOnly)));
        let replica =
            |(node, role)| SurveyedReplica { node, state: MemberState::Member(role), status: None, leader: None };
        SurveyedGroup { id: known.group, is_placement: false, members: None, replicas: roles.map(replica).collect() }
    }

    /// Makes the replicas those of the newest members that one has reported. Returns the nodes that this adds.
    fn adopt_members(&mut self) -> Vec<NodeId> {
        let reported = self.replicas.iter().filter_map(|replica| replica.leader.as_ref()?.members.as_deref());
        self.members = reported.max_by_key(|members| members.last).cloned();
        let Some(members) = &self.members else { return Vec::new() };
        let mut old = std::mem::take(&mut self.replicas);
        let mut added = Vec::new();
        for (node, state) in members.nodes().filter_map(|node| Some((node, MemberState::of(members, node)?))) {
            let known = old.extract_if(.., |replica| replica.node == node).next();
            added.extend(known.is_none().then_some(node));
            let (status, leader) = known.map_or((None, None), |replica| (replica.status, replica.leader));
            self.replicas.push(SurveyedReplica { node, state, status, leader });
        }
        added
    }

    /// The leader that serves.
    pub fn leader(&self) -> Option<(NodeId, &LeaderStatus)> {
        let statuses = self.replicas.iter().filter_map(|replica| Some((replica.node, replica.leader.as_ref()?)));
        statuses.filter(|(_, status)| status.phase == LeaderPhase::Serving).max_by_key(|(_, status)| status.ballot)
    }

    /// Whether it refuses writes, because its clocks have never agreed.
    pub fn lacks_date(&self) -> bool {
        self.leader().is_some_and(|(_, status)| status.lack_of_date().is_some())
    }

    /// The most bytes that it takes on the disk of a replica that responds.
    pub fn disk_bytes(&self) -> Option<u64> {
        self.replicas.iter().filter_map(|replica| Some(replica.status.as_ref()?.history.disk_bytes)).max()
    }

    /// The number of chosen entries that a replica lacks, if the leader hears it.
    pub fn lag(&self, node: NodeId) -> Option<u64> {
        let (_, status) = self.leader()?;
        lag(&status.followers, node)
    }

    /// The average round trip from the leader to a replica that responds to it.
    pub fn round_trip(&self, node: NodeId) -> Option<Span> {
        let (_, status) = self.leader()?;
        status.latency.links.iter().find(|link| link.node == node).map(|link| link.round_trip)
    }

    /// The progress of a replica that copies history files, if the leader hears it.
    pub fn copy(&self, node: NodeId) -> Option<CopyProgress> {
        let (_, status) = self.leader()?;
        FollowerStatus::copy_of(&status.followers, node)
    }

    /// Whether the leader hears a voter, but does not count it, and the replica itself does not know that yet.
    pub fn is_uncounted(&self, replica: &SurveyedReplica) -> bool {
        let mut followers = self.leader().into_iter().flat_map(|(_, status)| &status.followers);
        matches!(replica.state, MemberState::Member(Role::Voter | Role::Witness))
            && replica.status.as_ref().is_some_and(|status| !status.foreign)
            && followers.any(|follower| follower.node == replica.node && follower.is_heard && !follower.votes)
    }

    /// Whether the other replicas follow a node, or their leader hears it.
    fn is_in_touch_with(&self, node: NodeId) -> bool {
        let mut statuses = self.replicas.iter().filter_map(|replica| replica.leader.as_ref());
        match self.leader() {
            Some((leader, _)) => leader != node && self.lag(node).is_some(),
            None => statuses.any(|status| status.leader == Some(node)),
        }
    }

    /// The nodes that have this role now.
    pub fn nodes(&self, role: Role) -> impl Iterator<Item = NodeId> + use<'_> {
        let has = move |replica: &&SurveyedReplica| {
            [MemberState::Member(role), MemberState::Leaving(role)].contains(&replica.state)
        };
        self.replicas.iter().filter(has).map(|replica| replica.node)
    }
}

impl Admin {
    /// The state of a node that has not responded to the last request.
    pub fn absence(&self, groups: &[SurveyedGroup], node: NodeId) -> Absence {
        if self.client.refusal_of(node).is_some() { Absence::Refused } else { absence(groups, node) }
    }
}

/// Whether a node that does not respond is down, or only unreachable.
pub(crate) fn absence(groups: &[SurveyedGroup], node: NodeId) -> Absence {
    let responds =
        groups.iter().flat_map(|group| &group.replicas).any(|replica| replica.node == node && replica.status.is_some());
    if !responds && groups.iter().any(|group| group.is_in_touch_with(node)) {
        Absence::Unreachable
    } else {
        Absence::Down
    }
}

fn lag(followers: &[FollowerStatus], node: NodeId) -> Option<u64> {
    followers.iter().find(|follower| follower.node == node && follower.is_heard).map(|follower| follower.lag)
}

/// Surveys the replicas of all data groups, by group id.
pub async fn of_all_groups(admin: &Admin) -> Vec<SurveyedGroup> {
    survey_until_clear(admin, Scope::DataGroups).await
}

/// Surveys the replicas of all data groups, followed by those of the placement group.
pub async fn with_placement_group(admin: &Admin) -> Vec<SurveyedGroup> {
    survey_until_clear(admin, Scope::WithPlacementGroup).await
}

#[derive(Clone, Copy, PartialEq)]
enum Scope {
    DataGroups,
    WithPlacementGroup,
}

async fn survey_until_clear(admin: &Admin, scope: Scope) -> Vec<SurveyedGroup> {
    /// Time for the others to notice that a node has just stopped, so that it is not called unreachable.
    const DETECTION_DELAY: Duration = Duration::from_millis(500);
    let groups = survey(admin, scope).await;
    let is_clear =
        |replica: &SurveyedReplica| replica.status.is_some() || absence(&groups, replica.node) == Absence::Down;
    if groups.iter().flat_map(|group| &group.replicas).all(is_clear) {
        return groups;
    }
    tokio::time::sleep(DETECTION_DELAY).await;
    survey(admin, scope).await
}

/// Asks the replicas that the map names, and then those that these name.
async fn survey(admin: &Admin, scope: Scope) -> Vec<SurveyedGroup> {
    let map = admin.client.map();
    let mut groups: Vec<SurveyedGroup> = map.groups.iter().map(SurveyedGroup::from_map).collect();
    groups.sort_by_key(|group| group.id);
    if scope == Scope::WithPlacementGroup
        && let Some(known) = map.placement
    {
        groups.push(SurveyedGroup { is_placement: true, ..SurveyedGroup::from_map(&known) });
    }
    let known = groups.iter().flat_map(|group| group.replicas.iter().map(|replica| (replica.node, group.id))).collect();
    fetch_statuses(admin, &mut groups, known).await;
    let mut further = Vec::new();
    for group in &mut groups {
        further.extend(group.adopt_members().into_iter().map(|node| (node, group.id)));
    }
    fetch_statuses(admin, &mut groups, further).await;
    groups
}

async fn fetch_statuses(admin: &Admin, groups: &mut [SurveyedGroup], targets: Vec<(NodeId, GroupId)>) {
    let all = |call| admin.ask_replicas(&targets, call);
    let (statuses, leaders) =
        tokio::join!(all(OperatorCall::ReplicaStatus(NoArguments {})), all(OperatorCall::LeaderStatus(NoArguments {})));
    for ((node, id), (status, leader)) in targets.iter().zip(statuses.into_iter().zip(leaders)) {
        let mut replicas = groups.iter_mut().filter(|group| group.id == *id).flat_map(|group| &mut group.replicas);
        let Some(replica) = replicas.find(|replica| replica.node == *node) else { continue };
        if let Ok(OperatorAnswer::ReplicaStatus(status)) = status {
            replica.status = Some(*status);
        }
        if let Ok(OperatorAnswer::LeaderStatus(status)) = leader {
            replica.leader = Some(status);
        }
    }
}

/// A group according to its leader.
#[derive(Debug)]
pub(crate) struct LeaderView {
    pub(crate) group: GroupId,
    pub(crate) leader: NodeId,
    pub(crate) members: Members,
}

/// Asks the leader of a group; waits for an election if necessary.
pub(crate) async fn leader_view(admin: &Admin, group: GroupId) -> Result<LeaderView, Error> {
    match admin.await_leader(group).await {
        Some((leader, LeaderStatus { members: Some(members), .. })) => {
            Ok(LeaderView { group, leader, members: *members })
        }
        _ => Err(Error::NoLeader(group)),
    }
}

/// The groups that have a replica on one of these nodes, the placement group last.
pub(crate) async fn groups_of(admin: &Admin, map: &ClusterMap, nodes: &[NodeId]) -> Result<Vec<LeaderView>, Error> {
    let hosted: Vec<_> = map.groups_on(nodes).map(|fact| fact.group).collect();
    let mut groups = Vec::new();
    for group in hosted {
        groups.push(leader_view(admin, group).await?);
    }
    groups.retain(|view| view.members.nodes().any(|node| nodes.contains(&node)));
    Ok(groups)
}
