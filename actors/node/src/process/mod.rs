//! What all parts of a node's process share: its clock, counters, memory, signals, tasks and standard error.

pub(crate) mod clock;
pub(crate) mod counters;
pub mod logging;
pub(crate) mod memory;
pub(crate) mod panics;
pub(crate) mod progress;
pub mod signals;
pub(crate) mod tasks;

use std::hash::{BuildHasher, Hasher, RandomState};
use std::sync::{Mutex, MutexGuard, PoisonError};

/// Locks a mutex even if it is poisoned, because the panic that has poisoned it is about to end the process.
pub(crate) fn locked<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// A new unpredictable number at each call. Hash tables are seeded with it, because clients choose the ids and must not
/// be able to predict their positions.
pub(crate) fn random_u64() -> u64 {
    RandomState::new().build_hasher().finish()
}
