//! The recovery table: how a serving coordinator responds to inquiries about attempts, and how it continues the records
//! of its predecessor.
//!
//! The rules are those of presumed abort (Mohan, Lindsay and Obermarck 1986). They depend only on applied state and on
//! this leader's own proposals. Traces name the row that was used, so that the simulator can check that it has reached
//! them all.
//!
//! **Inquiries.** A leader serves only after its first entry, which contains its ballot, is applied. So:
//!
//! | row | the attempt's ballot | known about it | response |
//! |---|---|---|---|
//! | I1 | newer than the serving one | nothing (anything else is asserted) | none: this node is deposed |
//! | I2 | own or older | in progress, with or without `Begin` | none: the decision will be sent |
//! | I3 | own or older | decided | the decision |
//! | I4 | older | nothing | abort: its `Begin` had no effect, or never will |
//! | I5 | own | nothing | abort: a leader knows each of its attempts until their `Begin` has had no effect |
//! | I6 | own or older | nothing, but there is another attempt | abort: a retry begins only after the last one ended |
//!
//! A commit is deleted only when every participant has applied it, and a participant never reverts what it has applied.
//! So an abort of rows I4 to I6 only reaches participants for which it is right. This is presumed abort.
//!
//! **Takeover.** What the previous leader was doing when it failed, according to the records in the log:
//!
//! | row | failed | record | action |
//! |---|---|---|---|
//! | T1 | before `Begin` was chosen | none | none: participants inquire on a new leader or a timeout (I4 to I6) |
//! | T2 | after `Begin` | undecided, time remains | request the votes again for the same attempt |
//! | T3 | after `Begin` | undecided, and ordered or past its deadline | decide abort |
//! | T4 | after `Decide` | decided, with other participants | send the decision until all have acknowledged it |
//! | T4 | before the last acknowledgement | the same: those are not logged | the same: they acknowledge again |
//! | T5 | before `Forget` | decided, without other participants | forget |
//!
//! The log does not say how far an ordered attempt had come. Asking its groups again could make it wait in one while it
//! holds something in a higher one, so it is aborted. Its client retries with the new leader anyway.

use std::cmp::Ordering;

use drachma_ledger::output::CoordinatedTxn;
use drachma_protocol::ids::{Attempt, Ballot, TxnId};
use drachma_protocol::message::address::Address;
use drachma_protocol::message::command::{Resolve, Verdict};
use drachma_protocol::message::txn::{Inquire, TxnMessage};
use drachma_protocol::model::{Action, EncodedAction};
use drachma_protocol::planted::planted;
use drachma_protocol::time::{LogTime, Moment, Span};

use super::decisions::{AppliedDecision, Groups};
use super::serving::{ServingCoordinator, Txn, Waiters};
use super::votes::AttemptState;
use crate::role::Event;
use crate::two_phase_commit::label;
use crate::two_phase_commit::role::Context;

/// All rows with a response or an action, as the traces `inquiry` and `recovery` name them. Row T1 has none.
pub const ROWS: &[&str] = &["I1", "I2", "I3", "I4", "I5", "I6", "T2", "T3", "T4", "T5"];

/// What a serving coordinator knows about an attempt.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
enum AttemptStatus {
    /// Nothing, nor about any other attempt of the same transaction.
    Unknown,
    /// It has asked for votes, and is not decided.
    InProgress,
    Decided(Verdict),
    /// Nothing, but another attempt of the same transaction is in progress or decided.
    Replaced,
}

#[derive(Clone, Copy, Debug, Eq, PartialEq)]
enum InquiryAnswer {
    /// None: the participant will inquire again.
    Silence,
    Resolve(Verdict),
}

/// The response to an inquiry about an attempt of the ballot `asked`, with its row in the first table.
///
/// # Panics
/// If anything is known about an attempt that a newer leader began.
fn answer(serving: Ballot, asked: Ballot, known: AttemptStatus) -> (&'static str, InquiryAnswer) {
    match (asked.cmp(&serving), known) {
        (Ordering::Greater, known) => {
            // The newer leader may be committing this attempt, so ignorance does not justify an abort.
            let nothing = matches!(known, AttemptStatus::Unknown | AttemptStatus::Replaced);
            assert!(nothing, "records of a newer ballot are not applied before that leader's first entry");
            (
                "I1",
                planted!(Bug::DeposedPresumes => InquiryAnswer::Resolve(Verdict::Abort), else InquiryAnswer::Silence),
            )
        }
        (_, AttemptStatus::InProgress) => (
            "I2",
            planted!(Bug::UndecidedPresumed => InquiryAnswer::Resolve(Verdict::Abort), else InquiryAnswer::Silence),
        ),
        (_, AttemptStatus::Decided(verdict)) => ("I3", InquiryAnswer::Resolve(verdict)),
        (Ordering::Less, AttemptStatus::Unknown) => ("I4", InquiryAnswer::Resolve(Verdict::Abort)),
        (Ordering::Equal, AttemptStatus::Unknown) => ("I5", InquiryAnswer::Resolve(Verdict::Abort)),
        (_, AttemptStatus::Replaced) => ("I6", InquiryAnswer::Resolve(Verdict::Abort)),
    }
}

