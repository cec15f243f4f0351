//! `drachma cluster config check` and `drachma cluster config export`.

use std::collections::BTreeSet;

use clap::Subcommand;
use drachma_config::MemorySettings;
use drachma_protocol::placement::layout::Layout;

use crate::cli::exit::{Exit, Outcome};
use crate::cli::globals::Globals;
use crate::cli::output::{self, Cell};
use crate::cli::survey::ClusterSurvey;
use crate::cli::{Context, data_dir, settings_without_warnings};
use crate::local::{data, tls};

/// `drachma cluster config`.
#[derive(Clone, Copy, Debug, Subcommand)]
pub(crate) enum ConfigCommand {
    /// Check the configuration, and explain its effect
    Check,
    /// Print a configuration with the running cluster's current nodes and groups
    Export,
}

/// Prints the configuration of a running cluster.
///
/// # Errors
/// Exit status 3 if no node responds.
pub(crate) async fn export(context: &Context) -> Outcome {
    crate::cli::rights::require_operator(context).await?;
    let survey = ClusterSurvey::take(&context.client, context.timeout).await?;
    let settings = survey.settings(context.verified.then(|| context.settings.clone()), &context.client)?;
    output::value(settings.export().trim_end().as_bytes())?;
    Ok(Exit::Done)
}

/// Checks the configuration and prints a summary.
///
/// # Errors
/// Exit status 2, with the location, if it is invalid.
pub(crate) fn check(globals: &Globals) -> Outcome {
    let written = settings_without_warnings(globals)?;
    let settings = data::settings_from_all(&written, &data_dir(globals, &written))?;
    let directory = tls::directory(&settings, &data_dir(globals, &settings));
    let users = crate::cli::users::last_seen(&directory);
    let access_warnings = users
        .iter()
        .flat_map(|list| {
            [crate::cli::grants::shared_names_warning(list), crate::cli::grants::unbounded_posters_warning(list)]
        })
        .flatten();
    let memory = settings.memory();
    let low_memory = memory.budget.filter(|budget| *budget < MemorySettings::RECOMMENDED).map(|budget| {
        let budget = budget >> 20;
        let least = MemorySettings::RECOMMENDED >> 20;
        format!("`memory` is {budget} MiB; below {least} MiB, `drachma cluster health` reports memory_low")
    });
    let warnings = access_warnings.chain(low_memory).chain(settings.unused_http(true));
    // A budget that is set holds for the nodes' machines, whatever this one has.
    let memory = if memory.budget.is_some() { memory } else { memory.on_this_machine(1) };
    let warnings = warnings.chain(memory.warning(drachma_config::sharing_groups(settings.cluster_map(), None)));
    let warnings = written.warnings().iter().chain(settings.warnings()).cloned().chain(warnings);
    let warnings: BTreeSet<String> =
        warnings.chain(settings.missing_read_only()).chain(settings.layout_warnings()).collect();
    for warning in &warnings {
        output::remark(format!("warning: {}: {warning}", settings.origin()));
    }

    let map = settings.shard_map();
    let mode = if matches!(map.layout, Layout::Range(_)) { "range" } else { "hash" };
    let http = settings.nodes().iter().filter_map(|node| settings.http_address(node.id));
    let facts = [
        ("configuration", Cell::text(settings.origin())),
        ("name", Cell::text(settings.name())),
        ("cluster", settings.known_id().map_or(Cell::None, Cell::text)),
        ("data_dir", Cell::text(data_dir(globals, &settings).display())),
        ("tls", Cell::text(settings.tls_mode().name())),
        ("http", Cell::list(http)),
        ("http_threads", settings.http_threads().map_or(Cell::None, Cell::number)),
        ("nodes", Cell::number(settings.nodes().len())),
        ("groups", Cell::number(settings.groups().len())),
        ("placement", Cell::text(mode)),
        (
            "placement_nodes",
            Cell::list(settings.cluster_map().placement_group().iter().flat_map(|group| &group.voters)),
        ),
        ("shards", Cell::number(map.owners.len())),
        ("accounts", Cell::number(settings.accounts())),
        ("initial_balance", Cell::number(settings.initial_balance())),
        ("warnings", Cell::number(warnings.len())),
    ];
    let (names, cells): (Vec<&str>, Vec<Cell>) = facts.into_iter().unzip();
    match globals.output {
        output::Format::Json => output::print(globals.output, &names, &[cells])?,
        output::Format::Table => {
            let rows: Vec<Vec<Cell>> =
                names.iter().zip(cells).map(|(name, cell)| vec![Cell::text(name.replace('_', " ")), cell]).collect();
            let rows: Vec<Vec<Cell>> = rows.into_iter().map(as_text).collect();
            output::print(globals.output, &["setting", "value"], &rows)?;
        }
    }
    Ok(Exit::Done)
}

/// Numbers in a column with names are left-aligned.
fn as_text(row: Vec<Cell>) -> Vec<Cell> {
    row.into_iter()
        .map(|cell| match cell {
            Cell::Number(digits) | Cell::Wide(digits) => Cell::Text(digits),
            other => other,
        })
        .collect()
}
