//! `drachma health`.

use std::collections::{BTreeMap, BTreeSet};

use clap::Args;
use drachma_protocol::ids::{GroupId, NodeId};
use drachma_protocol::message::health::{Impact, Problem};
use drachma_protocol::message::operator::{NoArguments, OperatorAnswer, OperatorCall};
use drachma_protocol::quorum::Quorum;

use super::Context;
use super::member::goal::Role;
use super::member::replicas::{self, Group};
use crate::exit::{Exit, Failure, Outcome};
use crate::output::{self, Cell, Format};
use crate::target;

/// `drachma health`.
#[derive(Args, Clone, Debug)]
pub struct HealthArgs {
    /// Only check whether every group would keep serving if these nodes stopped now, such as `n3` or `n3,n4`
    #[arg(long, value_name = "NODES", value_delimiter = ',')]
    pub may_stop: Vec<NodeId>,
    /// Problems that do not count, such as `disk_low`
    #[arg(long, value_name = "PROBLEMS", value_delimiter = ',', conflicts_with = "may_stop")]
    pub ignore: Vec<String>,
}

const HEADERS: [&str; 5] = ["problem", "node", "group", "detail", "advice"];

/// A voter that lacks more entries than this cannot replace another one at once.
const LAG: u64 = 1_000;

/// The problems of each node that responds.
pub(super) struct Reports(BTreeMap<NodeId, Vec<Problem>>);

impl Reports {
    pub(super) async fn fetch(context: &Context) -> Reports {
        let nodes: Vec<NodeId> = context.topology().nodes.iter().map(|node| node.id).collect();
        let calls = nodes.iter().map(|node| (*node, GroupId::NONE, OperatorCall::Problems(NoArguments {})));
        let answers = nodes.iter().zip(context.ask_all(calls.collect()).await);
        let report = |(node, answer): (&NodeId, _)| match answer {
            Ok(OperatorAnswer::Problems(page)) => Some((*node, page.problems)),
            _ => None,
        };
        Reports(answers.filter_map(report).collect())
    }

    /// All problems with their nodes, except those which only repeat that another node is down.
    pub(super) fn all(&self) -> impl Iterator<Item = (NodeId, &Problem)> {
        let all = self.0.iter().flat_map(|(node, problems)| problems.iter().map(|problem| (*node, problem)));
        all.filter(|(_, problem)| problem.peer.is_none_or(|peer| self.0.contains_key(&peer)))
    }

    /// The problems of a replica, including those of its node.
    pub(super) fn of(&self, node: NodeId, group: GroupId) -> impl Iterator<Item = &Problem> {
        self.all().filter(move |(at, problem)| *at == node && problem.concerns(group)).map(|(_, problem)| problem)
    }

    fn works(&self, node: NodeId, group: GroupId) -> bool {
        self.0.contains_key(&node) && self.of(node, group).all(|problem| problem.impact == Impact::Warning)
    }

    /// Whether one of two nodes cannot reach the other.
    fn are_cut_off(&self, one: NodeId, other: NodeId) -> bool {
        let is_between = |from, to| [(one, Some(other)), (other, Some(one))].contains(&(from, to));
        self.all().any(|(node, problem)| problem.kind == "link_down" && is_between(node, problem.peer))
    }

    /// Why a group cannot serve, even after an election; `None` if it can.
    pub(super) fn outage(&self, group: &Group) -> Option<String> {
        let stop = self.all().find(|(_, problem)| problem.impact == Impact::Group && problem.concerns(group.id));
        if let Some((_, problem)) = stop {
            return Some(problem.text.clone());
        }
        let working: Vec<NodeId> = voters(group).filter(|node| self.works(*node, group.id)).collect();
        (!suffice(group, &working)).then(|| format!("no quorum: {}", count(group, &working)))
    }

    /// The voters that work, and that the leader could use for its next entry.
    fn dependable(&self, group: &Group) -> Vec<NodeId> {
        let followers = group.leader().map_or(&[][..], |(_, leader)| &leader.followers);
        let follows = |node| followers.iter().any(|it| it.node == node && it.is_heard && it.votes && it.lag <= LAG);
        voters(group).filter(|node| self.works(*node, group.id) && follows(*node)).collect()
    }
}

fn voters(group: &Group) -> impl Iterator<Item = NodeId> {
    group.nodes(Role::Voter).chain(group.nodes(Role::Witness))
}

/// Whether these voters can serve alone: a majority with a full replica.
fn suffice(group: &Group, nodes: &[NodeId]) -> bool {
    group.nodes(Role::Voter).any(|node| nodes.contains(&node))
        && Quorum::new(voters(group).count()).is_quorum(nodes.len())
}

fn count(group: &Group, working: &[NodeId]) -> String {
    let missing = voters(group).filter(|node| !working.contains(node));
    format!("{} of {} voters, without {}", working.len(), voters(group).count(), output::list(missing))
}

/// A row of the output.
struct Finding {
    kind: String,
    node: Option<NodeId>,
    group: Option<GroupId>,
    detail: String,
    advice: String,
}

impl Finding {
    fn of_group(kind: &str, group: &Group, detail: String, advice: &str) -> Finding {
        Finding { kind: kind.to_owned(), node: None, group: Some(group.id), detail, advice: advice.to_owned() }
    }
}

/// The kind of the finding for a group that does not serve.
const UNAVAILABLE: &str = "unavailable";

