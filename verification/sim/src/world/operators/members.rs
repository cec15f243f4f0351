//! An operator who changes members, bootstraps groups and closes them, and what must be complete at the end of a run.
//!
//! An order that would break the budget of a fault never reaches its node: no group is given a majority of damaged
//! disks or of wrong clocks. After the healing the operator only finishes what it has begun.

use std::collections::BTreeMap;

use drachma_ledger::Ledger;
use drachma_protocol::ids::{GroupId, NodeId};
use drachma_protocol::message::client::{Call, Request, Response};
use drachma_protocol::message::members::{MembersCall, MembersResult};
use drachma_protocol::message::operator::{NoArguments, OperatorAnswer, OperatorCall};
use drachma_protocol::model::{Member, Members};
use drachma_protocol::placement::cluster::{ClusterOrder, GroupFact, GroupStage};
use drachma_protocol::rng::Rng;

use super::moves::ShardOperator;
use super::{MEMBERS_CLIENT, disks, joins};
use crate::checkers::ViolationClass;
use crate::coverage::{self, CoverageKind};
use crate::disk::Crash;
use crate::draw::{exponential, pick, shuffle};
use crate::faults::{Direction, FaultKind, Swarm, TrapPoint, between_sides};
use crate::member_changer::{MemberChanger, MembersView};
use crate::node::Node;
use crate::trace_event::TraceEvent;
use crate::world::cluster::Cluster;
use crate::world::cluster::memberships::{Membership, Memberships};
use crate::world::context::Context;
use crate::world::events::Event;
use crate::world::faults::bit_rot::budget;
use crate::world::faults::{damage, forged_maps};
use crate::world::runtime::Runtime;
use crate::world::runtime::maps::ClusterMaps;

/// Interval at which the operator continues its unfinished work, in microseconds.
pub(crate) const FOLLOW_UP_EVERY: u64 = 250_000;
/// The number of shards that it orders out of a group at a time.
const SHARDS_AT_ONCE: usize = 4;

/// The operator who changes members, and adds and closes groups.
pub(crate) struct MemberOperator {
    pub(crate) changer: MemberChanger,
    rng: Rng,
    last_correlation: u64,
    /// The orders of a script, which are repeated until the members change.
    repeated: BTreeMap<GroupId, MembersCall>,
    /// Orders to bootstrap a group, each with the nodes that have agreed to it.
    reservations: Vec<(GroupFact, Vec<usize>)>,
    /// The group that is being emptied and closed.
    pub(crate) closing: Option<GroupId>,
}

impl MemberOperator {
    pub(crate) fn new(swarm: &Swarm, changer_rng: Rng, rng: Rng) -> MemberOperator {
        MemberOperator {
            changer: MemberChanger::new(swarm.witnesses, changer_rng),
            rng,
            last_correlation: 0,
            repeated: BTreeMap::new(),
            reservations: Vec::new(),
            closing: None,
        }
    }

    /// Whether it is reserving the id of a group.
    pub(crate) fn is_bootstrapping(&self) -> bool {
        !self.reservations.is_empty()
    }

    /// Orders a change of members, or begins to add or close a group.
    pub(crate) fn on_turn(&mut self, ctx: &mut Context<'_>, cluster: &mut Cluster, shard_operator: &mut ShardOperator) {
        let Some(mean) = ctx.swarm.members.filter(|_| !ctx.healed) else { return };
        let pause = 1 + exponential(&mut self.rng, mean);
        ctx.schedule_in(pause, Event::MemberTurn);
        let open: Vec<GroupId> = cluster.memberships.open_groups().map(Membership::id).collect();
        let group = pick(&mut self.rng, &open);
        let data: Vec<GroupId> = cluster.memberships.data_groups().map(Membership::id).collect();
        let has_groups = ctx.swarm.new_groups > 0 && ctx.swarm.shard_moves.is_some();
        let added =
            cluster.memberships.all().filter(|group| group.initial.is_data()).count() - ctx.swarm.shape.groups.len();
        // About as many groups come and go in a run, however busy the operator is.
        match self.rng.below((10_000_000 / mean).max(5)) {
            0 if has_groups && added < ctx.swarm.new_groups => self.draw_group(cluster),
            1 if has_groups && data.len() > 2 && data.contains(&group) => {
                self.close_group(ctx, cluster, shard_operator, group)
            }
            _ => self.change_members(ctx, cluster, group),
        }
    }

