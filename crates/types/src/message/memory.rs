//! What operators learn about the memory of a node and its groups.

use serde::{Deserialize, Serialize};

/// Whether an amount has reached four fifths of its limit, where operators are warned.
pub fn is_near(used: u64, limit: u64) -> bool {
    u128::from(used) * 5 >= u128::from(limit) * 4
}

/// A group's open holds. One between two groups counts half in each.
#[derive(Clone, Copy, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
pub struct HoldsStatus {
    /// Their number.
    pub open: u64,
    /// `[limits] holds`; 0 for no limit.
    pub limit: u64,
    /// The ledger with the most, while the group [is near](is_near) its limit.
    pub ledger: Option<u32>,
}

/// A node's memory.
#[derive(Clone, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
pub struct MemoryStatus {
    /// Its budget in bytes.
    pub budget: u64,
    /// Its resident bytes, without the page cache.
    pub resident: u64,
    /// Whether it has asked its groups to refuse writes that take memory.
    pub is_full: bool,
}
