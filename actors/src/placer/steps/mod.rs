//! [`next_steps`]: decides what an event does next. Each kind of goal has its own file.

mod accounts;
mod groups;
mod members;
mod moves;

use std::collections::BTreeMap;

pub use accounts::skip_reason;
pub use members::{GoalRefusal, check_members, check_members_zones, members_order, members_refusal};
pub use moves::cancel_reason;

use drachma_protocol::ids::{GroupId, NodeId};
use drachma_protocol::message::moves::MOVES_LIMIT;
use drachma_protocol::message::operator::{MoveStatus, OperatorAnswer, OperatorCall};
use drachma_protocol::message::placer::StepWait;
use drachma_protocol::placement::cluster::{ClusterMap, GroupStage};
use drachma_protocol::placement::event::{
    ClusterEvent, EventState, Goal, MoveStats, OrderKind, SkipCause, StepSkip, StepStage,
};
use drachma_protocol::placement::map::ShardMap;
use drachma_protocol::time::Span;

use super::reports::{RequestState, RequestTracker, StepRequest};

/// Whether the step that a [`DiskVeto`] checks has begun to copy.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum StepStatus {
    Planned,
    Running,
}

/// Checks a step against the reported disk usage. Returns the reason if it must not begin, or must be cancelled.
pub type DiskVeto<'a> = &'a dyn Fn(&ClusterEvent, &Goal, StepStatus) -> Option<String>;

/// The cluster, as the placer knows it. All of it may lag.
#[derive(Clone, Copy)]
pub struct ClusterView<'a> {
    /// The nodes and groups.
    pub map: &'a ClusterMap,
    pub shards: &'a ShardMap,
    /// How long a step waits for a silent node or group before it is given up.
    pub dead_after: Span,
    /// Whether a repair is in progress, for which all moves pause.
    pub is_repairing: bool,
    pub veto: DiskVeto<'a>,
}

#[derive(Clone, Debug, Default)]
pub struct NextSteps {
    /// The stages to log, with the indexes of their steps.
    pub stages: Vec<(u32, StepStage)>,
    /// The requests to send, and to repeat. Every order among them belongs to a stage that is logged already.
    pub requests: Vec<StepRequest>,
    /// What the other open steps wait for.
    pub waits: Vec<StepWait>,
    /// The steps that wait for a silent node or group.
    pub silent: Vec<u32>,
}

/// What one step does next.
enum Progress {
    Enter(StepStage),
    /// It waits for work in progress, or for an operator. This never times out.
    Wait(String),
    /// It waits for a node or group that does not respond.
    Unresponsive(String),
}

impl Progress {
    fn done() -> Progress {
        Progress::Enter(StepStage::Done(MoveStats::default()))
    }

    fn refused(text: impl Into<String>) -> Progress {
        Progress::Enter(StepStage::Skipped(StepSkip::new(SkipCause::Refused, text)))
    }
}

/// `Err` leaves a step's function early; both cases mean the same.
type Decision = Result<Progress, Progress>;

/// Everything that the decision on one step uses.
struct StepContext<'a> {
    event: &'a ClusterEvent,
    cluster: ClusterView<'a>,
    reports: &'a RequestTracker,
    requests: &'a mut Vec<StepRequest>,
    /// The source's report, if the step is a move in progress.
    status: Option<MoveStatus>,
}

impl<'a> StepContext<'a> {
    /// Queues a request, and returns its state so far.
    fn ask(&mut self, node: Option<NodeId>, group: GroupId, call: OperatorCall) -> &'a RequestState {
        let ask = StepRequest { node, group, call };
        let report = self.reports.get(&ask);
        if !self.requests.contains(&ask) {
            self.requests.push(ask);
        }
        report
    }

    fn ask_leader(&mut self, group: GroupId, call: OperatorCall) -> Result<&'a OperatorAnswer, Progress> {
        match self.ask(None, group, call) {
            RequestState::Answer(answer) => Ok(answer),
            RequestState::Rejected => {
                Err(Progress::refused(format!("{group} has rejected the order; a node may be full")))
            }
            RequestState::Pending => Err(Progress::Unresponsive(format!("waiting for {group}"))),
            RequestState::Silent => Err(no_leader(group)),
        }
    }

    fn is_closed(&self, group: GroupId) -> bool {
        self.cluster.map.group(group).is_some_and(|fact| fact.stage == GroupStage::Closed)
    }

    /// Refuses the step if a group was removed.
    fn require_open(&self, group: GroupId) -> Result<(), Progress> {
        if self.is_closed(group) { Err(Progress::refused(format!("{group} was removed"))) } else { Ok(()) }
    }

    /// Refuses the step if it breaks a rule, unless its event is forced.
    fn unless_forced(&self, check: Result<(), String>) -> Result<(), Progress> {
        match check {
            Err(why) if !self.event.request.force => Err(Progress::refused(format!("{why}; --force allows that"))),
            _ => Ok(()),
        }
    }

    fn is_running(&self) -> bool {
        self.event.state == EventState::Running
    }

    /// Whether moves that have begun continue or pause. They continue while their event waits for anything but a
    /// repair, because the event before it may need their shards, or the capacity that they take of [`MOVES_LIMIT`].
    fn move_verb(&self) -> OrderKind {
        let continues = self.is_running() || (self.event.state == EventState::Waiting && !self.cluster.is_repairing);
        if continues { OrderKind::Start } else { OrderKind::Pause }
    }

    /// Handles a temporary refusal: the order is repeated while the event runs, and otherwise the step returns to
    /// planning.
    fn retry(&self, waiting: Progress) -> Progress {
        if self.is_running() { waiting } else { Progress::Enter(StepStage::PLANNED) }
    }
}

