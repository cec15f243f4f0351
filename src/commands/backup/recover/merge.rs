//! `drachma backup recover merge`: turns salvage files into a verified backup and a report.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use drachma_backup::{Backup, BackupBuilder, KnownUsers, VerificationReport};
use drachma_formats::date;
use drachma_ledger::backup::ReplayError;
use drachma_ledger::recover::{BackupCollector, GroupRollback, KnownLogMarks, Merge, MergeError, MergeOutput, Salvage};
use drachma_protocol::placement::access::AccessVersion;
use drachma_protocol::placement::cluster::ClusterMap;
use drachma_protocol::time::Date;

use super::file::{self, CollectedNode, NodeUsers, SalvageFile};
use super::report::RecoveryReport;
use super::{MergeArgs, begin_directory, commit_rename, lock_directory, path_error, unfinished_path};
use crate::cli::confirm;
use crate::cli::exit::Failure;
use crate::cli::output::{self, Format};
use crate::cli::watch::StatusLine;
use crate::commands::backup::restore::announce_age;

/// The name of the result. It only exists once it is verified and confirmed.
pub(super) const BACKUP: &str = "backup";
pub(super) const REPORT: &str = "report.jsonl";
const NO_BACKUP: &str = "NO BACKUP: if you have one, pass it with --backup. It may have payments that these disks lack";

impl From<MergeError> for Failure {
    fn from(error: MergeError) -> Failure {
        match error {
            MergeError::LostRows(_, to) => Failure::usage(error).hint(format!(
                "pass --backup with one that has all changes up to {}. Or let the surviving nodes repair each other, and collect \
                 them again; see docs/operations/recover.md",
                super::report::format_timestamp(to)
            )),
            MergeError::Books(_) | MergeError::TotalsDiffer(_) => Failure::failed(error)
                .hint(
                "if any node has run since another was collected, stop all nodes, and collect them again",
            ),
            _ => Failure::failed(error),
        }
    }
}

/// Why a run of the merge has no result.
enum Interruption {
    RolledBack(GroupRollback),
    Failed(Failure),
}

impl From<MergeError> for Interruption {
    fn from(error: MergeError) -> Interruption {
        match error {
            MergeError::RolledBack(found) => Interruption::RolledBack(found),
            error => Interruption::Failed(error.into()),
        }
    }
}

impl From<ReplayError> for Failure {
    fn from(error: ReplayError) -> Failure {
        Failure::failed(format!("the books of the backup are wrong: {error}")).hint("run `drachma backup verify` on it")
    }
}

/// A directory as the location of a backup.
pub(super) fn url(path: &Path) -> Result<&str, Failure> {
    path.to_str().ok_or_else(|| Failure::usage(format!("{}: the path must be valid UTF-8", path.display())))
}

