//! Flow control: limits the large batches in flight to a group.
//!
//! Batches beyond a group's capacity would only wait there, until all of them are too late although every node is busy.
//! So the window follows the duration of batches, similar to TCP: it starts small and doubles while they are fast. A
//! slow one shrinks the window, which then grows slowly (Jacobson, "Congestion Avoidance and Control", 1988; using
//! delay instead of loss as the signal: Brakmo and Peterson, "TCP Vegas", 1995).
//!
//! A batch reserves its capacity once, before any part of it is sent, and keeps it until the end, regardless of
//! retries. So no batch waits for capacity while holding some. If a batch has waited so long that no time is left for a
//! response, it yields its capacity to the next one. Otherwise, once the queue was longer than the deadlines, every
//! batch would be sent too late.

use std::collections::HashMap;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use drachma_types::ids::GroupId;
use drachma_types::message::command::CommandKind;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::{Instant, sleep_until};

use crate::race::within;

/// Maximum window in bytes.
const MOST: usize = 64 * 1024 * 1024;
/// Initial window: four batches of 8,190 transfers.
const FIRST: usize = 1310 * 1024;
/// Minimum window: one and a half such batches. A larger batch takes all of it.
const LEAST: usize = 512 * 1024;
/// A batch is slow if it takes this much longer than twice the fastest.
const SLOW: Duration = Duration::from_millis(300);

/// The windows of each group, by the kind of commands: transfers across groups take longer than those within one.
#[derive(Default)]
pub(crate) struct Windows(Mutex<HashMap<(GroupId, CommandKind), Arc<Window>>>);

impl Windows {
    pub(crate) fn of(&self, group: GroupId, kind: CommandKind) -> Arc<Window> {
        // No panic can leave the state inconsistent, so a poisoned lock is still usable.
        let mut windows = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        Arc::clone(windows.entry((group, kind)).or_insert_with(|| Arc::new(Window::new())))
    }
}

/// The window of one group.
pub(crate) struct Window {
    room: Arc<Semaphore>,
    size: AtomicUsize,
    /// Duration of the fastest batch and of the last one, in microseconds.
    quickest: AtomicU64,
    last: AtomicU64,
    was_narrowed: AtomicBool,
}

/// A batch's share of the window, until it is dropped.
pub(crate) struct Room {
    permit: OwnedSemaphorePermit,
    since: Instant,
}

impl Window {
    fn new() -> Window {
        Window {
            room: Arc::new(Semaphore::new(FIRST)),
            size: AtomicUsize::new(FIRST),
            quickest: AtomicU64::new(u64::MAX),
            last: AtomicU64::new(0),
            was_narrowed: AtomicBool::new(false),
        }
    }

    /// Waits until there is capacity for a batch of `bytes` bytes; returns `None`, at the deadline at the latest, if no
    /// time is left for it.
    pub(crate) async fn enter(&self, bytes: usize, deadline: Option<Instant>) -> Option<Room> {
        let cost = u32::try_from(bytes.min(LEAST)).expect("a window has less than 4 GiB");
        if let Ok(permit) = Arc::clone(&self.room).try_acquire_many_owned(cost) {
            return Some(Room { permit, since: Instant::now() });
        }
        let permit = within(deadline, Arc::clone(&self.room).acquire_many_owned(cost)).await?.ok()?;
        let since = Instant::now();
        let takes = Duration::from_micros(self.last.load(Ordering::Relaxed)) * 2;
        if let Some(deadline) = deadline.filter(|deadline| since + takes > *deadline) {
            drop(permit);
            sleep_until(deadline).await;
            return None;
        }
        Some(Room { permit, since })
    }

    /// Records the end of a batch, with or without a response.
    pub(crate) fn leave(&self, reserved: Room) {
        let took = reserved.since.elapsed();
        self.took(reserved, took);
    }

    /// Shrinks the window after a slow batch, and grows it after a fast one.
    fn took(&self, mut reserved: Room, took: Duration) {
        let micros = u64::try_from(took.as_micros()).unwrap_or(u64::MAX);
        let quickest = self.quickest.fetch_min(micros, Ordering::Relaxed).min(micros);
        self.last.store(micros, Ordering::Relaxed);
        if took > Duration::from_micros(quickest) * 2 + SLOW {
            self.was_narrowed.store(true, Ordering::Relaxed);
            let half = reserved.permit.num_permits() / 2;
            if self.change(|size| size.checked_sub(half).filter(|size| *size >= LEAST)) {
                reserved.permit.split(half).expect("a half of it").forget();
            }
        } else {
            let divisor = if self.was_narrowed.load(Ordering::Relaxed) { 8 } else { 1 };
            let more = reserved.permit.num_permits() / divisor;
            if self.change(|size| size.checked_add(more).filter(|size| *size <= MOST)) {
                self.room.add_permits(more);
            }
        }
    }

    fn change(&self, to: impl Fn(usize) -> Option<usize>) -> bool {
        self.size.fetch_update(Ordering::Relaxed, Ordering::Relaxed, to).is_ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const BATCH: usize = 300_000;

    fn size(window: &Window) -> usize {
        assert_eq!(window.room.available_permits(), window.size.load(Ordering::Relaxed), "the window is empty");
        window.size.load(Ordering::Relaxed)
    }

    async fn carry_out(window: &Window, batches: usize, took: Duration) {
        for _ in 0..batches {
            let permit = window.enter(BATCH, None).await.expect("enough time is left");
            window.took(permit, took);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn it_doubles_while_batches_are_quick_and_shrinks_with_slow_ones_to_no_less_than_one() {
        let window = Window::new();
        carry_out(&window, 7, Duration::from_millis(20)).await;
        assert_eq!(size(&window), FIRST + 7 * BATCH);
        carry_out(&window, 1, Duration::from_millis(341)).await;
        assert_eq!(size(&window), FIRST + 7 * BATCH - BATCH / 2);
        carry_out(&window, 8, Duration::from_millis(340)).await;
        assert_eq!(size(&window), FIRST + 8 * BATCH - BATCH / 2);
        carry_out(&window, 1000, Duration::from_secs(1)).await;
        assert!((LEAST..LEAST + BATCH).contains(&size(&window)));
        carry_out(&window, 10_000, Duration::from_millis(20)).await;
        assert!((MOST - BATCH..=MOST).contains(&size(&window)));
    }

    #[tokio::test(start_paused = true)]
    async fn whoever_has_no_time_left_gives_its_room_to_the_next() {
        let window = Arc::new(Window::new());
        carry_out(&window, 1, Duration::from_secs(3600)).await;
        let size = size(&window);
        let all: Vec<Room> = {
            let mut all = Vec::new();
            while let Ok(permit) = Arc::clone(&window.room).try_acquire_many_owned(1000) {
                all.push(Room { permit, since: Instant::now() });
            }
            all
        };
        let enter = |deadline| {
            let window = Arc::clone(&window);
            tokio::spawn(async move { window.enter(BATCH, deadline).await.is_some() })
        };
        // Both wait until there is capacity. The first one then has less time than a response takes.
        let late = enter(Some(Instant::now() + Duration::from_millis(100)));
        tokio::task::yield_now().await;
        let patient = enter(None);
        tokio::task::yield_now().await;
        drop(all);
        assert_eq!((late.await.ok(), patient.await.ok()), (Some(false), Some(true)));
        assert_eq!(window.room.available_permits(), size);
    }
}
