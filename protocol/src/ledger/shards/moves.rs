//! Closes a moving shard or account, detaches a shard from the source, and attaches its copy to the target.

use super::copy::ShardCopy;
use super::{Shard, Shards};
use crate::ids::{AccountId, GroupId, ShardId, Term};
use crate::lsm::StorageTask;
use crate::message::moves::{AccountMove, ShardSummary};
use crate::model::{Action, Subject};
use crate::placement::Share;
use crate::placement::map::{GuestTally, Ownership};
use crate::planted::{Bug, planted};

/// What a move takes along.
#[derive(Clone, Copy)]
pub(crate) enum Cargo<'a> {
    /// A shard, with its guests.
    Shard(ShardId),
    /// Single accounts, sorted.
    Accounts(&'a [AccountMove]),
}

impl Cargo<'_> {
    /// Whether it has an account of this group, the ids under one that does not exist, or a home of names.
    pub(crate) fn has(self, shards: &Shards, account: AccountId) -> bool {
        match self {
            Cargo::Shard(shard) => shards.locate(account) == Some(shard),
            Cargo::Accounts(all) => all.binary_search_by_key(&account.anchor(), |it| it.account).is_ok(),
        }
    }

    /// Whether it has an account, a key or a name.
    pub(crate) fn has_subject(self, shards: &Shards, subject: Subject<'_>) -> bool {
        match subject {
            Subject::Account(account) => self.has(shards, account),
            Subject::Key(key) => matches!(self, Cargo::Shard(shard) if shards.map.shard_of_key(key) == shard),
            Subject::Name(name) => self.has(shards, name.txn(&shards.map).first),
        }
    }

    /// Whether an attempt may use it. It does so even without an effect on an account: it may have found that it exists.
    pub(crate) fn is_used_by(self, listed: Share<'_>, action: &Action) -> bool {
        match self {
            Cargo::Shard(shard) => listed.shards.contains(&shard),
            Cargo::Accounts(all) => {
                let mut accounts = action.subjects().filter_map(Subject::anchor);
                accounts.any(|account| all.binary_search_by_key(&account, |it| it.account).is_ok())
            }
        }
    }
}

/// What can be closed.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub(super) enum Leaving {
    Shard(ShardId),
    Account(AccountId),
}

/// What a shard or an account refuses while it is about to leave. Refused requests may be retried.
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
        shards.into_iter().filter_map(|shard| self.closing.get(&Leaving::Shard(shard)).copied()).max()
    }

    /// As [`closing_of`], for accounts.
    #[inline]
    pub(crate) fn closing_at<const N: usize>(&self, accounts: [AccountId; N]) -> Option<Closing> {
        if self.closing.is_empty() { None } else { closing_of(self, accounts.map(Subject::Account)) }
    }
}

/// As [`Shards::closing`], for accounts, keys and names, and their shards.
pub(crate) fn closing_of<'a>(shards: &Shards, subjects: impl IntoIterator<Item = Subject<'a>>) -> Option<Closing> {
    if shards.closing.is_empty() {
        return None;
    }
    let of_account = |account: AccountId| {
        let own = shards.closing.get(&Leaving::Account(account.anchor())).copied();
        own.or_else(|| shards.closing(shards.locate(account)))
    };
    let closing = |subject| match subject {
        Subject::Account(account) => of_account(account),
        Subject::Key(key) => shards.closing([shards.map.shard_of_key(key)]),
        Subject::Name(name) => of_account(shards.map.layout.home_of(name)),
    };
    subjects.into_iter().filter_map(closing).max()
}

/// As [`Shards::closing`], for everything that an attempt [may use](Cargo::is_used_by).
pub(crate) fn closing_for(shards: &Shards, listed: Share<'_>, action: &Action) -> Option<Closing> {
    if shards.closing.is_empty() {
        return None;
    }
    let accounts = action.subjects().filter_map(Subject::anchor);
    let own = accounts.filter_map(|account| shards.closing.get(&Leaving::Account(account)).copied()).max();
    own.max(shards.closing(listed.shards.iter().copied()))
}

