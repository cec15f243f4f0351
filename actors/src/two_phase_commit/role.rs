//! The common part of coordinator, participant and mover: they are active only while their node leads the group.
//!
//! While another node leads, a role holds no data about transactions, and redirects requests to the leader.

use drachma_ledger::UnfinishedClosing;
use drachma_ledger::output::TxnOutput;
use drachma_protocol::format::NEXT;
use drachma_protocol::ids::{AccountId, GroupId, NodeId, Origin};
use drachma_protocol::message::address::{Address, RoleKind};
use drachma_protocol::message::client::Request;
use drachma_protocol::message::moves::PieceResponse;
use drachma_protocol::message::placer::InternalAnswer;
use drachma_protocol::message::txn::VoteKind;
use drachma_protocol::message::txn::{Redirect, Relay, TxnMessage};
use drachma_protocol::model::{Action, Grant, Reason, Rejection};
use drachma_protocol::placement::Participants;
use drachma_protocol::placement::account_locations::AccountLocator;
use drachma_protocol::placement::cluster::GroupFact;
use drachma_protocol::placement::map::{Ownership, ShardMap};
use drachma_protocol::planted::planted;
use drachma_protocol::rng::Rng;
use drachma_protocol::time::{Span, Time};

use super::TxnConfig;
use super::account_locations::AccountLocations;
use super::closed::ClosedGroupReplies;
use super::leaders::LeaderTracker;
use super::outbox::Outbox;
use super::paths::Paths;
use crate::role::local::{Follow, LocalMessage, Serve};
use crate::role::reserve::Reserve;
use crate::role::{Effect, Effects, Event, Input, Message, ReplyQueue, Role, RoleSummary};

/// A role of two-phase commit, on one node of a group. `S` is its state while this node leads.
#[derive(Clone, Debug)]
pub struct GroupRole<S> {
    shared: RoleState,
    phase: RolePhase<S>,
}

/// Whether this node leads the group.
#[derive(Clone, Debug)]
pub enum RolePhase<S> {
    /// Another node leads, or none.
    Following(Follow),
    /// This node leads, and its first entry is applied.
    Serving(Box<S>),
}

/// State that a role keeps when the leader changes.
#[derive(Clone, Debug)]
pub(crate) struct RoleState {
    pub(crate) me: Address,
    /// The initial map, with the moves in this group's log; for the coordinator, also those in its node's cluster map.
    pub(crate) map: ShardMap,
    /// Where moved accounts are. Only the coordinator fills it.
    pub(crate) locations: AccountLocations,
    pub(crate) leaders: LeaderTracker,
    pub(crate) closed_replies: ClosedGroupReplies,
    pub(crate) outbox: Outbox,
    pub(crate) rng: Rng,
    /// The last number given to an attempt, bundle or order. Never reset, so that they are unique even if a ballot were
    /// served twice.
    pub(crate) last_number: u64,
    /// Responses left over from an earlier leadership.
    pub(crate) answers: ReplyQueue,
    pub(crate) probe_after: Span,
    pub(crate) inquire_after: Span,
    pub(crate) limits: TxnLimits,
    /// While the group lacks memory or disk space, only what this admits may begin.
    pub(crate) reserve: Reserve,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct TxnLimits {
    pub(crate) in_progress: usize,
    pub(crate) per_peer: usize,
    pub(crate) bundles: usize,
    /// For the hash tables, whose keys clients choose.
    pub(crate) seed: u64,
}

impl RoleState {
    /// Converts this group's vote to one that the format versions of all groups can express, because its reason becomes
    /// the outcome in each of them.
    pub(crate) fn compatible_vote(&self, vote: VoteKind) -> VoteKind {
        match vote {
            VoteKind::No(rejection)
                if rejection == Rejection::OF_TEST_VERSION && !self.leaders.all_have_format(NEXT) =>
            {
                planted!(Bug::MessageOfOwnLevel => vote, else VoteKind::No(Reason::HoldsLimit.into()))
            }
            vote => vote,
        }
    }

    /// This many times [`TxnConfig::inquire_after`], and two round trips: one to a group, and one for its commit
    /// or its redirection.
    pub(crate) fn inquiry_wait(&self, group: GroupId, factor: u64) -> Span {
        Span(self.inquire_after.0 * factor + 2 * self.leaders.allowance(group).0)
    }

