//! `Prefer: fail-fast`: responds with 503 at once if a request needs a group that is down.
//!
//! An HTTP client has few connections, and does not know which group a call needs. If each call for a group that is
//! down kept its connection for a second, a burst of them would delay the calls for all other groups.

use std::sync::atomic::Ordering;

use axum::extract::Request;
use axum::http::{HeaderMap, HeaderName, HeaderValue};
use axum::response::{IntoResponse, Response};

use crate::ServiceState;
use crate::call::{needs_no_quorum, preferences};
use crate::problem::kinds;

const FAIL_FAST: &str = "fail-fast";
const PREFERENCE_APPLIED: HeaderName = HeaderName::from_static("preference-applied");

fn is_preferred(headers: &HeaderMap) -> bool {
    preferences(headers).any(|preference| preference.trim().eq_ignore_ascii_case(FAIL_FAST))
}

/// An isolated node must not blame a group, because its callers would then stay with it.
pub(crate) fn applies(request: &Request, shared: &ServiceState) -> bool {
    is_preferred(request.headers())
        && !needs_no_quorum(request.uri().path())
        && !shared.is_isolated.load(Ordering::Relaxed)
}

/// The response of a handler, unless that needs a group that is down.
pub(crate) async fn serve(handler: impl Future<Output = Response>, is_about_keys: bool) -> Response {
    drachma_client::fail_fast(handler).await.unwrap_or_else(|down| {
        let kind = if is_about_keys { &kinds::KEY_UNAVAILABLE } else { &kinds::UNAVAILABLE };
        ([(PREFERENCE_APPLIED, HeaderValue::from_static(FAIL_FAST))], kind.because(down.to_string())).into_response()
    })
}
