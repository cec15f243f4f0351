//! Applies single-group transactions. They need no two-phase commit: each runs atomically in one step, as soon as no
//! prepared transaction blocks it.

use std::sync::Arc;

use super::decoded::Decoded;
use super::transfer::{OperationError, Submitted};
use super::{names, room};
use crate::ids::{Age, TransferId, TxnId};
use crate::ledger::access::Access;
use crate::ledger::admission::Fit;
use crate::ledger::admission::lock_set::LockSet;
use crate::ledger::admission::order::{Ahead, PriorityClass, QueuePosition, TxnAge};
use crate::ledger::admission::queue::{QueuedKind, QueuedTransaction, Requester};
use crate::ledger::apply::needs::LockSetBuilder;
use crate::ledger::history::records::EncodedRecord;
use crate::ledger::shards::accounts::Lookup;
use crate::ledger::shards::evaluate::{Evaluation, evaluate_new, replies_of};
use crate::ledger::shards::moves::{Closing, closing_of};
use crate::ledger::shards::reserve::check_pending_transfers;
use crate::ledger::state::LedgerState;
use crate::ledger::users::Author;
use crate::message::client::TransactionDone;
use crate::message::output::Output;
use crate::model::{ContentDigest, Outcome, Reason, Reply, TransferResult};
use crate::time::LogTime;

/// The error for needs that an account refuses.
fn refused(state: &LedgerState, needs: &LockSet, reason: Reason) -> OperationError {
    OperationError::Never(state.admission.rejection(&state.shards, &needs.effects, reason))
}

impl LedgerState {
    /// Submits a transaction within this group; returns `None` if it waits.
    pub(crate) fn transact(
        &mut self,
        &Decoded { ref transaction, digest, ref record }: &Decoded,
        requester: Requester,
        author: &Author,
        deadline: LogTime,
    ) -> Option<TransactionDone> {
        // These refusals store no outcome. Rights are checked before the id, so that a denied user learns nothing about
        // it.
        let txn = transaction.txn(self.shards.map());
        if txn.id == TransferId(0) {
            return Some(TransferResult::Done(Outcome::Rejected(Reason::ZeroId)).into());
        }
        if self.shards.lookup(txn.first) == Lookup::Remote {
            return Some(TransferResult::Moved.into());
        }
        if !self.admission.budget.admits(author.number, transaction) {
            return Some(TransferResult::Retry.into());
        }
        if let Err(barred) = Access::whole(self, &author.grant).transaction(txn, transaction) {
            return Some(TransferResult::from(barred).into());
        }

        // A retry gets the stored outcome, or joins the original request if that is still in progress.
        if let Some(known) = self.known_result(txn, digest) {
            self.admission.budget.charge_bytes(author.number, known.replies.iter().flatten().map(Reply::bytes).sum());
            return Some(known);
        }
        match self.attach(txn, || digest, requester) {
            Some(Submitted::Waits) => return None,
            Some(_) => return Some(TransferResult::Retry.into()),
            None => {}
        }

        // A write to frozen data would be missing from the copy at the target of the move.
        let restriction = closing_of(&self.shards, transaction.subjects());
        if restriction == Some(Closing::Frozen) {
            return Some(TransferResult::Retry.into());
        }

        let queued = QueuedTransaction { txn, transaction: Arc::clone(transaction), digest, by: author.number };
        let scope = self.shards.scope(None).seen_by(Some(&author.grant));
        let needs = match LockSetBuilder::of_transaction(self, &queued.transaction, scope) {
            Ok(needs) if self.admission.affords(queued.by, &needs) => needs,
            Ok(_) => return Some(TransferResult::Retry.into()),
            Err(error) => return Some(self.in_trouble(&queued, &error)),
        };
        match self.admission.judge(&self.shards, &needs, Ahead::All) {
            Fit::Never(reason) => Some(self.in_trouble(&queued, &refused(self, &needs, reason))),
            Fit::Now => Some(self.carry_out_now(&queued, record.as_deref())),
            Fit::Later => {
                // A draining shard takes no new waiters, because they would delay its handover.
                let has_capacity = self.admission.queue().has_room_for(&queued, &author.grant);
                if !self.admission.may_queue(&needs) || !has_capacity || restriction.is_some() {
                    return Some(TransferResult::Retry.into());
                }
                self.clock.ages = self.clock.ages.saturating_add(1);
                let txn_age = TxnAge { age: Age { counter: self.clock.ages, id: txn.id }, txn };
                let kind = QueuedKind::Transaction(Box::new(queued));
                self.enqueue(PriorityClass::Local, (kind, txn_age, vec![requester]), deadline, &needs);
                None
            }
        }
    }

