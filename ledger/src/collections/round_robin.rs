//! Round-robin queues, so that a long one does not delay the others.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, VecDeque};

/// A queue that can take turns with others.
pub trait Queue: Default {
    fn is_empty(&self) -> bool;
}

impl<T> Queue for VecDeque<T> {
    fn is_empty(&self) -> bool {
        self.is_empty()
    }
}

/// One queue per key, served round-robin. Empty queues are removed.
#[derive(Clone, Debug)]
pub struct RoundRobin<K, Q> {
    queues: BTreeMap<K, Q>,
    order: VecDeque<K>,
    len: usize,
}

impl<K, Q> Default for RoundRobin<K, Q> {
    fn default() -> Self {
        RoundRobin { queues: BTreeMap::new(), order: VecDeque::new(), len: 0 }
    }
}

impl<K: Clone + Ord, Q: Queue> RoundRobin<K, Q> {
    pub fn len(&self) -> usize {
        self.len
    }

    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    pub fn get(&self, key: &K) -> Option<&Q> {
        self.queues.get(key)
    }

    /// Adds one item to the queue of a key, with `push`.
    pub fn push(&mut self, key: K, push: impl FnOnce(&mut Q)) {
        let entry = self.queues.entry(key);
        if let Entry::Vacant(new) = &entry {
            self.order.push_back(new.key().clone());
        }
        push(entry.or_default());
        self.len += 1;
    }

    /// Removes one item from the queue whose turn it is, with `pop`. If that returns none, the queue keeps its turn.
    pub fn pop<T>(&mut self, pop: impl FnOnce(&mut Q) -> Option<T>) -> Option<T> {
        let key = self.order.front()?;
        let queue = self.queues.get_mut(key).expect("a key has turns while its queue has items");
        let item = pop(queue)?;
        if queue.is_empty() {
            self.queues.remove(key);
            self.order.pop_front();
        } else {
            self.order.rotate_left(1);
        }
        self.len -= 1;
        Some(item)
    }

    /// Passes the turn on to the first key that `may_take` it; returns false if there is none.
    pub fn skip_to(&mut self, may_take: impl Fn(&K) -> bool) -> bool {
        self.order.iter().position(may_take).map(|skipped| self.order.rotate_left(skipped)).is_some()
    }

    pub fn into_queues(self) -> impl Iterator<Item = Q> {
        self.queues.into_values()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_queue_gets_one_turn_like_a_short_one() {
        let mut turns = RoundRobin::<char, VecDeque<u8>>::default();
        for (key, item) in [('b', 1), ('b', 2), ('b', 3), ('a', 4), ('c', 5), ('a', 6)] {
            turns.push(key, |queue| queue.push_back(item));
        }
        assert_eq!((turns.pop(|_| None::<u8>), turns.len()), (None, 6));
        let served: Vec<u8> = std::iter::from_fn(|| turns.pop(VecDeque::pop_front)).collect();
        assert_eq!(served, [1, 4, 5, 2, 6, 3]);
        assert_eq!(turns.into_queues().count(), 0);
    }
}
