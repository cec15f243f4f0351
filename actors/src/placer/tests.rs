//! Runs a placer against a model of two groups: g1 on n1 to n3, led by n2, and g2 on n4. The simulator runs it against
//! real ones.

mod accounts;

use std::collections::BTreeSet;

use drachma_protocol::ids::{AccountId, Ballot, GroupId, Incarnation, NodeId, ReplicaId, ShardGeneration, ShardId};
use drachma_protocol::message::load::{DiskUse, GroupLoad, GroupReport, NodeReport, ShardSize};
use drachma_protocol::message::members::{
    CloseDone, CloseResult, ClusterDone, FollowerStatus, MembersDone, MembersResult,
};
use drachma_protocol::message::memory::Pressure;
use drachma_protocol::message::moves::{CancelReason, MOVES_LIMIT, MoveAction, MoveOrder, OrderResult};
use drachma_protocol::message::operator::{
    AccountOrderPage, AccountOrderStatus, LeaderPhase, LeaderStatus, MoveDone, MovePhase, MoveStatus, MovesPage,
};
use drachma_protocol::message::placer::{CatalogCall, EventsCall};
use drachma_protocol::model::{Member, MemberChange, MemberRole, Members};
use drachma_protocol::placement::account_locations::AccountMove;
use drachma_protocol::placement::cluster::{GroupFact, GroupKind};
use drachma_protocol::placement::event::{
    AccountsGoal, ClusterEventKind, EventRequest, EventState, Goal, MembersGoal, MoveGoal,
};
use drachma_protocol::placement::layout::Layout;
use drachma_protocol::placement::map::Ownership;
use drachma_protocol::placement::policy::Setting;

use super::*;
use crate::role::{Effect, Shortage};
use crate::testing;

const ME: Address = Address { node: NodeId(1), group: GroupId(0), role: RoleKind::Placer };
const G1: GroupId = GroupId(1);
const G2: GroupId = GroupId(2);
/// In milliseconds.
const DEAD_AFTER: u64 = 5_000;

struct PlacerFixture {
    now: Time,
    placer: Placer,
    catalog: Catalog,
    /// Proposals that are not applied yet, while the log is stalled.
    stalled: Option<Vec<Command>>,
    map: ClusterMap,
    shards: ShardMap,
    /// The moves out of g1.
    moves: Vec<MoveStatus>,
    /// The orders for accounts that g1 has accepted.
    accounts: BTreeMap<u64, AccountOrderStatus>,
    members: BTreeMap<GroupId, Members>,
    down: BTreeSet<NodeId>,
    /// How full the disks are, in percent.
    disks: BTreeMap<NodeId, u64>,
    /// What n2 reports about g1.
    reported: Vec<GroupReport>,
    /// The orders that have reached a leader or node, without queries.
    orders: Vec<OperatorCall>,
    /// The placer's last reply to an operator.
    answer: Option<Response>,
}

fn nodes(ids: &[u16]) -> Vec<NodeId> {
    ids.iter().copied().map(NodeId).collect()
}

fn shard(shard: u16) -> Goal {
    Goal::Move(MoveGoal { shard: ShardId(shard), from: G1, to: G2 })
}

fn replace(group: GroupId, old: u16, new: u16) -> Goal {
    let roles = vec![(NodeId(old), None), (NodeId(new), Some(MemberRole::Voter))];
    Goal::Members(MembersGoal { group, roles, even: false })
}

fn copying(shard: ShardId, generation: ShardGeneration, target: GroupId) -> MoveStatus {
    MoveStatus {
        shard,
        generation,
        target,
        phase: MovePhase::Copying,
        bytes: 5,
        bytes_per_second: 0,
        rounds: 0,
        rows_left: 0,
        attempts: 0,
        pause: 0,
        waits_for: None,
        cancelled: None,
    }
}

