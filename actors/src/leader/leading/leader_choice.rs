//! Decides when another voter would be a better leader.
//!
//! A voter's *delay* is the round trip in which it reaches a quorum. The leader's own also includes the time that it
//! waits for a processor. Disks do not count, because a quorum commits without the leader's. The rules, by rank:
//!
//! 1. A leader is *slow* if its delay is [much longer](margin) than another voter's, and then hands over. A preferred
//!    voter is only slow if its delay is also much longer than usual: it may be far from the others because it is near
//!    the clients.
//! 2. A leader that an operator or the placer has requested counts as preferred, and stays.
//! 3. A leader outside the preferred zones hands over to a voter in them that is far from slow.
//!
//! Three things keep the leadership from flapping. A reason must last for [`ROUNDS`] rounds of probes. After each move
//! the group [rests](crate::leader::preference), each time for longer. And a busy leader may be slow only because of its
//! load, which would follow it, so it first holds back all requests and measures again.

use std::collections::BTreeMap;

use drachma_protocol::ids::{NodeId, Slot};
use drachma_protocol::time::{Span, Time};

use super::followers::Fitness;
use super::leader_handover::check_successor;
use super::replication::Replication;
use crate::leader::common::{Common, Context};
use crate::leader::round_trips::{PROBE_INTERVAL, margin};
use crate::role::Event;

/// The rounds of probes for which a reason to move must last: three seconds.
const ROUNDS: u8 = 6;
/// A leader is busy if it has had this many requests in one round, or has proposed this many bytes. Less builds no
/// queue in a processor, nor on a link of 2 Mbit/s.
const BUSY_REQUESTS: usize = 50;
const BUSY_BYTES: usize = 32 * 1024;
/// The heartbeats for which a busy leader must stay slow without its load.
const UNLOADED_HEARTBEATS: u64 = 2;

#[derive(Clone, Debug, Default)]
pub(super) struct LeaderChoice {
    next_round: Time,
    round: Round,
    // The chosen length when the round began. A successor must have accepted that much, so its disk works.
    chosen: Slot,
    // The rounds left until the last busy one no longer counts.
    busy_rounds: u8,
    // For each voter: the rounds in which it would have been a better leader, less those in which it would not.
    scores: BTreeMap<NodeId, u8>,
    trial: Option<Trial>,
}

/// What the leader has done since the last round of probes.
#[derive(Clone, Copy, Debug, Default)]
struct Round {
    requests: usize,
    bytes: usize,
    // The number of checks, and the microseconds by which they were late in total.
    checks: u64,
    lateness: u64,
}

/// A measurement of a busy leader without its load.
#[derive(Clone, Copy, Debug)]
struct Trial {
    successor: Rating,
    drained_at: Option<Time>,
    until: Time,
}

/// How well a voter would lead.
#[derive(Clone, Copy, Debug)]
struct Rating {
    node: NodeId,
    delay: Span,
    usual_delay: Span,
    is_preferred: bool,
}

/// The round trip between two voters.
#[derive(Clone, Copy, Debug, Default)]
struct Distance {
    current: Span,
    usual: Span,
}

#[derive(Debug)]
#[must_use]
pub(super) enum ChoiceAction {
    Continue,
    /// Serve again after a trial.
    Resume,
    HandOver {
        to: NodeId,
        recent_moves: u8,
    },
}

impl Rating {
    /// Whether its delay exceeds `other` by this percentage of the margin.
    fn is_slow(&self, other: Span, percent: u64, common: &Common) -> bool {
        let exceeds = |base: Span| {
            let excess = self.delay.0.saturating_sub(base.0);
            excess >= (margin(base, common.config.leader_timeout).0 / 100).saturating_mul(percent)
        };
        exceeds(other) && (!self.is_preferred || exceeds(self.usual_delay))
    }
}

impl LeaderChoice {
    pub(super) fn on_request(&mut self) {
        self.round.requests += 1;
    }

