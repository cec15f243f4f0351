//! Stores the lengths that the other replicas of the group have acknowledged (see [`crate::paxos::peer_progress`]).

use drachma_protocol::ids::Ballot;
use drachma_protocol::log::record::{RememberedAck, WalRecord};
use drachma_protocol::message::address::RoleKind;
use drachma_protocol::message::paxos::Acknowledged;
use drachma_protocol::model::Members;
use drachma_protocol::time::{Span, Time};

use crate::paxos::peer_progress::{AcceptedPosition, PeerProgress};
use crate::replica::acceptor::Acceptor;
use crate::replica::common::Context;
use crate::role::{Effects, LocalMessage};

/// Minimum interval between writes to the log.
const WRITE_INTERVAL: Span = Span::from_millis(1_000);

#[derive(Clone, Debug)]
pub(super) struct PeerMemory {
    progress: PeerProgress,
    // Whether the leader role has received the current `progress`.
    is_reported: bool,
    written: Option<LastWrite>,
}

#[derive(Clone, Debug)]
struct LastWrite {
    progress: PeerProgress,
    at: Time,
}

impl PeerMemory {
    pub(super) fn new(rows: Vec<RememberedAck>) -> PeerMemory {
        PeerMemory { progress: rows.into(), is_reported: false, written: None }
    }

    /// The lengths, for a promise.
    pub(super) fn rows(&self) -> Vec<RememberedAck> {
        self.progress.rows()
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
        let common = cx.common;
        let before = self.progress.clone();
        for row in rows.iter().filter(|row| Some(row.replica) != common.me) {
            if common.membership.node(row.replica).is_some() || common.is_witness() {
                self.progress.record(row.replica, AcceptedPosition { ballot, length: row.length });
            }
        }
        self.progress.limit(|replica| rows.iter().any(|row| row.replica == replica));
        self.is_reported &= self.progress == before;
        let chosen = acceptor.log().chosen();
        let has_changed = |written: &PeerProgress| *written != self.progress || acceptor.written_chosen() < chosen;
        let is_due = |last: &LastWrite| has_changed(&last.progress) && common.now >= last.at + WRITE_INTERVAL;
        if self.progress != PeerProgress::default() && self.written.as_ref().is_none_or(is_due) {
            self.written = Some(LastWrite { progress: self.progress.clone(), at: common.now });
            acceptor.persist(vec![WalRecord::Chosen(chosen), WalRecord::Remember(self.progress.rows())], cx.effects);
        }
    }

    /// Tells the leader role of this node, which needs the lengths as a candidate.
    pub(super) fn notify_leader(&mut self, effects: &mut Effects) {
        if !self.is_reported && self.progress != PeerProgress::default() {
            effects.send_local(RoleKind::Leader, LocalMessage::Remembered(self.progress.rows()));
        }
        self.is_reported = true;
    }

    pub(super) fn retain_members(&mut self, members: &Members) {
        self.progress.retain_members(members);
    }
}
