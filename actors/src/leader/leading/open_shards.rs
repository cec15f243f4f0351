//! Decides whether a write at level `any` may be acknowledged before it is applied. It may not if it could meet a shard
//! that is about to leave, or is not here: it would be dropped, although no leader was lost.

use drachma_protocol::ids::{GroupId, ShardId};
use drachma_protocol::message::command::{ClientCommand, CommandKind};
use drachma_protocol::model::{BATCH_LIMIT, Transaction, Transfer};
use drachma_protocol::placement::map::ShardMap;
use drachma_protocol::wire::codec::{Decode, Reader, from_slice};

/// The shards of the group that take every write. None before the leader serves.
#[derive(Clone, Debug, Default)]
pub(super) struct OpenShards(Option<(ShardMap, Vec<ShardId>)>);

impl OpenShards {
    /// The shards of the group from which no account can have left. The leader does not know where single accounts are.
    pub(super) fn new(map: &ShardMap, group: GroupId) -> OpenShards {
        OpenShards(Some((map.clone(), map.plain_shards_of(group))))
    }

    /// Replaces the open shards. `shards` must be sorted.
    pub(super) fn set(&mut self, shards: Vec<ShardId>) {
        if let Some((_, open)) = &mut self.0 {
            *open = shards;
        }
    }

    /// Whether a command uses only open shards. A costly transaction must also be the first of its entry, because
    /// others may use up its user's budget there.
    pub(super) fn accepts(&self, command: &ClientCommand, is_first: bool) -> bool {
        let Some((map, open)) = &self.0 else { return false };
        let is_open = |shard: ShardId| open.binary_search(&shard).is_ok();
        if command.kind == CommandKind::Transaction {
            let takes = |transaction: Transaction| {
                (is_first || !transaction.is_costly()) && transaction.shards(map).all(is_open)
            };
            return from_slice(&command.body).is_ok_and(takes);
        }
        let mut reader = Reader::new(&command.body);
        let Some(count) = reader.array_len().ok().filter(|count| *count as usize <= BATCH_LIMIT) else { return false };
        let takes = |transfer: Transfer| {
            [transfer.debit, transfer.credit].into_iter().filter_map(|id| map.shard_of(id)).all(is_open)
        };
        (0..count).all(|_| Transfer::decode(&mut reader).is_ok_and(takes))
    }
}