impl PlacerFixture {
    fn new() -> PlacerFixture {
        let groups = [(G1, nodes(&[1, 2, 3])), (G2, nodes(&[4]))];
        let member =
            |node: &NodeId| Member { replica: ReplicaId(node.0.into()), node: *node, incarnation: Incarnation(1) };
        let members =
            groups.iter().map(|(group, nodes)| (*group, Members::initial(nodes.iter().map(member).collect())));
        let facts = groups.clone().map(|(group, nodes)| GroupFact::bootstrap(group, nodes, Vec::new()));
        let map = ClusterMap::bootstrap((1..=6).map(|node| (NodeId(node), format!("host:{node}"))), facts);
        let shards = ShardMap::new(Layout::hash(100), vec![G1; 100]);
        let mut fixture = PlacerFixture {
            now: Time(0),
            placer: Placer::new(ME, Arc::default(), shards.clone(), 0),
            catalog: Catalog::default(),
            stalled: None,
            members: members.collect(),
            map,
            shards,
            moves: Vec::new(),
            accounts: BTreeMap::new(),
            down: BTreeSet::new(),
            disks: BTreeMap::new(),
            reported: Vec::new(),
            orders: Vec::new(),
            answer: None,
        };
        fixture.fail_over();
        fixture.order(CatalogOrder::Set(vec![(Setting::DeadAfter, DEAD_AFTER * 1000)]));
        fixture
    }

    /// A new placer begins to serve.
    fn fail_over(&mut self) {
        let bootstrap = ShardMap::new(Layout::hash(100), vec![G1; 100]);
        self.placer = Placer::new(ME, Arc::new(self.map.clone()), bootstrap.clone(), self.now.0);
        let serve = testing::serve(bootstrap);
        self.apply(Vec::new());
        self.step(Input::Message { from: ME, message: Message::Local(LocalMessage::Serve(serve)) });
    }

    fn apply(&mut self, commands: Vec<Command>) {
        let date = Date(self.now.0 + 1);
        let mut results = Vec::new();
        for command in commands {
            let Command::Catalog(numbered) = command else { panic!("{command:?}") };
            results.push((numbered.0, self.catalog.apply(numbered.1, date)));
        }
        let applied = CatalogApplied { catalog: Arc::new(self.catalog.clone()), date, results };
        self.step(Input::Message { from: ME, message: Message::Local(LocalMessage::Catalog(applied)) });
    }

    fn step(&mut self, input: Input) {
        let effects = testing::step(&mut self.placer, ME, self.now, [input, Input::Turn]);
        let proposals = testing::proposed(&effects);
        let mut answers = Vec::new();
        for effect in effects {
            match effect {
                Effect::Send { to, message: Message::Txn(TxnMessage::Call(call)) } if !self.down.contains(&to.node) => {
                    let answer = InternalAnswer {
                        group: to.group,
                        number: call.number,
                        response: self.respond(to, call.of_placer().unwrap().clone()),
                    };
                    answers.push(Input::Message { from: to, message: Message::Txn(TxnMessage::Answer(answer.into())) });
                }
                Effect::Reply { response, .. } => self.answer = Some(response),
                _ => {}
            }
        }
        for answer in answers {
            self.step(answer);
        }
        match &mut self.stalled {
            Some(stalled) => stalled.extend(proposals),
            None if proposals.is_empty() => {}
            None => self.apply(proposals),
        }
    }

