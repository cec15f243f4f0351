//! `drachma-bench costly`: one user sends the costliest requests that the limits allow, one kind after the other, while
//! the transfers of another user are timed.
//!
//! The requests are built here and sent without retries, because the client library would never send most of them.

use std::cell::RefCell;
use std::path::PathBuf;
use std::rc::Rc;
use std::time::{Duration, Instant};

use clap::Args;
use drachma::cli::exit::{Failure, Outcome};
use drachma::cli::output::line;
use drachma_client::{Client, Options as ClientOptions, Status};
use drachma_config::TlsMode;
use drachma_formats::units;
use drachma_protocol::ids::{AccountId, Epoch, GroupId, NodeId, TransferId};
use drachma_protocol::message::client::{Call, QueryCall, RefusalReason, Request, Response};
use drachma_protocol::message::command::{ClientCommand, CommandKind};
use drachma_protocol::model::{
    Add, BATCH_LIMIT, KEY_LIMIT, Key, OPERATIONS_LIMIT, Operation, Put, REPLIES_LIMIT, SCAN_LIMIT, Scan, Transaction,
    Transfer, VALUE_LIMIT, Value,
};
use drachma_protocol::placement::map::ShardMap;
use drachma_protocol::time::Span;
use drachma_protocol::wire::codec::{Encode, encode_array_len, to_vec};
use drachma_protocol::wire::frame::LIMIT_CLIENT;
use tokio::task::{JoinSet, spawn_blocking};

use super::transfers::{HEADER, Load, singles, verdict};
use crate::cluster::{Cluster, configuration};

/// The group that gets the costly requests.
const GROUP: GroupId = GroupId(1);
const PLACEMENT: &str =
    r#"ranges = [{ first = 1, last = 20000, group = "g1" }, { first = 20001, last = 30000, group = "g2" }]"#;
/// The labels of the two sets of timed transfers.
const SETS: [&str; 2] = ["within g1", "g1 and g2"];
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(60);
/// The pause after a refusal, and between two attempts to connect.
const RETRY_DELAY: Duration = Duration::from_millis(5);
/// The most values of the maximum size that a transaction may read.
const VALUES: usize = REPLIES_LIMIT / VALUE_LIMIT - 1;

/// The options of `drachma-bench costly`.
#[derive(Args, Clone, Debug)]
#[command(after_help = "Exit status: 0 done; 1 a transfer failed, or the audit found an error; 2 wrong options.")]
pub(crate) struct CostlyOptions {
    /// Replicas in each of the two groups
    #[arg(long, default_value_t = 3, value_name = "COUNT")]
    replicas: u64,
    /// Costly requests in flight, each on its own connection
    #[arg(long, default_value_t = 8, value_name = "COUNT")]
    in_flight: usize,
    /// How long to send each kind of request
    #[arg(long, default_value = "3s", value_name = "DURATION", value_parser = units::parse)]
    duration: Duration,
    /// Directory for the nodes' data [default: a temporary one]
    #[arg(long, value_name = "DIR")]
    data: Option<PathBuf>,
}

#[derive(Clone)]
enum CostlyRequest {
    /// Transactions with these encoded operations: one, or as many as fit a request.
    Transactions(CommandKind, Vec<u8>),
    Same(Call),
}

fn command(kind: CommandKind, count: usize, body: Vec<u8>) -> Call {
    let deadline = Span(u64::MAX);
    let epoch = Epoch(1);
    let count = count as u32;
    Call::Command(ClientCommand { kind, deadline, epoch, count, body: body.into() })
}

impl CostlyRequest {
    /// The next request. Its transactions get the ids after `id`.
    fn next(&self, id: &mut u128) -> Call {
        let (kind, operations) = match self {
            CostlyRequest::Same(call) => return call.clone(),
            CostlyRequest::Transactions(kind, operations) => (*kind, operations),
        };
        let mut body = Vec::new();
        let mut count = 1;
        if kind == CommandKind::TransactionsAtOnce {
            // Leave 1,024 bytes for the envelope, and 20 for each transaction's id and array headers.
            count = ((LIMIT_CLIENT - 1024) / (operations.len() + 20)).min(BATCH_LIMIT);
            encode_array_len(&mut body, count);
        }
        for _ in 0..count {
            *id += 1;
            encode_array_len(&mut body, 3);
            id.encode(&mut body);
            encode_array_len(&mut body, 0); // No conditions.
            body.extend_from_slice(operations);
        }
        command(kind, count, body)
    }
}

