//! Applies the commands of two-phase commit. [`table`] decides what each command means in the current state, and this
//! module executes that.
//!
//! | command | logged by | effect |
//! |---|---|---|
//! | `Begin` | the coordinator | creates the record, and votes on the coordinator's own part |
//! | `Prepare` | each other participant | votes on its part, or queues it |
//! | `Decide` | the coordinator | the commit point: stores the verdict, and applies or releases its own part |
//! | `Resolve` | each other participant | applies or releases its part, and acknowledges |
//!
//! An *attempt* is one try at committing a transaction. A group *holds* an attempt while it is prepared or queued
//! there. A *row* is a case in one of the decision tables, and an attempt's *needs* are its locks and its effects on
//! accounts.
//!
//! # Invariants
//!
//! In addition to those of the records (`commit/mod.rs`):
//!
//! - Every check runs before the yes vote, and the vote reserves everything that the checks relied on. Applying a
//!   commit cannot fail.
//! - A commit has the same timestamp in all groups, which is not below that of any vote. So a cut contains all of a
//!   transaction or none of it.
//! - A participant acknowledges a commit only after applying it, and applies it only once.

use std::sync::Arc;

use drachma_protocol::ids::{Attempt, TxnId};
use drachma_protocol::message::client::{RefusalReason, TransactionDone};
use drachma_protocol::message::command::{Begin, Cancel, Decide, Prepare, Resolve, Verdict};
use drachma_protocol::message::txn::VoteKind;
use drachma_protocol::model::{
    Action, Grant, NewAccount, OperationReply, Outcome, Permission, Reason, Reply, Transaction, TransferResult,
};
use drachma_protocol::placement::account_locations::AccountLocator;
use drachma_protocol::planted::planted;
use drachma_protocol::time::{Moment, Span};

use crate::access::{AccessCheck, AccessError, must_not_wait};
use crate::admission::Admissibility;
use crate::admission::lock_set::LockSet;
use crate::admission::order::{QueuePosition, Turn};
use crate::admission::queue::QueuedKind;
use crate::apply::decoded::DecodedAction;
use crate::apply::needs::LockSetBuilder;
use crate::apply::transfer::{OperationError, standalone_posting, stop_waiting};
use crate::apply::{capacity, names};
use crate::commit::table::{self, BeginRow, CancelRow, DecideRow, HeldAttempt, PrepareRow, RecordState, ResolveRow};
use crate::commit::{CapacityClaim, CoordinatorRecord, DecidedAttempt, Participation};
use crate::history::footprint::Footprint;
use crate::history::outcomes::PriorOutcome;
use crate::output::{ApplyOutput, CommandResult, CoordinatedTxn, TxnOutput};
use crate::shards::Shards;
use crate::shards::accounts::AccountLookup;
use crate::shards::evaluate::{
    Evaluation, evaluate_new, evaluate_prepared, has_values_for, key_growth, merge_replies, swap_replies, vote_replies,
};
use crate::shards::moves::{self, MoveRestriction};
use crate::shards::reserve::check_action;
use crate::shards::scope::has_share;
use crate::state::LedgerState;
use crate::users::{Stamp, UserNumber};

/// How a prepare may wait.
#[derive(Clone, Copy)]
struct Patience {
    /// Whether its attempt asks the groups in ascending order.
    is_ordered: bool,
    /// The time until its coordinator stops waiting for votes.
    remaining: Span,
}

impl Patience {
    /// Whether the attempt can hold nothing in a higher group while it waits here.
    fn may_wait(self, held: &Participation, shards: &Shards) -> bool {
        let mut higher = held.participants.groups().filter(|group| *group > shards.group());
        planted!(Bug::WaitsInAnyGroup => true, else self.is_ordered)
            || !higher.any(|group| held.participants.has_data_in(group, &held.action, shards.map()))
    }

    /// The longest wait. It leaves time for the other groups, and for the vote to arrive. Otherwise, under overload,
    /// each prepare would get its turn just as its coordinator gives up.
    fn limit(self) -> Span {
        Span(self.remaining.0 - self.remaining.0 / 4)
    }
}

