//! Chooses which connection to evict at the connection limit.
//!
//! There are three kinds of slots: a few for connections without a Hello, some for each other node of the cluster, and
//! those for clients. A connection never takes a slot of another kind. So clients cannot keep out nodes, and silent
//! connections can keep out neither.
//!
//! When all slots of a kind are taken, a new connection replaces the one that has been quiet for longest. A client is
//! only replaced if it is idle. If none is, the [`ConnectionOwner`] with the most slots loses one to an owner that has
//! at least two fewer. Otherwise the new client is refused.

use std::cell::{Cell, OnceCell, RefCell};
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::rc::Rc;
use std::sync::Arc;

use drachma_config::NodeLimits;
use drachma_protocol::ids::NodeId;
use drachma_protocol::message::hello::{ConnectionRefusal, Goodbye};
use drachma_protocol::model::Grant;
use drachma_protocol::share::eviction_victim;
use drachma_protocol::time::{Span, Time};
use drachma_protocol::wire::frame::{self, FrameKind, LIMIT_HELLO};
use drachma_tls::{TokenHash, VerifiedIdentity};
use tokio::task::AbortHandle;

use super::hello::{AdmittedCaller, goodbye};
use super::owner::{ConnectionOwner, OwnerUsage, network};
use super::writer::Outbox;
use crate::map_view::{self, MapView};
use crate::process::counters::Counters;
use crate::security::OpenUse;

/// Time after which a request without a response is abandoned, so that it does not occupy its memory, and its
/// connection the slot, forever. Longer than any client waits.
pub(crate) const ABANDON_AFTER: Span = Span::from_millis(600_000);

pub(crate) struct ConnectionSlot {
    /// Counted from 1, and never reused.
    pub(crate) connection: u64,
    /// Its outgoing data.
    pub(crate) outbox: Rc<Outbox>,
    /// Where it comes from.
    pub(crate) address: IpAddr,
    /// The caller's certificate; `None` without TLS.
    pub(crate) certificate: Option<VerifiedIdentity>,
    /// Marks a user's certificate as in use, from its Hello on.
    pub(super) certificate_use: Cell<Option<OpenUse>>,
    /// The token in its Hello, if a node's HTTP API calls for a user.
    pub(crate) token: Cell<Option<TokenHash>>,
    /// The caller's current rights, from its Hello on. Their user never changes after that.
    pub(crate) grant: RefCell<Grant>,
    /// Whether the connection is a tunnel. This node must then not insert frames of its own.
    pub(crate) is_tunnel: Cell<bool>,
    /// Whether a request was unanswered at the last activity.
    pub(super) has_pending: Cell<bool>,
    task: OnceCell<AbortHandle>,
    // The type of the connection; `None` before its Hello.
    caller: Cell<Option<AdmittedCaller>>,
    // The time of the last activity.
    active: Cell<Time>,
    // Its key in the list that is sorted by last use.
    indexed_at: Cell<Time>,
}

impl ConnectionSlot {
    /// A slot for a new connection from `address`, without a Hello.
    pub(crate) fn new(connection: u64, address: IpAddr, outbox: Outbox, now: Time) -> ConnectionSlot {
        ConnectionSlot {
            connection,
            outbox: Rc::new(outbox),
            address,
            certificate: None,
            certificate_use: Cell::new(None),
            token: Cell::new(None),
            grant: RefCell::new(Grant::UNRESTRICTED),
            is_tunnel: Cell::new(false),
            task: OnceCell::new(),
            caller: Cell::new(None),
            active: Cell::new(now),
            has_pending: Cell::new(false),
            indexed_at: Cell::new(now),
        }
    }

    /// The same slot for a caller with this certificate.
    pub(crate) fn with_certificate(self, certificate: Option<VerifiedIdentity>) -> ConnectionSlot {
        ConnectionSlot { certificate, ..self }
    }

