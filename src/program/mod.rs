//! The grammar of the command line, and the dispatch to the top-level commands.

mod help;
mod line;
pub mod renamed;
pub(crate) mod scripts;
#[cfg(test)]
mod tests;

use std::ffi::OsString;
use std::path::{Path, PathBuf};

use clap::{Args, CommandFactory, Parser, Subcommand};

pub(crate) use line::{ParsedLine, grammar, parse_line};

use self::help::GroupedHelp;
use self::scripts::{RunArgs, ShellArgs};
use crate::cli::action::{Action, Requires};
use crate::cli::exit::{Exit, Failure, Outcome};
use crate::cli::external::exec_program;
use crate::cli::globals::Globals;
use crate::cli::{output, run_connected, version};
use crate::commands::{
    access, account, backup, balance, changes, cluster, console, db, down, group, kv, leader, ledger, log, node, pay,
    performance, reshard, shard, status, transfer, txn, up,
};

#[derive(Debug, Parser)]
#[command(
    name = "drachma",
    version,
    long_version = version::description(),
    about = "A sharded, replicated ledger and key-value store: moves money between accounts, atomically and exactly once",
    after_help = "`drachma help COMMAND` explains a command.\nExit status: 0 done; 1 rejected, or a \
                  check failed; 2 wrong usage or configuration; 3 unavailable, unknown, or the level was not met; 6 the name or id belongs \
                  to another transfer; 130 interrupted.",
    max_term_width = 120,
    grouped_help()
)]
pub(crate) struct Cli {
    #[command(flatten)]
    pub(crate) globals: Globals,
    #[command(subcommand)]
    pub(crate) command: Command,
}

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Start a cluster on this machine
    #[command(
        after_help = "The cluster is ready when every group has a leader. Its data directory keeps --single and --port, \
                            so later commands, including `up`, need neither."
    )]
    Up(up::UpArgs),
    /// Stop all nodes that `up` started
    Down,
    /// Run a scenario file: sets of transfers, reads and node failures
    #[command(after_help = scripts::RUN_EXIT_HELP)]
    Run(RunArgs),
    /// Run commands over one connection, interactively or from a script
    Shell(ShellArgs),
    /// Open the web console, read-only, with your identity
    #[command(after_help = "It runs on this machine, so the cluster needs no HTTP port.")]
    Console(console::ConsoleArgs),
    /// Pay a decimal amount between named accounts, exactly once
    Pay(Box<pay::PayArgs>),
    /// Move whole units between numbered accounts
    Transfer(Box<transfer::TransferArgs>),
    /// Show an account's balance
    Balance(balance::BalanceArgs),
    /// Create, freeze or close accounts; show their statements and holds
    #[command(subcommand)]
    Account(account::AccountCommand),
    /// Run, find, cancel or reverse transactions; capture or release holds
    #[command(subcommand)]
    Txn(txn::TxnCommand),
    /// Define ledgers, close periods, and make reports and exports
    #[command(subcommand)]
    Ledger(ledger::LedgerCommand),
    /// Print all changes in order, or deliver them to a webhook
    Changes(changes::ChangesArgs),
    /// Read and write keys
    #[command(subcommand)]
    Kv(kv::KeyCommand),
    /// Show every replica: role, log positions and health
    Status(status::StatusArgs),
    /// Show each group's leader, or hand over leadership
    Leader(leader::LeaderArgs),
    /// Compare keys and changed balances across replicas
    Db(db::DbArgs),
    /// Show the replicated log, or the transfers that replicas have applied
    Log(log::LogArgs),
    /// Show request rates and latencies since the last call
    #[command(
        after_help = "Each node counts the requests that it has answered, including rejected payments. A batch is \
                            one request. Latencies exclude the network, refused requests and those that still wait; \
                            `drachma bench` measures what clients see."
    )]
    Performance,
    /// Check health, audit the books, configure, restart or upgrade
    #[command(subcommand)]
    Cluster(cluster::ClusterCommand),
    /// Run a node; start, stop, fail, ping, drain or remove nodes
    Node(node::NodeArgs),
    /// List, add, remove or relocate groups, or change their members
    #[command(subcommand)]
    Group(group::GroupCommand),
    /// List shards, or move them between groups online
    #[command(subcommand)]
    Shard(shard::ShardCommand),
    /// Move accounts that pay each other into the same group
    #[command(after_help = "Without a subcommand, it shows which accounts a plan would move, and changes nothing.")]
    Reshard(reshard::ReshardArgs),
    /// Manage users, and their tokens and certificates
    Access(access::AccessArgs),
    /// Write, verify or restore a backup; recover from a lost majority
    Backup(backup::BackupArgs),
    /// Run a load test against a cluster
    Bench(ExternalArgs),
    /// Run a fault-injection script on a throwaway or simulated cluster
    Chaos(ExternalArgs),
    /// Search for bugs in simulated clusters, models or recorded histories
    Sim(SimArgs),
    /// Print shell completions
    #[command(hide = true)]
    Completions {
        /// The shell
        shell: clap_complete::Shell,
    },
    /// Write a manual page for each command
    #[command(hide = true)]
    Man {
        /// Where to write them; created if it is missing
        #[arg(value_parser = crate::cli::files::local())]
        directory: PathBuf,
    },
}

