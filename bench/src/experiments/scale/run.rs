//! One run: starts a cluster, caps its nodes, loads it, and audits it.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::{Duration, Instant};

use drachma::cli::exit::Failure;
use drachma::cli::output::write_file;
use drachma::local::temporary_directory;
use drachma_actors::placer::plan::reshard::{SAMPLE_LIMIT, TrafficSample, for_workload};
use drachma_admin::audit::{self, AuditVerdict, SETTLE_TIMEOUT};
use drachma_bench::http::HttpEndpoints;
use drachma_client::Client;
use drachma_client::books::Books;
use drachma_config::TlsMode;
use drachma_formats::plan_file;
use drachma_protocol::ids::AccountId;
use drachma_protocol::placement::plan::{CurrentPlacement, PLAN_LIMIT};
use drachma_workload::communities::{Communities, Settings};
use serde::{Deserialize, Serialize};
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::cgroup::{Caps, ParentCgroup, Quota};
use super::{Partners, ScaleOptions, Setup};
use crate::cluster::{self, Cluster};
use crate::conditions::ObservedCluster;
use crate::cost::{UsageSnapshot, threads};
use crate::experiments::payer::{AccountSampler, Payer, pair};
use crate::summary::BUSY_GENERATOR;

/// Connections to each node, which the clients share.
const CONNECTIONS: usize = 2;
/// The thread that fills new log segments with zeros is not capped. That would take a node's quota for seconds, and in
/// a short run it happens once or twice on every node, whatever the rate.
const EXEMPT_THREAD: &str = "log-prepare";
/// The accounts of a community, and the percentage of its payments that go to a random account.
const COMMUNITY: (u64, u64) = (10, 2);
/// The payments per account from which the moves are planned.
const SAMPLED: u64 = 10;
/// A node is saturated if it uses up its quota in this percentage of the periods.
const SATURATED: f64 = 80.0;

/// The result of a run whose audit was clean.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
pub(super) struct ScaleMeasurement {
    /// Payments per second.
    pub(super) rate: f64,
    pub(super) slower_half_rate: f64,
    /// The CPU time of all nodes per payment.
    pub(super) nodes_cpu_us: f64,
    /// The percentage of periods in which the busiest node used up its quota.
    pub(super) throttled: f64,
    /// The load generator's percentage of a core.
    pub(super) generator: f64,
    /// The number of retries in the whole run, including the warm-up.
    pub(super) sent_again: u64,
    /// Whether the nodes were unoptimised.
    #[serde(default)]
    pub(super) is_debug_build: bool,
    /// Why a payment did not commit.
    #[serde(skip)]
    pub(super) failure: Option<String>,
}

/// What has limited the rate.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub(super) enum Bottleneck {
    Nodes,
    Generator,
    /// Neither was busy: there are too few clients, or other programs took the cores.
    Waiting,
}

impl Bottleneck {
    /// Takes the percentages of [`ScaleMeasurement`].
    pub(super) fn of(throttled: f64, generator: f64) -> Bottleneck {
        // The nodes may be throttled even so: under less load they write smaller log entries, and still use up their
        // quota.
        if generator >= 100.0 * BUSY_GENERATOR {
            Bottleneck::Generator
        } else if throttled >= SATURATED {
            Bottleneck::Nodes
        } else {
            Bottleneck::Waiting
        }
    }
}

impl ScaleMeasurement {
    /// Why this overloaded run counts as a collapse: a payment has failed, or either half of the measurement had less
    /// than half of the usual rate.
    pub(super) fn collapse(&self, usual_rate: f64) -> Option<String> {
        let slow = || format!("{:.0}/s in its slower half, against {usual_rate:.0}/s", self.slower_half_rate);
        self.failure.clone().or_else(|| (self.slower_half_rate <= usual_rate / 2.0).then(slow))
    }
}

#[derive(Default)]
struct Progress {
    committed: Cell<u64>,
    should_stop: Cell<bool>,
    failure: RefCell<Option<String>>,
}

