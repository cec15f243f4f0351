//! Functions for planted bugs of the coordinator. Not part of other builds.

use drachma_protocol::ids::TxnId;
use drachma_protocol::message::TxnMessage;
use drachma_protocol::message::bundle::BundleEnd;
use drachma_protocol::message::command::{Command, Decide, Resolve, Verdict};
use drachma_protocol::model::{Outcome, TransferResult};

use super::bundle_builder::RunningBundle;
use super::requests::Requests;
use super::serving::{ServingCoordinator, Txns};
use crate::role::Effects;
use crate::two_phase_commit::role::Context;

/// Responds to the clients of all transactions whose commit is proposed, as if it were applied.
pub(super) fn answer_early(proposals: &[Command], txns: &mut Txns, requests: &mut Requests, effects: &mut Effects) {
    let done = TransferResult::Done(Outcome::Committed).into();
    for command in proposals {
        if let Command::Decide(Decide { txn, verdict: Verdict::Commit, .. }) = command
            && let Some(txn) = txns.get_mut(txn)
        {
            for waiter in txn.waiters.drain(..) {
                requests.finish(waiter, &done, effects);
            }
        }
    }
}

/// Sends the commits among the proposals to their participants.
pub(super) fn commit_early(proposals: &[Command], txns: &Txns, cx: &mut Context<'_>) {
    for command in proposals {
        let Command::Decide(Decide { txn, attempt, verdict: verdict @ Verdict::Commit, at, .. }) = *command else {
            continue;
        };
        for group in txns.get(&txn).into_iter().flat_map(|txn| txn.participants.others()) {
            cx.send(group, None, TxnMessage::Resolve(Resolve { txn, attempt, verdict, at, values: Vec::new() }));
        }
    }
}

/// Whether a transaction that began with this one, and so has the same deadline, still waits for votes.
pub(super) fn awaits_others(serving: &ServingCoordinator, id: TxnId) -> bool {
    let Some(own) = serving.txns.get(&id).and_then(|txn| txn.current.as_ref()) else { return false };
    let mut all = serving.txns.values().filter_map(|txn| txn.current.as_ref());
    all.any(|other| other.deadline == own.deadline && !other.given_up && other.votes.contains(&None))
}

/// Tells the targets of a bundle to post all their yes votes, as if its decision were applied.
pub(super) fn end_early(running: &RunningBundle, cx: &mut Context<'_>) {
    for vote in running.parts.values().filter_map(|part| part.vote.as_ref()) {
        let mut end = BundleEnd { id: vote.id, base: vote.at, commits: Vec::new() };
        for position in (0..vote.count).filter(|position| vote.refusal(*position).is_none()) {
            end.commit(position, vote.at);
        }
        cx.send(vote.id.target, None, TxnMessage::BundleEnd(end));
    }
}
