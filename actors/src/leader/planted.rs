//! Functions for planted bugs of the leader role. Not part of other builds.

use drachma_protocol::ids::{Ballot, ReplicaId};

use super::common::Common;

/// The ballot from before a restart if there is one, otherwise the next one.
pub(super) fn continued_ballot(common: &Common, round: u64, me: ReplicaId) -> Ballot {
    let last = common.ballots.highest;
    if last == common.config.promise && last.replica == me { last } else { Ballot { round, replica: me } }
}
