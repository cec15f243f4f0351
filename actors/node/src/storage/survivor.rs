//! The data directory of a stopped node, as `drachma backup recover` reads it.

use std::fs::File;
use std::path::{Path, PathBuf};

use drachma_config::Settings;
use drachma_ledger::Ledger;
use drachma_ledger::collections::table::PARTS;
use drachma_ledger::recover::{Collector, KnownLogMarks, ReplicaLog};
use drachma_ledger::snapshot::SnapshotDecodeError;
use drachma_ledger::snapshot::file::{LedgerSetup, SnapshotName};
use drachma_protocol::ids::{GroupId, Slot};
use drachma_protocol::message::changes::StreamOrigin;
use drachma_protocol::placement::cluster::ClusterMap;

use super::fatal::fail;
use super::files::{self, DataLayout};
use super::history::HistoryFiles;
use super::{DirectoryIdentity, LogReader, StorageError, open};
use crate::process::{panics, random_u64};

const COLLECTED_NOTICE: &str = "`drachma backup recover` has collected this directory, so no node starts from it. See docs/operations/recover.md\n";

/// Checks that `drachma backup recover` has not collected this directory's data for a new cluster. A node that started
/// from it could acknowledge transfers that the new cluster lacks.
///
/// # Errors
/// If the directory has been collected.
pub fn refuse_collected(data: &Path) -> Result<(), StorageError> {
    let path = DataLayout::new(data).collected();
    if path.try_exists().map_err(StorageError::io(&path))? { Err(StorageError::Collected { path }) } else { Ok(()) }
}

/// A locked data directory.
pub struct SurvivingDirectory {
    pub path: PathBuf,
    pub identity: DirectoryIdentity,
    pub map: ClusterMap,
    /// The settings with which its cluster was bootstrapped.
    pub bootstrap_settings: Settings,
    /// Its replicas of data groups.
    pub replicas: Vec<ReplicaLog>,
    log: LogReader,
    supported_format: u8,
    _lock: File,
}

impl SurvivingDirectory {
    /// Locks a directory, and checks its log.
    ///
    /// # Errors
    /// If it is not a data directory or is in use, has no intact identity or map, or is above `supported_format`; if
    /// its log is damaged and has no summary yet.
    pub fn open(data: &Path, supported_format: u8) -> Result<SurvivingDirectory, StorageError> {
        let layout = DataLayout::new(data);
        let path = data.to_owned();
        let identity = super::identity(data)?.ok_or_else(|| StorageError::ForeignFiles { path: path.clone() })?;
        let lock = files::lock(&layout)?;
        let map = super::cluster_map(data, identity.cluster, identity.node)?;
        let bootstrap_settings = Settings::adopted(&identity.bootstrap, "the bootstrap settings").map_err(|_| {
            StorageError::BadIdentity { path: layout.identity(), what: "its bootstrap settings are invalid" }
        })?;
        let has_lost_writes = match open::check_boot(&layout) {
            Err(StorageError::LostWrites { .. }) => true,
            checked => checked.map(|()| false)?,
        };
        let log = LogReader::open(data, supported_format)?;
        let replica = |group: GroupId| {
            let mut replica = ReplicaLog::new(group, identity.node, &log.groups().get(&group)?.recovered());
            replica.maybe_truncated |= has_lost_writes;
            Some(replica)
        };
        let replicas = map.data_groups().filter_map(|fact| replica(fact.group)).collect();
        Ok(SurvivingDirectory { path, identity, map, bootstrap_settings, replicas, log, supported_format, _lock: lock })
    }

    /// The state of its cluster before the first change.
    pub fn origin(&self) -> StreamOrigin {
        let genesis = self.bootstrap_settings.genesis(GroupId::NONE);
        let accounts = genesis.accounts;
        let initial_balance = genesis.initial_balance;
        StreamOrigin { layout: genesis.map.layout, accounts, initial_balance, ancestors: genesis.ancestors }
    }

