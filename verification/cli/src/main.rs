//! `drachma-verification`: tools that search for bugs in Drachma, started by `drachma sim`, `check`, `chaos` and
//! `verify`.
//!
//! They are a separate program, so that nodes neither contain a simulator nor take the time to build one. The nodes of
//! its clusters run this same binary, so they are of the same build: `drachma-verification node` is `drachma node`.

mod chaos;
mod check;
mod planted;
mod sim;
mod verify;

use std::process::ExitCode;

use clap::{Parser, Subcommand};
use drachma::globals::Globals;

use chaos::ChaosCommand;
use check::CheckArgs;
use sim::SimArgs;
use verify::VerifyArgs;

// The same allocator as in the nodes.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

#[derive(Debug, Parser)]
#[command(name = "drachma", bin_name = "drachma", version, max_term_width = 120)]
struct Cli {
    #[command(flatten)]
    globals: Globals,
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Search for bugs in simulated clusters under injected faults
    Sim(SimArgs),
    /// Model-check a protocol exhaustively within bounds
    Check(CheckArgs),
    /// Run a fault-injection script on a throwaway or simulated cluster
    #[command(subcommand)]
    Chaos(ChaosCommand),
    /// Check a recorded history for linearizability
    Verify(VerifyArgs),
}

impl Command {
    /// Whether the command catches panics of roles and reports them, as the simulator and the model checker do.
    fn catches_panics(&self) -> bool {
        match self {
            Command::Chaos(ChaosCommand::Run(args)) => args.sim,
            command => matches!(command, Command::Sim(_) | Command::Check(_)),
        }
    }
}

fn main() -> ExitCode {
    if std::env::args_os()
        .nth(1)
        .is_some_and(|word| ["node", "backup", "disk", "shard", "restore", "recover"].iter().any(|it| word == *it))
    {
        return drachma::cli::main();
    }
    let example = std::env::args_os().any(|word| word == "chaos").then(chaos::example);
    let Cli { globals, command } = match drachma::cli::command_line(example) {
        Ok(cli) => cli,
        Err(status) => return status,
    };
    if !command.catches_panics() {
        drachma_actors::node::abort_on_panic();
    }
    let outcome = match command {
        Command::Sim(args) => sim::sim(&args, globals.output),
        Command::Check(args) => check::check(&args),
        Command::Chaos(ChaosCommand::Run(args)) => chaos::run(&args, &globals),
        Command::Verify(args) => verify::verify(&args, &globals),
    };
    outcome.unwrap_or_else(|failure| failure.report(globals.output)).into()
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;
    use drachma::cli::reference;

    use super::*;

    #[test]
    fn the_command_reference_is_current() {
        let note = "\nThese commands run `drachma-verification`, which `cargo build --release --workspace` builds. See also \
                    [`drachma bench`](bench.md).\n";
        let text = note.to_owned() + &reference::sections(Cli::command(), |_| true);
        reference::check("commands/test-tools.md", "Commands: Test tools", &text);
    }

    #[test]
    fn the_command_line_is_consistent() {
        Cli::command().debug_assert();
    }

    #[test]
    fn the_documented_words_are_understood() {
        let understood = |line: &str| Cli::try_parse_from(std::iter::once("drachma").chain(line.split(' ')));
        for line in [
            "check paxos",
            "check commit --timers --lossy 2 --duplicating --crashes 1 --depth 5 --dfs --invariant votes-are-applied",
            "check paxos --moves --elections 0",
            "check paxos --serve 127.0.0.1:3000 --verbose --threads 1",
            "chaos run a.toml --seed 5 --html a.html --history a.jsonl --config c.toml",
            "chaos run a.toml --sim --seed 5 --for 10m --output json",
            "--output json sim",
            "sim --seed 7 --trace t --trace-limit 1KiB --lines 5 --with clients=1,kinds=kill+pause,safety=1.2s",
            "sim --seeds 100 --from 5 --threads 2 --no-shrink --shrink-for 1s --output json",
            "sim --failovers 10 --from 3",
            "sim --seed 7 --planted same-attempt --trace page.html",
            "verify history.edn --timeout 1s",
        ] {
            assert!(understood(line).is_ok(), "{line}: {:?}", understood(line).err());
        }
        for line in [
            "sim --seed x",
            "sim --seed -1",
            "sim --seed 1 --seeds 2",
            "sim --seeds many",
            "sim --threads 0",
            "sim --trace file",
            "sim --seed 1 --trace f --trace-limit large",
            "sim --with colour=red",
            "sim --failovers 5 --seed 1",
            "check paxos --bfs --dfs",
        ] {
            assert_eq!(understood(line).map(|_| ()).unwrap_err().exit_code(), 2, "{line}");
        }
    }
}