    fn change_members(&mut self, ctx: &mut Context<'_>, cluster: &mut Cluster, group: GroupId) {
        let Some(call) = self.draw_change(cluster, group) else { return };
        if let Some(node) = call.remove.first().and_then(|node| cluster.nodes.index_of(*node)) {
            self.lose_machine(ctx, cluster, node);
        }
        self.order_members(ctx, cluster, group, call);
    }

    /// Now and then a node is replaced because its machine is gone.
    fn lose_machine(&mut self, ctx: &mut Context<'_>, cluster: &mut Cluster, node: usize) {
        if ctx.swarm.has(FaultKind::Kill) && self.rng.chance(5) && damage::may_damage(ctx, cluster, node) {
            cluster.crash(ctx, node, Crash::Kill, 0);
            cluster.nodes[node].damaged = true;
            cluster.nodes[node].lost = true;
            ctx.count(CoverageKind::Damage, "machine lost");
        }
    }

    /// Gives an order again and again, until the members change.
    pub(crate) fn order_until_changed(
        &mut self,
        ctx: &mut Context<'_>,
        cluster: &mut Cluster,
        group: GroupId,
        call: MembersCall,
    ) {
        self.repeated.insert(group, call.clone());
        self.order_members(ctx, cluster, group, call);
    }

    pub(crate) fn order_members(
        &mut self,
        ctx: &mut Context<'_>,
        cluster: &mut Cluster,
        group: GroupId,
        call: MembersCall,
    ) {
        ctx.record(b"order", || TraceEvent::World("Membership order", format!("{group}: {call:?}")));
        self.ask_leader(ctx, cluster, group, OperatorCall::ChangeMembers(call));
    }

    /// Sends a request, mostly to the leader.
    fn ask_leader(&mut self, ctx: &mut Context<'_>, cluster: &mut Cluster, group: GroupId, call: OperatorCall) {
        let MemberOperator { rng, last_correlation, .. } = self;
        let leader = cluster.leaders.get(&group).copied().filter(|_| rng.chance(90));
        let node = leader.unwrap_or_else(|| pick(rng, &cluster.memberships.voters(group)));
        *last_correlation += 1;
        let correlation = *last_correlation;
        cluster.transport.send_request(
            ctx,
            ctx.swarm.client_count + MEMBERS_CLIENT,
            node,
            correlation,
            &Request { group, call: Call::Operator(call) },
        );
    }

    /// The replica on node `first` has applied new members before any other.
    pub(crate) fn on_members(
        &mut self,
        ctx: &mut Context<'_>,
        cluster: &mut Cluster,
        shard_operator: &mut ShardOperator,
        first: usize,
        group: GroupId,
        members: Members,
    ) {
        ctx.record(b"members", || TraceEvent::World("Members changed", format!("{group}: {members:?}")));
        let before = cluster.memberships.members(group).cloned().unwrap_or_else(|| members.clone());
        for step in coverage_names(&before, &members) {
            ctx.count(CoverageKind::Growth, step);
        }
        disks::check_dismissals(ctx, &cluster.nodes, group, &members);
        if let Some(group) = cluster.memberships.get_mut(group) {
            group.apply(members.clone());
        }
        self.update_topology(ctx, cluster, shard_operator);
        disks::maybe_put_back(ctx, cluster, first, group);
        // The worst moment for a crash: no other replica may know that the entry is chosen.
        let has_crash_points = ctx.swarm.members.is_some() && ctx.swarm.has(FaultKind::CrashPoint);
        if has_crash_points && !ctx.healed && self.rng.chance(10) {
            let downtime = 1 + exponential(&mut self.rng, ctx.swarm.mean_length);
            let point = TrapPoint::Effects(1 + self.rng.below(12) as u32);
            cluster.traps.set(
                &cluster.nodes,
                Some(cluster.nodes[first].id),
                point,
                0,
                Some(Crash::PowerLoss { torn: 0 }),
                downtime,
            );
        }
    }

