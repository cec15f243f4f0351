//! Plans the moves for a target placement, and rejects an impossible plan before anything changes.

use std::collections::BTreeSet;

use drachma_protocol::ids::{GroupId, ShardId};
use drachma_protocol::message::operator::ShardStatus;
use drachma_protocol::placement::event::MoveGoal;
use drachma_protocol::placement::plan::balance;

use super::survey::Survey;
use super::{Selection, Targets, selected};
use crate::event::{self, EventKind, EventRequest, Goal};
use crate::text::{list, ranges};
use crate::{Admin, Error, FullReplicas};

/// The moves that bring shards to their target groups. Moves in progress towards these targets are included.
#[derive(Debug)]
pub struct Plan {
    kind: EventKind,
    survey: Survey,
    steps: Vec<Step>,
}

/// One move of a plan.
#[derive(Clone, Copy, Debug)]
pub struct Step {
    /// The shard.
    pub shard: ShardId,
    /// The source.
    pub from: GroupId,
    /// The target.
    pub to: GroupId,
    /// The shard's size at planning time, if the source reported it.
    pub size: Option<ShardStatus>,
}

impl Step {
    pub(crate) fn goal(&self) -> Goal {
        Goal::Move(MoveGoal { shard: self.shard, from: self.from, to: self.to })
    }
}

impl Plan {
    /// Plans the moves of those shards that are not in their target groups yet.
    ///
    /// # Errors
    /// If a shard does not exist or is moving to another group, or its group has no leader.
    pub async fn new(admin: &Admin, targets: &Targets) -> Result<Plan, Error> {
        let shards: Vec<Selection> = targets.keys().map(|shard| Selection::Range(*shard, *shard)).collect();
        selected(admin, &shards)?;
        Plan::from_survey(admin, Survey::take(admin).await, targets).await
    }

    /// Plans to move shards to one group.
    ///
    /// # Errors
    /// Those of [`Plan::new`]; also if the group does not exist.
    pub async fn move_to(admin: &Admin, shards: &[Selection], group: GroupId) -> Result<Plan, Error> {
        check_group(admin, group)?;
        let shards = selected(admin, shards)?;
        let survey = Survey::take(admin).await;
        let targets = shards.into_iter().map(|shard| (shard, group)).collect();
        Plan::from_survey(admin, survey, &targets).await
    }

    /// Plans the fewest moves that give all groups the same number of shards, and the groups in `without` none.
    ///
    /// # Errors
    /// Those of [`Plan::new`]; also if a group does not exist or has no leader, or `without` names all groups.
    pub async fn balance(admin: &Admin, without: &[GroupId]) -> Result<Plan, Error> {
        without.iter().try_for_each(|group| check_group(admin, *group))?;
        let mut survey = Survey::take(admin).await;
        let mut groups = groups(admin);
        survey.await_leaders(admin, groups.clone()).await.map_err(Error::NoLeader)?;
        groups.retain(|group| !without.contains(group));
        let targets = even(&survey, &groups).ok_or(Error::NoGroupLeft)?;
        Ok(Plan { kind: EventKind::Balance, ..Plan::from_survey(admin, survey, &targets).await? })
    }

    async fn from_survey(admin: &Admin, mut survey: Survey, targets: &Targets) -> Result<Plan, Error> {
        let sources = survey.owners(targets.keys().filter(|shard| survey.owner(**shard).owner != targets[shard]));
        survey.await_leaders(admin, sources).await.map_err(Error::NoLeader)?;
        Ok(Plan { kind: EventKind::Move, steps: steps(&survey, targets)?, survey })
    }

    /// The moves, by shard; none if all shards are where they should be.
    pub fn steps(&self) -> &[Step] {
        &self.steps
    }

    /// The event that makes the moves, if there are any. Those that are in progress or paused continue at its pace.
    pub fn event(&self) -> Option<EventRequest> {
        let shards: Vec<_> = self.steps.iter().map(|step| step.shard).collect();
        let subject =
            format!("{} to {}", ranges(&shards), list(self.steps.iter().map(|step| step.to).collect::<BTreeSet<_>>()));
        (!shards.is_empty()).then(|| event::request(self.kind, subject, self.steps.iter().map(Step::goal).collect()))
    }

    /// The groups' last reports.
    pub fn survey(&self) -> &Survey {
        &self.survey
    }
}

fn groups(admin: &Admin) -> BTreeSet<GroupId> {
    FullReplicas::of(&admin.client.map()).iter().map(|group| group.id).collect()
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
pub(crate) fn even(survey: &Survey, groups: &BTreeSet<GroupId>) -> Option<Targets> {
    // Moves in progress count as done, so that a new plan continues an interrupted one.
    let owners: Vec<GroupId> = survey.ids().map(|shard| survey.heading(shard)).collect();
    Some(survey.ids().zip(balance::even_out(&owners, groups)?).collect())
}

/// The moves that bring shards to their target groups.
pub(crate) fn steps(survey: &Survey, targets: &Targets) -> Result<Vec<Step>, Error> {
    let mut steps = Vec::new();
    for (shard, to) in targets.iter().map(|(shard, to)| (*shard, *to)) {
        let owner = survey.owner(shard);
        let size = survey.size(shard).copied();
        if let Some(other) = survey.undecided(shard).filter(|status| status.target != to) {
            return Err(Error::AlreadyMoving { shard, target: Some(other.target) });
        }
        if owner.owner != to {
            steps.push(Step { shard, from: owner.owner, to, size });
        }
    }
    Ok(steps)
}
