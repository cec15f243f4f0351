//! etcd: three members, through its own protocol. A transfer is a transaction on the condition that the values read
//! before have not changed.

use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use drachma::local::ports::{self, Ports};
use prost::{Message, Oneof};
use tokio::time::sleep;
use tonic::client::Grpc;
use tonic::codec::ProstCodec;
use tonic::codegen::http::uri::PathAndQuery;
use tonic::transport::{Channel, Endpoint};

use super::server::{START, Server, program, run};
use super::{Absent, Job, System, Work};

const MISSING: &str = "etcd is not installed; Debian has it: apt-get install etcd-server";

#[derive(Clone, PartialEq, Message)]
struct Range {
    #[prost(bytes = "vec", tag = "1")]
    key: Vec<u8>,
}

#[derive(Clone, PartialEq, Message)]
struct Pair {
    #[prost(int64, tag = "3")]
    mod_revision: i64,
    #[prost(bytes = "vec", tag = "5")]
    value: Vec<u8>,
}

#[derive(Clone, PartialEq, Message)]
struct RangeDone {
    #[prost(message, repeated, tag = "2")]
    pairs: Vec<Pair>,
}

#[derive(Clone, PartialEq, Message)]
struct Put {
    #[prost(bytes = "vec", tag = "1")]
    key: Vec<u8>,
    #[prost(bytes = "vec", tag = "2")]
    value: Vec<u8>,
}

#[derive(Clone, PartialEq, Message)]
struct PutDone {}

/// The condition that a key was last changed at this revision; zero if it must not exist.
#[derive(Clone, PartialEq, Message)]
struct Compare {
    /// Zero means "equal".
    #[prost(int32, tag = "1")]
    result: i32,
    /// Two means the revision of the last change.
    #[prost(int32, tag = "2")]
    target: i32,
    #[prost(bytes = "vec", tag = "3")]
    key: Vec<u8>,
    /// A member of a `oneof`, so that zero is encoded, too.
    #[prost(int64, optional, tag = "6")]
    mod_revision: Option<i64>,
}

#[derive(Clone, PartialEq, Message)]
struct Operation {
    #[prost(oneof = "Request", tags = "1, 2")]
    request: Option<Request>,
}

#[derive(Clone, PartialEq, Oneof)]
enum Request {
    #[prost(message, tag = "1")]
    Range(Range),
    #[prost(message, tag = "2")]
    Put(Put),
}

#[derive(Clone, PartialEq, Message)]
struct Transaction {
    #[prost(message, repeated, tag = "1")]
    compare: Vec<Compare>,
    #[prost(message, repeated, tag = "2")]
    success: Vec<Operation>,
}

#[derive(Clone, PartialEq, Message)]
struct Answered {
    #[prost(message, optional, tag = "1")]
    range: Option<RangeDone>,
}

#[derive(Clone, PartialEq, Message)]
struct TransactionDone {
    #[prost(bool, tag = "2")]
    succeeded: bool,
    #[prost(message, repeated, tag = "3")]
    answers: Vec<Answered>,
}

/// etcd.
pub(super) struct Etcd {
    version: String,
    endpoints: Vec<String>,
    _servers: Vec<Server>,
    _ports: Ports,
}

impl Etcd {
    pub(super) async fn start(accounts: u64, data: &Path) -> Result<Etcd, Absent> {
        let program = program("etcd", std::iter::empty()).ok_or(Absent::Missing(MISSING))?;
        let version = run(Command::new(&program).arg("--version"))?;
        let version = version.lines().next().and_then(|line| line.split_whitespace().last()).unwrap_or("?").to_owned();
        std::fs::create_dir_all(data)?;
        let taken = ports::take(6, drachma::id::random()? as u64)?;
        let ports = &taken.ports;
        let url = |port: u16| format!("http://127.0.0.1:{port}");
        let members: Vec<String> = (0..3).map(|member| format!("m{member}={}", url(ports[member]))).collect();
        let mut servers = Vec::new();
        for member in 0..3 {
            let (peers, clients) = (url(ports[member]), url(ports[member + 3]));
            let mut command = Command::new("setpriv");
            command
                .args(["--pdeathsig", "KILL", "--"])
                .arg(&program)
                .arg("--data-dir")
                .arg(data.join(format!("m{member}")));
            command.args(["--name", &format!("m{member}"), "--initial-cluster", &members.join(",")]);
            command.args(["--listen-peer-urls", &peers, "--initial-advertise-peer-urls", &peers]);
            command.args(["--listen-client-urls", &clients, "--advertise-client-urls", &clients]);
            // Environment variables could change its settings, for example disable syncs.
            std::env::vars_os().filter(|(name, _)| name.to_string_lossy().starts_with("ETCD_")).for_each(
                |(name, _)| {
                    command.env_remove(name);
                },
            );
            servers.push(Server::start(&mut command, &data.join(format!("m{member}.log")))?);
        }
        let endpoints = (3..6).map(|port| url(ports[port])).collect();
        let etcd = Etcd { version, endpoints, _servers: servers, _ports: taken };
        etcd.fill(accounts).await?;
        Ok(etcd)
    }

