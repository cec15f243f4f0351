//! Steps one pure role, and executes its effects in order.
//!
//! The driver makes no decisions, and only waits for [the group's other thread](crate::roles::group_sync). It collects
//! a handler run's messages to the node's other roles and to the gateway, and sends them at the end, one batch per
//! recipient. It also flushes the links then, so all messages of a turn to other nodes are sent before the next turn
//! applies anything. Links that several groups share [wait](Links::flush_soon) for all of them.
//!
//! **The log's credit.** Entries from other nodes reach a replica only while the log has capacity for them in addition
//! to [`LOG_RESERVE`]. Otherwise they are dropped and counted, and the protocol resends them. All other records of a
//! replica are small, or limited by its own leader's window. If the log refuses them anyway, they wait here and are
//! offered again in order, so no record is lost or overtaken.

mod quota;

use std::collections::VecDeque;
use std::rc::Rc;
use std::sync::Arc;

use drachma_actors::role::{CLOCK_INTERVAL, Effect, Effects, Event, Input, Message, Role, Trace};
use drachma_protocol::durable::PersistToken;
use drachma_protocol::ids::{Origin, Slot};
use drachma_protocol::log::record::WalRecord;
use drachma_protocol::message::PaxosMessage;
use drachma_protocol::message::address::{Address, RoleKind};
use drachma_protocol::message::client::Response;
use drachma_protocol::progress::fraction;
use drachma_protocol::time::{Span, Time};
use drachma_protocol::wire::frame::LIMIT_PEER;

use crate::process::clock::Clock;
use crate::process::counters::Counters;
use crate::process::memory::{self, MemoryWatch};
use crate::process::progress::{ProgressLog, WHILE_STARTING};
use crate::process::{logging, panics};
use crate::roles::group_sync::GroupSync;
use crate::roles::mailbox::{MailboxRegistry, MapDiscovery, RoleBatch, name};
use crate::storage::NodeStorage;
use crate::transport::Links;

use quota::LogQuota;

/// The part of the log's credit that entries from other nodes must leave free.
pub(crate) const LOG_RESERVE: usize = LIMIT_PEER;

/// Time after which refused records are offered to the log again, unless it reports progress earlier.
const RETRY_AFTER: Span = Span::from_millis(1);

/// Everything to which a role's driver is connected, shared by a group's roles on one thread.
#[derive(Clone)]
pub(crate) struct RoleWiring {
    pub(crate) clock: Clock,
    pub(crate) registry: MailboxRegistry,
    pub(crate) sync: Arc<GroupSync>,
    /// The links of this thread.
    pub(crate) links: Rc<Links>,
    pub(crate) log: Arc<dyn NodeStorage>,
    pub(crate) counters: Arc<Counters>,
    pub(crate) memory: Arc<MemoryWatch>,
}

/// A replica's request to the log. Reads of entries must wait for earlier writes.
enum QueuedLogRequest {
    Append(PersistToken, Vec<WalRecord>),
    Fetch { from: Slot, until: Slot, bytes: usize },
}

struct Replay {
    progress: ProgressLog,
    // The most entries that the replica has had left.
    entries: u64,
}

pub(crate) struct RoleDriver {
    me: Address,
    role: Box<dyn Role>,
    wiring: RoleWiring,
    effects: Effects,
    // Messages for roles of this node, in the order of their first message.
    local: Vec<RoleBatch>,
    replies: Vec<(Origin, Response)>,
    // Requests that the log has refused, and later ones that must not overtake them.
    backlog: VecDeque<QueuedLogRequest>,
    // Bytes of entries accepted since the last turn, which may not have reached the log yet.
    admitted: usize,
    // Whether this handler run has queued records in the log.
    has_appended: bool,
    wants_another_turn: bool,
    // Until a replica has replayed its log.
    replay: Option<Replay>,
    // When the role gets the wall-clock time again.
    clock_at: Time,
    quota: LogQuota,
}

impl RoleDriver {
    pub(crate) fn new(me: Address, role: Box<dyn Role>, wiring: RoleWiring) -> RoleDriver {
        RoleDriver {
            me,
            role,
            wiring,
            effects: Effects::new(me),
            local: Vec::new(),
            replies: Vec::new(),
            backlog: VecDeque::new(),
            admitted: 0,
            has_appended: false,
            wants_another_turn: false,
            replay: (me.role == RoleKind::Replica)
                .then(|| Replay { progress: ProgressLog::new(WHILE_STARTING), entries: 0 }),
            clock_at: Time(0),
            quota: LogQuota::default(),
        }
    }

