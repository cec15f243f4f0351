//! `drachma reshard apply` and `drachma account move`: move the accounts of a plan, and name those that stay.

use std::collections::BTreeSet;
use std::path::PathBuf;

use clap::Args;
use drachma_admin::event::{Event, EventState, Goal};
use drachma_admin::reshard::{self, Mistake, Part, Review, Stay};
use drachma_admin::shard::Stop;
use drachma_formats::literals::Word;
use drachma_formats::plan_file::{Column, PlanFile};
use drachma_formats::text_file;
use drachma_protocol::ids::{AccountId, GroupId, ShardId};
use drachma_protocol::message::moves::Skip;
use drachma_protocol::message::operator::AccountMoveStatus;
use drachma_protocol::placement::event::SkipCause;
use drachma_protocol::placement::plan::reshard::PlannedMove;

use crate::commands::Context;
use crate::commands::shard::{self, MoveOptions};
use crate::exit::{Exit, Failure, Outcome};
use crate::named::LedgerArg;
use crate::output::{self, Cell, Format};

/// Maximum number of accounts that stay in a table. JSON has all of them.
const STAYS_SHOWN: usize = 20;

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
    #[arg(required = true, value_name = "ACCOUNT", value_delimiter = ',')]
    pub accounts: Vec<Word>,
    /// The target group
    pub group: GroupId,
    /// The shard of that group that takes them [default: their original shard if it is there, or the one with the fewest moved accounts]
    #[arg(long, value_name = "SHARD")]
    pub host: Option<ShardId>,
    /// Their ledger
    #[command(flatten)]
    pub ledger: LedgerArg,
    /// How to move them
    #[command(flatten)]
    pub options: MoveOptions,
}

pub(super) async fn apply(context: &Context, ApplyArgs { plan, options }: &ApplyArgs) -> Outcome {
    let mut file = PlanFile::parse(&plan.display().to_string(), text_file::read_large(plan)?)?;
    if file.lacks_groups() {
        file.fill_groups(&reshard::present(&context.admin()).await?)?;
    }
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
    let name = plan.file_name().unwrap_or_default().to_string_lossy();
    execute(context, &name, file.moves(), options).await
}

/// `drachma account move`: a plan that takes the accounts from where they are.
///
/// # Errors
/// See [`reshard`](super::reshard).
pub async fn move_accounts(context: &Context, args: &MoveArgs) -> Outcome {
    let mut accounts = BTreeSet::new();
    for account in &args.accounts {
        accounts.insert(context.account_id(&args.ledger, account).await?);
    }
    let (present, to, host) = (reshard::present(&context.admin()).await?, args.group, args.host);
    let line = |account: &AccountId| PlannedMove {
        account: *account,
        from: present.group_of(*account).unwrap_or(to),
        to,
        host,
    };
    let plan: Vec<PlannedMove> = accounts.iter().map(line).collect();
    reshard::check(&context.client.map(), &plan).map_err(Failure::usage)?;
    let more = if plan.len() > 1 { format!(" and {} more", plan.len() - 1) } else { String::new() };
    execute(context, &format!("account {}{more} to {to}", plan[0].account), &plan, &args.options).await
}

async fn execute(context: &Context, name: &str, plan: &[PlannedMove], options: &MoveOptions) -> Outcome {
    let admin = &context.admin();
    let mut review = Review::take(admin, plan).await?;
    let in_place = review.arrived;
    if options.dry_run {
        report(context.format, ("would_move", review.movable()), in_place, &review.stays)?;
        return Ok(Exit::Done);
    }
    while let Some(request) = review.event(name, plan) {
        let (id, arrived, mut last) = (request.id, review.arrived, None);
        let keep = |event: &Event| {
            last = Some(event.clone());
            Ok(())
        };
        let outcome = shard::run(context, request, options, keep).await;
        let Some(event) = last else { return outcome };
        if !event.state.has_ended() {
            if matches!(outcome, Ok(Exit::Done)) {
                report_start(context.format, &event, in_place, &review)?;
            }
            return outcome;
        }
        review = match Review::take(admin, plan).await {
            Ok(review) => review,
            // If a group is down now, the event's own error says more.
            Err(error) => return outcome.and(Err(error.into())),
        };
        // A large plan takes several events, and an event may have skipped what can move by now.
        let is_called_off =
            event.steps.iter().filter_map(|it| it.stage.skip()).any(|it| it.cause == SkipCause::Cancelled);
        let has_chance = review.arrived > arrived || event.request.id != id;
        if event.state == EventState::Cancelled || is_called_off || !has_chance {
            review.give_up(&event);
        }
    }
    report(context.format, ("moved", review.arrived.saturating_sub(in_place)), in_place, &review.stays)?;
    if review.stays.iter().any(|(_, stay)| *stay == Stay::Skipped(Skip::Moving)) {
        output::remark(
            "hint: repeat the command when the other moves have ended. `drachma reshard cancel` ends all moves of \
             accounts, also those that --direct or a lost placement group has left behind",
        );
    }
    Ok(if review.stays.is_empty() { Exit::Done } else { Exit::Failed })
}

fn report_start(format: Format, event: &Event, in_place: usize, review: &Review) -> std::io::Result<()> {
    let size = |goal: &Goal| if let Goal::Accounts(goal) = goal { goal.accounts.len() } else { 0 };
    let count = event.request.goals.iter().map(size).sum::<usize>().min(review.movable());
    if count < review.movable() {
        output::remark("The plan is too large for one event; repeat the command when this one has ended");
    }
    report(format, ("moving", count), in_place, &review.stays)
}

/// Prints the accounts that stay, and a summary with the `count` of those that `verb` describes.
fn report(
    format: Format,
    (verb, count): (&str, usize),
    in_place: usize,
    stays: &[(PlannedMove, Stay)],
) -> std::io::Result<()> {
    let is_json = format == Format::Json;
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
            &[[count, in_place, stays.len()].map(Cell::number).into()],
        );
    }
    if rows.len() < stays.len() {
        output::remark(format!("and {} more; `--output json` lists all", stays.len() - rows.len()));
    }
    let mut parts =
        vec![format!("{count} {} {}", if count == 1 { "account" } else { "accounts" }, verb.replace('_', " "))];
    parts.extend((in_place > 0).then(|| format!("{in_place} already in place")));
    parts.extend((!stays.is_empty()).then(|| format!("{} skipped", stays.len())));
    output::line(parts.join(", "))
}

/// `drachma reshard pause` and `cancel`.
pub(super) async fn stop(context: &Context, how: Stop) -> Outcome {
    let (result, mut rows) = (if how == Stop::Pause { "paused" } else { "cancelled" }, Vec::new());
    let (admin, mut events) = (&context.admin(), Vec::new());
    let waiting = reshard::stop_waiting(admin, how, |number| events.push(number)).await;
    for number in &events {
        output::remark(format!("Event {number} is {result}"));
    }
    let stopped = |from, it: &AccountMoveStatus| {
        rows.push(vec![
            Cell::text(from),
            Cell::text(it.progress.target),
            Cell::number(it.accounts),
            Cell::text(result),
        ]);
    };
    let outcome = reshard::stop(admin, how, stopped).await.and(waiting);
    if !rows.is_empty() {
        output::print(context.format, &["from", "to", "accounts", "result"], &rows)?;
    } else if outcome.is_ok() && events.is_empty() {
        output::remark("No account is moving");
    }
    outcome?;
    Ok(Exit::Done)
}
