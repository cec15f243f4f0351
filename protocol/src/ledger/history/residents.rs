//! Decides which rows of the history count for an account, on any thread.
//!
//! **A row that has stopped counting never counts again**: a shard that returns begins at a later position. So the answer for
//! an existing row may come from an older copy of [`Residents`], and the [clean-up](super::sweep) needs no entry in the log.

use super::linked::Log;
use crate::ids::{AccountId, ShardId};
use crate::message::moves::HistoryCursor;
use crate::placement::layout::Layout;

/// What decides whether a row counts for an account.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Origin {
    pub(crate) log: Log,
    pub(crate) position: u64,
}

/// The shards whose rows a group needs: those that it has, and those that are arriving. Derived from the replicated state.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Residents {
    layout: Layout,
    /// Where the rows of each shard begin; `None` for shards that are elsewhere.
    since: Vec<Option<HistoryCursor>>,
}

impl Residents {
    /// `since` has an item for each shard of the layout.
    pub(crate) fn new(layout: Layout, since: Vec<Option<HistoryCursor>>) -> Residents {
        Residents { layout, since }
    }

    /// The number of shards in the cluster.
    pub(crate) fn shards(&self) -> usize {
        self.since.len()
    }

    /// The shard in which a row counts for an account, or will when its copy has arrived.
    pub(crate) fn shard_of(&self, account: AccountId, at: Origin) -> Option<ShardId> {
        let shard = self.layout.shard_of(account)?;
        let since = self.since[usize::from(shard.0)]?;
        let since = match at.log {
            Log::Posted => since.posted,
            Log::Ids => since.outcomes,
            Log::Balances => since.balances,
        };
        (since <= at.position).then_some(shard)
    }

    /// Whether a row counts for an account, or will. An id outside all ranges never moves, so its outcomes stay.
    pub(crate) fn needs(&self, account: AccountId, at: Origin) -> bool {
        self.shard_of(account, at).is_some() || self.layout.shard_of(account).is_none()
    }

    /// Whether a shard is here or arriving.
    pub(crate) fn has(&self, shard: ShardId) -> bool {
        self.since[usize::from(shard.0)].is_some()
    }

    /// Whether some rows may count here that do not in `newer`.
    pub(crate) fn exceeds(&self, newer: &Residents) -> bool {
        self.since.iter().zip(&newer.since).any(|(old, new)| old.is_some() && old != new)
    }
}
