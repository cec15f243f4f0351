//! `drachma backup recover --into`: collects, merges, and restores into new data directories.
//!
//! Each step ends with a rename, so a repeated command continues after the last finished step.

use std::collections::BTreeMap;
use std::io::Write;
use std::path::{Path, PathBuf};

use drachma_admin::count;
use drachma_backup::Backup;
use drachma_config::{RestoredKeys, Settings, TlsMode};
use drachma_node::storage::{self, RestoreDirectory, SurvivingDirectory};
use drachma_protocol::ids::ClusterId;
use drachma_tls::Directory;

use super::merge::{self, BACKUP, REPORT};
use super::{
    RecoverArgs, begin_file, collect, commit_rename, file, lock_directory, path_error, tls_directories, unfinished_path,
};
use crate::cli::exit::Failure;
use crate::cli::globals::Globals;
use crate::cli::{block_on, output, settings};
use crate::commands::backup::{restore, users};
use crate::local::{LocalCluster, LocalOptions};

const CONFIG: &str = "cluster.toml";
const INPUTS: &str = "inputs";
const DATA: &str = "data";

/// Runs the steps that are not finished, and says how to start the new cluster.
pub(super) fn rebuild(args: &RecoverArgs, into: &Path, globals: &Globals) -> Result<(), Failure> {
    let template = settings(globals)?;
    let survivors = collect::lock_survivors(&args.data)?;
    if template.is_sample() && survivors.iter().any(|survivor| survivor.bootstrap_settings.name() != template.name()) {
        return Err(Failure::usage("the new cluster needs a configuration")
            .hint("name the old cluster.toml with --config, or one with other nodes and groups"));
    }
    let old_tls = tls_directories(&survivors, globals);
    let backup = into.join(BACKUP);
    let config = into.join(CONFIG);
    let data = into.join(DATA);
    if let Some(file) = &args.access {
        users::from_file(file, &template)?;
        if data.exists() || config.exists() {
            return Err(Failure::usage(format!("the cluster in {} already has its users", into.display()))
                .hint("omit --access, and change them with `drachma access apply`"));
        }
    }

    // Collect and merge, unless an earlier run has done so with the same inputs.
    let inputs = inputs(args, &survivors);
    let inputs_file = into.join(INPUTS);
    if backup.exists() {
        let is_marked = survivors.iter().all(|survivor| storage::refuse_collected(&survivor.path).is_err());
        if !is_marked || !std::fs::read_to_string(&inputs_file).is_ok_and(|earlier| earlier == inputs) {
            return Err(Failure::usage(format!("{} is from a recovery with other data or options", backup.display()))
                .hint("choose a new directory with --into"));
        }
        output::remark(format!("Continuing with {}, the result of the earlier run", backup.display()));
    } else if config.exists() || data.exists() {
        return Err(Failure::usage(format!("{} already has a cluster; choose a new directory", into.display())));
    } else {
        check_sources(args, &survivors, into)?;
        let nodes = count(template.nodes().len(), "node");
        let groups = count(template.groups().len(), "group");
        let origin = template.origin();
        output::remark(format!("The new cluster gets the {nodes} and {groups} of {origin}"));
        collect::collect(survivors, into, args.merge.yes, globals)?;
        begin_file(&inputs_file)?.write_all(inputs.as_bytes()).map_err(path_error(&inputs_file))?;
        commit_rename(&inputs_file)?;
        merge::merge(into, &args.merge, globals.output)?;
    }

    let _lock = lock_directory(into)?;
    // The configuration comes last. With it the cluster exists, even if its directories have been moved to their
    // machines since.
    if !config.exists() {
        if !data.exists() {
            block_on(build_cluster(&template, into, args.access.as_deref(), &old_tls))?;
        } else if !unfinished_path(&config).exists() || unfinished_path(&data).exists() {
            return Err(Failure::usage(format!("{} is not from this recovery; move it elsewhere", data.display())));
        }
        commit_rename(&config)?;
    }
    if template.tls_mode() != TlsMode::Off {
        output::remark(format!("Unless [tls] has a `dir`, first copy the old certificates to {}/tls", data.display()));
    }
    let config = config.display();
    let data = data.display();
    let report = into.join(REPORT);
    output::remark(format!(
        "The new cluster is in {data}. Start it, audit it, and resend what {} says:\n  \
         drachma --config {config} up --detach\n  drachma --config {config} cluster audit\n\
         To run a node on another machine instead, move {data}/NODE into a directory DIR there, copy the configuration, and run:\n  \
         drachma --config {CONFIG} --data DIR node --id NODE",
        report.display()
    ));
    Ok(())
}