    /// Called when the first replica has applied the entry that closes its group. Checks that the group was empty and
    /// idle.
    pub(crate) fn on_closed(
        &self,
        ctx: &mut Context<'_>,
        cluster: &mut Cluster,
        shard_operator: &mut ShardOperator,
        group: GroupId,
        has_open_work: bool,
    ) {
        ctx.record(b"closed", || TraceEvent::World("Group closed", group.to_string()));
        ctx.count(CoverageKind::Growth, "group closed");
        if let Some(group) = cluster.memberships.get_mut(group) {
            group.is_closed = true;
        }
        cluster.leaders.remove(&group);
        self.update_topology(ctx, cluster, shard_operator);
        if let Some(shard) = cluster.shards.map.shards_of(group).first() {
            ctx.fail("members", ViolationClass::Safety, format!("{group} is closed, and owns {shard}"));
        } else if has_open_work {
            ctx.fail(
                "members",
                ViolationClass::Safety,
                format!("{group} is closed, with a transaction or move that has not ended"),
            );
        }
    }

    /// Updates the topology and the targets of shard moves after a change of groups or voters.
    fn update_topology(&self, ctx: &Context<'_>, cluster: &mut Cluster, shard_operator: &mut ShardOperator) {
        cluster.topology.groups = cluster.memberships.data_groups().map(|group| (group.id(), group.voters())).collect();
        let groups = cluster.memberships.data_groups().map(Membership::id);
        let targets: Vec<GroupId> = groups.filter(|group| Some(*group) != self.closing).collect();
        cluster.shards.add_groups(&targets, &ctx.swarm.shape);
        shard_operator.mover.set_groups(targets);
    }

    /// Begins to bootstrap a group, sometimes against another operator who wants the same id.
    fn draw_group(&mut self, cluster: &Cluster) {
        let nodes: Vec<NodeId> = cluster
            .nodes
            .iter()
            .filter(|node| !node.damaged && cluster.includes(node.id))
            .map(|node| node.id)
            .collect();
        let reserved = cluster.nodes.iter().flat_map(|node| &node.map_sync.draft().groups).map(|fact| fact.group);
        let group =
            GroupId(reserved.chain(cluster.memberships.all().map(Membership::id)).max().map_or(1, |last| last.0 + 1));
        for _ in 0..if self.rng.chance(20) { 2 } else { 1 } {
            if let Some((founders, witnesses)) = self.changer.founders(&nodes) {
                self.bootstrap_group(GroupFact::bootstrap(group, founders, witnesses));
            }
        }
    }

    /// Begins to bootstrap a group: its id must first be reserved at a majority of all nodes.
    pub(crate) fn bootstrap_group(&mut self, fact: GroupFact) {
        if self.reservations.iter().all(|(known, _)| known.founders != fact.founders || known.group != fact.group) {
            self.reservations.push((fact, Vec::new()));
        }
    }

    /// Repeats the orders that have had no effect yet. After the healing, cancels those that add a node which stays
    /// down.
    fn repeat_orders(&mut self, ctx: &mut Context<'_>, cluster: &mut Cluster, maps: &mut ClusterMaps) {
        let is_open = |group: &GroupId, call: &mut MembersCall| {
            !ctx.healed && cluster.memberships.members(*group).is_some_and(|members| members.last == call.after)
        };
        self.repeated.retain(is_open);
        for (group, call) in self.repeated.clone() {
            self.order_members(ctx, cluster, group, call);
        }
        for group in cluster.memberships.open_groups().cloned().collect::<Vec<_>>() {
            match &group.members {
                None => self.send_bootstrap_order(ctx, cluster, maps, &group.initial),
                Some(members)
                    if ctx.healed && members.change.joining().any(|node| !cluster.healthy.contains(&node)) =>
                {
                    self.order_members(
                        ctx,
                        cluster,
                        group.id(),
                        MembersCall { after: members.last, cancel: true, ..Default::default() },
                    );
                }
                Some(_) => {}
            }
        }
    }

    /// Asks nodes for the open reservations, and bootstraps the groups whose reservations a majority has saved.
    fn reserve(
        &mut self,
        ctx: &mut Context<'_>,
        cluster: &mut Cluster,
        maps: &mut ClusterMaps,
        shard_operator: &mut ShardOperator,
    ) {
        let mut reservations = std::mem::take(&mut self.reservations);
        if ctx.healed {
            return;
        }
        for node in (0..cluster.nodes.len()).filter(|_| !reservations.is_empty()).collect::<Vec<_>>() {
            shuffle(&mut self.rng, &mut reservations);
            for (fact, agreed) in &mut reservations {
                if !agreed.contains(&node)
                    && maps.apply_order(ctx, cluster, node, ClusterOrder::ReserveGroup(fact.clone()))
                {
                    agreed.push(node);
                }
            }
        }
        for (fact, mut agreed) in reservations {
            // A node responds when its map is saved, and one that has lost its disk has forgotten its response.
            let has = |map: Option<&GroupFact>| map.is_some_and(|known| known.founders == fact.founders);
            agreed.retain(|node| {
                !cluster.nodes[*node].damaged && has(cluster.nodes[*node].map_sync.draft().group(fact.group))
            });
            let saved = agreed.iter().filter(|node| has(cluster.nodes[**node].disk.map.group(fact.group))).count();
            if 2 * saved > cluster.nodes.len() && may_begin(ctx, cluster, &fact) {
                self.begin_group(ctx, cluster, maps, shard_operator, fact);
            } else if ctx.is_scripted || self.rng.chance(90) {
                self.reservations.push((fact, agreed));
            }
        }
    }

