//! Sends, cancels and looks up payments. The logic is in the state machines [`Payer`] and [`Lookup`]; this module does
//! their I/O.

use std::borrow::Cow;
use std::collections::{BTreeSet, HashSet};
use std::time::{Duration, SystemTime};

use drachma_payments::{DriverRequest, DriverResponse, Ledgers, Lookup, Payer, Titles, preview, title};
use drachma_protocol::ids::{Epoch, TxnId};
use drachma_protocol::message::client::{Call, CancelCall, Response};
use drachma_protocol::message::level::Level;
use drachma_protocol::model::{RecordReply, Subject, Transaction, TxnName};
use tokio::sync::SemaphorePermit;
use tokio::time::{Instant, sleep};

use super::races::Races;
use super::{
    AccountRef, Books, CallDeadline, Cancellation, Code, Date, Details, Error, LedgerRef, Line, Payment, Receipt,
};
use crate::backoff::{Backoff, random};
use crate::batch::join_all;
use crate::history::{Invocation, RecordEnd};
use crate::race::within;
use crate::{Status, TransactionAnswer, fail_fast, single, transaction};

/// Maximum number of payments of a batch that are in progress at once.
const MAX_CONCURRENT_PAYMENTS: usize = 1024;
/// How long a denied call waits for the user's rights, and then for the paying accounts, to explain the denial.
const EXPLAIN_TIMEOUT: Duration = Duration::from_secs(2);
/// Maximum number of paying accounts that it reads for that.
const MAX_EXPLAINED_PAYERS: usize = 16;
/// Maximum number of records in memory while only their names are wanted.
pub(super) const RECORDS_AT_ONCE: usize = 128;

/// Does the I/O that the state machine of one call requests.
struct Driver<'a> {
    books: &'a Books,
    until: CallDeadline,
    backoff: Backoff,
    /// Held while the call has the record of a conflict in memory.
    conflict_permit: Option<SemaphorePermit<'a>>,
    /// The last account or key for which it has waited in vain, or lost a race.
    waited_for: Option<String>,
    /// `None` until it has read accounts, so that a common payment stays small.
    races: Option<Box<Races>>,
}

