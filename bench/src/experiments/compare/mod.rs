//! Runs the same work on Drachma and on its alternatives: on this machine, in turn, in one run.
//!
//! Each [`System`] consists of three processes that store every acknowledged write on at least two disks. They are
//! started, used and stopped here. Systems that are not installed are skipped.

mod drachma;
mod etcd;
mod postgres;
mod server;

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::rc::Rc;
use std::time::{Duration, Instant};

use ::drachma::exit::{Exit, Failure, Outcome};
use ::drachma::id;
use ::drachma::local::temporary_directory;
use ::drachma::output::{self, Cell};
use clap::{Args, ValueEnum};
use drachma_formats::units;
use drachma_protocol::rng::Rng;
use serde_json::json;
use tokio::task::LocalSet;

use crate::cluster::lies_in_memory;
use crate::run::write;
use crate::stats::histogram;

/// `drachma-bench compare`.
#[derive(Args, Clone, Debug)]
#[command(after_help = "Each client has one request in flight. All data are on one disk.")]
pub(crate) struct CompareOptions {
    /// Operations to measure
    #[arg(long, value_delimiter = ',', default_value = "transfer,put,get")]
    work: Vec<Work>,
    /// Numbers of clients, measured one after another
    #[arg(long, value_delimiter = ',', default_value = "1,16,64", value_parser = clap::value_parser!(u64).range(1..=1000))]
    clients: Vec<u64>,
    /// Number of shared connections, for systems that allow several requests on one [default: one per client]
    #[arg(long, value_parser = clap::value_parser!(u64).range(1..=1000))]
    connections: Option<u64>,
    /// Number of accounts, and of keys with 100 bytes
    #[arg(long, default_value_t = 10_000, value_parser = clap::value_parser!(u64).range(2..=1_000_000))]
    accounts: u64,
    /// Load before the measurement
    #[arg(long, default_value = "1s", value_parser = units::parse)]
    warmup: Duration,
    /// Duration of each measurement
    #[arg(long, default_value = "5s", value_parser = units::parse)]
    duration: Duration,
    /// Number of rounds; the results are medians
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u64).range(1..=100))]
    rounds: u64,
    /// Data directory, on a disk [default: a temporary directory]
    #[arg(long, value_name = "DIR")]
    data: Option<PathBuf>,
    /// Write the results to this file, as JSON
    #[arg(long, value_name = "FILE")]
    json: Option<PathBuf>,
}

/// The operation that clients repeat.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd, ValueEnum)]
enum Work {
    /// Moves money between two accounts.
    Transfer,
    /// Sets a key.
    Put,
    /// Reads a key, linearizably.
    Get,
}

/// One operation.
#[derive(Clone, Debug)]
enum Job {
    Transfer { id: u128, debit: u64, credit: u64, amount: u64 },
    Put { key: u64, value: Vec<u8> },
    Get { key: u64 },
}

impl Job {
    fn draw(work: Work, accounts: u64, rng: &mut Rng) -> Job {
        let first = rng.below(accounts);
        match work {
            Work::Transfer => {
                let credit = (first + 1 + rng.below(accounts - 1)) % accounts + 1;
                Job::Transfer { id: rng.next_u128(), debit: first + 1, credit, amount: 1 + rng.below(100) }
            }
            Work::Put => Job::Put { key: first + 1, value: (0..100).map(|_| b'a' + rng.below(26) as u8).collect() },
            Work::Get => Job::Get { key: first + 1 },
        }
    }
}

/// A system to compare.
trait System: 'static {
    /// A client's connection.
    type Session;

    /// Name and version.
    fn name(&self) -> String;

    /// How it stores acknowledged writes.
    fn settings(&self) -> String;

    /// Whether it supports this operation.
    fn does(&self, work: Work) -> bool;

    async fn connect(&self) -> Result<Self::Session, String>;

    /// Another client on the same connection, if it allows several requests at once.
    fn share(&self, session: &Self::Session) -> Option<Self::Session>;

    /// Runs the operation; returns when it is done and final.
    async fn carry_out(&self, session: &mut Self::Session, job: Job) -> Result<(), String>;
}

