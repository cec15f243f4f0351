//! Adds, removes, relocates and repairs groups.
//!
//! An [`Addition`] creates a group, and then moves shards to it. A [`Removal`] moves its shards away, and then closes
//! it. Each plan contains only what is not done yet, so all of it can be repeated.

mod claims;
mod forecast;
mod life;
mod resume;

use std::collections::{BTreeMap, BTreeSet};

use drachma_protocol::balancer::check_zones;
use drachma_protocol::ids::{GroupId, NodeId, ShardId};
use drachma_protocol::model::Members;
use drachma_protocol::placement::cluster::{ClusterMap, GroupFact, GroupStage};
use drachma_protocol::placement::event::MembersGoal;
use drachma_protocol::placer::{GoalRefusal, judge_members};

pub use claims::{claims, dismiss};
pub use forecast::{Forecast, Route};
pub use resume::{ResumeEvent, resume};

use crate::event::{self, EventKind, EventRequest, Goal};
use crate::shard::{self, Pace, Survey, Targets};
use crate::{Admin, Error, Role, checks, member, replicas};

/// A group with its wanted voters.
#[derive(Clone, Debug)]
pub struct Place {
    /// The group.
    pub group: GroupId,
    /// The nodes with a full replica.
    pub nodes: Vec<NodeId>,
    /// The nodes that vote, but have no state.
    pub witnesses: Vec<NodeId>,
    /// Whether the number of voters may be even.
    pub even: bool,
}

impl Place {
    fn roles(&self, map: &ClusterMap) -> Result<BTreeMap<NodeId, Role>, Error> {
        checks::nodes(map, &[&self.nodes[..], &self.witnesses].concat())?;
        let full = self.nodes.iter().map(|node| (*node, Role::Voter));
        Ok(full.chain(self.witnesses.iter().map(|node| (*node, Role::Witness))).collect())
    }

    /// The order that bootstraps the group. It does not depend on the sequence in which the nodes were given.
    fn founding(&self) -> GroupFact {
        let [full, witnesses] =
            [&self.nodes, &self.witnesses].map(|nodes| nodes.iter().copied().collect::<BTreeSet<_>>());
        let founders = full.iter().chain(&witnesses).copied().collect();
        GroupFact::founding(self.group, founders, witnesses.into_iter().collect())
    }
}

/// The shards that move when a group is added or removed.
#[derive(Debug)]
pub struct Rebalance {
    survey: Survey,
    /// The group that each of them goes to.
    pub targets: Targets,
    /// The targets that have fewer voters than a group whose shards they get, and so survive fewer failures.
    pub weaker: BTreeSet<GroupId>,
}

impl Rebalance {
    fn new<'a>(groups: impl Iterator<Item = &'a GroupFact>, survey: Survey, targets: Targets) -> Rebalance {
        let voters: BTreeMap<GroupId, usize> = groups.map(|fact| (fact.group, fact.voters.len())).collect();
        let is_weaker = |(shard, to): &(&ShardId, &GroupId)| voters.get(to) < voters.get(&survey.owner(**shard).owner);
        let weaker = targets.iter().filter(is_weaker).map(|(_, to)| *to).collect();
        Rebalance { survey, targets, weaker }
    }

    /// Estimates the cost of the moves, and the capacity afterwards; `None` if no shard moves.
    ///
    /// # Errors
    /// If a shard is moving to another group, or a leader does not respond.
    pub async fn forecast(&self, admin: &Admin, pace: Pace) -> Result<Option<Forecast>, Error> {
        forecast::forecast(admin, &self.survey, &self.targets, pace).await
    }

    fn goals(&self) -> Result<Vec<Goal>, Error> {
        Ok(shard::steps(&self.survey, &self.targets)?.iter().map(shard::Step::goal).collect())
    }
}

/// The plan for a new group.
#[derive(Debug)]
pub struct Addition {
    map: ClusterMap,
    order: GroupFact,
    /// Whether the group exists already, on the same nodes.
    pub exists: bool,
    /// The moves after which all groups have the same number of shards; `None` for an empty group.
    pub rebalance: Option<Rebalance>,
}

impl Addition {
    /// Plans a group. If it is `empty`, it gets no shards.
    ///
    /// # Errors
    /// If its id is taken, it could not work with these nodes, one of them is down or too old, or another group has no
    /// leader.
    pub async fn plan(admin: &Admin, spec: &Place, empty: bool) -> Result<Addition, Error> {
        let map = admin.cluster_map().await?;
        let group = spec.group;
        let order = spec.founding();
        judge_members(&spec.roles(&map)?, spec.even, |_| true)
            .map_err(|result| member::refusal(group, &Members::default(), GoalRefusal::Members(result)))?;
        let exists = life::is_founded(&map, &order)?;
        if !exists {
            let version = map.founding_level();
            checks::can_host(admin, &map, &order.founders.iter().map(|node| (*node, version)).collect::<Vec<_>>())
                .await?;
            checks::majority(admin, &map, group).await?;
        }
        if empty {
            return Ok(Addition { map, order, exists, rebalance: None });
        }

        // Spread the shards evenly over the working groups and the new one.
        let mut survey = Survey::take(admin).await;
        let mut groups = working(&map, &survey);
        groups.remove(&group);
        survey.await_leaders(admin, groups.clone()).await.map_err(Error::NoLeader)?;
        groups.insert(group);
        let mut targets = shard::even(&survey, &groups).unwrap_or_default();
        forecast::improve(admin, &survey, &mut targets).await?;
        // Moves between other groups keep their rate, or stay paused.
        targets.retain(|shard, to| *to == group || survey.undecided(*shard).is_none());
        let rebalance = Some(Rebalance::new(map.data_groups().chain([&order]), survey, targets));
        Ok(Addition { map, order, exists, rebalance })
    }