    fn respond(&mut self, Address { node, group, .. }: Address, call: OperatorCall) -> Response {
        if group == G1 && node != NodeId(2) {
            return Response::Refused(Refused {
                why: RefusalReason::NotLeader,
                leader: Some(NodeId(2)),
                after: Span(0),
            });
        }
        if call.is_change() {
            self.orders.push(call.clone());
        }
        Response::Operator(match call {
            OperatorCall::Moves(_) => {
                let moves = if group == G1 { self.moves.clone() } else { Vec::new() };
                OperatorAnswer::Moves(MovesPage {
                    moves,
                    owners: self.shards.moved(),
                    accounts: self.account_moves(),
                    stuck_closings: Vec::new(),
                    running_closings: Vec::new(),
                })
            }
            OperatorCall::Move(call) => OperatorAnswer::Move(MoveDone { result: self.move_order(call.order) }),
            OperatorCall::MoveAccounts(call) => {
                OperatorAnswer::MoveAccounts(MoveDone { result: self.account_order(call.order) })
            }
            OperatorCall::AccountOrder(call) => {
                OperatorAnswer::AccountOrder(AccountOrderPage { order: self.accounts.get(&call.number).cloned() })
            }
            OperatorCall::LeaderStatus(_) => OperatorAnswer::LeaderStatus(self.status(group)),
            OperatorCall::ChangeMembers(call) => {
                let members = self.members.get_mut(&group).unwrap();
                let result = if call.after == members.last { MembersResult::Ordered } else { MembersResult::Outdated };
                if result == MembersResult::Ordered {
                    let change = MemberChange { add: call.add, add_witnesses: Vec::new(), remove: call.remove };
                    *members = Members { change, ..members.next() };
                }
                OperatorAnswer::ChangeMembers(MembersDone { result, members: members.clone().into() })
            }
            OperatorCall::ChangeCluster(call) => {
                OperatorAnswer::ChangeCluster(ClusterDone { result: self.map.order(call.order) })
            }
            OperatorCall::Load(_) => {
                let disk = Some(DiskUse { free: 100 - self.disks.get(&node).unwrap_or(&0), total: 100 });
                let groups = if node == NodeId(2) { self.reported.clone() } else { Vec::new() };
                OperatorAnswer::Load(NodeReport {
                    uptime: Span(u64::MAX),
                    disk,
                    groups,
                    supported_format: u8::MAX,
                    is_disk_failing: false,
                })
            }
            OperatorCall::Close(_) => OperatorAnswer::Close(CloseDone { result: CloseResult::HasShards }),
            other => panic!("{other:?}"),
        })
    }

    fn status(&self, group: GroupId) -> LeaderStatus {
        let follower = |node| FollowerStatus {
            node,
            is_heard: !self.down.contains(&node),
            votes: true,
            lag: 7,
            has_hole: false,
            copy: None,
        };
        let members = self.members.get(&group);
        LeaderStatus {
            phase: LeaderPhase::Serving,
            ballot: Ballot::default(),
            leader: None,
            no_quorum: false,
            waiting: 0,
            in_flight: 0,
            elections: 0,
            pre_votes: 0,
            old_copies: Vec::new(),
            latency: Box::default(),
            clocks: None,
            differ: Vec::new(),
            members: members.cloned().map(Box::new),
            followers: members.into_iter().flat_map(Members::nodes).map(follower).collect(),
            forked: Vec::new(),
        }
    }

    fn move_order(&mut self, MoveOrder { shard, generation, action }: MoveOrder) -> OrderResult {
        if self.shards.ownership(shard).is_none_or(|current| (current.generation, current.owner) != (generation, G1)) {
            return OrderResult::Outdated;
        }
        let open = self.moves.iter_mut().find(|status| status.shard == shard && status.phase != MovePhase::Cancelled);
        match (action, open) {
            (MoveAction::Start(to), Some(open)) if open.target != to.target => return OrderResult::OtherTarget,
            (MoveAction::Start(_), Some(open)) => open.phase = MovePhase::Copying,
            (MoveAction::Pause(_), Some(open)) => open.phase = MovePhase::Paused,
            (MoveAction::Cancel(_), Some(open)) => {
                open.phase = MovePhase::Cancelled;
                open.cancelled = Some(CancelReason::Ordered);
            }
            (MoveAction::Start(to), None) => {
                self.moves.retain(|status| status.shard != shard);
                self.moves.push(copying(shard, generation, to.target));
            }
            (_, None) => return OrderResult::NotMoving,
        }
        OrderResult::Accepted
    }

    fn complete_moves(&mut self) {
        for status in self.moves.iter_mut().filter(|status| status.phase == MovePhase::Copying) {
            status.phase = MovePhase::Done;
            let before = self.shards.ownership(status.shard).unwrap();
            self.shards.learn([Ownership {
                generation: ShardGeneration(before.generation.0 + 1),
                owner: status.target,
                ..before
            }]);
        }
        self.run(500);
    }

    fn run(&mut self, millis: u64) {
        let end = self.now + Span::from_millis(millis);
        while let Some(deadline) = self.placer.deadline().filter(|deadline| *deadline <= end) {
            self.now = deadline.max(self.now + Span(1));
            self.step(Input::Timer);
        }
        self.now = self.now.max(end);
    }

