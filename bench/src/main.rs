//! `drachma-bench`: the load generator.
//!
//! [`options`] determines what to measure, on a new [`cluster`] or a running one. The [`clients`] send a workload, such
//! as [`payments`], at the times of [`arrivals`], and record [`stats`]. With the [`conditions`] and the [`cost`] in
//! resources, these make a [`result`], which [`summary`] puts into words and [`page`] into charts. [`run`] makes one
//! measurement, or one for each value of a sweep. All other measurements are [`experiments`].
//!
//! The nodes of a new cluster run this same binary, so they are of the same build: `drachma-bench node` is `drachma
//! node`, and so are the commands that experiments run.

mod arrivals;
mod clients;
mod cluster;
mod conditions;
mod cost;
mod experiments;
mod fill;
mod interrupt;
mod options;
mod page;
mod payments;
mod result;
mod run;
mod stats;
mod summary;
mod syscalls;

use std::process::ExitCode;
use std::sync::atomic::{AtomicBool, Ordering};

use clap::CommandFactory;
use drachma::cli::exit::{Failure, Outcome};
use drachma::cli::output::Format;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use tokio::task::LocalSet;

use experiments::{costly, networks, objects, replication, scale, stream, upgrade};
use options::{Cli, Command};

// The same allocator as in the nodes.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    let first_word = std::env::args_os().nth(1).unwrap_or_default();
    if ["node", "reshard", "backup"].iter().any(|word| first_word == *word) {
        return drachma::main();
    }
    let is_experiment =
        Cli::command().get_subcommands().any(|command| command.get_name() != "run" && first_word == command.get_name());
    let cli: Cli = match drachma::cli::parsing::command_line((!is_experiment).then(options::example)) {
        Ok(cli) => cli,
        Err(status) => return status,
    };
    // The reports of the others say so themselves.
    let has_report = matches!(cli.command, Command::Run(_) | Command::Page(_) | Command::Replication(_));
    if drachma::cli::version::is_debug_build() && !has_report {
        eprintln!(
            "warning: this build is unoptimised, and several times slower; measure with `cargo build --release --workspace`"
        );
    }
    // Each HTTP client has a connection. If the limit stays too low, connecting says so.
    let hard_limit = getrlimit(Resource::Nofile).maximum;
    let _ = setrlimit(Resource::Nofile, Rlimit { current: hard_limit, maximum: hard_limit });
    let outcome = fail_on_panic(|| match cli.command {
        Command::Run(options) => on_one_thread(run::main(&options)),
        Command::Replication(options) => on_one_thread(replication::measure(&options)),
        Command::Networks(options) => on_one_thread(networks::measure(&options)),
        Command::Fill(options) => on_one_thread(fill::send(&options)),
        Command::Costly(options) => on_one_thread(costly::measure(&options)),
        Command::Upgrade(options) => on_one_thread(upgrade::measure(&options)),
        Command::Objects(options) => on_one_thread(objects::measure(&options)),
        Command::Stream(options) => on_one_thread(stream::measure(&options)),
        Command::Scale(options) => on_one_thread(scale::measure(&options)),
        Command::Page(options) => page::main(&options),
    });
    outcome.unwrap_or_else(|failure| failure.report(Format::Table)).into()
}

/// Fails a measurement in which any task has panicked. The runtime catches such a panic, so the measurement would
/// otherwise pass without that task's load and checks. Aborting instead would leave temporary clusters behind.
fn fail_on_panic(measure: impl FnOnce() -> Outcome) -> Outcome {
    static HAS_PANICKED: AtomicBool = AtomicBool::new(false);
    let print = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |info| {
        HAS_PANICKED.store(true, Ordering::Relaxed);
        print(info);
    }));
    let exit = measure()?;
    if HAS_PANICKED.load(Ordering::Relaxed) {
        return Err(Failure::failed("a task of the load generator panicked (see above), so the results are invalid"));
    }
    Ok(exit)
}

fn on_one_thread(measurement: impl Future<Output = Outcome>) -> Outcome {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    LocalSet::new().block_on(&runtime, measurement)
}

#[cfg(test)]
mod tests {
    use drachma::cli::exit::Exit;

    use super::*;

    #[test]
    fn a_client_that_panics_fails_the_measurement() {
        let measurement = async {
            drop(tokio::spawn(async { panic!("a client's assertion") }).await);
            Ok(Exit::Done)
        };
        assert!(fail_on_panic(|| on_one_thread(measurement)).is_err());
    }
}
