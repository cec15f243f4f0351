//! `drachma cluster`: checks and operates the cluster as a whole.

mod audit;
mod config;
mod events;
mod health;
mod init;
mod placement;
mod rolling_restart;
mod upgrade;

use clap::Subcommand;

use self::config::ConfigCommand;
use crate::cli::action::{Action, Requires};
use crate::cli::run_connected;

/// `drachma cluster`.
#[derive(Debug, Subcommand)]
pub(crate) enum ClusterCommand {
    /// Create a cluster from nodes that wait with empty directories; safe to repeat
    #[command(
        after_help = "Exit status: 0 created, or it exists; 1 it would be a second cluster; 3 a node does not respond."
    )]
    Init(init::InitArgs),
    /// List problems, or check whether nodes can be stopped safely
    #[command(after_help = "Exit status: 0 healthy; 1 a problem, such as lost redundancy; 3 a group is unavailable.")]
    Health(health::HealthArgs),
    /// Check that money is conserved and all replicas agree
    Audit,
    /// List, pause or cancel changes of groups, members and shards
    Events(events::EventsArgs),
    /// Show each group's shards and load, or set up balancing and repair
    Placement(placement::PlacementArgs),
    /// Check a configuration, or export a running cluster's
    #[command(subcommand)]
    Config(ConfigCommand),
    /// Restart nodes one at a time, while the cluster serves
    RollingRestart(rolling_restart::RollingRestartArgs),
    /// Show versions and format versions, or finish an upgrade
    #[command(subcommand)]
    Upgrade(upgrade::UpgradeCommand),
}

impl ClusterCommand {
    pub(crate) fn action(self) -> Action {
        match self {
            ClusterCommand::Init(args) => Action::standalone(move |globals| init::init(&args, globals)),
            ClusterCommand::Health(args) => {
                Action::connected(Requires::Operator, async move |context, _| health::health(context, &args).await)
            }
            ClusterCommand::Audit => Action::connected(Requires::Operator, async |context, globals| {
                audit::audit(context, globals.timeout).await
            }),
            ClusterCommand::Events(args) => {
                Action::connected(Requires::Operator, async move |context, _| events::events(context, &args).await)
            }
            ClusterCommand::Placement(args) => Action::connected(Requires::Operator, async move |context, globals| {
                placement::placement(context, &args, globals).await
            }),
            ClusterCommand::Config(ConfigCommand::Check) => Action::standalone(config::check),
            ClusterCommand::Config(ConfigCommand::Export) => {
                Action::standalone(|globals| run_connected(globals, config::export))
            }
            ClusterCommand::RollingRestart(args) => {
                Action::standalone(move |globals| rolling_restart::rolling_restart(&args, globals))
            }
            ClusterCommand::Upgrade(command) => {
                Action::connected(Requires::Operator, async move |context, _| upgrade::upgrade(context, command).await)
            }
        }
    }
}
