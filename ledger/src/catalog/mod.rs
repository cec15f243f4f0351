//! The catalog: the replicated state of the placement group.
//!
//! It holds settings, marks of nodes, the [access list](drachma_protocol::placement::access),
//! [configurations](drachma_protocol::placement::configuration) and [events](drachma_protocol::placement::event), each
//! within a limit. It also schedules the events: those on different groups run together, the others in the order of
//! submission, and a repair makes all other events wait. Every other group has an empty catalog.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use xxhash_rust::xxh3::xxh3_128;

use drachma_protocol::ids::{GroupId, NodeId, ShardId};
use drachma_protocol::placement::access::AccessList;
use drachma_protocol::placement::cluster::{GROUPS_LIMIT, NODES_LIMIT};
use drachma_protocol::placement::configuration::{Configuration, Configurations};
use drachma_protocol::placement::event::{
    ClusterEvent, ClusterEventKind, EventAuthor, EventRequest, EventState, EventStep, Goal, OrderKind, SkipCause,
    StepSkip, StepStage,
};
use drachma_protocol::placement::layout::SHARDS_LIMIT;
use drachma_protocol::placement::policy::{BalanceMode, Cooldown, Policy, Setting};
use drachma_protocol::time::{Date, Span};
use drachma_protocol::wire::codec::{Encode, Nothing, to_vec, wire_enum};

use drachma_protocol::placement::catalog::{
    CatalogCommand, CatalogOrder, CatalogResult, EVENTS_LIMIT, EventAdvance, NodeMarker, OPEN_EVENTS_LIMIT,
};

/// Maximum size of the requests of all open events in bytes.
const OPEN_BYTES: usize = 8 << 20;
/// Fewer ended events are kept if they take more bytes than this.
const ENDED_BYTES: usize = 8 << 20;

const DONE: CatalogResult = CatalogResult::Done(Nothing {});
const INVALID: CatalogResult = CatalogResult::Invalid(Nothing {});

#[derive(Clone, Debug, Eq, PartialEq)]
pub enum CatalogRow {
    /// The settings, unless they are the defaults.
    Policy(Policy),
    /// The mark of a node.
    Mark((NodeId, NodeMarker)),
    /// The last move of a shard.
    Rest((ShardId, Cooldown)),
    /// The oldest configuration, or the next difference.
    Configuration(Arc<Configuration>),
    Event(Arc<ClusterEvent>),
    /// The last deliberate transfer of a group's leadership.
    LeaderMove((GroupId, Date)),
    Access(Arc<AccessList>),
}
wire_enum!(CatalogRow {
    1 => Policy, 2 => Mark, 3 => Rest, 4 => Configuration, 5 => Event, 6 => LeaderMove, 7 => Access,
});

/// The replicated state of the placement group. Clones share the large parts.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub struct Catalog {
    pub policy: Policy,
    pub marks: BTreeMap<NodeId, NodeMarker>,
    /// When each group's leadership was last moved on purpose, by an operator or an event.
    pub leader_moves: BTreeMap<GroupId, Date>,
    pub configurations: Configurations,
    /// The access list, once an admin has submitted one to this group. The cluster's first list is in no log.
    pub access: Option<Arc<AccessList>>,
    open: BTreeMap<u64, Arc<ClusterEvent>>,
    ended: BTreeMap<u64, Arc<ClusterEvent>>,
    /// The encoded size of the ended events.
    ended_bytes: usize,
    /// The sum of their hashes. An ended event is *sealed*: it never changes, so it is hashed only once.
    ended_digest: u128,
}

impl Catalog {
    pub fn event(&self, number: u64) -> Option<&Arc<ClusterEvent>> {
        self.open.get(&number).or_else(|| self.ended.get(&number))
    }

    /// The events that have not ended, the oldest first.
    pub fn open(&self) -> impl DoubleEndedIterator<Item = &Arc<ClusterEvent>> {
        self.open.values()
    }

    /// The ended events that are kept, in the order of submission.
    pub fn ended(&self) -> impl DoubleEndedIterator<Item = &Arc<ClusterEvent>> {
        self.ended.values()
    }

