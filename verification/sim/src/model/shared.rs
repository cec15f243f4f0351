//! Values shared by many states of a model: stored once, compared and hashed by a digest.
//!
//! A state of a model is a few digests, so that millions of them fit in memory, and a node's step that was computed for
//! one state is reused for the next. The digest is that of the debug text. The derived text shows every field of a
//! role, so two nodes that differ have different texts.

use std::collections::BTreeMap;
use std::fmt;
use std::hash::{Hash, Hasher};
use std::ops::Deref;
use std::sync::{Arc, Mutex, PoisonError};

use xxhash_rust::xxh3::Xxh3;

struct Sink(Xxh3);

impl fmt::Write for Sink {
    fn write_str(&mut self, text: &str) -> fmt::Result {
        self.0.update(text.as_bytes());
        Ok(())
    }
}

pub(super) fn digest(value: &impl fmt::Debug) -> u128 {
    let mut sink = Sink(Xxh3::new());
    // Writing to the digest cannot fail.
    let _ = fmt::write(&mut sink, format_args!("{value:?}"));
    sink.0.digest128()
}

/// A value with its digest. Values with the same digest are equal.
pub(super) struct Hashed<T> {
    digest: u128,
    value: Arc<T>,
}

impl<T: fmt::Debug> Hashed<T> {
    pub(super) fn new(value: T) -> Hashed<T> {
        Hashed { digest: digest(&value), value: Arc::new(value) }
    }
}

impl<T> Hashed<T> {
    pub(super) fn digest(&self) -> u128 {
        self.digest
    }
}

impl<T> Clone for Hashed<T> {
    fn clone(&self) -> Hashed<T> {
        Hashed { digest: self.digest, value: Arc::clone(&self.value) }
    }
}

impl<T> Deref for Hashed<T> {
    type Target = T;
    fn deref(&self) -> &T {
        &self.value
    }
}

impl<T> PartialEq for Hashed<T> {
    fn eq(&self, other: &Hashed<T>) -> bool {
        self.digest == other.digest
    }
}

impl<T> Hash for Hashed<T> {
    fn hash<H: Hasher>(&self, state: &mut H) {
        state.write_u128(self.digest);
    }
}

impl<T: fmt::Debug> fmt::Debug for Hashed<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.value.fmt(f)
    }
}

const PARTS: usize = 64;
/// The capacity of one part of the cache; a full part is cleared.
const PART_LIMIT: usize = 4096;

/// Results of steps, by the digest of their inputs.
pub(super) struct Memo<V> {
    parts: Vec<Mutex<BTreeMap<u128, V>>>,
}

impl<V: Clone> Memo<V> {
    pub(super) fn new() -> Memo<V> {
        Memo { parts: (0..PARTS).map(|_| Mutex::new(BTreeMap::new())).collect() }
    }

    /// The result for `key`, computed if it is not cached.
    pub(super) fn get(&self, key: u128, compute: impl FnOnce() -> V) -> V {
        let part = &self.parts[(key >> 64) as usize % PARTS];
        let lock = || part.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(value) = lock().get(&key) {
            return value.clone();
        }
        // Computed without the lock: two threads may do it twice, with the same result.
        let value = compute();
        let mut known = lock();
        if known.len() >= PART_LIMIT {
            known.clear();
        }
        known.insert(key, value.clone());
        value
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_are_equal_if_their_debug_texts_are() {
        let a = Hashed::new(vec![1, 2]);
        let b = Hashed::new(vec![1, 2]);
        let c = Hashed::new(vec![2, 1]);
        assert!(a == b && a != c);
        assert_eq!(a.digest(), b.digest());
        assert_eq!(a.len(), 2);
    }

    #[test]
    fn a_result_is_computed_once() {
        let memo = Memo::new();
        assert_eq!(memo.get(7, || 1), 1);
        assert_eq!(memo.get(7, || unreachable!("cached")), 1);
        for key in 0..(PARTS * PART_LIMIT * 2) as u128 {
            memo.get(key, || 0);
        }
        assert!(memo.parts[0].lock().unwrap().len() <= PART_LIMIT);
    }
}
