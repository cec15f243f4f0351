//! Exchanges *reminders*, which tell a group how far its log is known to have come, and decides which of them become
//! [claims](super::claims).
//!
//! A replica asks the other groups before its first election, and compares with the replicas of its own group whenever
//! one becomes reachable. Every node gets an answer, because an old copy may still count itself among the members.
//!
//! The voters of any group are trusted. But old copies have an old cluster map, which lacks the voters that were added
//! since. So for a short time after a start without a leader, a node that is in no known group is trusted, too.

use std::collections::{BTreeMap, BTreeSet};

use drachma_protocol::ids::{Ballot, GroupId, NodeId};
use drachma_protocol::log::claim::{Claim, ClaimSource};
use drachma_protocol::message::TxnMessage;
use drachma_protocol::message::address::{Address, RoleKind};
use drachma_protocol::message::paxos::Prepare;
use drachma_protocol::message::txn::Reminder;
use drachma_protocol::placement::cluster::{GroupFact, GroupStage};
use drachma_protocol::time::{Span, Time};

use super::Replica;
use super::common::Common;
use crate::role::{Effects, LocalMessage};

/// Minimum interval between two questions to a silent group.
const RETRY_INTERVAL: Span = Span::from_millis(100);
/// The age of a process up to which it may believe a node that is in no known group.
const TRUST_UNKNOWN_UNTIL: Time = Time(600_000_000);

/// The nodes that a replica trusts, and those whose answers it awaits.
#[derive(Clone, Debug, Default)]
pub(super) struct Reminders {
    own: Option<GroupFact>,
    // The nodes of all open groups, each with whether it is a voter of any.
    members: BTreeMap<NodeId, bool>,
    // The full voters of the other groups that remember this one.
    asked: BTreeMap<GroupId, Vec<NodeId>>,
    answered: BTreeSet<(GroupId, NodeId)>,
    ask_at: Time,
    // Whether the leader role has been told to wait for answers.
    is_awaited: bool,
    // Whether this process has started with a log, and has met an election before any leader.
    is_cold_start: bool,
    // The last claim of a node in no known group, kept until it is clear whether this is a cold start.
    deferred_claim: Option<Claim>,
    is_forked: bool,
}

impl Reminders {
    /// Handles the groups in the node's cluster map.
    pub(super) fn on_groups(&mut self, groups: &[GroupFact], own: GroupId) {
        self.own = groups.iter().find(|fact| fact.group == own).cloned();
        self.members.clear();
        self.asked.clear();
        for fact in groups.iter().filter(|fact| fact.stage == GroupStage::Open) {
            for node in fact.nodes() {
                *self.members.entry(node).or_default() |= fact.voters.contains(&node);
            }
            if fact.group != own && !fact.may_bootstrap() {
                let full = fact.voters.iter().filter(|node| !fact.witnesses.contains(node));
                self.asked.insert(fact.group, full.copied().collect());
            }
        }
    }

    /// Whether a node is a voter of this group by the log or by the map. Either may lag, and a witness has only the
    /// map.
    pub(super) fn is_own_voter(&self, node: NodeId, common: &Common) -> bool {
        common.membership.voter_nodes().contains(&node)
            || self.own.as_ref().is_some_and(|own| own.voters.contains(&node))
    }

    /// Whether another replica of this group has found that their logs contradict each other.
    pub(super) fn is_forked(&self) -> bool {
        self.is_forked
    }

    /// The replicas that have not answered, in the groups of which less than half have.
    fn silent(&self) -> Vec<(GroupId, NodeId)> {
        let mut all = Vec::new();
        for (group, voters) in &self.asked {
            let silent = voters.iter().map(|node| (*group, *node)).filter(|replica| !self.answered.contains(replica));
            if 2 * silent.clone().count() > voters.len() {
                all.extend(silent);
            }
        }
        all
    }

    fn set_awaited(&mut self, is_awaited: bool, effects: &mut Effects) {
        if std::mem::replace(&mut self.is_awaited, is_awaited) != is_awaited {
            effects.send_local(RoleKind::Leader, LocalMessage::AwaitsGroups(is_awaited));
        }
    }

