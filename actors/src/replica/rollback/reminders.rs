//! Decides whom to ask for *reminders*, which tell a group how far its log is known to have come, and which of them
//! become [claims](super::claims).
//!
//! A replica asks the other groups before its first election, and compares with the replicas of its own group whenever
//! one becomes reachable. Every node gets an answer, because an old copy may still count itself among the members.
//!
//! The voters of any group are trusted. But old copies have an old cluster map, which lacks the voters that were added
//! since. So for a short time after a start without a leader, a node that is in no known group is trusted, too.

use std::collections::{BTreeMap, BTreeSet};

use drachma_protocol::ids::{GroupId, NodeId};
use drachma_protocol::log::claim::Claim;
use drachma_protocol::message::address::RoleKind;
use drachma_protocol::placement::cluster::{GroupFact, GroupStage};
use drachma_protocol::time::{Span, Time};

use crate::replica::common::{Common, Context};
use crate::role::{Effects, LocalMessage};

/// Minimum interval between two questions to a silent group. They are small, and late answers count.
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

    /// Whether a node is believed although it is in no known group.
    pub(super) fn trusts_unknown(&self, node: NodeId, now: Time) -> bool {
        self.is_cold_start && self.may_be_new_voter(node, now)
    }

    /// Whether a node has or once had a replica of this group.
    pub(super) fn is_peer(&self, node: NodeId) -> bool {
        self.own.as_ref().is_some_and(|own| own.voters.contains(&node) || own.founders.contains(&node))
    }

    /// This process has met an election before any leader. Returns the claim that has waited for that.
    pub(super) fn on_cold_start(&mut self) -> Option<Claim> {
        self.is_cold_start = true;
        self.deferred_claim.take()
    }

    /// Makes this node's candidate wait for the silent groups. Returns the replicas to ask now.
    pub(super) fn await_answers(&mut self, cx: &mut Context<'_>) -> Vec<(GroupId, NodeId)> {
        let silent = self.silent();
        self.set_awaited(!silent.is_empty(), cx.effects);
        if silent.is_empty() || cx.common.now < self.ask_at {
            return Vec::new();
        }
        self.ask_at = cx.common.now + RETRY_INTERVAL;
        silent
    }

    pub(super) fn stop_waiting(&mut self, effects: &mut Effects) {
        self.set_awaited(false, effects);
    }

    /// Whether the reminders of a node are believed. If that may turn out later, its `claim` is kept until then.
    pub(super) fn believes(&mut self, node: NodeId, claim: Option<&Claim>, now: Time) -> bool {
        let is_believed = self.members.get(&node) == Some(&true) || self.trusts_unknown(node, now);
        if !is_believed && claim.is_some() && self.may_be_new_voter(node, now) {
            self.deferred_claim = claim.cloned();
        }
        is_believed
    }

    /// Counts a replica's answer, and lets the candidate continue if it was the last one needed.
    pub(super) fn on_answer(&mut self, group: GroupId, node: NodeId, effects: &mut Effects) {
        if self.asked.get(&group).is_some_and(|voters| voters.contains(&node)) {
            self.answered.insert((group, node));
        }
        if self.is_awaited && self.silent().is_empty() {
            self.stop_waiting(effects);
        }
    }
}

#[cfg(test)]
mod tests {
    use drachma_protocol::ids::{Ballot, Origin, ReplicaId, Slot};
    use drachma_protocol::log::claim::{ClaimSource, Dismissal};
    use drachma_protocol::log::lineage::{Leadership, Lineage, LogMark};
    use drachma_protocol::log::proof::{MarkProof, ProofKey};
    use drachma_protocol::log::record::{RecoveredLog, WalRecord};
    use drachma_protocol::message::address::Address;
    use drachma_protocol::message::client::{Call, Request};
    use drachma_protocol::message::members::ClaimsCall;
    use drachma_protocol::message::operator::OperatorCall;
    use drachma_protocol::message::paxos::Prepare;
    use drachma_protocol::message::txn::{LogPosition, Reminder};
    use drachma_protocol::message::{PaxosMessage, TxnMessage};
    use drachma_protocol::model::{Grant, UserRole};
    use drachma_protocol::time::{Date, Timestamp};

