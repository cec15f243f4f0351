//! What all kinds of reads share: the throttle, and the measure of their cost.

use drachma_ledger::lsm::catch_holes;
use drachma_protocol::ids::Origin;
use drachma_protocol::message::client::{RefusalReason, Response};
use drachma_protocol::model::{Operation, UserName};
use drachma_protocol::wire::codec::Encode;

use super::throttle::ReadThrottle;
use crate::replica::common::{Common, Context};
use crate::role::Effects;

/// Maximum cost of the reads served per turn, because many may wait for the same slot.
pub(super) const SLICE: usize = 256;

/// Bytes of a response that cost as much as the read of an account.
const BYTES_PER_COST: usize = 2048;

/// A [`Context`] with the throttle.
pub(super) struct ReadContext<'a> {
    pub(super) common: &'a Common,
    pub(super) effects: &'a mut Effects,
    pub(super) throttle: &'a mut ReadThrottle,
}

impl<'a> ReadContext<'a> {
    pub(super) fn new(throttle: &'a mut ReadThrottle, cx: &'a mut Context<'_>) -> ReadContext<'a> {
        ReadContext { common: cx.common, effects: cx.effects, throttle }
    }

    /// Whether more work may be done for a user now.
    pub(super) fn allows(&self, user: Option<&UserName>) -> bool {
        self.throttle.allows(user, self.common.now)
    }
}

/// Reads the history for a client. At a hole, the client has to try again, here or at another replica.
pub(super) fn or_lagging<T>(read: impl FnOnce() -> Result<T, RefusalReason>) -> Result<T, RefusalReason> {
    catch_holes(read).unwrap_or(Err(RefusalReason::Lagging))
}

/// Sends the response to a query; returns the cost of encoding it, which depends on the stored values.
pub(super) fn respond(origin: Origin, response: Response, effects: &mut Effects) -> usize {
    let cost = response.encoded_len() / BYTES_PER_COST;
    effects.reply(origin, response);
    cost
}

/// The cost of a query; that of one account is 1. A page of rows uses up a whole slice.
pub(super) fn cost(operations: &[Operation]) -> usize {
    let cost = |operation: &Operation| match operation {
        Operation::List(_) | Operation::Keys(_) => SLICE,
        Operation::Scan(_) => SLICE / 8,
        _ if operation.is_query_only() => SLICE / 64, // It may read pages.
        _ => 1,
    };
    operations.iter().map(cost).sum::<usize>().max(1)
}
