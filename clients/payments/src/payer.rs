//! Takes a payment from its request to its receipt.
//!
//! The state machine does no I/O. It hands its driver one *question* (a request for the cluster) at a time, and
//! advances with the answer.
//!
//! A capture, release or reversal may be planned from *local reads*, which any replica answers without confirmation. A
//! record never changes, and a slot that only looks free causes a conflict. So a stale plan commits only if it equals
//! the current one. Every other result is based on confirmed reads.

use std::borrow::Cow;
use std::mem;

use drachma_protocol::ids::AccountId;
use drachma_protocol::model::{
    Account, Decision, Flags, Outcome, Reason, Record, RecordReply, Status, Transaction, TxnName,
};
use drachma_protocol::planted::planted;
use drachma_protocol::time::Date;

use crate::dates;
use crate::error::{Code, Error};
use crate::note::{NOT_HELD, Note};
use crate::plan::{self, PaymentPlan, PlanInputs};
use crate::question::{DriverRequest, DriverResponse, UNKNOWN, required_record};
use crate::request::{AccountRef, Bound, LedgerRef, LedgerUse, Payment};
use crate::slots::{REVERSALS_LIMIT, SlotScan};
use crate::sources::most_between;
use crate::stored::VerifiedRecord;
use crate::view::{Ledger, Ledgers, Receipt};

/// One call that makes a payment, a hold, a capture, a release or a reversal.
///
/// A driver alternates between [`Payer::question`] and [`Payer::on_answer`] until the latter returns the result. It may
/// drop a payer at any time: a new one for the same request gets the same receipt. An ordinary payment asks for its
/// ledgers, and then sends one transaction.
pub struct Payer<'a> {
    call: Call<'a>,
    stage: Stage,
    local_reads: LocalReads,
    // Whether the transaction that is being planned depends on a local read of slots.
    has_local_slots: bool,
    // Whether it has sent guards. Those may fail and later hold again, so a delayed copy can commit after a conflict.
    has_sent_guards: bool,
}

#[derive(Clone, Copy, PartialEq)]
enum LocalReads {
    Unused,
    /// The plan depends on one.
    Used,
    /// A transaction was sent, or a local read has led to none that could commit.
    Forbidden,
}

/// The request, and the ledgers that are known so far.
struct Call<'a> {
    name: TxnName,
    payment: Cow<'a, Payment>,
    now: Date,
    ledgers: Ledgers,
}

/// What a payer waits for. The large parts are boxed, because it is moved at every step, and with its driver's future.
enum Stage {
    /// A ledger of the request; or, if the earlier payment's record is given, a ledger of that payment.
    Ledger {
        wanted: LedgerRef,
        original: Option<Box<VerifiedRecord>>,
    },
    /// The record of the earlier payment.
    Original(TxnName),
    /// The time zones of these ledgers, for a plain date; with the earlier payment's record.
    TimeZones(Vec<Ledger>, Option<Box<VerifiedRecord>>),
    Planned(Box<Attempt>, Phase),
    Ended,
}

/// A plan with the state that it has read.
struct Attempt {
    plan: PaymentPlan,
    inputs: PlanInputs,
}

/// What an attempt waits for.
enum Phase {
    /// The raw account of the condition with this index.
    Bound(usize, AccountId),
    /// Earlier reversals.
    Slots(SlotScan),
    /// The sources of the transfers whose amounts depend on balances.
    Sources,
    /// The accounts that this full reversal credits. It was planned from a local read, so it may be too large.
    Credited(Box<PlannedTransaction>),
    /// The result of this transaction.
    Sent(Box<PlannedTransaction>),
    /// The record under the payment's own name. If there is none, the call ends with the given refusal, or retries if
    /// no refusal is given.
    ExistingRecord(Option<Error>),
    /// A ledger of that record.
    ExistingRecordLedger(LedgerRef, Box<VerifiedRecord>),
    /// The end of the backoff after a lost race.
    Pause,
}

/// A transaction with its decoded note, from which the receipt is made without reading the record back.
struct PlannedTransaction {
    transaction: Transaction,
    note: Note,
}

impl PlannedTransaction {
    fn credited(&self) -> Vec<AccountId> {
        self.note.steps.iter().map(|step| step.to.id).collect()
    }
}

