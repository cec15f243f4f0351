//! `drachma-bench networks`: measures the latency of payments at each node, and failover, in three zones and in three
//! regions.
//!
//! The nodes inject the delays themselves, so it needs no privileges. Their TCP connections still run on loopback, and
//! therefore have no slow start and lose no packets.

use std::future::pending;
use std::time::{Duration, Instant};

use clap::{Args, value_parser};
use drachma::cli::exit::{Exit, Failure, Outcome};
use drachma::cli::output::{self, Cell, line, remark, significant};
use drachma::id::random_seed;
use drachma_admin::audit::{self, AuditVerdict, SETTLE_TIMEOUT};
use drachma_bench::http::HttpEndpoints;
use drachma_client::Client;
use drachma_formats::units;
use drachma_protocol::ids::{GroupId, NodeId};
use drachma_protocol::message::faults::{FaultsCall, LinkFaults};
use drachma_protocol::message::operator::{LeaderHandoverCall, NoArguments, OperatorAnswer, OperatorCall};
use tokio::time::sleep;

use super::spread::median;
use crate::cluster::{BALANCE, BY_HASH, Cluster, configuration};
use crate::interrupt::{Interrupts, interrupted};
use crate::payments::{PaymentClient, PaymentKey};

const GROUP: GroupId = GroupId(1);
const NODES: [NodeId; 3] = [NodeId(1), NodeId(2), NodeId(3)];
/// It has the shortest round trips in both layouts.
const LEADER: NodeId = NODES[0];
const SYNC_TIME: Duration = Duration::from_millis(2);
/// How long the nodes get to adapt their timeouts after a change of the delays or of the leader.
const SETTLE_TIME: Duration = Duration::from_secs(2);
/// How long a payment may take, or a change of the leader.
const DEADLINE: Duration = Duration::from_secs(60);
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);
const RETRY_DELAY: Duration = Duration::from_millis(100);

const LAYOUTS: [Layout; 2] = [
    Layout { name: "zones", round_trips: [[0.0, 1.0, 1.5], [1.0, 0.0, 2.0], [1.5, 2.0, 0.0]] },
    Layout { name: "regions", round_trips: [[0.0, 30.0, 120.0], [30.0, 0.0, 150.0], [120.0, 150.0, 0.0]] },
];

/// The options of `drachma-bench networks`.
#[derive(Args, Clone, Debug)]
#[command(after_help = "Exit status: 0 done; 1 a payment failed, or the audit found an error; 2 wrong options; 130 \
                        interrupted.")]
pub(crate) struct NetworksOptions {
    /// How long the latency is measured at each node
    #[arg(long, default_value = "5s", value_parser = units::parse)]
    duration: Duration,
    /// Failovers in each layout; the results are their medians
    #[arg(long, default_value_t = 5, value_name = "COUNT", value_parser = value_parser!(u64).range(1..=100))]
    rounds: u64,
}

struct Layout {
    name: &'static str,
    /// Between each two of the [`NODES`], in milliseconds.
    round_trips: [[f64; 3]; 3],
}

/// A client beside one node, which makes one payment at a time. Its times are in milliseconds.
struct Site {
    node: NodeId,
    client: PaymentClient,
    acknowledged: Vec<PaymentKey>,
    latencies: Vec<f64>,
    failovers: Vec<f64>,
}

impl Site {
    /// Returns how long the payment took, including any retries.
    async fn pay(&mut self) -> Result<f64, Failure> {
        let start = Instant::now();
        let mut paid = self.client.pay(&[[0, 1]], pending()).await;
        if let Some(failure) = paid.counts.failures.first() {
            return Err(Failure::failed(format!("a payment at {} failed: {}", self.node, failure.cause)));
        }
        self.acknowledged.append(&mut paid.acknowledged);
        Ok(start.elapsed().as_secs_f64() * 1e3)
    }

