//! Verifies stored records, and renders them as receipts.
//!
//! The engine keeps a *record* of every named transaction. A payment adds a [`Note`] to it, which lists its transfers
//! as *steps*. A payment is *doomed* if the client found it impossible, and sent it without operations only to have the
//! rejection recorded.
//!
//! The engine reports the cause of a rejection in terms of the transaction. A receipt translates that into a
//! [`Culprit`], which points into the caller's request.

use std::collections::BTreeMap;

use drachma_protocol::ids::{AccountId, TransferId, TxnId};
use drachma_protocol::model::{
    ChangeFilter, Decision, Flags, NewAccount, Operation, Outcome, PlaceHold, Reason, Record, RecordReply,
    RejectionCause, Transaction, Update,
};
use drachma_protocol::time::Date;
use drachma_protocol::wire::codec::from_slice;

use crate::event::EventSubject;
use crate::note::{Note, NoteStep};
use crate::request::{AccountRef, AccountUpdate, Create, Rule};
use crate::view::{Culprit, Effect, Ledgers, Line, Receipt, ReceiptKind, Title};

/// The reference of the payment that has left this record, as in the change stream.
pub fn reference(record: Record) -> Option<String> {
    VerifiedRecord::from(record).note?.reference
}

/// The title in a record, if the user may see it.
pub fn title(reply: RecordReply) -> Option<Title> {
    let RecordReply::Found(record, _) = reply else { return None };
    let stored = VerifiedRecord::from(*record);
    let forced = stored.forced_accounts();
    let VerifiedRecord { record, note } = stored;
    let (reference, metadata) = note.map(|note| (note.reference, note.metadata)).unwrap_or_default();
    Some(Title { name: record.name, reference, metadata, forced })
}

/// The transfers of a transaction that has no outcome yet, as its receipt will show them. Empty if it has no name.
pub fn preview(transaction: &Transaction, ledgers: &Ledgers) -> Vec<Line> {
    let undecided = Decision { outcome: Outcome::Rejected(Reason::Condition), blame: None, at: Date(0) };
    Record::of(transaction, undecided).map_or_else(Vec::new, |record| VerifiedRecord::from(record).lines(ledgers))
}

/// A record, with its note if that matches the record's operations.
pub struct VerifiedRecord {
    pub(crate) record: Record,
    pub(crate) note: Option<Note>,
}

impl From<Record> for VerifiedRecord {
    fn from(record: Record) -> VerifiedRecord {
        let is_genuine = |note: &Note| {
            let operations = record.operations.iter().map(|(_, operation)| operation);
            let moves =
                operations.filter(|operation| !matches!(operation, Operation::Create(_) | Operation::Update(_)));
            note.operations(&record.name).iter().map(|(_, operation)| operation).eq(moves)
                && note.steps.iter().all(|step| record.ledgers.contains(&step.ledger))
                && !(note.is_doomed && record.decision.outcome == Outcome::Committed)
        };
        VerifiedRecord { note: from_slice(&record.note).ok().filter(is_genuine), record }
    }
}

impl VerifiedRecord {
    /// The numbers of the ledgers that the transaction touches.
    pub fn ledgers(&self) -> &[u32] {
        &self.record.ledgers
    }

    /// The id of the transaction's first posting or hold, if the transaction has this reference. `txn` is its id.
    ///
    /// A search by reference finds one row per transfer, possibly in several groups and pages. It lists the transaction
    /// only at this transfer, so that it appears once.
    pub fn listed_at(&self, txn: TxnId, reference: &str) -> Option<TransferId> {
        let moves = |(_, operation): &&(u32, Operation)| {
            matches!(operation, Operation::Transfer(_) | Operation::Capture(_) | Operation::Hold(_))
        };
        let (index, operation) = self.record.operations.iter().find(moves)?;
        let id = operation.own_id().map_or_else(|| txn.posting_id(*index as usize), |own| own.id);
        (self.note.as_ref()?.reference.as_deref() == Some(reference)).then_some(id)
    }

    pub(crate) fn is_cancelled(&self) -> bool {
        self.record.decision.outcome == Outcome::Rejected(Reason::Cancelled)
    }

