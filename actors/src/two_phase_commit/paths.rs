//! Routes messages between groups around broken links.
//!
//! Two leaders may be unable to reach each other, in one direction or both, while each group is healthy and so has no
//! reason to elect another leader. Their messages then take a *relay*: a third node that votes in one of the two
//! groups. Only these may relay, because they could speak for the sending group anyway, or corrupt the receiving one.
//!
//! A role doubts the path to a node if the connection is down, if the node has not responded for a while, or if the
//! node's own messages arrive through a relay. It then pings the node: on the present path first, and if that stays
//! unanswered, through every relay. The response returns the way its ping came, so it proves both directions, and the
//! first one selects the path. While a relay is in use, pings also take the direct link, and a response to one of these
//! ends the detour.
//!
//! A response also measures the round trip, which prolongs the waits of two-phase commit. A node that is distant enough
//! for that to matter always gets pings, because its responses are late.
//!
//! Pings only accompany other messages, so there is no timer, and an idle role sends nothing. Safety does not depend on
//! any of this: a change of the path loses or reorders messages, as the network may.

use std::collections::{BTreeMap, BTreeSet};

use drachma_protocol::delay::DelayEstimate;
use drachma_protocol::ids::{GroupId, NodeId};
use drachma_protocol::message::TxnMessage;
use drachma_protocol::message::address::Address;
use drachma_protocol::message::txn::{Ping, Relay};
use drachma_protocol::planted::planted;
use drachma_protocol::time::{Span, Time};

use super::role::Context;
use crate::role::Event;

/// A relay is given up after this many rounds of pings without a response.
const MAX_MISSED_ROUNDS: u32 = 3;
/// How often the interval between such rounds doubles.
const DOUBLINGS: u32 = 4;
/// A shorter round trip prolongs no wait.
const SHORT_ROUND_TRIP: Span = Span::from_millis(25);
/// Interval between pings to a distant node, so that the waits shrink again when it becomes quick.
const MEASURE_INTERVAL: Span = Span::from_millis(250);

/// The paths to the nodes of other groups.
#[derive(Clone, Debug, Default)]
pub(crate) struct Paths {
    // See `TxnConfig::ping_after`.
    ping_after: Option<Span>,
    // The nodes to which there is no connection.
    down: BTreeSet<NodeId>,
    paths: BTreeMap<(GroupId, NodeId), Path>,
    // The nodes whose last round trip was not short.
    distant: BTreeMap<NodeId, DistantNode>,
}

#[derive(Clone, Debug, Default)]
struct DistantNode {
    round_trip: DelayEstimate,
    next_measurement: Time,
}

#[derive(Clone, Debug, Default)]
struct Path {
    // `None` for the direct link.
    relay: Option<Address>,
    // When the first message without any later response on this path was sent.
    unanswered: Option<Time>,
    // The number of rounds of pings since the last response to one.
    misses: u32,
    // The earliest time of the next round.
    next_round: Time,
}

/// Why a node is pinged.
#[derive(Clone, Copy, PartialEq)]
enum DirectLink {
    Doubted,
    /// The node's own messages take a relay.
    Broken,
}

impl Paths {
    pub(crate) fn new(ping_after: Option<Span>) -> Paths {
        Paths { ping_after, ..Paths::default() }
    }

    /// Whether there is a connection to a node, or a relay.
    pub(crate) fn reaches(&self, node: NodeId) -> bool {
        !self.down.contains(&node) || self.paths.iter().any(|((_, to), path)| *to == node && path.relay.is_some())
    }

    /// Whether any node has a long round trip.
    pub(crate) fn has_distant_nodes(&self) -> bool {
        !self.distant.is_empty()
    }

    /// The time to allow for a round trip to a node; zero if it is short or unknown.
    pub(crate) fn allowance(&self, node: NodeId) -> Span {
        self.distant.get(&node).map_or(Span(0), |distant| distant.round_trip.allowance())
    }

    fn record_round_trip(&mut self, node: NodeId, round_trip: Span) {
        if round_trip < SHORT_ROUND_TRIP {
            // The earlier measurements were of a pause that is over.
            self.distant.remove(&node);
        } else {
            self.distant.entry(node).or_default().round_trip.record(round_trip);
        }
    }

