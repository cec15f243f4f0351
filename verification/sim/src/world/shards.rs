//! Shards and accounts that move: the operator's orders, the maps that nodes give to clients, and what the checkers see of both.

use std::collections::{BTreeMap, BTreeSet};

use drachma_protocol::ids::{AccountId, Epoch, GroupId, MoveId, ShardId, TxnId};
use drachma_protocol::ledger::Ledger;
use drachma_protocol::message::LocalMessage;
use drachma_protocol::message::client::{Call, Request, Response};
use drachma_protocol::message::command::Command;
use drachma_protocol::message::moves::{Departure, DeparturePhase, Destination, MoveAction, MoveOutput};
use drachma_protocol::message::operator::{OperatorCall, PageCall};
use drachma_protocol::message::output::TxnOutput;
use drachma_protocol::model::{Account, Posted, Sides};
use drachma_protocol::placement::guests::{Directory, GuestList};
use drachma_protocol::placement::map::ShardMap;
use drachma_protocol::rng::Rng;
use drachma_protocol::time::{Date, Span};
use drachma_protocol::wire::codec::Nothing;

use super::auditor::Auditor;
use super::bookkeeper::Bookkeeper;
use super::decay::Decay;
use super::disaster::Disasters;
use super::erasure::Deadline;
use super::events::Event;
use super::follower::Follower;
use super::restorer::Restorer;
use super::upgrade::Upgrade;
use super::watching::all_accounts;
use super::{World, upgrade};
use crate::checkers::Shards;
use crate::client::Alarm;
use crate::clock::EPOCH;
use crate::coverage::{self, Kind};
use crate::draw::{exponential, pick};
use crate::faults::Swarm;
use crate::shape::Shape;
use crate::shard_mover::{Order, ShardMover, about, order};

/// Interval at which the operator looks after the remaining moves once the cluster is healed, in microseconds.
const FINISH_EVERY: u64 = 300_000;
/// A move from a group whose date is further ahead than this waits for the dates to agree, which may take hours.
const AHEAD: Span = Span::from_millis(900);

/// The newest state of the shards, on any replica, and their operator.
pub(super) struct Newest {
    /// The owners according to all commits.
    pub(super) map: ShardMap,
    /// The transfers that one group has posted as a whole.
    pub(super) whole: BTreeSet<TxnId>,
    groups: BTreeMap<GroupId, Group>,
    pub(super) operator: ShardMover,
    pub(super) auditor: Auditor,
    pub(super) follower: Follower,
    pub(super) bookkeeper: Bookkeeper,
    pub(super) disasters: Disasters,
    pub(super) decay: Decay,
    pub(super) erasure: Option<Deadline>,
    pub(super) upgrade: Upgrade,
    pub(super) restorer: Option<Box<Restorer>>,
    /// The guests that each node knows, by its index and start.
    directories: BTreeMap<(usize, u32), Directory>,
    rng: Rng,
    asked: u64,
}

struct Group {
    epoch: Epoch,
    departures: Vec<Departure>,
    /// Its frozen accounts, with their moves.
    frozen: Vec<(MoveId, Account)>,
    /// Where it has the accounts that orders have named.
    named: BTreeMap<AccountId, Option<ShardId>>,
    /// The number of rows in its log of posted transfers.
    rows: u64,
}

impl Group {
    fn new(shape: &Shape) -> Group {
        Group { epoch: shape.map.epoch, departures: Vec::new(), frozen: Vec::new(), named: BTreeMap::new(), rows: 0 }
    }
}

impl Newest {
    pub(super) fn new(swarm: &Swarm, mut rng: Rng) -> Newest {
        Newest {
            map: swarm.shape.map.clone(),
            whole: BTreeSet::new(),
            groups: swarm.shape.groups.iter().map(|(id, _)| (*id, Group::new(&swarm.shape))).collect(),
            auditor: Auditor::new(Rng::new(rng.clone().next_u64() ^ 0x0061_7564_6974)),
            follower: Follower::new(Rng::new(rng.clone().next_u64() ^ 0x666f_6c6c_6f77)),
            bookkeeper: Bookkeeper::new(Rng::new(rng.clone().next_u64() ^ 0x0062_6f6f_6b73)),
            disasters: Disasters::new(swarm.disasters, Rng::new(rng.clone().next_u64() ^ 0x6469_7361_7374)),
            decay: Decay::new(Rng::new(rng.clone().next_u64() ^ 0x0064_6563_6179)),
            upgrade: Upgrade::new(swarm, Rng::new(rng.clone().next_u64() ^ 0x0072_6169_7365)),
            erasure: None,
            restorer: None,
            operator: ShardMover::new(swarm, rng.fork()),
            directories: BTreeMap::new(),
            rng,
            asked: 0,
        }
    }