    fn call(&mut self, call: OperatorCall) -> Option<Response> {
        let request = Request { group: ME.group, call: Call::Operator(call) };
        self.step(Input::Request { origin: Origin::default(), request, by: Grant::UNRESTRICTED });
        self.answer.take()
    }

    fn order(&mut self, order: CatalogOrder) {
        self.call(OperatorCall::Catalog(CatalogCall { order }));
        self.run(600);
    }

    fn submit(&mut self, kind: ClusterEventKind, goals: Vec<Goal>) {
        self.order(CatalogOrder::Submit(
            EventRequest::new(self.now.0.into(), kind, format!("{goals:?}"), goals).into(),
        ));
    }

    /// The state and the detail of an event.
    fn event(&mut self, number: u64) -> (EventState, String) {
        let Some(Response::Operator(OperatorAnswer::Events(page))) =
            self.call(OperatorCall::Events(EventsCall { ended: 9 }))
        else {
            panic!("the placer serves");
        };
        page.events.into_iter().find(|event| event.number == number).map(|event| (event.state, event.detail)).unwrap()
    }

    #[track_caller]
    fn expect(&mut self, number: u64, state: EventState, detail: &str) {
        assert_eq!(self.event(number), (state, detail.to_owned()));
    }

    fn phases(&self) -> Vec<MovePhase> {
        self.moves.iter().map(|status| status.phase).collect()
    }
}

#[test]
fn a_step_is_logged_before_it_is_ordered_and_the_next_placer_continues_it() {
    let mut fixture = PlacerFixture::new();
    // Keep g1's leader down until the log is stalled. The placer then proposes the step, and orders nothing.
    fixture.down.insert(NodeId(2));
    fixture.submit(ClusterEventKind::Move, vec![shard(0)]);
    fixture.stalled = Some(Vec::new());
    fixture.down = BTreeSet::new();
    fixture.run(3_000);
    let proposals = fixture.stalled.take().unwrap();
    assert_eq!((proposals.len(), fixture.orders.len()), (1, 0));

    fixture.stalled = Some(Vec::new());
    fixture.apply(proposals);
    fixture.run(100);
    assert_eq!(fixture.phases(), [MovePhase::Copying]);
    // The placer is lost before it has logged that the order was accepted, and the move completes without a placer.
    fixture.complete_moves();
    fixture.stalled = None;
    fixture.moves = Vec::new();
    fixture.fail_over();
    fixture.run(1_000);
    fixture.expect(1, EventState::Done, "");
    assert_eq!((fixture.catalog.event(1).unwrap().configuration, fixture.moves.len()), (2, 0));
    assert_eq!(fixture.catalog.configurations.newest().owners[0].owner, G2);
}

#[test]
fn moves_out_of_a_group_run_in_waves() {
    let mut fixture = PlacerFixture::new();
    fixture.submit(ClusterEventKind::Move, (0..MOVES_LIMIT as u16 + 2).map(shard).collect());
    assert_eq!(fixture.moves.len(), MOVES_LIMIT);
    // One unfinished move holds back the second wave.
    fixture.moves[0].phase = MovePhase::Draining;
    fixture.complete_moves();
    assert_eq!(fixture.moves.len(), MOVES_LIMIT);
    fixture.moves[0].phase = MovePhase::Copying;
    for _ in 0..2 {
        fixture.complete_moves();
    }
    fixture.expect(1, EventState::Done, "");
}

