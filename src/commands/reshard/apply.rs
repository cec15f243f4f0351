//! `drachma reshard apply` and `drachma account move`: move the accounts of a plan, and name those that stay.

use std::collections::BTreeSet;
use std::path::PathBuf;

use clap::Args;
use drachma_admin::Error;
use drachma_admin::reshard::{self, Execution, Mistake, Part, Stay};
use drachma_admin::shard::Stop;
use drachma_formats::literals::read;
use drachma_formats::plan_file::{Column, PlanFile};
use drachma_formats::text_file;
use drachma_protocol::ids::{AccountId, GroupId, ShardId};
use drachma_protocol::message::moves::OrderResult;
use drachma_protocol::message::operator::AccountMoveStatus;
use drachma_protocol::placement::plan::reshard::PlannedMove;
use drachma_protocol::txn::account_orders::{AccountsGoal, Stage, Step};

use crate::commands::Context;
use crate::commands::shard::{self, MoveOptions};
use crate::commands::watch::{self, Watch};
use crate::exit::{Exit, Failure, Outcome};
use crate::output::{self, Cell, Format};

/// Maximum number of accounts that stay in a table. JSON has all of them.
const STAYS_SHOWN: usize = 20;
/// Maximum number of moves in the status line.
const STEPS_SHOWN: usize = 3;

/// The arguments of `drachma reshard apply`.
#[derive(Args, Clone, Debug)]
pub struct ApplyArgs {
    /// A file with lines such as `1997 g1 g2`: an account, its present group, its new group, and optionally a shard there
    pub plan: PathBuf,
    /// How to move the accounts
    #[command(flatten)]
    pub options: MoveOptions,
}

/// The arguments of `drachma account move`.
#[derive(Args, Clone, Debug)]
pub struct MoveArgs {
    /// The accounts
    #[arg(required = true, value_name = "ID", value_delimiter = ',', value_parser = read::<AccountId>)]
    pub accounts: Vec<AccountId>,
    /// The target group
    pub group: GroupId,
    /// The shard of that group that takes them [default: their birth shard if it is there, or the one with the fewest guests]
    #[arg(long, value_name = "SHARD")]
    pub host: Option<ShardId>,
    /// How to move them
    #[command(flatten)]
    pub options: MoveOptions,
}

pub(super) async fn apply(context: &Context, ApplyArgs { plan, options }: &ApplyArgs) -> Outcome {
    let file = PlanFile::parse(&plan.display().to_string(), text_file::read_large(plan)?)?;
    let map = context.client.cluster_map(context.timeout).await.map(|_| context.client.map())?;
    reshard::check(&map, file.moves()).map_err(|Mistake { index, part, message }| {
        let column = match part {
            Part::Account => Column::Account,
            Part::From => Column::From,
            Part::To => Column::To,
            Part::Host => Column::Host,
        };
        file.error(index, column, message)
    })?;
    execute(context, file.moves(), options).await
}

/// `drachma account move`: a plan that takes the accounts from where they are.
///
/// # Errors
/// See [`reshard`](super::reshard).
pub async fn move_accounts(context: &Context, args: &MoveArgs) -> Outcome {
    let (present, to, host) = (reshard::present(&context.admin()).await?, args.group, args.host);
    let line = |account: &AccountId| PlannedMove {
        account: *account,
        from: present.group_of(*account).unwrap_or(to),
        to,
        host,
    };
    let plan: Vec<PlannedMove> = BTreeSet::from_iter(&args.accounts).into_iter().map(line).collect();
    reshard::check(&context.client.map(), &plan).map_err(Failure::usage)?;
    execute(context, &plan, &args.options).await
}

async fn execute(context: &Context, plan: &[PlannedMove], options: &MoveOptions) -> Outcome {
    let (admin, pace) = (&context.admin(), options.pace.into());
    let mut execution = Execution::new(admin, plan).await?;
    if options.dry_run {
        report(context.format, "would_move", execution.review.movable(), &execution)?;
        return Ok(Exit::Done);
    }
    if options.detach {
        execution.start(admin, pace).await;
        return report_start(context.format, &execution);
    }
    let exit = Watch::new(1)
        .run(async |watch| execution.run(admin, pace, |now| watch.status(status_line(now, plan.len()))).await);
    if watch::conclude(exit.await)? == Exit::Interrupted {
        output::remark("Started moves continue; `drachma reshard cancel` ends them");
        return Ok(Exit::Interrupted);
    }
    report(context.format, "moved", execution.review.arrived.saturating_sub(execution.in_place), &execution)?;
    Ok(if execution.review.stays.is_empty() { Exit::Done } else { Exit::Failed })
}

