//! The HTTP server: the API and the console, as a [`Service`].
//!
//! The server authenticates, limits, parses and renders. It decides nothing: [`drachma_client::books`] turns requests
//! into transactions, and the cluster checks them against the rights of the caller's token. So the server keeps no
//! state that matters, and may stop at any moment.
//!
//! | module | what it does with a request |
//! |---|---|
//! | `guard` | checks `Host` and `Drachma-Cluster`, and sets the headers of every response |
//! | `call` | checks the token (`users`), reads the body within the memory `budget`, and parses it (`strict`) |
//! | `api` | calls the token's own client, and renders the types in `json`, or a `problem` |
//!
//! This crate opens no socket and starts no thread. The code that drives the service limits connections and the time
//! for headers. `docs/reference/http.md` describes the API, and `docs/internals/hazards.md` what can go wrong.

mod api;
mod budget;
mod call;
mod cluster;
mod console;
mod fail_fast;
mod guard;
pub mod json;
#[cfg(test)]
mod openapi;
mod problem;
mod strict;
mod tail;
mod users;

use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use axum::Router;
use axum::extract::Request;
use axum::http::Method;
use axum::response::{IntoResponse, Response};
use drachma_client::{Grant, Options};
use drachma_tls::{TokenHash, TokenRefusal};
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use tokio_util::sync::CancellationToken;
use tower_service::Service as _;

pub use crate::cluster::in_doubt::list as list_in_doubt;
pub use crate::cluster::report::{InDoubtList, InDoubtTransaction};
use crate::guard::Guard;
pub use crate::json::changes::ChangeTransaction;
pub use crate::json::events::Event;
pub use crate::problem::Problem;
pub use crate::strict::body as parse_body;
use crate::users::Users;

pub struct ServiceConfig {
    /// How the server reaches the cluster. `cluster` must be set. The first endpoint should be the server's own node.
    pub options: Options,
    /// Who may call.
    pub access: Access,
    /// Whether it listens on a loopback address. It then refuses every other `Host`, to prevent DNS rebinding.
    pub is_loopback: bool,
    /// Set while its node reaches no group's majority. `GET /v1/health` then fails.
    pub is_cut_off: Arc<AtomicBool>,
    /// Set while its node has lost the links to every group's majority. The check then fails, too, and requests do not
    /// wait for the cluster.
    pub is_isolated: Arc<AtomicBool>,
    /// Cancelled when its node stops. Long polls then end with their cursors.
    pub stopping: CancellationToken,
    /// The bytes that requests in progress should take. It is clamped to between 136 and 256 MiB.
    pub memory: usize,
}

/// Looks up the rights of a token's user.
pub type TokenLookup = Arc<dyn Fn(TokenHash) -> Result<Grant, TokenRefusal> + Send + Sync>;

/// Who may call the server, and with which rights.
pub enum Access {
    /// The users that have tokens. The function is called for every request, so a revocation takes effect at once. Each
    /// token gets its own client, whose connections present that token, so the server never acts with the rights of its
    /// own certificate.
    Tokens(TokenLookup),
    /// One person, read-only, with the identity in the options: `drachma console`.
    Console {
        /// A secret that `POST /v1/session` exchanges for a token, once.
        code: String,
    },
}

struct ServiceState {
    users: Users,
    cluster: String,
    is_cut_off: Arc<AtomicBool>,
    is_isolated: Arc<AtomicBool>,
    stopping: CancellationToken,
}

/// Answers requests.
pub type Service = Arc<dyn Fn(Request) -> BoxFuture<'static, Response> + Send + Sync>;

/// The API and the console. Call it in a tokio runtime with time and I/O enabled.
///
/// # Panics
/// If `config.options.cluster` is not set.
pub fn service(config: ServiceConfig) -> Service {
    let ServiceConfig { options, access, is_loopback, is_cut_off, is_isolated, stopping, memory } = config;
    let cluster = options.cluster.expect("the options of an HTTP server name its cluster");
    let users = Users::new(options, access, memory);
    let shared = Arc::new(ServiceState { users, cluster: cluster.to_string(), is_cut_off, is_isolated, stopping });
    let routes: Router = api::routes()
        .merge(console::routes())
        .fallback(guard::not_found)
        .method_not_allowed_fallback(guard::method_not_allowed)
        .with_state(Arc::clone(&shared));
    // As a layer of the router, the guard would cost every request several allocations.
    let guard = Guard::new(cluster, is_loopback);
    Arc::new(move |request: Request| {
        let fails_fast = fail_fast::applies(&request, &shared);
        let is_about_keys = request.uri().path().starts_with(api::KEYS);
        let response = match guard.check(&request) {
            // Routing is a large part of a payment's cost, and its path has no parameters.
            Ok(()) if request.method() == Method::POST && request.uri().path() == api::TRANSACTIONS => {
                guard.finish(axum::handler::Handler::call(api::transactions::pay, request, Arc::clone(&shared)))
            }
            Ok(()) if request.uri().path().starts_with(api::KEY) => {
                guard.finish(api::keys::serve(request, Arc::clone(&shared)))
            }
            Ok(()) => guard.finish(routes.clone().call(request).map(IntoResponse::into_response)),
            Err(problem) => guard.finish(guard::refuse(request.into_body(), problem)),
        };
        if fails_fast { guard.finish(fail_fast::serve(response, is_about_keys)) } else { response }
    })
}
