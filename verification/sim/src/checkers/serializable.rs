//! Transfers and reads are strictly serializable across all groups.
//!
//! The operations must have an order that agrees with real time, and in which each read sees exactly the transfers
//! before it. It is known which transfers a read saw (see [`super::versions`]), so these must come before it, and all
//! others of that account after it. Transfers commute unless a read distinguishes them. A read of several accounts is a
//! single operation. A rejection is an observation, too: if only one transfer can have made the difference, it must be
//! on the right side ([`super::rejections`]). Transfers that took effect without an answer are included, with an
//! unknown end.
//!
//! Such an order exists if the graph of these constraints and of real time has no cycle. Checking only totals, or each
//! read separately, misses violations.

use std::collections::BTreeMap;

use drachma_protocol::ids::{AccountId, TxnId};
use drachma_protocol::model::{Account, Reply};

use super::graph::{EdgeReason, Graph, Interval, Node};
use super::rejections::{Side, rejections};
use super::versions::Versions;
use super::{Checker, FinalState, Verdict};
use crate::history::History;

/// Checks that transfers and reads are strictly serializable.
pub struct Serializable;

impl Checker for Serializable {
    fn name(&self) -> &'static str {
        "serializable"
    }

    fn at_end(&mut self, end: &FinalState<'_>) -> Verdict {
        match build(end, &observations(end.history)).smallest_cycle() {
            None => Ok(()),
            Some(cycle) => Err(format!("no serial order exists: {cycle}")),
        }
    }
}

/// What an operation saw of several accounts at one instant.
#[derive(Clone, Debug)]
pub struct Observation {
    /// For reports.
    pub name: String,
    /// When it began and ended, in microseconds.
    pub invoked: u64,
    pub completed: u64,
    /// The accounts; `None` for one that does not exist.
    pub seen: Vec<(AccountId, Option<Account>)>,
    /// The transfer that is part of the same operation, if any. Its accounts are not in `seen`.
    pub writes: Option<TxnId>,
}

pub fn observations(history: &History) -> Vec<Observation> {
    let single = history.reads.iter().map(|read| Observation {
        name: format!("read of {} [{}, {}]", read.account, read.invoked, read.completed),
        invoked: read.invoked,
        completed: read.completed,
        seen: vec![(read.account, read.found)],
        writes: None,
    });
    single.chain(transactions(history)).chain(queries(history)).collect()
}

fn accounts(replies: &[Reply]) -> Vec<(AccountId, Option<Account>)> {
    let account = |reply: &Reply| match reply {
        Reply::Account(account) => Some((account.id, Some(*account))),
        _ => None,
    };
    replies.iter().filter_map(account).collect()
}

/// Accounts read by transactions. All answers to a recorded transaction are the same.
fn transactions(history: &History) -> impl Iterator<Item = Observation> {
    history.transactions.iter().flat_map(|(txn, record)| {
        let most = if record.is_recorded() { 1 } else { usize::MAX };
        let answers =
            record.answers.iter().filter_map(|answer| Some((answer.at, accounts(answer.replies.as_deref()?))));
        let read = answers.filter(|(_, seen)| !seen.is_empty()).take(most);
        read.map(move |(at, seen)| {
            let name = format!("transaction {txn} [{}, {at}]", record.invoked);
            Observation { name, invoked: record.invoked, completed: at, seen, writes: None }
        })
    })
}

fn queries(history: &History) -> impl Iterator<Item = Observation> {
    history.queries.iter().map(|query| Observation {
        name: format!("query [{}, {}]", query.invoked, query.completed),
        invoked: query.invoked,
        completed: query.completed,
        seen: accounts(&query.replies),
        writes: None,
    })
}

