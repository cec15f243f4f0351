//! Majority quorums.

use crate::planted::planted;

/// Majority quorums of a group with `replicas` voters. Any two of them have a voter in common.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct Quorum {
    replicas: usize,
}

impl Quorum {
    /// The quorums of a group with `replicas` voters.
    ///
    /// # Panics
    /// If `replicas` is zero.
    pub fn new(replicas: usize) -> Quorum {
        assert!(replicas > 0, "a group has at least one voter");
        Quorum { replicas }
    }

    /// The size of the smallest quorum.
    pub fn size(self) -> usize {
        planted!(Bug::HalfIsQuorum => self.replicas.div_ceil(2).max(2) - 1, else self.replicas / 2 + 1)
    }

    /// Whether `count` distinct voters are a quorum.
    pub fn is_quorum(self, count: usize) -> bool {
        count >= self.size()
    }

    pub fn replicas(self) -> usize {
        self.replicas
    }
}