    use super::*;
    use crate::paxos::testing::{lone_config, lone_replica};
    use crate::replica::Replica;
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
        assert_eq!(replica.rollback.neighbours.mark(G2), Some(known));
        assert_eq!(reminded_of(step(&mut replica, report(VOTER, mark(9, 10, 99), vec![known]))), None);
        assert_eq!(replica.rollback.neighbours.mark(G2), Some(mark(9, 10, 99)));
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
    fn only_an_operator_claims_for_a_backup_without_a_proof() {
        for role in [UserRole::Operator, UserRole::Backup, UserRole::Poster] {
            let call = ClaimsCall { of_backup: Some(mark(1, 0, 9)), ..ClaimsCall::default() };
            let request = Request { group: G1, call: Call::Operator(OperatorCall::Claims(call)) };
            let by = Grant::new("user".parse().unwrap(), &[role], None, None).unwrap();
            let input = Input::Request { origin: Origin { connection: 1, correlation: 1 }, request, by };
            assert_eq!(has_claim_after(Time(0), [input]), role == UserRole::Operator);
        }
    }

    #[test]
    fn a_backup_claims_only_what_this_node_has_proved_and_dismisses_nothing() {
        let key = ProofKey(7);
        let genuine = key.prove(G1, mark(1, 0, 9));
        let claimed = |role: UserRole, call: ClaimsCall| {
            let mut replica = start(Vec::new());
            replica.set_proof_key(key);
            let request = Request { group: G1, call: Call::Operator(OperatorCall::Claims(call)) };
            let by = Grant::new("user".parse().unwrap(), &[role], None, None).unwrap();
            step(&mut replica, Input::Request { origin: Origin { connection: 1, correlation: 1 }, request, by });
            replica.status().claims.all().iter().map(|claim| claim.mark).collect::<Vec<_>>()
        };
        let with = |proof: MarkProof| ClaimsCall { proof: Some(proof.into()), ..ClaimsCall::default() };

        assert_eq!(claimed(UserRole::Backup, with(genuine)), [genuine.mark]);
        let exaggerated = ClaimsCall { of_backup: Some(mark(1, 0, 99)), ..with(genuine) };
        assert_eq!(claimed(UserRole::Backup, exaggerated), [genuine.mark]);
        let dismiss = [Claim::new(ClaimSource::Node(VOTER), mark(1, 0, 5))].into_iter().collect();
        for refused in [
            with(MarkProof { mark: mark(1, 0, 10), ..genuine }),
            with(key.prove(G2, genuine.mark)),
            with(ProofKey(8).prove(G1, genuine.mark)),
            ClaimsCall { dismiss, ..with(genuine) },
        ] {
            assert_eq!(claimed(UserRole::Backup, refused), []);
        }
        assert_eq!(claimed(UserRole::Reader, with(genuine)), []);
    }

    #[test]
    fn proofs_of_a_loss_that_an_operator_has_accepted_stop_the_group_no_more() {
        let is_claimed = |proved: LogMark| {
            let dismissal = Some(Dismissal { user: None, date: Date(50), reason: String::new() });
            let dismissed = Claim { dismissal, ..Claim::new(ClaimSource::Node(VOTER), mark(3, 20, 30)) };
            let claims = [dismissed].into_iter().collect();
            let mut replica = lone_replica(RecoveredLog { claims, ..RecoveredLog::default() });
            replica.set_proof_key(ProofKey(7));
            let call = ClaimsCall { proof: Some(ProofKey(7).prove(G1, proved).into()), ..ClaimsCall::default() };
            let request = Request { group: G1, call: Call::Operator(OperatorCall::Claims(call)) };
            let by = Grant::new("user".parse().unwrap(), &[UserRole::Backup], None, None).unwrap();
            step(&mut replica, Input::Request { origin: Origin { connection: 1, correlation: 1 }, request, by });
            replica.status().claims.open().next().is_some()
        };
        assert!(!is_claimed(mark(3, 20, 30)), "the same entries, which a node had claimed");
        assert!(!is_claimed(mark(3, 20, 31)), "further entries of the same leader");
        assert!(!is_claimed(mark(2, 10, 15)), "earlier entries of the lost branch");

        assert!(is_claimed(mark(2, 10, 25)) && is_claimed(mark(4, 30, 31)), "other losses");
        let mut later = mark(2, 10, 15);
        later.leadership.date = Date(60);
        assert!(is_claimed(later), "a loss after the dismissal");
    }

    #[test]
    fn the_first_election_awaits_the_other_groups() {
        let mut replica = start(Vec::new());
        let awaited = [election(), reminder(READ_ONLY), reminder(VOTER), election()].map(|input| {
            step(&mut replica, input);
            replica.rollback.reminders.is_awaited
        });
        assert_eq!(awaited, [true, true, false, false]);
    }
}
