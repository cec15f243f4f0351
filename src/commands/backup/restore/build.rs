//! Builds the nodes' files in one pass over a backup.
//!
//! The backup's reader fetches and decodes objects on its own threads. This thread verifies the transactions and divides
//! their rows among the groups, whose [`Workers`] write them.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use drachma_actors::bootstrap::{RestoredDisk, restored_groups};
use drachma_backup::{Backup, Error, KeyChoice, VerifiedReader};
use drachma_config::{RestoreSource, RestoredKeys, Settings};
use drachma_ledger::backup::Replay;
use drachma_ledger::restore::{
    GroupBuilder, RestoreManifest, RestoreTarget, RestoredGroup, RowSplitter, check_outcomes,
};
use drachma_node::storage::{self, RestoreDirectory};
use drachma_protocol::ids::{GroupId, NodeId};
use drachma_protocol::message::command::Capacity;
use drachma_protocol::model::Change;
use drachma_protocol::time::Timestamp;

use super::report::{self, RestoreSummary};
use super::workers::{Workers, write_failure};
use crate::cli::backups::with_progress;
use crate::cli::exit::Failure;
use crate::cli::output;
use crate::cli::watch::StatusLine;
use crate::local::data;

/// The shortest time between two checkpoints.
const CHECKPOINT_INTERVAL: Duration = Duration::from_secs(60);
/// The time until the next checkpoint, in multiples of the time that the last one took. Each links all files again, so
/// a fixed interval would make a restore quadratic.
const WORK_PER_CHECKPOINT: u32 = 20;

/// The nodes of a prepared configuration that are restored into a directory on this machine.
pub(in crate::commands::backup) struct Destination<'a> {
    settings: &'a Settings,
    source: RestoreSource,
    data: &'a Path,
    /// The groups whose data each node needs.
    nodes: BTreeMap<NodeId, Vec<GroupId>>,
}

