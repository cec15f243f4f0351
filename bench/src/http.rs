//! Connections to the HTTP API. Each carries one request at a time, as those of most applications do.

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use drachma::cli::exit::Failure;
use drachma::local::LocalCluster;
use drachma_protocol::ids::ClusterId;
use drachma_tls::Token;
use http_body_util::{BodyExt, Full, Limited};
use hyper::client::conn::http1::{self, SendRequest};
use hyper::header::{AUTHORIZATION, CONTENT_TYPE, ETAG, HOST, HeaderName, HeaderValue};
use hyper::{HeaderMap, Request, Uri};
use hyper_util::rt::TokioIo;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, ServerName};
use rustls::{ClientConfig, RootCertStore};
use serde_json::{Value, json};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio::time::{Instant, sleep, timeout, timeout_at};
use tokio_rustls::TlsConnector;

/// The ledger that [`HttpEndpoints::open_accounts`] defines. It has two digits after the point. ISO 4217 reserves its
/// name and number for tests, so it is no application's ledger.
pub const LEDGER: &str = "XTS";
/// The number of that ledger.
pub const LEDGER_NUMBER: u32 = 963;
pub const IDEMPOTENCY_KEY: &str = "idempotency-key";
/// The longest wait that the API grants, in seconds, and that for a report.
const MAX_WAIT_SECONDS: u64 = 30;
const REPORT_SECONDS: u64 = 900;
const URL_HINT: &str = "check the scheme and the port of --url, and for HTTPS also --ca";
const PREFER: &str = "prefer";
const MAX_RESPONSE_BYTES: usize = 64 << 20;
/// The accounts that one transaction opens.
const ACCOUNTS_AT_ONCE: u64 = 100;
/// How long a step of opening the accounts is tried, and the pause between its attempts.
const SETUP_TIMEOUT: Duration = Duration::from_secs(30);
const SETUP_PAUSE: Duration = Duration::from_millis(100);
/// How long a server may take to accept a connection, including TLS, before it counts as unreachable.
const PROBE_TIMEOUT: Duration = Duration::from_secs(5);

/// The HTTP ports of a cluster, and a token.
#[derive(Clone, Debug)]
pub struct HttpEndpoints {
    servers: Arc<[Server]>,
    /// The headers of every request.
    headers: HeaderMap,
}

#[derive(Debug)]
struct Server {
    url: String,
    host: String,
    port: u16,
    /// The value of the header `Host`.
    authority: HeaderValue,
    tls: Option<Arc<ClientConfig>>,
}

#[derive(Clone, Debug, Eq, PartialEq)]
pub struct Response {
    pub status: u16,
    /// Whether the outcome of a payment existed before.
    pub is_replayed: bool,
    /// The revision of a key, in quotes.
    pub etag: Option<String>,
    pub body: String,
}

/// A connection with one request at a time. Drop it after an error or a timeout.
#[derive(Debug)]
pub struct Connection {
    sender: SendRequest<Full<Bytes>>,
    /// The headers of every request.
    headers: HeaderMap,
}

pub fn account(index: u64) -> String {
    format!("customer:{index}")
}

/// An amount in [`LEDGER`]: `12.05` for 1205.
pub fn amount(cents: u64) -> String {
    format!("{}.{:02}", cents / 100, cents % 100)
}

impl HttpEndpoints {
    /// The servers at these URLs, such as `http://127.0.0.1:7100`. For HTTPS, the file `ca` has the certificates to
    /// trust.
    ///
    /// # Errors
    /// If there is no URL, one is invalid, or that file is needed and unusable.
    pub fn new(urls: &[String], token: &Token, ca: &Path) -> Result<HttpEndpoints, Failure> {
        if urls.is_empty() {
            return Err(Failure::usage("the cluster serves no HTTP"));
        }
        let servers: Result<Vec<Server>, Failure> = urls.iter().map(|url| Server::at(url, ca)).collect();
        let authorization = HeaderValue::try_from(format!("Bearer {}", token.as_str())).map_err(Failure::usage)?;
        let mut headers = HeaderMap::new();
        headers.insert(AUTHORIZATION, authorization);
        headers.insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
        Ok(HttpEndpoints { servers: servers?.into(), headers })
    }

    /// Makes the servers of any other cluster refuse the requests.
    #[must_use]
    pub fn only_to(mut self, cluster: ClusterId) -> HttpEndpoints {
        self.headers.insert("drachma-cluster", header_value(&cluster.to_string()));
        self
    }

    /// The ports of a running local cluster, with the owner's token.
    ///
    /// # Errors
    /// If it serves no HTTP.
    pub fn of(local: &LocalCluster) -> Result<HttpEndpoints, Failure> {
        HttpEndpoints::new(&local.http_urls(), &local.owner_token()?, &local.tls().identity("ca"))
    }

    pub fn urls(&self) -> Vec<String> {
        self.servers.iter().map(|server| server.url.clone()).collect()
    }

