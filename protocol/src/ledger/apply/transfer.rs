//! Applies single-group operations: transfers, reads through the log, and queued operations.

use smallvec::SmallVec;

use super::balances::Legs;
use super::needs;
use crate::ids::{AccountId, Age, TransferId, TxnId};
use crate::ledger::access::Access;
use crate::ledger::admission::Fit;
use crate::ledger::admission::lock_set::{AccountEffect, AccountEffects, LockSet, WaitPoint};
use crate::ledger::admission::order::{Ahead, PriorityClass, QueuePosition, TxnAge};
use crate::ledger::admission::queue::{QueuedKind, QueuedTransfer, Requester};
use crate::ledger::history::footprint::Footprint;
use crate::ledger::history::outcomes::assert_open;
use crate::ledger::history::records::EncodedRecord;
use crate::ledger::meter::Sample;
use crate::ledger::shards::accounts::Lookup;
use crate::ledger::shards::moves::Closing;
use crate::ledger::shards::own;
use crate::ledger::shards::post;
use crate::ledger::shards::post::Posting;
use crate::ledger::shards::scope::seen;
use crate::ledger::state::LedgerState;
use crate::ledger::users::{Author, Stamp, UserNumber};
use crate::message::client::{TransactionDone, TransactionItem};
use crate::message::command::ReadCommand;
use crate::message::output::{ClientOutput, CommandResult, Output};
use crate::message::txn::VoteKind;
use crate::model::{ContentDigest, Decision, Flags, Outcome, Reason, Rejection, Transfer, TransferResult};
use crate::planted::{Bug, planted};
use crate::time::LogTime;

/// The result of submitting a transfer.
pub(crate) enum Submitted {
    /// It committed now.
    Committed,
    /// It waits.
    Waits,
    /// It has a result.
    Known {
        result: TransferResult,
        /// Whether it had the result before.
        replayed: bool,
    },
}

impl Submitted {
    fn now(result: TransferResult) -> Submitted {
        Submitted::Known { result, replayed: false }
    }
}

/// The number of transfers whose accounts and ids are looked up together, so that their cache misses overlap.
pub(crate) const AHEAD: usize = 32;

/// The reason why the needs of an operation cannot be determined or met.
pub(crate) enum OperationError {
    /// The operation can never succeed.
    Never(Rejection),
    /// Another group owns some of its data.
    Moved,
    /// Another operation is in progress under one of its ids.
    Busy,
}

impl OperationError {
    /// Changes the rejection, if it is one.
    pub(super) fn map(self, change: impl FnOnce(Rejection) -> Rejection) -> OperationError {
        if let OperationError::Never(rejection) = self { OperationError::Never(change(rejection)) } else { self }
    }
}

impl LedgerState {
    /// Looks up the accounts of several transfers, and prefetches their ids. Pages on disk are only requested, and are
    /// [read](crate::ledger::history::History::awaits_pages) before the next step.
    pub(crate) fn look_up(&mut self, transfers: &[(Transfer, u128)], found: &mut Vec<[Lookup; 2]>) {
        // Extend instead of collecting, which would move a kilobyte each and slow down single transfers.
        let mut txns = SmallVec::<[TxnId; AHEAD]>::new();
        let mut accounts = SmallVec::<[[AccountId; 2]; AHEAD]>::new();
        txns.extend(transfers.iter().map(|(transfer, _)| TxnId::from(transfer)));
        accounts.extend(transfers.iter().map(|(transfer, _)| [transfer.debit, transfer.credit]));
        self.history.fetch(&txns);
        self.shards.lookup_all(&accounts, found);
    }

