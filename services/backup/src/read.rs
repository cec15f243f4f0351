//! Reads a backup, and checks its chain on the way.

use std::path::Path;

use bytes::Bytes;
use drachma_ledger::backup::chain::{
    BackupCorruption, BackupHeader, BackupLink, BackupPart, BackupTip, ChangeBatch, FIRST_TIMESTAMP, UsersLocation,
    hash_of,
};
use drachma_protocol::ids::{ClusterId, GroupId, NodeId};
use drachma_protocol::log::lineage::LogMark;
use drachma_protocol::log::proof::MarkProof;
use drachma_protocol::message::changes::StreamOrigin;
use drachma_protocol::model::KeyParts;
use drachma_protocol::stream::ChangeWindow;
use drachma_protocol::time::{Date, Timestamp};
use tokio::sync::watch;

use crate::Error;
use crate::log_marks::LogMarks;
use crate::parts::PartReader;
use crate::store::{BackupActivity, BackupStore, IfMissing, machine_memory};

/// An estimate of the memory for an account in the books.
const ACCOUNT_BYTES: u64 = 256;
/// The number of objects that are read back to name the keys of a gap in an error.
const GAP_SEARCH_OBJECTS: u64 = 64;

/// A position in the chain, just after an object.
#[derive(Clone)]
pub(crate) struct ChainPosition {
    pub(crate) number: u64,
    pub(crate) hash: Bytes,
    pub(crate) tip: BackupTip,
    pub(crate) users_at: Option<UsersLocation>,
    pub(crate) marks: Vec<(GroupId, LogMark)>,
    pub(crate) proofs: Vec<(GroupId, NodeId, MarkProof)>,
    pub(crate) current_at: Option<Date>,
}

impl ChainPosition {
    /// The position after an object whose stored bytes have this hash.
    pub(crate) fn after(link: &BackupLink, hash: Bytes) -> ChainPosition {
        ChainPosition {
            number: link.number,
            hash,
            tip: link.tip.clone(),
            users_at: link.users_at,
            marks: link.marks.clone(),
            proofs: link.proofs.clone(),
            current_at: link.current_at,
        }
    }
}

/// An object of the chain, with the hash and the size of its stored bytes.
pub(crate) struct StoredLink {
    pub(crate) link: BackupLink,
    pub(crate) hash: Bytes,
    pub(crate) size: usize,
}

/// A backup, as far as it was written when it was opened.
pub struct Backup {
    pub(crate) store: BackupStore,
    pub(crate) header: BackupHeader,
    pub(crate) first: ChainPosition,
    pub(crate) last: ChainPosition,
    pub(crate) next_marks: LogMarks,
}

impl Backup {
    /// Opens the backup in a directory, or at a `file://` or `s3://` URL. An encrypted one needs its key file.
    ///
    /// # Errors
    /// If there is none, the key is wrong, it is from version 0.3.0 or earlier, or its first or last object is
    /// damaged or has a newer format version.
    pub async fn open(url: &str, key: Option<&Path>) -> Result<Backup, Error> {
        let (backup, newer) = Backup::open_readable(url, key).await?;
        newer.map_or(Ok(backup), Err)
    }

    /// Opens a backup that a newer release may have continued. The result then ends before the first object with a
    /// newer format version, whose error is returned with it. The caller must not present that end as the end of the
    /// backup.
    ///
    /// # Errors
    /// Otherwise those of [`Backup::open`].
    pub async fn open_readable(url: &str, key: Option<&Path>) -> Result<(Backup, Option<Error>), Error> {
        let store = BackupStore::open(url, key, IfMissing::Fail)?;
        let bootstrap = store.get(0).await?;
        let mut number = store.last_number().await?;
        let mut backup = match bootstrap {
            Some(bootstrap) => Backup::from_header(store, &bootstrap)?,
            None if number == 0 => return Err(Error::NoBackup(url.to_owned())),
            None => return Err(Error::Missing(store.object_url(0))),
        };
        // Binary search for the last readable object, beginning at the end. Format versions never decrease, because no
        // writer continues a backup that it cannot read.
        let mut beyond = number;
        let mut newer = None;
        while number > backup.last.number {
            match backup.position_after(number).await {
                Ok(after) => backup.last = after,
                Err(error @ Error::Object { corruption: BackupCorruption::FormatVersion(_), .. }) => {
                    beyond = number;
                    newer = Some(error);
                }
                Err(error) => return Err(error),
            }
            number = backup.last.number.midpoint(beyond);
        }
        Ok((backup, newer))
    }

