//! The simulated network: whether, when, how often and in what state a message arrives.
//!
//! Two endpoints are joined by a connection, each direction of which is a stream of frames. When a connection breaks,
//! the frames in flight in the broken direction are lost, and a new connection takes a while. Duplicates and stragglers
//! bypass the stream: they stand for frames from older connections.
//!
//! A link may also have a steady delay and a bandwidth. These are not faults, so the healing leaves them as they are.

use std::collections::{BTreeMap, BTreeSet};

use drachma_actors::role::BACKLOG_INTERVAL;
use drachma_protocol::ids::NodeId;
use drachma_protocol::rng::Rng;

use crate::draw::{between, exponential, per_100_000, permille};

#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub enum Endpoint {
    Node(NodeId),
    /// A client, by its number.
    Client(u32),
}

/// The permanent faults of the network. Partitions and clogs come on top.
#[derive(Clone, Debug)]
pub struct NetworkOptions {
    /// Mean delay, exponentially distributed, in microseconds.
    pub mean_delay: u64,
    /// Per 1,000 messages: those lost.
    pub loss: u64,
    /// Per 1,000 messages: those that arrive twice.
    pub duplicate: u64,
    /// Per 1,000 messages: those delayed by up to `straggler_delay`, longer than a whole transaction.
    pub straggler: u64,
    /// In microseconds.
    pub straggler_delay: u64,
    /// Messages between the same two endpoints keep their order, except for duplicates and stragglers.
    pub in_order: bool,
    /// Per 100,000 frames: those with changed bits or bytes.
    pub corrupt: u64,
    /// Per 100,000 frames: those in which the connection breaks.
    pub truncate: u64,
    /// Per 100,000 frames between nodes: those of which a copy goes to the wrong role.
    pub misdirect: u64,
    /// Per 100,000 frames with log entries: those of which a copy carries invalid entries under a valid checksum.
    pub mangle: u64,
    /// Mean time to reconnect, in microseconds.
    pub reconnect: u64,
}

impl NetworkOptions {
    /// A network that only delays messages.
    pub fn without_faults(mean_delay: u64) -> NetworkOptions {
        NetworkOptions {
            mean_delay,
            loss: 0,
            duplicate: 0,
            straggler: 0,
            straggler_delay: 0,
            in_order: true,
            corrupt: 0,
            truncate: 0,
            misdirect: 0,
            mangle: 0,
            reconnect: 1,
        }
    }
}

/// Temporary faults of a link, on top of the permanent ones. Rates are per 1,000 frames.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub struct LinkFaultRates {
    /// Lost frames.
    pub loss: u32,
    /// Frames that arrive twice.
    pub duplicate: u32,
    /// Frames with changed bits.
    pub corrupt: u32,
    /// Frames in which the connection breaks.
    pub truncate: u32,
    /// Additional mean delay in microseconds; frames may overtake each other.
    pub delay: u64,
    /// Additional steady delay in microseconds; frames keep their order.
    pub latency: u64,
    /// In bytes per second, if it is limited.
    pub bandwidth: Option<u64>,
}

impl LinkFaultRates {
    /// The worst value of each fault.
    pub fn worst(all: &[LinkFaultRates]) -> LinkFaultRates {
        let worse = |a: LinkFaultRates, b: &LinkFaultRates| LinkFaultRates {
            loss: a.loss.max(b.loss),
            duplicate: a.duplicate.max(b.duplicate),
            corrupt: a.corrupt.max(b.corrupt),
            truncate: a.truncate.max(b.truncate),
            delay: a.delay.max(b.delay),
            latency: a.latency.max(b.latency),
            bandwidth: a.bandwidth.into_iter().chain(b.bandwidth).min(),
        };
        all.iter().fold(LinkFaultRates::default(), worse)
    }
}

/// A directed link: its sender, then its receiver.
pub type Link = (Endpoint, Endpoint);

#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum FrameDamage {
    None,
    /// Some of its bits are changed.
    Corrupted,
    /// Only its beginning arrives, and the connection breaks.
    Truncated,
}

/// When and how a frame arrives.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct Arrival {
    /// Time in microseconds.
    pub at: u64,
    /// The connection that carries it; none for duplicates and stragglers.
    pub connection: Option<u32>,
    pub damage: FrameDamage,
}

