//! `drachma cluster upgrade`: shows program and format versions, and finalizes an upgrade.

use clap::Subcommand;
use drachma_admin::Admin;
use drachma_admin::upgrade::{self, FormatSurvey};

use crate::cli::Context;
use crate::cli::advice::unfinished_upgrade;
use crate::cli::exit::{Exit, Outcome};
use crate::cli::output::{self, Cell};
use crate::cli::version::supported_format;

/// `drachma cluster upgrade`.
#[derive(Clone, Copy, Debug, Subcommand)]
pub(crate) enum UpgradeCommand {
    /// Show each node's version, and each group's format version
    Status,
    /// Switch all groups to the new version's formats; this cannot be undone
    #[command(
        after_help = "Run it when every node has the new version. Until then, each can go back to the old one. Exit status 1 \
                      if a node is in the way; it is safe to run again."
    )]
    Finish,
}

const HEADERS: [&str; 5] = ["node", "group", "version", "level", "remark"];

/// Runs the command.
///
/// # Errors
/// Exit status 1 if a node or a change of members is in the way, 3 if the cluster or a group is unavailable.
pub(crate) async fn upgrade(context: &Context, command: UpgradeCommand) -> Outcome {
    let admin = &context.admin();
    match command {
        UpgradeCommand::Status => {
            let survey = FormatSurvey::take(admin).await?;
            output::print(context.format, &HEADERS, &rows(admin, &survey))?;
            let target = survey.target();
            if let Err(error) = survey.check_nodes() {
                output::remark(format!("hint: {error}"));
            } else if survey.groups.values().any(|group| group.format_version < target) {
                output::remark(unfinished_upgrade(target));
            }
        }
        UpgradeCommand::Finish => {
            let report = |group, version| {
                output::remark(format!("Finalized the upgrade of {group} to format version {version}"))
            };
            let version = upgrade::finalize(admin, report).await?;
            output::remark(format!("All groups are at format version {version}"));
            if version < supported_format() {
                output::remark(
                    "hint: the nodes are older than this program; `drachma cluster rolling-restart` comes first",
                );
            }
        }
    }
    Ok(Exit::Done)
}

/// A row for each node, with the newest format version that it supports; then one for each group, with the one that it
/// uses.
fn rows(admin: &Admin, survey: &FormatSurvey) -> Vec<Vec<Cell>> {
    let nodes = survey.nodes.iter().map(|(node, status)| match status {
        Some(status) => {
            vec![
                Cell::text(node),
                Cell::None,
                Cell::text(&status.version),
                Cell::number(status.supported_format),
                Cell::None,
            ]
        }
        None => vec![Cell::text(node), Cell::None, Cell::None, Cell::None, Cell::text(admin.absence(&[], *node))],
    });
    let groups = survey.groups.iter().map(|(id, group)| {
        let remark = if group.behind.is_empty() {
            Cell::None
        } else {
            Cell::text(format!("no snapshot in this format reported by {}", output::list(&group.behind)))
        };
        vec![Cell::None, Cell::text(id), Cell::None, Cell::number(group.format_version), remark]
    });
    nodes.chain(groups).collect()
}
