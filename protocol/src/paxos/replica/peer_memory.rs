//! Stores the other replicas' acknowledged lengths: see [`crate::paxos::memory`].

use crate::ids::Ballot;
use crate::message::LocalMessage;
use crate::message::address::RoleKind;
use crate::message::paxos::{Acknowledged, Prepare};
use crate::model::Members;
use crate::paxos::memory::{Memory, Reached};
use crate::role::Effects;
use crate::time::{Span, Time};
use crate::wal::record::{Record, Remembered};

use super::acceptor::Acceptor;
use super::common::{Common, Context};

/// Minimum interval between writes to the log.
const WRITE_AGAIN: Span = Span::from_millis(1_000);

/// The other replicas' acknowledged lengths.
#[derive(Clone, Debug)]
pub(super) struct PeerMemory {
    memory: Memory,
    // Whether the leader role has received them.
    told: bool,
    // The lengths last written to the log, and when.
    written: Option<(Memory, Time)>,
}

impl PeerMemory {
    /// From the recovered records.
    pub(super) fn new(rows: Vec<Remembered>) -> PeerMemory {
        PeerMemory { memory: rows.into(), told: false, written: None }
    }

    /// Whether a candidate has less than it acknowledged before it promised this ballot to itself. `own` is what this
    /// replica has.
    pub(super) fn is_old_copy(&self, prepare: &Prepare, own: Reached, common: &Common) -> bool {
        let Some(reached) = prepare.reached else { return false }; // Its log may be truncated, which it reports itself.
        let (candidate, shown) = (prepare.ballot.replica, (prepare.accepted, reached));
        Some(candidate) != common.me && self.memory.contradicts(candidate, prepare.ballot, shown, own)
    }

    /// Handles the acknowledged lengths in a heartbeat of the leader of `ballot`, and occasionally writes them to the
    /// log.
    pub(super) fn on_acknowledged(
        &mut self,
        ballot: Ballot,
        rows: &[Acknowledged],
        acceptor: &mut Acceptor,
        cx: &mut Context<'_>,
    ) {
        if rows.is_empty() {
            return; // Heartbeats for reads do not contain them.
        }
        let (common, before) = (&*cx.common, self.memory.clone());
        for row in rows.iter().filter(|row| Some(row.replica) != common.me) {
            if common.membership.node(row.replica).is_some() || common.is_witness() {
                self.memory.note(row.replica, (ballot, row.length));
            }
        }
        self.memory.limit(|replica| rows.iter().any(|row| row.replica == replica));
        self.told &= self.memory == before;
        let is_due = |(written, at): &(Memory, Time)| *written != self.memory && common.now >= *at + WRITE_AGAIN;
        if self.memory != Memory::default() && self.written.as_ref().is_none_or(is_due) {
            self.written = Some((self.memory.clone(), common.now));
            acceptor.persist(vec![Record::Remember(self.memory.rows())], cx.effects);
        }
    }

    /// Tells the leader role of this node, which needs the lengths as a candidate.
    pub(super) fn tell_leader(&mut self, effects: &mut Effects) {
        if !self.told && self.memory != Memory::default() {
            effects.send_local(RoleKind::Leader, LocalMessage::Remembered(self.memory.rows()));
        }
        self.told = true;
    }

    /// Removes replicas that left the group.
    pub(super) fn keep(&mut self, members: &Members) {
        self.memory.keep(members);
    }
}
