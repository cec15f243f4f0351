//! Applies single-group operations: transfers, reads through the log, and queued operations.

use drachma_protocol::ids::{AccountId, TransferId, TxnId};
use drachma_protocol::message::client::{TransactionDone, TransactionItem};
use drachma_protocol::message::command::ReadCommand;
use drachma_protocol::message::txn::VoteKind;
use drachma_protocol::model::{ContentDigest, Decision, Flags, Outcome, Reason, Rejection, Transfer, TransferResult};
use drachma_protocol::planted::planted;
use drachma_protocol::time::LogTime;
use smallvec::SmallVec;

use super::balances::BalanceLegs;
use super::needs;
use crate::access::AccessCheck;
use crate::admission::Admissibility;
use crate::admission::lock_set::{AccountEffect, AccountEffects, LockSet};
use crate::admission::order::{QueuePosition, Turn};
use crate::admission::queue::{QueuedKind, QueuedTransfer, Requester};
use crate::history::footprint::Footprint;
use crate::history::outcomes::assert_open;
use crate::history::records::EncodedRecord;
use crate::meter::LoadSample;
use crate::output::{ApplyOutput, ClientOutput, CommandResult};
use crate::shards::accounts::AccountLookup;
use crate::shards::moves::MoveRestriction;
use crate::shards::own;
use crate::shards::post;
use crate::shards::post::LocalPosting;
use crate::shards::scope::visible_to;
use crate::state::LedgerState;
use crate::users::{Author, Stamp, UserNumber};

pub(crate) enum SubmitResult {
    Committed,
    /// The transfer is queued, or has joined an operation in progress under its id.
    Waiting,
    /// The transfer was refused or rejected, or already had an outcome.
    Finished {
        result: TransferResult,
        /// Whether the result is the stored outcome of an earlier request.
        replayed: bool,
    },
}

impl SubmitResult {
    fn now(result: TransferResult) -> SubmitResult {
        SubmitResult::Finished { result, replayed: false }
    }
}

/// The number of transfers whose accounts and ids are looked up together, so that their cache misses overlap.
pub(crate) const LOOKAHEAD: usize = 32;

/// The reason why the needs of an operation cannot be determined or met.
pub(crate) enum OperationError {
    /// The operation can never succeed.
    Rejected(Rejection),
    /// Another group owns some of its data.
    Moved,
    /// Another operation is in progress under one of its ids.
    Busy,
}

impl OperationError {
    pub(super) fn map(self, change: impl FnOnce(Rejection) -> Rejection) -> OperationError {
        if let OperationError::Rejected(rejection) = self { OperationError::Rejected(change(rejection)) } else { self }
    }
}

impl LedgerState {
    /// Looks up the accounts of several transfers, and prefetches their ids. Pages on disk are only requested, and are
    /// [read](crate::history::History::awaits_pages) before the next step.
    pub(crate) fn look_up(&mut self, transfers: &[(Transfer, u128)], found: &mut Vec<[AccountLookup; 2]>) {
        // Extend instead of collecting, which would move a kilobyte each and slow down single transfers.
        let mut txns = SmallVec::<TxnId, LOOKAHEAD>::new();
        let mut accounts = SmallVec::<[AccountId; 2], LOOKAHEAD>::new();
        txns.extend(transfers.iter().map(|(transfer, _)| TxnId::from(transfer)));
        accounts.extend(transfers.iter().map(|(transfer, _)| [transfer.debit, transfer.credit]));
        self.history.prefetch_all(&txns);
        self.shards.lookup_all(&accounts, found);
    }

