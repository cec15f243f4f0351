//! The records of bundles, in which many raw transfers and plain payments share one two-phase commit.
//!
//! The *home* of a bundle owns the ids of its items. Every other group with one of their accounts is a *target*. A
//! target reserves its sides and votes, and keeps one record until the end arrives. The home reserves nothing: it
//! decides all items in one command, and keeps the ends until the targets have applied them.
//! `actors/src/two_phase_commit/mod.rs` has the proof.
//!
//! # Invariants
//!
//! - A bundle never waits, so any operation may wait for one without a deadlock.
//! - A bundle is *open* at a target from a yes vote until its end, and gets no other votes meanwhile.
//! - A target looks up no id, so only its *mark* keeps a late copy from reserving and posting again. The mark is the
//!   greatest of a home's bundles that has ended here. No bundle at or below it is ever opened.
//! - The home keeps each end that commits something until its target has acknowledged it. It forgets all others at
//!   once, because an unknown bundle counts as aborted.
//! - Marks and ends belong to the group. They never move with a shard.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::sync::Arc;

use drachma_protocol::ids::{BundleId, GroupId, TxnId};
use drachma_protocol::message::bundle::{BUNDLES_PER_TARGET, Bundle, BundleEnd, BundleVote};
use drachma_protocol::model::Transfer;
use drachma_protocol::time::Date;
use drachma_protocol::wire::codec::Encode;
use smallvec::SmallVec;

use crate::admission::lock_set::{AccountEffect, AccountEffects};
use crate::digest::DigestSum;
use crate::section::{InvalidRow, SectionRow};
use crate::shards::AccountRef;

/// A transfer, with those of its accounts at which this group posts it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LocalLeg {
    /// The index of its operation.
    pub(crate) index: u32,
    pub(crate) transfer: Transfer,
    pub(crate) debit: Option<AccountRef>,
    pub(crate) credit: Option<AccountRef>,
}

pub(crate) type LocalLegs = SmallVec<LocalLeg, 1>;

impl LocalLeg {
    pub(crate) fn places(&self) -> impl Iterator<Item = AccountRef> + use<> {
        [self.debit, self.credit].into_iter().flatten()
    }

    /// The transfer as a payment posts it, under its derived id.
    pub(crate) fn posted_within(&self, payment: TxnId) -> Transfer {
        Transfer { id: payment.posting_id(self.index as usize), ..self.transfer }
    }

    pub(crate) fn touches(&self, place: AccountRef) -> bool {
        self.debit == Some(place) || self.credit == Some(place)
    }
}

/// An item on which this group has voted yes.
#[derive(Clone, Debug)]
pub(crate) struct HeldItem {
    /// Its position in this group's part of the bundle.
    pub(crate) position: u32,
    pub(crate) txn: TxnId,
    /// Whether it is a plain payment. Otherwise it is a raw transfer.
    pub(crate) is_payment: bool,
    pub(crate) legs: LocalLegs,
}

impl HeldItem {
    /// What is reserved for it; `None` if the amounts at an account overflow, which the vote rules out.
    pub(crate) fn effects(&self) -> Option<AccountEffects> {
        let mut effects = AccountEffects::default();
        for LocalLeg { transfer, debit, credit, .. } in &self.legs {
            if let Some(place) = debit {
                effects.merge(AccountEffect::debit(*place, transfer.amount))?;
            }
            if let Some(place) = credit {
                effects.merge(AccountEffect::credit(*place, transfer.amount))?;
            }
        }
        Some(effects)
    }
}

/// A bundle of another group that holds something here.
#[derive(Clone, Debug)]
pub(crate) struct OpenBundle {
    pub(crate) bundle: Bundle,
    pub(crate) vote: BundleVote,
    /// By ascending position. Derived from the other two, and so neither stored nor part of the digest.
    pub(crate) held: Vec<HeldItem>,
}

impl OpenBundle {
    /// Whether an end commits only items that are held here, and each once.
    pub(crate) fn agrees_with(&self, end: &BundleEnd) -> bool {
        let mut held = self.held.iter();
        end.commits.iter().all(|commit| held.any(|item| item.position == commit.position))
    }

    pub(crate) fn legs(&self) -> impl Iterator<Item = &LocalLeg> {
        self.held.iter().flat_map(|item| &item.legs)
    }
}

impl Encode for OpenBundle {
    fn encode(&self, out: &mut Vec<u8>) {
        let OpenBundle { bundle, vote, held: _ } = self;
        (bundle, vote).encode(out);
    }
}

impl SectionRow for OpenBundle {
    fn digest(&self, sum: &mut DigestSum) {
        sum.row(b'u', &[self]);
    }
}

impl SectionRow for BundleEnd {
    fn digest(&self, sum: &mut DigestSum) {
        sum.row(b'e', &[self]);
    }
}

/// The mark of a home.
impl SectionRow for BundleId {
    fn digest(&self, sum: &mut DigestSum) {
        sum.row(b'l', &[self]);
    }
}

#[derive(Clone, Default)]
pub struct Bundles {
    open: BTreeMap<BundleId, Arc<OpenBundle>>,
    /// The ends of this group's bundles that commit something, until their targets have acknowledged them.
    ends: BTreeMap<BundleId, Arc<BundleEnd>>,
    /// The mark of each home. That of this group itself has the ballot and the sequence number of its last decision.
    marks: BTreeMap<GroupId, BundleId>,
    /// The number of held items, by home. Limits apply per home, so an unreachable group cannot use up the capacity for
    /// the others.
    held: BTreeMap<GroupId, usize>,
}

