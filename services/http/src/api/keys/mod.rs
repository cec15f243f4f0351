//! Reads and writes of keys.
//!
//! A write is a transaction without a name. So it is no payment, and needs only the groups of its keys.

pub(crate) mod list;
mod preconditions;

use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use axum::extract::Request;
use axum::http::header::{ALLOW, CONTENT_RANGE, ETAG};
use axum::http::{HeaderName, HeaderValue, Method, StatusCode, Uri};
use axum::response::{IntoResponse, Response};
use drachma_client::books::Error;
use drachma_client::{
    Client, Condition, Key, KeyCondition, Operation, Put, Reason, Reply, Status, Transaction, TransactionAnswer,
    TransferId, new_id,
};
use drachma_formats::bytes::{from_hex, key_of, value_of};
use drachma_formats::date;
use drachma_protocol::model::{Grant, RejectionCause, Subject, VALUE_LIMIT};
use percent_encoding::percent_decode_str;
use serde::Deserialize;

use super::accounts::VALUES_MEMORY;
use super::{KEY, REPLAYED};
use crate::call::{Call, CallWith, HandlerResult, Nothing};
use crate::json::keys::{
    KeyDeleteResult, KeyPutResult, KeyTransaction, KeyTransactionResult, ParsedTransaction, RESERVED,
};
use crate::json::text::{Flag, Revision, Ttl};
use crate::problem::{Problem, kinds};
use crate::{ServiceState, guard, strict};
use preconditions::{Preconditions, etag};

const EXPIRES: HeaderName = HeaderName::from_static("drachma-expires");
const BYTES: &str = "application/octet-stream";

#[derive(Deserialize)]
#[cfg_attr(test, derive(utoipa::IntoParams))]
#[serde(deny_unknown_fields)]
struct KeyParams {
    /// Whether the key in the path is in hexadecimal digits. The keys `.` and `..` need that, because URLs drop them.
    hex: Option<Flag>,
}

#[derive(Deserialize)]
#[cfg_attr(test, derive(utoipa::IntoParams))]
#[serde(deny_unknown_fields)]
struct PutKeyParams {
    #[serde(default, deserialize_with = "Ttl::in_query")]
    ttl: Option<Ttl>,
    /// Whether the key in the path is in hexadecimal digits. The keys `.` and `..` need that, because URLs drop them.
    hex: Option<Flag>,
}

/// Serves every path below [`KEY`]. The router would be slower, and would refuse a key that is not UTF-8.
pub(crate) async fn serve(request: Request, shared: Arc<ServiceState>) -> Response {
    let method = request.method().clone();
    if !matches!(method, Method::GET | Method::HEAD | Method::PUT | Method::DELETE) {
        let refusal = Box::pin(guard::method_not_allowed(request.into_body())).await;
        return ([(ALLOW, "GET,HEAD,PUT,DELETE")], refusal).into_response();
    }
    let uri = request.uri().clone();
    let (call, pairs) = match Call::admit(request, &shared).await {
        Ok(admitted) => admitted,
        Err(refusal) => return refusal,
    };
    let result = match method {
        Method::PUT => put_key(call, &uri, pairs).await,
        Method::DELETE => delete_key(call, &uri, pairs).await,
        _ => get_key(call, &uri, pairs).await,
    };
    result.unwrap_or_else(|problem| problem.about_keys().into_response())
}

fn invalid_key(cause: impl AsRef<str>) -> Problem {
    Problem::invalid("key", cause)
}

fn key_in(uri: &Uri, hex: Option<Flag>) -> Result<Key, Problem> {
    let encoded = uri.path().strip_prefix(KEY).unwrap_or_default();
    // The decoder would keep a stray `%`, so that `100%` and `100%25` were one key.
    let is_escape = |rest: &str| rest.as_bytes().get(..2).is_some_and(|pair| pair.iter().all(u8::is_ascii_hexdigit));
    if !encoded.split('%').skip(1).all(is_escape) {
        return Err(invalid_key("the key is not percent-encoded; write `%` as %25"));
    }
    let bytes = match hex {
        Some(Flag(true)) => from_hex(encoded).map_err(invalid_key)?,
        _ => percent_decode_str(encoded).collect(),
    };
    key_of(bytes).map_err(invalid_key)
}

fn writable_key_in(uri: &Uri, hex: Option<Flag>) -> Result<Key, Problem> {
    let key = key_in(uri, hex)?;
    if key.is_reserved() { Err(invalid_key(RESERVED)) } else { Ok(key) }
}

