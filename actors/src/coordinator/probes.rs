//! Probes other groups to detect lost messages.
//!
//! A copy of a message costs its receiver as much as the message itself. A loaded cluster that repeated messages by the
//! clock would slow itself down with copies, and then send even more of them. So a group that may lack something is
//! *probed*: a small message names the attempts for which it owes a response, and it returns those that it does not
//! know. Only their messages are sent again.
//!
//! Links keep the order of messages, and a role processes them in order. So when a probe is processed, everything sent
//! before it has been processed, too, or is lost, however busy the group is.
//!
//! A group is probed when messages may have been lost: it has sent nothing for a while, its leader has changed, the
//! connection was lost, or it has skipped a bundle. And at longer intervals in any case, because a busy node may drop
//! messages.

use drachma_protocol::ids::GroupId;
use drachma_protocol::message::TxnMessage;
use drachma_protocol::message::address::Address;
use drachma_protocol::message::txn::{PROBE_LIMIT, Probe, ProbeReply};
use drachma_protocol::planted::planted;

use super::asking::send_prepare;
use super::decisions::Decisions;
use super::peers::ProbeCursor;
use super::serving::{ServingCoordinator, Txns};
use crate::role::{Event, Timer};
use crate::two_phase_commit::label;
use crate::two_phase_commit::role::Context;

impl ServingCoordinator {
    /// Begins the rounds that are due.
    pub(super) fn probe(&mut self, cx: &mut Context<'_>) {
        if self.peers.deadline().is_none_or(|due| due > cx.now) {
            return;
        }
        for group in self.peers.begin_rounds(cx) {
            cx.effects.timer(Timer::CoordinatorProbe);
            self.send_probe(group, cx);
        }
    }

    // Sends the next part of a round, if there is one.
    fn send_probe(&mut self, group: GroupId, cx: &mut Context<'_>) {
        let Some(cursor) = self.peers.cursor(group) else { return };
        let (mut probe, next) = owed(&self.txns, &self.decisions, group, cursor);
        if cursor == ProbeCursor::FIRST {
            probe.bundles = self.bundles.owed(group);
        }
        cx.send(group, None, TxnMessage::Probe(Probe { group: cx.shared.me.group, ..probe }));
        self.peers.on_probe_sent(group, next, cx);
    }

    /// Handles the response to a probe: sends again what is missing, and continues the round.
    pub(super) fn on_probe_reply(&mut self, from: Address, reply: ProbeReply, cx: &mut Context<'_>) {
        self.peers.on_leader_message(reply.group, from.node, cx);
        let missing = planted!(Bug::MissingIgnored => 0, else PROBE_LIMIT);
        for (id, attempt) in reply.missing.into_iter().take(missing) {
            if let Some(txn) = self.txns.get(&id).filter(|txn| txn.awaits(reply.group) == Some(attempt)) {
                cx.effects.trace(Event::SentAgain, || label(id, attempt));
                send_prepare(id, txn, reply.group, cx);
            } else if let Some(resolve) = self.decisions.owed_message((id, attempt), reply.group) {
                cx.effects.trace(Event::SentAgain, || label(id, attempt));
                cx.send(reply.group, None, resolve);
            }
        }
        self.bundles.resend(reply.group, &reply.bundles, cx);
        self.send_probe(reply.group, cx);
    }
}

/// The responses that a group owes from `cursor` on, and where to continue. Looks at a limited number of transactions.
fn owed(txns: &Txns, decisions: &Decisions, group: GroupId, mut cursor: ProbeCursor) -> (Probe, Option<ProbeCursor>) {
    let mut probe = Probe { group, ..Probe::default() };
    let mut left = PROBE_LIMIT;
    if let ProbeCursor::Undecided(before) = cursor {
        let end = before.min(txns.len());
        let start = end.saturating_sub(left);
        probe.undecided.extend(txns[start..end].iter().filter_map(|(id, txn)| Some((*id, txn.awaits(group)?))));
        left -= end - start;
        cursor = if start > 0 { ProbeCursor::Undecided(start) } else { ProbeCursor::Decided(usize::MAX) };
    }
    if let ProbeCursor::Decided(before) = cursor {
        let start;
        (probe.decided, start) = decisions.owed(group, before, left);
        cursor = ProbeCursor::Decided(start);
    }
    (probe, Some(cursor).filter(|cursor| *cursor != ProbeCursor::Decided(0)))
}
