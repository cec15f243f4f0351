//! Applies `BundleDecide`, the commit point of a bundle's items.
//!
//! The home has reserved nothing, so anything may have happened since it asked for the votes. It therefore runs each
//! item like an operation within the group, on its own sides only. The first check that fails decides the item:
//!
//! 1. The id is still here.
//! 2. The user has the rights. A denied user learns nothing about the id.
//! 3. The id has no outcome, and is not in progress. This precedes the votes, because a target may refuse a retry for
//!    lack of the money that the original has taken.
//! 4. Neither the id nor one of the home's accounts is frozen by a move.
//! 5. The home's sides are still here, and can be posted at once.
//! 6. Each target has voted yes, in the order of the item's accounts. So no reason depends on which vote came first.

use std::collections::BTreeMap;
use std::ops::Range;

use drachma_protocol::ids::{AccountId, BundleId, GroupId, TransferId, TxnId};
use drachma_protocol::message::bundle::{
    BUNDLE_BYTES, BUNDLE_LIMIT, BundleDecide, BundleEnd, BundleRefusal, BundleVote,
};
use drachma_protocol::model::{Decision, Grant, Outcome, Reason, Rejection, Sides, Transfer, TransferResult};
use drachma_protocol::planted::planted;
use drachma_protocol::time::{Date, Moment};
use drachma_protocol::wire::codec::Reader;
use smallvec::SmallVec;

use super::bundle::{ITEMS_PER_STEP, Users, warm_accounts};
use super::decoded::{CommandEnd, DecodedItem};
use super::names;
use super::plain::OwnSides;
use super::transfer::{LOOKAHEAD, standalone_posting};
use crate::access::AccessCheck;
use crate::admission::order::Turn;
use crate::commit::table::{self, BundleDecideRow, ItemRow};
use crate::output::{ApplyOutput, DecidedBundle, ItemVerdict, TxnOutput};
use crate::shards::accounts::AccountLookup;
use crate::shards::moves::MoveRestriction;
use crate::state::LedgerState;
use crate::users::{Stamp, UserNumber};

/// A bundle whose items are being decided.
#[derive(Clone)]
pub(super) struct BundleDecision {
    decide: BundleDecide,
    end: CommandEnd,
    users: Users,
    /// The offset of the first item in the body that is not decoded yet.
    offset: usize,
    items: Vec<Item>,
    /// The number of items whose ids were prefetched.
    prefetched: usize,
    parts: BTreeMap<GroupId, Part>,
    verdicts: Vec<ItemVerdict>,
}

#[derive(Clone)]
struct Item {
    txn: TxnId,
    content: DecodedItem,
    /// Its range of [`BundleDecide::groups`].
    groups: Range<usize>,
}

/// One target's part of the bundle.
#[derive(Clone, Default)]
struct Part {
    vote: Option<BundleVote>,
    /// The position of its next item.
    next: u32,
    end: BundleEnd,
}

/// What the targets of an item say.
struct Votes {
    /// The row for the first vote that is not yes.
    objection: Option<ItemRow>,
    latest_date: Date,
    /// The position of the item in each target's part.
    positions: SmallVec<(GroupId, u32), 4>,
}

impl From<BundleRefusal> for ItemRow {
    fn from(refusal: BundleRefusal) -> ItemRow {
        match refusal {
            BundleRefusal::No(rejection) => match TransferResult::Done(Outcome::Rejected(rejection.reason)) {
                result if result.is_outcome() => ItemRow::Reject(rejection),
                result => ItemRow::Refused(result),
            },
            BundleRefusal::Later => ItemRow::Later,
            BundleRefusal::Full => ItemRow::Refused(TransferResult::Retry),
            BundleRefusal::Moved => ItemRow::Refused(TransferResult::Moved),
            BundleRefusal::Denied => ItemRow::Refused(TransferResult::Denied),
        }
    }
}

fn row_for(error: impl Into<BundleRefusal>) -> ItemRow {
    ItemRow::from(error.into())
}

fn void(decide: &BundleDecide) -> ApplyOutput {
    ApplyOutput::Txn(TxnOutput::BundleVoid { ballot: decide.ballot, number: decide.number })
}