/// Merges the files in `directory`, shows the result, and asks whether to keep it.
pub(super) fn merge(directory: &Path, args: &MergeArgs, format: Format) -> Result<(), Failure> {
    let SalvageSet { mut files, mut warnings, mut users, newest_access_version, mut confirmed_by_voters } =
        open_all(directory)?;
    let _lock = lock_directory(directory)?;
    let result = directory.join(BACKUP);
    let report_path = directory.join(REPORT);
    if result.exists() || (report_path.exists() && !unfinished_path(&result).exists()) {
        return Err(Failure::usage(format!("{} has the result of an earlier merge", directory.display())).hint(
            "restore it with `drachma backup restore`. To merge again, first move the backup and its report elsewhere",
        ));
    }

    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    if let Some(url) = &args.backup {
        let collected_list = users.list.clone();
        files.push(runtime.block_on(salvage_from_backup(url, args.key.as_deref(), directory, &mut users))?);
        confirmed_by_voters = confirmed_by_voters.filter(|_| users.list == collected_list);
    }

    // Never fall back to an older access list than the nodes once had: it may admit revoked users.
    let newest_found = users.list.as_ref().map(|list| list.version.rank());
    if let Some(lost) = newest_access_version.filter(|named| Some(named.rank()) > newest_found) {
        warnings.push(format!("access list {lost} is lost, and older ones may have revoked users: pass --access FILE"));
        for denial in &users.denials {
            warnings.push(format!("{} was revoked directly: revoke it in that file, too", output::printable(denial)));
        }
        users.list = None;
    }

    // The merge numbers the salvages of all files consecutively. These are the file and the index of each.
    let locations: Vec<_> =
        files.iter().flat_map(|file| (0..file.salvages.len()).map(move |index| (file, index))).collect();
    let salvages: Vec<_> = locations.iter().map(|(file, index)| file.salvages[*index].salvage.clone()).collect();
    salvages.iter().try_for_each(|salvage| drachma_backup::fits_memory(&salvage.origin))?;
    let total: usize = locations.iter().map(|(file, index)| file.salvages[*index].blocks.len()).sum();
    let draft = unfinished_path(&result);

    // If the merge finds that a group was rolled back, start over. That group then gets an earlier watermark, below the
    // first row that it lacks.
    let mut rollbacks = Vec::new();
    let (report, mut builder, resend) = loop {
        let merge = Merge::new(&salvages, &rollbacks)?;
        let mut all_warnings = warnings.clone();
        if args.backup.is_none() {
            all_warnings.push(NO_BACKUP.to_owned());
        }
        let mut report = RecoveryReport::new(&report_path, merge.plan(), all_warnings)?;
        begin_directory(&result)?;
        report.show_plan(format)?;
        let mut builder = runtime.block_on(BackupBuilder::create(url(&draft)?, merge.origin()))?;
        let mut bar = StatusLine::new(1);
        let mut blocks = 0;
        let read = |salvage: usize, number| {
            blocks += 1;
            bar.advance(f64::min(blocks as f64 / total as f64, 1.0), || format!("merged {blocks} blocks"));
            let (file, index) = locations[salvage];
            file.block(index, number).map_err(Interruption::Failed)
        };
        let write = |merged| {
            let written = match merged {
                MergeOutput::Part(part) => runtime.block_on(builder.add(&part)).map_err(Failure::from),
                MergeOutput::Finding(finding) => report.add(&finding),
            };
            written.map_err(Interruption::Failed)
        };
        match merge.run(read, write) {
            Ok(resend) => break (report, builder, resend),
            Err(Interruption::Failed(failure)) => return Err(failure),
            Err(Interruption::RolledBack(found)) => {
                warnings.push(format!(
                    "{} seems to lack its part of the transactions since {}, so it is merged as a group that went back in time. If \
                     its nodes have run since they were collected, collect them again instead",
                    found.group,
                    date::show(found.lacks.date.0)
                ));
                rollbacks.push(found);
            }
        }
    };

    // The result gets its final name only after it is verified, and the user has accepted the losses.
    runtime.block_on(builder.flush())?;
    // Old copies of disks say nothing about the access list at the time when they were collected.
    users.confirmed = users.confirmed.max(confirmed_by_voters.map(|collected| collected.min(resend.safe)));
    runtime.block_on(builder.add_users(&users))?;
    let verified = runtime.block_on(verify(url(&draft)?))?;
    report.end(&verified, resend, format)?;
    if !args.yes {
        confirm::confirm(&format!("this accepts these losses, and writes {}", result.display()))?;
    }
    commit_rename(&report_path)?;
    commit_rename(&result)?;
    output::remark(format!("Wrote {} and {}", result.display(), report_path.display()));
    Ok(())
}

struct SalvageSet {
    files: Vec<SalvageFile>,
    /// Warnings about data that the files lack.
    warnings: Vec<String>,
    users: KnownUsers,
    /// The newest access list that one of the nodes has ever stored.
    newest_access_version: Option<AccessVersion>,
    /// When the first node was collected, if a majority of the placement group is among the nodes.
    confirmed_by_voters: Option<Date>,
}