    /// Whether it is time to measure the round trip to a node again. The caller then does so.
    fn take_measurement_turn(&mut self, node: NodeId, now: Time) -> bool {
        let due = self.distant.get_mut(&node).filter(|distant| distant.next_measurement <= now);
        let Some(distant) = due else { return false };
        distant.next_measurement = now + MEASURE_INTERVAL;
        true
    }

    /// Records that a connection was made or lost. Returns the nodes that have lost their relay with it.
    pub(crate) fn link(&mut self, node: NodeId, up: bool) -> Vec<NodeId> {
        if up {
            self.down.remove(&node);
            return Vec::new();
        }
        self.down.insert(node);
        self.distant.remove(&node);
        let mut affected = Vec::new();
        for ((_, to), path) in &mut self.paths {
            if path.relay.is_some_and(|relay| relay.node == node) {
                // With a miss, the next round of pings tries every relay.
                *path = Path { misses: 1, ..Path::default() };
                affected.push(*to);
            }
        }
        affected
    }

    /// Forgets the paths to a group, except for those to these nodes.
    pub(crate) fn retain(&mut self, group: GroupId, nodes: &[NodeId]) {
        self.paths.retain(|(of, node), _| *of != group || nodes.contains(node));
    }

    fn path_to(&mut self, to: Address) -> &mut Path {
        self.paths.entry((to.group, to.node)).or_default()
    }
}