    /// Executes a command at the group's date. An invalid one changes nothing.
    pub fn apply(&mut self, command: CatalogCommand, date: Date) -> CatalogResult {
        let result = match command {
            CatalogCommand::Order((order, _)) if !order.is_valid() => INVALID,
            CatalogCommand::Order((CatalogOrder::Submit(request), EventAuthor::Placer(_)))
                if !self.allows(&request, date) =>
            {
                INVALID
            }
            CatalogCommand::Order((order, by)) => self.order(order, by, date),
            CatalogCommand::Advance(advance) => self.advance(advance, date),
            CatalogCommand::Access((list, _)) => return self.replace_access(list),
            CatalogCommand::Configure(difference) => {
                return if self.configurations.push(Configuration { date, ..difference }, &self.policy) {
                    DONE
                } else {
                    INVALID
                };
            }
        };
        self.schedule(date);
        result
    }

    fn replace_access(&mut self, list: Arc<AccessList>) -> CatalogResult {
        let last = self.access.as_ref().map_or(0, |last| last.version.number);
        let number = list.version.number;
        // Of two changes to one list, the second fails here. A gap is allowed: if the group has lost entries, the nodes
        // hold a later list than this catalog, and the leader's gateway only passes on a change to that one.
        if !list.is_valid() || number <= last {
            return INVALID;
        }
        self.access = Some(list);
        CatalogResult::Submitted(number)
    }

    fn order(&mut self, order: CatalogOrder, by: EventAuthor, date: Date) -> CatalogResult {
        match order {
            CatalogOrder::Submit(request) => self.submit(*request, by, date),
            CatalogOrder::Pause(number) => self.control(number, EventState::Paused, date),
            CatalogOrder::Resume(number) => self.control(number, EventState::Running, date),
            CatalogOrder::Cancel(number) => self.control(number, EventState::Cancelling, date),
            CatalogOrder::KeepLeader(group) => {
                self.keep_leader(group, date);
                DONE
            }
            CatalogOrder::Set(values) => {
                for (name, value) in values {
                    self.policy.set(name, value);
                }
                DONE
            }
            CatalogOrder::Mark(marks) => {
                let mut next = self.marks.clone();
                for (node, mark) in marks {
                    next.remove(&node);
                    next.extend(mark.map(|mark| (node, mark)));
                }
                if next.len() > NODES_LIMIT {
                    return INVALID;
                }
                self.marks = next;
                DONE
            }
        }
    }

    /// Whether the placer may submit an event of its own. This is checked again here, because the placer decided on an
    /// earlier state, and by its own clock.
    fn allows(&self, request: &EventRequest, date: Date) -> bool {
        let has_cooled_down = |goal: &Goal| {
            let Goal::Move(goal) = goal else { return true };
            self.configurations.cooldowns.get(&goal.shard).is_none_or(|cooldown| date >= cooldown.end(&self.policy))
        };
        match request.kind {
            ClusterEventKind::Replace => self.policy.repairs(),
            _ => self.policy.balance() == BalanceMode::On && request.goals.iter().all(has_cooled_down),
        }
    }

    fn keep_leader(&mut self, group: GroupId, date: Date) {
        if self.leader_moves.len() < GROUPS_LIMIT || self.leader_moves.contains_key(&group) {
            self.leader_moves.insert(group, date);
        }
    }

