//! Applies single-group transactions. They need no two-phase commit: each runs atomically in one step, as soon as no
//! prepared transaction blocks it.

use std::sync::Arc;

use drachma_protocol::ids::{TransferId, TxnId};
use drachma_protocol::message::client::TransactionDone;
use drachma_protocol::model::{
    ContentDigest, Decision, Outcome, Reason, Reply, Revision, Sides, Transaction, TransferResult,
};
use drachma_protocol::time::LogTime;

use super::decoded::DecodedTransaction;
use super::plain::{self, OwnSides};
use super::transfer::{OperationError, SubmitResult};
use super::{capacity, names};
use crate::access::{AccessCheck, must_not_wait};
use crate::admission::Admissibility;
use crate::admission::lock_set::LockSet;
use crate::admission::order::{QueuePosition, Turn};
use crate::admission::queue::{QueuedKind, QueuedTransaction, Requester};
use crate::apply::needs::LockSetBuilder;
use crate::history::outcomes::StoredOutcome;
use crate::history::records::EncodedRecord;
use crate::output::ApplyOutput;
use crate::shards::accounts::AccountLookup;
use crate::shards::evaluate::{Evaluation, evaluate_new, merge_replies};
use crate::shards::moves::{MoveRestriction, subject_restriction};
use crate::shards::reserve::check_pending_transfers;
use crate::state::LedgerState;
use crate::users::Author;

/// The error for needs that an account refuses.
fn rejection_error(state: &LedgerState, needs: &LockSet, reason: Reason) -> OperationError {
    OperationError::Rejected(state.admission.rejection(&state.shards, &needs.effects, reason))
}

fn committed(replies: Vec<Reply>, decision: Option<Decision>) -> TransactionDone {
    TransactionDone { replies: Some(replies), decision, ..TransferResult::Done(Outcome::Committed).into() }
}

impl LedgerState {
    /// Submits a transaction within this group; returns `None` if it waits.
    pub(crate) fn submit_transaction(
        &mut self,
        decoded: &DecodedTransaction,
        requester: Requester,
        author: &Author,
        deadline: LogTime,
    ) -> Option<TransactionDone> {
        let DecodedTransaction { ref transaction, digest, ref record } = *decoded;

        // These refusals store no outcome. Rights are checked before the id, so that a denied user learns nothing about
        // it.
        let txn = transaction.txn(self.shards.map());
        if txn.id == TransferId(0) {
            return Some(TransferResult::Done(Outcome::Rejected(Reason::ZeroId)).into());
        }
        let first = self.shards.lookup(txn.first);
        if first == AccountLookup::Remote {
            return Some(TransferResult::Moved.into());
        }
        if !self.admission.budget.try_admit(author.number, transaction) {
            return Some(TransferResult::Retry.into());
        }
        if let Err(barred) = AccessCheck::single_group(self, &author.grant).transaction(txn, transaction) {
            return Some(TransferResult::from(barred).into());
        }

        // A retry gets the stored outcome, or joins the original request if that is still in progress.
        if let Some(known) = self.known_result(txn, transaction, digest) {
            self.admission.budget.charge_bytes(author.number, known.replies.iter().flatten().map(Reply::bytes).sum());
            return Some(known);
        }
        match self.attach_retry(txn, || digest, requester) {
            Some(SubmitResult::Waiting) => return None,
            Some(_) => return Some(TransferResult::Retry.into()),
            None => {}
        }

        // A write to frozen data would be missing from the copy at the target of the move.
        let restriction = subject_restriction(&self.shards, transaction.subjects());
        if restriction == Some(MoveRestriction::Frozen) {
            return Some(TransferResult::Retry.into());
        }

        let queued = || QueuedTransaction { txn, transaction: Arc::clone(transaction), digest, by: author.number };
        if first.is_own() && plain::applies_to(transaction) {
            let own = OwnSides::of_payment(self, txn, transaction, &author.grant, |_, _| Some(Sides::Both));
            match own.and_then(|own| own.admitted(self, Turn::LOCAL)) {
                Ok(own) => {
                    let stamp = self.clock.stamp(author.number, txn);
                    let decision = self.commit_payment(decoded, &own.legs, stamp);
                    return Some(committed(merge_replies(transaction, Vec::new()), decision));
                }
                Err(OperationError::Busy) => {} // Only the general path can wait.
                Err(error) => return Some(self.fail_transaction(&queued(), &error)),
            }
        }

        let queued = queued();
        let scope = self.shards.scope(None).seen_by(Some(&author.grant));
        let needs = match LockSetBuilder::of_transaction(self, &queued.transaction, scope) {
            Ok(needs) if self.admission.try_charge_locks(queued.by, &needs) => needs,
            Ok(_) => return Some(TransferResult::Retry.into()),
            Err(error) => return Some(self.fail_transaction(&queued, &error)),
        };
        let mut turn = Turn::LOCAL;
        match self.admission.decide_new(&self.shards, &needs, Some(transaction), &mut turn) {
            Admissibility::Never(reason) => {
                Some(self.fail_transaction(&queued, &rejection_error(self, &needs, reason)))
            }
            Admissibility::Now => Some(self.run_transaction(&queued, &needs, record.as_deref())),
            Admissibility::Later if must_not_wait(transaction, &author.grant) => Some(TransferResult::Retry.into()),
            Admissibility::Later => {
                // A draining shard takes no new waiters, because they would delay its handover.
                let has_capacity = self.admission.may_queue(&needs, turn, queued.by, &author.grant)
                    && self.admission.queue().has_memory_for(&queued, &author.grant);
                if !has_capacity || restriction.is_some() {
                    return Some(TransferResult::Retry.into());
                }
                // The client must still be listening when it learns what the transaction has waited for.
                let deadline = LogTime(deadline.0 - deadline.0.saturating_sub(self.clock.time.0) / 16);
                let kind = QueuedKind::Transaction(Box::new(queued));
                self.admission.enqueue(&mut self.shards, kind, Some(requester), needs, turn, deadline);
                None
            }
        }
    }