#[test]
fn a_repair_pauses_moves_and_they_resume_after_it() {
    let mut fixture = PlacerFixture::new();
    fixture.submit(ClusterEventKind::Move, vec![shard(0), shard(1)]);
    fixture.moves[1].phase = MovePhase::Paused;
    fixture.submit(ClusterEventKind::Replace, vec![replace(G1, 3, 5)]);
    fixture.expect(1, EventState::Waiting, "waits for event 2");
    fixture.expect(2, EventState::Running, "g1: adding n5, removing n3; n5 is 7 entries behind");
    assert_eq!(fixture.phases(), [MovePhase::Paused; 2]);

    let members = fixture.members[&G1].admit(NodeId(5), Incarnation(2)).retire(NodeId(3));
    fixture.members.insert(G1, Members { retired: Vec::new(), ..members });
    fixture.run(1_000);
    fixture.expect(2, EventState::Done, "");
    assert_eq!(fixture.phases(), [MovePhase::Copying, MovePhase::Paused], "an operator has paused the second");
    fixture.order(CatalogOrder::Resume(1));
    assert_eq!(fixture.phases(), [MovePhase::Copying; 2]);
    fixture.order(CatalogOrder::Pause(1));
    fixture.order(CatalogOrder::Cancel(1));
    assert_eq!((fixture.phases(), fixture.event(1).0), (vec![MovePhase::Cancelled; 2], EventState::Cancelled));
}

#[test]
fn only_the_placement_group_changes_its_members_beside_another_group() {
    for (kind, orders) in [(GroupKind::Data, 1), (GroupKind::Placement, 2)] {
        let mut fixture = PlacerFixture::new();
        fixture.map.groups[1].kind = kind;
        fixture.fail_over();
        fixture.submit(ClusterEventKind::Replace, vec![replace(G1, 3, 5), replace(G2, 4, 6)]);
        assert_eq!(fixture.orders.len(), orders, "{kind:?}");
    }
}

#[test]
fn a_resumed_event_does_not_wait_for_ever_for_the_moves_of_one_that_has_overtaken_it() {
    let mut fixture = PlacerFixture::new();
    fixture.submit(ClusterEventKind::Move, vec![shard(0)]);
    fixture.order(CatalogOrder::Pause(1));
    fixture.submit(ClusterEventKind::Move, vec![shard(1)]);
    assert_eq!(fixture.phases(), [MovePhase::Paused, MovePhase::Copying]);
    fixture.order(CatalogOrder::Resume(1));
    fixture.expect(2, EventState::Waiting, "waits for event 1");
    assert_eq!(fixture.phases(), [MovePhase::Copying; 2]);
}

#[test]
fn a_copy_is_refused_at_the_disk_limit_and_cancelled_beyond_it() {
    let mut fixture = PlacerFixture::new();
    fixture.disks = [(NodeId(4), 81), (NodeId(5), 81)].into();
    fixture.fail_over();
    fixture.submit(ClusterEventKind::Move, vec![shard(0)]);
    fixture.expect(
        1,
        EventState::Failed,
        "the disk of n4 would be 81 % full; disk_limit is 80 %; --force ignores that",
    );
    fixture.submit(ClusterEventKind::Replace, vec![replace(G1, 3, 5)]);
    assert_eq!((fixture.event(2).0, fixture.orders.len()), (EventState::Failed, 0));

    // Under a higher limit the copy begins, and runs until the disk passes `disk_cancel`.
    fixture.order(CatalogOrder::Set(vec![(Setting::DiskLimit, 85)]));
    fixture.submit(ClusterEventKind::Move, vec![shard(0)]);
    for (used, phase) in [(90, MovePhase::Copying), (91, MovePhase::Cancelled)] {
        fixture.disks.insert(NodeId(4), used);
        fixture.run(6_000);
        assert_eq!(fixture.phases(), [phase]);
    }
    fixture.expect(3, EventState::Failed, "the disk of n4 is 91 % full; disk_cancel is 90 %");
    let forced =
        EventRequest { force: true, ..EventRequest::new(1, ClusterEventKind::Move, String::new(), vec![shard(0)]) };
    fixture.order(CatalogOrder::Submit(forced.into()));
    assert_eq!(fixture.phases(), [MovePhase::Copying]);
}

