//! Drives a [`Reporter`] over the network.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, SystemTime};

use drachma_protocol::ids::{GroupId, NodeId};
use drachma_protocol::message::client::{Call, RefusalReason, Response};
use drachma_protocol::message::report::{ReportAnswer, ReportCall};
use drachma_protocol::stream::report::{
    ReportError, ReportSums, Reporter, ReporterRequest, ReporterStep, SortedAccounts, SortedRequest, SumsRequest,
};
use drachma_protocol::time::Date;
use drachma_protocol::wire::codec::Nothing;
use tokio::time::Instant;

use crate::all_groups::refresh_from_all_leaders;
use crate::backoff::Backoff;
use crate::batch::join_all;
use crate::moves::GroupError;
use crate::race::within;
use crate::route::Route;
use crate::{Client, Inner, Status, cut, replicas, request, single};

/// How long a replica may lag before the next one is asked. Switching is costly: the next replica has to load the
/// ledger's account names, and may be the leader.
const LAG_TIMEOUT: Duration = Duration::from_millis(200);

/// Why a report or a sorted page has no result.
#[derive(Clone, Copy, Debug, Eq, PartialEq, thiserror::Error)]
pub enum ReportFailure {
    /// `Denied`; or `Unavailable` or `Unknown` if a group has not responded in time, keeps a transaction in doubt, or
    /// has a hole in the history of all its replicas.
    #[error("no result ({})", .0.name())]
    Status(Status),
    /// Repeating the request would not help.
    #[error(transparent)]
    Report(#[from] ReportError),
}

impl Client {
    /// The sums of a ledger's accounts by line, at one cut, which includes everything that was acknowledged before the
    /// call. It needs a reader of the ledger. [`Books::report`](crate::books::Books::report) adds labels, decimals and
    /// signs.
    ///
    /// It reads all accounts and the postings since the period's start, on read-only members if there are any. So give
    /// it a long deadline. A move makes it begin again. Dropping the call ends the work.
    ///
    /// # Errors
    /// See [`ReportFailure`].
    pub async fn report(&self, request: &SumsRequest, deadline: Option<Duration>) -> Result<ReportSums, ReportFailure> {
        let reporter = Reporter::sums(self.inner.router.map().map.owners.len(), request.clone(), today());
        match drive(&self.inner, reporter, self.until(deadline)).await? {
            ReporterStep::Summed(summed) => Ok(summed),
            _ => Err(ReportError::Protocol.into()),
        }
    }

    /// How far a running [report](Client::report) is in its pass over the postings, from 0 to 1. It is meant for a
    /// progress bar: if this client and its clones run several, it is that of any one.
    pub fn report_progress(&self) -> Option<f64> {
        *self.inner.report_progress.borrow()
    }

