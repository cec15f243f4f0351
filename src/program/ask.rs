//! The commands that send requests to a running cluster and need nothing else.

use clap::Subcommand;

use crate::cli::exit::{Failure, Outcome};
use crate::cli::globals::Globals;
use crate::cli::{self, Context};
use crate::commands;
use crate::commands::account::AccountCommand;
use crate::commands::account::holds::PendingArgs;
use crate::commands::balance::BalanceArgs;
use crate::commands::changes::ChangesArgs;
use crate::commands::cluster::events::EventsArgs;
use crate::commands::cluster::health::HealthArgs;
use crate::commands::cluster::placement::PlacementArgs;
use crate::commands::cluster::upgrade::UpgradeCommand;
use crate::commands::db::DbArgs;
use crate::commands::group::GroupCommand;
use crate::commands::kv::KeyCommand;
use crate::commands::leader::{LeaderArgs, LeaderCommand};
use crate::commands::ledger::LedgerCommand;
use crate::commands::ledger::export::ExportArgs;
use crate::commands::ledger::report::ReportArgs;
use crate::commands::ledger::trial_balance::TrialBalanceArgs;
use crate::commands::log::LogArgs;
use crate::commands::node::processes::TargetArgs;
use crate::commands::reshard::ReshardArgs;
use crate::commands::shard::ShardCommand;
use crate::commands::status::StatusArgs;
use crate::commands::transfer::TransferArgs;
use crate::commands::txn::list::TransactionsArgs;
use crate::commands::txn::run::TxnArgs;
use crate::commands::txn::show::LookupArgs;

/// A command that asks a running cluster.
#[derive(Debug, Subcommand)]
pub(crate) enum Ask {
    /// Show every replica: role, log positions and health
    Status(StatusArgs),
    /// List problems, or check whether nodes can be stopped safely
    #[command(after_help = "Exit status: 0 healthy; 1 a problem, such as lost redundancy; 3 a group is unavailable.")]
    Health(HealthArgs),
    /// Show each group's leader, or transfer leadership
    Leader(LeaderArgs),
    /// List shards, or move them between groups online
    #[command(subcommand)]
    Shard(ShardCommand),
    /// Move accounts that pay each other into the same group
    #[command(after_help = "Without a subcommand, it shows which accounts a plan would move, and changes nothing.")]
    Reshard(ReshardArgs),
    /// List, add, remove or relocate groups online
    #[command(subcommand)]
    Group(GroupCommand),
    /// List, pause or cancel changes of groups, members and shards
    Events(EventsArgs),
    /// Show each group's shards and load, or set up balancing and repair
    Placement(PlacementArgs),
    /// Show versions and format levels, or finish an upgrade
    #[command(subcommand)]
    Upgrade(UpgradeCommand),
    /// Check that every node responds, and how fast
    Ping,
    /// Show your user and its rights
    Whoami,
    /// List pending transfers (holds)
    #[command(after_help = "For undecided transactions across groups, see `drachma in-doubt`.")]
    Pending(PendingArgs),
    /// List undecided cross-group transactions and their coordinators
    InDoubt,
    /// Show request rates and latencies since the last call
    Performance,
    /// Check that money is conserved and all replicas agree
    Audit,
    /// Compare keys and changed balances across replicas
    Db(DbArgs),
    /// Show the replicated log as transaction records
    Log(LogArgs),
    /// Show the transfers that replicas have applied
    Committed(TargetArgs),
    /// Define or list ledgers, set their charts, or close a period
    #[command(subcommand)]
    Ledger(LedgerCommand),
    /// Add up a ledger's debits and credits by account code
    #[command(
        after_help = "The sums are those of one moment, also while payments continue. Exit status 1 if they differ."
    )]
    TrialBalance(Box<TrialBalanceArgs>),
    /// Add up a ledger by its chart of accounts, by name or by code
    #[command(after_help = commands::ledger::report::HELP)]
    Report(Box<ReportArgs>),
    /// Write the books as of a date to CSV or JSON files
    Export(Box<ExportArgs>),
    /// Create, show, freeze, close or move accounts, or show statements
    #[command(subcommand)]
    Account(AccountCommand),
    /// Show an account's balance
    Balance(BalanceArgs),
    /// Move money from one account to another, exactly once
    Transfer(Box<TransferArgs>),
    /// Show the outcome of a transfer or transaction, or cancel it
    Lookup(LookupArgs),
    /// List or search named transactions, newest first
    #[command(
        after_help = "A transaction has a row for each of its transfers. `transfer list` shows those without a name."
    )]
    Transactions(Box<TransactionsArgs>),
    /// Print all changes in order, one transaction per line of JSON
    #[command(
        after_help = "Without --follow, it ends after everything that was acknowledged before it began. While a group \
                            is down, it waits."
    )]
    Changes(ChangesArgs),
    #[command(flatten)]
    Key(KeyCommand),
    /// Run the transactions in a file, one after another
    #[command(after_help = commands::txn::run::HELP)]
    Txn(Box<TxnArgs>),
}

