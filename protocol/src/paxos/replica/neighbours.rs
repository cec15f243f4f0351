//! Notices that another group has gone back in time: all its replicas were restored from a backup, and the rest of the cluster was not.
//!
//! Such a group agrees with itself, but has forgotten transfers whose other halves exist, so its money can be spent twice. Each
//! leader therefore tells the replicas of all other groups how far its log has come, and they keep that on their disks. If a later
//! report contradicts an earlier one, the roles of this node exchange no more messages with that group. That ends when the group
//! has its entries again, or an operator accepts the loss.
//!
//! This is not in the replicated state, because groups that log each other's positions would never be idle. Reports name only
//! applied entries, so a late one, or one of a deposed leader, contradicts nothing.

use std::collections::{BTreeMap, BTreeSet};

use crate::ids::{GroupId, NodeId};
use crate::ledger::Ledger;
use crate::message::address::{Address, RoleKind};
use crate::message::txn::LogPosition;
use crate::message::{LocalMessage, TxnMessage};
use crate::placement::cluster::{GroupFact, GroupStage};
use crate::role::Effects;
use crate::time::{Span, Time};
use crate::wal::record::{Neighbour, Record};

use super::acceptor::Acceptor;
use super::common::Context;

/// Interval between two reports of a leader.
const REPORT_EVERY: Span = Span::from_millis(1_000);
/// Minimum interval between two writes: short enough that no report waits for the next one of its group.
const WRITE_AGAIN: Span = Span::from_millis(900);

/// What a replica knows about the other groups.
#[derive(Clone, Debug, Default)]
pub(super) struct Neighbours {
    // The full replicas of the other open groups.
    replicas: BTreeSet<(GroupId, NodeId)>,
    known: BTreeMap<GroupId, Neighbour>,
    went_back: BTreeSet<GroupId>,
    // Whether `known` has changed since it was written, and when it may be written again.
    is_unwritten: bool,
    write_at: Time,
    report_at: Time,
}

impl Neighbours {
    /// From the recovered records.
    pub(super) fn new(rows: Vec<Neighbour>) -> Neighbours {
        Neighbours { known: rows.into_iter().map(|row| (row.group, row)).collect(), ..Neighbours::default() }
    }

    /// The groups that have gone back in time.
    pub(super) fn went_back(&self) -> Vec<GroupId> {
        self.went_back.iter().copied().collect()
    }

    /// Handles the groups in the node's cluster map.
    pub(super) fn on_groups(&mut self, groups: &[GroupFact], cx: &mut Context<'_>) {
        self.replicas.clear();
        for fact in groups.iter().filter(|fact| fact.group != cx.common.config.group) {
            if fact.stage == GroupStage::Closed {
                self.known.remove(&fact.group);
                self.set_went_back(fact.group, false, cx.effects);
            } else if fact.stage == GroupStage::Open {
                let full = fact.nodes().filter(|node| !fact.witnesses.contains(node));
                self.replicas.extend(full.map(|node| (fact.group, node)));
            }
        }
    }

    /// Reports with the next turn, because the leader is new, or a node has returned.
    pub(super) fn hurry(&mut self) {
        self.report_at = Time(0);
    }

    /// Tells the other groups how far this one has come, if that is due. Only for the leader's replica, whose heartbeats give it
    /// enough turns.
    pub(super) fn report(&mut self, ledger: &Ledger, cx: &mut Context<'_>) {
        if cx.common.now < self.report_at || self.replicas.is_empty() {
            return;
        }
        self.report_at = cx.common.now + REPORT_EVERY;
        let (group, lineage) = (cx.common.config.group, ledger.lineage().clone());
        let position = LogPosition { group, lineage, applied: ledger.applied(), date: ledger.date() };
        for (group, node) in self.replicas.iter().copied() {
            let to = Address { node, group, role: RoleKind::Replica };
            cx.effects.send_txn(to, TxnMessage::LogPosition(position.clone()));
        }
    }

    /// Handles the report of another group.
    pub(super) fn on_position(
        &mut self,
        from: Address,
        position: &LogPosition,
        acceptor: &mut Acceptor,
        cx: &mut Context<'_>,
    ) {
        let LogPosition { group, ref lineage, applied, date } = *position;
        let is_member = from.group == group && self.replicas.contains(&(group, from.node));
        let Some(mark) = lineage.mark(applied).filter(|_| is_member) else { return };
        let (known, now) = (self.known.get(&group).copied(), Neighbour { group, mark, date });
        // The dates of a log never go back. They reveal a shorter log whose ballots have not caught up with the lost ones.
        let is_lost = |known: Neighbour| {
            lineage.contradicts(applied, known.mark) || mark.length < known.mark.length && date > known.date
        };
        if known.is_some_and(is_lost) {
            self.set_went_back(group, true, cx.effects);
        } else if known.is_none_or(|known| known.mark.length <= mark.length) {
            self.set_went_back(group, false, cx.effects);
            self.is_unwritten |= self.known.insert(group, now) != Some(now);
        }
        if self.is_unwritten && cx.common.now >= self.write_at {
            self.write(acceptor, cx);
        }
    }

    /// Forgets how far a group had come, because an operator accepts that it has lost entries.
    pub(super) fn accept_loss(&mut self, group: GroupId, acceptor: &mut Acceptor, cx: &mut Context<'_>) {
        if self.known.remove(&group).is_some() {
            self.write(acceptor, cx);
        }
        self.set_went_back(group, false, cx.effects);
    }

    fn write(&mut self, acceptor: &mut Acceptor, cx: &mut Context<'_>) {
        (self.is_unwritten, self.write_at) = (false, cx.common.now + WRITE_AGAIN);
        acceptor.persist(vec![Record::Neighbours(self.known.values().copied().collect())], cx.effects);
    }

    fn set_went_back(&mut self, group: GroupId, went_back: bool, effects: &mut Effects) {
        if if went_back { self.went_back.insert(group) } else { self.went_back.remove(&group) } {
            for role in [RoleKind::Coordinator, RoleKind::Participant, RoleKind::Mover] {
                effects.send_local(role, LocalMessage::WentBack(self.went_back()));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ids::{Ballot, ReplicaId, Slot};
    use crate::message::Message;
    use crate::paxos::Replica;
    use crate::paxos::testing::lone_replica;
    use crate::role::{Effect, Input, Role};
    use crate::time::Date;
    use crate::wal::lineage::{Leadership, Lineage};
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
        let position = LogPosition { group: G2, lineage, applied: Slot(applied), date: Date(date) };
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
    fn late_reports_strangers_and_the_right_disks_raise_no_alarm() {
        assert!(!distrusts([report(2, &[(1, 0)], 15, 50), report(2, &[(1, 0), (5, 20)], 25, 100)]));
        assert!(!distrusts([report(3, &[(1, 0), (2, 10)], 11, 200)]));
        assert!(!distrusts([report(2, &[(1, 0), (2, 10)], 11, 200), report(2, &[(1, 0), (5, 20), (6, 30)], 31, 300)]));
    }
}