/// The results of one system in one measurement.
#[derive(Clone, Copy, Debug)]
struct Figures {
    per_s: f64,
    p50_us: u64,
    p99_us: u64,
}

/// The measurements of all rounds: by operation, clients, and system.
type Table = BTreeMap<(Work, u64, String), Vec<Figures>>;

/// Runs the comparison.
///
/// # Errors
/// If an installed system does not work, or the data would be in memory.
pub(crate) fn main(options: &CompareOptions) -> Outcome {
    let directory = temporary_directory()?;
    let data = options.data.clone().unwrap_or_else(|| directory.path().to_owned());
    std::fs::create_dir_all(&data)?;
    if lies_in_memory(&data) {
        let path = data.display();
        return Err(Failure::usage(format!(
            "{path} is in memory, where syncs cost nothing; choose a directory on a disk with --data"
        )));
    }
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let table = LocalSet::new().block_on(&runtime, all(options, &data))?;
    let rows: Vec<(Work, u64, String, Figures)> =
        table.into_iter().map(|((work, clients, name), rounds)| (work, clients, name, median(rounds))).collect();
    print(&rows)?;
    if let Some(path) = &options.json {
        let objects = rows.iter().map(|(work, clients, system, figures)| {
            let Figures { per_s, p50_us, p99_us } = figures;
            let work = format!("{work:?}").to_lowercase();
            json!({ "work": work, "clients": clients, "system": system, "per_s": per_s, "p50_us": p50_us, "p99_us": p99_us })
        });
        let object = json!({ "kind": "comparison", "rounds": options.rounds, "rows": objects.collect::<Vec<_>>() });
        write(path, &format!("{object}\n"))?;
    }
    Ok(Exit::Done)
}

async fn all(options: &CompareOptions, data: &std::path::Path) -> Result<Table, Failure> {
    let own = Rc::new(drachma::Drachma::start(options.accounts, &data.join("drachma")).await?);
    let http = Rc::new(drachma::OverHttp::start(options.accounts, &data.join("http")).await?);
    let etcd = there(etcd::Etcd::start(options.accounts, &data.join("etcd")).await)?;
    let postgres = there(postgres::Postgres::start(options.accounts, &data.join("postgres")).await)?;
    println!("{}: {}", own.name(), own.settings());
    println!("{}: {}", http.name(), http.settings());
    etcd.iter().for_each(|it| println!("{}: {}", it.name(), it.settings()));
    postgres.iter().for_each(|it| println!("{}: {}", it.name(), it.settings()));
    let mut table = Table::new();
    for _ in 0..options.rounds {
        for work in &options.work {
            for clients in &options.clients {
                let measurement = Measurement { options, work: *work, clients: *clients };
                measurement.of(&own, &mut table).await?;
                measurement.of(&http, &mut table).await?;
                if let Some(etcd) = &etcd {
                    measurement.of(etcd, &mut table).await?;
                }
                if let Some(postgres) = &postgres {
                    measurement.of(postgres, &mut table).await?;
                }
            }
        }
    }
    Ok(table)
}

/// Why a system was not started.
enum Absent {
    /// It is not installed. Has instructions.
    Missing(&'static str),
    /// It does not work.
    Broken(String),
}

impl<E: std::fmt::Display> From<E> for Absent {
    fn from(error: E) -> Absent {
        Absent::Broken(error.to_string())
    }
}

/// Skips a system that is not installed, with a remark.
fn there<S>(started: Result<S, Absent>) -> Result<Option<Rc<S>>, Failure> {
    match started {
        Ok(system) => Ok(Some(Rc::new(system))),
        Err(Absent::Missing(how)) => {
            eprintln!("skipped: {how}");
            Ok(None)
        }
        Err(Absent::Broken(why)) => Err(Failure::failed(why)),
    }
}

struct Measurement<'a> {
    options: &'a CompareOptions,
    work: Work,
    clients: u64,
}

