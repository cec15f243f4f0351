//! Reads which accounts have moved, and where to.

use std::collections::BTreeMap;
use std::time::Duration;

use drachma_client::Client;
use drachma_protocol::ids::{AccountId, GroupId, NodeId, ShardId};
use drachma_protocol::message::operator::{MovedAccountsCall, OperatorAnswer, OperatorCall};
use drachma_protocol::placement::account_locations::MovedAccountList;
use drachma_protocol::placement::map::ShardMap;

use crate::Error;

/// For each of a replica's shards, the list of the accounts that have moved into it.
pub(crate) async fn lists(
    client: &Client,
    node: NodeId,
    group: GroupId,
    timeout: Duration,
) -> Result<Vec<MovedAccountList>, Error> {
    let mut lists = Vec::new();
    let mut next = Some(ShardId(0));
    while let Some(from) = next {
        match client.operator(node, group, OperatorCall::MovedAccounts(MovedAccountsCall { from }), timeout).await? {
            OperatorAnswer::MovedAccounts(page) => {
                lists.extend(page.lists);
                next = page.next.filter(|next| *next > from);
            }
            other => return Err(Error::unexpected(&other)),
        }
    }
    Ok(lists)
}

/// The host shard of each account in these lists. If two lists name an account, the one with the higher generation
/// counts.
pub(crate) fn hosts(map: &ShardMap, mut lists: Vec<MovedAccountList>) -> BTreeMap<AccountId, ShardId> {
    lists.retain(|list| map.ownership(list.of.shard).is_some());
    lists.sort_by_key(|list| list.of.generation);
    lists.iter().flat_map(|list| list.accounts.iter().map(|account| (*account, list.of.shard))).collect()
}
