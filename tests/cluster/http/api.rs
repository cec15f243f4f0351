//! A small HTTP client that can also send invalid requests. It checks the rules that every response must obey.

use std::collections::BTreeMap;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::time::{Duration, Instant};

use serde_json::{Value, json};

use crate::support::{TIMEOUT, TestCluster};

/// A caller of one node. By default it is the owner, and waits as long as it can.
#[derive(Clone)]
pub(crate) struct Api {
    addresses: Vec<String>,
    headers: BTreeMap<&'static str, String>,
    /// Whether it makes only one attempt, once the node is connected to the cluster.
    is_strict: bool,
}

/// A transfer in EUR. The amount may be `sweep`.
pub(crate) fn leg(from: &str, to: &str, amount: &str) -> Value {
    match amount {
        "sweep" => json!({"ledger": "EUR", "from": from, "to": to, "sweep": true}),
        _ => json!({"ledger": "EUR", "from": from, "to": to, "amount": amount}),
    }
}

/// A payment of one such transfer.
pub(crate) fn one(from: &str, to: &str, amount: &str) -> Value {
    json!({"transfers": [leg(from, to, amount)]})
}

impl Api {
    pub(crate) fn new(cluster: &TestCluster) -> Api {
        let address = |node| cluster.http(node).trim_start_matches("http://").to_owned();
        let usual = [
            ("Host", "localhost"),
            ("Content-Type", "application/json"),
            ("Prefer", "wait=30"),
            ("Connection", "close"),
        ];
        let headers = usual.into_iter().map(|(name, value)| (name, value.to_owned())).collect();
        Api { addresses: cluster.nodes().into_iter().map(address).collect(), headers, is_strict: false }
            .as_user(&cluster.owner_token())
    }

    pub(crate) fn with(&self, name: &'static str, value: &str) -> Api {
        let mut api = self.clone();
        api.headers.insert(name, value.to_owned());
        api
    }

    pub(crate) fn without(&self, name: &str) -> Api {
        let mut api = self.clone();
        api.headers.remove(name);
        api
    }

    pub(crate) fn as_user(&self, token: &str) -> Api {
        self.with("Authorization", &format!("Bearer {token}"))
    }

    /// Sends the head of a request, with a header that says how its body ends.
    pub(crate) fn begin(&self, method: &str, path: &str, framing: &str) -> TcpStream {
        let mut stream = TcpStream::connect(&self.addresses[0]).unwrap();
        stream.set_read_timeout(Some(TIMEOUT)).unwrap();
        let headers: String = self.headers.iter().map(|(name, value)| format!("{name}: {value}\r\n")).collect();
        stream.write_all(format!("{method} {path} HTTP/1.1\r\n{headers}{framing}\r\n\r\n").as_bytes()).unwrap();
        stream
    }

    /// Sends a request, and does not wait for the response.
    pub(crate) fn send(&self, method: &str, path: &str, body: impl AsRef<[u8]>) -> TcpStream {
        let mut stream = self.begin(method, path, &format!("Content-Length: {}", body.as_ref().len()));
        // A node may refuse a request before it has arrived.
        let _ = stream.write_all(body.as_ref());
        stream
    }

    /// Repeats a request that gets 503 before its wait has ended, as every client must.
    pub(crate) fn ask(&self, method: &str, path: &str, body: impl AsRef<[u8]>) -> Reply {
        let seconds = |header: &String| header.trim_matches(|c: char| !c.is_ascii_digit()).parse().unwrap();
        let wait = self.headers.get("Prefer").map(seconds).map(Duration::from_secs);
        let end = Instant::now() + wait.unwrap_or(TIMEOUT);
        loop {
            let reply = Reply::read(self.send(method, path, &body));
            let may_repeat = !self.is_strict || reply.text.contains("cannot connect to the cluster");
            let has_failed_fast = reply.header("preference-applied") == "fail-fast";
            if reply.status != 503 || !may_repeat || has_failed_fast || Instant::now() >= end {
                return reply;
            }
        }
    }

