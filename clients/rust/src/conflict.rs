//! After an id conflict, looks up the outcome of the request that owns the id.

use std::time::Duration;

use drachma_protocol::ids::TxnId;
use drachma_protocol::model::{Outcome, Transaction, Transfer};
use tokio::time::Instant;

use crate::batch::join_all;
use crate::single::lookup;
use crate::{Answer, Inner, Status};

/// Maximum time for a lookup, beyond the allowance for a leader. The request's own deadline applies as well.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(1);
/// Maximum number of concurrent lookups.
const MAX_CONCURRENT_LOOKUPS: usize = 128;

/// The index of the first id with an outcome, and the outcome.
pub(crate) async fn first_with_outcome(
    inner: &Inner,
    ids: Vec<TxnId>,
    until: Option<Instant>,
) -> Option<(usize, Outcome)> {
    let latest = Instant::now() + LOOKUP_TIMEOUT + inner.router.leader_allowance();
    let left = until.map_or(latest, |until| until.min(latest)).saturating_duration_since(Instant::now());
    for (index, txn) in ids.into_iter().enumerate() {
        if let Ok(Some(outcome)) = lookup(inner, txn, Some(left)).await {
            return Some((index, outcome));
        }
    }
    None
}

/// Completes the answers to transfers whose ids belong to other transfers.
pub(crate) async fn explain(inner: &Inner, transfers: &[Transfer], answers: &mut [Answer], until: Option<Instant>) {
    let is_conflict = |index: &usize| answers[*index].status == Status::IdConflict(None);
    let conflicts: Vec<usize> = (0..answers.len()).filter(is_conflict).collect();
    for chunk in conflicts.chunks(MAX_CONCURRENT_LOOKUPS) {
        let lookups = chunk.iter().map(|index| first_with_outcome(inner, vec![TxnId::from(&transfers[*index])], until));
        for (index, found) in chunk.iter().zip(join_all(lookups).await) {
            answers[*index].status = Status::IdConflict(found.map(|(_, outcome)| outcome));
        }
    }
}

/// Completes the status of a transaction if its id, or that of one of its transfers, belongs to another one. Named
/// transactions are skipped, because their stored record is more informative.
pub(crate) async fn explain_transaction(
    inner: &Inner,
    transaction: &Transaction,
    status: &mut Status,
    until: Option<Instant>,
) {
    if *status == Status::IdConflict(None) && transaction.naming.is_none() {
        let own = transaction.txn(&inner.router.map().map);
        let mut ids = vec![own];
        ids.extend(transaction.operations.iter().filter_map(|operation| operation.own_id()));
        let found = first_with_outcome(inner, ids, until).await;
        *status = Status::IdConflict(found.map(|(_, outcome)| outcome));
    }
}