    pub(super) fn on_proposed(&mut self, bytes: usize) {
        self.round.bytes += bytes;
    }

    /// Whether writes and reads must wait, because the leader measures itself without them.
    pub(super) fn holds_requests(&self) -> bool {
        self.trial.is_some()
    }

    /// Called at each of the leader's regular checks, which came `lateness` after its time. `may_move`: nothing else
    /// stands in the way of a handover.
    pub(super) fn on_check(
        &mut self,
        lateness: Span,
        may_move: bool,
        replication: &mut Replication,
        cx: &mut Context<'_>,
    ) -> ChoiceAction {
        if let Some(trial) = self.trial.take() {
            return if may_move { self.continue_trial(trial, lateness, replication, cx) } else { ChoiceAction::Resume };
        }
        let now = cx.common.now;
        self.round.checks += 1;
        self.round.lateness = self.round.lateness.saturating_add(lateness.0);
        if now < self.next_round || !cx.common.preference.is_known() {
            return ChoiceAction::Continue;
        }
        self.next_round = now + PROBE_INTERVAL;
        let round = std::mem::take(&mut self.round);
        let is_busy = round.requests >= BUSY_REQUESTS || round.bytes >= BUSY_BYTES;
        self.busy_rounds = if is_busy { ROUNDS } else { self.busy_rounds.saturating_sub(1) };
        probe_all(replication, cx);

        let ratings = rate_voters(Span(round.lateness / round.checks), replication, cx.common);
        record_fitness(&ratings, replication, cx.common);
        let choice = self.choose(&ratings, replication, cx.common);
        self.chosen = replication.log().chosen();
        let Some(Proposal { own, successor, is_for_speed }) =
            choice.filter(|_| may_move && !cx.common.preference.is_resting(now))
        else {
            return ChoiceAction::Continue;
        };
        self.scores.clear();
        if !is_for_speed {
            return hand_over(successor.node, "it is in a preferred zone", cx);
        }
        if self.busy_rounds == 0 {
            return hand_over(successor.node, &comparison(own.delay, successor.delay), cx);
        }
        // The pipeline drains, and then a probe travels. A process that seldom runs needs some more checks for that.
        let until = now + replication.timeout_for(2, cx.common) + Span(4 * cx.common.config.leader_timeout.0);
        self.trial = Some(Trial { successor, drained_at: None, until });
        ChoiceAction::Continue
    }

    /// Updates the scores. Returns the best voter whose reason to lead has lasted.
    fn choose(&mut self, ratings: &[Rating], replication: &Replication, common: &Common) -> Option<Proposal> {
        let scores = std::mem::take(&mut self.scores);
        let own = *ratings.iter().find(|rating| rating.node == common.config.node)?;
        let shortest = ratings.iter().map(|rating| rating.delay).min()?;
        let mut choices = Vec::new();
        for other in ratings.iter().filter(|other| other.node != own.node) {
            if !self.is_ready(other.node, replication, common) {
                continue;
            }
            let is_for_speed = own.is_slow(other.delay, 100, common) && !other.is_slow(shortest, 100, common);
            // Half the margin, so that a voter near the limit does not get the leadership only to give it back.
            let is_sound = !other.is_slow(shortest, 50, common) && !common.round_trips.is_slow(other.node);
            let is_for_zone = other.is_preferred && !own.is_preferred && is_sound;
            let before = scores.get(&other.node).copied().unwrap_or_default();
            let is_better = is_for_speed || is_for_zone;
            let score = if is_better { ROUNDS.min(before + 1) } else { before.saturating_sub(1) };
            self.scores.insert(other.node, score);
            if score == ROUNDS {
                choices.push(Proposal { own, successor: *other, is_for_speed: !is_for_zone });
            }
        }
        choices.into_iter().min_by_key(|choice| (!choice.successor.is_preferred, choice.successor.delay))
    }

