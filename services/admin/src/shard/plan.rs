//! Plans the moves for a target placement, and rejects an impossible plan before anything changes.

use std::collections::BTreeSet;

use drachma_actors::placer::plan::balance;
use drachma_protocol::ids::{GroupId, ShardId};
use drachma_protocol::message::operator::ShardStatus;
use drachma_protocol::placement::event::MoveGoal;

use super::survey::ShardSurvey;
use super::{ShardSelection, Targets, selected};
use crate::event::{self, ClusterEventKind, EventRequest, Goal};
use crate::text::{list, ranges};
use crate::{Admin, Error, FullReplicas};

/// The moves that bring shards to their target groups. Moves in progress towards these targets are included.
#[derive(Debug)]
pub struct ShardMovePlan {
    kind: ClusterEventKind,
    survey: ShardSurvey,
    steps: Vec<ShardMoveStep>,
}

#[derive(Clone, Copy, Debug)]
pub struct ShardMoveStep {
    pub shard: ShardId,
    pub from: GroupId,
    pub to: GroupId,
    /// The shard's size at planning time, if the source reported it.
    pub size: Option<ShardStatus>,
}

impl ShardMoveStep {
    pub(crate) fn goal(&self) -> Goal {
        Goal::Move(MoveGoal { shard: self.shard, from: self.from, to: self.to })
    }
}

impl ShardMovePlan {
    /// Plans the moves of those shards that are not in their target groups yet.
    ///
    /// # Errors
    /// If a shard does not exist or is moving to another group, or its group has no leader.
    pub async fn new(admin: &Admin, targets: &Targets) -> Result<ShardMovePlan, Error> {
        let shards: Vec<ShardSelection> = targets.keys().map(|shard| ShardSelection::Range(*shard, *shard)).collect();
        selected(admin, &shards)?;
        ShardMovePlan::from_survey(admin, ShardSurvey::take(admin).await, targets).await
    }

    /// Plans to move shards to one group.
    ///
    /// # Errors
    /// Those of [`ShardMovePlan::new`]; also if the group does not exist.
    pub async fn move_to(admin: &Admin, shards: &[ShardSelection], group: GroupId) -> Result<ShardMovePlan, Error> {
        check_group(admin, group)?;
        let shards = selected(admin, shards)?;
        let survey = ShardSurvey::take(admin).await;
        let targets = shards.into_iter().map(|shard| (shard, group)).collect();
        ShardMovePlan::from_survey(admin, survey, &targets).await
    }

    /// Plans the fewest moves that give all groups the same number of shards, and the groups in `without` none.
    ///
    /// # Errors
    /// Those of [`ShardMovePlan::new`]; also if a group does not exist or has no leader, or `without` names all groups.
    pub async fn balance(admin: &Admin, without: &[GroupId]) -> Result<ShardMovePlan, Error> {
        without.iter().try_for_each(|group| check_group(admin, *group))?;
        let mut survey = ShardSurvey::take(admin).await;
        let mut groups = groups(admin);
        survey.await_leaders(admin, groups.clone()).await.map_err(Error::NoLeader)?;
        groups.retain(|group| !without.contains(group));
        let targets = even_targets(&survey, &groups).ok_or(Error::NoGroupLeft)?;
        Ok(ShardMovePlan {
            kind: ClusterEventKind::Balance,
            ..ShardMovePlan::from_survey(admin, survey, &targets).await?
        })
    }

    async fn from_survey(admin: &Admin, mut survey: ShardSurvey, targets: &Targets) -> Result<ShardMovePlan, Error> {
        let sources = survey.owners(targets.keys().filter(|shard| survey.owner(**shard).owner != targets[shard]));
        survey.await_leaders(admin, sources).await.map_err(Error::NoLeader)?;
        Ok(ShardMovePlan { kind: ClusterEventKind::Move, steps: steps(&survey, targets)?, survey })
    }

    /// The moves, by shard; none if all shards are where they should be.
    pub fn steps(&self) -> &[ShardMoveStep] {
        &self.steps
    }

    /// The event that makes the moves, if there are any. Those that are in progress or paused continue at its pace.
    pub fn event(&self) -> Option<EventRequest> {
        let shards: Vec<_> = self.steps.iter().map(|step| step.shard).collect();
        let subject =
            format!("{} to {}", ranges(&shards), list(self.steps.iter().map(|step| step.to).collect::<BTreeSet<_>>()));
        (!shards.is_empty())
            .then(|| event::request(self.kind, subject, self.steps.iter().map(ShardMoveStep::goal).collect()))
    }

    /// The groups' last reports.
    pub fn survey(&self) -> &ShardSurvey {
        &self.survey
    }
}

fn groups(admin: &Admin) -> BTreeSet<GroupId> {
    FullReplicas::from_map(&admin.client.map()).iter().map(|group| group.id).collect()
}

fn check_group(admin: &Admin, group: GroupId) -> Result<(), Error> {
    let groups = groups(admin);
    if groups.contains(&group) {
        Ok(())
    } else {
        Err(Error::NoSuchGroup { group, groups: groups.into_iter().collect() })
    }
}

/// A group for each shard, so that these groups have equal shares after the fewest moves. `None` if there is no group.
pub(crate) fn even_targets(survey: &ShardSurvey, groups: &BTreeSet<GroupId>) -> Option<Targets> {
    // Moves in progress count as done, so that a new plan continues an interrupted one.
    let owners: Vec<GroupId> = survey.ids().map(|shard| survey.eventual_owner(shard)).collect();
    Some(survey.ids().zip(balance::even_out(&owners, groups)?).collect())
}

/// The moves that bring shards to their target groups.
pub(crate) fn steps(survey: &ShardSurvey, targets: &Targets) -> Result<Vec<ShardMoveStep>, Error> {
    let mut steps = Vec::new();
    for (shard, to) in targets.iter().map(|(shard, to)| (*shard, *to)) {
        let owner = survey.owner(shard);
        let size = survey.size(shard).copied();
        if let Some(other) = survey.undecided_move(shard).filter(|status| status.target != to) {
            return Err(Error::AlreadyMoving { shard, target: Some(other.target) });
        }
        if owner.owner != to {
            steps.push(ShardMoveStep { shard, from: owner.owner, to, size });
        }
    }
    Ok(steps)
}
