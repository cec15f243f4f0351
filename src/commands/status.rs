//! `drachma status`: shows the state of every replica.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use clap::Args;
use drachma_admin::health::{Health, ProblemReports};
use drachma_admin::in_doubt::InDoubtSurvey;
use drachma_admin::placement::PlacementOverview;
use drachma_admin::replicas::{Absence, SurveyedGroup, SurveyedReplica};
use drachma_admin::{MemberState, Role, node};
use drachma_client::books::LedgerRef;
use drachma_protocol::ids::{GroupId, NodeId};
use drachma_protocol::message::operator::{Contended, LeaderPhase, NodeStatus};
use drachma_protocol::model::{Label, Members};
use drachma_protocol::time::Span;

use crate::cli::background::moves;
use crate::cli::exit::{Exit, Failure, Outcome};
use crate::cli::output::{self, Cell, Format};
use crate::cli::{Context, advice, placement_status};

/// `drachma status`.
#[derive(Args, Clone, Copy, Debug)]
pub(crate) struct StatusArgs {
    /// Show each actor's queue length instead
    #[arg(long)]
    pub actors: bool,
}

/// How long to wait for the names of contended accounts, whose group may be down.
const NAMES_TIMEOUT: Duration = Duration::from_secs(1);

const REPLICA_COLUMNS: [&str; 11] = [
    "group",
    "node",
    "state",
    "ballot",
    "length",
    "chosen",
    "applied",
    "waiting",
    "round_trip_ms",
    "sync_ms",
    "remark",
];
const ACTOR_COLUMNS: [&str; 5] = ["node", "group", "role", "depth", "handled"];
/// Maximum wait for the zones, which only improve a hint.
const ZONES_TIMEOUT: Duration = Duration::from_secs(1);

/// Shows every replica of a data group, or every role actor. Nodes that do not respond are `down`. Changes of members
/// and moves are shown at the leader of their group.
///
/// # Errors
/// If standard output fails. The exit status is 3 if a group has no quorum, or has stopped writing.
pub(crate) async fn status(context: &Context, actors: bool) -> Outcome {
    let exit = if actors {
        let admin = &context.admin();
        let (rows, health) = tokio::join!(actor_rows(context), Health::take(admin));
        output::print(context.format, &ACTOR_COLUMNS, &rows)?;
        report_outages(&health.groups, &health.reports, context.format)
    } else {
        show_replicas(context).await?
    };
    if let Some(file) = context.client.identity()
        && let Ok(own) = drachma_tls::Credentials::load(file)
        && let Some(expires) = own.due().map(drachma_tls::expiry_warning)
    {
        output::remark(format!(
            "warning: {}: a certificate {expires}; see `drachma access cert --help`",
            file.display()
        ));
    }
    Ok(exit)
}

/// Prints all replicas, the state of the placement service, and then what to do about their problems.
async fn show_replicas(context: &Context) -> Outcome {
    let admin = &context.admin();
    let (health, moves, nodes, overview) =
        tokio::join!(Health::take(admin), moves(admin), node::statuses(admin), PlacementOverview::take(admin));
    let placement_outage = health.placement_outage();
    let mut contended = InDoubtSurvey::take(admin, &health).await.contended;
    name_accounts(context, contended.values_mut().flatten()).await;
    let Health { groups, placement, reports, refusals, .. } = health;

    let mut rows = Vec::new();
    for group in &groups {
        for replica in &group.replicas {
            let mut remarks: Vec<String> =
                reports.of_replica(replica.node, group.id).map(|problem| problem.text.clone()).collect();
            remarks.extend(member_remarks(group, replica));
            remarks.extend(moves.get(&(replica.node, group.id)).into_iter().flatten().cloned());
            if group.leader().is_some_and(|(leader, _)| leader == replica.node) {
                remarks.extend(contended.get(&group.id).and_then(|contended| contention_remark(contended)));
            }
            let sync_time = nodes.get(&replica.node).and_then(|status| status.sync_time);
            rows.push(replica_row(group, replica, sync_time, admin.absence(&groups, replica.node), remarks));
        }
    }
    let all = context.topology().nodes.iter().map(|node| (node.id, nodes.get(&node.id))).collect::<Vec<_>>();
    let erased = erasure(&all);
    let mut headers = REPLICA_COLUMNS.to_vec();
    // Like the cursor of a page, this is in the last row, so that every line stays a replica.
    if let (Format::Json, Some(Erasure { before, except }), Some(last)) = (context.format, &erased, rows.last_mut()) {
        headers.extend(["erased_before", "erased_except"]);
        last.extend([Cell::Moment(*before), Cell::List(except.iter().map(NodeId::to_string).collect())]);
    }
    output::print(context.format, &headers, &rows)?;
    if context.format == Format::Table {
        for line in overview.iter().flat_map(placement_status::summary).chain(erased.map(erasure_line)) {
            output::remark(line);
        }
    }

    let versions = groups.iter().chain(&placement).filter_map(|group| Some(group.members.as_ref()?.format_version));
    if let Some((lowest, supported)) = versions.min().zip(nodes.values().map(|status| status.supported_format).max())
        && lowest < supported
    {
        output::remark(advice::unfinished_upgrade(supported));
    }
    for hint in replacement_hints(context, &groups, &reports, &nodes).await {
        output::remark(hint);
    }
    for (node, why) in &refusals {
        output::remark(format!("warning: {node} runs, but the connection is refused: {}", output::printable(why)));
    }
    if let Some(hint) = placement.and_then(|group| growth_hint(&group, nodes.keys().copied())) {
        output::remark(hint);
    }
    advice::print_hints(reports.all().map(|(_, problem)| problem.advice.as_str()));
    if let Some(outage) = placement_outage {
        output::remark(format!(
            "warning: the placement group is down ({}); {}",
            output::printable(&outage.detail),
            outage.advice
        ));
    }
    Ok(report_outages(&groups, &reports, context.format))
}

