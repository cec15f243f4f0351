//! The limits of a group's memory, and what operators learn about a node's.

use serde::{Deserialize, Serialize};

use super::command::Capacity;
use crate::format::SECOND;

/// The limits that a leader gives its group, by format level. Those that follow from a node's memory only apply from level 2 on,
/// so that a new version rejects nothing before `cluster upgrade finish` has checked them.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub struct Capacities {
    /// At level 1. Holds have no limit there.
    pub first: Capacity,
    /// From level 2 on.
    pub later: Capacity,
}

impl Capacities {
    /// The limits at a format level.
    pub fn at(self, level: u8) -> Capacity {
        if level >= SECOND { self.later } else { self.first.at(level) }
    }
}

impl From<Capacity> for Capacities {
    fn from(capacity: Capacity) -> Capacities {
        Capacities { first: capacity, later: capacity }
    }
}

/// Whether an amount has reached four fifths of its limit, where operators are warned.
pub fn is_near(used: u64, limit: u64) -> bool {
    u128::from(used) * 5 >= u128::from(limit) * 4
}

/// A group's open holds. One between two groups counts half in each.
#[derive(Clone, Copy, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
pub struct HoldsStatus {
    /// Their number.
    pub open: u64,
    /// `[limits] holds`; 0 at format level 1, which has no limit.
    pub limit: u64,
    /// The ledger with the most, while the group [is near](is_near) its limit.
    pub ledger: Option<u32>,
}

/// A node's memory. A node of 0.2.0 reports zeros.
#[derive(Clone, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
pub struct MemoryStatus {
    /// Its budget in bytes.
    pub budget: u64,
    /// Its resident bytes, without the page cache.
    pub resident: u64,
    /// Whether it has asked its groups to refuse writes that take memory.
    pub is_full: bool,
    /// The limits of each of its groups that the budget sets from format level 2 on, by their names in `[limits]`.
    pub derived: Vec<(String, u64)>,
}
