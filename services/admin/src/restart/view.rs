//! Decides from surveys whether a node may stop, who takes over, and whether the node is back. Has no I/O.

use std::collections::BTreeMap;

use drachma_protocol::ids::{GroupId, NodeId, Slot};
use drachma_protocol::message::health::Impact;

use super::RestartStep;
use crate::health::{self, Health};
use crate::replicas::{SurveyedGroup, SurveyedReplica};
use crate::{Error, MemberState, Role};

/// The newest survey, and the log position of each group in the survey before.
pub(super) struct RestartView {
    health: Health,
    // Each leader's chosen length then. Under load a follower never has the newest entry, so this is what it must
    // reach.
    catch_up_targets: BTreeMap<GroupId, Slot>,
}

impl RestartView {
    pub(super) fn new(health: Health) -> RestartView {
        RestartView { health, catch_up_targets: BTreeMap::new() }
    }

    pub(super) fn advance(&mut self, health: Health) {
        let target =
            |group: &SurveyedGroup| Some((group.id, replica(group, group.leader()?.0)?.status.as_ref()?.chosen));
        self.catch_up_targets = self.groups().filter_map(target).collect();
        self.health = health;
    }

    fn groups(&self) -> impl Iterator<Item = &SurveyedGroup> {
        self.health.groups.iter().chain(&self.health.placement)
    }

    /// See [`plan`](super::plan).
    pub(super) fn plan(&self, nodes: &[NodeId], allow_downtime: bool) -> Result<Vec<RestartStep>, Error> {
        if let Some(node) = nodes.iter().find(|node| !self.health.nodes.contains_key(node)) {
            return Err(Error::NoSuchNode(*node));
        }
        let wanted = self.health.nodes.iter().filter(|(node, _)| nodes.is_empty() || nodes.contains(node));
        let mut steps: Vec<RestartStep> = wanted.map(|(node, address)| self.step(*node, address)).collect();
        // Restart the nodes that are down or stuck first: their groups may be waiting for them, as after a failed run.
        let is_stuck = |node: NodeId| self.groups().any(|group| self.is_stuck_learner(group, node));
        steps.sort_by_key(|step| (step.is_up, !is_stuck(step.node)));
        match steps.iter().find_map(|step| Some((step.node, *step.downtime.first()?))) {
            Some((node, group)) if !allow_downtime => Err(Error::NeedsDowntime { node, group }),
            _ => Ok(steps),
        }
    }

    fn step(&self, node: NodeId, address: &str) -> RestartStep {
        let hosted = || self.groups().filter(move |group| replica(group, node).is_some());
        let downtime: Vec<GroupId> = hosted().filter(|group| depends_on(group, node)).map(|group| group.id).collect();
        RestartStep {
            node,
            address: address.to_owned(),
            is_up: self.health.reports.0.contains_key(&node),
            groups: hosted().map(|group| group.id).collect(),
            leads: self.leads(node, &[]).iter().map(|group| group.id).collect(),
            obstacle: self.obstacle(node, &downtime),
            downtime,
        }
    }

    /// The groups that a node leads, `except` these.
    fn leads(&self, node: NodeId, except: &[GroupId]) -> Vec<&SurveyedGroup> {
        let is_led = |group: &&SurveyedGroup| group.leader().is_some_and(|(leader, _)| leader == node);
        self.groups().filter(is_led).filter(|group| !except.contains(&group.id)).collect()
    }

    /// Whether a replica has applied what was chosen at the previous survey. Having the entries is not enough: after a
    /// restart it applies its log again, and as a leader it would serve nothing until then.
    fn keeps_up(&self, group: &SurveyedGroup, node: NodeId) -> bool {
        let status = replica(group, node).and_then(|replica| replica.status.as_ref());
        let reached = status.map(|status| if status.witness { status.length } else { status.applied });
        reached.zip(self.catch_up_targets.get(&group.id)).is_some_and(|(reached, target)| reached >= *target)
    }