    /// The group that has an account, as far as this role knows.
    pub(crate) fn owner_of(&self, account: AccountId) -> Option<GroupId> {
        self.locations.directory.owner_of(&self.map, account)
    }

    /// The groups that take part in an action, as far as this role knows.
    pub(crate) fn participants(&self, action: &Action) -> Participants {
        action.participants_with(&self.map, &self.locations.directory)
    }
}

/// Everything that a step may use besides the role's own state.
pub struct Context<'a> {
    pub(crate) now: Time,
    pub(crate) shared: &'a mut RoleState,
    pub(crate) effects: &'a mut Effects,
}

impl Context<'_> {
    /// Sends a message to the role's counterpart in another group: on `node`, or on the probable leader. If the group
    /// is closed, the answer is made here instead, and arrives with the next turn.
    pub(crate) fn send(&mut self, group: GroupId, node: Option<NodeId>, message: TxnMessage) {
        let role = receiver(&message).expect("redirections go to the sender of a message");
        assert_eq!(role == self.shared.me.role, role == RoleKind::Mover, "only movers send to their own kind");
        assert_ne!(group, self.shared.me.group, "a group's own part only goes through its log");
        if self.shared.leaders.is_closed(group) {
            self.effects.trace(Event::StandIn, || format!("{group} {}", message.kind()));
            return self.shared.closed_replies.answer(Address { group, role, ..self.shared.me }, message);
        }
        match node.or_else(|| self.shared.leaders.next_contact(group, self.now)) {
            Some(node) => self.send_batched(Address { node, group, role }, message),
            None => self.effects.trace(Event::NoRoute, || format!("{group}")),
        }
    }
}

/// The role that a message is for; `None` if any may receive it.
fn receiver(message: &TxnMessage) -> Option<RoleKind> {
    match message {
        TxnMessage::Prepare(_)
        | TxnMessage::Resolve(_)
        | TxnMessage::Probe(_)
        | TxnMessage::Bundle(_)
        | TxnMessage::BundleEnd(_)
        | TxnMessage::StepBatch(_) => Some(RoleKind::Participant),
        TxnMessage::Vote(_)
        | TxnMessage::Resolved(_)
        | TxnMessage::Inquire(_)
        | TxnMessage::ProbeReply(_)
        | TxnMessage::BundleVote(_)
        | TxnMessage::BundleEnded(_)
        | TxnMessage::StepBatchReply(_)
        | TxnMessage::AskMovedAccounts(_)
        | TxnMessage::MovedAccounts(_) => Some(RoleKind::Coordinator),
        TxnMessage::Move(_) => Some(RoleKind::Mover),
        TxnMessage::LogPosition(_) | TxnMessage::Reminder(_) => Some(RoleKind::Replica),
        TxnMessage::Call(_) | TxnMessage::Answer(_) => Some(RoleKind::Placer),
        TxnMessage::Redirect(_) | TxnMessage::Ping(_) | TxnMessage::Relay(_) => None,
    }
}

/// The part of a role that is active while its node leads. All of it can be rebuilt from the group's log.
pub trait ServingRole: Sized {
    const ROLE: RoleKind;
    /// The event reported for ignored messages.
    const IGNORED: Event;

