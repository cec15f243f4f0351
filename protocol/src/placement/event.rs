//! Placement events: requests to change groups, members or shard owners, and the stage of each of their steps.
//!
//! An event is a list of [`Goal`]s, which its submitter has planned. A goal names a result, such as "s3 is in g2", so
//! it stays meaningful while the event waits for its turn. `actors/src/placer/mod.rs` explains how goals become
//! orders.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;

use super::account_locations::{ACCOUNTS_PER_MOVE_LIMIT, AccountMove};
use super::cluster::GroupFact;
use crate::ids::{GroupId, NodeId, ShardId};
use crate::model::{MemberRole, MemberState, Members, REPLICAS_LIMIT, UserName, are_distinct};
use crate::time::{Date, Span};
use crate::wire::codec::{Encode, Nothing, wire_enum, wire_struct, wire_tags};

/// Maximum number of steps in an event.
pub const STEPS_LIMIT: usize = 8192;
/// Maximum size of an encoded [`EventRequest`] in bytes. With all its stages, the event still fits a client's frame.
pub const REQUEST_BYTES: usize = 2 << 20;
/// Maximum length of an event's subject, and of its reason, in bytes.
pub const TEXT_LIMIT: usize = 512;
/// Maximum length of the explanation of a skipped step in bytes.
const SKIP_LIMIT: usize = 160;

/// What an event is for. Only `Replace` is scheduled differently: it is a repair, and pauses all other events.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum ClusterEventKind {
    /// Bootstraps a group, and moves shards to it.
    ScaleUp,
    /// Empties a group, and closes it.
    ScaleDown,
    /// Changes the members of one group.
    Relocate,
    /// Replaces a node in all its groups.
    Replace,
    /// Moves all replicas off some nodes.
    Drain,
    /// Moves shards to the groups that an operator has named.
    Move,
    /// Evens out shards, load or leaders.
    Balance,
    /// Moves single accounts.
    Reshard,
}
wire_tags!(ClusterEventKind {
    1 => ScaleUp, 2 => ScaleDown, 3 => Relocate, 4 => Replace, 5 => Drain, 6 => Move, 7 => Balance, 8 => Reshard,
});

impl fmt::Display for ClusterEventKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            ClusterEventKind::ScaleUp => "scale-up",
            ClusterEventKind::ScaleDown => "scale-down",
            ClusterEventKind::Relocate => "relocate",
            ClusterEventKind::Replace => "replace",
            ClusterEventKind::Drain => "drain",
            ClusterEventKind::Move => "move",
            ClusterEventKind::Balance => "balance",
            ClusterEventKind::Reshard => "reshard",
        })
    }
}

#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum EventState {
    /// Another event goes first. No step begins, and if that event is a repair, moves pause.
    Waiting,
    /// Its steps are being ordered.
    Running,
    /// An operator has paused it. It holds up no other event.
    Paused,
    /// It is cancelled, and waits for the groups to confirm that.
    Cancelling,
    /// Every step has reached its goal.
    Done,
    /// It has ended, but has skipped steps.
    Failed,
    /// An operator has ended it. Completed steps are not undone.
    Cancelled,
}
wire_tags!(EventState {
    1 => Waiting, 2 => Running, 3 => Paused, 4 => Cancelling, 5 => Done, 6 => Failed, 7 => Cancelled,
});

impl EventState {
    /// Whether the event never changes again.
    pub fn has_ended(self) -> bool {
        matches!(self, EventState::Done | EventState::Failed | EventState::Cancelled)
    }
}

impl fmt::Display for EventState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&format!("{self:?}").to_lowercase())
    }
}

/// The source of an event or of a change of the settings.
#[derive(Clone, Debug, Eq, PartialEq)]
pub enum EventAuthor {
    /// The user of a connection; `None` without TLS.
    User(Option<UserName>),
    /// A policy of the placer.
    Placer(Nothing),
}
wire_enum!(EventAuthor { 1 => User, 2 => Placer });

/// A shard and the group that shall own it.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct MoveGoal {
    pub shard: ShardId,
    /// Its owner when the event was planned. If it has moved since, it is fetched from where it is.
    pub from: GroupId,
    pub to: GroupId,
}
wire_struct!(MoveGoal { shard, from, to });

