//! `drachma run`: executes scenario files.
//!
//! [`plan`] checks everything that can be checked before anything is started, and [`identity`] derives the ids of rows;
//! [`cluster`] has the nodes; [`engine`] sends the rows; [`settle`] ends a set with the audit; [`report`] prints.

mod ask;
mod cluster;
mod engine;
mod expect;
mod identity;
mod plan;
mod register;
mod report;
mod settle;
mod step;
mod summary;

use crate::cli::exit::{self, Failure};
use crate::cli::globals::Globals;
use crate::program::scripts::RunArgs;
use plan::Plan;

/// Carries out `drachma run`.
pub(crate) fn run(args: &RunArgs, globals: &Globals) -> exit::Outcome {
    let plan = Plan::new(args, globals)?;
    // One thread, because the system ends owned nodes with the thread that started them.
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .map_err(|error| Failure::failed(format!("cannot start: {error}")))?;
    runtime.block_on(engine::run(plan))
}
