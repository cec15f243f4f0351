//! The shards and moves of a cluster, as its groups report them.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use drachma_protocol::ids::{GroupId, NodeId, ShardId};
use drachma_protocol::message::moves::{MoveOrder, OrderResult};
use drachma_protocol::message::operator::{
    MoveCall, MovePhase, MoveStatus, NoArguments, OperatorAnswer, OperatorCall, ShardStatus, ShardsPage,
};
use drachma_protocol::placement::map::{Ownership, ShardMap};
use tokio::time::{Instant, sleep};

use super::words;
use crate::commands::Context;
use crate::commands::context::{ELECTION, unexpected};
use crate::exit::Failure;

/// Interval between requests to a group without a leader.
const PAUSE: Duration = Duration::from_millis(20);

/// The last report of every group.
pub(in crate::commands) struct Survey {
    /// The maps of all groups, merged.
    pub(in crate::commands) map: ShardMap,
    groups: BTreeMap<GroupId, Report>,
}

/// The report of a group's leader, or else of its most advanced replica.
struct Report {
    page: ShardsPage,
    /// With the moves that it drives, which it has reported before the page.
    leader: Option<(NodeId, Vec<MoveStatus>)>,
}

impl Survey {
    /// Asks all groups.
    pub(in crate::commands) async fn take(context: &Context) -> Survey {
        let mut survey = Survey { map: context.client.map().map, groups: BTreeMap::new() };
        survey.update(context, |_| true).await;
        survey
    }

    /// Asks some groups again.
    pub(in crate::commands) async fn update(&mut self, context: &Context, is_wanted: impl Fn(GroupId) -> bool) {
        let topology = context.topology();
        let groups = topology.groups.iter().filter(|group| is_wanted(group.id));
        let replicas: Vec<(NodeId, GroupId)> =
            groups.flat_map(|group| group.nodes.iter().map(|node| (*node, group.id))).collect();
        let ask = |call: OperatorCall| {
            context.ask_all(replicas.iter().map(|(node, group)| (*node, *group, call.clone())).collect())
        };
        // In this order, so that a move that has ended in between is seen in the shards.
        let moves = ask(OperatorCall::Moves(NoArguments {})).await;
        let pages = ask(OperatorCall::Shards(NoArguments {})).await;
        self.groups.retain(|group, _| !is_wanted(*group));
        for ((node, group), (moves, page)) in replicas.iter().zip(moves.into_iter().zip(pages)) {
            let Ok(OperatorAnswer::Shards(page)) = page else { continue };
            if page.map.check().is_ok() {
                self.map.learn(page.map.moved());
            }
            let leader = if let Ok(OperatorAnswer::Moves(moves)) = moves { Some((*node, moves.moves)) } else { None };
            let report = Report { page, leader };
            let rank = |report: &Report| (report.leader.is_some(), report.page.applied);
            if self.groups.get(group).is_none_or(|known| rank(known) < rank(&report)) {
                self.groups.insert(*group, report);
            }
        }
        if replicas.iter().any(|(_, group)| self.leader(*group).is_err()) {
            // The group may have other members by now.
            context.client.refresh_map(context.timeout).await;
        }
    }

    /// Waits until these groups have leaders: at most for the response timeout, and no longer than an election takes.
    pub(in crate::commands) async fn await_leaders(
        &mut self,
        context: &Context,
        groups: BTreeSet<GroupId>,
    ) -> Result<(), Failure> {
        let end = Instant::now() + context.timeout.min(ELECTION);
        loop {
            let found = groups.iter().try_for_each(|group| self.leader(*group).map(drop));
            if found.is_ok() || Instant::now() >= end {
                return found;
            }
            sleep(PAUSE).await;
            self.update(context, |group| groups.contains(&group)).await;
        }
    }

    /// The groups that have these shards.
    pub(in crate::commands) fn owners<'a>(&self, shards: impl IntoIterator<Item = &'a ShardId>) -> BTreeSet<GroupId> {
        shards.into_iter().map(|shard| self.owner(*shard).owner).collect()
    }

    pub(in crate::commands) fn shards(&self) -> impl Iterator<Item = ShardId> + use<> {
        (0..).map(ShardId).take(self.map.owners.len())
    }

    /// The group that has a shard of the cluster, or is about to get it.
    pub(in crate::commands) fn owner(&self, shard: ShardId) -> Ownership {
        self.map.ownership(shard).expect("the shard is one of the cluster")
    }

    /// The size of a shard; `None` if its owner does not respond, or does not serve it yet.
    pub(in crate::commands) fn size(&self, shard: ShardId) -> Option<&ShardStatus> {
        let Ownership { term, owner, .. } = self.owner(shard);
        self.groups.get(&owner)?.page.shards.iter().find(|status| (status.shard, status.term) == (shard, term))
    }

    /// The leader of a group.
    pub(in crate::commands) fn leader(&self, group: GroupId) -> Result<NodeId, Failure> {
        let leader = self.groups.get(&group).and_then(|report| report.leader.as_ref());
        let none = || {
            Failure::unavailable(format!("{group} has no leader")).hint("`drachma status` shows which nodes are down")
        };
        leader.map(|(node, _)| *node).ok_or_else(none)
    }

    /// The moves of which a group is the source; none if it has no leader.
    pub(in crate::commands) fn moves(&self, group: GroupId) -> impl Iterator<Item = &MoveStatus> {
        self.groups.get(&group).and_then(|report| report.leader.as_ref()).into_iter().flat_map(|(_, moves)| moves)
    }

    /// The move of a shard that is in progress, or was cancelled since the shard came to its group.
    pub(in crate::commands) fn last_move(&self, shard: ShardId) -> Option<&MoveStatus> {
        let Ownership { term, owner, .. } = self.owner(shard);
        let leaving = self.moves(owner).find(|status| (status.shard, status.term) == (shard, term));
        let is_arriving = |status: &&MoveStatus| {
            (status.shard, status.term.0 + 1, status.phase) == (shard, term.0, MovePhase::Committed)
        };
        leaving.or_else(|| self.groups.keys().flat_map(|group| self.moves(*group)).find(is_arriving))
    }

    /// The move of a shard that can still be paused or cancelled.
    pub(in crate::commands) fn undecided(&self, shard: ShardId) -> Option<&MoveStatus> {
        self.last_move(shard).filter(|status| words::is_in_progress(status) && status.phase != MovePhase::Committed)
    }

    /// The group in which a shard will be when its move in progress, if any, has ended.
    pub(in crate::commands) fn heading(&self, shard: ShardId) -> GroupId {
        self.undecided(shard).map_or(self.owner(shard).owner, |status| status.target)
    }

    /// Sends an order to the leader of a group, until one reports the result.
    pub(in crate::commands) async fn order(
        &mut self,
        context: &Context,
        group: GroupId,
        order: MoveOrder,
    ) -> Result<OrderResult, Failure> {
        let end = Instant::now() + context.timeout;
        loop {
            let failure = match self.leader(group) {
                Ok(leader) => match context.ask(leader, group, OperatorCall::Move(MoveCall { order })).await {
                    Ok(OperatorAnswer::Move(done)) => return Ok(done.result),
                    Ok(other) => return Err(unexpected(&other)),
                    Err(error) => Failure::unavailable(format!(
                        "{group} has not confirmed the order for {}: {error}",
                        order.shard
                    ))
                    .hint("it may still take effect; repeating the command is safe"),
                },
                Err(failure) => failure,
            };
            if Instant::now() >= end {
                return Err(failure);
            }
            sleep(PAUSE).await;
            self.update(context, |other| other == group).await;
        }
    }
}
