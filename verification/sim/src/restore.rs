//! Drives the real builder on the simulated disk of one machine, as `drachma backup restore` does.
//!
//! Some runs stop early, as a standby does. Others are killed or lose power, also within a checkpoint or between
//! the final snapshots. Each continues from the last manifest with new seeds and batches, so machines differ in
//! everything that must not matter.

use bytes::Bytes;
use drachma_ledger::backup::Replay;
use drachma_ledger::backup::chain::BackupPart;
use drachma_ledger::restore::{
    GroupBuilder, GroupRows, RestoreManifest, RestoreTarget, RowSplitter, UNFOUNDED, check_outcomes,
};
use drachma_ledger::snapshot::file::{self, LedgerSetup, SnapshotName};
use drachma_ledger::wal::device::Device as _;
use drachma_ledger::{Genesis, Ledger, RESTORED_SLOT};
use drachma_protocol::format::FORMAT;
use drachma_protocol::ids::GroupId;
use drachma_protocol::message::changes::StreamOrigin;
use drachma_protocol::message::command::Capacity;
use drachma_protocol::rng::Rng;
use drachma_protocol::time::Timestamp;
use drachma_protocol::wire::codec::{from_stored, to_vec};

use crate::backup;
use crate::disk::device::Device;
use crate::disk::{Crash, rows};
use crate::draw::pick;

/// The most batches of rows in one run.
const BATCHES: u64 = 6;

/// The input of a restore, which all machines share.
pub(crate) struct RestoreJob<'a> {
    pub(crate) origin: &'a StreamOrigin,
    pub(crate) parts: &'a [BackupPart],
    /// That of any group. The cut is its last ancestor's.
    pub(crate) genesis: Genesis,
    pub(crate) table_parts: usize,
    /// Whether it drops the requests of unfinished closings, as the command does with a warning.
    pub(crate) drops_closings: bool,
}

/// The work directory of a restore.
pub(crate) struct Machine {
    pub(crate) device: Device,
    target: RestoreTarget,
    manifest: Option<Bytes>,
    /// The digests of its groups, once the restore has finished.
    pub(crate) digests: Vec<(GroupId, u128)>,
    /// The events of its runs, for the coverage.
    pub(crate) events: Vec<&'static str>,
}

/// The rows of each group, up to a timestamp.
type Batch = (Timestamp, Vec<GroupRows>);

fn text(error: impl std::fmt::Display) -> String {
    error.to_string()
}