/// Accounts that shall move together. Those that are not in their shards any more are skipped.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct AccountsGoal {
    /// Their group.
    pub from: GroupId,
    pub to: GroupId,
    /// 1 to [`ACCOUNTS_PER_MOVE_LIMIT`] different accounts, with their hosts.
    pub accounts: Vec<AccountMove>,
}
wire_struct!(AccountsGoal { from, to, accounts });

/// The roles that some nodes shall have in a group. Other members stay as they are.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct MembersGoal {
    pub group: GroupId,
    /// Each node once, with its role; `None` for no replica.
    pub roles: Vec<(NodeId, Option<MemberRole>)>,
    /// Whether the number of voters may become even.
    pub even: bool,
}
wire_struct!(MembersGoal { group, roles, even });

impl MembersGoal {
    /// The nodes that have not reached their roles yet.
    pub fn open<'a>(&'a self, members: &'a Members) -> impl Iterator<Item = (NodeId, Option<MemberRole>)> + 'a {
        self.roles
            .iter()
            .copied()
            .filter(|(node, role)| MemberState::of(members, *node) != role.map(MemberState::Member))
    }

    /// The nodes that will not reach their roles without a further order.
    pub fn unordered<'a>(&'a self, members: &'a Members) -> impl Iterator<Item = (NodeId, Option<MemberRole>)> + 'a {
        self.open(members)
            .filter(|(node, role)| MemberState::of(members, *node).and_then(MemberState::future_role) != *role)
    }

    /// Whether the goal is reached, or will be by the change in progress.
    pub fn is_ordered(&self, members: &Members) -> bool {
        self.unordered(members).next().is_none()
    }

    /// The members once the goal is reached.
    pub fn result(&self, members: &Members) -> BTreeMap<NodeId, MemberRole> {
        let present =
            members.nodes().map(|node| (node, MemberState::of(members, node).and_then(MemberState::future_role)));
        let all: BTreeMap<NodeId, Option<MemberRole>> = present.chain(self.roles.iter().copied()).collect();
        all.into_iter().filter_map(|(node, role)| Some((node, role?))).collect()
    }
}

/// The result that a step shall achieve.
#[derive(Clone, Debug, Eq, PartialEq)]
pub enum Goal {
    /// A shard is in a group.
    Move(MoveGoal),
    /// A group has these members.
    Members(MembersGoal),
    /// A group with this [bootstrap order](GroupFact::bootstrap) has a leader.
    Bootstrap(Box<GroupFact>),
    /// A group without shards is closed.
    Close(GroupId),
    /// A group that has never had a leader is closed.
    Abandon(GroupId),
    /// A group is led by this node.
    Leader((GroupId, NodeId)),
    /// Some accounts are in a group.
    Accounts(AccountsGoal),
}
wire_enum!(Goal { 1 => Move, 2 => Members, 3 => Bootstrap, 4 => Close, 5 => Abandon, 6 => Leader, 7 => Accounts });

impl Goal {
    /// The groups that the step changes.
    pub fn groups(&self) -> [GroupId; 2] {
        match self {
            Goal::Move(MoveGoal { from, to, .. }) | Goal::Accounts(AccountsGoal { from, to, .. }) => [*from, *to],
            Goal::Members(MembersGoal { group, .. })
            | Goal::Close(group)
            | Goal::Abandon(group)
            | Goal::Leader((group, _)) => [*group; 2],
            Goal::Bootstrap(fact) => [fact.group; 2],
        }
    }

    /// Whether it is a move. Consecutive moves run together, and can be paused; any other step runs alone.
    pub fn is_move(&self) -> bool {
        matches!(self, Goal::Move(_) | Goal::Accounts(_))
    }

    /// Whether the event's further steps still begin after this one was refused. For example, a drain continues with
    /// the node's other groups, but a group is not closed if a shard could not leave.
    pub fn is_independent(&self) -> bool {
        matches!(self, Goal::Members(_) | Goal::Leader(_) | Goal::Accounts(_))
    }

    fn is_valid(&self) -> bool {
        match self {
            Goal::Members(goal) => {
                goal.roles.len() <= 4 * REPLICAS_LIMIT && are_distinct(goal.roles.iter().map(|(node, _)| node))
            }
            Goal::Accounts(AccountsGoal { accounts, .. }) => {
                (1..=ACCOUNTS_PER_MOVE_LIMIT).contains(&accounts.len())
                    && are_distinct(accounts.iter().map(|moved| moved.account))
            }
            Goal::Bootstrap(fact) => fact.is_valid(),
            Goal::Move(_) | Goal::Close(_) | Goal::Abandon(_) | Goal::Leader(_) => true,
        }
    }
}

