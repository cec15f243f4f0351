//! Watches a prefix: lists its keys, and then follows the change stream.
//!
//! The stream begins at a cut that all groups have passed before the first page is read. So every change is in the list
//! or in the stream, and those that are in both are recognised by their revisions.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;

use super::{KeyError, Keys, first_page};
use crate::{
    Change, ChangeContent, ChangeCursor, ChangeFilter, Changes, Client, Key, KeyEntry, KeyList, Revision, StreamOrigin,
};

#[derive(Clone, Debug, Eq, PartialEq)]
pub enum KeyEvent {
    /// The key was listed, or has been written.
    Put { key: Key, entry: KeyEntry },
    /// The key was deleted, or has expired. One that vanished during the list may have had no `Put`.
    Deleted { key: Key, revision: Revision, has_expired: bool },
    /// All keys have been listed. The following events are changes, in the order of their commits.
    Listed,
}

/// The keys with a prefix, and then their changes. The revisions of each key rise from event to event.
///
/// ```no_run
/// # use drachma_client::keys::{KeyError, KeyEvent, Keys};
/// # async fn example(keys: Keys) -> Result<(), KeyError> {
/// let mut watch = keys.watch("config/").await?;
/// loop {
///     match watch.next().await? {
///         KeyEvent::Put { key, entry } => println!("{key:?} is {:?}", entry.value),
///         KeyEvent::Deleted { key, .. } => println!("{key:?} is gone"),
///         KeyEvent::Listed => println!("the configuration is complete"),
///     }
/// }
/// # }
/// ```
pub struct Watch {
    client: Client,
    origin: StreamOrigin,
    changes: Changes,
    /// The next page; `None` after the last.
    list: Option<KeyList>,
    /// The lowest revision that the stream can have.
    first_revision: Revision,
    /// The listed revisions that the stream has not reached yet.
    ahead: BTreeMap<Key, Revision>,
    events: VecDeque<KeyEvent>,
}

impl Keys {
    /// Watches the keys that begin with a prefix and that the user may read. It needs all groups.
    ///
    /// # Errors
    /// As [`Watch::next`].
    pub async fn watch(&self, prefix: impl AsRef<[u8]>) -> Result<Watch, KeyError> {
        let prefix = prefix.as_ref();
        self.watch_after_list(prefix, Some(first_page(prefix)?)).await
    }

    /// Without a list, the watch has only the changes that a read after this call may lack.
    pub(super) async fn watch_after_list(&self, prefix: &[u8], list: Option<KeyList>) -> Result<Watch, KeyError> {
        let client = self.client.clone();
        let origin = client.origin(None).await?;
        let cut = client.passed_cut(None).await?;
        let filter = ChangeFilter { keys: Some(Bytes::copy_from_slice(prefix)), ..ChangeFilter::NONE };
        let changes = client.changes(ChangeCursor::before(client.cluster(), cut), filter, None).await?;
        let first_revision = origin.revision_at(cut);
        Ok(Watch { client, origin, changes, list, first_revision, ahead: BTreeMap::new(), events: VecDeque::new() })
    }
}

impl Watch {
    /// Waits for the next event, however long nothing changes. No event is lost if the future is dropped.
    ///
    /// # Errors
    /// If any group is down for longer than the deadline: [`KeyError::Unknown`] during the list, and later
    /// [`ChangesError::Waiting`](crate::ChangesError::Waiting). Nothing is lost then, so call again. The other errors are
    /// final. After [`KeysTrimmed`](crate::ChangesError::KeysTrimmed), the watch has fallen too far behind: forget its
    /// keys, and begin a new one.
    pub async fn next(&mut self) -> Result<KeyEvent, KeyError> {
        loop {
            if let Some(event) = self.events.pop_front() {
                return Ok(event);
            }
            match self.list.clone() {
                Some(list) => self.read_page(list).await?,
                None => self.read_changes().await?,
            }
        }
    }

    async fn read_page(&mut self, list: KeyList) -> Result<(), KeyError> {
        let page = self.client.list_keys(&list, None).await?;
        for (key, entry) in page.rows {
            if entry.revision >= self.first_revision {
                self.ahead.insert(key.detached(), entry.revision);
            }
            self.events.push_back(KeyEvent::Put { key, entry });
        }
        self.list = page.next.map(|next| KeyList { from: Some(next), ..list });
        if self.list.is_none() {
            self.events.push_back(KeyEvent::Listed);
        }
        Ok(())
    }

    async fn read_changes(&mut self) -> Result<(), KeyError> {
        let Some(window) = self.changes.next(None).await? else { return Ok(()) };
        for row in window.rows {
            let event = self.event_of(row);
            self.events.extend(event);
        }
        let reached = self.origin.revision_at(window.until);
        self.ahead.retain(|_, listed| *listed >= reached);
        Ok(())
    }

    fn event_of(&self, row: Change) -> Option<KeyEvent> {
        let has_expired = row.is_key_expiry();
        let revision = self.origin.revision_at(row.at.timestamp);
        let ChangeContent::Key((key, entry)) = row.what else { return None };
        if key.is_reserved() || self.ahead.get(&key).is_some_and(|listed| *listed >= revision) {
            return None;
        }
        Some(match entry {
            Some(entry) => KeyEvent::Put { key, entry },
            None => KeyEvent::Deleted { key, revision, has_expired },
        })
    }
}
