//! Fault injection, for tests of whole clusters: affects the frames that this node sends, and ends its process at a
//! given step.
//!
//! If the configuration does not allow it, the node has no [`Faults`], and a frame only costs the check for that.
//! Operators' requests and their responses always pass, so that faults can be ended.

use std::collections::BTreeMap;
use std::num::NonZeroU64;
use std::sync::Mutex;
use std::time::{Duration, Instant};

use drachma_protocol::ids::NodeId;
use drachma_protocol::message::faults::{Failpoint, FailpointStep, FaultsCall, LinkFaults};
use rustix::process::{Signal, getpid, kill_process};
use tokio::sync::watch;

use crate::process::clock::duration;
use crate::process::locked;

/// The longest latency or sync time that a node injects. One that has begun outlasts the end of its fault.
pub(crate) const MAX_DELAY: Duration = Duration::from_secs(10);

/// The current faults, shared by all threads of a node.
#[derive(Debug)]
pub(crate) struct Faults {
    pub(super) calls: watch::Sender<FaultsCall>,
    // The configured delay of all links, in addition to their faults.
    link_delay: Duration,
    // Until when each link with a limited bandwidth is busy.
    busy_until: Mutex<BTreeMap<NodeId, Instant>>,
}

impl Faults {
    pub(crate) fn new(link_delay: Duration) -> Faults {
        Faults { calls: watch::Sender::default(), link_delay, busy_until: Mutex::default() }
    }

    pub(crate) fn set(&self, call: FaultsCall) {
        self.calls.send_replace(call);
    }

    pub(crate) fn drops_requests(&self) -> bool {
        self.calls.borrow().requests_lost
    }

    pub(crate) fn drops_responses(&self) -> bool {
        self.calls.borrow().answers_lost
    }

    /// Whether to drop all frames to a node.
    pub(crate) fn is_cut(&self, to: NodeId) -> bool {
        self.link_faults(to).is_some_and(|link| link.cut)
    }

    /// The steady delay of all bytes to a node.
    pub(super) fn latency(&self, to: NodeId) -> Duration {
        self.link_delay + self.link_faults(to).map_or(Duration::ZERO, |link| duration(link.latency).min(MAX_DELAY))
    }

    /// The bytes per second to a node, if they are limited.
    pub(super) fn bandwidth(&self, to: NodeId) -> Option<NonZeroU64> {
        NonZeroU64::new(self.link_faults(to)?.bandwidth)
    }

    /// Takes the link to a node for `time`, as soon after `ready` as it is free. Returns when that time ends.
    pub(super) fn occupy(&self, to: NodeId, ready: Instant, time: Duration) -> Instant {
        let mut links = locked(&self.busy_until);
        let busy_until = links.entry(to).or_insert(ready);
        *busy_until = ready.max(*busy_until) + time;
        *busy_until
    }

    pub(super) fn link_faults(&self, to: NodeId) -> Option<LinkFaults> {
        self.calls.borrow().links.iter().find(|link| link.to == to).copied()
    }

    /// Takes the failpoint, if it is set for this step.
    pub(crate) fn take_failpoint(&self, step: FailpointStep) -> Option<Failpoint> {
        let is_here = |call: &FaultsCall| call.trap.is_some_and(|failpoint| failpoint.step == step);
        if !is_here(&self.calls.borrow()) {
            return None;
        }
        let mut failpoint = None;
        // Another thread may be at the same step.
        self.calls.send_if_modified(|call| {
            failpoint = if is_here(call) { call.trap.take() } else { None };
            failpoint.is_some()
        });
        failpoint
    }
}

/// Ends this process, or suspends it until it is resumed.
pub(crate) fn trigger_failpoint(failpoint: Failpoint) {
    tracing::warn!(trap = ?failpoint, "reached a failpoint");
    crate::process::logging::flush();
    if let Err(error) = kill_process(getpid(), if failpoint.pause { Signal::STOP } else { Signal::KILL }) {
        tracing::error!(%error, "the failpoint did not work");
    }
}