    /// Sets the groups to which the operator moves shards. Some may be new.
    pub(super) fn follow(&mut self, targets: Vec<GroupId>, shape: &Shape) {
        for group in &targets {
            self.groups.entry(*group).or_insert_with(|| Group::new(shape));
        }
        self.operator.follow(targets);
    }

    /// Takes in the state of a replica that has begun the newest entry; returns its shards if they have changed.
    pub(super) fn see<'a>(&'a mut self, group: GroupId, ledger: &'a Ledger, at: u64) -> Option<Shards<'a>> {
        let known = self.groups.get_mut(&group)?;
        let map = ledger.view().map();
        let departures = ledger.view().departures();
        let frozen = frozen_accounts(ledger, &departures);
        let is_same = map.epoch == known.epoch && departures == known.departures && frozen == known.frozen;
        if map.epoch < known.epoch || is_same {
            return None;
        }
        known.epoch = map.epoch;
        known.departures = departures;
        known.frozen = frozen;
        self.map.learn(map.moved());
        let named = &mut self.operator.accounts.named;
        known.named = named.keys().map(|account| (*account, ledger.tenancy().shard_of(*account))).collect();
        named.extend(known.named.iter().filter_map(|(account, shard)| Some((*account, (*shard)?))));
        Some(Shards {
            group,
            map,
            departures: &known.departures,
            frozen: &known.frozen,
            named: &known.named,
            leader: ledger.view().leader(),
            at,
        })
    }

    /// The transfers that a replica has posted before any other. Rows of a copy do not count yet when they are first seen: the
    /// move is committed only after a replica has applied them.
    pub(super) fn posted(&mut self, group: GroupId, ledger: &Ledger) -> Vec<Posted> {
        let (Some(known), mut posted) = (self.groups.get_mut(&group), Vec::new()) else { return Vec::new() };
        while known.rows < ledger.view().posted_page(&PageCall { from: 0, limit: 0 }).total {
            let page = ledger.view().posted_page(&PageCall { from: known.rows, limit: 1000 });
            known.rows = page.next;
            posted.extend(page.rows);
        }
        self.whole.extend(posted.iter().filter(|row| row.sides == Sides::Both).map(|row| TxnId::from(&row.transfer)));
        posted
    }

    /// The present shard of each account that an order has named.
    pub(super) fn hosts(&self) -> &BTreeMap<AccountId, ShardId> {
        &self.operator.accounts.named
    }

    /// Takes in a list that a coordinator has passed to its node, as the gateway does.
    pub(super) fn learn_guests(&mut self, node: (usize, u32), list: GuestList) {
        self.directories.retain(|other, _| other.0 != node.0 || *other == node);
        self.directories.entry(node).or_default().learn(&self.map, list);
    }

    /// Adds to a node's response with its map the guests among some accounts.
    pub(super) fn locate(&mut self, node: (usize, u32), mut response: Response, accounts: &[AccountId]) -> Response {
        if let (Response::Map(done), Some(directory)) = (&mut response, self.directories.get_mut(&node)) {
            directory.follow(&done.map);
            done.located = directory.locate(accounts);
        }
        response
    }

    fn undecided(&self) -> Vec<Departure> {
        let all = self.groups.values().flat_map(|group| &group.departures);
        all.filter(|record| !record.phase.is_decided()).copied().collect()
    }
}

fn frozen_accounts(ledger: &Ledger, departures: &[Departure]) -> Vec<(MoveId, Account)> {
    let frozen = || departures.iter().filter(|it| matches!(it.phase, DeparturePhase::Frozen(_))).map(|it| it.id);
    let accounts = if frozen().next().is_some() { all_accounts(ledger) } else { Vec::new() };
    let with_move =
        |account: Account| Some((frozen().find(|id| ledger.tenancy().is_moving(*id, account.id))?, account));
    accounts.into_iter().filter_map(with_move).collect()
}

