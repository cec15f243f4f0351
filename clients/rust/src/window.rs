//! Flow control: limits the large batches in flight to a group.
//!
//! Batches beyond a group's capacity would only wait there, until all of them are too late although every node is busy.
//! So the window follows the duration of batches, similar to TCP: it starts small and doubles while they are fast. A
//! slow one shrinks the window, which then grows slowly (Jacobson, "Congestion Avoidance and Control", 1988; using
//! delay instead of loss as the signal: Brakmo and Peterson, "TCP Vegas", 1995).
//!
//! A batch reserves its capacity once, before any part of it is sent, and keeps it until its end or an outage,
//! regardless of retries. So no batch waits for capacity while holding some. If a batch has waited so long that no time
//! is left for a response, it yields its capacity to the next one. Otherwise, once the queue was longer than the
//! deadlines, every batch would be sent too late.

use std::collections::HashMap;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use drachma_protocol::ids::GroupId;
use drachma_protocol::message::command::CommandKind;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::{Instant, sleep_until};

use crate::race::within;

/// Maximum window in bytes.
const MAX_WINDOW: usize = 64 * 1024 * 1024;
/// Initial window: four batches of 8,190 transfers.
const INITIAL_WINDOW: usize = 1310 * 1024;
/// Minimum window: one and a half such batches. A larger batch takes all of it.
const MIN_WINDOW: usize = 512 * 1024;
/// A batch is slow if it takes this much longer than twice the fastest.
const SLOW_MARGIN: Duration = Duration::from_millis(300);

/// The windows of each group, by the kind of commands: transfers across groups take longer than those within one.
#[derive(Default)]
pub(crate) struct SendWindows(Mutex<HashMap<(GroupId, CommandKind), Arc<SendWindow>>>);

impl SendWindows {
    pub(crate) fn of(&self, group: GroupId, kind: CommandKind) -> Arc<SendWindow> {
        // No panic can leave the state inconsistent, so a poisoned lock is still usable.
        let mut windows = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        Arc::clone(windows.entry((group, kind)).or_insert_with(|| Arc::new(SendWindow::new())))
    }
}

/// The window of one group.
pub(crate) struct SendWindow {
    capacity: Arc<Semaphore>,
    size: AtomicUsize,
    /// Duration of the fastest batch and of the last one, in microseconds.
    fastest: AtomicU64,
    last: AtomicU64,
    was_narrowed: AtomicBool,
}

/// A batch's share of the window, until it is dropped.
pub(crate) struct WindowPermit {
    permit: OwnedSemaphorePermit,
    since: Instant,
}

impl SendWindow {
    fn new() -> SendWindow {
        SendWindow {
            capacity: Arc::new(Semaphore::new(INITIAL_WINDOW)),
            size: AtomicUsize::new(INITIAL_WINDOW),
            fastest: AtomicU64::new(u64::MAX),
            last: AtomicU64::new(0),
            was_narrowed: AtomicBool::new(false),
        }
    }

    /// Waits until there is capacity for a batch of `bytes` bytes; returns `None`, at the deadline at the latest, if no
    /// time is left for it.
    pub(crate) async fn acquire(&self, bytes: usize, deadline: Option<Instant>) -> Option<WindowPermit> {
        let cost = u32::try_from(bytes.min(MIN_WINDOW)).expect("a window has less than 4 GiB");
        if let Ok(permit) = Arc::clone(&self.capacity).try_acquire_many_owned(cost) {
            return Some(WindowPermit { permit, since: Instant::now() });
        }
        let permit = within(deadline, Arc::clone(&self.capacity).acquire_many_owned(cost)).await?.ok()?;
        let since = Instant::now();
        let time_needed = Duration::from_micros(self.last.load(Ordering::Relaxed)) * 2;
        if let Some(deadline) = deadline.filter(|deadline| since + time_needed > *deadline) {
            drop(permit);
            sleep_until(deadline).await;
            return None;
        }
        Some(WindowPermit { permit, since })
    }

    /// Records the end of a batch, with or without a response.
    pub(crate) fn release(&self, reserved: WindowPermit) {
        let took = reserved.since.elapsed();
        self.adjust(reserved, took);
    }

