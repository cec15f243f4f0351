//! No operation ends a pending transfer after it has expired. The time of the end itself proves nothing, because an
//! attempt with a timely yes vote holds the transfer until the decision. What counts is when the debit account's group
//! first saw the attempt that ended it, which its log shows.

use std::collections::{BTreeMap, BTreeSet};

use drachma_protocol::ids::{Attempt, GroupId, TxnId};
use drachma_protocol::message::command::{Command, CommandKind, Verdict as Decision};
use drachma_protocol::model::{Action, Operation, Outcome, PendingState, PendingTransfer, Transaction};
use drachma_protocol::time::Date;
use drachma_protocol::wire::codec::from_slice;

use super::owners::OwnershipHistory;
use super::{Checker, ChosenEntry, FinalState, ShardsUpdate, Verdict};
use crate::faults::Swarm;

/// Checks that no expired hold is captured or released.
#[derive(Default)]
pub struct Expiry {
    owners: Option<OwnershipHistory>,
    times: BTreeMap<GroupId, Date>,
    // For each pending transfer, the operations that were to end it, with their attempt if they involve several groups,
    // and the date at which the debit account's group first saw each.
    tries: BTreeMap<TxnId, BTreeMap<(TxnId, Option<Attempt>), Date>>,
    commits: BTreeSet<(TxnId, Attempt)>,
}

impl Expiry {
    fn record_attempt(&mut self, group: GroupId, (txn, attempt): (TxnId, Option<Attempt>), transaction: &Transaction) {
        let time = self.times[&group];
        for operation in &transaction.operations {
            let pending = match operation {
                Operation::Capture(capture) => TxnId { id: capture.pending, first: capture.debit },
                Operation::Release(release) => TxnId { id: release.pending, first: release.debit },
                _ => continue,
            };
            if self.owners.as_ref().is_some_and(|owners| owners.owns(group, pending.first)) {
                self.tries.entry(pending).or_default().entry((txn, attempt)).or_insert(time);
            }
        }
    }

    /// Whether an attempt that may have ended the hold was seen before its expiry; `None` if no such attempt was seen.
    fn in_time(&self, row: &PendingTransfer, took_effect: impl Fn(TxnId) -> bool) -> Option<bool> {
        let expires_at = row.expires_at?;
        let tries = self.tries.get(&TxnId::from(&row.transfer))?;
        let enders = tries.iter().filter(|((txn, attempt), _)| match attempt {
            Some(attempt) => self.commits.contains(&(*txn, *attempt)),
            None => took_effect(*txn),
        });
        enders.map(|(_, time)| *time < expires_at).reduce(|one, other| one || other)
    }
}