    /// The URLs of the servers that accept no connection.
    pub async fn unreachable(&self) -> Vec<String> {
        let mut urls = Vec::new();
        for (turn, server) in (0..).zip(self.servers.iter()) {
            if !matches!(timeout(PROBE_TIMEOUT, self.connect(turn)).await, Ok(Ok(_))) {
                urls.push(server.url.clone());
            }
        }
        urls
    }

    fn server(&self, turn: u64) -> &Server {
        &self.servers[(turn % self.servers.len() as u64) as usize]
    }

    /// Connects to a node. `turn` may be any number, and selects the nodes in rotation.
    ///
    /// # Errors
    /// If the node does not accept the connection, or its certificate is not trusted.
    pub async fn connect(&self, turn: u64) -> io::Result<Connection> {
        let server = self.server(turn);
        let stream = TcpStream::connect((server.host.as_str(), server.port)).await?;
        stream.set_nodelay(true)?;
        let sender = match &server.tls {
            None => handshake(stream).await?,
            Some(tls) => {
                let name = ServerName::try_from(server.host.clone()).map_err(io::Error::other)?;
                handshake(TlsConnector::from(tls.clone()).connect(name, stream).await?).await?
            }
        };
        let mut headers = self.headers.clone();
        headers.insert(HOST, server.authority.clone());
        Ok(Connection { sender, headers })
    }

    /// Defines [`LEDGER`], and creates `count` [accounts](account) with the defaults, each with this many cents from
    /// `bank`. Repeating it changes nothing.
    ///
    /// # Errors
    /// If a request is refused, or no node responds for 30 s.
    pub async fn open_accounts(&self, count: u64, cents: u64) -> Result<(), Failure> {
        let mut setup = Setup { endpoints: self, turn: 0, connection: None };
        let definition = json!({ "number": LEDGER_NUMBER, "scale": 2 });
        setup.send("PUT", &format!("/v1/ledgers/{LEDGER}"), None, &definition).await?;
        setup.send("PUT", &format!("/v1/ledgers/{LEDGER}/accounts/bank"), None, &json!({ "rule": "none" })).await?;
        for first in (0..count).step_by(ACCOUNTS_AT_ONCE as usize) {
            let end = count.min(first + ACCOUNTS_AT_ONCE);
            let names = || (first..end).map(account);
            let create: Vec<Value> = names().map(|name| json!({ "ledger": LEDGER, "name": name })).collect();
            let deposit = |name| json!({ "ledger": LEDGER, "from": "bank", "to": name, "amount": amount(cents) });
            let body = json!({ "create": create, "transfers": names().map(deposit).collect::<Vec<_>>() });
            setup.send("POST", "/v1/transactions", Some(&format!("{LEDGER}-opening-{first}-{end}")), &body).await?;
        }
        Ok(())
    }
}

impl Server {
    fn at(url: &str, ca: &Path) -> Result<Server, Failure> {
        let invalid = || Failure::usage(format!("expected a URL such as http://127.0.0.1:7100, got `{url}`"));
        let uri: Uri = url.parse().map_err(|_| invalid())?;
        let authority = uri.authority().filter(|_| uri.path() == "/").ok_or_else(invalid)?;
        if authority.port_u16().is_none() && authority.as_str() != authority.host() {
            return Err(invalid());
        }
        let tls = match uri.scheme_str() {
            Some("http") => None,
            Some("https") => Some(trusting(ca)?),
            _ => return Err(invalid()),
        };
        Ok(Server {
            url: url.to_owned(),
            host: authority.host().trim_matches(['[', ']']).to_owned(),
            port: authority.port_u16().unwrap_or(if tls.is_some() { 443 } else { 80 }),
            authority: HeaderValue::try_from(authority.as_str()).map_err(|_| invalid())?,
            tls,
        })
    }
}

/// The settings of a TLS client that trusts the certificates in a file.
fn trusting(ca: &Path) -> Result<Arc<ClientConfig>, Failure> {
    let unusable = |reason: String| {
        Failure::usage(format!("{}: {reason}", ca.display())).hint("name the CA of the HTTPS certificate with --ca")
    };
    let mut roots = RootCertStore::empty();
    let certificates = CertificateDer::pem_file_iter(ca).map_err(|error| unusable(error.to_string()))?;
    roots.add_parsable_certificates(certificates.flatten());
    if roots.is_empty() {
        return Err(unusable("it contains no certificate".to_owned()));
    }
    let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
    let builder = ClientConfig::builder_with_provider(provider).with_safe_default_protocol_versions();
    Ok(Arc::new(builder.map_err(Failure::failed)?.with_root_certificates(roots).with_no_client_auth()))
}

async fn handshake(
    stream: impl AsyncRead + AsyncWrite + Send + Unpin + 'static,
) -> io::Result<SendRequest<Full<Bytes>>> {
    let (sender, connection) = http1::handshake(TokioIo::new(stream)).await.map_err(io::Error::other)?;
    // The task ends with the sender, which also gets its errors.
    tokio::spawn(connection);
    Ok(sender)
}