/// The vote on a transaction whose needs here could not be determined.
fn vote_for_error(error: &OperationError) -> VoteKind {
    match error {
        OperationError::Rejected(rejection) => VoteKind::No(*rejection),
        OperationError::Moved => VoteKind::Moved,
        OperationError::Busy => VoteKind::Expired,
    }
}

/// Whether this group may coordinate a `Begin`. Shards and accounts may have moved since it was proposed.
fn may_coordinate(shards: &Shards, Begin { txn, attempt, participants, .. }: &Begin, action: &Action) -> bool {
    let map = shards.map();
    let home = shards.group();
    let assigned_shard = participants.share(home).relocated.shard_of(map, txn.first);

    attempt.home == home
            // The first account is still here, at the attempt's generation. Attempts from different homes are ordered
            // by generation, because their ballots cannot be compared.
            && assigned_shard
                .filter(|_| assigned_shard == shards.locate(txn.first))
                .and_then(|shard| moves::generation_of(shards, shard))
                == Some(attempt.generation)
            && action.txn(map) == *txn
            // Every shard that the action uses has a participant, or some of its data would not be locked.
            && participants.are_complete(home, action, map)
            // New transactions must not keep a shard from draining.
            && moves::attempt_restriction(shards, participants.share(home), action).is_none()
}

impl LedgerState {
    /// Whether an operation that this group decides is in progress under the id. No correct peer can be deciding the id
    /// at the same time.
    pub(super) fn is_deciding(&self, txn: TxnId) -> bool {
        self.commits.is_undecided(txn) || self.admission.queue().position_of(txn).is_some()
    }

    /// Outputs a vote of this group. If it is the coordinator, also stores the vote in its record, because a new leader
    /// has no other source for it.
    fn cast_vote(&mut self, txn: TxnId, attempt: Attempt, action: &Action, vote: VoteKind) -> ApplyOutput {
        let vote = match (vote, action.transaction()) {
            (VoteKind::No(rejection), Some(whole)) => VoteKind::No(self.unless_guard_fails(whole, rejection)),
            _ => vote,
        };
        if attempt.home == self.shards.group() {
            self.commits.keep_own_vote(txn, vote);
        }
        let prepared = self.commits.held(txn).filter(|_| vote == VoteKind::Yes);
        let values = prepared.map(|held| vote_replies(held.scope(&self.shards), &held.action)).unwrap_or_default();
        // A repeated yes reports its original moment, which is the one that holds back the watermark.
        let at = prepared.map_or_else(|| self.clock.tick(), |held| held.since);
        ApplyOutput::Txn(TxnOutput::Voted { txn, attempt, vote, at, values })
    }

    /// Coordinator: begins a transaction. `decoded` is `None` if its action is malformed.
    pub(crate) fn begin_transaction(
        &mut self,
        begin: Begin,
        decoded: Option<DecodedAction>,
        outputs: &mut Vec<ApplyOutput>,
    ) {
        let Begin { txn, attempt, .. } = begin;
        let Some(decoded) = decoded else { return outputs.push(ApplyOutput::Txn(TxnOutput::Void { txn, attempt })) };

        // Summarise the state of the id, and look it up in the decision table.
        let known = self.view().prior_outcome(txn, decoded.digest);
        let record = self.commits.compare_record(txn, attempt);
        let live = matches!(record, RecordState::Live | RecordState::LiveOther);
        let is_held_or_nested = self.commits.held(txn).is_some() || self.commits.is_nested(txn);
        let has_rival = self.admission.queue().position_of(txn).is_some() || (!live && is_held_or_nested);
        let row = if may_coordinate(&self.shards, &begin, &decoded.action) {
            table::begin(attempt.ballot == self.clock.leader, known, record, has_rival)
        } else {
            BeginRow::Stale
        };
        self.commits.count_row(row.row());

        // Check the user's rights before revealing a stored outcome or its replies.
        let replies = if known == PriorOutcome::Committed { self.replies.get(txn) } else { None };
        let access = AccessCheck::cross_group(self, &begin.by);
        let allowed = access.action(txn, &decoded.action).and(access.replies(replies.as_deref().unwrap_or_default()));
        let output = match row {
            BeginRow::Stale | BeginRow::UnderWay | BeginRow::Ended => TxnOutput::Void { txn, attempt },
            BeginRow::Repeated => return,
            _ if allowed == Err(AccessError::Denied) => TxnOutput::Denied { txn, attempt },
            _ if allowed.is_err() => TxnOutput::Void { txn, attempt },
            BeginRow::Known => {
                let (outcome, replayed) = known.answer().expect("this row has an outcome");
                let decision = names::stored_decision(self, txn, outcome);
                let revision = decoded.action.transaction().and_then(|whole| self.stored_revision(txn, whole, outcome));
                TxnOutput::Known { txn, attempt, outcome, replayed, replies, decision, revision }
            }
            BeginRow::Fresh | BeginRow::Again
                if self.commits.has_too_many_unacknowledged(&begin.participants, self.limits.in_doubt_per_group) =>
            {
                TxnOutput::Void { txn, attempt }
            }
            BeginRow::Fresh | BeginRow::Again => return self.begin_attempt(begin, decoded, outputs),
        };
        outputs.push(ApplyOutput::Txn(output));
    }

