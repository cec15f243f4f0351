//! Delays every frame by the same time and keeps their order, as a long cable does. For measurements only.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::rc::Rc;
use std::time::{Duration, Instant};

use drachma_protocol::wire::frame::LIMIT_PEER;

use super::writer::Outbox;

/// Maximum size in bytes of one thread's delayed frames: more than the windows of two groups with six followers each.
/// Further frames are dropped, as on a full link.
const DELAYED_BYTES: usize = 64 * 1024 * 1024;

/// The frames of one thread's links that are not due yet.
pub(super) struct DelayLine {
    delay: Duration,
    // A task sends these for as long as there are any.
    frames: RefCell<VecDeque<DelayedFrame>>,
    bytes: Cell<usize>,
}

struct DelayedFrame {
    due: Instant,
    outbox: Rc<Outbox>,
    bytes: Vec<u8>,
}

impl DelayLine {
    pub(super) fn new(delay: Duration) -> DelayLine {
        DelayLine { delay, frames: RefCell::default(), bytes: Cell::new(0) }
    }

    /// Sends a frame after the delay, or at once if that is zero.
    pub(super) fn send(self: &Rc<Self>, outbox: &Rc<Outbox>, frame: &[u8]) {
        if self.delay.is_zero() {
            return send_frame(outbox, frame);
        }
        if self.bytes.get() + frame.len() > DELAYED_BYTES {
            return;
        }
        self.bytes.set(self.bytes.get() + frame.len());
        let due = Instant::now() + self.delay;
        let mut frames = self.frames.borrow_mut();
        frames.push_back(DelayedFrame { due, outbox: outbox.clone(), bytes: frame.to_vec() });
        if frames.len() == 1 {
            actix_rt::spawn(self.clone().drain());
        }
    }

    async fn drain(self: Rc<Self>) {
        while let Some(due) = self.send_due() {
            // Tokio's timer is about a millisecond late, which would turn a round trip of 10 ms into one of 12.
            let sleep = move || std::thread::sleep(due.saturating_duration_since(Instant::now()));
            if tokio::task::spawn_blocking(sleep).await.is_err() {
                return; // The node stops.
            }
        }
    }

    /// Sends the frames that are due, and returns when the next one is.
    fn send_due(&self) -> Option<Instant> {
        let mut frames = self.frames.borrow_mut();
        while let Some(frame) = frames.pop_front_if(|frame| frame.due <= Instant::now()) {
            self.bytes.set(self.bytes.get() - frame.bytes.len());
            send_frame(&frame.outbox, &frame.bytes);
        }
        frames.front().map(|frame| frame.due)
    }
}

/// Writes a frame now, unless its link is down.
pub(super) fn send_frame(outbox: &Outbox, frame: &[u8]) {
    if outbox.is_attached() {
        outbox.append(LIMIT_PEER, |out| out.extend_from_slice(frame));
        outbox.flush();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn delayed_frames_are_bounded() {
        actix_rt::System::new().block_on(async {
            let line = Rc::new(DelayLine::new(Duration::from_millis(1)));
            let outbox = Rc::new(Outbox::new(0));
            let frame = vec![0; DELAYED_BYTES / 16];
            for _ in 0..17 {
                line.send(&outbox, &frame);
            }
            assert_eq!(line.frames.borrow().len(), 16);
            line.clone().drain().await;
            assert_eq!(line.bytes.get(), 0, "there is room again");
        });
    }
}
