//! The permanent record of a named transaction: its request and its outcome.

use std::fmt;

use bytes::Bytes;

use crate::ids::AccountId;
use crate::time::Date;
use crate::wire::codec::{Decode, DecodeError, Encode, Nothing, Reader, wire_enum, wire_struct};

use super::grant::{Grant, UserName};
use super::name::{Label, TxnName};
use super::operation::{Condition, Operation};
use super::outcome::{Outcome, Reason};
use super::permission::Permission;
use super::refund::RefundProof;
use super::transaction::Transaction;

/// The maximum size in bytes of what a named transaction leaves in its record: name, ledgers, note, labels, and
/// operations on accounts. 100 transfers between accounts with the longest names take a quarter of it.
pub const RECORD_LIMIT: usize = 256 * 1024;

/// The bytes with which the note of a payment begins. The digest of its request follows.
const NOTE_HEAD: [u8; 4] = [0x9b, 1, 0xc4, 32];

/// The placeholder for the digest in a payment's note, for a user who may not see it.
pub const WITHHELD_DIGEST: [u8; 32] = [0; 32];

/// The part of a transaction that caused its rejection.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum RejectionCause {
    /// An account: it is missing, closed or of another ledger, or its rule forbids the net effect on it.
    Account(AccountId),
    /// The condition with this index does not hold.
    Condition(u32),
    /// The operation with this index is not possible.
    Operation(u32),
}
wire_enum!(RejectionCause { 1 => Account, 2 => Condition, 3 => Operation });

#[derive(Clone, Copy, Eq, PartialEq)]
pub struct Rejection {
    pub reason: Reason,
    /// The cause; `None` if it has no single one, as with a limit of the group.
    pub blame: Option<RejectionCause>,
}

impl Rejection {
    /// The rejection that the [test format version](crate::format::NEXT) gives instead of [`Reason::HoldsLimit`]. It
    /// stands in for a reason that a later release adds. A client's own `Other` differs from it, because that has a
    /// condition as its cause.
    pub const OF_TEST_VERSION: Rejection = Rejection::new(Reason::Other);

    /// A rejection without a single cause.
    pub const fn new(reason: Reason) -> Rejection {
        Rejection { reason, blame: None }
    }

    /// The same rejection with this cause, unless it has one.
    #[must_use]
    pub fn or(self, blame: RejectionCause) -> Rejection {
        Rejection { blame: self.blame.or(Some(blame)), ..self }
    }

    /// Decodes a rejection; or else a number, which it returns if it is not the tag of a reason.
    pub(crate) fn decode_or_tag(reader: &mut Reader<'_>) -> Result<Result<Rejection, u64>, DecodeError> {
        if reader.is_at_array() {
            return Decode::decode(reader).map(|(reason, blame)| Ok(Rejection { reason, blame: Some(blame) }));
        }
        let tag = reader.uint()?;
        Ok(Reason::ALL.iter().find(|(_, number)| *number == tag).map(|(reason, _)| Rejection::new(*reason)).ok_or(tag))
    }
}

/// Short, for traces.
impl fmt::Debug for Rejection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}", self.reason)?;
        self.blame.map_or(Ok(()), |blame| write!(f, " by {blame:?}"))
    }
}

impl From<Reason> for Rejection {
    fn from(reason: Reason) -> Rejection {
        Rejection::new(reason)
    }
}

/// The reason alone, or an array of the reason and the cause.
impl Encode for Rejection {
    fn encode(&self, out: &mut Vec<u8>) {
        match self.blame {
            None => self.reason.encode(out),
            Some(blame) => (self.reason, blame).encode(out),
        }
    }
}

/// The outcome of a name. Every repeat gets the same.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct Decision {
    /// The outcome; never `IdConflict`.
    pub outcome: Outcome,
    /// For a rejection: its cause, unless it has no single one.
    pub blame: Option<RejectionCause>,
    /// The date of the decision, which is also that of the postings.
    pub at: Date,
}
wire_struct!(Decision { outcome, blame, at });

impl Decision {
    /// A rejection, or with `None` a commit, at a date.
    #[inline]
    pub fn of(rejection: Option<Rejection>, at: Date) -> Decision {
        let outcome = rejection.map_or(Outcome::Committed, |rejection| Outcome::Rejected(rejection.reason));
        Decision { outcome, blame: rejection.and_then(|rejection| rejection.blame), at }
    }
}

