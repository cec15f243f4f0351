//! Expires holds whose accounts are in two groups, and those that have to wait for their turn at a busy account.
//!
//! The ledger reports an expired hold repeatedly until it has ended, so a new leader needs nothing from the old one,
//! and a report may be dropped. But it does so only every few seconds, and any number of holds may expire at once. So
//! they are queued here, and an attempt that meets another operation in progress is soon repeated.

use drachma_protocol::model::{Action, Expire};
use drachma_protocol::time::Span;

use super::serving::{ServingCoordinator, Waiters, home_generation};
use crate::role::Event;
use crate::two_phase_commit::role::Context;

/// The time that an attempt has for its votes. An ordered attempt gets it again in each group. With round trips and
/// syncs of 1 s each, a vote takes up to 4 s.
pub(super) const EXPIRY_TIMEOUT: Span = Span::from_millis(7_500);
/// Maximum number of attempts, until the ledger reports the transfer again.
pub(super) const MAX_EXPIRY_ATTEMPTS: u32 = 10;

impl ServingCoordinator {
    /// Handles an expired hold, which a separate transaction of the coordinator has to end.
    pub(super) fn on_due(&mut self, expire: Expire, cx: &Context<'_>) {
        let participants = cx.shared.participants(&Action::from(expire));
        let own = cx.shared.me.group;
        let other = participants.others().next();
        // Without another group, nothing else limits how many begin at once.
        let limit = if other.is_some() { cx.shared.limits.in_progress } else { cx.shared.limits.per_peer };
        if participants.coordinator() == Some(own)
            && self.queues.expiring.len() < limit
            && self.queues.expiring.insert(expire.named().txn)
        {
            self.queues.push_expiry(other.unwrap_or(own), expire);
        }
    }

    /// Begins the transaction that ends an expired transfer.
    pub(super) fn expire(&mut self, expire: Expire, cx: &mut Context<'_>) {
        let action = Action::from(expire);
        let id = action.txn(&cx.shared.map);
        if self.txns.contains_key(&id) || home_generation(id, cx).is_none() {
            self.queues.expiring.remove(&expire.named().txn);
            return;
        }
        cx.effects.trace(Event::Expiry, || format!("{} {}", expire.named().txn, id.id));
        let participants = cx.shared.participants(&action);
        self.open(id, action, participants, Waiters::new(), cx);
    }
}
