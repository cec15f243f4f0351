//! Client requests in progress. Each gets one response when its last transfer has a result, unless it is to be answered
//! at once: then the response does not wait for items that need a late group or leave the bundles, nor for slow
//! transactions, and their results follow one by one.

use std::collections::{BTreeMap, BTreeSet};

use drachma_protocol::ids::Origin;
use drachma_protocol::message::client::{
    Refused, Response, TransactionDone, TransactionItem, TransactionsDone, TransfersDone,
};
use drachma_protocol::message::command::{ClientCommand, CommandKind};
use drachma_protocol::model::{Grant, ItemResult, Outcome, TransferResult, UserName};
use drachma_protocol::time::{Span, Time};

use crate::role::{Effects, ReplyQueue};

/// One transfer of a request.
#[derive(Clone, Copy, Debug)]
pub(super) struct RequestItem {
    pub(super) request: u64,
    index: u32,
    /// Whether even its first attempt asks the groups in ascending order.
    pub(super) is_ordered: bool,
}

impl RequestItem {
    pub(super) fn ordered(self) -> RequestItem {
        RequestItem { is_ordered: true, ..self }
    }
}

/// The requests without a response.
#[derive(Clone, Debug, Default)]
pub(super) struct Requests {
    last: u64,
    open: BTreeMap<u64, OpenRequest>,
    waiting: usize,
    // The number of each user's transfers without a result.
    of_users: BTreeMap<UserName, usize>,
    // When each open request with transactions is checked for slow ones.
    reviews: BTreeSet<(Time, u64)>,
}

#[derive(Clone, Debug)]
struct OpenRequest {
    origin: Origin,
    by: Grant,
    deadline: Time,
    count: usize,
    remaining: usize,
    response_mode: ResponseMode,
    items: Vec<TransactionItem>,
    // The transfers without a result for which the response does not wait.
    deferred: BTreeSet<u32>,
    // For transactions: whether each has its result, and the request's key in `reviews`.
    has_result: Vec<bool>,
    review: Time,
}

/// How a request is answered.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
enum ResponseMode {
    Single,
    /// A batch, in one response.
    Whole,
    /// A batch whose response may leave out deferred transfers.
    AtOnce,
    /// The same with transactions.
    Transactions,
    /// Such a batch after its response.
    Late,
}

impl OpenRequest {
    /// Sends the response of a batch if it waits for nothing more.
    fn respond_if_ready(&mut self, effects: &mut Effects) {
        if self.remaining > self.deferred.len() {
            return;
        }
        let waiting = |index| TransactionItem { index, done: TransferResult::Waiting.into() };
        let mut items = std::mem::take(&mut self.items);
        items.extend(std::mem::take(&mut self.deferred).into_iter().map(waiting));
        items.sort_unstable_by_key(|item| item.index);
        let plain =
            |TransactionItem { index, done }| ItemResult { index, result: done.result, replayed: done.replayed };
        let response = match self.response_mode {
            ResponseMode::Transactions => Response::Transactions(TransactionsDone { items }),
            _ => Response::Transfers(TransfersDone { items: items.into_iter().map(plain).collect() }),
        };
        effects.reply(self.origin, response);
        self.response_mode = ResponseMode::Late;
    }
}

impl Requests {
    /// Adds a request, whose preparing ends at `deadline`. One with transactions is first [reviewed](Requests::review)
    /// at `review`.
    pub(super) fn open(
        &mut self,
        origin: Origin,
        by: Grant,
        deadline: Time,
        review: Time,
        command: &ClientCommand,
    ) -> impl Iterator<Item = RequestItem> + use<> {
        let (response_mode, count) = match command.kind {
            CommandKind::TransactionAcross => (ResponseMode::Single, 1),
            CommandKind::TransactionsAcrossAtOnce => (ResponseMode::Transactions, command.count),
            CommandKind::TransfersAcrossAtOnce => (ResponseMode::AtOnce, command.count),
            _ => (ResponseMode::Whole, command.count),
        };
        let count = count as usize;
        assert!(count > 0, "a request has transfers");
        self.last += 1;
        self.waiting += count;
        if let Some(user) = by.user() {
            *self.of_users.entry(user.clone()).or_default() += count;
        }
        let items = Vec::new();
        let deferred = BTreeSet::new();
        let mut has_result = Vec::new();
        if response_mode == ResponseMode::Transactions {
            has_result = vec![false; count];
            self.reviews.insert((review, self.last));
        }
        let open = OpenRequest {
            origin,
            by,
            deadline,
            count,
            remaining: count,
            response_mode,
            items,
            deferred,
            has_result,
            review,
        };
        self.open.insert(self.last, open);
        let request = self.last;
        (0..count as u32).map(move |index| RequestItem { request, index, is_ordered: false })
    }

    /// The number of a user's transfers without a result.
    pub(super) fn of_user(&self, by: &Grant) -> usize {
        by.user().and_then(|user| self.of_users.get(user)).copied().unwrap_or(0)
    }