    pub(crate) fn begin_group(
        &mut self,
        ctx: &mut Context<'_>,
        cluster: &mut Cluster,
        maps: &mut ClusterMaps,
        shard_operator: &mut ShardOperator,
        fact: GroupFact,
    ) {
        if cluster.memberships.get(fact.group).is_some() {
            return ctx.fail("members", ViolationClass::Safety, format!("two orders have reserved {}", fact.group));
        }
        ctx.record(b"found", || TraceEvent::World("Group created", format!("{fact:?}")));
        ctx.count(CoverageKind::Growth, "group created");
        let verdict = ctx.checkers.check_each(|checker| {
            checker.on_bootstrap(&fact);
            Ok(())
        });
        ctx.check(verdict);
        cluster.memberships.add(fact.clone());
        self.update_topology(ctx, cluster, shard_operator);
        self.send_bootstrap_order(ctx, cluster, maps, &fact);
    }

    /// Gives the order to bootstrap a group to a random node.
    fn send_bootstrap_order(
        &mut self,
        ctx: &mut Context<'_>,
        cluster: &mut Cluster,
        maps: &mut ClusterMaps,
        fact: &GroupFact,
    ) {
        let node = self.rng.below(cluster.nodes.len() as u64) as usize;
        maps.apply_order(ctx, cluster, node, ClusterOrder::BootstrapGroup(fact.clone()));
    }

    /// Begins to empty and close a group, unless another one is being closed.
    pub(crate) fn close_group(
        &mut self,
        ctx: &Context<'_>,
        cluster: &mut Cluster,
        shard_operator: &mut ShardOperator,
        group: GroupId,
    ) {
        self.closing.get_or_insert(group);
        self.update_topology(ctx, cluster, shard_operator);
    }

    /// Orders shards out of the group that is being closed. It is also ordered to close too early, which it must
    /// refuse.
    fn continue_closing(&mut self, ctx: &mut Context<'_>, cluster: &mut Cluster, shard_operator: &mut ShardOperator) {
        let Some(group) = self.closing else { return };
        let others: Vec<GroupId> =
            cluster.memberships.data_groups().map(Membership::id).filter(|other| *other != group).collect();
        let shards = cluster.shards.map.shards_of(group).len();
        // Moves may take any time to end, for example while dates differ.
        let gives_up = ctx.healed && !ctx.is_scripted && shards > 0;
        if gives_up || others.is_empty() || cluster.memberships.get(group).is_none_or(|group| group.is_closed) {
            self.closing = None;
            return self.update_topology(ctx, cluster, shard_operator);
        }
        for number in 0..shards.min(SHARDS_AT_ONCE) {
            let target = pick(&mut self.rng, &others);
            shard_operator.move_shard(ctx, cluster, group, target, number);
        }
        if shards <= 1 || self.rng.chance(10) {
            self.ask_leader(ctx, cluster, group, OperatorCall::Close(NoArguments {}));
        }
    }

    /// Orders a group to close just as it gives away its last shard. It must refuse until the move has ended.
    pub(crate) fn close_too_soon(&mut self, ctx: &mut Context<'_>, cluster: &mut Cluster, group: GroupId) {
        if self.closing == Some(group) && cluster.shards.map.shards_of(group).is_empty() {
            self.ask_leader(ctx, cluster, group, OperatorCall::Close(NoArguments {}));
        }
    }

