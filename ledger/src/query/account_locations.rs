//! Queries about account moves: where accounts are, how far their orders are, and what keeps them from moving.

use drachma_protocol::ids::{AccountId, MoveId, ShardId};
use drachma_protocol::message::moves::{AccountSkipReason, DeparturePhase, MOVED_HOLDS_LIMIT};
use drachma_protocol::message::operator::{
    AccountLocation, AccountOrderCall, AccountOrderPage, AccountOrderStatus, LocateAccountsPage, MovePhase,
    MovedAccountsCall, MovedAccountsPage,
};
use drachma_protocol::placement::account_locations::MovedAccountList;

use crate::Ledger;
use crate::shards::accounts::AccountLookup;
use crate::shards::moved_accounts;
use crate::state::LedgerState;

/// The number of accounts after which a page takes no further shard. A page then has at most 350 KB.
const PAGE_LIMIT: usize = 16_384;

/// Answers where a group's accounts are, and which of them are moving.
#[derive(Clone, Copy)]
pub struct LocationView<'a> {
    state: &'a LedgerState,
}

impl Ledger {
    /// The locations of accounts that have moved or are moving.
    pub fn locations(&self) -> LocationView<'_> {
        LocationView { state: &self.state }
    }
}

impl<'a> LocationView<'a> {
    /// The shard of this group in which an account is, or would be created; `None` if it belongs to another group.
    pub fn shard_of(self, account: AccountId) -> Option<ShardId> {
        self.state.shards.locate(account)
    }

    /// The accounts that have moved into each of the group's shards, starting at `from`. Shards without any are left
    /// out.
    pub fn moved_account_lists(self, from: ShardId) -> impl Iterator<Item = MovedAccountList> + use<'a> {
        let shards = (from.0..self.state.shards.map().owners.len() as u16).map(ShardId);
        shards
            .filter_map(move |shard| moved_accounts::moved_into(&self.state.shards, shard))
            .filter(|list| !list.accounts.is_empty())
    }

    /// Whether an undecided move from this group takes an account along.
    pub fn is_moving(self, id: MoveId, account: AccountId) -> bool {
        self.state.moves.payload(id).has(&self.state.shards, account)
    }

    /// A page of the accounts that have moved into the group's shards.
    pub fn moved_accounts_page(self, call: MovedAccountsCall) -> MovedAccountsPage {
        let mut page = MovedAccountsPage { lists: Vec::new(), next: None, epoch: self.state.shards.map().epoch };
        let mut count = 0;
        for list in self.moved_account_lists(call.from) {
            if count >= PAGE_LIMIT {
                return MovedAccountsPage { next: Some(list.of.shard), ..page };
            }
            count += list.accounts.len();
            page.lists.push(list);
        }
        page
    }

    pub fn account_order(self, call: AccountOrderCall) -> AccountOrderPage {
        let moves = &self.state.moves;
        let order = moves.orders.get(call.number).and_then(|order| {
            let record = order.end.or_else(|| Some(moves.departures.get(&order.id)?.phase))?;
            let is_done = matches!(order.end, Some(DeparturePhase::Committed(_)));
            let (phase, cancelled) = if is_done { (MovePhase::Done, None) } else { MovePhase::of(record) };
            Some(AccountOrderStatus {
                target: order.target,
                phase,
                cancelled,
                accounts: order.count,
                skipped: order.skipped.clone(),
            })
        });
        AccountOrderPage { order }
    }

    /// Where some accounts are in this group, and whether they can move.
    pub fn locate_accounts(self, accounts: &[AccountId]) -> LocateAccountsPage {
        let shards = &self.state.shards;
        let locate = |account: &AccountId| {
            let shard =
                if let AccountLookup::Local(place) = shards.lookup(*account) { Some(place.shard) } else { None };
            let holds = moved_accounts::holds(shards, *account, MOVED_HOLDS_LIMIT + 1).len();
            let obstacle = self
                .state
                .moves
                .skip_reason(shards, *account)
                .or((holds > MOVED_HOLDS_LIMIT).then_some(AccountSkipReason::TooManyHolds));
            AccountLocation { shard, holds: holds as u32, obstacle }
        };
        LocateAccountsPage { accounts: accounts.iter().map(locate).collect() }
    }
}
