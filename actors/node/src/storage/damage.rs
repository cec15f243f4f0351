//! The damage of the files that belong to no single replica: log segments, promises, and the node's small files.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard};

use drachma_protocol::message::damage::{DamageStatus, Hole};

use crate::process::locked;

/// Counts a node's damaged files, and knows which of them are not repaired yet. Clones share their state.
#[derive(Clone, Debug, Default)]
pub(super) struct NodeDamage(Arc<Mutex<DamagedFiles>>);

#[derive(Debug, Default)]
struct DamagedFiles {
    unrepaired: BTreeSet<PathBuf>,
    repaired: u64,
}

impl NodeDamage {
    /// Records that a file is damaged or missing, and logs it. Does nothing if that is known.
    pub(super) fn record_found(&self, path: &Path) {
        if self.files().unrepaired.insert(path.to_owned()) {
            tracing::warn!(path = %path.display(), "found a damaged file");
        }
    }

    /// Records that a file was written again, or is no longer needed. Does nothing unless it was damaged.
    pub(super) fn record_repaired(&self, path: &Path) {
        let mut files = self.files();
        if files.unrepaired.remove(path) {
            files.repaired += 1;
            tracing::info!(path = %path.display(), "repaired a damaged file");
        }
    }

    /// The counters, and a hole for each file that is still damaged.
    pub(super) fn status(&self) -> DamageStatus {
        let DamagedFiles { unrepaired, repaired } = &*self.files();
        let mut status =
            DamageStatus { found: repaired + unrepaired.len() as u64, repaired: *repaired, ..DamageStatus::default() };
        for path in unrepaired {
            status.add(Hole::covered(path.display().to_string()));
        }
        status
    }

    fn files(&self) -> MutexGuard<'_, DamagedFiles> {
        locked(&self.0)
    }
}
