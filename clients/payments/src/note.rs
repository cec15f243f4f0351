//! The note in the record of a payment, and the operations that follow from it.
//!
//! The engine does not verify notes, and any poster can write one. So a note only counts if the record's operations are
//! exactly those that [`Note::operations`] derives from it. That proves its account names, too: they hash to the
//! accounts that were debited and credited.
//!
//! The format, the request digest and the derived ids are stored for good, so they never change. See
//! `docs/internals/payments.md#notes` and `docs/reference/named-vectors.json`.

use std::collections::BTreeMap;

use drachma_protocol::ids::{AccountId, TransferId, TxnId};
use drachma_protocol::model::{CaptureHold, Operation, PlaceHold, ReleaseHold, Transfer, TxnName, reversal_id};
use drachma_protocol::planted::planted;
use drachma_protocol::time::{Date, Span};
use drachma_protocol::wire::codec::{Decode, DecodeError, Encode, Reader, encode_array_len, encode_bin, to_vec};
use sha2::{Digest, Sha256};

use crate::request::{AccountRef, Hold, LEGS_LIMIT};
use crate::view::{Effect, ReceiptKind};

const VERSION: u8 = 1;
/// The longest note is that of a reversal of a capture: it lists the captured transfers, the capture's additional
/// transfers, and its own.
const STEPS_LIMIT: usize = 3 * LEGS_LIMIT;
/// The slot in the capture or release of a transfer of zero, which has no pending transfer.
pub(crate) const NOT_HELD: u32 = u32::MAX;
/// The effects, each at the index that is its tag less 1.
const EFFECTS: [Effect; 5] = [Effect::Posted, Effect::Held, Effect::Captured, Effect::Released, Effect::Reversed];

/// The SHA-256 of some bytes.
pub(crate) fn sha256(bytes: &[u8]) -> [u8; 32] {
    Sha256::digest(bytes).into()
}

/// The first 128 bits of the SHA-256 of some bytes.
pub(crate) fn hash128(bytes: &[u8]) -> u128 {
    u128::from_be_bytes(sha256(bytes).as_chunks().0[0])
}

/// The `user_data_128` of transfers with this reference.
pub fn reference_hash(reference: &str) -> u128 {
    hash128(reference.as_bytes())
}

/// The id of the hold of a payment's transfer.
fn hold_id(payment: &TxnName, leg: u32, slot: u32) -> TransferId {
    TransferId(hash128(&to_vec(&Fields(&[&"hold", payment, &leg, &slot]))))
}

/// Values that are encoded as one array.
pub(crate) struct Fields<'a>(pub(crate) &'a [&'a dyn Encode]);

impl Encode for Fields<'_> {
    fn encode(&self, out: &mut Vec<u8>) {
        encode_array_len(out, self.0.len());
        for field in self.0 {
            field.encode(out);
        }
    }
}

/// Bytes that are encoded as a binary string instead of an array of numbers.
pub(crate) struct Bin<'a>(pub(crate) &'a [u8]);

impl Encode for Bin<'_> {
    fn encode(&self, out: &mut Vec<u8>) {
        encode_bin(out, self.0);
    }
}

/// An account of a step, with its number.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(crate) struct Party {
    pub(crate) name: AccountRef,
    pub(crate) id: AccountId,
}

impl Party {
    pub(crate) fn new(name: AccountRef, ledger: u32) -> Party {
        Party { id: name.id(ledger), name }
    }
}

impl Encode for Party {
    fn encode(&self, out: &mut Vec<u8>) {
        match &self.name {
            AccountRef::Name(name) => name.encode(out),
            raw => raw.to_string().encode(out),
        }
    }
}

/// One transfer of a payment, in smallest units. It may be zero.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(crate) struct NoteStep {
    pub(crate) effect: Effect,
    pub(crate) ledger: u32,
    pub(crate) from: Party,
    pub(crate) to: Party,
    pub(crate) amount: u128,
    pub(crate) code: u16,
    /// Its index in the payment that posted or held it first: this one, or the one that this one refers to.
    pub(crate) leg: u32,
    /// Makes the id of a hold or reversal unique. A capture or release has that of the hold.
    pub(crate) slot: u32,
    /// The position of `from` among the sources of the request's transfer; 0 in a derived step.
    pub(crate) source: u32,
}

impl NoteStep {
    /// Whether a reversal can pay it back. A hold is only reversed through its capture, so that it cannot be refunded
    /// twice.
    pub(crate) fn is_posted(&self) -> bool {
        matches!(self.effect, Effect::Posted | Effect::Captured)
            || (self.effect == Effect::Held && planted!(Bug::HoldReversed))
    }

    /// Whether it belongs to an earlier payment.
    pub(crate) fn is_derived(&self) -> bool {
        !matches!(self.effect, Effect::Posted | Effect::Held)
    }

