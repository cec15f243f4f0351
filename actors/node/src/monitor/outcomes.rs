//! Counts client outcomes by reason.

use std::collections::BTreeMap;

use drachma_protocol::message::client::{RefusalReason, Response};
use drachma_protocol::message::level::{WriteDone, WriteResult};
use drachma_protocol::model::{Outcome, Reason, TransferResult};

/// The results of transfers and transactions, and the refusals of requests, since the node started.
#[derive(Clone, Debug, Default)]
pub(crate) struct OutcomeCounters {
    committed: u64,
    rejected_total: u64,
    rejected_by_reason: BTreeMap<Reason, u64>,
    others: BTreeMap<&'static str, u64>,
    refused: BTreeMap<RefusalReason, u64>,
}

/// The transfers or transactions that one response has decided.
#[derive(Debug, PartialEq)]
pub(crate) struct Tally {
    pub(crate) committed: u64,
    pub(crate) rejected: u64,
}

pub(crate) struct OutcomeCount {
    pub(crate) outcome: &'static str,
    /// Only for rejections.
    pub(crate) reason: Option<Reason>,
    pub(crate) count: u64,
}

impl OutcomeCounters {
    /// Counts a response to a request with `count` transfers or transactions.
    pub(crate) fn record(&mut self, count: u32, response: &Response) -> Tally {
        let committed_before = self.committed;
        let rejected_before = self.rejected_total;
        match response {
            Response::Transfers(done) | Response::Written(WriteDone { result: WriteResult::Transfers(done), .. }) => {
                self.record_batch(count, done.items.iter().map(|item| (item.result, item.replayed)));
            }
            Response::Transactions(done) => {
                self.record_batch(count, done.items.iter().map(|item| (item.done.result, item.done.replayed)));
            }
            Response::Transaction(done)
            | Response::Written(WriteDone { result: WriteResult::Transaction(done), .. }) => {
                self.record_one(done.result, done.replayed);
            }
            Response::Late(item) => self.record_one(item.done.result, item.done.replayed),
            Response::Refused(refused) => *self.refused.entry(refused.why).or_default() += 1,
            _ => {}
        }
        Tally { committed: self.committed - committed_before, rejected: self.rejected_total - rejected_before }
    }

    // A response omits those that have simply committed.
    fn record_batch(&mut self, count: u32, items: impl ExactSizeIterator<Item = (TransferResult, bool)>) {
        self.committed += u64::from(count).saturating_sub(items.len() as u64);
        for (result, replayed) in items {
            self.record_one(result, replayed);
        }
    }

    fn record_one(&mut self, result: TransferResult, replayed: bool) {
        let name = match result {
            _ if replayed => "replayed",
            TransferResult::Done(Outcome::Committed) => {
                self.committed += 1;
                return;
            }
            TransferResult::Done(Outcome::Rejected(reason)) => {
                self.rejected_total += 1;
                *self.rejected_by_reason.entry(reason).or_default() += 1;
                return;
            }
            TransferResult::Waiting => return, // A late response follows.
            TransferResult::Retry => "retry",
            TransferResult::Moved => "moved",
            TransferResult::Unavailable => "unavailable",
            TransferResult::Unknown => "unknown",
            TransferResult::Denied => "denied",
        };
        *self.others.entry(name).or_default() += 1;
    }

    pub(crate) fn results(&self) -> Vec<OutcomeCount> {
        let row = |outcome, reason, count| OutcomeCount { outcome, reason, count };
        let rejected = self.rejected_by_reason.iter().map(|(reason, count)| row("rejected", Some(*reason), *count));
        let others = self.others.iter().map(|(name, count)| row(name, None, *count));
        [row("committed", None, self.committed)].into_iter().chain(rejected).chain(others).collect()
    }

    /// The number of refused requests by reason, such as `not_leader`.
    pub(crate) fn refusals(&self) -> Vec<(String, u64)> {
        self.refused.iter().map(|(why, count)| (snake_case(&format!("{why:?}")), *count)).collect()
    }
}

fn snake_case(name: &str) -> String {
    let mut snake = String::new();
    for (index, letter) in name.char_indices() {
        if index > 0 && letter.is_ascii_uppercase() {
            snake.push('_');
        }
        snake.push(letter.to_ascii_lowercase());
    }
    snake
}

#[cfg(test)]
mod tests {
    use drachma_protocol::message::client::{TransactionItem, TransfersDone};
    use drachma_protocol::model::ItemResult;

    use super::*;

    #[test]
    fn every_transfer_of_a_batch_counts_once() {
        let committed = Outcome::Committed;
        let insufficient_funds = Outcome::Rejected(Reason::ExceedsCredits);
        let results = [
            (TransferResult::Done(insufficient_funds), false),
            (TransferResult::Done(committed), true),
            (TransferResult::Waiting, false),
        ];
        let items = (0..).zip(results).map(|(index, (result, replayed))| ItemResult { index, result, replayed });
        let mut outcomes = OutcomeCounters::default();
        assert_eq!(
            outcomes.record(10, &Response::Transfers(TransfersDone { items: items.collect() })),
            Tally { committed: 7, rejected: 1 }
        );
        outcomes
            .record(10, &Response::Late(TransactionItem { index: 2, done: TransferResult::Done(committed).into() }));
        outcomes.record(10, &Response::refused(RefusalReason::NotLeader));
        let rejected = ("rejected", Some("exceeds_credits".to_owned()), 1);
        let row = |row: &OutcomeCount| (row.outcome, row.reason.map(|reason| reason.to_string()), row.count);
        let results: Vec<_> = outcomes.results().iter().map(row).collect();
        assert_eq!(results, [("committed", None, 8), rejected, ("replayed", None, 1)]);
        assert_eq!(outcomes.refusals(), [("not_leader".to_owned(), 1)]);
    }
}
