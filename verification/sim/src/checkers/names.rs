//! A named transaction takes effect at most once, although clients may send different transactions (*contents*) under
//! one name.
//!
//! - At most one content has an outcome, and only that one moves money.
//! - Every response about the name has the same decision, and the cause of a rejection (its *blame*) is possible.
//! - The name's record matches that content and decision, wherever its shard or home has moved.
//! - A condition on a name holds if and only if that name has committed.
//!
//! Accounts whose numbers come from names are in the ledgers of their labels; a ledger's name and number are defined
//! together; and conditions on the available amount keep an account without a rule from being overdrawn.

use std::collections::{BTreeMap, BTreeSet};

use drachma_protocol::ids::{AccountId, Origin, TransferId, TxnId};
use drachma_protocol::message::client::{Call, CancelCall, Request, Response, TransactionDone};
use drachma_protocol::message::command::CommandKind::{
    Transaction as Alone, TransactionAcross, TransactionsAcrossAtOnce, TransactionsAtOnce,
};
use drachma_protocol::model::{
    Account, Condition, Decision, Flags, NewAccount, Operation, Outcome, PostedTransfer, Reason, Record, RecordReply,
    RejectionCause, Reply, Sides, Subject, Transaction, Transfer, TransferResult,
};
use drachma_protocol::placement::map::ShardMap;
use drachma_workload::hostile;

use super::grants::items_of;
use super::{AccountSample, Checker, FinalState, SentReply, Verdict};
use crate::client::names::{GUARDED, accounts};
use crate::faults::Swarm;
use crate::shop;
use crate::users::Rights;

const CANCELLED: Outcome = Outcome::Rejected(Reason::Cancelled);

/// Checks named transactions and named accounts.
#[derive(Default)]
pub struct Names {
    /// Counts requests and responses, for their order.
    clock: u64,
    /// The requests that concern names, with when they were sent.
    requests: BTreeMap<Origin, (u64, NameRequest)>,
    /// Those of them that have arrived without all rights.
    restricted: BTreeSet<Origin>,
    names: BTreeMap<TransferId, NameHistory>,
    /// The named accounts that clients create.
    accounts: Vec<NewAccount>,
    map: Option<ShardMap>,
}

enum NameRequest {
    Transactions(Vec<Transaction>),
    /// A cancel or a lookup.
    Outcome(TransferId),
    /// A linearizable read.
    Record(TransferId),
}

/// What is known about a name.
#[derive(Debug, Default)]
struct NameHistory {
    /// Its contents, each with when it was first sent.
    contents: Vec<(Transaction, u64)>,
    /// For each set of rights with which it has arrived, the only ledger that they may read; `None` for all.
    readable: BTreeSet<Option<u32>>,
    is_cancel_sent: bool,
    /// Its only content has an [excess](hostile::excess). It may then get a conflict with itself.
    is_excessive: bool,
    /// Its outcome, with the time at which it was first reported.
    outcome: Option<(Outcome, u64)>,
    decision: Option<Decision>,
    /// The index of the content that got the outcome; none after a cancel.
    winner: Option<usize>,
    /// The contents that got a conflict.
    losers: BTreeSet<usize>,
}

impl NameHistory {
    fn has_committed(&self) -> bool {
        matches!(self.outcome, Some((Outcome::Committed, _)))
    }

    /// For each content that may have the outcome, whether a reader of only this ledger sees its record.
    fn visibility(&self, only: Option<u32>) -> impl Iterator<Item = bool> {
        let candidates = (0..self.contents.len()).filter(|index| self.winner.is_none_or(|winner| winner == *index));
        candidates.map(move |index| only.is_none_or(|only| self.contents[index].0.ledgers().all(|used| used == only)))
    }

    fn settle(&mut self, outcome: Outcome, now: u64) -> Verdict {
        if self.outcome.get_or_insert((outcome, now)).0 != outcome {
            return Err(format!("its outcome is now {outcome:?}"));
        }
        if outcome == CANCELLED && !self.is_cancel_sent { Err("nobody has cancelled it".to_owned()) } else { Ok(()) }
    }

    fn decide(&mut self, decision: Decision, now: u64) -> Verdict {
        self.settle(decision.outcome, now)?;
        let is_same = *self.decision.get_or_insert(decision) == decision;
        if is_same { Ok(()) } else { Err(format!("its decision is now {decision:?}")) }
    }

