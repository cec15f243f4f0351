//! `drachma reshard plan`: samples transactions, and writes a plan file. `drachma reshard` only shows the plan.

use std::io::Write;
use std::path::{Path, PathBuf};

use clap::Args;
use drachma_actors::placer::plan::reshard::{ReshardProposal, SAMPLE_LIMIT, TrafficSample, for_workload, from_history};
use drachma_admin::reshard;
use drachma_client::books::LedgerName;
use drachma_formats::plan_file::{self, PlanFile};
use drachma_formats::run_file::{Mapping, PaymentOptions, Scenario};
use drachma_formats::{date, text_file};
use drachma_protocol::ids::{AccountId, ShardId};
use drachma_protocol::placement::plan::PLAN_LIMIT;
use drachma_protocol::rng::Rng;
use drachma_protocol::time::Date;
use serde::Serialize;

use crate::cli::Context;
use crate::cli::exit::{Exit, Failure, Outcome};
use crate::cli::names::{AccountRow, print_accounts};
use crate::cli::output::{self, Cell, Format};
use crate::cli::rights::require_operator;
use crate::cli::watch::StatusLine;
use crate::import::files::TransactionFiles;

/// From this load of the busiest group on, relative to the mean, the user is warned.
const IMBALANCE_WARNING: f64 = 1.25;
/// The period of the history that is planned for by default.
const RECENT: &str = "1h";
/// Maximum number of moves in the table of a preview. JSON has all of them.
const MOVES_SHOWN: usize = 20;

/// The arguments of `drachma reshard plan`.
#[derive(Args, Clone, Debug)]
pub(crate) struct PlanArgs {
    /// The file to write; an earlier plan is replaced
    #[arg(value_parser = crate::cli::files::local())]
    pub plan: PathBuf,
    /// Plan for the transactions posted since this date: 1h (ago), yesterday, 2026-11-01T10:00:00Z
    #[arg(long, value_name = "DATE", default_value = RECENT, value_parser = date::parse)]
    pub since: u64,
    /// Plan for the transactions in this file instead, as `drachma run` or `drachma txn run` reads it; may be repeated
    #[arg(long, value_name = "FILE", conflicts_with = "since")]
    pub from: Vec<PathBuf>,
    /// The ledger of those files
    #[arg(long, requires = "from")]
    pub ledger: Option<LedgerName>,
    /// Which column of those files is which, as for `drachma txn run`
    #[arg(long, value_name = "FIELD=HEADER", requires = "from")]
    pub column: Vec<Mapping>,
    /// Move at most this many accounts
    #[arg(long, value_name = "COUNT", value_parser = clap::value_parser!(u64).range(1..=PLAN_LIMIT as u64))]
    pub moves: Option<u64>,
}

#[derive(Serialize)]
struct Summary<'a> {
    plan: &'a str,
    moves: usize,
    sampled: usize,
    judged: usize,
    across_now: f64,
    across_after: f64,
    busiest: f64,
}

enum Traffic {
    Since(Date),
    Exactly(TrafficSample),
}

/// Returns the number of sampled transactions, and the plan for them.
async fn propose(context: &Context, traffic: Traffic, limit: usize) -> Result<(usize, ReshardProposal), Failure> {
    let admin = &context.admin();
    let planner = if matches!(traffic, Traffic::Since(_)) { from_history } else { for_workload };
    let mut planned = None;
    let exit = StatusLine::new(1).run(async |status_line| {
        let present = reshard::current_placement(admin).await?;
        let sample = match traffic {
            Traffic::Since(date) => {
                reshard::sample(admin, date, |count| status_line.status(format!("read {count} transactions"))).await?
            }
            Traffic::Exactly(sample) => sample,
        };
        let sampled = sample.len();
        status_line.status(format!("planning for {sampled} transactions"));
        // On its own thread, so that Ctrl-C works.
        let proposal = tokio::task::spawn_blocking(move || planner(&sample, &present, limit)).await;
        planned = Some((sampled, proposal.expect("the planner takes any sample")));
        Ok(())
    });
    let exit = exit.await?;
    planned.ok_or_else(|| Failure::silent(exit))
}

