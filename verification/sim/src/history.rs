//! Client requests and responses, with simulated times: the input of most checkers.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use drachma_payments::{
    Cancellation, Details, Error, Event, Payment, Receipt, Report, ReportRequest, TransactionFilter,
};
use drachma_protocol::ids::{AccountId, GroupId, TxnId};
use drachma_protocol::message::client::{RefusalReason, Response, TransactionDone, TransfersDone};
use drachma_protocol::message::cut::{StateCheck, TrialBalance};
use drachma_protocol::message::level::Level;
use drachma_protocol::model::{
    Account, ChangeFilter, Chart, CreateResult, KeyList, NewAccount, Operation, Outcome, Reply, Revision, ScanRows,
    Transaction, Transfer, TxnName,
};
use drachma_protocol::stream::ChangeWindow;
use drachma_protocol::stream::report::{ReportSums, SortedAccounts, SortedRequest, SumsRequest};
use drachma_protocol::time::{Date, Timestamp};

use crate::backup::Backup;
use crate::users::Rights;

/// One transfer as its client saw it.
#[derive(Clone, Debug)]
pub struct TransferRecord {
    pub transfer: Transfer,
    /// When it was first sent, in microseconds.
    pub invoked: u64,
    /// Every final response with its time: several if copies and cancels were answered, too.
    pub answers: Vec<(u64, Outcome)>,
}

impl TransferRecord {
    /// The first response, if any.
    pub fn outcome(&self) -> Option<Outcome> {
        self.answers.first().map(|(_, outcome)| *outcome)
    }

    /// Whether the first response is a rejection.
    pub fn is_rejected(&self) -> bool {
        matches!(self.outcome(), Some(Outcome::Rejected(_)))
    }

    /// When the client learned that it had committed.
    pub fn committed_at(&self) -> Option<u64> {
        self.answers.iter().find(|(_, outcome)| *outcome == Outcome::Committed).map(|(at, _)| *at)
    }
}

/// One linearizable read that was answered.
#[derive(Clone, Debug)]
pub struct ReadRecord {
    pub account: AccountId,
    /// When the answered copy of the request was sent.
    pub invoked: u64,
    /// When the response arrived.
    pub completed: u64,
    pub found: Option<Account>,
}

/// Several accounts read as a consistent snapshot: each was read twice, every second read began after all first reads
/// had ended, and no account had changed.
///
/// Why this is consistent: each single read is linearizable, so it shows its account as it was at some moment between
/// request and response when nothing was in doubt there. An account's totals only grow and amounts are never zero, so
/// equal totals mean that nothing was posted to it between its two reads. Take any moment after all first reads and
/// before all second ones: every account was then as it was read. No transaction shows in part either: it is posted
/// anywhere only after it was prepared everywhere. So if the first read of one account shows it, it was prepared at the
/// other account by then, and the second read there, which waits while it is in doubt, would show it as well.
#[derive(Clone, Debug)]
pub struct SnapshotRecord {
    /// The accounts as read, if they exist.
    pub accounts: Vec<(AccountId, Option<Account>)>,
    /// When the first read was sent.
    pub invoked: u64,
    /// When the last response arrived.
    pub completed: u64,
}

/// A read from any replica, for a session.
#[derive(Clone, Debug)]
pub struct SessionRead {
    /// The client, and its session.
    pub session: (u64, u64),
    /// `Session` or `Any`.
    pub level: Level,
    pub account: AccountId,
    /// When it was first sent.
    pub invoked: u64,
    /// When the response arrived.
    pub completed: u64,
    pub found: Option<Account>,
}

/// From some time on, a session must see a transfer of its own.
#[derive(Clone, Copy, Debug)]
pub struct SessionWrite {
    /// The client, and its session.
    pub session: (u64, u64),
    /// Since when.
    pub at: u64,
    pub account: AccountId,
    pub debit: u128,
    pub credit: u128,
}

/// The postings of an account, read page by page.
#[derive(Clone, Debug)]
pub struct ListRecord {
    pub account: AccountId,
    /// Whether the newest come first.
    pub newest: bool,
    /// The pages so far. Each was requested with the cursor of the one before.
    pub pages: Vec<PageRecord>,
}

