//! An authenticated request with its parameters and its body, and the response to it.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use axum::body::{Body, HttpBody};
use axum::extract::rejection::RawPathParamsRejection;
use axum::extract::{FromRequest, FromRequestParts, Query, RawPathParams, Request};
use axum::http::header::{ACCEPT, CONTENT_ENCODING, CONTENT_TYPE};
use axum::http::request::Parts;
use axum::http::{HeaderMap, HeaderName, HeaderValue, Method, StatusCode};
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use drachma_client::Grant;
use drachma_client::books::{Books, TxnName};
use drachma_protocol::model::VALUE_LIMIT;
use http_body_util::BodyExt;
use percent_encoding::percent_decode_str;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep, timeout};

use crate::budget::Charge;
use crate::guard::{closing_response, refuse};
use crate::problem::{Problem, kinds};
use crate::users::TokenClient;
use crate::{ServiceState, api, strict};

/// Maximum size of a body in bytes.
const BODY_LIMIT: usize = 1 << 20;
/// Maximum size of the body of `POST /v1/batch` in bytes.
const BATCH_LIMIT: usize = 4 << 20;
/// The time in which a whole body must arrive.
const BODY_TIMEOUT: Duration = Duration::from_secs(10);

/// An estimate of a request's memory apart from its body.
const REQUEST_MEMORY: usize = 16 << 10;
/// An estimate of a request's memory for each byte of its body: parsed, as a transaction, in a frame, and in the
/// result.
const MEMORY_PER_BYTE: usize = 16;
/// The same for a body that is a key's value, which is only copied.
const MEMORY_PER_VALUE_BYTE: usize = 4;
/// An estimate of a large record.
const RECORD_MEMORY: usize = 64 << 10;
/// Maximum number of records that a call of the books reads at once.
const RECORDS_AT_ONCE: u32 = 128;

/// How long a request waits for the cluster, in seconds: by default, and at most.
const DEFAULT_WAIT_SECS: u64 = 5;
pub(crate) const MAX_WAIT_SECS: u64 = 30;
/// How long a request waits for an isolated node to reconnect, and then for the cluster if it has not. This is short, so
/// that the caller turns to another node, but not zero, because the caller may know first that the outage has ended.
const ISOLATED_WAIT: Duration = Duration::from_millis(200);

const IDEMPOTENCY_KEY: HeaderName = HeaderName::from_static("idempotency-key");
const PREFER: HeaderName = HeaderName::from_static("prefer");

pub(crate) const JSON: &str = "application/json";

pub(crate) type HandlerResult = Result<Response, Problem>;

/// Extracts a [`Call`], and the parameters of its path and query as a `P`.
pub(crate) struct CallWith<P>(pub(crate) Call, pub(crate) P);

/// The parameters of a request that has none.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Nothing {}

impl<P: DeserializeOwned> FromRequest<Arc<ServiceState>> for CallWith<P> {
    type Rejection = Response;

    async fn from_request(request: Request, shared: &Arc<ServiceState>) -> Result<CallWith<P>, Response> {
        let (call, pairs) = Call::admit(request, shared).await?;
        Ok(CallWith(call, strict::parameters(pairs).map_err(Problem::into_response)?))
    }
}

/// Extracts a [`Call`] and its raw parameters, for a handler that parses them itself.
pub(crate) struct CallWithRawParams(pub(crate) Call, pub(crate) Vec<(String, String)>);

impl FromRequest<Arc<ServiceState>> for CallWithRawParams {
    type Rejection = Response;

    async fn from_request(request: Request, shared: &Arc<ServiceState>) -> Result<CallWithRawParams, Response> {
        Call::admit(request, shared).await.map(|(call, pairs)| CallWithRawParams(call, pairs))
    }
}

/// A request whose token is valid, and whose body has arrived.
pub(crate) struct Call {
    pub(crate) shared: Arc<ServiceState>,
    token_client: Arc<TokenClient>,
    grant: Option<Grant>,
    headers: HeaderMap,
    body: Vec<u8>,
    pub(crate) deadline: Instant,
    pub(crate) charge: Charge,
}