    /// The result of a transaction that was submitted before.
    pub(crate) fn known_result(&self, txn: TxnId, digest: ContentDigest) -> Option<TransactionDone> {
        let (outcome, replayed) = self.view().known(txn, digest).answer()?;
        let replies = if outcome == Outcome::Committed { self.replies.of(txn) } else { None };
        let decision = names::repeated(self, txn, outcome);
        Some(TransactionDone { result: TransferResult::Done(outcome), replayed, replies, decision })
    }

    /// Reconsiders a waiting transaction after a change.
    pub(crate) fn reconsider_transaction(
        &mut self,
        position: QueuePosition,
        queued: QueuedTransaction,
        outputs: &mut Vec<Output>,
    ) {
        // The ids of its transfers may have been used meanwhile.
        let result = match LockSetBuilder::of_transaction(self, &queued.transaction, self.shards.scope(None)) {
            Err(error) => self.in_trouble(&queued, &error),
            Ok(needs) if !self.admission.affords(queued.by, &needs) => TransferResult::Retry.into(),
            Ok(needs) => match self.admission.judge(&self.shards, &needs, Ahead::Before(position)) {
                Fit::Later => return self.admission.keep_waiting(&mut self.shards, position, &needs),
                Fit::Never(reason) => self.in_trouble(&queued, &refused(self, &needs, reason)),
                Fit::Now if self.admission.budget.admits(queued.by, &queued.transaction) => {
                    self.carry_out_now(&queued, None)
                }
                Fit::Now => TransferResult::Retry.into(),
            },
        };
        let waiter = self.admission.dequeue(&mut self.shards, position);
        self.tell(&waiter.requesters, false, &result, outputs);
    }

    /// Returns the result of a transaction that cannot run, and stores it if it is a final rejection.
    fn in_trouble(&mut self, queued: &QueuedTransaction, error: &OperationError) -> TransactionDone {
        let rejection = match error {
            OperationError::Moved => return TransferResult::Moved.into(),
            OperationError::Busy => return TransferResult::Retry.into(),
            OperationError::Never(rejection) => *rejection,
        };
        let mut done = TransactionDone::from(TransferResult::Done(Outcome::Rejected(rejection.reason)));
        // Do not record rejections of read-only transactions: a retry runs them again.
        if queued.transaction.writes() && done.result.is_outcome() {
            let stamp = self.clock.stamp(queued.by, queued.txn);
            done.decision =
                names::settle(self, (queued.digest, Some(&queued.transaction)), Some(rejection), None, None, stamp);
        }
        done
    }

    /// Evaluates and executes a transaction whose accounts have headroom and whose locks are free. `cached` is its
    /// record, if that was encoded in advance.
    fn carry_out_now(&mut self, queued: &QueuedTransaction, cached: Option<&EncodedRecord>) -> TransactionDone {
        let QueuedTransaction { txn, ref transaction, digest, by } = *queued;
        let scope = self.shards.scope(None);
        let mut evaluation = Evaluation::default();
        let checked = check_pending_transfers(scope, &self.history, transaction, self.clock.date)
            .and_then(|()| evaluate_new(scope, transaction, &mut evaluation))
            .and_then(|()| room::check(self, scope, transaction, &evaluation, by));
        self.admission.budget.charge_bytes(by, evaluation.bytes);
        if let Err(rejection) = checked {
            return self.in_trouble(queued, &OperationError::Never(rejection));
        }

        // All checks have passed, and nothing below can fail.
        let stamp = self.clock.stamp(by, txn);
        let footprint = self.execute(txn, transaction, None, evaluation.writes, &evaluation.answers, stamp);
        let replies = replies_of(transaction, evaluation.answers);
        let mut decision = None;
        if transaction.writes() {
            decision = names::settle(self, (digest, Some(transaction)), None, cached, Some(footprint), stamp);
            self.replies.keep(txn, &replies, self.clock.date);
        }
        let result = TransferResult::Done(Outcome::Committed);
        TransactionDone { result, replayed: false, replies: Some(replies), decision }
    }
}
