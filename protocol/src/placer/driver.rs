//! Runs [`next_steps`] for all open events, and makes the calls that they need. The placer has one driver, and so has a
//! command that runs an event without the placement group.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::reports::{Outgoing, Reports};
use super::steps::{Surroundings, Veto, next_steps};
use crate::ids::{GroupId, NodeId};
use crate::message::client::Response;
use crate::message::operator::OperatorAnswer;
use crate::message::placer::{EventPage, EventSummary, StepWait};
use crate::placement::catalog::{Advance, Catalog};
use crate::placement::cluster::{ClusterMap, GroupStage};
use crate::placement::event::{Event, EventKind, EventState};
use crate::placement::map::ShardMap;
use crate::placement::policy::Setting;
use crate::placement::routes::Routes;
use crate::planted::{Bug, planted};
use crate::time::{Span, Time};

/// Waiting steps are reconsidered at least this often. A longer gap means that the driver itself was stalled, so at
/// most two intervals of it count as another node's silence.
const RECHECK: Span = Span::from_millis(500);
/// Maximum number of an event's waiting steps that are reported.
const WAITS_LIMIT: usize = 256;

/// The actions that the driver's owner must carry out.
#[derive(Clone, Debug, Default)]
pub struct Work {
    /// Apply these to the catalog before the next [`Driver::run`].
    pub advances: Vec<Advance>,
    /// Send these.
    pub calls: Vec<Outgoing>,
}

/// The volatile state of an open event.
#[derive(Clone, Debug, Default)]
struct Watch {
    version: u64,
    reports: Reports,
    waits: Vec<StepWait>,
}

/// Drives the open events to their end. All its state is volatile: a new driver resumes from the catalog alone.
#[derive(Clone, Debug)]
pub struct Driver {
    map: Arc<ClusterMap>,
    /// The owners according to the cluster map and to the groups' reports.
    shards: ShardMap,
    routes: Routes,
    watches: BTreeMap<u64, Watch>,
    /// The number of the last request.
    number: u64,
    last_run: Time,
}

impl Driver {
    /// A driver for a cluster with these maps. Requests are numbered from `first`, which must be random, so that no
    /// response to an earlier driver is mistaken for an answer.
    pub fn new(map: Arc<ClusterMap>, shards: ShardMap, first: u64) -> Driver {
        let routes = Routes::new([]);
        let watches = BTreeMap::new();
        let mut driver = Driver { map: map.clone(), shards, routes, watches, number: first, last_run: Time(0) };
        driver.on_map(map);
        driver
    }

    /// The cluster map.
    pub fn map(&self) -> &ClusterMap {
        &self.map
    }

    /// The owners of all shards.
    pub fn shards(&self) -> &ShardMap {
        &self.shards
    }

    /// Takes in a newer cluster map.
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
        let mut watches = self.watches.values_mut();
        let Some(Watch { reports, .. }) = watches.find(|watch| watch.reports.ask(number).is_some()) else { return };
        let may_lead = |group: GroupId| self.routes.nodes(group).contains(&node);
        if !reports.ask(number).is_some_and(|ask| ask.node.map_or_else(|| may_lead(ask.group), |asked| asked == node)) {
            return;
        }
        if let Response::Operator(OperatorAnswer::Moves(page)) = &response {
            self.shards.learn(page.owners.iter().copied());
        }
        reports.on_response(now, (node, number), response, &mut self.routes);
    }

    /// Decides the next steps of all open events. Call it after each change of the catalog or the map, after each
    /// response, and at the [deadline](Driver::deadline).
    pub fn run(&mut self, now: Time, catalog: &Catalog, veto: Veto<'_>) -> Work {
        let elapsed = now.since(std::mem::replace(&mut self.last_run, now)).min(Span(2 * RECHECK.0));
        let dead_after = catalog.policy.span(Setting::DeadAfter);
        let is_repairing =
            catalog.open().any(|event| (event.request.kind, event.state) == (EventKind::Replace, EventState::Running));
        let cluster = Surroundings { map: &self.map, shards: &self.shards, dead_after, is_repairing, veto };
        let mut work = Work::default();

        self.watches.retain(|number, _| catalog.event(*number).is_some_and(|event| !event.state.has_ended()));
        for event in catalog.open() {
            let Watch { version, reports, waits } = self.watches.entry(event.number).or_default();
            if std::mem::replace(version, event.version) != event.version {
                reports.expire();
            }
            reports.time_out(now, &mut self.routes);

            let mut next = next_steps(event, cluster, reports);
            planted!(Bug::OrderedBeforeLogged => next.asks.extend(unlogged(event, &next.stages, cluster, reports)), else {});

            // A step's silence accumulates only while it is uninterrupted.
            let silence = |step| reports.silences.get(&step).map_or(Span(0), |so_far| Span(so_far.0 + elapsed.0));
            reports.silences = next.silent.iter().map(|step| (*step, silence(*step))).collect();

            reports.keep(next.asks, now, &mut self.number);
            reports.send(now, &self.routes, &mut work.calls);
            next.waits.truncate(WAITS_LIMIT);
            *waits = next.waits;
            if !next.stages.is_empty() {
                work.advances.push(Advance { event: event.number, version: event.version, stages: next.stages });
            }
        }
        work
    }

    /// When to run again if nothing happens.
    pub fn deadline(&self) -> Option<Time> {
        let calls = self.watches.values().filter_map(|watch| watch.reports.deadline());
        let is_waiting = self.watches.values().any(|watch| !watch.waits.is_empty());
        calls.chain(is_waiting.then(|| self.last_run + RECHECK)).min()
    }

    /// An event with what its steps wait for.
    pub fn page(&self, event: &Arc<Event>) -> EventPage {
        EventPage { event: Some(event.clone()), waits: self.waits(event).cloned().collect() }
    }

    /// An event in one row.
    pub fn summary(&self, event: &Event) -> EventSummary {
        let silences = self.watches.get(&event.number).into_iter().flat_map(|watch| watch.reports.silences.values());
        EventSummary {
            silence: silences.max().copied().unwrap_or_default(),
            ..summary(event, self.waits(event).next())
        }
    }

    fn waits<'a>(&'a self, event: &'a Event) -> impl Iterator<Item = &'a StepWait> {
        let waits = self.watches.get(&event.number).into_iter().flat_map(|watch| &watch.waits);
        waits.filter(|wait| event.steps.get(wait.step as usize).is_some_and(|step| !step.stage.has_ended()))
    }
}

/// An event in one row, given its first waiting step.
pub fn summary(event: &Event, wait: Option<&StepWait>) -> EventSummary {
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
pub fn detail(event: &Event, wait: Option<&StepWait>) -> String {
    let skip = event.first_skip().filter(|_| event.state != EventState::Cancelled).map(|skip| skip.text.clone());
    let waiting =
        event.waits_for.map(|other| format!("waits for event {other}")).or(wait.map(|wait| wait.text.clone()));
    skip.into_iter().chain(waiting).collect::<Vec<_>>().join("; ")
}

/// For a planted bug: the requests of stages that are not logged yet.
#[cfg(any(feature = "planted", debug_assertions))]
fn unlogged(
    event: &Event,
    stages: &[(u32, crate::placement::event::Stage)],
    cluster: Surroundings<'_>,
    reports: &Reports,
) -> Vec<super::Ask> {
    let mut event = event.clone();
    for (index, stage) in stages.iter() {
        event.steps[*index as usize].stage = stage.clone();
    }
    next_steps(&event, cluster, reports).asks
}