impl Call {
    /// Authenticates a request, and reads its body within the user's memory budget.
    pub(crate) async fn admit(
        request: Request,
        shared: &Arc<ServiceState>,
    ) -> Result<(Call, Vec<(String, String)>), Response> {
        let (mut parts, body) = request.into_parts();
        let (token_client, grant) = match authorize(&parts, shared) {
            Ok(found) => found,
            Err(problem) => return Err(refuse(body, problem).await),
        };
        let mut charge = Charge::new(Arc::clone(&token_client.share), grant.clone().unwrap_or(Grant::UNRESTRICTED));
        if !charge.resize(REQUEST_MEMORY) {
            return Err(refuse(body, kinds::OVERLOADED.problem()).await);
        }
        let is_value = parts.uri.path().starts_with(api::KEY);
        let limit = match parts.uri.path() {
            "/v1/batch" => BATCH_LIMIT,
            _ if is_value => VALUE_LIMIT,
            _ => BODY_LIMIT,
        };
        let memory_per_byte = if is_value { MEMORY_PER_VALUE_BYTE } else { MEMORY_PER_BYTE };
        let mut body = read_body(body, limit, |bytes| charge.resize(REQUEST_MEMORY + memory_per_byte * bytes))
            .await
            .map_err(closing_response)?;
        // Generated clients in Go and Java send `null` for a body that was not given.
        if !is_value && matches!(strict::strip_bom(&body).trim_ascii(), b"" | b"null") && is_json(&parts.headers) {
            body.clear();
        }
        let pairs = pairs(&mut parts).await.map_err(Problem::into_response)?;
        let mut deadline = Instant::now() + wait(&parts.headers);
        // A given wait is kept, but the default must also suit distant nodes.
        if preferred_seconds(&parts.headers).is_none() {
            deadline += token_client.network_allowance();
        }
        if shared.is_isolated.load(Ordering::Relaxed) && !waits_while_isolated(&parts) {
            // Boxed, because it is rare.
            Box::pin(sleep(ISOLATED_WAIT)).await;
            if shared.is_isolated.load(Ordering::Relaxed) {
                deadline = Instant::now() + ISOLATED_WAIT;
            }
        }
        Ok((
            Call { shared: Arc::clone(shared), token_client, grant, headers: parts.headers, body, deadline, charge },
            pairs,
        ))
    }

    /// Charges the request for `bytes` that it is about to read, on top of its body. This replaces any earlier
    /// reservation.
    pub(crate) fn reserve(&mut self, bytes: usize) -> Result<(), Problem> {
        if self.charge.resize(REQUEST_MEMORY + MEMORY_PER_BYTE * self.body.len() + bytes) {
            Ok(())
        } else {
            Err(kinds::OVERLOADED.problem())
        }
    }

    pub(crate) fn reserve_records(&mut self, count: u32) -> Result<(), Problem> {
        self.reserve(memory_of_records(count))
    }

    pub(crate) fn token_client(&self) -> Arc<TokenClient> {
        Arc::clone(&self.token_client)
    }

    pub(crate) async fn books(&self) -> Result<&Books, Problem> {
        self.token_client.books(self.deadline).await
    }

    /// The caller's rights. They are only informative: the cluster checks every request itself.
    pub(crate) async fn grant(&self) -> Result<Grant, Problem> {
        if let Some(grant) = &self.grant {
            return Ok(grant.clone());
        }
        let grant = self.books().await?.client().grant(self.time_left()).await;
        grant.map_err(|error| kinds::UNAVAILABLE.because(error.to_string()))
    }

    /// Checks that the token has neither expired nor been revoked while the request has waited.
    pub(crate) fn check_token(&self) -> Result<(), Problem> {
        self.shared.users.authenticate(&self.headers).map(drop)
    }

    /// How much longer the caller wants to wait.
    pub(crate) fn time_left(&self) -> Duration {
        self.deadline.saturating_duration_since(Instant::now())
    }

