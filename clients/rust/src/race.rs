//! Races several futures for one result, or one against a deadline.

use std::future::{Future, poll_fn};
use std::pin::Pin;
use std::sync::{Mutex, PoisonError};
use std::task::Poll;
use std::time::Duration;

use tokio::time::{Instant, sleep_until, timeout_at};

/// The output of `future`; `None` if the deadline passes first.
pub(crate) async fn within<T>(deadline: Option<Instant>, future: impl Future<Output = T>) -> Option<T> {
    match deadline {
        Some(deadline) => timeout_at(deadline, future).await.ok(),
        None => Some(future.await),
    }
}

/// Returns the first value of any of `futures`. They start one after the other, at intervals of `delay`, or at once
/// when a running one ends without a value. `None` if none has a value.
pub(crate) async fn race<T, F: Future<Output = Option<T>>>(futures: Vec<F>, delay: Duration) -> Option<T> {
    let mut waiting = futures.into_iter();
    let mut running: Vec<Pin<Box<F>>> = Vec::new();
    loop {
        running.extend(waiting.next().map(Box::pin));
        if running.is_empty() {
            return None;
        }
        let next = Instant::now() + delay;
        let ended = tokio::select! {
            biased;
            ended = first_completed(&mut running) => ended,
            () = sleep_until(next), if waiting.len() > 0 => None,
        };
        if ended.is_some() {
            return ended;
        }
    }
}

/// As [`race`], for futures that may fail. If all do, returns their errors in the order in which they ended.
pub(crate) async fn race_ok<T, E, F: Future<Output = Result<T, E>>>(
    futures: Vec<F>,
    delay: Duration,
) -> Result<T, Vec<E>> {
    let errors = Mutex::new(Vec::new());
    let note = |error| errors.lock().unwrap_or_else(PoisonError::into_inner).push(error);
    let noted = futures.into_iter().map(|future| async move { future.await.map_err(note).ok() }).collect();
    let found = race(noted, delay).await;
    found.ok_or_else(|| errors.into_inner().unwrap_or_else(PoisonError::into_inner))
}

/// Returns the output of the first future that ends, and removes that future.
pub(crate) async fn first_completed<T, F: Future<Output = T>>(running: &mut Vec<Pin<Box<F>>>) -> T {
    poll_fn(|context| {
        for index in 0..running.len() {
            if let Poll::Ready(value) = running[index].as_mut().poll(context) {
                drop(running.swap_remove(index));
                return Poll::Ready(value);
            }
        }
        Poll::Pending
    })
    .await
}

#[cfg(test)]
mod tests {
    use tokio::time::sleep;

    use super::*;

    const DELAY: Duration = Duration::from_millis(50);

    async fn after(millis: u64, value: Option<u32>) -> Option<u32> {
        sleep(Duration::from_millis(millis)).await;
        value
    }

    #[tokio::test(start_paused = true)]
    async fn a_slow_one_is_overtaken_and_a_failed_one_is_followed_at_once() {
        let started_at = Instant::now();
        assert_eq!(race(vec![after(10_000, Some(1)), after(10, Some(2))], DELAY).await, Some(2));
        assert_eq!(started_at.elapsed().as_millis(), 60);
        let started_at = Instant::now();
        assert_eq!(race(vec![after(1, None), after(1, None), after(1, Some(3))], DELAY).await, Some(3));
        assert_eq!(started_at.elapsed().as_millis(), 3);
        // When the second one fails, the first one is still awaited.
        assert_eq!(race(vec![after(60, Some(1)), after(1, None)], DELAY).await, Some(1));
        assert_eq!(race(vec![after(1, None), after(1, None)], DELAY).await, None);
        assert_eq!(race(Vec::<std::future::Ready<Option<u32>>>::new(), DELAY).await, None);
    }
}