#[test]
fn a_new_replica_needs_space_for_its_whole_group_but_an_account_does_not() {
    let mut fixture = PlacerFixture::new();
    let shards =
        (0..100).map(|shard| ShardSize { shard: ShardId(shard), generation: ShardGeneration(1), bytes: 1 }).collect();
    let load = GroupLoad { shards, ..GroupLoad::default() };
    fixture.reported = vec![GroupReport { group: G1, load, ..GroupReport::default() }];
    fixture.fail_over();
    fixture.submit(ClusterEventKind::Replace, vec![replace(G1, 3, 5)]);
    fixture.expect(
        1,
        EventState::Failed,
        "the disk of n5 would be 100 % full; disk_limit is 80 %; --force ignores that",
    );
    let accounts = vec![AccountMove { account: AccountId(7), from: ShardId(0), host: ShardId(1) }];
    fixture.submit(ClusterEventKind::Reshard, vec![Goal::Accounts(AccountsGoal { from: G1, to: G2, accounts })]);
    assert_eq!((fixture.event(2).0, fixture.accounts.len()), (EventState::Running, 1));
}

#[test]
fn only_a_forced_event_puts_a_majority_into_one_zone() {
    let mut fixture = PlacerFixture::new();
    for (fact, zone) in fixture.map.nodes.iter_mut().zip("abcdaa".chars()) {
        fact.zone = Some(zone.into());
    }
    fixture.fail_over();
    let new_group = Goal::Bootstrap(GroupFact::bootstrap(GroupId(3), nodes(&[4, 5, 6]), Vec::new()).into());
    fixture.submit(ClusterEventKind::ScaleUp, vec![new_group]);
    fixture.expect(1, EventState::Failed, "a majority of g3 would be in zone a; --force allows that");
    let request = EventRequest::new(1, ClusterEventKind::Replace, String::new(), vec![replace(G1, 3, 5)]);
    fixture.order(CatalogOrder::Submit(request.clone().into()));
    assert_eq!((fixture.event(2).0, fixture.orders.len()), (EventState::Failed, 0));
    fixture.order(CatalogOrder::Submit(EventRequest { id: 2, force: true, ..request }.into()));
    assert_eq!(fixture.members[&G1].change.add, [NodeId(5)]);
}

#[test]
fn other_moves_are_left_alone() {
    let mut fixture = PlacerFixture::new();
    fixture.submit(ClusterEventKind::Move, vec![shard(0)]);
    fixture.moves[0].target = GroupId(3);
    fixture.order(CatalogOrder::Cancel(1));
    fixture.submit(ClusterEventKind::Move, vec![shard(0)]);
    fixture.expect(2, EventState::Failed, "s0 is already moving to g3");
    assert_eq!((fixture.phases(), fixture.orders.len()), (vec![MovePhase::Copying], 1));
}

#[test]
fn a_move_that_was_cancelled_elsewhere_is_not_started_again() {
    let mut fixture = PlacerFixture::new();
    fixture.submit(ClusterEventKind::ScaleDown, vec![shard(0), Goal::Close(G1)]);
    // A new leader of the source knows nothing of it.
    fixture.moves.clear();
    fixture.run(1_000);
    fixture.expect(1, EventState::Failed, "the move of s0 to g2 was cancelled; it stays in g1");
    assert_eq!(fixture.moves, []);
}

#[test]
fn a_step_whose_target_dies_is_cancelled_and_a_new_or_stalled_placer_counts_afresh() {
    let mut fixture = PlacerFixture::new();
    fixture.submit(ClusterEventKind::Move, vec![shard(0)]);
    fixture.moves[0].phase = MovePhase::Waiting;
    fixture.moves[0].waits_for = Some(G2);
    // Neither the silence under the old placer nor the new one's long stall counts in full.
    fixture.run(DEAD_AFTER - 1_000);
    fixture.fail_over();
    fixture.run(DEAD_AFTER - 2_000);
    fixture.now = fixture.now + Span::from_millis(10 * DEAD_AFTER);
    fixture.run(100);
    fixture.expect(1, EventState::Running, "no response from g2, the target of s0");
    fixture.run(2_000);
    fixture.expect(1, EventState::Failed, "gave up: no response from g2, the target of s0");
    assert_eq!(fixture.phases(), [MovePhase::Cancelled]);
}

