//! Checks the Paxos rules for ballots:
//!
//! - A replica's promise and accepted ballot on disk never decrease, even across restarts.
//! - A replica accepts nothing below its promise.
//! - A promise or acceptance is durable before the replica reports it.
//! - A ballot has one leader, and is not reused after that leader restarts.
//! - A replica id always stands for the same incarnation.

use std::collections::{BTreeMap, VecDeque};

use drachma_actors::role::Message;
use drachma_protocol::durable::PersistToken;
use drachma_protocol::ids::{Ballot, GroupId, Incarnation, NodeId, ReplicaId};
use drachma_protocol::log::record::WalRecord;
use drachma_protocol::message::PaxosMessage;
use drachma_protocol::message::address::RoleKind;
use drachma_protocol::model::Member;
use drachma_protocol::placement::cluster::GroupFact;

use super::{Checker, ChosenEntry, LogWrite, ReplicaStart, SentMessage, Verdict};

/// Checks the ballots that replicas write and send.
#[derive(Default)]
pub struct Ballots {
    // The owner of each replica id. Of the founders only the nodes are known before the first entry lists them.
    members: BTreeMap<(GroupId, ReplicaId), (NodeId, Option<Incarnation>)>,
    disks: BTreeMap<(NodeId, GroupId), ReplicaBallots>,
    // The leader of each ballot, and the boot of its process in which it led.
    leaders: BTreeMap<(GroupId, Ballot), (NodeId, u32)>,
}

#[derive(Default)]
struct ReplicaBallots {
    incarnation: Incarnation,
    boots: u32,
    written: BallotPair,
    durable: BallotPair,
    pending: VecDeque<(PersistToken, BallotPair)>,
    // The greatest ballot that it may have used, and has forgotten by restarting with an older copy of its disk.
    forgotten: Option<Ballot>,
}

#[derive(Clone, Copy, Debug, Default)]
struct BallotPair {
    promise: Ballot,
    accepted: Ballot,
}

impl BallotPair {
    fn write(&mut self, record: &WalRecord) -> Verdict {
        match record {
            WalRecord::Promise(ballot) if *ballot < self.promise => {
                return Err(format!("promises {ballot} after {}", self.promise));
            }
            WalRecord::Promise(ballot) => self.promise = *ballot,
            WalRecord::Accept(accept) if self.accepted < self.promise => {
                let BallotPair { promise, accepted } = self;
                return Err(format!("accepts slot {} under {accepted} after it promised {promise}", accept.slot));
            }
            WalRecord::Synchronise(record) if record.ballot < self.promise => {
                return Err(format!("accepts a log under {} after it promised {}", record.ballot, self.promise));
            }
            WalRecord::Synchronise(record) => {
                *self = BallotPair { promise: record.ballot, accepted: record.ballot };
            }
            WalRecord::Accept(_)
            | WalRecord::Learn(_)
            | WalRecord::Chosen(_)
            | WalRecord::Doubt(_)
            | WalRecord::Base(_)
            | WalRecord::Snapshot(_)
            | WalRecord::Remember(_)
            | WalRecord::Neighbours(_)
            | WalRecord::Claims(_)
            | WalRecord::Skip(_) => {}
        }
        Ok(())
    }
}