    /// Creates the coordinator's record for a new attempt, and votes on this group's own part.
    fn begin_attempt(&mut self, begin: Begin, decoded: DecodedAction, outputs: &mut Vec<ApplyOutput>) {
        let DecodedAction { action, digest, record: cached } = decoded;
        let Begin { txn, attempt, is_ordered, participants, action: _, deadline, by } = begin;
        let number = self.users.number(by.user());
        let patience = Patience { is_ordered, remaining: deadline };
        // The deadline travels as a duration, because the log times of different groups cannot be compared.
        let deadline = self.clock.time + deadline;

        let record = CoordinatedTxn {
            txn,
            attempt,
            is_ordered,
            participants: participants.clone(),
            action: action.clone(),
            deadline,
            vote: None,
            values: Vec::new(),
            verdict: None,
            at: Moment::default(),
            swapped: Vec::new(),
            by: by.clone(),
        };
        let coordination = CoordinatorRecord { record, digest, requesters: Vec::new(), cached };
        self.commits.insert_record(coordination, self.shards.group());
        outputs.push(ApplyOutput::Txn(TxnOutput::Begun { txn, attempt }));

        let held = Participation {
            txn,
            attempt,
            participants,
            action: action.clone(),
            digest,
            needs: LockSet::default(),
            since: self.clock.peek(),
            waiting: None,
            by: number,
            claim: CapacityClaim::default(),
        };
        outputs.push(match self.evaluate_prepare(held, &by, patience) {
            Some(vote) => self.cast_vote(txn, attempt, &action, vote),
            None => ApplyOutput::Txn(TxnOutput::Queued { txn, attempt }),
        });
    }

    /// Participant: prepares a transaction.
    pub(crate) fn prepare_transaction(
        &mut self,
        prepare: Prepare,
        decoded: DecodedAction,
        outputs: &mut Vec<ApplyOutput>,
    ) {
        let Prepare { txn, attempt, is_ordered, participants, action: _, deadline, by: grant } = prepare;
        if attempt.home == self.shards.group() {
            return; // This group decides it, and prepares its own part with the `Begin`.
        }

        let DecodedAction { action, digest, .. } = decoded;
        let vote = if action.txn(self.shards.map()) != txn {
            Some(VoteKind::No(Reason::IdConflict.into()))
        } else {
            let own = self.is_deciding(txn);
            let held = if own { HeldAttempt::Own } else { self.commits.compare_held(txn, attempt) };
            let known =
                planted!(Bug::CreditUnchecked => PriorOutcome::Open, else self.view().prior_outcome(txn, digest));
            let row = table::prepare(known, held);
            self.commits.count_row(row.row());

            let new = Participation {
                txn,
                attempt,
                participants,
                action: action.clone(),
                digest,
                needs: LockSet::default(),
                since: self.clock.peek(),
                waiting: None,
                by: self.users.number(grant.user()),
                claim: CapacityClaim::default(),
            };
            let vote = self.vote_on(row, new, &grant, Patience { is_ordered, remaining: deadline });
            if vote.is_none() && matches!(row, PrepareRow::Fresh | PrepareRow::Replace) {
                outputs.push(ApplyOutput::Txn(TxnOutput::Queued { txn, attempt }));
            }
            vote
        };
        if let Some(vote) = vote {
            outputs.push(self.cast_vote(txn, attempt, &action, vote));
        }
    }

