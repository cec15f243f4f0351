//! `bench` without arguments: a short measurement of the shell's cluster, which needs no other executable.
//!
//! It moves money only on a temporary cluster, and there only between accounts that the run does not name.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use drachma_client::{Client, Status, new_id};
use drachma_formats::run_file::Scenario;
use drachma_protocol::ids::{AccountId, GroupId};
use drachma_protocol::model::Transfer;
use tokio::task::JoinSet;

use super::PausedRun;
use crate::cli::Context;
use crate::cli::exit::{Exit, Failure, Outcome};
use crate::cli::output::{self, Cell};
use crate::cli::version::is_debug_build;

const HEADERS: [&str; 6] = ["kind", "count", "failed", "per_s", "p50_us", "p99_us"];
const CLIENTS_PER_GROUP: usize = 4;
/// Small, because every transfer stays in the output of `log`, and even, so that the balances end where they began.
const REQUESTS_PER_CLIENT: usize = 10;
/// About this many ids are tried to find two accounts in each group.
const CANDIDATES: u64 = 10_000;

/// Two accounts, which a client uses in turn.
type Pair = [AccountId; 2];

#[derive(Clone, Copy)]
enum Request {
    Read,
    Transfer,
}

/// Measures reads, and if possible transfers, in the groups that serve requests.
///
/// # Errors
/// Exit status 3 if no group can be measured, or a request fails.
pub(super) async fn bench(context: &Context, run: Option<&PausedRun<'_>>) -> Outcome {
    let settings = &context.settings;
    let has_funds = settings.accounts() > 0 && settings.initial_balance() >= CLIENTS_PER_GROUP as u128;
    let scenario = run.filter(|run| run.is_temporary && has_funds).map(|run| run.scenario);
    let within = pairs(context, scenario).await;
    if within.is_empty() {
        return Err(Failure::unavailable("no group can be measured").hint("`status` shows the state of the groups"));
    }
    let neighbours = within.iter().zip(within.iter().cycle().skip(1));
    let across: Vec<Pair> = neighbours.map(|(own, next)| [own[0], next[1]]).collect();
    let mut kinds = vec![("read", Request::Read, &within)];
    if scenario.is_some() {
        kinds.push(("transfer within a group", Request::Transfer, &within));
        if within.len() > 1 {
            kinds.push(("transfer across groups", Request::Transfer, &across));
        }
    }
    let mut rows = Vec::new();
    let mut exit = Exit::Done;
    for (kind, request, pairs) in kinds {
        let measurement = measure(context, request, pairs).await;
        if measurement.failed > 0 {
            exit = Exit::Unavailable;
        }
        rows.push(measurement.row(kind));
    }
    output::print(context.format, &HEADERS, &rows)?;
    let clients = within.len() * CLIENTS_PER_GROUP;
    output::remark(match scenario {
        Some(_) => format!("{clients} clients paid back and forth between accounts that the run does not use."),
        None => format!("{clients} clients only read: transfers need the funded accounts of a temporary cluster."),
    });
    if is_debug_build() {
        output::remark("This is a debug build; one with --release is many times faster.");
    }
    output::remark("For a full load test, type `bench run transfer --embedded --batch 1 --clients 16 --duration 5s`.");
    Ok(exit)
}

/// Two accounts of each group that serves requests, none of which the scenario names.
async fn pairs(context: &Context, scenario: Option<&Scenario>) -> Vec<Pair> {
    let mut named = BTreeSet::new();
    let mut last = context.settings.accounts();
    match scenario {
        Some(scenario) => {
            for index in 0..scenario.len() {
                named.extend(scenario.row(index).action.accounts());
            }
        }
        // An account need not exist to be read.
        None => last = last.max(CANDIDATES),
    }
    context.client.refresh_map(context.timeout).await;
    let mut unused: BTreeMap<GroupId, Vec<AccountId>> = BTreeMap::new();
    for id in (1..=last).step_by(last.div_ceil(CANDIDATES) as usize) {
        let account = AccountId(id.into());
        if let Some(group) = context.client.group_of(account)
            && !named.contains(&account)
        {
            unused.entry(group).or_default().push(account);
        }
    }
    let mut pairs = Vec::new();
    for group in context.topology().groups.iter().map(|group| group.id) {
        match unused.get(&group).and_then(|accounts| accounts.last_chunk::<2>()) {
            None => output::remark(format!("{group} is left out: no two unused accounts were found in it")),
            // Unlike a query for the leader, a read waits for an election. It also opens the connection.
            Some(pair) => match context.client.read(pair[0], Some(context.timeout)).await.account {
                Ok(_) => pairs.push(*pair),
                Err(status) => output::remark(format!("{group} is left out: a read ended as {}", status.name())),
            },
        }
    }
    pairs
}

struct Measurement {
    /// The latencies of the successful requests, sorted.
    latencies: Vec<Duration>,
    failed: usize,
    elapsed: Duration,
}

impl Measurement {
    fn row(&self, kind: &str) -> Vec<Cell> {
        let count = self.latencies.len();
        let percentile = |percent: usize| {
            self.latencies
                .get(count * percent / 100)
                .map_or(Cell::None, |latency| Cell::number(latency.as_micros() as u64))
        };
        vec![
            Cell::text(kind),
            Cell::number(count),
            Cell::number(self.failed),
            Cell::number((count as f64 / self.elapsed.as_secs_f64()) as u64),
            percentile(50),
            percentile(99),
        ]
    }
}

async fn measure(context: &Context, request: Request, pairs: &[Pair]) -> Measurement {
    let began = Instant::now();
    let mut clients = JoinSet::new();
    for pair in pairs {
        for _ in 0..CLIENTS_PER_GROUP {
            clients.spawn(send(context.client.clone(), request, *pair, context.timeout));
        }
    }
    let by_client = clients.join_all().await;
    let elapsed = began.elapsed();
    let failed = by_client.iter().filter(|latencies| latencies.len() < REQUESTS_PER_CLIENT).count();
    let mut latencies = by_client.concat();
    latencies.sort_unstable();
    Measurement { latencies, failed, elapsed }
}

/// Sends one client's requests, up to the first failure, and returns their latencies.
async fn send(client: Client, request: Request, mut pair: Pair, timeout: Duration) -> Vec<Duration> {
    let mut latencies = Vec::new();
    for _ in 0..REQUESTS_PER_CLIENT {
        let [debit, credit] = pair;
        let sent = Instant::now();
        let succeeded = match request {
            Request::Read => client.read(debit, Some(timeout)).await.account.is_ok(),
            Request::Transfer => {
                let transfer =
                    Transfer { id: new_id(), debit, credit, amount: 1, ledger: 1, code: 1, ..Transfer::default() };
                client.transfer(transfer, Some(timeout)).await.status == Status::Committed
            }
        };
        if !succeeded {
            break;
        }
        latencies.push(sent.elapsed());
        pair.reverse();
    }
    latencies
}
