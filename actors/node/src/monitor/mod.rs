//! Watches the node: its problems, metrics, readiness, load reports and the progress of erasure.
//!
//! Roles only report their status. Every second, and on request, the [`Monitor`] has the gateway [`poll`] them, and
//! samples the node's [`health`]. It derives everything else from these two, so the log, the probes and the alerts
//! always agree. Only [`traffic`] is on the path of a request.

mod disk;
mod erasure;
mod group_view;
mod health;
pub(crate) mod metrics;
mod outcomes;
mod performance;
mod poll;
mod problems;
mod reports;
mod traffic;

use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use drachma_protocol::ids::{GroupId, Origin};
use drachma_protocol::message::client::{Request, Response};
use drachma_protocol::message::erasure::ErasureStatus;
use drachma_protocol::message::health::ProblemsPage;
use drachma_protocol::message::load::NodeReport;
use drachma_protocol::message::operator::{Counter, LeaderPhase, NodeStatus, OperatorAnswer};
use drachma_protocol::placement::account_locations::AccountDirectory;
use drachma_protocol::placement::cluster::ClusterMap;
use drachma_protocol::time::{Span, Timestamp};

use crate::map_sync::MapSyncDriver;
use crate::roles::group::NodeEnvironment;
use group_view::GroupView;
use health::HealthWatch;
use metrics::MetricsSnapshot;
use metrics::http::MonitoringPage;
pub(crate) use metrics::http::Scrape;
use poll::StatusPoll;
use problems::{NodeHealth, ProblemTracker};
use reports::LoadReporter;
use traffic::Traffic;

pub(crate) const POLL_EVERY: Duration = Duration::from_secs(1);
/// A poll ends after this time with the responses that it has. A role that hangs is then reported as a problem.
/// The roles are local, and answer without waiting for a disk.
pub(crate) const POLL_TIMEOUT: Duration = Duration::from_millis(500);
/// How long links must have been down or silent before the node refuses requests. That is long enough to replace the
/// connections that a firewall has forgotten.
const ISOLATED_AFTER: Duration = Duration::from_millis(500);
/// Maximum number of scrapes, and of requests for a load report, that wait for the same poll.
const MAX_POLL_WAITERS: usize = 16;

pub(crate) struct Monitor {
    node: NodeEnvironment,
    map_sync: Rc<MapSyncDriver>,
    supported_format: u8,
    pub(crate) traffic: Traffic,
    health: HealthWatch,
    problems: ProblemTracker,
    reporter: LoadReporter,
    // As of the last poll.
    erasure: Option<ErasureStatus>,
    led_groups: Vec<GroupId>,
    /// Set while the node can serve no request. The HTTP API reads it.
    pub(crate) is_cut_off: Arc<AtomicBool>,
    is_stopping: bool,
    poll: Option<StatusPoll>,
    polls_begun: u64,
    waiters: Waiters,
}

/// The requests that wait for the end of a poll.
#[derive(Default)]
struct Waiters {
    scrapes: Vec<Scrape>,
    problems: Vec<Origin>,
    // These cannot join the poll in progress, which may not have asked for the load.
    load_reports: Vec<Origin>,
}

impl Monitor {
    pub(crate) fn start(
        node: &NodeEnvironment,
        map_sync: Rc<MapSyncDriver>,
        supported_format: u8,
        leader_timeout: Span,
    ) -> Monitor {
        Monitor {
            node: node.clone(),
            map_sync,
            supported_format,
            traffic: Traffic::new(node.clock),
            health: HealthWatch::start(node, leader_timeout),
            problems: ProblemTracker::default(),
            reporter: LoadReporter::default(),
            erasure: None,
            led_groups: Vec::new(),
            is_cut_off: Arc::default(),
            is_stopping: false,
            poll: None,
            polls_begun: 0,
            waiters: Waiters::default(),
        }
    }

