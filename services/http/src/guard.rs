//! The checks and headers that apply to every request, with or without a token.

use std::net::IpAddr;
use std::time::Duration;

use axum::body::{Body, HttpBody};
use axum::extract::Request;
use axum::http::header::{CACHE_CONTROL, CONNECTION, HOST, X_CONTENT_TYPE_OPTIONS};
use axum::http::uri::Authority;
use axum::http::{HeaderName, HeaderValue};
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use drachma_client::ClusterId;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use tokio::time::timeout;

use crate::problem::{Problem, kinds};

const CLUSTER: HeaderName = HeaderName::from_static("drachma-cluster");

/// A refused request's body is read to its end within these limits, so that its connection stays usable.
const DISCARD_BYTES: usize = 16 << 10;
const DISCARD_TIMEOUT: Duration = Duration::from_secs(1);

pub(crate) struct Guard {
    cluster: HeaderValue,
    is_loopback: bool,
}

impl Guard {
    pub(crate) fn new(cluster: ClusterId, is_loopback: bool) -> Guard {
        let cluster = HeaderValue::from_maybe_shared(Bytes::from(cluster.to_string())).expect("hexadecimal digits");
        Guard { cluster, is_loopback }
    }

    pub(crate) fn check(&self, request: &Request) -> Result<(), Problem> {
        let headers = request.headers();
        if self.is_loopback {
            let hosts = headers.get_all(HOST).into_iter().map(HeaderValue::as_bytes);
            let mut hosts = hosts.chain(request.uri().authority().map(|authority| authority.as_str().as_bytes()));
            if !headers.contains_key(HOST) || !hosts.all(is_loopback) {
                return Err(kinds::WRONG_HOST.problem().in_parameter("Host"));
            }
        }
        if headers.get_all(CLUSTER).iter().any(|named| *named != self.cluster) {
            return Err(kinds::WRONG_CLUSTER.problem().in_parameter("Drachma-Cluster"));
        }
        Ok(())
    }

    /// Adds the headers that every response has.
    pub(crate) fn finish(
        &self,
        response: impl Future<Output = Response> + Send + 'static,
    ) -> BoxFuture<'static, Response> {
        let cluster = self.cluster.clone();
        Box::pin(response.map(move |mut response| {
            let headers = response.headers_mut();
            headers.insert(CLUSTER, cluster);
            headers.insert(X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
            headers.insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
            response
        }))
    }
}

/// Whether a `Host` can only mean this machine. This prevents DNS rebinding, in which a hostile page points a name of
/// its own at a loopback address.
fn is_loopback(host: &[u8]) -> bool {
    if host.contains(&b'@') {
        return false;
    }
    let Ok(authority) = Authority::try_from(host) else { return false };
    let name = authority.host();
    name.eq_ignore_ascii_case("localhost")
        || name.trim_matches(['[', ']']).parse().is_ok_and(|ip: IpAddr| ip.is_loopback())
}

pub(crate) async fn not_found(body: Body) -> Response {
    refuse(body, kinds::NOT_FOUND.problem()).await
}

pub(crate) async fn method_not_allowed(body: Body) -> Response {
    refuse(body, kinds::METHOD_NOT_ALLOWED.problem()).await
}

/// Responds to a request whose body has not been read.
pub(crate) async fn refuse(body: Body, problem: Problem) -> Response {
    let is_short = body.size_hint().lower() <= DISCARD_BYTES as u64;
    if is_short && matches!(timeout(DISCARD_TIMEOUT, axum::body::to_bytes(body, DISCARD_BYTES)).await, Ok(Ok(_))) {
        return problem.into_response();
    }
    closing_response(problem)
}

/// A response after which the connection closes, because the end of its request was not reached.
pub(crate) fn closing_response(problem: Problem) -> Response {
    ([(CONNECTION, HeaderValue::from_static("close"))], problem).into_response()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_names_of_this_machine_are_loopback_hosts() {
        for host in ["localhost", "LocalHost:7100", "127.0.0.1", "127.8.9.1:80", "[::1]", "[::1]:7100"] {
            assert!(is_loopback(host.as_bytes()), "{host}");
        }
        let hostile =
            ["", "evil.example", "localhost.evil.example", "127.0.0.1.evil.example", "evil.example@localhost"];
        for host in hostile.into_iter().chain(["0.0.0.0:7100", "10.0.0.1", "[::]", "localhost/", "localhost evil"]) {
            assert!(!is_loopback(host.as_bytes()), "{host}");
        }
    }
}
