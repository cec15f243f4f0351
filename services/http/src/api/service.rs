//! The resources that describe the caller, the server and the cluster.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use axum::body::Body;
use axum::extract::rejection::PathRejection;
use axum::extract::{Path, State};
use axum::http::{HeaderMap, StatusCode};
use axum::response::Response;
use drachma_client::Permission;
use serde::Deserialize;

use crate::ServiceState;
use crate::call::{self, CallWith, HandlerResult, JSON, Nothing, response, to_json};
use crate::cluster::{self, ClusterReport};
use crate::guard::closing_response;
use crate::json::requests::SessionRequest;
use crate::json::responses::{Health, Session, Whoami};
use crate::json::text::Seconds;
use crate::problem::kinds;

/// Maximum size of the only body that is read without a token.
const SESSION_LIMIT: usize = 1024;

#[derive(Deserialize)]
#[cfg_attr(test, derive(utoipa::IntoParams))]
#[serde(deny_unknown_fields)]
pub(crate) struct ClusterParams {
    /// How many seconds of rates and latencies to return; 60 by default.
    activity: Option<Seconds>,
}

/// Get the state of the cluster
///
/// Nodes, groups, shards, moves, problems and transactions in doubt. Needs the permission `operate`, but no quorum: what a
/// node or a group cannot tell is left out.
#[cfg_attr(test, utoipa::path(
    get, path = "/v1/cluster", tag = "service", params(ClusterParams),
    responses((status = 200, description = "What the nodes report.", body = ClusterReport)),
))]
pub(crate) async fn get_cluster(CallWith(call, ClusterParams { activity }): CallWith<ClusterParams>) -> HandlerResult {
    if !call.grant().await?.has(Permission::Operate) {
        return Err(kinds::DENIED.because("this needs the permission `operate`"));
    }
    let books = call.books().await?;
    let seconds = activity.map_or(60, |seconds| seconds.0);
    let report: ClusterReport = cluster::survey(books.client(), books, seconds).await;
    call.ok(&report)
}

/// Get the user and its rights
///
/// Needs no quorum.
#[cfg_attr(test, utoipa::path(
    get, path = "/v1/whoami", tag = "service",
    responses((status = 200, description = "The token's user.", body = Whoami)),
))]
pub(crate) async fn whoami(CallWith(call, Nothing {}): CallWith<Nothing>) -> HandlerResult {
    let cluster = call.shared.cluster.clone();
    let is_read_only = call.shared.users.is_read_only();
    let whoami = Whoami::new(&call.grant().await?, cluster, is_read_only);
    call.ok(&whoami)
}

/// Sign in to `drachma console`
///
/// Exchanges the command's one-time code for a token. Nodes answer 404.
#[cfg_attr(test, utoipa::path(
    post, path = "/v1/session", tag = "service", security(), request_body = SessionRequest,
    responses(
        (status = 200, description = "The token.", body = Session),
        (status = 401, description = "The code is wrong or used up."),
    ),
))]
pub(crate) async fn create_session(
    State(shared): State<Arc<ServiceState>>,
    headers: HeaderMap,
    body: Body,
) -> HandlerResult {
    let body = match call::read_body(body, SESSION_LIMIT, |_| true).await {
        Ok(body) => body,
        Err(problem) => return Ok(closing_response(problem)),
    };
    let SessionRequest { code } = call::parse(&headers, &body)?;
    let token = shared.users.exchange(&code)?.as_str().to_owned();
    Ok(response(StatusCode::OK, JSON, to_json(&Session { token })))
}

/// Check this server
///
/// For load balancers. It fails once the node has reached no group's majority for a few seconds, because it can then
/// serve nothing. It does not fail while only some groups are down.
#[cfg_attr(test, utoipa::path(
    get, path = "/v1/health", tag = "service", security(),
    responses(
        (status = 200, description = "It accepts requests.", body = Health),
        (status = 503, description = "It is cut off from the cluster, or all groups are down."),
    ),
))]
pub(crate) async fn health(State(shared): State<Arc<ServiceState>>) -> HandlerResult {
    if shared.is_cut_off.load(Ordering::Relaxed) || shared.is_isolated.load(Ordering::Relaxed) {
        return Err(kinds::UNAVAILABLE.because("this node reaches no group's majority; use another node"));
    }
    Ok(response(StatusCode::OK, JSON, to_json(&Health { status: "ok" })))
}

/// Get this document
#[cfg_attr(test, utoipa::path(
    get, path = "/v1/openapi.json", tag = "service", security(),
    responses((status = 200, description = "The OpenAPI document.", body = Object)),
))]
pub(crate) async fn get_openapi() -> Response {
    response(StatusCode::OK, JSON, include_str!("../../openapi.json"))
}

/// The page that a problem's `type` names.
pub(super) async fn explain(code: Result<Path<String>, PathRejection>) -> HandlerResult {
    let page = code.ok().and_then(|code| kinds::page(&code)).ok_or_else(|| kinds::NOT_FOUND.problem())?;
    Ok(response(StatusCode::OK, "text/plain; charset=utf-8", page))
}