/// Shows contended accounts by their names, if the user may read them.
async fn name_accounts(context: &Context, contended: impl Iterator<Item = &mut Contended>) {
    let (accounts, subjects): (Vec<_>, Vec<_>) =
        contended.filter_map(|one| Some((one.account()?, &mut one.subject))).unzip();
    let end = Instant::now() + context.timeout.min(NAMES_TIMEOUT);
    let left = || Some(end.saturating_duration_since(Instant::now()));
    let labels = context.client.labels(&accounts, left()).await;
    for (subject, label) in subjects.into_iter().zip(labels.unwrap_or_default()) {
        if let Some(Label::Account { ledger, name }) = label {
            let defined = context.books.ledger(&LedgerRef::Number(ledger), left()).await;
            let ledger = defined.map_or_else(|_| ledger.to_string(), |defined| defined.to_string());
            *subject = format!("account {name} in ledger {ledger}");
        }
    }
}

/// The accounts and keys at which several operations wait. A single one is no queue.
fn contention_remark(contended: &[Contended]) -> Option<String> {
    let describe = |one: &Contended| format!("{} ({} queued)", output::printable(&one.subject), one.waiting);
    let queues: Vec<String> = contended.iter().filter(|one| one.waiting > 1).map(describe).collect();
    (!queues.is_empty()).then(|| format!("contended: {}", queues.join(", ")))
}

/// How far the replaced values of keys are erased.
#[derive(Debug, PartialEq)]
struct Erasure {
    /// In microseconds since 1970.
    before: u64,
    /// The nodes that report no such date.
    except: Vec<NodeId>,
}

/// `None` if no node reports a date.
fn erasure(nodes: &[(NodeId, Option<&NodeStatus>)]) -> Option<Erasure> {
    let before = |status: &Option<&NodeStatus>| Some((*status)?.erasure.as_ref()?.before.0).filter(|date| *date > 0);
    let date = nodes.iter().filter_map(|(_, status)| before(status)).min()?;
    let except = nodes.iter().filter(|(_, status)| before(status).is_none()).map(|(node, _)| *node).collect();
    Some(Erasure { before: date, except })
}

fn erasure_line(Erasure { before, except }: Erasure) -> String {
    let date = drachma_formats::date::show(before);
    let except = if except.is_empty() { String::new() } else { format!(" except {}", output::list(except)) };
    format!("Values of keys that were replaced before {date} are erased on all nodes{except}.")
}

/// Prints an error for each data group that does not serve.
fn report_outages(groups: &[SurveyedGroup], reports: &ProblemReports, format: Format) -> Exit {
    let mut exit = Exit::Done;
    for (group, reason) in groups.iter().filter_map(|group| Some((group, reports.outage(group)?))) {
        let failure = Failure::unavailable(format!("{} is unavailable: {}", group.id, output::printable(&reason)));
        // A group without a date has lost nothing, so it must not be recovered.
        let hint = if group.lacks_date() { "synchronise its clocks with NTP" } else { advice::RUNBOOK };
        exit = failure.hint(hint).report(format);
    }
    exit
}

