//! Turns a payment into a transaction, and decides whether a stored record belongs to it. No I/O.
//!
//! A [`PaymentPlan`] has everything that follows from the request and from facts that never change. [`PlanInputs`] are
//! the rest: available amounts, and earlier reversals. They may be out of date when the transaction arrives, and that
//! is safe. A split that has gone stale fails a guard. A reversal that has missed another one finds its
//! slot taken.
//!
//! A *step* is one transfer in the payment's note. *Derived* steps capture, release or reverse the transfers of an
//! earlier payment. A *draw* is a transfer whose amounts depend on balances. A *slot* is the number from which the id
//! of a hold or reversal is derived.

use std::collections::{BTreeMap, BTreeSet};

use drachma_protocol::ids::AccountId;
use drachma_protocol::model::{
    Account, BalanceCondition, Condition, HeldCondition, Label, Naming, NewAccount, OPERATIONS_LIMIT, Operation,
    Reason, Transaction, TxnName, WITHHELD_DIGEST,
};
use drachma_protocol::planted::planted;
use drachma_protocol::time::Date;
use drachma_protocol::wire::codec::{Encode, encode_array_len, to_vec_with_capacity};

use crate::amount::Amount;
use crate::error::{Code, Error};
use crate::note::{Fields, NOT_HELD, Note, NoteStep, Party, hold_seconds, sha256};
use crate::request::{
    Action, Amounts, Bound, Check, Hold, LEGS_LIMIT, METADATA_ENTRIES_LIMIT, METADATA_LIMIT, Measure, Payment,
    Quantity, REFERENCE_LIMIT, Write,
};
use crate::slots::{REVERSALS_LIMIT, ReversalSlots, refund_proof};
use crate::sources::{Demand, Draw, Splitter};
use crate::stored::VerifiedRecord;
use crate::update;
use crate::view::{Effect, Ledgers, ReceiptKind};

/// Enough for the note, or the encoded request, of a payment with a reference and some metadata.
const TYPICAL_NOTE_BYTES: usize = 256;

/// The state on which a plan depends.
pub(crate) struct PlanInputs {
    /// Those of [`PaymentPlan::sources`] that exist.
    pub(crate) sources: BTreeMap<AccountId, Account>,
    /// For a reversal: the slots of each derived step.
    pub(crate) slots: Vec<ReversalSlots>,
    /// The number of earlier attempts that have lost a race.
    pub(crate) round: u32,
    /// The slot of its holds: 0 at first, and a random one after each such attempt.
    pub(crate) slot: u32,
    /// Whether conditions on held amounts are sent as conditions on pending debits. The digest always covers the held
    /// amounts, so that older records still match.
    pub(crate) bounds_pending_debits: bool,
}

/// Why the client has found a payment impossible.
#[derive(Clone, Copy)]
pub(crate) struct ClientRejection {
    pub(crate) reason: Reason,
    /// The index of the step that is to blame, if a single one is.
    pub(crate) step: Option<usize>,
}

/// A valid request in smallest units.
pub(crate) struct PaymentPlan {
    name: TxnName,
    // The amounts that depend on the state are 0 here.
    note: Note,
    // The keys of the note's metadata that come from the earlier payment.
    inherited_keys: Vec<String>,
    // In the order in which they are split.
    draws: Vec<Draw>,
    is_full_reversal: bool,
    is_forced: bool,
    slots: Vec<ReversalSlots>,
    creations: Vec<NewAccount>,
    labels: Vec<Label>,
    conditions: Vec<Condition>,
    writes: Vec<Operation>,
    // The `Update`s, and the writes of accounts' metadata.
    updates: Vec<Operation>,
    ledgers: Vec<u32>,
    rejection: Option<ClientRejection>,
}

pub(crate) fn invalid(field: impl std::fmt::Display, detail: impl Into<String>) -> Error {
    Error::refused(Code::Invalid, detail).at(field)
}

