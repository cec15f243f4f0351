//! Functions for planted bugs of the leader role. Not part of other builds.

use drachma_protocol::ids::{Ballot, ReplicaId};

use super::common::{Common, PhaseChange};
use super::{Leader, LeaderState};
use crate::role::Effects;

impl Leader {
    /// Changes the phase. If that begins an election, the candidate needs no quorum to win it.
    pub(super) fn enter_as_appointed(&mut self, next: PhaseChange, effects: &mut Effects) -> PhaseChange {
        let campaigns = matches!(next, PhaseChange::Campaign { .. });
        self.enter(next, effects);
        if campaigns && let LeaderState::Candidate(candidate) = &mut self.state {
            candidate.is_appointed = true;
        }
        PhaseChange::Stay
    }
}

/// The ballot from before a restart if there is one, otherwise the next one.
pub(super) fn continued_ballot(common: &Common, round: u64, me: ReplicaId) -> Ballot {
    let last = common.ballots.highest;
    if last == common.config.promise && last.replica == me { last } else { Ballot { round, replica: me } }
}
