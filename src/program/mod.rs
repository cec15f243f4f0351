//! Defines the command line, and dispatches each command.

mod ask;
mod help;
mod init;
mod line;
pub mod reference;

use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use clap::{Args, CommandFactory, Parser, Subcommand};

pub(crate) use ask::Ask;
pub(crate) use line::{Parsed, grammar, parse_line};

use self::help::GroupedHelp;
use crate::cli::exit::{Exit, Failure, Outcome};
use crate::cli::globals::Globals;
use crate::cli::parsing::{command_line, wants_json};
use crate::cli::{self, ask, output};
use crate::commands;
use crate::commands::access::cert::CertArgs;
use crate::commands::access::token::TokenArgs;
use crate::commands::backup::BackupArgs;
use crate::commands::changes::ChangesArgs;
use crate::commands::cluster::config::ConfigCommand;
use crate::commands::console::ConsoleArgs;
use crate::commands::group::member::MemberCommand;
use crate::commands::log::LogArgs;
use crate::commands::node::manage::NodeCommand;
use crate::commands::node::processes::TargetArgs;
use crate::commands::node::serve::NodeArgs;
use crate::commands::up::UpArgs;
use crate::run::{self, RunArgs};
use crate::shell::ShellArgs;

#[derive(Debug, Parser)]
#[command(
    name = "drachma",
    version,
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
    Up(UpArgs),
    /// Stop all nodes that `up` started
    Down,
    /// Shut nodes down gracefully (SIGTERM)
    #[command(after_help = "Each node transfers its leaderships first.")]
    Stop(TargetArgs),
    /// Kill nodes (SIGKILL) to simulate a crash
    Fail(TargetArgs),
    /// Restart nodes, and wait until they have caught up
    Start(TargetArgs),
    /// Restart nodes one at a time, while the cluster serves
    RollingRestart(commands::cluster::rolling_restart::RollingRestartArgs),
    /// List, add, remove or replace replicas
    #[command(subcommand)]
    Member(MemberCommand),
    /// Run a node in the foreground, or list, drain or remove nodes
    #[command(after_help = commands::node::serve::FIRST_START)]
    Node(NodeLine),
    /// Run a file of transactions
    #[command(after_help = run::EXIT)]
    Run(RunArgs),
    /// Run commands over one connection, interactively or from a script
    Shell(ShellArgs),
    #[command(flatten)]
    Ask(Ask),
    /// Deliver events to a URL, signed, in order and at least once
    Webhook(Box<commands::changes::webhook::WebhookArgs>),
    /// Back up a running cluster, or verify a backup
    Backup(BackupArgs),
    /// Fill a new cluster from a backup
    #[command(
        after_help = "Run it with --prepare to get the new cluster's configuration, start that cluster, and run it again."
    )]
    Restore(commands::backup::restore::RestoreArgs),
    /// Build a new cluster from the disks that survive a lost majority
    Recover(commands::backup::recover::RecoverArgs),
    /// Check the data directory of a stopped node for damage
    #[command(subcommand)]
    Disk(commands::node::disk::DiskCommand),
    /// Create, renew, revoke or show node and user certificates
    Cert(CertArgs),
    /// Create, list or revoke bearer tokens for the HTTP API
    Token(TokenArgs),
    /// Keep one list of users in the cluster
    Access(commands::access::AccessArgs),
    /// Open the web console, read-only, with your identity
    #[command(after_help = "It runs on this machine, so the cluster needs no HTTP port.")]
    Console(ConsoleArgs),
    /// Check a configuration, or export a running cluster's
    #[command(subcommand)]
    Config(ConfigCommand),
    /// Search for bugs in simulated clusters under injected faults
    Sim(Elsewhere),
    /// Model-check a protocol exhaustively within bounds
    Check(Elsewhere),
    /// Run a fault-injection script on a throwaway or simulated cluster
    Chaos(Elsewhere),
    /// Check a recorded history for linearizability
    Verify(Elsewhere),
    /// Run a load test against a cluster
    Bench(Elsewhere),
    /// Print shell completions
    Completions {
        /// The shell
        shell: clap_complete::Shell,
    },
    /// Write a manual page for each command
    Man {
        /// Where to write them; created if it is missing
        #[arg(value_parser = crate::cli::files::local())]
        directory: PathBuf,
    },
    /// Print the version
    Version,
}

/// `drachma node`: runs a node, unless it has a subcommand.
#[derive(Args, Debug)]
#[command(subcommand_negates_reqs = true, arg_required_else_help = true)]
pub(crate) struct NodeLine {
    #[command(subcommand)]
    command: Option<NodeCommand>,
    #[command(flatten)]
    run: Option<NodeArgs>,
}