    /// The caller for the audit log: its certificate, with the user and id of its token as name and serial number, if
    /// it has one.
    pub(crate) fn audit_identity(&self) -> Option<VerifiedIdentity> {
        let mut certificate = self.certificate.clone()?;
        if let Some((token, user)) = self.token.get().zip(self.grant.borrow().user()) {
            certificate.names = vec![user.to_string()];
            certificate.serial = format!("token {}", token.id());
        }
        Some(certificate)
    }

    fn owner(&self) -> ConnectionOwner {
        self.grant
            .borrow()
            .user()
            .cloned()
            .map_or(ConnectionOwner::Address(network(self.address)), ConnectionOwner::User)
    }

    /// Sets the task that serves the connection, which is aborted when the connection is replaced.
    pub(crate) fn set_task(&self, task: AbortHandle) {
        // Called once, when the task is spawned.
        let _ = self.task.set(task);
    }

    /// Records activity, which protects the connection from eviction.
    pub(crate) fn touch(&self, now: Time) {
        self.active.set(now);
    }

    /// When the connection was last in use. This is now if it has an unanswered request or unsent data.
    fn in_use_until(&self, now: Time) -> Time {
        let last = self.active.get();
        let waits = self.has_pending.get() && now.since(last) < ABANDON_AFTER;
        if waits || self.outbox.waiting() > 0 { now } else { last }
    }

    /// Closes the connection at once, without waiting until its final message is read, because the new connection needs
    /// the file descriptor.
    fn evict(&self, why: &str) {
        tracing::debug!(
            connection = self.connection,
            address = %self.address,
            why,
            "closing a connection to make room"
        );
        self.disconnect(&goodbye(ConnectionRefusal::Overloaded, why));
    }

    /// Sends a final message, and reads nothing more from the connection.
    pub(crate) fn disconnect(&self, reason: &Goodbye) {
        if !self.is_tunnel.get() {
            self.outbox.append(LIMIT_HELLO, |out| frame::encode(out, frame::NEWEST, FrameKind::Goodbye, 0, reason));
            self.outbox.flush();
        }
        if let Some(task) = self.task.get() {
            task.abort();
        }
    }
}

/// Slots, sorted by the last use of their connections. Only updated when a slot is needed, so that requests do not
/// pay for it.
#[derive(Default)]
struct LruSlots(BTreeMap<(Time, u64), Rc<ConnectionSlot>>);

impl LruSlots {
    fn insert(&mut self, slot: Rc<ConnectionSlot>, used: Time) {
        slot.indexed_at.set(used);
        self.0.insert((used, slot.connection), slot);
    }

    fn remove(&mut self, slot: &ConnectionSlot) -> bool {
        self.0.remove(&(slot.indexed_at.get(), slot.connection)).is_some()
    }

    /// The connection that has been idle for longest, if its last use was no later than `latest`. Outdated keys are
    /// corrected on the way.
    fn least_recently_used(&mut self, latest: Time, now: Time) -> Option<Rc<ConnectionSlot>> {
        loop {
            let first = self.0.first_entry().filter(|first| first.get().indexed_at.get() <= latest)?;
            let used = first.get().in_use_until(now);
            if used == first.get().indexed_at.get() {
                return Some(first.get().clone());
            }
            let slot = first.remove();
            self.insert(slot, used);
        }
    }
}

pub(crate) struct ConnectionSlots {
    limits: NodeLimits,
    // Determines the maximum for each other node.
    view: MapView,
    counters: Arc<Counters>,
    taken: RefCell<Occupancy>,
}

#[derive(Default)]
struct Occupancy {
    before_hello: LruSlots,
    peers: BTreeMap<NodeId, LruSlots>,
    clients: LruSlots,
    owners: BTreeMap<ConnectionOwner, OwnerShare>,
}

#[derive(Default)]
struct OwnerShare {
    slots: usize,
    usage: Rc<OwnerUsage>,
}

