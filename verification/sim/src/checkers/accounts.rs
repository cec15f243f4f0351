//! Accounts are created once and keep the properties with which they were created, and responses about them are true.

use std::collections::{BTreeMap, BTreeSet};

use drachma_protocol::ids::AccountId;
use drachma_protocol::model::{Account, CreateResult, NewAccount, Operation, Outcome};

use super::owners::OwnershipHistory;
use super::{Checker, FinalState, ShardsUpdate, Verdict};
use crate::faults::Swarm;
use crate::history::CreationRecord;
use crate::shape::ClusterShape;

#[derive(Default)]
pub struct Accounts {
    owners: Option<OwnershipHistory>,
}

impl Checker for Accounts {
    fn name(&self) -> &'static str {
        "accounts"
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

    fn at_end(&mut self, end: &FinalState<'_>) -> Verdict {
        let Some(owners) = &self.owners else { return Ok(()) };
        let found = all_accounts(end)?;
        let mut requested: BTreeMap<AccountId, Vec<NewAccount>> = BTreeMap::new();
        let within = created_by_transactions(end).map(|(new, _)| new);
        for new in end.history.creations.iter().flat_map(|creation| &creation.accounts).copied().chain(within) {
            requested.entry(new.id).or_default().push(new);
        }
        for (id, account) in &found {
            let was_asked = || requested.get(id).is_some_and(|all| all.iter().any(|new| new.matches(account)));
            if is_opened_by_clients(end.shape, *id) && !was_asked() {
                return Err(format!("nobody asked for this account: {account:?}"));
            }
        }
        let mut created = BTreeSet::new();
        for creation in &end.history.creations {
            let mut own = BTreeSet::new();
            for (at, results) in &creation.answers {
                for (new, result) in creation.accounts.iter().zip(results) {
                    check_result(owners, &found, creation, *at, new, *result)?;
                    // The network may duplicate the response that this command created the account.
                    if *result == CreateResult::Created && own.insert(new.id) && !created.insert(new.id) {
                        return Err(format!("{} was created twice, as was answered at {at}: {creation:?}", new.id));
                    }
                }
            }
        }
        check_reads(end)
    }
}

/// The accounts that transactions were to create, and when their commit was known.
fn created_by_transactions<'a>(end: &'a FinalState<'_>) -> impl Iterator<Item = (NewAccount, Option<u64>)> + 'a {
    end.history.pending_accounts.values().flat_map(|record| {
        let committed = record.outcome().filter(|(_, outcome)| *outcome == Outcome::Committed).map(|(at, _)| at);
        record.transaction.operations.iter().filter_map(move |operation| match operation {
            Operation::Create(new) => Some((*new, committed)),
            _ => None,
        })
    })
}

fn all_accounts(end: &FinalState<'_>) -> Result<BTreeMap<AccountId, Account>, String> {
    let mut found = BTreeMap::new();
    for (group, replicas) in end.groups {
        for account in replicas.first().map_or(&[][..], |replica| &replica.accounts) {
            if found.insert(account.id, *account).is_some() {
                return Err(format!("there are two accounts {}, one in {group}", account.id));
            }
        }
    }
    Ok(found)
}

fn is_reserved(shape: &ClusterShape, id: AccountId) -> bool {
    shape.map.layout.is_reserved(id)
}

fn is_opened_by_clients(shape: &ClusterShape, id: AccountId) -> bool {
    // The checker `names` looks after accounts with labels.
    (id.0 == 0 || id.0 > u128::from(shape.accounts)) && !is_reserved(shape, id) && !id.needs_label()
}

fn check_result(
    owners: &OwnershipHistory,
    found: &BTreeMap<AccountId, Account>,
    creation: &CreationRecord,
    answered: u64,
    new: &NewAccount,
    result: CreateResult,
) -> Verdict {
    let account = found.get(&new.id);
    let is_ordinary = !owners.initial_map().layout.is_reserved(new.id);
    let period = (creation.invoked, answered);
    let is_here = is_ordinary && owners.owned_during(creation.group, new.id, period);
    let is_right = match result {
        CreateResult::Created | CreateResult::Exists => is_here && account.is_some_and(|account| new.matches(account)),
        CreateResult::ExistsDifferent => is_here && account.is_some_and(|account| !new.matches(account)),
        CreateResult::Denied => true, // See the checker `grants`.
        CreateResult::Moved => !(is_ordinary && owners.owned_throughout(creation.group, new.id, period)),
        CreateResult::Limit => false, // No run comes near the limit.
    };
    if is_right { Ok(()) } else { Err(format!("{new:?} was answered {result:?} by {}: {account:?}", creation.group)) }
}

/// A read of an account that is known to exist finds it, as it was created.
fn check_reads(end: &FinalState<'_>) -> Verdict {
    let mut known: BTreeMap<AccountId, (u64, NewAccount)> = BTreeMap::new();
    for creation in &end.history.creations {
        for (at, results) in &creation.answers {
            for (new, result) in creation.accounts.iter().zip(results) {
                if matches!(result, CreateResult::Created | CreateResult::Exists) {
                    let (since, _) = known.entry(new.id).or_insert((*at, *new));
                    *since = (*since).min(*at);
                }
            }
        }
    }
    for (new, at) in created_by_transactions(end) {
        if let Some(at) = at {
            let (since, _) = known.entry(new.id).or_insert((at, new));
            *since = (*since).min(at);
        }
    }
    for read in &end.history.reads {
        let Some((since, new)) = known.get(&read.account) else { continue };
        match &read.found {
            None if *since < read.invoked => {
                return Err(format!("a read missed {new:?}, known since {since}: {read:?}"));
            }
            Some(account) if !new.matches(account) => {
                return Err(format!("a read saw other rules than {new:?}: {read:?}"));
            }
            _ => {}
        }
    }
    Ok(())
}
