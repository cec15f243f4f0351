//! `drachma-bench report` and `search`: the questions of finance and support, over HTTP and on a large history.

use std::cell::RefCell;
use std::path::PathBuf;
use std::rc::Rc;
use std::time::{Duration, Instant};

use clap::{Args, value_parser};
use drachma::exit::{Failure, Outcome};
use drachma::output::line;
use drachma_bench::http::{Connection, LEDGER, LEDGER_NUMBER, Site, account, amount, transfers};
use drachma_client::books::Books;
use drachma_formats::{date, units};
use drachma_protocol::ids::NodeId;
use drachma_protocol::rng::Rng;
use serde_json::{Value, json};
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::payer::{Draw, Home, NAMED_BATCH, Payer, Work, pair};
use super::payments;
use super::transfers::{self, HEADER, Load, Shared, preload, verdict};
use crate::cluster::{BALANCE, Cluster};

const EXIT: &str =
    "Exit status: 0 done; 1 a request failed, an answer was wrong, or the audit found an error; 2 wrong options.";
const PAYMENT: Work = Work::Named(Home::Payer);
/// How often a question is timed; the result is the median.
const ROUNDS: usize = 3;
/// The number of accounts between which `search` pays.
const ACCOUNTS: u64 = 10_000;
/// The number of payments whose events `search` reads.
const NOTIFICATIONS: usize = 279;

/// The options of `drachma-bench report`.
#[derive(Args, Clone, Debug)]
#[command(after_help = EXIT)]
pub(crate) struct ReportOptions {
    /// Number of groups, each with one voter
    #[arg(long, default_value_t = 3, value_name = "COUNT", value_parser = value_parser!(u16).range(1..=64))]
    groups: u16,
    /// Number of named accounts
    #[arg(long, default_value_t = 1_000_000, value_name = "COUNT", value_parser = value_parser!(u64).range(2..))]
    accounts: u64,
    /// Number of transfers between them; the period of the reports has the last tenth
    #[arg(long, default_value_t = 20_000_000, value_name = "COUNT", value_parser = value_parser!(u64).range(10..))]
    transfers: u64,
    /// Clients, which send single named payments
    #[arg(long, default_value_t = 4, value_name = "COUNT")]
    clients: u64,
    /// How long to time their payments in each of three rounds, without reports and with them
    #[arg(long, default_value = "5s", value_name = "DURATION", value_parser = units::parse)]
    duration: Duration,
    /// Directory for the nodes' data [default: a temporary one]
    #[arg(long, value_name = "DIR")]
    data: Option<PathBuf>,
}

/// The options of `drachma-bench search`.
#[derive(Args, Clone, Debug)]
#[command(after_help = EXIT)]
pub(crate) struct SearchOptions {
    /// Number of named payments
    #[arg(long, default_value_t = 10_000_000, value_name = "COUNT")]
    payments: u64,
    /// Directory for the node's data [default: a temporary one]
    #[arg(long, value_name = "DIR")]
    data: Option<PathBuf>,
}

async fn get(connection: &mut Connection, path: &str) -> Result<Value, Failure> {
    serde_json::from_str(&connection.succeed("GET", path, None, "").await?).map_err(Failure::failed)
}

fn require(is_right: bool, path: &str, answer: &Value) -> Result<(), Failure> {
    if is_right { Ok(()) } else { Err(Failure::failed(format!("GET {path} has a wrong answer: {answer}"))) }
}

/// Prints the first and the median duration of a request, in milliseconds. Returns its last answer.
async fn time(connection: &mut Connection, name: &str, path: &str) -> Result<Value, Failure> {
    let (mut times, mut answer) = (Vec::new(), Value::Null);
    for _ in 0..=ROUNDS {
        let begun = Instant::now();
        answer = get(connection, path).await?;
        times.push(begun.elapsed().as_secs_f64() * 1e3);
    }
    times[1..].sort_by(f64::total_cmp);
    line(format!("{name:<48}{:>10.1}{:>10.1}", times[0], times[1 + ROUNDS / 2]))?;
    Ok(answer)
}

fn print_header() -> Result<(), Failure> {
    Ok(line(format!("{:<48}{:>10}{:>10}", "one request", "first ms", "then ms"))?)
}

/// `drachma-bench report`.
pub(crate) async fn report(options: &ReportOptions) -> Outcome {
    let ReportOptions { groups, accounts, transfers: count, .. } = *options;
    // Raw accounts in another ledger would add to the cost of each report.
    let (mut cluster, site) = Cluster::with_http(groups.into(), 1, 0, options.data.clone()).await?;
    site.open_accounts(accounts, BALANCE).await?;
    let (ids, mut rng) = (Vec::from_iter((0..accounts).map(|index| PAYMENT.account(index))), Rng::new(1));
    let partners = move || pair(&mut rng, accounts).map(|index| ids[index as usize]);
    let load = Rc::new(RefCell::new(Load::of([partners]).in_ledger(LEDGER_NUMBER)));
    let client = cluster.connect().await?;
    preload(&client, count - count / 10, &load).await;
    let since = pause().await;
    preload(&client, count, &load).await;
    let until = pause().await;

    let (mut connection, ledger) = (site.connect(0).await?, format!("/v1/ledgers/{LEDGER}"));
    let chart = json!({ "lines": [
        { "label": "Cash", "type": "asset", "match": "bank" },
        { "label": "Deposits", "type": "liability", "match": "customer:*" },
    ] });
    connection.succeed("PUT", &format!("{ledger}/chart"), None, &chart.to_string()).await?;
    let by_chart = format!("{ledger}/report?since={since}&until={until}");
    print_header()?;
    for (name, parameters) in [
        ("the last tenth, by chart; the first loads names", ""),
        ("by name", "&by=name&depth=1"),
        ("by code", "&by=code"),
        ("by chart and effective dates", "&dates=effective"),
        ("by chart, without balances", "&balances=false"),
    ] {
        let path = format!("{by_chart}{parameters}");
        let answer = time(&mut connection, name, &path).await?;
        // Each transfer moves one cent.
        require(answer["totals"]["all"]["debits"] == amount(count / 10), &path, &answer)?;
    }
    time(&mut connection, "the present balances, by chart", &format!("{ledger}/report")).await?;
    time(&mut connection, "a page of accounts, by name", &format!("{ledger}/accounts?order=name")).await?;

    line(format!("{:<48}{HEADER}", "payments"))?;
    let beside = Beside { options, site: &site, path: &by_chart, load: &load };
    beside.measure(&cluster, "voters").await?;
    cluster.add_nodes((groups + 1..=2 * groups).map(NodeId)).await?;
    for group in 1..=groups {
        cluster.command(&format!("member add g{group} n{} --read-only", groups + group)).await?;
    }
    cluster.wait_caught_up(&Vec::from_iter((groups + 1..=2 * groups).map(NodeId))).await?;
    beside.measure(&cluster, "read-only members").await?;
    verdict(&cluster.connect().await?, &cluster, &load).await
}