    pub(crate) fn get(&self, path: &str) -> Reply {
        self.ask("GET", path, "")
    }

    /// Reads a stream from its start, until it ends or fails. Returns the text of all pages, and the last reply.
    pub(crate) fn stream(&self, path: &str, query: &str) -> (String, Reply) {
        let mut text = String::new();
        let mut from = "start".to_owned();
        loop {
            let page = self.get(&format!("{path}?from={from}&{query}"));
            text += &page.text;
            if page.json["has_more"] != true {
                return (text, page);
            }
            from = page.json["cursor"].as_str().unwrap().to_owned();
        }
    }

    pub(crate) fn put(&self, path: &str, body: Value) -> Reply {
        self.ask("PUT", path, body.to_string())
    }

    pub(crate) fn post(&self, path: &str, body: Value) -> Reply {
        self.ask("POST", path, body.to_string())
    }

    pub(crate) fn pay(&self, key: &str, body: &Value) -> Reply {
        self.with("Idempotency-Key", key).post("/v1/transactions", body.clone())
    }

    /// Captures, releases or reverses: `what` is such as `auth-9/capture`.
    pub(crate) fn follow(&self, key: &str, what: &str, body: Value) -> Reply {
        self.with("Idempotency-Key", key).post(&format!("/v1/transactions/{what}"), body)
    }

    pub(crate) fn cancel(&self, name: &str) -> Reply {
        self.without("Content-Type").ask("POST", &format!("/v1/transactions/{name}/cancel"), "")
    }

    pub(crate) fn transaction(&self, name: &str) -> Reply {
        self.get(&format!("/v1/transactions/{name}"))
    }

    /// Creates accounts in EUR, and pays an amount from the bank into each.
    pub(crate) fn open(&self, accounts: &[(&str, &str)]) {
        let create: Vec<Value> = accounts.iter().map(|(name, _)| json!({"ledger": "EUR", "name": name})).collect();
        let transfers: Vec<Value> = accounts.iter().map(|(name, amount)| leg("bank", name, amount)).collect();
        let key = format!("open:{}", accounts[0].0.replace('@', "."));
        self.pay(&key, &json!({"create": create, "transfers": transfers})).assert_status(201);
    }

    pub(crate) fn account(&self, name: &str) -> Value {
        self.get(&format!("/v1/ledgers/EUR/accounts/{name}")).assert_status(200).json
    }

    pub(crate) fn balance(&self, name: &str) -> Value {
        self.account(name)["balance"].clone()
    }

    /// The rows of all pages of a list. The filter in `query` is only sent for the first.
    pub(crate) fn list(&self, path: &str, query: &str, limit: usize) -> Vec<Value> {
        let mut rows = Vec::new();
        let mut query = query.to_owned();
        loop {
            let page = self.get(&format!("{path}?limit={limit}&{query}")).assert_status(200).json;
            let data = page["data"].as_array().unwrap();
            assert!(data.len() <= limit, "{page}");
            rows.extend_from_slice(data);
            let Some(next) = page.get("next").unwrap().as_str() else { return rows };
            query = format!("cursor={next}");
        }
    }

    /// Makes `count` calls at once, spread over all nodes. Losing a race is no reason for a 503, so none is repeated.
    pub(crate) fn race(&self, count: usize, call: impl Fn(&Api, usize) -> Reply + Sync) -> Vec<Reply> {
        let call = |index: usize| {
            let mut api = Api { is_strict: true, ..self.clone() };
            api.addresses.rotate_left(index % self.addresses.len());
            call(&api, index)
        };
        std::thread::scope(|scope| {
            let calls: Vec<_> = (0..count).map(|index| scope.spawn(move || call(index))).collect();
            calls.into_iter().map(|call| call.join().unwrap()).collect()
        })
    }
}

pub(crate) fn count(replies: &[Reply], status: u16) -> usize {
    replies.iter().filter(|reply| reply.status == status).count()
}

#[derive(Debug)]
pub(crate) struct Reply {
    pub(crate) status: u16,
    headers: BTreeMap<String, String>,
    pub(crate) bytes: Vec<u8>,
    pub(crate) text: String,
    pub(crate) json: Value,
}