    fn may_be_new_voter(&self, node: NodeId, now: Time) -> bool {
        self.own.is_some() && !self.members.contains_key(&node) && now < TRUST_UNKNOWN_UNTIL
    }
}

/// Sends what this replica remembers of a group to that group's replica on a node.
fn send(replica: &Replica, (group, node): (GroupId, NodeId), wants_reply: bool, effects: &mut Effects) {
    let own = replica.common.config.group;
    let mark = if group == own {
        // Only applied entries show which of the last ones are mere elections.
        let ledger = replica.ledger();
        ledger.lineage().mark(ledger.applied()).map(|mark| ledger.lineage().last_write(mark))
    } else {
        replica.peers.neighbours.mark(group)
    };
    let to = Address { node, group, role: RoleKind::Replica };
    effects.send_txn(to, TxnMessage::Reminder(Reminder { group: own, mark, wants_reply }));
}

fn accept_claim(replica: &mut Replica, claim: Option<Claim>, effects: &mut Effects) {
    let Some(claim) = claim else { return };
    let cx = &mut replica.common.with(effects);
    replica.peers.claims.add(claim, &replica.executor.ledger, &mut replica.acceptor, cx);
}

/// Asks the other groups if this node campaigns, and has just started.
pub(super) fn on_prepare(replica: &mut Replica, node: NodeId, prepare: &Prepare, effects: &mut Effects) {
    // A replica is *unchecked* from its start until a leader has compared its disk with its earlier acknowledgements.
    let is_election = prepare.accepted != prepare.ballot;
    let is_cold = is_election && replica.acceptor.is_unchecked() && replica.acceptor.accepted() != Ballot::default();
    if is_cold {
        replica.peers.reminders.is_cold_start = true;
        let deferred = replica.peers.reminders.deferred_claim.take();
        accept_claim(replica, deferred, effects);
    }
    if node != replica.common.config.node {
        return;
    }
    let reminders = &mut replica.peers.reminders;
    let silent = if is_cold { reminders.silent() } else { Vec::new() };
    reminders.set_awaited(!silent.is_empty(), effects);
    if !silent.is_empty() && replica.common.now >= reminders.ask_at {
        reminders.ask_at = replica.common.now + RETRY_INTERVAL;
        for other in silent {
            send(replica, other, true, effects);
        }
    }
}

/// Compares with a node that has become reachable, if it has or once had a replica of this group. Paxos messages would
/// not do, because those of former members are dropped.
pub(super) fn on_link(replica: &Replica, node: NodeId, effects: &mut Effects) {
    let Some(own) = &replica.peers.reminders.own else { return };
    if replica.ledger().lineage().last().is_some() && (own.voters.contains(&node) || own.founders.contains(&node)) {
        send(replica, (own.group, node), true, effects);
    }
}

/// Asks a group that reports its position from a node in no known group. It gets no reports from here, so it cannot
/// notice a loss.
pub(super) fn on_report(replica: &Replica, from: Address, effects: &mut Effects) {
    let reminders = &replica.peers.reminders;
    if reminders.is_cold_start && reminders.may_be_new_voter(from.node, replica.common.now) {
        send(replica, (from.group, from.node), true, effects);
    }
}

/// Handles a reminder of any replica.
pub(super) fn on_reminder(replica: &mut Replica, from: Address, reminder: Reminder, effects: &mut Effects) {
    let ledger = &replica.executor.ledger;
    let is_own_group = from.group == replica.common.config.group;
    let contradicts = reminder.mark.is_some_and(|mark| ledger.lineage().contradicts(ledger.applied(), mark));
    // Within a group, only a contradiction is answered.
    if reminder.wants_reply && (contradicts || !is_own_group) {
        send(replica, (from.group, from.node), false, effects);
    }
    let claim = reminder.mark.map(|mark| Claim::new(ClaimSource::Node(from.node), mark));
    let reminders = &mut replica.peers.reminders;
    let may_be_voter = reminders.may_be_new_voter(from.node, replica.common.now);
    if reminders.members.get(&from.node) == Some(&true) || (may_be_voter && reminders.is_cold_start) {
        reminders.is_forked |= is_own_group && (contradicts || !reminder.wants_reply);
        accept_claim(replica, claim, effects);
    } else if may_be_voter && claim.is_some() {
        reminders.deferred_claim = claim;
    }
    // Count the answer only now, because the candidate must have the claim before it stops waiting.
    let reminders = &mut replica.peers.reminders;
    if reminders.asked.get(&from.group).is_some_and(|voters| voters.contains(&from.node)) {
        reminders.answered.insert((from.group, from.node));
    }
    if reminders.is_awaited && reminders.silent().is_empty() {
        reminders.set_awaited(false, effects);
    }
}