    /// Executes a row of the prepare table. Returns `None` if there is no vote to send now.
    fn vote_on(&mut self, row: PrepareRow, new: Participation, by: &Grant, patience: Patience) -> Option<VoteKind> {
        match row {
            PrepareRow::Committed => Some(VoteKind::AlreadyCommitted),
            PrepareRow::Rejected(reason) => Some(VoteKind::No(reason.into())),
            PrepareRow::Conflict => Some(VoteKind::No(Reason::IdConflict.into())),
            PrepareRow::Busy | PrepareRow::Unresolved => Some(VoteKind::InProgress),
            PrepareRow::Repeat => Some(VoteKind::Yes),
            PrepareRow::Quiet | PrepareRow::Stale => None,
            PrepareRow::Fresh | PrepareRow::Replace => {
                if row == PrepareRow::Replace {
                    self.release_attempt(new.txn);
                }
                // Only this group knows the ledgers of its accounts, so the coordinator cannot have checked the rights
                // to them.
                let allowed = planted!(
                    Bug::ParticipantTrusts => Ok(()),
                    else AccessCheck::cross_group(self, by).action(new.txn, &new.action)
                );
                match allowed {
                    Ok(()) => self.evaluate_prepare(new, by, patience),
                    Err(error) => Some(error.into()),
                }
            }
        }
    }

    /// Votes on a new attempt; returns `None` if it waits.
    fn evaluate_prepare(&mut self, mut held: Participation, by: &Grant, patience: Patience) -> Option<VoteKind> {
        let listed = held.listed(&self.shards);
        if !has_share(&self.shards, listed, &held.action) {
            // Some of the data assigned to this group has moved. No other group would lock or apply it.
            return Some(VoteKind::Moved);
        }
        if moves::attempt_restriction(&self.shards, listed, &held.action).is_some() {
            // Refuse instead of waiting for the move. Otherwise two shards that move towards each other could each wait
            // for the other to drain.
            return Some(VoteKind::Expired);
        }

        let scope = self.shards.scope(Some(listed)).seen_by(Some(by));
        let needs = match LockSetBuilder::of_action(self, &held.action, scope) {
            Ok(needs) if self.admission.try_charge_locks(held.by, &needs) => needs,
            Ok(_) => return Some(VoteKind::Expired),
            Err(error) => return Some(vote_for_error(&error)),
        };
        held.needs = needs;

        let needs = &held.needs;
        let transaction = held.action.transaction();
        let mut turn = Turn::PREPARE;
        match self.admission.decide_new(&self.shards, needs, transaction, &mut turn) {
            Admissibility::Never(reason) => {
                Some(VoteKind::No(self.admission.rejection(&self.shards, &needs.effects, reason)))
            }
            Admissibility::Now => Some(self.vote_admitted(held)),
            // Waiting could close a cycle across groups.
            Admissibility::Later if !patience.may_wait(&held, &self.shards) => Some(VoteKind::Blocked),
            Admissibility::Later if !self.admission.may_queue(needs, turn, held.by, by) => Some(VoteKind::Expired),
            Admissibility::Later if transaction.is_some_and(|whole| must_not_wait(whole, by)) => {
                Some(VoteKind::Expired)
            }
            Admissibility::Later => {
                let kind = QueuedKind::Prepare(held.txn, held.by);
                let deadline = self.clock.time + patience.limit();
                let position = self.admission.enqueue(&mut self.shards, kind, None, needs.clone(), turn, deadline);
                held.waiting = Some(position);
                self.commits.insert_waiting(held);
                None
            }
        }
    }

