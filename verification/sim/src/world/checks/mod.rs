//! Reads the state of replicas for the checkers. The submodules have the checks that drive the world themselves.

pub(crate) mod disaster;
pub(crate) mod divergence;
pub(crate) mod erasure;
pub(crate) mod recovery;
pub(crate) mod steady;

use std::collections::BTreeMap;

use drachma_ledger::{Ledger, LedgerQueryResult};
use drachma_protocol::ids::{GroupId, NodeId, ShardId};
use drachma_protocol::message::operator::{AccountsCall, PageCall};
use drachma_protocol::model::{Account, Grant, Key, Operation, PostedTransfer, Reply, Scan, UserName, Value};

use super::SAMPLE_EVERY;
use super::cluster::Cluster;
use super::context::Context;
use super::events::Event;
use super::operators::creation;
use crate::checkers::rows::StoredHistory;
use crate::checkers::{AccountSample, ReplicaView};

/// Shows the checkers the accounts of every replica.
pub(crate) fn sample(ctx: &mut Context<'_>, cluster: &Cluster) {
    ctx.schedule_in(SAMPLE_EVERY, Event::Sample);
    let mut found = creation::check(cluster);
    for (node, ledger, group) in cluster.replicas() {
        let accounts = all_accounts(ledger);
        let lists: Vec<_> = ledger.locations().moved_account_lists(ShardId(0)).collect();
        let moved_accounts = lists
            .iter()
            .flat_map(|list| list.accounts.iter().map(|moved_account| (*moved_account, list.of.shard)))
            .collect();
        let sample = AccountSample {
            node: node.id,
            group,
            accounts: &accounts,
            map: ledger.view().map(),
            moved_accounts: &moved_accounts,
        };
        found = found.and_then(|()| ctx.checkers.check_each(|checker| checker.on_sample(&sample)));
    }
    ctx.check(found);
}

pub(crate) fn all_accounts(ledger: &Ledger) -> Vec<Account> {
    let mut accounts = Vec::new();
    let mut next = Some(0);
    while let Some(from) = next {
        let page = ledger.view().accounts_page(&AccountsCall { from, limit: 1000, changed: false, reserved: true });
        accounts.extend(page.accounts);
        next = page.next;
    }
    accounts
}

/// Every key of the clients; nothing while a transaction is in doubt.
fn all_keys(ledger: &Ledger, group: GroupId, parts: &[(GroupId, Key)]) -> BTreeMap<Key, Value> {
    let mut keys = BTreeMap::new();
    let own = parts.iter().filter(|(owner, _)| *owner == group && !ledger.is_busy());
    for (_, part) in own {
        let mut next = Some(part.clone());
        while let Some(from) = next.take() {
            let scan = Operation::Scan(Scan { from, to: None, limit: 1000 });
            let LedgerQueryResult::Ready(found) = ledger.query(&[scan], &Grant::UNRESTRICTED) else { break };
            for found in found {
                let Reply::Rows(rows) = found.reply else { continue };
                next = rows.next;
                keys.extend(rows.rows.into_iter().map(|(key, entry)| (key, entry.value)));
            }
        }
    }
    keys
}

/// Every posted transfer that counts, and the user of each.
pub(crate) fn all_posted(ledger: &Ledger) -> (Vec<PostedTransfer>, Vec<Option<UserName>>) {
    let mut posted = Vec::new();
    let mut posted_by = Vec::new();
    let mut from = 0;
    while from < ledger.view().posted_page(&PageCall { from: 0, limit: 0 }).total {
        let page = ledger.view().posted_page(&PageCall { from, limit: 1000 });
        from = page.next;
        posted.extend(page.rows);
        posted_by.extend(page.by);
    }
    (posted, posted_by)
}

fn replica_view(node: NodeId, ledger: &Ledger, keys: BTreeMap<Key, Value>) -> ReplicaView {
    let totals = ledger.view().totals();
    let (posted, posted_by) = all_posted(ledger);
    let accounts = all_accounts(ledger);
    let pending = ledger.view().pending_transfers();
    let stored = StoredHistory::of(ledger, &accounts, &posted);
    ReplicaView { node, totals, posted, posted_by, accounts, keys, stored, pending }
}