impl ConnectionSlots {
    pub(crate) fn new(limits: NodeLimits, view: MapView, counters: Arc<Counters>) -> ConnectionSlots {
        ConnectionSlots { limits, view, counters, taken: RefCell::default() }
    }

    /// Adds a new connection. If too many have not sent a Hello, it replaces the oldest of them.
    pub(crate) fn add(&self, slot: Rc<ConnectionSlot>, now: Time) {
        let mut taken = self.taken.borrow_mut();
        if taken.before_hello.0.len() >= self.limits.before_hello
            && let Some(oldest) = taken.before_hello.least_recently_used(now, now)
        {
            taken.remove(&oldest);
            oldest.evict("timed out waiting for Hello, while other connections are waiting");
            self.counters.others_gave_way.increment();
        }
        taken.before_hello.insert(slot, now);
    }

    /// Gives a connection with a valid Hello its permanent slot.
    ///
    /// # Errors
    /// The Goodbye, if there is none.
    pub(crate) fn admit(&self, slot: &Rc<ConnectionSlot>, caller: AdmittedCaller, now: Time) -> Result<(), Goodbye> {
        let mut taken = self.taken.borrow_mut();
        match caller {
            AdmittedCaller::Peer(node) => {
                let list = taken.peers.entry(node).or_default();
                if list.0.len() >= map_view::slots_of(&self.view.map(), node)
                    && let Some(old) = list.least_recently_used(now, now)
                {
                    taken.remove(&old);
                    old.evict("replaced by a newer connection of the same node");
                    self.counters.others_gave_way.increment();
                }
            }
            AdmittedCaller::Client if taken.clients.0.len() < self.limits.clients => {}
            AdmittedCaller::Client => {
                let idle = taken.clients.least_recently_used(now - self.limits.idle, now);
                let Some(victim) = idle.or_else(|| taken.victim_for(&slot.owner())) else {
                    self.counters.connections_refused.increment();
                    return Err(goodbye(ConnectionRefusal::Overloaded, "too many clients, none of them idle"));
                };
                taken.remove(&victim);
                victim.evict("disconnected while idle, to make room for another client: reconnect when needed");
                self.counters.clients_gave_way.increment();
            }
        }
        taken.remove(slot);
        slot.caller.set(Some(caller));
        slot.touch(now);
        taken.insert(slot.clone(), caller, now);
        Ok(())
    }

    /// Closes all connections of a node. Returns whether it had any.
    pub(crate) fn disconnect_peer(&self, node: NodeId, reason: &Goodbye) -> bool {
        let list = self.taken.borrow_mut().peers.remove(&node).unwrap_or_default();
        for slot in list.0.values() {
            slot.disconnect(reason);
        }
        !list.0.is_empty()
    }

    /// What the owner of an admitted client has in use.
    pub(crate) fn usage(&self, slot: &ConnectionSlot) -> Rc<OwnerUsage> {
        self.taken.borrow().owners.get(&slot.owner()).map(|share| share.usage.clone()).unwrap_or_default()
    }

    /// All connections whose Hello was accepted.
    pub(crate) fn admitted(&self) -> Vec<(Rc<ConnectionSlot>, AdmittedCaller)> {
        let taken = self.taken.borrow();
        let slots = taken.peers.values().chain([&taken.clients]).flat_map(|row| row.0.values());
        slots.filter_map(|slot| Some((slot.clone(), slot.caller.get()?))).collect()
    }

    /// Removes a connection that has ended.
    pub(crate) fn remove(&self, slot: &ConnectionSlot) {
        self.taken.borrow_mut().remove(slot);
    }
}

impl Occupancy {
    fn insert(&mut self, slot: Rc<ConnectionSlot>, caller: AdmittedCaller, now: Time) {
        match caller {
            AdmittedCaller::Peer(node) => self.peers.entry(node).or_default().insert(slot, now),
            AdmittedCaller::Client => {
                self.owners.entry(slot.owner()).or_default().slots += 1;
                self.clients.insert(slot, now);
            }
        }
    }

