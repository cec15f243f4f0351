//! Counts the votes on an attempt, and proposes the verdict. A vote counts only for the attempt that it names.
//!
//! An attempt commits only if every participant has voted yes. It may be aborted at any time before its decision,
//! because an abort gives the transaction's id no outcome.

use drachma_ledger::commit::votes::{add_group_replies, owns_left_key};
use drachma_ledger::merge_replies;
use drachma_protocol::ids::{Attempt, GroupId, TxnId};
use drachma_protocol::message::address::Address;
use drachma_protocol::message::command::{Command, Decide, Verdict};
use drachma_protocol::message::step_batch::{STEPS_LIMIT, StepBatchReply};
use drachma_protocol::message::txn::{Inquire, Vote, VoteKind};
use drachma_protocol::model::{Operation, OperationReply, REPLIES_LIMIT, Reason, Reply};
use drachma_protocol::planted::planted;
use drachma_protocol::time::{Moment, Span, Time};
use smallvec::SmallVec;

use super::large::reserve_reply_memory;
use super::serving::ServingCoordinator;
use crate::two_phase_commit::role::{Context, ignore};

/// An attempt from its proposal to its decision.
///
/// - `votes` has one element per participant, in the transaction's order: this group's own vote is the first.
/// - A verdict is proposed at most once, and only when `begun`: a decision never overtakes its `Begin`.
#[derive(Clone, Debug)]
pub(super) struct AttemptState {
    pub(super) attempt: Attempt,
    /// Whether the `Begin` is applied and took effect.
    pub(super) begun: bool,
    pub(super) votes: SmallVec<Option<VoteKind>, 3>,
    /// For an ordered attempt: the group whose vote it awaits, and those that it has not asked, the highest first.
    pub(super) turn: Option<GroupId>,
    pub(super) unasked: SmallVec<GroupId, 4>,
    /// The latest date and the greatest timestamp in the votes.
    pub(super) at: Moment,
    /// The replies from participants that have voted yes.
    pub(super) answers: Vec<OperationReply>,
    /// When preparing ends.
    pub(super) deadline: Time,
    /// For an ordered attempt: the time that it had at its beginning, and gets again in each group.
    pub(super) time_per_group: Span,
    /// Whether preparing has ended, so that further votes are not awaited.
    pub(super) given_up: bool,
    /// The proposed verdict. The actual decision comes from applied state only.
    pub(super) proposed: Option<Verdict>,
}

/// The reason for aborting an attempt, which determines what happens next.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) enum AbortCause {
    /// A group was blocked, the id was in progress, or preparing ended: retry if a client still waits.
    Retry,
    /// A group does not own the data of the transaction.
    Moved,
    /// A queue was full, or the prepare expired in it.
    Busy,
    /// The user may not use the data of a group.
    Denied,
}

impl AttemptState {
    pub(super) fn new(attempt: Attempt, participants: usize, deadline: Time) -> AttemptState {
        assert!(participants > 0, "the coordinator's group is a participant");
        AttemptState {
            attempt,
            begun: false,
            votes: std::iter::repeat_n(None, participants).collect(),
            turn: None,
            unasked: SmallVec::new(),
            at: Moment::default(),
            answers: Vec::new(),
            deadline,
            time_per_group: Span(0),
            given_up: false,
            proposed: None,
        }
    }

    pub(super) fn has_asked(&self, group: GroupId) -> bool {
        !self.unasked.contains(&group)
    }

    /// Whether a group has voted neither yes nor no.
    pub(super) fn is_refused(&self) -> bool {
        self.votes.iter().flatten().any(|vote| !matches!(vote, VoteKind::Yes | VoteKind::No(_)))
    }

    /// The subject for which a prepare has waited until its deadline.
    pub(super) fn waited_for(&self) -> Option<u32> {
        self.votes.iter().find_map(|vote| if let Some(VoteKind::TimedOut(index)) = vote { Some(*index) } else { None })
    }

    /// Records a vote; only the first one of a group counts. A later one can only differ if a copy of the `Prepare` was
    /// evaluated again after a refusal, which has already ended this attempt.
    pub(super) fn vote(&mut self, participant: usize, vote: VoteKind) {
        self.votes[participant].get_or_insert(vote);
    }

