//! Tells clients where shards and accounts are. It is only a hint for them, so it learns of a move before the cluster
//! map is on disk.

use drachma_config::NodeConfig;
use drachma_protocol::ids::AccountId;
use drachma_protocol::message::address::RoleKind;
use drachma_protocol::message::client::{MapDone, RefusalReason, Response};
use drachma_protocol::placement::account_locations::{AccountDirectory, MovedAccountList};
use drachma_protocol::placement::map::{Ownership, ShardMap};

use crate::map_view::MapView;
use crate::roles::mailbox::MailboxRegistry;

pub(super) struct Locations {
    cluster_name: String,
    shards: ShardMap,
    // The moved accounts, as far as the node's coordinators know them.
    accounts: AccountDirectory,
}

impl Locations {
    /// The initial shard map, with the `owners` of the shards that have moved since.
    pub(super) fn new(config: &NodeConfig, owners: &[Ownership]) -> Locations {
        let mut shards = config.genesis.map.clone();
        shards.learn(owners.iter().copied());
        Locations { cluster_name: config.name.clone(), shards, accounts: AccountDirectory::default() }
    }

    pub(super) fn shards(&self) -> &ShardMap {
        &self.shards
    }

    pub(super) fn accounts(&self) -> &AccountDirectory {
        &self.accounts
    }

    pub(super) fn learn_owners(&mut self, owners: &[Ownership]) {
        self.shards.learn(owners.iter().copied());
        self.accounts.sync_with(&self.shards);
    }

    pub(super) fn learn_accounts(&mut self, list: MovedAccountList) {
        self.accounts.learn(&self.shards, list);
        self.accounts.sync_with(&self.shards);
    }

    /// The map for clients, with the locations of those `accounts` that have moved.
    pub(super) fn map(&self, accounts: &[AccountId], view: &MapView, registry: &MailboxRegistry) -> Response {
        // Only coordinators learn where moved accounts are, so without one the client must ask another node.
        let has_coordinator = |group| registry.has_role(group, RoleKind::Coordinator);
        if !accounts.is_empty()
            && self.shards.moved_account_count() > 0
            && !registry.groups().into_iter().any(has_coordinator)
        {
            return Response::refused(RefusalReason::WrongNode);
        }
        let map = view.for_clients(&self.shards, &self.cluster_name);
        Response::Map(MapDone { located: self.accounts.locate(accounts), ..map }.into())
    }
}
