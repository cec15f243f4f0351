//! Closes a moving shard, detaches it from the source, and attaches its copy to the target.

use super::copy::ShardCopy;
use super::{Shard, Shards};
use crate::ids::{AccountId, GroupId, ShardId, Term};
use crate::lsm::StorageTask;
use crate::message::moves::ShardSummary;
use crate::model::{Posted, Sides};
use crate::placement::map::Ownership;
use crate::planted::{Bug, planted};

/// What a shard refuses while it is about to leave. Refused requests may be retried.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub(crate) enum Closing {
    /// Whatever would wait or come into doubt there.
    Draining,
    /// Every change.
    Frozen,
}

impl Shards {
    /// The strictest closing among some shards. Does not look at them if no shard is about to leave.
    pub(crate) fn closing(&self, shards: impl IntoIterator<Item = ShardId>) -> Option<Closing> {
        if self.closing.is_empty() {
            return None;
        }
        shards.into_iter().filter_map(|shard| self.closing.get(&shard).copied()).max()
    }

    /// As [`Shards::closing`], for the shards of accounts.
    pub(crate) fn closing_at<const N: usize>(&self, accounts: [AccountId; N]) -> Option<Closing> {
        self.closing(accounts.into_iter().filter_map(|account| self.map.shard_of(account)))
    }
}

/// The term of a shard, if it is in this group.
pub(crate) fn term(shards: &Shards, shard: ShardId) -> Option<Term> {
    shards.map.ownership(shard).filter(|it| it.owner == shards.group).map(|it| it.term)
}

/// Closes or opens a shard. Nothing expires in a frozen one (hazard G23).
///
/// # Panics
/// If the shard belongs to another group.
pub(crate) fn close(shards: &mut Shards, shard: ShardId, closing: Option<Closing>) {
    let due = shards.own.get(shard).expect("only the group of a shard closes it").pending.next_due();
    match closing {
        Some(closing) => shards.closing.insert(shard, closing),
        None => shards.closing.remove(&shard),
    };
    let Some(due) = due else { return };
    if planted!(Bug::ExpiresWhileFrozen => false, else closing == Some(Closing::Frozen)) {
        shards.due.remove(&(due, shard));
    } else {
        shards.due.insert((due, shard));
    }
}

/// Takes out a frozen shard with this summary, in a time that does not depend on its size. Returns the task that frees it;
/// `None` if the summary has other counts, so that the shard stays.
///
/// # Panics
/// If the shard is not frozen.
pub(crate) fn take(shards: &mut Shards, id: ShardId, target: GroupId, summary: &ShardSummary) -> Option<StorageTask> {
    let term = Term(term(shards, id).expect("only the group of a shard gives it away").0 + 1);
    let counts = (summary.accounts, summary.keys, summary.pending);
    let fits = |shard: &mut Shard| (shard.accounts.len() as u64, shard.key_sums.len, shard.pending.len()) == counts;
    let shard = shards.own.0[usize::from(id.0)].take_if(fits)?;
    assert_eq!(shards.closing.remove(&id), Some(Closing::Frozen), "only a frozen shard leaves");
    shards.map.learn([Ownership { shard: id, term, owner: target }]);
    shard.pending.next_due().map(|due| shards.due.remove(&(due, id)));
    shards.accounts -= shard.accounts.len();
    shards.reserved -= usize::from(shard.is_opened);
    shards.keys.sub(shard.key_sums);
    for (ledger, difference) in &summary.differences {
        let flow = shards.flows.entry(*ledger).or_default();
        flow.difference = flow.difference.wrapping_sub(*difference);
        flow.received = flow.received.wrapping_add(*difference);
    }
    Some(StorageTask::free(shard))
}

/// Makes a complete copy a shard of this group, at `term`, in a time that does not depend on its size.
///
/// # Panics
/// If the shard is here already, or was at this term or a later one.
pub(crate) fn put(shards: &mut Shards, copy: ShardCopy, term: Term) {
    for (ledger, difference) in copy.summary().differences {
        let flow = shards.flows.entry(ledger).or_default();
        planted!(Bug::SumsNotCarried => continue, else {});
        flow.difference = flow.difference.wrapping_add(difference);
        flow.sent = flow.sent.wrapping_add(difference);
    }
    let ShardCopy { id, shard, .. } = copy;
    assert!(shards.map.learn([Ownership { shard: id, term, owner: shards.group }]), "each move raises the term");
    shards.due.extend(shard.pending.next_due().map(|due| (due, id)));
    shards.accounts += shard.accounts.len();
    shards.reserved += usize::from(shard.is_opened);
    shards.keys.add(shard.key_sums);
    assert!(shards.own.0[usize::from(id.0)].replace(shard).is_none(), "a shard belongs to one group");
}

/// A posted transfer with only those of its sides whose accounts satisfy `counts`; `None` if there are none.
pub(crate) fn with_sides(posted: Posted, counts: impl Fn(AccountId) -> bool) -> Option<Posted> {
    let debit = posted.sides != Sides::Credit && counts(posted.transfer.debit);
    let credit = posted.sides != Sides::Debit && counts(posted.transfer.credit);
    let sides = match (debit, credit) {
        (true, true) => Sides::Both,
        (true, false) => Sides::Debit,
        (false, true) => Sides::Credit,
        (false, false) => return None,
    };
    Some(Posted { sides, ..posted })
}

/// The row at `position` of the posted transfers, as far as it counts: a side does if its shard is here, and the row is not
/// left from an earlier stay or a cancelled move (hazard G24).
pub(crate) fn counted(shards: &Shards, position: u64, posted: Posted) -> Option<Posted> {
    planted!(Bug::DepartedRowsCount => return Some(posted), else {});
    let since = |account| shards.own.since(shards.map.shard_of(account)?);
    with_sides(posted, |account| since(account).is_some_and(|since| since.posted <= position))
}