    /// The pending transfer of a step that `payment` has held.
    pub(crate) fn hold(&self, payment: &TxnName) -> TxnId {
        TxnId { id: hold_id(payment, self.leg, self.slot), first: self.from.id }
    }
}

impl Encode for NoteStep {
    fn encode(&self, out: &mut Vec<u8>) {
        let NoteStep { effect, ledger, from, to, amount, code, leg, slot, source } = self;
        let tag = (1u8..).zip(EFFECTS).find_map(|(tag, known)| (known == *effect).then_some(tag));
        let fields: [&dyn Encode; 9] = [&tag, ledger, from, to, amount, code, leg, slot, source];
        Fields(&fields[..8 + usize::from(*source > 0)]).encode(out);
    }
}

impl Decode for NoteStep {
    fn decode(reader: &mut Reader<'_>) -> Result<NoteStep, DecodeError> {
        let mut more = reader.array_within(8, 9)?;
        let tag = u8::decode(reader)?;
        let effect = *EFFECTS.get(usize::from(tag).wrapping_sub(1)).ok_or(DecodeError::Tag(tag.into()))?;
        let ledger = u32::decode(reader)?;
        let mut party = || match String::decode(reader)?.parse() {
            Ok(name) => Ok(Party::new(name, ledger)),
            Err(_) => Err(DecodeError::Expected("an account")),
        };
        let from = party()?;
        let to = party()?;
        let amount = Decode::decode(reader)?;
        let code = Decode::decode(reader)?;
        Ok(NoteStep {
            effect,
            ledger,
            from,
            to,
            amount,
            code,
            leg: Decode::decode(reader)?,
            slot: Decode::decode(reader)?,
            source: reader.trailing_field(&mut more, Decode::decode)?,
        })
    }
}

/// Everything about a payment that the engine's record does not have.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(crate) struct Note {
    /// The SHA-256 of the canonical request.
    pub(crate) digest: [u8; 32],
    pub(crate) kind: ReceiptKind,
    /// The derived steps, then its own.
    pub(crate) steps: Vec<NoteStep>,
    pub(crate) hold: Option<Hold>,
    pub(crate) reference: Option<String>,
    pub(crate) metadata: BTreeMap<String, String>,
    pub(crate) effective_at: Option<Date>,
    /// Whether the payment is *doomed*: the client has found it impossible, and asks the engine to record a rejection.
    /// It then has no operations.
    pub(crate) is_doomed: bool,
    /// If it is doomed: the step that dooms it. Otherwise only version 0.4.0 and earlier have set it: to the index of the
    /// first condition on a swept amount. Those conditions came last, and stood for its own steps, in order.
    pub(crate) culprit: Option<u32>,
}

impl ReceiptKind {
    /// Its tag in notes and digests.
    pub(crate) fn tag(&self) -> u8 {
        match self {
            ReceiptKind::Other => 0,
            ReceiptKind::Payment => 1,
            ReceiptKind::Capture(_) => 2,
            ReceiptKind::Release(_) => 3,
            ReceiptKind::Reversal(_) => 4,
        }
    }

    /// The payment that it captures, releases or reverses.
    pub(crate) fn earlier(&self) -> Option<&TxnName> {
        match self {
            ReceiptKind::Other | ReceiptKind::Payment => None,
            ReceiptKind::Capture(of) | ReceiptKind::Release(of) | ReceiptKind::Reversal(of) => Some(of),
        }
    }

    /// The effect of the steps that it derives from the earlier payment.
    pub(crate) fn derived_effect(&self) -> Option<Effect> {
        match self {
            ReceiptKind::Other | ReceiptKind::Payment => None,
            ReceiptKind::Capture(_) => Some(Effect::Captured),
            ReceiptKind::Release(_) => Some(Effect::Released),
            ReceiptKind::Reversal(_) => Some(Effect::Reversed),
        }
    }
}

/// A hold as it is encoded: its seconds, or 0 for no limit.
pub(crate) fn hold_seconds(hold: Option<Hold>) -> Option<u32> {
    hold.map(|hold| hold.seconds().unwrap_or(0))
}

impl Note {
    /// The steps that this payment holds or posts itself.
    pub(crate) fn own_steps(&self) -> &[NoteStep] {
        &self.steps[self.steps.iter().take_while(|step| step.is_derived()).count()..]
    }

    /// The index of the request's transfer to which a step belongs, unless the step is derived.
    pub(crate) fn transfer_of(&self, step: usize) -> Option<usize> {
        let own = self.own_steps();
        let position = step.checked_sub(self.steps.len() - own.len())?;
        own.iter().take(position + 1).filter(|step| step.source == 0).count().checked_sub(1)
    }