    /// Votes on an attempt whose accounts have headroom and whose locks are free. A yes vote reserves everything that
    /// it needs.
    fn vote_admitted(&mut self, mut held: Participation) -> VoteKind {
        self.expire_keys_of(&held.needs);
        let scope = held.scope(&self.shards);
        let transaction = held.action.transaction();
        if transaction.is_some_and(|transaction| !self.admission.budget.try_admit(held.by, transaction)) {
            return VoteKind::Expired;
        }

        // This is the last chance to refuse: evaluate the conditions, the holds and the capacity limits.
        let mut evaluation = Evaluation::default();
        let checked = transaction.map_or(Ok(()), |transaction| {
            evaluate_new(scope, transaction, &mut evaluation)?;
            capacity::check(self, scope, transaction, &evaluation, held.by)
        });
        self.admission.budget.charge_bytes(held.by, evaluation.bytes);
        if let Err(rejection) = check_action(scope, &self.history, &held.action, self.clock.date).and(checked) {
            return VoteKind::No(rejection);
        }
        if self.commits.is_full_for(held.attempt.home, self.limits.in_doubt_per_group) {
            return VoteKind::Expired;
        }

        // Reserve capacity now, because a yes vote cannot be withdrawn if the group fills up later.
        let is_created_here = |new: &&NewAccount| scope.lookup(new.id) == AccountLookup::NotFound;
        let created = transaction.into_iter().flat_map(Transaction::creations).filter(is_created_here);
        let ledgers: Vec<u32> = created.map(|new| new.ledger).collect();
        let growth = transaction.map_or(0, |transaction| key_growth(scope, transaction, &evaluation));
        for ledger in &ledgers {
            self.shards.add_ledger_of(*ledger, held.by);
        }
        held.claim = CapacityClaim { key_bytes: u32::try_from(growth).unwrap_or(u32::MAX), accounts: ledgers };
        planted!(Bug::WrittenAtPrepare => super::planted::write_prepared(self, &held), else {});

        // The locks keep everything that was checked unchanged until the decision. The timestamp is taken now, not on
        // arrival: the commit must sort after the changes that it has waited for, and above any watermark reported
        // meanwhile.
        self.admission.hold(&mut self.shards, &held.needs, held.txn, self.clock.applied);
        held.since = planted!(Bug::VoteStampedOnArrival => held.since, else self.clock.tick());
        self.commits.insert_prepared(held, &self.shards);
        VoteKind::Yes
    }

    /// Removes the attempt held under an id without applying it, and wakes the operations that waited for it.
    pub(crate) fn release_attempt(&mut self, txn: TxnId) -> Option<Arc<Participation>> {
        let held = self.commits.remove_held(txn, &self.shards)?;
        match held.waiting {
            Some(position) => {
                self.admission.dequeue(&mut self.shards, position);
            }
            None => self.admission.release(&mut self.shards, &held.needs, held.txn, self.clock.applied),
        }
        Some(held)
    }

    /// Ends a waiting prepare with a vote other than yes.
    pub(crate) fn end_prepare(&mut self, txn: TxnId, vote: VoteKind, outputs: &mut Vec<ApplyOutput>) {
        let held = self.commits.remove_held(txn, &self.shards).expect("a waiting prepare is held");
        assert!(held.waiting.is_some(), "a yes vote is never withdrawn");
        assert_ne!(vote, VoteKind::Yes, "an attempt that holds nothing does not vote yes");
        outputs.push(self.cast_vote(txn, held.attempt, &held.action, vote));
    }

    /// Reconsiders a waiting prepare after a change.
    pub(crate) fn reconsider_prepare(&mut self, txn: TxnId, position: QueuePosition, outputs: &mut Vec<ApplyOutput>) {
        let held = self.commits.held(txn).expect("a waiting prepare is held");
        let attempt = held.attempt;
        let by = held.by;

        // The ids of its transfers may have been used meanwhile, and accounts may have arrived.
        let listed = Some(held.listed(&self.shards)).filter(|listed| has_share(&self.shards, *listed, &held.action));
        let scope = listed.map(|listed| self.shards.scope(Some(listed))).ok_or(OperationError::Moved);
        let needs = match scope.and_then(|scope| LockSetBuilder::of_action(self, &held.action, scope)) {
            Ok(needs) => needs,
            Err(error) => {
                self.admission.dequeue(&mut self.shards, position);
                return self.end_prepare(txn, vote_for_error(&error), outputs);
            }
        };
        if !self.admission.try_charge_locks(by, &needs) {
            return stop_waiting(self, position, outputs);
        }

        let turn = Turn::PREPARE.at(position);
        let refused = match self.admission.decide(&self.shards, &needs, turn) {
            Admissibility::Later => return self.admission.keep_waiting(&mut self.shards, turn, needs),
            Admissibility::Never(reason) => {
                Some(VoteKind::No(self.admission.rejection(&self.shards, &needs.effects, reason)))
            }
            Admissibility::Now => None,
        };

        self.admission.dequeue(&mut self.shards, position);
        if let Some(vote) = refused {
            return self.end_prepare(txn, vote, outputs);
        }
        let held = self.commits.remove_held(txn, &self.shards).expect("the prepare was just looked up");
        let action = held.action.clone();
        // Its needs may have grown while it waited: by an account that exists now, or by the amount of a pending
        // transfer.
        let vote = self.vote_admitted(Participation { needs, waiting: None, ..Arc::unwrap_or_clone(held) });
        outputs.push(self.cast_vote(txn, attempt, &action, vote));
    }