    /// Submits a transfer between two accounts, already looked up.
    pub(crate) fn submit(
        &mut self,
        transfer: &Transfer,
        checksum: u128,
        accounts: [Lookup; 2],
        requester: Requester,
        author: &Author,
        deadline: LogTime,
    ) -> Submitted {
        let txn = TxnId::from(transfer);
        let by = author.number;
        if let Some(result) = refusal(self, transfer, accounts, author) {
            return Submitted::now(result);
        }

        // A retry gets the stored outcome, or joins the original request if that is still in progress. This precedes
        // the checks below, whose answers may have changed since.
        if let Some((outcome, replayed)) = self.history.known_transfer(transfer).answer() {
            return Submitted::Known { result: TransferResult::Done(outcome), replayed };
        }
        let attached = planted!(Bug::WaitingUnknown => None, else self.attach(txn, || transfer.digest(), requester));
        if let Some(submitted) = attached {
            return submitted;
        }

        // A write to frozen data would be missing from the copy at the target of the move.
        let restriction = self.shards.closing_at([transfer.debit, transfer.credit]);
        if planted!(Bug::WrittenWhileFrozen => false, else restriction == Some(Closing::Frozen)) {
            return Submitted::now(TransferResult::Retry);
        }

        let credit = seen(&self.shards, Some(&author.grant), transfer.credit, accounts[1]);
        let effects = match needs::effects_within(self, transfer, [accounts[0], credit]) {
            Ok(effects) => effects,
            Err(OperationError::Moved) => return Submitted::now(TransferResult::Moved),
            Err(OperationError::Busy) => return Submitted::now(TransferResult::Retry),
            Err(OperationError::Never(rejection)) => return self.reject_now(transfer, rejection, by),
        };

        match self.admission.judge_effects(&self.shards, &effects, Ahead::All) {
            Fit::Never(reason) => {
                self.reject_now(transfer, self.admission.rejection(&self.shards, &effects, reason), by)
            }
            Fit::Now => {
                let stamp = self.clock.stamp(by, txn);
                self.post_all(&[alone(transfer, checksum, &effects).named()], stamp, None);
                Submitted::Committed
            }
            // A draining shard takes no new waiters, because they would delay its handover.
            Fit::Later if !self.admission.queue().places_for(by).admits(1) || restriction.is_some() => {
                Submitted::now(TransferResult::Retry)
            }
            Fit::Later => {
                self.clock.ages = self.clock.ages.saturating_add(1);
                let txn_age = TxnAge { age: Age { counter: self.clock.ages, id: transfer.id }, txn };
                let needs = LockSet::from(effects.clone());
                let kind = QueuedKind::Transfer(Box::new(QueuedTransfer { transfer: *transfer, effects, by }));
                self.enqueue(PriorityClass::Local, (kind, txn_age, vec![requester]), deadline, &needs);
                Submitted::Waits
            }
        }
    }

    /// Joins a retry to the operation in progress under its id, so that it shares the result instead of executing
    /// again. Returns `None` if no operation is in progress.
    ///
    /// A request with different content must be retried. It is no conflict yet, because the operation may still end
    /// without an outcome.
    pub(crate) fn attach(
        &mut self,
        txn: TxnId,
        digest: impl Fn() -> ContentDigest,
        requester: Requester,
    ) -> Option<Submitted> {
        let attached = if let Some(position) = self.admission.queue().named(txn) {
            let waiter = self.admission.queue().get(position).expect("the index refers to a waiting operation");
            let same = match &waiter.what {
                QueuedKind::Transfer(waiting) => waiting.transfer.digest() == digest(),
                QueuedKind::Transaction(waiting) => waiting.digest == digest(),
                QueuedKind::Prepare(_) | QueuedKind::Read(..) => false,
            };
            same && self.admission.attach(position, requester)
        } else if self.commits.is_under_way(txn) {
            self.commits.attach(txn, digest(), requester, self.limits.waiting)
        } else {
            return None;
        };
        if !attached {
            return Some(Submitted::now(TransferResult::Retry));
        }
        if let Some(session) = requester.session {
            self.sessions.begin_waiting(session);
        }
        Some(Submitted::Waits)
    }

    /// Rejects a transfer. The rejection is stored, so that a delayed duplicate cannot commit after the client has seen
    /// it.
    fn reject_now(&mut self, transfer: &Transfer, rejection: Rejection, by: UserNumber) -> Submitted {
        let stamp = self.clock.stamp(by, TxnId::from(transfer));
        planted!(
            Bug::RejectionNotRecorded => {},
            else self.record(stamp.txn, Some(transfer.digest()), Some(rejection), stamp)
        );
        Submitted::now(TransferResult::Done(Outcome::Rejected(rejection.reason)))
    }

    /// Records the first outcome of an id: a rejection, or with `None` a commit.
    pub(crate) fn record(
        &mut self,
        txn: TxnId,
        digest: Option<ContentDigest>,
        rejection: Option<Rejection>,
        stamp: Stamp,
    ) {
        record_with(self, txn, digest, rejection, None, None, stamp);
    }

    /// Posts transfers that have passed all checks. They are posted together: each account obeys its rules before and
    /// after, not necessarily in between. `transaction` is the transaction that they belong to, if any.
    pub(crate) fn post_all(&mut self, posts: &[Posting], stamp: Stamp, transaction: Option<TxnId>) {
        for post in posts {
            let row = self.shards.post(post, stamp, transaction);
            self.history.push_posted(&row, post.checksum);
            for shard in post.shards() {
                self.history.count_row(shard);
            }
            self.history.meter.count(|| Sample::Accounts(post.transfer.debit, post.transfer.credit));
            // A transaction writes the rows of all its operations together.
            if transaction.is_none() && post.places().any(|place| self.shards.row(place).flags.has(Flags::HISTORY)) {
                let mut legs = Legs::default();
                legs.posting(&self.shards, post);
                legs.write(self, stamp);
            }
        }

        // The rules apply to the net effect, so they are asserted only after all postings.
        for posting in posts {
            post::check(&self.shards, posting, transaction.is_none());
            for place in posting.places() {
                self.shards.touch(place, self.clock.applied);
                self.admission.wake(&self.shards, WaitPoint::Account(place), None);
            }
        }
    }

