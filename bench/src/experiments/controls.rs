//! `drachma-bench controls`: freezes of a busy account and closings of periods, over HTTP and beside payments.

use std::cell::RefCell;
use std::path::PathBuf;
use std::rc::Rc;
use std::time::{Duration, Instant};

use clap::{Args, value_parser};
use drachma::exit::{Failure, Outcome};
use drachma::output::line;
use drachma_bench::http::{Connection, LEDGER, account};
use drachma_client::books::Books;
use drachma_formats::{date, units};
use serde_json::json;
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::payer::{Draw, Home, Payer, Work, pair};
use super::transfers::{self, HEADER, Load, row, verdict};
use crate::cluster::Cluster;
use crate::stats::histogram;

const ACCOUNTS: u64 = 10_000;
/// The index of the account that receives half of all payments. It pays none, so a freeze of its debits rejects none.
const BUSY: u64 = ACCOUNTS - 1;
/// The pause after each freeze, unfreeze and closing, in which payments are in doubt again.
const PAUSE: Duration = Duration::from_millis(100);
/// How long before the present a closed period ends, in microseconds. A group's date may differ a little from this machine's.
const MARGIN: u64 = 500_000;

/// The options of `drachma-bench controls`.
#[derive(Args, Clone, Debug)]
#[command(after_help = "Exit status: 0 done; 1 a request failed, or the audit found an error; 2 wrong options.")]
pub(crate) struct ControlsOptions {
    /// Groups in the cluster
    #[arg(long, default_value_t = 8, value_name = "COUNT", value_parser = value_parser!(u64).range(1..=64))]
    groups: u64,
    /// Replicas in each group
    #[arg(long, default_value_t = 3, value_name = "COUNT")]
    replicas: u64,
    /// Clients, which send single named payments; half of them go to one account
    #[arg(long, default_value_t = 16, value_name = "COUNT")]
    clients: u64,
    /// How long to time payments alone, during freezes, and during closings
    #[arg(long, default_value = "15s", value_name = "DURATION", value_parser = units::parse)]
    duration: Duration,
    /// Directory for the nodes' data [default: a temporary one]
    #[arg(long, value_name = "DIR")]
    data: Option<PathBuf>,
}

/// What is timed beside the payments.
#[derive(Clone, Copy)]
enum Control {
    Freeze,
    Closing,
}

impl Control {
    /// Sends it once; returns how long its answer took.
    async fn time(self, connection: &mut Connection, round: u64) -> Result<Duration, Failure> {
        let begun = Instant::now();
        match self {
            Control::Freeze => {
                set_frozen(connection, round, "debits").await?;
                let took = begun.elapsed();
                sleep(PAUSE).await;
                set_frozen(connection, round, "no").await?;
                Ok(took)
            }
            // The ledger has no chart, so there are no totals to compute.
            Control::Closing => {
                let body = json!({ "before": date::show(date::now() - MARGIN) }).to_string();
                connection.succeed("POST", &format!("/v1/ledgers/{LEDGER}/close-period"), None, &body).await?;
                Ok(begun.elapsed())
            }
        }
    }
}

async fn set_frozen(connection: &mut Connection, round: u64, frozen: &str) -> Result<(), Failure> {
    let body = json!({ "update": [{ "ledger": LEDGER, "name": account(BUSY), "frozen": frozen }] }).to_string();
    connection.succeed("POST", "/v1/transactions", Some(&format!("case-{round}:{frozen}")), &body).await?;
    Ok(())
}

/// `drachma-bench controls`.
pub(crate) async fn measure(options: &ControlsOptions) -> Outcome {
    let ControlsOptions { groups, replicas, clients, duration, .. } = *options;
    let (cluster, site) = Cluster::with_http(groups, replicas, ACCOUNTS, options.data.clone()).await?;
    let draw: Draw = Rc::new(|rng| {
        let [from, to] = pair(rng, BUSY);
        [from, if rng.chance(50) { BUSY } else { to }]
    });
    let (books, load) = (Books::new(cluster.connect().await?), Rc::new(RefCell::new(Load::new([1..=ACCOUNTS]))));
    let mut payers = JoinSet::new();
    for turn in 0..clients {
        let payer = Payer::new(Work::Named(Home::Payer), &draw, &books, (None, turn)).await?;
        payers.spawn_local(transfers::payments(payer, 0, load.clone()));
    }
    sleep(duration / 5).await;

    load.borrow_mut().begin_period();
    sleep(duration).await;
    // Only now, because a node closes a connection that sends no request.
    let (mut connection, mut timed) = (site.connect(0).await?, Vec::new());
    for (name, control) in [("freezes", Control::Freeze), ("closings", Control::Closing)] {
        let (begun, mut times) = (load.borrow_mut().begin_period(), histogram());
        while times.is_empty() || begun.elapsed() < duration {
            let took = control.time(&mut connection, times.len()).await?;
            times.saturating_record(took.as_micros() as u64);
            sleep(PAUSE).await;
        }
        timed.push((name, times, begun.elapsed()));
    }
    load.borrow_mut().end();
    payers.join_all().await;

    line(format!("{:<28}{HEADER}", "requests"))?;
    line(format!("{:<28}{}", "payments alone", load.borrow().row(0, 0, duration)))?;
    for (period, (name, times, length)) in (1..).zip(timed) {
        line(format!("{:<28}{}", format!("payments during {name}"), load.borrow().row(period, 0, length)))?;
        line(format!("{name:<28}{}", row(&times, length)))?;
    }
    verdict(&cluster.connect().await?, &cluster, &load).await
}