/// Whether an account takes any amount. If not, its group could reject a reversal that is too large for good, before
/// the group with the slot finds the conflict. An account's flags for that never change.
fn takes_any_credit(account: &Option<Account>) -> bool {
    account.is_some_and(|account| !account.flags.has(Flags::CREDITS_MUST_NOT_EXCEED_DEBITS))
}

/// What follows an answer, unless that is an error.
#[expect(clippy::large_enum_variant, reason = "it is only returned, never stored")]
enum Next<T> {
    Wait(T),
    Paid(Receipt),
}

/// The result of a payment with this record.
fn finish<T>(receipt: Receipt) -> Result<Next<T>, Error> {
    match receipt.outcome {
        Outcome::Committed => Ok(Next::Paid(receipt)),
        Outcome::Rejected(_) => Err(Error::Rejected(Box::new(receipt))),
    }
}

/// The error after a conflict. An earlier copy of this very call may have committed, so nothing is refused.
fn in_doubt(error: Error) -> Error {
    if let Error::Refused(_) = error { UNKNOWN } else { error }
}

/// Whether this is a refusal, or leads to one or to a rejection by the payer.
fn declines(next: &Result<Next<Stage>, Error>) -> bool {
    match next {
        Ok(Next::Wait(Stage::Planned(_, Phase::Sent(sent)))) => sent.note.is_doomed,
        Ok(Next::Wait(Stage::Planned(_, Phase::ExistingRecord(refusal)))) => refusal.is_some(),
        Ok(_) => false,
        Err(error) => matches!(error, Error::Refused(_)),
    }
}

impl<'a> Payer<'a> {
    /// Begins a payment. `now` is the caller's date, against which it checks an effective date.
    ///
    /// # Errors
    /// [`Error::Refused`] if the request is invalid, as far as that shows without a question.
    pub fn new(name: &TxnName, payment: Cow<'a, Payment>, now: Date) -> Result<Payer<'a>, Error> {
        plan::check(name, &payment)?;
        let call = Call { name: name.clone(), payment, now, ledgers: Ledgers::default() };
        Ok(Payer {
            stage: call.resolve()?,
            call,
            local_reads: LocalReads::Unused,
            has_local_slots: false,
            has_sent_guards: false,
        })
    }

    /// The next request for the driver. It stays the same until it is answered.
    pub fn question(&self) -> DriverRequest<'_> {
        match &self.stage {
            Stage::Ledger { wanted, .. } | Stage::Planned(_, Phase::ExistingRecordLedger(wanted, _)) => {
                DriverRequest::Ledger(wanted.clone())
            }
            Stage::TimeZones(ledgers, _) => DriverRequest::TimeZones(ledgers),
            Stage::Original(of) => DriverRequest::Record(of),
            Stage::Planned(_, Phase::Bound(_, account)) => DriverRequest::Accounts(vec![*account]),
            Stage::Planned(attempt, Phase::Slots(scan)) => DriverRequest::Outcomes(scan.ids(&attempt.inputs.slots)),
            Stage::Planned(attempt, Phase::Sources) => DriverRequest::Accounts(attempt.plan.sources()),
            Stage::Planned(_, Phase::Credited(planned)) => DriverRequest::Accounts(planned.credited()),
            Stage::Planned(_, Phase::Sent(sent)) => DriverRequest::Transact(&sent.transaction),
            Stage::Planned(_, Phase::ExistingRecord(_)) => DriverRequest::ExistingRecord(&self.call.name),
            Stage::Planned(_, Phase::Pause) | Stage::Ended => DriverRequest::Pause,
        }
    }

    /// The digest that the request leaves in its [record](Record::request_digest), whatever its name. `None` while the
    /// payer still asks for ledgers, time zones or the earlier payment.
    pub fn request_digest(&self) -> Option<[u8; 32]> {
        if let Stage::Planned(attempt, _) = &self.stage { Some(attempt.plan.request_digest()) } else { None }
    }

