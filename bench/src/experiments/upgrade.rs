//! `drachma-bench upgrade`: replaces the build of nine nodes under load, with an operator's commands, and checks what
//! clients notice.

use std::cell::RefCell;
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::time::Duration;

use clap::Args;
use drachma::cli::exit::{Exit, Failure, Outcome};
use drachma::cli::output::{line, remark};
use drachma::local::LocalOptions;
use drachma_client::books::Books;
use drachma_formats::units;
use drachma_protocol::placement::map::ShardMap;
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::payer::{AccountSampler, Home, Payer, PaymentKind, pair};
use super::transfers::{self, Load};
use crate::cluster::{Cluster, output};

/// The number of raw accounts, and of named ones.
const ACCOUNTS: u64 = 10_000;
/// How long the load runs undisturbed before the first step, and at the end of each.
const SETTLE_TIME: Duration = Duration::from_secs(2);
/// The kinds of clients, and whether their accounts are in the same group; `None` for any two accounts.
const KINDS: [(&str, PaymentKind, Option<bool>); 3] = [
    ("within a group", PaymentKind::Raw, Some(true)),
    ("across groups", PaymentKind::Raw, Some(false)),
    ("named", PaymentKind::Named(Home::Hash), None),
];

/// The options of `drachma-bench upgrade`.
#[derive(Args, Clone, Debug)]
#[command(
    after_help = "Exit status: 0 done; 1 a request or a command failed, a write waited too long, or the audit found an error; 2 \
                  wrong options."
)]
pub(crate) struct UpgradeOptions {
    /// The program that the nodes begin with
    old: PathBuf,
    /// A program that knows a higher format version
    new: PathBuf,
    /// The new program has no newer format version, so going back must also work after `cluster upgrade finish`
    #[arg(long)]
    same_format: bool,
    /// Clients for each kind of payment: within a group, across groups, and named
    #[arg(long, default_value_t = 8, value_name = "COUNT", value_parser = clap::value_parser!(u64).range(1..=10_000))]
    clients: u64,
    /// The longest time that a write may wait
    #[arg(long, default_value = "250ms", value_name = "DURATION", value_parser = units::parse)]
    limit: Duration,
    /// Directory for the nodes' data [default: a temporary one]
    #[arg(long, value_name = "DIR")]
    data: Option<PathBuf>,
}

#[derive(Clone, Copy, Debug)]
enum UpgradeStep {
    Nothing,
    Upgrade,
    Downgrade,
    Finish,
    /// A downgrade after the upgrade is finalized. It must fail, which shows that the format version has changed. It
    /// leaves n1 down.
    DowngradeTooLate,
}

/// The steps, with their labels. The caller says whether the format version changes: if that were taken from the
/// programs, a build that wrongly lacks its new format would pass.
fn steps(same_format: bool) -> [(&'static str, UpgradeStep); 7] {
    [
        ("nothing", UpgradeStep::Nothing),
        ("upgrade", UpgradeStep::Upgrade),
        ("go back", UpgradeStep::Downgrade),
        ("upgrade again", UpgradeStep::Upgrade),
        ("finish", UpgradeStep::Finish),
        if same_format {
            ("go back again", UpgradeStep::Downgrade)
        } else {
            ("go back too late", UpgradeStep::DowngradeTooLate)
        },
        ("restart", UpgradeStep::Upgrade),
    ]
}

pub(crate) async fn measure(options: &UpgradeOptions) -> Outcome {
    // The nodes are detached, so only dropping their cluster ends them.
    tokio::select! {
        outcome = run(options) => outcome,
        _ = tokio::signal::ctrl_c() => Ok(Exit::Interrupted),
    }
}

async fn run(options: &UpgradeOptions) -> Outcome {
    let old = std::path::absolute(&options.old)?;
    let new = std::path::absolute(&options.new)?;
    let processes = LocalOptions { executable: Some(old.clone()), free_ports: true, owned: false };
    let (mut cluster, _) = Cluster::with_http_as(processes, 3, 3, ACCOUNTS, options.data.clone()).await?;
    let client = cluster.connect().await?;
    let load = Rc::new(RefCell::new(Load::new(KINDS.map(|_| 1..=ACCOUNTS))));
    let books = Books::new(client.clone());
    let mut clients = JoinSet::new();
    for (set, (_, payment_kind, is_local)) in KINDS.into_iter().enumerate() {
        let draw = draw(client.map().map, payment_kind, is_local);
        for _ in 0..options.clients {
            let payer = Payer::new(payment_kind, &draw, &books, None, 0)?;
            clients.spawn_local(transfers::payments(payer, set, load.clone()));
        }
    }
    sleep(SETTLE_TIME).await;
    let steps = steps(options.same_format);
    let mut starts = Vec::new();
    for (name, step) in steps {
        remark(format!("step: {name}"));
        starts.push(load.borrow_mut().begin_period());
        execute(step, &mut cluster, &old, &new).await?;
        sleep(SETTLE_TIME).await;
    }
    starts.push(load.borrow_mut().begin_period());
    load.borrow_mut().end();
    clients.join_all().await;

    line(format!("{:<18}{:>8}  {:<16}{}", "step", "takes s", "payments", transfers::HEADER))?;
    for (period, (name, _)) in steps.iter().enumerate() {
        let length = starts[period + 1] - starts[period];
        for (set, (kind, ..)) in KINDS.iter().enumerate() {
            let row = load.borrow().row(period, set, length);
            line(format!("{name:<18}{:>8.1}  {kind:<16}{row}", length.as_secs_f64()))?;
        }
    }
    let longest = load.borrow().longest();
    let limit = units::show(options.limit);
    line(format!("longest wait: {:.1} ms (limit: {limit})", longest.as_secs_f64() * 1e3))?;
    let exit = transfers::verdict(&client, &cluster, &load).await?;
    if longest > options.limit {
        return Err(Failure::failed(format!("a write has waited longer than {limit}")));
    }
    Ok(exit)
}

/// Draws two accounts that are in the same group, or in different ones, or anywhere.
fn draw(map: ShardMap, payment_kind: PaymentKind, is_local: Option<bool>) -> AccountSampler {
    Rc::new(move |rng| {
        loop {
            let drawn = pair(rng, ACCOUNTS);
            let [from, to] = drawn.map(|index| map.owner_of(payment_kind.account(index)));
            if is_local.is_none_or(|is_local| is_local == (from == to)) {
                return drawn;
            }
        }
    })
}

/// Runs the command of a step. The old program runs the restarts, so it must also understand the new nodes.
async fn execute(step: UpgradeStep, cluster: &mut Cluster, old: &Path, new: &Path) -> Result<(), Failure> {
    const RESTART: &str = "cluster rolling-restart --wait 30s --binary";
    let child = match step {
        UpgradeStep::Nothing => return Ok(()),
        UpgradeStep::Upgrade => cluster.spawn_as(old, RESTART, &[new])?,
        UpgradeStep::Downgrade | UpgradeStep::DowngradeTooLate => cluster.spawn_as(old, RESTART, &[old])?,
        UpgradeStep::Finish => cluster.spawn_as(new, "cluster upgrade finish", &[])?,
    };
    match (
        step,
        output(if matches!(step, UpgradeStep::Finish) { "cluster upgrade finish" } else { RESTART }, child).await,
    ) {
        (UpgradeStep::DowngradeTooLate, Ok(_)) => {
            Err(Failure::failed("the old program still serves after `cluster upgrade finish`"))
        }
        (UpgradeStep::DowngradeTooLate, Err(failure)) if failure.message.contains("error: n1 is not back") => Ok(()),
        (_, result) => result.map(drop),
    }
}