    /// This node leads: continues the work of the previous leader.
    fn begin(serve: Serve, cx: &mut Context<'_>) -> Self;
    /// This node no longer leads.
    fn end(&mut self, _: &Follow, _: &mut Context<'_>) {}
    fn on_event(&mut self, event: TxnOutput, cx: &mut Context<'_>);
    /// Handles a piece of a shard that it has asked the replica for.
    fn on_pulled(&mut self, _: PieceResponse, _: &mut Context<'_>) {}
    /// Handles the bytes that copies of shards may take on the disks of this group.
    fn on_free_space(&mut self, _: u64) {}
    fn on_closings(&mut self, _: Vec<UnfinishedClosing>, _: &mut Context<'_>) {}
    /// Handles a node's response to a call. The role must check that it has asked that node.
    fn on_answer(&mut self, _: Address, _: &InternalAnswer, _: &mut Context<'_>) {}

    /// Handles a message. Its sender is allowed to speak for its group.
    fn on_message(&mut self, from: Address, message: TxnMessage, cx: &mut Context<'_>);
    /// Handles a client's request, whether or not this node leads.
    fn on_request(_: &mut RolePhase<Self>, _: Origin, _: Request, _: Grant, cx: &mut Context<'_>) {
        ignore::<Self>("an input of another role", cx);
    }
    /// The connection to a node was lost, and messages with it.
    fn on_link_lost(&mut self, _: NodeId, _: &mut Context<'_>) {}
    /// The groups or their members have changed.
    fn on_groups(&mut self, _: &mut Context<'_>) {}
    /// Does everything that is due.
    fn on_timer(&mut self, cx: &mut Context<'_>);
    /// Called when no more inputs are waiting.
    fn on_turn(&mut self, cx: &mut Context<'_>);
    /// When `on_timer` must be called next.
    fn deadline(&self) -> Option<Time>;
    fn summary(&self) -> RoleSummary;
    /// Asserts its invariants. Takes constant time.
    fn check(&self);
}

/// Takes in the owners of shards that have moved. The coordinator passes them on to its node, which announces the new
/// ones.
fn learn_owners(owners: Vec<Ownership>, cx: &mut Context<'_>) {
    if cx.shared.map.learn(owners) && cx.shared.me.role == RoleKind::Coordinator {
        cx.effects.push(Effect::Owners(cx.shared.map.moved()));
        cx.find_missing_locations();
    }
}

/// Takes in owners from the node's map. An owner whose group is not known yet is skipped, because the node sends all
/// owners again after each change of the groups.
fn learn_known_owners(mut owners: Vec<Ownership>, cx: &mut Context<'_>) {
    owners.retain(|ownership| cx.shared.leaders.has(ownership.owner));
    learn_owners(owners, cx);
}

/// Reports that a message is ignored, and why.
pub(crate) fn ignore<S: ServingRole>(reason: &'static str, cx: &mut Context<'_>) {
    cx.effects.trace(S::IGNORED, || reason.to_owned());
}

impl<S: ServingRole> GroupRole<S> {
    /// A role whose node does not lead yet.
    pub fn new(config: TxnConfig) -> GroupRole<S> {
        let TxnConfig { me, routes, map, seed, probe_after, inquire_after, ping_after, limit, peer_limit, bundles } =
            config;
        let timeout = Span(probe_after.0.saturating_mul(3));
        let shared = RoleState {
            me: Address { role: S::ROLE, ..me },
            map,
            locations: AccountLocations::default(),
            leaders: LeaderTracker::new(routes, timeout, Paths::new(ping_after)),
            closed_replies: ClosedGroupReplies::default(),
            outbox: Outbox::default(),
            rng: Rng::new(seed),
            last_number: 0,
            answers: ReplyQueue::default(),
            probe_after,
            inquire_after,
            limits: TxnLimits { in_progress: limit, per_peer: peer_limit, bundles, seed },
            reserve: Reserve::default(),
        };
        GroupRole { shared, phase: RolePhase::Following(Follow { leader: None, no_quorum: false }) }
    }

    pub fn summary(&self) -> RoleSummary {
        match &self.phase {
            RolePhase::Following(_) => vec![("phase", "its node does not lead".to_owned())],
            RolePhase::Serving(serving) => [vec![("phase", "serves".to_owned())], serving.summary()].concat(),
        }
    }

    fn on_local(&mut self, message: LocalMessage, now: Time, effects: &mut Effects) {
        let mut cx = Context { now, shared: &mut self.shared, effects };
        match (message, &mut self.phase) {
            (LocalMessage::Serve(serve), phase) => {
                learn_owners(serve.map.moved(), &mut cx);
                phase.follow(Follow { leader: Some(cx.shared.me.node), no_quorum: false }, &mut cx);
                *phase = RolePhase::Serving(Box::new(S::begin(serve, &mut cx)));
            }
            (LocalMessage::Follow(follow), phase) => {
                cx.shared.reserve = Reserve::default();
                phase.follow(follow, &mut cx);
            }
            (LocalMessage::Pressure(shortage), _) => cx.shared.reserve.set(shortage),
            (LocalMessage::Events(events), RolePhase::Serving(serving)) => {
                for mut event in events {
                    if let TxnOutput::Voted { vote, .. } = &mut event {
                        *vote = cx.shared.compatible_vote(*vote);
                    }
                    serving.on_event(event, &mut cx);
                }
            }
            (LocalMessage::Pulled(pulled), RolePhase::Serving(serving)) => serving.on_pulled(pulled, &mut cx),
            (LocalMessage::FreeSpace(free_space), RolePhase::Serving(serving)) => serving.on_free_space(free_space),
            (LocalMessage::Closings(requests), RolePhase::Serving(serving)) => serving.on_closings(requests, &mut cx),
            (
                LocalMessage::Events(_)
                | LocalMessage::Pulled(_)
                | LocalMessage::FreeSpace(_)
                | LocalMessage::Closings(_),
                RolePhase::Following(_),
            ) => {}
            (LocalMessage::Owners(owners), _) => learn_owners(owners, &mut cx),
            (LocalMessage::MovedAccounts(lists), _) => cx.learn_locations(lists),
            (other, _) => cx.effects.trace(S::IGNORED, || format!("{other:?}")),
        }
    }

    /// Does the work that is due. A turn also proposes and sends what has gathered.
    fn on_time(&mut self, is_turn: bool, now: Time, effects: &mut Effects) {
        self.shared.answers.on_turn(effects);
        if self.shared.locations.deadline().is_some_and(|due| due <= now) {
            Context { now, shared: &mut self.shared, effects }.request_locations();
        }
        if let RolePhase::Serving(serving) = &mut self.phase {
            let mut cx = Context { now, shared: &mut self.shared, effects };
            for (from, message) in cx.shared.closed_replies.take() {
                serving.on_message(from, message, &mut cx);
            }
            serving.on_timer(&mut cx);
            if is_turn {
                serving.on_turn(&mut cx);
                cx.flush_all();
                if cx.shared.closed_replies.has_more() {
                    cx.effects.push(Effect::Continue);
                }
            }
        }
    }

    fn on_groups(&mut self, groups: &[GroupFact], now: Time, effects: &mut Effects) {
        for fact in groups.iter().filter(|fact| fact.is_data()) {
            self.shared.leaders.update(fact);
        }
        if let RolePhase::Serving(serving) = &mut self.phase {
            serving.on_groups(&mut Context { now, shared: &mut self.shared, effects });
        }
    }

    fn on_relay(&mut self, sender: Address, relay: Relay, now: Time, effects: &mut Effects) {
        let from = relay.from;
        let mut cx = Context { now, shared: &mut self.shared, effects };
        match cx.on_relay(sender, relay) {
            Ok(Some(message)) => self.on_txn(from, Some(sender), message, now, effects),
            Ok(None) => {}
            Err(reason) => ignore::<S>(reason, &mut cx),
        }
    }

    fn on_txn(&mut self, from: Address, relay: Option<Address>, message: TxnMessage, now: Time, effects: &mut Effects) {
        let is_own = from.group == self.shared.me.group;
        if is_own && !matches!(message, TxnMessage::AskMovedAccounts(_) | TxnMessage::MovedAccounts(_)) {
            return effects.trace(S::IGNORED, || format!("a message of {from:?}, of this group itself"));
        }
        if self.shared.leaders.is_closed(from.group) {
            return effects
                .trace(Event::StandIn, || format!("{} is closed: dropped its {}", from.group, message.kind()));
        }
        if !self.shared.leaders.is_valid_sender(from, &message) {
            return effects.trace(S::IGNORED, || format!("a message of {from:?}, in the name of another group"));
        }
        if let Some(other) = receiver(&message).filter(|role| *role != S::ROLE) {
            let other = format!("{other:?}").to_lowercase();
            return effects.trace(S::IGNORED, || format!("a {other}'s message from {from:?}"));
        }

        let mut cx = Context { now, shared: &mut self.shared, effects };
        if !is_own && !matches!(message, TxnMessage::Ping(_)) {
            cx.on_arrival(from, relay);
        }
        if let TxnMessage::Redirect(Redirect { leader: Some(node), .. }) = message {
            cx.check_path(Address { node, ..from });
        }
        match (&mut self.phase, message) {
            (phase, TxnMessage::Ping(ping)) => {
                if cx.on_ping(from, relay, ping)
                    && let RolePhase::Serving(serving) = phase
                {
                    serving.on_link_lost(from.node, &mut cx);
                }
            }
            (_, TxnMessage::AskMovedAccounts(ask)) => cx.on_locations_request(from, &ask),
            // A group is only believed about its own shards.
            (_, TxnMessage::MovedAccounts(list)) => {
                let is_owner =
                    cx.shared.map.ownership(list.of.shard).is_some_and(|ownership| ownership.owner == from.group);
                cx.learn_locations(is_owner.then_some(list));
            }
            (RolePhase::Serving(serving), message) => serving.on_message(from, message, &mut cx),
            (RolePhase::Following(_), TxnMessage::Redirect(_)) => {}
            (RolePhase::Following(Follow { leader, no_quorum }), _) => {
                let redirect = Redirect { group: cx.shared.me.group, leader: *leader, no_quorum: *no_quorum };
                cx.send_to(from, TxnMessage::Redirect(redirect));
            }
        }
    }
}

impl<S: ServingRole> RolePhase<S> {
    fn follow(&mut self, follow: Follow, cx: &mut Context<'_>) {
        if let RolePhase::Serving(serving) = self {
            serving.end(&follow, cx);
        }
        cx.flush_all();
        cx.shared.closed_replies = ClosedGroupReplies::default();
        *self = RolePhase::Following(follow);
    }
}

impl<S: ServingRole> Role for GroupRole<S> {
    fn step(&mut self, now: Time, input: Input, effects: &mut Effects) {
        match input {
            Input::Message { message: Message::Local(message), .. } => self.on_local(message, now, effects),
            Input::Message { from, message: Message::Txn(TxnMessage::Relay(relay)) } => {
                self.on_relay(from, relay, now, effects)
            }
            Input::Message { from, message: Message::Txn(TxnMessage::Answer(answer)) } => {
                if let RolePhase::Serving(serving) = &mut self.phase {
                    serving.on_answer(from, &answer, &mut Context { now, shared: &mut self.shared, effects });
                }
            }
            Input::Message { from, message: Message::Txn(message) } => self.on_txn(from, None, message, now, effects),
            Input::Request { origin, request, by } => {
                let mut cx = Context { now, shared: &mut self.shared, effects };
                S::on_request(&mut self.phase, origin, request, by, &mut cx);
            }
            Input::Link { node, up } => {
                self.shared.leaders.link(node, up);
                if !up && let RolePhase::Serving(serving) = &mut self.phase {
                    serving.on_link_lost(node, &mut Context { now, shared: &mut self.shared, effects });
                }
            }
            Input::Groups(groups) => self.on_groups(&groups, now, effects),
            Input::Owners(owners) => {
                learn_known_owners(owners, &mut Context { now, shared: &mut self.shared, effects })
            }
            Input::Timer | Input::Turn => self.on_time(matches!(input, Input::Turn), now, effects),
            Input::Message { message: Message::Paxos(_), .. }
            | Input::Persisted(_)
            | Input::Fetched { .. }
            | Input::Snapshotted { .. }
            | Input::TaskDone
            | Input::Clock(_)
            | Input::Space(_)
            | Input::Memory(_)
            | Input::LogDamaged(_)
            | Input::SnapshotDue
            | Input::Backlog(_)
            | Input::SnapshotAbandoned
            | Input::HistoryDamaged { .. }
            | Input::SnapshotDamaged(_)
            | Input::Quarantine(_)
            | Input::Map(_)
            | Input::SnapshotRead { .. } => {
                ignore::<S>("an input of another role", &mut Context { now, shared: &mut self.shared, effects });
            }
        }
        if let RolePhase::Serving(serving) = &self.phase {
            serving.check();
        }
    }

    fn deadline(&self) -> Option<Time> {
        let serving = match &self.phase {
            RolePhase::Following(_) => None,
            RolePhase::Serving(serving) => serving.deadline(),
        };
        self.shared.locations.deadline().into_iter().chain(serving).min()
    }
}