impl Ask {
    /// Whether it makes operators' calls.
    fn is_for_operators(&self) -> bool {
        match self {
            Ask::Status(_) | Ask::Leader(_) | Ask::Ping | Ask::InDoubt | Ask::Performance | Ask::Audit => true,
            Ask::Health(_) | Ask::Db(_) | Ask::Log(_) | Ask::Committed(_) | Ask::Shard(_) | Ask::Group(_) => true,
            Ask::Events(_) | Ask::Placement(_) => true,
            Ask::Reshard(_) | Ask::Upgrade(_) => true,
            Ask::Changes(_) | Ask::Transactions(_) => false,
            Ask::Pending(args) => args.account.is_none() && args.ledger.named().is_none(),
            Ask::Account(AccountCommand::List(args)) => args.ledger.ledger.is_none(),
            Ask::Account(command) => matches!(command, AccountCommand::Move(_)),
            Ask::Ledger(_) | Ask::TrialBalance(_) | Ask::Report(_) | Ask::Export(_) => false,
            Ask::Whoami | Ask::Balance(_) | Ask::Transfer(_) | Ask::Lookup(_) | Ask::Key(_) | Ask::Txn(_) => false,
        }
    }

    /// Checks the words whose meaning depends on other arguments, such as accounts on `--ledger`. Needs no cluster.
    ///
    /// # Errors
    /// Exit status 2.
    pub(crate) fn check(&self) -> Result<(), Failure> {
        let checked = match self {
            Ask::Account(command) => command.check(),
            Ask::Balance(args) => args.ledger.check(&args.accounts),
            Ask::Changes(args) => args.check(),
            Ask::Export(args) => args.source.check(),
            Ask::TrialBalance(args) => args.source.check(),
            Ask::Lookup(args) => args.check(),
            Ask::Pending(args) => args.ledger.check(&args.account),
            Ask::Transactions(args) => args.filter().map(drop),
            Ask::Transfer(args) => args.check(),
            _ => Ok(()),
        };
        checked.map_err(Failure::usage)
    }

    /// Runs the command.
    ///
    /// # Errors
    /// See each command.
    pub(crate) async fn carry_out(&self, context: &Context, globals: &Globals) -> Outcome {
        if self.is_for_operators() {
            // A shell's connection may be older than the last change of members.
            let refresh = context.client.refresh_map(context.timeout);
            tokio::join!(cli::rights::require_operator(context), refresh).0?;
        }
        // Boxed, because it is as large as the largest command.
        let command = Box::pin(self.dispatch(context, globals));
        if self.needs_data() { context.with_data(command).await } else { command.await }
    }

    /// Whether it reads or writes accounts or keys.
    fn needs_data(&self) -> bool {
        match self {
            Ask::Status(_) | Ask::Health(_) | Ask::Leader(_) | Ask::Ping | Ask::Whoami | Ask::Performance => false,
            Ask::Group(_) | Ask::Events(_) | Ask::Placement(_) | Ask::Shard(_) | Ask::Log(_) | Ask::InDoubt => false,
            Ask::Upgrade(_) => false,
            Ask::Report(_) => true,
            Ask::Audit | Ask::Db(_) | Ask::Committed(_) | Ask::Pending(_) | Ask::Reshard(_) | Ask::Changes(_) => true,
            Ask::Ledger(_) | Ask::TrialBalance(_) | Ask::Export(_) | Ask::Account(_) | Ask::Balance(_) => true,
            Ask::Transfer(_) | Ask::Lookup(_) | Ask::Transactions(_) | Ask::Key(_) | Ask::Txn(_) => true,
        }
    }

    async fn dispatch(&self, context: &Context, globals: &Globals) -> Outcome {
        match self {
            Ask::Whoami => commands::access::whoami::whoami(context).await,
            Ask::Status(args) => commands::status::status(context, args.actors).await,
            Ask::Health(args) => commands::cluster::health::health(context, args).await,
            Ask::Leader(LeaderArgs { command: None }) => commands::leader::leader(context).await,
            Ask::Leader(LeaderArgs { command: Some(LeaderCommand::Move { group, node }) }) => {
                commands::leader::move_to(context, *group, *node).await
            }
            Ask::Shard(command) => commands::shard::shard(context, command).await,
            Ask::Reshard(args) => commands::reshard::reshard(context, args).await,
            Ask::Group(command) => commands::group::group(context, command).await,
            Ask::Events(args) => commands::cluster::events::events(context, args).await,
            Ask::Placement(args) => commands::cluster::placement::placement(context, args, globals).await,
            Ask::Upgrade(command) => commands::cluster::upgrade::upgrade(context, *command).await,
            Ask::Ping => commands::node::ping::ping(context).await,
            Ask::Pending(args) => commands::account::holds::pending(context, args).await,
            Ask::InDoubt => commands::txn::in_doubt::in_doubt(context).await,
            Ask::Audit => commands::cluster::audit::audit(context, globals.timeout).await,
            Ask::Performance => commands::performance::performance(context).await,
            Ask::Db(args) => commands::db::db(context, &args.target).await,
            Ask::Log(args) => commands::log::log(context, args).await,
            Ask::Committed(args) => commands::log::committed::committed(context, &args.target).await,
            Ask::Ledger(command) => commands::ledger::ledger(context, command, globals).await,
            Ask::TrialBalance(args) => {
                commands::ledger::trial_balance::trial_balance(Some(context), args, context.format).await
            }
            Ask::Report(args) => commands::ledger::report::report(Some(context), args, globals).await,
            Ask::Export(args) => commands::ledger::export::export(Some(context), args, context.format).await,
            Ask::Account(command) => commands::account::account(context, command).await,
            Ask::Balance(args) => commands::balance::balance(context, args).await,
            Ask::Transfer(args) => commands::transfer::transfer(context, args).await,
            Ask::Lookup(args) => commands::txn::show::lookup(context, args).await,
            Ask::Transactions(args) => commands::txn::list::transactions(context, args).await,
            Ask::Changes(args) => commands::changes::changes(context, args).await,
            Ask::Key(command) => commands::kv::keys(context, command).await,
            Ask::Txn(args) => commands::txn::run::txn(context, args).await,
        }
    }
}
