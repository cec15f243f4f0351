//! Mailboxes, through which all messages on this node reach a role.
//!
//! Actix mailboxes are unbounded and have no metrics, so each is wrapped with a [`MailboxGauge`]. It counts the waiting
//! messages, their size in bytes if they came from outside, and the handled messages. Messages from outside are only
//! delivered after checking [`Mailbox::is_full`]. A message is a batch: all inputs from one read of a socket, or from
//! one handler run of another actor.
//!
//! The [`MailboxRegistry`] has all mailboxes of the node. Groups come and go, so it has a lock, which is taken once
//! per batch and only written when a group starts or stops.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, PoisonError, RwLock, RwLockReadGuard};

use drachma_actors::role::{Backlog, Input};
use drachma_protocol::ids::{GroupId, NodeId, Origin, Slot};
use drachma_protocol::message::address::RoleKind;
use drachma_protocol::message::client::Response;
use drachma_protocol::message::operator::ActorStatus;
use drachma_protocol::message::placer::InternalCall;
use drachma_protocol::placement::access::AccessList;
use drachma_protocol::placement::account_locations::MovedAccountList;
use drachma_protocol::placement::cluster::GroupFact;
use drachma_protocol::placement::map::Ownership;
use drachma_protocol::time::Span;

use actix::{Actor, Addr, Context, Handler, Message, Recipient};
use tokio::runtime::Handle;

/// A batch of inputs for a role.
pub(crate) struct Inbound {
    /// The inputs, in order.
    pub(crate) inputs: Vec<Input>,
    /// The size of their frames in bytes.
    pub(crate) bytes: usize,
}

impl Message for Inbound {
    type Result = ();
}

/// The inputs that a sender collects for one role of this node, to deliver them as one message.
pub(crate) struct RoleBatch {
    pub(crate) group: GroupId,
    pub(crate) role: RoleKind,
    pub(crate) inputs: Vec<Input>,
}

/// Sent by an actor to itself. When it arrives, all earlier messages are handled, and the turn ends.
pub(crate) struct EndOfTurn;

impl Message for EndOfTurn {
    type Result = ();
}

/// Stops an actor. The response arrives when it will do nothing more, and has the last state of a role.
pub(crate) struct Halt;

impl Message for Halt {
    type Result = Option<drachma_actors::role::LastState>;
}

/// The responses of one handler run, for the gateway.
pub(crate) struct Replies(pub(crate) Vec<(Origin, Response)>);

impl Message for Replies {
    type Result = ();
}

/// Calls of placers and closers, for the gateway.
pub(crate) struct InternalCalls {
    pub(crate) group: GroupId,
    /// Each with the node that has sent it.
    pub(crate) calls: Vec<(NodeId, InternalCall)>,
    /// The size of their frames in bytes.
    pub(crate) bytes: usize,
}

impl Message for InternalCalls {
    type Result = ();
}

/// A fact for the node's maps, from a role or from the cluster map sync.
pub(crate) enum MapDiscovery {
    /// The owners of shards that have moved.
    Owners(Vec<Ownership>),
    /// The members of its group.
    Group(GroupFact),
    /// The moved accounts that a shard hosts.
    AccountLocations(MovedAccountList),
    /// The access list in the placement group's log.
    Access(Arc<AccessList>),
}

impl Message for MapDiscovery {
    type Result = ();
}

/// Counts the messages that wait in a mailbox, and those that were handled.
#[derive(Debug)]
pub(crate) struct MailboxGauge {
    /// The bytes from outside beyond which messages from peers are dropped.
    limit: u64,
    depth: AtomicU64,
    bytes: AtomicU64,
    handled: AtomicU64,
}

#[cfg(test)]
impl Default for MailboxGauge {
    fn default() -> MailboxGauge {
        MailboxGauge::new(drachma_config::NodeLimits::default().mailbox_bytes)
    }
}

impl MailboxGauge {
    /// The gauge of an empty mailbox that takes `limit` bytes from outside.
    pub(crate) fn new(limit: usize) -> MailboxGauge {
        MailboxGauge { limit: limit as u64, depth: 0.into(), bytes: 0.into(), handled: 0.into() }
    }

    /// Counts a message that was sent.
    pub(crate) fn sent(&self, bytes: usize) {
        self.depth.fetch_add(1, Ordering::Relaxed);
        self.bytes.fetch_add(bytes as u64, Ordering::Relaxed);
    }

    /// Counts a message that is being handled.
    pub(crate) fn handled(&self, bytes: usize) {
        self.depth.fetch_sub(1, Ordering::Relaxed);
        self.bytes.fetch_sub(bytes as u64, Ordering::Relaxed);
        self.handled.fetch_add(1, Ordering::Relaxed);
    }

