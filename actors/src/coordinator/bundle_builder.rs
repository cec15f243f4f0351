//! Encodes the items of a bundle for its home and its targets, and collects the votes on them.

use std::collections::BTreeMap;

use drachma_protocol::ids::{Ballot, BundleId, GroupId, TxnId};
use drachma_protocol::message::bundle::{
    BUNDLE_BYTES, BUNDLE_LIMIT, Bundle, BundleDecide, BundleGrants, BundleItem, BundleVote, ITEM_BYTES,
};
use drachma_protocol::model::{Action, Grant};
use drachma_protocol::planted::planted;
use drachma_protocol::time::{Span, Time};
use drachma_protocol::wire::codec::Encode;
use smallvec::SmallVec;

use super::lanes::{Lane, QueuedItem, Tried};
use super::requests::RequestItem;
use crate::two_phase_commit::role::Context;

/// A few groups, usually those of one transfer.
type Groups = SmallVec<GroupId, 4>;

/// The group of each side of an action, as in [`BundleDecide::groups`]. `None` unless its id is here, each account has
/// an owner, and one of them is another group.
pub(super) fn sides_of(txn: TxnId, action: &Action, cx: &Context<'_>) -> Option<Groups> {
    let home = cx.shared.owner_of(txn.first).filter(|owner| *owner == cx.shared.me.group)?;
    let accounts = action.transfers().flat_map(|transfer| [transfer.debit, transfer.credit]);
    let groups: Groups = accounts.map(|account| cx.shared.owner_of(account)).collect::<Option<_>>()?;
    groups.iter().any(|group| *group != home).then_some(groups)
}

/// An item of a bundle that is sent.
#[derive(Clone, Debug)]
pub(super) struct SentItem {
    /// `None` once its client no longer waits.
    pub(super) request: Option<RequestItem>,
    pub(super) action: Action,
    pub(super) tried: Tried,
    targets: Groups,
}

/// Items that are encoded one after the other.
#[derive(Default)]
struct Encoded {
    count: u32,
    body: Vec<u8>,
    by: BundleGrants,
}

impl Encoded {
    fn push(&mut self, item: &impl Encode, by: &Grant) {
        if self.count == 0 || !planted!(Bug::BundleHasOneUser) {
            assert!(self.by.set(self.count, by), "an item is only added if its grant has room");
        }
        item.encode(&mut self.body);
        self.count += 1;
    }
}

#[derive(Default)]
pub(super) struct BundleBuilder {
    items: Vec<SentItem>,
    groups: Vec<GroupId>,
    for_home: Encoded,
    for_targets: BTreeMap<GroupId, Encoded>,
    until: Option<Time>,
}

impl BundleBuilder {
    pub(super) fn is_empty(&self) -> bool {
        self.items.is_empty()
    }

    /// Whether it can take any further item with this grant.
    pub(super) fn has_room(&self, by: &Grant) -> bool {
        self.items.len() < BUNDLE_LIMIT
            && self.for_home.body.len() + ITEM_BYTES <= BUNDLE_BYTES
            && self.for_home.by.has_room_for(by)
    }

    /// Adds an item whose sides are in `groups`, and whose client waits until `deadline`.
    pub(super) fn push(
        &mut self,
        txn: TxnId,
        QueuedItem { request, action, tried }: QueuedItem,
        groups: &[GroupId],
        by: &Grant,
        deadline: Time,
        home: GroupId,
    ) {
        let mut targets = Groups::new();
        for target in groups {
            if *target != home && !targets.contains(target) {
                targets.push(*target);
                self.for_targets.entry(*target).or_default().push(&BundleItem::of(txn, &action, groups, *target), by);
            }
        }
        self.for_home.push(&action, by);
        self.groups.extend_from_slice(groups);
        self.items.push(SentItem { request: Some(request), action, tried, targets });
        self.until = Some(self.until.map_or(deadline, |until| until.min(deadline)));
    }

    /// Leaves out the parts of some targets, so that their items cannot commit.
    pub(super) fn leave_out(&mut self, is_left_out: impl Fn(GroupId) -> bool) {
        self.for_targets.retain(|target, _| !is_left_out(*target));
    }