impl World<'_> {
    /// The operator's turn.
    pub(super) fn on_shard_turn(&mut self) {
        let Some(mean) = self.swarm.shard_moves else { return };
        let open = self.newest.undecided();
        let (orders, pause) = if self.healed {
            if open.iter().any(|record| upgrade::blocks_moves(self, record.id.source, record.to.target)) {
                self.count(Kind::Growth, "move blocked by a level");
            }
            (open.iter().filter_map(|record| self.finish(record)).collect(), FINISH_EVERY)
        } else {
            let Newest { operator, map, .. } = &mut self.newest;
            (operator.orders(map, &open), operator.pause(mean))
        };
        for Order { after, group, call } in orders {
            self.at(self.now + after, Event::Order { group, call });
        }
        self.at(self.now + pause.min(self.until_healing()), Event::ShardTurn);
    }

    fn until_healing(&self) -> u64 {
        if self.healed { u64::MAX } else { (self.since + self.swarm.safety + 1).saturating_sub(self.now) }
    }

    /// The order that lets a move end in time, if it needs one. It is only cancelled if it waits for the dates, or for
    /// a format level that cannot be raised.
    fn finish(&self, record: &Departure) -> Option<Order> {
        let mut source = self.healthy_replicas().filter(|(.., group)| *group == record.id.source);
        let waits_for_dates = source.any(|(_, ledger, _)| ledger.date() > Date(EPOCH + self.now) + AHEAD);
        if waits_for_dates || upgrade::blocks_moves(self, record.id.source, record.to.target) {
            return Some(about(record, MoveAction::Cancel(Nothing {})));
        }
        let usual = Destination::new(record.to.target);
        let is_hindered = record.to != usual || matches!(record.phase, DeparturePhase::Paused(_));
        is_hindered.then(|| about(record, MoveAction::Start(usual)))
    }

    /// Orders the move of one of a group's shards, if it has any.
    pub(super) fn move_shard(&mut self, source: GroupId, target: GroupId, number: usize) {
        let shards = self.newest.map.shards_of(source);
        let shard = number.checked_rem(shards.len()).and_then(|place| self.newest.map.ownership(shards[place]));
        if let Some(shard) = shard {
            self.order(source, order(shard, MoveAction::Start(Destination::new(target))).call);
        }
    }

    /// Sends an order, mostly to the leader.
    pub(super) fn order(&mut self, group: GroupId, call: OperatorCall) {
        let Newest { rng, asked, .. } = &mut self.newest;
        let leader = self.leaders.get(&group).copied().filter(|_| self.scripted.is_some() || rng.chance(90));
        let node = leader.unwrap_or_else(|| pick(rng, &self.census.voters(group)));
        *asked += 1;
        let correlation = *asked;
        let call = Call::Operator(call);
        self.ask(self.swarm.client_count + 2, node, correlation, &Request { group, call });
    }

    /// May let a client use a shard whose move has just entered a phase.
    fn disturb(&mut self, record: &Departure) {
        let rng = &mut self.newest.rng;
        let swarm = self.swarm;
        if swarm.client_count > 0 && rng.chance(40) {
            let client = rng.below(swarm.client_count.into()) as u32;
            let at = self.now + exponential(rng, swarm.network.mean_delay + swarm.disk.mean_sync);
            let of_accounts = self
                .newest
                .operator
                .accounts
                .orders
                .get(record.id.order as usize)
                .filter(|_| record.id.is_of_accounts());
            self.at(at, Event::Alarm { client, alarm: Alarm::Moving(of_accounts.copied().unwrap_or(record.id.shard)) });
        }
    }

    /// Follows the steps of moves that a message within a node shows.
    pub(super) fn follow_moves(&mut self, message: &LocalMessage) {
        match message {
            LocalMessage::Propose(commands) => {
                for command in commands {
                    if let Command::Move(command) = command {
                        self.count(Kind::MoveCommand, command.kind());
                    }
                }
            }
            LocalMessage::Events(events) => {
                for event in events {
                    match event {
                        TxnOutput::Move(MoveOutput::Changed(it)) => {
                            self.count(Kind::MovePhase, it.phase.kind());
                            if it.id.is_of_accounts() && matches!(it.phase, DeparturePhase::Committed(_)) {
                                self.count(Kind::Growth, "accounts moved");
                            }
                            self.disturb(it);
                            self.close_too_soon(it.id.source);
                        }
                        TxnOutput::Move(MoveOutput::Progress(it)) => self.count(Kind::Copy, coverage::copy(it.state)),
                        _ => {}
                    }
                }
            }
            _ => {}
        }
    }
}