impl Checker for Expiry {
    fn name(&self) -> &'static str {
        "expiry"
    }

    fn on_begin(&mut self, swarm: &Swarm) {
        self.owners = Some(OwnershipHistory::new(&swarm.shape.map));
    }

    fn on_shards(&mut self, shards: &ShardsUpdate<'_>) -> Verdict {
        if let Some(owners) = &mut self.owners {
            owners.update(shards);
        }
        Ok(())
    }

    fn on_entry(&mut self, chosen: &ChosenEntry<'_>) -> Verdict {
        let time = self.times.entry(chosen.group).or_default();
        *time = (*time).max(chosen.entry.date);
        for command in chosen.steps() {
            match command {
                Command::Client(command) => {
                    let batch: Result<Vec<Transaction>, _> = match command.command.kind {
                        CommandKind::Transaction => from_slice(&command.command.body).map(|one| vec![one]),
                        CommandKind::TransactionsAtOnce => from_slice(&command.command.body),
                        _ => continue,
                    };
                    for transaction in batch.unwrap_or_default() {
                        let Some(owners) = &self.owners else { continue };
                        let named = (transaction.txn(owners.initial_map()), None);
                        self.record_attempt(chosen.group, named, &transaction);
                    }
                }
                Command::Begin(begin) => {
                    if let Some(Action::Transaction(transaction)) = begin.action.decode() {
                        self.record_attempt(chosen.group, (begin.txn, Some(begin.attempt)), &transaction);
                    }
                }
                Command::Prepare(prepare) => {
                    if let Some(Action::Transaction(transaction)) = prepare.action.decode() {
                        self.record_attempt(chosen.group, (prepare.txn, Some(prepare.attempt)), &transaction);
                    }
                }
                Command::Decide(decide) if decide.verdict == Decision::Commit => {
                    self.commits.insert((decide.txn, decide.attempt));
                }
                _ => {}
            }
        }
        self.times.entry(chosen.group).and_modify(|time| *time = chosen.date().max(*time));
        Ok(())
    }

    fn at_end(&mut self, end: &FinalState<'_>) -> Verdict {
        let took_effect = |txn: TxnId| {
            let record = end.history.pending_accounts.get(&txn).or_else(|| end.history.payments.get(&txn));
            let outcome = record.and_then(|record| record.outcome());
            outcome.is_some_and(|(_, outcome)| outcome == Outcome::Committed)
        };
        let rows = end.furthest().flat_map(|(_, replica)| &replica.pending);
        let mut ended = rows.filter(|row| {
            let is_ended_by_client = matches!(row.state, PendingState::Posted | PendingState::Voided);
            is_ended_by_client && row.expires_at.is_some()
        });
        match ended.find(|row| self.in_time(row, took_effect) == Some(false)) {
            None => Ok(()),
            Some(row) => Err(format!("it was ended by what came after its time: {row:?}")),
        }
    }
}

#[cfg(test)]
mod tests {
    use drachma_protocol::ids::{AccountId, TransferId};
    use drachma_protocol::model::{Sides, Transfer};
    use drachma_protocol::time::Span;

    use super::*;

    fn row(timeout: u64) -> PendingTransfer {
        let transfer = Transfer { id: TransferId(7), debit: AccountId(1), credit: AccountId(2), ..Transfer::default() };
        let sides = Sides::Both;
        let made_at = Date(100);
        let ended_at = Some(Date(200));
        let expires_at = Some(made_at + Span(timeout));
        let timeout = Some(Span(timeout));
        let state = PendingState::Posted;
        PendingTransfer {
            transfer,
            sides,
            made_at,
            timeout,
            expires_at,
            state,
            ended_at,
            posted: 1,
            begun_by: TxnId::from(&transfer),
            ended_by: None,
        }
    }

    #[test]
    fn the_attempt_that_ends_a_hold_must_arrive_before_its_expiry() {
        let row = row(30);
        let ender = TxnId { id: TransferId(8), first: AccountId(1) };
        let attempt = |number| Attempt { number, ..Attempt::default() };
        let is_in_time = |tries: &[(Option<Attempt>, u64)], committed: &[Attempt]| {
            let tries = tries.iter().map(|(attempt, time)| ((ender, *attempt), Date(*time))).collect();
            let expiry = Expiry {
                tries: BTreeMap::from([(TxnId::from(&row.transfer), tries)]),
                commits: committed.iter().map(|attempt| (ender, *attempt)).collect(),
                ..Expiry::default()
            };
            expiry.in_time(&row, |txn| txn == ender)
        };
        assert_eq!(is_in_time(&[(None, 129)], &[]), Some(true));
        assert_eq!(is_in_time(&[(None, 130)], &[]), Some(false));
        assert_eq!(is_in_time(&[(Some(attempt(1)), 129), (Some(attempt(2)), 131)], &[attempt(2)]), Some(false));
        assert_eq!(is_in_time(&[(Some(attempt(1)), 129), (Some(attempt(2)), 131)], &[attempt(1)]), Some(true));
        assert_eq!(is_in_time(&[(Some(attempt(1)), 131)], &[]), None, "another operation may have ended it");
    }
}
