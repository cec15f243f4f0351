//! Bundle records: cross-group transfers that are prepared and resolved together.
//!
//! A bundle goes from its *home*, the group of the debit accounts, to its *target*, the group of the credit accounts.
//! Both groups log a vote on each transfer, and a transfer commits if both votes are yes. The coordinator can therefore
//! answer clients before it has logged the `BundleEnd`, much as in CockroachDB's parallel commits (Taft et al., 2020).
//!
//! # Invariants
//!
//! - A bundle never waits. A transfer that would have to wait for an account is refused, and continues separately. So
//!   any operation may wait for a bundle without a deadlock, and bundles need no age.
//! - Each group keeps its votes until it has applied the `BundleEnd`, and the home applies it first. So a new leader of
//!   the home finds either the end or both sets of votes, from which it computes the same end.
//! - A target never votes yes or no afresh on a bundle that may have ended. A deposed leader that missed the first
//!   votes would answer its clients from the new ones. So the target remembers the last ended bundle of each home. For
//!   that bundle and earlier ones it only reports stored outcomes, or votes `Later`.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::sync::Arc;

use drachma_protocol::ids::{BundleId, GroupId, TxnId};
use drachma_protocol::message::command::{BUNDLE_LIMIT, BUNDLES_PER_TARGET, Bundle, BundleEnd};
use drachma_protocol::message::txn::{BundleRefusal, BundleVote};
use drachma_protocol::model::{Outcome, Reason, Transfer};
use drachma_protocol::time::Date;
use drachma_protocol::wire::codec::{Decode, DecodeError, Encode, Reader};

use crate::admission::lock_set::AccountEffect;
use crate::collections::table::Table;
use crate::digest::DigestSum;
use crate::output::PreparedBundle;
use crate::section::{InvalidRow, SectionRow};
use crate::shards::AccountRef;

#[derive(Clone, Debug)]
pub(crate) struct BundledTransfer {
    pub(crate) transfer: Transfer,
    pub(crate) checksum: u128,
    /// This group's account, on which the amount is reserved. `None` unless the vote is yes.
    pub(crate) place: Option<AccountRef>,
    /// Whether its id is in progress because of this bundle; only at home.
    pub(crate) in_progress: bool,
}

/// A bundle that is prepared here.
#[derive(Clone, Debug)]
pub(crate) struct OpenBundle {
    pub(crate) bundle: Bundle,
    pub(crate) vote: BundleVote,
    pub(crate) transfers: Vec<BundledTransfer>,
}

impl OpenBundle {
    fn to_prepared(&self) -> PreparedBundle {
        PreparedBundle { bundle: self.bundle.clone(), vote: self.vote.clone() }
    }

    /// Whether an end agrees with the votes here: every transfer that it commits is prepared, or had committed before.
    pub(crate) fn agrees_with(&self, end: &BundleEnd) -> bool {
        let is_refused = |index: u32| end.refused.binary_search_by_key(&index, |(refused, _)| *refused).is_ok();
        let was_committed = |refusal: BundleRefusal| refusal == BundleRefusal::Known(Outcome::Committed);
        let ascending = end.refused.windows(2).all(|pair| pair[0].0 < pair[1].0);
        let within = end.refused.last().is_none_or(|(last, _)| (*last as usize) < self.transfers.len());
        let mut refused = self.vote.refused.iter();
        ascending
            && within
            && (end.at.is_none() || end.count as usize == self.transfers.len())
            && (end.at.is_none() || refused.all(|(index, refusal)| was_committed(*refusal) || is_refused(*index)))
    }

    fn held(&self) -> usize {
        self.transfers.len() - self.vote.refused.len()
    }
}

/// A bundle in a snapshot. The transfers are derived from its body.
pub(crate) struct BundleRecord(pub(crate) Arc<OpenBundle>);

impl Encode for BundleRecord {
    fn encode(&self, out: &mut Vec<u8>) {
        let OpenBundle { bundle, vote, transfers: _ } = &*self.0;
        (bundle, vote).encode(out);
    }
}

