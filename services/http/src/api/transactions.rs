//! Payments, holds, captures, releases, reversals, cancels and batches.

use std::borrow::Cow;

use axum::http::header::LOCATION;
use axum::http::{HeaderName, HeaderValue, StatusCode};
use axum::response::IntoResponse;
use bytes::Bytes;
use drachma_client::books::{self, Action, Amounts, Books, Error, Payment, Receipt, Refusal, TxnName};
use futures_util::future::{join, join_all};
use serde::Deserialize;

use crate::call::{Answer, Call, Nothing, With, to_json};
use crate::json::requests::{AmountsRequest, BatchRequest, TransactionRequest};
use crate::json::responses::{BatchResponse, Cancellation, Outcome, Transaction};
use crate::json::text::TransactionId;
use crate::problem::{PROBLEM_JSON, Problem, kinds};

const REPLAYED: HeaderName = HeaderName::from_static("idempotent-replayed");

#[derive(Deserialize)]
#[cfg_attr(test, derive(utoipa::IntoParams))]
#[serde(deny_unknown_fields)]
pub(crate) struct Named {
    id: TransactionId,
}

/// Pay, or reserve money
///
/// Executes a transaction exactly once under its `Idempotency-Key`. A repeat gets the same status and body. Only 201 and 402
/// end a payment: after a 429, a 5xx or no response, repeat the request with the same key, or cancel it.
#[cfg_attr(test, utoipa::path(
    post, path = "/v1/transactions", tag = "payments", request_body = TransactionRequest,
    responses((status = 201, description = "It has committed.", body = Transaction)),
))]
pub(crate) async fn pay(With(call, Nothing {}): With<Nothing>) -> Answer {
    execute(call, |call| parsed(call.body()?, Action::Pay)).await
}

/// Capture a hold
///
/// Posts the held transfers, in `full` or by `amounts`, and releases the rest. To capture in parts, reserve the rest again with
/// `transfers` and `hold`.
#[cfg_attr(test, utoipa::path(
    post, path = "/v1/transactions/{id}/capture", tag = "payments", params(Named), request_body = Option<AmountsRequest>,
    responses((status = 201, description = "The capture has committed.", body = Transaction)),
))]
pub(crate) async fn capture(With(call, Named { id }): With<Named>) -> Answer {
    execute(call, |call| with_amounts(call, |amounts| Action::Capture { of: id.0, amounts })).await
}

/// Release a hold
///
/// Frees the held amounts. To raise a hold, reserve the new amount with `transfers` and `hold`.
#[cfg_attr(test, utoipa::path(
    post, path = "/v1/transactions/{id}/release", tag = "payments", params(Named),
    request_body = Option<TransactionRequest>,
    responses((status = 201, description = "The release has committed.", body = Transaction)),
))]
pub(crate) async fn release(With(call, Named { id }): With<Named>) -> Answer {
    execute(call, |call| parsed(call.optional_body()?, Action::Release { of: id.0 })).await
}

/// Refund a payment or a capture
///
/// Pays back posted transfers, in `full` or by `amounts`. All reversals of a transfer together never exceed it.
#[cfg_attr(test, utoipa::path(
    post, path = "/v1/transactions/{id}/reverse", tag = "payments", params(Named), request_body = Option<AmountsRequest>,
    responses((status = 201, description = "The reversal has committed.", body = Transaction)),
))]
pub(crate) async fn reverse(With(call, Named { id }): With<Named>) -> Answer {
    execute(call, |call| with_amounts(call, |amounts| Action::Reverse { of: id.0, amounts })).await
}

/// A request, and what a strict caller gets for it if it has an old form.
type Parsed = Result<(Option<Refusal>, Payment), Problem>;

fn parsed(request: TransactionRequest, action: Action) -> Parsed {
    Ok((request.old_form(), request.payment(action)?))
}

fn with_amounts(call: &Call, action: impl FnOnce(Amounts) -> Action) -> Parsed {
    let mut request: AmountsRequest = call.body_if_declared()?;
    let (amounts, old_form) = request.take_amounts()?;
    Ok((old_form.or_else(|| request.old_form()), request.payment(action(amounts))?))
}

/// The caller's books, which check effective dates if it is strict.
async fn books_of(call: &Call) -> Result<Cow<'_, Books>, Problem> {
    let books = call.books().await?;
    Ok(if call.is_strict() { Cow::Borrowed(books) } else { Cow::Owned(books.lenient()) })
}

