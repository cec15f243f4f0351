//! Markers show that a restore or a recovery has lost a part of a run's manifest.
//!
//! A restore can cut between a page and a later payment in another group, because their clocks differ, and a recovery
//! can lose the page's group. But neither keeps a transaction and drops an earlier cancellation of the same group. So
//! before a run pays, it cancels one name in each group for each revision of its manifest: `RUN:sent:REVISION:N`,
//! where N is the first number that puts the name into that group.

use std::collections::{BTreeSet, HashSet};
use std::time::Duration;

use drachma_client::Status;
use drachma_client::books::{self, Books, TxnName};
use drachma_protocol::ids::{GroupId, TxnId};
use drachma_protocol::model::RecordReply;

pub(super) struct Markers<'a> {
    pub(super) books: &'a Books,
    /// The beginning of all names that the run uses for itself.
    pub(super) prefix: &'a str,
    pub(super) timeout: Duration,
}

impl Markers<'_> {
    /// Marks the revisions up to `latest` in every group, because a recovery can rebuild a payment from any of its
    /// groups, and shards may move during the run. A group that is added meanwhile relies on the others' markers.
    pub(super) async fn write(&self, latest: u64) -> Result<(), Status> {
        let map = self.books.client().current_map(Some(self.timeout)).await?.map;
        let groups: BTreeSet<GroupId> = map.owners.iter().copied().collect();
        let mut names = Vec::new();
        // Any number of revisions may be lost, and a reader only looks for the first one that it lacks.
        for revision in 1..=latest {
            let in_group = |group: &GroupId| {
                self.one_name_per_shard(revision).find(|name| map.owner(map.layout.shard_of_name(name)) == *group)
            };
            names.extend(groups.iter().filter_map(in_group));
        }
        for (name, record) in names.iter().zip(self.records(&names).await?) {
            if record == RecordReply::Absent {
                // Any outcome serves as a marker.
                let _ = self.books.cancel(name, Some(self.timeout)).await.map_err(|error| match error {
                    books::Error::Unknown(status) => status,
                    _ => Status::Denied,
                })?;
            }
        }
        Ok(())
    }

    /// Whether rows may have been sent under this revision. A restore regroups the shards, so it looks in all of them.
    pub(super) async fn exist(&self, revision: u64) -> Result<bool, Status> {
        let names: Vec<TxnName> = self.one_name_per_shard(revision).collect();
        Ok(self.records(&names).await?.iter().any(|record| *record != RecordReply::Absent))
    }

    fn one_name_per_shard(&self, revision: u64) -> impl Iterator<Item = TxnName> {
        let layout = self.books.client().map().map.layout;
        let shards = layout.shards();
        let mut seen = HashSet::new();
        (0_u64..)
            .map(move |number| format!("{}sent:{revision}:{number}", self.prefix))
            .map(|name| name.parse::<TxnName>().expect("the prefix is short, and a valid name"))
            .filter(move |name| seen.insert(layout.shard_of_name(name)))
            .take(shards)
    }

    async fn records(&self, names: &[TxnName]) -> Result<Vec<RecordReply>, Status> {
        let mut records = Vec::new();
        for names in names.chunks(super::LOOKUP_ROWS) {
            let txns: Vec<TxnId> = names.iter().map(|name| self.books.txn(name)).collect();
            records.extend(self.books.client().records(&txns, Some(self.timeout)).await?);
        }
        Ok(records)
    }
}
