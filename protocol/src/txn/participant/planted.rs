//! Functions for planted bugs of the participant. Not part of other builds.

use super::{Entry, Key};
use crate::ids::Age;
use crate::message::address::Address;
use crate::message::command::Resolve;
use crate::message::txn::{Resolved, TxnMessage, VoteKind};
use crate::time::Moment;
use crate::txn::role::Context;

impl Entry {
    /// Votes yes on an attempt whose `Prepare` is not applied.
    pub(super) fn voted(mut self, key: Key, age: Age, cx: &mut Context<'_>) -> Entry {
        self.vote = Some((VoteKind::Yes, age.counter, Moment::default()));
        self.tell(key, cx);
        self
    }
}

/// Acknowledges a decision that is not applied.
pub(super) fn acknowledge(from: Address, resolve: &Resolve, cx: &mut Context<'_>) {
    let resolved = Resolved { txn: resolve.txn, attempt: resolve.attempt, group: cx.shared.me.group };
    cx.effects.send_txn(from, TxnMessage::Resolved(resolved));
}