/// The command that replaces a node that is down, if possible by one of its zone. A group without a leader or a
/// majority cannot replace any.
async fn replacement_hints(
    context: &Context,
    groups: &[SurveyedGroup],
    reports: &ProblemReports,
    up: &BTreeMap<NodeId, NodeStatus>,
) -> Vec<String> {
    let has = |group: &SurveyedGroup, node: NodeId| group.replicas.iter().any(|replica| replica.node == node);
    let is_dead =
        |replica: &&SurveyedReplica| matches!(replica.state, MemberState::Member(_)) && !up.contains_key(&replica.node);
    let mut dead: BTreeSet<NodeId> =
        groups.iter().flat_map(|group| &group.replicas).filter(is_dead).map(|replica| replica.node).collect();
    // A leader that has just lost its majority still reports that it serves.
    let serves = |group: &SurveyedGroup| group.leader().is_some() && reports.outage(group).is_none();
    let is_replaceable = |node: NodeId| groups.iter().all(|group| !has(group, node) || serves(group));
    dead.retain(|node| context.admin().absence(groups, *node) == Absence::Down && is_replaceable(*node));
    let mut spares: Vec<_> = up.keys().copied().filter(|node| !groups.iter().any(|group| has(group, *node))).collect();
    let map = if !dead.is_empty() && spares.len() > 1 {
        context.client.cluster_map(context.timeout.min(ZONES_TIMEOUT)).await.ok()
    } else {
        None
    };
    let zones_differ = |one: NodeId, other: NodeId| map.as_ref().is_some_and(|map| map.zone(one) != map.zone(other));
    let hint = |node: NodeId| {
        let best = (0..spares.len()).min_by_key(|at| zones_differ(node, spares[*at]));
        let how = match best.map(|at| spares.remove(at)) {
            Some(spare) => format!("run `drachma group member replace {node} {spare}`"),
            None => format!("let a new node join, and run `drachma group member replace {node} NEW`"),
        };
        format!("hint: {node} is down. If it is lost for good, {how}")
    };
    dead.into_iter().map(hint).collect()
}

/// The command that gives the placement group three voters, if it has fewer and enough nodes are `up`. It never grows
/// by itself.
fn growth_hint(placement: &SurveyedGroup, up: impl Iterator<Item = NodeId>) -> Option<String> {
    let members = placement.members.as_ref().filter(|members| members.is_settled())?;
    let missing = 3_usize.saturating_sub(members.voters.len());
    let new: Vec<String> = up.filter(|node| members.voter(*node).is_none()).map(|node| node.to_string()).collect();
    let group = placement.id;
    if missing == 0 {
        return None;
    }
    let new = new.get(..missing)?.join(",");
    Some(format!("hint: the placement group {group} has no redundancy; run `drachma group member add {group} {new}`"))
}

/// A replica's part in a change of members, its lag if it does not vote, and what a witness has to keep.
fn member_remarks(group: &SurveyedGroup, replica: &SurveyedReplica) -> Vec<String> {
    let mut remarks: Vec<_> = replica.state.describe_change().into_iter().collect();
    if let Some(copy) = group.copy(replica.node) {
        remarks.push(copy.to_string());
    } else if group.is_uncounted(replica) {
        remarks.push("the leader does not count its vote".to_owned());
    } else if matches!(replica.state, MemberState::Joining(_) | MemberState::Member(Role::ReadOnly)) {
        remarks.extend(group.lag(replica.node).filter(|lag| *lag > 0).map(|lag| format!("{lag} entries behind")));
    }
    if group.leader().is_some_and(|(leader, _)| leader == replica.node) {
        remarks.extend(group.members.as_ref().and_then(Members::describe_change));
    }
    let Some(status) = replica.status.as_ref().filter(|status| status.witness) else { return remarks };
    let is_down = |node: &NodeId| group.replicas.iter().any(|other| other.node == *node && other.status.is_none());
    let down: Vec<NodeId> = group.nodes(Role::Voter).filter(is_down).collect();
    if !down.is_empty() {
        let kept = status.length.0.saturating_sub(status.start.0);
        remarks.push(format!("keeps {kept} entries for {}", output::list(down)));
    }
    remarks
}

fn replica_row(
    group: &SurveyedGroup,
    SurveyedReplica { node, state: member_state, status, leader }: &SurveyedReplica,
    sync_time: Option<Span>,
    absence: Absence,
    remarks: Vec<String>,
) -> Vec<Cell> {
    let Some(replica) = status else {
        let mut row = vec![Cell::text(group.id), Cell::text(node), Cell::text(absence)];
        row.resize(REPLICA_COLUMNS.len() - 1, Cell::None);
        let role = (*member_state != MemberState::Member(Role::Voter)).then(|| member_state.role());
        let remarks: Vec<String> = role.into_iter().chain(remarks).collect();
        row.push(if remarks.is_empty() { Cell::None } else { Cell::Text(remarks.join("; ")) });
        return row;
    };
    let may_lead = matches!(member_state, MemberState::Member(Role::Voter) | MemberState::Leaving(Role::Voter));
    let leader = if may_lead { leader.as_ref() } else { None };
    let remark = if remarks.is_empty() { Cell::None } else { Cell::Text(remarks.join("; ")) };
    let state = if may_lead {
        Cell::text(leader.map_or("unknown", |leader| phase(leader.phase)))
    } else {
        Cell::Text(member_state.role())
    };
    vec![
        Cell::text(group.id),
        Cell::text(node),
        state,
        Cell::text(leader.map_or(replica.promise, |leader| leader.ballot)),
        Cell::number(replica.length),
        Cell::number(replica.chosen),
        if replica.witness { Cell::None } else { Cell::number(replica.applied) },
        leader.map_or(Cell::None, |leader| Cell::number(leader.waiting)),
        millis(group.round_trip(*node)),
        millis(sync_time),
        remark,
    ]
}

