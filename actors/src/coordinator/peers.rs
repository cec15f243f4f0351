//! Per-group coordinator state: open transaction counts and probe timers.

use std::collections::BTreeMap;

use drachma_protocol::ids::{GroupId, NodeId};
use drachma_protocol::time::{Span, Time};

use crate::two_phase_commit::role::Context;

/// Interval between probes of a group that responds.
const INTERVAL: Span = Span::from_millis(1_000);
/// A new leader is probed at once, unless the last change is more recent than this. A deposed leader answers probes,
/// too, so the alternating replies of two nodes would cause one probe after another.
const NEW_LEADER_PAUSE: Span = Span::from_millis(5);

/// All other groups so far.
#[derive(Clone, Debug, Default)]
pub(super) struct Peers(BTreeMap<GroupId, Peer>);

#[derive(Clone, Debug)]
struct Peer {
    // The number of transactions with it that are undecided, or whose decisions it has not acknowledged: while there
    // are any, it owes responses.
    load: usize,
    // When the next round of probes begins if the group sends nothing until then, and when in any case.
    if_silent: Time,
    at_latest: Time,
    // The earliest time at which a change of its leader causes a round.
    if_new_leader: Time,
    // Where the current round continues after the next response.
    next: Option<ProbeCursor>,
    last_probe: Option<SentProbe>,
}

#[derive(Clone, Copy, Debug)]
struct SentProbe {
    node: NodeId,
    at: Time,
}

/// A position in a round: first the undecided transactions, then the decisions, each from the end of their table. A
/// removal only moves the last row, to an earlier position, so a round misses none that stays.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) enum ProbeCursor {
    Undecided(usize),
    Decided(usize),
}

impl ProbeCursor {
    pub(super) const FIRST: ProbeCursor = ProbeCursor::Undecided(usize::MAX);
}

impl Peers {
    /// Counts a transaction for these groups. Those that owed nothing before are probed at `due`, unless they are heard
    /// until then.
    pub(super) fn add(&mut self, groups: impl IntoIterator<Item = GroupId>, due: Time) {
        for group in groups {
            let new = || Peer {
                load: 0,
                if_silent: due,
                at_latest: due + INTERVAL,
                if_new_leader: Time(0),
                next: None,
                last_probe: None,
            };
            let peer = self.0.entry(group).or_insert_with(new);
            if peer.load == 0 {
                *peer = new();
            }
            peer.load += 1;
        }
    }

    /// Removes a transaction of these groups.
    ///
    /// # Panics
    /// If it was not counted.
    pub(super) fn remove(&mut self, groups: impl IntoIterator<Item = GroupId>) {
        for group in groups {
            let peer = self.0.get_mut(&group).expect("only counted transactions are removed");
            peer.load = peer.load.checked_sub(1).expect("only counted transactions are removed");
        }
    }

    /// The first of these groups that has `limit` transactions or more.
    pub(super) fn first_at_limit(&self, mut groups: impl Iterator<Item = GroupId>, limit: usize) -> Option<GroupId> {
        groups.find(|group| self.0.get(group).is_some_and(|peer| peer.load >= limit))
    }

    pub(super) fn owing(&self) -> impl Iterator<Item = GroupId> {
        self.0.iter().filter(|(_, peer)| peer.load > 0).map(|(group, _)| *group)
    }

    pub(super) fn on_leader_message(&mut self, group: GroupId, node: NodeId, cx: &mut Context<'_>) {
        let is_new_leader = cx.shared.leaders.heard(group, node, cx.now);
        let Some(peer) = self.0.get_mut(&group) else { return };
        peer.if_silent = cx.now + cx.shared.probe_after;
        if is_new_leader {
            peer.at_latest = peer.at_latest.min(peer.if_new_leader.max(cx.now));
            peer.if_new_leader = cx.now + NEW_LEADER_PAUSE;
        }
    }

    /// Messages to a group may be lost: probes it by `due`, even if it responds to others meanwhile.
    pub(super) fn probe_by(&mut self, group: GroupId, due: Time) {
        if let Some(peer) = self.0.get_mut(&group) {
            peer.at_latest = peer.at_latest.min(due);
        }
    }

    pub(super) fn probe_all(&mut self, now: Time) {
        for peer in self.0.values_mut() {
            peer.at_latest = now;
        }
    }

    /// The connection to a node was lost: probes all groups to which messages went through it.
    pub(super) fn on_link_lost(&mut self, node: NodeId, cx: &Context<'_>) {
        let groups = self.0.iter_mut().filter(|(group, _)| cx.shared.leaders.has_asked(**group, node));
        for (_, peer) in groups {
            peer.last_probe = None;
            peer.at_latest = cx.now;
        }
    }

    /// When the next round of probes begins.
    pub(super) fn deadline(&self) -> Option<Time> {
        self.0.values().filter(|peer| peer.load > 0).map(|peer| peer.if_silent.min(peer.at_latest)).min()
    }

    /// Begins the rounds that are due; returns their groups. A round waits while the last probe may be on its way,
    /// because both replies would name the same missing messages, and each would have them sent again.
    pub(super) fn begin_rounds(&mut self, cx: &Context<'_>) -> Vec<GroupId> {
        let is_due = |peer: &Peer| peer.load > 0 && peer.if_silent.min(peer.at_latest) <= cx.now;
        let mut begun = Vec::new();
        for (group, peer) in self.0.iter_mut().filter(|(_, peer)| is_due(peer)) {
            let until = peer.last_probe.and_then(|probe| cx.shared.leaders.awaited_until(*group, probe.node, probe.at));
            if let Some(until) = until.filter(|until| cx.now < *until) {
                peer.if_silent = until;
                peer.at_latest = until;
                continue;
            }
            peer.at_latest = cx.now + INTERVAL;
            peer.next = Some(ProbeCursor::FIRST);
            begun.push(*group);
        }
        begun
    }

    /// Where the round of a group continues; `None` if it has ended.
    pub(super) fn cursor(&self, group: GroupId) -> Option<ProbeCursor> {
        self.0.get(&group)?.next
    }

    /// Records that a part of the round was sent, and where the round continues.
    pub(super) fn on_probe_sent(&mut self, group: GroupId, next: Option<ProbeCursor>, cx: &Context<'_>) {
        if let Some(peer) = self.0.get_mut(&group) {
            peer.next = next;
            peer.last_probe = cx.shared.leaders.last_contact(group).map(|node| SentProbe { node, at: cx.now });
            peer.if_silent = cx.now + cx.shared.probe_after;
        }
    }
}
