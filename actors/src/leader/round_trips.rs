//! Measures the round trips from this node to the other replicas of its group.
//!
//! The leader probes all replicas every [`PROBE_INTERVAL`]. A voter then probes the other voters, and its reply has its
//! latest results. So the leader knows the round trip between any two voters, and followers need no timer.
//!
//! A long link is not a slow one. A link is slow if it keeps taking much longer than *usual*, which is its shortest
//! round trip of about the last day.

use std::collections::BTreeMap;

use drachma_protocol::delay::DelayEstimate;
use drachma_protocol::ids::NodeId;
use drachma_protocol::message::PaxosMessage;
use drachma_protocol::message::address::RoleKind;
use drachma_protocol::message::operator::LinkStatus;
use drachma_protocol::message::paxos::{PeerRoundTrip, RoundTripProbe, RoundTripReply};
use drachma_protocol::model::REPLICAS_LIMIT;
use drachma_protocol::time::{Span, Time};

use super::common::Context;

/// The interval between probes. It suits any network, because no probe waits for the reply to the previous one.
pub(super) const PROBE_INTERVAL: Span = Span::from_millis(500);
/// A peer whose last reply is older has no round trip. Replies arrive at the interval of the probes, however long each
/// of them takes.
const REPLY_LIFETIME: Span = Span(4 * PROBE_INTERVAL.0);
/// The usual round trip is the shortest of the current period of this length, and of the one before.
const USUAL_PERIOD: Span = Span::from_millis(12 * 3_600_000);
/// A link is slow after this many slow round trips, until as many in a row have been normal.
const SLOW_SAMPLES: u8 = 6;

/// By how much a delay must exceed `other` to be much longer. The absolute part keeps the noise of a busy machine from
/// counting, and follows `leader_timeout`, which operators raise on such machines.
pub(super) fn margin(other: Span, leader_timeout: Span) -> Span {
    Span((other.0 / 3).max(leader_timeout.0 / 4))
}

/// The links from this node to the replicas that it probes.
#[derive(Clone, Debug, Default)]
pub(super) struct RoundTrips {
    links: BTreeMap<NodeId, Link>,
}

#[derive(Clone, Debug)]
struct Link {
    // Only replies to probes from this time on count, so that none counts twice.
    awaited_from: Time,
    last_reply: Option<Reply>,
    average: DelayEstimate,
    // The shortest round trip of the current period, and of the one before.
    shortest: [Span; 2],
    period_end: Time,
    // When the last round trip ended that was judged. One stall delays many probes, but must count only once.
    judged_until: Time,
    slow_samples: u8,
    normal_in_a_row: u8,
}

/// A peer's reply to a probe.
#[derive(Clone, Debug)]
pub(super) struct Reply {
    pub(super) sent_at: Time,
    pub(super) took: Span,
    pub(super) may_lead: bool,
    round_trips: Vec<PeerRoundTrip>,
}

impl Reply {
    /// The peer's own round trip to a node.
    pub(super) fn round_trip_to(&self, node: NodeId) -> Option<&PeerRoundTrip> {
        self.round_trips.iter().find(|trip| trip.node == node)
    }
}

impl Link {
    fn new(now: Time) -> Link {
        Link {
            awaited_from: now,
            last_reply: None,
            average: DelayEstimate::default(),
            shortest: [Span(u64::MAX); 2],
            period_end: now + USUAL_PERIOD,
            judged_until: now,
            slow_samples: 0,
            normal_in_a_row: 0,
        }
    }

    fn usual(&self) -> Span {
        let [current, previous] = self.shortest;
        current.min(previous)
    }

    fn is_slow(&self) -> bool {
        self.slow_samples >= SLOW_SAMPLES
    }

    fn recent_reply(&self, now: Time) -> Option<&Reply> {
        self.last_reply.as_ref().filter(|reply| now.since(reply.sent_at + reply.took) < REPLY_LIFETIME)
    }

    fn record(&mut self, sent_at: Time, now: Time, leader_timeout: Span) {
        let took = now.since(sent_at);
        self.awaited_from = sent_at + Span(1);
        self.average.record(took);
        if now >= self.period_end {
            self.shortest = [took, self.shortest[0]];
            self.period_end = now + USUAL_PERIOD;
        }
        self.shortest[0] = self.shortest[0].min(took);

        if sent_at < self.judged_until {
            return;
        }
        self.judged_until = now;
        let usual = self.usual();
        if took.0 - usual.0 >= margin(usual, leader_timeout).0 {
            self.slow_samples = self.slow_samples.saturating_add(1);
            self.normal_in_a_row = 0;
        } else {
            self.normal_in_a_row = self.normal_in_a_row.saturating_add(1);
            if self.normal_in_a_row >= SLOW_SAMPLES {
                self.slow_samples = 0;
            }
        }
    }
}

impl RoundTrips {
    /// A peer's last reply, unless it has fallen silent.
    pub(super) fn reply(&self, node: NodeId, now: Time) -> Option<&Reply> {
        self.links.get(&node)?.recent_reply(now)
    }

    /// The round trip to a peer, unless it has fallen silent.
    pub(super) fn to(&self, node: NodeId, now: Time) -> Option<PeerRoundTrip> {
        let link = self.links.get(&node)?;
        Some(PeerRoundTrip { node, latest: link.recent_reply(now)?.took, usual: link.usual() })
    }