    fn answer(&mut self, transaction: &Transaction, done: &TransactionDone, now: u64) -> Verdict {
        let index = self.contents.iter().position(|(content, _)| content == transaction).expect("it was sent");
        match (done.result, done.decision) {
            (TransferResult::Done(Outcome::Rejected(Reason::IdConflict)), None) if !self.is_excessive => {
                self.losers.insert(index);
            }
            (result, None) if !result.is_outcome() => {}
            (result, Some(decision)) if result == TransferResult::Done(decision.outcome) => {
                self.decide(decision, now)?;
                if decision.outcome != CANCELLED && *self.winner.get_or_insert(index) != index {
                    return Err(format!("content {index} has an outcome, too"));
                }
                if !is_possible(transaction, decision) {
                    return Err(format!("content {index} cannot get {decision:?}"));
                }
            }
            _ => return Err(format!("content {index} got {done:?}")),
        }
        // A conflict may also mean that the id of an operation is taken, which is not recorded. That content can never
        // commit, but a later attempt may record a rejection that is found before the conflict.
        let has_own_ids =
            |index: usize| self.contents[index].0.operations.iter().any(|operation| operation.own_id().is_some());
        // A failed guard is a conflict too, and may hold again for a later copy of the same content.
        let has_guards = |index: usize| !self.contents[index].0.guards().is_empty();
        let is_exempt = |winner: usize| has_guards(winner) || (!self.has_committed() && has_own_ids(winner));
        match self.winner.filter(|winner| self.losers.contains(winner) && !is_exempt(*winner)) {
            Some(winner) => Err(format!("content {winner} has both an outcome and a conflict")),
            None => Ok(()),
        }
    }

    fn check_record(&mut self, record: &Record, now: u64) -> Verdict {
        self.decide(record.decision, now)?;
        let may_have_won = |index: &usize| self.winner.is_none_or(|winner| winner == *index);
        let contents = (0..self.contents.len()).filter(may_have_won).map(|index| &self.contents[index].0);
        let is_right = match record.decision.outcome {
            CANCELLED => record.operations.is_empty() && record.ledgers.is_empty() && record.note.is_empty(),
            _ => contents
                .filter_map(|content| Record::of(content, record.decision))
                .any(|stored| stored == *record || stored.without_digest() == *record),
        };
        if is_right { Ok(()) } else { Err(format!("its record is {record:?}")) }
    }
}

/// Whether the blame of a decision fits its reason and the transaction.
fn is_possible(transaction: &Transaction, Decision { outcome, blame, .. }: Decision) -> bool {
    let is_never = |condition: &Condition| matches!(condition, Condition::Never(_));
    let Outcome::Rejected(reason) = outcome else {
        return blame.is_none() && !transaction.conditions.iter().any(is_never);
    };
    // Side 0 is the debit account, and side 1 the credit account.
    let has_side = |side: usize, account| {
        transaction.operations.iter().any(|operation| operation.subjects()[side] == Some(Subject::Account(account)))
    };
    match (reason, blame) {
        (Reason::Cancelled | Reason::AccountsLimit | Reason::KeyBytesLimit | Reason::TooLarge, None) => true,
        (Reason::HoldsLimit | Reason::Other, None) => super::pending::begins_holds(transaction),
        (_, Some(RejectionCause::Condition(index))) => match transaction.conditions.get(index as usize) {
            Some(Condition::Never(given)) => *given == reason,
            condition => condition.is_some() && [Reason::Condition, Reason::NoSuchAccount].contains(&reason),
        },
        (Reason::ExceedsCredits, Some(RejectionCause::Account(account))) => has_side(0, account),
        (Reason::ExceedsDebits, Some(RejectionCause::Account(account))) => has_side(1, account),
        (Reason::Condition | Reason::ExceedsCredits | Reason::ExceedsDebits, _) | (_, None) => false,
        (_, Some(RejectionCause::Account(account))) => has_side(0, account) || has_side(1, account),
        (_, Some(RejectionCause::Operation(index))) => (index as usize) < transaction.operations.len(),
    }
}

impl Names {
    /// Checks the conditions on other names of the content that has the outcome.
    fn check_conditions(&self, name: &NameHistory) -> Verdict {
        let (Some(winner), Some(decision), Some((_, answered))) = (name.winner, name.decision, name.outcome) else {
            return Ok(());
        };
        let (transaction, sent) = &name.contents[winner];
        for (index, condition) in (0..).zip(&transaction.conditions) {
            let Condition::Committed(required) = condition else { continue };
            let other = self.names.get(&required.id()).filter(|other| other.has_committed());
            let was_sent = other.is_some_and(|other| other.contents.iter().any(|(_, at)| *at < answered));
            let was_known = other.and_then(|other| other.outcome).is_some_and(|(_, at)| at < *sent);
            // Rights change between the copies of a request, and any copy may have been the one that was executed.
            let mut visibility = BTreeSet::new();
            for only in &name.readable {
                visibility.extend(other.into_iter().flat_map(|other| other.visibility(*only)));
            }
            let may_hold = was_sent && visibility != BTreeSet::from([false]);
            let must_hold = was_known && !visibility.contains(&false);
            if (name.has_committed() && !may_hold)
                || (decision.blame == Some(RejectionCause::Condition(index)) && must_hold)
            {
                return Err(format!(
                    "its condition on {required} was evaluated wrongly: {:?}",
                    self.names.get(&required.id())
                ));
            }
        }
        Ok(())
    }
}