    /// Lets the caller wait longer than other requests may: up to this many seconds.
    pub(crate) fn allow_wait(&mut self, longest: u64) {
        let seconds = preferred_seconds(&self.headers).unwrap_or(DEFAULT_WAIT_SECS).min(longest);
        // The deadline already covers the first `MAX_WAIT_SECS`.
        self.deadline += Duration::from_secs(seconds.saturating_sub(MAX_WAIT_SECS));
    }

    /// The seconds in `Prefer: wait`, as the caller gave them.
    pub(crate) fn preferred_wait(&self) -> Option<u64> {
        preferred_seconds(&self.headers)
    }

    /// Whether the caller has said how long it wants to wait.
    pub(crate) fn prefers_to_wait(&self) -> bool {
        self.preferred_wait().is_some_and(|seconds| seconds > 0)
    }

    pub(crate) fn headers(&self) -> &HeaderMap {
        &self.headers
    }

    pub(crate) fn idempotency_key(&self) -> Result<TxnName, Problem> {
        let missing = || kinds::IDEMPOTENCY_KEY_REQUIRED.problem().in_parameter("Idempotency-Key");
        self.optional_idempotency_key()?.ok_or_else(missing)
    }

    /// The name in `Idempotency-Key`. The IETF's draft puts it in quotes; most clients do not.
    pub(crate) fn optional_idempotency_key(&self) -> Result<Option<TxnName>, Problem> {
        let invalid = |detail: String| Problem::invalid("Idempotency-Key", detail);
        let mut values = self.headers.get_all(IDEMPOTENCY_KEY).into_iter();
        let Some(value) = values.next() else { return Ok(None) };
        let text = String::from_utf8_lossy(value.as_bytes());
        if values.next().is_some() {
            return Err(invalid("the request has several names".to_owned()));
        }
        let name = text.strip_prefix('"').and_then(|rest| rest.strip_suffix('"')).unwrap_or(&text);
        name.parse::<TxnName>().map(Some).map_err(|error| invalid(error.to_string()))
    }

    pub(crate) fn body<T: DeserializeOwned>(&self) -> Result<T, Problem> {
        parse(&self.headers, &self.body)
    }

    /// Takes out a body of any media type. Its memory stays charged.
    pub(crate) fn take_bytes(&mut self) -> Result<Vec<u8>, Problem> {
        if is_compressed(&self.headers) {
            return Err(kinds::COMPRESSED_VALUE.problem().in_parameter("Content-Encoding"));
        }
        Ok(std::mem::take(&mut self.body))
    }

    /// The name of the transaction with this index in the body of a batch, as far as that can be read.
    pub(crate) fn name_in_batch(&self, index: usize) -> Option<TxnName> {
        strict::name_in_batch(&self.body, index)
    }

    /// The same as `body`, but a missing body counts as `{}`.
    pub(crate) fn optional_body<T: DeserializeOwned>(&self) -> Result<T, Problem> {
        if self.body.is_empty() { strict::body(b"{}") } else { self.body() }
    }

    /// Whether `Accept` names CSV, and not JSON.
    pub(crate) fn prefers_csv(&self) -> bool {
        let accept = self.headers.get(ACCEPT).and_then(|value| value.to_str().ok());
        accept.is_some_and(|accept| accept.contains("text/csv") && !accept.contains(JSON))
    }

    pub(crate) fn ok(self, value: &impl Serialize) -> HandlerResult {
        self.json(StatusCode::OK, value)
    }

    pub(crate) fn json(self, status: StatusCode, value: &impl Serialize) -> HandlerResult {
        // Receipts take two to three times the bytes of their requests.
        let bytes = to_json_with_capacity(value, 3 * self.body.len());
        self.respond(status, JSON, bytes)
    }

    /// The response stays charged until it is sent, so a caller that does not read holds up only its own token.
    pub(crate) fn respond(self, status: StatusCode, media_type: &'static str, bytes: Vec<u8>) -> HandlerResult {
        let mut charge = self.charge;
        if !charge.resize(bytes.capacity()) {
            return Err(kinds::OVERLOADED.problem());
        }
        Ok(response(status, media_type, Bytes::from_owner(ChargedBody { bytes, _charge: charge })))
    }
}

