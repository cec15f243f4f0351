//! The clients of a load. Each has its own stream of a workload, and one request at a time.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant, SystemTime};

use drachma_bench::driver::{CompletedOperation, OperationKind, WorkloadDriver};
use drachma_bench::http::HttpEndpoints;
use drachma_client::Client;
use drachma_protocol::ids::AccountId;
use drachma_protocol::rng::Rng;
use drachma_workload::spec::{ClientWorkload, WorkloadName, WorkloadSpec};
use drachma_workload::transfer::{Amounts, Distribution, Ids, Transfers};
use drachma_workload::{Observation, Operation, contention, cycle, ledger, smallbank, tpcb, transfer, ycsb};
use tokio::task::JoinSet;
use tokio::time::{sleep, sleep_until, timeout};
use tokio_util::sync::CancellationToken;

use crate::arrivals::Arrivals;
use crate::options::{AccountDistribution, ContentionKind, IdKind, Mix, Options, Workload};
use crate::payments::{Paid, PaymentClient};
use crate::stats::Stats;

/// How long a client waits if its next operation depends on another client's.
const IDLE_DELAY: Duration = Duration::from_millis(1);
/// Timers fire up to this late, which would be most of a fast request's latency. Any further delay counts.
const TIMER_SLACK: Duration = Duration::from_millis(2);
/// Where the accounts of three workloads begin: beyond those of any data set, and of the other workloads.
const SMALLBANK_ACCOUNTS: u128 = 1 << 64;
const LEDGER_ACCOUNTS: u128 = 2 << 64;
const CONTENTION_ACCOUNTS: u128 = 4 << 64;
/// Few enough for clients to conflict.
const LEDGER_ACCOUNT_COUNT: u128 = 30;

