//! Adds, removes, relocates and repairs groups.
//!
//! An [`AdditionPlan`] creates a group, and then moves shards to it. A [`RemovalPlan`] moves its shards away, and then
//! closes it. Each plan contains only what is not done yet, so all of it can be repeated.

mod claims;
mod forecast;
mod lifecycle;
mod resume;

use std::collections::{BTreeMap, BTreeSet};

use drachma_actors::placer::balancer::check_zones;
use drachma_actors::placer::{GoalRefusal, check_members};
use drachma_protocol::ids::{GroupId, NodeId, ShardId};
use drachma_protocol::model::Members;
use drachma_protocol::placement::cluster::{ClusterMap, GroupFact, GroupStage};
use drachma_protocol::placement::event::MembersGoal;

pub use claims::{claims, dismiss};
pub use forecast::{Forecast, MoveEstimate};
pub use resume::{ResumeEvent, resume};

use crate::event::{self, ClusterEventKind, EventRequest, Goal};
use crate::shard::{self, MovePace, ShardSurvey, Targets};
use crate::{Admin, Error, Role, checks, member, replicas};

/// A group with its wanted voters.
#[derive(Clone, Debug)]
pub struct GroupSpec {
    pub group: GroupId,
    pub nodes: Vec<NodeId>,
    /// The nodes that vote, but have no state.
    pub witnesses: Vec<NodeId>,
    /// Whether the number of voters may be even.
    pub even: bool,
}

impl GroupSpec {
    fn roles(&self, map: &ClusterMap) -> Result<BTreeMap<NodeId, Role>, Error> {
        checks::nodes(map, &[&self.nodes[..], &self.witnesses].concat())?;
        let full = self.nodes.iter().map(|node| (*node, Role::Voter));
        Ok(full.chain(self.witnesses.iter().map(|node| (*node, Role::Witness))).collect())
    }

    /// The order that bootstraps the group. It does not depend on the sequence in which the nodes were given.
    fn bootstrap_order(&self) -> GroupFact {
        let [full, witnesses] =
            [&self.nodes, &self.witnesses].map(|nodes| nodes.iter().copied().collect::<BTreeSet<_>>());
        let founders = full.iter().chain(&witnesses).copied().collect();
        GroupFact::bootstrap(self.group, founders, witnesses.into_iter().collect())
    }
}

/// The shards that move when a group is added or removed.
#[derive(Debug)]
pub struct Rebalance {
    survey: ShardSurvey,
    /// For each machine, the group of each of its full voters.
    machines: Vec<Vec<GroupId>>,
    /// The group that each of them goes to.
    pub targets: Targets,
    /// The targets that have fewer voters than a group whose shards they get, and so survive fewer failures.
    pub weaker: BTreeSet<GroupId>,
}

impl Rebalance {
    fn new(map: &ClusterMap, added: Option<&GroupFact>, survey: ShardSurvey, targets: Targets) -> Rebalance {
        let groups: BTreeMap<_, _> = map.data_groups().chain(added).map(|fact| (fact.group, fact)).collect();
        let voters = |group: GroupId| groups.get(&group).map(|fact| fact.voters.len());
        let is_weaker = |(shard, to): &(&ShardId, &GroupId)| voters(**to) < voters(survey.owner(**shard).owner);
        let weaker = targets.iter().filter(is_weaker).map(|(_, to)| *to).collect();

        let mut by_host = BTreeMap::<&str, Vec<GroupId>>::new();
        for fact in groups.values() {
            let full_voters = fact.voters.iter().filter(|node| !fact.witnesses.contains(node));
            for node in full_voters.filter_map(|node| map.node(*node)) {
                let host = node.address.rsplit_once(':').map_or(node.address.as_str(), |(host, _)| host);
                by_host.entry(host).or_default().push(fact.group);
            }
        }
        Rebalance { survey, machines: by_host.into_values().collect(), targets, weaker }
    }

