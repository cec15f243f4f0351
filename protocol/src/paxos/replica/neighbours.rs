//! Detects that another group was rolled back, for example by restoring it alone from a backup.
//!
//! Such a group agrees with itself, but has forgotten transfers whose other halves exist, so its money can be spent twice. Each
//! leader therefore tells the replicas of all other groups how far its log has come, and they keep that on their disks. If a later
//! report contradicts an earlier one, the roles of this node exchange no more messages with that group. That ends when the group
//! has its entries again, or an operator accepts the loss. The alarm is on disk, too, and goes to the other replicas of this group:
//! its leader may be too new to know better, or be cut off from the sender of the report.
//!
//! A leader whose log does not grow soon reports to only a few replicas at a time, so that an idle node's traffic does not depend on
//! the size of the cluster. The placement group trades with no group, and takes no part.
//!
//! This is not in the replicated state, because groups that log each other's positions would never be idle. Reports name only
//! applied entries, so a late one, or one of a deposed leader, contradicts nothing.

use std::collections::{BTreeMap, BTreeSet};

use crate::ids::{GroupId, NodeId, Slot};
use crate::ledger::Ledger;
use crate::message::address::{Address, RoleKind};
use crate::message::txn::LogPosition;
use crate::message::{LocalMessage, TxnMessage};
use crate::placement::cluster::{GroupFact, GroupStage};
use crate::role::Effects;
use crate::time::{Span, Time, Timestamp};
use crate::wal::lineage::Lineage;
use crate::wal::record::{Neighbour, Record};

use super::acceptor::Acceptor;
use super::common::Context;

/// Interval between two reports of a leader.
const REPORT_EVERY: Span = Span::from_millis(1_000);
/// The number of reports of the same position that go to all replicas.
const REPEATS: usize = 3;
/// The number of replicas that get each later report.
const IDLE_RECEIVERS: usize = 8;
/// The number of such reports after which the next replicas get their turn. High, because each may need a new connection.
const IDLE_TURN: usize = 60;
/// Minimum interval between two writes: short enough that no report waits for the next one of its group.
const WRITE_AGAIN: Span = Span::from_millis(900);

/// What a replica knows about the other groups.
#[derive(Clone, Debug, Default)]
pub(super) struct Neighbours {
    // The full replicas of the other open groups.
    replicas: BTreeSet<(GroupId, NodeId)>,
    known: BTreeMap<GroupId, Neighbour>,
    // The groups that went back, as the other roles of this node know them.
    told: Vec<GroupId>,
    // Whether `known` has changed since it was written, and when it may be written again.
    is_unwritten: bool,
    write_at: Time,
    report_at: Time,
    // The last position, and how often it was reported.
    reported: (Slot, usize),
    announced: Timestamp,
}

impl Neighbours {
    /// From the recovered records.
    pub(super) fn new(rows: Vec<Neighbour>) -> Neighbours {
        Neighbours { known: rows.into_iter().map(|row| (row.group, row)).collect(), ..Neighbours::default() }
    }

    /// The groups that have gone back in time.
    pub(super) fn went_back(&self) -> Vec<GroupId> {
        self.known.values().filter(|row| row.went_back).map(|row| row.group).collect()
    }

    /// The greatest timestamp that another group has reported.
    pub(super) fn announced(&self) -> Timestamp {
        self.announced
    }

    /// Handles the groups in the node's cluster map.
    pub(super) fn on_groups(&mut self, groups: &[GroupFact], cx: &mut Context<'_>) {
        let (own, before) = (cx.common.config.group, std::mem::take(&mut self.replicas));
        let trades = groups.iter().all(|fact| fact.group != own || fact.is_data());
        for fact in groups.iter().filter(|fact| trades && fact.is_data() && fact.group != own) {
            if fact.stage == GroupStage::Closed {
                self.known.remove(&fact.group);
            } else if fact.stage == GroupStage::Open {
                let full = fact.nodes().filter(|node| !fact.witnesses.contains(node));
                self.replicas.extend(full.map(|node| (fact.group, node)));
            }
        }
        if !self.replicas.is_subset(&before) {
            self.reported.1 = 0;
        }
        self.tell_roles(cx.effects);
    }

    /// Reports with the next turn, because the leader is new, or a node has returned.
    pub(super) fn hurry(&mut self) {
        (self.report_at, self.reported.1) = (Time(0), 0);
    }

    /// Tells the other groups how far this one has come, if that is due. Only for the leader's replica, whose heartbeats give it
    /// enough turns.
    pub(super) fn report(&mut self, ledger: &Ledger, cx: &mut Context<'_>) {
        if cx.common.now < self.report_at || self.replicas.is_empty() {
            return;
        }
        self.report_at = cx.common.now + REPORT_EVERY;
        let (group, lineage) = (cx.common.config.group, ledger.lineage().clone());
        let position = LogPosition {
            group,
            lineage,
            applied: ledger.applied(),
            date: ledger.date(),
            last: ledger.timeline().last(),
        };
        for (group, node) in self.next_receivers(group, ledger.applied()) {
            let to = Address { node, group, role: RoleKind::Replica };
            cx.effects.send_txn(to, TxnMessage::LogPosition(position.clone()));
        }
    }

