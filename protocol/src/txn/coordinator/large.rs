//! Limits the total size of large transactions in progress. For small ones, the limits on their number suffice.
//!
//! The node's budget for requests is not enough: a transaction outlives its request if that has a short deadline, or if a
//! participant does not acknowledge the decision.

use super::requests::RequestItem;
use crate::ids::TxnId;
use crate::model::{Grant, UserName, is_within_share};

/// The size in bytes from which a transaction counts.
const LARGE: usize = 16 * 1024;
/// Maximum total size in bytes.
const LIMIT: usize = 32 * 1024 * 1024;

/// The large transactions that may still be in progress.
#[derive(Clone, Debug, Default)]
pub(super) struct LargeTransactions(Vec<Large>);

#[derive(Clone, Debug)]
struct Large {
    request: RequestItem,
    txn: TxnId,
    user: Option<UserName>,
    bytes: usize,
}

impl LargeTransactions {
    /// Whether a user may add a transaction of this size. Forgets those that are no longer in progress.
    pub(super) fn has_room(
        &mut self,
        by: &Grant,
        bytes: usize,
        is_in_progress: impl Fn(RequestItem, TxnId) -> bool,
    ) -> bool {
        if bytes < LARGE {
            return true;
        }
        self.0.retain(|it| is_in_progress(it.request, it.txn));
        let free = LIMIT - self.0.iter().map(|it| it.bytes).sum::<usize>();
        let own = self.0.iter().filter(|it| it.user.as_ref() == by.user()).map(|it| it.bytes).sum();
        bytes <= free && is_within_share(by.user().is_some(), own, free)
    }

    /// Adds a transaction for which there is room.
    pub(super) fn add(&mut self, request: RequestItem, txn: TxnId, by: &Grant, bytes: usize) {
        if bytes >= LARGE {
            self.0.push(Large { request, txn, user: by.user().cloned(), bytes });
        }
    }
}
