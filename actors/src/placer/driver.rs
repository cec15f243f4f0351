//! Runs [`next_steps`] for all open events, and makes the calls that they need. The placer has one driver, and so has a
//! command that runs an event without the placement group.

use std::collections::BTreeMap;
use std::sync::Arc;

use drachma_ledger::catalog::Catalog;
use drachma_protocol::ids::{GroupId, NodeId};
use drachma_protocol::message::client::Response;
use drachma_protocol::message::operator::OperatorAnswer;
use drachma_protocol::message::placer::{EventPage, EventSummary, StepWait};
use drachma_protocol::placement::catalog::EventAdvance;
use drachma_protocol::placement::cluster::{ClusterMap, GroupStage};
use drachma_protocol::placement::event::{ClusterEvent, ClusterEventKind, EventState};
use drachma_protocol::placement::map::ShardMap;
use drachma_protocol::placement::policy::Setting;
use drachma_protocol::placement::routes::Routes;
use drachma_protocol::planted::planted;
use drachma_protocol::time::{Span, Time};

use super::reports::{OutgoingCall, RequestTracker};
use super::steps::{ClusterView, DiskVeto, next_steps};

/// Waiting steps are reconsidered at least this often. A longer gap means that the driver itself was stalled, so at
/// most two intervals of it count as another node's silence.
const RECHECK_INTERVAL: Span = Span::from_millis(500);
/// Maximum number of an event's waiting steps that are reported.
const WAITS_LIMIT: usize = 256;

/// The actions that the driver's owner must carry out.
#[derive(Clone, Debug, Default)]
pub struct DriverOutput {
    /// Apply these to the catalog before the next [`EventDriver::run`].
    pub advances: Vec<EventAdvance>,
    pub calls: Vec<OutgoingCall>,
}

/// The volatile state of an open event.
#[derive(Clone, Debug, Default)]
struct EventProgress {
    version: u64,
    reports: RequestTracker,
    waits: Vec<StepWait>,
}

/// Drives the open events to their end. All its state is volatile: a new driver resumes from the catalog alone.
#[derive(Clone, Debug)]
pub struct EventDriver {
    map: Arc<ClusterMap>,
    /// The owners according to the cluster map and to the groups' reports.
    shards: ShardMap,
    routes: Routes,
    progress: BTreeMap<u64, EventProgress>,
    last_request: u64,
    last_run: Time,
}

impl EventDriver {
    /// A driver for a cluster with these maps. Requests are numbered from `first`, which must be random, so that no
    /// response to an earlier driver is mistaken for an answer.
    pub fn new(map: Arc<ClusterMap>, shards: ShardMap, first: u64) -> EventDriver {
        let routes = Routes::new([]);
        let progress = BTreeMap::new();
        let mut driver =
            EventDriver { map: map.clone(), shards, routes, progress, last_request: first, last_run: Time(0) };
        driver.on_map(map);
        driver
    }

    pub fn map(&self) -> &ClusterMap {
        &self.map
    }

    pub fn shards(&self) -> &ShardMap {
        &self.shards
    }

    pub fn on_map(&mut self, map: Arc<ClusterMap>) {
        self.shards.learn(map.owners.iter().copied());
        for fact in &map.groups {
            match fact.stage {
                // A learner may lead before the map shows its promotion.
                GroupStage::Open => {
                    self.routes.set(fact.group, &[&fact.voters[..], &fact.joining].concat(), &fact.witnesses)
                }
                GroupStage::Closed => self.routes.remove(fact.group),
                GroupStage::Reserved => {}
            }
        }
        self.map = map;
    }

    /// Takes in a node's response to the request with this number. Ignores it unless that node was asked, or is a
    /// member of the group whose leader was.
    pub fn on_response(&mut self, now: Time, node: NodeId, number: u64, response: Response) {
        let mut events = self.progress.values_mut();
        let Some(EventProgress { reports, .. }) = events.find(|progress| progress.reports.request(number).is_some())
        else {
            return;
        };
        let may_lead = |group: GroupId| self.routes.nodes(group).contains(&node);
        if !reports
            .request(number)
            .is_some_and(|ask| ask.node.map_or_else(|| may_lead(ask.group), |asked| asked == node))
        {
            return;
        }
        if let Response::Operator(OperatorAnswer::Moves(page)) = &response {
            self.shards.learn(page.owners.iter().copied());
        }
        reports.on_response(now, node, number, response, &mut self.routes);
    }