impl RestoreJob<'_> {
    fn cut(&self) -> Timestamp {
        self.genesis.ancestors.last().expect("a restored cluster has an ancestor").1
    }

    /// Restores these groups. The last run follows `interruptions` others.
    pub(crate) fn build(&self, groups: Vec<GroupId>, interruptions: u64, rng: &mut Rng) -> Result<Machine, String> {
        let mut device = Device::default();
        device.history = rows::Files::new(rng.next_u64());
        let target = RestoreTarget { backup: 0, map: self.genesis.map.clone(), groups, parts: self.table_parts };
        let mut machine = Machine { device, target, manifest: None, digests: Vec::new(), events: Vec::new() };
        for _ in 0..interruptions {
            self.run(&mut machine, 20, rng)?;
            let crash = pick(rng, &[Crash::Kill, Crash::PowerLoss { torn: 500 }]);
            machine.device.crash(crash, rng);
            machine.events.push("restore killed");
        }
        self.run(&mut machine, 0, rng)?;
        Ok(machine)
    }

    /// The state of a finished group.
    pub(crate) fn load(&self, machine: &mut Machine, group: GroupId) -> Result<Ledger, String> {
        let name = SnapshotName { cluster: UNFOUNDED, group, slot: RESTORED_SLOT };
        let genesis = Genesis { group, ..self.genesis.clone() };
        let mut history = machine.device.history.clone();
        file::load(
            &mut machine.device,
            &mut history,
            name,
            LedgerSetup { seed: 0, genesis: &genesis, parts: self.table_parts },
            FORMAT,
        )
        .map_err(text)
    }

    /// One run of the command, which ends at each step with a chance of `stops` percent.
    fn run(&self, machine: &mut Machine, stops: u64, rng: &mut Rng) -> Result<(), String> {
        let Machine { device, target, manifest: stored, digests, events } = machine;
        let mut manifest = match stored.clone() {
            Some(bytes) => {
                events.push("restore continued");
                RestoreManifest::resume(bytes, target, self.cut()).map_err(text)?
            }
            None => RestoreManifest::new(target.clone()),
        };
        remove_other_snapshots(device, &manifest)?;
        let mut history = device.history.clone();
        device.awaits_snapshots = false;
        let mut builders = Vec::new();
        for group in &target.groups {
            let builder = GroupBuilder::open(device, &mut history, &manifest, *group, rng.next_u64()).map_err(text)?;
            builders.push((*group, builder));
        }

        let (batches, books) = self.read(&manifest, rng)?;
        for (end, batch) in batches {
            for ((_, builder), rows) in builders.iter_mut().zip(batch) {
                builder.add(&mut history, rows).map_err(text)?;
            }
            if rng.chance(50) {
                // The manifest advances only when the checkpoints of all groups are durable, so a run that stops in
                // between resumes from the previous ones.
                let mut checkpoints = Vec::new();
                for (group, builder) in &mut builders {
                    checkpoints.push(builder.checkpoint(device, manifest.next_slot()).map_err(text)?);
                    if rng.chance(stops) {
                        return Ok(());
                    }
                    device.complete_snapshot_ops(*group);
                }
                manifest.advance(checkpoints, end, Bytes::new());
                *stored = Some(manifest.to_bytes().into());
                remove_other_snapshots(device, &manifest)?;
            }
            if rng.chance(stops) {
                return Ok(());
            }
        }

        device.awaits_snapshots = true;
        let mut finished = Vec::new();
        for (group, builder) in builders {
            let genesis = Genesis { group, ..self.genesis.clone() };
            finished.push(builder.finish(device, &mut history, &genesis, Capacity::default(), &books).map_err(text)?);
            if rng.chance(stops) {
                return Ok(());
            }
        }
        *digests = finished.iter().map(|restored| (restored.group, restored.digest)).collect();
        check_outcomes(target, &books, &finished).map_err(text)
    }

    /// The rows that the manifest's checkpoints lack, and the books at the cut.
    fn read(&self, manifest: &RestoreManifest, rng: &mut Rng) -> Result<(Vec<Batch>, Replay), String> {
        let wanted = manifest.end()..self.cut();
        let mut ends: Vec<_> = backup::rows(self.parts).map(|row| row.at.timestamp).collect();
        ends.retain(|timestamp| wanted.contains(timestamp));
        ends.push(wanted.end);
        let mut ends: Vec<_> = (0..rng.below(BATCHES)).map(|_| pick(rng, &ends)).collect();
        ends.sort_unstable_by(|one, other| other.cmp(one));

        let mut splitter = RowSplitter::new(manifest.target());
        let mut batches = Vec::new();
        let (mut books, _) = backup::replay(self.origin, self.parts, wanted.end, |transaction, books| {
            let timestamp = transaction[0].at.timestamp;
            while let Some(end) = ends.pop_if(|end| *end <= timestamp) {
                batches.push((end, splitter.take()));
            }
            if wanted.contains(&timestamp) {
                splitter.add(transaction, books);
            }
        })?;
        batches.push((wanted.end, splitter.take()));
        if manifest.slot().is_some() {
            // A run that continues has books that were saved.
            books = from_stored(&to_vec(&books)).map_err(text)?;
        }
        if self.drops_closings {
            books.remove_unfinished_closings();
        }
        Ok((batches, books))
    }
}

fn remove_other_snapshots(device: &mut Device, manifest: &RestoreManifest) -> Result<(), String> {
    for (group, slot) in device.snapshots().map_err(text)? {
        if Some(slot) != manifest.slot() {
            device.remove_snapshot(group, slot).map_err(text)?;
        }
    }
    device.sync_names().map_err(text)?;
    device.complete_ops();
    Ok(())
}
