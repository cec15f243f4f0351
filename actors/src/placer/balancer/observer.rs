//! Polls the nodes, and keeps what their reports say about nodes and groups.

use std::collections::BTreeMap;

use drachma_protocol::format::OLDEST;
use drachma_protocol::ids::{Ballot, GroupId, NodeId};
use drachma_protocol::message::load::{DiskUse, GroupReport, NodeReport, PAIRS_LIMIT, ShardSize};
use drachma_protocol::placement::cluster::{GROUPS_PER_NODE_LIMIT, GroupFact, GroupStage};
use drachma_protocol::placement::policy::{Policy, Setting};
use drachma_protocol::planted::planted;
use drachma_protocol::time::{Span, Time};

use super::BalancerInput;
use super::period::{LoadPeriod, LoadSlice};

/// The time within which a node that is up answers a poll. Polls do not wait for answers, so a long round trip
/// delays the reports, but does not widen the gaps between them.
const ANSWER_TIMEOUT: Span = Span::from_millis(1_000);

/// The age from which a report is out of date: three polls have gone unanswered.
fn report_timeout(policy: &Policy) -> Span {
    Span(3 * policy.get(Setting::ReportEvery) + ANSWER_TIMEOUT.0)
}

/// The reports of nodes and groups that a placer has collected during one leadership.
#[derive(Clone, Debug, Default)]
pub struct LoadObserver {
    /// When all nodes were last polled; `None` before the first time.
    polled: Option<Time>,
    nodes: BTreeMap<NodeId, NodeState>,
    groups: BTreeMap<GroupId, GroupState>,
}

#[derive(Clone, Debug, Default)]
pub(super) struct NodeState {
    /// When it was first polled, or again after the placer has stalled.
    watched_since: Time,
    /// The last time that it reported, or that a leader had heard it; at least `watched_since`.
    pub(super) last_heard: Time,
    reported: Option<Time>,
    /// How long it had been up and answering by then.
    uptime: Span,
    disk: Option<DiskUse>,
    pub(super) is_disk_failing: bool,
    /// The highest format version that it supported by then.
    pub(super) supported_format: u8,
    /// When an open event was last seen to replace it.
    pub(super) was_replaced: Option<Time>,
}

impl NodeState {
    fn new(now: Time) -> NodeState {
        let heard = planted!(Bug::SilenceInherited => Time(0), else now);
        NodeState { watched_since: now, last_heard: heard, supported_format: OLDEST, ..NodeState::default() }
    }
}

#[derive(Clone, Debug)]
pub(super) struct GroupState {
    pub(super) leader: NodeId,
    ballot: Ballot,
    pub(super) reported: Time,
    /// The members that its leaders do not hear, each with the time since which all reports have said so.
    pub(super) silent: BTreeMap<NodeId, Time>,
    /// The voters that should not lead, according to its leader.
    pub(super) avoided: Vec<NodeId>,
    /// Its shards, as of the last report that agreed with the map.
    pub(super) shards: Vec<ShardSize>,
    /// Whether the next report continues the period.
    continues: bool,
    /// From the last report that had one.
    pub(super) latest: Option<Measurement>,
    pub(super) period: LoadPeriod,
}

/// The figures of a [`LoadSlice`] that operators see.
#[derive(Clone, Copy, Debug)]
pub(super) struct Measurement {
    pub(super) busy: f64,
    pub(super) load: f64,
}

impl LoadObserver {
    pub fn next_poll(&self, policy: &Policy) -> Time {
        self.polled.map_or(Time(0), |polled| polled + policy.span(Setting::ReportEvery))
    }

    /// The nodes to ask for a report now: all of them at the [next poll](Self::next_poll), and new ones at once.
    pub fn poll(&mut self, input: &BalancerInput<'_>) -> Vec<NodeId> {
        let BalancerInput { now, map, policy, .. } = *input;
        if self.polled.is_some_and(|polled| now.since(polled) > report_timeout(policy)) {
            // The others may have been silent only because this node did not ask, or did not listen.
            self.groups.clear();
            for state in self.nodes.values_mut() {
                *state = NodeState { disk: state.disk, ..NodeState::new(now) };
            }
        }
        if input.has_events {
            self.restart_periods();
        }
        let is_due = now >= self.next_poll(policy);
        let mut asked = Vec::new();
        for node in map.present_nodes().map(|fact| fact.node) {
            if is_due || !self.nodes.contains_key(&node) {
                asked.push(node);
            }
            let state = self.nodes.entry(node).or_insert(NodeState::new(now));
            if input.replaced.contains_key(&node) {
                state.was_replaced = Some(now);
            }
        }
        if is_due {
            self.polled = Some(now);
            self.nodes.retain(|node, _| map.node(*node).is_some_and(|fact| !fact.is_removed));
            self.groups.retain(|group, _| map.group(*group).is_some_and(|fact| fact.stage == GroupStage::Open));
        }
        asked
    }

    /// Discards the measured load, because an event has changed it, or may have.
    pub fn restart_periods(&mut self) {
        for state in self.groups.values_mut() {
            state.period = LoadPeriod::default();
            state.continues = false;
        }
    }

