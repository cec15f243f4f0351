//! The model `bundles`: three groups, and one request whose transactions travel together.
//!
//! They are general transactions in step batches, or with `--bundles` plain payments in bundles. A payment that meets a
//! lock or a silent group continues as an attempt, so both protocols also run side by side.
//!
//! The first group coordinates all of them. The third one may be lost for good at any time: it then takes and sends
//! nothing, but its earlier messages may still arrive.

use stateright::Property;

use drachma_protocol::ids::{AccountId, TransferId};
use drachma_protocol::message::TxnMessage;
use drachma_protocol::message::command::{Command, Verdict};
use drachma_protocol::message::step_batch::StepBatchReply;
use drachma_protocol::model::{Operation, Outcome, PlaceHold, Reason, Transaction, Transfer, TxnName};

use super::node::{Answer, CLOSING, GROUPS, transfer};
use super::{CommitModel, State, VOTES_ARE_APPLIED};
use crate::model::Options;
use crate::model::explore::Sometimes;
use crate::model::shared::Hashed;

/// The numbers of the transactions that the properties name.
const PAYMENT: usize = 0;
const HOLD: usize = 1;
const SECOND_PAYMENT: usize = 1;
const OVERDRAFT: usize = 2;

/// The groups of each transaction, its home first.
pub(super) const PARTICIPANTS: [&[usize]; 4] = [&[0, 1, 2], &[0, 1], &[0, 2], &[0, 1]];

/// The group that may be lost.
const THIRD: usize = 2;

/// The extra invariants of this model.
pub(in crate::model) const INVARIANTS: &[&str] = &[VOTES_ARE_APPLIED, DECISIONS_FOLLOW_VOTES];
pub(super) const DECISIONS_FOLLOW_VOTES: &str = "decisions-follow-votes";

/// The transactions of the request, by number: a named payment in all groups, a hold in the first two, an overdraft
/// that the third group refuses, and a payment that competes with the hold for its money.
pub(super) fn transaction(number: u8) -> Transaction {
    let id = TransferId(u128::from(number) + 1);
    let of_legs =
        |legs: &[Transfer]| Transaction::new(id, Vec::new(), legs.iter().copied().map(Operation::Transfer).collect());
    match usize::from(number) {
        // The id of its first transfer keeps it out of the bundles.
        PAYMENT => of_legs(&[Transfer { id: TransferId(9), ..leg(1, 3, 6) }, leg(1, 5, 1)]).named(name(number)),
        HOLD => {
            let hold = PlaceHold { transfer: Transfer { id, ..leg(2, 4, 6) }, timeout: None };
            Transaction::of_chain(vec![Operation::Hold(hold)])
        }
        OVERDRAFT => of_legs(&[leg(1, 5, 1), leg(6, 1, 11)]),
        _ => of_legs(&[leg(2, 4, 6)]),
    }
}

/// The plain payments of the request, in the same groups. The second and the fourth compete for money in a target.
pub(super) fn payment(number: u8) -> Transaction {
    let legs = match usize::from(number) {
        PAYMENT => vec![leg(1, 3, 6), leg(1, 5, 1)],
        OVERDRAFT => vec![leg(1, 5, 1), leg(6, 1, 11)],
        _ => vec![leg(4, 2, 6)],
    };
    let operations = legs.into_iter().map(|leg| Operation::Transfer(Transfer { code: code_of(number), ..leg }));
    Transaction::new(name(number).id(), Vec::new(), operations.collect()).named(name(number))
}

/// The code that marks the postings of a plain payment.
pub(super) fn code_of(number: u8) -> u16 {
    u16::from(number) + 1
}

fn name(number: u8) -> TxnName {
    format!("t{}@~1", number + 1).parse().expect("a valid name")
}

fn leg(debit: u128, credit: u128, amount: u128) -> Transfer {
    Transfer { id: TransferId(0), debit: AccountId(debit), credit: AccountId(credit), amount, ..transfer(0) }
}

impl State {
    /// The number of groups that are not lost. They come first.
    pub(super) fn live_groups(&self) -> usize {
        if self.usage.lost { THIRD } else { self.groups.len() }
    }

    /// Loses the third group. Only its ledger stays, for the properties.
    pub(super) fn lose_third_group(&mut self) {
        self.usage.lost = true;
        let group = &mut self.groups[THIRD];
        group.pending = Vec::new();
        group.deposed = None;
        for node in &mut self.nodes[2 * THIRD..] {
            *node = Hashed::new(node.restarted());
        }
        self.network.retain(|packet| packet.to.group != GROUPS[THIRD]);
    }

