//! Queues the [calls of the change stream](drachma_protocol::message::changes), and answers them between two entries,
//! whether this node leads or not. Nothing else is kept for a reader, so one that is slow or gone costs nothing.

use std::collections::VecDeque;

use drachma_ledger::Ledger;
use drachma_ledger::collections::round_robin::RoundRobin;
use drachma_ledger::lsm::effort;
use drachma_protocol::ids::Origin;
use drachma_protocol::message::changes::ChangesCall;
use drachma_protocol::message::client::{RefusalReason, Response};
use drachma_protocol::model::{Grant, UserName};
use drachma_protocol::share::Pool;
use drachma_protocol::time::Time;

use super::context::{ReadContext, or_lagging};
use super::throttle;
use crate::role::Effect;

/// Maximum number of waiting calls.
const LIMIT: usize = 1024;
/// Rows that a page examines, for each part of the ledger's tables: about a millisecond with the default number.
const ROWS_PER_PART: usize = 2;
/// With very few parts, as in the simulator, smaller pages would keep a reader from ever catching up.
pub(super) const MIN_ROWS: usize = 64;

/// Calls that are not answered yet. Users take turns, as far as their read throttle allows.
#[derive(Clone, Debug)]
pub(super) struct CallQueue<C> {
    calls: RoundRobin<Option<UserName>, VecDeque<QueuedCall<C>>>,
    // When to look again, if all calls have to wait.
    recheck_at: Option<Time>,
}

#[derive(Clone, Debug)]
pub(super) struct QueuedCall<C> {
    pub(super) origin: Origin,
    pub(super) call: C,
    pub(super) by: Grant,
}

/// The calls of the change stream.
pub(super) type Streams = CallQueue<ChangesCall>;

impl<C> Default for CallQueue<C> {
    fn default() -> Self {
        CallQueue { calls: RoundRobin::default(), recheck_at: None }
    }
}

impl<C> CallQueue<C> {
    pub(super) fn deadline(&self) -> Option<Time> {
        self.recheck_at
    }

    /// A turn follows, which serves the calls.
    pub(super) fn on_timer(&mut self, now: Time) {
        self.recheck_at = self.recheck_at.filter(|at| now < *at);
    }

    pub(super) fn on_call(&mut self, origin: Origin, call: C, by: Grant, cx: &mut ReadContext<'_>) {
        let user = by.user().cloned();
        let own = self.calls.get(&user).map_or(0, VecDeque::len);
        if !by.may_take(1, Pool { limit: LIMIT, used: self.calls.len(), own: Some(own) }) {
            return cx.effects.reply(origin, Response::refused(RefusalReason::Overloaded));
        }
        self.calls.push(user, |queue| queue.push_back(QueuedCall { origin, call, by }));
    }

    /// The call whose turn it is; none before `earliest`. While an entry is being applied, calls stay queued, unless
    /// that entry waits for the disk.
    pub(super) fn next(&mut self, ledger: &Ledger, earliest: Time, cx: &ReadContext<'_>) -> Option<QueuedCall<C>> {
        if ledger.is_busy() && !ledger.view().awaits_disk() {
            return None;
        }
        if cx.common.now < earliest {
            self.recheck_at = (!self.calls.is_empty()).then_some(earliest);
            return None;
        }
        if !self.calls.skip_to(|user| cx.allows(user.as_ref())) {
            return None;
        }
        self.calls.pop(VecDeque::pop_front)
    }

    /// Responds to a call, and charges its user for its effort.
    pub(super) fn answer(
        &mut self,
        origin: Origin,
        by: &Grant,
        response: Response,
        nanoseconds: usize,
        cx: &mut ReadContext<'_>,
    ) {
        cx.throttle.charge(by, throttle::CALL_COST + nanoseconds);
        cx.effects.reply(origin, response);
        if !self.calls.is_empty() {
            cx.effects.push(Effect::Continue);
        }
    }
}

impl Streams {
    /// Answers one call, so that readers never take more than a slice from each turn.
    pub(super) fn serve(&mut self, ledger: &Ledger, cx: &mut ReadContext<'_>) {
        let config = &cx.common.config;
        let now = cx.common.now;
        let Some(QueuedCall { origin, call, by }) = self.next(ledger, now, cx) else { return };
        let rows = (config.parts * ROWS_PER_PART).max(MIN_ROWS);
        let (answer, spent) = effort::measure(|| {
            if ledger.is_busy() {
                Err(RefusalReason::Lagging) // The disk may take long.
            } else {
                or_lagging(|| ledger.changes(&call, &by, &config.genesis, rows))
            }
        });
        self.answer(origin, &by, answer.map_or_else(Response::refused, Response::Changes), spent, cx);
    }
}
