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

use super::is_in_progress;
use crate::admin::ELECTION_TIMEOUT;
use crate::{Admin, Error};

/// Interval between requests to a group without a leader.
const PAUSE: Duration = Duration::from_millis(20);

/// The last report of every group.
#[derive(Debug)]
pub struct ShardSurvey {
    map: ShardMap,
    groups: BTreeMap<GroupId, Report>,
}

#[derive(Clone, Copy, Debug)]
pub struct SurveyedShard<'a> {
    pub id: ShardId,
    /// The group that has it, or is about to get it.
    pub ownership: Ownership,
    /// Its size; `None` if its owner does not respond, or does not serve it yet.
    pub size: Option<&'a ShardStatus>,
    /// Its move in progress, or one that was cancelled since it came to its group.
    pub last_move: Option<&'a MoveStatus>,
}

/// The report of a group's leader, or else of its most advanced replica.
#[derive(Debug)]
struct Report {
    page: ShardsPage,
    /// The leader, with the moves that it drives. It reported them before `page`.
    leader: Option<(NodeId, Vec<MoveStatus>)>,
}

impl ShardSurvey {
    /// Asks all groups. The report of a group that does not respond is missing.
    pub async fn take(admin: &Admin) -> ShardSurvey {
        let mut survey = ShardSurvey { map: admin.client.map().map, groups: BTreeMap::new() };
        survey.update(admin, |_| true).await;
        survey
    }

    /// The maps of all groups, merged.
    pub fn map(&self) -> &ShardMap {
        &self.map
    }

    /// All shards, by id.
    pub fn shards(&self) -> impl Iterator<Item = SurveyedShard<'_>> {
        self.ids().map(|id| SurveyedShard {
            id,
            ownership: self.owner(id),
            size: self.size(id),
            last_move: self.last_move(id),
        })
    }

    /// Asks some groups again.
    pub(crate) async fn update(&mut self, admin: &Admin, is_wanted: impl Fn(GroupId) -> bool) {
        let replicas = admin.full_replicas(&is_wanted);
        // In this order, so that a move that has ended in between is seen in the shards.
        let moves = admin.ask_replicas(&replicas, OperatorCall::Moves(NoArguments {})).await;
        let pages = admin.ask_replicas(&replicas, OperatorCall::Shards(NoArguments {})).await;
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
        if replicas.iter().any(|(_, group)| self.leader(*group).is_none()) {
            // The group may have other members by now.
            admin.client.refresh_map(admin.timeout).await;
        }
    }

    /// Waits until these groups have leaders: at most for the response timeout, and no longer than an election takes.
    /// The error is a group that has none.
    pub(crate) async fn await_leaders(&mut self, admin: &Admin, groups: BTreeSet<GroupId>) -> Result<(), GroupId> {
        let deadline = Instant::now() + admin.timeout.min(ELECTION_TIMEOUT);
        loop {
            let found = groups.iter().try_for_each(|group| self.leader(*group).map(drop).ok_or(*group));
            if found.is_ok() || Instant::now() >= deadline {
                return found;
            }
            sleep(PAUSE).await;
            self.update(admin, |group| groups.contains(&group)).await;
        }
    }

    /// The shards that a group wrongly takes for its own, or for another group's; `None` if it does not respond.
    pub(crate) fn misplaced_by(&self, group: GroupId) -> Option<Vec<ShardId>> {
        let own = &self.groups.get(&group)?.page.map;
        let generation = |ownership: Ownership| (ownership.owner == group).then_some(ownership.generation);
        Some(
            self.ids()
                .filter(|shard| own.ownership(*shard).and_then(generation) != generation(self.owner(*shard)))
                .collect(),
        )
    }

    /// The groups that have these shards.
    pub(crate) fn owners<'a>(&self, shards: impl IntoIterator<Item = &'a ShardId>) -> BTreeSet<GroupId> {
        shards.into_iter().map(|shard| self.owner(*shard).owner).collect()
    }

    pub(crate) fn ids(&self) -> impl Iterator<Item = ShardId> + use<> {
        (0..).map(ShardId).take(self.map.owners.len())
    }

    /// The group that has a shard of the cluster, or is about to get it.
    pub(crate) fn owner(&self, shard: ShardId) -> Ownership {
        self.map.ownership(shard).expect("the shard is one of the cluster")
    }

    /// The size of a shard; `None` if its owner does not respond, or does not serve it yet.
    pub(crate) fn size(&self, shard: ShardId) -> Option<&ShardStatus> {
        let Ownership { generation, owner, .. } = self.owner(shard);
        self.groups
            .get(&owner)?
            .page
            .shards
            .iter()
            .find(|status| (status.shard, status.generation) == (shard, generation))
    }

    /// The leader of a group; `None` if it has none, so that its moves are unknown.
    pub fn leader(&self, group: GroupId) -> Option<NodeId> {
        Some(self.groups.get(&group)?.leader.as_ref()?.0)
    }

    /// The moves of which a group is the source; none if it has no leader.
    pub(crate) fn moves(&self, group: GroupId) -> impl Iterator<Item = &MoveStatus> {
        self.groups.get(&group).and_then(|report| report.leader.as_ref()).into_iter().flat_map(|(_, moves)| moves)
    }

    /// The move of a shard that is in progress, or was cancelled since the shard came to its group.
    pub(crate) fn last_move(&self, shard: ShardId) -> Option<&MoveStatus> {
        let Ownership { generation, owner, .. } = self.owner(shard);
        let leaving = self.moves(owner).find(|status| (status.shard, status.generation) == (shard, generation));
        let is_arriving = |status: &&MoveStatus| {
            (status.shard, status.generation.0 + 1, status.phase) == (shard, generation.0, MovePhase::Committed)
        };
        leaving.or_else(|| self.groups.keys().flat_map(|group| self.moves(*group)).find(is_arriving))
    }

    /// The move of a shard that can still be paused or cancelled.
    pub(crate) fn undecided_move(&self, shard: ShardId) -> Option<&MoveStatus> {
        self.last_move(shard).filter(|status| is_in_progress(status) && status.phase != MovePhase::Committed)
    }

    /// The group in which a shard will be when its move in progress, if any, has ended.
    pub(crate) fn eventual_owner(&self, shard: ShardId) -> GroupId {
        self.undecided_move(shard).map_or(self.owner(shard).owner, |status| status.target)
    }

    /// Sends an order to the leader of a group, until one reports the result.
    pub(crate) async fn order(
        &mut self,
        admin: &Admin,
        group: GroupId,
        order: MoveOrder,
    ) -> Result<OrderResult, Error> {
        let deadline = Instant::now() + admin.timeout;
        loop {
            let error = match self.leader(group) {
                Some(leader) => match admin.ask(leader, group, OperatorCall::Move(MoveCall { order })).await {
                    Ok(OperatorAnswer::Move(done)) => return Ok(done.result),
                    Ok(other) => return Err(Error::unexpected(&other)),
                    Err(error) => Error::MoveUnconfirmed { group, shard: order.shard, error },
                },
                None => Error::NoLeader(group),
            };
            if Instant::now() >= deadline {
                return Err(error);
            }
            sleep(PAUSE).await;
            self.update(admin, |other| other == group).await;
        }
    }
}
