//! The rows of the change stream.

use bytes::Bytes;

use super::controls::AppliedUpdate;
use super::digest::ContentDigest;
use super::grant::UserName;
use super::key::Key;
use super::key_entry::KeyEntry;
use super::outcome::Outcome;
use super::pending::PendingTransfer;
use super::record::{Record, RejectionCause};
use super::reserved::LedgerSetting;
use super::transfer::{Sides, Transfer};
use super::transition::Transition;
use crate::ids::{AccountId, TxnId};
use crate::time::Moment;
use crate::wire::codec::{from_slice, to_vec, wire_enum, wire_struct, wire_tags};

/// A row of a transaction.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct Change {
    /// The same in all rows of the transaction, in every group.
    pub at: Moment,
    /// The transaction. For a single transfer, its own id. An account that is created outside a transaction has the
    /// id 0, and a change without an outcome has [no account](TxnId::unrecorded).
    pub txn: TxnId,
    /// The user who asked for it, [if the reader may know](super::Grant::sees_authors_of_changes). An update has [its
    /// own rule](AppliedUpdate::shows_author_to).
    pub by: Option<UserName>,
    pub what: ChangeContent,
}
wire_struct!(Change { at, txn, by, what });

#[derive(Clone, Debug, Eq, PartialEq)]
pub enum ChangeContent {
    /// A transfer was posted.
    Posted(Posting),
    /// The transaction has its outcome, or an operation in it that has an id of its own.
    Outcome(Box<OutcomeChange>),
    /// An account was created, updated, closed or reopened, or a pending transfer began or ended.
    Transition(Box<Transition>),
    /// A key was written, or it was deleted or [has expired](Change::is_key_expiry).
    Key((Key, Option<KeyEntry>)),
}
wire_enum!(ChangeContent { 1 => Posted, 2 => Outcome, 3 => Transition, 4 => Key });

#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct Posting {
    pub transfer: Transfer,
    /// Its sides in the group that has returned the row. A reader joins them, so its consumers only see `Both`.
    pub sides: Sides,
    /// How it was sent.
    pub kind: PostingKind,
}
wire_struct!(Posting { transfer, sides, kind });

/// How a posting relates to the outcome of its transaction.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub enum PostingKind {
    /// A single transfer whose posting is also the outcome of its id.
    Alone,
    /// A single transfer whose outcome is a row of its own.
    Recorded,
    /// An operation of a transaction.
    Within,
}
wire_tags!(PostingKind { 1 => Alone, 2 => Recorded, 3 => Within });

/// The outcome of an id or a name.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct OutcomeChange {
    /// The id: that of the transaction, or of an operation in it.
    pub id: TxnId,
    /// The outcome; never `IdConflict`.
    pub outcome: Outcome,
    /// The digest of the content; `None` if the outcome applies to any content, as a cancellation does, or if the
    /// user [may not see it](super::Grant::sees_digests).
    pub digest: Option<ContentDigest>,
    /// For a rejection: its cause, unless it has no single one.
    pub blame: Option<RejectionCause>,
    /// For a name: its encoded [`Record`].
    pub record: Option<Bytes>,
}
wire_struct!(OutcomeChange { id, outcome, digest, blame, record });

impl OutcomeChange {
    /// Removes its digest and that of its note, for a user who [may not see them](super::Grant::sees_digests).
    pub fn withhold_digests(&mut self) {
        self.digest = None;
        self.record = self.decode_record().map(|record| to_vec(&record.without_digest()).into());
    }

    /// The record of the name, if it is one.
    pub fn decode_record(&self) -> Option<Record> {
        from_slice(self.record.as_ref()?).ok()
    }
}

impl Change {
    /// Whether it sets the time zone of a ledger that its transaction defines. That is part of the definition, and not
    /// a change to report.
    pub fn is_part_of_definition(&self, transaction: &[Change]) -> bool {
        let Some(updated) = self.what.updated() else { return false };
        let defines = |row: &Change| {
            let ChangeContent::Transition(transition) = &row.what else { return false };
            matches!(&**transition, Transition::Created((new, _)) if new.id == updated.account)
        };
        updated.setting == Some(LedgerSetting::TimeZone) && transaction.iter().any(defines)
    }

    /// Whether it changes a key without an outcome, as the only row of its transaction: by an [unrecorded
    /// write](super::Transaction::is_unrecorded), or by an expiry.
    pub fn is_unrecorded(&self) -> bool {
        self.txn.is_unrecorded() && matches!(self.what, ChangeContent::Key(_))
    }

    /// Whether it deletes a key whose lifetime has ended.
    pub fn is_key_expiry(&self) -> bool {
        self.txn.is_unrecorded()
            && matches!(&self.what, ChangeContent::Key((key, None)) if self.txn.id == key.expiry_id())
    }

    /// The memory that it takes, in bytes.
    pub fn bytes(&self) -> usize {
        size_of::<Change>()
            + match &self.what {
                ChangeContent::Posted(_) => 0,
                ChangeContent::Outcome(decided) => {
                    size_of::<OutcomeChange>() + decided.record.as_ref().map_or(0, Bytes::len)
                }
                ChangeContent::Transition(_) => size_of::<Transition>(),
                ChangeContent::Key((key, entry)) => {
                    key.as_bytes().len() + entry.as_ref().map_or(0, |entry| entry.value.as_bytes().len())
                }
            }
    }
}