/// Shows the plan for the recent transactions.
pub(super) async fn preview_history(context: &Context) -> Outcome {
    let since = Date(date::parse(RECENT).map_err(Failure::usage)?);
    let (sampled, proposal) = propose(context, Traffic::Since(since), PLAN_LIMIT).await?;
    let effect = match sampled {
        0 => format!("No transactions in the last {RECENT}; `reshard plan plan.txt --since 7d` looks further back"),
        _ => describe(&proposal, true),
    };
    preview(context, &proposal, &effect, "").await
}

/// Shows the plan for all rows of a run, whose history is usually too short for a forecast.
pub(crate) async fn preview_run(context: &Context, scenario: &Scenario, options: &str) -> Outcome {
    require_operator(context).await?;
    let traffic = Traffic::Exactly(sample_scenario(scenario));
    let (_, proposal) = propose(context, traffic, PLAN_LIMIT).await?;
    preview(context, &proposal, &describe(&proposal, false), options).await
}

/// Prints the moves and their effect. With these `options`, `reshard plan` writes the same plan.
async fn preview(context: &Context, proposal: &ReshardProposal, effect: &str, options: &str) -> Outcome {
    let format = context.format;
    let limit = if format == Format::Json { usize::MAX } else { MOVES_SHOWN };
    let mut rows = Vec::new();
    for (planned, transfers) in proposal.moves.iter().take(limit) {
        let cells = vec![Cell::text(planned.from), Cell::text(planned.to), Cell::number(transfers)];
        rows.push(AccountRow { account: planned.account, cells });
    }
    let shown = rows.len();
    if shown > 0 {
        print_accounts(context, &["from", "to", "transfers"], rows).await?;
    }
    if shown < proposal.moves.len() {
        output::remark(format!("and {} more; `--output json` lists all", proposal.moves.len() - shown));
    }
    if format == Format::Table {
        output::line(format!("{effect}."))?;
    }
    if shown > 0 {
        output::remark(format!("To move them: `reshard plan plan.txt{options}`, then `reshard apply plan.txt`."));
    }
    Ok(Exit::Done)
}

pub(super) async fn plan(context: &Context, args: &PlanArgs) -> Outcome {
    require_replaceable(&args.plan)?;
    let is_history = args.from.is_empty();
    let traffic = if is_history {
        Traffic::Since(Date(args.since))
    } else {
        Traffic::Exactly(sample_files(context, args).await?)
    };
    let limit = args.moves.map_or(PLAN_LIMIT, |moves| moves as usize);
    let (sampled, proposal) = propose(context, traffic, limit).await?;
    let name = args.plan.display().to_string();
    let effect = describe(&proposal, is_history);
    // Write the file even without moves, so that an earlier plan is not applied by mistake.
    crate::cli::files::create_private(&args.plan)
        .and_then(|mut file| file.write_all(plan_file::write(&effect, &proposal.moves).as_bytes()))
        .map_err(|error| Failure::usage(format!("cannot write {name}: {error}")))?;
    report(context.format, &name, &effect, sampled, &proposal)
}

/// Keeps a slip such as `reshard plan payments.csv` from destroying the payments.
fn require_replaceable(path: &Path) -> Result<(), Failure> {
    let is_plan = || text_file::read_large(path).is_ok_and(|text| PlanFile::parse("", text).is_ok());
    if path.is_file() && !is_plan() {
        let failure = Failure::usage(format!("{} exists, and is no valid plan", path.display()));
        return Err(failure.hint("name another file, or remove it; to plan for a file of transactions, use --from"));
    }
    Ok(())
}

/// Samples files of payments if the options or the first row show a ledger's name, and otherwise scenarios.
async fn sample_files(context: &Context, args: &PlanArgs) -> Result<TrafficSample, Failure> {
    let options = PaymentOptions { ledger: args.ledger.clone(), code: None, mappings: args.column.clone() };
    let mut payments = TransactionFiles::default();
    let mut scenario = Scenario::new(1, 1);
    let mut has_names = args.ledger.is_some() || !args.column.is_empty();
    for (index, file) in args.from.iter().enumerate() {
        let name = file.display().to_string();
        let text = text_file::read_large(file)?;
        if index == 0 && !has_names {
            let mut trial = TransactionFiles::default();
            has_names = trial.add(&name, text.clone(), &options).is_ok() && matches!(trial.rows().next(), Some(Ok(_)));
        }
        if has_names {
            payments.add(&name, text, &options)?;
        } else {
            scenario.add(&name, text).map_err(Failure::usage)?;
        }
    }
    if has_names { sample_payments(context, &payments).await } else { Ok(sample_scenario(&scenario)) }
}