    /// Whether a node is a learner that cannot catch up: it is down, or too old for the group's format version, for
    /// example. Its change of members does not end before it is restarted.
    fn is_stuck_learner(&self, group: &SurveyedGroup, node: NodeId) -> bool {
        let learner = replica(group, node).filter(|own| matches!(own.state, MemberState::Joining(_)));
        learner.is_some_and(|own| own.status.is_none() || !self.health.reports.works(node, group.id))
    }

    /// Why a node may not stop now; `None` if it may. The groups with `downtime` do not count.
    pub(super) fn obstacle(&self, node: NodeId, downtime: &[GroupId]) -> Option<String> {
        if self.health.reports.all().any(|(at, problem)| at == node && problem.kind == "reload_failed") {
            return Some("it would not come back with its present certificate or access.toml; see its log".to_owned());
        }
        self.groups().filter(|group| !downtime.contains(&group.id)).find_map(|group| {
            let own = replica(group, node)?;
            let mut missing = vec![node];
            if health::voters(group).any(|voter| voter == node) {
                missing.extend(health::voters(group).filter(|voter| !self.keeps_up(group, *voter)));
            } else if own.status.is_none() || self.is_stuck_learner(group, node) {
                // No majority counts on it, and the change of members may be waiting for its restart.
                return None;
            }
            let finding = health::obstacle(group, &self.health.reports, &missing)?;
            Some(format!("{}: {}", group.id, finding.detail))
        })
    }

    /// The successor for each group that a node leads. Nodes that are already `restarted` come first, so that the
    /// leadership need not move again; then those that lead the fewest groups.
    pub(super) fn handovers(&self, node: NodeId, downtime: &[GroupId], restarted: &[NodeId]) -> Vec<(GroupId, NodeId)> {
        let mut handovers: Vec<(GroupId, NodeId)> = Vec::new();
        for group in self.leads(node, downtime) {
            let in_sync = self.health.reports.in_sync_voters(group);
            let is_fit = |other: &NodeId| *other != node && in_sync.contains(other) && self.keeps_up(group, *other);
            let successor = group.nodes(Role::Voter).filter(is_fit).min_by_key(|other| {
                let planned = handovers.iter().filter(|(_, successor)| successor == other).count();
                (!restarted.contains(other), self.leads(*other, &[]).len() + planned)
            });
            handovers.extend(successor.map(|successor| (group.id, successor)));
        }
        handovers
    }

    /// Why a node's replicas are not back in service; `None` if they are.
    pub(super) fn not_back_reason(&self, node: NodeId) -> Option<String> {
        let reports = &self.health.reports;
        self.groups().find_map(|group| {
            let role = match replica(group, node)?.state {
                MemberState::Member(role) | MemberState::Leaving(role) => role,
                // No majority counts on them, and a learner may copy for hours.
                MemberState::Joining(_) | MemberState::Retired => return None,
            };
            let why = match reports.of_replica(node, group.id).find(|problem| problem.impact > Impact::Warning) {
                Some(problem) => problem.text.as_str(),
                None if group.leader().is_none() => "no leader",
                None if !self.keeps_up(group, node) => "its replica has not caught up",
                None if role != Role::ReadOnly && !reports.in_sync_voters(group).contains(&node) => {
                    "the leader does not count its vote"
                }
                None => return None,
            };
            Some(format!("{}: {why}", group.id))
        })
    }
}

fn replica(group: &SurveyedGroup, node: NodeId) -> Option<&SurveyedReplica> {
    group.replicas.iter().find(|replica| replica.node == node)
}

/// Whether a group cannot serve without a node, even if all its other voters are healthy.
fn depends_on(group: &SurveyedGroup, node: NodeId) -> bool {
    let others: Vec<NodeId> = health::voters(group).filter(|voter| *voter != node).collect();
    !health::can_serve(group, &others)
}
