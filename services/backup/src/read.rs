//! Reads a backup, and checks its chain on the way.

use std::path::Path;

use bytes::Bytes;
use drachma_types::ids::{ClusterId, GroupId};
use drachma_types::message::changes::StreamOrigin;
use drachma_types::model::{Change, KeyParts};
use drachma_types::stream::chain::{
    BackupCorruption, BackupHeader, BackupLink, BackupPart, BackupTip, ChangeBatch, FIRST_TIMESTAMP, UsersLocation,
    hash_of,
};
use drachma_types::stream::{ChangeWindow, Replay, SettingsSearch};
use drachma_types::time::{Date, Timestamp};
use drachma_types::wal::lineage::LogMark;
use tokio::sync::watch;

use crate::Error;
use crate::log_marks::LogMarks;
use crate::store::{BackupActivity, BackupStore, machine_memory};

/// An estimate of the memory for an account in the books.
const ACCOUNT_BYTES: u64 = 256;

/// A position in the chain, just after an object.
#[derive(Clone)]
pub(crate) struct ChainPosition {
    pub(crate) number: u64,
    pub(crate) hash: Bytes,
    pub(crate) tip: BackupTip,
    pub(crate) users_at: Option<UsersLocation>,
    pub(crate) marks: Vec<(GroupId, LogMark)>,
}

/// A backup, as far as it was written when it was opened.
pub struct Backup {
    pub(crate) store: BackupStore,
    pub(crate) header: BackupHeader,
    pub(crate) first: ChainPosition,
    pub(crate) last: ChainPosition,
    /// The marks for the next object.
    pub(crate) next_marks: LogMarks,
}

impl Backup {
    /// Opens the backup in a directory, or at a `file://` or `s3://` URL. An encrypted one needs its key file.
    ///
    /// # Errors
    /// If there is none, the key is wrong, or its first or last object is damaged or has a newer format version.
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
        let store = BackupStore::open(url, key, false)?;
        let bootstrap = store.get(0).await?;
        let numbers = store.list_numbers().await?;
        let mut backup = match bootstrap {
            Some(bootstrap) => Backup::from_header(store, &bootstrap)?,
            None if numbers.is_empty() => return Err(Error::Usage(format!("there is no backup in {url}"))),
            None => return Err(Error::Missing(store.object_url(0))),
        };
        // Binary search for the last readable object, beginning at the end. Format versions never decrease, because no
        // writer continues a backup that it cannot read.
        let mut number = numbers.last().copied().unwrap_or(0);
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
        let first =
            ChainPosition { number: 0, hash: hash_of(bytes), tip: BackupTip::EMPTY, users_at: None, marks: Vec::new() };
        store.enable_retries();
        Ok(Backup { store, header, last: first.clone(), first, next_marks: LogMarks::default() })
    }

    /// Moves the end of the backup to the object numbered `last`, if one is given.
    pub(crate) async fn up_to(mut self, last: Option<&u64>) -> Result<Backup, Error> {
        if let Some(&last) = last {
            self.last = self.position_after(last).await?;
        }
        Ok(self)
    }

    /// The cluster that was backed up.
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

    /// The position that each group's log had reached. Empty unless an operator has written the backup.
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

    /// An object with its hash and size, if it exists.
    pub(crate) async fn read_link(&self, number: u64) -> Result<Option<(BackupLink, Bytes, usize)>, Error> {
        let Some(bytes) = self.store.get(number).await? else { return Ok(None) };
        let link: BackupLink = self.store.unseal(number, &bytes)?;
        if link.backup != self.header.id {
            Err(self.store.corrupt(number, BackupCorruption::Foreign))
        } else if link.number != number {
            Err(self.store.corrupt(number, BackupCorruption::Unlinked))
        } else {
            Ok(Some((link, hash_of(&bytes), bytes.len())))
        }
    }

    pub(crate) async fn position_after(&self, number: u64) -> Result<ChainPosition, Error> {
        let (link, hash, _) =
            self.read_link(number).await?.ok_or_else(|| Error::Missing(self.store.object_url(number)))?;
        Ok(ChainPosition { number, hash, tip: link.tip, users_at: link.users_at, marks: link.marks })
    }

    /// The position before the object that covers a timestamp, by binary search.
    pub(crate) async fn position_before(&self, timestamp: Timestamp) -> Result<ChainPosition, Error> {
        let mut before = self.first.clone();
        let mut beyond = self.last.number;
        while beyond - before.number > 1 {
            let middle = self.position_after(before.number.midpoint(beyond)).await?;
            if middle.tip.end <= timestamp { before = middle } else { beyond = middle.number }
        }
        Ok(before)
    }

    /// Whether its end can be restored with keys.
    pub fn has_keys(&self) -> bool {
        self.last.tip.has_keys_at(self.end())
    }

    pub(crate) fn parts(&self, after: ChainPosition) -> PartReader<'_> {
        PartReader { backup: self, tip: after.tip.clone(), object: after, packed: Vec::new().into_iter() }
    }

    /// The changes from a timestamp on, without the opening accounts.
    pub fn windows(&self, since: Timestamp) -> Windows<'_> {
        Windows {
            parts: self.parts(self.first.clone()),
            since: since.max(FIRST_TIMESTAMP),
            has_begun: since <= FIRST_TIMESTAMP,
        }
    }

    /// Replays all changes below `cut`, and returns the books at the cut. `each` sees every transaction with the books
    /// after it. With `without_keys`, the only keys are the settings and closings of ledgers.
    ///
    /// # Errors
    /// Those of `each`; if the cut is beyond the end, or keys are wanted and not known there; if the backup is damaged.
    pub async fn replay<E: From<Error>>(
        &self,
        cut: Timestamp,
        without_keys: bool,
        each: impl AsyncFnMut(&[Change], &Replay) -> Result<(), E>,
    ) -> Result<Replay, E> {
        let (mut books, lost) = self.replay_without_lost_keys(cut, each).await?;
        match lost {
            _ if without_keys => books.keys.retain(|key, _| key.is_of_ledger()),
            Some(lost) if lost.listed().is_some() => return Err(Error::LostKeys { cut, parts: lost }.into()),
            Some(_) => return Err(Error::NoKeys(cut).into()),
            None => {}
        }
        Ok(books)
    }

    /// Like [`Backup::replay`], but tolerates a cut for which some keys are unknown. The books then lack those keys,
    /// and the second value says which they are. They keep those settings and closings of ledgers that are certain.
    ///
    /// # Errors
    /// Those of `each`; if the cut is beyond the end, or the backup is damaged.
    pub async fn replay_without_lost_keys<E: From<Error>>(
        &self,
        cut: Timestamp,
        mut each: impl AsyncFnMut(&[Change], &Replay) -> Result<(), E>,
    ) -> Result<(Replay, Option<KeyParts>), E> {
        if cut > self.end() {
            return Err(Error::BeyondEnd { cut, end: self.end() }.into());
        }
        fits_memory(self.origin())?;
        let mut books = Replay::new(self.origin());
        let mut parts = self.parts(self.first.clone());
        let mut has_keys = true;
        while parts.tip.end <= cut {
            let since = parts.tip.end;
            let part = match parts.next().await {
                // Damage after the cut does not matter.
                Err(Error::Missing(_) | Error::Object { .. }) if since == cut => break,
                part => part?,
            };
            let Some(part) = part else { break };
            let Some(transactions) = part.transactions_below(since, cut) else { break };
            for rows in transactions {
                books.apply(rows).map_err(|error| parts.books_error(error))?;
                each(rows, &books).await?;
            }
            part.apply_keys_and_checks(&parts.tip, &mut books).map_err(|error| parts.books_error(error))?;
            has_keys = parts.tip.has_keys_at(cut);
        }
        let lost = (!has_keys).then(|| books.lost.clone());
        if let Some(lost) = &lost {
            books.keys.retain(|key, _| !lost.has(key));
            books.keys.extend(self.search_settings(cut).await?.finish());
        }
        Ok((books, lost))
    }

    async fn search_settings(&self, cut: Timestamp) -> Result<SettingsSearch, Error> {
        let mut search = SettingsSearch::new(cut);
        let mut parts = self.parts(self.first.clone());
        loop {
            match parts.next().await {
                Ok(Some(part)) => search.add(&part),
                Ok(None) => return Ok(search),
                Err(Error::Missing(_) | Error::Object { .. }) if parts.tip.end >= cut => return Ok(search),
                Err(error) => return Err(error),
            }
        }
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

/// The parts of a backup in their order. Holds one object at a time.
pub(crate) struct PartReader<'a> {
    backup: &'a Backup,
    /// The state after the last part.
    pub(crate) tip: BackupTip,
    object: ChainPosition,
    packed: std::vec::IntoIter<Bytes>,
}