impl Checker for Ballots {
    fn name(&self) -> &'static str {
        "ballots"
    }

    fn on_bootstrap(&mut self, fact: &GroupFact) {
        for (replica, node) in (1..).map(ReplicaId).zip(&fact.founders) {
            self.members.insert((fact.group, replica), (*node, None));
        }
    }

    fn on_entry(&mut self, chosen: &ChosenEntry<'_>) -> Verdict {
        let group = chosen.group;
        for Member { replica, node, incarnation } in chosen.voters().unwrap_or_default() {
            let (host, known) = self.members.entry((group, *replica)).or_insert((*node, None));
            let owner = (*host, *known.get_or_insert(*incarnation));
            if owner != (*node, *incarnation) {
                return Err(format!("{group} gives {replica}, which is {owner:?}, to {incarnation} on {node}"));
            }
        }
        Ok(())
    }

    fn on_restart(&mut self, restarted: &ReplicaStart<'_>) -> Verdict {
        let ReplicaStart { node, group, recovered, damaged } = *restarted;
        let disk = self.disks.entry((node, group)).or_default();
        disk.boots += 1;
        disk.pending.clear();
        let found = BallotPair { promise: recovered.promise, accepted: recovered.accepted };
        let durable = disk.durable;
        let written = disk.written;
        disk.written = found;
        disk.durable = found;
        let reserved = Ballot { round: durable.promise.round.saturating_add(1), replica: ReplicaId(u32::MAX) };
        disk.forgotten = disk.forgotten.max((found.promise < durable.promise).then_some(reserved));
        let is_new_incarnation =
            std::mem::replace(&mut disk.incarnation, recovered.incarnation) != recovered.incarnation;
        if damaged || is_new_incarnation {
            return Ok(());
        }
        if found.promise < durable.promise || found.accepted < durable.accepted {
            return Err(format!("{group} on {node} had {durable:?} on disk and restarts with {found:?}"));
        }
        if found.promise > written.promise || found.accepted > written.accepted {
            return Err(format!("{group} on {node} wrote {written:?} and restarts with {found:?}"));
        }
        Ok(())
    }

    fn on_persist(&mut self, persisted: &LogWrite<'_>) -> Verdict {
        let LogWrite { node, group, token, records } = *persisted;
        let disk = self.disks.entry((node, group)).or_default();
        for record in records {
            disk.written.write(record).map_err(|text| format!("{group} on {node} {text}"))?;
        }
        disk.pending.push_back((token, disk.written));
        Ok(())
    }

    fn on_durable(&mut self, node: NodeId, group: GroupId, token: PersistToken) -> Verdict {
        let disk = self.disks.entry((node, group)).or_default();
        while let Some((_, pair)) = disk.pending.pop_front_if(|(given, _)| *given <= token) {
            disk.durable = pair;
        }
        Ok(())
    }

    fn on_message(&mut self, sent: &SentMessage<'_>) -> Verdict {
        let Message::Paxos(message) = sent.message else { return Ok(()) };
        let node = sent.from.node;
        let group = sent.from.group;
        match (sent.from.role, message) {
            // Asking its own replica is how a ballot becomes durable.
            (RoleKind::Leader, PaxosMessage::Prepare(_)) if sent.to.node == node => Ok(()),
            // A new replica has forgotten its ballots, but no replica that knows the members accepts it.
            (RoleKind::Leader, PaxosMessage::Prepare(prepare))
                if !self.owns(node, prepare.incarnation, group, prepare.ballot.replica) =>
            {
                Ok(())
            }
            (RoleKind::Leader, PaxosMessage::Prepare(prepare)) => {
                let ballot = prepare.ballot;
                // An old copy of a disk has forgotten its ballots, too, and may campaign under one that it has led. The
                // other replicas must detect that. If they do not, it leads, which is checked below.
                if self.disks.get(&(node, group)).is_none_or(|disk| Some(ballot) > disk.forgotten) {
                    self.check_leader(node, group, ballot)?;
                }
                // What matters is that no later process uses the ballot, which `check_leader` verifies. A new process
                // skips the round after the promise on its disk, so that one need not be durable yet.
                self.check_against_disk(node, group, "asks others to promise", ballot, |disk| {
                    ballot.round <= disk.durable.promise.round.saturating_add(1)
                })
            }
            (RoleKind::Leader, PaxosMessage::Synchronise(message)) => self.check_leader(node, group, message.ballot),
            (RoleKind::Leader, PaxosMessage::Accept(message)) => self.check_leader(node, group, message.ballot),
            (RoleKind::Leader, PaxosMessage::Commit(message)) => self.check_leader(node, group, message.ballot),
            (RoleKind::Leader, PaxosMessage::Heartbeat(message)) => self.check_leader(node, group, message.ballot),
            (RoleKind::Replica, PaxosMessage::Promise(promise)) => {
                let ballot = promise.get().ballot;
                self.check_against_disk(node, group, "tells that it promised", ballot, |disk| {
                    disk.durable.promise >= ballot
                })
            }
            (RoleKind::Replica, PaxosMessage::Accepted(accepted)) => {
                let ballot = accepted.get().ballot;
                self.check_against_disk(node, group, "tells that it accepted under", ballot, |disk| {
                    disk.durable.accepted >= ballot
                })
            }
            (RoleKind::Replica, PaxosMessage::HeartbeatAck(ack)) => {
                self.check_against_disk(node, group, "follows", ack.ballot, |disk| disk.written.promise <= ack.ballot)
            }
            _ => Ok(()),
        }
    }
}

impl Ballots {
    /// Whether a replica has this id, or may be a founder with it.
    fn owns(&self, node: NodeId, incarnation: Incarnation, group: GroupId, replica: ReplicaId) -> bool {
        let owner = self.members.get(&(group, replica));
        owner.is_some_and(|(host, known)| *host == node && known.is_none_or(|known| known == incarnation))
    }

    /// Checks that a node that leads under a ballot owns it, and has not restarted since it first used it.
    fn check_leader(&mut self, node: NodeId, group: GroupId, ballot: Ballot) -> Verdict {
        if self.members.get(&(group, ballot.replica)).is_none_or(|(owner, _)| *owner != node) {
            return Err(format!("{node} leads {group} under {ballot}, which is not its own"));
        }
        let boot = self.disks.get(&(node, group)).map_or(0, |disk| disk.boots);
        let (_, first_boot) = *self.leaders.entry((group, ballot)).or_insert((node, boot));
        if first_boot != boot {
            return Err(format!("{node} leads {group} under {ballot} again, though it was restarted since"));
        }
        Ok(())
    }

    /// Checks that a replica's disk confirms the `claim` that one of its messages makes.
    fn check_against_disk(
        &self,
        node: NodeId,
        group: GroupId,
        claim: &str,
        ballot: Ballot,
        holds: impl Fn(&ReplicaBallots) -> bool,
    ) -> Verdict {
        let Some(disk) = self.disks.get(&(node, group)) else { return Ok(()) };
        if holds(disk) {
            return Ok(());
        }
        let ReplicaBallots { written, durable, .. } = disk;
        Err(format!("{group} on {node} {claim} {ballot}; written is {written:?}, durable {durable:?}"))
    }
}
