//! Finds everything that needs an operator, and checks whether nodes may stop.

use std::collections::{BTreeMap, BTreeSet};

use drachma_protocol::ids::{GroupId, NodeId};
use drachma_protocol::message::health::{Impact, Problem};
use drachma_protocol::message::operator::{NoArguments, OperatorAnswer, OperatorCall};
use drachma_protocol::quorum::Quorum;

use crate::replicas::{self, Absence, SurveyedGroup};
use crate::text::list;
use crate::{Admin, Error, Role};

/// A voter that lacks more entries than this cannot replace another one at once.
const MAX_VOTER_LAG: u64 = 1_000;

/// A survey of the cluster's nodes, replicas and problems.
#[derive(Clone, Debug)]
pub struct Health {
    /// Every node, with its address.
    pub nodes: BTreeMap<NodeId, String>,
    /// Every data group, by id.
    pub groups: Vec<SurveyedGroup>,
    /// The placement group, if the cluster has one.
    pub placement: Option<SurveyedGroup>,
    pub reports: ProblemReports,
    /// The nodes that run, but do not respond because of a certificate, each with the reason.
    pub refusals: BTreeMap<NodeId, String>,
}

impl Health {
    /// Asks all nodes. Needs no quorum.
    pub async fn take(admin: &Admin) -> Health {
        let nodes: BTreeMap<NodeId, String> =
            admin.client.map().nodes.into_iter().map(|known| (known.node, known.address)).collect();
        let (mut groups, reports) = tokio::join!(replicas::with_placement_group(admin), ProblemReports::fetch(admin));
        let placement = groups.pop_if(|group| group.is_placement);
        let silent = nodes.keys().copied().filter(|node| !reports.0.contains_key(node));
        let refusal = |node| Some((node, admin.client.refusal_of(node)?));
        let refusals = silent.filter_map(refusal).collect();
        Health { nodes, groups, placement, reports, refusals }
    }

    /// Everything that needs an operator; nothing if all nodes are up and all voters in sync. A cause hides its
    /// consequences, so a dead node is one finding, however many groups it has.
    pub fn findings(&self) -> Vec<HealthFinding> {
        let of_data = self.groups.iter().filter_map(|group| redundancy_finding(group, &self.reports));
        let of_groups = of_data.chain(self.placement_finding()).filter(|finding| {
            finding.kind != REDUNDANCY_LOST || !self.lacking_only_silent().any(|group| finding.group == Some(group.id))
        });
        of_groups.chain(node_findings(self)).collect()
    }

    /// The groups that serve, and whose voters are all in sync, except for those that do not respond.
    fn lacking_only_silent(&self) -> impl Iterator<Item = &SurveyedGroup> {
        self.groups.iter().chain(&self.placement).filter(|group| {
            let in_sync = self.reports.in_sync_voters(group);
            // A node that is not in the map has no finding of its own.
            let is_silent = |node: &NodeId| self.nodes.contains_key(node) && !self.reports.0.contains_key(node);
            self.outage(group).is_none() && voters(group).all(|node| in_sync.contains(&node) || is_silent(&node))
        })
    }

    /// What the groups have lost with a node that does not respond, and why no spare takes its place.
    fn consequences(&self, silent: NodeId) -> Vec<String> {
        let mut alike: BTreeMap<String, Vec<GroupId>> = BTreeMap::new();
        for group in self.lacking_only_silent().filter(|group| voters(group).any(|voter| voter == silent)) {
            alike.entry(describe_voters(group, &self.reports.in_sync_voters(group))).or_default().push(group.id);
        }
        let of_groups = alike.into_iter().map(|(voters, groups)| format!("{}: {voters}", list(&groups)));
        let problems = self.reports.0.values().flatten();
        let of_placer = problems
            .filter(|problem| problem.kind == NODE_DOWN && problem.peer == Some(silent) && problem.group.is_none());
        of_groups.chain(of_placer.map(|problem| problem.text.clone())).collect()
    }

    /// Why a group does not serve; `None` if it does.
    pub fn outage(&self, group: &SurveyedGroup) -> Option<String> {
        redundancy_finding(group, &self.reports).filter(HealthFinding::is_outage).map(|finding| finding.detail)
    }