    /// The bundle, whose votes are overdue after `patience`.
    pub(super) fn finish(
        self,
        home: GroupId,
        ballot: Ballot,
        number: u64,
        lane: Lane,
        now: Time,
        patience: Span,
    ) -> RunningBundle {
        let BundleBuilder { items, groups, for_home, for_targets, until } = self;
        let part = |(target, Encoded { count, body, by })| {
            let bundle = Bundle { id: BundleId { home, target, ballot, number }, count, body: body.into(), by };
            (target, Part { bundle, vote: None })
        };
        let body = for_home.body.into();
        RunningBundle {
            lane,
            items,
            parts: for_targets.into_iter().map(part).collect(),
            decide: BundleDecide { ballot, number, sequence: 0, groups, votes: Vec::new(), by: for_home.by, body },
            is_proposed: false,
            sent_at: now,
            check_at: now + patience,
            give_up_at: None,
            until,
        }
    }
}

/// One target's part of a bundle.
#[derive(Clone, Debug)]
pub(super) struct Part {
    pub(super) bundle: Bundle,
    pub(super) vote: Option<BundleVote>,
}

/// A bundle from its sending until its decision is applied.
#[derive(Clone, Debug)]
pub(super) struct RunningBundle {
    pub(super) lane: Lane,
    pub(super) items: Vec<SentItem>,
    pub(super) parts: BTreeMap<GroupId, Part>,
    /// Its decision, without the sequence number and the votes.
    decide: BundleDecide,
    pub(super) is_proposed: bool,
    pub(super) sent_at: Time,
    /// When the missing votes are next checked.
    pub(super) check_at: Time,
    /// When the items that have all their votes stop waiting for the others. `None` while there is no such item.
    pub(super) give_up_at: Option<Time>,
    /// The earliest deadline of a waiting client.
    pub(super) until: Option<Time>,
}

impl RunningBundle {
    /// The targets that have not voted.
    pub(super) fn missing(&self) -> impl Iterator<Item = GroupId> {
        self.parts.iter().filter(|(_, part)| part.vote.is_none()).map(|(target, _)| *target)
    }

    /// The waiting clients' items that lack a vote.
    pub(super) fn requests_without_votes(&self) -> impl Iterator<Item = RequestItem> {
        self.items.iter().filter(|item| !self.has_all_votes(item)).filter_map(|item| item.request)
    }

    /// Whether all of an item's targets that were asked have voted.
    fn has_all_votes(&self, item: &SentItem) -> bool {
        item.targets.iter().filter_map(|target| self.parts.get(target)).all(|part| part.vote.is_some())
    }

    /// A target's part, if its vote is still wanted.
    pub(super) fn unanswered(&self, target: GroupId) -> Option<&Bundle> {
        self.parts.get(&target).filter(|part| part.vote.is_none() && !self.is_proposed).map(|part| &part.bundle)
    }

    /// Records a target's votes, and returns whether they count. Only the first ones do.
    pub(super) fn add_vote(&mut self, vote: BundleVote, cx: &Context<'_>) -> bool {
        let is_awaited = |part: &&mut Part| part.vote.is_none() && part.bundle.count == vote.count;
        let Some(part) = self.parts.get_mut(&vote.id.target).filter(is_awaited).filter(|_| vote.is_well_formed())
        else {
            return false;
        };
        part.vote = Some(vote);

        // Giving up costs the other items a further bundle. So the wait grows with the time that these votes took,
        // because under load all targets are slow.
        if self.give_up_at.is_none() && self.items.iter().any(|item| self.has_all_votes(item)) {
            let slack = Span(cx.now.since(self.sent_at).0.saturating_mul(3)).min(cx.shared.inquire_after);
            self.give_up_at = Some(cx.now + cx.shared.probe_after + slack);
        }
        true
    }

    /// Its decision, with the votes so far.
    pub(super) fn decision(&self, sequence: u64) -> BundleDecide {
        let votes = self.parts.values().filter_map(|part| part.vote.clone()).collect();
        BundleDecide { sequence, votes, ..self.decide.clone() }
    }

    pub(super) fn deadline(&self) -> Option<Time> {
        let timers = [Some(self.check_at), self.give_up_at, self.until];
        timers.into_iter().flatten().min().filter(|_| !self.is_proposed)
    }
}
