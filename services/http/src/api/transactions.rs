//! Payments, holds, captures, releases, reversals, cancels and batches.

use axum::http::header::LOCATION;
use axum::http::{HeaderValue, StatusCode};
use axum::response::IntoResponse;
use bytes::Bytes;
use drachma_client::books::{Action, Amounts, Error, Payment, Receipt, TxnName};
use serde::Deserialize;

use super::{REPLAYED, TRANSACTIONS};
use crate::call::{Call, CallWith, HandlerResult, Nothing, to_json};
use crate::json::requests::{AmountsRequest, BatchRequest, TransactionRequest};
use crate::json::responses::{BatchResponse, Cancellation, Transaction};
use crate::json::text::TransactionId;
use crate::problem::{PROBLEM_JSON, Problem};

#[derive(Deserialize)]
#[cfg_attr(test, derive(utoipa::IntoParams))]
#[serde(deny_unknown_fields)]
pub(crate) struct TransactionPath {
    id: TransactionId,
}

/// Pay, or reserve money
///
/// Executes a transaction exactly once under its name, the `Idempotency-Key`. A repeat gets the same status and body.
/// Only 201 and 402 end a payment: after a 429, a 5xx or no response, repeat it under the same name, or cancel it.
#[cfg_attr(test, utoipa::path(
    post, path = "/v1/transactions", tag = "payments", request_body = TransactionRequest,
    responses((status = 201, description = "It has committed.", body = Transaction)),
))]
pub(crate) async fn pay(CallWith(call, Nothing {}): CallWith<Nothing>) -> HandlerResult {
    execute(call, |call| call.body::<TransactionRequest>()?.payment(Action::Pay)).await
}

/// Capture a hold
///
/// Posts the held transfers, in `full` or by `amounts`, and releases the rest. To capture in parts, reserve the rest
/// again with `transfers` and `hold`.
#[cfg_attr(test, utoipa::path(
    post, path = "/v1/transactions/{id}/capture", tag = "payments", params(TransactionPath),
    request_body = Option<AmountsRequest>,
    responses((status = 201, description = "The capture has committed.", body = Transaction)),
))]
pub(crate) async fn capture(CallWith(call, TransactionPath { id }): CallWith<TransactionPath>) -> HandlerResult {
    execute(call, |call| with_amounts(call, |amounts| Action::Capture { of: id.0, amounts })).await
}

/// Release a hold
///
/// Frees the held amounts. To raise a hold, reserve the new amount with `transfers` and `hold`.
#[cfg_attr(test, utoipa::path(
    post, path = "/v1/transactions/{id}/release", tag = "payments", params(TransactionPath),
    request_body = Option<TransactionRequest>,
    responses((status = 201, description = "The release has committed.", body = Transaction)),
))]
pub(crate) async fn release(CallWith(call, TransactionPath { id }): CallWith<TransactionPath>) -> HandlerResult {
    execute(call, |call| call.optional_body::<TransactionRequest>()?.payment(Action::Release { of: id.0 })).await
}

/// Refund a payment or a capture
///
/// Pays back posted transfers, in `full` or by `amounts`. All reversals of a transfer together never exceed it.
/// With `force`, it is a chargeback.
#[cfg_attr(test, utoipa::path(
    post, path = "/v1/transactions/{id}/reverse", tag = "payments", params(TransactionPath),
    request_body = Option<AmountsRequest>,
    responses((status = 201, description = "The reversal has committed.", body = Transaction)),
))]
pub(crate) async fn reverse(CallWith(call, TransactionPath { id }): CallWith<TransactionPath>) -> HandlerResult {
    execute(call, |call| with_amounts(call, |amounts| Action::Reverse { of: id.0, amounts })).await
}

fn with_amounts(call: &Call, action: impl FnOnce(Amounts) -> Action) -> Result<Payment, Problem> {
    // A missing body gets the same advice as one without amounts.
    call.optional_body::<AmountsRequest>()?.follow_up(action)
}

/// The path of a transaction. A path may contain `+`, but some proxies and libraries take it for a space.
fn location(name: &TxnName) -> HeaderValue {
    let mut path = String::with_capacity(TRANSACTIONS.len() + 1 + name.as_str().len());
    path.extend([TRANSACTIONS, "/"]);
    for character in name.as_str().chars() {
        match character {
            '+' => path.push_str("%2B"),
            '/' => path.push_str("%2F"),
            '{' => path.push_str("%7B"),
            '}' => path.push_str("%7D"),
            _ => path.push(character),
        }
    }
    HeaderValue::from_maybe_shared(Bytes::from(path)).expect("names are ASCII")
}