impl ChangeContent {
    /// The update of an account, if it is one.
    pub fn updated(&self) -> Option<&AppliedUpdate> {
        let ChangeContent::Transition(transition) = self else { return None };
        if let Transition::Updated(updated) = &**transition { Some(updated) } else { None }
    }

    /// The accounts that it changes, if any. Both are the same unless it is a posting or a hold.
    pub fn accounts(&self) -> Option<[AccountId; 2]> {
        match self {
            ChangeContent::Posted(posting) => Some([posting.transfer.debit, posting.transfer.credit]),
            ChangeContent::Transition(transition) => Some(transition.accounts()),
            ChangeContent::Outcome(_) | ChangeContent::Key(_) => None,
        }
    }

    /// The hold that it begins or ends, if any.
    pub fn hold(&self) -> Option<&PendingTransfer> {
        let ChangeContent::Transition(transition) = self else { return None };
        if let Transition::Hold(hold) = &**transition { Some(hold) } else { None }
    }

    /// The transfer of a posting or a hold, and the row's sides.
    pub fn transfer_and_sides(&self) -> Option<(&Transfer, Sides)> {
        match self {
            ChangeContent::Posted(posting) => Some((&posting.transfer, posting.sides)),
            ChangeContent::Transition(transition) => match &**transition {
                Transition::Hold(hold) => Some((&hold.transfer, hold.sides)),
                _ => None,
            },
            _ => None,
        }
    }
}

/// Selects rows of the change stream. A row of the ledger must match all of `ledger`, `account` and `code` that are
/// given. A transaction with a selected row also has its outcome, and with it its name.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct ChangeFilter {
    /// Whether to select rows of the ledger at all: accounts, postings, holds and rejections.
    pub of_ledger: bool,
    /// Only this ledger.
    pub ledger: Option<u32>,
    /// Only this account, on either side of a transfer.
    pub account: Option<AccountId>,
    /// Only transfers, holds and new accounts with this code.
    pub code: Option<u16>,
    /// The changes of the keys that begin with these bytes; `None` for no keys.
    pub keys: Option<Bytes>,
}
wire_struct!(ChangeFilter { of_ledger, ledger, account, code, keys });

impl ChangeFilter {
    pub const ALL: ChangeFilter =
        ChangeFilter { of_ledger: true, ledger: None, account: None, code: None, keys: Some(Bytes::new()) };

    /// Every row but those of keys.
    pub const LEDGER: ChangeFilter =
        ChangeFilter { of_ledger: true, ledger: None, account: None, code: None, keys: None };

    pub const NONE: ChangeFilter =
        ChangeFilter { of_ledger: false, ledger: None, account: None, code: None, keys: None };

    /// Whether it selects every row of the ledger.
    pub fn has_whole_ledger(&self) -> bool {
        self.of_ledger && self.ledger.is_none() && self.account.is_none() && self.code.is_none()
    }

    /// Whether it selects something of this ledger, these accounts and this code.
    pub fn has(&self, ledger: Option<u32>, accounts: &[AccountId], code: Option<u16>) -> bool {
        self.of_ledger
            && self.ledger.is_none_or(|wanted| Some(wanted) == ledger)
            && self.account.is_none_or(|wanted| accounts.contains(&wanted))
            && self.code.is_none_or(|wanted| Some(wanted) == code)
    }

    /// Whether it selects a row for its own sake. Only a record says what a rejected transaction was about, so a
    /// rejected id has no ledger and no code, and only its first account.
    pub fn selects(&self, row: &ChangeContent) -> bool {
        match row {
            ChangeContent::Key((key, _)) => self.keys.as_ref().is_some_and(|prefix| key.as_bytes().starts_with(prefix)),
            _ if self.has_whole_ledger() => true,
            ChangeContent::Posted(Posting { transfer, .. }) => {
                self.has(Some(transfer.ledger), &[transfer.debit, transfer.credit], Some(transfer.code))
            }
            ChangeContent::Transition(transition) => {
                let code = match &**transition {
                    Transition::Created((new, _)) => Some(new.code),
                    Transition::Hold(hold) => Some(hold.transfer.code),
                    Transition::Switched(_) | Transition::Updated(_) => None,
                };
                self.has(Some(transition.ledger()), &transition.accounts(), code)
            }
            ChangeContent::Outcome(decided) if decided.outcome == Outcome::Committed => false,
            ChangeContent::Outcome(decided) => {
                let Some(Record { ledgers, operations, .. }) = decided.decode_record() else {
                    return self.has(None, &[decided.id.first], None);
                };
                let subjects = operations.iter().flat_map(|(_, operation)| operation.subjects()).flatten();
                let accounts: Vec<_> = subjects.filter_map(|subject| subject.account()).collect();
                ledgers.into_iter().any(|ledger| self.has(Some(ledger), &accounts, None))
            }
        }
    }
}