    /// The user of a transfer that has no result yet.
    pub(super) fn grant(&self, waiter: RequestItem) -> &Grant {
        &self.open.get(&waiter.request).expect("a request exists until all its transfers have results").by
    }

    /// Whether the response to a transaction has the replies to its operations. That to a batch has none.
    pub(super) fn has_replies(&self, waiter: RequestItem) -> bool {
        self.open.get(&waiter.request).is_some_and(|open| open.response_mode == ResponseMode::Single)
    }

    /// Whether the response to the request of a transfer waits for all results.
    pub(super) fn is_awaited(&self, waiter: RequestItem) -> bool {
        let mode = self.open.get(&waiter.request).map(|open| open.response_mode);
        matches!(mode, Some(ResponseMode::Single | ResponseMode::Whole))
    }

    /// Whether the request of a transfer still lacks a result.
    pub(super) fn is_open(&self, waiter: RequestItem) -> bool {
        self.open.contains_key(&waiter.request)
    }

    /// When preparing of the transfer ends.
    pub(super) fn deadline(&self, waiter: RequestItem) -> Time {
        self.open.get(&waiter.request).map_or(Time(0), |open| open.deadline)
    }

    /// Records the result of a transfer. The last one completes the request.
    ///
    /// # Panics
    /// If the transfer already had a result.
    pub(super) fn finish(&mut self, waiter: RequestItem, done: &TransactionDone, effects: &mut Effects) {
        let TransactionDone { result, replayed, decision, revision, .. } = *done;
        // In a batch, no operation has a reply.
        let item = || TransactionItem { index: waiter.index, done: TransactionDone { replies: None, ..*done } };
        let open = self.open.get_mut(&waiter.request).expect("a request exists until all its transfers have results");
        assert!(open.remaining > 0, "every transfer gets one result");
        open.remaining -= 1;
        self.waiting -= 1;
        // One late item must not keep its whole request in the user's share.
        if let Some(user) = open.by.user() {
            *self.of_users.get_mut(user).expect("every request was counted") -= 1;
        }
        if let Some(has_result) = open.has_result.get_mut(waiter.index as usize) {
            *has_result = true;
        }
        match open.response_mode {
            ResponseMode::Single => effects.reply(open.origin, Response::Transaction(done.clone())),
            ResponseMode::Late => effects.reply(open.origin, Response::Late(item())),
            ResponseMode::Whole | ResponseMode::AtOnce | ResponseMode::Transactions => {
                if replayed
                    || decision.is_some()
                    || revision.is_some()
                    || result != TransferResult::Done(Outcome::Committed)
                {
                    open.items.push(item());
                }
                open.deferred.remove(&waiter.index);
                open.respond_if_ready(effects);
            }
        }
        if open.remaining == 0 {
            self.reviews.remove(&(open.review, waiter.request));
            self.open.remove(&waiter.request);
        }
    }

    /// Records that a transfer without a result may take long, so that it delays no others of a request that is
    /// answered at once.
    pub(super) fn defer(&mut self, waiter: RequestItem, effects: &mut Effects) {
        let Some(open) = self.open.get_mut(&waiter.request) else { return };
        if matches!(open.response_mode, ResponseMode::AtOnce | ResponseMode::Transactions) {
            open.deferred.insert(waiter.index);
            open.respond_if_ready(effects);
        }
    }

    /// Responds to the due requests with transactions that withhold a result, or to all of them if a group `is_silent`.
    /// A client combines those that fit no bundle by their groups, but cannot know every moved account, so some may
    /// need a group that is lost.
    ///
    /// The others are reviewed again after `interval`. They are only slow, and separate results would add to the load.
    pub(super) fn review(&mut self, now: Time, interval: Span, is_silent: bool, effects: &mut Effects) {
        while self.next_review().is_some_and(|due| due <= now)
            && let Some((_, request)) = self.reviews.pop_first()
        {
            let open = self.open.get_mut(&request).expect("only open requests are reviewed");
            if open.response_mode == ResponseMode::Late {
                continue;
            }
            if is_silent || open.remaining < open.count {
                open.deferred = (0..).zip(&open.has_result).filter(|(_, has)| !**has).map(|(index, _)| index).collect();
                open.respond_if_ready(effects);
            } else {
                open.review = now + interval.max(Span(1));
                self.reviews.insert((open.review, request));
            }
        }
    }

    pub(super) fn next_review(&self) -> Option<Time> {
        self.reviews.first().map(|(due, _)| *due)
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

    pub(super) fn refuse_all(&mut self, refused: &Refused, answers: &mut ReplyQueue, effects: &mut Effects) {
        self.waiting = 0;
        self.of_users.clear();
        self.reviews.clear();
        let open = std::mem::take(&mut self.open).into_values();
        answers.send(open.map(|open| (open.origin, Response::Refused(refused.clone()))), effects);
    }
}
