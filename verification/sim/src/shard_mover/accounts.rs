//! The operator's orders for accounts: on to other hosts, back to their birth shards, past each other, together with
//! their hosts, and cancelled and ordered again while the first copy is on its way.

use std::collections::BTreeMap;

use drachma_protocol::ids::{AccountId, GroupId, ShardId};
use drachma_protocol::message::moves::{AccountMove, AccountOrder, MoveAction};
use drachma_protocol::message::operator::{MoveAccountsCall, OperatorCall};
use drachma_protocol::placement::event::{AccountsGoal, Goal};
use drachma_protocol::placement::map::ShardMap;
use drachma_protocol::wire::codec::Nothing;

use super::{ScheduledOrder, ShardMover};
use crate::client::client_accounts::ClientAccounts;
use crate::client::names;
use crate::client::pending_accounts::PendingAccounts;
use crate::draw::{exponential, pick};
use crate::faults::Swarm;
use crate::shop;

/// The accounts that the operator moves.
pub struct Accounts {
    /// Each account that it has ever named, with the shard that has it, or had it last.
    pub named: BTreeMap<AccountId, ShardId>,
    /// The shard of the first account of each order, by its number.
    pub orders: Vec<ShardId>,
    /// Those that clients use most, or may create. Some never exist.
    busy: Vec<AccountId>,
    percent: u64,
}

impl Accounts {
    pub(super) fn new(swarm: &Swarm) -> Accounts {
        let shape = &swarm.shape;
        let created = ClientAccounts::of(&swarm.shape);
        let mut busy: Vec<AccountId> = (1..=shape.accounts.min(12)).map(|id| AccountId(id.into())).collect();
        busy.extend(
            created
                .special
                .iter()
                .take(2)
                .flat_map(|special| [special.source.id, special.closed.id, special.debtor.id]),
        );
        if swarm.clients.pending_accounts > 0 {
            busy.extend(PendingAccounts::of(shape).accounts().map(|new| new.id));
        }
        if swarm.clients.names > 0 {
            busy.extend(names::accounts().map(|new| new.id));
        }
        if swarm.payments.is_some() {
            busy.extend(shop::accounts().iter().map(|new| new.id));
        }
        Accounts { named: BTreeMap::new(), orders: Vec::new(), busy, percent: swarm.account_moves }
    }

    fn shard_of(&self, map: &ShardMap, account: AccountId) -> ShardId {
        self.named.get(&account).copied().or(map.shard_of(account)).unwrap_or_default()
    }
}

impl ShardMover {
    pub(super) fn account_orders(&mut self, map: &ShardMap) -> Vec<ScheduledOrder> {
        if !self.rng.chance(self.accounts.percent) {
            return Vec::new();
        }
        let (source, target, accounts) = self.draw_accounts(map);
        let start = self.start_accounts(source, target, accounts.clone());
        let number = self.accounts.orders.len() as u64 - 1;
        let stop = |action| order(source, AccountOrder { number, action, accounts: Vec::new() });
        let soon = exponential(&mut self.rng, self.duration);
        let more = match self.rng.below(100) {
            0..30 => Vec::new(),
            // Back at once, with a few tries.
            30..45 => {
                let back: Vec<_> =
                    accounts.iter().map(|moved| AccountMove { from: moved.host, host: moved.from, ..*moved }).collect();
                [1, 2, 4]
                    .map(|times| ScheduledOrder {
                        after: times * soon,
                        ..self.start_accounts(target, source, back.clone())
                    })
                    .to_vec()
            }
            // Others at the same time, perhaps in the opposite direction.
            45..60 => {
                let (source, target, others) = self.draw_accounts(map);
                vec![self.start_accounts(source, target, others)]
            }
            // Their host or their shard is to leave, too.
            60..72 => {
                let shard = map.ownership(pick(&mut self.rng, &[accounts[0].host, accounts[0].from]));
                shard.map(|shard| ScheduledOrder { after: soon, ..self.move_away(shard) }).into_iter().collect()
            }
            // Messages of the cancelled move are still on their way.
            72..87 => {
                let again = ScheduledOrder { after: soon + soon / 4, ..self.start_accounts(source, target, accounts) };
                vec![ScheduledOrder { after: soon, ..stop(MoveAction::Cancel(Nothing {})) }, again]
            }
            87..94 => vec![
                ScheduledOrder { after: soon, ..stop(self.stop()) },
                ScheduledOrder { after: 4 * soon, ..start.clone() },
            ],
            _ => vec![self.wrong_accounts(source, target, accounts)],
        };
        // Not always just when the shards of this turn move.
        let delay = pick(&mut self.rng, &[0, 4 * self.duration, 8 * self.duration]);
        [start].into_iter().chain(more).map(|next| ScheduledOrder { after: next.after + delay, ..next }).collect()
    }

