//! Transactions over keys and accounts.
//!
//! Conditions and reads see the state before the transaction. Writes to the same key happen in the order of the
//! operations. A swap exchanges the previous values of its two keys, so the same transaction must not write them in any
//! other way. Balance rules apply to the net effect on each account: an account can pass on money that it receives in
//! the same transaction.
//!
//! A *named* transaction has its identity from its name alone, not from its first account. So all contents under one
//! name meet in one log, and at most one of them commits.

use std::collections::{BTreeMap, BTreeSet};

use smallvec::SmallVec;

use crate::ids::{AccountId, TransferId, TxnId};
use crate::planted::planted;
use crate::time::Date;
use crate::wire::codec::{
    DEFAULT_AT_END, Decode, DecodeError, Encode, Reader, encode_array_len, to_vec, trailing_field_count,
};

use super::account::NewAccount;
use super::controls::{Freeze, Update};
use super::digest::ContentDigest;
use super::grant::Grant;
use super::key::Key;
use super::key_entry::TTL_RANGE;
use super::name::{Label, LedgerDefinition, SCALE_LIMIT, TxnName};
use super::operation::{Add, Condition, Operation, Put, Scan, Subject, Swap};
use super::outcome::Reason;
use super::pending::PlaceHold;
use super::permission::Permission;
use super::record::{Naming, RECORD_LIMIT, Rejection, RejectionCause};
use super::reply::Reply;
use super::reserved::{METADATA_ENTRIES_LIMIT, METADATA_LIMIT};
use super::transfer::{OPERATIONS_LIMIT, Transfer};

/// The hash of derived ids is not cryptographic: with a crafted transaction id, two of them can be equal. That needs
/// indexes that are at least this far apart.
const COLLISION_DISTANCE: usize = 64;

/// Conditions and operations that count as one step of applying an entry.
const OPERATIONS_PER_STEP: usize = 4;

/// The steps for reading the record that a refund's proof refers to.
const PROOF_STEPS: usize = 4;

/// The steps for checking a chart, in which every line is compared with all earlier ones.
const CHART_STEPS: usize = 512;

/// Bytes of a note that count as one step.
const NOTE_BYTES_PER_STEP: usize = 1024;

/// The memory of a decoded condition or operation with its lock, in bytes, apart from its keys and values.
const OPERATION_MEMORY: usize = 256;

/// The memory in bytes below which only the number of transactions has to be limited.
pub const SMALL_MEMORY: usize = 4096;

/// The maximum number of small transactions in one command across groups.
pub const SMALL_TRANSACTIONS_LIMIT: usize = 512;

/// The maximum number of transfers in a [plain payment](Transaction::is_plain_payment).
pub const PLAIN_TRANSFERS_LIMIT: usize = 32;
const _: () = assert!(PLAIN_TRANSFERS_LIMIT <= COLLISION_DISTANCE, "its derived ids cannot collide");

/// Conditions and operations on accounts and keys in any shards. It takes effect atomically.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub struct Transaction {
    /// Chosen by the client; permanently unique per first account, or per shard of the first key. With a name: [its
    /// id](TxnName::id).
    pub id: TransferId,
    /// Conditions, all of which must hold.
    pub conditions: Vec<Condition>,
    pub operations: Vec<Operation>,
    /// The names of accounts. Each account that it creates needs its label here, if its number is derived from a name.
    pub labels: Vec<Label>,
    /// Its name, and the rest of its record; `None` for a transaction with a raw id.
    pub naming: Option<Box<Naming>>,
    /// Whether it stores no outcome when it commits or its condition fails, so that a heartbeat adds nothing to the
    /// history. It must be one put or deletion, under one condition on the revision of the same key. No revision
    /// returns, so it cannot commit twice.
    ///
    /// The repetition of such a commit is rejected for its condition, and a lookup or a cancellation of its id says
    /// nothing. Read the key to find out what has happened.
    pub is_unrecorded: bool,
}

impl Encode for Transaction {
    fn encode(&self, out: &mut Vec<u8>) {
        let (fields, count) = self.fields();
        encode_array_len(out, count);
        for field in &fields[..count] {
            field.encode(out);
        }
    }

    fn encoded_len(&self) -> usize {
        let (fields, count) = self.fields();
        1 + fields[..count].iter().map(|field| field.encoded_len()).sum::<usize>()
    }
}

