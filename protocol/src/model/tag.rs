//! The secondary index keys of a record: its *tags*, which nodes derive from its accounts, ledgers and texts.
//!
//! Tags are part of the replicated state, so **nothing here may ever change its result**. That is why this file reads
//! the note of a payment by itself, and accepts more than `clients/payments` does. A later form of notes needs a new
//! format version here.
//!
//! Any poster can write any note, and tags may collide. So a tag only makes a record a candidate, which the reader
//! checks.

use smallvec::SmallVec;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::name::{account_in_note, unescape};
use super::operation::Operation;
use super::outcome::Outcome;
use super::pending::PlaceHold;
use super::record::Record;
use super::refund::{PROOF_SLOTS_LIMIT, reversal_id_in_note, slots_before};
use super::search_key::search_key;
use super::transfer::Transfer;
use crate::ids::{AccountId, TxnId};
use crate::time::{Date, DateBasis};
use crate::wire::codec::{Decode, DecodeError, Reader, wire_newtype, wire_struct};

/// The hash of an account, a ledger or a text of a record.
#[derive(Clone, Copy, Debug, Eq, Hash, Ord, PartialEq, PartialOrd)]
pub struct Tag(pub u32);
wire_newtype!(Tag);

impl Tag {
    /// The tag of every rejected or cancelled name.
    pub const REJECTED: Tag = Tag(0);

    /// The tag of a name, a reference or a metadata value. It ignores the case of letters, and everything from an
    /// `@` on, unless that is the first character. So a name has the same tag with and without its home.
    pub fn of_text(text: &str) -> Tag {
        let mut text = unescape(text);
        if !text.is_ascii() {
            text = search_key(&text).into();
        }
        let end = text.bytes().skip(1).position(|byte| byte == b'@').map_or(text.len(), |at| at + 1);
        let add = |seed, chunk: &[u8]| {
            let mut buffer = [0; 64];
            buffer[..chunk.len()].copy_from_slice(chunk);
            // The whole buffer takes a few vector instructions, whereas a part of it needs a loop.
            buffer.make_ascii_lowercase();
            xxh3_64_with_seed(&buffer[..chunk.len()], seed)
        };
        Tag(text.as_bytes()[..end].chunks(64).fold(1, add) as u32)
    }

    pub fn of_account(account: AccountId) -> Tag {
        Tag(xxh3_64_with_seed(&account.0.to_be_bytes(), 2) as u32)
    }

    /// The tag of a ledger. A record's first ledger needs none, because the whole record is indexed under it.
    pub fn of_ledger(ledger: u32) -> Tag {
        Tag(xxh3_64_with_seed(&ledger.to_be_bytes(), 3) as u32)
    }
}

/// The values under which a record is indexed.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub struct RecordIndexKeys {
    /// Its tags, sorted, each once.
    pub tags: Vec<Tag>,
    /// The first effective date of its transfers, holds and captures; if it posts nothing, that of its note.
    pub effective_at: Option<Date>,
}

impl RecordIndexKeys {
    /// A note with more steps gives no tags. That bounds the work of applying an entry.
    pub const STEPS_LIMIT: usize = 300;
    /// The corresponding limit on the number of metadata entries.
    pub const METADATA_LIMIT: usize = 128;

    pub fn of(record: &Record) -> RecordIndexKeys {
        RecordIndexKeys::with_note(record, &Note::read(&record.note).unwrap_or_default())
    }

    fn with_note(record: &Record, note: &Note<'_>) -> RecordIndexKeys {
        let mut tags = Vec::with_capacity(16);
        let mut moves = 0;
        for (_, operation) in &record.operations {
            moves += usize::from(!matches!(operation, Operation::Create(_) | Operation::Update(_)));
            tags.extend(
                operation.subjects().into_iter().flatten().filter_map(|subject| subject.account()).map(Tag::of_account),
            );
        }
        // The operations omit steps with an amount of zero, and all steps of a payment that the client itself has
        // rejected.
        if moves != note.steps.len() {
            let accounts =
                note.steps.iter().flat_map(|step| step.accounts.map(|name| account_in_note(step.ledger, name)));
            tags.extend(accounts.map(Tag::of_account));
        }
        tags.push(Tag::of_text(record.name.as_str()));
        tags.extend(note.texts.iter().copied().map(Tag::of_text));
        tags.extend(record.ledgers.iter().skip(1).copied().map(Tag::of_ledger));
        tags.extend((record.decision.outcome != Outcome::Committed).then_some(Tag::REJECTED));
        tags.sort_unstable();
        tags.dedup();
        RecordIndexKeys { tags, effective_at: effective_date(record, note) }
    }
}

/// See [`RecordIndexKeys::effective_at`].
fn effective_date(record: &Record, note: &Note<'_>) -> Option<Date> {
    let mut posts = false;
    for (_, operation) in &record.operations {
        let date = match operation {
            Operation::Transfer(transfer) | Operation::Hold(PlaceHold { transfer, .. }) => transfer.effective_at,
            Operation::Capture(capture) => capture.effective_at,
            _ => continue,
        };
        if date != Date(0) {
            return Some(date);
        }
        posts |= !matches!(operation, Operation::Hold(_));
    }
    // A forged note must not move money to another date.
    if posts { None } else { note.effective_at }
}

