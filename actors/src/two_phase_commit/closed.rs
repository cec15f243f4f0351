//! Answers on behalf of closed groups.
//!
//! A closed group has no replicas, but others may still need its response: a coordinator with an outdated map asks for
//! its vote, an acknowledgement was lost, or one of its messages arrives late. So a role that would send to such a
//! group makes the response itself.
//!
//! | message to the closed group | response |
//! |---|---|
//! | `Prepare` | the vote `Moved` |
//! | `Bundle` | `Moved` for each item |
//! | `Resolve`, `BundleEnd`, a move's `End` | the acknowledgement |
//! | `Probe` | everything is missing, so it is sent again, and gets its response |
//! | `Inquire`, a yes `Vote` | abort |
//! | `BundleVote` | the end that commits nothing |
//! | `Offer`, `Piece` | none: the mover cancels a move to a closed group by itself, even a paused one |
//! | anything else | none is expected |
//!
//! # Why it is safe
//!
//! A map only says that a group is closed after the group has applied `Close`. That command is void unless the group
//! has no shard and no copy, holds nothing, and has no record. Afterwards it never gets any of these again. The table
//! relies on nothing else:
//!
//! **As a participant**, or the target of a bundle, the group held each yes vote until it had applied the decision. So
//! every commit that involves it is applied there, and may be acknowledged on its behalf. `Moved` can only abort an
//! attempt or an item, which gives no id an outcome.
//!
//! **As a home** it kept each commit, also of a bundle, until all participants had applied it. So whatever another
//! group still holds for it has not committed, and never will: a late `Prepare` or `Bundle` that got a yes. This is
//! presumed abort: an attempt of which its home has no record counts as aborted.
//!
//! **As the target of a move** it kept a complete copy until it had applied the end. So a committed move has arrived,
//! and an undecided one has no complete copy, and cannot commit. **As a source** it kept its record until the target
//! had applied the end, after which a late offer begins no copy.
//!
//! So no message of the group is still needed, and all are dropped once it is known to be closed. Those that arrive
//! earlier are late copies like any others.
//!
//! # Why it terminates
//!
//! A role that waits for a group repeats its probe, inquiry or end until there is a response, and the cluster map
//! reaches every node. The present owners of the group's former shards announce them, so a retry goes there.

use std::collections::VecDeque;

use drachma_protocol::ids::GroupId;
use drachma_protocol::message::address::Address;
use drachma_protocol::message::bundle::{BundleEnd, BundleEnded, BundleRefusal, BundleVote};
use drachma_protocol::message::command::{Prepare, Resolve, Verdict};
use drachma_protocol::message::moves::MoveMessage;
use drachma_protocol::message::txn::{Inquire, Probe, ProbeReply, Resolved, TxnMessage, Vote, VoteKind};
use drachma_protocol::time::Moment;

/// Maximum number of responses that a role handles in one step.
const MAX_PER_STEP: usize = 512;

/// The responses that a role has made in place of closed groups, and not handled yet. There is at most one for each
/// message that it has sent.
#[derive(Clone, Debug, Default)]
pub(crate) struct ClosedGroupReplies(VecDeque<(Address, TxnMessage)>);

impl ClosedGroupReplies {
    /// Responds to a message for a role of a closed group.
    pub(crate) fn answer(&mut self, to: Address, message: TxnMessage) {
        self.0.extend(response(to.group, message).map(|response| (to, response)));
    }

    /// The next responses, with their senders.
    pub(crate) fn take(&mut self) -> Vec<(Address, TxnMessage)> {
        self.0.drain(..self.0.len().min(MAX_PER_STEP)).collect()
    }

    pub(crate) fn has_more(&self) -> bool {
        !self.0.is_empty()
    }
}

fn response(group: GroupId, message: TxnMessage) -> Option<TxnMessage> {
    let at = Moment::default();
    let values = Vec::new();
    Some(match message {
        TxnMessage::Prepare(Prepare { txn, attempt, .. }) => {
            TxnMessage::Vote(Vote { txn, attempt, group, vote: VoteKind::Moved, at, values })
        }
        TxnMessage::Bundle(bundle) => TxnMessage::BundleVote(bundle.refuse(BundleRefusal::Moved)),
        TxnMessage::Resolve(Resolve { txn, attempt, .. }) => TxnMessage::Resolved(Resolved { txn, attempt, group }),
        TxnMessage::BundleEnd(BundleEnd { id, .. }) => TxnMessage::BundleEnded(BundleEnded { id }),
        TxnMessage::Move(MoveMessage::End(end)) => TxnMessage::Move(MoveMessage::Ended((end.id, group))),
        TxnMessage::Probe(Probe { undecided, decided, bundles, .. }) => {
            TxnMessage::ProbeReply(ProbeReply { group, missing: [undecided, decided].concat(), bundles })
        }
        TxnMessage::Inquire(Inquire { txn, attempt, .. })
        | TxnMessage::Vote(Vote { txn, attempt, vote: VoteKind::Yes, .. }) => {
            TxnMessage::Resolve(Resolve { txn, attempt, verdict: Verdict::Abort, at, values })
        }
        TxnMessage::BundleVote(BundleVote { id, .. }) => TxnMessage::BundleEnd(BundleEnd::abort(id)),
        // Steps for a closed group are not batched.
        TxnMessage::StepBatch(_)
        | TxnMessage::StepBatchReply(_)
        | TxnMessage::Vote(_)
        | TxnMessage::Resolved(_)
        | TxnMessage::ProbeReply(_)
        | TxnMessage::BundleEnded(_)
        | TxnMessage::Redirect(_)
        | TxnMessage::LogPosition(_)
        | TxnMessage::Reminder(_)
        | TxnMessage::Call(_)
        | TxnMessage::Answer(_)
        | TxnMessage::AskMovedAccounts(_)
        | TxnMessage::MovedAccounts(_)
        | TxnMessage::Ping(_)
        | TxnMessage::Relay(_)
        | TxnMessage::Move(_) => return None,
    })
}