impl Decode for Transaction {
    fn decode(reader: &mut Reader<'_>) -> Result<Transaction, DecodeError> {
        let more = reader.array_within(Transaction::REQUIRED, Transaction::FIELDS.len())?;
        let id = TransferId::decode(reader)?;
        let conditions: Vec<Condition> = decode_bounded(reader, OPERATIONS_LIMIT)?;
        let operations = decode_bounded(reader, OPERATIONS_LIMIT - conditions.len())?;
        let mut left = more;
        let labels = reader.trailing_field(&mut left, |reader| decode_bounded(reader, OPERATIONS_LIMIT))?;
        let naming = reader.trailing_field(&mut left, Decode::decode)?;
        let is_unrecorded = reader.trailing_field(&mut left, Decode::decode)?;
        let transaction = Transaction { id, conditions, operations, labels, naming, is_unrecorded };
        if transaction.fields().1 != Transaction::REQUIRED + more {
            return Err(DEFAULT_AT_END);
        }
        match transaction.validation_error() {
            None => Ok(transaction),
            Some(fault) => Err(DecodeError::Expected(fault)),
        }
    }
}

/// Whether an operation adds no account, hold or key, and moves no money but what a hold has reserved.
fn stores_nothing(operation: &Operation) -> bool {
    use Operation::{Capture, Close, Delete, Get, Read, Release, Scan, Update};
    matches!(operation, Capture(_) | Release(_) | Delete(_) | Close(_) | Get(_) | Scan(_) | Read(_) | Update(_))
}

impl Transaction {
    /// The names of the fields, in the order of their encoding.
    pub const FIELDS: &'static [&'static str] =
        &["id", "conditions", "operations", "labels", "naming", "is_unrecorded"];
    /// The number of fields that are never omitted.
    pub const REQUIRED: usize = 3;

    /// Its fields, and how many of them are encoded.
    fn fields(&self) -> ([&dyn Encode; 6], usize) {
        let Transaction { id, conditions, operations, labels, naming, is_unrecorded } = self;
        let more = trailing_field_count([!labels.is_empty(), naming.is_some(), *is_unrecorded]);
        ([id, conditions, operations, labels, naming, is_unrecorded], Transaction::REQUIRED + more)
    }
}

fn decode_bounded<T: Decode>(reader: &mut Reader<'_>, limit: usize) -> Result<Vec<T>, DecodeError> {
    let count = reader.array_len()? as usize;
    if count > limit {
        return Err(DecodeError::TooMany(OPERATIONS_LIMIT));
    }
    // Most have one element, and collecting would allocate for four.
    let mut items = Vec::with_capacity(count.min(reader.remaining()).min(16));
    for _ in 0..count {
        items.push(T::decode(reader)?);
    }
    Ok(items)
}

impl Transaction {
    /// A transaction with a raw id, and without labels.
    pub fn new(id: TransferId, conditions: Vec<Condition>, operations: Vec<Operation>) -> Transaction {
        Transaction { id, conditions, operations, labels: Vec::new(), naming: None, is_unrecorded: false }
    }

    /// Whether a group that is out of memory delays it. Such a group still accepts a transaction that only ends holds,
    /// reads, deletes keys, or closes or updates accounts, and a freeze with its metadata.
    pub fn takes_memory(&self) -> bool {
        !self.operations.iter().all(stores_nothing) && !self.is_freeze()
    }

    /// Whether it freezes accounts, and stores nothing but a little of their metadata, such as the reason.
    pub fn is_freeze(&self) -> bool {
        let frozen = self.frozen_metadata();
        if frozen.is_empty() {
            return false;
        }
        let mut bytes = 0;
        let mut pairs = 0;
        for operation in self.operations.iter().filter(|operation| !stores_nothing(operation)) {
            let Operation::Put(Put { key, value, .. }) = operation else { return false };
            let Some(start) = frozen.get(&key.part_prefix()) else { return false };
            bytes += key.as_bytes().len().saturating_sub(start.len()) + value.as_bytes().len();
            pairs += 1;
        }
        bytes <= METADATA_LIMIT && pairs <= METADATA_ENTRIES_LIMIT
    }