    /// The number of further voters that a group survives losing, whichever they are.
    pub fn tolerance(&self, group: &SurveyedGroup) -> usize {
        let in_sync = self.reports.in_sync_voters(group);
        let full = group.nodes(Role::Voter).filter(|node| in_sync.contains(node)).count();
        // A majority must remain, and so must one full replica.
        in_sync.len().saturating_sub(voters(group).count() / 2 + 1).min(full.saturating_sub(1))
    }

    /// The finding that the placement service is down, which is no [outage](HealthFinding::is_outage), or has lost a
    /// voter.
    fn placement_finding(&self) -> Option<HealthFinding> {
        self.placement_outage().or_else(|| redundancy_finding(self.placement.as_ref()?, &self.reports))
    }

    /// The finding that the placement service is down; `None` if it works.
    pub fn placement_outage(&self) -> Option<HealthFinding> {
        let detail = match &self.placement {
            Some(group) => self.outage(group)?,
            None => "the cluster has no placement group".to_owned(),
        };
        let advice = if self.placement.as_ref().is_some_and(SurveyedGroup::lacks_date) {
            "changes of users, members and shards are refused until you synchronise its clocks"
        } else if self.groups.iter().any(|group| self.reports.outage(group).is_some()) {
            "bring the data groups back first, then the placement group"
        } else {
            "requests are not affected. Start the nodes of the placement group; if they are lost for good, run \
             `drachma cluster placement reset`"
        };
        let group = self.placement.as_ref().map(|group| group.id);
        Some(HealthFinding {
            kind: PLACEMENT_DOWN.to_owned(),
            node: None,
            group,
            detail,
            advice: advice.to_owned(),
            is_past: false,
        })
    }

    /// Describes a group that has a majority of responding voters, and would have none without these nodes.
    pub fn majority_lost_without(&self, stopping: &[NodeId]) -> Option<String> {
        self.groups.iter().chain(&self.placement).find_map(|group| {
            if self.reports.all().any(|(_, problem)| problem.impact == Impact::Group && problem.concerns(group.id)) {
                return None; // It has stopped already, and stopping a node may be the cure.
            }
            let responding: Vec<NodeId> = voters(group).filter(|node| self.reports.0.contains_key(node)).collect();
            let is_affected = responding.iter().any(|node| stopping.contains(node)) && can_serve(group, &responding);
            let mut left = self.reports.in_sync_voters(group);
            left.retain(|node| !stopping.contains(node));
            (is_affected && !can_serve(group, &left))
                .then(|| format!("{} would have {}", group.id, describe_voters(group, &left)))
        })
    }

    /// The groups that need one of these nodes; nothing if all of them may stop now.
    ///
    /// # Errors
    /// If a node does not exist.
    pub fn obstacles(&self, stopping: &[NodeId]) -> Result<Vec<HealthFinding>, Error> {
        if let Some(node) = stopping.iter().find(|node| !self.nodes.contains_key(node)) {
            return Err(Error::NoSuchNode(*node));
        }
        Ok(self
            .groups
            .iter()
            .chain(&self.placement)
            .filter_map(|group| obstacle(group, &self.reports, stopping))
            .collect())
    }
}

#[derive(Clone, Debug)]
pub struct ProblemReports(pub(crate) BTreeMap<NodeId, Vec<Problem>>);

impl ProblemReports {
    async fn fetch(admin: &Admin) -> ProblemReports {
        ProblemReports::fetch_from(admin, admin.nodes()).await
    }

    pub(crate) async fn fetch_from(admin: &Admin, nodes: Vec<NodeId>) -> ProblemReports {
        let answers = admin.ask_nodes(nodes, OperatorCall::Problems(NoArguments {})).await;
        let report = |(node, answer)| match answer {
            OperatorAnswer::Problems(page) => Some((node, page.problems)),
            _ => None,
        };
        ProblemReports(answers.into_iter().filter_map(report).collect())
    }

    /// All problems with their nodes, except those which only repeat that another node or the placement group is down,
    /// or which follow from another problem.
    pub fn all(&self) -> impl Iterator<Item = (NodeId, &Problem)> {
        let all = self.0.iter().flat_map(|(node, problems)| problems.iter().map(|problem| (*node, problem)));
        all.filter(|(_, problem)| problem.kind != PLACEMENT_DOWN)
            .filter(|(_, problem)| problem.peer.is_none_or(|peer| self.0.contains_key(&peer)))
            .filter(|(node, problem)| !self.is_consequence(*node, problem))
    }