    fn submit(&mut self, request: EventRequest, by: EventAuthor, date: Date) -> CatalogResult {
        if let Some(known) = self.open().chain(self.ended()).find(|event| event.request.id == request.id) {
            return CatalogResult::Repeated(known.number);
        }

        // A request with a new id still repeats an open event that has all its goals, or its kind and subject.
        let wanted: BTreeSet<Vec<u8>> = request.goals.iter().map(goal_key).collect();
        let alive = || self.open().filter(|event| event.state != EventState::Cancelling);
        let overlaps: Vec<(&Arc<ClusterEvent>, usize)> =
            alive().map(|event| (event, shared_goal_count(event, &wanted))).collect();
        let is_named = request.kind != ClusterEventKind::Move;
        let is_same = |(event, shared): &&(&Arc<ClusterEvent>, usize)| {
            let has_name = (event.request.kind, &event.request.subject) == (request.kind, &request.subject);
            // A second event for a plan would find its accounts in the moves of the first.
            let is_alive = event.first_skip().is_none() || request.kind == ClusterEventKind::Reshard;
            *shared == wanted.len() || (is_named && has_name && is_alive)
        };
        let same = overlaps.iter().find(is_same).map(|(event, _)| event.number);
        let paced = overlaps.iter().filter(|(_, shared)| *shared > 0).map(|(event, _)| event.number);
        let paced: Vec<u64> = paced.chain(same).collect();

        // Repairs get twice the limit, so that other events cannot keep them out.
        let limit = OPEN_EVENTS_LIMIT * if request.kind == ClusterEventKind::Replace { 2 } else { 1 };
        let bytes = self.open().map(|event| &event.request).chain([&request]).map(Encode::encoded_len).sum::<usize>();
        if same.is_none() && (self.open.len() >= limit || bytes > OPEN_BYTES) {
            return CatalogResult::Full(Nothing {});
        }
        // Apply the new pace to all overlapping events. Otherwise a request for a faster pace would wait behind the
        // slow moves that it is meant to speed up.
        for number in paced {
            let Some(event) = self.event_mut(number, date) else { continue };
            event.request.pace = request.pace;
            restart_moves(event);
        }
        if let Some(number) = same {
            self.control(number, EventState::Running, date);
            return CatalogResult::Repeated(number);
        }
        // Start the leader's cooldown now: if the transfer fails, balancing then tries the shards instead.
        for goal in request.goals.iter() {
            if let Goal::Leader((group, _)) = goal {
                self.keep_leader(*group, date);
            }
        }
        let last = self.open.keys().next_back().max(self.ended.keys().next_back());
        let number = last.map_or(1, |last| last.saturating_add(1));
        let event = ClusterEvent {
            number,
            steps: vec![EventStep { stage: StepStage::PLANNED, started: Date(0), took: Span(0) }; request.goals.len()],
            request,
            by,
            state: EventState::Running,
            waits_for: None,
            version: 0,
            submitted: date,
            changed: date,
            configuration: self.configurations.newest().number,
        };
        self.open.insert(number, Arc::new(event));
        CatalogResult::Submitted(number)
    }

    /// Pauses, resumes or cancels an event.
    fn control(&mut self, number: u64, wanted: EventState, date: Date) -> CatalogResult {
        match self.event(number).map(|event| event.state) {
            None => return CatalogResult::NoSuchEvent(Nothing {}),
            Some(EventState::Cancelling | EventState::Cancelled) if wanted == EventState::Cancelling => return DONE,
            Some(state) if state.has_ended() || state == EventState::Cancelling => {
                return CatalogResult::TooLate(state);
            }
            Some(_) => {}
        }
        if let Some(event) = self.event_mut(number, date) {
            event.state = wanted;
            event.waits_for = None;
            if wanted == EventState::Running {
                restart_moves(event);
            }
        }
        self.end_if_complete(number);
        DONE
    }

    fn advance(&mut self, EventAdvance { event: number, version, stages }: EventAdvance, date: Date) -> CatalogResult {
        let fits = |event: &&Arc<ClusterEvent>| {
            let is_open = |index: u32| event.steps.get(index as usize).is_some_and(|step| !step.stage.has_ended());
            event.version == version && stages.iter().all(|(index, stage)| is_open(*index) && stage.is_valid())
        };
        if self.open.get(&number).filter(fits).is_none() {
            return INVALID;
        }
        let Some(event) = self.event_mut(number, date) else { return INVALID };
        for (index, stage) in stages {
            let step = &mut event.steps[index as usize];
            if step.started == Date(0) {
                step.started = date;
            }
            step.stage = stage;
            step.took = date.since(step.started);
        }
        self.end_if_complete(number);
        DONE
    }

    /// Returns an open event for modification, and increments its version.
    fn event_mut(&mut self, number: u64, date: Date) -> Option<&mut ClusterEvent> {
        let event = Arc::make_mut(self.open.get_mut(&number)?);
        event.version = event.version.wrapping_add(1);
        event.changed = date;
        event.configuration = self.configurations.newest().number;
        Some(event)
    }

