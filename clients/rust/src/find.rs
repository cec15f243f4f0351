//! Finds the outcome of an id.
//!
//! An id belongs to one account: for a transfer, the debit account. Under any other account it is unknown, which could
//! be misread as "no money has moved". So if an id is unknown under the given account, all groups are searched.

use std::collections::BTreeMap;
use std::time::Duration;

use drachma_protocol::ids::{AccountId, GroupId, TransferId, TxnId};
use drachma_protocol::model::{IdRecord, LIST_LIMIT, List, ListOf, ListedRows, Outcome};
use tokio::time::Instant;

use crate::all_groups::between_moves;
use crate::batch::join_all;
use crate::position::refresh_from_leader;
use crate::race::within;
use crate::{Client, Inner, Status, maps, single, transaction};

/// The reason why there is no result.
#[derive(Clone, Copy, Debug, Eq, PartialEq, thiserror::Error)]
pub enum LookupError {
    /// The id was looked up under the wrong account: it has committed under this one.
    #[error("the id has committed under account {0}, not under the given one")]
    OtherAccount(AccountId),
    /// `Unavailable` or `Unknown`.
    #[error("not every group has responded: {0:?}")]
    NotFinal(Status),
    /// The user may not look up, or cancel, the ids of this account.
    #[error("the user may not use the ids of this account")]
    Denied,
}

impl From<Status> for LookupError {
    fn from(status: Status) -> LookupError {
        if status == Status::Denied { LookupError::Denied } else { LookupError::NotFinal(status) }
    }
}

impl Client {
    /// All records of an id, under any account, oldest first: transfers, pending transfers with their current state,
    /// and transactions, with one record for each transfer that they posted. An empty result is not final, because a
    /// transfer in progress may still arrive.
    ///
    /// Queries all groups concurrently. If more than 1,024 accounts share an id, some records may be missing.
    ///
    /// # Errors
    /// `Unavailable` or `Unknown` if a group does not respond in time, unless another one knows that the id has
    /// committed.
    pub async fn find(&self, id: TransferId, deadline: Option<Duration>) -> Result<Vec<IdRecord>, Status> {
        find(&self.inner, id, self.until(deadline)).await
    }

    /// The outcome of an id under this account: the debit account of a transfer, or the one in
    /// [`Transaction::txn`](crate::Transaction::txn). `None` is not final, because a transfer in progress may still
    /// arrive.
    ///
    /// An id under an account that no group owns is `Rejected(NoSuchAccount)`: see [`Client::transfer`].
    ///
    /// # Errors
    /// [`LookupError::OtherAccount`] if the id has no outcome here, but has committed under another account.
    pub async fn lookup(&self, txn: TxnId, deadline: Option<Duration>) -> Result<Option<Outcome>, LookupError> {
        let until = self.until(deadline);
        let known = single::lookup(&self.inner, txn, time_left(until)).await?;
        if known.is_none() {
            check_other_accounts(&self.inner, txn, until).await?;
        }
        Ok(known)
    }

    /// Gets the final outcome of an id. If it has none, cancels it: from now on it is `Rejected(Cancelled)`. `txn` is
    /// as for [`Client::lookup`]. If you have the transfer itself, use [`Client::settle`], which needs no other groups.
    ///
    /// An id under an account that no group owns returns `Rejected(NoSuchAccount)`: see [`Client::transfer`].
    ///
    /// # Errors
    /// As [`Client::lookup`]; then nothing was cancelled.
    pub async fn cancel(&self, txn: TxnId, deadline: Option<Duration>) -> Result<Outcome, LookupError> {
        let until = self.until(deadline);
        if let Some(outcome) = single::lookup(&self.inner, txn, time_left(until)).await? {
            return Ok(outcome);
        }
        check_other_accounts(&self.inner, txn, until).await?;
        match self.settle(txn, time_left(until)).await.status {
            Status::Committed => Ok(Outcome::Committed),
            Status::Rejected(reason) => Ok(Outcome::Rejected(reason)),
            status => Err(status.into()),
        }
    }
}

fn time_left(until: Option<Instant>) -> Option<Duration> {
    until.map(|until| until.saturating_duration_since(Instant::now()))
}

/// Checks that an id which is unknown under its account has not committed under another one.
async fn check_other_accounts(inner: &Inner, txn: TxnId, until: Option<Instant>) -> Result<(), LookupError> {
    let found = find(inner, txn.id, until).await?;
    if found.iter().any(|row| row.txn == txn) {
        return Ok(()); // The id has got an outcome under its own account meanwhile.
    }
    let other = found.iter().find(|row| row.outcome == Outcome::Committed);
    other.map_or(Ok(()), |row| Err(LookupError::OtherAccount(row.txn.first)))
}