impl SectionRow for BundleRecord {
    fn digest(&self, sum: &mut DigestSum) {
        let OpenBundle { bundle, vote, transfers: _ } = &*self.0;
        sum.row(b'u', &[bundle, vote]);
    }
}

impl SectionRow for BundleEnd {
    fn digest(&self, sum: &mut DigestSum) {
        sum.row(b'e', &[self]);
    }
}

/// The last bundle of a home that has ended here.
impl SectionRow for BundleId {
    fn digest(&self, sum: &mut DigestSum) {
        sum.row(b'l', &[self]);
    }
}

#[derive(Clone)]
pub struct Bundles {
    open: BTreeMap<BundleId, Arc<OpenBundle>>,
    /// At home: bundles that have ended, until their targets have acknowledged that.
    ended: BTreeMap<BundleId, Arc<BundleEnd>>,
    /// At the target: for each home, the greatest of its bundles that has ended.
    last: BTreeMap<GroupId, BundleId>,
    /// At home: 64-bit hashes of the ids in progress. A collision is harmless: the two transfers run one after the
    /// other.
    ids: Table<u64, ()>,
    /// The number of prepared transfers by home and target. Limits apply per pair, so an unreachable group cannot use
    /// up the capacity for the others.
    held: BTreeMap<(GroupId, GroupId), usize>,
}

pub(crate) struct BundlesSnapshot {
    pub(crate) open: Vec<BundleRecord>,
    pub(crate) ends: Vec<Arc<BundleEnd>>,
    /// The last bundle of each other group.
    pub(crate) last: Vec<BundleId>,
}

fn short_hash(txn: TxnId) -> u64 {
    let id = txn.id.0;
    let first = txn.first.0;
    // The factor is that of Fibonacci hashing: 2^64 divided by the golden ratio.
    (id as u64 ^ (id >> 64) as u64) ^ (first as u64).rotate_left(32).wrapping_mul(0x9e37_79b9_7f4a_7c15)
}

impl Bundles {
    /// No bundles. `seed` is for the hash table.
    pub(crate) fn new(seed: u64) -> Bundles {
        let (open, ended, last, held) = Default::default();
        Bundles { open, ended, last, ids: Table::new(seed, 64), held }
    }

    /// A bundle that is prepared here.
    pub(crate) fn open(&self, id: BundleId) -> Option<&OpenBundle> {
        self.open.get(&id).map(|open| &**open)
    }

    /// All bundles that are prepared here.
    pub(crate) fn all_open(&self) -> impl Iterator<Item = &OpenBundle> {
        self.open.values().map(|open| &**open)
    }

    /// Whether any bundle is prepared here, even one that holds nothing.
    pub(crate) fn has_votes(&self) -> bool {
        !self.open.is_empty()
    }

    /// Whether the end of a bundle is recorded here.
    pub(crate) fn has_ended(&self, id: BundleId) -> bool {
        self.ended.contains_key(&id)
    }

    /// Whether a bundle of another group may already have ended here.
    pub(crate) fn may_have_ended(&self, id: BundleId) -> bool {
        self.last.get(&id.home).is_some_and(|last| id <= *last)
    }

    /// Whether an id of this group is in an open bundle. A hash collision can cause a false positive.
    pub(crate) fn is_in_progress(&self, txn: TxnId) -> bool {
        !self.ids.is_empty() && self.ids.get(&short_hash(txn)).is_some()
    }

    /// Whether no more bundles of a home may be prepared here.
    pub(crate) fn is_full_for(&self, home: GroupId) -> bool {
        let first = BundleId { home, ..BundleId::default() };
        self.open.range(first..).take_while(|(id, _)| id.home == home).count() >= BUNDLES_PER_TARGET
    }

    /// Records that an id of this group is in progress.
    pub(crate) fn begin(&mut self, txn: TxnId) {
        assert!(self.ids.insert(short_hash(txn), ()).is_none(), "an id is in progress once");
    }