    /// Skips the steps that shall not begin any more, and ends the event if none is left.
    fn end_if_complete(&mut self, number: u64) {
        let Some(event) = self.open.get_mut(&number).map(Arc::make_mut) else { return };
        let stops = |(goal, step): (&Goal, &EventStep)| {
            step.stage.skip().is_some_and(|skip| skip.cause == SkipCause::Cancelled || !goal.is_independent())
        };
        if event.state == EventState::Cancelling || event.goals().any(stops) {
            let planned = event.steps.iter_mut().filter(|step| step.stage == StepStage::PLANNED);
            for step in planned {
                step.stage = StepStage::Skipped(StepSkip::new(SkipCause::NotStarted, "not started"));
            }
        }
        if !event.steps.iter().all(|step| step.stage.has_ended()) {
            return;
        }
        event.waits_for = None;
        event.state = match event.state {
            _ if event.first_skip().is_none() => EventState::Done,
            EventState::Cancelling => EventState::Cancelled,
            _ => EventState::Failed,
        };
        let Some(event) = self.open.remove(&number) else { return };
        if matches!(event.by, EventAuthor::Placer(_)) {
            self.cool_down_skipped(&event);
        }
        self.seal(event);
    }

    /// Starts a cooldown for the shards of skipped moves, as if they had moved. Otherwise balancing would copy them
    /// again in every period, even after an operator has cancelled that.
    fn cool_down_skipped(&mut self, event: &ClusterEvent) {
        for (goal, _) in event.goals().filter(|(_, step)| step.stage.skip().is_some()) {
            if let Goal::Move(goal) = goal
                && usize::from(goal.shard.0) < SHARDS_LIMIT
            {
                let cooldowns = Arc::make_mut(&mut self.configurations.cooldowns);
                let last = cooldowns.get(&goal.shard).copied();
                cooldowns.insert(goal.shard, Cooldown::after(last, (goal.from, goal.to), event.changed, &self.policy));
            }
        }
    }

    fn seal(&mut self, event: Arc<ClusterEvent>) {
        let bytes = to_vec(&event);
        self.ended_bytes += bytes.len();
        self.ended_digest = self.ended_digest.wrapping_add(xxh3_128(&bytes));
        self.ended.insert(event.number, event);
    }

    /// Decides which events run, and drops the oldest ended ones.
    fn schedule(&mut self, date: Date) {
        let active = self.open().filter(|event| matches!(event.state, EventState::Waiting | EventState::Running));
        let (repairs, others): (Vec<_>, Vec<_>) =
            active.partition(|event| event.request.kind == ClusterEventKind::Replace);
        let repair = repairs.first().map(|event| event.number);

        // An event waits for the first repair, or else for the latest earlier event that uses one of its groups.
        let mut users = BTreeMap::<GroupId, u64>::new();
        let mut changes = Vec::new();
        for event in repairs.into_iter().chain(others) {
            let earlier =
                event.request.groups().into_iter().filter_map(|group| users.insert(group, event.number)).max();
            let waits_for = if event.request.kind == ClusterEventKind::Replace { earlier } else { repair.or(earlier) };
            if waits_for != event.waits_for {
                changes.push((event.number, waits_for));
            }
        }
        for (number, waits_for) in changes {
            let Some(event) = self.event_mut(number, date) else { continue };
            event.waits_for = waits_for;
            event.state = if waits_for.is_some() { EventState::Waiting } else { EventState::Running };
        }
        // The newest stays, so that its number is not used again.
        while self.ended.len() > 1
            && (self.ended.len() + self.open.len() > EVENTS_LIMIT || self.ended_bytes > ENDED_BYTES)
        {
            // Drop the event that ended first, so that the submitter of a long-running event still finds it.
            let newest = self.ended.keys().next_back().copied();
            let oldest = self
                .ended()
                .filter(|event| Some(event.number) != newest)
                .min_by_key(|event| event.changed)
                .map(|event| event.number);
            let Some(bytes) = oldest.and_then(|number| self.ended.remove(&number)).map(|event| to_vec(&event)) else {
                break;
            };
            self.ended_bytes -= bytes.len();
            self.ended_digest = self.ended_digest.wrapping_sub(xxh3_128(&bytes));
        }
    }

