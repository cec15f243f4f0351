//! An operator who changes members, founds groups and closes them, and what must be complete at the end of a run.
//!
//! An order that would break the budget of a fault never reaches its node: no group is given a majority of damaged disks or
//! of wrong clocks. After the healing the operator only finishes what it has begun.

use std::collections::BTreeMap;

use drachma_protocol::ids::{GroupId, NodeId};
use drachma_protocol::ledger::Ledger;
use drachma_protocol::message::client::{Call, Request, Response};
use drachma_protocol::message::members::{MembersCall, MembersResult};
use drachma_protocol::message::operator::{NoArguments, OperatorAnswer, OperatorCall};
use drachma_protocol::model::{Member, Members};
use drachma_protocol::placement::cluster::{ClusterOrder, ClusterResult, GroupFact, GroupStage};
use drachma_protocol::rng::Rng;

use super::World;
use super::census::Group;
use super::decay::budget;
use super::events::Event;
use super::placing::Logged;
use super::submitter::Submitter;
use crate::checkers::Class;
use crate::coverage::{self, Kind};
use crate::disk::Crash;
use crate::draw::{exponential, pick, shuffle};
use crate::faults::{Act, FaultKind, Point, Swarm, between_sides};
use crate::member_changer::{MemberChanger, View};
use crate::node::Node;
use crate::trace_event::TraceEvent;

/// Interval at which the operator continues its unfinished work, in microseconds.
pub(super) const FOLLOW_UP_EVERY: u64 = 250_000;
/// The number of shards that it orders out of a group at a time.
const SHARDS_AT_ONCE: usize = 4;

/// The operator's state.
pub(super) struct Operator {
    pub(super) changer: MemberChanger,
    rng: Rng,
    asked: u64,
    /// The orders of a script, which are repeated until the members change.
    repeated: BTreeMap<GroupId, MembersCall>,
    /// Orders to found a group, each with the nodes that have agreed to it.
    reservations: Vec<(GroupFact, Vec<usize>)>,
    /// The group that is being emptied and closed.
    pub(super) closing: Option<GroupId>,
    pub(super) submitter: Submitter,
    pub(super) logged: Logged,
    pub(super) terms: super::balancing::Terms,
}

impl Operator {
    pub(super) fn new(swarm: &Swarm, mut rng: Rng) -> Operator {
        let changer = MemberChanger::new(swarm.witnesses, rng.fork());
        let submitter = Submitter::new(Rng::new(rng.clone().next_u64() ^ 0x6576_656e_7473));
        let logged = Logged::default();
        Operator {
            changer,
            terms: BTreeMap::new(),
            submitter,
            logged,
            rng,
            asked: 0,
            repeated: BTreeMap::new(),
            reservations: Vec::new(),
            closing: None,
        }
    }

    /// Whether it is reserving the id of a group.
    pub(super) fn is_founding(&self) -> bool {
        !self.reservations.is_empty()
    }
}