fn open_all(directory: &Path) -> Result<SalvageSet, Failure> {
    let mut users = KnownUsers::default();
    let mut access_versions = BTreeMap::new();
    let mut lists = BTreeMap::new();
    let mut files = BTreeMap::new();
    let mut warnings = Vec::new();
    let mut map = None::<ClusterMap>;
    let mut dates = Vec::new();
    for path in file::all(directory)? {
        let (file, metadata) = SalvageFile::open(&path)?;
        let CollectedNode { node, collected_at, users: NodeUsers { list, denials } } = metadata.source;
        lists.insert(node, list.clone());
        users.merge(KnownUsers { list, confirmed: None, denials: denials.into_iter().collect() });
        access_versions.extend(metadata.map.access.map(|version| (node, version)));
        if files.insert(node, file).is_some() {
            return Err(Failure::usage(format!("{} is a second file of {node}; keep the newer one", path.display())));
        }
        map.get_or_insert_with(|| metadata.map.clone()).merge(&metadata.map);
        warnings.extend(metadata.warnings);
        dates.push((collected_at, node));
    }
    let first_collected = dates.into_iter().min();
    if let Some((date, node)) = first_collected {
        output::remark(format!("{node} was collected first, at {}. No node may have run since", date::show(date.0)));
    }
    let Some(map) = map else {
        return Err(Failure::usage(format!("{} has no salvage files", directory.display()))
            .hint("`drachma backup recover collect` writes them"));
    };
    let absent: Vec<_> = map.present_nodes().map(|fact| fact.node).filter(|node| !files.contains_key(node)).collect();
    if !absent.is_empty() {
        warnings.push(format!(
            "NOT COLLECTED: {}. Continue only if their disks are lost, and they can never start again: a node that still runs may \
             acknowledge payments that the new cluster lacks",
            output::list(absent)
        ));
    }
    // Only a majority of the placement group rules out a later list on the lost disks.
    let voters = map.access_sources();
    let mut confirmed_by_voters = None;
    if users.list.is_some() && !voters.iter().any(|voter| lists.get(voter) == Some(&users.list)) {
        let holders = lists.iter().filter(|(_, list)| **list == users.list).map(|(node, _)| *node);
        warnings.push(format!(
            "the newest access list is from {}, and no voter of the placement group confirms it. A stolen node could have \
             forged it: read it with `drachma access export --offline DIR`",
            output::list(holders)
        ));
    } else if 2 * voters.iter().filter(|voter| access_versions.contains_key(voter)).count() > voters.len() {
        confirmed_by_voters = first_collected.map(|(date, _)| date);
    }
    let newest_access_version = access_versions.into_values().max_by_key(|version| version.rank());
    Ok(SalvageSet { files: files.into_values().collect(), warnings, users, newest_access_version, confirmed_by_voters })
}

/// A backup as one more salvage, in a temporary file. Its users are merged into `users`.
async fn salvage_from_backup(
    url: &str,
    key: Option<&Path>,
    directory: &Path,
    users: &mut KnownUsers,
) -> Result<SalvageFile, Failure> {
    let backup = Backup::open(url, key).await?;
    users.merge(backup.users().await?);
    let mut file = SalvageFile::new(tempfile::tempfile_in(directory).map_err(path_error(directory))?, directory);
    drachma_backup::fits_memory(backup.origin())?;
    if !backup.has_keys() {
        output::remark(format!("warning: {url} ends within a gap of its keys, so some keys may be lost"));
    }
    announce_age(&backup);
    let mut collector = BackupCollector::new(backup.origin());
    let read = backup.each_part(|part, tip| collector.add(part, tip, |block| file.push(block)));
    with_progress(&backup, "read", read).await?;
    let contents = Some(collector.finish(|block| file.push(block))?);
    let marks = KnownLogMarks { seen: backup.marks(), ..KnownLogMarks::default() };
    file.add(Salvage { cluster: backup.cluster(), origin: backup.origin().clone(), replica: None, contents, marks });
    Ok(file)
}

async fn verify(url: &str) -> Result<VerificationReport, Failure> {
    let backup = Backup::open(url, None).await?;
    with_progress(&backup, "verified", backup.verify()).await.map_err(|error| {
        Failure::failed(format!("the merged backup is not correct: {error}"))
            .hint("keep the salvage files and the data directories, and report this")
    })
}

/// Shows the progress of reading a backup. It installs no signal handler, so that Ctrl-C still ends the later steps.
async fn with_progress<T>(backup: &Backup, verb: &str, work: impl Future<Output = T>) -> T {
    let mut bar = StatusLine::new(1);
    let activity = backup.activity();
    let show = async {
        loop {
            tokio::time::sleep(Duration::from_millis(200)).await;
            let activity = activity.borrow().clone();
            bar.advance(activity.done, || format!("{verb} {} changes", activity.changes));
        }
    };
    tokio::select! {
        done = work => done,
        never = show => never,
    }
}
