//! Divides the HTTP server's resources among users: the memory of requests in progress and of unread responses, and the
//! permits for reports.
//!
//! A share belongs to a user, so more tokens do not earn a larger one.

use std::collections::HashMap;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex, PoisonError, Weak};

use drachma_protocol::model::{Grant, UserName};
use drachma_protocol::share::Pool;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// The most bytes that all requests of a server may be charged together.
pub(crate) const BUDGET: usize = 256 << 20;

/// An estimate of a report with 10,000 lines, before it is rendered.
const REPORT_MEMORY: usize = 12 << 20;

/// The memory of a server, and the shares that are in use.
pub(crate) struct Budget {
    limit: usize,
    used: AtomicUsize,
    spare_report: Arc<Semaphore>,
    shares: Mutex<HashMap<Option<UserName>, Weak<Share>>>,
}

impl Budget {
    /// The budget of a server that should use `memory` bytes. The largest batch always fits.
    pub(crate) fn new(memory: usize) -> Arc<Budget> {
        let limit = memory.clamp(BUDGET / 2 + BUDGET / 32, BUDGET);
        Arc::new(Budget {
            limit,
            used: AtomicUsize::new(0),
            spare_report: Arc::new(Semaphore::new(1)),
            shares: Mutex::default(),
        })
    }

    /// The share of a user.
    pub(crate) fn share_of(self: &Arc<Budget>, user: Option<&UserName>) -> Arc<Share> {
        let mut shares = self.shares.lock().unwrap_or_else(PoisonError::into_inner);
        shares.retain(|_, share| share.strong_count() > 0);
        let known = shares.entry(user.cloned()).or_default();
        let share = known.upgrade().unwrap_or_else(|| {
            Arc::new(Share {
                budget: Arc::clone(self),
                used: AtomicUsize::new(0),
                report: Semaphore::new(1),
                trial_balance: Arc::new(Semaphore::new(1)),
            })
        });
        *known = Arc::downgrade(&share);
        share
    }
}

/// One user's share of a server.
pub(crate) struct Share {
    budget: Arc<Budget>,
    used: AtomicUsize,
    /// The user's reports wait for each other here. Those of different users take turns in the groups.
    pub(crate) report: Semaphore,
    /// The user's trial balances wait for each other here, so that they need not wait for a long report.
    pub(crate) trial_balance: Arc<Semaphore>,
}

/// The memory that is charged to one request, until this is dropped.
pub(crate) struct Charge {
    share: Arc<Share>,
    grant: Grant,
    bytes: usize,
}

impl Charge {
    pub(crate) fn new(share: Arc<Share>, grant: Grant) -> Charge {
        Charge { share, grant, bytes: 0 }
    }

    /// Adds the memory of a report. A few greedy users shrink every share below that, so a report that does not fit
    /// waits for the one spare permit beyond the budget instead, and keeps it until the result is dropped.
    pub(crate) async fn add_report(&mut self) -> Option<OwnedSemaphorePermit> {
        if self.resize(self.bytes + REPORT_MEMORY) {
            return None;
        }
        Arc::clone(&self.share.budget.spare_report).acquire_owned().await.ok()
    }

    /// Changes the charge. Returns false, and changes nothing, if the user's share is too small.
    #[must_use]
    pub(crate) fn resize(&mut self, bytes: usize) -> bool {
        let Share { used: own, budget, .. } = &*self.share;
        match bytes.checked_sub(self.bytes) {
            Some(more) if more > 0 => {
                // Other threads charge at the same time, so each counter is checked and raised in one step.
                let held = own.fetch_add(more, Relaxed);
                let raise = |used| {
                    let pool = Pool { limit: budget.limit, used, own: Some(held) };
                    self.grant.may_take(more, pool).then_some(used + more)
                };
                if budget.used.try_update(Relaxed, Relaxed, raise).is_err() {
                    own.fetch_sub(more, Relaxed);
                    return false;
                }
            }
            _ => {
                own.fetch_sub(self.bytes - bytes, Relaxed);
                budget.used.fetch_sub(self.bytes - bytes, Relaxed);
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

    use drachma_protocol::model::UserRole;
    use futures_util::FutureExt;

    use super::*;

    fn charge(budget: &Arc<Budget>, user: &str, role: UserRole) -> Charge {
        let by = Grant::new(user.parse().unwrap(), &[role], None, None).unwrap();
        Charge::new(budget.share_of(by.user()), by)
    }

    #[test]
    fn a_user_has_one_share_of_the_memory_and_greedy_users_leave_capacity() {
        let budget = Budget::new(BUDGET);
        let reader = |user: &str| charge(&budget, user, UserRole::Reader);
        // One user gets at most half of the budget, over all its requests.
        let mut first = reader("greedy");
        assert!(!first.resize(BUDGET / 2 + 1) && first.resize(BUDGET / 2));
        assert!(!reader("greedy").resize(1));

        // Twenty more users take all they can. Small requests, operators and one report still fit.
        let mut others: Vec<Charge> = (0..20).map(|number| reader(&format!("greedy{number}"))).collect();
        for greedy_charge in &mut others {
            while greedy_charge.resize(greedy_charge.bytes + (16 << 10)) {}
        }
        assert!(reader("modest").resize(256 << 10));
        assert!(charge(&budget, "operator", UserRole::Operator).resize(12 << 20));
        let spare = reader("modest").add_report().now_or_never().flatten();
        assert!(spare.is_some() && reader("next").add_report().now_or_never().is_none(), "reports take turns");
        drop(spare);
        assert!(reader("next").add_report().now_or_never().is_some());
        assert!(first.resize(1), "a charge can always shrink");
        assert!(reader("greedy").resize(1));
        drop((first, others));
        assert_eq!(budget.used.load(Relaxed), 0);
    }

    #[test]
    fn a_user_runs_one_report_at_a_time_without_blocking_others() {
        let budget = Budget::new(BUDGET);
        let share = |user: &str| budget.share_of(Some(&user.parse().unwrap()));
        let shop = share("shop");
        let running = shop.report.try_acquire().unwrap();
        assert!(share("shop").report.try_acquire().is_err() && share("bank").report.try_acquire().is_ok());
        drop(running);
        assert!(share("shop").report.try_acquire().is_ok());
        assert_eq!(budget.shares.lock().unwrap().len(), 1, "idle users are forgotten");
    }

    #[test]
    fn threads_cannot_reserve_the_same_memory() {
        let budget = Budget::new(BUDGET);
        let holders = AtomicUsize::new(0);
        let contend = |user| {
            let mut charge = charge(&budget, user, UserRole::Reader);
            for _ in 0..100_000 {
                if charge.resize(BUDGET / 2) {
                    assert_eq!(holders.fetch_add(1, SeqCst), 0);
                    holders.fetch_sub(1, SeqCst);
                    assert!(charge.resize(0));
                }
            }
        };
        std::thread::scope(|scope| {
            for user in ["a", "b", "c"] {
                scope.spawn(move || contend(user));
            }
        });
        assert_eq!(budget.used.load(Relaxed), 0);
    }
}
