//! Sends, cancels and looks up payments.

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::time::Duration;

use drachma_types::ids::{AccountId, Epoch, TxnId};
use drachma_types::message::client::{Call, CancelCall, Response};
use drachma_types::message::level::Level;
use drachma_types::model::{
    Decision, Outcome, PendingState, Reason, Record, RecordReply, Transaction, TxnName, UserName,
};
use drachma_types::time::Date;

use super::error::{Code, Error};
use super::note::Step;
use super::plan::{self, Facts, Plan, REVERSALS_LIMIT, Slots};
use super::request::{AccountRef, LedgerRef, Payment};
use super::stored::Stored;
use super::view::{Cancellation, Details, HoldState, Ledgers, Line, Receipt};
use super::{Books, Until};
use crate::backoff::Backoff;
use crate::batch::join_all;
use crate::history::{Asked, Ended};
use crate::race::within;
use crate::{Status, single, transaction};

/// Maximum number of payments of a batch that are in progress at once.
const SIDE_BY_SIDE: usize = 1024;
/// Maximum number of records in memory while only their names are wanted.
pub(super) const RECORDS_AT_ONCE: usize = 128;
/// The number of slots of each transfer in the first read, and the most in later ones.
const SLOTS_AT_ONCE: (u32, u32) = (2, 128);

/// The name and the reference of each transaction that has a visible record.
pub(super) type Titles = BTreeMap<TxnId, (TxnName, Option<String>)>;

fn no_such_transaction(name: &TxnName) -> Error {
    Error::refused(Code::NoSuchTransaction, format!("{name} has no record that this user may see; it may still arrive"))
}

/// The result of a payment with this record.
fn ended(receipt: Receipt) -> Result<Receipt, Error> {
    if receipt.outcome == Outcome::Committed { Ok(receipt) } else { Err(Error::Rejected(Box::new(receipt))) }
}

