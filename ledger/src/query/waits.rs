//! Shows what waiting operations wait for.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use drachma_protocol::ids::{Attempt, GroupId, TxnId};
use drachma_protocol::message::operator::{CONTENDED_LIMIT, Contended};
use drachma_protocol::model::{Scan, Subject};

use crate::admission::locks::Lock;
use crate::admission::order::{QueuePosition, WaitPoint};
use crate::admission::queue::{QueuedKind, QueuedOperation};
use crate::state::{LedgerState, LedgerView};

/// An operation that holds or awaits accounts and locks.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub enum Contender {
    /// An attempt at a transaction across groups.
    Attempt(TxnId, Attempt),
    /// An operation within a group, by the number of its arrival in the queue.
    Local(GroupId, u64),
}

/// An edge of the wait-for graph.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct Wait {
    pub waiter: Contender,
    pub blocker: Contender,
}

impl LedgerState {
    /// The account or key in whose line an operation stands. A hold is represented by its debit account, and a range by
    /// its first key.
    fn awaited<'a>(&self, waiter: &'a QueuedOperation) -> Option<Subject<'a>> {
        if let WaitPoint::Account(place, _) = waiter.waits_at {
            return Some(Subject::Account(self.shards.row(place).id));
        }
        let mut locks = waiter.claims.locks().iter();
        Some(match locks.find(|lock| lock.wait_points().any(|point| point == waiter.waits_at))? {
            Lock::Shared(key) | Lock::Exclusive(key) | Lock::Range(Scan { from: key, .. }) => Subject::Key(key),
            Lock::Pending(TxnId { first: account, .. }) | Lock::Account(account) => Subject::Account(*account),
        })
    }

    /// What a transaction or a prepare waits for, as an index into its subjects.
    pub(crate) fn awaited_subject(&self, position: QueuePosition) -> Option<u32> {
        let waiter = self.admission.queue().get(position)?;
        let awaited = self.awaited(waiter)?;
        let index = match &waiter.kind {
            QueuedKind::Transaction(waiting) => waiting.transaction.subjects().position(|subject| subject == awaited),
            QueuedKind::Prepare(txn, _) => {
                self.commits.held(*txn)?.action.subjects().position(|subject| subject == awaited)
            }
            QueuedKind::Transfer(_) | QueuedKind::Read(..) => None,
        };
        index.and_then(|index| u32::try_from(index).ok())
    }
}

impl LedgerView<'_> {
    /// The accounts and keys with the longest lines.
    pub(super) fn contended(self) -> Vec<Contended> {
        let queue = self.state.admission.queue();
        let mut lines: Vec<_> = queue.lines().collect();
        lines.sort_by_key(|(_, length)| Reverse(*length));
        let mut contended = Vec::<Contended>::new();
        for (first, length) in lines {
            let Some(subject) = queue.get(first).and_then(|waiter| self.state.awaited(waiter)) else { continue };
            let subject = subject.to_string();
            // An account has a line for each obstacle.
            if let Some(known) = contended.iter_mut().find(|known| known.subject == subject) {
                known.waiting += length as u64;
            } else if contended.len() < CONTENDED_LIMIT {
                contended.push(Contended { subject, waiting: length as u64 });
            } else {
                break;
            }
        }
        contended.sort_by_key(|one| Reverse(one.waiting));
        contended
    }

    /// Whether an operation waits although nothing is in doubt, so that only its deadline can end the wait. For checks.
    pub fn waits_in_vain(self) -> bool {
        let LedgerState { admission, commits, .. } = self.state;
        admission.queue().len() > 0 && commits.prepared_len() + commits.bundles.held_len() == 0
    }

    /// This group's part of the wait-for graph, for checks. It is empty unless a prepare waits, because no cycle can
    /// pass through the group then.
    ///
    /// An operation counts as waiting for all attempts that hold something at its point, and for the last earlier
    /// operation that needs something there.
    pub fn waits(self) -> Vec<Wait> {
        let LedgerState { admission, commits, shards, .. } = self.state;
        let mut waits = Vec::new();
        if admission.queue().prepares_len() == 0 {
            return waits;
        }
        let mut holders: BTreeMap<WaitPoint, Vec<Contender>> =
            admission.queue().iter().map(|(_, waiter)| (waiter.waits_at, Vec::new())).collect();
        for held in commits.participations().filter(|held| held.waiting.is_none()) {
            for point in held.needs.wait_points() {
                if let Some(holders) = holders.get_mut(&point) {
                    holders.push(Contender::Attempt(held.txn, held.attempt));
                }
            }
        }

        let mut last_claims = BTreeMap::new();
        for (position, operation) in admission.queue().iter() {
            let held = if let QueuedKind::Prepare(txn, _) = operation.kind { commits.held(txn) } else { None };
            let local = Contender::Local(shards.group(), position.arrival);
            let waiter = held.map_or(local, |held| Contender::Attempt(held.txn, held.attempt));
            let blockers = holders[&operation.waits_at].iter().chain(last_claims.get(&operation.waits_at));
            waits.extend(blockers.map(|blocker| Wait { waiter, blocker: *blocker }));
            last_claims.extend(operation.claims.wait_points().map(|point| (point, waiter)));
        }
        waits
    }
}