    /// Whether a problem is only a symptom of another one, so that its advice would mislead or repeat.
    fn is_consequence(&self, node: NodeId, problem: &Problem) -> bool {
        let own = |node: NodeId| self.0.get(&node).into_iter().flatten().filter(|other| other.peer.is_none());
        let is_slow = |node: NodeId| own(node).any(|other| other.kind == NODE_SLOW);
        let is_refused =
            |node: NodeId| own(node).any(|other| other.kind == CERTIFICATE_REFUSED && other.impact > Impact::Warning);
        match problem.kind.as_str() {
            NO_LEADER | LINK_DOWN => is_refused(node) || problem.peer.is_some_and(is_refused),
            NODE_DOWN => is_refused(node) || problem.peer.is_some_and(|peer| is_refused(peer) || is_slow(peer)),
            NODE_SLOW => problem.peer.is_some_and(is_slow),
            _ => false,
        }
    }

    /// What the nodes say of a group's data that may be lost. The lost tail of one log is not among that, because the
    /// other replicas have it.
    pub(crate) fn possible_losses(&self, group: GroupId) -> BTreeSet<&str> {
        let problems = self.0.values().flatten().filter(|problem| problem.concerns(group));
        let losses = problems.filter(|problem| problem.kind == DATA_AT_RISK && problem.impact != Impact::Replica);
        losses.map(|problem| problem.text.as_str()).collect()
    }

    /// The problems of a replica, including those of its node.
    pub fn of_replica(&self, node: NodeId, group: GroupId) -> impl Iterator<Item = &Problem> {
        self.all().filter(move |(at, problem)| *at == node && problem.concerns(group)).map(|(_, problem)| problem)
    }

    /// Whether a node responds, and reports nothing that keeps its replica from working.
    pub(crate) fn works(&self, node: NodeId, group: GroupId) -> bool {
        self.0.contains_key(&node) && self.of_replica(node, group).all(|problem| problem.impact == Impact::Warning)
    }

    /// Whether one of two nodes cannot reach the other.
    fn are_cut_off(&self, one: NodeId, other: NodeId) -> bool {
        let is_between = |from, to| [(one, Some(other)), (other, Some(one))].contains(&(from, to));
        self.all().any(|(node, problem)| {
            [LINK_DOWN, CERTIFICATE_REFUSED].contains(&problem.kind.as_str()) && is_between(node, problem.peer)
        })
    }

    /// Why a group cannot serve, even after an election; `None` if it can.
    pub fn outage(&self, group: &SurveyedGroup) -> Option<String> {
        let stop = self.all().find(|(_, problem)| problem.impact == Impact::Group && problem.concerns(group.id));
        if let Some((_, problem)) = stop {
            return Some(problem.text.clone());
        }
        let working: Vec<NodeId> = voters(group).filter(|node| self.works(*node, group.id)).collect();
        if can_serve(group, &working) {
            return None;
        }
        // A voter that only lacks a leader is a survivor, and not one of the missing.
        let is_symptom = |problem: &Problem| problem.impact == Impact::Warning || problem.kind == NO_LEADER;
        let is_ready = |node: &NodeId| self.0.contains_key(node) && self.of_replica(*node, group.id).all(is_symptom);
        // A replica with an empty log has a new disk, and cannot vote until it is admitted. Without a leader it does
        // not know that, and so reports no such problem.
        let is_blank = |node: &NodeId| {
            let mut replicas = group.replicas.iter().filter(|replica| replica.node == *node);
            group.members.is_some()
                && replicas.any(|replica| replica.status.as_ref().is_some_and(|status| status.length.0 == 0))
        };
        let ready: Vec<NodeId> = voters(group).filter(|node| is_ready(node) && !is_blank(node)).collect();
        Some(if can_serve(group, &ready) {
            format!("no quorum: {} are up, but have no leader in common", list(&ready))
        } else {
            format!("no quorum: {}", describe_voters(group, &ready))
        })
    }

    /// The voters that work, and that the leader could use for its next entry.
    pub(crate) fn in_sync_voters(&self, group: &SurveyedGroup) -> Vec<NodeId> {
        let followers = group.leader().map_or(&[][..], |(_, leader)| &leader.followers);
        let follows = |node| {
            followers.iter().any(|follower| {
                follower.node == node && follower.is_heard && follower.votes && follower.lag <= MAX_VOTER_LAG
            })
        };
        // A short lag does not show that a replica must first copy a snapshot, which may take hours.
        let accepts = |node| {
            let own = group.replicas.iter().find(|replica| replica.node == node);
            own.and_then(|replica| replica.status.as_ref()).is_some_and(|status| status.is_accepting)
        };
        voters(group).filter(|node| self.works(*node, group.id) && follows(*node) && accepts(*node)).collect()
    }
}