impl BundleDecision {
    /// Begins to decide a bundle, unless the decision is void. `end` is the end of its command.
    pub(super) fn open(
        state: &mut LedgerState,
        mut decide: BundleDecide,
        end: CommandEnd,
        outputs: &mut Vec<ApplyOutput>,
    ) -> Option<Box<BundleDecision>> {
        let home = state.shards.group();
        let BundleDecide { ballot, number, sequence, .. } = decide;
        let mark = BundleId { home, target: home, ballot, number: sequence };
        let bundles = &state.commits.bundles;
        let is_current = planted!(Bug::LateBundleDecided => true, else ballot == state.clock.leader);
        let has_end = decide.votes.iter().any(|vote| bundles.has_end(vote.id));
        let row = table::bundle_decide(is_current, has_end || bundles.is_behind_mark(mark));
        state.commits.count_row(row.row());
        if row != BundleDecideRow::Fresh || decide.body.len() > BUNDLE_BYTES {
            outputs.push(void(&decide));
            return None;
        }
        state.commits.bundles.raise_mark(mark);

        let mut votes = std::mem::take(&mut decide.votes);
        votes.retain(|vote| vote.id == BundleId { target: vote.id.target, number, ..mark } && vote.is_well_formed());
        // A decision must not sort before any of its votes: each target may have reported a watermark up to its vote.
        for vote in &votes {
            state.clock.observe(vote.at.timestamp);
        }
        let base = state.clock.peek();
        let part = |vote: BundleVote| {
            let end = BundleEnd { id: vote.id, base, commits: Vec::new() };
            (vote.id.target, Part { vote: Some(vote), next: 0, end })
        };
        Some(Box::new(BundleDecision {
            users: Users::new(state, decide.by.all()),
            decide,
            end,
            offset: 0,
            items: Vec::new(),
            prefetched: 0,
            parts: votes.into_iter().map(part).collect(),
            verdicts: Vec::new(),
        }))
    }

    /// Performs the next step; returns `None` after the last.
    pub(super) fn step(
        mut self: Box<BundleDecision>,
        state: &mut LedgerState,
        outputs: &mut Vec<ApplyOutput>,
    ) -> Option<Box<BundleDecision>> {
        // Decode everything first, so that a malformed bundle decides nothing.
        if self.offset < self.decide.body.len() {
            if self.decode_some(state).is_none() {
                outputs.push(void(&self.decide));
                return None;
            }
            return Some(self);
        }

        // Look up the next few ids together, and pause if that needs pages from disk.
        if self.verdicts.len() == self.prefetched {
            self.prefetch(state);
            if state.history.lacks_pages() {
                return Some(self);
            }
        }
        if self.verdicts.len() < self.items.len() {
            let verdict = self.decide_next(state);
            self.verdicts.push(verdict);
        }
        if self.verdicts.len() < self.items.len() {
            return Some(self);
        }

        // The ends stay until they are acknowledged, so that a new leader can send them again.
        let BundleDecision { decide: BundleDecide { ballot, number, .. }, parts, verdicts, .. } = *self;
        let ends: Vec<_> = parts.into_values().map(|part| part.end).filter(|end| !end.commits.is_empty()).collect();
        for end in &ends {
            state.commits.bundles.keep_end(end.clone());
        }
        outputs.push(ApplyOutput::Txn(TxnOutput::BundleDecided(DecidedBundle { ballot, number, verdicts, ends })));
        None
    }

    /// Decodes the next few items; returns `None` if one is malformed, or must not be in a bundle.
    fn decode_some(&mut self, state: &mut LedgerState) -> Option<()> {
        let BundleDecide { body, groups, .. } = &self.decide;
        let home = state.shards.group();
        for _ in 0..ITEMS_PER_STEP {
            let rest = &body[self.offset..];
            if rest.is_empty() {
                break;
            }
            let mut reader = Reader::new(rest);
            let content = self.end.bundled_item(&mut reader, rest).ok()?;
            self.offset = body.len() - reader.remaining();

            let start = self.items.last().map_or(0, |item| item.groups.end);
            let own_groups = groups.get(start..start + 2 * content.transfers().count())?;
            let txn = match &content {
                DecodedItem::Transfer(transfer) if own_groups[0] == home && own_groups[1] != home => transfer.into(),
                DecodedItem::Payment(payment) if payment.transaction.is_plain_payment() => {
                    state.admission.budget.add_debt(payment.transaction.steps());
                    payment.transaction.txn(state.shards.map())
                }
                _ => return None,
            };
            self.items.push(Item { txn, content, groups: start..start + own_groups.len() });
        }
        (self.items.len() <= BUNDLE_LIMIT).then_some(())
    }