fn key(text: String) -> Key {
    Key::new(text).expect("no key here is too long")
}

fn put(key: Key, bytes: usize) -> Put {
    Put::new(key, Value::new(vec![b'v'; bytes]).expect("no value here is too long"))
}

/// The operations that store what the requests read, and the kinds of requests with their names.
fn kinds(map: &ShardMap) -> ([Vec<Operation>; 2], Vec<(&'static str, CostlyRequest)>) {
    // `near` is a key prefix that the loaded group owns, and `far` one that the other group owns.
    let part = |group| (0..).map(|n| format!("{n:x}")).find(|part| map.owner_of_key(&key(part.clone())) == group);
    let [near, far] = [GROUP, GroupId(2)].map(|group| part(group).unwrap_or_default());
    let named = |name: &str| key(format!("{near}/{name}"));
    let long = named(&"z".repeat(KEY_LIMIT - near.len() - 1));
    let rows = (0..SCAN_LIMIT).map(|n| Operation::Put(put(named(&format!("r{n}")), 0))).collect();
    let value = Operation::Put(put(named("a"), VALUE_LIMIT));
    let stored = [rows, vec![value.clone(), Operation::Put(put(long, 0))]];

    let scan = |from, limit| Operation::Scan(Scan { from: named(from), to: None, limit });
    let with = |operation, count, last| [vec![operation; count], vec![last]].concat();
    let not_a_number = Operation::Add(Add { key: named("a"), delta: 1 });
    let appends = with(Operation::Append(put(named("a"), 0)), OPERATIONS_LIMIT - 1, not_a_number);
    let gets = vec![Operation::Get(named("a")); VALUES];
    let far = Operation::Get(key(far));
    let query = QueryCall { operations: gets.clone(), confirmed: true, deadline: Span(u64::MAX), epoch: Epoch(1) };
    let transfer = |id| Transfer {
        id: TransferId(u128::MAX - id as u128),
        debit: AccountId(1),
        credit: AccountId(2),
        ..Transfer::default()
    };
    let transfers = to_vec(&(0..BATCH_LIMIT).map(transfer).collect::<Vec<_>>());
    let of = |kind, operations: Vec<Operation>| CostlyRequest::Transactions(kind, to_vec(&operations));
    let [batch, one, across] =
        [CommandKind::TransactionsAtOnce, CommandKind::Transaction, CommandKind::TransactionAcross];
    let kinds = vec![
        ("batches of rejected appends", of(batch, appends)),
        ("batches of rejected scans", of(batch, vec![scan("r", SCAN_LIMIT); 8])),
        ("batches of 1,024 deletes each", of(batch, vec![Operation::Delete(key(near.clone())); OPERATIONS_LIMIT])),
        ("batches of rejected transfers", CostlyRequest::Same(command(CommandKind::Transfers, BATCH_LIMIT, transfers))),
        ("transactions that write 4 MiB", of(one, vec![value.clone(); 15])),
        ("transactions that read 2 MiB", of(one, gets.clone())),
        ("queries that read 2 MiB", CostlyRequest::Same(Call::Query(query))),
        ("across groups: write 4 MiB", of(across, with(value, 15, far.clone()))),
        ("across groups: read 2 MiB", of(across, [gets, vec![far.clone()]].concat())),
        ("across groups: 1,023 scans", of(across, with(scan("z", 0), OPERATIONS_LIMIT - 1, far))),
    ];
    (stored, kinds)
}

/// Sends one request after the other until `end`; returns the number of those that were not refused.
async fn send(
    client: Client,
    leader: NodeId,
    costly: CostlyRequest,
    mut id: u128,
    end: Instant,
) -> Result<u64, Failure> {
    let mut accepted = 0;
    while Instant::now() < end {
        let request = Request { group: GROUP, call: costly.next(&mut id) };
        match client.request(leader, &request, RESPONSE_TIMEOUT).await.map_err(Failure::failed)? {
            Response::Refused(refused) if matches!(refused.why, RefusalReason::Malformed | RefusalReason::Denied) => {
                return Err(Failure::failed(format!("a costly request was refused: {:?}", refused.why)));
            }
            Response::Refused(_) => tokio::time::sleep(RETRY_DELAY).await,
            _ => accepted += 1,
        }
    }
    Ok(accepted)
}

/// Connects as a new user, as soon as the nodes know it.
async fn connect(client_options: &ClientOptions) -> Result<Client, Failure> {
    let end = Instant::now() + RESPONSE_TIMEOUT;
    loop {
        match Client::connect(client_options.clone()).await {
            Err(_) if Instant::now() < end => tokio::time::sleep(20 * RETRY_DELAY).await,
            result => return result.map_err(Failure::failed),
        }
    }
}

/// The leader of the loaded group, once it has one.
async fn leader(operator: &Client) -> Result<NodeId, Failure> {
    let end = Instant::now() + RESPONSE_TIMEOUT;
    while Instant::now() < end {
        match operator.leader(GROUP, RESPONSE_TIMEOUT).await {
            Some((node, _)) => return Ok(node),
            None => tokio::time::sleep(20 * RETRY_DELAY).await,
        }
    }
    Err(Failure::failed(format!("{GROUP} has no leader")))
}

/// Sends one kind of request over many connections, from a thread that times nothing.
fn flood(
    client_options: &ClientOptions,
    leader: NodeId,
    costly: &CostlyRequest,
    period: usize,
    options: &CostlyOptions,
) -> Result<u64, Failure> {
    tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(async {
        let mut tasks = JoinSet::new();
        let end = Instant::now() + options.duration;
        for number in 0..options.in_flight {
            let id = (period as u128) << 56 | (number as u128) << 32;
            tasks.spawn(send(connect(client_options).await?, leader, costly.clone(), id, end));
        }
        tasks.join_all().await.into_iter().sum()
    })
}

pub(crate) async fn measure(options: &CostlyOptions) -> Outcome {
    let text = configuration(2, options.replicas, 30_000, PLACEMENT);
    let mut cluster = Cluster::of(&text, options.data.clone(), TlsMode::Required).await?;
    let client_options = cluster.add_poster("greedy").await?;
    let operator = cluster.connect().await?;
    let greedy = connect(&client_options).await?;
    let (stored, kinds) = kinds(&operator.map().map);
    for (id, operations) in (1..).zip(stored) {
        let transaction = Transaction::new(TransferId(id), Vec::new(), operations);
        let status = greedy.transact(&transaction, Some(RESPONSE_TIMEOUT)).await.status;
        if status != Status::Committed {
            return Err(Failure::failed(format!("cannot store the keys: {status:?}")));
        }
    }
    let load = Rc::new(RefCell::new(Load::new([1..=10_000, 10_001..=30_000])));
    let mut tasks = JoinSet::new();
    for set in 0..SETS.len() {
        tasks.spawn_local(singles(cluster.connect().await?, set, load.clone()));
    }
    load.borrow_mut().begin_period();
    tokio::time::sleep(options.duration).await;
    let mut periods = vec![("none", 0, options.duration)];
    for (name, costly) in kinds {
        let leader = leader(&operator).await?;
        let client_options = client_options.clone();
        let options = options.clone();
        let period = periods.len();
        let begun = load.borrow_mut().begin_period();
        let accepted = spawn_blocking(move || flood(&client_options, leader, &costly, period, &options)).await;
        periods.push((name, accepted.map_err(Failure::failed)??, begun.elapsed()));
    }
    load.borrow_mut().end();
    while tasks.join_next().await.is_some() {}

    line(format!("{:<32}{:>8}  {:<10}{HEADER}", "costly requests", "answered", "transfers"))?;
    for (period, (name, accepted, length)) in periods.into_iter().enumerate() {
        for (set, between) in SETS.iter().enumerate() {
            line(format!("{name:<32}{accepted:>8}  {between:<10}{}", load.borrow().row(period, set, length)))?;
        }
    }
    line(format!("the longest transfer took {:.1?}", load.borrow().longest()))?;
    verdict(&operator, &cluster, &load).await
}
