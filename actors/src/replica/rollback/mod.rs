//! Reveals that a group was set back to old copies of its disks, and has lost acknowledged writes.
//!
//! Old copies agree with each other, so only a replica that knows better can tell. Each replica therefore stores how
//! far the other replicas of its group ([`peer_memory`]) and the other groups ([`neighbours`]) have come. It sends
//! [`reminders`] of that, which the affected group keeps as [`claims`] until its log satisfies them. Promises carry all
//! of this to the candidate, and `leader/forks.rs` decides whether the group stops.

mod claims;
mod neighbours;
mod peer_memory;
mod reminders;

use drachma_ledger::Ledger;
use drachma_protocol::durable::PersistToken;
use drachma_protocol::ids::{Ballot, GroupId, NodeId, Origin};
use drachma_protocol::log::claim::{Claim, ClaimSource, Claims};
use drachma_protocol::log::record::RecoveredLog;
use drachma_protocol::message::TxnMessage;
use drachma_protocol::message::address::{Address, RoleKind};
use drachma_protocol::message::members::ClaimsCall;
use drachma_protocol::message::paxos::{Acknowledged, ClaimsUpdate, Prepare, RollbackEvidence};
use drachma_protocol::message::txn::{LogPosition, Reminder};
use drachma_protocol::model::{Grant, Members};
use drachma_protocol::placement::cluster::GroupFact;
use drachma_protocol::time::Timestamp;

use super::acceptor::Acceptor;
use super::common::{Common, Context};
use crate::role::Effects;
use claims::StoredClaims;
use neighbours::Neighbours;
use peer_memory::PeerMemory;
use reminders::Reminders;

/// What a replica knows of its peers and of other groups, and what they claim about its own.
#[derive(Clone, Debug)]
pub(super) struct RollbackDetector {
    peers: PeerMemory,
    neighbours: Neighbours,
    reminders: Reminders,
    claims: StoredClaims,
    // Whether this replica's log is known to contradict that of another replica of the group.
    is_contradicted: bool,
}

impl RollbackDetector {
    /// Takes its records out of the recovered log.
    pub(super) fn new(recovered: &mut RecoveredLog) -> RollbackDetector {
        RollbackDetector {
            peers: PeerMemory::new(std::mem::take(&mut recovered.remembered)),
            neighbours: Neighbours::new(std::mem::take(&mut recovered.neighbours)),
            reminders: Reminders::default(),
            claims: StoredClaims::new(std::mem::take(&mut recovered.claims)),
            is_contradicted: false,
        }
    }

    pub(super) fn claims(&self) -> &Claims {
        self.claims.get()
    }

    /// Whether the group is known to have lost writes, so that this replica's state would give false answers.
    pub(super) fn is_stopped(&self) -> bool {
        self.claims.get().open().any(|claim| claim.is_confirmed)
    }

    /// Whether this replica's log may have entries that the rest of its group has lost, or the reverse.
    pub(super) fn is_forked(&self) -> bool {
        self.is_contradicted || self.is_stopped()
    }

    /// The greatest timestamp that another group has reported.
    pub(super) fn announced(&self) -> Timestamp {
        self.neighbours.announced()
    }

    pub(super) fn is_own_voter(&self, node: NodeId, common: &Common) -> bool {
        self.reminders.is_own_voter(node, common)
    }

    /// Handles the groups in the node's cluster map.
    pub(super) fn on_groups(&mut self, groups: &[GroupFact], own: GroupId) {
        self.neighbours.on_groups(groups, own);
        self.reminders.on_groups(groups, own);
    }

    /// Forgets replicas that have left the group.
    pub(super) fn retain_members(&mut self, members: &Members) {
        self.peers.retain_members(members);
    }

    /// Returns the evidence for a promise. Asks the other groups if this node campaigns, and has just started.
    pub(super) fn on_prepare(
        &mut self,
        node: NodeId,
        prepare: &Prepare,
        acceptor: &mut Acceptor,
        ledger: &Ledger,
        cx: &mut Context<'_>,
    ) -> RollbackEvidence {
        // A replica is *unchecked* from its start until a leader has compared its disk with its earlier
        // acknowledgements.
        let is_unchecked = acceptor.is_unchecked();
        let is_election = prepare.accepted != prepare.ballot;
        let is_cold = is_election && is_unchecked && acceptor.accepted() != Ballot::default();
        if is_cold && let Some(claim) = self.reminders.on_cold_start() {
            self.claims.add(claim, ledger, acceptor, cx);
        }
        let is_own = node == cx.common.config.node;
        if is_own && is_cold {
            for (group, node) in self.reminders.await_answers(cx) {
                self.ask(group, node, ledger, cx);
            }
        } else if is_own {
            self.reminders.stop_waiting(cx.effects);
        }
        RollbackEvidence {
            is_unchecked,
            remembered: self.peers.rows(),
            mark: cx.common.mark,
            lineage: ledger.lineage().clone(),
            claims: self.claims().clone(),
        }
    }

    pub(super) fn on_heartbeat(&self, leader: NodeId, cx: &mut Context<'_>) {
        self.claims.on_heartbeat(leader, cx);
    }

