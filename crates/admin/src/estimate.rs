//! Estimates a group's size and copy time, with constants from docs/reference/performance-under-change.md.

use drachma_protocol::ids::{GroupId, NodeId};
use drachma_protocol::message::operator::{
    NoArguments, OperatorAnswer, OperatorCall, PageCall, PostedPage, ShardStatus,
};

use crate::{Admin, Error};

/// The bytes per second at which a new replica of a loaded group gets the state.
pub(crate) const SNAPSHOT_RATE: u64 = 8 << 20;
/// The bytes of an account in a copy.
const ACCOUNT_BYTES: u64 = 25;
/// The bytes of a posted transfer in a copy, with the outcome of its id.
const POSTING_BYTES: u64 = 57;

/// The bytes of a shard with this many rows of history.
pub(crate) fn shard_bytes(shard: &ShardStatus, postings: u64) -> u64 {
    let accounts = shard.accounts.saturating_mul(ACCOUNT_BYTES);
    accounts.saturating_add(shard.key_bytes).saturating_add(postings.saturating_mul(POSTING_BYTES))
}

/// The bytes of a group's state, according to one of its nodes.
pub(crate) async fn group_bytes(admin: &Admin, group: GroupId, node: NodeId) -> Result<u64, Error> {
    let history = postings(admin, group, node, PageCall { from: 0, limit: 0 }).await?.total;
    match admin.ask(node, group, OperatorCall::Shards(NoArguments {})).await? {
        OperatorAnswer::Shards(page) => {
            let tables = page.shards.iter().map(|shard| shard_bytes(shard, 0));
            Ok(tables.fold(history.saturating_mul(POSTING_BYTES), u64::saturating_add))
        }
        other => Err(Error::unexpected(&other)),
    }
}

/// A page of the transfers that a replica has posted.
pub(crate) async fn postings(admin: &Admin, group: GroupId, node: NodeId, page: PageCall) -> Result<PostedPage, Error> {
    match admin.ask(node, group, OperatorCall::Posted(page)).await? {
        OperatorAnswer::Posted(page) => Ok(page),
        other => Err(Error::unexpected(&other)),
    }
}