    fn prefetch(&mut self, state: &mut LedgerState) {
        state.history.unpin_pages();
        let next = &self.items[self.prefetched..self.items.len().min(self.prefetched + LOOKAHEAD)];
        self.prefetched += next.len();
        let mut ids = SmallVec::<TxnId, LOOKAHEAD>::new();
        ids.extend(next.iter().map(|item| item.txn));
        state.history.prefetch_all(&ids);
        let home = state.shards.group();
        warm_accounts(state, next.iter().flat_map(|item| item.accounts_in(home, &self.decide.groups)));
    }

    /// Decides the next item, and carries that out here.
    fn decide_next(&mut self, state: &mut LedgerState) -> ItemVerdict {
        let index = self.verdicts.len();
        let item = &self.items[index];
        let grant = self.decide.by.of(index as u32);
        let user = self.users.of(self.decide.by.grant_index(index as u32));
        let votes = count_votes(&mut self.parts, &self.decide.groups[item.groups.clone()], state.shards.group());

        let checked = item.check(state, &self.decide.groups, grant, user);
        let row = checked.as_ref().err().copied().or(votes.objection).unwrap_or(ItemRow::Commit);
        state.commits.count_row(row.row());
        // A target may have declared an account complete up to the date of its vote.
        let mut stamp = || {
            let now = state.clock.tick();
            let date = planted!(Bug::BundleDatedAtHome => now.date, else now.date.max(votes.latest_date));
            Stamp::new(Moment { date, ..now }, user, item.txn)
        };
        match (row, checked) {
            (ItemRow::Commit, Ok(own)) => {
                let stamp = stamp();
                for (target, position) in votes.positions {
                    let part = self.parts.get_mut(&target).expect("a target that has voted has a part");
                    part.end.commit(position, stamp.moment());
                }
                let decision = item.commit(state, &own, stamp);
                ItemVerdict::Answer { result: TransferResult::Done(Outcome::Committed), replayed: false, decision }
            }
            (ItemRow::Commit, Err(_)) => unreachable!("a failed check is no commit"),
            (ItemRow::Reject(rejection), _) => {
                let stamp = stamp();
                let decision = item.reject(state, rejection, stamp);
                let result = TransferResult::Done(Outcome::Rejected(rejection.reason));
                ItemVerdict::Answer { result, replayed: false, decision }
            }
            (ItemRow::Known(outcome), _) => {
                let result = TransferResult::Done(outcome);
                let decision = names::stored_decision(state, item.txn, outcome);
                ItemVerdict::Answer { result, replayed: result.is_outcome(), decision }
            }
            (ItemRow::Refused(result), _) => ItemVerdict::Answer { result, replayed: false, decision: None },
            (ItemRow::InProgress, _) => ItemVerdict::InProgress,
            (ItemRow::Later, _) => ItemVerdict::Later,
            (ItemRow::Unanswered, _) => ItemVerdict::Unanswered,
        }
    }
}

/// Reads the votes on the next item, whose sides are in `groups`, and advances the parts of its targets.
fn count_votes(parts: &mut BTreeMap<GroupId, Part>, groups: &[GroupId], home: GroupId) -> Votes {
    let mut votes = Votes { objection: None, latest_date: Date(0), positions: SmallVec::new() };
    for (at, target) in groups.iter().enumerate() {
        if *target == home || groups[..at].contains(target) {
            continue;
        }
        let part = parts.entry(*target).or_default();
        let position = part.next;
        part.next += 1;
        votes.positions.push((*target, position));
        let objection = match part.vote.as_ref().filter(|vote| position < vote.count) {
            Some(vote) => {
                votes.latest_date = votes.latest_date.max(vote.at.date);
                vote.refusal(position).map(ItemRow::from)
            }
            None => Some(ItemRow::Unanswered),
        };
        votes.objection = votes.objection.or(objection);
    }
    votes
}

