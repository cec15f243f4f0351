//! Everything on a node that needs an operator, in one list.
//!
//! Every second, and on request, the node derives its problems from its state. The log says when each begins and ends,
//! and `status`, `cluster health`, `/ready` and the metric `drachma_problem` all show the same list.
//!
//! To add a problem, define it in [`kinds`] and derive it in [`find`]. Give it the name of a kind that needs the same
//! action. A new name must be added to an alert in `deploy/prometheus/alerts.yml`, and to that alert's section in
//! `docs/operations/runbook.md`.

mod damage;
mod elections;
mod find;
mod kinds;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use drachma_protocol::ids::{GroupId, NodeId};
use drachma_protocol::message::health::{Impact, Problem};
use drachma_protocol::placement::cluster::ClusterMap;
use drachma_protocol::time::{Span, Time};
use tracing::field::display;

use crate::monitor::group_view::GroupView;
use damage::DamageTracker;
use elections::ElectionTracker;
use find::DetectedProblem;
pub(crate) use find::NodeHealth;

/// A problem that lasts is logged again after this long.
const LOG_AGAIN_AFTER: Span = Span::from_millis(600_000);
/// How long a single event counts as a problem: long enough for several scrapes.
const RECENT: Span = Span::from_millis(120_000);

/// The problems of a node over time.
#[derive(Debug, Default)]
pub(crate) struct ProblemTracker {
    open: BTreeMap<ProblemId, OpenProblem>,
    elections: BTreeMap<GroupId, ElectionTracker>,
    damage: DamageTracker,
}

#[derive(Debug, Eq, Ord, PartialEq, PartialOrd)]
struct ProblemId {
    group: Option<GroupId>,
    kind: &'static str,
    peer: Option<NodeId>,
    cause: &'static str,
}

#[derive(Debug)]
struct OpenProblem {
    problem: Problem,
    is_routine: bool,
    since: Time,
    // When it was last logged; `None` until it has outlasted its kind's delay.
    logged: Option<Time>,
}

impl ProblemTracker {
    /// Replaces the problems by those of the node's present state, and logs the differences.
    pub(crate) fn update(
        &mut self,
        now: Time,
        node: NodeId,
        map: &ClusterMap,
        health: &NodeHealth,
        views: &BTreeMap<GroupId, GroupView>,
    ) {
        let mut ended = std::mem::take(&mut self.open);
        let mut findings = find::all(node, map, health, views);
        findings.extend(self.repeated_elections(now, views));
        findings.extend(self.damage.check(now, &health.damage, views));
        for finding in findings {
            let kind = finding.kind;
            let id = ProblemId { group: finding.group, kind: kind.name, peer: finding.peer, cause: kind.cause };
            let before = ended.remove(&id);
            let (since, mut logged) = before.map_or((now, None), |open| (open.since, open.logged));
            let problem = describe(node, finding);
            if logged.map_or(now.since(since) >= kind.delay, |at| now.since(at) >= LOG_AGAIN_AFTER) {
                logged = Some(now);
                log(node, &problem);
            }
            self.open.insert(id, OpenProblem { problem, is_routine: kind.is_routine, since, logged });
        }
        for OpenProblem { problem, since, .. } in ended.into_values().filter(|open| open.logged.is_some()) {
            // The problem is not resolved while it has another cause.
            let is_same = |other: &Problem| {
                other.kind == problem.kind && other.group == problem.group && other.peer == problem.peer
            };
            if self.lasting().iter().any(is_same) {
                continue;
            }
            let group = problem.group.map(display);
            let seconds = now.since(since).0 / 1_000_000;
            tracing::info!(%node, group, problem = problem.kind, seconds, "resolved: {}", problem.text);
        }
    }

    /// Whether the problem `disk_failing` exists.
    pub(crate) fn is_disk_failing(&self, now: Time) -> bool {
        self.damage.health.failing(now).is_some()
    }

    /// Whether a file was found damaged since the last call.
    pub(crate) fn take_new_damage(&mut self) -> bool {
        std::mem::take(&mut self.damage.is_new)
    }

    fn repeated_elections(&mut self, now: Time, views: &BTreeMap<GroupId, GroupView>) -> Vec<DetectedProblem> {
        let check = |(group, view): (&GroupId, &GroupView)| {
            let text = self.elections.entry(*group).or_default().check(now, view.leader.as_ref()?)?;
            // The elections of a stopped group are meant to fail.
            let is_stopped = view.replica.as_ref().is_some_and(|replica| !replica.claims.stopped_by().is_empty());
            (!is_stopped).then_some(DetectedProblem {
                kind: &kinds::REPEATED_ELECTIONS,
                group: Some(*group),
                peer: None,
                text,
            })
        };
        views.iter().filter_map(check).collect()
    }

    /// The problems for `status`, `cluster health` and `/ready`.
    pub(crate) fn current(&self) -> Vec<Problem> {
        self.select(|open| open.logged.is_some() || !open.is_routine)
    }

    /// The problems for alerts: those that have outlasted their kind's delay.
    pub(crate) fn lasting(&self) -> Vec<Problem> {
        self.select(|open| open.logged.is_some())
    }

    fn select(&self, is_wanted: fn(&OpenProblem) -> bool) -> Vec<Problem> {
        self.open.values().filter(|open| is_wanted(open)).map(|open| open.problem.clone()).collect()
    }
}

fn describe(node: NodeId, DetectedProblem { kind, group, peer, text }: DetectedProblem) -> Problem {
    let advice = (kind.advice.replace("NODE", &node.to_string()))
        .replace("GROUP", &group.unwrap_or(GroupId::NONE).to_string())
        .replace("PEER", &peer.unwrap_or(node).to_string());
    Problem { kind: kind.name.to_owned(), impact: kind.impact, group, peer, text, advice, is_past: kind.is_past }
}

fn log(node: NodeId, Problem { kind, impact, group, text, advice, .. }: &Problem) {
    let group = group.map(display);
    match impact {
        Impact::Warning => tracing::warn!(%node, group, problem = kind, "{text}; {advice}"),
        Impact::Replica | Impact::Group => tracing::error!(%node, group, problem = kind, "{text}; {advice}"),
    }
}

/// Turns a counter of events into a condition.
#[derive(Debug, Default)]
pub(crate) struct RecentGrowth {
    count: u64,
    grew: Option<Time>,
}

impl RecentGrowth {
    /// Whether the counter, now at `count`, has grown recently.
    pub(crate) fn has_grown(&mut self, count: u64, now: Time) -> bool {
        if std::mem::replace(&mut self.count, count) != count {
            self.grew = Some(now);
        }
        self.grew.is_some_and(|grew| now.since(grew) < RECENT)
    }
}