    /// A backup that consists of only this bootstrap object.
    pub(crate) fn from_header(mut store: BackupStore, bytes: &Bytes) -> Result<Backup, Error> {
        let header: BackupHeader = store.unseal(0, bytes)?;
        if !header.origin.is_valid() {
            return Err(store.corrupt(0, BackupCorruption::Invalid("its shards or opening accounts are impossible")));
        }
        // The objects of 0.3.0 and 0.4.0 have the same format version, so only the cluster's id tells them apart. The
        // backup that a recovery writes has a random id, but descends from the cluster that was recovered.
        let parent = header.origin.ancestors.last().map(|(cluster, _)| *cluster);
        if !header.cluster.is_tagged() && !parent.is_some_and(ClusterId::is_tagged) {
            return Err(Error::TooOld(store.url));
        }
        let first = ChainPosition {
            number: 0,
            hash: hash_of(bytes),
            tip: BackupTip::EMPTY,
            users_at: None,
            marks: Vec::new(),
            proofs: Vec::new(),
            current_at: None,
        };
        store.enable_retries();
        Ok(Backup { store, header, last: first.clone(), first, next_marks: LogMarks::default() })
    }

    /// The backup as it was when its [last object](Backup::last_object) had this number and this hash.
    ///
    /// # Errors
    /// If it has no such object.
    pub async fn ending_at(mut self, number: u64, hash: &[u8]) -> Result<Backup, Error> {
        if number < self.last.number {
            self.last = if number == 0 { self.first.clone() } else { self.position_after(number).await? };
        }
        if self.hash() != hash {
            return Err(Error::Usage(format!(
                "{} is another backup than the restore was prepared for, or lacks its object {number}; name that \
                 backup, or prepare again",
                self.store.url
            )));
        }
        Ok(self)
    }

    /// Its random id, which only its copies share.
    pub fn id(&self) -> u128 {
        self.header.id
    }

    pub fn last_object(&self) -> u64 {
        self.last.number
    }

    pub fn cluster(&self) -> ClusterId {
        self.header.cluster
    }

    /// The state before its first change.
    pub fn origin(&self) -> &StreamOrigin {
        &self.header.origin
    }

    /// The backup has all changes below this timestamp.
    pub fn end(&self) -> Timestamp {
        self.last.tip.end
    }

    /// The backup has all changes dated before this.
    pub fn complete_before(&self) -> Date {
        self.last.tip.complete
    }

    /// The position that each group's log had reached.
    pub fn marks(&self) -> Vec<(GroupId, LogMark)> {
        self.last.marks.clone()
    }

    /// The SHA-256 of the last object, which covers all others.
    pub fn hash(&self) -> &[u8] {
        &self.last.hash
    }

    /// Follows the progress of reading or writing.
    pub fn activity(&self) -> watch::Receiver<BackupActivity> {
        self.store.activity.subscribe()
    }

    pub(crate) async fn read_link(&self, number: u64) -> Result<Option<StoredLink>, Error> {
        let Some(bytes) = self.store.get(number).await? else { return Ok(None) };
        let link = self.store.unseal_link(self.id(), number, &bytes)?;
        Ok(Some(StoredLink { link, hash: hash_of(&bytes), size: bytes.len() }))
    }

    /// Reads an object that must exist.
    pub(crate) async fn require_link(&self, number: u64) -> Result<StoredLink, Error> {
        self.read_link(number).await?.ok_or_else(|| Error::Missing(self.store.object_url(number)))
    }

    pub(crate) async fn position_after(&self, number: u64) -> Result<ChainPosition, Error> {
        let StoredLink { link, hash, .. } = self.require_link(number).await?;
        Ok(ChainPosition::after(&link, hash))
    }

    /// The position before the object that covers a timestamp, by binary search.
    pub(crate) async fn position_before(&self, timestamp: Timestamp) -> Result<ChainPosition, Error> {
        self.last_position_where(|tip| tip.end <= timestamp).await
    }

    /// Bisects for the last position before the end whose tip is early enough.
    pub(crate) async fn last_position_where(
        &self,
        is_early: impl Fn(&BackupTip) -> bool,
    ) -> Result<ChainPosition, Error> {
        let mut before = self.first.clone();
        let mut beyond = self.last.number;
        while beyond - before.number > 1 {
            let middle = self.position_after(before.number.midpoint(beyond)).await?;
            if is_early(&middle.tip) { before = middle } else { beyond = middle.number }
        }
        Ok(before)
    }

    /// Whether its end can be restored with keys.
    pub fn has_keys(&self) -> bool {
        self.last.tip.has_keys_at(self.end())
    }

