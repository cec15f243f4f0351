//! `drachma recover --into`: collects, merges, and restores into new data directories.
//!
//! Each step ends with a rename, so a repeated command continues after the last finished step.

use std::io::Write;
use std::path::Path;

use drachma_actors::storage::{self, Survivor};
use drachma_backup::Backup;
use drachma_client::Client;
use drachma_config::{Settings, TlsMode};
use drachma_protocol::ids::ClusterId;

use super::merge::{self, BACKUP, REPORT};
use super::{RecoverArgs, at, begin_directory, begin_file, collect, finish, occupy};
use crate::commands::{Context, block_on, restore, settings, timeout, up};
use crate::exit::Failure;
use crate::globals::Globals;
use crate::local::{LocalCluster, LocalOptions};
use crate::output;

const CONFIG: &str = "cluster.toml";
const DATA: &str = "data";

/// Runs the steps that are not finished, and says how to start the new cluster.
pub(super) fn rebuild(args: &RecoverArgs, into: &Path, globals: &Globals) -> Result<(), Failure> {
    let (shape, survivors) = (settings(globals)?, collect::survivors(&args.data)?);
    if shape.is_sample() && survivors.iter().any(|it| it.founded.name() != shape.name()) {
        return Err(Failure::usage("the new cluster needs a configuration")
            .hint("name the old cluster.toml with --config, or one with other nodes and groups"));
    }
    let (backup, config, data) = (into.join(BACKUP), into.join(CONFIG), into.join(DATA));
    if backup.exists() {
        check_earlier(&backup, &survivors)?;
    } else if config.exists() || data.exists() {
        return Err(Failure::usage(format!("{} already has a cluster; choose a new directory", into.display())));
    } else {
        let (nodes, groups, origin) = (shape.nodes().len(), shape.groups().len(), shape.origin());
        output::remark(format!("The new cluster gets the {nodes} nodes and {groups} groups of {origin}"));
        collect::collect(survivors, into, args.merge.yes, globals.output)?;
        merge::merge(into, &args.merge, globals.output)?;
    }
    let _lock = occupy(into)?;
    if !data.exists() {
        block_on(fill(&shape, into, globals))?;
    }
    let (config, data, report) = (config.display(), data.display(), into.join(REPORT));
    output::remark(format!(
        "The new cluster is in {data}. Start it, audit it, and resend what {} says:\n  \
         drachma --config {config} up --detach\n  drachma --config {config} audit\n\
         To run a node on another machine instead, move {data}/NODE into a directory DIR there, copy the configuration, and run:\n  \
         drachma --config {CONFIG} --data DIR node --id NODE",
        report.display()
    ));
    if shape.tls_mode() != TlsMode::Off {
        output::remark(format!(
            "Unless [tls] has a `dir`, copy the old certificates and access.toml to {data}/tls first"
        ));
    }
    Ok(())
}

/// Checks that a finished merge is of this cluster, and that the nodes cannot have run since.
fn check_earlier(path: &Path, survivors: &[Survivor]) -> Result<(), Failure> {
    let backup = block_on(async { Ok(Backup::open(merge::url(path)?, None).await?) })?;
    let cluster = backup.origin().ancestors.last().map(|(cluster, _)| *cluster);
    for it in survivors {
        let salvage = path.with_file_name(format!("{}.{}", it.identity.node, super::file::EXTENSION));
        if cluster != Some(it.identity.cluster) || !salvage.exists() || storage::refuse_collected(&it.path).is_ok() {
            let (path, directory) = (path.display(), it.path.display());
            return Err(Failure::usage(format!(
                "{path} is from a recovery that lacks the present data of {directory}"
            ))
            .hint("choose a new directory with --into"));
        }
    }
    output::remark(format!("Continuing with {}, the result of the earlier run", path.display()));
    Ok(())
}

/// Founds the new cluster on this machine, restores the backup into it, and stops it. Meanwhile it has other ports and certificates,
/// so that no client reaches it.
async fn fill(shape: &Settings, into: &Path, globals: &Globals) -> Result<(), Failure> {
    let (location, config, data) = (into.join(BACKUP), into.join(CONFIG), into.join(DATA));
    let (url, draft) = (merge::url(&location)?, begin_directory(&data)?);
    let backup = Backup::open(url, None).await?;
    let text = shape.for_restore((backup.cluster(), backup.end()), backup.origin(), crate::id::random()?);
    let settings = Settings::parse(&text, &config.display().to_string())?;
    let id = restore_into(&settings, &draft, (url, &backup), globals).await?;
    std::fs::remove_file(draft.join(CONFIG)).map_err(at(&draft))?;
    if settings.tls_mode() != TlsMode::Off {
        std::fs::remove_dir_all(draft.join("tls")).map_err(at(&draft))?;
    }
    let text = settings.with_id(id).with_data_dir(std::path::absolute(&data)?).to_toml();
    begin_file(&config)?.write_all(text.as_bytes()).map_err(at(&config))?;
    finish(&config)?;
    finish(&data)
}

/// Returns the id of the new cluster.
async fn restore_into(
    settings: &Settings,
    data: &Path,
    (url, backup): (&str, &Backup),
    globals: &Globals,
) -> Result<ClusterId, Failure> {
    let mut cluster = LocalCluster::create(settings.clone(), data.to_owned(), LocalOptions::embedded())?;
    cluster.format_all()?;
    up::bring_up(&mut cluster, up::READY).await?;
    let timeout = timeout(globals, settings);
    let client = Client::connect(cluster.client_options(Some(up::READY))).await?;
    restore::fill(url, backup, &Context::new(client, cluster.settings().clone(), globals.output, timeout)).await?;
    cluster.stop_all()?;
    Ok(cluster.settings().cluster_id())
}