/// Checks what can be checked without the cluster.
pub(crate) fn check(name: &TxnName, payment: &Payment) -> Result<(), Error> {
    let Payment {
        action, transfers, create, update, hold, conditions, writes, reference, metadata, effective_at, ..
    } = payment;
    let lists = [
        ("transfers", transfers.len()),
        ("create", create.len()),
        ("update", update.len()),
        ("conditions", conditions.len()),
        ("writes", writes.len()),
    ];
    if let Some((list, count)) = lists.into_iter().find(|(_, count)| *count > LEGS_LIMIT) {
        return Err(invalid(format_args!("/{list}"), format!("at most {LEGS_LIMIT} are allowed, not {count}")));
    }
    if payment.source_count() > LEGS_LIMIT {
        let detail =
            format!("all transfers together have at most {LEGS_LIMIT} sources, not {}", payment.source_count());
        return Err(invalid("/transfers", detail));
    }
    if *action == Action::Pay && transfers.is_empty() && create.is_empty() && update.is_empty() && writes.is_empty() {
        return Err(invalid(
            "/transfers",
            "a transaction needs a transfer, an account to create or update, or a write",
        ));
    }
    if hold.is_some() && transfers.is_empty() {
        return Err(invalid("/hold", "a hold needs transfers to reserve"));
    }
    if *hold == Some(Hold::Seconds(0)) {
        return Err(invalid("/hold/seconds", "a hold lasts at least 1 second"));
    }
    if let Some(index) = conditions.iter().position(|check| matches!(check, Check::Committed(other) if other == name)) {
        return Err(invalid(format_args!("/conditions/{index}"), "a transaction cannot depend on its own name"));
    }
    reference.as_deref().map_or(Ok(()), check_reference).map_err(|error| error.at("/reference"))?;
    check_metadata(metadata, "in all")?;
    if effective_at.is_some_and(|date| date.in_utc() == Date(0)) {
        return Err(invalid("/effective_at", "an effective date must be after 1970-01-01T00:00:00Z"));
    }
    if effective_at.is_some() && only_holds_or_releases(payment) {
        return Err(invalid(
            "/effective_at",
            "holds and releases post nothing; give the effective date to the capture",
        ));
    }
    update::check(payment)
}

fn only_holds_or_releases(payment: &Payment) -> bool {
    match payment.action {
        Action::Pay => payment.hold.is_some(),
        Action::Release { .. } => payment.hold.is_some() || payment.transfers.is_empty(),
        Action::Capture { .. } | Action::Reverse { .. } => false,
    }
}

/// Checks the size of metadata. `scope` ends the refusal, and says what was counted.
fn check_metadata(metadata: &BTreeMap<String, String>, scope: &str) -> Result<(), Error> {
    let bytes: usize = metadata.iter().map(|(key, value)| key.len() + value.len()).sum();
    if bytes > METADATA_LIMIT || metadata.len() > METADATA_ENTRIES_LIMIT {
        let limit =
            format!("metadata has at most {METADATA_ENTRIES_LIMIT} entries with {METADATA_LIMIT} bytes {scope}");
        return Err(invalid("/metadata", limit));
    }
    Ok(())
}

/// Checks the length of a reference.
///
/// # Errors
/// [`Code::Invalid`] unless it has 1 to [`REFERENCE_LIMIT`] bytes.
pub fn check_reference(reference: &str) -> Result<(), Error> {
    match reference.len() {
        1..=REFERENCE_LIMIT => Ok(()),
        length => {
            Err(Error::refused(Code::Invalid, format!("a reference has 1 to {REFERENCE_LIMIT} bytes, not {length}")))
        }
    }
}

fn bad_amount(field: String) -> impl FnOnce(String) -> Error {
    move |detail| Error::refused(Code::InvalidAmount, detail).at(field)
}

