//! Lets the requests that wait for the same groups share their retries.
//!
//! Each request pauses between its rounds, but thousands of them would still flood the nodes that are trying to elect a
//! leader, or the healthy coordinator of a group that is down. So after a failed round, the next one needs a part of a
//! shared [`RetryBudget`]; without it, the request just pauses again. Once one of the requests is answered, all of them
//! may try again, each at the end of its pause. No request has a special role, so any of them can end at any time.
//!
//! A request that has not failed never gets here, and neither do those for other groups.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};

use drachma_protocol::ids::GroupId;

use crate::hedge::RetryBudget;

/// The outages for which requests wait, by the groups that they need.
#[derive(Default)]
pub(crate) struct Outages(Mutex<BTreeMap<BTreeSet<GroupId>, Weak<Mutex<Outage>>>>);

struct Outage {
    rounds: RetryBudget,
    // The number of its requests that have ended with an answer.
    answers: u64,
}

/// A request's part in an outage.
pub(crate) struct Waiter {
    outage: Arc<Mutex<Outage>>,
    // Between two rounds: the value of `Outage::answers` when the last round failed.
    failed_at: Option<u64>,
    /// Whether the request has an answer. It may not be final, so it counts only if the request ends with it.
    pub(crate) is_answered: bool,
}

// No panic can leave the state inconsistent, so a poisoned lock is still usable.
fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Outages {
    /// Adds a request that needs these groups.
    pub(crate) fn join(&self, needed: &BTreeSet<GroupId>) -> Waiter {
        let mut outages = lock(&self.0);
        let outage = outages.get(needed).and_then(Weak::upgrade).unwrap_or_else(|| {
            let outage = Arc::new(Mutex::new(Outage { rounds: RetryBudget::new(), answers: 0 }));
            outages.retain(|_, outage| outage.strong_count() > 0);
            outages.insert(needed.clone(), Arc::downgrade(&outage));
            outage
        });
        Waiter { outage, failed_at: None, is_answered: false }
    }
}

impl Waiter {
    pub(crate) fn record_failed_round(&mut self) {
        self.failed_at = Some(lock(&self.outage).answers);
    }

    /// Whether the request may make an attempt now.
    pub(crate) fn may_try(&mut self) -> bool {
        if let Some(answers) = self.failed_at {
            let mut outage = lock(&self.outage);
            if outage.answers > answers || outage.rounds.take() {
                self.failed_at = None;
            }
        }
        self.failed_at.is_none()
    }
}

impl Drop for Waiter {
    fn drop(&mut self) {
        lock(&self.outage).answers += u64::from(self.is_answered);
    }
}
