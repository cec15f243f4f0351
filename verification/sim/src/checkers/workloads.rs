//! The invariants of the bank and ledger workloads, on the results that clients saw.

use drachma_protocol::model::{Account, Flags};
use drachma_workload::spec::{FinalData, WorkloadSpec};
use drachma_workload::{bank, ledger};

use super::{Checker, FinalState, Verdict};
use crate::client::client_accounts::ClientAccounts;
use crate::faults::Swarm;

/// Checks the invariants of the workload that the clients ran.
#[derive(Default)]
pub struct Workloads {
    /// The workload that the clients play exclusively, if any.
    spec: Option<WorkloadSpec>,
}

impl Checker for Workloads {
    fn name(&self) -> &'static str {
        "workloads"
    }

    fn on_begin(&mut self, swarm: &Swarm) {
        self.spec.clone_from(&swarm.clients.play);
    }

    fn at_end(&mut self, end: &FinalState<'_>) -> Verdict {
        if let Some(spec) = &self.spec {
            // A workload that was never set up has no invariants at the end.
            return if end.history.opened && end.stuck.is_none() { spec.check_end(&final_data(end)) } else { Ok(()) };
        }
        let client_accounts = ClientAccounts::of(end.shape);
        for snapshot in &end.history.snapshots {
            // Only clients that have seen the bank funded read all accounts at once.
            if snapshot.accounts.iter().map(|(id, _)| id).eq(&client_accounts.bank.accounts) {
                bank::check(&client_accounts.bank, &snapshot.accounts)
                    .map_err(|text| format!("{text}; read from {} to {}", snapshot.invoked, snapshot.completed))?;
            }
        }
        let transfers = end.history.transfers.values().map(|record| (&record.transfer, record.outcome()));
        ledger::check(&client_accounts.ledger, transfers)?;
        end.history.reads.iter().filter_map(|read| read.found.as_ref()).try_for_each(check_not_negative)
    }
}

/// The contents of all groups, each from one replica.
fn final_data(end: &FinalState<'_>) -> FinalData {
    let transfers = end.history.transfers.values().map(|record| (record.transfer, record.outcome()));
    let mut data = FinalData { transfers: transfers.collect(), ..FinalData::default() };
    for view in end.groups.values().filter_map(|views| views.first()) {
        data.accounts.extend(view.accounts.iter().map(|account| (account.id, *account)));
        data.keys.extend(view.keys.iter().map(|(key, value)| (key.clone(), value.clone())));
    }
    data
}

fn check_not_negative(account: &Account) -> Verdict {
    let is_limited = account.flags.has(Flags::DEBITS_MUST_NOT_EXCEED_CREDITS);
    if is_limited && account.balance().negative {
        return Err(format!("a read found less than nothing: {account:?}"));
    }
    Ok(())
}