    /// Whether any replica may answer the question, however far it lags. Pass such an answer to
    /// [`Payer::on_local_answer`]; if the replica has none, read with confirmation as usual.
    ///
    /// `has_one_group` says whether the cluster has only one data group, as far as the driver knows.
    pub fn accepts_local_read(&self, has_one_group: impl FnOnce() -> bool) -> bool {
        match &self.stage {
            _ if self.local_reads == LocalReads::Forbidden => false,
            Stage::Original(_) | Stage::Planned(_, Phase::Credited(_)) => true,
            Stage::Planned(attempt, Phase::Slots(scan)) => {
                // Stale slots make a full reversal too large, so the engine must find the conflict before any reason to
                // reject it for good. One group checks only the period earlier, but another group may vote first.
                let finds_conflict_first = has_one_group() && self.call.payment.effective_at.is_none();
                (finds_conflict_first || !attempt.plan.is_full_reversal())
                    && scan.reads_only_open_slots(&attempt.inputs.slots)
            }
            _ => false,
        }
    }

    /// As [`Payer::on_answer`], for a question that [accepts a local read](Payer::accepts_local_read).
    pub fn on_local_answer(&mut self, answer: DriverResponse) -> Option<Result<Receipt, Error>> {
        assert!(self.local_reads != LocalReads::Forbidden, "the question needs a confirmed read");
        self.local_reads = LocalReads::Used;
        self.has_local_slots |= matches!(self.stage, Stage::Planned(_, Phase::Slots(_)));
        self.on_answer(Ok(answer))
    }

    /// Takes the answer to its question, or the reason why the driver has none. Returns the result if the call has
    /// ended. An answer that does not fit the question ends it as [`Error::Unknown`].
    pub fn on_answer(&mut self, answer: Result<DriverResponse, Error>) -> Option<Result<Receipt, Error>> {
        let was_sent = matches!(self.stage, Stage::Planned(_, Phase::Sent(_)));
        let has_read = answer.is_ok() && !was_sent;
        let had_guards = denial(&answer).is_none()
            && matches!(
                &self.stage,
                Stage::Planned(_, Phase::Sent(sent)) if !sent.transaction.guards().is_empty()
            );
        let mut next = self.call.advance(mem::replace(&mut self.stage, Stage::Ended), answer);
        if self.has_sent_guards {
            next = next.map_err(in_doubt);
        }
        self.has_sent_guards |= had_guards;
        // In these cases the call has had no effect, so it can begin again.
        let needs_confirmation = self.local_reads == LocalReads::Used && (declines(&next) || has_read && next.is_err());
        if planted!(Bug::LocalReadRefuses => false, else needs_confirmation) {
            self.call.ledgers.0.clear();
            next = self.call.resolve().map(Next::Wait);
        }
        if needs_confirmation || was_sent {
            self.local_reads = LocalReads::Forbidden;
            self.has_local_slots = false;
        }
        match next {
            // The driver may not have noticed yet that the cluster has got a second group.
            Ok(Next::Wait(Stage::Planned(attempt, Phase::Sent(planned))))
                if self.has_local_slots && attempt.plan.is_full_reversal() =>
            {
                self.has_local_slots = false;
                self.stage = Stage::Planned(attempt, Phase::Credited(planned));
            }
            Ok(Next::Wait(stage)) => self.stage = stage,
            Ok(Next::Paid(receipt)) => return Some(Ok(receipt)),
            Err(error) => return Some(Err(error)),
        }
        None
    }
}