impl Connection {
    /// Lets the node wait this long for the cluster, within the API's limits, before it responds with 503.
    #[must_use]
    pub fn waiting(mut self, wait: Duration) -> Connection {
        self.headers.insert(PREFER, prefer_wait(wait.as_secs().clamp(1, MAX_WAIT_SECONDS)));
        self
    }

    /// Whether the node has closed it, as it does with idle connections.
    pub fn is_closed(&self) -> bool {
        self.sender.is_closed()
    }

    /// Sends a request, with `key` as its `Idempotency-Key`.
    ///
    /// # Errors
    /// If the connection fails, or the response is malformed or larger than 64 MiB.
    pub async fn send(&mut self, method: &str, path: &str, key: Option<&str>, body: &str) -> io::Result<Response> {
        self.send_with(method, path, key.map(|key| (IDEMPOTENCY_KEY, key)).as_slice(), body).await
    }

    /// Sends a request with further headers, each a name and a value.
    ///
    /// # Errors
    /// As [`Connection::send`].
    pub async fn send_with(
        &mut self,
        method: &str,
        path: &str,
        further: &[(&str, &str)],
        body: &str,
    ) -> io::Result<Response> {
        let body = Full::new(Bytes::copy_from_slice(body.as_bytes()));
        let mut request = Request::builder().method(method).uri(path).body(body).map_err(io::Error::other)?;
        let headers = request.headers_mut();
        headers.clone_from(&self.headers);
        for &(name, value) in further {
            let name = HeaderName::try_from(name).map_err(io::Error::other)?;
            headers.insert(name, HeaderValue::try_from(value).map_err(io::Error::other)?);
        }
        if path.contains("/report") {
            headers.insert(PREFER, prefer_wait(REPORT_SECONDS));
        }
        self.sender.ready().await.map_err(io::Error::other)?;
        let (head, body) = self.sender.send_request(request).await.map_err(io::Error::other)?.into_parts();
        let body = Limited::new(body, MAX_RESPONSE_BYTES).collect().await.map_err(io::Error::other)?.to_bytes();
        Ok(Response {
            status: head.status.as_u16(),
            is_replayed: head.headers.contains_key("idempotent-replayed"),
            etag: head.headers.get(ETAG).and_then(|etag| etag.to_str().ok()).map(str::to_owned),
            body: String::from_utf8(body.into()).map_err(io::Error::other)?,
        })
    }
}

fn prefer_wait(seconds: u64) -> HeaderValue {
    header_value(&format!("wait={seconds}"))
}

fn header_value(text: &str) -> HeaderValue {
    HeaderValue::try_from(text).expect("this program's own values are printable")
}

/// Sends the requests that open the accounts, to any node that responds.
struct Setup<'a> {
    endpoints: &'a HttpEndpoints,
    turn: u64,
    connection: Option<Connection>,
}

impl Setup<'_> {
    async fn send(&mut self, method: &str, path: &str, key: Option<&str>, body: &Value) -> Result<(), Failure> {
        let deadline = Instant::now() + SETUP_TIMEOUT;
        let mut unreachable = 0;
        loop {
            let url = &self.endpoints.server(self.turn).url;
            let failure = |reason: &str| format!("cannot open the accounts of the ledger {LEDGER} at {url}: {reason}");
            let reason = match timeout_at(deadline, self.attempt(method, path, key, &body.to_string())).await {
                Ok(Ok(Response { status: 200 | 201, .. })) => return Ok(()),
                Ok(Ok(response @ Response { status: 429 | 500.., .. })) => response.detail(),
                Ok(Ok(response)) => {
                    let hint = match response.status {
                        401 => "name a file with a valid token of this cluster with --token-file",
                        403 => "the token's user needs the role `manager`, as the owner has",
                        _ => URL_HINT,
                    };
                    return Err(Failure::failed(failure(&response.detail())).hint(hint));
                }
                Ok(Err(error)) => {
                    unreachable += 1;
                    error.to_string()
                }
                Err(_) => "no response".to_owned(),
            };
            if unreachable == self.endpoints.servers.len() || Instant::now() + SETUP_PAUSE >= deadline {
                return Err(Failure::unavailable(failure(&reason)).hint(URL_HINT));
            }
            self.turn += 1;
            self.connection = None;
            sleep(SETUP_PAUSE).await;
        }
    }

    async fn attempt(&mut self, method: &str, path: &str, key: Option<&str>, body: &str) -> io::Result<Response> {
        let connection = match self.connection.take() {
            Some(connection) => connection,
            None => self.endpoints.connect(self.turn).await?,
        };
        self.connection.insert(connection).send(method, path, key, body).await
    }
}

impl Response {
    /// The status of an error, with the API's explanation.
    fn detail(&self) -> String {
        let problem: Value = serde_json::from_str(&self.body).unwrap_or_default();
        format!("HTTP {} {}", self.status, problem["detail"].as_str().unwrap_or_default()).trim_end().to_owned()
    }
}