/// The term of a shard, if it is in this group.
pub(crate) fn term(shards: &Shards, shard: ShardId) -> Option<Term> {
    shards.map.ownership(shard).filter(|it| it.owner == shards.group).map(|it| it.term)
}

/// Closes or opens a shard, or accounts. Nothing expires in a frozen shard (hazard G23).
///
/// # Panics
/// If the shard belongs to another group.
pub(crate) fn close(shards: &mut Shards, cargo: Cargo<'_>, closing: Option<Closing>) {
    let mut set = |leaving| match closing {
        Some(closing) => shards.closing.insert(leaving, closing),
        None => shards.closing.remove(&leaving),
    };
    let shard = match cargo {
        Cargo::Shard(shard) => shard,
        Cargo::Accounts(all) => return all.iter().for_each(|it| _ = set(Leaving::Account(it.account))),
    };
    set(Leaving::Shard(shard));
    let due = shards.own.get(shard).expect("only the group of a shard closes it").pending.next_due();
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
    let own = shards
        .map
        .ownership(id)
        .filter(|it| it.owner == shards.group)
        .expect("only the group of a shard gives it away");
    let counts = (summary.accounts, summary.keys, summary.pending);
    let fits = |shard: &mut Shard| (shard.accounts.len() as u64, shard.key_sums.len, shard.pending.len()) == counts;
    let shard = shards.own.0[usize::from(id.0)].take_if(fits)?;
    assert_eq!(shards.closing.remove(&Leaving::Shard(id)), Some(Closing::Frozen), "only a frozen shard leaves");
    shards.map.learn([Ownership { term: Term(own.term.0.saturating_add(1)), owner: target, ..own }]);
    shard.pending.next_due().map(|due| shards.due.remove(&(due, id)));
    shards.accounts.hold_sides -= shard.pending.sides();
    shards.accounts.all -= shard.live();
    shards.accounts.opened.remove_all(&shard.ledger_accounts);
    shards.keys.remove(id, &shard);
    shards.stays.remove_shard(id);
    carry_out(shards, summary);
    Some(StorageTask::free(shard))
}

/// Takes the money of what has left out of the sums (hazard G26).
pub(super) fn carry_out(shards: &mut Shards, summary: &ShardSummary) {
    for (ledger, difference) in &summary.differences {
        let flow = shards.flows.entry(*ledger).or_default();
        flow.difference = flow.difference.wrapping_sub(*difference);
        flow.received = flow.received.wrapping_add(*difference);
    }
}

/// Adds the money of what has arrived to the sums.
pub(super) fn carry_in(shards: &mut Shards, summary: &ShardSummary) {
    for (ledger, difference) in &summary.differences {
        let flow = shards.flows.entry(*ledger).or_default();
        planted!(Bug::SumsNotCarried => continue, else {});
        flow.difference = flow.difference.wrapping_add(*difference);
        flow.sent = flow.sent.wrapping_add(*difference);
    }
}

/// Makes a complete copy a shard of this group, at `term`, in a time that only depends on its guests.
///
/// # Panics
/// If the shard is here already, or was at this term or a later one.
pub(crate) fn put(shards: &mut Shards, copy: ShardCopy, term: Term) {
    carry_in(shards, &copy.summary());
    let ShardCopy { id, shard, manifest, .. } = copy;
    let guests = GuestTally { count: shard.tenants.guests.len() as u32, crossings: manifest.crossings };
    assert!(
        shards.map.learn([Ownership { shard: id, term, owner: shards.group, guests }]),
        "each move raises the term"
    );
    for guest in shard.tenants.guests.iter() {
        shards.stays.set(*guest, Some((id, shard.stay)));
    }
    shards.due.extend(shard.pending.next_due().map(|due| (due, id)));
    shards.accounts.hold_sides += shard.pending.sides();
    shards.accounts.all += shard.live();
    shards.accounts.opened.add_all(&shard.ledger_accounts);
    shards.keys.add(id, &shard);
    assert!(shards.own.0[usize::from(id.0)].replace(shard).is_none(), "a shard belongs to one group");
}