impl World<'_> {
    /// The operator's turn.
    pub(super) fn on_member_turn(&mut self) {
        let Some(mean) = self.swarm.members.filter(|_| !self.healed) else { return };
        let pause = 1 + exponential(&mut self.operator.rng, mean);
        self.at(self.now + pause, Event::MemberTurn);
        let open: Vec<GroupId> = self.census.open().map(Group::id).collect();
        let group = pick(&mut self.operator.rng, &open);
        let data: Vec<GroupId> = self.census.data().map(Group::id).collect();
        let has_groups = self.swarm.new_groups > 0 && self.swarm.shard_moves.is_some();
        let founded =
            self.census.all().filter(|group| group.founding.is_data()).count() - self.swarm.shape.groups.len();
        // About as many groups come and go in a run, however busy the operator is.
        match self.operator.rng.below((10_000_000 / mean).max(5)) {
            0 if has_groups && founded < self.swarm.new_groups => self.draw_group(),
            1 if has_groups && data.len() > 2 && data.contains(&group) => self.close_group(group),
            _ => self.change_members(group),
        }
    }

    fn change_members(&mut self, group: GroupId) {
        let Some(call) = draw_change(self, group) else { return };
        if let Some(node) = call.remove.first().and_then(|node| self.index_of(*node)) {
            self.lose_machine(node);
        }
        self.order_members(group, call);
    }

    /// Now and then a node is replaced because its machine is gone.
    fn lose_machine(&mut self, node: usize) {
        if self.swarm.has(FaultKind::Kill) && self.operator.rng.chance(5) && self.may_damage(node) {
            self.crash(node, Crash::Kill, 0);
            self.nodes[node].damaged = true;
            self.nodes[node].lost = true;
            self.count(Kind::Damage, "machine lost");
        }
    }

    /// Gives an order again and again, until the members change.
    pub(super) fn insist(&mut self, group: GroupId, call: MembersCall) {
        self.operator.repeated.insert(group, call.clone());
        self.order_members(group, call);
    }

    pub(super) fn order_members(&mut self, group: GroupId, call: MembersCall) {
        self.trace.event(self.now, b"order", || TraceEvent::World("ORDER", format!("{group}: {call:?}")));
        self.ask_leader(group, OperatorCall::ChangeMembers(call));
    }

    /// Sends a request, mostly to the leader.
    fn ask_leader(&mut self, group: GroupId, call: OperatorCall) {
        let Operator { rng, asked, .. } = &mut self.operator;
        let leader = self.leaders.get(&group).copied().filter(|_| rng.chance(90));
        let node = leader.unwrap_or_else(|| pick(rng, &self.census.voters(group)));
        *asked += 1;
        let correlation = *asked;
        self.ask(self.swarm.client_count + 3, node, correlation, &Request { group, call: Call::Operator(call) });
    }

    /// An order for members arrives at a node; returns whether the node gets it.
    pub(super) fn lets_through(&mut self, group: GroupId, request: u64, call: &MembersCall) -> bool {
        let Some(mut changed) = self.census.get(group).cloned() else { return true };
        if self.healed {
            return call.cancel && self.altered.is_none();
        }
        let is_bearable =
            !self.adds_outsider(call) && (!changed.order(request, call) || self.is_within_budgets(&changed));
        if let Some(known) = self.census.get_mut(group).filter(|_| is_bearable) {
            *known = changed;
        }
        is_bearable
    }

    /// Whether the faults so far would be allowed if a group had these voters.
    fn is_within_budgets(&self, group: &Group) -> bool {
        let is = |node: NodeId, bad: &dyn Fn(&Node) -> bool| self.index_of(node).is_some_and(|it| bad(&self.nodes[it]));
        // Only the present members remember what an old copy of a disk has forgotten.
        let has_old_copy = group.involved().into_iter().any(|node| is(node, &|host| !host.outdated.is_empty()));
        !has_old_copy
            && group.tolerates(|node| is(node, &Node::is_unsure))
            && budget::keeps_copies(self, group, None)
            && (self.swarm.wrong_majority || group.tolerates(|node| is(node, &|host| host.clocks.was_wrong(self.now))))
    }

    /// A node responds to a request of this operator.
    pub(super) fn on_operator_reply(&mut self, group: GroupId, request: u64, response: &Response) {
        let is_refused = match response {
            Response::Operator(OperatorAnswer::ChangeMembers(done)) => {
                self.count(Kind::MemberOrder, coverage::member_order(done.result));
                done.result != MembersResult::Ordered
            }
            Response::Operator(OperatorAnswer::Close(done)) => {
                return self.count(Kind::Close, coverage::close(done.result));
            }
            _ => true,
        };
        if let Some(group) = self.census.get_mut(group).filter(|_| is_refused) {
            group.refuse(request);
        }
    }

    /// The replica on node `first` has applied new members before any other.
    pub(super) fn on_members(&mut self, first: usize, group: GroupId, members: Members) {
        self.trace.event(self.now, b"members", || TraceEvent::World("MEMBERS", format!("{group}: {members:?}")));
        let before = self.census.members(group).cloned().unwrap_or_else(|| members.clone());
        for step in steps(&before, &members) {
            self.count(Kind::Growth, step);
        }
        self.judge_dismissals(group, &members);
        for group in self.census.get_mut(group) {
            group.apply(members.clone());
        }
        self.follow_census();
        self.tempt_with_old_disk(first, group);
        // The worst moment for a crash: no other replica may know that the entry is chosen.
        let is_aimed = self.swarm.members.is_some() && self.swarm.has(FaultKind::CrashPoint);
        if is_aimed && !self.healed && self.operator.rng.chance(10) {
            let length = 1 + exponential(&mut self.operator.rng, self.swarm.mean_length);
            let point = Point::Effects(1 + self.operator.rng.below(12) as u32);
            self.set_trap(Some(self.nodes[first].id), point, 0, (Some(Crash::PowerLoss { torn: 0 }), length));
        }
    }

    /// A replica has applied the end of its group before any other.
    pub(super) fn on_closed(&mut self, group: GroupId, is_needed: bool) {
        self.trace.event(self.now, b"closed", || TraceEvent::World("CLOSED", group.to_string()));
        self.count(Kind::Growth, "group closed");
        for group in self.census.get_mut(group) {
            group.is_closed = true;
        }
        self.leaders.remove(&group);
        self.follow_census();
        if let Some(shard) = self.newest.map.shards_of(group).first() {
            self.fail("members", Class::Safety, format!("{group} is closed, and owns {shard}"));
        } else if is_needed {
            self.fail(
                "members",
                Class::Safety,
                format!("{group} is closed, with a transaction or move that has not ended"),
            );
        }
    }

    /// Tells everything that aims at groups their present voters.
    fn follow_census(&mut self) {
        self.present.groups = self.census.data().map(|group| (group.id(), group.voters())).collect();
        self.injector.follow(&self.present);
        let targets = self.census.data().map(Group::id);
        self.newest.follow(targets.filter(|group| Some(*group) != self.operator.closing).collect(), &self.swarm.shape);
    }

    /// Begins to found a group, sometimes against another operator who wants the same id (hazard G43).
    fn draw_group(&mut self) {
        let nodes: Vec<NodeId> =
            self.nodes.iter().filter(|node| !node.damaged && self.is_inside(node.id)).map(|node| node.id).collect();
        let reserved = self.nodes.iter().flat_map(|node| &node.keeper.draft().groups).map(|fact| fact.group);
        let group = GroupId(reserved.chain(self.census.all().map(Group::id)).max().map_or(1, |last| last.0 + 1));
        for _ in 0..if self.operator.rng.chance(20) { 2 } else { 1 } {
            if let Some((founders, witnesses)) = self.operator.changer.founders(&nodes) {
                self.found_group(GroupFact::founding(group, founders, witnesses));
            }
        }
    }

    /// Begins to found a group: its id must first be reserved at a majority of all nodes.
    pub(super) fn found_group(&mut self, fact: GroupFact) {
        if self
            .operator
            .reservations
            .iter()
            .all(|(known, _)| known.founders != fact.founders || known.group != fact.group)
        {
            self.operator.reservations.push((fact, Vec::new()));
        }
    }

    /// Continues the operator's unfinished work.
    pub(super) fn follow_up(&mut self) {
        self.at(self.now + FOLLOW_UP_EVERY, Event::FollowUp);
        if self.altered.is_some() {
            return;
        }
        self.reserve();
        if self.swarm.members.is_some() && !self.healed {
            self.change_nodes();
            self.lie();
        }
        let is_open = |group: &GroupId, call: &mut MembersCall| {
            !self.healed && self.census.members(*group).is_some_and(|members| members.last == call.after)
        };
        self.operator.repeated.retain(is_open);
        for (group, call) in self.operator.repeated.clone() {
            self.order_members(group, call);
        }
        for group in self.census.open().cloned().collect::<Vec<_>>() {
            match &group.members {
                None => self.spread_founding(&group.founding),
                Some(it) if self.healed && it.change.joining().any(|node| !self.healthy.contains(&node)) => {
                    self.order_members(group.id(), MembersCall { after: it.last, cancel: true, ..Default::default() });
                }
                Some(_) => {}
            }
        }
        self.go_on_closing();
    }

    /// Asks nodes for the open reservations, and founds the groups whose reservations a majority has saved.
    fn reserve(&mut self) {
        let mut reservations = std::mem::take(&mut self.operator.reservations);
        if self.healed {
            return;
        }
        for node in (0..self.nodes.len()).filter(|_| !reservations.is_empty()).collect::<Vec<_>>() {
            shuffle(&mut self.operator.rng, &mut reservations);
            for (fact, agreed) in &mut reservations {
                if !agreed.contains(&node) && self.order_cluster(node, ClusterOrder::ReserveGroup(fact.clone())) {
                    agreed.push(node);
                }
            }
        }
        for (fact, mut agreed) in reservations {
            // A node responds when its map is saved, and one that has lost its disk has forgotten its response.
            let has = |map: Option<&GroupFact>| map.is_some_and(|known| known.founders == fact.founders);
            agreed.retain(|node| !self.nodes[*node].damaged && has(self.nodes[*node].keeper.draft().group(fact.group)));
            let saved = agreed.iter().filter(|node| has(self.nodes[**node].disk.map.group(fact.group))).count();
            if 2 * saved > self.nodes.len() && may_begin(self, &fact) {
                self.begin_group(fact);
            } else if self.scripted.is_some() || self.operator.rng.chance(90) {
                self.operator.reservations.push((fact, agreed));
            }
        }
    }

    pub(super) fn begin_group(&mut self, fact: GroupFact) {
        if self.census.get(fact.group).is_some() {
            return self.fail("members", Class::Safety, format!("two orders have reserved {}", fact.group));
        }
        self.trace.event(self.now, b"found", || TraceEvent::World("FOUND", format!("{fact:?}")));
        self.count(Kind::Growth, "group founded");
        let found = self.checkers.ask(|checker| {
            checker.on_founding(&fact);
            Ok(())
        });
        self.check(found);
        self.census.found(fact.clone());
        self.follow_census();
        self.spread_founding(&fact);
    }

    /// Gives the order to found a group to a random node.
    fn spread_founding(&mut self, fact: &GroupFact) {
        let node = self.operator.rng.below(self.nodes.len() as u64) as usize;
        self.order_cluster(node, ClusterOrder::FoundGroup(fact.clone()));
    }

    /// Gives an order to a node's map; returns whether the node has carried it out.
    pub(super) fn order_cluster(&mut self, node: usize, order: ClusterOrder) -> bool {
        let runs = self.nodes[node].is_up() && !self.nodes[node].paused;
        runs && matches!(self.with_keeper(node, |keeper, _| keeper.order(order)), ClusterResult::Done(_))
    }

    /// Begins to empty and close a group, unless another one is being closed.
    pub(super) fn close_group(&mut self, group: GroupId) {
        self.operator.closing.get_or_insert(group);
        self.follow_census();
    }

    /// Orders shards out of the group that is being closed. It is also told to close too early, which it must refuse.
    fn go_on_closing(&mut self) {
        let Some(group) = self.operator.closing else { return };
        let others: Vec<GroupId> = self.census.data().map(Group::id).filter(|other| *other != group).collect();
        let shards = self.newest.map.shards_of(group).len();
        // Moves may take any time to end, for example while dates differ.
        let gives_up = self.healed && self.scripted.is_none() && shards > 0;
        if gives_up || others.is_empty() || self.census.get(group).is_none_or(|group| group.is_closed) {
            self.operator.closing = None;
            return self.follow_census();
        }
        for number in 0..shards.min(SHARDS_AT_ONCE) {
            let target = pick(&mut self.operator.rng, &others);
            self.move_shard(group, target, number);
        }
        if shards <= 1 || self.operator.rng.chance(10) {
            self.ask_leader(group, OperatorCall::Close(NoArguments {}));
        }
    }

    /// If a replica is the first to have applied the end of its group: whether it had anything left to do.
    pub(super) fn newly_closed(&self, group: GroupId, ledger: &Ledger) -> Option<bool> {
        let is_new = ledger.is_closed() && self.census.get(group).is_some_and(|group| !group.is_closed);
        is_new.then(|| {
            // A replica may report the end while it applies a later entry, whose transactions are not refused yet.
            let view = ledger.view();
            let totals = (!ledger.is_busy()).then(|| ledger.view().totals());
            let has_transactions = totals.is_some_and(|totals| totals.in_doubt + totals.coordinated > 0);
            has_transactions || !view.departures().is_empty() || !view.arrivals().is_empty()
        })
    }

    /// A group has given a shard away. If it is being closed, this is the moment at which it must not close yet.
    pub(super) fn close_too_soon(&mut self, group: GroupId) {
        if self.operator.closing == Some(group) && self.newest.map.shards_of(group).is_empty() {
            self.ask_leader(group, OperatorCall::Close(NoArguments {}));
        }
    }

    /// A node has created a replica. If all founders of the group get new ones, they may be left to themselves (hazard G35).
    pub(super) fn strand_founders(&mut self, node: usize, group: GroupId) {
        let (id, Some(fact)) = (self.nodes[node].id, self.census.get(group).map(Group::fact)) else { return };
        let are_new = fact.founders.contains(&id) && fact.founders.iter().all(|node| fact.joining.contains(node));
        if are_new && !self.healed && self.swarm.has(FaultKind::Partition) {
            self.befall(Act::Cut(between_sides(&[id], &fact.voters, true), 4 * self.swarm.shape.leader_timeout.0));
        }
    }

    /// Whether a change has gone as far as it can. Retired voters stay while witnesses and missing voters are a majority.
    fn is_complete(&self, group: GroupId, members: &Members) -> bool {
        let applies = |member: &&Member| {
            !member.incarnation.is_witness() && self.healthy.contains(&member.node) && self.holds(group, member)
        };
        let must_wait = 2 * members.voters.iter().filter(applies).count() < members.voters.len();
        members.change.is_empty() && (members.retired.is_empty() || must_wait)
    }

    /// The first change that is not complete, or that a healed node has not followed.
    pub(super) fn unsettled(&self) -> Option<String> {
        if let Some(group) = self.operator.closing {
            return Some(format!("{group} does not close"));
        }
        let healthy = || self.nodes.iter().filter(|node| self.healthy.contains(&node.id) && self.is_inside(node.id));
        for group in self.census.all() {
            let id = group.id();
            let fact = group.fact();
            if !group.is_closed && !group.members.as_ref().is_some_and(|members| self.is_complete(id, members)) {
                return Some(format!("the members of {id} are not settled: {fact:?}"));
            }
            let is_right =
                |known: &GroupFact| if group.is_closed { known.stage == GroupStage::Closed } else { *known == fact };
            if let Some(node) = healthy().find(|node| !node.disk.map.group(id).is_some_and(is_right)) {
                return Some(format!("the map of {} has {:?} for {id}", node.id, node.disk.map.group(id)));
            }
        }
        if let Some(unknown) = self.unknown_node() {
            return Some(unknown);
        }
        let busy = healthy().find(|node| node.duty.is_some() || !node.duties().is_empty())?;
        Some(format!("{} has not followed its map: {:?}", busy.id, busy.duties()))
    }
}