#[derive(Clone, Debug)]
pub struct PageRecord {
    /// When the answered copy of the request was sent.
    pub invoked: u64,
    pub rows: Vec<TxnId>,
    pub next: Option<drachma_protocol::model::ListCursor>,
}

/// One command to create accounts, as its client saw it.
#[derive(Clone, Debug)]
pub struct CreationRecord {
    pub group: GroupId,
    pub accounts: Vec<NewAccount>,
    /// When it was first sent.
    pub invoked: u64,
    /// Every response with its time: one result for each account.
    pub answers: Vec<(u64, Vec<CreateResult>)>,
}

/// A lookup that was answered. Any replica answers it from its applied state.
#[derive(Clone, Copy, Debug)]
pub struct LookupRecord {
    pub txn: TxnId,
    /// When the answered copy of the request was sent.
    pub invoked: u64,
    /// When the response arrived.
    pub completed: u64,
    /// The outcome; "none" is not final.
    pub outcome: Option<Outcome>,
}

/// One of several contents sent under the same id.
#[derive(Clone, Debug)]
pub struct RivalRecord {
    pub transfer: Transfer,
    /// When it was first sent.
    pub invoked: u64,
    /// Every final response with its time.
    pub answers: Vec<(u64, Outcome)>,
}

/// An id that was used with several contents. If the first of them had its outcome before the others were sent, it is
/// in [`History::transfers`], otherwise here.
#[derive(Clone, Debug, Default)]
pub struct IdConflictRecord {
    /// The contents.
    pub rivals: Vec<RivalRecord>,
    /// Responses to cancels and lookups of the id.
    pub settled: Vec<(u64, Outcome)>,
}

/// One final response to a transaction.
#[derive(Clone, Debug)]
pub struct TransactionAnswer {
    /// When it arrived, in microseconds.
    pub at: u64,
    pub outcome: Outcome,
    /// The response says that the transaction had been executed before.
    pub replayed: bool,
    pub replies: Option<Vec<Reply>>,
    /// The revision of the keys that it has written. The histories of real clients do not have it.
    pub revision: Option<Revision>,
}

impl TransactionAnswer {
    pub fn new(at: u64, outcome: Outcome, done: &TransactionDone) -> TransactionAnswer {
        TransactionAnswer {
            at,
            outcome,
            replayed: done.replayed,
            replies: done.replies.clone(),
            revision: done.revision,
        }
    }
}

/// A transaction as its client saw it.
#[derive(Clone, Debug)]
pub struct TransactionRecord {
    pub transaction: Transaction,
    /// It was sent to a coordinator.
    pub coordinated: bool,
    /// When it was first sent, in microseconds.
    pub invoked: u64,
    /// Every final response.
    pub answers: Vec<TransactionAnswer>,
    /// Responses to cancels and lookups of the id.
    pub settled: Vec<(u64, Outcome)>,
}

impl TransactionRecord {
    /// Whether it has a single outcome. Those that only read in one group, and unrecorded ones, are executed again for
    /// every request.
    pub fn is_recorded(&self) -> bool {
        !self.transaction.is_unrecorded && (self.coordinated || self.transaction.writes())
    }

    /// Every final response with its time, in no particular order.
    pub fn outcomes(&self) -> impl Iterator<Item = (u64, Outcome)> {
        self.answers.iter().map(|answer| (answer.at, answer.outcome)).chain(self.settled.iter().copied())
    }

    /// The first final response with its time.
    pub fn outcome(&self) -> Option<(u64, Outcome)> {
        self.outcomes().min_by_key(|(at, _)| *at)
    }

    /// The replies of the operations, if any client got them.
    pub fn replies(&self) -> Option<&Vec<Reply>> {
        self.answers.iter().find_map(|answer| answer.replies.as_ref())
    }
}

/// One content that a [hostile](drachma_workload::hostile) client has sent under an id.
#[derive(Clone, Debug)]
pub struct HostileRecord {
    /// The operations of the transaction, or the single transfer.
    pub operations: Vec<Operation>,
    /// Whether it must never get a conflict.
    pub is_honest: bool,
    /// Every final response.
    pub answers: Vec<Outcome>,
}

