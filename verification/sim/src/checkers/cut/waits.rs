//! Contention only costs time in a queue: no cycle of waits forms, and a request is blocked at most once.
//!
//! Deadlines end every wait, so neither a deadlock nor a storm of attempts would keep a run from completing.

use std::collections::{BTreeMap, BTreeSet};

use drachma_ledger::output::{ApplyOutput, TxnOutput};
use drachma_ledger::{Contender, Ledger, Wait};
use drachma_protocol::ids::{Attempt, GroupId, TxnId};
use drachma_protocol::message::command::{ClientCommand, CommandKind};
use drachma_protocol::message::txn::VoteKind;
use drachma_protocol::model::{Transaction, Transfer};
use drachma_protocol::placement::map::ShardMap;
use drachma_protocol::wire::codec::from_slice;

use crate::checkers::Verdict;

/// How often a copy of a request can arrive, because the network may duplicate it.
const ARRIVALS_PER_COPY: usize = 2;

#[derive(Default)]
pub(super) struct Waits {
    /// Each group's part of the wait-for graph.
    graph: BTreeMap<GroupId, Vec<Wait>>,
    /// The attempts that have had their turn in a group. A late copy of a prepare may wait there again, but its
    /// coordinator does not wait for it.
    answered: BTreeSet<(GroupId, Contender)>,
    /// The number of requests with each transaction across groups.
    copies: BTreeMap<TxnId, usize>,
    blocked: BTreeMap<TxnId, BTreeSet<Attempt>>,
}

impl Waits {
    pub(super) fn on_request_copy(&mut self, command: &ClientCommand, map: &ShardMap) {
        let body = &command.body;
        let txns: Vec<TxnId> = match command.kind {
            CommandKind::TransactionAcross => from_slice::<Transaction>(body).iter().map(|one| one.txn(map)).collect(),
            CommandKind::TransactionsAcrossAtOnce => {
                from_slice::<Vec<Transaction>>(body).iter().flatten().map(|one| one.txn(map)).collect()
            }
            CommandKind::TransfersAcross | CommandKind::TransfersAcrossAtOnce => {
                from_slice::<Vec<Transfer>>(body).iter().flatten().map(TxnId::from).collect()
            }
            _ => Vec::new(),
        };
        for txn in txns {
            *self.copies.entry(txn).or_default() += 1;
        }
    }

    /// Checks the state of a group after an entry with these outputs.
    pub(super) fn on_entry(&mut self, group: GroupId, ledger: &Ledger, outputs: &[ApplyOutput]) -> Verdict {
        for output in outputs {
            let ApplyOutput::Txn(event) = output else { continue };
            if let TxnOutput::Voted { txn, attempt, .. } | TxnOutput::Resolved { txn, attempt } = *event {
                self.answered.insert((group, Contender::Attempt(txn, attempt)));
            }
            if let TxnOutput::Voted { txn, attempt, vote: VoteKind::Blocked, .. } = *event {
                self.check_blocked(txn, attempt)?;
            }
        }
        if ledger.view().waits_in_vain() {
            return Err("an operation waits, but nothing is in doubt".to_owned());
        }

        let mut waits = ledger.view().waits();
        waits.retain(|wait| !self.answered.contains(&(group, wait.waiter)));
        let may_close_cycle = !waits.is_empty() && self.graph.get(&group) != Some(&waits);
        self.graph.insert(group, waits);
        let stuck = if may_close_cycle { deadlocked(self.graph.values().flatten()) } else { Vec::new() };
        if stuck.is_empty() { Ok(()) } else { Err(format!("these wait for each other: {stuck:?}")) }
    }

    /// Only the first attempt for a request can be blocked, because the next one may wait everywhere.
    fn check_blocked(&mut self, txn: TxnId, attempt: Attempt) -> Verdict {
        // The cluster's own transactions have no requests, and those that only read get new ids.
        let Some(copies) = self.copies.get(&txn) else { return Ok(()) };
        let attempts = self.blocked.entry(txn).or_default();
        attempts.insert(attempt);
        if attempts.len() > ARRIVALS_PER_COPY * copies {
            return Err(format!("{} attempts of {txn} were blocked, for {copies} requests", attempts.len()));
        }
        Ok(())
    }
}

/// The operations that wait in a cycle, or for one. The others are removed in the order in which they could finish.
pub(crate) fn deadlocked<'a>(waits: impl Iterator<Item = &'a Wait>) -> Vec<Contender> {
    let mut blockers_left = BTreeMap::<Contender, usize>::new();
    let mut waiters_of = BTreeMap::<Contender, Vec<Contender>>::new();
    for Wait { waiter, blocker } in waits {
        *blockers_left.entry(*waiter).or_default() += 1;
        waiters_of.entry(*blocker).or_default().push(*waiter);
    }
    let mut running: Vec<_> = waiters_of.keys().filter(|one| !blockers_left.contains_key(one)).copied().collect();
    while let Some(finished) = running.pop() {
        for waiter in waiters_of.remove(&finished).unwrap_or_default() {
            let left = blockers_left.entry(waiter).or_default();
            *left -= 1;
            running.extend((*left == 0).then_some(waiter));
        }
    }
    blockers_left.into_iter().filter(|(_, left)| *left > 0).map(|(waiter, _)| waiter).collect()
}