/// The workload that the options describe. For payments, its transfers only choose the accounts.
pub(crate) fn select_workload(options: &Options) -> WorkloadSpec {
    let hot = options.hot.unwrap_or(0);
    let hot_percent = options.hot_share.unwrap_or(90);
    match options.workload {
        Workload::Payments | Workload::Transfer => WorkloadSpec::Transfer(transfer::Settings {
            accounts: options.accounts(),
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
        Workload::Ycsb => WorkloadSpec::Ycsb(ycsb::Settings {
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
            clients: options.clients() * options.in_flight(),
            client: 0,
            prefix: "ycsb".to_owned(),
        }),
        Workload::Cycle => {
            WorkloadSpec::Cycle(cycle::Settings { length: options.records.unwrap_or(1000), prefix: "ring".to_owned() })
        }
        Workload::Tpcb => {
            // The sums of a bank only agree over all of its branches, so each scale has its own keys.
            let branches = options.scale.unwrap_or(10);
            WorkloadSpec::Tpcb(tpcb::Settings {
                prefix: format!("tpcb-{branches}-"),
                ..tpcb::Settings::new(branches, 15)
            })
        }
        Workload::Smallbank => {
            let customers = options.customers.unwrap_or(1_000_000);
            // Likewise, each number of customers has its own accounts.
            let uniform = smallbank::Settings::uniform(AccountId(SMALLBANK_ACCOUNTS + (u128::from(customers) << 32)));
            WorkloadSpec::Smallbank(smallbank::Settings { customers, hot, hot_percent, ..uniform })
        }
        Workload::Contention => {
            // Seats stay taken, so every measurement needs new keys.
            let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
            WorkloadSpec::Contention(contention::Settings {
                kind: match options.kind.unwrap_or(ContentionKind::Counter) {
                    ContentionKind::Plain => contention::Kind::Plain,
                    ContentionKind::Condition => contention::Kind::Condition,
                    ContentionKind::Counter => contention::Kind::Counter,
                    ContentionKind::Keys => contention::Kind::Keys,
                    ContentionKind::Swap => contention::Kind::Swap,
                    ContentionKind::Scarce => contention::Kind::Scarce,
                },
                first: AccountId(CONTENTION_ACCOUNTS),
                prefix: format!("busy-{}-", now.as_micros()),
            })
        }
        Workload::Bank => WorkloadSpec::new(WorkloadName::Bank, options.accounts()),
        Workload::Ledger => {
            // Its check assumes that the accounts begin empty, so every measurement needs new ones.
            let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
            let outside = LEDGER_ACCOUNTS + (now.as_micros() << 8);
            let accounts = (1..=LEDGER_ACCOUNT_COUNT).map(|index| AccountId(outside + index)).collect();
            WorkloadSpec::Ledger(ledger::Settings::new(accounts, AccountId(outside)))
        }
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

impl drachma_workload::Workload for TimedTransfers {
    fn next(&mut self) -> Option<Operation> {
        let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
        self.0.set_time(now.as_millis() as u64);
        self.0.next()
    }

    fn on_result(&mut self, observed: &Observation) {
        self.0.on_result(observed);
    }
}

/// Where the clients send their requests.
pub(crate) enum Target {
    /// Connections of the binary protocol, which the clients use in turn.
    Binary(Vec<Client>),
    /// Each client connects to one of the nodes.
    Http(HttpEndpoints),
}

pub(crate) struct Clients {
    shared: Arc<SharedLoad>,
    clients: JoinSet<()>,
    operations_per_request: f64,
}

struct SharedLoad {
    driver: Arc<WorkloadDriver>,
    stats: Mutex<Stats>,
    schedule: Mutex<Schedule>,
    /// Cancelled at the end of the measurement.
    ended: CancellationToken,
    /// Cancelled when the clients are to stop waiting for responses.
    abandoned: CancellationToken,
}

struct Schedule {
    /// `None` if each client sends as fast as it can.
    arrivals: Option<Arrivals>,
    /// The end of the measurement.
    end: Option<Instant>,
    /// From this time on, not even overdue requests are sent.
    closed_at: Option<Instant>,
}

impl SharedLoad {
    fn stats(&self) -> MutexGuard<'_, Stats> {
        self.stats.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn schedule(&self) -> MutexGuard<'_, Schedule> {
        self.schedule.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Waits until the next request is due, and returns the time from which its latency counts; `None` at the end.
    async fn next_due(&self) -> Option<Instant> {
        let now = Instant::now();
        let due = self.schedule().take(now)?;
        if due <= now {
            return Some(due);
        }
        self.ended.run_until_cancelled(sleep_until(due.into())).await;
        let is_after_end = self.schedule().end.is_some_and(|end| due >= end);
        (!is_after_end).then(|| Instant::now().min(due + TIMER_SLACK))
    }
}

impl Schedule {
    fn take(&mut self, now: Instant) -> Option<Instant> {
        match &mut self.arrivals {
            _ if self.closed_at.is_some_and(|closed_at| now >= closed_at) => None,
            Some(arrivals) => arrivals.take(self.end),
            None => self.end.is_none().then_some(now),
        }
    }
}

impl Clients {
    /// Starts the load, which grows to its full size during the ramp-up.
    pub(crate) fn start(options: &Options, seed: u64, driver: &Arc<WorkloadDriver>, target: &Target) -> Clients {
        let mut streams = Streams::new(driver.clone(), seed);
        // A client with several requests in flight is simulated by several clients with one each.
        let count = options.clients() * options.in_flight();
        let mut senders = Vec::new();
        for number in 0..count {
            let generator = streams.next();
            senders.push(match target {
                Target::Binary(connections) => {
                    Sender::Binary { client: connections[number as usize % connections.len()].clone(), generator }
                }
                Target::Http(endpoints) => {
                    let client = PaymentClient::new(endpoints, number, options.deadline, streams.rng.next_u64());
                    Sender::Http { client: Box::new(client), generator }
                }
            });
        }

        let now = Instant::now();
        let mut stats = Stats::new(now);
        stats.transfers = (options.workload == Workload::Ledger).then(Vec::new);
        let operations_per_request = options.operations_per_request();
        let arrivals = options
            .rate
            .map(|rate| Arrivals::new(now, options.ramp_up, rate as f64 / operations_per_request, streams.rng.fork()));
        // Without a rate, the load grows with the number of clients.
        let ramp_up = if arrivals.is_some() { Duration::ZERO } else { options.ramp_up };
        let shared = Arc::new(SharedLoad {
            driver: driver.clone(),
            stats: Mutex::new(stats),
            schedule: Mutex::new(Schedule { arrivals, end: None, closed_at: None }),
            ended: CancellationToken::new(),
            abandoned: CancellationToken::new(),
        });
        let mut clients = JoinSet::new();
        for (number, sender) in senders.into_iter().enumerate() {
            clients.spawn(sender.run(shared.clone(), ramp_up.mul_f64(number as f64 / count as f64)));
        }
        Clients { shared, clients, operations_per_request }
    }

    pub(crate) fn stats(&self) -> MutexGuard<'_, Stats> {
        self.shared.stats()
    }

    /// Ends the measurement. The clients finish their requests, and send overdue ones for up to `grace_period`.
    pub(crate) fn end(&self, grace_period: Duration) {
        let now = Instant::now();
        let mut schedule = self.shared.schedule();
        schedule.closed_at = Some(now + grace_period);
        if schedule.end.is_none() {
            schedule.end = Some(now);
            self.stats().end(now);
            self.shared.ended.cancel();
        }
    }

    /// Waits for up to `limit`, and returns whether all clients have stopped.
    pub(crate) async fn have_stopped_within(&mut self, limit: Duration) -> bool {
        timeout(limit, async { while self.clients.join_next().await.is_some() {} }).await.is_ok()
    }

    /// Stops the clients now, and returns the results. Open requests count as unknown, and overdue ones as unsent.
    pub(crate) async fn into_stats(mut self) -> Stats {
        self.end(Duration::ZERO);
        self.shared.abandoned.cancel();
        while self.clients.join_next().await.is_some() {}
        let now = Instant::now();
        let backlog = match &*self.shared.schedule() {
            Schedule { arrivals: Some(arrivals), end: Some(end), .. } => arrivals.backlog(*end),
            _ => Vec::new(),
        };
        let mut stats = std::mem::replace(&mut *self.shared.stats(), Stats::new(now));
        stats.finish(&backlog, self.operations_per_request, now);
        stats
    }
}

/// A client with one request at a time.
enum Sender {
    Binary { client: Client, generator: ClientWorkload },
    Http { client: Box<PaymentClient>, generator: ClientWorkload },
}

impl Sender {
    async fn run(mut self, load: Arc<SharedLoad>, start_delay: Duration) {
        load.ended.run_until_cancelled(sleep(start_delay)).await;
        while let Some(due) = load.next_due().await {
            while !self.serve(due, &load).await && !load.abandoned.is_cancelled() {}
            // A request that fails at once never waits, so it would keep all other tasks from running.
            tokio::task::consume_budget().await;
        }
    }

    /// Takes one step towards the request that is `due`, and returns whether that has ended. A client may first have to
    /// set the workload up, or wait for another.
    async fn serve(&mut self, due: Instant, load: &SharedLoad) -> bool {
        let Some(done) = self.send(load).await else {
            sleep(IDLE_DELAY).await;
            return false;
        };
        let has_ended = !done.is_successful_setup();
        load.stats().add(done, due, Instant::now());
        has_ended
    }

    /// Sends one request; `None` if the workload has none at the moment.
    async fn send(&mut self, load: &SharedLoad) -> Option<CompletedOperation> {
        match self {
            Sender::Binary { client, generator } => {
                load.driver.next_until(generator, client, None, load.abandoned.cancelled()).await
            }
            // Boxed, because there may be 100,000 clients of the other kind.
            Sender::Http { client, generator } => Box::pin(pay(client, generator, load)).await,
        }
    }
}

/// Makes a payment for each of the generator's next transfers.
async fn pay(
    client: &mut PaymentClient,
    generator: &mut ClientWorkload,
    load: &SharedLoad,
) -> Option<CompletedOperation> {
    let ClientWorkload::Accounts(generator) = generator else { return None };
    let Operation::Transfers(transfers) = generator.next()? else { return None };
    let index = |AccountId(id)| id as u64 - 1;
    let pairs: Vec<[u64; 2]> = transfers.iter().map(|transfer| [transfer.debit, transfer.credit].map(index)).collect();
    let started_at = Instant::now();
    let Paid { mut counts, replays, acknowledged } = client.pay(&pairs, load.abandoned.cancelled()).await;
    let latency = started_at.elapsed();
    if load.driver.may_repeat_ids() {
        counts.committed -= replays;
        counts.replayed = replays;
    }
    let mut stats = load.stats();
    for key in acknowledged {
        stats.acknowledge(|| key.for_audit(load.driver.map()));
    }
    Some(CompletedOperation {
        kind: OperationKind::Payment,
        groups: 0,
        latency,
        counts,
        observed: None,
        committed_txn: None,
        violation: None,
    })
}