impl Record {
    /// For each step of a committed payment's note: its debit account, credit account and amount, if it can be
    /// reversed. They are taken from the operations, and each operation counts once, so a forged note gains nothing.
    pub fn refundable_legs(&self) -> Vec<Option<(AccountId, AccountId, u128)>> {
        const REVERSAL: u64 = 4;
        const POSTED_OR_CAPTURED: [u64; 2] = [1, 3];
        let note = Note::read(&self.note).unwrap_or_default();
        if self.decision.outcome != Outcome::Committed || note.kind == REVERSAL {
            return Vec::new();
        }
        let mut postings = self.operations.iter().filter_map(|(_, operation)| match operation {
            // A refund has an id of its own, and must not be refunded in turn, whatever its note says.
            _ if operation.own_id().is_some() => None,
            Operation::Transfer(transfer) => Some((transfer.debit, transfer.credit, transfer.amount)),
            Operation::Capture(capture) => Some((capture.debit, capture.credit, capture.amount?)),
            _ => None,
        });
        let mut legs = Vec::new();
        for step in &note.steps {
            let is_posted = POSTED_OR_CAPTURED.contains(&step.effect) && step.amount > 0;
            legs.push(if is_posted { postings.next() } else { None });
        }
        legs
    }

    /// For each transfer that this record reverses, the ids of the slots before its own. The last one is not enough,
    /// because it may hold something other than a reversal. A note can claim any slot, so their number is limited.
    pub fn earlier_reversals(&self) -> Vec<TxnId> {
        let Ok(Note { earlier: Some(payment), steps, .. }) = Note::read(&self.note) else { return Vec::new() };
        let mut ids = Vec::new();
        for step in &steps {
            let id = |slot| reversal_id_in_note(&payment, step.leg, slot);
            let own = id(step.slot);
            let Some(refund) = transfers(self).find(|transfer| transfer.id == own) else { continue };
            let Ok(slot) = u32::try_from(step.slot) else { continue };
            let slots = slots_before(slot).rev().take(PROOF_SLOTS_LIMIT.div_ceil(steps.len()));
            ids.extend(slots.map(|slot| TxnId { id: id(slot.into()), first: refund.debit }));
        }
        ids
    }
}

/// The transfers that a record posts or holds.
fn transfers(record: &Record) -> impl Iterator<Item = &Transfer> {
    record.operations.iter().filter_map(|(_, operation)| match operation {
        Operation::Transfer(transfer) | Operation::Hold(PlaceHold { transfer, .. }) => Some(transfer),
        _ => None,
    })
}

/// The unverified contents of a note of version 1. `docs/internals/payments.md#notes` has its format.
#[derive(Default)]
struct Note<'a> {
    kind: u64,
    /// The name of the earlier payment.
    earlier: Option<&'a str>,
    steps: SmallVec<IndexedStep<'a>, 1>,
    /// The name of the earlier payment, the reference, and the values of the metadata.
    texts: SmallVec<&'a str, 8>,
    effective_at: Option<Date>,
}

struct IndexedStep<'a> {
    effect: u64,
    ledger: u32,
    accounts: [&'a str; 2],
    amount: u128,
    leg: u64,
    slot: u64,
}

impl<'a> Note<'a> {
    fn read(bytes: &'a [u8]) -> Result<Note<'a>, DecodeError> {
        let reader = &mut Reader::new(bytes);
        let mut note = Note::default();
        reader.array_of(11)?;
        if reader.uint()? != 1 {
            return Err(DecodeError::Number);
        }
        let _digest = reader.bin()?;
        note.kind = reader.uint()?;
        note.earlier = reader.optional_text()?;
        note.texts.extend(note.earlier);
        for _ in 0..reader.array_within(0, RecordIndexKeys::STEPS_LIMIT)? {
            let mut more = reader.array_within(8, 9)?;
            let effect = reader.uint()?;
            let ledger = u32::decode(reader)?;
            let accounts = [reader.text()?, reader.text()?];
            let amount = reader.uint128()?;
            let _code = reader.uint()?;
            note.steps.push(IndexedStep {
                effect,
                ledger,
                accounts,
                amount,
                leg: reader.uint()?,
                slot: reader.uint()?,
            });
            let _source = reader.trailing_field(&mut more, u32::decode)?;
        }
        let _hold = Option::<u32>::decode(reader)?;
        note.texts.extend(reader.optional_text()?);
        for _ in 0..reader.array_within(0, RecordIndexKeys::METADATA_LIMIT)? {
            reader.array_of(2)?;
            let _key = reader.text()?;
            note.texts.push(reader.text()?);
        }
        note.effective_at = Decode::decode(reader)?;
        Ok(note)
    }
}

/// Selects the candidates of a list. A record must match all parts.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub struct RecordFilter {
    /// One of its ledgers.
    pub ledger: Option<u32>,
    /// At most [`RecordFilter::TAGS_LIMIT`] of its tags. Put the rarest first.
    pub tags: Vec<Tag>,
    /// Whether it has committed.
    pub is_committed: Option<bool>,
    /// Its earliest date.
    pub since: Option<Date>,
    /// The first date that is too late.
    pub until: Option<Date>,
    /// Which of its dates counts.
    pub dated: DateBasis,
    /// The least and the greatest amount of one of its transfers in `ledger`.
    pub amounts: Option<(u128, u128)>,
}
wire_struct!(RecordFilter { ledger, tags, is_committed, since, until, dated, amounts });

