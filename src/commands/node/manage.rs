//! `drachma node list`, `drain`, `mark`, `remove` and `sync`.

use clap::Subcommand;
use drachma_admin::member::MembershipPlan;
use drachma_admin::node::{self, NodeAvailability, NodeSummary};
use drachma_admin::placement::{self, NodeMarker};
use drachma_protocol::ids::NodeId;

use crate::cli::exit::{Exit, Outcome};
use crate::cli::globals::Globals;
use crate::cli::members::{ChangeOptions, execute};
use crate::cli::output::{self, Cell};
use crate::cli::rights::require_operator;
use crate::cli::{Context, run_connected};

/// The commands of `drachma node` that ask a running cluster.
#[derive(Clone, Debug, Subcommand)]
pub(crate) enum ManageCommand {
    /// Show the cluster's nodes with their zones and groups
    List,
    /// Move all replicas off these nodes, to the nodes with the fewest replicas
    Drain {
        /// The nodes to empty
        #[arg(required = true, value_delimiter = ',')]
        nodes: Vec<NodeId>,
        /// Choose only among these nodes, comma-separated [default: all that are up]
        #[arg(long, value_name = "NODES", value_delimiter = ',')]
        to: Vec<NodeId>,
        /// How to make the change
        #[command(flatten)]
        options: ChangeOptions,
    },
    /// Mark nodes as spares that repair may use, or as down for maintenance
    #[command(group(clap::ArgGroup::new("mark").required(true)))]
    Mark {
        /// The nodes
        #[arg(required = true, value_delimiter = ',')]
        nodes: Vec<NodeId>,
        /// Repair may replace a dead node with them
        #[arg(long, group = "mark")]
        spare: bool,
        /// They are down on purpose, so repair does not replace them
        #[arg(long, group = "mark")]
        maintenance: bool,
        /// Remove their marks
        #[arg(long, group = "mark")]
        clear: bool,
    },
    /// Remove nodes that are in no data group from the cluster; their ids are never used again
    Remove {
        /// The nodes
        #[arg(required = true, value_delimiter = ',')]
        nodes: Vec<NodeId>,
    },
    /// Copy another node's cluster map to a node that missed changes and cannot verify them
    Sync {
        /// The node whose map is outdated
        node: NodeId,
        /// A node that you trust; its map is accepted without verification
        #[arg(long, value_name = "NODE")]
        from: NodeId,
    },
}

/// Runs a command.
///
/// # Errors
/// Exit status 2 if a node does not exist, 1 if the change is refused, 3 if the cluster does not respond.
pub(crate) fn manage(command: &ManageCommand, globals: &Globals) -> Outcome {
    run_connected(globals, async |context| {
        require_operator(context).await?;
        match command {
            ManageCommand::List => list(context).await,
            ManageCommand::Drain { nodes, to, options } => drain(context, nodes, to, options).await,
            ManageCommand::Mark { nodes, spare, clear, .. } => {
                let mark = (!clear).then_some(if *spare { NodeMarker::Spare } else { NodeMarker::Maintenance });
                set_mark(context, nodes, mark).await
            }
            ManageCommand::Remove { nodes } => remove(context, nodes).await,
            ManageCommand::Sync { node, from } => sync(context, *node, *from).await,
        }
    })
}

async fn list(context: &Context) -> Outcome {
    let row = |NodeSummary { id, address, zone, state, groups }| {
        let state = match state {
            NodeAvailability::Up => Cell::text("up"),
            NodeAvailability::Absent(absence) => Cell::text(absence),
            NodeAvailability::Removed => Cell::text("removed"),
        };
        vec![Cell::text(id), Cell::Text(address), Cell::maybe(zone), state, Cell::list(groups)]
    };
    let rows: Vec<Vec<Cell>> = node::list(&context.admin()).await?.into_iter().map(row).collect();
    output::print(context.format, &["node", "address", "zone", "state", "groups"], &rows)?;
    Ok(Exit::Done)
}

async fn drain(context: &Context, nodes: &[NodeId], to: &[NodeId], options: &ChangeOptions) -> Outcome {
    let plan = MembershipPlan::drain(&context.admin(), nodes, to).await?;
    if plan.steps().is_empty() && plan.omitted().is_none() {
        output::remark(format!("Nothing to do: no group has a replica on {}", output::list(nodes)));
    }
    execute(context, plan, options).await
}

async fn remove(context: &Context, nodes: &[NodeId]) -> Outcome {
    node::remove(&context.admin(), nodes).await?;
    let rows: Vec<Vec<Cell>> = nodes.iter().map(|node| vec![Cell::text(node), Cell::text("removed")]).collect();
    output::print(context.format, &["node", "state"], &rows)?;
    Ok(Exit::Done)
}

async fn sync(context: &Context, node: NodeId, from: NodeId) -> Outcome {
    node::sync(&context.admin(), node, from).await?;
    output::remark(format!("{node} has taken the cluster map of {from}"));
    Ok(Exit::Done)
}

/// `drachma node mark`.
async fn set_mark(context: &Context, nodes: &[NodeId], mark: Option<NodeMarker>) -> Outcome {
    placement::mark(&context.admin(), nodes, mark).await?;
    let word = mark.map(|mark| if mark == NodeMarker::Spare { "spare" } else { "maintenance" });
    let rows: Vec<_> = nodes.iter().map(|node| vec![Cell::text(node), Cell::maybe(word)]).collect();
    output::print(context.format, &["node", "mark"], &rows)?;
    Ok(Exit::Done)
}