/// Describes what a merge depends on. A node that has run since has other logs.
fn inputs(args: &RecoverArgs, survivors: &[SurvivingDirectory]) -> String {
    let logs: BTreeMap<_, _> = survivors
        .iter()
        .map(|survivor| (survivor.identity.node, (survivor.identity.cluster, &survivor.replicas)))
        .collect();
    format!("backup {:?}\nlogs {logs:?}\n", args.merge.backup)
}

/// Checks what the merge would use besides the survivors, before these are marked.
fn check_sources(args: &RecoverArgs, survivors: &[SurvivingDirectory], into: &Path) -> Result<(), Failure> {
    let is_own = |path: &PathBuf| survivors.iter().any(|survivor| *path == file::path(into, survivor.identity.node));
    if let Some(other) = file::all(into).unwrap_or_default().iter().find(|path| !is_own(path)) {
        return Err(Failure::usage(format!(
            "{} is not from a directory in --data, so it may be outdated",
            other.display()
        ))
        .hint(
            "choose a new directory with --into. If that node has not run since, use `drachma backup recover merge`",
        ));
    }
    let Some(url) = &args.merge.backup else { return Ok(()) };
    block_on(async { Ok(Backup::open(url, args.merge.key.as_deref()).await.map(drop)?) })
}

/// Restores the backup into the directories of all nodes, and creates the new cluster in them. No node runs.
async fn build_cluster(
    template: &Settings,
    into: &Path,
    access: Option<&Path>,
    old_tls: &[Directory],
) -> Result<(), Failure> {
    let location = into.join(BACKUP);
    let config = into.join(CONFIG);
    let data = into.join(DATA);
    let url = merge::url(&location)?;
    let draft = unfinished_path(&data);
    let backup = Backup::open(url, None).await?;
    let mut text = restore::configuration(template, &backup, backup.end(), RestoredKeys::All)?;
    if let Some(users) = users::choose(&backup.users().await?, access, template)? {
        if !users.is_override && template.tls_mode() != TlsMode::Off {
            for directory in old_tls {
                users::refuse_later_revocations(&users, directory, url)?;
            }
        }
        text = users.add_to(&text);
    }
    let settings = Settings::parse(&text, &config.display().to_string())?;
    // An interrupted run may have begun to create a cluster. Keep only its checkpoint.
    remove_entries(&draft, |entry| !entry.ends_with(RestoreDirectory::NAME))?;
    Box::pin(restore::Destination::new(&settings, &draft, None)?.restore(&backup)).await?;
    let id = create_cluster(&settings, &draft)?;
    let text = settings.with_id(id).with_data_dir(data.clone()).with_absolute_paths().to_toml();
    let mut file = begin_file(&config)?;
    file.write_all(text.as_bytes()).and_then(|()| file.sync_all()).map_err(path_error(&config))?;
    commit_rename(&data)
}

/// Returns the id of the new cluster.
fn create_cluster(settings: &Settings, data: &Path) -> Result<ClusterId, Failure> {
    // The operator brings the old certificates, so create none, and leave their directory alone.
    let settings = settings.clone().with_tls(TlsMode::Off).with_tls_dir(None);
    let mut cluster = LocalCluster::create(settings, data.to_owned(), LocalOptions::detached())?;
    cluster.initialize()?;
    remove_entries(data, |entry| entry.ends_with("tls"))?;
    Ok(cluster.settings().cluster_id())
}

/// Deletes some of the files and folders in a directory, if it exists.
fn remove_entries(directory: &Path, is_unwanted: impl Fn(&Path) -> bool) -> Result<(), Failure> {
    if !directory.exists() {
        return Ok(());
    }
    for entry in std::fs::read_dir(directory).map_err(path_error(directory))? {
        let path = entry.map_err(path_error(directory))?.path();
        if is_unwanted(&path) {
            let removed = if path.is_dir() { std::fs::remove_dir_all(&path) } else { std::fs::remove_file(&path) };
            removed.map_err(path_error(&path))?;
        }
    }
    Ok(())
}