#[cfg(test)]
mod tests {
    use drachma_protocol::ids::{Origin, ReplicaId, Slot};
    use drachma_protocol::log::lineage::{Leadership, Lineage, LogMark};
    use drachma_protocol::log::record::{RecoveredLog, WalRecord};
    use drachma_protocol::message::PaxosMessage;
    use drachma_protocol::message::client::{Call, Request};
    use drachma_protocol::message::members::ClaimsCall;
    use drachma_protocol::message::operator::OperatorCall;
    use drachma_protocol::message::txn::LogPosition;
    use drachma_protocol::model::{Grant, UserRole};
    use drachma_protocol::time::{Date, Timestamp};

    use super::*;
    use crate::paxos::testing::{lone_config, lone_replica};
    use crate::role::{Effect, Input, Message, Role};

    const G1: GroupId = GroupId(1);
    const G2: GroupId = GroupId(2);
    const VOTER: NodeId = NodeId(2);
    const READ_ONLY: NodeId = NodeId(3);
    const STRANGER: NodeId = NodeId(9);

    fn ballot(round: u64) -> Ballot {
        Ballot { round, replica: ReplicaId(1) }
    }

    fn mark(round: u64, slot: u64, length: u64) -> LogMark {
        LogMark {
            leadership: Leadership { ballot: ballot(round), slot: Slot(slot), date: Date(0) },
            length: Slot(length),
        }
    }

    /// A replica of g1 that restarts with the records among these effects.
    fn start(written: Vec<Effect>) -> Replica {
        let mut recovered = RecoveredLog { promise: ballot(1), accepted: ballot(1), ..RecoveredLog::default() };
        for effect in written {
            let Effect::Persist { mut records, .. } = effect else { continue };
            match records.pop() {
                Some(WalRecord::Neighbours(rows)) => recovered.neighbours = rows,
                Some(WalRecord::Claims(claims)) => recovered.claims = claims,
                _ => {}
            }
        }
        let mut replica = lone_replica(recovered);
        let initial_group = |group, node| GroupFact::bootstrap(group, vec![node], Vec::new());
        let other = GroupFact { version: ReplicaId(1), read_only: vec![READ_ONLY], ..initial_group(G2, VOTER) };
        step(&mut replica, Input::Groups(vec![initial_group(G1, NodeId(1)), other]));
        replica
    }

    fn step(replica: &mut Replica, input: Input) -> Vec<Effect> {
        let mut effects = Effects::new(Address { node: NodeId(1), group: G1, role: RoleKind::Replica });
        replica.step(replica.common.now, input, &mut effects);
        std::iter::from_fn(|| effects.pop()).collect()
    }

    fn of_g2(node: NodeId, message: TxnMessage) -> Input {
        Input::Message { from: Address { node, group: G2, role: RoleKind::Replica }, message: Message::Txn(message) }
    }

    fn reminder(node: NodeId) -> Input {
        of_g2(node, TxnMessage::Reminder(Reminder { group: G2, mark: Some(mark(1, 0, 9)), wants_reply: false }))
    }

    fn report(node: NodeId, mark: LogMark, dismissed: Vec<LogMark>) -> Input {
        let mut lineage = Lineage::default();
        lineage.push(mark.leadership);
        let position =
            LogPosition { group: G2, lineage, applied: mark.length, date: Date(0), last: Timestamp(0), dismissed };
        of_g2(node, TxnMessage::LogPosition(position))
    }

