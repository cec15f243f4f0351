//! Client operations on keys, and transactions.

use drachma_protocol::ids::TransferId;
use drachma_protocol::model::{Condition, Key, Operation, Put, Reason, Reply, Transaction, Value};
use drachma_protocol::rng::Rng;

#[derive(Clone, Debug, Eq, PartialEq)]
pub enum Job {
    /// Read all of this at once. Contains only reads.
    Query(Vec<Operation>),
    Transact(Transaction),
}

#[derive(Clone, Debug, Eq, PartialEq)]
pub enum JobResult {
    Replies(Vec<Reply>),
    /// Rejected. This is final.
    Rejected(Reason),
    /// Unknown: it may or may not have taken effect.
    Unknown,
}

/// A generator of jobs that depends on the results of earlier ones. Several clients may each run one with the same
/// settings.
pub trait JobGenerator {
    /// The next job, or nothing if the current one has to end first.
    fn next(&mut self) -> Option<Job>;

    /// Passes in the result of the job that [`JobGenerator::next`] returned last. Called once for each.
    fn on_result(&mut self, result: &JobResult);
}

pub(crate) fn transaction(rng: &mut Rng, conditions: Vec<Condition>, operations: Vec<Operation>) -> Job {
    Job::Transact(Transaction::new(TransferId(rng.next_u128() | 1), conditions, operations))
}

pub(crate) fn key(name: String) -> Key {
    Key::new(name).expect("the names of these workloads are short")
}

pub(crate) fn put(key: Key, value: impl Into<Value>) -> Operation {
    Operation::Put(Put::new(key, value.into()))
}

/// Draws an index by weights that add up to 100.
pub(crate) fn weighted(rng: &mut Rng, weights: &[u64]) -> usize {
    let drawn = rng.below(100);
    let mut sum = 0;
    let found = weights.iter().position(|weight| {
        sum += weight;
        drawn < sum
    });
    found.expect("the weights add up to 100")
}

#[cfg(test)]
pub(crate) mod tests {
    /// Pearson's chi-square of counts against shares in percent.
    pub(crate) fn chi_square(counts: &[u64], percent: &[u64]) -> f64 {
        let total: u64 = counts.iter().sum();
        let term = |(count, percent): (&u64, &u64)| {
            let expected = (total * percent) as f64 / 100.0;
            (*count as f64 - expected).powi(2) / expected
        };
        counts.iter().zip(percent).map(term).sum()
    }
}