    /// Coordinator: decides a transaction.
    pub(crate) fn decide_transaction(&mut self, decide: Decide, outputs: &mut Vec<ApplyOutput>) {
        let Decide { txn, attempt, verdict, at, mut replies } = decide;
        let record = self.commits.compare_record(txn, attempt);
        let held = self.commits.held(txn);
        // A decision leaves out its replies if they follow from the transaction alone.
        if let Some(transaction) = held.and_then(|held| held.action.transaction())
            && verdict == Verdict::Commit
            && replies.is_empty()
        {
            replies = merge_replies(transaction, Vec::new());
        }

        // The coordinator role has collected the other groups' votes. This group's own is checked against the state,
        // because the attempt may have been cancelled since the decision was proposed.
        let prepared = held.is_some_and(|held| {
            let own = attempt.home == self.shards.group() && held.attempt == attempt && held.waiting.is_none();
            own && held.action.transaction().is_none_or(|transaction| transaction.matches_replies(&replies))
        });
        let prepared_by = if prepared { held.map(|held| held.by) } else { None };
        let row = table::decide(record, prepared, verdict);
        self.commits.count_row(row.row());
        match row {
            DecideRow::NoBegin | DecideRow::OtherAttempt | DecideRow::Second | DecideRow::Unprepared => {}
            DecideRow::Commit | DecideRow::Abort | DecideRow::Reject(_) => {
                let by = match prepared_by {
                    Some(by) => by,
                    None => self.users.number(self.commits.record(txn).and_then(|record| record.by.user())),
                };
                self.apply_decision(txn, verdict, at, replies, by, outputs);
            }
        }
    }

    /// Decides an undecided record, and applies or releases this group's part. This is the transaction's commit point.
    ///
    /// `latest_vote` is the latest moment among the votes, and `replies` are those of a commit. `by` is the user who
    /// sent or cancelled the transaction.
    fn apply_decision(
        &mut self,
        txn: TxnId,
        verdict: Verdict,
        latest_vote: Moment,
        replies: Vec<Reply>,
        by: UserNumber,
        outputs: &mut Vec<ApplyOutput>,
    ) {
        // A decision must not sort before any of its votes: each group may have reported a watermark up to its vote.
        let at = self.clock.tick().latest(latest_vote);
        let swapped = swap_replies(&replies);
        let record = self.commits.record(txn).expect("only a live record can be decided");
        let action = record.action.clone();
        let keeps_replies = action.transaction().is_some_and(|transaction| transaction.keeps_id(&record.by));
        let DecidedAttempt { attempt, digest, requesters, cached } =
            self.commits.decide(txn, verdict, at, swapped.clone());

        // Releasing before applying is safe: the woken operations run only after this step.
        let held = self.release_attempt(txn);
        let mut done = TransactionDone::from(verdict.outcome().map_or(TransferResult::Retry, TransferResult::Done));
        // An abort stores no outcome, so that the id can be tried again.
        if verdict.is_final() {
            let stamp = self.clock.stamp_decided(at, by, txn);
            let mut footprint = None;
            if verdict == Verdict::Commit {
                footprint =
                    self.apply_prepared(&held.expect("a commit requires this group's own yes vote"), &swapped, stamp);
                if keeps_replies {
                    self.replies.insert(txn, &replies, self.clock.date);
                }
                let writes_keys = action.transaction().is_some_and(Transaction::writes_keys);
                done.revision = writes_keys.then(|| self.clock.ancestry.revision(stamp.timestamp));
                done.replies = (!requesters.is_empty()).then(|| replies.clone());
            }
            let rejection = verdict.rejection();
            let cached = cached.as_deref();
            done.decision =
                names::record_decision(self, digest, action.transaction(), rejection, cached, footprint, stamp);
        }

        // The record remains until all participants have acknowledged, so that a new leader can resend the decision.
        planted!(Bug::ForgottenOnDecision => self.commits.forget(txn, attempt, self.shards.group()), else {});
        let leader = self.clock.leader;
        let revision = done.revision;
        outputs.push(ApplyOutput::Txn(TxnOutput::Decided { txn, attempt, verdict, leader, at, replies, revision }));
        // The coordinator has already responded to the clients that began it.
        let already_reported = true;
        self.notify_requesters(&requesters, already_reported, &done, outputs);
    }