    fn outcome(&self, group: usize, number: usize) -> Option<Outcome> {
        self.groups[group].applied.sides[number].outcome
    }

    fn has_committed(&self, group: usize, number: usize) -> bool {
        self.outcome(group, number) == Some(Outcome::Committed)
    }

    fn holds(&self, group: usize, number: usize) -> bool {
        self.groups[group].applied.sides[number].is_held
    }

    fn has_reply(&self, is: fn(&StepBatchReply) -> bool) -> bool {
        self.network.iter().any(|packet| matches!(&packet.message, TxnMessage::StepBatchReply(reply) if is(reply)))
    }
}

/// What must always hold, besides the properties of `commit`.
pub(super) fn always(model: &CommitModel) -> Vec<Property<CommitModel>> {
    let mut always: Vec<Property<CommitModel>> = if model.setup.payments {
        vec![Property::always("a payment gets a second bundle before an attempt", |_, state: &State| {
            gets_second_bundle(state)
        })]
    } else {
        vec![Property::always("a transaction needs only its own groups", |_, state: &State| ends_alone(state))]
    };
    if model.setup.timestamps {
        always.push(Property::always(DECISIONS_FOLLOW_VOTES, |_, state: &State| {
            decisions_follow_votes(state) && ends_follow_votes(state)
        }));
    }
    always
}

/// Once nothing is in flight, the hold has committed in both its groups, whatever has become of the payment and the
/// third group. While the hold waits for its account, the payment has committed instead, if it can. Only a lost message
/// or a failover takes a timer to repair, and only a timer ends the hold early.
fn ends_alone(state: &State) -> bool {
    let is_undisturbed = (state.usage.drops, state.usage.failures, state.usage.timers) == (0, 0, 0);
    let is_due = is_undisturbed && state.is_quiet() && state.clients.get(HOLD).is_some_and(|client| client.sends > 0);
    let has_committed = |number: usize| PARTICIPANTS[number].iter().all(|group| state.has_committed(*group, number));
    let is_locked = || state.groups[1].applied.ledger.view().in_doubt().iter().any(|held| held.txn.id == CLOSING);
    if is_due && is_locked() {
        return state.usage.lost || state.usage.cancels > 0 || has_committed(PAYMENT);
    }
    !is_due || has_committed(HOLD)
}

/// No commit has an earlier date or a lower timestamp than a vote for it. All its participants still hold it in the
/// state right after the decision.
fn decisions_follow_votes(state: &State) -> bool {
    let mut records = state.groups[0].applied.ledger.view().coordinated();
    records.retain(|record| record.verdict == Some(Verdict::Commit));
    state.groups.iter().flat_map(|group| group.applied.ledger.view().in_doubt()).all(|held| {
        let mut decided = records.iter().filter(|record| (record.txn, record.attempt) == (held.txn, held.attempt));
        decided.all(|record| record.at.latest(held.since) == record.at)
    })
}

/// The same for the commits of bundles.
fn ends_follow_votes(state: &State) -> bool {
    let ends = state.groups[0].applied.ledger.bundles().ends();
    state.groups.iter().flat_map(|group| group.applied.ledger.bundles().votes()).all(|vote| {
        let Some(end) = ends.iter().find(|end| end.id == vote.id) else { return true };
        end.commits.iter().map(|commit| end.moment_of(*commit)).all(|at| at.latest(vote.at) == at)
    })
}

/// Without faults, the first attempt follows two bundles. A coordinator numbers both in one sequence.
fn gets_second_bundle(state: &State) -> bool {
    let is_undisturbed = (state.usage.duplicates, state.usage.failures, state.usage.timers) == (0, 0, 0);
    let records = state.groups[0].applied.ledger.view().coordinated();
    !is_undisturbed || records.iter().all(|record| record.attempt.number > 2)
}

/// Whether the payment is cancelled, while a step batch with its commit is still to be applied.
fn cancel_has_won(state: &State) -> bool {
    let commits_payment = |step: Command| match step {
        Command::Decide(decide) => decide.verdict == Verdict::Commit && decide.txn.first.is_name_home(),
        _ => false,
    };
    let mut proposed = state.groups[0].pending.iter().flat_map(|commands| commands.iter());
    state.outcome(0, PAYMENT) == Some(Outcome::Rejected(Reason::Cancelled))
        && proposed.any(|command| matches!(command, Command::StepBatch(_)) && command.steps().any(commits_payment))
}

