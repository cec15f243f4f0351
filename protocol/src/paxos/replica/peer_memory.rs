//! Stores the other replicas' acknowledged lengths (see [`crate::paxos::memory`]), the positions of other groups, and
//! the claims about this one.

use crate::ids::Ballot;
use crate::message::LocalMessage;
use crate::message::address::RoleKind;
use crate::message::paxos::Acknowledged;
use crate::model::Members;
use crate::paxos::memory::Memory;
use crate::role::Effects;
use crate::time::{Span, Time};
use crate::wal::record::{Record, Recovered, Remembered};

use super::acceptor::Acceptor;
use super::claims::StoredClaims;
use super::common::Context;
use super::neighbours::Neighbours;
use super::reminders::Reminders;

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
    pub(super) neighbours: Neighbours,
    pub(super) reminders: Reminders,
    pub(super) claims: StoredClaims,
}

impl PeerMemory {
    /// From the recovered records.
    pub(super) fn new(recovered: &mut Recovered) -> PeerMemory {
        let neighbours = Neighbours::new(std::mem::take(&mut recovered.neighbours));
        PeerMemory {
            memory: std::mem::take(&mut recovered.remembered).into(),
            told: false,
            written: None,
            neighbours,
            reminders: Reminders::default(),
            claims: StoredClaims::new(std::mem::take(&mut recovered.claims)),
        }
    }

    /// The lengths, for a promise.
    pub(super) fn rows(&self) -> Vec<Remembered> {
        self.memory.rows()
    }

    /// Handles the acknowledged lengths in a heartbeat of the leader of `ballot`, and occasionally writes them to the
    /// log, with the chosen length. Otherwise only the next entry records that, and after a restart the last
    /// acknowledged write of a quiet group would look like one that any leader may replace.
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
        let common = &*cx.common;
        let before = self.memory.clone();
        for row in rows.iter().filter(|row| Some(row.replica) != common.me) {
            if common.membership.node(row.replica).is_some() || common.is_witness() {
                self.memory.note(row.replica, (ballot, row.length));
            }
        }
        self.memory.limit(|replica| rows.iter().any(|row| row.replica == replica));
        self.told &= self.memory == before;
        let chosen = acceptor.log().chosen();
        let has_changed = |written: &Memory| *written != self.memory || acceptor.written_chosen() < chosen;
        let is_due = |(written, at): &(Memory, Time)| has_changed(written) && common.now >= *at + WRITE_AGAIN;
        if self.memory != Memory::default() && self.written.as_ref().is_none_or(is_due) {
            self.written = Some((self.memory.clone(), common.now));
            acceptor.persist(vec![Record::Chosen(chosen), Record::Remember(self.memory.rows())], cx.effects);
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