    fn election() -> Input {
        let prepare = Prepare {
            ballot: ballot(2),
            accepted: Ballot::default(),
            length: Slot(0),
            chosen: Slot(0),
            incarnation: lone_config().incarnation,
            reached: None,
            request_number: 0,
        };
        let from = Address { node: NodeId(1), group: G1, role: RoleKind::Leader };
        Input::Message { from, message: Message::Paxos(PaxosMessage::Prepare(prepare)) }
    }

    fn reminded_of(effects: Vec<Effect>) -> Option<LogMark> {
        effects.into_iter().find_map(|effect| match effect {
            Effect::Send { message: Message::Txn(TxnMessage::Reminder(reminder)), .. } => reminder.mark,
            _ => None,
        })
    }

    /// Whether a replica has a claim after these inputs and a restart.
    fn has_claim_after<const N: usize>(now: Time, inputs: [Input; N]) -> bool {
        let mut replica = start(Vec::new());
        replica.common.now = now;
        let effects = inputs.into_iter().flat_map(|input| step(&mut replica, input)).collect();
        start(effects).status().claims.open().count() == 1
    }

    #[test]
    fn a_group_that_has_lost_entries_is_reminded_until_that_is_dismissed() {
        let known = mark(5, 20, 30);
        let mut replica = start(step(&mut start(Vec::new()), report(VOTER, known, Vec::new())));
        // Even after a restart, every report that lacks the known entries causes a reminder.
        for restored in [mark(6, 29, 30), mark(2, 10, 11), mark(9, 10, 99)] {
            assert_eq!(reminded_of(step(&mut replica, report(VOTER, restored, Vec::new()))), Some(known));
        }
        // A dismissal counts only if a voter reports it.
        step(&mut replica, report(READ_ONLY, mark(5, 20, 99), vec![known]));
        assert_eq!(replica.peers.neighbours.mark(G2), Some(known));
        assert_eq!(reminded_of(step(&mut replica, report(VOTER, mark(9, 10, 99), vec![known]))), None);
        assert_eq!(replica.peers.neighbours.mark(G2), Some(mark(9, 10, 99)));
    }

    #[test]
    fn the_claim_of_a_voter_outlasts_a_restart() {
        assert!(has_claim_after(TRUST_UNKNOWN_UNTIL, [reminder(VOTER)]));
        assert!(!has_claim_after(Time(0), [election(), reminder(READ_ONLY)]));
    }

    #[test]
    fn a_node_in_no_known_group_is_only_believed_soon_after_a_start_without_a_leader() {
        assert!(has_claim_after(Time(0), [election(), reminder(STRANGER)]));
        assert!(has_claim_after(Time(0), [reminder(STRANGER), election()]));
        assert!(!has_claim_after(Time(0), [reminder(STRANGER)]));
        assert!(!has_claim_after(TRUST_UNKNOWN_UNTIL, [election(), reminder(STRANGER)]));
    }

    #[test]
    fn only_an_operator_claims_for_a_backup() {
        for role in [UserRole::Operator, UserRole::Backup, UserRole::Poster] {
            let call = ClaimsCall { of_backup: Some(mark(1, 0, 9)), ..ClaimsCall::default() };
            let request = Request { group: G1, call: Call::Operator(OperatorCall::Claims(call)) };
            let by = Grant::new("user".parse().unwrap(), &[role], None, None).unwrap();
            let input = Input::Request { origin: Origin { connection: 1, correlation: 1 }, request, by };
            assert_eq!(has_claim_after(Time(0), [input]), role == UserRole::Operator);
        }
    }

    #[test]
    fn the_first_election_awaits_the_other_groups() {
        let mut replica = start(Vec::new());
        let awaited = [election(), reminder(READ_ONLY), reminder(VOTER), election()].map(|input| {
            step(&mut replica, input);
            replica.peers.reminders.is_awaited
        });
        assert_eq!(awaited, [true, true, false, false]);
    }
}
