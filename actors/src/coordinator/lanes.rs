//! Queues the items for the next bundles, so that a slow or lost group holds up only its own payments.
//!
//! A bundle is as slow as its slowest target. So the items that need a *late* target wait in that target's own lane,
//! which has its own bundles and its own window. All others share the common lane. A target that is only slow still
//! gets bundles, because separate transactions cost it several times as much, and it would fall further behind.
//!
//! A target may be stuck for long, and a retry must get its stored outcome all the same. So before an item waits for an
//! *overdue* target, it takes one common bundle, in which that target is not asked, and the home looks up its id.
//!
//! Clients combine items for all targets in one request, so its response does not wait for those of a late target.
//!
//! Within a lane, users take turns. Nothing here affects safety.

use std::collections::{BTreeMap, VecDeque};

use drachma_protocol::ids::GroupId;
use drachma_protocol::message::bundle::BUNDLES_PER_TARGET;
use drachma_protocol::model::{Action, UserName};
use drachma_protocol::time::{Span, Time};

use super::requests::{RequestItem, Requests};
use crate::two_phase_commit::role::Context;
use drachma_ledger::collections::round_robin::RoundRobin;

/// A target is late if its votes take this many times as long as those of the fastest, plus
/// [`TxnConfig::probe_after`](crate::two_phase_commit::TxnConfig::probe_after).
const LATE_FACTOR: u64 = 4;

#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub(super) enum Lane {
    Common,
    /// For the items whose worst target is this one.
    Late(GroupId),
}

/// Why a target is kept out of the common lane, from the mildest reason to the worst.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub(super) enum Standing {
    /// Its last votes took this long.
    Slow(Span),
    /// It has too many bundles that it has not ended, and gets no more until it has.
    Full,
    /// It is unavailable, or has been silent since it missed a vote.
    Lost,
}

impl Standing {
    /// Whether the target's next votes may be far off.
    pub(super) fn is_overdue(self, target: GroupId, cx: &Context<'_>) -> bool {
        self >= Standing::Slow(cx.shared.inquiry_wait(target, 1))
    }
}

/// A client's transfer or payment that waits for a bundle.
#[derive(Clone, Debug)]
pub(super) struct QueuedItem {
    pub(super) request: RequestItem,
    pub(super) action: Action,
    pub(super) tried: Tried,
}

/// How far an item has got in earlier bundles.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub(super) enum Tried {
    /// It was in none, so its id may have an outcome.
    Never,
    /// It has lacked a vote.
    Unanswered,
    /// It would have had to wait.
    Refused,
}

#[derive(Clone, Copy, Debug, Default)]
struct Target {
    /// Its parts of bundles that are undecided, or whose ends it has not acknowledged.
    unended: usize,
    /// How long its last votes took, or have been missing.
    latency: Option<Span>,
    is_late: bool,
}

#[derive(Clone, Debug, Default)]
pub(super) struct Lanes {
    /// None of them is empty.
    queues: BTreeMap<Lane, RoundRobin<Option<UserName>, VecDeque<QueuedItem>>>,
    targets: BTreeMap<GroupId, Target>,
    /// The earliest deadline of an item at the front of a lane.
    pub(super) next_expiry: Option<Time>,
}

/// The queues.
impl Lanes {
    pub(super) fn push(&mut self, lane: Lane, item: QueuedItem, requests: &Requests) {
        let user = requests.grant(item.request).user().cloned();
        self.queues.entry(lane).or_default().push(user, |queue| queue.push_back(item));
    }

    /// Takes the item whose turn it is, if it `is_wanted`.
    pub(super) fn pop(&mut self, lane: Lane, is_wanted: impl FnOnce(&QueuedItem) -> bool) -> Option<QueuedItem> {
        let users = self.queues.get_mut(&lane)?;
        let item = users.pop(|queue| queue.pop_front_if(|item| is_wanted(item)));
        if users.is_empty() {
            self.queues.remove(&lane);
        }
        item
    }

