//! Asks the groups of an attempt for their votes: all at once, or one after the other.
//!
//! An attempt may only wait in a group while it holds nothing in a higher one, or two attempts could wait for each
//! other. Most transactions meet no other, so the first attempt asks all groups at once. It may wait only in the
//! highest group with accounts or keys, and any other votes `Blocked` instead. Every further attempt is *ordered*: it
//! asks each group only after all lower ones have voted, and so may wait in all of them.
//!
//! Asking in turn takes longer than a client may allow on a slow network, and a turn that comes just before the
//! deadline is wasted, along with those of all that wait behind it. So an ordered attempt gets its whole time again
//! whenever it moves on to the next group, or into a queue. It may then outlast its request, and the client's retry
//! joins it.
//!
//! The home is asked by proposing `Begin`. Until then, the attempt has no record, and ends by presumed abort.

use std::cmp::Reverse;

use drachma_protocol::ids::{Attempt, GroupId, TxnId};
use drachma_protocol::message::command::{Begin, Command, Prepare};
use drachma_protocol::message::txn::TxnMessage;

use super::serving::{ServingCoordinator, Txn};
use crate::two_phase_commit::role::Context;

const HAS_ATTEMPT: &str = "only an attempt asks for votes";

/// Asks the groups with which a new attempt begins.
///
/// The prepares need not wait for the `Begin`. If it never takes effect, the attempt cannot commit, and the
/// participants learn that by presumed abort.
pub(super) fn ask_first_groups(id: TxnId, txn: &mut Txn, proposals: &mut Vec<Command>, cx: &mut Context<'_>) {
    let current = txn.current.as_mut().expect(HAS_ATTEMPT);
    if txn.is_ordered {
        current.time_per_group = current.deadline.since(cx.now);
        // A group that only has names locks nothing. Asking it at once shortens the time for which the others do.
        let has_data = |group: &GroupId| txn.participants.has_data_in(*group, &txn.action, &cx.shared.map);
        current.unasked = txn.participants.groups().filter(has_data).collect();
        current.unasked.sort_unstable_by_key(|group| Reverse(*group));
        current.turn = current.unasked.pop();
    }
    let current = txn.current.as_ref().expect(HAS_ATTEMPT);
    for group in txn.participants.groups().filter(|group| current.has_asked(*group)) {
        ask(id, txn, group, proposals, cx);
    }
}

impl ServingCoordinator {
    /// Handles an attempt that waits in a group. The group ends that wait before the new deadline.
    pub(super) fn on_queued(&mut self, id: TxnId, attempt: Attempt, group: GroupId, cx: &mut Context<'_>) {
        self.defer(id, cx);
        if let Some(current) = self.current_attempt(id, attempt)
            && current.turn == Some(group)
        {
            current.deadline = cx.now + current.time_per_group;
        }
    }

    /// Continues an ordered attempt after the vote of a group. A no does not end it, unless it settles the verdict, so
    /// the reason of a rejection does not depend on the order of the groups.
    pub(super) fn ask_next_group(&mut self, id: TxnId, voter: GroupId, cx: &mut Context<'_>) {
        let Some(txn) = self.txns.get_mut(&id) else { return };
        let Some(current) = &mut txn.current else { return };
        if current.unasked.is_empty() || current.proposed.is_some() {
            return;
        }
        let attempt = current.attempt;
        if current.is_refused() {
            if !current.has_asked(attempt.home) {
                self.abort_unlogged(id, attempt, cx);
            }
        } else if current.turn == Some(voter) && !current.given_up {
            current.turn = current.unasked.pop();
            if let Some(group) = current.turn {
                current.deadline = cx.now + current.time_per_group;
                ask(id, txn, group, &mut self.proposals, cx);
            }
        }
    }
}

fn ask(id: TxnId, txn: &Txn, group: GroupId, proposals: &mut Vec<Command>, cx: &mut Context<'_>) {
    let current = txn.current.as_ref().expect(HAS_ATTEMPT);
    if group != current.attempt.home {
        return send_prepare(id, txn, group, cx);
    }
    proposals.push(Command::Begin(Begin {
        txn: id,
        attempt: current.attempt,
        is_ordered: txn.is_ordered,
        participants: txn.participants.clone(),
        action: txn.encoded.clone(),
        by: txn.by.clone(),
        deadline: current.deadline.since(cx.now),
    }));
}

/// Sends the `Prepare` of the current attempt to a participant.
///
/// # Panics
/// If there is no current attempt.
pub(super) fn send_prepare(id: TxnId, txn: &Txn, group: GroupId, cx: &mut Context<'_>) {
    let current = txn.current.as_ref().expect(HAS_ATTEMPT);
    let prepare = Prepare {
        txn: id,
        attempt: current.attempt,
        is_ordered: txn.is_ordered,
        participants: txn.participants.clone(),
        action: txn.encoded.clone(),
        by: txn.by.clone(),
        deadline: current.deadline.since(cx.now),
    };
    cx.send(group, None, TxnMessage::Prepare(prepare));
}
