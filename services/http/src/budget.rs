//! Bounds the memory of requests in progress, and of responses that their callers have not read yet.

use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;

/// The bytes that all requests of a front may be charged together.
const BUDGET: usize = 256 << 20;

/// The counter of all charges of a front that should use `memory` bytes. It begins with the part of the budget that the front must
/// not use, but the largest batch always fits.
pub(crate) fn counter(memory: usize) -> Arc<AtomicUsize> {
    Arc::new(AtomicUsize::new(BUDGET - memory.clamp(BUDGET / 2 + BUDGET / 32, BUDGET)))
}

/// One token's part of a front's budget.
pub(crate) struct Share {
    own: AtomicUsize,
    all: Arc<AtomicUsize>,
}

impl Share {
    /// `all` counts the charges of all shares.
    pub(crate) fn new(all: Arc<AtomicUsize>) -> Arc<Share> {
        Arc::new(Share { own: AtomicUsize::new(0), all })
    }
}

/// The memory that is charged to one request, until this is dropped.
pub(crate) struct Charge {
    share: Arc<Share>,
    bytes: usize,
}

impl Charge {
    pub(crate) fn new(share: Arc<Share>) -> Charge {
        Charge { share, bytes: 0 }
    }

    /// Changes the charge; returns whether there was room. A token never grows beyond what stays free, so it leaves at least
    /// half to the others.
    #[must_use]
    pub(crate) fn resize(&mut self, bytes: usize) -> bool {
        let Share { own, all } = &*self.share;
        match bytes.checked_sub(self.bytes) {
            Some(more) if more > 0 => {
                // Other threads charge at the same time, so each counter is checked and raised in one step.
                let wanted = own.fetch_add(more, Relaxed) + more;
                let raise = |all: usize| (wanted <= BUDGET.saturating_sub(all + more)).then_some(all + more);
                if all.fetch_update(Relaxed, Relaxed, raise).is_err() {
                    own.fetch_sub(more, Relaxed);
                    return false;
                }
            }
            _ => {
                own.fetch_sub(self.bytes - bytes, Relaxed);
                all.fetch_sub(self.bytes - bytes, Relaxed);
            }
        }
        self.bytes = bytes;
        true
    }
}

impl Drop for Charge {
    fn drop(&mut self) {
        let _always = self.resize(0);
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::Ordering::SeqCst;

    use super::*;

    #[test]
    fn a_token_leaves_half_of_the_rest_to_the_others() {
        let all = Arc::new(AtomicUsize::new(0));
        let (greedy, other) = (Share::new(all.clone()), Share::new(all.clone()));
        let mut first = Charge::new(greedy.clone());
        assert!(!first.resize(BUDGET / 2 + 1) && first.resize(BUDGET / 2));
        assert!(!Charge::new(greedy.clone()).resize(1));

        let mut second = Charge::new(other);
        assert!(second.resize(BUDGET / 4) && !second.resize(BUDGET / 4 + 1));
        assert!(first.resize(1), "a charge can always shrink");
        assert!(Charge::new(greedy).resize(1));
        drop((first, second));
        assert_eq!(all.load(Relaxed), 0);
    }

    #[test]
    fn threads_cannot_take_the_same_room() {
        let (all, holders) = (Arc::new(AtomicUsize::new(0)), AtomicUsize::new(0));
        let contend = || {
            let mut charge = Charge::new(Share::new(all.clone()));
            for _ in 0..100_000 {
                if charge.resize(BUDGET / 2) {
                    assert_eq!(holders.fetch_add(1, SeqCst), 0);
                    holders.fetch_sub(1, SeqCst);
                    assert!(charge.resize(0));
                }
            }
        };
        std::thread::scope(|scope| (0..3).for_each(|_| drop(scope.spawn(contend))));
        assert_eq!(all.load(Relaxed), 0);
    }
}