/// Checks that the postings under a name are those of one content, if it has committed, and have the decision's date.
fn check_postings(name: &NameHistory, rows: &[&PostedTransfer]) -> Verdict {
    let posted: Vec<_> = rows.iter().map(|row| row.transfer).collect();
    let explains = |transaction: &Transaction| {
        let mut rest = posted.clone();
        let all_posted = transaction.transfers().all(|asked| {
            let is_requested = |transfer: &Transfer| {
                [asked.id, TransferId(0)].iter().any(|id| Transfer { id: *id, ..*transfer } == *asked)
            };
            rest.iter().position(is_requested).map(|place| rest.swap_remove(place)).is_some()
        });
        all_posted
            && rest.len()
                == transaction.operations.iter().filter(|operation| matches!(operation, Operation::Capture(_))).count()
    };
    let mut contents =
        name.contents.iter().enumerate().filter(|(index, _)| name.winner.is_none_or(|winner| winner == *index));
    let is_right =
        if name.has_committed() { contents.any(|(_, (content, _))| explains(content)) } else { rows.is_empty() };
    let is_dated = |row: &&PostedTransfer| name.decision.is_none_or(|decision| decision.at == row.posted_at);
    if is_right && rows.iter().all(is_dated) { Ok(()) } else { Err(format!("it has posted {rows:?}")) }
}

/// Checks that each ledger is defined by a matching pair of closed accounts: one for its name, and one for its number.
fn check_definitions(all: &BTreeMap<AccountId, Account>) -> Verdict {
    for account in all.values().filter(|account| account.id.is_definition()) {
        let pair = [AccountId(account.user_data_128), AccountId::of_ledger(account.ledger)];
        let is_alike = |id: &AccountId| {
            all.get(id).is_some_and(|other| *other == Account { id: *id, controls: other.controls, ..*account })
        };
        if !pair.contains(&account.id) || !pair.iter().all(is_alike) || account.flags != Flags::CLOSED {
            return Err(format!("{account:?} is not one of two closed accounts that define a ledger"));
        }
    }
    Ok(())
}