/// What should happen, and the bounds that it needs.
pub(super) fn sometimes(bounds: &Options) -> Vec<Sometimes<CommitModel>> {
    let two = |one: Sometimes<CommitModel>| one.needs("--commands 2", bounds.commands > 1);
    let three = |one: Sometimes<CommitModel>| one.needs("--commands 3", bounds.commands > 2);
    let lost = |one: Sometimes<CommitModel>| two(one).needs("--lost 1", bounds.lost);
    let may_be_late = bounds.locked_account || bounds.duplicates > 0 || bounds.elections > 0;
    vec![
        three(Sometimes::new("every group logs a step batch", |_, state: &State| state.usage.batched == [true; 3])),
        two(Sometimes::new("several votes travel together", |_, state: &State| {
            state.has_reply(|reply| reply.yes.len() > 1)
        })),
        two(Sometimes::new("a transaction waits beside a yes", |_, state: &State| {
            state.has_reply(|reply| !reply.yes.is_empty() && !reply.waiting.is_empty())
        }))
        .needs("--locked-account", bounds.locked_account),
        two(Sometimes::new("the payment commits in all three groups", |_, state: &State| {
            PARTICIPANTS[PAYMENT].iter().all(|group| state.has_committed(*group, PAYMENT))
        })),
        three(Sometimes::new("one transaction of a batch commits, and one is rejected", |_, state: &State| {
            let answers = [PAYMENT, OVERDRAFT].map(|number| state.clients[number].answer);
            answers == [Some(Answer::Committed), Some(Answer::Rejected)]
        })),
        two(Sometimes::new("a cancellation overtakes a batched commit", |_, state: &State| cancel_has_won(state)))
            .needs("--cancels 1", bounds.cancels > 0),
        lost(Sometimes::new("the hold commits while the payment waits for a lost group", |_, state: &State| {
            let waits = state.outcome(0, PAYMENT).is_none() && state.holds(1, PAYMENT);
            state.usage.lost && state.is_quiet() && waits && state.has_committed(1, HOLD)
        })),
        lost(Sometimes::new("the payment commits with the vote of a lost group", |_, state: &State| {
            state.usage.lost && state.holds(THIRD, PAYMENT) && state.has_committed(1, PAYMENT)
        })),
        two(Sometimes::new("an outcome follows its response", |_, state: &State| state.last_step.answered_late))
            .needs("--locked-account", may_be_late),
        two(Sometimes::new("a new coordinator decides", |_, state: &State| {
            state.groups[0].applied.decided_for_another
        }))
        .needs("--elections 1", bounds.elections > 0),
    ]
}

/// The same for plain payments.
pub(super) fn sometimes_of_payments(bounds: &Options) -> Vec<Sometimes<CommitModel>> {
    let commands = |one: Sometimes<CommitModel>| one.needs("--commands 1", bounds.commands > 0);
    vec![
        commands(Sometimes::new("the payment commits in all three groups", |_, state: &State| {
            PARTICIPANTS[PAYMENT].iter().all(|group| state.has_committed(*group, PAYMENT))
        }))
        .needs("--end-at-once", bounds.end_at_once),
        Sometimes::new("one payment of a bundle commits, and one is rejected", |_, state: &State| {
            let answers = [PAYMENT, OVERDRAFT].map(|number| state.clients.get(number).and_then(|client| client.answer));
            answers == [Some(Answer::Committed), Some(Answer::Rejected)]
        })
        .needs("--commands 3", bounds.commands > 2),
        commands(Sometimes::new("a cancellation overtakes a bundle", |_, state: &State| {
            state.is_cancelled_while_held()
        }))
        .needs("--cancels 1", bounds.cancels > 0),
        Sometimes::new("a payment continues as an attempt", |_, state: &State| {
            !state.groups[0].applied.ledger.view().coordinated().is_empty()
        })
        .needs("--commands 2", bounds.commands > 1)
        .needs("--locked-account", bounds.locked_account),
        Sometimes::new("a bundle is decided without a lost group", |_, state: &State| {
            let answers =
                [PAYMENT, SECOND_PAYMENT].map(|number| state.clients.get(number).and_then(|client| client.answer));
            state.usage.lost && answers == [None, Some(Answer::Committed)]
        })
        .needs("--commands 2", bounds.commands > 1)
        .needs("--lost 1", bounds.lost)
        .needs("--timers 1", bounds.timers > 0),
    ]
}