impl<'a> Destination<'a> {
    /// All nodes, or `only` one. Fails if any has data already.
    pub(in crate::commands::backup) fn new(
        settings: &'a Settings,
        data: &'a Path,
        only: Option<NodeId>,
    ) -> Result<Destination<'a>, Failure> {
        let origin = settings.origin();
        let source = settings.restore_source().ok_or_else(|| Failure::usage(format!("{origin} has no [restore]")))?;
        let mut nodes: Vec<_> = settings.nodes().iter().map(|node| node.id).collect();
        let mut used = data::inspect(settings, data)?.non_empty;
        if let Some(only) = only {
            if !nodes.contains(&only) {
                return Err(Failure::usage(format!("{origin} has no node {only}")));
            }
            nodes = vec![only];
            used.retain(|node| *node == only);
        }
        if !used.is_empty() {
            let used = output::list(&used);
            let reason = format!("{} has the data of {used}, and a restore never replaces data", data.display());
            return Err(Failure::usage(reason).hint("choose another directory with --into"));
        }
        let nodes = nodes.into_iter().map(|node| (node, restored_groups(settings.initial_map(), node))).collect();
        Ok(Destination { settings, source, data, nodes })
    }

    /// Continues the files up to the cut, and leaves them unfinished.
    pub(super) async fn update_standby(&self, backup: &Backup) -> Result<RestoreSummary, Failure> {
        let directory = self.lock()?;
        let manifest = self.manifest(&directory, backup)?;
        if manifest.slot().is_none() {
            output::remark(format!("{} has no standby yet, so this run reads the whole backup", self.data.display()));
        }
        let target = manifest.target().clone();
        let mut pass = Pass::begin(&directory, manifest)?;
        let update = async {
            let mut reader = pass.read(backup, self.source.cut).await?;
            let end = reader.position();
            let saved = reader.save()?;
            // Verify before the last checkpoint, because a standby cannot take back changes that turn out to be wrong.
            let verified = reader.finish(KeyChoice::WithoutLost).await?;
            pass.checkpoint(end, saved).await.map(|()| verified)
        };
        let verified = with_progress(backup.activity(), "restored", Box::pin(update)).await?;
        // The machine may not have memory for the histories and the next step.
        drop(pass);
        report::warn(&self.source, &verified);
        self.check_fit(&target, &verified.books)?;
        // A standby is also the daily verification, so it gives the verdict of `backup verify`.
        if !verified.wrong_closings.is_empty() || backup.own_late_postings(&verified.books).is_some() {
            return Err(Failure::failed("the figures of a closed period have changed")
                .hint("the standby is up to date, and can be used all the same"));
        }
        Ok(RestoreSummary::new(&self.source, &verified))
    }

    /// Builds each group's tables in memory, as the end of a restore does. A limit that the books have outgrown would
    /// otherwise show only after a disaster.
    fn check_fit(&self, target: &RestoreTarget, books: &Replay) -> Result<(), Failure> {
        for &group in &target.groups {
            let builder = GroupBuilder::new(target, group, crate::id::random()? as u64);
            builder.into_ledger(&self.settings.genesis(group), self.capacity(), books).map_err(|fault| {
                Failure::failed(format!("the standby is up to date, but cannot be finished: {fault}"))
            })?;
        }
        Ok(())
    }

    /// Continues the files up to the cut, and moves them into the nodes' directories. Returns `None` if there was
    /// nothing left to do.
    pub(in crate::commands::backup) async fn restore(
        &self,
        backup: &Backup,
    ) -> Result<Option<RestoreSummary>, Failure> {
        self.refuse_other_restores()?;
        let directory = self.lock()?;
        if self.is_restored() && directory.manifest().map_err(write_failure)?.is_none() {
            return remove(directory).map(|()| None);
        }
        let manifest = self.manifest(&directory, backup)?;
        let target = manifest.target().clone();
        let mut pass = Pass::begin(&directory, manifest)?;
        let keys = match self.source.keys {
            RestoredKeys::All => KeyChoice::All,
            RestoredKeys::WithoutLost => KeyChoice::WithoutLost,
            RestoredKeys::None => KeyChoice::None,
        };
        let read = async { pass.read(backup, self.source.cut).await?.finish(keys).await.map_err(read_failure) };
        let verified = with_progress(backup.activity(), "restored", Box::pin(read)).await?;
        report::warn(&self.source, &verified);
        let summary = RestoreSummary::new(&self.source, &verified);

        let books = Arc::new(verified.books);
        let finish = pass.workers.finish(self.settings, self.capacity(), &books);
        let groups = with_status("writing and checking the snapshots", finish).await?;
        check_outcomes(&target, &books, &groups).map_err(Failure::failed)?;
        self.install(&directory, &groups).await?;
        if target.groups == self.groups() {
            remove(directory)?;
        } else {
            let path = directory.path().display();
            output::remark(format!("{path} also has the groups of other nodes. Delete it when these are restored"));
        }
        Ok(Some(summary))
    }

    fn lock(&self) -> Result<Arc<RestoreDirectory>, Failure> {
        RestoreDirectory::lock(self.data).map(Arc::new).map_err(Failure::usage)
    }

    /// The groups of all its nodes, in order.
    fn groups(&self) -> Vec<GroupId> {
        self.nodes.values().flatten().copied().collect::<BTreeSet<_>>().into_iter().collect()
    }

    fn is_restored(&self) -> bool {
        let is_intact = |node| storage::has_intact_restore(&data::directory(self.data, node));
        self.nodes.iter().all(|(node, groups)| groups.is_empty() || is_intact(*node))
    }

    /// A finished restore may have taken hours, and may have a later cut.
    fn refuse_other_restores(&self) -> Result<(), Failure> {
        for &node in self.nodes.keys() {
            let path = data::directory(self.data, node);
            let found = storage::restored(&path, node).map_err(Failure::usage)?;
            if found.is_some_and(|disk| disk.shape != self.settings.shape()) {
                let reason = format!("{} was already restored with another configuration", path.display());
                return Err(Failure::usage(reason).hint("empty it first, or choose another directory with --into"));
            }
        }
        Ok(())
    }

    /// The manifest of an earlier run, or a new one.
    fn manifest(&self, directory: &RestoreDirectory, backup: &Backup) -> Result<RestoreManifest, Failure> {
        let target = RestoreTarget {
            backup: backup.id(),
            map: self.settings.genesis(GroupId::NONE).map,
            groups: self.groups(),
            parts: self.settings.table_parts(),
        };
        let Some(bytes) = directory.manifest().map_err(write_failure)? else {
            return Ok(RestoreManifest::new(target));
        };
        RestoreManifest::resume(bytes, &target, self.source.cut)
            .map_err(|fault| Failure::usage(format!("{}: {fault}", directory.path().display())))
    }

    /// The limits that a group would have if its node ran alone on this machine.
    fn capacity(&self) -> Capacity {
        let groups = self.nodes.values().map(Vec::len).fold(1, usize::max);
        self.settings.memory().on_this_machine(1).capacity(groups as u64)
    }

    async fn install(&self, directory: &RestoreDirectory, built: &[RestoredGroup]) -> Result<(), Failure> {
        for (&node, groups) in &self.nodes {
            let own = built.iter().filter(|restored| groups.contains(&restored.group));
            let digests = own.map(|restored| (restored.group, restored.digest)).collect();
            let disk = RestoredDisk { node, shape: self.settings.shape(), digests };
            let vacant = data::lock_vacant(self.data, node)?;
            let from = directory.path().to_owned();
            let install = tokio::task::spawn_blocking(move || vacant.install(&from, disk));
            let installed = with_status(&format!("linking or copying the files of {node}"), install).await;
            installed.map_err(Failure::failed)?.map_err(write_failure)?;
        }
        Ok(())
    }
}