    /// Decides the next steps of all open events. Call it after each change of the catalog or the map, after each
    /// response, and at the [deadline](EventDriver::deadline).
    pub fn run(&mut self, now: Time, catalog: &Catalog, veto: DiskVeto<'_>) -> DriverOutput {
        let elapsed = now.since(std::mem::replace(&mut self.last_run, now)).min(Span(2 * RECHECK_INTERVAL.0));
        let dead_after = catalog.policy.span(Setting::DeadAfter);
        let is_repairing = catalog
            .open()
            .any(|event| (event.request.kind, event.state) == (ClusterEventKind::Replace, EventState::Running));
        let cluster = ClusterView { map: &self.map, shards: &self.shards, dead_after, is_repairing, veto };
        let mut output = DriverOutput::default();

        self.progress.retain(|number, _| catalog.event(*number).is_some_and(|event| !event.state.has_ended()));
        for event in catalog.open() {
            let EventProgress { version, reports, waits } = self.progress.entry(event.number).or_default();
            if std::mem::replace(version, event.version) != event.version {
                reports.expire();
            }
            reports.time_out(now, &mut self.routes);

            let mut next = next_steps(event, cluster, reports);
            planted!(
                Bug::OrderedBeforeLogged =>
                    next.requests.extend(unlogged_requests(event, &next.stages, cluster, reports)),
                else {}
            );

            // A step's silence accumulates only while it is uninterrupted.
            let silence = |step| reports.silences.get(&step).map_or(Span(0), |so_far| Span(so_far.0 + elapsed.0));
            reports.silences = next.silent.iter().map(|step| (*step, silence(*step))).collect();

            reports.track_only(next.requests, now, &mut self.last_request);
            reports.send(now, &self.routes, &mut output.calls);
            next.waits.truncate(WAITS_LIMIT);
            *waits = next.waits;
            if !next.stages.is_empty() {
                output.advances.push(EventAdvance { event: event.number, version: event.version, stages: next.stages });
            }
        }
        output
    }

    /// When to run again if nothing happens.
    pub fn deadline(&self) -> Option<Time> {
        let calls = self.progress.values().filter_map(|progress| progress.reports.deadline());
        let is_waiting = self.progress.values().any(|progress| !progress.waits.is_empty());
        calls.chain(is_waiting.then(|| self.last_run + RECHECK_INTERVAL)).min()
    }

    /// An event with what its steps wait for.
    pub fn page(&self, event: &Arc<ClusterEvent>) -> EventPage {
        EventPage { event: Some(event.clone()), waits: self.waits(event).cloned().collect() }
    }

    /// An event in one row.
    pub fn summary(&self, event: &ClusterEvent) -> EventSummary {
        let silences =
            self.progress.get(&event.number).into_iter().flat_map(|progress| progress.reports.silences.values());
        EventSummary {
            silence: silences.max().copied().unwrap_or_default(),
            ..summary(event, self.waits(event).next())
        }
    }

    fn waits<'a>(&'a self, event: &'a ClusterEvent) -> impl Iterator<Item = &'a StepWait> {
        let waits = self.progress.get(&event.number).into_iter().flat_map(|progress| &progress.waits);
        waits.filter(|wait| event.steps.get(wait.step as usize).is_some_and(|step| !step.stage.has_ended()))
    }
}

/// An event in one row, given its first waiting step.
pub fn summary(event: &ClusterEvent, wait: Option<&StepWait>) -> EventSummary {
    let request = &event.request;
    EventSummary {
        number: event.number,
        kind: request.kind,
        state: event.state,
        by: event.by.clone(),
        subject: request.subject.clone(),
        reason: request.reason.clone(),
        steps: event.steps.len() as u32,
        done: event.done() as u32,
        skipped: event.steps.iter().filter(|step| step.stage.skip().is_some()).count() as u32,
        detail: detail(event, wait),
        submitted: event.submitted,
        changed: event.changed,
        silence: Span(0),
    }
}

/// Describes an event's first skipped step and what it waits for, so that operators can see why it is stuck.
pub fn detail(event: &ClusterEvent, wait: Option<&StepWait>) -> String {
    let skip = event.first_skip().filter(|_| event.state != EventState::Cancelled).map(|skip| skip.text.clone());
    let waiting =
        event.waits_for.map(|other| format!("waits for event {other}")).or(wait.map(|wait| wait.text.clone()));
    skip.into_iter().chain(waiting).collect::<Vec<_>>().join("; ")
}

/// For a planted bug: the requests of stages that are not logged yet.
#[cfg(any(feature = "planted", debug_assertions))]
fn unlogged_requests(
    event: &ClusterEvent,
    stages: &[(u32, drachma_protocol::placement::event::StepStage)],
    cluster: ClusterView<'_>,
    reports: &RequestTracker,
) -> Vec<super::StepRequest> {
    let mut event = event.clone();
    for (index, stage) in stages {
        event.steps[*index as usize].stage = stage.clone();
    }
    next_steps(&event, cluster, reports).requests
}