/// What a named transaction has besides its conditions and operations.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct Naming {
    pub name: TxnName,
    /// Its ledgers, besides those that its operations and labels name: those of the holds that it ends, and of the
    /// accounts that it closes or opens. With such an operation, it must not be empty. Only readers of all its ledgers
    /// see the record.
    pub ledgers: Vec<u32>,
    /// Stored in the record. Nodes only check the right to [refer to a payment](Transaction::forges_follow_up) in it.
    pub note: Bytes,
    /// Which of its transfers are refunds. These need the permission `Refund` instead of `Pay`.
    pub refund: Option<Box<RefundProof>>,
    /// How many of its last conditions are [guards](Transaction::guards).
    pub guards: u16,
}
wire_struct!(Naming { name, ledgers, note; refund, guards });

impl From<TxnName> for Naming {
    fn from(name: TxnName) -> Naming {
        Naming { name, ledgers: Vec::new(), note: Bytes::new(), refund: None, guards: 0 }
    }
}

/// A note's claim that its transaction captures, releases or reverses an earlier payment.
///
/// Receipts and events repeat the claim, even if the transaction moves no money. So it needs the same rights as a real
/// capture, release or reversal of that payment.
pub(super) struct FollowUp<'a> {
    pub(super) needs: Permission,
    /// The rest of the note, which begins with the name of the earlier payment.
    rest: &'a [u8],
}

impl Transaction {
    /// The claim in its note, unless it can only be rejected.
    #[inline]
    pub(super) fn follow_up(&self) -> Option<FollowUp<'_>> {
        const CAPTURE: u8 = 2;
        const RELEASE: u8 = 3;
        const REVERSAL: u8 = 4;
        let after_digest = self.naming.as_ref()?.note.strip_prefix(&NOTE_HEAD)?.get(WITHHELD_DIGEST.len()..)?;
        let (kind, rest) = after_digest.split_first()?;
        let needs = match *kind {
            CAPTURE | RELEASE => Permission::Pay,
            REVERSAL => Permission::Refund,
            _ => return None,
        };
        let is_doomed = self.conditions.iter().any(|condition| matches!(condition, Condition::Never(_)));
        (!is_doomed).then_some(FollowUp { needs, rest })
    }

    /// Whether its note refers to an earlier payment without the condition that this has committed. Only that condition
    /// proves that the payment exists, and that the user may see it.
    #[inline]
    pub fn forges_follow_up(&self) -> bool {
        let earlier = self.follow_up().and_then(|claim| TxnName::decode(&mut Reader::new(claim.rest)).ok());
        earlier.is_some_and(|earlier| !self.conditions.contains(&Condition::Committed(earlier)))
    }
}

/// What the home of a name stores permanently, for commits and rejections alike. Keys and values are never part of it.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct Record {
    pub name: TxnName,
    pub decision: Decision,
    /// All ledgers of the transaction, sorted, each once.
    pub ledgers: Vec<u32>,
    /// The operations that change accounts, each with its index in the transaction.
    pub operations: Vec<(u32, Operation)>,
    /// The transaction's labels.
    pub labels: Vec<Label>,
    /// See [`Naming::note`].
    pub note: Bytes,
}
wire_struct!(Record { name, decision, ledgers, operations, labels, note });

impl Record {
    /// The record that a transaction leaves with this decision; `None` if it has no name.
    #[inline]
    pub fn of(transaction: &Transaction, decision: Decision) -> Option<Record> {
        let Naming { name, note, .. } = transaction.naming.as_deref()?;
        if decision.outcome == Outcome::Rejected(Reason::Cancelled) {
            return Some(Record::cancelled(name.clone(), decision.at));
        }
        let mut ledgers: Vec<_> = transaction.ledgers().collect();
        ledgers.sort_unstable();
        ledgers.dedup();
        let operations = transaction.recorded().map(|(index, operation)| (index, operation.clone())).collect();
        let labels = transaction.labels.clone();
        Some(Record { name: name.clone(), decision, ledgers, operations, labels, note: note.clone() })
    }

    /// The record of a cancelled name. A cancellation applies to any content, so the record has none.
    pub fn cancelled(name: TxnName, at: Date) -> Record {
        let decision = Decision::of(Some(Reason::Cancelled.into()), at);
        Record { name, decision, ledgers: Vec::new(), operations: Vec::new(), labels: Vec::new(), note: Bytes::new() }
    }