/// What happens to a message.
#[derive(Debug, Default, Eq, PartialEq)]
pub struct Delivery {
    /// Its arrival; none if it is lost.
    pub first: Option<Arrival>,
    /// When an undamaged duplicate arrives.
    pub second: Option<Arrival>,
    /// It is delayed by more than a whole transaction.
    pub straggles: bool,
    /// When the receiver notices that bytes keep arriving on a narrow link, while this frame takes its turn.
    pub backlogs: Vec<BacklogReport>,
}

/// Bytes have been arriving without a pause. Times are in microseconds.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct BacklogReport {
    pub at: u64,
    /// For how long they have been arriving.
    pub age: u64,
    pub connection: u32,
}

#[derive(Debug, Default)]
struct LinkState {
    // The number of partitions that cut the link.
    cuts: u32,
    clogged_until: u64,
    // The steady delay, in microseconds.
    delay: u64,
    // In bytes per second.
    bandwidth: Option<u64>,
    // When the last byte that waits for the bandwidth will have left.
    busy_until: u64,
    // Since when bytes have been leaving without a pause.
    busy_since: u64,
    // The last arrival, if order is preserved.
    last: u64,
    // The number of the current connection.
    connection: u32,
    // No connection until this time.
    broken_until: u64,
    // If there are several, the worst value of each fault applies.
    faults: Vec<LinkFaultRates>,
    stream: ReceiveBuffer,
}

impl LinkState {
    fn steady_delay(&self) -> u64 {
        self.delay + LinkFaultRates::worst(&self.faults).latency
    }

    fn usable_bandwidth(&self) -> Option<u64> {
        self.bandwidth.into_iter().chain(LinkFaultRates::worst(&self.faults).bandwidth).min()
    }

    /// Queues a frame behind the earlier ones. Returns a report for each [`BACKLOG_INTERVAL`] that ends during its turn.
    fn enqueue(&mut self, now: u64, bytes: usize) -> Vec<BacklogReport> {
        if self.busy_until <= now {
            self.busy_since = now;
            self.busy_until = now;
        }
        let Some(bandwidth) = self.usable_bandwidth() else { return Vec::new() };
        let reported = (self.busy_until - self.busy_since) / BACKLOG_INTERVAL.0;
        self.busy_until += bytes as u64 * 1_000_000 / bandwidth.max(1);
        let due = (self.busy_until - self.busy_since) / BACKLOG_INTERVAL.0;
        let report =
            |age| BacklogReport { at: self.busy_since + self.steady_delay() + age, age, connection: self.connection };
        (reported + 1..=due).map(|number| report(number * BACKLOG_INTERVAL.0)).collect()
    }
}

/// Bytes received on one direction of a connection that do not form a complete frame yet.
#[derive(Debug, Default)]
pub struct ReceiveBuffer {
    pub bytes: Vec<u8>,
    /// Some of them were changed in flight.
    pub tainted: bool,
}

/// The state of all links.
pub struct Network {
    options: NetworkOptions,
    rng: Rng,
    links: BTreeMap<Link, LinkState>,
}

impl Network {
    pub fn new(options: NetworkOptions, rng: Rng) -> Network {
        Network { options, rng, links: BTreeMap::new() }
    }

    /// Sets the steady delay of one direction, in microseconds. Unlike a fault's delay, it reorders nothing.
    pub fn set_delay(&mut self, link: Link, delay: u64) {
        self.links.entry(link).or_default().delay = delay;
    }

    /// Sets the bandwidth of one direction in bytes per second, or removes the limit. Frames then queue in order.
    pub fn set_bandwidth(&mut self, link: Link, bandwidth: Option<u64>) {
        self.links.entry(link).or_default().bandwidth = bandwidth;
    }

    /// Lets no frame overtake another from now on.
    pub fn keep_order(&mut self) {
        self.options.in_order = true;
    }

    /// The steady delay of one direction, in microseconds.
    pub fn delay(&self, link: Link) -> u64 {
        self.links.get(&link).map_or(0, LinkState::steady_delay)
    }