    /// The rows of a snapshot; none for an empty catalog.
    pub fn rows(&self) -> Vec<CatalogRow> {
        self.unsealed_rows().chain(self.ended().cloned().map(CatalogRow::Event)).collect()
    }

    fn unsealed_rows(&self) -> impl Iterator<Item = CatalogRow> {
        let policy = (self.policy != Policy::default()).then_some(CatalogRow::Policy(self.policy));
        let marks = self.marks.iter().map(|(node, mark)| CatalogRow::Mark((*node, *mark)));
        let moves = self.configurations.cooldowns.iter().map(|(shard, last)| CatalogRow::Rest((*shard, *last)));
        let leaders = self.leader_moves.iter().map(|(group, date)| CatalogRow::LeaderMove((*group, *date)));
        let configurations = self.configurations.kept().cloned().map(CatalogRow::Configuration);
        policy
            .into_iter()
            .chain(marks)
            .chain(moves)
            .chain(leaders)
            .chain(self.access.clone().map(CatalogRow::Access))
            .chain(configurations)
            .chain(self.open().cloned().map(CatalogRow::Event))
    }

    /// The digest of all rows; 0 for an empty catalog.
    pub fn digest(&self) -> u128 {
        self.unsealed_rows().map(|row| xxh3_128(&to_vec(&row))).fold(self.ended_digest, u128::wrapping_add)
    }

    /// Adds a row of a snapshot.
    ///
    /// # Errors
    /// If the row is invalid.
    pub fn load(&mut self, row: CatalogRow) -> Result<(), &'static str> {
        let is_sound = match row {
            CatalogRow::Policy(policy) => {
                self.policy = policy;
                Setting::ALL.iter().all(|(name, _)| name.unit().allows(policy.get(*name)))
            }
            CatalogRow::Mark((node, mark)) => self.marks.insert(node, mark).is_none(),
            CatalogRow::Rest((shard, last)) => {
                let is_new = Arc::make_mut(&mut self.configurations.cooldowns).insert(shard, last).is_none();
                is_new && usize::from(shard.0) < SHARDS_LIMIT
            }
            CatalogRow::LeaderMove((group, date)) => self.leader_moves.insert(group, date).is_none(),
            CatalogRow::Access(list) => list.is_valid() && self.access.replace(list).is_none(),
            CatalogRow::Configuration(row) => self.configurations.load(row),
            CatalogRow::Event(event) => {
                let is_sound = event.request.is_valid()
                    && event.steps.len() == event.request.goals.len()
                    && event.steps.iter().all(|step| step.stage.is_valid())
                    && self.event(event.number).is_none()
                    && self.open.len() + self.ended.len() < EVENTS_LIMIT;
                if is_sound && event.state.has_ended() {
                    self.seal(event);
                } else if is_sound {
                    self.open.insert(event.number, event);
                }
                is_sound
            }
        };
        if is_sound { Ok(()) } else { Err("an invalid or repeated row of the placement catalog") }
    }
}

/// A key that is equal for goals with the same result.
fn goal_key(goal: &Goal) -> Vec<u8> {
    match goal {
        Goal::Move(goal) => to_vec(&(goal.shard, goal.to, Nothing {})),
        goal => to_vec(goal),
    }
}

/// The number of wanted goals that an event still pursues.
fn shared_goal_count(event: &ClusterEvent, wanted: &BTreeSet<Vec<u8>>) -> usize {
    let is_pursued = |step: &EventStep| !step.stage.has_ended() && !matches!(step.stage, StepStage::Cancelling(_));
    let keys = event.goals().filter(|(_, step)| is_pursued(step)).map(|(goal, _)| goal_key(goal));
    keys.filter(|key| wanted.contains(key)).collect::<BTreeSet<_>>().len()
}

/// Has the orders of running moves sent again, which resumes paused ones and sets the pace.
fn restart_moves(event: &mut ClusterEvent) {
    for (goal, step) in event.request.goals.iter().zip(&mut event.steps) {
        if let StepStage::Running(order) = step.stage
            && goal.is_move()
            && order.verb == OrderKind::Start
        {
            step.stage = StepStage::Sending(order);
        }
    }
}

#[cfg(test)]
mod tests;
