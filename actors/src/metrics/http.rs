//! A minimal HTTP server for scrapes and probes: one `GET` per connection.
//!
//! Beyond loopback, a node that requires TLS shows its metrics only to the cluster's users. Probes have no certificate,
//! so the two pages for them stay open.

use std::cell::Cell;
use std::collections::VecDeque;
use std::io;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use actix::Recipient;
use drachma_tls::{FIRST_BYTE, Incoming};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::oneshot;
use tokio::task::JoinHandle;
use tokio::time::timeout;

use crate::security::Security;

/// Maximum number of connections that wait to be accepted.
pub(crate) const BACKLOG: u32 = 64;
/// Maximum number of open connections. Another one replaces the one that has been silent longest.
const CONNECTIONS: usize = 16;
/// Timeout for a request and for reading the response.
const PATIENCE: Duration = Duration::from_secs(5);
/// Maximum size of a request in bytes.
const LIMIT: usize = 8 * 1024;
/// Pause after the operating system failed to accept a connection.
const PAUSE: Duration = Duration::from_millis(100);

const TEXT: &str = "text/plain; charset=utf-8";
const METRICS: &str = "application/openmetrics-text; version=1.0.0; charset=utf-8";

/// A page served over HTTP.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum Page {
    /// All metrics, as OpenMetrics text.
    Metrics,
    /// Whether the node runs and responds.
    Health,
    /// Whether the node can serve clients.
    Ready,
}

/// The text of a page; `Err` for a negative status.
pub(crate) type PageText = Result<String, String>;

/// Requests a page.
pub(crate) struct Scrape(pub(crate) Page, pub(crate) oneshot::Sender<PageText>);

impl actix::Message for Scrape {
    type Result = ();
}

/// Serves pages until it is dropped. The gateway provides the contents.
pub(crate) async fn serve(listener: TcpListener, gateway: Recipient<Scrape>, security: Option<Arc<Security>>) {
    let is_local = listener.local_addr().is_ok_and(|address| address.ip().is_loopback());
    let is_public = is_local || security.as_ref().is_none_or(|security| security.allows_plain);
    let site = Rc::new(Site { gateway, security, is_public });
    let mut callers = Callers::default();
    loop {
        let stream = match listener.accept().await {
            Ok((stream, _)) => stream,
            Err(error) => {
                tracing::warn!(%error, "cannot accept a metrics connection");
                tokio::time::sleep(PAUSE).await;
                continue;
            }
        };
        callers.make_room();
        let progress = Rc::new(Cell::new(Progress::Silent));
        let (site, reached) = (site.clone(), progress.clone());
        let task = actix_rt::spawn(async move {
            if !matches!(timeout(PATIENCE, site.attend(stream, &reached)).await, Ok(Ok(()))) {
                tracing::debug!("a metrics request failed or timed out");
            }
        });
        callers.0.push_back(Caller { progress, task });
        // Lets the caller make progress before the next ones compete for its place.
        tokio::task::yield_now().await;
    }
}

/// What all connections share.
struct Site {
    gateway: Recipient<Scrape>,
    security: Option<Arc<Security>>,
    /// Whether callers without a certificate get the metrics.
    is_public: bool,
}

impl Site {
    async fn attend(&self, stream: TcpStream, progress: &Cell<Progress>) -> io::Result<()> {
        let mut first = [0];
        stream.peek(&mut first).await?;
        let Some(security) = self.security.as_ref().filter(|_| first == [FIRST_BYTE]) else {
            answer(stream, &self.gateway, self.is_public, progress).await;
            return Ok(());
        };
        let from = stream.peer_addr()?.ip();
        let incoming = Incoming::read(stream).await?;
        progress.set(Progress::Handshake);
        let accepted = incoming.accept(&security.credentials()).await;
        let (stream, proof) = accepted.inspect_err(|error| security.audit.refused(from, None, &error.to_string()))?;
        let is_known =
            security.identify(&proof).inspect_err(|why| security.audit.refused(from, Some(&proof), why)).is_ok();
        if is_known {
            progress.set(Progress::Identified);
        }
        answer(stream, &self.gateway, is_known, progress).await;
        Ok(())
    }
}

/// How far a caller has come.
#[derive(Clone, Copy, Eq, Ord, PartialEq, PartialOrd)]
enum Progress {
    Silent,
    Handshake,
    Identified,
    Asked,
}

/// An open connection.
struct Caller {
    progress: Rc<Cell<Progress>>,
    task: JoinHandle<()>,
}

/// The open connections, in the order in which they were accepted.
#[derive(Default)]
struct Callers(VecDeque<Caller>);

