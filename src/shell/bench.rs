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
use crate::cli::exit::{Exit, Failure, Outcome};
use crate::cli::output::{self, Cell, Format};
use crate::cli::version::is_debug_build;
use crate::cli::{Context, figures};

const TABLE_HEADERS: [&str; 7] = ["request", "succeeded", "failed", "rate", "p50", "p99", "max"];
const JSON_HEADERS: [&str; 7] = ["kind", "count", "failed", "per_s", "p50_us", "p99_us", "max_us"];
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
        return Err(
            Failure::unavailable("no group is available to measure").hint("`status` shows the state of the groups")
        );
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
        for (cause, count) in &measurement.failures {
            output::remark(format!("{kind}: {count} failed ({cause}); their clients stopped"));
            exit = Exit::Unavailable;
        }
        rows.push(measurement.row(context.format, kind));
    }
    output::print(context.format, if context.format == Format::Table { &TABLE_HEADERS } else { &JSON_HEADERS }, &rows)?;
    let clients = within.len() * CLIENTS_PER_GROUP;
    output::remark(match scenario {
        Some(_) => format!("{clients} clients paid back and forth between accounts that the run does not use."),
        None => format!("{clients} clients sent only reads. Transfers need a temporary cluster with funded accounts."),
    });
    if is_debug_build() {
        output::remark("This build is unoptimised; a release build is many times faster.");
    }
    output::remark("For a full load test, type `bench run payments --embedded --accounts 1000 --duration 5s`.");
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
            None => output::remark(format!("Skipping {group}: it has fewer than two unused accounts")),
            // Unlike a query for the leader, a read waits for an election. It also opens the connection.
            Some(pair) => match context.client.read(pair[0], Some(context.timeout)).await.account {
                Ok(_) => pairs.push(*pair),
                Err(status) => output::remark(format!("Skipping {group}: a read ended as {}", status.name())),
            },
        }
    }
    pairs
}

/// A request that was sent.
struct Sample {
    /// For a failed request, the time that its client waited.
    latency: Duration,
    failure: Option<Status>,
}

struct Measurement {
    /// The latencies of all requests, including the failed ones, sorted.
    latencies: Vec<Duration>,
    /// The number of failed requests, by cause.
    failures: BTreeMap<String, usize>,
    elapsed: Duration,
}

impl Measurement {
    fn new(samples: &[Sample], elapsed: Duration) -> Measurement {
        let mut latencies: Vec<_> = samples.iter().map(|sample| sample.latency).collect();
        latencies.sort_unstable();
        let mut failures = BTreeMap::new();
        for status in samples.iter().filter_map(|sample| sample.failure) {
            let cause = match status {
                Status::Rejected(reason) => format!("rejected ({reason})"),
                other => other.name().to_owned(),
            };
            *failures.entry(cause).or_default() += 1;
        }
        Measurement { latencies, failures, elapsed }
    }

    fn row(&self, format: Format, kind: &str) -> Vec<Cell> {
        let sent = self.latencies.len();
        let failed: usize = self.failures.values().sum();
        let percentile = |percent: usize| {
            let latency = self.latencies.get((sent * percent).div_ceil(100).saturating_sub(1));
            latency.map_or(Cell::None, |latency| figures::latency(format, latency.as_micros() as u64))
        };
        vec![
            Cell::text(kind),
            Cell::number(sent - failed),
            Cell::number(failed),
            figures::rate(format, (sent - failed) as u64, self.elapsed),
            percentile(50),
            percentile(99),
            percentile(100),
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
    let samples: Vec<Sample> = clients.join_all().await.into_iter().flatten().collect();
    Measurement::new(&samples, began.elapsed())
}

/// Sends one client's requests, up to and including the first that fails.
async fn send(client: Client, request: Request, mut pair: Pair, timeout: Duration) -> Vec<Sample> {
    let mut samples = Vec::new();
    for _ in 0..REQUESTS_PER_CLIENT {
        let [debit, credit] = pair;
        let sent = Instant::now();
        let failure = match request {
            Request::Read => client.read(debit, Some(timeout)).await.account.err(),
            Request::Transfer => {
                let transfer =
                    Transfer { id: new_id(), debit, credit, amount: 1, ledger: 1, code: 1, ..Transfer::default() };
                Some(client.transfer(transfer, Some(timeout)).await.status)
                    .filter(|status| *status != Status::Committed)
            }
        };
        samples.push(Sample { latency: sent.elapsed(), failure });
        if failure.is_some() {
            break;
        }
        pair.reverse();
    }
    samples
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failed_request_counts_in_the_latencies_but_not_in_the_rate() {
        let sample = |millis, failure| Sample { latency: Duration::from_millis(millis), failure };
        let samples = [sample(8_000, Some(Status::Unknown)), sample(1, None), sample(2, None)];
        let measurement = Measurement::new(&samples, Duration::from_secs(8));
        assert_eq!(measurement.failures, BTreeMap::from([("unknown".to_owned(), 1)]));
        let table = output::table(&TABLE_HEADERS, &[measurement.row(Format::Table, "read")]);
        let words: Vec<_> = table.split_whitespace().skip(TABLE_HEADERS.len()).collect();
        assert_eq!(words.join(" "), "read 2 1 0.250/s 2.00 ms 8.00 s 8.00 s");
    }
}