async fn execute(call: Call, parse: impl FnOnce(&Call) -> Parsed) -> Answer {
    let name = call.key()?;
    let about = |problem: Problem| problem.about(&name);
    let (old_form, payment) = parse(&call).map_err(about)?;
    let result = {
        let (books, deadline) = (books_of(&call).await.map_err(about)?, Some(call.time_left()));
        match call.judge(old_form) {
            None => books.pay(&name, &payment, deadline).await,
            // A retry must get its outcome, also if the token was replaced by a strict one meanwhile.
            Some(refusal) => Box::pin(books.replay(&name, &payment, refusal, deadline)).await,
        }
    };
    let (result, is_replay) = render(&name, result);
    let mut response = match result {
        Ok(transaction) => {
            let mut response = call.json(StatusCode::CREATED, &transaction).map_err(about)?;
            let location = Bytes::from(["/v1/transactions/", name.as_str()].concat());
            response.headers_mut().insert(LOCATION, HeaderValue::from_maybe_shared(location).expect("names are ASCII"));
            response
        }
        // These contain a transaction, so they stay charged.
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

/// The JSON for the result of a payment, and whether that is a replay.
fn render(name: &TxnName, result: Result<Receipt, Error>) -> (Result<Transaction, Problem>, bool) {
    let is_replay = match &result {
        Ok(receipt) => receipt.replayed,
        Err(Error::Rejected(receipt)) => receipt.replayed,
        Err(_) => false,
    };
    (result.map(Transaction::from).map_err(|error| Problem::from(error).about(name)), is_replay)
}

/// Execute many transactions
///
/// The transactions are independent, and run in any order. The status is 200 whatever becomes of them, so check every result.
/// A body that does not fit the schema is refused as a whole. The whole batch may be repeated.
#[cfg_attr(test, utoipa::path(
    post, path = "/v1/batch", tag = "transactions", request_body = BatchRequest,
    responses((status = 200, description = "A result for each transaction.", body = BatchResponse)),
))]
pub(crate) async fn batch(With(call, Nothing {}): With<Nothing>) -> Answer {
    let named = |problem: Problem| problem.in_batch(|index| call.name_in_batch(index));
    let items = call.body::<BatchRequest>().map_err(named)?.transactions;
    let (mut names, mut payments) = (Vec::with_capacity(items.len()), Vec::with_capacity(items.len()));
    let mut refused = Vec::new();
    for (index, item) in items.into_iter().enumerate() {
        let within = |problem: Problem| named(problem.within(&format!("/transactions/{index}")));
        let (refusal, name) = (call.judge(item.old_form()), item.id.0.clone());
        let payment = item.payment(Action::Pay).map_err(within)?;
        names.push(name.clone());
        match refusal {
            None => payments.push((name, payment)),
            Some(refusal) => refused.push((index, name, payment, refusal)),
        }
    }
    let results = {
        let (books, deadline) = (&*books_of(&call).await?, Some(call.time_left()));
        let replays = Vec::from_iter(refused.into_iter().map(|(index, name, payment, refusal)| async move {
            let result = books.replay(&name, &payment, refusal, deadline).await;
            // As in `pay_all`: the other transaction may be far larger than the request.
            (index, result.map_err(|error| if let Error::Conflict(_) = error { Error::Conflict(None) } else { error }))
        }));
        let (mut results, replayed) = join(books.pay_all(&payments, deadline), join_all(replays)).await;
        replayed.into_iter().for_each(|(index, result)| results.insert(index, result));
        results
    };
    drop(payments);
    let mut response = BatchResponse::with_capacity(names.len());
    for (name, result) in names.into_iter().zip(results) {
        let (result, is_replay) = render(&name, result);
        response.push(TransactionId(name), result, is_replay);
    }
    call.ok(&response)
}

/// Force a final outcome
///
/// Blocks the name for good, unless it has an outcome. **This is not a refund:** if a request under the name has committed, the
/// answer is 409, and nothing is undone.
#[cfg_attr(test, utoipa::path(
    post, path = "/v1/transactions/{id}/cancel", tag = "transactions", params(Named),
    responses(
        (status = 200, description = "The name will never commit.", body = Cancellation),
        (status = 409, description = "A request under this name has committed."),
    ),
))]
pub(crate) async fn cancel(With(call, Named { id }): With<Named>) -> Answer {
    let about = |problem: Problem| problem.about(&id.0);
    let Nothing {} = call.optional_body().map_err(about)?;
    let result = call.books().await.map_err(about)?.cancel(&id.0, Some(call.time_left())).await;
    match result.map_err(|error| about(error.into()))? {
        books::Cancellation::Never(reason) => {
            call.ok(&Cancellation { id, outcome: Outcome::Rejected, is_final: true, code: reason.to_string() })
        }
        books::Cancellation::AlreadyCommitted => Err(about(kinds::ALREADY_COMMITTED.problem())),
    }
}

/// Get a transaction
///
/// Returns the record, also of a rejected or cancelled name, so check `outcome`. A 404 is not final: a request may still be on
/// its way.
#[cfg_attr(test, utoipa::path(
    get, path = "/v1/transactions/{id}", tag = "transactions", params(Named),
    responses((status = 200, description = "The record, and what has happened since.", body = Transaction)),
))]
pub(crate) async fn get_transaction(With(mut call, Named { id }): With<Named>) -> Answer {
    // Its own record, and those of its reversals.
    call.reserve_records(16).map_err(|problem| problem.about(&id.0))?;
    let details = call.books().await?.get(&id.0, Some(call.time_left())).await;
    call.ok(&Transaction::from(details.map_err(|error| Problem::from(error).about(&id.0))?))
}