    /// The first change that is not complete, or that a healed node has not followed.
    pub(crate) fn pending_work(&self, cluster: &Cluster) -> Option<String> {
        if let Some(group) = self.closing {
            return Some(format!("{group} does not close"));
        }
        let healthy =
            || cluster.nodes.iter().filter(|node| cluster.healthy.contains(&node.id) && cluster.includes(node.id));
        for group in cluster.memberships.all() {
            let id = group.id();
            let fact = group.fact();
            if !group.is_closed && !group.members.as_ref().is_some_and(|members| is_complete(cluster, id, members)) {
                return Some(format!("the members of {id} are not settled: {fact:?}"));
            }
            let is_right =
                |known: &GroupFact| if group.is_closed { known.stage == GroupStage::Closed } else { *known == fact };
            if let Some(node) = healthy().find(|node| !node.disk.map.group(id).is_some_and(is_right)) {
                return Some(format!("the map of {} has {:?} for {id}", node.id, node.disk.map.group(id)));
            }
        }
        if let Some(unknown) = joins::unknown_node(cluster) {
            return Some(unknown);
        }
        let busy = healthy().find(|node| node.reconciling.is_some() || !node.reconcile_actions().is_empty())?;
        Some(format!("{} has not followed its map: {:?}", busy.id, busy.reconcile_actions()))
    }

    /// The next order for the members of a group, if any.
    pub(crate) fn draw_change(&mut self, cluster: &Cluster, group: GroupId) -> Option<MembersCall> {
        let Membership { members, initial, .. } = cluster.memberships.get(group)?;
        let nodes: Vec<NodeId> =
            cluster.nodes.iter().map(|node| node.id).filter(|node| cluster.includes(*node)).collect();
        let unhealthy: Vec<NodeId> =
            cluster.nodes.iter().filter(|host| host.damaged || !host.is_up()).map(|host| host.id).collect();
        let view = MembersView {
            members: members.as_ref()?,
            founders: &initial.founders,
            leader: cluster.leaders.get(&group).copied(),
            nodes: &nodes,
            unhealthy: &unhealthy,
        };
        self.changer.order(&view)
    }
}

/// An order for members arrives at a node; returns whether the node gets it.
pub(crate) fn admit_order(
    ctx: &Context<'_>,
    cluster: &mut Cluster,
    group: GroupId,
    request: u64,
    call: &MembersCall,
) -> bool {
    let Some(mut changed) = cluster.memberships.get(group).cloned() else { return true };
    if ctx.healed {
        return call.cancel && !ctx.is_state_corrupted;
    }
    let is_tolerable = !joins::adds_outsider(cluster, call)
        && (!changed.order(request, call) || is_within_budgets(ctx, cluster, &changed));
    if let Some(known) = cluster.memberships.get_mut(group).filter(|_| is_tolerable) {
        *known = changed;
    }
    is_tolerable
}

/// Whether the faults so far would be allowed if a group had these voters.
fn is_within_budgets(ctx: &Context<'_>, cluster: &Cluster, group: &Membership) -> bool {
    let node_matches = |node: NodeId, bad: &dyn Fn(&Node) -> bool| {
        cluster.nodes.index_of(node).is_some_and(|index| bad(&cluster.nodes[index]))
    };
    // Only the current members remember what an old copy of a disk has forgotten.
    let has_old_copy =
        group.involved_nodes().into_iter().any(|node| node_matches(node, &|host| !host.outdated.is_empty()));
    !has_old_copy
        && group.tolerates(|node| node_matches(node, &Node::may_have_lost_votes))
        && budget::keeps_copies(ctx, cluster, group, None)
        && (ctx.swarm.wrong_majority
            || group.tolerates(|node| node_matches(node, &|host| host.clocks.was_wrong(ctx.now))))
}

/// A node responds to a request of this operator.
pub(crate) fn on_reply(
    ctx: &mut Context<'_>,
    memberships: &mut Memberships,
    group: GroupId,
    request: u64,
    response: &Response,
) {
    let is_refused = match response {
        Response::Operator(OperatorAnswer::ChangeMembers(done)) => {
            ctx.count(CoverageKind::MemberOrder, coverage::member_order(done.result));
            done.result != MembersResult::Ordered
        }
        Response::Operator(OperatorAnswer::Close(done)) => {
            return ctx.count(CoverageKind::Close, coverage::close(done.result));
        }
        _ => true,
    };
    if let Some(group) = memberships.get_mut(group).filter(|_| is_refused) {
        group.refuse(request);
    }
}

