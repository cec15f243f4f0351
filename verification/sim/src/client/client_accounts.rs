//! Additional accounts that clients create, the same for all clients of a run: those of the bank and ledger workloads,
//! and some with unusual rules.

use drachma_protocol::ids::{AccountId, GroupId};
use drachma_protocol::model::{Flags, NewAccount};
use drachma_workload::{bank, ledger};

use crate::shape::ClusterShape;

const LEDGER_ACCOUNTS: u64 = 4;
/// The first id of the transfers that fund the bank.
const FUNDING: u128 = 0xba << 120;

#[derive(Clone, Debug)]
pub struct ClientAccounts {
    /// The bank, spread over all groups.
    pub bank: bank::Settings,
    /// The ledger, spread over all groups.
    pub ledger: ledger::Settings,
    /// In each group, an account without balance rules, a closed one, one whose credits are limited, and one with
    /// another currency.
    pub special: Vec<SpecialAccounts>,
}

/// Accounts of a group with unusual rules.
#[derive(Clone, Copy, Debug)]
pub struct SpecialAccounts {
    pub group: GroupId,
    /// Without balance rules.
    pub source: NewAccount,
    /// Closed.
    pub closed: NewAccount,
    /// Credits must not exceed debits.
    pub debtor: NewAccount,
    /// Of another currency.
    pub foreign: NewAccount,
}

impl ClientAccounts {
    pub fn of(shape: &ClusterShape) -> ClientAccounts {
        let groups: Vec<GroupId> = shape.groups.iter().map(|(group, _)| *group).collect();
        let account_id = |number: u64| shape.fresh_account(groups[number as usize % groups.len()], number);
        let special = |group: &GroupId| {
            let new = |number, ledger, flags| {
                let id = shape.fresh_account(*group, number);
                NewAccount { id, ledger, code: 1, flags, ..NewAccount::default() }
            };
            SpecialAccounts {
                group: *group,
                source: new(30, 1, Flags::NONE),
                closed: new(31, 1, Flags::CLOSED),
                debtor: new(32, 1, Flags::CREDITS_MUST_NOT_EXCEED_DEBITS.with(Flags::HISTORY)),
                foreign: new(33, 2, Flags::NONE),
            }
        };
        let accounts: Vec<AccountId> = (0..bank::ACCOUNTS as u64).map(account_id).collect();
        let ledger = ledger::Settings::new((10..10 + LEDGER_ACCOUNTS).map(account_id).collect(), account_id(21));
        ClientAccounts {
            bank: bank::Settings::new(accounts, account_id(20), FUNDING),
            ledger,
            special: groups.iter().map(special).collect(),
        }
    }
}

impl SpecialAccounts {
    pub fn all(&self) -> [NewAccount; 4] {
        [self.source, self.closed, self.debtor, self.foreign]
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use drachma_protocol::rng::Rng;

    use super::*;

    #[test]
    fn every_account_is_distinct_and_belongs_to_its_group() {
        for seed in 0..50 {
            let shape = ClusterShape::draw(&mut Rng::new(seed), 3);
            let client_accounts = ClientAccounts::of(&shape);
            let mut ids: Vec<AccountId> =
                client_accounts.bank.new_accounts().iter().map(|account| account.id).collect();
            ids.extend(client_accounts.ledger.new_accounts().iter().map(|account| account.id));
            for special in &client_accounts.special {
                let all = special.all();
                assert!(all.iter().all(|account| shape.map.owner_of(account.id) == Some(special.group)));
                ids.extend(all.iter().map(|account| account.id));
            }
            let distinct: BTreeSet<AccountId> = ids.iter().copied().collect();
            assert_eq!(distinct.len(), ids.len(), "seed {seed}");
            assert!(ids.iter().all(|id| shape.map.owner_of(*id).is_some() && id.0 > u128::from(shape.accounts)));
        }
    }
}