    /// Takes in a node's report. About a group, only a voter with a full replica is believed.
    pub fn on_report(&mut self, from: NodeId, report: &NodeReport, input: &BalancerInput<'_>) {
        let BalancerInput { now, map, policy, .. } = *input;
        let Some(state) = self.nodes.get_mut(&from) else { return };
        // A node that was unreachable is as new as one that has restarted.
        state.uptime = match (state.reported, now.since(state.reported.unwrap_or(state.watched_since))) {
            (_, gap) if gap > report_timeout(policy) => Span(0),
            (Some(_), gap) => report.uptime.min(Span(state.uptime.0.saturating_add(gap.0))),
            (None, _) => report.uptime,
        };
        state.last_heard = now;
        state.reported = Some(now);
        state.disk = report.disk;
        state.supported_format = report.supported_format;
        state.is_disk_failing = report.is_disk_failing;
        for report in report.groups.iter().take(GROUPS_PER_NODE_LIMIT + 1) {
            let may_lead = |fact: &&GroupFact| {
                fact.stage == GroupStage::Open && fact.voters.contains(&from) && !fact.witnesses.contains(&from)
            };
            if let Some(fact) = map.group(report.group).filter(may_lead) {
                self.on_group(from, fact, report, input);
            }
        }
    }

    fn on_group(&mut self, from: NodeId, fact: &GroupFact, report: &GroupReport, input: &BalancerInput<'_>) {
        let BalancerInput { now, policy, shards, .. } = *input;
        if self.group(fact.group, input).is_some_and(|known| known.ballot > report.ballot) {
            return; // A leader that has not noticed its successor.
        }
        let last = self.groups.remove(&fact.group);
        let known_shards = last.as_ref().map(|last| last.shards.clone()).unwrap_or_default();
        let last = last.filter(|last| now.since(last.reported) <= report_timeout(policy));
        let mut silent = BTreeMap::new();
        for node in fact.nodes() {
            if node != from && report.silent.contains(&node) {
                silent.insert(node, last.as_ref().and_then(|last| last.silent.get(&node).copied()).unwrap_or(now));
            } else if let Some(state) = self.nodes.get_mut(&node) {
                state.last_heard = now;
            }
        }

        // The load is used only if the report and the map agree on the group's shards.
        let load = &report.load;
        let matches_map = load.pairs.len() <= PAIRS_LIMIT
            && load.shards.iter().map(|size| size.shard).eq(shards.shards_of(fact.group))
            && load.pairs.iter().all(|(_, other)| shards.ownership(*other).is_some());
        let generations =
            |shards: &[ShardSize]| shards.iter().map(|size| (size.shard, size.generation)).collect::<Vec<_>>();
        let mut state = GroupState {
            leader: from,
            ballot: report.ballot,
            reported: now,
            silent,
            avoided: fact.voters.iter().copied().filter(|node| report.avoided.contains(node)).collect(),
            shards: if matches_map { load.shards.clone() } else { known_shards },
            continues: matches_map,
            latest: None,
            period: LoadPeriod::default(),
        };

        // A leader's first report, and the first one after a move, include earlier traffic, so they restart the
        // period.
        if let Some(last) = last.filter(|last| last.ballot == report.ballot && matches_map && load.span > Span(0)) {
            let slice = LoadSlice::from_report(report, now.since(last.reported));
            state.latest = Some(Measurement { busy: slice.busy, load: slice.load });
            if last.continues && generations(&last.shards) == generations(&load.shards) {
                state.period = last.period;
                state.period.push(slice, policy.span(Setting::SkewFor));
            }
        }
        self.groups.insert(fact.group, state);
    }

    /// The disk of a node, as it last reported it.
    pub fn disk(&self, node: NodeId) -> Option<DiskUse> {
        self.node(node)?.disk
    }

    /// The shards of a group, as it last reported them.
    pub fn shards(&self, group: GroupId) -> &[ShardSize] {
        self.groups.get(&group).map_or(&[], |state| &state.shards)
    }

    /// The estimated bytes of a copy of a group, as it last reported them.
    pub fn bytes(&self, group: GroupId) -> u64 {
        self.shards(group).iter().map(|size| size.bytes).fold(0, u64::saturating_add)
    }

    /// A group with a current report. A missing report is not a load of zero.
    pub(super) fn group(&self, group: GroupId, input: &BalancerInput<'_>) -> Option<&GroupState> {
        self.groups.get(&group).filter(|state| input.now.since(state.reported) <= report_timeout(input.policy))
    }

    pub(super) fn node(&self, node: NodeId) -> Option<&NodeState> {
        self.nodes.get(&node)
    }

    /// The deadline for the first report of newly polled nodes, if one is outstanding. No copy may begin before then,
    /// because their disk usage is unknown.
    pub fn first_report_deadline(&self, now: Time) -> Option<Time> {
        let new = self.nodes.values().filter(|state| state.reported.is_none());
        new.map(|state| state.watched_since + ANSWER_TIMEOUT).max().filter(|end| now < *end)
    }

    /// How long neither the placer nor a leader has heard a node.
    pub(super) fn silence(&self, node: NodeId, now: Time) -> Span {
        self.node(node).map_or(Span(0), |state| now.since(state.last_heard))
    }

    /// Whether a node has missed several polls, and no leader hears it.
    pub(super) fn is_silent(&self, node: NodeId, input: &BalancerInput<'_>) -> bool {
        self.silence(node, input.now) > report_timeout(input.policy)
    }

    /// Whether a node's last report said that its disk is failing.
    pub(super) fn is_failing(&self, node: NodeId) -> bool {
        self.node(node).is_some_and(|state| state.is_disk_failing)
    }

    /// Whether a node has been up for `up_for`, still reports, and is not in maintenance.
    pub(super) fn is_stable(&self, node: NodeId, input: &BalancerInput<'_>) -> bool {
        let BalancerInput { now, policy, .. } = *input;
        let is_current = |reported: Time| now.since(reported) <= report_timeout(policy);
        let is_up =
            |state: &NodeState| state.reported.is_some_and(is_current) && state.uptime >= policy.span(Setting::UpFor);
        self.node(node).is_some_and(is_up) && !self.is_silent(node, input) && !input.maintenance.contains(&node)
    }
}