    /// The result of a transaction that was submitted before.
    pub(crate) fn known_result(
        &self,
        txn: TxnId,
        transaction: &Transaction,
        digest: ContentDigest,
    ) -> Option<TransactionDone> {
        let (outcome, replayed) = self.view().prior_outcome(txn, digest).answer()?;
        let replies = if outcome == Outcome::Committed { self.replies.get(txn) } else { None };
        let decision = names::stored_decision(self, txn, outcome);
        let revision = self.stored_revision(txn, transaction, outcome);
        Some(TransactionDone { replayed, replies, decision, revision, ..TransferResult::Done(outcome).into() })
    }

    /// The revision that a transaction with this stored outcome has given its keys, if that is known.
    pub(super) fn stored_revision(&self, txn: TxnId, transaction: &Transaction, outcome: Outcome) -> Option<Revision> {
        if outcome != Outcome::Committed || !transaction.writes_keys() {
            return None;
        }
        let StoredOutcome::Row(row) = self.history.find(txn)? else { return None };
        self.clock.ancestry.past_revision(row.at.timestamp)
    }

    /// Reconsiders a waiting transaction after a change.
    pub(crate) fn reconsider_transaction(
        &mut self,
        position: QueuePosition,
        queued: QueuedTransaction,
        outputs: &mut Vec<ApplyOutput>,
    ) {
        let turn = Turn::LOCAL.at(position);
        // The ids of its transfers may have been used meanwhile.
        let result = match LockSetBuilder::of_transaction(self, &queued.transaction, self.shards.scope(None)) {
            Err(error) => self.fail_transaction(&queued, &error),
            Ok(needs) if !self.admission.try_charge_locks(queued.by, &needs) => TransferResult::Retry.into(),
            Ok(needs) => match self.admission.decide(&self.shards, &needs, turn) {
                Admissibility::Later => return self.admission.keep_waiting(&mut self.shards, turn, needs),
                Admissibility::Never(reason) => self.fail_transaction(&queued, &rejection_error(self, &needs, reason)),
                Admissibility::Now if self.admission.budget.try_admit(queued.by, &queued.transaction) => {
                    self.run_transaction(&queued, &needs, None)
                }
                Admissibility::Now => TransferResult::Retry.into(),
            },
        };
        let waiter = self.admission.dequeue(&mut self.shards, position);
        self.notify_requesters(&waiter.requesters, false, &result, outputs);
    }

    /// Returns the result of a transaction that cannot run, and stores it if it is a final rejection.
    fn fail_transaction(&mut self, queued: &QueuedTransaction, error: &OperationError) -> TransactionDone {
        let rejection = match error {
            OperationError::Moved => return TransferResult::Moved.into(),
            OperationError::Busy => return TransferResult::Retry.into(),
            OperationError::Rejected(rejection) => self.unless_guard_fails(&queued.transaction, *rejection),
        };
        let mut done = TransactionDone::from(TransferResult::Done(Outcome::Rejected(rejection.reason)));
        // A revision that is gone never returns, so that rejection is final without a record.
        let is_unrecorded = queued.transaction.is_unrecorded && rejection.reason == Reason::Condition;
        // Do not record rejections of read-only transactions: a retry runs them again.
        if queued.transaction.writes() && done.result.is_outcome() && !is_unrecorded {
            let stamp = self.clock.stamp(queued.by, queued.txn);
            done.decision = names::record_decision(
                self,
                queued.digest,
                Some(&queued.transaction),
                Some(rejection),
                None,
                None,
                stamp,
            );
        }
        done
    }

    /// Evaluates and executes a transaction whose accounts have headroom and whose locks are free. `cached` is its
    /// record, if that was encoded in advance.
    fn run_transaction(
        &mut self,
        queued: &QueuedTransaction,
        needs: &LockSet,
        cached: Option<&EncodedRecord>,
    ) -> TransactionDone {
        let QueuedTransaction { txn, ref transaction, digest, by } = *queued;
        self.expire_keys_of(needs);
        let scope = self.shards.scope(None);
        let mut evaluation = Evaluation::default();
        let checked = check_pending_transfers(scope, &self.history, transaction, self.clock.date)
            .and_then(|()| evaluate_new(scope, transaction, &mut evaluation))
            .and_then(|()| capacity::check(self, scope, transaction, &evaluation, by));
        self.admission.budget.charge_bytes(by, evaluation.bytes);
        if let Err(rejection) = checked {
            return self.fail_transaction(queued, &OperationError::Rejected(rejection));
        }

        // All checks have passed, and nothing below can fail.
        let stamp = self.clock.stamp(by, if transaction.is_unrecorded { TxnId::unrecorded(txn.id) } else { txn });
        let footprint = self.execute(transaction, None, &needs.effects, evaluation.writes, &evaluation.replies, stamp);
        let replies = merge_replies(transaction, evaluation.replies);
        let mut decision = None;
        if transaction.writes() && !transaction.is_unrecorded {
            decision = names::record_decision(self, digest, Some(transaction), None, cached, Some(footprint), stamp);
            self.replies.insert(txn, &replies, self.clock.date);
        }
        let revision = transaction.writes_keys().then(|| self.clock.ancestry.revision(stamp.timestamp));
        TransactionDone { revision, ..committed(replies, decision) }
    }
}