    /// Records that an id of this group is no longer in progress.
    pub(crate) fn end(&mut self, txn: TxnId) {
        assert!(self.ids.remove(&short_hash(txn)).is_some(), "an id that ends was in progress");
    }

    pub(crate) fn insert(&mut self, open: OpenBundle) {
        if open.held() > 0 {
            *self.held.entry((open.bundle.id.home, open.bundle.id.target)).or_default() += open.held();
        }
        assert!(self.open.insert(open.bundle.id, Arc::new(open)).is_none(), "a bundle is prepared once");
    }

    /// Removes a bundle. The caller must release what it holds.
    pub(crate) fn remove(&mut self, id: BundleId) -> Option<OpenBundle> {
        let open = Arc::unwrap_or_clone(self.open.remove(&id)?);
        if let Entry::Occupied(mut held) = self.held.entry((id.home, id.target)) {
            *held.get_mut() -= open.held();
            if *held.get() == 0 {
                held.remove();
            }
        }
        Some(open)
    }

    /// Keeps the end of a bundle of this group until its target has acknowledged it.
    pub(crate) fn keep_end(&mut self, end: BundleEnd) {
        assert!(self.ended.insert(end.id, Arc::new(end)).is_none(), "a bundle ends once");
    }

    /// Records that a bundle of another group has ended.
    pub(crate) fn record_end(&mut self, id: BundleId) {
        let last = self.last.entry(id.home).or_insert(id);
        *last = id.max(*last);
    }

    /// Deletes the end of a bundle, which its target has acknowledged.
    pub(crate) fn forget(&mut self, id: BundleId) {
        self.ended.remove(&id);
    }

    /// The number of transfers that are held in bundles from one group to another.
    pub(crate) fn held(&self, home: GroupId, target: GroupId) -> usize {
        self.held.get(&(home, target)).copied().unwrap_or(0)
    }

    pub(crate) fn held_len(&self) -> usize {
        self.held.values().sum()
    }

    /// The number of ends whose acknowledgement is missing.
    pub(crate) fn ends_len(&self) -> usize {
        self.ended.len()
    }

    /// All prepared transfers, each with its bundle and the date of the vote.
    pub(crate) fn transfers(&self) -> impl Iterator<Item = (BundleId, Date, &BundledTransfer)> {
        self.open.values().flat_map(|open| {
            let held = open.transfers.iter().filter(|transfer| transfer.place.is_some());
            held.map(|transfer| (open.bundle.id, open.vote.at.date, transfer))
        })
    }

    /// Whether a transfer that `matches` was prepared by `requested_at`, and may still commit with a date before
    /// `until`.
    pub(crate) fn is_any_held(
        &self,
        until: Option<Date>,
        requested_at: Date,
        matches: impl Fn(&BundledTransfer) -> bool,
    ) -> bool {
        let in_time = |since: Date| since <= requested_at && until.is_none_or(|until| since < until);
        let mut open = self.open.values().filter(|open| in_time(open.vote.at.date));
        open.any(|open| open.transfers.iter().any(|transfer| transfer.place.is_some() && matches(transfer)))
    }

    /// The open bundles whose home is `group`.
    pub fn coordinated_by(&self, group: GroupId) -> Vec<PreparedBundle> {
        self.all_open().filter(|open| open.bundle.id.home == group).map(OpenBundle::to_prepared).collect()
    }

    /// The open bundles whose home is another group than `group`.
    pub fn coordinated_elsewhere(&self, group: GroupId) -> Vec<PreparedBundle> {
        self.all_open().filter(|open| open.bundle.id.home != group).map(OpenBundle::to_prepared).collect()
    }

    /// The bundles of this group that have ended, and whose targets have not acknowledged it.
    pub fn ends(&self) -> Vec<BundleEnd> {
        self.ended.values().map(|end| BundleEnd::clone(end)).collect()
    }

