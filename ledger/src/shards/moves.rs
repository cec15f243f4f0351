//! Restricts access to a moving shard or account, detaches a shard from the source, and attaches its copy to the
//! target.

use drachma_protocol::ids::{AccountId, GroupId, ShardGeneration, ShardId};
use drachma_protocol::message::moves::{AccountMove, ShardSummary};
use drachma_protocol::model::{Action, Subject};
use drachma_protocol::placement::ParticipantShare;
use drachma_protocol::placement::map::{MovedAccountTally, Ownership};
use drachma_protocol::planted::planted;

use super::copy::ShardCopy;
use super::{Shard, Shards};
use crate::lsm::StorageTask;

/// The data that a move takes along.
#[derive(Clone, Copy)]
pub(crate) enum MovePayload<'a> {
    /// A shard, including the accounts that have moved into it.
    Shard(ShardId),
    /// Single accounts, sorted.
    Accounts(&'a [AccountMove]),
}

impl MovePayload<'_> {
    /// Whether the move includes an account of this group. The account need not exist: the ids and names under it move,
    /// too.
    pub(crate) fn has(self, shards: &Shards, account: AccountId) -> bool {
        match self {
            MovePayload::Shard(shard) => shards.locate(account) == Some(shard),
            MovePayload::Accounts(all) => all.binary_search_by_key(&account.anchor(), |moving| moving.account).is_ok(),
        }
    }

    /// Whether the move includes an account, a key or a name.
    pub(crate) fn has_subject(self, shards: &Shards, subject: Subject<'_>) -> bool {
        match subject {
            Subject::Account(account) => self.has(shards, account),
            Subject::Key(key) => matches!(self, MovePayload::Shard(shard) if shards.map.shard_of_key(key) == shard),
            Subject::Name(name) => self.has(shards, name.txn(&shards.map).first),
        }
    }

    /// Whether an attempt may depend on it. Merely naming an account is enough, because the attempt may rely on its
    /// existence.
    pub(crate) fn is_used_by(self, listed: ParticipantShare<'_>, action: &Action) -> bool {
        match self {
            MovePayload::Shard(shard) => listed.shards.contains(&shard),
            MovePayload::Accounts(all) => {
                let mut accounts = action.subjects().filter_map(Subject::anchor);
                accounts.any(|account| all.binary_search_by_key(&account, |moving| moving.account).is_ok())
            }
        }
    }
}

/// A shard or account that is about to leave.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub(super) enum DepartingItem {
    Shard(ShardId),
    Account(AccountId),
}

/// The restriction on a shard or an account that is about to leave. Refused requests may be retried.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub(crate) enum MoveRestriction {
    /// Refuses operations that would wait or be prepared there.
    Draining,
    /// Refuses every change.
    Frozen,
}

impl Shards {
    /// The strictest restriction on any of these shards. Costs nothing if no move is in its handover.
    pub(crate) fn shard_restriction(&self, shards: impl IntoIterator<Item = ShardId>) -> Option<MoveRestriction> {
        if self.restrictions.is_empty() {
            return None;
        }
        shards.into_iter().filter_map(|shard| self.restrictions.get(&DepartingItem::Shard(shard)).copied()).max()
    }

    /// As [`subject_restriction`], for accounts.
    #[inline]
    pub(crate) fn account_restriction<const N: usize>(&self, accounts: [AccountId; N]) -> Option<MoveRestriction> {
        if self.restrictions.is_empty() { None } else { subject_restriction(self, accounts.map(Subject::Account)) }
    }
}

/// As [`Shards::shard_restriction`], for accounts, keys and names, and their shards.
pub(crate) fn subject_restriction<'a>(
    shards: &Shards,
    subjects: impl IntoIterator<Item = Subject<'a>>,
) -> Option<MoveRestriction> {
    if shards.restrictions.is_empty() {
        return None;
    }
    let of_account = |account: AccountId| {
        let own = shards.restrictions.get(&DepartingItem::Account(account.anchor())).copied();
        own.or_else(|| shards.shard_restriction(shards.locate(account)))
    };
    let restriction = |subject| match subject {
        Subject::Account(account) => of_account(account),
        Subject::Key(key) => shards.shard_restriction([shards.map.shard_of_key(key)]),
        Subject::Name(name) => of_account(shards.map.layout.home_of(name)),
    };
    subjects.into_iter().filter_map(restriction).max()
}

/// As [`Shards::shard_restriction`], for everything that an attempt [may use](MovePayload::is_used_by).
pub(crate) fn attempt_restriction(
    shards: &Shards,
    listed: ParticipantShare<'_>,
    action: &Action,
) -> Option<MoveRestriction> {
    if shards.restrictions.is_empty() {
        return None;
    }
    let accounts = action.subjects().filter_map(Subject::anchor);
    let own = accounts.filter_map(|account| shards.restrictions.get(&DepartingItem::Account(account)).copied()).max();
    own.max(shards.shard_restriction(listed.shards.iter().copied()))
}