/// Keys and accounts read together outside a transaction.
#[derive(Clone, Debug)]
pub struct QueryRecord {
    pub operations: Vec<Operation>,
    /// The replies, one for each operation.
    pub replies: Vec<Reply>,
    /// When its first request was sent.
    pub invoked: u64,
    /// When its last response arrived.
    pub completed: u64,
}

/// A page of a list of keys, merged from those of the groups.
#[derive(Clone, Debug)]
pub struct KeyListRecord {
    pub client: u32,
    pub list: KeyList,
    /// `None` if the groups did not have each shard once, because one was moving.
    pub found: Option<ScanRows>,
    /// When its first request was sent.
    pub invoked: u64,
    /// When its last response arrived.
    pub completed: u64,
}

/// A request for a list of keys has arrived at a node on which its user may read only some parts.
#[derive(Clone, Debug)]
pub struct BoundedKeyList {
    pub client: u32,
    pub at: u64,
    pub parts: Vec<String>,
}

/// A request that is malformed or was sent to the wrong group.
#[derive(Clone, Debug)]
pub struct InvalidRequestRecord {
    pub defect: &'static str,
    /// Its transfers, which are sent nowhere else.
    pub transfers: Vec<Transfer>,
    /// Its accounts, which are requested nowhere else.
    pub accounts: Vec<NewAccount>,
    /// Every response with its time.
    pub answers: Vec<(u64, Response)>,
}

/// A trial balance that all groups have answered.
#[derive(Clone, Debug)]
pub struct AuditRecord {
    /// When its first request was sent.
    pub invoked: u64,
    pub ledger: u32,
    pub balance: TrialBalance,
}

#[derive(Clone, Debug)]
pub struct WindowRecord {
    pub filter: ChangeFilter,
    pub window: ChangeWindow,
}

/// A position in the change stream.
pub type StreamPosition = (Timestamp, TxnId);

/// A question about the books, with its answer.
#[derive(Clone, Debug)]
pub struct BooksRecord {
    /// When its first request was sent.
    pub invoked: u64,
    pub rights: Rights,
    pub reading: BooksRead,
}

/// The content of a [`BooksRecord`].
#[derive(Clone, Debug)]
pub enum BooksRead {
    Report(SumsRequest, ReportSums),
    /// A page of accounts, in the order of their names.
    Accounts(SortedRequest, SortedAccounts),
    /// The first pages of a list of transactions.
    Transactions {
        filter: Box<TransactionFilter>,
        /// The most rows of a page.
        limit: u32,
        /// The cut of the first page.
        cut: Timestamp,
        /// Each was requested with the cursor of the one before.
        pages: Vec<ListedPage>,
    },
    /// All events of these timestamps.
    Events(Range<Timestamp>, Vec<Event>),
    /// A report of the shop's ledger by effective dates, which may come from kept totals.
    Period {
        request: ReportRequest,
        chart: Option<Chart>,
        report: Box<Report>,
    },
}

impl BooksRead {
    /// The cut, if it must have everything that was acknowledged.
    pub fn cut(&self) -> Option<Timestamp> {
        match self {
            BooksRead::Report(_, ReportSums { cut, .. })
            | BooksRead::Accounts(_, SortedAccounts { cut, .. })
            | BooksRead::Transactions { cut, .. } => Some(*cut),
            BooksRead::Events(..) | BooksRead::Period { .. } => None,
        }
    }
}

#[derive(Clone, Debug)]
pub struct ListedPage {
    /// Its rows, without the definitions of their ledgers.
    pub rows: Vec<(StreamPosition, Receipt)>,
    /// The date after which everything was searched.
    pub searched_to: Option<Date>,
    /// Whether it had a cursor.
    pub has_next: bool,
}

/// What a call of the [shop](crate::shop) asks for.
#[derive(Clone, Debug, Eq, PartialEq)]
pub enum ShopRequest {
    /// A payment, hold, capture, release or reversal.
    Pay(Box<Payment>),
    /// A final outcome for the name.
    Cancel,
    /// The record of the name, and what has happened since.
    Lookup,
}

#[derive(Clone, Debug)]
pub enum ShopResult {
    Paid(Box<Receipt>),
    /// The cancel has forced or found this.
    Settled(Cancellation),
    Found(Box<Details>),
    Failed(Error),
}

