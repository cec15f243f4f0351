//! A group of the model: the real ledger over an idealised log.
//!
//! Proposals of the leader are queued; the first one may be chosen and applied at any time. When the leader fails, a
//! prefix of the queue is adopted and the rest is lost, and the next leader's first entry follows.

use std::fmt;

use drachma_actors::role::local::Serve;
use drachma_ledger::Ledger;
use drachma_ledger::output::{ApplyOutput, ClientOutput, CommandResult, TxnOutput};
use drachma_protocol::ids::{Ballot, GroupId, Incarnation, ReplicaId};
use drachma_protocol::message::command::{Entry, EntryContent, FORMAT, LeaderStart};
use drachma_protocol::message::operator::{AccountsCall, PageCall};
use drachma_protocol::model::{Member, Operation, Outcome};
use drachma_protocol::time::{Date, LogTime};
use drachma_protocol::wire::codec::to_vec;

use super::bundles::code_of;
use super::moves::ShardState;
use super::node::{Answer, BALANCE, GROUPS, Setup, answer_of, node_id};

/// What one group knows of a transfer or transaction.
#[derive(Clone, Copy)]
pub(super) struct Side {
    pub(super) outcome: Option<Outcome>,
    /// The group has voted yes, and waits for another group's decision.
    pub(super) is_held: bool,
}

/// The applied state of a group, with what the properties need to know of it.
#[derive(Clone)]
pub(super) struct ModelLedger {
    pub(super) group: GroupId,
    pub(super) ledger: Ledger,
    /// One for each transfer or transaction.
    pub(super) sides: Vec<Side>,
    /// An attempt is held under an id that has an outcome.
    pub(super) holds_after_outcome: bool,
    /// An attempt is held under an id that a bundle holds, too.
    pub(super) holds_twice: bool,
    /// Nothing is in doubt, waiting, or coordinated.
    pub(super) at_rest: bool,
    /// Nothing is in doubt, waiting, or undecided. Decisions may lack acknowledgements.
    pub(super) holds_nothing: bool,
    /// There is a decided record that an earlier leader had begun.
    pub(super) decided_for_another: bool,
    /// There is a record beyond its leader's first attempt.
    pub(super) tried_again: bool,
    /// The balances are those of the committed transfers and holds, each applied once, and none is overdrawn.
    pub(super) balanced: bool,
    pub(super) shard_state: ShardState,
}

#[derive(Default)]
pub(super) struct EntryResults {
    pub(super) events: Vec<TxnOutput>,
    /// The final response to a cancellation or to a transfer within the group, if the entry has one and gives it at
    /// once.
    pub(super) answer: Option<Answer>,
}

/// The ledger determines all other fields.
impl fmt::Debug for ModelLedger {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.ledger.fmt(f)
    }
}

/// The ballot of a group's leader. The round counts changes of leadership.
pub(super) fn ballot(round: u64, leader: usize) -> Ballot {
    Ballot { round, replica: ReplicaId(leader as u32 % 2 + 1) }
}

impl ModelLedger {
    /// A group before its first entry.
    pub(super) fn new(group: usize, setup: Setup) -> ModelLedger {
        ModelLedger::of(GROUPS[group], Ledger::with_parts(1, &setup.genesis(GROUPS[group]), 1), setup)
    }

    fn of(group: GroupId, ledger: Ledger, setup: Setup) -> ModelLedger {
        let in_doubt = ledger.view().in_doubt();
        let coordinated = ledger.view().coordinated();
        let side = |number| {
            let txn = setup.txn(number);
            let is_held =
                in_doubt.iter().any(|held| held.txn == txn && !held.waiting) || ledger.bundles().is_prepared(txn);
            Side { outcome: outcome(&ledger, setup, number), is_held }
        };
        let leader = ledger.view().leader();
        let totals = ledger.view().totals();
        let holds_nothing = in_doubt.is_empty()
            && totals.in_doubt == 0
            && coordinated.iter().all(|record| record.verdict.is_some())
            && ledger.view().next_expiry().is_none()
            && ledger.view().next_due().is_none();
        ModelLedger {
            group,
            sides: (0..setup.commands).map(side).collect(),
            holds_after_outcome: in_doubt.iter().any(|held| ledger.view().outcome(held.txn).is_some()),
            holds_twice: in_doubt.iter().any(|held| ledger.bundles().is_prepared(held.txn)),
            at_rest: holds_nothing && totals.coordinated == 0 && coordinated.is_empty(),
            holds_nothing,
            decided_for_another: coordinated.iter().any(|r| r.verdict.is_some() && r.attempt.ballot < leader)
                || ledger.bundles().ends().iter().any(|end| end.id.ballot < leader),
            tried_again: coordinated.iter().any(|record| record.attempt.number > 1),
            balanced: is_balanced(&ledger, setup),
            shard_state: ShardState::of(&ledger, setup.commands),
            ledger,
        }
    }

