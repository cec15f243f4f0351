//! Fault injection, for tests of whole clusters: affects the frames that this node sends, and ends its process at a
//! given step.
//!
//! If the configuration does not allow it, the node has no [`Faults`], and a frame only costs the check for that.
//! Operators' requests and their responses always pass, so that faults can be ended.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use drachma_protocol::ids::NodeId;
use drachma_protocol::message::faults::{Failpoint, FailpointStep, FaultsCall, LinkFaults};
use drachma_protocol::rng::Rng;
use drachma_protocol::wire::frame::LIMIT_PEER;
use rustix::process::{Signal, getpid, kill_process};
use tokio::sync::watch;

use super::delay_line::{DelayLine, send_frame};
use super::writer::Outbox;

/// The current faults, shared by all threads of a node.
#[derive(Debug)]
pub(crate) struct Faults {
    calls: watch::Sender<FaultsCall>,
    // The configured delay of all links, in addition to their faults.
    link_delay: Duration,
}

impl Faults {
    pub(crate) fn new(link_delay: Duration) -> Faults {
        Faults { calls: watch::Sender::default(), link_delay }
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
    line: Rc<DelayLine>,
}

impl FaultInjector {
    /// An injector that delays at most `budget` bytes, and drops everything beyond.
    pub(crate) fn new(faults: Arc<Faults>, seed: u64, budget: usize) -> FaultInjector {
        let line = Rc::new(DelayLine::new(faults.link_delay));
        FaultInjector { faults, rng: RefCell::new(Rng::new(seed)), delayed_bytes: Rc::default(), budget, line }
    }

    /// Handles a frame for a node if there are faults or a delay for it; otherwise returns false, and the caller must
    /// send it.
    pub(crate) fn intercept(&self, to: NodeId, outbox: &Rc<Outbox>, encode: impl Fn(&mut Vec<u8>)) -> bool {
        let link = match self.faults.link_faults(to) {
            Some(link) => link,
            None if self.faults.link_delay.is_zero() => return false,
            None => LinkFaults::default(),
        };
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
                self.line.send(outbox, &frame);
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
        let line = self.line.clone();
        let mut calls = self.faults.calls.subscribe();
        delayed_bytes.set(delayed_bytes.get() + frame.len());
        actix_rt::spawn(async move {
            tokio::time::sleep(delay).await;
            let is_released = |call: &FaultsCall| !call.links.iter().any(|link| link.to == to && link.held);
            // If the node stops, the frame is dropped.
            if calls.wait_for(is_released).await.is_ok() {
                line.send(&outbox, &frame);
            }
            delayed_bytes.set(delayed_bytes.get() - frame.len());
        });
    }
}