    /// Returns the latency of each payment. There is at least one.
    async fn pay_for(&mut self, duration: Duration) -> Result<Vec<f64>, Failure> {
        let start = Instant::now();
        let mut latencies = vec![self.pay().await?];
        while start.elapsed() < duration {
            latencies.push(self.pay().await?);
        }
        Ok(latencies)
    }

    fn row(mut self, layout: &Layout, to_leader: f64) -> Vec<Cell> {
        self.latencies.sort_by(f64::total_cmp);
        let percentile = |percent: usize| significant(self.latencies[self.latencies.len() * percent / 100]);
        let failover = if self.failovers.is_empty() { String::new() } else { significant(median(self.failovers)) };
        let figures =
            [to_leader.to_string(), self.latencies.len().to_string(), percentile(50), percentile(90), failover];
        let names = [Cell::text(layout.name), Cell::text(self.node.to_string())];
        names.into_iter().chain(figures.map(Cell::Number)).collect()
    }
}

/// Runs the experiment.
///
/// # Errors
/// If a cluster does not start, a payment fails, or the audit finds an error.
pub(crate) async fn measure(options: &NetworksOptions) -> Outcome {
    let mut interrupts = Interrupts::listen()?;
    let mut rows = Vec::new();
    let mut notes = Vec::new();
    for layout in &LAYOUTS {
        let sites = interrupts.run(measure_layout(options, layout, &mut notes)).await.ok_or_else(interrupted)??;
        for (site, to_leader) in sites.into_iter().zip(layout.round_trips[0]) {
            rows.push(site.row(layout, to_leader));
        }
    }
    line(format!("single payments over HTTP, in one group of three replicas that {LEADER} leads\n"))?;
    let headers = ["layout", "node", "round trip to leader, ms", "payments", "p50, ms", "p90, ms", "failover, ms"];
    line(output::table(&headers, &rows).trim_end())?;
    notes.iter().try_for_each(line)?;
    line("audit: clean")?;
    Ok(Exit::Done)
}

async fn measure_layout(
    options: &NetworksOptions,
    layout: &Layout,
    notes: &mut Vec<String>,
) -> Result<[Site; 3], Failure> {
    let name = layout.name;
    let configuration = configuration(1, NODES.len() as u64, 0, BY_HASH) + "[chaos]\nallowed = true\n";
    let mut cluster = Cluster::serving_http(&configuration).await?;
    let operator = cluster.connect().await?;
    HttpEndpoints::of(cluster.local()?)?.open_accounts(2, BALANCE).await?;
    let [first, second, third] = NODES.map(|node| site(&mut cluster, node));
    let mut sites = [first?, second?, third?];
    inject_delays(&operator, layout).await?;
    settle(&operator, &mut sites).await?;

    let before = Syncs::of_leader(&operator).await?;
    for site in &mut sites {
        remark(format!("{name}: payments at {}", site.node));
        restore_leader(&operator).await?;
        site.latencies = site.pay_for(options.duration).await?;
        if leader(&operator).await != Some(LEADER) {
            notes.push(format!("warning: {name}: the leader changed during the payments at {}", site.node));
        }
    }
    let after = Syncs::of_leader(&operator).await?;
    let mean_sync = (after.micros - before.micros) as f64 / (after.count - before.count).max(1) as f64 / 1e3;
    notes.push(format!("{name}: a sync of {LEADER} took {} ms on average", significant(mean_sync)));

    for round in 1..=options.rounds {
        remark(format!("{name}: failover {round} of {}", options.rounds));
        settle(&operator, &mut sites).await?;
        // A frozen process closes no connection, just like a machine that has failed.
        cluster.local()?.pause(LEADER)?;
        let [_, near, far] = &mut sites;
        let waits = tokio::try_join!(near.pay(), far.pay());
        cluster.local()?.resume(LEADER)?;
        let (near_wait, far_wait) = waits?;
        near.failovers.push(near_wait);
        far.failovers.push(far_wait);
    }

    let map = operator.map().map;
    let acknowledged = sites.iter().flat_map(|site| &site.acknowledged).map(|key| key.for_audit(&map));
    let audit = audit::audit(&operator, cluster.opening(), acknowledged, SETTLE_TIMEOUT).await;
    if audit.verdict != AuditVerdict::Clean {
        audit.findings.iter().for_each(remark);
        return Err(Failure::failed(format!("{name}: the audit is not clean")));
    }
    Ok(sites)
}