    /// Whether a voter could take over now, and would have no reason to step down.
    fn is_ready(&self, node: NodeId, replication: &Replication, common: &Common) -> bool {
        let Some(follower) = replication.followers.responsive(common, node) else { return false };
        let is_healthy = !follower.pressure().is_full()
            && follower.has_hole() == Some(false)
            && !replication.has_slow_disk(follower, common);
        let may_lead = common.round_trips.reply(node, common.now).is_some_and(|reply| reply.may_lead);
        is_healthy && may_lead && follower.accepted >= self.chosen && check_successor(node, replication, common).is_ok()
    }

    fn continue_trial(
        &mut self,
        mut trial: Trial,
        lateness: Span,
        replication: &Replication,
        cx: &mut Context<'_>,
    ) -> ChoiceAction {
        let now = cx.common.now;
        if now >= trial.until || check_successor(trial.successor.node, replication, cx.common).is_err() {
            return stay("the measurement did not finish", cx);
        }
        if replication.in_flight() == 0 {
            trial.drained_at.get_or_insert(now);
        }
        if let Some(drained_at) = trial.drained_at {
            let rate = |since: Time| rate_unloaded(since, lateness, cx.common);
            if rate(drained_at).is_some_and(|own| !own.is_slow(trial.successor.delay, 100, cx.common)) {
                return stay("this leader is only slow because of its load", cx);
            }
            if let Some(own) = rate(drained_at + Span(UNLOADED_HEARTBEATS * cx.common.config.heartbeat.0)) {
                return hand_over(trial.successor.node, &comparison(own.delay, trial.successor.delay), cx);
            }
            probe_all(replication, cx);
        }
        self.trial = Some(trial);
        ChoiceAction::Continue
    }
}

/// A voter that should lead instead.
#[derive(Clone, Copy, Debug)]
struct Proposal {
    own: Rating,
    successor: Rating,
    // Otherwise it is because of its zone.
    is_for_speed: bool,
}

fn comparison(own: Span, other: Span) -> String {
    format!("it reaches a quorum in {} ms, this leader in {} ms", other.as_millis(), own.as_millis())
}

fn hand_over(to: NodeId, reason: &str, cx: &mut Context<'_>) -> ChoiceAction {
    cx.effects.notice(Event::BetterLeader, format!("{to}: {reason}"));
    ChoiceAction::HandOver { to, recent_moves: cx.common.preference.record_move(cx.common.now) }
}

/// Ends a trial. It has delayed requests like a move, so it is followed by the same rest.
fn stay(reason: &str, cx: &mut Context<'_>) -> ChoiceAction {
    cx.effects.notice(Event::BetterLeader, format!("none: {reason}"));
    cx.common.preference.record_move(cx.common.now);
    ChoiceAction::Resume
}

fn probe_all(replication: &Replication, cx: &mut Context<'_>) {
    let followers = &replication.followers;
    cx.common.round_trips.retain(|node| followers.get(node).is_some());
    let voters = cx.common.membership.voter_nodes();
    let own = cx.common.config.node;
    for (node, _) in followers.iter().filter(|(node, _)| *node != own) {
        cx.probe(node, if voters.contains(&node) { voters.clone() } else { Vec::new() });
    }
}

/// Rates the leader, and the full voters that reach all voters that it reaches. Its checks were `lateness` late on
/// average.
fn rate_voters(lateness: Span, replication: &Replication, common: &Common) -> Vec<Rating> {
    let own = common.config.node;
    let now = common.now;
    let from_leader = |node: NodeId| {
        // Heartbeats are more frequent than probes, so their average also shows a link that is only slow at times.
        let average = replication.followers.responsive(common, node)?.round_trip.mean()?;
        Some(Distance { current: with_wait(average, lateness), usual: common.round_trips.to(node, now)?.usual })
    };
    let reported = |from: NodeId, to: NodeId| common.round_trips.reply(from, now)?.round_trip_to(to);
    let between = |one: NodeId, other: NodeId| {
        if one == own || other == own {
            return from_leader(if one == own { other } else { one });
        }
        // A process that seldom runs measures short round trips, because it probes while it runs.
        let there = reported(one, other)?;
        let back = reported(other, one)?;
        Some(Distance { current: there.latest.max(back.latest), usual: there.usual.min(back.usual) })
    };

    let mut reached = common.membership.voter_nodes();
    reached.retain(|node| *node != own && from_leader(*node).is_some());
    let mut ratings = Vec::new();
    for voter in common.membership.known().into_iter().flat_map(|members| &members.voters) {
        let node = voter.node;
        let reaches_all = reached.iter().all(|other| *other == node || between(node, *other).is_some());
        if reaches_all && !voter.incarnation.is_witness() {
            ratings.extend(rate(node, |other| between(node, other), common));
        }
    }
    ratings
}

