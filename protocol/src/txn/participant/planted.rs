//! Functions for planted bugs of the participant. Not part of other builds.

use super::{AttemptKey, OpenAttempt};
use crate::ids::Age;
use crate::message::address::Address;
use crate::message::command::Resolve;
use crate::message::txn::{Resolved, TxnMessage, VoteKind};
use crate::time::Moment;
use crate::txn::role::Context;

impl OpenAttempt {
    /// Votes yes on an attempt whose `Prepare` is not applied.
    pub(super) fn voted(mut self, key: AttemptKey, age: Age, cx: &mut Context<'_>) -> OpenAttempt {
        self.vote = Some((VoteKind::Yes, age.counter, Moment::default()));
        self.send_vote(key, cx);
        self
    }
}

/// Acknowledges a decision that is not applied.
pub(super) fn acknowledge(from: Address, resolve: &Resolve, cx: &mut Context<'_>) {
    let resolved = Resolved { txn: resolve.txn, attempt: resolve.attempt, group: cx.shared.me.group };
    cx.effects.send_txn(from, TxnMessage::Resolved(resolved));
}
