//! Limits how far ahead a ballot may be. Rounds only grow, up to 2^64. A single message with the last round must not
//! use up all others, or the group could never elect a leader again.

use drachma_protocol::ids::Ballot;

/// The number of elections that a role may have missed: one per second for more than a century.
const ROUNDS_AHEAD: u64 = 1 << 32;

/// The highest acceptable round.
///
/// A ballot beyond it is refused, but raises the limit by [`ROUNDS_AHEAD`]. So if a group's rounds legitimately are far
/// ahead, its ballots are accepted after a few repetitions, while using up all rounds takes 2^32 messages instead of
/// one.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct BallotHorizon(u64);

impl BallotHorizon {
    /// Whether to accept a ballot; `known` is the highest one known for certain.
    pub(crate) fn admits(&mut self, ballot: Ballot, known: Ballot) -> bool {
        let limit = known.round.max(self.0).saturating_add(ROUNDS_AHEAD);
        if ballot.round > limit {
            self.0 = limit;
        }
        ballot.round <= limit
    }
}

#[cfg(test)]
mod tests {
    use drachma_protocol::ids::ReplicaId;

    use super::*;

    fn ballot(round: u64) -> Ballot {
        Ballot { round, replica: ReplicaId(1) }
    }

    #[test]
    fn a_round_is_believed_up_to_the_limit_and_beyond_it_after_repetitions() {
        let known = ballot(7);
        assert!(BallotHorizon::default().admits(ballot(7 + ROUNDS_AHEAD), known));
        assert!(!BallotHorizon::default().admits(ballot(8 + ROUNDS_AHEAD), known));
        let mut horizon = BallotHorizon::default();
        let tries = (1..).find(|_| horizon.admits(ballot(10 * ROUNDS_AHEAD), known));
        assert_eq!(tries, Some(10));
        assert!((0..100_000).all(|_| !horizon.admits(ballot(u64::MAX), known)), "the last round stays out of reach");
        assert!(horizon.admits(ballot(8), known));
    }
}
