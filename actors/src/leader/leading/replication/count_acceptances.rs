//! Counts `Accepted`: an entry is chosen once a quorum has accepted it under the leader's ballot.

use drachma_protocol::ids::NodeId;
use drachma_protocol::message::paxos::Accepted;
use drachma_protocol::time::Span;

use super::Replication;
use crate::leader::common::Context;
use crate::role::Event;

/// Size in bytes of the chosen entries kept in memory for followers that missed a message.
const KEEP_BYTES: usize = 8 * 1024 * 1024;
/// Time after which an idle leader sends the chosen length. A busy one includes it in the next entry.
const COMMIT_AFTER: Span = Span::from_millis(2);

impl Replication {
    /// Handles a follower's acknowledgement. Returns whether it counts.
    pub(in crate::leader) fn on_accepted(&mut self, node: NodeId, accepted: &Accepted, cx: &mut Context<'_>) -> bool {
        // An acknowledgement under another ballot is for another log, even if the length is the same.
        if self.ballot != accepted.ballot {
            return false;
        }
        let now = cx.common.now;
        let length = self.log.length();
        if accepted.length > length {
            cx.effects.notice(Event::IgnoreAccepted, format!("{} of {length} from {node}", accepted.length));
            return false;
        }
        let counts = self.followers.on_accepted(node, accepted, now);
        if counts && node == cx.common.config.node {
            let took = self.followers.get(node).and_then(|own| own.accept_time);
            if took.is_some_and(|took| took.0 < cx.common.config.leader_timeout.0 / 4) {
                self.slow_write = Span(0);
            }
            self.written_at = now;
        }
        counts
    }

    /// Raises the chosen length to what a quorum has accepted. Returns whether it has changed.
    ///
    /// Every later candidate hears from at least one replica of this quorum, and so adopts these entries. That holds
    /// for adopted entries too, because synchronisation has accepted them again under this ballot.
    pub(in crate::leader) fn choose(&mut self, cx: &mut Context<'_>) -> bool {
        let chosen = self.followers.accepted_by_quorum(&cx.common.membership);
        if chosen <= self.log.chosen() {
            return false;
        }
        self.log.choose(chosen);
        if let Some((_, proposed_at)) = self.timed_entry.take_if(|(slot, _)| *slot < chosen) {
            self.commit_time = cx.common.now.since(proposed_at);
        }
        self.commit_at.get_or_insert(cx.common.now + COMMIT_AFTER);
        self.send_commit(cx.common.config.node, cx);
        self.trim();
        true
    }

    /// Frees entries that no follower needs from memory.
    fn trim(&mut self) {
        let everywhere = self.followers.iter().map(|(_, follower)| follower.accepted).min().unwrap_or_default();
        self.log.trim(everywhere, 0);
        let chosen = self.log.chosen();
        self.log.trim(chosen, KEEP_BYTES);
    }
}