    pub(crate) fn node_status(&self) -> NodeStatus {
        let NodeEnvironment { identity, clock, registry, counters, memory, log, .. } = &self.node;
        let log = log.counters().into_iter().map(|(name, value)| Counter { name: name.to_owned(), value });
        NodeStatus {
            node: identity.node,
            process: std::process::id(),
            uptime: clock.now().0,
            actors: registry.status(),
            counters: counters.all().into_iter().chain(log).collect(),
            version: env!("CARGO_PKG_VERSION").to_owned(),
            supported_format: self.supported_format,
            memory: memory.status().into(),
            erasure: self.erasure.clone().map(Box::new),
            is_debug_build: cfg!(debug_assertions),
            sync_time: self.health.sync_time(),
        }
    }

    /// Whether this node led a group at the last poll.
    pub(crate) fn leads(&self, group: GroupId) -> bool {
        self.led_groups.contains(&group)
    }

    /// Takes a reader's report of a row of the change stream that it cannot get past.
    pub(crate) fn on_unreadable_change(&mut self, timestamp: Timestamp) {
        self.health.unreadable.get_or_insert(timestamp);
    }

    /// Makes the probes fail, so that load balancers turn to other nodes.
    pub(crate) fn on_shutdown(&mut self) {
        self.is_stopping = true;
    }

    pub(crate) fn on_scrape(&mut self, scrape: Scrape) {
        match scrape.page {
            MonitoringPage::Health | MonitoringPage::Ready if self.is_stopping => {
                scrape.respond(Err("the node is stopping\n".to_owned()));
            }
            MonitoringPage::Health => scrape.respond(Ok("healthy\n".to_owned())),
            _ if self.waiters.scrapes.len() < MAX_POLL_WAITERS => self.waiters.scrapes.push(scrape),
            // Dropping it tells the caller that the node is too busy.
            _ => {}
        }
    }

    /// The response is among those of [`Monitor::end_poll`].
    pub(crate) fn request_problems(&mut self, origin: Origin) {
        self.waiters.problems.push(origin);
    }

    /// The same for a placer's request. Returns false if too many are waiting.
    pub(crate) fn request_load_report(&mut self, origin: Origin) -> bool {
        let is_accepted = self.waiters.load_reports.len() < MAX_POLL_WAITERS;
        if is_accepted {
            self.waiters.load_reports.push(origin);
        }
        is_accepted
    }

    pub(crate) fn wants_poll(&self) -> bool {
        let Waiters { scrapes, problems, load_reports } = &self.waiters;
        !(scrapes.is_empty() && problems.is_empty() && load_reports.is_empty())
    }

    /// Begins a poll, unless one is in progress. Returns the requests that the caller must send.
    pub(crate) fn begin_poll(&mut self, is_served: impl Fn(&Request) -> bool) -> Option<Vec<Request>> {
        if self.poll.is_some() {
            return None;
        }
        let load_requests = std::mem::take(&mut self.waiters.load_reports);
        let (poll, requests) = StatusPoll::begin(&self.node.registry.groups(), load_requests, is_served);
        self.poll = Some(poll);
        self.polls_begun += 1;
        Some(requests)
    }

    /// The number of the poll in progress.
    pub(crate) fn poll_in_progress(&self) -> Option<u64> {
        self.poll.is_some().then_some(self.polls_begun)
    }

    /// Takes a role's response to the poll in progress. Returns whether that is complete now.
    pub(crate) fn on_status(&mut self, group: GroupId, response: &Response) -> bool {
        self.poll.as_mut().is_some_and(|poll| poll.on_response(group, response))
    }