impl ShopResult {
    /// The receipt of the name, whichever request it belongs to.
    pub fn receipt(&self) -> Option<&Receipt> {
        match self {
            ShopResult::Paid(receipt)
            | ShopResult::Failed(Error::Rejected(receipt) | Error::Conflict(Some(receipt))) => Some(receipt),
            ShopResult::Found(details) => Some(&details.receipt),
            ShopResult::Settled(_) | ShopResult::Failed(_) => None,
        }
    }
}

#[derive(Clone, Debug)]
pub struct CallRecord {
    /// The name that it concerns.
    pub name: TxnName,
    pub request: ShopRequest,
    /// When it began, in microseconds.
    pub invoked: u64,
    /// The sources that it has found, for each time that it has read them.
    pub read: Vec<Vec<Account>>,
    /// Whether a node has hidden a record from it.
    pub is_hidden: bool,
    /// Whether a response said that an account is missing.
    pub misses_account: bool,
    /// Whether a forger has sent its note without its update.
    pub is_forged: bool,
    /// Its result, with the time.
    pub ended: Option<(u64, ShopResult)>,
}

/// An attempt to close a period of the shop's ledger.
#[derive(Clone, Copy, Debug)]
pub struct ClosingRecord {
    /// The end of the period.
    pub before: Date,
    /// When it began. Any group may have a fence from then on.
    pub invoked: u64,
    /// When it was acknowledged, if it was.
    pub closed: Option<u64>,
}

/// An operation of the workload that clients play, from its first attempt to its end.
#[derive(Clone, Debug)]
pub struct PlayedOperation {
    /// When it began, in microseconds.
    pub invoked: u64,
    /// Its result, with the time.
    pub ended: Option<(u64, PlayedResult)>,
}

#[derive(Clone, Debug)]
pub enum PlayedResult {
    /// The outcome of each transfer or transaction, if it is known.
    Written(Vec<Option<Outcome>>),
    Created,
    Read,
    GivenUp,
}

/// Every request and response of a run.
#[derive(Clone, Debug, Default)]
pub struct History {
    /// Clients are users whose rights change. A read across groups may then get its id from the coordinator.
    pub has_users: bool,
    /// The initial data of the workload exists, if the clients run one.
    pub opened: bool,
    /// The operations of that workload, in the order in which they began.
    pub played: Vec<PlayedOperation>,
    /// By id and debit account.
    pub transfers: BTreeMap<TxnId, TransferRecord>,
    /// Transactions, by id and first account.
    pub transactions: BTreeMap<TxnId, TransactionRecord>,
    /// Transactions on the accounts reserved for holds, by id and first account.
    pub pending_accounts: BTreeMap<TxnId, TransactionRecord>,
    /// For each name of the shop, the transaction whose call received its outcome.
    pub payments: BTreeMap<TxnId, TransactionRecord>,
    /// The contents that hostile clients have sent under each id.
    pub hostile: BTreeMap<TxnId, Vec<HostileRecord>>,
    /// The calls of the shop, in the order in which they began.
    pub calls: Vec<CallRecord>,
    /// The first answer to each of the shop's requests without a name.
    pub raw_outcomes: BTreeMap<TxnId, Outcome>,
    /// In the order in which they began.
    pub closings: Vec<ClosingRecord>,
    /// The reads of outcomes by users who could read only one ledger: when each arrived, the id's first account, and
    /// that ledger.
    pub bounded_reads: Vec<(u64, AccountId, u32)>,
    /// In the order in which they ended.
    pub queries: Vec<QueryRecord>,
    /// In the order in which they ended.
    pub key_lists: Vec<KeyListRecord>,
    /// In the order of their arrival.
    pub bounded_key_lists: Vec<BoundedKeyList>,
    /// In the order of their responses, including those of snapshots.
    pub reads: Vec<ReadRecord>,
    /// In the order of their responses.
    pub session_reads: Vec<SessionRead>,
    /// In the order in which they became known.
    pub session_writes: Vec<SessionWrite>,
    /// In the order in which they ended.
    pub snapshots: Vec<SnapshotRecord>,
    /// In the order in which they were first sent.
    pub creations: Vec<CreationRecord>,
    /// In the order of their responses.
    pub lookups: Vec<LookupRecord>,
    /// In the order in which they began.
    pub lists: Vec<ListRecord>,
    /// In the order in which they ended.
    pub audits: Vec<AuditRecord>,
    /// What the bookkeeper has read, in the order in which it ended.
    pub books: Vec<BooksRecord>,
    /// The digests of the cluster that the auditor has got.
    pub checks: Vec<StateCheck>,
    /// In the order of their delivery.
    pub windows: Vec<WindowRecord>,
    /// What the follower of the change stream has stored.
    pub backup: Backup,
    /// Ids used with several contents.
    pub id_conflicts: BTreeMap<TxnId, IdConflictRecord>,
    /// Requests that must never be executed.
    pub invalid_requests: Vec<InvalidRequestRecord>,
    /// Responses that do not match their requests.
    pub mismatched_responses: Vec<String>,
    /// The number of refused requests, by reason.
    pub refusals: BTreeMap<RefusalReason, u64>,
    /// Requests (client, request) whose response gave the id its outcome without being marked as replayed.
    pub first_responses: BTreeMap<TxnId, BTreeSet<(u64, u64)>>,
}