impl PartReader<'_> {
    pub(crate) async fn next(&mut self) -> Result<Option<BackupPart>, Error> {
        let Backup { store, header, last, .. } = self.backup;
        loop {
            let number = self.object.number;
            if let Some(packed) = self.packed.next() {
                let part = store.unpack(number, &packed)?;
                self.tip
                    .advance(&part, header.origin.layout.shards())
                    .map_err(|corruption| store.corrupt(number, corruption))?;
                let rows = if let BackupPart::Changes(batch) = &part { batch.rows.len() } else { 0 };
                store.activity.send_modify(|activity| {
                    activity.changes += rows as u64;
                    activity.position = self.tip.end;
                });
                return Ok(Some(part));
            }

            // The current object is exhausted. Check it against its summary.
            if self.tip != self.object.tip {
                return Err(store.corrupt(number, BackupCorruption::Invalid("its summary differs from its parts")));
            }
            if number == last.number {
                return if self.object.hash == last.hash {
                    Ok(None)
                } else {
                    Err(store.corrupt(number, BackupCorruption::Unlinked))
                };
            }

            // Load the next object, which must name the current one by its hash.
            let found = self.backup.read_link(number + 1).await?;
            let (link, hash, size) = found.ok_or_else(|| Error::Missing(store.object_url(number + 1)))?;
            if link.previous != self.object.hash {
                return Err(store.corrupt(link.number, BackupCorruption::Unlinked));
            }
            let earlier = self.object.users_at.map(|users_at| users_at.object);
            let newest = if link.users.is_some() { Some(link.number) } else { earlier };
            if link.users_at.map(|users_at| users_at.object) != newest {
                return Err(
                    store.corrupt(link.number, BackupCorruption::Invalid("it does not point to the newest users"))
                );
            }
            let done = number as f64 / last.number as f64;
            store.activity.send_modify(|activity| {
                activity.bytes += size as u64;
                activity.done = done;
            });
            self.object =
                ChainPosition { number: link.number, hash, tip: link.tip, users_at: link.users_at, marks: link.marks };
            self.packed = link.parts.into_iter();
        }
    }

    /// The error for a broken rule in the last part.
    pub(crate) fn books_error(&self, cause: impl ToString) -> Error {
        Error::Books { place: self.backup.store.object_url(self.object.number), cause: cause.to_string() }
    }
}

/// The changes of a backup; see [`Backup::windows`].
pub struct Windows<'a> {
    parts: PartReader<'a>,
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