    pub(crate) fn digest(&self, sum: &mut DigestSum) {
        for open in self.open.values() {
            BundleRecord(Arc::clone(open)).digest(sum);
        }
        for end in self.ended.values() {
            end.digest(sum);
        }
        for last in self.last.values() {
            last.digest(sum);
        }
    }

    /// Whether a transfer is prepared here as part of a bundle.
    pub fn is_prepared(&self, txn: TxnId) -> bool {
        self.transfers().any(|(_, _, bundled)| TxnId::from(&bundled.transfer) == txn)
    }

    pub(crate) fn snapshot(&self) -> BundlesSnapshot {
        // The ids and the count are derived from the rows.
        let Bundles { open, ended, last, ids: _, held: _ } = self;
        let open = open.values().map(|open| BundleRecord(Arc::clone(open)));
        BundlesSnapshot {
            open: open.collect(),
            ends: ended.values().cloned().collect(),
            last: last.values().copied().collect(),
        }
    }

    pub(crate) fn load_last(&mut self, id: BundleId) -> Result<(), InvalidRow> {
        self.last.insert(id.home, id).map_or(Ok(()), |_| Err("the last bundle of a group twice"))
    }

    pub(crate) fn load_end(&mut self, end: BundleEnd) -> Result<(), InvalidRow> {
        if self.ended.contains_key(&end.id) {
            return Err("the end of a bundle twice");
        }
        self.keep_end(end);
        Ok(())
    }

    /// Asserts the invariants that hold between two entries.
    pub(crate) fn check(&self) {
        assert!(self.held.is_empty() || !self.open.is_empty(), "only open bundles hold something");
        assert!(self.ids.is_empty() || !self.open.is_empty(), "only transfers of open bundles are in progress");
    }
}

/// Decodes `count` transfers of a bundle's body into `transfers`, and advances `offset` past them.
pub(crate) fn decode_transfers(
    body: &[u8],
    offset: &mut usize,
    count: usize,
    transfers: &mut Vec<BundledTransfer>,
) -> Result<(), DecodeError> {
    let rest = &body[*offset..];
    let mut reader = Reader::new(rest);
    for _ in 0..count {
        let from = &rest[rest.len() - reader.remaining()..];
        let transfer = Transfer::decode(&mut reader)?;
        let checksum = xxhash_rust::xxh3::xxh3_128(&from[..from.len() - reader.remaining()]);
        transfers.push(BundledTransfer { transfer, checksum, place: None, in_progress: false });
    }
    *offset = body.len() - reader.remaining();
    Ok(())
}

/// The transfers of a bundle; `None` if it is malformed.
pub(crate) fn transfers_of(bundle: &Bundle) -> Option<Vec<BundledTransfer>> {
    let (mut offset, count) = decode_header(bundle)?;
    let mut transfers = Vec::with_capacity(count);
    decode_transfers(&bundle.body, &mut offset, count, &mut transfers).ok()?;
    (offset == bundle.body.len()).then_some(transfers)
}

/// The offset of the first transfer of a bundle, and their number.
pub(crate) fn decode_header(Bundle { count, body, .. }: &Bundle) -> Option<(usize, usize)> {
    let mut reader = Reader::new(body);
    let announced = reader.array_len().ok()?;
    let fits = announced == *count && (1..=BUNDLE_LIMIT).contains(&(announced as usize));
    fits.then_some((body.len() - reader.remaining(), announced as usize))
}

/// Whether the home stores a refusal as the id's outcome when the bundle ends. The id stays in progress until then, so
/// that all retries get the same response.
pub(crate) fn is_recorded(refusal: BundleRefusal) -> bool {
    matches!(refusal, BundleRefusal::No(reason) if ![Reason::IdConflict, Reason::ZeroId].contains(&reason))
}

pub(crate) fn effect(id: BundleId, is_home: bool, transfer: &Transfer, place: AccountRef) -> AccountEffect {
    assert!(id.home != id.target, "a bundle is between two groups");
    if is_home { AccountEffect::debit(place, transfer.amount) } else { AccountEffect::credit(place, transfer.amount) }
}