    pub(crate) fn me(&self) -> Address {
        self.me
    }

    pub(crate) fn now(&self) -> Time {
        self.wiring.clock.now()
    }

    /// The state of the role when it stops.
    pub(crate) fn last_state(&self) -> drachma_actors::role::LastState {
        self.role.last_state()
    }

    // Begins a handler run, which `finish` ends.
    fn begin_run(&self) -> Time {
        self.wiring.sync.begin_run(self.me.role, &self.wiring.clock)
    }

    /// Passes a batch of inputs to the role.
    pub(crate) fn on_inputs(&mut self, inputs: Vec<Input>) {
        let now = self.begin_run();
        for input in inputs {
            if self.admits(&input) {
                self.step(now, input);
            } else {
                self.wiring.counters.log_full_dropped.increment();
            }
        }
    }

    /// Gives the role a turn, because no inputs are waiting.
    pub(crate) fn turn(&mut self) {
        let now = self.begin_run();
        self.step(now, Input::Turn);
        self.admitted = 0;
    }

    /// Passes a timer input to the role if its [`deadline`](RoleDriver::deadline) has come; returns whether it has.
    pub(crate) fn fire_timer(&mut self) -> bool {
        let now = self.begin_run();
        let due = self.role.deadline().is_some_and(|deadline| deadline <= now);
        if due {
            self.step(now, Input::Timer);
        }
        due
    }

    /// When to call [`fire_timer`](RoleDriver::fire_timer).
    pub(crate) fn deadline(&self) -> Option<Time> {
        let retry = (!self.backlog.is_empty()).then(|| self.now() + RETRY_AFTER);
        [self.role.deadline(), retry].into_iter().flatten().min()
    }

    /// Ends a handler run: sends the collected messages. Returns whether the role requests another turn.
    pub(crate) fn finish(&mut self) -> bool {
        self.offer_backlog();
        if std::mem::take(&mut self.has_appended) {
            self.wake_log();
        }
        // This comes first, so that other threads work while this one writes to its sockets.
        self.deliver_local();
        self.wiring.links.flush_soon();
        if !self.replies.is_empty() {
            self.wiring.registry.gateway().deliver(std::mem::take(&mut self.replies));
        }
        self.follow_replay();
        self.wiring.sync.end_run(self.me.role);
        std::mem::take(&mut self.wants_another_turn)
    }

    fn deliver_local(&mut self) {
        if self.local.is_empty() {
            return;
        }
        let _delivery = self.wiring.sync.lock_delivery();
        for RoleBatch { group, role, mut inputs } in self.local.drain(..) {
            if role == RoleKind::Placer && matches!(self.me.role, RoleKind::Placer | RoleKind::Mover) {
                // These roles only send calls to that address, and repeat those that are dropped.
                self.wiring.registry.gateway().divert_calls(group, &mut inputs, 0);
                continue;
            }
            // A replica and its leader also address roles that their group does not run.
            if let Err(inputs) = self.wiring.registry.deliver(group, role, inputs)
                && group != self.me.group
            {
                self.wiring.counters.peer_messages_misrouted.add(inputs.len() as u64);
            }
        }
    }

    // The other groups of this thread that are ready run first. Otherwise the log would begin a sync for the first
    // group alone, and the others would need a second one.
    fn wake_log(&self) {
        if !self.wiring.links.is_shared() || !self.wiring.registry.is_other_group_ready(self.me.group) {
            return self.wiring.log.wake();
        }
        let log = self.wiring.log.clone();
        actix_rt::spawn(async move {
            tokio::task::yield_now().await;
            log.wake();
        });
    }

    fn follow_replay(&mut self) {
        let Some(Replay { progress, entries }) = &mut self.replay else { return };
        let left = self.role.finish_start();
        *entries = left.max(*entries);
        if left == 0 {
            self.replay = None;
            // The replay has flushed history, too, and only the thread that has allocated memory can return it.
            memory::release_free();
            self.wiring.log.release_memory();
        } else if let Some(estimate) = progress.advance(fraction(*entries - left, *entries))
            // A replica that is quarantined, or waits for a peer, stands still and reports a problem instead.
            && estimate.left.is_some()
        {
            tracing::info!(group = %self.me.group, "replaying the log: {estimate}");
        }
    }