    pub(super) fn apply(&self, time: LogTime, content: EntryContent, setup: Setup) -> (ModelLedger, EntryResults) {
        let mut ledger = self.ledger.clone();
        // A date of 2^60 saturates all timestamps, so the order of changes adds no states. If timestamps are checked,
        // each group's clock is far ahead of the previous one's, so a decision is late enough only if it takes its
        // votes into account.
        let start = if setup.timestamps { u64::from(self.group.0) << 40 } else { 1 << 60 };
        // A move waits while the dates of its groups differ, and the clocks of the model drift apart without limit.
        let date = Date(start + if setup.moves { 0 } else { time.0 });
        let entry = to_vec(&Entry { format: FORMAT, time, date, content });
        let mut outputs = Vec::new();
        ledger.begin(ledger.applied(), entry);
        while !ledger.apply(usize::MAX, &mut outputs) {}
        let mut results = EntryResults::default();
        for output in outputs {
            match output {
                ApplyOutput::Txn(event) => results.events.push(event),
                ApplyOutput::Client(ClientOutput {
                    result: CommandResult::Transfers { items, waiting: 0 }, ..
                }) => {
                    results.answer = answer_of(&items);
                }
                ApplyOutput::Client(ClientOutput { result: CommandResult::Outcome(outcome), .. }) => {
                    results.answer =
                        Some(if outcome == Outcome::Committed { Answer::Committed } else { Answer::Rejected });
                }
                ApplyOutput::Client(_)
                | ApplyOutput::Read(..)
                | ApplyOutput::ReadExpired(_)
                | ApplyOutput::Catalog(..) => {}
            }
        }
        (ModelLedger::of(self.group, ledger, setup), results)
    }

    /// The first entry of a leader. The group's very first entry also names its members.
    pub(super) fn start(&self, group: usize, ballot: Ballot) -> EntryContent {
        let member = |place: usize| Member {
            replica: ReplicaId(place as u32 + 1),
            node: node_id(2 * group + place),
            incarnation: Incarnation(place as u128 + 1),
        };
        let members = self.ledger.view().members().is_none().then(|| vec![member(0), member(1)]);
        EntryContent::LeaderStart(LeaderStart {
            ballot,
            members,
            capacity: drachma_protocol::message::command::Capacity::default(),
        })
    }

    /// The message that starts the roles of a new leader.
    pub(super) fn serve(&self) -> Serve {
        Serve {
            ballot: self.ledger.view().leader(),
            time: self.ledger.time(),
            date: self.ledger.date(),
            map: self.ledger.view().map().clone(),
            coordinated: self.ledger.view().coordinated(),
            in_doubt: self.ledger.view().in_doubt(),
            bundle_votes: self.ledger.bundles().votes(),
            bundle_ends: self.ledger.bundles().ends(),
            departures: self.ledger.view().departures(),
            format_version: FORMAT,
        }
    }
}

/// The outcome of a transfer or transaction in one group. Of a bundled payment, a target has only the postings.
fn outcome(ledger: &Ledger, setup: Setup, number: u8) -> Option<Outcome> {
    let is_posted = || {
        let rows = ledger.view().posted_page(&PageCall { from: 0, limit: 100 }).rows;
        rows.iter().any(|row| row.transfer.code == code_of(number))
    };
    ledger.view().outcome(setup.txn(number)).or_else(|| (setup.payments && is_posted()).then_some(Outcome::Committed))
}

fn is_balanced(ledger: &Ledger, setup: Setup) -> bool {
    let is_committed = |number: &u8| outcome(ledger, setup, *number) == Some(Outcome::Committed);
    let mut posted = Vec::new();
    let mut pending = Vec::new();
    for operation in (0..setup.commands).filter(is_committed).flat_map(|number| setup.operations(number)) {
        match operation {
            Operation::Transfer(transfer) => posted.push(transfer),
            Operation::Hold(hold) => pending.push(hold.transfer),
            Operation::Read(_) => {}
            _ => unreachable!("the models only transfer, hold and read"),
        }
    }
    let all = AccountsCall { from: 0, limit: 100, changed: false, reserved: false };
    let accounts = ledger.view().accounts_page(&all).accounts;
    let is_here = |id| accounts.iter().any(|account| account.id == id);
    ledger.view().totals().posted
        == posted.iter().filter(|transfer| is_here(transfer.debit) || is_here(transfer.credit)).count() as u64
        && accounts.iter().all(|account| {
            let [(debits, credits), held] = [&posted, &pending].map(|transfers| {
                let debits: u128 = transfers
                    .iter()
                    .filter(|transfer| transfer.debit == account.id)
                    .map(|transfer| transfer.amount)
                    .sum();
                let credits: u128 = transfers
                    .iter()
                    .filter(|transfer| transfer.credit == account.id)
                    .map(|transfer| transfer.amount)
                    .sum();
                (debits, credits)
            });
            let initial = if account.id.0 <= u128::from(setup.funded) { BALANCE } else { 0 };
            (account.debits_posted, account.credits_posted) == (debits, initial + credits)
                && (account.debits_pending, account.credits_pending) == held
                && account.debits_posted + account.debits_pending <= account.credits_posted
        })
}