impl Books {
    /// Makes a payment, a hold, a capture, a release or a reversal: exactly once under its name, however often it is called.
    ///
    /// # Errors
    /// See [`Error`]. [`Code::NoSuchTransaction`] if the earlier payment has no record yet. If it has one of the wrong kind, or
    /// was rejected, this one is rejected with `not_a_hold` or `not_reversible`.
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
        let (until, mut results) = (self.until(deadline), Vec::with_capacity(payments.len()));
        for some in payments.chunks(SIDE_BY_SIDE) {
            // Otherwise each payment would look its ledgers up. Errors come again below.
            let ledgers: HashSet<&LedgerRef> =
                some.iter().flat_map(|(_, it)| it.ledgers()).map(|it| it.0).take(SIDE_BY_SIDE).collect();
            let lookups: Vec<_> = ledgers.into_iter().map(|ledger| self.resolve(ledger, until)).collect();
            join_all(lookups).await;
            let calls: Vec<_> = some.iter().map(|(name, payment)| self.pay_of_batch(name, payment, until)).collect();
            results.extend(join_all(calls).await);
        }
        results
    }

    async fn pay_of_batch(&self, name: &TxnName, payment: &Payment, until: Until) -> Result<Receipt, Error> {
        match self.pay_until(name, payment, until).await {
            Err(Error::Conflict(_)) => Err(Error::Conflict(None)),
            result => result,
        }
    }

    async fn pay_until(&self, name: &TxnName, payment: &Payment, until: Until) -> Result<Receipt, Error> {
        plan::check(name, payment)?;
        let mut ledgers = Ledgers::default();
        loop {
            let Some((wanted, list, index)) = payment.ledgers().find(|it| ledgers.find(it.0).is_none()) else { break };
            let ledger = self.resolve(wanted, until).await;
            ledgers.0.push(ledger.map_err(|error| error.at(format_args!("/{list}/{index}/ledger")))?);
        }
        // The rare paths are boxed, so that the future of a common payment stays small.
        let original = match payment.action.of() {
            Some(of) => Some(Box::pin(self.original(name, of, &mut ledgers, until)).await?),
            None => None,
        };
        let plan = Plan::new(name, payment, &ledgers, original.as_ref())?;
        if !payment.conditions.is_empty() {
            Box::pin(self.check_raw_bounds(payment, &ledgers, until)).await?;
        }
        let (mut facts, mut backoff) = (plan.facts(), Backoff::of_moves());
        loop {
            if plan.sweeps().next().is_some() || !facts.slots.is_empty() {
                Box::pin(self.learn(&plan, &mut facts, until)).await?;
            }
            let (transaction, note) = match plan.transaction(&facts) {
                // The state may have been another when the name got its outcome.
                Err(error) if plan.sweeps().next().is_some() => {
                    return Box::pin(self.after_conflict(name, &plan, until)).await.unwrap_or(Err(error));
                }
                planned => planned?,
            };
            let begun = self.client.begin(Asked::Transact(&transaction), Level::Linearizable);
            let done = transaction::transact(&self.client.inner, &transaction, until.0).await;
            begun.transacted(&done);
            if let Some(record) = done.decision.and_then(|decision| Record::of(&transaction, decision)) {
                // The engine has compared the content, so the record has this note, unless it is that of a cancel.
                let note = Some(note).filter(|_| !record.note.is_empty());
                return ended(Stored { record, note }.receipt(&ledgers, done.replayed));
            }
            match done.status {
                Status::IdConflict(_) => {}
                Status::Denied => return Err(denied()),
                Status::Rejected(Reason::TooLarge) => {
                    return Err(Error::refused(
                        Code::Invalid,
                        "the conditions and writes exceed the size of a request",
                    ));
                }
                status => return Err(status.into()),
            }
            if let Some(result) = Box::pin(self.after_conflict(name, &plan, until)).await {
                return result;
            }
            // The name is free, so another transaction has taken a slot (hazard H26).
            facts.round += 1;
            if facts.round > REVERSALS_LIMIT || until.has_passed() {
                return Err(Error::Unknown(Status::Unknown));
            }
            single::pause(&mut backoff, until.0).await;
        }
    }

    /// The record that a capture, release or reversal refers to. Adds its ledgers.
    async fn original(
        &self,
        name: &TxnName,
        of: &TxnName,
        ledgers: &mut Ledgers,
        until: Until,
    ) -> Result<Stored, Error> {
        let (stored, _) = self.stored(of, until).await?;
        self.resolve_numbers(&stored.record.ledgers, ledgers, until).await?;
        if name != of {
            return Ok(stored);
        }
        let receipt = Box::new(stored.receipt(ledgers, true));
        Err(if receipt.outcome == Outcome::Rejected(Reason::Cancelled) {
            Error::Rejected(receipt)
        } else {
            Error::Conflict(Some(receipt))
        })
    }

    /// The engine compares smallest units, so it cannot tell that a raw account in a condition is in another ledger.
    async fn check_raw_bounds(&self, payment: &Payment, ledgers: &Ledgers, until: Until) -> Result<(), Error> {
        for (index, check) in payment.conditions.iter().enumerate() {
            let Some(bound) = check.bound() else { continue };
            let AccountRef::Raw(id) = bound.account else { continue };
            let account = self.client.read_account(id, until.left()).await.account?;
            if account.is_some_and(|account| account.ledger != ledgers.terms(&bound.ledger).0) {
                let detail = format!("{} is not in ledger {}", bound.account, bound.ledger);
                return Err(Error::refused(Code::Invalid, detail).at(format_args!("/conditions/{index}/account")));
            }
        }
        Ok(())
    }

    /// Reads the state on which a plan depends.
    async fn learn(&self, plan: &Plan, facts: &mut Facts, until: Until) -> Result<(), Error> {
        self.read_slots(&mut facts.slots, until).await?;
        let swept: Vec<AccountId> = plan.sweeps().collect();
        facts.swept = self.each_account(&swept, until).await?;
        Ok(())
    }

    /// Reads the slots of each transfer up to the first free one. A taken slot never changes, so no snapshot is needed.
    async fn read_slots(&self, all: &mut [Slots], until: Until) -> Result<(), Error> {
        let mut open: Vec<&mut Slots> = all.iter_mut().filter(|slots| slots.is_open()).collect();
        let mut count = SLOTS_AT_ONCE.0;
        while !open.is_empty() {
            let ids: Vec<TxnId> = open.iter().flat_map(|it| (0..count).map(|more| it.id(it.next + more))).collect();
            let found = self.client.outcomes(&ids, until.left()).await?;
            let mut windows = found.chunks(count as usize);
            open.retain_mut(|slots| {
                let end = slots.next + count;
                windows.next().unwrap_or_default().iter().map_while(Option::as_ref).for_each(|used| slots.take(used));
                slots.next == end && slots.is_open()
            });
            count = (count * 4).min(SLOTS_AT_ONCE.1);
        }
        Ok(())
    }

    /// The result of a payment whose name may have an outcome already; `None` if it has none.
    async fn after_conflict(&self, name: &TxnName, plan: &Plan, until: Until) -> Option<Result<Receipt, Error>> {
        // An earlier attempt of this very call may have committed, so nothing is refused from here on.
        let unknown = |error| if let Error::Refused(_) = error { Error::Unknown(Status::Unknown) } else { error };
        let Some(_turn) = within(until.0, self.conflicts.acquire()).await else {
            return Some(Err(Error::Unknown(Status::Unknown)));
        };
        let stored = match self.record(name, until).await {
            Ok(RecordReply::Absent) => return None,
            Ok(RecordReply::Hidden) => return Some(Err(Error::Conflict(None))),
            Ok(RecordReply::Found(record, _)) => Stored::from(*record),
            Err(error) => return Some(Err(unknown(error))),
        };
        let is_own =
            plan.is_answered_by(&stored) || stored.record.decision.outcome == Outcome::Rejected(Reason::Cancelled);
        let receipt = self.render(stored, true, until).await;
        Some(if is_own {
            receipt.map_err(unknown).and_then(ended)
        } else {
            Err(Error::Conflict(receipt.ok().map(Box::new)))
        })
    }

    pub(super) async fn render(&self, stored: Stored, replayed: bool, until: Until) -> Result<Receipt, Error> {
        let mut ledgers = Ledgers::default();
        self.resolve_numbers(&stored.record.ledgers, &mut ledgers, until).await?;
        Ok(stored.receipt(&ledgers, replayed))
    }

    /// The transfers of a transaction that has no outcome yet, as its receipt will show them. Makes no request, so a ledger
    /// that is not cached appears as undefined. Empty if the transaction has no name.
    pub fn preview(&self, transaction: &Transaction) -> Vec<Line> {
        let undecided = Decision { outcome: Outcome::Rejected(Reason::Condition), blame: None, at: Date(0) };
        let Some(record) = Record::of(transaction, undecided) else { return Vec::new() };
        let ledgers =
            Ledgers(record.ledgers.iter().filter_map(|number| self.cached(&LedgerRef::Number(*number))).collect());
        Stored::from(record).lines(&ledgers)
    }

    /// The identity of the transaction with this name, as it appears in raw lists and logs.
    pub fn txn(&self, name: &TxnName) -> TxnId {
        name.txn(&self.client.inner.router.map().0.map)
    }

    async fn record(&self, name: &TxnName, until: Until) -> Result<RecordReply, Error> {
        Ok(self.client.records(&[self.txn(name)], until.left()).await?.pop().unwrap_or(RecordReply::Absent))
    }

    async fn stored(&self, name: &TxnName, until: Until) -> Result<(Stored, Option<UserName>), Error> {
        match self.record(name, until).await? {
            RecordReply::Found(record, by) => Ok((Stored::from(*record), by)),
            RecordReply::Absent | RecordReply::Hidden => Err(no_such_transaction(name)),
        }
    }

    /// The name and the reference of each of these transactions that has a name and a record that the user may see.
    ///
    /// # Errors
    /// [`Error::Unknown`] if a group does not respond.
    pub async fn titles(&self, transactions: &[TxnId], deadline: Option<Duration>) -> Result<Titles, Error> {
        let named: BTreeSet<TxnId> = transactions.iter().copied().filter(|txn| txn.first.is_name_home()).collect();
        let (until, mut titles) = (self.until(deadline), Titles::new());
        for some in Vec::from_iter(named).chunks(RECORDS_AT_ONCE) {
            for (txn, reply) in some.iter().zip(self.client.records(some, until.left()).await?) {
                if let RecordReply::Found(record, _) = reply {
                    let Stored { record, note } = Stored::from(*record);
                    titles.insert(*txn, (record.name, note.and_then(|note| note.reference)));
                }
            }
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
        let begun = self.client.begin(Asked::Cancel(txn), Level::Linearizable);
        let asked = single::ask(&self.client.inner, txn.first, self.until(deadline).0, call, accept).await;
        let outcome = match asked.result {
            Some(Err(Status::Denied)) if asked.is_in_doubt => Err(Status::Unknown),
            result => result.unwrap_or(Err(Status::Unknown)),
        };
        begun.settled(outcome);
        Ok(match outcome? {
            Outcome::Committed => Cancellation::AlreadyCommitted,
            Outcome::Rejected(reason) => Cancellation::Never(reason),
        })
    }

    /// The record of a name, also of a rejected or cancelled one, with the state of its hold and its reversals.
    ///
    /// # Errors
    /// [`Code::NoSuchTransaction`], which is not final: only [`Books::cancel`] makes sure that a name never commits.
    pub async fn get(&self, name: &TxnName, deadline: Option<Duration>) -> Result<Details, Error> {
        let until = self.until(deadline);
        let (stored, by) = self.stored(name, until).await?;
        let (legs, mut slots): (Vec<u32>, Vec<Slots>) =
            stored.reversible().map(|(leg, step)| (leg, Slots::new(name, leg, step))).unzip();
        self.read_slots(&mut slots, until).await?;
        let held = stored.held().unwrap_or_default();
        let reserved: Vec<&Step> = held.iter().filter(|step| step.amount > 0).collect();
        let ids: Vec<TxnId> = reserved.iter().map(|step| step.hold(name)).collect();
        let holds: Option<Vec<_>> = self.client.holds(&ids, until.left()).await?.into_iter().collect();
        let holds = holds.ok_or(Error::Unknown(Status::Unknown))?;
        let reversals: BTreeSet<_> = slots.iter().flat_map(|slots| slots.by.iter().copied()).collect();
        let ended_by = holds.iter().find_map(|hold| hold.ended_by);
        let related: Vec<TxnId> = reversals.iter().map(|(_, txn)| *txn).chain(ended_by).collect();
        let titles = self.titles(&related, until.left()).await?;
        let name_of = |txn: TxnId| titles.get(&txn).map(|(name, _)| name.clone());

        let (groups, count) = (self.groups(name, &stored.record), held.len());
        let captured: Vec<_> =
            reserved.iter().zip(&holds).map(|(step, hold)| (step.leg as usize, hold.posted)).collect();
        let receipt = self.render(stored, false, until).await?;
        let amount = |index: usize, units: Option<u128>| Some(receipt.transfers[index].ledger.amount(units?));
        let captured = |index| {
            let units = captured.iter().find(|(leg, _)| *leg == index).map_or(0, |(_, units)| *units);
            amount(index, (index + count >= receipt.transfers.len()).then_some(units))
        };
        let reversed =
            |index| amount(index, legs.iter().position(|leg| *leg as usize == index).map(|at| slots[at].reversed));
        let states = [PendingState::Posted, PendingState::Expired, PendingState::Voided, PendingState::Open];
        let hold =
            states.into_iter().find(|state| holds.iter().any(|hold| hold.state == *state)).map(|state| HoldState {
                state,
                expires_at: holds.iter().filter_map(|hold| hold.expires_at).min(),
                ended_by: ended_by.and_then(name_of),
            });
        let all = || 0..receipt.transfers.len();
        let (captured, reversed) = (all().map(captured).collect(), all().map(reversed).collect());
        let reversals = reversals.iter().filter_map(|(_, txn)| name_of(*txn)).collect();
        Ok(Details { receipt, hold, captured, reversed, reversals, groups, by })
    }

    /// A record that a recovery has rebuilt does not have the true name.
    fn groups(&self, name: &TxnName, record: &Record) -> Vec<crate::GroupId> {
        let accounts = record.operations.iter().flat_map(|(_, it)| it.subjects()).filter_map(|it| it?.account());
        let accounts = std::iter::once(self.txn(name).first).chain(accounts);
        let mut seen = BTreeSet::new();
        accounts.filter_map(|account| self.client.group_of(account)).filter(|group| seen.insert(*group)).collect()
    }
}

/// An id belongs to its account's ledger, so only users of all ledgers may debit an account that is missing (hazard H29).
fn denied() -> Error {
    let detail = "the user lacks a role, a ledger, a key or the right to this name or its home; or a paying account does not exist";
    Error::refused(Code::Denied, detail)
}
