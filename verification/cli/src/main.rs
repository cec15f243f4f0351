//! `drachma-verification`: tools that search for bugs in Drachma, started by `drachma sim` and `drachma chaos`.
//!
//! They are a separate program, so that nodes neither contain a simulator nor take the time to build one. The nodes of
//! its clusters run this same binary, so they are of the same build: `drachma-verification node` is `drachma node`.

mod chaos;
mod check;
mod planted;
mod sim;
mod trace_file;
mod verify;

use std::process::ExitCode;

use clap::{Args, Parser, Subcommand};
use drachma::cli::globals::Globals;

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
    /// Search for bugs in simulated clusters, models or recorded histories
    Sim(Box<SimLine>),
    /// Run a fault-injection script on a throwaway or simulated cluster
    #[command(subcommand)]
    Chaos(ChaosCommand),
}

/// `drachma sim`: simulates clusters, unless it has a subcommand.
#[derive(Args, Debug)]
#[command(args_conflicts_with_subcommands = true)]
struct SimLine {
    #[command(subcommand)]
    command: Option<SimCommand>,
    #[command(flatten)]
    simulation: SimArgs,
}

#[derive(Debug, Subcommand)]
enum SimCommand {
    /// Model-check a protocol exhaustively within bounds
    Check(CheckArgs),
    /// Check a recorded history for linearizability
    Verify(VerifyArgs),
}

impl Command {
    /// Whether the command catches panics of roles and reports them, as the simulator and the model checker do.
    fn catches_panics(&self) -> bool {
        match self {
            Command::Chaos(ChaosCommand::Run(args)) => args.sim,
            Command::Sim(line) => !matches!(line.command, Some(SimCommand::Verify(_))),
        }
    }
}

fn main() -> ExitCode {
    if std::env::args_os().nth(1).is_some_and(|word| ["node", "backup", "shard"].iter().any(|command| word == *command))
    {
        return drachma::main();
    }
    let example = std::env::args_os().any(|word| word == "chaos").then(chaos::example);
    let Cli { globals, command } = match drachma::cli::parsing::command_line(example) {
        Ok(cli) => cli,
        Err(status) => return status,
    };
    if !command.catches_panics() {
        drachma_node::node::abort_on_panic();
    }
    let outcome = match command {
        Command::Sim(line) => match &line.command {
            None => sim::sim(&line.simulation, globals.output),
            Some(SimCommand::Check(args)) => check::check(args),
            Some(SimCommand::Verify(args)) => verify::verify(args, &globals),
        },
        Command::Chaos(ChaosCommand::Run(args)) => chaos::run(&args, &globals),
    };
    outcome.unwrap_or_else(|failure| failure.report(globals.output)).into()
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    use super::*;

    #[test]
    fn the_command_line_is_consistent() {
        Cli::command().debug_assert();
    }

    #[test]
    fn valid_command_lines_parse_and_invalid_ones_are_usage_errors() {
        let parse = |line: &str| Cli::try_parse_from(std::iter::once("drachma").chain(line.split(' ')));
        for line in [
            "sim check paxos",
            "sim check commit --timers --lossy 2 --duplicating --crashes 1 --depth 5 --dfs --invariant votes-are-applied",
            "sim check paxos --moves --elections 0",
            "sim check paxos --serve 127.0.0.1:3000 --verbose --threads 1",
            "chaos run a.toml --seed 5 --html a.html --history a.jsonl --config c.toml",
            "chaos run a.toml --sim --seed 5 --for 10m --output json",
            "--output json sim",
            "sim --seed 7 --trace t --trace-limit 1KiB --lines 5 --with clients=1,kinds=kill+pause,safety=1.2s",
            "sim --seeds 100 --from 5 --threads 2 --no-shrink --shrink-for 1s --output json",
            "sim --failovers 10 --from 3",
            "sim --seed 7 --planted same-attempt --trace page.html",
            "sim verify history.edn --timeout 1s",
        ] {
            assert!(parse(line).is_ok(), "{line}: {:?}", parse(line).err());
        }
        for line in [
            "sim --seed x",
            "sim --seed 1 check paxos",
            "sim --seed -1",
            "sim --seed 1 --seeds 2",
            "sim --seeds many",
            "sim --threads 0",
            "sim --trace file",
            "sim --seed 1 --trace f --trace-limit large",
            "sim --with colour=red",
            "sim --failovers 5 --seed 1",
            "sim check paxos --bfs --dfs",
        ] {
            assert_eq!(parse(line).map(|_| ()).unwrap_err().exit_code(), 2, "{line}");
        }
    }
}