impl<'a> Driver<'a> {
    fn new(books: &'a Books, until: CallDeadline) -> Driver<'a> {
        Driver { books, until, backoff: Backoff::for_moves(), conflict_permit: None, waited_for: None, races: None }
    }

    async fn answer(&mut self, question: DriverRequest<'_>) -> Result<DriverResponse, Error> {
        let client = &self.books.client;
        let until = self.until;
        // The reads are boxed, so that the future of a common payment stays small.
        Ok(match question {
            DriverRequest::Ledger(wanted) => DriverResponse::Ledger(self.books.resolve(&wanted, until).await?),
            DriverRequest::Transact(transaction) => {
                let recording = client.record_start(Invocation::Transact(transaction), Level::Linearizable);
                let done = tokio::select! {
                    biased;
                    done = transaction::transact(&client.inner, transaction, until.0) => done,
                    Some(record) = self.earlier_record(transaction) => {
                        recording.end_transaction(&TransactionAnswer::without_outcome(Status::Unknown));
                        return Ok(DriverResponse::Record(record));
                    }
                };
                // A guard that has failed may hold again when a delayed copy arrives.
                let has_lost_race = matches!(done.status, Status::IdConflict(_)) && !transaction.guards().is_empty();
                if has_lost_race {
                    recording.end_transaction(&TransactionAnswer::without_outcome(Status::Unknown));
                } else {
                    recording.end_transaction(&done);
                }
                let TransactionAnswer { status, replayed, decision, waited_for, .. } = done;
                let awaited = match &mut self.races {
                    Some(races) if has_lost_race => races.on_lost().map(Subject::Account),
                    _ => waited_for.and_then(|index| transaction.subjects().nth(index as usize)),
                };
                if let Some(subject) = awaited {
                    self.waited_for = Some(self.books.describe(subject, transaction));
                }
                if status == Status::Denied {
                    return Err(Box::pin(self.books.denial(transaction, until)).await);
                }
                DriverResponse::Transacted { status, replayed, decision }
            }
            DriverRequest::Record(name) => DriverResponse::Record(Box::pin(self.record(name)).await?),
            DriverRequest::ExistingRecord(name) => {
                let permit = Box::pin(within(until.0, self.books.conflicts.acquire())).await;
                self.conflict_permit = permit.ok_or(Status::Unknown)?.ok();
                DriverResponse::Record(Box::pin(self.record(name)).await?)
            }
            DriverRequest::Accounts(ids) => {
                let found = Box::pin(self.books.read_accounts(&ids, until)).await?;
                self.races.get_or_insert_default().on_read(&found);
                DriverResponse::Accounts(found)
            }
            DriverRequest::Outcomes(ids) => {
                DriverResponse::Outcomes(Box::pin(client.outcomes(&ids, until.left())).await?)
            }
            DriverRequest::Holds(ids) => DriverResponse::Holds(Box::pin(client.holds(&ids, until.left())).await?),
            DriverRequest::TimeZones(ledgers) => {
                DriverResponse::TimeZones(Box::pin(self.books.time_zones(ledgers, until.left())).await?)
            }
            DriverRequest::Titles(ids) => {
                DriverResponse::Titles(Box::pin(self.books.titles(&ids, until.left())).await?)
            }
            DriverRequest::Pause if until.has_passed() => return Err(Status::Unknown.into()),
            DriverRequest::Pause => {
                self.conflict_permit = None;
                let has_waited = match &mut self.races {
                    Some(races) => Box::pin(races.take_turn(&self.books.turns, until.0)).await,
                    None => false,
                };
                if !has_waited {
                    Box::pin(single::pause(&mut self.backoff, until.0)).await;
                }
                DriverResponse::Paused(random() as u32)
            }
        })
    }

    /// The nearest replica's answer to a question that accepts a local read, if it gives one.
    async fn local_answer(&self, question: DriverRequest<'_>) -> Option<DriverResponse> {
        let client = &self.books.client;
        let until = self.until.0;
        match question {
            DriverRequest::Record(name) => {
                client.local_record(self.books.txn(name), until).await.map(DriverResponse::Record)
            }
            DriverRequest::Outcomes(ids) => client.local_outcomes(&ids, until).await.map(DriverResponse::Outcomes),
            DriverRequest::Accounts(ids) => client.local_accounts(&ids, until).await.map(DriverResponse::Accounts),
            _ => None,
        }
    }

    /// The record of a transaction's name, if it has one when half of the time is up. A full group keeps even a retry
    /// out of its log, but still serves reads.
    ///
    /// The first refusal would be too early: an overloaded group refuses in the same way, and would get a read for each
    /// payment that it sheds.
    async fn earlier_record(&mut self, transaction: &Transaction) -> Option<RecordReply> {
        let name = transaction.name()?;
        let until = self.until.0?;
        sleep(until.saturating_duration_since(Instant::now()) / 2).await;
        // The payments of a batch all get here at once, and take turns.
        self.conflict_permit = None;
        let permit = Box::pin(self.books.unanswered.acquire()).await.ok()?;
        let Ok(record @ RecordReply::Found(..)) = Box::pin(self.record(name)).await else { return None };
        self.conflict_permit = Some(permit);
        Some(record)
    }

    async fn record(&self, name: &TxnName) -> Result<RecordReply, Error> {
        let mut replies = self.books.client.records(&[self.books.txn(name)], self.until.left()).await?;
        Ok(replies.pop().unwrap_or(RecordReply::Absent))
    }
}

impl Books {
    /// Makes a payment, a hold, a capture, a release or a reversal: exactly once under its name, however often it is
    /// called.
    ///
    /// # Errors
    /// See [`Error`]. [`Code::NoSuchTransaction`] if the earlier payment has no record
    /// yet. If it has one of the wrong kind, or was rejected, this one is rejected with `not_a_hold` or
    /// `not_reversible`.
    pub async fn pay(&self, name: &TxnName, payment: &Payment, deadline: Option<Duration>) -> Result<Receipt, Error> {
        self.pay_until(name, payment, self.until(deadline)).await
    }

    /// Makes any number of independent payments, concurrently and in any order. Returns one result for each, in order.
    /// A conflict does not show the other transaction, which may be far larger than the request.
    pub async fn pay_all(
        &self,
        payments: &[(TxnName, Payment)],
        deadline: Option<Duration>,
    ) -> Vec<Result<Receipt, Error>> {
        let until = self.until(deadline);
        let mut results = Vec::with_capacity(payments.len());
        for chunk in payments.chunks(MAX_CONCURRENT_PAYMENTS) {
            // Fill the cache of ledgers once, instead of once per payment. Each payment reports a failed lookup itself.
            let ledgers: HashSet<&LedgerRef> = chunk
                .iter()
                .flat_map(|(_, payment)| payment.ledgers())
                .map(|named| named.ledger)
                .take(MAX_CONCURRENT_PAYMENTS)
                .collect();
            let lookups: Vec<_> = ledgers.into_iter().map(|ledger| self.resolve(ledger, until)).collect();
            join_all(lookups).await;
            let calls: Vec<_> = chunk.iter().map(|(name, payment)| self.pay_of_batch(name, payment, until)).collect();
            results.extend(join_all(calls).await);
        }
        results
    }