    /// Decides what happens to a frame of `bytes` that is sent now.
    pub fn send(&mut self, now: u64, from: Endpoint, to: Endpoint, bytes: usize) -> Delivery {
        let Network { options, rng, links } = self;
        let state = links.entry((from, to)).or_default();
        let LinkFaultRates { loss, duplicate, corrupt, truncate, delay, .. } = LinkFaultRates::worst(&state.faults);
        if state.cuts > 0 || now < state.broken_until || permille(rng, options.loss + u64::from(loss)) {
            return Delivery::default();
        }
        let mut backlogs = state.enqueue(now, bytes);
        backlogs.retain(|report| report.at >= state.clogged_until);
        let earliest = state.busy_until + state.steady_delay();
        let outside_stream = |at| Some(Arrival { at, connection: None, damage: FrameDamage::None });
        let straggles = permille(rng, options.straggler);
        let first = if straggles {
            outside_stream(earliest + between(rng, 1, options.straggler_delay.max(1)))
        } else {
            let mut at = earliest + 1 + exponential(rng, options.mean_delay + delay);
            if at < state.clogged_until {
                // A burst, in order or not.
                at = state.clogged_until + if options.in_order { 0 } else { exponential(rng, options.mean_delay) };
            }
            if (options.in_order || state.usable_bandwidth().is_some()) && delay == 0 {
                at = at.max(state.last);
                state.last = at;
            }
            let damage = if per_100_000(rng, options.truncate + u64::from(truncate) * 100) {
                FrameDamage::Truncated
            } else if per_100_000(rng, options.corrupt + u64::from(corrupt) * 100) {
                FrameDamage::Corrupted
            } else {
                FrameDamage::None
            };
            Some(Arrival { at, connection: Some(state.connection), damage })
        };
        let second = permille(rng, options.duplicate + u64::from(duplicate))
            .then(|| earliest + exponential(rng, options.mean_delay * 20) + 1);
        Delivery { first, second: second.and_then(outside_stream), straggles, backlogs }
    }

    /// Whether a copy of this frame is delivered to the wrong role.
    pub fn misdirects(&mut self) -> bool {
        per_100_000(&mut self.rng, self.options.misdirect)
    }

    /// Whether a copy of this frame carries invalid entries.
    pub fn mangles(&mut self) -> bool {
        per_100_000(&mut self.rng, self.options.mangle)
    }

    /// The bytes that arrive of a frame with this damage.
    pub fn damaged(&mut self, damage: FrameDamage, frame: &[u8]) -> Vec<u8> {
        let mut bytes = frame.to_vec();
        match damage {
            FrameDamage::None => {}
            FrameDamage::Truncated => bytes.truncate(self.rng.below(frame.len() as u64) as usize),
            FrameDamage::Corrupted => {
                // A bit, a byte, or several of both, in the header as often as in the body. No change undoes another.
                let mut places: BTreeSet<usize> = BTreeSet::new();
                for _ in 0..=self.rng.below(4) {
                    let end = if self.rng.chance(50) { frame.len().min(20) } else { frame.len() };
                    places.insert(self.rng.below(end as u64) as usize);
                }
                for place in places {
                    let bit = 1 << self.rng.below(8);
                    let change = if self.rng.chance(50) { bit } else { between(&mut self.rng, 1, 255) as u8 };
                    bytes[place] ^= change;
                }
            }
        }
        bytes
    }

    pub fn is_cut(&self, link: Link) -> bool {
        self.links.get(&link).is_some_and(|state| state.cuts > 0)
    }

    /// Whether the connection that a frame was sent on still exists.
    pub fn is_connected(&self, link: Link, connection: u32) -> bool {
        self.links.get(&link).is_some_and(|state| state.connection == connection)
    }

    /// The incomplete frame received on a link, and the number of its connection.
    pub fn stream(&mut self, link: Link) -> (&mut ReceiveBuffer, u32) {
        let state = self.links.entry(link).or_default();
        (&mut state.stream, state.connection)
    }

    /// Whether any receiver waits for the rest of a frame.
    pub fn is_in_mid_frame(&self) -> bool {
        self.links.values().any(|state| !state.stream.bytes.is_empty())
    }

    /// Breaks the connection in this direction: frames in flight are lost, and for a while nothing can be sent.
    pub fn disconnect(&mut self, now: u64, link: Link) {
        let (from, to) = link;
        let until = now + 1 + exponential(&mut self.rng, self.options.reconnect);
        let state = self.links.entry(link).or_default();
        state.connection += 1;
        state.broken_until = until;
        if state.usable_bandwidth().is_some() {
            state.busy_until = now;
            state.last = now;
        }
        state.stream = ReceiveBuffer::default();
        self.links.entry((to, from)).or_default().broken_until = until;
    }

