//! `drachma reshard apply`, `pause` and `cancel`.

use std::path::PathBuf;

use clap::Args;
use drachma_admin::reshard::{self, InvalidMove, MoveField};
use drachma_admin::shard::StopAction;
use drachma_formats::plan_file::{Column, PlanFile};
use drachma_formats::text_file;
use drachma_protocol::message::operator::AccountMoveStatus;

use crate::cli::Context;
use crate::cli::account_moves::execute;
use crate::cli::exit::{Exit, Outcome};
use crate::cli::moves::MoveOptions;
use crate::cli::output::{self, Cell};

/// The arguments of `drachma reshard apply`.
#[derive(Args, Clone, Debug)]
pub(crate) struct ApplyArgs {
    /// A file with lines such as `1997 g1 g2`: an account, its present group, its new group, and optionally a shard
    /// there
    pub plan: PathBuf,
    /// How to move the accounts
    #[command(flatten)]
    pub options: MoveOptions,
}

pub(super) async fn apply(context: &Context, ApplyArgs { plan, options }: &ApplyArgs) -> Outcome {
    let mut file = PlanFile::parse(&plan.display().to_string(), text_file::read_large(plan)?)?;
    if file.lacks_groups() {
        file.fill_groups(&reshard::current_placement(&context.admin()).await?)?;
    }
    let map = context.client.cluster_map(context.timeout).await.map(|_| context.client.map())?;
    reshard::check(&map, file.moves()).map_err(|InvalidMove { index, field, message }| {
        let column = match field {
            MoveField::Account => Column::Account,
            MoveField::From => Column::From,
            MoveField::To => Column::To,
            MoveField::Host => Column::Host,
        };
        file.error(index, column, message)
    })?;
    let name = plan.file_name().unwrap_or_default().to_string_lossy();
    execute(context, &name, file.moves(), options).await
}

/// `drachma reshard pause` and `cancel`.
pub(super) async fn stop(context: &Context, action: StopAction) -> Outcome {
    let result = if action == StopAction::Pause { "paused" } else { "cancelled" };
    let mut rows = Vec::new();
    let admin = &context.admin();
    let mut events = Vec::new();
    let waiting = reshard::stop_waiting(admin, action, |number| events.push(number)).await;
    for number in &events {
        output::remark(format!("Event {number} is {result}"));
    }
    let stopped = |from, status: &AccountMoveStatus| {
        rows.push(vec![
            Cell::text(from),
            Cell::text(status.progress.target),
            Cell::number(status.accounts),
            Cell::text(result),
        ]);
    };
    let outcome = reshard::stop(admin, action, stopped).await.and(waiting);
    if !rows.is_empty() {
        output::print(context.format, &["from", "to", "accounts", "result"], &rows)?;
    } else if outcome.is_ok() && events.is_empty() {
        output::remark("No account is moving");
    }
    outcome?;
    Ok(Exit::Done)
}