impl Call<'_> {
    fn advance(&mut self, stage: Stage, answer: Result<DriverResponse, Error>) -> Result<Next<Stage>, Error> {
        let stage = match (stage, answer) {
            (Stage::Planned(mut attempt, phase), answer) => match attempt.advance(self, phase, answer)? {
                Next::Wait(phase) => Stage::Planned(attempt, phase),
                Next::Paid(receipt) => return Ok(Next::Paid(receipt)),
            },
            (Stage::Ledger { original, .. }, Ok(DriverResponse::Ledger(ledger))) => {
                self.ledgers.0.push(ledger);
                original.map_or_else(|| self.resolve(), |original| self.on_original(original))?
            }
            (Stage::Ledger { wanted, original: None }, Err(error)) => {
                return Err(match self.payment.ledgers().find(|named| *named.ledger == wanted) {
                    Some(LedgerUse { list, index, .. }) => error.at(format_args!("/{list}/{index}/ledger")),
                    None => error,
                });
            }
            (Stage::TimeZones(ledgers, original), Ok(DriverResponse::TimeZones(zones)))
                if zones.len() == ledgers.len() =>
            {
                self.plan_in_zones(&zones, original.as_deref())?
            }
            (Stage::Original(of), Ok(DriverResponse::Record(reply))) => {
                self.on_original(required_record(&of, reply)?)?
            }
            (_, answer) => return Err(answer.err().unwrap_or(UNKNOWN)),
        };
        Ok(Next::Wait(stage))
    }

    /// Gets the ledgers of the request, and then the record that a capture, release or reversal refers to.
    fn resolve(&self) -> Result<Stage, Error> {
        if let Some(named) = self.payment.ledgers().find(|named| self.ledgers.find(named.ledger).is_none()) {
            return Ok(Stage::Ledger { wanted: named.ledger.clone(), original: None });
        }
        self.payment.action.of().map_or_else(|| self.plan(None), |of| Ok(Stage::Original(of.clone())))
    }

    /// Continues with the record of the earlier payment.
    fn on_original(&self, original: Box<VerifiedRecord>) -> Result<Stage, Error> {
        if let Some(wanted) = self.ledgers.missing(&original.record.ledgers) {
            return Ok(Stage::Ledger { wanted, original: Some(original) });
        }
        if self.payment.action.of() != Some(&self.name) {
            return self.plan(Some(original));
        }
        // It refers to its own name, which the earlier payment has used up.
        let is_cancelled = original.is_cancelled();
        let receipt = Box::new(original.receipt(&self.ledgers, true));
        Err(if is_cancelled { Error::Rejected(receipt) } else { Error::Conflict(Some(receipt)) })
    }

    fn plan(&self, original: Option<Box<VerifiedRecord>>) -> Result<Stage, Error> {
        if !self.has_plain_date() {
            return self.begin_attempt(original.as_deref(), None);
        }
        let is_dated = |ledger: &&Ledger| {
            self.payment.transfers.iter().any(|leg| self.ledgers.number(&leg.ledger) == ledger.number)
                || original.iter().flat_map(|paid| paid.subjects()).any(|paid| paid.ledger == ledger.number)
        };
        let ledgers = self.ledgers.0.iter().filter(is_dated).cloned().collect();
        Ok(Stage::TimeZones(ledgers, original))
    }

    /// Whether the effective date still needs a time zone. It stays plain if it has no single instant in that zone.
    fn has_plain_date(&self) -> bool {
        self.payment.effective_at.is_some_and(|date| date.instant().is_none())
    }

    /// Replaces a plain date with its instant, and plans the payment.
    fn plan_in_zones(&mut self, zones: &[String], original: Option<&VerifiedRecord>) -> Result<Stage, Error> {
        let given = self.payment.effective_at.ok_or(UNKNOWN)?;
        let resolved = dates::resolve(given, zones, &self.payment, original);
        if let Ok(date) = resolved {
            self.payment.to_mut().effective_at = Some(date.into());
        }
        self.begin_attempt(original, resolved.err())
    }

    fn begin_attempt(&self, original: Option<&VerifiedRecord>, refusal: Option<Error>) -> Result<Stage, Error> {
        let plan = PaymentPlan::new(&self.name, &self.payment, &self.ledgers, original)?;
        let attempt =
            Box::new(Attempt { inputs: PlanInputs { bounds_pending_debits: true, ..plan.initial_inputs() }, plan });
        let refusal = refusal.or_else(|| dates::refusal(&self.payment, original, self.now));
        let phase = match refusal.or_else(|| attempt.plan.metadata_refusal()) {
            None => attempt.check_bounds(self, 0)?,
            // A retry must get its outcome: the first attempt may have had another clock, or an older version.
            refusal => Phase::ExistingRecord(refusal),
        };
        Ok(Stage::Planned(attempt, phase))
    }

    /// The conditions on raw accounts from an index on, each with its index and account.
    fn raw_bounds(&self, from: usize) -> impl Iterator<Item = (usize, AccountId, &Bound)> {
        self.payment.conditions.iter().enumerate().skip(from).filter_map(|(index, check)| match check.bound()? {
            bound @ Bound { account: AccountRef::Raw(id), .. } => Some((index, *id, bound)),
            _ => None,
        })
    }

    /// The engine compares smallest units, so it cannot tell that a raw account in a condition is in another ledger.
    fn check_ledger(&self, index: usize, ledger: Option<u32>) -> Result<(), Error> {
        match self.raw_bounds(index).next().zip(ledger) {
            Some(((.., bound), ledger)) if ledger != self.ledgers.number(&bound.ledger) => {
                let detail = format!("{} is not in ledger {}", bound.account, bound.ledger);
                Err(Error::refused(Code::Invalid, detail).at(format_args!("/conditions/{index}/account")))
            }
            _ => Ok(()),
        }
    }
}