    /// Why the group would violate the zone rule, if it would. Its event must then be forced.
    pub fn crowding(&self) -> Option<String> {
        check_zones(&self.map, self.order.group, &[], &self.order.voters).err().filter(|_| !self.exists)
    }

    /// The group's nodes: those with a full replica, then the witnesses.
    pub fn nodes(&self) -> &[NodeId] {
        &self.order.founders
    }

    /// The event that creates the group and moves its shards, unless all that is done. The group's first leader needs
    /// all its nodes.
    ///
    /// # Errors
    /// If a shard is moving to another group.
    pub fn event(&self) -> Result<Option<EventRequest>, Error> {
        // Repeat the order while the group has not started: it may have reached only nodes that the others do not
        // trust.
        let is_needed = !self.exists || self.map.group(self.order.group) == Some(&self.order);
        let mut goals: Vec<_> = is_needed.then(|| Goal::Found(Box::new(self.order.clone()))).into_iter().collect();
        goals.extend(self.rebalance.as_ref().map(Rebalance::goals).transpose()?.into_iter().flatten());
        let empty = if self.rebalance.is_none() { " (empty)" } else { "" };
        let subject = format!("{} on {}{empty}", self.order.group, member::sorted(self.nodes()));
        Ok((!goals.is_empty()).then(|| event::request(EventKind::ScaleUp, subject, goals)))
    }
}

/// The plan for removing a group. Its id is never used again.
#[derive(Debug)]
pub enum Removal {
    /// There is nothing to do.
    AlreadyRemoved,
    /// The group has never had a leader, and can be abandoned.
    NeverLed,
    /// The group's shards must move before it can close.
    Working {
        /// The moves.
        rebalance: Rebalance,
        /// The nodes that are in no group afterwards.
        freed: Vec<NodeId>,
    },
}

impl Removal {
    /// Plans to remove a group.
    ///
    /// # Errors
    /// If it has never existed or is the only one, or a group has no leader.
    pub async fn plan(admin: &Admin, group: GroupId) -> Result<Removal, Error> {
        let map = admin.cluster_map().await?;
        if map.group(group).is_some_and(|fact| fact.stage == GroupStage::Closed && fact.is_data()) {
            return Ok(Removal::AlreadyRemoved);
        }
        let fact = checks::data_group(&map, group)?;
        let mut survey = Survey::take(admin).await;
        let mut groups = working(&map, &survey);
        if !groups.contains(&group) && survey.leader(group).is_none() {
            return life::check_unborn(admin, fact).await.map(|()| Removal::NeverLed);
        }
        groups.insert(group);
        survey.await_leaders(admin, groups.clone()).await.map_err(Error::NoLeader)?;
        groups.remove(&group);
        let mut targets = shard::even(&survey, &groups).ok_or(Error::OnlyGroup(group))?;
        // The shards of other groups stay, however they are spread.
        targets.retain(|shard, _| [survey.owner(*shard).owner, survey.heading(*shard)].contains(&group));
        let freed = fact.nodes().filter(|node| checks::hosted(&map, *node).all(|hosted| hosted == group)).collect();
        Ok(Removal::Working { rebalance: Rebalance::new(map.data_groups(), survey, targets), freed })
    }

    /// The event that removes the group for which this was planned, unless that is done.
    ///
    /// # Errors
    /// If one of its shards is moving to another group than planned.
    pub fn event(&self, group: GroupId) -> Result<Option<EventRequest>, Error> {
        let goals = match self {
            Removal::AlreadyRemoved => return Ok(None),
            Removal::NeverLed => vec![Goal::Abandon(group)],
            Removal::Working { rebalance, .. } => [rebalance.goals()?, vec![Goal::Close(group)]].concat(),
        };
        Ok(Some(event::request(EventKind::ScaleDown, group.to_string(), goals)))
    }
}

/// The groups that may get or give shards. Omits those that have no shards and have never had a leader.
fn working(map: &ClusterMap, survey: &Survey) -> BTreeSet<GroupId> {
    let works = |fact: &&GroupFact| !fact.may_found() || survey.map().owners.contains(&fact.group);
    map.data_groups().filter(works).map(|fact| fact.group).collect()
}

/// Plans to move a group to other nodes. Its shards and read-only members stay.
///
/// # Errors
/// Those of [`member::Plan::add`].
pub async fn relocate(admin: &Admin, spec: &Place) -> Result<member::Plan, Error> {
    let map = admin.cluster_map().await?;
    checks::group(&map, spec.group)?;
    let wanted = spec.roles(&map)?;
    let view = replicas::led(admin, spec.group).await?;
    let mut roles: BTreeMap<NodeId, Option<Role>> =
        view.members.nodes().filter(|node| !view.members.read_only.contains(node)).map(|node| (node, None)).collect();
    roles.extend(wanted.into_iter().map(|(node, role)| (node, Some(role))));
    let goal = MembersGoal { group: spec.group, roles: roles.into_iter().collect(), even: spec.even };
    let witnesses = spec.witnesses.iter().map(|node| format!(", {node} (witness)"));
    let subject = format!("{} to {}{}", spec.group, member::sorted(&spec.nodes), witnesses.collect::<String>());
    member::Plan::new(admin, &map, (EventKind::Relocate, subject), vec![(view, goal)]).await
}
