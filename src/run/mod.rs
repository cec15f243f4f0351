//! `drachma run`: executes scenario files.
//!
//! A scenario is a list of *rows*: transfers, reads, and orders to kill or restart nodes. Rows are grouped into
//! numbered *sets*, which run one after another. A transfer is *open* while its outcome is unknown. A *rehearsal* is a
//! run on an embedded cluster, or one that stops nodes.
//!
//! [`plan`] checks everything that can be checked before anything is started, and [`row_ids`] derives the ids of rows;
//! [`cluster`] has the nodes; [`engine`] sends the rows; [`settle`] ends a set with the audit; [`report`] prints.

mod cluster;
mod engine;
mod expect;
mod plan;
mod register;
mod report;
mod request;
mod row_ids;
mod settle;
mod step;
mod summary;

use crate::cli::exit::{self, Failure};
use crate::cli::globals::Globals;
use crate::program::scripts::RunArgs;
use plan::RunPlan;

pub(crate) fn run(args: &RunArgs, globals: &Globals) -> exit::Outcome {
    let plan = RunPlan::new(args, globals)?;
    // One thread, because the system ends owned nodes with the thread that started them.
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .map_err(|error| Failure::failed(format!("cannot start the async runtime: {error}")))?;
    runtime.block_on(engine::run(plan))
}