#[test]
fn a_drain_names_what_it_waits_for_and_what_it_has_skipped() {
    let mut fixture = PlacerFixture::new();
    fixture.down.extend(nodes(&[4, 5]));
    fixture.submit(ClusterEventKind::Drain, vec![replace(G2, 4, 6), replace(G1, 3, 5)]);
    fixture.expect(1, EventState::Running, "g2 has no leader");
    fixture.run(DEAD_AFTER + 1_000);
    fixture.expect(
        1,
        EventState::Running,
        "gave up: g2 has no leader; g1: adding n5, removing n3; no response from n5",
    );
    fixture.run(DEAD_AFTER);
    fixture.expect(1, EventState::Failed, "gave up: g2 has no leader");
    let last = fixture.catalog.event(1).unwrap().steps[1].stage.skip().unwrap();
    assert!(last.text.ends_with("no response from n5") && fixture.members[&G1].is_settled(), "{last:?}");

    fixture.down.clear();
    fixture.submit(ClusterEventKind::ScaleDown, vec![Goal::Close(G1)]);
    fixture.expect(2, EventState::Failed, "g1 has got s0 meanwhile; repeat the command to move it away");
}

#[test]
fn a_repair_does_not_wait_for_ever_behind_a_direct_change_whose_learner_is_dead() {
    let mut fixture = PlacerFixture::new();
    fixture.members.get_mut(&G1).unwrap().change.add = nodes(&[6]);
    fixture.submit(ClusterEventKind::Replace, vec![replace(G1, 3, 5)]);
    fixture.run(2 * DEAD_AFTER);
    fixture.expect(1, EventState::Running, "g1 is already adding n6");
    fixture.down.insert(NodeId(6));
    fixture.run(2 * DEAD_AFTER);
    fixture.expect(1, EventState::Failed, "gave up: g1 is already adding n6; no response from n6");
}

#[test]
fn a_group_is_bootstrapped_only_when_a_majority_has_reserved_its_id() {
    let mut fixture = PlacerFixture::new();
    let new_group = |node| Goal::Bootstrap(GroupFact::bootstrap(GroupId(3), nodes(&[node]), Vec::new()).into());
    fixture.down.extend(nodes(&[1, 2, 3]));
    fixture.submit(ClusterEventKind::ScaleUp, vec![new_group(5)]);
    fixture.expect(1, EventState::Running, "only 3 of 6 nodes have agreed to create g3");
    assert_eq!(fixture.map.open_groups().count(), 2);
    fixture.down.remove(&NodeId(1));
    fixture.run(1_000);
    fixture.step(Input::Map(Arc::new(fixture.map.clone())));
    fixture.run(1_000);
    fixture.expect(1, EventState::Done, "");
    fixture.submit(ClusterEventKind::ScaleUp, vec![new_group(6)]);
    fixture.expect(2, EventState::Failed, "another order has reserved g3 for other nodes; choose another id");
}

#[test]
fn a_deposed_placer_refuses_operators_and_sends_nothing() {
    let mut fixture = PlacerFixture::new();
    fixture.submit(ClusterEventKind::Move, vec![shard(0)]);
    fixture.stalled = Some(Vec::new());
    assert_eq!(fixture.call(OperatorCall::Catalog(CatalogCall { order: CatalogOrder::Pause(1) })), None);
    let follow = Follow { leader: Some(NodeId(3)), no_quorum: false };
    fixture.step(Input::Message { from: ME, message: Message::Local(LocalMessage::Follow(follow)) });
    let refusal = Response::Refused(Refused { why: RefusalReason::NotLeader, leader: follow.leader, after: Span(0) });
    assert_eq!((fixture.answer.take(), fixture.placer.deadline()), (Some(refusal), None));
}

#[test]
fn orders_are_refused_until_the_group_has_a_date() {
    let mut fixture = PlacerFixture::new();
    fixture.submit(ClusterEventKind::Move, vec![shard(0)]);
    for (pressure, is_refused) in [(Pressure::Exhausted, true), (Pressure::None, false)] {
        let shortage = Shortage { pressure, ..Shortage::default() };
        fixture.step(Input::Message { from: ME, message: Message::Local(LocalMessage::Pressure(shortage)) });
        let response = fixture.call(OperatorCall::Catalog(CatalogCall { order: CatalogOrder::Pause(1) })).unwrap();
        assert_eq!(response == Response::refused(RefusalReason::Overloaded), is_refused, "{response:?}");
    }
}