    /// Applies a prepared transaction. `swapped` contains the previous values of its swaps' keys.
    fn apply_prepared(&mut self, held: &Participation, swapped: &[OperationReply], stamp: Stamp) -> Option<Footprint> {
        assert!(held.waiting.is_none(), "only attempts with a yes vote are applied");
        match &held.action {
            Action::Transfer(transfer) => {
                self.post_all(&[standalone_posting(transfer, transfer.checksum(), &held.needs.effects)], stamp, None);
                None
            }
            Action::Expire(expire) => {
                self.end_expired(expire.named(), Some(held.listed(&self.shards)), stamp);
                None
            }
            Action::Transaction(transaction) => {
                // The locks have kept the inputs unchanged, so this yields the same writes as at the vote.
                let evaluation = evaluate_prepared(held.scope(&self.shards), transaction);
                self.admission.budget.charge(held.by, transaction.steps());
                self.admission.budget.charge_bytes(held.by, evaluation.bytes);
                let (writes, swapped) = planted!(
                    Bug::SwapValuesIgnored => {
                        let is_own = held.attempt.home == self.shards.group();
                        (evaluation.writes, if is_own { swapped } else { &evaluation.replies })
                    },
                    Bug::WrittenAtPrepare => (Default::default(), swapped),
                    else (evaluation.writes, swapped)
                );
                let listed = Some(held.listed(&self.shards));
                Some(self.execute(transaction, listed, &held.needs.effects, writes, swapped, stamp))
            }
        }
    }

