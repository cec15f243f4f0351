//! Client requests in progress. Each gets one response when its last transfer has a result.

use std::collections::BTreeMap;

use crate::ids::Origin;
use crate::message::client::{Refused, Response, TransactionDone, TransfersDone};
use crate::model::{Grant, ItemResult, Outcome, TransferResult, UserName};
use crate::role::{Effects, ReplyQueue};
use crate::time::Time;

/// One transfer of a request.
#[derive(Clone, Copy, Debug)]
pub(super) struct RequestItem {
    pub(super) request: u64,
    index: u32,
}

/// The requests without a response.
#[derive(Clone, Debug, Default)]
pub(super) struct Requests {
    last: u64,
    open: BTreeMap<u64, Open>,
    waiting: usize,
    // The number of transfers in the open requests of each user.
    of_users: BTreeMap<UserName, usize>,
}

#[derive(Clone, Debug)]
struct Open {
    origin: Origin,
    by: Grant,
    give_up: Time,
    count: usize,
    remaining: usize,
    // Whether the request is a single transaction instead of a batch.
    alone: bool,
    items: Vec<ItemResult>,
}

impl Requests {
    /// Adds a request with `count` transfers, whose preparing ends at `give_up`.
    pub(super) fn open(
        &mut self,
        origin: Origin,
        by: Grant,
        give_up: Time,
        count: u32,
    ) -> impl Iterator<Item = RequestItem> + use<> {
        let request = self.insert(origin, by, give_up, count as usize, false);
        (0..count).map(move |index| RequestItem { request, index })
    }

    /// Adds a request that is a single transaction.
    pub(super) fn open_alone(&mut self, origin: Origin, by: Grant, give_up: Time) -> RequestItem {
        RequestItem { request: self.insert(origin, by, give_up, 1, true), index: 0 }
    }

    fn insert(&mut self, origin: Origin, by: Grant, give_up: Time, count: usize, alone: bool) -> u64 {
        assert!(count > 0, "a request has transfers");
        self.last += 1;
        self.waiting += count;
        if let Some(user) = by.user() {
            *self.of_users.entry(user.clone()).or_default() += count;
        }
        self.open.insert(self.last, Open { origin, by, give_up, count, remaining: count, alone, items: Vec::new() });
        self.last
    }

    fn remove(&mut self, request: u64) -> Option<Open> {
        let open = self.open.remove(&request)?;
        if let Some(user) = open.by.user() {
            *self.of_users.get_mut(user).expect("every request was counted") -= open.count;
        }
        Some(open)
    }

    /// The number of transfers in the open requests of a user.
    pub(super) fn of_user(&self, by: &Grant) -> usize {
        by.user().and_then(|user| self.of_users.get(user)).copied().unwrap_or(0)
    }

    /// The user of a transfer that has no result yet.
    pub(super) fn by(&self, waiter: RequestItem) -> &Grant {
        &self.open.get(&waiter.request).expect("a request exists until all its transfers have results").by
    }

    /// Whether the request of a transfer has no response yet.
    pub(super) fn is_open(&self, waiter: RequestItem) -> bool {
        self.open.contains_key(&waiter.request)
    }

    /// When preparing of the transfer ends.
    pub(super) fn give_up(&self, waiter: RequestItem) -> Time {
        self.open.get(&waiter.request).map_or(Time(0), |open| open.give_up)
    }

    /// Records the result of a transfer. The last one completes the request.
    ///
    /// # Panics
    /// If the transfer already had a result.
    pub(super) fn finish(&mut self, waiter: RequestItem, done: &TransactionDone, effects: &mut Effects) {
        let TransactionDone { result, replayed, .. } = *done;
        let open = self.open.get_mut(&waiter.request).expect("a request exists until all its transfers have results");
        assert!(open.remaining > 0, "every transfer gets one result");
        if open.alone {
            let done = done.clone();
            effects.reply(open.origin, Response::Transaction(done));
            self.waiting -= 1;
            self.remove(waiter.request);
            return;
        }
        if replayed || result != TransferResult::Done(Outcome::Committed) {
            open.items.push(ItemResult { index: waiter.index, result, replayed });
        }
        open.remaining -= 1;
        self.waiting -= 1;
        if open.remaining > 0 {
            return;
        }
        if let Some(mut open) = self.remove(waiter.request) {
            open.items.sort_unstable_by_key(|item| item.index);
            effects.reply(open.origin, Response::Transfers(TransfersDone { items: open.items }));
        }
    }

    /// The number of transfers without a result.
    pub(super) fn waiting(&self) -> usize {
        self.waiting
    }

    /// Asserts its invariants. Takes constant time.
    pub(super) fn check(&self) {
        assert!(self.open.len() <= self.waiting, "every open request waits for a result");
        assert!(self.waiting == 0 || !self.open.is_empty(), "every result is for an open request");
    }

    /// Refuses all requests.
    pub(super) fn refuse_all(&mut self, refused: &Refused, answers: &mut ReplyQueue, effects: &mut Effects) {
        self.waiting = 0;
        self.of_users.clear();
        let open = std::mem::take(&mut self.open).into_values();
        answers.tell(open.map(|open| (open.origin, Response::Refused(refused.clone()))), effects);
    }
}
