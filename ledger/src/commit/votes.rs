//! Combines the votes of several groups. The coordinator does so to decide, and recovery to reach the same decisions.

use std::collections::BTreeMap;

use drachma_protocol::ids::{AccountId, ShardId};
use drachma_protocol::message::command::{Bundle, Verdict};
use drachma_protocol::message::txn::{BundleRefusal, BundleRefusals};
use drachma_protocol::model::{Action, Operation, OperationReply, Reason, Rejection, RejectionCause, Reply, Transfer};
use drachma_protocol::placement::map::ShardMap;
use drachma_protocol::wire::codec::from_slice;

/// Adds a group's replies to those of others. For a swap between groups, each one only knows its own side; `left`
/// determines whether that is the left one.
pub fn add_group_replies(known: &mut Vec<OperationReply>, answers: Vec<OperationReply>, left: impl Fn(u32) -> bool) {
    for new in answers {
        let Some(before) = known.iter_mut().find(|before| before.operation == new.operation) else {
            known.push(new);
            continue;
        };
        if let (Reply::Swapped(before), Reply::Swapped(side)) = (&mut before.reply, new.reply) {
            if left(new.operation) {
                before.left = side.left;
            } else {
                before.right = side.right;
            }
        }
    }
}

/// Whether the left key of a swap is in one of these shards.
pub fn owns_left_key(action: &Action, operation: u32, shards: &[ShardId], map: &ShardMap) -> bool {
    match action.transaction().and_then(|transaction| transaction.operations.get(operation as usize)) {
        Some(Operation::Swap(swap)) => shards.contains(&map.shard_of_key(&swap.left)),
        _ => false,
    }
}

/// Merges the refusals of both groups. The home's takes precedence: otherwise a duplicate of a transfer in progress
/// could be rejected because of the amount that the original has reserved.
pub fn merge_refusals(own: BundleRefusals, other: BundleRefusals) -> BundleRefusals {
    if own.is_empty() || other.is_empty() {
        return if own.is_empty() { other } else { own };
    }
    let mut all: BTreeMap<u32, BundleRefusal> = other.into_iter().collect();
    all.extend(own);
    all.into_iter().collect()
}

/// The verdicts on the refused transfers of a bundle. `own` are the refusals of the home, which has the debit accounts.
pub fn refusal_verdicts(bundle: &Bundle, refusals: &BundleRefusals, own: &BundleRefusals) -> Vec<(u32, Verdict)> {
    let has_rejection = refusals.iter().any(|(_, refusal)| matches!(refusal, BundleRefusal::No(_)));
    let transfers: Vec<Transfer> =
        if has_rejection { from_slice(&bundle.body).unwrap_or_default() } else { Vec::new() };
    let account = |index: u32| {
        let is_own = own.binary_search_by_key(&index, |(index, _)| *index).is_ok();
        transfers.get(index as usize).map(|transfer| if is_own { transfer.debit } else { transfer.credit })
    };
    refusals.iter().map(|(index, refusal)| (*index, verdict(*refusal, account(*index)))).collect()
}

/// The verdicts that follow from the refusals of a bundle's home and target. All other transfers commit.
pub(crate) fn bundle_verdicts(bundle: &Bundle, home: &BundleRefusals, target: &BundleRefusals) -> Vec<(u32, Verdict)> {
    refusal_verdicts(bundle, &merge_refusals(home.clone(), target.clone()), home)
}

/// The verdict on a refused transfer. `account` is that of the group that has refused it.
fn verdict(refusal: BundleRefusal, account: Option<AccountId>) -> Verdict {
    match refusal {
        BundleRefusal::No(
            reason @ (Reason::ZeroAmount | Reason::SameAccount | Reason::IdConflict | Reason::ZeroId),
        ) => Verdict::Reject(reason.into()),
        BundleRefusal::No(reason) => Verdict::Reject(Rejection { reason, blame: account.map(RejectionCause::Account) }),
        BundleRefusal::Known(_)
        | BundleRefusal::Busy
        | BundleRefusal::Later
        | BundleRefusal::Moved
        | BundleRefusal::Denied => Verdict::Abort,
    }
}
