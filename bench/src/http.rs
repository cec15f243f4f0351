//! A connection to the HTTP API, as cheap as possible, because the load generator shares the machine with the nodes.

use std::io::{self, Write};

use drachma::cli::exit::Failure;
use drachma::local::LocalCluster;
use drachma_tls::Token;
use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;

/// The ledger that [`HttpEndpoints::open_accounts`] defines. It has two digits after the point.
pub const LEDGER: &str = "EUR";
/// The number of that ledger.
pub const LEDGER_NUMBER: u32 = 978;
/// How long a report may take.
const REPORT_SECONDS: u64 = 900;

/// The HTTP ports of a cluster, and a token.
#[derive(Clone, Debug)]
pub struct HttpEndpoints {
    addresses: Vec<String>,
    token: Token,
}

#[derive(Clone, Debug, Eq, PartialEq)]
pub struct Response {
    pub status: u16,
    pub body: String,
}

/// A connection with one request at a time. Drop it after an error or a timeout.
#[derive(Debug)]
pub struct Connection {
    stream: BufReader<TcpStream>,
    // The headers that all requests have.
    headers: String,
    repeats: u64,
}

pub fn account(index: u64) -> String {
    format!("customer:{index}")
}

/// An amount in [`LEDGER`]: `12.05` for 1205.
pub fn amount(cents: u64) -> String {
    format!("{}.{:02}", cents / 100, cents % 100)
}

impl HttpEndpoints {
    /// The ports of a running local cluster, with the owner's token.
    ///
    /// # Errors
    /// If it serves no HTTP.
    pub fn of(local: &LocalCluster) -> Result<HttpEndpoints, Failure> {
        let addresses =
            local.http_urls().iter().filter_map(|url| Some(url.strip_prefix("http://")?.to_owned())).collect();
        Ok(HttpEndpoints { addresses, token: local.owner_token()? })
    }

    /// Connects to a node. `turn` may be any number, and selects the nodes in rotation.
    ///
    /// # Errors
    /// If the node does not accept the connection.
    pub async fn connect(&self, turn: u64) -> io::Result<Connection> {
        let address = &self.addresses[(turn % self.addresses.len() as u64) as usize];
        let stream = TcpStream::connect(address).await?;
        stream.set_nodelay(true)?;
        let token = self.token.as_str();
        let headers = format!("Host: {address}\r\nAuthorization: Bearer {token}\r\nContent-Type: application/json\r\n");
        Ok(Connection { stream: BufReader::new(stream), headers, repeats: 0 })
    }

    /// Defines [`LEDGER`], and creates `count` [accounts](account) with the defaults, each with this many cents from
    /// `bank`.
    ///
    /// # Errors
    /// If a request fails.
    pub async fn open_accounts(&self, count: u64, cents: u64) -> io::Result<()> {
        let mut connection = self.connect(0).await?;
        let definition = json!({ "number": LEDGER_NUMBER, "scale": 2 }).to_string();
        connection.send_with_retries("PUT", &format!("/v1/ledgers/{LEDGER}"), None, &definition).await?;
        connection
            .send_with_retries("PUT", &format!("/v1/ledgers/{LEDGER}/accounts/bank"), None, r#"{"rule":"none"}"#)
            .await?;
        for first in (0..count).step_by(100) {
            let names = || (first..count.min(first + 100)).map(account);
            let create: Vec<Value> = names().map(|name| json!({ "ledger": LEDGER, "name": name })).collect();
            let deposit = |name| json!({ "ledger": LEDGER, "from": "bank", "to": name, "amount": amount(cents) });
            let body = json!({ "create": create, "transfers": names().map(deposit).collect::<Vec<_>>() });
            connection
                .send_with_retries("POST", "/v1/transactions", Some(&format!("opening-{first}")), &body.to_string())
                .await?;
        }
        Ok(())
    }
}

impl Connection {
    /// Sends a request, with `key` as its `Idempotency-Key`.
    ///
    /// # Errors
    /// If the connection fails, or the response is malformed.
    pub async fn send(&mut self, method: &str, path: &str, key: Option<&str>, body: &str) -> io::Result<Response> {
        let mut out = Vec::with_capacity(512 + body.len());
        write!(out, "{method} {path} HTTP/1.1\r\n{}Content-Length: {}\r\n", self.headers, body.len())?;
        key.iter().try_for_each(|key| write!(out, "Idempotency-Key: {key}\r\n"))?;
        if path.contains("/report") {
            write!(out, "Prefer: wait={REPORT_SECONDS}\r\n")?;
        }
        write!(out, "\r\n{body}")?;
        self.stream.get_mut().write_all(&out).await?;
        let mut line = String::new();
        let mut status = None;
        let mut length = None;
        while line != "\r\n" {
            line.clear();
            if self.stream.read_line(&mut line).await? == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
            status = status.or_else(|| line.strip_prefix("HTTP/1.1 ")?.get(..3)?.parse().ok());
            length = length.or_else(|| line.strip_prefix("Content-Length: ")?.trim_end().parse().ok());
        }
        let (status, length) =
            status.zip(length).ok_or_else(|| io::Error::other("a response without status or length"))?;
        let mut body = vec![0; length];
        self.stream.read_exact(&mut body).await?;
        Ok(Response { status, body: String::from_utf8(body).map_err(io::Error::other)? })
    }

    /// Like `send`, but returns the body, and retries a few times while there is no final answer.
    ///
    /// # Errors
    /// Also if the status is not 200 or 201.
    async fn send_with_retries(
        &mut self,
        method: &str,
        path: &str,
        key: Option<&str>,
        body: &str,
    ) -> io::Result<String> {
        let mut repeats = 0..5;
        loop {
            match self.send(method, path, key, body).await? {
                Response { status: 200 | 201, body } => return Ok(body),
                Response { status: 429 | 503, .. } if repeats.next().is_some() => self.repeats += 1,
                Response { status, body } => return Err(io::Error::other(format!("{method} {path}: {status} {body}"))),
            }
        }
    }

    pub fn repeats(&self) -> u64 {
        self.repeats
    }

    /// Pays from one [account] to another.
    ///
    /// # Errors
    /// Unless it commits.
    pub async fn pay(&mut self, key: &str, from: u64, to: u64, cents: u64) -> io::Result<()> {
        let body = format!(
            r#"{{"transfers":[{{"ledger":"{LEDGER}","from":"{}","to":"{}","amount":"{}"}}]}}"#,
            account(from),
            account(to),
            amount(cents)
        );
        self.send_with_retries("POST", "/v1/transactions", Some(key), &body).await.map(drop)
    }
}