    /// Handles the acknowledged lengths in a heartbeat of the leader of `ballot`.
    pub(super) fn on_acknowledged(
        &mut self,
        ballot: Ballot,
        rows: &[Acknowledged],
        acceptor: &mut Acceptor,
        cx: &mut Context<'_>,
    ) {
        self.peers.on_acknowledged(ballot, rows, acceptor, cx);
    }

    /// Passes changes of these lengths to the leader role of this node.
    pub(super) fn notify_leader(&mut self, effects: &mut Effects) {
        self.peers.notify_leader(effects);
    }

    /// Handles the findings of a candidate or leader.
    pub(super) fn on_claims(
        &mut self,
        update: &ClaimsUpdate,
        acceptor: &mut Acceptor,
        ledger: &Ledger,
        cx: &mut Context<'_>,
    ) {
        self.claims.on_update(update, ledger, acceptor, cx);
    }

    /// Handles the claim of a backup, or an operator's dismissal.
    pub(super) fn on_call(
        &mut self,
        origin: Origin,
        by: &Grant,
        call: ClaimsCall,
        acceptor: &mut Acceptor,
        ledger: &Ledger,
        cx: &mut Context<'_>,
    ) {
        self.claims.on_call(origin, by, call, ledger, acceptor, cx);
    }

    pub(super) fn on_persisted(&mut self, token: PersistToken, effects: &mut Effects) {
        self.claims.on_persisted(token, effects);
    }

    /// Tells the other groups how far this one has come, if that is due. Only for the leader's replica.
    pub(super) fn report_position(&mut self, ledger: &Ledger, cx: &mut Context<'_>) {
        self.neighbours.report(ledger, self.claims.get(), cx);
    }

    /// Makes that report due, because this node has begun to lead.
    pub(super) fn report_soon(&mut self) {
        self.neighbours.report_soon();
    }

    /// Handles the report of another group.
    pub(super) fn on_position(
        &mut self,
        from: Address,
        position: &LogPosition,
        acceptor: &mut Acceptor,
        ledger: &Ledger,
        cx: &mut Context<'_>,
    ) {
        self.neighbours.on_position(from, position, acceptor, cx);
        // A node in no known group gets no reports from here, so it cannot notice a loss unless it is asked.
        if self.reminders.trusts_unknown(from.node, cx.common.now) {
            self.ask(from.group, from.node, ledger, cx);
        }
    }

    /// Compares with a node that has become reachable, if it has or once had a replica of this group. Paxos messages
    /// would not do, because those of former members are dropped.
    pub(super) fn on_link(&mut self, node: NodeId, ledger: &Ledger, cx: &mut Context<'_>) {
        self.neighbours.report_soon();
        if ledger.lineage().last().is_some() && self.reminders.is_peer(node) {
            self.ask(cx.common.config.group, node, ledger, cx);
        }
    }

    /// Handles a reminder of any replica.
    pub(super) fn on_reminder(
        &mut self,
        from: Address,
        reminder: Reminder,
        acceptor: &mut Acceptor,
        ledger: &Ledger,
        cx: &mut Context<'_>,
    ) {
        let is_own_group = from.group == cx.common.config.group;
        let contradicts = reminder.mark.is_some_and(|mark| ledger.lineage().contradicts(ledger.applied(), mark));
        // Within a group, only a contradiction is answered.
        if reminder.wants_reply && (contradicts || !is_own_group) {
            let answer = self.reminder_for(from.group, ledger, cx.common);
            cx.effects.send_txn(Address { role: RoleKind::Replica, ..from }, TxnMessage::Reminder(answer));
        }
        let claim = reminder.mark.map(|mark| Claim::new(ClaimSource::Node(from.node), mark));
        if self.reminders.believes(from.node, claim.as_ref(), cx.common.now) {
            self.is_contradicted |= is_own_group && (contradicts || !reminder.wants_reply);
            if let Some(claim) = claim {
                self.claims.add(claim, ledger, acceptor, cx);
            }
        }
        // Count the answer only now, because the candidate must have the claim before it stops waiting.
        self.reminders.on_answer(from.group, from.node, cx.effects);
    }

    /// Reminds a group's replica on a node, and asks for its reminder in return.
    fn ask(&self, group: GroupId, node: NodeId, ledger: &Ledger, cx: &mut Context<'_>) {
        let question = Reminder { wants_reply: true, ..self.reminder_for(group, ledger, cx.common) };
        cx.effects.send_txn(Address { node, group, role: RoleKind::Replica }, TxnMessage::Reminder(question));
    }

    /// What this replica remembers of a group.
    fn reminder_for(&self, group: GroupId, ledger: &Ledger, common: &Common) -> Reminder {
        let mark = if group == common.config.group {
            // Only applied entries show which of the last ones are mere elections.
            ledger.lineage().mark(ledger.applied()).map(|mark| ledger.lineage().last_write(mark))
        } else {
            self.neighbours.mark(group)
        };
        Reminder { group: common.config.group, mark, wants_reply: false }
    }
}