/// The arguments of a command that a separate executable runs.
#[derive(Args, Debug)]
#[command(disable_help_flag = true, after_help = "Run it with --help to list its arguments.")]
pub(crate) struct ExternalArgs {
    /// Its arguments
    #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
    pub(crate) arguments: Vec<OsString>,
}

/// `drachma sim`. Another program runs it; its subcommands are listed here for `help` and for completion.
#[derive(Args, Debug)]
pub(crate) struct SimArgs {
    #[command(subcommand)]
    command: Option<SimCommand>,
    #[command(flatten)]
    rest: ExternalArgs,
}

#[derive(Debug, Subcommand)]
enum SimCommand {
    /// Model-check a protocol exhaustively within bounds
    Check(ExternalArgs),
    /// Check a recorded history for linearizability
    Verify(ExternalArgs),
}

/// What a command does. `run` and `shell` execute further commands and so depend on this module, which therefore only
/// returns their arguments.
pub(crate) enum Task {
    Action(Action),
    Run(RunArgs),
    Shell(ShellArgs),
}

impl Command {
    /// Checks the arguments as far as that needs no cluster, and returns what the command does.
    pub(crate) fn task(self) -> Result<Task, Failure> {
        Ok(Task::Action(match self {
            Command::Up(args) => Action::standalone(move |globals| up::up(args, globals)),
            Command::Down => Action::standalone(down::down),
            Command::Run(args) => return Ok(Task::Run(args)),
            Command::Shell(args) => return Ok(Task::Shell(args)),
            Command::Console(args) => Action::standalone(move |globals| {
                run_connected(globals, async |context| console::console(&args, context, globals).await)
            }),
            Command::Pay(args) => args.action()?,
            Command::Transfer(args) => args.action()?,
            Command::Balance(args) => args.action()?,
            Command::Account(command) => command.action()?,
            Command::Txn(command) => command.action()?,
            Command::Ledger(command) => command.action()?,
            Command::Changes(args) => args.action()?,
            Command::Kv(command) => {
                let is_watch = matches!(command, kv::KeyCommand::Watch(_));
                Action::connected(Requires::Nothing, async move |context, _| kv::keys(context, &command).await)
                    .waiting_for_cluster(is_watch)
            }
            Command::Status(args) => Action::connected(Requires::Operator, async move |context, _| {
                status::status(context, args.actors).await
            }),
            Command::Leader(args) => args.action(),
            Command::Db(args) => {
                Action::connected(Requires::Operator, async move |context, _| db::db(context, &args.target).await)
            }
            Command::Log(args) => args.action(),
            Command::Performance => {
                Action::connected(Requires::Operator, async |context, _| performance::performance(context).await)
            }
            Command::Cluster(command) => command.action(),
            Command::Node(args) => args.action()?,
            Command::Group(command) => Action::connected(Requires::Operator, async move |context, globals| {
                group::group(context, &command, globals).await
            }),
            Command::Shard(command) => {
                Action::connected(Requires::Operator, async move |context, _| shard::shard(context, &command).await)
            }
            Command::Reshard(args) => {
                Action::connected(Requires::Operator, async move |context, _| reshard::reshard(context, &args).await)
            }
            Command::Access(args) => args.action()?,
            Command::Backup(args) => Action::standalone(move |globals| backup::backup(args, globals)),
            Command::Bench(args) => Action::standalone(move |_| bench(args.arguments)),
            Command::Chaos(_) | Command::Sim(_) => {
                Action::standalone(|_| exec_program("drachma-verification", std::env::args_os().skip(1)))
            }
            Command::Completions { shell } => Action::standalone(move |_| completions(shell)),
            Command::Man { directory } => Action::standalone(move |_| man(&directory)),
        }))
    }
}

pub fn command_tree() -> clap::Command {
    Cli::command()
}

fn bench(arguments: Vec<OsString>) -> Outcome {
    // The load generator would not see earlier options, and might load another cluster than the one they name.
    if std::env::args_os().skip(2).len() > arguments.len() {
        return Err(Failure::usage("the options of `bench` belong at the end")
            .hint("for example: `drachma bench run payments --config cluster.toml`"));
    }
    exec_program("drachma-bench", arguments)
}

fn completions(shell: clap_complete::Shell) -> Outcome {
    let mut text = Vec::new();
    clap_complete::generate(shell, &mut Cli::command(), "drachma", &mut text);
    output::value(&text)?;
    Ok(Exit::Done)
}

fn man(directory: &Path) -> Outcome {
    // The version is in each page's footer. Only the main command has `--version`.
    fn with_version(command: clap::Command) -> clap::Command {
        command.version(env!("CARGO_PKG_VERSION")).disable_version_flag(true).mut_subcommands(with_version)
    }
    std::fs::create_dir_all(directory)
        .and_then(|()| clap_mangen::generate_to(Cli::command().mut_subcommands(with_version), directory))
        .map_err(|error| Failure::usage(format!("cannot write to {}: {error}", directory.display())))?;
    Ok(Exit::Done)
}