    /// The replicas that get the next report of the group `own`.
    fn next_receivers(&mut self, own: GroupId, applied: Slot) -> Vec<(GroupId, NodeId)> {
        let repeats = if self.reported.0 == applied { self.reported.1 } else { 0 };
        self.reported = (applied, repeats.saturating_add(1));
        let mut all = Vec::from_iter(self.replicas.iter().copied());
        if repeats >= REPEATS && all.len() > IDLE_RECEIVERS {
            // Each group begins behind its own id, so that the receivers differ.
            let first = all.partition_point(|(group, _)| *group < own) + repeats / IDLE_TURN * IDLE_RECEIVERS;
            all.rotate_left(first % self.replicas.len());
            all.truncate(IDLE_RECEIVERS);
        }
        all
    }

    /// Handles the report of another group, or the alarm of a voter of this one.
    pub(super) fn on_position(
        &mut self,
        from: Address,
        position: &LogPosition,
        acceptor: &mut Acceptor,
        cx: &mut Context<'_>,
    ) {
        let LogPosition { group, ref lineage, applied, date, last } = *position;
        let is_alarm = from.group == cx.common.config.group;
        let is_trusted = match is_alarm {
            // A witness trades with no group, and gets no report that would end the alarm.
            true if cx.common.is_witness() => false,
            true => {
                self.replicas.iter().any(|(other, _)| *other == group)
                    && cx.common.membership.electorate().contains(&from.node)
            }
            false => from.group == group && self.replicas.contains(&(group, from.node)),
        };
        let Some(mark) = lineage.mark(applied).filter(|_| is_trusted) else { return };
        self.announced = self.announced.max(last);
        let (known, now) = (self.known.get(&group).copied(), Neighbour { group, mark, date, went_back: is_alarm });
        // The dates of a log never go back. They reveal a shorter log whose ballots have not caught up with the lost ones.
        let is_lost = |known: &Neighbour| {
            lineage.contradicts(applied, known.mark) || mark.length < known.mark.length && date > known.date
        };
        let next = match known.filter(is_lost) {
            Some(lost) if !is_alarm => {
                raise_alarm(lost, cx);
                Neighbour { went_back: true, ..lost }
            }
            // Without an alarm of its own, this replica may only know the log that has replaced the lost one.
            _ if is_alarm && known.is_none_or(|known| !known.went_back) => now,
            _ => known.filter(|known| known.mark.length > mark.length).unwrap_or(now),
        };
        self.is_unwritten |= self.known.insert(group, next) != Some(next);
        if self.tell_roles(cx.effects) || self.is_unwritten && cx.common.now >= self.write_at {
            self.write(acceptor, cx);
        }
    }

    /// Forgets how far a group had come, because an operator accepts that it has lost entries.
    pub(super) fn accept_loss(&mut self, group: GroupId, acceptor: &mut Acceptor, cx: &mut Context<'_>) {
        if self.known.remove(&group).is_some() {
            self.write(acceptor, cx);
        }
        self.tell_roles(cx.effects);
    }

    fn write(&mut self, acceptor: &mut Acceptor, cx: &mut Context<'_>) {
        (self.is_unwritten, self.write_at) = (false, cx.common.now + WRITE_AGAIN);
        acceptor.persist(vec![Record::Neighbours(self.known.values().copied().collect())], cx.effects);
    }

    /// Tells the roles that talk to other groups which ones went back; returns whether that is news.
    fn tell_roles(&mut self, effects: &mut Effects) -> bool {
        let went_back = self.went_back();
        let is_news = std::mem::replace(&mut self.told, went_back) != self.told;
        if is_news {
            for role in [RoleKind::Coordinator, RoleKind::Participant, RoleKind::Mover] {
                effects.send_local(role, LocalMessage::WentBack(self.told.clone()));
            }
        }
        is_news
    }
}