/// An estimate of the memory that reading this many records takes.
pub(crate) fn memory_of_records(count: u32) -> usize {
    RECORD_MEMORY * count.min(RECORDS_AT_ONCE) as usize
}

struct ChargedBody {
    bytes: Vec<u8>,
    _charge: Charge,
}

impl AsRef<[u8]> for ChargedBody {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

pub(crate) fn to_json(value: &impl Serialize) -> Vec<u8> {
    to_json_with_capacity(value, 0)
}

fn to_json_with_capacity(value: &impl Serialize, capacity: usize) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(capacity.max(512));
    serde_json::to_writer(&mut bytes, value).expect("responses have only strings as keys");
    bytes.push(b'\n');
    bytes
}

pub(crate) fn response(status: StatusCode, media_type: &'static str, body: impl Into<Body>) -> Response {
    let mut response = Response::new(body.into());
    *response.status_mut() = status;
    // Space for the headers of a payment, so that the map does not grow.
    response.headers_mut().reserve(8);
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(media_type));
    response
}

fn authorize(parts: &Parts, shared: &ServiceState) -> Result<(Arc<TokenClient>, Option<Grant>), Problem> {
    let found = shared.users.authenticate(&parts.headers)?;
    let reads = || matches!(parts.method, Method::GET | Method::HEAD) || parts.uri.path() == "/v1/reads";
    if shared.users.is_read_only() && !reads() {
        return Err(kinds::DENIED.because("`drachma console` is read-only"));
    }
    Ok(found)
}

/// Reads a body. `reserve` is called as the bytes arrive, so merely announcing a large body reserves nothing.
pub(crate) async fn read_body(
    mut body: Body,
    limit: usize,
    mut reserve: impl FnMut(usize) -> bool,
) -> Result<Vec<u8>, Problem> {
    let too_large = || kinds::TOO_LARGE.because(format!("the body has more than {limit} bytes"));
    if body.size_hint().lower() > limit as u64 {
        return Err(too_large());
    }
    let reading = async {
        let mut bytes = Vec::new();
        while !body.is_end_stream()
            && let Some(frame) = body.frame().await
        {
            let frame =
                frame.map_err(|error| kinds::INVALID_REQUEST.because(format!("cannot read the body: {error}")))?;
            let Some(data) = frame.data_ref() else { continue };
            if bytes.len() + data.len() > limit {
                return Err(too_large());
            }
            if !reserve(bytes.len() + data.len()) {
                return Err(kinds::OVERLOADED.problem());
            }
            bytes.extend_from_slice(data);
        }
        Ok(bytes)
    };
    timeout(BODY_TIMEOUT, reading).await.unwrap_or_else(|_| Err(kinds::REQUEST_TIMEOUT.problem()))
}

/// Parses a body that is declared as JSON. Requiring that type prevents cross-site requests, because a page of another
/// origin cannot send it without a CORS preflight.
pub(crate) fn parse<T: DeserializeOwned>(headers: &HeaderMap, body: &[u8]) -> Result<T, Problem> {
    if body.is_empty() {
        return Err(kinds::MALFORMED_JSON.because("the request has no body"));
    }
    if !is_json(headers) {
        return Err(kinds::UNSUPPORTED_MEDIA_TYPE.problem());
    }
    strict::body(body)
}

/// Whether the headers declare JSON that is not compressed.
fn is_json(headers: &HeaderMap) -> bool {
    let media_type = headers.get(CONTENT_TYPE).and_then(|value| value.as_bytes().split(|byte| *byte == b';').next());
    media_type.is_some_and(|media_type| is_any(media_type, [JSON, "application/merge-patch+json"]))
        && !is_compressed(headers)
}

fn is_compressed(headers: &HeaderMap) -> bool {
    let mut codings =
        headers.get_all(CONTENT_ENCODING).into_iter().flat_map(|value| value.as_bytes().split(|byte| *byte == b','));
    !codings.all(|coding| is_any(coding, ["identity", ""]))
}

