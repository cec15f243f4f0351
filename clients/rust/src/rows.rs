//! Reads any number of single rows of the history: records, labels, holds and outcomes.
//!
//! Each read is linearizable, but together they are not a snapshot. Transactions cannot read these rows under locks, so
//! a row that is in doubt is requested again. A record or a label never changes, so any replica that has it gives a
//! linearizable answer.

use std::time::Duration;

use drachma_protocol::ids::{AccountId, GroupId, TxnId};
use drachma_protocol::model::{
    Account, BalancesAt, IdRecord, Label, List, ListOf, ListPage, ListedRows, OPERATIONS_LIMIT, Operation,
    PendingTransfer, RecordReply, Reply,
};
use drachma_protocol::time::{Date, DateBasis};
use tokio::time::Instant;

use crate::batch::join_all;
use crate::moves::Rerouter;
use crate::transaction::{self, read_when_settled, route, split_by_group, subjects_of};
use crate::{Client, Inner, Status, local_reads};

impl Client {
    /// The records of names, by the identities of their transactions. `Absent` is not final.
    ///
    /// # Errors
    /// `Denied`, `Unavailable` or `Unknown`.
    pub async fn records(&self, txns: &[TxnId], deadline: Option<Duration>) -> Result<Vec<RecordReply>, Status> {
        let replies = read(&self.inner, txns.iter().copied().map(Operation::Record).collect(), self.until(deadline));
        Ok(replies.await?.into_iter().map(record_of).collect())
    }

    /// As [`Client::records`], for records that probably exist.
    pub(crate) async fn known_records(
        &self,
        txns: &[TxnId],
        deadline: Option<Duration>,
    ) -> Result<Vec<RecordReply>, Status> {
        let reads = txns.iter().copied().map(Operation::Record).collect();
        Ok(read_immutable(&self.inner, reads, self.until(deadline)).await?.into_iter().map(record_of).collect())
    }

    /// The record of a name as the nearest replica has it, if that responds.
    pub(crate) async fn local_record(&self, txn: TxnId, until: Option<Instant>) -> Option<RecordReply> {
        local_reads::read(&self.inner, &[Operation::Record(txn)], until).await.pop()?.map(record_of)
    }

    /// The labels with which accounts were created; `None` for one that has no label, or does not exist.
    ///
    /// # Errors
    /// `Denied` if the user may not read one of the accounts; `Unavailable` or `Unknown`.
    pub async fn labels(
        &self,
        accounts: &[AccountId],
        deadline: Option<Duration>,
    ) -> Result<Vec<Option<Label>>, Status> {
        let reads = accounts.iter().copied().map(Operation::Label).collect();
        let replies = read_immutable(&self.inner, reads, self.until(deadline));
        let label = |reply| if let Reply::Label(label) = reply { label } else { None };
        Ok(replies.await?.into_iter().map(label).collect())
    }

    /// Holds, open or ended, by id and debit account.
    ///
    /// # Errors
    /// As [`Client::labels`].
    pub async fn holds(
        &self,
        txns: &[TxnId],
        deadline: Option<Duration>,
    ) -> Result<Vec<Option<PendingTransfer>>, Status> {
        let replies = read(&self.inner, txns.iter().copied().map(Operation::ReadHold).collect(), self.until(deadline));
        let hold = |reply| if let Reply::Hold(Some(hold)) = reply { Some(*hold) } else { None };
        Ok(replies.await?.into_iter().map(hold).collect())
    }

    /// The outcomes of ids, each with its first transfer, and the transaction that contains it. `None` is not final.
    /// Unlike [`Client::lookup`], it does not search under other accounts.
    ///
    /// # Errors
    /// As [`Client::labels`].
    pub async fn outcomes(&self, txns: &[TxnId], deadline: Option<Duration>) -> Result<Vec<Option<IdRecord>>, Status> {
        let replies = read(&self.inner, txns.iter().copied().map(Operation::Outcome).collect(), self.until(deadline));
        Ok(replies.await?.into_iter().map(outcome_of).collect())
    }

    /// The outcomes of ids as the nearest replicas have them, if those respond.
    pub(crate) async fn local_outcomes(&self, txns: &[TxnId], until: Option<Instant>) -> Option<Vec<Option<IdRecord>>> {
        let reads: Vec<_> = txns.iter().copied().map(Operation::Outcome).collect();
        local_reads::read(&self.inner, &reads, until).await.into_iter().map(|reply| reply.map(outcome_of)).collect()
    }

