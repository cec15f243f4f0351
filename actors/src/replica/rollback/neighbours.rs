//! Remembers how far the other groups have come, in case one of them is set back to copies of its disks.
//!
//! Such a group agrees with itself, but has forgotten transfers, so its money could be spent twice. Each leader
//! therefore tells the replicas of all other groups how far its log has come, and they keep that on their disks. A
//! position is only replaced by one that includes it, unless an operator has dismissed it. Any other report is answered
//! with a [reminder](super::reminders).
//!
//! A leader whose log does not grow soon reports to only a few replicas at a time, so that an idle node's traffic does
//! not depend on the size of the cluster. The placement group takes part, because it could otherwise forget a
//! revocation.
//!
//! This is not in the replicated state, because groups that log each other's positions would never be idle.

use std::collections::{BTreeMap, BTreeSet};

use drachma_ledger::Ledger;
use drachma_protocol::ids::{GroupId, NodeId, Slot};
use drachma_protocol::log::claim::Claims;
use drachma_protocol::log::lineage::LogMark;
use drachma_protocol::log::record::{NeighbourProgress, WalRecord};
use drachma_protocol::message::TxnMessage;
use drachma_protocol::message::address::{Address, RoleKind};
use drachma_protocol::message::txn::{LogPosition, Reminder};
use drachma_protocol::placement::cluster::{GroupFact, GroupStage};
use drachma_protocol::time::{Span, Time, Timestamp};

use crate::replica::acceptor::Acceptor;
use crate::replica::common::Context;

/// Interval between two reports of a leader.
const REPORT_INTERVAL: Span = Span::from_millis(1_000);
/// The number of reports of the same position that go to all replicas.
const REPEATS: usize = 3;
/// The number of replicas that get each later report.
const IDLE_RECEIVERS: usize = 8;
/// The number of such reports after which the next replicas get their turn. High, because each may need a new
/// connection.
const IDLE_TURN: usize = 60;
/// Minimum interval between two writes: short enough that no report waits for the next one of its group.
const WRITE_INTERVAL: Span = Span::from_millis(900);

#[derive(Clone, Debug, Default)]
pub(super) struct Neighbours {
    // The replicas of other groups that may lead, and so report.
    reporters: BTreeSet<(GroupId, NodeId)>,
    // The full replicas of the other open groups, which get the reports of this one.
    replicas: BTreeSet<(GroupId, NodeId)>,
    known: BTreeMap<GroupId, NeighbourProgress>,
    // Whether `known` has changed since it was written, and when it may be written again.
    is_unwritten: bool,
    write_at: Time,
    report_at: Time,
    // The last reported position, and how often it was reported.
    reported: Slot,
    repeats: usize,
    announced: Timestamp,
    is_placement: bool,
}

impl Neighbours {
    pub(super) fn new(rows: Vec<NeighbourProgress>) -> Neighbours {
        Neighbours { known: rows.into_iter().map(|row| (row.group, row)).collect(), ..Neighbours::default() }
    }

    /// The entries that another group is known to have chosen.
    pub(super) fn mark(&self, group: GroupId) -> Option<LogMark> {
        self.known.get(&group).map(|row| row.mark)
    }

    /// The greatest timestamp that another group has reported.
    pub(super) fn announced(&self) -> Timestamp {
        self.announced
    }

    /// Handles the groups in the node's cluster map.
    pub(super) fn on_groups(&mut self, groups: &[GroupFact], own: GroupId) {
        let before = std::mem::take(&mut self.replicas);
        self.reporters.clear();
        self.is_placement = groups.iter().any(|fact| fact.group == own && !fact.is_data());
        for fact in groups.iter().filter(|fact| fact.group != own) {
            if fact.stage == GroupStage::Closed {
                self.known.remove(&fact.group);
            }
            for node in fact.nodes().filter(|node| fact.stage == GroupStage::Open && !fact.witnesses.contains(node)) {
                self.replicas.insert((fact.group, node));
                if !fact.read_only.contains(&node) || fact.joining.contains(&node) {
                    self.reporters.insert((fact.group, node));
                }
            }
        }
        if !self.replicas.is_subset(&before) {
            self.repeats = 0;
        }
    }