/// Makes one run.
///
/// # Errors
/// If the nodes cannot be started or capped, or the audit is not clean.
pub(super) async fn run(
    setup: Setup,
    options: &ScaleOptions,
    parent: &ParentCgroup,
) -> Result<ScaleMeasurement, Failure> {
    let Setup { groups, replicas, accounts, .. } = setup;
    // On every path the caps are lifted first, then the nodes end, and then their cgroups are removed.
    let cgroups = parent.create(groups * replicas)?;
    let (mut cluster, site) = if setup.workload.payment_kind().is_named() {
        Cluster::with_http(groups, replicas, accounts, None).await.map(|(cluster, site)| (cluster, Some(site)))?
    } else {
        (Cluster::start(groups, replicas, accounts, None, TlsMode::Off).await?, None)
    };
    let operator = cluster.connect().await?;
    let draw = partners(setup, &mut cluster, &operator).await?;
    let payers = payers(setup, &cluster, site.as_ref(), &draw).await?;
    let nodes: Vec<u32> = UsageSnapshot::now(&operator).await.node_processes().collect();
    if nodes.len() as u64 != groups * replicas {
        return Err(Failure::failed(format!("only {} of {} nodes respond", nodes.len(), groups * replicas)));
    }
    let is_debug_build = ObservedCluster::of(&cluster, &operator).await.is_debug_build;
    let exempt = |node| threads(node).filter(|thread| thread.name == EXEMPT_THREAD).map(|thread| thread.id).collect();
    // Cap the nodes before the load begins, so that no backlog is left from a time of higher speed.
    let caps = cgroups.cap(&nodes.iter().map(|node| (*node, exempt(*node))).collect::<Vec<_>>(), Quota(setup.quota))?;

    let progress = Rc::new(Progress::default());
    let mut clients = JoinSet::new();
    let count = payers.len();
    for (turn, payer) in payers.into_iter().enumerate() {
        clients.spawn_local(pay(payer, options.warmup.mul_f64(turn as f64 / count as f64 / 2.0), progress.clone()));
    }
    sleep(options.warmup).await;
    let measured = watch(&caps, Quota(setup.quota), &nodes, &progress, options.duration).await?;
    progress.should_stop.set(true);
    drop(caps);

    let payers = clients.join_all().await;
    let sent_again = payers.iter().map(Payer::retries).sum();
    let acknowledged = payers.into_iter().flat_map(|payer| payer.acknowledged);
    let audit = audit::audit(&operator, cluster.opening(), acknowledged, SETTLE_TIMEOUT).await;
    if audit.verdict != AuditVerdict::Clean {
        return Err(Failure::failed(format!("the audit is not clean:\n{}", audit.findings.join("\n"))));
    }
    Ok(ScaleMeasurement { sent_again, is_debug_build, failure: progress.failure.take(), ..measured })
}

/// How the clients draw their accounts. For communities it moves the accounts first.
async fn partners(setup: Setup, cluster: &mut Cluster, operator: &Client) -> Result<AccountSampler, Failure> {
    let kind = setup.workload.payment_kind();
    let accounts = setup.accounts;
    match setup.partners {
        Partners::Random => Ok(Rc::new(move |rng| pair(rng, accounts))),
        Partners::Local => {
            let mut by_group: BTreeMap<_, Vec<u64>> = BTreeMap::new();
            for index in 0..accounts {
                by_group.entry(operator.group_of(kind.account(index))).or_default().push(index);
            }
            let groups: Vec<Vec<u64>> = by_group.into_values().filter(|members| members.len() > 1).collect();
            Ok(Rc::new(move |rng| {
                let members = &groups[rng.below(groups.len() as u64) as usize];
                pair(rng, members.len() as u64).map(|at| members[at as usize])
            }))
        }
        Partners::Communities => {
            let (size, noise_percent) = COMMUNITY;
            let settings = Settings { accounts: accounts / size * size, size, noise_percent };
            let communities = RefCell::new(Communities::new(settings, 1));
            let draw = move || communities.borrow_mut().draw().map(|AccountId(id)| id as u64 - 1);
            let ids: Vec<_> = (0..accounts).map(|index| kind.account(index)).collect();
            let mut sample = TrafficSample::default();
            for _ in 0..(accounts * SAMPLED).min(SAMPLE_LIMIT as u64) {
                sample.push(draw().map(|index| ids[index as usize]));
            }
            let plan = for_workload(&sample, &CurrentPlacement::new(operator.map().map), PLAN_LIMIT);
            let directory = temporary_directory()?;
            let file = directory.path().join("plan.txt");
            write_file(&file, &plan_file::write("", &plan.moves))?;
            cluster::output("reshard apply", cluster.spawn("reshard apply", &[&file])?).await?;
            Ok(Rc::new(move |_| draw()))
        }
    }
}

