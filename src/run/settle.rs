//! The end of a set or run: prints balances, and runs the audit. A rehearsal (see `RunPlan::is_rehearsal`) first
//! restarts all nodes, and forces the outcomes of *open* transfers, which have had no final answer.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::time::Duration;

use drachma_admin::audit::{self, OpeningBalances, ReplicaReader};
use drachma_admin::replicas::Absence;
use drachma_client::Status;
use drachma_client::books;
use drachma_formats::run_file::Set;
use drachma_protocol::ids::{AccountId, NodeId, TxnId};
use drachma_protocol::model::{Account, Permission};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use super::engine::Engine;
use super::report::{Amount, BalancesLine, ReplicaBalance};
use crate::cli::exit::{Exit, Failure};
use crate::cli::output;

/// Timeout of a replica's response.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(2);
/// How long the running replicas may take to apply everything that was acknowledged before their balances are read.
const CONVERGENCE_TIMEOUT: Duration = Duration::from_secs(2);
const POLL_INTERVAL: Duration = Duration::from_millis(10);
/// Timeout to get the final outcome of an open transfer.
const CANCEL_TIMEOUT: Duration = Duration::from_secs(10);
/// Open transfers processed in parallel.
const MAX_CONCURRENT_CANCELS: usize = 64;

impl Engine<'_> {
    /// Ends `set`; `rows` are those since the last call.
    pub(super) async fn settle(&mut self, set: &Set, rows: Range<usize>) -> Result<(), Failure> {
        // Only an operator may read single replicas, so other users get no audit.
        if self.connection().client.grant(RESPONSE_TIMEOUT).await.is_ok_and(|grant| !grant.has(Permission::Operate)) {
            self.is_audited = false;
            let open = self.resolve_open_rows().await?.into_iter().next();
            return open.map_or(Ok(()), |row| Err(Failure::unavailable(format!("row {row} has no final outcome"))));
        }

        self.print_balances(set.number, rows).await;
        if self.plan.is_rehearsal() {
            self.cluster.recover_all().await?;
        }
        let unsettled = self.resolve_open_rows().await?;

        let settings = self.cluster.settings();
        let opening = OpeningBalances { accounts: settings.accounts(), balance: settings.initial_balance() };
        let committed_count = self.committed.len() as u64;
        let plan = self.plan;
        let committed = std::mem::take(&mut self.committed);
        let client = self.connection().client.clone();
        let acknowledged = committed.into_iter().filter_map(|index| plan.transfer(index));
        let mut report = audit::audit(&client, Some(opening), acknowledged, audit::SETTLE_TIMEOUT).await;
        report.acknowledged = committed_count;
        for index in unsettled {
            report.incomplete(format!("row {index} has no final outcome"));
        }
        match &mut self.audit {
            Some(sum) => sum.merge(report),
            None => self.audit = Some(report),
        }
        Ok(())
    }

    /// Prints the accounts that these rows name and that have changed, on every replica.
    async fn print_balances(&mut self, set: u64, rows: Range<usize>) {
        self.wait_for_convergence().await;
        let reader = ReplicaReader::new(self.connection().client.clone(), self.at_least(RESPONSE_TIMEOUT));
        let named = self.written_accounts(rows);
        let settings = self.cluster.settings();
        let opening = OpeningBalances { accounts: settings.accounts(), balance: settings.initial_balance() };
        let mut lines = Vec::new();
        for group in &reader.groups().await {
            let mut replicas: BTreeMap<NodeId, Result<Vec<Account>, Absence>> = BTreeMap::new();
            for node in &group.nodes {
                let running = self.cluster.is_running(*node);
                let accounts = if running { reader.changed_accounts(*node, group.id).await.ok() } else { None };
                let is_refused = self.connection().client.refusal_of(*node).is_some();
                replicas.insert(*node, accounts.ok_or(if is_refused { Absence::Refused } else { Absence::Down }));
            }
            let rows = side_by_side(opening, &replicas);
            let rows = rows.into_iter().filter(|(account, _)| named.contains(account));
            lines.extend(rows.map(|(account, balances)| BalancesLine::new(set, account.to_string(), balances)));
        }
        self.report.print_balances(&lines);
        self.report.flush();
    }

    /// Extends a timeout to the rows' deadline: a cluster that needs a long one is slow here, too.
    fn at_least(&mut self, timeout: Duration) -> Duration {
        timeout.max(self.deadline().unwrap_or_default())
    }

    /// Every account that a transfer names.
    fn written_accounts(&self, rows: Range<usize>) -> BTreeSet<AccountId> {
        let mut named = BTreeSet::new();
        for index in rows {
            let row = self.plan.scenario.row(index);
            if row.action.writes() {
                named.extend(row.action.accounts());
            }
        }
        named
    }

    /// Waits briefly until the running replicas of each group have applied the same entries, and hold nothing in doubt.
    pub(super) async fn wait_for_convergence(&mut self) {
        let reader = ReplicaReader::new(self.connection().client.clone(), self.at_least(RESPONSE_TIMEOUT));
        let mut groups = reader.groups().await;
        for group in &mut groups {
            group.nodes.retain(|node| self.cluster.is_running(*node));
        }
        let deadline = Instant::now() + self.at_least(CONVERGENCE_TIMEOUT);
        while !reader.is_converged(&groups).await && Instant::now() < deadline {
            sleep(POLL_INTERVAL).await;
        }
    }

    /// In a rehearsal, gets and prints the final outcome of every open transfer. Returns those without one.
    async fn resolve_open_rows(&mut self) -> Result<Vec<usize>, Failure> {
        let mut open = std::mem::take(&mut self.open).into_iter();
        if !self.plan.is_rehearsal() && open.len() > 0 {
            let run_id = &self.plan.row_ids.run_id;
            output::remark(format!(
                "to retry the rows without a final outcome, repeat the run with --run-id {run_id} and the same files; \
                 nothing is paid twice"
            ));
            return Ok(open.collect());
        }
        let mut settled = BTreeMap::new();
        let mut tasks = JoinSet::new();
        loop {
            while tasks.len() < MAX_CONCURRENT_CANCELS
                && let Some(index) = open.next()
            {
                let client = self.connection().client.clone();
                let txn = TxnId::from(&self.plan.transfer(index).expect("only transfers can be open"));
                tasks.spawn(async move { (index, client.settle(txn, Some(CANCEL_TIMEOUT)).await.status) });
            }
            match tasks.join_next().await {
                Some(Ok((index, status))) => {
                    settled.insert(index, status);
                }
                Some(Err(error)) => {
                    return Err(Failure::failed(format!("cannot get the final outcome of a row: {error}")));
                }
                None => break,
            }
        }
        let mut unsettled = Vec::new();
        for (index, status) in settled {
            match status {
                Status::Committed => self.report.print_final_outcome(index, None),
                Status::Rejected(reason) => {
                    self.record_failed_payment(Exit::Failed);
                    self.report.print_final_outcome(index, Some(reason));
                }
                Status::IdConflict(_) | Status::Accepted | Status::Unavailable | Status::Unknown | Status::Denied => {
                    unsettled.push(index);
                }
            }
        }
        self.report.flush();
        Ok(unsettled)
    }
}