    /// Submits a transfer between two accounts, already looked up.
    pub(crate) fn submit_transfer(
        &mut self,
        transfer: &Transfer,
        checksum: u128,
        accounts: [AccountLookup; 2],
        requester: Requester,
        author: &Author,
        deadline: LogTime,
    ) -> SubmitResult {
        let txn = TxnId::from(transfer);
        let by = author.number;
        if let Some(result) = early_refusal(self, transfer, accounts, author) {
            return SubmitResult::now(result);
        }

        // A retry gets the stored outcome, or joins the original request if that is still in progress. This precedes
        // the checks below, whose answers may have changed since.
        if let Some((outcome, replayed)) = self.history.prior_transfer_outcome(transfer).answer() {
            return SubmitResult::Finished { result: TransferResult::Done(outcome), replayed };
        }
        let attached =
            planted!(Bug::WaitingUnknown => None, else self.attach_retry(txn, || transfer.digest(), requester));
        if let Some(submitted) = attached {
            return submitted;
        }

        // A write to frozen data would be missing from the copy at the target of the move.
        let restriction = self.shards.account_restriction([transfer.debit, transfer.credit]);
        if planted!(Bug::WrittenWhileFrozen => false, else restriction == Some(MoveRestriction::Frozen)) {
            return SubmitResult::now(TransferResult::Retry);
        }

        let [debit, credit] = accounts;
        let credit = visible_to(&self.shards, Some(&author.grant), transfer.credit, credit);
        let effects = match needs::single_group_effects(self, transfer, [debit, credit]) {
            Ok(effects) => effects,
            Err(OperationError::Moved) => return SubmitResult::now(TransferResult::Moved),
            Err(OperationError::Busy) => return SubmitResult::now(TransferResult::Retry),
            Err(OperationError::Rejected(rejection)) => return self.reject_transfer(transfer, rejection, by),
        };

        match self.admission.decide_effects(&self.shards, &effects, Turn::LOCAL) {
            Admissibility::Never(reason) => {
                self.reject_transfer(transfer, self.admission.rejection(&self.shards, &effects, reason), by)
            }
            Admissibility::Now => {
                let stamp = self.clock.stamp(by, txn);
                self.post_all(&[standalone_posting(transfer, checksum, &effects).with_outcome()], stamp, None);
                SubmitResult::Committed
            }
            // A draining shard takes no new waiters, because they would delay its handover.
            Admissibility::Later if !self.admission.queue().pool_for(by).admits(1) || restriction.is_some() => {
                SubmitResult::now(TransferResult::Retry)
            }
            Admissibility::Later => {
                let needs = LockSet::from(effects.clone());
                let kind = QueuedKind::Transfer(Box::new(QueuedTransfer { transfer: *transfer, effects, by }));
                self.admission.enqueue(&mut self.shards, kind, Some(requester), needs, Turn::LOCAL, deadline);
                SubmitResult::Waiting
            }
        }
    }

    /// Joins a retry to the operation in progress under its id, so that it shares the result instead of executing
    /// again. Returns `None` if no operation is in progress.
    ///
    /// A request with different content must be retried. It is no conflict yet, because the operation may still end
    /// without an outcome.
    pub(crate) fn attach_retry(
        &mut self,
        txn: TxnId,
        digest: impl Fn() -> ContentDigest,
        requester: Requester,
    ) -> Option<SubmitResult> {
        let attached = if let Some(position) = self.admission.queue().position_of(txn) {
            let waiter = self.admission.queue().get(position).expect("the index refers to a waiting operation");
            let same = match &waiter.kind {
                QueuedKind::Transfer(waiting) => waiting.transfer.digest() == digest(),
                QueuedKind::Transaction(waiting) => waiting.digest == digest(),
                QueuedKind::Prepare(..) | QueuedKind::Read(..) => false,
            };
            same && self.admission.attach(position, requester)
        } else if self.commits.is_in_progress(txn) {
            self.commits.attach(txn, digest(), requester, self.limits.waiting)
        } else {
            return None;
        };
        Some(if attached { SubmitResult::Waiting } else { SubmitResult::now(TransferResult::Retry) })
    }

    /// Rejects a transfer. The rejection is stored, so that a delayed duplicate cannot commit after the client has seen
    /// it.
    fn reject_transfer(&mut self, transfer: &Transfer, rejection: Rejection, by: UserNumber) -> SubmitResult {
        let stamp = self.clock.stamp(by, TxnId::from(transfer));
        planted!(
            Bug::RejectionNotRecorded => {},
            else self.record_outcome(stamp.txn, Some(transfer.digest()), Some(rejection), stamp)
        );
        SubmitResult::now(TransferResult::Done(Outcome::Rejected(rejection.reason)))
    }

    /// Records the first outcome of an id: a rejection, or with `None` a commit.
    pub(crate) fn record_outcome(
        &mut self,
        txn: TxnId,
        digest: Option<ContentDigest>,
        rejection: Option<Rejection>,
        stamp: Stamp,
    ) {
        store_outcome(self, txn, digest, rejection, None, None, stamp);
    }

    /// Posts transfers that have passed all checks. They are posted together: each account obeys its rules before and
    /// after, not necessarily in between. `transaction` is the transaction that they belong to, if any.
    pub(crate) fn post_all(&mut self, posts: &[LocalPosting], stamp: Stamp, transaction: Option<TxnId>) {
        for post in posts {
            let row = self.shards.post(post, stamp, transaction);
            self.history.push_posted(&row, post.checksum);
            for shard in post.shards() {
                self.history.count_row(shard);
            }
            self.history.meter.count(|| LoadSample::Accounts(post.transfer.debit, post.transfer.credit));
            // A transaction writes the rows of all its operations together.
            if transaction.is_none() && post.places().any(|place| self.shards.row(place).flags.has(Flags::HISTORY)) {
                let mut legs = BalanceLegs::default();
                legs.posting(&self.shards, post);
                legs.write(self, stamp);
            }
        }

        // The rules apply to the net effect, so they are asserted only after all postings.
        for posting in posts {
            post::check(&self.shards, posting, transaction.is_none());
            for place in posting.places() {
                self.shards.touch(place, self.clock.applied);
                self.admission.wake_account(place);
            }
        }
    }