pub(crate) struct BundlesSnapshot {
    pub(crate) open: Vec<Arc<OpenBundle>>,
    pub(crate) ends: Vec<Arc<BundleEnd>>,
    pub(crate) marks: Vec<BundleId>,
}

/// The bundles of other groups.
impl Bundles {
    pub(crate) fn open(&self, id: BundleId) -> Option<&OpenBundle> {
        self.open.get(&id).map(|open| &**open)
    }

    pub(crate) fn all_open(&self) -> impl Iterator<Item = &OpenBundle> {
        self.open.values().map(|open| &**open)
    }

    /// This group's votes on the open bundles.
    pub fn votes(&self) -> Vec<BundleVote> {
        self.all_open().map(|open| open.vote.clone()).collect()
    }

    /// Whether an id is at or below the mark of its home.
    pub(crate) fn is_behind_mark(&self, id: BundleId) -> bool {
        self.marks.get(&id.home).is_some_and(|mark| id <= *mark)
    }

    pub(crate) fn raise_mark(&mut self, id: BundleId) {
        let mark = self.marks.entry(id.home).or_insert(id);
        *mark = id.max(*mark);
    }

    /// Whether no more bundles of a home may be opened.
    pub(crate) fn is_full_for(&self, home: GroupId) -> bool {
        let first = BundleId { home, ..BundleId::default() };
        self.open.range(first..).take_while(|(id, _)| id.home == home).count() >= BUNDLES_PER_TARGET
    }

    pub(crate) fn insert(&mut self, open: OpenBundle) {
        assert!(!open.held.is_empty(), "an open bundle holds something");
        *self.held.entry(open.bundle.id.home).or_default() += open.held.len();
        assert!(self.open.insert(open.bundle.id, Arc::new(open)).is_none(), "a bundle is opened once");
    }

    /// Removes a bundle. The caller must release what it holds.
    pub(crate) fn remove(&mut self, id: BundleId) -> Option<Arc<OpenBundle>> {
        let open = self.open.remove(&id)?;
        let Entry::Occupied(mut held) = self.held.entry(id.home) else { panic!("an open bundle is counted") };
        *held.get_mut() -= open.held.len();
        if *held.get() == 0 {
            held.remove();
        }
        Some(open)
    }

    /// The number of items that are held for a home.
    pub(crate) fn held_for(&self, home: GroupId) -> usize {
        self.held.get(&home).copied().unwrap_or(0)
    }

    pub(crate) fn held_len(&self) -> usize {
        self.held.values().sum()
    }

    /// All held items, each with the vote on its bundle.
    pub(crate) fn items(&self) -> impl Iterator<Item = (&BundleVote, &HeldItem)> {
        self.all_open().flat_map(|open| open.held.iter().map(|item| (&open.vote, item)))
    }

    /// Whether an item with this id is held.
    pub fn is_prepared(&self, txn: TxnId) -> bool {
        self.items().any(|(_, item)| item.txn == txn)
    }

    /// Whether a leg that `matches` was reserved by `requested_at`, and may still commit with a date before `until`.
    pub(crate) fn is_any_held(
        &self,
        until: Option<Date>,
        requested_at: Date,
        matches: impl Fn(&LocalLeg) -> bool,
    ) -> bool {
        let in_time = |since: Date| since <= requested_at && until.is_none_or(|until| since < until);
        self.all_open().filter(|open| in_time(open.vote.at.date)).flat_map(OpenBundle::legs).any(matches)
    }
}

/// The bundles of this group.
impl Bundles {
    /// Keeps an end until its target has acknowledged it. Never replaces one: the target would miss its commits.
    pub(crate) fn keep_end(&mut self, end: BundleEnd) {
        assert!(!end.commits.is_empty(), "an abort is presumed");
        assert!(self.ends.insert(end.id, Arc::new(end)).is_none(), "a bundle is decided once");
    }

    pub(crate) fn has_end(&self, id: BundleId) -> bool {
        self.ends.contains_key(&id)
    }

    /// Deletes an end that its target has acknowledged.
    pub(crate) fn forget(&mut self, id: BundleId) {
        self.ends.remove(&id);
    }

    /// The ends that their targets may lack.
    pub fn ends(&self) -> Vec<BundleEnd> {
        self.ends.values().map(|end| BundleEnd::clone(end)).collect()
    }

    pub(crate) fn ends_len(&self) -> usize {
        self.ends.len()
    }
}

impl Bundles {
    pub(crate) fn digest(&self, sum: &mut DigestSum) {
        for open in self.open.values() {
            open.digest(sum);
        }
        for end in self.ends.values() {
            end.digest(sum);
        }
        for mark in self.marks.values() {
            mark.digest(sum);
        }
    }

    pub(crate) fn snapshot(&self) -> BundlesSnapshot {
        // The counts are derived from the rows.
        let Bundles { open, ends, marks, held: _ } = self;
        BundlesSnapshot {
            open: open.values().cloned().collect(),
            ends: ends.values().cloned().collect(),
            marks: marks.values().copied().collect(),
        }
    }

    pub(crate) fn load_mark(&mut self, id: BundleId) -> Result<(), InvalidRow> {
        self.marks.insert(id.home, id).map_or(Ok(()), |_| Err("the mark of a group twice"))
    }

    pub(crate) fn load_end(&mut self, end: BundleEnd) -> Result<(), InvalidRow> {
        if self.has_end(end.id) || end.commits.is_empty() {
            return Err("the end of a bundle twice, or without commits");
        }
        self.keep_end(end);
        Ok(())
    }

    /// Asserts the invariants that hold between two entries.
    pub(crate) fn check(&self) {
        assert_eq!(self.held.is_empty(), self.open.is_empty(), "exactly the open bundles hold something");
    }
}