/// Decides at random whether to sample a row, so that about [`SAMPLE_LIMIT`] of `rows` are sampled, or all if there are
/// fewer.
fn is_drawn(rng: &mut Rng, rows: usize) -> bool {
    rng.below(rows as u64) < SAMPLE_LIMIT as u64
}

fn sample_scenario(scenario: &Scenario) -> TrafficSample {
    let mut sample = TrafficSample::default();
    let mut rng = Rng::new(0);
    for index in (0..scenario.len()).filter(|_| is_drawn(&mut rng, scenario.len())) {
        let action = scenario.row(index).action;
        if action.writes() {
            sample.push(action.accounts());
        }
    }
    sample
}

async fn sample_payments(context: &Context, files: &TransactionFiles) -> Result<TrafficSample, Failure> {
    let mut sample = TrafficSample::default();
    let mut rng = Rng::new(0);
    let layout = context.client.map().map.layout;
    let rows = files.rows().try_fold(0, |count, row| row.map(|_| count + 1))?;
    for row in files.rows() {
        let row = row?;
        if !is_drawn(&mut rng, rows) {
            continue;
        }
        let home = match &row.name {
            Some(name) => layout.home_of(name),
            // It gets a name whose hash may give any shard.
            None => AccountId::name_home(ShardId(rng.below(layout.shards() as u64) as u16)),
        };
        let mut accounts = vec![home];
        for transfer in &row.payment.transfers {
            let ledger = context.books.ledger(&transfer.ledger, Some(context.timeout)).await;
            let ledger = ledger.map_err(|error| row.position.locate(error))?;
            accounts.extend(transfer.sources().chain([&transfer.to]).map(|account| account.id(ledger.number)));
        }
        sample.push(accounts);
    }
    Ok(sample)
}

/// The effect of a plan, in a sentence.
fn describe(ReshardProposal { moves, effect }: &ReshardProposal, is_history: bool) -> String {
    let now = effect.share_now() * 100.0;
    let after = effect.share_after() * 100.0;
    let basis = format!("on {}{} transactions", effect.transactions, if is_history { " later" } else { "" });
    match effect.transactions {
        0 if is_history => "There are no transactions in that period; try an earlier --since".to_owned(),
        0 => "There are no transactions to plan for".to_owned(),
        _ if moves.is_empty() => {
            // A plan that evens out the load can make more transactions cross.
            let best = after.min(now);
            format!("Across groups: {now:.0} % now, {best:.0} % at best ({basis}). There is nothing to gain")
        }
        _ => format!("Across groups: {now:.0} % now, {after:.0} % afterwards ({basis})"),
    }
}

fn report(
    format: Format,
    plan: &str,
    sentence: &str,
    sampled: usize,
    ReshardProposal { moves, effect }: &ReshardProposal,
) -> Outcome {
    let moves = moves.len();
    let busiest = effect.busiest;
    if format == Format::Json {
        let across_now = effect.share_now();
        let across_after = if moves == 0 { across_now } else { effect.share_after() };
        output::json_line(&Summary {
            plan,
            moves,
            sampled,
            judged: effect.transactions,
            across_now,
            across_after,
            busiest,
        })?;
    } else {
        output::line(format!(
            "{sentence}. {} has {moves} {}.",
            output::printable(plan),
            if moves == 1 { "move" } else { "moves" }
        ))?;
    }
    if moves > 0 && busiest >= IMBALANCE_WARNING {
        output::remark(format!("warning: afterwards the busiest group has {busiest:.1} times the mean load"));
    }
    Ok(Exit::Done)
}

#[cfg(test)]
mod tests {
    use drachma_actors::placer::plan::reshard::ReshardEffect;

    use super::*;

    #[test]
    fn the_best_share_is_never_worse_than_the_present_one() {
        let mut proposal = ReshardProposal { moves: Vec::new(), effect: ReshardEffect::default() };
        let effect = &mut proposal.effect;
        effect.transactions = 100;
        effect.across_now = 12;
        effect.across_after = 59;
        assert!(describe(&proposal, false).contains("12 % now, 12 % at best"));
    }
}