impl fmt::Display for Goal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Goal::Move(MoveGoal { shard, from, to }) => write!(f, "move {shard} from {from} to {to}"),
            Goal::Members(MembersGoal { group, roles, .. }) => {
                let words = roles.iter().map(|(node, role)| match role {
                    Some(role) => format!("add {node} ({role})"),
                    None => format!("remove {node}"),
                });
                write!(f, "{group}: {}", words.collect::<Vec<_>>().join(", "))
            }
            Goal::Accounts(AccountsGoal { from, to, accounts }) => match accounts[..] {
                [only] => write!(f, "move account {} from {from} to {to}", only.account),
                _ => write!(f, "move {} accounts from {from} to {to}", accounts.len()),
            },
            Goal::Bootstrap(fact) => write!(f, "create {}", fact.group),
            Goal::Close(group) | Goal::Abandon(group) => write!(f, "close {group}"),
            Goal::Leader((group, node)) => write!(f, "make {node} the leader of {group}"),
        }
    }
}

/// How fast an event's moves copy. `None` stands for the default of a move.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub struct MovePace {
    /// Maximum copy rate of each source group.
    pub bytes_per_second: Option<u64>,
    /// Time limit for each of the two steps of a handover, during which writes wait.
    pub longest_pause: Option<Span>,
}
wire_struct!(MovePace { bytes_per_second, longest_pause });

#[derive(Clone, Debug, Eq, PartialEq)]
pub struct EventRequest {
    /// Chosen at random by the submitter. A retry with the same id finds the same event, as long as that is kept.
    pub id: u128,
    pub kind: ClusterEventKind,
    /// What it concerns, such as `n3 with n10`. Except for `Move`, a request with the kind and the subject of an
    /// open event repeats that event, even if it was planned differently.
    pub subject: String,
    /// Why it was submitted; may be empty.
    pub reason: String,
    /// Whether it may break the rules for zones and disks.
    pub force: bool,
    /// How fast its moves copy.
    pub pace: MovePace,
    /// Its steps, in order.
    pub goals: Arc<Vec<Goal>>,
}
wire_struct!(EventRequest { id, kind, subject, reason, force, pace, goals });

impl EventRequest {
    /// A request without a reason, at the default pace. A subject that is too long is cut.
    pub fn new(id: u128, kind: ClusterEventKind, subject: String, goals: Vec<Goal>) -> EventRequest {
        let subject = truncated(subject, TEXT_LIMIT);
        let goals = Arc::new(goals);
        EventRequest { id, kind, subject, reason: String::new(), force: false, pace: MovePace::default(), goals }
    }

    /// Whether it is within all limits.
    pub fn is_valid(&self) -> bool {
        let is_plain = |text: &String| text.len() <= TEXT_LIMIT && !text.chars().any(char::is_control);
        (1..=STEPS_LIMIT).contains(&self.goals.len())
            && [&self.subject, &self.reason].into_iter().all(is_plain)
            && self.pace.bytes_per_second != Some(0)
            && self.pace.longest_pause != Some(Span(0))
            && self.goals.iter().all(Goal::is_valid)
            && self.encoded_len() <= REQUEST_BYTES
    }

    /// The groups that its steps change.
    pub fn groups(&self) -> BTreeSet<GroupId> {
        self.goals.iter().flat_map(Goal::groups).collect()
    }
}

/// The action that a [`StepOrder`] requests.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum OrderKind {
    /// Begin or resume the step. For a new group: reserve its id.
    Start,
    Pause,
    /// Bootstrap the group, whose id a majority of the nodes has reserved.
    Bootstrap,
}
wire_tags!(OrderKind { 1 => Start, 2 => Pause, 3 => Bootstrap });

/// A logged order. With the step's goal it determines the call to the group, so every placer sends the same one.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct StepOrder {
    pub verb: OrderKind,
    /// The group that gets it.
    pub group: GroupId,
    /// The state that it starts from: the shard's generation, or [`Members::last`](crate::model::Members::last). The
    /// group refuses it in any other state. 0 for goals that need no such guard.
    pub version: u64,
}
wire_struct!(StepOrder { verb, group, version });