impl History {
    /// A transfer is first sent, by this client or by another one that has the same transfer.
    pub fn invoke(&mut self, now: u64, transfer: Transfer) {
        let new = || TransferRecord { transfer, invoked: now, answers: Vec::new() };
        let record = self.transfers.entry(TxnId::from(&transfer)).or_insert_with(new);
        assert_eq!(record.transfer, transfer, "different content under a known id must be recorded as a rival");
    }

    /// Records a final response; returns what is known of the transfer.
    pub fn answer(&mut self, now: u64, txn: TxnId, outcome: Outcome) -> Option<&TransferRecord> {
        let record = self.transfers.get_mut(&txn)?;
        record.answers.push((now, outcome));
        Some(record)
    }

    /// Records, for each transfer that a response gives an outcome, whether the response claims to be the first (not a
    /// replay).
    pub fn record_first_responses(&mut self, request: (u64, u64), transfers: &[Transfer], done: &TransfersDone) {
        for (index, transfer) in (0..).zip(transfers) {
            let listed = done.items.iter().find(|item| item.index == index);
            if listed.is_none_or(|item| item.result.is_outcome() && !item.replayed) {
                self.first_responses.entry(TxnId::from(transfer)).or_default().insert(request);
            }
        }
    }

    /// The same for a transaction, unless it is executed again for every request.
    pub fn record_first_response(&mut self, request: (u64, u64), txn: TxnId, done: &TransactionDone) {
        let is_recorded = self.transaction(txn).is_some_and(|record| record.is_recorded());
        if is_recorded && done.result.is_outcome() && !done.replayed {
            self.first_responses.entry(txn).or_default().insert(request);
        }
    }

    /// A transaction is first sent.
    pub fn transact(&mut self, now: u64, txn: TxnId, transaction: &Transaction, coordinated: bool) {
        let transaction = transaction.clone();
        let answers = Vec::new();
        let settled = Vec::new();
        let coordinated = coordinated && (transaction.writes() || !self.has_users);
        let record = TransactionRecord { transaction, coordinated, invoked: now, answers, settled };
        assert!(self.transactions.insert(txn, record).is_none(), "every transaction has its own id");
    }

    /// Like [`History::transact`], for the accounts for pending transfers.
    pub fn transact_pending(&mut self, now: u64, txn: TxnId, transaction: &Transaction, coordinated: bool) {
        let transaction = transaction.clone();
        let answers = Vec::new();
        let settled = Vec::new();
        let record = TransactionRecord { transaction, coordinated, invoked: now, answers, settled };
        assert!(self.pending_accounts.insert(txn, record).is_none(), "every transaction has its own id");
    }

    /// Records that a transaction is resent by the other route (with or without a coordinator), because a move has
    /// separated or joined its data. A read-only transaction has then been sent without a coordinator at least once,
    /// and such a request leaves no record.
    pub fn reroute(&mut self, txn: TxnId) {
        if let Some(record) = self.transaction(txn) {
            record.coordinated = record.transaction.writes();
        }
    }

