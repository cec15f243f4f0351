//! `drachma node`: runs a node, or controls and inspects nodes.

mod disk;
mod join;
mod manage;
mod ping;
pub(crate) mod processes;
mod serve;
mod wait;

use clap::{Args, Subcommand};

use crate::cli::action::{Action, Requires};
use crate::cli::exit::Failure;
use crate::cli::target::TargetArgs;

/// `drachma node`: runs a node, unless it has a subcommand.
#[derive(Args, Debug)]
#[command(subcommand_negates_reqs = true, arg_required_else_help = true, after_help = serve::FIRST_START)]
pub(crate) struct NodeArgs {
    #[command(subcommand)]
    pub(crate) command: Option<NodeCommand>,
    #[command(flatten)]
    serve: Option<serve::ServeArgs>,
}

#[derive(Debug, Subcommand)]
pub(crate) enum NodeCommand {
    /// Restart nodes of a local cluster, and wait until they have caught up
    Start(TargetArgs),
    /// Shut nodes of a local cluster down gracefully (SIGTERM)
    #[command(
        after_help = "Each node hands over its leaderships first. Unless you stop the whole cluster, every group must \
                      keep its majority."
    )]
    Stop(processes::StopArgs),
    /// Kill nodes of a local cluster (SIGKILL) to simulate a crash
    Fail(TargetArgs),
    /// Check that every node responds, and how fast
    Ping,
    #[command(flatten)]
    Manage(manage::ManageCommand),
    /// Check the data directory of a stopped node for damage
    #[command(subcommand)]
    Disk(disk::DiskCommand),
}

impl NodeArgs {
    pub(crate) fn action(self) -> Result<Action, Failure> {
        match (self.command, self.serve) {
            (Some(command), None) => Ok(command.action()),
            (None, Some(args)) => Ok(Action::standalone(move |globals| serve::serve(args, globals))),
            _ => Err(Failure::usage("options that run a node cannot be used with a subcommand")),
        }
    }
}

impl NodeCommand {
    fn action(self) -> Action {
        match self {
            NodeCommand::Start(args) => Action::standalone(move |globals| processes::start(&args, globals)),
            NodeCommand::Stop(args) => Action::standalone(move |globals| processes::stop(&args, globals)),
            NodeCommand::Fail(args) => Action::standalone(move |globals| processes::fail(&args, globals)),
            NodeCommand::Ping => Action::connected(Requires::Operator, async |context, _| ping::ping(context).await),
            NodeCommand::Manage(command) => Action::standalone(move |globals| manage::manage(&command, globals)),
            NodeCommand::Disk(command) => Action::standalone(move |globals| disk::disk(&command, globals.output)),
        }
    }
}