pub(crate) fn voters(group: &SurveyedGroup) -> impl Iterator<Item = NodeId> {
    group.nodes(Role::Voter).chain(group.nodes(Role::Witness))
}

/// Whether these voters can serve alone: a majority with a full replica.
pub(crate) fn can_serve(group: &SurveyedGroup, nodes: &[NodeId]) -> bool {
    group.nodes(Role::Voter).any(|node| nodes.contains(&node))
        && Quorum::new(voters(group).count()).is_quorum(nodes.len())
}

fn describe_voters(group: &SurveyedGroup, working: &[NodeId]) -> String {
    let missing = voters(group).filter(|node| !working.contains(node));
    format!("{} of {} voters, without {}", working.len(), voters(group).count(), list(missing))
}

/// Something that needs an operator. Its texts may come from nodes: escape them before you display them.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct HealthFinding {
    /// A stable name, such as `node_down`.
    pub kind: String,
    /// The node that it concerns, if only one.
    pub node: Option<NodeId>,
    /// The group that it concerns, if only one.
    pub group: Option<GroupId>,
    pub detail: String,
    /// What to do, often with a command.
    pub advice: String,
    /// Whether it only reports that something is over, such as damage that was repaired.
    pub is_past: bool,
}

impl HealthFinding {
    /// Whether a group does not serve.
    pub fn is_outage(&self) -> bool {
        self.kind == UNAVAILABLE
    }

    fn of_group(kind: &str, group: &SurveyedGroup, detail: String, advice: &str) -> HealthFinding {
        HealthFinding {
            kind: kind.to_owned(),
            node: None,
            group: Some(group.id),
            detail,
            advice: advice.to_owned(),
            is_past: false,
        }
    }
}

/// The kind of the finding for a group that does not serve.
const UNAVAILABLE: &str = "unavailable";
/// The kind of the finding for a placement group that does not serve. Nodes report it, too.
const PLACEMENT_DOWN: &str = "placement_down";
/// The kind of the finding for a group with a voter that is not in sync.
const REDUNDANCY_LOST: &str = "redundancy_lost";
/// The kind of the finding for a node that does not respond. Its leaders and the placer report it, too.
const NODE_DOWN: &str = "node_down";
const NODE_SLOW: &str = "node_slow";
const LINK_DOWN: &str = "link_down";
/// The problem that a healthy replica has while its group is down.
const NO_LEADER: &str = "no_leader";
const BEFORE_STOPPING: &str = "check with `drachma cluster health --may-stop NODE` before you stop another node";
/// The kind of the finding for a node that does not respond because of a certificate. Its peers report it, too.
const CERTIFICATE_REFUSED: &str = "certificate_refused";
/// The kind of the problems that say that a group has lost data, or may have.
const DATA_AT_RISK: &str = "data_at_risk";

/// The finding for a group that does not serve, or has a voter that is not in sync.
fn redundancy_finding(group: &SurveyedGroup, reports: &ProblemReports) -> Option<HealthFinding> {
    let no_leader = || group.leader().is_none().then(|| "no leader".to_owned());
    if let Some(reason) = reports.outage(group).or_else(no_leader) {
        return Some(HealthFinding::of_group(UNAVAILABLE, group, reason, "`drachma status` shows every replica"));
    }
    let in_sync = reports.in_sync_voters(group);
    (in_sync.len() < voters(group).count())
        .then(|| HealthFinding::of_group(REDUNDANCY_LOST, group, describe_voters(group, &in_sync), BEFORE_STOPPING))
}