impl PaymentPlan {
    /// Plans a payment that has passed [`check`]. `original` is the record that its action refers to, and `ledgers` has
    /// the ledgers of both.
    pub(crate) fn new(
        name: &TxnName,
        payment: &Payment,
        ledgers: &Ledgers,
        original: Option<&VerifiedRecord>,
    ) -> Result<PaymentPlan, Error> {
        let (kind, amounts) = match &payment.action {
            Action::Pay => (ReceiptKind::Payment, None),
            Action::Capture { of, amounts } => (ReceiptKind::Capture(of.clone()), amounts.each()),
            Action::Release { of } => (ReceiptKind::Release(of.clone()), None),
            Action::Reverse { of, amounts } => (ReceiptKind::Reversal(of.clone()), amounts.each()),
        };
        let note = Note {
            digest: [0; 32],
            kind,
            steps: Vec::with_capacity(payment.transfers.len()),
            hold: payment.hold,
            reference: payment.reference.clone(),
            metadata: payment.metadata.clone(),
            effective_at: payment.effective_date(),
            is_doomed: false,
            culprit: None,
        };
        let mut plan = PaymentPlan {
            name: name.clone(),
            note,
            inherited_keys: Vec::new(),
            draws: Vec::new(),
            is_full_reversal: matches!(payment.action, Action::Reverse { amounts: Amounts::Full, .. }),
            is_forced: payment.force,
            slots: Vec::new(),
            creations: Vec::new(),
            labels: Vec::new(),
            conditions: Vec::new(),
            writes: payment.writes.iter().cloned().map(write).collect(),
            updates: Vec::new(),
            ledgers: ledgers.0.iter().map(|ledger| ledger.number).collect(),
            rejection: None,
        };
        plan.ledgers.sort_unstable();
        plan.ledgers.dedup();
        if let Some(original) = original {
            plan.inherit_texts(original);
            plan.add_derived_steps(original, amounts, ledgers)?;
        }
        plan.add_transfers(payment, ledgers)?;
        plan.add_accounts(payment, ledgers)?;
        plan.updates = update::operations(payment, &plan.note.steps, ledgers)?;
        plan.note.digest = plan.digest(payment, amounts);
        // With this condition, no consistent snapshot of the history contains this transaction without the earlier one.
        plan.conditions.extend(payment.action.of().cloned().map(Condition::Committed));
        Ok(plan)
    }

    /// Takes over the earlier payment's reference and metadata, so that one search finds both payments. The request's
    /// own texts take precedence.
    fn inherit_texts(&mut self, original: &VerifiedRecord) {
        let Some(earlier) = &original.note else { return };
        if self.note.reference.is_none() {
            self.note.reference.clone_from(&earlier.reference);
        }
        for (key, value) in &earlier.metadata {
            if !self.note.metadata.contains_key(key) {
                self.note.metadata.insert(key.clone(), value.clone());
                self.inherited_keys.push(key.clone());
            }
        }
    }

    /// The refusal of metadata that is too large together with the inherited pairs, if it is.
    pub(crate) fn metadata_refusal(&self) -> Option<Error> {
        if self.inherited_keys.is_empty() {
            return None;
        }
        check_metadata(&self.note.metadata, "together with that of the earlier transaction; send fewer pairs").err()
    }

    /// Adds the steps of a capture, release or reversal.
    fn add_derived_steps(
        &mut self,
        original: &VerifiedRecord,
        amounts: Option<&[Amount]>,
        ledgers: &Ledgers,
    ) -> Result<(), Error> {
        let effect = self.note.kind.derived_effect().expect("only payments have no original");
        let of = &original.record.name;
        let (steps, reason) = if effect == Effect::Reversed {
            self.slots = original.reversible_steps().map(|(leg, step)| ReversalSlots::new(of, leg, step)).collect();
            let back = |(leg, step): (u32, &NoteStep)| NoteStep {
                effect,
                from: step.to.clone(),
                to: step.from.clone(),
                amount: 0,
                leg,
                slot: 0,
                source: 0,
                ..*step
            };
            (original.reversible_steps().map(back).collect(), Reason::NotReversible)
        } else {
            let end = |step: &NoteStep| NoteStep {
                effect,
                slot: if step.amount > 0 { step.slot } else { NOT_HELD },
                source: 0,
                ..step.clone()
            };
            (original.held_steps().unwrap_or_default().iter().map(end).collect(), Reason::NotAHold)
        };
        self.note.steps = steps;
        let count = self.note.steps.len();
        if count == 0 {
            self.rejection = Some(ClientRejection { reason, step: None });
            return Ok(());
        }
        let Some(amounts) = amounts else { return Ok(()) };
        if amounts.len() != count {
            let which = if effect == Effect::Reversed { "posted" } else { "held" };
            let detail = format!("give one amount for each {which} transfer of {of}: {count}, not {}", amounts.len());
            return Err(invalid("/amounts", detail));
        }
        for (index, (step, amount)) in self.note.steps.iter_mut().zip(amounts).enumerate() {
            let scale = ledgers.by_number(step.ledger).scale;
            step.amount = amount.units(scale).map_err(bad_amount(format!("/amounts/{index}")))?;
            if step.slot == NOT_HELD && step.amount > 0 {
                self.rejection
                    .get_or_insert(ClientRejection { reason: Reason::ExceedsPendingAmount, step: Some(index) });
            }
        }
        Ok(())
    }