    fn transaction(&mut self, txn: TxnId) -> Option<&mut TransactionRecord> {
        self.transactions.get_mut(&txn).or_else(|| self.pending_accounts.get_mut(&txn))
    }

    /// Records a final response to a transaction.
    pub fn answer_transaction(&mut self, txn: TxnId, answer: TransactionAnswer) {
        if let Some(record) = self.transaction(txn) {
            record.answers.push(answer);
        }
    }

    /// Records the decision on a transaction of the shop, with the times of the request and the response.
    pub fn answer_payment(
        &mut self,
        (invoked, at): (u64, u64),
        request: (u64, u64),
        (txn, transaction): (TxnId, &Transaction),
        (outcome, done): (Outcome, &TransactionDone),
    ) {
        let answers = Vec::new();
        let settled = Vec::new();
        let new =
            || TransactionRecord { transaction: transaction.clone(), coordinated: false, invoked, answers, settled };
        let answer = TransactionAnswer::new(at, outcome, done);
        self.payments.entry(txn).or_insert_with(new).answers.push(answer);
        if !done.replayed {
            self.first_responses.entry(txn).or_default().insert(request);
        }
    }

    /// Records a final response, if it is to a hostile request; returns whether it is the first.
    pub fn answer_hostile(&mut self, txn: TxnId, operations: &[Operation], outcome: Outcome) -> bool {
        let mut contents = self.hostile.get_mut(&txn).into_iter().flatten();
        contents.find(|record| record.operations == operations).is_some_and(|record| {
            record.answers.push(outcome);
            record.answers.len() == 1
        })
    }

    /// The transactions of all kinds that have one content under their id.
    pub fn all_transactions(&self) -> impl Iterator<Item = (&TxnId, &TransactionRecord)> {
        self.transactions.iter().chain(&self.pending_accounts).chain(&self.payments)
    }

    /// Records the outcome of a transaction learned by its id only.
    pub fn settle_transaction(&mut self, now: u64, txn: TxnId, outcome: Outcome) {
        if let Some(record) = self.transaction(txn).filter(|record| record.is_recorded()) {
            record.settled.push((now, outcome));
        }
    }

    /// A transfer is sent whose id is also used with other content.
    pub fn invoke_rival(&mut self, now: u64, transfer: Transfer) {
        let conflict = self.id_conflicts.entry(TxnId::from(&transfer)).or_default();
        if conflict.rivals.iter().all(|rival| rival.transfer != transfer) {
            conflict.rivals.push(RivalRecord { transfer, invoked: now, answers: Vec::new() });
        }
    }

    /// Whether exactly this content was sent with no rival for its id, so that the outcome of the id is its own.
    pub fn is_sole(&self, transfer: &Transfer) -> bool {
        self.transfers.get(&TxnId::from(transfer)).is_some_and(|record| record.transfer == *transfer)
    }

    /// Whether exactly this content was sent in a valid request, alone or as one of several under its id.
    pub fn was_requested(&self, transfer: &Transfer) -> bool {
        let conflict = self.id_conflicts.get(&TxnId::from(transfer));
        self.is_sole(transfer)
            || conflict.is_some_and(|conflict| conflict.rivals.iter().any(|rival| rival.transfer == *transfer))
    }

    /// Records a final response to one of several contents that share an id.
    pub fn answer_rival(&mut self, now: u64, transfer: &Transfer, outcome: Outcome) {
        let Some(conflict) = self.id_conflicts.get_mut(&TxnId::from(transfer)) else { return };
        if let Some(rival) = conflict.rivals.iter_mut().find(|rival| rival.transfer == *transfer) {
            rival.answers.push((now, outcome));
        }
    }

    /// Records the outcome of a contested id learned by the id only.
    pub fn settle_id_conflict(&mut self, now: u64, txn: TxnId, outcome: Outcome) {
        if let Some(conflict) = self.id_conflicts.get_mut(&txn) {
            conflict.settled.push((now, outcome));
        }
    }

    /// The number of transfers with a final response.
    pub fn settled(&self) -> usize {
        self.transfers.values().filter(|record| record.outcome().is_some()).count()
    }
}
