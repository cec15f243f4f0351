//! Functions for planted bugs of the participant. Not part of other builds.

use drachma_protocol::message::address::Address;
use drachma_protocol::message::command::Resolve;
use drachma_protocol::message::txn::{Resolved, TxnMessage, VoteKind};
use drachma_protocol::time::Moment;

use super::{AttemptKey, OpenAttempt, OwnVote};
use crate::two_phase_commit::role::Context;

impl OpenAttempt {
    /// Votes yes on an attempt whose `Prepare` is not applied.
    pub(super) fn voted(mut self, key: AttemptKey, cx: &mut Context<'_>) -> OpenAttempt {
        self.vote = Some(OwnVote { kind: VoteKind::Yes, at: Moment::default() });
        self.send_vote(key, cx);
        self
    }
}

/// Acknowledges a decision that is not applied.
pub(super) fn acknowledge(from: Address, resolve: &Resolve, cx: &mut Context<'_>) {
    let resolved = Resolved { txn: resolve.txn, attempt: resolve.attempt, group: cx.shared.me.group };
    cx.effects.send_txn(from, TxnMessage::Resolved(resolved));
}