    /// Reports with the next turn, because the leader is new, or a node has returned.
    pub(super) fn report_soon(&mut self) {
        self.report_at = Time(0);
        self.repeats = 0;
    }

    /// Tells the other groups how far this one has come, if that is due. Only for the leader's replica, whose
    /// heartbeats give it enough turns.
    pub(super) fn report(&mut self, ledger: &Ledger, claims: &Claims, cx: &mut Context<'_>) {
        if cx.common.now < self.report_at || self.replicas.is_empty() {
            return;
        }
        self.report_at = cx.common.now + REPORT_INTERVAL;
        let group = cx.common.config.group;
        let lineage = ledger.lineage().clone();
        let position = LogPosition {
            group,
            lineage,
            applied: ledger.applied(),
            date: ledger.date(),
            // No cut includes the placement group.
            last: if self.is_placement { Timestamp(0) } else { ledger.timeline().last() },
            dismissed: claims.dismissed_marks(),
        };
        for (group, node) in self.next_receivers(group, ledger.applied()) {
            let to = Address { node, group, role: RoleKind::Replica };
            cx.effects.send_txn(to, TxnMessage::LogPosition(position.clone()));
        }
    }

    /// The replicas that get the next report of the group `own`.
    fn next_receivers(&mut self, own: GroupId, applied: Slot) -> Vec<(GroupId, NodeId)> {
        let repeats = if self.reported == applied { self.repeats } else { 0 };
        self.reported = applied;
        self.repeats = repeats.saturating_add(1);
        let mut all: Vec<_> = self.replicas.iter().copied().collect();
        if repeats >= REPEATS && all.len() > IDLE_RECEIVERS {
            // Each group begins behind its own id, so that the receivers differ.
            let first = all.partition_point(|(group, _)| *group < own) + repeats / IDLE_TURN * IDLE_RECEIVERS;
            all.rotate_left(first % self.replicas.len());
            all.truncate(IDLE_RECEIVERS);
        }
        all
    }

    /// Handles the report of another group.
    pub(super) fn on_position(
        &mut self,
        from: Address,
        position: &LogPosition,
        acceptor: &mut Acceptor,
        cx: &mut Context<'_>,
    ) {
        let LogPosition { group, ref lineage, applied, date, last, ref dismissed } = *position;
        let is_trusted = from.group == group && self.reporters.contains(&(group, from.node));
        if !is_trusted {
            return;
        }
        let Some(mark) = lineage.mark(applied) else { return };
        self.announced = self.announced.max(last);
        let is_dismissed = |known: LogMark| dismissed.iter().any(|mark| mark.includes(known));
        let known = self.mark(group);
        if known.is_some_and(|known| !lineage.has(mark.length, known) && !is_dismissed(known)) {
            // The report lacks entries that the group had before. Remind the group, which can tell a loss from a late
            // report.
            let reminder = Reminder { group: cx.common.config.group, mark: known, wants_reply: false };
            for (_, node) in self.reporters.iter().filter(|(other, _)| *other == group) {
                let to = Address { node: *node, group, role: RoleKind::Replica };
                cx.effects.send_txn(to, TxnMessage::Reminder(reminder));
            }
        } else {
            let next = NeighbourProgress { group, mark: lineage.last_write(mark), date };
            self.is_unwritten |= self.known.insert(group, next) != Some(next);
        }
        if self.is_unwritten && cx.common.now >= self.write_at {
            self.is_unwritten = false;
            self.write_at = cx.common.now + WRITE_INTERVAL;
            acceptor.persist(vec![WalRecord::Neighbours(self.known.values().copied().collect())], cx.effects);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_idle_group_reports_to_few_replicas_at_a_time_and_to_all_in_turn() {
        let replicas = (2..=21).map(|n| (GroupId(n), NodeId(n))).collect();
        let mut neighbours = Neighbours { replicas, ..Neighbours::default() };
        let mut next = |applied| neighbours.next_receivers(GroupId(1), Slot(applied));
        assert_eq!([7, 7, 7, 7, 8, 8, 8, 8].map(|applied| next(applied).len()), [20, 20, 20, 8, 20, 20, 20, 8]);
        assert_eq!((0..3 * IDLE_TURN).flat_map(|_| next(8)).collect::<BTreeSet<_>>().len(), 20);
    }
}