    /// Estimates the cost of the moves, and the capacity afterwards; `None` if no shard moves.
    ///
    /// # Errors
    /// If a shard is moving to another group, or a leader does not respond.
    pub async fn forecast(&self, admin: &Admin, pace: MovePace) -> Result<Option<Forecast>, Error> {
        forecast::forecast(admin, self, pace).await
    }

    fn goals(&self) -> Result<Vec<Goal>, Error> {
        Ok(shard::steps(&self.survey, &self.targets)?.iter().map(shard::ShardMoveStep::goal).collect())
    }
}

#[derive(Debug)]
pub struct AdditionPlan {
    map: ClusterMap,
    /// The record that bootstraps the group when it is added to the cluster map.
    order: GroupFact,
    /// Whether the group exists already, on the same nodes.
    pub exists: bool,
    /// The moves after which all groups have the same number of shards; `None` for an empty group.
    pub rebalance: Option<Rebalance>,
}

impl AdditionPlan {
    /// Plans a group. If it is `empty`, it gets no shards.
    ///
    /// # Errors
    /// If its id is taken, it could not work with these nodes, one of them is down or too old, or another group has no
    /// leader.
    pub async fn plan(admin: &Admin, spec: &GroupSpec, empty: bool) -> Result<AdditionPlan, Error> {
        let map = admin.cluster_map().await?;
        let group = spec.group;
        let order = spec.bootstrap_order();
        check_members(&spec.roles(&map)?, spec.even, |_| true)
            .map_err(|result| member::refusal(group, &Members::default(), GoalRefusal::Members(result)))?;
        let exists = lifecycle::is_bootstrapped(&map, &order)?;
        if !exists {
            let version = map.bootstrap_format_version();
            checks::can_host(admin, &map, &order.founders.iter().map(|node| (*node, version)).collect::<Vec<_>>())
                .await?;
            checks::require_majority(admin, &map, group).await?;
        }
        if empty {
            return Ok(AdditionPlan { map, order, exists, rebalance: None });
        }

        // Spread the shards evenly over the working groups and the new one.
        let mut survey = ShardSurvey::take(admin).await;
        let mut groups = working_groups(&map, &survey);
        groups.remove(&group);
        survey.await_leaders(admin, groups.clone()).await.map_err(Error::NoLeader)?;
        groups.insert(group);
        let mut targets = shard::even_targets(&survey, &groups).unwrap_or_default();
        forecast::refine_by_traffic(admin, &survey, &mut targets).await?;
        // Moves between other groups keep their rate, or stay paused.
        targets.retain(|shard, to| *to == group || survey.undecided_move(*shard).is_none());
        let rebalance = Some(Rebalance::new(&map, Some(&order), survey, targets));
        Ok(AdditionPlan { map, order, exists, rebalance })
    }

    /// Why the group would violate the zone rule, if it would. Its event must then be forced.
    pub fn zone_risk(&self) -> Option<String> {
        if self.exists {
            return None;
        }
        check_zones(&self.map, self.order.group, &[], &self.order.voters).err()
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
        let mut goals: Vec<_> = is_needed.then(|| Goal::Bootstrap(Box::new(self.order.clone()))).into_iter().collect();
        goals.extend(self.rebalance.as_ref().map(Rebalance::goals).transpose()?.into_iter().flatten());
        let empty = if self.rebalance.is_none() { " (empty)" } else { "" };
        let subject = format!("{} on {}{empty}", self.order.group, member::sorted_list(self.nodes()));
        Ok((!goals.is_empty()).then(|| event::request(ClusterEventKind::ScaleUp, subject, goals)))
    }
}

/// The plan for removing a group. Its id is never used again.
#[derive(Debug)]
pub enum RemovalPlan {
    AlreadyRemoved,
    /// The group has never had a leader, and can be abandoned.
    NeverLed,
    /// The group's shards must move before it can close.
    Working {
        rebalance: Box<Rebalance>,
        /// The nodes that are in no group afterwards.
        freed: Vec<NodeId>,
    },
}

