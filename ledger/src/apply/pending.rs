//! Creates, captures, releases and expires holds (pending transfers).
//!
//! The `listed` shards are this group's share of a cross-group transaction. `None` stands for all shards of the group.

use drachma_protocol::ids::TxnId;
use drachma_protocol::model::{
    Action, Expire, PendingRef, PendingState, PendingTransfer, PlaceHold, Transfer, Transition,
};
use drachma_protocol::placement::ParticipantShare;
use drachma_protocol::planted::planted;
use drachma_protocol::time::Span;

use super::balances::BalanceLegs;
use crate::admission::Admissibility;
use crate::admission::locks::Lock;
use crate::admission::order::Turn;
use crate::apply::needs::LockSetBuilder;
use crate::output::{ApplyOutput, TxnOutput};
use crate::shards::accounts::AccountLookup;
use crate::shards::moves::MoveRestriction;
use crate::shards::reserve::postpone_expiry;
use crate::shards::{AccountRef, Shards, reserve};
use crate::state::LedgerState;
use crate::users::{Stamp, UserNumber};

/// The interval between attempts to expire a hold that is locked or frozen.
const EXPIRY_RETRY_INTERVAL: Span = Span::from_millis(20);
/// The bounds of the backoff between reports of an expired hold to the coordinator.
const MIN_REPORT_INTERVAL: Span = Span::from_millis(1_000);
const MAX_REPORT_INTERVAL: Span = Span::from_millis(10_000);

impl LedgerState {
    /// Reserves the amount of a pending transfer that has passed all checks, on the `listed` shards.
    pub(crate) fn begin_pending(&mut self, hold: &PlaceHold, listed: Option<ParticipantShare<'_>>, stamp: Stamp) {
        let places = self.shards.scope(listed).account_refs(hold.transfer.debit, hold.transfer.credit);
        if let Some(begun) = self.shards.begin_pending(hold, places, stamp, self.clock.date) {
            self.history.add_transition(Transition::Hold(begun), stamp);
        }
        self.mark_changed(places);
    }

    /// Releases the amount of a pending transfer on the `listed` shards, and records how and when it ended: its new
    /// state, and the amount posted. The caller must post that.
    pub(crate) fn end_pending(
        &mut self,
        named: PendingRef,
        listed: Option<ParticipantShare<'_>>,
        end: (PendingState, u128),
        stamp: Stamp,
    ) {
        let places = self.shards.scope(listed).account_refs(named.txn.first, named.credit);
        let ended = self.shards.end_pending(named.txn, places, end, stamp);
        if planted!(Bug::ExpiryWithoutRow => ended.state != PendingState::Expired, else true) {
            self.history.add_transition(Transition::Hold(ended), stamp);
        }
        self.mark_changed(places);
    }

    /// Releases the amount of an expired pending transfer on the `listed` shards.
    pub(crate) fn end_expired(&mut self, named: PendingRef, listed: Option<ParticipantShare<'_>>, stamp: Stamp) {
        let mut legs = BalanceLegs::for_transaction(stamp.txn);
        legs.end(self.shards.scope(listed), named, None);
        self.end_pending(named, listed, (PendingState::Expired, 0), stamp);
        legs.write(self, stamp);
    }

    /// Closes or reopens an account of this group.
    pub(crate) fn set_account_closed(&mut self, place: AccountRef, close: bool, stamp: Stamp) {
        if let Some(switch) = self.shards.set_account_closed(place, close) {
            planted!(
                Bug::ClosingWithoutRow => {},
                else self.history.add_transition(Transition::Switched(switch), stamp)
            );
        }
        self.mark_changed((Some(place), None));
    }

    /// Updates the versions of accounts that changed without a posting, and wakes the operations that wait there.
    pub(super) fn mark_changed(&mut self, (debit, credit): (Option<AccountRef>, Option<AccountRef>)) {
        for place in debit.into_iter().chain(credit) {
            self.shards.touch(place, self.clock.applied);
            self.admission.wake_account(place);
        }
    }

    /// Handles one expired pending transfer; returns false if there is none.
    pub(crate) fn expire_pending(&mut self, outputs: &mut Vec<ApplyOutput>) -> bool {
        let now = self.clock.date;
        let Some(due) = reserve::due(&self.shards, now) else { return false };
        let PendingTransfer { transfer, expires_at, .. } = due.pending;
        let Transfer { id: pending, debit, credit, .. } = transfer;
        let id = TxnId::from(&transfer).expiry_id(due.date);
        let expire = Expire { id, pending, debit, credit };

        // A report to the coordinator can be lost with a leader, and is repeated until the hold is gone.
        let late = now.since(expires_at.unwrap_or(now));
        let mut report = |shards: &mut Shards| {
            postpone_expiry(shards, &due, now + late.clamp(MIN_REPORT_INTERVAL, MAX_REPORT_INTERVAL));
            planted!(Bug::ExpiryNotTold => {}, else outputs.push(ApplyOutput::Txn(TxnOutput::Due(expire))));
        };

        // A cross-group hold must end on both sides or neither, so the coordinator expires it by two-phase commit.
        if self.shards.lookup(credit) == AccountLookup::Remote {
            planted!(Bug::ExpiredOnOneSide => return super::planted::expire_here(self, expire), else {});
            report(&mut self.shards);
            return true;
        }

        // A prepared capture may still commit, and frozen data must keep matching its seal. In both cases, try again
        // later.
        let free = match LockSetBuilder::of_action(self, &Action::from(expire), self.shards.scope(None)) {
            Ok(needs) => self.admission.decide(&self.shards, &needs, Turn::LOCAL) == Admissibility::Now,
            Err(_) => false,
        };
        let restriction = planted!(
            Bug::ExpiresWhileFrozen => None,
            Bug::HoldExpiresWhileFrozen => self.shards.shard_restriction(self.shards.locate(credit)),
            else self.shards.account_restriction([debit, credit])
        );
        let is_ending = self.admission.is_locked(&Lock::Pending(expire.named().txn));
        if free && restriction != Some(MoveRestriction::Frozen) {
            let stamp = self.clock.stamp(UserNumber::NONE, TxnId { id, first: debit });
            self.end_expired(expire.named(), None, stamp);
        } else if late >= MIN_REPORT_INTERVAL && restriction.is_none() && !is_ending {
            // Reads or conditions that overlap could block it forever. The coordinator's attempt waits in the queue.
            report(&mut self.shards);
        } else {
            postpone_expiry(&mut self.shards, &due, now + EXPIRY_RETRY_INTERVAL);
        }
        true
    }
}