    /// The note of a payment that has committed.
    pub(crate) fn committed_note(&self) -> Option<&Note> {
        self.note.as_ref().filter(|_| self.record.decision.outcome == Outcome::Committed)
    }

    /// The held steps, if there is a hold: transfers of zero alone hold nothing.
    pub(crate) fn held_steps(&self) -> Option<&[NoteStep]> {
        let steps = self.committed_note().filter(|note| note.hold.is_some())?.own_steps();
        steps.iter().any(|step| step.amount > 0).then_some(steps)
    }

    /// The steps that can be reversed, each with its index.
    pub(crate) fn reversible_steps(&self) -> impl Iterator<Item = (u32, &NoteStep)> {
        let note = self.committed_note().filter(|note| !matches!(note.kind, ReceiptKind::Reversal(_)));
        (0..).zip(note.into_iter().flat_map(|note| &note.steps)).filter(|(_, step)| step.is_posted())
    }

    pub(crate) fn creations(&self) -> impl Iterator<Item = &NewAccount> {
        self.record
            .operations
            .iter()
            .filter_map(|(_, operation)| if let Operation::Create(new) = operation { Some(new) } else { None })
    }

    pub(crate) fn updates(&self) -> impl Iterator<Item = &Update> {
        self.record.operations.iter().filter_map(|(_, operation)| match operation {
            Operation::Update(update) => Some(update),
            _ => None,
        })
    }

    /// The updates from the request's `update` list, without those that only force a transfer or close a period.
    fn changes(&self) -> impl Iterator<Item = &Update> {
        self.updates().filter(|update| !update.only_forces() && !update.account.is_definition())
    }

    fn forced_accounts(&self) -> Vec<AccountId> {
        self.updates().filter(|update| update.forced).map(|update| update.account).collect()
    }

    /// The index of a sweep's step, if the payment was rejected because the balance fell after the client had read it.
    /// Only the records of version 0.4.0 and earlier have such a rejection.
    fn failed_sweep(&self) -> Option<usize> {
        let Decision {
            outcome: Outcome::Rejected(Reason::Condition),
            blame: Some(RejectionCause::Condition(index)),
            ..
        } = self.record.decision
        else {
            return None;
        };
        let note = self.note.as_ref().filter(|note| !note.is_doomed)?;
        // Unless the payment is doomed, `culprit` is the index of the first condition that guards a sweep.
        let first_guard = note.culprit?;
        let step = note.own_steps().get(index.checked_sub(first_guard)? as usize)?;
        Some(step.leg as usize)
    }

    /// The transfers and creations that its receipt shows.
    pub(crate) fn subjects(&self) -> impl Iterator<Item = EventSubject> {
        let steps = self.note.iter().flat_map(|note| &note.steps);
        let operations = self.record.operations.iter().filter_map(|(_, operation)| match operation {
            Operation::Transfer(transfer) | Operation::Hold(PlaceHold { transfer, .. }) => Some(EventSubject {
                ledger: transfer.ledger,
                accounts: [transfer.debit, transfer.credit],
                code: transfer.code,
            }),
            Operation::Create(new) => Some(EventSubject { ledger: new.ledger, accounts: [new.id; 2], code: new.code }),
            _ => None,
        });
        steps
            .map(|step| EventSubject { ledger: step.ledger, accounts: [step.from.id, step.to.id], code: step.code })
            .chain(operations)
    }

    /// Whether a filter selects what its receipt shows. The rows lack transfers of zero, and all transfers of a doomed
    /// payment.
    pub(crate) fn matches(&self, filter: &ChangeFilter) -> bool {
        self.record.ledgers.iter().any(|ledger| filter.has(Some(*ledger), &[], None))
            || self.subjects().any(|subject| filter.has(Some(subject.ledger), &subject.accounts, Some(subject.code)))
    }

    /// Returns a function that maps account ids to the names in the record's labels. Each label is hashed only once.
    fn names(&self) -> impl Fn(AccountId) -> AccountRef {
        let labels = self.record.labels.iter().flat_map(|label| label.accounts().map(move |id| (id, label)));
        let labels: BTreeMap<_, _> = labels.into_iter().collect();
        move |id| AccountRef::of(id, labels.get(&id).copied())
    }