    /// Reconsiders a waiting operation after a change, if it still waits.
    pub(crate) fn reconsider(&mut self, position: QueuePosition, outputs: &mut Vec<ApplyOutput>) {
        let Some(waiter) = self.admission.queue().get(position) else { return };
        match &waiter.kind {
            QueuedKind::Read(account, place) => {
                let account = *account;
                let place = *place;
                if !self.is_in_doubt(place) {
                    self.admission.dequeue(&mut self.shards, position);
                    outputs.push(ApplyOutput::Read(account, Some(self.shards.scope(None).account(place))));
                }
            }
            QueuedKind::Prepare(txn, _) => self.reconsider_prepare(*txn, position, outputs),
            QueuedKind::Transfer(waiting) => {
                let QueuedTransfer { transfer, effects, by } = (**waiting).clone();
                let turn = Turn::LOCAL.at(position);
                let rejection = match self.admission.decide_effects(&self.shards, &effects, turn) {
                    // The period may have been closed while the transfer waited.
                    _ if self.admission.fences.check(&transfer).is_err() => Some(Reason::PeriodClosed.into()),
                    Admissibility::Later => {
                        return self.admission.keep_waiting(&mut self.shards, turn, effects.into());
                    }
                    Admissibility::Never(reason) => Some(self.admission.rejection(&self.shards, &effects, reason)),
                    Admissibility::Now => None,
                };

                let waiter = self.admission.dequeue(&mut self.shards, position);
                let stamp = self.clock.stamp(by, TxnId::from(&transfer));
                assert_open(&self.history, stamp.txn);
                if rejection.is_none() {
                    self.post_all(
                        &[standalone_posting(&transfer, transfer.checksum(), &effects).with_outcome()],
                        stamp,
                        None,
                    );
                } else {
                    self.record_outcome(stamp.txn, Some(transfer.digest()), rejection, stamp);
                }
                let outcome = Decision::of(rejection, stamp.date).outcome;
                self.notify_requesters(&waiter.requesters, false, &TransferResult::Done(outcome).into(), outputs);
            }
            QueuedKind::Transaction(waiting) => {
                let waiting = (**waiting).clone();
                self.reconsider_transaction(position, waiting, outputs);
            }
        }
    }

    /// Sends the result of a waiting operation to all its requesters. It is marked as replayed for all but the first,
    /// and for all of them if the coordinator has `already_reported` it.
    pub(crate) fn notify_requesters(
        &mut self,
        requesters: &[Requester],
        already_reported: bool,
        done: &TransactionDone,
        outputs: &mut Vec<ApplyOutput>,
    ) {
        for (number, requester) in requesters.iter().enumerate() {
            let replayed = done.result.is_outcome() && (already_reported || number > 0);
            let done = TransactionDone { replayed, ..done.clone() };
            let result = if requester.is_unbatched {
                CommandResult::Transaction(done)
            } else {
                CommandResult::Late(TransactionItem { index: requester.index, done })
            };
            outputs.push(ApplyOutput::Client(ClientOutput { command: requester.command, result }));
        }
    }

    /// Ends one expired waiter or hold. Returns false if there is none.
    ///
    /// Prepared transactions never expire, because their coordinator may have committed them. An expired waiter gets no
    /// outcome, so its id can be retried.
    pub(crate) fn expire_one(&mut self, outputs: &mut Vec<ApplyOutput>) -> bool {
        planted!(Bug::PreparedExpires => super::planted::release_old_prepares(self, self.clock.date), else {});
        let Some(position) = self.admission.queue().expired(self.clock.time) else {
            return self.expire_pending(outputs);
        };
        let waited_for = self.awaited_subject(position);
        evict(self, position, waited_for, outputs);
        true
    }

    /// Reads an account as soon as nothing is in doubt there. An earlier read could miss a commit that another group
    /// has already made visible.
    pub(crate) fn read_when_quiescent(&mut self, read: ReadCommand, outputs: &mut Vec<ApplyOutput>) {
        let account = read.account;
        let place = match self.shards.lookup(account) {
            AccountLookup::Local(place) => place,
            // The account may exist soon, so the client should retry.
            AccountLookup::NotFound if self.is_being_created(account) => {
                return outputs.push(ApplyOutput::ReadExpired(account));
            }
            AccountLookup::NotFound | AccountLookup::Unowned => return outputs.push(ApplyOutput::Read(account, None)),
            AccountLookup::Remote => return outputs.push(ApplyOutput::ReadExpired(account)),
        };

        let deadline = self.clock.time + read.deadline;
        if !self.is_in_doubt(place) {
            outputs.push(ApplyOutput::Read(account, Some(self.shards.scope(None).account(place))));
        } else if let Some(position) = self.admission.queue().read(account) {
            self.admission.extend_deadline(position, deadline);
        } else if self.admission.queue().is_full() || self.shards.account_restriction([account]).is_some() {
            outputs.push(ApplyOutput::ReadExpired(account));
        } else {
            let mut effects = AccountEffects::default();
            effects.push(AccountEffect { place, read: true, ..AccountEffect::default() });
            let kind = QueuedKind::Read(account, place);
            let turn = Turn::LOCAL.at(QueuePosition::FRONT);
            self.admission.enqueue(&mut self.shards, kind, None, effects.into(), turn, deadline);
        }
    }
}

