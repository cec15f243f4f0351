//! Restarts nodes one at a time while the cluster serves.
//!
//! The caller restarts the processes. For each step of the [`plan`], it calls [`prepare`], restarts the node, and calls
//! [`await_return`]. It must stop at the first error. Nothing is locked or stored, so a run may be repeated, but two
//! runs at once may stop two nodes of a group.

#[cfg(test)]
pub(crate) mod tests;
mod view;

use std::time::Duration;

use drachma_protocol::ids::{GroupId, NodeId};
use drachma_protocol::message::operator::{NoArguments, OperatorAnswer, OperatorCall};
use tokio::time::{Instant, sleep};

use crate::health::Health;
use crate::{Admin, Error, leader};
use view::RestartView;

/// The pause between two surveys doubles from the first to the longest. The first exceeds the usual interval of
/// heartbeats, which tell followers what is chosen.
const FIRST_PAUSE: Duration = Duration::from_millis(100);
const LONGEST_PAUSE: Duration = Duration::from_secs(1);
/// How long a new process must respond before the next node stops. Clients and other groups reconnect within half of
/// that; until then they could not follow a leadership to it.
const MIN_UPTIME: Duration = Duration::from_secs(1);
/// How long the old process may still respond, because a restart command may return before it has had its effect.
const OLD_PROCESS_TIMEOUT: Duration = Duration::from_secs(30);
/// Attempts to hand over a node's leaderships. Each failure may pause a group's writes until it times out.
const HANDOVER_ROUNDS: u32 = 3;

/// The restart of one node, as planned.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct RestartStep {
    pub node: NodeId,
    /// Its address, `host:port`.
    pub address: String,
    pub is_up: bool,
    /// The groups that have a replica on it, in any role; the placement group last.
    pub groups: Vec<GroupId>,
    pub leads: Vec<GroupId>,
    /// The groups that cannot serve without the node, even if all other nodes are up, such as a group with one replica.
    pub downtime: Vec<GroupId>,
    /// Why it could not stop right now. The text may come from nodes: escape it before you display it.
    pub obstacle: Option<String>,
}

/// Plans the restart of these nodes, or of all if none is named. Nodes that do not respond come first, then those with
/// a learner that cannot catch up, then the others by id.
///
/// # Errors
/// If a node does not exist; or if a group cannot serve without one of them, unless downtime is allowed.
pub async fn plan(admin: &Admin, nodes: &[NodeId], allow_downtime: bool) -> Result<Vec<RestartStep>, Error> {
    HealthPoller::begin(admin).await.view.plan(nodes, allow_downtime)
}

/// Waits until every group keeps a caught-up majority without the node, except for those with planned downtime. Then
/// hands over the node's leaderships, preferably to nodes that are already `restarted`, and returns these groups. The
/// node may stop right afterwards.
///
/// # Errors
/// If a group still needs the node after `wait`, or a leadership cannot be handed over.
pub async fn prepare(
    admin: &Admin,
    step: &RestartStep,
    restarted: &[NodeId],
    wait: Duration,
    mut on_wait: impl FnMut(&str),
) -> Result<Vec<GroupId>, Error> {
    let node = step.node;
    let started_at = Instant::now();
    let mut poller = HealthPoller::begin(admin).await;
    let mut handed_over = Vec::new();
    let mut rounds = 0;
    loop {
        if let Some(why) = poller.view.obstacle(node, &step.downtime) {
            if started_at.elapsed() >= wait {
                return Err(Error::NodeNeeded { node, why });
            }
            on_wait(&why);
        } else {
            let handovers = poller.view.handovers(node, &step.downtime, restarted);
            // Return only from a survey that shows nothing to hand over, so that the check above is never older than a
            // handover.
            let Some((first, _)) = handovers.first() else { return Ok(handed_over) };
            rounds += 1;
            if rounds > HANDOVER_ROUNDS {
                return Err(Error::NodeNeeded { node, why: format!("{first}: its leadership keeps returning") });
            }
            for (group, successor) in handovers {
                match leader::hand_over(admin, group, successor).await {
                    Ok(_) if !handed_over.contains(&group) => handed_over.push(group),
                    Err(error) if rounds == HANDOVER_ROUNDS => return Err(error),
                    _ => {}
                }
            }
        }
        poller.next(admin).await;
    }
}

/// Waits until a process of the node responds that has started after `since`, and all its replicas have caught up and
/// vote again. Learners are not waited for.
///
/// # Errors
/// If the old process keeps responding, or the node is not back after `wait`.
pub async fn await_return(
    admin: &Admin,
    node: NodeId,
    since: Instant,
    wait: Duration,
    mut on_wait: impl FnMut(&str),
) -> Result<(), Error> {
    let started_at = Instant::now();
    let mut poller = HealthPoller::begin(admin).await;
    let mut process = Process::Silent;
    loop {
        // Before the request, so that a slow response cannot make an old process look new.
        let passed = since.elapsed();
        let uptime = match admin.ask(node, GroupId::NONE, OperatorCall::NodeStatus(NoArguments {})).await {
            Ok(OperatorAnswer::NodeStatus(status)) => Some(Duration::from_micros(status.uptime)),
            _ => None,
        };
        process = process.next(uptime, passed);
        let why = match process {
            Process::Silent => "it does not respond".to_owned(),
            Process::Old if started_at.elapsed() >= wait.min(OLD_PROCESS_TIMEOUT) => {
                return Err(Error::NotRestarted(node));
            }
            Process::Old => "its old process still responds".to_owned(),
            Process::New { first, last } if last - first < MIN_UPTIME => "it has only just started".to_owned(),
            Process::New { .. } => match poller.view.not_back_reason(node) {
                Some(why) => why,
                None => return Ok(()),
            },
        };
        if started_at.elapsed() >= wait {
            return Err(Error::NotBack { node, why });
        }
        on_wait(&why);
        poller.next(admin).await;
    }
}

/// The process that responds for a node. It is recognised by its uptime rather than its id, because in a container
/// every node is process 1.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
enum Process {
    Silent,
    Old,
    /// With its uptimes at the first and the last response of an unbroken series.
    New {
        first: Duration,
        last: Duration,
    },
}

impl Process {
    /// The state after a request for the uptime, which was sent when `passed` had passed since the restart began.
    fn next(self, uptime: Option<Duration>, passed: Duration) -> Process {
        match (uptime, self) {
            (None, _) => Process::Silent,
            (Some(uptime), Process::New { first, last }) if uptime >= last => Process::New { first, last: uptime },
            (Some(uptime), _) if uptime <= passed => Process::New { first: uptime, last: uptime },
            (Some(_), _) => Process::Old,
        }
    }
}

struct HealthPoller {
    view: RestartView,
    pause: Duration,
}

impl HealthPoller {
    /// Takes two surveys, because one cannot tell which replicas keep up.
    async fn begin(admin: &Admin) -> HealthPoller {
        let mut poller = HealthPoller { view: RestartView::new(survey(admin).await), pause: FIRST_PAUSE };
        poller.next(admin).await;
        poller
    }

    async fn next(&mut self, admin: &Admin) {
        sleep(self.pause).await;
        self.pause = (self.pause * 2).min(LONGEST_PAUSE);
        self.view.advance(survey(admin).await);
    }
}

async fn survey(admin: &Admin) -> Health {
    // Members may change meanwhile, and a node may return at another address.
    admin.client.refresh_map(admin.timeout).await;
    Health::take(admin).await
}