impl Attempt {
    fn advance(
        &mut self,
        call: &mut Call<'_>,
        phase: Phase,
        answer: Result<DriverResponse, Error>,
    ) -> Result<Next<Phase>, Error> {
        // An earlier attempt may have committed with other amounts, which the user's rights allowed.
        if self.plan.has_draws()
            && let (Phase::Sent(_), Some(refusal)) = (&phase, denial(&answer))
        {
            return Ok(Next::Wait(Phase::ExistingRecord(Some(refusal))));
        }
        let phase = match (phase, answer) {
            (Phase::Bound(index, _), Ok(DriverResponse::Accounts(found))) if found.len() == 1 => {
                call.check_ledger(index, found[0].map(|account| account.ledger))?;
                self.check_bounds(call, index + 1)?
            }
            (Phase::Slots(scan), Ok(DriverResponse::Outcomes(found))) => {
                match scan.take(&mut self.inputs.slots, &found)? {
                    Some(scan) => Phase::Slots(scan),
                    None => self.read_sources()?,
                }
            }
            (Phase::Sources, Ok(DriverResponse::Accounts(found))) if found.len() == self.plan.sources().len() => {
                let found = found.into_iter().flatten().map(|account| (account.id, account)).collect();
                let most = most_between(&self.inputs.sources, &found);
                let is_first = mem::replace(&mut self.inputs.sources, found).is_empty();
                if self.plan.is_short_of_funds(&self.inputs.sources) && !self.plan.is_short_of_funds(&most) {
                    // The reads may have missed money on its way from one source to another.
                    return Ok(Next::Wait(if is_first { Phase::Sources } else { self.retry_after_race()? }));
                }
                // An earlier attempt may have seen other balances, and committed. So only refuse if the name has no
                // record.
                self.send().unwrap_or_else(|refusal| Phase::ExistingRecord(Some(refusal)))
            }
            (Phase::Credited(planned), Ok(DriverResponse::Accounts(found))) if found.iter().all(takes_any_credit) => {
                Phase::Sent(planned)
            }
            (Phase::Sent(sent), Ok(DriverResponse::Transacted { status, replayed, decision })) => {
                let PlannedTransaction { transaction, note } = *sent;
                return match decision.and_then(|decision| record_of_decision(&transaction, note, decision)) {
                    Some(stored) => finish(stored.receipt(&call.ledgers, replayed)),
                    None => phase_without_decision(status).map(Next::Wait),
                };
            }
            (Phase::Sent(_), answer @ Ok(DriverResponse::Record(RecordReply::Found(..)))) => {
                return self.advance(call, Phase::ExistingRecord(None), answer);
            }
            (Phase::ExistingRecord(refusal), Ok(DriverResponse::Record(reply))) => match reply {
                RecordReply::Found(record, _) => {
                    let stored = Box::new(VerifiedRecord::from(*record));
                    // The user lacks a permission by now. A conflict would claim that this request has not committed.
                    if self.plan.needs_digest_of(&stored) {
                        return Err(refusal.unwrap_or(UNKNOWN));
                    }
                    return self.finish_with_record(call, stored);
                }
                RecordReply::Hidden => return Err(refusal.unwrap_or(Error::Conflict(None))),
                RecordReply::Absent => refusal.map_or_else(|| self.retry_after_race(), Err)?,
            },
            (Phase::ExistingRecord(Some(refusal)), Err(Error::Refused(_))) => return Err(refusal),
            (Phase::ExistingRecord(_), Err(error)) => return Err(in_doubt(error)),
            (Phase::ExistingRecordLedger(_, stored), Ok(DriverResponse::Ledger(ledger))) => {
                call.ledgers.0.push(ledger);
                return self.finish_with_record(call, stored);
            }
            (Phase::ExistingRecordLedger(_, stored), Err(error)) => {
                return Err(if self.is_own_record(call, &stored) { in_doubt(error) } else { Error::Conflict(None) });
            }
            (Phase::Pause, Ok(DriverResponse::Paused(random))) => {
                self.inputs.slot = random % NOT_HELD;
                self.read_slots()?
            }
            (_, answer) => return Err(answer.err().unwrap_or(UNKNOWN)),
        };
        Ok(Next::Wait(phase))
    }