/// Get a key
///
/// Returns the bytes of the value, with its revision as `ETag`. The read is linearizable.
#[cfg_attr(test, utoipa::path(
    get, path = "/v1/keys/{key}", tag = "keys", params(KeyParams),
    responses(
        (status = 200, description = "The value."),
        (status = 304, description = "The key has a revision in `If-None-Match`."),
        (status = 404, description = "The key does not exist."),
        (status = 412, description = "The key has no revision in `If-Match`."),
    ),
))]
async fn get_key(call: Call, uri: &Uri, pairs: Vec<(String, String)>) -> HandlerResult {
    let KeyParams { hex } = strict::parameters(pairs)?;
    let key = key_in(uri, hex)?;
    let preconditions = Preconditions::parse(call.headers())?;
    // Most values are small, so one is only charged once it has arrived. If it does not fit then, it is dropped.
    let found = call.books().await?.client().query(&[Operation::Get(key.clone())], Some(call.time_left())).await;
    let entry = match found.map_err(failure)?.pop() {
        Some(Reply::Value(Some(entry))) => entry,
        Some(Reply::Value(None)) => {
            return Err(kinds::NO_SUCH_KEY.because(format!("there is no {}", Subject::Key(&key))));
        }
        _ => return Err(failure(Status::Unknown)),
    };
    if !preconditions.allows(entry.revision) {
        let cause = format!("the key has the revision {}", entry.revision);
        return Err(kinds::PRECONDITION_FAILED.because(cause).in_parameter("If-Match"));
    }
    let mut response = if preconditions.is_cached(entry.revision) {
        (StatusCode::NOT_MODIFIED, Body::empty()).into_response()
    } else {
        call.respond(StatusCode::OK, BYTES, entry.value.as_bytes().to_vec())?
    };
    response.headers_mut().insert(ETAG, etag(entry.revision));
    if let Some(expiry) = entry.expires_at {
        response.headers_mut().insert(EXPIRES, HeaderValue::try_from(date::show(expiry.0)).expect("dates are ASCII"));
    }
    Ok(response)
}

/// Put a key
///
/// Sets the value to the bytes of the body, and sets or clears the expiry. A lock is a put with `If-None-Match: *` and
/// a `ttl`. Renew it with `If-Match` and without an `Idempotency-Key`, which leaves no history.
#[cfg_attr(test, utoipa::path(
    put, path = "/v1/keys/{key}", tag = "keys", params(PutKeyParams),
    responses(
        (status = 200, description = "It has committed.", body = KeyPutResult),
        (status = 409, description = "The group, or the user's share of it, has no room for the key."),
        (status = 412, description = "The condition does not hold, and nothing has changed."),
        (status = 415, description = "Refused: the body is compressed."),
    ),
))]
async fn put_key(mut call: Call, uri: &Uri, pairs: Vec<(String, String)>) -> HandlerResult {
    let PutKeyParams { ttl, hex } = strict::parameters(pairs)?;
    let key = writable_key_in(uri, hex)?;
    let preconditions = Preconditions::parse(call.headers())?;
    let conditions = Vec::from_iter(preconditions.condition(&key)?);
    if call.headers().contains_key(CONTENT_RANGE) {
        return Err(Problem::invalid("Content-Range", "a put replaces the whole value; a transaction can append"));
    }
    let value = value_of(call.take_bytes()?).map_err(|cause| kinds::TOO_LARGE.because(cause))?;
    let put = Operation::Put(Put { key, value, ttl: ttl.map(|ttl| ttl.0) });
    let executed = execute(&call, conditions, vec![put]).await?;
    executed.respond(match executed.answer.status {
        Status::Committed => call.ok(&KeyPutResult { revision: executed.revision() }).map(|mut response| {
            response.headers_mut().extend(executed.answer.revision.map(|revision| (ETAG, etag(revision))));
            response
        }),
        _ => Err(executed.problem(preconditions.header())),
    })
}