/// Rates the leader by the probes that it has sent `since` then, once a quorum has replied.
fn rate_unloaded(since: Time, lateness: Span, common: &Common) -> Option<Rating> {
    let distance = |node: NodeId| {
        let reply = common.round_trips.reply(node, common.now).filter(|reply| reply.sent_at >= since)?;
        let usual = common.round_trips.to(node, common.now)?.usual;
        Some(Distance { current: with_wait(reply.took, lateness), usual })
    };
    rate(common.config.node, distance, common)
}

/// Adds the wait for a processor to a round trip of the leader. A request arrives in the middle of a pause on average.
fn with_wait(round_trip: Span, lateness: Span) -> Span {
    Span(round_trip.0.saturating_add(lateness.0 / 2))
}

/// Rates a voter with these distances to the others; `None` if it reaches no quorum.
fn rate(node: NodeId, distance: impl Fn(NodeId) -> Option<Distance>, common: &Common) -> Option<Rating> {
    let mut distances = BTreeMap::from([(node, Distance::default())]);
    for other in common.membership.voter_nodes().into_iter().filter(|other| *other != node) {
        distances.extend(distance(other).map(|distance| (other, distance)));
    }
    let to_quorum = |time_of: fn(&Distance) -> Span| {
        let is_enough = |limit: &Span| {
            let is_within = |node: NodeId| distances.get(&node).is_some_and(|distance| time_of(distance) <= *limit);
            common.membership.is_quorum_of(|member| is_within(member.node))
        };
        distances.values().map(time_of).filter(is_enough).min()
    };
    let preference = &common.preference;
    let is_requested = node == common.config.node && preference.is_requested(common.now);
    Some(Rating {
        node,
        delay: to_quorum(|distance| distance.current)?,
        usual_delay: to_quorum(|distance| distance.usual)?,
        is_preferred: is_requested || preference.is_in_preferred_zone(node),
    })
}

/// Records how well each follower would lead, for the order of succession and for balancing.
fn record_fitness(ratings: &[Rating], replication: &mut Replication, common: &Common) {
    let shortest = ratings.iter().map(|rating| rating.delay).min().unwrap_or_default();
    replication.followers.set_fitness(|node| match ratings.iter().find(|rating| rating.node == node) {
        Some(rating) if rating.is_slow(shortest, 100, common) => Fitness::Slow,
        Some(rating) if rating.is_preferred => Fitness::Preferred,
        _ => Fitness::Ordinary,
    });
}

/// The voters that would soon hand the leadership on, so that balancing must not choose them.
pub(super) fn avoided(replication: &Replication, common: &Common) -> Vec<NodeId> {
    let voters = || common.membership.known().into_iter().flat_map(|members| &members.voters);
    let is_preferred = |node| common.preference.is_in_preferred_zone(node);
    let has_preferred = voters().any(|voter| !voter.incarnation.is_witness() && is_preferred(voter.node));
    let is_slow = |node| replication.followers.get(node).is_some_and(|follower| follower.fitness == Fitness::Slow);
    voters().map(|voter| voter.node).filter(|node| is_slow(*node) || (has_preferred && !is_preferred(*node))).collect()
}
