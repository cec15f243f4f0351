//! The logical clients. Each has its own stream of a workload, and they share connections.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant, SystemTime};

use drachma_bench::driver::WorkloadDriver;
use drachma_client::Client;
use drachma_protocol::ids::AccountId;
use drachma_protocol::rng::Rng;
use drachma_workload::spec::{ClientWorkload, WorkloadName, WorkloadSpec};
use drachma_workload::transfer::{Amounts, Distribution, Ids, Transfers};
use drachma_workload::{Observation, Operation, Workload, cycle, smallbank, tpcb, transfer, ycsb};
use tokio::task::JoinSet;
use tokio::time::{sleep, sleep_until, timeout};

use crate::options::{AccountDistribution, IdKind, Mix, Options};
use crate::stats::Stats;

/// How long a client waits if its next operation depends on another client's.
const IDLE_DELAY: Duration = Duration::from_millis(1);
/// The first account of customers, beyond those of any data set.
const FIRST_CUSTOMER: u128 = 1 << 40;

pub(crate) fn select_workload(options: &Options) -> WorkloadSpec {
    let hot = options.hot.unwrap_or(0);
    let hot_percent = options.hot_share.unwrap_or(90);
    match options.workload {
        WorkloadName::Transfer => WorkloadSpec::Transfer(transfer::Settings {
            accounts: options.accounts,
            distribution: match options.draw.unwrap_or(AccountDistribution::Uniform) {
                AccountDistribution::Uniform => Distribution::Uniform,
                AccountDistribution::Zipfian => Distribution::Zipfian,
                AccountDistribution::Scrambled => Distribution::ScrambledZipfian,
            },
            amounts: match options.amount() {
                1 => Amounts::Uniform,
                mean => Amounts::Exponential(mean),
            },
            ids: match options.ids.unwrap_or(IdKind::Random) {
                IdKind::Random => Ids::Random,
                IdKind::Sequential => Ids::Sequential,
                IdKind::Time => Ids::ByTime,
            },
            batch: options.batch(),
            reads_percent: options.reads.unwrap_or(0),
            hot,
            hot_percent,
            across_percent: options.across,
            pending_percent: options.pending.unwrap_or(0),
            ..transfer::Settings::default()
        }),
        WorkloadName::Ycsb => WorkloadSpec::Ycsb(ycsb::Settings {
            mix: match options.mix.unwrap_or(Mix::A) {
                Mix::A => ycsb::Mix::A,
                Mix::B => ycsb::Mix::B,
                Mix::C => ycsb::Mix::C,
                Mix::D => ycsb::Mix::D,
                Mix::E => ycsb::Mix::E,
                Mix::F => ycsb::Mix::F,
            },
            records: options.records.unwrap_or(10_000),
            parts: 64,
            clients: options.clients * options.in_flight,
            client: 0,
            prefix: "ycsb".to_owned(),
        }),
        WorkloadName::Cycle => {
            WorkloadSpec::Cycle(cycle::Settings { length: options.records.unwrap_or(1000), prefix: "ring".to_owned() })
        }
        WorkloadName::Tpcb => WorkloadSpec::Tpcb(tpcb::Settings::new(options.scale.unwrap_or(10), 15)),
        WorkloadName::Smallbank => {
            let customers = options.customers.unwrap_or(1_000_000);
            let uniform = smallbank::Settings::uniform(AccountId(FIRST_CUSTOMER));
            WorkloadSpec::Smallbank(smallbank::Settings { customers, hot, hot_percent, ..uniform })
        }
        name @ (WorkloadName::Bank | WorkloadName::Ledger) => WorkloadSpec::new(name, options.accounts),
    }
}

struct Streams {
    driver: Arc<WorkloadDriver>,
    /// The part that all streams of transfers share.
    transfers: Option<Transfers>,
    rng: Rng,
    seed: u64,
    next: u64,
}

impl Streams {
    fn new(driver: Arc<WorkloadDriver>, seed: u64) -> Streams {
        let transfers = match driver.workload() {
            WorkloadSpec::Transfer(settings) => Some(Transfers::new(settings.clone(), driver.map().clone(), seed)),
            _ => None,
        };
        Streams { driver, transfers, rng: Rng::new(seed), seed, next: 0 }
    }

    fn next(&mut self) -> ClientWorkload {
        let client = self.next;
        let seed = self.rng.next_u64();
        self.next += 1;
        match (self.driver.workload(), &self.transfers) {
            (_, Some(common)) => {
                let first_id = u128::from(self.seed) << 96 | u128::from(client) << 64 | 1;
                ClientWorkload::Accounts(Box::new(TimedTransfers(common.for_other_client(seed, first_id))))
            }
            (WorkloadSpec::Ycsb(settings), None) => {
                ClientWorkload::Keys(Box::new(ycsb::Ycsb::new(ycsb::Settings { client, ..settings.clone() }, seed)))
            }
            (workload, None) => workload.for_client(self.driver.map(), seed),
        }
    }
}

/// Transfers with the current time, for ids by time.
struct TimedTransfers(Transfers);

impl Workload for TimedTransfers {
    fn next(&mut self) -> Option<Operation> {
        let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
        self.0.set_time(now.as_millis() as u64);
        self.0.next()
    }

    fn on_result(&mut self, observed: &Observation) {
        self.0.on_result(observed);
    }
}

pub(crate) struct Clients {
    shared: Arc<LoadState>,
    clients: JoinSet<()>,
}