impl Measurement<'_> {
    async fn of<S: System>(&self, system: &Rc<S>, table: &mut Table) -> Result<(), Failure> {
        if !system.does(self.work) {
            return Ok(());
        }
        let name = system.name();
        eprintln!("{:?} by {} clients: {name}", self.work, self.clients);
        let broken = |error: String| Failure::failed(format!("{name}: {error}"));
        let latencies = Rc::new(RefCell::new(histogram()));
        let mut sessions: Vec<S::Session> = Vec::new();
        let connections = self.options.connections.unwrap_or(self.clients) as usize;
        for client in 0..self.clients as usize {
            let shared = if client < connections { None } else { system.share(&sessions[client % connections]) };
            let session = match shared {
                Some(session) => session,
                None => system.connect().await.map_err(broken)?,
            };
            sessions.push(session);
        }
        let from = Instant::now() + self.options.warmup;
        let until = from + self.options.duration;
        // New ids for each measurement: an operation with a known id would not be executed again.
        let mut rng = Rng::new(id::random()? as u64);
        let mut clients = Vec::new();
        for mut session in sessions {
            let (system, latencies, mut rng) = (system.clone(), latencies.clone(), rng.fork());
            let (work, accounts) = (self.work, self.options.accounts);
            clients.push(tokio::task::spawn_local(async move {
                while Instant::now() < until {
                    let job = Job::draw(work, accounts, &mut rng);
                    let begun = Instant::now();
                    system.carry_out(&mut session, job).await?;
                    let now = Instant::now();
                    if (from..until).contains(&now) {
                        latencies.borrow_mut().saturating_record((now - begun).as_micros() as u64);
                    }
                }
                Ok(())
            }));
        }
        for client in clients {
            client.await.map_err(|error| error.to_string()).flatten().map_err(broken)?;
        }
        let latencies = latencies.borrow();
        let figures = Figures {
            per_s: latencies.len() as f64 / self.options.duration.as_secs_f64(),
            p50_us: latencies.value_at_quantile(0.5),
            p99_us: latencies.value_at_quantile(0.99),
        };
        table.entry((self.work, self.clients, name.clone())).or_default().push(figures);
        Ok(())
    }
}

/// The median of each result.
fn median(rounds: Vec<Figures>) -> Figures {
    let middle = |of: fn(&Figures) -> f64| {
        let mut values: Vec<f64> = rounds.iter().map(of).collect();
        values.sort_by(f64::total_cmp);
        values[values.len() / 2]
    };
    Figures {
        per_s: middle(|it| it.per_s),
        p50_us: middle(|it| it.p50_us as f64) as u64,
        p99_us: middle(|it| it.p99_us as f64) as u64,
    }
}

fn print(rows: &[(Work, u64, String, Figures)]) -> std::io::Result<()> {
    let headers = ["work", "clients", "system", "per_s", "p50_ms", "p99_ms", "drachma_per_s_is", "drachma_p50_is"];
    let cells = rows.iter().map(|(work, clients, system, figures)| {
        let own = rows.iter().find(|(w, c, name, _)| (w, c) == (work, clients) && name.starts_with("drachma"));
        let (rate, latency) = match own.filter(|(_, _, name, _)| name != system) {
            Some((_, _, _, own)) => (
                Cell::Text(format!("{:.2} times", own.per_s / figures.per_s)),
                Cell::Text(format!("{:.2} times", own.p50_us as f64 / figures.p50_us as f64)),
            ),
            None => (Cell::None, Cell::None),
        };
        vec![
            Cell::Text(format!("{work:?}").to_lowercase()),
            Cell::number(clients),
            Cell::text(system),
            Cell::Number(format!("{:.0}", figures.per_s)),
            Cell::Number(format!("{:.2}", figures.p50_us as f64 / 1e3)),
            Cell::Number(format!("{:.2}", figures.p99_us as f64 / 1e3)),
            rate,
            latency,
        ]
    });
    output::line(output::table(&headers, &cells.collect::<Vec<_>>()).trim_end())
}