/// Exit status 3 unless all moves have begun.
fn report_start(format: Format, execution: &Execution<'_>) -> Outcome {
    let size = |step: &Step| match step.goal.accounts.len() {
        0 => in_progress(execution, step).map_or(0, |it| it.accounts as usize),
        count => count,
    };
    let count = execution.steps.iter().filter(|step| matches!(step.stage, Stage::Running(_))).map(size).sum();
    report(format, "moving", count, execution)?;
    if execution.steps.iter().any(|step| !matches!(step.stage, Stage::Running(_))) {
        return Err(Failure::unavailable("not all moves have begun").hint("repeat the command without --detach"));
    }
    Ok(Exit::Done)
}

fn in_progress<'a>(execution: &'a Execution<'_>, step: &Step) -> Option<&'a AccountMoveStatus> {
    execution.sources.get(&step.goal.from)?.1.iter().find(|it| it.order == step.number)
}

fn status_line(execution: &Execution<'_>, total: usize) -> String {
    let moved = execution.steps.iter().map(|step| if let Stage::Done(count) = step.stage { count as usize } else { 0 });
    let arrived = moved.fold(execution.review.arrived, usize::saturating_add).min(total);
    let doing = |step: &Step| {
        let AccountsGoal { from, to, .. } = step.goal;
        match step.stage {
            Stage::Planned(_) | Stage::Running(_) if !execution.sources.contains_key(&from) => {
                Some(Error::NoLeader(from).to_string())
            }
            Stage::Planned(Some(OrderResult::TargetDown)) => Some(format!("{from} does not reach {to}")),
            Stage::Planned(Some(_)) => Some(format!("accounts wait for other moves out of {from}")),
            Stage::Running(_) => shard::remark(&in_progress(execution, step)?.progress),
            _ => None,
        }
    };
    let steps = execution.steps.iter().filter_map(doing).take(STEPS_SHOWN);
    [format!("{arrived} of {total} accounts in place")].into_iter().chain(steps).collect::<Vec<_>>().join("; ")
}

/// Prints the accounts that stay, and a summary with the `count` of those that `verb` describes.
fn report(
    format: Format,
    verb: &str,
    count: usize,
    Execution { in_place, review, .. }: &Execution<'_>,
) -> std::io::Result<()> {
    let (is_json, stays) = (format == Format::Json, &review.stays);
    let row = |(PlannedMove { account, from, to, .. }, stay): &(PlannedMove, Stay)| {
        vec![Cell::wide(account), Cell::text(from), Cell::text(to), Cell::text(stay.name()), Cell::text(stay)]
    };
    let rows = Vec::from_iter(stays.iter().take(if is_json { usize::MAX } else { STAYS_SHOWN }).map(row));
    if !rows.is_empty() {
        output::print(format, &["account", "from", "to", "skipped", "reason"], &rows)?;
    }
    if is_json {
        return output::print(
            format,
            &[verb, "in_place", "skipped"],
            &[[count, *in_place, stays.len()].map(Cell::number).into()],
        );
    }
    if rows.len() < stays.len() {
        output::remark(format!("and {} more; `--output json` lists all", stays.len() - rows.len()));
    }
    let mut parts =
        vec![format!("{count} {} {}", if count == 1 { "account" } else { "accounts" }, verb.replace('_', " "))];
    parts.extend((*in_place > 0).then(|| format!("{in_place} already in place")));
    parts.extend((!stays.is_empty()).then(|| format!("{} skipped", stays.len())));
    output::line(parts.join(", "))
}

/// `drachma reshard pause` and `cancel`.
pub(super) async fn stop(context: &Context, how: Stop) -> Outcome {
    let (result, mut rows) = (if how == Stop::Pause { "paused" } else { "cancelled" }, Vec::new());
    let stopped = |from, it: &AccountMoveStatus| {
        rows.push(vec![
            Cell::text(from),
            Cell::text(it.progress.target),
            Cell::number(it.accounts),
            Cell::text(result),
        ]);
    };
    let outcome = reshard::stop(&context.admin(), how, stopped).await;
    if !rows.is_empty() {
        output::print(context.format, &["from", "to", "accounts", "result"], &rows)?;
    } else if outcome.is_ok() {
        output::remark("No account is moving");
    }
    outcome?;
    Ok(Exit::Done)
}