    /// A step of a reshard event, if accounts move in this run.
    pub fn accounts_goal(&mut self, map: &ShardMap) -> Option<Goal> {
        let (from, to, accounts) = (self.accounts.percent > 0).then(|| self.draw_accounts(map))?;
        for moved in &accounts {
            self.accounts.named.entry(moved.account).or_insert(moved.from);
        }
        Some(Goal::Accounts(AccountsGoal { from, to, accounts }))
    }

    /// A source, a target, and some accounts of the source with their hosts.
    fn draw_accounts(&mut self, map: &ShardMap) -> (GroupId, GroupId, Vec<AccountMove>) {
        let first = pick(&mut self.rng, &self.accounts.busy);
        let source = map.owner(self.accounts.shard_of(map, first));
        let birth = map.owner_of(first).filter(|birth| *birth != source && self.rng.chance(50));
        let target = birth.unwrap_or_else(|| self.other(source));
        let hosts = map.shards_of(target);
        let count = pick(&mut self.rng, &[0, 0, 3, 12]);
        let mut all: Vec<AccountId> =
            (0..count).map(|_| pick(&mut self.rng, &self.accounts.busy)).chain([first]).collect();
        all.sort_unstable();
        all.dedup();
        all.retain(|account| map.owner(self.accounts.shard_of(map, *account)) == source);
        let host = |account: AccountId| {
            let birth = map.shard_of(account).filter(|birth| hosts.contains(birth) && self.rng.chance(80));
            let host = birth.unwrap_or_else(|| if hosts.is_empty() { ShardId(0) } else { pick(&mut self.rng, &hosts) });
            AccountMove { account, from: self.accounts.shard_of(map, account), host }
        };
        (source, target, all.into_iter().map(host).collect())
    }

    fn start_accounts(&mut self, source: GroupId, target: GroupId, accounts: Vec<AccountMove>) -> ScheduledOrder {
        let Accounts { named, orders, .. } = &mut self.accounts;
        for moved in &accounts {
            named.entry(moved.account).or_insert(moved.from);
        }
        orders.push(accounts[0].from);
        order(source, AccountOrder { number: orders.len() as u64 - 1, action: self.start(target), accounts })
    }

    /// An order that is invalid, or whose first account must be skipped.
    fn wrong_accounts(&mut self, source: GroupId, target: GroupId, mut accounts: Vec<AccountMove>) -> ScheduledOrder {
        match self.rng.below(4) {
            0 => accounts.push(accounts[0]),
            1 => accounts[0].host = accounts[0].from,
            2 => accounts[0].account = ShardMap::reserved(accounts[0].from),
            _ => return self.start_accounts(target, source, accounts),
        }
        self.start_accounts(source, target, accounts)
    }
}

pub(super) fn order(group: GroupId, order: AccountOrder) -> ScheduledOrder {
    ScheduledOrder { after: 0, group, call: OperatorCall::MoveAccounts(MoveAccountsCall { order }) }
}