    /// The average round trip to each peer that has ever replied.
    pub(super) fn averages(&self) -> impl Iterator<Item = (NodeId, Span)> {
        self.links.iter().filter_map(|(node, link)| Some((*node, link.average.mean()?)))
    }

    /// The longest of the latest round trips to the peers other than `leader`.
    pub(super) fn longest_except(&self, leader: Option<NodeId>, now: Time) -> Span {
        let others = self.links.iter().filter(|(node, _)| Some(**node) != leader);
        others.filter_map(|(_, link)| Some(link.recent_reply(now)?.took)).max().unwrap_or_default()
    }

    pub(super) fn is_slow(&self, node: NodeId) -> bool {
        self.links.get(&node).is_some_and(Link::is_slow)
    }

    /// Keeps the links to these nodes, and forgets what was usual for the others.
    pub(super) fn retain(&mut self, is_kept: impl Fn(NodeId) -> bool) {
        self.links.retain(|node, _| is_kept(*node));
    }

    pub(super) fn on_reply(&mut self, node: NodeId, reply: RoundTripReply, now: Time, leader_timeout: Span) {
        let RoundTripReply { sent_at, may_lead, mut round_trips } = reply;
        let Some(link) = self.links.get_mut(&node).filter(|link| (link.awaited_from..=now).contains(&sent_at)) else {
            return;
        };
        round_trips.truncate(REPLICAS_LIMIT);
        link.record(sent_at, now, leader_timeout);
        link.last_reply = Some(Reply { sent_at, took: now.since(sent_at), may_lead, round_trips });
    }

    pub(super) fn status(&self, now: Time) -> Vec<LinkStatus> {
        let status = |(node, link): (&NodeId, &Link)| {
            link.recent_reply(now)?;
            let round_trip = link.average.mean()?;
            Some(LinkStatus { node: *node, round_trip, usual: link.usual(), is_slow: link.is_slow() })
        };
        self.links.iter().filter_map(status).collect()
    }
}

impl Context<'_> {
    /// Sends a probe to a node, which in turn probes `voters` if this node leads.
    pub(super) fn probe(&mut self, node: NodeId, voters: Vec<NodeId>) {
        let sent_at = self.common.now;
        self.common.round_trips.links.entry(node).or_insert_with(|| Link::new(sent_at));
        let probe = RoundTripProbe { sent_at, voters };
        self.effects.send_paxos(node, RoleKind::Leader, PaxosMessage::RoundTripProbe(probe));
    }

    /// Replies to a probe. If it is the leader's, also probes the other voters.
    pub(super) fn on_probe(&mut self, node: NodeId, probe: &RoundTripProbe, may_lead: bool) {
        let common = &mut *self.common;
        let voters = &probe.voters[..probe.voters.len().min(REPLICAS_LIMIT)];
        let round_trips = voters.iter().filter_map(|voter| common.round_trips.to(*voter, common.now)).collect();
        let reply = RoundTripReply { sent_at: probe.sent_at, may_lead, round_trips };
        self.effects.send_paxos(node, RoleKind::Leader, PaxosMessage::RoundTripReply(reply));

        // A former leader that has not noticed its successor may know other voters.
        if voters.is_empty() || common.leader.is_none_or(|leader| leader.node != node) {
            return;
        }
        common.round_trips.retain(|peer| voters.contains(&peer));
        let own = common.config.node;
        for voter in voters.iter().filter(|voter| **voter != own) {
            self.probe(*voter, Vec::new());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TIMEOUT: Span = Span::from_millis(250);

    /// Records round trips of these milliseconds, from `start` on, at the interval of probes.
    fn record(link: &mut Link, start: Time, millis: &[u64]) {
        for (round, took) in (0..).zip(millis) {
            let sent_at = start + Span(round * PROBE_INTERVAL.0);
            link.record(sent_at, sent_at + Span::from_millis(*took), TIMEOUT);
        }
    }

    fn is_slow_after(millis: &[u64]) -> bool {
        let mut link = Link::new(Time(0));
        record(&mut link, Time(0), millis);
        link.is_slow()
    }

    #[test]
    fn a_link_is_slow_if_it_keeps_taking_much_longer_than_usual() {
        assert!(is_slow_after(&[1, 200, 200, 200, 200, 200, 200]));
        assert!(is_slow_after(&[[1, 1, 100]; 6].concat()), "a lossy link is only slow at times");
        assert!(!is_slow_after(&[[1, 1, 100], [1, 1, 1], [1, 1, 1]].concat().repeat(10)));
        assert!(!is_slow_after(&[[300, 380]; 10].concat()), "a long link");
        assert!(!is_slow_after(&[[1, 50]; 10].concat()), "a busy machine");
        assert!(!is_slow_after(&[1, 4_000, 3_500, 3_000, 2_500, 2_000, 1_500, 1_000, 500]), "a single stall");
        assert!(!is_slow_after(&[[1; 6], [200; 6], [1; 6]].concat()));
    }

    #[test]
    fn a_longer_route_becomes_usual_within_a_day() {
        let mut link = Link::new(Time(0));
        record(&mut link, Time(0), &[1]);
        record(&mut link, Time(USUAL_PERIOD.0), &[200; 6]);
        assert!(link.is_slow());
        record(&mut link, Time(2 * USUAL_PERIOD.0), &[200; 6]);
        assert!(!link.is_slow());
    }
}