impl Reply {
    pub(crate) fn read(mut stream: impl Read) -> Reply {
        let mut head = String::new();
        let mut byte = [0];
        while !head.ends_with("\r\n\r\n") {
            stream.read_exact(&mut byte).unwrap();
            head.push(byte[0].into());
        }
        let header = |line: &str| line.split_once(": ").map(|(name, value)| (name.to_lowercase(), value.to_owned()));
        let headers: BTreeMap<String, String> = head.lines().filter_map(header).collect();
        let status = head[9..12].parse().unwrap();
        let length = if status == 304 { 0 } else { headers["content-length"].parse().unwrap() };
        let mut bytes = Vec::new();
        stream.take(length).read_to_end(&mut bytes).unwrap();
        let text = String::from_utf8_lossy(&bytes).into_owned();
        let json = serde_json::from_str(&text).unwrap_or_default();
        let reply = Reply { status, headers, bytes, text, json };
        reply.check();
        reply
    }

    fn check(&self) {
        assert_eq!(self.header("drachma-cluster").len(), 32, "{self:?}");
        assert_eq!((self.header("x-content-type-options"), self.header("cache-control")), ("nosniff", "no-store"));
        assert!(
            !self.headers.keys().any(|name| name.starts_with("access-control") || name == "set-cookie"),
            "{self:?}"
        );
        let (outcome, is_final) = match self.status {
            200 | 201 | 304 => return,
            402 => ("rejected", true),
            409 | 412 if self.text.contains("needs a new Idempotency-Key") => ("rejected", true),
            422 => ("conflict", true),
            429 | 503 => ("unknown", false),
            400..500 => ("refused", false),
            _ => panic!("{self:?}"),
        };
        let page = format!("/problems/{}", self.json["code"].as_str().unwrap_or_default());
        assert_eq!(self.header("content-type"), "application/problem+json", "{self:?}");
        assert_eq!(self.header("retry-after").is_empty(), outcome != "unknown", "{self:?}");
        assert_has(&self.json, &json!({"status": self.status, "outcome": outcome, "final": is_final, "type": page}));
    }

    /// The value of a header; empty if it is missing.
    pub(crate) fn header(&self, name: &str) -> &str {
        self.headers.get(name).map_or("", String::as_str)
    }

    #[track_caller]
    pub(crate) fn assert_status(self, status: u16) -> Reply {
        assert_eq!(self.status, status, "{}", self.text);
        self
    }

    #[track_caller]
    pub(crate) fn assert_problem(self, status: u16, code: &str) -> Reply {
        self.assert_status(status).has(json!({"code": code}))
    }

    #[track_caller]
    pub(crate) fn has(self, part: Value) -> Reply {
        assert_has(&self.json, &part);
        self
    }

    #[track_caller]
    pub(crate) fn assert_contains(self, words: &str) -> Reply {
        assert!(self.text.contains(words), "no `{words}` in {}", self.text);
        self
    }

    /// Asserts that this reply has the same status and bytes as an earlier one, and is marked as a replay.
    #[track_caller]
    pub(crate) fn assert_replays(&self, first: &Reply) {
        assert_eq!((self.status, &self.text, self.header("idempotent-replayed")), (first.status, &first.text, "true"));
    }
}

/// Asserts that objects have at least the members of `part`, at every depth. `null` there stands for a missing member.
#[track_caller]
pub(crate) fn assert_has(whole: &Value, part: &Value) {
    fn has(whole: &Value, part: &Value) -> bool {
        match (whole, part) {
            (Value::Object(_), Value::Object(part)) => part.iter().all(|(name, value)| has(&whole[name], value)),
            (Value::Array(whole), Value::Array(part)) => {
                whole.len() == part.len() && whole.iter().zip(part).all(|(whole, part)| has(whole, part))
            }
            _ => whole == part,
        }
    }
    assert!(has(whole, part), "expected {part}\nin {whole}");
}