async fn payers(
    setup: Setup,
    cluster: &Cluster,
    site: Option<&HttpEndpoints>,
    draw: &AccountSampler,
) -> Result<Vec<Payer>, Failure> {
    let kind = setup.workload.payment_kind();
    let mut connections = Vec::new();
    let mut payers = Vec::new();
    for _ in 0..CONNECTIONS {
        let client = cluster.connect().await?;
        // A client that has run for a while knows which accounts have moved.
        client.locate((0..setup.accounts).map(|index| kind.account(index)), None).await;
        connections.push(Books::new(client));
    }
    for (turn, books) in (0..setup.clients * setup.groups).zip(connections.iter().cycle()) {
        payers.push(Payer::new(kind, draw, books, site, turn)?);
    }
    Ok(payers)
}

/// Sends requests after a delay, until the run is over or one fails.
async fn pay(mut payer: Payer, delay: Duration, progress: Rc<Progress>) -> Payer {
    sleep(delay).await;
    while !progress.should_stop.get() {
        match payer.send().await {
            Ok(count) => progress.committed.set(progress.committed.get() + count),
            Err(failure) => {
                progress.failure.borrow_mut().get_or_insert(failure.message);
                break;
            }
        }
    }
    payer
}

async fn watch(
    caps: &Caps<'_>,
    quota: Quota,
    nodes: &[u32],
    progress: &Progress,
    duration: Duration,
) -> Result<ScaleMeasurement, Failure> {
    let own = [std::process::id()];
    let throttled = caps.throttled_periods()?;
    let nodes_cpu = CpuTimes::of(nodes);
    let own_cpu = CpuTimes::of(&own);
    let sample = || Sample { at: Instant::now(), committed: progress.committed.get() };
    let start = sample();
    sleep(duration / 2).await;
    let middle = sample();
    sleep(duration / 2).await;
    let end = sample();
    let seconds = (end.at - start.at).as_secs_f64();
    let rate = |from: &Sample, to: &Sample| (to.committed - from.committed) as f64 / (to.at - from.at).as_secs_f64();
    let periods =
        caps.throttled_periods()?.into_iter().zip(throttled).map(|(now, before)| now - before).max().unwrap_or(0);
    Ok(ScaleMeasurement {
        rate: rate(&start, &end),
        slower_half_rate: rate(&start, &middle).min(rate(&middle, &end)),
        nodes_cpu_us: 1e6 * CpuTimes::of(nodes).since(&nodes_cpu) / (end.committed - start.committed).max(1) as f64,
        throttled: (100.0 * periods as f64 * quota.period().as_secs_f64() / seconds).min(100.0),
        generator: 100.0 * CpuTimes::of(&own).since(&own_cpu) / seconds,
        ..ScaleMeasurement::default()
    })
}

struct Sample {
    at: Instant,
    committed: u64,
}

/// The CPU time of each thread that is not [`EXEMPT_THREAD`]. That of a whole process comes in ticks, which are too
/// coarse for a small quota.
struct CpuTimes(BTreeMap<u32, Duration>);

impl CpuTimes {
    fn of(processes: &[u32]) -> CpuTimes {
        let all = processes.iter().flat_map(|process| threads(*process)).filter(|thread| thread.name != EXEMPT_THREAD);
        CpuTimes(all.map(|thread| (thread.id, thread.cpu)).collect())
    }

    /// The CPU time used since `before`, in seconds.
    fn since(&self, before: &CpuTimes) -> f64 {
        let used = |(id, cpu): (&u32, &Duration)| cpu.saturating_sub(before.0.get(id).copied().unwrap_or_default());
        self.0.iter().map(used).sum::<Duration>().as_secs_f64()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn throttled_nodes_are_the_limit_only_while_the_generator_has_spare_capacity() {
        let limits =
            [(99.0, 40.0), (99.0, 85.0), (30.0, 10.0)].map(|(nodes, generator)| Bottleneck::of(nodes, generator));
        assert_eq!(limits, [Bottleneck::Nodes, Bottleneck::Generator, Bottleneck::Waiting]);
    }

    #[test]
    fn a_failed_payment_or_a_slow_half_is_a_collapse() {
        let run = |slower_half_rate| ScaleMeasurement { rate: 900.0, slower_half_rate, ..ScaleMeasurement::default() };
        assert_eq!(run(600.0).collapse(1000.0), None);
        assert!(run(400.0).collapse(1000.0).is_some());
        assert!(run(0.0).collapse(0.0).is_some(), "a cluster that commits nothing does not pass");
        assert!(ScaleMeasurement { failure: Some("unknown".to_owned()), ..run(900.0) }.collapse(1000.0).is_some());
    }
}
