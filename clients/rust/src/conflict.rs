//! After an id conflict, looks up the outcome of the request that owns the id.

use std::time::Duration;

use drachma_types::ids::TxnId;
use drachma_types::model::{Outcome, Transaction, Transfer};
use tokio::time::Instant;

use crate::batch::join_all;
use crate::single::lookup;
use crate::{Answer, Inner, Status};

/// Maximum time for this beyond the request's own deadline.
const PATIENCE: Duration = Duration::from_secs(1);
/// Maximum number of concurrent lookups.
const SIDE_BY_SIDE: usize = 128;

/// The index of the first id with an outcome, and the outcome.
pub(crate) async fn owner(inner: &Inner, ids: Vec<TxnId>, until: Option<Instant>) -> Option<(usize, Outcome)> {
    let most = Instant::now() + PATIENCE;
    let left = until.map_or(most, |until| until.min(most)).saturating_duration_since(Instant::now());
    for (place, txn) in ids.into_iter().enumerate() {
        if let Ok(Some(outcome)) = lookup(inner, txn, Some(left)).await {
            return Some((place, outcome));
        }
    }
    None
}

/// Completes the answers to transfers whose ids belong to other transfers.
pub(crate) async fn explain(inner: &Inner, transfers: &[Transfer], answers: &mut [Answer], until: Option<Instant>) {
    let is_conflict = |place: &usize| answers[*place].status == Status::IdConflict(None);
    let places: Vec<usize> = (0..answers.len()).filter(is_conflict).collect();
    for some in places.chunks(SIDE_BY_SIDE) {
        let asked = some.iter().map(|place| owner(inner, vec![TxnId::from(&transfers[*place])], until));
        for (place, found) in some.iter().zip(join_all(asked).await) {
            answers[*place].status = Status::IdConflict(found.map(|(_, outcome)| outcome));
        }
    }
}

/// Completes the status of a transaction if its id, or that of one of its transfers, belongs to another one. For a name,
/// its record tells more.
pub(crate) async fn explain_transaction(
    inner: &Inner,
    transaction: &Transaction,
    status: &mut Status,
    until: Option<Instant>,
) {
    if *status == Status::IdConflict(None) && transaction.naming.is_none() {
        let own = transaction.txn(&inner.router.map().0.map);
        let mut ids = vec![own];
        ids.extend(transaction.operations.iter().filter_map(|operation| operation.named()));
        let found = owner(inner, ids, until).await;
        *status = Status::IdConflict(found.map(|(_, outcome)| outcome));
    }
}