    /// The operations of the payment with this name, each with the index of its step.
    pub(crate) fn operations(&self, name: &TxnName) -> Vec<(usize, Operation)> {
        if self.is_doomed {
            return Vec::new();
        }
        let user_data_128 = self.reference.as_deref().map_or(0, reference_hash);
        let steps = self.steps.iter().enumerate();
        steps.filter_map(|(index, step)| Some((index, self.operation(name, step, user_data_128)?))).collect()
    }

    fn operation(&self, name: &TxnName, step: &NoteStep, user_data_128: u128) -> Option<Operation> {
        let NoteStep { ledger, amount, code, .. } = *step;
        let debit = step.from.id;
        let credit = step.to.id;
        let effective_at = self.effective_at.unwrap_or_default();
        let transfer =
            Transfer { debit, credit, amount, ledger, code, user_data_128, effective_at, ..Transfer::default() };
        let earlier = self.kind.earlier();
        let id = TransferId(0);
        Some(match step.effect {
            Effect::Captured | Effect::Released if step.slot == NOT_HELD => return None,
            Effect::Captured if amount > 0 => Operation::Capture(Box::new(CaptureHold {
                pending: step.hold(earlier?).id,
                debit,
                credit,
                amount: Some(amount),
                code: Some(code),
                user_data_128: Some(user_data_128),
                effective_at,
                ..CaptureHold::default()
            })),
            Effect::Captured if planted!(Bug::CaptureLeavesRest) => return None,
            Effect::Captured | Effect::Released => {
                Operation::Release(ReleaseHold { id, pending: step.hold(earlier?).id, debit, credit })
            }
            _ if amount == 0 => return None,
            Effect::Posted => Operation::Transfer(transfer),
            Effect::Reversed => {
                Operation::Transfer(Transfer { id: reversal_id(earlier?, step.leg, step.slot), ..transfer })
            }
            Effect::Held => {
                let timeout = self.hold?.seconds().map(|seconds| Span(u64::from(seconds) * 1_000_000));
                // A hold has no date, so that no closing can stand in the way of its capture.
                let transfer = Transfer { id: step.hold(name).id, effective_at: Date(0), ..transfer };
                Operation::Hold(PlaceHold { transfer, timeout })
            }
        })
    }

    /// Whether the steps fit the kind. Otherwise a step could claim an amount that no operation has moved.
    fn is_consistent(&self) -> bool {
        let own = self.own_steps();
        let derived = self.kind.derived_effect();
        let first = self.steps.len() - own.len();
        let effect = if self.hold.is_some() { Effect::Held } else { Effect::Posted };
        let is_derived = |step: &NoteStep| {
            Some(step.effect) == derived && (step.slot != NOT_HELD || step.amount == 0 || self.is_doomed)
        };
        let is_own = |(step, index): (&NoteStep, usize)| {
            step.effect == effect && step.leg as usize == index && step.slot != NOT_HELD
        };
        self.steps[..first].iter().all(is_derived)
            && own.iter().zip(first..).all(is_own)
            && self.steps.len() <= STEPS_LIMIT
    }
}

impl Encode for Note {
    fn encode(&self, out: &mut Vec<u8>) {
        let Note { digest, kind, steps, hold, reference, metadata, effective_at, is_doomed, culprit } = self;
        let tag = kind.tag();
        let of = kind.earlier();
        let digest = Bin(digest);
        let hold = hold_seconds(*hold);
        Fields(&[&VERSION, &digest, &tag, &of, steps, &hold, reference, metadata, effective_at, is_doomed, culprit])
            .encode(out);
    }
}

impl Decode for Note {
    fn decode(reader: &mut Reader<'_>) -> Result<Note, DecodeError> {
        const FOREIGN: DecodeError = DecodeError::Expected("the note of a payment");
        reader.array_of(11)?;
        if u8::decode(reader)? != VERSION {
            return Err(FOREIGN);
        }
        let digest = reader.bin()?.try_into().map_err(|_| FOREIGN)?;
        let kind = match (u8::decode(reader)?, Option::decode(reader)?) {
            (1, None) => ReceiptKind::Payment,
            (2, Some(of)) => ReceiptKind::Capture(of),
            (3, Some(of)) => ReceiptKind::Release(of),
            (4, Some(of)) => ReceiptKind::Reversal(of),
            _ => return Err(FOREIGN),
        };
        let note = Note {
            digest,
            kind,
            steps: Decode::decode(reader)?,
            hold: Option::<u32>::decode(reader)?
                .map(|seconds| if seconds > 0 { Hold::Seconds(seconds) } else { Hold::Forever }),
            reference: Decode::decode(reader)?,
            metadata: Vec::<(String, String)>::decode(reader)?.into_iter().collect(),
            effective_at: Decode::decode(reader)?,
            is_doomed: Decode::decode(reader)?,
            culprit: Decode::decode(reader)?,
        };
        if note.is_consistent() { Ok(note) } else { Err(FOREIGN) }
    }
}