    /// A page of a ledger's named accounts, sorted by name. It takes one pass over all names, and needs a reader of the
    /// ledger.
    ///
    /// # Errors
    /// See [`ReportFailure`].
    pub async fn sorted(
        &self,
        request: &SortedRequest,
        deadline: Option<Duration>,
    ) -> Result<SortedAccounts, ReportFailure> {
        let reporter = Reporter::sorted(self.inner.router.map().map.owners.len(), request.clone());
        match drive(&self.inner, reporter, self.until(deadline)).await? {
            ReporterStep::Sorted(sorted) => Ok(sorted),
            _ => Err(ReportError::Protocol.into()),
        }
    }
}

/// The date by this machine's clock.
pub(crate) fn today() -> Date {
    Date(SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_micros() as u64)
}

async fn drive(inner: &Inner, mut reporter: Reporter, until: Option<Instant>) -> Result<ReporterStep, ReportFailure> {
    let mut backoff = Backoff::for_moves();
    let mut replicas = BTreeMap::<GroupId, NodeId>::new();
    loop {
        let route = inner.router.route([]);
        let groups: Vec<_> = route.shards().owners.iter().copied().collect::<BTreeSet<_>>().into_iter().collect();
        let mut step = reporter.begin(&groups);
        while step != ReporterStep::Remap {
            let ReporterStep::Ask(questions) = step else { return Ok(step) };
            if has_passed(until) {
                return Err(ReportFailure::Status(Status::Unknown));
            }
            let requests = questions
                .iter()
                .map(|(group, question)| ask(inner, &route, *group, replicas.get(group).copied(), question, until));
            let mut answers = Vec::new();
            let found = join_all(requests.collect::<Vec<_>>()).await;
            for ((group, _), found) in questions.iter().zip(found) {
                let (answer, node) = found?.unzip();
                replicas.extend(node.flatten().map(|node| (*group, node)));
                answers.push(answer);
            }
            step = reporter.on_answers(answers)?;
            inner.report_progress.send_replace(reporter.progress());
        }
        single::pause(&mut backoff, until).await;
        refresh_from_all_leaders(inner, until).await.map_err(ReportFailure::Status)?;
    }
}

fn has_passed(until: Option<Instant>) -> bool {
    until.is_some_and(|until| until <= Instant::now())
}

/// A group's response, and the replica to ask next time; `None` if something has moved.
type GroupResponse = Result<Option<(Response, Option<NodeId>)>, ReportFailure>;

async fn ask(
    inner: &Inner,
    route: &Route,
    group: GroupId,
    last: Option<NodeId>,
    question: &ReporterRequest,
    until: Option<Instant>,
) -> GroupResponse {
    match question {
        ReporterRequest::Replica(call) => ask_any_replica(inner, route, group, last, call, until).await,
        ReporterRequest::Leader(question) => match cut::ask(inner, route, group, question.clone(), Some, until).await {
            Ok(answer) => Ok(Some((Response::Cut(answer), None))),
            Err(GroupError::Moved(_)) => Ok(None),
            Err(GroupError::Failed(status)) => Err(ReportFailure::Status(status)),
        },
    }
}

/// The replicas of a group, in this order: the one that has answered last, the read-only members, the followers, and
/// the leader. Ties are broken by id, so that all clients choose the same replica, and only that one caches the account
/// names.
fn replica_order(inner: &Inner, group: GroupId, last: Option<NodeId>) -> Vec<NodeId> {
    let mut nodes = inner.router.readers(group);
    let voters = inner.router.nodes(group);
    let leader = inner.router.next_node(group, |_| false);
    nodes.sort_by_key(|node| (voters.contains(node), Some(*node) == leader, *node));
    inner.router.sort_responsive_first(&mut nodes);
    nodes.sort_by_key(|node| Some(*node) != last);
    nodes
}

/// Asks the replicas of a group one after the other, until the deadline.
async fn ask_any_replica(
    inner: &Inner,
    route: &Route,
    group: GroupId,
    last: Option<NodeId>,
    call: &ReportCall,
    until: Option<Instant>,
) -> GroupResponse {
    let mut backoff = Backoff::for_requests();
    loop {
        let nodes = replica_order(inner, group, last);
        let mut lacks_memory = false;
        let mut may_catch_up = false;
        for node in &nodes {
            match ask_replica(inner, (group, *node), call, until).await {
                Some(Response::Report(ReportAnswer::NoMemory(_))) => lacks_memory = true,
                Some(Response::Refused(refused)) => match refused.why {
                    RefusalReason::Moved => return Ok(None),
                    RefusalReason::Denied => return Err(ReportFailure::Status(Status::Denied)),
                    RefusalReason::Malformed => return Err(ReportError::Protocol.into()),
                    _ => may_catch_up = true,
                },
                Some(answer) => return Ok(Some((answer, Some(*node)))),
                None => {}
            }
        }
        if lacks_memory && !may_catch_up {
            return Ok(Some((Response::Report(ReportAnswer::NoMemory(Nothing {})), None)));
        }
        if has_passed(until) {
            return Err(ReportFailure::Status(request::status(&inner.router, [&group])));
        }
        if inner.router.take_probe_turn() {
            within(until, inner.router.probe_map(group)).await;
        }
        if inner.router.has_lost(&BTreeSet::from([group]), route.routed.routed_at) || inner.router.is_closed(group) {
            return Ok(None);
        }
        single::pause(&mut backoff, until).await;
    }
}

/// Asks one replica, and waits a little if it lags; `None` if it does not respond.
async fn ask_replica(
    inner: &Inner,
    at: (GroupId, NodeId),
    call: &ReportCall,
    until: Option<Instant>,
) -> Option<Response> {
    let mut backoff = Backoff::for_requests();
    let end = Instant::now() + LAG_TIMEOUT;
    loop {
        let response = replicas::ask_node(inner, at, |_| Call::Report(call.clone()), until).await?;
        let lags = matches!(&response, Response::Refused(refused) if refused.why == RefusalReason::Lagging);
        if !lags || has_passed(Some(end)) || has_passed(until) {
            return Some(response);
        }
        single::pause(&mut backoff, until).await;
    }
}