fn node_findings(health: &Health) -> Vec<HealthFinding> {
    let Health { nodes, groups, reports, refusals, .. } = health;
    // A group without a majority cannot replace a member.
    let is_needed = |node: NodeId| {
        groups.iter().any(|group| voters(group).any(|voter| voter == node) && reports.outage(group).is_some())
    };
    let silent = nodes.iter().filter(|(node, _)| !reports.0.contains_key(node)).map(|(node, address)| {
        let (kind, advice) = match replicas::absence(groups, *node) {
            _ if refusals.contains_key(node) => (
                CERTIFICATE_REFUSED,
                format!(
                    "{node} runs: run `drachma access cert show FILE` on its identity file and on yours, and \
                     replace the wrong one"
                ),
            ),
            Absence::Down if is_needed(*node) => (
                NODE_DOWN,
                format!("start {node}; if a majority of a group's disks is lost, follow docs/operations/recover.md"),
            ),
            Absence::Down => {
                (NODE_DOWN, format!("start {node}; if it is lost for good, replace it, and remove it from the cluster"))
            }
            state => ("node_unreachable", format!("{node} is {state}, but other nodes hear it: check the network")),
        };
        let mut details = health.consequences(*node);
        let advice = if details.is_empty() { advice } else { format!("{advice}; {BEFORE_STOPPING}") };
        details.insert(0, refusals.get(node).cloned().unwrap_or_else(|| format!("no response from {address}")));
        let detail = details.join("; ");
        HealthFinding { kind: kind.to_owned(), node: Some(*node), group: None, detail, advice, is_past: false }
    });
    let unavailable: Vec<GroupId> =
        groups.iter().filter(|group| health.outage(group).is_some()).map(|group| group.id).collect();
    let is_covered = |node: NodeId, problem: &Problem| match problem.kind.as_str() {
        NO_LEADER => problem.group.is_some_and(|group| unavailable.contains(&group)),
        NODE_DOWN => problem.peer.is_some_and(|peer| reports.are_cut_off(node, peer)),
        _ => false,
    };
    let reported = reports.all().filter(|(node, problem)| !is_covered(*node, problem)).map(|(node, problem)| {
        let Problem { kind, group, peer, text, advice, is_past, .. } = problem.clone();
        let (kind, advice) = match peer {
            // The peer has responded to this survey, so it is not down.
            Some(peer) if kind == NODE_DOWN => {
                (LINK_DOWN.to_owned(), format!("check the network between {node} and {peer}"))
            }
            _ => (kind, advice),
        };
        HealthFinding { kind, node: Some(node), group, detail: text, advice, is_past }
    });
    silent.chain(reported).collect()
}

