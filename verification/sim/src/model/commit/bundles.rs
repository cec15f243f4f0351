//! The model `bundles`: three groups, and one request whose transactions share their bundles.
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
    let leg = |debit, credit, amount| Transfer {
        id: TransferId(0),
        debit: AccountId(debit),
        credit: AccountId(credit),
        amount,
        ..transfer(0)
    };
    let of_legs =
        |legs: &[Transfer]| Transaction::new(id, Vec::new(), legs.iter().copied().map(Operation::Transfer).collect());
    match usize::from(number) {
        PAYMENT => of_legs(&[leg(1, 3, 6), leg(1, 5, 1)]).named("t1@~1".parse::<TxnName>().expect("a valid name")),
        HOLD => {
            let hold = PlaceHold { transfer: Transfer { id, ..leg(2, 4, 6) }, timeout: None };
            Transaction::of_chain(vec![Operation::Hold(hold)])
        }
        OVERDRAFT => of_legs(&[leg(1, 5, 1), leg(6, 1, 11)]),
        _ => of_legs(&[leg(2, 4, 6)]),
    }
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
    let mut always =
        vec![Property::always("a transaction needs only its own groups", |_, state: &State| ends_alone(state))];
    if model.setup.timestamps {
        always.push(Property::always(DECISIONS_FOLLOW_VOTES, |_, state: &State| decisions_follow_votes(state)));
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

/// Whether the payment is cancelled, while a bundle with its commit is still to be applied.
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
        three(Sometimes::new("every group logs a bundle", |_, state: &State| state.usage.batched == [true; 3])),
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
        three(Sometimes::new("one transaction of a bundle commits, and one is rejected", |_, state: &State| {
            let answers = [PAYMENT, OVERDRAFT].map(|number| state.clients[number].answer);
            answers == [Some(Answer::Committed), Some(Answer::Rejected)]
        })),
        two(Sometimes::new("a cancellation overtakes a bundled commit", |_, state: &State| cancel_has_won(state)))
            .needs("--cancels 1", bounds.cancels > 0),
        lost(Sometimes::new("the hold commits while the payment waits for a lost group", |_, state: &State| {
            let waits = state.outcome(0, PAYMENT).is_none() && state.holds(1, PAYMENT);
            state.usage.lost && state.is_quiet() && waits && state.has_committed(1, HOLD)
        })),
        lost(Sometimes::new("the payment commits with the vote of a lost group", |_, state: &State| {
            state.usage.lost && state.holds(THIRD, PAYMENT) && state.has_committed(1, PAYMENT)
        })),
        two(Sometimes::new("an outcome follows its response", |_, state: &State| state.usage.answered_late))
            .needs("--locked-account", may_be_late),
        two(Sometimes::new("a new coordinator decides", |_, state: &State| {
            state.groups[0].applied.decided_for_another
        }))
        .needs("--elections 1", bounds.elections > 0),
    ]
}