struct LoadState {
    driver: Arc<WorkloadDriver>,
    stats: Mutex<Stats>,
    stop: AtomicBool,
}

impl LoadState {
    fn stats(&self) -> MutexGuard<'_, Stats> {
        self.stats.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Clients {
    /// Starts the clients one after the other within the ramp-up. They use the `connections` in turn.
    pub(crate) fn start(options: &Options, seed: u64, driver: &Arc<WorkloadDriver>, connections: &[Client]) -> Clients {
        let keeps_transfers = options.workload == WorkloadName::Ledger;
        let stats = Mutex::new(Stats::new(keeps_transfers));
        let stop = AtomicBool::new(false);
        let shared = Arc::new(LoadState { driver: driver.clone(), stats, stop });
        let mut streams = Streams::new(driver.clone(), seed);
        // A client with several requests in flight is simulated by several clients with one each.
        let lanes = options.clients * options.in_flight;
        let requests = options.rate.map(|rate| rate as f64 / options.batch() as f64);
        let mean = requests.map(|rate| Duration::from_secs_f64(lanes as f64 / rate));
        let mut clients = JoinSet::new();
        for (lane, client) in (0..lanes).zip(connections.iter().cycle()) {
            let start_delay = options.ramp_up.mul_f64(lane as f64 / lanes as f64);
            let arrivals =
                mean.map(|mean| Arrivals { mean, next: Instant::now() + start_delay, rng: streams.rng.fork() });
            let lane = Lane { shared: shared.clone(), client: client.clone(), generator: streams.next(), arrivals };
            clients.spawn(async move {
                sleep(start_delay).await;
                lane.run().await;
            });
        }
        Clients { shared, clients }
    }

    pub(crate) fn stats(&self) -> MutexGuard<'_, Stats> {
        self.shared.stats()
    }

    /// The final results. Clients that are still waiting for a response are aborted.
    pub(crate) async fn into_stats(mut self) -> Stats {
        self.clients.shutdown().await;
        let stats = &mut *self.shared.stats();
        std::mem::replace(stats, Stats::new(false))
    }

    /// Lets every client finish its operation; returns how many have not within `grace_period`.
    pub(crate) async fn stop(&mut self, grace_period: Duration) -> usize {
        self.shared.stop.store(true, Ordering::Relaxed);
        let all = async { while self.clients.join_next().await.is_some() {} };
        let _ = timeout(grace_period, all).await;
        self.clients.len()
    }
}

/// An open-loop Poisson process: requests arrive independently of the response times, which avoids coordinated
/// omission.
struct Arrivals {
    mean: Duration,
    next: Instant,
    rng: Rng,
}

impl Arrivals {
    /// Waits for the next request; returns its arrival time, which is in the past if the last response came late.
    async fn arrival(&mut self) -> Instant {
        let due = self.next;
        // Draw an exponentially distributed gap from a uniform number in (0, 1].
        let uniform = ((self.rng.next_u64() >> 11) + 1) as f64 / (1u64 << 53) as f64;
        self.next += self.mean.mul_f64(-uniform.ln());
        if due <= Instant::now() {
            return due;
        }
        sleep_until(due.into()).await;
        // A delay of the timer is not the cluster's fault.
        Instant::now()
    }
}

/// A client with one request at a time.
struct Lane {
    shared: Arc<LoadState>,
    client: Client,
    generator: ClientWorkload,
    arrivals: Option<Arrivals>,
}

impl Lane {
    async fn run(mut self) {
        while !self.shared.stop.load(Ordering::Relaxed) {
            let due = match &mut self.arrivals {
                Some(arrivals) => Some(arrivals.arrival().await),
                None => None,
            };
            match self.shared.driver.next(&mut self.generator, &self.client, None).await {
                None => sleep(IDLE_DELAY).await,
                Some(done) => {
                    let took = due.map_or(done.latency, |due| due.elapsed());
                    self.shared.stats().add(done, took);
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn the_latency_of_a_delayed_request_counts_from_when_it_was_due() {
        let mean = Duration::from_micros(10);
        let mut arrivals = Arrivals { mean, next: Instant::now(), rng: Rng::new(1) };
        let begun = arrivals.arrival().await;
        let stalled = Duration::from_millis(50);
        std::thread::sleep(stalled);
        let waited: Vec<Duration> = {
            let mut waited = Vec::new();
            for _ in 0..1000 {
                waited.push(arrivals.arrival().await.elapsed());
            }
            waited
        };
        assert!(begun.elapsed() >= stalled && waited[0] >= stalled * 9 / 10, "{:?}", waited[0]);
        // About a thousand requests arrived within ten milliseconds, all of them during the stall.
        assert!(waited.iter().all(|waited| *waited >= stalled / 2), "{:?}", waited.iter().min());
    }

    #[test]
    fn the_intervals_of_arrivals_have_their_mean() {
        let mut arrivals = Arrivals { mean: Duration::from_millis(1), next: Instant::now(), rng: Rng::new(7) };
        let begun = arrivals.next;
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
        // Start in the past, so that no arrival has to be awaited.
        arrivals.next -= Duration::from_secs(60);
        runtime.block_on(async {
            for _ in 0..20_000 {
                arrivals.arrival().await;
            }
        });
        let passed = (arrivals.next + Duration::from_secs(60)) - begun;
        assert!((19.5..20.5).contains(&passed.as_secs_f64()), "{passed:?}");
    }
}
