//! The routes and their handlers. A handler's doc comment is its description in the OpenAPI document.

#![cfg_attr(test, allow(unused_qualifications, reason = "in the code that `utoipa` generates"))]

pub(crate) mod accounts;
pub(crate) mod changes;
mod csv;
pub(crate) mod events;
pub(crate) mod keys;
pub(crate) mod ledgers;
pub(crate) mod reports;
pub(crate) mod search;
pub(crate) mod service;
mod stream;
pub(crate) mod transactions;

use std::sync::Arc;

use axum::Router;
use axum::http::{HeaderName, StatusCode};
use axum::routing::{get, post};

use crate::ServiceState;

pub(crate) const TRANSACTIONS: &str = "/v1/transactions";
pub(crate) const KEYS: &str = "/v1/keys";
/// The rest of such a path is a key. [`keys::serve`] answers it, not the router.
pub(crate) const KEY: &str = "/v1/keys/";

const REPLAYED: HeaderName = HeaderName::from_static("idempotent-replayed");

pub(crate) fn routes() -> Router<Arc<ServiceState>> {
    Router::new()
        .route(TRANSACTIONS, post(transactions::pay).get(search::search_transactions))
        .route("/v1/transactions/{id}", get(transactions::get_transaction))
        .route("/v1/transactions/{id}/capture", post(transactions::capture))
        .route("/v1/transactions/{id}/release", post(transactions::release))
        .route("/v1/transactions/{id}/reverse", post(transactions::reverse))
        .route("/v1/transactions/{id}/cancel", post(transactions::cancel))
        .route("/v1/batch", post(transactions::batch))
        .route("/v1/ledgers", get(ledgers::list_ledgers))
        .route("/v1/ledgers/{ledger}", get(ledgers::get_ledger).put(ledgers::define_ledger))
        .route("/v1/ledgers/{ledger}/trial-balance", get(ledgers::get_trial_balance))
        .route("/v1/ledgers/{ledger}/updates", get(ledgers::list_ledger_updates))
        .route("/v1/ledgers/{ledger}/chart", get(reports::get_chart).put(reports::set_chart))
        .route("/v1/ledgers/{ledger}/report", get(reports::get_report))
        .route("/v1/ledgers/{ledger}/close-period", post(reports::close_period))
        .route("/v1/ledgers/{ledger}/closing", get(reports::get_closing))
        .route("/v1/ledgers/{ledger}/accounts", get(accounts::list_accounts))
        .route(
            "/v1/ledgers/{ledger}/accounts/{name}",
            get(accounts::get_account).put(accounts::create_account).patch(accounts::update_account),
        )
        .route("/v1/ledgers/{ledger}/accounts/{name}/entries", get(accounts::list_entries))
        .route("/v1/ledgers/{ledger}/accounts/{name}/holds", get(accounts::list_holds))
        .route("/v1/ledgers/{ledger}/accounts/{name}/updates", get(accounts::list_updates))
        .route(KEYS, get(keys::list::list_keys).post(keys::transact_keys))
        .route("/v1/reads", post(accounts::read))
        .route("/v1/changes", get(changes::list_changes))
        .route("/v1/events", get(events::list_events))
        .route("/v1/cluster", get(service::get_cluster))
        .route("/v1/whoami", get(service::whoami))
        .route("/v1/session", post(service::create_session))
        .route("/v1/health", get(service::health))
        .route("/v1/openapi.json", get(service::get_openapi))
        .route("/problems/{code}", get(service::explain))
}

fn put_status(is_new: bool) -> StatusCode {
    if is_new { StatusCode::CREATED } else { StatusCode::OK }
}