/// How a new leader continues a record.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
enum RecoveryAction {
    /// Request the votes again. This much time remains for preparing.
    RequestVotes(Span),
    /// Decide abort, because no time remains.
    Abort,
    /// Send the decision until all participants have acknowledged it.
    Announce(Verdict),
    /// Delete the record, because no other group needs it.
    Forget,
}

/// How to continue a record, with its row in the second table. `remaining` is the time until the record's deadline,
/// `others` the number of other participants.
fn recovery_action(verdict: Option<Verdict>, remaining: Span, others: usize) -> (&'static str, RecoveryAction) {
    match (verdict, remaining, others) {
        (None, Span(0), _) => ("T3", RecoveryAction::Abort),
        (None, remaining, _) => ("T2", RecoveryAction::RequestVotes(remaining)),
        (Some(_), _, 0) => ("T5", RecoveryAction::Forget),
        (Some(verdict), _, _) => ("T4", RecoveryAction::Announce(verdict)),
    }
}

impl ServingCoordinator {
    /// Takes over a record of the previous leader.
    pub(super) fn recover(&mut self, record: CoordinatedTxn, log_time: LogTime, cx: &mut Context<'_>) {
        let CoordinatedTxn { txn, attempt, is_ordered, participants, action, deadline, vote, values, verdict, .. } =
            record;
        let at = record.at;
        let swapped = record.swapped;
        let by = record.by;
        let key = (txn, attempt);
        assert_eq!(attempt.home, cx.shared.me.group, "a record belongs to the home of its attempt");
        let others: Groups = participants.others().collect();
        let may_continue = planted!(Bug::OrderedAttemptResumed => true, else !is_ordered);
        let remaining = Span(if may_continue { deadline.0.saturating_sub(log_time.0) } else { 0 });
        let (row, next) = recovery_action(verdict, remaining, others.len());
        cx.effects.trace(Event::Recovery, || format!("{row} {}", label(txn, attempt)));
        planted!(
            Bug::DecisionsForgotten => if verdict.is_some() { return },
            Bug::UndecidedForgotten => if verdict.is_none() { return },
            else {}
        );

        let (mut current, is_overdue) = match next {
            RecoveryAction::Announce(verdict) => {
                let decided = AppliedDecision { verdict, at, action, by, swapped };
                return self.decisions.recover(key, decided, others, &mut self.peers, cx.now);
            }
            RecoveryAction::Forget => {
                let decided = AppliedDecision { verdict: Verdict::Abort, at, action, by, swapped: Vec::new() };
                return self.decisions.recover(key, decided, Groups::new(), &mut self.peers, cx.now);
            }
            RecoveryAction::RequestVotes(rest) => {
                (AttemptState::new(attempt, participants.groups().len(), cx.now + rest), false)
            }
            RecoveryAction::Abort => (AttemptState::new(attempt, participants.groups().len(), cx.now), true),
        };
        current.begun = true;
        current.given_up = is_overdue;
        current.answers = values;
        if let Some(vote) = vote {
            // This group's own vote is the first, and the only one in the record.
            current.vote(0, cx.shared.compatible_vote(vote));
        }

        self.peers.add(others, cx.now);
        if let Action::Expire(expire) = &action {
            self.queues.expiring.insert(expire.named().txn);
        }
        let prepare_deadline = current.deadline;
        let encoded = EncodedAction::from(action.clone());
        let recovered = Txn {
            action,
            encoded,
            by,
            is_ordered,
            participants,
            waiters: Waiters::new(),
            tries: 0,
            due: None,
            current: Some(current),
        };
        assert!(
            self.txns.insert(txn, Box::new(recovered)).is_none(),
            "a transaction has at most one undecided attempt"
        );
        self.propose_decision(txn);
        self.set_timer(txn, Some(prepare_deadline));
    }

    pub(super) fn on_inquire(&mut self, from: Address, inquire: &Inquire, cx: &mut Context<'_>) {
        let Inquire { txn, attempt, group } = *inquire;
        let known = self.known(txn, attempt);
        let (row, answer) = answer(self.ballot, attempt.ballot, known);
        cx.effects.trace(Event::Inquiry, || format!("{row} {}", label(txn, attempt)));
        if let InquiryAnswer::Resolve(verdict) = answer {
            let presumed =
                || TxnMessage::Resolve(Resolve { txn, attempt, verdict, at: Moment::default(), values: Vec::new() });
            let resolve = self.decisions.message((txn, attempt)).unwrap_or_else(presumed);
            cx.send(group, Some(from.node), resolve);
        }
    }

