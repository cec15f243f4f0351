//! Finds an id with two outcomes, with 8 bytes on disk for each id.
//!
//! A hash of 74 bits stands for each id: 10 bits choose its partition, which stores the others. Among a billion ids, two
//! share a hash in one of 40,000 verifications. So a match is only a suspicion, which the backup must confirm.

use std::collections::HashSet;

use drachma_ledger::backup::Verifier;
use drachma_protocol::ids::TxnId;
use xxhash_rust::xxh3::xxh3_128_with_seed;

use crate::scratch::{Block, ScratchFile};
use crate::store::random;
use crate::{Backup, Error};

/// The search holds one partition in memory: about 20 MB for a billion ids.
const PARTITIONS: usize = 1024;
/// The number of hashes in a block. All partitions together buffer up to 16 MiB.
const BLOCK_HASHES: usize = 2048;
/// This many matches are no coincidence, so the search needs no more.
const SUSPECTS_LIMIT: usize = 1000;

/// The index of a partition, and the bits that it stores.
type IdHash = (usize, u64);

pub(crate) struct DuplicateFinder {
    /// Random, so that no client can choose ids that collide.
    seed: u64,
    partitions: Vec<Partition>,
    scratch: ScratchFile,
}

#[derive(Clone, Default)]
struct Partition {
    blocks: Vec<Block>,
    buffered: Vec<u64>,
}

impl DuplicateFinder {
    pub(crate) fn new() -> Result<DuplicateFinder, Error> {
        let partitions = vec![Partition::default(); PARTITIONS];
        Ok(DuplicateFinder { seed: u64::from_le_bytes(random()?), partitions, scratch: ScratchFile::temporary()? })
    }

    fn hash(&self, id: TxnId) -> IdHash {
        let hash = xxh3_128_with_seed([id.id.0, id.first.0].map(u128::to_le_bytes).as_flattened(), self.seed);
        ((hash >> 64) as usize % PARTITIONS, hash as u64)
    }

    pub(crate) fn add(&mut self, id: TxnId) -> Result<(), Error> {
        let (index, bits) = self.hash(id);
        let partition = &mut self.partitions[index];
        partition.buffered.push(bits);
        if partition.buffered.len() >= BLOCK_HASHES {
            let block: Vec<_> = partition.buffered.drain(..).map(u64::to_le_bytes).collect();
            partition.blocks.push(self.scratch.append(block.as_flattened())?);
        }
        Ok(())
    }

    /// An id that has two outcomes in the backup. All its ids must have been added.
    pub(crate) async fn find(&self, backup: &Backup) -> Result<Option<TxnId>, Error> {
        let suspects = self.suspects().await?;
        if suspects.is_empty() {
            return Ok(None);
        }
        let mut seen = HashSet::new();
        let mut parts = backup.parts(backup.first.clone());
        while let Some(part) = parts.next().await? {
            for id in part.rows().iter().filter_map(Verifier::decided_id) {
                if suspects.contains(&self.hash(id)) && !seen.insert(id) {
                    return Ok(Some(id));
                }
            }
        }
        Ok(None)
    }

    async fn suspects(&self) -> Result<HashSet<IdHash>, Error> {
        let mut suspects = HashSet::new();
        let mut seen = HashSet::new();
        for (index, partition) in self.partitions.iter().enumerate() {
            seen.clear();
            let mut note = |bits| {
                if !seen.insert(bits) && suspects.len() < SUSPECTS_LIMIT {
                    suspects.insert((index, bits));
                }
            };
            for block in &partition.blocks {
                for bytes in self.scratch.read(block)?.as_chunks().0 {
                    note(u64::from_le_bytes(*bytes));
                }
                tokio::task::yield_now().await;
            }
            for bits in &partition.buffered {
                note(*bits);
            }
        }
        Ok(suspects)
    }
}

#[cfg(test)]
mod tests {
    use drachma_protocol::ids::{AccountId, TransferId};

    use super::*;

    fn txn(id: u128) -> TxnId {
        TxnId { id: TransferId(id), first: AccountId(7) }
    }

    #[tokio::test]
    async fn an_id_is_suspected_after_its_first_outcome_has_left_the_memory() {
        let mut ids = DuplicateFinder::new().unwrap();
        let (index, _) = ids.hash(txn(1));
        ids.partitions[index].buffered.extend(1..BLOCK_HASHES as u64);
        ids.add(txn(1)).unwrap();
        assert!(ids.partitions[index].buffered.is_empty());
        assert!(ids.suspects().await.unwrap().is_empty());
        ids.add(txn(1)).unwrap();
        assert_eq!(ids.suspects().await.unwrap(), HashSet::from([ids.hash(txn(1))]));
    }
}
