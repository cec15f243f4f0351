//! The transitions of accounts and pending transfers: immutable rows in the order of the changes.
//!
//! A hold has one row for its creation and one for its end. Like a posting, a row has all sides that the group owns,
//! and a move splits them. Once a hold has ended, only that row remains to answer a second attempt to end it.
//!
//! Rows are found by id: a creation by its account under the id 0, which no pending transfer has, and an end by the
//! identity of its pending transfer.

use drachma_protocol::ids::{AccountId, TransferId, TxnId};
use drachma_protocol::model::{Label, PendingState, PendingTransfer, Transition};
use drachma_protocol::time::{Date, Timestamp};
use drachma_protocol::wire::codec::{to_vec, wire_struct};

use super::attribute::Attribute;
use super::linked::HistoryLog;
use super::prefetch::HistoryLookup;
use super::row_owners::{RowOrigin, RowOwners};
use super::{History, shard_for};
use crate::lsm::attribute_index::Indexed;
use crate::users::Stamp;

/// A transition, and its place among all changes.
#[derive(Clone)]
pub(crate) struct TransitionRow {
    pub(crate) transition: Transition,
    pub(crate) stamp: Stamp,
    /// The number of the [ownership period](super::row_owners::OwnershipPeriod) that imported it; 0 if it was written
    /// here.
    pub(crate) period: u64,
}
wire_struct!(TransitionRow { transition, stamp, period });

fn creation_of(account: AccountId) -> TxnId {
    TxnId { id: TransferId(0), first: account }
}

impl Indexed for TransitionRow {
    type Attribute = Attribute;

    // No payment looks for a row here, unless it comes too late for its hold.
    const WEIGHT: usize = 4;
    const FILTER_BITS: usize = 6;

    fn attributes(&self) -> impl Iterator<Item = Attribute> {
        let (own, begun) = match &self.transition {
            Transition::Created((new, _)) if new.id == AccountId::of_ledger(new.ledger) => {
                ([Some(Attribute::Definition), None], None)
            }
            Transition::Created((new, _)) if !new.id.is_definition() => {
                ([Some(Attribute::Creation), Some(Attribute::Code(new.code))], None)
            }
            Transition::Hold(hold) if hold.state == PendingState::Open => ([None; 2], Some(hold)),
            Transition::Updated(updated) if !updated.only_forces() => {
                ([Some(Attribute::Updates(updated.account)), None], None)
            }
            _ => ([None; 2], None),
        };
        own.into_iter().flatten().chain(begun.into_iter().flat_map(Indexed::attributes))
    }

    fn date(&self) -> Date {
        self.stamp.date
    }

    fn timestamp(&self) -> Option<Timestamp> {
        Some(self.stamp.timestamp)
    }

    fn ledger(&self) -> u32 {
        self.transition.ledger()
    }

    fn id(&self) -> Option<TxnId> {
        match &self.transition {
            Transition::Created((new, _)) => Some(creation_of(new.id)),
            Transition::Hold(hold) if hold.state != PendingState::Open => Some(TxnId::from(&hold.transfer)),
            _ => None,
        }
    }
}

impl TransitionRow {
    pub(crate) fn origin(&self, position: u64) -> RowOrigin {
        RowOrigin { log: HistoryLog::Transitions, position, period: self.period }
    }

    /// The transition with only the sides that count.
    pub(crate) fn counted(&self, position: u64, row_owners: &RowOwners) -> Option<Transition> {
        self.transition.restricted_to(|account| row_owners.shard_of(account, self.origin(position)).is_some())
    }

    pub(super) fn digest(&self, position: u64) -> u128 {
        xxhash_rust::xxh3::xxh3_128(&to_vec(&(b't', position, self)))
    }
}

impl History {
    /// Appends a transition that takes effect here.
    pub(crate) fn add_transition(&mut self, transition: Transition, stamp: Stamp) {
        push(self, &TransitionRow { transition, stamp, period: 0 });
    }
}

/// How a pending transfer has ended at an account of this group that satisfies `is_wanted`. It has the row's sides that
/// count.
pub(crate) fn ended_hold(
    history: &History,
    txn: TxnId,
    is_wanted: impl Fn(AccountId) -> bool,
) -> Option<PendingTransfer> {
    history.prefetch.check(HistoryLookup::End(txn));
    history.transitions.find_map(txn, |position, row| match row.counted(position, &history.row_owners)? {
        Transition::Hold(hold) => hold.sides.restricted_to(&hold.transfer, &is_wanted).map(|_| hold),
        _ => None,
    })
}

/// The label with which an account of this group was created.
pub(crate) fn label(history: &History, account: AccountId) -> Option<Label> {
    let counts = |position, row: &TransitionRow| row.counted(position, &history.row_owners);
    match history.transitions.find_map(creation_of(account), counts)? {
        Transition::Created((_, label)) => label,
        _ => None,
    }
}

/// Adds a row that arrives with its accounts.
pub(crate) fn import(history: &mut History, row: &TransitionRow) {
    push(history, row);
}

fn push(history: &mut History, row: &TransitionRow) {
    let position = history.transitions.len();
    let [one, other] = row.transition.accounts();
    let mut shards = [one, other].map(|account| {
        let has_side = row.transition.restricted_to(|side| side == account).is_some();
        shard_for(history, account, row.origin(position)).filter(|_| has_side)
    });
    shards[1] = shards[1].filter(|shard| shards[0] != Some(*shard));
    for shard in shards.into_iter().flatten() {
        history.count_row(shard);
    }
    history.transitions.push(row, row.digest(position));
}