async fn execute(call: Call, parse: impl FnOnce(&Call) -> Result<Payment, Problem>) -> HandlerResult {
    let name = call.idempotency_key()?;
    let about = |problem: Problem| problem.about(&name);
    let payment = parse(&call).map_err(about)?;
    let result = call.books().await.map_err(about)?.pay(&name, &payment, Some(call.time_left())).await;
    let is_replay = is_replay(&result);
    let mut response = match render(&name, result) {
        Ok(transaction) => {
            let mut response = call.json(StatusCode::CREATED, &transaction).map_err(about)?;
            response.headers_mut().insert(LOCATION, location(&name));
            response
        }
        // These responses contain a whole transaction, so they count against the memory budget until they are sent.
        Err(problem) if matches!(problem.status().as_u16(), 402 | 422) => {
            call.respond(problem.status(), PROBLEM_JSON, to_json(&problem)).map_err(about)?
        }
        Err(problem) => problem.into_response(),
    };
    if is_replay {
        response.headers_mut().insert(REPLAYED, HeaderValue::from_static("true"));
    }
    Ok(response)
}

fn is_replay(result: &Result<Receipt, Error>) -> bool {
    match result {
        Ok(receipt) => receipt.replayed,
        Err(Error::Rejected(receipt)) => receipt.replayed,
        Err(_) => false,
    }
}

fn render(name: &TxnName, result: Result<Receipt, Error>) -> Result<Transaction, Problem> {
    result.map(Transaction::from).map_err(|error| Problem::from(error).about(name))
}

/// Execute many transactions
///
/// The transactions are independent, and run in any order. The status is 200 whatever becomes of them, so check every
/// result. A body that does not fit the schema is refused as a whole. The whole batch may be repeated.
#[cfg_attr(test, utoipa::path(
    post, path = "/v1/batch", tag = "transactions", request_body = BatchRequest,
    responses((status = 200, description = "A result for each transaction.", body = BatchResponse)),
))]
pub(crate) async fn batch(CallWith(call, Nothing {}): CallWith<Nothing>) -> HandlerResult {
    let named = |problem: Problem| problem.in_batch(|index| call.name_in_batch(index));
    let items = call.body::<BatchRequest>().map_err(named)?.transactions;
    let mut payments = Vec::with_capacity(items.len());
    for (index, item) in items.into_iter().enumerate() {
        let within = |problem: Problem| named(problem.within(&format!("/transactions/{index}")));
        payments.push((item.id.0.clone(), item.payment(Action::Pay).map_err(within)?));
    }
    let results = call.books().await?.pay_all(&payments, Some(call.time_left())).await;
    let mut response = BatchResponse::with_capacity(payments.len());
    for ((name, _), result) in payments.into_iter().zip(results) {
        let is_replay = is_replay(&result);
        let result = render(&name, result);
        response.push(TransactionId(name), result, is_replay);
    }
    call.ok(&response)
}

/// Force a final outcome
///
/// Blocks the name for good, unless it has an outcome. **This is not a refund:** if a request under the name has
/// committed, the answer is 409, and nothing is undone.
#[cfg_attr(test, utoipa::path(
    post, path = "/v1/transactions/{id}/cancel", tag = "transactions", params(TransactionPath),
    responses(
        (status = 200, description = "The name will never commit.", body = Cancellation),
        (status = 409, description = "A request under this name has committed."),
    ),
))]
pub(crate) async fn cancel(CallWith(call, TransactionPath { id }): CallWith<TransactionPath>) -> HandlerResult {
    let about = |problem: Problem| problem.about(&id.0);
    let Nothing {} = call.optional_body().map_err(about)?;
    let result = call.books().await.map_err(about)?.cancel(&id.0, Some(call.time_left())).await;
    call.ok(&Cancellation::new(&id.0, result.map_err(|error| about(error.into()))?)?)
}

/// Get a transaction
///
/// Returns the record, also of a rejected or cancelled name, so check `outcome`. A 404 is not final: a request may
/// still be on its way.
#[cfg_attr(test, utoipa::path(
    get, path = "/v1/transactions/{id}", tag = "transactions", params(TransactionPath),
    responses((status = 200, description = "The record, and what has happened since.", body = Transaction)),
))]
pub(crate) async fn get_transaction(
    CallWith(mut call, TransactionPath { id }): CallWith<TransactionPath>,
) -> HandlerResult {
    // Reserve memory for the transaction's record, and for an estimated number of reversals.
    call.reserve_records(16).map_err(|problem| problem.about(&id.0))?;
    let details = call.books().await?.get(&id.0, Some(call.time_left())).await;
    call.ok(&Transaction::from(details.map_err(|error| Problem::from(error).about(&id.0))?))
}