    /// Whether it [is a freeze](Self::is_freeze) that uses nothing but the frozen accounts and their metadata.
    pub fn only_freezes(&self) -> bool {
        let accounts: BTreeSet<AccountId> = self.freezes().map(|update| update.account).collect();
        let metadata = self.frozen_metadata();
        let is_frozen = |subject| match subject {
            Subject::Account(account) => accounts.contains(&account),
            Subject::Key(key) => metadata.contains(&key.part_prefix()),
            Subject::Name(_) => true,
        };
        self.is_freeze() && self.subjects().all(is_frozen)
    }

    fn freezes(&self) -> impl Iterator<Item = &Update> {
        self.operations.iter().filter_map(|operation| match operation {
            Operation::Update(update @ Update { frozen: Some(Freeze::Debits | Freeze::All), .. }) => Some(update),
            _ => None,
        })
    }

    /// The prefixes of the metadata of the accounts that it freezes.
    fn frozen_metadata(&self) -> BTreeSet<Vec<u8>> {
        let start = |update: &Update| Key::of_account(update.ledger, update.account, "").map(|key| key.part_prefix());
        self.freezes().filter_map(start).collect()
    }

    /// The same transaction under a name, which replaces its id.
    #[must_use]
    pub fn named(self, naming: impl Into<Naming>) -> Transaction {
        let naming = naming.into();
        Transaction { id: naming.name.id(), naming: Some(Box::new(naming)), ..self }
    }

    /// A transaction that defines a ledger. It commits if the same definition exists, and is rejected with
    /// `ExistsDifferent` if the name or the number has another one. Needs a manager of all ledgers. Use a new `id` for
    /// each try.
    pub fn define(id: TransferId, definition: LedgerDefinition) -> Transaction {
        let operations = definition.accounts().map(Operation::Create).to_vec();
        Transaction { labels: vec![Label::Ledger(definition)], ..Transaction::new(id, Vec::new(), operations) }
    }

    pub fn name(&self) -> Option<&TxnName> {
        self.naming.as_ref().map(|naming| &naming.name)
    }

    /// The conditions under which its amounts were computed, on the available amounts of accounts in its declared
    /// ledgers. If one fails, the result is `IdConflict` instead of any rejection, and the name stays free. A guard needs
    /// the right to debit its account.
    #[inline]
    pub fn guards(&self) -> &[Condition] {
        let count = self.naming.as_ref().map_or(0, |naming| usize::from(naming.guards));
        &self.conditions[self.conditions.len().saturating_sub(count)..]
    }

    /// Its labels, by account.
    pub fn labels_by_account(&self) -> BTreeMap<AccountId, &Label> {
        self.labels.iter().flat_map(|label| label.accounts().map(move |account| (account, label))).collect()
    }

    /// The ledgers that it names or declares; they may repeat.
    pub fn ledgers(&self) -> impl Iterator<Item = u32> {
        let declared = self.naming.iter().flat_map(|naming| &naming.ledgers).copied();
        self.operations
            .iter()
            .filter_map(Operation::ledger)
            .chain(self.labels.iter().map(Label::ledger))
            .chain(declared)
    }

    /// The operations for its record, with their indexes.
    pub(super) fn recorded(&self) -> impl Iterator<Item = (u32, &Operation)> {
        (0..).zip(&self.operations).filter(|(_, operation)| operation.is_recorded())
    }

    /// The bytes that count towards [`RECORD_LIMIT`]. The record has these, the decision, and up to 5 bytes for each
    /// ledger.
    pub fn record_bytes(&self) -> usize {
        let operations: usize = self.recorded().map(|operation| operation.encoded_len()).sum();
        operations + self.labels.encoded_len() + self.naming.encoded_len()
    }

    /// A transaction of linked operations. If the only operation begins or ends a pending transfer, the transaction has
    /// its id. For several operations, the id is derived from all of them, so that the same chain always is the same
    /// transaction.
    pub fn of_chain(operations: Vec<Operation>) -> Transaction {
        let id = match &operations[..] {
            [one] if one.pending().is_some() => one.own_id().map(|named| named.id),
            _ => None,
        };
        let id = id.unwrap_or_else(|| TransferId(xxhash_rust::xxh3::xxh3_128(&to_vec(&operations))));
        Transaction::new(id, Vec::new(), operations)
    }

