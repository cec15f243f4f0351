//! Drops, doubles, delays and holds single frames, as the injected [`Faults`] demand.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use drachma_protocol::ids::NodeId;
use drachma_protocol::message::faults::FaultsCall;
use drachma_protocol::rng::Rng;
use drachma_protocol::wire::frame::LIMIT_PEER;

use super::faults::Faults;
use super::writer::Outbox;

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