/// Delete a key
///
/// Deletes the key, and says whether it existed. Without `If-Match`, a missing key is no error.
#[cfg_attr(test, utoipa::path(
    delete, path = "/v1/keys/{key}", tag = "keys", params(KeyParams),
    responses(
        (status = 200, description = "The key does not exist now.", body = KeyDeleteResult),
        (status = 412, description = "The condition does not hold, and nothing has changed."),
    ),
))]
async fn delete_key(call: Call, uri: &Uri, pairs: Vec<(String, String)>) -> HandlerResult {
    let KeyParams { hex } = strict::parameters(pairs)?;
    let key = writable_key_in(uri, hex)?;
    let preconditions = Preconditions::parse(call.headers())?;
    let condition = match preconditions.condition(&key)? {
        Some(Condition::Is(_)) => {
            let cause = "a missing key cannot be deleted; did you mean If-Match?";
            return Err(Problem::invalid("If-None-Match", cause));
        }
        Some(condition) => condition,
        // The outcome then says whether the key existed. Unlike a read, it is stored for retries.
        None => Condition::IsNot(KeyCondition { key: key.clone(), value: None }),
    };
    let executed = execute(&call, vec![condition], vec![Operation::Delete(key)]).await?;
    executed.respond(match (executed.answer.status, preconditions.header()) {
        (Status::Committed, _) => call.ok(&KeyDeleteResult { deleted: true, revision: executed.revision() }),
        (Status::Rejected(Reason::Condition), None) => call.ok(&KeyDeleteResult { deleted: false, revision: None }),
        (_, header) => Err(executed.problem(header)),
    })
}

/// Execute a transaction on keys
///
/// Checks the conditions, reads and writes atomically, in any groups. It is no payment. `add`, `append` and `swap` need
/// an `Idempotency-Key`.
#[cfg_attr(test, utoipa::path(
    post, path = "/v1/keys", tag = "keys", request_body = KeyTransaction,
    responses(
        (status = 200, description = "It has committed.", body = KeyTransactionResult),
        (status = 409, description = "A write is not possible, and nothing has changed."),
        (status = 412, description = "A condition does not hold, and nothing has changed."),
    ),
))]
pub(crate) async fn transact_keys(CallWith(call, Nothing {}): CallWith<Nothing>) -> HandlerResult {
    transact(call).await.map_err(Problem::about_keys)
}

async fn transact(mut call: Call) -> HandlerResult {
    // Ignoring them would make a conditional write unconditional.
    if let Some(header) = Preconditions::parse(call.headers())?.header() {
        return Err(Problem::invalid(header, "a transaction has `conditions` instead"));
    }
    let ParsedTransaction { conditions, operations, wants_hex } = call.body::<KeyTransaction>()?.parse()?;
    let swaps = operations.iter().filter(|operation| matches!(operation, Operation::Swap(_))).count();
    let values = wants_hex.len() + 2 * swaps;
    call.reserve((2 * VALUE_LIMIT * values).min(VALUES_MEMORY))?;
    let executed = execute(&call, conditions, operations).await?;
    let TransactionAnswer { status, replies, .. } = &executed.answer;
    executed.respond(match status {
        Status::Committed => {
            let operations = &executed.transaction.operations;
            call.ok(&KeyTransactionResult::new(executed.revision(), replies.clone(), operations, &wants_hex))
        }
        _ => Err(executed.problem(None)),
    })
}

/// A transaction that was sent, with the cluster's answer.
struct Executed {
    transaction: Transaction,
    answer: TransactionAnswer,
    /// Whether its id comes from an `Idempotency-Key`, so that a retry gets the same outcome.
    is_idempotent: bool,
    /// The index of the condition that has failed, if that is known.
    failed_condition: Option<usize>,
}

async fn execute(call: &Call, conditions: Vec<Condition>, operations: Vec<Operation>) -> Result<Executed, Problem> {
    let mut transaction = Transaction::new(new_id(), conditions, operations);
    // Of all that the cluster refuses as malformed, only a swap gets this far.
    if let Some(expected) = transaction.validation_error() {
        return Err(kinds::INVALID_REQUEST.because(format!("expected {expected}")).at("/writes"));
    }
    // Without writes there is nothing to repeat, and a retry should read again.
    let name = call.optional_idempotency_key()?.filter(|_| transaction.writes());
    let is_cumulative = |operation: &Operation| operation.writes() && operation.has_reply();
    match &name {
        Some(name) => {
            let grant = call.grant().await?;
            transaction.id = id_of(&grant, name.as_str(), &transaction);
        }
        None if transaction.operations.iter().any(is_cumulative) => {
            return Err(kinds::KEY_IDEMPOTENCY_KEY_REQUIRED.problem().in_parameter("Idempotency-Key"));
        }
        None => transaction.is_unrecorded = transaction.may_be_unrecorded(),
    }
    let books = call.books().await?;
    let answer = books.client().transact(&transaction, Some(call.time_left())).await;
    let failed_condition = match answer.status {
        // The rejection is final, so the request must not time out for the sake of this detail.
        Status::Rejected(Reason::Condition) => {
            failed_condition(books.client(), &transaction, call.time_left() / 2).await
        }
        _ => None,
    };
    Ok(Executed { transaction, answer, is_idempotent: name.is_some(), failed_condition })
}