    /// Renders the receipt. A ledger of [`VerifiedRecord::ledgers`] that is missing from `ledgers` appears as
    /// undefined.
    pub fn receipt(self, ledgers: &Ledgers, replayed: bool) -> Receipt {
        let decision = self.record.decision;
        // The caller never asked for the condition that guards a sweep, so its failure is reported as insufficient
        // funds.
        let outcome = self.failed_sweep().map_or(decision.outcome, |_| Outcome::Rejected(Reason::ExceedsCredits));
        let bare = Receipt {
            transfers: self.lines(ledgers),
            created: self.created_accounts(ledgers),
            updated: self.account_updates(ledgers),
            culprit: self.culprit(),
            name: self.record.name,
            outcome,
            at: decision.at,
            replayed,
            kind: ReceiptKind::Other,
            hold: None,
            reference: None,
            metadata: Default::default(),
            effective_at: None,
        };
        match self.note {
            Some(Note { kind, hold, reference, metadata, effective_at, .. }) => {
                Receipt { kind, hold, reference, metadata, effective_at, ..bare }
            }
            None => bare,
        }
    }

    fn created_accounts(&self, ledgers: &Ledgers) -> Vec<Create> {
        let name_of = self.names();
        let create = |new: &NewAccount| Create {
            ledger: (&ledgers.by_number(new.ledger)).into(),
            account: name_of(new.id),
            rule: Rule::of(new.flags),
            code: new.code,
            history: new.flags.has(Flags::HISTORY),
        };
        self.creations().map(create).collect()
    }

    fn account_updates(&self, ledgers: &Ledgers) -> Vec<AccountUpdate> {
        // Finding the names hashes every label, so skip it if there is no update.
        if self.changes().next().is_none() {
            return Vec::new();
        }
        let name_of = self.names();
        let update = |raw: &Update| {
            let ledger = ledgers.by_number(raw.ledger);
            let frozen = raw.frozen;
            let overdraft_limit = raw.overdraft_limit.map(|units| ledger.amount(units));
            AccountUpdate { frozen, overdraft_limit, ..AccountUpdate::new((&ledger).into(), name_of(raw.account)) }
        };
        self.changes().map(update).collect()
    }

    pub(crate) fn lines(&self, ledgers: &Ledgers) -> Vec<Line> {
        let forced = self.forced_accounts();
        let line = |effect, ledger, (payer, from, to): (AccountId, _, _), amount, code| {
            let ledger = ledgers.by_number(ledger);
            let forced = effect != Effect::Released && forced.contains(&payer);
            Line { amount: ledger.amount(amount), ledger, from, to, code, effect, forced, fallback: false }
        };
        if let Some(note) = &self.note {
            let names = |step: &NoteStep| (step.from.id, step.from.name.clone(), step.to.name.clone());
            let step_line = |step: &NoteStep| Line {
                fallback: step.source > 0,
                ..line(step.effect, step.ledger, names(step), step.amount, step.code)
            };
            return note.steps.iter().map(step_line).collect();
        }
        // Without a valid note, the lines come from the operations themselves.
        let name_of = self.names();
        let operation_line = |(_, operation): &(u32, Operation)| {
            let (effect, moved) = match operation {
                Operation::Transfer(transfer) => (Effect::Posted, transfer),
                Operation::Hold(PlaceHold { transfer, .. }) => (Effect::Held, transfer),
                _ => return None,
            };
            Some(line(
                effect,
                moved.ledger,
                (moved.debit, name_of(moved.debit), name_of(moved.credit)),
                moved.amount,
                moved.code,
            ))
        };
        self.record.operations.iter().filter_map(operation_line).collect()
    }

