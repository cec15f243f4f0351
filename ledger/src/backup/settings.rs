//! Finds the settings and closings of ledgers at a cut for which a backup lacks some keys.
//!
//! Changes of keys expire, but the updates that cause these changes are permanent. So a value holds from one update to
//! the next, whether the backup has it from a change or from a scan, and whatever gaps lie in between.

use std::collections::BTreeMap;

use drachma_protocol::model::{Change, ChangeContent, Key, KeyEntry};
use drachma_protocol::time::Timestamp;
use drachma_protocol::wire::codec::wire_struct;

use super::chain::BackupPart;

/// Collects the values at a cut from all parts of a backup, including those after the cut.
#[derive(Default)]
pub struct SettingsSearch {
    /// The end of the changes so far.
    end: Timestamp,
    keys: BTreeMap<Key, Version>,
}
wire_struct!(SettingsSearch { end, keys });

/// The value that the last update before the cut has written to a key.
#[derive(Default)]
struct Version {
    /// The first value that was found since, and the timestamp of the last change that it may include.
    found: Option<(KeyEntry, Timestamp)>,
    /// The timestamp of the next update.
    replaced_at: Option<Timestamp>,
}
wire_struct!(Version { found, replaced_at });

impl SettingsSearch {
    /// Takes the next part. The cut may grow until a part reaches beyond it.
    pub fn add(&mut self, part: &BackupPart, cut: Timestamp) {
        match part {
            BackupPart::Changes(batch) => {
                for row in &batch.rows {
                    self.add_row(row, cut);
                }
                self.end = batch.until;
            }
            BackupPart::Keys(page) => {
                for (key, entry) in &page.rows {
                    self.add_entry(key, entry, page.last);
                }
            }
            BackupPart::Check(_) => {}
        }
    }

    /// In the rows of a transaction, updates come before keys.
    fn add_row(&mut self, row: &Change, cut: Timestamp) {
        let at = row.at.timestamp;
        if let ChangeContent::Key((key, Some(entry))) = &row.what {
            self.add_entry(key, entry, at);
        }
        let Some(updated) = row.what.updated() else { return };
        for key in updated.ledger_keys() {
            if at < cut {
                self.keys.insert(key, Version::default());
            } else if let Some(version) = self.keys.get_mut(&key) {
                version.replaced_at.get_or_insert(at);
            }
        }
    }

    fn add_entry(&mut self, key: &Key, entry: &KeyEntry, last: Timestamp) {
        let Some(version) = self.keys.get_mut(key) else { return };
        if version.found.is_none() && version.replaced_at.is_none() {
            version.found = Some((entry.detached(), last));
        }
    }

    /// The keys whose values at the cut are certain.
    pub fn finish(self) -> BTreeMap<Key, KeyEntry> {
        let mut certain = BTreeMap::new();
        for (key, Version { found, replaced_at }) in self.keys {
            // A scan is ahead of the changes, so it may have the value of the next update.
            if let Some((entry, last)) = found
                && last < replaced_at.unwrap_or(self.end)
            {
                certain.insert(key, entry);
            }
        }
        certain
    }
}