/// The balance, on each replica, of every account that has changed on one of them. A replica without a change has the
/// opening balance; accounts created later that it does not have yet are omitted.
fn side_by_side(
    opening: OpeningBalances,
    replicas: &BTreeMap<NodeId, Result<Vec<Account>, Absence>>,
) -> BTreeMap<AccountId, BTreeMap<String, ReplicaBalance>> {
    let mut rows: BTreeMap<AccountId, BTreeMap<String, ReplicaBalance>> = BTreeMap::new();
    for (node, accounts) in replicas {
        for account in accounts.iter().flatten() {
            let balance = ReplicaBalance::Amount(Amount(books::Amount::signed(account.balance(), 0)));
            rows.entry(account.id).or_default().insert(node.to_string(), balance);
        }
    }
    for (account, row) in &mut rows {
        let opening_balance = ReplicaBalance::Amount(Amount(books::Amount::of(opening.balance, 0)));
        let is_initial = (1..=u128::from(opening.accounts)).contains(&account.0);
        for (node, accounts) in replicas {
            match accounts {
                Err(absence) => {
                    row.insert(node.to_string(), ReplicaBalance::Absent(*absence));
                }
                Ok(_) if is_initial => {
                    row.entry(node.to_string()).or_insert(opening_balance);
                }
                Ok(_) => {}
            }
        }
    }
    rows
}

#[cfg(test)]
mod tests {
    use drachma_protocol::model::Balance;

    use super::*;

    fn account(id: u128, debits: u128, credits: u128) -> Account {
        Account { id: AccountId(id), debits_posted: debits, credits_posted: credits, ..Account::default() }
    }

    fn replica_balance(negative: bool, magnitude: u128) -> ReplicaBalance {
        ReplicaBalance::Amount(Amount(books::Amount::signed(Balance { negative, magnitude }, 0)))
    }

    #[test]
    fn changed_balances_are_listed_for_every_replica() {
        let replicas = BTreeMap::from([
            (NodeId(1), Ok(vec![account(1, 1, 10), account(500, 7, 0)])),
            (NodeId(2), Ok(vec![])),
            (NodeId(3), Err(Absence::Down)),
        ]);
        let rows = side_by_side(OpeningBalances { accounts: 100, balance: 10 }, &replicas);
        let row = |cells: &[(&str, ReplicaBalance)]| {
            cells.iter().map(|(node, balance)| ((*node).to_owned(), *balance)).collect()
        };
        let expected = BTreeMap::from([
            (
                AccountId(1),
                row(&[
                    ("n1", replica_balance(false, 9)),
                    ("n2", replica_balance(false, 10)),
                    ("n3", ReplicaBalance::Absent(Absence::Down)),
                ]),
            ),
            (AccountId(500), row(&[("n1", replica_balance(true, 7)), ("n3", ReplicaBalance::Absent(Absence::Down))])),
        ]);
        assert_eq!(rows, expected);
    }
}