async fn find(inner: &Inner, id: TransferId, until: Option<Instant>) -> Result<Vec<IdRecord>, Status> {
    let before = inner.router.version();
    let FoundRecords { records: found, is_complete } = find_once(inner, id, until).await?;
    // An id that moves meanwhile may be missed in both groups. And a hold whose shard is still arriving looks like a
    // transaction without transfers.
    let map = inner.router.map();
    let is_moving = map.map.epoch != before.epoch || !map.map.has_each_account_once();
    let lacks_transfer = found.iter().any(|row| row.outcome == Outcome::Committed && row.transfer.is_none());
    if !is_complete || !(is_moving || lacks_transfer) {
        return Ok(found);
    }
    match between_moves(inner, || until, || find_once(inner, id, until)).await {
        Ok(Ok(again)) if again.is_complete => Ok(again.records),
        // An empty result would wrongly suggest that no money has moved.
        _ if found.is_empty() => Err(Status::Unknown),
        _ => Ok(found),
    }
}

struct FoundRecords {
    records: Vec<IdRecord>,
    /// Whether every group has responded.
    is_complete: bool,
}

async fn find_once(inner: &Inner, id: TransferId, until: Option<Instant>) -> Result<FoundRecords, Status> {
    let answers = loop {
        let groups = maps::groups(&inner.router.map());
        let answers = join_all(groups.iter().map(|group| find_in(inner, *group, id, until))).await;
        // The id may be in a group that this client did not know, or have left one that has closed meanwhile.
        if maps::groups(&inner.router.map()) == groups || answers.iter().any(Result::is_err) {
            break answers;
        }
    };
    let mut found = Vec::new();
    let mut failure = None;
    for answer in answers {
        match answer {
            Ok(rows) => found.extend(rows),
            Err(status) => failure = Some(status),
        }
    }
    // A commit is an answer even if a group is silent. Without one, the silent group may be the one that has it.
    match failure {
        Some(status) if found.iter().all(|row| row.outcome != Outcome::Committed) => Err(status),
        _ => Ok(FoundRecords { records: merge_records(found), is_complete: failure.is_none() }),
    }
}

/// The records of an id in one group. Also learns to which groups it has given shards.
async fn find_in(
    inner: &Inner,
    group: GroupId,
    id: TransferId,
    until: Option<Instant>,
) -> Result<Vec<IdRecord>, Status> {
    let of = ListOf::Id(id);
    let mut list = List { of, newest: false, since: None, until: None, from: None, limit: LIST_LIMIT };
    let mut found = Vec::new();
    loop {
        let page = transaction::list(inner, group, list.clone(), until).await?;
        let ListedRows::Recorded(rows) = page.rows else { return Err(Status::Unknown) };
        found.extend(rows);
        if page.next.is_none() {
            break;
        }
        list.from = page.next;
    }
    match inner.router.next_node(group, |_| false) {
        Some(leader) if within(until, inner.router.learn_from(leader)).await == Some(true) => {}
        _ => refresh_from_leader(inner, group, until).await?,
    }
    Ok(found)
}

/// Merges the records of several groups, because a transfer between two groups has a record in both, and a move
/// copies records.
fn merge_records(found: Vec<IdRecord>) -> Vec<IdRecord> {
    let mut rows: BTreeMap<(TxnId, Option<TxnId>), IdRecord> = BTreeMap::new();
    for row in found {
        let known = rows.entry((row.txn, row.transfer.as_ref().map(TxnId::from))).or_insert(row);
        // One group may have been queried before the hold ended.
        known.state = known.state.max(row.state);
    }
    // In a group where a transaction posted nothing, there is only its outcome. Other groups may have more.
    let posted: Vec<TxnId> = rows.values().filter(|row| row.transfer.is_some()).map(|row| row.txn).collect();
    let mut rows: Vec<IdRecord> =
        rows.into_values().filter(|row| row.transfer.is_some() || posted.binary_search(&row.txn).is_err()).collect();
    rows.sort_by_key(|row| row.at);
    rows
}

#[cfg(test)]
mod tests {
    use drachma_protocol::model::{PendingState, Transfer};
    use drachma_protocol::time::Date;

    use super::*;

    #[test]
    fn both_sides_of_a_transfer_are_one_record() {
        let txn = |first| TxnId { id: TransferId(1), first: AccountId(first) };
        let row = |first, at, transfer: Option<u128>, state| {
            let transfer =
                transfer.map(|id| Transfer { id: TransferId(id), debit: AccountId(7), ..Transfer::default() });
            IdRecord {
                txn: txn(first),
                outcome: Outcome::Committed,
                at: Date(at),
                transfer,
                state,
                blame: None,
                transaction: None,
                is_reversal: false,
                is_imported: false,
            }
        };
        let open = Some(PendingState::Open);
        let voided = Some(PendingState::Voided);
        let found = vec![
            row(1, 5, Some(1), voided),
            row(2, 4, Some(8), None),
            row(2, 4, Some(9), None),
            row(1, 5, Some(1), open),
            row(2, 6, None, None),
            row(2, 4, Some(9), None),
            row(3, 1, None, None),
        ];
        let expected =
            [row(3, 1, None, None), row(2, 4, Some(8), None), row(2, 4, Some(9), None), row(1, 5, Some(1), voided)];
        assert_eq!(merge_records(found), expected);
    }
}
