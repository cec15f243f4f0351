//! `drachma-bench`: the load generator.
//!
//! [`options`] determines what to measure, on a new [`cluster`] or a running one. The logical clients of a [`clients`]
//! run a workload and record a [`stats`]; [`cost`] has the resources used by the processes. Together they are a
//! [`result`], which [`page`] shows as diagrams. [`run`] makes one measurement, or one for each value of a sweep;
//! [`figures`] makes all measurements that are published. [`moves`] measures the move of a shard under load.
//!
//! The nodes of a new cluster run this same binary, so they are of the same build: `drachma-bench node` is `drachma
//! node`.

mod calls;
mod clients;
mod cluster;
#[cfg(feature = "compare")]
mod compare;
mod cost;
mod figures;
mod moves;
mod options;
mod page;
mod result;
mod run;
mod stats;

use std::process::ExitCode;

use drachma::output::Format;

use options::{Cli, Command};

// The same allocator as in the nodes.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    if std::env::args_os().nth(1).is_some_and(|word| word == "node") {
        return drachma::cli::main();
    }
    let outcome = match drachma::cli::parse::<Cli>(std::env::args_os()).unwrap_or_else(|error| error.exit()).command {
        Command::Run(options) => run::main(&options),
        Command::Move(options) => moves::main(&options),
        Command::Page(options) => page::main(&options),
        Command::Figures(options) => figures::main(&options),
        #[cfg(feature = "compare")]
        Command::Compare(options) => compare::main(&options),
    };
    outcome.unwrap_or_else(|failure| failure.report(Format::Table)).into()
}
