//! Transactions whose accounts and keys are all in this group. They run at once, or wait.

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
        if let Some(known) = self.known_result(txn, digest) {
            self.admission.budget.charge_bytes(author.number, known.replies.iter().flatten().map(Reply::bytes).sum());
            return Some(known);
        }
        match self.attach(txn, || digest, requester) {
            Some(Submitted::Waits) => return None,
            Some(_) => return Some(TransferResult::Retry.into()),
            None => {}
        }
        let closing = closing_of(&self.shards, transaction.subjects());
        if closing == Some(Closing::Frozen) {
            return Some(TransferResult::Retry.into());
        }
        let it = QueuedTransaction { txn, transaction: Arc::clone(transaction), digest, by: author.number };
        let scope = self.shards.scope(None).seen_by(Some(&author.grant));
        let needs = match LockSetBuilder::of_transaction(self, &it.transaction, scope) {
            Ok(needs) if self.admission.affords(it.by, &needs) => needs,
            Ok(_) => return Some(TransferResult::Retry.into()),
            Err(error) => return Some(self.in_trouble(&it, &error)),
        };
        match self.admission.judge(&self.shards, &needs, Ahead::All) {
            Fit::Never(reason) => Some(self.in_trouble(&it, &refused(self, &needs, reason))),
            Fit::Now => Some(self.carry_out_now(&it, record.as_deref())),
            Fit::Later => {
                let has_room = self.admission.queue().has_room_for(&it, &author.grant);
                if !self.admission.may_queue(&needs) || !has_room || closing.is_some() {
                    return Some(TransferResult::Retry.into());
                }
                self.clock.ages = self.clock.ages.saturating_add(1);
                let txn_age = TxnAge { age: Age { counter: self.clock.ages, id: txn.id }, txn };
                let what = QueuedKind::Transaction(Box::new(it));
                self.enqueue(PriorityClass::Local, (what, txn_age, vec![requester]), deadline, &needs);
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
        turn: QueuePosition,
        it: QueuedTransaction,
        outputs: &mut Vec<Output>,
    ) {
        // The ids of its transfers may have been used meanwhile.
        let result = match LockSetBuilder::of_transaction(self, &it.transaction, self.shards.scope(None)) {
            Err(error) => self.in_trouble(&it, &error),
            Ok(needs) if !self.admission.affords(it.by, &needs) => TransferResult::Retry.into(),
            Ok(needs) => match self.admission.judge(&self.shards, &needs, Ahead::Before(turn)) {
                Fit::Later => return self.admission.keep_waiting(&mut self.shards, turn, &needs),
                Fit::Never(reason) => self.in_trouble(&it, &refused(self, &needs, reason)),
                Fit::Now if self.admission.budget.admits(it.by, &it.transaction) => self.carry_out_now(&it, None),
                Fit::Now => TransferResult::Retry.into(),
            },
        };
        let waiter = self.admission.dequeue(&mut self.shards, turn);
        self.tell(&waiter.requesters, false, &result, outputs);
    }

    /// Handles a transaction whose needs cannot be met.
    fn in_trouble(&mut self, it: &QueuedTransaction, error: &OperationError) -> TransactionDone {
        let rejection = match error {
            OperationError::Moved => return TransferResult::Moved.into(),
            OperationError::Busy => return TransferResult::Retry.into(),
            OperationError::Never(rejection) => *rejection,
        };
        let mut done = TransactionDone::from(TransferResult::Done(Outcome::Rejected(rejection.reason)));
        // Do not record rejections of read-only transactions: a retry runs them again.
        if it.transaction.writes() && done.result.is_outcome() {
            let stamp = self.clock.stamp(it.by, it.txn);
            done.decision = names::settle(self, (it.digest, Some(&it.transaction)), Some(rejection), None, None, stamp);
        }
        done
    }

    /// Runs a transaction that has room and whose locks are free. `prepared` may be its record.
    fn carry_out_now(&mut self, it: &QueuedTransaction, prepared: Option<&EncodedRecord>) -> TransactionDone {
        let QueuedTransaction { txn, ref transaction, digest, by } = *it;
        let here = self.shards.scope(None);
        let mut examined = Evaluation::default();
        let checked = check_pending_transfers(here, &self.history, transaction, self.clock.date)
            .and_then(|()| evaluate_new(here, transaction, &mut examined))
            .and_then(|()| room::check(self, here, transaction, &examined, by));
        self.admission.budget.charge_bytes(by, examined.bytes);
        if let Err(rejection) = checked {
            return self.in_trouble(it, &OperationError::Never(rejection));
        }
        let stamp = self.clock.stamp(by, txn);
        let footprint = self.execute(txn, transaction, None, examined.writes, &examined.answers, stamp);
        let replies = replies_of(transaction, examined.answers);
        let mut decision = None;
        if transaction.writes() {
            decision = names::settle(self, (digest, Some(transaction)), None, prepared, Some(footprint), stamp);
            self.replies.keep(txn, &replies, self.clock.date);
        }
        let result = TransferResult::Done(Outcome::Committed);
        TransactionDone { result, replayed: false, replies: Some(replies), decision }
    }
}