    /// Accounts as the nearest replicas have them, if those respond and have them.
    pub(crate) async fn local_accounts(
        &self,
        ids: &[AccountId],
        until: Option<Instant>,
    ) -> Option<Vec<Option<Account>>> {
        let reads: Vec<_> = ids.iter().copied().map(Operation::Read).collect();
        let account = |reply| if let Some(Reply::Account(account)) = reply { Some(Some(account)) } else { None };
        local_reads::read(&self.inner, &reads, until).await.into_iter().map(account).collect()
    }

    /// The totals of everything that an account has before a date, or at all. The pending amounts are 0 if it does not
    /// store its balances.
    ///
    /// # Errors
    /// As [`Client::list`].
    pub async fn balance_at(
        &self,
        account: AccountId,
        date: Option<Date>,
        dated: DateBasis,
        deadline: Option<Duration>,
    ) -> Result<BalancesAt, Status> {
        let until = self.until(deadline);
        let list = balance_list(account, date, dated);
        let first = transaction::list(&self.inner, GroupId::NONE, list.clone(), until).await?;
        finish_balance(&self.inner, list, first, until).await
    }
}

/// The list whose only row is the result of [`Client::balance_at`].
pub(crate) fn balance_list(account: AccountId, date: Option<Date>, dated: DateBasis) -> List {
    List { of: ListOf::BalanceAt((account, dated)), newest: true, since: None, until: date, from: None, limit: 1 }
}

/// Follows a [`balance_list`] from its first page to its row.
pub(crate) async fn finish_balance(
    inner: &Inner,
    list: List,
    mut page: ListPage,
    until: Option<Instant>,
) -> Result<BalancesAt, Status> {
    while page.next.is_some() {
        page = transaction::list(inner, GroupId::NONE, List { from: page.next, ..list.clone() }, until).await?;
    }
    match page.rows {
        ListedRows::Balances(rows) if rows.len() == 1 => Ok(rows[0]),
        _ => Err(Status::Unknown),
    }
}

fn record_of(reply: Reply) -> RecordReply {
    if let Reply::Record(record) = reply { record } else { RecordReply::Absent }
}

fn outcome_of(reply: Reply) -> Option<IdRecord> {
    if let Reply::Recorded(Some(recorded)) = reply { Some(*recorded) } else { None }
}

/// As [`read`], for records and labels. Only those that the nearest replica does not show are read with confirmation.
async fn read_immutable(inner: &Inner, reads: Vec<Operation>, until: Option<Instant>) -> Result<Vec<Reply>, Status> {
    let is_found =
        |reply: &Option<Reply>| matches!(reply, Some(Reply::Record(RecordReply::Found(..)) | Reply::Label(Some(_))));
    let mut replies = local_reads::read(inner, &reads, until).await;
    let missing: Vec<usize> = (0..reads.len()).filter(|at| !is_found(&replies[*at])).collect();
    let confirmed = read(inner, missing.iter().map(|at| reads[*at].clone()).collect(), until).await?;
    for (at, reply) in missing.into_iter().zip(confirmed) {
        replies[at] = Some(reply);
    }
    Ok(replies.into_iter().flatten().collect())
}

/// One reply for each read; `Done` if no group can have its account.
async fn read(inner: &Inner, reads: Vec<Operation>, until: Option<Instant>) -> Result<Vec<Reply>, Status> {
    let mut replies = vec![None; reads.len()];
    let mut rerouter = Rerouter::new();
    loop {
        let unanswered: Vec<usize> =
            (0..reads.len()).filter(|at| replies[*at].is_none()).take(OPERATIONS_LIMIT).collect();
        if unanswered.is_empty() {
            return Ok(replies.into_iter().flatten().collect());
        }
        let batch: Vec<Operation> = unanswered.iter().map(|at| reads[*at].clone()).collect();
        let route = route(inner, subjects_of(&batch));
        let mut found = vec![None; batch.len()];
        let mut last_error = None;
        let shares = split_by_group(&route, &batch, &mut found);
        let answers = shares
            .iter()
            .map(|(group, share)| read_when_settled(inner, *group, &route.routed, &share.operations, until));
        for (share, answer) in shares.values().zip(join_all(answers).await) {
            match answer {
                Ok(answer) => {
                    for (index, row) in share.indexes.iter().zip(answer) {
                        found[*index] = Some(row.reply);
                    }
                }
                Err(error) => last_error = Some(error),
            }
        }
        for (at, reply) in unanswered.into_iter().zip(found) {
            replies[at] = reply.filter(|reply| !matches!(reply, Reply::Later(_)));
        }
        if let Some(error) = last_error {
            rerouter.on_error(inner, &route.routed, error, until).await?;
        }
    }
}