/// The moves out of one group, among an event's steps so far.
#[derive(Default)]
struct SourceMoves {
    count: usize,
    /// The wave of the first open one.
    current_wave: Option<usize>,
}

fn no_leader(group: GroupId) -> Progress {
    Progress::Unresponsive(format!("{group} has no leader"))
}

/// Decides the next stages of an event's steps, and the requests that they need.
///
/// Steps begin in order. Consecutive moves run together, in waves of [`MOVES_LIMIT`] from each group, which share a
/// pass over its history. Any other step runs alone: for example, a drain copies one group at a time. Only the
/// placement group changes its members beside such a copy, because it has next to nothing to copy itself.
///
/// Every open step either advances or says what it waits for, and none waits for a silent node longer than `dead_after`
/// at each stage.
pub fn next_steps(event: &ClusterEvent, cluster: ClusterView<'_>, reports: &RequestTracker) -> NextSteps {
    let mut next = NextSteps::default();
    let mut sources: BTreeMap<GroupId, SourceMoves> = BTreeMap::new();
    let mut is_first = true;
    let mut only_moves_so_far = true;
    let mut follows_member_change = false;
    for (index, (goal, step)) in (0..).zip(event.goals()) {
        let SourceMoves { count, current_wave } = sources.entry(goal.groups()[0]).or_default();
        let wave = *count / MOVES_LIMIT;
        *count += usize::from(goal.is_move());
        if step.stage.has_ended() {
            continue;
        }

        // A planned step may begin if it is the first open one, a move in its source's current wave, or the placement
        // group's change of members right after a running one.
        only_moves_so_far &= goal.is_move();
        let is_in_wave = *current_wave.get_or_insert(wave) == wave;
        let joins_member_change =
            follows_member_change && matches!(goal, Goal::Members(goal) if cluster.map.is_placement(goal.group));
        let has_turn = std::mem::take(&mut is_first) || (only_moves_so_far && is_in_wave) || joins_member_change;
        follows_member_change = matches!((goal, &step.stage), (Goal::Members(_), StepStage::Running(_)));
        if step.stage == StepStage::PLANNED && !(has_turn && event.state == EventState::Running) {
            continue;
        }

        let earlier_requests = next.requests.len();
        let mut cx = StepContext { event, cluster, reports, requests: &mut next.requests, status: None };
        let progress = decide(goal, &step.stage, &mut cx).unwrap_or_else(|early| early);
        // A successor knows only the logged stages, so it could not cancel an order that was sent before its stage.
        assert!(
            step.stage != StepStage::PLANNED
                || !cx.requests[earlier_requests..].iter().any(|request| request.call.is_change()),
            "a step sends an order that is not logged"
        );

        let status = cx.status;
        let is_overdue = reports.silences.get(&index).is_some_and(|silence| *silence >= cluster.dead_after);
        match progress {
            Progress::Enter(stage) => {
                // The same order may be needed again later, and must then get a new answer.
                next.requests.truncate(earlier_requests);
                next.stages.push((index, stage));
            }
            Progress::Unresponsive(text) if is_overdue => next.stages.push((index, give_up(&step.stage, text))),
            Progress::Unresponsive(text) => {
                next.silent.push(index);
                next.waits.push(StepWait { step: index, text, status });
            }
            Progress::Wait(text) => next.waits.push(StepWait { step: index, text, status }),
        }
    }
    next
}

fn decide(goal: &Goal, stage: &StepStage, cx: &mut StepContext<'_>) -> Decision {
    assert!(!stage.has_ended(), "a step that has ended is run again");
    match stage {
        StepStage::Planned(_) => {
            if let Some(text) = (cx.cluster.veto)(cx.event, goal, StepStatus::Planned) {
                return Ok(Progress::refused(text));
            }
        }
        // An order that is being sent is settled first. Otherwise it might take effect after its cancellation.
        StepStage::Running(order) => {
            let skip = match cx.event.state {
                EventState::Cancelling => Some(StepSkip::new(SkipCause::Cancelled, "cancelled by an operator")),
                _ => (cx.cluster.veto)(cx.event, goal, StepStatus::Running)
                    .map(|text| StepSkip::new(SkipCause::Refused, text)),
            };
            if let Some(skip) = skip {
                return Ok(Progress::Enter(StepStage::Cancelling((*order, skip))));
            }
        }
        _ => {}
    }
    match goal {
        Goal::Move(goal) => moves::decide(*goal, stage, cx),
        Goal::Accounts(goal) => accounts::decide(goal, stage, cx),
        Goal::Members(goal) => members::decide(goal, stage, cx),
        Goal::Bootstrap(fact) => groups::bootstrap(fact, stage, cx),
        Goal::Close(group) => groups::close(*group, stage, cx),
        Goal::Abandon(group) => groups::abandon(*group, stage, cx),
        Goal::Leader((group, node)) => groups::hand_over(*group, *node, stage, cx),
    }
}

/// The stage after a step has waited too long for a silent node or group.
fn give_up(stage: &StepStage, text: String) -> StepStage {
    let skip = |more| StepSkip::new(SkipCause::Silent, format!("gave up: {text}{more}"));
    match stage {
        StepStage::Running(order) => StepStage::Cancelling((*order, skip(""))),
        StepStage::Planned(_) => StepStage::Skipped(skip("")),
        _ => StepStage::Skipped(skip("; the order may still take effect")),
    }
}