/// Lists everything that needs an operator, or that forbids stopping the given nodes.
///
/// # Errors
/// Exit status 2 for an unknown node. The exit status is 1 if something was found, and 3 if a group does not serve.
pub async fn health(context: &Context, args: &HealthArgs) -> Outcome {
    let topology = context.topology();
    if let Some(node) = args.may_stop.iter().find(|node| topology.nodes.iter().all(|known| known.id != **node)) {
        return Err(Failure::usage(format!("there is no node {node} in the cluster")).hint("see `drachma node list`"));
    }
    let (groups, reports) = tokio::join!(replicas::of_all_groups(context), Reports::fetch(context));
    let (mut findings, verdict): (Vec<Finding>, _) = if args.may_stop.is_empty() {
        let findings =
            groups.iter().filter_map(|group| redundancy(group, &reports)).chain(of_nodes(&topology, &groups, &reports));
        let (nodes, groups) = (topology.nodes.len(), groups.len());
        (findings.collect(), format!("healthy: all voters are in sync (nodes: {nodes}, groups: {groups})"))
    } else {
        let findings = groups.iter().filter_map(|group| obstacle(group, &reports, &args.may_stop));
        (findings.collect(), format!("yes: no group depends on {}", output::list(&args.may_stop)))
    };
    findings.retain(|finding| !args.ignore.contains(&finding.kind));
    if findings.is_empty() {
        if context.format == Format::Table {
            output::line(verdict)?;
        }
        return Ok(Exit::Done);
    }
    print(context.format, &findings)?;
    Ok(if findings.iter().any(|finding| finding.kind == UNAVAILABLE) { Exit::Unavailable } else { Exit::Failed })
}

/// A group that does not serve, or has fewer dependable voters than it should.
fn redundancy(group: &Group, reports: &Reports) -> Option<Finding> {
    let no_leader = || group.leader().is_none().then(|| "no leader".to_owned());
    if let Some(why) = reports.outage(group).or_else(no_leader) {
        return Some(Finding::of_group(UNAVAILABLE, group, why, "`drachma status` shows every replica"));
    }
    let dependable = reports.dependable(group);
    (dependable.len() < voters(group).count()).then(|| {
        let advice = "check with `drachma health --may-stop NODE` before you stop another node";
        Finding::of_group("redundancy_lost", group, count(group, &dependable), advice)
    })
}

fn of_nodes(topology: &target::Topology, groups: &[Group], reports: &Reports) -> Vec<Finding> {
    let silent = topology.nodes.iter().filter(|node| !reports.0.contains_key(&node.id)).map(|node| {
        let (kind, advice) = match replicas::absence(groups, node.id) {
            replicas::DOWN => (
                "node_down",
                format!("start {}; if it is lost for good, replace it, and remove it from the cluster", node.id),
            ),
            state => {
                ("node_unreachable", format!("{} is {state}, but other nodes hear it: check the network", node.id))
            }
        };
        let detail = format!("no response from {}", node.address);
        Finding { kind: kind.to_owned(), node: Some(node.id), group: None, detail, advice }
    });
    let reported = reports.all().map(|(node, problem)| {
        let Problem { kind, group, text, advice, .. } = problem.clone();
        Finding { kind, node: Some(node), group, detail: text, advice }
    });
    silent.chain(reported).collect()
}

/// Why a group needs one of the `stopping` nodes; `None` if it does not.
fn obstacle(group: &Group, reports: &Reports, stopping: &[NodeId]) -> Option<Finding> {
    if !group.replicas.iter().any(|replica| stopping.contains(&replica.node)) {
        return None;
    }
    let needed = |detail, advice| Some(Finding::of_group("still_needed", group, detail, advice));
    if group.members.as_ref().is_some_and(|members| !members.is_settled()) {
        return needed("its members are changing".to_owned(), "wait until `drachma member list` shows no change");
    }
    if !voters(group).any(|node| stopping.contains(&node)) {
        return None;
    }
    if let Some(why) = reports.outage(group) {
        return needed(why, "`drachma health` says what to do first");
    }
    let mut left = reports.dependable(group);
    left.retain(|node| !stopping.contains(node));
    if !suffice(group, &left) {
        return needed(
            format!("it would have {}", count(group, &left)),
            "wait until its other voters are up and in sync",
        );
    }
    // The present leader may be the only one that reaches all others.
    let could_lead = |node: NodeId| {
        let reached: Vec<NodeId> = left.iter().copied().filter(|peer| !reports.are_cut_off(node, *peer)).collect();
        left.contains(&node) && suffice(group, &reached)
    };
    if group.nodes(Role::Voter).any(could_lead) {
        return None;
    }
    needed(format!("{} do not reach each other", output::list(&left)), "repair the links that `drachma health` names")
}

/// Tables have the advice below them, each piece once.
fn print(format: Format, findings: &[Finding]) -> std::io::Result<()> {
    let width = HEADERS.len() - usize::from(format == Format::Table);
    let row = |Finding { kind, node, group, detail, advice }: &Finding| {
        [Cell::text(kind), Cell::maybe(*node), Cell::maybe(*group), Cell::text(detail), Cell::text(advice)][..width]
            .to_vec()
    };
    output::print(format, &HEADERS[..width], &findings.iter().map(row).collect::<Vec<_>>())?;
    if format == Format::Table {
        hints(findings.iter().map(|finding| finding.advice.as_str()));
    }
    Ok(())
}

/// Prints each piece of advice once, on standard error.
pub(super) fn hints<'a>(advice: impl Iterator<Item = &'a str>) {
    let mut seen = BTreeSet::new();
    advice.filter(|it| seen.insert(*it)).for_each(|it| output::remark(format!("hint: {}", output::visible(it))));
}