fn millis(time: Option<Span>) -> Cell {
    time.map_or(Cell::None, |time| Cell::Number(format!("{:.1}", time.0 as f64 / 1e3)))
}

pub(super) fn phase(phase: LeaderPhase) -> &'static str {
    match phase {
        LeaderPhase::Following => "follower",
        LeaderPhase::PreVote => "pre-vote",
        LeaderPhase::Candidate => "candidate",
        LeaderPhase::Leading => "leading",
        LeaderPhase::Serving => "leader",
    }
}

async fn actor_rows(context: &Context) -> Vec<Vec<Cell>> {
    let mut rows = Vec::new();
    let mut statuses = node::statuses(&context.admin()).await;
    for node in &context.topology().nodes {
        let Some(status) = statuses.remove(&node.id) else {
            let absence = context.admin().absence(&[], node.id);
            rows.push(vec![Cell::text(node.id), Cell::None, Cell::text(absence), Cell::None, Cell::None]);
            continue;
        };
        rows.extend(status.actors.into_iter().map(|actor| {
            vec![
                Cell::text(node.id),
                if actor.group == GroupId::NONE { Cell::None } else { Cell::text(actor.group) },
                Cell::Text(actor.role),
                Cell::number(actor.depth),
                Cell::number(actor.handled),
            ]
        }));
    }
    rows
}

#[cfg(test)]
mod tests {
    use drachma_protocol::ids::{Incarnation, ReplicaId};
    use drachma_protocol::message::erasure::ErasureStatus;
    use drachma_protocol::message::operator::Counter;
    use drachma_protocol::model::Member;
    use drachma_protocol::time::Date;

    use super::*;

    fn node_status(node: NodeId, counters: Vec<Counter>) -> NodeStatus {
        let (actors, version, memory) = Default::default();
        NodeStatus {
            node,
            process: 0,
            uptime: 0,
            actors,
            counters,
            version,
            supported_format: 1,
            memory,
            erasure: None,
            is_debug_build: false,
            sync_time: None,
        }
    }

    #[test]
    fn only_queues_of_several_operations_are_remarked_on() {
        let queue = |subject: &str, waiting| Contended { subject: subject.to_owned(), waiting };
        let contended = [queue("key stock/12", 40), queue("account 7", 2), queue("account 8", 1)];
        let expected = "contended: key stock/12 (40 queued), account 7 (2 queued)";
        assert_eq!(contention_remark(&contended).as_deref(), Some(expected));
        assert_eq!(contention_remark(&contended[2..]), None);
    }

    #[test]
    fn a_small_placement_group_gets_a_growth_hint_once_there_are_three_nodes() {
        let hint = |voters: u16, nodes: u16| {
            let member = |n: u16| Member { replica: ReplicaId(n.into()), node: NodeId(n), incarnation: Incarnation(1) };
            let members = Some(Members::initial((1..=voters).map(member).collect()));
            let group = SurveyedGroup { id: GroupId(0), is_placement: true, members, replicas: Vec::new() };
            growth_hint(&group, (1..=nodes).map(NodeId))
        };
        assert_eq!([hint(1, 2), hint(3, 9)], [None, None]);
        assert!(hint(1, 9).unwrap().ends_with("run `drachma group member add g0 n2,n3`"));
        assert!(hint(2, 3).unwrap().ends_with("run `drachma group member add g0 n3`"));
    }

    #[test]
    fn erasure_is_only_claimed_for_the_nodes_that_report_it() {
        let status = |seconds: u64| NodeStatus {
            erasure: Some(Box::new(ErasureStatus { before: Date(seconds * 1_000_000), ..ErasureStatus::default() })),
            ..node_status(NodeId(1), Vec::new())
        };
        let early = status(60);
        let late = status(120);
        let unknown = status(0);
        let line = |others| erasure(&[(NodeId(1), Some(&late)), (NodeId(2), others)]).map(erasure_line).unwrap();
        assert!(line(Some(&early)).contains("T00:01:00") && line(Some(&early)).ends_with("on all nodes."));
        for other in [None, Some(&unknown)] {
            assert!(line(other).contains("T00:02:00") && line(other).ends_with("on all nodes except n2."));
        }
        assert_eq!(erasure(&[(NodeId(1), Some(&node_status(NodeId(1), Vec::new())))]), None);
    }
}
