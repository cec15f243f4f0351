//! Requests about one account: reads, cancels and lookups.

use std::collections::BTreeSet;
use std::time::Duration;

use drachma_protocol::ids::{AccountId, Epoch, GroupId, TxnId};
use drachma_protocol::message::client::{Call, CancelCall, RefusalReason, Response};
use drachma_protocol::model::{Outcome, Reason};
use drachma_protocol::time::Span;
use tokio::time::{Instant, sleep};

use crate::backoff::Backoff;
use crate::moves::Rerouter;
use crate::race::within;
use crate::request::{AttemptResult, RetryLoop, deadline_in};
use crate::{Inner, Status};

/// The result of a request about one account.
pub(crate) struct AccountResponse<T> {
    /// `None` if no group owns the account.
    pub(crate) result: Option<Result<T, Status>>,
    /// How often the request was sent.
    pub(crate) attempts: u32,
    /// Whether a request that was denied had another attempt, which may have taken effect.
    pub(crate) is_in_doubt: bool,
}

/// Asks the group that owns `account` until `accept` accepts a response.
pub(crate) async fn ask<T>(
    inner: &Inner,
    account: AccountId,
    deadline: Option<Instant>,
    call: impl Fn(Span, Epoch) -> Call + Sync,
    accept: impl Fn(Response) -> Option<T>,
) -> AccountResponse<T> {
    let mut rerouter = Rerouter::new();
    let mut attempts = 0;
    let mut is_in_doubt = false;
    loop {
        let route = inner.router.route([account]);
        let Some(group) = route.owner_of(account) else {
            return AccountResponse { result: None, attempts, is_in_doubt };
        };
        let routed = &route.routed;
        let epoch = route.routed.routed_at.epoch;
        let mut retries = RetryLoop::new(&inner.router, group, BTreeSet::from([group]), deadline).routed_by(routed);
        let reporting_node = loop {
            match retries.next_response(&|remaining| call(remaining, epoch)).await {
                AttemptResult::Answer(response) => match accept(response) {
                    Some(value) => {
                        return AccountResponse {
                            result: Some(Ok(value)),
                            attempts: attempts + retries.attempts(),
                            is_in_doubt,
                        };
                    }
                    None => on_unexpected_response(&mut retries, group),
                },
                AttemptResult::Refused(RefusalReason::Moved) => break retries.last_node(),
                AttemptResult::Refused(RefusalReason::Malformed) => {
                    tracing::error!(%group, "a node rejected a request as malformed");
                    return AccountResponse {
                        result: Some(Err(Status::Unknown)),
                        attempts: attempts + retries.attempts(),
                        is_in_doubt,
                    };
                }
                AttemptResult::Refused(_) => retries.retry(),
                AttemptResult::GaveUp => {
                    let status = retries.status();
                    let copies = retries.take_other_attempts();
                    is_in_doubt |= status != Status::Denied || !Box::pin(copies.have_no_effect()).await;
                    return AccountResponse {
                        result: Some(Err(status)),
                        attempts: attempts + retries.attempts(),
                        is_in_doubt,
                    };
                }
            }
        };
        attempts += retries.attempts();
        is_in_doubt |= !retries.all_refused();
        rerouter.await_new_route(inner, routed, reporting_node, deadline).await;
    }
}

/// The outcome of an id, if it has one.
pub(crate) async fn lookup(inner: &Inner, txn: TxnId, deadline: Option<Duration>) -> Result<Option<Outcome>, Status> {
    let call = |deadline, _: Epoch| Call::Lookup(CancelCall { txn, deadline, name: None });
    let accept = |response| match response {
        Response::Outcome(done) => Some(done.outcome),
        _ => None,
    };
    let reply = ask(inner, txn.first, deadline_in(deadline.or(inner.deadline)), call, accept).await;
    reply.result.unwrap_or(Ok(Some(Outcome::Rejected(Reason::NoSuchAccount))))
}

/// Handles an unexpected response, as if there were none.
pub(crate) fn on_unexpected_response(retries: &mut RetryLoop<'_>, group: GroupId) {
    tracing::error!(%group, node = ?retries.last_node(), "unexpected response");
    retries.retry();
}

/// Pauses before the next attempt, but not beyond the deadline.
pub(crate) async fn pause(backoff: &mut Backoff, deadline: Option<Instant>) {
    within(deadline, sleep(backoff.pause())).await;
}