/// Returns a date after all earlier postings and before all later ones. A group's date may differ a little from this machine's.
async fn pause() -> String {
    sleep(Duration::from_millis(500)).await;
    let now = date::show(date::now());
    sleep(Duration::from_millis(500)).await;
    now
}

/// Payments beside reports.
struct Beside<'a> {
    options: &'a ReportOptions,
    site: &'a Site,
    /// That of the report.
    path: &'a str,
    load: &'a Shared,
}

impl Beside<'_> {
    /// Times payments alone and during one report after another, in turns, so that a drift of the machine hits both.
    async fn measure(&self, cluster: &Cluster, place: &str) -> Result<(), Failure> {
        let ReportOptions { accounts, clients, duration, .. } = *self.options;
        let mut connection = self.site.connect(0).await?;
        // New members load the names.
        get(&mut connection, self.path).await?;
        let (books, draw): (_, Draw) = (Books::new(cluster.connect().await?), Rc::new(move |rng| pair(rng, accounts)));
        let (mut payers, mut turns) = (JoinSet::new(), [Vec::new(), Vec::new()]);
        self.load.borrow_mut().is_over = false;
        self.load.borrow_mut().begin_period();
        for turn in 0..clients {
            let payer = Payer::new(PAYMENT, &draw, &books, (None, turn)).await?;
            payers.spawn_local(transfers::payments(payer, 0, self.load.clone()));
        }
        sleep(duration / 5).await;
        for has_reports in [false, true].repeat(ROUNDS) {
            let begun = self.load.borrow_mut().begin_period();
            while has_reports && begun.elapsed() < duration {
                get(&mut connection, self.path).await?;
            }
            sleep(duration.saturating_sub(begun.elapsed())).await;
            turns[usize::from(has_reports)].push((self.load.borrow().period(), begun.elapsed()));
        }
        self.load.borrow_mut().end();
        payers.join_all().await;
        for (name, periods) in ["alone".to_owned(), format!("during reports on {place}")].iter().zip(turns) {
            line(format!("{name:<48}{}", self.load.borrow().row_of_all(&periods, 0)))?;
        }
        Ok(())
    }
}

/// `drachma-bench search`.
pub(crate) async fn search(options: &SearchOptions) -> Outcome {
    let (cluster, site) = Cluster::with_http(1, 1, ACCOUNTS, options.data.clone()).await?;
    let client = cluster.connect().await?;
    // The large transactions that have opened the accounts are no typical payments.
    let since = pause().await;
    let oldest = format!(r#"{{{},"metadata":{{"merchant":"Aurora"}}}}"#, transfers(0, 1, 1));
    site.connect(0).await?.succeed("POST", "/v1/transactions", Some("oldest"), &oldest).await?;
    let mut batches = 0..options.payments.div_ceil(NAMED_BATCH);
    payments::run((Work::NamedBatch, 3), (&client, &site), move || batches.next().is_some()).await?;

    let mut connection = site.connect(0).await?;
    print_header()?;
    for (name, text, found) in [
        ("the oldest payment, by its name", "oldest", json!("oldest")),
        ("by its metadata", "aurora", json!("oldest")),
        ("a text that no payment has", "missing", Value::Null),
    ] {
        let path = format!("/v1/transactions?text={text}");
        let answer = time(&mut connection, name, &path).await?;
        require(answer["data"][0]["id"] == found && answer["next"].is_null(), &path, &answer)?;
    }
    for (name, filter) in [
        ("a page of the newest payments", String::new()),
        ("a page of an account's payments", format!("&account={}", account(7))),
        ("a page of a scan for an amount that none has", format!("&amount=0.02&since={since}")),
    ] {
        time(&mut connection, name, &format!("/v1/transactions?ledger={LEDGER}{filter}")).await?;
    }

    let now = get(&mut connection, "/v1/events?from=now").await?;
    for number in 0..NOTIFICATIONS as u64 {
        connection.pay(&format!("notified-{number}"), number, number + 1, 1).await?;
    }
    let path = format!("/v1/events?from={}&balances=customer:*", now["cursor"].as_str().unwrap_or_default());
    let answer = time(&mut connection, &format!("{NOTIFICATIONS} events, with balances"), &path).await?;
    require(answer["data"].as_array().map(Vec::len) == Some(NOTIFICATIONS), &path, &answer)?;
    payments::audit(&client, &cluster).await
}