    /// Drops the incomplete frames of an endpoint that went down.
    pub fn forget(&mut self, endpoint: Endpoint) {
        for ((from, to), state) in &mut self.links {
            if *from == endpoint || *to == endpoint {
                state.stream = ReceiveBuffer::default();
            }
        }
    }

    /// Cuts links. Cuts are counted: each needs its own [`Network::heal_cut`].
    pub fn cut(&mut self, links: &BTreeSet<Link>) {
        for link in links {
            self.links.entry(*link).or_default().cuts += 1;
        }
    }

    /// Undoes one [`Network::cut`].
    pub fn heal_cut(&mut self, links: &BTreeSet<Link>) {
        for link in links {
            if let Some(state) = self.links.get_mut(link) {
                state.cuts = state.cuts.saturating_sub(1);
            }
        }
    }

    /// Adds temporary faults to these links.
    pub fn add_faults(&mut self, links: &BTreeSet<Link>, faults: LinkFaultRates) {
        for link in links {
            self.links.entry(*link).or_default().faults.push(faults);
        }
    }

    /// Undoes one [`Network::add_faults`].
    pub fn remove_faults(&mut self, links: &BTreeSet<Link>, faults: LinkFaultRates) {
        for link in links {
            let Some(state) = self.links.get_mut(link) else { continue };
            if let Some(index) = state.faults.iter().position(|other| *other == faults) {
                state.faults.remove(index);
            }
        }
    }

    /// Stalls a link until then; messages sent meanwhile arrive in a burst.
    pub fn clog(&mut self, link: Link, until: u64) {
        let state = self.links.entry(link).or_default();
        state.clogged_until = state.clogged_until.max(until);
    }