/// Why a group needs one of the `stopping` nodes; `None` if it does not.
pub(crate) fn obstacle(group: &SurveyedGroup, reports: &ProblemReports, stopping: &[NodeId]) -> Option<HealthFinding> {
    if !group.replicas.iter().any(|replica| stopping.contains(&replica.node)) {
        return None;
    }
    let needed = |detail, advice| Some(HealthFinding::of_group("still_needed", group, detail, advice));
    if group.members.as_ref().is_some_and(|members| !members.is_settled()) {
        return needed("its members are changing".to_owned(), "wait until `drachma group member list` shows no change");
    }
    if !voters(group).any(|node| stopping.contains(&node)) {
        return None;
    }
    if let Some(why) = reports.outage(group) {
        return needed(why, "`drachma cluster health` says what to do first");
    }
    let mut left = reports.in_sync_voters(group);
    left.retain(|node| !stopping.contains(node));
    if !can_serve(group, &left) {
        let others: Vec<NodeId> = voters(group).filter(|node| !stopping.contains(node)).collect();
        let advice = if can_serve(group, &others) {
            "wait until its other voters are up and in sync"
        } else {
            "stop fewer of its nodes at once, or give it more voters with `drachma group member add`"
        };
        return needed(format!("it would have {}", describe_voters(group, &left)), advice);
    }
    // The present leader may be the only one that reaches all others.
    let could_lead = |node: NodeId| {
        let reached: Vec<NodeId> = left.iter().copied().filter(|peer| !reports.are_cut_off(node, *peer)).collect();
        left.contains(&node) && can_serve(group, &reached)
    };
    if group.nodes(Role::Voter).any(could_lead) {
        return None;
    }
    needed(format!("{} do not reach each other", list(&left)), "repair the links that `drachma cluster health` names")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::restart::tests::{VOTER, cluster, follower, stop};

    /// A healthy cluster in which g1, g2 and the placement group g0 are on n1, n2 and n3, after a change to all of them.
    fn after(change: impl FnOnce(&mut Health)) -> Health {
        let mut health = cluster(&[VOTER; 3]);
        change(&mut health);
        let first = health.groups[0].clone();
        health.groups.push(SurveyedGroup { id: GroupId(2), ..first.clone() });
        health.placement = Some(SurveyedGroup { id: GroupId(0), is_placement: true, ..first });
        health
    }

    fn problem(kind: &str, text: &str) -> Problem {
        let kind = kind.to_owned();
        let text = text.to_owned();
        Problem { kind, impact: Impact::Warning, group: None, peer: None, text, advice: String::new(), is_past: false }
    }

    fn report(health: &mut Health, node: u16, problem: Problem) {
        health.reports.0.get_mut(&NodeId(node)).unwrap().push(problem);
    }

    /// What the leader n1 reports if it does not hear n3.
    fn n3_is_not_heard() -> Problem {
        Problem { group: Some(GroupId(1)), peer: Some(NodeId(3)), ..problem(NODE_DOWN, "n3 does not respond") }
    }

    fn kinds(health: &Health) -> Vec<String> {
        health.findings().into_iter().map(|finding| finding.kind).collect()
    }

    #[test]
    fn a_dead_node_is_one_finding_that_names_its_consequences() {
        assert_eq!(after(|_| {}).findings(), []);
        let health = after(|health| {
            stop(health, 3);
            report(health, 1, n3_is_not_heard());
            report(health, 2, Problem { peer: Some(NodeId(3)), ..problem(LINK_DOWN, "cannot reach n3") });
            report(health, 1, Problem { peer: Some(NodeId(3)), ..problem(NODE_DOWN, "there is no spare") });
        });
        let [finding] = &health.findings()[..] else { panic!("{:?}", health.findings()) };
        assert_eq!((finding.kind.as_str(), finding.node), (NODE_DOWN, Some(NodeId(3))));
        assert_eq!(
            finding.detail,
            "no response from n3:7101; g1, g2, g0: 2 of 3 voters, without n3; there is no spare"
        );
    }

    #[test]
    fn a_possible_loss_counts_once_and_only_for_its_group() {
        let of_g1 = |text| Problem { group: Some(GroupId(1)), ..problem(DATA_AT_RISK, text) };
        let health = after(|health| {
            report(health, 1, of_g1("continued on old copies"));
            report(health, 2, of_g1("continued on old copies"));
            report(health, 3, Problem { impact: Impact::Replica, ..of_g1("log tail may be lost") });
            report(health, 3, problem(NODE_SLOW, "its disk does not respond"));
        });
        assert_eq!(health.reports.possible_losses(GroupId(1)), ["continued on old copies"].into());
        assert!(health.reports.possible_losses(GroupId(2)).is_empty());
    }

    #[test]
    fn a_dead_node_does_not_hide_another_voter_that_lags() {
        let health = after(|health| {
            stop(health, 3);
            follower(health, 2).lag = MAX_VOTER_LAG + 1;
        });
        assert_eq!(kinds(&health), [REDUNDANCY_LOST, REDUNDANCY_LOST, REDUNDANCY_LOST, NODE_DOWN]);
    }

    #[test]
    fn an_outage_hides_that_its_survivors_have_no_leader() {
        let no_leader = Problem { impact: Impact::Replica, group: Some(GroupId(1)), ..problem(NO_LEADER, "no quorum") };
        let health = after(|health| {
            stop(health, 2);
            stop(health, 3);
            report(health, 1, no_leader.clone());
        });
        assert_eq!(kinds(&health), [UNAVAILABLE, UNAVAILABLE, PLACEMENT_DOWN, NODE_DOWN, NODE_DOWN]);
        assert_eq!(kinds(&after(|health| report(health, 3, no_leader))), [REDUNDANCY_LOST, NO_LEADER]);
    }

    #[test]
    fn a_node_that_responds_is_not_called_down() {
        let with = |cause: Option<Problem>| {
            let mut kinds = kinds(&after(|health| {
                report(health, 1, n3_is_not_heard());
                if let Some(cause) = cause {
                    report(health, 3, cause);
                }
            }));
            kinds.retain(|kind| kind != REDUNDANCY_LOST);
            kinds
        };
        assert_eq!(with(None), [LINK_DOWN]);
        assert_eq!(with(Some(Problem { peer: Some(NodeId(1)), ..problem(LINK_DOWN, "") })), [LINK_DOWN]);
        for kind in [NODE_SLOW, CERTIFICATE_REFUSED] {
            assert_eq!(with(Some(Problem { impact: Impact::Replica, ..problem(kind, "") })), [kind]);
        }
    }
}