    // The next four are the steps of an attempt, in order. Each passes on to the next one if it has nothing to ask.

    fn check_bounds(&self, call: &Call<'_>, from: usize) -> Result<Phase, Error> {
        call.raw_bounds(from).next().map_or_else(|| self.read_slots(), |(index, id, _)| Ok(Phase::Bound(index, id)))
    }

    fn read_slots(&self) -> Result<Phase, Error> {
        SlotScan::new(&self.inputs.slots).map_or_else(|| self.read_sources(), |scan| Ok(Phase::Slots(scan)))
    }

    fn read_sources(&self) -> Result<Phase, Error> {
        if self.plan.has_draws() { Ok(Phase::Sources) } else { self.send() }
    }

    fn send(&self) -> Result<Phase, Error> {
        let (transaction, note) = self.plan.transaction(&self.inputs)?;
        Ok(Phase::Sent(Box::new(PlannedTransaction { transaction, note })))
    }

    /// Begins again after a pause, because another transaction has taken a slot, or changed a source.
    fn retry_after_race(&mut self) -> Result<Phase, Error> {
        self.inputs.round += 1;
        self.inputs.sources.clear();
        let next = if self.inputs.round > REVERSALS_LIMIT { Err(UNKNOWN) } else { Ok(Phase::Pause) };
        planted!(Bug::TakenSlotConflicts => Err(Error::Conflict(None)), else next)
    }

    /// Whether the record under the payment's name answers this request. The record of a cancellation answers every
    /// request.
    fn is_own_record(&self, call: &Call<'_>, stored: &VerifiedRecord) -> bool {
        // The plan reads a date that has stayed plain as UTC, but the caller did not mean that instant.
        let is_same = !call.has_plain_date() && self.plan.is_answered_by(stored);
        planted!(Bug::ReusedNameReplayed => true, else is_same || stored.is_cancelled())
    }

    /// Ends with the record of its name, as a replay or a conflict.
    fn finish_with_record(&self, call: &Call<'_>, stored: Box<VerifiedRecord>) -> Result<Next<Phase>, Error> {
        if let Some(wanted) = call.ledgers.missing(&stored.record.ledgers) {
            return Ok(Next::Wait(Phase::ExistingRecordLedger(wanted, stored)));
        }
        let is_own = self.is_own_record(call, &stored);
        let receipt = stored.receipt(&call.ledgers, true);
        if is_own { finish(receipt) } else { Err(Error::Conflict(Some(Box::new(receipt)))) }
    }
}

/// The record that a transaction has left.
fn record_of_decision(transaction: &Transaction, note: Note, decision: Decision) -> Option<VerifiedRecord> {
    let record = Record::of(transaction, decision)?;
    // The engine has compared the content, so the record has this note, unless it is that of a cancel.
    Some(VerifiedRecord { note: (!record.note.is_empty()).then_some(note), record })
}

/// The error of a request that was denied. A driver may explain the denial itself, or only pass on the status.
fn denial(answer: &Result<DriverResponse, Error>) -> Option<Error> {
    match answer {
        Ok(DriverResponse::Transacted { status: Status::Denied, .. }) => phase_without_decision(Status::Denied).err(),
        Err(error) if error.code() == Some(Code::Denied) => Some(error.clone()),
        _ => None,
    }
}

/// What follows a transaction that has got no decision.
fn phase_without_decision(status: Status) -> Result<Phase, Error> {
    match status {
        Status::IdConflict(_) => Ok(Phase::ExistingRecord(None)),
        Status::Denied => Err(Error::refused(Code::Denied, "the user lacks the rights for this payment")),
        Status::Rejected(Reason::TooLarge) => {
            Err(Error::refused(Code::Invalid, "the conditions and writes exceed the size of a request"))
        }
        status => Err(status.into()),
    }
}