    /// Adds the replies in a yes vote, once per participant.
    pub(super) fn add_replies(&mut self, participant: usize, answers: Vec<OperationReply>, left: impl Fn(u32) -> bool) {
        if self.votes[participant].is_none() {
            add_group_replies(&mut self.answers, answers, left);
        }
    }

    pub(super) fn verdict(&self) -> Option<Verdict> {
        // A `Decide` that is applied before its `Begin` would have no effect.
        if !self.begun {
            return None;
        }

        // Report the first rejection in the transaction's order, not the first to arrive, so that the reason does not
        // depend on timing.
        let decisive = self.votes.iter().find(|vote| **vote != Some(VoteKind::Yes));
        match decisive {
            None => return Some(Verdict::Commit),
            Some(Some(VoteKind::No(rejection))) => return Some(Verdict::Reject(*rejection)),
            Some(_) => {}
        }

        if self.is_refused() {
            return Some(Verdict::Abort);
        }
        self.given_up.then(|| self.verdict_at_deadline())
    }

    /// The verdict on a transaction with guards. A group whose guard has failed votes for a conflict, which outranks
    /// every rejection, because the amounts are stale. So only the votes of all groups can reject it.
    fn guarded_verdict(&self) -> Option<Verdict> {
        let conflict = Reason::IdConflict.into();
        if self.begun && self.votes.contains(&Some(VoteKind::No(conflict))) {
            return Some(Verdict::Reject(conflict));
        }
        let is_on_content = |vote: &VoteKind| matches!(vote, VoteKind::Yes | VoteKind::No(_));
        match self.verdict()? {
            Verdict::Reject(_) if !self.votes.iter().flatten().all(is_on_content) => Some(Verdict::Abort),
            Verdict::Reject(_) if self.votes.contains(&None) => self.given_up.then_some(Verdict::Abort),
            verdict => Some(verdict),
        }
    }

    /// The verdict when preparing ends with votes missing: a rejection if one is known, and otherwise an abort.
    fn verdict_at_deadline(&self) -> Verdict {
        let rejection = self.votes.iter().flatten().find_map(|vote| match vote {
            VoteKind::No(rejection) => Some(*rejection),
            _ => None,
        });
        rejection.map_or(Verdict::Abort, Verdict::Reject)
    }

    pub(super) fn cause(&self) -> AbortCause {
        let any = |kind| self.votes.contains(&Some(kind));
        if any(VoteKind::Denied) {
            AbortCause::Denied
        } else if any(VoteKind::Moved) {
            AbortCause::Moved
        } else if any(VoteKind::Expired) || any(VoteKind::AlreadyCommitted) || self.waited_for().is_some() {
            AbortCause::Busy
        } else {
            AbortCause::Retry
        }
    }
}

impl ServingCoordinator {
    /// Handles a vote of another group.
    pub(super) fn on_vote(&mut self, from: Address, vote: &Vote, cx: &mut Context<'_>) {
        let Some(txn) = self.txns.get(&vote.txn).filter(|txn| txn.current.is_some()) else {
            return self.on_stray_vote(from, vote, cx);
        };

        // A yes vote for an earlier attempt proves nothing, because that attempt's abort releases what it has reserved.
        let counts = |attempt| planted!(Bug::OlderVoteCounted => true, else attempt == vote.attempt);
        let is_current = txn.current.as_ref().is_some_and(|current| counts(current.attempt));
        if is_current && txn.others().any(|group| group == vote.group) {
            self.take_vote(vote.txn, vote.group, vote.vote, vote.at, vote.values.clone(), cx);
        } else {
            self.on_stray_vote(from, vote, cx);
        }
    }

    /// Handles the votes and acknowledgements that a group has batched.
    pub(super) fn on_step_batch_reply(&mut self, from: Address, reply: &StepBatchReply, cx: &mut Context<'_>) {
        if reply.count() > STEPS_LIMIT {
            return ignore::<ServingCoordinator>("a batch with too many steps", cx);
        }
        self.peers.on_leader_message(reply.group, from.node, cx);
        for vote in reply.votes() {
            self.on_vote(from, &vote, cx);
        }
        for key in &reply.resolved {
            self.decisions.on_acknowledged(*key, reply.group, &mut self.peers, cx.now);
        }
        for (txn, attempt) in &reply.waiting {
            self.on_queued(*txn, *attempt, reply.group, cx);
        }
    }