    /// Waits until it serves requests, and creates every key.
    async fn fill(&self, accounts: u64) -> Result<(), String> {
        let end = Instant::now() + START;
        let mut session = self.connect().await?;
        let mut keys = 1..=accounts;
        let mut next = keys.next();
        while let Some(key) = next {
            let value = vec![b'a'; 100];
            match self.carry_out(&mut session, Job::Put { key, value }).await {
                Ok(()) => next = keys.next(),
                Err(error) if Instant::now() > end => return Err(format!("etcd does not start: {error}")),
                Err(_) => sleep(Duration::from_millis(20)).await,
            }
        }
        Ok(())
    }
}

async fn call<A: Message + 'static, B: Message + Default + 'static>(
    session: &mut Grpc<Channel>,
    path: &'static str,
    request: A,
) -> Result<B, String> {
    session.ready().await.map_err(|error| error.to_string())?;
    let path = PathAndQuery::from_static(path);
    let answer = session.unary(tonic::Request::new(request), path, ProstCodec::default()).await;
    answer.map(tonic::Response::into_inner).map_err(|error| error.to_string())
}

/// The balance of an account and the revision of its last change.
fn balance(answer: &Answered) -> (i64, i64) {
    let pair = answer.range.as_ref().and_then(|range| range.pairs.first());
    let number = |pair: &Pair| std::str::from_utf8(&pair.value).ok()?.parse().ok();
    pair.map_or((0, 0), |pair| (number(pair).unwrap_or(0), pair.mod_revision))
}

/// Reads both accounts, then writes them and the transfer on the condition that neither has changed.
async fn transfer(
    session: &mut Grpc<Channel>,
    id: u128,
    (debit, credit): (u64, u64),
    amount: u64,
) -> Result<(), String> {
    const TXN: &str = "/etcdserverpb.KV/Txn";
    let keys = [debit, credit].map(|account| format!("account{account}").into_bytes());
    let record = format!("transfer{id:032x}").into_bytes();
    loop {
        let read = |key: &Vec<u8>| Operation { request: Some(Request::Range(Range { key: key.clone() })) };
        let read = Transaction { compare: Vec::new(), success: keys.iter().map(read).collect() };
        let found: TransactionDone = call(session, TXN, read).await?;
        let [(from, seen), (to, also_seen)] = match found.answers.as_slice() {
            [debit, credit] => [balance(debit), balance(credit)],
            _ => return Err("unexpected response to a transaction".to_owned()),
        };
        let same =
            |key: &Vec<u8>, revision| Compare { result: 0, target: 2, key: key.clone(), mod_revision: Some(revision) };
        let put = |key: &Vec<u8>, value: String| Operation {
            request: Some(Request::Put(Put { key: key.clone(), value: value.into_bytes() })),
        };
        let amount = amount as i64;
        let write = Transaction {
            compare: vec![same(&keys[0], seen), same(&keys[1], also_seen), same(&record, 0)],
            success: vec![
                put(&keys[0], (from - amount).to_string()),
                put(&keys[1], (to + amount).to_string()),
                put(&record, format!("{debit} {credit} {amount}")),
            ],
        };
        let done: TransactionDone = call(session, TXN, write).await?;
        if done.succeeded {
            return Ok(());
        }
    }
}

impl System for Etcd {
    type Session = Grpc<Channel>;

    fn name(&self) -> String {
        format!("etcd {}", self.version)
    }

    fn settings(&self) -> String {
        "three members, syncs on (its default)".to_owned()
    }

    fn does(&self, _work: Work) -> bool {
        true
    }

    async fn connect(&self) -> Result<Grpc<Channel>, String> {
        let endpoint = Endpoint::from_shared(self.endpoints[0].clone()).map_err(|error| error.to_string())?;
        Ok(Grpc::new(endpoint.tcp_nodelay(true).connect_lazy()))
    }

    fn share(&self, session: &Grpc<Channel>) -> Option<Grpc<Channel>> {
        Some(session.clone())
    }

    async fn carry_out(&self, session: &mut Grpc<Channel>, job: Job) -> Result<(), String> {
        match job {
            Job::Transfer { id, debit, credit, amount } => transfer(session, id, (debit, credit), amount).await,
            Job::Put { key, value } => {
                let put = Put { key: format!("key{key}").into_bytes(), value };
                call::<_, PutDone>(session, "/etcdserverpb.KV/Put", put).await.map(drop)
            }
            Job::Get { key } => {
                let range = Range { key: format!("key{key}").into_bytes() };
                call::<_, RangeDone>(session, "/etcdserverpb.KV/Range", range).await.map(drop)
            }
        }
    }
}