    fn add_transfers(&mut self, payment: &Payment, ledgers: &Ledgers) -> Result<(), Error> {
        let effect = if payment.hold.is_some() { Effect::Held } else { Effect::Posted };
        for (index, transfer) in payment.transfers.iter().enumerate() {
            let bad = |detail| bad_amount(format!("/transfers/{index}/amount"))(detail);
            let (ledger, scale) = ledgers.number_and_scale(&transfer.ledger);
            let demand = match transfer.amount {
                Quantity::Exactly(amount) => Demand::Exactly(amount.units(scale).map_err(bad)?),
                Quantity::UpTo(limit) => {
                    Demand::UpTo(limit.units(scale).map_err(bad_amount(format!("/transfers/{index}/up_to")))?)
                }
                Quantity::Sweep => Demand::Everything,
            };
            let fixed = match demand {
                Demand::Exactly(amount) if transfer.fallbacks.is_empty() => Some(amount),
                _ => None,
            };
            let first = self.note.steps.len();
            for (source, from) in (0..).zip(transfer.sources()) {
                self.note.steps.push(NoteStep {
                    effect,
                    ledger,
                    from: Party::new(from.clone(), ledger),
                    to: Party::new(transfer.to.clone(), ledger),
                    amount: fixed.unwrap_or(0),
                    code: transfer.code,
                    leg: self.note.steps.len() as u32,
                    slot: 0,
                    source,
                });
            }
            if fixed.is_none() {
                self.add_draw(Draw { transfer: index, steps: first..self.note.steps.len(), demand })?;
            }
        }
        // A draw that accepts less takes what the exact amounts leave, and a sweep what all others do.
        self.draws.sort_by_key(|draw| match draw.demand {
            Demand::Exactly(_) => 0,
            Demand::UpTo(_) => 1,
            Demand::Everything => 2,
        });
        Ok(())
    }

    fn add_draw(&mut self, draw: Draw) -> Result<(), Error> {
        let steps = &self.note.steps;
        let sweeps = |draw: &Draw, account| {
            draw.demand == Demand::Everything && steps[draw.steps.clone()].iter().any(|step| step.from.id == account)
        };
        for index in draw.steps.clone() {
            let NoteStep { from, to, .. } = &steps[index];
            if steps[draw.steps.start..index].iter().any(|earlier| earlier.from.id == from.id) {
                return Err(invalid(draw.pointer(index), format!("{} is named twice as a source", from.name)));
            }
            if from.id == to.id && !draw.is_plain_sweep() {
                return Err(invalid(draw.pointer(index), format!("{} cannot pay itself", from.name)));
            }
            if draw.demand == Demand::Everything && self.draws.iter().any(|other| sweeps(other, from.id)) {
                let detail = format!("only one transfer from {} can be a sweep", from.name);
                return Err(bad_amount(format!("/transfers/{}/amount", draw.transfer))(detail));
            }
        }
        self.draws.push(draw);
        Ok(())
    }

    /// The draw to which a step belongs, if any.
    fn draw_of(&self, step: usize) -> Option<&Draw> {
        self.draws.iter().find(|draw| draw.steps.contains(&step))
    }

