//! Support for recovery, which reads a backup as one of its sources, and writes its result as a new backup.

use bytes::Bytes;
use drachma_ledger::backup::chain::{BackupPart, BackupTip};
use drachma_protocol::ids::ClusterId;
use drachma_protocol::message::changes::StreamOrigin;

use crate::store::{BackupStore, IfMissing, random};
use crate::{Backup, Error, KnownUsers};

/// The size at which an object is stored, in bytes.
const OBJECT_BYTES: usize = 8 << 20;

impl Backup {
    /// Passes every part to `each`, with the state after it.
    ///
    /// # Errors
    /// Those of `each`; if an object is missing or damaged.
    pub async fn each_part<E: From<Error>>(
        &self,
        mut each: impl FnMut(&BackupPart, &BackupTip) -> Result<(), E>,
    ) -> Result<(), E> {
        let mut parts = self.parts(self.first.clone());
        while let Some(part) = parts.next().await? {
            each(&part, &parts.tip)?;
        }
        Ok(())
    }
}

/// A new backup that is written from its parts, without a cluster.
pub struct BackupBuilder {
    backup: Backup,
    tip: BackupTip,
    packed: Vec<Bytes>,
    bytes: usize,
}

impl BackupBuilder {
    /// Creates a backup in an empty location. Its cluster id is random, so that no cluster can extend it.
    ///
    /// # Errors
    /// If the location is not empty, or cannot be written.
    pub async fn create(url: &str, origin: StreamOrigin) -> Result<BackupBuilder, Error> {
        let cluster = ClusterId(u128::from_le_bytes(random()?));
        let backup = Backup::create_in(BackupStore::open(url, None, IfMissing::Create)?, cluster, origin).await?;
        Ok(BackupBuilder { backup, tip: BackupTip::EMPTY, packed: Vec::new(), bytes: 0 })
    }

    /// Appends a part.
    ///
    /// # Errors
    /// If it does not continue the earlier parts, or cannot be stored.
    pub async fn add(&mut self, part: &BackupPart) -> Result<(), Error> {
        let corrupt = |corruption| self.backup.store.corrupt(self.backup.last.number + 1, corruption);
        self.tip.advance(part, self.backup.origin().layout.shards()).map_err(corrupt)?;
        let packed = part.pack().map_err(corrupt)?;
        self.bytes += packed.len();
        self.packed.push(packed);
        if self.bytes >= OBJECT_BYTES { self.flush().await } else { Ok(()) }
    }

    /// Stores the users, if they have a list.
    ///
    /// # Errors
    /// If the store fails, or has another writer.
    pub async fn add_users(&mut self, users: &KnownUsers) -> Result<(), Error> {
        if users.list.is_some() && !self.backup.append_users(users).await? {
            return Err(self.other_writer_error());
        }
        Ok(())
    }

    fn other_writer_error(&self) -> Error {
        Error::Usage(format!("another process writes to {}; stop it", self.backup.store.url))
    }

    /// Stores the parts that are still in memory.
    ///
    /// # Errors
    /// If the store fails, or has another writer.
    pub async fn flush(&mut self) -> Result<(), Error> {
        self.bytes = 0;
        if !self.packed.is_empty() && self.backup.append(std::mem::take(&mut self.packed), &self.tip).await?.is_none() {
            return Err(self.other_writer_error());
        }
        Ok(())
    }
}