    /// Counts a group's vote for the current attempt, and proposes the verdict if that settles it.
    pub(super) fn take_vote(
        &mut self,
        id: TxnId,
        group: GroupId,
        vote: VoteKind,
        at: Moment,
        values: Vec<OperationReply>,
        cx: &mut Context<'_>,
    ) {
        // An attempt may be aborted at any time before its decision, whatever the votes are.
        let vote = if reserve_reply_memory(self, id, group, &values) { vote } else { VoteKind::Expired };
        let Some(txn) = self.txns.get_mut(&id) else { return };
        let Some(current) = &mut txn.current else { return };
        let Some(position) = txn.participants.groups().position(|other| other == group) else { return };
        if vote == VoteKind::Yes && !values.is_empty() {
            let action = &txn.action;
            let shards = txn.participants.shards_of(group);
            current.add_replies(position, values, |operation| owns_left_key(action, operation, shards, &cx.shared.map));
        }
        current.vote(position, vote);
        current.at = current.at.latest(at);
        self.propose_decision(id);
        self.ask_next_group(id, group, cx);
    }

    pub(super) fn propose_decision(&mut self, id: TxnId) {
        planted!(Bug::BundleEndsTogether => if super::planted::awaits_others(self, id) { return }, else {});
        let Some(txn) = self.txns.get_mut(&id) else { return };
        let Some(current) = &mut txn.current else { return };
        if current.proposed.is_some() {
            return;
        }
        let has_guards = txn.action.transaction().is_some_and(|transaction| !transaction.guards().is_empty());
        let verdict = if has_guards { current.guarded_verdict() } else { current.verdict() };
        let Some(mut verdict) = verdict else { return };
        assert!(current.begun, "a decision never overtakes its Begin");

        // Replies can only be checked once all groups have sent theirs, so they may still turn a commit down.
        let mut replies = Vec::new();
        let with_replies =
            txn.action.transaction().filter(|transaction| transaction.operations.iter().any(Operation::has_reply));
        if let (Verdict::Commit, Some(transaction)) = (verdict, with_replies) {
            replies = merge_replies(transaction, std::mem::take(&mut current.answers));
            if !transaction.matches_replies(&replies) {
                verdict = Verdict::Abort; // A participant's replies are incomplete.
            } else if replies.iter().map(Reply::bytes).sum::<usize>() > REPLIES_LIMIT {
                verdict = Verdict::Reject(Reason::TooLarge.into());
            }
            if verdict != Verdict::Commit {
                replies.clear();
            }
        }

        current.proposed = Some(verdict);
        self.proposals.push(Command::Decide(Decide {
            txn: id,
            attempt: current.attempt,
            verdict,
            at: current.at,
            replies,
        }));
    }

    /// Handles a vote on an attempt that is not in progress. A yes vote counts as an inquiry, unless the decision is on
    /// its way.
    fn on_stray_vote(&mut self, from: Address, vote: &Vote, cx: &mut Context<'_>) {
        if vote.vote == VoteKind::Yes && !self.decisions.was_announced((vote.txn, vote.attempt)) {
            let inquire = Inquire { txn: vote.txn, attempt: vote.attempt, group: vote.group };
            self.on_inquire(from, &inquire, cx);
        }
    }
}

#[cfg(test)]
mod tests {
    use drachma_protocol::model::{Reason, Rejection};

    use super::*;

    const YES: Option<VoteKind> = Some(VoteKind::Yes);
    const CLOSED: Option<VoteKind> = Some(VoteKind::No(Rejection::new(Reason::Closed)));
    const INSUFFICIENT_FUNDS: Option<VoteKind> = Some(VoteKind::No(Rejection::new(Reason::ExceedsCredits)));
    const BLOCKED: Option<VoteKind> = Some(VoteKind::Blocked);

    fn attempt_with(votes: &[Option<VoteKind>]) -> AttemptState {
        AttemptState { begun: true, votes: votes.into(), ..AttemptState::new(Attempt::default(), votes.len(), Time(0)) }
    }

    fn verdict(votes: &[Option<VoteKind>]) -> Option<Verdict> {
        attempt_with(votes).verdict()
    }

    #[test]
    fn only_all_votes_commit() {
        assert_eq!(verdict(&[YES, YES]), Some(Verdict::Commit));
        assert_eq!(verdict(&[YES]), Some(Verdict::Commit));
        assert_eq!(verdict(&[YES, None]), None);
        assert_eq!(verdict(&[None, YES]), None);
    }