    /// Adds creations and conditions.
    fn add_accounts(&mut self, payment: &Payment, ledgers: &Ledgers) -> Result<(), Error> {
        let mut labels = BTreeSet::new();
        for (index, create) in payment.create.iter().enumerate() {
            let new = create.in_ledger(ledgers.number(&create.ledger));
            if self.creations.iter().any(|other| other.id == new.id) {
                return Err(invalid(format_args!("/create/{index}"), format!("{} is created twice", create.account)));
            }
            self.creations.push(new);
            labels.extend(create.account.label(new.ledger));
        }
        for (index, check) in payment.conditions.iter().enumerate() {
            self.conditions.push(condition(check, ledgers).map_err(bad_amount(format!("/conditions/{index}")))?);
            // So that a rejection can name the account.
            labels.extend(check.bound().and_then(|bound| bound.account.label(ledgers.number(&bound.ledger))));
        }
        labels.extend(payment.update.iter().filter_map(|update| update.account.label(ledgers.number(&update.ledger))));
        self.labels = labels.into_iter().collect::<Vec<_>>();
        Ok(())
    }

    /// The SHA-256 of the request, with numbers instead of names, so that all spellings of it are the same.
    fn digest(&self, payment: &Payment, amounts: Option<&[Amount]>) -> [u8; 32] {
        let tag = self.note.kind.tag();
        let of = self.note.kind.earlier();
        let amounts: Option<Vec<(u128, u8)>> =
            amounts.map(|amounts| amounts.iter().map(|amount| amount.normalized()).collect());
        let hold = hold_seconds(payment.hold);
        let PaymentPlan { creations, conditions, writes, .. } = self;
        let rest = [
            &tag as &dyn Encode,
            &of,
            &amounts,
            creations,
            &hold,
            conditions,
            writes,
            &payment.reference,
            &payment.metadata,
            &payment.effective_date(),
        ];
        let mut bytes = Vec::with_capacity(TYPICAL_NOTE_BYTES);
        // Updates count only if there are any, so that stored digests stay the same.
        let updates = self.has_updates().then_some(&self.updates);
        encode_array_len(&mut bytes, 1 + rest.len() + usize::from(updates.is_some()));
        encode_array_len(&mut bytes, self.note.own_steps().len());
        for step in self.note.own_steps() {
            let draw = self.draw_of(step.leg as usize);
            let amount = draw.map_or(Some(step.amount), |draw| draw.demand.limit());
            let is_exact = draw.is_none_or(|draw| matches!(draw.demand, Demand::Exactly(_)));
            let fields: [&dyn Encode; 7] =
                [&step.ledger, &step.from.id, &step.to.id, &amount, &step.code, &step.source, &is_exact];
            let count = if draw.is_none_or(Draw::is_plain_sweep) { 5 } else { 7 };
            Fields(&fields[..count]).encode(&mut bytes);
        }
        for field in &rest {
            field.encode(&mut bytes);
        }
        if let Some(updates) = updates {
            updates.encode(&mut bytes);
        }
        sha256(&bytes)
    }

    pub(crate) fn request_digest(&self) -> [u8; 32] {
        self.note.digest
    }

    /// Whether it reverses all that is left, so that its amounts depend on the slots.
    pub(crate) fn is_full_reversal(&self) -> bool {
        self.is_full_reversal
    }

    /// Whether it updates an account or forces a transfer.
    pub(crate) fn has_updates(&self) -> bool {
        !self.updates.is_empty()
    }

    /// The accounts whose available amounts it needs, each once.
    pub(crate) fn sources(&self) -> Vec<AccountId> {
        let steps = self.draws.iter().flat_map(|draw| &self.note.steps[draw.steps.clone()]);
        let mut seen = BTreeSet::new();
        steps.map(|step| step.from.id).filter(|account| seen.insert(*account)).collect()
    }

    pub(crate) fn has_draws(&self) -> bool {
        !self.draws.is_empty()
    }

    /// Whether these accounts cannot pay an exact amount from several sources.
    pub(crate) fn is_short_of_funds(&self, sources: &BTreeMap<AccountId, Account>) -> bool {
        let mut steps = self.note.steps.clone();
        let mut splitter = Splitter::new(sources, &self.creations, 0);
        self.draws.iter().all(|draw| splitter.split(draw, &mut steps).is_ok()) && splitter.is_short
    }