/// Which condition a transaction was rejected for. If it has several, only its stored outcome says so.
async fn failed_condition(client: &Client, transaction: &Transaction, timeout: Duration) -> Option<usize> {
    if transaction.conditions.len() == 1 {
        return Some(0);
    }
    let txn = transaction.txn(&client.map().map);
    let record = client.outcomes(&[txn], Some(timeout)).await.ok()?.pop()??;
    let RejectionCause::Condition(index) = record.blame? else { return None };
    Some(index as usize).filter(|index| *index < transaction.conditions.len())
}

/// The id for a user's `Idempotency-Key`. It must never change, or a retry after an upgrade would write again.
///
/// An id is only unique in the shard of its first key. So that key is hashed, too: otherwise it would depend on the
/// placement whether requests for two keys conflict.
fn id_of(user: &Grant, name: &str, transaction: &Transaction) -> TransferId {
    let first_key = match transaction.subjects().next() {
        Some(Subject::Key(key)) => key.as_bytes(),
        _ => &[],
    };
    // A name cannot contain a zero.
    user.personal_id(&[name.as_bytes(), &[0], first_key].concat())
}

impl Executed {
    fn revision(&self) -> Option<Revision> {
        self.answer.revision.map(Revision)
    }

    /// Why it has not committed. `header` is the source of its condition, if that is not the body.
    fn problem(&self, header: Option<&str>) -> Problem {
        let problem = match (self.answer.status, self.failed_condition) {
            (Status::Rejected(Reason::Condition), Some(index)) => {
                let problem = kinds::PRECONDITION_FAILED.because(why_failed(&self.transaction.conditions[index]));
                match header {
                    Some(header) => problem.in_parameter(header),
                    None => problem.at(&format!("/conditions/{index}")),
                }
            }
            (Status::Rejected(Reason::Condition), None) => {
                kinds::PRECONDITION_FAILED.because("a condition does not hold").at("/conditions")
            }
            (status @ Status::Rejected(_), _) => failure(status),
            (status, _) => {
                let busy = self.answer.waited_for.and_then(|index| self.transaction.subjects().nth(index as usize));
                let cause = |subject| format!("other transactions kept {subject} busy until the deadline");
                return busy.map_or_else(|| failure(status), |subject| kinds::UNAVAILABLE.because(cause(subject)));
            }
        };
        if self.is_idempotent { problem.recorded() } else { problem }
    }

    /// Marks the response as a replay, if it is one.
    fn respond(&self, result: HandlerResult) -> HandlerResult {
        if !(self.is_idempotent && self.answer.replayed) || matches!(self.answer.status, Status::IdConflict(_)) {
            return result;
        }
        Ok(([(REPLAYED, HeaderValue::from_static("true"))], result.map_err(Problem::about_keys)).into_response())
    }
}

fn why_failed(condition: &Condition) -> String {
    let state = match condition {
        Condition::Is(KeyCondition { value: None, .. }) => "exists",
        Condition::IsNot(KeyCondition { value: None, .. }) => "does not exist",
        Condition::Is(_) => "has another value, or none",
        Condition::IsNot(_) => "has the excluded value",
        _ => "has another revision, or does not exist",
    };
    // A long key is cut off, so it comes last.
    let subject = condition.subject().map(|subject| format!(" ({subject})")).unwrap_or_default();
    format!("the key {state}{subject}")
}

/// The problem of a call that has failed with this status.
fn failure(status: Status) -> Problem {
    match status {
        Status::Rejected(reason) => kinds::of_key_rejection(reason).problem(),
        Status::IdConflict(_) => kinds::KEY_IDEMPOTENCY_CONFLICT.problem().in_parameter("Idempotency-Key"),
        Status::Denied => kinds::KEY_DENIED.problem(),
        _ => Error::Unknown(status).into(),
    }
}

#[cfg(test)]
mod tests {
    use drachma_protocol::model::UserRole;

    use super::*;

    #[test]
    fn the_id_of_an_idempotency_key_never_changes() {
        let deletion = vec![Operation::Delete(Key::new("a/b").unwrap())];
        let shop = Grant::new("shop".parse().unwrap(), &[UserRole::Poster], None, None).unwrap();
        // `user`, two bytes of `printf shop | sha256sum`, and ten of `printf 'shop\0order-1\0a/b' | sha256sum`.
        assert_eq!(
            id_of(&shop, "order-1", &Transaction::new(new_id(), Vec::new(), deletion)).0,
            0x75736572_8d90f909_67b4922b_d1f822e4
        );
    }
}