    pub(crate) fn parts(&self, after: ChainPosition) -> PartReader<'_> {
        PartReader::new(self, after)
    }

    /// The changes from a timestamp on, without the opening accounts.
    pub fn windows(&self, since: Timestamp) -> Windows<'_> {
        Windows {
            parts: self.parts(self.first.clone()),
            since: since.max(FIRST_TIMESTAMP),
            has_begun: since <= FIRST_TIMESTAMP,
        }
    }

    /// The timestamp of the first change with this date or a later one, and whether it is the backup's very first.
    ///
    /// # Errors
    /// If an object is missing or damaged, or the store fails.
    pub async fn first_dated(&self, date: Date) -> Result<Option<(Timestamp, bool)>, Error> {
        // Dates are not in order, but no timestamp is below its date.
        let mut parts = self.parts(self.position_before(date.into()).await?);
        let mut is_first = parts.tip.newest == Timestamp(0);
        while let Some(part) = parts.next().await? {
            for row in part.rows() {
                if row.at.date >= date {
                    return Ok(Some((row.at.timestamp, is_first)));
                }
                is_first = false;
            }
        }
        Ok(None)
    }

    /// Checks, without a replay, that a cut can be restored with all keys.
    ///
    /// # Errors
    /// If it cannot, or an object near it is missing or damaged.
    pub async fn check_keys_at(&self, cut: Timestamp) -> Result<(), Error> {
        self.check_cut(cut)?;
        let mut parts = self.parts(self.position_before(cut).await?);
        let mut tip = parts.tip.clone();
        // A scan may end exactly at the cut, and a gap may begin there.
        while tip.end <= cut && parts.next().await?.is_some() && (tip.end < cut || parts.tip.end == cut) {
            tip = parts.tip.clone();
        }
        if tip.has_keys_at(cut) {
            return Ok(());
        }
        match self.lost_keys_at(cut).await? {
            parts if parts.listed().is_some() => Err(Error::LostKeys { cut, parts }),
            _ => Err(Error::NoKeys(cut)),
        }
    }

    /// The keys of the gap that a cut is in; all keys if that gap has begun long before.
    async fn lost_keys_at(&self, cut: Timestamp) -> Result<KeyParts, Error> {
        let number = self.position_before(cut).await?.number.saturating_sub(GAP_SEARCH_OBJECTS);
        let mut parts = self.parts(if number == 0 { self.first.clone() } else { self.position_after(number).await? });
        let mut lost = KeyParts::default();
        while parts.tip.end < cut {
            let begins_gap = parts.tip.has_keys_at(parts.tip.end);
            let Some(part) = parts.next().await? else { break };
            let BackupPart::Changes(batch @ ChangeBatch { trimmed: Some(_), .. }) = part else { continue };
            if begins_gap { lost = batch.lost } else { lost.add(&batch.lost, KeyParts::LIMIT) }
        }
        Ok(lost)
    }

    pub(crate) fn check_cut(&self, cut: Timestamp) -> Result<(), Error> {
        if cut > self.end() { Err(Error::BeyondEnd { cut, end: self.end() }) } else { Ok(()) }
    }
}

/// Checks that the opening accounts fit into this machine's memory. A bootstrap object of a few bytes can declare a
/// billion.
///
/// # Errors
/// If they do not.
pub fn fits_memory(origin: &StreamOrigin) -> Result<(), Error> {
    fits(origin.accounts, machine_memory())
}

pub(crate) fn fits(accounts: u64, memory: Option<u64>) -> Result<(), Error> {
    if memory.is_some_and(|memory| accounts > memory / ACCOUNT_BYTES) { Err(Error::TooLarge(accounts)) } else { Ok(()) }
}

pub struct Windows<'a> {
    pub(crate) parts: PartReader<'a>,
    since: Timestamp,
    has_begun: bool,
}

impl Windows<'_> {
    /// The next window; `None` at the end of the backup.
    ///
    /// # Errors
    /// If an object is missing or damaged, or the store fails.
    pub async fn next(&mut self) -> Result<Option<ChangeWindow>, Error> {
        let backup = self.parts.backup;
        if !self.has_begun {
            self.parts = backup.parts(backup.position_before(self.since).await?);
            self.has_begun = true;
        }
        while let Some(part) = self.parts.next().await? {
            if let BackupPart::Changes(ChangeBatch { until, trimmed, mut rows, lost, .. }) = part
                && until > self.since
            {
                let since = std::mem::replace(&mut self.since, until);
                rows.retain(|row| row.at.timestamp >= since);
                let trimmed = trimmed.filter(|trimmed| *trimmed >= since);
                let is_current = until == backup.end();
                let complete = if is_current { backup.complete_before() } else { self.parts.tip.complete };
                let newest = rows.last().map(|row| row.at.timestamp).unwrap_or_default();
                return Ok(Some(ChangeWindow {
                    since,
                    until,
                    rows,
                    complete,
                    trimmed,
                    lost,
                    newest,
                    is_current,
                    is_long: false,
                }));
            }
        }
        Ok(None)
    }
}
