//! Every account has exactly one owner. A group posts exactly those sides of a transfer whose accounts it owns, unless
//! an earlier owner has posted them. It has no accounts and counts no sides of other groups.

use std::collections::{BTreeMap, BTreeSet};

use drachma_protocol::ids::{AccountId, GroupId, TxnId};
use drachma_protocol::model::PostedTransfer;
use drachma_protocol::placement::account_locations::AccountLocator;
use drachma_protocol::placement::map::ShardMap;

use super::hostile::identity;
use super::owners::OwnershipHistory;
use super::{AccountSample, AppliedEntries, Checker, FinalState, ShardsUpdate, Verdict, sides_of};
use crate::faults::Swarm;

/// Checks that only the owner of an account stores it and posts to it.
#[derive(Default)]
pub struct Ownership {
    owners: Option<OwnershipHistory>,
    // The group that has posted each side.
    sides: BTreeMap<(TxnId, bool), GroupId>,
}

impl Ownership {
    fn post(&mut self, group: GroupId, row: &PostedTransfer) -> Verdict {
        let (Some(owners), txn) = (&self.owners, identity(row)) else { return Ok(()) };
        for (account, is_debit) in [(row.transfer.debit, true), (row.transfer.credit, false)] {
            let elsewhere = self.sides.get(&(txn, is_debit)).filter(|other| **other != group);
            let is_due = owners.owns(group, account) && elsewhere.is_none();
            if is_due != sides_of(row).any(|(_, side_is_debit)| side_is_debit == is_debit) {
                let owns = owners.owns(group, account);
                let before = elsewhere.map(GroupId::to_string);
                return Err(format!("{group} posts {row:?}; owns {account}: {owns}; posted there before: {before:?}"));
            }
        }
        self.sides.extend(sides_of(row).map(|(_, is_debit)| ((txn, is_debit), group)));
        Ok(())
    }
}

impl Checker for Ownership {
    fn name(&self) -> &'static str {
        "ownership"
    }

    fn on_begin(&mut self, swarm: &Swarm) {
        self.owners = Some(OwnershipHistory::new(&swarm.shape.map));
    }

    fn on_shards(&mut self, shards: &ShardsUpdate<'_>) -> Verdict {
        if let Some(owners) = &mut self.owners {
            owners.update(shards);
        }
        Ok(())
    }

    fn on_applied(&mut self, applied: &AppliedEntries<'_>) -> Verdict {
        applied.posted.iter().try_for_each(|row| self.post(applied.group, row))
    }

    fn on_sample(&mut self, sample: &AccountSample<'_>) -> Verdict {
        let ids = sample.accounts.iter().map(|account| account.id);
        check_owned(sample.map, sample.moved_accounts, sample.group, ids)
            .map_err(|text| format!("{} on {} {text}", sample.group, sample.node))
    }

    fn at_end(&mut self, end: &FinalState<'_>) -> Verdict {
        let mut holders: BTreeMap<AccountId, GroupId> = BTreeMap::new();
        let mut seen = BTreeSet::new();
        for (group, replica) in end.furthest() {
            seen.insert(group);
            let sides = replica.posted.iter().flat_map(sides_of).map(|(account, _)| account);
            check_owned(end.map, &end.account_shards, group, sides)
                .map_err(|text| format!("{group} counts a posting as if it {text}"))?;
            let ids = replica.accounts.iter().map(|account| account.id);
            check_owned(end.map, &end.account_shards, group, ids).map_err(|text| format!("{group} {text}"))?;
            for account in &replica.accounts {
                if let Some(other) = holders.insert(account.id, group) {
                    return Err(format!("account {} is in {other} and in {group}, or twice in one", account.id));
                }
            }
        }
        for account in (1..=end.shape.accounts).map(|id| AccountId(u128::from(id))) {
            let owner = end.owner_of(account).filter(|owner| seen.contains(owner));
            if owner.is_some() && !holders.contains_key(&account) {
                return Err(format!("account {account} is nowhere"));
            }
        }
        Ok(())
    }
}

fn check_owned(
    map: &ShardMap,
    hosts: &impl AccountLocator,
    group: GroupId,
    mut accounts: impl Iterator<Item = AccountId>,
) -> Verdict {
    match accounts.find(|account| hosts.owner_of(map, *account) != Some(group)) {
        Some(account) => Err(format!("holds account {account}, which belongs to {:?}", hosts.owner_of(map, account))),
        None => Ok(()),
    }
}