fn is_any(word: &[u8], words: [&str; 2]) -> bool {
    words.iter().any(|known| word.trim_ascii().eq_ignore_ascii_case(known.as_bytes()))
}

/// The decoded parameters of the path and the query.
async fn pairs(parts: &mut Parts) -> Result<Vec<(String, String)>, Problem> {
    let mut pairs: Vec<_> = match RawPathParams::from_request_parts(parts, &()).await {
        Ok(path) => path.iter().map(|(name, value)| (name.to_owned(), value.to_owned())).collect(),
        // Payments and single keys bypass the router, so they have no path parameters.
        Err(RawPathParamsRejection::MissingPathParams(_)) => Vec::new(),
        Err(_) => return Err(kinds::INVALID_REQUEST.because("the path is not UTF-8")),
    };
    if let Some(encoded) = parts.uri.query() {
        // `Query` would replace such bytes, and a search would then find nothing instead of failing.
        if percent_decode_str(encoded).decode_utf8().is_err() {
            return Err(kinds::INVALID_REQUEST.because("the query is not UTF-8"));
        }
        let query = Query::<Vec<(String, String)>>::try_from_uri(&parts.uri);
        pairs.extend(query.map_err(|error| kinds::INVALID_REQUEST.because(error.body_text()))?.0);
    }
    Ok(pairs)
}

/// The items of `Prefer`. Unknown ones are ignored, as RFC 7240 requires.
pub(crate) fn preferences(headers: &HeaderMap) -> impl Iterator<Item = &str> {
    let values = headers.get_all(PREFER).into_iter().filter_map(|value| value.to_str().ok());
    values.flat_map(|value| value.split([',', ';']))
}

/// The time in `Prefer: wait=SECONDS`.
fn preferred_seconds(headers: &HeaderMap) -> Option<u64> {
    preferences(headers).find_map(|preference| {
        let (_, seconds) = preference.split_once('=').filter(|(name, _)| name.trim().eq_ignore_ascii_case("wait"))?;
        seconds.trim().trim_matches('"').parse().ok()
    })
}

pub(crate) fn needs_no_quorum(path: &str) -> bool {
    matches!(path, "/v1/cluster" | "/v1/whoami")
}

/// Whether a request needs no quorum, or may be a long poll.
fn waits_while_isolated(parts: &Parts) -> bool {
    needs_no_quorum(parts.uri.path()) || (parts.method == Method::GET && preferred_seconds(&parts.headers).is_some())
}

fn wait(headers: &HeaderMap) -> Duration {
    Duration::from_secs(preferred_seconds(headers).unwrap_or(DEFAULT_WAIT_SECS).clamp(1, MAX_WAIT_SECS))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_wait_is_the_preferred_one_within_bounds() {
        for (prefer, seconds) in [
            ("wait=10", 10),
            ("respond-async, Wait = \"7\"; x", 7),
            ("wait=0", 1),
            ("wait=9999", 30),
            ("wait=soon", 5),
            ("await=9", 5),
        ] {
            let headers: HeaderMap = [(PREFER, HeaderValue::from_static(prefer))].into_iter().collect();
            assert_eq!(wait(&headers).as_secs(), seconds, "{prefer}");
        }
        assert_eq!(wait(&HeaderMap::new()).as_secs(), 5);
    }

    #[tokio::test]
    async fn a_body_is_read_up_to_its_limit_while_there_is_capacity() {
        let read = async |length: usize, capacity: usize| {
            let body = read_body(Body::from(vec![b' '; length]), 10, |bytes| bytes <= capacity).await;
            body.map(|bytes| bytes.len()).map_err(|problem| problem.status())
        };
        assert_eq!(read(10, 10).await, Ok(10));
        assert_eq!(read(11, 99).await, Err(StatusCode::PAYLOAD_TOO_LARGE));
        assert_eq!(read(10, 9).await, Err(StatusCode::TOO_MANY_REQUESTS));
    }
}
