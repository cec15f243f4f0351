//! Detects a cluster that was rolled back to older copies of its disks. It keeps its id, but its history has forked
//! from the backup's.

use std::hash::{DefaultHasher, Hash, Hasher};
use std::ops::Range;

use drachma_client::{ChangeCursor, ChangeFilter, Client};
use drachma_ledger::backup::chain::BackupPart;
use drachma_protocol::ids::TxnId;
use drachma_protocol::model::{Change, ChangeContent};
use drachma_protocol::time::Timestamp;

use crate::write::{TIMEOUT, WINDOW_BYTES};
use crate::{Backup, Error};

/// Identifies a sequence of transactions. It leaves out keys, whose changes the cluster drops.
#[derive(Default)]
struct HistoryDigest {
    hasher: DefaultHasher,
    last: Option<(Timestamp, TxnId)>,
}

impl HistoryDigest {
    fn add(&mut self, rows: &[Change]) {
        for row in rows.iter().filter(|row| is_permanent(row)) {
            let position = (row.at.timestamp, row.txn);
            // A transaction has several rows, and counts once.
            if self.last.replace(position) != Some(position) {
                (row.at.timestamp.0, row.txn.id.0, row.txn.first.0).hash(&mut self.hasher);
            }
        }
    }
}

/// Whether the cluster keeps a row permanently.
pub(crate) fn is_permanent(row: &Change) -> bool {
    !matches!(row.what, ChangeContent::Key(_))
}

impl Backup {
    /// Compares the backup, from its last object with rows to its end, with the cluster. Returns the timestamp of its
    /// last transaction.
    pub(crate) async fn compare_end(&self, client: &Client) -> Result<Option<Timestamp>, Error> {
        let before = self.position_before(self.last.tip.newest).await?;
        let mut own = HistoryDigest::default();
        if before.number < self.last.number {
            let number = before.number + 1;
            let link = self.require_link(number).await?.link;
            for packed in &link.parts {
                if let BackupPart::Changes(batch) = self.store.unpack(number, packed)? {
                    own.add(&batch.rows);
                }
            }
        }
        if self.cluster_digest(client, before.tip.end..self.end()).await?.hasher.finish() != own.hasher.finish() {
            return Err(Error::Diverged(self.store.url.clone()));
        }
        Ok(own.last.map(|(timestamp, _)| timestamp))
    }

    /// The cursor at the end of the backup. It names the last transaction, so that a reader can detect a rollback.
    pub fn cursor(&self) -> ChangeCursor {
        match self.last.tip.newest {
            Timestamp(0) => ChangeCursor::before(self.cluster(), self.end()),
            newest => ChangeCursor::through(self.cluster(), newest),
        }
    }

    /// Whether the backup contains the transaction just before a cursor. It does not if the backup and the cursor come
    /// from different histories, because the cluster's disks were rolled back.
    ///
    /// # Errors
    /// If an object is missing or damaged, or the store fails.
    pub async fn proves(&self, cursor: &ChangeCursor) -> Result<bool, Error> {
        if !cursor.needs_proof() {
            return Ok(true);
        }
        Ok(self.windows(cursor.claim().timestamp).next().await?.is_some_and(|window| cursor.is_proved_by(&window)))
    }

    /// Hashes a range of the cluster's stream. Waits while a group is down.
    async fn cluster_digest(&self, client: &Client, range: Range<Timestamp>) -> Result<HistoryDigest, Error> {
        let from = ChangeCursor::before(client.cluster(), range.start);
        let mut changes = loop {
            if let Some(changes) = self.stream_result(client.changes(from, ChangeFilter::LEDGER, TIMEOUT).await)? {
                break changes.window_bytes(WINDOW_BYTES).with_all_rights();
            }
        };
        changes.stop_at(Some(range.end));
        let mut digest = HistoryDigest::default();
        let mut timeouts = 0;
        loop {
            match self.next_window(&mut changes, &mut timeouts).await? {
                Some(Some(window)) => digest.add(&window.rows),
                Some(None) => return Ok(digest),
                None => {}
            }
        }
    }
}