/// The arguments of a command that another program beside this one carries out.
#[derive(Args, Debug)]
#[command(disable_help_flag = true, after_help = "Run it with --help to list its arguments.")]
pub(crate) struct Elsewhere {
    /// Its arguments
    #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
    pub(crate) arguments: Vec<OsString>,
}

/// Runs the command line of this process.
pub fn main() -> ExitCode {
    let cli: Cli = match command_line(None) {
        Ok(cli) => cli,
        Err(status) => return status,
    };
    // A node handles its signals from the start.
    if std::process::id() == 1
        && !matches!(cli.command, Command::Node(NodeLine { command: None, .. }))
        && let Some(status) = init::supervise()
    {
        return status;
    }
    let globals = &cli.globals;
    drachma_actors::node::abort_on_panic();
    let outcome = match cli.command {
        Command::Run(args) => return run::main(&args, globals),
        Command::Up(args) => commands::up::up(args, globals),
        Command::Down => commands::down::down(globals),
        Command::Stop(args) => commands::node::processes::stop(&args, globals),
        Command::Fail(args) => commands::node::processes::fail(&args, globals),
        Command::Start(args) => commands::node::processes::start(&args, globals),
        Command::RollingRestart(args) => commands::cluster::rolling_restart::rolling_restart(&args, globals),
        Command::Member(command) => commands::group::member::member(&command, globals),
        Command::Node(NodeLine { command: Some(command), run: None }) => {
            commands::group::member::node(&command, globals)
        }
        Command::Node(NodeLine { command: None, run: Some(args) }) => commands::node::serve::node(args, globals),
        Command::Node(_) => {
            Err(Failure::usage("options that run a node cannot be used with `list`, `drain` or `remove`"))
        }
        Command::Shell(args) => crate::shell::shell(&args, globals),
        Command::Ask(Ask::Log(ref args @ LogArgs { offline: Some(ref directory), .. })) => {
            commands::log::offline::log(directory, args, globals.output)
        }
        Command::Ask(Ask::Export(args)) if args.source.place.backup.is_some() => {
            cli::block_on(commands::ledger::export::export(None, &args, globals.output))
        }
        Command::Ask(Ask::TrialBalance(args)) if args.source.place.backup.is_some() => {
            cli::block_on(commands::ledger::trial_balance::trial_balance(None, &args, globals.output))
        }
        Command::Ask(Ask::Report(args)) if args.place.backup.is_some() => {
            cli::block_on(commands::ledger::report::report(None, &args, globals))
        }
        Command::Ask(Ask::Changes(ref args @ ChangesArgs { backup: Some(ref url), .. })) => {
            cli::block_on(commands::changes::of_backup(url, args, globals.output))
        }
        Command::Ask(asked) => {
            asked.check().and_then(|()| ask(globals, async |context| asked.carry_out(context, globals).await))
        }
        Command::Webhook(args) => commands::changes::webhook::webhook(&args, globals),
        Command::Backup(args) => commands::backup::backup(args, globals),
        Command::Restore(args) => commands::backup::restore::restore(&args, globals),
        Command::Recover(args) => commands::backup::recover::recover(&args, globals),
        Command::Disk(command) => commands::node::disk::disk(&command, globals.output),
        Command::Cert(args) => commands::access::cert::cert(args, globals),
        Command::Access(args) => commands::access::access(args, globals),
        Command::Token(args) => commands::access::token::token(args, globals),
        Command::Console(args) => {
            ask(globals, async |context| commands::console::console(&args, context, globals).await)
        }
        Command::Config(ConfigCommand::Check) => commands::cluster::config::check(globals),
        Command::Config(ConfigCommand::Export) => ask(globals, commands::cluster::config::export),
        Command::Sim(_) | Command::Check(_) | Command::Chaos(_) | Command::Verify(_) => {
            cli::beside::become_program("drachma-verification", std::env::args_os().skip(1))
        }
        // The load generator would not see them, and might load another cluster than the one they name.
        Command::Bench(Elsewhere { arguments }) if std::env::args_os().skip(2).len() > arguments.len() => {
            Err(Failure::usage("the options of `bench` belong at the end")
                .hint("for example: `drachma bench run transfer --config cluster.toml`"))
        }
        Command::Bench(Elsewhere { arguments }) => cli::beside::become_program("drachma-bench", arguments),
        Command::Completions { shell } => completions(shell),
        Command::Man { directory } => man(&directory),
        Command::Version => cli::version::version(globals),
    };
    let exit = outcome.unwrap_or_else(|failure| failure.report(globals.output));
    drachma_actors::logging::flush();
    exit.into()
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

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::run::Deadline;
    use drachma_protocol::model::Reason;

    /// Parses a line, and checks it as far as that needs no cluster.
    fn understand(line: &str) -> Result<(), Failure> {
        match Cli::try_parse_from(std::iter::once("drachma").chain(line.split(' ')))?.command {
            Command::Ask(ask) => ask.check(),
            _ => Ok(()),
        }
    }

    #[test]
    fn the_command_line_is_consistent() {
        Cli::command().debug_assert();
    }

    #[test]
    fn the_documented_words_are_understood() {
        for line in [
            "up --detach --fresh",
            "up --fresh --yes",
            "up --single --port 0",
            "down",
            "stop n1",
            "fail n1,n2",
            "start all",
            "rolling-restart --binary new/drachma --dry-run",
            "rolling-restart n1 n2,n3 --command restart-{node} --wait 1h --allow-downtime",
            "start g1 --timeout 5s",
            "recover --data a --data b --into new --suspense 1=9000 --yes",
            "recover collect --data a --data b out",
            "recover merge out --backup b --key k --output json",
            "member replace-disk n1 --discard --timeout 5s",
            "disk check data/n1",
            "member list",
            "member add g1 n4 n5 --dry-run",
            "member add g1 n4,n5 --read-only",
            "member add g1 n4 --witness --even --detach",
            "member remove g1 n2 n3",
            "member replace n3 n10",
            "member cancel g1",
            "group list",
            "group add g4 n10 n11 --witness n12 --rate 64MiB --dry-run",
            "group add g4 n10,n11,n12 --empty",
            "group remove g2 --longest-pause 1s",
            "group relocate g2 n7 n8 n9",
            "group accept-loss g2 --yes",
            "group resume g1",
            "node sync n3 --from n5",
            "log g1 --offline data/n1 --from 7 --limit 1",
            "node list",
            "node drain n3 n4 --to n10,n11",
            "node remove n3",
            "node --id n1 --format --data d",
            "node --id n1 --die-with-parent 7",
            "run a.csv b.csv --embedded --isolate-sets --clients 64 --deadline none --run-id x --expect f --step",
            "status --actors --output json",
            "health --ignore disk_low",
            "health --may-stop n1,n4",
            "leader",
            "leader move g1 n2 --timeout 1s --output json",
            "shard list --moving",
            "shard move s1 s3,s5-s9 g2 --rate 64MiB --longest-pause 100ms --detach",
            "shard pause s1 s2",
            "shard cancel all",
            "shard load shards.csv --dry-run",
            "shard balance --without g3 --rate 500KiB/s",
            "ping --endpoints 127.0.0.1:1,127.0.0.1:2",
            "pending",
            "pending 5",
            "in-doubt",
            "performance",
            "audit",
            "db",
            "db g1",
            "log n1 --from 5 --limit 10 --follow --txn ff",
            "log all --txn ff --html page.html",
            "committed all",
            "account create 5 6 --ledger 2 --code 3 --rule none",
            "account show 5",
            "account list --all",
            "balance 5 --level QUORUM",
            "balance 5 6",
            "transfer 1 2 3 --id ab --level ryw",
            "transfer 1 2 3 --pending --expires 30s",
            "transfer post ab 1 2 --amount 5 --id 7",
            "transfer void ab 1 2",
            "transfer list --account 7 --newest --limit 10 --from 5",
            "transfer list --user-data-64 9 --code 3 --since 0 --until 2026-11-01",
            "account create 5 --rule none --history",
            "account close 5 --id 7",
            "account open 5",
            "account history 5 --newest",
            "ledger define EUR --number 978 --scale 2",
            "ledger list",
            "trial-balance",
            "trial-balance --ledger EUR",
            "account create a b --ledger EUR --rule no-credit-balance --no-history",
            "account list --ledger EUR --code 2",
            "account statement a --ledger EUR --effective --since 2026-11-01",
            "account move a,b g2 --ledger EUR",
            "balance a ~5 --ledger EUR --at yesterday",
            "pending a --ledger EUR",
            "transfer a b 1.00 --ledger EUR --name n --reference r --metadata a=b --effective-at 2020-01-01",
            "transfer capture h 1.00 2.00 --name c",
            "transfer release h",
            "transfer reverse p --reference r",
            "transfer list --reference r --ledger EUR",
            "lookup order-1 --cancel",
            "lookup --name ab --cancel",
            "log all --txn order-1",
            "run a.csv --ledger EUR --column from=Payer --column ignore=3",
            "changes --from yesterday --follow --ledger EUR --account a --code 3 --keys k/",
            "changes --named --from now --follow --ledger EUR",
            "webhook --url https://a.example/b --secret-file s --cursor-file c --ledger EUR --account a --from now",
            "lookup ab",
            "lookup ab --at 1 --cancel",
            "lookup ab --key a/b",
            "get a --level quorum --hex",
            "put a b --id ab",
            "put a -- -b",
            "del a --id ab",
            "append a b",
            "cas a b c --id ab",
            "cas a --absent c",
            "add a -5 --id ab",
            "scan a/b --to a/c --limit 1024",
            "mget a b c",
            "mput a b c d --id ab",
            "swap a b --id ab",
            "txn a.txn --id ab",
            "shell --keep-going --session s --level any --output json",
            "config check --config x.toml",
            "bench run transfer --embedded --html a.html",
            "backup s3://b/p --follow --key k --metrics 127.0.0.1:9200",
            "backup verify b --key k",
            "cert create --dir new",
            "cert user a --role poster,operator --ledgers 1,2 --names all --keys all --days 30",
            "token create shop --role poster --ledgers EUR,978 --names shop",
            "token revoke 0123456789ab",
            "console --port 8080 --no-open",
            "cert show a.pem",
            "cert join n10",
            "cert renew n1 payments --days 30",
            "node --id n1 --address a:1 --listen :: --metrics 0.0.0.0:9100 --http 0.0.0.0:7100",
            "ping --identity a.pem",
            "bench --help",
            "sim --help",
            "--output json check paxos --depth 5",
            "chaos run a.toml --sim --seed 5",
            "verify history.edn --timeout 1s",
            "completions bash",
            "man pages",
            "version",
        ] {
            assert!(understand(line).is_ok(), "{line}: {:?}", understand(line));
        }
        for line in [
            "",
            "node",
            "node --id x",
            "stop",
            "transfer 1 2 -3",
            "transfer a b 3",
            "transfer 1 2 3.00 --ledger 978",
            "transfer a b 3.00 --ledger EUR --id 5",
            "transfer 1 2",
            "transfer 1 2 3 --expires 5s",
            "transfer list",
            "transfer list --pending 1 --account 2",
            "transfer list --ledger 1",
            "transfer list --code 1 --limit 0",
            "up --yes",
            "up --port 65536",
            "up --single --join n2",
            "rolling-restart --binary a --command b",
            "recover g1",
            "recover merge out --suspense EUR",
            "recover merge out --suspense EUR=9000",
            "ping --timeout 5",
            "frobnicate",
        ]
        .into_iter()
        .chain(["log n1 --html page.html", "log n1 --txn ff --follow --html page.html"])
        .chain(["lookup ab --cancel", "lookup ab --at 1 --key a", "get", "put a", "add a b", "mput a", "swap a", "txn"])
        .chain([
            "ledger define 978 --number 978 --scale 2",
            "ledger define EUR --number 978 --scale 39",
            "ledger define EUR",
        ])
        .chain([
            "account create a",
            "account show ~5",
            "account list --code 1",
            "balance a --ledger 1",
            "pending a/b --ledger EUR",
        ])
        .chain([
            "lookup order-1 --at 1",
            "lookup a/b",
            "lookup",
            "transfer list --reference r --code 1",
            "txn a.txn --ledger EUR",
        ])
        .chain([
            "changes --named --keys k",
            "webhook --url ftp://a --secret-file s --cursor-file c",
            "webhook --url http://a",
        ])
        .chain(["member add g1", "member add g1 n4 --witness --read-only", "member replace n1", "member remove n1"])
        .chain(["group add g4", "group add n1 g4", "group relocate g1", "node drain", "node remove g1"])
        .chain(["shard", "shard move s1", "shard move g2 s1", "shard move s2-s1 g2", "shard move s1 g2 --rate 0"])
        .chain(["shard move s1 g2 --longest-pause 0s", "shard move s1 g2 --rate 5", "shard pause", "shard load"])
        .chain(["scan a --limit 0", "scan a --limit 1025", "cas a", "cas a b c d", "put a b --id x"])
        {
            assert_eq!(understand(line).expect_err(line).exit, Exit::Usage, "{line}");
        }
    }

    #[test]
    fn every_reason_is_documented() {
        for (reason, _) in Reason::ALL {
            let is_there = include_str!("../docs/reference/errors.md").contains(&format!("`{reason}`"));
            assert!(is_there, "docs/reference/errors.md does not mention `{reason}`");
        }
    }

    #[test]
    fn a_wrong_command_line_is_answered_as_it_asks() {
        let wants = |line: &str| wants_json(line.split(' ').map(OsString::from));
        assert!(wants("balance x --output json") && wants("--output=json frobnicate"));
        assert!(!wants("balance x") && !wants("put a -- --output json") && !wants("--output table json"));
    }

    #[test]
    fn a_deadline_is_a_duration_or_none() {
        assert_eq!("none".parse(), Ok(Deadline(None)));
        assert_eq!("2s".parse(), Ok(Deadline(Some(Duration::from_secs(2)))));
        assert!("2".parse::<Deadline>().is_err());
    }
}