impl RemovalPlan {
    /// Plans to remove a group.
    ///
    /// # Errors
    /// If it has never existed or is the only one, or a group has no leader.
    pub async fn plan(admin: &Admin, group: GroupId) -> Result<RemovalPlan, Error> {
        let map = admin.cluster_map().await?;
        if map.group(group).is_some_and(|fact| fact.stage == GroupStage::Closed && fact.is_data()) {
            return Ok(RemovalPlan::AlreadyRemoved);
        }
        let fact = checks::data_group(&map, group)?;
        let mut survey = ShardSurvey::take(admin).await;
        let mut groups = working_groups(&map, &survey);
        if !groups.contains(&group) && survey.leader(group).is_none() {
            return lifecycle::check_never_started(admin, fact).await.map(|()| RemovalPlan::NeverLed);
        }
        groups.insert(group);
        survey.await_leaders(admin, groups.clone()).await.map_err(Error::NoLeader)?;
        groups.remove(&group);
        let mut targets = shard::even_targets(&survey, &groups).ok_or(Error::OnlyGroup(group))?;
        // The shards of other groups stay, however they are spread.
        targets.retain(|shard, _| [survey.owner(*shard).owner, survey.eventual_owner(*shard)].contains(&group));
        let freed =
            fact.nodes().filter(|node| checks::hosted_groups(&map, *node).all(|hosted| hosted == group)).collect();
        Ok(RemovalPlan::Working { rebalance: Box::new(Rebalance::new(&map, None, survey, targets)), freed })
    }

    /// The event that removes the group for which this was planned, unless that is done.
    ///
    /// # Errors
    /// If one of its shards is moving to another group than planned.
    pub fn event(&self, group: GroupId) -> Result<Option<EventRequest>, Error> {
        let goals = match self {
            RemovalPlan::AlreadyRemoved => return Ok(None),
            RemovalPlan::NeverLed => vec![Goal::Abandon(group)],
            RemovalPlan::Working { rebalance, .. } => [rebalance.goals()?, vec![Goal::Close(group)]].concat(),
        };
        Ok(Some(event::request(ClusterEventKind::ScaleDown, group.to_string(), goals)))
    }
}

/// The groups that may get or give shards. Omits those that have no shards and have never had a leader.
fn working_groups(map: &ClusterMap, survey: &ShardSurvey) -> BTreeSet<GroupId> {
    let works = |fact: &&GroupFact| !fact.may_bootstrap() || survey.map().owners.contains(&fact.group);
    map.data_groups().filter(works).map(|fact| fact.group).collect()
}

/// Plans to move a group to other nodes. Its shards and read-only members stay.
///
/// # Errors
/// Those of [`member::MembershipPlan::add`].
pub async fn relocate(admin: &Admin, spec: &GroupSpec) -> Result<member::MembershipPlan, Error> {
    let map = admin.cluster_map().await?;
    checks::group(&map, spec.group)?;
    let wanted = spec.roles(&map)?;
    let view = replicas::leader_view(admin, spec.group).await?;
    let mut roles: BTreeMap<NodeId, Option<Role>> =
        view.members.nodes().filter(|node| !view.members.read_only.contains(node)).map(|node| (node, None)).collect();
    roles.extend(wanted.into_iter().map(|(node, role)| (node, Some(role))));
    let goal = MembersGoal { group: spec.group, roles: roles.into_iter().collect(), even: spec.even };
    let witnesses = spec.witnesses.iter().map(|node| format!(", {node} (witness)"));
    let subject = format!("{} to {}{}", spec.group, member::sorted_list(&spec.nodes), witnesses.collect::<String>());
    member::MembershipPlan::new(admin, &map, ClusterEventKind::Relocate, subject, vec![(view, goal)]).await
}