impl Context<'_> {
    /// Sends a message to a role of another group, on the path that is known to work.
    pub(crate) fn send_to(&mut self, to: Address, message: TxnMessage) {
        let paths = &mut self.shared.leaders.paths;
        if paths.ping_after.is_none() || to.node == self.shared.me.node {
            return self.transmit(None, to, message);
        }
        let path = paths.path_to(to);
        path.unanswered.get_or_insert(self.now);
        let relay = path.relay;
        self.transmit(relay, to, message);
        if self.shared.leaders.paths.take_measurement_turn(to.node, self.now) {
            self.transmit(relay, to, self.new_ping());
        }
        self.check_path(to);
        if !self.shared.leaders.paths.down.is_empty() {
            // Look for relays to the group's disconnected voters. Any of them may lead, or be needed to see that the
            // group has a majority.
            let leaders = &self.shared.leaders;
            let down: Vec<NodeId> = leaders.voters(to.group).filter(|node| leaders.paths.down.contains(node)).collect();
            for node in down {
                self.ping(Address { node, ..to }, DirectLink::Doubted);
            }
        }
    }

    /// Pings a node if the path to it is in doubt.
    pub(crate) fn check_path(&mut self, to: Address) {
        let paths = &self.shared.leaders.paths;
        let Some((path, ping_after)) = paths.paths.get(&(to.group, to.node)).zip(paths.ping_after) else { return };
        let is_silent = path.unanswered.is_some_and(|since| self.now >= since + ping_after + paths.allowance(to.node));
        if is_silent || path.relay.is_some() || path.misses > 0 {
            self.ping(to, DirectLink::Doubted);
        }
    }

    fn transmit(&mut self, relay: Option<Address>, to: Address, message: TxnMessage) {
        match relay {
            None => self.effects.send_txn(to, message),
            Some(relay) => self.effects.send_txn(relay, TxnMessage::Relay(Relay::new(self.shared.me, to, &message))),
        }
    }

    fn new_ping(&self) -> TxnMessage {
        TxnMessage::Ping(Ping { group: self.shared.me.group, is_response: false, sent_at: self.now })
    }

    /// Begins a round of pings, unless the last one is too recent.
    fn ping(&mut self, to: Address, link: DirectLink) {
        let paths = &mut self.shared.leaders.paths;
        let Some(ping_after) = paths.ping_after else { return };
        let is_broken = link == DirectLink::Broken || paths.down.contains(&to.node);
        let allowance = paths.allowance(to.node);
        let path = paths.path_to(to);
        if self.now < path.next_round {
            return;
        }
        let relay = path.relay;
        let misses = path.misses;
        path.next_round = self.now + Span(ping_after.0 << misses.min(DOUBLINGS)) + allowance;
        path.misses = misses.saturating_add(1);
        if relay.is_some() && misses >= MAX_MISSED_ROUNDS {
            path.relay = None;
            self.shared.leaders.update_reachability(to.node);
        }
        // Every relay is tried only once the present path has failed a round, or is known to be broken.
        let relays = if misses > 0 || (is_broken && relay.is_none()) {
            self.relays(to)
        } else {
            relay.into_iter().collect::<Vec<_>>()
        };
        for relay in [None].into_iter().chain(relays.into_iter().map(Some)) {
            self.transmit(relay, to, self.new_ping());
        }
    }

    /// The roles that may relay to a node, one on each reachable voter of the two groups.
    fn relays(&self, to: Address) -> Vec<Address> {
        planted!(Bug::NeverRelayed => return Vec::new(), else {});
        let me = self.shared.me;
        let leaders = &self.shared.leaders;
        let voters =
            [to.group, me.group].into_iter().flat_map(|group| leaders.voters(group).map(move |node| (node, group)));
        let is_third = |node: &NodeId| ![me.node, to.node].contains(node) && !leaders.paths.down.contains(node);
        let thirds: BTreeMap<NodeId, GroupId> = voters.filter(|(node, _)| is_third(node)).collect();
        thirds.into_iter().map(|(node, group)| Address { node, group, ..me }).collect()
    }

    /// Passes a message on if it is for another node, or returns it if it is for this role.
    ///
    /// # Errors
    /// Why it is ignored.
    pub(crate) fn on_relay(&mut self, sender: Address, relay: Relay) -> Result<Option<TxnMessage>, &'static str> {
        let me = self.shared.me;
        let leaders = &self.shared.leaders;
        let Relay { from, to, .. } = &relay;
        let may_relay = |role: Address| {
            [from.group, to.group].contains(&role.group) && leaders.voters(role.group).any(|node| node == role.node)
        };
        if from.group == to.group || from.node == me.node || !leaders.hosts(*from) {
            return Err("a relayed message in the name of another group");
        }
        if to.node != me.node {
            // Only from the origin, so that no message takes more than two links.
            if sender != *from || !may_relay(me) || !leaders.hosts(*to) {
                return Err("a message that this node may not relay");
            }
            self.effects.send_txn(*to, TxnMessage::Relay(relay));
            return Ok(None);
        }
        if *to != me || !may_relay(sender) {
            return Err("a message that its sender may not relay");
        }
        relay.open().map(Some).ok_or("a relayed message that is malformed")
    }

    /// Records that a message has arrived, through a relay or directly.
    pub(crate) fn on_arrival(&mut self, from: Address, relay: Option<Address>) {
        let paths = &mut self.shared.leaders.paths;
        if paths.ping_after.is_none() {
            return;
        }
        let path = paths.path_to(from);
        if path.relay.map(|address| address.node) == relay.map(|address| address.node) {
            path.unanswered = None;
        } else if path.relay.is_none() {
            self.ping(from, DirectLink::Broken);
        }
    }

    /// Responds to a ping, or takes the path of a response. Returns whether there is a new relay, so that earlier
    /// messages are probably lost.
    pub(crate) fn on_ping(&mut self, from: Address, relay: Option<Address>, ping: Ping) -> bool {
        if !ping.is_response {
            let response = Ping { group: self.shared.me.group, is_response: true, ..ping };
            self.transmit(relay, from, TxnMessage::Ping(response));
            return false;
        }
        let path = self.shared.leaders.paths.path_to(from);
        if relay.is_some() && relay != path.relay && path.misses == 0 {
            return false; // Another path was faster.
        }
        let before = std::mem::replace(path, Path { relay, next_round: path.next_round, ..Path::default() }).relay;
        self.shared.leaders.paths.record_round_trip(from.node, self.now.since(ping.sent_at));
        if before == relay {
            return false;
        }
        self.shared.leaders.update_reachability(from.node);
        let Address { node, group, .. } = from;
        let text = match relay {
            Some(relay) => format!("cannot reach {node} directly; messages for {group} go through {}", relay.node),
            None => format!("reaches {node} directly again"),
        };
        self.effects.notice(Event::Relay, text);
        relay.is_some()
    }
}