/// Tells the other replicas of this group which entries another group has lost.
fn raise_alarm(Neighbour { group, mark, date, .. }: Neighbour, cx: &mut Context<'_>) {
    let mut lineage = Lineage::default();
    lineage.push(mark.leadership);
    let position = LogPosition { group, lineage, applied: mark.length, date, last: Timestamp(0) };
    for node in cx.common.membership.nodes().into_iter().filter(|node| *node != cx.common.config.node) {
        let to = Address { node, group: cx.common.config.group, role: RoleKind::Replica };
        cx.effects.send_txn(to, TxnMessage::LogPosition(position.clone()));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ids::{Ballot, ReplicaId};
    use crate::message::Message;
    use crate::paxos::Replica;
    use crate::paxos::testing::lone_replica;
    use crate::role::{Effect, Input, Role};
    use crate::time::Date;
    use crate::wal::lineage::Leadership;
    use crate::wal::record::Recovered;

    const G2: GroupId = GroupId(2);

    /// A replica of g1 with these rows on its disk; g2 is on n2.
    fn start(neighbours: Vec<Neighbour>) -> Replica {
        let mut replica = lone_replica(Recovered { neighbours, ..Recovered::default() });
        step(&mut replica, Input::Groups(vec![GroupFact::founding(G2, vec![NodeId(2)], Vec::new())]));
        replica
    }

    /// Returns the rows that the step writes.
    fn step(replica: &mut Replica, input: Input) -> Vec<Neighbour> {
        let mut effects = Effects::new(Address { node: NodeId(1), group: GroupId(1), role: RoleKind::Replica });
        replica.step(Time(1), input, &mut effects);
        let rows = |effect| match effect {
            Effect::Persist { mut records, .. } => match records.pop()? {
                Record::Neighbours(rows) => Some(rows),
                _ => None,
            },
            _ => None,
        };
        std::iter::from_fn(|| effects.pop()).find_map(rows).unwrap_or_default()
    }

    /// A report of g2, whose leaders have these rounds and first slots.
    fn report(node: u16, leaders: &[(u64, u64)], applied: u64, date: u64) -> Input {
        let mut lineage = Lineage::default();
        for (round, slot) in leaders.iter().copied() {
            lineage.push(Leadership {
                ballot: Ballot { round, replica: ReplicaId(1) },
                slot: Slot(slot),
                date: Date(0),
            });
        }
        let position = LogPosition { group: G2, lineage, applied: Slot(applied), date: Date(date), last: Timestamp(0) };
        let from = Address { node: NodeId(node), group: G2, role: RoleKind::Replica };
        Input::Message { from, message: Message::Txn(TxnMessage::LogPosition(position)) }
    }

    /// Whether a replica distrusts g2 after it has heard of 30 entries, has restarted, and has got these reports.
    fn distrusts(reports: impl IntoIterator<Item = Input>) -> bool {
        let mut replica = start(step(&mut start(Vec::new()), report(2, &[(1, 0), (5, 20)], 30, 100)));
        reports.into_iter().for_each(|report| drop(step(&mut replica, report)));
        replica.status().went_back == [G2]
    }

    #[test]
    fn a_group_that_has_lost_entries_is_noticed_however_it_goes_on() {
        assert!(distrusts([report(2, &[(1, 0), (5, 20), (6, 29)], 30, 200)]), "one entry is lost");
        assert!(distrusts([report(2, &[(1, 0), (2, 10)], 11, 200)]), "a shorter log with lower ballots");
        assert!(distrusts([report(2, &[(1, 0), (9, 10)], 99, 200)]), "it has written more since");
        assert!(distrusts([report(2, &[(1, 0), (2, 10)], 11, 200), report(2, &[(1, 0)], 5, 10)]), "a late report");
    }

    #[test]
    fn the_alarm_outlasts_a_restart() {
        let mut replica = start(step(&mut start(Vec::new()), report(2, &[(1, 0), (5, 20)], 30, 100)));
        let written = step(&mut replica, report(2, &[(1, 0), (2, 10)], 11, 200));
        assert_eq!(start(written).status().went_back, [G2]);
    }

    #[test]
    fn a_replica_that_only_knows_the_restored_log_takes_the_alarm_of_a_voter() {
        let alarm = |node| {
            let Input::Message { from, message } = report(node, &[(5, 20)], 30, 100) else { unreachable!() };
            Input::Message { from: Address { group: GroupId(1), ..from }, message }
        };
        let restored = || report(2, &[(1, 0), (9, 10)], 99, 200);
        let right_disks = report(2, &[(1, 0), (5, 20), (6, 30)], 31, 300);
        let mut replica = start(Vec::new());
        let distrusts = [restored(), alarm(7), alarm(1), restored(), right_disks].map(|input| {
            step(&mut replica, input);
            replica.status().went_back == [G2]
        });
        assert_eq!(distrusts, [false, false, true, true, false]);
    }

    #[test]
    fn late_reports_strangers_and_the_right_disks_raise_no_alarm() {
        assert!(!distrusts([report(2, &[(1, 0)], 15, 50), report(2, &[(1, 0), (5, 20)], 25, 100)]));
        assert!(!distrusts([report(3, &[(1, 0), (2, 10)], 11, 200)]));
        assert!(!distrusts([report(2, &[(1, 0), (2, 10)], 11, 200), report(2, &[(1, 0), (5, 20), (6, 30)], 31, 300)]));
    }

    #[test]
    fn an_idle_group_reports_to_few_replicas_at_a_time_and_to_all_in_turn() {
        let replicas = (2..=21).map(|n| (GroupId(n), NodeId(n))).collect();
        let mut neighbours = Neighbours { replicas, ..Neighbours::default() };
        let mut next = |applied| neighbours.next_receivers(GroupId(1), Slot(applied));
        assert_eq!([7, 7, 7, 7, 8, 8, 8, 8].map(|applied| next(applied).len()), [20, 20, 20, 8, 20, 20, 20, 8]);
        assert_eq!((0..3 * IDLE_TURN).flat_map(|_| next(8)).collect::<BTreeSet<_>>().len(), 20);
    }
}
