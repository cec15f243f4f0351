//! The messages and commands of bundles, in which many raw transfers and plain payments share one two-phase commit.
//!
//! The home sends each target a [`Bundle`] with that target's sides, collects the [`BundleVote`]s, logs one
//! [`BundleDecide`], and sends each target its [`BundleEnd`]. See "Bundles" in `actors/src/two_phase_commit/mod.rs`.

use bytes::Bytes;
use smallvec::SmallVec;

use crate::ids::{Ballot, BundleId, GroupId, TransferId, TxnId};
use crate::model::{Action, Grant, PLAIN_TRANSFERS_LIMIT, Rejection, Sides, Transfer};
use crate::planted::planted;
use crate::time::{Moment, Span, Timestamp};
use crate::wire::codec::{Decode, DecodeError, Encode, Reader, encode_array_len, wire_struct};

/// Maximum number of items in a bundle.
pub const BUNDLE_LIMIT: usize = 4096;

/// Maximum encoded size of an item in bytes. Larger transactions wait for their user's share of the log.
pub const ITEM_BYTES: usize = 2048;

/// Maximum encoded size of all items of a bundle in bytes.
pub const BUNDLE_BYTES: usize = 256 * 1024;

/// Maximum number of one home's bundles that a target keeps open, so that a home that is down cannot fill it.
pub const BUNDLES_PER_TARGET: usize = 64;

/// Maximum number of different grants in a bundle.
const GRANTS_PER_BUNDLE: usize = 64;

/// One target's part of a bundle. Applying it yields the target's votes.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub struct Bundle {
    pub id: BundleId,
    /// The number of items with a side in the target, at most [`BUNDLE_LIMIT`].
    pub count: u32,
    /// These [items](BundleItem) one after the other, opaque until they are applied.
    pub body: Bytes,
    /// Their users, by position.
    pub by: BundleGrants,
}
wire_struct!(Bundle { id, count, body, by });

impl Bundle {
    /// Its items; `None` if it is malformed.
    pub fn items(&self) -> Option<Vec<BundleItem>> {
        let mut reader = Reader::new(&self.body);
        let items = (0..self.checked_count()?).map(|_| BundleItem::decode(&mut reader).ok()).collect::<Option<_>>()?;
        reader.finish().ok().map(|()| items)
    }

    /// The number of its items, unless that is beyond the limits.
    pub fn checked_count(&self) -> Option<usize> {
        Some(self.count as usize).filter(|count| (1..=BUNDLE_LIMIT).contains(count))
    }

    /// The vote that refuses all its items for one reason.
    pub fn refuse(&self, refusal: BundleRefusal) -> BundleVote {
        let count = self.count.min(BUNDLE_LIMIT as u32);
        let refused = (0..count).map(|position| (position, refusal)).collect();
        BundleVote { id: self.id, count, at: Moment::default(), refused }
    }
}

/// What a target needs to know of a raw transfer or a plain payment.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct BundleItem {
    /// The identity of a payment; `None` for a raw transfer, of which a target has the credit side.
    pub payment: Option<TxnId>,
    /// The transfers with a side in the target, in the order of their operations.
    pub legs: SmallVec<BundleLeg, 1>,
}

/// A transfer, with the sides that one group posts.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct BundleLeg {
    /// The index of its operation, from which the id of a payment's posting is derived.
    pub index: u32,
    pub transfer: Transfer,
    pub sides: Sides,
}
wire_struct!(BundleLeg { index, transfer, sides });

impl BundleItem {
    /// A target's share of an action. `groups` has the group of each side, as in [`BundleDecide::groups`].
    pub fn of(txn: TxnId, action: &Action, groups: &[GroupId], target: GroupId) -> BundleItem {
        let mut legs = SmallVec::new();
        for ((index, transfer), [debit, credit]) in (0..).zip(action.transfers()).zip(groups.as_chunks().0) {
            let sides = Sides::of(*debit == target, *credit == target);
            legs.extend(sides.map(|sides| BundleLeg { index, transfer: *transfer, sides }));
        }
        BundleItem { payment: action.transaction().map(|_| txn), legs }
    }

    pub fn txn(&self) -> TxnId {
        self.payment.unwrap_or_else(|| TxnId::from(&self.legs[0].transfer))
    }