/// The next order for the members of a group, if any.
pub(super) fn draw_change(world: &mut World<'_>, group: GroupId) -> Option<MembersCall> {
    let Group { members, founding, .. } = world.census.get(group)?;
    let nodes: Vec<NodeId> = world.nodes.iter().map(|node| node.id).filter(|node| world.is_inside(*node)).collect();
    let troubled: Vec<NodeId> = world.nodes.iter().filter(|it| it.damaged || !it.is_up()).map(|it| it.id).collect();
    let view = View {
        members: members.as_ref()?,
        founders: &founding.founders,
        leader: world.leaders.get(&group).copied(),
        nodes: &nodes,
        troubled: &troubled,
    };
    world.operator.changer.order(&view)
}

/// Whether the faults so far allow a new group on these nodes.
pub(super) fn may_begin(world: &World<'_>, fact: &GroupFact) -> bool {
    world.is_within_budgets(&Group::new(fact.clone()))
        && world.nodes.iter().all(|node| !node.is_unsure() || !fact.founders.contains(&node.id))
}

/// What has changed in one entry, by its names in the coverage.
fn steps(before: &Members, after: &Members) -> impl Iterator<Item = &'static str> + use<> {
    let added = || after.voters.iter().filter(|member| before.voter(member.node).is_none());
    let is_exchanged = added().next().is_some() || after.retired.len() > before.retired.len();
    let steps = [
        (before.change.is_empty() && !after.change.is_empty(), "change ordered"),
        (!before.change.is_empty() && after.change.is_empty() && !is_exchanged, "change cancelled"),
        (after.level > before.level, "level raised"),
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