    pub(crate) fn status(&self, group: GroupId, role: &str) -> ActorStatus {
        ActorStatus {
            group,
            role: role.to_owned(),
            depth: self.depth.load(Ordering::Relaxed),
            handled: self.handled.load(Ordering::Relaxed),
        }
    }
}

/// The mailbox of a role of this node, usable from any thread.
#[derive(Clone)]
pub(crate) struct Mailbox {
    recipient: Recipient<Inbound>,
    gauge: Arc<MailboxGauge>,
    /// The event loop of the role's thread.
    thread: Handle,
}

impl Mailbox {
    /// A mailbox for an actor of the current thread that reports handled messages to `gauge`.
    pub(crate) fn new(recipient: Recipient<Inbound>, gauge: Arc<MailboxGauge>) -> Mailbox {
        Mailbox { recipient, gauge, thread: Handle::current() }
    }

    /// Delivers a batch, `bytes` of which came from outside.
    pub(crate) fn deliver(&self, inputs: Vec<Input>, bytes: usize) {
        self.gauge.sent(bytes);
        self.recipient.do_send(Inbound { inputs, bytes });
    }

    /// Whether a peer's message must be dropped.
    pub(crate) fn is_full(&self) -> bool {
        self.gauge.bytes.load(Ordering::Relaxed) > self.gauge.limit
    }
}

/// The mailboxes of one group, in the order of [`RoleKind::ALL`]; `None` for a role that it does not run.
pub(crate) type GroupMailboxes = [Option<Mailbox>; RoleKind::ALL.len()];

/// The mailbox of the gateway, usable from any thread.
#[derive(Clone)]
pub(crate) struct GatewayMailbox {
    recipient: Recipient<Replies>,
    learned: Recipient<MapDiscovery>,
    calls: Recipient<InternalCalls>,
    pub(crate) gauge: Arc<MailboxGauge>,
}

impl GatewayMailbox {
    /// A mailbox for an actor that reports handled messages to `gauge`.
    pub(crate) fn new<A>(address: Addr<A>, gauge: Arc<MailboxGauge>) -> GatewayMailbox
    where
        A: Actor<Context = Context<A>> + Handler<Replies> + Handler<MapDiscovery> + Handler<InternalCalls>,
    {
        let learned = address.clone().recipient();
        let calls = address.clone().recipient();
        GatewayMailbox { recipient: address.recipient(), learned, calls, gauge }
    }

    /// Delivers the calls among the inputs for a placer's address, and leaves the other inputs. Returns false if they
    /// were dropped instead, because too many are waiting. `bytes` of the inputs came from outside.
    pub(crate) fn divert_calls(&self, group: GroupId, inputs: &mut Vec<Input>, bytes: usize) -> bool {
        use drachma_actors::role::Message::Txn;
        use drachma_protocol::message::TxnMessage;
        let mut calls = Vec::new();
        for input in std::mem::take(inputs) {
            match input {
                Input::Message { from, message: Txn(TxnMessage::Call(call)) } => calls.push((from.node, *call)),
                other => inputs.push(other),
            }
        }
        let has_space = self.gauge.bytes.load(Ordering::Relaxed) <= self.gauge.limit;
        if has_space && !calls.is_empty() {
            self.gauge.sent(bytes);
            self.calls.do_send(InternalCalls { group, calls, bytes });
        }
        has_space
    }

    /// Delivers a fact for the cluster map.
    pub(crate) fn learn(&self, learned: MapDiscovery) {
        self.learned.do_send(learned);
    }

    pub(crate) fn deliver(&self, replies: Vec<(Origin, Response)>) {
        self.gauge.sent(0);
        self.recipient.do_send(Replies(replies));
    }
}

struct Entries {
    groups: RwLock<BTreeMap<GroupId, GroupMailboxes>>,
    gateway: GatewayMailbox,
}

/// All mailboxes of the node.
#[derive(Clone)]
pub(crate) struct MailboxRegistry(Arc<Entries>);

impl MailboxRegistry {
    pub(crate) fn new(gateway: GatewayMailbox) -> MailboxRegistry {
        MailboxRegistry(Arc::new(Entries { groups: RwLock::default(), gateway }))
    }

    pub(crate) fn insert(&self, group: GroupId, mailboxes: GroupMailboxes) {
        self.0.groups.write().unwrap_or_else(PoisonError::into_inner).insert(group, mailboxes);
    }

    /// Removes a group. Afterwards no thread delivers anything to it.
    pub(crate) fn remove(&self, group: GroupId) {
        self.0.groups.write().unwrap_or_else(PoisonError::into_inner).remove(&group);
    }

