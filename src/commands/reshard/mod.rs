//! `drachma reshard`: moves single accounts between groups.

mod apply;
mod export;
mod plan;

use std::path::PathBuf;

use clap::{Args, Subcommand};
use drachma_admin::shard::StopAction;

pub(crate) use apply::ApplyArgs;
pub(crate) use plan::PlanArgs;
pub(crate) use plan::preview_run;

use crate::cli::Context;
use crate::cli::exit::Outcome;

/// `drachma reshard`.
#[derive(Args, Clone, Debug)]
pub(crate) struct ReshardArgs {
    /// Without one, a plan is only shown
    #[command(subcommand)]
    pub command: Option<ReshardCommand>,
}

/// The subcommands of `drachma reshard`.
#[derive(Clone, Debug, Subcommand)]
pub(crate) enum ReshardCommand {
    /// Write a plan that brings accounts that pay each other into one group; changes nothing
    Plan(PlanArgs),
    /// Move the accounts of a plan; no request fails. Repeat it to resume, or to move the rest
    Apply(ApplyArgs),
    /// Save the hosts of all moved accounts as a plan, to apply it after a restore
    Export {
        /// The file to create
        #[arg(value_parser = crate::cli::files::local())]
        plan: PathBuf,
    },
    /// Pause all moves of accounts; applying their plan again resumes them
    Pause,
    /// Cancel all moves of accounts; those that have moved stay in their new groups
    Cancel,
}

/// Runs a command.
///
/// # Errors
/// Exit status 2 if a file is invalid, 1 if accounts stay, 3 if a group does not respond, 130 if it is interrupted.
pub(crate) async fn reshard(context: &Context, args: &ReshardArgs) -> Outcome {
    let Some(command) = &args.command else { return plan::preview_history(context).await };
    match command {
        ReshardCommand::Plan(args) => plan::plan(context, args).await,
        ReshardCommand::Apply(args) => apply::apply(context, args).await,
        ReshardCommand::Export { plan } => export::export(context, plan).await,
        ReshardCommand::Pause => apply::stop(context, StopAction::Pause).await,
        ReshardCommand::Cancel => apply::stop(context, StopAction::Cancel).await,
    }
}