    fn is_well_formed(&self) -> bool {
        let Some(txn) = self.payment else {
            return matches!(self.legs[..], [BundleLeg { index: 0, sides: Sides::Credit, .. }]);
        };
        let has_no_id = |leg: &BundleLeg| planted!(Bug::OwnIdIsPlain => true, else leg.transfer.id == TransferId(0));
        txn.first.is_name_home()
            && self.legs.iter().all(has_no_id)
            && self.legs.is_sorted_by(|one, next| one.index < next.index)
    }
}

impl Encode for BundleItem {
    fn encode(&self, out: &mut Vec<u8>) {
        encode_array_len(out, 1 + self.legs.len());
        self.payment.encode(out);
        for leg in &self.legs {
            leg.encode(out);
        }
    }
}

impl Decode for BundleItem {
    fn decode(reader: &mut Reader<'_>) -> Result<BundleItem, DecodeError> {
        let further = reader.array_within(2, 1 + PLAIN_TRANSFERS_LIMIT)?;
        let mut item = BundleItem { payment: Decode::decode(reader)?, legs: SmallVec::new() };
        for _ in 0..=further {
            item.legs.push(BundleLeg::decode(reader)?);
        }
        if item.is_well_formed() { Ok(item) } else { Err(DecodeError::Expected("a credit, or the legs of a payment")) }
    }
}

/// Why a group does not take its sides of an item.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum BundleRefusal {
    /// The current state does not allow the item. The home records the rejection, unless the id has an outcome.
    No(Rejection),
    /// It would have to wait, and nothing in a bundle does.
    Later,
    /// The group has no room for the bundle.
    Full,
    /// The group does not own one of the accounts.
    Moved,
    /// The user may not use one of the accounts.
    Denied,
}

// 64 and above are special, and anything else is a rejection.
impl Encode for BundleRefusal {
    fn encode(&self, out: &mut Vec<u8>) {
        match self {
            BundleRefusal::No(rejection) => rejection.encode(out),
            BundleRefusal::Later => 64u8.encode(out),
            BundleRefusal::Full => 65u8.encode(out),
            BundleRefusal::Moved => 67u8.encode(out),
            BundleRefusal::Denied => 68u8.encode(out),
        }
    }
}

impl Decode for BundleRefusal {
    fn decode(reader: &mut Reader<'_>) -> Result<BundleRefusal, DecodeError> {
        match Rejection::decode_or_tag(reader)? {
            Ok(rejection) => Ok(BundleRefusal::No(rejection)),
            Err(64) => Ok(BundleRefusal::Later),
            Err(65) => Ok(BundleRefusal::Full),
            Err(67) => Ok(BundleRefusal::Moved),
            Err(68) => Ok(BundleRefusal::Denied),
            Err(tag) => Err(DecodeError::Tag(tag)),
        }
    }
}

/// The votes of a target on its part of a bundle.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct BundleVote {
    pub id: BundleId,
    /// The number of items in the part.
    pub count: u32,
    /// When the votes were given. No item is decided at an earlier date or with a lower timestamp.
    pub at: Moment,
    /// The items that it refuses, by ascending position. It holds what all others need until the bundle ends.
    pub refused: Vec<(u32, BundleRefusal)>,
}
wire_struct!(BundleVote { id, count, at, refused });

impl BundleVote {
    /// Whether the positions ascend and lie within the part. Otherwise a refusal could pass for a yes.
    pub fn is_well_formed(&self) -> bool {
        self.refused.is_sorted_by(|(one, _), (next, _)| one < next)
            && self.refused.last().is_none_or(|(last, _)| *last < self.count)
    }

    /// The refusal of the item at a position; `None` for a yes.
    pub fn refusal(&self, position: u32) -> Option<BundleRefusal> {
        let found = self.refused.binary_search_by_key(&position, |(refused, _)| *refused).ok()?;
        Some(self.refused[found].1)
    }

    /// Whether any vote is yes. Otherwise the target keeps nothing of the bundle, and needs no end.
    pub fn holds_any(&self) -> bool {
        self.refused.len() < self.count as usize
    }
}