    /// Adds an operation to the queue, which must not be full.
    pub(crate) fn enqueue(
        &mut self,
        class: PriorityClass,
        (kind, txn_age, requesters): (QueuedKind, TxnAge, Vec<Requester>),
        deadline: LogTime,
        needs: &LockSet,
    ) -> QueuePosition {
        for session in requesters.iter().filter_map(|requester| requester.session) {
            self.sessions.begin_waiting(session);
        }
        self.admission.enqueue(&mut self.shards, class, (kind, txn_age, requesters), deadline, needs)
    }

    /// Reconsiders a waiting operation after a change, if it still waits.
    pub(crate) fn reconsider(&mut self, position: QueuePosition, outputs: &mut Vec<Output>) {
        let Some(waiter) = self.admission.queue().get(position) else { return };
        match &waiter.what {
            QueuedKind::Read(account, place) => {
                let account = *account;
                let place = *place;
                if !self.is_in_doubt(place) {
                    self.admission.dequeue(&mut self.shards, position);
                    outputs.push(Output::Read(account, Some(self.shards.scope(None).account(place))));
                }
            }
            QueuedKind::Prepare(txn) => self.reconsider_prepare(*txn, position, outputs),
            QueuedKind::Transfer(waiting) => {
                let QueuedTransfer { transfer, effects, by } = (**waiting).clone();
                let rejection = match self.admission.judge_effects(&self.shards, &effects, Ahead::Before(position)) {
                    // The period may have been closed while the transfer waited.
                    _ if self.admission.fences.check(&transfer).is_err() => Some(Reason::PeriodClosed.into()),
                    Fit::Later => return self.admission.keep_waiting(&mut self.shards, position, &effects.into()),
                    Fit::Never(reason) => Some(self.admission.rejection(&self.shards, &effects, reason)),
                    Fit::Now => None,
                };

                let waiter = self.admission.dequeue(&mut self.shards, position);
                let stamp = self.clock.stamp(by, TxnId::from(&transfer));
                assert_open(&self.history, stamp.txn);
                if rejection.is_none() {
                    self.post_all(&[alone(&transfer, transfer.checksum(), &effects).named()], stamp, None);
                } else {
                    self.record(stamp.txn, Some(transfer.digest()), rejection, stamp);
                }
                let outcome = Decision::of(rejection, stamp.date).outcome;
                self.tell(&waiter.requesters, false, &TransferResult::Done(outcome).into(), outputs);
            }
            QueuedKind::Transaction(waiting) => {
                let waiting = (**waiting).clone();
                self.reconsider_transaction(position, waiting, outputs);
            }
        }
    }

    /// Sends the result of a waiting operation to all its requesters. It is marked as replayed for all but the first,
    /// and for all of them if the coordinator has `already_reported` it.
    pub(crate) fn tell(
        &mut self,
        requesters: &[Requester],
        already_reported: bool,
        done: &TransactionDone,
        outputs: &mut Vec<Output>,
    ) {
        for (number, requester) in requesters.iter().enumerate() {
            if let Some(session) = requester.session {
                self.sessions.end_waiting(session, self.clock.time);
            }
            let replayed = done.result.is_outcome() && (already_reported || number > 0);
            let done = TransactionDone { replayed, ..done.clone() };
            let result = if requester.alone {
                CommandResult::Transaction(done)
            } else {
                CommandResult::Late(TransactionItem { index: requester.index, done })
            };
            outputs.push(Output::Client(ClientOutput { command: requester.command, result }));
        }
    }

    /// Ends one expired waiter, hold or session. Returns false if there is none.
    ///
    /// Prepared transactions never expire, because their coordinator may have committed them. An expired waiter gets no
    /// outcome, so its id can be retried.
    pub(crate) fn expire_one(&mut self, outputs: &mut Vec<Output>) -> bool {
        planted!(Bug::PreparedExpires => super::planted::lose_holds(self, self.clock.date), else {});
        let Some(position) = self.admission.queue().expired(self.clock.time) else {
            return self.expire_pending(outputs) || self.sessions.expire_one(self.clock.time);
        };
        stop_waiting(self, position, outputs);
        true
    }