    /// Shrinks the window after a slow batch, and grows it after a fast one.
    fn adjust(&self, mut reserved: WindowPermit, took: Duration) {
        let micros = u64::try_from(took.as_micros()).unwrap_or(u64::MAX);
        let fastest = self.fastest.fetch_min(micros, Ordering::Relaxed).min(micros);
        self.last.store(micros, Ordering::Relaxed);
        if took > Duration::from_micros(fastest) * 2 + SLOW_MARGIN {
            self.was_narrowed.store(true, Ordering::Relaxed);
            let half = reserved.permit.num_permits() / 2;
            if self.try_resize(|size| size.checked_sub(half).filter(|size| *size >= MIN_WINDOW)) {
                reserved.permit.split(half).expect("a half of it").forget();
            }
        } else {
            let divisor = if self.was_narrowed.load(Ordering::Relaxed) { 8 } else { 1 };
            let more = reserved.permit.num_permits() / divisor;
            if self.try_resize(|size| size.checked_add(more).filter(|size| *size <= MAX_WINDOW)) {
                self.capacity.add_permits(more);
            }
        }
    }

    fn try_resize(&self, to: impl Fn(usize) -> Option<usize>) -> bool {
        self.size.try_update(Ordering::Relaxed, Ordering::Relaxed, to).is_ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const BATCH: usize = 300_000;

    fn size(window: &SendWindow) -> usize {
        assert_eq!(window.capacity.available_permits(), window.size.load(Ordering::Relaxed), "the window is empty");
        window.size.load(Ordering::Relaxed)
    }

    async fn run_batches(window: &SendWindow, batches: usize, took: Duration) {
        for _ in 0..batches {
            let permit = window.acquire(BATCH, None).await.expect("enough time is left");
            window.adjust(permit, took);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn the_window_grows_with_fast_batches_and_shrinks_with_slow_ones_within_its_bounds() {
        let window = SendWindow::new();
        run_batches(&window, 7, Duration::from_millis(20)).await;
        assert_eq!(size(&window), INITIAL_WINDOW + 7 * BATCH);
        // A batch is slow above 2 * 20 + 300 = 340 ms. After a slow one, each fast one adds an eighth of its size.
        run_batches(&window, 1, Duration::from_millis(341)).await;
        assert_eq!(size(&window), INITIAL_WINDOW + 7 * BATCH - BATCH / 2);
        run_batches(&window, 8, Duration::from_millis(340)).await;
        assert_eq!(size(&window), INITIAL_WINDOW + 8 * BATCH - BATCH / 2);
        run_batches(&window, 1000, Duration::from_secs(1)).await;
        assert!((MIN_WINDOW..MIN_WINDOW + BATCH).contains(&size(&window)));
        run_batches(&window, 10_000, Duration::from_millis(20)).await;
        assert!((MAX_WINDOW - BATCH..=MAX_WINDOW).contains(&size(&window)));
    }

    #[tokio::test(start_paused = true)]
    async fn a_batch_without_time_left_yields_its_capacity_to_the_next() {
        let window = Arc::new(SendWindow::new());
        run_batches(&window, 1, Duration::from_secs(3600)).await;
        let size = size(&window);
        let all: Vec<WindowPermit> = {
            let mut all = Vec::new();
            while let Ok(permit) = Arc::clone(&window.capacity).try_acquire_many_owned(1000) {
                all.push(WindowPermit { permit, since: Instant::now() });
            }
            all
        };
        let enter = |deadline| {
            let window = Arc::clone(&window);
            tokio::spawn(async move { window.acquire(BATCH, deadline).await.is_some() })
        };
        // Both wait until there is capacity. The first one then has less time than a response takes.
        let late = enter(Some(Instant::now() + Duration::from_millis(100)));
        tokio::task::yield_now().await;
        let patient = enter(None);
        tokio::task::yield_now().await;
        drop(all);
        assert_eq!((late.await.ok(), patient.await.ok()), (Some(false), Some(true)));
        assert_eq!(window.capacity.available_permits(), size);
    }
}