    /// Explains why a transaction was denied; `None` if no node responds in time. A group gives no reason, so this asks
    /// for the user's rights, and reads the paying accounts. It reads them as that user, and so reveals no secret.
    pub async fn explain_denial(&self, transaction: &Transaction, deadline: Option<Duration>) -> Option<String> {
        let until = self.until(deadline);
        let timeout = || until.left().map_or(EXPLAIN_TIMEOUT, |left| left.min(EXPLAIN_TIMEOUT));
        let grant = self.client.grant(timeout()).await.ok()?;
        let mut payers = transaction.payers_that_must_exist(&grant);
        payers.truncate(MAX_EXPLAINED_PAYERS);
        let reads: Vec<_> = payers.iter().map(|payer| self.client.read_account(*payer, Some(timeout()))).collect();
        let answers = join_all(reads).await;
        let Some(missing) = answers.iter().position(|answer| matches!(answer.account, Ok(None))) else {
            return Some(transaction.explain_denial(&grant));
        };
        Some(format!("the paying {} does not exist", self.describe(Subject::Account(payers[missing]), transaction)))
    }

    /// The error of a transaction that was denied.
    pub(super) async fn denial(&self, transaction: &Transaction, until: CallDeadline) -> Error {
        let reason = Box::pin(self.explain_denial(transaction, until.left())).await;
        Error::refused(Code::Denied, reason.unwrap_or_else(|| "the user lacks the rights for this request".to_owned()))
    }

    /// An account or key of a transaction, as the caller has named it.
    fn describe(&self, subject: Subject<'_>, transaction: &Transaction) -> String {
        for Line { ledger, from, to, .. } in self.preview(transaction) {
            let is_subject = |account: &AccountRef| subject == Subject::Account(account.id(ledger.number));
            if let Some(account) = [from, to].into_iter().find(is_subject) {
                return format!("account {account}");
            }
        }
        subject.to_string()
    }

    /// Sends a transaction with a raw id, and turns a denial into an error that explains it.
    pub(super) async fn transact(&self, transaction: &Transaction, until: CallDeadline) -> Result<Status, Error> {
        match self.client.transact(transaction, until.left()).await.status {
            Status::Denied => Err(self.denial(transaction, until).await),
            status => Ok(status),
        }
    }

    async fn pay_of_batch(&self, name: &TxnName, payment: &Payment, until: CallDeadline) -> Result<Receipt, Error> {
        let result = if fail_fast::is_active() {
            // A group that is down ends only the payments that need it.
            let result = Box::pin(fail_fast(self.pay_until(name, payment, until))).await;
            result.unwrap_or(Err(Error::Unknown(Status::Unavailable)))
        } else {
            self.pay_until(name, payment, until).await
        };
        match result {
            Err(Error::Conflict(_)) => Err(Error::Conflict(None)),
            result => result,
        }
    }

    async fn pay_until(&self, name: &TxnName, payment: &Payment, until: CallDeadline) -> Result<Receipt, Error> {
        let now = Date(SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_micros() as u64);
        let mut payer = Payer::new(name, Cow::Borrowed(payment), now)?;
        let mut driver = Driver::new(self, until);
        loop {
            let has_one_group = || self.client.inner.router.map().groups.len() == 1;
            let local = if payer.accepts_local_read(has_one_group) {
                Box::pin(driver.local_answer(payer.question())).await
            } else {
                None
            };
            let ended = match local {
                Some(answer) => payer.on_local_answer(answer),
                None => {
                    let answer = driver.answer(payer.question()).await;
                    payer.on_answer(answer)
                }
            };
            if let Some(result) = ended {
                return match (result, driver.waited_for.take()) {
                    (Err(Error::Unknown(Status::Unknown)), Some(subject)) => Err(Error::Contended(subject)),
                    (result, _) => result,
                };
            }
        }
    }