/// Records the first outcome of an id, and with it the `record` of its name.
pub(super) fn store_outcome(
    state: &mut LedgerState,
    txn: TxnId,
    digest: Option<ContentDigest>,
    rejection: Option<Rejection>,
    record: Option<&EncodedRecord>,
    footprint: Option<Footprint>,
    stamp: Stamp,
) {
    if rejection.is_some() {
        state.history.meter.count(|| LoadSample::at(txn.first));
    }
    let stamp = planted!(Bug::OutcomeStampedLocally => state.clock.stamp(stamp.by, stamp.txn), else stamp);
    let checksum = state.history.record(txn, digest, rejection, record, footprint, stamp);
    own::count_outcome(&mut state.shards, txn, checksum);
}

/// Removes an operation from the queue without an outcome, and asks its requesters to retry.
pub(super) fn stop_waiting(state: &mut LedgerState, position: QueuePosition, outputs: &mut Vec<ApplyOutput>) {
    evict(state, position, None, outputs);
}

/// As [`stop_waiting`]. After a deadline, `waited_for` is the index of the subject that blocked the operation.
fn evict(state: &mut LedgerState, position: QueuePosition, waited_for: Option<u32>, outputs: &mut Vec<ApplyOutput>) {
    let waiter = state.admission.dequeue(&mut state.shards, position);
    match waiter.kind {
        QueuedKind::Read(account, _) => outputs.push(ApplyOutput::ReadExpired(account)),
        QueuedKind::Prepare(txn, _) => {
            state.end_prepare(txn, waited_for.map_or(VoteKind::Expired, VoteKind::TimedOut), outputs)
        }
        QueuedKind::Transfer(_) | QueuedKind::Transaction(_) => {
            let done = TransactionDone { waited_for, ..TransferResult::Retry.into() };
            state.notify_requesters(&waiter.requesters, false, &done, outputs);
        }
    }
}

/// The posting of a transfer outside a transaction, on the accounts of its `effects`.
pub(crate) fn standalone_posting(transfer: &Transfer, checksum: u128, effects: &AccountEffects) -> LocalPosting {
    let side = |debit: bool| {
        let found = effects.as_slice().iter().find(|effect| (effect.debit.posts > 0) == debit);
        found.map(|effect| effect.place)
    };
    let post = LocalPosting::new(*transfer, checksum, (side(true), side(false)));
    post.expect("a transfer with effects here has an account here")
}

/// Checks the parts of a transfer that do not depend on its accounts.
pub(crate) fn check_content(state: &LedgerState, transfer: &Transfer) -> Result<(), OperationError> {
    if transfer.is_too_late() && !state.clock.has_test_version() {
        return Err(OperationError::Rejected(Reason::Overflow.into()));
    }
    state.admission.fences.check(transfer).map_err(|reason| OperationError::Rejected(reason.into()))?;
    if transfer.amount == 0 {
        return Err(OperationError::Rejected(Reason::ZeroAmount.into()));
    }
    if transfer.debit == transfer.credit {
        return Err(OperationError::Rejected(Reason::SameAccount.into()));
    }
    Ok(())
}

/// The result of a transfer that is refused before its id is looked up. It is never stored.
fn early_refusal(
    state: &mut LedgerState,
    transfer: &Transfer,
    accounts: [AccountLookup; 2],
    by: &Author,
) -> Option<TransferResult> {
    if transfer.id == TransferId(0) {
        return Some(TransferResult::Done(Outcome::Rejected(Reason::ZeroId)));
    }
    let [debit, _] = accounts;
    if debit == AccountLookup::Remote {
        return Some(TransferResult::Moved);
    }
    if let Err(error) = AccessCheck::single_group(state, &by.grant).transfer(transfer, accounts) {
        planted!(Bug::DenialIsFinal => super::planted::record_denial(state, transfer.into(), by.number), else {});
        return Some(error.into());
    }
    planted!(Bug::FenceBeforeOutcome => state.admission.fences.check(transfer).is_err(), else false)
        .then_some(TransferResult::Done(Outcome::Rejected(Reason::PeriodClosed)))
}
