//! Queues the [calls of the change stream](crate::message::changes), and answers them between two entries, whether this node leads
//! or not. Nothing else is kept for a reader, so one that is slow or gone costs nothing (hazards B9, B10).

use std::collections::VecDeque;

use super::common::Context;
use crate::collections::turns::Turns;
use crate::ids::Origin;
use crate::ledger::Ledger;
use crate::message::changes::ChangesCall;
use crate::message::client::{Response, Why};
use crate::model::{Grant, UserName, is_within_share};
use crate::role::Effect;

/// Maximum number of waiting calls.
const LIMIT: usize = 256;
/// Rows that a page examines, for each part of the ledger's tables: about a millisecond with the default number.
const ROWS_PER_PART: usize = 2;
/// With very few parts, as in the simulator, smaller pages would keep a reader from ever catching up.
const LEAST_ROWS: usize = 64;

/// The calls that are not answered yet. Users take turns.
#[derive(Clone, Debug, Default)]
pub(super) struct Streams(Turns<Option<UserName>, VecDeque<(Origin, ChangesCall, Grant)>>);

impl Streams {
    pub(super) fn on_call(&mut self, origin: Origin, call: ChangesCall, by: Grant, cx: &mut Context<'_>) {
        let (user, free) = (by.user().cloned(), LIMIT - self.0.len());
        if free == 0 || !is_within_share(user.is_some(), self.0.get(&user).map_or(0, VecDeque::len), free) {
            return cx.effects.reply(origin, Response::refused(Why::Overloaded));
        }
        self.0.push(user, |queue| queue.push_back((origin, call, by)));
    }

    /// Answers one call, so that readers never take more than a slice from each turn.
    pub(super) fn serve(&mut self, ledger: &Ledger, cx: &mut Context<'_>) {
        if ledger.is_busy() && !ledger.view().awaits_disk() {
            return;
        }
        let Some((origin, call, by)) = self.0.pop(VecDeque::pop_front) else { return };
        let config = &cx.common.config;
        let answer = match ledger.is_busy() {
            true => Err(Why::Lagging), // The disk may take long.
            false => ledger.changes(&call, &by, &config.genesis, (config.parts * ROWS_PER_PART).max(LEAST_ROWS)),
        };
        cx.effects.reply(origin, answer.map_or_else(Response::refused, Response::Changes));
        if self.0.len() > 0 {
            cx.effects.push(Effect::Continue);
        }
    }
}