    // Whether the log has capacity for an input. Only refuses entries from other nodes: heartbeats, promises and
    // commits must pass even if the disk is slow.
    fn admits(&mut self, input: &Input) -> bool {
        let Input::Message { from, message: Message::Paxos(message) } = input else { return true };
        if self.me.role != RoleKind::Replica || from.node == self.me.node {
            return true;
        }
        let Some(bytes) = entry_bytes(message) else { return true };
        let needed = LOG_RESERVE.saturating_add(self.admitted).saturating_add(bytes);
        if !self.backlog.is_empty() || self.wiring.log.credit() < needed {
            return false;
        }
        self.admitted = self.admitted.saturating_add(bytes);
        true
    }

    fn step(&mut self, now: Time, input: Input) {
        // Roles read no clock and measure nothing, so they get the date, the disk space and the memory as inputs.
        if now >= self.clock_at && matches!(self.me.role, RoleKind::Replica | RoleKind::Leader) {
            // All roles have the same intervals, so that they can share a fresh measurement of the memory.
            let interval = now.0 / CLOCK_INTERVAL.0;
            self.clock_at = Time((interval + 1) * CLOCK_INTERVAL.0);
            if self.me.role == RoleKind::Replica {
                self.role.step(now, Input::Clock(self.wiring.clock.date()), &mut self.effects);
                self.role.step(now, Input::Space(self.wiring.log.free_space()), &mut self.effects);
            }
            self.role.step(now, Input::Memory(self.wiring.memory.state(interval)), &mut self.effects);
        }

        if !panics::run_catching(|| self.role.step(now, input, &mut self.effects)) {
            self.abort_after_panic();
        }

        while let Some(effect) = self.effects.pop() {
            self.execute(effect);
        }
    }

    /// Ends the process. If the role was applying an entry, notes its slot first; see [`panics`].
    fn abort_after_panic(&self) -> ! {
        let Address { node, group, role } = self.me;
        let detail = self.role.last_state().applying.map_or_else(String::new, |slot| {
            let next = match self.wiring.log.record_panic(group, slot) {
                Ok(false) => "Start the node again; a second panic there quarantines this replica".to_owned(),
                Ok(true) => {
                    "Start the node again: this replica is now quarantined, and the other groups will run".to_owned()
                }
                Err(error) => format!("Cannot quarantine this replica: {error}"),
            };
            format!(" while applying the entry at slot {slot}. {next}")
        });
        tracing::error!(%node, %group, "this node stops: the {} of {group} has failed{detail}", name(role));
        logging::flush();
        std::process::abort()
    }

    fn execute(&mut self, effect: Effect) {
        match effect {
            Effect::Send { to, message } if to.node == self.me.node => self.queue_local(to, message),
            Effect::Send { to, message } => self.wiring.links.send(self.me, to, &message),
            Effect::Persist { token, records } => self.persist(token, records),
            Effect::Fetch { from, until, bytes } => {
                self.backlog.push_back(QueuedLogRequest::Fetch { from, until, bytes });
                self.offer_backlog();
            }
            // These do not depend on the log's queue.
            Effect::Snapshot(snapshot) => self.wiring.log.snapshot(self.me.group, snapshot),
            Effect::ReadSnapshot { slot, offset } => self.wiring.log.read_snapshot(self.me.group, slot, offset),
            Effect::RunTask(task) => self.wiring.log.run_task(self.me.group, task),
            Effect::Reply { to, response } => self.replies.push((to, response)),
            Effect::Owners(owners) => self.wiring.registry.gateway().learn(MapDiscovery::Owners(owners)),
            Effect::Group(fact) => self.wiring.registry.gateway().learn(MapDiscovery::Group(fact)),
            Effect::Access(list) => self.wiring.registry.gateway().learn(MapDiscovery::Access(list)),
            Effect::AccountLocations(list) => {
                self.wiring.registry.gateway().learn(MapDiscovery::AccountLocations(list))
            }
            Effect::Continue => self.wants_another_turn = true,
            Effect::Trace(trace) => self.log_trace(&trace),
        }
    }

