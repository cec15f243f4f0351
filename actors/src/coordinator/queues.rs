//! Limits the transactions in progress with each other group, so that a group that does not respond cannot use up the
//! coordinator's capacity.
//!
//! Transactions beyond the limit are queued as long as the group responds, because their clients would only send them
//! again.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use drachma_ledger::collections::round_robin::RoundRobin;
use drachma_protocol::ids::{GroupId, TxnId};
use drachma_protocol::model::{Action, Expire, TransferResult, UserName};

use super::large::LargeTransactions;
use super::requests::RequestItem;
use super::serving::{MAX_PER_STEP, ServingCoordinator};
use crate::role::Effect;
use crate::two_phase_commit::role::Context;

/// The queued transactions, by the group that is at its limit. Users take turns.
#[derive(Clone, Debug, Default)]
pub(super) struct Queues {
    queues: BTreeMap<GroupId, RoundRobin<Option<UserName>, VecDeque<QueuedItem>>>,
    /// All holds that are being ended or wait for it.
    pub(super) expiring: BTreeSet<TxnId>,
    /// All large transactions that are in progress or wait for it.
    pub(super) large: LargeTransactions,
}

#[derive(Clone, Debug)]
enum QueuedItem {
    /// A client waits for it.
    Request(RequestItem, Action),
    /// The end of an expired hold.
    Expiry(Expire),
}

impl Queues {
    /// Queues an expired hold, whose release needs a transaction with this group.
    pub(super) fn push_expiry(&mut self, group: GroupId, expire: Expire) {
        self.push(group, None, QueuedItem::Expiry(expire));
    }

    fn push(&mut self, group: GroupId, user: Option<UserName>, queued: QueuedItem) {
        self.queues.entry(group).or_default().push(user, |queue| queue.push_back(queued));
    }

    /// Takes the next transaction for a group if there is capacity, or if the group does not respond and a client
    /// waits.
    fn next(&mut self, group: GroupId, has_capacity: bool, responds: bool) -> Option<QueuedItem> {
        let is_next =
            |queued: &mut QueuedItem| has_capacity || (!responds && matches!(queued, QueuedItem::Request(..)));
        self.queues.get_mut(&group)?.pop(|queue| queue.pop_front_if(is_next))
    }
}

impl ServingCoordinator {
    /// Queues a client's transaction until a group has capacity for it. If the group does not respond, the client has
    /// to retry instead.
    pub(super) fn queue_request(&mut self, group: GroupId, waiter: RequestItem, action: Action, cx: &mut Context<'_>) {
        if cx.shared.leaders.responds(group, cx.now) {
            let user = self.requests.grant(waiter).user().cloned();
            return self.queues.push(group, user, QueuedItem::Request(waiter, action));
        }
        let unavailable = cx.shared.leaders.unavailable(group);
        let result = if unavailable { TransferResult::Unavailable } else { TransferResult::Retry };
        self.requests.finish(waiter, &result.into(), cx.effects);
    }

    /// Begins queued transactions as far as there is capacity, and refuses those for groups that no longer respond.
    pub(super) fn begin_queued(&mut self, cx: &mut Context<'_>) {
        let mut left = MAX_PER_STEP;
        for group in self.queues.queues.keys().copied().collect::<Vec<_>>() {
            let responds = cx.shared.leaders.responds(group, cx.now);
            while left > 0 {
                let has_capacity = self.peers.first_at_limit([group].into_iter(), cx.shared.limits.per_peer).is_none();
                match self.queues.next(group, has_capacity, responds) {
                    Some(QueuedItem::Request(waiter, action)) => self.start(waiter, action, cx),
                    Some(QueuedItem::Expiry(expire)) => self.expire(expire, cx),
                    None => break,
                }
                left -= 1;
            }
        }
        self.queues.queues.retain(|_, queue| !queue.is_empty());
        if left == 0 {
            cx.effects.push(Effect::Continue);
        }
    }
}
