//! Simulates an operator who keeps moving shards during the run: away and back, towards each other, all out of a group,
//! at any pace. It also pauses, resumes and cancels, and gives orders that contradict each other or are out of date. It
//! moves accounts, too ([`accounts`]).

pub mod accounts;

use drachma_protocol::ids::{AccountId, GroupId, MoveId, ShardGeneration, ShardId};
use drachma_protocol::message::moves::{AccountOrder, Departure, DeparturePhase, Destination, MoveAction, MoveOrder};
use drachma_protocol::message::operator::{MoveCall, OperatorCall};
use drachma_protocol::model::Key;
use drachma_protocol::placement::map::{Ownership, ShardMap};
use drachma_protocol::rng::Rng;
use drachma_protocol::time::Span;
use drachma_protocol::wire::codec::Nothing;

use crate::client::key_ranges::KeyRanges;
use crate::client::pending_accounts::PendingAccounts;
use crate::draw::{exponential, pick};
use crate::faults::Swarm;
use accounts::Accounts;

/// An order, the group that gets it, and the time until it is sent, in microseconds.
#[derive(Clone, Debug)]
pub struct ScheduledOrder {
    /// The delay, in microseconds.
    pub after: u64,
    pub group: GroupId,
    pub call: OperatorCall,
}

/// An operator who moves shards and accounts at random.
pub struct ShardMover {
    rng: Rng,
    groups: Vec<GroupId>,
    /// Groups that are being closed, or are.
    former: Vec<GroupId>,
    /// The shards with keys and pending transfers, and those of the first accounts.
    busy: Vec<ShardId>,
    /// About how long a move of a small shard takes, in microseconds.
    duration: u64,
    /// The group that it empties, and for how many more turns.
    emptied: Option<(GroupId, u32)>,
    /// What it knows about accounts.
    pub accounts: Accounts,
}

impl ShardMover {
    /// The operator of a run.
    pub fn new(swarm: &Swarm, rng: Rng) -> ShardMover {
        let shape = &swarm.shape;
        let parts = KeyRanges::of(shape).parts.into_iter().filter_map(|(_, part)| Key::new(part));
        let pending: Vec<AccountId> = PendingAccounts::of(shape).accounts().map(|new| new.id).step_by(3).collect();
        let accounts = pending.into_iter().chain((1..=4).map(AccountId)).filter_map(|id| shape.map.shard_of(id));
        ShardMover {
            rng,
            groups: shape.groups.iter().map(|(group, _)| *group).collect(),
            former: Vec::new(),
            busy: parts.map(|part| shape.map.shard_of_key(&part)).chain(accounts).collect(),
            duration: 20 * (swarm.network.mean_delay + swarm.disk.mean_sync) + swarm.slowness.patience(),
            emptied: None,
            accounts: Accounts::new(swarm),
        }
    }

    pub fn set_groups(&mut self, groups: Vec<GroupId>) {
        self.former.extend(&self.groups);
        self.former.retain(|group| !groups.contains(group));
        self.groups = groups;
    }

    /// How long until its next turn, in microseconds.
    pub fn pause(&mut self, mean: u64) -> u64 {
        1 + exponential(&mut self.rng, mean)
    }

    /// The orders of a turn, given the newest owners and the moves that are not decided.
    pub fn orders(&mut self, map: &ShardMap, open: &[Departure]) -> Vec<ScheduledOrder> {
        let mut orders = Vec::new();
        for record in open {
            let is_paused = matches!(record.phase, DeparturePhase::Paused(_));
            if self.rng.chance(if is_paused { 50 } else { 10 }) {
                let action = if self.rng.chance(75) { self.start(record.to.target) } else { self.stop() };
                orders.push(order_for_move(record, action));
            }
        }
        if let Some((group, turns)) = self.emptied.take().filter(|(_, turns)| *turns > 0) {
            self.emptied = Some((group, turns - 1));
            let all = map.shards_of(group).into_iter().filter_map(|shard| map.ownership(shard));
            orders.extend(all.map(|shard| self.move_away(shard)));
        } else {
            orders.extend(self.new_orders(map));
        }
        orders.extend(self.account_orders(map));
        orders
    }