    /// Reads an account as soon as nothing is in doubt there. An earlier read could miss a commit that another group
    /// has already made visible.
    pub(crate) fn read_in_turn(&mut self, read: ReadCommand, outputs: &mut Vec<Output>) {
        let account = read.account;
        let place = match self.shards.lookup(account) {
            Lookup::Local(place) => place,
            // The account may exist soon, so the client should retry.
            Lookup::NotFound if self.is_being_created(account) => {
                return outputs.push(Output::ReadExpired(account));
            }
            Lookup::NotFound | Lookup::Unowned => return outputs.push(Output::Read(account, None)),
            Lookup::Remote => return outputs.push(Output::ReadExpired(account)),
        };

        let deadline = self.clock.time + read.deadline;
        if !self.is_in_doubt(place) {
            outputs.push(Output::Read(account, Some(self.shards.scope(None).account(place))));
        } else if let Some(position) = self.admission.queue().read(account) {
            self.admission.extend(position, deadline);
        } else if self.admission.queue().is_full() || self.shards.closing_at([account]).is_some() {
            outputs.push(Output::ReadExpired(account));
        } else {
            self.clock.ages = self.clock.ages.saturating_add(1);
            let txn = TxnId { id: TransferId(0), first: account };
            let txn_age = TxnAge { age: Age { counter: self.clock.ages, id: TransferId(0) }, txn };
            let mut effects = AccountEffects::default();
            effects.push(AccountEffect { place, read: true, ..AccountEffect::default() });
            let kind = QueuedKind::Read(account, place);
            self.enqueue(PriorityClass::Read, (kind, txn_age, Vec::new()), deadline, &effects.into());
        }
    }
}

/// Records the first outcome of an id, and with it the `record` of its name.
pub(super) fn record_with(
    state: &mut LedgerState,
    txn: TxnId,
    digest: Option<ContentDigest>,
    rejection: Option<Rejection>,
    record: Option<&EncodedRecord>,
    footprint: Option<Footprint>,
    stamp: Stamp,
) {
    if rejection.is_some() {
        state.history.meter.count(|| Sample::at(txn.first));
    }
    let stamp = planted!(Bug::OutcomeStampedLocally => state.clock.stamp(stamp.by, stamp.txn), else stamp);
    let checksum = state.history.record(txn, digest, rejection, record, footprint, stamp);
    own::count_outcome(&mut state.shards, txn, checksum);
}

/// Removes an operation from the queue without an outcome, and asks its requesters to retry.
pub(super) fn stop_waiting(state: &mut LedgerState, position: QueuePosition, outputs: &mut Vec<Output>) {
    let waiter = state.admission.dequeue(&mut state.shards, position);
    match waiter.what {
        QueuedKind::Read(account, _) => outputs.push(Output::ReadExpired(account)),
        QueuedKind::Prepare(txn) => state.end_prepare(txn, VoteKind::Expired, outputs),
        QueuedKind::Transfer(_) | QueuedKind::Transaction(_) => {
            state.tell(&waiter.requesters, false, &TransferResult::Retry.into(), outputs);
        }
    }
}

/// The posting of a transfer outside a transaction, on the accounts of its `effects`.
pub(crate) fn alone(transfer: &Transfer, checksum: u128, effects: &AccountEffects) -> Posting {
    let side = |debit: bool| {
        let found = effects.as_slice().iter().find(|effect| (effect.debit.posts > 0) == debit);
        found.map(|effect| effect.place)
    };
    let post = Posting::new(*transfer, checksum, (side(true), side(false)));
    post.expect("a transfer with effects here has an account here")
}

/// Checks the parts of a transfer that do not depend on its accounts.
pub(crate) fn check_content(state: &LedgerState, transfer: &Transfer) -> Result<(), OperationError> {
    if transfer.is_too_late() && !state.clock.has_test_level() {
        return Err(OperationError::Never(Reason::Overflow.into()));
    }
    state.admission.fences.check(transfer).map_err(|reason| OperationError::Never(reason.into()))?;
    if transfer.amount == 0 {
        return Err(OperationError::Never(Reason::ZeroAmount.into()));
    }
    if transfer.debit == transfer.credit {
        return Err(OperationError::Never(Reason::SameAccount.into()));
    }
    Ok(())
}

/// The result of a transfer that is refused before its id is looked up. It is never stored.
fn refusal(state: &mut LedgerState, transfer: &Transfer, accounts: [Lookup; 2], by: &Author) -> Option<TransferResult> {
    if transfer.id == TransferId(0) {
        return Some(TransferResult::Done(Outcome::Rejected(Reason::ZeroId)));
    }
    if accounts[0] == Lookup::Remote {
        return Some(TransferResult::Moved);
    }
    if let Err(barred) = Access::whole(state, &by.grant).transfer(transfer, accounts) {
        planted!(Bug::DenialIsFinal => super::planted::record_denial(state, transfer.into(), by.number), else {});
        return Some(barred.into());
    }
    planted!(Bug::FenceBeforeOutcome => state.admission.fences.check(transfer).is_err(), else false)
        .then_some(TransferResult::Done(Outcome::Rejected(Reason::PeriodClosed)))
}
