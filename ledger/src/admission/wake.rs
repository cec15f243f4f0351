//! The operations to reconsider after a change.

use std::collections::{BTreeMap, BTreeSet};

use super::lock_set::WaitPoint;
use super::order::QueuePosition;

/// The waiting operations to reconsider, in queue order. Contains the next one for each account or part of the keys
/// that has changed.
#[derive(Clone, Default)]
pub(crate) struct WakeList {
    next: BTreeSet<(QueuePosition, WaitPoint)>,
    cursors: BTreeMap<WaitPoint, QueuePosition>,
}

impl WakeList {
    /// Schedules the operations that wait at `wait_point`, from `position` on.
    pub(crate) fn schedule(&mut self, wait_point: WaitPoint, position: QueuePosition) {
        match self.cursors.get(&wait_point) {
            Some(earlier) if *earlier <= position => return,
            Some(later) => {
                self.next.remove(&(*later, wait_point));
            }
            None => {}
        }
        self.cursors.insert(wait_point, position);
        self.next.insert((position, wait_point));
    }

    /// Removes and returns the next operation, with the account or part that changed.
    pub(crate) fn pop(&mut self) -> Option<(QueuePosition, WaitPoint)> {
        let (position, wait_point) = self.next.pop_first()?;
        self.cursors.remove(&wait_point);
        Some((position, wait_point))
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.next.is_empty()
    }
}