    fn read(&self) -> RwLockReadGuard<'_, BTreeMap<GroupId, GroupMailboxes>> {
        self.0.groups.read().unwrap_or_else(PoisonError::into_inner)
    }

    /// Calls `work` with the mailbox of a role, or with `None` if this node does not run it.
    pub(crate) fn with<T>(&self, group: GroupId, role: RoleKind, work: impl FnOnce(Option<&Mailbox>) -> T) -> T {
        work(self.read().get(&group).and_then(|mailboxes| mailboxes[role as usize].as_ref()))
    }

    /// Delivers a batch from within the node.
    ///
    /// # Errors
    /// The batch, if this node does not run the role.
    pub(crate) fn deliver(&self, group: GroupId, role: RoleKind, inputs: Vec<Input>) -> Result<(), Vec<Input>> {
        self.with(group, role, |mailbox| match mailbox {
            Some(mailbox) => {
                mailbox.deliver(inputs, 0);
                Ok(())
            }
            None => Err(inputs),
        })
    }

    /// Delivers a batch to each of these roles of a group, if this node runs them.
    pub(crate) fn deliver_to_each(&self, group: GroupId, roles: &[RoleKind], inputs: &[Input]) {
        for role in roles {
            // The group may have stopped.
            let _ = self.deliver(group, *role, inputs.to_vec());
        }
    }

    /// Begins or ends the quarantine of a group's replica; see [`Input::Quarantine`].
    pub(crate) fn quarantine(&self, group: GroupId, slot: Option<Slot>) {
        self.deliver_to_each(group, &[RoleKind::Replica, RoleKind::Leader], &[Input::Quarantine(slot)]);
    }

    /// Reports a backlog to all groups, because even those with connections of their own share the network path.
    pub(crate) fn report_backlog(&self, backlog: Backlog) {
        for mailboxes in self.read().values() {
            for role in [RoleKind::Replica, RoleKind::Leader] {
                // Reports must not pile up for a role that hangs.
                if let Some(mailbox) = mailboxes[role as usize].as_ref().filter(|mailbox| !mailbox.is_full()) {
                    mailbox.deliver(vec![Input::Backlog(backlog)], size_of::<Input>());
                }
            }
        }
    }

    pub(crate) fn has(&self, group: GroupId) -> bool {
        self.read().contains_key(&group)
    }

    /// Whether this node runs a role of a group.
    pub(crate) fn has_role(&self, group: GroupId, role: RoleKind) -> bool {
        self.with(group, role, |mailbox| mailbox.is_some())
    }

    /// Whether inputs wait for the leader or the replica of another group, which may then append to the log.
    pub(crate) fn is_other_group_ready(&self, own: GroupId) -> bool {
        for (_, mailboxes) in self.read().iter().filter(|(group, _)| **group != own) {
            for role in [RoleKind::Leader, RoleKind::Replica] {
                if let Some(mailbox) = &mailboxes[role as usize]
                    && mailbox.gauge.depth.load(Ordering::Relaxed) > 0
                {
                    return true;
                }
            }
        }
        false
    }

    pub(crate) fn groups(&self) -> Vec<GroupId> {
        self.read().keys().copied().collect()
    }

    /// For each group, the total busy time of each role's thread, as the runtime counts it.
    pub(crate) fn busy_times(&self) -> BTreeMap<GroupId, Vec<Span>> {
        let busy_time =
            |mailbox: &Mailbox| Span(mailbox.thread.metrics().worker_total_busy_duration(0).as_micros() as u64);
        let of_group =
            |(group, all): (&GroupId, &GroupMailboxes)| (*group, all.iter().flatten().map(busy_time).collect());
        self.read().iter().map(of_group).collect()
    }

    pub(crate) fn gateway(&self) -> &GatewayMailbox {
        &self.0.gateway
    }

    /// The status of all role actors and of the gateway.
    pub(crate) fn status(&self) -> Vec<ActorStatus> {
        let groups = self.read();
        let roles = groups.iter().flat_map(|(group, mailboxes)| {
            let roles = RoleKind::ALL.iter().zip(mailboxes);
            roles.filter_map(|(role, mailbox)| Some(mailbox.as_ref()?.gauge.status(*group, name(*role))))
        });
        roles.chain([self.0.gateway.gauge.status(GroupId::NONE, "gateway")]).collect()
    }
}

pub(crate) fn name(role: RoleKind) -> &'static str {
    match role {
        RoleKind::Replica => "replica",
        RoleKind::Leader => "leader",
        RoleKind::Coordinator => "coordinator",
        RoleKind::Participant => "participant",
        RoleKind::Mover => "mover",
        RoleKind::Placer => "placer",
    }
}