    /// Participant: applies the coordinator's decision.
    pub(crate) fn resolve_transaction(&mut self, resolve: Resolve, outputs: &mut Vec<ApplyOutput>) {
        let Resolve { txn, attempt, verdict, at, values } = resolve;
        if attempt.home == self.shards.group() {
            return; // This group decides it.
        }

        let own = self.is_deciding(txn);
        let held = if own { HeldAttempt::Own } else { self.commits.compare_held(txn, attempt) };
        // A held attempt takes precedence over a stored outcome.
        let outcome = if held == HeldAttempt::Nothing { self.view().outcome(txn) } else { None };
        let known = match outcome {
            None => PriorOutcome::Open,
            Some(Outcome::Committed) => PriorOutcome::Committed,
            Some(Outcome::Rejected(reason)) => PriorOutcome::Rejected(reason),
        };
        let row = table::resolve(known, held, verdict);
        let here = self.commits.held(txn);
        if row == ResolveRow::Apply
            && here.is_some_and(|held| !has_values_for(held.scope(&self.shards), &held.action, &values))
        {
            // A swap needs the other group's values. Do not acknowledge, so that the decision is resent with them.
            return;
        }

        self.commits.count_row(row.row());
        match row {
            // No acknowledgement, so the coordinator keeps its record.
            ResolveRow::Premature | ResolveRow::Unknown | ResolveRow::OtherCommit | ResolveRow::Contradiction => return,
            ResolveRow::Applied => planted!(Bug::ResolvedTwice => super::planted::post_again(self, txn), else {}),
            ResolveRow::Acknowledge | ResolveRow::Other => {}
            ResolveRow::Apply => {
                let held = self.release_attempt(txn).expect("the attempt was just compared");
                let stamp = planted!(
                    Bug::ReadNotRaised => super::planted::raise_for_writes(self, &held, at),
                    else self.clock.stamp_decided(at, held.by, txn)
                );
                let footprint = self.apply_prepared(&held, &values, stamp);
                // A duplicate prepare or decision can arrive at any time. The pinned outcome stays here even if the
                // shard leaves, and keeps it from being applied again.
                planted!(
                    Bug::OutcomeForgotten => {},
                    else self.history.pin(txn, Some(held.digest), None, footprint, stamp)
                );
            }
            ResolveRow::Release | ResolveRow::TakeOut | ResolveRow::ReleaseOlder | ResolveRow::Record => {
                let (digest, by) = self.release_attempt(txn).map(|held| (held.digest, held.by)).unzip();
                // If the id's shard later moves here, this row will answer clients. So store a rejection only with the
                // content that was rejected, which is known only if this very attempt was held. A cancellation applies
                // to any content.
                let has_content = matches!(held, HeldAttempt::This { .. });
                if let Verdict::Reject(rejection) = verdict
                    && (rejection.reason == Reason::Cancelled || (has_content && verdict.is_final()))
                {
                    let stamp = self.clock.stamp_decided(at, by.unwrap_or(UserNumber::NONE), txn);
                    self.history.pin(txn, digest, Some(rejection), None, stamp);
                }
            }
        }
        outputs.push(ApplyOutput::Txn(TxnOutput::Resolved { txn, attempt }));
    }

    /// Returns the outcome of an id or name, and cancels it if it has none. The answer is final: a request that arrives
    /// later finds the cancellation. Only the id's own group accepts this.
    pub(crate) fn cancel(&mut self, Cancel { txn, by, name }: Cancel, outputs: &mut Vec<ApplyOutput>) -> CommandResult {
        if self.shards.lookup(txn.first) == AccountLookup::Remote {
            return CommandResult::Refused(RefusalReason::Moved);
        }
        let allowed = AccessCheck::single_group(self, &by).id(Permission::Write, txn, name.as_ref());
        if let Err(error) = planted!(Bug::CancelUnchecked => Ok(()), else allowed) {
            return CommandResult::Refused(error.into());
        }

        let by = self.users.number(by.user());
        let outcome = self.view().outcome(txn);
        planted!(
            Bug::CancelledUnderWay => if outcome.is_none() { return super::planted::cancel_unseen(self, txn) },
            else {}
        );

        // This group alone cannot stop a transfer inside another prepared transaction. And a frozen shard takes no new
        // outcome. Both end soon, so the client should retry.
        let is_frozen =
            outcome.is_none() && self.shards.account_restriction([txn.first]) == Some(MoveRestriction::Frozen);
        if self.commits.is_nested(txn) || is_frozen {
            return CommandResult::Refused(RefusalReason::Overloaded);
        }

        let waiting = self.admission.queue().position_of(txn);
        let cancelled = Outcome::Rejected(Reason::Cancelled);
        let row = table::cancel(outcome.is_some(), self.commits.is_undecided(txn), waiting.is_some());
        self.commits.count_row(row.row());
        match row {
            CancelRow::Settled => return CommandResult::Outcome(outcome.expect("this row has an outcome")),
            CancelRow::Decide => self.apply_decision(
                txn,
                Verdict::Reject(Reason::Cancelled.into()),
                Moment::default(),
                Vec::new(),
                by,
                outputs,
            ),
            CancelRow::TakeOut => {
                let waiter = self.admission.dequeue(&mut self.shards, waiting.expect("this row has a waiter"));
                let stamp = self.clock.stamp(by, txn);
                let done = names::cancel(self, name, stamp);
                self.notify_requesters(&waiter.requesters, false, &done, outputs);
            }
            CancelRow::Record => {
                let stamp = self.clock.stamp(by, txn);
                planted!(Bug::CancelNotRecorded => {}, else drop(names::cancel(self, name, stamp)));
            }
        }
        CommandResult::Outcome(cancelled)
    }
}