impl Callers {
    /// Closes a connection if there are too many: the oldest of those with the least progress, so that silent callers
    /// cannot block Prometheus.
    fn make_room(&mut self) {
        self.0.retain(|caller| !caller.task.is_finished());
        if self.0.len() >= CONNECTIONS {
            let silent = (0..self.0.len()).min_by_key(|index| self.0[*index].progress.get());
            if let Some(caller) = self.0.remove(silent.unwrap_or(0)) {
                caller.task.abort();
            }
        }
    }
}

async fn answer(
    mut stream: impl AsyncRead + AsyncWrite + Unpin,
    gateway: &Recipient<Scrape>,
    shows_metrics: bool,
    progress: &Cell<Progress>,
) {
    let Some(head) = read_head(&mut stream).await else { return };
    progress.set(Progress::Asked);
    let page = target(&head).map(|target| match target {
        "/metrics" => Some(Page::Metrics),
        "/health" => Some(Page::Health),
        "/ready" => Some(Page::Ready),
        _ => None,
    });
    let (status, kind, body) = match page {
        Ok(Some(Page::Metrics)) if !shows_metrics => {
            ("403 Forbidden", TEXT, "metrics need HTTPS with the certificate of a user in access.toml\n".to_owned())
        }
        Ok(Some(page)) => {
            let (told, text) = oneshot::channel();
            gateway.do_send(Scrape(page, told));
            match text.await.unwrap_or_else(|_| Err("the node is shutting down, or too busy to respond\n".to_owned())) {
                Ok(text) => ("200 OK", if page == Page::Metrics { METRICS } else { TEXT }, text),
                Err(text) => ("503 Service Unavailable", TEXT, text),
            }
        }
        Ok(None) => ("404 Not Found", TEXT, "the pages are /metrics, /health and /ready\n".to_owned()),
        Err(status) => (status, TEXT, "only GET is supported, for /metrics, /health and /ready\n".to_owned()),
    };
    let length = body.len();
    let head = format!(
        "HTTP/1.1 {status}\r\nContent-Type: {kind}\r\nContent-Length: {length}\r\nConnection: close\r\n\r\n{body}"
    );
    // Errors only concern a caller that does not read its response.
    let _ = stream.write_all(head.as_bytes()).await;
    let _ = stream.shutdown().await;
}

/// Reads the head of a request; returns `None` if the caller disconnects before its end.
async fn read_head(stream: &mut (impl AsyncRead + Unpin)) -> Option<Vec<u8>> {
    let mut head = Vec::new();
    let mut buffer = [0; 1024];
    while head.len() < LIMIT && !head.windows(4).any(|end| end == b"\r\n\r\n") {
        match stream.read(&mut buffer).await {
            Ok(count) if count > 0 => head.extend_from_slice(&buffer[..count]),
            _ => return None,
        }
    }
    Some(head)
}

/// The path of a request without its query, or the HTTP status of an error.
fn target(head: &[u8]) -> Result<&str, &'static str> {
    const BAD: &str = "400 Bad Request";
    if !head.windows(4).any(|end| end == b"\r\n\r\n") {
        return Err("431 Request Header Fields Too Large");
    }
    let line = head.split(|byte| *byte == b'\r').next().unwrap_or_default();
    let line = std::str::from_utf8(line).map_err(|_| BAD)?;
    let mut words = line.split(' ');
    let (Some(method), Some(target), Some(version)) = (words.next(), words.next(), words.next()) else {
        return Err(BAD);
    };
    if !version.starts_with("HTTP/1.") || words.next().is_some() {
        return Err(BAD);
    }
    if method != "GET" {
        return Err("405 Method Not Allowed");
    }
    Ok(target.split('?').next().unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use super::target;

    #[test]
    fn only_a_get_of_a_path_is_understood() {
        assert_eq!(target(b"GET /metrics HTTP/1.1\r\nHost: a\r\n\r\n"), Ok("/metrics"));
        assert_eq!(target(b"GET /metrics?a=b HTTP/1.0\r\n\r\n"), Ok("/metrics"));
        assert_eq!(target(b"GET / HTTP/1.1\r\n\r\n"), Ok("/"));
        assert_eq!(target(b"POST /metrics HTTP/1.1\r\n\r\n"), Err("405 Method Not Allowed"));
        for wrong in [&b"\r\n\r\n"[..], b"GET /metrics\r\n\r\n", b"GET  HTTP/2\r\n\r\n", b"\xff\xfe a b\r\n\r\n"] {
            assert_eq!(target(wrong), Err("400 Bad Request"), "{wrong:?}");
        }
        assert_eq!(target(&[b'a'; 9000]), Err("431 Request Header Fields Too Large"));
    }
}