    /// The inputs before anything is read.
    pub(crate) fn initial_inputs(&self) -> PlanInputs {
        let slots = self.slots.clone();
        PlanInputs { sources: BTreeMap::new(), slots, round: 0, slot: 0, bounds_pending_debits: false }
    }

    /// The transaction to send, and its note.
    pub(crate) fn transaction(&self, inputs: &PlanInputs) -> Result<(Transaction, Note), Error> {
        let mut note = self.note.clone();
        for step in note.steps.iter_mut().filter(|step| step.effect == Effect::Held) {
            step.slot = inputs.slot;
        }
        let rejection = self.rejection.or(self.resolve_reversals(&mut note.steps, inputs));
        let mut splitter = Splitter::new(&inputs.sources, &self.creations, inputs.round);
        for draw in &self.draws {
            splitter.split(draw, &mut note.steps)?;
        }

        // An impossible payment is still sent, so that its name gets a permanent outcome.
        let mut transaction = Transaction::default();
        let mut guards = 0;
        if let Some(ClientRejection { reason, step }) = rejection.or(splitter.rejection) {
            note.is_doomed = true;
            note.culprit = step.map(|step| step as u32);
            transaction.conditions.push(Condition::Never(reason));
        } else {
            let moves = note.operations(&self.name).into_iter().map(|(_, operation)| operation);
            let creations = self.creations.iter().copied().map(Operation::Create);
            let rest = self.writes.iter().chain(&self.updates).cloned();
            transaction.operations = creations.chain(moves).chain(rest).collect();
            let to_send = |condition: &Condition| match condition.on_pending_debits() {
                Some((_, exact)) if inputs.bounds_pending_debits => exact,
                _ => condition.clone(),
            };
            transaction.conditions = self.conditions.iter().map(to_send).collect();
            transaction.labels = self.labels.clone();
            guards = splitter.guards.len() as u16;
            transaction.conditions.extend(splitter.guards);
        }
        if transaction.conditions.len() + transaction.operations.len() > OPERATIONS_LIMIT {
            let detail = format!("a transaction has at most {OPERATIONS_LIMIT} parts in all; split it");
            return Err(Error::refused(Code::Invalid, detail));
        }
        let refund = refund_proof(&inputs.slots, &transaction.operations);
        let encoded = to_vec_with_capacity(&note, TYPICAL_NOTE_BYTES);
        let naming =
            Naming { name: self.name.clone(), ledgers: self.ledgers.clone(), note: encoded.into(), refund, guards };
        let transaction = transaction.named(naming);
        match transaction.validation_error() {
            Some(fault) => Err(Error::refused(Code::Invalid, format!("a transaction needs {fault}"))),
            None => Ok((transaction, note)),
        }
    }

    /// Gives each step of a reversal its slot and amount.
    fn resolve_reversals(&self, steps: &mut [NoteStep], inputs: &PlanInputs) -> Option<ClientRejection> {
        let slots = &inputs.slots;
        let mut rejection = None;
        for (index, (step, slots)) in steps.iter_mut().zip(slots).enumerate() {
            let is_uncapped = planted!(Bug::ChargebackUncapped => self.has_updates() && inputs.round > 0, else false);
            let left = if is_uncapped { slots.cap } else { slots.cap.saturating_sub(slots.reversed) };
            step.slot = slots.next;
            step.amount = if self.is_full_reversal { left } else { step.amount };
            if step.amount > left {
                rejection.get_or_insert(ClientRejection { reason: Reason::ExceedsReversible, step: Some(index) });
            } else if (1..left).contains(&step.amount) && !self.is_forced && slots.count >= REVERSALS_LIMIT {
                rejection.get_or_insert(ClientRejection { reason: Reason::TooLarge, step: Some(index) });
            }
        }
        // A second full refund must not look like a success.
        let is_spent = slots.iter().all(|leg| leg.reversed >= leg.cap) && slots.iter().any(|leg| leg.cap > 0);
        let nothing_left = ClientRejection { reason: Reason::ExceedsReversible, step: None };
        rejection.or((self.is_full_reversal && is_spent).then_some(nothing_left))
    }