    /// Ends every fault, except for links that stay cut. Frames in flight stay so, except on stalled links, which
    /// reconnect.
    pub fn heal(&mut self, now: u64, cut: &BTreeSet<Link>) {
        for state in self.links.values_mut() {
            if state.clogged_until > now {
                state.connection += 1;
                state.last = now;
                state.stream = ReceiveBuffer::default();
            }
            // The queue of a throttled link could take longer than any recovery may.
            if state.usable_bandwidth() != state.bandwidth && state.busy_until > now {
                state.connection += 1;
                state.busy_until = now;
                state.last = now;
                state.stream = ReceiveBuffer::default();
            }
            state.cuts = 0;
            state.clogged_until = 0;
            state.broken_until = 0;
            state.faults.clear();
        }
        self.options = NetworkOptions {
            loss: 0,
            duplicate: 0,
            straggler: 0,
            corrupt: 0,
            truncate: 0,
            misdirect: 0,
            ..self.options
        };
        self.cut(cut);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const A: Endpoint = Endpoint::Node(NodeId(1));
    const B: Endpoint = Endpoint::Node(NodeId(2));

    fn network(options: NetworkOptions) -> Network {
        Network::new(options, Rng::new(9))
    }

    fn calm() -> NetworkOptions {
        NetworkOptions::without_faults(1000)
    }

    fn arrival(network: &mut Network, now: u64) -> Option<u64> {
        network.send(now, A, B, 1).first.map(|arrival| arrival.at)
    }

    #[test]
    fn messages_are_lost_and_doubled_at_their_rates() {
        let mut network = network(NetworkOptions { loss: 100, duplicate: 200, ..calm() });
        let deliveries: Vec<Delivery> = (0..1000).map(|_| network.send(0, A, B, 1)).collect();
        let lost = deliveries.iter().filter(|delivery| delivery.first.is_none()).count();
        let doubled = deliveries.iter().filter(|delivery| delivery.second.is_some()).count();
        assert!((50..150).contains(&lost), "{lost}");
        assert!((130..230).contains(&doubled), "{doubled}");
    }

    #[test]
    fn a_cut_has_a_direction_and_cuts_overlap() {
        let mut network = network(calm());
        let links = BTreeSet::from([(A, B)]);
        network.cut(&links);
        network.cut(&links);
        network.heal_cut(&links);
        assert_eq!(network.send(0, A, B, 1), Delivery::default());
        assert!(network.send(0, B, A, 1).first.is_some());
        network.heal_cut(&links);
        assert!(network.send(0, A, B, 1).first.is_some());
    }

    #[test]
    fn healing_keeps_the_given_links_cut() {
        let mut network = network(NetworkOptions { loss: 1000, ..calm() });
        network.cut(&BTreeSet::from([(A, B), (B, A)]));
        network.heal(0, &BTreeSet::from([(A, B)]));
        assert!(network.is_cut((A, B)) && !network.is_cut((B, A)));
        assert!(network.send(0, B, A, 1).first.is_some());
    }

    #[test]
    fn healing_does_not_wait_for_what_is_clogged() {
        let mut network = network(calm());
        network.clog((A, B), 1_000_000);
        let connection = network.send(0, A, B, 1).first.and_then(|arrival| arrival.connection).unwrap();
        network.heal(5, &BTreeSet::new());
        assert!(!network.is_connected((A, B), connection));
        assert!(arrival(&mut network, 5).is_some_and(|at| at < 1_000_000));
    }

    #[test]
    fn a_clogged_link_ends_in_a_burst() {
        let mut network = network(calm());
        network.clog((A, B), 1_000_000);
        network.clog((A, B), 500_000);
        let arrivals: Vec<u64> = (0..10).filter_map(|n| arrival(&mut network, n)).collect();
        assert_eq!(arrivals, [1_000_000; 10]);
    }

    #[test]
    fn order_is_kept_only_where_it_is_asked_for() {
        let sorted = |in_order| {
            let mut network = network(NetworkOptions { in_order, ..calm() });
            let arrivals: Vec<u64> = (0..100).filter_map(|n| arrival(&mut network, n)).collect();
            arrivals.is_sorted()
        };
        assert!(sorted(true));
        assert!(!sorted(false));
    }

    #[test]
    fn frames_queue_on_a_narrow_link_even_after_the_healing() {
        let mut network = network(NetworkOptions::without_faults(0));
        network.set_delay((A, B), 50_000);
        network.set_bandwidth((A, B), Some(1_000));
        network.heal(0, &BTreeSet::new());
        let mut millis = |now, from, to, bytes| network.send(now, from, to, bytes).first.unwrap().at / 1_000;
        assert_eq!(millis(0, A, B, 2_000), 2_050);
        assert_eq!(millis(0, A, B, 10), 2_060);
        assert_eq!(millis(0, B, A, 2_000), 0);
        assert_eq!(millis(3_000_000, A, B, 10), 3_060);
    }

    #[test]
    fn a_backlog_is_reported_at_intervals_across_its_frames() {
        let mut network = network(calm());
        network.set_delay((A, B), 7);
        network.set_bandwidth((A, B), Some(1_000_000));
        let interval = BACKLOG_INTERVAL.0;
        let mut reports = |now, bytes| -> Vec<u64> {
            network.send(now, A, B, bytes as usize).backlogs.iter().map(|report| report.at).collect()
        };
        assert!(reports(0, interval - 1).is_empty());
        assert_eq!(reports(1, interval + 2), [interval + 7, 2 * interval + 7]);
        assert!(reports(3 * interval, interval - 1).is_empty());
    }

    #[test]
    fn a_broken_connection_loses_the_frames_in_flight_in_its_direction() {
        let mut network = network(calm());
        let connection_of = |delivery: Delivery| delivery.first.and_then(|arrival| arrival.connection).unwrap();
        let there = connection_of(network.send(0, A, B, 1));
        let back = connection_of(network.send(0, B, A, 1));
        network.disconnect(5, (A, B));
        assert!(!network.is_connected((A, B), there) && network.is_connected((B, A), back));
        assert_eq!(network.send(5, A, B, 1), Delivery::default(), "not connected yet");
        assert!(network.send(1000, A, B, 1).first.is_some());
    }

    #[test]
    fn a_damaged_frame_always_differs_from_the_original() {
        let mut network = network(calm());
        let frame: Vec<u8> = (0..200).collect();
        for _ in 0..1000 {
            assert_ne!(network.damaged(FrameDamage::Corrupted, &frame), frame);
            let part = network.damaged(FrameDamage::Truncated, &frame);
            assert!(part.len() < frame.len() && frame.starts_with(&part));
        }
    }
}