    /// Takes an item at the front of a lane whose deadline has passed. If there is none, notes when there will be.
    pub(super) fn pop_expired(&mut self, requests: &Requests, now: Time) -> Option<QueuedItem> {
        let mut next_expiry = None::<Time>;
        for lane in self.queues.keys().copied().collect::<Vec<_>>() {
            let expired = self.pop(lane, |item| {
                let deadline = requests.deadline(item.request);
                next_expiry = Some(next_expiry.map_or(deadline, |next| next.min(deadline)));
                deadline <= now
            });
            if expired.is_some() {
                return expired;
            }
        }
        self.next_expiry = next_expiry;
        None
    }

    /// The lanes that have items, except those of full targets.
    pub(super) fn ready(&self, cx: &Context<'_>) -> impl Iterator<Item = Lane> {
        self.queues.keys().copied().filter(move |lane| match lane {
            Lane::Common => true,
            Lane::Late(target) => self.standing(*target, cx) != Some(Standing::Full),
        })
    }

    pub(super) fn queued_in(&self, lane: Lane) -> usize {
        self.queues.get(&lane).map_or(0, RoundRobin::len)
    }

    pub(super) fn queued(&self) -> usize {
        self.queues.values().map(RoundRobin::len).sum()
    }
}

/// The targets.
impl Lanes {
    /// `None` if the group may use the common lane.
    pub(super) fn standing(&self, group: GroupId, cx: &Context<'_>) -> Option<Standing> {
        let Target { unended, latency, is_late } = self.targets.get(&group).copied().unwrap_or_default();
        let latency = latency.unwrap_or_default();
        let is_full = unended >= BUNDLES_PER_TARGET;
        let is_overdue = is_full || (is_late && latency >= cx.shared.inquire_after);
        if cx.shared.leaders.unavailable(group) || (is_overdue && !cx.shared.leaders.responds(group, cx.now)) {
            Some(Standing::Lost)
        } else if is_full {
            Some(Standing::Full)
        } else {
            is_late.then_some(Standing::Slow(latency))
        }
    }

    /// The worst of these groups, unless all of them may use the common lane.
    pub(super) fn worst_of(&self, groups: &[GroupId], cx: &Context<'_>) -> Option<(Standing, GroupId)> {
        let targets = groups.iter().filter(|group| **group != cx.shared.me.group);
        targets.filter_map(|target| Some((self.standing(*target, cx)?, *target))).max()
    }

    /// How long votes may take before their target is late. It follows the fastest target that is in use, so a load
    /// that slows all of them does not split the bundles.
    pub(super) fn tolerance(&self, cx: &Context<'_>) -> Span {
        let in_use = self.targets.iter().filter(|(group, _)| cx.shared.leaders.responds(**group, cx.now));
        match in_use.filter_map(|(_, target)| target.latency).min() {
            Some(fastest) => Span(fastest.0.saturating_mul(LATE_FACTOR).saturating_add(cx.shared.probe_after.0)),
            None => cx.shared.inquire_after,
        }
    }

    /// Records that a target's votes have arrived after this time.
    pub(super) fn on_vote(&mut self, group: GroupId, latency: Span, cx: &Context<'_>) {
        self.targets.entry(group).or_default().latency = Some(latency);
        let is_late = latency > self.tolerance(cx);
        self.targets.entry(group).or_default().is_late = is_late;
    }

    /// Records that a target's votes have been missing for this time.
    pub(super) fn on_overdue(&mut self, group: GroupId, waited: Span) {
        let target = self.targets.entry(group).or_default();
        target.latency = target.latency.max(Some(waited));
        target.is_late = true;
    }

    pub(super) fn on_part_begun(&mut self, group: GroupId) {
        self.targets.entry(group).or_default().unended += 1;
    }

    pub(super) fn on_part_ended(&mut self, group: GroupId) {
        let unended = &mut self.targets.entry(group).or_default().unended;
        *unended = unended.checked_sub(1).expect("only counted parts end");
    }
}