#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum SkipCause {
    /// The event was cancelled, or an earlier step was skipped, before this one began.
    NotStarted,
    /// An operator has cancelled it.
    Cancelled,
    /// A group or a rule has refused it.
    Refused,
    /// A node or group that it needs was silent for `dead_after`.
    Silent,
}
wire_tags!(SkipCause { 1 => NotStarted, 2 => Cancelled, 3 => Refused, 4 => Silent });

#[derive(Clone, Debug, Eq, PartialEq)]
pub struct StepSkip {
    pub cause: SkipCause,
    /// The explanation for operators.
    pub text: String,
}
wire_struct!(StepSkip { cause, text });

impl StepSkip {
    /// A text that is too long is cut.
    pub fn new(cause: SkipCause, text: impl Into<String>) -> StepSkip {
        StepSkip { cause, text: truncated(text.into(), SKIP_LIMIT) }
    }
}

/// The statistics of a completed move, as its source last reported them. All 0 for other steps.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub struct MoveStats {
    pub bytes: u64,
    /// The number of handover attempts.
    pub attempts: u64,
    /// How long the last attempt kept writes out.
    pub pause: Span,
}
wire_struct!(MoveStats { bytes, attempts, pause });

/// How far a step has got.
#[derive(Clone, Debug, Eq, PartialEq)]
pub enum StepStage {
    /// Nothing is ordered.
    Planned(Nothing),
    /// The order is logged, and is repeated until its group accepts or refuses it.
    Sending(StepOrder),
    /// The group has accepted the order, and continues without the placer.
    Running(StepOrder),
    /// The accepted order is being cancelled. If that is in time, the step is skipped with this record.
    Cancelling((StepOrder, StepSkip)),
    /// The goal is reached.
    Done(MoveStats),
    /// The goal was given up.
    Skipped(StepSkip),
}
wire_enum!(StepStage { 1 => Planned, 2 => Sending, 3 => Running, 4 => Cancelling, 5 => Done, 6 => Skipped });

impl StepStage {
    pub const PLANNED: StepStage = StepStage::Planned(Nothing {});

    pub fn has_ended(&self) -> bool {
        matches!(self, StepStage::Done(_) | StepStage::Skipped(_))
    }

    /// The record, if the step was skipped.
    pub fn skip(&self) -> Option<&StepSkip> {
        if let StepStage::Skipped(skip) = self { Some(skip) } else { None }
    }

    pub fn is_valid(&self) -> bool {
        !matches!(self, StepStage::Skipped(skip) | StepStage::Cancelling((_, skip)) if skip.text.len() > SKIP_LIMIT)
    }
}

/// The progress of one goal.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct EventStep {
    /// How far it has got.
    pub stage: StepStage,
    /// When it left `Planned`; 0 before that.
    pub started: Date,
    /// The time from then to its last change.
    pub took: Span,
}
wire_struct!(EventStep { stage, started, took });

/// An event in the placement group's state.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct ClusterEvent {
    /// Counts the group's events from 1. Operators name it by this.
    pub number: u64,
    /// What was submitted, with the pace of the latest repetition.
    pub request: EventRequest,
    pub by: EventAuthor,
    pub state: EventState,
    /// While it is `Waiting`: the event that goes first.
    pub waits_for: Option<u64>,
    /// Grows with every change, so that a decision that rests on an older state has no effect.
    pub version: u64,
    /// One for each goal.
    pub steps: Vec<EventStep>,
    pub submitted: Date,
    /// When it last changed.
    pub changed: Date,
    /// The newest configuration at that time.
    pub configuration: u64,
}
wire_struct!(ClusterEvent { number, request, by, state, waits_for, version, steps, submitted, changed, configuration });

impl ClusterEvent {
    /// Each goal with its progress.
    pub fn goals(&self) -> impl Iterator<Item = (&Goal, &EventStep)> {
        self.request.goals.iter().zip(&self.steps)
    }

    /// The number of steps that have reached their goals.
    pub fn done(&self) -> usize {
        self.steps.iter().filter(|step| matches!(step.stage, StepStage::Done(_))).count()
    }

    /// The skipped step that explains most: one that had begun, if there is any.
    pub fn first_skip(&self) -> Option<&StepSkip> {
        self.steps.iter().filter_map(|step| step.stage.skip()).min_by_key(|skip| skip.cause == SkipCause::NotStarted)
    }
}

fn truncated(mut text: String, limit: usize) -> String {
    text.truncate(text.floor_char_boundary(limit));
    text
}
