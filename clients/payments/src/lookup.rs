//! Finds the record of a transaction name, and what has happened to its transfers since, one request at a time.

use std::collections::BTreeSet;

use drachma_protocol::ids::{AccountId, TxnId};
use drachma_protocol::model::{PendingState, PendingTransfer, RecordReply, TxnName, UserName};
use drachma_protocol::time::Date;

use crate::error::Error;
use crate::note::NoteStep;
use crate::question::{DriverRequest, DriverResponse, Titles, UNKNOWN, required_record};
use crate::request::LedgerRef;
use crate::slots::{ReversalSlots, SlotScan};
use crate::stored::VerifiedRecord;
use crate::view::{Details, HoldState, Ledgers};

/// One call that looks up a name. It is driven like a [`Payer`](crate::Payer).
pub struct Lookup {
    name: TxnName,
    accounts: Vec<AccountId>,
    /// `None` until it has the record.
    found: Option<(LookupState, Phase)>,
}

/// The record, and what has been read about it so far.
struct LookupState {
    stored: Box<VerifiedRecord>,
    by: Option<UserName>,
    /// The reversals of each transfer that can have any.
    slots: Vec<ReversalSlots>,
    /// The pending transfer of each of [`LookupState::reserved`].
    holds: Vec<PendingTransfer>,
    titles: Titles,
    ledgers: Ledgers,
}

/// What a lookup waits for, in this order.
enum Phase {
    Slots(SlotScan),
    Holds,
    Titles,
    Ledger(LedgerRef),
}

impl Lookup {
    pub fn new(name: &TxnName) -> Lookup {
        Lookup { name: name.clone(), accounts: Vec::new(), found: None }
    }

    /// The next request for the driver. It stays the same until it is answered.
    pub fn question(&self) -> DriverRequest<'_> {
        let Some((found, phase)) = &self.found else { return DriverRequest::Record(&self.name) };
        match phase {
            Phase::Slots(scan) => DriverRequest::Outcomes(scan.ids(&found.slots)),
            // The ids derive from the requested name, because a record rebuilt by the recovery of version 0.3.0 lacks
            // the true one.
            Phase::Holds => DriverRequest::Holds(found.reserved().map(|step| step.hold(&self.name)).collect()),
            Phase::Titles => DriverRequest::Titles(found.reversals().chain(found.ended_by()).collect()),
            Phase::Ledger(wanted) => DriverRequest::Ledger(wanted.clone()),
        }
    }

    /// Takes the answer to its question, or the reason why the driver has none. Returns the result if the call has
    /// ended. [`Details::groups`] is empty, because only the driver knows where [`Lookup::accounts`] are.
    pub fn on_answer(&mut self, answer: Result<DriverResponse, Error>) -> Option<Result<Details, Error>> {
        answer.and_then(|answer| self.advance(answer)).transpose()
    }

    /// The accounts in the operations of the record, in order and with repetitions; none until it has the record.
    pub fn accounts(&self) -> &[AccountId] {
        &self.accounts
    }

    fn advance(&mut self, answer: DriverResponse) -> Result<Option<Details>, Error> {
        let Some((mut found, phase)) = self.found.take() else {
            let DriverResponse::Record(reply) = answer else { return Err(UNKNOWN) };
            return self.begin(reply).map(|()| None);
        };
        let phase = match (phase, answer) {
            (Phase::Slots(scan), DriverResponse::Outcomes(outcomes)) => {
                Some(scan.take(&mut found.slots, &outcomes)?.map_or(Phase::Holds, Phase::Slots))
            }
            (Phase::Holds, DriverResponse::Holds(holds)) if holds.len() == found.reserved().count() => {
                found.holds = holds.into_iter().collect::<Option<_>>().ok_or(UNKNOWN)?;
                Some(Phase::Titles)
            }
            (Phase::Titles, DriverResponse::Titles(titles)) => {
                found.titles = titles;
                found.missing_ledger()
            }
            (Phase::Ledger(_), DriverResponse::Ledger(ledger)) => {
                found.ledgers.0.push(ledger);
                found.missing_ledger()
            }
            _ => return Err(UNKNOWN),
        };
        let Some(phase) = phase else { return Ok(Some(found.details())) };
        self.found = Some((found, phase));
        Ok(None)
    }

    fn begin(&mut self, reply: RecordReply) -> Result<(), Error> {
        let by = if let RecordReply::Found(_, by) = &reply { by.clone() } else { None };
        let stored = required_record(&self.name, reply)?;
        let subjects = stored.record.operations.iter().flat_map(|(_, operation)| operation.subjects());
        self.accounts = subjects.filter_map(|subject| subject?.account()).collect();
        let slots: Vec<_> =
            stored.reversible_steps().map(|(leg, step)| ReversalSlots::new(&self.name, leg, step)).collect();
        let phase = SlotScan::new(&slots).map_or(Phase::Holds, Phase::Slots);
        let found = LookupState {
            stored,
            by,
            slots,
            holds: Vec::new(),
            titles: Titles::default(),
            ledgers: Ledgers::default(),
        };
        self.found = Some((found, phase));
        Ok(())
    }
}

impl LookupState {
    /// The held steps that have a pending transfer.
    fn reserved(&self) -> impl Iterator<Item = &NoteStep> {
        self.stored.held_steps().unwrap_or_default().iter().filter(|step| step.amount > 0)
    }

    /// The transactions of the reversals, oldest first.
    fn reversals(&self) -> impl Iterator<Item = TxnId> {
        let all: BTreeSet<(Date, TxnId)> = self.slots.iter().flat_map(|slots| slots.by.iter().copied()).collect();
        all.into_iter().map(|(_, txn)| txn)
    }

    fn ended_by(&self) -> Option<TxnId> {
        self.holds.iter().find_map(|hold| hold.ended_by)
    }

    fn missing_ledger(&self) -> Option<Phase> {
        self.ledgers.missing(&self.stored.record.ledgers).map(Phase::Ledger)
    }

    fn details(self) -> Details {
        let name_of = |txn: TxnId| self.titles.get(&txn).map(|title| title.name.clone());
        // If the held transfers are in different states, the first of these is reported.
        let states = [PendingState::Posted, PendingState::Expired, PendingState::Voided, PendingState::Open];
        let hold = states.into_iter().find(|state| self.holds.iter().any(|hold| hold.state == *state)).map(|state| {
            let expires_at = self.holds.iter().filter_map(|hold| hold.expires_at).min();
            HoldState { state, expires_at, ended_by: self.ended_by().and_then(name_of) }
        });
        let reversals = self.reversals().filter_map(name_of).collect();
        // The captured and the reversed amounts, each with the index of its transfer.
        let posted =
            |leg| self.reserved().zip(&self.holds).find(|(step, _)| step.leg == leg).map_or(0, |(_, hold)| hold.posted);
        let captured: Vec<_> =
            self.stored.held_steps().unwrap_or_default().iter().map(|step| (step.leg, posted(step.leg))).collect();
        let reversed: Vec<_> = self.slots.iter().map(|slots| (slots.leg, slots.reversed)).collect();

        let receipt = self.stored.receipt(&self.ledgers, false);
        let [captured, reversed] = [captured, reversed].map(|units| {
            let units_at = |index: u32| units.iter().find(|(leg, _)| *leg == index).map(|(_, units)| *units);
            (0..).zip(&receipt.transfers).map(|(index, line)| Some(line.ledger.amount(units_at(index)?))).collect()
        });
        Details { receipt, hold, captured, reversed, reversals, groups: Vec::new(), by: self.by }
    }
}
