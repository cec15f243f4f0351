//! `drachma cluster health`: lists problems, or checks whether nodes may stop.

use std::collections::BTreeSet;

use clap::Args;
use drachma_admin::health::{Health, HealthFinding};
use drachma_protocol::ids::NodeId;

use crate::cli::Context;
use crate::cli::advice::print_hints;
use crate::cli::exit::{Exit, Failure, Outcome};
use crate::cli::output::{self, Cell, Format};

/// `drachma cluster health`.
#[derive(Args, Clone, Debug)]
pub(crate) struct HealthArgs {
    /// Only check whether every group would keep serving if these nodes stopped now, such as `n3` or `n3,n4`
    #[arg(long, value_name = "NODES", value_delimiter = ',')]
    pub may_stop: Vec<NodeId>,
    /// Problems to ignore, such as `disk_low`
    #[arg(long, value_name = "PROBLEMS", value_delimiter = ',', conflicts_with = "may_stop")]
    pub ignore: Vec<String>,
}

const HEADERS: [&str; 5] = ["problem", "node", "group", "detail", "advice"];

/// Lists everything that needs an operator, or that forbids stopping the given nodes.
///
/// # Errors
/// Exit status 2 for an unknown node. The exit status is 1 if something was found that is not over, and 3 if a group
/// does not serve.
pub(crate) async fn health(context: &Context, args: &HealthArgs) -> Outcome {
    let health = Health::take(&context.admin()).await;
    let (mut findings, verdict) = if args.may_stop.is_empty() {
        let nodes = health.nodes.len();
        let groups = health.groups.len();
        (health.findings(), format!("healthy: all voters are in sync (nodes: {nodes}, groups: {groups})"))
    } else {
        let findings =
            health.obstacles(&args.may_stop).map_err(|error| Failure::from(error).hint("see `drachma node list`"))?;
        (findings, format!("yes: no group depends on {}", output::list(&args.may_stop)))
    };
    let ignored: BTreeSet<String> =
        findings.extract_if(.., |finding| args.ignore.contains(&finding.kind)).map(|finding| finding.kind).collect();
    // What is ignored may contradict the usual verdict.
    let verdict =
        if ignored.is_empty() { verdict } else { format!("healthy except for the ignored {}", output::list(&ignored)) };
    if !findings.is_empty() {
        print(context.format, &findings)?;
    }
    if findings.iter().all(|finding| finding.is_past) {
        if context.format == Format::Table {
            output::line(verdict)?;
        }
        return Ok(Exit::Done);
    }
    Ok(if findings.iter().any(HealthFinding::is_outage) { Exit::Unavailable } else { Exit::Failed })
}

/// Tables have the advice below them, each piece once.
fn print(format: Format, findings: &[HealthFinding]) -> std::io::Result<()> {
    let width = HEADERS.len() - usize::from(format == Format::Table);
    let row = |HealthFinding { kind, node, group, detail, advice, .. }: &HealthFinding| {
        [Cell::text(kind), Cell::maybe(*node), Cell::maybe(*group), Cell::text(detail), Cell::text(advice)][..width]
            .to_vec()
    };
    output::print(format, &HEADERS[..width], &findings.iter().map(row).collect::<Vec<_>>())?;
    if format == Format::Table {
        print_hints(findings.iter().map(|finding| finding.advice.as_str()));
    }
    Ok(())
}