    fn new_orders(&mut self, map: &ShardMap) -> Vec<ScheduledOrder> {
        let shard = self.shard(map);
        let target = self.other(shard.owner);
        let first = shard.owner;
        let start = order(shard, self.start(target));
        let soon = exponential(&mut self.rng, self.duration);
        match self.rng.below(100) {
            0..40 => vec![start],
            // Back at once, with a few tries.
            40..55 => {
                let back = order(
                    Ownership { generation: ShardGeneration(shard.generation.0 + 1), owner: target, ..shard },
                    self.start(first),
                );
                [start]
                    .into_iter()
                    .chain([1, 2, 4].map(|times| ScheduledOrder { after: times * soon, ..back.clone() }))
                    .collect()
            }
            // Two shards in opposite directions, which must not keep each other from draining.
            55..65 => {
                let opposite = (0..8).map(|_| self.shard(map)).find(|other| other.owner == target);
                [start].into_iter().chain(opposite.map(|other| order(other, self.start(first)))).collect()
            }
            // Perhaps to two targets, of which only one may get the shard.
            65..72 => vec![start, self.move_away(shard)],
            72..82 => vec![start, ScheduledOrder { after: soon, ..order(shard, self.stop()) }],
            // Stopped and started again, while messages of the first try are on their way.
            82..92 => {
                let again = soon + exponential(&mut self.rng, self.duration / 4);
                vec![
                    start,
                    ScheduledOrder { after: soon, ..order(shard, self.stop()) },
                    ScheduledOrder { after: again, ..self.move_away(shard) },
                ]
            }
            92..98 => vec![self.mistake(shard)],
            _ => {
                self.emptied = Some((first, 4));
                Vec::new()
            }
        }
    }

    /// An order that must change nothing, unless a move makes it valid before it arrives.
    fn mistake(&mut self, shard: Ownership) -> ScheduledOrder {
        match self.rng.below(5) {
            0 => self.move_away(Ownership { generation: ShardGeneration(shard.generation.0 - 1), ..shard }),
            1 => ScheduledOrder { group: self.other(shard.owner), ..self.move_away(shard) },
            2 => self.move_away(Ownership { shard: ShardId(u16::MAX), ..shard }),
            3 => order(shard, self.start(shard.owner)),
            _ => order(shard, self.start(GroupId(u16::MAX))),
        }
    }

    fn shard(&mut self, map: &ShardMap) -> Ownership {
        let any = ShardId(self.rng.below(map.owners.len() as u64) as u16);
        let shard = if self.rng.chance(60) && !self.busy.is_empty() { pick(&mut self.rng, &self.busy) } else { any };
        map.ownership(shard).expect("all maps have the same shards")
    }

    /// Another group, if there is one; now and then one that closes.
    fn other(&mut self, group: GroupId) -> GroupId {
        let groups = if !self.former.is_empty() && self.rng.chance(5) { &self.former } else { &self.groups };
        let others: Vec<GroupId> = groups.iter().copied().filter(|other| *other != group).collect();
        if others.is_empty() { group } else { pick(&mut self.rng, &others) }
    }

    fn move_away(&mut self, shard: Ownership) -> ScheduledOrder {
        let target = self.other(shard.owner);
        order(shard, self.start(target))
    }

    fn start(&mut self, target: GroupId) -> MoveAction {
        let usual = Destination::new(target);
        let bytes_per_second = pick(&mut self.rng, &[5_000, 100_000, usual.bytes_per_second, usual.bytes_per_second]);
        // Some are so short that most attempts fail.
        let short = Span(self.duration / 4);
        let longest_pause = pick(&mut self.rng, &[short, Span(100_000), usual.longest_pause, usual.longest_pause]);
        MoveAction::Start(Destination { target, bytes_per_second, longest_pause })
    }

    fn stop(&mut self) -> MoveAction {
        if self.rng.chance(50) { MoveAction::Pause(Nothing {}) } else { MoveAction::Cancel(Nothing {}) }
    }
}

pub fn order(Ownership { shard, generation, owner, .. }: Ownership, action: MoveAction) -> ScheduledOrder {
    ScheduledOrder {
        after: 0,
        group: owner,
        call: OperatorCall::Move(MoveCall { order: MoveOrder { shard, generation, action } }),
    }
}

pub fn order_for_move(record: &Departure, action: MoveAction) -> ScheduledOrder {
    let MoveId { shard, generation, source: owner, order: number, .. } = record.id;
    if record.id.is_account_move() {
        accounts::order(owner, AccountOrder { number, action, accounts: Vec::new() })
    } else {
        order(Ownership { shard, generation, owner, moved_accounts: Default::default() }, action)
    }
}
