//! The source's records of account moves: which accounts move, and which were skipped and why.
//!
//! A record outlives its move, so that a repeated order starts no second one, and an operator can read the result after
//! a failover.

use std::collections::VecDeque;

use drachma_protocol::ids::{AccountId, GroupId, MoveId, ShardId};
use drachma_protocol::message::moves::{AccountMove, AccountSkipReason, DeparturePhase, REMEMBERED_ORDERS};
use drachma_protocol::wire::codec::wire_struct;

#[derive(Clone)]
pub(crate) struct AccountOrderRecord {
    pub(crate) id: MoveId,
    pub(crate) target: GroupId,
    /// The accounts that move, sorted. Empty once the move is decided.
    pub(crate) accounts: Vec<AccountMove>,
    /// The number of these accounts, which is kept after the decision.
    pub(crate) count: u64,
    pub(crate) skipped: Vec<(AccountId, AccountSkipReason)>,
    /// The decision, once the target has acknowledged it. Until then the move has a departure.
    pub(crate) end: Option<DeparturePhase>,
}
wire_struct!(AccountOrderRecord { id, target, accounts, count, skipped, end });

impl AccountOrderRecord {
    /// Removes the accounts for which `skip_reason` returns a reason. Returns whether there were any.
    pub(crate) fn skip(&mut self, mut skip_reason: impl FnMut(&AccountMove) -> Option<AccountSkipReason>) -> bool {
        let before = self.skipped.len();
        self.accounts.retain(|moving| {
            let Some(reason) = skip_reason(moving) else { return true };
            self.skipped.push((moving.account, reason));
            false
        });
        self.count = self.accounts.len() as u64;
        self.skipped.len() > before
    }
}

/// The orders in progress, and the last [`REMEMBERED_ORDERS`] that have ended, in the order of their ends.
#[derive(Clone, Default)]
pub(crate) struct AccountOrderRecords(VecDeque<AccountOrderRecord>);

impl AccountOrderRecords {
    pub(crate) fn iter(&self) -> impl Iterator<Item = &AccountOrderRecord> {
        self.0.iter()
    }

    pub(crate) fn get(&self, number: u64) -> Option<&AccountOrderRecord> {
        self.0.iter().rfind(|order| order.id.order == number)
    }

    /// The order of a move of accounts that has a departure.
    pub(crate) fn of(&mut self, id: MoveId) -> &mut AccountOrderRecord {
        self.0.iter_mut().rfind(|order| order.id == id).expect("a move of accounts has its order")
    }

    /// Whether an account is in an undecided move.
    pub(crate) fn has_account(&self, account: AccountId) -> bool {
        self.0.iter().any(|order| order.accounts.binary_search_by_key(&account, |moving| moving.account).is_ok())
    }

    /// Whether an account of a shard is in an undecided move.
    pub(crate) fn has_shard(&self, shard: ShardId) -> bool {
        self.0.iter().flat_map(|order| &order.accounts).any(|moving| moving.from == shard)
    }

    /// Adds an order, and forgets the oldest one that has ended if there are too many.
    pub(crate) fn push(&mut self, order: AccountOrderRecord) {
        self.0.push_back(order);
        let mut ended = (0..self.0.len()).filter(|at| self.0[*at].end.is_some());
        if let Some(oldest) = ended.next()
            && ended.count() >= REMEMBERED_ORDERS
        {
            self.0.remove(oldest);
        }
    }

    pub(crate) fn end(&mut self, id: MoveId, end: DeparturePhase) {
        let order = self.0.iter().position(|order| order.id == id).and_then(|at| self.0.remove(at));
        self.push(AccountOrderRecord { end: Some(end), ..order.expect("a move of accounts has its order") });
    }
}
