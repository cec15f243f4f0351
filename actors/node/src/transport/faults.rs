//! Fault injection, for tests of whole clusters: affects the frames that this node sends, and ends its process at a
//! given step.
//!
//! If the configuration does not allow it, the node has no [`Faults`], and a frame only costs the check for that.
//! Operators' requests and their responses always pass, so that faults can be ended.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::num::NonZeroU64;
use std::rc::Rc;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use drachma_protocol::ids::NodeId;
use drachma_protocol::message::faults::{Failpoint, FailpointStep, FaultsCall, LinkFaults};
use drachma_protocol::rng::Rng;
use drachma_protocol::wire::frame::LIMIT_PEER;
use rustix::process::{Signal, getpid, kill_process};
use tokio::sync::watch;

use super::writer::Outbox;
use crate::process::clock::duration;
use crate::process::locked;

/// The longest latency or sync time that a node injects. One that has begun outlasts the end of its fault.
pub(crate) const MAX_DELAY: Duration = Duration::from_secs(10);

/// The current faults, shared by all threads of a node.
#[derive(Debug)]
pub(crate) struct Faults {
    calls: watch::Sender<FaultsCall>,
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

    fn link_faults(&self, to: NodeId) -> Option<LinkFaults> {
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

/// Applies the faults to the frames of one thread's links.
pub(crate) struct FaultInjector {
    pub(crate) faults: Arc<Faults>,
    rng: RefCell<Rng>,
    // The size of delayed frames in bytes, and its maximum.
    delayed_bytes: Rc<Cell<usize>>,
    budget: usize,
}

impl FaultInjector {
    /// An injector that delays at most `budget` bytes, and drops everything beyond.
    pub(crate) fn new(faults: Arc<Faults>, seed: u64, budget: usize) -> FaultInjector {
        FaultInjector { faults, rng: RefCell::new(Rng::new(seed)), delayed_bytes: Rc::default(), budget }
    }

    /// Handles a frame for a node if there are faults for it; otherwise returns false, and the caller must send it.
    /// Latency and bandwidth apply later, in the outbox.
    pub(crate) fn intercept(&self, to: NodeId, outbox: &Rc<Outbox>, encode: impl Fn(&mut Vec<u8>)) -> bool {
        let Some(link) = self.faults.link_faults(to) else { return false };
        let mut frame = Vec::new();
        encode(&mut frame);
        if frame.len() > LIMIT_PEER {
            return false;
        }
        let mut rng = self.rng.borrow_mut();
        let mut happens = |per_mille: u32| rng.below(1_000) < u64::from(per_mille);
        if link.cut || happens(link.lost) {
            return true;
        }
        let copies = 1 + u32::from(happens(link.doubled));
        let corrupted = happens(link.corrupted);
        let broken = happens(link.broken);
        if corrupted {
            let index = rng.below(frame.len() as u64) as usize;
            frame[index] ^= 1 << rng.below(8);
        }
        if broken {
            frame.truncate(rng.below(frame.len() as u64) as usize);
            send_frame(outbox, &frame);
            outbox.abort();
            return true;
        }
        for _ in 0..copies {
            if !link.held && link.delay.0 == 0 {
                send_frame(outbox, &frame);
            } else if self.delayed_bytes.get() + frame.len() <= self.budget {
                let delay = Duration::from_micros(rng.below(link.delay.0.saturating_mul(2).max(1)));
                self.send_later(to, delay, outbox, frame.clone());
            }
        }
        true
    }

    /// Sends a frame after its delay, and not while frames are held.
    fn send_later(&self, to: NodeId, delay: Duration, outbox: &Rc<Outbox>, frame: Vec<u8>) {
        let outbox = outbox.clone();
        let delayed_bytes = self.delayed_bytes.clone();
        let mut calls = self.faults.calls.subscribe();
        delayed_bytes.set(delayed_bytes.get() + frame.len());
        actix_rt::spawn(async move {
            tokio::time::sleep(delay).await;
            let is_released = |call: &FaultsCall| !call.links.iter().any(|link| link.to == to && link.held);
            // If the node stops, the frame is dropped.
            if calls.wait_for(is_released).await.is_ok() {
                send_frame(&outbox, &frame);
            }
            delayed_bytes.set(delayed_bytes.get() - frame.len());
        });
    }
}

/// Writes a frame now, unless its link is down.
fn send_frame(outbox: &Outbox, frame: &[u8]) {
    if outbox.is_attached() {
        outbox.append(LIMIT_PEER, |out| out.extend_from_slice(frame));
        outbox.flush();
    }
}
