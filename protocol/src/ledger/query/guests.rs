//! Queries about accounts that move: guests, orders, and what keeps an account from moving.

use crate::ids::{AccountId, MoveId, ShardId};
use crate::ledger::Ledger;
use crate::ledger::shards::accounts::Lookup;
use crate::ledger::shards::tenants;
use crate::ledger::state::LedgerState;
use crate::message::moves::{DeparturePhase, MOVED_HOLDS_LIMIT, Skip};
use crate::message::operator::{
    AccountOrderCall, AccountOrderPage, AccountOrderStatus, GuestsCall, GuestsPage, MovePhase, Whereabouts,
    WhereaboutsPage,
};
use crate::placement::guests::GuestList;

/// Number of guests after which a page takes no further list. With that list, it has at most 350 KB.
const PAGE_LIMIT: usize = 16_384;

/// Tells where a group has accounts, and which of them move.
#[derive(Clone, Copy)]
pub struct Tenancy<'a> {
    state: &'a LedgerState,
}

impl Ledger {
    /// The accounts that have moved, or do.
    pub fn tenancy(&self) -> Tenancy<'_> {
        Tenancy { state: &self.state }
    }
}

impl<'a> Tenancy<'a> {
    /// The shard of this group in which an account is, or would be created; `None` if it belongs to another group.
    pub fn shard_of(self, account: AccountId) -> Option<ShardId> {
        self.state.shards.locate(account)
    }

    /// The guests of the group's shards that have any, from a shard on.
    pub fn guest_lists(self, from: ShardId) -> impl Iterator<Item = GuestList> + use<'a> {
        let shards = (from.0..self.state.shards.map().owners.len() as u16).map(ShardId);
        shards
            .filter_map(move |shard| tenants::guests(&self.state.shards, shard))
            .filter(|list| !list.accounts.is_empty())
    }

    /// Whether an undecided move from this group takes an account along.
    pub fn is_moving(self, id: MoveId, account: AccountId) -> bool {
        self.state.moves.cargo(id).has(&self.state.shards, account)
    }

    /// A page of the group's guests.
    pub fn guests_page(self, call: GuestsCall) -> GuestsPage {
        let mut page = GuestsPage { lists: Vec::new(), next: None, epoch: self.state.shards.map().epoch };
        let mut guests = 0;
        for list in self.guest_lists(call.from) {
            if guests >= PAGE_LIMIT {
                return GuestsPage { next: Some(list.of.shard), ..page };
            }
            guests += list.accounts.len();
            page.lists.push(list);
        }
        page
    }

    /// The state of an order for accounts.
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
    pub fn whereabouts(self, accounts: &[AccountId]) -> WhereaboutsPage {
        let shards = &self.state.shards;
        let of = |account: &AccountId| {
            let shard = if let Lookup::Local(place) = shards.lookup(*account) { Some(place.shard) } else { None };
            let holds = tenants::holds(shards, *account, MOVED_HOLDS_LIMIT + 1).len();
            let obstacle = self
                .state
                .moves
                .obstacle(shards, *account)
                .or((holds > MOVED_HOLDS_LIMIT).then_some(Skip::TooManyHolds));
            Whereabouts { shard, holds: holds as u32, obstacle }
        };
        WhereaboutsPage { accounts: accounts.iter().map(of).collect() }
    }
}