pub fn build(end: &FinalState<'_>, observations: &[Observation]) -> Graph {
    let all = end.versions();
    let mut builder = Builder { end, graph: Graph::default(), intervals: Vec::new(), transfers: BTreeMap::new() };
    for step in all.values().flat_map(|versions| &versions.changes) {
        builder.transfer(step.txn);
    }
    let mut reads: BTreeMap<AccountId, BTreeMap<usize, Vec<Node>>> = BTreeMap::new();
    for observation in observations {
        let node = builder.observation(observation);
        for (account, found) in &observation.seen {
            let version = all.get(account).zip(found.as_ref()).and_then(|(versions, found)| versions.version_of(found));
            if let Some(version) = version {
                reads.entry(*account).or_default().entry(version).or_default().push(node);
            }
        }
    }
    for (account, reads) in &reads {
        if let Some(versions) = all.get(account) {
            builder.account(versions, reads);
        }
    }
    for rejection in rejections(end, all) {
        let node = builder.transfer(rejection.txn);
        for (txn, side) in rejection.forced {
            let other = builder.transfer(txn);
            match (side, node, other) {
                (Side::Before, Some(node), Some(other)) => {
                    builder.graph.add_edge(other, node, EdgeReason::RejectedAfter)
                }
                (Side::After, Some(node), Some(other)) => {
                    builder.graph.add_edge(node, other, EdgeReason::RejectedBefore)
                }
                _ => {}
            }
        }
    }
    builder.graph.add_real_time_edges(&builder.intervals);
    builder.graph
}

struct Builder<'a> {
    end: &'a FinalState<'a>,
    graph: Graph,
    intervals: Vec<(Node, Interval)>,
    transfers: BTreeMap<TxnId, Node>,
}

impl Builder<'_> {
    /// The operation of a transfer; `None` if it was never requested, which another checker reports.
    fn transfer(&mut self, txn: TxnId) -> Option<Node> {
        if let Some(node) = self.transfers.get(&txn) {
            return Some(*node);
        }
        let record = self.end.history.transfers.get(&txn)?;
        let transfer = &record.transfer;
        let ended = record.answers.first().map(|(at, _)| *at);
        let end = ended.map_or_else(|| "unanswered".to_owned(), |at| at.to_string());
        let outcome = if record.is_rejected() { " rejected" } else { "" };
        let debit = transfer.debit;
        let credit = transfer.credit;
        let amount = transfer.amount;
        let name = format!("transfer {debit} to {credit} of {amount}{outcome} [{}, {end}]", record.invoked);
        let node = self.graph.add_operation(name);
        self.intervals.push((node, Interval { begin: record.invoked, end: ended }));
        self.transfers.insert(txn, node);
        Some(node)
    }

    fn observation(&mut self, observation: &Observation) -> Node {
        if let Some(node) = observation.writes.and_then(|txn| self.transfer(txn)) {
            return node;
        }
        let node = self.graph.add_operation(observation.name.clone());
        self.intervals.push((node, Interval { begin: observation.invoked, end: Some(observation.completed) }));
        node
    }

    /// For each version that was read, adds a helper between the transfers that it includes and its reads, and one
    /// between the reads and the later transfers.
    fn account(&mut self, versions: &Versions, reads: &BTreeMap<usize, Vec<Node>>) {
        let mut before: Option<(usize, Node, Node)> = None;
        for (version, nodes) in reads {
            let seen = self.graph.add_helper();
            let not_seen = self.graph.add_helper();
            if let Some((_, seen_before, not_seen_before)) = before {
                self.graph.add_edge(seen_before, seen, EdgeReason::Seen);
                self.graph.add_edge(not_seen_before, not_seen, EdgeReason::NotSeen);
            }
            for node in nodes {
                self.graph.add_edge(seen, *node, EdgeReason::Seen);
                self.graph.add_edge(*node, not_seen, EdgeReason::NotSeen);
            }
            let first = before.map_or(0, |(first, ..)| first);
            self.order_between(versions, first..*version, before.map(|(_, _, not_seen)| not_seen), Some(seen));
            before = Some((*version, seen, not_seen));
        }
        let Some((last, _, not_seen)) = before else { return };
        self.order_between(versions, last..versions.changes.len(), Some(not_seen), None);
    }

    fn order_between(
        &mut self,
        versions: &Versions,
        range: std::ops::Range<usize>,
        from: Option<Node>,
        to: Option<Node>,
    ) {
        for step in &versions.changes[range] {
            let Some(node) = self.transfer(step.txn) else { continue };
            if let Some(helper) = from {
                self.graph.add_edge(helper, node, EdgeReason::NotSeen);
            }
            if let Some(helper) = to {
                self.graph.add_edge(node, helper, EdgeReason::Seen);
            }
        }
    }
}