impl Item {
    /// The accounts of the sides that `all_groups` assigns to a group.
    fn accounts_in<'a>(
        &'a self,
        group: GroupId,
        all_groups: &'a [GroupId],
    ) -> impl Iterator<Item = AccountId> + use<'a> {
        let accounts = self.content.transfers().flat_map(|transfer| [transfer.debit, transfer.credit]);
        let assigned = accounts.zip(&all_groups[self.groups.clone()]);
        assigned.filter(move |(_, assigned)| **assigned == group).map(|(account, _)| account)
    }

    /// Runs the home's own checks, and returns its sides if nothing but the votes can keep the item from committing.
    fn check(
        &self,
        state: &mut LedgerState,
        all_groups: &[GroupId],
        by: &Grant,
        user: UserNumber,
    ) -> Result<OwnSides, ItemRow> {
        let txn = self.txn;
        let home = state.shards.group();
        if txn.id == TransferId(0) {
            return Err(ItemRow::Refused(TransferResult::Done(Outcome::Rejected(Reason::ZeroId))));
        }
        let first = state.shards.lookup(txn.first);
        if !first.is_own() {
            return Err(ItemRow::Refused(TransferResult::Moved));
        }

        let prior = match &self.content {
            DecodedItem::Transfer(transfer) => {
                let access = AccessCheck::cross_group(state, by);
                access.transfer(transfer, [first, AccountLookup::Remote]).map_err(row_for)?;
                state.history.prior_transfer_outcome(transfer)
            }
            DecodedItem::Payment(payment) => {
                if !state.admission.budget.try_admit(user, &payment.transaction) {
                    return Err(ItemRow::Later);
                }
                AccessCheck::cross_group(state, by).transaction(txn, &payment.transaction).map_err(row_for)?;
                state.history.prior_outcome(txn, payment.digest)
            }
        };
        if let Some((outcome, _)) = prior.answer() {
            return Err(ItemRow::Known(outcome));
        }
        if planted!(Bug::BundleIgnoresAttempt => false, else state.is_in_progress(txn)) {
            return Err(ItemRow::InProgress);
        }

        // A write to frozen data would be missing from the copy at the target of the move. Draining is no obstacle,
        // because nothing stays in doubt here.
        let is_frozen = |account| state.shards.account_restriction([account]) == Some(MoveRestriction::Frozen);
        if is_frozen(txn.first) || self.accounts_in(home, all_groups).any(is_frozen) {
            return Err(ItemRow::Later);
        }

        // The coordinator's assignment says which sides are the home's, not what the home owns by now. No target has
        // reserved a side that has left since.
        let groups = &all_groups[self.groups.clone()];
        let is_assigned = |side: usize, account| {
            groups[side] == home && (!planted!(Bug::MovedSideSkipped) || state.shards.lookup(account).is_own())
        };
        let sides_of = |index: usize, transfer: &Transfer| {
            Sides::of(is_assigned(2 * index, transfer.debit), is_assigned(2 * index + 1, transfer.credit))
        };
        let own = match &self.content {
            DecodedItem::Transfer(transfer) => OwnSides::of_debit(state, transfer, by),
            DecodedItem::Payment(payment) => OwnSides::of_payment(state, txn, &payment.transaction, by, sides_of),
        };
        own.and_then(|own| own.admitted(state, Turn::LOCAL)).map_err(row_for)
    }

    fn commit(&self, state: &mut LedgerState, own: &OwnSides, stamp: Stamp) -> Option<Decision> {
        match &self.content {
            DecodedItem::Payment(payment) => state.commit_payment(payment, &own.legs, stamp),
            DecodedItem::Transfer(transfer) => {
                let posting = standalone_posting(transfer, transfer.checksum(), &own.effects);
                state.post_all(&[posting.with_outcome()], stamp, None);
                None
            }
        }
    }

    fn reject(&self, state: &mut LedgerState, rejection: Rejection, stamp: Stamp) -> Option<Decision> {
        match &self.content {
            DecodedItem::Payment(payment) => {
                let transaction = Some(&*payment.transaction);
                names::record_decision(state, payment.digest, transaction, Some(rejection), None, None, stamp)
            }
            DecodedItem::Transfer(transfer) => {
                state.record_outcome(self.txn, Some(transfer.digest()), Some(rejection), stamp);
                None
            }
        }
    }
}