impl RecordFilter {
    pub const TAGS_LIMIT: usize = 16;

    /// Whether a record with these dates is in the period.
    pub fn has_dates(&self, at: Date, effective_at: Option<Date>) -> bool {
        let date = effective_at.filter(|_| self.dated == DateBasis::Effective).unwrap_or(at);
        self.since.is_none_or(|since| since <= date) && self.until.is_none_or(|until| date < until)
    }

    /// Whether a transfer has such a ledger and amount.
    pub fn has_amount(&self, ledger: u32, amount: u128) -> bool {
        self.ledger.is_none_or(|wanted| wanted == ledger)
            && self.amounts.is_none_or(|(min, max)| (min..=max).contains(&amount))
    }

    /// Whether a record matches, if its note is true.
    pub fn selects(&self, record: &Record) -> bool {
        let note = Note::read(&record.note).unwrap_or_default();
        let RecordIndexKeys { tags, effective_at } = RecordIndexKeys::with_note(record, &note);
        let noted = note.steps.iter().map(|step| (step.ledger, step.amount));
        let mut amounts = noted.chain(transfers(record).map(|transfer| (transfer.ledger, transfer.amount)));
        self.ledger.is_none_or(|ledger| record.ledgers.contains(&ledger))
            && self.tags.iter().all(|tag| tags.binary_search(tag).is_ok())
            && self.is_committed.is_none_or(|wanted| wanted == (record.decision.outcome == Outcome::Committed))
            && self.has_dates(record.decision.at, effective_at)
            && (self.amounts.is_none() || amounts.any(|(ledger, amount)| self.has_amount(ledger, amount)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::{AccountName, Decision, Reason};

    /// The numbers are from another implementation of XXH3.
    #[test]
    fn tags_never_change() {
        let long = "X".repeat(65);
        for (text, tag) in [
            ("auth-9", 0x76ac_a6e8),
            ("Auth-9@978:card:dana", 0x76ac_a6e8),
            ("Hotel Aurora", 0x354c_0840),
            ("@shop@home", 0x7b70_0ebc),
            (long.as_str(), 0xb058_6ddb),
            ("Hotel AuroraÜ", 0x354c_0840),
            ("", 1),
        ] {
            assert_eq!(Tag::of_text(text), Tag(tag), "{text}");
        }
        assert_eq!(Tag::of_text("0==.-a"), Tag::of_text("-a"));
        assert_eq!((Tag::of_account(AccountId(42)), Tag::of_ledger(978)), (Tag(0xb227_039c), Tag(0x3361_b01f)));
    }

    #[test]
    fn a_note_always_gives_the_same_tags() {
        // A doomed reversal of `p`: 5 from `a` to `~42` in ledger 1, with the reference `r`, `k` = `v`, and the
        // effective date 9.
        let note = b"\x9b\x01\xc4\x00\x04\xa1p\x91\x98\x05\x01\xa1a\xa3~42\x05\x01\x00\x00\xc0\xa1r\x91\x92\xa1k\xa1v\x09\xc3\xc0";
        let decision = Decision::of(Some(Reason::Condition.into()), Date(7));
        let bare = Record { decision, ledgers: vec![1, 978], ..Record::cancelled("n".parse().unwrap(), Date(7)) };
        let mut tags = vec![Tag::REJECTED, Tag::of_ledger(978), Tag::of_text("n")];
        tags.sort_unstable();
        for length in 0..note.len() - 2 {
            let facets = RecordIndexKeys::of(&Record { note: note[..length].to_vec().into(), ..bare.clone() });
            assert_eq!((&facets.tags, facets.effective_at), (&tags, None), "{length} bytes are no note");
        }
        tags.extend(["p", "r", "v"].map(Tag::of_text));
        tags.extend(["a".parse::<AccountName>().unwrap().account(1), AccountId(42)].map(Tag::of_account));
        tags.sort_unstable();
        let facets = RecordIndexKeys::of(&Record { note: note.to_vec().into(), ..bare.clone() });
        assert_eq!(facets, RecordIndexKeys { tags, effective_at: Some(Date(9)) });
        let operations = vec![(0, Operation::Transfer(Transfer::default()))];
        assert_eq!(RecordIndexKeys::of(&Record { note: note.to_vec().into(), operations, ..bare }).effective_at, None);
    }
}