impl Checker for Names {
    fn name(&self) -> &'static str {
        "names"
    }

    fn on_begin(&mut self, swarm: &Swarm) {
        self.map = Some(swarm.shape.map.clone());
    }

    fn on_request_copy(&mut self, client: u32, correlation: u64, request: &Request) -> Verdict {
        self.clock += 1;
        let tracked = match &request.call {
            Call::Command(command)
                if [Alone, TransactionAcross, TransactionsAcrossAtOnce, TransactionsAtOnce].contains(&command.kind) =>
            {
                let all = items_of(command);
                for transaction in all.iter().filter(|transaction| transaction.naming.is_some()) {
                    let name = self.names.entry(transaction.id).or_default();
                    if name.contents.iter().all(|(known, _)| known != transaction) {
                        name.contents.push((transaction.clone(), self.clock));
                        let excess = |map| hostile::excess(transaction.txn(map), &transaction.operations);
                        name.is_excessive = self.map.as_ref().and_then(excess).is_some();
                    }
                }
                all.iter().any(|transaction| transaction.naming.is_some()).then_some(NameRequest::Transactions(all))
            }
            Call::Cancel(CancelCall { txn, name: Some(name), .. })
            | Call::Lookup(CancelCall { txn, name: Some(name), .. })
                if txn.id == name.id() =>
            {
                self.names.entry(txn.id).or_default().is_cancel_sent |= matches!(request.call, Call::Cancel(_));
                Some(NameRequest::Outcome(txn.id))
            }
            Call::Query(query) if query.confirmed => match query.operations[..] {
                [Operation::Record(TxnId { id, .. })] => Some(NameRequest::Record(id)),
                _ => None,
            },
            _ => None,
        };
        if let Some(tracked) = tracked {
            self.requests.entry(Origin { connection: client.into(), correlation }).or_insert((self.clock, tracked));
        }
        Ok(())
    }

    fn on_arrival(&mut self, origin: Origin, _: &Request, rights: &Rights) -> Verdict {
        if !rights.are_all() && self.requests.contains_key(&origin) {
            self.restricted.insert(origin);
        }
        if let Some((_, NameRequest::Transactions(all))) = self.requests.get(&origin) {
            for transaction in all.iter().filter(|transaction| transaction.naming.is_some()) {
                self.names.entry(transaction.id).or_default().readable.insert(rights.only_readable_ledger());
            }
        }
        Ok(())
    }

    fn on_reply(&mut self, reply: &SentReply<'_>) -> Verdict {
        self.clock += 1;
        let Some((sent, request)) = self.requests.get(&reply.to) else { return Ok(()) };
        let now = self.clock;
        let mut check = |id: TransferId, check: &dyn Fn(&mut NameHistory) -> Verdict| {
            let name = self.names.entry(id).or_default();
            check(name).map_err(|text| format!("the name with the id {id}: {text}: {name:?}"))
        };
        let mut answer = |transaction: Option<&Transaction>, done: &TransactionDone| {
            let named = transaction.filter(|transaction| transaction.naming.is_some());
            named.map_or(Ok(()), |transaction| check(transaction.id, &|name| name.answer(transaction, done, now)))
        };
        match (request, reply.response) {
            (NameRequest::Transactions(all), Response::Transaction(done)) => answer(all.first(), done),
            (NameRequest::Transactions(all), Response::Late(item)) => answer(all.get(item.index as usize), &item.done),
            (NameRequest::Transactions(all), Response::Transactions(done)) => {
                (0..).zip(all).try_for_each(|(index, transaction)| {
                    let listed = done.items.iter().find(|item| item.index == index).map(|item| &item.done);
                    answer(Some(transaction), listed.unwrap_or(&TransferResult::Done(Outcome::Committed).into()))
                })
            }
            (NameRequest::Outcome(id), Response::Outcome(done)) => {
                done.outcome.map_or(Ok(()), |outcome| check(*id, &|name| name.settle(outcome, now)))
            }
            (NameRequest::Record(id), Response::Queried(done)) => {
                match done.found.iter().flatten().next().map(|found| &found.reply) {
                    Some(Reply::Record(RecordReply::Found(record, _))) => {
                        check(*id, &|name| name.check_record(record, now))
                    }
                    Some(Reply::Record(other)) if !self.restricted.contains(&reply.to) => check(*id, &|name| {
                        let is_right =
                            *other == RecordReply::Absent && name.outcome.is_none_or(|(_, answered)| answered > *sent);
                        if is_right { Ok(()) } else { Err(format!("its record is {other:?}")) }
                    }),
                    _ => Ok(()),
                }
            }
            _ => Ok(()),
        }
    }

    fn on_sample(&mut self, sample: &AccountSample<'_>) -> Verdict {
        if self.accounts.is_empty() {
            let hostile = hostile::accounts().map(|(new, _)| new);
            self.accounts = accounts().into_iter().chain(shop::accounts()).chain(hostile).collect();
        }
        for account in sample.accounts.iter().filter(|account| account.id.is_named()) {
            match self.accounts.iter().position(|new| new.matches(account)) {
                None => return Err(format!("no label hashes to {account:?}")),
                Some(GUARDED) if account.available().negative => return Err(format!("overdrawn: {account:?}")),
                Some(_) => {}
            }
        }
        Ok(())
    }

    fn at_end(&mut self, end: &FinalState<'_>) -> Verdict {
        let mut posted: BTreeMap<TransferId, Vec<&PostedTransfer>> = BTreeMap::new();
        for row in end.furthest().flat_map(|(_, replica)| &replica.posted).filter(|row| row.sides != Sides::Credit) {
            if let Some(txn) = row.transaction {
                posted.entry(txn.id).or_default().push(row);
            }
        }
        for (id, name) in &self.names {
            let checked =
                check_postings(name, posted.get(id).map_or(&[], Vec::as_slice)).and(self.check_conditions(name));
            // A cancel answers every content. So then a conflict needs a transfer with its own id, or a guard, whose failure
            // is a conflict by definition.
            let may_conflict = |index: &usize| {
                let (content, ..) = &name.contents[*index];
                !content.guards().is_empty() || content.operations.iter().any(|operation| operation.own_id().is_some())
            };
            let is_explained =
                name.outcome.is_some_and(|(outcome, _)| outcome != CANCELLED) || name.losers.iter().all(may_conflict);
            let explained =
                if is_explained { Ok(()) } else { Err("it has a conflict with no other content".to_owned()) };
            checked.and(explained).map_err(|text| format!("the name with the id {id}: {text}: {name:?}"))?;
        }
        check_definitions(
            &end.furthest().flat_map(|(_, replica)| &replica.accounts).map(|account| (account.id, *account)).collect(),
        )
    }
}