/// Continues the operator's unfinished work.
pub(crate) fn follow_up(ctx: &mut Context<'_>, cluster: &mut Cluster, runtime: &mut Runtime) {
    ctx.schedule_in(FOLLOW_UP_EVERY, Event::FollowUp);
    if ctx.is_state_corrupted {
        return;
    }
    runtime.member_operator.reserve(ctx, cluster, &mut runtime.maps, &mut runtime.shard_operator);
    if ctx.swarm.members.is_some() && !ctx.healed {
        joins::change_nodes(ctx, cluster, &mut runtime.maps, &runtime.member_operator);
        forged_maps::send_forgery(ctx, cluster, runtime);
    }
    runtime.member_operator.repeat_orders(ctx, cluster, &mut runtime.maps);
    runtime.member_operator.continue_closing(ctx, cluster, &mut runtime.shard_operator);
}

/// If a replica is the first to have applied the end of its group: whether it had anything left to do.
pub(crate) fn newly_closed(memberships: &Memberships, group: GroupId, ledger: &Ledger) -> Option<bool> {
    let is_new = ledger.is_closed() && memberships.get(group).is_some_and(|group| !group.is_closed);
    is_new.then(|| {
        // A replica may report the end while it applies a later entry, whose transactions are not refused yet.
        let view = ledger.view();
        let totals = (!ledger.is_busy()).then(|| ledger.view().totals());
        let has_transactions = totals.is_some_and(|totals| totals.in_doubt + totals.coordinated > 0);
        has_transactions || !view.departures().is_empty() || !view.arrivals().is_empty()
    })
}

/// Called when a node has created a replica. If all founders of the group are rejoining it with empty replicas, cuts
/// this one off from the voters: they must not bootstrap the group a second time.
pub(crate) fn isolate_founders(ctx: &mut Context<'_>, cluster: &mut Cluster, node: usize, group: GroupId) {
    let id = cluster.nodes[node].id;
    let Some(fact) = cluster.memberships.get(group).map(Membership::fact) else { return };
    let are_new = fact.founders.contains(&id) && fact.founders.iter().all(|node| fact.joining.contains(node));
    if are_new && !ctx.healed && ctx.swarm.has(FaultKind::Partition) {
        cluster.transport.cut(
            ctx,
            &cluster.nodes,
            between_sides(&[id], &fact.voters, Direction::Both),
            4 * ctx.swarm.shape.leader_timeout.0,
        );
    }
}

/// Whether a change has gone as far as it can. Retired voters stay while witnesses and missing voters are a majority.
fn is_complete(cluster: &Cluster, group: GroupId, members: &Members) -> bool {
    let applies = |member: &&Member| {
        !member.incarnation.is_witness()
            && cluster.healthy.contains(&member.node)
            && cluster.nodes.has_replica(group, member)
    };
    let must_wait = 2 * members.voters.iter().filter(applies).count() < members.voters.len();
    members.change.is_empty() && (members.retired.is_empty() || must_wait)
}

/// Whether the faults so far allow a new group on these nodes.
pub(crate) fn may_begin(ctx: &Context<'_>, cluster: &Cluster, fact: &GroupFact) -> bool {
    is_within_budgets(ctx, cluster, &Membership::new(fact.clone()))
        && cluster.nodes.iter().all(|node| !node.may_have_lost_votes() || !fact.founders.contains(&node.id))
}

/// What has changed in one entry, by its names in the coverage.
fn coverage_names(before: &Members, after: &Members) -> impl Iterator<Item = &'static str> + use<> {
    let added = || after.voters.iter().filter(|member| before.voter(member.node).is_none());
    let is_exchanged = added().next().is_some() || after.retired.len() > before.retired.len();
    let steps = [
        (before.change.is_empty() && !after.change.is_empty(), "change ordered"),
        (!before.change.is_empty() && after.change.is_empty() && !is_exchanged, "change cancelled"),
        (after.format_version > before.format_version, "upgrade finalized"),
        (is_exchanged && after.change.is_empty(), "voters exchanged"),
        (is_exchanged && !after.change.is_empty(), "voters exchanged in part"),
        (after.voters.len() > before.voters.len(), "group grown"),
        (after.voters.len() < before.voters.len(), "group shrunk"),
        (after.voters.len() == 1 && before.voters.len() > 1, "one voter left"),
        (added().any(|member| member.incarnation.is_witness()), "witness admitted"),
        (after.retired.len() < before.retired.len(), "retired voters released"),
        (after.read_only.len() > before.read_only.len(), "read-only member added"),
        (after.read_only.len() < before.read_only.len(), "read-only member removed"),
    ];
    steps.into_iter().filter_map(|(happened, name)| happened.then_some(name))
}