    /// Frees a slot, unless its connection was replaced before.
    fn remove(&mut self, slot: &ConnectionSlot) {
        match slot.caller.get() {
            None => {
                self.before_hello.remove(slot);
            }
            Some(AdmittedCaller::Peer(node)) => {
                if let Some(slots) = self.peers.get_mut(&node) {
                    slots.remove(slot);
                }
            }
            Some(AdmittedCaller::Client) => {
                if self.clients.remove(slot)
                    && let Some(share) = self.owners.get_mut(&slot.owner())
                {
                    share.slots -= 1;
                    // A user's requests may outlive its connections. Unlike addresses, users are few.
                    if share.slots == 0 && matches!(slot.owner(), ConnectionOwner::Address(_)) {
                        self.owners.remove(&slot.owner());
                    }
                }
            }
        }
    }

    /// The least recently used connection of the owner that must give up a slot to `newcomer`, if any must.
    fn victim_for(&self, newcomer: &ConnectionOwner) -> Option<Rc<ConnectionSlot>> {
        let own = self.owners.get(newcomer).map_or(0, |share| share.slots);
        let largest = eviction_victim(self.owners.iter().map(|(owner, share)| (owner, share.slots)), own)?;
        self.clients.0.values().find(|slot| slot.owner() == *largest).cloned()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: u64 = 1_000_000;

    fn new_slots(clients: usize) -> ConnectionSlots {
        let limits = NodeLimits { clients, before_hello: 2, idle: Span(SECOND), ..NodeLimits::default() };
        ConnectionSlots::new(limits, MapView::new(Default::default(), &[]).0, Arc::default())
    }

    fn arrive(slots: &ConnectionSlots, connection: u64, address: [u8; 4], now: u64) -> Rc<ConnectionSlot> {
        let slot = Rc::new(ConnectionSlot::new(connection, address.into(), Outbox::new(0), Time(now)));
        slots.add(slot.clone(), Time(now));
        slot
    }

    /// Connects at a time that is also the connection's number. Returns the slot if it was accepted.
    fn enter(
        slots: &ConnectionSlots,
        caller: AdmittedCaller,
        address: [u8; 4],
        now: u64,
    ) -> Option<Rc<ConnectionSlot>> {
        let slot = arrive(slots, now, address, now);
        let admitted = slots.admit(&slot, caller, Time(now)).is_ok();
        if !admitted {
            slots.remove(&slot);
        }
        admitted.then_some(slot)
    }

    fn clients(slots: &ConnectionSlots) -> Vec<u64> {
        let mut clients: Vec<u64> = slots.taken.borrow().clients.0.values().map(|slot| slot.connection).collect();
        clients.sort_unstable();
        clients
    }

    const HERE: [u8; 4] = [10, 0, 0, 1];
    const THERE: [u8; 4] = [10, 0, 0, 2];

    #[test]
    fn the_quietest_client_gives_way_if_it_is_idle() {
        let slots = new_slots(3);
        let [first, second, third] = [1, 2, 3].map(|now| enter(&slots, AdmittedCaller::Client, HERE, now).unwrap());
        assert!(enter(&slots, AdmittedCaller::Client, HERE, 4).is_none(), "none is idle yet");
        first.touch(Time(SECOND));
        first.has_pending.set(true);
        second.touch(Time(SECOND + 1));
        third.touch(Time(SECOND + 2));
        assert!(enter(&slots, AdmittedCaller::Client, HERE, 2 * SECOND).is_none(), "slightly too early");
        assert!(enter(&slots, AdmittedCaller::Client, HERE, 2 * SECOND + 1).is_some());
        assert_eq!(clients(&slots), [1, 3, 2 * SECOND + 1], "the first one has an unanswered request");
        slots.remove(&second);
        assert_eq!(clients(&slots).len(), 3, "a replaced connection is removed only once");
        // The response to the first one's request was lost.
        let late = SECOND + ABANDON_AFTER.0;
        third.touch(Time(late));
        assert!(enter(&slots, AdmittedCaller::Client, HERE, late).is_some());
        assert!(enter(&slots, AdmittedCaller::Client, HERE, late + 1).is_some());
        assert_eq!(clients(&slots), [3, late, late + 1]);
    }

    #[test]
    fn the_owner_with_the_most_slots_gives_way_to_others_only() {
        let slots = new_slots(4);
        enter(&slots, AdmittedCaller::Client, THERE, 1).unwrap();
        for now in 2..5 {
            drop(enter(&slots, AdmittedCaller::Client, HERE, now).unwrap());
        }
        assert!(enter(&slots, AdmittedCaller::Client, HERE, 5).is_none());
        assert!(enter(&slots, AdmittedCaller::Client, THERE, 6).is_some());
        assert_eq!(clients(&slots), [1, 3, 4, 6]);
        assert!(enter(&slots, AdmittedCaller::Client, THERE, 7).is_none(), "half of the slots is allowed");
        assert!(
            enter(&slots, AdmittedCaller::Client, [10, 0, 0, 3], 8).is_some(),
            "two owners cannot keep out a third"
        );
    }

    #[test]
    fn a_user_is_one_owner_from_any_address() {
        let slots = new_slots(4);
        let enter = |user: &str, host: u8, now| {
            let slot = arrive(&slots, now, [10, 0, 0, host], now);
            slot.grant.replace(Grant::new(user.parse().unwrap(), &[], None, None).unwrap());
            slots.admit(&slot, AdmittedCaller::Client, Time(now)).ok().map(|()| slots.usage(&slot))
        };
        let crowd = [1, 2, 3, 4].map(|host| enter("greedy", host, host.into()).unwrap());
        assert!(Rc::ptr_eq(&crowd[0], &crowd[3]) && enter("greedy", 5, 5).is_none());
        assert!(!Rc::ptr_eq(&crowd[0], &enter("other", 1, 6).unwrap()));
        assert_eq!(clients(&slots), [2, 3, 4, 6]);
    }

    #[test]
    fn a_node_has_slots_of_its_own_and_keeps_the_connections_that_it_uses() {
        let slots = new_slots(1);
        let peer = AdmittedCaller::Peer(NodeId(2));
        let used = enter(&slots, peer, HERE, 1).unwrap();
        enter(&slots, AdmittedCaller::Peer(NodeId(3)), HERE, 2).unwrap();
        for now in 3..10 {
            used.touch(Time(now));
            enter(&slots, peer, HERE, now).unwrap();
        }
        let connections_of = |node| {
            let taken = slots.taken.borrow();
            taken.peers[&NodeId(node)].0.values().map(|slot| slot.connection).collect::<Vec<u64>>()
        };
        assert_eq!((connections_of(2), connections_of(3)), (vec![1, 9], vec![2]));
    }

    #[test]
    fn the_oldest_connection_before_hello_gives_way() {
        let slots = new_slots(1);
        let first = arrive(&slots, 1, HERE, 1);
        for now in 2..5 {
            drop(arrive(&slots, now, THERE, now));
        }
        let waiting: Vec<u64> = slots.taken.borrow().before_hello.0.values().map(|slot| slot.connection).collect();
        assert_eq!(waiting, [3, 4]);
        assert!(first.outbox.waiting() > 0, "the refusal has a reason");
    }

    #[test]
    fn an_ipv6_subnet_counts_as_one_address() {
        let same = |a: &str, b: &str| network(a.parse().unwrap()) == network(b.parse().unwrap());
        assert!(same("2001:db8::1", "2001:db8::ffff:1") && !same("2001:db8::1", "2001:db8:0:1::1"));
        assert!(same("::ffff:10.0.0.1", "10.0.0.1") && !same("10.0.0.1", "10.0.0.2"));
    }
}