    /// Updates the node's problems from the poll, and answers the scrapes. Returns the responses to the requests that
    /// have waited for it. A load report needs the locations of moved `accounts`.
    pub(crate) fn end_poll(&mut self, accounts: &AccountDirectory) -> Vec<(Origin, Response)> {
        let Some(StatusPoll { mut views, load_requests, .. }) = self.poll.take() else { return Vec::new() };
        self.erasure = erasure::step(&self.node, &views, self.erasure.as_ref());
        let serves = |view: &GroupView| view.leader.as_ref().is_some_and(|leader| leader.phase == LeaderPhase::Serving);
        self.led_groups = views.iter().filter(|(_, view)| serves(view)).map(|(group, _)| *group).collect();
        let health = self.health.sample(&self.node, &self.map_sync, self.erasure.clone());
        let map = self.node.identity.view.map();
        let now = self.node.clock.now();
        self.problems.update(now, self.node.identity.node, &map, &health, &views);
        if self.problems.take_new_damage() {
            self.node.log.scrub_now();
        }

        let mut responses = Vec::new();
        if !load_requests.is_empty() {
            let report = NodeReport {
                uptime: Span(now.0),
                groups: self.reporter.groups(&mut views, &self.node.registry, accounts),
                disk: self.reporter.disk(&views, health.space),
                supported_format: self.supported_format,
                is_disk_failing: self.problems.is_disk_failing(now),
            };
            for origin in load_requests {
                responses.push((origin, Response::Operator(OperatorAnswer::Load(report.clone()))));
            }
        }
        for origin in self.waiters.problems.drain(..) {
            let page = ProblemsPage { problems: self.problems.current() };
            responses.push((origin, Response::Operator(OperatorAnswer::Problems(page))));
        }
        self.publish_readiness(&map, &health, &views);
        self.publish_metrics(map, health, views);
        responses
    }

    /// Tells the HTTP API and the waiting probes whether the node can serve clients.
    fn publish_readiness(&mut self, map: &ClusterMap, health: &NodeHealth, views: &BTreeMap<GroupId, GroupView>) {
        let NodeEnvironment { identity, security, reachability, .. } = &self.node;
        let peers: Vec<_> = health.links.iter().map(|(peer, _is_up)| *peer).collect();
        let is_isolated =
            metrics::is_isolated(identity.node, map, &peers, &reachability.lost_for(ISOLATED_AFTER), views);
        reachability.is_isolated.store(is_isolated, Ordering::Relaxed);
        let is_cut_off = metrics::is_cut_off(identity.node, map, &peers, &self.problems.lasting());
        let refuses_users =
            security.as_ref().is_some_and(|security| !security.admits_users() || self.map_sync.is_access_outdated());
        self.is_cut_off.store(is_cut_off || (refuses_users && health.access_lag.is_some()), Ordering::Relaxed);
        for probe in self.waiters.scrapes.extract_if(.., |scrape| scrape.page == MonitoringPage::Ready) {
            probe.respond(match metrics::readiness(identity.node, map, views, &self.problems.current()) {
                Ok(()) if refuses_users => Err("not ready: waiting for the access list\n".to_owned()),
                Ok(()) if is_cut_off => Err("not ready: no group's majority is reachable\n".to_owned()),
                readiness => readiness.map(|()| "ready\n".to_owned()),
            });
        }
    }

    /// Answers the scrapes that are left after the probes.
    fn publish_metrics(&mut self, map: Arc<ClusterMap>, health: NodeHealth, groups: BTreeMap<GroupId, GroupView>) {
        if self.waiters.scrapes.is_empty() {
            return;
        }
        let NodeEnvironment { identity, clock, counters, log, registry, .. } = &self.node;
        let snapshot = MetricsSnapshot {
            node: identity.node,
            uptime: clock.now().0,
            counters: counters.described(),
            log: log.counters().into_iter().collect(),
            syncs: log.sync_times(),
            log_credit: log.credit(),
            snapshots: log.snapshots(),
            scrub: log.scrub_status(),
            actors: registry.status(),
            requests: self.traffic.latencies.totals(&metrics::LATENCY_BOUNDS),
            groups,
            map,
            health,
            problems: self.problems.lasting(),
            outcomes: self.traffic.outcomes.clone(),
        };
        let text = snapshot.into_text();
        for scrape in self.waiters.scrapes.drain(..) {
            scrape.respond(Ok(text.clone()));
        }
    }
}
