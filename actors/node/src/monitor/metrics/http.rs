//! The pages for scrapes and probes.
//!
//! Beyond loopback, a node that requires TLS shows its metrics only to the cluster's users. Probes have no certificate,
//! so the two pages for them stay open.

use std::time::Duration;

use actix::Recipient;
use axum::http::header::CONTENT_TYPE;
use axum::http::{HeaderValue, StatusCode};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use axum::{Extension, Router};
use tokio::sync::oneshot;
use tokio::time::timeout;

use crate::transport::web::HasCertificate;

/// Maximum number of connections that wait to be accepted.
pub(crate) const BACKLOG: u32 = 64;
pub(crate) const MAX_CONNECTIONS: usize = 16;
/// Timeout for collecting a page.
const TIMEOUT: Duration = Duration::from_secs(5);

const METRICS_CONTENT_TYPE: &str = "application/openmetrics-text; version=1.0.0; charset=utf-8";

#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum MonitoringPage {
    /// All metrics, as OpenMetrics text.
    Metrics,
    /// Whether the node runs and responds.
    Health,
    /// Whether the node can serve clients.
    Ready,
}

/// The text of a page; `Err` for a negative status.
pub(crate) type PageText = Result<String, String>;

pub(crate) struct Scrape {
    pub(crate) page: MonitoringPage,
    reply: oneshot::Sender<PageText>,
}

impl Scrape {
    pub(crate) fn respond(self, text: PageText) {
        // The caller may be gone.
        let _ = self.reply.send(text);
    }
}

impl actix::Message for Scrape {
    type Result = ();
}

/// The pages, with contents from the monitor in the gateway's actor.
/// `is_public` is whether callers without a certificate get the metrics.
pub(crate) fn router(gateway: &Recipient<Scrape>, is_public: bool) -> Router {
    let route = |page| {
        let gateway = gateway.clone();
        get(move |Extension(HasCertificate(is_certified))| answer(gateway, page, is_public || is_certified))
    };
    Router::new()
        .route("/metrics", route(MonitoringPage::Metrics))
        .route("/health", route(MonitoringPage::Health))
        .route("/ready", route(MonitoringPage::Ready))
        .fallback(async || (StatusCode::NOT_FOUND, "the pages are /metrics, /health and /ready\n"))
}

async fn answer(gateway: Recipient<Scrape>, page: MonitoringPage, shows_metrics: bool) -> Response {
    if page == MonitoringPage::Metrics && !shows_metrics {
        let why = "metrics need HTTPS with the certificate of a user\n";
        return (StatusCode::FORBIDDEN, why).into_response();
    }
    let (reply, text) = oneshot::channel();
    gateway.do_send(Scrape { page, reply });
    let text = timeout(TIMEOUT, text).await.ok().and_then(Result::ok);
    match text.unwrap_or_else(|| Err("the node is shutting down, or too busy to respond\n".to_owned())) {
        Ok(text) if page == MonitoringPage::Metrics => {
            ([(CONTENT_TYPE, HeaderValue::from_static(METRICS_CONTENT_TYPE))], text).into_response()
        }
        Ok(text) => text.into_response(),
        Err(text) => (StatusCode::SERVICE_UNAVAILABLE, text).into_response(),
    }
}
