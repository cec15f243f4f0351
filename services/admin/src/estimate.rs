//! Estimates a group's size and copy time, with constants that were measured on two shared cores.

use drachma_protocol::ids::{GroupId, NodeId};
use drachma_protocol::message::operator::{
    NoArguments, OperatorAnswer, OperatorCall, PageCall, PostedPage, ShardStatus,
};

use crate::{Admin, Error};

/// The bytes per second at which a new replica of a loaded group copies its files, on a modest disk and network.
pub(crate) const SNAPSHOT_RATE: u64 = 64 << 20;
/// The bytes of an account in a copy.
const ACCOUNT_BYTES: u64 = 25;
/// The bytes of a posted transfer in a copy, with the outcome of its id.
const POSTING_BYTES: u64 = 57;

pub(crate) fn shard_bytes(shard: &ShardStatus) -> u64 {
    let accounts = shard.accounts.saturating_mul(ACCOUNT_BYTES);
    accounts.saturating_add(shard.key_bytes).saturating_add(shard.rows.saturating_mul(POSTING_BYTES))
}

/// The bytes of a group's state, according to one of its nodes.
pub(crate) async fn group_bytes(admin: &Admin, group: GroupId, node: NodeId) -> Result<u64, Error> {
    match admin.ask(node, group, OperatorCall::Shards(NoArguments {})).await? {
        OperatorAnswer::Shards(page) => Ok(page.shards.iter().map(shard_bytes).fold(0, u64::saturating_add)),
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