/// Decides all items of a bundle at its home, which has logged nothing about them before.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub struct BundleDecide {
    /// The ballot and number of the bundle, as in the ids of its parts.
    pub ballot: Ballot,
    pub number: u64,
    /// Grows with each decision that a leader proposes. Bundles are not decided in the order of their numbers.
    pub sequence: u64,
    /// For each transfer of each item: the group that posts its debit, and the group that posts its credit.
    pub groups: Vec<GroupId>,
    /// The votes that have arrived. A target that is missing here refuses everything.
    pub votes: Vec<BundleVote>,
    /// The users of the items.
    pub by: BundleGrants,
    /// The items one after the other, each an [`Action`], opaque until they are applied. This field comes last, so that
    /// the end of the command locates the items in its entry.
    pub body: Bytes,
}
wire_struct!(BundleDecide { ballot, number, sequence, groups, votes, by, body });

impl BundleDecide {
    /// Its items, up to the first that is malformed.
    pub fn actions(&self) -> impl Iterator<Item = Action> + use<'_> {
        let mut reader = Reader::new(&self.body);
        (0..BUNDLE_LIMIT).map_while(move |_| Action::decode(&mut reader).ok())
    }
}

/// Ends a target's part of a bundle: it posts the items that commit, and releases all others.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub struct BundleEnd {
    pub id: BundleId,
    /// The moment from which those of the commits are counted, which keeps them short.
    pub base: Moment,
    /// By ascending position. Ids would be ambiguous, because a retry may be in the same bundle as its original.
    pub commits: Vec<BundleCommit>,
}
wire_struct!(BundleEnd { id, base, commits });

/// An item that commits.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub struct BundleCommit {
    /// Its position in the target's part.
    pub position: u32,
    /// How far its date and its timestamp are after the [base](BundleEnd::base).
    pub date_offset: Span,
    pub timestamp_offset: u64,
}
wire_struct!(BundleCommit { position, date_offset, timestamp_offset });

impl BundleEnd {
    /// The end that commits nothing.
    pub fn abort(id: BundleId) -> BundleEnd {
        BundleEnd { id, ..BundleEnd::default() }
    }

    /// Adds the commit of the item at a position. `at` must not be before the base.
    pub fn commit(&mut self, position: u32, at: Moment) {
        let timestamp_offset = at.timestamp.0.checked_sub(self.base.timestamp.0).expect("no commit precedes the base");
        self.commits.push(BundleCommit { position, date_offset: at.date.since(self.base.date), timestamp_offset });
    }

    /// The date and timestamp of a commit, which are the same in all groups.
    pub fn moment_of(&self, commit: BundleCommit) -> Moment {
        let timestamp = Timestamp(self.base.timestamp.0.saturating_add(commit.timestamp_offset));
        Moment { date: self.base.date + commit.date_offset, timestamp }
    }
}

/// Acknowledges the end of a bundle, from applied state.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct BundleEnded {
    pub id: BundleId,
}
wire_struct!(BundleEnded { id });

/// The grants of the items of a bundle or a step batch. Most have one, which is then all that is stored.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub struct BundleGrants {
    grants: Vec<Grant>,
    /// Where the grant changes, in ascending order: the index of an item, and that of its grant.
    changes: Vec<(u32, u8)>,
}
wire_struct!(BundleGrants { grants, changes });

impl BundleGrants {
    /// Sets the grant of the items from `index` on. Returns false, and changes nothing, if there is no capacity for
    /// it.
    pub fn set(&mut self, index: u32, grant: &Grant) -> bool {
        let position = self.grants.iter().position(|known| known == grant).unwrap_or(self.grants.len());
        if position >= GRANTS_PER_BUNDLE {
            return false;
        }
        if position == self.grants.len() {
            self.grants.push(grant.clone());
        }
        if position != self.grant_index(index) {
            self.changes.push((index, position as u8));
        }
        true
    }

    /// Whether [`BundleGrants::set`] has capacity for a grant.
    pub fn has_room_for(&self, grant: &Grant) -> bool {
        self.grants.len() < GRANTS_PER_BUNDLE || self.grants.contains(grant)
    }

    /// The grant of an item.
    pub fn of(&self, index: u32) -> &Grant {
        self.grants.get(self.grant_index(index)).unwrap_or(&Grant::UNRESTRICTED)
    }

    /// The different grants.
    pub fn all(&self) -> &[Grant] {
        &self.grants
    }

    /// The position of an item's grant among [all](Self::all).
    pub fn grant_index(&self, index: u32) -> usize {
        let before = self.changes.partition_point(|(first, _)| *first <= index);
        self.changes[..before].last().map_or(0, |(_, position)| usize::from(*position))
    }
}
