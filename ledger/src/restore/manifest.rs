//! Records how far a restore has come, and decides whether a later run may continue it.

use bytes::Bytes;
use drachma_protocol::ids::{GroupId, Slot};
use drachma_protocol::model::Checksums;
use drachma_protocol::placement::map::ShardMap;
use drachma_protocol::time::Timestamp;
use drachma_protocol::wire::codec::{Decode, Encode, Reader, wire_struct};
use xxhash_rust::xxh3::xxh3_128;

use super::{RestoreFault, RestoreTarget};
use crate::RESTORED_SLOT;
use crate::backup::chain::FIRST_TIMESTAMP;

/// The first byte of a manifest. Raise it when the same changes lead to other rows or snapshots, or the verifier's
/// state changes.
const VERSION: u8 = 2;
/// The number of runs that together read all files once.
const RUNS_PER_SCRUB: u64 = 30;

/// Identifies a group's checkpoint, and has the part of its builder's state that is not in the snapshot.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct GroupCheckpoint {
    pub(super) group: GroupId,
    /// The digest of the snapshot, which covers its slot.
    pub(super) digest: u128,
    /// The negated effect of all rows.
    pub(super) undone: Checksums,
    /// The estimated rows of each of the group's shards.
    pub(super) shard_rows: Vec<u64>,
}
wire_struct!(GroupCheckpoint { group, digest, undone, shard_rows });

/// The checkpoints of all groups, after the same changes.
#[derive(Clone, Debug)]
struct Checkpoints {
    slot: Slot,
    end: Timestamp,
    groups: Vec<GroupCheckpoint>,
}
wire_struct!(Checkpoints { slot, end, groups });

/// A stored manifest, without the verifier's state, which may be too large for a field.
struct Head {
    backup: u128,
    map: ShardMap,
    groups: Vec<GroupId>,
    parts: u64,
    run: u64,
    checkpoints: Option<Checkpoints>,
}
wire_struct!(Head { backup, map, groups, parts, run, checkpoints });

/// The progress of a restore. Replace its file atomically, after all snapshots that it names are durable: a crash then
/// cannot leave the groups and the verifier at different changes.
#[derive(Clone, Debug)]
pub struct RestoreManifest {
    target: RestoreTarget,
    /// The number of earlier runs.
    run: u64,
    checkpoints: Option<Checkpoints>,
    verifier: Bytes,
}

impl RestoreManifest {
    /// A restore that has built nothing yet.
    pub fn new(target: RestoreTarget) -> RestoreManifest {
        RestoreManifest { target, run: 0, checkpoints: None, verifier: Bytes::new() }
    }

    /// Reads a stored manifest, for another run that continues up to `cut`. If it has more groups than `target`, it
    /// keeps them: a standby of the whole cluster serves for any node.
    ///
    /// # Errors
    /// If it is damaged, has another target or version, or is beyond the cut.
    pub fn resume(bytes: Bytes, target: &RestoreTarget, cut: Timestamp) -> Result<RestoreManifest, RestoreFault> {
        let (content, checksum) = bytes.split_last_chunk::<16>().ok_or(RestoreFault::DamagedManifest)?;
        if xxh3_128(content) != u128::from_be_bytes(*checksum) {
            return Err(RestoreFault::DamagedManifest);
        }
        let Some(encoded) = content.strip_prefix(&[VERSION]) else {
            return Err(RestoreFault::OtherRestore("another version of this program"));
        };
        let mut reader = Reader::stored(encoded);
        let head = Head::decode(&mut reader).map_err(|_| RestoreFault::DamagedManifest)?;
        for (differs, difference) in [
            (head.backup != target.backup, "another backup"),
            (head.map != target.map, "another assignment of shards to groups"),
            (!target.groups.iter().all(|group| head.groups.contains(group)), "the groups of other nodes"),
            (head.parts != target.parts as u64, "another size of history files"),
        ] {
            if differs {
                return Err(RestoreFault::OtherRestore(difference));
            }
        }
        let manifest = RestoreManifest {
            target: RestoreTarget { groups: head.groups, ..target.clone() },
            run: head.run.wrapping_add(1),
            checkpoints: head.checkpoints,
            verifier: bytes.slice(content.len() - reader.remaining()..content.len()),
        };
        if manifest.end() > cut { Err(RestoreFault::BeyondCut) } else { Ok(manifest) }
    }

    /// The bytes to store. Store them after each run, even without a new checkpoint, so that the next one checks other
    /// files.
    pub fn to_bytes(&self) -> Vec<u8> {
        let RestoreTarget { backup, map, groups, parts } = self.target.clone();
        let checkpoints = self.checkpoints.clone();
        let mut bytes = vec![VERSION];
        Head { backup, map, groups, parts: parts as u64, run: self.run, checkpoints }.encode(&mut bytes);
        bytes.reserve_exact(self.verifier.len() + size_of::<u128>());
        bytes.extend_from_slice(&self.verifier);
        let checksum = xxh3_128(&bytes);
        bytes.extend(checksum.to_be_bytes());
        bytes
    }

    pub fn target(&self) -> &RestoreTarget {
        &self.target
    }

    /// The saved state of the backup's reader; `None` before the first checkpoint.
    pub fn verifier(&self) -> Option<&Bytes> {
        self.checkpoints.is_some().then_some(&self.verifier)
    }

    /// The checkpoints have all changes below this timestamp, and no others.
    pub fn end(&self) -> Timestamp {
        self.checkpoints.as_ref().map_or(FIRST_TIMESTAMP, |checkpoints| checkpoints.end)
    }

    /// The slot of the checkpoints' snapshots. Continuing needs no others.
    pub fn slot(&self) -> Option<Slot> {
        self.checkpoints.as_ref().map(|checkpoints| checkpoints.slot)
    }

    /// The slot for the next checkpoints. It is never that of the finished snapshots.
    pub fn next_slot(&self) -> Slot {
        Slot(self.slot().unwrap_or(RESTORED_SLOT).0.saturating_add(1))
    }

    /// Names the checkpoints at the [next slot](Self::next_slot), which have all changes below `end`.
    ///
    /// # Panics
    /// Unless there is one for each group.
    pub fn advance(&mut self, mut groups: Vec<GroupCheckpoint>, end: Timestamp, verifier: Bytes) {
        groups.sort_by_key(|checkpoint| checkpoint.group);
        let ids = groups.iter().map(|checkpoint| &checkpoint.group);
        assert!(ids.eq(&self.target.groups), "all groups advance together");
        self.checkpoints = Some(Checkpoints { slot: self.next_slot(), end, groups });
        self.verifier = verifier;
    }

    pub(super) fn checkpoint_of(&self, group: GroupId) -> Option<&GroupCheckpoint> {
        self.checkpoints.as_ref()?.groups.iter().find(|checkpoint| checkpoint.group == group)
    }

    /// Whether this run reads the history file with this number, to find damage before the standby is needed.
    pub(super) fn scrubs(&self, file: u64) -> bool {
        file % RUNS_PER_SCRUB == self.run % RUNS_PER_SCRUB
    }
}