    /// Finds the part of the request that has caused a rejection. The engine only names an account, a condition or an
    /// operation.
    fn culprit(&self) -> Culprit {
        let Outcome::Rejected(reason) = self.record.decision.outcome else { return Culprit::default() };
        let cause = self.record.decision.blame;
        let name_of = self.names();
        let account = if let Some(RejectionCause::Account(id)) = cause { Some(id) } else { None };
        let without_field = Culprit { account: account.map(&name_of), ..Culprit::default() };
        let Some(note) = &self.note else { return without_field };
        let pointer = |list: &str, index: usize| Some(format!("/{list}/{index}"));
        let creation = |index: usize| {
            let account = self.creations().nth(index).map(|new| name_of(new.id));
            Culprit { field: pointer("create", index), transfer: None, account }
        };
        let update = |id: AccountId| {
            let index = self.changes().position(|change| change.account == id)?;
            Some(Culprit { field: pointer("update", index), transfer: None, account: Some(name_of(id)) })
        };

        // Find the step at fault, or return early if the cause is not a transfer. The transaction's operations are its
        // creations, its transfers, its writes and its updates, in this order.
        let failed_sweep = self.failed_sweep();
        let step_of_operation: Vec<usize> =
            note.operations(&self.record.name).into_iter().map(|(step, _)| step).collect();
        let step = match cause {
            _ if note.is_doomed => note.culprit.map(|step| step as usize),
            _ if failed_sweep.is_some() => failed_sweep,
            None => None,
            Some(RejectionCause::Condition(index)) => {
                return Culprit { field: pointer("conditions", index as usize), ..without_field };
            }
            Some(RejectionCause::Operation(index)) => match (index as usize).checked_sub(self.creations().count()) {
                None => return creation(index as usize),
                Some(index) if index < step_of_operation.len() => Some(step_of_operation[index]),
                // The record stores updates but not writes. An operation that it lacks is a write of the request if it
                // precedes the updates, and a write of account metadata if it follows them.
                Some(own) => match self.record.operations.iter().rfind(|(before, _)| *before <= index) {
                    Some((found, Operation::Update(change))) if *found == index => {
                        return update(change.account).unwrap_or(without_field);
                    }
                    Some((_, Operation::Update(_))) => {
                        return Culprit { field: Some("/update".to_owned()), ..without_field };
                    }
                    _ => return Culprit { field: pointer("writes", own - step_of_operation.len()), ..without_field },
                },
            },
            Some(RejectionCause::Account(id)) => {
                let is_at_fault = |step: &NoteStep| match reason {
                    Reason::ExceedsCredits => step.from.id == id,
                    Reason::ExceedsDebits => step.to.id == id,
                    Reason::ExistsDifferent | Reason::AccountsLimit | Reason::NoFloor => false,
                    _ => step.from.id == id || step.to.id == id,
                };
                // Ending a hold never exceeds a limit, so the other transfers come first.
                let uses_funds =
                    |index: &usize| !matches!(note.steps[*index].effect, Effect::Captured | Effect::Released);
                // Every freeze rejects a debit, but only some reject a credit.
                let may_pass = |index: &usize| reason == Reason::Frozen && note.steps[*index].from.id != id;
                let steps = step_of_operation.iter().copied().filter(|index| is_at_fault(&note.steps[*index]));
                let step = steps.min_by_key(|index| (!uses_funds(index), may_pass(index)));
                match (step, self.creations().position(|new| new.id == id), update(id)) {
                    (None, Some(index), _) if reason != Reason::NoFloor => return creation(index),
                    (None, _, Some(culprit)) => return culprit,
                    _ => step,
                }
            }
        };

        // The request lists its own steps under `transfers`, and the derived ones under `amounts`.
        let Some((index, step)) = step.and_then(|index| Some((index, note.steps.get(index)?))) else {
            return without_field;
        };
        let field = match note.transfer_of(index) {
            Some(own) => pointer("transfers", own),
            None => pointer("amounts", index).filter(|_| step.effect != Effect::Released),
        };
        // The engine names no account for a source that the client has found unusable, or for a failed sweep.
        let blames_source = failed_sweep.is_some() || (note.is_doomed && !step.is_derived());
        let party = [&step.from, &step.to].into_iter().find(|party| blames_source || Some(party.id) == account);
        Culprit { field, transfer: Some(index), account: party.map(|party| party.name.clone()) }
    }
}