    #[test]
    fn nothing_is_decided_before_begin_is_applied() {
        for votes in [[YES, YES], [CLOSED, YES], [YES, BLOCKED]] {
            assert_eq!(AttemptState { begun: false, ..attempt_with(&votes) }.verdict(), None);
            assert_eq!(AttemptState { begun: false, given_up: true, ..attempt_with(&votes) }.verdict(), None);
        }
    }

    #[test]
    fn the_rejection_is_the_first_in_the_transactions_order() {
        assert_eq!(verdict(&[INSUFFICIENT_FUNDS, CLOSED]), Some(Verdict::Reject(Reason::ExceedsCredits.into())));
        assert_eq!(verdict(&[INSUFFICIENT_FUNDS, None]), Some(Verdict::Reject(Reason::ExceedsCredits.into())));
        assert_eq!(verdict(&[None, CLOSED]), None);
        assert_eq!(verdict(&[YES, CLOSED]), Some(Verdict::Reject(Reason::Closed.into())));
    }

    #[test]
    fn what_is_no_vote_on_the_content_aborts_at_once() {
        for vote in
            [VoteKind::Blocked, VoteKind::Expired, VoteKind::Moved, VoteKind::AlreadyCommitted, VoteKind::Denied]
        {
            assert_eq!(verdict(&[None, Some(vote)]), Some(Verdict::Abort));
            assert_eq!(verdict(&[Some(vote), None]), Some(Verdict::Abort));
            assert_eq!(verdict(&[Some(vote), YES]), Some(Verdict::Abort));
        }
        assert_eq!(verdict(&[BLOCKED, CLOSED]), Some(Verdict::Abort));
        assert_eq!(verdict(&[CLOSED, BLOCKED]), Some(Verdict::Reject(Reason::Closed.into())));
    }

    #[test]
    fn the_end_of_preparing_aborts_unless_a_rejection_is_known() {
        let end = |votes: &[Option<VoteKind>]| AttemptState { given_up: true, ..attempt_with(votes) }.verdict();
        assert_eq!(end(&[YES, None]), Some(Verdict::Abort));
        assert_eq!(end(&[None, CLOSED]), Some(Verdict::Reject(Reason::Closed.into())));
    }

    #[test]
    fn a_transaction_with_guards_is_only_rejected_once_all_groups_have_checked_theirs() {
        let conflict = Reason::IdConflict.into();
        let stale = Some(VoteKind::No(conflict));
        let guarded = |votes: &[Option<VoteKind>]| attempt_with(votes).guarded_verdict();
        assert_eq!(guarded(&[CLOSED, None]), None);
        assert_eq!(guarded(&[CLOSED, stale, None]), Some(Verdict::Reject(conflict)));
        assert_eq!(guarded(&[CLOSED, BLOCKED]), Some(Verdict::Abort));
        assert_eq!(guarded(&[CLOSED, YES]), Some(Verdict::Reject(Reason::Closed.into())));
        assert_eq!(guarded(&[YES, YES]), Some(Verdict::Commit));
        let late = AttemptState { given_up: true, ..attempt_with(&[CLOSED, None]) };
        assert_eq!(late.guarded_verdict(), Some(Verdict::Abort));
        assert_eq!(AttemptState { begun: false, ..attempt_with(&[None, stale]) }.guarded_verdict(), None);
    }

    #[test]
    fn the_first_vote_of_a_group_counts() {
        let mut attempt = attempt_with(&[YES, None]);
        attempt.vote(1, VoteKind::Blocked);
        attempt.vote(1, VoteKind::Yes);
        assert_eq!(attempt.verdict(), Some(Verdict::Abort));
        assert_eq!(attempt.cause(), AbortCause::Retry);
    }

    #[test]
    fn the_cause_of_an_abort_says_what_follows() {
        assert_eq!(attempt_with(&[YES, Some(VoteKind::Moved)]).cause(), AbortCause::Moved);
        assert_eq!(attempt_with(&[YES, Some(VoteKind::Expired)]).cause(), AbortCause::Busy);
        assert_eq!(attempt_with(&[YES, Some(VoteKind::AlreadyCommitted)]).cause(), AbortCause::Busy);
        assert_eq!(attempt_with(&[YES, None]).cause(), AbortCause::Retry);
    }
}