    /// The log positions of all groups that this directory's replicas know of, including the placement group's replica.
    pub fn watermarks(&self) -> KnownLogMarks {
        let mut marks = KnownLogMarks::default();
        for (group, log) in self.log.groups() {
            marks.add(*group, &log.recovered());
        }
        marks
    }

    /// Marks the directory durably, so that no node starts from it. Then deletes the temporary files of earlier
    /// processes.
    ///
    /// # Errors
    /// If the directory cannot be written.
    pub fn mark_collected(&self) -> Result<(), StorageError> {
        let layout = DataLayout::new(&self.path);
        files::replace_file(&layout.collected(), COLLECTED_NOTICE.as_bytes())?;
        HistoryFiles::new(layout).clear()
    }

    /// Applies a replica's log to its snapshot, up to the first step that panics or meets a hole. `on_progress` gets
    /// the completed fraction, from 0 to 1.
    ///
    /// Damaged indexes are rebuilt in temporary files of the directory. If these cannot be written, the process ends:
    /// the state is still good, and must not be left out of the recovery.
    ///
    /// # Errors
    /// If the snapshot or the log cannot be read.
    pub fn replay(
        &mut self,
        replica: &ReplicaLog,
        mut on_progress: impl FnMut(f64),
    ) -> Result<Collector, StorageError> {
        let &ReplicaLog { group, chosen, length, .. } = replica;
        let log = DataLayout::new(&self.path).log();
        let start = self.log.groups().get(&group).map_or(Slot(0), |log| log.start());
        let mut stop = None;
        let mut is_at_hole = false;
        let mut device = HistoryFiles::new(DataLayout::new(&self.path));
        // A panic or a lost row leaves the state half changed, so the replay begins again, and then stops before that
        // step.
        'replay: loop {
            let mut collector = Collector::new(self.load(group, start)?, chosen, stop);
            while let Some(slot) = collector.next_slot().filter(|slot| *slot < length) {
                on_progress(slot.0.saturating_sub(start.0) as f64 / length.0.saturating_sub(start.0).max(1) as f64);
                let entries = self.log.entries(group, (slot, length))?;
                is_at_hole |= entries.is_empty();
                if entries.is_empty() {
                    break;
                }
                for entry in entries {
                    let mut written = Ok(());
                    let has_failed = collector.next_slot().is_some()
                        && !panics::run_catching(|| written = collector.apply(entry, &mut device));
                    if let Err(error) = written {
                        // An exit would leave its files on a disk that may be full.
                        drop(collector);
                        fail(&error);
                    }
                    if !has_failed && !collector.is_at_hole() {
                        continue;
                    }
                    if stop.is_some_and(|stop| stop <= collector.step()) {
                        let what = format!("the replay of {group} panics even before the failing step");
                        return Err(StorageError::Io { path: log, error: std::io::Error::other(what) });
                    }
                    stop = Some(collector.step());
                    is_at_hole = collector.is_at_hole();
                    continue 'replay;
                }
            }
            if is_at_hole {
                collector.stop_at_hole();
            }
            return Ok(collector);
        }
    }

    /// The state at which a log begins.
    fn load(&self, group: GroupId, slot: Slot) -> Result<Ledger, StorageError> {
        let genesis = self.bootstrap_settings.genesis(group);
        let name = SnapshotName { cluster: self.identity.cluster, group, slot };
        let load = |parts| {
            super::load(
                &self.path,
                name,
                LedgerSetup { seed: random_u64(), genesis: &genesis, parts },
                self.supported_format,
            )
        };
        if slot == Slot(0) {
            return Ok(Ledger::with_parts(random_u64(), &genesis, PARTS));
        }
        match load(PARTS) {
            // The directory does not record `[chaos] small_tables`.
            Err(StorageError::SnapshotUnusable { error: SnapshotDecodeError::ConfigMismatch("tables"), .. }) => load(1),
            loaded => loaded,
        }
    }
}
