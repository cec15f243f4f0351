//! Decides when to suspect a silent leader. A wrong suspicion costs an election, but never safety.
//!
//! Heartbeats share their connection with the entries, so they are late while a large entry is on its way. A
//! [`Backlog`] that makes progress therefore counts as a sign of life, for a limited time.

use std::collections::BTreeSet;

use drachma_protocol::ids::{NodeId, ReplicaId};
use drachma_protocol::time::{Span, Time};

use crate::role::Backlog;

/// The longest silence that a backlog excuses, so that a trickle cannot keep a useless leader in office. The largest
/// entry takes 34 s to reach two followers through one link of 2 Mbit/s.
pub(super) const MAX_EXCUSED_SILENCE: Span = Span::from_millis(40_000);
/// How long each replica in the succession waits for the previous one, in addition to the round trip between them.
/// Without that, it would campaign before the other's `Prepare` arrives, and win with a higher ballot.
const SUCCESSION_STEP: Span = Span::from_millis(60);

/// Whether a node's next message may be waiting behind `backlog`. The last one arrived at `last_heard`, and the next
/// one was due within `timeout`.
pub(super) fn excuses_silence(backlog: &Backlog, last_heard: Time, timeout: Span, now: Time) -> bool {
    backlog.since < last_heard + timeout && now.since(last_heard) < MAX_EXCUSED_SILENCE
}

/// Suspects a leader, depending on the measured rhythm of its heartbeats.
#[derive(Clone, Debug)]
pub(super) struct FailureDetector {
    min_timeout: Span,
    // `None` if no further heartbeat is on its way.
    last_heartbeat: Option<Time>,
    // The last heartbeat, or the last report of a backlog that holds up the next one.
    last_sign_of_life: Time,
    // Moving averages of the interval between heartbeats and of its deviation, in microseconds (Jacobson, 1988).
    gap: u64,
    deviation: u64,
    succession: Vec<ReplicaId>,
    // Nodes whose connection is broken.
    down: BTreeSet<NodeId>,
}

impl FailureDetector {
    /// Creates a detector that has seen no heartbeat. `min_timeout` is the shortest suspicious silence.
    pub(super) fn new(min_timeout: Span) -> FailureDetector {
        let succession = Vec::new();
        let down = BTreeSet::new();
        FailureDetector {
            min_timeout,
            last_heartbeat: None,
            last_sign_of_life: Time(0),
            gap: 0,
            deviation: 0,
            succession,
            down,
        }
    }

    /// Records a heartbeat. `succession` is the order in which replicas should campaign if the leader fails.
    pub(super) fn on_heartbeat(&mut self, now: Time, succession: Vec<ReplicaId>) {
        assert!(now >= self.last_sign_of_life, "time does not go back");
        let gap = now.since(self.last_sign_of_life).0.min(self.min_timeout.0 * 4);
        self.last_heartbeat = Some(now);
        self.last_sign_of_life = now;
        self.succession = succession;
        if self.gap == 0 {
            self.gap = gap.min(self.min_timeout.0);
            self.deviation = self.gap / 2;
            return;
        }
        let error = gap.abs_diff(self.gap);
        self.gap = (self.gap * 7 + gap) / 8;
        self.deviation = (self.deviation * 3 + error) / 4;
    }

    /// Records a backlog from the leader's node. Returns whether it counts as a sign of life.
    pub(super) fn on_backlog(&mut self, backlog: &Backlog, now: Time) -> bool {
        let is_excused = self.last_heartbeat.is_some_and(|last| excuses_silence(backlog, last, self.timeout(), now));
        let counts = is_excused && !self.is_down(backlog.node);
        if counts {
            self.last_sign_of_life = now;
        }
        counts
    }

    /// Records that the leader has stepped down, so that the backlog of its node's other groups excuses nothing.
    pub(super) fn on_leader_resigned(&mut self) {
        self.last_heartbeat = None;
    }

    /// Records that a connection was made or lost.
    pub(super) fn on_link(&mut self, node: NodeId, up: bool) {
        if up {
            self.down.remove(&node)
        } else {
            self.down.insert(node)
        };
    }

    pub(super) fn is_down(&self, node: NodeId) -> bool {
        self.down.contains(&node)
    }

    pub(super) fn suspects(&self, node: NodeId, now: Time) -> bool {
        self.is_down(node) || now.since(self.last_sign_of_life) >= self.timeout()
    }

    /// When the replica `me` suspects the leader if no heartbeat arrives: later for each position in the succession.
    /// `round_trip` is that to the other successors, and `spread` a random number below [`FailureDetector::SPREAD`].
    pub(super) fn election_deadline(&self, me: Option<ReplicaId>, round_trip: Span, now: Time, spread: u64) -> Time {
        let stagger = Span((SUCCESSION_STEP.0 + round_trip.0) * self.rank(me));
        self.last_sign_of_life.max(now) + self.timeout() + stagger + Span(spread)
    }

    /// Maximum random delay of a suspicion, in microseconds.
    pub(super) const SPREAD: u64 = SUCCESSION_STEP.0 / 2;

    /// How long the replica `me` waits for its predecessors after the connection to the leader broke.
    pub(super) fn delay_after_disconnect(&self, me: Option<ReplicaId>, round_trip: Span) -> Span {
        Span((SUCCESSION_STEP.0 / 3 + round_trip.0) * self.rank(me))
    }

    /// The duration of a suspicious silence: at least the configured time, at most four times that.
    fn timeout(&self) -> Span {
        Span((self.gap + 4 * self.deviation).clamp(self.min_timeout.0, self.min_timeout.0 * 4))
    }

    /// The position of a replica in the succession, from 0.
    fn rank(&self, replica: Option<ReplicaId>) -> u64 {
        let position = self.succession.iter().position(|other| Some(*other) == replica);
        position.unwrap_or(self.succession.len()) as u64
    }
}