/// The generation of a shard, if it is in this group.
pub(crate) fn generation_of(shards: &Shards, shard: ShardId) -> Option<ShardGeneration> {
    shards
        .map
        .ownership(shard)
        .filter(|ownership| ownership.owner == shards.group)
        .map(|ownership| ownership.generation)
}

/// Sets or lifts the restriction on a shard, or on accounts. Holds do not expire in a frozen shard, because the
/// target's copy would miss that change.
///
/// # Panics
/// If the shard belongs to another group.
pub(crate) fn restrict(shards: &mut Shards, payload: MovePayload<'_>, restriction: Option<MoveRestriction>) {
    let mut set = |leaving| match restriction {
        Some(restriction) => shards.restrictions.insert(leaving, restriction),
        None => shards.restrictions.remove(&leaving),
    };
    let shard = match payload {
        MovePayload::Shard(shard) => shard,
        MovePayload::Accounts(all) => {
            for moving in all {
                set(DepartingItem::Account(moving.account));
            }
            return;
        }
    };
    set(DepartingItem::Shard(shard));

    let due = shards.own.get(shard).expect("only the group of a shard closes it").pending.next_due();
    let Some(due) = due else { return };
    if planted!(Bug::ExpiresWhileFrozen => false, else restriction == Some(MoveRestriction::Frozen)) {
        shards.due.remove(&(due, shard));
    } else {
        shards.due.insert((due, shard));
    }
}

/// Detaches a frozen shard, in a time that does not depend on its size, and returns the task that frees it. Returns
/// `None` and keeps the shard if its counts differ from `summary`.
///
/// # Panics
/// If the shard is not frozen.
pub(crate) fn detach(shards: &mut Shards, id: ShardId, target: GroupId, summary: &ShardSummary) -> Option<StorageTask> {
    let own = shards
        .map
        .ownership(id)
        .filter(|ownership| ownership.owner == shards.group)
        .expect("only the group of a shard gives it away");
    let counts = (summary.accounts, summary.keys, summary.pending);
    let fits = |shard: &mut Shard| (shard.accounts.len() as u64, shard.key_sums.len, shard.pending.len()) == counts;
    let shard = shards.own.0[usize::from(id.0)].take_if(fits)?;
    assert_eq!(
        shards.restrictions.remove(&DepartingItem::Shard(id)),
        Some(MoveRestriction::Frozen),
        "only a frozen shard leaves"
    );

    shards.map.learn([Ownership {
        generation: ShardGeneration(own.generation.0.saturating_add(1)),
        owner: target,
        ..own
    }]);
    if let Some(due) = shard.pending.next_due() {
        shards.due.remove(&(due, id));
    }
    shards.accounts.hold_sides -= shard.pending.sides();
    shards.accounts.all -= shard.live();
    shards.accounts.by_ledger.remove_all(&shard.ledger_accounts);
    shards.keys.remove(id, &shard);
    shards.periods.remove_shard(id);
    book_departure(shards, summary);
    Some(StorageTask::free(shard))
}

/// Books the balances of departed accounts as a flow between groups, so that the conservation check still holds.
pub(super) fn book_departure(shards: &mut Shards, summary: &ShardSummary) {
    for (ledger, difference) in &summary.differences {
        let flow = shards.flows.entry(*ledger).or_default();
        flow.difference = flow.difference.wrapping_sub(*difference);
        flow.received = flow.received.wrapping_add(*difference);
    }
}

/// Books the balances of arrived accounts as a flow between groups, so that the conservation check still holds.
pub(super) fn book_arrival(shards: &mut Shards, summary: &ShardSummary) {
    for (ledger, difference) in &summary.differences {
        let flow = shards.flows.entry(*ledger).or_default();
        planted!(Bug::SumsNotCarried => continue, else {});
        flow.difference = flow.difference.wrapping_add(*difference);
        flow.sent = flow.sent.wrapping_add(*difference);
    }
}

/// Makes a complete copy a shard of this group, at this generation. The time depends only on the number of its moved
/// accounts.
///
/// # Panics
/// If the shard is here already, or was here at this generation or a later one.
pub(crate) fn attach(shards: &mut Shards, copy: ShardCopy, generation: ShardGeneration) {
    book_arrival(shards, &copy.summary());
    let ShardCopy { id, shard, manifest, .. } = copy;
    let moved_in = MovedAccountTally { count: shard.moved.moved_in.len() as u32, crossings: manifest.crossings };
    let is_newer =
        shards.map.learn([Ownership { shard: id, generation, owner: shards.group, moved_accounts: moved_in }]);
    assert!(is_newer, "each move advances the shard's generation");

    for moved_account in shard.moved.moved_in.iter() {
        shards.periods.set(*moved_account, Some((id, shard.period)));
    }
    shards.due.extend(shard.pending.next_due().map(|due| (due, id)));
    shards.accounts.hold_sides += shard.pending.sides();
    shards.accounts.all += shard.live();
    shards.accounts.by_ledger.add_all(&shard.ledger_accounts);
    shards.keys.add(id, &shard);
    assert!(shards.own.0[usize::from(id.0)].replace(shard).is_none(), "a shard belongs to one group");
}