    /// Whether a user sees it in lists and events, without knowing its name. A record without a ledger could belong to
    /// any tenant, so it needs a matching prefix of names, or the right to read all ledgers.
    pub fn is_listed_for(&self, by: &Grant) -> bool {
        by.may_see(&self.name)
            && self.ledgers.iter().all(|ledger| by.has_in_ledger(Permission::Read, *ledger))
            && (!self.ledgers.is_empty() || !by.sees_all_names() || by.has_in_all_ledgers(Permission::Read))
    }

    /// The digest of the request in a payment's note, unless it was withheld.
    pub fn request_digest(&self) -> Option<[u8; 32]> {
        self.note.strip_prefix(&NOTE_HEAD)?.first_chunk().copied().filter(|digest| *digest != WITHHELD_DIGEST)
    }

    /// The same record without the digest in its note, which would confirm a guess of a value that was erased.
    #[must_use]
    pub fn without_digest(mut self) -> Record {
        if self.note.starts_with(&NOTE_HEAD)
            && let Some(rest) = self.note.get(NOTE_HEAD.len() + WITHHELD_DIGEST.len()..)
        {
            self.note = [&NOTE_HEAD[..], &WITHHELD_DIGEST[..], rest].concat().into();
        }
        self
    }

    /// Whether a user might repeat its request, and so needs the digest to recognise a retry. A record has no keys, so
    /// this cannot tell whether the user may write those of the request.
    fn may_be_repeated_by(&self, by: &Grant) -> bool {
        // A commit without operations has written keys, or paid nothing.
        let is_empty_commit = self.operations.is_empty() && self.decision.outcome == Outcome::Committed;
        if is_empty_commit && !by.has(Permission::Pay) && by.keys().is_some_and(<[String]>::is_empty) {
            return false;
        }
        let creates = self.operations.iter().any(|(_, operation)| matches!(operation, Operation::Create(_)));
        let is_allowed = |operation: &Operation| match operation {
            _ if by.permissions().has_all(operation.permissions()) => true,
            Operation::Transfer(_) => operation.own_id().is_some() && by.has(Permission::Refund),
            Operation::Update(update) => update.metadata && creates,
            _ => false,
        };
        by.may_decide(&self.name) && self.operations.iter().all(|(_, operation)| is_allowed(operation))
    }

    /// The reply to a user who reads this record. `author` is the user who sent or cancelled the transaction.
    pub fn shown_to(self, by: &Grant, author: Option<UserName>) -> RecordReply {
        if !by.may_see(&self.name) {
            RecordReply::Absent
        } else if !self.ledgers.iter().all(|ledger| by.has_in_ledger(Permission::Read, *ledger)) {
            RecordReply::Hidden
        } else {
            let needs_digest = by.sees_digests() || author.as_ref() == by.user() || self.may_be_repeated_by(by);
            let record = if needs_digest { self } else { self.without_digest() };
            let author = if by.has(Permission::Authors) { author } else { None };
            RecordReply::Found(Box::new(record), author)
        }
    }
}

#[derive(Clone, Debug, Eq, PartialEq)]
pub enum RecordReply {
    /// The name has no outcome yet, or the user may not use it.
    Absent,
    /// The name has an outcome, but the user may not read all of its ledgers.
    Hidden,
    /// The record; and with the permission `Authors`, the user who sent or cancelled the transaction.
    Found(Box<Record>, Option<UserName>),
}

impl RecordReply {
    /// The name of every variant with its tag.
    pub const KINDS: &'static [(&'static str, u64)] = &[("Absent", 1), ("Hidden", 2), ("Found", 3)];
}

impl Encode for RecordReply {
    fn encode(&self, out: &mut Vec<u8>) {
        match self {
            RecordReply::Absent => (1u8, Nothing {}).encode(out),
            RecordReply::Hidden => (2u8, Nothing {}).encode(out),
            RecordReply::Found(record, by) => (3u8, (record, by)).encode(out),
        }
    }
}

impl Decode for RecordReply {
    fn decode(reader: &mut Reader<'_>) -> Result<RecordReply, DecodeError> {
        reader.array_of(2)?;
        match reader.uint()? {
            1 => Nothing::decode(reader).map(|_| RecordReply::Absent),
            2 => Nothing::decode(reader).map(|_| RecordReply::Hidden),
            3 => Decode::decode(reader).map(|(record, by)| RecordReply::Found(record, by)),
            tag => Err(DecodeError::Tag(tag)),
        }
    }
}