    /// Whether only the digest, which was withheld, could tell a record from that of this request.
    pub(crate) fn needs_digest_of(&self, stored: &VerifiedRecord) -> bool {
        let Some(note) = stored.note.as_ref().filter(|note| note.digest == WITHHELD_DIGEST) else { return false };
        let note = Some(Note { digest: self.note.digest, ..note.clone() });
        self.is_answered_by(&VerifiedRecord { record: stored.record.clone(), note })
    }

    /// Whether a record is that of this request, although an amount that depends on the state may differ. The
    /// digest alone proves nothing, because any client can put it into a note.
    pub(crate) fn is_answered_by(&self, stored: &VerifiedRecord) -> bool {
        let Some(other) = &stored.note else { return false };
        let is_same = |(index, (own, recorded)): (usize, (&NoteStep, &NoteStep))| {
            let is_drawn = planted!(Bug::SweepReplayConflicts => false, else self.draw_of(index).is_some());
            let may_differ = is_drawn || (self.is_full_reversal && own.is_derived());
            let identity = |step: &NoteStep| {
                (step.effect, step.ledger, step.from.id, step.to.id, step.code, step.leg, step.source)
            };
            identity(own) == identity(recorded) && (may_differ || own.amount == recorded.amount)
        };
        let own = &self.note;
        let updates = self.updates.iter().filter_map(|operation| match operation {
            Operation::Update(update) => Some(update),
            _ => None,
        });
        let has_updates = planted!(Bug::ForgedUpdateReplayed => true, else stored.updates().eq(updates));
        // A record of version 0.3.0 has only the metadata of its request.
        let requested = own.metadata.iter().filter(|(key, _)| !self.inherited_keys.contains(key));
        let has_metadata = own.metadata == other.metadata || requested.eq(&other.metadata);
        (own.digest, &own.kind, own.hold, &own.reference, own.effective_at)
            == (other.digest, &other.kind, other.hold, &other.reference, other.effective_at)
            && has_metadata
            && own.steps.len() == other.steps.len()
            && own.steps.iter().zip(&other.steps).enumerate().all(is_same)
            && self.draws.iter().all(|draw| draw.allows(&other.steps))
            && (other.is_doomed || (stored.creations().eq(&self.creations) && has_updates))
    }
}

fn write(write: Write) -> Operation {
    match write {
        Write::Put(put) => Operation::Put(put),
        Write::Delete(key) => Operation::Delete(key),
        Write::Append(put) => Operation::Append(put),
        Write::Add(add) => Operation::Add(add),
    }
}

fn condition(check: &Check, ledgers: &Ledgers) -> Result<Condition, String> {
    let (Bound { ledger, account, measure, amount }, is_least) = match check {
        Check::AtLeast(bound) => (bound, true),
        Check::AtMost(bound) => (bound, false),
        Check::Is(is) => return Ok(Condition::Is(is.clone())),
        Check::IsNot(is) => return Ok(Condition::IsNot(is.clone())),
        Check::Revision(required) => return Ok(Condition::Revision(required.clone())),
        Check::Committed(name) => return Ok(Condition::Committed(name.clone())),
    };
    let (ledger, scale) = ledgers.number_and_scale(ledger);
    let is = BalanceCondition { account: account.id(ledger), balance: amount.signed_units(scale)? };
    let held = HeldCondition { account: is.account, amount: is.balance.magnitude };
    Ok(match (measure, is_least) {
        (Measure::Balance, true) => Condition::AtLeast(is),
        (Measure::Balance, false) => Condition::AtMost(is),
        (Measure::Available, true) => Condition::AvailableAtLeast(is),
        (Measure::Available, false) => Condition::AvailableAtMost(is),
        (Measure::Held, _) if amount.is_negative() => return Err("a held amount is never negative".to_owned()),
        (Measure::Held, true) => Condition::HeldAtLeast(held),
        (Measure::Held, false) => Condition::HeldAtMost(held),
    })
}
