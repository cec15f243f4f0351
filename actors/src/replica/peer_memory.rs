//! Stores the other replicas' acknowledged lengths (see [`crate::paxos::peer_progress`]), the positions of other
//! groups, and the claims about this one.

use drachma_protocol::ids::Ballot;
use drachma_protocol::log::record::{RecoveredLog, RememberedAck, WalRecord};
use drachma_protocol::message::address::RoleKind;
use drachma_protocol::message::paxos::Acknowledged;
use drachma_protocol::model::Members;
use drachma_protocol::time::{Span, Time};

use super::acceptor::Acceptor;
use super::claims::StoredClaims;
use super::common::Context;
use super::neighbours::Neighbours;
use super::reminders::Reminders;
use crate::paxos::peer_progress::PeerProgress;
use crate::role::{Effects, LocalMessage};

/// Minimum interval between writes to the log.
const WRITE_INTERVAL: Span = Span::from_millis(1_000);

/// A replica's knowledge of its peers and of other groups, with which it detects lost writes.
#[derive(Clone, Debug)]
pub(super) struct PeerState {
    progress: PeerProgress,
    // Whether the leader role has received the current `progress`.
    is_reported: bool,
    // The lengths last written to the log, and when.
    written: Option<(PeerProgress, Time)>,
    pub(super) neighbours: Neighbours,
    pub(super) reminders: Reminders,
    pub(super) claims: StoredClaims,
}

impl PeerState {
    /// From the recovered records.
    pub(super) fn new(recovered: &mut RecoveredLog) -> PeerState {
        let neighbours = Neighbours::new(std::mem::take(&mut recovered.neighbours));
        PeerState {
            progress: std::mem::take(&mut recovered.remembered).into(),
            is_reported: false,
            written: None,
            neighbours,
            reminders: Reminders::default(),
            claims: StoredClaims::new(std::mem::take(&mut recovered.claims)),
        }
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
        let common = &*cx.common;
        let before = self.progress.clone();
        for row in rows.iter().filter(|row| Some(row.replica) != common.me) {
            if common.membership.node(row.replica).is_some() || common.is_witness() {
                self.progress.record(row.replica, (ballot, row.length));
            }
        }
        self.progress.limit(|replica| rows.iter().any(|row| row.replica == replica));
        self.is_reported &= self.progress == before;
        let chosen = acceptor.log().chosen();
        let has_changed = |written: &PeerProgress| *written != self.progress || acceptor.written_chosen() < chosen;
        let is_due = |(written, at): &(PeerProgress, Time)| has_changed(written) && common.now >= *at + WRITE_INTERVAL;
        if self.progress != PeerProgress::default() && self.written.as_ref().is_none_or(is_due) {
            self.written = Some((self.progress.clone(), common.now));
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

    /// Removes replicas that left the group.
    pub(super) fn retain_members(&mut self, members: &Members) {
        self.progress.retain_members(members);
    }
}