    /// The transfers of a transaction that has no outcome yet, as its receipt will show them. Makes no request, so a
    /// ledger that is not cached appears as undefined. Empty if the transaction has no name.
    pub fn preview(&self, transaction: &Transaction) -> Vec<Line> {
        let numbers: BTreeSet<_> = transaction.ledgers().collect();
        let ledgers = numbers.into_iter().filter_map(|number| self.cached(&LedgerRef::Number(number)));
        preview(transaction, &Ledgers(ledgers.collect()))
    }

    /// The identity of the transaction with this name, as it appears in raw lists and logs.
    pub fn txn(&self, name: &TxnName) -> TxnId {
        name.txn(&self.client.inner.router.map().map)
    }

    /// The name, the reference and the metadata of each of these transactions that has a name and a record that the
    /// user may see.
    ///
    /// # Errors
    /// [`Error::Unknown`] if a group does not respond.
    pub async fn titles(&self, transactions: &[TxnId], deadline: Option<Duration>) -> Result<Titles, Error> {
        let named: BTreeSet<TxnId> = transactions.iter().copied().filter(|txn| txn.first.is_name_home()).collect();
        let until = self.until(deadline);
        let mut titles = Titles::new();
        for chunk in named.into_iter().collect::<Vec<_>>().chunks(RECORDS_AT_ONCE) {
            let replies = chunk.iter().zip(self.client.known_records(chunk, until.left()).await?);
            titles.extend(replies.filter_map(|(txn, reply)| Some((*txn, title(reply)?))));
        }
        Ok(titles)
    }

    /// Forces a final outcome for a name: if it has none, nothing will ever commit under it. This is no refund.
    ///
    /// # Errors
    /// [`Code::Denied`], or [`Error::Unknown`]: then call it again.
    pub async fn cancel(&self, name: &TxnName, deadline: Option<Duration>) -> Result<Cancellation, Error> {
        let txn = self.txn(name);
        let call = |deadline, _: Epoch| Call::Cancel(CancelCall { txn, deadline, name: Some(name.clone()) });
        let accept = |response| if let Response::Outcome(done) = response { done.outcome } else { None };
        let recording = self.client.record_start(Invocation::Cancel(txn), Level::Linearizable);
        let reply = single::ask(&self.client.inner, txn.first, self.until(deadline).0, call, accept).await;
        let outcome = match reply.result {
            Some(Err(Status::Denied)) if reply.is_in_doubt => Err(Status::Unknown),
            result => result.unwrap_or(Err(Status::Unknown)),
        };
        recording.end_cancel(outcome);
        if outcome == Err(Status::Denied) {
            return Err(self.denial(&Transaction::default().named(name.clone()), self.until(deadline)).await);
        }
        Ok(outcome?.into())
    }

    /// The record of a name, also of a rejected or cancelled one, with the state of its hold and its reversals.
    ///
    /// # Errors
    /// [`Code::NoSuchTransaction`], which is not final: only [`Books::cancel`] makes
    /// sure that a name never commits.
    pub async fn get(&self, name: &TxnName, deadline: Option<Duration>) -> Result<Details, Error> {
        let until = self.until(deadline);
        let driver = Driver::new(self, until);
        // While the record is confirmed, the reads that follow from it begin with the nearest replica's copy.
        let early = async {
            let Some(local @ RecordReply::Found(..)) = self.client.local_record(self.txn(name), until.0).await else {
                return Ok(None);
            };
            let details = Box::pin(self.details(name, local.clone(), until)).await;
            Ok(Some((local, details)))
        };
        match tokio::try_join!(driver.record(name), early)? {
            (confirmed, Some((local, details))) if local == confirmed => details,
            (confirmed, _) => Box::pin(self.details(name, confirmed, until)).await,
        }
    }

    async fn details(&self, name: &TxnName, record: RecordReply, until: CallDeadline) -> Result<Details, Error> {
        let mut lookup = Lookup::new(name);
        let mut driver = Driver::new(self, until);
        let mut answer = Ok(DriverResponse::Record(record));
        let details = loop {
            if let Some(result) = lookup.on_answer(answer) {
                break result?;
            }
            answer = driver.answer(lookup.question()).await;
        };
        let accounts = std::iter::once(self.txn(name).first).chain(lookup.accounts().iter().copied());
        let mut seen = BTreeSet::new();
        let groups = accounts.filter_map(|account| self.client.group_of(account)).filter(|group| seen.insert(*group));
        Ok(Details { groups: groups.collect(), ..details })
    }
}