fn site(cluster: &mut Cluster, node: NodeId) -> Result<Site, Failure> {
    let local = cluster.local()?;
    let urls = Vec::from_iter(local.http_url(node));
    let endpoints = HttpEndpoints::new(&urls, &local.owner_token()?, &local.tls().identity("ca"))?;
    let client = PaymentClient::new(&endpoints, 0, DEADLINE, random_seed()?);
    Ok(Site { node, client, acknowledged: Vec::new(), latencies: Vec::new(), failovers: Vec::new() })
}

async fn inject_delays(operator: &Client, layout: &Layout) -> Result<(), Failure> {
    for (node, round_trips) in NODES.into_iter().zip(layout.round_trips) {
        let mut links = Vec::new();
        for (to, round_trip) in NODES.into_iter().zip(round_trips) {
            let latency = units::span(Duration::from_secs_f64(round_trip / 2e3));
            links.push(LinkFaults { to, latency, ..LinkFaults::default() });
        }
        let call = FaultsCall { links, sync_time: units::span(SYNC_TIME), ..FaultsCall::default() };
        operator.operator(node, GroupId::NONE, OperatorCall::Faults(call), RESPONSE_TIMEOUT).await?;
    }
    Ok(())
}

/// Makes [`LEADER`] lead, and lets every node's HTTP server find it.
async fn settle(operator: &Client, sites: &mut [Site; 3]) -> Result<(), Failure> {
    restore_leader(operator).await?;
    let [first, second, third] = sites.each_mut().map(|site| site.pay_for(SETTLE_TIME));
    tokio::try_join!(first, second, third)?;
    // A busy machine may have caused an election meanwhile.
    restore_leader(operator).await
}

async fn leader(operator: &Client) -> Option<NodeId> {
    operator.leader(GROUP, RESPONSE_TIMEOUT).await.map(|(node, _)| node)
}

async fn restore_leader(operator: &Client) -> Result<(), Failure> {
    let start = Instant::now();
    while start.elapsed() < DEADLINE {
        match leader(operator).await {
            Some(LEADER) => return Ok(()),
            Some(other) => {
                let call = OperatorCall::LeaderHandover(LeaderHandoverCall { target: Some(LEADER) });
                // The next turn shows whether it has worked.
                drop(operator.operator(other, GROUP, call, RESPONSE_TIMEOUT).await);
            }
            None => {}
        }
        sleep(RETRY_DELAY).await;
    }
    Err(Failure::failed(format!("{LEADER} did not become the leader within {}", units::show(DEADLINE))))
}

/// A node's syncs since its start. A disk that is slower than [`SYNC_TIME`] shows in them.
struct Syncs {
    count: u64,
    micros: u64,
}

impl Syncs {
    async fn of_leader(operator: &Client) -> Result<Syncs, Failure> {
        let call = OperatorCall::NodeStatus(NoArguments {});
        let OperatorAnswer::NodeStatus(status) =
            operator.operator(LEADER, GroupId::NONE, call, RESPONSE_TIMEOUT).await?
        else {
            return Err(Failure::failed(format!("{LEADER} did not report its status")));
        };
        let counter =
            |name: &str| status.counters.iter().find(|counter| counter.name == name).map_or(0, |found| found.value);
        Ok(Syncs { count: counter("log_syncs"), micros: counter("log_sync_us") })
    }
}