    // Collects messages for a role of this node, so that they are sent as one.
    fn queue_local(&mut self, to: Address, message: Message) {
        let input = Input::Message { from: self.me, message };
        match self.local.iter_mut().find(|batch| batch.group == to.group && batch.role == to.role) {
            Some(batch) => batch.inputs.push(input),
            None => self.local.push(RoleBatch { group: to.group, role: to.role, inputs: vec![input] }),
        }
    }

    fn persist(&mut self, token: PersistToken, records: Vec<WalRecord>) {
        assert_eq!(
            self.me.role,
            RoleKind::Replica,
            "only replicas persist records, because the log only confirms to them"
        );
        self.backlog.push_back(QueuedLogRequest::Append(token, records));
        self.offer_backlog();
        if !self.backlog.is_empty() {
            self.wiring.counters.log_full.increment();
        }
    }

    fn offer_backlog(&mut self) {
        while let Some(work) = self.backlog.front() {
            match work {
                // Cheap, because entries are reference-counted.
                QueuedLogRequest::Append(token, records) => {
                    if self.wiring.log.enqueue(self.me.group, *token, records.clone()).is_err() {
                        return;
                    }
                    self.has_appended = true;
                }
                QueuedLogRequest::Fetch { from, until, bytes } => {
                    self.wiring.log.fetch(self.me.group, *from, *until, *bytes)
                }
            }
            self.backlog.pop_front();
        }
    }

    fn log_trace(&mut self, trace: &Trace) {
        let Address { node, group, role } = self.me;
        let role = name(role);
        if let Trace::Event { event, detail, notable: true } = trace
            && let Some(omitted) = self.quota.admit(*event, self.now())
        {
            let name = event.name();
            let omitted = (omitted > 0).then_some(omitted);
            return match warning(*event) {
                Some(text) => tracing::warn!(%node, %group, role, event = name, omitted, "{text}: {detail}"),
                None => {
                    tracing::info!(%node, %group, role, event = name, omitted, "{}{detail}", message_prefix(*event))
                }
            };
        }
        match trace {
            Trace::Event { event, detail, .. } => {
                tracing::debug!(%node, %group, role, event = event.name(), "{detail}")
            }
            Trace::Timer(timer) => tracing::debug!(%node, %group, role, timer = timer.name()),
        }
    }
}

// The words that make a sentence of an event's detail, such as `with 2.r1`.
fn message_prefix(event: Event) -> &'static str {
    match event {
        Event::Campaign => "starting an election ",
        Event::Lead => "won the election ",
        Event::Serve => "serving as the leader ",
        Event::Deposed => "deposed: ",
        _ => "",
    }
}

// An explanation of the event, if it does not occur in a healthy cluster.
fn warning(event: Event) -> Option<&'static str> {
    Some(match event {
        Event::ClaimDismissed => "an operator has dismissed a claim of lost writes",
        Event::CommittedWithoutRecord => "another group has committed a transaction that this one never prepared",
        Event::Diverged => "the replicas' states have diverged, so the group stops writing",
        Event::HistoryDamaged => "a file of the history is damaged",
        Event::RowsLost => "no replica has a good copy of some rows",
        Event::IgnoreMalformed => "ignored an invalid message from another node",
        Event::IgnoreSnapshot => "discarded a damaged snapshot from another node",
        Event::NoBallotLeft => "cannot start an election",
        Event::NotAdmitted => "could not admit a replaced disk",
        Event::OldDisk => "a node runs on an old copy of its data directory",
        Event::Restore => "rebuilding the state from other replicas",
        Event::StepDown => "gave up the leadership",
        _ => return None,
    })
}

// The number of bytes that a replica will persist because of this message, if it contains entries and may be dropped.
fn entry_bytes(message: &PaxosMessage) -> Option<usize> {
    let entries = match message {
        PaxosMessage::Accept(accept) => std::slice::from_ref(&accept.entry),
        // Dropping a later part would waste all earlier ones. The whole is limited by the leader's window.
        PaxosMessage::Synchronise(synchronise) if synchronise.start > synchronise.from => return None,
        PaxosMessage::Synchronise(synchronise) => &synchronise.entries,
        PaxosMessage::ChosenEntries(chosen) => &chosen.entries,
        _ => return None,
    };
    Some(entries.iter().map(bytes::Bytes::len).sum())
}

#[cfg(test)]
mod tests;