    /// Its name, and all accounts, keys and names that it uses, in the order in which they are written.
    #[inline]
    pub fn subjects(&self) -> impl Iterator<Item = Subject<'_>> {
        let conditions = self.conditions.iter().filter_map(Condition::subject);
        let name = self.name().filter(|_| planted!(Bug::NameAtFirstAccount => self.operations.is_empty(), else true));
        let conditions = name.map(Subject::Name).into_iter().chain(conditions);
        conditions.chain(self.operations.iter().flat_map(|operation| operation.subjects().into_iter().flatten()))
    }

    pub fn transfers(&self) -> impl Iterator<Item = &Transfer> {
        self.operations.iter().filter_map(|operation| match operation {
            Operation::Transfer(transfer) => Some(transfer),
            _ => None,
        })
    }

    pub fn creations(&self) -> impl Iterator<Item = &NewAccount> {
        self.operations.iter().filter_map(|operation| match operation {
            Operation::Create(new) => Some(new),
            _ => None,
        })
    }

    pub fn updates(&self) -> impl Iterator<Item = &Update> {
        self.operations.iter().filter_map(|operation| match operation {
            Operation::Update(update) => Some(update),
            _ => None,
        })
    }

    /// Whether it changes any data. A name always gets a record.
    pub fn writes(&self) -> bool {
        self.naming.is_some() || self.operations.iter().any(Operation::writes)
    }

    /// Whether it changes a key. Its commit then has a [revision](super::Revision).
    #[inline]
    pub fn writes_keys(&self) -> bool {
        self.operations.iter().any(Operation::writes_key)
    }

    /// Whether it has the form that an [unrecorded](Transaction::is_unrecorded) transaction needs.
    pub fn may_be_unrecorded(&self) -> bool {
        let [Condition::Revision(required)] = &self.conditions[..] else { return false };
        let [Operation::Put(Put { key, .. }) | Operation::Delete(key)] = &self.operations[..] else { return false };
        // Under that id, a deletion would pass for an expiry, which has no author.
        *key == required.key && self.id != key.expiry_id() && self.naming.is_none() && self.labels.is_empty()
    }

    /// Whether a grant has the permissions, ledgers, keys, names and amounts that it names. Only the state knows the
    /// ledgers of accounts.
    pub fn is_allowed_by(&self, by: &Grant) -> bool {
        self.names_allowed_by(by)
            && by.permissions().has_all(self.permissions())
            && self.operations.iter().all(|operation| {
                let is_hidden =
                    |subject| matches!(subject, Some(Subject::Key(key)) if !by.has_for_key(operation.access(), key));
                operation.is_within(by) && !operation.subjects().into_iter().any(is_hidden)
            })
    }

    /// Whether a grant allows its name, its labels, and the ledgers that it declares.
    #[inline]
    pub fn names_allowed_by(&self, by: &Grant) -> bool {
        let reads = |ledger: &u32| by.has_in_ledger(Permission::Read, *ledger);
        let allows_label = |label: &Label| match label {
            Label::Account { ledger, .. } => reads(ledger),
            // The name of a ledger belongs to no ledger until it is defined.
            Label::Ledger(_) => by.has_in_all_ledgers(Permission::Books),
        };
        let allows = |naming: &Naming| by.may_decide(&naming.name) && naming.ledgers.iter().all(reads);
        self.naming.as_deref().is_none_or(allows) && self.labels.iter().all(allows_label)
    }

    /// Whether it runs under its user's id across groups. Even a read gets an outcome there, so with an id of its
    /// choice, a reader could use up that of a payment.
    pub fn keeps_id(&self, by: &Grant) -> bool {
        self.writes() || by.has_everywhere(Permission::Write)
    }

    /// Whether `replies` fit the operations. Used to check values from other groups before they take effect.
    pub fn matches_replies(&self, replies: &[Reply]) -> bool {
        let mut pairs = self.operations.iter().zip(replies);
        self.operations.len() == replies.len() && pairs.all(|(operation, reply)| operation.matches_reply(reply))
    }

    /// A digest of the whole content. The same id with a different digest is an `id_conflict`.
    pub fn digest(&self) -> ContentDigest {
        ContentDigest::of(self)
    }

    /// The work of its conditions and operations, in the steps of applying an entry; 0 for a small transaction.
    #[inline]
    pub fn steps(&self) -> usize {
        let note = self.naming.as_ref().map_or(0, |naming| naming.note.len() + naming.ledgers.len());
        let proof = self.refund_proof().map_or(0, |proof| PROOF_STEPS + proof.slots());
        let chart = if self.sets_chart() { CHART_STEPS } else { 0 };
        self.parts() / OPERATIONS_PER_STEP + note / NOTE_BYTES_PER_STEP + proof + chart
    }

    /// The number of its conditions, operations and labels. Two labels cost about as much as a transfer.
    fn parts(&self) -> usize {
        self.conditions.len() + self.operations.len() + self.labels.len() / 2
    }

    /// Whether it may cost much more than a transfer: it is long, or copies stored values.
    pub fn is_costly(&self) -> bool {
        let copies = |operation: &Operation| {
            matches!(operation, Operation::Append(_) | Operation::Swap(_) | Operation::Get(_) | Operation::Scan(_))
        };
        self.steps() > 0 || self.operations.iter().any(copies)
    }

    /// The memory that it takes once it is decoded, in bytes. It decides what may wait, so it is the same on every
    /// platform.
    pub fn memory(&self) -> usize {
        self.encoded_len() + OPERATION_MEMORY * self.parts()
    }

    /// Whether it may share a command across groups with others: no operation has a reply, and it takes less than 4 KiB
    /// of memory. For example, a named payment with five legs does.
    pub fn is_small(&self) -> bool {
        !self.operations.iter().any(Operation::has_reply) && self.memory() < SMALL_MEMORY
    }

    /// Whether it is a *plain payment*: a name with a few transfers, and nothing else. It needs no locks, and only the
    /// home of its name has to look up an id.
    ///
    /// A transfer with an id of its own rules that out. Only the group of its debit account knows whether that id is
    /// used, and skipping the lookup would post the transfer twice.
    #[inline]
    pub fn is_plain_payment(&self) -> bool {
        let is_plain = |operation: &Operation| match operation {
            Operation::Transfer(transfer) => planted!(Bug::OwnIdIsPlain => true, else transfer.id == TransferId(0)),
            _ => false,
        };
        self.naming.as_ref().is_some_and(|naming| naming.refund.is_none())
            && self.conditions.is_empty()
            && self.labels.is_empty()
            && (1..=PLAIN_TRANSFERS_LIMIT).contains(&self.operations.len())
            && self.operations.iter().all(is_plain)
    }

    /// Rejects a transaction whose rows would mislead readers: one with a date after [`Date::LAST`], or with an
    /// explicit id that equals one of its derived ids. `txn` returns its identity. These are not [validation
    /// errors](Transaction::validation_error), because a restored backup may have the outcome of such a transaction,
    /// and a retry must get it.
    pub fn reject_if_misleading(&self, txn: impl FnOnce() -> TxnId, today: Date) -> Option<Rejection> {
        let is_too_late = |operation: &Operation| match operation {
            Operation::Transfer(transfer) => transfer.is_too_late(),
            Operation::Capture(capture) => capture.effective_at > Date::LAST,
            Operation::Hold(PlaceHold { transfer, timeout }) => {
                let expires_late = timeout.is_some_and(|timeout| today + timeout > Date::LAST);
                transfer.is_too_late() || planted!(Bug::DateUnbounded => false, else expires_late)
            }
            _ => false,
        };
        let late = self.operations.iter().position(is_too_late).map(|index| (Reason::Overflow, index));
        let (reason, index) = late.or_else(|| Some((Reason::IdConflict, self.derived_id_collision(txn)?)))?;
        planted!(Bug::DerivedIdTaken => if reason == Reason::IdConflict { return None }, else {});
        Some(Rejection::new(reason).or(RejectionCause::Operation(index as u32)))
    }

    /// The index of an operation whose id is derived for another one. `txn` returns the transaction's identity.
    pub fn derived_id_collision(&self, txn: impl FnOnce() -> TxnId) -> Option<usize> {
        let all = || self.operations.iter().enumerate();
        let own = || all().filter_map(|(index, operation)| Some((operation.own_id()?.id, index)));
        let posts = |operation: &Operation| {
            matches!(operation, Operation::Transfer(_) | Operation::Capture(_)) && operation.own_id().is_none()
        };
        // Skip the hashing when no collision is possible, as in an ordinary payment.
        if (self.operations.len() <= COLLISION_DISTANCE && own().next().is_none()) || !self.operations.iter().any(posts)
        {
            return None;
        }
        let txn = txn();
        let mut ids: BTreeMap<_, _> = own().collect();
        all().filter(|(_, operation)| posts(operation)).find_map(|(index, _)| ids.insert(txn.posting_id(index), index))
    }

    /// Why the transaction is invalid in any state; `None` if it is not.
    pub fn validation_error(&self) -> Option<&'static str> {
        if self.conditions.is_empty() && self.operations.is_empty() && self.naming.is_none() {
            return Some("at least one condition or operation");
        }
        if self.is_unrecorded && !self.may_be_unrecorded() {
            return Some("one put or deletion that requires its key's revision, in an unrecorded transaction");
        }
        self.operation_error().or_else(|| self.name_error()).or_else(|| self.label_error())
    }

    fn update_error(&self) -> Option<&'static str> {
        let mut forced = BTreeMap::new();
        for update in self.updates() {
            let twice =
                forced.insert(update.account, update.forced).map(|_| "each account updated once in one transaction");
            if let Some(fault) = twice.or_else(|| update.validation_error()) {
                return Some(fault);
            }
        }
        let holds = |operation: &Operation| match operation {
            Operation::Hold(hold) => forced.get(&hold.transfer.debit) == Some(&true),
            _ => false,
        };
        self.operations.iter().any(holds).then_some("no new hold against an account whose debits are forced")
    }

    fn name_error(&self) -> Option<&'static str> {
        for condition in &self.conditions {
            match condition {
                Condition::Never(_) if self.naming.is_none() => {
                    return Some("a name, for a condition that never holds");
                }
                // These say something about the id, not about the content.
                Condition::Never(Reason::Cancelled | Reason::IdConflict | Reason::ZeroId) => {
                    return Some("a reason other than `cancelled`, `id_conflict` and `zero_id`");
                }
                Condition::Never(Reason::HoldsLimit | Reason::Frozen | Reason::PeriodClosed | Reason::NoFloor) => {
                    return Some("a reason that a client may give");
                }
                _ => {}
            }
        }
        let Some(naming) = &self.naming else {
            // Its id would belong to a shard's reserved account, which does not follow that name's home to another
            // group.
            let begins_at_home = matches!(self.subjects().next(), Some(Subject::Name(name)) if name.home().is_some());
            return begins_at_home.then_some("a name, if it begins with a condition on a name that says its home");
        };
        if self.id != naming.name.id() {
            return Some("the id that is derived from the transaction's name");
        }
        if naming.refund.as_ref().is_some_and(|proof| !proof.fits(self)) {
            return Some(
                "a refund's proof of ordered transfers and at most 1024 slots, with a condition on its payment",
            );
        }
        let is_bound =
            |guard: &&Condition| matches!(guard, Condition::AvailableAtLeast(_) | Condition::AvailableAtMost(_));
        if self.guards().iter().filter(is_bound).count() != usize::from(naming.guards) {
            return Some("guards that are its last conditions, and bound available amounts");
        }
        // Otherwise the readers of other ledgers would see these operations in the record.
        if naming.ledgers.is_empty() && self.operations.iter().any(Operation::lacks_ledger) {
            return Some("declared ledgers, for a name that posts, voids, closes or opens");
        }
        (naming.ledgers.len() > OPERATIONS_LIMIT || self.record_bytes() > RECORD_LIMIT)
            .then_some("a record of at most 256 KiB, with at most 1,024 declared ledgers")
    }

    /// An account whose number is derived from a name is only created with that name, in the ledger that is part of the
    /// derivation. The accounts of a definition are only created together, and never opened.
    fn label_error(&self) -> Option<&'static str> {
        let created: BTreeMap<_, _> =
            self.creations().filter(|new| new.id.needs_label()).map(|new| (new.id, new)).collect();
        let labels = if created.is_empty() { BTreeMap::new() } else { self.labels_by_account() };
        let fits = |new: &&NewAccount| labels.get(&new.id).is_some_and(|label| label.ledger() == new.ledger);
        if planted!(Bug::LabelUnchecked => false, else !created.values().all(fits)) {
            return Some("the label of each new account whose number is derived from a name");
        }
        let is_created = |wanted: &NewAccount| created.get(&wanted.id) == Some(&wanted);
        let is_whole = |label: &Label| match label {
            Label::Ledger(ledger) => ledger.scale <= SCALE_LIMIT && ledger.accounts().iter().all(is_created),
            Label::Account { .. } => true,
        };
        if !self.labels.iter().all(is_whole) {
            return Some("a ledger's definition with a scale of at most 38, and the creation of both its accounts");
        }
        let switches = |operation: &Operation| match operation {
            Operation::Open(id) | Operation::Close(id) => id.is_definition(),
            _ => false,
        };
        self.operations.iter().any(switches).then_some("no opening or closing of an account that defines a ledger")
    }

    fn operation_error(&self) -> Option<&'static str> {
        let mut written: SmallVec<&Key, 8> = SmallVec::new();
        let mut swapped: SmallVec<&Key, 4> = SmallVec::new();
        let mut ids: SmallVec<TxnId, 4> = SmallVec::new();
        let mut pending: SmallVec<TxnId, 4> = SmallVec::new();
        let mut switched: SmallVec<AccountId, 4> = SmallVec::new();
        let mut has_updates = false;
        for operation in &self.operations {
            pending.extend(operation.pending());
            match operation.own_id() {
                // Both would be recorded, perhaps under one identity. Only an operation that is the whole transaction
                // may share its id.
                Some(named) if named.id == self.id && !self.shares_id_with_only_operation() => {
                    return Some("transfers with ids of their own, or with id 0, not with the transaction's");
                }
                named => ids.extend(named),
            }
            match operation {
                Operation::Put(Put { key, ttl: Some(ttl), .. }) if key.is_reserved() || !TTL_RANGE.contains(ttl) => {
                    return Some("a lifetime from 1 ms to 3,650 days, and none for a reserved key");
                }
                Operation::Append(Put { ttl: Some(_), .. }) => return Some("an append without a lifetime"),
                Operation::Put(Put { key, .. })
                | Operation::Append(Put { key, .. })
                | Operation::Add(Add { key, .. })
                | Operation::Delete(key) => written.push(key),
                Operation::Swap(Swap { left, right }) => swapped.extend([left, right]),
                Operation::Scan(Scan { from, to: Some(to), .. }) if from.part() != to.part() => {
                    return Some("a scan within the keys that share the part before the first `/`");
                }
                Operation::Hold(hold) if hold.transfer.id == TransferId(0) => {
                    return Some("pending transfers with ids of their own");
                }
                Operation::Close(account)
                | Operation::Open(account)
                | Operation::Create(NewAccount { id: account, .. }) => {
                    switched.push(*account);
                }
                Operation::Update(_) => has_updates = true,
                _ if operation.is_query_only() => return Some("no lists, records, labels or holds: queries read them"),
                _ => {}
            }
        }

        swapped.sort_unstable();
        written.sort_unstable();
        ids.sort_unstable();
        pending.sort_unstable();
        switched.sort_unstable();
        if has_duplicates(&swapped) || swapped.iter().any(|key| written.binary_search(key).is_ok()) {
            return Some("a key that is swapped and not written otherwise in the same transaction");
        }
        if has_duplicates(&ids) {
            return Some("transfers with different ids, or with id 0 for none, in one transaction");
        }
        if has_duplicates(&pending) {
            return Some("each pending transfer once in one transaction");
        }
        if has_duplicates(&switched) {
            return Some("each account created, closed or opened once in one transaction");
        }
        if has_updates { self.update_error() } else { None }
    }

    /// Whether its only operation begins or ends a pending transfer, under the transaction's id.
    fn shares_id_with_only_operation(&self) -> bool {
        let alone = self.conditions.is_empty() && self.operations.len() == 1 && self.naming.is_none();
        let first = self.operations.first().filter(|_| alone);
        first.is_some_and(|operation| {
            operation.pending().is_some() && operation.own_id().is_some_and(|named| named.id == self.id)
        })
    }
}

fn has_duplicates<T: PartialEq>(sorted: &[T]) -> bool {
    sorted.windows(2).any(|pair| pair[0] == pair[1])
}
