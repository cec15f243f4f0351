//! `drachma run`: executes files of transactions.
//!
//! [`plan`] checks everything that can be checked before anything is started, and [`identity`] derives the ids of rows;
//! [`names`] checks named rows against the cluster; [`cluster`] has the nodes; [`engine`] sends the rows; [`settle`] ends a set with
//! the audit; [`report`] prints.

mod args;
mod ask;
mod cluster;
mod engine;
mod expect;
mod identity;
mod names;
mod plan;
mod report;
mod settle;
mod step;
mod summary;

use std::process::ExitCode;

pub use args::{Deadline, EXIT, RunArgs};

use crate::cli::exit::{self, Failure};
use crate::cli::globals::Globals;
use plan::Plan;

/// Carries out `drachma run`.
pub fn main(args: &RunArgs, globals: &Globals) -> ExitCode {
    carry_out(args, globals).unwrap_or_else(|failure| failure.report(globals.output)).into()
}

fn carry_out(args: &RunArgs, globals: &Globals) -> exit::Outcome {
    let plan = Plan::new(args, globals)?;
    // One thread, because the system ends owned nodes with the thread that started them.
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .map_err(|error| Failure::failed(format!("cannot start: {error}")))?;
    runtime.block_on(engine::run(&plan))
}

/// The operations of a cell of a scenario file.
#[cfg(test)]
pub(crate) fn operations_of_cell(cell: &str) -> Result<Vec<drachma_protocol::model::Operation>, String> {
    use drachma_protocol::model::Operation;
    let mut scenario = drachma_formats::run_file::Scenario::new(1, 1);
    scenario.add("cell", format!("1,\"{cell}\",\n")).map_err(|error| error.to_string())?;
    let row = scenario.row(0);
    let identities = identity::Identities::new(&scenario, "r".to_owned(), false)?;
    Ok(match identities.work(&row) {
        Some(identity::Work::Read(account)) => vec![Operation::Read(account)],
        Some(identity::Work::Transfer(transfer)) => vec![Operation::Transfer(transfer)],
        Some(identity::Work::Transaction(transaction)) => transaction.operations,
        Some(identity::Work::Pay(..) | identity::Work::Balance(..)) | None => Vec::new(),
    })
}
