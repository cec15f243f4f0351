//! Limits the memory of large transactions in progress, and of large replies in their votes. For small ones, the limits
//! on their number suffice.
//!
//! The node's budget for requests is not enough: a transaction outlives its request if that has a short deadline, or if
//! a participant does not acknowledge the decision. And a request of a few bytes may read megabytes.

use std::collections::{BTreeMap, VecDeque};

use drachma_protocol::ids::{Attempt, GroupId, TxnId};
use drachma_protocol::message::command::Verdict;
use drachma_protocol::model::{Grant, OperationReply, SMALL_MEMORY, UserName};
use drachma_protocol::share::Pool;

use super::requests::RequestItem;
use super::serving::ServingCoordinator;

/// The size in bytes from which a transaction or a vote counts.
const LARGE: usize = SMALL_MEMORY;
/// Maximum total size in bytes.
const LIMIT: usize = 32 * 1024 * 1024;
/// The most entries that are examined for one new entry, to find those that are no longer in progress.
const EXAMINED: usize = 128;

/// The large transactions and votes that may still be in progress.
#[derive(Clone, Debug, Default)]
pub(super) struct LargeTransactions {
    entries: VecDeque<Allocation>,
    bytes: usize,
    bytes_of: BTreeMap<Option<UserName>, usize>,
}

#[derive(Clone, Debug)]
struct Allocation {
    owner: MemoryOwner,
    txn: TxnId,
    user: Option<UserName>,
    bytes: usize,
}

/// The request or vote that keeps an allocation in use.
#[derive(Clone, Copy, Debug)]
pub(super) enum MemoryOwner {
    /// A transaction: its request, and all its attempts.
    Request(RequestItem),
    /// A vote: only its attempt. Otherwise the aborted attempts of one id would add up, and refuse all later ones.
    Vote(Attempt),
}

impl LargeTransactions {
    /// Whether a user may add this many bytes. Forgets entries that are no longer in progress.
    fn has_capacity(&mut self, by: &Grant, bytes: usize, is_in_progress: impl Fn(&Allocation) -> bool) -> bool {
        let user = by.user().cloned();
        let fits = |all: &LargeTransactions| {
            let own = all.bytes_of.get(&user).copied().unwrap_or(0);
            by.may_take(bytes, Pool { limit: LIMIT, used: all.bytes, own: Some(own) })
        };
        for examined in 0..self.entries.len().min(EXAMINED) {
            // Always examine more than are added, so that ended ones do not pile up.
            if examined >= 2 && fits(self) {
                break;
            }
            match self.entries.pop_front() {
                Some(entry) if is_in_progress(&entry) => self.entries.push_back(entry),
                Some(entry) => {
                    self.bytes -= entry.bytes;
                    *self.bytes_of.get_mut(&entry.user).expect("every entry was counted") -= entry.bytes;
                }
                None => {}
            }
        }
        fits(self)
    }

    /// Counts a transaction or a vote that has been admitted.
    pub(super) fn add(&mut self, owner: MemoryOwner, txn: TxnId, by: &Grant, bytes: usize) {
        if bytes >= LARGE {
            self.bytes += bytes;
            *self.bytes_of.entry(by.user().cloned()).or_default() += bytes;
            self.entries.push_back(Allocation { owner, txn, user: by.user().cloned(), bytes });
        }
    }
}

/// Whether a user may add a transaction or a vote of this size.
pub(super) fn has_memory(serving: &mut ServingCoordinator, by: &Grant, bytes: usize) -> bool {
    let is_in_progress = |entry: &Allocation| match entry.owner {
        MemoryOwner::Request(request) => {
            serving.requests.is_open(request)
                || serving.txns.contains_key(&entry.txn)
                || serving.decisions.has(entry.txn)
        }
        MemoryOwner::Vote(attempt) => {
            let current = serving.txns.get(&entry.txn).and_then(|txn| txn.current.as_ref());
            current.is_some_and(|current| current.attempt == attempt)
                || serving.decisions.verdict((entry.txn, attempt)) == Some(Verdict::Commit)
        }
    };
    bytes < LARGE || serving.queues.large.has_capacity(by, bytes, is_in_progress)
}

/// Whether there is memory for the replies in a group's vote. Counts them if so.
pub(super) fn reserve_reply_memory(
    serving: &mut ServingCoordinator,
    id: TxnId,
    group: GroupId,
    values: &[OperationReply],
) -> bool {
    let bytes = values.iter().map(|value| value.reply.bytes()).sum();
    if bytes < LARGE {
        return true;
    }
    let Some((attempt, by)) = serving.txns.get(&id).and_then(|txn| Some((txn.awaits(group)?, txn.by.clone()))) else {
        return true; // A copy, or too late: it changes nothing.
    };
    let fits = has_memory(serving, &by, bytes);
    if fits {
        serving.queues.large.add(MemoryOwner::Vote(attempt), id, &by, bytes);
    }
    fits
}
