//! `drachma-bench`: the load generator.
//!
//! [`options`] determines what to measure, on a new [`cluster`] or a running one. The logical clients of a [`clients`]
//! run a workload and record a [`stats`]; [`cost`] has the resources used by the processes. Together they are a
//! [`result`], which [`page`] shows as diagrams. [`run`] makes one measurement, or one for each value of a sweep. All other
//! measurements are [`experiments`].
//!
//! The nodes of a new cluster run this same binary, so they are of the same build: `drachma-bench node` is `drachma
//! node`, and so are the commands that change them.

mod calls;
mod clients;
mod cluster;
mod cost;
mod experiments;
mod options;
mod page;
mod result;
mod run;
mod stats;

use std::process::ExitCode;
use std::sync::atomic::{AtomicBool, Ordering};

use clap::CommandFactory;
use drachma::exit::{Failure, Outcome};
use drachma::output::Format;
use tokio::task::LocalSet;

use experiments::{
    balance, books, controls, costly, figures, growth, large, moves, payments, reclaim, repair, reshard, scale, stream,
    upgrade,
};
use options::{Cli, Command};

// The same allocator as in the nodes.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    let is_word = |at: usize, words: &[&str]| {
        std::env::args_os().nth(at).is_some_and(|given| words.iter().any(|word| given == *word))
    };
    // Without a subcommand, `reshard` is the benchmark.
    let is_reshard_command = is_word(1, &["reshard"]) && is_word(2, &["plan", "apply"]);
    if is_reshard_command
        || is_word(1, &["node", "leader", "member", "group", "shard", "placement", "backup", "restore"])
    {
        return drachma::cli::main();
    }
    let is_experiment = Cli::command()
        .get_subcommands()
        .any(|command| command.get_name() != "run" && is_word(1, &[command.get_name()]));
    let cli: Cli = match drachma::cli::command_line((!is_experiment).then(options::example)) {
        Ok(cli) => cli,
        Err(status) => return status,
    };
    if drachma::commands::version::is_debug_build() {
        eprintln!(
            "note: this is a debug build, which is several times slower; measure with `cargo build --release --workspace`"
        );
    }
    let outcome = fail_on_panic(|| match cli.command {
        Command::Run(options) => run::main(&options),
        Command::Move(options) => on_one_thread(moves::measure(&options)),
        Command::Reclaim(options) => on_one_thread(reclaim::measure(&options)),
        Command::Repair(options) => on_one_thread(repair::measure(&options)),
        Command::Http(options) => on_one_thread(payments::measure(&options)),
        Command::Memory(options) => on_one_thread(payments::memory(&options)),
        Command::Large(options) => on_one_thread(large::memory(&options)),
        Command::Restart(options) => on_one_thread(large::restart(&options)),
        Command::Costly(options) => on_one_thread(costly::measure(&options)),
        Command::Replace(options) => on_one_thread(growth::replace(&options)),
        Command::Grow(options) => on_one_thread(growth::grow(&options)),
        Command::Upgrade(options) => on_one_thread(upgrade::measure(&options)),
        Command::Balance(options) => on_one_thread(balance::measure(&options)),
        Command::Plan(options) => reshard::plan(&options),
        Command::Reshard(options) => on_one_thread(reshard::apply(&options)),
        Command::Stream(options) => on_one_thread(stream::measure(&options)),
        Command::Report(options) => on_one_thread(books::report(&options)),
        Command::Search(options) => on_one_thread(books::search(&options)),
        Command::Controls(options) => on_one_thread(controls::measure(&options)),
        Command::Scale(options) => on_one_thread(scale::measure(&options)),
        Command::Page(options) => page::main(&options),
        Command::Figures(options) => figures::main(&options),
        #[cfg(feature = "compare")]
        Command::Compare(options) => experiments::compare::main(&options),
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
    use drachma::exit::Exit;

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