/// Shows what the command waits for, during a step whose length is unknown.
async fn with_status<T>(text: &str, step: impl Future<Output = T>) -> T {
    StatusLine::new(2).follow(step, async || (None, text.to_owned())).await
}

/// After a disaster, no new backup can replace a damaged one.
fn read_failure(error: Error) -> Failure {
    match error {
        Error::Missing(_) | Error::Object { .. } => Failure::from(error).hint(
            "if the cluster is lost, copy the backup without this object and all later ones, and prepare and restore \
             that copy. Their payments are lost",
        ),
        _ => Failure::from(error),
    }
}

fn remove(directory: Arc<RestoreDirectory>) -> Result<(), Failure> {
    Arc::into_inner(directory).expect("the workers have ended").remove().map_err(write_failure)
}

/// One run over the backup, from the last checkpoint on.
struct Pass<'a> {
    directory: &'a RestoreDirectory,
    manifest: RestoreManifest,
    workers: Workers,
}

impl<'a> Pass<'a> {
    fn begin(directory: &'a Arc<RestoreDirectory>, manifest: RestoreManifest) -> Result<Pass<'a>, Failure> {
        directory.remove_unlisted(&manifest).map_err(write_failure)?;
        if manifest.slot().is_some() {
            let end = drachma_backup::moment(manifest.end());
            output::remark(format!("Continuing {} from {end}", directory.path().display()));
        }
        let workers = Workers::start(directory, &manifest)?;
        Ok(Pass { directory, manifest, workers })
    }

    /// Passes all changes below the cut to the workers. They count as verified only when the reader is finished.
    async fn read<'b>(&mut self, backup: &'b Backup, cut: Timestamp) -> Result<VerifiedReader<'b>, Failure> {
        let saved = self.manifest.verifier().map(|bytes| &bytes[..]);
        let mut reader = backup.read_verified(cut, &self.directory.verifier_file(), saved).await?;
        let mut splitter = RowSplitter::new(self.manifest.target());
        let mut checkpoint_at = Instant::now() + CHECKPOINT_INTERVAL;
        loop {
            let mut batches = Vec::new();
            let split = |transaction: &[Change], books: &Replay| {
                splitter.add(transaction, books);
                if splitter.is_full() {
                    batches.push(splitter.take());
                }
            };
            let is_at_cut = reader.next(split).await.map_err(read_failure)?.is_none();
            let now = Instant::now();
            // A checkpoint saves the reader's position, so the workers must first get every row before it.
            if is_at_cut || now >= checkpoint_at {
                batches.push(splitter.take());
            }
            for batch in batches {
                self.workers.add(batch).await?;
            }
            if is_at_cut {
                return Ok(reader);
            }
            if now >= checkpoint_at {
                self.checkpoint(reader.position(), reader.save()?).await?;
                // Checkpoints get slower as the state grows. Space them out, so that their share of the time stays
                // small.
                checkpoint_at = Instant::now() + CHECKPOINT_INTERVAL.max(now.elapsed() * WORK_PER_CHECKPOINT);
            }
        }
    }

    /// Records that the workers have got exactly the changes below `end`, where the reader was `saved`.
    async fn checkpoint(&mut self, end: Timestamp, saved: Vec<u8>) -> Result<(), Failure> {
        let groups = self.workers.checkpoint(self.manifest.next_slot()).await?;
        self.manifest.advance(groups, end, saved.into());
        self.directory.commit(&self.manifest).map_err(write_failure)
    }
}