    fn known(&self, txn: TxnId, attempt: Attempt) -> AttemptStatus {
        let current = self.txns.get(&txn).and_then(|txn| txn.current.as_ref());
        if current.is_some_and(|current| current.attempt == attempt) {
            AttemptStatus::InProgress
        } else if let Some(verdict) = self.decisions.verdict((txn, attempt)) {
            AttemptStatus::Decided(verdict)
        } else if self.txns.contains_key(&txn) || self.decisions.has(txn) {
            AttemptStatus::Replaced
        } else {
            AttemptStatus::Unknown
        }
    }
}

#[cfg(test)]
mod tests {
    use drachma_protocol::ids::ReplicaId;
    use drachma_protocol::model::Reason;

    use super::*;

    const REJECT: Verdict = Verdict::Reject(drachma_protocol::model::Rejection::new(Reason::Closed));
    const ABORT: InquiryAnswer = InquiryAnswer::Resolve(Verdict::Abort);

    fn ballot(round: u64) -> Ballot {
        Ballot { round, replica: ReplicaId(1) }
    }

    fn older(known: AttemptStatus) -> (&'static str, InquiryAnswer) {
        answer(ballot(5), ballot(4), known)
    }

    fn own(known: AttemptStatus) -> (&'static str, InquiryAnswer) {
        answer(ballot(5), ballot(5), known)
    }

    #[test]
    fn an_inquiry_about_a_newer_ballot_gets_no_answer() {
        assert_eq!(answer(ballot(5), ballot(6), AttemptStatus::Unknown), ("I1", InquiryAnswer::Silence));
        assert_eq!(answer(ballot(5), ballot(6), AttemptStatus::Replaced), ("I1", InquiryAnswer::Silence));
    }

    #[test]
    #[should_panic(expected = "newer ballot")]
    fn nothing_can_be_known_of_a_newer_ballot() {
        answer(ballot(5), ballot(6), AttemptStatus::Decided(Verdict::Commit));
    }

    #[test]
    fn replicas_order_ballots_of_one_round() {
        let other = Ballot { replica: ReplicaId(2), ..ballot(5) };
        assert_eq!(answer(ballot(5), other, AttemptStatus::Unknown).0, "I1");
        assert_eq!(answer(other, ballot(5), AttemptStatus::Unknown).0, "I4");
    }

    #[test]
    fn an_inquiry_about_an_undecided_attempt_gets_no_answer() {
        assert_eq!(older(AttemptStatus::InProgress), ("I2", InquiryAnswer::Silence));
        assert_eq!(own(AttemptStatus::InProgress), ("I2", InquiryAnswer::Silence));
    }

    #[test]
    fn an_inquiry_about_a_decided_attempt_gets_the_decision() {
        for verdict in [Verdict::Commit, Verdict::Abort, REJECT] {
            assert_eq!(older(AttemptStatus::Decided(verdict)), ("I3", InquiryAnswer::Resolve(verdict)));
            assert_eq!(own(AttemptStatus::Decided(verdict)), ("I3", InquiryAnswer::Resolve(verdict)));
        }
    }

    #[test]
    fn an_unknown_attempt_of_an_older_ballot_is_dead() {
        assert_eq!(older(AttemptStatus::Unknown), ("I4", ABORT));
    }

    #[test]
    fn an_unknown_attempt_of_the_own_ballot_is_dead() {
        assert_eq!(own(AttemptStatus::Unknown), ("I5", ABORT));
    }

    #[test]
    fn a_replaced_attempt_is_dead() {
        assert_eq!(older(AttemptStatus::Replaced), ("I6", ABORT));
        assert_eq!(own(AttemptStatus::Replaced), ("I6", ABORT));
    }

    #[test]
    fn the_votes_of_an_undecided_record_are_requested_again() {
        assert_eq!(recovery_action(None, Span(7), 1), ("T2", RecoveryAction::RequestVotes(Span(7))));
        assert_eq!(recovery_action(None, Span(7), 0), ("T2", RecoveryAction::RequestVotes(Span(7))));
    }

    #[test]
    fn an_undecided_record_past_its_deadline_is_aborted() {
        assert_eq!(recovery_action(None, Span(0), 1), ("T3", RecoveryAction::Abort));
        assert_eq!(recovery_action(None, Span(0), 0), ("T3", RecoveryAction::Abort));
    }

    #[test]
    fn a_decided_record_is_announced_again_even_after_its_deadline() {
        for verdict in [Verdict::Commit, Verdict::Abort, REJECT] {
            assert_eq!(recovery_action(Some(verdict), Span(0), 2), ("T4", RecoveryAction::Announce(verdict)));
            assert_eq!(recovery_action(Some(verdict), Span(7), 1), ("T4", RecoveryAction::Announce(verdict)));
        }
    }

    #[test]
    fn a_decided_record_of_one_group_is_forgotten() {
        assert_eq!(recovery_action(Some(REJECT), Span(0), 0), ("T5", RecoveryAction::Forget));
    }
}
